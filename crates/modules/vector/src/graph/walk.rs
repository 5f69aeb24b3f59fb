//! Searches: a greedy descent through the upper levels, then a best-first walk on level 0.
//!
//! A walk keeps two sets. The *beam* has the `ef` nearest nodes, whatever the filter says, and
//! without chained twins. The *results* have the nearest accepted nodes. The walk ends when its
//! nearest open node can improve neither. Its memory is proportional to the nodes that it sees.
//!
//! Equal distances are ordered by the time of discovery, not by id. A graph therefore answers
//! equally after its nodes were renumbered by a save and a load.

use std::cmp::{Ordering, Reverse};
use std::collections::{BinaryHeap, HashSet};
use std::hash::{BuildHasherDefault, Hasher};

use super::Graph;
use crate::index::NodeId;
use crate::store::{Store, ordered};

/// The parameters of a search.
#[derive(Clone, Copy)]
pub(crate) struct Search<'a> {
    /// The distance of a node from the query.
    pub(crate) distance: &'a dyn Fn(NodeId) -> f64,
    /// Whether a node may be a result.
    pub(crate) accepts: &'a dyn Fn(NodeId) -> bool,
    /// The length of the search's candidate list.
    pub(crate) ef: usize,
    /// Maximum number of nodes that the search expands.
    pub(crate) effort: usize,
}

impl Search<'_> {
    /// Offers each accepted node to `results`, without the graph.
    pub(crate) fn scan(&self, nodes: impl Iterator<Item = NodeId>, results: &mut Best) {
        for node in nodes.filter(|node| (self.accepts)(*node)) {
            results.offer(node, self.measure(node));
        }
    }

    fn measure(&self, node: NodeId) -> f64 {
        ordered((self.distance)(node))
    }
}

/// The nearest nodes so far: at most `count`, and none beyond `radius`.
#[derive(Debug, Clone)]
pub(crate) struct Best {
    farthest_first: BinaryHeap<Scored>,
    count: usize,
    radius: f64,
    /// Number of nodes that were admitted.
    admitted: u32,
}

impl Best {
    /// Creates an empty set. It allocates as it grows, so `count` may be huge.
    pub(crate) fn new(count: usize, radius: f64) -> Self {
        Self { farthest_first: BinaryHeap::new(), count, radius, admitted: 0 }
    }

    /// Whether a node at this distance would be kept.
    #[inline]
    pub(crate) fn admits(&self, distance: f64) -> bool {
        distance <= self.radius
            && (self.farthest_first.len() < self.count
                || self.farthest_first.peek().is_some_and(|worst| distance < worst.distance))
    }

    /// The nodes and their distances, nearest first. A distance that is not finite is infinity.
    pub(crate) fn into_sorted(self) -> Vec<(NodeId, f64)> {
        self.farthest_first.into_sorted_vec().iter().map(|s| (s.node, s.distance)).collect()
    }

    /// Keeps a node if it is admitted. Returns whether it is.
    fn offer(&mut self, node: NodeId, distance: f64) -> bool {
        if !self.admits(distance) {
            return false;
        }
        if self.farthest_first.len() == self.count {
            self.farthest_first.pop();
        }
        self.farthest_first.push(Scored { distance, order: self.admitted, node });
        self.admitted += 1;
        true
    }

    /// Whether the set is full of nodes that are nearer than `distance`.
    fn ends_before(&self, distance: f64) -> bool {
        self.farthest_first.len() == self.count
            && self.farthest_first.peek().is_none_or(|worst| worst.distance < distance)
    }
}

impl Graph {
    /// Offers the nodes near a query to `results`. Returns false if the search exceeded its
    /// `effort` limit.
    pub(crate) fn search(&self, store: &dyn Store, search: Search<'_>, results: &mut Best) -> bool {
        let start = self.descend(search, 0);
        self.walk(store, search, 0, start.as_slice(), results).is_some()
    }

    /// Moves greedily from the entry through the levels above `level`. Returns where it arrives.
    pub(super) fn descend(&self, search: Search<'_>, level: usize) -> Option<(NodeId, f64)> {
        let mut nearest = (self.entry?, search.measure(self.entry?));
        for above in (level + 1..self.height()).rev() {
            let mut has_moved = true;
            while has_moved {
                has_moved = false;
                for &next in self.links(nearest.0, above) {
                    let distance = search.measure(next);
                    if distance < nearest.1 {
                        nearest = (next, distance);
                        has_moved = true;
                    }
                }
            }
        }
        Some(nearest)
    }

    /// Searches one level from `starts`. Returns the candidate list, or `None` if the search
    /// exceeded its `effort` limit.
    pub(super) fn walk(
        &self,
        store: &dyn Store,
        search: Search<'_>,
        level: usize,
        starts: &[(NodeId, f64)],
        results: &mut Best,
    ) -> Option<Best> {
        let mut beam = Best::new(search.ef.max(1), f64::INFINITY);
        let mut seen =
            Seen::with_capacity_and_hasher(16 * search.ef.clamp(32, 400), Default::default());
        let mut open = BinaryHeap::new();
        for &(node, distance) in starts {
            seen.insert(node);
            beam.offer(node, distance);
            open.push(Reverse(Scored { distance, order: seen.len() as u32, node }));
        }

        let mut effort = search.effort;
        let mut unseen = Vec::new();
        while let Some(Reverse(near)) = open.pop() {
            let is_result = results.admits(near.distance);
            if !is_result && beam.ends_before(near.distance) {
                break;
            }
            effort = effort.checked_sub(1)?;

            // The filter may be slow, so it sees only the nodes that are opened.
            if is_result && (search.accepts)(near.node) {
                results.offer(near.node, near.distance);
            }

            let first_order = seen.len() as u32 + 1;
            unseen.clear();
            unseen.extend(self.links(near.node, level).iter().filter(|node| seen.insert(**node)));
            // Loading the vectors takes longer than the arithmetic, so it begins for all at once.
            store.prefetch(&unseen);
            for (order, &node) in (first_order..).zip(&unseen) {
                let distance = search.measure(node);
                let is_duplicate =
                    distance == near.distance && self.is_chained(store, near.node, node);
                if (!is_duplicate && beam.offer(node, distance)) || results.admits(distance) {
                    open.push(Reverse(Scored { distance, order, node }));
                }
            }
        }
        Some(beam)
    }
}

/// A node, ordered by distance and then by `order`.
#[derive(Debug, Clone, Copy)]
struct Scored {
    distance: f64,
    order: u32,
    node: NodeId,
}

impl Ord for Scored {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        self.distance.total_cmp(&other.distance).then(self.order.cmp(&other.order))
    }
}

impl PartialOrd for Scored {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Scored {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Scored {}

type Seen = HashSet<NodeId, BuildHasherDefault<IdHasher>>;

/// Hashes an id with one multiplication. Ids are dense, so few of them can collide.
#[derive(Default)]
struct IdHasher(u64);

impl Hasher for IdHasher {
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.write_u32(u32::from(*byte));
        }
    }

    #[inline]
    fn write_u32(&mut self, id: u32) {
        self.0 = (self.0 ^ u64::from(id)).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    }

    #[inline]
    fn finish(&self) -> u64 {
        self.0 ^ (self.0 >> 32)
    }
}
