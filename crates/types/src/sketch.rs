//! Sketches: values that answer questions about many items in little memory, with a bounded error.
//!
//! - [`bloom`]: has this item been added? (no false negatives)
//! - [`cuckoo`]: membership, with removal
//! - [`cms`]: how often was it added? (never too low)
//! - [`topk`]: which items were added most often?
//! - [`tdigest`]: quantiles and ranks of numeric samples
//!
//! All sketches use [`hash`], which is the same in every process so that dumps are portable.
//! [`pages`] provides lazily allocated, copy-on-write cells. No sketch uses external randomness, so
//! the same commands produce the same bytes.
//!
//! A sketch as bytes ([`Sketch::encode`]), little-endian:
//!
//! ```text
//! 0  u8   kind: 1 Bloom, 2 cuckoo, 3 count-min, 4 top-k, 5 t-digest
//! 1  u8   version of what follows: 1
//! 2  ..   the sketch's own fields, drawn in its file
//! ```
//!
//! Invariant: any sketch that [`Sketch::decode`] accepts can be used without a panic and needs no
//! more memory than [`BYTES_MAX`]. Other input is rejected as [`Corrupt`]. Source: the papers named
//! in each file, and the documentation of the BF, CF, CMS, TOPK and TDIGEST commands on redis.io
//! and valkey.io.

pub mod bloom;
pub mod cms;
pub(crate) mod codec;
pub mod cuckoo;
pub mod hash;
pub mod pages;
pub mod tdigest;
pub mod topk;

pub use self::bloom::Bloom;
pub use self::cms::Cms;
use self::codec::Reader;
pub use self::cuckoo::Cuckoo;
pub use self::tdigest::TDigest;
pub use self::topk::TopK;
use crate::module::{Corrupt, ModuleType, ModuleValue, NextPart, Part, RdbName};

/// Maximum size of a sketch, the same as for a string. Bounds what a command can make the server
/// reserve.
pub const BYTES_MAX: usize = 512 << 20;

/// Version of the encodings.
const VERSION: u8 = 1;

/// The requested sketch would exceed [`BYTES_MAX`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooLarge;

/// Redis' layouts change between versions, so sketches are saved under a name of Ochre's own. Other
/// servers then report the unknown type instead of misreading it.
const fn sketch_type(name: &'static str) -> ModuleType {
    let rdb = RdbName { name: "ochre-skt", version: 0 };
    ModuleType { name, encoding: "raw", rdb, is_portable: false, load }
}

/// The type of Bloom filters.
pub static BLOOM: ModuleType = sketch_type("MBbloom--");
/// The type of cuckoo filters.
pub static CUCKOO: ModuleType = sketch_type("MBbloomCF");
/// The type of count-min sketches.
pub static CMS: ModuleType = sketch_type("CMSk-TYPE");
/// The type of top-k sketches.
pub static TOP_K: ModuleType = sketch_type("TopK-TYPE");
/// The type of t-digests.
pub static T_DIGEST: ModuleType = sketch_type("TDIS-TYPE");

fn load(next: NextPart<'_>) -> Result<Box<dyn ModuleValue>, Corrupt> {
    let Part::String(bytes) = next()? else { return Err(Corrupt) };
    Ok(Box::new(Sketch::decode(&bytes)?))
}

/// A sketch of any kind.
#[derive(Clone, Debug)]
pub enum Sketch {
    /// A Bloom filter.
    Bloom(Bloom),
    /// A cuckoo filter.
    Cuckoo(Cuckoo),
    /// A count-min sketch.
    Cms(Cms),
    /// A top-k sketch, which tracks the most frequent items.
    TopK(TopK),
    /// A t-digest.
    TDigest(TDigest),
}

impl ModuleValue for Sketch {
    fn module_type(&self) -> &'static ModuleType {
        match self {
            Self::Bloom(_) => &BLOOM,
            Self::Cuckoo(_) => &CUCKOO,
            Self::Cms(_) => &CMS,
            Self::TopK(_) => &TOP_K,
            Self::TDigest(_) => &T_DIGEST,
        }
    }

    /// Includes the pages that are shared with a copy.
    fn heap_bytes(&self) -> usize {
        size_of::<Self>()
            + match self {
                Self::Bloom(bloom) => bloom.heap_bytes(),
                Self::Cuckoo(cuckoo) => cuckoo.heap_bytes(),
                Self::Cms(cms) => cms.heap_bytes(),
                Self::TopK(topk) => topk.heap_bytes(),
                Self::TDigest(digest) => digest.heap_bytes(),
            }
    }

    fn free_effort(&self) -> usize {
        1 + self.heap_bytes() / pages::PAGE_BYTES
    }

    fn share(&self) -> Box<dyn ModuleValue> {
        Box::new(self.clone())
    }

    fn save(&self, put: &mut dyn FnMut(Part<'_>)) {
        let mut bytes = Vec::new();
        self.encode(&mut bytes);
        put(Part::String(bytes.into()));
    }
}

impl Sketch {
    /// Appends the sketch as bytes. O(size).
    pub fn encode(&self, out: &mut Vec<u8>) {
        let kind = match self {
            Self::Bloom(_) => 1,
            Self::Cuckoo(_) => 2,
            Self::Cms(_) => 3,
            Self::TopK(_) => 4,
            Self::TDigest(_) => 5,
        };
        out.extend_from_slice(&[kind, VERSION]);
        match self {
            Self::Bloom(bloom) => bloom.encode(out),
            Self::Cuckoo(cuckoo) => cuckoo.encode(out),
            Self::Cms(cms) => cms.encode(out),
            Self::TopK(topk) => topk.encode(out),
            Self::TDigest(digest) => digest.encode(out),
        }
    }

    /// Decodes the output of [`Sketch::encode`]; all of `bytes` must be used. O(size).
    pub fn decode(bytes: &[u8]) -> Result<Self, Corrupt> {
        let mut from = Reader::new(bytes);
        let (kind, version) = (from.u8()?, from.u8()?);
        if version != VERSION {
            return Err(Corrupt);
        }
        let sketch = match kind {
            1 => Self::Bloom(Bloom::decode(&mut from)?),
            2 => Self::Cuckoo(Cuckoo::decode(&mut from)?),
            3 => Self::Cms(Cms::decode(&mut from)?),
            4 => Self::TopK(TopK::decode(&mut from)?),
            5 => Self::TDigest(TDigest::decode(&mut from)?),
            _ => return Err(Corrupt),
        };
        if from.is_empty() { Ok(sketch) } else { Err(Corrupt) }
    }
}

#[cfg(test)]
pub(crate) mod tests;
