//! Changes the form of a database's keys between hot and cold. [`crate::cold`] says when.

use std::sync::Arc;

use ochre_base::ledger::{self, holder};
use ochre_cold::{ColdStore, Fetch, Hold, ReadError, Refusal, Stub};
use ochre_types::arena::Ref;
use ochre_types::table::EntryRef;
use ochre_types::text::TextBuffer;

use super::{Db, Key, Stored};
use crate::cold::form::{self, Thawed};
use crate::entry::{Entry, Kind};

/// The length from which a value is spilled, in bytes. A shorter one saves too little beside its stub.
pub(crate) const SPILL_MIN: usize = 96;
/// The most pages that a search for victims looks at under one lock.
const PAGES_MAX: usize = 64;
/// Number of large values from which their memory is estimated.
const SAMPLES: usize = 16;

/// A database's stubs, and its values that could become stubs.
#[derive(Debug, Default)]
pub(super) struct Stubs {
    /// Set from the first stub on.
    store: Option<Arc<ColdStore>>,
    count: usize,
    /// The bytes of the values from [`SPILL_MIN`] on that lie in their entries, and may be spilled.
    pub(super) inline_bytes: usize,
    /// The next page at which the search for victims looks.
    cursor: u32,
    /// The search has found a victim since it last began at the first page.
    has_found: bool,
    /// The part of [`Db::hot_bytes`] in which a whole search has found nothing, as in blessed keys.
    pinned_bytes: usize,
}

impl Stubs {
    fn store(&self) -> &Arc<ColdStore> {
        self.store.as_ref().expect("a stub enters a database with its store")
    }

    pub(super) fn add(&mut self, value: &[u8]) {
        self.count += 1;
        self.store().add_stub(Stub::from_bytes(value));
    }

    pub(super) fn remove(&mut self, value: &[u8]) {
        self.count -= 1;
        self.store().remove_stub(Stub::from_bytes(value));
    }

    /// Prepares for the stub of `hold`, and returns the value of its entry.
    pub(super) fn admit(&mut self, hold: &Hold) -> [u8; 12] {
        self.store.get_or_insert_with(|| Arc::clone(hold.store()));
        hold.stub().to_bytes()
    }
}

/// A key that may be spilled.
pub(crate) struct Candidate {
    block: Ref,
    pub(crate) access: u32,
}

impl Drop for Db {
    fn drop(&mut self) {
        if self.has_stubs() {
            self.all_stubs().for_each(|stub| self.stubs.store().remove_stub(stub));
        }
    }
}

impl Db {
    /// Whether any value is cold.
    #[inline]
    pub fn has_stubs(&self) -> bool {
        self.stubs.count > 0
    }

    /// The stub of a key, if its value is cold. The key may have expired.
    #[inline]
    pub fn stub_of(&self, key: Key<'_>) -> Option<Stub> {
        if !self.has_stubs() {
            return None;
        }
        self.stub_in(self.table.value(self.find(key)?))
    }

    #[inline]
    fn stub_in(&self, block: u32) -> Option<Stub> {
        let is_cold = Entry::kind_of(self.block_of(block)) == Kind::Cold;
        is_cold.then(|| Stub::from_bytes(self.entry_of(block).value))
    }

    /// The block and the stub of the key with this hash whose record has this address.
    pub(super) fn find_stub(&self, hash: u64, address: u64) -> Option<(u32, Stub)> {
        let has_address = |block| self.stub_in(block).is_some_and(|it| it.address() == address);
        let block = self.table.value(self.table.find(hash, has_address)?);
        Some((block, self.stub_in(block)?))
    }

    /// Whether the value of some key with this hash is cold.
    pub fn is_cold(&self, hash: u64) -> bool {
        let slot = self.has_stubs().then(|| self.find_by_hash(hash)).flatten();
        slot.is_some_and(|slot| self.stub_in(self.table.value(slot)).is_some())
    }

    /// All stubs. O(keys).
    pub(crate) fn all_stubs(&self) -> impl Iterator<Item = Stub> {
        self.table.iter().filter_map(|block| self.stub_in(block))
    }

    /// Keeps the record of one of this database's stubs.
    pub fn hold(&self, stub: Stub) -> Hold {
        self.stubs.store().hold(stub)
    }

    pub(super) fn hold_captured(&self, stub: Stub) -> Hold {
        self.stubs.store().hold_captured(stub)
    }

    /// Shows `look` the value of an entry. A cold one stays cold, and the thread waits for a copy.
    pub fn with_stored<R>(
        &self,
        entry: &Entry<'_>,
        look: impl FnOnce(Stored<'_>) -> R,
    ) -> Result<R, ReadError> {
        self.with_fetched(entry, None, look)
    }

    /// Like [`Db::with_stored`], but waits only for a value that `fetch` lacks.
    pub fn with_fetched<R>(
        &self,
        entry: &Entry<'_>,
        fetch: Option<&Fetch>,
        look: impl FnOnce(Stored<'_>) -> R,
    ) -> Result<R, ReadError> {
        match self.stored(entry) {
            Ok(stored) => Ok(look(stored)),
            Err(stub) => {
                let read = || self.stubs.store().read(vec![stub])?.get(stub).expect("it has ended");
                let value = fetch.and_then(|it| it.get(stub)).unwrap_or_else(read)?;
                Ok(form::with_record(stub, &value, look))
            }
        }
    }

    /// Stores the value that was read for the stub at `slot`.
    pub fn thaw(&mut self, slot: EntryRef, stub: Stub, value: &Arc<Vec<u8>>) {
        match form::thaw(stub, value) {
            Thawed::Inline(kind) => self.replace(slot, kind, value),
            Thawed::Object(object) => {
                let index = self.objects.add(object);
                self.replace(slot, Kind::Object, &index.to_le_bytes());
            }
        }
    }

    /// Gives the key at `slot` the stub of `hold` again, if it still has the `value` that was read for that.
    /// `has_changed` says whether any key has been written since [`Db::thaw`].
    pub fn refreeze(&mut self, slot: EntryRef, hold: &Hold, value: &[u8], has_changed: bool) {
        let entry = self.entry(slot);
        let is_same = |stored| form::is_same(stored, hold.stub(), value, has_changed);
        if !entry.is_blessed() && self.stored(&entry).is_ok_and(is_same) {
            self.freeze(slot, hold);
        }
    }

    fn freeze(&mut self, slot: EntryRef, hold: &Hold) {
        let stub = self.stubs.admit(hold);
        self.replace(slot, Kind::Cold, &stub);
    }

    /// Makes a value of up to `len_max` bytes cold, unless it is blessed. Returns the bytes that it had in memory.
    pub fn spill(
        &mut self,
        slot: EntryRef,
        store: &Arc<ColdStore>,
        len_max: usize,
    ) -> Result<usize, Refusal> {
        let entry = self.entry(slot);
        let Some(bytes) = self.spillable_bytes(&entry, len_max) else { return Ok(0) };
        let stored = self.hot(&entry);
        let _room = ledger::take::<holder::Cold>(form::encoding_bytes(stored))
            .map_err(|_| Refusal::NoMemory)?;

        let mut buffer = TextBuffer::default();
        let (tag, value) = form::encode(stored, &mut buffer);
        // The length of a table's record was only estimated.
        if value.len() > store.value_max() {
            return Ok(0);
        }
        let hold = store.append(slot.hash(), tag, &value)?;
        drop(value);
        self.freeze(slot, &hold);
        Ok(bytes)
    }

    /// The bytes that an entry's value has in memory, if it may be spilled.
    fn spillable_bytes(&self, entry: &Entry<'_>, len_max: usize) -> Option<usize> {
        form::spillable_bytes(self.stored(entry).ok()?, len_max).filter(|_| !entry.is_blessed())
    }

    /// Like [`Db::spill`]. The database has not changed since the search, but for other spills.
    pub(crate) fn spill_candidate(
        &mut self,
        candidate: &Candidate,
        store: &Arc<ColdStore>,
        len_max: usize,
    ) -> Result<usize, Refusal> {
        let key = Key::new(Entry::key_of(self.arena.bytes(candidate.block)));
        self.spill(self.find(key).expect("a live block is in the table"), store, len_max)
    }

    /// Goes on with the search through the arena, until it has about `wanted` keys that may be spilled.
    pub(crate) fn find_candidates(&mut self, wanted: usize, len_max: usize) -> Vec<Candidate> {
        let has_objects = self.objects.end() > 0;
        let mut found = Vec::with_capacity(2 * wanted);
        let mut blocks = Vec::new();
        let start = self.stubs.cursor;
        let mut has_wrapped = false;

        for _ in 0..PAGES_MAX {
            if found.len() >= wanted || (has_wrapped && self.stubs.cursor >= start) {
                break;
            }
            let Some((page, next)) = self.arena.page(Ref::from_raw(self.stubs.cursor)) else {
                self.end_search(len_max);
                // No key may be found twice, although the arena ends before `start`.
                if std::mem::replace(&mut has_wrapped, true) {
                    break;
                }
                continue;
            };

            self.stubs.cursor = next.raw();
            let is_wide = page.step > SPILL_MIN;
            if is_wide || has_objects {
                let may_be_long =
                    |number: &usize| match Entry::kind_of(&page.bytes[number * page.step..]) {
                        Kind::Object => true,
                        kind => is_wide && kind != Kind::Cold,
                    };
                blocks.extend(page.live.iter().filter(may_be_long).map(|it| page.block(it)));
            }
            for block in blocks.drain(..) {
                let entry = self.entry_of(block.raw());
                if self.spillable_bytes(&entry, len_max).is_some_and(|bytes| bytes >= SPILL_MIN) {
                    found.push(Candidate { block, access: entry.access });
                    self.stubs.has_found = true;
                }
            }
        }
        found
    }

    fn end_search(&mut self, len_max: usize) {
        self.stubs.cursor = Ref::FIRST.raw();
        self.stubs.pinned_bytes = 0;
        if !std::mem::take(&mut self.stubs.has_found) {
            self.stubs.pinned_bytes = self.hot_bytes(0, len_max);
        }
    }

    /// Estimates the bytes that spills could free. Successive values of `round` cover all large values. O(1).
    pub(crate) fn hot_bytes(&mut self, round: usize, len_max: usize) -> usize {
        let end = self.objects.end();
        let stride = end.div_ceil(SAMPLES).max(1);
        let length = |index: usize| {
            form::spillable_bytes(Stored::Object(self.objects.get(index as u32)?), len_max)
        };
        let sampled: usize = (round % stride..end).step_by(stride).filter_map(length).sum();

        let bytes = self.stubs.inline_bytes + stride * sampled;
        self.stubs.pinned_bytes = self.stubs.pinned_bytes.min(bytes);
        bytes - self.stubs.pinned_bytes
    }

    /// Replaces the stub with this hash and address by that of the record which `copy` returns. The entry stays in
    /// its place, and keeps its mark for a snapshot. Returns whether it was found.
    pub(crate) fn relocate(
        &mut self,
        hash: u64,
        address: u64,
        copy: &mut dyn FnMut(Stub) -> Option<Hold>,
    ) -> bool {
        let Some((block, old)) = self.find_stub(hash, address) else { return false };

        if let Some(hold) = copy(old) {
            let new = hold.stub().to_bytes();
            self.stubs.add(&new);
            crate::entry::replace_value(
                self.arena.bytes_mut(Ref::from_raw(block)),
                Kind::Cold,
                &new,
            );
            self.stubs.remove(&old.to_bytes());
        }
        true
    }

    /// Whether the counts of stubs and of spillable bytes are those of the entries. O(keys).
    pub(crate) fn has_exact_counts(&self) -> bool {
        let entries = self.table.iter().map(|block| self.entry_of(block));
        let long =
            entries.filter(|it| super::counts::is_spillable(&self.dictionaries, it.kind, it.value));
        long.map(|entry| entry.value.len()).sum::<usize>() == self.stubs.inline_bytes
            && self.all_stubs().count() == self.stubs.count
    }
}
