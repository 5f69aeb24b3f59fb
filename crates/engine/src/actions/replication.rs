//! Promotion to primary, and the clients that wait for replicas (WAIT, WAITAOF).

use std::sync::Arc;
use std::sync::atomic::{Ordering, fence};

use ochre_keyspace::shard::Waiter;
use ochre_resp::{Protocol, Reply};

use crate::actions::{group, history, membership};
use crate::engine::Engine;
use crate::state::mailbox::Message;
use crate::state::replicas::{AckWait, Replica, Required};

/// REPLICAOF NO ONE: starts a new replication history that continues the old primary's. The caller
/// holds no lock. In a group, only the role changes now, and the history waits for the election.
pub fn promote(engine: &'static Engine) {
    engine.primary_link.interrupt();
    let _batch = engine.primary_link.applying.lock();
    let _all = engine.shards.lock_all();

    if !engine.group.is_on() || !(engine.group.has_group_data() || engine.loading.is_on()) {
        if engine.log.follows() {
            history::lead(engine);
        }
        engine.loading.set_incomplete(false);
        membership::end_group(engine);
        accept_divergence(engine);
    }

    // The AOF lacks the writes of a writable replica's clients.
    let was_writable = engine.primary_link.was_writable.swap(false, Ordering::Relaxed);
    if was_writable || !engine.settings().replica.read_only {
        outdate_aof(engine);
    }

    // The role changes last. A write that is accepted before the log leads would not be logged.
    engine.primary_link.set(None);
    // This begins the election at once.
    group::with(engine, |_| ());

    if engine.saves.may_have_disk_error() {
        engine.host.log(
                "This server is a primary now, but it could not save its data. It may refuse writes until a save \
                 succeeds: look at rdb_last_bgsave_status and aof_last_write_status in INFO persistence",
            );
    }
}

/// Makes the data of a new primary the truth, although it may lack a write. No command runs.
pub(super) fn accept_divergence(engine: &Engine) {
    let Some(divergence) = engine.primary_link.end_divergence() else { return };

    // The other replicas have other data at the same offsets, so none may go on from there.
    history::forget(engine);
    let reason = &divergence.reason;
    engine.host.log(&format!("This new primary lacks writes of its old one. The first: {reason}"));

    // The AOF has the commands that failed.
    outdate_aof(engine);
}

/// Schedules a rewrite of an AOF that does not lead to the present data.
fn outdate_aof(engine: &Engine) {
    if engine.settings().append_only {
        engine.saves.change(|state| state.rewrite_scheduled = true);
        engine.saves.aof_gaps.fetch_add(1, Ordering::Relaxed);
    }
}

/// Wakes the event loops that own replicas, except `but`.
pub fn wake_loops(engine: &Engine, but: Option<u16>) {
    if engine.replicas.count() == 0 {
        return;
    }
    let mut loops: Vec<u16> =
        engine.replicas.all().iter().map(|replica| replica.recipient.event_loop()).collect();
    loops.sort_unstable();
    loops.dedup();
    for event_loop in loops.into_iter().filter(|event_loop| Some(*event_loop) != but) {
        engine.wake(event_loop);
    }
}

/// Registers a blocked client and asks the replicas for their offsets.
pub(crate) fn wait(engine: &Engine, waiter: Arc<Waiter>, wait: AckWait) {
    {
        let mut waiting = engine.replicas.waiting.lock();
        waiting.retain(|(waiter, _)| !waiter.is_claimed());
        waiting.push((waiter, wait));
        engine.replicas.waiting_count.store(waiting.len(), Ordering::Release);
    }
    // One request serves all clients that wait for the same end of the log.
    if engine.replicas.asked_at.load(Ordering::Relaxed) != engine.log.end() {
        let end = engine.log.append_control(&[b"REPLCONF", b"GETACK", b"*"]);
        engine.replicas.asked_at.store(end, Ordering::Relaxed);
    }
    // An acknowledgement may have come before the client was in the list.
    serve_waiting(engine);
}

/// The error of a WAITAOF that asks for a local AOF while there is none.
pub(crate) const NO_AOF: &str =
    "ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.";

/// Unblocks the WAIT and WAITAOF clients whose condition is met, or can no longer be.
pub fn serve_waiting(engine: &Engine) {
    // One caller has stored an offset, and another a waiter. At least one must see both.
    fence(Ordering::SeqCst);
    if engine.replicas.waiting_count.load(Ordering::Acquire) == 0 {
        return;
    }

    let mut waiting = engine.replicas.waiting.lock();
    waiting.retain(|(waiter, wait)| {
        let is_unsatisfiable = wait.local > Some(0) && !engine.settings().append_only;
        if waiter.is_claimed() || !(is_unsatisfiable || wait.is_met(engine)) {
            return !waiter.is_claimed();
        }

        if waiter.claim() {
            let protocol = match waiter.command.protocol {
                3 => Protocol::Resp3,
                _ => Protocol::Resp2,
            };
            let mut reply = Vec::new();
            if is_unsatisfiable {
                Reply::new(&mut reply, protocol).error(NO_AOF);
            } else {
                wait.write(engine, &mut Reply::new(&mut reply, protocol));
            }
            engine.send_to(&waiter.recipient, Message::reply(waiter.recipient.id(), reply));
        }
        false
    });

    engine.replicas.waiting_count.store(waiting.len(), Ordering::Release);
}

/// Notes that a replica is about to get these bytes of the stream. If it lacks one of their commands, it
/// counts as diverged until its next full synchronization.
pub fn check_commands(engine: &Engine, state: &mut crate::session::ReplicaState, bytes: &[u8]) {
    let Some(vocabulary) = &mut state.vocabulary else { return };
    let Some(command) = vocabulary.first_lacking(engine.registry, bytes) else { return };
    state.vocabulary = None;
    state.replica.has_diverged.store(true, Ordering::Relaxed);

    let (ip, port) = state.replica.address();
    engine.host.log(&format!(
        "Replica {ip}:{port} lacks the command {}, so it drops that write with its transaction. Until its \
         next full synchronization, WAIT and FAILOVER do not count it. Replace it with Ochre, or do without that command.",
        command.to_uppercase()
    ));
    engine.replicas.dropped.set((ip, port), true);
}

impl AckWait {
    /// The numbers of local AOFs (0 or 1) and of replicas that have reached the offset.
    fn counts(&self, engine: &Engine) -> (u64, u64) {
        let is_disk = self.local.is_some();
        if matches!(self.replicas, Required::Confirmed(_))
            && !engine.cluster.is_trusted(engine.host.now().mono_ms())
        {
            // Another node may have taken over, so these replicas' acknowledgements guarantee
            // nothing.
            return (0, 0);
        }
        let reached = |replica: &Arc<Replica>| {
            if is_disk { replica.has_synced(self.offset) } else { replica.has_applied(self.offset) }
        };
        let replicas = engine.replicas.all().iter().filter(|replica| reached(replica)).count();
        let local = is_disk
            && engine.saves.aof_gaps.load(Ordering::Relaxed) == 0
            && engine.host.aof_synced().is_some_and(|synced| synced >= self.offset);
        (u64::from(local), replicas as u64)
    }

    /// Whether enough acknowledgements have arrived.
    pub fn is_met(&self, engine: &Engine) -> bool {
        let required = match self.replicas {
            Required::Confirmed(count) | Required::Count(count) => count,
            Required::AllUp => {
                // A diverged replica will never acknowledge, and ranks last in a failover.
                let all = engine.replicas.all();
                let diverged = all.iter().filter(|it| it.has_diverged.load(Ordering::Relaxed));
                engine.cluster.replicas_up().saturating_sub(diverged.count() as u64)
            }
        };
        let (local, replicas) = self.counts(engine);
        local >= self.local.unwrap_or(0) && replicas >= required
    }

    /// Writes the current counts as the reply.
    pub fn write(&self, engine: &Engine, reply: &mut Reply<'_>) {
        let (local, replicas) = self.counts(engine);
        if self.local.is_some() {
            reply.array(2);
            reply.integer(local as i64);
        }
        reply.integer(replicas as i64);
    }
}
