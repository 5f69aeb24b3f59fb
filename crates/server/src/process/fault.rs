//! Fault injection. A crash point sits between every two steps that modify files, so tests can
//! cover each intermediate state instead of relying on random timing.
//!
//! `OCHRE_FAULT=N` aborts the process at the N-th crash point after [`arm`]. Only builds with debug
//! assertions include this.

#[cfg(debug_assertions)]
use std::sync::atomic::{AtomicI64, Ordering};

/// Crash points left before the abort; 0 if disarmed.
#[cfg(debug_assertions)]
static LEFT: AtomicI64 = AtomicI64::new(0);

/// Starts counting crash points.
pub(crate) fn arm() {
    #[cfg(debug_assertions)]
    if let Some(count) = std::env::var("OCHRE_FAULT").ok().and_then(|text| text.parse().ok()) {
        LEFT.store(count, Ordering::Relaxed);
    }
}

/// A crash point: aborts if the countdown reaches zero.
#[inline]
pub(crate) fn point() {
    #[cfg(debug_assertions)]
    if LEFT.load(Ordering::Relaxed) > 0 && LEFT.fetch_sub(1, Ordering::Relaxed) == 1 {
        // As SIGKILL would: nothing is flushed, nothing is logged.
        std::process::abort();
    }
}
