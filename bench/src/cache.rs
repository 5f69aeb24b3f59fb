//! Misses against resident memory on real traces, and `value-compression` on real values.
//!
//! `bench/traces/fetch.py` gets both by package name.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use ochre_testkit::raw::wait_until;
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
const VALUE_NOTES: &str = "One run each. 200,000 keys have documents of 0.5 to 2 KB from GitHub's API. The source \
    has only about 2,000, so they repeat. The dictionary may therefore have seen them, which flatters it. The \
    column Unseen has the ratio for a quarter of the documents, with a dictionary of the others.\n";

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
    table.has_own_load = true;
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

fn compare_values(options: &Options, redis: &Program, data: &Path) -> Result<()> {
    const KEYS: u64 = 200_000;
    const GETS: u64 = 50_000;

    let text = std::fs::read_to_string(data.join("values.json"))?;
    let values = Vec::from_iter(text.lines());
    let set =
        |n: u64| vec!["SET".into(), format!("doc:{n}"), values[n as usize % values.len()].into()];
    let mut table = Table::new(&[
        "Server",
        "Resident",
        "CPU for a pipelined SET",
        "CPU for a lone GET",
        "Unseen",
    ]);
    table.has_own_load = true;
    let mut bars = Vec::new();
    let mut of_peer = None;

    for (name, program, compresses) in [
        ("Valkey", &options.peer, false),
        ("Redis 8.8", redis, false),
        ("Ochre", &options.ochre, false),
        ("Ochre, value-compression", &options.ochre, true),
    ] {
        let server = Server::start(program, &["--save", ""]);
        let client = &mut server.client();
        let unseen =
            if compresses { format!("{:.1}", unseen_ratio(client, &values)?) } else { "-".into() };

        let started = cpu_ns(server.pid())?;
        load(&server, 0, KEYS, set)?;
        let loaded = cpu_ns(server.pid())?;
        for n in 0..GETS {
            client.cmd(&["GET", &format!("doc:{}", scrambled(n) % KEYS)]);
        }
        let get_ns = (cpu_ns(server.pid())? - loaded) / GETS;

        let resident = rss_bytes(server.pid())? as f64 / MB;
        let [set, get] =
            [(loaded - started) / KEYS, get_ns].map(|ns| format!("{:.1} µs", ns as f64 / 1e3));
        table.row(&[name.to_owned(), format!("{resident:.0} MB"), set, get, unseen]);
        let value = resident / *of_peer.get_or_insert(resident);
        bars.push(Bar { label: name.to_owned(), value, quartiles: None, tick: None });
    }

    let chart = chart::svg("Resident memory for JSON strings", "lower is better", &bars);
    report::write(options, "compression", "Compression of real values", &table, VALUE_NOTES, &chart)
}

/// Switches compression on with three quarters of the values, and returns the ratio for the others.
fn unseen_ratio(client: &mut Client, values: &[&str]) -> Result<f64> {
    let figure = |client: &mut Client, name| client.info("cache", name).parse::<f64>();
    let (unseen, seen): (Vec<_>, Vec<_>) = values.iter().enumerate().partition(|(n, _)| n % 4 == 0);
    for (n, value) in &seen {
        client.cmd(&["SET", &format!("doc:{n}"), value]);
    }
    client.line("CONFIG SET value-compression yes");
    wait_until("a dictionary", || figure(client, "compressed_values") != Ok(0.0));

    client.line("FLUSHDB");
    for (n, value) in &unseen {
        client.cmd(&["SET", &format!("doc:{n}"), value]);
    }
    let raw = unseen.iter().map(|(_, it)| it.len()).sum::<usize>() as f64;
    Ok(raw / (raw - figure(client, "compressed_raw_bytes")? + figure(client, "compressed_bytes")?))
}
