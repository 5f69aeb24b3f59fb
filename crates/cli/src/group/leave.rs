//! `--group leave`: drops `group-peers`, and leaves a primary with replicas and `min-sync-replicas`.
//!
//! The list has been the source of some defaults, and of the roles. So each node's file gets them as
//! lines of its own. The leader comes last, so that it can still be elected if it restarts meanwhile.
//!
//! Failure: a node that is down would come back with the list, so all must answer. A second run finishes
//! an interrupted one, and finds the nodes in the membership if the list is gone.

use anyhow::{Context, Result, bail, ensure};

use super::node::{Node, PROMPTLY, State, check_names, put_primary_last};
use crate::options::Options;
use crate::say;

pub(super) fn run(options: &Options) -> Result<()> {
    let nodes = Node::connect_all(options, &find_names(options)?);
    let mut nodes = nodes.context("All nodes must answer. Nothing was changed")?;
    check_names(&mut nodes)?;
    nodes.iter_mut().try_for_each(refuse_sentinel_port)?;

    let at = await_leader(&mut nodes)?;
    let mut leader = nodes.remove(at);

    // A file that cannot be written should show before any node has lost its list.
    for node in nodes.iter_mut().chain([&mut leader]) {
        node.keep_login()?;
        node.rewrite()?;

        // Without the list, the node would no longer know its name.
        if node.setting("replica-announce-ip")?.is_empty() {
            node.set("replica-announce-ip", &node.target.host.clone())?;
        }
    }

    let left = nodes.iter_mut().try_for_each(|node| release(node, &leader));
    let left = left.and_then(|()| leader.set("group-peers", ""));
    left.context("The group has not ended. Repair the cause, and run the same command again")?;

    nodes.push(leader);
    put_primary_last(&mut nodes)?;
    report(&mut nodes)
}

/// The names of all nodes, also after some of them have dropped the list.
fn find_names(options: &Options) -> Result<Vec<String>> {
    let mut entry = Node::entry(options)?;
    let state = entry.state()?;
    if state.has_list() {
        return Ok(state.addresses("group_node"));
    }

    // The list may also name learners, so it is the better source.
    let members = state.addresses("sync_node");
    ensure!(!members.is_empty(), "{entry} is in no group.");
    for member in &members {
        let state = Node::connect(options, member)?.state()?;
        if state.has_list() {
            return Ok(state.addresses("group_node"));
        }
    }
    Ok(members)
}

/// That port needs the list. Applications may depend on it, so the operator must close it.
fn refuse_sentinel_port(node: &mut Node) -> Result<()> {
    ensure!(
        node.connection.setting("sentinel-port")?.is_none_or(|port| port == "0"),
        "{node} has a sentinel-port, which ends with the group. Move its clients, and run --group \
         call CONFIG SET sentinel-port 0. Nothing was changed."
    );
    Ok(())
}

/// The index of the leader.
fn await_leader(nodes: &mut [Node]) -> Result<usize> {
    for (at, node) in nodes.iter_mut().enumerate() {
        let is_settled = |it: &State| !it.has_list() || !it.text("group_leader").is_empty();
        if node.await_state("found a leader", PROMPTLY, is_settled)?.leads() {
            return Ok(at);
        }
    }
    bail!("No node leads the group. Nothing was changed.")
}

/// Makes a follower an ordinary replica of the leader.
fn release(node: &mut Node, leader: &Node) -> Result<()> {
    node.set("group-peers", "")?;

    // The leader may have changed since an interrupted run.
    let port = leader.target.port.to_string();
    say!("{node}: REPLICAOF {} {port}", leader.target.host);
    node.connection.ask(&["REPLICAOF", &leader.target.host, &port])?;
    node.rewrite()
}

fn report(nodes: &mut [Node]) -> Result<()> {
    for node in nodes.iter_mut() {
        if !node.has_file()? {
            say!(
                "{node} has no configuration file. Start it with its present min-sync-replicas, \
                 appendonly, appendfsync, masterauth and replicaof from now on, and without group-peers."
            );
        }
    }

    let primary = nodes.last().context("The list is empty.")?;
    say!("{primary} is the primary. There is no failover until you start sentinels.");
    Ok(())
}
