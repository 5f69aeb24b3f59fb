//! The one way to the group's state machine, and the release of all that waits for it.
//!
//! [`with`] gives the machine fresh facts before each use. Afterwards it copies the commit offset and
//! the lease into the [`LeaderTerm`], still under the machine's lock. So no client is served on a lease
//! that an answer has given up.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use ochre_base::clock::BootTime;
use ochre_cluster::output::PubSub;
use ochre_replication::group::{Facts, Machine, NodeId};

use crate::engine::Engine;
use crate::state::group::HeldMessage;
use crate::state::group::leader_term::{CommitPoint, LeaderTerm, Outcome};
use crate::state::mailbox::Message;
use crate::state::replicas::GroupLink;

/// The event loops that a change of the leader term concerns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wake {
    Nobody,
    /// The loops that hold output, or whose writers wait for room in the log.
    Waiting,
    All,
}

/// Uses the group's state machine. `work` must not block.
pub fn with<R>(engine: &Engine, work: impl FnOnce(&mut Machine) -> R) -> R {
    let mut machine = engine.group.machine.lock();
    let version = machine.version();
    let now = engine.host.boot_time();
    machine.observe(Facts {
        now,
        role_version: engine.primary_link.version(),
        is_primary: !engine.primary_link.is_on(),
        offset: engine.log.end(),
    });
    let result = work(&mut machine);
    machine.check_invariants();

    let wake = update_leader_term(engine, &machine, now);
    let has_changed = machine.version() != version;
    let lines = machine.take_log_lines();
    drop(machine);
    if has_changed {
        engine.group.changed.notify_all();
    }
    if wake != Wake::Nobody {
        wake_loops(engine, wake);
        release_messages(engine, None);
    }
    for line in lines {
        engine.host.log(&line);
    }
    result
}

fn update_leader_term(engine: &Engine, machine: &Machine, now: BootTime) -> Wake {
    let leader_term = engine.group.leader_term.lock();
    let Some(leader_term) = leader_term.as_ref().filter(|it| !it.is_over()) else {
        return Wake::Nobody;
    };
    let Some(leadership) = machine.leadership().filter(|it| it.term == leader_term.term) else {
        leader_term.lease_until.store(BootTime::MIN, SeqCst);
        leader_term.is_over.store(true, SeqCst);
        return Wake::All;
    };
    leader_term.progress_at.store(leadership.progress_at, SeqCst);
    leader_term.databases.store(machine.common_databases(), SeqCst);
    let old_offset = leader_term.commit_offset.fetch_max(leadership.commit_offset, SeqCst);
    let old_lease = leader_term.lease_until.swap(leadership.lease_until, SeqCst);
    if old_lease <= now && now < leadership.lease_until {
        Wake::All
    } else if old_offset < leadership.commit_offset {
        Wake::Waiting
    } else {
        Wake::Nobody
    }
}

pub(crate) fn wake_loops(engine: &Engine, wake: Wake) {
    for (mailbox, is_waiting) in engine.mailboxes.iter().zip(&engine.group.waiting_loops) {
        let has_asked = is_waiting.swap(false, SeqCst);
        if wake == Wake::All {
            mailbox.send(Message::Wake);
        } else if has_asked {
            mailbox.send(Message::Replicated);
        }
    }
}

/// Ends the leader term for good, before the log takes another server's stream. No command runs.
pub(super) fn close_leader_term(engine: &Engine) {
    with(engine, |machine| machine.step_down("its role has changed"));
    if let Some(leader_term) = engine.group.leader_term.lock().take() {
        leader_term.last_offset.store(engine.log.end(), SeqCst);
    }
}

/// Counts the leader's own stored offset. With `replica`, it also counts that node's acknowledgement
/// of an offset, on a link that was granted for `term`.
pub fn record_acks(engine: &Engine, term: u64, replica: Option<(NodeId, u64)>) {
    // The offset is read after `term` was known. So if that term goes on, it is an offset of its log.
    let stored = engine.host.stored_offset(engine);
    with(engine, |machine| {
        if let Some(offset) = stored {
            machine.record_own_ack(term, offset);
        }
        if let Some((id, offset)) = replica {
            machine.record_ack(id, term, offset);
        }
    });
}

/// Counts it as progress that a replica has received a large write up to `offset`.
pub(crate) fn record_receipt(engine: &Engine, link: &GroupLink, offset: u64) {
    with(engine, |machine| machine.record_receipt(link.handshake.status.id, link.term, offset));
}

/// Whether no client's output waits for a majority, or can be released any more.
pub(super) fn is_settled(engine: &Engine) -> bool {
    let leader_term = engine.group.leader_term();
    leader_term.is_none_or(|leader_term| {
        CommitPoint::new(leader_term, &engine.log).outcome() != Outcome::Waiting
    })
}

/// The leader term that must confirm the pushes of a command that is applied now; `None` if they may
/// leave at once.
#[inline]
pub(crate) fn leader_term_of_commit(engine: &Engine) -> Option<Arc<LeaderTerm>> {
    if !engine.group.is_on() {
        return None;
    }
    // The writes that a candidate copies may still be dropped.
    let is_catching_up = !engine.primary_link.is_on() && engine.primary_link.is_linked();
    engine.group.leader_term().or_else(|| is_catching_up.then(|| Arc::new(LeaderTerm::void())))
}

/// Sends a message to other cluster nodes. With a `leader_term`, it waits until its cause is committed.
pub(super) fn publish(
    engine: &Engine,
    leader_term: Option<&Arc<LeaderTerm>>,
    reach: PubSub,
    channel: &[u8],
    payload: &[u8],
) {
    let Some(handle) = engine.cluster.handle() else { return };
    if let Some(leader_term) = leader_term {
        let commit_point = CommitPoint::new(Arc::clone(leader_term), &engine.log);
        let message =
            HeldMessage { commit_point, reach, channel: channel.into(), payload: payload.into() };
        return release_messages(engine, Some(message));
    }
    if engine.group.is_on() {
        // The client's earlier messages are committed, but may not have left yet.
        release_messages(engine, None);
    }
    // If the queue is full the message is dropped, as on a broken link.
    handle.publish(reach, channel, payload);
}

/// Passes the held messages that are committed to the cluster bus, after adding `new` to them.
fn release_messages(engine: &Engine, new: Option<HeldMessage>) {
    let Some(handle) = engine.cluster.handle() else { return };
    let mut messages = engine.group.held_messages.lock();
    messages.extend(new);
    while let Some(message) = messages.front() {
        match message.commit_point.outcome() {
            Outcome::Waiting => return,
            Outcome::Committed => {
                _ = handle.publish(message.reach, &message.channel, &message.payload);
            }
            Outcome::Unknown => {}
        }
        messages.pop_front();
    }
}
