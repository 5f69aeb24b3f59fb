//! Shared state of client-side caching. The tracked keys themselves are stored in their shards.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicUsize};

use ochre_pubsub::Prefixes;

/// What of tracking all loops share.
#[derive(Debug, Default)]
pub struct TrackingTables {
    /// Clients that cache by prefix.
    pub prefixes: Prefixes,
    /// Clients that track.
    pub clients: AtomicUsize,
    /// Keys in the tables of all shards. It may be behind a writer by a moment.
    pub keys: AtomicI64,
    /// Where trimming goes on.
    pub(crate) cursor: AtomicUsize,
}

/// Why a client is told that something is stale.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// It read the keys. It means nothing to a client that tracks by prefix by now.
    Read,
    /// The keys begin with its prefix.
    Prefix,
    /// Everything was flushed.
    Flush,
    /// Another client that redirects to it is told.
    Redirect,
}

/// Names that are stale; none: all of them.
pub type Names = Option<Arc<[Box<[u8]>]>>;
