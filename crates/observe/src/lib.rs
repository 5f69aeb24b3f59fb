//! A server's knowledge of itself, as plain data. Nothing here reads a clock or takes a lock.
//!
//! | module | content |
//! |---|---|
//! | [`stats`], [`slowlog`], [`latency`] | counters of each event loop, the command logs, the latency monitor |
//! | [`report`] | the present state as typed fields; INFO prints it |
//! | [`recorder`], [`events`], [`deletions`] | the past: samples, who did what, and mass deletions |
//! | [`findings`] | rules that turn all of these into advice |
//! | [`metrics`] | the report in Prometheus' format |
//! | [`prefixes`] | memory by key prefix |

#![forbid(unsafe_code)]

pub mod deletions;
pub mod events;
pub mod findings;
pub mod latency;
pub mod metrics;
pub mod prefixes;
pub mod recorder;
pub mod report;
pub mod slowlog;
pub mod stats;
pub mod words;
