//! RECORDER, which shows the server's past, and RECOVER, which undoes a mass deletion.
//!
//! A sentence in a reply is an array: the English text, its template, and the template's values. The
//! console translates the template.

use std::sync::Arc;

use ochre_base::clock::SteadySecond;
use ochre_base::num::parse_i64;
use ochre_command::outcome::NOT_INTEGER;
use ochre_command::spec::{Flags, Group};
use ochre_command::{ReplyError, Result};
use ochre_observe::deletions::{Deletion, Job};
use ochre_observe::events::Who;
use ochre_observe::recorder::{COUNTERS, LOOPS, Sample};
use ochre_observe::slowlog::Entry;
use ochre_observe::words::Phrase;
use ochre_resp::Reply;

use crate::commands::help;
use crate::commands::table::SessionRow;
use crate::context::{Context, SessionFn};
use crate::engine::LogKind;
use crate::report;
use crate::state::registry::Row;

/// The Redis version that introduced RECORDER and RECOVER: empty, because Redis lacks them.
const SINCE: &str = "";
const ADMIN: Flags = Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::STALE);
const READ_FLAGS: Flags =
    ADMIN.union(Flags::LOADING).union(Flags::ALLOW_BUSY).union(Flags::ALLOW_PAUSED);
const ACTS: Flags = ADMIN.union(Flags::NO_MULTI).union(Flags::RECORDED);

const fn sub(
    name: &'static str,
    arity: i32,
    flags: Flags,
    run: SessionFn,
    summary: &'static str,
    syntax: &'static str,
) -> SessionRow {
    SessionRow::new(name, arity, flags, Group::Server, run)
        .docs(SINCE, summary, "O(N) with N the size of the reply", syntax)
        .tips(&["nondeterministic_output"])
}

/// Specs of the commands in this file.
pub const COMMANDS: &[SessionRow] = &[
    SessionRow::container(
        "recorder",
        Group::Server,
        SINCE,
        "Inspects the server's recorded metrics and events.",
        &[
            sub(
                "events",
                3,
                READ_FLAGS,
                events,
                "Returns recent events, such as configuration changes, snapshots and failovers.",
                "count",
            )
            .with(Flags::INSPECTS),
            sub(
                "findings",
                2,
                READ_FLAGS,
                findings,
                "Returns the problems that the doctor currently detects.",
                "",
            )
            .with(Flags::INSPECTS),
            help::row(SINCE, Group::Server),
            sub(
                "samples",
                4,
                READ_FLAGS,
                samples,
                "Returns metric samples since a given time, at a resolution of 1, 10 or 60 \
                 seconds.",
                "step unix-time-seconds",
            )
            .with(Flags::INSPECTS),
            sub(
                "slow",
                3,
                READ_FLAGS,
                slow,
                "Returns the slow log, with the user, wait time and reply size of each entry.",
                "count",
            )
            .with(Flags::INSPECTS),
        ],
    ),
    SessionRow::container(
        "recover",
        Group::Server,
        SINCE,
        "Restores keys after a flush or a mass deletion.",
        &[
            sub(
                "forget",
                3,
                ACTS,
                forget,
                "Deletes the files that were retained to undo a deletion.",
                "id",
            ),
            help::row(SINCE, Group::Server),
            sub(
                "list",
                2,
                READ_FLAGS,
                list,
                "Lists recent mass deletions, and the progress of their recovery.",
                "",
            )
            .with(Flags::INSPECTS),
            sub(
                "preview",
                3,
                ACTS,
                preview,
                "Starts a dry run that counts the recoverable keys.",
                "id",
            )
            .with(Flags::INSPECTS),
            sub(
                "start",
                3,
                ACTS,
                start,
                "Starts restoring the keys of a deletion. Later writes are preserved.",
                "id",
            ),
        ],
    ),
];

fn number<T: TryFrom<i64>>(arg: &[u8]) -> Result<T> {
    parse_i64(arg).and_then(|number| number.try_into().ok()).ok_or(NOT_INTEGER)
}

fn put_texts(reply: &mut Reply<'_>, pairs: &[(&str, &str)]) {
    for word in pairs.iter().flat_map(|(name, text)| [name, text]) {
        reply.bulk(word);
    }
}

fn put_numbers(reply: &mut Reply<'_>, pairs: &[(&str, u64)]) {
    for (name, number) in pairs {
        reply.bulk(name);
        reply.integer(*number as i64);
    }
}

/// Writes a client's user, address and name, as three entries of a map.
fn put_who(reply: &mut Reply<'_>, who: &Who) {
    put_texts(reply, &[("user", &who.user), ("addr", &who.addr), ("name", &who.name)]);
}

fn put_phrase(reply: &mut Reply<'_>, name: &str, phrase: &Phrase) {
    reply.bulk(name);
    reply.array(2 + phrase.args.len());
    reply.bulk(phrase.to_string());
    reply.bulk(phrase.template);
    for arg in &phrase.args {
        reply.bulk(arg);
    }
}

fn samples(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    const FIRST: [&str; 7] =
        ["time", "ms", "slowest-us", "memory", "clients", "blocked", "lag-bytes"];

    let now = cx.worker.now;
    let loops = cx.engine.mailboxes.len().min(LOOPS);
    let step_s = number(args[2])?;
    let since_s = number::<i64>(args[3])?.saturating_sub(now.date_s(SteadySecond::ZERO));
    let samples: Vec<Sample> =
        cx.engine.diagnostics.recorder.lock().samples(step_s, since_s).cloned().collect();
    let columns = [&FIRST[..], &COUNTERS, &["latency-buckets", "loop-busy-ms"]].concat();

    let mut reply = cx.reply();
    reply.map(3);
    put_numbers(&mut reply, &[("now", now.unix_ms.seconds().unsigned_abs())]);
    reply.bulk("columns");
    reply.array(columns.len());
    for name in &columns {
        reply.bulk(name);
    }

    reply.bulk("samples");
    reply.array(samples.len());
    for it in &samples {
        reply.array(columns.len());
        reply.integer(now.date_s(SteadySecond::from_seconds(it.end_s)));
        reply.integer(it.length_ms.into());
        reply.integer(it.slowest_us.into());
        reply.integer(it.memory as i64);
        reply.integer(it.clients.into());
        reply.integer(it.blocked.into());
        reply.integer(it.lag_bytes as i64);
        for count in &it.counts {
            reply.integer(*count as i64);
        }

        let used = it.buckets.iter().rposition(|count| *count > 0.0).map_or(0, |last| last + 1);
        reply.array(used);
        for count in &it.buckets[..used] {
            reply.integer(*count as i64);
        }

        reply.array(loops);
        for ms in &it.busy_ms[..loops] {
            reply.integer((*ms).into());
        }
    }
    Ok(())
}

fn events(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    let events = cx.engine.diagnostics.events.lock().latest(number(args[2])?);
    let mut reply = cx.reply();
    reply.array(events.len());
    for event in events {
        reply.map(7);
        put_numbers(&mut reply, &[("id", event.id), ("time", event.unix_s as u64)]);
        put_texts(&mut reply, &[("kind", event.kind.name())]);
        put_phrase(&mut reply, "text", &event.text);
        put_who(&mut reply, &event.who);
    }
    Ok(())
}

fn findings(cx: &mut Context<'_>, _args: &[&[u8]], _row: &Row) -> Result {
    let findings = report::findings(cx.engine);
    let mut reply = cx.reply();
    reply.array(findings.len());
    for it in findings {
        reply.map(5);
        put_texts(
            &mut reply,
            &[("rule", it.rule), ("severity", it.severity.name()), ("link", &it.link)],
        );
        put_phrase(&mut reply, "title", &it.title);
        put_phrase(&mut reply, "detail", &it.detail);
    }
    Ok(())
}

fn slow(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    let count = number(args[2])?;
    let entries: Vec<Entry> =
        cx.engine.command_log(LogKind::Slow, |log| log.latest(count).cloned().collect());
    let mut reply = cx.reply();
    reply.array(entries.len());
    for Entry { unix_s, value, args, call, .. } in entries {
        reply.map(9);
        let times = [("time", unix_s as u64), ("usec", value), ("waited-usec", call.waited_us)];
        put_numbers(&mut reply, &times);
        put_numbers(&mut reply, &[("reply-bytes", call.reply_bytes), ("db", call.db.into())]);
        put_who(&mut reply, &call.who);
        reply.bulk("args");
        reply.array(args.len());
        for arg in &args {
            reply.bulk(arg);
        }
    }
    Ok(())
}

fn list(cx: &mut Context<'_>, _args: &[&[u8]], _row: &Row) -> Result {
    let deletions = cx.engine.diagnostics.deletions.lock().all().to_vec();
    let hold_s = cx.runtime().settings.backup.recovery_hold_s;

    let mut reply = cx.reply();
    reply.array(deletions.len());
    for it in deletions.iter().rev() {
        let (source, dir) = match &it.files {
            None => ("none", String::new()),
            Some(files) if files.snapshot_s.is_some() => {
                ("snapshot", files.dir.display().to_string())
            }
            Some(files) if files.is_exact => ("aof", files.dir.display().to_string()),
            Some(files) => ("interrupted-aof", files.dir.display().to_string()),
        };
        let as_of_s = it.files.as_ref().and_then(|files| files.snapshot_s).unwrap_or(it.began_s());

        reply.map(15);
        put_numbers(
            &mut reply,
            &[("id", it.id), ("time", it.began_s() as u64), ("db", it.db.into())],
        );
        put_numbers(
            &mut reply,
            &[("keys", it.keys), ("memory", it.memory), ("as-of", as_of_s as u64)],
        );
        put_numbers(&mut reply, &[("held-until", (it.last_s + hold_s) as u64)]);
        put_texts(
            &mut reply,
            &[("command", it.verb.name()), ("source", source), ("directory", &dir)],
        );
        put_phrase(&mut reply, "text", &it.summary());
        put_who(&mut reply, &it.who);

        reply.bulk("job");
        match &it.job {
            Some(job) => put_job(&mut reply, job),
            None => reply.null(),
        }
    }
    Ok(())
}

fn put_job(reply: &mut Reply<'_>, job: &Job) {
    let (state, error) = match &job.outcome {
        None => ("running", &job.refusal),
        Some(Ok(())) => ("done", &job.refusal),
        Some(Err(why)) => ("failed", why),
    };
    let kind = if job.is_preview { "preview" } else { "restore" };
    reply.map(7);
    put_texts(reply, &[("kind", kind), ("state", state), ("error", error)]);
    put_numbers(reply, &[("restored", job.restored), ("kept", job.kept), ("refused", job.refused)]);
    reply.bulk("patterns");
    reply.array(job.patterns.len());
    for (pattern, keys) in &job.patterns {
        reply.array(2);
        reply.bulk(pattern);
        reply.integer(*keys as i64);
    }
}

const UNKNOWN: ReplyError = ReplyError::fixed("ERR No such deletion. RECOVER LIST shows their IDs");
const NO_FILES: ReplyError = ReplyError::fixed("ERR No files are held for that deletion");
const BUSY: ReplyError =
    ReplyError::fixed("ERR A recovery is running. RECOVER LIST shows its progress");

fn forget(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    let mut deletions = cx.engine.diagnostics.deletions.lock();
    let id = number(args[2])?;
    if deletions.find(id).ok_or(UNKNOWN)?.is_busy() {
        return Err(BUSY);
    }
    let files = deletions.take_files(id).ok_or(NO_FILES)?;
    drop(deletions);
    cx.engine.host.remove_recovery_files(&files);
    cx.reply().ok();
    Ok(())
}

fn preview(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    begin(cx, number(args[2])?, true)
}

fn start(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    if cx.worker.follows {
        return Err(ReplyError::fixed("READONLY A replica cannot restore keys. Ask its primary"));
    }
    begin(cx, number(args[2])?, false)
}

fn begin(cx: &mut Context<'_>, id: u64, is_preview: bool) -> Result {
    let user = cx.session.access.user.as_ref().map(Arc::clone).ok_or(UNKNOWN)?;
    let mut deletions = cx.engine.diagnostics.deletions.lock();
    if deletions.all().iter().any(Deletion::is_busy) {
        return Err(BUSY);
    }
    let deletion = deletions.find(id).ok_or(UNKNOWN)?;
    deletion.files.as_ref().ok_or(NO_FILES)?;
    let before = deletion.job.replace(Job { is_preview, ..Job::default() });
    let deletion = deletion.clone();
    drop(deletions);
    if let Err(error) = cx.engine.host.undo(cx.engine, deletion, user, &cx.session.info) {
        if let Some(deletion) = cx.engine.diagnostics.deletions.lock().find(id) {
            deletion.job = before;
        }
        return Err(error);
    }
    cx.reply().ok();
    Ok(())
}
