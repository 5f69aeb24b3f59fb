//! Active expiry: deletes expired keys that are never accessed (R3.2).
//!
//! There is no deadline index. Each table segment stores its number of TTLs and a lower bound on
//! their deadlines, so a cycle cheaply skips segments with nothing due. Each event loop handles the
//! shards congruent to its own number, in time-bounded slices, and holds a lock for at most `BATCH`
//! deletions.

use ochre_base::clock::Millis;

use crate::db::Key;
use crate::lazyfree::LazyFree;
use crate::lock::{ShardId, Shards};
use crate::log::{Effects, ReplicationLog};
use crate::notify::{Class, Listener};
use crate::shard::{DbIndex, Shard};

/// Keys deleted per lock acquisition.
const BATCH: usize = 16;

/// The position of one event loop's active expiry cycle.
#[derive(Debug, Default)]
pub struct ExpireCycle {
    shard: ShardId,
    db: DbIndex,
    segment: usize,
    /// Shards completed in the current round, which may span several runs.
    visited: usize,
    due: Vec<Vec<u8>>,
    effects: Effects,
    /// Deleted keys that have blocked clients, such as consumer group readers. The caller drains
    /// this list and notifies them.
    pub gone: Gone,
}

/// Names of deleted keys, with their databases.
pub type Gone = Vec<(DbIndex, Vec<u8>)>;

/// The result of one run of the expiry cycle.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Expired {
    /// Number of expired keys deleted.
    pub keys: u64,
    /// The run hit its time limit with work remaining.
    pub out_of_time: bool,
}

impl ExpireCycle {
    /// Deletes expired keys in shards `owner`, `owner + loops` and so on, resuming where the last
    /// run stopped. Ends after a full round, or when `out_of_time` returns true.
    #[expect(clippy::too_many_arguments, reason = "everything a cycle touches, once")]
    pub fn run(
        &mut self,
        shards: &Shards,
        (owner, loops): (usize, usize),
        log: &ReplicationLog,
        bin: &LazyFree,
        now: Millis,
        mut out_of_time: impl FnMut() -> bool,
        listener: &dyn Listener,
    ) -> Expired {
        let mut done = Expired::default();
        let own = (shards.count() + loops - 1 - owner) / loops;
        while self.visited < own {
            if usize::from(self.shard) % loops != owner || usize::from(self.shard) >= shards.count()
            {
                self.shard = owner as ShardId;
            }
            loop {
                // Skip a busy shard; the next cycle visits it again.
                let more = shards.try_lock_one(self.shard, |shard| {
                    self.step(shard, log, bin, now, &mut done.keys, listener)
                });
                if !more.unwrap_or(false) {
                    break;
                }
                if out_of_time() {
                    done.out_of_time = true;
                    return done;
                }
            }
            self.shard += loops as ShardId;
            self.visited += 1;
            (self.db, self.segment) = (0, 0);
            if out_of_time() {
                done.out_of_time = true;
                return done;
            }
        }
        self.visited = 0;
        done
    }

    /// Deletes one batch of expired keys. Returns false when the shard has no more.
    fn step(
        &mut self,
        shard: &mut Shard,
        log: &ReplicationLog,
        bin: &LazyFree,
        now: Millis,
        keys: &mut u64,
        listener: &dyn Listener,
    ) -> bool {
        while shard.numbers().contains(&self.db) {
            let found = shard.db(self.db).table().due_segment(self.segment, now.max(0) as u64);
            let Some(segment) = found else {
                (self.db, self.segment) = (self.db + 1, 0);
                continue;
            };
            self.due.clear();
            let all = shard.db_mut(self.db).due_in_segment(segment, now, BATCH, &mut self.due);
            let found = self.due.len();
            self.due.retain(|name| !listener.is_importing(name));
            let has_kept = self.due.len() < found;
            if has_kept {
                shard.db_mut(self.db).keep_segment_due(segment, now);
            }
            self.segment = if all || has_kept { segment + 1 } else { segment };
            if found == 0 {
                continue;
            }
            self.effects.clear();
            for name in std::mem::take(&mut self.due) {
                expire(
                    shard,
                    self.db,
                    &name,
                    (log, bin, listener),
                    &mut self.effects,
                    &mut self.gone,
                );
                *keys += 1;
            }
            if !self.effects.is_empty() {
                log.append(&self.effects);
            }
            return true;
        }
        false
    }
}

/// Deletes an expired key. Every expiration, lazy or active, goes through this function.
///
/// The deletion is added to `effects`, which the caller logs under the shard's lock. If clients are
/// blocked on the key, it is added to `gone`, and the caller serves them.
#[cold]
pub fn expire(
    shard: &mut Shard,
    db: DbIndex,
    name: &[u8],
    (log, bin, listener): (&ReplicationLog, &LazyFree, &dyn Listener),
    effects: &mut Effects,
    gone: &mut Gone,
) {
    if shard.is_awaited(db, name) {
        gone.push((db, name.to_vec()));
    }
    delete(shard, db, name, (Class::Expired, "expired"), log, effects, bin, listener);
}

/// Deletes an expired or evicted key, notifies watchers, trackers and subscribers, and records the
/// effect.
#[expect(clippy::too_many_arguments, reason = "everything a deletion touches, once")]
pub fn delete(
    shard: &mut Shard,
    db: DbIndex,
    name: &[u8],
    (class, event): (Class, &'static str),
    log: &ReplicationLog,
    effects: &mut Effects,
    bin: &LazyFree,
    listener: &dyn Listener,
) {
    let data = shard.db_mut(db);
    if let Some(slot) = data.find(Key::new(name)) {
        bin.free(data.remove(slot));
        shard.mark_changed(db, name);
        if log.is_on() {
            effects.push_expired(log, db, name);
        }
        let readers = shard.take_readers(name);
        if !readers.is_empty() {
            listener.stale(name, &readers, 0);
        }
        let interest = listener.interest();
        if interest.has(class) {
            listener.event(class, event, db, name);
        }
        if interest.has_prefixes() {
            listener.changed_keys(&[name.to_vec()], 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::db::NewValue;
    use crate::notify::Silent;

    /// A round must end even if it spans several runs. Otherwise, an idle server with many keys
    /// would run the cycle continuously.
    #[test]
    fn a_round_ends_although_no_run_has_time_for_all_of_it() {
        let (shards, log, bin) = (Shards::new(4), ReplicationLog::new(0), LazyFree::inline());
        let mut cycle = ExpireCycle::default();
        assert!(
            (0..5)
                .any(|_| !cycle.run(&shards, (0, 1), &log, &bin, 0, || true, &Silent).out_of_time)
        );
    }

    #[test]
    fn deletes_exactly_what_is_due() {
        let shards = Shards::new(64);
        let log = ReplicationLog::new(0);
        log.turn_on();
        let count = 5000i64;
        for n in 0..count {
            let name = n.to_string().into_bytes();
            let key = Key::new(&name);
            let mut locked = shards.lock_one(shards.of(key.hash));
            let expiry = (n % 3 != 0).then_some(1_600_000_000_000 + n);
            let data = locked.db_mut((n % 2) as DbIndex, key);
            data.put(key, None, NewValue::Text(b"v"), expiry, 0);
        }
        let now = 1_600_000_000_000 + count / 2;
        let mut cycles = [ExpireCycle::default(), ExpireCycle::default()];
        for (owner, cycle) in cycles.iter_mut().enumerate() {
            let bin = LazyFree::inline();
            let mut turns = 0;
            // Out of time every few steps: the cycle continues where it stopped.
            for _ in 0..2000 {
                cycle.run(
                    &shards,
                    (owner, 2),
                    &log,
                    &bin,
                    now,
                    || {
                        turns += 1;
                        turns % 5 == 0
                    },
                    &Silent,
                );
            }
        }
        let expected: Vec<i64> = (0..count).filter(|n| n % 3 == 0 || *n >= count / 2).collect();
        let locked = shards.lock_all();
        let left: usize = locked.each().flat_map(|s| s.dbs()).map(|(_, db)| db.len()).sum();
        assert_eq!(left, expected.len());
        for n in expected {
            let name = n.to_string().into_bytes();
            let key = Key::new(&name);
            assert!(locked.db((n % 2) as DbIndex, key).find(key).is_some(), "{n}");
        }
        assert!(log.end() > 0);
    }

    /// Segments may merge while a batch is deleted, after their deadline bound was already updated.
    #[test]
    fn no_key_is_forgotten_while_its_table_shrinks() {
        for stay in (500..8_000).step_by(500) {
            let shards = Shards::new(1);
            let log = ReplicationLog::new(0);
            let count = 20_000i64;
            for n in 0..stay + count {
                let name = n.to_string().into_bytes();
                let key = Key::new(&name);
                let expiry = (n >= stay).then_some(1_600_000_000_000 + n % 1000);
                let mut locked = shards.lock_one(0);
                locked.db_mut(0, key).put(key, None, NewValue::Text(b"v"), expiry, 0);
            }
            let (mut cycle, mut gone) = (ExpireCycle::default(), 0);
            for tick in 1..=20 {
                let now = 1_600_000_000_000 + 200 * tick;
                let run =
                    cycle.run(&shards, (0, 1), &log, &LazyFree::inline(), now, || false, &Silent);
                gone += run.keys;
            }
            let locked = shards.lock_one(0);
            let left = locked.each().map(|shard| (shard.db(0).len(), shard.db(0).expires()));
            assert_eq!(left.collect::<Vec<_>>(), [(stay as usize, 0)]);
            assert_eq!(gone, count as u64);
        }
    }
}
