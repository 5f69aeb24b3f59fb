//! The compressed values of a large hash. Each long value is a frame of its own.
//!
//! A write stores its value raw. The keyspace compresses it later, in a **walk** over the table:
//! [`HashTable::walk`] names values, and [`HashTable::store_compressed`] takes the results. The content
//! stays the same, so a running capture need not know.
//!
//! A table that compression has never met has no [`State`], and pays one test for each write.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use ochre_base::hash::hash;

use super::{Block, Fields, Form, HashTable};
use crate::arena::Ref;
use crate::compression::{Dictionaries, Dictionary, Heat, LENGTHS, Sizes, Window};
use crate::table::EntryRef;
use crate::text::Text;

/// A walk is due when one field in so many was written. That bounds its cost for each write.
const WALK_SHARE: usize = 16;
/// In a table with at most so many fields, one write makes a walk due.
const WALKED_AT_ONCE: usize = 1024;
/// A use of a table with more fields says too little about its single values, so it adds no heat.
const USED_AS_A_WHOLE: usize = 128;

/// A table's dictionaries, its heat, and the progress of its walk.
#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) dictionaries: Dictionaries,
    heat: Heat,
    /// Number of the reads of compressed values that the heat does not have yet.
    reads: AtomicUsize,
    /// Number of the long values that were stored raw since the last walk began.
    written: usize,
    /// The version of the dictionary of the last walk; `None` before the first.
    walked_with: Option<u64>,
    /// The running walk has a new dictionary, so it also tries the values that did not shrink.
    retries: bool,
    /// The scan cursor of the running walk; 0 if none runs.
    cursor: u64,
}

impl State {
    /// The value of a compressed block.
    #[inline(never)]
    pub(super) fn read<'a>(&'a self, stored: &'a [u8]) -> Text<'a> {
        // The shard's lock excludes other readers.
        self.reads.store(self.reads.load(Relaxed) + 1, Relaxed);
        Text::Compressed(self.dictionaries.view(stored))
    }

    /// Records that a raw value is stored.
    pub(super) fn note_write(&mut self, value: &[u8]) {
        self.written += usize::from(LENGTHS.contains(&value.len()));
    }
}

impl HashTable {
    /// The sizes of the compressed values.
    pub fn compressed_sizes(&self) -> Sizes {
        self.compression.as_ref().map_or_else(Sizes::default, |it| it.dictionaries.sizes())
    }

    /// The recent uses of the table's values.
    pub fn heat(&self) -> Heat {
        self.compression.as_ref().map_or_else(Heat::default, |it| it.heat)
    }

    /// Counts a use of the table that is worth `points`. Compressed values are judged by what they have
    /// cost instead: one point for each time that all of them were read.
    pub fn add_heat(&mut self, points: u8, now: Window) {
        let is_used_as_a_whole = self.len() <= USED_AS_A_WHOLE;
        let state = self.compression.get_or_insert_default();
        let reads = state.reads.get_mut();

        let points = match state.dictionaries.sizes().values {
            0 if is_used_as_a_whole => points,
            0 => 0,
            values => {
                u8::try_from(std::mem::replace(reads, *reads % values) / values).unwrap_or(u8::MAX)
            }
        };
        state.heat = state.heat.plus(points, now);
    }

    /// Whether a walk with the dictionary of this version has enough to do.
    pub fn is_walk_due(&self, version: u64) -> bool {
        let least = if self.len() <= WALKED_AT_ONCE { 1 } else { self.len() / WALK_SHARE };
        self.compression.as_ref().is_none_or(|state| {
            state.walked_with != Some(version) || state.written >= least || state.cursor != 0
        })
    }

    /// One step of a walk with the dictionary of this version. Emits the names and the values of some
    /// fields that it should compress. Returns false at the end of the walk.
    pub fn walk(&mut self, version: u64, mut emit: impl FnMut(&[u8], Text<'_>)) -> bool {
        let state = &mut **self.compression.get_or_insert_default();
        if state.cursor == 0 {
            state.retries = state.walked_with.replace(version) != Some(version);
            state.written = 0;
        }

        let fields = Fields(&self.arena);
        state.cursor = self.table.scan(state.cursor, Fields(&self.arena), |value| {
            let Block { form, name, value, .. } = fields.block(value);
            if form == Form::Compressed {
                let value = state.dictionaries.view(value);
                if value.dictionary.version != version {
                    emit(name, Text::Compressed(value));
                }
            } else if LENGTHS.contains(&value.len()) && (form == Form::Raw || state.retries) {
                emit(name, Text::Bytes(value));
            }
        });
        state.cursor != 0
    }

    /// Replaces the value of a field by its stored form under `dictionary`, if `is_same` accepts the
    /// present value. `None` says that the value does not shrink.
    pub fn store_compressed(
        &mut self,
        name: &[u8],
        is_same: impl FnOnce(Text<'_>) -> bool,
        dictionary: &Arc<Dictionary>,
        stored: Option<&[u8]>,
    ) {
        let Some(slot) = self.slot(hash(name), name) else { return };
        let at = self.table.value(slot);
        let Some(state) = &self.compression else { return };
        let old = match self.block(at) {
            Block { form: Form::Compressed, value, .. } => {
                Text::Compressed(state.dictionaries.view(value))
            }
            Block { value, .. } => Text::Bytes(value),
        };
        if !is_same(old) {
            return;
        }

        match (stored, old) {
            (Some(stored), _) => {
                self.replace_value(slot, stored, Form::Compressed, Some(dictionary));
            }
            (None, Text::Compressed(old)) => {
                self.replace_value(slot, &old.to_vec(), Form::Incompressible, None);
            }
            (None, _) => self.arena.bytes_mut(Ref::from_raw(at))[0] |= Form::Incompressible as u8,
        }
    }

    /// Stores all values raw. O(fields + bytes of the compressed values).
    pub fn decompress(&mut self) {
        let is_compressed = |at: &u32| self.block(*at).form == Form::Compressed;
        for at in Vec::from_iter(self.values().filter(is_compressed)) {
            let name = hash(self.block(at).name);
            let slot = self.table.find(name, |other| other == at).expect("the table has listed it");
            let value = self.field(at).value.to_vec();
            self.replace_value(slot, &value, Form::Raw, None);
        }

        // Even a few values of a large table must be compressed again.
        if let Some(state) = &mut self.compression {
            state.written = usize::MAX / 2;
            *state.reads.get_mut() = 0;
        }
    }

    /// Gives a field another form of its value. A compressed one comes with its dictionary.
    fn replace_value(
        &mut self,
        slot: EntryRef,
        value: &[u8],
        form: Form,
        dictionary: Option<&Arc<Dictionary>>,
    ) {
        let old = Block::read(self.arena.bytes(Ref::from_raw(self.table.value(slot))));
        let dictionaries = &mut self.compression.get_or_insert_default().dictionaries;
        if old.form == Form::Compressed {
            dictionaries.remove(old.value);
        }
        if let Some(dictionary) = dictionary {
            dictionaries.hold(dictionary);
            dictionaries.add(value);
        }

        let name = old.name.to_vec();
        self.rewrite(slot, old.size, &name, value, old.expiry, form);
    }

    /// A copy with the same compressed values. O(bytes).
    pub(in crate::hash) fn duplicate(&self) -> Self {
        let mut copy = Self::default();
        for at in self.values() {
            let Block { form, name, value, expiry, .. } = self.block(at);
            copy.insert(hash(name), name, value, expiry, form);

            if let (Form::Compressed, Some(state)) = (form, &self.compression) {
                let dictionaries = &mut copy.compression.get_or_insert_default().dictionaries;
                dictionaries.hold(state.dictionaries.view(value).dictionary);
                dictionaries.add(value);
            }
        }
        copy
    }
}
