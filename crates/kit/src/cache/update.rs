//! Writes to the source that keep the cache consistent.
//!
//! An old value must go, however long the server refuses its removal. A background task retries for
//! as long as the value could live. Until it succeeds, the key is *unconfirmed*: this process reads
//! it from the source.

use std::collections::HashMap;
use std::future::Future;
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::{Cache, Inner, Key, Names, Value, removals};
use crate::clock::millis;
use crate::error::{Error, Result};
use crate::link::RetryPolicy;
use crate::random::request_id;
use crate::script::{self, Call};

/// TTL of the marker that blocks caching of a key during a write. Renewed every third of this
/// duration.
const MARK: Duration = Duration::from_secs(30);

/// Maximum delay at which a late `put` can still be recognized as stale.
const PUT_DELAY_MAX: Duration = Duration::from_secs(10);

/// Maximum time for which a failing server delays the start of a write, as a multiple of the reply
/// timeout.
const TIMEOUT_FACTOR_BEFORE: u32 = 2;
const TIMEOUT_FACTOR_AFTER: u32 = 5;

/// Delay between two attempts to remove a value in the background.
const RETRY_DELAY: Duration = Duration::from_millis(200);

impl<K: Key, V: Value> Cache<K, V> {
    /// Changes the source, and removes the cached value. A read that begins after the update has
    /// returned never gets the old value. For a write that concerns several keys, call one update
    /// inside the other.
    ///
    /// If the server is unreachable or refuses writes, the write is done anyway, and the call
    /// returns after seven reply timeouts at most. The old value is then removed as soon as the
    /// server allows it. Until then, other processes may read it. [`Cache::try_update`] reports that.
    ///
    /// # Errors
    /// Returns only errors from `write`.
    pub async fn update<T, E, F: Future<Output = Result<T, E>>>(
        &self,
        key: &K,
        write: impl FnOnce() -> F,
    ) -> Result<T, E> {
        let mark = Mark::new(&self.inner, key);
        if let Err(error) = mark.set().await {
            tracing::warn!(%error, "failed to mark a cache update; writing anyway");
        }
        let written = mark.renew_during(write()).await;
        // Invalidate even after a failed write, which may still have taken effect.
        if let Err(error) = mark.remove().await {
            tracing::error!(%error, "failed to remove an old cached value; retrying in the background, and other processes may read it meanwhile");
        }
        written
    }

    /// Like [`Cache::update`], but writes only if the old value is gone from the server and no
    /// process can cache another. That holds until 20 s after the server stops accepting writes.
    ///
    /// # Errors
    /// After an error of the outer result, `write` was not called.
    pub async fn try_update<T, E, F: Future<Output = Result<T, E>>>(
        &self,
        key: &K,
        write: impl FnOnce() -> F,
    ) -> Result<Result<T, E>> {
        let mark = Mark::new(&self.inner, key);
        mark.set().await?;
        let written = mark.renew_during(write()).await;
        if let Err(error) = mark.remove().await {
            tracing::warn!(%error, "failed to end a cache update; retrying in the background");
        }
        Ok(written)
    }

    /// Removes the cached value. Call this after changing the source without [`Cache::update`].
    ///
    /// # Errors
    /// [`Error::Server`] if the old value may still be there. The removal goes on in the background.
    pub async fn invalidate(&self, key: &K) -> Result<()> {
        Mark::new(&self.inner, key).remove().await
    }

    /// Caches a value already written to the source (write-through), unless a newer version is
    /// cached. Shortly after an update or invalidation it stores nothing, since the value may be
    /// stale.
    ///
    /// # Errors
    /// [`Error::Misuse`] if the cache was built without [`version`](super::CacheBuilder::version).
    /// After any other error, the old value is removed in the background.
    pub async fn put(&self, key: &K, value: V) -> Result<()> {
        let inner = &self.inner;
        if inner.settings.version.is_none() {
            return Err(Error::Misuse("put needs a cache that was built with a version"));
        }
        let kit = &inner.settings.kit;
        let names = inner.settings.names(key);
        let stored = async {
            inner.add_known(key, kit.retry_policy(TIMEOUT_FACTOR_BEFORE)).await?;
            let (bytes, keep_ms) = inner.settings.encode(Some(&value))?;
            let call = Call::new(&script::CACHE_PUT).key(&names.value).key(&names.write);
            let call = call.key(&names.late).arg(bytes).arg(keep_ms);
            kit.shared.values.run(&call, kit.retry_policy(TIMEOUT_FACTOR_BEFORE)).await
        };
        // Dropping the mark removes the old value, after an error or a cancellation.
        let mut mark = Mark::new(inner, key);
        stored.await?;
        mark.is_open = false;
        inner.forget(key, &names);
        Ok(())
    }
}

impl<K: Key, V: Value> Inner<K, V> {
    async fn add_known(&self, key: &K, retry_policy: RetryPolicy) -> Result<()> {
        match &self.settings.known {
            Some(known) => known.add(key, retry_policy).await,
            None => Ok(()),
        }
    }

    async fn unmark(
        &self,
        key: &K,
        names: &Names,
        id: &str,
        retry_policy: RetryPolicy,
    ) -> Result<()> {
        // A filter whose build began during the write has missed the row.
        self.add_known(key, retry_policy).await?;
        let lag = self.settings.replica_lag;
        let call = Call::new(&script::CACHE_UNMARK).key(&names.value).key(&names.load);
        let call = call.key(&names.write).key(&names.late).arg(id);
        let call = call.arg(if lag.is_zero() { 0 } else { millis(lag) }).arg(millis(PUT_DELAY_MAX));
        self.settings.kit.shared.values.run(&call, retry_policy).await.map(drop)
    }

    /// Removes the value from this process, without waiting for the server's message.
    fn forget(&self, key: &K, names: &Names) {
        // A reply in flight may carry the old value.
        self.settings.kit.shared.stripes.invalidate(names.value.as_bytes());
        if let Some(near) = &self.near {
            near.remove(key);
        }
    }

    /// Whether the server may still have a value from before an update of this process.
    pub(super) fn is_unconfirmed(&self, key: &K) -> bool {
        self.unconfirmed().contains_key(key)
    }

    /// Counts an update whose removal has failed. Returns the number of such updates of the key.
    fn count_unconfirmed(&self, key: &K) -> usize {
        let mut unconfirmed = self.unconfirmed();
        let updates = unconfirmed.entry(key.clone()).or_default();
        *updates += 1;
        *updates
    }

    fn unconfirmed(&self) -> MutexGuard<'_, HashMap<K, usize>> {
        // Poisoning is harmless: the map is always consistent.
        self.unconfirmed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Removes the cached value and the write-in-progress marker `id`. `caller` gets the result of
    /// the first attempt.
    async fn remove_for_good(&self, key: &K, id: &str, caller: oneshot::Sender<Result<()>>) {
        let kit = &self.settings.kit;
        let names = self.settings.names(key);
        // A server that only refuses writes still serves the old value, so it is awaited longer.
        let is_down = kit.shared.values.is_down(&names.value);
        let retry_policy =
            kit.retry_policy(if is_down { TIMEOUT_FACTOR_BEFORE } else { TIMEOUT_FACTOR_AFTER });
        let first = self.unmark(key, &names, id, retry_policy).await;
        kit.shared.removals.remember(&names);

        let mut must_retry = false;
        if let Err(error) = &first {
            must_retry = self.count_unconfirmed(key) == 1;
            // A slot that moves key by key refuses scripts with several keys.
            if matches!(error, Error::Server(error) if error.code() == Some("TRYAGAIN"))
                && let Err(error) =
                    removals::remove(kit, &names.removed(), kit.retry_policy(1)).await
            {
                tracing::debug!(%error, "failed to remove a value from a moving slot");
            }
        }

        self.forget(key, &names);
        // The caller may have been cancelled.
        drop(caller.send(first));

        // One task retries for all updates of a key. The marks of the others expire.
        while must_retry {
            let updates = self.unconfirmed().get(key).copied();
            let end = Instant::now() + self.settings.longest();
            while self.unmark(key, &names, id, RetryPolicy::until(end)).await.is_err()
                && Instant::now() < end
            {
                sleep(RETRY_DELAY).await;
            }

            let mut unconfirmed = self.unconfirmed();
            must_retry = unconfirmed.get(key).copied() != updates;
            if !must_retry {
                unconfirmed.remove(key);
            }
        }
    }
}

/// A server-side marker that blocks caching during a write. On drop, the marker and the cached
/// value are removed in the background.
struct Mark<K: Key, V: Value> {
    inner: Arc<Inner<K, V>>,
    key: K,
    id: String,
    is_open: bool,
}

impl<K: Key, V: Value> Mark<K, V> {
    fn new(inner: &Arc<Inner<K, V>>, key: &K) -> Self {
        Mark { inner: inner.clone(), key: key.clone(), id: request_id(), is_open: true }
    }

    /// Sets or renews the write-in-progress marker, and removes the cached value.
    async fn set(&self) -> Result<()> {
        let kit = &self.inner.settings.kit;
        let names = self.inner.settings.names(&self.key);
        let retry_policy = kit.retry_policy(TIMEOUT_FACTOR_BEFORE);
        self.inner.add_known(&self.key, retry_policy).await?;
        let call = Call::new(&script::CACHE_MARK).key(names.value).key(names.load).key(names.write);
        kit.shared.values.run(&call.arg(&self.id).arg(millis(MARK)), retry_policy).await.map(drop)
    }

    async fn renew_during<T>(&self, work: impl Future<Output = T>) -> T {
        let renewing = async {
            loop {
                sleep(MARK / 3).await;
                if let Err(error) = self.set().await {
                    tracing::warn!(%error, "failed to renew a cache update mark; will retry");
                }
            }
        };
        tokio::select! {
            done = work => done,
            never = renewing => never,
        }
    }

    /// Removes the write-in-progress marker. Returns early if the removal must continue in the
    /// background.
    async fn remove(mut self) -> Result<()> {
        self.start_removal().await.unwrap_or_else(|_| Err(Error::runtime_ended()))
    }

    /// Removes the write-in-progress marker in a separate task, so that a cancelled writer does not
    /// leave it behind.
    fn start_removal(&mut self) -> oneshot::Receiver<Result<()>> {
        self.is_open = false;
        let (caller, first) = oneshot::channel();
        let inner = self.inner.clone();
        let key = self.key.clone();
        let id = self.id.clone();
        self.inner
            .settings
            .kit
            .spawn(async move { inner.remove_for_good(&key, &id, caller).await });
        first
    }
}

impl<K: Key, V: Value> Drop for Mark<K, V> {
    fn drop(&mut self) {
        if self.is_open {
            self.start_removal();
        }
    }
}
