//! MULTI, EXEC, DISCARD, WATCH, UNWATCH (R1.10).
//!
//! EXEC takes the locks of all queued commands' keys and of the watched keys at once, checks
//! whether a watched key changed, runs the queue to the end, serves blocked clients, appends all
//! effects as one record, and only then releases the locks, so no other client interleaves.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ochre_command::data::Data;
use ochre_command::keys::each_key;
use ochre_command::spec::{Flags, Group, KeyFlags, KeySpec};
use ochre_command::{ReplyError, Result};
use ochre_config::Compat;
use ochre_keyspace::db::Key;
use ochre_keyspace::lock::Locked;

use crate::actions::monitor;
use crate::commands::table::{self, SessionRow};
use crate::context::{Context, env};
use crate::engine::Engine;
use crate::request::gate::{self, Gate, Request};
use crate::request::lockplan::Plan;
use crate::request::run::{self, show_multi};
use crate::request::{blocking, detach};
use crate::session::{Multi, Queued, Session, Watch};
use crate::state::registry::{Row, Run};
use crate::worker::PutBack;

const FLAGS: Flags =
    Flags::NOSCRIPT.union(Flags::LOADING).union(Flags::STALE).union(Flags::ALLOW_BUSY);

const FAST: Flags = FLAGS.union(Flags::FAST);

/// Specs of the commands in this file.
pub const COMMANDS: &[SessionRow] = &[
    SessionRow::new("multi", 1, FAST, Group::Transactions, multi).docs(
        "1.2.0",
        "Begins a transaction: commands are queued until EXEC.",
        "O(1)",
        "",
    ),
    SessionRow::new("exec", 1, FLAGS.union(Flags::SKIP_SLOWLOG), Group::Transactions, exec).docs(
        "1.2.0",
        "Runs all commands of a transaction as one.",
        "Depends on the commands in the transaction.",
        "",
    ),
    SessionRow::new("discard", 1, FAST, Group::Transactions, discard).docs(
        "2.0.0",
        "Drops a transaction and its watches.",
        "O(N) with N the number of queued commands",
        "",
    ),
    SessionRow::new("watch", -2, FAST.union(Flags::NO_MULTI), Group::Transactions, watch)
        .keys(&[KeySpec::range(1, -1, 1, KeyFlags::RO)])
        .docs(
            "2.2.0",
            "Makes the next EXEC depend on keys staying as they are.",
            "O(1) for each key",
            "key [key ...]",
        ),
    SessionRow::new("unwatch", 1, FAST, Group::Transactions, unwatch).docs(
        "2.2.0",
        "Forgets all watched keys.",
        "O(1)",
        "",
    ),
];

fn multi(cx: &mut Context<'_>, _args: &[&[u8]], _row: &Row) -> Result {
    if cx.session.multi.is_some() {
        return Err(nested(cx, "multi", "ERR MULTI calls can not be nested"));
    }
    cx.session.multi = Some(Multi::default());
    show_multi(cx);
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

fn watch(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    if cx.session.multi.is_some() {
        return Err(nested(cx, "watch", "ERR WATCH inside MULTI is not allowed"));
    }
    let engine = cx.engine;
    for name in &args[1..] {
        let key = Key::new(name);
        let mut plan = Plan::none();
        plan.add_hash(&engine.shards, key.hash);
        let Some(locked) = detach::lock(cx, &plan, |locked| locked.missing(&[key])) else {
            return Ok(());
        };
        let mut locked = blocking::with_destinations(engine, &mut cx.worker.now, locked);
        let (worker, session) = (&mut *cx.worker, &mut *cx.session);
        worker.work.writes = false;
        let env = env!(engine, worker, true);
        let mut data = Data {
            locked: &mut locked,
            db: session.db,
            env: &env,
            work: &mut worker.work,
            keys: &[],
        };
        // Delete an expired key first, or its later deletion would trigger the watch.
        let was_live = data.find(key).is_some();
        run::conclude(engine, &mut data);
        if !locked.shard_mut(key.hash).watch(session.db, name, &session.watch_flag) {
            continue;
        }
        session.watches.push(Watch { db: session.db, name: name.to_vec(), was_live });
    }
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

/// Discards all watches of a session.
pub fn drop_watches(engine: &crate::engine::Engine, session: &mut Session) {
    for Watch { db, name, .. } in session.watches.drain(..) {
        let id = engine.shards.of(Key::new(&name).hash);
        engine.tidy_shard(id, |shard| shard.unwatch(db, &name, &session.watch_flag));
    }
    forget_watches(session);
}

/// Clears the session's watch state after the shards have dropped its watches.
fn forget_watches(session: &mut Session) {
    session.info.watching.store(0, Ordering::Relaxed);
    // Use a new flag, because another thread may be about to set the old one.
    session.watch_flag = Arc::new(AtomicBool::new(false));
}

/// Ends a transaction without running it.
pub(crate) fn end(cx: &mut Context<'_>) {
    cx.session.multi = None;
    show_multi(cx);
    drop_watches(cx.engine, cx.session);
}

fn exec(cx: &mut Context<'_>, _args: &[&[u8]], _row: &Row) -> Result {
    let Some(multi) = cx.session.multi.take() else {
        return Err(ReplyError::fixed("ERR EXEC without MULTI"));
    };
    show_multi(cx);
    if multi.aborted {
        drop_watches(cx.engine, cx.session);
        return Err(ReplyError::fixed(
            "EXECABORT Transaction discarded because of previous errors.",
        ));
    }
    let engine = cx.engine;
    let plan = plan(cx, &multi.queue);
    let watches = std::mem::take(&mut cx.session.watches);
    let locked = detach::lock(cx, &plan, |locked| {
        let watched = watches.iter().map(|watch| Key::new(&watch.name));
        let keys: Vec<Key<'_>> = watched.chain(keys_of(engine, &multi.queue)).collect();
        locked.missing(&keys)
    });
    cx.session.watches = watches;
    let Some(mut locked) = locked else {
        cx.session.multi = Some(multi);
        show_multi(cx);
        return Ok(());
    };
    let writes =
        |queued: &Queued| engine.registry.row(queued.row).spec.flags.contains(Flags::WRITE);
    if multi.queue.iter().any(writes) {
        locked = blocking::with_destinations(engine, &mut cx.worker.now, locked);
    }
    if gate::is_outdated(cx) {
        cx.worker.put_back = Some(PutBack::Outdated);
        cx.session.multi = Some(multi);
        show_multi(cx);
        return Ok(());
    }
    let dirty = is_dirty(cx, &locked);
    // Drop the watches before running the queue, as Redis and Valkey do. A queued UNWATCH then
    // needs no locks.
    for Watch { db, name, .. } in cx.session.watches.drain(..) {
        locked.shard_mut(Key::new(&name).hash).unwatch(db, &name, &cx.session.watch_flag);
    }
    forget_watches(cx.session);
    if dirty {
        cx.reply().null_array();
        return Ok(());
    }
    let mut detached = None;
    if is_long(cx, &locked, &multi.queue) {
        let keys: Vec<Key<'_>> = keys_of(engine, &multi.queue).collect();
        locked = match detach::detach_keys(cx, locked, &keys) {
            Ok((keys_out, private)) => {
                detached = Some(keys_out);
                private
            }
            Err(held) => held,
        };
    }
    cx.reply().array(multi.queue.len());
    for queued in &multi.queue {
        let args: Vec<&[u8]> = queued.args.iter().map(Vec::as_slice).collect();
        locked = run_one(cx, locked, engine.registry.row(queued.row), &args);
    }
    match detached {
        Some(detached) => drop(detach::reattach(cx, detached, locked)),
        None => run::conclude_transaction(cx, &mut locked),
    }
    Ok(())
}

/// The keys that queued commands declare.
fn keys_of<'q>(
    engine: &'static Engine,
    queue: &'q [Queued],
) -> impl Iterator<Item = Key<'q>> + use<'q> {
    queue.iter().flat_map(|queued| {
        let args: Vec<&[u8]> = queued.args.iter().map(Vec::as_slice).collect();
        let mut keys = Vec::new();
        each_key(&engine.registry.row(queued.row).spec, &args, |at, flags| {
            if !flags.contains(KeyFlags::NOT_KEY) {
                keys.push(Key::new(args[at]));
            }
        });
        keys
    })
}

/// Whether the queue is likely to take long, and needs nothing but its keys.
fn is_long(cx: &Context<'_>, locked: &Locked<'static>, queue: &[Queued]) -> bool {
    let registry = cx.engine.registry;
    let is_data = |queued: &Queued| matches!(registry.row(queued.row).run, Run::Data);
    let mut long = queue.iter().filter(|queued| {
        let args: Vec<&[u8]> = queued.args.iter().map(Vec::as_slice).collect();
        let keys: Vec<Key<'_>> = keys_of(cx.engine, std::slice::from_ref(queued)).collect();
        detach::is_long(cx, locked, registry.row(queued.row), &args, &keys)
    });
    // Reads of a tracking client are recorded in the keys' shards.
    let is_plain = !locked.holds_all() && cx.session.tracking.is_none();
    let names = || keys_of(cx.engine, queue).map(|key| key.name).collect::<BTreeSet<_>>();
    is_plain && long.next().is_some() && queue.iter().all(is_data) && names().len() <= detach::KEYS
}

/// Computes the lock set for all queued commands and watched keys.
fn plan(cx: &Context<'_>, queue: &[Queued]) -> Plan {
    let shards = &cx.engine.shards;
    let mut plan = Plan::none();
    for watch in &cx.session.watches {
        plan.add_hash(shards, Key::new(&watch.name).hash);
    }
    for queued in queue {
        let row = cx.engine.registry.row(queued.row);
        if row.spec.flags.intersects(Flags::WALKS_SHARDS.union(Flags::ALL_KEYS)) {
            return Plan::All;
        }
        let args: Vec<&[u8]> = queued.args.iter().map(Vec::as_slice).collect();
        plan.add_command(shards, &row.spec, &args);
    }
    plan
}

/// Whether a watched key changed or expired since WATCH. All their shards are locked.
fn is_dirty(cx: &Context<'_>, locked: &Locked<'static>) -> bool {
    let now = cx.worker.now.unix_ms;
    cx.session.watch_flag.load(Ordering::Acquire)
        || cx.session.watches.iter().filter(|watch| watch.was_live).any(|watch| {
            let key = Key::new(&watch.name);
            let db = locked.db(watch.db, key);
            db.find(key).is_some_and(|slot| !db.entry(slot).is_live(now))
        })
}

/// Runs one queued command. A session command borrows the locks through `cx.held`.
fn run_one(
    cx: &mut Context<'_>,
    mut locked: Locked<'static>,
    row: &'static Row,
    args: &[&[u8]],
) -> Locked<'static> {
    let clock = cx.engine.host.ticks_ns();
    let before = cx.out.pending();
    let is_late = monitor::is_shown_late(row);
    if !is_late && monitor::is_on(cx.engine) {
        monitor::feed(cx, row, args);
    }
    let request = Request { row, args, script: None };
    if let Err(error) = Gate::arm(cx, gate::EXEC).check_nested(cx, &request) {
        run::fail(cx, row, &error);
        return locked;
    }
    match row.run {
        Run::Data => run::run_in_transaction(cx, &mut locked, row, args),
        Run::Server => {
            let start = cx.out.buffer().len();
            cx.held = Some(locked);
            let result = table::handler(cx.engine.registry, row)(cx, args, row);
            // Only this function takes the locks back.
            locked = cx.held.take().unwrap_or_else(|| cx.engine.shards.lock_none());
            if let Err(error) = result {
                cx.out.buffer().truncate(start);
                run::fail(cx, row, &error);
            }
        }
    }
    if is_late && monitor::is_on(cx.engine) {
        monitor::feed(cx, row, args);
    }
    let time = cx.engine.host.ticks_ns().saturating_sub(clock);
    let replied = cx.out.pending().saturating_sub(before);
    cx.count_for_slot(row, args, time, replied);
    cx.count_call(row, args, time, replied);
    locked
}
