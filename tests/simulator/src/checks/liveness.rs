//! A quorum is enough: each group serves in time while its other nodes have faults that do not end.
//!
//! The **core** is a quorum of each group's members with their IDs and data, and a majority of the
//! electors. It has no fault, but it starts in whatever state the earlier faults have left.
//!
//! Source: TigerBeetle, "Simulation Testing For Liveness", 2023.

use std::time::Duration;

use anyhow::{Result, ensure};
use ochre_base::trace::Trace;
use ochre_os::thread;

use crate::client::field;
use crate::dice::Dice;
use crate::heavy_load::BURST_BYTES;
use crate::history::{Filter, Life, NEVER, is};
use crate::journals::Outcome;
use crate::kubernetes::BANDWIDTH_MIN;
use crate::operator::{self, groups};
use crate::plan::Topology;
use crate::run::Run;
use crate::world::NodeId;
use crate::{faults, millis, seconds, workload};

/// The time that a core may take beyond the failure timeouts and the copying of data.
const MARGIN: Duration = seconds(10);
/// The time for which a sentinel elects nobody after a pause or a step of its clock.
const TILT: Duration = seconds(30);
/// The time for which a sentinel leaves a second primary alone, because a newer configuration may be on its way.
const DEMOTION: Duration = seconds(8);

/// The time after the first write in which the core may still change its leader.
const SETTLING: Duration = seconds(3);

/// Checks that writes resume without an operator. Does nothing if a group has lost its majority.
pub(crate) fn check(run: &'static Run, dice: &mut Dice) -> Result<()> {
    run.retry(millis(100), || operator::lift_memory_limits(run))?;
    run.retry(millis(100), || operator::finish_move_over(run))?;
    let Some(outside) = run.retry(millis(100), || choose_outside(run, dice))? else {
        return Ok(());
    };

    let is_heavy = run.plan.kubernetes.is_some_and(|it| it.has_loader || it.has_generator);
    let bytes = if is_heavy { BURST_BYTES } else { 200_000 };
    let copying = seconds(bytes as u64) / BANDWIDTH_MIN;
    let bound = run.plan.node_timeout + run.plan.sync_timeout + MARGIN + copying;
    let began = run.world.now();

    faults::with_lasting_faults(run, &outside, &mut dice.split(), || {
        loop {
            // An attempt can take seconds, so only one that begins too late is a failure.
            let demotion = if awaits_demotion(run, began) { DEMOTION } else { Duration::ZERO };
            let is_late = run.world.now() > began.max(end_of_tilt(run)) + demotion + bound;
            let Err(error) = workload::write_everywhere(run, &outside, dice) else {
                return check_stability(run, &outside);
            };
            if is_late {
                let text = format!("without the nodes {outside:?} since {began:.3?}, {error}");
                return run.world.note_violation("liveness", text);
            }
            thread::sleep(millis(300));
        }
    });
    Ok(())
}

/// Whether two primaries have taken the lead from each other since `began`, and only sentinels can end that.
fn awaits_demotion(run: &Run, began: Duration) -> bool {
    if run.plan.topology != Topology::Sentinel || run.lists.lock().has_begun() {
        return false;
    }

    let history = run.world.history();
    let terms = |life: &Life| {
        life.events(is!(Trace::Leading { .. })).filter(|event| event.time > began).count()
    };
    history.lives.iter().filter(|life| terms(life) >= 2).count() >= 2
}

/// Checks that the lasting faults depose no leader of the core, in a group that elects by itself.
fn check_stability(run: &Run, outside: &[NodeId]) {
    let newest_term = || {
        let history = run.world.history();
        let events =
            history.lives.iter().flat_map(|life| life.events.iter().map(move |it| (it, life.node)));
        let terms = events.filter_map(|(event, node)| match event.trace {
            Trace::Leading { term } => Some((term, node)),
            _ => None,
        });
        terms.max()
    };
    if !run.lists.lock().has_begun() {
        return;
    }

    // An election that the faults have interrupted may still raise a term once.
    thread::sleep(SETTLING);
    let Some((term, leader)) = newest_term() else { return };
    let serves =
        run.ask(leader, "INFO replication").is_ok_and(|it| it.contains("sync_state:leader"));
    if !serves || outside.contains(&leader) || run.lists.lock().unlisted == Some(leader) {
        return;
    }

    thread::sleep(2 * SETTLING);
    if newest_term() != Some((term, leader)) {
        let text = format!("node {leader} reaches a quorum in term {term}, but is deposed");
        run.world.note_violation("stability", text);
    }
}

fn end_of_tilt(run: &Run) -> Duration {
    let history = run.world.history();
    let tilts = history.lives.iter().flat_map(|life| life.events(is!(Trace::Tilt)));
    tilts.map(|event| event.time + TILT).max().unwrap_or_default()
}

/// The IDs of the members in a node's INFO.
fn members(info: &str) -> Vec<&str> {
    info.lines().filter_map(|line| line.split_once(":id=")?.1.split(',').next()).collect()
}

/// Chooses the nodes outside the core; `None` if no core exists.
fn choose_outside(run: &Run, dice: &mut Dice) -> Result<Option<Vec<NodeId>>> {
    let plan = &run.plan;
    let began = run.world.now();
    let mut outside = Vec::from_iter(dice.any(&Vec::from_iter(plan.sentinels.clone())));

    // The primaries of a cluster are its electors. Only one of three may fail.
    let spared_shard =
        (plan.topology != Topology::Cluster || plan.shards > 2).then(|| dice.below(plan.shards));

    for shard in 0..plan.shards {
        let reports = groups::reports(run, shard)?;
        if groups::has_lost_majority(&reports)? {
            return Ok(None);
        }
        let Some(newest) = groups::newest(&reports).map(members) else { return Ok(None) };

        // The leader is about to remove a member that the list has dropped, even from the core.
        let unlisted = run.lists.lock().unlisted.and_then(|node| field(&reports[node], "sync_id"));
        if unlisted.is_some_and(|id| newest.contains(&id)) {
            return Ok(None);
        }

        let is_sound = |info: &str| {
            members(info) == newest
                && field(info, "sync_term") != Some("0")
                && field(info, "sync_id").is_some_and(|id| newest.contains(&id))
        };
        let mut sound = reports.iter().filter(|info| is_sound(info)).count();

        let first = dice.below(reports.len());
        for at in (first..reports.len()).chain(0..first) {
            let is_elector =
                field(&reports[at], "role") == Some("master") && spared_shard != Some(shard);
            let left = sound - usize::from(is_sound(&reports[at]));
            if left > plan.sync_replicas && !is_elector {
                sound = left;
                outside.push(shard + at * plan.shards);
            }
        }
    }

    let history = run.world.history();
    let has_happened =
        |event: Filter| history.lives.iter().any(|life| life.emits(event, began..NEVER));
    let has_changed = has_happened(is!(Trace::Leading { .. }));
    ensure!(!has_changed, "a membership has changed while the core was chosen");

    // The winner of a cluster's election becomes an elector, although it has reported as a replica.
    let has_election = plan.topology == Topology::Cluster
        && has_happened(is!(Trace::Voted { .. } | Trace::ReplicaElected { .. }));
    ensure!(!has_election, "the cluster has held an election while the core was chosen");

    // A move waits for its partner, which a new group cannot replace.
    let founds: Filter = is!(Trace::GroupCreated | Trace::GroupFounded { .. });
    let created = history.lives.iter().flat_map(|life| life.events(founds));
    // A founding needs all nodes until the group has served.
    let mut entries = history.journals.entries.iter();
    let has_served =
        plan.peers.is_none() || entries.any(|it| matches!(it.outcome, Outcome::Confirmed { .. }));
    Ok((created.count() == plan.shards && has_served).then_some(outside))
}
