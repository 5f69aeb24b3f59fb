//! The keyspace: shards and their locks, databases, expiry, eviction, and the replication log.
//!
//! This crate knows no commands. A command reaches data only through [`lock::Locked`], which the
//! engine makes for it; see ARCHITECTURE.md for the order of locks and the invariants.

#![forbid(unsafe_code)]

pub mod admission;
pub mod census;
pub mod cold;
pub mod compression;
pub mod curve;
pub mod db;
pub mod detach;
pub mod entry;
pub mod evict;
pub mod expire;
mod field_expiry;
pub mod inline;
pub mod lazyfree;
pub mod lock;
pub mod log;
pub mod notify;
pub mod record;
mod sample;
pub mod shard;
pub mod snapshot;
mod sync;
pub mod view;
pub mod written;
