//! CPU throttling of a snapshot. Its thread rests, also for the time of its encoders, which then wait for it.
//!
//! On an idle machine it uses a full CPU, and gets one more whenever one is idle. On a saturated one it would delay clients, so it
//! sleeps three times as long as it works, holding no lock. In between, the share adapts: it starts
//! at the minimum, grows slowly while a CPU is idle, and drops quickly otherwise. Work slices are
//! short, so the thread is unlikely to be preempted while holding a lock, and pipelined requests
//! cover the gap.
//!
//! Idle time is measured for the whole machine, because clients may run on it too. While the server
//! itself is idle the thread is not throttled, because other programs might keep the machine busy
//! forever.
//!
//! A CPU quota stops all threads of a container once it is used up, however idle the machine is. So the
//! thread also leaves a tenth of the quota unused, as long as that gives it a quarter.
//!
//! Failure: if the idle time is unknown, the share stays at the minimum while the server is busy. The
//! thread does not sleep while writers' captures pile up, because they would exhaust memory, nor while the
//! stream for a new replica does.

use std::time::Duration;

use ochre_base::clock::Ticks;
use ochre_base::pacer::{Pace, Pacer};
use ochre_os::time::{process_time, thread_time};
use ochre_os::{platform, simulation, thread};

use crate::process::clock::Clock;

/// Length of a work slice, in nanoseconds.
const WORK_NS: u64 = 250_000;
/// Load sampling interval in nanoseconds: several kernel ticks.
const POLL_INTERVAL_NS: u64 = 50_000_000;
/// Minimum share of a CPU, in percent. Less prolongs a save under load, more takes CPU time from
/// clients.
const LEAST: u64 = 25;
/// Percentage points added per sample with an idle CPU.
const MORE: u64 = 10;
/// Idle time that counts as a spare CPU, in percent of one CPU. The threshold is high because a
/// server and client that wait for each other leave much idle time.
const SPARE: u64 = 60;
/// CPU use of the server's other threads that counts as busy, in percent of one CPU.
const BUSY: u64 = 20;

/// Adaptive CPU throttle of the snapshot thread.
#[derive(Debug)]
pub(super) struct Share<'c> {
    clock: &'c Clock,
    /// The current share, in percent of one CPU.
    percent: u64,
    /// The most CPUs that the snapshot can use.
    cpus_max: usize,
    /// The CPU quota of the container, in percent of one CPU.
    quota: Option<u64>,
    pacer: Pacer,
    /// Start of the current work slice.
    worked_from_ns: Ticks,
    /// The snapshot's CPU time at the start of the slice.
    taken_ns: u64,
    last: Option<CpuSample>,
}

/// A sample of the kernel's CPU time counters, in nanoseconds.
#[derive(Debug, Clone, Copy)]
struct CpuSample {
    at_ns: Ticks,
    idle_ns: u64,
    others_ns: u64,
}

impl<'c> Share<'c> {
    pub(super) fn new(clock: &'c Clock, cpus_max: usize) -> Self {
        let last = sample(clock, Duration::ZERO);
        let quota = platform::cpu_quota();
        Self {
            clock,
            percent: LEAST.min(most(quota, u64::MAX)),
            cpus_max,
            quota,
            pacer: Pacer::default(),
            worked_from_ns: clock.ticks_ns(),
            taken_ns: own_ns(Duration::ZERO),
            last,
        }
    }

    /// Number of CPUs that the snapshot may use now.
    pub(super) fn cpus(&self) -> usize {
        if simulation::is_on() { self.cpus_max } else { (self.percent as usize / 100).max(1) }
    }

    /// Sleeps if the work slice is used up, unless `is_pressed`. No lock may be held. `encoders` is their CPU time so far.
    pub(super) fn rest(&mut self, is_pressed: bool, encoders: Duration) {
        let now_ns = self.clock.ticks_ns();
        if (now_ns - self.worked_from_ns) < WORK_NS {
            return;
        }
        if let Some(last) = self.last.filter(|last| (now_ns - last.at_ns) >= POLL_INTERVAL_NS) {
            self.last = sample(self.clock, encoders);
            if let Some(now) = self.last {
                let others = last.percent(&now, |it| it.others_ns);
                let most = most(self.quota, others).min(100 * self.cpus_max as u64);
                self.percent = next(self.percent, &last, &now).min(most);
            }
        }
        debug_assert!(self.percent > 0);
        if self.percent < 100 && !is_pressed {
            // Use CPU time, not wall time: waiting for the disk or a CPU costs other threads
            // nothing.
            let took = Duration::from_nanos(own_ns(encoders).saturating_sub(self.taken_ns));
            let pace =
                Pace { percent: self.percent, burst: Duration::ZERO, longest_rest: Duration::MAX };
            self.pacer.charge(pace, took, now_ns);
            thread::sleep(Duration::from_nanos(self.pacer.resumes_ns() - now_ns));
        }
        self.worked_from_ns = self.clock.ticks_ns();
        self.taken_ns = own_ns(encoders);
    }
}

impl CpuSample {
    /// The growth of a counter from this sample until `now`, in percent of one CPU.
    fn percent(&self, now: &Self, counter: fn(&Self) -> u64) -> u64 {
        counter(now).saturating_sub(counter(self)) * 100 / (now.at_ns - self.at_ns).max(1)
    }
}

/// The highest share under a quota, of which the other threads use `others`.
fn most(quota: Option<u64>, others: u64) -> u64 {
    quota
        .map_or(u64::MAX, |quota| (quota - quota / 10).saturating_sub(others).max(quota / 4).max(1))
}

/// Computes the next share from two samples.
fn next(percent: u64, last: &CpuSample, now: &CpuSample) -> u64 {
    let is_busy = last.percent(now, |it| it.others_ns) >= BUSY;
    let idle = last.percent(now, |it| it.idle_ns);
    // A further thread takes a whole CPU, and must still leave a spare one to a busy server.
    if percent >= 100 && idle >= SPARE + if is_busy { 100 } else { 0 } {
        percent + 100
    } else if !is_busy {
        percent.max(100)
    } else if idle >= SPARE {
        (percent + MORE).min(100).max(percent)
    } else {
        (percent / 2).max(LEAST)
    }
}

/// CPU time used by the calling thread and its encoders, in nanoseconds.
fn own_ns(encoders: Duration) -> u64 {
    (thread_time() + encoders).as_nanos() as u64
}

fn sample(clock: &Clock, encoders: Duration) -> Option<CpuSample> {
    if simulation::is_on() {
        return None;
    }

    let idle_ns = platform::idle_time().unwrap_or_default().as_nanos() as u64;
    let others_ns = (process_time().as_nanos() as u64).saturating_sub(own_ns(encoders));
    Some(CpuSample { at_ns: clock.ticks_ns(), idle_ns, others_ns })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(percent: u64, idle: u64, others: u64) -> u64 {
        let last = CpuSample { at_ns: Ticks::from_nanos(7), idle_ns: 1000, others_ns: 500 };
        let of = |percent: u64| POLL_INTERVAL_NS * percent / 100;
        let now = CpuSample {
            at_ns: last.at_ns + POLL_INTERVAL_NS,
            idle_ns: last.idle_ns + of(idle),
            others_ns: last.others_ns + of(others),
        };
        next(percent, &last, &now)
    }

    #[test]
    fn the_cpu_share_grows_with_idle_time_and_shrinks_under_load() {
        assert_eq!(after(100, 100, 100), 100);
        assert_eq!(after(100, 0, 100), 50);
        assert_eq!(after(LEAST, 10, 150), LEAST);
        assert_eq!(after(LEAST, 30, 100), LEAST);
        assert_eq!(after(LEAST, 70, 100), LEAST + MORE);
        // Others keep the machine busy, and the server has nothing to do.
        assert_eq!(after(50, 0, 5), 100);
    }

    #[test]
    fn a_further_cpu_is_taken_only_if_one_stays_spare_for_a_busy_server() {
        assert_eq!([after(100, 100, 5), after(200, 0, 5), after(50, 100, 5)], [200, 200, 100]);
        assert_eq!([after(100, 150, 100), after(100, 160, 100)], [100, 200]);
        assert_eq!([after(400, 70, 100), after(400, 10, 100)], [400, 200]);
    }

    #[test]
    fn idle_time_is_read_from_proc_stat() {
        let clock = Clock::new();
        let first = sample(&clock, Duration::ZERO).expect("there is a /proc/stat");
        let second = sample(&clock, Duration::ZERO).expect("there is a /proc/stat");
        assert!(second.at_ns >= first.at_ns && second.idle_ns >= first.idle_ns);
    }

    #[test]
    fn the_thread_leaves_a_quota_to_the_clients() {
        assert_eq!([0, 30, 90].map(|others| most(Some(100), others)), [90, 60, 25]);
        assert_eq!([most(Some(50), 50), most(Some(1), 9), most(None, 400)], [12, 1, u64::MAX]);
    }
}
