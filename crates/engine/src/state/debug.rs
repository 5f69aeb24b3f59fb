//! The switches that DEBUG sets for tests. They are independent, so relaxed ordering suffices.

use std::sync::atomic::{AtomicBool, AtomicU64};

/// The switches of DEBUG. The default is normal operation.
#[derive(Debug)]
pub struct DebugSwitches {
    /// Whether DEBUG SLOW-COMMANDS makes all commands count as slow.
    pub(crate) all_are_slow: AtomicBool,
    /// Whether active expiry is enabled (DEBUG SET-ACTIVE-EXPIRE).
    pub active_expire: AtomicBool,
    /// DEBUG SET-DISABLE-DENY-SCRIPTS: scripts may run every command.
    pub(crate) scripts_run_all: AtomicBool,
    /// DEBUG PAUSE-CRON: suspends the once-per-second tasks.
    pub cron_paused: AtomicBool,
    /// Delay before each AOF write, in microseconds (DEBUG AOF-FLUSH-SLEEP).
    pub aof_flush_sleep_us: AtomicU64,
    /// Whether RESTORE skips checksum validation. Set through DEBUG.
    pub(crate) skips_checksums: AtomicBool,
}

impl Default for DebugSwitches {
    fn default() -> Self {
        Self {
            all_are_slow: AtomicBool::new(false),
            active_expire: AtomicBool::new(true),
            scripts_run_all: AtomicBool::new(false),
            cron_paused: AtomicBool::new(false),
            aof_flush_sleep_us: AtomicU64::new(0),
            skips_checksums: AtomicBool::new(false),
        }
    }
}
