//! The nodes of a vector set in the order of their names, for lookups and VRANGE.
//!
//! The order is a list of copy-on-write leaves of node ids. The names stay with the elements, so
//! each function takes a comparison. A lookup is two binary searches, and an edit copies one leaf.
//!
//! Invariant: no leaf is empty or longer than `LEAF_MAX`.

use std::sync::Arc;

use crate::index::NodeId;
use crate::pages::{arc_bytes, vec_bytes};

/// Maximum number of ids in a leaf. With its reference counts, a full leaf takes 2 KB.
const LEAF_MAX: usize = if cfg!(test) { 6 } else { 508 };

/// A position in the name order. It is valid until the next insertion or removal.
#[derive(Debug, Clone, Copy)]
pub(super) struct Position {
    leaf: usize,
    at: usize,
}

/// A sorted sequence of nodes.
#[derive(Debug, Clone, Default)]
pub(super) struct NameOrder {
    leaves: Vec<Arc<[NodeId]>>,
    /// Heap bytes of all leaves.
    leaf_bytes: usize,
}

impl NameOrder {
    /// The position of the first node that is not `before`, or the end.
    pub(super) fn seek(&self, before: impl Fn(NodeId) -> bool) -> Position {
        let but_last = &self.leaves[..self.leaves.len().saturating_sub(1)];
        let leaf = but_last.partition_point(|leaf| before(leaf[leaf.len() - 1]));
        let at = self.leaves.get(leaf).map_or(0, |ids| ids.partition_point(|node| before(*node)));
        Position { leaf, at }
    }

    /// The nodes from a position on.
    pub(super) fn iter_from(&self, from: Position) -> impl Iterator<Item = NodeId> {
        self.leaves[from.leaf..].iter().flat_map(|leaf| leaf.iter()).skip(from.at).copied()
    }

    /// Inserts a node before a position.
    pub(super) fn insert(&mut self, position: Position, node: NodeId) {
        self.edit(position.leaf, |ids| ids.insert(position.at, node));
    }

    /// Removes the node at a position.
    pub(super) fn remove(&mut self, position: Position) {
        self.edit(position.leaf, |ids| _ = ids.remove(position.at));
    }

    /// Gives the node at a position another id.
    pub(super) fn renumber(&mut self, position: Position, node: NodeId) {
        Arc::make_mut(&mut self.leaves[position.leaf])[position.at] = node;
    }

    /// Heap bytes held. O(1).
    pub(super) fn heap_bytes(&self) -> usize {
        vec_bytes(&self.leaves) + self.leaf_bytes
    }

    /// Replaces a leaf by as many leaves as its changed content needs: none, one or two.
    fn edit(&mut self, leaf: usize, change: impl FnOnce(&mut Vec<NodeId>)) {
        let old = leaf..self.leaves.len().min(leaf + 1);
        let mut ids = self.leaves[old.clone()].concat();
        change(&mut ids);
        let size = if ids.len() > LEAF_MAX { ids.len().div_ceil(2) } else { LEAF_MAX };
        debug_assert!((1..=LEAF_MAX).contains(&size));
        let new: Vec<Arc<[NodeId]>> = ids.chunks(size).map(Arc::from).collect();
        self.leaf_bytes += new.iter().map(arc_bytes).sum::<usize>();
        self.leaf_bytes -= self.leaves.splice(old, new).map(|leaf| arc_bytes(&leaf)).sum::<usize>();
    }
}
