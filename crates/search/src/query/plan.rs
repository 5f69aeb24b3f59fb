//! Turns a query into cursors over one index.

use std::collections::HashMap;
use std::ops::Bound::{self, Included, Unbounded};
use std::ops::RangeBounds;

use ochre_base::token;
use ochre_types::geohash;
use ochre_vector::index::NodeId;

use super::matcher::{Kind, Matcher, Timer};
use super::run::Limits;
use super::score::Scorer;
use super::{Clause, Near, Node, Pattern, profile};
use crate::contents::{Cell, Contents, DocId, END, Terms, ordered};
use crate::postings::Postings;
use crate::schema::{self, FieldMask, Schema, Vector};
use crate::text;

/// A range that matches more than 1/`SCAN_SHARE` of the documents is found by a scan of its column.
const SCAN_SHARE: usize = 16;
/// A little less than the length of one degree of latitude, in meters.
const DEGREE: f64 = 111_000.0;
/// Maximum number of terms and tags that one query reads.
const READERS_MAX: usize = 100_000;

pub(super) struct Planner<'a, 't> {
    pub(super) schema: &'a Schema,
    pub(super) contents: &'a Contents,
    pub(super) scorer: Option<Scorer>,
    pub(super) limits: Limits,
    pub(super) timer: &'t Timer<'t>,
    /// For each name that the query yields, the distance of each document.
    pub(super) distances: Vec<HashMap<DocId, f64>>,
    /// A pattern fits more words than a query may use.
    pub(super) is_cut_short: bool,
    pub(super) readers: usize,
}

impl<'a> Planner<'a, '_> {
    pub(super) fn plan(&mut self, node: &'a Node) -> Matcher<'a> {
        let contents = self.contents;
        let end = contents.docs.len() as DocId;
        let count = contents.docs.len();
        let cell = move |field: usize, id: DocId| &contents.columns[field].cells[id as usize];
        let mut matcher = match &node.clause {
            Clause::Nothing => ids(Vec::new(), 0),
            Clause::All => Matcher::new(Kind::All(end), count),
            Clause::Term { text, fields, .. } => match contents.terms.get_key_value(&text[..]) {
                Some((text, postings)) => self.term(text, postings, *fields),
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
                any(self.expand(&contents.terms, pattern, *fields, accepts), true)
            }
            Clause::Tags(field, patterns) => {
                let tags = &contents.columns[*field].tags;
                let mut found = Vec::from_iter(
                    patterns.iter().flat_map(|it| self.expand(tags, it, 1, |_| true)),
                );
                if found.len() == 1 { found.remove(0) } else { any(found, false) }
            }
            Clause::Or(children) => {
                let mut children = Vec::from_iter(children.iter().map(|child| self.plan(child)));
                children.retain(|child| child.estimate > 0);
                if children.len() == 1 { children.remove(0) } else { any(children, false) }
            }
            Clause::And(children, _) if children.len() == 1 => self.plan(&children[0]),
            Clause::And(children, window) => {
                let mut children = Vec::from_iter(children.iter().map(|child| self.plan(child)));
                let estimate = children.iter().map(|child| child.estimate).min().unwrap_or(0);
                // The rarest child leads, unless the words must keep their order.
                if !window.in_order {
                    children.sort_by_key(|child| child.estimate);
                }
                Matcher::new(Kind::And(children, *window), estimate)
            }
            Clause::Not(child) => Matcher::new(Kind::Not(Box::new(self.plan(child)), end), count),
            Clause::Optional(child) => {
                Matcher::new(Kind::Optional(Box::new(self.plan(child)), end), count)
            }
            &Clause::Range(field, low, high) => {
                let test = move |id| cell(field, id).numbers().any(|x| (low, high).contains(&x));
                self.range(field, low, high, test)
            }
            &Clause::Circle { field, center, meters } => {
                // Points are indexed by latitude, so the candidates are a band around the globe.
                let south = Included(center.latitude - meters / DEGREE);
                let north = Included(center.latitude + meters / DEGREE);
                let is_near =
                    move |at: &geohash::Position| geohash::distance(center, *at) <= meters;
                self.range(field, south, north, move |id| {
                    cell(field, id).points().iter().any(is_near)
                })
            }
            Clause::Shape(field, relation, other) => {
                let test = move |id| matches!(cell(*field, id), Cell::Shape(it) if it.is(*relation, other));
                Matcher::new(Kind::Scan { test: Box::new(test), end }, count)
            }
            &Clause::Missing(field) => {
                let test = move |id| matches!(cell(field, id), Cell::Missing);
                Matcher::new(Kind::Scan { test: Box::new(test), end }, count)
            }
            Clause::Within(radius, near) => ids(self.within(*radius, near), 0),
            Clause::Keys(keys) => {
                ids(keys.iter().filter_map(|key| contents.ids.get(&key[..]).copied()).collect(), 0)
            }
        };
        matcher.weight *= node.weight;
        if matcher.name.is_empty() {
            matcher.name = profile::name(&node.clause);
        }
        matcher
    }

    fn term(&self, text: &'a [u8], postings: &'a Postings, fields: FieldMask) -> Matcher<'a> {
        let idf = self
            .scorer
            .map_or(0.0, |it| it.idf(self.contents.ids.len(), self.contents.count(postings)));
        Matcher::new(Kind::Term { text, reader: postings.reader(), fields, idf }, postings.len())
    }

    /// The cursors of the terms that fit a pattern and pass the test `accepts`.
    fn expand(
        &mut self,
        terms: &'a Terms,
        pattern: &Pattern,
        fields: FieldMask,
        accepts: fn(&[u8]) -> bool,
    ) -> Vec<Matcher<'a>> {
        let head = pattern.head();
        let mut fits = pattern.tester();
        let looked_at = match pattern {
            Pattern::Exact(_) => 1,
            Pattern::Prefix(it) | Pattern::Suffix(it) | Pattern::Infix(it)
                if it.len() < self.limits.prefix_min =>
            {
                0
            }
            _ => usize::MAX,
        };
        let from = terms.range::<[u8], _>((Included(head), Unbounded)).take(looked_at);
        let candidates =
            from.take_while(|(term, _)| term.starts_with(head) && token::goes_on(1 + term.len()));
        // Terms of dead documents do not count, so that the result does not depend on compaction.
        let is_used =
            |postings: &Postings| postings.iter().any(|(id, _)| self.contents.doc(id).is_some());
        let mut found =
            candidates.filter(|(term, postings)| accepts(term) && fits(term) && is_used(postings));
        let room = self.limits.expansions_max.min(READERS_MAX - self.readers);
        let kept =
            Vec::from_iter(found.by_ref().take(room).map(|(term, it)| self.term(term, it, fields)));
        self.is_cut_short |= found.next().is_some();
        self.readers += kept.len();
        kept
    }

    /// The documents that pass `test`. Each has a number within the bounds.
    fn range(
        &self,
        field: usize,
        low: Bound<f64>,
        high: Bound<f64>,
        test: impl Fn(DocId) -> bool + 'a,
    ) -> Matcher<'a> {
        let number = |bound, or| match bound {
            Bound::Included(x) | Bound::Excluded(x) => ordered(x),
            Unbounded => or,
        };
        let low = number(low, 0);
        let high = number(high, u64::MAX);
        let count = self.contents.docs.len();
        let numbers = self.contents.columns[field].numbers.range((low, 0)..);
        let mut within = numbers.take_while(|(x, _)| (*x, 0) <= (high, END) && token::goes_on(1));
        let mut found =
            Vec::from_iter(within.by_ref().take(count / SCAN_SHARE + 64).map(|(_, id)| *id));
        if within.next().is_some() {
            return Matcher::new(Kind::Scan { test: Box::new(test), end: count as DocId }, count);
        }
        // The tree was read with inclusive bounds, and for a circle by latitude only.
        found.retain(|id| test(*id));
        ids(found, 1)
    }

    /// The definition of a clause's field.
    pub(super) fn vector(&self, near: &Near) -> Option<(usize, Vector)> {
        match self.schema.fields[near.field?].kind {
            schema::Kind::Vector(vector) => Some((near.field?, vector)),
            _ => None,
        }
    }

    /// The least distance of each document that owns one of these nodes.
    pub(super) fn by_document(
        &self,
        field: usize,
        nodes: Vec<(NodeId, f64)>,
    ) -> HashMap<DocId, f64> {
        let mut least = HashMap::new();
        for (node, distance) in nodes {
            let known =
                least.entry(self.contents.columns[field].owners[node as usize]).or_insert(distance);
            *known = distance.min(*known);
        }
        least
    }

    fn within(&mut self, radius: f64, near: &Near) -> Vec<DocId> {
        let Some((field, vector)) = self.vector(near) else { return Vec::new() };
        let Some(vectors) = &self.contents.columns[field].vectors else { return Vec::new() };
        if token::look().is_err() {
            return Vec::new();
        }
        let nodes = vectors.within(
            &vectors.query(&near.blob),
            radius,
            near.epsilon.unwrap_or(vector.epsilon),
        );
        let distances = self.by_document(field, nodes);
        let found = distances.keys().copied().collect();
        if let Some(at) = near.yields {
            self.distances[at] = distances;
        }
        found
    }
}

fn ids<'a>(mut ids: Vec<DocId>, frequency: u32) -> Matcher<'a> {
    ids.sort_unstable();
    let count = ids.len();
    Matcher::new(Kind::Ids { ids: ids.into_iter().peekable(), frequency }, count)
}

fn any(children: Vec<Matcher<'_>>, counts_first: bool) -> Matcher<'_> {
    let estimate = children.iter().map(|child| child.estimate).sum();
    Matcher::new(Kind::Or(children, counts_first), estimate)
}
