//! The loads that an instrumented server is trained on, for profile-guided optimization.
//!
//! The compiler makes the code that has run here fast, and all other code small. So the loads are those
//! of the benchmarks, with their light rates, and seeds of `twin`, which mix all features. Nothing is
//! measured, so the training needs neither a peer nor root.

use anyhow::Result;
use ochre_testkit::raw::wait_until;
use ochre_testkit::{Server, free_port};

use crate::driver::{self, Regime, Target};
use crate::options::Options;
use crate::speed;
use crate::workload::{self, Data, WORKLOADS, Workload};

/// The seeds of `twin` that are trained on. Measurements use lower ones, so they judge other jobs.
const SEEDS: std::ops::Range<u64> = 1_000_000..1_000_060;

const SINGLE: Regime = Regime { name: "P=1", pipeline: 1, client_cpus: "0,1" };
const PIPED: Regime = Regime { name: "P=16", pipeline: 16, ..SINGLE };

/// Runs all loads on `options.ochre`.
pub(crate) fn run(options: &Options) -> Result<()> {
    println!("\n## Training\n");
    group(options)?;
    ochre_twin::train(&options.ochre, SEEDS)?;
    basic_types(options)?;
    speed::train(options)
}

/// Runs a workload for `--seconds`.
pub(crate) fn drive(
    options: &Options,
    target: &Target<'_>,
    workload: &Workload,
    regime: &Regime,
) -> Result<()> {
    println!("{} {}", workload.name, regime.name);
    let requests = driver::requests_for_at(target, workload, regime, options.seconds)?;
    driver::run_at(target, workload, regime, requests).map(drop)
}

fn basic_types(options: &Options) -> Result<()> {
    let server = Server::start(&options.ochre, &[]);
    let target = Target::plain(&options.client, &server);
    let mut loaded = Vec::new();

    for workload in WORKLOADS {
        // A million large values would add much time, and no other code.
        if !loaded.contains(&workload.data) && workload.data != Data::BigKeys {
            workload::prepare(&server, workload.data)?;
            loaded.push(workload.data);
        }

        drive(options, &target, workload, &PIPED)?;
        if workload.at_p1 {
            drive(options, &target, workload, &SINGLE)?;
        }
    }
    Ok(())
}

/// Sends requests to the `primary-port` of each node of a group, so two of them relay.
fn group(options: &Options) -> Result<()> {
    let ports = [(); 3].map(|()| [free_port(), free_port()]);
    let peers = ports.map(|[port, _]| format!("127.0.0.1:{port}")).join(" ");
    let nodes = ports.map(|ports| {
        let [port, primary_port] = ports.map(|port| port.to_string());
        let words = ["--port", &port, "--primary-port", &primary_port, "--group-peers", &peers];
        // A relayed client is never local, so protected mode would refuse it.
        Server::start(&options.ochre, &[&words[..], &["--protected-mode", "no"]].concat())
    });
    wait_until("the group serves", || {
        nodes.iter().any(|node| node.client().line("SET key value").error().is_none())
    });

    let workload = workload::family("group", Data::Nothing, &["-r", "10000", "-t", "set,get"]);
    for (server, [_, port]) in nodes.iter().zip(ports) {
        let target = Target { port, ..Target::plain(&options.client, server) };
        drive(options, &target, &workload, &SINGLE)?;
    }
    Ok(())
}
