//! Eviction (R3.3): choosing keys to evict, and the LRU/LFU access clocks.
//!
//! Each entry has 24 bits of access data. Under an LRU policy (and when there is none) they hold
//! the clock of the last access in seconds; under an LFU policy the upper 16 hold minutes and the
//! lower 8 a logarithmic counter of accesses that decays with time. Both are approximations as in
//! Redis: a few random keys are sampled and the best candidates of several rounds are kept in a
//! small pool, whose best one is evicted. Sampling takes one shard's lock at a time, and no lock is
//! held when a command begins. Source: Redis' documentation, "Key eviction".

use ochre_base::clock::Millis;
use ochre_base::rng::Rng;

use crate::admission::{Obstacle, Refusal, Runner};
use crate::db::{Db, Key};
use crate::entry::Entry;
use crate::lock::{Locked, ShardId, Shards};
use crate::shard::DbIndex;

/// Number of eviction candidates kept between rounds.
const POOL: usize = 16;
/// Initial LFU counter, so that a new key is not evicted first.
const LFU_INIT: u32 = 5;
const CLOCK_MASK: u32 = (1 << 24) - 1;

/// The eviction policy (`maxmemory-policy`).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Policy {
    /// Evicts nothing. Writes that need memory are rejected.
    #[default]
    NoEviction,
    /// Evicts the least recently used key.
    AllKeysLru,
    /// Evicts the least frequently used key.
    AllKeysLfu,
    /// Evicts a random key.
    AllKeysRandom,
    /// Evicts the least recently used key with a TTL.
    VolatileLru,
    /// Evicts the least frequently used key with a TTL.
    VolatileLfu,
    /// Evicts a random key with a TTL.
    VolatileRandom,
    /// Evicts the key that expires soonest.
    VolatileTtl,
}

impl Policy {
    /// Whether the access clocks count frequency.
    #[inline]
    pub fn is_lfu(self) -> bool {
        matches!(self, Self::AllKeysLfu | Self::VolatileLfu)
    }

    /// Whether the policy uses access clocks.
    pub fn uses_access(self) -> bool {
        self.is_lfu() || matches!(self, Self::AllKeysLru | Self::VolatileLru)
    }

    /// Whether only keys with a TTL may be evicted.
    #[inline]
    pub fn is_volatile(self) -> bool {
        matches!(
            self,
            Self::VolatileLru | Self::VolatileLfu | Self::VolatileRandom | Self::VolatileTtl
        )
    }

    fn is_random(self) -> bool {
        matches!(self, Self::AllKeysRandom | Self::VolatileRandom)
    }
}

/// Parameters for updating LRU/LFU clocks, built once per event loop iteration.
#[derive(Clone, Copy, Debug, Default)]
pub struct AccessClock {
    /// Count frequency instead of time.
    pub lfu: bool,
    /// Unix time in seconds.
    pub seconds: u32,
    /// `lfu-log-factor`: higher values make the access counter grow more slowly.
    pub log_factor: u32,
    /// `lfu-decay-time`: idle minutes per decrement of the access counter; 0 disables decay.
    pub decay_minutes: u32,
}

impl AccessClock {
    /// The access clock of a newly created key.
    #[inline]
    pub fn fresh(&self) -> u32 {
        if self.lfu { self.minutes() << 8 | LFU_INIT } else { self.seconds & CLOCK_MASK }
    }

    #[inline]
    fn minutes(&self) -> u32 {
        (self.seconds / 60) & 0xFFFF
    }

    /// Updates the clock `old` for an access now. If the result equals `old`, a read need not dirty
    /// the entry's cache line.
    #[inline]
    pub fn touched(&self, old: u32, rng: &mut Rng) -> u32 {
        if !self.lfu {
            return self.seconds & CLOCK_MASK;
        }
        let counter = self.frequency(old);
        let above = counter.saturating_sub(LFU_INIT);
        // The higher the counter, the less likely an increment. This makes it logarithmic.
        let grows = counter < 255 && rng.below(u64::from(above * self.log_factor) + 1) == 0;
        self.minutes() << 8 | (counter + u32::from(grows))
    }

    /// Seconds since the last access.
    #[inline]
    pub fn idle_seconds(&self, access: u32) -> u32 {
        (self.seconds & CLOCK_MASK).wrapping_sub(access) & CLOCK_MASK
    }

    /// The access counter, decayed to now.
    #[inline]
    pub fn frequency(&self, access: u32) -> u32 {
        let elapsed = self.minutes().wrapping_sub(access >> 8) & 0xFFFF;
        let lost = elapsed.checked_div(self.decay_minutes).unwrap_or(0);
        (access & 0xFF).saturating_sub(lost)
    }

    /// The clock of a key idle for `seconds`: for OBJECT tests and RESTORE.
    pub fn idle_since(&self, seconds: u32) -> u32 {
        self.seconds.wrapping_sub(seconds) & CLOCK_MASK
    }

    /// The access clock for an idle time or frequency read from a file.
    pub fn restored(&self, idle_s: Option<u64>, frequency: Option<u8>) -> u32 {
        match (self.lfu, idle_s, frequency) {
            (true, _, Some(frequency)) => self.with_frequency(frequency),
            (false, Some(idle_s), _) => self.idle_since(idle_s.min(u64::from(CLOCK_MASK)) as u32),
            _ => self.fresh(),
        }
    }

    /// The clock of a key with this frequency.
    pub fn with_frequency(&self, frequency: u8) -> u32 {
        self.minutes() << 8 | u32::from(frequency)
    }
}

#[derive(Debug)]
struct Candidate {
    /// Eviction priority: the highest is evicted first.
    score: u64,
    db: DbIndex,
    name: Box<[u8]>,
}

/// The eviction state of one loop.
#[derive(Debug)]
pub struct Evictor {
    pool: Vec<Candidate>,
    rng: Rng,
}

/// A key to evict, with the lock of its shard.
#[derive(Debug)]
pub struct Victim<'k> {
    /// The lock under which the key was chosen.
    pub locked: Locked<'k>,
    /// The key's database.
    pub db: DbIndex,
    /// The key's name.
    pub name: Box<[u8]>,
}

/// A test for keys that must not be evicted.
pub type Keeps<'a> = &'a dyn Fn(&[u8]) -> bool;

/// Parameters of an eviction round.
#[derive(Clone, Copy, Debug)]
pub struct Order {
    /// The eviction policy.
    pub policy: Policy,
    /// maxmemory-samples: keys examined for each eviction.
    pub samples: usize,
    /// The current access clock.
    pub clock: AccessClock,
}

impl Evictor {
    /// Creates an evictor whose random number generator starts from `seed`.
    pub fn new(seed: u64) -> Self {
        Self { pool: Vec::with_capacity(POOL), rng: Rng::new(seed) }
    }

    /// Chooses the next key to evict; `None` if no key qualifies. Fails if only a busy shard or an
    /// exclusive command stands in the way.
    pub fn choose<'k>(
        &mut self,
        runner: &Runner<'k>,
        order: &Order,
        keeps: Keeps<'_>,
    ) -> Result<Option<Victim<'k>>, Refusal> {
        // An exclusive command may hold every shard. Do not spin on each of them.
        drop(runner.lock_keys(&[])?);

        let mut refusal = None;
        // Usually one attempt suffices. Retries cover a pool of already deleted keys and sampling
        // misses in sparse shards.
        for attempt in 0..3 {
            if let Some(busy) = self.fill(runner.shards(), order, attempt, keeps) {
                refusal = Some(Refusal::Wait(busy));
            }

            while let Some(Candidate { score: sampled, db, name }) = self.pool.pop() {
                let key = Key::new(&name);
                let locked = match runner.lock_keys(&[key]) {
                    Ok(locked) => locked,
                    // These refusals would meet every other candidate too.
                    Err(all @ (Refusal::Outdated | Refusal::Wait(Obstacle::Exclusive))) => {
                        return Err(all);
                    }
                    Err(one) => {
                        refusal = Some(one);
                        continue;
                    }
                };

                let data = locked.db(db, key);
                let Some(entry) = data.find(key).map(|at| data.entry(at)) else { continue };
                let qualifies =
                    (!order.policy.is_volatile() || entry.expiry.is_some()) && !keeps(&name);
                // A candidate that was accessed after it was sampled is skipped.
                if qualifies && score(order, &entry).saturating_add(1) >= sampled {
                    return Ok(Some(Victim { locked, db, name }));
                }
            }
        }

        refusal.map_or(Ok(None), Err)
    }

    /// Samples keys into the pool. A first attempt looks at one shard, later ones at all, so that a
    /// single key left anywhere is found. Returns a shard that was skipped as busy.
    fn fill(
        &mut self,
        shards: &Shards,
        order: &Order,
        attempt: u32,
        keeps: Keeps<'_>,
    ) -> Option<Obstacle> {
        let Self { pool, rng } = self;
        let start = rng.below(shards.count() as u64) as usize;
        let mut seen = 0;
        let mut busy = None;

        for step in 0..shards.count() {
            let visited =
                shards.visit_soon(((start + step) % shards.count()) as ShardId, |shard| {
                    let count = shard.numbers().end;
                    let first = rng.below(u64::from(count)) as DbIndex;
                    for turn in 0..count {
                        let db = (first + turn) % count;
                        seen += sample(shard.db(db), db, order, pool, rng, keeps);
                    }
                });
            busy = busy.or(visited.err());
            if seen >= order.samples && attempt < 2 {
                break;
            }
        }

        busy
    }
}

/// Puts up to `order.samples` random keys of a database into the pool; returns the number examined.
fn sample(
    data: &Db,
    db: DbIndex,
    order: &Order,
    pool: &mut Vec<Candidate>,
    rng: &mut Rng,
    keeps: Keeps<'_>,
) -> usize {
    let wanted = if order.policy.is_random() { 1 } else { order.samples };
    if !order.policy.is_volatile() {
        let mut seen = 0;
        for _ in 0..wanted.min(data.len()) {
            if let Some(value) = data.table().sample(|| rng.next_u64()) {
                consider(pool, order, db, &data.entry_of(value), keeps);
                seen += 1;
            }
        }
        return seen;
    }

    if data.expires() == 0 {
        return 0;
    }

    // Pick a random segment with TTLs, then sample its expiring keys from a random position.
    let segments = data.table().segments();
    let start = rng.below(segments as u64) as usize;
    let segment = data.table().due_segment(start, u64::MAX);
    let Some(segment) = segment.or_else(|| data.table().due_segment(0, u64::MAX)) else {
        return 0;
    };

    let expiring: Vec<u32> = data
        .table()
        .segment_values(segment)
        .filter(|&value| data.entry_of(value).expiry.is_some())
        .collect();
    for _ in 0..wanted.min(expiring.len()) {
        let value = expiring[rng.below(expiring.len() as u64) as usize];
        consider(pool, order, db, &data.entry_of(value), keeps);
    }
    expiring.len()
}

fn score(order: &Order, entry: &Entry<'_>) -> u64 {
    match order.policy {
        Policy::AllKeysLru | Policy::VolatileLru => {
            u64::from(order.clock.idle_seconds(entry.access))
        }
        Policy::AllKeysLfu | Policy::VolatileLfu => {
            255 - u64::from(order.clock.frequency(entry.access))
        }
        Policy::VolatileTtl => u64::MAX - expiry_rank(entry.expiry),
        Policy::AllKeysRandom | Policy::VolatileRandom | Policy::NoEviction => 0,
    }
}

fn expiry_rank(expiry: Option<Millis>) -> u64 {
    expiry.map_or(u64::MAX, |at| at.max(0) as u64)
}

/// Offers a candidate to the pool, which stays free of duplicates and sorted with the best last.
fn consider(
    pool: &mut Vec<Candidate>,
    order: &Order,
    db: DbIndex,
    entry: &Entry<'_>,
    keeps: Keeps<'_>,
) {
    let score = score(order, entry);
    if pool.len() == POOL && score <= pool[0].score {
        return;
    }
    if pool.iter().any(|held| held.db == db && *held.name == *entry.key) || keeps(entry.key) {
        return;
    }
    if pool.len() == POOL {
        pool.remove(0);
    }
    let at = pool.partition_point(|held| held.score < score);
    pool.insert(at, Candidate { score, db, name: entry.key.into() });
}

#[cfg(test)]
#[cfg(not(feature = "shuttle"))]
mod tests {
    use super::*;
    use crate::db::NewValue;

    fn fill(shards: &Shards, count: u32, expiry: impl Fn(u32) -> Option<Millis>) {
        for n in 0..count {
            let name = n.to_string().into_bytes();
            let key = Key::new(&name);
            let mut locked = shards.lock_set(&[shards.of(key.hash)]);
            locked.db_mut(0, key).put(key, None, NewValue::Text(b"v"), expiry(n), n);
        }
    }

    fn evict_all(policy: Policy, seconds: u32, count: u32) -> Vec<u32> {
        let shards = Shards::new(64);
        fill(&shards, count, |n| (n % 2 == 0).then_some(1_700_000_000_000 + i64::from(n)));
        let clock = AccessClock { lfu: policy.is_lfu(), seconds, log_factor: 10, decay_minutes: 1 };
        let order = Order { policy, samples: 5, clock };
        let mut evictor = Evictor::new(1);
        let runner = shards.runner();
        let mut gone = Vec::new();
        runner.enter();
        while let Some(mut victim) = evictor.choose(&runner, &order, &|_| false).unwrap() {
            let key = Key::new(&victim.name);
            let db = victim.locked.db_mut(victim.db, key);
            db.remove(db.find(key).unwrap());
            gone.push(String::from_utf8_lossy(&victim.name).parse().unwrap());
        }
        gone
    }

    #[test]
    fn a_policy_evicts_exactly_the_keys_that_qualify() {
        for policy in [Policy::AllKeysRandom, Policy::AllKeysLru, Policy::AllKeysLfu] {
            assert_eq!(evict_all(policy, 10_000, 300).len(), 300, "{policy:?}");
        }
        for policy in
            [Policy::VolatileLru, Policy::VolatileLfu, Policy::VolatileRandom, Policy::VolatileTtl]
        {
            let mut gone = evict_all(policy, 10_000, 300);
            gone.sort_unstable();
            assert_eq!(gone, (0..300).filter(|n| n % 2 == 0).collect::<Vec<_>>(), "{policy:?}");
        }
    }

    /// The first half evicted is mostly the older half.
    #[test]
    fn lru_evicts_idle_keys_first_and_ttl_those_that_expire_soon() {
        for policy in [Policy::AllKeysLru, Policy::VolatileTtl] {
            let gone = evict_all(policy, 5_000, 4_000);
            let half = &gone[..gone.len() / 2];
            let old = half.iter().filter(|n| **n < 2_000).count();
            assert!(old * 10 > half.len() * 8, "{policy:?}: {old} of {}", half.len());
        }
    }

    #[test]
    fn lfu_counters_grow_slowly_and_decay() {
        let clock = AccessClock { lfu: true, seconds: 600, log_factor: 10, decay_minutes: 1 };
        let mut rng = Rng::new(5);
        let mut access = clock.fresh();
        assert_eq!(clock.frequency(access), LFU_INIT);
        for _ in 0..1000 {
            access = clock.touched(access, &mut rng);
        }
        let after = clock.frequency(access);
        assert!((10..40).contains(&after), "{after}");
        let later = AccessClock { seconds: 600 + 7 * 60, ..clock };
        assert_eq!(later.frequency(access), after - 7);
    }
}
