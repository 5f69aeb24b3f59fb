//! The owner of saving: the one running snapshot, and the status of saves, AOF rewrites and backups.
//!
//! One snapshot runs at a time. The right to take it is a [`Claim`], whose drop wakes the next
//! claimant. The host takes the snapshots. Commands, INFO and the gate read their status here.
//!
//! Invariant: a cancellation hits the snapshot that was running then, and never a later one.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use ochre_base::clock::{AtomicTime, SteadySecond, SteadyTime};
use ochre_base::compat::Predecessor;
use ochre_os::sync::{Condvar, Mutex, MutexGuard};

/// The purpose of a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Work {
    /// A save to the RDB file that a client, the replication link or the shutdown waits for.
    Save,
    /// A save to the RDB file on a thread of its own.
    BackgroundSave,
    /// A new base of the AOF.
    Rewrite,
    /// A full synchronization of replicas.
    Transfer,
    /// A backup. A scheduled save takes precedence over it.
    Backup,
    /// A copy of data that is about to be dropped.
    Copy,
}

/// The right to take a snapshot.
#[derive(Debug)]
#[must_use = "the claim ends at once"]
pub struct Claim {
    status: &'static SnapshotStatus,
    work: Work,
}

impl Claim {
    /// The purpose of the snapshot.
    pub fn work(&self) -> Work {
        self.work
    }

    /// Ends a save. On success, `dirty` is the change counter at the start of the snapshot.
    pub fn end_save(self, now_s: SteadySecond, dirty: Option<u64>) {
        debug_assert!(matches!(self.work, Work::Save | Work::BackgroundSave));
        let status = self.status;
        let mut state = status.lock();
        let is_background = self.work == Work::BackgroundSave;
        if is_background {
            state.took_s = Some(now_s - state.began_s);
        }
        if let Some(dirty) = dirty {
            state.last_s = now_s;
            state.dirty = dirty;
            state.count += 1;
        }
        // Any successful save clears the failure. Only a background save that was not cancelled
        // sets it.
        if dirty.is_some() || (is_background && !status.is_cancelled()) {
            status.failed.store(dirty.is_none(), Ordering::Relaxed);
        }
    }

    /// Ends an AOF rewrite. A cancellation does not count as a failure.
    pub fn end_rewrite(self, now_s: SteadySecond, is_good: bool) {
        debug_assert_eq!(self.work, Work::Rewrite);
        let mut state = self.status.lock();
        state.rewrite_took_s = Some(now_s - state.began_s);
        let has_failed = u64::from(!self.status.is_cancelled());
        state.failed_rewrites = if is_good { 0 } else { state.failed_rewrites + has_failed };
        state.rewrites += u64::from(is_good);
        // From the third failure on: one minute, then twice as long each time, up to an hour.
        let minutes = state.failed_rewrites.checked_sub(3).map_or(0, |n| 1 << n.min(6));
        state.rewrite_not_before_s = now_s + 60 * minutes.min(60);
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let running = self.status.lock().running.take();
        debug_assert_eq!(running, Some(self.work));
        self.status.idle.notify_all();
    }
}

/// The persistence status, and the claim that allows one snapshot at a time.
#[derive(Debug, Default)]
pub struct SnapshotStatus {
    state: Mutex<State>,
    /// Notified when the running snapshot ends.
    idle: Condvar,
    /// The running snapshot must abort. Changes only under the lock of `state`.
    cancelled: AtomicBool,
    /// The last background save failed.
    failed: AtomicBool,
    /// The reason the append-only file cannot be written.
    aof_error: Mutex<Option<String>>,
    aof_failed: AtomicBool,
    /// Promotions that have left the AOF without some writes. A rewrite that begins later closes the gap.
    pub aof_gaps: AtomicU64,
    /// Time of a replica's last warning about disk errors.
    warned_ms: AtomicTime<SteadyTime>,
}

/// The status of saves, AOF rewrites and backups. Returned by [`SnapshotStatus::state`].
#[derive(Debug, Clone, Default)]
pub struct State {
    /// End of the last successful save.
    pub last_s: SteadySecond,
    /// Duration of the last background save, if any, in seconds.
    pub took_s: Option<i64>,
    /// Start of the running snapshot.
    pub began_s: SteadySecond,
    /// The change counter at the start of the last successful save.
    pub dirty: u64,
    /// Successful saves since startup.
    pub count: u64,
    running: Option<Work>,
    /// A save is scheduled to start as soon as possible.
    pub scheduled: bool,
    /// Time of the last attempt.
    pub tried_s: SteadySecond,
    /// Keys loaded at startup.
    pub loaded_keys: u64,
    /// Keys found expired at startup.
    pub expired_keys: u64,
    /// An AOF rewrite is scheduled to start as soon as possible.
    pub rewrite_scheduled: bool,
    /// Duration of the last AOF rewrite, if any, in seconds.
    pub rewrite_took_s: Option<i64>,
    /// Rewrites that have failed since the last one that succeeded.
    pub failed_rewrites: u64,
    /// Earliest time of the next automatic AOF rewrite. Retries are delayed
    /// because each failure leaves another incremental file.
    pub rewrite_not_before_s: SteadySecond,
    /// The running snapshot's number of keys written, and its total number of keys.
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
    /// The start has loaded the AOF, and not an RDB file that seems to have been restored.
    pub has_ignored_snapshot: bool,
    /// The file that this server has locked, so that no other one writes its AOF.
    pub aof_lock: Option<std::path::PathBuf>,
    /// The status of backups.
    pub backup: Backup,
}

impl State {
    /// The purpose of the running snapshot, if one runs.
    pub fn running(&self) -> Option<Work> {
        self.running
    }

    fn admits(&self, work: Work) -> bool {
        self.running.is_none() && !(work == Work::Backup && self.scheduled)
    }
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

    /// Acquires the right to take a snapshot, unless one is running.
    pub fn try_claim(&'static self, work: Work, now_s: SteadySecond) -> Option<Claim> {
        let mut state = self.lock();
        state.admits(work).then(|| self.grant(&mut state, work, now_s))
    }

    /// Waits up to `timeout` until a snapshot ends, or until none is running or scheduled.
    pub fn await_idle(&self, timeout: Duration) {
        let mut state = self.lock();
        if state.running.is_some() || state.scheduled {
            self.idle.wait_for(&mut state, timeout);
        }
    }

    /// Acquires the right to take a snapshot, cancelling running snapshots. Never cancels a
    /// [`Work::Save`], which may be the last before a shutdown.
    pub fn claim_urgently(&'static self, work: Work, now_s: SteadySecond) -> Claim {
        let mut state = self.lock();
        while let Some(running) = state.running {
            self.cancelled.fetch_or(running != Work::Save, Ordering::AcqRel);
            self.idle.wait(&mut state);
        }
        self.grant(&mut state, work, now_s)
    }

    fn grant(&'static self, state: &mut State, work: Work, now_s: SteadySecond) -> Claim {
        debug_assert_eq!(state.running, None);
        // The state is locked, so a cancellation of the previous snapshot cannot hit this one.
        self.cancelled.store(false, Ordering::Release);
        state.running = Some(work);
        state.began_s = now_s;
        match work {
            Work::Save | Work::BackgroundSave => {
                state.tried_s = now_s;
                state.scheduled = false;
            }
            Work::Rewrite => state.rewrite_scheduled = false,
            Work::Transfer | Work::Backup | Work::Copy => {}
        }
        Claim { status: self, work }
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
    pub fn may_have_disk_error(&self) -> bool {
        self.has_failed() || self.aof_failed.load(Ordering::Relaxed)
    }

    /// Whether a replica should repeat its warning about disk errors: every ten seconds.
    pub(crate) fn is_warning_due(&self, now_ms: SteadyTime) -> bool {
        const EVERY_MS: i64 = 10_000;
        let is_time = now_ms - self.warned_ms.load(Ordering::Relaxed) >= EVERY_MS;
        if is_time {
            self.warned_ms.store(now_ms, Ordering::Relaxed);
        }
        is_time
    }

    /// The purpose of the running snapshot, if one runs.
    pub fn running(&self) -> Option<Work> {
        self.lock().running
    }

    /// Whether the last background save failed.
    #[inline]
    pub fn has_failed(&self) -> bool {
        self.failed.load(Ordering::Relaxed)
    }

    /// Aborts the running snapshot if `is_meant` accepts its purpose. Returns whether it was
    /// aborted.
    pub fn cancel_if(&self, is_meant: impl FnOnce(Work) -> bool) -> bool {
        let state = self.lock();
        let is_meant = state.running.is_some_and(is_meant);
        self.cancelled.fetch_or(is_meant, Ordering::AcqRel);
        is_meant
    }

    /// Aborts the running snapshot.
    pub fn cancel(&self) {
        self.cancel_if(|_| true);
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
        let saves: &SnapshotStatus = Box::leak(Box::default());
        let delay_s = |good| {
            saves
                .try_claim(Work::Rewrite, SteadySecond::from_seconds(100))
                .unwrap()
                .end_rewrite(SteadySecond::from_seconds(100), good);
            saves.state().rewrite_not_before_s - SteadySecond::from_seconds(100)
        };
        let delays = [false; 10].map(delay_s);
        assert_eq!(delays, [0, 0, 60, 120, 240, 480, 960, 1920, 3600, 3600]);
        assert_eq!(delay_s(true), 0);
    }
}
