//! A segment: up to 64 buckets that grow, split and merge on their own.
//!
//! A value's home is six bits of its hash; in a segment of fewer buckets (a small table) only their
//! high bits are used. When the home is full the next three buckets are tried, and the home counts
//! its displaced values, so that a lookup probes further only if that count is non-zero. A value
//! that finds no room although the segment is sparse (unlucky hashes) goes to `spill`, a plain
//! list, so an insert never fails.

use super::bucket::{Bucket, LANES};
use super::{HOME_BITS, Keyed, home_of, tag_of};

/// Prefetch distance, in keys, while rehashing.
const AHEAD: usize = 24;

/// Maximum number of buckets per segment.
pub(super) const BUCKETS: usize = 1 << HOME_BITS;
/// Number of buckets probed for a value, starting at its home bucket.
const WINDOW: usize = 4;

pub(super) struct Segment {
    pub(super) buckets: Box<[Bucket]>,
    spill: Vec<u32>,
    count: u16,
    /// Number of leading prefix bits shared by all values in the segment.
    pub(super) depth: u8,
    /// The shared prefix, left-aligned in 32 bits.
    pub(super) prefix: u32,
    /// Number of values with a deadline.
    pub(super) deadlines: u16,
    /// Lower bound of the segment's deadlines, in the owner's time units.
    pub(super) earliest: u64,
}

/// A value's position within its segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SegmentSlot {
    Bucket { bucket: u8, lane: u8 },
    Spill(u32),
}

impl Segment {
    pub(super) fn new(buckets: usize, depth: u8, prefix: u32) -> Self {
        Self {
            buckets: vec![Bucket::EMPTY; buckets].into_boxed_slice(),
            spill: Vec::new(),
            count: 0,
            depth,
            prefix,
            deadlines: 0,
            earliest: u64::MAX,
        }
    }

    #[inline]
    pub(super) fn count(&self) -> usize {
        usize::from(self.count)
    }

    pub(super) fn capacity(&self) -> usize {
        self.buckets.len() * LANES
    }

    #[inline]
    fn index(&self, home: usize) -> usize {
        home >> (HOME_BITS - self.buckets.len().trailing_zeros())
    }

    #[inline]
    pub(super) fn home_bucket(&self, hash: u64) -> &Bucket {
        &self.buckets[self.index(home_of(hash))]
    }

    /// The first bucket to probe for values with this home.
    #[inline]
    pub(super) fn bucket_of(&self, home: usize) -> &Bucket {
        &self.buckets[self.index(home)]
    }

    /// The first prefix of the next segment; `None` for the last segment.
    #[inline]
    pub(super) fn end(&self) -> Option<u32> {
        if self.depth == 0 {
            return None;
        }
        u32::try_from(u64::from(self.prefix) + (1 << (32 - self.depth))).ok()
    }

    #[inline]
    pub(super) fn find(&self, hash: u64, mut eq: impl FnMut(u32) -> bool) -> Option<SegmentSlot> {
        let first = self.index(home_of(hash));
        let tag = tag_of(hash);
        let home = &self.buckets[first];
        if let Some(lane) = search(home, tag, &mut eq) {
            return Some(SegmentSlot::Bucket { bucket: first as u8, lane });
        }
        if home.overflow_count() == 0 {
            return None;
        }
        self.find_displaced(first, tag, eq)
    }

    #[cold]
    fn find_displaced(
        &self,
        first: usize,
        tag: u8,
        mut eq: impl FnMut(u32) -> bool,
    ) -> Option<SegmentSlot> {
        for bucket in self.window(first).skip(1) {
            if let Some(lane) = search(&self.buckets[bucket], tag, &mut eq) {
                return Some(SegmentSlot::Bucket { bucket: bucket as u8, lane });
            }
        }
        self.spill.iter().position(|&v| eq(v)).map(|at| SegmentSlot::Spill(at as u32))
    }

    /// Visits the values in the home bucket whose tag matches `hash`, for prefetching.
    #[inline]
    pub(super) fn candidates(&self, hash: u64, mut visit: impl FnMut(u32)) {
        let bucket = self.home_bucket(hash);
        let mut mask = bucket.matches(tag_of(hash));
        while mask != 0 {
            visit(bucket.value(mask.trailing_zeros() as usize));
            mask &= mask - 1;
        }
    }

    #[inline]
    fn window(&self, first: usize) -> impl Iterator<Item = usize> + use<> {
        let mask = self.buckets.len() - 1;
        (0..WINDOW.min(self.buckets.len())).map(move |step| (first + step) & mask)
    }

    /// Inserts a value that must be absent. Returns false if its probe window is full.
    #[inline]
    pub(super) fn put(&mut self, hash: u64, value: u32) -> bool {
        let first = self.index(home_of(hash));
        for bucket in self.window(first) {
            if self.buckets[bucket].put(tag_of(hash), value, bucket != first).is_some() {
                if bucket != first {
                    self.buckets[first].increment_overflow();
                }
                self.count += 1;
                return true;
            }
        }
        false
    }

    /// Adds a value whose probe window is full, by hopscotch hashing (Herlihy et al. 2008). Other
    /// values move towards the ends of their windows, one at a time, until a free position lies
    /// inside this window. Returns false if no sequence of moves succeeds.
    #[cold]
    pub(super) fn put_displacing(&mut self, hash: u64, value: u32, keyed: &impl Keyed) -> bool {
        let mask = self.buckets.len() - 1;
        if self.buckets.len() <= WINDOW {
            return false;
        }
        let first = self.index(home_of(hash));
        let Some(mut distance) = (WINDOW..self.buckets.len())
            .find(|d| self.buckets[(first + d) & mask].used().count_ones() < LANES as u32)
        else {
            return false;
        };
        while distance >= WINDOW {
            let hops = |back: &usize| self.hop((first + distance - back) & mask, *back, keyed);
            let Some(back) = (1..WINDOW).rev().find(hops) else {
                return false;
            };
            distance -= back;
        }
        self.put(hash, value)
    }

    /// Moves one value from bucket `from` forward by `by` buckets, if it stays in its probe window.
    fn hop(&mut self, from: usize, by: usize, keyed: &impl Keyed) -> bool {
        let mask = self.buckets.len() - 1;
        let to = (from + by) & mask;
        let used = self.buckets[from].used();
        let displaced_mask = self.buckets[from].displaced_mask();

        // Try displaced values last: finding their home needs their key, a likely cache miss.
        for lane in lanes(used & !displaced_mask).chain(lanes(displaced_mask)) {
            let value = self.buckets[from].value(lane);
            let home = match displaced_mask >> lane & 1 {
                0 => from,
                _ => self.index(home_of(keyed.hash(value))),
            };

            let distance = (from + self.buckets.len() - home) & mask;
            if distance + by < WINDOW {
                let tag = self.buckets[from].tag(lane);
                self.buckets[from].clear(lane);
                let moved = self.buckets[to].put(tag, value, true);
                debug_assert!(moved.is_some(), "a hop ends in a bucket with a free lane");
                if distance == 0 {
                    self.buckets[home].increment_overflow();
                }
                return true;
            }
        }
        false
    }

    /// Adds a value to the spill list, because its probe window is full in a sparse segment.
    #[cold]
    pub(super) fn push_spill(&mut self, hash: u64, value: u32) {
        let first = self.index(home_of(hash));
        self.buckets[first].increment_overflow();
        self.spill.push(value);
        self.count += 1;
    }

    pub(super) fn spilled(&self) -> usize {
        self.spill.len()
    }

    #[inline]
    pub(super) fn value(&self, place: SegmentSlot) -> u32 {
        match place {
            SegmentSlot::Bucket { bucket, lane } => {
                self.buckets[usize::from(bucket)].value(usize::from(lane))
            }
            SegmentSlot::Spill(at) => self.spill[at as usize],
        }
    }

    #[inline]
    pub(super) fn replace(&mut self, place: SegmentSlot, value: u32) {
        match place {
            SegmentSlot::Bucket { bucket, lane } => {
                self.buckets[usize::from(bucket)].set_value(usize::from(lane), value);
            }
            SegmentSlot::Spill(at) => self.spill[at as usize] = value,
        }
    }

    #[inline]
    pub(super) fn remove(&mut self, hash: u64, place: SegmentSlot) -> u32 {
        let first = self.index(home_of(hash));
        self.count -= 1;
        match place {
            SegmentSlot::Bucket { bucket, lane } => {
                let held = &mut self.buckets[usize::from(bucket)];
                let value = held.value(usize::from(lane));
                held.clear(usize::from(lane));
                if usize::from(bucket) != first {
                    self.buckets[first].decrement_overflow();
                }
                value
            }
            SegmentSlot::Spill(at) => {
                self.buckets[first].decrement_overflow();
                self.spill.swap_remove(at as usize)
            }
        }
    }

    /// Iterates over all values of the segment.
    pub(super) fn iter(&self) -> impl Iterator<Item = u32> + '_ {
        self.buckets
            .iter()
            .flat_map(|bucket| lanes(bucket.used()).map(|lane| bucket.value(lane)))
            .chain(self.spill.iter().copied())
    }

    /// The value at position `at` of `0..capacity + spilled`, if that position is taken.
    pub(super) fn nth(&self, at: usize) -> Option<u32> {
        if at >= self.capacity() {
            return self.spill.get(at - self.capacity()).copied();
        }
        let bucket = &self.buckets[at / LANES];
        (bucket.used() >> (at % LANES) & 1 == 1).then(|| bucket.value(at % LANES))
    }

    /// Emits the values whose home bucket is `home`, and returns the next home bucket to scan. In a
    /// small segment, one call covers several home buckets.
    pub(super) fn scan_home(
        &self,
        home: usize,
        keyed: &impl Keyed,
        mut emit: impl FnMut(u32),
    ) -> usize {
        let first = self.index(home);
        let next = (first + 1) << (HOME_BITS - self.buckets.len().trailing_zeros());
        let is_home = |value: u32| self.index(home_of(keyed.hash(value))) == first;
        // Hashing a key costs a cache miss, so hash as few as possible.
        let home = &self.buckets[first];
        values_in(home, home.used() & !home.displaced_mask()).for_each(&mut emit);
        let overflow_count = usize::from(home.overflow_count());
        if overflow_count > 0 {
            let near = self.window(first).skip(1).map(|bucket| &self.buckets[bucket]);
            let others = near.flat_map(|bucket| values_in(bucket, bucket.displaced_mask()));
            let others = others.chain(self.spill.iter().copied());
            others.filter(|value| is_home(*value)).take(overflow_count).for_each(emit);
        }
        next
    }

    /// Removes all values with their hashes, and resets the deadline count.
    pub(super) fn drain(&mut self, keyed: &impl Keyed) -> Vec<(u64, u32)> {
        let raw: Vec<u32> = self.iter().collect();
        let mut values = Vec::with_capacity(raw.len());
        for (at, &value) in raw.iter().enumerate() {
            // Without prefetching, a split would take several hundred serial cache misses.
            if let Some(&ahead) = raw.get(at + AHEAD) {
                keyed.prefetch(ahead);
            }
            values.push((keyed.hash(value), value));
        }
        self.buckets.fill(Bucket::EMPTY);
        self.spill.clear();
        self.count = 0;
        self.deadlines = 0;
        values
    }

    pub(super) fn heap_bytes(&self) -> usize {
        size_of_val(&*self.buckets) + self.spill.capacity() * 4
    }
}

/// The values in a bucket.
pub(super) fn values_of(bucket: &Bucket) -> impl Iterator<Item = u32> + '_ {
    values_in(bucket, bucket.used())
}

/// The values at the bucket positions that the bit mask `some` selects.
fn values_in(bucket: &Bucket, some: u32) -> impl Iterator<Item = u32> + '_ {
    lanes(some).map(|lane| bucket.value(lane))
}

#[inline]
fn search(bucket: &Bucket, tag: u8, eq: &mut impl FnMut(u32) -> bool) -> Option<u8> {
    let mut mask = bucket.matches(tag);
    while mask != 0 {
        let lane = mask.trailing_zeros();
        if eq(bucket.value(lane as usize)) {
            return Some(lane as u8);
        }
        mask &= mask - 1;
    }
    None
}

#[inline]
fn lanes(mut used: u32) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        (used != 0).then(|| {
            let lane = used.trailing_zeros();
            used &= used - 1;
            lane as usize
        })
    })
}
