//! The operator's work on synchronous groups. The nodes of a shard never change.

use anyhow::{Context, Result, ensure};
use ochre_base::trace::Trace;
use ochre_os::thread;

use super::tell;
use crate::client::field;
use crate::history::before;
use crate::plan::Topology;
use crate::run::Run;
use crate::seconds;

/// The section `replication` of INFO, for each node of a shard.
pub(crate) fn reports(run: &Run, shard: usize) -> Result<Vec<String>> {
    let nodes = run.plan.server_nodes().filter(|node| node % run.plan.shards == shard);
    nodes.map(|node| run.ask(node, "INFO replication")).collect()
}

/// Checks that each group has a leader, all its members, and no open move.
pub(crate) fn check_whole(run: &Run) -> Result<()> {
    for shard in 0..run.plan.shards {
        let reports = reports(run, shard)?;
        let primary = reports.iter().find(|info| field(info, "role") == Some("master"));
        let info = primary.with_context(|| format!("shard {shard} has no primary"))?;
        let is_whole = field(info, "sync_state") == Some("leader")
            && info.matches("state=up").count() > 2 * run.plan.sync_replicas
            && (field(info, "sync_open_moves") == Some("0")
                || run.world.history().group_reset.is_some());
        let state = Vec::from_iter(info.lines().filter(|line| line.starts_with("sync_")));
        ensure!(is_whole, "the group of shard {shard} is not whole: {state:?}");
    }
    Ok(())
}

fn number(info: &str, name: &str) -> Option<u64> {
    field(info, name)?.parse().ok()
}

fn in_group(reports: &[String]) -> impl Iterator<Item = &str> {
    reports.iter().map(String::as_str).filter(|info| field(info, "sync_group") != Some(""))
}

/// The report of the node with the highest position.
pub(crate) fn newest(reports: &[String]) -> Option<&str> {
    in_group(reports).max_by_key(|info| position(info))
}

/// The term and the offset in a node's report.
pub(super) fn position(info: &str) -> [Option<u64>; 2] {
    [number(info, "sync_term"), number(info, "sync_offset")]
}

/// Whether a shard can never serve again: most members of its newest membership have lost their IDs, or
/// its nodes belong to two groups.
pub(crate) fn has_lost_majority(reports: &[String]) -> Result<bool> {
    let mut ids = Vec::new();
    for info in reports {
        let is_loading =
            field(info, "master_sync_in_progress") == Some("1") || info.contains("catching-up");
        ensure!(!is_loading, "a node is synchronizing");
        ids.push(field(info, "sync_id").context("a node is loading")?);
    }
    let Some(newest) = newest(reports) else { return Ok(false) };
    let alive = ids.iter().filter(|id| newest.contains(&format!(":id={id}"))).count();
    let is_split =
        in_group(reports).any(|info| field(info, "sync_group") != field(newest, "sync_group"));
    Ok(is_split || Some(2 * alive as u64) <= number(newest, "sync_members"))
}

/// Whether a node has just reported that a move waits for a group which no node has any more.
fn has_lost_partner(run: &Run) -> Result<bool> {
    let span = before(run.world.now(), seconds(30));
    let mut awaited = Vec::new();
    for event in run.world.history().lives.iter().flat_map(|life| &life.events) {
        if let Trace::MigrationStalled { group } = &event.trace
            && span.contains(&event.time)
        {
            awaited.push(format!("sync_group:{group}"));
        }
    }
    if awaited.is_empty() {
        return Ok(false);
    }
    let all = (0..run.plan.shards).map(|shard| reports(run, shard)).collect::<Result<Vec<_>>>()?;
    let all = all.concat();
    let waits = all.iter().any(|info| field(info, "sync_open_moves").is_some_and(|it| it != "0"));
    Ok(waits && awaited.iter().any(|group| all.iter().all(|info| !info.contains(group))))
}

/// Starts all groups anew if one has lost its majority, by switching the mode off and on.
pub(super) fn repair(run: &Run) -> Result<()> {
    for shard in 0..run.plan.shards {
        let reports = reports(run, shard)?;
        if has_lost_majority(&reports)? || has_lost_partner(run)? {
            run.world.history().group_reset.get_or_insert(run.world.now());
            promote_newest(run, &reports)?;
            set_everywhere(run, 0)?;
            run.retry(seconds(1), || {
                super::repair_topology(run)?;
                crate::checks::agreement::check_topology(run)
            })?;
            thread::sleep(seconds(1));
            return set_everywhere(run, run.plan.sync_replicas);
        }
    }
    Ok(())
}

/// Makes the node with the highest position the primary if there is none, as `--restart-group` does.
/// Sentinels cannot do that, because a member whose mode is off reports the priority 0.
fn promote_newest(run: &Run, reports: &[String]) -> Result<()> {
    let has_primary = reports.iter().any(|info| field(info, "role") == Some("master"));
    if run.plan.topology != Topology::Sentinel || has_primary {
        return Ok(());
    }

    let node = reports.iter().position(|info| Some(info.as_str()) == newest(reports));
    super::lead(run, node.unwrap_or(0))
}

fn set_everywhere(run: &Run, replicas: usize) -> Result<()> {
    let command = format!("CONFIG SET min-sync-replicas {replicas}");
    run.plan.server_nodes().try_for_each(|node| run.retry(seconds(1), || tell(run, node, &command)))
}
