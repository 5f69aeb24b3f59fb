//! `--group create NODE ...`: moves a running primary and its replicas over to `group-peers`.
//!
//! The order keeps a way to fail over at each moment. The nodes first form a synchronous group, which
//! works under Sentinel. They then get durable files and the list, and only then do the sentinels go.
//! The primary comes last in each step.
//!
//! Failure: each step skips what is done, so a second run finishes an interrupted one. Two steps are taken
//! back if they fail, because they would stop the service: the primary's `min-sync-replicas`, and a list
//! by whose names a node cannot reach the others.

use std::collections::BTreeSet;

use anyhow::{Context, Result, bail, ensure};

use super::node::{AT_LENGTH, Node, PROMPTLY, State, check_names, put_primary_last};
use crate::connection::{field, string};
use crate::options::Options;
use crate::say;

pub(super) fn run(options: &Options, names: &[&str]) -> Result<()> {
    let mut nodes = Node::connect_all(options, names)?;
    let mut sentinels = Node::connect_all(options, &options.sentinels)?;
    let list = Vec::from_iter(nodes.iter().map(|node| node.name.as_str())).join(" ");

    check_names(&mut nodes)?;
    let replicas = check(&mut nodes, &list)?;
    put_primary_last(&mut nodes)?;
    let monitored = find_monitors(&mut nodes, &mut sentinels)?;

    let watching =
        nodes.last_mut().context("Name the nodes.")?.state()?.number("sentinels_watching");
    ensure!(
        watching <= monitored.len() as u64 || options.keeps_sentinels,
        "Sentinels that watch the primary: {watching}. Name them all, as in --sentinels \
         HOST:PORT,HOST:PORT, or give --keep-sentinels. Nothing was changed."
    );

    let moved = move_over(&mut nodes, replicas, &list).and_then(|()| {
        monitored.iter().try_for_each(|(at, name)| retire(&mut sentinels[*at], name))
    });
    moved.context("The move is not complete. Repair the cause, and run the same command again")?;

    for node in &mut nodes {
        if !node.has_file()? {
            say!(
                "{node} has no configuration file. Start it with --group-peers {list} from now on."
            );
        }
    }
    say!("The nodes now elect their leader by themselves.");
    if nodes.iter_mut().all(|node| node.setting("primary-port").is_ok_and(|port| port == "0")) {
        say!(
            "They have no primary-port yet. Set it with --group call CONFIG SET, and then CONFIG REWRITE."
        );
    }
    if options.keeps_sentinels {
        say!("Replace the sentinels now, because they may name the wrong node after an election.");
    }
    Ok(())
}

/// Refuses nodes that cannot form this group. Returns its `min-sync-replicas`.
fn check(nodes: &mut [Node], list: &str) -> Result<usize> {
    let words = |list: &str| BTreeSet::from_iter(list.split_whitespace().map(str::to_owned));
    let mut values = BTreeSet::new();

    for node in nodes.iter_mut() {
        let state = node.state()?;
        ensure!(state.text("cluster_enabled") != "1", "{node} is in a cluster.");

        let own = node.setting("group-peers")?;
        ensure!(
            own.is_empty() || words(&own) == words(list),
            "{node} has group-peers \"{own}\" already. To change them, use --group call CONFIG SET."
        );
        values.insert(node.setting("min-sync-replicas")?.parse::<usize>()?);
    }

    values.remove(&0);
    ensure!(values.len() <= 1, "The nodes differ in min-sync-replicas. Give all the same.");
    let replicas = values.pop_first().unwrap_or(1);
    let needed = 2 * replicas + 1;
    ensure!(nodes.len() >= needed, "Name at least {needed} nodes: the primary and its replicas.");
    Ok(replicas)
}

/// Finds the names under which the sentinels monitor the nodes. Each comes with the index of its sentinel.
fn find_monitors(nodes: &mut [Node], sentinels: &mut [Node]) -> Result<Vec<(usize, String)>> {
    let states = nodes.iter_mut().map(Node::state).collect::<Result<Vec<_>>>()?;
    let mut monitored = Vec::new();

    for (at, sentinel) in sentinels.iter_mut().enumerate() {
        let primaries = sentinel.connection.ask_line("SENTINEL MASTERS")?;
        for primary in primaries.items().unwrap_or_default() {
            let text = |name| field(primary, name).map(string).unwrap_or_default();
            let address = format!("{}:{}", text("ip"), text("port"));

            // A sentinel may know the node by another name, or not know its run ID yet.
            let is_ours = states.iter().any(|it| it.text("run_id") == text("runid"))
                || nodes.iter().any(|it| it.target.address() == address);
            if is_ours {
                monitored.push((at, text("name")));
            }
        }
    }

    Ok(monitored)
}

fn move_over(nodes: &mut [Node], replicas: usize, list: &str) -> Result<()> {
    // A file that cannot be written should show before anything depends on it.
    for node in nodes.iter_mut() {
        node.rewrite()?;
    }

    switch_on(nodes, replicas)?;
    nodes.iter_mut().try_for_each(make_durable)?;
    nodes.iter_mut().try_for_each(|node| give_list(node, list))?;

    nodes.iter_mut().try_for_each(Node::drop_default_login)?;

    let has_leader = |it: &State| !it.text("group_leader").is_empty();
    nodes
        .iter_mut()
        .try_for_each(|it| it.await_state("found the leader", PROMPTLY, has_leader).map(drop))
}

/// Forms a synchronous group.
fn switch_on(nodes: &mut [Node], replicas: usize) -> Result<()> {
    let mut is_new = false;
    for node in nodes.iter_mut() {
        // A primary that has never been a replica often lacks the login, and needs it for the votes.
        if !node.state()?.has_list() {
            node.keep_login()?;
        }
        is_new = node.set("min-sync-replicas", &replicas.to_string())?;
    }

    let primary = nodes.last_mut().context("Name the nodes.")?;
    let is_decided = |it: &State| it.leads() || !it.text("sync_refusal").is_empty();
    let state = primary.await_state("formed a group", AT_LENGTH, |it| {
        is_decided(it) || it.text("role") != "master"
    })?;
    if state.leads() {
        return Ok(());
    }

    // The primary refuses its clients until it has a group, and no write depends on one yet.
    // Without data, it shows "empty" while its replicas connect again.
    if matches!(state.text("sync_state"), "bootstrapping" | "empty") && is_new {
        primary.set("min-sync-replicas", "0")?;
    }
    bail!(
        "{primary} leads no group. Its masterauth must be valid on the replicas. {}",
        state.text("sync_refusal")
    )
}

/// Gives a node the files with which it stays a member after a crash.
fn make_durable(node: &mut Node) -> Result<()> {
    node.set("appendonly", "yes")?;

    // An AOF protects nothing until its first rewrite has ended.
    let has_failed = |it: &State| it.text("aof_last_bgrewrite_status") == "err";
    let is_written =
        |it: &State| it.number("aof_rewrite_in_progress") + it.number("aof_rewrite_scheduled") == 0;
    let state =
        node.await_state("written its AOF", AT_LENGTH, |it| is_written(it) || has_failed(it))?;
    ensure!(!has_failed(&state), "{node} cannot write its AOF. Its log has the reason.");

    node.set("appendfsync", "always").map(drop)
}

/// Sets the list on a node, and checks that the node finds itself and the others by it.
fn give_list(node: &mut Node, list: &str) -> Result<()> {
    let is_new = node.set("group-peers", list)?;

    let reaches_all = |it: &State| it.number("group_nodes_up") == it.number("group_nodes");
    let reached = node.await_state("reached all nodes by these names", PROMPTLY, reaches_all);
    if reached.is_err() && is_new {
        node.set("group-peers", "")?;
    }
    reached.map(drop)
}

fn retire(sentinel: &mut Node, name: &str) -> Result<()> {
    say!("{sentinel}: SENTINEL REMOVE {name}");
    sentinel.connection.ask(&["SENTINEL", "REMOVE", name]).map(drop)
}
