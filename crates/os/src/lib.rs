//! The one door to the operating system: all that can block a thread, or differ between two runs.
//!
//! - [`thread`], [`sync`], [`channel`]: threads, and the ways in which they wait for each other;
//! - [`time`], [`random`]: clocks and random bytes;
//! - [`net`], [`poll`]: sockets and their events;
//! - [`platform`]: all that only Linux has, with fallbacks;
//! - [`process`]: the process, its signals and its variables. The crate `disk` keeps its disk in one.
//!
//! Each call goes to the standard library or a well-known crate, unless the calling thread belongs
//! to a [`simulation`]. A build without debug assertions has no simulation, and the compiler removes
//! those branches.

#![deny(unsafe_code)]

pub mod channel;
pub mod net;
pub mod platform;
pub mod poll;
pub mod process;
pub mod random;
pub mod simulation;
pub mod sync;
pub mod thread;
pub mod time;
