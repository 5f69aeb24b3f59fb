//! The connected replicas, their offsets, the replication IDs, and the clients that wait for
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
//! **Histories.** A replication ID of 40 hexadecimal digits names a history; an offset is
//! meaningful only within one. A replica adopts its primary's ID. On promotion it creates a new one
//! and keeps the old ID with the fork offset, so that its former siblings can resynchronize
//! partially. Each ID change starts a new *epoch*. Replicas of an older epoch are disconnected, and
//! learn the new ID when they reconnect.
//!
//! **Waiting** (WAIT, WAITAOF): a client waits with a waiter that is in no key's queue but in the
//! list here. The thread that receives an acknowledgement scans the list; [`Waiter::claim`] ensures
//! that only one thread ends a wait.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU16, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use ochre_base::hash::hash;
use ochre_base::rng::Rng;
use ochre_keyspace::shard::Waiter;
use ochre_os::sync::{Mutex, MutexGuard};

/// The part of a replica's state that other threads may read.
#[derive(Debug)]
pub struct Replica {
    /// The replica's client id.
    pub client: u64,
    /// The event loop that owns the connection.
    pub event_loop: u16,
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
    /// Time of the last acknowledgement, in steady milliseconds.
    pub acknowledged_ms: AtomicI64,
    /// The replica used PSYNC, so it sends acknowledgements.
    pub acknowledges: bool,
    /// The replica resumed the stream, or has acknowledged since its snapshot.
    pub has_loaded: AtomicBool,
}

impl Replica {
    /// The state's name in INFO.
    pub(crate) fn state(&self) -> &'static str {
        if self.online.load(Ordering::Relaxed) {
            return "online";
        }
        if self.in_bulk.load(Ordering::Relaxed) { "send_bulk" } else { "wait_bgsave" }
    }

    /// Whether the replica is online and has acknowledged since `since`, in steady milliseconds.
    pub fn is_good(&self, since: i64) -> bool {
        let online = self.online.load(Ordering::Relaxed);
        online && self.acknowledged_ms.load(Ordering::Relaxed) >= since
    }
}

/// The current and previous replication IDs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct History {
    /// The current replication ID.
    pub id: String,
    /// The previous replication ID, and the offset up to which both histories agree.
    pub before: Option<(String, u64)>,
}

/// A start without an AOF. The server may have had more data before.
#[derive(Debug)]
struct DoubtfulStart {
    /// The replication ID at the start.
    id: String,
    /// The ID of the loaded snapshot's history, if it names one.
    loaded: Option<String>,
    /// The offset up to which that history has no write that the snapshot lacks.
    complete_to: AtomicU64,
    /// The server has found a snapshot file.
    had_file: bool,
}

impl History {
    /// Whether the replication log continues history `id` from `offset`.
    pub fn continues(&self, id: &[u8], offset: u64) -> bool {
        let before = |(name, until): &(String, u64)| name.as_bytes() == id && offset <= *until;
        self.id.as_bytes() == id || self.before.as_ref().is_some_and(before)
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
    /// This many, while no other node can have taken over (WAIT, WAITAOF).
    Confirmed(u64),
    /// This many, even while the cluster is down.
    Count(u64),
    /// As many as the cluster bus knows to be up, whether they are connected or not.
    AllUp,
}

/// The connected replicas and the shared replication state.
#[derive(Debug)]
pub struct Replicas {
    history: Mutex<History>,
    /// Set if the data at the start may have lacked writes.
    doubtful_start: OnceLock<DoubtfulStart>,
    epoch: AtomicU64,
    count: AtomicUsize,
    by_client: Mutex<BTreeMap<u64, Arc<Replica>>>,
    pub(crate) waiting: Mutex<Vec<(Arc<Waiter>, AckWait)>>,
    pub(crate) waiting_count: AtomicUsize,
    /// The replication offset after the most recent REPLCONF GETACK.
    pub(crate) asked_at: AtomicU64,
    /// Time since which there has been no replica, in steady milliseconds.
    alone_since_ms: AtomicI64,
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
    /// Bytes read from primaries.
    pub bytes_in: AtomicU64,
    /// Bytes of snapshots and of the log that were given to replicas.
    pub bytes_out: AtomicU64,
}

/// Generates a new replication ID.
fn new_id(old: &str) -> String {
    let mut bytes = [0; 20];
    if ochre_os::random::fill(&mut bytes).is_err() {
        // Without system randomness, derive the ID from the previous one, which was random.
        let mut rng = Rng::new(hash(old.as_bytes()));
        bytes.fill_with(|| rng.next_u64() as u8);
    }
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

impl Replicas {
    /// Creates an empty set with this replication ID.
    pub fn new(id: String) -> Self {
        Self {
            doubtful_start: OnceLock::new(),
            history: Mutex::new(History { id, before: None }),
            epoch: AtomicU64::new(0),
            count: AtomicUsize::new(0),
            by_client: Mutex::default(),
            waiting: Mutex::default(),
            waiting_count: AtomicUsize::new(0),
            asked_at: AtomicU64::new(u64::MAX),
            alone_since_ms: AtomicI64::new(0),
            accept_setslot: AtomicBool::new(false),
            full: AtomicU64::new(0),
            partial: AtomicU64::new(0),
            refused: AtomicU64::new(0),
            stream_errors: AtomicU64::new(0),
            bytes_in: AtomicU64::new(0),
            bytes_out: AtomicU64::new(0),
        }
    }

    fn lock_history(&self) -> MutexGuard<'_, History> {
        self.history.lock()
    }

    /// The replication IDs.
    pub fn history(&self) -> History {
        self.lock_history().clone()
    }

    /// The current replication epoch. Replicas of an older epoch must be disconnected.
    #[inline]
    pub fn epoch(&self) -> u64 {
        self.epoch.load(Ordering::Acquire)
    }

    fn change(&self, change: impl FnOnce(&mut History)) {
        let mut history = self.lock_history();
        change(&mut history);
        self.epoch.fetch_add(1, Ordering::AcqRel);
    }

    /// Forks a new history from the current one at `offset`. The caller holds all shard locks.
    pub fn begin_history(&self, offset: u64) {
        self.change(|history| {
            let id = new_id(&history.id);
            history.before = Some((std::mem::replace(&mut history.id, id), offset));
        });
    }

    /// Starts an unrelated history, because effects were not logged. The caller holds all shard
    /// locks.
    pub fn forget_history(&self) {
        self.change(|history| *history = History { id: new_id(&history.id), before: None });
    }

    /// Adopts a primary's replication ID along with its data. The caller holds all shard locks.
    pub fn join_history(&self, id: String) {
        self.change(|history| *history = History { id, before: None });
    }

    /// Continues the history under a new replication ID from `offset`. The caller holds all shard
    /// locks.
    pub fn rename_history(&self, id: String, offset: u64) {
        self.change(|history| {
            history.before = Some((std::mem::replace(&mut history.id, id), offset));
        });
    }

    /// Records at startup that the data equals history `id` up to `offset`.
    pub fn descend_from(&self, id: String, offset: u64) {
        self.change(|history| history.before = Some((id, offset)));
    }

    /// Records that the data comes from no AOF, but from a snapshot with this ID and offset, or from none.
    pub fn doubt_start(&self, snapshot: Option<(String, u64)>, had_file: bool) {
        let (loaded, offset) = snapshot.unzip();
        let (id, complete_to) = (self.history().id, offset.unwrap_or(0).into());
        self.doubtful_start.get_or_init(|| DoubtfulStart { id, loaded, complete_to, had_file });
    }

    /// The doubtful start, while its history lasts.
    fn doubt(&self) -> Option<&DoubtfulStart> {
        self.doubtful_start.get().filter(|start| start.id == self.lock_history().id)
    }

    /// The offset of the data that was loaded at a doubtful start.
    pub(crate) fn loaded_up_to(&self) -> Option<u64> {
        Some(self.doubt()?.complete_to.load(Ordering::Relaxed))
    }

    /// Whether the start has certainly lost writes of a replica that had followed `id` up to `offset`.
    /// The last `idle_bytes` of its stream have changed no data. If nothing is lost, the start is
    /// complete up to `offset` from now on.
    pub(crate) fn has_lost(&self, id: &[u8], offset: u64, idle_bytes: u64) -> bool {
        let Some(start) = self.doubt().filter(|start| start.id.as_bytes() != id) else {
            return false;
        };
        let is_same_history = start.loaded.as_ref().is_some_and(|loaded| loaded.as_bytes() == id);
        let written_to = offset.saturating_sub(idle_bytes);
        if !is_same_history || written_to > start.complete_to.load(Ordering::Relaxed) {
            // A snapshot names only its last history, so it may be newer than the replica's data.
            return !start.had_file;
        }
        start.complete_to.fetch_max(offset, Ordering::Relaxed);
        false
    }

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
    }

    /// All replicas, ordered by client id.
    pub fn all(&self) -> Vec<Arc<Replica>> {
        let all = self.by_client.lock();
        all.values().cloned().collect()
    }

    /// Milliseconds without any replica. Must be called about once a second.
    pub fn alone_for(&self, now_ms: i64) -> i64 {
        if self.count() > 0 || self.alone_since_ms.load(Ordering::Relaxed) == 0 {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_promoted_replica_goes_on_with_its_siblings() {
        let replicas = Replicas::new("a".repeat(40));
        let old = "b".repeat(40);
        replicas.join_history(old.clone());
        assert!(replicas.history().continues(old.as_bytes(), 99));
        replicas.begin_history(50);
        let history = replicas.history();
        assert_ne!(history.id, old);
        assert_eq!(history.id.len(), 40);
        assert!(history.continues(old.as_bytes(), 50));
        assert!(!history.continues(old.as_bytes(), 51));
        assert!(history.continues(history.id.as_bytes(), 51));
        let epoch = replicas.epoch();
        replicas.forget_history();
        assert!(replicas.epoch() > epoch && replicas.history().before.is_none());
    }
}
