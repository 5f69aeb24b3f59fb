//! With `min-sync-replicas`, all that primaries have told their clients is linearizable (I28), and a
//! node gives up its ID only for a reason.
//!
//! An entry's number names the whole journal up to it. So the calls on a journal are linearizable if
//! their entries lie on one line, and no call returns less than one that had ended before it began.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use ochre_base::trace::Trace;
use ochre_os::simulation::Exit;
use ochre_replication::group::Slots;

use super::{Verdict, foundings};
use crate::history::{Cause, History, LifeId, NEVER, is};
use crate::journals::{EMPTY, EntryId, JOURNALS, Outcome};
use crate::operator::Order;
use crate::plan::{Persistence, Plan};

/// A call that a primary has answered.
struct Call {
    life: LifeId,
    span: Range<Duration>,
    /// The journal's last entry after the call.
    last: EntryId,
}

/// The time at which a majority of a group has lost its data, or [`NEVER`].
pub(crate) fn end_of_promise(plan: &Plan, history: &History) -> Duration {
    let reset = history.group_reset.unwrap_or(NEVER);
    reset.min(total_loss(plan, history)).min(loss_by_damage(plan, history))
}

pub(super) fn check(plan: &Plan, history: &History, verdict: &mut Verdict) {
    let end = end_of_promise(plan, history);
    if end < NEVER {
        verdict.losses.insert("a majority of a group has lost its data");
    } else if has_blackout(plan, history) {
        verdict.reached.insert("a group survives a power cut on all nodes");
    }

    // Each founded group has a history of its own. A call that an earlier group answers would not fit it.
    let bounds = [vec![Duration::ZERO], foundings::times(history), vec![NEVER]].concat();
    for (from, to) in bounds.iter().zip(&bounds[1..]) {
        for journal in 0..JOURNALS {
            check_order(history, calls(history, journal, *from..end.min(*to)), verdict);
        }
    }

    // The terms of a new group may begin at 1 again.
    let later_foundings = usize::from(plan.sentinels.is_empty()) + 1;
    let end = end.min(bounds.get(later_foundings).copied().unwrap_or(NEVER));
    check_terms(plan, history, end, verdict);
    check_ids(plan, history, end, verdict);
    check_moves(plan, history, end, verdict);
}

/// Whether all servers have lost their power within a tenth of a second.
fn has_blackout(plan: &Plan, history: &History) -> bool {
    let cuts = || history.lives.iter().filter(|life| life.lost_power);
    cuts().any(|first| {
        let span = first.span.end..first.span.end.saturating_add(crate::millis(100));
        let is_cut = |node| cuts().any(|it| it.node == node && span.contains(&it.span.end));
        plan.server_nodes().all(is_cut)
    })
}

/// The time at which a whole group's worth of nodes has restarted without a membership.
fn total_loss(plan: &Plan, history: &History) -> Duration {
    let mut emptied = vec![BTreeSet::new(); plan.shards];
    for life in history.lives.iter().filter(|life| history.life_before(life).is_some()) {
        let nodes = &mut emptied[life.node % plan.shards];
        nodes.extend(
            life.events(is!(Trace::GroupNodeStarted { has_position: false, .. }))
                .map(|_| life.node),
        );
        let bootstraps = history
            .lives
            .iter()
            .any(|it| it.emits(is!(Trace::GroupCreated), life.span.start..NEVER));
        if nodes.len() > 2 * plan.sync_replicas && bootstraps {
            return life.span.start;
        }
    }
    NEVER
}

/// The time from which a damaged file may cost writes: no sound copy is left, or none has answered an
/// election in time.
fn loss_by_damage(plan: &Plan, history: &History) -> Duration {
    let mut end = NEVER;
    for &(damaged, since) in &history.damages {
        let mut unsound = BTreeSet::new();
        let lives = history.lives.iter().filter(|life| life.node < plan.servers.len());
        for life in lives.filter(|life| life.node % plan.shards == damaged % plan.shards) {
            let waits = life.events(is!(Trace::UncleanWaitExpired)).map(|event| event.time);
            end = waits.filter(|time| *time >= since).fold(end, Duration::min);

            let Some(earlier) = history.life_before(life) else { continue };
            let has_new_id =
                life.emits(is!(Trace::GroupNodeStarted { keeps_id: false, .. }), life.span.clone());
            if earlier.lost_files || has_new_id {
                unsound.insert(life.node);
            }
            if unsound.len() > plan.sync_replicas {
                end = end.min(life.span.start.max(since));
            }
        }
    }
    end
}

/// The answered calls on a journal within `span`.
fn calls(history: &History, journal: usize, span: Range<Duration>) -> Vec<Call> {
    let entries = &history.journals.entries;
    let mut calls = Vec::new();
    for (id, entry) in entries.iter().enumerate().filter(|(_, it)| it.journal == journal) {
        if let Outcome::Confirmed { time, .. } = entry.outcome {
            calls.push(Call { life: entry.life, span: entry.sent..time, last: id });
        }
    }
    for read in history.reads.iter().filter(|read| read.journal == journal) {
        calls.push(Call { life: read.life, span: read.span.clone(), last: read.last });
    }
    calls.retain(|it| span.start <= it.span.start && it.span.end < span.end);
    calls.retain(|it| it.last == EMPTY || entries[it.last].seen.is_some());
    calls
}

fn check_order(history: &History, mut calls: Vec<Call>, verdict: &mut Verdict) {
    let journals = &history.journals;
    calls.sort_by_key(|call| call.span.end);
    // For each call so far, the longest journal that anyone had been told of at its end.
    let mut longest: Vec<EntryId> = Vec::new();
    for call in &calls {
        let ended = calls.partition_point(|other| other.span.end < call.span.start);
        let known = longest[..ended].last().copied().unwrap_or(EMPTY);
        let newest = longest.last().copied().unwrap_or(EMPTY);
        let extends = journals.holds(call.last, newest);
        let is_on_line = extends || journals.holds(newest, call.last);
        if !is_on_line || !journals.holds(call.last, known) {
            let text = format!(
                "node {} answers with {}, which lacks {}",
                history.lives[call.life].node,
                journals.describe(call.last),
                journals.describe(if is_on_line { known } else { newest }),
            );
            return verdict.broken("linearizable", call.span.end, text);
        }
        longest.push(if extends { call.last } else { newest });
    }
}

/// Checks that a group takes slots, or gives them up, only if a majority of another group has the move.
fn check_moves(plan: &Plan, history: &History, end: Duration, verdict: &mut Verdict) {
    for life in &history.lives {
        for event in life.events.iter().filter(|it| it.time < end) {
            let (migration, is_given) = match &event.trace {
                Trace::SlotsTaken { migration } => (migration, false),
                Trace::SlotsGiven { migration } => (migration, true),
                _ => continue,
            };
            let Some(all) = history.slots.get(&event.time) else { continue };
            let Some(own) = &all[life.node] else { continue };
            // The target may forget the move as soon as the source has given the slots up.
            let has_move = |slots: &Slots| {
                slots.moves.iter().any(|open| open.name == *migration)
                    || (is_given && slots.owned.intersects(&own.given))
            };
            let may_have_majority = |shard: usize| {
                let nodes = all.iter().skip(shard).step_by(plan.shards);
                nodes.filter(|slots| slots.as_deref().is_none_or(has_move)).count()
                    > plan.sync_replicas
            };
            let mut others = (0..plan.shards).filter(|shard| *shard != life.node % plan.shards);
            if !others.any(may_have_majority) {
                let text = format!("node {} relies on an entry that no majority has", life.node);
                verdict.broken("move", event.time, text);
            }
        }
    }
}

/// Checks that only one process leads each term.
fn check_terms(plan: &Plan, history: &History, end: Duration, verdict: &mut Verdict) {
    let mut leaders = BTreeMap::new();
    for (id, life) in history.lives.iter().enumerate() {
        for event in life.events.iter().filter(|event| event.time < end) {
            let Trace::Leading { term } = event.trace else { continue };
            if *leaders.entry((life.node % plan.shards, term)).or_insert(id) != id {
                let text = format!("node {} leads a term that has had a leader", life.node);
                verdict.broken("term", event.time, text);
            }
        }
    }
}

/// Checks that a node keeps its ID where `docs/loss.md` says so. Otherwise a lost majority could
/// excuse any fault.
fn check_ids(plan: &Plan, history: &History, end: Duration, verdict: &mut Verdict) {
    for life in history.lives.iter().filter(|life| life.node < plan.servers.len()) {
        let node = life.node;
        let Some(event) = life
            .events(is!(Trace::IdRenewed | Trace::GroupNodeStarted { keeps_id: false, .. }))
            .rfind(|event| event.time < end)
        else {
            continue;
        };
        if history.suffers(node, &[Cause::FailingDisk], Duration::ZERO..event.time)
            || history.is_damaged(node, event.time)
        {
            continue;
        }
        let is_needless = match history.life_before(life) {
            _ if event.trace == Trace::IdRenewed => true,
            Some(earlier) if !earlier.lost_files && !plan.orders.contains(&Order::SwitchAof) => {
                let has_id = earlier
                    .events(is!(Trace::GroupNodeStarted { keeps_id: true, .. }))
                    .next()
                    .is_some()
                    || history.life_before(earlier).is_none();
                let has_loaded = earlier.events(is!(Trace::ShutdownDuringLoad)).next().is_none();
                let keeps_it = match plan.servers[node].persistence {
                    Persistence::Nothing => false,
                    Persistence::Always => true,
                    _ => earlier.exit == Some(Exit::Code(0)),
                };
                has_id && has_loaded && keeps_it
            }
            _ => false,
        };
        if is_needless {
            verdict.broken(
                "identity",
                event.time,
                format!("node {node} gives up its ID without need"),
            );
        }
    }
}
