//! MULTI, EXEC, DISCARD, WATCH, UNWATCH (R1.10).
//!
//! EXEC takes the locks of all queued commands' keys and of the watched keys at once, checks
//! whether a watched key changed, runs the queue to the end, serves blocked clients, appends all
//! effects as one record, and only then releases the locks, so no other client interleaves. A
//! transaction with a script, or with a command that goes beyond its keys, runs in exclusive mode.
//!
//! The conditions of Valkey 9.2 are tested under the same locks, right after the watches.
//!
//! **Memory.** After a command is refused for memory before the first write, nothing more runs. After
//! the first write all writes run, and if a reply cannot fit, the connection is closed.

use std::sync::atomic::Ordering;

use ochre_base::token::{self, Phase};
use ochre_command::spec::{Flags, Group, KeyFlags, KeySpec, Special};
use ochre_command::{ReplyError, Result};
use ochre_config::Compat;
use ochre_keyspace::db::Key;
use ochre_keyspace::lock::Locked;
use ochre_resp::request::LargeArgument;
use smallvec::SmallVec;

use crate::actions::transaction::{Condition, drop_watches, end, forget_watches, publish_multi};
use crate::actions::{monitor, output_limit};
use crate::commands::table::SessionRow;
use crate::context::Context;
use crate::request::admit::{self, HandlerError, HandlerResult, Scope};
use crate::request::commit::commit;
use crate::request::detach;
use crate::request::gate::{self, Gate, Request};
use crate::request::handler::{self, Call};
use crate::request::run;
use crate::session::ReplyMode;
use crate::session::{Multi, Watch};
use crate::state::registry::{Row, Run};
use crate::worker::Caller;

const FLAGS: Flags =
    Flags::NOSCRIPT.union(Flags::LOADING).union(Flags::STALE).union(Flags::ALLOW_BUSY);

const FAST: Flags = FLAGS.union(Flags::FAST);

/// Specs of the commands in this file.
pub const COMMANDS: &[SessionRow] = &[
    SessionRow::new("multi", 1, FAST, Group::Transactions, multi)
        .with(Flags::NOT_QUEUED.union(Flags::IN_STREAM))
        .special(Special::Multi)
        .docs("1.2.0", "Starts a transaction. Commands are queued until EXEC.", "O(1)", ""),
    SessionRow::retryable("exec", -1, FLAGS.union(Flags::SKIP_SLOWLOG), Group::Transactions, exec)
        .with(Flags::NOT_QUEUED.union(Flags::IN_STREAM))
        .special(Special::Exec)
        .docs(
            "1.2.0",
            "Runs the queued commands of the transaction atomically.",
            "Depends on the commands in the transaction.",
            "[IFEQ key value | IFNE key value | NX key | XX key]",
        ),
    SessionRow::new("discard", 1, FAST, Group::Transactions, discard)
        .with(Flags::NOT_QUEUED.union(Flags::IN_STREAM))
        .docs(
            "2.0.0",
            "Cancels the transaction, and unwatches all keys.",
            "O(N) with N the number of queued commands",
            "",
        ),
    SessionRow::retryable("watch", -2, FAST.union(Flags::NO_MULTI), Group::Transactions, watch)
        .with(Flags::NOT_QUEUED)
        .keys(&[KeySpec::range(1, -1, 1, KeyFlags::RO)])
        .docs(
            "2.2.0",
            "Watches keys, so that the next EXEC aborts if any of them changes.",
            "O(1) for each key",
            "key [key ...]",
        ),
    SessionRow::new("unwatch", 1, FAST, Group::Transactions, unwatch).docs(
        "2.2.0",
        "Stops watching all keys.",
        "O(1)",
        "",
    ),
];

fn multi(cx: &mut Context<'_>, _args: &[&[u8]], _row: &Row) -> Result {
    if cx.session.multi.is_some() {
        return Err(nested(cx, "multi", "ERR MULTI calls can not be nested"));
    }
    cx.session.multi = Some(Multi::default());
    publish_multi(cx);
    cx.reply().ok();
    Ok(())
}

/// The error for a command that is forbidden in a transaction. In Valkey mode it also aborts the
/// transaction.
fn nested(cx: &mut Context<'_>, name: &str, text: &'static str) -> ReplyError {
    match &mut cx.session.multi {
        Some(multi) if cx.worker.runtime.settings.compat == Compat::Valkey9 => {
            multi.aborted = true;
            ReplyError::new(format!("ERR Command '{name}' not allowed inside a transaction"))
        }
        _ => ReplyError::fixed(text),
    }
}

fn discard(cx: &mut Context<'_>, _args: &[&[u8]], _row: &Row) -> Result {
    if cx.session.multi.is_none() {
        return Err(ReplyError::fixed("ERR DISCARD without MULTI"));
    }
    end(cx);
    cx.reply().ok();
    Ok(())
}

fn watch(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> HandlerResult {
    if cx.session.multi.is_some() {
        return Err(nested(cx, "watch", "ERR WATCH inside MULTI is not allowed").into());
    }

    // A busy script may keep the keys for ever, and may have changed them. So EXEC must fail.
    if cx.engine.scripts.is_busy() {
        cx.session.watch_flag.store(true, Ordering::Release);
        cx.reply().ok();
        return Ok(());
    }

    let keys: Vec<Key<'_>> = args[1..].iter().map(|name| Key::new(name)).collect();
    let mut locked = admit::command(cx, Scope::Read(&keys))?;
    let engine = cx.engine;
    let worker = &mut **cx.worker;
    let session = &mut **cx.session;
    worker.work.writes = false;
    for key in keys {
        // Delete an expired key first, or its later deletion would trigger the watch.
        let was_live = worker.with_data(engine, &mut locked, Caller::server(session.db), |data| {
            data.find(key).is_some()
        });
        if locked.shard_mut(key.hash).watch(session.db, key.name, &session.watch_flag) {
            session.watches.push(Watch { db: session.db, name: key.name.to_vec(), was_live });
        }
    }

    commit(engine, worker, &mut locked, session.db);
    let session = &cx.session;
    session.info.watching.store(session.watches.len() as u32, Ordering::Relaxed);
    cx.reply().ok();
    Ok(())
}

fn unwatch(cx: &mut Context<'_>, _args: &[&[u8]], _row: &Row) -> Result {
    drop_watches(cx.engine, cx.session);
    cx.reply().ok();
    Ok(())
}

fn exec(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> HandlerResult {
    let Some(multi) = cx.session.multi.take() else {
        read_conditions(cx, args)?;
        return Err(ReplyError::fixed("ERR EXEC without MULTI").into());
    };
    publish_multi(cx);
    if multi.aborted {
        drop_watches(cx.engine, cx.session);
        return Err(ReplyError::fixed(
            "EXECABORT Transaction discarded because of previous errors.",
        )
        .into());
    }
    let conditions = conditions(cx, args).inspect_err(|_| drop_watches(cx.engine, cx.session))?;

    let watches = std::mem::take(&mut cx.session.watches);
    let result = run_queue(cx, &multi, &watches, &conditions);
    if matches!(result, Err(HandlerError::Retry(_))) {
        // EXEC runs again, so the transaction must be as it was.
        cx.session.multi = Some(multi);
        cx.session.watches = watches;
        publish_multi(cx);
    }
    result
}

fn aborted(reason: impl std::fmt::Display) -> ReplyError {
    ReplyError::new(format!("EXECABORT Transaction discarded because of: {reason}"))
}

/// Reads the conditions of EXEC. Only Valkey has them, so a mistake is one of arity for the others.
fn read_conditions<'a>(cx: &Context<'_>, args: &[&'a [u8]]) -> Result<Vec<Condition<'a>>> {
    Condition::parse_all(args).ok_or_else(|| match cx.worker.runtime.settings.compat {
        Compat::Valkey9 => aborted("invalid check condition syntax"),
        _ => aborted("wrong number of arguments for 'exec' command"),
    })
}

/// Like [`read_conditions`]. Their outcome tells of a key, so the user must be allowed to read it.
fn conditions<'a>(cx: &Context<'_>, args: &[&'a [u8]]) -> Result<Vec<Condition<'a>>> {
    let conditions = read_conditions(cx, args)?;
    let access = &cx.session.access;
    let may_read = |it: &Condition<'_>| {
        access.unrestricted
            || access.user().is_some_and(|user| user.may_read(it.key, cx.session.db.into()))
    };
    if !conditions.iter().all(may_read) {
        return Err(aborted("NOPERM No permissions to access a key"));
    }
    Ok(conditions)
}

/// Whether all conditions of EXEC hold. Their shards are locked.
#[cold]
fn all_hold(
    cx: &mut Context<'_>,
    locked: &mut Locked<'static>,
    conditions: &[Condition<'_>],
) -> Result<bool> {
    let db = cx.session.db;
    cx.worker.work.writes = false;
    let mut verdict = Ok(true);
    for condition in conditions {
        locked.widen(Key::new(condition.key).hash);
        verdict =
            cx.worker.with_data(cx.engine, locked, Caller::server(db), |it| condition.holds(it));
        if verdict != Ok(true) {
            break;
        }
    }

    // A lookup may have deleted an expired key.
    commit(cx.engine, cx.worker, locked, db);
    verdict.map_err(aborted)
}

/// A queued command, ready to run.
struct Command<'q> {
    row: &'static Row,
    args: SmallVec<&'q [u8], 8>,
    keys: SmallVec<Key<'q>, 8>,
    large: Option<&'q LargeArgument>,
}

/// Locks, runs and commits a transaction.
fn run_queue(
    cx: &mut Context<'_>,
    multi: &Multi,
    watches: &[Watch],
    conditions: &[Condition<'_>],
) -> HandlerResult {
    let engine = cx.engine;
    let commands = Vec::from_iter(multi.queue.iter().map(|queued| {
        let row = engine.registry.row(queued.row);
        let args = queued.args();
        Command { row, keys: handler::keys_of(row, &args), args, large: queued.large.as_ref() }
    }));
    let mut keys: Vec<Key<'_>> = watches.iter().map(|watch| Key::new(&watch.name)).collect();
    keys.extend(conditions.iter().map(|condition| Key::new(condition.key)));
    keys.extend(commands.iter().flat_map(|command| &command.keys));
    let flags = Flags::from_iter(commands.iter().map(|command| command.row.spec.flags));
    let writes = flags.contains(Flags::WRITE);
    let is_exclusive = flags.contains(Flags::RUNS_SCRIPT)
        || flags.contains(Flags::UNKNOWN_COMPANIONS)
        || commands.iter().any(|command| handler::goes_beyond(command.row, &command.keys));
    let scope = if is_exclusive { Scope::Exclusive } else { Scope::of(&keys, writes) };
    let mut locked = admit::sequence(cx, scope)?;
    let is_long = !locked.is_exclusive()
        && commands.iter().any(|it| detach::is_long(cx, &locked, it.row, &it.args, &it.keys));
    if is_long {
        detach::check_turn(cx, flags, &keys, true)?;
    }

    // The watches end before the queue runs, as in Redis and Valkey.
    for key in &keys[..watches.len()] {
        locked.widen(key.hash);
    }
    let is_dirty = is_dirty(cx, &locked, watches);
    for (Watch { db, name, .. }, key) in watches.iter().zip(&keys) {
        locked.shard_mut(key.hash).unwatch(*db, name, &cx.session.watch_flag);
    }
    forget_watches(cx.session);
    if is_dirty || !(conditions.is_empty() || all_hold(cx, &mut locked, conditions)?) {
        cx.reply().null_array();
        return Ok(());
    }

    // Neither a session command nor the test of the watches can be repeated.
    let is_only_data = commands.iter().all(|command| matches!(command.row.run, Run::Data));
    if is_only_data && watches.is_empty() {
        token::allow_restart();
    }

    let mut detached = None;
    // A session command may release the locks, which it cannot do with detached keys.
    if is_long && is_only_data {
        keys.sort_unstable_by_key(|key| key.name);
        keys.dedup_by_key(|key| key.name);
        detach::request_hand_off(engine, cx.worker);
        detached = detach::begin(engine, cx.worker, &mut locked, &keys, writes, None);
    }

    let start = cx.out.end();
    locked = run_all(cx, locked, &commands);
    if cx.worker.is_abandoned {
        cx.out.retract(start);
        return Ok(());
    }

    if let Some(detached) = detached {
        detach::end(engine, cx.worker, &mut locked, detached);
    }
    commit(engine, cx.worker, &mut locked, cx.session.db);
    drop(locked);

    if token::must_restart() {
        Err(admit::restart(cx, start, Scope::of(&keys, writes)).into())
    } else {
        Ok(())
    }
}

/// The effect of a lack of memory on the rest of a transaction.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Shortage {
    None,
    /// A write was refused, or any command before the first write. The others get an error, because
    /// they may rely on it.
    Refused,
    /// A reply did not fit after the first write. The others run without a reply.
    ReplyLost,
}

/// Runs the queued commands, and writes the array of their replies.
fn run_all(
    cx: &mut Context<'_>,
    mut locked: Locked<'static>,
    commands: &[Command<'_>],
) -> Locked<'static> {
    const NOT_RUN: ReplyError = ReplyError::fixed(
        "ERR not enough memory for an earlier command of the transaction, so this one has not run",
    );
    let start = cx.out.end();
    cx.reply().array(commands.len());

    // As in Redis, CLIENT REPLY acts on the rest of the array, which may therefore stay incomplete.
    let sets_reply_mode = commands.iter().any(|it| it.row.spec.special == Special::ClientReply);
    let retract_if_silent = |cx: &mut Context<'_>, from| {
        if sets_reply_mode && matches!(cx.session.reply_mode, ReplyMode::Off | ReplyMode::Skip) {
            cx.out.retract(from);
        }
    };
    retract_if_silent(cx, start);
    cx.session.keeps_reply = sets_reply_mode;

    let mut shortage = Shortage::None;
    for command in commands {
        let before = cx.out.end();
        cx.worker.work.effects.begin_command();
        match shortage {
            Shortage::None => {
                token::forget_denial();
                let dirty = cx.worker.work.counts.dirty;
                locked = run_one(cx, locked, command);
                shortage = shortage_after(cx, command.row, before, dirty);
            }
            Shortage::Refused => run::fail(cx, command.row, &NOT_RUN),
            Shortage::ReplyLost if command.row.spec.flags.contains(Flags::READONLY) => {}
            Shortage::ReplyLost => locked = run_one(cx, locked, command),
        }

        if cx.worker.is_abandoned {
            return locked;
        } else if shortage == Shortage::ReplyLost {
            // The remaining writes may need the memory of the replies.
            cx.out.retract(start);
        } else if !run::answers_with_push(command.row) {
            retract_if_silent(cx, before);
        }
    }

    if shortage == Shortage::ReplyLost {
        output_limit::abandon_reply(cx, start);
    }
    locked
}

/// Judges a command that has just written its reply at `start`. `dirty` counts the changes before it.
fn shortage_after(cx: &Context<'_>, row: &Row, start: usize, dirty: u64) -> Shortage {
    let has_written = token::phase() >= Phase::Written;
    let may_hide_refusal = row.spec.flags.contains(Flags::RUNS_SCRIPT) && !has_written;
    let is_refused = token::was_denied() && (may_hide_refusal || cx.out.is_error_at(start));
    if !is_refused {
        handler::advance_phase(row, cx.worker.work.counts.dirty != dirty);
    }

    if cx.out.has_gap() {
        Shortage::ReplyLost
    } else if !is_refused {
        Shortage::None
    } else if !has_written || row.spec.flags.contains(Flags::WRITE) {
        Shortage::Refused
    } else {
        Shortage::ReplyLost
    }
}

/// Whether a watched key changed or expired since WATCH. All their shards are locked.
fn is_dirty(cx: &Context<'_>, locked: &Locked<'static>, watches: &[Watch]) -> bool {
    let now = cx.worker.now.unix_ms;
    cx.session.watch_flag.load(Ordering::Acquire)
        || watches.iter().filter(|watch| watch.was_live).any(|watch| {
            let key = Key::new(&watch.name);
            let db = locked.db(watch.db, key);
            db.find(key).is_some_and(|slot| !db.entry(slot).is_live(now))
        })
}

/// Runs one queued command. A session command borrows the locks through `cx.outer_locks`.
fn run_one(
    cx: &mut Context<'_>,
    mut locked: Locked<'static>,
    Command { row, args, keys, large }: &Command<'_>,
) -> Locked<'static> {
    let start_ns = cx.engine.host.ticks_ns();
    let before = cx.out.pending();
    let is_late = monitor::is_shown_late(row);
    if !is_late && monitor::is_on(cx.engine) {
        monitor::feed(cx, row, args);
    }

    let request = Request { row, args, script: None };
    let verdict = Gate::arm(cx, gate::EXEC).check_nested(cx, &request);
    if let Err(error) = verdict.and_then(|()| handler::reach(&mut locked, row, keys)) {
        run::fail(cx, row, &error);
        return locked;
    }

    match row.run {
        Run::Data => {
            cx.worker.work.large_argument = large.cloned();
            drop(run::run_for_client(cx, &mut locked, Call { row, args, keys, may_block: false }));
            cx.worker.work.large_argument = None;
        }
        Run::Server => {
            cx.outer_locks = Some(locked);
            let result = handler::run_nested(cx, row, args);
            // Only this function takes the locks back.
            locked = cx.outer_locks.take().unwrap_or_else(|| cx.engine.shards.lock_none());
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
    locked
}
