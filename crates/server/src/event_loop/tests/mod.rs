//! Tests of the real event loops, which run one step at a time: R2.4.
//!
//! - [`bench`]: the loops, their threads, the clients and a clock that the test moves;
//! - [`scenarios`]: scripts of commands with their replies;
//! - [`schedules`]: a thread stops at each possible point of one command;
//! - [`random`]: a seed chooses commands, steps and stops.

mod bench;
mod random;
mod scenarios;
mod schedules;
