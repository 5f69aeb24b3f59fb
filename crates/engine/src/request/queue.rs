//! Runs the queued commands of a transaction, under the locks of EXEC.
//!
//! **Memory.** EXEC has taken the memory for all arguments ([`super::room`]). So only a reply, a script, or a
//! result such as that of SUNIONSTORE can still be refused:
//!
//! | refused | before the first write | after it |
//! |---|---|---|
//! | a reply | The transaction stops, because later commands may rely on it. | All writes run, and the connection is closed. |
//! | a write | The transaction stops. | It is tried again without the replies. Only then the transaction stops halfway. |
//!
//! A transaction that stops before any effect answers EXECABORT.

use ochre_base::ledger;
use ochre_base::token::{self, Phase};
use ochre_command::copies::Need;
use ochre_command::outcome::OVER_BUDGET;
use ochre_command::spec::{Flags, Special};
use ochre_command::{Key, ReplyError, Result};
use smallvec::SmallVec;

use crate::actions::{monitor, output_limit};
use crate::context::Context;
use crate::engine::Engine;
use crate::request::execution::Execution;
use crate::request::gate::{self, Gate, Request};
use crate::request::handler::{self, Call};
use crate::request::sequence::{self, HALFWAY, Part};
use crate::request::{detach, room, run};
use crate::session::ReplyMode;
use crate::state::multi::{Multi, Queued};
use crate::state::registry::{Row, Run};

const NOT_RUN: ReplyError = ReplyError::fixed(
    "ERR not enough memory for an earlier command of the transaction, so this one has not run",
);

/// What the commands of a transaction have in common.
pub(crate) struct Summary {
    /// The flags of all commands.
    pub(crate) flags: Flags,
    /// A command may use keys that it does not name.
    pub(crate) is_exclusive: bool,
    /// No command acts on the session or the server.
    pub(crate) is_only_data: bool,
    /// A command may visit many elements.
    pub(crate) may_be_long: bool,
    /// A command may use another database than the one that is selected now.
    pub(crate) crosses_databases: bool,
    sets_reply_mode: bool,
}

/// A queued command, ready to run. It is made on demand, because it is larger than most commands are.
pub(crate) struct Command<'q> {
    pub(crate) row: &'static Row,
    pub(crate) args: SmallVec<&'q [u8], 8>,
    pub(crate) keys: SmallVec<Key<'q>, 8>,
    queued: &'q Queued,
}

impl<'q> Command<'q> {
    #[inline]
    pub(crate) fn of(engine: &Engine, queued: &'q Queued) -> Self {
        let (row, args) = (engine.registry.row(queued.row), queued.args());
        Self { row, keys: handler::keys_of(row, &args), args, queued }
    }
}

impl Summary {
    /// Looks at all commands, and appends their keys to `keys`.
    pub(crate) fn of<'q>(cx: &Context<'_>, multi: &'q Multi, keys: &mut Vec<Key<'q>>) -> Self {
        let mut flags = Flags::empty();
        let (mut goes_beyond, mut may_be_long, mut sets_reply_mode) = (false, false, false);
        let mut is_only_data = true;
        let mut crosses_databases = false;

        keys.reserve(multi.queue.len());
        for queued in &multi.queue {
            let Command { row, args, keys: own_keys, .. } = &Command::of(cx.engine, queued);
            keys.extend_from_slice(own_keys);
            flags |= row.spec.flags;
            goes_beyond |= handler::goes_beyond(row, own_keys);
            may_be_long |= detach::may_be_long(cx, row, args);
            sets_reply_mode |= row.spec.special == Special::ClientReply;
            crosses_databases |=
                row.spec.special == Special::Select || row.spec.databases.may_cross();
            is_only_data &= matches!(row.run, Run::Data);
        }

        let is_exclusive = goes_beyond
            || flags.contains(Flags::RUNS_SCRIPT)
            || flags.contains(Flags::UNKNOWN_COMPANIONS);
        Self { flags, is_exclusive, is_only_data, may_be_long, crosses_databases, sets_reply_mode }
    }

    /// As in Redis, CLIENT REPLY acts on the rest of the array, which may therefore stay incomplete.
    fn retract_if_silent(&self, cx: &mut Context<'_>, from: usize) {
        if self.sets_reply_mode && matches!(cx.session.reply_mode, ReplyMode::Off | ReplyMode::Skip)
        {
            cx.out.retract(from);
        }
    }
}

/// Runs the commands, and writes the array of their replies. Fails if it has stopped before any effect.
pub(crate) fn run(
    cx: &mut Context<'_>,
    execution: &mut Execution,
    multi: &mut Multi,
    summary: &Summary,
) -> Result {
    let start = execution.reply_start;
    cx.reply().array(multi.queue.len());
    summary.retract_if_silent(cx, start);
    cx.session.keeps_reply = summary.sets_reply_mode;

    let mut is_reply_lost = false;
    for index in 0..multi.queue.len() {
        let command = Command::of(cx.engine, &multi.queue[index]);
        let row = command.row;
        let flags = row.spec.flags;
        if is_reply_lost && flags.contains(Flags::READONLY) {
            continue;
        }

        let before = cx.out.end();
        let need =
            Need::of(&row.spec, &command.args, command.queued.large.as_ref().map(|it| it.index));
        token::draw(|| room::own_bytes(cx.engine, command.queued.net_need(need)));
        let mut is_refused = run_part(cx, execution, &command, need);
        let has_written = token::phase() >= Phase::Written;
        if is_refused
            && has_written
            && flags.contains(Flags::WRITE)
            && before - start > ledger::step()
        {
            is_reply_lost = true;
            cx.out.retract(start);
            is_refused = run_part(cx, execution, &command, need);
        }
        drop(command);

        let may_write =
            flags.intersects(Flags::WRITE | Flags::RUNS_SCRIPT) && !flags.contains(Flags::READONLY);
        is_reply_lost |= cx.out.has_gap();
        if cx.worker.is_abandoned {
            return Ok(());
        } else if is_refused && (may_write || !has_written) {
            let from = if is_reply_lost { start } else { before };
            let stopped = stop(cx, multi, index, from, is_reply_lost);
            summary.retract_if_silent(cx, from);
            return stopped;
        } else if is_refused || is_reply_lost {
            // The remaining writes may need the memory of the replies.
            is_reply_lost = true;
            cx.out.retract(start);
        } else if !run::answers_with_push(row) {
            summary.retract_if_silent(cx, before);
        }

        if token::phase() > Phase::Restartable {
            multi.release(index);
        }
    }

    if is_reply_lost {
        output_limit::abandon_reply(cx, start);
    }
    Ok(())
}

/// Ends the transaction at the refused command `index`. Its error replaces the output from `from` on.
#[cold]
fn stop(
    cx: &mut Context<'_>,
    multi: &Multi,
    index: usize,
    from: usize,
    is_reply_lost: bool,
) -> Result {
    let registry = cx.engine.registry;
    let rows = multi.queue.iter().map(|queued| registry.row(queued.row));
    let is_unseen =
        |row: &Row| matches!(row.run, Run::Data) || row.spec.flags.contains(Flags::INSPECTS);
    let has_written = token::phase() >= Phase::Written;
    let has_effect =
        has_written || cx.worker.work.pushes.is_some() || !rows.clone().take(index).all(is_unseen);
    if !has_effect || token::must_restart() {
        return Err(OVER_BUDGET);
    }

    cx.out.retract(from);
    let error = if has_written {
        sequence::log_halfway(cx.engine, &cx.session.info, "transaction");
        let number = index + 1;
        format!("ERR not enough memory for command {number}: the transaction {HALFWAY}").into()
    } else {
        OVER_BUDGET.0
    };
    cx.reply().error(error.as_bytes());

    // Without the earlier replies there is no array, so that error is the whole answer.
    if !is_reply_lost {
        rows.skip(index + 1).for_each(|row| run::fail(cx, row, &NOT_RUN));
    }
    Ok(())
}

/// Runs one command, and returns whether it was refused memory.
fn run_part(
    cx: &mut Context<'_>,
    execution: &mut Execution,
    command: &Command<'_>,
    need: Need,
) -> bool {
    let row = command.row;
    let start = cx.out.end();
    let part = Part::begin(cx.worker);
    if sequence::covers(cx.engine, need) {
        run_one(cx, execution, command);
    } else {
        run::fail(cx, row, &OVER_BUDGET);
    }

    // A script may have caught the error.
    let may_hide = row.spec.flags.contains(Flags::RUNS_SCRIPT) && token::phase() < Phase::Written;
    part.end(cx.worker, row, || may_hide || cx.out.is_error_at(start))
}

/// Runs one queued command. A session command borrows the locks through `cx.outer_locks`.
fn run_one(
    cx: &mut Context<'_>,
    execution: &mut Execution,
    Command { row, args, keys, queued }: &Command<'_>,
) {
    let start_ns = cx.engine.host.ticks_ns();
    let before = cx.out.pending();
    let is_late = monitor::is_shown_late(row);
    if !is_late && monitor::is_on(cx.engine) {
        monitor::feed(cx, row, args);
    }

    let request = Request { row, args, script: None };
    let verdict = Gate::arm(cx, gate::EXEC).check_nested(cx, &request);
    if let Err(error) = verdict.and_then(|()| handler::reach(&mut execution.locked, row, keys)) {
        return run::fail(cx, row, &error);
    }

    match row.run {
        Run::Data => {
            cx.worker.work.large_argument = queued.large.clone();
            let call = Call { row, args, keys, may_block: false, is_hot: false };
            drop(run::run_for_client(cx, &mut execution.locked, call));
            cx.worker.work.large_argument = None;
        }
        Run::Server => {
            cx.outer_locks = Some(execution.lend_locks(cx.engine));
            let result = handler::run_nested(cx, row, args);
            // Only this function takes the locks back.
            if let Some(locked) = cx.outer_locks.take() {
                execution.locked = locked;
            }
            if let Err(error) = result {
                run::fail(cx, row, &error);
            }
        }
    }

    if is_late && monitor::is_on(cx.engine) {
        monitor::feed(cx, row, args);
    }

    let time = cx.engine.host.ticks_ns() - start_ns;
    let replied = cx.out.pending().saturating_sub(before);
    if cx.counts_slots() {
        cx.note_slots(row, args);
    }
    cx.count_call(row, args, time, replied);
}
