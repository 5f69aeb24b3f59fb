//! Shared state of client-side caching. The tracked keys themselves are stored in their shards.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicUsize};

use ochre_pubsub::Prefixes;

/// The tracking state shared by all event loops.
#[derive(Debug, Default)]
pub struct TrackingTables {
    /// Clients that cache by prefix.
    pub prefixes: Prefixes,
    /// Clients that track.
    pub clients: AtomicUsize,
    /// Keys in the tables of all shards. It may be behind a writer by a moment.
    pub keys: AtomicI64,
    /// The position at which trimming resumes.
    pub(crate) cursor: AtomicUsize,
}

/// The reason for an invalidation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// The client read the keys. Ignored if it has since switched to BCAST.
    Read,
    /// The keys begin with its prefix.
    Prefix,
    /// Everything was flushed.
    Flush,
    /// Another client redirects its invalidations to this one.
    Redirect,
}

/// Names that are stale; `None`: all of them.
pub type Names = Option<Arc<[Box<[u8]>]>>;
