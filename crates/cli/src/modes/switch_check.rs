//! `--switch-check`: finds what a running Redis or Valkey uses that Ochre lacks. It only reads.
//!
//! The evidence is the server's own: its modules, directives, users, indexes, command counters and key types.
//! A part that the server refuses to show is reported as unchecked, never as fine.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use ochre_config::table::modules::{argument_value, find_argument};

#[cfg(feature = "search")]
use super::definition::index_problem;
use super::key_sizes::{measure_of, with_types};
use super::keyspace::primaries;
use super::settings::{CommandNames, Objection, try_value};
use crate::connection::{Connection, field, pairs, string};
use crate::options::Options;
use crate::print::quote;
use crate::table::OCHRE;
use crate::target::Target;
use crate::{Reported, out, say};

/// The newest versions whose files and streams Ochre is tested with: docs/compatibility.md.
const NEWEST: [(&str, &str, (u32, u32)); 2] =
    [("valkey_version", "Valkey", (9, 1)), ("redis_version", "Redis", (8, 8))];

/// Commands that the counters show although no application sends them.
const INTERNAL: [&str; 3] = ["search.", "_ft.", "timeseries."];

/// The modules whose commands Ochre has built in, each with the prefix of its directives.
const BUILT_IN: [(&str, &str); 5] = [
    ("ReJSON", "json-"),
    ("RedisCompat", "json-"),
    ("search", "search-"),
    ("timeseries", "ts-"),
    ("bf", "bf-"),
];

/// Commands that read the keys of all primaries. They fail in a mixed cluster.
const ON_ALL_PRIMARIES: [&str; 8] = [
    "ft.search",
    "ft.aggregate",
    "ft.hybrid",
    "ts.mget",
    "ts.mrange",
    "ts.mrevrange",
    "ts.queryindex",
    "ts.querylabels",
];

/// Features of newer servers that Ochre leaves out, by the beginning of their commands and type names.
const LEFT_OUT: [(&[&str], &str); 3] = [
    (&["ph", "path"], "Valkey's path hashes"),
    (&["backup"], "Redis' BACKUP; see `backup-url` instead"),
    (&["gcra"], "Redis' GCRA keys (RDB type 36)"),
];

/// The end of a finding about a command or a type, if that belongs to a feature in [`LEFT_OUT`].
fn left_out(name: &str) -> String {
    let found = LEFT_OUT.iter().find(|(starts, _)| starts.iter().any(|it| name.starts_with(it)));
    found.map(|(_, feature)| format!(". Ochre leaves out {feature}")).unwrap_or_default()
}

#[derive(Default)]
struct Findings {
    problems: BTreeSet<String>,
    notes: BTreeSet<String>,
    unchecked: BTreeSet<String>,
}

type Check = fn(&mut Connection, &Target, &mut Findings) -> Result<()>;

const CHECKS: [(&str, Check); 7] = [
    ("version", version),
    ("modules", modules),
    ("search indexes", indexes),
    ("configuration", configuration),
    ("users", users),
    ("commands in use", commands),
    ("types of keys", types),
];

pub(super) fn run(options: &Options, server: &str) -> Result<()> {
    let mut findings = Findings::default();
    for node in primaries(&options.target.at_address(server)?)? {
        say!("Checking {}", node.address());
        for (subject, check) in CHECKS {
            if let Err(error) = check(&mut node.connect()?, &node, &mut findings) {
                findings.unchecked.insert(format!("{subject}: {error:#}"));
            }
        }
    }

    let Findings { problems, notes, unchecked } = findings;
    for (title, lines) in [
        ("Would not work on Ochre", &problems),
        ("Not checked", &unchecked),
        ("Worth knowing", &notes),
    ] {
        if !lines.is_empty() {
            say!("\n{title}:");
            for line in lines {
                say!("  - {line}");
            }
        }
    }

    let is_fine = problems.is_empty() && unchecked.is_empty();
    if !unchecked.is_empty() {
        say!("\nThe check is incomplete.");
    } else if is_fine {
        say!("\nNothing was found that would not work on Ochre.");
        say!("The counters show only the commands since the server's start or CONFIG RESETSTAT.");
    }
    if is_fine { Ok(()) } else { Err(Reported.into()) }
}

fn version(connection: &mut Connection, _: &Target, findings: &mut Findings) -> Result<()> {
    let info = connection.fields("INFO server")?;
    let known =
        NEWEST.iter().find_map(|(field, family, newest)| Some((info.get(*field)?, family, newest)));
    let (version, family, newest) =
        known.ok_or_else(|| anyhow::anyhow!("INFO names no version"))?;
    let mut numbers = version.split('.').map(|number| number.parse().unwrap_or(0));
    let numbers = (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0));
    say!("  {family} {version}");
    if info.contains_key("ochre_version") {
        findings.notes.extend(super::sizing::raw_size(&connection.fields("INFO cache")?));
    }
    let compat = match *family {
        "Valkey" => Some("valkey-9"),
        _ if numbers <= (7, 0) => Some("redis-7.0"),
        _ if numbers < (8, 0) => Some("redis-7.2"),
        _ => None,
    };
    findings.notes.extend(compat.map(|compat| {
        format!("Ochre answers as Redis 8.8 by default. For the replies that your clients know, set: compat {compat}")
    }));
    if numbers > *newest || numbers < (6, 2) {
        findings.unchecked.insert(format!(
            "{family} {version} is not among the versions that Ochre is tested with"
        ));
    }
    Ok(())
}

fn modules(connection: &mut Connection, _: &Target, findings: &mut Findings) -> Result<()> {
    for module in connection.ask_line("MODULE LIST")?.items().unwrap_or_default() {
        let [name, path] =
            ["name", "path"].map(|name| field(module, name).map(string).unwrap_or_default());
        // The commands and keys of built-in modules are checked like all others.
        if let Some((_, prefix)) = BUILT_IN.iter().find(|(known, _)| *known == name) {
            let words = field(module, "args").and_then(|it| it.items()).unwrap_or_default();
            for argument in refused_arguments(prefix, &Vec::from_iter(words.iter().map(string))) {
                findings.problems.insert(format!(
                    "The module {name} is loaded with the argument {argument}, which Ochre lacks"
                ));
            }
        } else if !path.is_empty() && path != "lua" || field(module, "path").is_none() {
            findings.problems.insert(format!(
                "The module {name} is loaded. Ochre loads no modules: remove its loadmodule line"
            ));
        }
    }
    Ok(())
}

/// Gives the definition of each index to the server's parser.
fn indexes(connection: &mut Connection, _: &Target, findings: &mut Findings) -> Result<()> {
    let modules = connection.ask_line("MODULE LIST")?;
    let is_search = |module| field(module, "name").is_some_and(|name| string(name) == "search");
    if !modules.items().unwrap_or_default().iter().any(is_search) {
        return Ok(());
    }
    // Before Redis 8, CONFIG GET does not show these. A limit that is off has a word for its value.
    for option in connection.ask_line("FT.CONFIG GET *")?.items().unwrap_or_default() {
        if let Some([name, value]) = option.items()
            && let Some(id) = find_argument("search-", name.bytes().unwrap_or_default())
            && let Err(objection @ Objection::Lacks(_)) =
                try_value(id, value.bytes().unwrap_or_default())
        {
            findings.problems.insert(format!("The search option {} {objection}", string(name)));
        }
    }

    for name in connection.ask_line("FT._LIST")?.items().unwrap_or_default() {
        let info = connection.ask(&[b"FT.INFO", name.bytes().unwrap_or_default()])?;
        if let Some(why) = index_problem(&info) {
            findings.problems.insert(format!("The index {} cannot be loaded: {why}", string(name)));
        }

        #[cfg(feature = "search")]
        findings.notes.extend(super::definition::notes(&string(name), &info));
    }
    Ok(())
}

#[cfg(not(feature = "search"))]
fn index_problem(_: &ochre_resp::parse::Value) -> Option<String> {
    Some("this build of Ochre has no search".to_owned())
}

/// The arguments of a module that the server would refuse. `ON_TIMEOUT` stands for `search-on-timeout`.
fn refused_arguments<'a>(prefix: &str, words: &'a [String]) -> Vec<&'a str> {
    let find = |word: &str| find_argument(prefix, word.as_bytes());
    let mut words = words.iter().peekable();
    let mut refused_arguments = Vec::new();
    while let Some(name) = words.next() {
        let value = words.next_if(|next| find(next).is_none());
        // A switch may stand without a value.
        let value = value.map_or("yes", String::as_str).as_bytes();
        if find(name).is_none_or(|id| try_value(id, argument_value(id, value)).is_err()) {
            refused_arguments.push(name.as_str());
        }
    }
    refused_arguments
}

#[test]
fn arguments_of_modules_are_known_by_their_directives() {
    let line = "NOGC DEFAULT_DIALECT 2 MINSTEMLEN 4 MULTI_TEXT_SLOP 5 NOTHING 1";
    let words = Vec::from_iter(line.split(' ').map(String::from));
    assert_eq!(refused_arguments("search-", &words), ["MULTI_TEXT_SLOP", "NOTHING"]);
}

fn configuration(connection: &mut Connection, _: &Target, findings: &mut Findings) -> Result<()> {
    let mut unknown = BTreeSet::new();
    for (name, value) in pairs(&connection.ask_line("CONFIG GET *")?) {
        let name = string(name);
        let Some((_, id)) = ochre_config::table::find(name.as_bytes()) else {
            unknown.insert(name);
            continue;
        };
        if let Err(objection) = try_value(id, value.bytes().unwrap_or_default()) {
            findings.problems.insert(format!("The directive {name} {objection}"));
        }
    }

    if !unknown.is_empty() {
        let names = Vec::from_iter(unknown).join(", ");
        findings.notes.insert(format!("Ochre does not know these directives. Remove them from your file, if it has any: {names}"));
    }
    Ok(())
}

/// Whether Ochre has a command, by a name such as `config|get`.
fn has_command(name: &str) -> bool {
    // The table has no rows for the subcommands of modules.
    let name = match name.split_once('|') {
        Some((container, _)) if container.contains('.') => container,
        _ => name,
    };
    name != "script|debug" && OCHRE.commands.contains_key(&name.replace('|', " "))
}

fn users(connection: &mut Connection, _: &Target, findings: &mut Findings) -> Result<()> {
    let commands = CommandNames::new();
    for user in connection.ask_line("ACL LIST")?.items().unwrap_or_default().iter().map(string) {
        let name = user.split(' ').nth(1).unwrap_or_default();
        // A pattern has no blank, but may have parentheses.
        let words = user.split(' ').skip(2).map(|word| word.trim_matches(['(', ')']));
        let rules = words.filter(|word| word.starts_with(['+', '-']));
        for rule in rules.clone().filter(|rule| commands.try_rule(rule).is_err()) {
            findings
                .problems
                .insert(format!("The user {name} has the rule {rule}, which Ochre refuses"));
        }

        let allowed = rules.filter_map(|rule| rule.strip_prefix('+'));
        let is_known = |rule: &&str| match rule.strip_prefix('@') {
            Some(category) => {
                category == "all" || OCHRE.categories.iter().any(|known| known == category)
            }
            None => has_command(rule.split('|').next().unwrap_or_default()),
        };
        for rule in allowed.filter(|rule| !is_known(rule)) {
            findings.notes.insert(format!("The user {name} is allowed {rule}, which Ochre lacks"));
        }
    }
    Ok(())
}

fn commands(connection: &mut Connection, _: &Target, findings: &mut Findings) -> Result<()> {
    let is_cluster =
        connection.fields("INFO cluster")?.get("cluster_enabled").is_some_and(|it| it == "1");
    for (name, counters) in connection.fields("INFO commandstats")? {
        let name = name.trim_start_matches("cmdstat_").to_lowercase();
        let calls = counters.split([',', '=']).nth(1).unwrap_or_default();
        if calls == "0" || INTERNAL.iter().any(|prefix| name.starts_with(prefix)) {
            continue;
        } else if !has_command(&name) {
            findings.problems.insert(format!(
                "The command {} is in use (calls: {calls}){}",
                name.replace('|', " ").to_uppercase(),
                left_out(&name)
            ));
        } else if is_cluster && ON_ALL_PRIMARIES.contains(&name.as_str()) {
            findings.notes.insert("Queries of all shards fail until all primaries are Ochre. Fail over together: see docs/cluster.md".into());
        } else if name.starts_with("eval") || name.starts_with("fcall") {
            findings.notes.insert("Scripts are in use. Ochre runs them with Luau: docs/scripting.md lists the differences".into());
        }
    }
    Ok(())
}

fn types(connection: &mut Connection, target: &Target, findings: &mut Findings) -> Result<()> {
    let databases = connection.databases()?;
    let bar = out::progress(databases.values().copied().fold(0, u64::saturating_add), "keys");

    let mut foreign: BTreeMap<String, (u64, String)> = BTreeMap::new();
    for db in databases.keys() {
        connection.ask_line(&format!("SELECT {db}"))?;
        let mut cursor = None;
        while cursor != Some(0) {
            let (next, keys) = connection.scan(cursor.unwrap_or(0), None, 1000)?;
            bar.inc(keys.len() as u64);
            for (key, kind) in with_types(connection, keys)? {
                // A roaring bitmap loads as a string.
                if measure_of(&kind).is_none() && kind != "bitmap" {
                    let example = || format!("{} in database {db}", quote(&key, false));
                    let (count, _) = foreign.entry(kind).or_insert_with(|| (0, example()));
                    *count += 1;
                }
            }
            cursor = Some(next);
        }
    }

    for (kind, (count, example)) in foreign {
        let address = target.address();
        findings.problems.insert(format!(
            "Keys of the type {kind} on {address} cannot be loaded: {count}, such as {example}{}",
            left_out(&kind)
        ));
    }
    Ok(())
}
