//! Commands that the server refuses or delays, whatever the cause.

use super::Severity::Action;
use super::{Advice, Evidence};
use crate::phrase;
use crate::report::{Field, Report};
use crate::words::{count, duration};

/// Reports commands that the server has refused in the last half minute because of its state.
pub(super) fn refused(evidence: &Evidence<'_>) -> Option<Advice> {
    let report = evidence.report;
    let ago_s = report.get(Field::LAST_REFUSAL_SECONDS_AGO)?.number()?;
    if ago_s >= 30.0 {
        return None;
    }

    let code = report.text(Field::LAST_REFUSAL_CODE);
    let policy = report.text(Field::MAXMEMORY_POLICY);
    let (detail, link) = match code {
        "OOM" if report.text(Field::COLD_STATUS) == "full" => {
            (phrase!("The file of maxdisk is full. Raise maxdisk, or delete keys."), "keys")
        }
        "OOM" if report.number(Field::MAXMEMORY) == 0.0 || policy.starts_with("allkeys") => {
            (super::memory::full_container(evidence), "overview")
        }
        "OOM" => (
            phrase!(
                "Memory is at maxmemory, and the policy {0} finds nothing to evict. Raise maxmemory or delete keys. If any key may be lost, set the policy allkeys-lru.",
                policy
            ),
            "keys",
        ),
        "NOREPLICAS" => {
            (phrase!("Fewer replicas answer than min-replicas-to-write requires."), "nodes")
        }
        "READONLY" => {
            (phrase!("Clients write to this replica. Point them at the primary."), "nodes")
        }
        "MISCONF" => {
            (phrase!("A snapshot or the AOF cannot be written. Do not restart."), "recovery")
        }
        "LOADING" => (phrase!("The server has been loading its data."), "overview"),
        "BUSY" => (phrase!("A script has run for longer than busy-reply-threshold."), "overview"),
        _ => (phrase!("This server cannot reach the other nodes that it needs."), "nodes"),
    };

    let title = phrase!("Commands were refused with {0}, last {1} s ago", code, ago_s);
    Some(Advice::new(Action, title, detail, link.into()))
}

/// Reports a script, a pause or another long wait that delays commands now.
pub(super) fn delayed(evidence: &Evidence<'_>) -> Option<Advice> {
    let report = evidence.report;
    if report.number(Field::BUSY_SCRIPTS) > 0.0 {
        let detail = phrase!("SCRIPT KILL or FUNCTION KILL ends it, unless it has written.");
        return Some(Advice::new(
            Action,
            phrase!("A script does not end"),
            detail,
            "overview".into(),
        ));
    }

    // The pause at the end of a slot migration lasts for milliseconds, and ends by itself.
    let detail = match report.text(Field::PAUSED_REASON) {
        "client_pause" => {
            let left = duration(report.number(Field::PAUSED_TIMEOUT_MILLISECONDS) / 1000.0);
            phrase!("CLIENT PAUSE lasts for another {0}. CLIENT UNPAUSE ends it.", left)
        }
        "failover_in_progress" => {
            phrase!("A failover waits for a replica. FAILOVER ABORT ends the command FAILOVER.")
        }
        "shutdown_in_progress" => {
            phrase!("A shutdown waits for the replicas. SHUTDOWN ABORT ends it.")
        }
        _ => return long_wait(report),
    };

    let title = if report.text(Field::PAUSED_ACTIONS) == "all" {
        phrase!("All commands wait in a pause")
    } else {
        phrase!("Writes wait in a pause")
    };
    Some(Advice::new(Action, title, detail, "overview".into()))
}

/// Reports the reason of the longest wait. Waits of less than two seconds are part of normal work.
fn long_wait(report: &Report) -> Option<Advice> {
    let seconds = report.number(Field::LONGEST_WAIT_SECONDS);
    if seconds < 2.0 {
        return None;
    }

    let reason = report.text(Field::LONGEST_WAIT_REASON);
    let title =
        phrase!("Commands have waited for {0}, with the reason {1}", duration(seconds), reason);
    let detail = phrase!(
        "Waiting clients: {0}. CLIENT LIST shows them with wait={1}, and the page on monitoring explains that reason.",
        count(report.number(Field::LONGEST_WAIT_CLIENTS) as u64),
        reason
    );
    Some(Advice::new(Action, title, detail, "overview".into()))
}
