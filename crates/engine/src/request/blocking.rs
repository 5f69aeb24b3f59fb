//! Blocking commands: waiting in keys' queues, and being served in place by the writer.
//!
//! A command that finds nothing enqueues a [`Waiter`] in each of its keys' shards, under the locks
//! it holds. A writer that makes a key ready serves its waiters before it releases the locks: first
//! come, first served, each by running the waiter's command restricted to that key. The thread that
//! claims a waiter ends its wait; the others find it claimed. The reply travels through the mailbox
//! of the waiter's loop.
//!
//! Stream readers consume nothing, so one new entry serves all of them. Each is tested first
//! ([`waiting::is_ready`]), because a claim cannot be undone. A consumer group's readers get an
//! error when their key or group is deleted.
//!
//! A waiter may write a second key (BLMOVE). A writer's locks must then hold that key's shard too:
//! `with_destinations` looks at the waiters of the shards it holds, and takes all locks when one of
//! them needs a shard that is not held. Such a waiter is rare, and the check costs one test of an empty
//! map otherwise.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use ochre_base::clock::{Millis, Now};
use ochre_base::compat::Compat;
use ochre_command::Key;
use ochre_command::args::is;
use ochre_command::ctx::{Block, OnTimeout};
use ochre_command::data::Data;
use ochre_command::outcome::{ReplyError, WRONG_TYPE};
use ochre_families::list::blocking::is_enough;
use ochre_families::stream::waiting;
use ochre_keyspace::expire::Gone;
use ochre_keyspace::lock::Locked;
use ochre_keyspace::shard::{BlockedCommand, Waiter};
use ochre_resp::{Protocol, Reply};
use ochre_types::value::Type;

use crate::actions::{acl, replication};
use crate::context::{Context, env};
use crate::engine::Engine;
use crate::request::run::{call, conclude, log_effects};
use crate::session::{Blocked, MigrationStep, Session};
use crate::state::clients::FLAG_BLOCKED;
use crate::state::mailbox::Message;
use crate::state::registry::Row;
use crate::state::replicas::AckWait;
use crate::worker::Worker;

/// Extends a writer's lock set to the destination keys of its shards' waiters.
#[inline]
pub(crate) fn with_destinations(
    engine: &'static Engine,
    now: &mut Now,
    locked: Locked<'static>,
) -> Locked<'static> {
    if locked.each().all(|shard| !shard.has_waiters()) {
        return locked;
    }
    if destinations_held(&locked) {
        return locked;
    }
    drop(locked);
    let all = engine.shards.lock_all();
    now.catch_up(engine.host.ticks_ns());
    all
}

/// Whether the destination keys of these shards' waiters are all locked and attached.
pub(crate) fn destinations_held(locked: &Locked<'static>) -> bool {
    locked.each().flat_map(|shard| shard.waiters()).all(|(_, _, waiter)| {
        waiter.is_claimed() || waiter.command.also.iter().all(|&hash| is_at_hand(locked, hash))
    })
}

/// Whether the key with this hash is locked and attached.
fn is_at_hand(locked: &Locked<'_>, hash: u64) -> bool {
    locked.holds(hash) && !locked.shard(hash).misses(hash)
}

/// Puts the client into its keys' queues, under the locks its command holds.
pub(crate) fn enqueue(cx: &mut Context<'_>, locked: &mut Locked<'static>, row: &Row, block: Block) {
    let session = &mut *cx.session;
    let command = BlockedCommand {
        keys: block.keys,
        args: block.serve,
        key_at: block.key_at,
        wants: block.wants,
        db: session.db,
        protocol: session.protocol.version() as u8,
        also: block.also.iter().map(|name| Key::new(name).hash).collect(),
        allowed_by: session.access.version,
    };
    let waiter = Arc::new(Waiter::new(cx.worker.index, session.id(), command));
    for name in &waiter.command.keys {
        locked.shard_mut(Key::new(name).hash).wait(session.db, name, Arc::clone(&waiter));
    }
    session.info.set_waiting(Some(Arc::clone(&waiter)));
    session.blocked = Some(Blocked {
        waiter: Some(waiter),
        deadline: block.deadline,
        on_timeout: block.on_timeout,
        acks: None,
        next_step: None,
        since_ns: cx.engine.host.ticks_ns(),
        row: row.id,
    });
    session.info.set_flag(FLAG_BLOCKED, true);
    cx.engine.blocked.fetch_add(1, Ordering::Relaxed);
    cx.worker.attention.push(session.id());
}

/// Creates a waiter that waits for no key.
pub(crate) fn waiter(cx: &Context<'_>) -> Arc<Waiter> {
    let session = &cx.session;
    let command = BlockedCommand {
        keys: Vec::new(),
        args: Vec::new(),
        key_at: 0,
        wants: Type::String,
        db: session.db,
        protocol: session.protocol.version() as u8,
        also: Vec::new(),
        allowed_by: 0,
    };
    Arc::new(Waiter::new(cx.worker.index, session.id(), command))
}

/// Blocks the client without keys or a timeout. Without a waiter only the loop can end the wait.
pub(crate) fn begin(cx: &mut Context<'_>, row: &Row, waiter: Option<Arc<Waiter>>) {
    let session = &mut *cx.session;
    session.blocked = Some(Blocked {
        waiter,
        deadline: None,
        on_timeout: OnTimeout::Null,
        acks: None,
        next_step: None,
        since_ns: cx.engine.host.ticks_ns(),
        row: row.id,
    });
    session.info.set_flag(FLAG_BLOCKED, true);
    cx.engine.blocked.fetch_add(1, Ordering::Relaxed);
    cx.worker.attention.push(session.id());
}

/// Blocks the client until `wait` is met, or until `deadline` in Unix milliseconds.
pub(crate) fn await_acks(
    cx: &mut Context<'_>,
    row: &Row,
    wait: AckWait,
    deadline: Option<Millis>,
    next_step: Option<MigrationStep>,
) {
    let waiter = waiter(cx);
    cx.session.info.set_waiting(Some(Arc::clone(&waiter)));
    begin(cx, row, Some(Arc::clone(&waiter)));
    if let Some(blocked) = &mut cx.session.blocked {
        (blocked.deadline, blocked.acks, blocked.next_step) = (deadline, Some(wait), next_step);
    }
    replication::wait(cx.engine, waiter, wait);
}

/// Serves the waiters of all keys that became ready, until none can be served.
#[cold]
pub(crate) fn serve(engine: &'static Engine, data: &mut Data<'_>) {
    let db_before = data.db;
    while !data.work.ready.is_empty() {
        // Serving may make further keys ready (a chain of BLMOVE); the next pass serves them.
        for (db, name) in std::mem::take(&mut data.work.ready) {
            data.db = db;
            serve_key(engine, data, &name);
        }
    }
    data.db = db_before;
}

fn serve_key(engine: &'static Engine, data: &mut Data<'_>, name: &[u8]) {
    let key = Key::new(name);
    let db = data.db;
    serve_readers(engine, data, key);
    let mut position = 0;
    while let Some((_, waiter)) = data.locked.shard_mut(key.hash).waiter(db, name, position) {
        if data.find(key).is_none() {
            return;
        }
        if !can_serve(data, key, &waiter.command) {
            position += 1;
            continue;
        }
        if waiter.claim() {
            let command = &waiter.command;
            // A transaction may have filled several of the waiter's keys. Serve the first one in
            // argument order.
            let first = command.keys.iter().find(|name| {
                let key = Key::new(name);
                data.locked.holds(key.hash) && can_serve(data, key, command)
            });
            let mut args: Vec<&[u8]> = command.args.iter().map(Vec::as_slice).collect();
            if let Some(place) = args.get_mut(command.key_at) {
                *place = first.map_or(name, Vec::as_slice);
            }
            serve_one(engine, data, &args, &waiter);
        }
    }
}

/// Whether a key has the right type and enough elements for a blocked command.
fn can_serve(data: &mut Data<'_>, key: Key<'_>, command: &BlockedCommand) -> bool {
    let Some(slot) = data.find(key) else { return false };
    command.wants != Type::Stream
        && data.type_at(key, slot) == command.wants
        && is_enough(data, key, &command.args)
}

/// Serves all blocked readers of a stream, since reading consumes nothing. If the key is gone,
/// group readers get an error.
fn serve_readers(engine: &'static Engine, data: &mut Data<'_>, key: Key<'_>) {
    let waiters = data.locked.shard_mut(key.hash).stream_waiters(data.db, key.name);
    for waiter in waiters {
        let args: Vec<&[u8]> = waiter.command.args.iter().map(Vec::as_slice).collect();
        let Some(one) = waiting::narrow(&args, |name| name == key.name) else { continue };
        if !waiting::is_ready(data, key, &one) || !waiter.claim() {
            continue;
        }
        // A transaction may have written several of the waiter's streams. Their shards are locked,
        // so the reply has them all: a client that continues with `$` would never see what was
        // omitted.
        let locked = &*data.locked;
        let all = waiting::narrow(&args, |name| is_at_hand(locked, Key::new(name).hash));
        serve_one(engine, data, &all.unwrap_or(one), &waiter);
    }
}

fn serve_one(engine: &'static Engine, data: &mut Data<'_>, args: &[&[u8]], waiter: &Waiter) {
    let command = &waiter.command;
    let Some(row) = engine.registry.resolve(args) else { return };
    let protocol = if command.protocol == 3 { Protocol::Resp3 } else { Protocol::Resp2 };
    let mut out = Vec::new();
    if command.allowed_by != engine.acl.version()
        && let Err(error) = acl::still_allows(engine, waiter, row, args, data.env.compat)
    {
        Reply::new(&mut out, protocol).error(error.0.as_bytes());
        let message = Message::Served { client: waiter.client, reply: out, time_ns: 0 };
        engine.send_to(waiter.event_loop, message);
        return;
    }
    let kept = std::mem::take(&mut data.work.blobs);
    let began_ns = engine.host.ticks_ns();
    let (error, _) = call(data, Reply::new(&mut out, protocol), row, args, false);
    let blobs = std::mem::replace(&mut data.work.blobs, kept);
    if let Some(error) = error {
        let error = as_told_to_waiters(data, args, error);
        Reply::new(&mut out, protocol).error(error.0.as_bytes());
    }
    for (at, blob) in blobs.into_iter().rev() {
        out.splice(at..at, blob.iter().copied());
    }
    log_effects(engine, data);
    let time_ns = engine.host.ticks_ns().saturating_sub(began_ns);
    let client = waiter.client;
    engine.send_to(waiter.event_loop, Message::Served { client, reply: out, time_ns });
}

/// Unblocks consumer group readers whose key expired or was evicted. No lock is held.
pub fn serve_deleted_keys(engine: &'static Engine, worker: &mut Worker, gone: &mut Gone) {
    for (db, name) in gone.drain(..) {
        let locked = engine.shards.lock_one(engine.shards.of(Key::new(&name).hash));
        let mut locked = with_destinations(engine, &mut worker.now, locked);
        worker.work.ready.push((db, name));
        let env = env!(engine, worker, true);
        let mut data =
            Data { locked: &mut locked, db, env: &env, work: &mut worker.work, keys: &[] };
        conclude(engine, &mut data);
    }
}

/// The error that ends a wait. Redis 7.0 has a special error for a stream that is gone.
fn as_told_to_waiters(data: &mut Data<'_>, args: &[&[u8]], error: ReplyError) -> ReplyError {
    let [name, .., key, _] = args else { return error };
    if data.env.compat != Compat::Redis70 || !is(name, "xreadgroup") {
        return error;
    }
    if error == WRONG_TYPE || data.find(Key::new(key)).is_none() {
        return ReplyError::fixed("UNBLOCKED the stream key no longer exists");
    }
    error
}

/// Cancels a client's wait from its own event loop. Returns false if a writer has already served
/// the client; the caller must then wait for that reply.
pub fn cancel(engine: &'static Engine, session: &mut Session) -> bool {
    let Some(blocked) = &session.blocked else { return false };
    if let Some(waiter) = &blocked.waiter
        && !waiter.claim()
    {
        return false;
    }
    release(engine, session);
    true
}

/// Clears the client's blocked state after its wait has ended.
pub fn release(engine: &'static Engine, session: &mut Session) -> Option<Blocked> {
    let blocked = session.blocked.take()?;
    session.info.set_flag(FLAG_BLOCKED, false);
    session.info.set_waiting(None);
    engine.blocked.fetch_sub(1, Ordering::Relaxed);
    if let Some(waiter) = &blocked.waiter {
        for name in &waiter.command.keys {
            let id = engine.shards.of(Key::new(name).hash);
            engine.tidy_shard(id, |shard| {
                shard.forget_waiter(waiter.command.db, name, waiter);
            });
        }
    }
    Some(blocked)
}

/// Writes the reply of a blocking command that timed out.
pub fn write_timeout(reply: &mut Reply<'_>, on_timeout: OnTimeout) {
    match on_timeout {
        OnTimeout::NullArray => reply.null_array(),
        OnTimeout::Null => reply.null(),
    }
}
