//! A stream: entries of fields and values, ordered by id, and the groups that consume them.
//!
//! ```text
//! Stream   blocks  master id -> Block      up to `stream-node-max-entries` entries in one run of bytes
//!          groups  name -> Group           what each group has read, and not acknowledged
//!          len, last_id, first_id, max_deleted_id, entries_added
//!          idempotence                     which messages producers have added already
//! ```
//!
//! Appending writes after the last block's bytes; a range finds its first block in the map and then
//! walks. See [`block`](Block) for the bytes of an entry, `group` for consumer groups, `trim` for
//! removal. A stream without entries is a value like any other: its key stays.
//!
//! Invariants: ids ascend over all blocks and are at most `last_id`; every block has a live entry;
//! `len` is the sum of the blocks' live entries; `first_id` is that of the first live entry, or
//! [`StreamId::MIN`]; `entries_added` never decreases.
//!
//! Costs for n entries in b blocks: append O(log b) amortised; lookup and deletion O(log b) and one
//! block; range O(log b), one block and the entries returned; 2 small fields and values take about
//! 16 bytes.
//!
//! For codecs: [`Stream::blocks`] with [`Block::listpack`], [`Stream::push_block`] with
//! [`Block::from_listpack`], the public counters, and [`Group`]'s `add_consumer` and `set_pending`.
//!
//! Source: Redis 7.2, "Streams"; the counters' rules were found by comparing with
//! redis-server 7.0.15 and Valkey 9.1.

mod block;
mod blocks;
mod capture;
mod group;
mod id;
mod id_map;
mod idempotence;
pub mod listpack;
mod range;
mod trim;

use std::collections::BTreeMap;
use std::sync::Arc;

use ochre_base::memory::class;

pub use self::block::{Block, BlockLimit, Pairs, StreamEntry};
use self::blocks::Blocks;
use self::capture::ById;
pub use self::group::{Consumer, ConsumerId, Group, Pending};
pub use self::id::{IdText, StreamId};
pub use self::idempotence::Idempotence;
pub use self::range::{Order, Range};
pub use self::trim::{Bound, Deleted, References, Released, Trim, Trimmed};
use crate::capture::Capture;
use crate::defrag::{Cursor, Defrag, Progress};

/// A stream: entries ordered by ID, and their consumer groups.
#[derive(Debug, Clone, Default)]
pub struct Stream {
    blocks: Blocks,
    groups: BTreeMap<Box<[u8]>, Group>,
    /// The producers' deduplication state, shared with a running capture (copy on write).
    idempotence: Option<Arc<Idempotence>>,
    capture: Capture<ById>,
    len: u64,
    first_id: StreamId,
    /// The highest entry ID assigned so far. New IDs must exceed it.
    pub last_id: StreamId,
    /// The highest id that was deleted (not trimmed).
    pub max_deleted_id: StreamId,
    /// Number of entries added over the stream's lifetime.
    pub entries_added: u64,
}

impl Stream {
    /// An empty stream.
    pub fn new() -> Self {
        Self::default()
    }

    /// Number of entries.
    #[expect(clippy::len_without_is_empty, reason = "a stream without entries is not empty")]
    pub fn len(&self) -> u64 {
        self.len
    }

    /// The ID of the first entry; `0-0` if the stream is empty.
    pub fn first_id(&self) -> StreamId {
        self.first_id
    }

    /// The ID for an entry added at `now_ms`; `None` if IDs are exhausted.
    pub fn next_id(&self, now_ms: u64) -> Option<StreamId> {
        if now_ms > self.last_id.ms { Some(StreamId::new(now_ms, 0)) } else { self.last_id.next() }
    }

    /// Appends an entry. `pairs` alternates fields and values. Returns false unless `id` exceeds
    /// the last ID.
    pub fn append(&mut self, id: StreamId, pairs: &[&[u8]], limit: BlockLimit) -> bool {
        if id <= self.last_id {
            return false;
        }

        let has_pushed = self.blocks.edit_last(|last| {
            if !last.has_room(limit, pairs) {
                last.close();
                return false;
            }
            if let Some(capture) = &mut self.capture.0 {
                capture.keep(last);
            }
            last.push(id, pairs);
            true
        });

        if has_pushed != Some(true) {
            let mut block = Block::new(id, pairs);
            block.push(id, pairs);
            if let Some(capture) = &mut self.capture.0 {
                capture.begins(id);
            }
            self.blocks.add(block);
        }

        self.len += 1;
        debug_assert!(self.blocks.len() as u64 <= self.len, "a block has no live entry");
        // XSETID and the file formats take no larger count.
        self.entries_added = (self.entries_added + 1).min(i64::MAX as u64);
        self.last_id = id;
        if self.len == 1 {
            self.first_id = id;
        }
        true
    }

    /// Appends a block loaded from a file and counts its entries. Returns false without changes if
    /// the block has no live entry or does not follow the existing ones.
    pub fn push_block(&mut self, block: Block) -> bool {
        let behind =
            self.blocks.last_key_value().is_none_or(|(_, last)| last.last_id() < block.master());
        if !behind || block.live() == 0 {
            return false;
        }
        self.len += block.live() as u64;
        self.last_id = self.last_id.max(block.last_id());
        let is_first = self.blocks.is_empty();
        self.blocks.add(block);
        if is_first {
            self.first_id = self.first().map_or(StreamId::MIN, |entry| entry.id);
        }
        true
    }

    /// The blocks in order.
    pub fn blocks(&self) -> impl ExactSizeIterator<Item = &Block> {
        self.blocks.values()
    }

    /// The node count of Redis' equivalent radix tree, for XINFO.
    pub fn index_nodes(&self) -> u64 {
        self.blocks.index_nodes()
    }

    /// Looks up an entry by ID.
    pub fn entry(&self, id: StreamId) -> Option<StreamEntry<'_>> {
        let (_, block) = self.blocks.range(..=id).next_back()?;
        let place = block.find(id)?;
        (!place.deleted).then(|| block.entry(&place))
    }

    /// Whether there is an entry with this id.
    pub fn contains(&self, id: StreamId) -> bool {
        self.entry(id).is_some()
    }

    /// Entries with ids from `start` to `end`, both included.
    pub fn range(&self, start: StreamId, end: StreamId, order: Order) -> Range<'_> {
        Range::new(&self.blocks, start, end, order)
    }

    /// An upper bound on the entries from `start` to `end`. It stops counting beyond `most`.
    pub fn count_between(&self, start: StreamId, end: StreamId, most: usize) -> usize {
        let mut count = 0;
        for (master, block) in self.blocks.range(..=end).rev() {
            count += block.live();
            if *master <= start || count > most {
                break;
            }
        }
        count
    }

    /// Iterates over all entries in ID order.
    pub fn iter(&self) -> Range<'_> {
        Range::all(&self.blocks, Order::Ascending)
    }

    /// The first entry.
    pub fn first(&self) -> Option<StreamEntry<'_>> {
        self.iter().next()
    }

    /// The last entry.
    pub fn last(&self) -> Option<StreamEntry<'_>> {
        Range::all(&self.blocks, Order::Descending).next()
    }

    /// Adds a consumer group. Returns false if the name is taken.
    pub fn add_group(&mut self, name: &[u8], group: Group) -> bool {
        if self.groups.contains_key(name) {
            return false;
        }
        if let Some(capture) = &mut self.capture.0 {
            capture.groups.exclude(name);
        }
        self.groups.insert(name.into(), group);
        true
    }

    /// Removes a group with its consumers and pending entries.
    pub fn remove_group(&mut self, name: &[u8]) -> bool {
        let Some((name, group)) = self.groups.remove_entry(name) else { return false };
        if let Some(capture) = &mut self.capture.0 {
            capture.groups.take(name, group);
        }
        true
    }

    /// Looks up a consumer group by name.
    pub fn group(&self, name: &[u8]) -> Option<&Group> {
        self.groups.get(name)
    }

    /// Mutably borrows the consumer group called `name`.
    pub fn group_mut(&mut self, name: &[u8]) -> Option<&mut Group> {
        let group = self.groups.get_mut(name)?;
        if let Some(capture) = &self.capture.0 {
            capture.groups.keep(name, group);
        }
        Some(group)
    }

    /// Groups in the order of their names.
    pub fn groups(&self) -> impl ExactSizeIterator<Item = (&[u8], &Group)> {
        self.groups.iter().map(|(name, group)| (&**name, group))
    }

    /// The producers' deduplication state; `None` if it was never used.
    pub fn idempotence(&self) -> Option<&Idempotence> {
        self.idempotence.as_deref()
    }

    /// The mutable deduplication state, created on demand. Copied in O(messages) if a capture
    /// shares it.
    pub fn idempotence_mut(&mut self) -> &mut Idempotence {
        Arc::make_mut(self.idempotence.get_or_insert_default())
    }

    /// Whether an entry at or after `start` is known to be deleted (not trimmed). A read counter
    /// from `start` then cannot simply be incremented.
    fn has_gap_from(&self, start: StreamId) -> bool {
        self.len > 0 && self.max_deleted_id != StreamId::MIN && start <= self.max_deleted_id
    }

    /// Number of entries ever added up to `id`; `None` if it cannot be determined.
    pub fn count_up_to(&self, id: StreamId) -> Option<i64> {
        let added = self.entries_added as i64;
        if added == 0 {
            return Some(0);
        }
        if self.len == 0 && id <= self.last_id {
            return Some(added);
        }
        if id != StreamId::MIN && id < self.max_deleted_id {
            return None;
        }
        if id >= self.last_id {
            return (id == self.last_id).then_some(added);
        }
        if self.max_deleted_id == StreamId::MIN || self.max_deleted_id < self.first_id {
            let before = added.saturating_sub(self.len as i64);
            if id < self.first_id {
                return Some(before);
            }
            if id == self.first_id {
                return Some(before.saturating_add(1));
            }
        }
        None
    }

    /// Sets the last ID, which no live entry may exceed. Drops the deleted entries above it, because
    /// the IDs in the blocks must ascend after the next append too.
    pub fn set_last_id(&mut self, id: StreamId) {
        self.last_id = id;

        if let Some((&master, block)) = self.blocks.last_key_value()
            && block.last_id() > id
        {
            self.keep_block(master);
            self.blocks.edit(master, |block| block.truncate_above(id));
        }
    }

    /// Sets the number of entries ever added, and caps each group's entries-read counter at it.
    pub fn set_entries_added(&mut self, added: u64) {
        self.entries_added = added;
        let is_above = |group: &Group| group.entries_read > Some(added as i64);
        self.change_groups(is_above, |_, group| group.entries_read = Some(added as i64));
    }

    /// Changes each group that passes a test. A running capture saves only those.
    fn change_groups(
        &mut self,
        test: impl Fn(&Group) -> bool,
        mut change: impl FnMut(&[u8], &mut Group),
    ) {
        for (name, group) in self.groups.iter_mut().filter(|(_, group)| test(group)) {
            if let Some(capture) = &self.capture.0 {
                capture.groups.keep(name, group);
            }
            change(name, group);
        }
    }

    /// Number of entries that a group has yet to read; `None` if it cannot be determined.
    pub fn lag(&self, group: &Group) -> Option<i64> {
        let added = self.entries_added as i64;
        // The group's counter knows nothing of unread entries that were trimmed.
        if self.len == 0 || group.last_id.max(self.max_deleted_id) < self.first_id {
            return Some(self.len as i64);
        }
        let read = match group.entries_read {
            Some(read) if !self.has_gap_from(group.last_id) => Some(read),
            _ => self.count_up_to(group.last_id),
        };
        read.map(|read| added.saturating_sub(read).max(0))
    }

    /// The entries-read counter of a group at `last_id` after it reads the next entry, `id`. It never
    /// exceeds the number of entries added, because a replay of XGROUP SETID would cap it there.
    pub fn advance(
        &self,
        entries_read: Option<i64>,
        last_id: StreamId,
        id: StreamId,
    ) -> Option<i64> {
        // Trimming only removes entries before the current first entry.
        let is_whole = last_id >= self.first_id && !self.has_gap_from(last_id);
        match entries_read {
            Some(read) if is_whole => Some(read.saturating_add(1).min(self.entries_added as i64)),
            old if self.entries_added == 0 => old,
            _ => self.count_up_to(id),
        }
    }

    /// Heap bytes held, this structure included. O(groups).
    pub fn heap_bytes(&self) -> usize {
        let blocks = map_bytes::<(StreamId, Block)>(self.blocks.len()) + self.blocks.bytes();
        let groups = map_bytes::<(Box<[u8]>, Group)>(self.groups.len())
            + self.groups.iter().map(|(name, g)| class(name.len()) + g.heap_bytes()).sum::<usize>();
        let seen =
            self.idempotence.as_ref().map_or(0, |i| size_of::<Idempotence>() + i.heap_bytes());
        size_of::<Self>() + blocks + groups + seen
    }

    /// See [`Value::defrag`](crate::value::Value::defrag).
    pub(crate) fn defrag(&mut self, cursor: &mut Cursor, step: &mut Defrag<'_>) -> Progress {
        self.blocks.defrag(&mut cursor.block, step)
    }

    /// Approximate number of allocations freed on drop.
    pub fn free_effort(&self) -> usize {
        let of_group = |group: &Group| group.pending_count() / 8 + group.consumer_count() + 1;
        let groups: usize = self.groups.values().map(of_group).sum();
        let messages = self.idempotence().map_or(0, Idempotence::message_count);
        self.blocks.len() + groups + messages + 1
    }
}

/// Heap bytes of a `BTreeMap` or `BTreeSet` with `len` items of type `T`, inserted in order.
fn map_bytes<T>(len: usize) -> usize {
    // A node has room for eleven items. A split leaves six in it and moves one to the parent.
    let leaf = 16 + 11 * size_of::<T>();
    let inner = leaf + 12 * size_of::<usize>();
    let leaves = if len == 0 { 0 } else { ((len + 2) / 7).max(1) };
    let inners = if leaves < 2 { 0 } else { (leaves / 6).max(1) };
    leaves * class(leaf) + inners * class(inner)
}

#[cfg(test)]
mod tests;
