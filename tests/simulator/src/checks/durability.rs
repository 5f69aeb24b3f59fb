//! A server that restarts has all that the table "One server" in `docs/loss.md` promises (I11, I24).

use std::time::Duration;

use ochre_base::trace::Trace;
use ochre_os::simulation::Exit;

use super::Verdict;
use crate::history::{Cause, Filter, History, Life, Role, before, is};
use crate::journals::{EMPTY, EntryId, Outcome};
use crate::plan::{Persistence, Plan};
use crate::seconds;

/// The age from which a write must be on a healthy disk under `everysec`.
const SYNCED_AFTER: Duration = seconds(3);

/// An entry that must be in the files, if the server has kept it in memory since the given time.
struct Promise {
    entry: EntryId,
    since: Duration,
    reason: &'static str,
}

pub(super) fn check(plan: &Plan, history: &History, verdict: &mut Verdict) {
    for life in &history.lives {
        let Some(loaded) = life.states.first() else { continue };
        let Some(earlier) = history.life_before(life).filter(|it| !it.lost_files) else { continue };
        if life.emits(is!(Trace::FullSyncStarted), life.span.start..loaded.time) {
            continue;
        }
        // A member can catch up before the first look, and so delete a slot that its group has given up.
        let gives_slots = |other: &Life| {
            other.emits(is!(Trace::SlotsGiven { .. }), earlier.span.end..loaded.time)
        };
        let may_lack_slots = life.emits(is!(Trace::CatchingUp), life.span.start..loaded.time)
            && history.lives.iter().any(gives_slots);

        let journals = &history.journals;
        for Promise { entry, since, reason } in promises(plan, history, earlier) {
            let journal = journals.entries[entry].journal;
            let is_foreign = loaded.role == Role::Primary && !loaded.claims[journal];
            let is_deleted = may_lack_slots && loaded.last[journal] == EMPTY;
            if is_foreign || is_deleted || journals.holds(loaded.last[journal], entry) {
                continue;
            }
            let mut later = earlier.states.iter().filter(|state| state.time >= since);
            if later.all(|state| journals.holds(state.last[journal], entry)) {
                let lost = journals.describe(entry);
                let text = format!("node {} restarts without {lost}, which {reason}", life.node);
                verdict.broken("durability", loaded.time, text);
            }
        }
    }
}

fn promises(plan: &Plan, history: &History, life: &Life) -> Vec<Promise> {
    let persistence = plan.servers[life.node].persistence;
    let end = life.span.end;
    let last_time = |filter: Filter| life.events(filter).next_back().map(|event| event.time);
    let mut promises = Vec::new();
    let mut promise_all = |since, reason| {
        let entries = life.state_at(since).into_iter().flat_map(|state| state.last);
        promises.extend(entries.map(|entry| Promise { entry, since, reason }));
    };

    let switch = format!("node {}: CONFIG SET appendonly", life.node);
    let switch = history.actions.iter().rfind(|it| it.time < end && it.text.contains(&switch));
    let is_switched = switch.is_some_and(|it| it.time + seconds(3) > life.span.start);
    let keeps_files = match persistence {
        Persistence::Nothing => false,
        Persistence::SavePoints | Persistence::EverySecond => true,
        // Such a server has no save points.
        Persistence::Always => !is_switched,
    };
    // A load may finish between the signal and the exit. No client has seen that data.
    let was_loading = last_time(is!(Trace::ShutdownDuringLoad)).is_some();
    if life.exit == Some(Exit::Code(0)) && keeps_files && !was_loading {
        // A replica may apply more during its last save.
        let is_primary = life.states.last().is_some_and(|state| state.role == Role::Primary);
        let since =
            if is_primary { end } else { last_time(is!(Trace::ShutdownRequested)).unwrap_or(end) };
        promise_all(since, "it had at its shutdown");
    }
    // After a full synchronization, an AOF protects nothing until it has been rewritten.
    let is_complete = !is_switched
        && last_time(is!(Trace::FullSyncLoading)) <= last_time(is!(Trace::AofRewritten));
    if let Some(saved) = last_time(is!(Trace::SaveFinished))
        && let Some(began) =
            life.events(is!(Trace::SavePointReached)).rfind(|event| event.time < saved)
        && !life.emits(is!(Trace::SaveFailed), began.time..saved)
    {
        promise_all(began.time, "it had saved");
    }
    if !persistence.has_aof() {
        return promises;
    }
    let has_failed = history.suffers(life.node, &[Cause::FailingDisk], life.span.clone());
    let delays = [Cause::Stopped, Cause::SlowDisk];
    let is_delayed = history.suffers(life.node, &delays, before(end, SYNCED_AFTER));
    if is_complete && !has_failed && !is_delayed {
        promise_all(end.saturating_sub(SYNCED_AFTER), "was seconds old");
    }
    let keeps_all = persistence == Persistence::Always || !(life.lost_power || has_failed);
    for (id, entry) in history.journals.entries.iter().enumerate() {
        let Some(since) = entry.seen else { continue };
        let is_own = std::ptr::eq(&history.lives[entry.life], life);
        let is_confirmed = matches!(entry.outcome, Outcome::Confirmed { .. });
        if is_own && (entry.is_synced || is_confirmed && is_complete && keeps_all) {
            promises.push(Promise { entry: id, since, reason: "it had confirmed" });
        }
    }
    promises
}
