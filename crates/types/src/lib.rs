//! Values and their encodings. This crate knows no keys, databases, clients or RESP.
//!
//! - [`arena`]: blocks of 8-byte steps addressed by 32-bit references;
//! - [`table`]: the segmented hash table that holds such references;
//! - [`bitmap`], [`hyperloglog`]: types stored as strings;
//! - [`text`], [`compression`]: the stored forms of a string or of a field's value;
//! - [`form`]: which form a collection has, and which encoding it reports;
//! - [`flat`]: a large collection as one buffer, for the disk;
//! - [`defrag`]: releasing the memory that removals leave unused;
//! - [`geohash`]: geographic positions as scores;
//! - [`module`]: the registration of all types beyond the six core ones;
//! - [`sketch`]: Bloom and cuckoo filters, count-min, top-k, t-digest;
//! - [`capture`]: incremental snapshots of a large collection while it changes;
//! - `packed`, `list`, `hash`, `set`, `zset`, `stream`: the collections built on them.

pub mod arena;
pub mod bitmap;
pub mod capture;
pub mod compression;
pub mod defrag;
pub mod flat;
pub mod form;
pub mod geohash;
pub mod hash;
pub mod hyperloglog;
pub mod limits;
pub mod list;
pub mod module;
pub mod packed;
pub mod page;
pub mod pool;
pub mod set;
pub mod sketch;
pub mod stream;
pub mod table;
pub mod text;
pub mod value;
pub mod zset;
