//! Points in time. Nothing here reads a clock: `net` and `server` do, and pass the value on.
//!
//! Each clock has a type, so comparing the readings of two clocks does not compile:
//!
//! | type | clock | used for |
//! |---|---|---|
//! | [`UnixTime`] | the wall clock, which an operator or NTP can step | TTLs and dates |
//! | [`SteadyTime`] | the date at the server's start, plus the time since | timeouts |
//! | [`SteadySecond`] | the same in whole seconds | the ages of clients, saves and migrations |
//! | [`BootTime`] | monotonic, and goes on while the machine is suspended | the leases of a group |
//! | [`MonoTime`] | monotonic, from the server's start | the cluster's and the sentinel's timers |
//! | [`Ticks`] | the same in nanoseconds | measuring and pacing work |
//!
//! The difference of two readings is a length of time, in [`Millis`] or [`Nanos`]. All arithmetic saturates.
//! Only a clock, a file format or the protocol should convert between a reading and a number.
//!
//! ```
//! # let now = ochre_base::clock::Now::default();
//! let deadline = now.steady_ms + 500;
//! assert_eq!(deadline - now.steady_ms, 500);
//! ```
//!
//! ```compile_fail,E0308
//! # let now = ochre_base::clock::Now::default();
//! let deadline = now.steady_ms + 500;
//! assert!(now.unix_ms < deadline);
//! ```

use std::fmt::Debug;
use std::marker::PhantomData;
use std::ops::{Add, AddAssign, Sub};
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

/// A length of time in milliseconds. It is negative if a later reading was subtracted from an earlier one.
pub type Millis = i64;
/// A length of time in nanoseconds.
pub type Nanos = u64;

/// A reading of the wall clock, in milliseconds since 1970. Signed, as the protocol's absolute expiries are.
pub type UnixTime = Time<Unix>;
/// The date at the server's start, plus the time since. A step of the wall clock does not move it.
pub type SteadyTime = Time<Steady>;
/// A reading of the boot clock, which is monotonic and goes on while the machine is suspended.
pub type BootTime = Time<Boot>;
/// [`Ticks`] in whole milliseconds.
pub type MonoTime = Time<Mono>;

/// Names the clock of [`UnixTime`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Unix;
/// Names the clock of [`SteadyTime`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Steady;
/// Names the clock of [`BootTime`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Boot;
/// Names the clock of [`MonoTime`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Mono;

/// A reading of the clock `C`, in whole milliseconds. The default is the clock's zero.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Time<C>(i64, PhantomData<C>);

impl<C> Time<C> {
    /// The clock's zero, which is before all of its readings.
    pub const ZERO: Self = Self::from_millis(0);
    /// The earliest time.
    pub const MIN: Self = Self::from_millis(i64::MIN);
    /// The latest time.
    pub const MAX: Self = Self::from_millis(i64::MAX);

    /// Wraps a number of milliseconds since the clock's zero.
    #[inline]
    pub const fn from_millis(ms: i64) -> Self {
        Self(ms, PhantomData)
    }

    /// The milliseconds since the clock's zero.
    #[inline]
    pub const fn as_millis(self) -> i64 {
        self.0
    }

    /// The time so many milliseconds later; `None` if that overflows.
    #[inline]
    pub fn checked_add(self, ms: Millis) -> Option<Self> {
        self.0.checked_add(ms).map(Self::from_millis)
    }
}

impl UnixTime {
    /// The whole seconds since 1970, as replies and files show a date.
    #[inline]
    pub const fn seconds(self) -> i64 {
        self.0 / 1000
    }
}

impl SteadyTime {
    /// The second in which this time lies.
    #[inline]
    pub const fn second(self) -> SteadySecond {
        SteadySecond(self.0 / 1000)
    }
}

impl<C: Debug + Default> Debug for Time<C> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?}({})", C::default(), self.0)
    }
}

impl<C> Add<Millis> for Time<C> {
    type Output = Self;

    #[inline]
    fn add(self, ms: Millis) -> Self {
        Self::from_millis(self.0.saturating_add(ms))
    }
}

impl<C> AddAssign<Millis> for Time<C> {
    fn add_assign(&mut self, ms: Millis) {
        self.0 = self.0.saturating_add(ms);
    }
}

impl<C> Sub<Millis> for Time<C> {
    type Output = Self;

    #[inline]
    fn sub(self, ms: Millis) -> Self {
        Self::from_millis(self.0.saturating_sub(ms))
    }
}

impl<C> Sub for Time<C> {
    type Output = Millis;

    #[inline]
    fn sub(self, earlier: Self) -> Millis {
        self.0.saturating_sub(earlier.0)
    }
}

/// A time that threads share, such as an `AtomicTime<SteadyTime>`.
#[derive(Debug, Default)]
pub struct AtomicTime<T>(AtomicI64, PhantomData<T>);

impl<C> AtomicTime<Time<C>> {
    /// Creates a shared time.
    pub const fn new(time: Time<C>) -> Self {
        Self(AtomicI64::new(time.0), PhantomData)
    }

    /// Reads the time.
    #[inline]
    pub fn load(&self, order: Ordering) -> Time<C> {
        Time::from_millis(self.0.load(order))
    }

    /// Sets the time.
    #[inline]
    pub fn store(&self, time: Time<C>, order: Ordering) {
        self.0.store(time.0, order);
    }

    /// Sets the time, and returns the previous one.
    pub fn swap(&self, time: Time<C>, order: Ordering) -> Time<C> {
        Time::from_millis(self.0.swap(time.0, order))
    }

    /// Sets the time, unless that would move it back.
    pub fn fetch_max(&self, time: Time<C>, order: Ordering) {
        self.0.fetch_max(time.0, order);
    }

    /// Sets the time to `new` if it is `old`. Otherwise returns the time that it has.
    pub fn replace(&self, old: Time<C>, new: Time<C>) -> Result<(), Time<C>> {
        let result = self.0.compare_exchange(old.0, new.0, Ordering::SeqCst, Ordering::SeqCst);
        result.map(drop).map_err(Time::from_millis)
    }
}

/// [`SteadyTime`] in whole seconds, for the ages that Redis counts in seconds. A difference is in seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct SteadySecond(i64);

impl SteadySecond {
    /// A second before all readings.
    pub const ZERO: Self = Self(0);

    /// Wraps a number of seconds since the clock's zero.
    pub const fn from_seconds(seconds: i64) -> Self {
        Self(seconds)
    }

    /// The seconds since the clock's zero.
    pub const fn as_seconds(self) -> i64 {
        self.0
    }
}

impl Add<i64> for SteadySecond {
    type Output = Self;

    fn add(self, seconds: i64) -> Self {
        Self(self.0.saturating_add(seconds))
    }
}

impl Sub for SteadySecond {
    type Output = i64;

    #[inline]
    fn sub(self, earlier: Self) -> i64 {
        self.0.saturating_sub(earlier.0)
    }
}

impl AtomicTime<SteadySecond> {
    /// Reads the second.
    #[inline]
    pub fn load(&self, order: Ordering) -> SteadySecond {
        SteadySecond(self.0.load(order))
    }

    /// Sets the second.
    #[inline]
    pub fn store(&self, second: SteadySecond, order: Ordering) {
        self.0.store(second.0, order);
    }
}

impl From<SteadySecond> for AtomicTime<SteadySecond> {
    fn from(second: SteadySecond) -> Self {
        Self(AtomicI64::new(second.0), PhantomData)
    }
}

/// A reading of the monotonic clock, in nanoseconds since the server's start. It is cheap enough for every command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticks(u64);

impl Ticks {
    /// The server's start.
    pub const ZERO: Self = Self(0);
    /// A time that never comes.
    pub const MAX: Self = Self(u64::MAX);

    /// Wraps a number of nanoseconds since the server's start.
    #[inline]
    pub const fn from_nanos(ns: u64) -> Self {
        Self(ns)
    }

    /// The nanoseconds since the server's start.
    #[inline]
    pub const fn as_nanos(self) -> u64 {
        self.0
    }
}

impl Add<Nanos> for Ticks {
    type Output = Self;

    #[inline]
    fn add(self, ns: Nanos) -> Self {
        Self(self.0.saturating_add(ns))
    }
}

impl Sub<Nanos> for Ticks {
    type Output = Self;

    #[inline]
    fn sub(self, ns: Nanos) -> Self {
        Self(self.0.saturating_sub(ns))
    }
}

impl Sub for Ticks {
    type Output = Nanos;

    /// The time since an earlier reading; 0 if that is in fact later.
    #[inline]
    fn sub(self, earlier: Self) -> Nanos {
        self.0.saturating_sub(earlier.0)
    }
}

/// [`Ticks`] that threads share.
#[derive(Debug, Default)]
pub struct AtomicTicks(AtomicU64);

impl AtomicTicks {
    /// Reads the time.
    #[inline]
    pub fn load(&self, order: Ordering) -> Ticks {
        Ticks(self.0.load(order))
    }

    /// Sets the time.
    #[inline]
    pub fn store(&self, time: Ticks, order: Ordering) {
        self.0.store(time.0, order);
    }
}

/// A command's view of the time. Sampled once for a command, script or transaction, so that all of
/// it sees one moment (a key cannot expire half way through).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// The wall clock. Only TTLs and dates use it.
    pub unix_ms: UnixTime,
    /// The wall clock in microseconds since 1970, for replies that show it.
    pub unix_us: u64,
    /// Steady time. All timeouts use it.
    pub steady_ms: SteadyTime,
    /// The monotonic clock.
    pub ticks: Ticks,
}

impl Now {
    /// The monotonic clock in milliseconds.
    #[inline]
    pub fn mono_ms(&self) -> MonoTime {
        MonoTime::from_millis((self.ticks.0 / 1_000_000) as i64)
    }

    /// Converts a steady time to whole seconds since 1970.
    pub fn date_s(&self, steady_s: SteadySecond) -> i64 {
        steady_s.0 + (self.unix_ms.0 - self.steady_ms.0 + 500).div_euclid(1000)
    }

    /// The reading of the monotonic clock at which `unix_ms` stops being right.
    pub fn stale_at_ns(&self) -> Ticks {
        Ticks((self.ticks.0 / 1000 + 1000 - self.unix_us % 1000) * 1000)
    }
}

/// Whether a key with this expiry time has expired at `now`. It is still live in
/// the millisecond of its expiry, as in Redis.
#[inline]
pub fn has_expired(expiry: UnixTime, now: UnixTime) -> bool {
    expiry < now
}

#[cfg(test)]
#[test]
fn arithmetic_on_times_saturates() {
    assert_eq!(UnixTime::MAX + 1, UnixTime::MAX);
    assert_eq!(SteadyTime::ZERO - SteadyTime::MIN, Millis::MAX);
    assert_eq!(UnixTime::MAX.checked_add(1), None);
    assert_eq!((Ticks::ZERO - Ticks::MAX, Ticks::MAX + 1), (0, Ticks::MAX));
}
