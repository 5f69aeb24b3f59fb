//! Deletions that no client asks for: eviction and active expiry.

pub mod compression;
pub mod dormant;
pub mod eviction;
pub mod expiry;
pub mod field_expiry;
pub mod own_keys;
pub mod prefixes;
pub mod recording;
pub mod spill;
