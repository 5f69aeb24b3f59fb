//! Replayed commands: those of the primary's stream and of files.
//!
//! Their effects belong to the data set already. So they bypass authentication, ACLs, size
//! limits, `maxmemory`, and the checks of role, replica count and disk errors. The gate refuses only
//! commands that are invalid in a stream. A pause delays the primary's stream, but not a file.
//!
//! **Errors are never silent.** All are counted. The first `ERRORS_SHOWN` are logged, and then one
//! every ten seconds. A command that is invalid in a file (`stops`) ends its replay: the start fails
//! with the file, the offset and the reason. A command of the primary's stream is skipped, as Redis
//! and Valkey do, since offsets must agree. So is one in a replica's file, or after
//! `--skip-unloadable`. If it was a write, a replica has diverged ([`Divergence`]). `propagation-error-behavior` can end the process instead.
//!
//! **The end of all memory** stops a result such as that of SUNIONSTORE, because otherwise the kernel would kill the
//! process. No such write is skipped: a file does not load, and a replica applies nothing more until it has a snapshot.
//! Its data is torn meanwhile ([`crate::state::loading::Loading::is_torn`]). The same holds for a write whose cold value cannot be read.

use std::borrow::Cow;
use std::sync::atomic::Ordering;

use ochre_base::token;
use ochre_base::trace::{self, Trace};
use ochre_command::ReplyError;
use ochre_command::outcome::{NO_SUCH_KEY, NOT_FLOAT, NOT_INTEGER, OVER_BUDGET, SYNTAX};
use ochre_command::spec::{Flags, Special};
use ochre_config::snapshot::PropagationError;
use ochre_replication::group::Machine;

use crate::actions::group;
use crate::context::Context;
use crate::request::{commit, gate};
use crate::session::Session;
use crate::state::primary_link::Divergence;
use crate::state::registry::Row;
use crate::worker::Source;

/// Number of errors in replicated or replayed commands that are logged before rate limiting starts.
const ERRORS_SHOWN: u64 = 20;
/// Maximum length of a logged error text, in bytes.
const ERROR_SHOWN: usize = 200;

/// The error for a membership that cannot be read. It counts as a refused write: a member that
/// skipped it would vote by outdated members.
pub(crate) const UNKNOWN_MEMBERSHIP: ReplyError =
    ReplyError::fixed("ERR The membership has an unknown format, perhaps that of a newer version");

/// Grants a session all permissions.
pub(crate) fn allow_all(session: &mut Session) {
    session.access.unrestricted = true;
    session.access.authenticated = true;
}

/// Logs every ten seconds that this replica's own copy on disk is out of date. The replica keeps
/// running, so that full disks cannot leave the primary without replicas.
#[cold]
fn warn_of_disk(cx: &Context<'_>) {
    if gate::disk_error(cx.engine, &cx.runtime().settings).is_some()
        && cx.engine.saves.is_warning_due(cx.worker.now.steady_ms)
    {
        let text = "Replica is applying a command even though it is unable to write to disk.";
        cx.engine.host.log(text);
    }
}

/// Whether an error aborts the replay of a file. A refused command does, because no server writes
/// one. So does a failed SELECT, because the next writes would have no database. So does a write
/// that the file's author could run, and this server cannot: it has a lower limit, or lacks an option.
fn stops(row: Option<&Row>, refused: bool, error: &ReplyError) -> bool {
    let flags = row.map_or(Flags::empty(), |row| row.spec.flags);
    let is_write = flags.contains(Flags::WRITE) && !flags.contains(Flags::RUNS_SCRIPT);
    refused || selects(row) || error.0 == SYNTAX.0 || (is_write && !is_due_to_data(error))
}

/// Whether the data has caused an error, so that any server would give it. An edited file has such writes.
fn is_due_to_data(error: &ReplyError) -> bool {
    let code = error.0.split(' ').next().unwrap_or_default();
    ["WRONGTYPE", "BUSYKEY", "BUSYGROUP", "NOGROUP"].contains(&code)
        || [NOT_INTEGER, NOT_FLOAT, NO_SUCH_KEY].iter().any(|it| it.0 == error.0)
}

fn selects(row: Option<&Row>) -> bool {
    row.is_some_and(|row| row.spec.special == Special::Select)
}

/// Records the error of a replicated or replayed command. `refused` means that the command did not
/// run.
#[cold]
pub(crate) fn note(cx: &mut Context<'_>, row: Option<&Row>, refused: bool, error: &ReplyError) {
    let engine = cx.engine;
    let text = shown(error, cx.worker.runtime.settings.log_hides_keys);
    cx.worker.replay_outcome.error = Some(text.clone());

    let is_membership = error.0 == UNKNOWN_MEMBERSHIP.0;
    let lacks_memory = token::was_denied();
    let is_unreadable = error.code() == "IOERR";
    // This server has failed, and not the command. So the write must not be skipped.
    let leaves_gap = lacks_memory || is_unreadable;
    let refused = refused || is_membership || leaves_gap;
    let is_replica = engine.primary_link.is_on() || cx.worker.source == Source::Primary;
    // A replica's file has its primary's commands, known or not. A full synchronization follows.
    let is_skipped = (is_replica && engine.loading.is_on())
        || (engine.loading.skips_unloadable() && !selects(row));
    if cx.worker.source == Source::File && lacks_memory {
        return cx.worker.replay_outcome.refuse(OVER_BUDGET.0.into());
    }
    if cx.worker.source == Source::File
        && stops(row, refused, error)
        && (is_unreadable || !is_skipped)
    {
        cx.worker.replay_outcome.refuse(text);
        return;
    }

    let is_primarys = cx.worker.source == Source::Primary;
    let source = if is_primarys { "the replication stream" } else { "the append-only file" };
    let name = row.map_or("?", |row| &row.full_name);
    let line = format!("Command '{name}' of {source} failed: {text}");

    let settings = &cx.worker.runtime.settings;
    let panics = match settings.propagation_error {
        PropagationError::Ignore => false,
        PropagationError::Panic => !is_primarys || settings.replica.read_only,
        PropagationError::PanicOnReplicas => is_primarys && settings.replica.read_only,
    };
    if panics {
        engine.host.fail(&format!("{line}. Exiting, as propagation-error-behavior demands."));
    }

    if engine.replicas.stream_errors.fetch_add(1, Ordering::Relaxed) < ERRORS_SHOWN
        || engine.saves.is_warning_due(cx.worker.now.steady_ms)
    {
        // Alerts look for this mark of Redis and Valkey.
        engine.host.log(&format!("== CRITICAL == {line}"));
        trace::emit(|| Trace::StreamError { error: line.clone() });
    }

    if leaves_gap {
        engine.loading.mark_torn();
        // A reader may have passed the gate, and wait for this write's locks.
        engine.shards.raise_version();
        engine.primary_link.note_lack(if lacks_memory { token::lacked() } else { 0 });
        cx.worker.replay_outcome.refuse(text.clone());
    }

    let is_write = is_membership
        || leaves_gap
        || row.is_none_or(|row| row.spec.flags.contains(Flags::WRITE))
        || selects(row);
    // A writable replica's own clients may have caused a command to fail.
    let is_lost = is_write && (refused || settings.replica.read_only || engine.group.is_on());
    let divergence = || Divergence { offset: engine.log.end(), reason: line };
    if is_replica && is_lost && engine.primary_link.diverge(divergence()) {
        group::with(engine, Machine::diverge);
        let is_member = engine.group.has_group_data();
        if is_member && is_primarys {
            cx.worker.replay_outcome.refuse(text);
        }

        engine.host.log(if is_member {
            "This member lacks a write of its group. It applies nothing more, and fetches a snapshot."
        } else if lacks_memory {
            "This replica has no memory for a write of its primary, and may have a part of its transaction. \
             Until its next full synchronization, it serves no reads, saves nothing, and no failover chooses it."
        } else if is_unreadable {
            "This replica cannot read a value for a write of its primary. It serves no reads, and fetches a snapshot."
        } else {
            "This replica lacks a write of its primary. Until its next full synchronization, WAIT \
             does not count it, and it ranks last in a failover."
        });
        trace::emit(|| Trace::Diverged);
    }
}

/// The text of an error for the log and for INFO, whose readers may have no right to the data.
fn shown(error: &ReplyError, hides_data: bool) -> String {
    let line = error.0.lines().next().unwrap_or_default();
    let line = line.split(", with args beginning with").next().unwrap_or_default();
    // A text that is made at run time may quote an argument.
    if hides_data && matches!(error.0, Cow::Owned(_)) && !line.starts_with("ERR unknown command") {
        return "an error whose text hide-user-data-from-log hides".to_owned();
    }
    let cut = line.char_indices().map(|(at, _)| at).find(|at| *at >= ERROR_SHOWN);
    line[..cut.unwrap_or(line.len())].to_owned()
}

/// Prepares a replicated or replayed command, whose raw bytes are `raw`.
pub(crate) fn begin(cx: &mut Context<'_>, row: Option<&Row>, raw: &[u8]) {
    if let Some(row) = row {
        cx.engine.replicas.dropped.note_replayed(row.lacked_by);
    }
    if cx.worker.source == Source::Primary {
        if cx.engine.saves.may_have_disk_error()
            && row.is_some_and(|row| row.spec.flags.contains(Flags::WRITE))
        {
            warn_of_disk(cx);
        }
        // A window is logged as a whole.
        if cx.worker.is_lane() {
            return;
        }

        const MAY_WRITE: Flags = Flags::WRITE.union(Flags::RUNS_SCRIPT);
        cx.worker.work.effects.changes_data |=
            row.is_none_or(|row| row.spec.flags.intersects(MAY_WRITE));
        cx.worker.work.raw.begin_command();
        cx.worker.work.raw.last.extend_from_slice(raw);
    }
}

/// Undoes [`begin`] for a command of `length` bytes that has not run: it is paused, or the server
/// stops.
#[cold]
pub(crate) fn put_back(cx: &mut Context<'_>, length: usize) {
    let work = &mut cx.worker.work;
    if cx.session.is_waiting() {
        work.raw.last.truncate(work.raw.last.len() - length);
    } else {
        work.discard();
        cx.session.close_after_reply = true;
    }
}

/// Finishes a replicated or replayed command and discards its reply, which starts at `reply_start`.
pub(crate) fn end(cx: &mut Context<'_>, reply_start: usize) {
    cx.out.retract(reply_start);
    cx.worker.replay_outcome.count += 1;
    if cx.worker.is_lane() {
        return;
    }

    cx.session.close_after_reply =
        cx.worker.replay_outcome.refusal.is_some() || cx.worker.is_abandoned;
    if cx.worker.source == Source::Primary && cx.session.multi.is_none() {
        commit::log(cx.engine, &mut cx.worker.work, cx.session.db);
    }
}
