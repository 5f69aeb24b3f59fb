//! The server's role and the state of its link to the primary. REPLICAOF changes it; the link
//! thread, the gate, INFO and ROLE read it.
//!
//! **Becoming a replica** takes two steps, because a write may have passed the gate already. First
//! [`PrimaryLink::follow`] publishes the role, and the gate refuses writes. Then the link thread takes
//! all locks, which waits for older commands, and switches the log to the primary's stream. Until
//! then effects are logged as before, so the link's first offset includes every write.
//!
//! **Becoming a primary** takes one step (`replication::promote`), under the lock that the link's thread holds while
//! it applies a batch: afterwards not a byte of the old primary is applied, and the client that asked may write
//! with its next command.
//!
//! The version increases whenever the primary changes. The link thread's updates for an older
//! version are ignored.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use ochre_base::clock::SteadyTime;
use ochre_os::sync::{Condvar, Mutex, MutexGuard};

/// The address of the primary to replicate from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Primary {
    /// The primary's host, as configured.
    pub host: String,
    /// The primary's port.
    pub port: u16,
}

impl Primary {
    /// The primary of a node of `group-peers` that knows no leader. Redis shows an unknown one this way too.
    pub fn unknown() -> Self {
        Self { host: "?".to_owned(), port: 0 }
    }

    /// Whether this is [`Primary::unknown`].
    pub fn is_unknown(&self) -> bool {
        self.port == 0 && self.host == "?"
    }

    /// The error that sends a client with CLIENT CAPA REDIRECT to this primary.
    pub fn redirect(&self) -> String {
        format!("REDIRECT {}:{}", self.host, self.port)
    }
}

/// The state of the link to the primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum LinkState {
    /// Disconnected; a connection attempt is due.
    #[default]
    Connect,
    /// A connection attempt is in progress.
    Connecting,
    /// The handshake runs, up to the reply to PSYNC.
    Handshake,
    /// A snapshot is being transferred or loaded.
    Sync,
    /// The replica is applying the primary's stream.
    Connected,
}

/// The progress of a snapshot transfer from the primary.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Incoming {
    /// The snapshot's size in bytes; `None` if not known in advance.
    pub total_bytes: Option<u64>,
    /// Bytes received.
    pub read_bytes: u64,
}

/// The age of a replica's data. Failovers depend on it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Freshness {
    /// The data comes from a file, from an earlier primary, or from this server itself.
    #[default]
    Unknown,
    /// The data was dropped, or belongs to another shard. Its replication offset means nothing.
    Unrelated,
    /// The data was current at this time.
    At(SteadyTime),
}

/// The way in which a node moves to another cluster shard. Its data is unrelated to that of its new
/// primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Relocation {
    /// The node stays in its shard.
    None,
    /// The node keeps its primary, which has a new address. So its data keeps its age.
    SamePrimary,
    /// The node leaves its cluster shard. The old shard, or the target of a slot migration, still
    /// has the data.
    Leaving,
    /// The node's slots have gone to another shard. It may have the only copy of the data.
    Displaced,
}

/// The link's status for INFO and ROLE.
#[derive(Debug, Clone, Copy, Default)]
pub struct LinkView {
    /// The link's state.
    pub state: LinkState,
    /// Time of the last data from the primary.
    pub last_io_ms: SteadyTime,
    /// Time at which the link went down.
    pub down_since_ms: SteadyTime,
    /// Offset up to which the stream was received.
    pub received: u64,
    /// The snapshot in progress.
    pub incoming: Option<Incoming>,
    /// Number of full synchronizations that have failed since the link was last up.
    pub failed_syncs: u32,
    /// The age of the data.
    pub freshness: Freshness,
    /// The replica has stopped applying the stream, because its memory is full.
    pub lacks_memory: bool,
    /// The primary has said that this replica is ahead, and waits for a failover.
    pub keeps_data: bool,
    /// The [`Freshness::Unrelated`] data needs no safety copy, because other nodes have it.
    pub has_left_data: bool,
}

/// The first write of the primary that this replica could not apply.
///
/// The data differs from the primary's until the next full synchronization. Meanwhile the replica
/// acknowledges no later offset, ranks last in failovers, and saves no offset in its snapshots.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Divergence {
    /// The replication offset before the write that failed.
    pub offset: u64,
    /// The command and its error.
    pub reason: String,
}

/// The right to apply a batch of the primary's stream. A promotion waits for it.
pub type BatchLock<'a> = MutexGuard<'a, ()>;

/// The configured primary and the state of the link.
#[derive(Debug, Default)]
pub struct PrimaryLink {
    version: AtomicU64,
    follows: AtomicBool,
    /// The link's state is [`LinkState::Connected`].
    linked: AtomicBool,
    primary: Mutex<Option<Primary>>,
    /// The node from which a primary copies data before it leads its group. Locked after `primary`.
    source: Mutex<Option<Primary>>,
    /// The version under which the newest such copy began.
    copy_version: AtomicU64,
    /// The link's thread should skip its next pause.
    is_hurried: AtomicBool,
    changed: Condvar,
    /// Held while a batch of the stream is applied.
    pub(crate) applying: Mutex<()>,
    /// Number of clients in DEBUG SLEEP, which stalls the link.
    halts: AtomicUsize,
    /// `replica-read-only` has been changed, so the data may have writes that are in no log.
    pub was_writable: AtomicBool,
    view: Mutex<LinkView>,
    divergence: Mutex<Option<Divergence>>,
    /// The bytes that a write has needed, if it has failed for lack of them; otherwise 0.
    lacked: AtomicUsize,
}

impl PrimaryLink {
    fn lock_primary(&self) -> MutexGuard<'_, Option<Primary>> {
        self.primary.lock()
    }

    /// The role's version, cheap enough to poll each iteration.
    #[inline]
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// Whether this server is a replica.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.follows.load(Ordering::Acquire)
    }

    /// Whether this replica is connected and applies the primary's stream.
    #[inline]
    pub fn is_linked(&self) -> bool {
        self.linked.load(Ordering::Acquire)
    }

    /// Returns the configured primary, if any.
    pub fn primary(&self) -> Option<Primary> {
        self.lock_primary().clone()
    }

    /// Changes the primary, which the link's thread will act on.
    pub(crate) fn set(&self, primary: Option<Primary>) {
        self.change(primary, Relocation::None);
    }

    /// Changes the primary.
    fn change(&self, primary: Option<Primary>, relocation: Relocation) {
        let mut current = self.lock_primary();
        self.linked.store(false, Ordering::Release);
        self.follows.store(primary.is_some(), Ordering::Release);
        *current = primary;
        *self.source.lock() = None;
        let mut view = self.view.lock();
        let was_unrelated = current.is_some() && view.freshness == Freshness::Unrelated;
        let is_unrelated =
            was_unrelated || matches!(relocation, Relocation::Leaving | Relocation::Displaced);
        let has_left_data =
            if was_unrelated { view.has_left_data } else { relocation == Relocation::Leaving };
        let freshness = match relocation {
            _ if is_unrelated => Freshness::Unrelated,
            Relocation::SamePrimary => view.freshness,
            _ => Freshness::Unknown,
        };
        *view = LinkView { freshness, has_left_data, ..LinkView::default() };
        self.version.fetch_add(1, Ordering::AcqRel);
        self.changed.notify_all();
    }

    /// Starts replicating from `primary`, for REPLICAOF or the `replicaof` directive.
    pub fn follow(&self, primary: Primary) {
        self.set(Some(primary));
    }

    /// Goes on with the same cluster node at its new address.
    pub(crate) fn follow_moved(&self, primary: Primary) {
        self.change(Some(primary), Relocation::SamePrimary);
    }

    /// Starts replicating from a primary of another cluster shard.
    pub(crate) fn follow_other_shard(&self, primary: Primary, relocation: Relocation) {
        self.change(Some(primary), relocation);
    }

    /// Makes a primary copy data from `source`, or stop that. Does nothing on a replica.
    pub fn copy_from(&self, source: Option<Primary>) {
        let primary = self.lock_primary();
        let mut current = self.source.lock();
        if primary.is_some() || *current == source {
            return;
        }
        *current = source;
        self.linked.store(false, Ordering::Release);
        *self.view.lock() = LinkView::default();
        self.copy_version.store(self.version() + 1, Ordering::Release);
        self.version.fetch_add(1, Ordering::AcqRel);
        self.changed.notify_all();
    }

    /// Whether this server has copied data as a primary since the role had this version.
    pub fn has_copied_since(&self, version: u64) -> bool {
        version < self.copy_version.load(Ordering::Acquire)
    }

    /// Ends the link thread's pause between two attempts.
    pub fn retry_now(&self) {
        let _current = self.lock_primary();
        self.is_hurried.store(true, Ordering::Relaxed);
        self.changed.notify_all();
    }

    /// Records that the data was dropped, or belongs to another shard.
    pub(crate) fn forget_data(&self) {
        let mut view = self.view.lock();
        view.freshness = Freshness::Unrelated;
        // Whatever is loaded next is other data.
        view.has_left_data = false;
    }

    /// Waits up to `timeout` for the version to differ from `known`. Returns the server to take
    /// data from, and the version.
    pub fn await_change(&self, known: u64, timeout: Duration) -> (Option<Primary>, u64) {
        let mut current = self.lock_primary();
        if self.version() == known && !self.is_hurried.load(Ordering::Relaxed) {
            self.changed.wait_for(&mut current, timeout);
        }
        self.is_hurried.store(false, Ordering::Relaxed);
        (current.clone().or_else(|| self.source.lock().clone()), self.version())
    }

    /// Ends the link thread's connection or its wait, before a promotion or at shutdown.
    pub fn interrupt(&self) {
        let _current = self.lock_primary();
        self.version.fetch_add(1, Ordering::AcqRel);
        self.changed.notify_all();
    }

    /// Takes the lock for applying a batch; `None` if `version` is outdated.
    pub fn begin_batch(&self, version: u64) -> Option<BatchLock<'_>> {
        let batch = self.applying.lock();
        (self.version() == version).then_some(batch)
    }

    /// The first write that could not be applied to the current data, if any.
    pub fn divergence(&self) -> Option<Divergence> {
        self.divergence.lock().clone()
    }

    /// Records a write that could not be applied. Returns true for the first one.
    pub(crate) fn diverge(&self, divergence: Divergence) -> bool {
        let mut current = self.divergence.lock();
        if current.is_some() {
            return false;
        }
        *current = Some(divergence);
        true
    }

    /// Records that a write has failed, because there was no room for `bytes`.
    pub(crate) fn note_lack(&self, bytes: usize) {
        self.lacked.fetch_max(bytes.max(1), Ordering::Relaxed);
    }

    /// The bytes for lack of which a write has failed since the last call, if one has.
    pub fn take_lack(&self) -> Option<usize> {
        Some(self.lacked.swap(0, Ordering::Relaxed)).filter(|bytes| *bytes > 0)
    }

    /// Forgets the divergence, because the data is replaced or has become the primary's.
    pub(crate) fn end_divergence(&self) -> Option<Divergence> {
        self.divergence.lock().take()
    }

    /// Stalls or resumes the link.
    pub(crate) fn halt(&self, on: bool) {
        if on {
            self.halts.fetch_add(1, Ordering::AcqRel)
        } else {
            self.halts.fetch_sub(1, Ordering::AcqRel)
        };
    }

    /// Whether DEBUG SLEEP stalls the link.
    pub fn is_halted(&self) -> bool {
        self.halts.load(Ordering::Acquire) > 0
    }

    /// The link's status.
    pub fn view(&self) -> LinkView {
        *self.view.lock()
    }

    /// Updates the link's status, unless the primary has changed since `version`.
    pub fn show(&self, version: u64, change: impl FnOnce(&mut LinkView)) {
        // Take this lock first, because `set` resets the view under it.
        let _primary = self.lock_primary();
        if self.version() != version {
            return;
        }
        let mut view = self.view.lock();
        let was_linked = view.state == LinkState::Connected;
        let was_syncing = view.state == LinkState::Sync;
        change(&mut view);
        if was_syncing && view.state == LinkState::Connect {
            view.failed_syncs = view.failed_syncs.saturating_add(1);
        }
        if view.state == LinkState::Connected {
            view.failed_syncs = 0;
            view.freshness = Freshness::At(view.last_io_ms);
        } else if was_linked {
            view.freshness = Freshness::At(view.down_since_ms);
        }
        self.linked.store(view.state == LinkState::Connected, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn updates_for_an_earlier_primary_are_ignored() {
        let primary_link = PrimaryLink::default();
        assert!(!primary_link.is_on() && primary_link.primary().is_none());
        primary_link.follow(Primary { host: "a".into(), port: 1 });
        let version = primary_link.version();
        assert!(primary_link.is_on() && !primary_link.is_linked());
        primary_link.show(version, |view| view.state = LinkState::Connected);
        assert!(primary_link.is_linked() && primary_link.begin_batch(version).is_some());
        primary_link.follow(Primary { host: "b".into(), port: 2 });
        assert!(!primary_link.is_linked() && primary_link.begin_batch(version).is_none());
        primary_link.show(version, |view| view.state = LinkState::Connected);
        assert!(!primary_link.is_linked());
        let (primary, later) = primary_link.await_change(version, Duration::ZERO);
        assert_eq!(primary.map(|primary| primary.port), Some(2));
        assert!(later > version);
    }

    /// R9.6
    #[test]
    fn data_keeps_its_age_only_while_the_primary_is_the_same_node() {
        let at = |host: &str| Primary { host: host.into(), port: 1 };
        let primary_link = PrimaryLink::default();
        primary_link.follow(at("a"));
        primary_link.show(primary_link.version(), |view| view.state = LinkState::Connected);

        primary_link.follow_moved(at("b"));
        assert!(matches!(primary_link.view().freshness, Freshness::At(_)));
        primary_link.follow(at("c"));
        assert_eq!(primary_link.view().freshness, Freshness::Unknown);
    }
}
