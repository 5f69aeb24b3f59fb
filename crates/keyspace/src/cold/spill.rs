//! Chooses the values to spill.
//!
//! Eviction's sampler would draw mostly stubs. So a shard is drawn by its hot bytes, a cursor walks on through its
//! arena, and the worst few of the values that it passes are spilled under the same lock.

use std::cmp::Reverse;
use std::sync::atomic::Ordering::Relaxed;

use ochre_base::clock::{Millis, SteadyTime};
use ochre_base::rng::Rng;
use ochre_cold::Refusal;

use crate::compression::training::Store;
use crate::evict::AccessClock;
use crate::lock::Shards;
use crate::sample::Weights;
use crate::shard::Shard;

/// Number of values that a step compares.
const CANDIDATES: usize = 24;
/// A step spills one of so many candidates.
const SHARE: usize = 6;
/// The time for which a count of the shards' hot bytes holds, and that for one that has forbidden spills.
const COUNT_AGE_MS: Millis = 100;
const CROWDED_AGE_MS: Millis = 1;
/// Number of steps without a victim after which the shards are counted again.
const MISSES_MAX: u32 = 16;

/// The settings of a spill.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// The length of the longest value, in bytes.
    pub len_max: usize,
    /// The bytes of hot values that stay, even if keys must then be evicted or writes refused.
    pub hot_min: usize,
    /// The current access clock.
    pub clock: AccessClock,
    /// The present time.
    pub now_ms: SteadyTime,
}

/// The reason why no value is spilled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Halt {
    /// There is no `maxdisk`.
    Off,
    /// Keys and values that cannot be spilled fill the memory, but for [`Limits::hot_min`].
    Crowded,
    /// The file takes no value.
    Disk(Refusal),
}

/// The spilling state of one thread.
#[derive(Debug)]
pub struct Spiller {
    rng: Rng,
    /// The hot bytes of each shard, and the time of that count.
    weights: Weights,
    counted_ms: Option<SteadyTime>,
    /// The time at which each shard was last free for a count.
    seen_ms: Vec<Option<SteadyTime>>,
    /// The bytes that may be spilled before the next count.
    bytes_left: usize,
    misses: u32,
}

impl Spiller {
    /// Creates a spiller whose random number generator starts from `seed`.
    pub fn new(seed: u64) -> Self {
        let weights = Weights::default();
        let rng = Rng::new(seed);
        let seen_ms = Vec::new();
        Self { rng, weights, counted_ms: None, seen_ms, bytes_left: 0, misses: 0 }
    }

    /// The bytes that spills could free, beyond [`Limits::hot_min`]; `None` if only a busy shard may have some.
    /// In a cluster, one shard can have all values.
    pub fn spare_bytes(&mut self, from: &impl Store, limits: &Limits) -> Option<usize> {
        let was_crowded = self.weights.total() <= limits.hot_min;
        let age_max = if was_crowded { CROWDED_AGE_MS } else { COUNT_AGE_MS };
        let is_used_up = !was_crowded && (self.bytes_left == 0 || self.misses >= MISSES_MAX);
        if is_used_up || self.counted_ms.is_none_or(|at| limits.now_ms - at >= age_max) {
            self.count(from, limits);
        }

        let spare = self.weights.total().saturating_sub(limits.hot_min);
        let is_recent = |at: SteadyTime| limits.now_ms - at < COUNT_AGE_MS;
        (spare > 0 || self.seen_ms.iter().all(|at| at.is_some_and(is_recent))).then_some(spare)
    }

    /// Counts the hot bytes of all shards. A busy shard keeps its weight.
    fn count(&mut self, from: &impl Store, limits: &Limits) {
        let round = self.rng.next_u64() as usize;
        let of_shard = |shard: &mut Shard| {
            shard.dbs_mut().map(|(_, db)| db.hot_bytes(round, limits.len_max)).sum()
        };
        self.seen_ms.resize(usize::from(from.count()), None);
        let weight = |id| {
            let Some(bytes) = from.visit(id, of_shard) else { return self.weights.of(id) };
            self.seen_ms[usize::from(id)] = Some(limits.now_ms);
            bytes
        };
        self.weights = Weights::new((0..from.count()).map(weight));

        let total = self.weights.total();
        self.bytes_left = (total.saturating_sub(limits.hot_min) / 2).max(total / 16).max(1);
        (self.counted_ms, self.misses) = (Some(limits.now_ms), 0);
    }

    /// Spills a few values of one shard of `from`, into the store of `shards`. Returns the bytes that this has
    /// freed, which may be 0.
    pub fn step(
        &mut self,
        shards: &Shards,
        from: &impl Store,
        limits: &Limits,
    ) -> Result<usize, Halt> {
        let store = shards.cold.store().ok_or(Halt::Off)?;
        store.check_room().map_err(Halt::Disk)?;
        if self.spare_bytes(from, limits).ok_or(Halt::Disk(Refusal::Busy))? == 0 {
            return Err(Halt::Crowded);
        }

        let id = self.weights.draw(&mut self.rng).expect("some shard has hot bytes");
        let round = self.rng.next_u64() as usize;
        let spill = |shard: &mut Shard| {
            let sized = shard.dbs_mut().map(|(_, db)| (db.hot_bytes(round, limits.len_max), db));
            let Some((_, db)) = sized.max_by_key(|(bytes, _)| *bytes) else { return Ok(0) };
            let mut victims = db.find_candidates(CANDIDATES, limits.len_max);
            victims.sort_by_cached_key(|it| Reverse(shards.spill_score(limits.clock, it.access)));
            victims.truncate(victims.len().div_ceil(SHARE));

            let mut bytes = 0;
            for victim in &victims {
                match db.spill_candidate(victim, store, limits.len_max) {
                    Ok(freed) => bytes += freed,
                    Err(refusal) if bytes == 0 => return Err(Halt::Disk(refusal)),
                    Err(_) => break,
                }
                shards.cold.last_victim.store(victim.access, Relaxed);
            }
            Ok(bytes)
        };

        let bytes = from.visit(id, spill).unwrap_or(Ok(0))?;
        self.bytes_left = self.bytes_left.saturating_sub(bytes);
        self.misses = if bytes == 0 { self.misses + 1 } else { 0 };
        Ok(bytes)
    }
}
