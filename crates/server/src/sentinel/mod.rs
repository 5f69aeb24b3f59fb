//! Sentinel mode: the process around the state machine of `ochre-sentinel`.
//!
//! One thread does everything: it accepts clients, runs their commands, keeps links to servers and other sentinels, and
//! lets the state machine act about fifteen times a second. Nothing of the data plane runs in this mode.
//!
//! - [`start`]: arguments and configuration; - [`driver`]: the event loop; - [`link`](mod@link):
//!   outbound links;
//! - [`client`]: connections of clients; - [`commands`], [`acl`], [`table`]: commands;
//! - [`report`]: INFO and the metrics;
//! - [`scripts`]: child processes; - [`file`](mod@file): the configuration file, which holds the state.
//!
//! Failure: a configuration error is printed and exits with code 1. A failure to save the state is
//! logged, and a vote that cannot be saved is not cast.

mod acl;
mod client;
mod commands;
mod driver;
mod file;
mod link;
mod report;
mod scripts;
mod start;
mod table;

pub(crate) use start::{is_asked_for, run};
