//! Delivery of published messages and keyspace notifications.
//!
//! A command collects its messages, and a `Delivery` sends them when it commits. A message is encoded
//! once, as RESP2; delivery changes the type byte for RESP3 clients.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use ochre_base::memory::{Working, occupied};
use ochre_base::num::{I64_TEXT_MAX, format_i64};
use ochre_cluster::output::PubSub;
use ochre_command::pending::Notice;
use ochre_config::special::EventClasses;
use ochre_keyspace::notify::Interest;
use ochre_keyspace::shard::DbIndex;
use ochre_pubsub::{Audience, Kind, Tables};
use ochre_resp::{Protocol, Reply};
use smallvec::SmallVec;

use crate::actions::{group, inbox};
use crate::context::Context;
use crate::engine::Engine;
use crate::session::Session;
use crate::state::clients::FLAG_PUBSUB;
use crate::state::group::leader_term::LeaderTerm;
use crate::state::mailbox::{Push, Pusher};

/// Bit of notify-keyspace-events: publish on `__keyspace@<db>__:<key>`.
const KEYSPACE: u32 = 1;
/// Bit of notify-keyspace-events: publish on `__keyevent@<db>__:<event>`.
const KEYEVENT: u32 = 1 << 1;

/// Memory overhead of one subscription in the session and the registry, without its name.
const NODE_BYTES: usize = 64;

/// Adds a subscription. Returns the count for the confirmation.
pub fn subscribe(engine: &Engine, session: &mut Session, kind: Kind, name: &[u8]) -> usize {
    let subscriber = session.recipient();
    let held = session.subscriptions.get_or_insert_default();
    if held.names[kind as usize].insert(name.into()) {
        held.bytes += occupied(name.len()) + NODE_BYTES;
        engine.channels.subscribe(kind, name, subscriber);
    }
    show(engine, session);
    count(session, kind)
}

/// Removes a subscription. Returns the count for the confirmation.
pub fn unsubscribe(engine: &Engine, session: &mut Session, kind: Kind, name: &[u8]) -> usize {
    let subscriber = session.id();
    if let Some(held) = &mut session.subscriptions
        && held.names[kind as usize].remove(name)
    {
        held.bytes -= occupied(name.len()) + NODE_BYTES;
        engine.channels.unsubscribe(kind, name, subscriber);
        show(engine, session);
    }
    count(session, kind)
}

/// Ends all subscriptions of a session that ends or is reset.
pub fn unsubscribe_all(engine: &Engine, session: &mut Session) {
    // Eviction must not see the copies of the names.
    let _working = Working::begin();
    for kind in [Kind::Channel, Kind::Pattern, Kind::Shard] {
        for name in session.subscriptions.as_ref().map(|s| s.names(kind)).unwrap_or_default() {
            unsubscribe(engine, session, kind, &name);
        }
    }
}

/// The count in a confirmation: channels plus patterns, or shard channels alone.
pub(crate) fn count(session: &Session, kind: Kind) -> usize {
    let Some(held) = &session.subscriptions else { return 0 };
    match kind {
        Kind::Shard => held.count(kind),
        _ => held.count(Kind::Channel) + held.count(Kind::Pattern),
    }
}

/// Publishes the session's subscription counts to other threads.
fn show(engine: &Engine, session: &mut Session) {
    let counts = [Kind::Channel, Kind::Pattern, Kind::Shard]
        .map(|kind| session.subscriptions.as_ref().map_or(0, |held| held.count(kind)));
    for (shown, count) in session.info.subscriptions.iter().zip(counts) {
        shown.store(count as u32, Ordering::Relaxed);
    }
    let listens = counts.iter().any(|count| *count > 0);
    if listens != session.info.has_flag(FLAG_PUBSUB) {
        session.info.set_flag(FLAG_PUBSUB, listens);
        if listens {
            engine.pubsub_clients.fetch_add(1, Ordering::Relaxed);
        } else {
            engine.pubsub_clients.fetch_sub(1, Ordering::Relaxed);
        }
    }
    if session.subscriptions.as_ref().is_some_and(|held| held.is_empty()) {
        session.subscriptions = None;
    }
}

/// Stops new messages on these subscriptions, and writes the queued messages. The caller ends the
/// subscriptions afterwards.
pub(crate) fn drain(cx: &mut Context<'_>, kind: Kind, names: &[impl AsRef<[u8]>]) {
    for name in names {
        cx.engine.channels.unsubscribe(kind, name.as_ref(), cx.session.id());
    }
    inbox::deliver(cx);
}

/// Adds a message to the command's pending pushes. Returns the number of its receivers.
pub(crate) fn publish(cx: &mut Context<'_>, kind: Kind, channel: &[u8], payload: &[u8]) -> usize {
    // The AOF has the stream's messages only for their offsets. They were delivered when they were new.
    if cx.worker.source == crate::worker::Source::File {
        return 0;
    }

    let engine = cx.engine;
    let event_loop = cx.worker.index;
    let pushes = cx.worker.work.pushes();
    let horizon = *pushes.horizon.get_or_insert_with(|| engine.channels.newest());
    let receivers = match horizon {
        0 => 0,
        _ => engine.channels.read(event_loop, |tables| tables.receivers(kind, channel, horizon)),
    };
    // In a cluster, other nodes may have subscribers.
    if receivers > 0 || engine.cluster.is_on() {
        pushes.bytes += size_of::<Notice>() + channel.len() + payload.len();
        let is_sharded = kind == Kind::Shard;
        let channel = channel.into();
        let payload = payload.into();
        pushes.notices.push((horizon, Notice::Published { is_sharded, channel, payload }));
    }
    if kind == Kind::Shard && cx.counts_slots() {
        let bytes = receivers * encode(&[b"smessage", channel, payload]).len();
        cx.session.open_call.get_or_insert_default().used.bytes_out += bytes as u64;
    }
    receivers
}

/// Delivers a message that has come over the cluster bus.
pub fn relay(engine: &Engine, kind: Kind, channel: &[u8], payload: &[u8]) {
    let mut pusher = Pusher::new(&engine.mailboxes);
    engine.channels.read(0, |tables| {
        let mut delivery = Delivery::default();
        delivery.add(tables, u64::MAX, kind, channel, payload);

        let _in_order = engine.channels.lock_delivery();
        delivery.send(engine, &mut pusher, None);
    });
}

/// Publishes a message that no command has sent, such as an event of a sentinel.
pub fn announce(engine: &Engine, channel: &[u8], payload: &[u8]) {
    relay(engine, Kind::Channel, channel, payload);
}

/// A command's Pub/Sub messages, keyspace events and MONITOR lines, matched and encoded.
#[derive(Default)]
pub(crate) struct Delivery<'a> {
    pushes: SmallVec<(Audience<'a>, Push), 2>,
    /// The messages for other cluster nodes, with their channels and payloads.
    for_bus: Vec<(PubSub, &'a [u8], &'a [u8])>,
}

impl<'a> Delivery<'a> {
    pub(crate) fn of(engine: &Engine, tables: &'a Tables, notices: &'a [(u64, Notice)]) -> Self {
        let mut delivery = Self::default();
        for (horizon, notice) in notices {
            delivery.add_notice(engine, tables, *horizon, notice);
        }
        delivery
    }

    fn add_notice(
        &mut self,
        engine: &Engine,
        tables: &'a Tables,
        horizon: u64,
        notice: &'a Notice,
    ) {
        match notice {
            Notice::Event { event, db, key, subkeys } => {
                let publish = |channel: &[u8], payload: &[u8]| {
                    self.add(tables, horizon, Kind::Channel, channel, payload);
                };
                if subkeys.is_empty() {
                    key_event(engine.interest(), event, *db, key, publish);
                } else {
                    subkey_event(engine.interest(), event, *db, key, subkeys, publish);
                }
            }
            Notice::Published { is_sharded, channel, payload } => {
                let (kind, reach) = if *is_sharded {
                    (Kind::Shard, PubSub::Shard)
                } else {
                    (Kind::Channel, PubSub::Everywhere)
                };
                self.add(tables, horizon, kind, channel, payload);
                if engine.cluster.is_on() {
                    self.for_bus.push((reach, channel, payload));
                }
            }
            Notice::Monitor(line) => {
                tables.each_match(Kind::Monitor, b"", horizon, |_, monitors| {
                    self.pushes.push((monitors, Push::Monitor(Arc::clone(line))));
                });
            }
        }
    }

    fn add(
        &mut self,
        tables: &'a Tables,
        horizon: u64,
        kind: Kind,
        channel: &[u8],
        payload: &[u8],
    ) {
        tables.each_match(kind, channel, horizon, |pattern, audience| {
            let message = match (kind, pattern) {
                (Kind::Shard, _) => encode(&[b"smessage", channel, payload]),
                (_, Some(pattern)) => encode(&[b"pmessage", pattern, channel, payload]),
                (_, None) => encode(&[b"message", channel, payload]),
            };
            self.pushes.push((audience, Push::Message(message)));
        });
    }

    /// Whether there are no subscribers.
    pub(crate) fn is_empty(&self) -> bool {
        self.pushes.is_empty() && self.for_bus.is_empty()
    }

    /// Sends all, under the delivery lock. With a `leader_term`, they wait for a majority of the group.
    pub(crate) fn send(
        self,
        engine: &Engine,
        pusher: &mut Pusher<'_>,
        leader_term: Option<&Arc<LeaderTerm>>,
    ) {
        for (audience, push) in self.pushes {
            pusher.push(audience.clients(), &push.held_in(leader_term));
        }
        for (reach, channel, payload) in self.for_bus {
            group::publish(engine, leader_term, reach, channel, payload);
        }
    }
}

fn encode(parts: &[&[u8]]) -> Arc<[u8]> {
    let mut bytes = Vec::with_capacity(parts.iter().map(|part| part.len() + 16).sum());
    let mut reply = Reply::new(&mut bytes, Protocol::Resp2);
    reply.array(parts.len());
    for part in parts {
        reply.bulk(part);
    }
    bytes.into()
}

/// A length-prefixed name, which may contain any byte.
fn sized(name: &[u8]) -> Vec<u8> {
    [format!("{}:", name.len()).as_bytes(), name].concat()
}

/// Calls `publish` with the channel and the message of each enabled notification of an event.
fn key_event(
    Interest(interest): Interest,
    event: &str,
    db: DbIndex,
    key: &[u8],
    mut publish: impl FnMut(&[u8], &[u8]),
) {
    let mut number = [0; I64_TEXT_MAX];
    let db = format_i64(db.into(), &mut number);
    if interest & KEYSPACE != 0 {
        publish(&[b"__keyspace@", db, b"__:", key].concat(), event.as_bytes());
    }
    if interest & KEYEVENT != 0 {
        publish(&[b"__keyevent@", db, b"__:", event.as_bytes()].concat(), key);
    }
}

/// Like [`key_event`], for an event that lists subkeys.
fn subkey_event(
    Interest(interest): Interest,
    event: &str,
    db: DbIndex,
    key: &[u8],
    parts: &[Box<[u8]>],
    mut publish: impl FnMut(&[u8], &[u8]),
) {
    let has = |class: EventClasses| interest & class.0 != 0;
    let list = parts.iter().map(|part| sized(part)).collect::<Vec<_>>().join(&b',');
    // A `|` in the event name would be confused with the separator.
    let is_plain = !event.contains('|');

    if has(EventClasses::SUBKEYSPACE) && is_plain {
        let channel = [format!("__subkeyspace@{db}__:").as_bytes(), key].concat();
        publish(&channel, &[event.as_bytes(), b"|", &list].concat());
    }

    if has(EventClasses::SUBKEYEVENT) {
        let channel = format!("__subkeyevent@{db}__:{event}");
        publish(channel.as_bytes(), &[&sized(key)[..], b"|", &list].concat());
    }

    // A newline separates the key from the subkey.
    if has(EventClasses::SUBKEYSPACEITEM) && !key.contains(&b'\n') {
        for part in parts {
            let prefix = format!("__subkeyspaceitem@{db}__:");
            let channel = [prefix.as_bytes(), key, b"\n", &part[..]].concat();
            publish(&channel, event.as_bytes());
        }
    }

    if has(EventClasses::SUBKEYSPACEEVENT) && is_plain {
        let prefix = format!("__subkeyspaceevent@{db}__:{event}|");
        publish(&[prefix.as_bytes(), key].concat(), &list);
    }
}
