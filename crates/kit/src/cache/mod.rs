//! Caches in front of a source such as a database: two levels, one load at a time, consistent with
//! writes.
//!
//! **Levels.** `near` holds values in this process, invalidated by client tracking. `entry` defines
//! their encoding on the server.
//!
//! **Loads** (`load`). A missing value is loaded by one task of one process, which holds a *lease*
//! on the server. The value is stored only if the lease is still held; an invalidation revokes it.
//! This follows the leases of Facebook's memcache (Nishtala et al., NSDI 2013).
//!
//! **Writes** (`update`). A writer removes value and lease and leaves a *mark*. No value can be
//! stored while the mark exists. When the write is done, the writer removes value and lease again,
//! and its mark. While the server refuses that, this process reads the key from the source.
//!
//! **Consistency.** A reader gets the result of a query, to the server or the source, that started
//! after the reader arrived. It may also get the result of an earlier load that was stored, because
//! nothing has then invalidated the lease. So readers share queries, and none gets a value from
//! before a completed update.

mod breaker;
mod builder;
mod entry;
mod known;
mod load;
mod near;
mod removals;
mod source;
mod update;
mod warm;

use std::collections::HashMap;
use std::fmt::Display;
use std::hash::Hash;
use std::sync::{Arc, Mutex, PoisonError};

use serde::Serialize;
use serde::de::DeserializeOwned;

pub use builder::CacheBuilder;
pub use entry::Format;
pub(crate) use near::Stripes;
pub(crate) use removals::Removals;
pub use warm::Warmed;

use crate::error::{Error, Result};
use crate::hot::HotKeys;
use crate::metrics::Counter;
use builder::Settings;
use load::Flights;
use near::Near;

/// A cache key, such as a number or a string. Different keys must have different `Display` output.
///
/// # Examples
/// ```
/// use ochre_kit::BoxError;
///
/// # #[tokio::main]
/// # async fn main() -> Result<(), ochre_kit::BoxError> {
/// # let kit = ochre_kit::Kit::embedded().await?;
/// let load = |word: String| async move { Ok::<_, BoxError>(Some(word.len())) };
/// let lengths = kit.cache("length", load).build();
///
/// assert_eq!(lengths.get(&"tea".to_owned()).await?.as_deref(), Some(&3));
/// # Ok(()) }
/// ```
pub trait Key: Display + Clone + Eq + Hash + Send + Sync + 'static {}

impl<T: Display + Clone + Eq + Hash + Send + Sync + 'static> Key for T {}

/// A cached value, job or message: any thread-safe type that `serde` can serialize and deserialize.
///
/// # Examples
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), ochre_kit::BoxError> {
/// # let kit = ochre_kit::Kit::embedded().await?;
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct Parcel {
///     grams: u32,
/// }
///
/// kit.queue("parcels").send(&Parcel { grams: 500 }).await?;
/// # Ok(()) }
/// ```
pub trait Value: Serialize + DeserializeOwned + Send + Sync + 'static {}

impl<T: Serialize + DeserializeOwned + Send + Sync + 'static> Value for T {}

/// A two-level cache in front of a source. Clones share all state.
///
/// # Examples
/// ```
/// use ochre_kit::BoxError;
///
/// # #[tokio::main]
/// # async fn main() -> Result<(), ochre_kit::BoxError> {
/// # let kit = ochre_kit::Kit::embedded().await?;
/// let load = |id: u64| async move { Ok::<_, BoxError>((id == 7).then_some(250_u32)) };
/// let prices = kit.cache("price", load).build();
///
/// assert_eq!(prices.get(&7).await?.as_deref(), Some(&250));
/// assert_eq!(prices.get(&8).await?, None);
///
/// // The next read loads the price again.
/// prices.invalidate(&7).await?;
/// # Ok(()) }
/// ```
pub struct Cache<K, V> {
    inner: Arc<Inner<K, V>>,
}

struct Inner<K, V> {
    settings: Settings<K, V>,
    near: Option<Near<K, V>>,
    flights: Flights<K, V>,
    breaker: breaker::Breaker,
    /// Keys whose old value may still be on the server, with the number of updates since.
    unconfirmed: Mutex<HashMap<K, usize>>,
    /// Limits concurrent loads from the source.
    loads: tokio::sync::Semaphore,
    hot: Mutex<HotKeys<K>>,
    counts: Counts,
}

/// A cache's counters in this process, since it was built.
///
/// # Examples
/// ```
/// use ochre_kit::BoxError;
///
/// # #[tokio::main]
/// # async fn main() -> Result<(), ochre_kit::BoxError> {
/// # let kit = ochre_kit::Kit::embedded().await?;
/// let load = |id: u64| async move { Ok::<_, BoxError>(Some(format!("user {id}"))) };
/// let users = kit.cache("counted user", load).build();
/// users.get(&1).await?;
///
/// assert_eq!(users.stats().loads, 1);
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CacheStats {
    /// Reads served from the in-process cache.
    pub near_hits: u64,
    /// Lookups served by the server; many reads may share one.
    pub server_hits: u64,
    /// Loads from the source; many reads may share one.
    pub loads: u64,
    /// Loads that failed.
    pub failures: u64,
    /// Lookups served with a stale value.
    pub stale: u64,
    /// Entries in the in-process cache.
    pub near_entries: u64,
}

struct Counts {
    near_hits: Counter,
    server_hits: Counter,
    loads: Counter,
    failures: Counter,
    stale: Counter,
}

impl Counts {
    /// Creates the counters for the named cache.
    fn new(cache: &str) -> Counts {
        Counts {
            near_hits: Counter::of_reads(cache, "process"),
            server_hits: Counter::of_reads(cache, "server"),
            loads: Counter::of_reads(cache, "source"),
            failures: Counter::of_reads(cache, "failed source"),
            stale: Counter::of_reads(cache, "stale value"),
        }
    }
}

/// The server-side names derived from one cache key.
struct Names {
    value: String,
    load: String,
    write: String,
    late: String,
    channel: String,
}

impl<K, V> Clone for Cache<K, V> {
    fn clone(&self) -> Self {
        Cache { inner: self.inner.clone() }
    }
}

impl<K, V> std::fmt::Debug for Cache<K, V> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Cache").field("name", &self.inner.settings.name).finish_non_exhaustive()
    }
}

impl<K: Key, V: Value> Cache<K, V> {
    /// Returns a key's value from this process, the server or the source, in that order. `None`
    /// means that the key does not exist.
    ///
    /// # Errors
    /// [`Error::Load`] if the source failed and no stale value is left. The key is then not loaded
    /// again for one second.
    pub async fn get(&self, key: &K) -> Result<Option<Arc<V>>> {
        let inner = &self.inner;
        inner.hot.lock().unwrap_or_else(PoisonError::into_inner).record(key);
        let stripes = &inner.settings.kit.shared.stripes;
        if let Some(value) = inner.near.as_ref().and_then(|near| near.valid(key, stripes)) {
            inner.counts.near_hits.add_one();
            return Ok(value);
        }
        inner.fetch(key).await.map_err(Error::Load)
    }

    /// The keys that were read most since the cache was built, with their counts. At most 100 are
    /// tracked.
    pub fn hot_keys(&self, most: usize) -> Vec<(K, u64)> {
        self.inner.hot.lock().unwrap_or_else(PoisonError::into_inner).first(most)
    }

    /// Returns the cache's counters in this process.
    pub fn stats(&self) -> CacheStats {
        let counts = &self.inner.counts;
        CacheStats {
            near_hits: counts.near_hits.value(),
            server_hits: counts.server_hits.value(),
            loads: counts.loads.value(),
            failures: counts.failures.value(),
            stale: counts.stale.value(),
            near_entries: self.inner.near.as_ref().map_or(0, Near::len),
        }
    }
}
