//! The most frequent items of a stream, by HeavyKeeper (Gong and others, "HeavyKeeper: An Accurate
//! Algorithm for Finding Top-k Elephant Flows", 2018).
//!
//! `depth` rows of `width` buckets, each with a fingerprint and a count. An item raises the count
//! of its bucket in each row. If another item owns the bucket, the count decays instead, by one
//! with the probability `decay ^ count`, and a count that reaches zero transfers the bucket to the
//! new item. Frequent items keep their buckets, while rare items evict each other. The highest of
//! an item's counts is its estimate, which is (except for colliding fingerprints) never too high.
//! The `k` items with the highest estimates are kept by name in a heap whose top is the lowest of
//! them. Heap order breaks ties, and an item that ties with the lowest replaces it. This matches
//! the documented examples, including reply order.
//!
//! Randomness for decay comes from a generator inside the value (SplitMix64), and powers of `decay`
//! from repeated multiplication: the same commands give the same bytes here, on a replica and on
//! replay.
//!
//! The saved parts. Numbers in strings are little-endian, and each item ends with a NUL.
//!
//! ```text
//! parts    k width depth decay buckets:string heap:string item..
//! bucket   fingerprint:u32 count:u32
//! heap     fingerprint:u32 length:u32 spare:u64 count:u32 0:u32, for each of the k items
//! ```
//!
//! Redis ignores `spare` when it loads. Ochre keeps the generator's state in the first one.
//!
//! Invariants: `heap` has `k` entries, and a count of zero marks an unused one. Nothing but accuracy
//! depends on its order. Costs: O(depth) for an item below the heap's lowest, O(depth + k) for one
//! above it; an increment of `n` draws at most `n` random numbers per row. Limits: buckets within
//! [`BYTES_MAX`]; `k` likewise.

use super::codec::{Put, Reader, integers, put_integers};
use super::hash::{cells, murmur32};
use super::pages::Pages;
use super::{BYTES_MAX, TooLarge, reserve};
use crate::module::{Corrupt, NextPart, Part};

/// Bytes of a saved heap entry.
const ENTRY_BYTES: usize = 24;
/// The arbitrary initial seed of every sketch's generator.
const SEED: u64 = 0x0C42_E0DD_5EED_0001;
/// Number of precomputed powers of `decay`; 0.9 ^ 256 is about 2^-39.
const POWERS: usize = 256;

/// A heap entry: one of the top k items.
#[derive(Clone, Debug, Default)]
struct Kept {
    count: u32,
    /// The item's fingerprint, compared first to reject mismatches quickly.
    print: u32,
    item: Box<[u8]>,
}

/// A HeavyKeeper top-k sketch.
#[derive(Clone, Debug)]
pub struct TopK {
    buckets: Pages<u64>,
    heap: Vec<Kept>,
    k: u32,
    width: u32,
    depth: u32,
    decay: f64,
    /// State of the random number generator.
    random: u64,
    /// `decay ^ count` as thresholds for 64 random bits.
    chances: Box<[u64]>,
    /// Bytes of the items in `heap`.
    item_bytes: usize,
}

fn bucket(print: u32, count: u32) -> u64 {
    u64::from(count) << 32 | u64::from(print)
}

/// An item's fingerprint.
fn print(item: &[u8]) -> u32 {
    murmur32(item, 1919)
}

impl TopK {
    /// Creates an empty sketch. `decay` must be above 0 and at most 1.
    pub fn new(k: u32, width: u32, depth: u32, decay: f64) -> Result<Self, TooLarge> {
        let buckets = u64::from(width) * u64::from(depth);
        let most = BYTES_MAX as u64;
        if buckets > most / 8 || u64::from(k) > most / size_of::<Kept>() as u64 {
            return Err(TooLarge);
        }
        reserve(buckets as usize * 8 + k as usize * size_of::<Kept>())?;
        let powers = std::iter::successors(Some(1.0), |power| Some(power * decay));
        // The cast saturates, so 1.0 becomes `u64::MAX`.
        let chances = powers.take(POWERS).map(|power| (power * u64::MAX as f64) as u64).collect();
        Ok(Self {
            buckets: Pages::new(buckets as usize)?,
            heap: vec![Kept::default(); k as usize],
            k,
            width,
            depth,
            decay,
            random: SEED,
            chances,
            item_bytes: 0,
        })
    }

    /// 64 random bits (SplitMix64, Steele, Lea and Flood 2014).
    fn draw(&mut self) -> u64 {
        self.random = self.random.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.random;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }

    fn chance(&self, count: u32) -> u64 {
        if let Some(chance) = self.chances.get(count as usize) {
            return *chance;
        }
        // By squaring, because `powi` may round differently on another machine.
        let mut power = 1.0;
        let mut square = self.decay;
        let mut exponent = count;
        while exponent != 0 {
            if exponent & 1 != 0 {
                power *= square;
            }
            square *= square;
            exponent >>= 1;
        }
        (power * u64::MAX as f64) as u64
    }

    fn places<'i>(&self, item: &'i [u8]) -> impl Iterator<Item = usize> + use<'i> {
        cells(item, self.width.into(), self.depth.into())
    }

    /// Adds `by` to an item's count. Returns the item that it displaced from the top k, if any.
    pub fn add(&mut self, item: &[u8], by: u32) -> Option<Box<[u8]>> {
        if by == 0 {
            return None;
        }
        let print = print(item);
        let mut estimate = 0;
        for at in self.places(item) {
            estimate = estimate.max(self.raise(at, print, by));
        }
        // The item may have won no bucket.
        if estimate == 0 { None } else { self.keep(item, print, estimate) }
    }

    /// Increments or decays one bucket. Returns the item's count in it.
    fn raise(&mut self, at: usize, print: u32, by: u32) -> u32 {
        let cell = self.buckets.cell(at);
        let owner = cell as u32;
        let mut count = (cell >> 32) as u32;
        if count == 0 || owner == print {
            count = count.saturating_add(by);
            *self.buckets.cell_mut(at) = bucket(print, count);
            return count;
        }

        let before = count;
        // Each unit of the increment is one attempt at decay. If the count reaches zero, the item
        // takes the bucket with the remaining units.
        for left in (1..=by).rev() {
            let chance = self.chance(count);
            if chance == 0 {
                break;
            }
            if self.draw() <= chance {
                count -= 1;
                if count == 0 {
                    *self.buckets.cell_mut(at) = bucket(print, left);
                    return left;
                }
            }
        }

        if count != before {
            *self.buckets.cell_mut(at) = bucket(owner, count);
        }
        0
    }

    /// Records an item's estimate in the heap.
    fn keep(&mut self, item: &[u8], print: u32, count: u32) -> Option<Box<[u8]>> {
        debug_assert_eq!(self.heap.len(), self.k as usize);
        if count < self.heap[0].count {
            return None;
        }
        if let Some(at) = self.find(item, print) {
            if count > self.heap[at].count {
                self.heap[at].count = count;
                self.sink(at);
            }
            return None;
        }
        self.item_bytes = self.item_bytes + item.len() - self.heap[0].item.len();
        let kept = Kept { count, print, item: item.into() };
        let old = std::mem::replace(&mut self.heap[0], kept);
        self.sink(0);
        (old.count > 0).then_some(old.item)
    }

    fn find(&self, item: &[u8], print: u32) -> Option<usize> {
        let is_it = |kept: &Kept| kept.count > 0 && kept.print == print && *kept.item == *item;
        self.heap.iter().position(is_it)
    }

    /// Sifts an item down after its count grew, past items with equal counts.
    fn sink(&mut self, mut at: usize) {
        loop {
            let children = [2 * at + 1, 2 * at + 2];
            let lowest = children
                .into_iter()
                .filter(|child| *child < self.heap.len())
                .min_by_key(|child| self.heap[*child].count);
            match lowest {
                Some(child) if self.heap[child].count <= self.heap[at].count => {
                    self.heap.swap(child, at);
                    at = child;
                }
                _ => return,
            }
        }
    }

    /// Whether the item is currently in the top k.
    pub fn contains(&self, item: &[u8]) -> bool {
        self.find(item, print(item)).is_some()
    }

    /// An item's estimated count.
    pub fn count(&self, item: &[u8]) -> u32 {
        let print = print(item);
        if let Some(at) = self.find(item, print) {
            return self.heap[at].count;
        }
        let cells = self.places(item).map(|at| self.buckets.cell(at));
        cells
            .filter(|cell| *cell as u32 == print)
            .map(|cell| (cell >> 32) as u32)
            .max()
            .unwrap_or(0)
    }

    /// The top k items with their counts, most frequent first, with ties in heap order. O(k log k).
    pub fn list(&self) -> Vec<(&[u8], u32)> {
        let taken = self.heap.iter().filter(|kept| kept.count > 0);
        let mut list: Vec<_> = taken.map(|kept| (&*kept.item, kept.count)).collect();
        list.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
        list
    }

    /// The number of top items tracked.
    pub fn k(&self) -> u32 {
        self.k
    }

    /// Buckets per row.
    pub fn width(&self) -> u32 {
        self.width
    }

    /// Number of rows.
    pub fn depth(&self) -> u32 {
        self.depth
    }

    /// The base of the probability of decay.
    pub fn decay(&self) -> f64 {
        self.decay
    }

    pub(super) fn heap_bytes(&self) -> usize {
        let kept = self.heap.capacity() * size_of::<Kept>() + self.item_bytes;
        self.buckets.heap_bytes() + kept + self.chances.len() * 8
    }

    pub(super) fn save(&self, put: Put<'_>) {
        put_integers(put, &[self.k, self.width, self.depth].map(u64::from));
        put(Part::Double(self.decay));
        put(self.buckets.to_part());
        let mut heap = Vec::new();
        let mut spare = self.random;
        for kept in &self.heap {
            heap.extend([kept.print, kept.item.len() as u32].map(u32::to_le_bytes).as_flattened());
            heap.extend(
                [std::mem::take(&mut spare), kept.count.into()]
                    .map(u64::to_le_bytes)
                    .as_flattened(),
            );
        }
        put(Part::String(heap.into()));
        for kept in &self.heap {
            put(Part::String([&kept.item[..], &[0]].concat().into()));
        }
    }

    pub(super) fn load(next: NextPart<'_>) -> Result<Self, Corrupt> {
        let [Ok(k @ 1..), Ok(width @ 1..), Ok(depth @ 1..)] = integers(next)?.map(u32::try_from)
        else {
            return Err(Corrupt);
        };
        let decay = next()?.double()?;
        let buckets = next()?;
        let heap = next()?.string()?;
        if heap.len() != k as usize * ENTRY_BYTES || !(decay > 0.0 && decay <= 1.0) {
            return Err(Corrupt);
        }

        let mut topk = Self::new(k, width, depth, decay).map_err(|TooLarge| Corrupt)?;
        topk.buckets.load(buckets)?;
        for (at, mut entry) in heap.chunks(ENTRY_BYTES).map(Reader::new).enumerate() {
            let print = entry.u32()?;
            let _ = entry.u32()?;
            let spare = entry.u64()?;
            let count = entry.u32()?;

            let mut item = next()?.string()?;
            item.pop().ok_or(Corrupt)?;
            topk.item_bytes += item.len();
            topk.heap[at] = Kept { count, print, item: item.into() };
            if at == 0 {
                topk.random = spare;
            }
        }
        Ok(topk)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sketch::tests::{loaded, parts};
    use ochre_base::rng::Rng;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    /// On a Zipf stream the most frequent items are found, with counts near the true count and
    /// never above it.
    #[test]
    fn the_most_frequent_items_are_found() {
        const ITEMS: usize = 10_000;
        let weights = (1..=ITEMS).map(|rank| 1.0 / rank as f64);
        let sums: Vec<f64> = weights
            .scan(0.0, |sum, w| {
                *sum += w;
                Some(*sum)
            })
            .collect();
        let mut topk = TopK::new(20, 500, 5, 0.9).unwrap();
        let mut rng = Rng::new(5);
        let mut exact = vec![0u32; ITEMS];
        for _ in 0..200_000 {
            let at = rng.unit_f64() * sums[ITEMS - 1];
            let item = sums.partition_point(|sum| *sum < at);
            exact[item] += 1;
            topk.add(format!("i{item}").as_bytes(), 1);
        }
        let mut order: Vec<usize> = (0..ITEMS).collect();
        order.sort_by_key(|item| std::cmp::Reverse(exact[*item]));
        let found =
            order[..20].iter().filter(|i| topk.contains(format!("i{i}").as_bytes())).count();
        assert!(found >= 18, "{found} of 20");
        for item in &order[..10] {
            let estimate = topk.count(format!("i{item}").as_bytes());
            let count = exact[*item];
            assert!(estimate <= count, "{estimate} above {count}");
            assert!(f64::from(estimate) >= f64::from(count) * 0.95, "{estimate} far below {count}");
        }
        let list = topk.list();
        assert_eq!(list.len(), 20);
        assert!(list.windows(2).all(|pair| pair[0].1 >= pair[1].1));
    }

    #[test]
    fn the_least_frequent_item_is_displaced() {
        let mut topk = TopK::new(2, 50, 4, 0.9).unwrap();
        assert_eq!(topk.add(b"a", 3), None);
        assert_eq!(topk.add(b"b", 5), None);
        assert_eq!(topk.add(b"c", 1), None, "too rare to enter");
        assert_eq!(topk.add(b"c", 3).as_deref(), Some(&b"a"[..]));
        assert_eq!(topk.list(), vec![(&b"b"[..], 5), (&b"c"[..], 4)]);
        assert_eq!((topk.count(b"a"), topk.count(b"none")), (3, 0));
        assert_eq!(topk.add(b"x", 0), None);
        assert!(
            TopK::new(u32::MAX, 8, 7, 0.9).is_err() && TopK::new(1, 1 << 20, 1 << 10, 0.9).is_err()
        );
    }

    /// With a decay of 1, every unit of another item takes one off the count, however high that is.
    #[test]
    fn a_high_count_decays_in_little_time() {
        let mut topk = TopK::new(1, 1, 1, 1.0).unwrap();
        topk.add(b"a", u32::MAX);
        topk.add(b"b", 100_000);
        assert_eq!(topk.buckets.cell(0), bucket(print(b"a"), u32::MAX - 100_000));
    }

    /// Ties resolve in the order that client libraries' tests expect.
    #[test]
    fn tied_items_are_displaced_in_the_documented_order() {
        let mut topk = TopK::new(3, 50, 4, 0.9).unwrap();
        let left: Vec<_> = b"ABCDEAABCGDBDAEE1".iter().map(|item| topk.add(&[*item], 1)).collect();
        let shown: String =
            left.iter().map(|item| item.as_ref().map_or('-', |item| char::from(item[0]))).collect();
        assert_eq!(shown, "---ACD--E-BC---D-");
        assert_eq!(topk.list(), vec![(&b"A"[..], 4), (&b"B"[..], 3), (&b"E"[..], 3)]);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]

        /// Encoding is deterministic, also across a round trip. Counts are exact if all items fit.
        #[test]
        fn a_large_enough_sketch_is_deterministic_and_exact(
            k in 1u32..6,
            decay in 0.01f64..=1.0,
            items in prop::collection::vec((0u8..12, 1u32..300), 1..80),
        ) {
            let mut once = TopK::new(k, 3, 2, decay).unwrap();
            let mut again = once.clone();
            let mut roomy = TopK::new(12, 5000, 6, decay).unwrap();
            let mut exact = BTreeMap::new();
            for (item, by) in &items {
                let left = once.add(&[*item], *by);
                again = loaded(&parts(|put| again.save(put)), TopK::load).unwrap();
                prop_assert_eq!(left, again.add(&[*item], *by));
                prop_assert!(once.list().len() <= k as usize);
                roomy.add(&[*item], *by);
                *exact.entry(*item).or_insert(0u32) += by;
            }
            prop_assert_eq!(once.list(), again.list());
            prop_assert!(exact.iter().all(|(item, count)| roomy.count(&[*item]) == *count));
        }
    }
}
