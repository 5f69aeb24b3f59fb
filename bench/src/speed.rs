//! Throughput and CPU time per request for each workload, comparing Ochre with a peer.
//!
//! Two setups are meaningful on two CPUs. Without pipelining, server and client share one CPU. With
//! 16 requests in flight, each has its own CPU and the server is the bottleneck. Separate CPUs
//! without pipelining would measure only the client.
//!
//! The bare loop (`ochre-bench --ok`) runs in each round too: it parses nothing and answers OK,
//! which is the floor that sockets set.

use crate::chart::{self, Bar};
use crate::driver::{self, Regime, Run, Target};
use crate::options::Options;
use crate::report::{self, Table};
use crate::stats::{Ratio, median};
use crate::workload::{Data, WORKLOADS, Workload, prepare};
use anyhow::Result;
use ochre_testkit::{Program, Server};

const P1: Regime = Regime { name: "P=1", pipeline: 1, server_cpus: "0", client_cpus: "0" };
const P16: Regime = Regime { name: "P=16", pipeline: 16, server_cpus: "0", client_cpus: "1" };

const NOTES: &str = "A us and B us: median CPU microseconds a request, all threads of the server. \
    Floor us: the bare loop. CPU A/B: median of the pairwise ratios with its quartiles, `?` where \
    it differs from the ratio of the medians by more than 5 %. Pairs: counted + discarded. Ext: \
    CPUs busy with something else, median of all runs. P=1: server and client on one \
    CPU; P=16: one each.\n";

/// Runs the workloads of the basic data types.
pub(crate) fn run(options: &Options) -> Result<()> {
    println!("\n## Speed\n");
    let mut table = Table::new(&[
        "Workload",
        "Regime",
        "A req/s",
        "B req/s",
        "A us",
        "B us",
        "Floor us",
        "CPU A/B",
        "Of medians",
        "req/s A/B",
        "Pairs",
        "Ext",
    ]);
    let mut bars = Vec::new();
    for workload in WORKLOADS.iter().filter(|w| options.wants(w.name)) {
        let servers = Servers::start(options);
        for server in [&servers.ours, &servers.theirs] {
            prepare(server, workload.data)?;
        }
        for regime in [P1, P16] {
            if regime.pipeline == 1 && !workload.at_p1 {
                continue;
            }
            let result = contest(options, &servers, workload, &regime)?;
            let name = workload.name.to_owned();
            let label = format!("{name} {}", regime.name);
            table.row(&result.cells(name, &regime));
            bars.push(Bar {
                label,
                value: result.cpu.median,
                quartiles: Some(result.cpu.quartiles),
                tick: result.floor_us.map(|floor| floor / median(&result.theirs_us)),
            });
        }
    }
    let chart =
        chart::svg("CPU time a request, A / B", "lower is better; tick: the bare loop", &bars);
    report::write(options, "speed", "Speed", &table, NOTES, &chart)
}

/// The servers of one workload.
struct Servers {
    ours: Server,
    theirs: Server,
    floor: Option<Server>,
}

impl Servers {
    fn start(options: &Options) -> Servers {
        let start = |program: &Program, words: &[&str]| {
            Server::start_behind(&["taskset", "-c", P1.server_cpus], program, words)
        };
        Servers {
            ours: start(&options.ochre, &["--io-threads", "1"]),
            theirs: start(&options.peer, &["--io-threads", "1"]),
            floor: options.has_floor.then(|| start(&options.floor, &[])),
        }
    }
}

/// The results of one workload and regime.
struct Contest {
    cpu: Ratio,
    rps: Ratio,
    ours_us: Vec<f64>,
    theirs_us: Vec<f64>,
    ours_rps: Vec<f64>,
    theirs_rps: Vec<f64>,
    floor_us: Option<f64>,
    ext: f64,
}

impl Contest {
    fn cells(&self, name: String, regime: &Regime) -> Vec<String> {
        vec![
            name,
            regime.name.into(),
            format!("{:.0}", median(&self.ours_rps)),
            format!("{:.0}", median(&self.theirs_rps)),
            format!("{:.2}", median(&self.ours_us)),
            format!("{:.2}", median(&self.theirs_us)),
            self.floor_us.map_or("-".into(), |us| format!("{us:.2}")),
            self.cpu.text(),
            format!("{:.2}", self.cpu.of_medians),
            self.rps.text(),
            format!("{}+{}", self.cpu.pairs, self.cpu.discarded),
            format!("{:.2}", self.ext),
        ]
    }
}

fn contest(
    options: &Options,
    servers: &Servers,
    workload: &Workload,
    regime: &Regime,
) -> Result<Contest> {
    let go = |server: &Server, requests| {
        driver::run_at(&Target::plain(&options.client, server), workload, regime, requests)
    };
    let theirs = Target::plain(&options.client, &servers.theirs);
    let requests = driver::requests_for_at(&theirs, workload, regime, options.seconds)?;
    // Warm-up: the first run after loading finds cold caches and unfinished rehashing.
    go(&servers.ours, requests / 4)?;
    let mut pairs: Vec<(Run, Run)> = Vec::new();
    let mut floor: Vec<f64> = Vec::new();
    for round in 0..options.pairs {
        let pair = if round % 2 == 0 {
            let ours = go(&servers.ours, requests)?;
            (ours, go(&servers.theirs, requests)?)
        } else {
            let theirs = go(&servers.theirs, requests)?;
            (go(&servers.ours, requests)?, theirs)
        };
        pairs.push(pair);
        if let Some(server) = servers.floor.as_ref()
            && workload.data != Data::List
        {
            floor.push(go(server, requests)?.cpu_us);
        }
    }
    let of = |what: fn(&Run) -> f64| -> (Vec<f64>, Vec<f64>) {
        pairs.iter().map(|(ours, theirs)| (what(ours), what(theirs))).unzip()
    };
    let paired = |what: fn(&Run) -> f64| -> Vec<(f64, f64)> {
        pairs.iter().map(|(ours, theirs)| (what(ours), what(theirs))).collect()
    };
    let (ours_us, theirs_us) = of(|run| run.cpu_us);
    let (ours_rps, theirs_rps) = of(|run| run.rps);
    let ext: Vec<f64> = pairs.iter().flat_map(|(ours, theirs)| [ours.ext, theirs.ext]).collect();
    Ok(Contest {
        cpu: Ratio::of(&paired(|run| run.cpu_us)),
        rps: Ratio::of(&paired(|run| run.rps)),
        ours_us,
        theirs_us,
        ours_rps,
        theirs_rps,
        floor_us: (!floor.is_empty()).then(|| median(&floor)),
        ext: median(&ext),
    })
}
