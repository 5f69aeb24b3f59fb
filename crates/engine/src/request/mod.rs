//! Runs commands. Every command takes the same path:
//!
//! 1. [`batch`] parses the input, looks the commands up and hashes their keys.
//! 2. [`prefetch`] loads the keys' memory into the CPU cache.
//! 3. `gate` refuses, queues or delays a command. Its table `RULES` lists every reason.
//! 4. `run` takes the locks, calls the handler, serves blocked clients and logs the effects.
//!
//! [`apply`] feeds the primary's stream into this path, and [`replay`] the AOF. The modules here
//! call each other, because a command can run others: EXEC, a script, or a write that serves a
//! blocked client.

pub mod apply;
pub mod batch;
pub mod blocking;
pub mod delivery;
pub(crate) mod detach;
pub(crate) mod gate;
pub mod lockplan;
pub mod obey;
pub mod prefetch;
pub mod replay;
pub mod run;
pub(crate) mod script;
