//! Commands that must be obeyed: those of the primary's stream and of files.
//!
//! Their effects belong to the data set already. So they bypass authentication, ACLs, size and
//! memory limits, and the checks of role, replica count and disk errors. The gate refuses only
//! commands that are invalid in a stream. A pause delays the primary's stream, but not a file.
//!
//! **Errors are never silent.** The first `ERRORS_SHOWN` errors are logged individually, and the
//! rest are counted. A command that is invalid in a file (`stops`) ends its replay: the start fails
//! with the file, the offset and the reason. A command of the primary's stream is skipped, as Redis
//! and Valkey do, since offsets must agree.

use std::sync::atomic::Ordering;

use ochre_command::ReplyError;
use ochre_command::spec::Flags;

use crate::context::Context;
use crate::request::{commit, gate};
use crate::session::Session;
use crate::state::registry::Row;
use crate::worker::Source;

/// Maximum errors of obeyed commands to log individually; later ones are only counted.
const ERRORS_SHOWN: u64 = 20;
/// Maximum length of a logged error text, in bytes.
const ERROR_SHOWN: usize = 200;

/// Grants a session all permissions.
pub(crate) fn allow_all(session: &mut Session) {
    session.access.unrestricted = true;
    session.access.authenticated = true;
}

/// Logs every ten seconds that this replica's own copy on disk is out of date. The replica keeps
/// running, so that full disks cannot leave the primary without replicas.
#[cold]
fn warn_of_disk(cx: &Context<'_>) {
    if gate::disk_error(cx).is_some()
        && cx.engine.saves.is_time_to_complain(cx.worker.now.steady_ms)
    {
        let text = "Replica is applying a command even though it is unable to write to disk.";
        cx.engine.host.log(text);
    }
}

/// Whether an error aborts the replay of a file. No server writes a command that the gate refuses.
/// After a failed SELECT, later commands would change the wrong database.
fn stops(row: Option<&Row>, refused: bool) -> bool {
    refused || row.is_some_and(|row| row.spec.flags.contains(Flags::SELECTS))
}

/// Records the error of an obeyed command. `refused`: the command did not run.
#[cold]
pub(crate) fn note(cx: &mut Context<'_>, row: Option<&Row>, refused: bool, error: &ReplyError) {
    let text = shown(&error.0);
    if cx.worker.source == Source::File && stops(row, refused) {
        cx.worker.obeyed.refusal.get_or_insert_with(|| text.clone());
    } else if cx.engine.replicas.stream_errors.fetch_add(1, Ordering::Relaxed) < ERRORS_SHOWN {
        let source = match cx.worker.source {
            Source::Primary => "the replication stream",
            _ => "the append-only file",
        };
        let name = row.map_or("?", |row| &row.full_name);
        cx.engine.host.log(&format!("Command '{name}' of {source} failed: {text}"));
    }
    cx.worker.obeyed.error = Some(text);
}

fn shown(text: &str) -> String {
    let line = text.lines().next().unwrap_or_default();
    let cut = line.char_indices().map(|(at, _)| at).find(|at| *at >= ERROR_SHOWN);
    line[..cut.unwrap_or(line.len())].to_owned()
}

/// Prepares an obeyed command, whose raw bytes are `raw`.
pub(crate) fn begin(cx: &mut Context<'_>, row: Option<&Row>, raw: &[u8]) {
    if cx.worker.source == Source::Primary {
        if cx.engine.saves.has_trouble()
            && row.is_some_and(|row| row.spec.flags.contains(Flags::WRITE))
        {
            warn_of_disk(cx);
        }
        const MAY_WRITE: Flags = Flags::WRITE.union(Flags::RUNS_SCRIPT).union(Flags::RUNS_QUEUE);
        cx.worker.obeyed.has_written |= row.is_none_or(|row| row.spec.flags.intersects(MAY_WRITE));
        cx.worker.work.raw.extend_from_slice(raw);
    }
}

/// Undoes [`begin`] for a command of `length` bytes that has not run: it is paused, or the server
/// stops.
#[cold]
pub(crate) fn put_back(cx: &mut Context<'_>, length: usize) {
    let work = &mut cx.worker.work;
    if cx.session.is_waiting() {
        work.raw.truncate(work.raw.len() - length);
    } else {
        work.discard();
        cx.session.close_after_reply = true;
    }
}

/// Finishes an obeyed command and discards its reply, which starts at `reply_start`.
pub(crate) fn end(cx: &mut Context<'_>, reply_start: usize) {
    cx.out.retract(reply_start);
    cx.worker.obeyed.count += 1;
    cx.session.close_after_reply = cx.worker.obeyed.refusal.is_some() || cx.worker.is_abandoned;
    if cx.worker.source == Source::Primary && cx.session.multi.is_none() {
        commit::log(cx.engine, &mut cx.worker.work, cx.session.db);
    }
}
