//! Sums the counts of all shards without waiting for a slow command.
//!
//! A script or a slow command can hold shards for long. The engine keeps each shard's last counts,
//! whose numbers of keys are renewed every second, and before such a command changes the shard.
//! They stand in for a shard that stays busy.

use ochre_keyspace::lock::{Locked, ShardId};
use ochre_keyspace::shard::Shard;

use crate::engine::Engine;
use crate::state::key_counts::KeyCounts;
use crate::worker::Worker;

/// The way to access the shards when counting their keys.
#[derive(Debug, Clone, Copy)]
pub enum Reach<'a> {
    /// The caller holds all locks.
    Held(&'a Locked<'static>),
    /// Busy shards are tried again for this many milliseconds in all.
    Within(u32),
}

/// Sums the key counts of all shards. O(shards).
pub fn survey(engine: &Engine, mut reach: Reach<'_>) -> KeyCounts {
    let view = engine.cluster.handle().map(|handle| handle.view());
    let hidden = view.as_ref().map(|view| &view.elsewhere);
    let now_ms = engine.host.now().unix_ms;
    let mut sum = KeyCounts::default();
    for (id, last) in (0..).zip(&engine.key_counts) {
        // The shard's lock orders the counts, so an older one never replaces a newer one.
        let count = |shard: &Shard| *last.lock() = KeyCounts::of(shard, hidden, now_ms);
        sum.is_stale |= !visit(engine, &mut reach, id, count);
        sum.add(&last.lock());
    }
    sum
}

/// Refreshes the cached key counts of all unlocked shards.
pub(crate) fn renew(engine: &Engine) {
    let view = engine.cluster.handle().map(|handle| handle.view());
    let hidden = view.as_ref().map(|view| &view.elsewhere);
    for (id, last) in (0..).zip(&engine.key_counts) {
        engine.shards.try_lock_one(id, |shard| last.lock().renew(shard, hidden));
    }
}

/// Refreshes the cached key counts of shards that a command may keep locked for long, before it
/// changes them.
pub(crate) fn renew_held(
    engine: &Engine,
    worker: &Worker,
    locked: &Locked<'_>,
    ids: impl IntoIterator<Item = ShardId>,
) {
    let hidden = worker.cluster_view.as_ref().map(|view| &view.elsewhere);
    for id in ids {
        engine.key_counts[usize::from(id)].lock().renew(locked.shard(u64::from(id)), hidden);
    }
}

/// Calls `count` on a shard. Returns false instead if the shard stays locked.
fn visit(engine: &Engine, reach: &mut Reach<'_>, id: ShardId, count: impl Fn(&Shard)) -> bool {
    match reach {
        Reach::Held(locked) => count(locked.shard(u64::from(id))),
        Reach::Within(left_ms) => {
            while engine.shards.visit_soon(id, |shard| count(shard)).is_err() {
                let Some(less) = left_ms.checked_sub(1) else { return false };
                *left_ms = less;
                engine.host.sleep(0.001);
            }
        }
    }
    true
}
