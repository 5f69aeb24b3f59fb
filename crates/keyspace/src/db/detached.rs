//! Moves and copies a value to another key without converting it, for RENAME, MOVE and COPY.

use std::sync::Arc;

use ochre_base::clock::UnixTime;
use ochre_cold::{Hold, Stub};
use ochre_types::compression::Dictionary;
use ochre_types::table::EntryRef;
use ochre_types::value::Value;

use crate::entry::{Entry, Kind};
use crate::snapshot::Ticket;

use super::{Db, Key, NewValue, Stored};

/// A value removed from its key, in its stored form.
#[derive(Debug)]
pub enum Detached {
    /// A small value: its kind and its bytes.
    Inline(Kind, Vec<u8>),
    /// A compressed string or small hash, with its dictionary.
    Compressed(Arc<Dictionary>, Vec<u8>),
    /// The stub of a cold value. It may only return to the same key, whose hash its record has.
    Cold(Hold),
    /// A large value, stored outside its entry.
    Object(Value),
    /// A large value that a snapshot is still capturing in parts.
    Open(Value, Arc<Ticket>),
}

/// A value removed from its key, with the expiry and access clock that move with it.
#[derive(Debug)]
pub struct TakenValue {
    /// The value in its stored form.
    pub value: Detached,
    /// The key's expiry.
    pub expiry: Option<UnixTime>,
    /// The key's LRU or LFU access clock.
    pub access: u32,
    /// Whether eviction spares the key.
    pub is_blessed: bool,
}

impl Db {
    /// Removes the key at `slot` and returns its value in stored form, its expiry and its access
    /// clock: for RENAME and MOVE. O(1) for large values.
    pub fn detach(&mut self, slot: EntryRef) -> TakenValue {
        self.capture(slot);
        let entry = self.entry(slot);
        let kind = entry.kind;
        let expiry = entry.expiry;
        let access = entry.access;
        let is_blessed = entry.is_blessed();
        let inline = self.copy_inline(&entry);
        let object = (kind == Kind::Object).then(|| entry.object());
        // The ticket is taken first. Otherwise `remove` would keep the value for the snapshot.
        let ticket = object.and_then(|object| self.opens.as_mut()?.remove(object));
        let detached = match (self.remove(slot), ticket) {
            (Some(value), Some(ticket)) => Detached::Open(value, ticket),
            (Some(value), None) => Detached::Object(value),
            (None, _) => inline,
        };
        self.forget_opens();
        TakenValue { value: detached, expiry, access, is_blessed }
    }

    /// Like [`Db::put`], for a value from [`Db::detach`]. The key is blessed only if that one was.
    pub fn attach(
        &mut self,
        key: Key<'_>,
        slot: Option<EntryRef>,
        taken: TakenValue,
    ) -> Option<Value> {
        if let Some(slot) = slot {
            self.set_blessed(slot, false);
        }
        let old = self.put(key, slot, NewValue::Detached(taken.value), taken.expiry, taken.access);
        if taken.is_blessed {
            self.bless(key);
        }
        old
    }

    /// A copy of the value at `slot`: for COPY. O(value).
    pub fn copy(&self, slot: EntryRef) -> Detached {
        let entry = self.entry(slot);
        match self.hot(&entry) {
            Stored::Object(value) => Detached::Object(value.duplicate()),
            _ => self.copy_inline(&entry),
        }
    }

    fn copy_inline(&self, entry: &Entry<'_>) -> Detached {
        let bytes = entry.value.to_vec();
        match entry.kind {
            Kind::Compressed => {
                Detached::Compressed(Arc::clone(self.dictionaries.view(&bytes).dictionary), bytes)
            }
            Kind::Cold => Detached::Cold(self.hold(Stub::from_bytes(&bytes))),
            kind => Detached::Inline(kind, bytes),
        }
    }
}
