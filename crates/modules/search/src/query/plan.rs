//! Turns a query into cursors over one index.
//!
//! A condition on numbers, places or missing fields has two plans. It lists its documents if they are
//! few, and else tests the ids that it is asked for. In an intersection, "few" means no more than
//! the words and tags beside it have.

use std::collections::HashMap;
use std::ops::Bound::{self, Included, Unbounded};
use std::ops::RangeBounds;

use ochre_base::token;
use ochre_types::geohash;

use super::matcher::{Kind, Matcher, Union};
use super::run::{IndexView, Wanted};
use super::{Clause, Node, Pattern, Query, profile};
use crate::column::{Cell, ordered};
use crate::contents::DocId;
use crate::dictionary::{Dictionary, Term};
use crate::fuzzy::Distance;
use crate::schema::FieldMask;
use crate::text;

/// A range that matches more than 1/`SCAN_SHARE` of the documents is found by a scan of its column.
const SCAN_SHARE: usize = 16;
/// So many documents are always listed.
const LISTED_MIN: usize = 64;
/// A little less than the length of one degree of latitude, in meters.
const DEGREE: f64 = 111_000.0;
/// Maximum number of terms and tags that one query reads.
const READERS_MAX: usize = 100_000;

pub(super) struct Planner<'a> {
    index: IndexView<'a>,
    wanted: &'a Wanted,
    /// For each name that the query yields, the distance of each document.
    pub(super) distances: Vec<HashMap<DocId, f64>>,
    /// A pattern fits more words than a query may use.
    pub(super) is_cut_short: bool,
    readers: usize,
}

impl<'a> Planner<'a> {
    pub(super) fn new(index: IndexView<'a>, query: &Query, wanted: &'a Wanted) -> Self {
        let distances = vec![HashMap::new(); query.yields.len()];
        Self { index, wanted, distances, is_cut_short: false, readers: 0 }
    }

    /// The cursors for a node. They will be asked about `probes` ids at most.
    pub(super) fn plan(&mut self, node: &'a Node, probes: usize) -> Matcher<'a> {
        let contents = self.index.contents;
        let count = contents.len();
        let end = count as DocId + 1;
        let mut matcher = match &node.clause {
            Clause::Nothing => ids(Vec::new(), 0),
            Clause::All => Matcher::new(Kind::All(end), count),
            Clause::Term { text, fields, .. } => match contents.words.get(text) {
                Some(term) => self.term(term, *fields),
                None => ids(Vec::new(), 0),
            },
            Clause::Words(pattern, fields) => {
                // A fuzzy word also finds its stem, which is one character away.
                let accepts: fn(&[u8]) -> bool = match pattern {
                    Pattern::Fuzzy(..) => {
                        |term| text::is_word(term) || term.first() == Some(&text::STEM)
                    }
                    _ => text::is_word,
                };
                let mut found = Vec::new();
                self.expand(&contents.words, pattern, *fields, accepts, &mut found);
                any(found, true)
            }
            Clause::Tags(field, patterns) => {
                let mut found = Vec::new();
                if let Some(tags) = &contents.columns[*field].tags {
                    for pattern in patterns.iter().take_while(|_| token::should_continue(10)) {
                        self.expand(tags, pattern, FieldMask::MAX, |_| true, &mut found);
                    }
                }
                if found.len() == 1 { found.remove(0) } else { any(found, false) }
            }
            Clause::Or(children) => {
                let mut children =
                    Vec::from_iter(children.iter().map(|it| self.plan(it, usize::MAX)));
                children.retain(|child| child.estimate > 0);
                if children.len() == 1 { children.remove(0) } else { any(children, false) }
            }
            Clause::And(children, _) if children.len() == 1 => self.plan(&children[0], probes),
            Clause::And(children, window) => {
                let mut children = self.plan_all(children);
                let estimate = children.iter().map(|child| child.estimate).min().unwrap_or(0);
                // The rarest child leads, unless the words must keep their order.
                if !window.in_order {
                    children.sort_by_key(|child| child.estimate);
                }
                Matcher::new(Kind::And(children, *window), estimate)
            }
            Clause::Not(child) => {
                Matcher::new(Kind::Not(Box::new(self.plan(child, probes)), end), count)
            }
            Clause::Optional(child) => {
                Matcher::new(Kind::Optional(Box::new(self.plan(child, probes)), end), count)
            }
            &Clause::Range(field, low, high) => {
                let column = &contents.columns[field];
                let test =
                    move |id| column.cell(id).numbers().iter().any(|x| (low, high).contains(x));
                self.list_or_test(self.between(field, low, high), probes, test)
            }
            &Clause::Circle { field, center, meters } => {
                // Points are indexed by latitude, so the candidates are a band around the globe.
                let south = Included(center.latitude - meters / DEGREE);
                let north = Included(center.latitude + meters / DEGREE);
                let is_near =
                    move |at: &geohash::Position| geohash::distance(center, *at) <= meters;
                let column = &contents.columns[field];
                let test = move |id| column.cell(id).points().iter().any(is_near);
                self.list_or_test(self.between(field, south, north), probes, test)
            }
            Clause::Shape(field, relation, other) => {
                let column = &contents.columns[*field];
                let test =
                    move |id| matches!(column.cell(id), Cell::Shape(it) if it.is(*relation, other));
                Matcher::new(Kind::Scan { test: Box::new(test), end }, count)
            }
            &Clause::Missing(field) => {
                let column = &contents.columns[field];
                let test = move |id| matches!(column.cell(id), Cell::Missing);
                self.list_or_test(column.missing.iter().flatten().copied(), probes, test)
            }
            Clause::Within(radius, near) => {
                let distances = self.index.within(*radius, near);
                let found = distances.keys().copied().collect();
                if let Some(at) = near.yields {
                    self.distances[at] = distances;
                }
                ids(found, 0)
            }
            Clause::Keys(keys) => {
                ids(keys.iter().filter_map(|key| contents.id_of(key)).collect(), 0)
            }
        };

        matcher.weight *= node.weight;
        if matcher.name.is_empty() {
            matcher.name = profile::name(&node.clause);
        }
        matcher
    }

    /// The cursors for the children of an intersection, in their order. Those that know their size
    /// are planned first.
    fn plan_all(&mut self, children: &'a [Node]) -> Vec<Matcher<'a>> {
        let mut order = Vec::from_iter(children.iter().enumerate());
        order.sort_by_key(|(_, child)| !knows_size(child));
        let mut probes = usize::MAX;
        let mut planned = Vec::with_capacity(children.len());
        for (at, child) in order {
            let matcher = self.plan(child, probes);
            probes = probes.min(matcher.estimate);
            planned.push((at, matcher));
        }
        planned.sort_by_key(|(at, _)| *at);
        planned.into_iter().map(|(_, matcher)| matcher).collect()
    }

    fn term(&self, term: &'a Term, fields: FieldMask) -> Matcher<'a> {
        let contents = self.index.contents;
        let count = term.postings.len();
        let idf = self.wanted.scorer.map_or(0.0, |it| it.idf(contents.len(), count));
        let fields = (contents.text_fields & !fields != 0 || fields == 0).then_some(fields);
        Matcher::new(
            Kind::Term { text: &term.text, reader: term.postings.reader(), fields, idf },
            count,
        )
    }

    /// Appends the cursors of the terms that fit a pattern and pass the test `accepts`.
    fn expand(
        &mut self,
        dictionary: &'a Dictionary,
        pattern: &Pattern,
        fields: FieldMask,
        accepts: fn(&[u8]) -> bool,
        out: &mut Vec<Matcher<'a>>,
    ) {
        let limits = self.wanted.limits;
        let room = limits.expansions_max.min(READERS_MAX - self.readers);
        let mut keep = |texts: &mut dyn Iterator<Item = &[u8]>| {
            let mut terms =
                texts.filter(|text| accepts(text)).filter_map(|text| dictionary.get(text));
            let before = out.len();
            out.extend(terms.by_ref().take(room).map(|term| self.term(term, fields)));
            self.readers += out.len() - before;
            self.is_cut_short |= terms.next().is_some();
        };

        let mut fits = pattern.tester();
        let around = match pattern {
            Pattern::Exact(text) => return keep(&mut std::iter::once(&text[..])),
            Pattern::Fuzzy(word, max) => {
                let from = |start: &[u8]| dictionary.texts_from(start).map(|text| (text, text));
                let near = Distance::new(word, *max).search(|edits| edits.whole, from);
                return keep(&mut near.map(|(text, _)| text));
            }
            Pattern::Prefix(part) | Pattern::Suffix(part) | Pattern::Infix(part)
                if part.len() < limits.prefix_min =>
            {
                return;
            }
            Pattern::Suffix(part) | Pattern::Infix(part) => dictionary.texts_around(part),
            Pattern::Prefix(_) | Pattern::Wildcard(_) => None,
        };
        if let Some(candidates) = around {
            return keep(&mut candidates.into_iter().filter(|text| fits(text)));
        }

        let head = pattern.head();
        let is_candidate =
            |text: &&[u8]| text.starts_with(head) && token::should_continue(1 + text.len());
        keep(&mut dictionary.texts_from(head).take_while(is_candidate).filter(|text| fits(text)));
    }

    /// The documents with a number or latitude within the bounds, or on them.
    fn between(
        &self,
        field: usize,
        low: Bound<f64>,
        high: Bound<f64>,
    ) -> impl Iterator<Item = DocId> + use<'a> {
        let key = |bound, or| match bound {
            Bound::Included(x) | Bound::Excluded(x) => ordered(x),
            Unbounded => or,
        };
        self.index.contents.columns[field]
            .numbers(key(low, 0)..=key(high, u64::MAX))
            .map(|(_, id)| id)
    }

    /// The documents that pass `test`. All of them are among the candidates.
    fn list_or_test(
        &self,
        candidates: impl Iterator<Item = DocId>,
        probes: usize,
        test: impl Fn(DocId) -> bool + 'a,
    ) -> Matcher<'a> {
        let count = self.index.contents.len();
        let mut candidates = candidates.take_while(|_| token::should_continue(1));
        let few = probes.min(count / SCAN_SHARE) + LISTED_MIN;
        let mut found = Vec::from_iter(candidates.by_ref().take(few));
        if candidates.next().is_some() {
            return Matcher::new(
                Kind::Scan { test: Box::new(test), end: count as DocId + 1 },
                count,
            );
        }
        found.retain(|id| test(*id));
        ids(found, 1)
    }
}

/// Whether the size of a node's result is known without reading any of it.
fn knows_size(node: &Node) -> bool {
    match &node.clause {
        Clause::Nothing | Clause::Term { .. } | Clause::Words(..) | Clause::Tags(..) => true,
        Clause::Keys(_) => true,
        Clause::And(children, _) => children.iter().any(knows_size),
        Clause::Or(children) => children.iter().all(knows_size),
        _ => false,
    }
}

fn ids<'a>(mut ids: Vec<DocId>, frequency: u32) -> Matcher<'a> {
    ids.sort_unstable();
    ids.dedup();
    let count = ids.len();
    Matcher::new(Kind::Ids { ids: ids.into_iter().peekable(), frequency }, count)
}

fn any(children: Vec<Matcher<'_>>, counts_first: bool) -> Matcher<'_> {
    let estimate = children.iter().map(|child| child.estimate).sum();
    Matcher::new(Kind::Or(Union::new(children, counts_first)), estimate)
}
