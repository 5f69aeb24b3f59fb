//! Limits background work to a share of a thread's time.
//!
//! The caller reports each step of its work, and the pacer tells when the next one may begin. A step
//! that took `t` is followed by a rest, so that both together last `t * 100 / percent`. The pacer reads no
//! clock and never sleeps, so an event loop can put that time into its poll, and a thread can sleep until it.
//!
//! Expiry, defragmentation, the snapshot thread, the compressor and the scan for prefixes use it, each with its own [`Pace`].

use std::time::Duration;

use crate::clock::Ticks;

/// The share of time that some background work may take.
#[derive(Debug, Clone, Copy)]
pub struct Pace {
    /// The share of the thread's time, from 1 to 100.
    pub percent: u64,
    /// The most work that may run without a rest, after a time in which the share was not used.
    pub burst: Duration,
    /// The longest rest. It keeps one long step, such as a preempted one, from stopping the work for long.
    pub longest_rest: Duration,
}

/// The progress of some background work against its [`Pace`]. A new pacer lets the work begin at once.
#[derive(Debug, Clone, Copy, Default)]
pub struct Pacer {
    resumes_ns: Ticks,
}

impl Pacer {
    /// The time from which the next step may run. It lies in the past while the work has time to spare.
    pub fn resumes_ns(self) -> Ticks {
        self.resumes_ns
    }

    /// Counts a step that has ended at `now_ns`, after it took so long.
    pub fn charge(&mut self, pace: Pace, took: Duration, now_ns: Ticks) {
        debug_assert!((1..=100).contains(&pace.percent));
        let nanos = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        let with_rest = |work: Duration| nanos(work).saturating_mul(100) / pace.percent;

        let began_ns = now_ns - nanos(took);
        let earliest_ns = began_ns - with_rest(pace.burst);
        let resumes_ns = self.resumes_ns.max(earliest_ns) + with_rest(took);
        self.resumes_ns = resumes_ns.min(now_ns + nanos(pace.longest_rest));
    }

    /// Lets the next step run at `at_ns`, whatever the earlier ones have taken.
    pub fn resume_at(&mut self, at_ns: Ticks) {
        self.resumes_ns = at_ns;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;
    const STEP: Duration = Duration::from_millis(1);
    const QUARTER: Pace = Pace { percent: 25, burst: Duration::ZERO, longest_rest: Duration::MAX };

    /// The number of steps that run in the second after an idle one.
    fn steps_in_a_second(pace: Pace) -> u64 {
        let mut pacer = Pacer::default();
        let mut now_ns = Ticks::from_nanos(1000 * MS);
        let mut steps = 0;
        while now_ns < Ticks::from_nanos(2000 * MS) {
            steps += 1;
            now_ns = now_ns + MS;
            pacer.charge(pace, STEP, now_ns);
            now_ns = now_ns.max(pacer.resumes_ns());
        }
        steps
    }

    #[test]
    fn the_work_gets_its_share_and_one_burst() {
        assert_eq!(steps_in_a_second(QUARTER), 250);
        assert_eq!(steps_in_a_second(Pace { percent: 100, ..QUARTER }), 1000);
        assert_eq!(steps_in_a_second(Pace { burst: 10 * STEP, ..QUARTER }), 260);
    }

    #[test]
    fn a_long_step_is_followed_by_the_longest_rest_at_most() {
        let mut pacer = Pacer::default();
        pacer.charge(
            Pace { longest_rest: 5 * STEP, ..QUARTER },
            100 * STEP,
            Ticks::from_nanos(100 * MS),
        );
        assert_eq!(pacer.resumes_ns().as_nanos(), 105 * MS);
    }
}
