//! `--group found NODE`: founds a new group from one node's data, on the operator's word.
//!
//! The nodes do the work, in an election that needs all of them. This module shows what that would
//! cost, asks, and waits.
//!
//! Failure: nothing changes before the operator agrees. A founding that fails can be repeated.

use anyhow::{Context, Result, ensure};

use super::list_of;
use super::node::{AT_LENGTH, Node, PROMPTLY, State};
use crate::options::Options;
use crate::{out, say};

pub(super) fn run(options: &Options, founder: &str) -> Result<()> {
    let mut founder = Node::connect(options, founder)?;
    let nodes = Node::connect_all(options, &list_of(&mut founder)?);
    let mut nodes =
        nodes.context("A new group needs all listed nodes. Start them, if need be empty")?;

    let own = founder.state()?;
    say!("{}  would lose", State::heading());
    for node in &mut nodes {
        let state = node.state()?;
        ensure!(!state.leads(), "{node} leads a group that has a majority. Nothing was changed.");
        ensure!(state.text("loading") == "0", "{node} is loading its data. Wait for that.");
        say!("{}  {}", state.line(&node.name), loss(&state, &own));
    }

    say!(
        "\nAll nodes get the data of {founder}. Acknowledged writes that it lacks are lost, if there \
         are any.\nIf the old group has further nodes, stop them first, because with a \
         majority they would go on serving."
    );
    let answer = out::ask("Found a new group from this data? (type 'yes' to accept): ")?;
    ensure!(answer == "yes", "Nothing was changed.");

    // The operator may have taken long to answer.
    let now = founder.state()?;
    let is_unchanged = now.text("run_id") == own.text("run_id")
        && now.text("sync_group") == own.text("sync_group");
    ensure!(is_unchanged, "{founder} has restarted or joined a group meanwhile. Run this again.");

    founder.connection.ask_line("FAILOVER FOUND")?;
    let is_new = |it: &State| it.text("sync_group") != own.text("sync_group");
    founder.await_state("got the votes of all nodes", PROMPTLY, is_new)?;

    say!("The new group serves once all nodes have its data.");
    let has_leader = |it: &State| !it.text("group_leader").is_empty();
    let state = founder.await_state("completed the founding", AT_LENGTH, has_leader)?;
    say!("{} leads a new group.", state.text("group_leader"));
    Ok(())
}

/// Describes what a node gives up for the data of the founder.
fn loss(node: &State, founder: &State) -> String {
    let group = node.text("sync_group");
    let is_comparable = !group.is_empty() && group == founder.text("sync_group");

    // A diverged node has acknowledged more than its position says.
    let has_diverged = !node.text("sync_acknowledged").is_empty();

    match node.keys() {
        _ if node.text("run_id") == founder.text("run_id") => {
            "nothing: it is the founder".to_owned()
        }
        _ if is_comparable && node.position() > founder.position() => {
            "ITS NEWER WRITES: it is ahead of the founder".to_owned()
        }
        0 => "nothing: it has no keys".to_owned(),
        _ if is_comparable && !has_diverged => "nothing that was acknowledged".to_owned(),
        keys => format!("ALL ITS KEYS ({keys}): the founder may lack them"),
    }
}
