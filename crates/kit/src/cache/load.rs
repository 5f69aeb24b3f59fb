//! Handles local cache misses. One task per key fetches the value for all of its readers.
//!
//! The task works in rounds. A round takes the readers that have come so far and answers them from
//! the server or the source. Readers that come meanwhile get an answer in the next round, or in
//! this one if the loaded value could be stored; the documentation of `cache` explains why. A
//! reader that is cancelled changes nothing for the others.

use std::collections::HashMap;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::FutureExt;
use redis::Value as Reply;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::entry::decode;
use super::{Inner, Key, Names, Value};
use crate::clock::millis;
use crate::error::{BoxError, Result};
use crate::link::{Request, RetryPolicy};
use crate::random::request_id;
use crate::script::{self, Call, parse};

/// The lease of a load, renewed while it runs. After it expires, another process may load too.
const LEASE: Duration = Duration::from_secs(5);

/// Interval at which a reader polls for another process's load if no wake-up message arrives.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum number of keys whose failed load is remembered.
const FAILURES: usize = 1000;

pub(super) type Failure = Arc<dyn std::error::Error + Send + Sync>;
pub(super) type Answer<V> = Result<Option<Arc<V>>, Failure>;
type Readers<V> = Vec<oneshot::Sender<Answer<V>>>;

/// Waiting readers by key. A key stays in the map while its task runs.
pub(super) struct Flights<K, V> {
    waiting: Mutex<HashMap<K, Readers<V>>>,
    /// Keys whose load has failed, with the earliest time of a retry.
    pub(super) failures: quick_cache::sync::Cache<K, (Instant, Failure)>,
}

impl<K: Key, V> Default for Flights<K, V> {
    fn default() -> Self {
        let failures = quick_cache::sync::Cache::new(FAILURES);
        Flights { waiting: Mutex::default(), failures }
    }
}

impl<K, V> Flights<K, V> {
    fn waiting(&self) -> MutexGuard<'_, HashMap<K, Readers<V>>> {
        // Poisoning is harmless: the map is always consistent.
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The result of a lookup on the server. `TtlMs` is the value's TTL in milliseconds, or 0 without a
/// value.
enum Found<V> {
    Fresh(Option<Arc<V>>),
    /// The value is fresh, but should be reloaded ahead of its expiry.
    RefreshDue(Option<Arc<V>>, TtlMs),
    Stale(Option<Arc<V>>, TtlMs),
    Nothing(TtlMs),
    /// The server does not answer, or may have a value from before an update.
    Unreachable,
}

type TtlMs = i64;

/// The result of a request for the load lease.
enum LeaseReply {
    /// This task holds the load lease, with this grant ID.
    Mine(String),
    /// Another process holds the load lease for at most this duration.
    Others(Duration),
    /// No load is needed: the value has been stored since it was missed.
    Over,
    /// The value cannot be stored now: an update is in progress, or the server is unreachable.
    Unstored,
}

fn answer<V>(readers: Readers<V>, answer: &Answer<V>) {
    for reader in readers {
        // A cancelled reader needs no answer.
        drop(reader.send(answer.clone()));
    }
}

impl<K: Key, V: Value> Inner<K, V> {
    pub(super) async fn fetch(self: &Arc<Self>, key: &K) -> Answer<V> {
        // The task drops the sender only when the runtime shuts down.
        let answer = self.join(key).await;
        answer.unwrap_or_else(|_| {
            Err(Arc::from(BoxError::from("the load panicked, or the runtime has ended")))
        })
    }

    /// Joins the readers of a key, and starts their task if this is the first one.
    fn join(self: &Arc<Self>, key: &K) -> oneshot::Receiver<Answer<V>> {
        let (reader, answer) = oneshot::channel();
        let mut waiting = self.flights.waiting();
        if let Some(readers) = waiting.get_mut(key) {
            readers.push(reader);
        } else {
            waiting.insert(key.clone(), vec![reader]);
            let inner = self.clone();
            let key = key.clone();
            self.settings.kit.spawn(async move { inner.run_flight(&key).await });
        }
        answer
    }

    async fn run_flight(self: &Arc<Self>, key: &K) {
        let names = self.settings.names(key);
        loop {
            let readers = {
                let mut waiting = self.flights.waiting();
                match waiting.get_mut(key) {
                    Some(readers) if !readers.is_empty() => std::mem::take(readers),
                    _ => {
                        waiting.remove(key);
                        return;
                    }
                }
            };
            // The caller's `version` or serde code may panic. The key must still leave `waiting`.
            if AssertUnwindSafe(self.round(key, &names, readers)).catch_unwind().await.is_err() {
                tracing::error!(key = names.value, "cache read panicked; its readers get an error");
            }
        }
    }

    /// Serves the readers that arrived before this round.
    async fn round(self: &Arc<Self>, key: &K, names: &Names, readers: Readers<V>) {
        let hub = &self.settings.kit.shared.hub;
        let mut listener = None;
        loop {
            let ttl_ms = match self.ask_server(key, names).await {
                Found::Fresh(value) => {
                    self.counts.server_hits.add_one();
                    return answer(readers, &Ok(value));
                }
                Found::RefreshDue(value, ttl_ms) => {
                    self.counts.server_hits.add_one();
                    answer(readers, &Ok(value));
                    return self.refresh(key, ttl_ms).await;
                }
                Found::Stale(value, ttl_ms) => {
                    self.counts.stale.add_one();
                    answer(readers, &Ok(value));
                    return self.refresh(key, ttl_ms).await;
                }
                Found::Nothing(ttl_ms) => ttl_ms,
                Found::Unreachable => return answer(readers, &self.ask_source_alone(key).await),
            };

            if let Some(known) = &self.settings.known
                && !known.may_have(key).await
            {
                return answer(readers, &Ok(None));
            }
            match self.turn(names, ttl_ms).await {
                LeaseReply::Mine(grant) => return self.load(key, names, &grant, readers).await,
                LeaseReply::Over => {}
                LeaseReply::Unstored => return answer(readers, &self.ask_source_alone(key).await),
                LeaseReply::Others(left) => match &listener {
                    // Check again immediately: the value may have been stored meanwhile.
                    None => listener = Some(hub.listen(&names.channel, &request_id())),
                    Some(listener) => listener.wait(left.min(POLL_INTERVAL)).await,
                },
            }
        }
    }

    /// The retry policy for reads: one attempt within one reply timeout, because a read can fall
    /// back to the source.
    fn retry_policy(&self) -> RetryPolicy {
        self.settings.kit.retry_policy(1).once()
    }

    async fn ask_server(&self, key: &K, names: &Names) -> Found<V> {
        let kit = &self.settings.kit.shared;
        let seen = kit.stripes.version(names.value.as_bytes());
        if self.is_unconfirmed(key) {
            return Found::Unreachable;
        }

        let commands = &["GET", "PTTL"].map(|name| redis::cmd(name).arg(&names.value).take());
        let is_tracked = self.near.is_some();
        let request = Request { key: &names.value, script: None, commands, is_tracked };
        let found = match kit.values.send(&request, self.retry_policy()).await {
            Ok(found) => found,
            Err(error) => {
                tracing::debug!(%error, "cache lookup failed; falling back to the source");
                return Found::Unreachable;
            }
        };

        let [Reply::BulkString(bytes), Reply::Int(left_ms)] = &*found.replies else {
            return Found::Nothing(0);
        };
        let left_ms = *left_ms;
        let (value, stale) = match decode::<V>(bytes) {
            Ok((value, stale)) => (value.map(Arc::new), stale),
            Err(error) => {
                // Another version of the program may have written it.
                tracing::warn!(%error, key = names.value, "failed to decode a cached value; reloading it");
                return Found::Nothing(left_ms);
            }
        };

        // A negative TTL means that the key expired after the GET.
        let left = Duration::from_millis(u64::try_from(left_ms).unwrap_or(0));
        let fresh = left.saturating_sub(stale);
        let ahead = if value.is_some() { self.settings.refresh_ahead() } else { Duration::ZERO };
        if fresh.is_zero() {
            return Found::Stale(value, left_ms);
        } else if fresh <= ahead {
            return Found::RefreshDue(value, left_ms);
        }
        if let (Some(near), Some(tracking_lease)) = (&self.near, found.tracking_lease) {
            near.insert(
                key.clone(),
                value.clone(),
                seen,
                tracking_lease,
                fresh - ahead,
                stale + ahead,
            );
        }
        Found::Fresh(value)
    }

    /// Requests the load lease. `ttl_ms` is the value's last observed TTL.
    async fn turn(&self, names: &Names, ttl_ms: TtlMs) -> LeaseReply {
        let id = request_id();
        let call = Call::new(&script::CACHE_LOAD).key(&names.load).key(&names.write);
        let call = call.key(&names.value).arg(&id).arg(millis(LEASE)).arg(ttl_ms.max(0));
        let reply = self.settings.kit.shared.values.run(&call, self.retry_policy()).await;
        let reply = reply.map(|(reply, _)| parse::<(i64, i64)>(reply));
        match reply {
            Ok(Ok((1, granted))) => LeaseReply::Mine(format!("{id}:{granted}")),
            Ok(Ok((0, left_ms))) => {
                LeaseReply::Others(Duration::from_millis(u64::try_from(left_ms).unwrap_or(0) + 1))
            }
            Ok(Ok((3, _))) => LeaseReply::Over,
            _ => LeaseReply::Unstored,
        }
    }

    /// Loads a value for the waiting readers and any that join before it is stored.
    async fn load(self: &Arc<Self>, key: &K, names: &Names, grant: &str, readers: Readers<V>) {
        let loaded = self.ask_source_renewing(key, names, grant).await;
        let joined = self.flights.waiting().get_mut(key).map(std::mem::take).unwrap_or_default();
        // Absence has no version to compare, so it must not replace what `put` stored meanwhile.
        let if_missing = self.settings.version.is_some() && matches!(loaded, Ok(None));
        let is_stored = self.fill(names, grant, &loaded, if_missing).await;
        answer(readers, &loaded);
        if (is_stored && !self.is_unconfirmed(key)) || loaded.is_err() {
            answer(joined, &loaded);
        } else if let Some(waiting) = self.flights.waiting().get_mut(key) {
            // An invalidation intervened, so the value may be too old for these readers.
            waiting.extend(joined);
        }
    }

    /// Reloads a stale value, unless another task already does.
    async fn refresh(self: &Arc<Self>, key: &K, ttl_ms: TtlMs) {
        let names = self.settings.names(key);
        let LeaseReply::Mine(grant) = self.turn(&names, ttl_ms).await else { return };
        let inner = self.clone();
        let key = key.clone();
        self.settings.kit.spawn(async move {
            let loaded = inner.ask_source_renewing(&key, &names, &grant).await;
            inner.fill(&names, &grant, &loaded, false).await;
        });
    }

    /// Stores a loaded value if the lease is still held. A failed load only releases the lease.
    async fn fill(&self, names: &Names, grant: &str, loaded: &Answer<V>, if_missing: bool) -> bool {
        let encoded = loaded.as_ref().ok().map(|value| self.settings.encode(value.as_deref()));
        let (bytes, keep_ms) = match encoded {
            Some(Ok(encoded)) => encoded,
            Some(Err(error)) => {
                tracing::error!(%error, key = names.value, "failed to encode a value; returning it uncached");
                Default::default()
            }
            None => Default::default(),
        };
        let call = Call::new(&script::CACHE_FILL).key(&names.value).key(&names.load);
        let call = call.arg(grant).arg(&*bytes).arg(keep_ms);
        let call = call.arg(&names.channel).arg(self.settings.kit.publish()).arg(if_missing);
        let kit = &self.settings.kit;
        match kit.shared.values.run(&call, kit.retry_policy(1)).await {
            Ok((reply, _)) => reply == Reply::Int(1),
            Err(error) => {
                tracing::debug!(%error, "failed to store a loaded value; returning it uncached");
                // A full server refuses the value, but lets other processes stop waiting for it.
                self.set_lease(names, grant, 0).await;
                false
            }
        }
    }

    /// Loads from the source while renewing the load lease.
    async fn ask_source_renewing(&self, key: &K, names: &Names, grant: &str) -> Answer<V> {
        let renewing = async {
            loop {
                sleep(LEASE / 3).await;
                self.set_lease(names, grant, millis(LEASE)).await;
            }
        };
        tokio::select! {
            answer = self.ask_source(key) => answer,
            never = renewing => never,
        }
    }

    /// Renews the load lease, or ends it with 0 ms. If that fails, the lease expires.
    async fn set_lease(&self, names: &Names, grant: &str, lease_ms: u64) {
        let kit = &self.settings.kit;
        let call = Call::new(&script::CACHE_LEASE).key(&names.load).arg(grant).arg(lease_ms);
        let call = call.arg(&names.channel).arg(kit.publish());
        if let Err(error) = kit.shared.values.run(&call, self.retry_policy()).await {
            tracing::debug!(%error, "failed to renew or end a load lease");
        }
    }
}
