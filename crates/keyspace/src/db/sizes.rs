//! The memory of a database and of its keys.

use ochre_types::arena::Arena;
use ochre_types::table::EntryRef;
use ochre_types::value::Value;

use crate::entry::Entry;

use super::{Db, Stored};

impl Db {
    /// Heap bytes held by the table and by the arena, in that order.
    pub fn heap_bytes(&self) -> (usize, usize) {
        (self.table.heap_bytes(), self.arena.held_bytes())
    }

    /// Memory used by the key at `slot`, including its value and its table slot.
    pub fn key_bytes(&self, slot: EntryRef) -> usize {
        self.entry_bytes(&self.entry(slot))
    }

    /// Like [`Db::entry_bytes`], but takes the elements of a long list as small instead of walking it.
    pub fn quick_bytes(&self, entry: &Entry<'_>) -> usize {
        const LONG: usize = 4096;
        const ELEMENT_BYTES: usize = 64;

        match self.stored(entry) {
            Ok(Stored::Object(Value::List(list))) if list.len() > LONG => {
                list.len() * ELEMENT_BYTES
            }
            _ => self.entry_bytes(entry),
        }
    }

    /// Memory used by an entry, including its value and its table slot.
    pub fn entry_bytes(&self, entry: &Entry<'_>) -> usize {
        let value = match self.stored(entry) {
            Ok(Stored::Object(value)) => size_of::<Value>() + value.heap_bytes(),
            Ok(Stored::Inline(..) | Stored::Compressed(_)) | Err(_) => 0,
        };
        Arena::usable(entry.bytes.len()) + value + 8
    }
}
