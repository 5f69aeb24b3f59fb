//! Cluster mode: the thread around the state machine of `ochre-cluster`.
//!
//! The thread `cluster-bus` owns the connections of the bus and nodes.conf. It never waits for an event loop, so a slow
//! command does not delay a heartbeat. Event loops reach it through [`ochre_cluster::Handle`], and it reaches the data
//! through [`ochre_cluster::Server`].
//!
//! - [`driver`]: the loop; [`link`](mod@link): connections; [`file`](mod@file): nodes.conf and its lock;
//! - [`settings`]: the state machine's configuration.
//!
//! Failure: startup fails if nodes.conf is unreadable or locked, or the bus port is in use. A later
//! failure to write nodes.conf exits the process, unless `cluster-config-save-behavior` is
//! `best-effort`.

pub(crate) mod driver;
mod file;
mod link;
mod settings;

#[cfg(test)]
mod tests;
