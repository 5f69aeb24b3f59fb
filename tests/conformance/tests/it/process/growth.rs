//! No call on data gets dearer than its documented complexity allows, when its value and the keyspace
//! grow tenfold.
//!
//! The cost is the server's own time for the command. Other work on the machine can only add to that,
//! so the best of several rounds counts. The test belongs to the second tier.

use std::collections::{BTreeMap, BTreeSet};

use ochre_testkit::{Client, Value};

use crate::cluster::nodes::text;
use crate::support::debug_server;

const SIZES: [usize; 2] = [10_000, 100_000];
/// The factor that a larger cache footprint and a logarithm may explain.
const SLACK: f64 = 5.0;
/// A difference of so many microseconds is no growth. Detaching a large value costs about that.
const NOISE_US: f64 = 5.0;
const ROUNDS_MAX: usize = 12;

/// The groups whose commands need no line, because most of them use no data.
const GROUPS_WITHOUT_DATA: [&str; 7] =
    ["server", "connection", "cluster", "sentinel", "pubsub", "scripting", "transactions"];

/// One line of `calls.txt`.
struct Case {
    kind: &'static str,
    commands: &'static str,
}

impl Case {
    fn all() -> impl Iterator<Item = Self> {
        let lines = include_str!("growth/calls.txt").lines().filter(|line| !line.starts_with('#'));
        lines
            .filter_map(|line| line.split_once(' '))
            .map(|(kind, commands)| Self { kind, commands })
    }

    /// The name of the first command's row.
    fn row(&self, rows: &BTreeMap<String, Docs>) -> String {
        let words = Vec::from_iter(self.commands.split([' ', ';']).take(2).map(str::to_lowercase));
        Some(words.join("|")).filter(|name| rows.contains_key(name)).unwrap_or(words[0].clone())
    }

    /// Runs the commands some times. Returns the mean time of the row's calls, in microseconds.
    fn cost_us(&self, client: &mut Client, row: &str) -> Result<f64, String> {
        let repeats = if self.kind == "1" { 20 } else { 1 };
        let commands = Vec::from_iter(self.commands.split("; ")).repeat(repeats);
        client.line("CONFIG RESETSTAT");
        client.send_raw((commands.join("\r\n") + "\r\n").as_bytes());
        let replies = Vec::from_iter(commands.iter().map(|_| client.reply()));
        if let Some(error) = replies.iter().find_map(Value::error) {
            return Err(String::from_utf8_lossy(error).into_owned());
        }
        let counts = client.info("commandstats", &format!("cmdstat_{row}"));
        let mean = counts.split(',').find_map(|part| part.strip_prefix("usec_per_call="));
        Ok(mean.unwrap().parse().unwrap())
    }

    fn check(&self, clients: &mut [Client; 2], row: &str) -> Result<(), String> {
        let allowed = if self.kind == "1" { SLACK } else { 10.0 * SLACK };
        let mut small_us = f64::MAX;
        let mut large_us = f64::MAX;
        for round in 1..=ROUNDS_MAX {
            small_us = small_us.min(self.cost_us(&mut clients[0], row)?);
            large_us = large_us.min(self.cost_us(&mut clients[1], row)?);
            // A disturbed round on the small data would hide any growth.
            if round >= 3 && large_us <= allowed * small_us + NOISE_US {
                return Ok(());
            }
        }
        Err(format!("{small_us} us grow to {large_us} us"))
    }
}

struct Docs {
    group: String,
    complexity: String,
}

/// The commands and subcommands in a reply to COMMAND DOCS.
fn rows(reply: &Value) -> BTreeMap<String, Docs> {
    let mut all = BTreeMap::new();
    for [name, docs] in reply.items().unwrap().as_chunks().0 {
        let pairs = docs.items().unwrap().as_chunks().0;
        let field = |name| pairs.iter().find(|[it, _]| text(it) == name).map(|[_, value]| value);
        if let Some(subcommands) = field("subcommands") {
            all.extend(rows(subcommands));
            continue;
        }
        let group = text(field("group").unwrap());
        let complexity = field("complexity").map(text).unwrap_or_default();
        all.insert(text(name).to_lowercase(), Docs { group, complexity });
    }
    all
}

#[test]
fn each_command_on_data_has_a_line_that_agrees_with_its_documentation() {
    let server = debug_server(&[]);
    let rows = rows(&server.client().line("COMMAND DOCS"));
    let covered = BTreeSet::from_iter(Case::all().map(|case| case.row(&rows)));
    let on_data = rows.iter().filter(|(_, docs)| !GROUPS_WITHOUT_DATA.contains(&&*docs.group));
    let missing = Vec::from_iter(on_data.map(|(name, _)| name).filter(|it| !covered.contains(*it)));
    assert!(missing.is_empty(), "growth/calls.txt lacks {missing:?}");

    let linear = Case::all().filter(|case| case.kind == "N").map(|case| case.row(&rows));
    let wrong = Vec::from_iter(linear.filter(|row| rows[row].complexity == "O(1)"));
    assert!(wrong.is_empty(), "these are documented as O(1): {wrong:?}");
}

#[test]
#[ignore = "measures time: cargo xtask ci peers"]
fn no_call_grows_faster_than_its_line_says() {
    let servers = SIZES.map(|_| debug_server(&["--busy-reply-threshold", "0"]));
    let mut clients = servers.each_ref().map(|server| server.client());
    for (client, size) in clients.iter_mut().zip(SIZES) {
        client.line("FT.CREATE index PREFIX 1 doc: SCHEMA text TEXT WITHSUFFIXTRIE tag TAG n NUMERIC SORTABLE INDEXMISSING");
        for last in (1000..=size).step_by(1000) {
            let fill = ["EVAL", include_str!("growth/fill.lua"), "0", &last.to_string()];
            assert_eq!(client.cmd(&fill).error().map(String::from_utf8_lossy), None);
        }
    }
    let rows = rows(&clients[0].line("COMMAND DOCS"));
    let mut failures = Vec::new();
    for case in Case::all().filter(|case| case.kind != "-") {
        if let Err(reason) = case.check(&mut clients, &case.row(&rows)) {
            failures.push(format!("{}: {reason}", case.commands));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
