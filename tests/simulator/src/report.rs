//! The result of a run, as text for a person and for the program that runs many seeds.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use crate::checks::Verdict;
use crate::history::{History, Line, NEVER};
use crate::journals;
use crate::plan::Plan;
use crate::world::World;

/// The rare paths that runs should reach, each with a text that is logged on it.
pub const RARE_PATHS: &[(&str, &str)] = &[
    ("a torn AOF is cut", "Truncating the AOF"),
    ("an AOF is rewritten after a failed fsync", "rewritten from memory. Writes"),
    ("a snapshot is newer than the AOF", "was off when the last snapshot"),
    ("a save is cancelled", "Saving was cancelled"),
    ("a shutdown is refused", "can't exit"),
    ("a shutdown comes during a load", "shutdown signal during loading"),
    ("a replica applies in parallel", "on several threads while it lags"),
    ("values are compressed", " compressed values"),
    ("cold values are compacted", "has compacted its cold values"),
    ("a cold value cannot be read", "read the file of maxdisk"),
    ("a partial synchronization", "accepted a Partial"),
    ("a load of the primary's snapshot is given up", "Discarding temporary DB"),
    ("the backlog is freed", "backlog freed"),
    ("a replica diverges", "lacks a write of its primary"),
    ("a replica keeps its data", "Keeping the data for"),
    ("data is set aside", "The old data is in"),
    ("FAILOVER succeeds", "Failover complete"),
    ("sentinels fail over", "+promoted-slave"),
    ("a sentinel gives up a failover", "-failover-abort"),
    ("a cluster fails over", "Failover election won"),
    ("an election expires", "Failover attempt expired"),
    ("a restarted primary yields", "Asking the replicas to take over"),
    ("it yields in vain", "No replica has taken over"),
    ("a replica migrates", "Migrating to orphaned"),
    ("an imported slot is defended", "still claims slots that it has migrated"),
    ("keys of a lost slot are deleted", "Deleting keys in dirty slot"),
    ("a group has a second leader", "leads term 2"),
    ("a candidate catches up", "catches up from"),
    ("a node keeps its ID over a restart", "its old ID"),
    ("a replica turns to its group's leader", "Following it from now on"),
    ("a group is founded from its list", "This node founds the group"),
    ("a group restarts by itself", "By group-restart automatic"),
    ("the operator founds a group", "FAILOVER FOUND requested"),
    ("a candidate steps back", "and steps back"),
    ("a leader without a quorum steps back", "no majority has followed it"),
    ("a leader yields for its disk", "because its disk hangs"),
    ("a leader hands over by itself", "This leader hands over"),
    ("slots move between groups", "the target has the slots"),
    ("slots that were leaving stay", "the slots stay here"),
    ("a group claims its slots again", "because this group has their keys"),
];

/// Lines that say nothing about a failure.
const ROUTINE: &[&str] = &[
    "oO0O",
    "Ochre version",
    "Configuration loaded",
    "Running mode",
    "Server initialized",
    "sync started",
    "Loading RDB",
    "RDB age",
    "RDB memory",
    "Reading RDB",
    "DB loaded from",
    "Done loading",
    "Saving...",
    "Background saving started",
    "Background saving terminated",
    "CONFIG REWRITE executed",
    "Loading DB in memory",
    "sync: receiving",
    "+failover-state",
    "+slave",
];
/// Maximum number of log lines in a short history.
const LINES_SHOWN: usize = 45;

/// The amount of history that a report includes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Detail {
    /// For a failure: all faults and orders, and the last lines of the logs without repetitions.
    #[default]
    Short,
    /// Everything, with each change of a server's journals.
    Full,
    /// As `Short`. Each turn of a thread and each packet goes to the standard error meanwhile.
    Trace,
}

/// The result of one run.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Report {
    /// The broken rule's name, a colon, and what has happened.
    pub failure: Option<String>,
    /// The plan and the history.
    pub story: String,
    /// The rare paths, and the rows of `docs/loss.md`, that the run has reached.
    pub reached: Vec<String>,
    /// The simulated time, in whole seconds.
    pub seconds: u64,
    /// A fingerprint that is equal for identical histories.
    pub fingerprint: String,
}

impl Report {
    pub(crate) fn new(world: &World, plan: &Plan, verdict: &Verdict, detail: Detail) -> Self {
        let history = &*world.history();
        let lines = || history.lives.iter().flat_map(|life| &life.log).chain(&history.actions);
        let is_logged = |text: &str| lines().any(|line| line.text.contains(text));
        let paths = RARE_PATHS.iter().filter(|(_, text)| is_logged(text));
        let paths = paths.map(|(name, _)| name).chain(&verdict.reached);
        let losses = verdict.losses.iter().map(|row| format!("an allowed loss: {row}"));
        let violation = verdict.violation.as_ref();
        let end = if detail == Detail::Full { Some(NEVER) } else { violation.map(|it| it.time) };
        Self {
            failure: violation.map(|it| format!("{}: at {:.3?}, {}", it.rule, it.time, it.text)),
            story: end.map(|end| outline(plan) + &story(history, end, detail)).unwrap_or_default(),
            reached: paths.map(|name| (*name).to_owned()).chain(losses).collect(),
            seconds: world.now().as_secs(),
            fingerprint: format!("{:016x}", world.simulation.fingerprint()),
        }
    }

    /// Reads the text that `Display` has written.
    pub fn parse(text: &str) -> Self {
        let mut report = Self::default();
        for line in text.lines() {
            match line.split_once(": ") {
                Some(("FAILED", text)) => report.failure = Some(text.to_owned()),
                Some(("reached", names)) => {
                    report.reached = names.split_terminator("; ").map(str::to_owned).collect();
                }
                Some(("simulated seconds", number)) => report.seconds = number.parse().unwrap_or(0),
                Some(("fingerprint", text)) => text.clone_into(&mut report.fingerprint),
                _ => report.story.extend([line, "\n"]),
            }
        }
        report
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.story)?;
        if let Some(failure) = &self.failure {
            writeln!(f, "FAILED: {failure}")?;
        } else {
            writeln!(f, "passed")?;
        }
        writeln!(f, "reached: {}", self.reached.join("; "))?;
        writeln!(f, "simulated seconds: {}", self.seconds)?;
        writeln!(f, "fingerprint: {}", self.fingerprint)
    }
}

fn outline(plan: &Plan) -> String {
    let Plan { topology, shards, node_timeout, .. } = plan;
    let mut text =
        format!("{topology:?}, {shards} shards, timeout {node_timeout:?}. The servers save:");
    for (node, server) in plan.servers.iter().enumerate() {
        text += &format!(" {node}={:?}", server.persistence);
        text += if server.is_protected { "" } else { " (unprotected)" };
        text += if server.is_misconfigured { " (one database)" } else { "" };
    }
    if let Some(kubernetes) = plan.kubernetes {
        text += &format!(". {kubernetes:?}");
    }
    if let Some(peers) = plan.peers {
        text += &format!(". {peers:?}");
    }
    if !plan.sentinels.is_empty() {
        text += &format!(". Sentinels: {:?}", Vec::from_iter(plan.sentinels.clone()));
    }
    format!("{text}\nsettings: {}\n", plan.directives.join(", "))
}

/// The history up to `end`, in the order of time.
fn story(history: &History, end: Duration, detail: Detail) -> String {
    let mut lines = Vec::new();
    for life in &history.lives {
        let mut add = |time, text: &str| {
            lines.push(Line { time, text: format!("node {}: {text}", life.node) });
        };
        let mut last_times = BTreeMap::new();
        for Line { time, text } in life.log.iter().filter(|line| line.time <= end) {
            let last_time = last_times.insert(text, *time);
            let is_repeated = last_time.is_some_and(|last| *time < last + crate::seconds(7));
            let is_routine = ROUTINE.iter().any(|words| text.contains(words));
            if detail == Detail::Full || !(is_repeated || is_routine) {
                add(*time, text);
            }
        }
        for state in life.states.iter().filter(|_| detail == Detail::Full) {
            let lengths = state.last.map(|entry| history.journals.entries[entry].position);
            let lengths =
                lengths.iter().enumerate().map(|(at, it)| format!(" {}={it}", journals::key(at)));
            add(
                state.time,
                &format!("{:?} with entries{}", state.role, lengths.collect::<String>()),
            );
        }
    }
    lines.sort_by_key(|line| line.time);
    if detail != Detail::Full {
        lines.drain(..lines.len().saturating_sub(LINES_SHOWN));
    }
    for Line { time, text } in history.actions.iter().filter(|action| action.time <= end) {
        lines.push(Line { time: *time, text: format!("** {text}") });
    }
    lines.sort_by_key(|line| line.time);
    let shown = |line: &Line| format!("{:8.3} {}\n", line.time.as_secs_f64(), line.text);
    shorten_ids(history, &lines.iter().map(shown).collect::<String>())
}

/// Replaces the ID of a node by its number, and cuts other IDs short.
fn shorten_ids(history: &History, text: &str) -> String {
    const ID_LENGTH: usize = 40;
    let mut nodes = BTreeMap::new();
    for life in &history.lives {
        if let Some(id) = life.id() {
            nodes.insert(id, format!("<{}>", life.node));
        }
    }
    let mut shortened = String::new();
    for piece in text.split_inclusive(|it: char| !it.is_ascii_hexdigit()) {
        match piece.split_at_checked(ID_LENGTH).filter(|(_, rest)| rest.len() == 1) {
            Some((id, rest)) => shortened.extend([nodes.get(id).map_or(&id[..6], |it| it), rest]),
            None => shortened.push_str(piece),
        }
    }
    shortened
}
