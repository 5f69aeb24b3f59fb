//! The census: counts that exist only inside the shards, summed over all of them.
//!
//! DBSIZE and INFO must not visit every shard, and a write must not update a counter that all threads
//! share. So the census keeps the sum, and each shard keeps its own part of it (`Shard::counted`).
//! The first thread that changes a shard after its count marks it. A reader counts only the marked
//! shards again, so its cost is at most that of the commands since the last reader.
//!
//! **Invariants**
//! - The sum is that of the parts of all shards.
//! - A shard without a mark agrees with its part. A command marks all its shards before it changes one.
//! - A part changes, and a mark is removed, only under both the shard's lock and the sum's.
//!
//! **DBSIZE** is exact at one moment. It holds the marked shards together only if they are few.
//! Otherwise it takes a **cut**, as a snapshot does: it visits one shard at a time, and a command that
//! comes first counts its own shards before it changes them.
//!
//! Locks: `cutting`, then shards, the sum, and the cut.

mod counts;
#[cfg(all(test, not(feature = "shuttle")))]
mod tests;

use ochre_base::clock::UnixTime;
use ochre_base::padded::CachePadded;
use ochre_base::slot_set::SlotSet;

pub use self::counts::{DbCounts, KeyCounts};
use crate::admission::Obstacle;
use crate::lock::{Locked, ShardId, Shards};
use crate::shard::{DbIndex, Shard};
use crate::sync::Ordering::SeqCst;
use crate::sync::{AtomicU64, Mutex, MutexGuard, lock};

/// Shards for each word of marks.
const WORD: ShardId = u64::BITS as ShardId;
/// Number of calls of [`Shards::sample_ttls`] that together cover all shards.
const SAMPLING_ROUNDS: usize = 8;
/// The most shards that [`Shards::key_count`] holds together.
const HELD_MAX: usize = 8;

/// The sum of the shards' counts, and the marks of the shards that may differ from it.
#[derive(Debug)]
pub(crate) struct Census {
    marks: Box<[AtomicU64]>,
    /// For each shard, a lower bound on its deadlines in Unix milliseconds. A mark resets it to 0.
    pub(crate) deadlines: Box<[std::sync::atomic::AtomicU64]>,
    sum: Mutex<Sum>,
    /// The number of the running cut, or 0. Each write reads it.
    running_cut: CachePadded<AtomicU64>,
    /// The number of the last cut. Its lock is held during a cut.
    cutting: Mutex<u64>,
    cut: Mutex<Cut>,
}

/// A count of one database's keys, as they were when the cut began.
#[derive(Debug, Default)]
struct Cut {
    number: u64,
    db: DbIndex,
    hidden: Option<SlotSet>,
    keys: usize,
}

#[derive(Debug, Default)]
struct Sum {
    counts: KeyCounts,
    /// The cluster slots whose keys count as hidden.
    hidden: Option<SlotSet>,
}

impl Sum {
    fn replace(&mut self, shard: &mut Shard, counts: KeyCounts) {
        self.counts.add(&counts);
        self.counts.subtract(&shard.counted);
        shard.counted = counts;
    }
}

impl Census {
    pub(crate) fn new(shards: usize) -> Self {
        let words = shards.div_ceil(WORD.into());
        Self {
            marks: (0..words).map(|_| AtomicU64::new(0)).collect(),
            deadlines: (0..shards).map(|_| 0.into()).collect(),
            sum: Mutex::default(),
            running_cut: CachePadded::default(),
            cutting: Mutex::default(),
            cut: Mutex::default(),
        }
    }

    #[inline]
    pub(crate) fn running_cut(&self) -> u64 {
        self.running_cut.load(SeqCst)
    }

    /// Counts a shard's keys for the cut with this number, unless a later one has begun.
    pub(crate) fn add_to_cut(&self, number: u64, shard: &Shard) {
        let mut cut = lock(&self.cut);
        if cut.number == number {
            cut.keys += shard.view(cut.db).len_without(cut.hidden.as_ref());
        }
    }

    pub(crate) fn mark(&self, id: ShardId) {
        self.marks[usize::from(id / WORD)].fetch_or(1 << (id % WORD), SeqCst);
    }

    pub(crate) fn unmark(&self, id: ShardId) {
        self.marks[usize::from(id / WORD)].fetch_and(!(1 << (id % WORD)), SeqCst);
    }

    /// The marked shards, in ascending order.
    fn marked(&self) -> Vec<ShardId> {
        let mut ids = Vec::new();
        for (index, word) in (0..).zip(&self.marks) {
            let mut bits = word.load(SeqCst);
            while bits != 0 {
                ids.push(index * WORD + bits.trailing_zeros() as ShardId);
                bits &= bits - 1;
            }
        }
        ids
    }
}

impl Shards {
    /// The shards that must be counted again, if the keys of these slots count as hidden.
    pub fn uncounted(&self, hidden: Option<&SlotSet>) -> Vec<ShardId> {
        drop(self.sum_for(hidden));
        self.census.marked()
    }

    /// Counts a shard again. Fails if it stays busy after a short spin. `now_ms` is Unix time.
    pub fn recount(&self, id: ShardId, now_ms: UnixTime) -> Result<(), Obstacle> {
        let mut locked = self.lock_one_soon(id)?;
        self.recount_all(&mut locked, &mut lock(&self.census.sum), now_ms);
        Ok(())
    }

    /// Like [`Shards::recount`], but only if the lock is free.
    pub fn try_recount(&self, id: ShardId, now_ms: UnixTime) {
        if let Some(mut locked) = self.lock_one_if_free(id) {
            self.recount_all(&mut locked, &mut lock(&self.census.sum), now_ms);
        }
    }

    /// The sum of the last counts of all shards.
    pub fn counts(&self) -> KeyCounts {
        lock(&self.census.sum).counts.clone()
    }

    /// The number of keys in a database at one moment. Fails if a shard stays busy after a short spin. The
    /// caller's runner must be in shared mode, because an exclusive command locks shards in any order.
    pub fn key_count(
        &self,
        db: DbIndex,
        hidden: Option<&SlotSet>,
        now_ms: UnixTime,
    ) -> Result<usize, Obstacle> {
        for id in self.uncounted(hidden) {
            self.recount(id, now_ms)?;
        }

        let ids = self.census.marked();
        if ids.len() <= HELD_MAX {
            let mut locked = self.lock_set_soon(ids.iter().copied())?;
            let mut sum = self.sum_for(hidden);
            // No mark is removed meanwhile. So if these are all, the other shards had none when
            // the reading began.
            if self.census.marked() == ids {
                self.recount_all(&mut locked, &mut sum, now_ms);
                return Ok(sum.counts.db(db).keys);
            }
        }

        self.count_by_cut(db, hidden)
    }

    fn count_by_cut(&self, db: DbIndex, hidden: Option<&SlotSet>) -> Result<usize, Obstacle> {
        let census = &self.census;
        let mut number = lock(&census.cutting);
        *number += 1;
        *lock(&census.cut) = Cut { number: *number, db, hidden: hidden.cloned(), keys: 0 };

        census.running_cut.store(*number, SeqCst);
        let visited = self.ids().try_for_each(|id| self.join_cut(id, *number));
        census.running_cut.store(0, SeqCst);
        visited.map(|()| lock(&census.cut).keys)
    }

    /// Samples the TTLs of some shards again. Successive values of `round` cover all shards.
    pub fn sample_ttls(&self, round: usize, now_ms: UnixTime) {
        for id in self.ids().skip(round % SAMPLING_ROUNDS).step_by(SAMPLING_ROUNDS) {
            // A busy shard keeps its samples.
            self.try_lock_one(id, |shard| {
                let counts = shard.counted.with_new_samples(shard, now_ms);
                lock(&self.census.sum).replace(shard, counts);
            });
        }
    }

    /// Locks the sum. If other slots are hidden than before, all shards must be counted again.
    fn sum_for(&self, hidden: Option<&SlotSet>) -> MutexGuard<'_, Sum> {
        let mut sum = lock(&self.census.sum);
        if sum.hidden.as_ref() != hidden {
            sum.hidden = hidden.cloned();
            self.ids().for_each(|id| self.census.mark(id));
        }
        sum
    }

    /// Counts the locked shards, and removes their marks. The caller must not change them afterwards.
    fn recount_all(&self, locked: &mut Locked<'_>, sum: &mut Sum, now_ms: UnixTime) {
        for shard in locked.each_mut() {
            let counts = shard.counted.renewed(shard, sum.hidden.as_ref(), now_ms);
            sum.replace(shard, counts);
        }
        locked.remove_marks();
    }
}

impl Locked<'_> {
    /// Brings the numbers of keys of a locked shard up to date in the census. A command calls this
    /// before it changes a shard that it may keep for long: INFO then shows these numbers.
    pub fn note_numbers(&mut self, id: ShardId) {
        let census = &self.shards().census;
        let shard = self.shard_mut(id.into());
        if !shard.counted.has_numbers_of(shard) {
            let mut sum = lock(&census.sum);
            let counts = shard.counted.with_new_numbers(shard, sum.hidden.as_ref());
            sum.replace(shard, counts);
        }
    }

    /// Calls [`Locked::note_numbers`] for each locked shard.
    pub fn note_all_numbers(&mut self) {
        for id in self.ids().collect::<smallvec::SmallVec<ShardId, 8>>() {
            self.note_numbers(id);
        }
    }

    /// The counts that the holder of all locks sees, with its own changes.
    pub fn counts(&self, hidden: Option<&SlotSet>, now_ms: UnixTime) -> KeyCounts {
        debug_assert!(self.holds_all());
        let mut sum = KeyCounts::default();
        for shard in self.each() {
            sum.add(&shard.counted.renewed(shard, hidden, now_ms));
        }
        sum
    }
}
