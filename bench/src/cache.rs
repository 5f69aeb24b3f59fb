//! Misses against resident memory on real traces, and `value-compression` on real values.
//!
//! `bench/traces/fetch.py` gets both by package name.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use ochre_testkit::{Client, Program, Server, push_command};

use crate::chart::{self, Bar, Panel};
use crate::load::{load, scrambled};
use crate::machine::{cpu_ns, rss_bytes};
use crate::options::Options;
use crate::report::{self, Table};

/// The traces, each with the middle one of its three values of `maxmemory`, in MB.
const TRACES: [(&str, u32); 4] = [("twitter", 32), ("prods", 12), ("recs", 16), ("orm-busy", 4)];
const BATCH: usize = 200;
const KEY_BYTES: usize = 20;
const MB: f64 = (1 << 20) as f64;

const TRACE_NOTES: &str = "One run each: GET, and SET after a miss, on the trace's own clock. A cell has the \
    misses of the last two thirds, the resident memory, and the CPU time. The last column has the misses that \
    Ochre under LRU predicts at the end of its run at the middle size, for the adaptive policy and for LRU. A \
    prediction weighs recent traffic most, and adds up to 3 MB to that run. Twitter has 5 million requests, and the others one million.\n";
const VALUE_NOTES: &str = "One run each. The values are all different JSON documents of 0.5 KB or more in the Python \
    package botocore 1.40.0, which describe AWS's APIs. A hash has the members of a document as its fields. The memory \
    is resident, less that of the empty server, once all keys have cooled. The first write of a key includes its \
    compression. In the skewed load, the key of rank n gets a share of 1/n, and each tenth request is a write. Its \
    figures are for the second half of a run.\n";

/// Runs both comparisons.
pub(crate) fn run(options: &Options) -> Result<()> {
    println!("\n## Cache\n");
    let bench = Path::new(env!("CARGO_MANIFEST_DIR"));
    let data = bench.join("../target/traces");
    let fetched = Command::new("python3").arg(bench.join("traces/fetch.py")).arg(&data).status()?;
    ensure!(fetched.success(), "cannot fetch the traces");

    let redis =
        Program::At(Program::Redis("redis88").find().context("no Redis 8.8: cargo xtask install")?);
    if options.wants("values") {
        compare_values(options, &redis, &data)?;
    }
    if TRACES.iter().any(|(name, _)| options.wants(name)) {
        compare_traces(options, &redis, &data)?;
    }
    Ok(())
}

fn compare_traces(options: &Options, redis: &Program, data: &Path) -> Result<()> {
    let names = ["Ochre, adaptive", "Ochre, LRU", "Redis 8.8, LRU", "Valkey, LRU"];
    let programs = [&options.ochre, &options.ochre, redis, &options.peer];
    let mut table = Table::new(&[&["Trace", "maxmemory"][..], &names, &["Predicted"]].concat());
    let mut panels = Vec::new();

    for (name, middle) in TRACES.into_iter().filter(|(name, _)| options.wants(name)) {
        let bytes = std::fs::read(data.join(format!("{name}.trace")))?;
        let numbers = Vec::from_iter(bytes.as_chunks().0.iter().copied().map(u32::from_ne_bytes));
        let sizes = [middle / 2, middle, middle * 2];
        let mut rows = sizes.map(|size| vec![name.to_owned(), format!("{size} MB")]);
        let mut lines = vec![Vec::new(); programs.len()];
        let mut predicted = <[String; 3]>::default();

        for (row, size) in rows.iter_mut().zip(sizes) {
            for (at, program) in programs.into_iter().enumerate() {
                let policy = if at == 0 { "allkeys-adaptive" } else { "allkeys-lru" };
                let (server, clock) = start(program, size, policy, data)?;
                let predicts = (at, size) == (1, middle);
                if predicts {
                    server.client().line("INFO cache");
                }
                let misses = replay(&mut server.client(), &clock, numbers.as_chunks().0)?;

                let resident = rss_bytes(server.pid())? as f64 / MB;
                let seconds = cpu_ns(server.pid())? as f64 / 1e9;
                row.push(format!("{misses:.2} %, {resident:.0} MB, {seconds:.1} s"));
                lines[at].push((resident, misses));
                if predicts {
                    predicted = [50, 100, 200]
                        .map(|percent| prediction(&mut server.client(), percent, misses));
                }
            }
        }

        for (row, predicted) in rows.into_iter().zip(predicted) {
            table.row(&[row, vec![predicted]].concat());
        }
        panels.push(Panel {
            title: format!("{name}: misses in %, by resident memory"),
            x_unit: " MB",
            lines,
        });
    }

    let chart = chart::lines_svg(&names.map(String::from), &panels);
    report::write(options, "cache", "Misses on real traces", &table, TRACE_NOTES, &chart)
}

/// Starts a cache. Returns it with the file that moves its clock.
fn start(program: &Program, megabytes: u32, policy: &str, data: &Path) -> Result<(Server, File)> {
    let clock = File::create(data.join("ahead"))?;
    clock.set_len(4)?;
    let ahead = format!("AHEAD={}/ahead", data.display());
    let preload = format!("LD_PRELOAD={}/clock.so", data.display());

    // The peers read their LRU clock `hz` times a second.
    let limit = format!("{megabytes}mb");
    let options =
        ["--save", "", "--hz", "500", "--maxmemory", &limit, "--maxmemory-policy", policy];
    Ok((Server::start_behind(&["env", &ahead, &preload], program, &options), clock))
}

/// Returns the misses of the last two thirds, in percent. A request has a key, a size and a second.
fn replay(client: &mut Client, clock: &File, requests: &[[u32; 3]]) -> Result<f64> {
    let mut missed = BTreeMap::new();
    let mut misses = 0;
    let mut counted = 0;

    for (number, batch) in requests.chunks(BATCH).enumerate() {
        clock.write_all_at(&batch[0][2].to_ne_bytes(), 0)?;
        let mut out = Vec::new();
        for (key, size) in &missed {
            push_command(&mut out, &["SET", &format!("{key:0KEY_BYTES$}"), &"x".repeat(*size)]);
        }
        for [key, ..] in batch {
            push_command(&mut out, &["GET", &format!("{key:0KEY_BYTES$}")]);
        }
        client.try_send_raw(&out)?;

        for _ in std::mem::take(&mut missed) {
            ensure!(client.try_reply()?.error().is_none(), "a SET was refused");
        }
        for [key, size, _] in batch {
            if client.try_reply()?.is_null() {
                missed.insert(*key, (*size as usize).saturating_sub(KEY_BYTES).max(1));
            }
        }

        if number * BATCH >= requests.len() / 3 {
            misses += missed.len();
            counted += batch.len();
        }
    }
    Ok(100.0 * misses as f64 / counted as f64)
}

/// The predicted misses under both policies, as differences from the measured `misses`. Unlike the
/// replay, the server also counts a key's further misses within one batch.
fn prediction(client: &mut Client, percent: u32, misses: f64) -> String {
    if !client.shown("INFO cache").contains(&format!("curve_{percent}:")) {
        return "too short a run".to_owned();
    }
    let [now, then] = [100, percent].map(|percent| {
        let row = client.info("cache", &format!("curve_{percent}"));
        Vec::from_iter(
            row.split(',').filter_map(|it| it.split_once("ratio=")?.1.parse::<f64>().ok()),
        )
    });
    [then[1], then[0]].map(|hits| format!("{:.2} %", misses + 100.0 * (now[0] - hits))).join(", ")
}

/// The documents, stored as strings or as hashes.
struct Documents {
    /// For each key, the command that writes it.
    writes: Vec<Vec<String>>,
    is_hash: bool,
}

impl Documents {
    fn new(text: &str, is_hash: bool) -> Result<Self> {
        let write = |(n, line): (usize, &str)| {
            let key = format!("doc:{n}");
            if !is_hash {
                return Ok(vec!["SET".into(), key, line.into()]);
            }
            let members: BTreeMap<String, serde_json::Value> = serde_json::from_str(line)?;
            let fields = members.into_iter().flat_map(|(name, value)| [name, value.to_string()]);
            Ok(["HSET".into(), key].into_iter().chain(fields).collect())
        };
        Ok(Self { writes: text.lines().enumerate().map(write).collect::<Result<_>>()?, is_hash })
    }

    /// The CPU time of a request of the skewed load, in nanoseconds. `depth` requests are sent at once.
    fn skewed_ns(&self, server: &Server, depth: usize) -> Result<u64> {
        const HALF: Duration = Duration::from_secs(4);

        let client = &mut server.client();
        let mut sent = 0;
        let mut run = || {
            let began = Instant::now();
            let first = sent;
            let cpu = cpu_ns(server.pid())?;
            while began.elapsed() < HALF {
                let mut out = Vec::new();
                for n in sent..sent + depth as u64 {
                    let draw = (scrambled(n) % (1 << 30)) as f64 / f64::from(1 << 30);
                    let write = &self.writes[(self.writes.len() as f64).powf(draw) as usize - 1];
                    match (n % 10, self.is_hash) {
                        (0, false) => push_command(&mut out, write),
                        (0, true) => {
                            push_command(&mut out, &["HSET", &write[1], "seen", &n.to_string()]);
                        }
                        (_, false) => push_command(&mut out, &["GET", &write[1]]),
                        (_, true) => push_command(&mut out, &["HGETALL", &write[1]]),
                    }
                }
                client.try_send_raw(&out)?;
                (0..depth).try_for_each(|_| client.try_reply().map(drop))?;
                sent += depth as u64;
            }
            anyhow::Ok((cpu_ns(server.pid())? - cpu) / (sent - first))
        };
        run()?;
        run()
    }
}

fn compare_values(options: &Options, redis: &Program, data: &Path) -> Result<()> {
    /// The time in which keys cool, and the allocators return their free pages.
    const REST: Duration = Duration::from_secs(15);

    let text = std::fs::read_to_string(data.join("documents.json"))?;
    let mut table = Table::new(&[
        "Keys",
        "Server",
        "Memory",
        "CPU, first write",
        "skewed load",
        "the same, 16 at once",
    ]);
    let mut bars = Vec::new();

    for (kind, is_hash) in [("strings", false), ("hashes", true)] {
        let documents = Documents::new(&text, is_hash)?;
        let keys = documents.writes.len() as u64;
        let mut of_redis = None;

        for (name, program, more) in [
            ("Redis 8.8", redis, &[][..]),
            ("Valkey", &options.peer, &[]),
            ("Ochre", &options.ochre, &[]),
            ("Ochre, value-compression", &options.ochre, &["--value-compression", "yes"]),
        ] {
            let server = Server::start(program, &[&["--save", ""], more].concat());
            let empty = rss_bytes(server.pid())?;
            let started = cpu_ns(server.pid())?;
            load(&server, 0, keys, |n| documents.writes[n as usize].clone())?;
            std::thread::sleep(REST);
            let write_ns = (cpu_ns(server.pid())? - started) / keys;
            let memory = rss_bytes(server.pid())?.saturating_sub(empty) as f64 / MB;

            let times =
                [write_ns, documents.skewed_ns(&server, 1)?, documents.skewed_ns(&server, 16)?];
            let times = times.map(|ns| format!("{:.1} µs", ns as f64 / 1e3));
            table.row(
                &[
                    &[format!("{keys} {kind}"), name.to_owned(), format!("{memory:.1} MB")],
                    &times[..],
                ]
                .concat(),
            );
            let value = memory / *of_redis.get_or_insert(memory);
            bars.push(Bar { label: format!("{kind}: {name}"), value, quartiles: None, tick: None });
        }
    }

    let chart = chart::svg("Resident memory for JSON documents", "lower is better", &bars);
    report::write(options, "compression", "Compression of real values", &table, VALUE_NOTES, &chart)
}
