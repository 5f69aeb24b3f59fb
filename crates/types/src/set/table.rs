//! The large form of a set: small integers in one table, everything else in another.
//!
//! ```text
//! integers   a table whose values are the members themselves: canonical integers within i32
//! texts      a table of references to blocks   [ length:varint ][ bytes ]
//! ```
//!
//! An integer member needs no block and takes about 8 bytes. A 16-byte member takes 32, including
//! its 24-byte block. Both tables always exist and cost nothing while empty, so adding a string to
//! a million integers needs no conversion.
//!
//! Within this file a member is named by a [`Key`]: the table it is in, and its value there. All
//! operations but iteration are O(1).

use ochre_base::hash::hash;

use crate::arena::{Arena, Ref};
use crate::capture::{ByHash, Capture, Copied, Head, Remains, Scanned, Step};
use crate::defrag::{Cursor, Defrag, Progress};
use crate::hash::table::{read_varint, varint_width, write_varint};
use crate::packed::{Entry, below};
use crate::table::{EntryRef, Lines, Stage, Table, position, prefetch};

/// Cursor bit that marks a scan as being in the text table. Table cursors are below 2^39.
pub(super) const IN_TEXTS: u64 = 1 << 40;

/// The large form of a set.
#[derive(Debug, Default)]
pub struct SetTable {
    integers: Table,
    texts: Table,
    arena: Arena,
    capture: Capture<ByHash>,
}

/// Identifies a member by its table and the value stored there.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Key {
    Integer(u32),
    Text(u32),
}

/// The member's value in the integer table, or `None` if it belongs in the text table.
#[inline]
fn small_integer(entry: Entry<'_>) -> Option<u32> {
    match entry {
        Entry::Int(n) => i32::try_from(n).ok().map(|n| n as u32),
        Entry::Str(_) => None,
    }
}

#[inline]
fn hash_integer(value: u32) -> u64 {
    hash(&value.to_le_bytes())
}

/// Decodes the block at the start of `block` into the member's text and the block's size. Only
/// blocks that [`SetTable::insert`] wrote are read.
#[inline]
fn read(block: &[u8]) -> (&[u8], usize) {
    let (len, at) = read_varint(block, 0).unwrap_or((0, 1));
    (block.get(at..at + len).unwrap_or(&[]), at + len)
}

#[inline]
fn text_of(arena: &Arena, value: u32) -> &[u8] {
    read(arena.bytes(Ref::from_raw(value))).0
}

impl SetTable {
    /// Number of members.
    #[inline]
    pub fn len(&self) -> usize {
        self.integers.len() + self.texts.len()
    }

    /// Whether the collection is empty.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether a snapshot is reading the set.
    pub(super) fn is_captured(&self) -> bool {
        self.capture.is_on()
    }

    /// Heap bytes held.
    pub fn heap_bytes(&self) -> usize {
        self.integers.heap_bytes() + self.texts.heap_bytes() + self.arena.held_bytes()
    }

    /// Collects the cache lines to prefetch for a lookup of `member`; see [`Stage`].
    pub fn note(&self, member: &[u8], stage: Stage, lines: &mut Lines) {
        match small_integer(Entry::of(member)) {
            Some(value) => self.integers.note_bucket(hash_integer(value), lines),
            None => stage.note(&self.texts, &self.arena, hash(member), lines),
        }
    }

    #[inline]
    fn integer_slot(&self, hash: u64, value: u32) -> Option<EntryRef> {
        self.integers.find(hash, |other| other == value)
    }

    #[inline]
    fn text_slot(&self, hash: u64, text: &[u8]) -> Option<EntryRef> {
        self.texts.find(hash, |value| text_of(&self.arena, value) == text)
    }

    /// Whether the canonical `entry` is a member.
    #[inline]
    pub(super) fn contains(&self, entry: Entry<'_>) -> bool {
        if let Some(value) = small_integer(entry) {
            return self.integer_slot(hash_integer(value), value).is_some();
        }
        let mut buffer = [0; 20];
        let text = entry.text(&mut buffer);
        self.text_slot(hash(text), text).is_some()
    }

    /// Adds the canonical `entry`. Returns false if it is already present.
    #[inline]
    pub(crate) fn insert(&mut self, entry: Entry<'_>) -> bool {
        if let Some(value) = small_integer(entry) {
            let hash = hash_integer(value);
            if self.integer_slot(hash, value).is_some() {
                return false;
            }
            self.keep(entry, false);
            self.integers.insert(hash, value, hash_integer);
            return true;
        }
        let mut buffer = [0; 20];
        let text = entry.text(&mut buffer);
        let hash_of_text = hash(text);
        if self.text_slot(hash_of_text, text).is_some() {
            return false;
        }
        self.keep(Entry::Str(text), false);
        let at = self.arena.alloc(varint_width(text.len()) + text.len());
        let block = self.arena.bytes_mut(at);
        let start = write_varint(block, 0, text.len());
        block[start..start + text.len()].copy_from_slice(text);
        let arena = &self.arena;
        self.texts.insert(hash_of_text, at.raw(), |value| hash(text_of(arena, value)));
        true
    }

    /// Removes the canonical `entry`. `false` when it is absent.
    #[inline]
    pub(super) fn remove(&mut self, entry: Entry<'_>) -> bool {
        if let Some(value) = small_integer(entry) {
            let Some(slot) = self.integer_slot(hash_integer(value), value) else { return false };
            self.keep(entry, true);
            self.integers.remove(slot, hash_integer);
            true
        } else {
            let mut buffer = [0; 20];
            let text = entry.text(&mut buffer);
            let Some(slot) = self.text_slot(hash(text), text) else { return false };
            self.keep(Entry::Str(text), true);
            self.remove_text(slot);
            true
        }
    }

    fn remove_text(&mut self, slot: EntryRef) {
        let arena = &self.arena;
        let at = Ref::from_raw(self.texts.remove(slot, |value| hash(text_of(arena, value))));
        let (_, size) = read(self.arena.bytes(at));
        self.arena.free(at, size);
    }

    /// Removes the member `key`, which must exist.
    pub(super) fn remove_key(&mut self, key: Key) {
        if self.capture.is_on() {
            let member = self.entry(key).to_vec();
            self.keep(Entry::of(&member), true);
        }
        match key {
            Key::Integer(value) => {
                if let Some(slot) = self.integer_slot(hash_integer(value), value) {
                    self.integers.remove(slot, hash_integer);
                }
            }
            Key::Text(value) => {
                let hash = hash(text_of(&self.arena, value));
                if let Some(slot) = self.texts.find(hash, |other| other == value) {
                    self.remove_text(slot);
                }
            }
        }
    }

    /// The member that `key` names.
    #[inline]
    pub(super) fn entry(&self, key: Key) -> Entry<'_> {
        match key {
            Key::Integer(value) => Entry::Int(i64::from(value as i32)),
            Key::Text(value) => Entry::Str(text_of(&self.arena, value)),
        }
    }

    /// Iterates over the keys of all members, in unspecified order.
    #[inline]
    pub(super) fn keys(&self) -> impl Iterator<Item = Key> + '_ {
        self.integers.iter().map(Key::Integer).chain(self.texts.iter().map(Key::Text))
    }

    /// Returns the key of a random member.
    #[inline]
    pub(super) fn sample(&self, random: &mut impl FnMut() -> u64) -> Option<Key> {
        let integers = self.integers.len();
        if self.texts.is_empty() || (integers > 0 && below(random(), self.len()) < integers) {
            self.integers.sample(random).map(Key::Integer)
        } else {
            self.texts.sample(random).map(Key::Text)
        }
    }

    /// Emits the members at `cursor` and returns the next cursor. Integers come before strings.
    pub(super) fn scan<'a>(&'a self, cursor: u64, mut emit: impl FnMut(Entry<'a>)) -> u64 {
        if cursor & IN_TEXTS == 0 && !(cursor == 0 && self.integers.is_empty()) {
            let next = self.integers.scan(cursor, hash_integer, |value| {
                emit(self.entry(Key::Integer(value)));
            });
            return match next {
                0 if self.texts.is_empty() => 0,
                0 => IN_TEXTS,
                next => next,
            };
        }
        let rehash = |value| hash(text_of(&self.arena, value));
        let next = self.texts.scan(cursor & !IN_TEXTS, rehash, |value| {
            emit(self.entry(Key::Text(value)));
        });
        if next == 0 { 0 } else { next | IN_TEXTS }
    }

    /// See [`Value::defrag`](crate::value::Value::defrag).
    pub(crate) fn defrag(&mut self, cursor: &mut Cursor, step: &mut Defrag<'_>) -> Progress {
        self.arena.defrag(self.texts.len(), cursor, step, |arena, from, to| {
            self.texts.relink(from, to, |value| hash(text_of(arena, value)));
        })?;
        cursor.stage(Arena::STAGES, |next| self.texts.defrag(next, step))?;
        cursor.stage(Arena::STAGES + 1, |next| self.integers.defrag(next, step))
    }

    /// See [`Value::spare_bytes`](crate::value::Value::spare_bytes).
    pub(crate) fn spare_bytes(&self) -> usize {
        self.arena.spare_bytes()
    }

    /// Records for a running capture whether a member existed, before it is added or removed.
    #[inline]
    fn keep(&mut self, member: Entry<'_>, was_there: bool) {
        if self.capture.is_on() {
            self.keep_for_capture(member, was_there);
        }
    }

    #[cold]
    fn keep_for_capture(&mut self, member: Entry<'_>, was_there: bool) {
        let Some(capture) = self.capture.0.as_mut() else { return };
        let mut buffer = [0; 20];
        let text = member.text(&mut buffer);
        let hash = hash(text);
        if capture.is_to_keep(position_of(member, hash), hash, text) {
            capture.kept.keep(hash, text, was_there.then_some([&[], &[]]));
        }
    }

    /// Starts a capture: see [`Value::begin_capture`](crate::value::Value::begin_capture).
    pub(crate) fn begin_capture(&mut self) -> Head {
        self.capture = Capture(Some(Box::default()));
        Head::Set { len: self.len(), earliest: None }
    }

    /// Captures the next part: see [`Value::capture_step`](crate::value::Value::capture_step).
    pub(crate) fn capture_step(&mut self) -> Step {
        let mut copied = Copied::new();
        let mut next = 0;
        // Integers are stored inline in the table, so only strings need prefetching.
        if let Some(capture) = self.capture.0.as_ref().filter(|capture| capture.cursor >= IN_TEXTS)
        {
            self.texts.prefetch_scan(capture.cursor & !IN_TEXTS, |value| {
                self.arena.bytes(Ref::from_raw(value)).first().into_iter().for_each(prefetch);
            });
        }

        while let Some(capture) = &self.capture.0 {
            let mut buffer = [0; 20];
            let mut scanned = Scanned::new();
            next = self.scan(capture.cursor, |member| {
                let text = member.text(&mut buffer);
                let hash = hash(text);
                let position = position_of(member, hash);
                if capture.must_emit(position, hash, text) {
                    scanned.push(position, text.len(), member);
                }
            });
            next = scanned.emit(next, |member| copied.push(member.text(&mut buffer), [&[], &[]]));

            if next == 0 || copied.is_full() {
                break;
            }
            if let Some(capture) = &mut self.capture.0 {
                capture.cursor = next;
            }
        }

        ByHash::step(&mut self.capture, copied, next)
    }

    /// Aborts a capture: see [`Value::end_capture`](crate::value::Value::end_capture).
    pub(crate) fn end_capture(&mut self) -> Option<Remains> {
        self.capture.end()
    }
}

/// The scan position of a canonical member whose text hashes to `text_hash`.
fn position_of(member: Entry<'_>, text_hash: u64) -> u64 {
    match small_integer(member) {
        Some(value) => position(hash_integer(value)),
        None => position(text_hash) | IN_TEXTS,
    }
}
