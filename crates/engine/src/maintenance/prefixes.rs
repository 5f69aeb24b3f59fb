//! Measures a database's memory by key prefix, with a slow walk over its keys.
//!
//! The walk takes a few buckets from the shard that is furthest behind. Keys lie in the order of their
//! hashes, so the keys visited so far are a fair sample, and scaling them gives an estimate at any time. After
//! `QUICK_KEYS` keys the walk uses a twentieth of a core. It never waits for a lock. It comes back to
//! a shard that is busy or has detached keys, because those are often the largest.
//!
//! As with SCAN, a key that exists throughout is counted, and one that moves may be counted twice.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use ochre_base::clock::SteadyTime;
use ochre_base::pacer::{Pace, Pacer};
use ochre_keyspace::lock::ShardId;
use ochre_keyspace::shard::{DbIndex, Shard};
use ochre_observe::prefixes::{Group, Prefixes};

use crate::actions::survey::{Reach, survey};
use crate::engine::Engine;
use crate::state::prefix_walk::{PrefixWalk, Usage};

/// Number of keys that the prefix scan visits between two sleeps.
const STRETCH_KEYS: u64 = 2000;
/// Number of keys that the prefix scan visits at full speed, before it is throttled.
const QUICK_KEYS: u64 = 40_000;
/// The throttled prefix scan takes a twentieth of a thread's time.
const PACE: Pace =
    Pace { percent: 5, burst: Duration::ZERO, longest_rest: Duration::from_millis(100) };
/// Buckets scanned per lock acquisition.
const BUCKETS: usize = 4;
/// Time between two published estimates, in milliseconds.
const PUBLISH_MS: i64 = 500;
const GROUPS_MAX: usize = 500;
const LARGEST_MAX: usize = 100;
/// The longest name in the list of the largest keys, in bytes.
const NAME_MAX: usize = 1024;
/// Maximum number of databases whose prefix scans are kept.
const WALKS_MAX: usize = 4;

struct Walker {
    db: DbIndex,
    /// The unfinished shards with their cursors, ordered by the share of their keys that is visited.
    left: VecDeque<(ShardId, u64, f64)>,
    tree: Prefixes,
    largest: Vec<Group>,
    visited: u64,
}

/// A database's memory by key prefix, and its number of keys. Starts a scan unless one is running
/// or has ended within `fresh_ms`.
pub fn usage(engine: &'static Engine, db: DbIndex, fresh_ms: i64) -> (Usage, usize) {
    let keys = survey(engine, Reach::Within(0)).counts.db(db).keys;
    let known = engine.walks.lock().iter().find(|walk| walk.db == db).cloned();
    // A walk is outdated once the number of keys has changed by more than half.
    if let Some(walk) = known.filter(|walk| walk.keys.abs_diff(keys) <= walk.keys / 2) {
        let usage = walk.usage.lock().clone();
        if usage.ended_ms.is_none_or(|ended| engine.host.now().steady_ms - ended < fresh_ms) {
            return (usage, keys);
        }
    }

    let left = engine.shards.ids().map(|id| (id, 0, 0.0)).collect();
    let mut walker =
        Walker { db, left, tree: Prefixes::default(), largest: Vec::new(), visited: 0 };
    walker.stretch(engine);
    let usage = walker.usage(engine, keys);

    let mut walks = engine.walks.lock();
    let oldest = if walks.len() >= WALKS_MAX { walks.first().map(|walk| walk.db) } else { None };
    for walk in walks.extract_if(.., |walk| walk.db == db || Some(walk.db) == oldest) {
        walk.is_cancelled.store(true, Relaxed);
    }

    if usage.ended_ms.is_none() {
        let walk = PrefixWalk { db, keys, is_cancelled: false.into(), usage: usage.clone().into() };
        let walk = Arc::new(walk);
        let shared = Arc::clone(&walk);
        match engine
            .host
            .spawn_blocking("memory-walk", Box::new(move || walker.finish(engine, &shared)))
        {
            Ok(()) => walks.push(walk),
            Err(error) => engine.host.log(&format!("Cannot start the walk over the keys: {error}")),
        }
    }

    (usage, keys)
}

impl Walker {
    fn finish(mut self, engine: &Engine, walk: &PrefixWalk) {
        let mut published_ms = SteadyTime::ZERO;
        let mut pacer = Pacer::default();
        while !self.left.is_empty() && !walk.is_cancelled.load(Relaxed) && !engine.is_stopping() {
            let began_ns = engine.host.ticks_ns();
            let before = self.visited;
            self.stretch(engine);
            let now_ms = engine.host.now().steady_ms;
            let is_quick = self.visited < QUICK_KEYS;
            if self.left.is_empty() || (!is_quick && now_ms - published_ms >= PUBLISH_MS) {
                *walk.usage.lock() = self.usage(engine, walk.keys);
                published_ms = now_ms;
            }
            if !is_quick || self.visited == before {
                let now_ns = engine.host.ticks_ns();
                pacer.charge(PACE, Duration::from_nanos(now_ns - began_ns), now_ns);
                let rest = Duration::from_nanos(pacer.resumes_ns() - now_ns);
                engine.host.sleep(rest.max(Duration::from_millis(1)));
            }
        }
    }

    /// Visits about [`STRETCH_KEYS`] keys. Stops earlier if only busy shards are left.
    fn stretch(&mut self, engine: &Engine) {
        let until = self.visited + STRETCH_KEYS;
        let mut refused = 0;
        while self.visited < until
            && refused < self.left.len()
            && let Some((id, cursor, share)) = self.left.pop_front()
        {
            match engine.shards.try_lock_one(id, |shard| self.scan(shard, cursor)).flatten() {
                None => {
                    refused += 1;
                    self.left.push_back((id, cursor, share));
                }
                Some((next, step)) => {
                    refused = 0;
                    if next != 0 {
                        let share = share + step;
                        let at = self.left.iter().position(|(.., other)| *other > share);
                        self.left.insert(at.unwrap_or(self.left.len()), (id, next, share));
                    }
                }
            }
        }
    }

    /// Scans a few buckets. Returns the next cursor and their share of the keys, or `None` if keys are detached.
    fn scan(&mut self, shard: &Shard, mut cursor: u64) -> Option<(u64, f64)> {
        let db = shard.db(self.db);
        if shard.view(self.db).lacks_values() {
            return None;
        }

        let before = self.visited;
        for _ in 0..BUCKETS {
            cursor = db.scan(cursor, |entry| {
                self.add(entry.key, db.type_of(&entry).name(), db.entry_bytes(&entry) as u64);
            });
            if cursor == 0 {
                break;
            }
        }
        Some((cursor, (self.visited - before) as f64 / db.len().max(1) as f64))
    }

    fn add(&mut self, name: &[u8], kind: &'static str, bytes: u64) {
        self.visited += 1;
        self.tree.add(name, kind, bytes);
        let rank = self.largest.partition_point(|key| key.bytes >= bytes);
        if rank < LARGEST_MAX
            && name.len() <= NAME_MAX
            && self.largest.iter().all(|key| key.pattern != name)
        {
            self.largest.truncate(LARGEST_MAX - 1);
            self.largest.insert(rank, Group { pattern: name.to_vec(), kind, keys: 1, bytes });
        }
    }

    fn usage(&self, engine: &Engine, keys: usize) -> Usage {
        let ended_ms = self.left.is_empty().then(|| engine.host.now().steady_ms);
        let mut groups = self.tree.groups();
        let scale = (keys as f64 / self.visited.max(1) as f64).max(1.0);
        // A pattern without an ID names one key, which stands for no others.
        for group in groups.iter_mut().filter(|group| ended_ms.is_none() && group.keys > 1) {
            group.keys = (group.keys as f64 * scale) as u64;
            group.bytes = (group.bytes as f64 * scale) as u64;
        }
        groups.sort_by_key(|group| std::cmp::Reverse(group.bytes));
        groups.truncate(GROUPS_MAX);
        Usage { visited: self.visited, ended_ms, groups, largest: self.largest.clone() }
    }
}
