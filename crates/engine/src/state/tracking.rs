//! Shared state of client-side caching. The tracked keys themselves are stored in their shards.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize};

use ochre_base::ledger::{Held, holder};
use ochre_base::padded::CachePadded;
use ochre_keyspace::notify::Reader;
use ochre_keyspace::shard::DbIndex;
use ochre_pubsub::Prefixes;

/// The tracking state shared by all event loops.
#[derive(Debug)]
pub struct TrackingTables {
    /// The prefixes registered by BCAST clients.
    pub prefixes: Prefixes,
    /// Number of clients with tracking enabled.
    pub clients: AtomicUsize,
    /// The size of all shards' tables, without the changes that workers have not added yet.
    size: CachePadded<TableSize<AtomicI64>>,
    /// A client has ever redirected its invalidations to another.
    pub(crate) has_redirects: AtomicBool,
}

impl TrackingTables {
    pub(crate) fn new(loops: usize) -> Self {
        Self {
            prefixes: Prefixes::new(loops),
            clients: AtomicUsize::new(0),
            size: CachePadded::default(),
            has_redirects: AtomicBool::new(false),
        }
    }

    /// The size of the tables, with a worker's own change.
    pub(crate) fn size(&self, own: TableSize) -> TableSize {
        TableSize {
            keys: self.size.keys.load(Relaxed) + own.keys,
            bytes: self.size.bytes.load(Relaxed) + own.bytes,
        }
    }

    /// Moves a change to the shared size.
    #[inline]
    pub(crate) fn absorb(&self, change: &mut TableSize) {
        if *change != TableSize::default() {
            self.size.keys.fetch_add(std::mem::take(&mut change.keys), Relaxed);
            self.size.bytes.fetch_add(std::mem::take(&mut change.bytes), Relaxed);
        }
    }
}

/// The size of tracking tables, or a change of it.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TableSize<T = i64> {
    pub(crate) keys: T,
    /// Bytes of the keys' names and of their registrations.
    pub(crate) bytes: T,
}

impl TableSize {
    /// A lower bound of the tables' memory, in bytes.
    pub(crate) fn memory(self) -> i64 {
        self.bytes + self.keys * size_of::<(Box<[u8]>, Vec<Reader>)>() as i64
    }

    /// Counts a key out, with its readers.
    pub(crate) fn remove(&mut self, name: &[u8], readers: &[Reader]) {
        self.keys -= 1;
        self.bytes -= (name.len() + size_of_val(readers)) as i64;
    }
}

/// The reason for an invalidation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// The client read the keys. Ignored if it has since switched to BCAST.
    Read,
    /// The keys match one of the client's BCAST prefixes.
    Prefix,
    /// Everything was flushed.
    Flush,
    /// Another client redirects its invalidations to this one.
    Redirect,
}

impl Cause {
    /// Whether the invalidation applies to a client. `by_prefix` is true for a client in BCAST
    /// mode.
    pub(crate) fn concerns(self, by_prefix: bool) -> bool {
        match self {
            Self::Read => !by_prefix,
            Self::Prefix => by_prefix,
            Self::Flush | Self::Redirect => true,
        }
    }
}

/// The names of invalidated keys; `None` for all keys.
pub type Names = Option<Arc<NameList>>;

/// Key names on their way to tracking clients. They do not count towards `maxmemory`.
#[derive(Debug)]
pub struct NameList {
    /// The sorted names, each with the database of its change. Tracking by key knows no databases,
    /// and gives 0.
    pub(crate) keys: Vec<(Box<[u8]>, DbIndex)>,
    _size: Held<holder::Tracking>,
}

impl NameList {
    pub(crate) fn of(keys: &[(&[u8], DbIndex)]) -> Arc<Self> {
        Arc::new(Self {
            _size: Held::new(keys.iter().map(|(name, _)| name.len()).sum()),
            keys: keys.iter().map(|&(name, db)| (Box::from(name), db)).collect(),
        })
    }

    /// The distinct names.
    pub(crate) fn names(&self) -> impl Iterator<Item = &[u8]> {
        self.keys.chunk_by(|one, next| one.0 == next.0).map(|same| &*same[0].0)
    }
}
