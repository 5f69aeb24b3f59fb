//! The recorder: two days of history in about 1 MB.
//!
//! The server adds one [`Sample`] a second. Three rings keep them: single seconds for 15 minutes, sums
//! of 10 seconds for 3 hours, and sums of a minute for 2 days. A sum adds counts and keeps the highest
//! of each level, so no ring hides the slowest command or a peak.
//!
//! Each sample is its own allocation. Memory therefore grows by 200 bytes a second, and never by a
//! step that a full cache would notice.

use std::collections::VecDeque;

use crate::stats::BUCKETS;

/// Number of event loops with their own counter in a sample. Further loops share these counters.
pub const LOOPS: usize = 16;

/// The counters of a sample.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Counter {
    /// Commands.
    Commands,
    /// Commands that may write.
    Writes,
    /// Lookups that found their key.
    Hits,
    /// Lookups that did not find their key.
    Misses,
    /// Bytes received.
    NetIn,
    /// Bytes sent.
    NetOut,
    /// Evicted keys.
    Evicted,
    /// Error replies.
    Errors,
}

/// The names of the counters, by [`Counter`].
pub const COUNTERS: [&str; 8] =
    ["commands", "writes", "hits", "misses", "net-in", "net-out", "evicted", "errors"];

/// The server's metrics for one period.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Sample {
    /// End of the period, in steady seconds.
    pub end_s: i64,
    /// Length of the period, in milliseconds.
    pub length_ms: u32,
    /// Counts during the period, by [`Counter`].
    pub counts: [f32; COUNTERS.len()],
    /// Commands by latency bucket.
    pub buckets: [f32; BUCKETS],
    /// Time of the slowest command, in microseconds.
    pub slowest_us: u32,
    /// Peak memory in use, in bytes.
    pub memory: u64,
    /// Peak number of connected clients.
    pub clients: u32,
    /// Peak number of blocked clients.
    pub blocked: u32,
    /// Peak number of bytes that a replica had not acknowledged.
    pub lag_bytes: u64,
    /// Time for which each event loop was busy, in milliseconds.
    pub busy_ms: [u16; LOOPS],
}

impl Sample {
    /// The sum of consecutive samples.
    pub fn sum<'s>(samples: impl IntoIterator<Item = &'s Self>) -> Self {
        let mut sum = Self::default();
        for sample in samples {
            sum.extend(sample);
        }
        sum
    }

    fn extend(&mut self, next: &Self) {
        self.end_s = next.end_s;
        self.length_ms = self.length_ms.saturating_add(next.length_ms);
        for (sum, count) in self.counts.iter_mut().zip(next.counts) {
            *sum += count;
        }
        for (sum, count) in self.buckets.iter_mut().zip(next.buckets) {
            *sum += count;
        }
        for (sum, ms) in self.busy_ms.iter_mut().zip(next.busy_ms) {
            *sum = sum.saturating_add(ms);
        }
        self.slowest_us = self.slowest_us.max(next.slowest_us);
        self.memory = self.memory.max(next.memory);
        self.clients = self.clients.max(next.clients);
        self.blocked = self.blocked.max(next.blocked);
        self.lag_bytes = self.lag_bytes.max(next.lag_bytes);
    }

    /// One counter's count.
    pub fn count(&self, counter: Counter) -> f64 {
        self.counts[counter as usize].into()
    }

    /// The latency that this share of the commands stays below, in microseconds. It is interpolated
    /// within a bucket, so it may be off by a factor of up to two.
    pub fn quantile_us(&self, share: f64) -> f64 {
        let counts = self.buckets.map(f64::from);
        let mut rank = share * counts.iter().sum::<f64>();
        for (bucket, count) in (0..).zip(counts) {
            if count > 0.0 && rank <= count {
                let upper = 2f64.powi(bucket);
                return (upper / 2.0 * (1.0 + rank / count)).min(self.slowest_us.into());
            }
            rank -= count;
        }
        0.0
    }
}

/// Each ring buffer's sample length in seconds, and its number of samples.
const RINGS: [(u32, usize); 3] = [(1, 900), (10, 1080), (60, 2880)];

#[derive(Debug, Default)]
struct Ring {
    closed: VecDeque<Box<Sample>>,
    /// The sample of the current period, which is still accumulating.
    open: Sample,
}

/// The three rings of samples.
#[derive(Debug, Default)]
pub struct Recorder {
    rings: [Ring; RINGS.len()],
}

impl Recorder {
    /// Adds the newest sample.
    pub fn add(&mut self, sample: &Sample) {
        for (ring, (step_s, most)) in self.rings.iter_mut().zip(RINGS) {
            ring.open.extend(sample);
            if ring.open.length_ms >= step_s * 1000 {
                if ring.closed.len() == most {
                    ring.closed.pop_front();
                }
                ring.closed.push_back(Box::new(std::mem::take(&mut ring.open)));
            }
        }
    }

    /// The samples that end after `since_s`, oldest first, from the coarsest ring whose samples are at
    /// most `step_s` long. The last one may be shorter.
    pub fn samples(&self, step_s: u32, since_s: i64) -> impl Iterator<Item = &Sample> + Clone {
        let ring = &self.rings[RINGS.iter().rposition(|(step, _)| *step <= step_s).unwrap_or(0)];
        let first = ring.closed.partition_point(|sample| sample.end_s <= since_s);
        let open = Some(&ring.open).filter(|open| open.length_ms > 0 && open.end_s > since_s);
        ring.closed.range(first..).map(|sample| &**sample).chain(open)
    }

    /// The sample in which a counter first grew. A sample tells only that this was before its end,
    /// so the earliest end of all rings is the most exact.
    pub fn first(&self, counter: Counter) -> Option<&Sample> {
        let firsts = RINGS.iter().filter_map(|(step_s, _)| {
            self.samples(*step_s, 0).find(|sample| sample.count(counter) > 0.0)
        });
        firsts.min_by_key(|sample| sample.end_s)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_recorder_keeps_two_days_of_counts_and_peaks_in_a_megabyte() {
        const END: i64 = 3 * 86_400 + 7;
        let mut recorder = Recorder::default();
        for end_s in 1..=END {
            let mut sample = Sample { end_s, length_ms: 1000, ..Sample::default() };
            sample.counts[Counter::Commands as usize] = 2.0;
            sample.slowest_us = if end_s == 2 * 86_400 { 9000 } else { 5 };
            recorder.add(&sample);
        }
        for (step_s, seconds) in [(1, 900), (10, 10_807), (59, 10_807), (60, 172_807)] {
            let sum = Sample::sum(recorder.samples(step_s, 0));
            assert_eq!((sum.end_s, sum.length_ms), (END, seconds * 1000));
            assert_eq!(sum.count(Counter::Commands), 2.0 * f64::from(seconds));
            assert_eq!(sum.slowest_us, if step_s == 60 { 9000 } else { 5 });
        }
        assert_eq!(recorder.samples(1, END - 3).count(), 3);
        let kept: usize = RINGS.iter().map(|(_, most)| most).sum();
        assert!(kept * (ochre_base::memory::class(size_of::<Sample>()) + 8) < 1 << 20);
    }

    #[test]
    fn quantiles_lie_in_their_bucket() {
        let mut sample = Sample { slowest_us: 900, ..Sample::default() };
        assert_eq!(sample.quantile_us(0.5), 0.0);
        sample.buckets[3] = 98.0;
        sample.buckets[10] = 2.0;
        assert!((4.0..=8.0).contains(&sample.quantile_us(0.5)));
        assert!((512.0..=900.0).contains(&sample.quantile_us(0.99)));
    }
}
