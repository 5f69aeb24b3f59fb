//! Findings: rules that read the report, the recorder and the deletions, and name what needs a person.
//!
//! The first rules read symptoms: a refused or delayed command is a finding, whatever its cause.
//! The others warn of causes. Wrong advice is worse than none. So each rule has a floor below which it stays silent, and a test
//! in which it must. `packaging/prometheus/alerts.yaml` has an alert for each rule.

mod group;

use crate::deletions::{Deletion, Verb};
use crate::phrase;
use crate::recorder::{Counter, LOOPS, Recorder, Sample};
use crate::report::{Field, Part, Report, Table, Value};
use crate::words::{Phrase, count, duration, size};

/// The urgency of a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// Data or service is lost, or soon will be.
    Action,
    /// The finding is worth a look.
    Look,
}

impl Severity {
    /// The severity's name in replies and metrics.
    pub fn name(self) -> &'static str {
        if self == Self::Action { "action" } else { "look" }
    }
}

/// One piece of advice.
#[derive(Debug, Clone)]
pub struct Finding {
    /// The rule's name, from [`rules`].
    pub rule: &'static str,
    /// The finding's urgency.
    pub severity: Severity,
    /// The problem, in one line.
    pub title: Phrase,
    /// The evidence or the remedy.
    pub detail: Phrase,
    /// The console's screen that shows more, such as `latency?from=1&to=2`.
    pub link: String,
}

/// Everything that the rules read.
#[derive(Debug, Clone, Copy)]
pub struct Evidence<'a> {
    /// The report, with its section `Health`.
    pub report: &'a Report,
    /// The samples of the last two days.
    pub recorder: &'a Recorder,
    /// The mass deletions, oldest first.
    pub deletions: &'a [Deletion],
    /// The time in Unix seconds.
    pub unix_s: i64,
    /// The time in steady seconds, which the recorder uses.
    pub steady_s: i64,
}

/// The result of a rule that fires: a [`Finding`] without the rule's name.
struct Advice {
    severity: Severity,
    title: Phrase,
    detail: Phrase,
    link: String,
}

impl Advice {
    fn new(severity: Severity, title: Phrase, detail: Phrase, link: String) -> Self {
        Self { severity, title, detail, link }
    }
}

/// A check of the evidence. Returns `None` if all is well.
type Rule = fn(&Evidence<'_>) -> Option<Advice>;

use Severity::{Action, Look};

const RULES: &[(&str, Rule)] = &[
    ("refused", refused),
    ("delayed", delayed),
    ("mass-deletion", mass_deletion),
    ("persistence", persistence),
    ("ignored-snapshot", ignored_snapshot),
    ("backup", backup),
    ("cluster", cluster),
    ("failed-node", failed_node),
    ("shared-host", shared_host),
    ("group", group::nodes),
    ("group-drift", group::drift),
    ("group-restarted", group::restarted),
    ("group-files", group::files),
    ("group-automatic", group::automatic),
    ("majority", majority),
    ("volatile", volatile_group),
    ("primary-port", primary_port),
    ("replication", replication),
    ("resync", resync),
    ("set-aside", set_aside),
    ("no-replica", no_replica),
    ("memory", memory),
    ("no-maxmemory", no_maxmemory),
    ("overhead", overhead),
    ("fragmentation", fragmentation),
    ("evictions", evictions),
    ("latency", latency),
    ("slow-command", slow_command),
    ("hit-ratio", hit_ratio),
    ("clients", clients),
    ("output-buffer", output_buffer),
    ("cut-off", cut_off),
    ("certificate", certificate),
    ("password-file", password_file),
    ("sentinel-login", sentinel_login),
    ("overload", overload),
    ("uneven-loops", uneven_loops),
];

/// The rules that apply to a sentinel. The others need data, or fields that its report lacks.
const SENTINEL_RULES: &[&str] = &["certificate", "password-file", "sentinel-login"];

/// The names of all rules.
pub fn rules() -> impl Iterator<Item = &'static str> {
    RULES.iter().map(|(name, _)| *name)
}

/// Runs all rules. The urgent findings come first.
pub fn find(evidence: &Evidence<'_>) -> Vec<Finding> {
    let is_sentinel = evidence.report.get(Field::SENTINEL_MASTERS).is_some();
    let rules = RULES.iter().filter(|(rule, _)| !is_sentinel || SENTINEL_RULES.contains(rule));
    let found = rules.filter_map(|(rule, check)| {
        let Advice { severity, title, detail, link } = check(evidence)?;
        Some(Finding { rule, severity, title, detail, link })
    });
    let mut found = Vec::from_iter(found);
    found.sort_by_key(|finding| finding.severity);
    found
}

const HOUR_S: i64 = 3600;
const DAY_S: f64 = 86_400.0;

impl Evidence<'_> {
    /// The 10-second samples of the last `seconds` seconds.
    fn last(&self, seconds: i64) -> impl Iterator<Item = &Sample> + Clone {
        self.recorder.samples(10, self.steady_s - seconds)
    }

    /// The sums of the last five minutes, and of the hour before them.
    fn recent_and_before(&self) -> (Sample, Sample) {
        let before = self.last(HOUR_S + 300).filter(|sample| sample.end_s <= self.steady_s - 300);
        (Sample::sum(self.last(300)), Sample::sum(before))
    }

    /// The number of keys in all databases.
    fn keys(&self) -> f64 {
        self.report.rows(Table::DB).filter_map(|(_, db)| db.part(Part::KEYS)?.number()).sum()
    }

    /// `maxmemory`, or without it the most that the process can get, in bytes; 0 if that is unknown.
    fn memory_limit(&self) -> f64 {
        let maxmemory = self.report.number(Field::MAXMEMORY);
        if maxmemory > 0.0 { maxmemory } else { self.report.number(Field::PROCESS_MEMORY_MAX) }
    }

    fn ago(&self, sample: &Sample) -> String {
        duration((self.steady_s - sample.end_s).max(1) as f64)
    }

    /// A link to the latency screen, with the minute around a sample selected.
    fn around(&self, sample: &Sample) -> String {
        let end_s = sample.end_s + self.unix_s - self.steady_s;
        format!("latency?from={}&to={}", end_s - 35, end_s + 25)
    }
}

/// Reports commands that the server has refused in the last half minute because of its state.
fn refused(evidence: &Evidence<'_>) -> Option<Advice> {
    let report = evidence.report;
    let ago_s = report.get(Field::LAST_REFUSAL_SECONDS_AGO)?.number()?;
    if ago_s >= 30.0 {
        return None;
    }

    let code = report.text(Field::LAST_REFUSAL_CODE);
    let (detail, link) = match code {
        "OOM" => {
            let policy = report.text(Field::MAXMEMORY_POLICY);
            (
                phrase!(
                    "Memory is at maxmemory, and the policy {0} finds nothing to evict. Raise maxmemory or delete keys. If any key may be lost, set the policy allkeys-lru.",
                    policy
                ),
                "keys",
            )
        }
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
fn delayed(evidence: &Evidence<'_>) -> Option<Advice> {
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

/// Reports a flush, or a deletion of a tenth of the keys or more.
/// Applications make smaller ones all day.
fn mass_deletion(evidence: &Evidence<'_>) -> Option<Advice> {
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

fn persistence(evidence: &Evidence<'_>) -> Option<Advice> {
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
fn ignored_snapshot(evidence: &Evidence<'_>) -> Option<Advice> {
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

/// Reports a password file that has kept its old passwords, because it cannot be read.
fn password_file(evidence: &Evidence<'_>) -> Option<Advice> {
    let detail = phrase!("The error was: {0}", evidence.report.get(Field::PASSWORD_FILE_ERROR)?);
    let title = phrase!("A password file would stop the next start");
    Some(Advice::new(Action, title, detail, "overview".into()))
}

/// Reports a node that this sentinel can neither watch nor reconfigure.
fn sentinel_login(evidence: &Evidence<'_>) -> Option<Advice> {
    let node = evidence.report.get(Field::SENTINEL_REFUSED_BY)?;
    let title = phrase!("{0} refuses the login of this sentinel", node);
    let detail = phrase!("A failover may fail. Check auth-pass, sentinel-pass or masterauth-file.");
    Some(Advice::new(Action, title, detail, "nodes".into()))
}

fn backup(evidence: &Evidence<'_>) -> Option<Advice> {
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

fn cluster(evidence: &Evidence<'_>) -> Option<Advice> {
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
fn failed_node(evidence: &Evidence<'_>) -> Option<Advice> {
    let report = evidence.report;
    let title = phrase!("Node {0} failed", report.get(Field::CLUSTER_FAILED_NODE)?);
    let lone = report.number(Field::CLUSTER_LONE_PRIMARIES);
    let failed = report.number(Field::CLUSTER_FAILED_NODES);
    let detail =
        phrase!("Failed nodes: {0}. Primaries without a working replica: {1}.", failed, lone);
    Some(Advice::new(if lone > 0.0 { Action } else { Look }, title, detail, "nodes".into()))
}

/// Reports a shard of a cluster that would lose all its copies with one host.
fn shared_host(evidence: &Evidence<'_>) -> Option<Advice> {
    let report = evidence.report;
    let primary = report.get(Field::CLUSTER_SHARED_SHARD)?;
    let host = report.text(Field::CLUSTER_SHARED_HOST);
    let title = phrase!("{0} and its replicas are all on the host {1}", primary, host);
    Some(Advice::new(Look, title, phrase!("Move a replica to another host."), "nodes".into()))
}

/// Reports a group in which the members that lose their IDs in a crash are a majority.
fn volatile_group(evidence: &Evidence<'_>) -> Option<Advice> {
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
fn primary_port(evidence: &Evidence<'_>) -> Option<Advice> {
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
fn majority(evidence: &Evidence<'_>) -> Option<Advice> {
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
fn replication(evidence: &Evidence<'_>) -> Option<Advice> {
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
fn resync(evidence: &Evidence<'_>) -> Option<Advice> {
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
fn set_aside(evidence: &Evidence<'_>) -> Option<Advice> {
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
fn no_replica(evidence: &Evidence<'_>) -> Option<Advice> {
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

/// Reports memory that is full, or will be within a day. A cache that evicts is meant to be full.
fn memory(evidence: &Evidence<'_>) -> Option<Advice> {
    let used = evidence.report.number(Field::USED_MEMORY);
    let maxmemory = evidence.report.number(Field::MAXMEMORY);
    if maxmemory > 0.0 && evidence.report.text(Field::MAXMEMORY_POLICY) != "noeviction" {
        return None;
    }

    let limit = evidence.memory_limit();
    if limit > 0.0 && used >= 0.95 * limit {
        let detail =
            phrase!("{0} of {1} are in use, and no key is evicted.", size(used), size(limit));
        return Some(Advice::new(Action, phrase!("Memory is almost full"), detail, "keys".into()));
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

/// Reports a container whose limit nothing keeps the data from reaching.
fn no_maxmemory(evidence: &Evidence<'_>) -> Option<Advice> {
    let limit = evidence.report.number(Field::CONTAINER_MEMORY_LIMIT);
    if limit == 0.0 || evidence.report.number(Field::MAXMEMORY) > 0.0 {
        return None;
    }

    let title = phrase!("The container has a memory limit, but maxmemory is not set");
    let detail = phrase!(
        "The kernel kills the server at {0}. Set maxmemory below that, in bytes or as a percentage.",
        size(limit)
    );
    Some(Advice::new(Look, title, detail, "overview".into()))
}

/// Reports memory that eviction cannot free, once it takes the fifth that a container has on top of
/// `maxmemory`. No single client or table has to be near a limit of its own.
fn overhead(evidence: &Evidence<'_>) -> Option<Advice> {
    let report = evidence.report;
    let limit = evidence.memory_limit();
    let bytes = report.number(Field::MEM_NOT_COUNTED_FOR_EVICT);
    if limit == 0.0 || bytes < (limit / 5.0).max(8e6) {
        return None;
    }

    let replies = report.number(Field::PENDING_OUTPUT_BYTES);
    let tracking = report.number(Field::TRACKING_TABLE_BYTES);
    let detail = if replies.max(tracking) < bytes / 4.0 {
        phrase!("Look for a slow snapshot, a replica that lags, or many connections.")
    } else if replies >= tracking {
        phrase!(
            "Clients read their replies too slowly. CLIENT LIST shows them by omem, and maxmemory-clients limits them."
        )
    } else {
        phrase!("The table of CLIENT TRACKING is large. Lower tracking-table-max-keys.")
    };

    let title = phrase!("{0} are in use that eviction cannot free", size(bytes));
    Some(Advice::new(if bytes >= limit { Action } else { Look }, title, detail, "nodes".into()))
}

/// Reports resident memory that is twice the used memory, and at least 200 MB more.
fn fragmentation(evidence: &Evidence<'_>) -> Option<Advice> {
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

fn evictions(evidence: &Evidence<'_>) -> Option<Advice> {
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

fn latency(evidence: &Evidence<'_>) -> Option<Advice> {
    let busy = evidence.last(HOUR_S).filter(|sample| sample.count(Counter::Commands) >= 1000.0);
    let mut p99s = Vec::from_iter(busy.map(|sample| (sample.quantile_us(0.99), sample)));
    p99s.sort_by(|a, b| a.0.total_cmp(&b.0));
    let (usual, _) = *p99s.get(p99s.len() / 2)?;
    let (worst, when) = *p99s.last()?;
    let is_spike = worst >= 1000.0 && worst >= 10.0 * usual;
    if !is_spike {
        return None;
    }
    let title = phrase!("p99 latency rose to {0}", duration(worst / 1e6));
    let detail = phrase!(
        "{0} ago. It is usually below {1}.",
        evidence.ago(when),
        duration((usual / 1e6).max(1e-4))
    );
    Some(Advice::new(Look, title, detail, evidence.around(when)))
}

fn slow_command(evidence: &Evidence<'_>) -> Option<Advice> {
    // A sample of one second ends earlier than its sum, so it gives the exact age.
    let samples = evidence.last(HOUR_S).chain(evidence.recorder.samples(1, 0));
    let worst = samples.max_by_key(|sample| (sample.slowest_us, -sample.end_s))?;
    if worst.slowest_us < 250_000 {
        return None;
    }
    let report = evidence.report;
    let took = duration(f64::from(worst.slowest_us) / 1e6);
    let is_logged = report.number(Field::SLOWEST_USEC) >= 0.99 * f64::from(worst.slowest_us);
    let ago = evidence.ago(worst);
    let link = evidence.around(worst);
    if !is_logged {
        let detail = phrase!("{0} ago. The slow log does not have it.", ago);
        return Some(Advice::new(Look, phrase!("A command took {0}", took), detail, link));
    }
    let user = report.text(Field::SLOWEST_USER);
    let addr = report.text(Field::SLOWEST_ADDR);
    let title = phrase!("{0} took {1}", report.text(Field::SLOWEST_COMMAND), took);
    let detail = phrase!("{0} ago, by user {1} from {2}.", ago, user, addr);
    Some(Advice::new(Look, title, detail, link))
}

fn hit_ratio(evidence: &Evidence<'_>) -> Option<Advice> {
    let percent = |sum: Sample| {
        let lookups = sum.count(Counter::Hits) + sum.count(Counter::Misses);
        (lookups >= 10_000.0).then(|| (100.0 * sum.count(Counter::Hits) / lookups).round())
    };
    let (recent, before) = evidence.recent_and_before();
    let recent = percent(recent)?;
    let before = percent(before)?;
    let detail = phrase!("It was {0} % in the hour before.", before);
    if before - recent < 20.0 {
        return None;
    }
    Some(Advice::new(
        Look,
        phrase!("The hit ratio fell to {0} %", recent),
        detail,
        "overview".into(),
    ))
}

fn clients(evidence: &Evidence<'_>) -> Option<Advice> {
    let clients = evidence.report.number(Field::CONNECTED_CLIENTS);
    let most = evidence.report.number(Field::MAXCLIENTS);
    let detail =
        phrase!("{0} of {1} connections are in use. Further ones are refused.", clients, most);
    if most <= 0.0 || clients < 0.9 * most {
        return None;
    }
    Some(Advice::new(Action, phrase!("maxclients is almost reached"), detail, "nodes".into()))
}

/// The pending output in bytes from which a client is a finding. `limit` is its lowest limit, or 0.
pub fn output_warning(limit: u64) -> u64 {
    if limit == 0 { 64 << 20 } else { limit.div_ceil(2) }
}

fn output_buffer(evidence: &Evidence<'_>) -> Option<Advice> {
    let bytes = evidence.report.number(Field::FULLEST_OUTPUT_BYTES);
    let limit = evidence.report.number(Field::FULLEST_OUTPUT_LIMIT);
    if bytes < output_warning(limit as u64) as f64 {
        return None;
    }
    let title =
        phrase!("Client {0} reads too slowly", evidence.report.text(Field::FULLEST_OUTPUT_ADDR));
    let detail = if limit > 0.0 {
        phrase!("{0} wait to be sent. It is disconnected at {1}.", size(bytes), size(limit))
    } else {
        phrase!("{0} wait to be sent. It has no output limit.", size(bytes))
    };
    Some(Advice::new(Look, title, detail, "nodes".into()))
}

/// Reports for an hour that the server has disconnected a client at a limit.
fn cut_off(evidence: &Evidence<'_>) -> Option<Advice> {
    let ago_s = evidence.report.get(Field::LAST_CUT_OFF_SECONDS_AGO)?.number()?;
    if ago_s >= HOUR_S as f64 {
        return None;
    }

    let detail = match evidence.report.text(Field::LAST_CUT_OFF_LIMIT) {
        "output" => phrase!(
            "It had too much unsent output, and has lost replies or messages. The log names it."
        ),
        "input" => {
            phrase!("Its input exceeded client-query-buffer-limit, or the memory that was left.")
        }
        _ => {
            phrase!("All clients together exceeded maxmemory-clients, or the memory that was left.")
        }
    };
    let title = phrase!("A client was cut off {0} ago", duration(ago_s.max(1.0)));
    Some(Advice::new(Look, title, detail, "nodes".into()))
}

fn certificate(evidence: &Evidence<'_>) -> Option<Advice> {
    let left_s =
        evidence.report.get(Field::CERTIFICATE_EXPIRY_TIME)?.number()? - evidence.unix_s as f64;
    if left_s >= 30.0 * DAY_S {
        return None;
    }
    let title = if left_s > 0.0 {
        phrase!("The TLS certificate expires in {0}", duration(left_s))
    } else {
        phrase!("The TLS certificate has expired")
    };
    let detail = phrase!("Replace the file, and set tls-cert-file again to load it.");
    let severity = if left_s < 7.0 * DAY_S { Action } else { Look };
    Some(Advice::new(severity, title, detail, "access".into()))
}

/// The busy percentages of the idlest and the busiest event loop, over the last `seconds` seconds.
/// Returns `None` if the history is shorter.
fn busy_range(evidence: &Evidence<'_>, seconds: i64) -> Option<(u32, u32)> {
    let loops = evidence.report.rows(Table::IO_THREAD).count().min(LOOPS);
    let sum = Sample::sum(evidence.recorder.samples(1, evidence.steady_s - seconds));
    if i64::from(sum.length_ms) < seconds * 900 {
        return None;
    }
    let percents = sum.busy_ms[..loops].iter().map(|ms| 100 * u32::from(*ms) / sum.length_ms);
    percents.clone().min().zip(percents.max())
}

/// Reports event loops that have had no idle time for half a minute. Commands then queue up.
fn overload(evidence: &Evidence<'_>) -> Option<Advice> {
    let (least, _) = busy_range(evidence, 30)?;
    if least < 95 {
        return None;
    }
    let detail =
        phrase!("INFO commandstats shows with what, and ochre-cli --hotkeys with which keys.");
    Some(Advice::new(Look, phrase!("All event loops are busy"), detail, "overview".into()))
}

/// Reports a busy event loop beside an idle one.
/// One connection belongs to one loop, so few busy connections cannot use the other cores.
fn uneven_loops(evidence: &Evidence<'_>) -> Option<Advice> {
    let (least, most) = busy_range(evidence, 60)?;
    let detail = phrase!(
        "One is {0} % busy, another {1} %. More connections spread the load.",
        most.min(100),
        least
    );
    if most < 90 || least > 30 {
        return None;
    }
    Some(Advice::new(Look, phrase!("The event loops are unevenly busy"), detail, "overview".into()))
}

#[cfg(test)]
mod tests;
