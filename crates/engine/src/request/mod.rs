//! Runs commands. Every command takes the same path:
//!
//! 1. [`batch`] parses the input, looks the commands up and hashes their keys.
//! 2. [`prefetch`] loads the keys' memory into the CPU cache.
//! 3. `gate` refuses, queues or delays a command. Its table `RULES` lists every reason.
//! 4. `admit` gives it its locks and its time, or a ticket.
//! 5. `handler` runs it, if `copies` finds room for its arguments.
//! 6. `commit` makes all its effects visible.
//!
//! [`run`] leads a command through steps 3 to 6.
//!
//! [`apply`] feeds the primary's stream into this path, and [`replay`] the AOF. Both use
//! [`parallel`] for several threads. The modules here
//! call each other, because a command can run others: EXEC, a script, or a write that serves a
//! blocked client.

pub(crate) mod admit;
pub mod apply;
pub mod batch;
pub mod blocking;
pub(crate) mod commit;
mod copies;
pub mod delivery;
pub(crate) mod detach;
pub(crate) mod gate;
pub(crate) mod handler;
pub mod parallel;
pub mod prefetch;
pub mod replay;
pub mod replayed;
pub mod run;
pub(crate) mod script;
pub mod services;
pub(crate) mod watch;
