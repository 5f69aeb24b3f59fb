//! Points in time. Nothing here reads a clock: `net` and `server` do, and pass the value on.

/// Milliseconds since the Unix epoch. Signed, as the protocol's absolute expiries are.
pub type Millis = i64;

/// Microseconds, either as a monotonic timestamp or as a duration.
pub type Micros = u64;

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
