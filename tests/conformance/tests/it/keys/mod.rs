//! Keys of any type: generic commands, expiry, iteration, serialization, eviction and
//! defragmentation.

mod cache;
pub(crate) mod cold;
mod cold_overwrite;
mod cold_types;
mod compression;
mod defrag;
mod dump;
mod eviction;
mod expire;
mod generic;
mod import_mode;
mod migrate;
mod scan;
mod sort;
mod twins;
