//! A node of a cluster as a state machine: the bus protocol, failure detection, elections and the map of slots.
//!
//! Time, bytes of the bus, commands and facts about the data go in as [`Input`]; everything to be done comes out as
//! [`Output`], in order. Nothing here opens a socket or a file or reads a clock, so that the server and the simulator run
//! the same code.
//!
//! For the process around the machine:
//! - [`view`]: [`View`], the immutable map that the event loops read, and the replies of the reading CLUSTER subcommands;
//! - [`handle`]: [`Handle`], through which the event loops reach the bus thread, and [`Server`],
//!   through which that thread reaches the data;
//! - [`machine`](mod@machine): the machine; [`input`] and [`output`]: its interface;
//! - [`file`](mod@file): the text of nodes.conf;
//! - [`config`]: the directives that concern the machine;
//! - [`wire`]: messages of the bus.
//!
//! Source: the cluster specification at redis.io; behaviour and texts of redis-server 7.0.15 and valkey-server 9.1.

#![forbid(unsafe_code)]

pub mod balance;
pub mod config;
pub mod file;
pub mod handle;
pub mod id;
pub mod input;
pub mod machine;
pub mod mutation;
pub mod output;
pub mod view;
pub mod wire;

pub use config::Config;
pub use handle::{Handle, Server};
pub use id::NodeId;
pub use input::{Facts, Input, Order};
pub use machine::Machine;
pub use mutation::Mutation;
pub use ochre_base::slot::SLOTS;
pub use ochre_base::slot_set::SlotSet;
pub use output::{Answer, Level, Output};
pub use view::View;

/// Number of a connection of the bus, never used twice. The machine gives odd numbers to connections that it opens;
/// the driver gives even ones to connections that it accepts.
pub type LinkId = u64;

/// Maximum nodes that one node knows. Gossip about more is ignored, so that a peer cannot fill the
/// memory.
pub const NODES_MAX: usize = 16_384;
