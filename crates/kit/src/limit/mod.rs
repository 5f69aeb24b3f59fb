//! Rate limiters: one round trip, one state for all processes.
//!
//! The scripts are atomic and use the server's clock. A command retried after a disconnect may
//! consume quota twice, but never exceeds the limit.

#[cfg(feature = "tower")]
mod layer;
mod quota;

use std::fmt::Display;
use std::time::Duration;

use tokio::time::sleep;

#[cfg(feature = "tower")]
pub use layer::{Limit, LimitLayer};
pub use quota::{Algorithm, Quota};

use crate::error::{Error, Result};
use crate::kit::Kit;
use crate::metrics::count;
use crate::random::request_id;
use crate::script::{self, Call, parse};

/// Time limit of a limiter command, including retries, as a multiple of the reply timeout.
const TIMEOUT_FACTOR: u32 = 2;

/// A distributed rate limiter with separate state per key.
///
/// # Examples
/// ```
/// use ochre_kit::Quota;
///
/// # #[tokio::main]
/// # async fn main() -> Result<(), ochre_kit::BoxError> {
/// # let kit = ochre_kit::Kit::embedded().await?;
/// let logins = kit.limiter("login", Quota::per_hour(1));
///
/// assert!(logins.take("ann").await?.allowed);
/// assert!(!logins.take("ann").await?.allowed);
/// assert!(logins.take("bob").await?.allowed);
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
pub struct Limiter {
    kit: Kit,
    name: String,
    quota: Quota,
}

/// The answer of a [`Limiter`].
///
/// # Examples
/// ```
/// # use std::time::Duration;
/// use ochre_kit::Quota;
///
/// # #[tokio::main]
/// # async fn main() -> Result<(), ochre_kit::BoxError> {
/// # let kit = ochre_kit::Kit::embedded().await?;
/// let resets = kit.limiter("reset", Quota::per_hour(1));
/// assert_eq!(resets.take("ann").await?.remaining, 0);
///
/// let refused = resets.take("ann").await?;
/// assert!(!refused.allowed && refused.retry_after > Duration::ZERO);
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use = "a refused request has to be refused by the caller"]
pub struct Decision {
    /// Whether the request is allowed.
    pub allowed: bool,
    /// The maximum burst, or the maximum number of requests per window.
    pub limit: u32,
    /// Number of further requests that would be allowed now.
    pub remaining: u32,
    /// Time until the request may succeed; zero if it was allowed.
    pub retry_after: Duration,
    /// Time until the full quota is available again.
    pub reset_after: Duration,
}

impl Kit {
    /// Creates a rate limiter. Its state is shared by all limiters of the same name and algorithm.
    pub fn limiter(&self, name: impl Into<String>, quota: Quota) -> Limiter {
        Limiter { kit: self.clone(), name: name.into(), quota }
    }
}

impl Limiter {
    /// Tries to take one request from the key's quota.
    ///
    /// # Errors
    /// [`Error::Misuse`] if the quota is zero. [`Error::Server`] if the server refuses the command,
    /// or does not answer in time.
    pub async fn take(&self, key: impl Display) -> Result<Decision> {
        self.take_many(key, 1).await
    }

    /// Tries to take `count` requests at once: all are allowed, or none.
    ///
    /// # Errors
    /// [`Error::Misuse`] if `count` exceeds the quota's maximum burst.
    pub async fn take_many(&self, key: impl Display, count: u32) -> Result<Decision> {
        Ok(self.ask(&key.to_string(), count).await?.0)
    }

    /// Waits until the quota allows a request. With [`Algorithm::LeakyBucket`] callers leave one by
    /// one, at the steady rate of the quota.
    ///
    /// # Errors
    /// [`Error::Misuse`] if the quota is zero. [`Error::Server`] if the server refuses the command,
    /// or does not answer in time.
    pub async fn wait(&self, key: impl Display) -> Result<()> {
        let key = key.to_string();
        loop {
            let (decision, queued) = self.ask(&key, 1).await?;
            if decision.allowed {
                if self.quota.algorithm == Algorithm::LeakyBucket {
                    sleep(queued).await;
                }
                return Ok(());
            }
            sleep(decision.retry_after).await;
        }
    }

    /// Returns a limiter that applies another quota to the same counters.
    pub fn quota(&self, quota: Quota) -> Limiter {
        Limiter { quota, ..self.clone() }
    }

    /// The decision, and the time until earlier requests have left the bucket.
    async fn ask(&self, of: &str, count: u32) -> Result<(Decision, Duration)> {
        let quota = &self.quota;
        let limit = quota.limit();
        if count > limit {
            return Err(Error::Misuse("more requests at once than the quota ever allows"));
        }

        let name = format!("{}:{of}", self.name);
        let (kind, script) = match quota.algorithm {
            Algorithm::TokenBucket => ("rate", &script::LIMIT_BUCKET),
            Algorithm::LeakyBucket => ("rate:leaky", &script::LIMIT_BUCKET),
            Algorithm::FixedWindow => ("rate:fixed", &script::LIMIT_FIXED),
            Algorithm::SlidingCounter => ("rate:sliding", &script::LIMIT_SLIDING),
            Algorithm::SlidingLog => ("rate:log", &script::LIMIT_LOG),
        };
        let call = Call::new(script).key(self.kit.names().key(kind, &name)).arg(count);
        let call = match quota.algorithm {
            Algorithm::TokenBucket | Algorithm::LeakyBucket => call.arg(quota.step_us()),
            _ => call.arg(quota.per_us()),
        };
        let call = call.arg(limit).arg(request_id());
        let (reply, _) = self
            .kit
            .shared
            .urgent
            .run_unless_down(&call, self.kit.retry_policy(TIMEOUT_FACTOR))
            .await?;
        let answer: (bool, u32, u64, u64, u64) = parse(reply)?;
        let (allowed, remaining, retry_us, reset_us, queued_us) = answer;

        count!(
            "ochre_kit_limiter_requests_total",
            "limiter" => self.name.clone(),
            "decision" => if allowed { "allowed" } else { "refused" }
        );

        let decision = Decision {
            allowed,
            limit,
            remaining,
            retry_after: Duration::from_micros(retry_us),
            reset_after: Duration::from_micros(reset_us),
        };
        Ok((decision, Duration::from_micros(queued_us)))
    }
}
