//! The reason a file or payload cannot be loaded.

use crate::format::Family;

/// An error loading an RDB file or value. Partial results must be discarded.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// The bytes could not be read.
    #[error("failed to read: {0}")]
    Io(#[from] std::io::Error),
    /// Unexpected end of input.
    #[error("unexpected end of the data")]
    Truncated,
    /// The file has neither the Redis nor the Valkey magic.
    #[error("wrong signature, not an RDB file")]
    Signature,
    /// A file that Valkey has compressed as a whole, in a way that is not known.
    #[error(
        "this is a compressed file of Valkey (VCS), whose version or codec Ochre does not know. Set \
         `rdbcompression yes` in Valkey, and save again"
    )]
    Compressed,
    /// An unsupported RDB version.
    #[error("can't handle RDB format version {version} of {family:?}")]
    Version {
        /// The file's family: Redis or Valkey.
        family: Family,
        /// The version found.
        version: u16,
    },
    /// Checksum mismatch.
    #[error("RDB CRC error: the data says {expected:016x}, it is {found:016x}")]
    Checksum {
        /// The stored checksum.
        expected: u64,
        /// The computed checksum.
        found: u64,
    },
    /// An unknown value type byte.
    #[error("unknown type or opcode {0}")]
    UnknownType(u8),
    /// A type that only Valkey has. Redis may use its number for another type.
    #[error("type {kind} of Valkey ({}) is not supported", valkey_type_name(*.kind))]
    ValkeyType {
        /// The type byte.
        kind: u8,
    },
    /// A known part of the format that Ochre does not support, with its name.
    #[error("{0} is not supported")]
    LeftOut(&'static str),
    /// A value does not fit into memory. The loader has asked for this many bytes more.
    #[error("a value does not fit into memory: it needs over {} MB more", .0 >> 20)]
    NoRoom(usize),
    /// A record is too long to be kept. The reader handles this itself: see [`crate::LongRecords`].
    #[error("a record is too long")]
    LongRecord,
    /// A value of an unsupported module type, with the type's name.
    #[error("the value belongs to module type '{0}', which is not there")]
    Module(String),
    /// An array, in a build without the feature `arrays`.
    #[error("the value is an array, and this program was built without arrays")]
    Array,
    /// A function library in the unsupported format of Redis 7.0 release candidates.
    #[error("pre-release function format not supported")]
    PreReleaseFunction,
    /// A length field exceeds the supported maximum.
    #[error("a length of {0} is beyond all limits")]
    TooLong(u64),
    /// A collection without elements.
    #[error("empty collection")]
    Empty,
    /// Malformed data, with a description.
    #[error("corrupt {0}")]
    Corrupt(&'static str),
}

pub(crate) const GCRA: LoadError = LoadError::LeftOut("type 36 of Redis (GCRA rate limiter)");
/// Skipping the command would lose a write, and running it would let a file do anything.
pub(crate) const VALKEY_COMMAND: LoadError = LoadError::LeftOut(
    "opcode 242 of Valkey (a command inside the file, which a new SAVE on that server removes)",
);

/// Source: the list of types in Valkey's rdb.h.
fn valkey_type_name(kind: u8) -> &'static str {
    match kind {
        23 => "path hash",
        24 => "set with member TTLs",
        _ => "unknown",
    }
}

/// The result of a load operation.
pub type Result<T> = std::result::Result<T, LoadError>;
