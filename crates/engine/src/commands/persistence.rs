//! SAVE, BGSAVE, BGREWRITEAOF, LASTSAVE.

use ochre_command::args::is;
use ochre_command::outcome::SYNTAX;
use ochre_command::spec::{Flags, Group};
use ochre_command::{ReplyError, Result};

use crate::commands::table::SessionRow;
use crate::context::Context;
use crate::state::registry::Row;
use crate::state::snapshots::Work;

const ADMIN: Flags = Flags::ADMIN.union(Flags::NOSCRIPT).union(Flags::NO_ASYNC_LOADING);
/// Flags of a command that starts a snapshot.
const CUTS: Flags = ADMIN.union(Flags::ALL_KEYS);

/// Specs of the commands in this file.
pub const COMMANDS: &[SessionRow] = &[
    SessionRow::new("save", 1, CUTS.union(Flags::NO_MULTI), Group::Server, save).docs(
        "1.0.0",
        "Saves a snapshot, and replies when it is on disk.",
        "O(N) with N the number of keys",
        "",
    ),
    SessionRow::new("bgsave", -1, CUTS, Group::Server, bgsave).docs(
        "1.0.0",
        "Starts a background snapshot, or cancels the running one.",
        "O(1)",
        "[SCHEDULE | CANCEL]",
    ),
    SessionRow::new("bgrewriteaof", 1, ADMIN, Group::Server, bgrewriteaof).docs(
        "1.0.0",
        "Rewrites the append-only file in the background.",
        "O(1)",
        "",
    ),
    SessionRow::new(
        "lastsave",
        1,
        Flags::LOADING.union(Flags::STALE).union(Flags::FAST),
        Group::Server,
        lastsave,
    )
    .with(Flags::INSPECTS)
    .also(ochre_command::spec::Categories::ADMIN.union(ochre_command::spec::Categories::DANGEROUS))
    .docs("1.0.0", "Returns the Unix time of the last successful snapshot.", "O(1)", "")
    .tips(&["nondeterministic_output"]),
];

const UNDER_WAY: ReplyError = ReplyError::fixed("ERR Background save already in progress");

/// Fails if a snapshot would be cancelled at its cut.
fn check_data(cx: &Context<'_>) -> Result {
    const INCOMPLETE: ReplyError = ReplyError::fixed(
        "ERR This replica's data is incomplete, so it is not saved before its next full synchronization",
    );
    if cx.engine.loading.is_incomplete() { Err(INCOMPLETE) } else { Ok(()) }
}

fn save(cx: &mut Context<'_>, _args: &[&[u8]], _row: &Row) -> Result {
    check_data(cx)?;
    let now_s = cx.worker.now.steady_ms.second();
    let claim = cx.engine.saves.try_claim(Work::Save, now_s).ok_or(UNDER_WAY)?;
    // The cause of a failure is only logged, as in Redis and Valkey.
    cx.engine.host.save(cx.engine, claim).map_err(|_| ReplyError::fixed("ERR"))?;
    cx.reply().ok();
    Ok(())
}

fn bgsave(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    let saves = &cx.engine.saves;
    let mut schedule = false;
    match args[1..] {
        [] => {}
        [word] if is(word, "schedule") => schedule = true,
        [word] if is(word, "cancel") => {
            let scheduled = saves.state().scheduled;
            saves.change(|state| state.scheduled = false);
            if saves.cancel_if(|work| !matches!(work, Work::Rewrite | Work::Copy)) {
                cx.reply().status("Background saving cancelled");
            } else if scheduled {
                cx.reply().status("Scheduled background saving cancelled");
            } else {
                return Err(ReplyError::fixed(
                    "ERR Background saving is currently not in progress or scheduled",
                ));
            }
            return Ok(());
        }
        _ => return Err(SYNTAX),
    }

    check_data(cx)?;
    let Some(claim) = saves.try_claim(Work::BackgroundSave, cx.worker.now.steady_ms.second())
    else {
        if !schedule {
            return Err(UNDER_WAY);
        }
        saves.change(|state| state.scheduled = true);
        cx.reply().status("Background saving scheduled");
        return Ok(());
    };

    let holds_locks = cx.outer_locks.is_some();
    if cx.engine.host.save_in_background(cx.engine, claim, holds_locks).is_err() {
        return Err(ReplyError::fixed("ERR"));
    }
    cx.reply().status("Background saving started");
    Ok(())
}

fn bgrewriteaof(cx: &mut Context<'_>, _args: &[&[u8]], _row: &Row) -> Result {
    check_data(cx)?;
    let saves = &cx.engine.saves;
    // Inside a transaction the save is deferred, as in Redis and Valkey, so that it includes the
    // whole transaction.
    let in_transaction = cx.outer_locks.is_some();
    if !in_transaction
        && let Some(claim) = saves.try_claim(Work::Rewrite, cx.worker.now.steady_ms.second())
    {
        if cx.engine.host.rewrite_aof(cx.engine, claim).is_err() {
            return Err(ReplyError::fixed(
                "ERR Can't execute an AOF background rewriting. Please check the server logs for \
                 more information.",
            ));
        }
        cx.reply().status("Background append only file rewriting started");
    } else if saves.running() == Some(Work::Rewrite) && !saves.is_cancelled() {
        return Err(ReplyError::fixed(
            "ERR Background append only file rewriting already in progress",
        ));
    } else {
        saves.change(|state| state.rewrite_scheduled = true);
        cx.reply().status("Background append only file rewriting scheduled");
    }
    Ok(())
}

fn lastsave(cx: &mut Context<'_>, _args: &[&[u8]], _row: &Row) -> Result {
    let at = cx.worker.now.date_s(cx.engine.saves.state().last_s);
    cx.reply().integer(at);
    Ok(())
}
