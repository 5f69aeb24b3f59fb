//! The findings of a group that elects by itself (`group-peers`).
//!
//! Each node reports its own view, because a node that is cut off knows things that the leader does not.
//! The older rules ask [`is_on`] before they advise `--restart-group`, REPLICAOF or a sentinel.

use super::Severity::{Action, Look};
use super::{Advice, DAY_S, Evidence, HOUR_S};
use crate::phrase;
use crate::report::{Field, Part, Report, Table};
use crate::words::duration;

/// Whether the node has `group-peers`.
pub(super) fn is_on(report: &Report) -> bool {
    report.get(Field::GROUP_NODES).is_some()
}

/// Whether [`nodes`] reports a stopped group or a silent node, so that no other rule needs to.
pub(super) fn has_outage(report: &Report) -> bool {
    report.get(Field::GROUP_PROBLEM).is_some() || !silent_nodes(report).is_empty()
}

/// The names of the listed nodes that do not answer, separated by spaces.
fn silent_nodes(report: &Report) -> String {
    let rows = report.rows(Table::GROUP_NODE).map(|(_, row)| row);
    let silent = rows.filter(|row| row.part(Part::STATE) == Some(&"silent".into()));
    Vec::from_iter(silent.filter_map(|row| Some(row.part(Part::ADDRESS)?.to_string()))).join(" ")
}

/// Reports a node without a leader, a listed node that is silent, or a leftover sentinel.
pub(super) fn nodes(evidence: &Evidence<'_>) -> Option<Advice> {
    let report = evidence.report;
    let link = "nodes".into();
    if let Some(problem) = report.get(Field::GROUP_PROBLEM) {
        let title = phrase!("This node is in no working group");
        return Some(Advice::new(Action, title, phrase!("The reason: {0}", problem), link));
    }

    let silent = silent_nodes(report);
    if !silent.is_empty() {
        let title = phrase!("No answer from {0}", silent);
        return Some(Advice::new(Look, title, phrase!("Restart no other node now."), link));
    }

    // The nodes refuse its failovers, so it can send its clients to a follower.
    let sentinels =
        report.number(Field::SENTINELS_WATCHING) + report.number(Field::PRIMARY_PORT_SENTINELS);
    let title = phrase!("A sentinel still watches this node");
    let detail = phrase!("Send it SENTINEL REMOVE.");
    (is_on(report) && sentinels > 0.0).then(|| Advice::new(Look, title, detail, link))
}

/// Reports nodes with other users or directives. A client would meet those after the next election.
pub(super) fn drift(evidence: &Evidence<'_>) -> Option<Advice> {
    let report = evidence.report;
    let title =
        match [Field::GROUP_OTHER_USERS, Field::GROUP_OTHER_DIRECTIVES].map(|it| report.text(it)) {
            ["", ""] => return None,
            ["", nodes] => phrase!("Other directives are on {0}", nodes),
            [nodes, _] => phrase!("Other users are on {0}", nodes),
        };
    let detail = phrase!("They are not replicated. Set them with ochre-cli --group call.");
    Some(Advice::new(Look, title, detail, "nodes".into()))
}

/// Reports for a day that the group has replaced one that had lost its majority.
pub(super) fn restarted(evidence: &Evidence<'_>) -> Option<Advice> {
    let age_s =
        evidence.unix_s as f64 - evidence.report.get(Field::GROUP_RESTART_TIME)?.number()?;
    if age_s >= DAY_S {
        return None;
    }

    let severity = if age_s < HOUR_S as f64 { Action } else { Look };
    let title = phrase!("The group was founded again {0} ago", duration(age_s.max(1.0)));
    let detail =
        phrase!("Acknowledged writes may be lost. Check those from just before that time.");
    Some(Advice::new(severity, title, detail, "nodes".into()))
}

/// Reports a node that a crash would take out of its group.
pub(super) fn files(evidence: &Evidence<'_>) -> Option<Advice> {
    let directive = evidence.report.text(Field::GROUP_OVERRIDE);
    let detail = match directive {
        "" => return None,
        "appendonly" => phrase!("If all nodes crash, all writes since the last snapshot are lost."),
        _ => phrase!(
            "If most nodes crash, the group must be founded again, and may lose the last writes."
        ),
    };
    let title = phrase!("{0} is overridden under group-peers", directive);
    Some(Advice::new(Look, title, detail, "nodes".into()))
}

/// Names the price of `group-restart automatic`.
pub(super) fn automatic(evidence: &Evidence<'_>) -> Option<Advice> {
    if evidence.report.number(Field::GROUP_RESTART_AUTOMATIC) == 0.0 {
        return None;
    }

    let detail = phrase!(
        "A lost majority can cost writes. New nodes under the names of running ones can form a second group."
    );
    Some(Advice::new(Look, phrase!("group-restart is automatic"), detail, "nodes".into()))
}
