//! Commands that must be obeyed: those of the primary's stream and of files.
//!
//! Their effects belong to the data set already. So nothing that limits clients applies to them: no
//! passwords and access rules, no limits of memory, values or output, no pause, no role, no missing
//! replicas, no trouble with the disk. The gate refuses only commands that are invalid in a stream.
//!
//! **Errors are never silent.** Each command that gives an error is logged, the first
//! `ERRORS_SHOWN` one by one. A command that is invalid in a file (`stops`) ends its replay: the
//! start fails with the file, the offset and the reason. A command of the primary's stream is
//! skipped, as Redis and Valkey do, since offsets must agree.

use std::sync::atomic::Ordering;

use ochre_command::ReplyError;
use ochre_command::spec::Flags;

use crate::context::Turn;
use crate::request::{apply, gate};
use crate::session::Session;
use crate::state::registry::Row;
use crate::worker::Source;

/// Errors of obeyed commands that are logged one by one; later ones are only counted.
const ERRORS_SHOWN: u64 = 20;
/// Bytes of an error that are logged.
const ERROR_SHOWN: usize = 200;

/// Gives a session all rights.
pub(crate) fn allow_all(session: &mut Session) {
    session.access.unrestricted = true;
    session.access.authenticated = true;
}

/// Logs every ten seconds that this replica's own copy on disk is out of date. The replica
/// continues: if one full disk ended all replicas, the primary would be alone.
#[cold]
fn warn_of_disk(turn: &Turn<'_>) {
    if gate::disk_error(turn).is_some()
        && turn.engine.saves.is_time_to_complain(turn.lp.now.unix_ms)
    {
        let text = "Replica is applying a command even though it is unable to write to disk.";
        turn.engine.host.log(text);
    }
}

/// Whether an error aborts the replay of a file. No server writes a command that the gate refuses.
/// After a failed SELECT, later commands would change the wrong database.
fn stops(row: Option<&Row>, refused: bool) -> bool {
    refused || row.is_some_and(|row| row.full_name == "select")
}

/// Records the error of an obeyed command. `refused`: the command did not run.
#[cold]
pub(crate) fn note(turn: &mut Turn<'_>, row: Option<&Row>, refused: bool, error: &ReplyError) {
    let text = shown(&error.0);
    if turn.lp.source == Source::File && stops(row, refused) {
        turn.lp.obeyed.refusal.get_or_insert_with(|| text.clone());
    } else if turn.engine.replicas.stream_errors.fetch_add(1, Ordering::Relaxed) < ERRORS_SHOWN {
        let source = match turn.lp.source {
            Source::Primary => "the replication stream",
            _ => "the append-only file",
        };
        let name = row.map_or("?", |row| &row.full_name);
        turn.engine.host.log(&format!("Command '{name}' of {source} failed: {text}"));
    }
    turn.lp.obeyed.error = Some(text);
}

fn shown(text: &str) -> String {
    let line = text.lines().next().unwrap_or_default();
    let cut = line.char_indices().map(|(at, _)| at).find(|at| *at >= ERROR_SHOWN);
    line[..cut.unwrap_or(line.len())].to_owned()
}

/// Prepares an obeyed command, whose raw bytes are `raw`.
pub(crate) fn begin(turn: &mut Turn<'_>, row: Option<&Row>, raw: &[u8]) {
    if turn.lp.source == Source::Primary {
        if turn.engine.saves.has_trouble()
            && row.is_some_and(|row| row.spec.flags.contains(Flags::WRITE))
        {
            warn_of_disk(turn);
        }
        turn.lp.work.raw.extend_from_slice(raw);
    }
}

/// After an obeyed command: drops its reply, which began at `reply_start`.
pub(crate) fn end(turn: &mut Turn<'_>, reply_start: usize) {
    turn.out.retract(reply_start);
    turn.lp.obeyed.count += 1;
    turn.session.close_after_reply = turn.lp.obeyed.refusal.is_some();
    if turn.lp.source == Source::Primary && turn.session.multi.is_none() {
        apply::commit(turn.engine, &mut turn.lp.work, turn.session.db);
    }
}
