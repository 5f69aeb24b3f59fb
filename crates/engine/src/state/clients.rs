//! All connected clients of all loops, by id: for CLIENT LIST, CLIENT KILL and INFO.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{
    AtomicBool, AtomicI64, AtomicU16, AtomicU32, AtomicU64, AtomicUsize, Ordering,
};

use ochre_base::clock::{AtomicTime, SteadySecond, SteadyTime};
use ochre_base::recipient::Recipient;
use ochre_keyspace::shard::Waiter;
use ochre_os::sync::{Mutex, MutexGuard};

use super::wait::Reason;

/// Connections beyond `maxclients` for a synchronous group: two for each member and sentinel, and some
/// that are not proven yet.
pub const RESERVED_CLIENTS: usize = 32;

/// All connected clients, by id. Its lock is held for an insertion, a removal or a copy of the list
/// only.
#[derive(Debug, Default)]
pub struct Clients {
    last_id: AtomicU64,
    /// Time of the last warning about an HTTP request.
    http_warned_s: AtomicTime<SteadySecond>,
    by_id: Mutex<BTreeMap<u64, Arc<ClientInfo>>>,
    /// The clients that were added beyond the limit, oldest first. Locked before `by_id`.
    reserved: Mutex<Vec<Arc<ClientInfo>>>,
    /// The IDs of the clients that have hung up while their commands wait. Locked after `by_id`.
    departed: Mutex<BTreeSet<u64>>,
}

impl Clients {
    /// Allocates a unique client id.
    pub fn next_id(&self) -> u64 {
        self.last_id.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Whether another warning about an HTTP request may be logged: one a minute, so that requests cannot fill the disk.
    pub(crate) fn is_time_for_http_warning(&self, now_s: SteadySecond) -> bool {
        const EVERY_S: i64 = 60;
        let before = self.http_warned_s.load(Ordering::Relaxed);
        let is_time = now_s - before >= EVERY_S;
        if is_time {
            self.http_warned_s.store(now_s, Ordering::Relaxed);
        }
        is_time
    }

    fn map(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<ClientInfo>>> {
        self.by_id.lock()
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

    /// Adds a client beyond the limit. If the reserve is full, returns the oldest unproven client, which
    /// the caller must close. That may be the new one.
    pub fn add_reserved(&self, info: Arc<ClientInfo>) -> Option<Arc<ClientInfo>> {
        let mut reserved = self.reserved.lock();
        reserved.retain(|other| self.map().contains_key(&other.id));

        info.set_flag(FLAG_UNPROVEN, true);
        self.add(Arc::clone(&info), usize::MAX);
        reserved.push(info);

        let oldest = reserved.iter().position(|info| info.has_flag(FLAG_UNPROVEN))?;
        (reserved.len() > RESERVED_CLIENTS).then(|| reserved.remove(oldest))
    }

    /// Removes a disconnected client.
    pub fn remove(&self, id: u64) {
        let mut map = self.map();
        map.remove(&id);
        self.departed.lock().remove(&id);
    }

    /// Records that a client has hung up while its commands wait. They still run, unless its place is needed.
    pub fn note_departure(&self, id: u64) {
        let map = self.map();
        self.departed.lock().extend(map.contains_key(&id).then_some(id));
    }

    /// Adds a client in the place of the oldest one that has hung up, which the caller must close.
    pub fn replace_departed(&self, info: &Arc<ClientInfo>) -> Option<Arc<ClientInfo>> {
        let mut map = self.map();
        let departed = map.remove(&self.departed.lock().pop_first()?)?;
        map.insert(info.id, Arc::clone(info));
        Some(departed)
    }

    /// Number of clients.
    pub fn len(&self) -> usize {
        self.map().len()
    }

    /// Whether no client is connected.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Looks up a client by ID.
    pub fn by_id(&self, id: u64) -> Option<Arc<ClientInfo>> {
        self.map().get(&id).cloned()
    }

    /// Looks up a client that can still receive messages.
    pub fn receiver(&self, id: u64) -> Option<Arc<ClientInfo>> {
        self.by_id(id).filter(|info| !info.has_flag(FLAG_CLOSING))
    }

    /// All clients in the order of their ids.
    pub fn all(&self) -> Vec<Arc<ClientInfo>> {
        self.map().values().cloned().collect()
    }
}

/// The part of a client's state that other threads may read.
#[derive(Debug)]
pub struct ClientInfo {
    /// The client ID. IDs start at 1 and are never reused.
    pub id: u64,
    /// The client's address within the server.
    pub recipient: Recipient,
    /// The remote address of the connection.
    pub addr: String,
    /// The local address of the connection.
    pub laddr: String,
    /// File descriptor, for CLIENT LIST.
    pub fd: i32,
    /// The client uses the Unix socket.
    pub is_unix: bool,
    /// The client runs on this machine. A browser behind a proxy does not, whatever `addr` says.
    pub is_local: bool,
    /// Connection time.
    pub created: SteadySecond,
    /// Time of the last input.
    pub last_seen: AtomicTime<SteadySecond>,
    /// Selected database.
    pub db: AtomicU16,
    /// Protocol version: 2 or 3.
    pub protocol: AtomicU16,
    /// Number of queued commands plus one; 0 outside MULTI.
    pub multi: AtomicU32,
    /// Number of watched keys.
    pub watching: AtomicU32,
    /// Numbers of subscribed channels, patterns and shard channels.
    pub subscriptions: [AtomicU32; 3],
    /// ID of the client that receives invalidations; 0 for no redirection, -1 if tracking is off.
    pub redirect: AtomicI64,
    /// The last command's index in the command table, plus one.
    pub last_row: AtomicU16,
    /// Bytes in the query buffer.
    pub query_bytes: AtomicU64,
    /// Free capacity of the query buffer.
    pub query_spare: AtomicU64,
    /// Bytes of queued commands.
    pub multi_bytes: AtomicU64,
    /// Bytes of pending output.
    pub output_bytes: AtomicU64,
    /// Total memory used by the client, in bytes.
    pub memory: AtomicU64,
    /// Bytes received.
    pub net_in: AtomicU64,
    /// Bytes sent.
    pub net_out: AtomicU64,
    /// Number of commands executed.
    pub commands: AtomicU64,
    /// A bit set of the `FLAG_` constants.
    pub flags: AtomicU32,
    /// The client was killed; its event loop will close it.
    pub is_killed: AtomicBool,
    /// The client's name, library and user.
    pub names: Mutex<Names>,
    /// Heap bytes of the names that the client has chosen.
    pub name_bytes: AtomicUsize,
    /// The blocked client's waiter, for CLIENT UNBLOCK to claim.
    pub waiting: Mutex<Option<Arc<Waiter>>>,
    /// Set while the server keeps the client waiting. Only the client's event loop writes it.
    pub delay: Mutex<Option<Delay>>,
}

/// A wait that the client has not asked for, as CLIENT LIST and the doctor show it.
#[derive(Debug, Clone, Copy)]
pub struct Delay {
    /// The reason that the last attempt has found.
    pub reason: &'static Reason,
    /// The time of the first attempt.
    pub since_ms: SteadyTime,
}

/// The client is blocked.
pub const FLAG_BLOCKED: u32 = 1;

/// The client is inside MULTI.
pub const FLAG_MULTI: u32 = 1 << 1;

/// The client is in MONITOR mode.
pub const FLAG_MONITOR: u32 = 1 << 2;

/// The connection will close after the reply.
pub const FLAG_CLOSING: u32 = 1 << 4;

/// The client is exempt from client eviction (CLIENT NO-EVICT).
pub const FLAG_NO_EVICT: u32 = 1 << 5;

/// The client does not update keys' access clocks (CLIENT NO-TOUCH).
pub const FLAG_NO_TOUCH: u32 = 1 << 6;

/// The client has enabled CLIENT IMPORT-SOURCE.
pub const FLAG_IMPORTS: u32 = 1 << 15;

/// The client has not authenticated yet.
pub const FLAG_UNAUTHENTICATED: u32 = 1 << 7;

/// The client sent READONLY and may read from a replica.
pub const FLAG_READONLY: u32 = 1 << 16;

/// The client accepts redirects to the primary (CLIENT CAPA REDIRECT).
pub const FLAG_CAPA_REDIRECT: u32 = 1 << 8;

/// The client has Pub/Sub subscriptions.
pub const FLAG_PUBSUB: u32 = 1 << 9;

/// The client has enabled CLIENT TRACKING.
pub const FLAG_TRACKING: u32 = 1 << 10;

/// The client tracks keys by prefix (BCAST).
pub const FLAG_TRACKING_BCAST: u32 = 1 << 11;

/// The target of the client's redirected invalidations has disconnected.
pub const FLAG_TRACKING_BROKEN: u32 = 1 << 12;

/// The client is a replica.
pub const FLAG_REPLICA: u32 = 1 << 13;

/// The client represents the link to this server's primary.
pub const FLAG_PRIMARY: u32 = 1 << 14;

/// The client sent SCRIPT DEBUG YES. Debugging is unsupported, so its scripts are refused.
pub const FLAG_DEBUGS: u32 = 1 << 17;

/// The client is connected over TLS.
pub const FLAG_TLS: u32 = 1 << 18;

/// The connection brings the keys of an atomic slot migration.
pub const FLAG_SLOT_IMPORT: u32 = 1 << 19;

/// The connection sends the keys of an atomic slot migration.
pub const FLAG_SLOT_EXPORT: u32 = 1 << 20;

/// The client is a primary that sends vote requests and heartbeats for synchronous replication.
pub const FLAG_GROUP_LINK: u32 = 1 << 21;

/// The connection is beyond `maxclients`, and has yet to prove that it is a member's or a sentinel's.
pub const FLAG_UNPROVEN: u32 = 1 << 22;

/// The client has connected to a `primary-port`, of this node or of a replica that relays it here.
pub const FLAG_PRIMARY_PORT: u32 = 1 << 23;

/// This replica passes the client's bytes on to its primary.
pub const FLAG_RELAYED: u32 = 1 << 24;

/// The client was connected when this primary with `sentinel-port` was demoted, and so must leave.
pub const FLAG_DISMISSED: u32 = 1 << 25;

/// The beginning of the name that a sentinel gives its connections.
pub(crate) const SENTINEL_PREFIX: &str = "sentinel-";

/// A client's connection name, library information and user name.
#[derive(Debug, Default, Clone)]
pub struct Names {
    /// The connection name set by CLIENT SETNAME.
    pub name: String,
    /// The library name set by CLIENT SETINFO LIB-NAME.
    pub lib_name: String,
    /// The library version set by CLIENT SETINFO LIB-VER.
    pub lib_ver: String,
    /// The authenticated user; `None` means `default`.
    pub user: Option<Box<[u8]>>,
}

impl ClientInfo {
    /// Adds to a counter without an atomic read-modify-write. Only the client's event loop may call
    /// this.
    #[inline]
    pub fn add(counter: &AtomicU64, count: u64) {
        counter.store(counter.load(Ordering::Relaxed) + count, Ordering::Relaxed);
    }

    /// The pseudo-client that replays files. It has no id, address or event loop.
    pub fn internal() -> Self {
        Self {
            id: 0,
            recipient: Recipient::new(0, 0),
            addr: String::new(),
            laddr: String::new(),
            fd: -1,
            is_unix: false,
            is_local: false,
            created: SteadySecond::ZERO,
            last_seen: AtomicTime::default(),
            db: AtomicU16::new(0),
            protocol: AtomicU16::new(2),
            multi: AtomicU32::new(0),
            watching: AtomicU32::new(0),
            subscriptions: Default::default(),
            redirect: AtomicI64::new(-1),
            last_row: AtomicU16::new(0),
            query_bytes: AtomicU64::new(0),
            query_spare: AtomicU64::new(0),
            multi_bytes: AtomicU64::new(0),
            output_bytes: AtomicU64::new(0),
            memory: AtomicU64::new(0),
            net_in: AtomicU64::new(0),
            net_out: AtomicU64::new(0),
            commands: AtomicU64::new(0),
            flags: AtomicU32::new(0),
            is_killed: AtomicBool::new(false),
            names: Mutex::default(),
            name_bytes: AtomicUsize::new(0),
            waiting: Mutex::default(),
            delay: Mutex::default(),
        }
    }

    /// Returns a copy of the client's names.
    pub fn names(&self) -> Names {
        self.names.lock().clone()
    }

    /// Whether the client has named itself as a sentinel does.
    pub(crate) fn is_sentinel(&self) -> bool {
        self.names.lock().name.starts_with(SENTINEL_PREFIX)
    }

    /// The user's name.
    pub fn user(&self) -> Box<[u8]> {
        self.names.lock().user.clone().unwrap_or_else(|| (*b"default").into())
    }

    /// Changes the client's names. Only the client's event loop calls this.
    pub fn change_names(&self, change: impl FnOnce(&mut Names)) {
        let mut names = self.names.lock();
        change(&mut names);
        let bytes = names.name.capacity() + names.lib_name.capacity() + names.lib_ver.capacity();
        self.name_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Claims the client's wait: true for exactly one caller, which then ends it.
    pub fn claim_wait(&self) -> bool {
        let waiting = self.waiting.lock();
        waiting.as_ref().is_some_and(|waiter| waiter.claim())
    }

    /// Sets the client's waiter. Only the client's event loop calls this.
    pub(crate) fn set_waiting(&self, waiter: Option<Arc<Waiter>>) {
        *self.waiting.lock() = waiter;
    }

    /// Sets or clears flag bits. Only the client's event loop calls this.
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
