//! MULTI, EXEC, DISCARD, WATCH, UNWATCH (R1.10).
//!
//! EXEC takes the locks of all queued commands' keys and of the watched keys at once, checks
//! whether a watched key changed, runs the queue to the end, serves blocked clients, appends all
//! effects as one record, and only then releases the locks, so no other client interleaves. A
//! transaction with a script, or with a command that goes beyond its keys, runs in exclusive mode.
//!
//! The conditions of Valkey 9.2 are tested under the same locks, right after the watches.

use std::sync::atomic::Ordering;

use ochre_command::spec::{Copies, Flags, Group, KeyFlags, KeySpec, Special};
use ochre_command::{ReplyError, Result, cold};
use ochre_config::Compat;
use ochre_keyspace::db::Key;
use ochre_keyspace::lock::Locked;

use crate::actions::transaction::{Condition, drop_watches, end, forget_watches, publish_multi};
use crate::commands::table::SessionRow;
use crate::context::Context;
use crate::request::admit::{self, HandlerError, HandlerResult, Scope};
use crate::request::commit::commit;
use crate::request::detach;
use crate::request::execution::Execution;
use crate::request::fetch::{self, Databases};
use crate::request::queue::{self, Command, Summary};
use crate::session::Watch;
use crate::state::multi::Multi;
use crate::state::registry::Row;
use crate::worker::Caller;

/// The bytes that a watch takes beside the two copies of its key's name.
const WATCH_BYTES: usize = 256;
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
        .copies(Copies::Twice)
        .with(Flags::NOT_QUEUED.union(Flags::KEEPS_MEMORY))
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

    let bytes = args.iter().map(|name| 2 * name.len() + WATCH_BYTES).sum();
    ochre_base::token::reserve(bytes).map_err(ReplyError::from)?;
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
    let Some(mut multi) = cx.session.multi.take() else {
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
    let carried = cx.worker.work.fetches.len();
    let result = run_queue(cx, &mut multi, &watches, &conditions);
    fetch::end_transaction(cx, carried);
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

/// The keys whose values a transaction reads.
fn read_keys<'q>(cx: &Context<'_>, multi: &'q Multi, conditions: &[Condition<'q>]) -> Vec<Key<'q>> {
    let queue =
        multi.queue.iter().map(|queued| (cx.engine.registry.row(queued.row), queued.args()));
    let queue = queue.filter(|(row, _)| fetch::uses_values(row));
    let compared = conditions.iter().filter(|it| it.compares()).map(|it| Key::new(it.key));
    queue.flat_map(|(row, args)| cold::read_keys(&row.spec, &args)).chain(compared).collect()
}

/// Locks, runs and commits a transaction.
fn run_queue(
    cx: &mut Context<'_>,
    multi: &mut Multi,
    watches: &[Watch],
    conditions: &[Condition<'_>],
) -> HandlerResult {
    let engine = cx.engine;
    let mut keys: Vec<Key<'_>> = watches.iter().map(|watch| Key::new(&watch.name)).collect();
    keys.extend(conditions.iter().map(|condition| Key::new(condition.key)));
    let summary = Summary::of(cx, multi, &mut keys);
    let Summary { flags, is_only_data, .. } = summary;

    let writes = flags.contains(Flags::WRITE);
    let scope = if summary.is_exclusive { Scope::Exclusive } else { Scope::of(&keys, writes) };
    let databases = if summary.crosses_databases { Databases::All } else { Databases::Selected };
    let read_keys = if fetch::may_wait(cx) { read_keys(cx, multi, conditions) } else { Vec::new() };
    if !read_keys.is_empty() {
        fetch::before_sequence(cx, &read_keys, databases)?;
    }
    let mut locked = admit::sequence(cx, scope)?;
    let is_long = summary.may_be_long
        && !locked.is_exclusive()
        && multi
            .queue
            .iter()
            .map(|queued| Command::of(engine, queued))
            .any(|it| detach::is_long(cx, &locked, it.row, &it.args, &it.keys));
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

    if !read_keys.is_empty() {
        let fetched = fetch::for_transaction(cx, &mut locked, &read_keys, databases);
        // A cache has evicted the keys that it cannot read.
        commit(engine, cx.worker, &mut locked, cx.session.db);
        fetched.map_err(aborted)?;
    }

    // Neither a session command nor the test of the watches can be repeated.
    let mut execution = Execution::begin(cx, locked, is_only_data && watches.is_empty());
    // A session command may release the locks, which it cannot do with detached keys.
    if is_long && is_only_data {
        keys.sort_unstable_by_key(|key| key.name);
        keys.dedup_by_key(|key| key.name);
        detach::request_hand_off(engine, cx.worker);
        execution.detach(engine, cx.worker, &keys, writes, None);
    }

    drop((keys, read_keys));
    let result = queue::run(cx, &mut execution, multi, &summary);
    if cx.worker.is_abandoned {
        cx.out.retract(execution.reply_start);
        return Ok(());
    }
    execution.commit(cx);
    execution.end(cx, Scope::Read(&[]))?;
    Ok(result.map_err(|error| aborted(error.0.trim_start_matches("ERR ")))?)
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
