//! Compares the outcomes of one job on Ochre and on Redis.
//!
//! A failure rests on counts, never on a comparison of times. Memory, lag and CPU time have aims,
//! which are reported and fail nothing.
//!
//! Redis counts its buffers towards `maxmemory`, so it often refuses writes that Ochre takes. It then has
//! an easier job, and two comparisons allow for that: see [`Comparison::failures`].

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use super::MB;
use super::clients::{NO_MEMORY, Tally};
use super::job::{Bytes, Event, Job};

/// The measurements of one run.
#[derive(Debug, Default, Clone)]
pub(super) struct Outcome {
    /// The roles in whose control group the kernel has killed a process.
    pub(super) killed: BTreeSet<&'static str>,
    /// Whether a server has ended for another reason.
    pub(super) has_crashed: bool,
    /// Whether a server has stored the first write of a transaction without its last one.
    pub(super) is_torn: bool,
    pub(super) evicted_keys: u64,
    /// The memory that the primary uses in the end.
    pub(super) data_bytes: u64,
    /// The counts of all clients. Its replies are only those to the job's own requests.
    pub(super) tally: Tally,
    /// The job's own commands that were refused for a lack of memory.
    pub(super) refused: u64,
    /// The steps that have failed, or that the run has waited for in vain.
    pub(super) unfinished: BTreeSet<&'static str>,
    pub(super) full_syncs: u64,
    /// The CPU time of the primary, from the first request of the clients.
    pub(super) cpu_ns: u64,
    pub(super) peak_bytes: u64,
    pub(super) replica_peak_bytes: u64,
    /// The largest lag of the replica while its link was up.
    pub(super) lag_bytes: u64,
    pub(super) time: Duration,
    /// Refused events and warnings from the logs, which help to explain a failure.
    pub(super) notes: Vec<String>,
}

impl Outcome {
    pub(super) fn has_died(&self) -> bool {
        !self.killed.is_empty() || self.has_crashed
    }

    /// Adds the counts of the job's own clients.
    pub(super) fn add_work(&mut self, tally: Tally) {
        self.refused += tally.refused();
        self.tally.add(tally);
    }

    /// Adds what has gone wrong in another run of the same job. The measurements stay.
    pub(super) fn allow(&mut self, other: Self) {
        self.killed.extend(other.killed);
        self.has_crashed |= other.has_crashed;
        self.unfinished.extend(other.unfinished);
        self.refused = self.refused.max(other.refused);
        self.evicted_keys = self.evicted_keys.max(other.evicted_keys);
        self.full_syncs = self.full_syncs.max(other.full_syncs);
        self.tally.closed = self.tally.closed.max(other.tally.closed);
        self.tally.has_stalled |= other.tally.has_stalled;
        self.tally.errors.extend(other.tally.errors);
    }
}

/// One way in which Ochre has done worse than Redis.
#[derive(Debug, PartialEq)]
pub(super) enum Failure {
    Killed { role: &'static str },
    Crashed,
    Torn,
    Evicted { left: u64, redis: u64 },
    Errors { kind: String, count: u64 },
    Closed { count: u64 },
    FullSyncs { ochre: u64, redis: u64 },
    Stalled,
    Unfinished { step: &'static str },
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Killed { role } => write!(f, "the kernel killed the {role}"),
            Self::Crashed => write!(f, "a server crashed"),
            Self::Torn => write!(f, "a transaction is half stored"),
            Self::Evicted { left, redis } => {
                write!(f, "eviction left {} instead of {}", Bytes(*left), Bytes(*redis))
            }
            Self::Errors { kind, count } => write!(f, "{count} errors `{kind}`"),
            Self::Closed { count } => write!(f, "{count} closed connections"),
            Self::FullSyncs { ochre, redis } => {
                write!(f, "{ochre} full synchronizations instead of {redis}")
            }
            Self::Stalled => write!(f, "clients waited in vain for replies"),
            Self::Unfinished { step } => write!(f, "{step} did not finish"),
        }
    }
}

/// A job that counts, with both outcomes.
#[derive(Debug)]
pub(super) struct Comparison {
    pub(super) job: Job,
    pub(super) ochre: Outcome,
    pub(super) redis: Outcome,
}

impl Comparison {
    pub(super) fn failures(&self) -> Vec<Failure> {
        let Self { ochre, redis, .. } = self;
        // All other failures would follow from these.
        if ochre.has_died() {
            let killed = ochre.killed.iter().map(|role| Failure::Killed { role });
            return killed.chain(ochre.has_crashed.then_some(Failure::Crashed)).collect();
        }

        let mut failures = Vec::from_iter(ochre.is_torn.then_some(Failure::Torn));
        if self.has_evicted_far_more() {
            failures.push(Failure::Evicted { left: ochre.data_bytes, redis: redis.data_bytes });
        }
        for (kind, &count) in &ochre.tally.errors {
            // The server names the limit that it has met, but to a client both are the same refusal.
            let is_as_rare = kind == NO_MEMORY && (1..=redis.refused).contains(&ochre.refused);
            if !redis.tally.errors.contains_key(kind) && !is_as_rare {
                failures.push(Failure::Errors { kind: kind.clone(), count });
            }
        }
        if ochre.tally.closed > 0 && redis.tally.closed == 0 {
            failures.push(Failure::Closed { count: ochre.tally.closed });
        }
        // The failed node of a group may need a snapshot.
        let allowed_syncs = redis.full_syncs + u64::from(self.job.fault.is_some());
        if ochre.full_syncs > allowed_syncs && !self.has_longer_stream() {
            failures.push(Failure::FullSyncs { ochre: ochre.full_syncs, redis: redis.full_syncs });
        }
        if ochre.tally.has_stalled && !redis.tally.has_stalled {
            failures.push(Failure::Stalled);
        }
        let steps = ochre.unfinished.difference(&redis.unfinished);
        failures.extend(steps.map(|step| Failure::Unfinished { step }));
        failures
    }

    /// Whether Ochre has evicted more keys, and so lacks a quarter of `maxmemory` that Redis has filled.
    fn has_evicted_far_more(&self) -> bool {
        let Self { job, ochre, redis } = self;
        // A follower needs one more copy of a request.
        let allowance =
            job.maxmemory / 4 + if job.fault.is_some() { job.largest_request() } else { 0 };
        // After a flush Redis gets all data again from a client, but an undo may be refused.
        job.event != Some(Event::Undo)
            && ochre.evicted_keys > redis.evicted_keys
            && ochre.data_bytes + allowance < redis.data_bytes.min(job.maxmemory)
    }

    /// Whether Ochre has taken a quarter of the commands more than Redis. No replica can keep up with
    /// every load, so their synchronizations cannot be compared then.
    fn has_longer_stream(&self) -> bool {
        self.redis.refused > self.ochre.refused + self.ochre.tally.replies / 4
    }

    /// Whether both servers have done the same work, so that their CPU times say which is cheaper.
    pub(super) fn is_same_work(&self) -> bool {
        let is_only_ochres = matches!(self.job.event, Some(Event::IndexBuild | Event::Undo));
        !self.job.has_compression
            && !self.job.has_disk
            && self.job.fault.is_none()
            && !is_only_ochres
            && !self.has_longer_stream()
    }

    /// Whether the job passes only because Redis has refused commands for a lack of memory.
    pub(super) fn is_excused(&self) -> bool {
        let redis = Outcome { refused: 0, ..self.redis.clone() };
        let strict = Self { job: self.job.clone(), ochre: self.ochre.clone(), redis };
        self.failures().is_empty() && !strict.failures().is_empty()
    }

    pub(super) fn failures_as_text(&self) -> String {
        Vec::from_iter(self.failures().iter().map(Failure::to_string)).join(", ")
    }

    /// Ochre's peak memory as a share of the aim, which is 1.2 times Redis' and 20 MB. With a
    /// replica, it is the larger of the two shares.
    pub(super) fn memory_share(&self) -> f64 {
        let share = |ochre: u64, redis: u64| ochre as f64 / (redis * 6 / 5 + 20 * MB) as f64;
        let theirs = if self.job.fault.is_some() {
            self.redis.peak_bytes
        } else {
            self.redis.replica_peak_bytes
        };
        let of_replica = share(self.ochre.replica_peak_bytes, theirs);
        share(self.ochre.peak_bytes, self.redis.peak_bytes).max(of_replica)
    }

    /// The lag of Ochre's replica as a share of the aim, which is twice Redis' and 32 MB.
    pub(super) fn lag_share(&self) -> Option<f64> {
        let aim = 2 * self.redis.lag_bytes + 32 * MB;
        self.job.has_any_replica().then(|| self.ochre.lag_bytes as f64 / aim as f64)
    }

    /// Ochre's CPU time for a reply, divided by Redis'. A slow job may end before its last request.
    pub(super) fn cpu_ratio(&self) -> Option<f64> {
        let for_a_reply = |it: &Outcome| {
            let is_known = !it.has_died() && it.tally.replies > 0 && it.cpu_ns > 0;
            is_known.then(|| it.cpu_ns as f64 / it.tally.replies as f64)
        };
        Some(for_a_reply(&self.ochre)? / for_a_reply(&self.redis)?)
    }
}

/// Whether Redis was killed in at most a fifth of the seeds. Fewer than five seeds have no fifth, so
/// that a single seed can be run again.
pub(super) fn enough_seeds_count(counted: usize, all: usize) -> bool {
    all < 5 || (all - counted) * 5 <= all
}

#[cfg(test)]
mod tests {
    use super::*;

    fn compared(ochre: Outcome, redis: Outcome) -> Comparison {
        Comparison { job: Job { has_replica: true, ..Job::of_seed(0) }, ochre, redis }
    }

    fn troubled(kind: &str, closed: u64, full_syncs: u64) -> Outcome {
        let tally = Tally { errors: [(kind.to_owned(), 3)].into(), closed, ..Tally::default() };
        Outcome { tally, full_syncs, ..Outcome::default() }
    }

    #[test]
    fn only_trouble_that_redis_lacks_is_a_failure() {
        assert_eq!(compared(troubled("OOM", 9, 1), troubled("OOM", 1, 2)).failures(), []);
        assert_eq!(
            compared(troubled("BUSY", 9, 2), troubled("OOM", 0, 1)).failures(),
            [
                Failure::Errors { kind: "BUSY".into(), count: 3 },
                Failure::Closed { count: 9 },
                Failure::FullSyncs { ochre: 2, redis: 1 },
            ]
        );
    }

    #[test]
    fn a_job_that_redis_has_partly_refused_excuses_only_so_much() {
        let ochre = |refused| {
            let mut outcome = Outcome { refused, ..troubled(NO_MEMORY, 0, 2) };
            outcome.tally.replies = 100;
            outcome
        };
        let redis = |refused| Outcome { refused, ..troubled("OOM", 0, 1) };

        assert_eq!(compared(ochre(3), redis(2)).failures().len(), 2);
        assert_eq!(
            compared(ochre(3), redis(28)).failures(),
            [Failure::FullSyncs { ochre: 2, redis: 1 }]
        );
        assert!(compared(ochre(3), redis(29)).is_excused());
    }

    #[test]
    fn half_a_transaction_and_an_emptied_cache_are_failures() {
        let maxmemory = Job::of_seed(0).maxmemory;
        let cache =
            |evicted_keys, data_bytes| Outcome { evicted_keys, data_bytes, ..Outcome::default() };
        let failures = |ochre| compared(ochre, cache(100, maxmemory)).failures();

        assert_eq!(failures(Outcome { is_torn: true, ..cache(0, 0) }), [Failure::Torn]);
        assert_eq!(failures(cache(101, MB)), [Failure::Evicted { left: MB, redis: maxmemory }]);
        assert_eq!(failures(cache(900, maxmemory / 8 * 7)), []);
    }

    #[test]
    fn a_kill_hides_the_failures_that_follow_from_it() {
        let killed = Outcome { killed: ["replica"].into(), ..troubled("OOM", 9, 2) };
        let failures = compared(killed, Outcome::default()).failures();
        assert_eq!(failures, [Failure::Killed { role: "replica" }]);
    }

    #[test]
    fn trouble_in_any_run_of_redis_is_allowed() {
        let mut comparison = compared(troubled("OOM", 9, 2), Outcome::default());
        comparison.redis.allow(troubled("OOM", 1, 2));
        assert_eq!(comparison.failures(), []);
    }

    #[test]
    fn a_missed_aim_is_no_failure() {
        let of = |peak, lag| Outcome {
            peak_bytes: peak * MB,
            lag_bytes: lag * MB,
            ..Outcome::default()
        };
        let comparison = compared(of(280, 156), of(100, 10));
        assert_eq!((comparison.memory_share(), comparison.lag_share()), (2.0, Some(3.0)));
        assert_eq!(comparison.failures(), []);
    }

    #[test]
    fn redis_may_be_killed_in_a_fifth_of_the_seeds() {
        assert!(enough_seeds_count(160, 200));
        assert!(!enough_seeds_count(159, 200));
        assert!(enough_seeds_count(0, 1));
    }
}
