//! `fix`: gives every slot one owner, and brings the slot's keys there. It deletes no key.
//!
//! A move that both of its nodes know of is finished. In any other case the slot stays with its
//! owner. If it has none or several, the node with the most of its keys gets it.

use std::collections::BTreeSet;

use anyhow::{Context, Result};

use super::moves::{move_keys, move_slot, pair};
use super::nodes::{Cluster, shown};
use super::{check, confirm, fail, log};
use crate::options::Options;
use crate::say;

pub(super) fn run(options: &Options, mut cluster: Cluster) -> Result<()> {
    check::info(&mut cluster)?;
    let problems = check::check(options, &mut cluster, true)?;
    let slots = &(&problems.open | &problems.scattered) | &problems.uncovered;
    let lost = cluster.unreachable.iter().filter(|(entry, _)| entry.is_primary()).count();
    if !slots.is_empty() && lost > 0 && !options.cluster.fixes_without_primaries {
        return Err(fail(&format!(
            "*** Fixing slots with {lost} unreachable masters is dangerous: their keys would be given up. Use --cluster-fix-with-unreachable-masters if they will not come back."
        )));
    }
    if !problems.uncovered.is_empty() {
        cover(options, &mut cluster, &problems.uncovered)?;
    }
    for slot in &problems.open | &problems.scattered {
        log(&format!(">>> Fixing open slot {slot}"));
        close(options, &mut cluster, slot)?;
        cluster.refresh()?;
    }
    cluster.await_agreement()?;
    if slots.is_empty() { Ok(()) } else { check::require(options, &mut cluster, false, "") }
}

/// Each primary with its numbers of keys in `slots`.
fn key_counts(cluster: &mut Cluster, slots: &[u16]) -> Result<Vec<(usize, Vec<u64>)>> {
    cluster
        .primaries()
        .into_iter()
        .map(|index| Ok((index, cluster.nodes[index].count_keys(slots)?)))
        .collect()
}

/// Makes a node claim slots with a new epoch, even if it knows another owner.
fn claim(cluster: &mut Cluster, index: usize, slots: &[u16]) -> Result<()> {
    let node = &mut cluster.nodes[index];
    for slot in slots {
        // A transaction keeps other nodes' claims from coming in between. DELSLOTS fails for a free slot.
        let lines = [
            "MULTI".into(),
            format!("CLUSTER DELSLOTS {slot}"),
            format!("CLUSTER ADDSLOTS {slot}"),
            "EXEC".into(),
        ];
        node.connection
            .pipeline(lines.iter().map(|line: &String| Vec::from_iter(line.split(' '))))?;
    }
    node.ask_cluster("BUMPEPOCH")?;
    node.refresh()?;
    anyhow::ensure!(
        slots.iter().all(|slot| node.own.slots.contains(slot)),
        "Error: {node} has refused the slots"
    );
    Ok(())
}

/// Gives an owner to slots that have none.
fn cover(options: &Options, cluster: &mut Cluster, slots: &BTreeSet<u16>) -> Result<()> {
    log(">>> Fixing slots coverage...");
    say!("The following slots are uncovered: {}", shown(slots.iter().copied()));
    confirm(
        options,
        "Give each to the node that has its keys, or else to the node with the fewest slots?",
    )?;

    let slots = Vec::from_iter(slots.iter().copied());
    let counts = key_counts(cluster, &slots)?;
    let mut taken = vec![Vec::new(); cluster.nodes.len()];
    let mut scattered = Vec::new();
    for (at, slot) in slots.iter().enumerate() {
        let rank = |(index, keys): &&(usize, Vec<u64>)| {
            (keys[at], std::cmp::Reverse(cluster.nodes[*index].own.slots.len()))
        };
        let (owner, _) = counts.iter().max_by_key(rank).context("No primary answers")?;
        taken[*owner].push(*slot);
        let holders = counts.iter().filter(|(_, keys)| keys[at] > 0).count();
        if holders > 1 {
            scattered.push((*slot, *owner));
        }
    }

    for (index, slots) in taken.iter().enumerate().filter(|(_, slots)| !slots.is_empty()) {
        log(&format!(
            ">>> Covering slots {} with {}",
            shown(slots.iter().copied()),
            cluster.nodes[index]
        ));
        claim(cluster, index, slots)?;
    }

    for (slot, owner) in scattered {
        gather(options, cluster, slot, owner)?;
    }
    Ok(())
}

/// Repairs a migrating or importing slot: finishes the move, or returns the keys to the owner.
fn close(options: &Options, cluster: &mut Cluster, slot: u16) -> Result<()> {
    let counts = key_counts(cluster, &[slot])?;
    let owners = Vec::from_iter(
        counts.iter().filter(|(index, _)| cluster.nodes[*index].own.slots.contains(&slot)),
    );
    let &&(owner, _) = owners
        .iter()
        .max_by_key(|(_, keys)| keys[0])
        .context("The slot has lost its owner: run fix again")?;

    let own = &cluster.nodes[owner].own;
    let nodes = &cluster.nodes;
    let is_partner = |index: &usize| {
        own.migrating.get(&slot) == Some(&nodes[*index].own.id)
            && nodes[*index].own.importing.get(&slot) == Some(&own.id)
    };

    if owners.len() > 1 {
        // The claim with the highest epoch wins.
        cluster.nodes[owner].ask_cluster("BUMPEPOCH")?;
        return gather(options, cluster, slot, owner);
    }

    let Some(target) = cluster.primaries().into_iter().find(is_partner) else {
        return gather(options, cluster, slot, owner);
    };
    log(&format!(">>> Moving slot {slot} from {} to {}", nodes[owner], nodes[target]));
    move_slot(options, cluster, owner, target, slot)?;
    cluster.refresh()?;
    gather(options, cluster, slot, target)
}

/// Moves a slot's keys from all other primaries to its owner, and clears its migration state on all
/// nodes.
fn gather(options: &Options, cluster: &mut Cluster, slot: u16, owner: usize) -> Result<()> {
    cluster.nodes[owner].ask_cluster(&format!("SETSLOT {slot} STABLE"))?;
    for (index, keys) in
        key_counts(cluster, &[slot])?.into_iter().filter(|(index, _)| *index != owner)
    {
        let [node, owner] = pair(cluster, index, owner)?;
        if keys[0] > 0 {
            log(&format!(">>> Moving the keys of slot {slot} from {node} to its owner {owner}"));
            // Only a node that owns or imports a slot may touch its keys.
            if !node.own.slots.contains(&slot) {
                node.ask_cluster(&format!("SETSLOT {slot} IMPORTING {}", owner.own.id))?;
            }
            move_keys(options, node, &owner.target, slot)?;
        }
        node.ask_cluster(&format!("SETSLOT {slot} STABLE"))?;
    }
    Ok(())
}
