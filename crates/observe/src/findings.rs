//! Findings: rules that read the report, the recorder and the deletions, and name what needs a person.
//!
//! Wrong advice is worse than none. So each rule has a floor below which it stays silent, and a test
//! in which it must. `packaging/prometheus/alerts.yaml` has an alert for each rule.

use crate::deletions::{Deletion, Verb};
use crate::phrase;
use crate::recorder::{Counter, LOOPS, Recorder, Sample};
use crate::report::{Report, Value};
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
    /// The urgency.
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
    /// The history.
    pub recorder: &'a Recorder,
    /// The mass deletions, oldest first.
    pub deletions: &'a [Deletion],
    /// The time in Unix seconds.
    pub unix_s: i64,
    /// The time in steady seconds, which the recorder uses.
    pub steady_s: i64,
}

type Found = Option<(Severity, Phrase, Phrase, String)>;
type Rule = fn(&Evidence<'_>) -> Found;

use Severity::{Action, Look};

const RULES: &[(&str, Rule)] = &[
    ("mass-deletion", mass_deletion),
    ("persistence", persistence),
    ("backup", backup),
    ("cluster", cluster),
    ("replication", replication),
    ("set-aside", set_aside),
    ("no-replica", no_replica),
    ("memory", memory),
    ("evictions", evictions),
    ("latency", latency),
    ("slow-command", slow_command),
    ("hit-ratio", hit_ratio),
    ("clients", clients),
    ("output-buffer", output_buffer),
    ("certificate", certificate),
    ("uneven-loops", uneven_loops),
];

/// The names of all rules.
pub fn rules() -> impl Iterator<Item = &'static str> {
    RULES.iter().map(|(name, _)| *name)
}

/// Runs all rules. The urgent findings come first.
pub fn find(evidence: &Evidence<'_>) -> Vec<Finding> {
    let found = RULES.iter().filter_map(|(rule, check)| {
        let (severity, title, detail, link) = check(evidence)?;
        Some(Finding { rule, severity, title, detail, link })
    });
    let mut found = Vec::from_iter(found);
    found.sort_by_key(|finding| finding.severity);
    found
}

const HOUR_S: i64 = 3600;
const DAY_S: f64 = 86_400.0;

impl Evidence<'_> {
    /// The samples of 10 seconds from the last `seconds`.
    fn last(&self, seconds: i64) -> impl Iterator<Item = &Sample> + Clone {
        self.recorder.samples(10, self.steady_s - seconds)
    }

    /// The sums of the last five minutes, and of the hour before them.
    fn recent_and_before(&self) -> (Sample, Sample) {
        let before = self.last(HOUR_S + 300).filter(|sample| sample.end_s <= self.steady_s - 300);
        (Sample::sum(self.last(300)), Sample::sum(before))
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

/// A flush, or a deletion of a tenth of the keys or more. Applications make smaller ones all day.
fn mass_deletion(it: &Evidence<'_>) -> Found {
    let keys = it.report.rows("db").filter_map(|(_, db)| db.part("keys")?.number()).sum::<f64>();
    let matters = |deletion: &&Deletion| {
        (deletion.verb != Verb::Del || deletion.keys as f64 * 9.0 >= keys)
            && !deletion.is_restored()
            && (deletion.hold.is_some() || it.unix_s - deletion.last_s < HOUR_S)
    };
    let deletion = it.deletions.iter().filter(matters).max_by_key(|deletion| deletion.keys)?;
    let (ago, who) = (duration((it.unix_s - deletion.last_s).max(1) as f64), &deletion.who);
    let (severity, detail) = match &deletion.hold {
        Some(hold) if hold.snapshot_s.is_none() => (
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
    Some((severity, deletion.summary(), detail, format!("recovery?id={}", deletion.id)))
}

fn persistence(it: &Evidence<'_>) -> Found {
    let has_failed = |field| it.report.text(field) == "err";
    if has_failed("aof_last_write_status") {
        let detail = phrase!(
            "The error was: {0}. Repair the disk or free space, and do not restart. The server recovers by itself.",
            it.report.text("aof_last_write_error")
        );
        return Some((Action, phrase!("The AOF cannot be written"), detail, "recovery".into()));
    }
    let title = if has_failed("rdb_last_bgsave_status") {
        phrase!("The last snapshot failed")
    } else if has_failed("aof_last_bgrewrite_status") {
        phrase!("The last AOF rewrite failed")
    } else {
        return None;
    };
    let detail =
        phrase!("Check the free space and permissions of the directory. The log has the error.");
    Some((Action, title, detail, "recovery".into()))
}

fn backup(it: &Evidence<'_>) -> Found {
    let report = it.report;
    let (next_s, link) = (report.number("backup_next_time"), "recovery".into());
    if report.number("backup_enabled") == 0.0 {
        None
    } else if report.text("backup_last_status") == "err" {
        let detail = phrase!("The error was: {0}", report.text("backup_last_error"));
        Some((Action, phrase!("The last backup failed"), detail, link))
    } else {
        let late_s = it.unix_s as f64 - next_s;
        let detail = phrase!("Another snapshot may be in its way, or the destination is slow.");
        (next_s > 0.0 && late_s > HOUR_S as f64)
            .then(|| (Look, phrase!("The backup is {0} late", duration(late_s)), detail, link))
    }
}

fn cluster(it: &Evidence<'_>) -> Found {
    let (report, link) = (it.report, "nodes".into());
    let (voters, size) = (report.number("cluster_other_voters"), report.number("cluster_size"));
    match report.text("cluster_state") {
        "fail" => {
            let served = count(report.number("cluster_slots_ok") as u64);
            let detail = phrase!("{0} of 16,384 slots have a primary that answers.", served);
            Some((Action, phrase!("The cluster is down"), detail, link))
        }
        "ok" if report.number("connected_slaves") > 0.0 && voters * 2.0 <= size => {
            let needed = (size / 2.0).floor() + 1.0;
            let detail = phrase!(
                "A failover needs the votes of {0} primaries. Other primaries that answer: {1}.",
                needed,
                voters
            );
            Some((Look, phrase!("No majority can vote for a replica of this node"), detail, link))
        }
        _ => None,
    }
}

/// A replica acknowledges once a second, so ten seconds are no hiccup.
fn replication(it: &Evidence<'_>) -> Found {
    let (report, link) = (it.report, "nodes".into());
    if report.get("waiting_for_failover").or(report.get("master_lost_history")).is_some() {
        let title = phrase!("The primary has restarted with less data than a replica");
        let detail = phrase!("It refuses writes until that replica takes over, for 30 s at most.");
        return Some((Action, title, detail, link));
    }
    if let Some(reason) = report.get("replica_diverged_reason") {
        let title = phrase!("This replica lacks a write of its primary");
        return Some((Action, title, phrase!("The error was: {0}", reason), link));
    }
    let down_s = match report.number("master_link_down_since_seconds") {
        ..0.0 => report.number("uptime_in_seconds"),
        seconds => seconds,
    };
    if down_s >= 10.0 && report.number("master_sync_in_progress") == 0.0 {
        let (host, port) = (report.text("master_host"), report.number("master_port"));
        let detail = phrase!(
            "{0}:{1} has not answered for {2}. The log has the reason.",
            host,
            port,
            duration(down_s)
        );
        return Some((Action, phrase!("The link to the primary is down"), detail, link));
    }
    let number = |replica: &Value, part| replica.part(part).and_then(Value::number).unwrap_or(0.0);
    let written = Sample::sum(it.last(20)).count(Counter::NetIn);
    report.rows("slave").find_map(|(_, replica)| {
        let behind = report.number("master_repl_offset") - number(replica, "offset");
        let is_late = number(replica, "lag") >= 10.0 || behind > written.max(64e6);
        (replica.part("state")? == &"online".into() && is_late).then_some(())?;
        let title =
            phrase!("Replica {0}:{1} is behind", replica.part("ip")?, replica.part("port")?);
        let detail = phrase!("A failover to it would lose {0} of writes.", size(behind));
        Some((Look, title, detail, link.clone()))
    })
}

/// The copy may have writes that no server has any more. The finding lasts for a day.
fn set_aside(it: &Evidence<'_>) -> Found {
    let file = it.report.get("set_aside_file")?;
    if it.unix_s as f64 - it.report.number("set_aside_time") > DAY_S {
        return None;
    }
    let title = phrase!("A full synchronization may have dropped writes");
    let detail = phrase!("The data before a full synchronization is kept in {0}", file);
    Some((Look, title, detail, "nodes".into()))
}

/// A server that never had a replica is meant to be alone.
fn no_replica(it: &Evidence<'_>) -> Found {
    let report = it.report;
    let has_served = report.number("sync_full") + report.number("sync_partial_ok") > 0.0;
    let expects = has_served || report.number("sentinels_watching") > 0.0;
    (report.text("role") == "master" && report.number("connected_slaves") == 0.0 && expects)
        .then_some(())?;
    let detail = phrase!("Nothing takes over if this server fails.");
    Some((Look, phrase!("No replica is connected"), detail, "nodes".into()))
}

/// A cache that evicts is meant to be full.
fn memory(it: &Evidence<'_>) -> Found {
    let (used, maxmemory) = (it.report.number("used_memory"), it.report.number("maxmemory"));
    if maxmemory > 0.0 && it.report.text("maxmemory_policy") != "noeviction" {
        return None;
    }
    let limit = if maxmemory > 0.0 { maxmemory } else { it.report.number("process_memory_max") };
    if limit > 0.0 && used >= 0.95 * limit {
        let detail =
            phrase!("{0} of {1} are in use, and no key is evicted.", size(used), size(limit));
        return Some((Action, phrase!("Memory is almost full"), detail, "keys".into()));
    }
    // The slowest of the last three quarters of an hour, so that one import predicts nothing.
    let at = |ago_s: i64| {
        Some(
            it.last(ago_s).next().filter(|first| first.end_s < it.steady_s - ago_s + 60)?.memory
                as f64,
        )
    };
    let levels = [at(2700)?, at(1800)?, at(900)?, used];
    let per_s = levels.windows(2).map(|pair| (pair[1] - pair[0]) / 900.0).fold(f64::MAX, f64::min);
    let left_s = (limit - used) / per_s;
    (per_s > 0.0 && (0.0..DAY_S).contains(&left_s)).then_some(())?;
    let title = phrase!("Memory reaches its limit in about {0}", duration(left_s));
    let detail =
        phrase!("It grows by {0} per hour, towards {1}.", size(per_s * 3600.0), size(limit));
    Some((Look, title, detail, "keys".into()))
}

fn evictions(it: &Evidence<'_>) -> Found {
    let first = it.recorder.samples(60, 0).find(|sample| sample.count(Counter::Evicted) > 0.0)?;
    (it.steady_s - first.end_s < HOUR_S).then_some(())?;
    let keys = count(Sample::sum(it.last(HOUR_S + 60)).count(Counter::Evicted) as u64);
    let detail = phrase!(
        "Memory reached maxmemory {0} ago. {1} keys were evicted since.",
        it.ago(first),
        keys
    );
    Some((Look, phrase!("Evictions have begun"), detail, "keys".into()))
}

fn latency(it: &Evidence<'_>) -> Found {
    let busy = it.last(HOUR_S).filter(|sample| sample.count(Counter::Commands) >= 1000.0);
    let mut p99s = Vec::from_iter(busy.map(|sample| (sample.quantile_us(0.99), sample)));
    p99s.sort_by(|a, b| a.0.total_cmp(&b.0));
    let ((usual, _), (worst, when)) = (*p99s.get(p99s.len() / 2)?, *p99s.last()?);
    (worst >= 1000.0 && worst >= 10.0 * usual).then_some(())?;
    let title = phrase!("p99 latency rose to {0}", duration(worst / 1e6));
    let detail = phrase!(
        "{0} ago. It is usually below {1}.",
        it.ago(when),
        duration((usual / 1e6).max(1e-4))
    );
    Some((Look, title, detail, it.around(when)))
}

fn slow_command(it: &Evidence<'_>) -> Found {
    let worst = it.last(HOUR_S).max_by_key(|sample| sample.slowest_us)?;
    (worst.slowest_us >= 250_000).then_some(())?;
    let (report, took) = (it.report, duration(f64::from(worst.slowest_us) / 1e6));
    let is_logged = report.number("slowest_usec") >= 0.99 * f64::from(worst.slowest_us);
    Some(match is_logged {
        true => {
            let (user, addr) = (report.text("slowest_user"), report.text("slowest_addr"));
            let title = phrase!("{0} took {1}", report.text("slowest_command"), took);
            (
                Look,
                title,
                phrase!("{0} ago, by user {1} from {2}.", it.ago(worst), user, addr),
                it.around(worst),
            )
        }
        false => {
            let detail = phrase!("{0} ago. The slow log does not have it.", it.ago(worst));
            (Look, phrase!("A command took {0}", took), detail, it.around(worst))
        }
    })
}

fn hit_ratio(it: &Evidence<'_>) -> Found {
    let percent = |sum: Sample| {
        let lookups = sum.count(Counter::Hits) + sum.count(Counter::Misses);
        (lookups >= 10_000.0).then(|| (100.0 * sum.count(Counter::Hits) / lookups).round())
    };
    let (recent, before) = it.recent_and_before();
    let (recent, before) = (percent(recent)?, percent(before)?);
    let detail = phrase!("It was {0} % in the hour before.", before);
    (before - recent >= 20.0)
        .then(|| (Look, phrase!("The hit ratio fell to {0} %", recent), detail, "overview".into()))
}

fn clients(it: &Evidence<'_>) -> Found {
    let (clients, most) = (it.report.number("connected_clients"), it.report.number("maxclients"));
    let detail =
        phrase!("{0} of {1} connections are in use. Further ones are refused.", clients, most);
    (most > 0.0 && clients >= 0.9 * most)
        .then(|| (Action, phrase!("maxclients is almost reached"), detail, "nodes".into()))
}

fn output_buffer(it: &Evidence<'_>) -> Found {
    let bytes = it.report.number("fullest_output_bytes");
    let limit = it.report.number("fullest_output_limit");
    let title = phrase!("Client {0} reads too slowly", it.report.text("fullest_output_addr"));
    let detail =
        phrase!("{0} wait to be sent. It is disconnected at {1}.", size(bytes), size(limit));
    (limit > 0.0 && bytes >= limit / 2.0).then(|| (Look, title, detail, "nodes".into()))
}

fn certificate(it: &Evidence<'_>) -> Found {
    let left_s = it.report.get("certificate_expiry_time")?.number()? - it.unix_s as f64;
    (left_s < 30.0 * DAY_S).then_some(())?;
    let title = match left_s > 0.0 {
        true => phrase!("The TLS certificate expires in {0}", duration(left_s)),
        false => phrase!("The TLS certificate has expired"),
    };
    let detail = phrase!("Replace the file, and set tls-cert-file again to load it.");
    Some((if left_s < 7.0 * DAY_S { Action } else { Look }, title, detail, "access".into()))
}

/// One connection belongs to one loop, so few busy connections cannot use the other cores.
fn uneven_loops(it: &Evidence<'_>) -> Found {
    let loops = it.report.rows("io_thread_").count().min(LOOPS);
    let sum = Sample::sum(it.recorder.samples(1, it.steady_s - 60));
    let percents =
        sum.busy_ms[..loops].iter().map(|ms| 100 * u32::from(*ms) / sum.length_ms.max(1));
    let (most, least) = (percents.clone().max()?, percents.min()?);
    let detail = phrase!(
        "One is {0} % busy, another {1} %. More connections spread the load.",
        most.min(100),
        least
    );
    (sum.length_ms >= 55_000 && most >= 90 && least <= 30)
        .then(|| (Look, phrase!("The event loops are unevenly busy"), detail, "overview".into()))
}

#[cfg(test)]
mod tests;
