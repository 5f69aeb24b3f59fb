//! Partial sorting of elements for SORT.
//!
//! Elements are concatenated, and only their indices are sorted. Two selections isolate the
//! requested range, which is then sorted. Numeric order compares weights, then bytes. Order by
//! pattern text puts missing values first. Remaining ties keep their original order, even with
//! DESC.
//!
//! Cost: O(n + m log m) for a range of m out of n elements.

use std::cmp::Ordering;
use std::ops::Range;

use ochre_base::num::parse_f64;
use ochre_base::token::{self, Stop};
use ochre_types::zset::Order;

/// A list of byte strings stored in one buffer.
#[derive(Debug, Default)]
pub(super) struct Elements {
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl Elements {
    /// Copies the elements that `visit` passes on. It visits twice, so that the budget is asked first.
    pub(super) fn collect(visit: impl Fn(&mut dyn FnMut(&[u8]))) -> Result<Self, Stop> {
        let mut count = 0;
        let mut size = 0;
        visit(&mut |element| {
            count += 1;
            size += element.len();
        });
        token::reserve(size + count * size_of::<usize>())?;

        let mut elements =
            Self { bytes: Vec::with_capacity(size), ends: Vec::with_capacity(count) };
        visit(&mut |element| elements.push(element));
        Ok(elements)
    }

    pub(super) fn push(&mut self, element: &[u8]) {
        self.bytes.extend_from_slice(element);
        self.ends.push(self.bytes.len());
    }

    pub(super) fn len(&self) -> usize {
        self.ends.len()
    }

    /// Returns the element at index `at`, which must be in range.
    pub(super) fn at(&self, at: u32) -> &[u8] {
        let at = at as usize;
        let start = if at == 0 { 0 } else { self.ends[at - 1] };
        &self.bytes[start..self.ends[at]]
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &[u8]> {
        (0..self.len() as u32).map(|at| self.at(at))
    }

    /// Returns the element indices at positions `range` when sorted bytewise.
    pub(super) fn by_bytes(&self, range: Range<usize>, order: Order) -> Vec<u32> {
        self.sorted(range, order, |a, b| self.at(a).cmp(self.at(b)))
    }

    /// Returns the element indices at positions `range` when sorted by weight, then bytewise.
    pub(super) fn by_weight(&self, weights: &[f64], range: Range<usize>, order: Order) -> Vec<u32> {
        self.sorted(range, order, |a, b| {
            let left = weights[a as usize];
            let right = weights[b as usize];
            // Weights are never NaN: `weight` refuses it.
            let by_weight = left.partial_cmp(&right).unwrap_or(Ordering::Equal);
            by_weight.then_with(|| self.at(a).cmp(self.at(b)))
        })
    }

    /// Returns the element indices at positions `range` when sorted by `texts`.
    pub(super) fn by_texts(&self, texts: &Texts, range: Range<usize>, order: Order) -> Vec<u32> {
        self.sorted(range, order, |a, b| texts.at(a).cmp(&texts.at(b)))
    }

    fn sorted(
        &self,
        range: Range<usize>,
        order: Order,
        compare: impl Fn(u32, u32) -> Ordering,
    ) -> Vec<u32> {
        let compare = |a: &u32, b: &u32| {
            let by_content = compare(*a, *b);
            let by_content = match order {
                Order::Ascending => by_content,
                Order::Descending => by_content.reverse(),
            };
            by_content.then(a.cmp(b))
        };

        // Only the wanted range is sorted. Selection cuts off the rest in linear time.
        let mut all: Vec<u32> = (0..self.len() as u32).collect();
        if range.end < all.len() {
            all.select_nth_unstable_by(range.end, compare);
            all.truncate(range.end);
        }
        if range.start > 0 && range.start < all.len() {
            all.select_nth_unstable_by(range.start, compare);
        }
        all.drain(..range.start.min(all.len()));

        all.sort_unstable_by(compare);
        all
    }
}

/// The value that a pattern found for each element.
#[derive(Debug, Default)]
pub(super) struct Texts {
    texts: Elements,
    found: Vec<bool>,
}

impl Texts {
    /// Looks up the sort key of each element.
    pub(super) fn load(
        elements: &Elements,
        mut append: impl FnMut(&[u8], &mut Vec<u8>) -> ochre_command::Result<bool>,
    ) -> ochre_command::Result<Self> {
        let mut all = Self::default();
        for element in elements.iter() {
            token::check()?;
            let found = append(element, &mut all.texts.bytes)?;
            all.texts.ends.push(all.texts.bytes.len());
            all.found.push(found);
        }
        Ok(all)
    }

    /// Returns the sort key of element `at`. A missing key is `None` and sorts first.
    fn at(&self, at: u32) -> Option<&[u8]> {
        self.found[at as usize].then(|| self.texts.at(at))
    }
}

/// Parses a weight like C's `strtod`: skips leading whitespace, treats empty text as 0 and stops at
/// NUL. Returns `None` if other characters remain.
pub(super) fn weight(text: &[u8]) -> Option<f64> {
    let text = text.split(|byte| *byte == 0).next().unwrap_or_default();
    if text.is_empty() {
        return Some(0.0);
    }
    let blanks = text.iter().take_while(|b| matches!(b, b' ' | b'\t'..=b'\r')).count();
    parse_f64(&text[blanks..])
}

/// The range that LIMIT selects from `len` elements. A negative offset means 0; a negative count
/// means all.
pub(super) fn part(len: usize, offset: i64, count: i64) -> Range<usize> {
    let start = usize::try_from(offset.max(0)).unwrap_or(usize::MAX).min(len);
    let end = match usize::try_from(count) {
        Ok(count) => start.saturating_add(count).min(len),
        Err(_) => len,
    };
    start..end
}
