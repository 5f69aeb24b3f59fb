//! The state that must follow the faults: all nodes agree, and replicas equal their primaries.
//!
//! These checks ask the running nodes. The run repeats them until they pass, or its bound is over.

use anyhow::{Context, Result, bail, ensure};

use crate::client::field;
use crate::journals::{self, JOURNALS};
use crate::operator::cluster::{self, Member};
use crate::plan::{SERVICE, Topology};
use crate::run::Run;
use crate::world::{NodeId, node_at};

/// The primary of each server. Fails if a replica's source is not a primary, or its link is down.
fn followed(run: &Run) -> Result<Vec<Option<NodeId>>> {
    let mut followed = Vec::new();
    for node in run.plan.server_nodes() {
        let info = run.ask(node, "INFO replication")?;
        let primary = field(&info, "master_host").and_then(node_at);
        let is_linked = field(&info, "master_link_status") != Some("down");
        ensure!(is_linked, "node {node} has no link to its primary {primary:?}");
        followed.push(primary);
    }
    let is_flat = followed.iter().flatten().all(|primary| followed[*primary].is_none());
    ensure!(is_flat, "a replica follows a replica: {followed:?}");
    Ok(followed)
}

/// Like [`check_topology`], and checks that synchronous groups are whole.
pub(crate) fn check_roles(run: &Run) -> Result<()> {
    if run.plan.sync_replicas > 0 {
        crate::operator::groups::check_whole(run)?;
    }
    check_topology(run)
}

/// Checks that all nodes agree on roles, slots and shards, and that the replication links match.
pub(crate) fn check_topology(run: &Run) -> Result<()> {
    let followed = followed(run)?;
    if run.plan.topology == Topology::Cluster {
        return check_shards(run, &followed);
    }
    let primaries = Vec::from_iter(run.plan.server_nodes().filter(|it| followed[*it].is_none()));
    let [primary] = primaries[..] else { bail!("the nodes {primaries:?} are primaries") };
    if run.lists.lock().has_begun() {
        return crate::peers::check_sentinel_ports(&run.plan, primary);
    }

    for sentinel in run.plan.sentinels.clone() {
        let facts = run.ask(sentinel, &format!("SENTINEL MASTER {SERVICE}"))?;
        let expected = [
            format!(" ip {} ", run.plan.contact(primary)),
            " flags master ".to_owned(),
            format!(" num-slaves {} ", followed.len() - 1),
            format!(" num-other-sentinels {} ", run.plan.sentinels.len() - 1),
        ];
        for fact in expected {
            ensure!(facts.contains(&fact), "node {sentinel} does not say{fact}but: {facts}");
        }
    }
    Ok(())
}

/// Checks that all cluster nodes have the same view and that no slot is moving. Returns that view.
pub(crate) fn check_cluster(run: &Run) -> Result<Vec<Member>> {
    let members = cluster::view(run, 0)?;
    for node in run.plan.server_nodes().skip(1) {
        for (first, other) in members.iter().zip(cluster::view(run, node)?) {
            ensure!(*first == other, "node 0 sees {first:?}, and node {node} sees {other:?}");
        }
    }
    Ok(members)
}

fn check_shards(run: &Run, followed: &[Option<NodeId>]) -> Result<()> {
    let members = check_cluster(run)?;
    let mut shards = Vec::new();
    for node in run.plan.server_nodes() {
        let info = run.ask(node, "CLUSTER INFO")?;
        ensure!(field(&info, "cluster_state") == Some("ok"), "node {node} finds the cluster down");
        let named = members.iter().position(|member| member.id == members[node].primary);
        ensure!(named == followed[node], "node {node} names {named:?}, and follows another");
        shards.push(run.ask(node, "CLUSTER MYSHARDID")?);
    }
    for node in run.plan.server_nodes() {
        let primary = followed[node].unwrap_or(node);
        ensure!(shards[node] == shards[primary], "node {node} is not in the shard of its primary");
        ensure!(!members[primary].slots.is_empty(), "node {primary} is a primary without slots");
    }
    Ok(())
}

/// Checks that each replica has its primary's data (I10), and that no primary has keys of a foreign
/// slot (I19).
pub(crate) fn check_data(run: &Run) -> Result<()> {
    for (node, primary) in followed(run)?.into_iter().enumerate() {
        match primary {
            Some(primary) => compare(run, node, primary)?,
            None if run.plan.topology == Topology::Cluster => has_only_own_keys(run, node)?,
            None => {}
        }
    }
    Ok(())
}

fn compare(run: &Run, replica: NodeId, primary: NodeId) -> Result<()> {
    if run.ask(replica, "DEBUG DIGEST")? == run.ask(primary, "DEBUG DIGEST")? {
        return Ok(());
    }
    let keys = format!("{} {}", run.ask(replica, "KEYS *")?, run.ask(primary, "KEYS *")?);
    let digest = |node, key| run.ask(node, &format!("DEBUG DIGEST-VALUE {key}")).ok();
    let key = keys.split(' ').find(|key| digest(replica, *key) != digest(primary, *key));
    if let Some(key) = key.filter(|key| has_equal_scores(run, [replica, primary], key)) {
        // The next attempt then compares all other data.
        run.ask(primary, &format!("DEL {key}"))?;
    }
    bail!("node {replica} differs from its primary {primary} in {}", key.unwrap_or("database 2"))
}

/// Whether two copies of a sorted set differ only in the sign of a zero. As in Redis, only a large set
/// keeps that sign, and a set that has shrunk becomes a small one when it is loaded.
fn has_equal_scores(run: &Run, nodes: [NodeId; 2], key: &str) -> bool {
    let ask = |command: &str| nodes.map(|node| run.ask(node, command).ok());
    let [one, other] = ask(&format!("ZRANGE {key} 0 -1 WITHSCORES"));
    let is_equal = |command: String| matches!(ask(&command), [Some(a), Some(b)] if a == b);
    let unsigned = |text: &Option<String>| {
        let words = text.iter().flat_map(|it| it.split(' '));
        Vec::from_iter(words.map(|word| if word == "-0" { "0" } else { word }.to_owned()))
    };

    one != other
        && unsigned(&one) == unsigned(&other)
        && is_equal(format!("ZRANGE {key} 0 -1"))
        && is_equal(format!("PEXPIRETIME {key}"))
}

fn has_only_own_keys(run: &Run, node: NodeId) -> Result<()> {
    let me = cluster::view(run, node)?.into_iter().nth(node).context("a node knows itself")?;
    for slot in (0..JOURNALS).map(journals::slot).filter(|slot| !me.owns(*slot)) {
        let count = run.ask(node, &format!("CLUSTER COUNTKEYSINSLOT {slot}"))?;
        ensure!(count == "0", "node {node} has {count} keys of the foreign slot {slot}");
    }
    Ok(())
}
