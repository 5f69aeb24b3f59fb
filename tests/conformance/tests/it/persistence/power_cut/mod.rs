//! The power fails after each disk operation of each workload that writes: R4.5, R4.9.
//!
//! [`super::trial`] says what is checked. `cargo xtask ci syncs` proves that these tests need each
//! fsync of the server.

mod aof;
mod cluster;
mod configuration;
mod snapshots;
mod undo;

const ALWAYS: &str = "--appendonly yes --appendfsync always";
const EVERYSEC: &str = "--appendonly yes --appendfsync everysec";
const NEVER: &str = "--appendonly yes --appendfsync no";
