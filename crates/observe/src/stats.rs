//! Per-event-loop statistics: calls and time by command, errors by code, traffic.
//!
//! Counters are small and cheap to merge. The precise histograms for percentiles take 12 KB for each
//! command, so they are kept apart and merged one command at a time.

use std::collections::BTreeMap;

use ochre_base::clock::SteadyTime;

/// A histogram of times in nanoseconds, precise to 1 %.
pub type Histogram = hdrhistogram::Histogram<u32>;

/// Highest latency tracked, in nanoseconds: one second, as in Redis and Valkey.
const LATENCY_NS_MAX: u64 = 1_000_000_000;

/// Number of latency buckets. Bucket `i` counts the calls of at most 2^`i` microseconds that no
/// earlier bucket counts. The last one has no upper bound.
pub const BUCKETS: usize = 22;

/// The latency bucket of a call.
#[inline]
pub fn bucket_of(time_ns: u64) -> usize {
    let bits = u64::BITS - (time_ns.saturating_sub(1) / 1000).leading_zeros();
    (bits as usize).min(BUCKETS - 1)
}

/// One command's counters.
#[derive(Debug, Clone, Default)]
pub struct CommandStats {
    /// Number of calls executed.
    pub calls: u64,
    /// Total execution time, in nanoseconds.
    pub time_ns: u64,
    /// Number of calls rejected before execution.
    pub rejected: u64,
    /// Number of executed calls that returned an error.
    pub failed: u64,
    /// Calls by latency bucket, allocated on first use.
    pub buckets: Option<Box<[u64; BUCKETS]>>,
}

impl CommandStats {
    fn merge(&mut self, other: &Self) {
        self.calls += other.calls;
        self.time_ns += other.time_ns;
        self.rejected += other.rejected;
        self.failed += other.failed;
        if let Some(theirs) = &other.buckets {
            let mine = self.buckets.get_or_insert_default();
            for (mine, theirs) in mine.iter_mut().zip(theirs.iter()) {
                *mine += theirs;
            }
        }
    }
}

/// Maximum number of error codes counted separately. Further codes share one counter, because
/// scripts can invent any number.
const ERROR_CODES_MAX: usize = 128;
/// The name under which error codes beyond the limit are counted.
const ERRORS_OVERFLOW: &str = "ERRORSTATS_OVERFLOW";

/// The codes of the errors that the server's state causes, whatever the client has asked for.
const REFUSALS: [&str; 9] = [
    "BUSY",
    "CLUSTERDOWN",
    "LOADING",
    "MASTERDOWN",
    "MISCONF",
    "NOREPLICAS",
    "NOSYNCREPLICAS",
    "OOM",
    "READONLY",
];

/// The statistics of one event loop.
#[derive(Debug, Clone, Default)]
pub struct LoopStats {
    /// Statistics by command table index. The list may end after the last command that was used.
    pub commands: Vec<CommandStats>,
    /// Precise histograms by command table index. [`LoopStats::merge`] leaves them out.
    histograms: Vec<Option<Box<Histogram>>>,
    /// Time of the slowest call since the recorder's last sample, in nanoseconds.
    pub slowest_ns: u64,
    /// Number of error replies per error code.
    pub errors: BTreeMap<String, u64>,
    /// Total number of error replies.
    pub error_replies: u64,
    /// The last command that the server's state has refused: the time, and the error code.
    pub last_refusal: Option<(SteadyTime, &'static str)>,
    /// Number of commands executed.
    pub total_commands: u64,
    /// Number of connections accepted.
    pub connections: u64,
    /// Number of connections rejected because of `maxclients`.
    pub rejected_connections: u64,
    /// Number of TLS connections that closed before completing the handshake.
    pub tls_handshake_failures: u64,
    /// Bytes read from the network.
    pub net_in: u64,
    /// Bytes written to the network.
    pub net_out: u64,
    /// Number of socket reads.
    pub reads: u64,
    /// Number of socket writes.
    pub writes: u64,
    /// Number of parallel runs of scripts and functions.
    pub parallel_scripts: u64,
    /// Number of exclusive runs of scripts and functions.
    pub exclusive_scripts: u64,
    /// Number of commands that waited for a lock or key held by a slow command.
    pub held_up_commands: u64,
    /// Total wait of held-up commands, in microseconds.
    pub held_up_us: u64,
    /// Longest wait of a held-up command, in microseconds.
    pub held_up_us_max: u64,
    /// Number of lookups that found their key.
    pub keyspace_hits: u64,
    /// Number of lookups that did not find their key.
    pub keyspace_misses: u64,
    /// Number of keys deleted by lazy or active expiry.
    pub expired_keys: u64,
    /// Number of hash fields that expired.
    pub expired_fields: u64,
    /// Number of times that active expiry reached its time limit.
    pub expire_time_cap_reached: u64,
    /// Time in active expiry, in microseconds.
    pub expire_cycle_us: u64,
    /// Number of keys evicted because of `maxmemory`.
    pub evicted_keys: u64,
    /// Number of clients evicted because of `maxmemory-clients`.
    pub evicted_clients: u64,
    /// Number of clients disconnected for exceeding the query buffer limit.
    pub query_limit_disconnections: u64,
    /// Number of clients disconnected for exceeding an output buffer limit.
    pub output_limit_disconnections: u64,
    /// Number of connections that have migrated to another event loop.
    pub migrations: u64,
    /// Number of event loop iterations.
    pub cycles: u64,
    /// End of the last iteration; [`SteadyTime::MAX`] for a dormant loop. Not merged.
    pub turned_ms: SteadyTime,
    /// Time spent in event loop iterations, excluding sleep, in microseconds.
    pub cycle_us: u64,
    /// Time spent executing commands, in microseconds.
    pub command_us: u64,
    /// Number of keys with a TTL that clients of this replica have written.
    pub own_keys: u64,
    /// Number of changes made to the dataset.
    pub dirty: u64,
    /// Statistics of active defragmentation. Only loop 0 runs it, so [`LoopStats::merge`] leaves it
    /// out.
    pub defrag: DefragStats,
}

/// Statistics of active defragmentation.
#[derive(Debug, Clone, Copy, Default)]
pub struct DefragStats {
    /// Blocks and allocations moved or trimmed.
    pub hits: u64,
    /// Allocations examined and left in place.
    pub misses: u64,
    /// Entries moved, and large values of which a part moved.
    pub key_hits: u64,
    /// Large values examined and left in place.
    pub key_misses: u64,
    /// Share of the loop's time that the current pass may take; 0 without a pass.
    pub running_percent: u64,
    /// Duration of the current pass so far, in milliseconds.
    pub current_ms: u64,
    /// Duration of all earlier passes, in milliseconds.
    pub finished_ms: u64,
}

impl LoopStats {
    /// Creates zeroed statistics for a table of `rows` commands.
    pub fn new(rows: usize) -> Self {
        Self { commands: vec![CommandStats::default(); rows], ..Self::default() }
    }

    /// The statistics of command `row`.
    #[inline]
    pub fn command(&mut self, row: usize) -> &mut CommandStats {
        if row >= self.commands.len() {
            self.commands.resize(row + 1, CommandStats::default());
        }
        &mut self.commands[row]
    }

    /// Moves the precise histograms of another event loop into these.
    pub fn take_histograms_of(&mut self, other: &mut Self) {
        let theirs = std::mem::take(&mut other.histograms);
        self.histograms.resize(self.histograms.len().max(theirs.len()), None);

        for (row, histogram) in theirs.into_iter().enumerate() {
            let Some(histogram) = histogram else { continue };
            let mut sum = Some(*histogram);
            self.add_histogram(row, &mut sum);
            self.histograms[row] = sum.map(Box::new);
        }
    }

    /// Counts one call of command `row`. With `is_precise`, its histogram gets the time too.
    #[inline]
    pub fn record(&mut self, row: usize, time_ns: u64, is_precise: bool) {
        let command = self.command(row);
        command.calls += 1;
        command.time_ns += time_ns;
        command.buckets.get_or_insert_default()[bucket_of(time_ns)] += 1;
        self.slowest_ns = self.slowest_ns.max(time_ns);
        if is_precise {
            let time_ns = time_ns.clamp(1, LATENCY_NS_MAX);
            match self.histograms.get_mut(row) {
                Some(Some(histogram)) => histogram.saturating_record(time_ns),
                _ => self.begin_histogram(row, time_ns),
            }
        }
    }

    #[cold]
    fn begin_histogram(&mut self, row: usize, time_ns: u64) {
        self.histograms.resize(self.histograms.len().max(self.commands.len()), None);
        // Bounds and precision are constants that the constructor accepts.
        if let Ok(mut histogram) = Histogram::new_with_bounds(1, LATENCY_NS_MAX, 2) {
            histogram.saturating_record(time_ns);
            self.histograms[row] = Some(Box::new(histogram));
        }
    }

    /// Adds the precise histogram of command `row` to `sum`.
    pub fn add_histogram(&self, row: usize, sum: &mut Option<Histogram>) {
        let Some(Some(mine)) = self.histograms.get(row) else { return };
        match sum {
            // Adding cannot fail, because both histograms have the same bounds.
            Some(sum) => drop(sum.add(&**mine)),
            None => *sum = Some((**mine).clone()),
        }
    }

    /// Time for which the loop has worked, in microseconds. An iteration that another thread has
    /// finished shows only in the time of its commands.
    pub fn busy_us(&self) -> u64 {
        self.cycle_us.max(self.command_us)
    }

    /// Counts an error reply by its error code. The limit on distinct codes applies only to errors
    /// of scripts.
    pub fn record_error(&mut self, code: &str, is_of_script: bool) {
        self.error_replies += 1;
        if let Some(count) = self.errors.get_mut(code) {
            *count += 1;
        } else if !is_of_script || self.errors.len() < ERROR_CODES_MAX {
            self.errors.insert(code.to_owned(), 1);
        } else {
            *self.errors.entry(ERRORS_OVERFLOW.to_owned()).or_default() += 1;
        }
    }

    /// Notes that a command was rejected with this error code, if the server's state is the cause.
    pub fn record_rejection(&mut self, code: &str, steady_ms: SteadyTime) {
        if let Some(known) = REFUSALS.into_iter().find(|known| *known == code) {
            self.last_refusal = Some((steady_ms, known));
        }
    }

    /// Adds another event loop's statistics to these.
    pub fn merge(&mut self, other: &Self) {
        for (mine, theirs) in self.commands.iter_mut().zip(&other.commands) {
            mine.merge(theirs);
        }
        for (code, count) in &other.errors {
            *self.errors.entry(code.clone()).or_default() += count;
        }

        let pairs = [
            (&mut self.error_replies, other.error_replies),
            (&mut self.total_commands, other.total_commands),
            (&mut self.connections, other.connections),
            (&mut self.rejected_connections, other.rejected_connections),
            (&mut self.tls_handshake_failures, other.tls_handshake_failures),
            (&mut self.net_in, other.net_in),
            (&mut self.net_out, other.net_out),
            (&mut self.reads, other.reads),
            (&mut self.writes, other.writes),
            (&mut self.parallel_scripts, other.parallel_scripts),
            (&mut self.exclusive_scripts, other.exclusive_scripts),
            (&mut self.held_up_commands, other.held_up_commands),
            (&mut self.held_up_us, other.held_up_us),
            (&mut self.keyspace_hits, other.keyspace_hits),
            (&mut self.keyspace_misses, other.keyspace_misses),
            (&mut self.expired_keys, other.expired_keys),
            (&mut self.expired_fields, other.expired_fields),
            (&mut self.expire_time_cap_reached, other.expire_time_cap_reached),
            (&mut self.expire_cycle_us, other.expire_cycle_us),
            (&mut self.evicted_keys, other.evicted_keys),
            (&mut self.evicted_clients, other.evicted_clients),
            (&mut self.query_limit_disconnections, other.query_limit_disconnections),
            (&mut self.output_limit_disconnections, other.output_limit_disconnections),
            (&mut self.migrations, other.migrations),
            (&mut self.cycles, other.cycles),
            (&mut self.cycle_us, other.cycle_us),
            (&mut self.command_us, other.command_us),
            (&mut self.own_keys, other.own_keys),
            (&mut self.dirty, other.dirty),
        ];
        for (mine, theirs) in pairs {
            *mine += theirs;
        }

        self.last_refusal = self.last_refusal.max(other.last_refusal);
        self.held_up_us_max = self.held_up_us_max.max(other.held_up_us_max);
    }

    /// Resets the statistics for CONFIG RESETSTAT, keeping one entry per command. Save points still
    /// need the count of changes.
    pub fn reset(&mut self) {
        *self =
            Self { dirty: self.dirty, turned_ms: self.turned_ms, ..Self::new(self.commands.len()) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merging_sums_the_counters_of_two_loops() {
        let mut a = LoopStats::new(2);
        let mut b = LoopStats::new(2);
        a.record(1, 1_000, true);
        b.record(1, 3_000, true);
        b.record(0, 5, false);
        b.record_error("ERR", false);
        b.net_in = 7;
        a.merge(&b);
        assert_eq!((a.commands[1].calls, a.commands[1].time_ns), (2, 4_000));
        assert_eq!(a.commands[1].buckets.as_ref().unwrap()[..3], [1, 0, 1]);
        let mut sums = [None, None];
        for (row, sum) in sums.iter_mut().enumerate() {
            for stats in &[&a, &b] {
                stats.add_histogram(row, sum);
            }
        }
        assert_eq!(sums.map(|sum| sum.map(|sum| sum.len())), [None, Some(2)]);
        assert_eq!((a.commands[0].calls, a.errors["ERR"], a.net_in), (1, 1, 7));
        a.reset();
        assert_eq!((a.commands.len(), a.commands[1].calls), (2, 0));
    }

    #[test]
    fn a_bucket_includes_its_upper_bound() {
        let times_ns = [0, 1000, 1001, 2000, 2001, 1000 << 20, (1000 << 20) + 1, u64::MAX];
        assert_eq!(times_ns.map(bucket_of), [0, 0, 1, 1, 2, 20, 21, 21]);
    }

    #[test]
    fn error_codes_are_bounded() {
        let mut stats = LoopStats::default();
        for n in 0..1000 {
            stats.record_error(&n.to_string(), true);
        }
        assert_eq!((stats.errors.len(), stats.error_replies), (ERROR_CODES_MAX + 1, 1000));
        assert_eq!(stats.errors[ERRORS_OVERFLOW], 1000 - ERROR_CODES_MAX as u64);
        stats.record_error("OOM", false);
        assert_eq!(stats.errors["OOM"], 1);
    }
}
