//! Finds the most heavily weighted names in bounded memory, using Space-Saving (Metwally, Agrawal
//! and El Abbadi, "Efficient Computation of Frequent and Top-k Elements in Data Streams", 2005).
//!
//! The sketch keeps a fixed number of weighted names. A new name replaces the lightest and inherits
//! its weight. So a weight is never too low, and too high by at most the total divided by the
//! capacity. Every name heavier than that bound is kept.
//!
//! Invariants: `heap` is a min-heap of the entries by weight; `entries[p].at` is the heap position
//! of entry `p`; `by_name` indexes exactly the stored entries. An addition costs O(log capacity).
//! Names longer than [`NAME_MAX`] bytes are ignored.

use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum length of a tracked name, in bytes. Bounds the sketch's memory.
pub(crate) const NAME_MAX: usize = 4096;

#[derive(Debug)]
struct Entry {
    name: Arc<[u8]>,
    weight: u64,
    /// The entry's position in the heap.
    at: usize,
}

/// A Space-Saving sketch of the heaviest names.
#[derive(Debug)]
pub(crate) struct Top {
    limit: usize,
    entries: Vec<Entry>,
    heap: Vec<usize>,
    by_name: BTreeMap<Arc<[u8]>, usize>,
}

impl Top {
    /// Creates a sketch with capacity for `limit` names, at least one.
    pub(crate) fn new(limit: usize) -> Self {
        let limit = limit.max(1);
        Self { limit, entries: Vec::new(), heap: Vec::new(), by_name: BTreeMap::new() }
    }

    /// Adds to a name's weight.
    pub(crate) fn add(&mut self, name: &[u8], weight: u64) {
        if weight == 0 || name.len() > NAME_MAX {
            return;
        }

        if let Some(&entry) = self.by_name.get(name) {
            self.entries[entry].weight += weight;
            self.sink(self.entries[entry].at);
        } else if self.entries.len() < self.limit {
            let name = Arc::<[u8]>::from(name);
            let at = self.heap.len();
            self.heap.push(self.entries.len());
            self.by_name.insert(Arc::clone(&name), self.entries.len());
            self.entries.push(Entry { name, weight, at });
            self.rise(at);
        } else if let Some(&lightest) = self.heap.first() {
            let name = Arc::<[u8]>::from(name);
            let entry = &mut self.entries[lightest];
            let old = std::mem::replace(&mut entry.name, Arc::clone(&name));
            entry.weight += weight;
            self.by_name.remove(&old);
            self.by_name.insert(name, lightest);
            self.sink(0);
        }

        debug_assert_eq!(self.by_name.len(), self.entries.len());
        debug_assert_eq!(self.heap.len(), self.entries.len());
    }

    /// Iterates over the tracked names and their weights, in arbitrary order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&[u8], u64)> {
        self.entries.iter().map(|entry| (&*entry.name, entry.weight))
    }

    fn weight_at(&self, at: usize) -> u64 {
        debug_assert_eq!(self.entries[self.heap[at]].at, at);
        self.entries[self.heap[at]].weight
    }

    fn swap(&mut self, a: usize, b: usize) {
        self.heap.swap(a, b);
        self.entries[self.heap[a]].at = a;
        self.entries[self.heap[b]].at = b;
    }

    fn rise(&mut self, mut at: usize) {
        while at > 0 && self.weight_at(at) < self.weight_at((at - 1) / 2) {
            self.swap(at, (at - 1) / 2);
            at = (at - 1) / 2;
        }
    }

    fn sink(&mut self, mut at: usize) {
        loop {
            let below = [2 * at + 1, 2 * at + 2].into_iter().filter(|&b| b < self.heap.len());
            let Some(lighter) = below.min_by_key(|&b| self.weight_at(b)) else { return };
            if self.weight_at(at) <= self.weight_at(lighter) {
                return;
            }
            self.swap(at, lighter);
            at = lighter;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ochre_base::rng::Rng;

    /// Compared with exact sums, no weight is underestimated, overestimates stay within the bound,
    /// and every name heavier than the bound is kept.
    #[test]
    fn estimated_weights_are_within_the_error_bound() {
        let mut rng = Rng::new(7);
        for limit in [1, 2, 10, 100] {
            let mut top = Top::new(limit);
            let mut exact = BTreeMap::<Vec<u8>, u64>::new();
            let mut total = 0;
            for _ in 0..20_000 {
                // Low numbers are frequent.
                let below = 1 + rng.below(300);
                let name = rng.below(below).to_string().into_bytes();
                let weight = rng.below(5);
                top.add(&name, weight);
                *exact.entry(name).or_default() += weight;
                total += weight;
            }
            let bound = total / limit as u64;
            let kept: BTreeMap<&[u8], u64> = top.iter().collect();
            assert!(kept.len() <= limit && kept.len() == top.by_name.len());
            for (name, weight) in &kept {
                let real = exact[*name];
                assert!((real..=real + bound).contains(weight), "{weight} for {real}");
            }
            let heavy = exact.iter().filter(|(_, weight)| **weight > bound);
            assert!(heavy.clone().all(|(name, _)| kept.contains_key(name.as_slice())));
            let is_heap =
                (1..top.heap.len()).all(|at| top.weight_at((at - 1) / 2) <= top.weight_at(at));
            assert!(is_heap && top.heap.iter().enumerate().all(|(at, &p)| top.entries[p].at == at));
        }
    }

    #[test]
    fn long_names_are_not_kept() {
        let mut top = Top::new(4);
        top.add(&vec![b'x'; NAME_MAX + 1], 9);
        top.add(b"k", 0);
        assert_eq!(top.iter().count(), 0);
        top.add(b"k", 3);
        assert_eq!(top.iter().collect::<Vec<_>>(), [(&b"k"[..], 3)]);
    }
}
