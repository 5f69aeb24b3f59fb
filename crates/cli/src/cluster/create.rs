//! `create`.

use std::collections::BTreeSet;

use anyhow::Result;
use ochre_base::slot::SLOTS;

use super::nodes::{Cluster, Node};
use super::{check, confirm, fail, log, node, plan};
use crate::options::Options;
use crate::{FLAVOR, Flavor, say};

pub(super) fn run(options: &Options, addresses: &[&str]) -> Result<()> {
    let mut cluster = Cluster::default();
    for address in addresses {
        let mut node = Node::open(&node(options, address)?)?;
        node.require_empty()?;
        cluster.nodes.push(node);
    }

    let count = addresses.len();
    let replicas = options.cluster.replicas;
    let primaries = count / replicas.saturating_add(1);
    if BTreeSet::from_iter(cluster.nodes.iter().map(|node| &node.own.id)).len() < count {
        return Err(fail("*** ERROR: A node is named twice."));
    }
    let primaries_min = if *FLAVOR == Flavor::Redis { 3 } else { 1 };
    if !(primaries_min..=SLOTS).contains(&primaries) {
        return Err(fail(&format!(
            "*** ERROR: Invalid configuration for cluster creation.\n*** Redis Cluster requires at least 3 master nodes.\n\
             *** This is not possible with {count} nodes and {replicas} replicas per node.\n*** At least {} nodes are required.",
            replicas.saturating_add(1).saturating_mul(3)
        )));
    }

    assign(&mut cluster, primaries);
    confirm(options, "Can I set the above configuration?")?;

    // The plan is copied, because waiting for agreement reloads each node's entry.
    let wanted = Vec::from_iter(cluster.nodes.iter().map(|node| node.own.clone()));
    for (node, own) in cluster.nodes.iter_mut().zip(&wanted) {
        if let Some((first, last)) = own.slots.first().zip(own.slots.last()) {
            let slots = (*first..=*last).map(|slot| slot.to_string());
            node.ask_cluster(&format!("ADDSLOTS {}", Vec::from_iter(slots).join(" ")))?;
        }
    }
    log(">>> Nodes configuration updated");

    log(">>> Assign a different config epoch to each node");
    for (epoch, node) in (1..).zip(&mut cluster.nodes) {
        // A node that was reset keeps its epoch, and refuses this. The nodes then settle it themselves.
        node.connection.call(&["CLUSTER", "SET-CONFIG-EPOCH", &format!("{epoch}")])?;
    }

    log(">>> Sending CLUSTER MEET messages to join the cluster");
    let (first, others) = cluster.nodes.split_at_mut(1);
    for node in others.iter_mut() {
        node.meet(&first[0])?;
    }
    say!("Waiting for the cluster to join\n");
    // A node can replicate only a primary that it knows.
    cluster.await_agreement()?;

    for (node, own) in cluster.nodes.iter_mut().zip(&wanted) {
        if let Some(id) = &own.primary {
            node.ask_cluster(&format!("REPLICATE {id}"))?;
        }
    }

    cluster.refresh()?;
    check::require(options, &mut cluster, true, "")
}

/// Writes the planned roles into the nodes' entries, and prints them.
fn assign(cluster: &mut Cluster, count: usize) {
    log(&format!(">>> Performing hash slots allocation on {} nodes...", cluster.nodes.len()));
    let (primaries, replicas) =
        plan::roles(&Vec::from_iter(cluster.nodes.iter().map(|node| &*node.target.host)), count);
    for (number, (index, slots)) in primaries.into_iter().zip(plan::first_slots(count)).enumerate()
    {
        say!("Master[{number}] -> Slots {} - {}", slots.start(), slots.end());
        cluster.nodes[index].own.slots = slots.collect();
    }

    let nodes = &mut cluster.nodes;
    for &(replica, primary) in &replicas {
        say!("Adding replica {} to {}", nodes[replica], nodes[primary]);
        nodes[replica].own.primary = Some(nodes[primary].own.id.clone());
    }

    if replicas
        .iter()
        .any(|(replica, primary)| nodes[*replica].target.host == nodes[*primary].target.host)
    {
        log("[WARNING] Some slaves are in the same host as their master");
    }
    if count < 3 {
        log("[WARNING] With fewer than 3 primaries, no replica can take over by itself");
    }

    for node in nodes {
        match &node.own.primary {
            Some(primary) => say!("S: {} {node}\n   replicates {primary}", node.own.id),
            None => check::show(&Cluster::default(), node, ""),
        }
    }
}
