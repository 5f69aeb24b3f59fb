//! Keeps the best of a query's matches, without storing the others.
//!
//! Equal matches are in the order of their last writes, and then of their names. A cluster uses only the names.

use std::cmp::Ordering;

use crate::contents::{Contents, DocId};
use crate::value::compare_numbers;

/// The value that a match is sorted by. The order of the kinds is that of [`crate::value::Value`].
#[derive(Debug, Clone, Copy)]
pub(super) enum SortKey<'a> {
    Number(f64),
    Text(&'a [u8]),
    /// Comes last in both directions.
    Absent,
}

/// A document that matches.
#[derive(Debug, Clone, Copy)]
pub(super) struct Match<'a> {
    pub(super) id: DocId,
    pub(super) write: u64,
    pub(super) score: f64,
    pub(super) key: SortKey<'a>,
}

/// The first matches in an order. Adding one costs O(1) on average.
pub(super) struct Best<'a> {
    order: Order<'a>,
    /// Number of matches to keep.
    count: usize,
    /// Up to twice as many candidates, in no order.
    kept: Vec<Match<'a>>,
    /// A match that has `count` others before it. No match behind it is kept.
    bar: Option<Match<'a>>,
}

#[derive(Clone, Copy)]
struct Order<'a> {
    contents: &'a Contents,
    is_descending: bool,
}

impl Order<'_> {
    #[inline]
    fn compare(self, a: &Match<'_>, b: &Match<'_>) -> Ordering {
        let directed = |order: Ordering| if self.is_descending { order.reverse() } else { order };
        let by_key = match (a.key, b.key) {
            (SortKey::Number(a), SortKey::Number(b)) => directed(compare_numbers(a, b)),
            (SortKey::Text(a), SortKey::Text(b)) => directed(a.cmp(b)),
            (SortKey::Absent, SortKey::Absent) => Ordering::Equal,
            (SortKey::Absent, _) => Ordering::Greater,
            (_, SortKey::Absent) => Ordering::Less,
            (SortKey::Number(_), SortKey::Text(_)) => directed(Ordering::Less),
            (SortKey::Text(_), SortKey::Number(_)) => directed(Ordering::Greater),
        };
        let name = |id| &self.contents.details(id).key;
        by_key.then(a.write.cmp(&b.write)).then_with(|| name(a.id).cmp(name(b.id)))
    }
}

impl<'a> Best<'a> {
    pub(super) fn new(contents: &'a Contents, count: usize, is_descending: bool) -> Self {
        Self { order: Order { contents, is_descending }, count, kept: Vec::new(), bar: None }
    }

    #[inline]
    pub(super) fn add(&mut self, found: Match<'a>) {
        if self.bar.as_ref().is_some_and(|bar| self.order.compare(&found, bar).is_gt()) {
            return;
        }
        self.kept.push(found);
        if self.kept.len() > self.count.saturating_mul(2) {
            self.trim();
        }
    }

    fn trim(&mut self) {
        if self.kept.len() > self.count {
            let order = self.order;
            self.bar =
                Some(*self.kept.select_nth_unstable_by(self.count, |a, b| order.compare(a, b)).1);
            self.kept.truncate(self.count);
        }
    }

    /// The kept matches in order.
    pub(super) fn into_sorted(mut self) -> Vec<Match<'a>> {
        self.trim();
        self.kept.sort_unstable_by(|a, b| self.order.compare(a, b));
        self.kept
    }
}
