//! Counting and listing the keys of a cluster slot. [`ochre_base::slot`] describes their placement.

use std::ops::RangeInclusive;

use ochre_base::clock::UnixTime;
use ochre_base::slot;
use ochre_base::slot_set::SlotSet;

use super::{Db, Key, Stored};
use crate::entry::Entry;

/// Number of keys in each cluster slot of the shard. Holds no memory outside cluster mode.
#[derive(Default)]
pub(super) struct SlotCounts {
    keys: Box<[u32]>,
    /// Any key hash that maps to this shard.
    hash: u64,
}

impl SlotCounts {
    /// The key counter of the cluster slot that `hash` belongs to.
    #[inline]
    pub(super) fn of(&mut self, hash: u64) -> Option<&mut u32> {
        let place = slot::place_in_shard(hash)?;
        if self.keys.is_empty() {
            *self = Self { keys: vec![0; slot::slots_of_shard()].into(), hash };
        }
        self.keys.get_mut(place)
    }
}

impl Db {
    /// Makes active expiry visit a segment again: it holds expired keys of a running import.
    pub(crate) fn keep_segment_due(&mut self, segment: usize, now: UnixTime) {
        self.table.set_earliest(segment, super::deadline(now));
    }

    /// Makes active expiry visit a hash of a running import again in a second.
    pub fn postpone_hash(&mut self, name: &[u8], now: UnixTime) {
        let value = self.find(Key::new(name)).and_then(|slot| self.stored(&self.entry(slot)).ok());
        let is_set = value.and_then(Stored::set).is_some();
        self.field_expiries.note(name, super::deadline(now + 1000), is_set);
    }

    /// Number of keys in a cluster slot of this shard, including expired ones not yet deleted.
    /// O(1).
    pub fn slot_len(&self, slot: u16) -> usize {
        let place = slot::stretch(slot).and_then(|at| slot::place_in_shard(at.hash));
        place.and_then(|place| self.slots.keys.get(place)).map_or(0, |count| *count as usize)
    }

    /// Number of keys outside the `hidden` cluster slots. O(slots of the shard) if any are hidden.
    pub fn len_without(&self, hidden: Option<&SlotSet>) -> usize {
        let mut len = self.len();
        let Some(hidden) = hidden else { return len };
        for (index, &count) in self.slots.keys.iter().enumerate() {
            if count > 0 && hidden.contains(slot::slot_at(index, self.slots.hash)) {
                len -= count as usize;
            }
        }
        len
    }

    /// The entries of a cluster slot of this shard. O(keys of the slot).
    pub fn slot_entries(&self, slot: u16) -> impl Iterator<Item = Entry<'_>> {
        let stretch = slot::stretch(slot).filter(|_| self.slot_len(slot) > 0);
        let prefixes = stretch.map(|stretch| stretch.prefixes);
        let values = prefixes.map(|near| self.table.between(*near.start(), *near.end()));
        let entries = values.into_iter().flatten().map(|value| self.entry_of(value));
        entries.filter(move |entry| slot::slot_of(entry.key) == slot)
    }

    /// The entries of a cluster slot whose upper 32 hash bits are in the given part of the slot's
    /// range.
    pub fn slot_entries_between(
        &self,
        slot: u16,
        prefixes: RangeInclusive<u32>,
    ) -> impl Iterator<Item = Entry<'_>> {
        let near = self.table.between(*prefixes.start(), *prefixes.end());
        near.map(|value| self.entry_of(value)).filter(move |entry| {
            let prefix = (slot::hash_key(entry.key) >> 32) as u32;
            prefixes.contains(&prefix) && slot::slot_of(entry.key) == slot
        })
    }
}
