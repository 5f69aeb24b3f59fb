//! Reads the census of the keyspace without waiting for a slow command.
//!
//! A script or a slow command can hold shards for long. It brings their numbers of keys up to date
//! before it changes them. Those numbers stand in for a shard that stays busy.

use std::time::Duration;

use ochre_keyspace::census::KeyCounts;
use ochre_keyspace::lock::Locked;

use crate::engine::Engine;

/// The way to access the shards when counting their keys.
#[derive(Debug, Clone, Copy)]
pub enum Reach<'a> {
    /// The caller holds all locks.
    Held(&'a Locked<'static>),
    /// Busy shards are tried again for this many milliseconds in all.
    Within(u32),
}

/// The counts of all shards.
#[derive(Debug)]
pub struct Survey {
    /// The sum over all shards.
    pub counts: KeyCounts,
    /// A shard was busy, so the sum has its last known counts.
    pub is_stale: bool,
}

/// Sums the counts of all shards. Visits those that may have changed since their last count.
pub fn survey(engine: &Engine, reach: Reach<'_>) -> Survey {
    let view = engine.cluster.handle().map(|handle| handle.view());
    let hidden = view.as_ref().map(|view| &view.elsewhere);
    let now_ms = engine.host.now().unix_ms;
    let mut left_ms = match reach {
        Reach::Held(locked) => {
            return Survey { counts: locked.counts(hidden, now_ms), is_stale: false };
        }
        Reach::Within(ms) => ms,
    };
    let mut is_stale = false;
    for id in engine.shards.uncounted(hidden) {
        while engine.shards.recount(id, now_ms).is_err() {
            if left_ms == 0 {
                is_stale = true;
                break;
            }
            left_ms -= 1;
            engine.host.sleep(Duration::from_millis(1));
        }
    }
    Survey { counts: engine.shards.counts(), is_stale }
}

/// Does the costly part of the census, and keeps the numbers of busy shards recent. One event loop
/// calls it once a second.
pub(crate) fn renew(engine: &Engine, now: ochre_base::clock::Now) {
    engine.shards.sample_ttls(now.steady_ms.second().as_seconds() as usize, now.unix_ms);
    let view = engine.cluster.handle().map(|handle| handle.view());
    for id in engine.shards.uncounted(view.as_ref().map(|view| &view.elsewhere)) {
        engine.shards.try_recount(id, now.unix_ms);
    }
}
