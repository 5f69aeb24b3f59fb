//! Iteration over stream entries in either direction.

use std::collections::{BTreeMap, btree_map};

use super::block::{Block, StreamEntry};
use super::id::StreamId;

/// The direction of iteration over a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Order {
    /// Lowest ID first.
    Ascending,
    /// Highest ID first.
    Descending,
}

/// Iterates over the live entries between two ids. Each step is O(fields). The first step also
/// scans its block for the start.
#[derive(Debug, Clone)]
pub struct Range<'a> {
    blocks: btree_map::Range<'a, StreamId, Block>,
    block: Option<&'a Block>,
    at: usize,
    start: StreamId,
    end: StreamId,
    order: Order,
}

impl<'a> Range<'a> {
    pub(super) fn new(
        blocks: &'a BTreeMap<StreamId, Block>,
        start: StreamId,
        end: StreamId,
        order: Order,
    ) -> Self {
        // The block that begins at or before `start` may hold it.
        let first = blocks.range(..=start).next_back().map_or(start, |(&master, _)| master);
        // `BTreeMap::range` panics on an inverted range.
        let blocks = if first <= end { blocks.range(first..=end) } else { Default::default() };
        Self { blocks, block: None, at: 0, start, end, order }
    }

    /// Iterates over all entries.
    pub(super) fn all(blocks: &'a BTreeMap<StreamId, Block>, order: Order) -> Self {
        let start = StreamId::MIN;
        let end = StreamId::MAX;
        Self { blocks: blocks.range(..), block: None, at: 0, start, end, order }
    }

    fn forward(&mut self) -> Option<StreamEntry<'a>> {
        loop {
            let Some(block) = self.block else {
                let (_, block) = self.blocks.next()?;
                self.block = Some(block);
                self.at = if block.master() < self.start {
                    block.seek(self.start).map_or(block.end_at(), |place| place.at)
                } else {
                    block.first_at()
                };
                continue;
            };

            let Some(place) = block.place(self.at) else {
                self.block = None;
                continue;
            };

            self.at = place.next;
            if place.id > self.end {
                self.at = usize::MAX;
                return None;
            }
            if !place.deleted && place.id >= self.start {
                return Some(block.entry(&place));
            }
        }
    }

    fn backward(&mut self) -> Option<StreamEntry<'a>> {
        loop {
            let Some(block) = self.block else {
                let (_, block) = self.blocks.next_back()?;
                self.block = Some(block);
                self.at = block.end_at();
                continue;
            };
            let Some(place) = block.place_before(self.at) else {
                self.block = None;
                continue;
            };
            self.at = place.at;
            if place.id < self.start {
                self.at = 0;
                return None;
            }
            if !place.deleted && place.id <= self.end {
                return Some(block.entry(&place));
            }
        }
    }
}

impl<'a> Iterator for Range<'a> {
    type Item = StreamEntry<'a>;

    fn next(&mut self) -> Option<Self::Item> {
        match self.order {
            Order::Ascending => self.forward(),
            Order::Descending => self.backward(),
        }
    }
}
