//! The file of `maxdisk`.

use super::Severity::{Action, Look};
use super::{Advice, DAY_S, Evidence, HOUR_S};
use crate::phrase;
use crate::report::{Field, Report};
use crate::words::{count, size};

/// Reports a disk that fails, a file that will soon make the server refuse writes, and data that cannot be saved.
pub(super) fn cold_file(evidence: &Evidence<'_>) -> Option<Advice> {
    let report = evidence.report;
    let advice = |severity, title, detail| Advice::new(severity, title, detail, "overview".into());
    if report.text(Field::COLD_STATUS) == "failing" {
        let title = phrase!("The file of maxdisk cannot be written");
        let detail = phrase!("Keys are evicted, or writes refused. The log has the reason.");
        return Some(advice(Action, title, detail));
    }

    let live = report.number(Field::COLD_LIVE_BYTES);
    let most = report.number(Field::COLD_LIVE_MAX);
    if most > 0.0 && live >= 0.95 * most && report.text(Field::MAXMEMORY_POLICY) == "noeviction" {
        let title = phrase!("The file of maxdisk is almost full");
        let detail =
            phrase!("{0} of {1} are in use, and no key is evicted.", size(live), size(most));
        return Some(advice(Action, title, detail));
    }

    if let Some(advice) = no_room_to_save(report) {
        return Some(advice);
    }

    let errors = report.number(Field::COLD_READ_ERRORS);
    (errors > 0.0).then(|| {
        let title = phrase!("{0} reads of cold values have failed", count(errors as u64));
        let detail = phrase!("The log has the reason. Check the disk, and restart the server.");
        advice(Look, title, detail)
    })
}

/// Reports a data directory that may not hold one more copy of the data. A save needs that beside the old file.
fn no_room_to_save(report: &Report) -> Option<Advice> {
    let free = report.get(Field::DATA_DIRECTORY_FREE_BYTES)?.number()?;
    let cold = report.number(Field::COLD_LIVE_BYTES);
    let needed = cold + report.number(Field::USED_MEMORY_DATASET);
    // A running save has already taken a part of its room.
    let running = report.number(Field::RDB_BGSAVE_IN_PROGRESS)
        + report.number(Field::AOF_REWRITE_IN_PROGRESS);
    if cold == 0.0 || running > 0.0 || free >= needed {
        return None;
    }

    let title = phrase!("The next snapshot or AOF rewrite may not fit on the disk");
    let detail = phrase!(
        "The data has {0} with its cold values, before compression. The data directory has {1} free.",
        size(needed),
        size(free)
    );
    Some(Advice::new(Look, title, detail, "recovery".into()))
}

/// Reports a use of the disk that costs more than it should: reads under locks, slow reads, wear, and save points.
pub(super) fn cold_load(evidence: &Evidence<'_>) -> Option<Advice> {
    /// Number of reads from which their figures count.
    const MANY: f64 = 1000.0;
    /// The mean wait for a value from which the disk is no SSD, or is saturated, in microseconds.
    const SLOW_US: f64 = 2000.0;
    const TERABYTE: f64 = 1e12;
    /// The bytes of cold values from which a save keeps an SSD busy for tens of seconds.
    const LARGE_BYTES: f64 = (10_u64 << 30) as f64;

    let report = evidence.report;
    let advice = |title, detail| Some(Advice::new(Look, title, detail, "overview".into()));
    let reads = report.number(Field::COLD_READS);
    let in_place = report.number(Field::COLD_READS_IN_PLACE);
    if in_place >= MANY.max(reads / 20.0) && report.text(Field::ROLE) == "master" {
        let title =
            phrase!("{0} cold values were read while other clients waited", count(in_place as u64));
        let detail = phrase!(
            "The latest read was by {0}. Declare all keys of a script, and BLESS those that a pattern of SORT reads.",
            report.text(Field::COLD_LAST_IN_PLACE)
        );
        return advice(title, detail);
    }

    let mean_us = report.number(Field::COLD_READ_USEC) / reads.max(1.0);
    if reads >= 100.0 * MANY && mean_us > SLOW_US {
        let title = phrase!("A cold value takes {0} ms to read", count((mean_us / 1000.0) as u64));
        return advice(title, phrase!("Give the server a faster disk, or more memory."));
    }

    let uptime_s = report.number(Field::UPTIME_IN_SECONDS);
    let written =
        report.number(Field::COLD_SPILLED_BYTES) + report.number(Field::COLD_COMPACTED_BYTES);
    let daily = written * DAY_S / uptime_s.max(1.0);
    if uptime_s >= 6.0 * HOUR_S as f64 && daily >= TERABYTE.max(report.number(Field::MAXDISK)) {
        let title = phrase!("The file of maxdisk gets {0} of writes a day", size(daily));
        let detail = phrase!(
            "Compare that with the endurance of the SSD. A higher maxmemory or maxdisk lowers it."
        );
        return advice(title, detail);
    }

    let live = report.number(Field::COLD_LIVE_BYTES);
    if live < LARGE_BYTES || report.number(Field::SAVE_POINTS) == 0.0 {
        return None;
    }
    let title = phrase!("Each save point copies {0} of cold values", size(live));
    let detail = phrase!(
        "That slows reads and wears the SSD. Remove the save points, and use the AOF if the data must survive."
    );
    advice(title, detail)
}
