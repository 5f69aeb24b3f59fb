//! MULTI, EXEC, DISCARD, WATCH, UNWATCH (R1.10).
//!
//! EXEC takes the locks of all queued commands' keys and of the watched keys at once, checks
//! whether a watched key changed, runs the queue to the end, serves blocked clients, appends all
//! effects as one record, and only then releases the locks, so no other client interleaves.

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
use crate::context::{Turn, env};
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

fn multi(turn: &mut Turn<'_>, _args: &[&[u8]], _row: &Row) -> Result {
    if turn.session.multi.is_some() {
        return Err(nested(turn, "multi", "ERR MULTI calls can not be nested"));
    }
    turn.session.multi = Some(Multi::default());
    show_multi(turn);
    turn.reply().ok();
    Ok(())
}

/// The error for a command that is forbidden in a transaction. In Valkey mode it also aborts the
/// transaction.
fn nested(turn: &mut Turn<'_>, name: &str, text: &'static str) -> ReplyError {
    match &mut turn.session.multi {
        Some(multi) if turn.lp.live.settings.compat == Compat::Valkey9 => {
            multi.aborted = true;
            ReplyError::new(format!("ERR Command '{name}' not allowed inside a transaction"))
        }
        _ => ReplyError::fixed(text),
    }
}

fn discard(turn: &mut Turn<'_>, _args: &[&[u8]], _row: &Row) -> Result {
    if turn.session.multi.is_none() {
        return Err(ReplyError::fixed("ERR DISCARD without MULTI"));
    }
    end(turn);
    turn.reply().ok();
    Ok(())
}

fn watch(turn: &mut Turn<'_>, args: &[&[u8]], _row: &Row) -> Result {
    if turn.session.multi.is_some() {
        return Err(nested(turn, "watch", "ERR WATCH inside MULTI is not allowed"));
    }
    let engine = turn.engine;
    for name in &args[1..] {
        let key = Key::new(name);
        let mut plan = Plan::none();
        plan.add_hash(&engine.shards, key.hash);
        let Some(locked) = detach::lock(turn, &plan, |locked| locked.missing(&[key])) else {
            return Ok(());
        };
        let mut locked = blocking::with_destinations(engine, locked);
        let (lp, session) = (&mut *turn.lp, &mut *turn.session);
        lp.work.writes = false;
        let env = env!(engine, lp, true);
        let mut data =
            Data { locked: &mut locked, db: session.db, env: &env, work: &mut lp.work, keys: &[] };
        // Delete an expired key first, or its later deletion would trigger the watch.
        let was_live = data.find(key).is_some();
        run::conclude(engine, &mut data);
        if !locked.shard_mut(key.hash).watch(session.db, name, &session.watch_flag) {
            continue;
        }
        session.watches.push(Watch { db: session.db, name: name.to_vec(), was_live });
    }
    let session = &turn.session;
    session.info.watching.store(session.watches.len() as u32, Ordering::Relaxed);
    turn.reply().ok();
    Ok(())
}

fn unwatch(turn: &mut Turn<'_>, _args: &[&[u8]], _row: &Row) -> Result {
    drop_watches(turn.engine, turn.session);
    turn.reply().ok();
    Ok(())
}

/// Discards all watches of a session.
pub fn drop_watches(engine: &crate::engine::Engine, session: &mut Session) {
    for Watch { db, name, .. } in session.watches.drain(..) {
        let id = engine.shards.of(Key::new(&name).hash);
        engine.shards.visit(id, |shard| shard.unwatch(db, &name, &session.watch_flag));
    }
    forget_watches(session);
}

/// Clears the session's watch state after the shards have dropped its watches.
fn forget_watches(session: &mut Session) {
    session.info.watching.store(0, Ordering::Relaxed);
    // A fresh flag: another thread may be about to set the old one.
    session.watch_flag = Arc::new(AtomicBool::new(false));
}

/// Ends a transaction without running it.
pub(crate) fn end(turn: &mut Turn<'_>) {
    turn.session.multi = None;
    show_multi(turn);
    drop_watches(turn.engine, turn.session);
}

fn exec(turn: &mut Turn<'_>, _args: &[&[u8]], _row: &Row) -> Result {
    let Some(multi) = turn.session.multi.take() else {
        return Err(ReplyError::fixed("ERR EXEC without MULTI"));
    };
    show_multi(turn);
    if multi.aborted {
        drop_watches(turn.engine, turn.session);
        return Err(ReplyError::fixed(
            "EXECABORT Transaction discarded because of previous errors.",
        ));
    }
    let engine = turn.engine;
    let plan = plan(turn, &multi.queue);
    let watches = std::mem::take(&mut turn.session.watches);
    let locked = detach::lock(turn, &plan, |locked| {
        let watched = watches.iter().map(|watch| Key::new(&watch.name));
        let keys: Vec<Key<'_>> = watched.chain(keys_of(engine, &multi.queue)).collect();
        locked.missing(&keys)
    });
    turn.session.watches = watches;
    let Some(mut locked) = locked else {
        turn.session.multi = Some(multi);
        show_multi(turn);
        return Ok(());
    };
    let writes =
        |queued: &Queued| engine.registry.row(queued.row).spec.flags.contains(Flags::WRITE);
    if multi.queue.iter().any(writes) {
        locked = blocking::with_destinations(engine, locked);
    }
    if gate::is_outdated(turn) {
        turn.lp.put_back = Some(PutBack::Outdated);
        turn.session.multi = Some(multi);
        show_multi(turn);
        return Ok(());
    }
    let dirty = is_dirty(turn, &locked);
    // Before the queue runs, as Redis and Valkey do, and under the locks that are held: an UNWATCH
    // in the queue finds nothing to take a lock for.
    for Watch { db, name, .. } in turn.session.watches.drain(..) {
        locked.shard_mut(Key::new(&name).hash).unwatch(db, &name, &turn.session.watch_flag);
    }
    forget_watches(turn.session);
    if dirty {
        turn.reply().null_array();
        return Ok(());
    }
    let mut detached = None;
    if is_long(turn, &locked, &multi.queue) {
        let keys: Vec<Key<'_>> = keys_of(engine, &multi.queue).collect();
        locked = match detach::let_go(turn, locked, &keys) {
            Ok((keys_out, private)) => {
                detached = Some(keys_out);
                private
            }
            Err(held) => held,
        };
    }
    turn.reply().array(multi.queue.len());
    for queued in &multi.queue {
        let args: Vec<&[u8]> = queued.args.iter().map(Vec::as_slice).collect();
        locked = run_one(turn, locked, engine.registry.row(queued.row), &args);
    }
    match detached {
        Some(detached) => drop(detach::come_back(turn, detached, locked)),
        None => run::conclude_transaction(turn, &mut locked),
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
fn is_long(turn: &Turn<'_>, locked: &Locked<'static>, queue: &[Queued]) -> bool {
    let registry = turn.engine.registry;
    let is_data = |queued: &Queued| matches!(registry.row(queued.row).run, Run::Data);
    let mut long = queue.iter().filter(|queued| {
        let args: Vec<&[u8]> = queued.args.iter().map(Vec::as_slice).collect();
        let keys: Vec<Key<'_>> = keys_of(turn.engine, std::slice::from_ref(queued)).collect();
        detach::is_long(turn, locked, registry.row(queued.row), &args, &keys)
    });
    // Reads of a tracking client are recorded in the keys' shards.
    let is_plain = !locked.holds_all() && turn.session.tracking.is_none();
    is_plain && long.next().is_some() && queue.iter().all(is_data)
}

/// The locks of all queued commands and of the watched keys.
fn plan(turn: &Turn<'_>, queue: &[Queued]) -> Plan {
    let shards = &turn.engine.shards;
    let mut plan = Plan::none();
    for watch in &turn.session.watches {
        plan.add_hash(shards, Key::new(&watch.name).hash);
    }
    for queued in queue {
        let row = turn.engine.registry.row(queued.row);
        if row.spec.flags.intersects(Flags::WALKS_SHARDS.union(Flags::ALL_KEYS)) {
            return Plan::All;
        }
        let args: Vec<&[u8]> = queued.args.iter().map(Vec::as_slice).collect();
        plan.add_command(shards, &row.spec, &args);
    }
    plan
}

/// Whether a watched key changed or expired since WATCH. All their shards are locked.
fn is_dirty(turn: &Turn<'_>, locked: &Locked<'static>) -> bool {
    let now = turn.lp.now.unix_ms;
    turn.session.watch_flag.load(Ordering::Acquire)
        || turn.session.watches.iter().filter(|watch| watch.was_live).any(|watch| {
            let key = Key::new(&watch.name);
            let db = locked.db(watch.db, key);
            db.find(key).is_some_and(|slot| !db.entry(slot).is_live(now))
        })
}

/// Runs one queued command. A session command borrows the locks through `turn.held`.
fn run_one(
    turn: &mut Turn<'_>,
    mut locked: Locked<'static>,
    row: &'static Row,
    args: &[&[u8]],
) -> Locked<'static> {
    let clock = turn.engine.host.ticks_ns();
    let before = turn.out.pending();
    let is_late = monitor::is_shown_late(row);
    if !is_late && monitor::is_on(turn.engine) {
        monitor::feed(turn, row, args);
    }
    let request = Request { row, args, script: None };
    if let Err(error) = Gate::arm(turn, gate::EXEC).check_nested(turn, &request) {
        run::fail(turn, row, &error);
        return locked;
    }
    match row.run {
        Run::Data => run::run_in_transaction(turn, &mut locked, row, args),
        Run::Server => {
            let start = turn.out.buffer().len();
            turn.held = Some(locked);
            let result = table::handler(turn.engine.registry, row)(turn, args, row);
            // Only this function takes the locks back.
            locked = turn.held.take().unwrap_or_else(|| turn.engine.shards.lock_none());
            if let Err(error) = result {
                turn.out.buffer().truncate(start);
                run::fail(turn, row, &error);
            }
        }
    }
    if is_late && monitor::is_on(turn.engine) {
        monitor::feed(turn, row, args);
    }
    let time = turn.engine.host.ticks_ns().saturating_sub(clock);
    let replied = turn.out.pending().saturating_sub(before);
    turn.count_for_slot(row, args, time, replied);
    turn.count_call(row, args, time, replied);
    locked
}
