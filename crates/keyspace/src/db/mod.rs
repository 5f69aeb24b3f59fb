//! One database of one shard. All access to keys goes through this module.
//!
//! A database consists of a table of references, an arena of entries, and a slab of large values.
//! All mutation goes through [`Db::put`], [`Db::edit`], [`Db::set_expiry`], [`Db::set_access`] and
//! [`Db::remove`], which keep the deadline counts and the accounting right, and which capture an
//! entry for a snapshot before it changes (`db/walk`).
//!
//! Small values are stored inline in their entry. Editing a small collection copies it into a
//! [`Value`] on a scratch buffer and back. Two copies of at most [`INLINE_MAX`] bytes cost less
//! than a cache miss.
//!
//! Invariants: an entry of kind `Object` names a live object and no two entries name the same;
//! a key keeps its blessing until it is removed; collections are never empty; `expires` of an entry
//! agrees with its segment's deadline count.

mod blessed;
mod cold;
mod compressed;
mod counts;
mod defrag;
mod detached;
mod due;
mod labels;
mod prefetching;
mod sizes;
mod slots;
mod walk;

use std::sync::Arc;

use ochre_base::clock::UnixTime;
use ochre_base::num::parse_i64;
use ochre_base::slot::hash_key;
use ochre_base::token::{self, Stop};
use ochre_cold::Stub;
use ochre_types::arena::{Arena, Ref};
use ochre_types::compression::{Compressed, Dictionaries};
use ochre_types::pool::Pool;
use ochre_types::table::{EntryRef, Keyed, Table, prefetch};
use ochre_types::value::{Type, Value};
use smallvec::SmallVec;

use crate::compression::warm::WarmKeys;
use crate::entry::{
    Entry, Kind, Parts, int_bytes, replace_value, set_access, set_blessed, set_kind,
};
use crate::field_expiry::FieldExpiries;
use crate::inline::{from_inline, packed_form};
use crate::snapshot::{Opens, Walk};

pub(crate) use compressed::{Piece, Subject};
pub use defrag::{DbCursor, Defragged};
pub use detached::{Detached, TakenValue};
pub use ochre_types::text::{Text, TextBuffer};
use slots::SlotCounts;

/// Maximum size of an inline string, in bytes.
pub const INLINE_STRING_MAX: usize = 1536;
/// Longest packed collection that stays in its entry after an edit, in bytes.
pub const INLINE_MAX: usize = 512;
/// Maximum elements of an inline list larger than [`INLINE_MAX`]. Bounds the cost of LLEN, which
/// must count them.
const INLINE_LIST_ELEMENTS_MAX: usize = 64;

/// A key with its hash, so that it is hashed once for lock, prefetch and lookup.
#[derive(Clone, Copy, Debug)]
pub struct Key<'a> {
    /// The key's bytes.
    pub name: &'a [u8],
    /// The hash of `name`.
    pub hash: u64,
}

impl<'a> Key<'a> {
    /// Hashes `name`.
    #[inline]
    pub fn new(name: &'a [u8]) -> Self {
        Self { name, hash: hash_key(name) }
    }
}

/// A value to be stored whole.
#[derive(Debug)]
pub enum NewValue<'a> {
    /// A string, stored as an integer if it is canonical integer text.
    Text(&'a [u8]),
    /// A string that is reported as `raw`.
    Raw(&'a [u8]),
    /// A string value given as an integer.
    Int(i64),
    /// Any value in its general form; stored inline if small.
    Whole(Value),
    /// A value moved from another key, in its stored form.
    Detached(Detached),
}

/// A borrowed value in its stored form.
#[derive(Clone, Copy, Debug)]
pub enum Stored<'a> {
    /// A small value in its entry.
    Inline(Kind, &'a [u8]),
    /// A compressed string or small hash.
    Compressed(Compressed<'a>),
    /// A large value, stored outside its entry.
    Object(&'a Value),
}

struct Blocks<'a>(&'a Arena);

impl Keyed for Blocks<'_> {
    #[inline]
    fn hash(&self, value: u32) -> u64 {
        Key::new(Entry::key_of(self.0.bytes(Ref::from_raw(value)))).hash
    }

    #[inline]
    fn prefetch(&self, value: u32) {
        prefetch(&self.0.bytes(Ref::from_raw(value))[0]);
    }

    #[inline]
    fn has_deadline(&self, value: u32) -> bool {
        Entry::expires(self.0.bytes(Ref::from_raw(value)))
    }
}

/// One shard's part of a database: a hash table, an arena of entries and the large values.
pub struct Db {
    table: Table,
    slots: SlotCounts,
    arena: Arena,
    objects: Pool<Value>,
    /// Reusable buffer for editing small collections.
    scratch: Vec<u8>,
    /// Index of hashes with expiring fields.
    field_expiries: FieldExpiries,
    labels: labels::Labels,
    blessed: blessed::Counts,
    pub(crate) dictionaries: Dictionaries,
    pub(crate) warm: WarmKeys,
    stubs: cold::Stubs,
    /// The value of the snapshot bit in entries that the last snapshot has copied, or that were
    /// created after it began.
    mark: bool,
    /// The snapshot in progress.
    walk: Option<Walk>,
    /// Keys that a snapshot copies incrementally. They may outlast the snapshot's scan of this
    /// database.
    opens: Option<Box<Opens>>,
}

impl Default for Db {
    fn default() -> Self {
        Self {
            table: Table::new(),
            slots: SlotCounts::default(),
            arena: Arena::shared(),
            objects: Pool::new(),
            scratch: Vec::new(),
            field_expiries: FieldExpiries::default(),
            labels: labels::Labels::default(),
            blessed: blessed::Counts::default(),
            dictionaries: Dictionaries::default(),
            warm: WarmKeys::default(),
            stubs: cold::Stubs::default(),
            mark: false,
            walk: None,
            opens: None,
        }
    }
}

impl std::fmt::Debug for Db {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Db").field("keys", &self.table.len()).finish()
    }
}

impl Db {
    /// Number of keys, including expired ones not yet deleted.
    #[inline]
    pub fn len(&self) -> usize {
        self.table.len()
    }

    /// Whether the database has no keys in this shard.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.table.is_empty()
    }

    /// Number of keys with a TTL.
    #[inline]
    pub fn expires(&self) -> usize {
        self.table.deadlines()
    }

    /// The underlying hash table, for expiry, eviction, SCAN and statistics.
    #[inline]
    pub fn table(&self) -> &Table {
        &self.table
    }

    /// Finds a key's position, even if the key has expired.
    #[inline]
    pub fn find(&self, key: Key<'_>) -> Option<EntryRef> {
        let arena = &self.arena;
        self.table.find(key.hash, |v| Entry::has_key(arena.bytes(Ref::from_raw(v)), key.name))
    }

    /// The entry at `slot`.
    #[inline(always)]
    pub fn entry(&self, slot: EntryRef) -> Entry<'_> {
        self.entry_of(self.table.value(slot))
    }

    /// Decodes the entry at block reference `value`.
    #[inline(always)]
    pub fn entry_of(&self, value: u32) -> Entry<'_> {
        Entry::parse(self.block_of(value))
    }

    /// The bytes from the start of the entry that a value of the table refers to.
    #[inline]
    pub(crate) fn block_of(&self, value: u32) -> &[u8] {
        self.arena.bytes(Ref::from_raw(value))
    }

    /// The value of one of this database's entries, or its stub if it is cold.
    #[inline(always)]
    pub fn stored<'a>(&'a self, entry: &Entry<'a>) -> Result<Stored<'a>, Stub> {
        match entry.kind {
            Kind::Object => Ok(Stored::Object(
                self.objects.get(entry.object()).expect("an entry's object lives"),
            )),
            Kind::Compressed => Ok(Stored::Compressed(self.dictionaries.view(entry.value))),
            Kind::Cold => Err(Stub::from_bytes(entry.value)),
            Kind::Bytes
            | Kind::RawBytes
            | Kind::Int
            | Kind::List
            | Kind::Ints
            | Kind::Hash(_)
            | Kind::HashEx(_)
            | Kind::Set(_)
            | Kind::Zset(_) => Ok(Stored::Inline(entry.kind, entry.value)),
        }
    }

    /// The value of an entry that a handler uses.
    ///
    /// # Panics
    /// If it is cold. Then the command's row wrongly says that it does not read the key (I42).
    #[inline(always)]
    pub fn hot<'a>(&'a self, entry: &Entry<'a>) -> Stored<'a> {
        self.stored(entry).unwrap_or_else(|_| panic!("a handler has met a cold value"))
    }

    /// The type of an entry's value, which may be cold.
    pub fn type_of(&self, entry: &Entry<'_>) -> Type {
        self.stored(entry).map_or_else(crate::cold::form::type_of, Stored::type_of)
    }

    /// Like [`Db::hot`], as a string; `None` when it is of another type.
    #[inline]
    pub fn text<'a>(&'a self, entry: &Entry<'a>) -> Option<Text<'a>> {
        match entry.kind {
            Kind::Bytes | Kind::RawBytes => Some(Text::Bytes(entry.value)),
            _ => self.hot(entry).text(),
        }
    }

    /// Stores a value under `key`, replacing any existing one. Returns the old large value for the
    /// caller to free. `slot` is the result of [`Db::find`]. O(value).
    #[inline]
    pub fn put(
        &mut self,
        key: Key<'_>,
        slot: Option<EntryRef>,
        value: NewValue<'_>,
        expiry: Option<UnixTime>,
        access: u32,
    ) -> Option<Value> {
        self.field_expiries.forget(key.name);

        let mut int = [0; 8];
        let mark = self.mark;
        let index;
        let (kind, bytes): (Kind, &[u8]) = match value {
            NewValue::Text(text) if text.len() <= INLINE_STRING_MAX => match parse_i64(text) {
                Some(n) => (Kind::Int, int_bytes(n, &mut int)),
                None => (Kind::Bytes, text),
            },
            NewValue::Raw(text) if text.len() <= INLINE_STRING_MAX => (Kind::RawBytes, text),
            NewValue::Int(n) => (Kind::Int, int_bytes(n, &mut int)),
            NewValue::Text(text) | NewValue::Raw(text) => {
                index = self.objects.add(Value::Str(Arc::new(text.to_vec()))).to_le_bytes();
                (Kind::Object, &index)
            }
            NewValue::Whole(value) | NewValue::Detached(Detached::Object(value)) => {
                return self.put_whole(key, slot, value, expiry, access);
            }
            NewValue::Detached(Detached::Compressed(dictionary, stored)) => {
                let value = Compressed { dictionary: &dictionary, stored: &stored };
                if let kind @ Kind::HashEx(_) = Kind::inside(value) {
                    note_fields(
                        &mut self.field_expiries,
                        key.name,
                        &from_inline(kind, value.to_vec()),
                    );
                }
                self.dictionaries.hold(&dictionary);
                return self.put_compressed(key, slot, &stored, expiry, access);
            }
            NewValue::Detached(Detached::Cold(hold)) => {
                let value = &self.stubs.admit(&hold);
                let parts = Parts { kind: Kind::Cold, access, key: key.name, expiry, value, mark };
                return self.write(slot, parts, key.hash);
            }
            NewValue::Detached(Detached::Open(value, ticket)) => {
                note_fields(&mut self.field_expiries, key.name, &value);
                let object = self.objects.add(value);
                self.opens.get_or_insert_default().insert(object, ticket);
                return self.write_object(key, slot, object, expiry, access);
            }
            NewValue::Detached(Detached::Inline(kind @ Kind::HashEx(_), bytes)) => {
                // `put_whole` enters the new key into the index of expiring fields.
                let value = from_inline(kind, bytes);
                return self.put_whole(key, slot, value, expiry, access);
            }
            NewValue::Detached(Detached::Inline(kind, bytes)) => {
                let parts = Parts { kind, access, key: key.name, expiry, value: &bytes, mark };
                return self.write(slot, parts, key.hash);
            }
        };

        self.write(
            slot,
            Parts { kind, access, key: key.name, expiry, value: bytes, mark },
            key.hash,
        )
    }

    #[inline(never)]
    fn put_compressed(
        &mut self,
        key: Key<'_>,
        slot: Option<EntryRef>,
        value: &[u8],
        expiry: Option<UnixTime>,
        access: u32,
    ) -> Option<Value> {
        let kind = Kind::Compressed;
        let mark = self.mark;
        self.write(slot, Parts { kind, access, key: key.name, expiry, value, mark }, key.hash)
    }

    fn put_whole(
        &mut self,
        key: Key<'_>,
        slot: Option<EntryRef>,
        mut value: Value,
        expiry: Option<UnixTime>,
        access: u32,
    ) -> Option<Value> {
        note_fields(&mut self.field_expiries, key.name, &value);
        let mark = self.mark;
        match inline_form(&value, whole_inline_max(&value)) {
            Some((kind, bytes)) => self.write(
                slot,
                Parts { kind, access, key: key.name, expiry, value: bytes, mark },
                key.hash,
            ),
            None => {
                value.shrink_to_fit();
                let labels = labels::of(&value);
                let object = self.objects.add(value);
                let old = self.write_object(key, slot, object, expiry, access);
                self.labels.add(key.name, labels);
                old
            }
        }
    }

    fn write_object(
        &mut self,
        key: Key<'_>,
        slot: Option<EntryRef>,
        object: u32,
        expiry: Option<UnixTime>,
        access: u32,
    ) -> Option<Value> {
        let kind = Kind::Object;
        let mark = self.mark;
        let value = &object.to_le_bytes();
        self.write(slot, Parts { kind, access, key: key.name, expiry, value, mark }, key.hash)
    }

    /// Writes an entry over the one at `slot`, or as a new one. Returns the old large value, unless
    /// the new entry names the same object.
    #[inline]
    fn write(&mut self, slot: Option<EntryRef>, parts: Parts<'_>, hash: u64) -> Option<Value> {
        counts::enter(&mut self.dictionaries, &mut self.stubs, parts.kind, parts.value);
        let size = parts.size();
        let Some(slot) = slot else {
            let block = self.arena.alloc(size);
            parts.write(self.arena.bytes_mut(block));
            let blocks = Blocks(&self.arena);
            self.table.insert(hash, block.raw(), blocks);
            if let Some(count) = self.slots.of(hash) {
                *count += 1;
            }
            if let Some(at) = parts.expiry {
                self.note_new_deadline(parts.key, hash, at);
            }
            return None;
        };

        self.capture(slot);
        let block = Ref::from_raw(self.table.value(slot));
        let old = Entry::parse(self.arena.bytes(block));
        let old_size = old.bytes.len();
        let had_expiry = old.expiry.is_some();
        let is_blessed = old.is_blessed();
        let old_object = (old.kind == Kind::Object).then(|| old.object());
        counts::leave(&mut self.dictionaries, &mut self.stubs, old.kind, old.value);

        match (had_expiry, parts.expiry) {
            (false, Some(at)) => self.table.add_deadline(slot, deadline(at)),
            (true, Some(at)) => self.table.move_deadline(slot, deadline(at)),
            (true, None) => self.table.drop_deadline(slot),
            (false, None) => {}
        }

        if Arena::usable(old_size) == Arena::usable(size) {
            // The new entry has the size class of the old one, so it can keep the block.
            parts.write_over(self.arena.bytes_mut(block));
        } else {
            let fresh = self.arena.alloc(size);
            parts.write(self.arena.bytes_mut(fresh));
            self.arena.free(block, old_size);
            self.table.replace(slot, fresh.raw());
        }
        if is_blessed {
            self.bless_again(slot, had_expiry);
        }

        let index = old_object?;
        let kept = parts.kind == Kind::Object && parts.value == index.to_le_bytes();
        if kept {
            return None;
        }
        self.labels.remove(parts.key, self.objects.get(index));
        self.take_object(index)
    }

    #[cold]
    fn note_new_deadline(&mut self, key: &[u8], hash: u64, at: UnixTime) {
        if let Some(slot) = self.find(Key { name: key, hash }) {
            self.table.add_deadline(slot, deadline(at));
        }
    }

    /// Sets or clears the expiry of the key at `slot`. O(1), or a move of the entry.
    pub fn set_expiry(&mut self, slot: EntryRef, expiry: Option<UnixTime>) {
        self.rewrite(slot, |parts| parts.expiry = expiry);
    }

    fn rewrite(&mut self, slot: EntryRef, change: impl FnOnce(&mut Parts<'_>)) {
        // Key and value are copied, because `write` may overwrite or free their block.
        let mut copy = std::mem::take(&mut self.scratch);
        copy.clear();
        let entry = self.entry(slot);
        copy.extend_from_slice(entry.key);
        copy.extend_from_slice(entry.value);
        let kind = entry.kind;
        let access = entry.access;
        let expiry = entry.expiry;
        let (key, value) = copy.split_at(entry.key.len());
        let mut parts = Parts { kind, access, key, expiry, value, mark: self.mark };
        change(&mut parts);

        // The hash is unused when the slot is known.
        let old = self.write(Some(slot), parts, 0);
        debug_assert!(old.is_none(), "a rewrite keeps the value");
        // A compressed value can be far larger than other inline ones, and each shard has such a buffer.
        if copy.len() <= 2 * INLINE_STRING_MAX {
            self.scratch = copy;
        }
    }

    /// Gives the key at `slot` the same value in another form, and frees its large value.
    fn replace(&mut self, slot: EntryRef, kind: Kind, value: &[u8]) {
        let entry = self.entry(slot);
        // The key is copied, because `write` may free its block.
        let key = SmallVec::<u8, 128>::from(entry.key);
        let Entry { access, expiry, .. } = entry;
        let parts = Parts { kind, access, key: &key, expiry, value, mark: self.mark };
        self.write(Some(slot), parts, slot.hash());
    }

    /// The access clock of the key at `slot`, without looking at the rest of its entry.
    #[inline(always)]
    pub fn access(&self, slot: EntryRef) -> u32 {
        Entry::access_of(self.arena.bytes(Ref::from_raw(self.table.value(slot))))
    }

    /// Changes the access clock of the key at `slot`. An equal value leaves its cache line clean.
    #[inline(always)]
    pub fn update_access(&mut self, slot: EntryRef, update: impl FnOnce(u32) -> u32) {
        let bytes = self.arena.bytes_mut(Ref::from_raw(self.table.value(slot)));
        let old = Entry::access_of(bytes);
        let new = update(old);
        if new != old {
            set_access(bytes, new);
        }
    }

    /// Sets the access clock of the key at `slot`.
    #[inline]
    pub fn set_access(&mut self, slot: EntryRef, access: u32) {
        let block = Ref::from_raw(self.table.value(slot));
        set_access(self.arena.bytes_mut(block), access);
    }

    /// Edits the value at `slot` in its general form. It must be neither a string, nor cold, nor compressed whole. Deletes the
    /// key if the collection becomes empty, and reports that in the second result.
    pub fn edit<R>(&mut self, slot: EntryRef, change: impl FnOnce(&mut Value) -> R) -> (R, Edited) {
        self.capture(slot);
        let block = Ref::from_raw(self.table.value(slot));
        let entry = Entry::parse(self.arena.bytes(block));

        if entry.kind == Kind::Object
            && let Some(value) = self.objects.get_mut(entry.object())
        {
            let result = change(value);
            if value.is_empty() {
                return (result, Edited::Emptied(self.remove(slot)));
            }
            note_fields(&mut self.field_expiries, entry.key, value);
            return (result, Edited::Kept);
        }

        debug_assert!(entry.kind != Kind::Object, "an entry names an object that is gone");
        let mut buffer = std::mem::take(&mut self.scratch);
        buffer.clear();
        buffer.extend_from_slice(entry.value);
        let mut value = from_inline(entry.kind, buffer);

        let result = change(&mut value);
        if value.is_empty() {
            self.scratch = value.into_buffer();
            return (result, Edited::Emptied(self.remove(slot)));
        }

        note_fields(&mut self.field_expiries, entry.key, &value);
        self.store_back(slot, value);
        (result, Edited::Kept)
    }

    fn store_back(&mut self, slot: EntryRef, mut value: Value) {
        let Some((kind, bytes)) = inline_form(&value, INLINE_MAX) else {
            // The value keeps the scratch buffer, which may be much larger than needed.
            value.shrink_to_fit();
            let index = self.objects.add(value).to_le_bytes();
            self.rewrite_value(slot, Kind::Object, &index);
            return;
        };

        let block = Ref::from_raw(self.table.value(slot));
        let entry = Entry::parse(self.arena.bytes(block));
        let parts = Parts {
            kind,
            access: entry.access,
            key: entry.key,
            expiry: entry.expiry,
            value: bytes,
            mark: self.mark,
        };

        let old_size = entry.bytes.len();
        let size = parts.size();
        if Arena::usable(old_size) == Arena::usable(size) {
            counts::edit(&mut self.stubs, &entry, kind, bytes);
            replace_value(self.arena.bytes_mut(block), kind, bytes);
        } else {
            self.rewrite_value(slot, kind, bytes);
        }

        self.scratch = value.into_buffer();
    }

    fn rewrite_value(&mut self, slot: EntryRef, kind: Kind, bytes: &[u8]) {
        let block = Ref::from_raw(self.table.value(slot));
        let entry = Entry::parse(self.arena.bytes(block));
        let key = entry.key.to_vec();
        let access = entry.access;
        let expiry = entry.expiry;
        let old_size = entry.bytes.len();
        let is_blessed = entry.is_blessed();
        counts::edit(&mut self.stubs, &entry, kind, bytes);
        let parts = Parts { kind, access, key: &key, expiry, value: bytes, mark: self.mark };
        let fresh = self.arena.alloc(parts.size());
        parts.write(self.arena.bytes_mut(fresh));
        set_blessed(self.arena.bytes_mut(fresh), is_blessed);
        self.arena.free(block, old_size);
        self.table.replace(slot, fresh.raw());
    }

    /// Mutably borrows a large string; `None` for other values.
    ///
    /// # Errors
    ///
    /// A pending reply may share the string, which is then copied. Fails if the budget has no room for that.
    pub fn blob_mut(&mut self, slot: EntryRef) -> Result<Option<&mut Vec<u8>>, Stop> {
        self.capture(slot);
        let entry = self.entry(slot);
        let object = (entry.kind == Kind::Object).then(|| entry.object());
        let Some(Value::Str(blob)) = object.and_then(|index| self.objects.get_mut(index)) else {
            return Ok(None);
        };

        if Arc::strong_count(blob) > 1 {
            token::reserve(blob.len())?;
        }
        Ok(Some(Arc::make_mut(blob)))
    }

    /// A string's inline bytes, for changes that keep the length.
    pub fn inline_text_mut(&mut self, slot: EntryRef) -> Option<&mut [u8]> {
        self.capture(slot);
        let block = Ref::from_raw(self.table.value(slot));
        let entry = Entry::parse(self.arena.bytes(block));
        if !matches!(entry.kind, Kind::Bytes | Kind::RawBytes) {
            return None;
        }
        let range = entry.bytes.len() - entry.value.len()..entry.bytes.len();
        let bytes = self.arena.bytes_mut(block);
        // OBJECT ENCODING reports a string that was changed in place as `raw`.
        set_kind(bytes, Kind::RawBytes);
        Some(&mut bytes[range])
    }

    /// Removes the key at `slot`; returns its large value, for its owner to free. O(1).
    pub fn remove(&mut self, slot: EntryRef) -> Option<Value> {
        self.capture(slot);
        let block = Ref::from_raw(self.table.value(slot));
        let entry = Entry::parse(self.arena.bytes(block));
        let size = entry.bytes.len();
        let expires = entry.expiry.is_some();
        let object = (entry.kind == Kind::Object).then(|| entry.object());
        if let Some(index) = object {
            self.labels.remove(entry.key, self.objects.get(index));
        }
        counts::leave(&mut self.dictionaries, &mut self.stubs, entry.kind, entry.value);
        self.field_expiries.forget(entry.key);
        if entry.is_blessed() {
            self.blessed.remove(expires);
        }
        if expires {
            self.table.drop_deadline(slot);
        }
        self.table.remove(slot, Blocks(&self.arena));
        if let Some(count) = self.slots.of(slot.hash()) {
            *count -= 1;
        }
        self.arena.free(block, size);
        object.and_then(|index| self.take_object(index))
    }

    /// One step of a scan: see [`Table::scan`].
    pub fn scan<'a>(&'a self, cursor: u64, mut emit: impl FnMut(Entry<'a>)) -> u64 {
        self.table.scan(cursor, Blocks(&self.arena), |value| {
            emit(self.entry_of(value));
        })
    }
}

/// Keeps the index of hashes with expiring fields up to date after a change.
#[inline]
fn note_fields(index: &mut FieldExpiries, name: &[u8], value: &Value) {
    if let Some(hash) = value.fields() {
        match hash.view().earliest_expiry() {
            Some(at) => index.note(name, at, matches!(value, Value::Set(_))),
            None => index.forget(name),
        }
    }
}

/// Converts an expiry to an unsigned table deadline, clamping times before 1970 to 0.
#[inline]
pub(crate) fn deadline(at: UnixTime) -> u64 {
    at.as_millis().max(0) as u64
}

/// The entry kind and bytes for storing a value inline; `None` if it is too large.
fn inline_form(value: &Value, max: usize) -> Option<(Kind, &[u8])> {
    let (kind, bytes) = match value {
        Value::Str(blob) => {
            return (blob.len() <= INLINE_STRING_MAX).then(|| (Kind::RawBytes, blob.as_slice()));
        }
        _ => packed_form(value)?,
    };
    (bytes.len() <= max).then_some((kind, bytes))
}

/// Maximum inline size of a collection that is stored in one write. Many are never edited, so this
/// saves an allocation. The first edit moves a collection above [`INLINE_MAX`] out of its entry.
fn whole_inline_max(value: &Value) -> usize {
    match value {
        Value::List(list) if list.is_quicklist() || list.len() > INLINE_LIST_ELEMENTS_MAX => {
            INLINE_MAX
        }
        _ => INLINE_STRING_MAX,
    }
}

/// The outcome of an edit.
#[derive(Debug)]
pub enum Edited {
    /// The key still exists.
    Kept,
    /// The value became empty and the key was deleted. Holds any large value, for the caller to
    /// free.
    Emptied(Option<Value>),
}

#[cfg(test)]
mod tests;
