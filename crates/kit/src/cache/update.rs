//! Writes to the source that keep the cache consistent.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use redis::Value as Reply;
use tokio::time::{Instant, interval_at, timeout};

use super::{Cache, Inner, Key, Names, Value};
use crate::error::{Error, Result};
use crate::lock::millis;
use crate::script::{self, Call, request_id};

/// TTL of a writer's mark, which keeps others from storing values. Renewed every third of this
/// duration.
const MARK: Duration = Duration::from_secs(30);

/// Maximum delay at which a late `put` can still be recognized as stale.
const LATE: Duration = Duration::from_secs(10);

/// Maximum time for which an unresponsive server delays a write.
const PATIENCE: Duration = Duration::from_secs(2);

impl<K: Key, V: Value> Cache<K, V> {
    /// Changes the source, and removes the cached value. A read that begins after the update has
    /// returned never gets the old value. For a write that concerns several keys, call one update
    /// inside the other.
    ///
    /// If the server cannot be reached, the write is done anyway. The old value is then removed as
    /// soon as the server is back; until then other processes may read it.
    ///
    /// # Errors
    /// Returns only errors from `write`.
    pub async fn update<T, E, F: Future<Output = Result<T, E>>>(
        &self,
        key: &K,
        write: impl FnOnce() -> F,
    ) -> Result<T, E> {
        if let Some(known) = &self.inner.settings.known {
            known.add(key).await;
        }
        let mark = Mark::set(&self.inner, key).await;
        // Invalidate even after a failed write, which may still have taken effect.
        let written = mark.renew_during(write()).await;
        if let Some(known) = &self.inner.settings.known {
            // A filter whose build began during the write has missed the row and the first add.
            known.add(key).await;
        }
        mark.remove().await;
        written
    }

    /// Removes the cached value. Call this after changing the source without [`Cache::update`].
    pub async fn invalidate(&self, key: &K) -> Result<()> {
        let names = self.inner.settings.names(key);
        self.inner.unmark(key, &names, &request_id(), PATIENCE).await
    }

    /// Caches a value already written to the source (write-through), unless a newer version is
    /// cached. Shortly after an update or invalidation it stores nothing, since the value may be
    /// stale.
    ///
    /// # Errors
    /// [`Error::Misuse`] if the cache was built without [`version`](super::CacheBuilder::version).
    pub async fn put(&self, key: &K, value: V) -> Result<()> {
        let inner = &self.inner;
        if inner.settings.version.is_none() {
            return Err(Error::Misuse("put needs a cache that was built with a version"));
        }
        if let Some(known) = &inner.settings.known {
            known.add(key).await;
        }
        let names = inner.settings.names(key);
        let (bytes, keep_ms) = inner.settings.encode(Some(&value))?;
        let call =
            Call::new(&script::CACHE_PUT).key(&names.value).key(&names.write).key(&names.late);
        let reply =
            inner.settings.kit.shared.values.run(&call.arg(bytes).arg(keep_ms), PATIENCE).await;
        inner.forget(key, &names);
        reply.map(drop)
    }
}

impl<K: Key, V: Value> Inner<K, V> {
    async fn unmark(&self, key: &K, names: &Names, id: &str, patience: Duration) -> Result<()> {
        let lag = self.settings.replica_lag;
        let call = Call::new(&script::CACHE_UNMARK).key(&names.value).key(&names.load);
        let call = call.key(&names.write).key(&names.late).arg(id);
        let call = call.arg(if lag.is_zero() { 0 } else { millis(lag) }).arg(millis(LATE));
        let reply = self.settings.kit.shared.values.run(&call, patience).await;
        self.forget(key, names);
        reply.map(drop)
    }

    /// Removes the value from this process, without waiting for the server's message.
    fn forget(&self, key: &K, names: &Names) {
        if let Some(near) = &self.near {
            near.remove(key);
        }
        // A reply in flight may carry the old value.
        self.settings.kit.shared.stripes.invalidate(names.value.as_bytes());
    }
}

/// A server-side mark that blocks caching during a write. Dropping it removes it in the background.
struct Mark<K: Key, V: Value> {
    inner: Arc<Inner<K, V>>,
    key: K,
    id: String,
    is_set: bool,
}

impl<K: Key, V: Value> Mark<K, V> {
    async fn set(inner: &Arc<Inner<K, V>>, key: &K) -> Self {
        let mark = Mark { inner: inner.clone(), key: key.clone(), id: request_id(), is_set: true };
        if let Err(error) = mark.write(PATIENCE).await {
            tracing::warn!(%error, "failed to mark a cache update; writing anyway, so readers may see stale values");
        }
        mark
    }

    async fn write(&self, patience: Duration) -> Result<Reply> {
        let names = self.inner.settings.names(&self.key);
        let call = Call::new(&script::CACHE_MARK).key(names.value).key(names.load).key(names.write);
        let call = call.arg(&self.id).arg(millis(MARK));
        Ok(self.inner.settings.kit.shared.values.run(&call, patience).await?.0)
    }

    async fn renew_during<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        let mut third = interval_at(Instant::now() + MARK / 3, MARK / 3);
        loop {
            tokio::select! {
                done = &mut work => return done,
                _ = third.tick() => {
                    // Keep polling the work during the renewal, so that a slow server cannot delay
                    // it.
                    let renewal = timeout(PATIENCE, self.write(PATIENCE));
                    tokio::select! {
                        done = &mut work => return done,
                        renewed = renewal => if !matches!(renewed, Ok(Ok(_))) {
                            tracing::warn!("failed to renew a cache update mark; will retry");
                        }
                    }
                }
            }
        }
    }

    /// Returns when the mark is removed or the server times out. The removal then continues in the
    /// background.
    async fn remove(mut self) {
        let removal = self.start_removal();
        if timeout(PATIENCE, removal).await.is_err() {
            tracing::warn!("cache invalidation timed out; retrying in the background");
        }
    }

    /// Spawns the removal, so that a cancelled writer leaves no mark. It retries for as long as a
    /// stale value could live.
    fn start_removal(&mut self) -> tokio::task::JoinHandle<()> {
        self.is_set = false;
        let (inner, key, id) = (self.inner.clone(), self.key.clone(), self.id.clone());
        self.inner.settings.kit.shared.runtime.spawn(async move {
            let names = inner.settings.names(&key);
            if let Err(error) = inner.unmark(&key, &names, &id, inner.settings.longest()).await {
                tracing::error!(%error, key = names.value, "cache invalidation failed; the old value stays until it expires");
            }
        })
    }
}

impl<K: Key, V: Value> Drop for Mark<K, V> {
    fn drop(&mut self) {
        if self.is_set {
            self.start_removal();
        }
    }
}
