//! The HNSW graph behind vector sets and vector fields. It holds links; a `Store` holds the vectors.
//!
//! Source: Malkov and Yashunin, "Efficient and robust approximate nearest neighbor search using
//! Hierarchical Navigable Small World graphs", 2016. This graph departs from it in three ways:
//!
//! - **Links are mutual.** A removal so finds all links to its node, and leaves no tombstone.
//!   Redis also refuses a saved vector set with a one-way link.
//! - **No edit disconnects a level.** A link is dropped only if a detour exists. The limit of links,
//!   `2m` on level 0 and `m` above, yields to this rule.
//! - **Twins form a chain.** Of the nodes with the same vector, one has ordinary links. The others
//!   hang from it in a path on level 0. Thousands of twins so cannot crowd out other candidates.
//!
//! ```text
//! a node's list, in u32   count, links..  for each level, from 0 up; empty outside the graph
//! ```
//!
//! Invariants: no node links to itself, or twice to another on one level. No node has more levels
//! than the entry. No result depends on the numbering of the nodes, but for the choice of a new entry.
//! A loaded graph may be disconnected, so a caller scans if a walk finds too few nodes.

mod insert;
mod remove;
#[cfg(test)]
pub(crate) mod tests;
mod walk;

use ochre_base::memory::occupied;
use ochre_types::defrag::Defrag;

pub(crate) use self::insert::Plan;
pub(crate) use self::walk::{Best, Search};
use crate::index::NodeId;
use crate::pages::{Pages, SMALL_PAGE};
use crate::store::Store;

/// Largest `m` that takes effect. An insertion costs up to O(m²) distances.
const M_MAX: usize = 512;

/// The links of all nodes. A clone shares their pages.
#[derive(Debug, Clone)]
pub(crate) struct Graph {
    lists: Pages<Box<[u32]>>,
    /// Heap bytes of all nodes' link lists.
    list_bytes: usize,
    /// The node where searches start; `None` if no node is in the graph.
    entry: Option<NodeId>,
    /// Maximum number of links that a new node gets on a level: `2..=M_MAX`.
    m: usize,
}

impl Graph {
    /// Creates an empty graph.
    pub(crate) fn new(m: usize) -> Self {
        Self { lists: Pages::new(1, SMALL_PAGE), list_bytes: 0, entry: None, m: m.clamp(2, M_MAX) }
    }

    /// Adds the next node id, outside the graph.
    pub(crate) fn push(&mut self) {
        self.lists.push();
    }

    /// Gives up the id of a node that is outside the graph. The last node takes that id.
    pub(crate) fn swap_remove(&mut self, node: NodeId) {
        let last = self.lists.len() - 1;
        for level in 0..self.level_count(last) {
            for other in self.links(last, level).to_vec() {
                self.edit(other, level, |links| {
                    for link in links.iter_mut().filter(|link| **link == last) {
                        *link = node;
                    }
                });
            }
        }
        self.lists.swap_remove(node);
        if self.entry == Some(last) {
            self.entry = Some(node);
        }
    }

    /// Puts a loaded node into the graph. The caller guarantees the invariants once all are loaded.
    /// The first node with the most levels becomes the entry, as in Redis.
    pub(crate) fn restore(&mut self, node: NodeId, levels: &[Vec<NodeId>]) {
        self.set_levels(node, levels);
        if levels.len() > self.height() {
            self.entry = Some(node);
        }
    }

    /// The node where searches start.
    pub(crate) fn entry(&self) -> Option<NodeId> {
        self.entry
    }

    /// Number of levels.
    pub(crate) fn height(&self) -> usize {
        self.entry.map_or(0, |entry| self.level_count(entry))
    }

    /// The links of a node on each of its levels, from level 0 up.
    pub(crate) fn levels(&self, node: NodeId) -> impl Iterator<Item = &[NodeId]> {
        let mut rest = &*self.lists[node];
        std::iter::from_fn(move || {
            let (count, behind) = rest.split_first()?;
            let (links, higher) = behind.split_at(*count as usize);
            rest = higher;
            Some(links)
        })
    }

    /// Heap bytes held. O(1).
    pub(crate) fn heap_bytes(&self) -> usize {
        self.lists.heap_bytes() + self.list_bytes
    }

    /// Moves the list of a node out of a sparse slab, unless a snapshot shares it.
    pub(crate) fn defrag(&mut self, node: NodeId, step: &mut Defrag<'_>) {
        if let Some([list]) = self.lists.unshared(node) {
            step.slice(list);
        }
    }

    fn level_count(&self, node: NodeId) -> usize {
        self.levels(node).count()
    }

    fn links(&self, node: NodeId, level: usize) -> &[NodeId] {
        self.levels(node).nth(level).unwrap_or_default()
    }

    fn has_room(&self, node: NodeId, level: usize) -> bool {
        self.links(node, level).len() < if level == 0 { 2 * self.m } else { self.m }
    }

    /// Whether `next` continues the chain of nodes that have the same vector as `node`.
    fn is_chained(&self, store: &dyn Store, node: NodeId, next: NodeId) -> bool {
        self.links(next, 0).len() <= 2 && store.are_duplicates(node, next)
    }

    /// The first neighbour of `node` that continues the chain of nodes with the same vector.
    fn chained_duplicate(&self, store: &dyn Store, node: NodeId) -> Option<NodeId> {
        self.links(node, 0).iter().copied().find(|next| self.is_chained(store, node, *next))
    }

    /// Links two nodes to each other, unless they are linked.
    fn connect(&mut self, a: NodeId, b: NodeId, level: usize) {
        if a != b && !self.links(a, level).contains(&b) {
            self.edit(a, level, |links| links.push(b));
            self.edit(b, level, |links| links.push(a));
        }
    }

    fn disconnect(&mut self, a: NodeId, b: NodeId, level: usize) {
        self.edit(a, level, |links| links.retain(|link| *link != b));
        self.edit(b, level, |links| links.retain(|link| *link != a));
    }

    /// Changes the links of a node on one of its levels.
    fn edit(&mut self, node: NodeId, level: usize, change: impl FnOnce(&mut Vec<NodeId>)) {
        let start: usize = self.levels(node).take(level).map(|links| 1 + links.len()).sum();
        let (lower, rest) = self.lists[node].split_at(start);
        let (old, higher) = rest[1..].split_at(rest[0] as usize);
        let mut links = Vec::with_capacity(old.len() + 1);
        links.extend_from_slice(old);
        change(&mut links);
        let list = [lower, &[links.len() as u32], &links, higher].concat();
        self.set_list(node, list);
    }

    fn set_levels(&mut self, node: NodeId, levels: &[Vec<NodeId>]) {
        let mut list = Vec::with_capacity(levels.iter().map(|links| 1 + links.len()).sum());
        for links in levels {
            list.push(links.len() as u32);
            list.extend_from_slice(links);
        }
        self.set_list(node, list);
    }

    fn set_list(&mut self, node: NodeId, list: Vec<u32>) {
        self.list_bytes += occupied(size_of_val(&*list));
        let old = std::mem::replace(&mut self.lists[node], list.into());
        self.list_bytes -= occupied(size_of_val(&*old));
    }
}
