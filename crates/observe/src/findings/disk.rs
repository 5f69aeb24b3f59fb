//! The file of `maxdisk`.

use super::Severity::{Action, Look};
use super::{Advice, DAY_S, Evidence, HOUR_S};
use crate::phrase;
use crate::report::Field;
use crate::words::{count, size};

/// Reports a disk that fails, and a file that will soon make the server refuse writes.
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

    let errors = report.number(Field::COLD_READ_ERRORS);
    (errors > 0.0).then(|| {
        let title = phrase!("{0} reads of cold values have failed", count(errors as u64));
        let detail = phrase!("The log has the reason. Check the disk, and restart the server.");
        advice(Look, title, detail)
    })
}

/// Reports a use of the disk that costs more than it should: reads under locks, slow reads, and wear.
pub(super) fn cold_load(evidence: &Evidence<'_>) -> Option<Advice> {
    /// Number of reads from which their figures count.
    const MANY: f64 = 1000.0;
    /// The mean wait for a value from which the disk is no SSD, or is saturated, in microseconds.
    const SLOW_US: f64 = 2000.0;
    const TERABYTE: f64 = 1e12;

    let report = evidence.report;
    let advice = |title, detail| Some(Advice::new(Look, title, detail, "overview".into()));
    let reads = report.number(Field::COLD_READS);
    let in_place = report.number(Field::COLD_READS_IN_PLACE);
    if in_place >= MANY.max(reads / 20.0) && report.text(Field::ROLE) == "master" {
        let title =
            phrase!("{0} cold values were read while other clients waited", count(in_place as u64));
        let detail = phrase!(
            "A script uses keys that it has not declared, or SORT has a pattern. Declare those keys, or BLESS them."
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
    if uptime_s < 6.0 * HOUR_S as f64 || daily < TERABYTE.max(report.number(Field::MAXDISK)) {
        return None;
    }
    let title = phrase!("The file of maxdisk gets {0} of writes a day", size(daily));
    advice(
        title,
        phrase!(
            "Compare that with the endurance of the SSD. A higher maxmemory or maxdisk lowers it."
        ),
    )
}
