//! Runs a query on an index, under its read lock, and passes the wanted results to a sink.
//!
//! The work follows what the caller wants. A count may need no visit of the matches. The best k are
//! kept without the others ([`super::rank`]). Results without an order go to the sink as they are
//! found, and the search ends with the page.

use std::borrow::Cow;
use std::collections::HashMap;
use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::Arc;

use ochre_base::clock::{UnixTime, has_expired};
use ochre_base::compat::Compat;
use ochre_base::token::{self, Deadline};
use ochre_command::{wire_enum, wire_struct};

use super::matcher::{Matcher, Timer};
use super::nearest::Filter;
use super::plan::Planner;
use super::profile::{Part, Profile};
use super::rank::{Best, Match, SortKey};
use super::score::{Explanation, Rating, Scorer};
use super::statistics::Statistics;
use super::{Clause, Near, Query};
use crate::column::{Cell, ordered};
use crate::contents::{Contents, DocId, END};
use crate::hidden::Hidden;
use crate::queue::Place;
use crate::schema::{Kind, Schema};
use crate::value::Value;

/// Up to this many results without an order come in the order of their writes. More come by their ids.
const ORDERED_MAX: usize = 1000;

/// The limits on patterns.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    /// Shortest prefix, suffix or infix in bytes. A shorter one matches nothing.
    pub(crate) prefix_min: usize,
    /// Maximum number of words that one pattern expands to.
    pub(crate) expansions_max: usize,
}

/// A value that the index has for each result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stored {
    /// A sortable field, by its position in the schema.
    Field(usize),
    /// A distance, by its position in [`Query::yields`].
    Distance(usize),
    Score,
    /// The score in one list of FT.HYBRID, which fills it in.
    ListScore(usize),
}

/// A range of sorted results, as LIMIT gives it.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Page {
    /// Number of results before the page.
    pub(crate) skipped: usize,
    /// Maximum number of results on the page.
    pub(crate) count: usize,
}

impl Page {
    pub(crate) fn first(count: usize) -> Self {
        Self { skipped: 0, count }
    }

    /// Number of the results up to the page's end; 0 if the page is empty.
    pub(crate) fn end(self) -> usize {
        if self.count == 0 { 0 } else { self.skipped.saturating_add(self.count) }
    }
}

/// An index as one query sees it.
#[derive(Clone, Copy)]
pub(crate) struct IndexView<'a> {
    pub(crate) schema: &'a Schema,
    pub(crate) contents: &'a Contents,
    pub(crate) hidden: &'a Hidden,
    /// Documents that have expired by this time are left out.
    pub(crate) now: UnixTime,
    /// The index has all writes up to this goal.
    pub(crate) as_of: Option<Place>,
    /// Ties go by name, because the writes of different nodes have no order.
    pub(crate) is_in_cluster: bool,
}

impl IndexView<'_> {
    /// The number by which a document is ordered among equal ones.
    #[inline]
    pub(super) fn write_of(self, id: DocId) -> u64 {
        if self.is_in_cluster { 0 } else { self.contents.doc(id).write }
    }

    #[inline]
    pub(super) fn is_live(self, id: DocId) -> bool {
        !self.contents.expiry(id).is_some_and(|at| has_expired(at, self.now))
            && !self.hidden.contains(id)
    }

    fn are_all_live(self) -> bool {
        self.hidden.count == 0 && !self.contents.has_expired(self.now)
    }
}

/// The scores, values, order and page that the caller needs of a query's results.
#[derive(Debug)]
pub(crate) struct Wanted {
    /// The scoring function. `None` leaves all scores 0.
    pub(crate) scorer: Option<Scorer>,
    pub(crate) compat: Compat,
    pub(crate) explains: bool,
    pub(crate) payload: Vec<u8>,
    pub(crate) limits: Limits,
    pub(crate) values: Vec<Stored>,
    /// The value to sort by, with `true` for descending order.
    pub(crate) order: Option<(Stored, bool)>,
    pub(crate) page: Page,
    /// The total must count all results, also those behind the page.
    pub(crate) counts: bool,
    /// The caller sorts or groups all results, so their order does not matter even in a cluster.
    pub(crate) takes_any_order: bool,
    /// The statistics of the whole cluster. Without them, the index's own apply.
    pub(crate) statistics: Option<Statistics>,
}

/// One result. It names its key and has copies of its values, so it outlives the index's lock.
#[derive(Debug, Clone)]
pub(crate) struct Hit {
    pub(crate) key: Arc<[u8]>,
    pub(crate) fingerprint: u64,
    /// See [`IndexView::as_of`]. `None` after the hit has left its node.
    pub(crate) as_of: Option<Place>,
    /// The number of the document's last write.
    pub(crate) write: u64,
    pub(crate) score: f64,
    /// One for each of [`Wanted::values`].
    pub(crate) values: Vec<Value>,
    pub(crate) explanation: Option<Box<Explanation>>,
    /// The document's content in the reply to FT.SEARCH.
    pub(crate) content: Option<Box<Content>>,
}
wire_struct!(Hit { key, fingerprint, score, values, explanation, content; as_of, write });

#[derive(Debug, Clone, Default)]
pub(crate) struct Content {
    pub(crate) payload: Option<Vec<u8>>,
    pub(crate) fields: Vec<(Vec<u8>, Value)>,
}
wire_struct!(Content { payload, fields });

/// One result, while the index is locked.
pub(crate) struct Matched<'r> {
    run: &'r Run<'r>,
    found: Match<'r>,
    explanation: Option<Box<Explanation>>,
}

impl Matched<'_> {
    pub(crate) fn key(&self) -> &Arc<[u8]> {
        &self.run.index.contents.details(self.found.id).key
    }

    #[inline]
    pub(crate) fn value(&self, stored: Stored) -> Value {
        let id = self.found.id;
        match stored {
            Stored::Field(at) => self.run.index.contents.columns[at].cell(id).value(),
            Stored::Distance(at) => {
                self.run.distances[at].get(&id).map_or(Value::Missing, |it| Value::Number(*it))
            }
            Stored::Score => Value::Number(self.found.score),
            Stored::ListScore(_) => Value::Missing,
        }
    }

    pub(crate) fn hit(self) -> Hit {
        Hit {
            key: Arc::clone(self.key()),
            fingerprint: self.run.index.contents.details(self.found.id).fingerprint,
            as_of: self.run.index.as_of,
            write: self.found.write,
            score: self.found.score,
            values: self.run.wanted.values.iter().map(|stored| self.value(*stored)).collect(),
            explanation: self.explanation,
            content: None,
        }
    }
}

/// The receiver of the results on the page, in their order. It may end the query.
pub(crate) type Sink<'s> = &'s mut dyn FnMut(Matched<'_>) -> ControlFlow<()>;

#[derive(Debug, Default)]
pub(crate) struct Found {
    /// Number of all results. Without [`Wanted::counts`], it may end at the page.
    pub(crate) total: usize,
    /// The results, if no other sink has taken them.
    pub(crate) hits: Vec<Hit>,
    /// The highest score of all results, by which BM25STD.NORM divides.
    pub(crate) score_max: f64,
    pub(crate) warning: Option<Warning>,
    /// For FT.PROFILE: one for each part.
    pub(crate) profiles: Vec<Profile>,
}
wire_struct!(Found { total, hits, score_max, warning, profiles });

/// The reason why results may be missing. The greater one is shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Warning {
    Expansions,
    Timeout,
}
wire_enum!(Warning { 0 => Expansions, 1 => Timeout });

impl Warning {
    pub(crate) fn text(self) -> &'static str {
        match self {
            Self::Expansions => "Max prefix expansions limit was reached",
            Self::Timeout => "Timeout limit was reached",
        }
    }
}

/// Runs a query. The search for matches ends after `timeout_ms`, unless that is 0.
pub(crate) fn run(
    index: IndexView<'_>,
    query: &Query,
    wanted: &Wanted,
    timeout_ms: u64,
    timer: &Timer<'_>,
    profile: Option<&mut Profile>,
    sink: Sink<'_>,
) -> Found {
    let began_ns = timer.measures.then(timer.clock);
    let deadline = (timeout_ms > 0).then(|| Deadline::after_ms(timeout_ms));
    let own = || Cow::Owned(Statistics::count(index, query, wanted.limits).finish(wanted.limits));
    let statistics = &*wanted.statistics.as_ref().map_or_else(own, Cow::Borrowed);
    let mut planner = Planner::new(index, query, wanted, statistics);
    let mut root = planner.plan(&query.root, 0, usize::MAX);
    let mut run = Run {
        index,
        query,
        wanted,
        statistics,
        timer,
        distances: planner.distances,
        score_max: 0.0,
    };
    let (total, ranked) = match &query.knn {
        Some((count, near)) => run.nearest(&mut root, *count, near),
        None => run.search(&mut root, sink),
    };
    // The deadline ends here, so that the matches found so far are still returned.
    let is_late = deadline.is_some_and(Deadline::end);
    if let (Some(profile), Some(began_ns)) = (profile, began_ns) {
        let filter = (root.id != 0 || query.knn.is_none()).then(|| Part::of(&root));
        let time_ns = (timer.clock)() - began_ns;
        profile.root =
            if query.knn.is_some() { Some(Part::nearest(total, time_ns, filter)) } else { filter };
    }

    let page = ranked.get(wanted.page.skipped..).unwrap_or_default();
    let mut explanations = if wanted.explains { run.explain(page) } else { HashMap::new() };
    for found in page.iter().take_while(|_| token::should_continue(1 + wanted.values.len())) {
        let explanation =
            wanted.explains.then(|| explanations.remove(&found.id).unwrap_or_default());
        if sink(Matched { run: &run, found: *found, explanation }).is_break() {
            break;
        }
    }
    let warning = if is_late {
        Some(Warning::Timeout)
    } else {
        statistics.is_cut_short.then_some(Warning::Expansions)
    };
    Found { total, score_max: run.score_max, warning, ..Found::default() }
}

struct Run<'a> {
    index: IndexView<'a>,
    query: &'a Query,
    wanted: &'a Wanted,
    statistics: &'a Statistics,
    timer: &'a Timer<'a>,
    /// For each name that the query yields, the distance of each document.
    distances: Vec<HashMap<DocId, f64>>,
    score_max: f64,
}

impl<'a> Run<'a> {
    /// Finds the results of a query without KNN. Returns their number, and in order those up to the
    /// page's end that the sink has not taken.
    fn search(&mut self, root: &mut Matcher<'_>, sink: Sink<'_>) -> (usize, Vec<Match<'a>>) {
        let Wanted { scorer, order, page, counts, explains, .. } = *self.wanted;
        let known_total = self.known_total(root);
        let may_stop = known_total.is_some() || !counts;
        if may_stop && let Some(first) = self.first_by_number() {
            return (known_total.unwrap_or(first.len()), first);
        }
        let is_large = root.estimate.min(self.index.contents.len()) > ORDERED_MAX;
        // The pages of several parts fit together only in an order that all of them know.
        let needs_names = self.index.is_in_cluster && !self.wanted.takes_any_order;
        let needs_all =
            order.is_some() || needs_names || explains || scorer == Some(Scorer::Bm25Norm);
        if page.end() > 0 && (needs_all || !is_large) {
            return self.rank_all(root);
        }
        let rating = self.rating();
        let mut total = 0;
        self.each_match(root, |root| {
            total += 1;
            if (page.skipped + 1..=page.end()).contains(&total) {
                let found = self.found(root.id, self.score(&rating, root));
                sink(Matched { run: self, found, explanation: None })?;
            }
            if may_stop && total >= page.end() { Break(()) } else { Continue(()) }
        });
        (known_total.unwrap_or(total), Vec::new())
    }

    /// The number of results, if no visit of them is needed for it. A profile shows that visit.
    fn known_total(&self, root: &Matcher<'_>) -> Option<usize> {
        let IndexView { contents, now, .. } = self.index;
        match self.query.root.clause {
            _ if self.timer.measures || self.index.hidden.count > 0 => None,
            Clause::All => Some(contents.len() - contents.expired(now)),
            _ => root.exact_count().filter(|_| !contents.has_expired(now)),
        }
    }

    /// Calls `visit` for each match in the order of the ids, until it breaks or the query stops.
    #[inline]
    fn each_match(
        &self,
        root: &mut Matcher<'_>,
        mut visit: impl FnMut(&Matcher<'_>) -> ControlFlow<()>,
    ) {
        let are_all_live = self.index.are_all_live();
        while root.seek(root.id + 1, self.timer) != END && token::should_continue(1) {
            if (are_all_live || self.index.is_live(root.id)) && visit(root).is_break() {
                return;
            }
        }
    }

    fn rating(&self) -> Option<Rating<'a>> {
        let contents = self.index.contents;
        let average_len = self.statistics.average_len();
        Some(Rating {
            scorer: self.wanted.scorer?,
            contents,
            average_len,
            compat: self.wanted.compat,
            frequency_cap: if self.index.schema.options.contains(&"NOFREQS") {
                1
            } else {
                u32::MAX
            },
            payload: &self.wanted.payload,
        })
    }

    #[inline]
    fn score(&self, rating: &Option<Rating<'_>>, root: &Matcher<'_>) -> f64 {
        rating.as_ref().map_or(0.0, |rating| rating.score(root, &mut ()))
    }

    /// A match with the value that it is sorted by.
    #[inline]
    fn found(&self, id: DocId, score: f64) -> Match<'a> {
        let contents = self.index.contents;
        let number = |x: Option<f64>| x.map_or(SortKey::Absent, SortKey::Number);
        let key = match self.wanted.order {
            None | Some((Stored::ListScore(_), _)) => SortKey::Absent,
            Some((Stored::Score, _)) => SortKey::Number(score),
            Some((Stored::Distance(at), _)) => number(self.distances[at].get(&id).copied()),
            Some((Stored::Field(at), _)) => match contents.columns[at].cell(id) {
                Cell::Text(Some(text)) => SortKey::Text(text),
                cell => number(cell.sorted_number()),
            },
        };
        Match { id, write: self.index.write_of(id), score, key }
    }

    fn best(&self) -> Best<'a> {
        let is_descending = self.wanted.order.is_some_and(|(_, is_descending)| is_descending);
        Best::new(self.index.contents, self.wanted.page.end(), is_descending)
    }

    fn rank_all(&mut self, root: &mut Matcher<'_>) -> (usize, Vec<Match<'a>>) {
        let rating = self.rating();
        let mut best = self.best();
        let mut total = 0;
        let mut score_max = 0.0;
        self.each_match(root, |root| {
            let score = self.score(&rating, root);
            score_max = score.max(score_max);
            total += 1;
            best.add(self.found(root.id, score));
            Continue(())
        });
        self.score_max = score_max;
        (total, best.into_sorted())
    }

    /// The results up to the page's end, read from the tree of the NUMERIC field that they are sorted
    /// by. `None` unless the query is `*`, and enough documents have that field.
    fn first_by_number(&self) -> Option<Vec<Match<'a>>> {
        let (Stored::Field(at), is_descending) = self.wanted.order? else { return None };
        let is_plain =
            matches!(self.query.root.clause, Clause::All) && self.wanted.scorer.is_none();
        if !is_plain || self.timer.measures || self.index.schema.fields[at].kind != Kind::Numeric {
            return None;
        }

        let column = &self.index.contents.columns[at];
        let mut numbers = column.numbers(0..=u64::MAX);
        let mut best = self.best();
        let mut count = 0;
        let mut previous = None;
        loop {
            let (key, id) = if is_descending { numbers.next_back() } else { numbers.next() }?;
            // Equal numbers are ordered by their writes, so all of them are candidates.
            if count >= self.wanted.page.end() && previous != Some(key)
                || !token::should_continue(5)
            {
                return Some(best.into_sorted());
            }
            previous = Some(key);
            // A document with several numbers sorts by its first.
            if column.cell(id).sorted_number().map(ordered) == Some(key) && self.index.is_live(id) {
                best.add(self.found(id, 0.0));
                count += 1;
            }
        }
    }

    /// Finds the results of a KNN query. Returns their number, and those up to the page's end.
    fn nearest(
        &mut self,
        root: &mut Matcher<'_>,
        count: usize,
        near: &Near,
    ) -> (usize, Vec<Match<'a>>) {
        let mut filter = None;
        if !matches!(self.query.root.clause, Clause::All) {
            let filter = filter.insert(Filter::default());
            self.each_match(root, |root| {
                filter.push(root.id);
                Continue(())
            });
        }

        let nearest = self.index.nearest(count, near, filter.as_ref());
        let mut scores = HashMap::new();
        if filter.is_some()
            && let Some(rating) = self.rating()
        {
            // Only these few need a score.
            let ids = nearest.iter().map(|(id, _)| *id).collect();
            self.match_again(ids, |root| {
                scores.insert(root.id, rating.score(root, &mut ()));
            });
        }
        if let Some(at) = near.yields {
            self.distances[at] = nearest.iter().copied().collect();
        }

        let mut best = self.best();
        for (id, _) in &nearest {
            best.add(self.found(*id, scores.get(id).copied().unwrap_or(0.0)));
        }
        self.score_max = scores.into_values().fold(0.0, f64::max);
        (nearest.len(), best.into_sorted())
    }

    /// The explanations of the scores of some results.
    fn explain(&self, page: &[Match<'_>]) -> HashMap<DocId, Box<Explanation>> {
        let mut all = HashMap::<DocId, Box<Explanation>>::new();
        if let Some(rating) = self.rating() {
            self.match_again(page.iter().map(|found| found.id).collect(), |root| {
                rating.score(root, &mut **all.entry(root.id).or_default());
            });
        }
        all
    }

    /// Calls `visit` with new cursors at each of some matches.
    fn match_again(&self, mut ids: Vec<DocId>, mut visit: impl FnMut(&Matcher<'_>)) {
        // A matcher only moves forward.
        ids.sort_unstable();
        let mut root = Planner::new(self.index, self.query, self.wanted, self.statistics).plan(
            &self.query.root,
            0,
            ids.len(),
        );
        for id in ids {
            if root.probe(id, self.timer) == id {
                visit(&root);
            }
        }
    }
}
