//! The fields of `group-peers` in INFO replication: this node's view of all listed nodes.

use ochre_config::Settings;
use ochre_config::snapshot::AppendSync;
use ochre_observe::report::{Report, Table};
use ochre_observe::{fields, parts};
use ochre_replication::group::{ListedNode, Profile};

use super::Observed;
use crate::actions::group;

/// Adds the fields.
pub(super) fn add(server: &Observed, out: &mut Report) {
    let engine = server.engine;
    let (name, leader, problem, nodes) = group::with(engine, |machine| {
        let [name, leader] =
            [machine.name(), machine.heard_leader()].map(|it| it.map(ToString::to_string));
        (name, leader, machine.problem(), machine.listed_nodes())
    });

    let names_of = |is_meant: fn(&Profile) -> bool| {
        let meant = nodes.iter().filter(|node| node.profile.as_ref().is_some_and(is_meant));
        Vec::from_iter(meant.map(|node| node.name.to_string())).join(" ")
    };
    fields!(out,
        GROUP_SELF: name.unwrap_or_default(),
        GROUP_LEADER: leader.unwrap_or_default(),
        GROUP_NODES: nodes.len(),
        GROUP_NODES_UP: nodes.iter().filter(|node| node.profile.is_some()).count(),
        GROUP_OTHER_USERS: names_of(|it| !it.has_same_users),
        GROUP_OTHER_DIRECTIVES: names_of(|it| !it.has_same_directives),
    );
    if let Some(problem) = problem {
        fields!(out, GROUP_PROBLEM: problem);
    }

    // A group that has replaced another may lack writes of that one.
    let founding = engine.group.membership().and_then(|membership| membership.founding);
    if let Some(founding) = founding.filter(|it| !it.predecessors.is_empty()) {
        fields!(out, GROUP_RESTART_TIME: founding.unix_s);
    }

    for (at, node) in nodes.iter().enumerate() {
        let status = node.profile.as_ref().map(|profile| profile.status);
        let line = parts!(
            ADDRESS: node.name.to_string(),
            STATE: state_of(node),
            ID: status.map(|it| it.id.to_string()).unwrap_or_default(),
            TERM: status.map_or(0, |it| it.position.term),
            OFFSET: status.map_or(0, |it| it.position.offset),
        );
        out.add_row(Table::GROUP_NODE, at, line);
    }
}

/// Adds the settings with which the group can lose writes, for the section `Health`.
pub(super) fn add_risks(settings: &Settings, out: &mut Report) {
    if settings.group_peers.is_empty() {
        return;
    }

    fields!(out, GROUP_RESTART_AUTOMATIC: settings.group_restarts);
    if !settings.append_only {
        fields!(out, GROUP_OVERRIDE: "appendonly");
    } else if settings.append_sync != AppendSync::Always {
        fields!(out, GROUP_OVERRIDE: "appendfsync");
    }
}

fn state_of(node: &ListedNode) -> &'static str {
    let Some(profile) = &node.profile else { return "silent" };
    match &profile.membership {
        _ if profile.stance.leads() => "leader",
        Some(membership) if membership.has(profile.status.id) => "member",
        Some(_) if profile.is_resident => "learner",
        _ => "waiting",
    }
}
