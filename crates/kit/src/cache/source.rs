//! Calls the loader, and protects the source and the readers from each other.
//!
//! A load has a time limit, and only so many run at once. A key whose load has failed rests for a
//! second. A source that fails for all keys opens the circuit breaker.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::time::timeout;

use super::load::{Answer, Failure};
use super::{Inner, Key, Value};
use crate::clock::steady_now;
use crate::error::BoxError;

/// Back-off for a key after its load has failed.
const RETRY_DELAY: Duration = Duration::from_secs(1);

impl<K: Key, V: Value> Inner<K, V> {
    /// Loads from the source, unless the key is in back-off after a failure.
    pub(super) async fn ask_source(&self, key: &K) -> Answer<V> {
        match self.flights.failures.get(key) {
            Some((until, failure)) if steady_now() < until => Err(failure),
            _ => self.call_loader(key).await,
        }
    }

    /// Loads a value that will not be stored. If the source and the server both fail, falls back to
    /// the last local value.
    pub(super) async fn ask_source_alone(&self, key: &K) -> Answer<V> {
        let failure = match self.ask_source(key).await {
            Ok(value) => return Ok(value),
            Err(failure) => failure,
        };
        let is_down = || self.settings.kit.shared.values.is_down(&self.settings.names(key).value);
        match self.near.as_ref().and_then(|near| near.last(key)) {
            Some(value) if is_down() => {
                self.counts.stale.add_one();
                Ok(value)
            }
            _ => Err(failure),
        }
    }

    async fn call_loader(&self, key: &K) -> Answer<V> {
        let name = &self.settings.name;
        let limit = self.settings.load_timeout;
        let _permit = self.loads.acquire().await;
        let refusal =
            |last| BoxError::from(format!("the circuit breaker of {name:?} is open after: {last}"));
        self.breaker.admit(steady_now()).map_err(refusal)?;

        self.counts.loads.add_one();
        // A panic in the loader is a failed load. It must not leave readers without an answer.
        let load = AssertUnwindSafe(async { (self.settings.load)(key.clone()).await });
        let error: BoxError = match timeout(limit, load.catch_unwind()).await {
            Ok(Ok(Ok(value))) => {
                self.flights.failures.remove(key);
                if self.breaker.succeed() {
                    tracing::info!(
                        name,
                        "a cache's source answers again; closing its circuit breaker"
                    );
                }
                return Ok(value.map(Arc::new));
            }
            Ok(Ok(Err(error))) => error,
            Ok(Err(_)) => format!("the loader of {name}:{key} panicked").into(),
            Err(_) => format!("the load of {name}:{key} took longer than {limit:?}").into(),
        };

        let failure = Failure::from(error);
        self.counts.failures.add_one();
        tracing::warn!(error = %failure, name, %key, "cache load failed; serving a stale value if there is one");
        self.flights.failures.insert(key.clone(), (steady_now() + RETRY_DELAY, failure.clone()));
        if self.breaker.fail(&failure, steady_now()) {
            tracing::warn!(name, "a cache's source keeps failing; opening its circuit breaker");
        }
        Err(failure)
    }
}
