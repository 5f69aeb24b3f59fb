//! Shutdown by SHUTDOWN, SIGTERM or SIGINT, including the wait for replicas.
//!
//! Writes are paused (`Engine::pause_writes`), and the commands that run now may end. If replicas lag,
//! the server then waits for up to `shutdown-timeout`, so that acknowledged writes reach them. An
//! event loop calls [`tick`] at least every 100 ms. SHUTDOWN ABORT cancels the wait. The calling
//! client blocks, and gets a reply only if the server keeps running.
//!
//! A busy script may never end, so only a snapshot waits for it. It is ended when the server stops,
//! and commits nothing.
//!
//! Writes stay held during the final save: a write after its cut would be acknowledged and lost. The
//! hold lasts exactly as long as the stage exists, and both change only under the stage's lock.
//!
//! Failure: if the data cannot be saved, the server keeps running unless FORCE was given. Lock: the
//! stage, taken before the log and mailboxes.
//!
//! Source: the published description of SHUTDOWN; redis-server 7.0.15.

use std::sync::atomic::Ordering;
use std::time::Duration;

use ochre_base::clock::SteadyTime;
use ochre_base::plant;
use ochre_cluster::NodeId;
use ochre_command::ReplyError;
use ochre_resp::push_command;

use crate::actions::{group, replication};
use crate::engine::Engine;
use crate::host::AskError;
use crate::state::mailbox::Message;
use crate::state::pause::PauseCause;
use crate::state::replicas::Replica;
use crate::state::shutdown::{LastSave, Order, Stage};

/// The error for a SHUTDOWN that was aborted or failed.
pub(crate) const FAILED: ReplyError = ReplyError::fixed(FAILED_TEXT);
const FAILED_TEXT: &str = "ERR Errors trying to SHUTDOWN. Check logs.";

/// The result of starting a shutdown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShutdownStatus {
    /// The process is about to exit.
    Ends,
    /// The save failed, and the server keeps running.
    Failed,
    /// The server waits for replicas.
    Waits,
}

fn has_caught_up(replica: &Replica, end: u64) -> bool {
    replica.acknowledged.load(Ordering::Relaxed) >= end
}

/// Saves as requested and stops the event loops. Returns false if the server must keep running.
fn finish(engine: &'static Engine, order: Order) -> bool {
    let end = engine.log.end();
    log_replica_lag(engine, end);

    // The final save must not wait for a script that has nothing to lose.
    engine.scripts.kill_read_only();
    if !engine.host.save_before_end(engine, order.save) && !order.force {
        engine.host.log("Error trying to save the DB, can't exit.");
        engine.host.log("Errors trying to shut down the server. It keeps running.");
        return false;
    }

    if order.failover && engine.cluster.owns_slots() {
        promote_replica(engine, end);
    }

    engine.stop();
    engine.send_to_all(|| Message::Wake);
    true
}

/// Logs which replicas have not reached the offset `end`.
fn log_replica_lag(engine: &Engine, end: u64) {
    let all = engine.replicas.all();
    for replica in all.iter().filter(|replica| !has_caught_up(replica, end)) {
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
        let level = all.iter().filter(|replica| has_caught_up(replica, end)).count();
        let of = all.len();
        engine.host.log(&format!("{level} of {of} replicas are in sync when shutting down."));
    }
}

/// Shuts down, or starts to wait for replicas. Joins a shutdown that is in progress.
pub fn begin(engine: &'static Engine, order: Order, now_ms: SteadyTime) -> ShutdownStatus {
    if order.safe && !order.force && engine.cluster.owns_slots() {
        engine.host.log("SHUTDOWN SAFE refused: this node owns slots. Fail over first.");
        return ShutdownStatus::Failed;
    }

    let mut stage = engine.shutdown.lock();
    if let Some(Stage { is_final, .. }) = *stage {
        drop(stage);
        // The final save may wait for a script that never ends. NOSAVE is the way out.
        let ends = is_final
            && order.save == LastSave::Never
            && finish(engine, Order { force: true, ..order });
        return if ends { ShutdownStatus::Ends } else { ShutdownStatus::Waits };
    }

    let timeout_s = engine.settings().shutdown_timeout_s;
    let timeout_ms = i64::try_from(timeout_s).unwrap_or(i64::MAX).saturating_mul(1000);
    let deadline_ms = if order.now { now_ms } else { now_ms + timeout_ms };

    let barrier = engine.pause_writes(PauseCause::Shutdown, true);
    let new =
        stage.insert(Stage { order, deadline_ms, barrier, is_final: false, waiting: Vec::new() });

    let is_final = may_finish(engine, new, now_ms);
    new.is_final = is_final;
    if is_final {
        drop(stage);
        return finish_or_resume(engine, order);
    }

    engine.shutdown.on.store(true, Ordering::Release);
    if now_ms < deadline_ms && engine.replicas.count() > 0 {
        engine.host.log("Waiting for replicas before shutting down.");
        // Ask the replicas for their offsets.
        engine.log.append_control(&[b"REPLCONF", b"GETACK", b"*"]);
    }

    drop(stage);
    engine.send_to_all(|| Message::Wake);
    ShutdownStatus::Waits
}

/// Whether the wait is over: the running commands have ended, and the replicas have their effects.
fn may_finish(engine: &Engine, stage: &Stage, now_ms: SteadyTime) -> bool {
    // A busy script may never end, so the shutdown does not wait for it.
    if engine.scripts.is_busy() {
        return true;
    }
    let is_late = now_ms >= stage.deadline_ms;
    if engine.shards.behind_barrier(stage.barrier).is_some() {
        // A final save waits for those commands by itself.
        return is_late;
    }
    // With `group-peers`, a leader hands over first.
    if !is_late && engine.group.is_on() && group::with(engine, |it| it.awaits_successor()) {
        return false;
    }

    let end = engine.log.end();
    let cannot_catch_up = |it: &Replica| {
        plant!(AwaitDiverged, return false);
        it.has_diverged.load(Ordering::Relaxed)
    };
    is_late || engine.replicas.all().iter().all(|it| has_caught_up(it, end) || cannot_catch_up(it))
}

/// Completes the shutdown if all replicas have caught up or the timeout has passed.
#[cold]
pub fn tick(engine: &'static Engine, now_ms: SteadyTime) {
    let order = {
        let mut stage = engine.shutdown.lock();
        let Some(stage) = stage.as_mut().filter(|stage| !stage.is_final) else { return };
        stage.is_final = may_finish(engine, stage, now_ms);
        if !stage.is_final {
            return;
        }
        stage.order
    };
    // The final save may wait for a script, and SHUTDOWN NOSAVE must get through meanwhile.
    engine.host.takes_long(0);
    finish_or_resume(engine, order);
}

/// Runs the final stage of a shutdown. Only the thread that entered that stage calls this.
fn finish_or_resume(engine: &'static Engine, order: Order) -> ShutdownStatus {
    debug_assert!(engine.pauses.has_paused_writes(), "a write after the final save would be lost");
    if finish(engine, order) {
        return ShutdownStatus::Ends;
    }
    resume_service(engine, &mut engine.shutdown.lock());
    ShutdownStatus::Failed
}

/// Delays a signal's shutdown while periodic work is paused. Returns false if it was aborted
/// meanwhile. `wait` sleeps briefly.
pub fn outlasts_pause(engine: &Engine, wait: impl Fn()) -> bool {
    engine.shutdown.asked.store(true, Ordering::Release);
    while engine.debug.cron_paused.load(Ordering::Relaxed)
        && engine.shutdown.asked.load(Ordering::Acquire)
    {
        wait();
    }
    engine.shutdown.asked.swap(false, Ordering::AcqRel)
}

/// Cancels a pending shutdown for SHUTDOWN ABORT. Returns false if none is pending.
pub(crate) fn abort(engine: &Engine) -> bool {
    if engine.shutdown.asked.swap(false, Ordering::AcqRel) {
        engine.host.log("Shutdown manually aborted.");
        return true;
    }
    let mut stage = engine.shutdown.lock();
    if stage.as_ref().is_none_or(|stage| stage.is_final) {
        return false;
    }
    engine.host.log("Shutdown manually aborted.");
    resume_service(engine, &mut stage);
    true
}

/// Resumes service after a failed or aborted shutdown.
fn resume_service(engine: &Engine, stage: &mut Option<Stage>) {
    engine.shutdown.restarts.store(false, Ordering::Relaxed);
    let Some(stage) = stage.take() else { return };
    engine.shutdown.on.store(false, Ordering::Release);
    engine.pause_writes(PauseCause::Shutdown, false);
    for waiter in stage.waiting.iter().filter(|waiter| waiter.claim()) {
        let client = waiter.recipient.id();
        let reply = format!("-{FAILED_TEXT}\r\n").into_bytes();
        engine.send_to(&waiter.recipient, Message::reply(client, reply));
    }
    engine.send_to_all(|| Message::Wake);
}

/// SHUTDOWN FAILOVER: asks a replica that has reached offset `end` to start an election at once.
/// Waits for the election, because the replica may need this node's vote.
fn promote_replica(engine: &'static Engine, end: u64) {
    let Some(view) = engine.cluster.handle().map(|handle| handle.view()) else { return };
    let linked = engine.replicas.all();
    // `cluster-replica-no-failover` forbids automatic failovers only, so such replicas come last.
    let mut candidates: Vec<_> = view.replicas(&view.me().id).collect();
    candidates.sort_by_key(|node| node.no_failover);
    for node in candidates {
        let has_caught_up = linked.iter().any(|replica| {
            replica.ip == node.ip
                && [node.port, node.tls_port].contains(&replica.port.load(Ordering::Relaxed))
                && replica.has_applied(end)
                && replica.may_succeed(&engine.group)
        });
        if has_caught_up {
            match ask_to_take_over(engine, &node.id) {
                Ok(()) => return await_successor(engine),
                Err(why) => {
                    engine.host.log(&format!("Replica {} cannot take over: {why}", node.id));
                }
            }
        }
    }
    engine.host.log(
        "Unable to find a replica to perform the auto failover on shutdown. None has caught \
         up. To promote one anyway, run CLUSTER FAILOVER FORCE on it.",
    );
}

/// Asks a replica to take over. Uses the replication stream if all replicas support that, as Valkey
/// does. A separate connection needs a user who may run CLUSTER FAILOVER.
fn ask_to_take_over(engine: &Engine, node: &NodeId) -> Result<(), AskError> {
    let command = ["CLUSTER", "FAILOVER", "FORCE", "REPLICAID", node.as_str()];
    let mut uses_stream = engine.replicas.all().iter().all(|it| it.supports_failover);
    plant!(HandOverAsClient, uses_stream = false);
    if uses_stream {
        let mut bytes = Vec::new();
        push_command(&mut bytes, &command);
        engine.log.append_for_replicas(&bytes, false);
        replication::wake_loops(engine, None);
        return Ok(());
    }
    // Only Ochre takes REPLICAID from a client.
    engine.host.ask_node(engine, node, &command[..3]).map(drop)
}

fn await_successor(engine: &Engine) {
    /// Interval between checks of whether this node still owns slots, in seconds.
    const STEP: Duration = Duration::from_millis(10);
    let timeout_ms = engine.settings().cluster.manual_failover_timeout_ms;
    let deadline_ms = engine.host.now().steady_ms + timeout_ms;
    while engine.cluster.owns_slots() {
        plant!(ExitBeforeElection, return);
        if engine.host.now().steady_ms > deadline_ms {
            return engine
                .host
                .log("No replica has won the election in time. Shutting down anyway.");
        }
        engine.host.sleep(STEP);
    }
}
