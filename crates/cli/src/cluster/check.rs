//! `check` and `info`.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use ochre_base::slot::SLOTS;

use super::nodes::{Cluster, Node, shown};
use super::{fail, log, log_problem};
use crate::options::Options;
use crate::{FLAVOR, Flavor, Reported, say};

/// The result of a check.
#[derive(Default)]
pub(super) struct Problems {
    disagrees: bool,
    /// Slots that some node is migrating or importing.
    pub(super) open: BTreeSet<u16>,
    /// Slots that no reachable node owns.
    pub(super) uncovered: BTreeSet<u16>,
    /// Slots that have keys on a node that is not their only owner.
    pub(super) scattered: BTreeSet<u16>,
}

/// The terms that redis-cli or valkey-cli prints for a primary and for a replica.
fn roles() -> (&'static str, &'static str) {
    if *FLAVOR == Flavor::Valkey { ("primaries", "replicas") } else { ("masters", "slaves") }
}

pub(super) fn info(cluster: &mut Cluster) -> Result<()> {
    let primaries = cluster.primaries();
    let (primaries_word, replicas_word) = roles();
    let mut total = 0u64;
    for &index in &primaries {
        let keys =
            cluster.nodes[index].connection.databases()?.into_values().fold(0, u64::saturating_add);
        let node = &cluster.nodes[index];
        let slots = node.own.slots.len();
        let replicas = cluster.replicas_of(&node.own.id);
        say!(
            "{node} ({:.8}...) -> {keys} keys | {slots} slots | {replicas} {}.",
            node.own.id,
            replicas_word
        );
        total = total.saturating_add(keys);
    }
    log(&format!("[OK] {total} keys in {} {}.", primaries.len(), primaries_word));
    say!("{:.2} keys per slot on average.", total as f64 / SLOTS as f64);
    Ok(())
}

pub(super) fn show(cluster: &Cluster, node: &Node, indent: &str) {
    let own = &node.own;
    let (letter, role) = if own.is_primary() { ('M', "master") } else { ('S', "slave") };
    say!("{indent}{letter}: {} {node}", own.id);
    say!(
        "{indent}   slots:{} ({} slots) {role}",
        shown(own.slots.iter().copied()),
        own.slots.len()
    );
    match (&own.primary, cluster.replicas_of(&own.id)) {
        (Some(primary), _) => say!("{indent}   replicates {primary}"),
        (None, 0) => {}
        (None, count) => say!("{indent}   {count} additional replica(s)"),
    }
}

fn list(slots: impl IntoIterator<Item = u16>) -> String {
    Vec::from_iter(slots.into_iter().map(|slot| slot.to_string())).join(",")
}

pub(super) fn check(
    options: &Options,
    cluster: &mut Cluster,
    shows_nodes: bool,
) -> Result<Problems> {
    log(&format!(">>> Performing Cluster Check (using node {})", cluster.nodes[0]));
    if shows_nodes {
        for node in &cluster.nodes {
            show(cluster, node, "");
        }
    }

    let mut problems = Problems { disagrees: !cluster.agrees(), ..Problems::default() };
    log(if problems.disagrees {
        "[ERR] Nodes don't agree about configuration!"
    } else {
        "[OK] All nodes agree about slots configuration."
    });

    problems.open = open_slots(cluster);

    log(">>> Check slots coverage...");
    problems.uncovered = (0..SLOTS as u16)
        .filter(|slot| !cluster.nodes.iter().any(|node| node.own.slots.contains(slot)))
        .collect();
    log(if problems.uncovered.is_empty() {
        "[OK] All 16384 slots covered."
    } else {
        "[ERR] Not all 16384 slots are covered by nodes.\n"
    });

    if options.cluster.searches_multiple_owners {
        problems.scattered = search_owners(cluster)?;
    }
    Ok(problems)
}

/// Finds and reports the slots that are migrating or importing.
fn open_slots(cluster: &Cluster) -> BTreeSet<u16> {
    log(">>> Check for open slots...");
    let mut open = BTreeSet::new();
    for node in &cluster.nodes {
        for (state, slots) in
            [("migrating", &node.own.migrating), ("importing", &node.own.importing)]
        {
            if !slots.is_empty() {
                log_problem(&format!(
                    "[WARNING] Node {node} has slots in {state} state {}.",
                    list(slots.keys().copied())
                ));
                open.extend(slots.keys());
            }
        }
    }

    if !open.is_empty() {
        log_problem(&format!(
            "[WARNING] The following slots are open: {}.",
            list(open.iter().copied())
        ));
    }
    open
}

fn search_owners(cluster: &mut Cluster) -> Result<BTreeSet<u16>> {
    log(">>> Check for multiple slot owners...");
    let all = Vec::from_iter(0..SLOTS as u16);
    let mut owners = BTreeMap::<u16, Vec<String>>::new();
    for index in cluster.primaries() {
        let node = &mut cluster.nodes[index];
        for (slot, keys) in all.iter().zip(node.count_keys(&all)?) {
            if keys > 0 || node.own.slots.contains(slot) {
                owners.entry(*slot).or_default().push(node.to_string());
            }
        }
    }
    owners.retain(|_, nodes| nodes.len() > 1);
    for (slot, nodes) in &owners {
        log_problem(&format!(
            "[WARNING] Slot {slot} has {} owners:\n    {}",
            nodes.len(),
            nodes.join("\n    ")
        ));
    }
    if owners.is_empty() {
        log("[OK] No multiple owners found.");
    }
    Ok(owners.into_keys().collect())
}

/// Checks the cluster, and fails if it has a problem. `purpose` is the end of the error message, if
/// any.
pub(super) fn require(
    options: &Options,
    cluster: &mut Cluster,
    shows_nodes: bool,
    purpose: &str,
) -> Result<()> {
    let Problems { disagrees, open, uncovered, scattered } = check(options, cluster, shows_nodes)?;
    if !disagrees && open.is_empty() && uncovered.is_empty() && scattered.is_empty() {
        return Ok(());
    }
    if purpose.is_empty() {
        return Err(Reported.into());
    }
    Err(fail(&format!("*** Please fix your cluster problems before {purpose}")))
}
