//! Links to other servers, each driven by a thread of its own.
//!
//! - [`replica`]: to the primary that this server follows;
//! - [`set_aside`]: keeps a copy of data that the primary may lack;
//! - [`transfer`]: loads the RDB that a primary sends;
//! - [`migrate`]: to targets of MIGRATE;
//! - [`export`]: to the target of a slot migration;
//! - [`node`]: to other nodes of the cluster, command by command;
//! - [`pseudo_client`]: a link's entry in CLIENT LIST;
//! - [`role`]: the primary at the start.

pub(crate) mod export;
pub(crate) mod migrate;
pub(crate) mod node;
mod pseudo_client;
mod replica;
pub(crate) mod role;
mod set_aside;
mod transfer;

use std::io;

use ochre_engine::engine::Engine;
use ochre_keyspace::lazyfree::{self, LazyFree};

use crate::persist::aof::Aof;
use crate::process::clock::Clock;
use crate::process::instance;
use crate::sockets::listening::Listening;

/// The parts of the server that the link to a primary uses.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Services {
    pub(crate) clock: &'static Clock,
    pub(crate) listening: &'static Listening,
    pub(crate) aof: &'static Aof,
}

/// Spawns the replica link thread, which idles until a primary is set, and a thread that frees its
/// discarded data.
pub(crate) fn start(engine: &'static Engine, services: Services) -> io::Result<()> {
    set_aside::recall(engine);
    let (bin, queue) = LazyFree::with_thread();
    instance::spawn("link-free", move || lazyfree::drain(&queue))?;
    instance::spawn("replica-link", move || replica::LinkThread::new(engine, services, bin).run())
}
