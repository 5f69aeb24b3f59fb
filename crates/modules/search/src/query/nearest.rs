//! KNN queries: the documents whose vectors are nearest, among all or among the matches of a filter.

use std::collections::HashMap;

use ochre_base::token;
use ochre_vector::index::NodeId;

use super::Near;
use super::rank::{Best, Match, SortKey};
use super::run::IndexView;
use crate::column::Column;
use crate::contents::DocId;
use crate::schema::{Kind, Vector};

/// The distances that a walk computes for each node that it opens, weighed by their cost: its vectors
/// are further apart in memory than those of a scan.
const OPENING_COST: usize = 32;

/// A set of documents, one bit each.
#[derive(Debug, Default)]
pub(super) struct Filter {
    words: Vec<u64>,
    len: usize,
}

impl Filter {
    /// Adds a document. Ids must ascend.
    #[inline]
    pub(super) fn push(&mut self, id: DocId) {
        self.words.resize(id as usize / 64 + 1, 0);
        self.words[id as usize / 64] |= 1 << (id % 64);
        self.len += 1;
    }

    fn contains(&self, id: DocId) -> bool {
        self.words.get(id as usize / 64).is_some_and(|word| word >> (id % 64) & 1 != 0)
    }

    fn iter(&self) -> impl Iterator<Item = DocId> {
        (0..).zip(&self.words).flat_map(|(at, word)| {
            let rests =
                std::iter::successors(Some(*word), |rest| Some(rest & rest.wrapping_sub(1)));
            rests.take_while(|rest| *rest != 0).map(move |rest| at * 64 + rest.trailing_zeros())
        })
    }
}

impl<'a> IndexView<'a> {
    /// The column and the definition of a clause's field.
    fn vector_field(self, near: &Near) -> Option<(&'a Column, Vector)> {
        match self.schema.fields[near.field?].kind {
            Kind::Vector(vector) => Some((&self.contents.columns[near.field?], vector)),
            _ => None,
        }
    }

    /// The documents with a vector within `radius`, each with its least distance.
    pub(super) fn within(self, radius: f64, near: &Near) -> HashMap<DocId, f64> {
        let Some((column, field)) = self.vector_field(near) else { return HashMap::new() };
        let Some(vectors) = column.vectors.as_ref().filter(|_| token::poll().is_ok()) else {
            return HashMap::new();
        };
        let epsilon = near.epsilon.unwrap_or(field.epsilon);
        by_document(column, vectors.within(&vectors.query(&near.blob), radius, epsilon))
    }

    /// The `count` nearest documents among those of `filter`, or among all. Each has its distance.
    pub(super) fn nearest(
        self,
        count: usize,
        near: &Near,
        filter: Option<&Filter>,
    ) -> Vec<(DocId, f64)> {
        let Some((column, field)) = self.vector_field(near) else { return Vec::new() };
        let Some(vectors) = &column.vectors else { return Vec::new() };
        let query = vectors.query(&near.blob);
        let count = count.min(vectors.len());
        let ef = near.ef_runtime.unwrap_or(field.ef_runtime);
        let mut best = Best::new(self.contents, count, false);
        let mut add = |id, distance| {
            let write = self.write_of(id);
            best.add(Match { id, write, score: distance, key: SortKey::Number(distance) });
        };

        // A walk opens `ef` nodes at least, and enough to meet `count` that pass the filter.
        let is_cheap = |filter: &Filter| {
            let opened = ef.max(count.saturating_mul(vectors.len()) / filter.len.max(1));
            filter.len <= opened.saturating_mul(OPENING_COST)
        };
        if let Some(filter) =
            filter.filter(|it| near.is_exact || field.graph.is_none() || is_cheap(it))
        {
            for id in filter.iter() {
                let distances =
                    column.cell(id).nodes().iter().map(|it| vectors.distance(&query, *it));
                distances.reduce(f64::min).into_iter().for_each(|distance| add(id, distance));
            }
        } else {
            let accepts = |node: NodeId| {
                let id = column.owners[node as usize];
                filter.map_or_else(|| self.is_live(id), |filter| filter.contains(id))
            };
            // A document may have several vectors.
            let mut found = HashMap::new();
            let mut nodes_wanted = count;
            let mut has_more = true;
            while has_more && found.len() < count {
                let nodes = vectors.nearest(&query, nodes_wanted, ef, &accepts);
                has_more = nodes.len() == nodes_wanted;
                found = by_document(column, nodes);
                nodes_wanted *= 2;
            }
            found.into_iter().for_each(|(id, distance)| add(id, distance));
        }
        best.into_sorted().iter().map(|found| (found.id, found.score)).collect()
    }
}

/// The least distance of each document that owns one of these nodes.
fn by_document(column: &Column, nodes: Vec<(NodeId, f64)>) -> HashMap<DocId, f64> {
    let mut least = HashMap::with_capacity(nodes.len());
    for (node, distance) in nodes {
        let known = least.entry(column.owners[node as usize]).or_insert(distance);
        *known = distance.min(*known);
    }
    least
}
