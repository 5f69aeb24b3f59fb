//! Delivery of published messages and keyspace notifications.
//!
//! A message is encoded once, as RESP2; delivery changes the type byte for RESP3 clients. Each
//! event loop gets one mailbox message with its recipients. Sending holds the registry's lock, so
//! all subscribers of a channel see the same order. Mailboxes are read between commands, so a
//! client that publishes to itself gets its reply first.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use ochre_config::special::EventClasses;
use ochre_keyspace::notify::{Class, Interest, Listener, Reader};
use ochre_keyspace::shard::DbIndex;
use ochre_pubsub::{Kind, Subscriber, Subscribers};
use ochre_resp::{Protocol, Reply};

use crate::engine::Engine;
use crate::session::Session;
use crate::state::clients::FLAG_PUBSUB;
use crate::state::mailbox::Message;

/// Bit of notify-keyspace-events: publish on `__keyspace@<db>__:<key>`.
const KEYSPACE: u32 = 1;
/// Bit of notify-keyspace-events: publish on `__keyevent@<db>__:<event>`.
const KEYEVENT: u32 = 1 << 1;

/// Memory overhead of one subscription in the session and the registry, without its name.
const NODE_BYTES: usize = 64;

/// Adds a subscription. Returns the count for the confirmation.
pub fn subscribe(engine: &Engine, session: &mut Session, kind: Kind, name: &[u8]) -> usize {
    let subscriber = subscriber(session);
    let held = session.subscriptions.get_or_insert_default();
    if held.names[kind as usize].insert(name.into()) {
        held.bytes += name.len() + NODE_BYTES;
        engine.channels.subscribe(kind, name, subscriber);
    }
    show(engine, session);
    count(session, kind)
}

/// Removes a subscription. Returns the count for the confirmation.
pub fn unsubscribe(engine: &Engine, session: &mut Session, kind: Kind, name: &[u8]) -> usize {
    let subscriber = subscriber(session);
    if let Some(held) = &mut session.subscriptions
        && held.names[kind as usize].remove(name)
    {
        held.bytes -= name.len() + NODE_BYTES;
        engine.channels.unsubscribe(kind, name, subscriber);
        show(engine, session);
    }
    count(session, kind)
}

/// Ends all subscriptions of a session that ends or is reset.
pub fn unsubscribe_all(engine: &Engine, session: &mut Session) {
    for kind in [Kind::Channel, Kind::Pattern, Kind::Shard] {
        for name in session.subscriptions.as_ref().map(|s| s.names(kind)).unwrap_or_default() {
            unsubscribe(engine, session, kind, &name);
        }
    }
}

fn subscriber(session: &Session) -> Subscriber {
    Subscriber { event_loop: session.info.event_loop, client: session.id() }
}

/// The count in a confirmation: channels plus patterns, or shard channels alone.
pub(crate) fn count(session: &Session, kind: Kind) -> usize {
    let Some(held) = &session.subscriptions else { return 0 };
    match kind {
        Kind::Shard => held.count(kind),
        Kind::Channel | Kind::Pattern => held.count(Kind::Channel) + held.count(Kind::Pattern),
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

/// Publishes on a channel. Returns the number of receivers.
pub fn publish(engine: &Engine, channel: &[u8], payload: &[u8]) -> usize {
    engine.channels.publish(channel, |pattern, subscribers| {
        let bytes = match pattern {
            None => encode(&[b"message", channel, payload]),
            Some(pattern) => encode(&[b"pmessage", pattern, channel, payload]),
        };
        post(engine, subscribers, &bytes);
    })
}

/// Publishes on a shard channel. Returns the number of receivers.
pub fn publish_shard(engine: &Engine, channel: &[u8], payload: &[u8]) -> usize {
    engine.channels.publish_shard(channel, |subscribers| {
        post(engine, subscribers, &encode(&[b"smessage", channel, payload]));
    })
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

fn post(engine: &Engine, subscribers: &Subscribers, bytes: &Arc<[u8]>) {
    let mut rest = subscribers.iter().peekable();
    while let Some(first) = rest.next() {
        let mut clients = vec![first.client];
        while let Some(next) = rest.next_if(|next| next.event_loop == first.event_loop) {
            clients.push(next.client);
        }
        let bytes = Arc::clone(bytes);
        engine.send_to(first.event_loop, Message::Push { clients, bytes });
    }
}

/// A length-prefixed name, which may contain any byte.
fn sized(name: &[u8]) -> Vec<u8> {
    [format!("{}:", name.len()).as_bytes(), name].concat()
}

impl Listener for Engine {
    fn interest(&self) -> Interest {
        Interest(self.interest.load(Ordering::Relaxed))
    }

    fn flushed_all(&self) {
        // A running snapshot would save obsolete data.
        self.saves.cancel_background();
        if !self.loading.is_on() && !self.runtime().0.settings.save_points.is_empty() {
            self.saves.change(|state| state.scheduled = true);
        }
    }

    fn report(&self, text: &str) {
        self.host.log(text);
    }

    fn is_importing(&self, name: &[u8]) -> bool {
        self.cluster.imports_key(name)
    }

    fn skips_checksums(&self) -> bool {
        self.skips_checksums.load(Ordering::Relaxed)
    }

    fn event(&self, _class: Class, event: &'static str, db: DbIndex, key: &[u8]) {
        let interest = self.interest().0;
        if interest & KEYSPACE != 0 {
            let mut channel = format!("__keyspace@{db}__:").into_bytes();
            channel.extend_from_slice(key);
            publish(self, &channel, event.as_bytes());
        }
        if interest & KEYEVENT != 0 {
            publish(self, format!("__keyevent@{db}__:{event}").as_bytes(), key);
        }
    }

    fn parts(&self, event: &'static str, db: DbIndex, key: &[u8], parts: &[&[u8]]) {
        let interest = self.interest().0;
        let has = |class: EventClasses| interest & class.0 != 0;
        let list = parts.iter().map(|part| sized(part)).collect::<Vec<_>>().join(&b',');
        // A `|` in the event name would be confused with the separator.
        let is_plain = !event.contains('|');
        if has(EventClasses::SUBKEYSPACE) && is_plain {
            let channel = [format!("__subkeyspace@{db}__:").as_bytes(), key].concat();
            publish(self, &channel, &[event.as_bytes(), b"|", &list].concat());
        }
        if has(EventClasses::SUBKEYEVENT) {
            let channel = format!("__subkeyevent@{db}__:{event}");
            publish(self, channel.as_bytes(), &[&sized(key)[..], b"|", &list].concat());
        }
        // A newline separates the key from the subkey.
        if has(EventClasses::SUBKEYSPACEITEM) && !key.contains(&b'\n') {
            for part in parts {
                let prefix = format!("__subkeyspaceitem@{db}__:");
                let channel = [prefix.as_bytes(), key, b"\n", part].concat();
                publish(self, &channel, event.as_bytes());
            }
        }
        if has(EventClasses::SUBKEYSPACEEVENT) && is_plain {
            let prefix = format!("__subkeyspaceevent@{db}__:{event}|");
            publish(self, &[prefix.as_bytes(), key].concat(), &list);
        }
    }

    fn stale(&self, key: &[u8], readers: &[Reader], writer: u64) {
        crate::actions::tracking::invalidate(self, key, readers, writer);
    }

    fn changed_keys(&self, keys: &[Vec<u8>], writer: u64) {
        crate::actions::tracking::broadcast(self, keys, writer);
    }
}
