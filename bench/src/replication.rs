//! A replica's cost to its primary, and its lag.
//!
//! One primary and one replica of one kind, under SETs of random keys with 16 in flight on each of 50 connections.
//!
//! - **Lag**: client, primary and replica share all CPUs. Every [`SAMPLE`] the primary is asked for
//!   its offset; the lag is recorded both in bytes and as the time to reach that offset. The final
//!   catch-up time is also recorded. A lag is bounded when it does not grow with the load's length:
//!   the median of the second half is at most [`GROWTH_MAX`] times that of the first, plus
//!   [`SLACK_BYTES`].
//! - **Cost**: the primary's CPU time per SET, with and without a replica, until the replica has
//!   caught up. The primary has its own CPU; the client and replica share another.
//!
//! Runs alternate between the servers, and between having a replica and having none.

use crate::chart::{self, Bar};
use crate::machine;
use crate::options::Options;
use crate::report::{self, Table};
use crate::stats::{Ratio, median, quantile};
use anyhow::{Context, Result, ensure};
use ochre_testkit::{Client, Program, Server};
use std::collections::VecDeque;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

/// Interval between two samples of the lag.
const SAMPLE: Duration = Duration::from_millis(100);
/// Polling interval for the replica's offset, which limits the precision of lag times.
const LOOK: Duration = Duration::from_millis(5);
/// Duration of the lag workload, as a multiple of `--seconds`.
const LAG_RUNS: f64 = 10.0;
/// Warm-up before the first sample.
const WARM_UP: Duration = Duration::from_millis(500);
/// Maximum ratio of the lag in a load's second half to that in the first.
const GROWTH_MAX: f64 = 2.0;
/// Additional tolerated lag: one iteration's worth of reading on each side.
const SLACK_BYTES: f64 = 1_048_576.0;
/// Maximum cost of a write with a replica, relative to one without.
const TARGET: f64 = 1.15;
/// Timeout of a measurement.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Number of requests in the calibration run.
const CALIBRATION: u64 = 200_000;

/// The CPU list for the lag workload.
pub(crate) const ALL: &str = "0,1";
const OF_PRIMARY: &str = "0";
const OF_OTHERS: &str = "1";

const NOTES: &str = "One primary and one replica of one kind; 50 clients, SET of random keys, 16 at a time. Lag: all share \
    two CPUs; every 100 ms the primary's offset, how many bytes the replica is behind it, and how long the \
    replica takes to reach it (looked at every 5 ms); medians over the runs. Growth: the median lag of the second half \
    of a load less that of the first; bounded when the second is at most twice the first and 1 MB. Level: from the load's \
    end until both offsets are equal. Price: CPU time of the primary a SET with a replica by that without, \
    median of pairs with quartiles; the primary has a CPU for itself. Target of A: 1.15, and a bounded lag.\n";

/// Runs the benchmark.
pub(crate) fn run(options: &Options) -> Result<()> {
    println!("\n## Replication\n");
    let mut table = Table::new(&["What", "A", "B"]);
    let mut bars = Vec::new();
    if options.wants("lag") {
        let (ours, theirs) = lags(options)?;
        for (name, of) in Lag::FIELDS {
            let middle = |lags: &[Lag]| median(&lags.iter().map(of).collect::<Vec<_>>());
            let a = middle(&ours);
            let b = middle(&theirs);
            table.row(&[name.to_owned(), format!("{a:.1}"), format!("{b:.1}")]);
            // Omit the ratio for differences, and when the peer has no lag.
            if b > 0.0 && !name.starts_with("growth") {
                bars.push(Bar { label: name.into(), value: a / b, quartiles: None, tick: None });
            }
        }
        let bounded = |lags: &[Lag]| {
            format!("{} of {}", lags.iter().filter(|lag| lag.is_bounded()).count(), lags.len())
        };
        table.row(&["runs with a bounded lag".into(), bounded(&ours), bounded(&theirs)]);
    }
    if options.wants("price") {
        let (ours, theirs) = prices(options)?;
        let us = |pairs: &[(f64, f64)], of: fn(&(f64, f64)) -> f64| {
            format!("{:.3}", median(&pairs.iter().map(of).collect::<Vec<_>>()))
        };
        for (name, of) in [
            ("us a SET with a replica", (|pair| pair.0) as fn(&(f64, f64)) -> f64),
            ("us a SET without", |pair| pair.1),
        ] {
            table.row(&[name.to_owned(), us(&ours, of), us(&theirs, of)]);
        }
        let ours = Ratio::of(&ours);
        let theirs = Ratio::of(&theirs);
        table.row(&["with / without".into(), ours.text(), theirs.text()]);
        for (label, ratio) in [("price of A", ours), ("price of B", theirs)] {
            bars.push(Bar {
                label: label.into(),
                value: ratio.median,
                quartiles: Some(ratio.quartiles),
                tick: Some(TARGET),
            });
        }
    }
    let title = "Replication: lag, A / B; price, with a replica / without";
    let chart = chart::svg(title, "lower is better; tick: the target", &bars);
    report::write(options, "replication", "Replication", &table, NOTES, &chart)
}

/// A primary, and a replica that follows it with its link up.
struct Pair {
    primary: Server,
    replica: Server,
}

impl Pair {
    fn start(program: &Program, of_primary: &str, of_replica: &str) -> Result<Pair> {
        let primary = start(program, of_primary);
        let replica = start(program, of_replica);
        let mut client = replica.client();
        client.cmd(&["REPLICAOF", "127.0.0.1", &primary.port().to_string()]);
        let began = Instant::now();
        while client.info("replication", "master_link_status") != "up" {
            ensure!(began.elapsed() < TIMEOUT, "{}: no replica comes up", program.name());
            thread::sleep(LOOK);
        }
        Ok(Pair { primary, replica })
    }

    /// Waits until the replica has caught up, and returns the time taken.
    fn level(&self) -> Result<Duration> {
        let mut primary = self.primary.client();
        let mut replica = self.replica.client();
        let began = Instant::now();
        let end = written(&mut primary)?;
        while applied(&mut replica)? < end {
            ensure!(began.elapsed() < TIMEOUT, "the replica does not catch up");
            thread::sleep(LOOK);
        }
        Ok(began.elapsed())
    }
}

fn start(program: &Program, cpus: &str) -> Server {
    let words = ["--io-threads", "1", "--repl-diskless-sync-delay", "0"];
    Server::start_behind(&["taskset", "-c", cpus], program, &words)
}

fn written(primary: &mut Client) -> Result<u64> {
    Ok(primary.info("replication", "master_repl_offset").parse()?)
}

fn applied(replica: &mut Client) -> Result<u64> {
    Ok(replica.info("replication", "slave_repl_offset").parse()?)
}

/// A benchmark client that writes at full speed, stopped on drop.
pub(crate) struct Load(Child);

impl Load {
    pub(crate) fn start(client: &Path, server: &Server, requests: u64, cpus: &str) -> Result<Load> {
        let port = server.port().to_string();
        let requests = requests.to_string();
        let child = Command::new("taskset")
            .args(["-c", cpus])
            .arg(client)
            .args(["-p", &port, "-c", "50", "-P", "16", "-n", &requests, "-r", "1000000", "-q"])
            .args(["-t", "set"])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .context("cannot run the benchmark client behind taskset")?;
        Ok(Load(child))
    }

    /// Waits until all requests are answered.
    pub(crate) fn finish(mut self) -> Result<()> {
        ensure!(self.0.wait()?.success(), "the benchmark client failed");
        Ok(())
    }

    fn stop(&mut self) -> Result<()> {
        self.0.kill()?;
        self.0.wait()?;
        Ok(())
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        // The process may have exited already.
        drop(self.stop());
    }
}

/// The lag measurements of one load.
struct Lag {
    /// The lag samples in bytes, in chronological order.
    bytes: Vec<f64>,
    /// Milliseconds until the replica had a sample's offset.
    ms: Vec<f64>,
    /// Milliseconds from the end of the load until the replica caught up.
    level_ms: f64,
    /// Thousands of writes per second.
    rate: f64,
}

/// A table row: its label and the function that computes its value.
type Field = (&'static str, fn(&Lag) -> f64);

impl Lag {
    const FIELDS: [Field; 9] = [
        ("lag, KB, median", |lag| median(&lag.bytes) / 1024.0),
        ("lag, KB, p99", |lag| quantile(&lag.bytes, 0.99) / 1024.0),
        ("lag, KB, most", |lag| quantile(&lag.bytes, 1.0) / 1024.0),
        ("lag, ms, median", |lag| median(&lag.ms)),
        ("lag, ms, p99", |lag| quantile(&lag.ms, 0.99)),
        ("lag, ms, most", |lag| quantile(&lag.ms, 1.0)),
        ("growth, KB", |lag| {
            let (first, second) = lag.halves();
            (second - first) / 1024.0
        }),
        ("level, ms", |lag| lag.level_ms),
        ("1000 SET/s", |lag| lag.rate),
    ];

    fn measure(options: &Options, program: &Program) -> Result<Lag> {
        let pair = Pair::start(program, ALL, ALL)?;
        let mut primary = pair.primary.client();
        let mut replica = pair.replica.client();
        let mut load = Load::start(&options.client, &pair.primary, u64::MAX >> 33, ALL)?;
        thread::sleep(WARM_UP);
        let length = Duration::from_secs_f64(options.seconds * LAG_RUNS);
        let began = Instant::now();
        let from = commands(&mut primary)?;
        let mut next = began;
        // Offsets of the primary that the replica has not reached, with their times.
        let mut ahead: VecDeque<(Instant, u64)> = VecDeque::new();
        let mut lag = Lag { bytes: Vec::new(), ms: Vec::new(), level_ms: 0.0, rate: 0.0 };
        while began.elapsed() < length || !ahead.is_empty() {
            ensure!(began.elapsed() < length + TIMEOUT, "the replica does not catch up");
            let sampled = Instant::now() >= next && began.elapsed() < length;
            if sampled {
                next += SAMPLE;
                ahead.push_back((Instant::now(), written(&mut primary)?));
            }
            let has = applied(&mut replica)?;
            if let Some((_, end)) = ahead.back()
                && sampled
            {
                lag.bytes.push(end.saturating_sub(has) as f64);
            }
            while let Some((at, _)) = ahead.front().filter(|(_, end)| *end <= has) {
                lag.ms.push(at.elapsed().as_secs_f64() * 1000.0);
                ahead.pop_front();
            }
            thread::sleep(LOOK);
        }
        lag.rate = (commands(&mut primary)? - from) / began.elapsed().as_secs_f64() / 1000.0;
        load.stop()?;
        lag.level_ms = pair.level()?.as_secs_f64() * 1000.0;
        println!(
            "{}: {:.0} KB, {:.1} ms behind, level after {:.0} ms",
            program.name(),
            median(&lag.bytes) / 1024.0,
            median(&lag.ms),
            lag.level_ms
        );
        Ok(lag)
    }

    /// Median bytes of the first and of the second half.
    fn halves(&self) -> (f64, f64) {
        let (first, second) = self.bytes.split_at(self.bytes.len() / 2);
        (median(first), median(second))
    }

    fn is_bounded(&self) -> bool {
        let (first, second) = self.halves();
        second <= first * GROWTH_MAX + SLACK_BYTES
    }
}

fn commands(client: &mut Client) -> Result<f64> {
    Ok(client.info("stats", "total_commands_processed").parse()?)
}

/// Measures the lag of both servers in alternating runs.
fn lags(options: &Options) -> Result<(Vec<Lag>, Vec<Lag>)> {
    let mut ours = Vec::new();
    let mut theirs = Vec::new();
    for pair in 0..options.pairs {
        let turn = [(&options.ochre, &mut ours), (&options.peer, &mut theirs)];
        let order = if pair.is_multiple_of(2) { [0, 1] } else { [1, 0] };
        let mut turn = turn.map(Some);
        for at in order {
            if let Some((program, lags)) = turn[at].take() {
                lags.push(Lag::measure(options, program)?);
            }
        }
    }
    Ok((ours, theirs))
}

/// A primary with a replica and one without, of one kind.
struct Contest {
    with: Pair,
    without: Server,
}

impl Contest {
    fn start(program: &Program) -> Result<Contest> {
        let with = Pair::start(program, OF_PRIMARY, OF_OTHERS)?;
        Ok(Contest { with, without: start(program, OF_PRIMARY) })
    }

    /// The primary's CPU time per request with a replica, in microseconds.
    fn with(&self, options: &Options, requests: u64) -> Result<f64> {
        price(options, &self.with.primary, requests, || self.with.level().map(drop))
    }

    fn without(&self, options: &Options, requests: u64) -> Result<f64> {
        price(options, &self.without, requests, || Ok(()))
    }

    /// Runs once with and once without a replica, alternating the order by round.
    fn pair(&self, options: &Options, requests: u64, round: usize) -> Result<(f64, f64)> {
        if round.is_multiple_of(2) {
            let with = self.with(options, requests)?;
            Ok((with, self.without(options, requests)?))
        } else {
            let without = self.without(options, requests)?;
            Ok((self.with(options, requests)?, without))
        }
    }
}

/// A server's CPU time per request until `settled` returns, in microseconds.
fn price(
    options: &Options,
    server: &Server,
    requests: u64,
    settled: impl Fn() -> Result<()>,
) -> Result<f64> {
    let before = machine::cpu_ns(server.pid())?;
    Load::start(&options.client, server, requests, OF_OTHERS)?.finish()?;
    settled()?;
    // Exited threads are not counted, but no thread that serves writes exits.
    let took = machine::cpu_ns(server.pid())?.saturating_sub(before);
    Ok(took as f64 / 1000.0 / requests as f64)
}

/// Microseconds per request with and without a replica, for each pair of runs.
type Prices = Vec<(f64, f64)>;

/// Measures both servers' CPU time per request, with and without a replica.
fn prices(options: &Options) -> Result<(Prices, Prices)> {
    let ours = Contest::start(&options.ochre)?;
    let theirs = Contest::start(&options.peer)?;
    let began = Instant::now();
    Load::start(&options.client, &theirs.without, CALIBRATION, OF_OTHERS)?.finish()?;
    let rate = CALIBRATION as f64 / began.elapsed().as_secs_f64();
    let requests = (rate * options.seconds).ceil() as u64;
    for contest in [&ours, &theirs] {
        // Populate the keys before the first measured run.
        contest.pair(options, requests.max(CALIBRATION), 0)?;
    }
    let mut pairs = (Prices::new(), Prices::new());
    for round in 0..options.pairs {
        let (a, b) = if round.is_multiple_of(2) {
            let a = ours.pair(options, requests, round)?;
            (a, theirs.pair(options, requests, round)?)
        } else {
            let b = theirs.pair(options, requests, round)?;
            (ours.pair(options, requests, round)?, b)
        };
        println!("A {:.3} us ({:.3} without), B {:.3} us ({:.3})", a.0, a.1, b.0, b.1);
        pairs.0.push(a);
        pairs.1.push(b);
    }
    Ok(pairs)
}
