//! The cost of `min-sync-replicas 1`: three servers with it, and three without.
//!
//! All servers and the client share the machine. Runs alternate between the two groups.

use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use ochre_testkit::{Server, Value};

use super::sentinel::{outage, start_servers};
use super::{Figure, eventually, medians};
use crate::options::Options;

const PIPELINED_WRITES: u64 = 500_000;
const SINGLE_WRITES: u32 = 5000;

pub(super) const NOTES: &str = "A primary and two replicas with `min-sync-replicas 1`, beside the same with 0. They have no \
    persistence, and share the machine with the client. Pipelined: 50 clients, 16 at a time; the reference does not wait \
    for its replicas. Outage: under three sentinels.\n";

/// Measures one run with a value of `min-sync-replicas`.
type Measure = fn(&Options, usize) -> Result<f64>;

const ROWS: [(&str, &str, Measure); 4] = [
    ("pipelined", "pipelined SET, us", pipelined),
    ("single", "one client's SET, us; beside SET and WAIT 1", single),
    ("outage", "outage after SIGKILL, ms", |options, replicas| outage(&options.ochre, replicas)),
    ("forced", "promotion beside a live primary, ms", forced),
];

pub(super) fn figures(options: &Options) -> Result<Vec<Figure>> {
    let wanted = ROWS.into_iter().filter(|(name, ..)| options.wants(name));
    wanted
        .map(|(_, label, measure)| {
            Ok((label, medians(options, |side| measure(options, 1 - side))?))
        })
        .collect()
}

fn pipelined(options: &Options, sync_replicas: usize) -> Result<f64> {
    let servers = start_servers(&options.ochre, sync_replicas)?;
    let began = Instant::now();
    let status = Command::new("taskset")
        .args(["-c", "0,1"])
        .arg(&options.client)
        .args(["-p", &servers[0].port().to_string(), "-n", &PIPELINED_WRITES.to_string()])
        .args(["-c", "50", "-P", "16", "-r", "1000000", "-q", "-t", "set"])
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status()
        .context("cannot run the benchmark client behind taskset")?;
    ensure!(status.success(), "the benchmark client failed");
    Ok(began.elapsed().as_secs_f64() * 1e6 / PIPELINED_WRITES as f64)
}

fn single(options: &Options, sync_replicas: usize) -> Result<f64> {
    let servers = start_servers(&options.ochre, sync_replicas)?;
    let mut client = servers[0].client();
    let began = Instant::now();
    for _ in 0..SINGLE_WRITES {
        ensure!(matches!(client.cmd(&["SET", "k", "v"]), Value::Status(_)), "SET has failed");
        ensure!(sync_replicas > 0 || client.integer("WAIT 1 0") > 0, "no replica has the write");
    }
    Ok(began.elapsed().as_secs_f64() * 1e6 / f64::from(SINGLE_WRITES))
}

/// Promotes a replica as a sentinel does, without a word to the old primary.
fn forced(options: &Options, sync_replicas: usize) -> Result<f64> {
    let servers = start_servers(&options.ochre, sync_replicas)?;
    let began = Instant::now();
    servers[1].client().cmd(&["REPLICAOF", "NO", "ONE"]);
    servers[2].client().cmd(&["REPLICAOF", "127.0.0.1", &servers[1].port().to_string()]);
    eventually("the new primary takes a write", || takes_write(&servers[1]))?;
    Ok(began.elapsed().as_secs_f64() * 1000.0)
}

fn takes_write(server: &Server) -> bool {
    matches!(server.client().try_cmd(&["SET", "k", "v"]), Ok(Value::Status(_)))
}
