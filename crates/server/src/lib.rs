//! An in-memory data store that speaks the protocols of Redis, as a library: [`Ochre`] runs it in this process. The
//! program `ochre-server` is the same server with a process of its own.
//!
//! The directories are layers. Each imports only those before it: `process`, `sockets`, `web`, `persist`,
//! `link`, `cluster`, `sentinel`, `sentinel_port`, `check`, `event_loop`, `start`.

#![cfg_attr(
    test,
    expect(clippy::disallowed_methods, reason = "tests prepare their files directly")
)]

mod check;
mod cluster;
mod event_loop;
mod link;
mod persist;
mod process;
mod sentinel;
mod sentinel_port;
mod sockets;
mod start;
#[cfg(test)]
mod testing;
mod web;

pub use process::allocator::Allocator;
#[doc(hidden)]
pub use process::instance::program_engine;
pub use start::boot::run as run_program;
#[doc(hidden)]
pub use start::boot::run_with as run_program_with;
pub use start::embedded::Ochre;

/// Tests use the same counting allocator as the binary.
#[cfg(test)]
#[global_allocator]
static ALLOCATOR: Allocator = Allocator;
