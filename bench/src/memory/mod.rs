//! Memory for each shape of data: `used_memory` and resident bytes, as differences from empty.
//!
//! Each shape gets a new server. The data are a function of the index, loaded through a pipeline;
//! the numbers are read [`SETTLE`] after the last command, when background work is done.
//!
//! `--only` takes names of shapes, and the groups `large`, `common`, `small`, `grid`, `grown`,
//! `limit` ([`limit`]) and `deletes` ([`deletes`]).

mod deletes;
mod limit;

use crate::chart::{self, Bar};
use crate::collections::{self, COMMON, Collection, Kind};
use crate::load::{load, scrambled};
use crate::machine;
use crate::options::Options;
use crate::report::{self, Table};
use anyhow::{Context, Result};
use ochre_testkit::{Program, Server};
use std::thread;
use std::time::Duration;

/// Time between the last command and the reading: both allocators release free pages by then.
const SETTLE: Duration = Duration::from_secs(12);
/// Number of shapes whose servers settle concurrently.
const TOGETHER: usize = 12;

const MB: u64 = 1 << 20;

const MILLION: u64 = 1_000_000;

const NOTES: &str = "Bytes a unit, as the difference from the empty server after at least 12 s: \
    `used_memory` of INFO, and resident bytes without mapped files. `hashes-5x100-300` are \
    hashes of 5 elements of 100 to 300 bytes; `-grown` ones got them one by one. A is Ochre, and B the peer.\n";

/// Servers with little data: a shape, and its number of keys.
const SMALL: [(Collection, u64); 4] = [
    (Collection::new(Kind::Sets, 10, (20, 20)), 20_000),
    (Collection::new(Kind::Sets, 50, (6, 10)), 50_000),
    (Collection::new(Kind::Sets, 5, (4, 16)), 100_000),
    (Collection::new(Kind::Strings, 1, (200, 500)), 250_000),
];

/// A data set whose memory use is measured.
struct Shape {
    name: &'static str,
    /// Number of keys, fields, members or elements.
    units: u64,
    target: f64,
    command: fn(u64) -> Vec<String>,
}

fn words(words: &[&str]) -> Vec<String> {
    words.iter().map(|w| (*w).to_owned()).collect()
}

/// A 16-byte name.
fn name16(i: u64) -> String {
    format!("{i:016}")
}

fn string(i: u64) -> Vec<String> {
    words(&["SET", &name16(i), &format!("{:032x}", u128::from(scrambled(i)))])
}

const SHAPES: &[Shape] = &[
    Shape { name: "strings-1M", units: MILLION, target: 0.82, command: string },
    Shape { name: "strings-10M", units: 10 * MILLION, target: 0.82, command: string },
    Shape {
        name: "strings-ttl-1M",
        units: MILLION,
        target: 0.66,
        command: |i| {
            let mut words = string(i);
            words.extend(["EX".to_owned(), (100_000 + i % 1000).to_string()]);
            words
        },
    },
    Shape {
        name: "hashes-1M-of-5",
        units: MILLION,
        target: 0.8,
        command: |i| {
            let mut all = words(&["HSET", &name16(i)]);
            for field in 0..5 {
                all.extend([format!("f{field}"), format!("v{}", scrambled(i + field) % 1000)]);
            }
            all
        },
    },
    Shape {
        name: "zset-1M",
        units: MILLION,
        target: 0.65,
        command: |i| words(&["ZADD", "z", &(scrambled(i) % MILLION).to_string(), &name16(i)]),
    },
    Shape {
        name: "set-ints-1M",
        units: MILLION,
        target: 0.4,
        command: |i| words(&["SADD", "s", &(i * 7919 % MILLION).to_string()]),
    },
    Shape {
        name: "set-strings-1M",
        units: MILLION,
        target: 0.65,
        command: |i| words(&["SADD", "s", &format!("m{i:015}")]),
    },
    Shape {
        name: "hash-1M",
        units: MILLION,
        target: 0.75,
        command: |i| words(&["HSET", "h", &format!("f{i:015}"), &format!("{:016x}", scrambled(i))]),
    },
    Shape {
        name: "list-1M",
        units: MILLION,
        target: 1.0,
        command: |i| words(&["RPUSH", "l", &format!("{:016x}", scrambled(i))]),
    },
];

/// One row of the table.
struct Case {
    group: &'static str,
    name: String,
    target: f64,
    units: u64,
    commands: u64,
    command: Box<dyn Fn(u64) -> Vec<String>>,
}

fn cases() -> Vec<Case> {
    let large = SHAPES.iter().map(|&Shape { name, units, target, command }| {
        let name = name.to_owned();
        let command = Box::new(command);
        Case { group: "large", name, target, units, commands: units, command }
    });
    let whole = |group, shape: Collection, units| {
        let command = Box::new(move |key| shape.whole(key));
        Case { group, name: shape.name(), target: 1.0, units, commands: units, command }
    };
    let mut cases: Vec<Case> = large.collect();
    cases.extend(COMMON.map(|shape| {
        whole("common", shape, shape.keys(100 * MB).min(2 * MILLION / shape.elements))
    }));
    cases.extend(SMALL.map(|(shape, keys)| whole("small", shape, keys)));
    for shape in collections::grid() {
        let keys = shape.keys(30 * MB).min(600_000 / shape.elements);
        cases.push(whole("grid", shape, keys));
        cases.push(Case {
            name: format!("{}-grown", shape.name()),
            commands: keys * shape.elements,
            command: Box::new(move |n| shape.step(n)),
            ..whole("grown", shape, keys)
        });
    }
    cases
}

/// Runs the measurements that the options ask for.
pub(crate) fn run(options: &Options) -> Result<()> {
    println!("\n## Memory\n");
    let mut cases = cases();
    cases.retain(|case| options.wants(case.group) || options.wants(&case.name));
    if !cases.is_empty() {
        compare(options, &cases)?;
    }
    if options.wants("limit") {
        limit::run(options)?;
    }
    if options.wants("deletes") {
        deletes::run(options)?;
    }
    Ok(())
}

fn compare(options: &Options, cases: &[Case]) -> Result<()> {
    let mut table = Table::new(&[
        "Shape", "Units", "A used", "B used", "Used A/B", "A RSS", "B RSS", "RSS A/B",
    ]);
    let mut bars = Vec::new();
    for cases in cases.chunks(TOGETHER) {
        let mut pairs = Vec::new();
        for case in cases {
            pairs.push((Loaded::new(&options.ochre, case)?, Loaded::new(&options.peer, case)?));
        }
        thread::sleep(SETTLE);
        for (case, (ours, theirs)) in cases.iter().zip(pairs) {
            let ours = ours.each(case.units)?;
            let theirs = theirs.each(case.units)?;
            let mut row = vec![case.name.clone(), case.units.to_string()];
            for (a, b) in [(ours.used, theirs.used), (ours.rss, theirs.rss)] {
                row.extend([format!("{a:.1}"), format!("{b:.1}"), format!("{:.2}", a / b)]);
            }
            table.row(&row);
            let label = case.name.clone();
            let value = ours.rss / theirs.rss;
            bars.push(Bar { label, value, quartiles: None, tick: Some(case.target) });
        }
    }
    let chart = chart::svg("Resident memory, A / B", "lower is better; tick: the target", &bars);
    report::write(options, "memory", "Memory", &table, NOTES, &chart)
}

/// `used_memory` and resident bytes.
struct Bytes {
    used: f64,
    rss: f64,
}

impl Bytes {
    fn of(server: &Server) -> Result<Self> {
        Ok(Self { used: used(server)? as f64, rss: machine::anonymous_bytes(server.pid())? as f64 })
    }
}

/// A server with the data of one case.
struct Loaded {
    server: Server,
    empty: Bytes,
}

impl Loaded {
    fn new(program: &Program, case: &Case) -> Result<Self> {
        let server = Server::start(program, &[]);
        let empty = Bytes::of(&server)?;
        load(&server, 0, case.commands, &case.command)?;
        Ok(Self { server, empty })
    }

    /// Memory per unit, in bytes.
    fn each(&self, units: u64) -> Result<Bytes> {
        let now = Bytes::of(&self.server)?;
        let units = units as f64;
        Ok(Bytes {
            used: (now.used - self.empty.used) / units,
            rss: (now.rss - self.empty.rss) / units,
        })
    }
}

fn used(server: &Server) -> Result<u64> {
    server.client().info("memory", "used_memory").parse().context("used_memory")
}
