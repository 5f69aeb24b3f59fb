//! Decides whether a command runs on this node or is redirected.
//!
//! The gate routes after the permission check and before the memory check, so that a command for
//! another node is neither counted as refused for lack of memory nor queued. The rules, in order:
//!
//! 1. Without keys a command runs here. All keys must be of one slot (`CROSSSLOT`); with
//!    `cluster-allow-cross-slot yes`, of slots that one node owns, except for commands that may
//!    wait for keys.
//! 2. The slot must have an owner and the cluster must be up (`CLUSTERDOWN`).
//! 3. If the slot is migrating key by key, the command runs if all its keys are here. The reply is
//!    `ASK` if none is here, and `TRYAGAIN` if only some are.
//! 4. A slot that this node is receiving is served to clients that sent ASKING.
//! 5. A replica serves reads of its primary's slots to clients that sent READONLY.
//! 6. Everything else is `MOVED`.
//!
//! For a migrating or importing slot, key existence is checked before the command takes its locks.
//! MIGRATE deletes a key and then makes all waiting commands pass the gate again, under the same
//! lock: so none of them misses it.
//!
//! Source: cluster specification at redis.io; texts and order of redis-server 7.0.15 and valkey-server 9.1.

use std::sync::Arc;

use ochre_base::num::parse_i64;
use ochre_base::slot::slot_of;
use ochre_cluster::{Handle, View};
use ochre_command::keys::{each_key, patterns};
use ochre_command::spec::{Flags, Group, KeyFlags, Special};
use ochre_command::{Key, ReplyError};
use ochre_config::Compat;
use ochre_keyspace::shard::DbIndex;
use ochre_pubsub::Kind;
use smallvec::SmallVec;

use super::client_of;
use crate::actions::pubsub;
use crate::actions::transaction::Condition;
use crate::context::Context;
use crate::engine::Engine;
use crate::request::gate::{self, Stop, declares_writes};
use crate::session::Session;
use crate::state::clients::FLAG_READONLY;
use crate::state::registry::Row;
use crate::state::wait;
use crate::worker::Worker;

const CROSS_SLOT: ReplyError =
    ReplyError::fixed("CROSSSLOT Keys in request don't hash to the same slot");
const NOT_SERVED: ReplyError = ReplyError::fixed("CLUSTERDOWN Hash slot not served");
const DOWN: ReplyError = ReplyError::fixed("CLUSTERDOWN The cluster is down");
const READS_ONLY: ReplyError =
    ReplyError::fixed("CLUSTERDOWN The cluster is down and only accepts read commands");
const TRY_AGAIN: ReplyError =
    ReplyError::fixed("TRYAGAIN Multiple keys request during rehashing of slot");
const NOT_SETTLED: ReplyError = ReplyError::fixed(
    "TRYAGAIN The slot is moving between two groups, and its owner is not known yet",
);
pub(crate) const NOT_LOCAL: ReplyError =
    ReplyError::fixed("ERR Script attempted to access a non local key in a cluster node");
const SCRIPT_WHILE_DOWN: ReplyError =
    ReplyError::fixed("ERR Script attempted to access a key while the cluster is down");
const SCRIPT_WRITES_WHILE_DOWN: ReplyError = ReplyError::fixed(
    "ERR Script attempted to execute a write command while the cluster is down and readonly",
);

const BY_ELSEWHERE: ReplyError = ReplyError::fixed(
    "ERR BY option of SORT denied in Cluster mode when keys formed by the pattern may be in different slots.",
);
const GET_ELSEWHERE: ReplyError = ReplyError::fixed(
    "ERR GET option of SORT denied in Cluster mode when keys formed by the pattern may be in different slots.",
);

/// Keys that decide where a command runs, all of one slot.
struct Keys<'a> {
    slot: u16,
    /// Each key with its database: a transaction may contain SELECT.
    names: SmallVec<(DbIndex, &'a [u8]), 4>,
    /// A command writes one of the keys into another database.
    changes_database: bool,
    /// The names are keys, and not only routed like them.
    are_keys: bool,
    /// The names are shard channels.
    are_channels: bool,
}

impl<'a> Keys<'a> {
    /// One ordinary key.
    fn one(db: DbIndex, name: &'a [u8]) -> Self {
        let (slot, names) = (slot_of(name), SmallVec::from([(db, name)]));
        Self { slot, names, changes_database: false, are_keys: true, are_channels: false }
    }

    /// Adds one key to those of its slot.
    fn add_to(self, found: &mut Slots<'a>) {
        let Some(keys) = found.iter_mut().find(|keys| keys.slot == self.slot) else {
            return found.push(self);
        };
        keys.changes_database |= self.changes_database;
        // Only "one key or several" matters, so other repetitions may stay.
        if keys.names[0] != self.names[0] {
            keys.names.push(self.names[0]);
        }
    }
}

/// The keys of a command or transaction, grouped by slot.
type Slots<'a> = SmallVec<Keys<'a>, 1>;

/// Adds a command's keys; an error if SORT would read keys of other slots.
fn collect<'a>(
    row: &Row,
    args: &[&'a [u8]],
    db: DbIndex,
    found: &mut Slots<'a>,
) -> Result<(), ReplyError> {
    let changes_database = changes_database(row, args, db);
    each_key(&row.spec, args, |at, flags| {
        if flags.contains(KeyFlags::PATTERN) {
            return;
        }

        let are_keys = !flags.contains(KeyFlags::NOT_KEY);
        let are_channels = !are_keys && row.spec.flags.contains(Flags::PUBSUB);
        Keys { changes_database, are_keys, are_channels, ..Keys::one(db, args[at]) }.add_to(found);
    });

    refused_pattern(row, args).map_or(Ok(()), Err)
}

/// The error for a SORT pattern whose keys may be in another slot than the sorted key.
fn refused_pattern(row: &Row, args: &[&[u8]]) -> Option<ReplyError> {
    // `#` means the element itself.
    let leaves = |pattern: &[u8]| pattern != b"#" && !stays_in(slot_of(args[1]), pattern);
    let (option, _) = patterns(&row.spec, args).into_iter().find(|(_, pattern)| leaves(pattern))?;
    Some(if option == "BY" { BY_ELSEWHERE } else { GET_ELSEWHERE })
}

/// Whether a SORT pattern expands only to keys in `slot`. Its hash tag must end before the `*`.
fn stays_in(slot: u16, pattern: &[u8]) -> bool {
    let fixed = pattern.split(|byte| *byte == b'*').next().unwrap_or_default();
    let tag = fixed.iter().position(|byte| *byte == b'{').map(|open| &fixed[open + 1..]);
    let length = tag.and_then(|tag| tag.iter().position(|byte| *byte == b'}'));
    let is_fixed = fixed.len() == pattern.len() || length.is_some_and(|length| length > 0);
    is_fixed && slot_of(pattern) == slot
}

/// Whether this node owns a key's slot, and no other rule can apply to it.
// HOT PATH: no allocation and no write to shared memory.
#[inline]
fn is_served(worker: &mut Worker, handle: &Handle, key: &[u8]) -> bool {
    let has_lease = handle.has_lease(worker.now.mono_ms());
    let view = worker.cluster_view(handle);
    let slot = slot_of(key);
    has_lease
        && view.is_ok
        && view.migrating.is_empty()
        && view.is_mine(slot)
        && !worker.is_barred_from(slot)
}

/// Returns the redirect or error for a command that cannot run on this node. Requires cluster mode.
pub(crate) fn refusal(cx: &mut Context<'_>, row: &Row, args: &[&[u8]]) -> Option<Stop> {
    let handle = cx.engine.cluster.handle()?;
    if row.spec.flags.contains(Flags::ASKING) {
        // MIGRATE deletes the key when it has the reply.
        cx.session.must_sync = true;
    }

    if row.one_key && row.spec.group != Group::Generic && is_served(cx.worker, handle, args[1]) {
        return None;
    }
    if let Some(text) = refused_in_cluster(cx, row, args) {
        return Some(ReplyError::fixed(text).into());
    }

    let is_exec = row.spec.special == Special::Exec;
    // The lease is read first, because a renewed one does not hold for an older view.
    let has_lease = handle.has_lease(cx.worker.now.mono_ms());
    // Commands on the whole keyspace need the map too, to skip other nodes' keys.
    let view = Arc::clone(cx.worker.cluster_view(handle));
    if !is_exec && row.spec.keys.is_empty() {
        return None;
    }

    let mut slots = Slots::new();
    let mut db = cx.session.db;
    let collected = match (is_exec, &cx.session.multi) {
        (true, Some(multi)) => multi.queue.iter().try_for_each(|queued| {
            let args = queued.args();
            let row = cx.engine.registry.row(queued.row);
            if row.spec.special == Special::Select {
                let index = parse_i64(args[1]).and_then(|index| DbIndex::try_from(index).ok());
                db = index.filter(|index| *index < cx.worker.runtime.databases).unwrap_or(db);
            }
            collect(row, &args, db, &mut slots)
        }),
        _ => collect(row, args, db, &mut slots),
    };
    if let Err(error) = collected {
        return Some(error.into());
    }
    if is_exec && cx.session.multi.is_some() {
        for condition in Condition::parse_all(args).unwrap_or_default() {
            Keys::one(cx.session.db, condition.key).add_to(&mut slots);
        }
    }

    let is_only = slots.len() == 1;
    let owner = |keys: &Keys<'_>| view.owners[usize::from(keys.slot)];
    // A client that waits for keys could write to a slot that has begun to move.
    let may_cross = || {
        cx.worker.runtime.settings.cluster.allow_cross_slot
            && !row.spec.flags.contains(Flags::BLOCKING)
            && slots.windows(2).all(|pair| owner(&pair[0]) == owner(&pair[1]))
    };
    if slots.len() > 1 && !may_cross() {
        return Some(CROSS_SLOT.into());
    }

    slots.iter().find_map(|keys| decide(cx, row, args, &view, has_lease, keys, is_only).err())
}

/// Whether this server is still a replica although the slot map lists it as a primary.
pub(crate) fn awaits_role(cx: &mut Context<'_>) -> bool {
    let Some(handle) = cx.engine.cluster.handle() else { return false };
    !cx.worker.cluster_view(handle).me().is_replica
}

/// The error text for a command that is unavailable in cluster mode.
fn refused_in_cluster(cx: &Context<'_>, row: &Row, args: &[&[u8]]) -> Option<&'static str> {
    let error = row.spec.cluster_error?;
    let has_one_database =
        cx.worker.runtime.databases == 1 && cx.worker.runtime.settings.compat != Compat::Valkey9;
    let is_refused = if row.spec.special == Special::Select {
        has_one_database && args[1] != b"0"
    } else if row.spec.databases.may_cross() {
        has_one_database
    } else {
        true
    };
    is_refused.then_some(error)
}

/// Routes a command by its keys in one slot. `is_only` means that it has no keys in other slots.
fn decide(
    cx: &Context<'_>,
    row: &Row,
    args: &[&[u8]],
    view: &View,
    has_lease: bool,
    keys: &Keys<'_>,
    is_only: bool,
) -> Result<(), Stop> {
    let slot = keys.slot;
    let settings = &cx.worker.runtime.settings.cluster;
    let writes = || declares_writes(cx, row, args);

    // The source of an atomic migration writes to slots that this node does not own yet.
    if let Some(import) = cx.session.import.as_ref().filter(|it| it.has(slot) && !it.is_over()) {
        // In a later term, the group may have got these slots by another move.
        let term = cx.worker.leader_term().map(|leader_term| leader_term.term);
        let is_current = import.parties.get().is_none_or(|it| Some(it.own.term) == term);
        return if is_current { Ok(()) } else { Err(NOT_SETTLED.into()) };
    }

    if view.owner(slot).is_none() {
        return Err(NOT_SERVED.into());
    }

    if !view.is_ok || !has_lease {
        let is_served = if keys.are_channels {
            settings.shard_channels_when_down
        } else {
            settings.reads_when_down
        };
        if !is_served || view.is_recovering {
            return Err(DOWN.into());
        }
        if !keys.are_channels && writes() {
            return Err(READS_ONLY.into());
        }
    }

    if keys.are_keys && view.is_mine(slot) && cx.worker.is_barred_from(slot) {
        // A running migration wakes the client when it ends.
        let is_moving = cx.engine.migrations.pauses_any();
        return Err(if is_moving { Stop::Wait(&wait::MIGRATION) } else { NOT_SETTLED.into() });
    }

    let may_read = keys.are_channels || (cx.session.info.has_flag(FLAG_READONLY) && !writes());
    let may_serve = !view.me().is_replica || may_read;
    let is_importing = may_serve && view.importing.contains_key(&slot);
    let is_migrating = may_serve && view.migrating.contains_key(&slot);
    if row.spec.special == Special::Migrate && (is_importing || is_migrating) {
        return Ok(());
    }
    // A manager moves one database after the other, and would miss a key that changes databases.
    if (is_importing || is_migrating) && keys.changes_database {
        return Err(TRY_AGAIN.into());
    }

    // Whether the keys of a queued command exist is checked at EXEC.
    let is_queueing = cx.session.multi.is_some() && row.spec.special != Special::Exec;
    if view.is_mine(slot) || (view.is_my_primarys(slot) && may_read) {
        if !is_migrating || !keys.are_keys || is_queueing {
            return Ok(());
        }
        return match missing(cx, &keys.names)? {
            0 => Ok(()),
            // The target of the slot has no keys of other slots.
            count if count < keys.names.len() || !is_only => Err(TRY_AGAIN.into()),
            _ => {
                gate::before_ask(cx, row, args)?;
                let ask = view.ask(slot, client_of(&cx.session.info));
                Err(ask.map_or(NOT_SERVED, ReplyError::new).into())
            }
        };
    }

    if is_importing && (cx.session.asking || row.spec.flags.contains(Flags::ASKING)) {
        let is_whole = is_queueing || keys.names.len() < 2 || missing(cx, &keys.names)? == 0;
        return if is_whole { Ok(()) } else { Err(TRY_AGAIN.into()) };
    }

    Err(moved(view, slot, cx.session).into())
}

/// The `MOVED` error that sends a client to the owner of a slot.
fn moved(view: &View, slot: u16, session: &Session) -> ReplyError {
    view.moved(slot, client_of(&session.info)).map_or(NOT_SERVED, ReplyError::new)
}

/// Whether a command writes a key into another database than `db`.
fn changes_database(row: &Row, args: &[&[u8]], db: DbIndex) -> bool {
    let databases = row.spec.databases;
    databases.may_cross()
        && databases.positions(args).any(|at| parse_i64(args[at]) != Some(db.into()))
}

/// Counts the keys that are absent or expired. If one of the keys is in use, the command is retried
/// later.
fn missing(cx: &Context<'_>, names: &[(DbIndex, &[u8])]) -> Result<usize, Stop> {
    let keys: SmallVec<Key<'_>, 4> = names.iter().map(|(_, name)| Key::new(name)).collect();
    let locked = cx.worker.runner.lock_keys(&keys).map_err(Stop::Retry)?;
    let mut missing = 0;
    for (&(index, _), &key) in names.iter().zip(&keys) {
        let db = locked.db(index, key);
        let exists = db.find(key).is_some_and(|at| db.entry(at).is_live(cx.worker.now.unix_ms));
        if !exists {
            missing += 1;
        }
    }
    Ok(missing)
}

/// The error for a blocked client whose keys have moved; `None` if it can keep waiting.
pub fn refusal_of_wait(
    engine: &Engine,
    worker: &mut Worker,
    session: &Session,
) -> Option<ReplyError> {
    let view = worker.cluster_view(engine.cluster.handle()?);
    let blocked = session.blocked()?;
    let slot = slot_of(blocked.first_key()?);
    if view.owner(slot).is_none() {
        return Some(NOT_SERVED);
    }
    if !view.is_ok {
        return Some(DOWN);
    }
    let writes = engine.registry.row(blocked.row).spec.flags.contains(Flags::WRITE);
    let reads = !writes && session.info.has_flag(FLAG_READONLY) && view.is_my_primarys(slot);
    let imports = view.importing.contains_key(&slot) && !view.me().is_replica;
    let stays = view.is_mine(slot) || imports || reads;
    if stays {
        return None;
    }
    Some(moved(view, slot, session))
}

/// The redirection for a blocked client whose key is missing; `None` unless its slot has moved, or
/// moves key by key. The keys of a lost slot may be deleted before [`refusal_of_wait`] runs.
pub(crate) fn redirection_of_waiter(engine: &Engine, client: u64, key: &[u8]) -> Option<String> {
    let view = engine.cluster.handle()?.view();
    let info = engine.clients.by_id(client)?;
    let slot = slot_of(key);

    if view.elsewhere.contains(slot) {
        view.moved(slot, client_of(&info))
    } else {
        view.ask(slot, client_of(&info))
    }
}

/// Unsubscribes a client from shard channels that moved away, and notifies it. Returns false if
/// there are none.
pub fn end_subscriptions(cx: &mut Context<'_>) -> bool {
    let Some(handle) = cx.engine.cluster.handle() else { return false };
    let view = cx.worker.cluster_view(handle);
    let held = cx.session.subscriptions.as_ref();
    let mut names = held.map(|held| held.names(Kind::Shard)).unwrap_or_default();
    names.retain(|name| !view.is_mine(slot_of(name)) && !view.is_my_primarys(slot_of(name)));
    if !names.is_empty() {
        pubsub::drain(cx, Kind::Shard, &names);
    }
    for name in &names {
        let count = pubsub::unsubscribe(cx.engine, cx.session, Kind::Shard, name);
        let mut reply = cx.reply();
        reply.push(3);
        reply.bulk("sunsubscribe");
        reply.bulk(name);
        reply.integer(count as i64);
    }
    !names.is_empty()
}

/// Returns the error for a script's command that cannot run on this node. The declared keys route
/// the script; its commands may access other slots only if this node serves them.
pub(crate) fn refusal_in_script(
    cx: &mut Context<'_>,
    row: &Row,
    args: &[&[u8]],
) -> Option<ReplyError> {
    let handle = cx.engine.cluster.handle()?;
    // Use the view from the script's start: a newer one could stop the script halfway.
    let view = Arc::clone(cx.worker.cluster_view.get_or_insert_with(|| handle.view()));

    let mut is_local = true;
    let mut first = None;
    each_key(&row.spec, args, |at, flags| {
        if flags.contains(KeyFlags::PATTERN) {
            return;
        }
        let slot = slot_of(args[at]);
        first.get_or_insert(slot);
        let is_here = view.is_mine(slot)
            || view.is_my_primarys(slot)
            || view.importing.contains_key(&slot) && cx.session.asking;
        is_local &= is_here && !cx.worker.is_barred_from(slot);
    });
    let slot = first?;

    // A script without declared keys has passed the gate whatever the cluster's state is.
    if !view.is_ok || !handle.has_lease(cx.worker.now.mono_ms()) {
        if !cx.worker.runtime.settings.cluster.reads_when_down {
            return Some(SCRIPT_WHILE_DOWN);
        }
        if row.spec.flags.contains(Flags::WRITE) {
            return Some(SCRIPT_WRITES_WHILE_DOWN);
        }
    }

    if !is_local {
        return Some(NOT_LOCAL);
    }
    if let Some(error) = refused_pattern(row, args) {
        return Some(error);
    }

    // A replica sends writers to its primary, as it does outside of scripts.
    let is_away = row.spec.flags.contains(Flags::WRITE) && view.me().is_replica;
    is_away.then(|| moved(&view, slot, cx.session))
}

/// Clears ASKING after a command, except inside a transaction.
#[cold]
pub(crate) fn end_asking(cx: &mut Context<'_>, row: &Row) {
    if row.spec.special != Special::Asking && cx.session.multi.is_none() {
        cx.session.asking = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected results match valkey-server 9.1 and redis-server 8.0.
    #[test]
    fn patterns_stay_in_a_slot_by_their_hash_tag() {
        let slot = slot_of(b"{l}");
        for pattern in ["{l}w", "{l}w_*", "w_{l}*", "{l}*->f"] {
            assert!(stays_in(slot, pattern.as_bytes()), "{pattern}");
        }
        for pattern in ["w", "w_*", "w_*{l}", "{l*}", "{}*", "{other}*", "*"] {
            assert!(!stays_in(slot, pattern.as_bytes()), "{pattern}");
        }
    }
}
