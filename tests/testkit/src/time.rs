//! The time of a test, which is real or [simulated](crate::simulation).

use std::ops::{Add, Sub};
use std::time::Duration;

pub use ochre_os::thread::sleep;

/// A reading of the monotonic clock, like `std::time::Instant`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Instant(Duration);

impl Instant {
    /// Reads the clock.
    pub fn now() -> Self {
        Self(ochre_os::time::monotonic())
    }

    /// The time since this reading.
    pub fn elapsed(&self) -> Duration {
        Self::now() - *self
    }
}

impl Add<Duration> for Instant {
    type Output = Self;

    fn add(self, time: Duration) -> Self {
        Self(self.0 + time)
    }
}

/// The time from `earlier` on, or zero.
impl Sub for Instant {
    type Output = Duration;

    fn sub(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}
