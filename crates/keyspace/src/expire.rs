//! Active expiry: deletes expired keys that are never accessed (R3.2).
//!
//! There is no deadline index. Each table segment stores its number of TTLs and a lower bound on
//! their deadlines, so a cycle cheaply skips segments with nothing due. Each event loop handles the
//! shards congruent to its own number, in time-bounded slices, and holds a lock for at most `BATCH`
//! deletions.

use ochre_base::clock::UnixTime;

use crate::admission::Runner;
use crate::lock::{Locked, ShardId};
use crate::shard::{DbIndex, Shard};

/// Keys deleted per lock acquisition.
const BATCH: usize = 16;
/// Maximum shards without expired keys between two readings of the clock.
const SKIPPED_MAX: usize = 32;

/// The position of one event loop's active expiry cycle.
#[derive(Debug, Default)]
pub struct ExpireCycle {
    db: DbIndex,
    segment: usize,
    /// Shards completed in the current round, which may span several runs.
    visited: usize,
    due: Vec<Vec<u8>>,
}

/// The shards that one event loop maintains: `owner`, `owner + loops`, and so on.
#[derive(Debug, Clone, Copy)]
pub struct LoopShare {
    /// The index of the event loop.
    pub owner: usize,
    /// Number of event loops.
    pub loops: usize,
}

/// The callbacks through which an expiry cycle locks shards and deletes keys.
pub trait Expirer {
    /// The handle that locks the shards. `Runner::enter` has been called on it.
    fn runner(&self) -> &Runner<'static>;

    /// Whether a key must be kept although it has expired.
    fn keeps(&self, name: &[u8]) -> bool;

    /// Deletes expired keys and commits the deletions. Their shard is locked.
    fn delete(&mut self, locked: &mut Locked<'static>, db: DbIndex, names: &[Vec<u8>]);

    /// Whether the run must end.
    fn is_out_of_time(&mut self) -> bool;
}

/// The result of one run of the expiry cycle.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Expired {
    /// Number of expired keys deleted.
    pub keys: u64,
    /// The run hit its time limit with work remaining.
    pub out_of_time: bool,
}

impl ExpireCycle {
    /// Deletes expired keys in the shards of one event loop, resuming where the last
    /// run stopped. Ends after a full round, or when time is out.
    pub fn run(&mut self, share: LoopShare, now: UnixTime, expirer: &mut dyn Expirer) -> Expired {
        let LoopShare { owner, loops } = share;
        let mut done = Expired::default();
        let shards = expirer.runner().shards();
        let own_shards = (shards.count() + loops - 1 - owner) / loops;

        while self.visited < own_shards {
            let shard = (owner + self.visited * loops) as ShardId;

            let is_due = shards.may_have_expired(shard, now);
            // A busy shard is skipped; the next round visits it again.
            while is_due
                && let Ok(mut locked) = expirer.runner().lock_shards(shard..shard + 1)
                && self.find_due(locked.shard_mut(shard.into()), now, expirer)
            {
                expirer.delete(&mut locked, self.db, &self.due);
                done.keys += self.due.len() as u64;
                drop(locked);
                if expirer.is_out_of_time() {
                    done.out_of_time = true;
                    return done;
                }
            }

            self.visited += 1;
            self.db = 0;
            self.segment = 0;
            if (is_due || self.visited.is_multiple_of(SKIPPED_MAX)) && expirer.is_out_of_time() {
                done.out_of_time = true;
                return done;
            }
        }

        self.visited = 0;
        done
    }

    /// Puts the next batch of expired keys into `due`. Returns false when the shard has no more.
    fn find_due(&mut self, shard: &mut Shard, now: UnixTime, expirer: &dyn Expirer) -> bool {
        while shard.numbers().contains(&self.db) {
            let found =
                shard.db(self.db).table().due_segment(self.segment, crate::db::deadline(now));
            let Some(segment) = found else {
                self.db += 1;
                self.segment = 0;
                continue;
            };
            self.due.clear();
            let all = shard.db_mut(self.db).due_in_segment(segment, now, BATCH, &mut self.due);
            let found = self.due.len();
            self.due.retain(|name| !expirer.keeps(name));
            let has_kept = self.due.len() < found;
            if has_kept {
                shard.db_mut(self.db).keep_segment_due(segment, now);
            }
            // A segment with kept keys is left, or the next batch would find the same keys.
            self.segment = if all || has_kept { segment + 1 } else { segment };
            if found > 0 {
                return true;
            }
        }
        false
    }
}

#[cfg(test)]
#[cfg(not(feature = "shuttle"))]
mod tests {
    use super::*;
    use crate::db::{Key, NewValue};
    use crate::lock::Shards;

    /// A test expirer that deletes keys, and reports a timeout at every `period`th check.
    struct Plain {
        runner: Runner<'static>,
        period: u64,
        asked: u64,
    }

    impl Expirer for Plain {
        fn runner(&self) -> &Runner<'static> {
            &self.runner
        }

        fn keeps(&self, _: &[u8]) -> bool {
            false
        }

        fn delete(&mut self, locked: &mut Locked<'static>, db: DbIndex, names: &[Vec<u8>]) {
            for key in names.iter().map(|name| Key::new(name)) {
                let data = locked.db_mut(db, key);
                data.remove(data.find(key).unwrap());
            }
        }

        fn is_out_of_time(&mut self) -> bool {
            self.asked += 1;
            self.asked.is_multiple_of(self.period)
        }
    }

    fn start(count: usize, period: u64) -> (&'static Shards, Plain) {
        let shards: &Shards = Box::leak(Box::new(Shards::new(count)));
        let runner = shards.runner();
        runner.enter();
        (shards, Plain { runner, period, asked: 0 })
    }

    /// A round must end even if it spans several runs. Otherwise, an idle server with many keys
    /// would run the cycle continuously.
    #[test]
    fn an_expiry_round_ends_even_if_it_spans_several_runs() {
        let (_, mut plain) = start(128, 1);
        let mut cycle = ExpireCycle::default();
        assert!((0..5).any(|_| {
            !cycle
                .run(LoopShare { owner: 0, loops: 1 }, UnixTime::from_millis(0), &mut plain)
                .out_of_time
        }));
    }

    #[test]
    fn the_cycle_deletes_exactly_the_expired_keys() {
        // Out of time every few steps: the cycle continues where it stopped.
        let (shards, mut plain) = start(64, 5);
        let count = 5000i64;
        for n in 0..count {
            let name = n.to_string().into_bytes();
            let key = Key::new(&name);
            let mut locked = shards.lock_set(&[shards.of(key.hash)]);
            let expiry = (n % 3 != 0).then_some(1_600_000_000_000 + n);
            let data = locked.db_mut((n % 2) as DbIndex, key);
            data.put(key, None, NewValue::Text(b"v"), expiry.map(UnixTime::from_millis), 0);
        }
        let now = 1_600_000_000_000 + count / 2;
        let mut cycles = [ExpireCycle::default(), ExpireCycle::default()];
        for (owner, cycle) in cycles.iter_mut().enumerate() {
            for _ in 0..2000 {
                cycle.run(LoopShare { owner, loops: 2 }, UnixTime::from_millis(now), &mut plain);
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
    }

    /// Segments may merge while a batch is deleted, after their deadline bound was already updated.
    #[test]
    fn no_key_is_forgotten_while_its_table_shrinks() {
        for stay in (500..8_000).step_by(500) {
            let (shards, mut plain) = start(1, u64::MAX);
            let count = 20_000i64;
            for n in 0..stay + count {
                let name = n.to_string().into_bytes();
                let key = Key::new(&name);
                let expiry = (n >= stay).then_some(1_600_000_000_000 + n % 1000);
                let mut locked = shards.lock_set(&[0]);
                locked.db_mut(0, key).put(
                    key,
                    None,
                    NewValue::Text(b"v"),
                    expiry.map(UnixTime::from_millis),
                    0,
                );
            }
            let mut cycle = ExpireCycle::default();
            let mut gone = 0;
            for tick in 1..=20 {
                let now = 1_600_000_000_000 + 200 * tick;
                gone += cycle
                    .run(LoopShare { owner: 0, loops: 1 }, UnixTime::from_millis(now), &mut plain)
                    .keys;
            }
            let locked = shards.lock_set(&[0]);
            let left = locked.each().map(|shard| (shard.db(0).len(), shard.db(0).expires()));
            assert_eq!(left.collect::<Vec<_>>(), [(stay as usize, 0)]);
            assert_eq!(gone, count as u64);
        }
    }
}
