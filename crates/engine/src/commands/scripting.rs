//! EVAL, EVALSHA, their read-only forms, and SCRIPT.
//!
//! A script's return value is its reply. A transaction that contains a script takes all locks,
//! because the script's keys are not known in advance.
//!
//! Source: "Scripting with Lua" of the Redis documentation; redis-server 7.0.15.

use std::cmp::Reverse;
use std::sync::atomic::Ordering;

use ochre_base::num::parse_i64;
use ochre_command::args::is;
use ochre_command::outcome::NOT_INTEGER;
use ochre_command::spec::{Categories, Flags, Group, KeyFlags, KeySpec, ScriptArgument};
use ochre_command::{ReplyError, Result};
use ochre_script::store::Sha;

use crate::commands::help;
use crate::commands::table::{RetryableFn, SessionRow};
use crate::context::{Context, SessionFn};
use crate::request::admit::{self, HandlerResult, Scope};
use crate::request::script::local::{self, Chunk, Local};
use crate::request::script::running::{self, Call};
use crate::state::clients::FLAG_DEBUGS;
use crate::state::registry::Row;
use crate::state::scripts::Kind;

/// Flags of all commands that run a script.
pub(crate) const RUNS: Flags = Flags::NOSCRIPT
    .union(Flags::STALE)
    .union(Flags::SKIP_MONITOR)
    .union(Flags::NO_MANDATORY_KEYS)
    .union(Flags::MOVABLEKEYS)
    .union(Flags::RUNS_SCRIPT);
pub(crate) const RUNS_RO: Flags = Flags::NOSCRIPT
    .union(Flags::STALE)
    .union(Flags::SKIP_MONITOR)
    .union(Flags::NO_MANDATORY_KEYS)
    .union(Flags::MOVABLEKEYS)
    .union(Flags::READONLY)
    .union(Flags::RUNS_SCRIPT);
pub(crate) const ANY_KEYS: &[KeySpec] =
    &[KeySpec::counted(2, KeyFlags::RW.union(KeyFlags::ACCESS).union(KeyFlags::UPDATE))];
pub(crate) const ANY_KEYS_RO: &[KeySpec] =
    &[KeySpec::counted(2, KeyFlags::RO.union(KeyFlags::ACCESS))];

const COST: &str = "Depends on the script that is executed.";
const NO_SCRIPT: ReplyError = ReplyError::fixed("NOSCRIPT No matching script. Please use EVAL.");

const fn runner(
    name: &'static str,
    run: RetryableFn,
    read_only: bool,
    since: &'static str,
    summary: &'static str,
    syntax: &'static str,
) -> SessionRow {
    let (flags, keys) = if read_only { (RUNS_RO, ANY_KEYS_RO) } else { (RUNS, ANY_KEYS) };
    SessionRow::retryable(name, -3, flags, Group::Scripting, run)
        .keys(keys)
        .docs(since, summary, COST, syntax)
}

/// Specs of the commands in this file.
pub const COMMANDS: &[SessionRow] = &[
    runner(
        "eval",
        eval,
        false,
        "2.6.0",
        "Runs a Lua script.",
        "script numkeys [key [key ...]] [arg [arg ...]]",
    )
    .script(ScriptArgument::Source)
    .with(Flags::IN_STREAM),
    runner(
        "evalsha",
        evalsha,
        false,
        "2.6.0",
        "Runs a cached Lua script by its SHA1 digest.",
        "sha1 numkeys [key [key ...]] [arg [arg ...]]",
    )
    .script(ScriptArgument::Sha)
    .with(Flags::IN_STREAM),
    runner(
        "eval_ro",
        eval,
        true,
        "7.0.0",
        "Runs a read-only Lua script.",
        "script numkeys [key [key ...]] [arg [arg ...]]",
    )
    .script(ScriptArgument::Source),
    runner(
        "evalsha_ro",
        evalsha,
        true,
        "7.0.0",
        "Runs a cached read-only Lua script by its SHA1 digest.",
        "sha1 numkeys [key [key ...]] [arg [arg ...]]",
    )
    .script(ScriptArgument::Sha),
    SessionRow::container(
        "script",
        Group::Scripting,
        "2.6.0",
        "Manages the script cache and running scripts.",
        SCRIPT,
    )
    .with(Flags::IN_STREAM),
];

const ASK: Flags = Flags::NOSCRIPT;

const fn sub(name: &'static str, arity: i32, flags: Flags, run: SessionFn) -> SessionRow {
    SessionRow::new(name, arity, flags, Group::Scripting, run).also(Categories::SCRIPTING)
}

const SCRIPT: &[SessionRow] = &[
    sub(
        "debug",
        // valkey-cli names the engine. An arity error would let its script run for real.
        -3, ASK, debug,
    )
    .docs(
        "3.2.0",
        "Sets the script debugging mode. The debugger is not supported.",
        "O(1)",
        "<YES | SYNC | NO> [engine]",
    ),
    sub("exists", -3, ASK, exists)
        .docs(
            "2.6.0",
            "Tests whether scripts are cached, by their SHA1 digests.",
            "O(N) with N being the number of scripts to check (so checking a single script is an \
             O(1) operation).",
            "sha1 [sha1 ...]",
        )
        .tips(&["request_policy:all_shards", "response_policy:agg_logical_and"]),
    sub("explain", 2, ASK.union(Flags::STALE), explain)
        .docs(
            "",
            "Lists the scripts and functions that run exclusively, with the reason.",
            "O(N log N) with N being the number of scripts and functions",
            "",
        )
        .tips(&["nondeterministic_output"]),
    sub("flush", -2, ASK.union(Flags::RECORDED), flush)
        .docs(
            "2.6.0",
            "Empties the script cache.",
            "O(N) with N being the number of scripts in cache",
            "[ASYNC | SYNC]",
        )
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"]),
    help::row("5.0.0", Group::Scripting),
    SessionRow::retryable("kill", 2, ASK.union(Flags::ALLOW_BUSY), Group::Scripting, kill)
        .also(Categories::SCRIPTING)
        .docs("2.6.0", "Stops a running script that has not written yet.", "O(1)", "")
        .tips(&["request_policy:all_shards", "response_policy:one_succeeded"]),
    sub("load", 3, ASK.union(Flags::STALE).union(Flags::KEEPS_MEMORY), load)
        .docs(
            "2.6.0",
            "Caches a script without running it, and returns its SHA1 digest.",
            "O(N) with N being the length in bytes of the script body.",
            "script",
        )
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"]),
    sub("show", 3, ASK.union(Flags::STALE), show).docs(
        "8.0.0",
        "Returns the source code of a cached script.",
        "O(1).",
        "sha1",
    ),
];

/// Arguments of a command.
pub(crate) type Words<'a> = &'a [&'a [u8]];

/// Splits keys from arguments by the count at position 2.
pub(crate) fn split_keys<'a>(
    args: Words<'a>,
    bad_number: ReplyError,
) -> Result<(Words<'a>, Words<'a>)> {
    let count = parse_i64(args[2]).ok_or(bad_number)?;
    if count > (args.len() - 3) as i64 {
        return Err(ReplyError::fixed("ERR Number of keys can't be greater than number of args"));
    }
    if count < 0 {
        return Err(ReplyError::fixed("ERR Number of keys can't be negative"));
    }
    Ok(args[3..].split_at(count as usize))
}

/// The error for scripts under SCRIPT DEBUG. The client expects no lasting changes, so the script
/// must not run.
const NO_DEBUGGER: ReplyError = ReplyError::fixed(
    "ERR Scripts cannot be debugged here, and this one was not run. SCRIPT DEBUG NO lets scripts run again",
);

fn refuse_debugging(cx: &Context<'_>) -> Result {
    if cx.session.info.has_flag(FLAG_DEBUGS) { Err(NO_DEBUGGER) } else { Ok(()) }
}

fn eval(cx: &mut Context<'_>, args: &[&[u8]], row: &Row) -> HandlerResult {
    refuse_debugging(cx)?;
    let (keys, rest) = split_keys(args, NOT_INTEGER)?;
    local::with(cx, |local, cx| {
        let chunk = local.add(args[1], false)?;
        run(local, cx, row, &chunk, keys, rest, args)
    })
}

fn evalsha(cx: &mut Context<'_>, args: &[&[u8]], row: &Row) -> HandlerResult {
    refuse_debugging(cx)?;
    let sha = sha_of(args[1]);
    let (keys, rest) = split_keys(args, NOT_INTEGER)?;
    let sha = sha.ok_or(NO_SCRIPT)?;
    local::with(cx, |local, cx| {
        let chunk = local.find(&sha)?.ok_or(NO_SCRIPT)?;
        run(local, cx, row, &chunk, keys, rest, args)
    })
}

/// Parses a script's SHA1 and converts it to lowercase.
fn sha_of(text: &[u8]) -> Option<Sha> {
    let mut sha: Sha = text.try_into().ok()?;
    sha.make_ascii_lowercase();
    Some(sha)
}

fn run(
    local: &mut Local,
    cx: &mut Context<'_>,
    row: &Row,
    chunk: &Chunk,
    keys: Words<'_>,
    args: Words<'_>,
    command: Words<'_>,
) -> HandlerResult {
    let script = &chunk.script;
    // All event loops share the script, so its time of use changes at most once a millisecond.
    let now_us = cx.worker.now.unix_us;
    if script.used.load(Ordering::Relaxed).abs_diff(now_us) >= 1000 {
        script.used.store(now_us, Ordering::Relaxed);
    }

    let call = Call {
        kind: Kind::Script,
        name: &script.sha,
        code: local::Code::Local(&chunk.function),
        script: running::admit(cx, row, command, script.flags)?,
        mode: &script.mode,
        keys,
        args,
        command,
    };
    running::run(local, cx, row, &call)?;
    Ok(())
}

fn load(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    let chunk = local::with(cx, |local, _| local.add(args[2], true))?;
    cx.reply().bulk(chunk.script.sha);
    Ok(())
}

fn exists(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    let known: Vec<bool> = {
        let scripts = cx.engine.scripts.scripts();
        let is_known = |name: &&[u8]| sha_of(name).is_some_and(|sha| scripts.find(&sha).is_some());
        args[2..].iter().map(is_known).collect()
    };
    let mut reply = cx.reply();
    reply.array(known.len());
    for known in known {
        reply.integer(i64::from(known));
    }
    Ok(())
}

fn explain(cx: &mut Context<'_>, _args: &[&[u8]], _row: &Row) -> Result {
    let mut found = Vec::new();
    for script in cx.engine.scripts.scripts().iter() {
        found.extend(script.mode.explain().map(|why| ("script", script.sha.to_vec(), why)));
    }
    for function in cx.engine.scripts.libraries().iter().flat_map(|library| &library.functions) {
        let name = function.name.as_bytes();
        found.extend(function.mode.explain().map(|why| ("function", name.to_vec(), why)));
    }
    found.sort_by_cached_key(|(_, name, (runs, _))| (Reverse(*runs), name.clone()));
    let mut reply = cx.reply();
    reply.array(found.len());
    for (kind, name, (runs, proof_error)) in found {
        reply.map(3);
        reply.bulk(kind);
        reply.bulk(name);
        reply.bulk("exclusive_runs");
        reply.integer(runs as i64);
        reply.bulk("reason");
        reply.bulk(proof_error.to_string());
    }
    Ok(())
}

fn flush(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    match args[2..] {
        [] => {}
        [mode] if is(mode, "sync") || is(mode, "async") => {}
        _ => return Err(ReplyError::fixed("ERR SCRIPT FLUSH only support SYNC|ASYNC option")),
    }
    cx.engine.scripts.flush();
    // A script that was looked up, but has not begun, is looked up again.
    cx.engine.shards.raise_version();
    cx.reply().ok();
    Ok(())
}

fn kill(cx: &mut Context<'_>, _args: &[&[u8]], _row: &Row) -> HandlerResult {
    kill_busy(cx, Kind::Script)
}

/// Implements SCRIPT KILL and FUNCTION KILL. First waits until the running commands have ended or a
/// script is busy.
pub(super) fn kill_busy(cx: &mut Context<'_>, kind: Kind) -> HandlerResult {
    let must_wait = cx.outer_locks.is_none() && !cx.engine.scripts.is_busy();
    if must_wait {
        drop(admit::command(cx, Scope::Exclusive)?);
    }
    cx.engine.scripts.kill(kind)?;
    cx.reply().ok();
    Ok(())
}

fn debug(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    if is(args[2], "no") {
        cx.session.info.set_flag(FLAG_DEBUGS, false);
        cx.reply().ok();
        return Ok(());
    }
    if is(args[2], "yes") || is(args[2], "sync") {
        cx.session.info.set_flag(FLAG_DEBUGS, true);
        return Err(ReplyError::fixed(
            "ERR The Lua debugger is not available. This connection's scripts are refused until SCRIPT DEBUG NO",
        ));
    }
    Err(ReplyError::fixed("ERR Use SCRIPT DEBUG YES/SYNC/NO"))
}

fn show(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    let script = sha_of(args[2]).and_then(|sha| cx.engine.scripts.scripts().find(&sha));
    let script = script.ok_or(ReplyError::fixed("NOSCRIPT No matching script."))?;
    cx.reply().bulk(&script.source);
    Ok(())
}
