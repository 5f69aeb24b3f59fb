//! Sentinel mode: the process around the state machine of `ochre-sentinel`.
//!
//! A sentinel is the ordinary server with one event loop, a smaller command table and no data. So its
//! clients, users, ports and metrics are those of a server. One more thread keeps the links to servers and
//! other sentinels, and lets the state machine act about fifteen times a second.
//!
//! - [`start`]: arguments and configuration;
//! - [`driver`]: the state machine with its links, and its thread;
//! - [`link`](mod@link): outbound links;
//! - [`scripts`]: child processes;
//! - [`file`](mod@file): the configuration file, which holds the state.
//!
//! Failure: a configuration error is printed and exits with code 1. A failure to save the state is
//! logged, and a vote that cannot be saved is not cast.

mod driver;
mod file;
mod link;
mod scripts;
mod start;

pub(crate) use driver::Watcher;
pub(crate) use start::{configuration, is_asked_for, machine};
