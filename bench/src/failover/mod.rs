//! What it costs to survive the loss of a server: under Sentinel, with `min-sync-replicas`, and in a cluster.
//!
//! Each figure is a measurement of Ochre beside a reference. `--only` takes `sentinel`; `pipelined`,
//! `single`, `outage` and `forced`; `cluster`, `migration`, `overhead` and `search`.

mod cluster;
mod sentinel;
mod sync;

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use crate::chart::{self, Bar};
use crate::options::Options;
use crate::report::{self, Table};
use crate::stats::{median, take_turns};

/// Timeout of a run.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Interval between checks.
const LOOK: Duration = Duration::from_millis(5);

/// A label, with the values of Ochre and of the reference.
type Figure = (&'static str, [f64; 2]);

/// Runs the benchmark.
pub(crate) fn run(options: &Options) -> Result<()> {
    write(options, "sentinel", sentinel::NOTES, &sentinel::figures(options)?)?;
    write(options, "sync", sync::NOTES, &sync::figures(options)?)?;
    write(options, "cluster", cluster::NOTES, &cluster::figures(options)?)
}

fn write(options: &Options, name: &str, notes: &str, figures: &[Figure]) -> Result<()> {
    let mut table = Table::new(&["Figure", "Ochre", "Reference", "Ratio"]);
    let mut bars = Vec::new();
    for &(label, [ours, other]) in figures {
        let shown = |it: f64| format!("{it:.0$}", if it < 10.0 { 2 } else { 0 });
        let value = ours / other;
        table.row(&[label.to_owned(), shown(ours), shown(other), format!("{value:.2}")]);
        bars.push(Bar { label: label.to_owned(), value, quartiles: None, tick: None });
    }
    let chart = chart::svg("Ochre by its reference", "lower is better", &bars);
    report::write(options, name, &format!("Failover: {name}"), &table, notes, &chart)
}

/// Measures Ochre, which is side 0, and the reference in turn.
fn medians(options: &Options, measure: impl FnMut(usize) -> Result<f64>) -> Result<[f64; 2]> {
    let runs = take_turns(options.pairs, 2, measure)?;
    Ok([median(&runs[0]), median(&runs[1])])
}

/// Polls until a condition holds, for at most [`TIMEOUT`].
fn eventually(what: &str, mut is_so: impl FnMut() -> bool) -> Result<()> {
    let deadline = Instant::now() + TIMEOUT;
    while !is_so() {
        ensure!(Instant::now() < deadline, "waited in vain until {what}");
        thread::sleep(LOOK);
    }
    Ok(())
}
