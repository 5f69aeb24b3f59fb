//! Running one command: gate, locks, handler, blocked clients, log, counts.

use ochre_command::ctx::Block;
use ochre_command::data::{Data, Env};
use ochre_command::spec::{Flags, Group};
use ochre_command::{Ctx, Key, ReplyError};
use ochre_keyspace::detach::Obstacle;
use ochre_keyspace::lock::Locked;
use ochre_resp::Reply;

use crate::actions::{monitor, output_limit, tracking};
use crate::cluster;
use crate::commands::replication::answered;
use crate::commands::table;
use crate::context::{Context, env};
use crate::request::gate::{self, Gate, Request, Stop};
use crate::request::lockplan::Plan;
use crate::request::{apply, blocking, detach, obey};
use crate::session::{Queued, ReplyMode, Session};
use crate::state::clients::FLAG_MULTI;
use crate::state::registry::{Row, Run};
use crate::worker::{PutBack, Worker};

/// The outcome of an attempt to run a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// The command ran.
    Done,
    /// The command was refused, or queued for EXEC.
    NotRun,
    /// The command waits for a pause to end or for its keys. It stays in the input buffer for a
    /// retry.
    Wait,
}

/// Runs one command: the only path for commands from clients, the primary and files.
///
/// `keys` are the hashed keys of a data command. `gate` caches the armed rules within a batch.
// HOT PATH: a small GET or SET allocates nothing from here to the log.
#[inline]
pub(crate) fn execute<'a>(
    cx: &mut Context<'_>,
    gate: &mut Option<Gate>,
    row: Option<&'static Row>,
    args: &'a [&'a [u8]],
    keys: &'a [Key<'a>],
) -> Step {
    // A command that is tried again has been shown to monitors already.
    let mut is_shown = cx.session.held_up_since_ns.is_some();
    loop {
        let armed = match *gate {
            Some(armed) if !gate::is_outdated(cx) => armed,
            _ => Gate::of_session(cx),
        };
        let Some(row) = row else { return stop(cx, None, args, gate::unknown(cx, args)) };
        // Any other command may change the session or the configuration.
        *gate = row.is_plain.then_some(armed);
        let verdict = armed.check(cx, &Request { row, args, script: None });
        // The gate may have evicted keys. Their invalidations precede the reply, as in Redis.
        if cx.session.tracking.is_some() {
            tracking::deliver_own(cx);
        }
        if let Err(reason) = verdict {
            return stop(cx, Some(row), args, reason);
        }
        let start = cx.out.buffer().len();
        cx.worker.imports = cx.session.imports;
        let is_monitored = monitor::is_on(cx.engine);
        if is_monitored && !is_shown && !monitor::is_shown_late(row) {
            monitor::feed(cx, row, args);
            is_shown = true;
        }
        match row.run {
            Run::Data => run_data(cx, row, args, keys),
            Run::Server => run_session(cx, row, args),
        }
        match cx.worker.put_back.take() {
            None => {}
            Some(PutBack::Outdated) => continue,
            Some(PutBack::InUse(obstacle)) => return hold_up(cx, obstacle),
        }
        if is_monitored && monitor::is_shown_late(row) {
            monitor::feed(cx, row, args);
        }
        if cx.session.tracking.is_some() {
            tracking::after_command(cx, row);
        }
        finish(cx, Some(row), start);
        return Step::Done;
    }
}

/// Handles a command that the gate has stopped.
fn stop(cx: &mut Context<'_>, row: Option<&Row>, args: &[&[u8]], reason: Stop) -> Step {
    let start = cx.out.buffer().len();
    match (reason, row) {
        (Stop::Wait, _) => return Step::Wait,
        (Stop::Refuse(error), _) => refuse(cx, row, &error),
        (Stop::Queue, Some(row)) => queue(cx, row, args),
        (Stop::Close | Stop::Queue, _) => cx.session.close_after_reply = true,
    }
    finish(cx, row, start);
    Step::NotRun
}

/// Ends a command whose reply begins at offset `start` of the output.
#[inline]
fn finish(cx: &mut Context<'_>, row: Option<&Row>, start: usize) {
    if cx.session.asking
        && let Some(row) = row
    {
        cluster::route::end_asking(cx, row);
    }
    let session = &cx.session;
    if session.reply_mode != ReplyMode::On || session.replica.is_some() || session.import.is_some()
    {
        suppress_reply(cx, row, start);
    }
}

/// Runs a command that acts on the session or the server, and takes its own locks.
fn run_session(cx: &mut Context<'_>, row: &Row, args: &[&[u8]]) {
    // Most session commands may read the statistics; scripting commands do not.
    if row.spec.group != Group::Scripting {
        cx.flush_counts();
    }
    // Cluster managers list a slot's keys and treat unlisted keys as absent.
    let lists_slots =
        row.spec.group == Group::Cluster && row.spec.flags.contains(Flags::WALKS_SHARDS);
    let _whole = match lists_slots.then(|| cx.engine.shards.try_whole()).transpose() {
        Ok(whole) => whole,
        // A command from the primary cannot be put back.
        Err(_) if !cx.worker.backs_off => Some(cx.engine.shards.whole()),
        Err(obstacle) => {
            cx.worker.put_back = Some(PutBack::InUse(obstacle));
            return;
        }
    };
    let start = cx.out.buffer().len();
    if let Err(error) = table::handler(cx.engine.registry, row)(cx, args, row) {
        cx.out.buffer().truncate(start);
        fail(cx, row, &error);
    }
}

/// Suspends the client until the keys of its next command are available.
#[cold]
fn hold_up(cx: &mut Context<'_>, obstacle: Obstacle) -> Step {
    cx.session.held_up = Some(obstacle);
    let now_ns = cx.engine.host.ticks_ns();
    cx.session.held_up_since_ns.get_or_insert(now_ns);
    Step::Wait
}

/// Takes the locks of a data command and runs it.
/// Sets [`Worker::put_back`] instead when the command cannot run now.
#[inline]
fn run_data<'a>(
    cx: &mut Context<'_>,
    row: &'static Row,
    args: &'a [&'a [u8]],
    keys: &'a [Key<'a>],
) {
    let engine = cx.engine;
    let locked = match keys {
        [key] => match engine.shards.lock_one_soon(engine.shards.of(key.hash)) {
            Ok(locked) if !engine.shards.has_detached() || locked.missing(keys).is_none() => {
                Some(locked)
            }
            other => {
                drop(other);
                lock_keys(cx, row, keys)
            }
        },
        [] if !row.spec.flags.contains(Flags::ALL_KEYS) => Some(engine.shards.lock_none()),
        _ => lock_keys(cx, row, keys),
    };
    let Some(mut locked) = locked else { return };
    if row.spec.flags.contains(Flags::WRITE) {
        locked = blocking::with_destinations(engine, &mut cx.worker.now, locked);
    }
    if gate::is_outdated(cx) {
        cx.worker.put_back = Some(PutBack::Outdated);
        return;
    }
    if detach::is_long(cx, &locked, row, args, keys) {
        match detach::detach_keys(cx, locked, keys) {
            Ok(keys_out) => {
                detach::run(cx, row, args, keys, keys_out);
                return;
            }
            Err(held) => locked = held,
        }
    }
    let (error, block) = {
        let worker = &mut *cx.worker;
        let obeys = worker.must_obey();
        let env = Env {
            reply_max: reply_max(worker, cx.session),
            ..env!(engine, worker, cx.session.no_touch)
        };
        let mut data = Data {
            locked: &mut locked,
            db: cx.session.db,
            env: &env,
            work: &mut worker.work,
            keys,
        };
        let reply = output_limit::reply(cx.out, cx.session.protocol, env.reply_max);
        let (error, block) = call(&mut data, reply, row, args, !obeys);
        if worker.follows && !obeys && row.spec.flags.contains(Flags::WRITE) {
            let expires = |key: &&Key<'_>| {
                let db = data.db_of(**key);
                db.find(**key).is_some_and(|slot| db.entry(slot).expiry.is_some())
            };
            let names = keys.iter().filter(expires).map(|key| key.name);
            worker.own_keys.remember(worker.role_version, data.db, names);
        }
        conclude(engine, &mut data);
        (error, block)
    };
    if let Some(block) = block {
        blocking::enqueue(cx, &mut locked, row, *block);
    }
    if cx.session.tracking.is_some() {
        tracking::remember(engine, cx.session, &mut locked, row, args);
    }
    drop(locked);
    splice_blobs(cx);
    if let Some(error) = error {
        fail(cx, row, &error);
    }
}

/// Locks a command's keys, none of them detached; `None` if the command is put back.
fn lock_keys(cx: &mut Context<'_>, row: &Row, keys: &[Key<'_>]) -> Option<Locked<'static>> {
    let mut plan = Plan::none();
    match row.spec.flags.contains(Flags::ALL_KEYS) && keys.len() != 1 {
        true => plan = Plan::All,
        false => plan.add_keys(&cx.engine.shards, keys),
    }
    detach::lock(cx, &plan, |locked| locked.missing(keys))
}

/// Reply size at which the client is disconnected (`crate::actions::output_limit`).
#[inline]
pub(crate) fn reply_max(worker: &Worker, session: &Session) -> usize {
    let max = worker.runtime.reply_max;
    if max == usize::MAX || output_limit::applies(worker, session) { max } else { usize::MAX }
}

/// Calls a handler under locks that are held, and collects its effects. On an error the reply is
/// rolled back.
#[inline]
pub(crate) fn call(
    data: &mut Data<'_>,
    mut reply: Reply<'_>,
    row: &Row,
    args: &[&[u8]],
    may_block: bool,
) -> (Option<ReplyError>, Option<Box<Block>>) {
    let before = data.begin();
    data.work.writes = row.spec.flags.contains(Flags::WRITE);
    let start = reply.len();
    let db = data.db;
    let keys = data.keys;
    let lent = Data { keys, ..data.lend(db) };
    let mut ctx =
        Ctx { args, spec: &row.spec, data: lent, reply: reply.lend(), may_block, block: None };
    let result = (row.spec.handler)(&mut ctx);
    let block = ctx.block.take();
    drop(ctx);
    data.finish(before, args);
    match result {
        Ok(()) => (None, block),
        Err(error) => {
            reply.truncate(start);
            data.work.blobs.retain(|(at, _)| *at <= start);
            (Some(error), None)
        }
    }
}

/// Serves blocked clients and logs all effects, before the locks are released.
#[inline]
pub(crate) fn conclude(engine: &'static crate::engine::Engine, data: &mut Data<'_>) {
    if !data.work.ready.is_empty() {
        // The effects of served clients follow in separate records, as in Redis and Valkey.
        log_effects(engine, data);
        blocking::serve(engine, data);
    }
    if data.work.flushed {
        data.work.flushed = false;
        tracking::invalidate_all(engine, data.locked);
    }
    if !data.work.stale.is_empty() || !data.work.changed_keys.is_empty() {
        tracking::send(engine, data.work);
    }
    log_effects(engine, data);
}

/// Appends the collected effects as one record.
#[inline]
pub(crate) fn log_effects(engine: &'static crate::engine::Engine, data: &mut Data<'_>) {
    if !data.work.raw.is_empty() {
        apply::commit(engine, data.work, data.db);
    } else if !data.work.effects.is_empty() {
        data.work.logged_to = engine.log.append(&data.work.effects);
        data.work.effects.clear();
    }
}

/// Moves large strings that handlers referenced into the output.
#[inline]
pub(crate) fn splice_blobs(cx: &mut Context<'_>) {
    if !cx.worker.work.blobs.is_empty() {
        for (at, blob) in cx.worker.work.blobs.drain(..) {
            cx.out.splice(at, blob);
        }
    }
}

fn queue(cx: &mut Context<'_>, row: &Row, args: &[&[u8]]) {
    if let Some(multi) = &mut cx.session.multi {
        let args: Vec<Vec<u8>> = args.iter().map(|arg| arg.to_vec()).collect();
        multi.bytes += args.iter().map(|arg| arg.capacity() + size_of::<Vec<u8>>()).sum::<usize>();
        multi.queue.push(Queued { row: row.id, args });
        let info = &cx.session.info;
        let relaxed = std::sync::atomic::Ordering::Relaxed;
        info.multi.store(multi.queue.len() as u32 + 1, relaxed);
        info.multi_bytes.store(multi.bytes as u64, relaxed);
        cx.reply().queued();
    }
}

/// Replies with an error without running the command. Inside MULTI, this makes EXEC fail.
#[cold]
fn refuse(cx: &mut Context<'_>, row: Option<&Row>, error: &ReplyError) {
    if cx.worker.must_obey() {
        obey::note(cx, row, true, error);
    }
    if row.is_some_and(|row| row.spec.name == "exec") {
        if error.is_redirection() {
            // Clients look for the error code, and send the transaction to the other node.
            crate::commands::transaction::end(cx);
            cx.reply().error(error.0.as_bytes());
            cx.count_error(row, true, error);
            return;
        }
        // EXEC refused (out of memory, say) ends the transaction.
        crate::commands::transaction::end(cx);
        let reason = error.0.strip_prefix("ERR ").unwrap_or(&error.0);
        let error =
            ReplyError::new(format!("EXECABORT Transaction discarded because of: {reason}"));
        cx.reply().error(error.0.as_bytes());
        cx.count_error(row, true, &error);
        return;
    }
    if let Some(multi) = &mut cx.session.multi {
        multi.aborted = true;
    }
    cx.reply().error(error.0.as_bytes());
    cx.count_error(row, true, error);
}

/// Answers with the error of a command that ran.
#[cold]
pub(crate) fn fail(cx: &mut Context<'_>, row: &Row, error: &ReplyError) {
    if cx.worker.must_obey() {
        obey::note(cx, Some(row), false, error);
    }
    cx.reply().error(error.0.as_bytes());
    cx.count_error(Some(row), false, error);
}

/// Drops the reply to a replica or a slot migration, or as CLIENT REPLY demands.
#[cold]
fn suppress_reply(cx: &mut Context<'_>, row: Option<&Row>, start: usize) {
    if cx.session.replica.is_some()
        && cx.out.buffer().len() > start
        && !row.is_some_and(|row| matches!(row.spec.name, "sync" | "psync"))
    {
        answered(cx, row.map_or("?", |row| &row.full_name), start);
        return;
    }
    if let Some(import) = cx.session.import.clone() {
        // SYNCSLOTS' output is kept: protocol commands, and the reply to the first one.
        if row.is_none_or(|row| row.full_name != "cluster|syncslots") {
            let reply = cx.out.buffer().get(start..).unwrap_or_default();
            if let Some((b'-', error)) = reply.split_first() {
                let why = String::from_utf8_lossy(error).trim_end().to_owned();
                import.fail(&why, cx.worker.now.unix_ms / 1000);
                cx.engine.host.log(&format!("Slot migration {} failed: {why}", import.name));
                cx.engine.cluster.leaving().extend(import.slots());
                cx.session.close_after_reply = true;
            }
            cx.out.retract(start);
        }
        return;
    }
    match cx.session.reply_mode {
        ReplyMode::On => return,
        ReplyMode::Off => {}
        ReplyMode::Skip => cx.session.reply_mode = ReplyMode::On,
        ReplyMode::SkipNext => {
            cx.session.reply_mode = ReplyMode::Skip;
            return;
        }
    }
    // A confirmation of SUBSCRIBE and similar is a push, not a reply.
    const LISTENS: Flags = Flags::PUBSUB.union(Flags::NOSCRIPT);
    if !row.is_some_and(|row| row.spec.flags.contains(LISTENS)) {
        cx.out.retract(start);
    }
}

/// Publishes the session's transaction state to other threads.
pub(crate) fn show_multi(cx: &Context<'_>) {
    let info = &cx.session.info;
    let relaxed = std::sync::atomic::Ordering::Relaxed;
    let (count, bytes) = match &cx.session.multi {
        Some(multi) => (multi.queue.len() as u32 + 1, multi.bytes as u64),
        None => (0, 0),
    };
    info.multi.store(count, relaxed);
    info.multi_bytes.store(bytes, relaxed);
    info.set_flag(FLAG_MULTI, cx.session.multi.is_some());
}

/// Runs a data command under EXEC's locks and writes its reply to the session's output.
pub(crate) fn run_in_transaction(
    cx: &mut Context<'_>,
    locked: &mut Locked<'static>,
    row: &'static Row,
    args: &[&[u8]],
) {
    let engine = cx.engine;
    let error = {
        let worker = &mut *cx.worker;
        let env = Env {
            reply_max: reply_max(worker, cx.session),
            ..env!(engine, worker, cx.session.no_touch)
        };
        let mut data =
            Data { locked, db: cx.session.db, env: &env, work: &mut worker.work, keys: &[] };
        let reply = output_limit::reply(cx.out, cx.session.protocol, env.reply_max);
        call(&mut data, reply, row, args, false).0
    };
    if cx.session.tracking.is_some() {
        tracking::remember(engine, cx.session, locked, row, args);
    }
    splice_blobs(cx);
    if let Some(error) = error {
        fail(cx, row, &error);
    }
}

/// Serves blocked clients and logs a transaction's effects, before its locks are released.
pub(crate) fn conclude_transaction(cx: &mut Context<'_>, locked: &mut Locked<'static>) {
    let engine = cx.engine;
    let worker = &mut *cx.worker;
    let env = env!(engine, worker, cx.session.no_touch);
    let mut data = Data { locked, db: cx.session.db, env: &env, work: &mut worker.work, keys: &[] };
    conclude(engine, &mut data);
}
