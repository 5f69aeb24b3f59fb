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
//! error when their key or group is deleted. The reader of a module's value is tested by running it.
//!
//! A waiter may write a second key (BLMOVE). The writer has locked it too: see
//! `request::admit`. A client that has closed its connection is never served, even if its
//! event loop has not noticed that yet.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use ochre_base::clock::SteadyTime;
use ochre_base::compat::Compat;
use ochre_base::recipient::Recipient;
use ochre_base::token;
use ochre_command::Key;
use ochre_command::args::is;
use ochre_command::ctx::{Block, OnTimeout};
use ochre_command::data::Data;
use ochre_command::outcome::{ReplyError, SYNTAX, WRONG_TYPE};
use ochre_command::spec::Flags;
use ochre_families::list::blocking::is_enough;
use ochre_families::stream::waiting;
use ochre_keyspace::lock::Locked;
use ochre_keyspace::shard::{BlockedCommand, Waiter};
use ochre_resp::{Output, Protocol, Reply};
use ochre_types::value::Type;

use crate::actions::{acl, replication};
use crate::cluster::route;
use crate::context::Context;
use crate::engine::Engine;
use crate::request::commit;
use crate::request::handler::{Call, call_handler, keys_of};
use crate::session::{Blocked, NextStep, Session, Wait};
use crate::state::clients::FLAG_BLOCKED;
use crate::state::mailbox::Message;
use crate::state::registry::Row;
use crate::state::replicas::AckWait;

/// Whether the key with this hash is locked and attached.
fn is_accessible(locked: &Locked<'_>, hash: u64) -> bool {
    locked.holds(hash) && !locked.shard(hash).misses(hash)
}

/// Puts the client into its keys' queues, under the locks its command holds.
pub(crate) fn enqueue(cx: &mut Context<'_>, locked: &mut Locked<'static>, row: &Row, block: Block) {
    let session = &cx.session;
    let command = BlockedCommand {
        keys: block.keys,
        args: block.serve,
        key_at: block.key_at,
        wants: block.wants,
        db: session.db,
        protocol: session.protocol.version() as u8,
        also: block.also,
        allowed_by: session.access.version,
        needs_primary: !cx.worker.follows && row.spec.flags.contains(Flags::WRITE),
        peer: session.peer.clone(),
    };
    let waiter = Arc::new(Waiter::new(session.recipient(), command));
    for name in &waiter.command.keys {
        locked.shard_mut(Key::new(name).hash).wait(session.db, name, Arc::clone(&waiter));
    }
    session.info.set_waiting(Some(Arc::clone(&waiter)));
    begin(cx, row, Some(waiter));
    if let Some(blocked) = cx.session.blocked_mut() {
        blocked.deadline = block.deadline.map(round_up);
        blocked.on_timeout = block.on_timeout;
    }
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
        needs_primary: true,
        peer: None,
    };
    Arc::new(Waiter::new(session.recipient(), command))
}

/// Blocks the client without keys or a timeout. If `waiter` is `None`, only the client's event loop
/// can unblock it.
pub(crate) fn begin(cx: &mut Context<'_>, row: &Row, waiter: Option<Arc<Waiter>>) {
    let session = &mut *cx.session;
    session.wait = Some(Wait::Blocked(Blocked {
        later_pushes: Vec::new(),
        role_version: cx.worker.role_version,
        waiter,
        deadline: None,
        on_timeout: OnTimeout::Null,
        acks: None,
        next_step: None,
        since_ns: cx.engine.host.ticks_ns(),
        row: row.id,
        is_running: false,
        is_muted: false,
    }));
    session.info.set_flag(FLAG_BLOCKED, true);
    cx.engine.blocked.fetch_add(1, Ordering::Relaxed);
}

/// Adds the fraction of a millisecond that the clock has dropped, so that no timeout comes early.
fn round_up(deadline: SteadyTime) -> SteadyTime {
    deadline + 1
}

/// Blocks the client until `wait` is met, or until `deadline`.
pub(crate) fn await_acks(
    cx: &mut Context<'_>,
    row: &Row,
    wait: AckWait,
    deadline: Option<SteadyTime>,
    next_step: Option<Box<dyn NextStep>>,
) {
    let waiter = waiter(cx);
    cx.session.info.set_waiting(Some(Arc::clone(&waiter)));
    begin(cx, row, Some(Arc::clone(&waiter)));
    if let Some(blocked) = cx.session.blocked_mut() {
        blocked.deadline = deadline.map(round_up);
        blocked.acks = Some(wait);
        blocked.next_step = next_step;
    }
    replication::wait(cx.engine, waiter, wait);
}

/// The replies for served clients.
type Replies = Vec<(Recipient, Message)>;

/// Serves the waiters of all keys that became ready, until none can be served.
#[cold]
pub(crate) fn serve(engine: &'static Engine, data: &mut Data<'_>, replies: &mut Replies) {
    let db_before = data.db;
    while !data.work.ready.is_empty() {
        // Serving may make further keys ready (a chain of BLMOVE); the next pass serves them.
        for (db, name) in std::mem::take(&mut data.work.ready) {
            data.db = db;
            serve_key(engine, data, &name, replies);
        }
    }
    data.db = db_before;
}

fn serve_key(engine: &'static Engine, data: &mut Data<'_>, name: &[u8], replies: &mut Replies) {
    let key = Key::new(name);
    let db = data.db;
    serve_readers(engine, data, key, replies);

    let mut position = 0;
    while let Some((_, waiter)) = data.locked.shard_mut(key.hash).waiter(db, name, position) {
        if data.find(key).is_none() {
            return;
        }

        // An exclusive writer locks the destinations only now.
        let also = &waiter.command.also;
        if is_demoted(engine, &waiter)
            || !can_serve(data, key, &waiter.command)
            || !also.iter().all(|name| data.locked.widen(Key::new(name).hash))
        {
            position += 1;
            continue;
        }

        if claim_for_reply(&waiter) {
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
            replies.push((waiter.recipient.clone(), serve_one(engine, data, &args, &waiter)));
        }
    }
}

/// Whether this server has become a replica, so that the blocked command may no longer write. The
/// client's event loop is about to unblock it.
fn is_demoted(engine: &Engine, waiter: &Waiter) -> bool {
    let is_candidate = engine.group.is_on() && engine.log.follows();
    waiter.command.needs_primary && (engine.primary_link.is_on() || is_candidate)
}

/// Whether a key has the right type and enough elements for a blocked command.
fn can_serve(data: &mut Data<'_>, key: Key<'_>, command: &BlockedCommand) -> bool {
    let Some(slot) = data.find(key) else { return false };
    !command.is_reader()
        && data.type_at(key, slot) == command.wants
        && is_enough(data, key, &command.args)
}

/// Serves all blocked readers of a stream, since reading consumes nothing. If the key is gone,
/// group readers get an error.
fn serve_readers(
    engine: &'static Engine,
    data: &mut Data<'_>,
    key: Key<'_>,
    replies: &mut Replies,
) {
    let waiters = data.locked.shard_mut(key.hash).blocked_readers(data.db, key.name);
    for waiter in waiters {
        let args: Vec<&[u8]> = waiter.command.args.iter().map(Vec::as_slice).collect();
        if waiter.command.wants != Type::Stream {
            let message = poll(engine, data, key, &args, &waiter);
            replies.extend(message.map(|message| (waiter.recipient.clone(), message)));
            continue;
        }

        let Some(one) = waiting::narrow(&args, |name| name == key.name) else { continue };
        if is_demoted(engine, &waiter)
            || !waiting::is_ready(data, key, &one)
            || !claim_for_reply(&waiter)
        {
            continue;
        }

        if data.find(key).is_none()
            && let Some(error) =
                route::redirection_of_waiter(engine, waiter.recipient.id(), key.name)
        {
            let mut reply = Vec::new();
            Reply::new(&mut reply, Protocol::Resp2).error(error.as_bytes());
            replies.push((waiter.recipient.clone(), Message::reply(waiter.recipient.id(), reply)));
            continue;
        }

        // A transaction may have written several of the waiter's streams. Their shards are locked,
        // so the reply has them all: a client that continues with `$` would never see what was
        // omitted.
        let locked = &*data.locked;
        let all = waiting::narrow(&args, |name| is_accessible(locked, Key::new(name).hash));
        replies.push((
            waiter.recipient.clone(),
            serve_one(engine, data, &all.unwrap_or(one), &waiter),
        ));
    }
}

/// Tests the reader of a module's value. Returns its reply if the wait is over.
fn poll(
    engine: &'static Engine,
    data: &mut Data<'_>,
    key: Key<'_>,
    args: &[&[u8]],
    waiter: &Waiter,
) -> Option<Message> {
    let client = waiter.recipient.id();
    let mut reply = Vec::new();
    if data.find(key).is_none() {
        match route::redirection_of_waiter(engine, client, key.name) {
            Some(error) => Reply::new(&mut reply, Protocol::Resp2).error(error.as_bytes()),
            None => Reply::new(&mut reply, Protocol::Resp2).empty_array(),
        }
        return claim_for_reply(waiter).then(|| Message::reply(client, reply));
    }

    let mut reply = Output::default();
    match run_for(engine, data, args, waiter, &mut reply).map(|block| block.on_timeout) {
        Some(OnTimeout::Partial(so_far)) => drop(waiter.swap_partial_reply(Some(so_far))),
        Some(_) => {}
        None if claim_for_reply(waiter) => {
            return Some(Message::Served { client, reply, time_ns: 0, written_to: 0 });
        }
        None => {}
    }
    None
}

/// Claims the right to serve a blocked client. Returns false if the wait has ended or the client
/// has disconnected. In the second case, its event loop closes the connection.
fn claim_for_reply(waiter: &Waiter) -> bool {
    waiter.claim() && !waiter.command.peer.as_ref().is_some_and(|peer| peer.has_hung_up())
}

/// Runs a claimed waiter's command, and logs it. Returns the message with its reply.
fn serve_one(
    engine: &'static Engine,
    data: &mut Data<'_>,
    args: &[&[u8]],
    waiter: &Waiter,
) -> Message {
    debug_assert!(waiter.is_claimed(), "only the thread that has claimed a waiter serves it");
    let mut reply = Output::default();
    let began_ns = engine.host.ticks_ns();
    run_for(engine, data, args, waiter, &mut reply);

    commit::log(engine, data.work, data.db);
    let time_ns = engine.host.ticks_ns() - began_ns;
    Message::Served {
        client: waiter.recipient.id(),
        reply,
        time_ns,
        written_to: data.work.logged_to,
    }
}

/// Runs a waiter's command, and writes its reply or its error. Only the reader of a module's value may block
/// again, and then its request is returned.
fn run_for(
    engine: &'static Engine,
    data: &mut Data<'_>,
    args: &[&[u8]],
    waiter: &Waiter,
    reply: &mut Output,
) -> Option<Box<Block>> {
    let command = &waiter.command;
    let protocol = if command.protocol == 3 { Protocol::Resp3 } else { Protocol::Resp2 };
    let result = engine.registry.resolve(args).ok_or(SYNTAX).and_then(|row| {
        // The ACL rules have changed while the client waited.
        if command.allowed_by != engine.acl.version() {
            acl::still_allows(engine, waiter, row, args, data.env.compat)?;
        }
        let may_block = matches!(command.wants, Type::Module(_));
        let call = Call { row, args, keys: &keys_of(row, args), may_block, is_hot: false };
        // The writer's budget does not limit the waiter's reply.
        let result =
            token::with_separate_budget(|| call_handler(data, call, reply.reply(protocol)));
        result.map_err(|error| error_for_waiters(data, args, error))
    });

    result.unwrap_or_else(|error| {
        reply.reply(protocol).error(error.0.as_bytes());
        None
    })
}

/// The error that ends a wait. Redis 7.0 has a special error for a stream that is gone.
fn error_for_waiters(data: &mut Data<'_>, args: &[&[u8]], error: ReplyError) -> ReplyError {
    let [name, .., key, _] = args else { return error };
    if data.env.compat != Compat::Redis70 || !is(name, "xreadgroup") {
        return error;
    }
    if error == WRONG_TYPE || data.find(Key::new(key)).is_none() {
        return ReplyError::fixed("UNBLOCKED the stream key no longer exists");
    }
    error
}

/// Ends the client's blocked state, and takes it out of its keys' queues.
pub(crate) fn release(engine: &'static Engine, session: &mut Session) -> Option<Blocked> {
    let Some(Wait::Blocked(blocked)) =
        session.wait.take_if(|wait| matches!(wait, Wait::Blocked(_)))
    else {
        return None;
    };
    session.info.set_flag(FLAG_BLOCKED, false);
    session.info.set_waiting(None);
    engine.blocked.fetch_sub(1, Ordering::Relaxed);
    if let Some(waiter) = &blocked.waiter {
        waiter.claim();
        for (at, name) in waiter.command.keys.iter().enumerate() {
            let waiter = Arc::clone(waiter);
            engine.clean_up_shard(Key::new(name).hash, move |shard| {
                shard.forget_waiter(waiter.command.db, &waiter.command.keys[at], &waiter);
            });
        }
    }
    Some(blocked)
}

/// Writes the reply of a blocking command that timed out.
pub(crate) fn write_timeout(reply: &mut Reply<'_>, blocked: &Blocked) {
    match blocked.waiter.as_ref().and_then(|waiter| waiter.swap_partial_reply(None)) {
        Some(so_far) => reply.raw(&so_far),
        None => blocked.on_timeout.write(reply),
    }
}
