//! Guarantees that hold while many clients run at once: linearizability, isolation, progress
//! during slow commands, and robustness against malformed input.

mod administration;
mod linearisable;
mod order;
mod scenarios;
mod script_locks;
mod slow;
mod stopping;
mod stress;
mod torture;
