//! The connected replicas, their offsets, and the clients that wait for
//! acknowledgements.
//!
//! A replica is a client that asked for the stream (SYNC, PSYNC). It receives a snapshot, or
//! resumes at its offset if the log still covers it. It then receives the log's bytes as they are
//! appended. The replication offset is a byte position in that log. A replica belongs to the loop
//! that owns its connection; this module holds the part that other threads read.
//!
//! Offsets on the wire count bytes that were received; a replica that has received up to the
//! replication offset N asks to continue with N + 1.
//!
//! **Waiting** (WAIT, WAITAOF): a client waits with a waiter that is in no key's queue but in the
//! list here. The thread that receives an acknowledgement scans the list; [`Waiter::claim`] ensures
//! that only one thread ends a wait.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, AtomicUsize, Ordering};

use ochre_base::clock::{AtomicTime, SteadyTime};
use ochre_base::recipient::Recipient;
use ochre_keyspace::shard::Waiter;
use ochre_os::sync::Mutex;
use ochre_replication::group::Handshake;

use super::group::Group;
use super::vocabulary::Dropped;

/// The write limit of a replica that slows no writer down.
pub(crate) const NO_LIMIT: u64 = u64::MAX;

/// The part of a replica's state that other threads may read.
#[derive(Debug)]
pub struct Replica {
    /// The replica's client id.
    pub client: u64,
    /// The client's address within the server.
    pub recipient: Recipient,
    /// The replica's address, without a port.
    pub ip: String,
    /// The listening port that the replica announced.
    pub port: AtomicU16,
    /// The replica has the snapshot and gets the stream.
    pub online: AtomicBool,
    /// An RDB file is being sent to the replica.
    pub in_bulk: AtomicBool,
    /// The offset that the replica has acknowledged.
    pub acknowledged: AtomicU64,
    /// The offset that the replica has acknowledged as synced to disk.
    pub synced: AtomicU64,
    /// Time of the last acknowledgement.
    pub acknowledged_ms: AtomicTime<SteadyTime>,
    /// The replica used PSYNC, so it sends acknowledgements.
    pub acknowledges: bool,
    /// The replica resumed the stream, or has acknowledged since its snapshot.
    pub has_loaded: AtomicBool,
    /// The replica has reported an offset of its AOF.
    pub has_aof: AtomicBool,
    /// The replica lacks a write, so it will never catch up. It has said so, or it lacks the command.
    pub has_diverged: AtomicBool,
    /// The log offset beyond which writers wait for this replica: see [`crate::actions::backlog`].
    pub(crate) write_limit: AtomicU64,
    /// The replica takes CLUSTER FAILOVER from the stream, as Valkey 9 and Ochre do.
    pub supports_failover: bool,
    /// Set if the replica has `min-sync-replicas` above 0.
    pub group_link: Option<GroupLink>,
}

/// The connection of a replica that could be a member of this server's group.
#[derive(Debug)]
pub struct GroupLink {
    /// The replica's status and address when it connected.
    pub handshake: Handshake,
    /// This server's IP address on the connection.
    pub local_ip: String,
    /// The term in which the replica's acknowledgements count; 0 if they do not.
    pub term: u64,
}

impl Replica {
    /// The state's name in INFO.
    pub(crate) fn state(&self) -> &'static str {
        if self.online.load(Ordering::Relaxed) {
            return "online";
        }
        if self.in_bulk.load(Ordering::Relaxed) { "send_bulk" } else { "wait_bgsave" }
    }

    /// Whether the replica has confirmed all writes up to `offset`.
    ///
    /// Writes from before the first replica have the offset 0. So a replica that has confirmed
    /// nothing has not even reached that offset.
    pub(crate) fn has_applied(&self, offset: u64) -> bool {
        self.is_following()
            && self.is_whole()
            && self.acknowledged.load(Ordering::Relaxed) >= offset
    }

    /// Whether the replica has loaded its snapshot, and gets the stream.
    pub(crate) fn is_following(&self) -> bool {
        self.online.load(Ordering::Relaxed) && self.has_loaded.load(Ordering::Relaxed)
    }

    /// Whether the replica has all writes up to its offset, as far as this server knows.
    pub(crate) fn is_whole(&self) -> bool {
        !self.has_diverged.load(Ordering::Relaxed)
    }

    /// The address at which the replica listens. It stays the same when the replica reconnects.
    pub(crate) fn address(&self) -> (String, u16) {
        (self.ip.clone(), self.port.load(Ordering::Relaxed))
    }

    /// Whether the replica has confirmed that all writes up to `offset` are on its disk.
    pub(crate) fn has_synced(&self, offset: u64) -> bool {
        self.online.load(Ordering::Relaxed)
            && self.is_whole()
            && self.has_aof.load(Ordering::Relaxed)
            && self.synced.load(Ordering::Relaxed) >= offset
    }

    /// Whether a promotion of this replica would keep the rules of this server's group, if it has one.
    pub(crate) fn may_succeed(&self, group: &Group) -> bool {
        self.group_link.is_some() || !group.is_on()
    }

    /// Whether the replica is online and has acknowledged since `since`.
    pub fn is_good(&self, since: SteadyTime) -> bool {
        let online = self.online.load(Ordering::Relaxed);
        online && self.acknowledged_ms.load(Ordering::Relaxed) >= since
    }
}

/// The condition of a WAIT, a WAITAOF, or a step of a slot migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AckWait {
    /// The replication offset that must be acknowledged.
    pub offset: u64,
    /// Required number of local AOFs for WAITAOF; `None` for WAIT.
    pub local: Option<u64>,
    /// The replicas that must acknowledge.
    pub replicas: Required,
}

/// The replicas that an [`AckWait`] waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Required {
    /// This many replicas must acknowledge, while no other node can have become the primary (WAIT,
    /// WAITAOF).
    Confirmed(u64),
    /// This many replicas must acknowledge. They count even while the cluster is down.
    Count(u64),
    /// All replicas that the cluster bus knows to be up, whether they are connected or not.
    AllUp,
}

/// The connected replicas and the shared replication state.
#[derive(Debug)]
pub struct Replicas {
    count: AtomicUsize,
    by_client: Mutex<BTreeMap<u64, Arc<Replica>>>,
    pub(crate) dropped: Dropped,
    /// The lowest write limit of all replicas. It changes under the lock of `by_client`.
    pub(crate) write_limit: AtomicU64,
    pub(crate) waiting: Mutex<Vec<(Arc<Waiter>, AckWait)>>,
    pub(crate) waiting_count: AtomicUsize,
    /// The replication offset after the most recent REPLCONF GETACK.
    pub(crate) asked_at: AtomicU64,
    /// Time since which there has been no replica.
    alone_since_ms: AtomicTime<SteadyTime>,
    /// A replica that accepts CLUSTER SETSLOT from its primary has connected. Redis does not accept it.
    pub(crate) accept_setslot: AtomicBool,
    /// Number of full synchronizations.
    pub full: AtomicU64,
    /// Number of accepted partial synchronizations.
    pub partial: AtomicU64,
    /// Number of refused partial synchronizations.
    pub refused: AtomicU64,
    /// Number of commands from the primary that failed on this server.
    pub stream_errors: AtomicU64,
    /// Number of commands from the primary that have run in windows, on several threads.
    pub applied_in_parallel: AtomicU64,
    /// Number of writes that have waited for a replica, or for a group, to catch up.
    pub(crate) backpressure_waits: AtomicU64,
    /// Bytes read from primaries.
    pub bytes_in: AtomicU64,
    /// Bytes of snapshots and of the log that were given to replicas.
    pub bytes_out: AtomicU64,
}

impl Default for Replicas {
    fn default() -> Self {
        Self {
            count: AtomicUsize::new(0),
            by_client: Mutex::default(),
            dropped: Dropped::default(),
            write_limit: NO_LIMIT.into(),
            waiting: Mutex::default(),
            waiting_count: AtomicUsize::new(0),
            asked_at: AtomicU64::new(u64::MAX),
            alone_since_ms: AtomicTime::default(),
            accept_setslot: AtomicBool::new(false),
            full: AtomicU64::new(0),
            partial: AtomicU64::new(0),
            refused: AtomicU64::new(0),
            stream_errors: AtomicU64::new(0),
            applied_in_parallel: AtomicU64::new(0),
            backpressure_waits: AtomicU64::new(0),
            bytes_in: AtomicU64::new(0),
            bytes_out: AtomicU64::new(0),
        }
    }
}

impl Replicas {
    /// Number of replicas.
    #[inline]
    pub fn count(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    /// Adds a replica.
    pub fn add(&self, replica: Arc<Replica>) {
        let mut all = self.by_client.lock();
        all.insert(replica.client, replica);
        self.count.store(all.len(), Ordering::Relaxed);
    }

    /// Removes a disconnected replica.
    pub fn remove(&self, client: u64) {
        let mut all = self.by_client.lock();
        all.remove(&client);
        self.count.store(all.len(), Ordering::Relaxed);
        drop(all);
        self.update_write_limit();
    }

    /// Finds the lowest write limit again.
    pub(crate) fn update_write_limit(&self) {
        let all = self.by_client.lock();
        let limits = all.values().map(|replica| replica.write_limit.load(Ordering::Relaxed));
        self.write_limit.store(limits.min().unwrap_or(NO_LIMIT), Ordering::SeqCst);
    }

    /// All replicas, ordered by client id.
    pub fn all(&self) -> Vec<Arc<Replica>> {
        let all = self.by_client.lock();
        all.values().cloned().collect()
    }

    /// Milliseconds without any replica. Must be called about once a second.
    pub fn alone_for(&self, now_ms: SteadyTime) -> i64 {
        if self.count() > 0 || self.alone_since_ms.load(Ordering::Relaxed) == SteadyTime::ZERO {
            self.alone_since_ms.store(now_ms, Ordering::Relaxed);
        }
        now_ms - self.alone_since_ms.load(Ordering::Relaxed)
    }

    /// Whether a client waits for replicas.
    #[inline]
    pub fn are_awaited(&self) -> bool {
        self.waiting_count.load(Ordering::Relaxed) > 0
    }
}
