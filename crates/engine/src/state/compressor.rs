//! The state of the thread `compressor`, which trains dictionaries and estimates their savings.

use std::sync::atomic::AtomicU64;

use ochre_os::sync::Mutex;

/// The schedule of the thread, and its last estimate.
#[derive(Debug, Default)]
pub(crate) struct Compressor {
    /// The monotonic time from which the thread may start again, in nanoseconds; the maximum while it runs.
    pub(crate) rests_until_ns: AtomicU64,
    pub(crate) estimate: Mutex<Option<Estimate>>,
}

/// An estimate of what compression would save.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Estimate {
    /// `None` if there are too few strings to tell.
    pub(crate) bytes: Option<usize>,
    /// The number of keys, and the steady time in milliseconds, at which it was asked for.
    pub(crate) keys: usize,
    pub(crate) at_ms: i64,
}
