//! The ten miniatures of one setting, and the hit ratios that follow from their misses.

use ochre_base::clock::{Millis, UnixTime};

use super::miniature::Miniature;
use super::{Cache, Found, KeyId, Use};
use crate::evict::{Order, Policy};

/// The sizes, in percent of `maxmemory`.
const PERCENTS: [usize; 5] = [25, 50, 100, 200, 400];
const SIZES: usize = PERCENTS.len();
/// The index of the miniature of the real cache.
const REAL: usize = 2;
/// The fewest reads of watched keys in a period.
const PERIOD_READS_MIN: usize = 3000;
/// Number of slots for [`Memo`]s: several for each key of the largest miniature.
const MEMOS: usize = 1 << 16;
/// The real misses may correct the scale of the miniatures' misses by this share.
const CORRECTION_MAX: f64 = 0.15;
/// A miniature's warm-up lasts while more than this share of the lookups only fills it.
const FILLING_MAX: f64 = 0.02;

/// The prediction for one size.
#[derive(Debug, Clone, Copy)]
pub struct Point {
    /// The size, in percent of the present `maxmemory`.
    pub percent: usize,
    /// The size in bytes.
    pub maxmemory: usize,
    /// The share of lookups that would hit under the present policy.
    pub hit_ratio: f64,
    /// The share of lookups that would hit under the adaptive policy.
    pub adaptive_hit_ratio: f64,
}

/// The hit ratio under the present policy at a `maxmemory` between two points. Beyond the last point, it is
/// the ratio of that one, and so a lower bound.
pub fn hit_ratio_at(points: &[Point], maxmemory: usize) -> Option<f64> {
    let below = points.iter().rfind(|it| it.maxmemory <= maxmemory)?;
    let Some(above) = points.iter().find(|it| it.maxmemory > maxmemory) else {
        return Some(below.hit_ratio);
    };

    // Each point has twice the size of the one before.
    let share = (maxmemory as f64 / below.maxmemory as f64).log2();
    Some(below.hit_ratio + share * (above.hit_ratio - below.hit_ratio))
}

#[derive(Debug, Default, Clone, Copy)]
struct Counts {
    real_lookups: f64,
    real_misses: f64,
    misses: [f64; 2 * SIZES],
}

/// The recent past of a key in the real cache. Another key may take its slot.
#[derive(Debug, Default, Clone, Copy)]
struct Memo {
    id: KeyId,
    /// The TTL at the last write, in milliseconds.
    ttl_ms: u32,
    /// The number of the last read, modulo 2^16.
    last_read: u16,
    was_missed: bool,
}

#[derive(Debug)]
pub(super) struct Prediction {
    cache: Cache,
    pub(super) rate: f64,
    /// All sizes under the real policy, and then under the adaptive one if that is another.
    miniatures: Vec<Miniature>,
    memos: Vec<Memo>,
    swept_at_ms: UnixTime,
    period: Counts,
    period_reads: usize,
    /// The keys at each size when the period began; `None` during the first.
    period_residents: Option<[usize; SIZES]>,
    /// Number of the sizes, from the smallest, whose warm-up has ended.
    warm_sizes: usize,
    /// The sum of the earlier periods since the last warm-up.
    past: Counts,
}

impl Prediction {
    pub(super) fn new(cache: &Cache) -> Self {
        let own = cache.order.policy;
        let policies =
            [own, Policy::AllKeysAdaptive].into_iter().take(if own.is_adaptive() { 1 } else { 2 });
        let orders = policies.flat_map(|policy| [Order { policy, ..cache.order }; SIZES]);

        Self {
            cache: *cache,
            rate: cache.rate(),
            miniatures: orders.map(Miniature::new).collect(),
            memos: vec![Memo::default(); MEMOS],
            swept_at_ms: UnixTime::ZERO,
            period: Counts::default(),
            period_reads: 0,
            period_residents: None,
            warm_sizes: 0,
            past: Counts::default(),
        }
    }

    /// Whether the prediction can go on for this cache.
    pub(super) fn fits(&self, cache: &Cache) -> bool {
        let settings = |it: &Cache| (it.maxmemory, it.order.policy, it.only_writes_touch);
        settings(cache) == settings(&self.cache) && (0.5..2.0).contains(&(cache.rate() / self.rate))
    }

    pub(super) fn resize(&mut self, cache: &Cache) {
        self.cache = *cache;
        for (miniature, percent) in self.miniatures.iter_mut().zip(PERCENTS.iter().cycle()) {
            let bytes = scaled(cache.maxmemory, *percent).saturating_sub(cache.fixed_bytes);
            miniature.set_capacity((bytes as f64 * self.rate) as usize);
        }
    }

    /// The number of keys in the fullest miniature.
    pub(super) fn residents(&self) -> usize {
        self.miniatures.iter().map(Miniature::len).max().unwrap_or(0)
    }

    pub(super) fn apply(&mut self, id: KeyId, what: Use, now_ms: UnixTime) {
        if (now_ms - self.swept_at_ms).unsigned_abs() >= 1000 {
            self.swept_at_ms = now_ms;
            self.miniatures.iter_mut().for_each(|it| it.remove_expired(now_ms));
        }

        let slot = id as usize % MEMOS;
        let mut memo = Some(self.memos[slot]).filter(|it| it.id == id).unwrap_or(Memo {
            id,
            last_read: u16::MAX / 2,
            ..Memo::default()
        });
        let is_fixed = |it: Found| self.cache.order.policy.is_volatile() && it.expiry.is_none();

        match what {
            Use::Read(Some(found)) | Use::Write(Some(found)) if is_fixed(found) => {
                self.delete(id, now_ms);
            }
            Use::Write(None) => self.delete(id, now_ms),
            Use::Write(Some(found)) => self.write(&mut memo, found, now_ms),
            Use::Read(found) => self.read(&mut memo, found, now_ms),
        }
        self.memos[slot] = memo;
    }

    fn read(&mut self, memo: &mut Memo, found: Option<Found>, now_ms: UnixTime) {
        // A few hot keys must not end a period.
        if (self.period_reads as u16).wrapping_sub(memo.last_read) > 16 {
            self.period_reads += 1;
            memo.last_read = self.period_reads as u16;
        }
        memo.was_missed = found.is_none();

        for (index, miniature) in self.miniatures.iter_mut().enumerate() {
            if let Some(at) = miniature.find(memo.id, now_ms) {
                if index >= SIZES || !self.cache.only_writes_touch {
                    miniature.hit(at);
                }
                continue;
            }

            self.period.misses[index] += 1.0;
            if let Some(found) = found {
                let renewed = found.expiry.map(|at| at.max(now_ms + Millis::from(memo.ttl_ms)));
                miniature.store(
                    memo.id,
                    None,
                    clamped(found.bytes),
                    renewed.unwrap_or(UnixTime::MAX),
                );
            }
        }
    }

    fn write(&mut self, memo: &mut Memo, found: Found, now_ms: UnixTime) {
        let is_refill = std::mem::take(&mut memo.was_missed);
        let expiry = found.expiry.unwrap_or(UnixTime::MAX);
        memo.ttl_ms = clamped((expiry - now_ms).max(0) as usize);

        for miniature in &mut self.miniatures {
            let at = miniature.find(memo.id, now_ms);
            if at.is_none() || !is_refill {
                miniature.store(memo.id, at, clamped(found.bytes), expiry);
            }
        }
    }

    fn delete(&mut self, id: KeyId, now_ms: UnixTime) {
        for miniature in &mut self.miniatures {
            if let Some(at) = miniature.find(id, now_ms) {
                miniature.remove(at);
            }
        }
    }

    /// Adds counts of the real cache, and ends the period once the keys have had time to be read again.
    pub(super) fn count_real(&mut self, lookups: u64, misses: u64) {
        self.period.real_lookups += lookups as f64;
        self.period.real_misses += misses as f64;
        if self.period_reads < PERIOD_READS_MIN.max(2 * self.residents()) {
            return;
        }

        self.period_reads = 0;
        let new = std::mem::take(&mut self.period);

        let warm_sizes = self.count_warm_sizes(new.real_lookups);
        if warm_sizes > self.warm_sizes {
            self.warm_sizes = warm_sizes;
            self.past = Counts::default();
        }

        let old = self.past;
        self.past = Counts {
            real_lookups: old.real_lookups / 2.0 + new.real_lookups,
            real_misses: old.real_misses / 2.0 + new.real_misses,
            misses: std::array::from_fn(|at| old.misses[at] / 2.0 + new.misses[at]),
        };
    }

    /// The number of sizes that have hardly grown in a period with so many lookups. A miniature that is
    /// still filling misses keys that a real cache of its size would have.
    fn count_warm_sizes(&mut self, lookups: f64) -> usize {
        let now = std::array::from_fn(|at| self.miniatures[at].len());
        let Some(before) = self.period_residents.replace(now) else { return 0 };

        let growth_max = (FILLING_MAX * lookups * self.rate) as usize;
        (0..SIZES).take_while(|at| now[*at] <= before[*at] + growth_max).count()
    }

    pub(super) fn points(&self) -> Option<Vec<Point>> {
        let Counts { real_lookups, real_misses, misses } = self.past;
        if self.warm_sizes <= REAL || real_lookups == 0.0 {
            return None;
        }

        // The correction is bounded, because one absent hot key can cause most real misses.
        let correction = (real_misses * self.rate + 1.0) / (misses[REAL] + 1.0);
        let scale = correction.clamp(1.0 - CORRECTION_MAX, 1.0 + CORRECTION_MAX) / self.rate;
        let hit_ratio = |index: usize| {
            if scaled(self.cache.maxmemory, PERCENTS[index % SIZES]) <= self.cache.fixed_bytes {
                return 0.0;
            }
            let predicted = real_misses + (misses[index] - misses[REAL]) * scale;
            (1.0 - predicted / real_lookups).clamp(0.0, 1.0)
        };

        let point = |(at, percent)| Point {
            percent,
            maxmemory: scaled(self.cache.maxmemory, percent),
            hit_ratio: hit_ratio(at),
            adaptive_hit_ratio: hit_ratio(self.miniatures.len() - SIZES + at),
        };
        Some(PERCENTS.into_iter().enumerate().take(self.warm_sizes).map(point).collect())
    }
}

fn scaled(bytes: usize, percent: usize) -> usize {
    bytes.saturating_mul(percent) / 100
}

fn clamped(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use ochre_base::rng::Rng;

    use super::*;
    use crate::evict::AccessClock;

    /// The real cache holds a third of the keys, so four times its memory would hold all.
    #[test]
    fn a_size_gets_no_prediction_before_its_miniature_has_filled() {
        let cache = Cache {
            order: Order { policy: Policy::AllKeysLru, samples: 5, clock: AccessClock::default() },
            only_writes_touch: false,
            maxmemory: 20_000_000,
            keys: 200_000,
            evictable_bytes: 20_000_000,
            fixed_bytes: 0,
        };
        let mut prediction = Prediction::new(&cache);
        prediction.resize(&cache);

        let mut rng = Rng::new(1);
        let read = Use::Read(Some(Found { bytes: 100, expiry: None }));
        let first = (0..100_000).find_map(|now_ms| {
            prediction.apply(rng.below(6000) as KeyId, read, UnixTime::from_millis(now_ms));
            prediction.count_real(100, 67);
            prediction.points()?.get(SIZES - 1).copied()
        });

        let largest = first.expect("the warm-up ends");
        assert!(largest.hit_ratio > 0.98, "{largest:?}");
    }
}
