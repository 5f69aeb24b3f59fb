//! The only place that reads a clock for the data plane.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ochre_base::clock::{BootTime, Now, SteadyTime, Ticks, UnixTime};
use ochre_os::time::{Stopwatch, date, since_boot};

/// Maximum clock advance (about 30,000 years), so that arithmetic on milliseconds cannot overflow.
const AHEAD_US_MAX: u64 = 1_000_000_000_000_000_000;

/// A server's clocks: the CPU's counter for durations and the system clock for wall time.
#[derive(Debug)]
pub(crate) struct Clock {
    stopwatch: Stopwatch,
    /// The date at which the monotonic clock was zero.
    started: Duration,
    /// Offset from the system's wall clock, in microseconds; see [`Clock::advance`].
    ahead_us: AtomicU64,
    /// The time in nanoseconds once a test has frozen the clock.
    #[cfg(test)]
    frozen_ns: std::sync::OnceLock<AtomicU64>,
    /// The step of a frozen wall clock, in microseconds.
    #[cfg(test)]
    pub(crate) step_us: std::sync::atomic::AtomicI64,
}

impl Clock {
    /// Calibrates the CPU's counter against the monotonic clock (some milliseconds).
    pub(crate) fn new() -> Self {
        Self {
            stopwatch: Stopwatch::start(),
            started: date(),
            ahead_us: AtomicU64::new(0),
            #[cfg(test)]
            frozen_ns: Default::default(),
            #[cfg(test)]
            step_us: Default::default(),
        }
    }

    /// Advances wall time and steady time. The monotonic clock is unaffected, so a running command does not appear
    /// slow.
    pub(crate) fn advance(&self, time: Duration) {
        let us = u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        let add = |ahead: u64| Some(ahead.saturating_add(us).min(AHEAD_US_MAX));
        // The update cannot fail, because the closure always returns `Some`.
        let _ = self.ahead_us.try_update(Ordering::AcqRel, Ordering::Acquire, add);
    }

    /// Nanoseconds since process start. Cheap to read.
    #[inline]
    pub(crate) fn ticks_ns(&self) -> Ticks {
        #[cfg(test)]
        if let Some(ns) = self.frozen_ns.get() {
            // The thread stops after it has read the time, which is old when it goes on.
            let ns = ns.load(Ordering::Relaxed);
            crate::testing::preemption_point();
            return Ticks::from_nanos(ns);
        }
        Ticks::from_nanos(self.stopwatch.elapsed_ns())
    }

    /// Reads the clock that goes on while the machine is suspended.
    pub(crate) fn boot_time(&self) -> BootTime {
        #[cfg(test)]
        if let Some(ns) = self.frozen_ns.get() {
            return BootTime::from_millis((ns.load(Ordering::Relaxed) / 1_000_000) as i64);
        }
        BootTime::from_millis(since_boot().as_millis() as i64)
    }

    /// Samples both clocks for one event loop iteration.
    pub(crate) fn now(&self) -> Now {
        // If the thread is preempted between the two readings, the date counts as older than it is.
        let ticks = self.ticks_ns();
        let mono_us = ticks.as_nanos() / 1000;
        let date = date();
        let steady = self.started + Duration::from_micros(mono_us);
        #[cfg(test)]
        let (date, steady) = self.frozen_ns.get().map_or((date, steady), |_| {
            let steady = FROZEN_US + mono_us;
            let date = steady.saturating_add_signed(self.step_us.load(Ordering::Relaxed));
            (Duration::from_micros(date), Duration::from_micros(steady))
        });
        let ahead = Duration::from_micros(self.ahead_us.load(Ordering::Acquire));
        let date = date + ahead;
        let steady_ms = SteadyTime::from_millis((steady + ahead).as_millis() as i64);
        Now {
            unix_ms: UnixTime::from_millis(date.as_millis() as i64),
            unix_us: date.as_micros() as u64,
            steady_ms,
            ticks,
        }
    }
}

/// The Unix time of a frozen clock before it is moved, in microseconds.
#[cfg(test)]
const FROZEN_US: u64 = 1_800_000_000_000_000;

#[cfg(test)]
impl Clock {
    /// Stops both clocks, so that only [`Clock::pass`] moves them.
    pub(crate) fn freeze(&self) {
        self.frozen_ns.get_or_init(AtomicU64::default);
    }

    /// Moves a frozen clock.
    pub(crate) fn pass(&self, time: Duration) {
        self.frozen_ns.wait().fetch_add(time.as_nanos() as u64, Ordering::Relaxed);
    }
}
