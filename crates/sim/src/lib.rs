//! A deterministic simulator for the server's distributed parts. It runs many nodes in one thread,
//! with a virtual clock and a faulty virtual network. A seed produces the same history on every
//! machine.
//!
//! - [`queue`]: the event queue; the clock is the time of the last event;
//! - [`net`]: connections between nodes, with delay, stalls, cuts and partitions;
//! - [`faults`]: random faults, generated from the seed;
//! - [`sentinel`]: simulated sentinels and servers, with their invariants;
//! - [`cluster`]: simulated cluster nodes, with their invariants.
//!
//! The parts that are tested are the real state machines, fed with the real bytes; only sockets,
//! clocks and disks are simulated. A crash loses everything but what was synced.
//!
//! Nothing here is linked into the server.

#![forbid(unsafe_code)]

pub mod cluster;
pub mod faults;
pub mod net;
pub mod queue;
pub mod sentinel;

/// Index of a simulated process.
pub type NodeId = usize;

/// Virtual milliseconds since the beginning.
pub type Time = i64;
