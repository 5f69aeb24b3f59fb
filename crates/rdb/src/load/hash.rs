//! Loading hashes.
//!
//! A small hash is built directly and checked for duplicate fields at the end, by sorting their
//! hashes; a large one detects duplicates on insert. Names and forms follow `ochre_types::form`.

use std::io::Read;

use ochre_base::hash::hash;
use ochre_types::form::{LONG_ELEMENTS_MAX, Named, stays_packed};
use ochre_types::hash::{EXPIRE_AT_MS_MAX, Hash};
use ochre_types::limits::Limits;
use ochre_types::packed::{self, Encoded, Entry};

use super::{Input, elements, zipmap};
use crate::error::{LoadError, Result};
use crate::format::{Family, kind};

const TWICE: LoadError = LoadError::Corrupt("hash: a field stands twice");
const ODD: LoadError = LoadError::Corrupt("hash: a field without value");
const BAD_EXPIRY: LoadError = LoadError::Corrupt("hash: expiry out of range");

/// Loads a hash in any RDB encoding.
pub(super) fn load<R: Read>(
    input: &mut Input<R>,
    kind: u8,
    family: Family,
    limits: &Limits,
) -> Result<Hash> {
    match kind {
        kind::HASH_ZIPMAP => {
            let bytes = input.string()?;
            let mut hash = Builder::new(limits, 0, PAIR, bytes.len());
            zipmap::walk(&bytes, |name, value| hash.add(name, value, 0))?;
            hash.finish()
        }
        kind::HASH_ZIPLIST | kind::HASH_LISTPACK => {
            let bytes = input.string()?;
            pairs(&bytes, kind == kind::HASH_ZIPLIST, limits)
        }
        kind::HASH_LISTPACK_EXPIRY | kind::HASH_LISTPACK_EXPIRY_PRE_RELEASE => {
            if kind == kind::HASH_LISTPACK_EXPIRY {
                // Skip the earliest expiry, which is only a hint.
                input.skip(8)?;
            }
            let bytes = input.string()?;
            triples(&bytes, limits)
        }
        kind::HASH_EXPIRY => {
            let earliest = u64::from_le_bytes(input.array()?);
            load_unpacked(input, limits, Expiries::Since(earliest))
        }
        kind::VALKEY_HASH_EXPIRY if family == Family::Valkey => {
            load_unpacked(input, limits, Expiries::AfterValue)
        }
        // In a file of Redis, the same type byte is `HASH_EXPIRY_PRE_RELEASE`.
        kind::VALKEY_HASH_EXPIRY => load_unpacked(input, limits, Expiries::Absolute),
        _ => load_unpacked(input, limits, Expiries::None),
    }
}

/// The encoding of field expiries.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Expiries {
    None,
    /// An absolute expiry precedes each field; 0 means none.
    Absolute,
    /// Each field is preceded by 1 plus its expiry's offset from this time; 0 means none.
    Since(u64),
    /// An absolute expiry follows each value; -1 means none.
    AfterValue,
}

fn load_unpacked<R: Read>(
    input: &mut Input<R>,
    limits: &Limits,
    expiries: Expiries,
) -> Result<Hash> {
    let count = input.count(2)?;
    let stride = if expiries == Expiries::None { PAIR } else { TRIPLE };
    let mut hash = Builder::new(limits, count, stride, count.min(FIELDS_MAX) * FIELD_BYTES);

    let mut name = Vec::new();
    let mut value = Vec::new();
    for _ in 0..count {
        let mut expiry = match expiries {
            Expiries::None | Expiries::AfterValue => 0,
            Expiries::Absolute => input.read_len()?,
            Expiries::Since(earliest) => expiry_since(earliest, input.read_len()?)?,
        };

        input.string_into(&mut name)?;
        input.string_into(&mut value)?;
        if expiries == Expiries::AfterValue {
            expiry = match i64::from_le_bytes(input.array()?) {
                -1 => 0,
                // Valkey accepts times beyond the year 10889, where ours end.
                at => u64::try_from(at).map_err(|_| BAD_EXPIRY)?.clamp(1, EXPIRE_AT_MS_MAX),
            };
        }

        hash.add(&name, &value, expiry)?;
    }
    hash.finish()
}

fn pairs(bytes: &[u8], is_ziplist: bool, limits: &Limits) -> Result<Hash> {
    let mut hash = Builder::new(limits, 0, PAIR, bytes.len());
    let mut elements = elements(bytes, is_ziplist)?;
    while let Some(name) = elements.next() {
        hash.add_entry(name?, elements.next().ok_or(ODD)??, 0)?;
    }
    hash.finish()
}

fn triples(bytes: &[u8], limits: &Limits) -> Result<Hash> {
    let mut hash = Builder::new(limits, 0, TRIPLE, bytes.len());
    let mut elements = elements(bytes, false)?;
    while let Some(name) = elements.next() {
        let value = elements.next().ok_or(ODD)??;
        let expiry = listed_expiry(elements.next())?;
        hash.add_entry(name?, value, expiry)?;
    }
    hash.finish()
}

/// Decodes an expiry that is stored as 1 plus its distance from `earliest`. 0 means none.
pub(super) fn expiry_since(earliest: u64, stored: u64) -> Result<u64> {
    stored.checked_sub(1).map_or(Ok(0), |after| earliest.checked_add(after).ok_or(BAD_EXPIRY))
}

/// Decodes the element of a listpack that holds an expiry. 0 means none.
pub(super) fn listed_expiry(element: Option<Result<Entry<'_>>>) -> Result<u64> {
    match element.ok_or(ODD)?? {
        Entry::Int(at) => u64::try_from(at).map_err(|_| BAD_EXPIRY),
        Entry::Str(_) => Err(BAD_EXPIRY),
    }
}

const PAIR: usize = 2;
const TRIPLE: usize = 3;
/// Bytes reserved per field of unknown length.
const FIELD_BYTES: usize = 64;
const FIELDS_MAX: usize = 64;

/// A hash being loaded.
pub(super) struct Builder<'a> {
    limits: &'a Limits,
    /// Number of elements per field in `packed`.
    stride: usize,
    packed: Vec<u8>,
    /// The encoding that the hash will report.
    named: Named,
    /// Hashes of the field names in `packed`.
    hashes: Vec<u64>,
    /// Number of fields in `packed` that have a TTL.
    expiring: usize,
    /// The hash, once it is large; `packed` is empty then.
    large: Option<Hash>,
}

impl<'a> Builder<'a> {
    /// Creates a builder for about `expected` fields of about `bytes` bytes in total. `stride` is
    /// [`TRIPLE`] when fields may expire.
    fn new(limits: &'a Limits, expected: usize, stride: usize, bytes: usize) -> Self {
        let packed_max = limits.hash_max_listpack_entries.max(LONG_ELEMENTS_MAX);
        let large = (expected > packed_max).then(|| Hash::Table(Box::default()));
        let packed = Vec::with_capacity(if large.is_some() { 0 } else { bytes });
        let hashes = Vec::with_capacity(expected.min(FIELDS_MAX));
        let named = Named::Small;
        Self { limits, stride, packed, named, hashes, expiring: 0, large }
    }

    /// Creates a builder for about `expected` fields without TTLs.
    pub(super) fn without_ttls(limits: &'a Limits, expected: usize) -> Self {
        Self::new(limits, expected, PAIR, 0)
    }

    /// Creates a builder for about `expected` fields that may have TTLs.
    pub(super) fn with_ttls(limits: &'a Limits, expected: usize) -> Self {
        Self::new(limits, expected, TRIPLE, 0)
    }

    pub(super) fn add(&mut self, name: &[u8], value: &[u8], expiry: u64) -> Result<()> {
        self.add_entry(Entry::of(name), Entry::of(value), expiry)
    }

    /// Adds a field. Both entries must be canonical. An expiry of 0 means none.
    pub(super) fn add_entry(
        &mut self,
        name: Entry<'_>,
        value: Entry<'_>,
        expiry: u64,
    ) -> Result<()> {
        if expiry > EXPIRE_AT_MS_MAX || (expiry > 0 && self.stride == PAIR) {
            return Err(BAD_EXPIRY);
        }

        if name.len().max(value.len()) > self.limits.hash_max_listpack_value
            || self.hashes.len() >= self.limits.hash_max_listpack_entries
        {
            self.named = Named::Large;
        }
        let bytes = self.packed.len() + name.len() + value.len();
        if self.large.is_none()
            && self.named == Named::Large
            && !stays_packed(self.hashes.len() + 1, bytes)
        {
            self.grow()?;
        }

        let mut name_buffer = [0; 20];
        let mut value_buffer = [0; 20];
        let text = name.text(&mut name_buffer);
        if let Some(hash) = &mut self.large {
            if !hash.set(self.limits, text, value.text(&mut value_buffer), 0) {
                return Err(TWICE);
            }
            if expiry > 0 {
                hash.set_expiry(text, expiry);
            }
            return Ok(());
        }

        self.hashes.push(hash(text));
        Encoded::of_entry(name).append_to(&mut self.packed);
        Encoded::of_entry(value).append_to(&mut self.packed);
        if self.stride == TRIPLE {
            Encoded::of_int(expiry as i64).append_to(&mut self.packed);
            if expiry > 0 {
                self.expiring += 1;
            }
        }
        Ok(())
    }

    /// Converts the hash to the table form.
    fn grow(&mut self) -> Result<()> {
        let mut hash = self.take_packed()?;
        hash.convert_to_table();
        self.large = Some(hash);
        Ok(())
    }

    fn take_packed(&mut self) -> Result<Hash> {
        self.check_distinct()?;
        let mut packed = std::mem::take(&mut self.packed);
        if self.stride == TRIPLE && self.expiring == 0 {
            packed = without_expiries(&packed);
        }
        Ok(match self.expiring {
            0 => Hash::Packed(packed, self.named),
            _ => Hash::PackedEx(packed, self.named),
        })
    }

    fn check_distinct(&mut self) -> Result<()> {
        self.hashes.sort_unstable();
        if self.hashes.windows(2).all(|pair| pair[0] != pair[1]) {
            return Ok(());
        }
        // A hash collision is very unlikely but possible, so compare the names.
        let mut names: Vec<Vec<u8>> =
            packed::iter(&self.packed).step_by(self.stride).map(Entry::to_vec).collect();
        names.sort_unstable();
        if names.windows(2).any(|pair| pair[0] == pair[1]) { Err(TWICE) } else { Ok(()) }
    }

    pub(super) fn finish(mut self) -> Result<Hash> {
        match self.large.take() {
            Some(hash) => Ok(hash),
            None => self.take_packed(),
        }
    }
}

/// Converts packed triples to pairs by dropping the expiries.
fn without_expiries(triples: &[u8]) -> Vec<u8> {
    let mut pairs = Vec::with_capacity(triples.len());
    for (at, entry) in packed::iter(triples).enumerate() {
        if at % TRIPLE < PAIR {
            Encoded::of_entry(entry).append_to(&mut pairs);
        }
    }
    pairs
}
