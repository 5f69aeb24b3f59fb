//! With `group-peers`, a second group is founded only for a reason that the documentation names.

use std::collections::BTreeSet;
use std::time::Duration;

use ochre_base::trace::Trace;

use super::Verdict;
use crate::history::{Cause, History, Life, is};
use crate::journals::Outcome;
use crate::operator::Order;
use crate::plan::{Persistence, Plan};

/// The times at which groups were founded, in order. Writes of earlier groups may be lost there.
pub(super) fn times(history: &History) -> Vec<Duration> {
    let events = history.lives.iter().flat_map(|life| life.events(is!(Trace::GroupFounded { .. })));
    Vec::from_iter(BTreeSet::from_iter(events.map(|event| event.time)))
}

pub(super) fn check(plan: &Plan, history: &History, verdict: &mut Verdict) {
    let confirmed = history.journals.entries.iter().filter_map(|entry| match entry.outcome {
        Outcome::Confirmed { time, .. } => Some(time),
        _ => None,
    });
    let Some(first_write) = confirmed.min() else { return };

    for life in &history.lives {
        for event in life.events.iter().filter(|event| event.time > first_write) {
            let Trace::GroupFounded { cause } = event.trace else { continue };
            let count = |has_lost: &dyn Fn(&Life) -> bool| {
                let lives = history.lives.iter().filter(|it| it.span.start < event.time);
                BTreeSet::from_iter(lives.filter(|it| has_lost(it)).map(|it| it.node)).len()
            };

            let is_excused = if cause == "first-start" {
                // A node that has just entered the list may never have had the data.
                let has_spare = plan.peers.is_some_and(|it| it.has_spare);
                let emptied = count(&|life| may_have_lost_files(plan, history, life));
                emptied + usize::from(has_spare) > 2 * plan.sync_replicas
            } else {
                // In the middle of a replacement, K members are half of the group.
                count(&|life| has_lost_id(history, life)) >= plan.sync_replicas
            };
            if !is_excused {
                let text =
                    format!("node {} founds a second group ({cause}) without need", life.node);
                verdict.broken("founding", event.time, text);
            }
            verdict.losses.insert("a majority of a group has lost its data");
        }
    }
}

/// Whether a process may have started without the data that its node has acknowledged.
fn may_have_lost_files(plan: &Plan, history: &History, life: &Life) -> bool {
    let is_durable =
        plan.servers.get(life.node).is_none_or(|it| it.persistence == Persistence::Always)
            && !plan.orders.contains(&Order::SwitchAof)
            && !history.suffers(life.node, &[Cause::FailingDisk], Duration::ZERO..life.span.start);
    history.life_before(life).is_some_and(|earlier| earlier.lost_files || !is_durable)
}

fn has_lost_id(history: &History, life: &Life) -> bool {
    let has = |event| life.events(event).next().is_some();
    has(is!(Trace::IdRenewed))
        || (history.life_before(life).is_some()
            && has(is!(Trace::GroupNodeStarted { keeps_id: false, .. })))
}
