//! More data than memory: Ochre with `maxdisk` beside Kvrocks, and memcached with extstore.
//!
//! The servers cannot take turns, because each needs the disk to itself. So one after another is
//! started in a new control group, filled, warmed up and measured. That needs root. Their files are
//! in the directory of the results, which must be on the disk that is to be measured.

mod contestant;
mod generator;
mod protocol;
mod traffic;

use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use self::contestant::{Contestant, Instance};
use self::generator::{Tally, drive};
use self::traffic::{Shape, Traffic};
use crate::chart::{self, Bar};
use crate::machine;
use crate::options::Options;
use crate::report::{self, Table};
use crate::stats::quantile;

/// The length of a warm-up and of a measurement, in units of `--seconds`.
const PHASE: f64 = 6.0;

/// The exponent of Zipf's law in YCSB.
const SKEWED: f64 = 0.99;

/// The keys of one fill, and the loads that then run on them.
struct Dataset {
    shape: Shape,
    /// `--keys` divided by this is the number of keys.
    divisor: usize,
    loads: &'static [Load],
}

struct Load {
    name: &'static str,
    /// The exponent of Zipf's law. With 0, all keys are equally likely.
    skew: f64,
    /// Requests that a connection sends together.
    pipeline: usize,
}

const DATASETS: [Dataset; 4] = [
    Dataset {
        shape: Shape::Text { bytes: 1000 },
        divisor: 1,
        loads: &[
            Load { name: "zipf", skew: SKEWED, pipeline: 16 },
            Load { name: "zipf-single", skew: SKEWED, pipeline: 1 },
            Load { name: "uniform", skew: 0.0, pipeline: 16 },
        ],
    },
    Dataset {
        shape: Shape::Hash,
        divisor: 2,
        loads: &[Load { name: "hashes", skew: SKEWED, pipeline: 16 }],
    },
    Dataset {
        shape: Shape::Text { bytes: 200 },
        divisor: 1,
        loads: &[Load { name: "200B", skew: SKEWED, pipeline: 16 }],
    },
    Dataset {
        shape: Shape::Text { bytes: 100_000 },
        divisor: 100,
        loads: &[Load { name: "100kB", skew: SKEWED, pipeline: 1 }],
    },
];

const COLUMNS: [&str; 8] = [
    "Load",
    "Server",
    "Requests a second",
    "Requests a CPU second",
    "p99, ms",
    "Misses, %",
    "Disk writes, bytes a request",
    "Disk writes of the fill, MB",
];

const NOTES: &str = "Each server is alone in a control group of 192 MB, and none has persistence. \
    The generator runs outside, on one thread with 32 connections. A tenth of the requests are writes. \
    Unless the name of a load says otherwise, it has a million keys (`--keys`) of 16 bytes with 1,000 \
    random bytes each, chosen by Zipf's law with 0.99, in pipelines of 16. `zipf-single` and `100kB` \
    have no pipelines, and `100kB` has a hundredth of the keys. `hashes` has half of the keys, with 10 \
    fields of 100 bytes: it reads all fields, and writes one. Latency counts from the sending of a \
    pipeline. A miss is a read that finds no value, or a write that memcached has no memory for.\n";

/// The result of one load on one server.
struct Figures {
    per_second: f64,
    per_cpu_second: f64,
    p99_ms: f64,
    miss_percent: f64,
    written_bytes_per_request: f64,
    fill_written_bytes: u64,
}

impl Figures {
    fn cells(&self) -> [String; 6] {
        [
            format!("{:.0}", self.per_second),
            format!("{:.0}", self.per_cpu_second),
            format!("{:.1}", self.p99_ms),
            format!("{:.2}", self.miss_percent),
            format!("{:.0}", self.written_bytes_per_request),
            (self.fill_written_bytes >> 20).to_string(),
        ]
    }
}

/// Runs the comparison.
pub(crate) fn run(options: &Options) -> Result<()> {
    let contestants = Contestant::all(options)?;
    let mut table = Table::new(&COLUMNS);
    let mut bars = Vec::new();

    for dataset in &DATASETS {
        let loads = Vec::from_iter(dataset.loads.iter().filter(|load| options.wants(load.name)));
        if loads.is_empty() {
            continue;
        }
        let mut results = Vec::new();
        for contestant in contestants.iter().filter(|it| it.protocol.has(dataset.shape)) {
            results.push((contestant.name, measure_all(options, contestant, dataset, &loads)?));
        }

        for (at, load) in loads.iter().enumerate() {
            for (name, figures) in &results {
                let killed = || std::array::from_fn(|_| "killed".to_owned());
                let cells = figures.get(at).map_or_else(killed, Figures::cells);
                table.row(&[&[load.name, name].map(str::to_owned)[..], &cells].concat());
            }
            bars.extend(results[1..].iter().filter_map(|(name, theirs)| {
                let value = results[0].1.get(at)?.per_cpu_second / theirs.get(at)?.per_cpu_second;
                let label = format!("{}, {name}", load.name);
                Some(Bar { label, value, quartiles: None, tick: None })
            }));
        }
    }

    let chart = chart::svg("Requests a CPU second, Ochre / peer", "higher is better", &bars);
    report::write(options, "cold", "More data than memory", &table, NOTES, &chart)
}

/// Starts and fills a server, and measures the loads in their order. If the kernel kills the server
/// for lack of memory, the figures of the remaining loads are missing.
fn measure_all(
    options: &Options,
    contestant: &Contestant,
    dataset: &Dataset,
    loads: &[&Load],
) -> Result<Vec<Figures>> {
    let server = contestant.start(&options.results)?;
    let keys = options.keys.div_ceil(dataset.divisor);
    let mut traffic = Traffic::new(contestant.protocol, dataset.shape, keys);
    let phase = Duration::try_from_secs_f64(PHASE * options.seconds)?;

    let mut figures = Vec::new();
    let outcome = fill(&server, contestant, dataset, &mut traffic).and_then(|()| {
        let written_bytes = settle(&server, 3 * phase)?;
        for load in loads {
            figures.push(measure(&server, &mut traffic, load, phase, written_bytes)?);
        }
        Ok(())
    });

    if server.is_killed() {
        println!("the kernel has killed {} for lack of memory", contestant.name);
    } else {
        outcome.with_context(|| server.failure())?;
    }
    Ok(figures)
}

/// Writes each key once.
fn fill(
    server: &Instance,
    contestant: &Contestant,
    dataset: &Dataset,
    traffic: &mut Traffic,
) -> Result<()> {
    let interval = (contestant.fill_interval)(dataset.shape.bytes());
    let mut keys = 0..traffic.keys;
    let began = Instant::now();

    drive(server.port, traffic.protocol, dataset.loads[0].pipeline, |out| {
        let Some(key) = keys.next() else { return false };
        std::thread::sleep(interval.mul_f64(key as f64).saturating_sub(began.elapsed()));
        traffic.push_creation(out, key);
        true
    })?;

    let seconds = began.elapsed().as_secs_f64();
    println!("{}: {} keys filled in {seconds:.1} s", contestant.name, traffic.keys);
    Ok(())
}

/// Waits until the server stops writing, so that no load pays for compactions that the fill has
/// caused. Returns the bytes that it has written by then, or at the end of `patience`.
fn settle(server: &Instance, patience: Duration) -> Result<u64> {
    let began = Instant::now();
    loop {
        let before = machine::written_bytes(server.pid())?;
        std::thread::sleep(Duration::from_millis(500));
        let after = machine::written_bytes(server.pid())?;
        if after == before || began.elapsed() > patience {
            return Ok(after);
        }
    }
}

/// Runs a load for two phases, and measures the second.
fn measure(
    server: &Instance,
    traffic: &mut Traffic,
    load: &Load,
    phase: Duration,
    fill_written_bytes: u64,
) -> Result<Figures> {
    let popularity = traffic.popularity(load.skew)?;
    let mut run_phase = || {
        let end = Instant::now() + phase;
        drive(server.port, traffic.protocol, load.pipeline, |out| {
            let goes_on = Instant::now() < end;
            if goes_on {
                traffic.push_request(out, &popularity);
            }
            goes_on
        })
    };
    run_phase()?;

    let cpu_before_ns = machine::cpu_ns(server.pid())?;
    let written_before = machine::written_bytes(server.pid())?;
    let Tally { latencies_ms, misses, seconds } = run_phase()?;
    let cpu_ns = machine::cpu_ns(server.pid())? - cpu_before_ns;
    let written_bytes = machine::written_bytes(server.pid())? - written_before;

    let requests = latencies_ms.len() as f64;
    Ok(Figures {
        per_second: requests / seconds,
        per_cpu_second: 1e9 * requests / cpu_ns as f64,
        p99_ms: quantile(&latencies_ms, 0.99),
        miss_percent: 100.0 * misses as f64 / requests,
        written_bytes_per_request: written_bytes as f64 / requests,
        fill_written_bytes,
    })
}
