//! TIME, LOLWUT, MONITOR, SHUTDOWN, ROLE, LASTSAVE.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use ochre_command::args::is;
use ochre_command::outcome::{NOT_INTEGER, SYNTAX};
use ochre_command::spec::{Flags, Group, Special};
use ochre_command::{ReplyError, Result};

use crate::actions::shutdown::{self, ShutdownStatus};
use crate::commands::table::SessionRow;
use crate::context::Context;
use crate::request::blocking;
use crate::state::registry::Row;
use crate::state::shutdown::{LastSave, Order};

const ANYWHERE: Flags = Flags::LOADING.union(Flags::STALE).union(Flags::FAST);
const ADMIN: Flags = Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::LOADING).union(Flags::STALE);

/// Specs of the commands in this file.
pub const COMMANDS: &[SessionRow] = &[
    SessionRow::new("time", 1, ANYWHERE, Group::Server, time)
        .with(Flags::INSPECTS)
        .special(Special::Time)
        .docs("2.6.0", "Returns the server's Unix time, as seconds and microseconds.", "O(1)", "")
        .tips(&["nondeterministic_output"]),
    SessionRow::new("lolwut", -1, Flags::READONLY.union(Flags::FAST), Group::Server, lolwut).docs(
        "5.0.0",
        "Returns a text picture and the server version.",
        "O(1)",
        "[VERSION version]",
    ),
    SessionRow::new("monitor", 1, ADMIN, Group::Server, monitor).with(Flags::INSPECTS).docs(
        "1.0.0",
        "Streams every command that the server runs to this connection.",
        "O(1)",
        "",
    ),
    SessionRow::new(
        "shutdown",
        -1,
        ADMIN.union(Flags::NO_MULTI).union(Flags::ALLOW_BUSY),
        Group::Server,
        shutdown,
    )
    .with(Flags::ALLOW_PAUSED)
    .docs(
        "1.0.0",
        "Stops the server, after saving the data if that is configured or requested.",
        "O(N) when saving, with N the number of keys",
        "[NOSAVE | SAVE] [NOW] [FORCE] [SAFE] [FAILOVER] [ABORT]",
    ),
];

fn time(cx: &mut Context<'_>, _args: &[&[u8]], _row: &Row) -> Result {
    // In a script or transaction, time stands still.
    if cx.outer_locks.is_none() {
        cx.worker.read_clock(cx.engine);
    }
    let us = cx.worker.now.unix_us;
    let mut reply = cx.reply();
    reply.array(2);
    reply.bulk_i64((us / 1_000_000) as i64);
    reply.bulk_i64((us % 1_000_000) as i64);
    Ok(())
}

/// Draws layers of coloured earth, after the pigment ochre.
fn lolwut(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    if let [_, word, version] = args[..]
        && is(word, "version")
    {
        ochre_base::num::parse_i64(version).ok_or(NOT_INTEGER)?;
    }
    let mut drawing = String::new();
    let rng = &mut cx.worker.work.rng;
    for depth in 0..8usize {
        for _ in 0..48 {
            let grain = (depth as u64 + rng.below(3)) as usize;
            drawing.push([' ', '.', ':', '-', '=', '+', '*', '%', '#', '@'][grain.min(9)]);
        }
        drawing.push('\n');
    }
    drawing.push_str(&format!(
        "\nRedis ver. {} (Ochre)\n",
        cx.runtime().settings.compat.redis_version()
    ));
    cx.reply().verbatim(*b"txt", drawing);
    Ok(())
}

fn monitor(cx: &mut Context<'_>, _args: &[&[u8]], _row: &Row) -> Result {
    if cx.session.multi.is_some() || cx.outer_locks.is_some() {
        return Err(ReplyError::fixed("ERR MONITOR isn't allowed for DENY BLOCKING client"));
    }
    crate::actions::monitor::start(cx.engine, cx.session);
    cx.reply().ok();
    Ok(())
}

fn shutdown(cx: &mut Context<'_>, args: &[&[u8]], row: &Row) -> Result {
    let mut save = false;
    let mut nosave = false;
    let mut abort = false;
    let mut force = false;
    let mut now = false;
    let mut others = false;
    let mut safe = false;
    let mut failover = false;

    for word in &args[1..] {
        if is(word, "save") {
            save = true;
        } else if is(word, "nosave") {
            nosave = true;
        } else if is(word, "abort") {
            abort = true;
        } else if is(word, "force") {
            force = true;
        } else if is(word, "now") {
            now = true;
            others = true;
        } else if is(word, "safe") {
            safe = true;
            others = true;
        } else if is(word, "failover") {
            failover = true;
            others = true;
        } else {
            return Err(SYNTAX);
        }
    }

    if (abort && (save || nosave || force || others)) || (save && nosave) {
        return Err(SYNTAX);
    }

    if abort {
        if !shutdown::abort(cx.engine) {
            return Err(ReplyError::fixed("ERR No shutdown in progress."));
        }
        cx.reply().ok();
        return Ok(());
    }

    cx.engine.host.log("User requested shutdown...");
    let save = match (save, nosave) {
        (true, _) => LastSave::Always,
        (_, true) => LastSave::Never,
        _ => LastSave::AsConfigured,
    };
    let order = Order { save, now, force, safe, failover };

    if cx.outer_locks.is_none() {
        // The shutdown waits for all running commands, and must not count itself.
        cx.worker.runner.leave();
    }
    match shutdown::begin(cx.engine, order, cx.worker.now.steady_ms) {
        ShutdownStatus::Ends => cx.session.close_after_reply = true,
        ShutdownStatus::Failed => return Err(shutdown::FAILED),
        ShutdownStatus::Waits => return wait_for_end(cx, row),
    }
    Ok(())
}

/// DEBUG RESTART. The process executes itself again after its shutdown.
pub(super) fn restart(cx: &mut Context<'_>, args: &[&[u8]], row: &Row) -> Result {
    if !matches!(args[2..], [] | [b"0"]) {
        return Err(ReplyError::fixed("ERR DEBUG RESTART has no delay but 0"));
    }
    if cx.engine.config.lock().file().is_some() {
        super::config::rewrite_file(cx)?;
    }
    cx.engine.shutdown.restarts.store(true, Ordering::Relaxed);
    shutdown(cx, &[b"shutdown", b"now"], row)
}

/// Blocks the caller of SHUTDOWN while the server waits for replicas.
fn wait_for_end(cx: &mut Context<'_>, row: &Row) -> Result {
    let waiter = blocking::waiter(cx);
    if !cx.engine.shutdown.wait(Arc::clone(&waiter)) {
        return Err(shutdown::FAILED);
    }
    blocking::begin(cx, row, Some(waiter));
    Ok(())
}
