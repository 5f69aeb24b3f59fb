//! The adaptive policies: eviction by least hit density.
//!
//! A key's *class* is its count of hits and its age since the last one. The server counts how often keys
//! of each class are hit, and how often they end without a hit. That gives each class its *density*:
//! the hits that such a key will still bring, for each tick that it stays. The victim has the most bytes
//! for its density. With no experience, this is LRU weighted by size.
//!
//! - **The clock** ticks 1,024 times while the cache turns over once. Nothing depends on real time.
//! - **A key's 24 bits** hold the tick of its last use, and a count from 1 to 15.
//! - **A hit** changes only the key and its thread's [`Learner`]. Learners report to the one [`Model`].
//! - **[`Ghosts`]** remember the counts of evicted keys, so that a key which returns does not start anew.
//!
//! Bits that another policy has written almost always mean a great age, and then a count of 1.
//! The model's mutex is a leaf.
//!
//! Source: Beckmann, Chen and Cidon, "LHD: Improving Cache Hit Rate by Maximizing Hit Density", NSDI 2018.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering::Relaxed};

use ochre_base::padded::CachePadded;
use ochre_os::sync::Mutex;

const COUNT_BITS: u32 = 4;
const COUNT_MAX: u32 = (1 << COUNT_BITS) - 1;
const TICK_MASK: u32 = (1 << 20) - 1;
/// Ticks in one turnover of the cache.
const TURNOVER: u32 = 1024;
/// The age from which a key's count means nothing, in ticks.
const FORGOTTEN: u32 = 32 * TURNOVER;
/// Hits within a span of so many ticks raise a count only once.
const BURST: u32 = 64;
/// Ticks between two reports of a learner, and between two computations of the densities.
const REPORT_EVERY: u32 = 32;
const LEARN_EVERY: u32 = 128;
/// The weight that earlier events keep at each computation.
const DECAY: f32 = 0.97;
/// A size counts as at most so many times the mean, and at least that part of it.
const SIZE_CLAMP: f32 = 8.0;
/// The size of a cache without a limit, for the speed of its clock.
const UNLIMITED_BYTES: usize = 1 << 30;
/// Number of age bins. Each doubling of the age has four.
const BINS: usize = 64;
const CLASSES: usize = BINS << COUNT_BITS;

/// The 24 bits of a key that is used at `tick`.
pub(super) fn stamp(tick: u32, count: u32) -> u32 {
    (tick & TICK_MASK) << COUNT_BITS | count.clamp(1, COUNT_MAX)
}

/// The meaning of a key's 24 bits at some tick.
#[derive(Debug, Clone, Copy)]
pub(super) struct Usage {
    pub(super) count: u32,
    age: u32,
}

impl Usage {
    pub(super) fn of(access: u32, tick: u32) -> Self {
        let age = tick.wrapping_sub(access >> COUNT_BITS) & TICK_MASK;
        // Another thread may have read the clock later than this one.
        let age = if age > TICK_MASK - TURNOVER { 0 } else { age };
        Self { count: if age < FORGOTTEN { access & COUNT_MAX } else { 1 }, age }
    }

    fn class(self) -> usize {
        let doubling = (self.age + 4).ilog2() - 2;
        let bin = 4 * doubling + ((self.age + 4) >> doubling & 3);
        self.count as usize * BINS + (bin as usize).min(BINS - 1)
    }
}

/// The events of one class.
#[derive(Debug, Default, Clone, Copy)]
struct Events {
    hits: f32,
    ends: f32,
}

/// The clock and the densities of one cache.
#[derive(Debug, Default)]
pub struct Model {
    tick: CachePadded<AtomicU32>,
    capacity: AtomicUsize,
    /// The bits of an `f32` for each class.
    densities: OnceLock<Box<[AtomicU32]>>,
    experience: Mutex<Experience>,
}

#[derive(Debug, Default)]
struct Experience {
    events: Vec<Events>,
    learnt_at: u32,
}

impl Model {
    /// Sets the size of the cache in bytes; 0 if it has no limit.
    pub fn set_capacity(&self, bytes: usize) {
        self.capacity.store(bytes, Relaxed);
    }

    pub(super) fn capacity(&self) -> usize {
        Some(self.capacity.load(Relaxed)).filter(|bytes| *bytes > 0).unwrap_or(UNLIMITED_BYTES)
    }

    /// The present tick.
    #[inline]
    pub fn tick(&self) -> u32 {
        self.tick.load(Relaxed)
    }

    /// A key's priority for eviction. `relative_size` is its size divided by the mean.
    pub(super) fn score(&self, access: u32, relative_size: f32) -> u64 {
        let usage = Usage::of(access, self.tick());
        if usage.age == 0 {
            return 0;
        }

        let density = f32::from_bits(self.densities()[usage.class()].load(Relaxed));
        // The bits of positive floats have their order.
        (relative_size.clamp(1.0 / SIZE_CLAMP, SIZE_CLAMP) / density).to_bits().into()
    }

    fn densities(&self) -> &[AtomicU32] {
        self.densities.get_or_init(|| {
            let densities = Box::from_iter((0..CLASSES).map(|_| AtomicU32::new(0)));
            learn(&mut [Events::default(); CLASSES], &densities);
            densities
        })
    }

    /// Takes a learner's events, and computes the densities again if that is due.
    #[cold]
    fn absorb(&self, new: &mut [Events]) {
        let experience = &mut *self.experience.lock();
        experience.events.resize(CLASSES, Events::default());
        for (sum, new) in experience.events.iter_mut().zip(new.iter_mut().map(std::mem::take)) {
            sum.hits += new.hits;
            sum.ends += new.ends;
        }

        if self.tick().wrapping_sub(experience.learnt_at) >= LEARN_EVERY {
            experience.learnt_at = self.tick();
            learn(&mut experience.events, self.densities());
        }
    }
}

/// Computes each class's density from the events at its age and above. Then lets the events decay.
fn learn(events: &mut [Events], densities: &[AtomicU32]) {
    for (events, densities) in events.chunks_mut(BINS).zip(densities.chunks(BINS)) {
        let mut hits = 0.0;
        let mut keys = 0.0;
        let mut ticks = 0.0;

        for (bin, events) in events.iter_mut().enumerate().rev() {
            let width = (1 << (bin / 4)) as f32;
            hits += events.hits;
            keys += events.hits + events.ends;
            ticks += keys * width;

            // A tenth of a hit at this age stands in for missing experience.
            let age = (4 + bin % 4) as f32 * width;
            densities[bin].store(f32::to_bits((hits + 0.1) / (ticks + age)), Relaxed);
            *events = Events { hits: events.hits * DECAY, ends: events.ends * DECAY };
        }
    }
}

/// The events that one thread has not reported to the [`Model`] yet.
#[derive(Debug, Default)]
pub struct Learner {
    events: Vec<Events>,
    reported_at: u32,
    /// Bytes of the keys that have come and gone since this thread last advanced the clock.
    added: usize,
    removed: usize,
}

impl Learner {
    /// Counts a hit, and returns the key's new bits.
    pub fn hit(&mut self, model: &Model, access: u32) -> u32 {
        let tick = model.tick();
        let usage = Usage::of(access, tick);
        if usage.age == 0 {
            return access;
        }

        self.events(model, usage).hits += 1.0;
        let is_new_burst = usage.age > tick % BURST;
        stamp(tick, usage.count + u32::from(is_new_burst))
    }

    /// Counts a value that is replaced, and returns the key's new bits.
    pub fn overwrite(&mut self, model: &Model, access: u32) -> u32 {
        let usage = Usage::of(access, model.tick());
        if usage.age > 0 {
            self.events(model, usage).ends += 1.0;
        }
        stamp(model.tick(), usage.count)
    }

    /// Counts a new key of so many bytes, and returns its bits.
    pub fn add(&mut self, model: &Model, ghosts: &mut Ghosts, hash: u64, bytes: usize) -> u32 {
        self.added += bytes;
        self.advance_clock(model);
        stamp(model.tick(), ghosts.take(hash) + 1)
    }

    /// Counts a key that is evicted or deleted, or has expired.
    pub fn remove(&mut self, model: &Model, access: u32, bytes: usize) {
        self.events(model, Usage::of(access, model.tick())).ends += 1.0;
        self.removed += bytes;
        self.advance_clock(model);
    }

    /// Values that grow add no key. They advance the clock by the evictions that they cause.
    fn advance_clock(&mut self, model: &Model) {
        let step = model.capacity().div_ceil(TURNOVER as usize);
        let turnover = self.added.max(self.removed);
        if turnover >= step {
            model.tick.fetch_add((turnover / step).min(TURNOVER as usize) as u32, Relaxed);
            let spent = turnover - turnover % step;
            self.added = self.added.saturating_sub(spent);
            self.removed = self.removed.saturating_sub(spent);
        }
    }

    fn events(&mut self, model: &Model, usage: Usage) -> &mut Events {
        if self.events.is_empty() || model.tick().wrapping_sub(self.reported_at) >= REPORT_EVERY {
            self.events.resize(CLASSES, Events::default());
            self.reported_at = model.tick();
            model.absorb(&mut self.events);
        }
        &mut self.events[usage.class()]
    }
}

/// The counts of recently evicted keys: a direct-mapped table with about one slot for each live key.
/// A slot has 12 bits of a key's hash, and its count.
#[derive(Debug, Default)]
pub struct Ghosts(Vec<u16>);

impl Ghosts {
    /// Remembers an evicted key. `keys` is the number of live ones.
    pub(crate) fn insert(&mut self, model: &Model, hash: u64, access: u32, keys: usize) {
        if self.0.len().abs_diff(keys) > keys / 2 {
            self.0 = vec![0; keys];
        }
        if let Some((slot, tag)) = self.slot(hash) {
            *slot = tag << COUNT_BITS | Usage::of(access, model.tick()).count as u16;
        }
    }

    /// Forgets a key, and returns its count; 0 if it is unknown.
    fn take(&mut self, hash: u64) -> u32 {
        let found = self.slot(hash).filter(|(slot, tag)| **slot >> COUNT_BITS == *tag);
        found.map_or(0, |(slot, _)| u32::from(std::mem::take(slot)) & COUNT_MAX)
    }

    fn slot(&mut self, hash: u64) -> Option<(&mut u16, u16)> {
        // The keys of a shard have many bits of their hashes in common.
        let mixed = hash.wrapping_mul(0x9E37_79B9_7F4A_7C15);
        let index = ((mixed >> 32) * self.0.len() as u64) >> 32;
        Some((self.0.get_mut(index as usize)?, (mixed >> 20) as u16 & 0xFFF))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_experience_old_and_large_keys_go_first() {
        let model = Model::default();
        let score = |age: u32, size| model.score(stamp(age.wrapping_neg(), 1), size);

        assert!(score(500, 1.0) > score(50, 1.0) && score(50, 2.0) > score(50, 1.0));
        assert_eq!(score(50, 8.0), score(50, 1e6), "a large collection is not cheaper to evict");
        assert_eq!([score(0, 8.0), model.score(stamp(3, 1), 8.0)], [0, 0]);
    }

    #[test]
    fn a_burst_counts_once_and_a_count_outlasts_an_overwrite_and_an_eviction() {
        let model = Model::default();
        model.set_capacity(TURNOVER as usize);
        let mut learner = Learner::default();
        let mut ghosts = Ghosts::default();

        let mut access = learner.add(&model, &mut ghosts, 7, 0);
        for _ in 0..2 * BURST {
            learner.remove(&model, 0, 1);
            access = learner.hit(&model, access);
        }
        assert_eq!(learner.overwrite(&model, access), stamp(2 * BURST, 3));

        ghosts.insert(&model, 7, access, 100);
        let counts = [8, 7, 7].map(|hash| learner.add(&model, &mut ghosts, hash, 0) & COUNT_MAX);
        assert_eq!(counts, [1, 4, 1]);
    }
}
