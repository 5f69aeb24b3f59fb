//! The CPU time of the event loops, without that of the background threads.
//!
//! An event loop moves between threads, so no kernel counter has its time. Each thread adds its
//! own time here: periodically while it owns a loop, and when the command that cost it the loop ends.

use std::cell::Cell;
use std::sync::atomic::{AtomicI64, Ordering};

use ochre_os::platform::thread_usage;

thread_local! {
    /// The result of this thread's last [`thread_usage`] that was charged or skipped.
    static LAST: Cell<(i64, i64)> = const { Cell::new((0, 0)) };
}

/// The total CPU time of one server's event loops.
#[derive(Debug, Default)]
pub(crate) struct LoopTime {
    system_us: AtomicI64,
    user_us: AtomicI64,
}

impl LoopTime {
    /// Runs an event loop on this thread. The thread's earlier time is not counted.
    pub(crate) fn measure<T>(&self, run: impl FnOnce() -> T) -> T {
        LAST.set(thread_usage().unwrap_or_default());
        let result = run();
        self.charge();
        result
    }

    /// Adds this thread's time since the last call.
    pub(crate) fn charge(&self) {
        let Some((system, user)) = thread_usage() else { return };
        let (last_system, last_user) = LAST.replace((system, user));

        self.system_us.fetch_add(system - last_system, Ordering::Relaxed);
        self.user_us.fetch_add(user - last_user, Ordering::Relaxed);
    }

    /// The time in the kernel and in user mode, in seconds, if the system tells it.
    pub(crate) fn seconds(&self) -> Option<(f64, f64)> {
        let seconds = |us: &AtomicI64| us.load(Ordering::Relaxed) as f64 / 1e6;
        thread_usage().map(|_| (seconds(&self.system_us), seconds(&self.user_us)))
    }
}
