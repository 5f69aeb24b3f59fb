//! The changes of the replication history. Each one changes the log and the lineage together.
//!
//! The caller of a change holds all shard locks, so no write is half logged.
//!
//! Invariant: only one server ever writes under an ID. So each start as a primary and each promotion
//! takes a new one.

use std::sync::atomic::Ordering;

use ochre_base::hash::hash;
use ochre_base::rng::Rng;
use ochre_keyspace::shard::DbIndex;
use ochre_os::sync::MutexGuard;
use ochre_replication::lineage::{Lineage, Point};

use crate::engine::Engine;
use crate::state::history::Descent;

/// The place of loaded data in its history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Position {
    /// The lineage, which ends with the data.
    pub lineage: Lineage,
    /// The database that the stream has selected there.
    pub db: DbIndex,
}

/// A replication ID that a text stands for.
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

/// Locks the lineage, and brings it up to date.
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

/// The lineage of the data as it is now.
pub fn lineage(engine: &Engine) -> Lineage {
    descent(engine).lineage.clone()
}

/// Makes a change that gives the data another ID.
fn change(engine: &Engine, change: impl FnOnce(&mut Lineage)) {
    let mut descent = descent(engine);
    change(&mut descent.lineage);
    descent.changes = engine.counters().dirty;
    descent.start = None;
    engine.history.epoch.fetch_add(1, Ordering::AcqRel);
}

/// Switches the log on, for a replica, the AOF or a migration.
pub fn start_log(engine: &Engine) {
    // The changes up to here are counted as unlogged.
    let _descent = descent(engine);
    engine.log.turn_on();
}

/// Switches the log off, which ends the history.
pub fn stop_log(engine: &Engine) {
    if engine.log.is_on() {
        engine.log.turn_off();
        forget(engine);
    }
}

/// Begins a history without ancestors, because the data has changed in a way that is not logged.
pub fn forget(engine: &Engine) {
    change(engine, |it| {
        *it = Lineage { idle: it.idle, ..Lineage::at(new_id(&it.current.id), Point::Unlogged(1)) };
    });
}

/// Makes the log take a primary's stream from here on.
pub fn follow(engine: &Engine) {
    let mut descent = descent(engine);
    descent.start = None;
    engine.history.yields_until_ms.store(0, Ordering::Release);
    engine.log.follow();
}

/// Begins the history of a replica that is promoted.
pub(crate) fn lead(engine: &Engine) {
    debug_assert!(engine.log.follows());
    change(engine, |lineage| {
        lineage.fork(new_id(&lineage.current.id));
        engine.log.lead();
    });
}

/// Goes on under the new ID of the primary.
pub fn rename(engine: &Engine, id: String) {
    debug_assert!(engine.log.follows());
    change(engine, |lineage| lineage.fork(id));
}

/// Takes over the history of data that was just loaded, from a file or from the primary.
pub fn adopt(engine: &Engine, position: Position) {
    let is_replica = engine.primary_link.is_on();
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

/// Leaves a gap in the log of a primary that has just adopted its history. The gap stands for
/// `bytes` of writes that no replica can get, so none goes on from before it.
pub fn skip(engine: &Engine, bytes: u64) {
    debug_assert!(!engine.log.follows() && bytes > 0);
    let mut descent = descent(engine);
    let end = engine.log.end() + bytes;
    engine.log.restart_at(end, None);
    engine.log.turn_on();
    descent.lineage.last_write = Point::Logged(end);
}
