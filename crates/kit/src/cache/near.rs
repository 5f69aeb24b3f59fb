//! The in-process cache, kept valid by the server's client tracking.
//!
//! The server sends a message when a key changes that this process has read. [`Stripes`] counts
//! these messages by the hash of the key, for all caches of a kit. An entry remembers the count
//! from *before* its read was sent, and is valid while the count is the same: so a message that
//! arrives before the entry is inserted is not missed. An entry is also valid only while the
//! [`TrackingLease`] of its connection holds, that is, while such messages still arrive.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use redis::{PushInfo, PushKind, Value as Reply};
use tokio::time::Instant;

use super::Key;
use crate::clock::{LONGEST, steady_now};
use crate::link::TrackingLease;

/// Number of invalidation stripes. Entries in the same stripe are invalidated together.
const STRIPES: usize = 16_384;

/// Invalidation counters, one per stripe of keys.
pub(crate) struct Stripes {
    counts: Box<[AtomicU32]>,
    epoch: AtomicU64,
}

/// The state of a key's stripe at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct StripeVersion {
    stripe: usize,
    count: u32,
    epoch: u64,
}

impl Default for Stripes {
    fn default() -> Self {
        Stripes {
            counts: (0..STRIPES).map(|_| AtomicU32::new(0)).collect(),
            epoch: AtomicU64::new(0),
        }
    }
}

impl Stripes {
    pub(crate) fn receive(&self, push: &PushInfo) {
        match (&push.kind, &*push.data) {
            (PushKind::Invalidate, [Reply::Array(keys)]) => {
                for key in keys {
                    if let Reply::BulkString(key) = key {
                        self.invalidate(key);
                    }
                }
            }
            // The server was flushed.
            (PushKind::Invalidate, _) => {
                self.epoch.fetch_add(1, Ordering::SeqCst);
            }
            _ => {}
        }
    }

    pub(super) fn invalidate(&self, key: &[u8]) {
        self.counts[stripe(key)].fetch_add(1, Ordering::SeqCst);
    }

    /// Records the state of a key's stripe. Call this before reading the key from the server.
    pub(super) fn version(&self, key: &[u8]) -> StripeVersion {
        self.version_at(stripe(key))
    }

    fn version_at(&self, stripe: usize) -> StripeVersion {
        let count = self.counts[stripe].load(Ordering::SeqCst);
        StripeVersion { stripe, count, epoch: self.epoch.load(Ordering::SeqCst) }
    }
}

fn stripe(key: &[u8]) -> usize {
    (xxhash_rust::xxh3::xxh3_64(key) % STRIPES as u64) as usize
}

/// The in-process level of a cache.
pub(super) struct Near<K, V> {
    entries: quick_cache::sync::Cache<K, Entry<V>>,
}

struct Entry<V> {
    value: Option<Arc<V>>,
    seen: StripeVersion,
    tracking_lease: TrackingLease,
    fresh_until: Instant,
    stale_until: Instant,
}

impl<V> Clone for Entry<V> {
    fn clone(&self) -> Self {
        Entry { value: self.value.clone(), tracking_lease: self.tracking_lease.clone(), ..*self }
    }
}

impl<K: Key, V> Near<K, V> {
    pub(super) fn new(entries: u64) -> Self {
        let capacity = usize::try_from(entries).unwrap_or(usize::MAX).max(1);
        Near { entries: quick_cache::sync::Cache::new(capacity) }
    }

    /// Returns the local value if it is fresh and has not been invalidated.
    pub(super) fn valid(&self, key: &K, stripes: &Stripes) -> Option<Option<Arc<V>>> {
        let entry = self.entries.get(key)?;
        let now = steady_now();
        let is_current =
            stripes.version_at(entry.seen.stripe) == entry.seen && entry.tracking_lease.holds(now);
        let is_valid = is_current && now < entry.fresh_until;
        is_valid.then_some(entry.value)
    }

    /// Returns the last known value, as a fallback when the server and source are unavailable.
    pub(super) fn last(&self, key: &K) -> Option<Option<Arc<V>>> {
        let entry = self.entries.get(key)?;
        (steady_now() < entry.stale_until).then_some(entry.value)
    }

    pub(super) fn insert(
        &self,
        key: K,
        value: Option<Arc<V>>,
        seen: StripeVersion,
        tracking_lease: TrackingLease,
        fresh: Duration,
        stale: Duration,
    ) {
        let now = steady_now();
        let fresh_until = now + fresh.min(LONGEST);
        let stale_until = fresh_until + stale.min(LONGEST);
        self.entries.insert(key, Entry { value, seen, tracking_lease, fresh_until, stale_until });
    }

    pub(super) fn remove(&self, key: &K) {
        self.entries.remove(key);
    }

    pub(super) fn len(&self) -> u64 {
        self.entries.len() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalidation_between_reply_and_entry_is_not_missed() {
        let near = Near::<u32, u32>::new(10);
        let stripes = Stripes::default();
        let hour = Duration::from_secs(3600);
        let seen = stripes.version(b"key");
        near.insert(7, Some(Arc::new(1)), seen, TrackingLease::unlimited(), hour, hour);
        assert_eq!(near.valid(&7, &stripes), Some(Some(Arc::new(1))));
        let seen = stripes.version(b"key");
        let keys = vec![Reply::Array(vec![Reply::BulkString(b"key".to_vec())])];
        stripes.receive(&PushInfo { kind: PushKind::Invalidate, data: keys });
        near.insert(7, Some(Arc::new(2)), seen, TrackingLease::unlimited(), hour, hour);
        assert_eq!(near.valid(&7, &stripes), None);
        assert_eq!(near.last(&7), Some(Some(Arc::new(2))));
    }

    #[test]
    fn a_flush_invalidates_all_entries() {
        let near = Near::<u32, u32>::new(10);
        let stripes = Stripes::default();
        near.insert(
            7,
            None,
            stripes.version(b"key"),
            TrackingLease::unlimited(),
            Duration::from_secs(9),
            Duration::ZERO,
        );
        assert_eq!(near.valid(&7, &stripes), Some(None));
        stripes.receive(&PushInfo { kind: PushKind::Invalidate, data: vec![Reply::Nil] });
        assert_eq!(near.valid(&7, &stripes), None);
    }
}
