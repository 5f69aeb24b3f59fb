//! Replicas, their links, and synchronous groups under any kind of failover.

use super::Severity::{Action, Look};
use super::{Advice, DAY_S, Evidence, HOUR_S, group};
use crate::phrase;
use crate::recorder::{Counter, Sample};
use crate::report::{Field, Part, Report, Table, Value};
use crate::words::{duration, size};

/// Reports a group in which the members that lose their IDs in a crash are a majority.
pub(super) fn volatile_group(evidence: &Evidence<'_>) -> Option<Advice> {
    let members = evidence.report.number(Field::SYNC_MEMBERS) as u64;
    let quorum = members / 2 + 1;
    let volatile = evidence.report.number(Field::SYNC_VOLATILE_MEMBERS) as u64;

    // With `group-peers`, each such member reports its own override.
    if volatile < quorum || group::is_on(evidence.report) {
        return None;
    }

    let title = phrase!("{0} crashes at once would stop the group for good", quorum);
    let detail = phrase!("Set appendonly yes and appendfsync always on all members.");
    Some(Advice::new(Look, title, detail, "nodes".into()))
}

/// Reports that the clients of `primary-port` reach no primary, for longer than a usual failover takes.
pub(super) fn primary_port(evidence: &Evidence<'_>) -> Option<Advice> {
    let seconds = evidence.report.number(Field::PRIMARY_PORT_WAIT_SECONDS);
    if seconds < 5.0 {
        return sentinel_on_primary_port(evidence);
    }

    let title =
        phrase!("The clients of primary-port have reached no primary for {0}", duration(seconds));
    let detail = phrase!("The reason: {0}", evidence.report.text(Field::PRIMARY_PORT_WAIT_REASON));
    Some(Advice::new(Action, title, detail, "nodes".into()))
}

/// Reports a sentinel that knows a node by its `primary-port`. It could not demote that node later.
fn sentinel_on_primary_port(evidence: &Evidence<'_>) -> Option<Advice> {
    let title = phrase!("A sentinel monitors primary-port");
    let detail =
        phrase!("Let it monitor port instead, or this node cannot rejoin after a failover.");
    let has_any = evidence.report.number(Field::PRIMARY_PORT_SENTINELS) > 0.0;
    (has_any && !group::is_on(evidence.report))
        .then(|| Advice::new(Action, title, detail, "nodes".into()))
}

/// Reports a synchronous group that has stopped, that misses a member, or that has other replicas.
pub(super) fn majority(evidence: &Evidence<'_>) -> Option<Advice> {
    let report = evidence.report;
    let link = "nodes".into();
    if group::has_outage(report) {
        return None;
    }
    if let Some(reason) = report.get(Field::SYNC_REFUSAL).filter(|_| !group::is_on(report)) {
        let title = phrase!("The primary has no majority, and refuses commands on data");
        let detail = phrase!(
            "{0} Only ochre-cli --restart-group helps if most members are lost for good.",
            reason
        );
        return Some(Advice::new(Action, title, detail, link));
    }
    let missing = report.text(Field::SYNC_MISSING);
    if !missing.is_empty() {
        let detail = phrase!("Missing: {0}. Restart no other member now.", missing);
        return Some(Advice::new(Look, phrase!("The group misses a member"), detail, link));
    }
    if report.number(Field::SYNC_OTHER_REPLICAS) == 0.0 {
        return None;
    }
    let title = phrase!("A replica of the group lacks min-sync-replicas");
    let detail = phrase!(
        "It must never be promoted. On Redis and Valkey, set replica-priority 0 or cluster-replica-no-failover yes."
    );
    Some(Advice::new(Look, title, detail, link))
}

/// Reports lost writes, a broken replication link or a lagging replica. A replica acknowledges once
/// a second, so a lag of ten seconds is significant.
pub(super) fn replication(evidence: &Evidence<'_>) -> Option<Advice> {
    let report = evidence.report;
    let link = "nodes".into();
    if report.get(Field::WAITING_FOR_FAILOVER).or(report.get(Field::MASTER_LOST_HISTORY)).is_some()
    {
        let title = phrase!("The primary has restarted with less data than a replica");
        let detail = phrase!("It refuses writes until that replica takes over, for 30 s at most.");
        return Some(Advice::new(Action, title, detail, link));
    }

    if let Some(reason) = report.get(Field::REPLICA_DIVERGED_REASON) {
        let title = phrase!("This replica lacks a write of its primary");
        return Some(Advice::new(Action, title, phrase!("The error was: {0}", reason), link));
    }

    if let Some(advice) = missing_link(report) {
        return Some(advice);
    }

    let number = |replica: &Value, part| replica.part(part).and_then(Value::number).unwrap_or(0.0);
    let written = Sample::sum(evidence.last(20)).count(Counter::NetIn);
    report.rows(Table::SLAVE).find_map(|(_, replica)| {
        let behind = report.number(Field::MASTER_REPL_OFFSET) - number(replica, Part::OFFSET);
        let is_late = number(replica, Part::LAG) >= 10.0 || behind > written.max(64e6);
        let is_online = replica.part(Part::STATE)? == &"online".into();
        if !is_online || !is_late {
            return None;
        }

        let title = phrase!(
            "Replica {0}:{1} is behind",
            replica.part(Part::IP)?,
            replica.part(Part::PORT)?
        );
        let detail = if group::is_on(report) {
            phrase!("It has not confirmed the last {0} of writes.", size(behind))
        } else {
            phrase!("A failover to it would lose {0} of writes. repl-backpressure-size makes writers wait for it.", size(behind))
        };
        Some(Advice::new(Look, title, detail, link.clone()))
    })
}

/// Reports a replica that has not followed its primary for ten seconds, whatever it does instead.
fn missing_link(report: &Report) -> Option<Advice> {
    let down_s = match report.number(Field::MASTER_LINK_DOWN_SINCE_SECONDS) {
        // -1 means that the link has never been up.
        ..0.0 => report.number(Field::UPTIME_IN_SECONDS),
        seconds => seconds,
    };
    if down_s < 10.0 {
        return None;
    }

    let down = duration(down_s);
    let link = "nodes".into();
    let failed = report.number(Field::MASTER_FAILED_SYNCS);
    if failed > 0.0 {
        let title = phrase!("This replica fails to synchronize");
        let detail = phrase!(
            "Failed attempts in {0}: {1}. The logs of both servers have the reason.",
            down,
            failed
        );
        return Some(Advice::new(Action, title, detail, link));
    }

    if report.number(Field::MASTER_SYNC_IN_PROGRESS) > 0.0 {
        let title = phrase!("This replica has not finished its synchronization");
        let detail = phrase!("It has lacked the writes of its primary for {0}.", down);
        return Some(Advice::new(Look, title, detail, link));
    }

    // A follower without a leader has no address to name, and the rule `group` gives the reason.
    if report.get(Field::GROUP_PROBLEM).is_some() {
        return None;
    }

    let host = report.text(Field::MASTER_HOST);
    let port = report.number(Field::MASTER_PORT);
    let detail =
        phrase!("{0}:{1} has not answered for {2}. The log has the reason.", host, port, down);
    Some(Advice::new(Action, phrase!("The link to the primary is down"), detail, link))
}

/// Reports replicas that begin anew again and again. Each may need one full synchronization to start.
pub(super) fn resync(evidence: &Evidence<'_>) -> Option<Advice> {
    let syncs = evidence.report.number(Field::FULL_SYNCS_LAST_HOUR);
    if syncs < evidence.report.number(Field::CONNECTED_SLAVES).max(1.0) + 2.0 {
        return None;
    }
    let title = phrase!("Replicas needed {0} full synchronizations in an hour", syncs);
    let detail = phrase!(
        "The log has the reasons. Check repl-backlog-size and client-output-buffer-limit replica. If writes outrun a replica, set repl-backpressure-size."
    );
    Some(Advice::new(Look, title, detail, "nodes".into()))
}

/// Reports writes that a full synchronization may have dropped.
/// The primary that lacked them does so for an hour, and the server with their copy for a day.
pub(super) fn set_aside(evidence: &Evidence<'_>) -> Option<Advice> {
    let lacked_s = evidence.report.get(Field::LACKED_WRITES_SECONDS_AGO).and_then(Value::number);
    let is_waiting = evidence.report.get(Field::WAITING_FOR_FAILOVER).is_some();
    if lacked_s.is_some_and(|ago_s| ago_s < HOUR_S as f64)
        && !is_waiting
        && !group::is_on(evidence.report)
    {
        let title = phrase!("This primary has restarted without writes that a replica had");
        let detail = phrase!(
            "If it has not synchronized yet, run REPLICAOF NO ONE on it. Otherwise look for dump.rdb.before-resync in its directory."
        );
        return Some(Advice::new(Action, title, detail, "nodes".into()));
    }
    let file = evidence.report.get(Field::SET_ASIDE_FILE)?;
    let age_s = evidence.unix_s as f64 - evidence.report.number(Field::SET_ASIDE_TIME);
    if age_s > DAY_S {
        return None;
    }
    let detail = phrase!("The data before a full synchronization is kept in {0}", file);
    let is_wiped = 2.0 * evidence.keys() < evidence.report.number(Field::SET_ASIDE_KEYS);
    let (severity, title) = if is_wiped && age_s < HOUR_S as f64 {
        (Action, phrase!("A full synchronization has removed most keys"))
    } else {
        (Look, phrase!("A full synchronization may have dropped writes"))
    };
    Some(Advice::new(severity, title, detail, "nodes".into()))
}

/// Reports a primary without replicas, unless it never had any.
pub(super) fn no_replica(evidence: &Evidence<'_>) -> Option<Advice> {
    let report = evidence.report;
    let has_served =
        report.number(Field::HAS_SYNCED_A_REPLICA) + report.number(Field::SYNC_PARTIAL_OK) > 0.0;
    let expects_replica = has_served || report.number(Field::SENTINELS_WATCHING) > 0.0;
    let is_alone =
        report.text(Field::ROLE) == "master" && report.number(Field::CONNECTED_SLAVES) == 0.0;
    if !is_alone || !expects_replica {
        return None;
    }
    let detail = phrase!("Nothing takes over if this server fails.");
    Some(Advice::new(Look, phrase!("No replica is connected"), detail, "nodes".into()))
}
