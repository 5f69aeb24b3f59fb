//! Time measurement for lease holders.
//!
//! The monotonic clock stops during a system suspend, and the wall clock can be changed. A
//! [`Timestamp`] reads both and uses the larger elapsed time, because expiring a lease early is safe.
#![expect(clippy::disallowed_methods, reason = "the only file of the crate that reads a clock")]

use std::time::{Duration, SystemTime};

use tokio::time::Instant;

/// Limit for durations that callers give, so that sums and deadlines cannot overflow.
pub(crate) const LONGEST: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// A timestamp from both the monotonic clock and the wall clock.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Timestamp {
    steady: Instant,
    wall: SystemTime,
}

impl Timestamp {
    pub(crate) fn now() -> Timestamp {
        Timestamp { steady: Instant::now(), wall: SystemTime::now() }
    }

    /// The larger of the elapsed times on the two clocks.
    pub(crate) fn elapsed(&self) -> Duration {
        let steady = self.steady.elapsed();
        // An error means that the system clock was set back: the monotonic one counts.
        self.wall.elapsed().map_or(steady, |wall| wall.max(steady))
    }
}

/// The part of a lease that its holder may rely on: 1 % and 5 ms less, for clock drift.
pub(crate) fn validity(lease: Duration) -> Duration {
    (lease - lease / 100).saturating_sub(Duration::from_millis(5))
}

/// Converts a duration to milliseconds, with a minimum of 1.
pub(crate) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX).clamp(1, 1 << 50)
}

/// The current monotonic time, for cache entries.
pub(crate) fn steady_now() -> Instant {
    Instant::now()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elapsed_time_is_the_maximum_of_both_clocks() {
        let now = Timestamp::now();
        let hour = Duration::from_secs(3600);
        let suspended = Timestamp { steady: now.steady, wall: now.wall - hour };
        assert!(suspended.elapsed() >= hour);
        let set_back = Timestamp { steady: now.steady, wall: now.wall + hour };
        assert!(set_back.elapsed() < hour);
    }

    #[test]
    fn the_validity_is_shorter_than_the_lease() {
        assert_eq!(validity(Duration::from_secs(10)), Duration::from_millis(9895));
        assert_eq!(validity(Duration::from_millis(4)), Duration::ZERO);
    }
}
