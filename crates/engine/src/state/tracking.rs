//! Shared state of client-side caching. The tracked keys themselves are stored in their shards.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize};

use ochre_base::memory::Uncounted;
use ochre_keyspace::shard::DbIndex;
use ochre_pubsub::Prefixes;

/// The tracking state shared by all event loops.
#[derive(Debug, Default)]
pub struct TrackingTables {
    /// The prefixes registered by BCAST clients.
    pub prefixes: Prefixes,
    /// Number of clients with tracking enabled.
    pub clients: AtomicUsize,
    /// Number of tracked keys in all shards. May briefly lag behind a writer.
    pub keys: AtomicI64,
    /// Bytes of the tracked keys' names and of their client registrations.
    pub(crate) bytes: AtomicI64,
    /// A client has ever redirected its invalidations to another.
    pub(crate) has_redirects: AtomicBool,
    /// The position at which trimming resumes.
    pub(crate) cursor: AtomicUsize,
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
    _size: Uncounted,
}

impl NameList {
    pub(crate) fn of(keys: &[(&[u8], DbIndex)]) -> Arc<Self> {
        Arc::new(Self {
            _size: Uncounted::new(keys.iter().map(|(name, _)| name.len()).sum()),
            keys: keys.iter().map(|&(name, db)| (Box::from(name), db)).collect(),
        })
    }

    /// The distinct names.
    pub(crate) fn names(&self) -> impl Iterator<Item = &[u8]> {
        self.keys.chunk_by(|one, next| one.0 == next.0).map(|same| &*same[0].0)
    }
}
