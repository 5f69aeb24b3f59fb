//! Links to other servers, each driven by a thread of its own.
//!
//! - [`replica`]: to the primary that this server follows;
//! - [`transfer`]: loads the RDB that a primary sends;
//! - [`migrate`]: to targets of MIGRATE;
//! - [`export`]: to the target of a slot migration;
//! - [`node`]: to other nodes of the cluster, command by command;
//! - [`stream`]: the TCP or TLS transport;
//! - [`history`]: restores the replication ID and offset at startup.

pub(crate) mod export;
pub(crate) mod history;
pub(crate) mod migrate;
pub(crate) mod node;
mod replica;
mod stream;
mod transfer;

use std::io;

use ochre_engine::engine::Engine;
use ochre_keyspace::lazyfree::{self, LazyFree};

use crate::event_loop::Shared;
use crate::instance;

/// Spawns the replica link thread, which idles until a primary is set, and a thread that frees its
/// discarded data.
pub(crate) fn start(engine: &'static Engine, shared: &'static Shared) -> io::Result<()> {
    let (bin, queue) = LazyFree::with_thread();
    instance::spawn("link-free", move || lazyfree::drain(&queue))?;
    instance::spawn("replica-link", move || replica::Follower::new(engine, shared, bin).run())
}
