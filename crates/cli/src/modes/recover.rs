//! `--recover`: lists mass deletions, or has the server undo one and waits for the result.
//!
//! The server does the work, so it goes on after Ctrl-C.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use ochre_resp::parse::Value;

use super::doctor::{Record, ago, each_server};
use super::keyspace::primaries;
use crate::connection::Connection;
use crate::options::Options;
use crate::out::sanitize_line;
use crate::say;

const POLL: Duration = Duration::from_millis(200);

/// Maximum time between deletions on different cluster nodes that count as one incident, in
/// seconds.
const SPREAD_S: i64 = 60;

/// The latest deletion that `which` names.
fn choose<'a>(deletions: &'a [Record], which: &str) -> Option<&'a Record> {
    deletions.iter().find(|it| match which.strip_prefix("before:") {
        Some(unlink) if unlink.eq_ignore_ascii_case("unlink") => it.text("command") == "DEL",
        Some(command) => it.text("command").eq_ignore_ascii_case(command),
        None => which == "last" || which == it.number("id").to_string(),
    })
}

/// The time of the latest deletion that `which` names on any primary. Fails unless all answer.
fn latest_in_cluster(options: &Options, which: &str) -> Result<Option<i64>> {
    let mut latest = None;
    for primary in primaries(&options.target)? {
        let deletions = Record::list(&mut primary.connect()?, &["RECOVER", "LIST"])?;
        latest = latest.max(choose(&deletions, which).map(|deletion| deletion.number("time")));
    }
    Ok(latest)
}

pub(super) fn run(options: &Options, which: Option<&str>) -> Result<()> {
    let latest_s = match which {
        Some(which) if options.follows_redirects => latest_in_cluster(options, which)?,
        _ => None,
    };

    each_server(options, |target| {
        let connection = &mut target.connect()?;
        let deletions = Record::list(connection, &["RECOVER", "LIST"])?;
        let ago = ago(connection)?;
        let Some(which) = which else {
            for deletion in &deletions {
                describe(deletion, &ago);
            }
            if deletions.is_empty() {
                say!("No mass deletion is known.");
            }
            return Ok(());
        };

        let deletion = choose(&deletions, which);
        // An older deletion on this node was another event, and must not be undone with this one.
        if latest_s.is_some_and(|at| deletion.is_none_or(|it| it.number("time") < at - SPREAD_S)) {
            say!("This node had no such deletion at that time.");
            return Ok(());
        }
        let deletion = deletion
            .with_context(|| format!("No deletion matches {which}. --recover alone lists them."))?;

        describe(deletion, &ago);
        let is_inexact = matches!(&*deletion.text("source"), "snapshot" | "interrupted-aof");
        ensure!(
            !is_inexact || options.accepts_inexact || options.is_dry_run,
            "Add --inexact to restore from it."
        );

        let job = await_job(connection, deletion.number("id"), options.is_dry_run)?;
        report(&job, options.is_dry_run)
    })
}

/// Prints a deletion, and the source from which it can be undone.
fn describe(deletion: &Record, ago: &impl Fn(i64) -> String) {
    say!(
        "{}  {}, {}{}",
        deletion.number("id"),
        deletion.text("text"),
        ago(deletion.number("time")),
        deletion.by()
    );

    match &*deletion.text("source") {
        "aof" => say!("    The AOF has each key as it was at the deletion."),
        "interrupted-aof" => {
            say!("    The AOF has been off since, so keys deleted later may return too.");
        }
        "snapshot" => say!(
            "    Only the snapshot from {} is held. Its values are that old.",
            ago(deletion.number("as-of"))
        ),
        _ => say!("    No files are held: the AOF was off, or the hold has ended."),
    }

    let job = Record(deletion.get("job").cloned().unwrap_or(Value::Null));
    if job.text("kind") == "restore" {
        let state = job.text("state");
        let keys = job.number("restored");
        say!("    Its last recovery is {state}, with {keys} keys restored.");
    }
}

fn await_job(connection: &mut Connection, id: i64, is_preview: bool) -> Result<Record> {
    connection.ask(&["RECOVER", if is_preview { "PREVIEW" } else { "START" }, &id.to_string()])?;
    let progress = crate::out::progress(0, "keys");
    loop {
        let deletions = Record::list(connection, &["RECOVER", "LIST"])?;
        let deletion = deletions.iter().find(|it| it.number("id") == id);
        let deletion = deletion.context("The server no longer lists the deletion.")?;
        let job = Record(deletion.get("job").cloned().unwrap_or(Value::Null));
        if job.text("state") != "running" {
            progress.finish_and_clear();
            return Ok(job);
        }
        progress.set_length(deletion.number("keys").unsigned_abs());
        progress
            .set_position(job.number("restored").saturating_add(job.number("kept")).unsigned_abs());
        std::thread::sleep(POLL);
    }
}

fn report(job: &Record, is_preview: bool) -> Result<()> {
    let restored = job.number("restored");
    let kept = job.number("kept");
    let verb = if is_preview { "Would restore" } else { "Restored" };
    say!("{verb} {restored} keys. Left alone, because they have been written since: {kept}.");
    for pattern in job.get("patterns").and_then(Value::items).unwrap_or_default() {
        if let Some([name, Value::Integer(keys)]) = pattern.items() {
            say!("{keys:>12}  {}", sanitize_line(name.bytes().unwrap_or_default()));
        }
    }
    match job.number("refused") {
        _ if job.text("state") != "done" => {
            bail!(
                "The recovery stopped: {}. Once that is solved, running it again continues it.",
                job.text("error").trim_end_matches('.')
            )
        }
        0 => Ok(()),
        refused => {
            bail!("The server refused {refused} keys. The first error: {}", job.text("error"))
        }
    }
}
