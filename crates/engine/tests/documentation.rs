//! COMPAT.md lists the supported Redis and Valkey commands and is generated from the command table.
//! This test fails if it is out of date. To regenerate it, run:
//!
//! `OCHRE_UPDATE_DOCS=1 cargo test -p ochre-engine --test documentation`

#![expect(clippy::disallowed_methods, reason = "tests use their files directly")]

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::PathBuf;

use ochre_engine::state::registry::{Registry, Row};

/// The commands of Redis and Valkey; see the file's first line.
const PEERS: &str = include_str!("data/commands.csv");
/// Sentinel subcommands are in no table, so their names come from the dispatch code.
const SENTINEL: &str = include_str!("../../sentinel/src/commands/mod.rs");

#[test]
fn the_list_of_commands_is_up_to_date() {
    let path = root().join("COMPAT.md");
    let expected = document();
    if std::env::var_os("OCHRE_UPDATE_DOCS").is_some() {
        std::fs::write(&path, &expected).unwrap();
    }
    let found = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(found == expected, "COMPAT.md is out of date: cargo xtask codegen writes it");
}

fn document() -> String {
    let registry = ochre_engine::commands::table::standard();
    let mut families: Vec<(&str, Vec<String>)> = Vec::new();
    let mut have = 0;
    let mut all = 0;
    for line in PEERS.lines().filter(|line| !line.starts_with('#')) {
        let fields: Vec<&str> = line.split(',').collect();
        let [family, name, redis, redis88, valkey, since_redis, since_valkey] = fields[..] else {
            continue;
        };
        let full = name.replace(' ', "|");
        let row = registry.by_full_name(full.as_bytes()).filter(|row| row.full_name == full);
        let supported = match name.split_once(' ') {
            Some(("sentinel", sub)) => SENTINEL.contains(&format!("\"{sub}\"")),
            None if name == "sentinel" => true,
            // The command only answers that there is no debugger.
            Some(("script", "debug")) => false,
            // These commands parse their subcommands themselves.
            Some((command @ ("json.debug" | "ft.config" | "ft.cursor"), _)) => {
                registry.by_full_name(command.as_bytes()).is_some()
            }
            _ => row.is_some(),
        };
        all += 1;
        have += usize::from(supported);
        let since = if since_redis.is_empty() { since_valkey } else { since_redis };
        let mark = |flag: &str| match flag {
            "y" => "yes",
            "m" => "module",
            _ => "",
        };
        let row = format!(
            "| {} | {} | {} | {} | {since} | {} |",
            name.to_uppercase(),
            mark(redis),
            mark(redis88),
            mark(valkey),
            match row {
                _ if supported => "yes",
                _ if name == "script debug" => "says that there is no debugger",
                _ => "no",
            }
        );
        match families.last_mut() {
            Some((last, rows)) if *last == family => rows.push(row),
            _ => families.push((family, vec![row])),
        }
    }
    let mut out = format!(
        "# Commands\n\nEvery command of Redis 8.0, Redis 8.8 and Valkey 9.1, and whether Ochre has it: {have} of {all}. \
         Written by `cargo xtask codegen` from the command table; a check fails when it is out of date. \
         The differences of the bundled data types are at the end.\n"
    );
    for (family, rows) in families {
        // Writing to a string cannot fail.
        let _ = write!(
            out,
            "\n## {family}\n\n| command | Redis 8.0 | Redis 8.8 | Valkey 9.1 | since | Ochre |\n|---|---|---|---|---|---|\n{}\n",
            rows.join("\n")
        );
    }
    out.push_str("\n## Newer commands, and those that only Ochre has\n\n| command | arguments | |\n|---|---|---|\n");
    for row in own(registry) {
        let name = row.full_name.to_uppercase().replace('|', " ");
        let syntax = row.spec.syntax.replace('|', "\\|");
        let _ = writeln!(out, "| {name} | {syntax} | {} |", row.spec.summary);
    }
    out + &differences()
}

/// The chapters' sections on what Ochre lacks, and on the differences of each data type.
#[expect(clippy::unwrap_used, reason = "a failure here is a failed test")]
fn differences() -> String {
    let sections =
        ["json", "search", "vector-sets", "time-series", "arrays", "sketches"].map(|name| {
            let path = format!("docs/types/{name}.md");
            let text = std::fs::read_to_string(root().join(&path)).unwrap();
            let title = text.lines().next().unwrap().trim_start_matches("# ");
            let (_, section) = text.split_once("\n## Differences").unwrap();
            format!("\n## [{title}]({path}): differences{section}")
        });
    let text = std::fs::read_to_string(root().join("docs/compatibility.md")).unwrap();
    let (_, lacking) = text.split_once("\n## What Redis 8.8 has").unwrap();
    let lacking = lacking.replace("](", "](docs/");
    format!("\n## What Redis 8.8 has{lacking}{}", sections.concat())
}

fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Commands that neither Redis 8.8 nor Valkey 9.1 has, sorted by name.
fn own(registry: &Registry) -> Vec<&Row> {
    let peers: BTreeSet<String> =
        PEERS.lines().filter_map(|line| Some(line.split(',').nth(1)?.replace(' ', "|"))).collect();
    let is_own = |row: &&Row| !peers.contains(&row.full_name) && row.spec.name != "help";
    let mut own: Vec<&Row> = registry.rows().iter().filter(is_own).collect();
    own.sort_by_key(|row| &row.full_name);
    own
}
