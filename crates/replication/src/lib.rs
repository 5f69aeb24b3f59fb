//! The replica's end of a replication link, as a state machine: bytes and the time go in, requests to be sent
//! and events come out. Nothing here opens a socket or reads a clock.
//!
//! - [`link`]: from the handshake to the stream, with offsets, acknowledgements and timeouts;
//! - [`follower`]: the pauses between links;
//! - [`group`]: synchronous replication, in both roles;
//! - [`interleave`]: the stream beside the snapshot;
//! - [`lineage`]: which of two data sets has more;
//! - [`payload`]: framing of the RDB transfer.
//!
//! Source: the published description of the replication protocol; redis-server 7.0.15, valkey-server 9.1 and
//! Redis 8.0 as primaries.

#![forbid(unsafe_code)]

pub mod follower;
pub mod group;
pub mod interleave;
pub mod lineage;
pub mod link;
pub mod payload;

/// Maximum length of a reply line from the primary, in bytes.
pub const LINE_MAX: usize = 4096;
