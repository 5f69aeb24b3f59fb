//! Data that was deleted, or that the files and backups may lack.

use super::Severity::{Action, Look};
use super::{Advice, DAY_S, Evidence, HOUR_S};
use crate::deletions::{Deletion, Verb};
use crate::phrase;
use crate::report::Field;
use crate::words::duration;

/// Reports a flush, or a deletion of a tenth of the keys or more.
/// Applications make smaller ones all day.
pub(super) fn mass_deletion(evidence: &Evidence<'_>) -> Option<Advice> {
    let keys = evidence.keys();
    let matters = |deletion: &&Deletion| {
        // `keys` are those that are left, so a ninth of them is a tenth of all.
        (deletion.verb != Verb::Del || deletion.keys as f64 * 9.0 >= keys)
            && !deletion.is_restored()
            && (deletion.files.is_some() || evidence.unix_s - deletion.last_s < HOUR_S)
    };
    let deletion =
        evidence.deletions.iter().filter(matters).max_by_key(|deletion| deletion.keys)?;

    let ago = duration((evidence.unix_s - deletion.last_s).max(1) as f64);
    let who = &deletion.who;
    let (severity, detail) = match &deletion.files {
        Some(files) if files.snapshot_s.is_none() => (
            Action,
            phrase!(
                "{0} ago, by user {1} from {2}. They can still be restored.",
                ago,
                who.user,
                who.host()
            ),
        ),
        Some(_) => (
            Action,
            phrase!(
                "{0} ago, by user {1} from {2}. The last snapshot can still be restored.",
                ago,
                who.user,
                who.host()
            ),
        ),
        None => (
            Look,
            phrase!(
                "{0} ago, by user {1} from {2}. No files are held for it.",
                ago,
                who.user,
                who.host()
            ),
        ),
    };

    Some(Advice::new(severity, deletion.summary(), detail, format!("recovery?id={}", deletion.id)))
}

pub(super) fn persistence(evidence: &Evidence<'_>) -> Option<Advice> {
    let has_failed = |field| evidence.report.text(field) == "err";
    if has_failed(Field::AOF_LAST_WRITE_STATUS) {
        let detail = phrase!(
            "The error was: {0}. Repair the disk or free space, and do not restart. The server recovers by itself.",
            evidence.report.text(Field::AOF_LAST_WRITE_ERROR)
        );
        return Some(Advice::new(
            Action,
            phrase!("The AOF cannot be written"),
            detail,
            "recovery".into(),
        ));
    }

    if let Some(error) = evidence.report.get(Field::DATA_DIRECTORY_ERROR) {
        let title = phrase!("The data directory is not writable");
        return Some(Advice::new(
            Action,
            title,
            phrase!("The error was: {0}", error),
            "recovery".into(),
        ));
    }

    let title = if has_failed(Field::RDB_LAST_BGSAVE_STATUS) {
        phrase!("The last snapshot failed")
    } else if has_failed(Field::AOF_LAST_BGREWRITE_STATUS) {
        phrase!("The last AOF rewrite failed")
    } else {
        return None;
    };
    let detail =
        phrase!("Check the free space and permissions of the directory. The log has the error.");
    Some(Advice::new(Action, title, detail, "recovery".into()))
}

/// Reports for a day that the start has loaded the AOF instead of a restored snapshot.
pub(super) fn ignored_snapshot(evidence: &Evidence<'_>) -> Option<Advice> {
    let file = evidence.report.get(Field::IGNORED_SNAPSHOT_FILE)?;
    if evidence.report.number(Field::UPTIME_IN_SECONDS) >= DAY_S {
        return None;
    }

    let title = phrase!("The start has loaded the AOF, and ignored {0}", file);
    let detail = phrase!(
        "The next save overwrites that file. To load it instead, run SHUTDOWN NOSAVE, move the AOF directory away, and start again."
    );
    let severity = if evidence.keys() == 0.0 { Action } else { Look };
    Some(Advice::new(severity, title, detail, "recovery".into()))
}

pub(super) fn backup(evidence: &Evidence<'_>) -> Option<Advice> {
    let report = evidence.report;
    let next_s = report.number(Field::BACKUP_NEXT_TIME);
    let link = "recovery".into();
    if report.number(Field::BACKUP_ENABLED) == 0.0 {
        return None;
    }
    if report.text(Field::BACKUP_LAST_STATUS) == "err" {
        let detail = phrase!("The error was: {0}", report.text(Field::BACKUP_LAST_ERROR));
        return Some(Advice::new(Action, phrase!("The last backup failed"), detail, link));
    }
    let late_s = evidence.unix_s as f64 - next_s;
    if next_s <= 0.0 || late_s <= HOUR_S as f64 {
        return None;
    }
    let detail = phrase!("Another snapshot may be in its way, or the destination is slow.");
    Some(Advice::new(Look, phrase!("The backup is {0} late", duration(late_s)), detail, link))
}
