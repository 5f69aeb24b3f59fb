//! Points in time. Nothing here reads a clock: `net` and `server` do, and pass the value on.

use std::ops::{Add, Sub};
use std::sync::atomic::{AtomicI64, Ordering};

/// Milliseconds since the Unix epoch. Signed, as the protocol's absolute expiries are.
pub type Millis = i64;

/// Microseconds, either as a monotonic timestamp or as a duration.
pub type Micros = u64;

/// A reading of the boot clock, which is monotonic and goes on while the machine is suspended. Leases
/// use it. A reading cannot be compared with one of another clock; a difference is in milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct BootTime(i64);

impl BootTime {
    /// A time before all readings. Arithmetic with it does not overflow.
    pub const LONG_AGO: Self = Self(i64::MIN / 2);
    /// A time after all readings. Arithmetic with it does not overflow.
    pub const FAR_FUTURE: Self = Self(i64::MAX / 2);

    /// Wraps a reading in milliseconds. Only a clock should call this.
    pub const fn from_millis(ms: i64) -> Self {
        Self(ms)
    }
}

impl Add<Millis> for BootTime {
    type Output = Self;

    fn add(self, ms: Millis) -> Self {
        Self(self.0.saturating_add(ms))
    }
}

impl Sub<Millis> for BootTime {
    type Output = Self;

    fn sub(self, ms: Millis) -> Self {
        Self(self.0.saturating_sub(ms))
    }
}

impl Sub for BootTime {
    type Output = Millis;

    fn sub(self, earlier: Self) -> Millis {
        self.0.saturating_sub(earlier.0)
    }
}

/// A [`BootTime`] that threads share.
#[derive(Debug)]
pub struct AtomicBootTime(AtomicI64);

impl AtomicBootTime {
    /// Creates a shared time.
    pub const fn new(time: BootTime) -> Self {
        Self(AtomicI64::new(time.0))
    }

    /// Reads the time.
    #[inline]
    pub fn load(&self, order: Ordering) -> BootTime {
        BootTime(self.0.load(order))
    }

    /// Sets the time.
    pub fn store(&self, time: BootTime, order: Ordering) {
        self.0.store(time.0, order);
    }

    /// Sets the time, and returns the previous one.
    pub fn swap(&self, time: BootTime, order: Ordering) -> BootTime {
        BootTime(self.0.swap(time.0, order))
    }
}

/// A command's view of the time. Sampled once for a command, script or transaction, so that all of
/// it sees one moment (a key cannot expire half way through).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// Wall clock in milliseconds since the Unix epoch.
    pub unix_ms: Millis,
    /// Wall clock in microseconds since the Unix epoch.
    pub unix_us: u64,
    /// Steady time in milliseconds: the date at the server's start, plus the time since. A step of the
    /// wall clock does not move it. All timeouts use it; only TTLs and dates use the wall clock.
    pub steady_ms: Millis,
    /// Monotonic clock in microseconds; only differences mean something.
    pub mono_us: Micros,
}

impl Now {
    /// Converts a steady time to a Unix time, both in seconds.
    pub fn date_s(&self, steady_s: i64) -> i64 {
        steady_s + (self.unix_ms - self.steady_ms + 500).div_euclid(1000)
    }

    /// The reading of the monotonic clock, in nanoseconds, at which `unix_ms` stops being right.
    pub fn stale_at_ns(&self) -> u64 {
        (self.mono_us + 1000 - self.unix_us % 1000) * 1000
    }
}

/// Whether a key with this expiry time has expired at `now`. It is still live in
/// the millisecond of its expiry, as in Redis.
#[inline]
pub fn has_expired(expiry: Millis, now: Millis) -> bool {
    expiry < now
}
