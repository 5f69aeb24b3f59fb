//! All connected clients of all loops, by id: for CLIENT LIST, CLIENT KILL and INFO.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU16, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ochre_keyspace::shard::Waiter;

/// All connected clients, by id. Its lock is held for an insertion, a removal or a copy of the list
/// only.
#[derive(Debug, Default)]
pub struct Clients {
    last_id: AtomicU64,
    /// Time of the last warning about an HTTP request, in Unix seconds.
    http_warned_s: AtomicI64,
    by_id: Mutex<BTreeMap<u64, Arc<ClientInfo>>>,
}

impl Clients {
    /// Allocates a unique client id.
    pub fn next_id(&self) -> u64 {
        self.last_id.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Whether another warning about an HTTP request may be logged: one a minute, so that requests cannot fill the disk.
    pub(crate) fn is_time_for_http_warning(&self, now_s: i64) -> bool {
        const EVERY_S: i64 = 60;
        let before = self.http_warned_s.load(Ordering::Relaxed);
        let is_time = now_s - before >= EVERY_S;
        if is_time {
            self.http_warned_s.store(now_s, Ordering::Relaxed);
        }
        is_time
    }

    fn map(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<ClientInfo>>> {
        self.by_id.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a client, unless there are `max` already.
    pub fn add(&self, info: Arc<ClientInfo>, max: usize) -> bool {
        let mut map = self.map();
        if map.len() >= max {
            return false;
        }
        map.insert(info.id, info);
        true
    }

    /// Removes a client that is gone.
    pub fn remove(&self, id: u64) {
        self.map().remove(&id);
    }

    /// Number of clients.
    pub fn len(&self) -> usize {
        self.map().len()
    }

    /// Whether no client is connected.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// A client by its id.
    pub fn by_id(&self, id: u64) -> Option<Arc<ClientInfo>> {
        self.map().get(&id).cloned()
    }

    /// All clients in the order of their ids.
    pub fn all(&self) -> Vec<Arc<ClientInfo>> {
        self.map().values().cloned().collect()
    }
}

/// The part of a client's state that other threads may read.
#[derive(Debug)]
pub struct ClientInfo {
    /// Unique for the life of the process, from 1.
    pub id: u64,
    /// The event loop that owns the client.
    pub event_loop: u16,
    /// Peer's address.
    pub addr: String,
    /// Our address.
    pub laddr: String,
    /// File descriptor, for CLIENT LIST.
    pub fd: i32,
    /// The client uses the Unix socket.
    pub is_unix: bool,
    /// Connection time, in Unix seconds.
    pub created: i64,
    /// Time of the last input, in Unix seconds.
    pub last_seen: AtomicI64,
    /// Selected database.
    pub db: AtomicU16,
    /// Protocol version: 2 or 3.
    pub protocol: AtomicU16,
    /// Queued commands, plus one; 0 outside MULTI.
    pub multi: AtomicU32,
    /// Watched keys.
    pub watching: AtomicU32,
    /// Numbers of subscribed channels, patterns and shard channels.
    pub subscriptions: [AtomicU32; 3],
    /// The client that its invalidations go to; 0: itself; -1: it does not track.
    pub redirect: AtomicI64,
    /// Row id of the last command, plus one.
    pub last_row: AtomicU16,
    /// Bytes in the query buffer.
    pub query_bytes: AtomicU64,
    /// Free capacity of the query buffer.
    pub query_room: AtomicU64,
    /// Bytes of queued commands.
    pub multi_bytes: AtomicU64,
    /// Bytes of pending output.
    pub output_bytes: AtomicU64,
    /// All memory of the client.
    pub memory: AtomicU64,
    /// Bytes received.
    pub net_in: AtomicU64,
    /// Bytes sent.
    pub net_out: AtomicU64,
    /// Commands run.
    pub commands: AtomicU64,
    /// Bits: see the `FLAG_` constants.
    pub flags: AtomicU32,
    /// The client was killed; its event loop will close it.
    pub is_killed: AtomicBool,
    /// The client's name, library and user.
    pub names: Mutex<Names>,
    /// The blocked client's waiter, for CLIENT UNBLOCK to claim.
    pub waiting: Mutex<Option<Arc<Waiter>>>,
}

/// Flag of [`ClientInfo`]: blocked.
pub const FLAG_BLOCKED: u32 = 1;

/// Flag of [`ClientInfo`]: inside MULTI.
pub const FLAG_MULTI: u32 = 1 << 1;

/// Flag of [`ClientInfo`]: MONITOR.
pub const FLAG_MONITOR: u32 = 1 << 2;

/// Flag of [`ClientInfo`]: will be closed after its reply.
pub const FLAG_CLOSING: u32 = 1 << 4;

/// Flag of [`ClientInfo`]: CLIENT NO-EVICT.
pub const FLAG_NO_EVICT: u32 = 1 << 5;

/// Flag of [`ClientInfo`]: CLIENT NO-TOUCH.
pub const FLAG_NO_TOUCH: u32 = 1 << 6;

/// Flag of [`ClientInfo`]: CLIENT IMPORT-SOURCE.
pub const FLAG_IMPORTS: u32 = 1 << 15;

/// Flag of [`ClientInfo`]: not yet authenticated.
pub const FLAG_UNAUTHENTICATED: u32 = 1 << 7;

/// Flag of [`ClientInfo`]: READONLY, so that it may read from a replica.
pub const FLAG_READONLY: u32 = 1 << 16;

/// Flag of [`ClientInfo`]: CLIENT CAPA REDIRECT.
pub const FLAG_CAPA_REDIRECT: u32 = 1 << 8;

/// Flag of [`ClientInfo`]: it listens to channels.
pub const FLAG_PUBSUB: u32 = 1 << 9;

/// Flag of [`ClientInfo`]: CLIENT TRACKING.
pub const FLAG_TRACKING: u32 = 1 << 10;

/// Flag of [`ClientInfo`]: CLIENT TRACKING by prefix.
pub const FLAG_TRACKING_BCAST: u32 = 1 << 11;

/// Flag of [`ClientInfo`]: the client it redirects invalidations to has gone.
pub const FLAG_TRACKING_BROKEN: u32 = 1 << 12;

/// Flag of [`ClientInfo`]: a replica.
pub const FLAG_REPLICA: u32 = 1 << 13;

/// Flag of [`ClientInfo`]: the link to our primary.
pub const FLAG_PRIMARY: u32 = 1 << 14;

/// Flag of [`ClientInfo`]: SCRIPT DEBUG YES, which is not supported: its scripts are refused.
pub const FLAG_DEBUGS: u32 = 1 << 17;

/// Flag of [`ClientInfo`]: it is connected with TLS.
pub const FLAG_TLS: u32 = 1 << 18;

/// A client's names.
#[derive(Debug, Default, Clone)]
pub struct Names {
    /// CLIENT SETNAME.
    pub name: String,
    /// CLIENT SETINFO LIB-NAME.
    pub lib_name: String,
    /// CLIENT SETINFO LIB-VER.
    pub lib_ver: String,
    /// The user it logged in as; `None`: `default`.
    pub user: Option<Box<[u8]>>,
}

impl ClientInfo {
    /// Adds to one of the counters that only the client's own loop writes: no locked instruction.
    #[inline]
    pub fn add(counter: &AtomicU64, count: u64) {
        counter.store(counter.load(Ordering::Relaxed) + count, Ordering::Relaxed);
    }

    /// The pseudo-client that replays files. It has no id, address or event loop.
    pub fn internal() -> Self {
        Self {
            id: 0,
            event_loop: 0,
            addr: String::new(),
            laddr: String::new(),
            fd: -1,
            is_unix: false,
            created: 0,
            last_seen: AtomicI64::new(0),
            db: AtomicU16::new(0),
            protocol: AtomicU16::new(2),
            multi: AtomicU32::new(0),
            watching: AtomicU32::new(0),
            subscriptions: Default::default(),
            redirect: AtomicI64::new(-1),
            last_row: AtomicU16::new(0),
            query_bytes: AtomicU64::new(0),
            query_room: AtomicU64::new(0),
            multi_bytes: AtomicU64::new(0),
            output_bytes: AtomicU64::new(0),
            memory: AtomicU64::new(0),
            net_in: AtomicU64::new(0),
            net_out: AtomicU64::new(0),
            commands: AtomicU64::new(0),
            flags: AtomicU32::new(0),
            is_killed: AtomicBool::new(false),
            names: Mutex::default(),
            waiting: Mutex::default(),
        }
    }

    /// Returns a copy of the client's names.
    pub fn names(&self) -> Names {
        self.names.lock().unwrap_or_else(std::sync::PoisonError::into_inner).clone()
    }

    /// The user's name.
    pub fn user(&self) -> Box<[u8]> {
        self.names().user.unwrap_or_else(|| (*b"default").into())
    }

    /// Changes the client's names. Only the owner calls it.
    pub fn change_names(&self, change: impl FnOnce(&mut Names)) {
        change(&mut self.names.lock().unwrap_or_else(std::sync::PoisonError::into_inner));
    }

    /// Claims the client's wait: true for exactly one caller, which then ends it.
    pub fn claim_wait(&self) -> bool {
        let waiting = self.waiting.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        waiting.as_ref().is_some_and(|waiter| waiter.claim())
    }

    /// Sets the client's waiter. Only the owner calls it.
    pub(crate) fn set_waiting(&self, waiter: Option<Arc<Waiter>>) {
        *self.waiting.lock().unwrap_or_else(std::sync::PoisonError::into_inner) = waiter;
    }

    /// Sets or clears flag bits. Only the owner calls it.
    pub fn set_flag(&self, bits: u32, on: bool) {
        if on {
            self.flags.fetch_or(bits, Ordering::Relaxed);
        } else {
            self.flags.fetch_and(!bits, Ordering::Relaxed);
        }
    }

    /// Whether all of these bits are set.
    pub fn has_flag(&self, bits: u32) -> bool {
        self.flags.load(Ordering::Relaxed) & bits == bits
    }
}
