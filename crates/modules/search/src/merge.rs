//! Merges the results of a query's parts into one page.

use std::cmp::Ordering;

use ochre_command::Ctx;

use crate::hits::Request;
use crate::query::run::{Found, Hit, Page, Stored};
use crate::query::score::Scorer;
use crate::query::statistics::Statistics;
use crate::value::{Value, compare_numbers};

/// Orders hits by one of their values, with `true` for descending order. Ties go by write and name.
pub(crate) fn by_value(a: &Hit, b: &Hit, key: Option<(usize, bool)>) -> Ordering {
    let order =
        key.and_then(|(at, down)| Some(a.values.get(at)?.sort_order(b.values.get(at)?, down)));
    order.unwrap_or(Ordering::Equal).then_with(|| (a.write, &a.key).cmp(&(b.write, &b.key)))
}

impl Found {
    /// The results of all parts, in no order.
    pub(crate) fn sum(parts: impl IntoIterator<Item = Self>) -> Self {
        let add = |mut sum: Self, part: Self| {
            sum.total += part.total;
            sum.hits.extend(part.hits);
            sum.score_max = sum.score_max.max(part.score_max);
            sum.warning = sum.warning.max(part.warning);
            sum.profiles.extend(part.profiles);
            sum
        };
        parts.into_iter().reduce(add).unwrap_or_default()
    }
}

impl Request {
    /// Whether the results depend on the documents of other nodes.
    pub(crate) fn needs_statistics(&self) -> bool {
        self.wanted.scorer.is_some() || self.query.root.has_patterns()
    }

    /// Whether a result or its score is known only after [`Request::merge`].
    pub(crate) fn needs_merge(&self) -> bool {
        self.query.knn.is_some() || self.wanted.scorer == Some(Scorer::Bm25Norm)
    }

    /// Asks for all results of this node that can be on the page.
    pub(crate) fn become_part(&mut self, statistics: Option<Statistics>) {
        let count = self.query.knn.as_ref().map_or(self.wanted.page.end(), |(count, _)| *count);
        self.wanted.page = Page::first(count);
        self.wanted.statistics = statistics;
    }

    /// Makes the page from the results of all parts. `sort_key` replaces the request's order.
    pub(crate) fn merge(
        &self,
        ctx: &mut Ctx<'_>,
        parts: Vec<Found>,
        sort_key: Option<(usize, bool)>,
    ) -> Found {
        let mut found = Found::sum(parts);
        // One server has found just the page.
        if ctx.data.cluster().is_some() {
            self.keep_nearest(&mut found);
            self.keep_page(&mut found.hits, sort_key);
        }

        if self.wanted.scorer == Some(Scorer::Bm25Norm) {
            for hit in &mut found.hits {
                // The positive minimum avoids a division by zero.
                hit.score /= found.score_max.max(f64::MIN_POSITIVE);
                let values = hit.values.iter_mut().zip(&self.wanted.values);
                for (value, _) in values.filter(|(_, stored)| **stored == Stored::Score) {
                    *value = Value::Number(hit.score);
                }
            }
        }
        found
    }

    fn position_of(&self, stored: Stored) -> Option<usize> {
        self.wanted.values.iter().position(|it| *it == stored)
    }

    fn keep_nearest(&self, found: &mut Found) {
        let Some((count, near)) = &self.query.knn else { return };
        let distance = near.yields.and_then(|at| self.position_of(Stored::Distance(at)));
        found.hits.sort_unstable_by(|a, b| by_value(a, b, distance.map(|at| (at, false))));
        found.hits.truncate(*count);

        found.total = found.hits.len();
        found.score_max = found.hits.iter().map(|hit| hit.score).fold(0.0, f64::max);
    }

    fn keep_page(&self, hits: &mut Vec<Hit>, sort_key: Option<(usize, bool)>) {
        if self.wanted.order == Some((Stored::Score, true)) {
            hits.sort_by(|a, b| {
                compare_numbers(b.score, a.score).then_with(|| by_value(a, b, None))
            });
        } else {
            let own = self
                .wanted
                .order
                .and_then(|(stored, down)| Some((self.position_of(stored)?, down)));
            hits.sort_by(|a, b| by_value(a, b, sort_key.or(own)));
        }

        hits.truncate(self.wanted.page.end());
        hits.drain(..self.wanted.page.skipped.min(hits.len()));
    }
}
