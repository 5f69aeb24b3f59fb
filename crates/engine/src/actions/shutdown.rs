//! The end of the server, and the wait for its replicas before it: SHUTDOWN, SIGTERM, SIGINT.
//!
//! When there are replicas that lag behind, writes are held back (`Engine::hold_writes`) for up to
//! `shutdown-timeout`, so that what was acknowledged to clients is with the replicas before the server goes. A loop
//! looks at least every 100 ms ([`tick`]). Meanwhile SHUTDOWN ABORT calls it off; whoever has asked for the
//! end waits with a waiter that lies in no key's queue, and is told only when the server stays after all.
//!
//! Failure: when the data cannot be saved the server stays, unless it was told to go by force. Lock: the stage, taken
//! before the log and mailboxes.
//!
//! Source: the published description of SHUTDOWN; redis-server 7.0.15.

use std::sync::atomic::Ordering;

use ochre_command::ReplyError;

use crate::engine::Engine;
use crate::state::mailbox::Message;
use crate::state::pause::Holder;
use crate::state::replicas::Replica;
use crate::state::shutdown::{Order, Stage};

/// What a client is told whose SHUTDOWN was called off, or failed.
pub(crate) const FAILED: ReplyError = ReplyError::fixed(FAILED_TEXT);
const FAILED_TEXT: &str = "ERR Errors trying to SHUTDOWN. Check logs.";

/// What came of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Begun {
    /// The process ends.
    Ends,
    /// It stays: the data could not be saved.
    Failed,
    /// It waits for replicas.
    Waits,
}

fn is_level(replica: &Replica, end: u64) -> bool {
    replica.acknowledged.load(Ordering::Relaxed) >= end
}

/// Saves the data as ordered, and stops the loops; false when the server has to stay.
fn finish(engine: &'static Engine, order: Order) -> bool {
    let (end, all) = (engine.log.end(), engine.replicas.all());
    for replica in all.iter().filter(|replica| !is_level(replica, end)) {
        let acknowledged = replica.acknowledged.load(Ordering::Relaxed);
        engine.host.log(&format!(
            "Lagging replica {}:{} reported offset {} behind master, state={}.",
            replica.ip,
            replica.port.load(Ordering::Relaxed),
            end - acknowledged,
            replica.state(),
        ));
    }
    if !all.is_empty() {
        let level = all.iter().filter(|replica| is_level(replica, end)).count();
        let of = all.len();
        engine.host.log(&format!("{level} of {of} replicas are in sync when shutting down."));
    }
    // A write after the cut of the last snapshot would be acknowledged and lost.
    engine.hold_writes(Holder::Shutdown, true);
    if !engine.host.save_before_end(engine, order.save) && !order.force {
        engine.host.log("Error trying to save the DB, can't exit.");
        engine.hold_writes(Holder::Shutdown, false);
        engine.send_to_all(|| Message::Wake);
        return false;
    }
    if order.failover && engine.cluster.owns_slots() {
        promote_replica(engine, end);
    }
    engine.stopping.store(true, Ordering::Relaxed);
    engine.send_to_all(|| Message::Wake);
    true
}

/// Ends the process, or begins to wait for replicas. One that waits already goes on as it was.
pub fn begin(engine: &'static Engine, order: Order, now_ms: i64) -> Begun {
    let mut stage = engine.shutdown.lock();
    if stage.is_some() {
        return Begun::Waits;
    }
    let timeout_s = engine.runtime().0.settings.shutdown_timeout_s;
    let end = engine.log.end();
    // Before a failover, writes must stop first: a replica could fall behind again.
    let is_ready =
        engine.replicas.all().iter().all(|replica| !order.failover && is_level(replica, end));
    if order.now || timeout_s == 0 || is_ready {
        drop(stage);
        return if finish(engine, order) { Begun::Ends } else { Begun::Failed };
    }
    let timeout_ms = i64::try_from(timeout_s).unwrap_or(i64::MAX).saturating_mul(1000);
    let deadline_ms = now_ms.saturating_add(timeout_ms);
    *stage = Some(Stage { order, deadline_ms, waiting: Vec::new() });
    engine.shutdown.on.store(true, Ordering::Release);
    engine.hold_writes(Holder::Shutdown, true);
    engine.host.log("Waiting for replicas before shutting down.");
    // Replicas say how far they are.
    engine.log.append_control(&[b"REPLCONF", b"GETACK", b"*"]);
    drop(stage);
    engine.send_to_all(|| Message::Wake);
    Begun::Waits
}

/// Looks whether all replicas are level, or the time is up.
#[cold]
pub fn tick(engine: &'static Engine, now_ms: i64) {
    let stage = {
        let end = engine.settled_end();
        let mut stage = engine.shutdown.lock();
        let all = engine.replicas.all();
        let is_due = |stage: &mut Stage| {
            now_ms >= stage.deadline_ms || all.iter().all(|replica| is_level(replica, end))
        };
        stage.take_if(is_due)
    };
    if let Some(stage) = stage
        && !finish(engine, stage.order)
    {
        go_on(engine, &stage);
    }
}

/// A signal asks for the end while periodic work, which begins it, is held back. False when it was called off
/// before that went on; `wait` waits a little.
pub fn outlasts_pause(engine: &Engine, wait: impl Fn()) -> bool {
    engine.shutdown.asked.store(true, Ordering::Release);
    while engine.cron_paused.load(Ordering::Relaxed)
        && engine.shutdown.asked.load(Ordering::Acquire)
    {
        wait();
    }
    engine.shutdown.asked.swap(false, Ordering::AcqRel)
}

/// SHUTDOWN ABORT; false when there is none.
pub(crate) fn abort(engine: &Engine) -> bool {
    if engine.shutdown.asked.swap(false, Ordering::AcqRel) {
        engine.host.log("Shutdown manually aborted.");
        return true;
    }
    let Some(stage) = engine.shutdown.lock().take() else { return false };
    engine.host.log("Shutdown manually aborted.");
    go_on(engine, &stage);
    true
}

/// The server stays.
fn go_on(engine: &Engine, stage: &Stage) {
    engine.shutdown.on.store(false, Ordering::Release);
    engine.hold_writes(Holder::Shutdown, false);
    for waiter in stage.waiting.iter().filter(|waiter| waiter.claim()) {
        let (event_loop, client) = (waiter.event_loop, waiter.client);
        let reply = format!("-{FAILED_TEXT}\r\n").into_bytes();
        engine.send_to(event_loop, Message::Served { client, reply, time_ns: 0 });
    }
    engine.send_to_all(|| Message::Wake);
}

/// SHUTDOWN FAILOVER: asks a replica that has the log up to `end` to start an election at once.
fn promote_replica(engine: &'static Engine, end: u64) {
    let Some(view) = engine.cluster.handle().map(|handle| handle.view()) else { return };
    let linked = engine.replicas.all();
    for node in view.replicas(&view.me().id).filter(|node| !node.no_failover) {
        let is_level = linked.iter().any(|replica| {
            replica.ip == node.ip
                && [node.port, node.tls_port].contains(&replica.port.load(Ordering::Relaxed))
                && replica.acknowledged.load(Ordering::Relaxed) >= end
        });
        if is_level {
            match engine.host.ask_node(engine, &node.id, &["CLUSTER", "FAILOVER", "FORCE"]) {
                Ok(_) => return,
                Err(why) => {
                    engine.host.log(&format!("Replica {} cannot take over: {why}", node.id));
                }
            }
        }
    }
    engine.host.log("Unable to find a replica to perform the auto failover on shutdown.");
}
