//! Changes the form of a database's keys between raw and compressed. [`crate::compression`] says when.
//!
//! A string or a small hash is compressed whole, into an entry of the kind `Compressed`. The tag of its
//! stored form is the code of the original kind. A large hash keeps compressed values in its table.

use std::sync::Arc;

use ochre_types::arena::Ref;
use ochre_types::compression::{
    Compressed, Dictionary, Heat, LENGTHS, SHORT_MAX, Sizes, Window, set_heat, set_tag,
};
use ochre_types::hash::{Hash, HashTable};
use ochre_types::table::EntryRef;
use ochre_types::text::{Text, TextBuffer};
use ochre_types::value::Value;

use super::{Db, Key, NewValue, Stored};
use crate::entry::{Entry, Kind};
use crate::inline::{from_inline, packed_form};

/// A value that compression applies to.
#[derive(Clone, Copy)]
pub(crate) enum Subject<'a> {
    /// A string, with the kind `Bytes`, or the packed form of a small hash. It may be compressed already.
    Whole(Kind, Text<'a>),
    /// A large hash.
    Table(&'a HashTable),
}

/// A copy of a value, for compressing it without the shard's lock.
pub(crate) struct Piece {
    key: Box<[u8]>,
    place: Place,
    value: Copied,
}

enum Place {
    Whole(Kind, Heat),
    /// The name of a field of a large hash.
    Field(Box<[u8]>),
}

enum Copied {
    Raw(Arc<Vec<u8>>),
    Compressed(Arc<Dictionary>, Vec<u8>),
}

impl Piece {
    fn new(key: &[u8], place: Place, text: Text<'_>) -> Self {
        let value = match text {
            Text::Blob(blob) => Copied::Raw(Arc::clone(blob)),
            Text::Compressed(it) => {
                Copied::Compressed(Arc::clone(it.dictionary), it.stored.to_vec())
            }
            _ => Copied::Raw(Arc::new(text.to_vec())),
        };
        Self { key: key.into(), place, value }
    }

    fn text(&self) -> Text<'_> {
        match &self.value {
            Copied::Raw(bytes) => Text::Blob(bytes),
            Copied::Compressed(dictionary, stored) => {
                Text::Compressed(Compressed { dictionary, stored })
            }
        }
    }

    pub(crate) fn key(&self) -> Key<'_> {
        Key::new(&self.key)
    }

    /// The length of the original value, in bytes.
    pub(crate) fn length(&self) -> usize {
        self.text().length()
    }

    /// The length of the value as the database has it, in bytes.
    pub(crate) fn stored_length(&self) -> usize {
        self.text().compressed().map_or(self.length(), |it| it.stored.len())
    }

    /// The stored form under a dictionary; `None` if the value does not shrink.
    pub(crate) fn compress(&self, dictionary: &Dictionary) -> Option<Vec<u8>> {
        dictionary.compress(self.text().bytes(&mut TextBuffer::default()))
    }

    /// Whether the database still has the copied value.
    fn is_same(&self, present: Text<'_>) -> bool {
        match (self.text(), present) {
            (Text::Compressed(copy), Text::Compressed(present)) => {
                Arc::ptr_eq(copy.dictionary, present.dictionary) && copy.frame() == present.frame()
            }
            // A writer copies a string that is shared, so the same allocation has the same bytes.
            (Text::Blob(copy), Text::Blob(present)) => Arc::ptr_eq(copy, present),
            (Text::Blob(copy), Text::Bytes(present)) => **copy == present,
            _ => false,
        }
    }
}

impl<'a> Stored<'a> {
    /// The value, with a small hash decompressed into `buffer`. Only then does [`Stored::hash`] work.
    #[inline]
    pub fn readable(self, buffer: &'a mut TextBuffer) -> Self {
        match self {
            Self::Compressed(value) if Kind::inside(value) != Kind::Bytes => {
                Self::Inline(Kind::inside(value), Text::Compressed(value).bytes(buffer))
            }
            _ => self,
        }
    }
}

impl Db {
    /// An entry's value, if it is a hash or a string of a length that is compressed.
    pub(crate) fn subject<'a>(&'a self, entry: &Entry<'a>) -> Option<Subject<'a>> {
        let (kind, text) = match self.stored(entry).ok()? {
            Stored::Compressed(value) => {
                return Some(Subject::Whole(Kind::inside(value), Text::Compressed(value)));
            }
            Stored::Object(Value::Hash(Hash::Table(table))) => return Some(Subject::Table(table)),
            Stored::Object(Value::Str(blob)) => (Kind::Bytes, Text::Blob(blob)),
            Stored::Object(hash @ Value::Hash(_)) => {
                packed_form(hash).map(|it| (it.0, Text::Bytes(it.1)))?
            }
            Stored::Inline(Kind::Bytes | Kind::RawBytes, bytes) => {
                (Kind::Bytes, Text::Bytes(bytes))
            }
            Stored::Inline(kind @ (Kind::Hash(_) | Kind::HashEx(_)), bytes) => {
                (kind, Text::Bytes(bytes))
            }
            _ => return None,
        };

        // Each write to a compressed hash may compress all of it, under the lock.
        let is_short_enough = kind == Kind::Bytes || text.length() <= SHORT_MAX;
        (LENGTHS.contains(&text.length()) && is_short_enough).then_some(Subject::Whole(kind, text))
    }

    fn table_mut(&mut self, slot: EntryRef) -> Option<&mut HashTable> {
        let entry = self.entry(slot);
        let index = (entry.kind == Kind::Object).then(|| entry.object())?;
        match self.objects.get_mut(index)? {
            Value::Hash(Hash::Table(table)) => Some(table),
            _ => None,
        }
    }

    /// Finds some key with this hash.
    pub(crate) fn find_by_hash(&self, hash: u64) -> Option<EntryRef> {
        self.table.find(hash, |value| Key::new(Entry::key_of(self.block_of(value))).hash == hash)
    }

    /// The heat that the next value of the key at `slot` inherits.
    pub fn heat_before_write(&self, slot: EntryRef) -> Heat {
        match self.stored(&self.entry(slot)) {
            Ok(Stored::Compressed(value)) => value.heat(),
            _ => Heat::default(),
        }
    }

    /// Counts a use of the key at `slot`. If anything of it is compressed, returns its heat and the sizes
    /// of that.
    pub(crate) fn add_heat(
        &mut self,
        key: Key<'_>,
        slot: EntryRef,
        points: u8,
        now: Window,
    ) -> Option<(Heat, Sizes)> {
        let entry = self.entry(slot);
        match self.subject(&entry)? {
            Subject::Whole(_, Text::Compressed(value)) => {
                let heat = value.heat().plus(points, now);
                let sizes = value.sizes();
                let start = entry.bytes.len() - entry.value.len();
                set_heat(
                    &mut self.arena.bytes_mut(Ref::from_raw(self.table.value(slot)))[start..],
                    heat,
                );
                Some((heat, sizes))
            }
            Subject::Whole(..) => {
                let heat = self.warm.heat_mut(key.hash)?;
                *heat = heat.plus(points, now);
                None
            }
            Subject::Table(_) => {
                let table = self.table_mut(slot)?;
                table.add_heat(points, now);
                Some((table.heat(), table.compressed_sizes())).filter(|(_, sizes)| sizes.values > 0)
            }
        }
    }

    /// The heat of a key that was listed with `listed`, and its bytes if it is raw. `None` if compression
    /// no longer applies to it.
    pub(crate) fn raw_state(&self, slot: EntryRef, listed: Heat) -> Option<(Heat, usize)> {
        Some(match self.subject(&self.entry(slot))? {
            Subject::Whole(_, Text::Compressed(value)) => (value.heat(), 0),
            Subject::Whole(_, text) => (listed, text.length()),
            Subject::Table(table) => (table.heat(), table.heap_bytes()),
        })
    }

    /// Whether values of these sizes can be decompressed in the time of one command.
    pub(crate) fn may_decompress(sizes: Sizes) -> bool {
        sizes.raw <= *LENGTHS.end()
    }

    /// Stores the key at `slot` raw. O(value).
    #[inline(never)]
    pub fn decompress(&mut self, key: Key<'_>, slot: EntryRef) {
        let entry = self.entry(slot);
        if let Ok(Stored::Compressed(value)) = self.stored(&entry) {
            let value = from_inline(Kind::inside(value), value.to_vec());
            self.put(key, Some(slot), NewValue::Whole(value), entry.expiry, entry.access);
        } else if let Some(table) = self.table_mut(slot) {
            table.decompress();
        }
    }

    /// Replaces a string or a small hash of the kind `kind` by its stored form under `dictionary`.
    pub(crate) fn replace_by_compressed(
        &mut self,
        key: Key<'_>,
        slot: EntryRef,
        kind: Kind,
        heat: Heat,
        dictionary: &Arc<Dictionary>,
        mut stored: Vec<u8>,
    ) {
        set_tag(&mut stored, kind.code());
        set_heat(&mut stored, heat);
        self.dictionaries.hold(dictionary);

        let Entry { expiry, access, .. } = self.entry(slot);
        self.put_compressed(key, Some(slot), &stored, expiry, access);
    }

    /// Whether a key has a value that the dictionary of this version should compress.
    fn is_due(&self, entry: &Entry<'_>, version: u64) -> bool {
        self.subject(entry).is_some_and(|subject| match subject {
            Subject::Whole(_, text) => {
                text.compressed().is_none_or(|it| it.dictionary.version != version)
            }
            Subject::Table(table) => table.is_walk_due(version),
        })
    }

    /// One step of a scan that lists the keys for a new dictionary. Returns the next cursor, or 0.
    pub(crate) fn list_due(&mut self, cursor: u64, version: u64, now: Window) -> u64 {
        let mut hashes = Vec::new();
        let next = self.scan(cursor, |entry| {
            if self.is_due(&entry, version) {
                hashes.push(Key::new(entry.key).hash);
            }
        });

        for hash in hashes {
            self.warm.push_due(hash, now);
        }
        next
    }

    /// Copies values of the key at `slot` that the dictionary of this version should compress. Returns true
    /// if the key has more.
    pub(crate) fn copy_pieces(
        &mut self,
        slot: EntryRef,
        heat: Heat,
        version: u64,
        mut emit: impl FnMut(Piece),
    ) -> bool {
        let entry = self.entry(slot);
        if !self.is_due(&entry, version) {
            return false;
        }
        if let Some(Subject::Whole(kind, text)) = self.subject(&entry) {
            emit(Piece::new(entry.key, Place::Whole(kind, heat), text));
            return false;
        }

        let key = entry.key.to_vec();
        let emit =
            |name: &[u8], text: Text<'_>| emit(Piece::new(&key, Place::Field(name.into()), text));
        self.table_mut(slot)
            .is_some_and(|table| table.walk(version, emit) || table.is_walk_due(version))
    }

    /// Stores the result of [`Piece::compress`], unless the value has changed since it was copied. Returns
    /// false if that has happened to a whole key.
    pub(crate) fn store_compressed(
        &mut self,
        piece: &Piece,
        dictionary: &Arc<Dictionary>,
        stored: Option<Vec<u8>>,
    ) -> bool {
        let key = piece.key();
        let Some(slot) = self.find(key) else { return true };

        match &piece.place {
            Place::Field(name) => {
                if let Some(table) = self.table_mut(slot) {
                    table.store_compressed(
                        name,
                        |text| piece.is_same(text),
                        dictionary,
                        stored.as_deref(),
                    );
                }
            }
            Place::Whole(kind, heat) => {
                let is_same = matches!(self.subject(&self.entry(slot)),
                    Some(Subject::Whole(present, text)) if present == *kind && piece.is_same(text));
                match stored {
                    _ if !is_same => return false,
                    Some(stored) => {
                        self.replace_by_compressed(key, slot, *kind, *heat, dictionary, stored);
                    }
                    // The value must not keep an older dictionary alive.
                    None => self.decompress(key, slot),
                }
            }
        }
        true
    }
}
