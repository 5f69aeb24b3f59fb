//! The stored form of a compressed value. The keyspace decides which values have it.
//!
//! ```text
//! 0     bits 0..2: the dictionary's ID; bits 2..8: a tag, which tells the owner what the bytes are
//! 1..3  the heat of the value
//! 3..   a zstd frame, whose header has the original length
//! ```
//!
//! Invariant: whatever holds a compressed value holds its [`Dictionary`], usually in [`Dictionaries`].

mod dictionary;
mod heat;

use std::ops::RangeInclusive;
use std::sync::Arc;

pub use self::dictionary::Dictionary;
pub use self::heat::{Heat, Window};

/// The lengths of the values that are compressed, in bytes. The upper limit bounds the time and the
/// memory of a read, which decompresses the whole value.
pub const LENGTHS: RangeInclusive<usize> = 96..=4 << 20;
/// The longest value that is compressed while its shard is locked, in bytes.
pub const SHORT_MAX: usize = 32 << 10;
/// Number of the IDs of dictionaries.
pub const DICTIONARIES_MAX: usize = 1 << ID_BITS;

const ID_BITS: u8 = 2;
const HEADER_BYTES: usize = 3;

/// The sizes of some values.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Sizes {
    /// Number of values.
    pub values: usize,
    /// Their original length, in bytes.
    pub raw: usize,
    /// Their length in memory, in bytes.
    pub stored: usize,
}

impl Sizes {
    /// The sizes of both sets of values together.
    pub fn plus(self, other: Self) -> Self {
        Self {
            values: self.values + other.values,
            raw: self.raw + other.raw,
            stored: self.stored + other.stored,
        }
    }

    fn minus(self, other: Self) -> Self {
        Self {
            values: self.values - other.values,
            raw: self.raw - other.raw,
            stored: self.stored - other.stored,
        }
    }

    /// The factor by which the values have shrunk.
    pub fn ratio(self) -> f64 {
        self.raw as f64 / self.stored.max(1) as f64
    }

    /// The bytes that decompressing the values would add.
    pub fn saved(self) -> usize {
        self.raw - self.stored
    }
}

/// A borrowed compressed value.
#[derive(Clone, Copy, Debug)]
pub struct Compressed<'a> {
    /// The dictionary that has compressed it.
    pub dictionary: &'a Arc<Dictionary>,
    /// The stored form.
    pub stored: &'a [u8],
}

impl<'a> Compressed<'a> {
    /// The length of the original value, in bytes. O(1).
    pub fn length(self) -> usize {
        let length = zstd::zstd_safe::get_frame_content_size(self.frame());
        length.ok().flatten().expect("each frame has its length") as usize
    }

    /// The sizes of this one value.
    pub fn sizes(self) -> Sizes {
        Sizes { values: 1, raw: self.length(), stored: self.stored.len() }
    }

    /// The number from [`set_tag`].
    #[inline]
    pub fn tag(self) -> u8 {
        self.stored[0] >> ID_BITS
    }

    /// The heat from [`set_heat`].
    pub fn heat(self) -> Heat {
        Heat::from_bytes([self.stored[1], self.stored[2]])
    }

    /// The zstd frame, which does not change with the heat.
    pub fn frame(self) -> &'a [u8] {
        &self.stored[HEADER_BYTES..]
    }

    /// Replaces the content of `out` by the original value.
    #[inline(never)]
    pub fn decompress(self, out: &mut Vec<u8>) -> &[u8] {
        assert_eq!(dictionary_id(self.stored), self.dictionary.id, "a value keeps its dictionary");
        out.clear();
        out.reserve_exact(self.length());
        self.dictionary.decompress(self.frame(), out);
        out
    }

    /// The original value.
    pub fn to_vec(self) -> Vec<u8> {
        let mut out = Vec::new();
        self.decompress(&mut out);
        out
    }
}

/// The ID of the dictionary that a stored form needs.
#[inline]
pub fn dictionary_id(stored: &[u8]) -> u8 {
    stored[0] & ((1 << ID_BITS) - 1)
}

/// Writes a number below 64 into a stored form.
pub fn set_tag(stored: &mut [u8], tag: u8) {
    stored[0] = dictionary_id(stored) | tag << ID_BITS;
}

/// Writes the heat into a stored form.
pub fn set_heat(stored: &mut [u8], heat: Heat) {
    stored[1..HEADER_BYTES].copy_from_slice(&heat.to_bytes());
}

/// The dictionaries of one database or large hash, each with the sizes of its values there.
#[derive(Debug, Default)]
pub struct Dictionaries(Vec<(Arc<Dictionary>, Sizes)>);

impl Dictionaries {
    /// The dictionary with this version, if it is among them.
    pub fn with_version(&self, version: u64) -> Option<&Arc<Dictionary>> {
        self.0.iter().map(|(it, _)| it).find(|it| it.version == version)
    }

    /// Keeps a dictionary for the value that is added next.
    pub fn hold(&mut self, dictionary: &Arc<Dictionary>) {
        if self.with_version(dictionary.version).is_none() {
            self.0.reserve_exact(1);
            self.0.push((Arc::clone(dictionary), Sizes::default()));
        }
    }

    #[inline(never)]
    fn position(&self, stored: &[u8]) -> usize {
        let position = self.0.iter().position(|(it, _)| it.id == dictionary_id(stored));
        position.expect("the owner of a value holds its dictionary")
    }

    /// Joins a stored form with its dictionary, which must be among them.
    #[inline]
    pub fn view<'a>(&'a self, stored: &'a [u8]) -> Compressed<'a> {
        Compressed { dictionary: &self.0[self.position(stored)].0, stored }
    }

    /// Counts a value whose dictionary is among them.
    pub fn add(&mut self, stored: &[u8]) {
        let added = self.view(stored).sizes();
        let at = self.position(stored);
        let (dictionary, sizes) = &mut self.0[at];
        *sizes = sizes.plus(added);
        dictionary.count(added);
    }

    /// Takes a value out of the counts, and lets its dictionary go if it was the last.
    #[inline(never)]
    pub fn remove(&mut self, stored: &[u8]) {
        let removed = self.view(stored).sizes();
        let at = self.position(stored);
        let (dictionary, sizes) = &mut self.0[at];
        *sizes = sizes.minus(removed);
        dictionary.uncount(removed);

        if sizes.values == 0 {
            self.0.swap_remove(at);
            self.0.shrink_to_fit();
        }
    }

    /// The sizes of all counted values.
    pub fn sizes(&self) -> Sizes {
        self.0.iter().map(|(_, sizes)| *sizes).fold(Sizes::default(), Sizes::plus)
    }
}

impl Drop for Dictionaries {
    fn drop(&mut self) {
        self.0.iter().for_each(|(dictionary, sizes)| dictionary.uncount(*sizes));
    }
}
