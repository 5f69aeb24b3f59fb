//! A node of a cluster as a state machine: the bus protocol, failure detection, elections and the map of slots.
//!
//! The machine consumes [`Input`] events (time, bus bytes, commands and replication state) and
//! returns ordered [`Output`] actions. Nothing here opens a socket or a file or reads a clock, so
//! that the server and the simulator run the same code.
//!
//! Modules used by the server:
//! - [`view`]: [`View`], the immutable map that the event loops read, and the replies of the
//!   read-only CLUSTER subcommands;
//! - [`handle`]: [`Handle`], through which the event loops reach the bus thread, and [`Server`],
//!   through which that thread reaches the data;
//! - [`machine`](mod@machine): the machine; [`input`] and [`output`]: its interface;
//! - [`file`](mod@file): the text of nodes.conf;
//! - [`config`]: the directives that concern the machine;
//! - [`setslot`]: the command that moves a slot key by key;
//! - [`wire`]: messages of the bus.
//!
//! Source: the cluster specification at redis.io; behaviour and texts of redis-server 7.0.15 and valkey-server 9.1.

#![forbid(unsafe_code)]

pub mod balance;
pub mod config;
mod error;
pub mod file;
pub mod handle;
pub mod id;
pub mod input;
pub mod machine;
pub mod output;
pub mod setslot;
pub mod view;
pub mod wire;

pub use config::Config;
pub use error::CommandError;
pub use handle::{Handle, Server};
pub use id::NodeId;
pub use input::{Facts, Input, Order, Replicated};
pub use machine::Machine;
pub use ochre_base::slot::SLOTS;
pub use ochre_base::slot_set::SlotSet;
pub use output::{Answer, Level, Output, ShardChange};
pub use view::View;

/// Unique ID of a bus connection. The machine assigns odd IDs to outbound connections, and the
/// driver assigns even IDs to inbound ones.
pub type LinkId = u64;

/// Maximum number of known nodes. Gossip about further nodes is ignored, to bound memory use.
pub const NODES_MAX: usize = 16_384;
