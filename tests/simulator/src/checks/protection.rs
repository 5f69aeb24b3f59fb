//! Restart protection keeps its promises, and does no harm (I18).

use std::time::Duration;

use ochre_base::trace::Trace;

use super::Verdict;
use crate::history::{Cause, History, Life, Role, State, before, is};
use crate::journals::Outcome;
use crate::plan::{Plan, Topology};
use crate::seconds;

pub(super) fn check(plan: &Plan, history: &History, verdict: &mut Verdict) {
    for life in history.lives.iter().filter(|life| !life.states.is_empty()) {
        for event in life.events(is!(Trace::ReplicaKeepsData)) {
            check_hold(history, life, event.time, verdict);
        }
        if let Some(event) = life.events(is!(Trace::PrimaryYields)).next() {
            check_progress(plan, history, life, event.time, verdict);
            check_successor(history, life, event.time, verdict);
        }
        if plan.servers[life.node].is_protected && !plan.servers[life.node].is_misconfigured {
            for event in life.events(is!(Trace::FullSyncFinished)) {
                check_replacement(plan, history, life, event.time, verdict);
            }
        }
    }
}

/// The process that a replica tries to replicate.
fn primary_of<'a>(history: &'a History, replica: &Life, time: Duration) -> Option<&'a Life> {
    let asked = replica
        .events(is!(Trace::ConnectingToPrimary { .. }))
        .rfind(|event| event.time <= time)?
        .time;
    let primary = history.life_at(replica.primary_at(time)?, time)?;
    // Otherwise either of two processes may have answered.
    (primary.span.start < asked).then_some(primary)
}

/// The journals of `data` whose slots `owner` claims.
fn claimed_part(data: &State, owner: &State) -> State {
    let mut part = data.clone();
    for (journal, last) in part.last.iter_mut().enumerate() {
        if !owner.claims[journal] {
            *last = crate::journals::EMPTY;
        }
    }
    part
}

/// The data with which a primary has started, without the keys of other shards, which it deletes.
fn loaded_data(primary: &Life, time: Duration) -> Option<State> {
    Some(claimed_part(primary.states.first()?, primary.state_at(time)?))
}

/// Checks that a replica waits for a failover only if it is ahead of its primary, and that the
/// primary then refuses writes.
fn check_hold(history: &History, replica: &Life, time: Duration, verdict: &mut Verdict) {
    let Some(primary) = primary_of(history, replica, time) else { return };
    let Some((own, theirs)) = replica.state_at(time).zip(loaded_data(primary, time)) else {
        return;
    };
    // The commands after the last checksum count as writes since the start.
    if primary.events(is!(Trace::AofTailUnchecked)).next().is_some() {
        return;
    }
    let journals = &history.journals;
    let node = replica.node;
    if let Some(entry) =
        history.missing(own, &theirs).filter(|it| journals.entries[*it].sent < primary.span.start)
    {
        let text = format!("node {node} keeps its data, but lacks {}", journals.describe(entry));
        verdict.broken("hold", time, text);
    }
    if history.suffers(node, &[Cause::Stopped, Cause::CutOff], before(time, seconds(1))) {
        return;
    }
    for (id, entry) in journals.entries.iter().enumerate() {
        if let Outcome::Confirmed { time: confirmed, .. } = entry.outcome
            && std::ptr::eq(&history.lives[entry.life], primary)
            && time < entry.sent
            && confirmed < time + seconds(1)
            // It may have stepped down and been promoted again.
            && !primary.emits(is!(Trace::ConnectingToPrimary { .. }), time..confirmed)
        {
            let entry = journals.describe(id);
            let text =
                format!("node {} confirms {entry} while node {node} keeps its data", primary.node);
            verdict.broken("hold", confirmed, text);
        }
    }
}

/// Checks that a primary that steps down at `time` has a successor soon after the faults have ended.
fn check_progress(
    plan: &Plan,
    history: &History,
    primary: &Life,
    time: Duration,
    verdict: &mut Verdict,
) {
    let due = match plan.topology {
        Topology::Cluster => due_in_cluster(history, time),
        _ => due_with_sentinels(history, time),
    };
    let Some(due) = due else { return };
    let is_waiting = |life: &Life| {
        life.emits(is!(Trace::ReplicaKeepsData), time..time + seconds(1))
            && life.primary_at(due) == Some(primary.node)
            && life.emits(is!(Trace::ConnectingToPrimary { .. }), before(due, seconds(2)))
    };
    if history.lives.iter().any(is_waiting) {
        verdict.broken(
            "protection",
            due,
            format!("node {} still waits for a failover", primary.node),
        );
    }
}

/// The end of the first eight seconds without a fault after `time`; `None` if they begin too late.
fn due_in_cluster(history: &History, time: Duration) -> Option<Duration> {
    let mut calm = time;
    while calm < time + seconds(30) {
        let due = calm + seconds(8);
        match history.troubles_in(calm..due).find(|it| it.span.end > calm) {
            Some(trouble) => calm = trouble.span.end,
            None => return Some(due),
        }
    }
    None
}

/// The time by which sentinels must have acted; `None` if a fault may have spoiled their attempt.
/// They then wait for twice the failover timeout, or for 30 s after a stall.
fn due_with_sentinels(history: &History, time: Duration) -> Option<Duration> {
    let calm = time + seconds(2);
    let due = time + seconds(28);
    let is_calm = history.troubles_in(calm..due).next().is_none()
        && history.troubles_in(time..due).all(|it| it.span.start < time)
        && !history
            .lives
            .iter()
            .any(|life| life.emits(is!(Trace::Tilt), before(calm, seconds(32))));
    is_calm.then_some(due)
}

/// Checks that the successor of a healthy primary that steps down at `time` has no less data than
/// that primary had loaded.
fn check_successor(history: &History, primary: &Life, time: Duration, verdict: &mut Verdict) {
    let Some(loaded) = &loaded_data(primary, time) else { return };
    for life in &history.lives {
        for [old, new] in life.states.array_windows() {
            let is_promotion = old.role == Role::Replica
                && new.role == Role::Primary
                && (time..time + seconds(30)).contains(&new.time)
                && life.primary_at(new.time) == Some(primary.node);
            if !is_promotion {
                continue;
            }
            // After a long absence, it would have been replaced anyway.
            let span = before(new.time, seconds(40));
            let is_sound = history.silence([primary.node; 2], span.clone()) < crate::millis(1500)
                && !history.suffers(primary.node, &[Cause::FailingDisk], span.clone())
                && !history.suffers(primary.node, &[Cause::CutOff], primary.span.start..new.time)
                && !history.troubles_in(span.clone()).any(|it| it.cause == Cause::Forced)
                && history
                    .blocks
                    .iter()
                    .all(|it| it.span.end < span.start || [it.from, it.to].contains(&life.node));
            let is_old = |it: &usize| history.journals.entries[*it].sent < primary.span.start;
            if let Some(entry) = history.missing(new, loaded).filter(|it| is_sound && is_old(it)) {
                let lost = history.journals.describe(entry);
                let text = format!(
                    "node {} gives way to node {}, which lacks {lost}",
                    primary.node, life.node
                );
                verdict.broken("protection", new.time, text);
            }
        }
    }
}

/// Checks that the full synchronization that ended at `time` dropped no data without a copy. It
/// must drop nothing at all if a failover could have saved the data.
fn check_replacement(
    plan: &Plan,
    history: &History,
    life: &Life,
    time: Duration,
    verdict: &mut Verdict,
) {
    let Some(began) = life.events(is!(Trace::FullSyncStarted)).rfind(|event| event.time <= time)
    else {
        return;
    };
    let Some((old, new)) = life.state_at(began.time).zip(life.state_at(time)) else { return };
    let Some(primary) = primary_of(history, life, time) else { return };
    // In a cluster, a replica that leaves its shard leaves its journals there.
    let synced = life.events(is!(Trace::FullSyncFinished)).rfind(|event| event.time < began.time);
    let since = synced.map_or(life.span.start, |event| event.time);
    let moves =
        life.events(is!(Trace::PrimaryAssigned)).filter(|it| (since..time).contains(&it.time));
    if moves.count() > 1 {
        // It may have left the shard and come back.
        return;
    }
    let Some(theirs) = primary.state_at(time) else { return };
    if new.role == Role::Loading {
        return;
    }
    let old = claimed_part(old, theirs);
    let Some(entry) = history.missing(new, &old) else { return };
    let lost = history.journals.describe(entry);
    let node = life.node;
    let has_copy = life
        .emits(is!(Trace::SafetyCopySaved), old.time.saturating_sub(seconds(60))..time)
        || history.suffers(node, &[Cause::FailingDisk], old.time..time);
    if !has_copy {
        verdict.broken("copy", time, format!("node {node} drops {lost} without a copy"));
    }
    if could_fail_over(plan, history, life, primary, time) {
        let text = format!("node {} has restarted, and wipes {lost} on node {node}", primary.node);
        verdict.broken("protection", time, text);
    }
}

/// Whether a failover was possible: the primary has kept its role since its restart, and restarts
/// of primaries were the only faults.
fn could_fail_over(
    plan: &Plan,
    history: &History,
    replica: &Life,
    primary: &Life,
    time: Duration,
) -> bool {
    let has_electors = matches!(plan.topology, Topology::Sentinel | Topology::Cluster);
    let is_leading = |state: &State| state.time > time || state.role == Role::Primary;
    let Some(earlier) = history.life_before(primary) else { return false };
    let mut troubles = history.troubles_in(Duration::ZERO..time);
    let is_first_restart = |node| {
        history.lives.iter().filter(|it| it.node == node && it.span.end <= time).count() <= 1
    };
    // A sentinel whose clock has stepped holds no election for 30 s.
    let has_tilted =
        history.lives.iter().any(|life| life.emits(is!(Trace::Tilt), before(time, seconds(62))));
    // Large values can outweigh a few entries, but not many.
    let entries = |state: &State| -> usize {
        state.last.iter().map(|last| history.journals.entries[*last].position).sum()
    };
    let most_entries = replica.states.iter().filter(|it| it.time <= time).map(entries).max();
    let loaded_entries = primary.states.first().map_or(0, entries);
    let is_outweighed = primary.emits(is!(Trace::PrimaryStays), Duration::ZERO..time)
        && most_entries < Some(loaded_entries + 60);
    has_electors
        && !has_tilted
        && !is_outweighed
        && plan.servers[primary.node].is_protected
        && primary.states.iter().chain(&earlier.states).all(is_leading)
        && replica.span.start < earlier.span.end
        && troubles.all(|it| {
            it.cause == Cause::WrongClock
                || it.cause == Cause::Down && it.node < plan.shards && is_first_restart(it.node)
        })
}
