//! The entry: one key with its value, or the value's index, in one arena block.
//!
//! ```text
//! 0      bits 0..6  the kind and the form of the expiry, as `21 * form + code of the kind`
//!        bit 6      the snapshot's mark: see `snapshot`
//!        bit 7      the key is blessed, so eviction spares it
//! 1..4   access clock, 24 bits, little endian: LRU clock or LFU counter (see `evict`)
//! 4..    key length (LEB128), key
//!        expiry: absent (form 0), 5 bytes of milliseconds since EXPIRY_BASE (1), or 8 of Unix time (2)
//!        value length (LEB128; absent for objects, whose value is a 4-byte index), value
//! ```
//!
//! Three forms would waste a quarter of two bits of their own. Sharing six bits with the kind gives 21 codes
//! instead of 16, without a larger entry. Five are free.
//!
//! A key of 16 bytes with a value of 32 takes 54 bytes: a block of 56. The functions here only
//! parse and write bytes; blocks and tables belong to [`crate::db`].

use ochre_base::clock::{UnixTime, has_expired};
use ochre_types::compression::Compressed;
use ochre_types::form::Named::{self, Large, Small};
use ochre_types::value::Type;

/// Epoch of five-byte expiries: 2020-01-01T00:00:00Z. They reach until 2054.
const EXPIRY_BASE: i64 = 1_577_836_800_000;
/// The bits of the first byte that have the kind and the form of the expiry.
const SHAPE: u8 = 0b11_1111;
/// Number of the codes for kinds.
const CODES: u8 = 21;
const MARK: u8 = 1 << 6;
const BLESSED: u8 = 1 << 7;
/// Offset of the key's length.
const KEY_LEN_AT: usize = 4;

/// A value's type and in-memory representation. A small collection has the encoding that it reports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// A string stored as plain bytes.
    Bytes,
    /// A string's bytes after APPEND or SETRANGE: reported as `raw` whatever its length.
    RawBytes,
    /// A string that is a canonical 64-bit integer, as 1, 2, 4 or 8 bytes.
    Int,
    /// A compressed string or small hash: see [`crate::compression`].
    Compressed,
    /// The stub of a value that is on the disk: see [`crate::cold`].
    Cold,
    /// A large value: the index of an object.
    Object,
    /// A small list: packed elements.
    List,
    /// A small set of integers.
    Ints,
    /// A small hash: packed fields and values.
    Hash(Named),
    /// A small hash with field TTLs.
    HashEx(Named),
    /// A small set of strings.
    Set(Named),
    /// A small sorted set.
    Zset(Named),
}

/// All kinds, in the order of their codes.
#[rustfmt::skip]
const KINDS: &[Kind] = &[
    Kind::Bytes, Kind::RawBytes, Kind::Int, Kind::Compressed, Kind::Object, Kind::List, Kind::Ints,
    Kind::Hash(Small), Kind::Hash(Large),
    Kind::HashEx(Small), Kind::HashEx(Large),
    Kind::Set(Small), Kind::Set(Large),
    Kind::Zset(Small), Kind::Zset(Large),
    Kind::Cold,
];

/// The kind for each value of the [`SHAPE`] bits. Reading it is quicker than a division.
const KIND_OF_SHAPE: [Option<Kind>; SHAPE as usize + 1] = {
    assert!(KINDS.len() <= CODES as usize);
    let mut kinds = [None; SHAPE as usize + 1];
    let mut shape = 0;
    while shape < 3 * CODES {
        let code = shape % CODES;
        if (code as usize) < KINDS.len() {
            assert!(KINDS[code as usize].code() == code);
            kinds[shape as usize] = Some(KINDS[code as usize]);
        }
        shape += 1;
    }
    kinds
};

impl Kind {
    /// The kind that a compressed entry had before. It is `Bytes` for all strings.
    #[inline]
    pub fn inside(value: Compressed<'_>) -> Self {
        KINDS[usize::from(value.tag())]
    }

    /// The type of a value that lies in its entry as it is.
    ///
    /// # Panics
    /// If the kind only refers to a value.
    pub(crate) fn plain_type(self) -> Type {
        match self {
            Self::Bytes | Self::RawBytes | Self::Int => Type::String,
            Self::List => Type::List,
            Self::Hash(_) | Self::HashEx(_) => Type::Hash,
            Self::Ints | Self::Set(_) => Type::Set,
            Self::Zset(_) => Type::Zset,
            Self::Compressed | Self::Cold | Self::Object => {
                unreachable!("{self:?} is no plain value")
            }
        }
    }

    /// The kind's index in [`KINDS`].
    #[inline(always)]
    pub(crate) const fn code(self) -> u8 {
        match self {
            Self::Bytes => 0,
            Self::RawBytes => 1,
            Self::Int => 2,
            Self::Compressed => 3,
            Self::Object => 4,
            Self::List => 5,
            Self::Ints => 6,
            Self::Hash(named) => 7 + named as u8,
            Self::HashEx(named) => 9 + named as u8,
            Self::Set(named) => 11 + named as u8,
            Self::Zset(named) => 13 + named as u8,
            Self::Cold => 15,
        }
    }
}

/// A parsed entry, borrowed from its arena block.
#[derive(Clone, Copy, Debug)]
pub struct Entry<'a> {
    /// The value's type and representation.
    pub kind: Kind,
    /// Access clock: the low 24 bits.
    pub access: u32,
    /// The key's name.
    pub key: &'a [u8],
    /// Absolute expiry.
    pub expiry: Option<UnixTime>,
    /// The inline value's bytes, or the index of a large value.
    pub value: &'a [u8],
    /// The encoded bytes of the whole entry.
    pub bytes: &'a [u8],
}

/// Encoded size of `len` in LEB128, in bytes.
#[inline]
const fn len_bytes(len: usize) -> usize {
    match len {
        0..0x80 => 1,
        0x80..0x4000 => 2,
        0x4000..0x20_0000 => 3,
        0x20_0000..0x1000_0000 => 4,
        _ => 5,
    }
}

#[inline]
fn read_len(bytes: &[u8], at: &mut usize) -> usize {
    let first = bytes[*at];
    *at += 1;
    if first < 0x80 {
        return usize::from(first);
    }
    let mut len = usize::from(first & 0x7F);
    let mut shift = 7;
    loop {
        let byte = bytes[*at];
        *at += 1;
        len |= usize::from(byte & 0x7F) << shift;
        if byte < 0x80 {
            return len;
        }
        shift += 7;
    }
}

#[inline]
fn write_len(bytes: &mut [u8], at: &mut usize, mut len: usize) {
    while len >= 0x80 {
        bytes[*at] = len as u8 | 0x80;
        *at += 1;
        len >>= 7;
    }
    bytes[*at] = len as u8;
    *at += 1;
}

/// The storage form of an expiry and its size in bytes.
#[inline]
fn expiry_form(expiry: Option<UnixTime>) -> (u8, usize) {
    match expiry {
        None => (0, 0),
        Some(at) if (0..1 << 40).contains(&at.as_millis().wrapping_sub(EXPIRY_BASE)) => (1, 5),
        Some(_) => (2, 8),
    }
}

impl<'a> Entry<'a> {
    /// Whether the key has not expired at `now`.
    #[inline]
    pub fn is_live(&self, now: UnixTime) -> bool {
        !self.expiry.is_some_and(|at| has_expired(at, now))
    }

    /// Whether eviction spares the key.
    #[inline]
    pub fn is_blessed(&self) -> bool {
        self.bytes[0] & BLESSED != 0
    }

    /// Parses the entry at the start of `bytes`.
    #[inline(always)]
    pub fn parse(bytes: &'a [u8]) -> Self {
        let kind = Self::kind_of(bytes);
        let access = u32::from_le_bytes([bytes[1], bytes[2], bytes[3], 0]);

        let mut at = KEY_LEN_AT;
        let key_len = read_len(bytes, &mut at);
        let key = &bytes[at..at + key_len];
        at += key_len;

        let expiry = match bytes[0] & SHAPE {
            shape if shape < CODES => None,
            shape if shape < 2 * CODES => {
                let mut wide = [0u8; 8];
                wide[..5].copy_from_slice(&bytes[at..at + 5]);
                at += 5;
                Some(UnixTime::from_millis(EXPIRY_BASE + i64::from_le_bytes(wide)))
            }
            _ => {
                let mut wide = [0u8; 8];
                wide.copy_from_slice(&bytes[at..at + 8]);
                at += 8;
                Some(UnixTime::from_millis(i64::from_le_bytes(wide)))
            }
        };

        let value_len = if kind == Kind::Object { 4 } else { read_len(bytes, &mut at) };
        let value = &bytes[at..at + value_len];
        Entry { kind, access, key, expiry, value, bytes: &bytes[..at + value_len] }
    }

    /// Appends a copy of the entry to `out`, with its kind and value replaced.
    pub fn append_with(&self, out: &mut Vec<u8>, kind: Kind, value: &[u8]) {
        let Self { access, key, expiry, .. } = *self;
        let parts = Parts { kind, access, key, expiry, value, mark: false };
        let start = out.len();
        out.resize(start + parts.size(), 0);
        parts.write(&mut out[start..]);
        set_blessed(&mut out[start..], self.is_blessed());
    }

    /// Whether the entry at `bytes` has this key. Reads as few bytes as possible.
    #[inline]
    pub fn has_key(bytes: &[u8], key: &[u8]) -> bool {
        let mut at = KEY_LEN_AT;
        let len = read_len(bytes, &mut at);
        len == key.len() && &bytes[at..at + len] == key
    }

    /// Reads an entry's key without parsing the rest.
    #[inline]
    pub fn key_of(bytes: &'a [u8]) -> &'a [u8] {
        let mut at = KEY_LEN_AT;
        let len = read_len(bytes, &mut at);
        &bytes[at..at + len]
    }

    /// Reads an entry's access clock without parsing the rest.
    #[inline]
    pub fn access_of(bytes: &[u8]) -> u32 {
        u32::from_le_bytes([bytes[1], bytes[2], bytes[3], 0])
    }

    /// Reads an entry's kind without parsing the rest.
    ///
    /// # Panics
    /// If no kind has that code. Only this module writes entries, so the memory would be corrupt.
    #[inline(always)]
    pub fn kind_of(bytes: &[u8]) -> Kind {
        let Some(kind) = KIND_OF_SHAPE[usize::from(bytes[0] & SHAPE)] else {
            unreachable!("an entry has an unknown kind")
        };
        kind
    }

    /// Whether the entry has an expiry.
    #[inline]
    pub fn expires(bytes: &[u8]) -> bool {
        bytes[0] & SHAPE >= CODES
    }

    /// The slab index of a large value.
    #[inline]
    pub fn object(&self) -> u32 {
        let mut index = [0; 4];
        index.copy_from_slice(&self.value[..4]);
        u32::from_le_bytes(index)
    }
}

/// The parts of an entry to be written.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Parts<'a> {
    pub(crate) kind: Kind,
    pub(crate) access: u32,
    pub(crate) key: &'a [u8],
    pub(crate) expiry: Option<UnixTime>,
    pub(crate) value: &'a [u8],
    /// The bit that shows whether a snapshot has copied the entry.
    pub(crate) mark: bool,
}

impl Parts<'_> {
    /// Encoded size of the entry, in bytes.
    #[inline]
    pub(crate) fn size(&self) -> usize {
        let value = self.value.len();
        let value_len = if self.kind == Kind::Object { 0 } else { len_bytes(value) };
        KEY_LEN_AT
            + len_bytes(self.key.len())
            + self.key.len()
            + expiry_form(self.expiry).1
            + value_len
            + value
    }

    /// Writes the entry; `bytes` must have room for [`Parts::size`].
    #[inline]
    pub(crate) fn write(&self, bytes: &mut [u8]) {
        let mut at = KEY_LEN_AT;
        write_len(bytes, &mut at, self.key.len());
        bytes[at..at + self.key.len()].copy_from_slice(self.key);
        self.write_rest(bytes, at + self.key.len());
    }

    /// Writes all but the key over an entry that has the same key.
    #[inline]
    pub(crate) fn write_over(&self, bytes: &mut [u8]) {
        self.write_rest(bytes, KEY_LEN_AT + len_bytes(self.key.len()) + self.key.len());
    }

    #[inline]
    fn write_rest(&self, bytes: &mut [u8], at: usize) {
        write_after_key(bytes, at, self.kind, self.access, self.expiry, self.value);
        set_mark(bytes, self.mark);
    }
}

/// Writes all but the key, which ends at `at`.
#[inline(always)]
fn write_after_key(
    bytes: &mut [u8],
    mut at: usize,
    kind: Kind,
    access: u32,
    expiry: Option<UnixTime>,
    value: &[u8],
) {
    let (form, wide) = expiry_form(expiry);
    bytes[0] = CODES * form + kind.code();
    set_access(bytes, access);
    if let Some(expiry) = expiry.map(UnixTime::as_millis) {
        let stored = if form == 1 { expiry - EXPIRY_BASE } else { expiry };
        bytes[at..at + wide].copy_from_slice(&stored.to_le_bytes()[..wide]);
        at += wide;
    }
    if kind != Kind::Object {
        write_len(bytes, &mut at, value.len());
    }
    bytes[at..at + value.len()].copy_from_slice(value);
}

/// Replaces an entry's kind and value, keeping all else. `bytes` must have room
/// for the new size.
#[inline]
pub(crate) fn replace_value(bytes: &mut [u8], kind: Kind, value: &[u8]) {
    let Entry { access, expiry, key, .. } = Entry::parse(bytes);
    let flags = bytes[0] & !SHAPE;
    let at = KEY_LEN_AT + len_bytes(key.len()) + key.len();
    write_after_key(bytes, at, kind, access, expiry, value);
    bytes[0] |= flags;
}

/// Changes the kind of the entry at `bytes` to one with the same layout.
#[inline]
pub(crate) fn set_kind(bytes: &mut [u8], kind: Kind) {
    bytes[0] = bytes[0] - Entry::kind_of(bytes).code() + kind.code();
}

/// Reads the bit that shows whether a snapshot has copied the entry at `bytes`.
#[inline]
pub(crate) fn mark_of(bytes: &[u8]) -> bool {
    bytes[0] & MARK != 0
}

/// Sets the bit that shows whether a snapshot has copied the entry at `bytes`.
#[inline]
pub(crate) fn set_mark(bytes: &mut [u8], mark: bool) {
    bytes[0] = bytes[0] & !MARK | u8::from(mark) << 6;
}

/// Sets the bit that makes eviction spare the entry at `bytes`.
#[inline]
pub(crate) fn set_blessed(bytes: &mut [u8], is_blessed: bool) {
    bytes[0] = bytes[0] & !BLESSED | u8::from(is_blessed) << 7;
}

/// Overwrites the access clock of the entry at `bytes`.
#[inline]
pub(crate) fn set_access(bytes: &mut [u8], access: u32) {
    bytes[1..4].copy_from_slice(&access.to_le_bytes()[..3]);
}

/// Encodes an integer in the smallest of 1, 2, 4 or 8 bytes.
#[inline]
pub(crate) fn int_bytes(n: i64, buffer: &mut [u8; 8]) -> &[u8] {
    *buffer = n.to_le_bytes();
    let len = if n == i64::from(n as i8) {
        1
    } else if n == i64::from(n as i16) {
        2
    } else if n == i64::from(n as i32) {
        4
    } else {
        8
    };
    &buffer[..len]
}

/// Decodes the value of a [`Kind::Int`] entry.
#[inline]
pub fn int_value(bytes: &[u8]) -> i64 {
    match *bytes {
        [a] => i64::from(a as i8),
        [a, b] => i64::from(i16::from_le_bytes([a, b])),
        [a, b, c, d] => i64::from(i32::from_le_bytes([a, b, c, d])),
        _ => {
            let mut wide = [0; 8];
            let len = bytes.len().min(8);
            wide[..len].copy_from_slice(&bytes[..len]);
            i64::from_le_bytes(wide)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn kinds() -> impl Strategy<Value = Kind> {
        proptest::sample::select(KINDS)
    }

    proptest! {
        #[test]
        fn a_written_entry_parses_to_the_same_parts(
            kind in kinds(),
            access in 0u32..1 << 24,
            key in proptest::collection::vec(any::<u8>(), 0..400),
            mark in any::<bool>(),
            expiry in proptest::option::of(prop_oneof![
                any::<i64>(),
                EXPIRY_BASE - 2..EXPIRY_BASE + 2,
                EXPIRY_BASE + (1 << 40) - 2..EXPIRY_BASE + (1 << 40) + 2,
            ]),
            value in proptest::collection::vec(any::<u8>(), 4..40_000),
        ) {
            let expiry = expiry.map(UnixTime::from_millis);
            let value = if kind == Kind::Object { &value[..4] } else { &value[..] };
            let parts = Parts { kind, access, key: &key, expiry, value, mark };
            let mut bytes = vec![0xAA; parts.size() + 9];
            parts.write(&mut bytes);
            let entry = Entry::parse(&bytes);
            prop_assert_eq!(entry.kind, kind);
            prop_assert_eq!(entry.access, access);
            prop_assert_eq!(entry.key, &key[..]);
            prop_assert_eq!(entry.expiry, expiry);
            prop_assert_eq!(Entry::expires(&bytes), expiry.is_some());
            prop_assert_eq!(mark_of(&bytes), mark);
            prop_assert_eq!(bytes[0] >> 7, 0, "the last bit stays free");
            prop_assert_eq!(entry.value, value);
            prop_assert_eq!(entry.bytes.len(), parts.size());
            prop_assert!(Entry::has_key(&bytes, &key));
            prop_assert!(bytes[parts.size()..].iter().all(|&b| b == 0xAA));
            let mut copy = vec![1, 2];
            entry.append_with(&mut copy, Kind::Int, &[7]);
            let other = Entry::parse(&copy[2..]);
            prop_assert_eq!((other.kind, other.value, other.key), (Kind::Int, &[7][..], entry.key));
            prop_assert_eq!((other.expiry, other.access), (entry.expiry, entry.access));
        }

        #[test]
        fn integers_keep_their_value(n in any::<i64>(), shift in 0u32..64) {
            let mut buffer = [0; 8];
            prop_assert_eq!(int_value(int_bytes(n >> shift, &mut buffer)), n >> shift);
        }
    }

    #[test]
    #[should_panic(expected = "unknown kind")]
    fn an_unknown_kind_is_not_taken_for_an_object() {
        Entry::parse(&[KINDS.len() as u8; 64]);
    }

    #[test]
    fn the_usual_string_takes_fifty_four_bytes() {
        let parts = Parts {
            kind: Kind::Bytes,
            access: 0,
            key: &[b'k'; 16],
            expiry: None,
            value: &[0; 32],
            mark: false,
        };
        assert_eq!(parts.size(), 54);
        assert_eq!(
            Parts { expiry: Some(UnixTime::from_millis(EXPIRY_BASE + 5)), ..parts }.size(),
            59
        );
    }
}
