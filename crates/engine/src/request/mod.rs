//! Runs commands. Every command takes the same path:
//!
//! 1. [`batch`] parses the input, looks the commands up and hashes their keys.
//! 2. [`prefetch`] loads the keys' memory into the CPU cache.
//! 3. `gate` refuses, queues or delays a command. Its table `RULES` lists every reason.
//! 4. [`room`] takes the memory for a large one.
//! 5. `admit` gives it its locks and its time, or a ticket. `fetch` lets it wait for cold values.
//! 6. `handler` runs it.
//! 7. `commit` makes all its effects visible.
//!
//! [`run`] leads a command through steps 3 to 7. An `execution` holds the locks of steps 5 to 7, also for a
//! transaction or a script.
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
pub mod delivery;
pub(crate) mod detach;
pub(crate) mod execution;
pub(crate) mod fetch;
pub(crate) mod gate;
pub(crate) mod handler;
pub mod parallel;
pub mod prefetch;
pub(crate) mod queue;
pub mod replay;
pub mod replayed;
pub mod room;
pub mod run;
pub(crate) mod script;
pub(crate) mod sequence;
pub mod services;
pub(crate) mod watch;
