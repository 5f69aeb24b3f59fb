//! Memory that is full, or that something other than data takes.

use ochre_base::ledger::holder::{self, Holder};

use super::Severity::{Action, Look};
use super::{Advice, DAY_S, Evidence, HOUR_S};
use crate::phrase;
use crate::recorder::{Counter, Sample};
use crate::report::{Field, Part, Report, Table, Value};
use crate::words::{Phrase, count, duration, size};

/// The holders of memory, with their bytes.
fn holders<'a>(evidence: &Evidence<'a>) -> impl Iterator<Item = (&'a str, f64)> {
    let rows = evidence.report.rows(Table::HOLDER);
    rows.map(|(name, row)| (name, row.part(Part::BYTES).and_then(Value::number).unwrap_or(0.0)))
}

/// The holder other than the data that has the most memory.
fn largest_other<'a>(evidence: &Evidence<'a>) -> (&'a str, f64) {
    let others = holders(evidence).filter(|(name, _)| *name != holder::Data::ROW.name);
    others.max_by(|a, b| a.1.total_cmp(&b.1)).unwrap_or_default()
}

/// The advice for a full container or machine. The data is nearly always the largest holder, but seldom the cause.
pub(super) fn full_container(evidence: &Evidence<'_>) -> Phrase {
    let (name, bytes) = largest_other(evidence);
    if bytes >= evidence.report.number(Field::PROCESS_MEMORY_MAX) / 32.0 {
        return largest_holder(name, bytes);
    }
    phrase!(
        "The data and other processes fill the container or the machine. Give it more memory, delete keys, or evict them at a lower maxmemory."
    )
}

/// What to do about the holder that has the most memory.
fn largest_holder(name: &str, bytes: f64) -> Phrase {
    if name == holder::Output::ROW.name {
        phrase!(
            "Clients read their replies too slowly. CLIENT LIST shows them by omem, and maxmemory-clients limits them."
        )
    } else if name == holder::Tracking::ROW.name {
        phrase!("The table of CLIENT TRACKING is large. Lower tracking-table-max-keys.")
    } else {
        phrase!(
            "The holder {0} has {1}. INFO memory lists all holders, and the page on memory explains them.",
            name,
            size(bytes)
        )
    }
}

/// Reports memory that is full, or will be within a day. A cache that evicts is meant to be full.
pub(super) fn memory(evidence: &Evidence<'_>) -> Option<Advice> {
    let report = evidence.report;
    let limit = size(report.number(Field::PROCESS_MEMORY_MAX));
    if report.number(Field::MASTER_STREAM_LACKS_MEMORY) > 0.0 {
        let title = phrase!("This replica has no memory for the writes of its primary");
        let detail = phrase!(
            "It has stopped applying them at {0}. Give it as much memory and maxdisk as the primary has.",
            limit
        );
        return Some(Advice::new(Action, title, detail, "overview".into()));
    }
    if matches!(report.text(Field::MEM_PRESSURE), "critical" | "exhausted") {
        let title =
            phrase!("The server has reached its limit of {0}, and holds writes back", limit);
        return Some(Advice::new(Action, title, full_container(evidence), "overview".into()));
    }

    if let Some(advice) = small_replica(report) {
        return Some(advice);
    }

    let used = evidence.report.number(Field::USED_MEMORY);
    let maxmemory = evidence.report.number(Field::MAXMEMORY);
    if maxmemory > 0.0 && evidence.report.text(Field::MAXMEMORY_POLICY) != "noeviction" {
        return None;
    }

    // With a disk, memory is full by design. Only what cannot go there counts, and a tenth is kept for the rest.
    let has_disk = report.number(Field::MAXDISK) > 0.0;
    let (used, limit) = if has_disk {
        let others =
            report.number(Field::COLD_HOT_BYTES) + report.number(Field::MEM_NOT_COUNTED_FOR_EVICT);
        // The hot values are counted once a second, so memory that is newer than that count may be theirs.
        let samples = evidence.recorder.samples(1, evidence.steady_s - 5);
        let before = samples.filter(|sample| sample.end_s <= evidence.steady_s - 2);
        let settled = before.map(|sample| sample.memory).min().unwrap_or(0);
        (used.min(settled as f64) - others, 0.9 * maxmemory)
    } else {
        (used, evidence.memory_limit())
    };
    if limit > 0.0 && used >= 0.95 * limit {
        let detail =
            phrase!("{0} of {1} are in use, and no key is evicted.", size(used), size(limit));
        return Some(Advice::new(Action, phrase!("Memory is almost full"), detail, "keys".into()));
    }
    if has_disk {
        return None;
    }

    // The slowest of the last three quarters of an hour, so that one import predicts nothing.
    let memory_at = |ago_s: i64| {
        let first = evidence.last(ago_s).next()?;
        // The history of a young server does not reach back that far.
        let is_old_enough = first.end_s < evidence.steady_s - ago_s + 60;
        is_old_enough.then_some(first.memory as f64)
    };

    let levels = [memory_at(2700)?, memory_at(1800)?, memory_at(900)?, used];
    let per_s = levels.windows(2).map(|pair| (pair[1] - pair[0]) / 900.0).fold(f64::MAX, f64::min);
    let left_s = (limit - used) / per_s;
    let is_full_within_a_day = per_s > 0.0 && (0.0..DAY_S).contains(&left_s);
    if !is_full_within_a_day {
        return None;
    }

    let title = phrase!("Memory reaches its limit in about {0}", duration(left_s));
    let detail =
        phrase!("It grows by {0} per hour, towards {1}.", size(per_s * 3600.0), size(limit));
    Some(Advice::new(Look, title, detail, "keys".into()))
}

/// Reports a replica with less room than its primary. It does not learn the primary's limits. But it neither evicts
/// nor refuses, so whatever its file does not take shows as memory above `maxmemory`.
fn small_replica(report: &Report) -> Option<Advice> {
    let maxmemory = report.number(Field::MAXMEMORY);
    let used = report.number(Field::USED_MEMORY) - report.number(Field::MEM_NOT_COUNTED_FOR_EVICT);
    let is_over = maxmemory > 0.0 && used - maxmemory >= (maxmemory / 4.0).max(8e6);
    // A file that fails is no lack of room, and has its own finding.
    if !is_over
        || report.text(Field::ROLE) != "slave"
        || report.text(Field::COLD_STATUS) == "failing"
    {
        return None;
    }

    let title = phrase!("This replica seems to have less room than its primary");
    let detail = phrase!(
        "It holds {0} in memory, and its maxmemory is {1}. It cannot see the limits of the primary, so compare maxmemory and maxdisk on both.",
        size(used),
        size(maxmemory)
    );
    let severity = if report.text(Field::MAXMEMORY_POLICY) == "noeviction" { Action } else { Look };
    Some(Advice::new(severity, title, detail, "nodes".into()))
}

/// Reports a container whose limit nothing keeps the data from reaching.
pub(super) fn no_maxmemory(evidence: &Evidence<'_>) -> Option<Advice> {
    let limit = evidence.report.number(Field::CONTAINER_MEMORY_LIMIT);
    if limit == 0.0 || evidence.report.number(Field::MAXMEMORY) > 0.0 {
        return None;
    }

    let title = phrase!("The container has a memory limit, but maxmemory is not set");
    let detail = phrase!(
        "The server refuses writes at {0}, and evicts nothing. Set maxmemory below that, in bytes or as a percentage.",
        size(limit)
    );
    Some(Advice::new(Look, title, detail, "overview".into()))
}

/// Reports memory that eviction cannot free, once it takes the fifth that a container has on top of
/// `maxmemory`. No single client or table has to be near a limit of its own.
pub(super) fn overhead(evidence: &Evidence<'_>) -> Option<Advice> {
    let report = evidence.report;
    let limit = evidence.memory_limit();
    let bytes = report.number(Field::MEM_NOT_COUNTED_FOR_EVICT);
    if limit == 0.0 || bytes < (limit / 5.0).max(8e6) {
        return None;
    }

    let (name, most) = largest_other(evidence);
    let detail = largest_holder(name, most);

    let title = phrase!("{0} are in use that eviction cannot free", size(bytes));
    Some(Advice::new(if bytes >= limit { Action } else { Look }, title, detail, "nodes".into()))
}

/// Reports resident memory that is twice the used memory, and at least 200 MB more.
pub(super) fn fragmentation(evidence: &Evidence<'_>) -> Option<Advice> {
    let used = evidence.report.number(Field::USED_MEMORY);
    let resident = evidence.report.number(Field::USED_MEMORY_RSS);
    if resident - used < used.max(200e6) {
        return None;
    }
    let title = phrase!("The process holds far more memory than it uses");
    let detail = phrase!(
        "It holds {0} and uses {1}. With activedefrag yes, the rest goes back by itself.",
        size(resident),
        size(used)
    );
    Some(Advice::new(Look, title, detail, "overview".into()))
}

pub(super) fn evictions(evidence: &Evidence<'_>) -> Option<Advice> {
    let first = evidence.recorder.first(Counter::Evicted)?;
    if evidence.steady_s - first.end_s >= HOUR_S {
        return None;
    }
    let keys = count(Sample::sum(evidence.last(HOUR_S + 60)).count(Counter::Evicted) as u64);
    let detail = phrase!(
        "Memory reached maxmemory {0} ago. {1} keys were evicted since.",
        evidence.ago(first),
        keys
    );
    Some(Advice::new(Look, phrase!("Evictions have begun"), detail, "keys".into()))
}
