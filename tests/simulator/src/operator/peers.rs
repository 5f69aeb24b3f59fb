//! The operator's work on a group with `group-peers`: the steps of `ochre-cli --group`, and the repairs that
//! the nodes ask for.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use ochre_base::trace::Trace;
use ochre_os::process::SIGKILL;
use ochre_os::thread;

use super::{groups, tell};
use crate::client::field;
use crate::dice::Dice;
use crate::faults::Restart;
use crate::history::{Filter, is};
use crate::plan::{SERVICE, Topology};
use crate::run::Run;
use crate::world::NodeId;
use crate::{millis, peers, seconds};

/// The lists that the operator has chosen.
#[derive(Debug)]
pub(crate) struct Lists {
    /// The list of each server, once it has one. It is also in the file of the server's next start.
    pub(crate) given: Vec<Option<String>>,
    /// The server that is to be no member.
    pub(crate) unlisted: Option<NodeId>,
}

impl Lists {
    pub(crate) fn has_begun(&self) -> bool {
        self.given.iter().any(Option::is_some)
    }
}

/// Gives each server its list, with the pauses that `pause` makes. Goes on after a server that is down.
fn give_lists(run: &Run, mut pause: impl FnMut()) -> Result<()> {
    let mut result = Ok(());
    for node in run.plan.server_nodes() {
        let unlisted = run.lists.lock().unlisted;
        let info = run.ask(node, "INFO replication").unwrap_or_default();
        let has_place = matches!(field(&info, "sync_state"), Some("follower" | "leader"));
        let list = peers::list(&run.plan, (!has_place).then_some(node), unlisted);
        if run.ask(node, "CONFIG GET group-peers").is_ok_and(|it| it.ends_with(&list)) {
            continue;
        }

        run.lists.lock().given[node] = Some(list.clone());
        result = result.and(tell(
            run,
            node,
            &format!("CONFIG SET group-peers {}", list.replace(' ', "\t")),
        ));
        pause();
    }
    result
}

/// Moves a working group from Sentinel to the list, or goes on with that.
pub(super) fn move_over(run: &Run, pause: impl FnMut()) -> Result<()> {
    if !run.lists.lock().has_begun() {
        groups::check_whole(run)?;
    }
    give_lists(run, pause)?;

    for sentinel in run.plan.sentinels.clone() {
        if !run.ask(sentinel, "SENTINEL MASTERS")?.is_empty() {
            tell(run, sentinel, &format!("SENTINEL REMOVE {SERVICE}"))?;
        }
    }
    Ok(())
}

/// Replaces a random node of the list by the one that it has left out.
pub(super) fn change_list(run: &Run, node: NodeId, dice: &mut Dice) -> Result<()> {
    ensure!(run.lists.lock().given.iter().all(Option::is_some), "not all servers have a list");
    groups::check_whole(run)?;

    run.world.note(format!("the operator drops node {node} from the list"));
    run.lists.lock().unlisted = Some(node);
    give_lists(run, || thread::sleep(dice.time(seconds(1))))
}

/// Finishes the operator's interrupted work, and does what the nodes say is needed. Fails until the members
/// are those of the list.
pub(super) fn repair(run: &Run) -> Result<()> {
    if run.plan.topology == Topology::Sentinel && !run.lists.lock().has_begun() {
        groups::repair(run)?;
    }
    move_over(run, || {})?;

    let reports = groups::reports(run, 0)?;
    let says = |node: NodeId, text| {
        field(&reports[node], "group_problem").is_some_and(|it| it.contains(text))
    };
    let unlisted = run.lists.lock().unlisted;
    let listed = Vec::from_iter(run.plan.server_nodes().filter(|node| Some(*node) != unlisted));

    // A damaged snapshot beside an empty AOF may have data, so no group is founded over it.
    let must_be_emptied = |node: &NodeId| {
        let name = field(&reports[*node], "group_self").unwrap_or("?");
        let problem = field(&reports[*node], "group_problem").unwrap_or_default();
        problem.contains("empty its directory")
            || problem.starts_with(&format!("{name} has a snapshot that it has not loaded"))
    };
    if let Some(node) = run.plan.server_nodes().find(must_be_emptied) {
        return empty(run, node);
    }
    // The file of a node that has moved over may still have its old `replicaof`.
    if let Some(node) = run.plan.server_nodes().find(|node| says(*node, "This node copies")) {
        tell(run, node, "REPLICAOF NO ONE")?;
    }
    if listed.iter().all(|node| says(*node, "--group found")) {
        return found(run, &listed, &reports);
    }

    let leader = reports.iter().find(|info| field(info, "sync_state") == Some("leader"));
    let leader = leader.with_context(|| {
        format!(
            "no leader: {:?}",
            Vec::from_iter(reports.iter().map(|it| field(it, "group_problem")))
        )
    })?;
    let id = unlisted.and_then(|node| field(&reports[node], "sync_id"));
    let is_member = |id| leader.lines().any(|it| it.starts_with("sync_node") && it.contains(id));
    ensure!(!id.is_some_and(is_member), "node {unlisted:?} is still a member");

    // No founding covers an unlisted node, so it may be left with the data of an earlier group.
    let is_left = |node: &NodeId| {
        let group = field(&reports[*node], "sync_group").filter(|it| !it.is_empty());
        says(*node, "No entry of group-peers")
            && group.is_some_and(|group| Some(group) != field(leader, "sync_group"))
    };
    if let Some(node) = unlisted.filter(is_left) {
        return empty(run, node);
    }

    let history = run.world.history();
    let foundings =
        history.lives.iter().flat_map(|life| life.events(is!(Trace::GroupFounded { .. })));
    let last = foundings.max_by_key(|event| event.time).map(|event| &event.trace);
    let has_restarted = last == Some(&Trace::GroupFounded { cause: "restart" });
    ensure!(
        !has_restarted || field(leader, "group_restart_time").is_some(),
        "a loss is not reported"
    );
    Ok(())
}

/// Empties the directory of a node that has data of an earlier group, or a damaged file that may have.
fn empty(run: &Run, node: NodeId) -> Result<()> {
    let history = run.world.history();
    let founds: Filter = is!(Trace::GroupFounded { .. } | Trace::GroupCreated);
    let groups = history.lives.iter().flat_map(|life| life.events(founds)).count();
    let is_damaged = history.is_damaged(node, Duration::MAX);
    drop(history);
    ensure!(
        groups > 1 || is_damaged,
        "node {node} does not join the only group that there has been"
    );

    run.world.note(format!("the operator empties the directory of node {node}"));
    run.restarts.lock()[node] = Restart::empty();
    run.world.signal(node, SIGKILL);
    bail!("node {node} starts again")
}

/// Founds a group from the most advanced copy, as `ochre-cli --group found` does.
fn found(run: &Run, listed: &[NodeId], reports: &[String]) -> Result<()> {
    let is_diverged = |node: &NodeId| field(&reports[*node], "sync_state") == Some("diverged");
    let position = |node: &NodeId| groups::position(&reports[*node]);
    let founder = listed.iter().copied().filter(|node| !is_diverged(node)).max_by_key(position);

    tell(run, founder.context("all nodes have diverged")?, "FAILOVER FOUND")?;
    thread::sleep(millis(500));
    bail!("a new group is being founded")
}
