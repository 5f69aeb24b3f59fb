//! The state of the thread `compressor`, which trains dictionaries and estimates their savings.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use ochre_base::clock::{AtomicTicks, SteadyTime, Ticks};
use ochre_base::pacer::Pacer;
use ochre_keyspace::compression::Compression;
use ochre_os::sync::Mutex;

/// The schedule of the thread, and its last estimate.
#[derive(Debug, Default)]
pub(crate) struct Compressor {
    /// The thread is running.
    pub(crate) is_running: AtomicBool,
    /// The thread `cooling` is running.
    pub(crate) is_cooling: AtomicBool,
    /// The rest between two runs of the thread.
    pub(crate) pacer: Mutex<Pacer>,
    /// The monotonic time until which writers wait for the first round; 0 if none runs.
    pub(crate) awaited_until_ns: AtomicTicks,
    /// The last such round has found no dictionary in a well-filled server, so writers wait for no other.
    pub(crate) was_in_vain: AtomicBool,
    pub(crate) estimate: Mutex<Option<Estimate>>,
}

impl Compressor {
    /// Whether writers wait for a first round, which runs or is about to. `now_ns` is monotonic time.
    pub(crate) fn will_free_memory(&self, compression: &Compression, now_ns: Ticks) -> bool {
        if !compression.is_on() || self.was_in_vain.load(SeqCst) {
            return false;
        }

        // The round is no longer due once it has begun, so its deadline is read last.
        (!compression.has_dictionary() && compression.is_round_due())
            || now_ns < self.awaited_until_ns.load(SeqCst)
    }
}

/// An estimate of what compression would save.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Estimate {
    /// `None` if there are too few values to tell.
    pub(crate) bytes: Option<usize>,
    /// The number of keys, and the steady time in milliseconds, at which it was asked for.
    pub(crate) keys: usize,
    pub(crate) at_ms: SteadyTime,
}
