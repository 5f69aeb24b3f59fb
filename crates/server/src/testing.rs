//! Helpers for this crate's unit tests.

use std::cell::RefCell;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};

/// Creates a unique directory, which the test must remove.
pub(crate) fn scratch_dir(what: &str) -> PathBuf {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    let count = COUNT.fetch_add(1, Ordering::Relaxed);
    let name = format!("ochre-unit-{what}-{}-{count}", std::process::id());
    let path = std::env::temp_dir().join(name);
    // An earlier process with the same ID may have left it behind.
    if path.exists() {
        std::fs::remove_dir_all(&path).unwrap();
    }
    std::fs::create_dir_all(&path).unwrap();
    path
}

/// The place where a thread of the test bench stops.
pub(crate) struct Stop {
    /// Number of preemption points to pass before the thread stops; `None` for no stop.
    pub(crate) after: Option<u32>,
    /// Blocks until the thread may go on. Returns the next value of `after`.
    pub(crate) wait: Box<dyn Fn() -> Option<u32>>,
}

thread_local! {
    pub(crate) static STOP: RefCell<Option<Stop>> = const { RefCell::new(None) };
}

/// A point at which a thread may lose its CPU: each reading of the clock, and the end of the
/// work for which an event loop was parked.
pub(crate) fn preemption_point() {
    STOP.with_borrow_mut(|stop| {
        if let Some(stop) = stop {
            stop.after = stop.after.and_then(|after| after.checked_sub(1).or_else(&stop.wait));
        }
    });
}
