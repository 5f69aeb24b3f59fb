//! The changed keys of one shard, on their way into the indexes.
//!
//! A writer notes its key under the shard's lock. A key is listed once, however often it changes.
//! One thread at a time has the lane's turn: it takes keys from the front, copies them in the same
//! hold of the shard's lock, and keeps the turn until they are indexed. So the versions of a key are
//! indexed in order, and a thread that holds every shard can wait for the turn.
//!
//! `noted` counts the keys that have entered the list, and `applied` those that are indexed. A write
//! is in the indexes once `applied` has reached the value that `noted` had after it.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use ochre_base::memory::Uncounted;
use ochre_keyspace::shard::{DbIndex, Follower};
use ochre_os::sync::Mutex;

/// Counters over all shards' queues of changed keys.
#[derive(Debug, Default)]
pub(crate) struct Totals {
    /// Number of writes so far.
    writes: AtomicU64,
    /// Number of changed keys that are queued and not yet indexed.
    pub(crate) backlog: AtomicU64,
}

#[derive(Debug, Default)]
pub(crate) struct Lane {
    list: Mutex<List>,
    pub(crate) turn: Mutex<()>,
    pub(crate) noted: AtomicU64,
    pub(crate) applied: AtomicU64,
    /// The version of the catalog whose key prefixes the shard watches.
    pub(crate) follows: AtomicU64,
}

#[derive(Debug, Default)]
struct List {
    names: VecDeque<Arc<[u8]>>,
    notes: HashMap<Arc<[u8]>, Note>,
}

/// The metadata of a key that is queued for indexing.
#[derive(Debug)]
pub(crate) struct Note {
    /// The sequence number of the key's last write.
    pub(crate) write: u64,
    /// The memory that the indexes will free, because the key was evicted.
    pub(crate) freeing: Uncounted,
}

impl Lane {
    /// Queues a key for indexing. `write` is the number of the write that changed it, or 0 for an
    /// expiry.
    pub(crate) fn note(&self, name: &[u8], write: u64, totals: &Totals) {
        let mut list = self.list.lock();
        if let Some(last) = list.notes.get_mut(name) {
            last.write = write.max(last.write);
            return;
        }
        let name = Arc::from(name);
        list.names.push_back(Arc::clone(&name));
        list.notes.insert(name, Note { write, freeing: Uncounted::default() });
        totals.backlog.fetch_add(1, SeqCst);
        self.noted.fetch_add(1, SeqCst);
    }

    /// Records that the indexes will free `bytes` when they process a queued key.
    pub(crate) fn expect_freeing(&self, name: &[u8], bytes: usize) {
        if let Some(note) = self.list.lock().notes.get_mut(name) {
            note.freeing.set(bytes);
        }
    }

    /// Takes the first key from the indexing queue.
    pub(crate) fn take(&self) -> Option<(Arc<[u8]>, Note)> {
        let mut list = self.list.lock();
        let name = list.names.pop_front()?;
        let taken = list.notes.remove_entry(&name);
        debug_assert_eq!(list.names.len(), list.notes.len(), "a key is listed once");
        // Free the memory that a burst of writes has left.
        if list.names.is_empty() && list.names.capacity() > 16 {
            *list = List::default();
        }
        taken
    }
}

/// Observes a shard's writes, and queues the written keys for indexing.
#[derive(Debug)]
pub(crate) struct Listener {
    pub(crate) lane: Arc<Lane>,
    pub(crate) totals: Arc<Totals>,
    pub(crate) prefixes: Prefixes,
}

impl Follower for Listener {
    fn follows(&self, db: DbIndex, name: &[u8]) -> bool {
        db == 0 && self.prefixes.cover(name)
    }

    fn note(&self, name: &[u8]) {
        self.lane.note(name, self.totals.writes.fetch_add(1, SeqCst) + 1, &self.totals);
    }
}

/// The prefixes of all indexes, sorted. None is a prefix of another.
#[derive(Debug, Clone, Default)]
pub(crate) struct Prefixes(Arc<[Vec<u8>]>);

impl Prefixes {
    pub(crate) fn new(mut all: Vec<Vec<u8>>) -> Self {
        all.sort_unstable();
        all.dedup_by(|longer, shorter| longer.starts_with(shorter));
        Self(all.into())
    }

    /// Whether a key begins with one of the prefixes. O(log n).
    pub(crate) fn cover(&self, name: &[u8]) -> bool {
        let before = self.0.partition_point(|prefix| **prefix <= *name);
        self.0[..before].last().is_some_and(|prefix| name.starts_with(prefix))
    }
}

#[cfg(test)]
proptest::proptest! {
    #[test]
    fn prefixes_agree_with_a_scan(all in proptest::collection::vec("[ab]{0,4}", 0..6), name in "[ab]{0,5}") {
        let prefixes = Prefixes::new(all.iter().map(|prefix| prefix.clone().into_bytes()).collect());
        assert_eq!(prefixes.cover(name.as_bytes()), all.iter().any(|prefix| name.starts_with(prefix)));
    }
}
