//! The state of the thread `compressor`, which trains dictionaries and estimates their savings.

use std::sync::atomic::{AtomicBool, AtomicU64};

use ochre_os::sync::Mutex;

/// The schedule of the thread, and its last estimate.
#[derive(Debug, Default)]
pub(crate) struct Compressor {
    /// The monotonic time from which the thread may start again, in nanoseconds; the maximum while it runs.
    pub(crate) rests_until_ns: AtomicU64,
    /// The monotonic time until which writers wait for the first round, in nanoseconds; 0 if none runs.
    pub(crate) is_awaited_until_ns: AtomicU64,
    /// The last such round has found no dictionary in a well-filled server, so writers wait for no other.
    pub(crate) was_in_vain: AtomicBool,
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
