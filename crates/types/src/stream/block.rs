//! A stream block: consecutive entries, typically up to a hundred, in one buffer.
//!
//! The first entry of a block is its master: ids are stored as differences from its id, and entries
//! with the same fields, in the same order, leave the fields out. All parts are listpack elements:
//!
//! ```text
//! head    [ live ][ dead ][ fields ][ field ]...[ 0 ]
//! entry   [ flags ][ ms - master.ms ][ seq - master.seq ] .. [ pieces ]
//!         flags & 2, fields of the master:   [ value ]...
//!         otherwise:                         [ fields ][ field ][ value ]...
//!         flags & 1: deleted;  pieces: elements of the entry before this one, to walk backwards
//! ```
//!
//! `live` and `dead` are kept outside the bytes, because they change with each write;
//! [`Block::listpack`] puts them in front. Deleting marks an entry; its bytes stay until the block
//! is removed, as in Redis and Valkey, so that blocks end at the same entries.
//!
//! Invariants: ids ascend; `live + dead` entries are in `body` after `start`; a block whose entries
//! are all dead is dropped by its stream. A lookup scans the block, resuming from the previous
//! lookup (`last_lookup`) when possible: entries never move, and most readers advance sequentially.
//!
//! Source: the stream values of RDB files of Redis 7.0.

use ochre_base::backlen::{Backlen, DISPUTED_FROM};

use std::sync::atomic::{AtomicU32, Ordering};

use super::id::StreamId;
use super::listpack::{self, FRAME_BYTES};
use crate::defrag::Defrag;
use crate::packed::{self, Entry};

const DELETED: i64 = 1;
const SAME_FIELDS: i64 = 2;

/// Maximum overhead of a listpack element in bytes: its header and backlen.
const FRAME_MAX: usize = 10;
/// Maximum number of integer metadata elements per entry.
const INTEGERS: usize = 5;
/// Initial capacity of a block in bytes, sized for the default limits.
const FIRST_CAPACITY: usize = 512;

/// The size limit of a block. A new block starts when an entry would exceed either bound.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BlockLimit {
    /// Maximum listpack size in bytes; 0 applies only the hard limit.
    pub bytes: usize,
    /// Maximum entries per block, including deleted ones; 0 for no limit.
    pub entries: usize,
}

impl BlockLimit {
    /// Hard limit on a block's size in bytes.
    pub const BYTES_MAX: usize = 1 << 30;

    fn holds(self, block: &Block, added_bytes: usize) -> bool {
        let bytes = if self.bytes == 0 { Self::BYTES_MAX } else { self.bytes };
        let bytes = bytes.min(Self::BYTES_MAX);
        block.listpack_bytes().saturating_add(added_bytes) < bytes
            && (self.entries == 0 || block.entries() < self.entries)
    }
}

/// Consecutive stream entries in Redis' listpack format.
#[derive(Debug, Clone)]
pub struct Block {
    master: StreamId,
    body: Vec<u8>,
    /// Offset of the first entry in `body`.
    start: u32,
    /// Number of fields in the master entry.
    fields: u32,
    live: u32,
    dead: u32,
    /// Number of listpack elements in `body`.
    elements: u32,
    /// Search hint: offset of a recently found entry.
    last_lookup: Hint,
}

/// An entry offset used as a search hint; 0 for none. Readers may overwrite each other's hint.
#[derive(Debug, Default)]
struct Hint(AtomicU32);

impl Clone for Hint {
    fn clone(&self) -> Self {
        Self(self.0.load(Ordering::Relaxed).into())
    }
}

/// An entry's position and decoded header.
#[derive(Debug, Clone, Copy)]
pub(super) struct EntryHeader {
    pub(super) id: StreamId,
    pub(super) at: usize,
    pub(super) next: usize,
    pub(super) deleted: bool,
    /// Offset of the first element after the entry's ID.
    data: usize,
    fields: usize,
    same: bool,
}

/// A borrowed stream entry.
#[derive(Debug, Clone, Copy)]
pub struct StreamEntry<'a> {
    /// The entry's ID.
    pub id: StreamId,
    block: &'a Block,
    data: usize,
    fields: usize,
    same: bool,
}

impl<'a> StreamEntry<'a> {
    /// Number of fields.
    #[expect(clippy::len_without_is_empty, reason = "an entry has at least one field")]
    pub fn len(&self) -> usize {
        self.fields
    }

    /// Fields with their values, in the order they were added.
    pub fn pairs(self) -> Pairs<'a> {
        let names = if self.same { self.block.names_at() } else { None };
        Pairs { body: &self.block.body, names, at: self.data, left: self.fields }
    }
}

/// Iterates over an entry's fields and values.
#[derive(Debug, Clone)]
pub struct Pairs<'a> {
    body: &'a [u8],
    /// Offset of the next master field, if the entry shares the master's fields.
    names: Option<usize>,
    at: usize,
    left: usize,
}

impl<'a> Iterator for Pairs<'a> {
    type Item = (Entry<'a>, Entry<'a>);

    fn next(&mut self) -> Option<Self::Item> {
        self.left = self.left.checked_sub(1)?;
        let name = match &mut self.names {
            Some(names) => {
                let (name, next) = listpack::read(self.body, *names)?;
                *names = next;
                name
            }
            None => {
                let (name, next) = listpack::read(self.body, self.at)?;
                self.at = next;
                name
            }
        };
        let (value, next) = listpack::read(self.body, self.at)?;
        self.at = next;
        Some((name, value))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl Block {
    /// An empty block whose master has `id` and the fields of `pairs` (field, value, field, ...).
    pub(super) fn new(id: StreamId, pairs: &[&[u8]]) -> Self {
        let mut body = Vec::with_capacity(FIRST_CAPACITY);
        let fields = pairs.len() / 2;
        listpack::push_int(&mut body, fields as i64);
        for pair in pairs.as_chunks::<2>().0 {
            listpack::push_text(&mut body, pair[0]);
        }
        listpack::push_int(&mut body, 0);
        Self {
            master: id,
            start: body.len() as u32,
            body,
            fields: fields as u32,
            live: 0,
            dead: 0,
            elements: fields as u32 + 2,
            last_lookup: Hint::default(),
        }
    }

    /// The block's index key: the ID of its first entry, even if deleted.
    pub fn master(&self) -> StreamId {
        self.master
    }

    /// Number of entries that are not deleted.
    pub fn live(&self) -> usize {
        self.live as usize
    }

    /// Number of entries, including deleted ones.
    pub fn entries(&self) -> usize {
        self.live as usize + self.dead as usize
    }

    /// Size of the block as a listpack, in bytes.
    pub fn listpack_bytes(&self) -> usize {
        let counts =
            listpack::int_bytes(i64::from(self.live)) + listpack::int_bytes(i64::from(self.dead));
        FRAME_BYTES + counts + self.body.len()
    }

    /// Heap bytes held.
    pub fn heap_bytes(&self) -> usize {
        ochre_base::memory::occupied(self.body.capacity())
    }

    /// Whether an entry with these fields and values still fits.
    pub(super) fn has_room(&self, limit: BlockLimit, pairs: &[&[u8]]) -> bool {
        limit.holds(self, pairs.iter().map(|text| text.len()).sum())
    }

    /// Frees the block's spare capacity.
    pub(super) fn close(&mut self) {
        self.body.shrink_to_fit();
    }

    /// Trims the buffer to its size class, or moves it out of a sparse slab.
    pub(super) fn defrag(&mut self, step: &mut Defrag<'_>) {
        step.vec(&mut self.body);
    }

    /// Appends an entry. Its ID must exceed all IDs in the block.
    pub(super) fn push(&mut self, id: StreamId, pairs: &[&[u8]]) {
        let same = self.has_fields(pairs);
        let fields = pairs.len() / 2;
        let body = &mut self.body;
        let texts: usize = pairs.iter().map(|text| text.len() + FRAME_MAX).sum();
        packed::grow(body, texts + INTEGERS * FRAME_MAX);

        listpack::push_int(body, if same { SAME_FIELDS } else { 0 });
        listpack::push_int(body, id.ms.wrapping_sub(self.master.ms) as i64);
        listpack::push_int(body, id.seq.wrapping_sub(self.master.seq) as i64);

        // The count includes the flags, both parts of the ID and, if stored, the field count.
        let pieces = if same {
            for pair in pairs.as_chunks::<2>().0 {
                listpack::push_text(body, pair[1]);
            }
            fields + 3
        } else {
            listpack::push_int(body, fields as i64);
            for text in pairs {
                listpack::push_text(body, text);
            }
            2 * fields + 4
        };

        listpack::push_int(body, pieces as i64);
        self.elements += pieces as u32 + 1;
        self.live += 1;
    }

    /// Removes the entries above `id`, which must all be deleted.
    pub(super) fn truncate_above(&mut self, id: StreamId) {
        let places = std::iter::successors(self.place(self.first_at()), |it| self.place(it.next));
        let above = Vec::from_iter(places.filter(|place| place.id > id));

        for place in above.iter().rev() {
            debug_assert!(place.deleted, "a live entry is above the last ID");
            let elements = if place.same { place.fields + 4 } else { 2 * place.fields + 5 };
            self.elements -= elements as u32;
            self.dead -= 1;
            self.body.truncate(place.at);
        }
        self.last_lookup = Hint::default();
    }

    fn has_fields(&self, pairs: &[&[u8]]) -> bool {
        if pairs.len() / 2 != self.fields as usize {
            return false;
        }
        let Some(mut at) = self.names_at() else { return false };
        for pair in pairs.as_chunks::<2>().0 {
            let Some((name, next)) = listpack::read(&self.body, at) else { return false };
            if !name.is_text(pair[0]) {
                return false;
            }
            at = next;
        }
        true
    }

    fn names_at(&self) -> Option<usize> {
        listpack::read(&self.body, 0).map(|(_, next)| next)
    }

    /// Offset of the first entry.
    pub(super) fn first_at(&self) -> usize {
        self.start as usize
    }

    /// The first entry with this id or a higher one, deleted or not.
    pub(super) fn seek(&self, id: StreamId) -> Option<EntryHeader> {
        let last_lookup = self.last_lookup.0.load(Ordering::Relaxed) as usize;
        let near = if last_lookup > 0 { self.place(last_lookup) } else { None };
        let mut place = match near.filter(|place| place.id <= id) {
            Some(place) => place,
            None => self.place(self.first_at())?,
        };
        while place.id < id {
            place = self.place(place.next)?;
        }
        self.last_lookup.0.store(place.at as u32, Ordering::Relaxed);
        Some(place)
    }

    /// Offset after the last entry.
    pub(super) fn end_at(&self) -> usize {
        self.body.len()
    }

    /// Decodes the header of the entry that starts at offset `at`.
    pub(super) fn place(&self, at: usize) -> Option<EntryHeader> {
        let body = &self.body;
        let (flags, after) = listpack::read_int(body, at)?;
        let (ms, after) = listpack::read_int(body, after)?;
        let (seq, data) = listpack::read_int(body, after)?;
        let same = flags & SAME_FIELDS != 0;
        let (fields, data, values) = if same {
            (self.fields as usize, data, self.fields as usize)
        } else {
            let (fields, data) = listpack::read_int(body, data)?;
            let fields = usize::try_from(fields).ok()?;
            (fields, data, fields.checked_mul(2)?)
        };
        let end = listpack::skip(body, data, values)?;
        let (_, next) = listpack::read_int(body, end)?;
        let id = StreamId {
            ms: self.master.ms.wrapping_add(ms as u64),
            seq: self.master.seq.wrapping_add(seq as u64),
        };
        Some(EntryHeader { id, at, next, deleted: flags & DELETED != 0, data, fields, same })
    }

    /// Decodes the header of the entry that ends at offset `at`.
    pub(super) fn place_before(&self, at: usize) -> Option<EntryHeader> {
        if at <= self.first_at() {
            return None;
        }
        let mut at = listpack::before(&self.body, at)?;
        let (pieces, _) = listpack::read_int(&self.body, at)?;
        for _ in 0..pieces {
            at = listpack::before(&self.body, at)?;
        }
        self.place(at)
    }

    /// Borrows the entry at `place`.
    pub(super) fn entry(&self, place: &EntryHeader) -> StreamEntry<'_> {
        let EntryHeader { id, data, fields, same, .. } = *place;
        StreamEntry { id, block: self, data, fields, same }
    }

    /// The position of the entry with this ID, even if deleted.
    pub(super) fn find(&self, id: StreamId) -> Option<EntryHeader> {
        self.seek(id).filter(|place| place.id == id)
    }

    /// The ID of the last entry, even if deleted.
    pub fn last_id(&self) -> StreamId {
        self.place_before(self.end_at()).map_or(self.master, |place| place.id)
    }

    /// Marks an entry as deleted. Returns false if it already was.
    pub(super) fn mark_deleted(&mut self, place: &EntryHeader) -> bool {
        if place.deleted {
            return false;
        }
        // The flags are below 128, so they are encoded as one literal byte.
        self.body[place.at] |= DELETED as u8;
        self.live -= 1;
        self.dead += 1;
        true
    }

    /// The block in Redis' format.
    pub fn listpack(&self) -> Vec<u8> {
        self.listpack_in(None)
    }

    /// Like [`Block::listpack`], but encodes all backlens in the given form. With `None`, each
    /// keeps its original form.
    pub fn listpack_in(&self, backlen: Option<Backlen>) -> Vec<u8> {
        let backlen = backlen.filter(|_| self.body.len() >= DISPUTED_FROM);
        let changed = backlen.map(|backlen| listpack::in_form(&self.body, backlen));
        let mut counts = Vec::with_capacity(8);
        listpack::push_int(&mut counts, i64::from(self.live));
        listpack::push_int(&mut counts, i64::from(self.dead));
        listpack::frame(
            &[&counts, changed.as_ref().unwrap_or(&self.body)],
            self.elements as usize + 2,
        )
    }

    /// Parses a Redis listpack into a block. Validates counts, fields, ID order and backward links;
    /// `None` if any is invalid. All entries may be deleted ones.
    pub fn from_listpack(master: StreamId, bytes: &[u8]) -> Option<Self> {
        let elements = listpack::unframe(bytes)?;
        let (live, at) = listpack::read_int(elements, 0)?;
        let (dead, at) = listpack::read_int(elements, at)?;
        let body = elements.get(at..)?.to_vec();
        let (fields, at) = listpack::read_int(&body, 0)?;
        let fields = u32::try_from(fields).ok()?;
        let names_end = listpack::skip(&body, at, fields as usize)?;
        let (zero, start) = listpack::read_int(&body, names_end)?;

        let mut block = Self {
            master,
            start: u32::try_from(start).ok()?,
            body,
            fields,
            live: 0,
            dead: 0,
            elements: fields.checked_add(2)?,
            last_lookup: Hint::default(),
        };

        let mut at = start;
        let mut last = None;
        while at < block.end_at() {
            let place = block.place(at)?;
            let values = place.fields.checked_mul(if place.same { 1 } else { 2 })?;
            let pieces = values.checked_add(if place.same { 3 } else { 4 })?;
            let sound = last.is_none_or(|last| last < place.id) && place.id >= master;
            // `mark_deleted` sets a flag in place, so the flags must be encoded as one literal byte.
            let flags_fit = block.body[place.at] <= (DELETED | SAME_FIELDS) as u8;
            if !sound || !flags_fit || block.place_before(place.next)?.at != at {
                return None;
            }

            block.elements =
                block.elements.checked_add(u32::try_from(pieces).ok()?)?.checked_add(1)?;
            if place.deleted {
                block.dead += 1;
            } else {
                block.live += 1;
            }
            last = Some(place.id);
            at = place.next;
        }

        let counted = i64::from(block.live) == live && i64::from(block.dead) == dead;
        (zero == 0 && counted && last.is_some()).then_some(block)
    }
}
