//! Ochre and its peers side by side, on one machine, in one run: `cargo run --release -p ochre-bench -- NAME`.
//!
//! * `headline`: the README's table ([`headline`]);
//! * `speed`: CPU time for a call, latency at fixed rates, and throughput with more cores ([`speed`]);
//! * `failover`: pauses and costs under Sentinel, with `min-sync-replicas`, and in a cluster ([`failover`]);
//! * `memory`: bytes for each shape of data ([`memory`]);
//! * `cache`: misses against resident memory on real traces, and compression of real values ([`cache`]);
//! * `persistence`: saves, loads, a full sync, and the cost of the AOF ([`persistence`]);
//! * `slow`: what other clients notice of a slow command ([`slow`]);
//! * `modules`: JSON, search, vectors and time series beside Redis Stack and Redis 8.8 ([`modules`]);
//! * `indexing`: a search index of a million documents under steady updates ([`indexing`]);
//! * `cold`: more data than memory, beside Kvrocks and memcached in equal control groups ([`cold`]);
//! * `train`: no measurement, but the loads for profile-guided optimization ([`train`]).
//!
//! Without a name all measurements run, and without `--ochre` a release build of the server is made.
//! Each writes its tables and charts into `target/bench`, and updates `docs/performance.md` ([`report`]).
//! Absolute numbers of a virtual machine mean little, so the servers take turns ([`stats`]).
#![forbid(unsafe_code)]
#![expect(clippy::disallowed_methods, reason = "a benchmark reads the clock")]

mod cache;
mod chart;
mod cold;
mod collections;
mod driver;
mod failover;
mod headline;
mod indexing;
mod libraries;
mod load;
mod machine;
mod memory;
mod modules;
mod options;
mod persistence;
mod prose;
mod report;
mod slow;
mod speed;
mod stats;
mod train;
mod workload;

fn main() -> anyhow::Result<()> {
    let options = options::Options::from_args()?;
    options.parts.iter().try_for_each(|part| part(&options))
}
