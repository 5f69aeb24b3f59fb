//! The blocks of a stream by their master IDs, with two sums that reports need in O(1).
//!
//! The sums are the blocks' heap bytes, and the nodes of the radix tree that Redis and Valkey would
//! build over the IDs. That tree has a node for each key, for each branch, and for each compressed
//! path. One key changes only the nodes next to it, so its neighbours tell the difference.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};
use std::ops::Deref;

use super::block::Block;
use super::id::StreamId;
use crate::defrag::{Defrag, Progress};

/// Size of an ID as a key of the radix tree, in bytes.
const KEY_BYTES: u32 = 16;

/// The blocks of a stream. Readers use the map, and all changes go through this type.
#[derive(Debug, Default)]
pub(super) struct Blocks {
    map: BTreeMap<StreamId, Block>,
    bytes: usize,
    nodes: u64,
}

impl Deref for Blocks {
    type Target = BTreeMap<StreamId, Block>;

    fn deref(&self) -> &Self::Target {
        &self.map
    }
}

impl Clone for Blocks {
    /// A copy of a block has no spare capacity.
    fn clone(&self) -> Self {
        let map = self.map.clone();
        Self { bytes: map.values().map(Block::heap_bytes).sum(), map, nodes: self.nodes }
    }
}

impl Blocks {
    /// Heap bytes of the blocks, without the map.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Number of nodes in the radix tree of Redis. An empty tree has its root.
    pub(super) fn index_nodes(&self) -> u64 {
        self.nodes.max(1)
    }

    /// Adds a block with a new master ID.
    pub(super) fn add(&mut self, block: Block) {
        self.nodes += self.nodes_for(block.master());
        self.bytes += block.heap_bytes();
        let old = self.map.insert(block.master(), block);
        debug_assert!(old.is_none(), "two blocks have one master ID");
    }

    pub(super) fn remove(&mut self, master: StreamId) -> Option<Block> {
        let block = self.map.remove(&master)?;
        self.nodes -= self.nodes_for(master);
        self.bytes -= block.heap_bytes();
        Some(block)
    }

    /// Changes the block that may hold `id`: the last one that does not begin after it.
    #[inline]
    pub(super) fn edit<R>(
        &mut self,
        id: StreamId,
        change: impl FnOnce(&mut Block) -> R,
    ) -> Option<R> {
        let (_, block) = self.map.range_mut(..=id).next_back()?;
        Some(counting(&mut self.bytes, block, change))
    }

    /// Changes the last block.
    #[inline]
    pub(super) fn edit_last<R>(&mut self, change: impl FnOnce(&mut Block) -> R) -> Option<R> {
        let block = self.map.last_entry()?.into_mut();
        Some(counting(&mut self.bytes, block, change))
    }

    /// Moves the blocks from `next` on out of sparse slabs.
    pub(super) fn defrag(&mut self, next: &mut StreamId, step: &mut Defrag<'_>) -> Progress {
        for (id, block) in self.map.range_mut(*next..) {
            counting(&mut self.bytes, block, |block| block.defrag(step));
            let Some(after) = id.next() else { break };
            *next = after;
            step.check_time()?;
        }
        Ok(())
    }

    /// The nodes that the radix tree would gain by `id`, which is not in the map. O(log blocks).
    fn nodes_for(&self, id: StreamId) -> u64 {
        let Some(depth) = self.shared_with_neighbours(id, id) else {
            return nodes_at(KEY_BYTES, None);
        };
        // The new key branches off at `depth`. These are the keys that pass through that place.
        let below = u128::MAX >> (8 * depth);
        let mut keys = self.map.range(id_of(key(id) & !below)..=id_of(key(id) | below));
        let first = keys.next().map_or(id, |(master, _)| *master);
        let last = keys.next_back().map_or(first, |(master, _)| *master);
        let leaf = nodes_at(KEY_BYTES, Some(depth));
        let subtree = shared(first, last);
        if subtree == depth {
            return leaf;
        }
        // A new branch divides the path from the parent to the subtree.
        let parent = self.shared_with_neighbours(first, last);
        leaf + nodes_at(depth, parent) + nodes_at(subtree, Some(depth)) - nodes_at(subtree, parent)
    }

    /// The most leading bytes that `first` shares with the key before it, or `last` with the key
    /// after it. Returns `None` if there are no such keys.
    fn shared_with_neighbours(&self, first: StreamId, last: StreamId) -> Option<u32> {
        let before = self.map.range(..first).next_back().map(|(id, _)| shared(*id, first));
        let after = self.map.range((Excluded(last), Unbounded)).next();
        before.max(after.map(|(id, _)| shared(*id, last)))
    }
}

/// Changes a block, and adds the change of its size to `bytes`.
#[inline]
fn counting<R>(bytes: &mut usize, block: &mut Block, change: impl FnOnce(&mut Block) -> R) -> R {
    *bytes -= block.heap_bytes();
    let result = change(block);
    *bytes += block.heap_bytes();
    result
}

fn key(id: StreamId) -> u128 {
    (u128::from(id.ms) << 64) | u128::from(id.seq)
}

fn id_of(key: u128) -> StreamId {
    StreamId::new((key >> 64) as u64, key as u64)
}

/// Number of leading bytes that two IDs share.
fn shared(a: StreamId, b: StreamId) -> u32 {
    (key(a) ^ key(b)).leading_zeros() / 8
}

/// A key or a branch is one node. It needs another for its path if that is longer than one byte.
fn nodes_at(depth: u32, parent: Option<u32>) -> u64 {
    1 + u64::from(depth > parent.map_or(0, |parent| parent + 1))
}

#[cfg(test)]
mod tests {
    use ochre_base::rng::Rng;

    use super::*;

    /// Counts the nodes of the tree over sorted keys, from its root.
    fn model(keys: &[StreamId], parent: Option<u32>) -> u64 {
        let [first, .., last] = *keys else {
            return keys.len() as u64 * nodes_at(KEY_BYTES, parent);
        };
        let depth = shared(first, last);
        let children = keys.chunk_by(|a, b| shared(*a, *b) > depth);
        nodes_at(depth, parent) + children.map(|child| model(child, Some(depth))).sum::<u64>()
    }

    #[test]
    fn the_sums_agree_with_a_count_of_all_blocks() {
        let mut rng = Rng::new(1);
        let mut blocks = Blocks::default();
        for step in 0..4000 {
            // Few bits in several bytes make keys that share prefixes of all lengths.
            let ms = rng.next_u64() & 0x0100_0000_0001_0101;
            let id = StreamId::new(ms, rng.next_u64() & 0x0100_0000_0000_0103);
            if blocks.remove(id).is_none() && step % 1000 < 200 {
                blocks.add(Block::new(id, &[b"field", b"value"]));
                blocks.edit(id, |block| block.push(id, &[b"field", b"value"]));
            }
            if step % 300 == 0 {
                blocks = blocks.clone();
            }
            let keys = Vec::from_iter(blocks.keys().copied());
            assert_eq!(blocks.nodes, model(&keys, None));
            assert_eq!(blocks.bytes(), blocks.values().map(Block::heap_bytes).sum());
        }
    }
}
