//! The server's past: the recorder, the event list and the mass deletions.
//!
//! Lock order: shards, AOF, `deletions`, `events`. The other mutexes are leaves.

use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::AtomicI64;

use ochre_base::clock::SteadyTime;
use ochre_observe::deletions::Deletions;
use ochre_observe::events::Events;
use ochre_observe::recorder::{COUNTERS, Recorder};
use ochre_observe::stats::BUCKETS;
use ochre_os::sync::Mutex;

/// The limits at which the server disconnects a client: its output, its input, and the memory of
/// all clients.
pub(crate) const CLIENT_LIMITS: [&str; 3] = ["output", "input", "memory"];

/// The recorded past of one server.
#[derive(Debug, Default)]
pub struct Diagnostics {
    /// The samples of the last two days.
    pub recorder: Mutex<Recorder>,
    /// The event list.
    pub events: Mutex<Events>,
    /// The mass deletions.
    pub deletions: Mutex<Deletions>,
    /// The Unix second until which a small DEL may count as the continuation of a mass deletion.
    pub(crate) rest_until_s: AtomicI64,
    /// The counters and state of a second ago: the baseline for the next sample and its events.
    pub(crate) last: Mutex<Option<(Totals, ObservedState)>>,
    /// The last disconnection of a client at a limit: the time, and the limit's name in [`CLIENT_LIMITS`].
    pub(crate) last_cut_off: Mutex<Option<(SteadyTime, &'static str)>>,
    /// The command or script that has last read a cold value in place.
    pub(crate) last_in_place: Mutex<String>,
    /// The starts of the latest full synchronizations of replicas.
    full_syncs: Mutex<VecDeque<SteadyTime>>,
}

impl Diagnostics {
    /// Records that a replica has begun a full synchronization.
    pub(crate) fn note_full_sync(&self, now_ms: SteadyTime) {
        const KEPT: usize = 1000;
        let mut starts = self.full_syncs.lock();
        if starts.len() == KEPT {
            starts.pop_front();
        }
        starts.push_back(now_ms);
    }

    /// The number of full synchronizations that have begun after a time.
    pub(crate) fn full_syncs_since(&self, since_ms: SteadyTime) -> usize {
        self.full_syncs.lock().iter().filter(|start_ms| **start_ms > since_ms).count()
    }
}

/// The server's counters at one time.
#[derive(Debug, Default)]
pub(crate) struct Totals {
    pub(crate) steady_ms: SteadyTime,
    pub(crate) counts: [u64; COUNTERS.len()],
    pub(crate) buckets: [u64; BUCKETS],
    /// The clients that were disconnected at each of the [`CLIENT_LIMITS`].
    pub(crate) cut_offs: [u64; CLIENT_LIMITS.len()],
    /// The busy time of each event loop, in microseconds.
    pub(crate) busy_us: Vec<u64>,
}

/// The parts of the server's state whose changes are recorded as events.
#[derive(Debug, Default)]
pub(crate) struct ObservedState {
    /// The primary's address, on a replica.
    pub(crate) primary: Option<String>,
    pub(crate) is_linked: bool,
    /// The addresses of the replicas that are online.
    pub(crate) replicas: BTreeSet<String>,
    pub(crate) saves: u64,
    pub(crate) rewrites: u64,
    pub(crate) backup_s: i64,
    pub(crate) save_failed: bool,
    pub(crate) rewrite_failed: bool,
    pub(crate) aof_failed: bool,
    pub(crate) backup_failed: bool,
    pub(crate) is_cluster_down: bool,
    /// The number of this node's slots.
    pub(crate) slots: usize,
    /// The addresses of the cluster nodes that have failed.
    pub(crate) failed_nodes: BTreeSet<String>,
}
