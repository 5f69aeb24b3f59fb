//! Sentinel: watches primaries, agrees with other sentinels that one is down, and promotes a replica.
//!
//! This is a state machine. It consumes time, replies, messages and commands, and returns ordered
//! [`Output`] actions. Nothing here opens a socket or a file or reads a clock, so that the same
//! code runs in the server and, thousands of times faster, under the simulator.
//!
//! - [`machine`]: the top-level state and its inputs;
//! - [`output`]: actions for the driver;
//! - [`addr`](mod@addr): addresses and name resolution;
//! - [`link`](mod@link): connections to others, and the requests in progress on them;
//! - [`primary`]: the state of one primary, its replicas and the other sentinels;
//! - `schedule`: periodic requests and reconnects;
//! - `info`, `hello`: processing of INFO replies and `__sentinel__:hello` messages;
//! - `health`: subjectively down, objectively down, tilt;
//! - `election`, `failover`: votes, and the steps of a failover;
//! - [`config`]: lines of the configuration; [`rewrite`] puts them into a file's text;
//! - [`commands`]: the SENTINEL command and similar; [`scripts`]: the script queue.
//!
//! Invariants, checked by the simulator: a sentinel votes once in an epoch, also
//! across a crash, since [`Output::Persist`] precedes the reply that announces the vote; at most
//! one sentinel leads a failover of a primary in an epoch, as long as the majority is counted over
//! all sentinels; the configuration with the greatest epoch wins everywhere.
//!
//! Source: the Sentinel documentation of Redis 7.2 and Valkey 9; behaviour, texts and events of redis-sentinel
//! 7.0.15 and valkey-sentinel 9.1.

#![forbid(unsafe_code)]

pub mod addr;
pub mod commands;
pub mod config;
mod election;
mod failover;
mod health;
mod hello;
mod identity;
mod info;
pub mod link;
pub mod machine;
pub mod output;
pub mod primary;
pub mod rewrite;
mod schedule;
pub mod scripts;

pub use addr::{Addr, Host};
pub use link::LinkId;
pub use machine::Sentinel;
pub use output::{Level, Output};

/// The Pub/Sub channel through which sentinels discover each other.
pub const HELLO_CHANNEL: &str = "__sentinel__:hello";

/// Maximum number of monitored primaries. Each costs a few kilobytes and sockets.
pub const PRIMARIES_MAX: usize = 10_000;

/// Maximum replicas, and maximum sentinels, tracked per primary. Bounds the memory that
/// announcements can use.
pub const INSTANCES_MAX: usize = 1000;

/// The highest epoch. A vote carries its epoch as a signed integer.
pub(crate) const EPOCH_MAX: u64 = i64::MAX.unsigned_abs();

/// Maximum length of a primary's name, a host name or a script path, in bytes.
pub const TEXT_MAX: usize = 1024;

/// Maximum bytes of an INFO reply retained for INFO-CACHE.
pub const INFO_MAX: usize = 256 * 1024;
