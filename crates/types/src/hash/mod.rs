//! A hash: fields with values, and for some fields a time at which they expire.
//!
//! ```text
//! Packed     field value | field value | ...                     a packed sequence
//! PackedEx   field value expiry | field value expiry | ...       expiry 0: none
//! Table      HashTable: table of references into an arena, see `hash/table`
//! ```
//!
//! A hash begins as `Packed`, becomes `PackedEx` with the first expiry and `Packed` again when the
//! last one is removed. When it exceeds `hash-max-listpack-entries`, or a field or value exceeds
//! `hash-max-listpack-value`, its logical encoding turns from "listpack" to "hashtable"
//! permanently; it becomes a `Table` when it is large as well (see [`crate::form`]).
//!
//! Reading goes through [`HashRef`], because the keyspace also keeps packed bytes inside a key's
//! entry. Expiries are absolute milliseconds below 2^48; a field has expired when its time is
//! before `now_ms`. Expired fields are absent for every operation that takes `now_ms`, but they
//! occupy memory and count in [`HashRef::len`] until [`Hash::take_expired`] or a write removes
//! them, which is how HLEN behaves.
//!
//! Costs: packed forms O(n) with n bounded by the limits, the table O(1); see each method.
//! Source: documentation of the hash commands of Redis 7.4 and Valkey 9.

pub(crate) mod distinct;
pub(crate) mod either;
pub(crate) mod table;
mod view;

use smallvec::SmallVec;

pub use self::table::HashTable;
pub use self::view::{Field, HashRef};
use crate::defrag::{Cursor, Defrag, Progress, spare};
use crate::form::{LONG_ELEMENTS_MAX, Named, stays_packed};
use crate::limits::Limits;
use crate::packed::{self, Encoded, Entry};
use crate::table::Sweep;
use crate::text::TextBuffer;

/// The latest expiry that a field can have, in milliseconds.
pub const EXPIRE_AT_MS_MAX: u64 = (1 << 48) - 1;

/// Packed elements per field in a hash without field TTLs.
const PAIR: usize = 2;
const TRIPLE: usize = 3;

/// The effect of a write on the field's TTL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Expiry {
    Clear,
    Keep,
}

/// A hash value. The owner must delete it once it is empty.
#[derive(Debug)]
pub enum Hash {
    /// Pairs of field and value, and the encoding that is reported.
    Packed(Vec<u8>, Named),
    /// Triples of field, value and expiry, and the reported encoding.
    PackedEx(Vec<u8>, Named),
    /// A hash table, used for large hashes.
    Table(Box<HashTable>),
}

impl Default for Hash {
    fn default() -> Self {
        Self::new()
    }
}

impl Hash {
    /// An empty hash. Allocates nothing.
    pub const fn new() -> Self {
        Self::Packed(Vec::new(), Named::Small)
    }

    /// Borrows the hash as a read-only view.
    #[inline]
    pub fn view(&self) -> HashRef<'_> {
        match self {
            Self::Packed(buf, named) => HashRef::Packed(buf, *named),
            Self::PackedEx(buf, named) => HashRef::PackedEx(buf, *named),
            Self::Table(table) => HashRef::Table(table),
        }
    }

    /// Number of fields, including expired ones not yet removed.
    #[inline]
    pub fn len(&self) -> usize {
        self.view().len()
    }

    /// Whether there are no fields at all.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.view().is_empty()
    }

    /// Heap bytes held.
    pub fn heap_bytes(&self) -> usize {
        match self {
            Self::Packed(buf, _) | Self::PackedEx(buf, _) => buf.capacity(),
            Self::Table(table) => size_of::<HashTable>() + table.heap_bytes(),
        }
    }

    /// Sets a field and clears its TTL, as HSET does. Returns true if the field is new.
    #[inline]
    pub fn set(&mut self, limits: &Limits, name: &[u8], value: &[u8], now_ms: u64) -> bool {
        self.write(limits, name, value, now_ms, Expiry::Clear)
    }

    /// Sets a field and keeps its TTL, as HINCRBY does. Returns true if the field is new.
    #[inline]
    pub fn set_keeping_expiry(
        &mut self,
        limits: &Limits,
        name: &[u8],
        value: &[u8],
        now_ms: u64,
    ) -> bool {
        self.write(limits, name, value, now_ms, Expiry::Keep)
    }

    /// Sets a field only if it is absent, as HSETNX does. Returns whether it was set.
    pub fn set_if_absent(
        &mut self,
        limits: &Limits,
        name: &[u8],
        value: &[u8],
        now_ms: u64,
    ) -> bool {
        !self.view().contains(name, now_ms) && self.set(limits, name, value, now_ms)
    }

    fn write(
        &mut self,
        limits: &Limits,
        name: &[u8],
        value: &[u8],
        now_ms: u64,
        expiry: Expiry,
    ) -> bool {
        let (buf, named, stride) = match self {
            Self::Packed(buf, named) => (buf, named, PAIR),
            Self::PackedEx(buf, named) => (buf, named, TRIPLE),
            Self::Table(table) => return write_table(table, name, value, now_ms, expiry),
        };
        if name.len().max(value.len()) > limits.hash_max_listpack_value {
            *named = Named::Large;
        }

        match packed::find_or_count(buf, name, stride) {
            Ok(at) => {
                let value_at = packed::next(buf, at);
                let old = packed::next(buf, value_at) - value_at;
                if *named == Named::Small || stays_packed(0, buf.len() - old + value.len()) {
                    packed::replace_at(buf, value_at, value);
                    return stride == TRIPLE && renew_expiry(buf, value_at, now_ms, expiry);
                }
            }
            Err(fields) => {
                if fields >= limits.hash_max_listpack_entries {
                    *named = Named::Large;
                }
                let bytes = buf.len() + name.len() + value.len();
                if *named == Named::Small || stays_packed(fields + 1, bytes) {
                    packed::push_back(buf, name);
                    packed::push_back(buf, value);
                    if stride == TRIPLE {
                        packed::push_encoded(buf, &Encoded::of_int(0));
                    }
                    return true;
                }
            }
        }

        self.convert_to_table();
        self.write(limits, name, value, now_ms, expiry)
    }

    /// Prepares for inserting `fields` fields: converts up front if they exceed the thresholds.
    pub fn expect(&mut self, limits: &Limits, fields: usize) {
        if fields <= limits.hash_max_listpack_entries {
            return;
        }
        match self {
            Self::Packed(_, named) | Self::PackedEx(_, named) if fields <= LONG_ELEMENTS_MAX => {
                *named = Named::Large;
            }
            _ => self.convert_to_table(),
        }
    }

    /// Removes the field `name`. `false` when it was absent or had expired; in the latter case it
    /// is removed anyway.
    #[inline]
    pub fn remove(&mut self, name: &[u8], now_ms: u64) -> bool {
        self.take(name).is_some_and(|expiry| !is_expired(expiry, now_ms))
    }

    /// Removes the field `name`, expired or not. Returns its expiry if it existed, 0 for none.
    pub fn take(&mut self, name: &[u8]) -> Option<u64> {
        match self {
            Self::Packed(buf, _) => {
                let at = packed::find(buf, name, PAIR)?;
                packed::remove(buf, at, PAIR);
                Some(0)
            }
            Self::PackedEx(buf, _) => {
                let at = packed::find(buf, name, TRIPLE)?;
                let expiry = expiry_at(buf, packed::skip(buf, at, 2));
                packed::remove(buf, at, TRIPLE);
                self.drop_unused_ttls();
                Some(expiry)
            }
            Self::Table(table) => table.remove(name),
        }
    }

    /// Sets the expiry of field `name` to `at_ms` (1 to [`EXPIRE_AT_MS_MAX`]). Returns false if the
    /// field is absent. The caller checks for expiration and evaluates NX, XX, GT and LT using
    /// [`HashRef::find`].
    pub fn set_expiry(&mut self, name: &[u8], at_ms: u64) -> bool {
        self.change_expiry(name, at_ms.clamp(1, EXPIRE_AT_MS_MAX))
    }

    /// Removes the expiry of the field `name`. `false` when the field is absent or has none.
    pub fn persist(&mut self, name: &[u8]) -> bool {
        let had_one = match self {
            Self::Packed(..) => false,
            Self::PackedEx(..) | Self::Table(_) => {
                self.view().find_any(name).is_some_and(|field| field.expire_at_ms.is_some())
            }
        };
        had_one && self.change_expiry(name, 0)
    }

    fn change_expiry(&mut self, name: &[u8], expiry: u64) -> bool {
        if let Self::Packed(buf, named) = self {
            if packed::find(buf, name, PAIR).is_none() {
                return false;
            }
            *self = Self::PackedEx(with_expiries(buf), *named);
        }
        match self {
            Self::Packed(..) => false,
            Self::PackedEx(buf, _) => {
                let Some(at) = packed::find(buf, name, TRIPLE) else {
                    return false;
                };
                let expiry_at = packed::skip(buf, at, 2);
                packed::replace_encoded(buf, expiry_at, &Encoded::of_int(expiry as i64));
                self.drop_unused_ttls();
                true
            }
            Self::Table(table) => table.set_expiry(name, expiry),
        }
    }

    /// Removes up to `most` fields that have expired, and calls `removed` with each one's name.
    /// If it removes fewer than `most`, none is left. O(n) for the packed form; for the table
    /// O(segments with expired fields).
    pub fn take_expired(
        &mut self,
        now_ms: u64,
        most: usize,
        mut removed: impl FnMut(&[u8]),
    ) -> Sweep {
        match self {
            Self::Packed(..) => Sweep::default(),
            Self::PackedEx(buf, _) => {
                let mut at = 0;
                let mut sweep = Sweep::default();
                while sweep.removed < most && at < buf.len() {
                    sweep.read += 1;
                    let expiry_at = packed::skip(buf, at, 2);
                    let after = packed::next(buf, expiry_at);
                    if !is_expired(self::expiry_at(buf, expiry_at), now_ms) {
                        at = after;
                        continue;
                    }
                    if let Some((name, _)) = packed::entry_at(buf, at) {
                        removed(name.text(&mut [0; 20]));
                    }
                    packed::remove_range(buf, at, after);
                    sweep.removed += 1;
                }
                self.drop_unused_ttls();
                sweep
            }
            Self::Table(table) => table.take_expired(now_ms, most, removed),
        }
    }

    /// Converts to the table form if necessary. [`Hash::set`] does so automatically.
    pub fn convert_to_table(&mut self) {
        if matches!(self, Self::Table(_)) {
            return;
        }
        let mut table = Box::<HashTable>::default();
        let mut name_buffer = [0; 20];
        let mut value_buffer = TextBuffer::default();
        for field in self.view().iter_any() {
            let expiry = field.expire_at_ms.unwrap_or(0);
            let name = field.name.text(&mut name_buffer);
            table.put(name, field.value.bytes(&mut value_buffer), |_| expiry);
        }
        *self = Self::Table(table);
    }

    /// See [`Value::defrag`](crate::value::Value::defrag).
    pub(crate) fn defrag(&mut self, cursor: &mut Cursor, step: &mut Defrag<'_>) -> Progress {
        match self {
            Self::Packed(buf, _) | Self::PackedEx(buf, _) => step.vec(buf),
            Self::Table(table) => {
                table.defrag(cursor, step)?;
                step.boxed(table, |_| Default::default());
            }
        }
        Ok(())
    }

    /// See [`Value::spare_bytes`](crate::value::Value::spare_bytes).
    pub(crate) fn spare_bytes(&self) -> usize {
        match self {
            Self::Packed(buf, _) | Self::PackedEx(buf, _) => spare(buf.len(), buf.capacity()),
            Self::Table(table) => table.spare_bytes(),
        }
    }

    /// Converts triples back to pairs if no field has a TTL.
    fn drop_unused_ttls(&mut self) {
        if let Self::PackedEx(buf, named) = self
            && self::view::packed_fields(buf, TRIPLE).all(|field| field.expire_at_ms.is_none())
        {
            let mut pairs = Vec::with_capacity(buf.len());
            for (_, element) in packed::iter(buf).enumerate().filter(|(at, _)| at % TRIPLE < PAIR) {
                packed::push_encoded(&mut pairs, &Encoded::of_entry(element));
            }
            pairs.shrink_to_fit();
            *self = Self::Packed(pairs, *named);
        }
    }
}

/// Whether a field with this expiry (0: none) has expired at `now_ms`.
#[inline]
fn is_expired(expiry: u64, now_ms: u64) -> bool {
    expiry != 0 && expiry < now_ms
}

/// The expiry that is stored as the element at `at`; 0 when there is none.
#[inline]
fn expiry_at(buf: &[u8], at: usize) -> u64 {
    match packed::entry_at(buf, at) {
        Some((Entry::Int(at_ms), _)) => at_ms.unsigned_abs(),
        _ => 0,
    }
}

/// Clears a field's expiry after its value was written, unless a future expiry is to be kept.
/// Returns true if the field had expired and so counts as new.
fn renew_expiry(buf: &mut Vec<u8>, value_at: usize, now_ms: u64, expiry: Expiry) -> bool {
    let at = packed::next(buf, value_at);
    let old = expiry_at(buf, at);
    let expired = is_expired(old, now_ms);
    if old != 0 && (expired || expiry == Expiry::Clear) {
        packed::replace_encoded(buf, at, &Encoded::of_int(0));
    }
    expired
}

fn write_table(
    table: &mut HashTable,
    name: &[u8],
    value: &[u8],
    now_ms: u64,
    expiry: Expiry,
) -> bool {
    let old = table.put(name, value, |old| match expiry {
        Expiry::Keep if !is_expired(old, now_ms) => old,
        _ => 0,
    });
    old.is_none_or(|old| is_expired(old, now_ms))
}

/// Converts packed pairs to triples with an expiry of 0.
fn with_expiries(pairs: &[u8]) -> Vec<u8> {
    let none = Encoded::of_int(0);
    let elements: SmallVec<Entry<'_>, 64> = packed::iter(pairs).collect();
    let mut triples = Vec::with_capacity(pairs.len() + elements.len() / 2 * none.len() + 8);
    for pair in elements.as_chunks::<PAIR>().0 {
        packed::push_encoded(&mut triples, &Encoded::of_entry(pair[0]));
        packed::push_encoded(&mut triples, &Encoded::of_entry(pair[1]));
        packed::push_encoded(&mut triples, &none);
    }
    triples
}

#[cfg(test)]
mod tests;
