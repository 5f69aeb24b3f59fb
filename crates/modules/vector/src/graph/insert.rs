//! Insertion in two phases: [`Graph::plan`] only reads and does the search, [`Graph::link`] writes.
//!
//! Any edit may come between the two. The caller strikes removed nodes from the plan. A plan that
//! has no candidate left for some level is made anew.

use ochre_base::rng::Rng;

use super::{Best, Graph, Search};
use crate::index::NodeId;
use crate::store::Store;

/// Maximum length of an insertion's candidate list. The choice of neighbours costs up to `ef * m`
/// distances.
const EF_MAX: usize = 4096;
/// Highest level of a new node.
const LEVEL_MAX: usize = 16;
/// Number of a full node's farthest links that are examined to make room.
const VICTIMS_MAX: usize = 8;
/// Number of a full node's nearest links that are examined as detours.
const DETOURS_MAX: usize = 64;

/// The neighbours that were found for a new node.
#[derive(Debug)]
pub(crate) struct Plan {
    node: NodeId,
    serial: u64,
    ef: usize,
    /// A node with the same vector. The levels then have no candidates.
    duplicate: Option<NodeId>,
    /// The choice on each level of the node, from 0 up.
    levels: Vec<Choice>,
}

/// The candidates on one level.
#[derive(Debug, Clone, Default)]
struct Choice {
    /// The candidate neighbours, best first. Later ones replace candidates that have no room for a
    /// link.
    nodes: Vec<NodeId>,
    /// Number of links to make.
    wanted: usize,
}

impl Plan {
    /// The new node.
    pub(crate) fn node(&self) -> NodeId {
        self.node
    }

    /// Keeps only the candidates that still exist.
    pub(crate) fn retain(&mut self, exists: impl Fn(NodeId) -> bool) {
        self.duplicate = self.duplicate.filter(|duplicate| exists(*duplicate));
        for choice in &mut self.levels {
            choice.nodes.retain(|node| exists(*node));
        }
    }
}

impl Graph {
    /// Finds neighbours for a node that is in the store, but not in the graph. `serial` counts the
    /// insertions. It seeds the node's level, so that equal commands build equal graphs.
    pub(crate) fn plan(&self, store: &dyn Store, node: NodeId, serial: u64, ef: usize) -> Plan {
        let mut rng = Rng::new(serial);
        let fanout = self.m.clamp(4, 16) as u64;
        // One node in `fanout` also gets the next level.
        let mut top = 0;
        while top < LEVEL_MAX && rng.below(fanout) == 0 {
            top += 1;
        }
        let mut levels = vec![Choice::default(); top + 1];

        let search = Search {
            distance: &|other| store.between(node, other),
            accepts: &|_| false,
            ef: ef.clamp(self.m, EF_MAX),
            effort: usize::MAX,
        };
        let mut near = Vec::from_iter(self.descend(search, top));
        for level in (0..self.height().min(top + 1)).rev() {
            let beam = self.walk(store, search, level, &near, &mut Best::new(0, 0.0));
            near = beam.map(Best::into_sorted).unwrap_or_default();
            let duplicate =
                near.iter().map(|n| n.0).find(|other| store.are_duplicates(node, *other));
            if duplicate.is_some() {
                return Plan {
                    node,
                    serial,
                    ef,
                    duplicate,
                    levels: vec![Choice::default(); top + 1],
                };
            }
            levels[level] = self.choose(store, &near);
        }
        Plan { node, serial, ef, duplicate: None, levels }
    }

    /// Puts the node of a plan into the graph.
    pub(crate) fn link(&mut self, store: &dyn Store, mut plan: Plan) {
        let is_stale = plan.levels.iter().take(self.height()).any(|choice| choice.nodes.is_empty());
        if plan.duplicate.is_none() && is_stale {
            plan = self.plan(store, plan.node, plan.serial, plan.ef);
        }
        let node = plan.node;
        if let Some(duplicate) = plan.duplicate {
            self.chain(store, node, duplicate, plan.levels.len());
            return;
        }
        self.set_levels(node, &vec![Vec::new(); plan.levels.len()]);
        for (level, choice) in plan.levels.iter().enumerate() {
            self.link_level(store, node, level, choice);
        }
        if plan.levels.len() > self.height() {
            self.entry = Some(node);
        }
    }

    /// Prefers candidates in different directions: algorithm 4 of the paper. `near` is sorted.
    fn choose(&self, store: &dyn Store, near: &[(NodeId, f64)]) -> Choice {
        let mut nodes = Vec::new();
        let mut covered = Vec::new();
        for &(node, distance) in near {
            if nodes.len() == 2 * self.m {
                break;
            }
            let is_covered = nodes.iter().any(|other| store.between(node, *other) < distance);
            if is_covered { covered.push(node) } else { nodes.push(node) }
        }
        // In few dimensions the rule leaves two or three links, which are too few for good recall.
        let wanted = nodes.len().clamp(self.m.div_ceil(2), self.m);
        nodes.extend(covered);
        nodes.truncate(2 * self.m);
        Choice { nodes, wanted }
    }

    /// Splices a node into the chain of nodes that have the same vector as `duplicate`. `height` is the
    /// new node's randomly drawn number of levels.
    fn chain(&mut self, store: &dyn Store, node: NodeId, duplicate: NodeId, height: usize) {
        // Clients expect the `max-level` of VINFO to grow, even if all vectors are equal.
        if self.entry == Some(duplicate) && height > self.height() {
            let mut levels: Vec<Vec<NodeId>> = self.levels(duplicate).map(<[_]>::to_vec).collect();
            levels.resize(height, Vec::new());
            self.set_levels(duplicate, &levels);
        }
        self.set_levels(node, &[Vec::new()]);
        if let Some(next) = self.chained_duplicate(store, duplicate) {
            self.disconnect(duplicate, next, 0);
            self.connect(node, next, 0);
        }
        self.connect(node, duplicate, 0);
    }

    fn link_level(&mut self, store: &dyn Store, node: NodeId, level: usize, choice: &Choice) {
        for &other in &choice.nodes {
            if self.links(node, level).len() >= choice.wanted {
                return;
            }
            if self.has_room(other, level) || self.make_room(store, other, level, node) {
                self.connect(node, other, level);
            }
        }
        // Every candidate is full. One of them exceeds its limit, so that the level stays connected.
        if self.links(node, level).is_empty()
            && let Some(&other) = choice.nodes.iter().min_by_key(|n| self.links(**n, level).len())
        {
            self.connect(node, other, level);
        }
    }

    /// Tries to replace a long link of `full` by a detour over another of its neighbours.
    fn make_room(&mut self, store: &dyn Store, full: NodeId, level: usize, new: NodeId) -> bool {
        let mut around: Vec<(NodeId, f64)> =
            self.links(full, level).iter().map(|n| (*n, store.between(full, *n))).collect();
        around.sort_by(|a, b| a.1.total_cmp(&b.1));
        let new_distance = store.between(full, new);

        for &(far, distance) in around.iter().rev().take(VICTIMS_MAX) {
            let others = around.iter().take(DETOURS_MAX).map(|n| n.0).filter(|n| *n != far);
            let is_nearer = |via: &NodeId| store.between(*via, far) < distance;
            let far_links = self.links(far, level);
            // An existing detour will do if it leads towards `far`, or if the new link is shorter.
            let mut existing = others.clone().filter(|via| far_links.contains(via));
            let via = existing
                .find(|via| new_distance < distance || is_nearer(via))
                .or_else(|| others.filter(|via| self.has_room(*via, level)).find(is_nearer));
            if let Some(via) = via {
                self.disconnect(full, far, level);
                self.connect(via, far, level);
                return true;
            }
        }
        false
    }
}
