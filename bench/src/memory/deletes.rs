//! Resident memory after deletes, with the default settings of both servers.

use std::time::Duration;

use anyhow::Result;
use ochre_testkit::Server;

use super::{MB, used};
use crate::chart::{self, Bar};
use crate::collections::{Collection, Kind};
use crate::load::{load, scrambled};
use crate::machine;
use crate::options::Options;
use crate::report::{self, Table};

const STRINGS: u64 = 1_500_000;
const HASHES: u64 = 50_000;
const FIELDS: u64 = 100;
/// Bounds of the strings' lengths: at first, and in each round.
const LENGTHS: [(u64, u64); 5] = [(20, 400), (300, 700), (20, 120), (100, 900), (50, 250)];
const REST: Duration = Duration::from_secs(20);

const NOTES: &str = "Default settings. Resident memory of the whole process, after 20 s at rest. \
    1.5M strings of 20 to 400 bytes; each round deletes three quarters and writes 500,000 of other \
    lengths. The 50,000 hashes have 100 fields of 30 to 120 bytes.\n";

type Phase = fn(&Server) -> Result<()>;

const PHASES: [(&str, Phase); 5] = [
    ("filled", |server| write(server, 0, STRINGS)),
    ("three quarters deleted", |server| delete(server, 1)),
    ("other sizes written", |server| write(server, 1, STRINGS / 3)),
    ("four rounds of both", |server| {
        (2..5).try_for_each(|round| {
            delete(server, round)?;
            write(server, round, STRINGS / 3)
        })
    }),
    ("hashes, four fifths of the fields deleted", thin_hashes),
];

pub(super) fn run(options: &Options) -> Result<()> {
    let mut table =
        Table::new(&["After", "A resident, MB", "A by used", "B resident, MB", "B by used"]);
    let mut bars = Vec::new();
    let servers = [&options.ochre, &options.peer].map(|program| Server::start(program, &[]));
    for (name, phase) in PHASES {
        // Ochre goes last, so that it gets no extra time to release memory.
        servers.iter().rev().try_for_each(phase)?;
        std::thread::sleep(REST);
        let mut row = vec![name.to_owned()];
        for (side, server) in ["A", "B"].into_iter().zip(&servers) {
            let resident = machine::rss_bytes(server.pid())?;
            let value = resident as f64 / used(server)? as f64;
            row.extend([(resident / MB).to_string(), format!("{value:.2}")]);
            let label = format!("{name}, {side}");
            bars.push(Bar { label, value, quartiles: None, tick: Some(1.25) });
        }
        table.row(&row);
    }
    let chart = chart::svg("Resident memory / used_memory", "tick: the target", &bars);
    report::write(options, "memory-deletes", "Memory after deletes", &table, NOTES, &chart)
}

fn write(server: &Server, round: u64, count: u64) -> Result<()> {
    let shape = Collection::new(Kind::Strings, 1, LENGTHS[round as usize]);
    load(server, 0, count, |n| shape.whole((round * count + n) % STRINGS))
}

fn delete(server: &Server, round: u64) -> Result<()> {
    load(server, 0, STRINGS / 100, |batch| {
        let keys = batch * 100..(batch + 1) * 100;
        let doomed = keys.filter(|key| !scrambled(round * STRINGS + key).is_multiple_of(4));
        std::iter::once("DEL".to_owned()).chain(doomed.map(|key| format!("key:{key}"))).collect()
    })
}

fn thin_hashes(server: &Server) -> Result<()> {
    load(server, 0, 1, |_| vec!["FLUSHALL".to_owned()])?;
    let shape = Collection::new(Kind::Hashes, FIELDS, (30, 120));
    load(server, 0, HASHES, |key| shape.whole(key))?;
    load(server, 0, HASHES, |key| {
        let fields = (0..FIELDS).filter(|n| n % 5 != 0).map(|n| format!("field{n}"));
        ["HDEL".to_owned(), format!("key:{key}")].into_iter().chain(fields).collect()
    })
}
