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
use redis::{Value as Reply, from_redis_value};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tokio::time::{interval_at, sleep, timeout};

use super::entry::decode;
use super::{Inner, Key, Names, Value};
use crate::clock::steady_now;
use crate::error::{BoxError, Result};
use crate::lock::millis;
use crate::script::{self, Call, request_id};
use crate::wake::Listener;

/// The lease of a load, renewed while it runs. After it expires, another process may load too.
const LEASE: Duration = Duration::from_secs(5);

/// Server timeout, after which a read falls back to the source.
const PATIENCE: Duration = Duration::from_secs(1);

/// Back-off for a key after its load has failed.
const REST: Duration = Duration::from_secs(1);

/// Maximum number of keys whose failed load is remembered.
const FAILURES: usize = 1000;

type Failure = Arc<dyn std::error::Error + Send + Sync>;
type Answer<V> = Result<Option<Arc<V>>, Failure>;
type Readers<V> = Vec<oneshot::Sender<Answer<V>>>;

/// Waiting readers by key. A key stays in the map while its task runs.
pub(super) struct Flights<K, V> {
    waiting: Mutex<HashMap<K, Readers<V>>>,
    failures: quick_cache::sync::Cache<K, (Instant, Failure)>,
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

/// The result of a lookup on the server. `Lives` is the value's TTL in milliseconds, or 0 without a
/// value.
enum Found<V> {
    Fresh(Option<Arc<V>>),
    Stale(Option<Arc<V>>, Lives),
    Nothing(Lives),
    /// The server does not answer.
    Unreachable,
}

type Lives = i64;

/// The result of a request for the load lease.
enum Turn {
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
            let (inner, key) = (self.clone(), key.clone());
            self.settings.kit.shared.runtime.spawn(async move { inner.fly(&key).await });
        }
        answer
    }

    async fn fly(self: &Arc<Self>, key: &K) {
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
        let mut listener = None;
        loop {
            let lives = match self.ask_server(key, names).await {
                Found::Fresh(value) => {
                    self.counts.server_hits.add_one();
                    return answer(readers, &Ok(value));
                }
                Found::Stale(value, lives) => {
                    self.counts.stale.add_one();
                    answer(readers, &Ok(value));
                    return self.refresh(key, lives).await;
                }
                Found::Nothing(lives) => lives,
                Found::Unreachable => return answer(readers, &self.ask_source(key).await),
            };
            if let Some(known) = &self.settings.known
                && !known.may_have(key).await
            {
                return answer(readers, &Ok(None));
            }
            match self.turn(names, lives).await {
                Turn::Mine(grant) => return self.load(key, names, &grant, readers).await,
                Turn::Over => {}
                Turn::Unstored => return answer(readers, &self.ask_source(key).await),
                Turn::Others(left) => match &listener {
                    // Check again immediately: the value may have been stored before the
                    // subscription.
                    None => listener = Some(self.listen(names).await),
                    Some(listener) => tokio::select! {
                        () = listener.woken() => {}
                        () = sleep(left.min(PATIENCE)) => {}
                    },
                },
            }
        }
    }

    async fn ask_server(&self, key: &K, names: &Names) -> Found<V> {
        let kit = &self.settings.kit.shared;
        if !kit.values.is_up() {
            return Found::Unreachable;
        }
        let seen = kit.stripes.look(names.value.as_bytes());
        let mut pipeline = redis::pipe();
        if self.near.is_some() {
            pipeline.cmd("CLIENT").arg("CACHING").arg("YES");
        }
        pipeline.cmd("GET").arg(&names.value).cmd("PTTL").arg(&names.value);
        let reply =
            timeout(PATIENCE, kit.values.pipeline(pipeline, &names.value, Duration::ZERO)).await;
        let reply = reply.unwrap_or_else(|_| Ok(Vec::new()));
        // A server that refuses CLIENT TRACKING or CLIENT CACHING sends no invalidations.
        let is_tracked = !matches!(reply.as_deref(), Ok([Reply::ServerError(_), ..]));
        let (bytes, left_ms) = match reply.as_deref() {
            Ok([.., Reply::BulkString(bytes), Reply::Int(left_ms)]) => (bytes, *left_ms),
            Ok([.., Reply::Nil, Reply::Int(_)]) => return Found::Nothing(0),
            other => {
                tracing::debug!(?other, "cache lookup failed; falling back to the source");
                return Found::Unreachable;
            }
        };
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
        match left.checked_sub(stale) {
            Some(fresh) if !fresh.is_zero() => {
                if is_tracked && let Some(near) = &self.near {
                    near.insert(key.clone(), value.clone(), seen, fresh, stale);
                }
                Found::Fresh(value)
            }
            _ => Found::Stale(value, left_ms),
        }
    }

    /// Requests the load lease. `lives` is the value's last observed TTL.
    async fn turn(&self, names: &Names, lives: Lives) -> Turn {
        let id = request_id();
        let call = Call::new(&script::CACHE_LOAD).key(&names.load).key(&names.write);
        let call = call.key(&names.value).arg(&id).arg(millis(LEASE)).arg(lives.max(0));
        let reply = self.settings.kit.shared.values.run(&call, PATIENCE).await;
        let reply = reply.map(|(reply, _)| from_redis_value::<(i64, i64)>(reply));
        match reply {
            Ok(Ok((1, granted))) => Turn::Mine(format!("{id}:{granted}")),
            Ok(Ok((0, left_ms))) => {
                Turn::Others(Duration::from_millis(u64::try_from(left_ms).unwrap_or(0) + 1))
            }
            Ok(Ok((3, _))) => Turn::Over,
            _ => Turn::Unstored,
        }
    }

    /// Listens for the end of another process's load.
    async fn listen(&self, names: &Names) -> Listener {
        let listener = self.settings.kit.shared.hub.listen(&names.channel, &request_id());
        // Without a subscription the value is found at a later check.
        drop(timeout(PATIENCE, listener.ready()).await);
        listener
    }

    /// Loads a value for the waiting readers and any that join before it is stored.
    async fn load(self: &Arc<Self>, key: &K, names: &Names, grant: &str, readers: Readers<V>) {
        let loaded = self.ask_source_renewing(key, names).await;
        let joined = self.flights.waiting().get_mut(key).map(std::mem::take).unwrap_or_default();
        // Absence has no version to compare, so it must not replace what `put` stored meanwhile.
        let if_missing = self.settings.version.is_some() && matches!(loaded, Ok(None));
        let is_stored = self.fill(names, grant, &loaded, if_missing).await;
        answer(readers, &loaded);
        if is_stored || loaded.is_err() {
            answer(joined, &loaded);
        } else if let Some(waiting) = self.flights.waiting().get_mut(key) {
            // An invalidation intervened, so the value may be too old for these readers.
            waiting.extend(joined);
        }
    }

    /// Reloads a stale value, unless another task already does.
    async fn refresh(self: &Arc<Self>, key: &K, lives: Lives) {
        let names = self.settings.names(key);
        let Turn::Mine(grant) = self.turn(&names, lives).await else { return };
        let (inner, key) = (self.clone(), key.clone());
        self.settings.kit.shared.runtime.spawn(async move {
            let loaded = inner.ask_source_renewing(&key, &names).await;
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
        let reply = self.settings.kit.shared.values.run(&call, PATIENCE).await;
        matches!(reply, Ok((Reply::Int(1), _)))
    }

    /// Loads from the source while renewing the load lease.
    async fn ask_source_renewing(&self, key: &K, names: &Names) -> Answer<V> {
        let mut asking = std::pin::pin!(self.ask_source(key));
        let mut third = interval_at(tokio::time::Instant::now() + LEASE / 3, LEASE / 3);
        loop {
            tokio::select! {
                answer = &mut asking => return answer,
                _ = third.tick() => {
                    // PEXPIRE cannot recreate a lease that an invalidation has revoked.
                    let mut command = redis::cmd("PEXPIRE");
                    command.arg(&names.load).arg(millis(LEASE));
                    let values = &self.settings.kit.shared.values;
                    if let Err(error) = values.command(&command, Duration::ZERO).await {
                        tracing::debug!(%error, "failed to renew a load lease; the load continues");
                    }
                }
            }
        }
    }

    /// Loads from the source. On failure, falls back to the last local value.
    async fn ask_source(&self, key: &K) -> Answer<V> {
        let failure = match self.flights.failures.get(key) {
            Some((until, failure)) if steady_now() < until => failure,
            _ => {
                let _permit = self.loads.acquire().await;
                self.counts.loads.add_one();
                // A panic in the loader is a failed load. It must not leave readers without an answer.
                let load = AssertUnwindSafe(async { (self.settings.load)(key.clone()).await });
                let failure: Failure = match load.catch_unwind().await {
                    Ok(Ok(value)) => {
                        self.flights.failures.remove(key);
                        return Ok(value.map(Arc::new));
                    }
                    Ok(Err(error)) => Arc::from(error),
                    Err(_) => Arc::from(BoxError::from("the loader panicked")),
                };
                self.counts.failures.add_one();
                tracing::warn!(error = %failure, name = self.settings.name, "cache load failed; serving a stale value if there is one");
                self.flights.failures.insert(key.clone(), (steady_now() + REST, failure.clone()));
                failure
            }
        };
        match self.near.as_ref().and_then(|near| near.last(key)) {
            Some(value) if !self.settings.kit.shared.values.is_up() => {
                self.counts.stale.add_one();
                Ok(value)
            }
            _ => Err(failure),
        }
    }
}
