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
use super::statistics::{Counted, Statistics, leaves};
use super::{Clause, Node, Query, profile};
use crate::column::{Cell, ordered};
use crate::contents::DocId;
use crate::dictionary::Dictionary;
use crate::schema::FieldMask;

/// A range that matches more than 1/`SCAN_SHARE` of the documents is found by a scan of its column.
const SCAN_SHARE: usize = 16;
/// So many documents are always listed.
const LISTED_MIN: usize = 64;
/// A little less than the length of one degree of latitude, in meters.
const DEGREE: f64 = 111_000.0;

pub(super) struct Planner<'a> {
    index: IndexView<'a>,
    wanted: &'a Wanted,
    /// For each name that the query yields, the distance of each document.
    pub(super) distances: Vec<HashMap<DocId, f64>>,
    statistics: &'a Statistics,
}

impl<'a> Planner<'a> {
    pub(super) fn new(
        index: IndexView<'a>,
        query: &Query,
        wanted: &'a Wanted,
        statistics: &'a Statistics,
    ) -> Self {
        let distances = vec![HashMap::new(); query.yields.len()];
        Self { index, wanted, distances, statistics }
    }

    /// The cursors for a node whose first leaf has the number `leaf`. They will be asked about `probes`
    /// ids at most.
    pub(super) fn plan(&mut self, node: &'a Node, leaf: usize, probes: usize) -> Matcher<'a> {
        let contents = self.index.contents;
        let count = contents.len();
        let end = count as DocId + 1;
        let terms = |dictionary: &'a Dictionary, fields| {
            let planner = &*self;
            self.statistics
                .terms_of(node, leaf)
                .iter()
                .map(move |it| planner.term(dictionary, it, fields))
        };

        let mut matcher = match &node.clause {
            Clause::Term { fields, .. } => {
                terms(&contents.words, *fields).next().unwrap_or_else(nothing)
            }
            Clause::Words(_, fields) => any(terms(&contents.words, *fields).collect(), true),
            Clause::Tags(field, _) => {
                let tags = contents.columns[*field].tags.iter();
                union(tags.flat_map(|tags| terms(tags, FieldMask::MAX)).collect())
            }
            Clause::Or(children) => {
                let children =
                    numbered(children, leaf).map(|(it, leaf)| self.plan(it, leaf, usize::MAX));
                union(children.filter(|child| child.bound > 0).collect())
            }
            Clause::And(children, _) if children.len() == 1 => {
                self.plan(&children[0], leaf, probes)
            }
            Clause::And(children, window) => {
                let mut children = self.plan_all(children, leaf);
                let estimate = children.iter().map(|child| child.estimate).min().unwrap_or(0);
                let bound = children.iter().map(|child| child.bound).min().unwrap_or(0);
                // The rarest child leads, unless the words must keep their order.
                if !window.in_order {
                    children.sort_by_key(|child| child.bound);
                }
                Matcher { bound, ..Matcher::new(Kind::And(children, *window), estimate) }
            }
            Clause::Not(child) => {
                Matcher::new(Kind::Not(Box::new(self.plan(child, leaf, probes)), end), count)
            }
            Clause::Optional(child) => {
                Matcher::new(Kind::Optional(Box::new(self.plan(child, leaf, probes)), end), count)
            }
            condition => self.condition(condition, probes),
        };

        matcher.weight *= node.weight;
        if matcher.name.is_empty() {
            matcher.name = profile::name(&node.clause);
        }
        matcher
    }

    /// The cursor for a clause without words, tags or children.
    fn condition(&mut self, clause: &'a Clause, probes: usize) -> Matcher<'a> {
        let contents = self.index.contents;
        let count = contents.len();
        let end = count as DocId + 1;

        match clause {
            Clause::All => Matcher::new(Kind::All(end), count),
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
            _ => nothing(),
        }
    }

    /// The cursors for the children of an intersection, in their order. Those that know their size
    /// are planned first.
    fn plan_all(&mut self, children: &'a [Node], leaf: usize) -> Vec<Matcher<'a>> {
        let mut order = Vec::from_iter(numbered(children, leaf).enumerate());
        order.sort_by_key(|(_, (child, _))| !knows_size(child));
        let mut probes = usize::MAX;
        let mut planned = Vec::with_capacity(children.len());
        for (at, (child, leaf)) in order {
            let matcher = self.plan(child, leaf, probes);
            probes = probes.min(matcher.estimate);
            planned.push((at, matcher));
        }
        planned.sort_by_key(|(at, _)| *at);
        planned.into_iter().map(|(_, matcher)| matcher).collect()
    }

    fn term(
        &self,
        dictionary: &'a Dictionary,
        counted: &Counted,
        fields: FieldMask,
    ) -> Matcher<'a> {
        let bound = counted.documents;
        let Some(term) = dictionary.get(&counted.text) else {
            return Matcher { bound, ..nothing() };
        };

        let idf = self.wanted.scorer.map_or(0.0, |it| it.idf(self.statistics.documents, bound));
        let fields = self.index.contents.restriction(fields);
        let kind = Kind::Term { text: &term.text, reader: term.postings.reader(), fields, idf };
        Matcher { bound, ..Matcher::new(kind, term.postings.len()) }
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

/// Each child with the number of its first leaf.
fn numbered(children: &[Node], mut next: usize) -> impl Iterator<Item = (&Node, usize)> {
    children.iter().map(move |child| {
        let first = next;
        next += leaves(child);
        (child, first)
    })
}

fn nothing<'a>() -> Matcher<'a> {
    Matcher { bound: 0, ..ids(Vec::new(), 0) }
}

fn union(mut children: Vec<Matcher<'_>>) -> Matcher<'_> {
    if children.len() == 1 { children.remove(0) } else { any(children, false) }
}

fn ids<'a>(mut ids: Vec<DocId>, frequency: u32) -> Matcher<'a> {
    ids.sort_unstable();
    ids.dedup();
    let count = ids.len();
    Matcher::new(Kind::Ids { ids: ids.into_iter().peekable(), frequency }, count)
}

fn any(children: Vec<Matcher<'_>>, counts_first: bool) -> Matcher<'_> {
    let estimate = children.iter().map(|child| child.estimate).sum();
    let bound = children.iter().map(|child| child.bound).fold(0, usize::saturating_add);
    Matcher { bound, ..Matcher::new(Kind::Or(Union::new(children, counts_first)), estimate) }
}
