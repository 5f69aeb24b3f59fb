//! The large form of a hash: a table of references to blocks that hold field and value.
//!
//! ```text
//! block   [ flags:u8 ][ field length:varint ][ value length:varint ][ expiry:6 ]? [ field ][ value ]
//!
//! flags   bit 0: the expiry is there: absolute milliseconds, 48 bits, little endian
//!         bit 1: the value is [`compressed`]; bit 2: compression has tried the value in vain
//! varint  7 bits for each byte, lowest first; bit 7 says that another one follows
//! ```
//!
//! A 16-byte field with a 16-byte value takes 48 bytes: 40 for the block and about 8 in the table.
//! A value is overwritten in place if its size class is unchanged. The table's per-segment
//! deadlines locate expired fields.
//!
//! Invariants: a value of the table is the reference of a block; flag bit 0 is set exactly for the
//! values that the table counts as having a deadline. All operations but iteration are O(1).

mod compressed;

use ochre_base::hash::hash;
use smallvec::SmallVec;

use super::{Field, is_expired};
use crate::arena::{Arena, Ref};
use crate::capture::{ByHash, Capture, Copied, Head, Remains, Scanned, Step};
use crate::defrag::{Cursor, Defrag, Progress};
use crate::packed::Entry;
use crate::table::{EntryRef, Keyed, Lines, Stage, Sweep, Table, position, prefetch};
use crate::text::{Text, TextBuffer};

const HAS_EXPIRY: u8 = 1;
const EXPIRY_BYTES: usize = 6;

/// The large form of a hash.
#[derive(Debug, Default)]
pub struct HashTable {
    arena: Arena,
    table: Table,
    /// A lower bound on the expiries of the fields, in Unix milliseconds, if any has one.
    earliest_ms: u64,
    capture: Capture<ByHash>,
    compression: Option<Box<compressed::State>>,
}

/// The way in which a block stores its value, as the bits of its flags.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Form {
    Raw = 0,
    Compressed = 2,
    /// Raw, because it does not shrink.
    Incompressible = 4,
}

impl Form {
    #[inline]
    fn of(flags: u8) -> Self {
        if flags & Self::Compressed as u8 != 0 {
            Self::Compressed
        } else if flags & Self::Incompressible as u8 != 0 {
            Self::Incompressible
        } else {
            Self::Raw
        }
    }
}

/// A decoded field block.
#[derive(Debug, Clone, Copy)]
struct Block<'a> {
    /// Expiry in Unix milliseconds; 0 for none.
    expiry: u64,
    name: &'a [u8],
    value: &'a [u8],
    form: Form,
    size: usize,
}

impl<'a> Block<'a> {
    /// Parses the block at the start of `bytes`. Only blocks from [`write`] are ever read; invalid
    /// bytes yield an empty block.
    #[inline]
    fn read(bytes: &'a [u8]) -> Self {
        Self::parse(bytes).unwrap_or(Self {
            expiry: 0,
            name: &[],
            value: &[],
            form: Form::Raw,
            size: 1,
        })
    }

    #[inline]
    fn parse(bytes: &'a [u8]) -> Option<Self> {
        let &[flags, name_len, value_len, ..] = bytes.first_chunk::<3>()?;
        // Fast path: both lengths are below 128, so each varint is one byte.
        let (name_len, value_len, mut at) = if (name_len | value_len) & 0x80 == 0 {
            (usize::from(name_len), usize::from(value_len), 3)
        } else {
            let (name_len, at) = read_varint(bytes, 1)?;
            let (value_len, at) = read_varint(bytes, at)?;
            (name_len, value_len, at)
        };
        let mut expiry = 0;
        if flags & HAS_EXPIRY != 0 {
            let [a, b, c, d, e, f] = *bytes.get(at..)?.first_chunk()?;
            expiry = u64::from_le_bytes([a, b, c, d, e, f, 0, 0]);
            at += EXPIRY_BYTES;
        }
        let name = bytes.get(at..at + name_len)?;
        let value = bytes.get(at + name_len..at + name_len + value_len)?;
        Some(Self { expiry, name, value, form: Form::of(flags), size: at + name_len + value_len })
    }

    /// The field of the block. `compression` is that of its table.
    #[inline]
    fn field(self, compression: Option<&'a compressed::State>) -> Field<'a> {
        let value = match (self.form, compression) {
            (Form::Compressed, Some(state)) => state.read(self.value),
            _ => Text::Bytes(self.value),
        };
        let expire_at_ms = (self.expiry != 0).then_some(self.expiry);
        Field { name: Entry::Str(self.name), value, expire_at_ms }
    }
}

/// Block size in bytes for the given name length, value length and expiry.
#[inline]
fn size_for(name: usize, value: usize, expiry: u64) -> usize {
    let expiry = if expiry == 0 { 0 } else { EXPIRY_BYTES };
    1 + varint_width(name) + varint_width(value) + expiry + name + value
}

/// Writes a block over the start of `out`.
#[inline]
fn write(out: &mut [u8], name: &[u8], value: &[u8], expiry: u64, form: Form) {
    out[0] = form as u8 | if expiry == 0 { 0 } else { HAS_EXPIRY };
    let mut at = write_varint(out, 1, name.len());
    at = write_varint(out, at, value.len());
    if expiry != 0 {
        out[at..at + EXPIRY_BYTES].copy_from_slice(&expiry.to_le_bytes()[..EXPIRY_BYTES]);
        at += EXPIRY_BYTES;
    }
    out[at..at + name.len()].copy_from_slice(name);
    at += name.len();
    out[at..at + value.len()].copy_from_slice(value);
}

/// Encoded size of `n` as a varint, in bytes.
#[inline]
pub(crate) fn varint_width(n: usize) -> usize {
    let mut width = 1;
    let mut rest = n >> 7;
    while rest != 0 {
        width += 1;
        rest >>= 7;
    }
    width
}

/// Writes `n` at `at` and returns the offset after it.
#[inline]
pub(crate) fn write_varint(out: &mut [u8], mut at: usize, mut n: usize) -> usize {
    while n >= 0x80 {
        out[at] = n as u8 | 0x80;
        n >>= 7;
        at += 1;
    }
    out[at] = n as u8;
    at + 1
}

/// Decodes the varint at `at`. Also returns the offset after it.
#[inline]
pub(crate) fn read_varint(bytes: &[u8], mut at: usize) -> Option<(usize, usize)> {
    let mut n = 0;
    let mut shift = 0;
    loop {
        let byte = *bytes.get(at)?;
        n |= usize::from(byte & 0x7F) << shift;
        at += 1;
        if byte & 0x80 == 0 {
            return Some((n, at));
        }
        shift += 7;
        if shift > 56 {
            return None;
        }
    }
}

/// Adapter through which the table reads the hashes and deadlines of fields.
struct Fields<'a>(&'a Arena);

impl Fields<'_> {
    #[inline]
    fn block(&self, value: u32) -> Block<'_> {
        Block::read(self.0.bytes(Ref::from_raw(value)))
    }
}

impl Keyed for Fields<'_> {
    #[inline]
    fn hash(&self, value: u32) -> u64 {
        hash(self.block(value).name)
    }

    #[inline]
    fn has_deadline(&self, value: u32) -> bool {
        self.0.bytes(Ref::from_raw(value)).first().is_some_and(|flags| flags & HAS_EXPIRY != 0)
    }
}

impl HashTable {
    /// Number of fields, expired ones included.
    #[inline]
    pub fn len(&self) -> usize {
        self.table.len()
    }

    /// Whether there are no fields.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.table.is_empty()
    }

    /// Number of fields with an expiry.
    #[inline]
    pub fn expiring(&self) -> usize {
        self.table.deadlines()
    }

    /// Heap bytes held.
    pub fn heap_bytes(&self) -> usize {
        self.arena.held_bytes() + self.table.heap_bytes()
    }

    /// Collects the cache lines to prefetch for a lookup of `name`; see [`Stage`].
    pub fn note(&self, name: &[u8], stage: Stage, lines: &mut Lines) {
        stage.note(&self.table, &self.arena, hash(name), lines);
    }

    /// A lower bound on the earliest field expiry; `None` if no field has a TTL.
    pub fn earliest_expiry(&self) -> Option<u64> {
        (self.expiring() > 0).then_some(self.earliest_ms)
    }

    /// Keeps the lower bound of the expiries right. Call it before a field gets this expiry.
    fn lower_earliest(&mut self, expiry: u64) {
        self.earliest_ms = self.earliest_expiry().map_or(expiry, |earliest| earliest.min(expiry));
    }

    #[inline]
    fn block(&self, value: u32) -> Block<'_> {
        Block::read(self.arena.bytes(Ref::from_raw(value)))
    }

    #[inline]
    fn slot(&self, hash: u64, name: &[u8]) -> Option<EntryRef> {
        self.table.find(hash, |value| self.block(value).name == name)
    }

    /// Looks up field `name`, even if it has expired.
    #[inline]
    pub(super) fn find(&self, name: &[u8]) -> Option<Field<'_>> {
        let slot = self.slot(hash(name), name)?;
        Some(self.field(self.table.value(slot)))
    }

    /// Decodes the field at block reference `value`.
    #[inline]
    pub(super) fn field(&self, value: u32) -> Field<'_> {
        self.block(value).field(self.compression.as_deref())
    }

    /// Iterates over the block references of all fields, in unspecified order.
    #[inline]
    pub(super) fn values(&self) -> impl Iterator<Item = u32> + '_ {
        self.table.iter()
    }

    /// Returns the block reference of a random field.
    #[inline]
    pub(super) fn sample(&self, random: &mut impl FnMut() -> u64) -> Option<u32> {
        self.table.sample(random)
    }

    /// Emits the fields at `cursor` and returns the next cursor.
    pub(super) fn scan<'a>(&'a self, cursor: u64, mut emit: impl FnMut(Field<'a>)) -> u64 {
        self.table.scan(cursor, Fields(&self.arena), |value| emit(self.field(value)))
    }

    /// Sets a field. `choose` maps its old expiry to the new one (0 for none). Returns the old
    /// expiry if the field existed.
    #[inline]
    pub(crate) fn put(
        &mut self,
        name: &[u8],
        value: &[u8],
        choose: impl FnOnce(u64) -> u64,
    ) -> Option<u64> {
        let hash = hash(name);
        self.keep(hash, name);
        if let Some(state) = &mut self.compression {
            state.note_write(value);
        }

        let Some(slot) = self.slot(hash, name) else {
            self.insert(hash, name, value, choose(0), Form::Raw);
            return None;
        };
        let at = Ref::from_raw(self.table.value(slot));
        let Block { expiry: old_expiry, size: old_size, .. } = self.release(at);
        let expiry = choose(old_expiry);
        self.rewrite(slot, old_size, name, value, expiry, Form::Raw);
        self.note_expiry(slot, old_expiry, expiry);
        Some(old_expiry)
    }

    /// Reads a block whose value is about to go, and lets the value's dictionary go.
    #[inline]
    fn release(&mut self, at: Ref) -> Block<'_> {
        let block = Block::read(self.arena.bytes(at));
        if let (Form::Compressed, Some(state)) = (block.form, &mut self.compression) {
            state.dictionaries.remove(block.value);
        }
        block
    }

    #[inline]
    fn insert(&mut self, hash: u64, name: &[u8], value: &[u8], expiry: u64, form: Form) {
        let at = self.arena.alloc(size_for(name.len(), value.len(), expiry));
        write(self.arena.bytes_mut(at), name, value, expiry, form);
        self.table.insert(hash, at.raw(), Fields(&self.arena));
        if expiry != 0
            && let Some(slot) = self.table.find(hash, |value| value == at.raw())
        {
            self.lower_earliest(expiry);
            self.table.add_deadline(slot, expiry);
        }
    }

    /// Rewrites the block at `slot`, in place if its size class is unchanged.
    #[inline]
    fn rewrite(
        &mut self,
        slot: EntryRef,
        old_size: usize,
        name: &[u8],
        value: &[u8],
        expiry: u64,
        form: Form,
    ) {
        let old = Ref::from_raw(self.table.value(slot));
        let size = size_for(name.len(), value.len(), expiry);
        if Arena::usable(size) == Arena::usable(old_size) {
            return write(self.arena.bytes_mut(old), name, value, expiry, form);
        }
        let fresh = self.arena.alloc(size);
        write(self.arena.bytes_mut(fresh), name, value, expiry, form);
        self.table.replace(slot, fresh.raw());
        self.arena.free(old, old_size);
    }

    #[inline]
    fn note_expiry(&mut self, slot: EntryRef, old: u64, new: u64) {
        match (old, new) {
            (0, 0) => {}
            (0, at) => {
                self.lower_earliest(at);
                self.table.add_deadline(slot, at);
            }
            (_, 0) => self.table.drop_deadline(slot),
            (_, at) => {
                self.lower_earliest(at);
                self.table.move_deadline(slot, at);
            }
        }
    }

    /// Sets the expiry of the field `name`; 0 removes it. `false` when the field is absent.
    pub(super) fn set_expiry(&mut self, name: &[u8], expiry: u64) -> bool {
        let hash = hash(name);
        let Some(slot) = self.slot(hash, name) else {
            return false;
        };
        self.keep(hash, name);
        let block = self.block(self.table.value(slot));
        let old_size = block.size;
        let old_expiry = block.expiry;
        // The value is copied, because the rewrite overwrites or frees its block.
        let value: SmallVec<u8, 256> = SmallVec::from(block.value);
        self.rewrite(slot, old_size, name, &value, expiry, block.form);
        self.note_expiry(slot, old_expiry, expiry);
        true
    }

    /// Removes field `name`. Returns its expiry (0 for none) if it existed.
    pub(super) fn remove(&mut self, name: &[u8]) -> Option<u64> {
        let hash = hash(name);
        let slot = self.slot(hash, name)?;
        self.keep(hash, name);
        Some(self.remove_slot(slot))
    }

    fn remove_slot(&mut self, slot: EntryRef) -> u64 {
        let at = Ref::from_raw(self.table.value(slot));
        let Block { expiry, size, .. } = self.release(at);
        if expiry != 0 {
            debug_assert!(self.table.deadlines() > 0, "a field's expiry is not counted");
            self.table.drop_deadline(slot);
        }
        self.table.remove(slot, Fields(&self.arena));
        self.arena.free(at, size);
        expiry
    }

    /// Removes up to `most` expired fields; see [`Hash::take_expired`](super::Hash::take_expired).
    pub(super) fn take_expired(
        &mut self,
        now_ms: u64,
        most: usize,
        mut removed: impl FnMut(&[u8]),
    ) -> Sweep {
        let mut sweep = Sweep::default();
        if self.earliest_expiry().is_none_or(|earliest| earliest >= now_ms) {
            return sweep;
        }

        let last_ms = now_ms - 1;
        let mut from = 0;
        while sweep.removed < most {
            let Some(segment) = self.table.due_segment(from, last_ms) else {
                break;
            };

            let segments = self.table.segments();
            sweep.read += self.table.prefetch_segment(segment, &self.arena);
            let due = self.due_in(segment, now_ms, most - sweep.removed);
            for &value in &due {
                let name = self.block(value).name;
                removed(name);
                let slot = self.table.find(hash(name), |other| other == value);
                if let Some(slot) = slot {
                    self.keep_at(slot);
                    self.remove_slot(slot);
                }
            }
            sweep.removed += due.len();

            // Restart if a removal merged segments, because that moves other fields.
            from = if self.table.segments() == segments { segment } else { 0 };
        }

        self.earliest_ms = self.table.earliest().unwrap_or(0);
        sweep
    }

    /// Collects up to `most` expired fields of a segment, and recomputes its deadline bound from
    /// the rest.
    fn due_in(&mut self, segment: usize, now_ms: u64, most: usize) -> SmallVec<u32, 32> {
        let mut due = SmallVec::new();
        let mut earliest = u64::MAX;
        for value in self.table.segment_values(segment) {
            let expiry = self.block(value).expiry;
            if is_expired(expiry, now_ms) && due.len() < most {
                due.push(value);
            } else if expiry != 0 {
                earliest = earliest.min(expiry);
            }
        }
        self.table.set_earliest(segment, earliest);
        due
    }

    /// See [`Value::defrag`](crate::value::Value::defrag).
    pub(crate) fn defrag(&mut self, cursor: &mut Cursor, step: &mut Defrag<'_>) -> Progress {
        self.arena.defrag(self.table.len(), cursor, step, |arena, from, to| {
            self.table.relink(from, to, Fields(arena));
        })?;
        cursor.stage(Arena::STAGES, |next| self.table.defrag(next, step))
    }

    /// See [`Value::spare_bytes`](crate::value::Value::spare_bytes).
    pub(crate) fn spare_bytes(&self) -> usize {
        self.arena.spare_bytes()
    }

    /// Saves a field's pre-image for a running capture, before it is changed, added or removed.
    #[inline]
    fn keep(&mut self, hash: u64, name: &[u8]) {
        if self.capture.is_on() {
            self.keep_for_capture(hash, name);
        }
    }

    /// Saves the pre-image of the field at `slot` for a running capture.
    #[inline]
    fn keep_at(&mut self, slot: EntryRef) {
        if self.capture.is_on() {
            let name: SmallVec<u8, 256> = SmallVec::from(self.block(self.table.value(slot)).name);
            self.keep_for_capture(hash(&name), &name);
        }
    }

    #[cold]
    fn keep_for_capture(&mut self, hash: u64, name: &[u8]) {
        let slot = self.slot(hash, name);
        let Some(capture) = self.capture.0.as_mut() else { return };
        if !capture.is_to_keep(position(hash), hash, name) {
            return;
        }
        let Some(slot) = slot else { return capture.kept.keep(hash, name, None) };
        let bytes = self.arena.bytes(Ref::from_raw(self.table.value(slot)));
        let block = Block::read(bytes);
        let mut buffer = TextBuffer::default();
        let value = block.field(self.compression.as_deref()).value.bytes(&mut buffer);
        capture.kept.keep(hash, name, Some([&block.expiry.to_le_bytes(), value]));
    }

    /// Starts a capture: see [`Value::begin_capture`](crate::value::Value::begin_capture).
    pub(crate) fn begin_capture(&mut self) -> Head {
        self.capture = Capture(Some(Box::default()));
        Head::Hash { len: self.len(), earliest: self.earliest_expiry() }
    }

    /// Captures the next part: see [`Value::capture_step`](crate::value::Value::capture_step).
    pub(crate) fn capture_step(&mut self) -> Step {
        let mut copied = Copied::new();
        let mut buffer = TextBuffer::default();
        let mut next = 0;
        if let Some(capture) = &self.capture.0 {
            self.table.prefetch_scan(capture.cursor, |value| {
                self.arena.bytes(Ref::from_raw(value)).first().into_iter().for_each(prefetch);
            });
        }
        while let Some(capture) = self.capture.0.as_mut() {
            let fields = Fields(&self.arena);
            let mut scanned = Scanned::new();
            next = self.table.scan(capture.cursor, Fields(&self.arena), |value| {
                let block = fields.block(value);
                let hash = hash(block.name);
                if capture.must_emit(position(hash), hash, block.name) {
                    let field = block.field(self.compression.as_deref());
                    let size = block.name.len() + field.value.length();
                    scanned.push(position(hash), size, (block, field.value));
                }
            });
            next = scanned.emit(next, |(block, value)| {
                copied.push(block.name, [&block.expiry.to_le_bytes(), value.bytes(&mut buffer)]);
            });

            if next == 0 || copied.is_full() {
                break;
            }
            capture.cursor = next;
        }
        ByHash::step(&mut self.capture, copied, next)
    }

    /// Aborts a capture: see [`Value::end_capture`](crate::value::Value::end_capture).
    pub(crate) fn end_capture(&mut self) -> Option<Remains> {
        self.capture.end()
    }
}
