//! Runs whole servers and sentinels on the simulated operating system of `ochre-os`.
//!
//! - `world`: the machines, and what can be done to them; `client`: a connection to one;
//! - [`run`]: one seed. Its [`plan`] gives the topology, the settings and the kinds of faults. Then an
//!   `operator` puts the servers together, a `workload` uses them, and `faults` strike;
//! - `kubernetes`, `heavy_load`: the further settings, faults and clients of `--kubernetes`;
//! - `peers`: those of `--group-peers`;
//! - `history`, `journals`: all that has happened; `checks`: the rules that it must obey;
//! - [`planted`]: known faults, which the checks must find;
//! - [`report`]: a failed history in short, and the rare paths that a run has reached.
//!
//! `docs/internals/simulation.md` explains the design.

mod checks;
mod client;
mod cold;
mod compression;
mod dice;
mod faults;
mod heavy_load;
mod history;
mod journals;
mod kubernetes;
mod operator;
mod peers;
pub mod plan;
pub mod planted;
mod pressure;
mod primary_port;
pub mod report;
pub mod run;
mod search;
mod workload;
mod world;

use std::time::Duration;

/// Each simulated server counts its memory through this allocator.
#[global_allocator]
static ALLOCATOR: ochre_server::Allocator = ochre_server::Allocator;

/// A time in seconds.
pub const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// A time in milliseconds.
pub const fn millis(count: u64) -> Duration {
    Duration::from_millis(count)
}
