//! Read-only access to a hash in any form.

use smallvec::SmallVec;

use super::distinct::{distinct, select};
use super::either::Either;
use super::{Hash, HashTable, PAIR, TRIPLE, expiry_at, is_expired};
use crate::form::Named;
use crate::packed::{self, Entry, below};
use crate::text::Text;

/// Random draws of expired fields before falling back to listing the live ones.
const DRAWS_MAX: usize = 32;

/// A borrowed hash field.
#[derive(Debug, Clone, Copy)]
pub struct Field<'a> {
    /// The field's name.
    pub name: Entry<'a>,
    /// The field's value.
    pub value: Text<'a>,
    /// The field's expiry in Unix milliseconds, if any.
    pub expire_at_ms: Option<u64>,
}

impl Field<'_> {
    /// Whether the field has expired.
    #[inline]
    pub fn is_expired(&self, now_ms: u64) -> bool {
        is_expired(self.expire_at_ms.unwrap_or(0), now_ms)
    }
}

/// A read-only view of a hash in any form.
#[derive(Debug, Clone, Copy)]
pub enum HashRef<'a> {
    /// Pairs of field and value, and the encoding that is reported.
    Packed(&'a [u8], Named),
    /// Triples of field, value and expiry, and the reported encoding.
    PackedEx(&'a [u8], Named),
    /// A hash table, used for large hashes.
    Table(&'a HashTable),
}

/// The fields of a packed hash.
#[inline]
pub(super) fn packed_fields(buf: &[u8], stride: usize) -> impl Iterator<Item = Field<'_>> {
    let mut elements = packed::iter(buf);
    std::iter::from_fn(move || {
        let name = elements.next()?;
        let value = elements.next()?;
        let mut expire_at_ms = None;
        if stride == TRIPLE
            && let Entry::Int(at_ms) = elements.next()?
        {
            expire_at_ms = (at_ms > 0).then_some(at_ms.unsigned_abs());
        }
        Some(Field { name, value: value.into(), expire_at_ms })
    })
}

impl<'a> HashRef<'a> {
    /// Number of fields, including expired ones not yet removed; HLEN. Walks the packed forms.
    #[inline]
    pub fn len(self) -> usize {
        match self {
            Self::Packed(buf, _) => packed::count(buf) / PAIR,
            Self::PackedEx(buf, _) => packed::count(buf) / TRIPLE,
            Self::Table(table) => table.len(),
        }
    }

    /// Number of fields that have not expired. O(n) when some field has an expiry.
    pub fn live_len(self, now_ms: u64) -> usize {
        if self.expiring() == 0 { self.len() } else { self.iter(now_ms).count() }
    }

    /// Whether there are no fields at all.
    #[inline]
    pub fn is_empty(self) -> bool {
        match self {
            Self::Packed(buf, _) | Self::PackedEx(buf, _) => buf.is_empty(),
            Self::Table(table) => table.is_empty(),
        }
    }

    /// The logical encoding, as OBJECT ENCODING names it.
    pub fn encoding(self) -> &'static str {
        match self {
            Self::Packed(_, Named::Small) | Self::PackedEx(_, Named::Small) => "listpack",
            Self::Packed(..) | Self::PackedEx(..) | Self::Table(_) => "hashtable",
        }
    }

    /// Looks up field `name`, even if it has expired.
    #[inline]
    pub fn find_any(self, name: &[u8]) -> Option<Field<'a>> {
        let (buf, stride) = match self {
            Self::Packed(buf, _) => (buf, PAIR),
            Self::PackedEx(buf, _) => (buf, TRIPLE),
            Self::Table(table) => return table.find(name),
        };
        let at = packed::find(buf, name, stride)?;
        let (name, value_at) = packed::entry_at(buf, at)?;
        let (value, after) = packed::entry_at(buf, value_at)?;
        let expiry = if stride == TRIPLE { expiry_at(buf, after) } else { 0 };
        Some(Field { name, value: value.into(), expire_at_ms: (expiry != 0).then_some(expiry) })
    }

    /// Looks up field `name`; `None` if it is absent or expired.
    #[inline]
    pub fn find(self, name: &[u8], now_ms: u64) -> Option<Field<'a>> {
        self.find_any(name).filter(|field| !field.is_expired(now_ms))
    }

    /// The value of the field `name`. [`Text::length`] is HSTRLEN.
    #[inline]
    pub fn value(self, name: &[u8], now_ms: u64) -> Option<Text<'a>> {
        Some(self.find(name, now_ms)?.value)
    }

    /// Whether field `name` exists and has not expired.
    #[inline]
    pub fn contains(self, name: &[u8], now_ms: u64) -> bool {
        self.find(name, now_ms).is_some()
    }

    /// All fields, expired ones included.
    pub(super) fn iter_any(self) -> impl Iterator<Item = Field<'a>> {
        match self {
            Self::Packed(buf, _) => Either::Small(packed_fields(buf, PAIR)),
            Self::PackedEx(buf, _) => Either::Small(packed_fields(buf, TRIPLE)),
            Self::Table(table) => Either::Large(table.values().map(|value| table.field(value))),
        }
    }

    /// All fields that have not expired: in order of insertion when packed, otherwise in
    /// unspecified order.
    #[inline]
    pub fn iter(self, now_ms: u64) -> impl Iterator<Item = Field<'a>> {
        self.iter_any().filter(move |field| !field.is_expired(now_ms))
    }

    /// One step of HSCAN: emits about ten fields, or all of a packed hash, and returns the next
    /// cursor. 0 starts a scan, and 0 is returned when it is complete. A field that exists
    /// throughout the scan is emitted at least once.
    pub fn scan(self, cursor: u64, now_ms: u64, mut emit: impl FnMut(Field<'a>)) -> u64 {
        let live = |field: Field<'a>| {
            if !field.is_expired(now_ms) {
                emit(field);
            }
        };
        match self {
            Self::Table(table) => table.scan(cursor, live),
            Self::Packed(..) | Self::PackedEx(..) => {
                self.iter_any().for_each(live);
                0
            }
        }
    }

    /// Emits `n` random live fields, with repeats allowed. Emits nothing if no field is live.
    /// `random` must return uniform 64-bit numbers.
    pub fn sample(
        self,
        now_ms: u64,
        n: usize,
        mut random: impl FnMut() -> u64,
        mut emit: impl FnMut(Field<'a>),
    ) {
        let Self::Table(table) = self else {
            let live: SmallVec<Field<'a>, 32> = self.iter(now_ms).collect();
            if !live.is_empty() {
                for _ in 0..n {
                    emit(live[below(random(), live.len())]);
                }
            }
            return;
        };

        let mut live: Option<Vec<u32>> = None;
        for _ in 0..n {
            if live.is_none() {
                if let Some(field) = draw_live(table, now_ms, &mut random) {
                    emit(field);
                    continue;
                }

                // Random draws have found only expired fields, so the live ones are listed once.
                let fields = table.values().filter(|&value| !table.field(value).is_expired(now_ms));
                live = Some(fields.collect());
            }
            match live.as_deref() {
                None | Some([]) => return,
                Some(live) => emit(table.field(live[below(random(), live.len())])),
            }
        }
    }

    /// Emits `n` different fields at random, or all when there are fewer.
    pub fn sample_distinct(
        self,
        now_ms: u64,
        n: usize,
        mut random: impl FnMut() -> u64,
        mut emit: impl FnMut(Field<'a>),
    ) {
        match self {
            Self::Table(table) => {
                let is_live =
                    |value: &u32| table.expiring() == 0 || !table.field(*value).is_expired(now_ms);
                distinct(
                    n,
                    table.len(),
                    || self.live_len(now_ms),
                    table.values().filter(is_live),
                    &mut random,
                    |random| table.sample(random).filter(is_live),
                    |value| emit(table.field(value)),
                );
            }
            _ => select(n, self.live_len(now_ms), self.iter(now_ms), &mut random, emit),
        }
    }

    /// Number of fields with an expiry.
    pub fn expiring(self) -> usize {
        match self {
            Self::Packed(..) => 0,
            Self::PackedEx(buf, _) => {
                packed_fields(buf, TRIPLE).filter(|field| field.expire_at_ms.is_some()).count()
            }
            Self::Table(table) => table.expiring(),
        }
    }

    /// A lower bound on the earliest field expiry; `None` if no field has a TTL.
    pub fn earliest_expiry(self) -> Option<u64> {
        match self {
            Self::Packed(..) => None,
            Self::PackedEx(buf, _) => {
                packed_fields(buf, TRIPLE).filter_map(|field| field.expire_at_ms).min()
            }
            Self::Table(table) => table.earliest_expiry(),
        }
    }

    /// An owned copy in the same form.
    pub fn duplicate(self) -> Hash {
        match self {
            Self::Packed(buf, named) => Hash::Packed(buf.to_vec(), named),
            Self::PackedEx(buf, named) => Hash::PackedEx(buf.to_vec(), named),
            Self::Table(table) => Hash::Table(Box::new(table.duplicate())),
        }
    }
}

/// Draws a random live field; `None` if `DRAWS_MAX` draws find only expired fields.
fn draw_live<'a>(
    table: &'a HashTable,
    now_ms: u64,
    random: &mut impl FnMut() -> u64,
) -> Option<Field<'a>> {
    (0..DRAWS_MAX)
        .map_while(|_| table.sample(random))
        .map(|value| table.field(value))
        .find(|field| !field.is_expired(now_ms))
}
