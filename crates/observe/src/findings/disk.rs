//! The file of `maxdisk`.

use super::Severity::{Action, Look};
use super::{Advice, Evidence};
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
