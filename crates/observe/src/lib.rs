//! Metrics of a running server: counters, command statistics, slow log, latency monitor.
//!
//! Each event loop accumulates its own [`stats::LoopStats`] under a lock shared only with INFO and
//! similar commands, which merge them.

#![forbid(unsafe_code)]

pub mod latency;
pub mod report;
pub mod slowlog;
pub mod stats;
