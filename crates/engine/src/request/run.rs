//! Leads one command through its life cycle: gate, admission, handler, commit.

use ochre_base::memory::Working;
use ochre_base::num::parse_i64;
use ochre_base::token;
use ochre_command::outcome::OVER_BUDGET;
use ochre_command::spec::{Flags, Group, Special};
use ochre_command::{Key, ReplyError};
use ochre_keyspace::admission::{Obstacle, Refusal};
use ochre_keyspace::lock::Locked;

use crate::actions::{inbox, monitor, output_limit, tracking, transaction};
use crate::cluster::{self, gather};
use crate::context::Context;
use crate::request::admit::{self, Cause, HandlerError, Retry, Scope};
use crate::request::commit::commit;
use crate::request::execution::Execution;
use crate::request::gate::{self, Gate, Request, Stop};
use crate::request::handler::{self, Call};
use crate::request::room::{self, Reservation, Shortage};
use crate::request::{blocking, detach, fetch, replayed, services, watch};
use crate::session::{ReplyMode, Session, Wait};
use crate::state::mailbox::Message;
use crate::state::multi::Multi;
use crate::state::registry::{Row, Run};
use crate::state::wait::{self, Reason};
use crate::worker::{Caller, Worker};

/// Number of immediate retries before a command joins the admission queue.
const RETRIES: u32 = 4;

/// The outcome of an attempt to run a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// The command ran.
    Done,
    /// The command was refused, or queued for EXEC.
    NotRun,
    /// The command is postponed. It stays in the input buffer for a retry.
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
    let mut retries = 0;
    let step = loop {
        let retry = match attempt(cx, gate, row, args, keys) {
            Ok(step) => break step,
            Err(retry) => retry,
        };
        if !may_retry(cx, retry, &mut retries) {
            return Step::Wait;
        }
    };
    if cx.session.ticket.is_some() {
        admit::end_wait(cx);
    }
    if cx.worker.needs_barrier {
        pass_barrier(cx);
    }
    step
}

/// Tries to run a command once.
#[inline(always)]
fn attempt<'a>(
    cx: &mut Context<'_>,
    gate: &mut Option<Gate>,
    row: Option<&'static Row>,
    args: &'a [&'a [u8]],
    keys: &'a [Key<'a>],
) -> Result<Step, Retry> {
    // The cached rules hold only while the version is that under which they were armed.
    let armed = match *gate {
        Some(armed) if cx.worker.runner.is_current() => armed,
        _ => Gate::of_session(cx),
    };
    let Some(row) = row else { return stop(cx, None, args, gate::unknown(cx, args)) };

    // Any other command may change the session or the configuration.
    *gate = row.is_plain.then_some(armed);
    let request = Request { row, args, script: None };
    let mut verdict = armed.check(cx, &request);
    let mut reservation = None;
    if armed.asks_for_room && verdict.is_ok() {
        verdict = room::for_command(cx, &request).map(|taken| reservation = taken);
    }
    // The gate may have evicted keys. Their invalidations precede the reply, as in Redis.
    if armed.gets_pushes {
        tracking::trim_for_command(cx, args);
        inbox::deliver(cx);
    }
    if let Err(reason) = verdict {
        return stop(cx, Some(row), args, reason);
    }

    // A query or a move of a slot keeps its permit until it has run.
    let mut _permit = None;
    if services::needs_admission(cx, row) {
        match services::admit(cx, row, args) {
            services::Verdict::Run => {}
            permit @ (services::Verdict::RunQuery { .. } | services::Verdict::RunMove { .. }) => {
                _permit = Some(permit);
            }
            services::Verdict::InCluster => return run_in_cluster(cx, row, args),
            services::Verdict::Wait => return Ok(Step::Wait),
        }
    }

    let start = cx.out.end();
    cx.worker.imports = cx.session.imports;
    let is_monitored = monitor::is_on(cx.engine) && !cx.worker.runs_part();
    if is_monitored && !monitor::is_shown_late(row) {
        monitor::feed(cx, row, args);
    }

    with_own_memory(cx, row, reservation.as_ref(), |cx| match row.run {
        Run::Data => run_data(cx, row, args, keys),
        Run::Server => run_session(cx, row, args, is_monitored),
    })?;

    if cx.out.has_gap() {
        output_limit::abandon_reply(cx, start);
    }
    if cx.session.tracking.is_some() {
        tracking::after_command(cx, row);
    }
    finish(cx, Some(row), start);
    Ok(Step::Done)
}

/// Passes a command on all nodes to a coordinator thread, or runs a part of one.
#[cold]
fn run_in_cluster(cx: &mut Context<'_>, row: &Row, args: &[&[u8]]) -> Result<Step, Retry> {
    if row.spec.special == Special::ClusterPart {
        return match gather::part::serve(cx, row, args) {
            Ok(step) => Ok(step),
            Err(HandlerError::Reply(error)) => stop(cx, Some(row), args, error.into()),
            Err(HandlerError::Retry(retry)) => Err(retry),
        };
    }

    if monitor::is_on(cx.engine) {
        monitor::feed(cx, row, args);
        commit(cx.engine, cx.worker, &mut cx.engine.shards.lock_none(), cx.session.db);
    }
    gather::coordinate(cx, row, args);
    finish(cx, Some(row), cx.out.end());
    Ok(Step::Done)
}

/// Tries once to run the command that CLUSTER PART carries. It names no keys.
#[inline(never)]
pub(crate) fn attempt_part(
    cx: &mut Context<'_>,
    row: &'static Row,
    args: &[&[u8]],
) -> Result<Step, Retry> {
    attempt(cx, &mut None, Some(row), args, &[])
}

/// Makes a client wait until its event loop tries the command again.
pub(crate) fn postpone(cx: &mut Context<'_>, reason: &'static Reason) -> Step {
    cx.session.wait = Some(Wait::Postponed(reason));
    if reason.is_pause() {
        cx.engine.blocked.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
    }
    Step::Wait
}

/// Runs a command under its limit on working memory. Only memory that is still allocated after the
/// command counts towards `maxmemory`.
#[inline(always)]
fn with_own_memory<R>(
    cx: &mut Context<'_>,
    row: &Row,
    reservation: Option<&Reservation>,
    run: impl FnOnce(&mut Context<'_>) -> R,
) -> R {
    let _budget = cx.worker.budget(cx.engine);
    if let Some(reservation) = reservation {
        reservation.add_to_budget();
    }
    let mut working = Working::begin();
    let output_before = cx.out.footprint();
    let result = run(cx);
    debug_assert_eq!(token::take_overdraft(), 0, "{} allocates without asking", row.full_name);
    // The reply belongs to the connection, which declares it at the end of its turn.
    if cx.out.footprint() != output_before {
        working.transfer_to_parent(cx.out.allocated() as i64 - output_before.bytes() as i64);
    }
    result
}

/// Handles a command that could not get its locks or its values. Returns true for an immediate retry, and false
/// if the client must wait.
#[cold]
fn may_retry(cx: &mut Context<'_>, retry: Retry, retries: &mut u32) -> bool {
    // The command has had no effect: no monitor sees it, and it needs no barrier.
    cx.worker.work.pushes = None;
    cx.worker.needs_barrier = false;
    *retries += 1;

    let (refusal, need) = match retry.into_cause() {
        Cause::Admission(refusal, need) => (refusal, need),
        Cause::Disk(stubs) => {
            // The batch begins the fetch, because it knows the later commands.
            cx.worker.lacked = stubs;
            return false;
        }
    };
    match refusal {
        Refusal::Wait(obstacle) => admit::wait(cx, need, obstacle),
        // Exclusive commands keep coming between.
        Refusal::Outdated if *retries > RETRIES => admit::wait(cx, need, Obstacle::Exclusive),
        Refusal::Outdated => true,
    }
}

/// Raises the gate's version after a command has changed what other clients may do, so that their
/// commands are checked again.
#[cold]
fn pass_barrier(cx: &mut Context<'_>) {
    cx.worker.needs_barrier = false;
    cx.worker.runner.leave();
    // The runner has left, so the barrier does not wait for this command itself.
    let version = cx.engine.shards.raise_version();
    if cx.session.wait.is_none() && !cx.worker.is_replaying() {
        admit::await_barrier(cx.engine, cx.session, version);
    }
}

/// Handles a command that the gate has stopped.
fn stop(
    cx: &mut Context<'_>,
    row: Option<&Row>,
    args: &[&[u8]],
    reason: Stop,
) -> Result<Step, Retry> {
    // A command that stops for another reason needs no memory now. An eviction may wait for keys or compression.
    let awaits_memory = match reason {
        Stop::Wait(reason) => [&wait::MEMORY, &wait::COMPRESSION, &wait::SPILL].contains(&reason),
        Stop::Queue | Stop::Retry(_) => true,
        Stop::Refuse(_) | Stop::Behind(_) | Stop::Close => false,
    };
    if !awaits_memory {
        cx.session.claim = None;
    }

    let start = cx.out.end();
    match (reason, row) {
        (Stop::Wait(reason), _) => return Ok(postpone(cx, reason)),
        (Stop::Retry(refusal), _) => return Err(Retry::new(refusal, Scope::Read(&[]))),
        // With this need, further scripts yield to the command.
        (Stop::Behind(script), _) => return Err(Retry::new(script.into(), Scope::Exclusive)),
        (Stop::Refuse(error), _) => refuse(cx, row, &error),
        (Stop::Queue, Some(row)) => match room::for_queue(cx, row, args) {
            Ok(_room) => queue(cx, row, args),
            Err(Shortage::Wait) => return Ok(postpone(cx, &wait::MEMORY)),
            Err(Shortage::Refused) => {
                // EXEC will fail, so the queue is of no use.
                cx.session.multi = Some(Multi::default());
                transaction::publish_multi(cx);
                refuse(cx, Some(row), &OVER_BUDGET);
            }
        },
        (Stop::Close | Stop::Queue, _) => cx.session.close_after_reply = true,
    }
    finish(cx, row, start);
    Ok(Step::NotRun)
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
    if session.reply_mode != ReplyMode::On
        || session.keeps_reply
        || session.replica.is_some()
        || session.import.is_some()
    {
        suppress_reply(cx, row, start);
    }
}

/// Runs a command that acts on the session or the server.
///
/// The row's flags admit a command that uses data beyond named keys. Any other handler admits its
/// command itself if it needs locks.
fn run_session(
    cx: &mut Context<'_>,
    row: &Row,
    args: &[&[u8]],
    is_monitored: bool,
) -> Result<(), Retry> {
    if may_read_statistics(cx, row) {
        cx.flush_counts();
    }

    let flags = row.spec.flags;
    if flags.contains(Flags::RUNS_SCRIPT) || row.spec.special == Special::Exec {
        // CLIENT LIST and the ACL log show the command while it runs.
        cx.session.info.last_row.store(row.id + 1, std::sync::atomic::Ordering::Relaxed);
    }

    let mut locked = if flags.intersects(Flags::RUNS_SCRIPT | Flags::ADMITS_ITSELF) {
        cx.engine.shards.lock_none()
    } else if flags.contains(Flags::ALL_KEYS) {
        admit::command(cx, Scope::Exclusive)?
    } else if flags.contains(Flags::WALKS_SHARDS) {
        admit::command(cx, Scope::Walk)?
    } else if flags.contains(Flags::MAY_REPLICATE) {
        admit::command(cx, Scope::Read(&[]))?
    } else {
        cx.worker.runner.release();
        cx.engine.shards.lock_none()
    };

    if flags.intersects(Flags::ALL_KEYS | Flags::WALKS_SHARDS)
        && !flags.contains(Flags::ADMITS_ITSELF)
    {
        // The handler may go on long after it has released the data, as SAVE does.
        admit::end_wait(cx);
    }

    match handler::run_session(cx, row, args) {
        Ok(()) => {}
        Err(HandlerError::Reply(error)) => fail(cx, row, &error),
        Err(HandlerError::Retry(retry)) => return Err(retry),
    }

    if is_monitored && monitor::is_shown_late(row) {
        monitor::feed(cx, row, args);
    }

    // The primary's bytes are logged after the command, or by EXEC.
    let raw = std::mem::take(&mut cx.worker.work.raw);
    commit(cx.engine, cx.worker, &mut locked, cx.session.db);
    cx.worker.work.raw = raw;
    cx.session.memory();
    Ok(())
}

/// Whether a session command needs this worker's buffered counts in the shared statistics.
fn may_read_statistics(cx: &Context<'_>, row: &Row) -> bool {
    match row.spec.group {
        _ if row.spec.special == Special::Exec => {
            let mut queue = cx.session.multi.iter().flat_map(|multi| &multi.queue);
            queue.any(|queued| matches!(cx.engine.registry.row(queued.row).run, Run::Server))
        }
        Group::Scripting | Group::Transactions => false,
        _ => true,
    }
}

/// Locks, runs and commits a data command.
#[inline(always)]
fn run_data<'a>(
    cx: &mut Context<'_>,
    row: &'static Row,
    args: &'a [&'a [u8]],
    keys: &'a [Key<'a>],
) -> Result<(), Retry> {
    let engine = cx.engine;
    let writes = row.spec.flags.contains(Flags::WRITE);
    let locked = if handler::goes_beyond(row, keys) {
        admit_beyond_keys(cx, row)?
    } else if row.spec.flags.contains(Flags::COMPANIONS) {
        admit::with_companions(cx, keys)?
    } else {
        admit::command(cx, Scope::of(keys, writes))?
    };

    let is_hot = fetch::may_wait(cx) && fetch::before_command(cx, &locked, row, args, keys)?;

    let mut execution = Execution::begin(cx, locked, true);
    let mut long_since_ns = None;
    if detach::is_long(cx, &execution.locked, row, args, keys) {
        // If such a command was quick the last time, a queue of them would cost more than they do.
        let is_likely = !cx.session.was_overestimated || cx.worker.all_are_slow;
        detach::check_turn(cx, row.spec.flags, keys, is_likely)?;
        if is_likely {
            detach::request_hand_off(engine, cx.worker);
        }
        long_since_ns = Some(engine.host.ticks_ns());
        execution.detach(engine, cx.worker, keys, writes, None);
    } else if cx.session.was_slow {
        // The estimate can miss, and overlapping slow commands must not starve a ticket.
        detach::check_turn(cx, row.spec.flags, keys, false)?;
    }

    let call = Call { row, args, keys, may_block: !cx.worker.is_replaying(), is_hot };
    let block = run_for_client(cx, &mut execution.locked, call);
    if let Some(since_ns) = long_since_ns {
        cx.session.was_overestimated = engine.host.ticks_ns() < since_ns + detach::QUICK_NS;
    }

    execution.commit(cx);
    if cx.worker.is_in_group() {
        cx.session.held.cover(engine.group.last_changes.of(&execution.locked));
    }

    // The locks are still held, so no write can come between the failed attempt and the wait.
    if let Some(block) = block {
        blocking::enqueue(cx, &mut execution.locked, row, *block);
    }

    // The command may have done without the memory for which it was preempted.
    if token::must_restart() && !cx.out.is_error_at(execution.reply_start) {
        token::advance(token::Phase::Running);
    }
    execution.end(cx, Scope::of(keys, writes))?;
    if keys.is_empty() && !cx.worker.work.seen_expired.is_empty() {
        delete_seen_expired(cx);
    }
    Ok(())
}

/// Admits a data command that needs more than its named keys.
#[cold]
fn admit_beyond_keys(cx: &mut Context<'_>, row: &Row) -> Result<Locked<'static>, Retry> {
    if row.spec.flags.contains(Flags::COUNTS_KEYS) {
        return admit::with_key_count(cx);
    }
    if row.spec.flags.contains(Flags::ALL_SHARDS) {
        return admit::with_sample(cx);
    }

    let scope =
        if row.spec.flags.contains(Flags::WALKS_SHARDS) { Scope::Walk } else { Scope::Exclusive };
    let mut locked = admit::command(cx, scope)?;
    // This locks all shards for an exclusive command, and does nothing for the others.
    locked.widen_all();
    Ok(locked)
}

/// Runs a data command under its locks, and writes its reply or its error to the client's output.
#[inline(always)]
pub(crate) fn run_for_client(
    cx: &mut Context<'_>,
    locked: &mut Locked<'static>,
    call: Call<'_>,
) -> Option<Box<ochre_command::ctx::Block>> {
    let reply_max = reply_max(cx.worker, cx.session);
    let _watched = watch::may_take_long(call.row).then(|| watch::for_client(cx));
    let reply = output_limit::reply(cx.out, cx.session.protocol, reply_max);
    let result = handler::run_data(cx.engine, cx.worker, cx.session, locked, call, reply);
    // CF.INSERT leaves out an item that does not fit, but the primary has stored it.
    let is_incomplete = token::was_denied() && cx.worker.is_replaying();
    (if is_incomplete { Err(OVER_BUDGET) } else { result }).unwrap_or_else(|error| {
        fail(cx, call.row, &error);
        None
    })
}

/// Deletes the expired keys that SCAN has found. Keys in use are left to active expiry.
#[cold]
fn delete_seen_expired(cx: &mut Context<'_>) {
    let engine = cx.engine;
    let worker = &mut **cx.worker;
    let db = cx.session.db;
    for name in std::mem::take(&mut worker.work.seen_expired) {
        let key = Key::new(&name);
        if let Ok(mut locked) = admit::try_lock(engine, worker, Scope::Read(&[key])) {
            worker.with_data(engine, &mut locked, Caller::server(db), |data| data.find(key));
            commit(engine, worker, &mut locked, db);
        }
    }
}

/// Reply size at which the client is disconnected (`crate::actions::output_limit`).
#[inline]
pub(crate) fn reply_max(worker: &Worker, session: &Session) -> usize {
    let max = worker.runtime.reply_max;
    if max == usize::MAX || output_limit::applies(worker, session) { max } else { usize::MAX }
}

fn queue(cx: &mut Context<'_>, row: &Row, args: &[&[u8]]) {
    if let Some(multi) = &mut cx.session.multi {
        if row.spec.special == Special::Select {
            let db = args.get(1).and_then(|arg| parse_i64(arg)?.try_into().ok());
            multi.db = db.filter(|db| *db < cx.worker.runtime.databases).or(multi.db);
        }
        if !multi.aborted {
            multi.push(row, args, cx.worker.work.large_argument.clone());
        }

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
    if cx.worker.is_replaying() {
        replayed::note(cx, row, true, error);
    }

    if row.is_some_and(|row| row.spec.special == Special::Exec) {
        if error.is_redirection() {
            // Clients look for the error code, and send the transaction to the other node.
            transaction::end(cx);
            cx.reply().error(error.0.as_bytes());
            cx.count_error(row, true, error);
            return;
        }

        // EXEC refused (out of memory, say) ends the transaction.
        transaction::end(cx);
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
    if cx.worker.is_replaying() {
        replayed::note(cx, Some(row), false, error);
    }
    cx.reply().error(error.0.as_bytes());
    cx.count_error(Some(row), false, error);
}

/// Drops the reply to a replica or a slot migration, or as CLIENT REPLY demands.
#[cold]
fn suppress_reply(cx: &mut Context<'_>, row: Option<&Row>, start: usize) {
    if cx.session.replica.is_some()
        && cx.out.end() > start
        && !row.is_some_and(|row| row.spec.special == Special::Sync)
    {
        drop_replica(cx, row.map_or("?", |row| &row.full_name), start);
        return;
    }

    if let Some(import) = cx.session.import.clone() {
        // SYNCSLOTS' output is kept: protocol commands, and the reply to the first one.
        if row.is_none_or(|row| row.spec.special != Special::ClusterSyncslots) {
            let reply = cx.out.line_at(start);
            let why = reply
                .strip_prefix(b"-")
                .map(|error| String::from_utf8_lossy(error).trim_end().to_owned());
            cx.out.retract(start);
            if let Some(why) = why {
                cluster::moves::refuse(cx, &import, &why);
            }
        }
        return;
    }

    let keeps_reply = std::mem::take(&mut cx.session.keeps_reply);
    match cx.session.reply_mode {
        ReplyMode::On => return,
        ReplyMode::Off => {}
        ReplyMode::Skip => cx.session.reply_mode = ReplyMode::On,
        ReplyMode::SkipNext => {
            cx.session.reply_mode = ReplyMode::Skip;
            return;
        }
    }

    if !keeps_reply && !row.is_some_and(answers_with_push) {
        cx.out.retract(start);
    }
}

/// Whether a command is SUBSCRIBE or similar. Its confirmation is a push, which CLIENT REPLY keeps.
pub(crate) fn answers_with_push(row: &Row) -> bool {
    row.spec.flags.contains(Flags::CHANGES_SUBSCRIPTIONS)
}

/// Retracts a reply to a replica, which would corrupt its stream, and disconnects the replica.
#[cold]
fn drop_replica(cx: &mut Context<'_>, name: &str, start: usize) {
    /// Characters of a reply that are shown in the log.
    const SHOWN_MAX: usize = 200;
    let host = &cx.engine.host;
    let line: String =
        String::from_utf8_lossy(&cx.out.line_at(start)).chars().take(SHOWN_MAX).collect();
    if let Some(error) = line.strip_prefix('-') {
        host.log(&format!(
            "== CRITICAL == This master is sending an error to its replica: '{error}' after \
             processing the command '{name}'"
        ));
    }
    host.log(&format!("Replica generated a reply to command '{name}', disconnecting it: {line}"));
    cx.out.retract(start);
    cx.engine.send_to(&cx.session.info.recipient, Message::Kill { client: cx.session.id() });
}
