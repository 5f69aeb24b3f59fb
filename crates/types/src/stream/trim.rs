//! Deletion of single stream entries, and trimming of the oldest entries.
//!
//! Trimming removes whole blocks first and then, unless it is approximate, single entries. An
//! approximate trim costs O(blocks) and keeps the same entries as Redis. [`References`] controls
//! how consumer groups' references are handled.

use std::collections::BTreeMap;

use smallvec::SmallVec;

use super::block::EntryHeader;
use super::id::StreamId;
use super::{Block, Stream};

/// The trim threshold.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bound {
    /// Keep at most this many entries (MAXLEN).
    Count(u64),
    /// Keep entries from this ID on (MINID).
    From(StreamId),
}

/// Policy for consumer groups' references to removed entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum References {
    /// Leave the references dangling (KEEPREF).
    #[default]
    Keep,
    /// Remove the references too (DELREF).
    Remove,
    /// Keep entries that any group has not yet read and acknowledged (ACKED).
    Respect,
}

/// Parameters of a trim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Trim {
    /// The trim threshold.
    pub bound: Bound,
    /// Remove only whole blocks.
    pub approximate: bool,
    /// Maximum entries that an approximate trim removes; 0 for no limit.
    pub limit: u64,
    /// Policy for references to removed entries.
    pub references: References,
}

/// The result of a trim. It has the effect of XDEL, XACK and a trim to the remaining length.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Trimmed {
    /// Number of entries removed.
    pub count: u64,
    /// The removed entries that came after a retained entry. They count as deleted.
    pub deleted: Vec<StreamId>,
    /// The pending entries that the trim has removed from consumer groups.
    pub released: Released,
}

/// Pending entries that were removed, by the name of their group.
pub type Released = BTreeMap<Box<[u8]>, Vec<StreamId>>;

/// The outcome of deleting an entry under a reference policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Deleted {
    /// The entry does not exist.
    Absent,
    /// The entry was deleted.
    Gone,
    /// The entry does not exist, but was still pending, and has been acknowledged.
    Acknowledged,
    /// The entry was kept because a group still needs it.
    Referenced,
}

impl Stream {
    /// Deletes an entry. Groups keep their references. O(log n), and one block.
    pub fn delete(&mut self, id: StreamId) -> bool {
        let Some((&master, block)) = self.blocks.range(..=id).next_back() else { return false };
        let Some(place) = block.find(id).filter(|place| !place.deleted) else { return false };
        self.keep_block(master);
        self.mark_deleted(master, &[place]);
        self.max_deleted_id = self.max_deleted_id.max(id);
        if id == self.first_id || self.len == 0 {
            self.find_first();
        }
        true
    }

    /// Marks live entries of one block as deleted. Removes the block if they were its last.
    fn mark_deleted(&mut self, master: StreamId, places: &[EntryHeader]) {
        let live = self.blocks.edit(master, |block| {
            for place in places {
                block.mark_deleted(place);
            }
            block.live()
        });
        if live == Some(0) {
            self.blocks.remove(master);
        }
        self.len -= places.len() as u64;
    }

    /// Deletes an entry under a reference policy. Adds O(groups log n).
    pub fn delete_with(
        &mut self,
        id: StreamId,
        references: References,
        released: &mut Released,
    ) -> Deleted {
        match references {
            References::Keep => {}
            References::Remove => self.forget(id, released),
            References::Respect if !self.contains(id) => return Deleted::Absent,
            References::Respect if self.is_needed(id) => return Deleted::Referenced,
            References::Respect => {}
        }
        if self.delete(id) { Deleted::Gone } else { Deleted::Absent }
    }

    /// Whether any group has yet to read or acknowledge the entry.
    pub fn is_needed(&self, id: StreamId) -> bool {
        self.groups.values().any(|group| group.needs(id))
    }

    /// Removes an entry from the PELs of all groups.
    fn forget(&mut self, id: StreamId, released: &mut Released) {
        self.change_groups(
            |group| group.pending(id).is_some(),
            |name, group| {
                group.acknowledge(id);
                released.entry(name.into()).or_default().push(id);
            },
        );
    }

    /// Removes old entries. O(blocks removed), plus a scan of one block; O(entries examined) unless
    /// references are kept.
    pub fn trim(&mut self, trim: &Trim) -> Trimmed {
        let respect = trim.references == References::Respect && !self.groups.is_empty();
        let mut trimmed = if respect { self.trim_unneeded(trim) } else { self.trim_front(trim) };
        if trimmed.count > 0 {
            self.find_first();
        }
        trimmed.deleted.retain(|id| self.len > 0 && *id > self.first_id);
        self.max_deleted_id = trimmed.deleted.iter().fold(self.max_deleted_id, |a, b| a.max(*b));
        trimmed
    }

    /// Whether a whole block can be trimmed.
    fn can_trim_block(&self, block: &Block, bound: Bound) -> bool {
        match bound {
            Bound::Count(max) => {
                self.len.checked_sub(block.live() as u64).is_some_and(|n| n >= max)
            }
            Bound::From(id) => block.last_id() < id,
        }
    }

    fn is_within(&self, bound: Bound) -> bool {
        matches!(bound, Bound::Count(max) if self.len <= max)
    }

    fn trim_front(&mut self, trim: &Trim) -> Trimmed {
        let mut trimmed = Trimmed::default();
        let remove = trim.references == References::Remove;
        while !self.is_within(trim.bound)
            && let Some((&master, block)) = self.blocks.first_key_value()
        {
            let live = block.live() as u64;
            if trim.approximate && trim.limit > 0 && trimmed.count + live > trim.limit {
                break;
            }

            if self.can_trim_block(block, trim.bound) {
                if remove {
                    // References to deleted entries stay, so that the result is the same for any blocks.
                    let first = block.place(block.first_at());
                    let places = std::iter::successors(first, |place| block.place(place.next));
                    let ids: Vec<StreamId> =
                        places.filter(|place| !place.deleted).map(|place| place.id).collect();
                    for id in ids {
                        self.forget(id, &mut trimmed.released);
                    }
                }
                self.drop_block(master);
                self.len -= live;
                trimmed.count += live;
            } else {
                if !trim.approximate {
                    self.trim_block(master, trim, &mut trimmed);
                }
                break;
            }
        }
        trimmed
    }

    /// Removes a block's out-of-bounds entries under the reference policy. Returns whether it has met
    /// an entry within bounds.
    fn trim_block(&mut self, master: StreamId, trim: &Trim, trimmed: &mut Trimmed) -> bool {
        let Some(block) = self.blocks.get(&master) else { return false };

        let mut to_delete = SmallVec::<EntryHeader, 4>::new();
        let mut at = block.first_at();
        let mut has_stopped = false;
        while let Some(place) = block.place(at) {
            has_stopped = match trim.bound {
                Bound::Count(max) => self.len - to_delete.len() as u64 <= max,
                Bound::From(id) => place.id >= id,
            };
            if has_stopped {
                break;
            }

            at = place.next;
            let is_needed = || trim.references == References::Respect && self.is_needed(place.id);
            if !place.deleted && !is_needed() {
                to_delete.push(place);
            }
        }

        self.keep_block(master);
        self.mark_deleted(master, &to_delete);
        trimmed.count += to_delete.len() as u64;
        for place in &to_delete {
            match trim.references {
                References::Keep => {}
                References::Remove => self.forget(place.id, &mut trimmed.released),
                References::Respect => trimmed.deleted.push(place.id),
            }
        }
        has_stopped
    }

    /// Trims entries that no group needs. An approximate trim considers only blocks entirely out of
    /// bounds.
    fn trim_unneeded(&mut self, trim: &Trim) -> Trimmed {
        let mut trimmed = Trimmed::default();
        let mut from = StreamId::MIN;
        while !self.is_within(trim.bound)
            && let Some((&master, block)) = self.blocks.range(from..).next()
        {
            // A group that has yet to read this block needs all later ones, too.
            if self.groups.values().any(|group| group.last_id < master) {
                break;
            }

            let over = trim.limit > 0 && trimmed.count + block.live() as u64 > trim.limit;
            let whole = self.can_trim_block(block, trim.bound);
            if trim.approximate && (over || !whole) {
                break;
            }
            let behind = block.last_id().next();
            let has_stopped = self.trim_block(master, trim, &mut trimmed);
            let Some(behind) = behind.filter(|_| !has_stopped) else { break };
            from = behind;
        }
        trimmed
    }

    fn find_first(&mut self) {
        self.first_id = self.first().map_or(StreamId::MIN, |entry| entry.id);
    }
}
