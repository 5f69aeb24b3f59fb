//! Findings: rules that read the report, the recorder and the deletions, and name what needs a person.
//!
//! The first rules read symptoms: a refused or delayed command is a finding, whatever its cause.
//! The others warn of causes. Wrong advice is worse than none. So each rule has a floor below which it stays silent, and a test
//! in which it must. `packaging/prometheus/alerts.yaml` has an alert for each rule.

mod clients;
mod cluster;
mod data;
mod disk;
mod group;
mod load;
mod memory;
mod replication;
mod symptoms;

pub use self::clients::output_warning;
use crate::deletions::Deletion;
use crate::recorder::{Recorder, Sample};
use crate::report::{Field, Part, Report, Table};
use crate::words::{Phrase, duration};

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

const RULES: &[(&str, Rule)] = &[
    ("refused", symptoms::refused),
    ("delayed", symptoms::delayed),
    ("mass-deletion", data::mass_deletion),
    ("persistence", data::persistence),
    ("ignored-snapshot", data::ignored_snapshot),
    ("backup", data::backup),
    ("cluster", cluster::cluster),
    ("failed-node", cluster::failed_node),
    ("shared-host", cluster::shared_host),
    ("group", group::nodes),
    ("group-drift", group::drift),
    ("group-restarted", group::restarted),
    ("group-files", group::files),
    ("group-automatic", group::automatic),
    ("majority", replication::majority),
    ("volatile", replication::volatile_group),
    ("primary-port", replication::primary_port),
    ("replication", replication::replication),
    ("resync", replication::resync),
    ("set-aside", replication::set_aside),
    ("no-replica", replication::no_replica),
    ("memory", memory::memory),
    ("no-maxmemory", memory::no_maxmemory),
    ("overhead", memory::overhead),
    ("cold-file", disk::cold_file),
    ("cold-load", disk::cold_load),
    ("fragmentation", memory::fragmentation),
    ("evictions", memory::evictions),
    ("latency", load::latency),
    ("slow-command", load::slow_command),
    ("hit-ratio", load::hit_ratio),
    ("clients", clients::clients),
    ("output-buffer", clients::output_buffer),
    ("cut-off", clients::cut_off),
    ("certificate", clients::certificate),
    ("password-file", clients::password_file),
    ("sentinel-login", clients::sentinel_login),
    ("overload", load::overload),
    ("uneven-loops", load::uneven_loops),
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

#[cfg(test)]
mod tests;
