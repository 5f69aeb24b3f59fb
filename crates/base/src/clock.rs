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
    /// Monotonic clock in microseconds; only differences mean something.
    pub mono_us: Micros,
}

impl Now {
    /// Advances all clocks to a later reading of the monotonic one, in nanoseconds. Less than a
    /// millisecond is ignored.
    #[inline]
    pub fn catch_up(&mut self, mono_ns: u64) {
        let passed_us = (mono_ns / 1000).saturating_sub(self.mono_us);
        if passed_us >= 1000 {
            self.mono_us += passed_us;
            self.unix_us += passed_us;
            self.unix_ms = self.unix_ms.max((self.unix_us / 1000) as Millis);
        }
    }
}

/// Whether a key with this expiry time has expired at `now`. It is still live in
/// the millisecond of its expiry, as in Redis.
#[inline]
pub fn has_expired(expiry: Millis, now: Millis) -> bool {
    expiry < now
}
