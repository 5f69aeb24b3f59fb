//! Every lost write is explained by a row of `docs/loss.md`.
//!
//! A write is lost when a journal goes on without it, so that the tree of entries **forks**. That
//! needs a server which begins to lead with exactly the entries before the fork. Such a beginning
//! is an **excuse** if a row allows it to lose something. One excuse explains one fork.

use std::collections::BTreeMap;
use std::time::Duration;

use ochre_base::trace::Trace;

use super::Verdict;
use crate::history::{Cause, History, Life, LifeId, Role, State, before, is};
use crate::journals::{EMPTY, EntryId, JOURNALS};
use crate::seconds;

/// The time after a fault in which it may still cause a failover.
const AFTERMATH: Duration = seconds(45);

/// An event that may explain lost writes: a server has become the primary for a journal.
struct Excuse {
    journal: usize,
    last: EntryId,
    time: Duration,
    row: &'static str,
}

pub(super) fn check(history: &History, verdict: &mut Verdict) {
    let mut excuses = Vec::new();
    for life in 0..history.lives.len() {
        collect_excuses(history, life, &mut excuses);
    }
    let journals = &history.journals;
    let mut seen = Vec::new();
    for (id, entry) in journals.entries.iter().enumerate() {
        seen.extend(entry.seen.map(|time| (time, id)));
    }
    seen.sort_unstable();
    let mut successors = BTreeMap::new();
    for (time, id) in seen {
        let entry = &journals.entries[id];
        let Some(lost) = successors.insert((entry.journal, entry.parent), id) else { continue };
        let fits = |it: &Excuse| it.journal == entry.journal && it.last == entry.parent;
        if let Some(at) = excuses.iter().position(|it| fits(it) && it.time <= time) {
            verdict.losses.insert(excuses.swap_remove(at).row);
            continue;
        }
        let text = format!(
            "node {} goes on without {}, which node {} has written. No row explains that",
            history.lives[entry.life].node,
            journals.describe(lost),
            history.lives[journals.entries[lost].life].node,
        );
        verdict.broken("loss", time, text);
    }
}

fn collect_excuses(history: &History, id: LifeId, excuses: &mut Vec<Excuse>) {
    let life = &history.lives[id];
    let mut previous: Option<&State> = None;
    for state in &life.states {
        let earlier = previous.replace(state);
        if state.role != Role::Primary || earlier.is_some_and(|it| it.role == Role::Primary) {
            continue;
        }
        let row = match earlier {
            // The rules `durability` and `protection` limit what that may cost.
            None => history.life_before(life).map(|_| "a primary restarts with less data"),
            Some(_) => row_of_promotion(history, life, state.time),
        };
        let Some(row) = row else { continue };
        // A cluster node may be promoted a moment before it shows its slots.
        let soon = life.state_at(state.time + seconds(1)).unwrap_or(state);
        for journal in 0..JOURNALS {
            let mut last = state.last[journal];
            // The server may have taken writes before it was seen in its new role.
            loop {
                let entry = &history.journals.entries[last];
                if entry.life != id || entry.seen != Some(state.time) {
                    break;
                }
                last = entry.parent;
            }
            if last != EMPTY || state.claims[journal] || soon.claims[journal] {
                excuses.push(Excuse { journal, last, time: state.time, row });
            }
        }
    }
}

/// The row of `docs/loss.md` that allows a promotion to lose writes, if any does.
fn row_of_promotion(history: &History, life: &Life, time: Duration) -> Option<&'static str> {
    let around = |length| time.saturating_sub(length)..time + seconds(1);
    let is_planned = life.emits(is!(Trace::FailoverTargetCaughtUp), before(time, seconds(1)))
        || life.emits(is!(Trace::PromotedByFailover), around(seconds(1)));

    // Without a FIN, a replica learns of the restart only after `repl-timeout`.
    if !is_planned && life.emits(is!(Trace::ReplicaKeepsData), around(AFTERMATH)) {
        return Some("a primary restarts with less data");
    }

    // A planned failover can go wrong only by a fault at that time.
    let span = around(if is_planned { seconds(10) } else { AFTERMATH });
    history.troubles_in(span).find_map(|trouble| match trouble.cause {
        Cause::Forced => Some("a replica is forced to take over"),
        Cause::Down | Cause::FailingDisk => Some("the primary dies, and a replica takes over"),
        Cause::Stopped | Cause::CutOff | Cause::SlowDisk => {
            Some("the primary is cut off, and a replica takes over")
        }
        Cause::WrongClock | Cause::Operator | Cause::Flooded => None,
    })
}
