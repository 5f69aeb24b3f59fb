//! The check of a graph's invariants and the test data, for the tests of the index and the set.

use std::collections::BTreeSet;

use ochre_base::rng::Rng;

use super::*;

impl Graph {
    /// Panics unless links are mutual and distinct, each level is connected, and bytes are exact.
    pub(crate) fn check(&self) {
        let nodes = || 0..self.lists.len();
        let bytes = nodes().map(|node| occupied(size_of_val(&*self.lists[node])));
        assert_eq!(self.list_bytes, bytes.sum());
        assert_eq!(self.height(), nodes().map(|node| self.level_count(node)).max().unwrap_or(0));
        for level in 0..self.height() {
            let mut open = Vec::from_iter(self.entry);
            let mut reached = BTreeSet::new();
            while let Some(node) = open.pop() {
                if reached.insert(node) {
                    let links = self.links(node, level);
                    assert!(!links.contains(&node));
                    assert_eq!(BTreeSet::from_iter(links).len(), links.len());
                    assert!(links.iter().all(|other| self.links(*other, level).contains(&node)));
                    open.extend(links);
                }
            }
            assert!(nodes().filter(|node| self.level_count(*node) > level).eq(reached));
        }
    }

    /// The most links of a node on level 0.
    pub(crate) fn degree_max(&self) -> usize {
        (0..self.lists.len()).map(|node| self.links(node, 0).len()).max().unwrap_or(0)
    }
}

/// A random vector of 16 numbers near one of `clusters` fixed centres.
pub(crate) fn clustered(rng: &mut Rng, clusters: u64) -> Vec<f64> {
    let mut center = Rng::new(rng.below(clusters));
    let spread = if clusters == 1 { 20.0 } else { 0.3 };
    (0..16).map(|_| center.unit_f64() - 0.5 + spread * (rng.unit_f64() - 0.5)).collect()
}
