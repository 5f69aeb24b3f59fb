//! The changes of the replication history. Each one changes the log and the lineage together.
//!
//! The caller of a change holds all shard locks or is in exclusive mode, so no write is half
//! logged.
//!
//! Invariant: only one server ever writes under an ID. So each start as a primary and each promotion
//! takes a new one.

use std::sync::atomic::Ordering;

use ochre_base::clock::SteadyTime;
use ochre_base::hash::hash;
use ochre_base::rng::Rng;
use ochre_keyspace::shard::DbIndex;
use ochre_os::sync::MutexGuard;
use ochre_replication::group::{Machine, Membership};
use ochre_replication::lineage::{Lineage, Point};

use super::group;
use crate::engine::Engine;
use crate::state::history::Descent;

/// The position of loaded data in its replication history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Position {
    /// The replication histories that led to the loaded data.
    pub lineage: Lineage,
    /// The database that the replication stream has selected at this position.
    pub db: DbIndex,
    /// The newest membership in the data, if it belongs to a group.
    pub membership: Option<Membership>,
}

/// Derives a replication ID from a text. The same text always gives the same ID.
pub fn id_of(text: &[u8]) -> String {
    let mut rng = Rng::new(ochre_base::hash::key_of(text));
    (0..20).map(|_| format!("{:02x}", rng.next_u64() as u8)).collect()
}

fn new_id(old: &str) -> String {
    let mut bytes = [0; 20];
    if ochre_os::random::fill(&mut bytes).is_err() {
        // The hash function has a random key of this process.
        return id_of(&hash(old.as_bytes()).to_le_bytes());
    }
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Locks the record of the data's replication histories, and brings it up to date.
pub(super) fn descent(engine: &Engine) -> MutexGuard<'_, Descent> {
    let mut guard = engine.history.descent.lock();
    let Descent { lineage, changes, .. } = &mut *guard;
    if engine.log.is_kept() {
        lineage.idle = lineage.idle.saturating_add(engine.log.take_idle());
        // This order keeps the last write within the end, although writes go on.
        lineage.last_write = engine.log.last_write().map_or(lineage.last_write, Point::Logged);
        lineage.end_at(Point::Logged(engine.log.end()));
    } else {
        let before = std::mem::replace(changes, engine.counters().dirty);
        lineage.unlogged = lineage.unlogged.saturating_add(changes.saturating_sub(before));
        lineage.last_write = Point::Unlogged(lineage.unlogged);
        lineage.end_at(lineage.last_write);
    }
    guard
}

/// The replication histories that led to the current data.
pub fn lineage(engine: &Engine) -> Lineage {
    descent(engine).lineage.clone()
}

/// Whether this primary has no data, no group and no replica. It may be new, or it may have lost its
/// files and its routes. Only the sentinels or the cluster can tell (rule 20).
pub(crate) fn is_empty_and_alone(engine: &Engine) -> bool {
    group::with(engine, |machine| machine.is_alone())
        && descent(engine).lineage.last_write == Point::EMPTY
}

/// Applies a change that gives the data a new replication ID.
fn change(engine: &Engine, change: impl FnOnce(&mut Lineage)) {
    let mut descent = descent(engine);
    change(&mut descent.lineage);
    descent.changes = engine.counters().dirty;
    descent.start = None;
    engine.history.epoch.fetch_add(1, Ordering::AcqRel);
}

/// Asserts that the caller holds all shard locks, or is in exclusive mode.
#[track_caller]
fn assert_no_command_runs(engine: &Engine) {
    debug_assert!(engine.shards.has_exclusive_runner(), "a write could be half logged");
}

/// Enables the replication log, for a replica, the AOF or a migration.
pub fn start_log(engine: &Engine) {
    assert_no_command_runs(engine);
    // The changes up to here are counted as unlogged.
    let _descent = descent(engine);
    engine.log.turn_on();
}

/// Disables the replication log, which ends the current replication history.
pub fn stop_log(engine: &Engine) {
    assert_no_command_runs(engine);
    if engine.log.is_on() {
        engine.log.turn_off();
        forget(engine);
    }
}

/// Begins a replication history without ancestors, because the data has changed in a way that is
/// not logged.
pub fn forget(engine: &Engine) {
    assert_no_command_runs(engine);
    group::with(engine, Machine::lose_position);
    change(engine, |lineage| {
        *lineage = Lineage {
            idle: lineage.idle,
            ..Lineage::at(new_id(&lineage.current.id), Point::Unlogged(1))
        };
    });
}

/// Switches the replication log to recording a primary's stream.
pub fn follow(engine: &Engine) {
    assert_no_command_runs(engine);
    group::close_leader_term(engine);
    let mut descent = descent(engine);
    descent.start = None;
    engine.history.yields_until_ms.store(SteadyTime::ZERO, Ordering::Release);
    engine.log.follow();
}

/// Begins a new replication history when this replica is promoted.
pub(crate) fn lead(engine: &Engine) {
    fork(engine);
    engine.log.lead();
}

/// Takes a new replication ID, before the log changes from a primary's stream to local writes.
pub(super) fn fork(engine: &Engine) {
    assert_no_command_runs(engine);
    debug_assert!(engine.log.follows());
    change(engine, |lineage| lineage.fork(new_id(&lineage.current.id)));
}

/// Continues a replica's history under its primary's new replication ID.
pub fn rename(engine: &Engine, id: String) {
    assert_no_command_runs(engine);
    debug_assert!(engine.log.follows());
    change(engine, |lineage| lineage.fork(id));
}

/// Adopts the replication history of data just loaded from a file or from the primary.
pub fn adopt(engine: &Engine, position: Position) {
    assert_no_command_runs(engine);
    group::with(engine, |machine| machine.adopt(position.membership));
    // In a group, a primary writes nothing before it leads.
    let is_replica = engine.primary_link.is_on() || engine.group.has_group_data();
    change(engine, |lineage| {
        let own_id = new_id(&lineage.current.id);
        *lineage = position.lineage;
        let Point::Logged(offset) = lineage.current.end else { return lineage.fork(own_id) };
        engine.log.restart_at(offset, Some(position.db));
        if is_replica {
            engine.log.follow();
        } else {
            lineage.fork(own_id);
            engine.log.turn_on();
        }
    });
}

/// Advances the replication offset by `bytes`, on a primary that has just adopted a loaded history.
/// The gap represents writes that no replica can get, so it prevents a partial resync from an
/// earlier offset.
pub fn skip(engine: &Engine, bytes: u64) {
    assert_no_command_runs(engine);
    debug_assert!(!engine.log.follows() && bytes > 0);
    let mut descent = descent(engine);
    let end = engine.log.end() + bytes;
    engine.log.restart_at(end, None);
    engine.log.turn_on();
    descent.lineage.last_write = Point::Logged(end);
}
