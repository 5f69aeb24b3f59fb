//! Settings of a cache.

use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::{Stream, StreamExt, stream::BoxStream};

use super::breaker::Breaker;
use super::entry::{Codec, Format};
use super::known::Known;
use super::load::Flights;
use super::near::Near;
use super::{Cache, Counts, Inner, Key, Names, Value};
use crate::clock::{LONGEST, millis};
use crate::error::BoxError;
use crate::hot::HotKeys;
use crate::kit::Kit;
use crate::random;

/// Number of hot keys that a cache reports.
const HOT_KEYS: usize = 100;

pub(super) type Loading<V> = Pin<Box<dyn Future<Output = Result<Option<V>, BoxError>> + Send>>;
type VersionOf<V> = Box<dyn Fn(&V) -> u64 + Send + Sync>;
type Load<K, V> = Box<dyn Fn(K) -> Loading<V> + Send + Sync>;
pub(super) type Keys<K> = Box<dyn Fn() -> BoxStream<'static, K> + Send + Sync>;

/// Configures a cache. The defaults suit most uses.
///
/// # Examples
/// ```
/// # use std::time::Duration;
/// use ochre_kit::BoxError;
///
/// # #[tokio::main]
/// # async fn main() -> Result<(), ochre_kit::BoxError> {
/// # let kit = ochre_kit::Kit::embedded().await?;
/// let load = |id: u64| async move { Ok::<_, BoxError>(Some(format!("user {id}"))) };
/// let users = kit.cache("profile", load).ttl(Duration::from_secs(60)).local(1000).build();
///
/// assert!(users.get(&1).await?.is_some());
/// # Ok(()) }
/// ```
#[must_use = "a cache has to be built"]
pub struct CacheBuilder<K, V> {
    settings: Settings<K, V>,
}

pub(super) struct Settings<K, V> {
    pub(super) kit: Kit,
    pub(super) name: String,
    pub(super) load: Load<K, V>,
    pub(super) ttl: Duration,
    /// Time for which a stale value may be served; `None` means the same as `ttl`.
    stale: Option<Duration>,
    pub(super) absent: Duration,
    local: u64,
    pub(super) loads: usize,
    pub(super) load_timeout: Duration,
    refresh_ahead: Duration,
    /// Consecutive failures that open the circuit breaker, and the time for which it stays open.
    breaker: (u32, Duration),
    pub(super) version: Option<VersionOf<V>>,
    pub(super) replica_lag: Duration,
    pub(super) known: Option<Known<K>>,
    pub(super) codec: Codec,
}

impl<K, V> std::fmt::Debug for CacheBuilder<K, V> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CacheBuilder").field("name", &self.settings.name).finish_non_exhaustive()
    }
}

impl Kit {
    /// Starts building a cache in front of a source, such as a database. `load` fetches a key's
    /// value. `Ok(None)` means that the key does not exist, which is cached too.
    pub fn cache<
        K: Key,
        V: Value,
        E: Into<BoxError>,
        F: Future<Output = Result<Option<V>, E>> + Send + 'static,
    >(
        &self,
        name: impl Into<String>,
        load: impl Fn(K) -> F + Send + Sync + 'static,
    ) -> CacheBuilder<K, V> {
        let load = move |key| -> Loading<V> {
            let loading = load(key);
            Box::pin(async move { loading.await.map_err(Into::into) })
        };

        let settings = Settings {
            kit: self.clone(),
            name: name.into(),
            load: Box::new(load),
            ttl: Duration::from_secs(300),
            stale: None,
            absent: Duration::from_secs(30),
            local: 10_000,
            loads: 64,
            load_timeout: Duration::from_secs(10),
            refresh_ahead: Duration::ZERO,
            breaker: (10, Duration::from_secs(1)),
            version: None,
            replica_lag: Duration::ZERO,
            known: None,
            codec: Codec::default(),
        };
        CacheBuilder { settings }
    }
}

impl<K: Key, V: Value> CacheBuilder<K, V> {
    /// Sets the time for which a value is fresh. Default: 5 minutes. Random jitter shortens it by
    /// up to a tenth, so that values loaded together do not expire together.
    pub fn ttl(mut self, fresh: Duration) -> Self {
        self.settings.ttl = fresh.min(LONGEST);
        self
    }

    /// Sets the extra time for which a stale value is served during a reload or a source failure.
    /// Default: the TTL.
    pub fn stale(mut self, longer: Duration) -> Self {
        self.settings.stale = Some(longer.min(LONGEST));
        self
    }

    /// Sets the TTL for keys that do not exist in the source. Default: 30 s.
    pub fn absent(mut self, ttl: Duration) -> Self {
        self.settings.absent = ttl.min(LONGEST);
        self
    }

    /// Sets the capacity of the in-process cache, in entries. Default: 10,000. With 0 every read
    /// asks the server.
    pub fn local(mut self, entries: u64) -> Self {
        self.settings.local = entries;
        self
    }

    /// Limits the concurrent loads of this process. Default: 64.
    pub fn loads(mut self, at_once: usize) -> Self {
        self.settings.loads = at_once.clamp(1, tokio::sync::Semaphore::MAX_PERMITS);
        self
    }

    /// Limits the time of one load. Default: 10 s. A load that takes longer is dropped and counts as
    /// failed, so that it does not block its key in all processes.
    pub fn load_timeout(mut self, limit: Duration) -> Self {
        self.settings.load_timeout = limit.min(LONGEST);
        self
    }

    /// Reloads a value in the background when it is read within this time before it goes stale. A
    /// value in steady use is then never stale. Default: off. At most half of the TTL counts.
    pub fn refresh_ahead(mut self, before: Duration) -> Self {
        self.settings.refresh_ahead = before;
        self
    }

    /// Configures the circuit breaker of the source. After `failures` failed loads in a row, of any
    /// keys, this process leaves the source alone for `pause`. Then one load tests it. Reads get
    /// stale values or [`Error::Load`](crate::Error::Load) meanwhile. Default: 10 and 1 s. With 0
    /// failures there is no breaker.
    pub fn breaker(mut self, failures: u32, pause: Duration) -> Self {
        self.settings.breaker = (failures, pause.min(LONGEST));
        self
    }

    /// Sets the function that returns a value's version, such as a counter in its row. An older
    /// version never replaces a newer one.
    pub fn version(mut self, of: impl Fn(&V) -> u64 + Send + Sync + 'static) -> Self {
        self.settings.version = Some(Box::new(of));
        self
    }

    /// Sets the maximum lag of a source that is read from replicas. Values loaded within this time
    /// after an update are not cached.
    pub fn replica_lag(mut self, most: Duration) -> Self {
        self.settings.replica_lag = most;
        self
    }

    /// Loads only keys of this set, so that requests for nonexistent keys do not reach the source.
    /// The set is a Bloom filter on the server, which one process rebuilds from `all` every hour.
    /// [`Cache::update`] and [`Cache::put`] add their keys; rows that other programs insert are
    /// hidden until the next rebuild. The streams are `'static`, because a task of its own reads them.
    pub fn known_keys<S: Stream<Item = K> + Send + 'static>(
        mut self,
        all: impl Fn() -> S + Send + Sync + 'static,
    ) -> Self {
        let all: Keys<K> = Box::new(move || all().boxed());
        self.settings.known = Some(Known::new(&self.settings.kit, &self.settings.name, all));
        self
    }

    /// Sets the serialization format on the server. Default: JSON.
    pub fn format(mut self, format: Format) -> Self {
        self.settings.codec.format = format;
        self
    }

    /// Compresses values larger than `over_bytes` with LZ4.
    #[cfg(feature = "lz4")]
    pub fn compress(mut self, over_bytes: usize) -> Self {
        self.settings.codec.compress_over = Some(over_bytes);
        self
    }

    /// Builds the cache.
    pub fn build(self) -> Cache<K, V> {
        let settings = self.settings;
        let inner = Inner {
            near: (settings.local > 0).then(|| Near::new(settings.local)),
            flights: Flights::default(),
            breaker: Breaker::new(settings.breaker.0, settings.breaker.1),
            unconfirmed: Mutex::default(),
            loads: tokio::sync::Semaphore::new(settings.loads),
            hot: Mutex::new(HotKeys::new(HOT_KEYS)),
            counts: Counts::new(&settings.name),
            settings,
        };
        Cache { inner: Arc::new(inner) }
    }
}

impl<K: Key, V: Value> Settings<K, V> {
    pub(super) fn names(&self, of: &K) -> Names {
        let name = format!("{}:{of}", self.name);
        let names = self.kit.names();
        Names {
            value: names.key("value", &name),
            load: names.key("load", &name),
            write: names.key("write", &name),
            late: names.key("late", &name),
            channel: names.channel(&name),
        }
    }

    /// The time before a value goes stale in which a read reloads it.
    pub(super) fn refresh_ahead(&self) -> Duration {
        self.refresh_ahead.min(self.ttl / 2)
    }

    /// The longest time that a value lives on the server.
    pub(super) fn longest(&self) -> std::time::Duration {
        (self.ttl + self.stale.unwrap_or(self.ttl)).max(self.absent)
    }

    /// Encodes a value for the server. Also returns its TTL in milliseconds.
    pub(super) fn encode(&self, value: Option<&V>) -> crate::Result<(Vec<u8>, u64)> {
        let version = value.and_then(|value| self.version.as_ref().map(|of| of(value)));
        let (fresh, stale) = match value {
            Some(_) => (self.ttl, self.stale.unwrap_or(self.ttl)),
            None => (self.absent, Duration::ZERO),
        };
        let fresh = random::between(fresh - fresh / 10, fresh);
        let bytes = self.codec.encode(value, version, stale)?;
        Ok((bytes, millis(fresh + stale)))
    }
}
