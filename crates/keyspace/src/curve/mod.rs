//! The miss-ratio curve: the hit ratio that other values of `maxmemory` would give.
//!
//! A small share of the keys is *watched*, chosen by hash. Ten miniature caches get that share of a
//! quarter to four times the memory, under the server's policy and under the adaptive one. Their
//! differences in misses are scaled up, and added to the server's real misses.
//!
//! The miniatures assume that a client stores a key after it has missed it. So one that misses where the
//! server hits stores the key, with a new TTL. One that hits where the server misses ignores the next write.
//!
//! Counts are kept by *period*, and each period halves the earlier ones. A size gets its point when its
//! miniature has filled. A flush, other settings or a far different number of keys start anew.
//!
//! A thread collects its events in an [`Observer`], so a command takes no lock. The one mutex is a leaf.
//! The miniatures' memory is uncounted, and bounded by [`RESIDENTS_MAX`].
//!
//! Source: Waldspurger and others, "Cache Modeling and Optimization using Miniature Simulations", ATC 2017.

mod miniature;
mod prediction;

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};

use ochre_base::clock::UnixTime;
use ochre_base::ledger::{Held, holder};
use ochre_base::memory::{self, Working};
use ochre_base::padded::CachePadded;
use ochre_os::sync::Mutex;

use self::prediction::Prediction;
pub use self::prediction::{Point, hit_ratio_at};
use crate::evict::Order;
use crate::shard::DbIndex;

/// The most keys in one miniature. Only a flood of far smaller keys gets there.
pub const RESIDENTS_MAX: usize = 32_000;
/// The number of watched keys that the real cache holds.
const WATCHED: f64 = 2000.0;
/// The largest share of watched keys, if they are small. It bounds the cost in a cache with few keys.
const RATE_MAX: f64 = 1.0 / 8.0;
/// The mean size from which all keys may be watched, in bytes. Using such a key costs far more than that.
const LARGE_KEY_BYTES: f64 = 8192.0;
/// A cache with fewer watched keys gets no curve.
const WATCHED_MIN: f64 = 100.0;
/// An observer reports at the latest after so many events, or lookups.
const EVENTS_MAX: usize = 256;
const LOOKUPS_MAX: u64 = 1 << 16;

/// A hash of a key's name and database.
type KeyId = u32;

/// The size and expiry of a key that exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Found {
    /// The key's memory, in bytes.
    pub bytes: usize,
    /// Unix milliseconds.
    pub expiry: Option<UnixTime>,
}

/// A command's use of a key, with the key's state afterwards.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Use {
    /// A hit or a miss.
    Read(Option<Found>),
    /// A change or a deletion, even of a key that was evicted.
    Write(Option<Found>),
}

/// The settings and the present size of the real cache.
#[derive(Debug, Clone, Copy)]
pub struct Cache {
    /// The eviction policy with its parameters.
    pub order: Order,
    /// Reads do not change access clocks.
    pub only_writes_touch: bool,
    /// The limit, in bytes.
    pub maxmemory: usize,
    /// Number of keys that the policy may evict.
    pub keys: usize,
    /// Bytes of those keys.
    pub evictable_bytes: usize,
    /// Bytes of all else that counts against the limit.
    pub fixed_bytes: usize,
}

impl Cache {
    /// The share of the keys to watch.
    fn rate(&self) -> f64 {
        let room = self.maxmemory.saturating_sub(self.fixed_bytes) as f64;
        let growth = (room / self.evictable_bytes.max(1) as f64).clamp(1.0, 4.0);
        let mean_bytes = self.evictable_bytes as f64 / self.keys.max(1) as f64;
        let rate_max = (mean_bytes / LARGE_KEY_BYTES).clamp(RATE_MAX, 1.0);
        (WATCHED / (self.keys as f64 * growth)).min(rate_max)
    }
}

/// One server's curve.
#[derive(Debug, Default)]
pub struct Curve {
    /// Keys whose hash bits are below it are watched; 0 without a prediction.
    threshold: AtomicU32,
    is_wanted: AtomicBool,
    lacks_keys: AtomicBool,
    state: CachePadded<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    prediction: Option<Box<Prediction>>,
    size: Held<holder::Server>,
}

impl Curve {
    /// Whether the key with this hash is watched.
    #[inline]
    pub fn watches(&self, hash: u64) -> bool {
        // The highest and the lowest bits may be those of a cluster slot.
        ((hash >> 24) as u32) < self.threshold.load(Relaxed)
    }

    /// Follows the real cache. Call it once a second.
    pub fn tune(&self, cache: &Cache) {
        let lacks_keys = cache.keys as f64 * cache.rate() < WATCHED_MIN;
        self.lacks_keys.store(lacks_keys, Relaxed);
        if lacks_keys {
            return self.reset();
        }
        self.change(&mut self.state.lock(), |prediction| {
            prediction.take_if(|it| !it.fits(cache));
            prediction.get_or_insert_with(|| Box::new(Prediction::new(cache))).resize(cache);
        });
    }

    /// Forgets everything, and watches no key until the next [`Curve::tune`].
    pub fn reset(&self) {
        if self.threshold.load(Relaxed) > 0 {
            self.change(&mut self.state.lock(), |prediction| *prediction = None);
        }
    }

    /// Whether the cache had too few keys for a curve at the last [`Curve::tune`].
    pub fn lacks_keys(&self) -> bool {
        self.lacks_keys.load(Relaxed)
    }

    /// Whether [`Curve::points`] has ever been called. Until then, the curve should cost nothing.
    pub fn is_wanted(&self) -> bool {
        self.is_wanted.load(Relaxed)
    }

    /// The points by ascending size; `None` after too little traffic. The larger sizes appear last.
    pub fn points(&self) -> Option<Vec<Point>> {
        self.is_wanted.store(true, Relaxed);
        self.state.lock().prediction.as_ref()?.points()
    }

    fn change(&self, state: &mut State, change: impl FnOnce(&mut Option<Box<Prediction>>)) {
        let _working = Working::begin();
        let before = memory::of_thread();
        change(&mut state.prediction);
        let growth = (memory::of_thread() - before) as isize;
        state.size.set(state.size.bytes().saturating_add_signed(growth));

        let rate = state.prediction.as_ref().map_or(0.0, |it| it.rate);
        let threshold = (rate * f64::from(u32::MAX)) as u32;
        if self.threshold.load(Relaxed) != threshold {
            self.threshold.store(threshold, Relaxed);
        }
    }
}

/// The events and the real counts that one thread has not reported to the [`Curve`] yet.
#[derive(Debug, Default)]
pub struct Observer {
    events: Vec<(KeyId, Use, UnixTime)>,
    lookups: u64,
    misses: u64,
}

impl Observer {
    /// Records the use of a watched key at a Unix time.
    pub fn note(&mut self, curve: &Curve, db: DbIndex, hash: u64, what: Use, now_ms: UnixTime) {
        let id = (hash.wrapping_add(db.into()).wrapping_mul(0xD6E8_FEB8_6659_FD93) >> 32) as KeyId;
        // Further hits of a hot key change no miniature's misses.
        if self.events.last() != Some(&(id, what, now_ms)) {
            self.events.push((id, what, now_ms));
        }
        if self.events.len() >= EVENTS_MAX {
            self.report(curve, &mut curve.state.lock());
        }
    }

    /// Adds the hits and misses of all keys, and reports unless another thread does.
    #[inline]
    pub fn flush(&mut self, curve: &Curve, hits: u64, misses: u64) {
        if curve.threshold.load(Relaxed) == 0 {
            return;
        }

        self.lookups += hits + misses;
        self.misses += misses;
        if (!self.events.is_empty() || self.lookups >= LOOKUPS_MAX)
            && let Some(mut state) = curve.state.try_lock()
        {
            self.report(curve, &mut state);
        }
    }

    fn report(&mut self, curve: &Curve, state: &mut State) {
        curve.change(state, |slot| {
            let Some(prediction) = slot else { return };
            for &(id, what, now_ms) in &self.events {
                prediction.apply(id, what, now_ms);
            }
            prediction.count_real(self.lookups, self.misses);
            slot.take_if(|it| it.residents() > RESIDENTS_MAX);
        });

        self.events.clear();
        self.lookups = 0;
        self.misses = 0;
    }
}
