//! The one way to the group's state machine, and the release of all that waits for it.
//!
//! [`with`] gives the machine fresh facts before each use. Afterwards it copies the safe offset and
//! the lease into the [`Tenure`], still under the machine's lock. So no client is served on a lease
//! that an answer has given up.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use ochre_base::clock::Millis;
use ochre_cluster::output::PubSub;
use ochre_replication::group::{Facts, Machine, NodeId};

use crate::engine::Engine;
use crate::state::group::HeldMessage;
use crate::state::mailbox::Message;
use crate::state::tenure::{Outcome, Stamp, Tenure};

/// The event loops that a change of the tenure concerns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Wake {
    Nobody,
    /// The loops that hold output.
    Holders,
    All,
}

/// Uses the group's state machine. `work` must not block.
pub fn with<R>(engine: &Engine, work: impl FnOnce(&mut Machine) -> R) -> R {
    let mut machine = engine.group.machine.lock();
    let version = machine.version();
    let now_ms = engine.host.boot_ms();
    machine.observe(Facts {
        now_ms,
        role_version: engine.primary_link.version(),
        is_primary: !engine.primary_link.is_on(),
        offset: engine.log.end(),
    });
    let result = work(&mut machine);
    let wake = update_tenure(engine, &machine, now_ms);
    let has_changed = machine.version() != version;
    let lines = machine.take_log();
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

fn update_tenure(engine: &Engine, machine: &Machine, now_ms: Millis) -> Wake {
    let tenure = engine.group.tenure.lock();
    let Some(tenure) = tenure.as_ref().filter(|it| !it.is_over()) else { return Wake::Nobody };
    let Some(leadership) = machine.leadership().filter(|it| it.term == tenure.term) else {
        tenure.lease_until_ms.store(Millis::MIN, SeqCst);
        tenure.is_over.store(true, SeqCst);
        return Wake::All;
    };
    let old_offset = tenure.safe_offset.fetch_max(leadership.safe_offset, SeqCst);
    let old_lease_ms = tenure.lease_until_ms.swap(leadership.lease_until_ms, SeqCst);
    if old_lease_ms <= now_ms && now_ms < leadership.lease_until_ms {
        Wake::All
    } else if old_offset < leadership.safe_offset {
        Wake::Holders
    } else {
        Wake::Nobody
    }
}

fn wake_loops(engine: &Engine, wake: Wake) {
    for (mailbox, is_waiting) in engine.mailboxes.iter().zip(&engine.group.waiting_loops) {
        if is_waiting.swap(false, SeqCst) || wake == Wake::All {
            mailbox.send(Message::Wake);
        }
    }
}

/// Ends the tenure for good, before the log takes another server's stream. No command runs.
pub(super) fn close_tenure(engine: &Engine) {
    with(engine, |machine| machine.stop_leading("its role has changed"));
    if let Some(tenure) = engine.group.tenure.lock().take() {
        tenure.last_offset.store(engine.log.end(), SeqCst);
    }
}

/// Counts the leader's own stored offset. With `replica`, it also counts that node's acknowledgement
/// of an offset, on a link that was granted for `term`.
pub fn count_offsets(engine: &Engine, term: u64, replica: Option<(NodeId, u64)>) {
    // The offset is read after `term` was known. So if that term goes on, it is an offset of its log.
    let stored = engine.host.stored_offset(engine);
    with(engine, |machine| {
        if let Some(offset) = stored {
            machine.count_own_offset(term, offset);
        }
        if let Some((id, offset)) = replica {
            machine.count_offset(id, term, offset);
        }
    });
}

/// Whether no client's output waits for a majority, or can be released any more.
pub(super) fn is_settled(engine: &Engine) -> bool {
    let tenure = engine.group.tenure();
    tenure.is_none_or(|tenure| Stamp::new(tenure, &engine.log).outcome() != Outcome::Waiting)
}

/// The tenure that must confirm the pushes of a command that commits now; `None` if they may leave
/// at once.
#[inline]
pub(crate) fn tenure_of_commit(engine: &Engine) -> Option<Arc<Tenure>> {
    if !engine.group.is_on() {
        return None;
    }
    // The writes that a claimant copies may still be dropped.
    let copies = !engine.primary_link.is_on() && engine.primary_link.is_linked();
    engine.group.tenure().or_else(|| copies.then(|| Arc::new(Tenure::void())))
}

/// Sends a message to other cluster nodes. With a `tenure`, it waits until its cause is safe.
pub(super) fn publish(
    engine: &Engine,
    tenure: Option<&Arc<Tenure>>,
    reach: PubSub,
    channel: &[u8],
    payload: &[u8],
) {
    let Some(handle) = engine.cluster.handle() else { return };
    if let Some(tenure) = tenure {
        let stamp = Stamp::new(Arc::clone(tenure), &engine.log);
        let message =
            HeldMessage { stamp, reach, channel: channel.into(), payload: payload.into() };
        return release_messages(engine, Some(message));
    }
    if engine.group.is_on() {
        // The client's earlier messages are safe, but may not have left yet.
        release_messages(engine, None);
    }
    // If the queue is full the message is dropped, as on a broken link.
    handle.publish(reach, channel, payload);
}

/// Passes the held messages that are safe to the cluster bus, after adding `new` to them.
fn release_messages(engine: &Engine, new: Option<HeldMessage>) {
    let Some(handle) = engine.cluster.handle() else { return };
    let mut messages = engine.group.held_messages.lock();
    messages.extend(new);
    while let Some(message) = messages.front() {
        match message.stamp.outcome() {
            Outcome::Waiting => return,
            Outcome::Safe => _ = handle.publish(message.reach, &message.channel, &message.payload),
            Outcome::Unknown => {}
        }
        messages.pop_front();
    }
}
