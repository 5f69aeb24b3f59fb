//! Client-side caching (CLIENT TRACKING): records cached keys and sends invalidations.
//!
//! **By key.** A client's reads register it in the table of the key's shard, under the shard's lock
//! (`remember`). A writer takes the registration out under the same lock and posts an invalidation
//! before it unlocks. The read's reply is already in the client's output, and the mailbox is
//! examined between commands, so that no invalidation overtakes the value it invalidates. The
//! tables together hold at most tracking-table-max-keys keys: beyond that, an arbitrary key is
//! invalidated, as if it had changed.
//!
//! **By prefix** (BCAST). Nothing is registered: every changed key is matched against all prefixes,
//! once per command or transaction, and each client gets the names that match one of its prefixes
//! in one message.
//!
//! An invalidation goes to the client itself as a push, or to the one it redirects to: as a push in
//! RESP3, as a message of the channel `__redis__:invalidate` in RESP2. A client that has
//! disconnected or stopped tracking ignores late invalidations.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use ochre_command::data::PendingEffects;
use ochre_command::keys::each_key;
use ochre_command::spec::{Flags, KeyFlags};
use ochre_keyspace::db::Key;
use ochre_keyspace::lock::{Locked, ShardId};
use ochre_keyspace::notify::{Interest, Reader};
use ochre_pubsub::Target;
use ochre_resp::{Protocol, Reply};

use crate::context::Context;
use crate::engine::Engine;
use crate::session::{Session, Tracking};
use crate::state::clients::{FLAG_TRACKING, FLAG_TRACKING_BCAST, FLAG_TRACKING_BROKEN};
use crate::state::mailbox::Message;
use crate::state::registry::Row;
use crate::state::tracking::{Cause, Names};

/// Maximum keys evicted from the tracking tables per command, which bounds its latency.
const TRIM: usize = 100;

/// The channel on which clients of RESP2 get the invalidations that others redirect to them.
const INVALIDATE: &str = "__redis__:invalidate";

/// Memory overhead of one prefix in the session and the registry, without its text.
const PREFIX_BOOKS: usize = 2 * size_of::<Vec<u8>>() + size_of::<(u64, Target)>();

/// Begins or changes a session's tracking.
pub fn start(engine: &Engine, session: &mut Session, mut tracking: Tracking) {
    if session.tracking.is_none() {
        engine.tracking.clients.fetch_add(1, Ordering::Relaxed);
    }
    let target = Target { event_loop: session.info.event_loop, noloop: tracking.noloop };
    for prefix in &tracking.prefixes {
        engine.tracking.prefixes.add(prefix, session.id(), target);
    }
    let sizes = tracking.prefixes.iter().map(|prefix| 2 * prefix.len() + PREFIX_BOOKS);
    tracking.prefix_bytes = sizes.sum();
    show_interest(engine);
    session.info.set_flag(FLAG_TRACKING_BROKEN, false);
    session.info.set_flag(FLAG_TRACKING, true);
    session.info.set_flag(FLAG_TRACKING_BCAST, tracking.bcast);
    session.info.redirect.store(tracking.redirect as i64, Ordering::Relaxed);
    session.tracking = Some(Box::new(tracking));
}

/// Ends a session's tracking. Its stale registrations stay until their keys change, and are
/// ignored.
pub fn stop(engine: &Engine, session: &mut Session) {
    let Some(tracking) = session.tracking.take() else { return };
    engine.tracking.clients.fetch_sub(1, Ordering::Relaxed);
    for prefix in &tracking.prefixes {
        engine.tracking.prefixes.remove(prefix, session.id());
    }
    show_interest(engine);
    session.info.set_flag(FLAG_TRACKING | FLAG_TRACKING_BCAST | FLAG_TRACKING_BROKEN, false);
    session.info.redirect.store(-1, Ordering::Relaxed);
}

/// Updates the flag that makes writers collect changed keys for BCAST clients.
fn show_interest(engine: &Engine) {
    if engine.tracking.prefixes.count() > 0 {
        engine.interest.fetch_or(Interest::PREFIXES, Ordering::Relaxed);
    } else {
        engine.interest.fetch_and(!Interest::PREFIXES, Ordering::Relaxed);
    }
}

/// Registers a tracking session with the keys that its command read. The command's locks are still
/// held.
#[cold]
pub(crate) fn remember(
    engine: &Engine,
    session: &Session,
    locked: &mut Locked<'_>,
    row: &Row,
    args: &[&[u8]],
) {
    if row.spec.flags.contains(Flags::READONLY) {
        let mut keys = Vec::new();
        each_key(&row.spec, args, |at, flags| {
            if !flags.contains(KeyFlags::NOT_KEY) {
                keys.push(args[at]);
            }
        });
        remember_keys(engine, session, locked, &keys);
    }
}

/// Registers the session with keys that count as read. In Redis 7.0 these are all declared keys of
/// a script that read anything. The keys that it actually read are registered too.
#[cold]
pub(crate) fn remember_keys(
    engine: &Engine,
    session: &Session,
    locked: &mut Locked<'_>,
    keys: &[&[u8]],
) {
    let Some(tracking) = session.tracking.as_ref().filter(|tracking| tracking.registers()) else {
        return;
    };
    let reader = Reader {
        event_loop: session.info.event_loop,
        client: session.id(),
        noloop: tracking.noloop,
    };
    for key in keys {
        let (new, _) = locked.shard_mut(Key::new(key).hash).track(key, reader);
        engine.tracking.keys.fetch_add(i64::from(new), Ordering::Relaxed);
    }
}

/// Clears CLIENT CACHING after a command or transaction.
#[cold]
pub(crate) fn after_command(cx: &mut Context<'_>, row: &Row) {
    if let Some(tracking) = &mut cx.session.tracking
        && tracking.caching.is_some()
        && cx.session.multi.is_none()
        && row.full_name != "client|caching"
    {
        tracking.caching = None;
    }
}

/// Evicts up to `left` keys from the tracking tables, until they hold at most `max`. The caller
/// holds no lock.
pub fn trim(engine: &Engine, max: u64, mut left: usize) {
    let max = i64::try_from(max).unwrap_or(i64::MAX);
    let mut empty = 0;
    while left > 0
        && empty < engine.shards.count()
        && engine.tracking.keys.load(Ordering::Relaxed) > max
    {
        let at = engine.tracking.cursor.fetch_add(1, Ordering::Relaxed) % engine.shards.count();
        let found = engine.shards.visit(at as ShardId, |shard| {
            let name = shard.any_tracked()?;
            let readers = shard.take_readers(&name);
            invalidate(engine, &name, &readers, 0);
            Some(())
        });
        match found {
            Some(()) => (left, empty) = (left - 1, 0),
            None => empty += 1,
        }
    }
}

/// Trims full tables before a tracking session's command. The invalidations precede the reply, as
/// in Redis and Valkey.
#[cold]
pub(crate) fn deliver_own(cx: &mut Context<'_>) {
    let max = cx.worker.runtime.settings.tracking_table_max_keys;
    if max > 0 {
        trim(cx.engine, max, TRIM);
    }
    let Some(tracking) = &cx.session.tracking else { return };
    if tracking.redirect != 0 {
        return;
    }
    let own = cx.engine.mailboxes[usize::from(cx.worker.index)].take_invalidations(cx.session.id());
    for (names, _) in own {
        write_invalidation(cx.session, &names, false, cx.out.buffer());
    }
}

/// Writes an invalidation if the client can receive it. `redirected` means that it is on behalf of
/// another client.
pub fn write_invalidation(session: &Session, names: &Names, redirected: bool, out: &mut Vec<u8>) {
    let mut reply = Reply::new(out, session.protocol);
    if session.protocol == Protocol::Resp3 {
        reply.push(2);
        reply.bulk("invalidate");
    } else if redirected && session.subscriptions.is_some() {
        reply.array(3);
        reply.bulk("message");
        reply.bulk(INVALIDATE);
    } else {
        return;
    }
    match names {
        None => reply.null_array(),
        Some(names) => {
            reply.array(names.len());
            names.iter().for_each(|name| reply.bulk(name));
        }
    }
}

/// Sends the invalidations for a command's changes, before its locks are released.
#[cold]
pub(crate) fn send(engine: &Engine, work: &mut PendingEffects) {
    for (name, readers) in work.stale.drain(..) {
        invalidate(engine, &name, &readers, work.writer);
    }
    if !work.changed_keys.is_empty() {
        broadcast(engine, &work.changed_keys, work.writer);
        work.changed_keys.clear();
    }
}

/// Sends an invalidation to the readers just removed from a key's tracking entry.
pub(crate) fn invalidate(engine: &Engine, name: &[u8], readers: &[Reader], writer: u64) {
    engine.tracking.keys.fetch_sub(1, Ordering::Relaxed);
    let targets: Vec<(u16, u64)> = readers
        .iter()
        .filter(|reader| !(reader.noloop && reader.client == writer))
        .map(|reader| (reader.event_loop, reader.client))
        .collect();
    post(engine, targets, &Some(Arc::new([name.into()])), Cause::Read);
}

/// Sends invalidations to the BCAST clients whose prefixes match.
pub(crate) fn broadcast(engine: &Engine, keys: &[Vec<u8>], writer: u64) {
    engine.tracking.prefixes.each_match(keys, writer, |names, targets| {
        let names: Arc<[Box<[u8]>]> = names.iter().map(|name| Box::from(*name)).collect();
        post(engine, targets.to_vec(), &Some(names), Cause::Prefix);
    });
}

/// Invalidates every tracking client's cache. The caller holds all locks.
pub(crate) fn invalidate_all(engine: &Engine, locked: &mut Locked<'_>) {
    let known = engine.tracking.keys.load(Ordering::Relaxed) > 0;
    if !known && engine.tracking.clients.load(Ordering::Relaxed) == 0 {
        return;
    }
    // This also drops the registrations of clients that no longer track.
    locked.each_mut().for_each(|shard| shard.forget_readers());
    engine.tracking.keys.store(0, Ordering::Relaxed);
    let all = engine.clients.all();
    let tracking = all.iter().filter(|info| info.has_flag(FLAG_TRACKING));
    let targets = tracking.map(|info| (info.event_loop, info.id)).collect();
    post(engine, targets, &None, Cause::Flush);
}

fn post(engine: &Engine, mut targets: Vec<(u16, u64)>, names: &Names, cause: Cause) {
    targets.sort_unstable();
    for part in targets.chunk_by(|a, b| a.0 == b.0) {
        let clients = part.iter().map(|(_, client)| *client).collect();
        let names = names.clone();
        engine.send_to(part[0].0, Message::Invalidate { clients, names, cause });
    }
}
