//! Removal in place: the neighbours of the node are linked among themselves.
//!
//! Each neighbour loses one link. Pairing them, nearest pairs first, gives each about one back.
//! If that and the paths of two links leave them in several components, further links join these,
//! as in Kruskal's algorithm. Every path through the removed node so has a replacement.

use super::Graph;
use crate::index::NodeId;
use crate::store::Store;

/// Number of subsequent neighbours with which each neighbour of a removed node is compared. It
/// bounds the cost for large `m`.
const PARTNERS_MAX: usize = 64;

impl Graph {
    /// Takes a node out of the graph, if it is in it. The store must still hold its vector.
    pub(crate) fn unlink(&mut self, store: &dyn Store, node: NodeId) {
        let duplicate = self.chained_duplicate(store, node);
        let levels: Vec<Vec<NodeId>> = self.levels(node).map(<[_]>::to_vec).collect();
        self.set_levels(node, &[]);
        for (level, orphans) in levels.iter().enumerate() {
            for &orphan in orphans {
                self.edit(orphan, level, |links| links.retain(|link| *link != node));
            }
            match duplicate {
                // The next duplicate takes the node's place.
                Some(duplicate) if level == 0 => {
                    orphans.iter().for_each(|n| self.connect(*n, duplicate, 0));
                }
                _ => self.repair(store, orphans, level),
            }
        }
        if self.entry == Some(node) {
            // The number of links tells the head of a chain of twins from its inner nodes.
            let rank = |n: &NodeId| (self.level_count(*n), self.links(*n, 0).len());
            let peer = levels.last().and_then(|peers| peers.iter().copied().max_by_key(rank));
            // The scan is rare: the entry must have been alone on its level.
            let successor = peer.or_else(|| (0..self.lists.len()).max_by_key(rank));
            self.entry = successor.filter(|successor| self.level_count(*successor) > 0);
        }
    }

    fn repair(&mut self, store: &dyn Store, orphans: &[NodeId], level: usize) {
        let mut components = self.components(orphans, level);
        let mut pairs = Vec::new();
        for (i, &a) in orphans.iter().enumerate() {
            let links = self.links(a, level);
            for (j, &b) in orphans.iter().enumerate().skip(i + 1).take(PARTNERS_MAX) {
                if !links.contains(&b) {
                    pairs.push((store.between(a, b), i, j));
                }
            }
        }
        pairs.sort_by(|a, b| a.0.total_cmp(&b.0));

        // A neighbour that exceeded its limit gets no link back.
        let mut is_single = Vec::from_iter(orphans.iter().map(|n| self.has_room(*n, level)));
        for &(_, i, j) in &pairs {
            if is_single[i] && is_single[j] {
                is_single[i] = false;
                is_single[j] = false;
                components.join(i, j);
                self.connect(orphans[i], orphans[j], level);
            }
        }
        // Components are first joined within the limit of links, and then beyond it.
        for may_exceed in [false, true] {
            for &(_, i, j) in &pairs {
                let a = orphans[i];
                let b = orphans[j];
                if components.root(i) != components.root(j)
                    && (may_exceed || (self.has_room(a, level) && self.has_room(b, level)))
                {
                    components.join(i, j);
                    self.connect(a, b, level);
                }
            }
        }
    }

    /// Groups the indices of nodes that are linked, or that have a common neighbour.
    fn components(&self, nodes: &[NodeId], level: usize) -> Components {
        let mut touched = Vec::new();
        for (at, node) in nodes.iter().enumerate() {
            touched.extend(self.links(*node, level).iter().chain([node]).map(|near| (*near, at)));
        }
        touched.sort_unstable_by_key(|(near, _)| *near);
        let mut components = Components((0..nodes.len()).collect());
        for pair in touched.windows(2).filter(|pair| pair[0].0 == pair[1].0) {
            components.join(pair[0].1, pair[1].1);
        }
        components
    }
}

/// A union-find forest: the parent of each index.
struct Components(Vec<usize>);

impl Components {
    fn root(&mut self, mut at: usize) -> usize {
        while self.0[at] != at {
            self.0[at] = self.0[self.0[at]];
            at = self.0[at];
        }
        at
    }

    fn join(&mut self, a: usize, b: usize) {
        let a = self.root(a);
        let b = self.root(b);
        self.0[b] = a;
    }
}
