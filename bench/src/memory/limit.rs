//! Resident memory under `maxmemory`, written far beyond the limit.

use anyhow::Result;
use ochre_testkit::{Program, Server};

use super::MB;
use crate::chart::{self, Bar};
use crate::collections::{COMMON, Collection};
use crate::load::load;
use crate::machine;
use crate::options::Options;
use crate::report::{self, Table};

const LIMIT_MB: u64 = 100;

const NOTES: &str = "`--maxmemory 100mb --maxmemory-policy allkeys-lru`, after 200 MB of texts \
    or 4.4M elements. Resident memory of the whole process, read right after the last write.\n";

pub(super) fn run(options: &Options) -> Result<()> {
    let mut table = Table::new(&["Shape", "A resident, MB", "B resident, MB", "Keys kept, A/B"]);
    let mut bars = Vec::new();
    for shape in COMMON {
        let ours = measure(&options.ochre, shape)?;
        let theirs = measure(&options.peer, shape)?;
        table.row(&[
            shape.name(),
            format!("{:.0}", ours.0),
            format!("{:.0}", theirs.0),
            format!("{:.2}", ours.1 / theirs.1),
        ]);
        let value = ours.0 / LIMIT_MB as f64;
        bars.push(Bar { label: shape.name(), value, quartiles: None, tick: Some(1.2) });
    }
    let chart = chart::svg("Resident memory / maxmemory", "tick: the target", &bars);
    report::write(options, "memory-limit", "Memory under maxmemory", &table, NOTES, &chart)
}

/// Resident megabytes, and keys kept.
fn measure(program: &Program, shape: Collection) -> Result<(f64, f64)> {
    let limit = format!("{LIMIT_MB}mb");
    let server =
        Server::start(program, &["--maxmemory", &limit, "--maxmemory-policy", "allkeys-lru"]);
    let keys = shape.keys(2 * LIMIT_MB * MB).min(4_400_000 / shape.elements);
    load(&server, 0, keys, |key| shape.whole(key))?;
    let resident = machine::rss_bytes(server.pid())?;
    Ok((resident as f64 / MB as f64, server.client().integer("DBSIZE") as f64))
}
