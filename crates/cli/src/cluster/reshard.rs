//! `reshard` and `rebalance`.

use anyhow::{Context, Result, bail, ensure};
use ochre_base::slot::SLOTS;

use super::nodes::Cluster;
use super::plan::{self, Move};
use super::{check, confirm, log, moves};
use crate::options::Options;
use crate::{out, say};

pub(super) fn reshard(options: &Options, mut cluster: Cluster) -> Result<()> {
    check::require(options, &mut cluster, true, "resharding")?;

    let given = &options.cluster;
    let count = match given.slots {
        Some(count) => count,
        None => {
            out::ask("How many slots do you want to move (from 1 to 16384)? ")?.parse().unwrap_or(0)
        }
    };
    ensure!((1..=SLOTS).contains(&count), "The number of slots must be from 1 to 16384");

    let to_id = match &given.to {
        Some(id) => id.clone(),
        None => out::ask("What is the receiving node ID? ")?,
    };
    let to = cluster.primary(&to_id)?;

    let ids = match &given.from {
        Some(ids) => ids.clone(),
        None => ask_sources()?,
    };
    let mut sources = if ids.split(',').any(|id| id == "all") {
        Vec::from_iter(cluster.primaries().into_iter().filter(|index| *index != to))
    } else {
        ids.split(',').map(|id| cluster.primary(id)).collect::<Result<_>>()?
    };
    sources.sort_unstable();
    sources.dedup();
    ensure!(
        !sources.contains(&to),
        "*** It is not possible to use the target node as source node."
    );

    let plan = plan::reshard(
        &Vec::from_iter(sources.iter().map(|index| (*index, &cluster.nodes[*index].own.slots))),
        to,
        count,
    );

    say!(
        "\nReady to move {} slots.\n  Source nodes:",
        plan.iter().map(|step| step.slots.len()).sum::<usize>()
    );
    for index in &sources {
        check::show(&cluster, &cluster.nodes[*index], "    ");
    }
    say!("  Destination node:");
    check::show(&cluster, &cluster.nodes[to], "    ");
    say!("  Resharding plan:");
    moves::show(options, &mut cluster, &plan)?;

    if !given.yes && !given.simulate {
        ensure!(
            out::ask("Do you want to proceed with the proposed reshard plan (yes/no)? ")? == "yes",
            "Nothing was moved."
        );
    }

    execute_plan(options, &mut cluster, &plan)
}

fn ask_sources() -> Result<String> {
    say!("Please enter all the source node IDs.");
    say!("  Type 'all' to use all the nodes as source nodes for the hash slots.");
    say!("  Type 'done' once you entered all the source nodes IDs.");
    let mut ids = Vec::new();
    loop {
        match out::ask(&format!("Source node #{}: ", ids.len() + 1))? {
            id if id == "all" => return Ok(id),
            id if id == "done" => return Ok(ids.join(",")),
            id => ids.push(id),
        }
    }
}

pub(super) fn rebalance(options: &Options, mut cluster: Cluster) -> Result<()> {
    let given = &options.cluster;
    let mut weights = vec![1.0; cluster.nodes.len()];
    for word in &given.weights {
        let parsed =
            word.split_once('=').and_then(|(id, weight)| Some((id, weight.parse::<f64>().ok()?)));
        let (id, weight) = parsed
            .filter(|(_, weight)| (0.0..=1e12).contains(weight))
            .with_context(|| format!("Invalid weight '{word}': use ID=NUMBER"))?;
        weights[cluster.primary(id)?] = weight;
    }

    check::require(options, &mut cluster, false, "rebalancing")?;
    let nodes = cluster
        .primaries()
        .into_iter()
        .map(|index| (index, &cluster.nodes[index].own.slots, weights[index]));
    let nodes = Vec::from_iter(
        nodes.filter(|(_, slots, _)| given.uses_empty_primaries || !slots.is_empty()),
    );
    let total: f64 = nodes.iter().map(|(.., weight)| weight).sum();
    if total == 0.0 {
        bail!("All weights are 0, so the slots have nowhere to go");
    }

    let plan = plan::rebalance(&nodes, given.threshold);
    if plan.is_empty() {
        log(&format!(
            "*** No rebalancing needed! All nodes are within the {:.2}% threshold.",
            given.threshold
        ));
        return Ok(());
    }

    log(&format!(">>> Rebalancing across {} nodes. Total weight = {total:.2}", nodes.len()));
    moves::show(options, &mut cluster, &plan)?;
    // The peers do not ask, so scripts must not be asked.
    if crate::shell::is_possible() && !given.simulate {
        confirm(options, "Move these slots?")?;
    }

    execute_plan(options, &mut cluster, &plan)
}

fn execute_plan(options: &Options, cluster: &mut Cluster, plan: &[Move]) -> Result<()> {
    if !options.cluster.simulate {
        moves::run(options, cluster, plan)?;
        log("[OK] The slots have moved.");
    }
    Ok(())
}
