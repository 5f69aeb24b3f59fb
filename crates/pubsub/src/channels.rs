//! The registry of channels, patterns and shard channels.
//!
//! Maps from a name to its subscribers ([`Tables`]), which all event loops read at the same time. A
//! command matches and encodes its messages first. Only if they have an audience does it take the one
//! delivery lock, and put them into mailboxes. So all subscribers see one order, and the messages of
//! two commands never interleave.
//!
//! A command reads the tables until it has delivered. So no message follows an unsubscription.
//!
//! Subscriptions are numbered. A message goes only to those up to its horizon: the newest
//! subscription when its command began to publish.
//!
//! Costs: subscribe and unsubscribe O(log N) with N subscribers of the name; publish
//! O(N + P) with P patterns.

use std::collections::{BTreeMap, HashMap};
use std::hash::BuildHasherDefault;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use ochre_base::glob::{self, Case};
use ochre_base::key_hasher::KeyHasher;
use ochre_base::ledger::{Held, holder};
use ochre_base::lock_waits::{DELIVERY_LOCK, Spinning};
use ochre_base::memory::occupied;
use ochre_base::padded::CachePadded;
use ochre_base::recipient::Recipient;
use ochre_base::sharded_lock::ShardedLock;
use ochre_os::sync::{Mutex, MutexGuard};

/// The kind of subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A subscription to one channel (SUBSCRIBE).
    Channel = 0,
    /// A subscription to a glob pattern (PSUBSCRIBE).
    Pattern = 1,
    /// A subscription to a shard channel, which belongs to a cluster slot (SSUBSCRIBE).
    Shard = 2,
    /// MONITOR, as a subscription to the empty name.
    Monitor = 3,
}

/// The subscribers of one channel or pattern by client ID, each with its subscription's sequence
/// number.
pub type Subscribers = BTreeMap<u64, (Recipient, u64)>;

/// The subscribers of each name, with the memory that the entry excludes from `maxmemory`.
type Table =
    HashMap<Box<[u8]>, (Subscribers, Held<holder::Sessions>), BuildHasherDefault<KeyHasher>>;

/// Bytes of a name's place in the table, and of the first node of its subscribers.
const ENTRY_BYTES: usize = 416;

/// Whether the literal start of a pattern rules a channel out. That is cheaper to see than a match.
#[inline]
fn has_other_prefix(pattern: &[u8], channel: &[u8]) -> bool {
    let literal = pattern.iter().take_while(|byte| !matches!(byte, b'*' | b'?' | b'[' | b'\\'));
    literal.zip(channel).any(|(wanted, byte)| wanted != byte)
}

/// Frees the spare capacity of a table that is mostly empty.
fn shrink(table: &mut Table) {
    if table.len() < table.capacity() / 4 {
        table.shrink_to_fit();
    }
}

/// The registry of channel, pattern and shard channel subscriptions.
#[derive(Debug)]
pub struct Channels {
    /// Name counts per kind, readable without the lock.
    counts: [AtomicUsize; 4],
    /// The sequence number of the latest subscription.
    last_number: AtomicU64,
    tables: ShardedLock<Tables>,
    delivery: CachePadded<Mutex<()>>,
}

/// The subscribers of one name that a message reaches.
#[derive(Debug, Clone, Copy)]
pub struct Audience<'t> {
    subscribers: &'t Subscribers,
    horizon: u64,
}

impl<'t> Audience<'t> {
    /// The clients, in the order of their IDs.
    pub fn clients(self) -> impl Iterator<Item = &'t Recipient> {
        let known = self.subscribers.values().filter(move |(_, number)| *number <= self.horizon);
        known.map(|(subscriber, _)| subscriber)
    }
}

/// The subscriptions of each kind.
#[derive(Debug, Default)]
pub struct Tables([Table; 4]);

impl Tables {
    /// Calls `deliver` with the subscribers of a channel and, for a plain channel, of each matching
    /// pattern. Skips subscriptions with a sequence number above `horizon`.
    pub fn each_match<'t>(
        &'t self,
        kind: Kind,
        channel: &[u8],
        horizon: u64,
        mut deliver: impl FnMut(Option<&[u8]>, Audience<'t>),
    ) {
        let mut visit = |pattern, subscribers| deliver(pattern, Audience { subscribers, horizon });
        if let Some((subscribers, _)) = self.0[kind as usize].get(channel) {
            visit(None, subscribers);
        }
        for (pattern, (subscribers, _)) in &self.0[Kind::Pattern as usize] {
            if kind == Kind::Channel
                && !has_other_prefix(pattern, channel)
                && glob::matches(pattern, channel, Case::Sensitive)
            {
                visit(Some(pattern), subscribers);
            }
        }
    }

    /// Counts the subscriptions that a message would reach, ignoring those with a sequence number
    /// above `horizon`.
    pub fn receivers(&self, kind: Kind, channel: &[u8], horizon: u64) -> usize {
        let mut receivers = 0;
        self.each_match(kind, channel, horizon, |_, audience| {
            receivers += audience.clients().count();
        });
        receivers
    }
}

impl Channels {
    /// An empty registry for so many event loops.
    pub fn new(loops: usize) -> Self {
        Self {
            counts: Default::default(),
            last_number: AtomicU64::new(0),
            tables: ShardedLock::new(Tables::default(), loops),
            delivery: CachePadded::default(),
        }
    }

    /// Subscribes a client to a channel or pattern.
    pub fn subscribe(&self, kind: Kind, name: &[u8], subscriber: Recipient) {
        self.tables.write(|Tables(tables)| {
            let table = &mut tables[kind as usize];
            let number = self.last_number.fetch_add(1, Ordering::AcqRel) + 1;
            match table.get_mut(name) {
                Some((subscribers, _)) => {
                    subscribers.entry(subscriber.id()).or_insert((subscriber, number));
                }
                None => {
                    let size = Held::new(occupied(name.len()) + ENTRY_BYTES);
                    let first = (subscriber.id(), (subscriber, number));
                    table.insert(name.into(), (Subscribers::from([first]), size));
                    self.counts[kind as usize].store(table.len(), Ordering::Release);
                }
            }
        });
    }

    /// Unsubscribes a client from a channel or pattern.
    pub fn unsubscribe(&self, kind: Kind, name: &[u8], client: u64) {
        self.tables.write(|Tables(tables)| {
            let table = &mut tables[kind as usize];
            if let Some((subscribers, _)) = table.get_mut(name) {
                subscribers.remove(&client);
                if subscribers.is_empty() {
                    table.remove(name);
                    shrink(table);
                    self.counts[kind as usize].store(table.len(), Ordering::Release);
                }
            }
        });
    }

    /// Ends all subscriptions of the clients whose IDs are `chosen`. Costs O(all subscriptions).
    pub fn unsubscribe_clients(&self, chosen: impl Fn(u64) -> bool) {
        self.tables.write(|Tables(tables)| {
            for (table, count) in tables.iter_mut().zip(&self.counts) {
                table.retain(|_, (subscribers, _)| {
                    subscribers.retain(|client, _| !chosen(*client));
                    !subscribers.is_empty()
                });
                shrink(table);
                count.store(table.len(), Ordering::Release);
            }
        });
    }

    /// The sequence number of the newest subscription, read without the lock; 0 if there is no
    /// subscriber.
    pub fn newest(&self) -> u64 {
        let is_empty = self.counts.iter().all(|count| count.load(Ordering::Acquire) == 0);
        if is_empty { 0 } else { self.last_number.load(Ordering::Acquire) }
    }

    /// Reads the tables, on behalf of an event loop.
    pub fn read<R>(&self, event_loop: u16, visit: impl FnOnce(&Tables) -> R) -> R {
        self.tables.read(event_loop, visit)
    }

    /// Takes the lock that gives all messages one order. The caller reads the tables.
    pub fn lock_delivery(&self) -> MutexGuard<'_, ()> {
        self.delivery.try_lock().unwrap_or_else(|| {
            // Publishers that take turns here are better off on one event loop, like the clients of a hot key.
            let _waiting = Spinning::on(DELIVERY_LOCK);
            self.delivery.lock()
        })
    }

    /// Number of channels or patterns of this kind that have subscribers.
    pub fn count(&self, kind: Kind) -> usize {
        self.counts[kind as usize].load(Ordering::Relaxed)
    }

    /// Visits each channel or pattern of this kind with its subscribers, under the registry's lock.
    pub fn each(&self, kind: Kind, mut visit: impl FnMut(&[u8], &Subscribers)) {
        self.tables.inspect(|Tables(tables)| {
            for (name, (subscribers, _)) in &tables[kind as usize] {
                visit(name, subscribers);
            }
        });
    }

    /// Number of subscribers to a channel or pattern.
    pub fn subscribers(&self, kind: Kind, name: &[u8]) -> usize {
        self.tables.inspect(|Tables(tables)| {
            tables[kind as usize].get(name).map_or(0, |(subscribers, _)| subscribers.len())
        })
    }

    /// Lists the subscribed channels or patterns of this kind, optionally filtered by `pattern`.
    pub fn names(&self, kind: Kind, pattern: Option<&[u8]>) -> Vec<Box<[u8]>> {
        self.tables.inspect(|Tables(tables)| {
            let matches =
                |name: &[u8]| pattern.is_none_or(|it| glob::matches(it, name, Case::Sensitive));
            tables[kind as usize].keys().filter(|name| matches(name)).cloned().collect()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(event_loop: u16, client: u64) -> Recipient {
        Recipient::new(client, event_loop)
    }

    /// One recorded delivery: the matching pattern, if any, and the client IDs.
    type Heard = (Option<Vec<u8>>, Vec<u64>);

    fn heard(channels: &Channels, channel: &[u8]) -> (usize, Vec<Heard>) {
        let mut heard = Vec::new();
        let horizon = channels.newest();
        let receivers = channels.read(0, |tables| {
            tables.each_match(Kind::Channel, channel, horizon, |pattern, audience| {
                let clients = audience.clients().map(Recipient::id).collect();
                heard.push((pattern.map(<[u8]>::to_vec), clients));
            });
            tables.receivers(Kind::Channel, channel, horizon)
        });
        (receivers, heard)
    }

    #[test]
    fn a_message_reaches_channel_and_pattern_subscribers() {
        let channels = Channels::new(1);
        assert_eq!(heard(&channels, b"news").0, 0);
        channels.subscribe(Kind::Channel, b"news", client(1, 5));
        channels.subscribe(Kind::Channel, b"news", client(0, 7));
        channels.subscribe(Kind::Channel, b"news", client(0, 7));
        channels.subscribe(Kind::Pattern, b"n*", client(1, 5));
        channels.subscribe(Kind::Shard, b"news", client(1, 9));
        let (receivers, all) = heard(&channels, b"news");
        assert_eq!(receivers, 3);
        assert_eq!(all, [(None, vec![5, 7]), (Some(b"n*".to_vec()), vec![5])]);
        assert_eq!(channels.read(0, |it| it.receivers(Kind::Shard, b"news", u64::MAX)), 1);
        assert_eq!(channels.read(0, |it| it.receivers(Kind::Shard, b"nothing", u64::MAX)), 0);
        assert_eq!(
            channels.read(0, |it| it.receivers(Kind::Channel, b"news", 2)),
            2,
            "the first two only"
        );
        channels.unsubscribe(Kind::Channel, b"news", 5);
        channels.unsubscribe(Kind::Channel, b"news", 3);
        assert_eq!(channels.subscribers(Kind::Channel, b"news"), 1);
        channels.unsubscribe(Kind::Channel, b"news", 7);
        assert_eq!(channels.count(Kind::Channel), 0);
        assert_eq!(heard(&channels, b"nothing").0, 1);
        assert_eq!(heard(&channels, b"other").0, 0);
    }

    #[test]
    fn names_are_listed_by_pattern() {
        let channels = Channels::new(1);
        for name in [&b"a1"[..], b"a2", b"b1"] {
            channels.subscribe(Kind::Channel, name, client(0, 1));
        }
        let mut names = channels.names(Kind::Channel, Some(b"a*"));
        names.sort();
        assert_eq!(names, [Box::from(&b"a1"[..]), Box::from(&b"a2"[..])]);
        assert_eq!(channels.names(Kind::Channel, None).len(), 3);
        assert!(channels.names(Kind::Shard, None).is_empty());
    }
}
