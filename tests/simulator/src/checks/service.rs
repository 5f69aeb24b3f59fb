//! Load alone costs a group nothing: no client is disconnected, and no member synchronizes in full.

use std::time::Duration;

use ochre_base::trace::Trace;

use super::{Verdict, foundings};
use crate::history::{Cause, History, before, is};
use crate::kubernetes::{BANDWIDTH_MIN, Kubernetes};
use crate::operator::Order;
use crate::plan::Plan;
use crate::seconds;
use crate::world::node_at;

/// The time after a fault in which it may still have effects.
const AFTERMATH: Duration = seconds(45);

pub(super) fn check(plan: &Plan, kubernetes: Kubernetes, history: &History, verdict: &mut Verdict) {
    // With `always`, a member acknowledges nothing while it writes its first AOF.
    if plan.orders.contains(&Order::SwitchAof) || history.group_reset.is_some() {
        return;
    }

    // Some runs start their clients before the founding. A rival founder that steps back may close them.
    let founded = foundings::times(history).first().copied().filter(|_| plan.sentinels.is_empty());
    let since = founded.unwrap_or_default();

    for &(node, time) in history.disconnections.iter().filter(|(_, time)| *time >= since) {
        if history.troubles_in(before(time + seconds(1), AFTERMATH)).next().is_none() {
            verdict.broken(
                "disconnect",
                time,
                format!("node {node} drops a client without a fault"),
            );
        }
    }

    // No log is kept for a learner.
    if plan.servers.len() > plan.shards * (2 * plan.sync_replicas + 1) {
        return;
    }
    for life in &history.lives {
        for event in &life.events {
            let Trace::BacklogMissed { host, bytes } = &event.trace else { continue };
            let Some(replica) = node_at(host) else { continue };

            let troubles = history.troubles_in(Duration::ZERO..event.time);
            let mut troubles =
                troubles.filter(|it| ![Cause::Operator, Cause::Forced].contains(&it.cause));
            let has_excuse = troubles.any(|it| [replica, life.node].contains(&it.node));
            // A snapshot brings no log with it, and a slow link takes a while to get past its offset.
            let catch_up = seconds(2) + seconds(*bytes) / BANDWIDTH_MIN;
            let has_new_log =
                life.emits(is!(Trace::FullSyncFinished), before(event.time, catch_up));
            if *bytes < kubernetes.replica_limit / 2 && !has_excuse && !has_new_log {
                let text = format!("node {} lacks {bytes} bytes for node {replica}", life.node);
                verdict.broken("full-sync", event.time, text);
            }
        }
    }
}
