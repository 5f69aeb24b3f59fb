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
use crate::context::{Turn, env};
use crate::request::gate::{self, Gate, Request, Stop};
use crate::request::lockplan::Plan;
use crate::request::{apply, blocking, detach, obey};
use crate::session::{Queued, ReplyMode, Session};
use crate::state::clients::FLAG_MULTI;
use crate::state::registry::{Row, Run};
use crate::worker::{LoopState, PutBack};

/// The outcome of an attempt to run a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// The command ran.
    Done,
    /// The command was refused, or queued for EXEC.
    Unrun,
    /// The command waits for the end of a pause, or for its keys: it will be tried again, so its
    /// bytes stay.
    Wait,
}

/// Runs one command: the only path for commands from clients, the primary and files.
///
/// `keys` are the hashed keys of a data command. `gate` caches the armed rules within a batch.
// HOT PATH: a small GET or SET allocates nothing from here to the log.
#[inline]
pub(crate) fn execute<'a>(
    turn: &mut Turn<'_>,
    gate: &mut Option<Gate>,
    row: Option<&'static Row>,
    args: &'a [&'a [u8]],
    keys: &'a [Key<'a>],
) -> Step {
    // A command that is tried again has been shown to monitors already.
    let mut is_shown = turn.session.held_up_since_ns.is_some();
    loop {
        let armed = match *gate {
            Some(armed) if !gate::is_outdated(turn) => armed,
            _ => Gate::of_session(turn),
        };
        let Some(row) = row else { return stop(turn, None, args, gate::unknown(turn, args)) };
        // Any other command may change the session or the configuration.
        *gate = row.is_plain.then_some(armed);
        let verdict = armed.check(turn, &Request { row, args, script: None });
        // The gate may have evicted keys. Their invalidations precede the reply, as in Redis.
        if turn.session.tracking.is_some() {
            tracking::deliver_own(turn);
        }
        if let Err(reason) = verdict {
            return stop(turn, Some(row), args, reason);
        }
        let start = turn.out.buffer().len();
        turn.lp.imports = turn.session.imports;
        let is_monitored = monitor::is_on(turn.engine);
        if is_monitored && !is_shown && !monitor::is_shown_late(row) {
            monitor::feed(turn, row, args);
            is_shown = true;
        }
        match row.run {
            Run::Data => run_data(turn, row, args, keys),
            Run::Server => run_session(turn, row, args),
        }
        match turn.lp.put_back.take() {
            None => {}
            Some(PutBack::Outdated) => continue,
            Some(PutBack::InUse(obstacle)) => return hold_up(turn, obstacle),
        }
        if is_monitored && monitor::is_shown_late(row) {
            monitor::feed(turn, row, args);
        }
        if turn.session.tracking.is_some() {
            tracking::after_command(turn, row);
        }
        finish(turn, Some(row), start);
        return Step::Done;
    }
}

/// Handles a command that the gate has stopped.
fn stop(turn: &mut Turn<'_>, row: Option<&Row>, args: &[&[u8]], reason: Stop) -> Step {
    let start = turn.out.buffer().len();
    match (reason, row) {
        (Stop::Wait, _) => return Step::Wait,
        (Stop::Refuse(error), _) => refuse(turn, row, &error),
        (Stop::Queue, Some(row)) => queue(turn, row, args),
        (Stop::Close | Stop::Queue, _) => turn.session.close_after_reply = true,
    }
    finish(turn, row, start);
    Step::Unrun
}

/// Ends a command whose reply begins at offset `start` of the output.
#[inline]
fn finish(turn: &mut Turn<'_>, row: Option<&Row>, start: usize) {
    if turn.session.asking
        && let Some(row) = row
    {
        cluster::route::end_asking(turn, row);
    }
    let session = &turn.session;
    if session.reply_mode != ReplyMode::On || session.replica.is_some() || session.import.is_some()
    {
        suppress_reply(turn, row, start);
    }
}

/// Runs a command that acts on the session or the server, and takes its own locks.
fn run_session(turn: &mut Turn<'_>, row: &Row, args: &[&[u8]]) {
    // Scripts do not look at the counts; most others may.
    if row.spec.group != Group::Scripting {
        turn.flush_counts();
    }
    // Cluster managers list a slot's keys and treat unlisted keys as absent.
    let lists_slots =
        row.spec.group == Group::Cluster && row.spec.flags.contains(Flags::WALKS_SHARDS);
    let _whole = match lists_slots.then(|| turn.engine.shards.try_whole()).transpose() {
        Ok(whole) => whole,
        Err(obstacle) => {
            turn.lp.put_back = Some(PutBack::InUse(obstacle));
            return;
        }
    };
    let start = turn.out.buffer().len();
    if let Err(error) = table::handler(turn.engine.registry, row)(turn, args, row) {
        turn.out.buffer().truncate(start);
        fail(turn, row, &error);
    }
}

/// Suspends the client until the keys of its next command are available.
#[cold]
fn hold_up(turn: &mut Turn<'_>, obstacle: Obstacle) -> Step {
    turn.session.held_up = Some(obstacle);
    let now_ns = turn.engine.host.ticks_ns();
    turn.session.held_up_since_ns.get_or_insert(now_ns);
    Step::Wait
}

/// Takes the locks of a data command and runs it.
/// Sets [`LoopState::put_back`] instead when the command cannot run now.
#[inline]
fn run_data<'a>(turn: &mut Turn<'_>, row: &'static Row, args: &'a [&'a [u8]], keys: &'a [Key<'a>]) {
    let engine = turn.engine;
    let locked = match keys {
        [key] => match engine.shards.lock_one_soon(engine.shards.of(key.hash)) {
            Ok(locked) if !engine.shards.has_detached() || locked.missing(keys).is_none() => {
                Some(locked)
            }
            other => {
                drop(other);
                lock_keys(turn, row, keys)
            }
        },
        [] if !row.spec.flags.contains(Flags::ALL_KEYS) => Some(engine.shards.lock_none()),
        _ => lock_keys(turn, row, keys),
    };
    let Some(mut locked) = locked else { return };
    if row.spec.flags.contains(Flags::WRITE) {
        locked = blocking::with_destinations(engine, locked);
    }
    if gate::is_outdated(turn) {
        turn.lp.put_back = Some(PutBack::Outdated);
        return;
    }
    if detach::is_long(turn, &locked, row, args, keys) {
        match detach::let_go(turn, locked, keys) {
            Ok(keys_out) => {
                detach::run(turn, row, args, keys, keys_out);
                return;
            }
            Err(held) => locked = held,
        }
    }
    let (error, block) = {
        let lp = &mut *turn.lp;
        let obeys = lp.must_obey();
        let env = Env {
            reply_max: reply_max(lp, turn.session),
            ..env!(engine, lp, turn.session.no_touch)
        };
        let mut data =
            Data { locked: &mut locked, db: turn.session.db, env: &env, work: &mut lp.work, keys };
        let reply = output_limit::reply(turn.out, turn.session.protocol, env.reply_max);
        let (error, block) = call(&mut data, reply, row, args, !obeys);
        if lp.follows && !obeys && row.spec.flags.contains(Flags::WRITE) {
            let expires = |key: &&Key<'_>| {
                let db = data.db_of(**key);
                db.find(**key).is_some_and(|slot| db.entry(slot).expiry.is_some())
            };
            let names = keys.iter().filter(expires).map(|key| key.name);
            lp.own_keys.remember(lp.role_version, data.db, names);
        }
        conclude(engine, &mut data);
        (error, block)
    };
    if let Some(block) = block {
        blocking::enqueue(turn, &mut locked, row, *block);
    }
    if turn.session.tracking.is_some() {
        tracking::remember(engine, turn.session, &mut locked, row, args);
    }
    drop(locked);
    splice_blobs(turn);
    if let Some(error) = error {
        fail(turn, row, &error);
    }
}

/// Locks a command's keys, none of them detached; `None` if the command is put back.
fn lock_keys(turn: &mut Turn<'_>, row: &Row, keys: &[Key<'_>]) -> Option<Locked<'static>> {
    let mut plan = Plan::none();
    match row.spec.flags.contains(Flags::ALL_KEYS) && keys.len() != 1 {
        true => plan = Plan::All,
        false => plan.add_keys(&turn.engine.shards, keys),
    }
    detach::lock(turn, &plan, |locked| locked.missing(keys))
}

/// Reply size at which the client is disconnected (`crate::actions::output_limit`).
#[inline]
pub(crate) fn reply_max(lp: &LoopState, session: &Session) -> usize {
    let max = lp.live.reply_max;
    if max == usize::MAX || output_limit::applies(lp, session) { max } else { usize::MAX }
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
pub(crate) fn splice_blobs(turn: &mut Turn<'_>) {
    if !turn.lp.work.blobs.is_empty() {
        for (at, blob) in turn.lp.work.blobs.drain(..) {
            turn.out.splice(at, blob);
        }
    }
}

fn queue(turn: &mut Turn<'_>, row: &Row, args: &[&[u8]]) {
    if let Some(multi) = &mut turn.session.multi {
        let args: Vec<Vec<u8>> = args.iter().map(|arg| arg.to_vec()).collect();
        multi.bytes += args.iter().map(|arg| arg.capacity() + size_of::<Vec<u8>>()).sum::<usize>();
        multi.queue.push(Queued { row: row.id, args });
        let info = &turn.session.info;
        let relaxed = std::sync::atomic::Ordering::Relaxed;
        info.multi.store(multi.queue.len() as u32 + 1, relaxed);
        info.multi_bytes.store(multi.bytes as u64, relaxed);
        turn.reply().queued();
    }
}

/// Replies with an error without running the command. Inside MULTI, this makes EXEC fail.
#[cold]
fn refuse(turn: &mut Turn<'_>, row: Option<&Row>, error: &ReplyError) {
    if turn.lp.must_obey() {
        obey::note(turn, row, true, error);
    }
    if row.is_some_and(|row| row.spec.name == "exec") {
        if error.is_redirection() {
            // Clients look for the error code, and send the transaction to the other node.
            crate::commands::transaction::end(turn);
            turn.reply().error(error.0.as_bytes());
            turn.count_error(row, true, error);
            return;
        }
        // EXEC refused (out of memory, say) ends the transaction.
        crate::commands::transaction::end(turn);
        let reason = error.0.strip_prefix("ERR ").unwrap_or(&error.0);
        let error =
            ReplyError::new(format!("EXECABORT Transaction discarded because of: {reason}"));
        turn.reply().error(error.0.as_bytes());
        turn.count_error(row, true, &error);
        return;
    }
    if let Some(multi) = &mut turn.session.multi {
        multi.aborted = true;
    }
    turn.reply().error(error.0.as_bytes());
    turn.count_error(row, true, error);
}

/// Answers with the error of a command that ran.
#[cold]
pub(crate) fn fail(turn: &mut Turn<'_>, row: &Row, error: &ReplyError) {
    if turn.lp.must_obey() {
        obey::note(turn, Some(row), false, error);
    }
    turn.reply().error(error.0.as_bytes());
    turn.count_error(Some(row), false, error);
}

/// Drops the reply to a replica or a slot migration, or as CLIENT REPLY demands.
#[cold]
fn suppress_reply(turn: &mut Turn<'_>, row: Option<&Row>, start: usize) {
    if turn.session.replica.is_some()
        && turn.out.buffer().len() > start
        && !row.is_some_and(|row| matches!(row.spec.name, "sync" | "psync"))
    {
        answered(turn, row.map_or("?", |row| &row.full_name), start);
        return;
    }
    if let Some(import) = turn.session.import.clone() {
        // SYNCSLOTS' output is kept: protocol commands, and the reply to the first one.
        if row.is_none_or(|row| row.full_name != "cluster|syncslots") {
            let reply = turn.out.buffer().get(start..).unwrap_or_default();
            if let Some((b'-', error)) = reply.split_first() {
                let why = String::from_utf8_lossy(error).trim_end().to_owned();
                import.fail(&why, turn.lp.now.unix_ms / 1000);
                turn.engine.host.log(&format!("Slot migration {} failed: {why}", import.name));
                turn.engine.cluster.leaving().extend(import.slots());
                turn.session.close_after_reply = true;
            }
            turn.out.retract(start);
        }
        return;
    }
    match turn.session.reply_mode {
        ReplyMode::On => return,
        ReplyMode::Off => {}
        ReplyMode::Skip => turn.session.reply_mode = ReplyMode::On,
        ReplyMode::SkipNext => {
            turn.session.reply_mode = ReplyMode::Skip;
            return;
        }
    }
    // A confirmation of SUBSCRIBE and similar is a push, not a reply.
    const LISTENS: Flags = Flags::PUBSUB.union(Flags::NOSCRIPT);
    if !row.is_some_and(|row| row.spec.flags.contains(LISTENS)) {
        turn.out.retract(start);
    }
}

/// Publishes the session's transaction state to other threads.
pub(crate) fn show_multi(turn: &Turn<'_>) {
    let info = &turn.session.info;
    let relaxed = std::sync::atomic::Ordering::Relaxed;
    let (count, bytes) = match &turn.session.multi {
        Some(multi) => (multi.queue.len() as u32 + 1, multi.bytes as u64),
        None => (0, 0),
    };
    info.multi.store(count, relaxed);
    info.multi_bytes.store(bytes, relaxed);
    info.set_flag(FLAG_MULTI, turn.session.multi.is_some());
}

/// Runs a data command under locks that are held, its reply to the session's output: for EXEC.
pub(crate) fn run_in_transaction(
    turn: &mut Turn<'_>,
    locked: &mut Locked<'static>,
    row: &'static Row,
    args: &[&[u8]],
) {
    let engine = turn.engine;
    let error = {
        let lp = &mut *turn.lp;
        let env = Env {
            reply_max: reply_max(lp, turn.session),
            ..env!(engine, lp, turn.session.no_touch)
        };
        let mut data =
            Data { locked, db: turn.session.db, env: &env, work: &mut lp.work, keys: &[] };
        let reply = output_limit::reply(turn.out, turn.session.protocol, env.reply_max);
        call(&mut data, reply, row, args, false).0
    };
    if turn.session.tracking.is_some() {
        tracking::remember(engine, turn.session, locked, row, args);
    }
    splice_blobs(turn);
    if let Some(error) = error {
        fail(turn, row, &error);
    }
}

/// Serves blocked clients and logs a transaction's effects, before its locks are released.
pub(crate) fn conclude_transaction(turn: &mut Turn<'_>, locked: &mut Locked<'static>) {
    let engine = turn.engine;
    let lp = &mut *turn.lp;
    let env = env!(engine, lp, turn.session.no_touch);
    let mut data = Data { locked, db: turn.session.db, env: &env, work: &mut lp.work, keys: &[] };
    conclude(engine, &mut data);
}
