//! Each reply agrees with what the servers had in memory (I1).
//!
//! A confirmed append is at the position that its reply names. A read returns a value that its
//! server had during the call. Two appends at one position are a fork, which `losses` judges.
//! Together that makes the calls on one primary linearizable.

use std::collections::BTreeSet;

use super::Verdict;
use crate::history::{History, Life, Read, Role};
use crate::journals::{EMPTY, EntryId, Outcome};

pub(super) fn check(history: &History, verdict: &mut Verdict) {
    let journals = &history.journals;
    for (id, entry) in journals.entries.iter().enumerate() {
        let life = &history.lives[entry.life];
        let fault = match (entry.outcome, entry.seen) {
            (Outcome::Refused, Some(_)) => "was refused, but is in the journal",
            (Outcome::Confirmed { position, .. }, Some(_)) if position != entry.position => {
                "was confirmed at another position"
            }
            (Outcome::Confirmed { time, .. }, None) if was_watched(life, entry.sent, time) => {
                "was confirmed, but never was in the journal"
            }
            (_, Some(_)) if entry.replicas > 0 && copies(history, id) < entry.replicas => {
                "is on fewer replicas than WAIT has counted"
            }
            _ => continue,
        };
        let text = format!("node {}: {} {fault}", life.node, journals.describe(id));
        verdict.broken("reply", entry.seen.unwrap_or(entry.sent), text);
    }
    for read in &history.reads {
        if let Some(missed) = missed_by(history, read) {
            let node = history.lives[read.life].node;
            let found = journals.describe(read.last);
            let text = format!("node {node} returns {found}, after {}", journals.describe(missed));
            verdict.broken("read", read.span.end, text);
        }
    }
}

/// Whether a server was seen after `to`, and has kept its role and its slots since `from`.
fn was_watched(life: &Life, from: std::time::Duration, to: std::time::Duration) -> bool {
    let Some(first) = life.state_at(from) else { return false };
    let later = life.states.iter().find(|state| state.time > to);
    later.is_some_and(|it| {
        it.role == Role::Primary && it.role == first.role && it.claims == first.claims
    })
}

/// The number of other nodes that have had an entry, or may have died with it unseen.
fn copies(history: &History, id: EntryId) -> usize {
    let entry = &history.journals.entries[id];
    let has_had = |life: &&Life| {
        let mut states = life.states.iter().filter(|state| state.time >= entry.sent);
        (entry.sent..entry.sent + crate::seconds(3)).contains(&life.span.end)
            || states.any(|state| history.journals.holds(state.last[entry.journal], id))
    };
    let mut nodes = BTreeSet::from_iter(history.lives.iter().filter(has_had).map(|it| it.node));
    nodes.remove(&history.lives[entry.life].node);
    nodes.len()
}

/// An entry that the server had throughout a read, and that the read has not returned.
fn missed_by(history: &History, read: &Read) -> Option<EntryId> {
    let journals = &history.journals;
    let life = &history.lives[read.life];
    let had = life.state_at(read.span.start)?.last[read.journal];
    let is_known = read.last == EMPTY || journals.entries[read.last].seen.is_some();
    if !is_known || journals.holds(read.last, had) {
        return None;
    }
    // A change is seen a little late, so the first state after the read counts too.
    let end = life.states.iter().position(|state| state.time > read.span.end)?;
    let mut during = life.states[..=end].iter().filter(|state| state.time > read.span.start);
    during.all(|state| journals.holds(state.last[read.journal], had)).then_some(had)
}
