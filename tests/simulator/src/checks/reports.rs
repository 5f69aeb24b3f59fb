//! A cluster node counts only the failure reports of nodes that it has recently heard from.
//!
//! The logs do not show when a report expires, so this check asks the running nodes.

use std::sync::atomic::Ordering;

use anyhow::Result;
use ochre_os::thread;

use crate::history::{Cause, before};
use crate::operator::cluster;
use crate::plan::Topology;
use crate::run::Run;
use crate::seconds;
use crate::world::NodeId;

/// Checks all nodes each second, until the run is no longer busy.
pub(crate) fn watch(run: &Run) {
    while run.plan.topology == Topology::Cluster && run.is_busy.load(Ordering::Relaxed) {
        thread::sleep(seconds(1));
        for node in run.plan.server_nodes() {
            if let Err(error) = check(run, node) {
                run.world.note(format!("reports cannot be counted: {}", error.root_cause()));
            }
        }
    }
}

fn check(run: &Run, node: NodeId) -> Result<()> {
    let span = before(run.world.now(), 2 * run.plan.node_timeout + seconds(1));
    let is_heard = |other: &NodeId| {
        let history = run.world.history();
        let until = span.start..run.world.now();
        // A stopped process finds old packets when it goes on.
        history.suffers(node, &[Cause::Stopped, Cause::SlowDisk], until.clone())
            || !history.is_blocked(*other, node, until)
    };
    let count_heard = || run.plan.server_nodes().filter(|it| *it != node).filter(is_heard).count();
    if count_heard() >= run.plan.shards {
        return Ok(());
    }
    for suspect in cluster::view(run, node)? {
        let question = format!("CLUSTER COUNT-FAILURE-REPORTS {}", suspect.id);
        let reports: usize = run.ask(node, &question)?.parse()?;
        if reports > count_heard() {
            let text = format!("node {node} counts an old report on node {}", suspect.node);
            run.world.note_violation("suspicion", text);
        }
    }
    Ok(())
}
