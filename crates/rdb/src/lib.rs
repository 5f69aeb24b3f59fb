//! The RDB codec. It uses no files, clocks or keyspace.
//!
//! - [`mod@format`]: layout, constants and output dialects;
//! - [`record`]: a borrowed value and its key's metadata;
//! - [`save`]: encodes a value or a key's whole record;
//! - [`writer`]: writes a file, record by record, to any sink;
//! - [`load`]: decodes a value of any published version of either family;
//! - `idempotence`: a stream's deduplication state; `stream_extras`: what else its older types lack;
//! - [`reader`]: reads a file, item by item, from any [`std::io::Read`], or as raw records for
//!   other threads to decode;
//! - [`mod@dump`]: the payloads of DUMP and RESTORE.
//!
//! All input is untrusted: nested encodings are fully validated, a length field alone never causes
//! a large allocation, and every problem is a [`LoadError`].
//!
//! A snapshot encodes keys in any number of threads with [`save::encode_key`] and hands the bytes to one
//! [`writer::RdbWriter`] in any order within a database.

#![forbid(unsafe_code)]

mod array;
pub mod checksum;
pub mod dump;
pub mod error;
pub mod format;
mod idempotence;
pub mod limits;
mod listpack;
pub mod load;
mod module;
pub mod reader;
pub mod record;
pub mod save;
mod skip;
mod stream_extras;
pub mod writer;

pub use dump::{dump, restore};
pub use error::LoadError;
pub use format::{Content, Dialect, Family};
pub use load::LoadedValue;
pub use reader::{
    Foreign, Item, Loaded, LongRecords, Piece, RdbReader, ReadOptions, Records, Stage,
};
pub use record::{KeyMeta, ValueRef, head_foreign_to};
pub use save::{
    KeysEncoder, PartsEncoder, encode_flat_key, encode_key, encode_module_key, encode_string_head,
    save_value,
};
pub use writer::{IoSink, RdbWriter, Sink};

#[cfg(test)]
mod tests;
