//! Client-side caching (CLIENT TRACKING): records cached keys and sends invalidations.
//!
//! **By key.** A client's reads register it in the table of the key's shard, under the shard's lock
//! (`remember`). A writer takes the registration out under the same lock and posts an invalidation
//! when it commits. The read's reply is already in the client's output, and pushes are
//! written between commands, so that no invalidation overtakes the value it invalidates. The
//! tables together hold at most tracking-table-max-keys keys, and `KEY_BYTES` for each of them.
//! Beyond that, an arbitrary key is invalidated, as if it had changed.
//! An event loop adds its changes to the tables' shared size with its statistics, not for each key.
//!
//! **By prefix** (BCAST). Nothing is registered: every changed key is matched against all prefixes,
//! once per command or transaction, and each client gets the names that match one of its prefixes
//! in one message. It gets only the names of keys that its user may read at that time (`readable`).
//!
//! An invalidation goes to the client itself as a push, or to the one it redirects to: as a push in
//! RESP3, as a message of the channel `__redis__:invalidate` in RESP2. A client that has
//! disconnected or stopped tracking ignores late invalidations.

use std::sync::atomic::Ordering;

use ochre_base::ledger::{self, Response};
use ochre_base::memory::Working;
use ochre_base::recipient::Recipient;
use ochre_command::pending::Pushes;
use ochre_command::spec::Special;
use ochre_keyspace::db::Key;
use ochre_keyspace::lock::{Locked, ShardId};
use ochre_keyspace::notify::Reader;
use ochre_keyspace::shard::DbIndex;
use ochre_pubsub::Target;
use ochre_resp::{Protocol, Reply};

use crate::actions::inbox;
use crate::context::Context;
use crate::engine::Engine;
use crate::session::{Session, Tracking};
use crate::state::clients::{ClientInfo, FLAG_TRACKING, FLAG_TRACKING_BCAST, FLAG_TRACKING_BROKEN};
use crate::state::mailbox::Push;
use crate::state::registry::Row;
use crate::state::tracking::{Cause, NameList, Names, TableSize};
use crate::worker::Worker;

/// Maximum keys evicted from the tracking tables per command, which bounds its latency.
const TRIM: usize = 100;

/// Bytes that the tracking tables may use for each key that `tracking-table-max-keys` allows.
const KEY_BYTES: i64 = 256;
/// Bytes that the tracking tables may always use, however low their key limit is.
const TABLE_BYTES_MIN: i64 = 1 << 20;

/// The channel on which clients of RESP2 get the invalidations that others redirect to them.
const INVALIDATE: &str = "__redis__:invalidate";

/// Memory overhead of one prefix in the session and the registry, without its text.
const PREFIX_BOOKS: usize = 2 * size_of::<Vec<u8>>() + size_of::<(u64, Target)>();

/// Begins or changes a session's tracking.
pub fn start(engine: &Engine, session: &mut Session, mut tracking: Tracking) {
    if session.tracking.is_none() {
        engine.tracking.clients.fetch_add(1, Ordering::Relaxed);
    }
    engine.tracking.has_redirects.fetch_or(tracking.redirect != 0, Ordering::AcqRel);
    let target = Target { recipient: session.recipient(), noloop: tracking.noloop };
    for prefix in &tracking.prefixes {
        engine.tracking.prefixes.add(prefix, target.clone());
    }
    let sizes = tracking.prefixes.iter().map(|prefix| 2 * prefix.len() + PREFIX_BOOKS);
    tracking.prefix_bytes = sizes.sum();
    engine.note_prefixes();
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
    engine.note_prefixes();
    session.info.set_flag(FLAG_TRACKING | FLAG_TRACKING_BCAST | FLAG_TRACKING_BROKEN, false);
    session.info.redirect.store(-1, Ordering::Relaxed);
}

/// Registers a tracking session with keys that it has read. Their locks are still held.
#[cold]
pub(crate) fn remember(
    worker: &mut Worker,
    session: &Session,
    locked: &mut Locked<'_>,
    keys: &[Key<'_>],
) {
    let Some(tracking) = session.tracking.as_ref().filter(|tracking| tracking.registers()) else {
        return;
    };
    for key in keys {
        let reader = Reader { recipient: session.recipient(), noloop: tracking.noloop };
        let (new, added) = locked.shard_mut(key.hash).track(key.name, reader);
        worker.tracked.keys += i64::from(new);
        if added {
            let bytes = usize::from(new) * key.name.len() + size_of::<Reader>();
            worker.tracked.bytes += bytes as i64;
        }
    }
}

/// Clears CLIENT CACHING after a command or transaction.
#[cold]
pub(crate) fn after_command(cx: &mut Context<'_>, row: &Row) {
    if let Some(tracking) = &mut cx.session.tracking
        && tracking.caching.is_some()
        && cx.session.multi.is_none()
        && row.spec.special != Special::ClientCaching
    {
        tracking.caching = None;
    }
}

/// Evicts up to `left` keys from the tracking tables, while they exceed `tracking-table-max-keys` or memory is
/// tight. Evicts any number while they hold too many bytes. Busy shards are skipped.
pub fn trim(engine: &Engine, worker: &mut Worker, mut left: usize) {
    let max = worker.runtime.settings.tracking_table_max_keys;
    let max = i64::try_from(max).ok().filter(|max| *max > 0).unwrap_or(i64::MAX);
    let bytes_max = max.saturating_mul(KEY_BYTES).max(TABLE_BYTES_MIN);
    let spared = if ledger::calls_for(Response::Drop) { ledger::step() as i64 } else { i64::MAX };
    let is_too_large = |size: TableSize, left: usize| {
        (left > 0 && (size.keys > max || size.memory() > spared)) || size.bytes > bytes_max
    };

    let mut empty = 0;
    let mut at = worker.work.rng.next_u64() as usize % engine.shards.count();
    while empty < engine.shards.count() && is_too_large(engine.tracking.size(worker.tracked), left)
    {
        let _working = Working::begin();
        at = (at + 1) % engine.shards.count();
        let found = engine.shards.try_lock_one(at as ShardId, |shard| {
            let name = shard.any_tracked()?;
            let readers = shard.take_readers(&name);
            worker.tracked.remove(&name, &readers);
            invalidate(engine, &name, &readers, 0);
            Some(())
        });
        match found.flatten() {
            Some(()) => {
                left = left.saturating_sub(1);
                empty = 0;
            }
            None => empty += 1,
        }
    }
}

/// Trims full tables before a tracking session's command, as Redis and Valkey do.
#[cold]
pub(crate) fn trim_for_command(cx: &mut Context<'_>, args: &[&[u8]]) {
    if cx.session.tracking.is_some() {
        // More keys must be able to go than the command can add.
        let queued = cx.session.multi.as_ref().map_or(0, |multi| multi.queue.len());
        let is_tight = ledger::calls_for(Response::Drop);
        trim(cx.engine, cx.worker, TRIM + if is_tight { args.len() + queued } else { 0 });
    }
}

/// Writes an invalidation that has arrived for a client, if the client still wants it.
pub(crate) fn receive(
    engine: &Engine,
    session: &mut Session,
    names: &Names,
    cause: Cause,
    out: &mut Vec<u8>,
) {
    if cause == Cause::Redirect {
        return write_invalidation(session, names, true, out);
    }

    let Some(tracking) = &mut session.tracking else { return };
    if !cause.concerns(tracking.bcast) {
        return;
    }

    if tracking.redirect == 0 {
        let access = &session.access;
        if access.unrestricted && access.version == engine.acl.version() {
            write_invalidation(session, names, false, out);
        } else if let Some(names) = readable(engine, &session.info, names, cause) {
            write_invalidation(session, &names, false, out);
        }
        return;
    }

    if engine.clients.receiver(tracking.redirect).is_some() {
        // The redirection began after the invalidation was posted.
        return post(engine, vec![&session.info.recipient], names, cause);
    }

    tracking.broken = true;
    session.info.set_flag(FLAG_TRACKING_BROKEN, true);
    if session.protocol == Protocol::Resp3 {
        let mut reply = Reply::new(out, session.protocol);
        reply.push(2);
        reply.bulk("tracking-redir-broken");
        reply.integer(tracking.redirect as i64);
    }
}

/// The part of an invalidation that a tracking client may see; `None` if no name is left.
fn readable(engine: &Engine, client: &ClientInfo, names: &Names, cause: Cause) -> Option<Names> {
    // Without BCAST, the client has named the key itself.
    let (Some(list), Cause::Prefix) = (names, cause) else { return Some(names.clone()) };

    let user_name = client.user();
    let user = engine.acl.users().find(&user_name).cloned()?;
    if user.is_unrestricted() {
        return Some(names.clone());
    }

    let keys = list.keys.iter().map(|(name, db)| (&**name, *db));
    let allowed = Vec::from_iter(keys.filter(|&(name, db)| user.may_read(name, db.into())));
    (!allowed.is_empty()).then(|| Some(NameList::of(&allowed)))
}

/// Writes an invalidation if the client can receive it. `redirected` means that it is on behalf of
/// another client.
fn write_invalidation(session: &Session, names: &Names, redirected: bool, out: &mut Vec<u8>) {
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
        Some(list) => {
            reply.array(list.names().count());
            for name in list.names() {
                reply.bulk(name);
            }
        }
    }
}

/// Sends the invalidations of a command that commits.
pub(crate) fn send(engine: &Engine, worker: &mut Worker, locked: &mut Locked<'_>, pushes: &Pushes) {
    let writer = worker.work.writer;
    if pushes.flushed {
        invalidate_all(engine, locked);
    }

    for (name, readers) in &pushes.stale {
        worker.tracked.remove(name, readers);
        invalidate(engine, name, readers, writer);
    }
    if !worker.has_event_loop {
        engine.tracking.absorb(&mut worker.tracked);
    }

    // Expired and evicted keys have no writer, so NOLOOP does not hide them.
    for (keys, writer) in [(&pushes.removed_keys, 0), (&pushes.changed_keys, writer)] {
        if !keys.is_empty() {
            broadcast(engine, worker.index, keys, writer);
        }
    }
}

/// Sends an invalidation to the readers just removed from a key's tracking entry.
fn invalidate(engine: &Engine, name: &[u8], readers: &[Reader], writer: u64) {
    let targets: Vec<&Recipient> = readers
        .iter()
        .filter(|reader| !(reader.noloop && reader.recipient.id() == writer))
        .map(|reader| &reader.recipient)
        .collect();
    post(engine, targets, &Some(NameList::of(&[(name, 0)])), Cause::Read);
}

/// Sends invalidations to the BCAST clients whose prefixes match.
fn broadcast(engine: &Engine, event_loop: u16, keys: &[(Vec<u8>, DbIndex)], writer: u64) {
    engine.tracking.prefixes.each_match(event_loop, keys, writer, |names, targets| {
        post(engine, targets.to_vec(), &Some(NameList::of(names)), Cause::Prefix);
    });
}

/// Invalidates every tracking client's cache. The caller holds all locks.
pub(crate) fn invalidate_all(engine: &Engine, locked: &mut Locked<'_>) {
    debug_assert!(locked.holds_all());
    let known = engine.tracking.size(TableSize::default()).keys > 0;
    if !known && engine.tracking.clients.load(Ordering::Relaxed) == 0 {
        return;
    }
    // This also drops the registrations of clients that no longer track.
    let mut change = TableSize::default();
    for shard in locked.each_mut() {
        shard.forget_readers(|name, readers| change.remove(name, readers));
    }
    engine.tracking.absorb(&mut change);

    let all = engine.clients.all();
    let tracking = all.iter().filter(|info| info.has_flag(FLAG_TRACKING));
    let targets = tracking.map(|info| &info.recipient).collect();
    post(engine, targets, &None, Cause::Flush);
}

/// Posts an invalidation to tracking clients, or to the clients that they redirect to.
fn post(engine: &Engine, mut targets: Vec<&Recipient>, names: &Names, cause: Cause) {
    let leader_term = super::group::leader_term_of_commit(engine);
    // `inbox::post` needs the clients in ascending order.
    targets.sort_unstable_by_key(|client| client.id());
    if engine.tracking.has_redirects.load(Ordering::Acquire) {
        targets.retain(|client| {
            let Some(info) = engine.clients.by_id(client.id()) else { return false };
            let redirect = u64::try_from(info.redirect.load(Ordering::Relaxed)).ok();
            let Some(target) = redirect.and_then(|id| engine.clients.receiver(id)) else {
                return true;
            };
            if cause.concerns(info.has_flag(FLAG_TRACKING_BCAST))
                && let Some(names) = readable(engine, &info, names, cause)
            {
                let push = Push::Invalidate(names, Cause::Redirect).held_in(leader_term.as_ref());
                inbox::post(engine, [&target.recipient].into_iter(), &push);
            }
            false
        });
    }
    let push = Push::Invalidate(names.clone(), cause).held_in(leader_term.as_ref());
    inbox::post(engine, targets.into_iter(), &push);
}
