//! Quotas and rate-limiting algorithms.

use std::time::Duration;

/// A number of requests per period: `Quota::per_minute(5).burst(10)`.
///
/// # Examples
/// ```
/// use ochre_kit::Quota;
///
/// # #[tokio::main]
/// # async fn main() -> Result<(), ochre_kit::BoxError> {
/// # let kit = ochre_kit::Kit::embedded().await?;
/// let uploads = kit.limiter("upload", Quota::per_minute(5).burst(10));
///
/// assert!(uploads.take_many("ann", 10).await?.allowed);
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Quota {
    count: u32,
    per: Duration,
    burst: Option<u32>,
    pub(super) algorithm: Algorithm,
}

/// The rate-limiting algorithm.
///
/// # Examples
/// ```
/// use ochre_kit::{Algorithm, Quota};
///
/// # #[tokio::main]
/// # async fn main() -> Result<(), ochre_kit::BoxError> {
/// # let kit = ochre_kit::Kit::embedded().await?;
/// let codes = kit.limiter("sms", Quota::per_hour(3).algorithm(Algorithm::SlidingLog));
///
/// assert_eq!(codes.take("ann").await?.remaining, 2);
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum Algorithm {
    /// A bucket of tokens that fills steadily. Allows bursts up to its size, then the steady rate.
    #[default]
    TokenBucket,
    /// Requests enter a bucket while it has capacity, and leave at the steady rate. It differs for
    /// [`Limiter::wait`](crate::Limiter::wait), which spaces the callers evenly.
    LeakyBucket,
    /// Counts requests in a fixed window that starts with its first request. Cheapest, but allows
    /// twice the limit around a window's end.
    FixedWindow,
    /// Estimates a sliding window from two counters. Uses little memory and smooths window
    /// boundaries.
    SlidingCounter,
    /// Counts a sliding window exactly, by storing every request.
    SlidingLog,
}

impl Quota {
    /// Allows `count` requests per period `per`.
    pub const fn new(count: u32, per: Duration) -> Quota {
        Quota { count, per, burst: None, algorithm: Algorithm::TokenBucket }
    }

    /// Allows `count` requests per second.
    pub const fn per_second(count: u32) -> Quota {
        Quota::new(count, Duration::from_secs(1))
    }

    /// Allows `count` requests per minute.
    pub const fn per_minute(count: u32) -> Quota {
        Quota::new(count, Duration::from_secs(60))
    }

    /// Allows `count` requests per hour.
    pub const fn per_hour(count: u32) -> Quota {
        Quota::new(count, Duration::from_secs(3600))
    }

    /// Sets the bucket size: the number of requests allowed at once after an idle period. Default:
    /// the quota's count. Windows have no burst.
    pub const fn burst(mut self, count: u32) -> Quota {
        self.burst = Some(count);
        self
    }

    /// Sets the algorithm. Default: [`Algorithm::TokenBucket`].
    pub const fn algorithm(mut self, algorithm: Algorithm) -> Quota {
        self.algorithm = algorithm;
        self
    }

    /// Maximum number of requests allowed at once.
    pub(super) fn limit(&self) -> u32 {
        match self.algorithm {
            Algorithm::TokenBucket | Algorithm::LeakyBucket => self.burst.unwrap_or(self.count),
            _ => self.count,
        }
    }

    pub(super) fn per_us(&self) -> u64 {
        u64::try_from(self.per.as_micros()).unwrap_or(u64::MAX).clamp(1, 1 << 50)
    }

    /// Time to refill one token, in microseconds.
    pub(super) fn step_us(&self) -> f64 {
        self.per_us() as f64 / f64::from(self.count.max(1))
    }
}
