//! Runs a query on an index, under its read lock: finds the matches, and keeps the best.
//!
//! The result names keys and has copies of values. So it stays valid after the lock is released.
//! Equal results are in the order of their last writes, and then of their names.

use std::cmp::Ordering;
use std::collections::HashMap;
use std::sync::Arc;

use ochre_base::clock::{Millis, has_expired};
use ochre_base::token::{self, Deadline};

use super::matcher::{Matcher, Timer};
use super::plan::Planner;
use super::profile::{Part, Profile};
use super::score::{Explanation, Rating, Scorer};
use super::{Clause, Near, Query};
use crate::contents::{Contents, Doc, DocId, END};
use crate::schema::Schema;
use crate::value::Value;

/// A KNN query computes all distances if its filter leaves at most this many documents, or at most
/// one in [`EXACT_SHARE`]. A walk of the graph would pass more nodes than that.
const EXACT_COUNT: usize = 1000;
const EXACT_SHARE: usize = 20;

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
}

/// An index as one query sees it.
#[derive(Clone, Copy)]
pub(crate) struct IndexView<'a> {
    pub(crate) schema: &'a Schema,
    pub(crate) contents: &'a Contents,
    /// Documents that have expired by this time are left out.
    pub(crate) now: Millis,
}

/// The scores, values, order and page that the caller needs of a query's results.
#[derive(Debug)]
pub(crate) struct Wanted {
    /// The scoring function. `None` leaves all scores 0.
    pub(crate) scorer: Option<Scorer>,
    pub(crate) explains: bool,
    pub(crate) payload: Vec<u8>,
    pub(crate) limits: Limits,
    pub(crate) values: Vec<Stored>,
    /// The value to sort by, with `true` for descending order.
    pub(crate) order: Option<(Stored, bool)>,
    pub(crate) page: Page,
}

/// One result.
#[derive(Debug)]
pub(crate) struct Hit {
    pub(crate) key: Arc<[u8]>,
    pub(crate) fingerprint: u64,
    /// The number of the document's last write.
    pub(crate) write: u64,
    pub(crate) score: f64,
    /// One for each of [`Wanted::values`].
    pub(crate) values: Vec<Value>,
    pub(crate) explanation: Option<Box<Explanation>>,
}

#[derive(Debug)]
pub(crate) struct Found {
    /// Number of all results.
    pub(crate) total: usize,
    pub(crate) hits: Vec<Hit>,
    /// The reason why results may be missing.
    pub(crate) warning: Option<&'static str>,
}

pub(crate) const TIMED_OUT: &str = "Timeout limit was reached";

/// A match, with the value that it is sorted by.
struct Match {
    id: DocId,
    write: u64,
    score: f64,
    order: Value,
}

/// Runs a query. The search for matches ends after `timeout_ms`, unless that is 0.
pub(crate) fn run(
    index: IndexView<'_>,
    query: &Query,
    wanted: &Wanted,
    timeout_ms: u64,
    timer: &Timer<'_>,
    profile: Option<&mut Profile>,
) -> Found {
    let IndexView { schema, contents, now } = index;
    let scorer = wanted.scorer;
    let limits = wanted.limits;
    let distances = vec![HashMap::new(); query.yields.len()];
    let planner = Planner {
        schema,
        contents,
        scorer,
        limits,
        timer,
        distances,
        is_cut_short: false,
        readers: 0,
    };
    let mut run = Run { planner, wanted, now, root: None };
    let began_ns = (timer.clock)();
    let deadline = (timeout_ms > 0).then(|| Deadline::after_ms(timeout_ms));
    let mut matches = match &query.knn {
        Some((count, near)) if matches!(query.root.clause, Clause::All) => {
            run.nearest(*count, near, None)
        }
        Some((count, near)) => {
            let all = run.matches(query);
            run.nearest(*count, near, Some(all))
        }
        None => run.matches(query),
    };
    // The deadline ends here, so that the matches found so far are still ranked and returned.
    let is_late = deadline.is_some_and(Deadline::end);
    let total = matches.len();
    if let Some(profile) = profile {
        let time_ns = (timer.clock)() - began_ns;
        let filter = run.root.as_ref().map(Part::of);
        profile.root =
            if query.knn.is_some() { Some(Part::nearest(total, time_ns, filter)) } else { filter };
    }
    run.rank(&mut matches);
    let wanted_matches = matches.iter().take_while(|_| token::goes_on(1 + wanted.values.len()));
    let mut hits = Vec::from_iter(wanted_matches.filter_map(|found| run.hit(found)));
    if wanted.explains {
        run.explain(query, &matches, &mut hits);
    }
    let warning = if is_late {
        Some(TIMED_OUT)
    } else if run.planner.is_cut_short {
        Some("Max prefix expansions limit was reached")
    } else {
        None
    };
    Found { total, hits, warning }
}

struct Run<'a, 't> {
    planner: Planner<'a, 't>,
    wanted: &'a Wanted,
    now: Millis,
    /// The cursors that have found the matches.
    root: Option<Matcher<'a>>,
}

impl<'a> Run<'a, '_> {
    fn live(&self, id: DocId) -> Option<&'a Doc> {
        let is_live = |doc: &&Doc| !doc.version.expiry.is_some_and(|at| has_expired(at, self.now));
        self.planner.contents.doc(id).filter(is_live)
    }

    fn score(&self, root: &Matcher<'_>, doc: &Doc, note: Option<&mut Explanation>) -> f64 {
        let Some(scorer) = self.wanted.scorer else { return 0.0 };
        let contents = self.planner.contents;
        let average_len = contents.total_len as f64 / contents.ids.len() as f64;
        Rating { scorer, doc, average_len, payload: &self.wanted.payload }.score(root, note)
    }

    /// All matches, in the order of their ids.
    fn matches(&mut self, query: &'a Query) -> Vec<Match> {
        let mut root = self.planner.plan(&query.root);
        let timer = self.planner.timer;
        let mut all = Vec::new();
        while root.seek(root.id + 1, timer) != END && token::goes_on(1) {
            if let Some(doc) = self.live(root.id) {
                let score = self.score(&root, doc, None);
                all.push(Match {
                    id: root.id,
                    write: doc.version.write,
                    score,
                    order: Value::Missing,
                });
            }
        }
        if self.wanted.scorer == Some(Scorer::Bm25Norm) {
            // The positive start avoids a division by zero.
            let best = all.iter().map(|found| found.score).fold(f64::MIN_POSITIVE, f64::max);
            for found in &mut all {
                found.score /= best;
            }
        }
        self.root = Some(root);
        all
    }

    /// The `count` documents that are nearest to a vector, among `matches` or among all.
    fn nearest(&mut self, count: usize, near: &Near, matches: Option<Vec<Match>>) -> Vec<Match> {
        let contents = self.planner.contents;
        let Some((field, vector)) = self.planner.vector(near) else { return Vec::new() };
        let column = &contents.columns[field];
        let Some(vectors) = &column.vectors else { return Vec::new() };
        let query = vectors.query(&near.blob);
        let count = count.min(vectors.len());
        let among = |all: &[Match], id| all.binary_search_by_key(&id, |found| found.id).ok();
        let few = EXACT_COUNT.max(vectors.len() / EXACT_SHARE).max(count);
        let mut found = Vec::new();
        if let Some(all) = matches.as_ref().filter(|all| near.is_exact || all.len() <= few) {
            for Match { id, .. } in all {
                let distances = column.cells[*id as usize]
                    .nodes()
                    .iter()
                    .map(|it| vectors.distance(&query, *it));
                found.extend(distances.reduce(f64::min).map(|distance| (*id, distance)));
            }
        } else {
            let accepts = |node| match (column.owners[node as usize], &matches) {
                (id, Some(all)) => among(all, id).is_some(),
                (id, None) => self.live(id).is_some(),
            };
            // A document may have several vectors.
            let mut nodes_wanted = count;
            let mut has_more = true;
            while has_more && found.len() < count {
                let ef = near.ef_runtime.unwrap_or(vector.ef_runtime).max(nodes_wanted);
                let nodes = vectors.nearest(&query, nodes_wanted, ef, &accepts);
                has_more = nodes.len() == nodes_wanted;
                found = Vec::from_iter(self.planner.by_document(field, nodes));
                nodes_wanted *= 2;
            }
        }
        let age = |id| contents.doc(id).map(|doc| (doc.version.write, &doc.key));
        keep_first(&mut found, count, |a, b| {
            a.1.total_cmp(&b.1).then_with(|| age(a.0).cmp(&age(b.0)))
        });
        let score =
            |id| matches.as_ref().and_then(|all| Some(all[among(all, id)?].score)).unwrap_or(0.0);
        let kept = found.iter().map(|(id, _)| Match {
            id: *id,
            write: age(*id).map_or(0, |age| age.0),
            score: score(*id),
            order: Value::Missing,
        });
        let kept = kept.collect();
        if let Some(at) = near.yields {
            self.planner.distances[at] = found.into_iter().collect();
        }
        kept
    }

    fn value(&self, stored: Stored, found: &Match) -> Value {
        match stored {
            Stored::Field(at) => self.planner.contents.columns[at].cells[found.id as usize].value(),
            Stored::Distance(at) => self.planner.distances[at]
                .get(&found.id)
                .map_or(Value::Missing, |it| Value::Number(*it)),
            Stored::Score => Value::Number(found.score),
            Stored::ListScore(_) => Value::Missing,
        }
    }

    /// Sorts the matches, and keeps the wanted page.
    fn rank(&self, matches: &mut Vec<Match>) {
        let Page { skipped, count } = self.wanted.page;
        let is_descending = self.wanted.order.is_some_and(|(_, is_descending)| is_descending);
        if count > 0
            && let Some((stored, _)) = self.wanted.order
        {
            for found in matches.iter_mut() {
                found.order = self.value(stored, found);
            }
        }
        let key = |found: &Match| self.planner.contents.doc(found.id).map(|doc| &doc.key);
        let end = if count == 0 { 0 } else { skipped.saturating_add(count) };
        keep_first(matches, end, |a, b| {
            let order = a.order.sort_order(&b.order, is_descending);
            order.then(a.write.cmp(&b.write)).then_with(|| key(a).cmp(&key(b)))
        });
        matches.drain(..skipped.min(matches.len()));
    }

    fn hit(&self, found: &Match) -> Option<Hit> {
        let doc = self.planner.contents.doc(found.id)?;
        Some(Hit {
            key: Arc::clone(&doc.key),
            fingerprint: doc.version.fingerprint,
            write: found.write,
            score: found.score,
            values: self.wanted.values.iter().map(|stored| self.value(*stored, found)).collect(),
            explanation: None,
        })
    }

    /// Matches the results once more, to explain their scores.
    fn explain(&mut self, query: &'a Query, matches: &[Match], hits: &mut [Hit]) {
        let mut pairs = Vec::from_iter(matches.iter().map(|found| found.id).zip(hits));
        // A matcher only moves forward.
        pairs.sort_by_key(|(id, _)| *id);
        self.planner.readers = 0;
        let mut root = self.planner.plan(&query.root);
        for (id, hit) in pairs {
            let note = hit.explanation.insert(Box::default());
            if let Some(doc) = self.live(id)
                && root.seek(id, self.planner.timer) == id
            {
                self.score(&root, doc, Some(note));
            }
        }
    }
}

/// Keeps the first `count` items, sorted. No two may be equal. O(n + count log count).
fn keep_first<T>(items: &mut Vec<T>, count: usize, order: impl Fn(&T, &T) -> Ordering) {
    if count < items.len() {
        items.select_nth_unstable_by(count, &order);
        items.truncate(count);
    }
    items.sort_unstable_by(order);
}
