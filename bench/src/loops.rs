//! The default number of event loops beside one and sixteen, and beside the peer.
//!
//! Server and client share the same two CPUs, so the default is two loops, and nothing is gained by
//! spinning. The servers take turns. The bare loop shows the limit that the client imposes.

use crate::chart::{self, Bar};
use crate::driver::{self, Regime, Run};
use crate::options::Options;
use crate::report::{self, Table};
use crate::stats::{Ratio, median};
use crate::workload::{Data, WHOLE_SERVER, prepare};
use anyhow::Result;
use ochre_testkit::Server;

const REGIMES: [Regime; 2] = [
    Regime { name: "P=1", pipeline: 1, server_cpus: "0,1", client_cpus: "0,1" },
    Regime { name: "P=16", pipeline: 16, server_cpus: "0,1", client_cpus: "0,1" },
];

/// The servers, as indices.
const A2: usize = 0;
const A1: usize = 1;
const A16: usize = 2;
const B2: usize = 3;
const B1: usize = 4;
const FLOOR: usize = 5;

const NOTES: &str = "A2: Ochre with its default, which is two loops here. A1, A16: with one and with \
    sixteen. B2, B1: the peer with io-threads 2 and 1. All run on the two CPUs that the client \
    uses too. us: median CPU microseconds a request. Best B: the faster of B2 and B1 in each round. \
    Floor: a loop that answers OK to everything. Ratios are medians of pairwise ratios with their \
    quartiles.\n";

/// Runs the comparison.
pub(crate) fn run(options: &Options) -> Result<()> {
    println!("\n## Event loops\n");
    let mut table = Table::new(&[
        "Workload",
        "Regime",
        "A2 us",
        "A1 us",
        "A16 us",
        "B2 us",
        "B1 us",
        "CPU A2/B1",
        "A2 req/s",
        "Floor req/s",
        "req/s A2/best B",
    ]);
    let mut bars = Vec::new();
    let pinned = ["taskset", "-c", REGIMES[0].server_cpus];
    let start = |program, words: &[&str]| Server::start_behind(&pinned, program, words);
    let servers = [
        start(&options.ochre, &[]),
        start(&options.ochre, &["--io-threads", "1"]),
        start(&options.ochre, &["--io-threads", "16"]),
        start(&options.peer, &["--io-threads", "2"]),
        start(&options.peer, &["--io-threads", "1"]),
        start(&options.floor, &[]),
    ];
    for server in &servers[..FLOOR] {
        prepare(server, Data::Script)?;
    }
    for workload in WHOLE_SERVER.iter().filter(|workload| options.wants(workload.name)) {
        for regime in &REGIMES {
            let client = &options.client;
            let requests =
                driver::requests_for(client, &servers[A2], workload, regime, options.seconds)?;
            let mut runs: [Vec<Run>; 6] = Default::default();
            for round in 0..options.pairs {
                // Rotate the order each round.
                for at in (0..servers.len()).map(|at| (at + round) % servers.len()) {
                    runs[at].push(driver::run(client, &servers[at], workload, regime, requests)?);
                }
            }
            let middle =
                |at: usize, of: fn(&Run) -> f64| median(&Vec::from_iter(runs[at].iter().map(of)));
            let ratio = |pair: &dyn Fn(usize) -> (f64, f64)| {
                Ratio::of(&Vec::from_iter((0..options.pairs).map(pair)))
            };
            let cpu = ratio(&|at| (runs[A2][at].cpu_us, runs[B1][at].cpu_us));
            let rate = ratio(&|at| (runs[A2][at].rps, runs[B2][at].rps.max(runs[B1][at].rps)));
            let mut row = vec![workload.name.to_owned(), regime.name.to_owned()];
            row.extend(
                [A2, A1, A16, B2, B1].map(|at| format!("{:.2}", middle(at, |run| run.cpu_us))),
            );
            row.push(cpu.text());
            row.extend([A2, FLOOR].map(|at| format!("{:.0}", middle(at, |run| run.rps))));
            row.push(rate.text());
            table.row(&row);
            bars.push(Bar {
                label: format!("{} {}", workload.name, regime.name),
                value: cpu.median,
                quartiles: Some(cpu.quartiles),
                tick: None,
            });
        }
    }
    let chart = chart::svg("CPU time a request, A2 / B1", "lower is better", &bars);
    report::write(options, "loops", "Event loops", &table, NOTES, &chart)
}
