//! The status of snapshots, AOF rewrites and backups.
//!
//! The host takes the snapshots. Commands, INFO and the gate read their status here.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use ochre_base::compat::Predecessor;
use ochre_os::sync::{Mutex, MutexGuard};

/// The persistence status, and the claim that allows one snapshot at a time.
#[derive(Debug, Default)]
pub struct SnapshotStatus {
    state: Mutex<State>,
    /// A snapshot is in progress. The thread that sets this flag takes the snapshot.
    under_way: AtomicBool,
    /// The running snapshot must abort.
    cancelled: AtomicBool,
    /// The last background save failed.
    failed: AtomicBool,
    /// The reason the append-only file cannot be written.
    aof_error: Mutex<Option<String>>,
    aof_failed: AtomicBool,
    /// Promotions that have left the AOF without some writes. A rewrite that begins later closes the gap.
    pub aof_gaps: AtomicU64,
    /// Time of a replica's last warning about disk errors, in steady milliseconds.
    complained_ms: AtomicI64,
}

/// The status of saves, AOF rewrites and backups. Returned by [`SnapshotStatus::state`].
#[derive(Debug, Clone, Default)]
pub struct State {
    /// End of the last successful save, in steady seconds.
    pub last_s: i64,
    /// Duration of the last background save, if any, in seconds.
    pub took_s: Option<i64>,
    /// Start of the running snapshot, in steady seconds.
    pub began_s: i64,
    /// The change counter at the cut of the last successful save.
    pub dirty: u64,
    /// Successful saves since startup.
    pub count: u64,
    /// The running snapshot is a background save to the RDB file.
    pub is_background: bool,
    /// A save is scheduled to start as soon as possible.
    pub scheduled: bool,
    /// Time of the last attempt, in steady seconds.
    pub tried_s: i64,
    /// Keys loaded at startup.
    pub loaded_keys: u64,
    /// Keys found expired at startup.
    pub expired_keys: u64,
    /// An AOF rewrite is scheduled to start as soon as possible.
    pub rewrite_scheduled: bool,
    /// The running snapshot is an AOF rewrite.
    pub is_rewrite: bool,
    /// Duration of the last AOF rewrite, if any, in seconds.
    pub rewrite_took_s: Option<i64>,
    /// Rewrites that have failed since the last one that succeeded.
    pub failed_rewrites: u64,
    /// No rewrite starts by itself before this time, in steady seconds. Each one that fails leaves
    /// another incremental file.
    pub rewrite_not_before_s: i64,
    /// Keys that the running snapshot has written, and all keys of its cut.
    pub progress: (u64, u64),
    /// A background fsync of the AOF is running.
    pub is_syncing: bool,
    /// Background fsyncs of the AOF that took more than two seconds.
    pub delayed_fsyncs: u64,
    /// The server whose data was loaded last.
    pub predecessor: Predecessor,
    /// Successful rewrites since startup.
    pub rewrites: u64,
    /// A complete AOF was disabled or lost, so any later snapshot is newer than it.
    pub aof_left: bool,
    /// The status of backups.
    pub backup: Backup,
}

/// The status of backups, part of [`State`].
#[derive(Debug, Clone, Default)]
pub struct Backup {
    /// A destination is configured.
    pub enabled: bool,
    /// A backup is being taken, sent or checked.
    pub in_progress: bool,
    /// Time of the newest successful backup, in Unix seconds; 0 for none.
    pub last_s: i64,
    /// Size of the newest backup; 0 if an earlier process made it.
    pub last_bytes: u64,
    /// URL of the newest backup.
    pub last_url: String,
    /// The error of the last backup attempt; empty if it succeeded.
    pub error: String,
    /// Time of the next backup, in Unix seconds; 0 for never.
    pub next_s: i64,
}

impl SnapshotStatus {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Returns a copy of the status.
    pub fn state(&self) -> State {
        self.lock().clone()
    }

    /// The server whose data was loaded last.
    pub fn predecessor(&self) -> Predecessor {
        self.lock().predecessor
    }

    /// Updates the status.
    pub fn change(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.lock());
    }

    /// Claims the right to take a snapshot. Returns false if one is in progress.
    pub fn begin(&self, now_s: i64) -> bool {
        if self.under_way.swap(true, Ordering::AcqRel) {
            return false;
        }
        self.cancelled.store(false, Ordering::Release);
        self.change(|state| {
            (state.began_s, state.tried_s, state.scheduled) = (now_s, now_s, false);
            state.is_background = false;
        });
        true
    }

    /// Claims a snapshot for another destination, and records only its start time. Also returns
    /// false if a snapshot that clients requested is scheduled.
    pub fn begin_beside(&self, now_s: i64) -> bool {
        if self.lock().scheduled || self.under_way.swap(true, Ordering::AcqRel) {
            return false;
        }
        self.cancelled.store(false, Ordering::Release);
        self.change(|state| (state.began_s, state.is_background) = (now_s, false));
        true
    }

    /// Claims the right to take a snapshot for replicas. A scheduled save to disk stays scheduled.
    pub fn begin_transfer(&self, now_s: i64) -> bool {
        if self.under_way.swap(true, Ordering::AcqRel) {
            return false;
        }
        self.cancelled.store(false, Ordering::Release);
        self.change(|state| state.began_s = now_s);
        true
    }

    /// Records the end of a snapshot. On success, `dirty` is the change counter at its cut.
    pub fn end(&self, now_s: i64, dirty: Option<u64>, background: bool) {
        self.change(|state| {
            state.is_background = false;
            if background {
                state.took_s = Some(now_s - state.began_s);
            }
            if let Some(dirty) = dirty {
                (state.last_s, state.dirty) = (now_s, dirty);
                state.count += 1;
            }
        });
        let cancelled = self.cancelled.load(Ordering::Acquire);
        if dirty.is_some() || (background && !cancelled) {
            self.failed.store(dirty.is_none(), Ordering::Relaxed);
        }
        self.under_way.store(false, Ordering::Release);
    }

    /// Claims the right to rewrite the AOF. Returns false if a snapshot is in progress.
    pub fn begin_rewrite(&self, now_s: i64) -> bool {
        if !self.begin(now_s) {
            return false;
        }
        self.change(|state| (state.is_rewrite, state.rewrite_scheduled) = (true, false));
        true
    }

    /// Records the end of an AOF rewrite. A cancelled one has not failed.
    pub fn rewrite_ended(&self, now_s: i64, good: bool) {
        self.change(|state| {
            state.is_rewrite = false;
            state.rewrite_took_s = Some(now_s - state.began_s);
            let has_failed = u64::from(!self.is_cancelled());
            state.failed_rewrites = if good { 0 } else { state.failed_rewrites + has_failed };
            state.rewrites += u64::from(good);
            // From the third failure on: one minute, then twice as long each time, up to an hour.
            let minutes = state.failed_rewrites.checked_sub(3).map_or(0, |n| 1 << n.min(6));
            state.rewrite_not_before_s = now_s + 60 * minutes.min(60);
        });
        self.under_way.store(false, Ordering::Release);
    }

    /// The reason the append-only file cannot be written, if it cannot.
    pub fn aof_error(&self) -> Option<String> {
        if !self.aof_failed.load(Ordering::Relaxed) {
            return None;
        }
        self.aof_error.lock().clone()
    }

    /// Records an AOF write error.
    pub fn aof_fails(&self, why: &str) {
        *self.aof_error.lock() = Some(why.to_owned());
        self.aof_failed.store(true, Ordering::Relaxed);
    }

    /// Clears the AOF write error.
    #[inline]
    pub fn aof_works(&self) {
        if self.aof_failed.load(Ordering::Relaxed) {
            self.aof_failed.store(false, Ordering::Relaxed);
        }
    }

    /// A cheap first test of whether a disk error may refuse writes.
    #[inline]
    pub fn has_trouble(&self) -> bool {
        self.has_failed() || self.aof_failed.load(Ordering::Relaxed)
    }

    /// Whether a replica should repeat its warning about disk errors: every ten seconds.
    pub(crate) fn is_time_to_complain(&self, now_ms: i64) -> bool {
        const EVERY_MS: i64 = 10_000;
        let is_time = now_ms - self.complained_ms.load(Ordering::Relaxed) >= EVERY_MS;
        if is_time {
            self.complained_ms.store(now_ms, Ordering::Relaxed);
        }
        is_time
    }

    /// Whether a snapshot is in progress.
    pub fn is_under_way(&self) -> bool {
        self.under_way.load(Ordering::Acquire)
    }

    /// Whether the last background save failed.
    #[inline]
    pub fn has_failed(&self) -> bool {
        self.failed.load(Ordering::Relaxed)
    }

    /// Aborts the running snapshot if it is a background save.
    pub fn cancel_background(&self) {
        if self.is_under_way() && self.lock().is_background {
            self.cancel();
        }
    }

    /// Aborts a running AOF rewrite. Returns false if there is none.
    pub fn cancel_rewrite(&self) -> bool {
        let is_rewrite = self.is_under_way() && self.lock().is_rewrite;
        if is_rewrite {
            self.cancel();
        }
        is_rewrite
    }

    /// Aborts the running snapshot.
    pub fn cancel(&self) {
        self.cancelled.store(true, Ordering::Release);
    }

    /// Whether the running snapshot must abort.
    pub fn is_cancelled(&self) -> bool {
        self.cancelled.load(Ordering::Acquire)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rewrites_that_keep_failing_are_delayed() {
        let saves = SnapshotStatus::default();
        let delay_s = |good| {
            assert!(saves.begin_rewrite(100));
            saves.rewrite_ended(100, good);
            saves.state().rewrite_not_before_s - 100
        };
        let delays = [false; 10].map(delay_s);
        assert_eq!(delays, [0, 0, 60, 120, 240, 480, 960, 1920, 3600, 3600]);
        assert_eq!(delay_s(true), 0);
    }
}
