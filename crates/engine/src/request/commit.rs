//! The commit point (G4): the one place where a command's effects become visible to others.
//!
//! A command, script or transaction collects its effects while it runs ([`PendingEffects`]).
//! [`commit`] releases them while the locks are still held, in this order:
//!
//! 1. The log gets the effects as one record.
//! 2. Blocked clients are served. Each adds a record of its own, as in Redis.
//! 3. Messages, keyspace events, MONITOR lines and invalidations go to the inboxes, without those of
//!    another command between them.
//! 4. The served clients get their replies.
//!
//! So whatever tells of a write is sent after its record is in the log. An event loop writes the log
//! to the AOF before it writes to any socket.

use ochre_command::pending::PendingEffects;
use ochre_keyspace::lock::Locked;
use ochre_keyspace::shard::DbIndex;

use crate::actions::pubsub::Delivery;
use crate::actions::{events, group, tracking};
use crate::engine::Engine;
use crate::request::blocking;
use crate::state::mailbox::{Message, Pusher};
use crate::worker::{Caller, Worker};

/// Makes all pending effects visible to other clients. `db` is the database that is selected
/// afterwards.
#[inline]
pub(crate) fn commit(
    engine: &'static Engine,
    worker: &mut Worker,
    locked: &mut Locked<'static>,
    db: DbIndex,
) {
    if worker.work.deleted.keys != 0 {
        events::note_deletion(engine, worker);
    }

    // A blocked client that is served may change data too.
    let work = &mut worker.work;
    let may_change_data = work.effects.changes_data || !work.ready.is_empty();

    // Most commands have nothing to release but their record in the log.
    if work.pushes.is_none() && work.ready.is_empty() && !locked.is_exclusive() {
        log(engine, work, db);
    } else if worker.is_lane() {
        log(engine, &mut worker.work, db);
        defer(worker);
    } else {
        commit_with_pushes(engine, worker, locked, db);
    }

    if std::mem::take(&mut worker.work.has_created) & std::mem::take(&mut worker.work.has_deleted) {
        locked.note_move();
    }

    if may_change_data && engine.group.is_on() {
        engine.group.last_changes.record(locked, worker.work.logged_to);
    }
}

/// Keeps a lane's pushes for the commit of its window.
#[cold]
fn defer(worker: &mut Worker) {
    // A window writes no key of a blocked client, so these keys have only waiters that have ended.
    worker.work.ready.clear();

    let outcome = &mut worker.replay_outcome;
    outcome.deferred.extend(worker.work.pushes.take().map(|pushes| (outcome.count, pushes)));
}

#[inline(never)]
fn commit_with_pushes(
    engine: &'static Engine,
    worker: &mut Worker,
    locked: &mut Locked<'static>,
    db: DbIndex,
) {
    let mut served = Vec::new();
    // The command's record must precede the records of the clients that it serves.
    if !worker.work.ready.is_empty() {
        log(engine, &mut worker.work, db);
        worker.with_data(engine, locked, Caller::server(db), |data| {
            blocking::serve(engine, data, &mut served);
        });
    }

    // A PUBLISH tells of data only if its client has used some.
    let tells_of_data = worker.group.as_ref().is_some_and(|group| group.is_output_held)
        || locked.ids().next().is_some();
    let leader_term = group::leader_term_of_commit(engine).filter(|_| tells_of_data);

    let pushes = worker.work.pushes.take();
    let event_loop = worker.index;
    let mut pusher = Pusher::new(&engine.mailboxes);
    let mut release = |delivery: Delivery<'_>| {
        // PUBLISH locks no shard. This lock gives its record the place that its message has.
        let _in_order = (!delivery.is_empty()).then(|| engine.channels.lock_delivery());
        log(engine, &mut worker.work, db);
        debug_assert!(
            worker.work.effects.is_empty(),
            "a write is logged before others learn of it"
        );

        delivery.send(engine, &mut pusher, leader_term.as_ref());
        if let Some(pushes) = &pushes {
            tracking::send(engine, worker, locked, pushes);
        }
    };

    match pushes.as_ref().map(|pushes| &pushes.notices[..]) {
        None | Some([]) => release(Delivery::default()),
        Some(notices) => {
            engine
                .channels
                .read(event_loop, |tables| release(Delivery::of(engine, tables, notices)));
        }
    }
    drop(pusher);

    for (recipient, message) in served {
        if let Some((client, leader_term)) = message.client().zip(leader_term.clone()) {
            engine.send_to(&recipient, Message::Hold { client, leader_term });
        }
        engine.send_to(&recipient, message);
    }

    // An exclusive command has locked its shards after it got its time.
    locked.stamp_at_least(worker.now.unix_ms);
}

/// Appends the collected effects as one record. A replica appends its primary's bytes instead.
#[inline]
pub(crate) fn log(engine: &Engine, work: &mut PendingEffects, db: DbIndex) {
    if !work.raw.is_empty() {
        engine.log.append_raw(&mut work.raw, db, &work.effects);
        work.effects.clear();
        work.raw.clear();
    } else if !work.effects.is_empty() {
        work.logged_to = engine.log.append(&mut work.effects);
        work.logged_bytes = work.effects.bytes();
        work.effects.clear();
    }
}
