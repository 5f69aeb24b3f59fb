//! A count-min sketch: an upper estimate of each item's frequency. See Cormode and Muthukrishnan,
//! "An Improved Data Stream Summary: The Count-Min Sketch and its Applications" (2005).
//!
//! `depth` rows of `width` counters; an item adds to one counter of each row, and its count is the
//! lowest of them. With `width = 2 / error` and `depth = log2(1 / probability)` a count is too high
//! by more than `error` times the sum of all counts with at most that probability (by Markov's
//! inequality a row is off by more than that with probability at most 1/2). Counters have 32 bits
//! and saturate.
//!
//! Saved parts: `width depth total counters`. The counters are one string, row after row.
//!
//! Costs: O(depth) hashes of the item. Limits: width * depth counters within [`BYTES_MAX`].

use super::codec::{Put, integers, put_integers};
use super::hash::cells;
use super::pages::Pages;
use super::{BYTES_MAX, TooLarge};
use crate::module::{Corrupt, NextPart};

/// A counter would leave its range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Overflow;

/// A count-min sketch with saturating 32-bit counters.
#[derive(Clone, Debug)]
pub struct Cms {
    counters: Pages<u32>,
    width: u64,
    depth: u64,
    total: u64,
}

/// Computes width and depth from an error bound and the probability of exceeding it. Both must be
/// strictly between 0 and 1.
pub fn dimensions(error: f64, probability: f64) -> (u64, u64) {
    // The casts saturate. `new` rejects oversized dimensions.
    ((2.0 / error).ceil() as u64, (-probability.log2()).ceil().max(1.0) as u64)
}

impl Cms {
    /// Creates a sketch with all counters at zero.
    pub fn new(width: u64, depth: u64) -> Result<Self, TooLarge> {
        let counters = width.checked_mul(depth).ok_or(TooLarge)?;
        if counters == 0 || counters > (BYTES_MAX / size_of::<u32>()) as u64 {
            return Err(TooLarge);
        }
        Ok(Self { counters: Pages::new(counters as usize)?, width, depth, total: 0 })
    }

    /// Adds `by` to an item's count and returns the new count. On overflow, counters saturate and
    /// an error is returned.
    pub fn add(&mut self, item: &[u8], by: u64) -> Result<u32, Overflow> {
        let mut lowest = u32::MAX;
        let mut overflow = false;
        for at in cells(item, self.width, self.depth) {
            let counter = self.counters.cell_mut(at);
            let sum = u32::try_from(u64::from(*counter).saturating_add(by));
            overflow |= sum.is_err();
            *counter = sum.unwrap_or(u32::MAX);
            lowest = lowest.min(*counter);
        }
        self.total = self.total.saturating_add(by);
        if overflow { Err(Overflow) } else { Ok(lowest) }
    }

    /// An item's estimated count, which is never too low.
    pub fn count(&self, item: &[u8]) -> u32 {
        cells(item, self.width, self.depth).map(|at| self.counters.cell(at)).min().unwrap_or(0)
    }

    /// Counters per row.
    pub fn width(&self) -> u64 {
        self.width
    }

    /// Number of rows.
    pub fn depth(&self) -> u64 {
        self.depth
    }

    /// The sum of all increments.
    pub fn total(&self) -> u64 {
        self.total
    }

    /// Computes the weighted sum of sketches. Returns `None` if there are no sources or their
    /// dimensions differ. O(counters * sources).
    pub fn merged(sources: &[(&Self, i64)]) -> Option<Result<Self, Overflow>> {
        let (width, depth) = sources.first().map(|(first, _)| (first.width, first.depth))?;
        if sources.iter().any(|(one, _)| (one.width, one.depth) != (width, depth)) {
            return None;
        }
        Some(Self::sum(sources, width, depth))
    }

    fn sum(sources: &[(&Self, i64)], width: u64, depth: u64) -> Result<Self, Overflow> {
        let mut merged = Self::new(width, depth).map_err(|TooLarge| Overflow)?;
        for at in 0..merged.counters.len() {
            let parts = sources
                .iter()
                .map(|(one, weight)| i128::from(one.counters.cell(at)) * i128::from(*weight));
            // Each term is below 2^95, so overflowing the i128 sum would take 2^32 sources.
            let sum = u32::try_from(parts.sum::<i128>()).map_err(|_| Overflow)?;
            if sum != 0 {
                *merged.counters.cell_mut(at) = sum;
            }
        }
        // One product fits; their sum may not.
        let mut totals =
            sources.iter().map(|(one, weight)| i128::from(one.total) * i128::from(*weight));
        let total = totals.try_fold(0i128, i128::checked_add).ok_or(Overflow)?;
        merged.total = u64::try_from(total).map_err(|_| Overflow)?;
        Ok(merged)
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.counters.heap_bytes()
    }

    pub(super) fn save(&self, put: Put<'_>) {
        put_integers(put, &[self.width, self.depth, self.total]);
        put(self.counters.to_part());
    }

    pub(super) fn load(next: NextPart<'_>) -> Result<Self, Corrupt> {
        let [width, depth, total] = integers(next)?;
        let mut cms = Self::new(width, depth).map_err(|TooLarge| Corrupt)?;
        cms.counters.load(next()?)?;
        Ok(Self { total, ..cms })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sketch::tests::parts;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    #[test]
    fn dimensions_follow_the_paper() {
        assert_eq!(dimensions(0.001, 0.01), (2000, 7));
        assert_eq!(dimensions(0.5, 0.5), (4, 1));
        assert!(Cms::new(u64::MAX, 2).is_err() && Cms::new(1 << 20, 1 << 20).is_err());
        let (width, depth) = dimensions(f64::from_bits(1), 0.5);
        assert!(Cms::new(width, depth).is_err());
    }

    /// Counts are never too low, and exceed the error bound with at most the configured
    /// probability.
    #[test]
    fn a_sketch_keeps_its_error_bound() {
        let error = 0.002;
        let probability = 0.05;
        let (width, depth) = dimensions(error, probability);
        let mut cms = Cms::new(width, depth).unwrap();
        let mut exact = BTreeMap::new();
        let mut rng = ochre_base::rng::Rng::new(3);
        for _ in 0..100_000 {
            // Square a uniform number to get a realistically skewed distribution.
            let unit = rng.unit_f64();
            let item = (unit * unit * 20_000.0) as u32;
            *exact.entry(item).or_insert(0u32) += 1;
            cms.add(&item.to_le_bytes(), 1).unwrap();
        }
        assert_eq!(cms.total(), 100_000);
        let bound = (error * 100_000.0) as u32;
        let counts = exact.iter().map(|(item, count)| (cms.count(&item.to_le_bytes()), *count));
        assert!(counts.clone().all(|(estimate, count)| estimate >= count));
        let beyond = counts.filter(|(estimate, count)| estimate - count > bound).count();
        assert!(beyond as f64 <= probability * exact.len() as f64, "{beyond}");
    }

    #[test]
    fn counters_stop_at_the_highest_value() {
        let mut cms = Cms::new(10, 2).unwrap();
        assert_eq!(cms.add(b"x", u64::from(u32::MAX)), Ok(u32::MAX));
        assert_eq!(cms.add(b"x", 1), Err(Overflow));
        assert_eq!(cms.count(b"x"), u32::MAX);
        assert_eq!(cms.add(b"y", u64::MAX), Err(Overflow));
        assert!(matches!(Cms::merged(&[(&cms, 2)]), Some(Err(Overflow))));
        assert!(matches!(Cms::merged(&[(&cms, -1)]), Some(Err(Overflow))));
        assert!(Cms::merged(&[(&cms, 1), (&Cms::new(10, 3).unwrap(), 1)]).is_none());
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]

        /// A merge of two sketches is the sketch of both streams.
        #[test]
        fn a_merge_adds_the_counts_of_both_sketches(
            left in prop::collection::vec((0u8..30, 0u64..1000), 0..60),
            right in prop::collection::vec((0u8..30, 0u64..1000), 0..60),
            weight in 1i64..5,
        ) {
            let add = |mut cms: Cms, items: &[(u8, u64)], times: u64| {
                items.iter().for_each(|(item, by)| _ = cms.add(&[*item], by * times).unwrap());
                cms
            };
            let [left, alone] = [&left, &right].map(|it| add(Cms::new(50, 4).unwrap(), it, 1));
            let merged = Cms::merged(&[(&left, 1), (&alone, weight)]).unwrap().unwrap();
            let both = add(left, &right, weight as u64);
            prop_assert_eq!(parts(|put| merged.save(put)), parts(|put| both.save(put)));
        }
    }
}
