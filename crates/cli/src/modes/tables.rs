//! `--prefixes`, `--slow`, and `--hotkeys` without an LFU policy: the server's long replies as tables.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use ochre_resp::parse::Value;

use super::doctor::{Record, ago, each_server};
use super::human;
use crate::connection::{Connection, is_refusal, pairs};
use crate::options::Options;
use crate::out::sanitize_line;
use crate::print::quote;
use crate::say;

/// The default number of rows.
const ROWS: usize = 20;
/// Time for which `--prefixes` waits for the server's walk, before it prints an estimate.
const WALK_WAIT: Duration = Duration::from_secs(3);
/// Time for which `--hotkeys` lets the server count, in seconds.
const TRACKING_S: u64 = 5;
/// The most keys that HOTKEYS reports.
const HOT_MAX: usize = 64;
/// The characters of a slow command that are shown.
const COMMAND_MAX: usize = 70;

/// Prints a table. All columns are aligned to the right but the last, which may be long.
pub(super) fn print<const COLUMNS: usize>(head: [&str; COLUMNS], rows: Vec<[String; COLUMNS]>) {
    let lines = Vec::from_iter(std::iter::once(head.map(String::from)).chain(rows));
    let width = |at: usize| lines.iter().map(|line| line[at].chars().count()).max().unwrap_or(0);
    let widths: [usize; COLUMNS] = std::array::from_fn(width);
    for line in &lines {
        let cells = line[..COLUMNS - 1].iter().zip(widths);
        let aligned = String::from_iter(cells.map(|(cell, width)| format!("{cell:>width$}  ")));
        say!("{aligned}{}", line[COLUMNS - 1]);
    }
}

fn amount(value: &Value) -> u64 {
    value.integer().unwrap_or(0).unsigned_abs()
}

fn line(value: &Value) -> String {
    sanitize_line(value.bytes().unwrap_or_default())
}

fn percent(part: u64, whole: u64) -> String {
    format!("{:.1} %", 100.0 * part as f64 / whole.max(1) as f64)
}

fn milliseconds(us: u64) -> String {
    format!("{:.1} ms", us as f64 / 1000.0)
}

/// Runs `--prefixes`, on the named database or else on each one that has keys.
pub(super) fn prefixes(options: &Options) -> Result<()> {
    each_server(options, |target| {
        let connection = &mut target.connect()?;
        if options.names_db || target.db != 0 {
            return print_prefixes(connection, target.db, options);
        }

        let databases = match connection.databases() {
            // A user who may not run INFO still gets database 0.
            Err(error) if is_refusal(&error, "") => BTreeMap::new(),
            databases => databases?,
        };
        if databases.is_empty() {
            return print_prefixes(connection, 0, options);
        }

        for (at, db) in databases.into_keys().enumerate() {
            if at > 0 {
                say!("");
            }
            // The connection begins in database 0, and that comes first.
            if db != 0 {
                connection.ask_line(&format!("SELECT {db}"))?;
            }
            print_prefixes(connection, db, options)?;
        }
        Ok(())
    })
}

/// Prints the table of the database `db`, which the connection has selected.
fn print_prefixes(connection: &mut Connection, db: i64, options: &Options) -> Result<()> {
    let began = Instant::now();
    let mut usage = Record(connection.ask_line("MEMORY PREFIXES")?);
    while usage.number("complete") == 0 && began.elapsed() < WALK_WAIT {
        std::thread::sleep(Duration::from_millis(100));
        usage = Record(connection.ask_line("MEMORY PREFIXES")?);
    }

    let groups = usage.get("prefixes").and_then(Value::items).unwrap_or_default();
    let groups = Vec::from_iter(groups.iter().filter_map(|it| it.items()?.first_chunk::<4>()));
    let total = groups.iter().fold(0u64, |sum, [.., bytes]| sum.saturating_add(amount(bytes)));
    let row = |[pattern, kind, keys, bytes]: &[Value; 4]| {
        let bytes = amount(bytes);
        [human(bytes), percent(bytes, total), amount(keys).to_string(), line(kind), line(pattern)]
    };
    let rows = groups.into_iter().take(options.top.unwrap_or(ROWS)).map(row);
    print(["memory", "share", "keys", "type", "pattern"], rows.collect());

    let visited = usage.number("visited");
    if usage.number("complete") == 0 {
        let keys = usage.number("keys");
        say!("Estimated from {visited} of {keys} keys of db {db}. The server goes on counting.");
    } else {
        say!("Measured over all {visited} keys of db {db}, within the last minute.");
    }
    Ok(())
}

/// A logged command as one short line.
fn command_of(entry: &Record) -> String {
    let words = entry.get("args").and_then(Value::items).unwrap_or_default();
    let whole = Vec::from_iter(words.iter().map(line)).join(" ");
    match whole.char_indices().nth(COMMAND_MAX) {
        Some((end, _)) => format!("{}...", &whole[..end]),
        None => whole,
    }
}

/// Runs `--slow`.
pub(super) fn slow(options: &Options) -> Result<()> {
    each_server(options, |target| {
        let connection = &mut target.connect()?;
        let count = options.top.unwrap_or(ROWS).to_string();
        let entries = Record::list(connection, &["RECORDER", "SLOW", &count])?;
        if entries.is_empty() {
            say!("The slow log is empty.");
            return Ok(());
        }

        let ago = ago(connection)?;
        let row = |entry: &Record| {
            let number = |name| entry.number(name).unsigned_abs();
            [
                ago(entry.number("time")),
                milliseconds(number("usec")),
                milliseconds(number("waited-usec")),
                human(number("reply-bytes")),
                entry.text("user"),
                entry.text("addr"),
                command_of(entry),
            ]
        };

        let head = ["when", "took", "waited", "reply", "user", "client", "command"];
        print(head, entries.iter().map(row).collect());
        Ok(())
    })
}

/// Whether the server keeps no LFU counters, but has HOTKEYS. False if it does not say.
pub(super) fn needs_tracking(connection: &mut Connection) -> bool {
    let policy = connection.setting("maxmemory-policy").ok().flatten();
    policy.is_some_and(|it| !it.contains("lfu")) && connection.ask_line("HOTKEYS GET").is_ok()
}

/// Runs `--hotkeys` by HOTKEYS. If the server is tracking already, that run is shown as it is.
pub(super) fn hot_keys(options: &Options) -> Result<()> {
    ensure!(options.pattern.is_none(), "--hotkeys with --pattern needs an LFU maxmemory-policy.");
    let count = options.top.unwrap_or(ROWS).clamp(1, HOT_MAX);
    each_server(options, |target| {
        let connection = &mut target.connect()?;
        let start = format!("HOTKEYS START METRICS 2 CPU NET COUNT {count} DURATION {TRACKING_S}");
        match connection.ask_line(&start) {
            Ok(_) => {
                say!("Watching the keys of all databases for {TRACKING_S} seconds.");
                std::thread::sleep(Duration::from_secs(TRACKING_S));
            }
            Err(error) if is_refusal(&error, "in progress") => {
                say!("Another client has started HOTKEYS. These are its counts so far.");
            }
            Err(error) => return Err(error),
        }
        let report = Record::list(connection, &["HOTKEYS", "GET"])?.pop();
        print_hot(&report.unwrap_or(Record(Value::Null)), count, options.style.shows_text);
        Ok(())
    })
}

/// Prints the keys with the most CPU time, and then the others with the most traffic.
fn print_hot(report: &Record, count: usize, shows_text: bool) {
    let mut keys = BTreeMap::<&[u8], [Option<u64>; 2]>::new();
    for (at, metric) in ["by-cpu-time-us", "by-net-bytes"].into_iter().enumerate() {
        for (key, weight) in report.get(metric).map(pairs).unwrap_or_default().iter().take(count) {
            keys.entry(key.bytes().unwrap_or_default()).or_default()[at] = Some(amount(weight));
        }
    }
    if keys.is_empty() {
        say!("No key was used.");
        return;
    }
    let mut keys = Vec::from_iter(keys);
    keys.sort_by_key(|(_, weights)| std::cmp::Reverse(*weights));
    let total_us = report.number("all-commands-all-slots-us").unsigned_abs();
    let row = |(key, [us, bytes]): (&[u8], [Option<u64>; 2])| {
        let cell = |text: Option<String>| text.unwrap_or_else(|| "-".into());
        let share = us.map(|us| percent(us, total_us));
        [cell(us.map(milliseconds)), cell(share), cell(bytes.map(human)), quote(key, shows_text)]
    };
    print(["CPU time", "share", "traffic", "key"], keys.into_iter().map(row).collect());
}
