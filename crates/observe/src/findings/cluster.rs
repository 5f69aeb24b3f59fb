//! The findings of a cluster.

use super::Severity::{Action, Look};
use super::{Advice, Evidence};
use crate::phrase;
use crate::report::Field;
use crate::words::count;

pub(super) fn cluster(evidence: &Evidence<'_>) -> Option<Advice> {
    let report = evidence.report;
    let link = "nodes".into();
    let voters = report.number(Field::CLUSTER_OTHER_VOTERS);
    let size = report.number(Field::CLUSTER_SIZE);

    match report.text(Field::CLUSTER_STATE) {
        "fail" => {
            let served = count(report.number(Field::CLUSTER_SLOTS_OK) as u64);
            let detail = phrase!("{0} of 16,384 slots have a primary that answers.", served);
            Some(Advice::new(Action, phrase!("The cluster is down"), detail, link))
        }
        "ok" if let Some(node) = report.get(Field::CLUSTER_REFUSING_NODE) => {
            let title = phrase!("Node {0} refuses the queries of this node", node);
            let detail = phrase!("Set masteruser and masterauth to a user with +cluster|part.");
            Some(Advice::new(Action, title, detail, link))
        }
        "ok" if report.number(Field::CONNECTED_SLAVES) > 0.0 && voters * 2.0 <= size => {
            let needed = (size / 2.0).floor() + 1.0;
            let detail = phrase!(
                "A failover needs the votes of {0} primaries. Other primaries that answer: {1}.",
                needed,
                voters
            );
            Some(Advice::new(
                Look,
                phrase!("No majority can vote for a replica of this node"),
                detail,
                link,
            ))
        }
        _ => None,
    }
}

/// Reports a node that the cluster counts as failed, also after its replica has taken over.
pub(super) fn failed_node(evidence: &Evidence<'_>) -> Option<Advice> {
    let report = evidence.report;
    let title = phrase!("Node {0} failed", report.get(Field::CLUSTER_FAILED_NODE)?);
    let lone = report.number(Field::CLUSTER_LONE_PRIMARIES);
    let failed = report.number(Field::CLUSTER_FAILED_NODES);
    let detail =
        phrase!("Failed nodes: {0}. Primaries without a working replica: {1}.", failed, lone);
    Some(Advice::new(if lone > 0.0 { Action } else { Look }, title, detail, "nodes".into()))
}

/// Reports a shard of a cluster that would lose all its copies with one host.
pub(super) fn shared_host(evidence: &Evidence<'_>) -> Option<Advice> {
    let report = evidence.report;
    let primary = report.get(Field::CLUSTER_SHARED_SHARD)?;
    let host = report.text(Field::CLUSTER_SHARED_HOST);
    let title = phrase!("{0} and its replicas are all on the host {1}", primary, host);
    Some(Advice::new(Look, title, phrase!("Move a replica to another host."), "nodes".into()))
}
