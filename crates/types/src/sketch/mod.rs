//! Sketches: values that answer questions about many items in little memory, with a bounded error.
//!
//! - [`bloom`]: has this item been added? (no false negatives)
//! - [`cuckoo`]: membership, with removal
//! - [`cms`]: how often was it added? (never too low)
//! - [`topk`]: which items were added most often?
//! - [`tdigest`]: quantiles and ranks of numeric samples
//!
//! Hash functions, sizes and saved forms are those of RedisBloom, so values move between Ochre and
//! Redis. [`pages`] provides copy-on-write cells. No sketch uses external
//! randomness, so the same commands produce the same bytes.
//!
//! Invariant: any sketch that loads can be used without a panic and needs no more memory than
//! [`BYTES_MAX`]. Other input is rejected as [`Corrupt`].
//!
//! Source: the papers named in each file; the documentation of the BF, CF, CMS, TOPK and TDIGEST
//! commands on redis.io and valkey.io; DUMP payloads of RedisBloom 2.8.2.

pub mod bloom;
pub mod cms;
mod codec;
pub mod cuckoo;
pub(crate) mod hash;
pub mod pages;
pub mod tdigest;
pub mod topk;

use ochre_base::token;

pub use self::bloom::Bloom;
pub use self::cms::Cms;
pub use self::cuckoo::Cuckoo;
pub use self::tdigest::TDigest;
pub use self::topk::TopK;
use crate::module::{Corrupt, ModuleType, ModuleValue, NextPart, Part, RdbName};

/// Maximum size of a sketch, the same as for a string. Bounds what a command can make the server
/// reserve.
pub const BYTES_MAX: usize = 512 << 20;

/// The requested sketch would exceed [`BYTES_MAX`], or the command's budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooLarge;

/// Reserves `bytes` from the command's memory budget. Only work inside [`token::stoppable`] can be
/// refused, so a file always loads.
fn reserve(bytes: usize) -> Result<(), TooLarge> {
    if token::is_stoppable() { token::reserve(bytes).map_err(|_| TooLarge) } else { Ok(()) }
}

type Load = fn(NextPart<'_>) -> Result<Box<dyn ModuleValue>, Corrupt>;

const fn sketch_type(name: &'static str, version: u16, load: Load) -> ModuleType {
    ModuleType {
        name,
        encoding: "raw",
        rdb: RdbName { name, version },
        is_portable: true,
        load,
        from_flat: None,
    }
}

/// The type of Bloom filters.
pub static BLOOM: ModuleType =
    sketch_type("MBbloom--", 4, |next| Ok(Box::new(Sketch::Bloom(Bloom::load(next)?))));
/// The type of cuckoo filters.
pub static CUCKOO: ModuleType =
    sketch_type("MBbloomCF", 4, |next| Ok(Box::new(Sketch::Cuckoo(Cuckoo::load(next)?))));
/// The type of count-min sketches.
pub static CMS: ModuleType =
    sketch_type("CMSk-TYPE", 0, |next| Ok(Box::new(Sketch::Cms(Cms::load(next)?))));
/// The type of count-min sketches with a CELL_SIZE of their own. Its saved form is Ochre's, because no
/// description of that of Redis 8.12 is known.
pub static SIZED_CMS: ModuleType = ModuleType {
    rdb: RdbName { name: "CMSk-CELL", version: 0 },
    is_portable: false,
    ..sketch_type("CMSk-TYPE", 0, |next| Ok(Box::new(Sketch::Cms(Cms::load_sized(next)?))))
};
/// The type of top-k sketches.
pub static TOP_K: ModuleType =
    sketch_type("TopK-TYPE", 0, |next| Ok(Box::new(Sketch::TopK(TopK::load(next)?))));
/// The type of t-digests.
pub static T_DIGEST: ModuleType =
    sketch_type("TDIS-TYPE", 0, |next| Ok(Box::new(Sketch::TDigest(TDigest::load(next)?))));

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
            Self::Cms(cms) if cms.cell_size() == cms::CELL_SIZE => &CMS,
            Self::Cms(_) => &SIZED_CMS,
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
        match self {
            Self::Bloom(bloom) => bloom.save(put),
            Self::Cuckoo(cuckoo) => cuckoo.save(put),
            Self::Cms(cms) => cms.save(put),
            Self::TopK(topk) => topk.save(put),
            Self::TDigest(digest) => digest.save(put),
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
