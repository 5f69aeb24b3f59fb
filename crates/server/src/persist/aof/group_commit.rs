//! Group commit: one write and one fsync of the AOF serve all event loops.
//!
//! The log's sequence number, and those up to which the AOF is written and synced, are atomics. A
//! loop whose output they cover takes no lock. Otherwise it writes for all loops.
//!
//! Under `appendfsync always`, the first such loop becomes the leader, and syncs. The others hold
//! their output back, and go on with further commands, which the next fsync covers. The leader wakes
//! them when it is done.
//!
//! **Limit.** Beyond [`UNSYNCED_MAX`], a loop waits for the disk itself. So a stalled disk stops the
//! writers, and the log does not grow.
//!
//! **Failure.** A failed write advances no number, so each iteration tries again.
//!
//! Lock: the list of followers is a leaf.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Release};

use ochre_config::Settings;
use ochre_config::snapshot::AppendSync;
use ochre_engine::actions::replication;
use ochre_engine::engine::Engine;
use ochre_engine::state::group::leader_term::AofProgress;
use ochre_os::sync::Mutex;

use super::Aof;

/// Bytes of unsynced log up to which event loops go on during another one's fsync.
const UNSYNCED_MAX: u64 = 1 << 20;

/// A token that shows how far the log was flushed to the AOF. Sending a connection's output requires
/// a fresh token, so no reply overtakes that flush (G4). If its progress is pending, new output must
/// first be held.
///
/// The token implies durability only under `appendfsync always`, where a failure ends the process.
/// Under the other policies nothing was synced, and the write may have failed. The gate then refuses
/// later writes.
#[derive(Debug)]
pub(crate) struct FlushAttempted(AofProgress);

impl FlushAttempted {
    pub(crate) fn progress(&self) -> AofProgress {
        self.0
    }
}

/// The AOF's progress, which event loops read without its mutex.
#[derive(Debug, Default)]
pub(super) struct GroupCommit {
    written: AtomicU64,
    synced: AtomicU64,
    /// The loops that wait for the leader; `None` while there is no leader.
    followers: Mutex<Option<Vec<u16>>>,
}

impl GroupCommit {
    /// The sequence number that decides about output under these settings.
    #[inline]
    fn reached(&self, settings: &Settings) -> &AtomicU64 {
        if settings.append_sync == AppendSync::Always { &self.synced } else { &self.written }
    }
}

impl Aof {
    /// The result of the flushes so far.
    #[inline]
    pub(crate) fn flushed(&self, engine: &Engine, settings: &Settings) -> FlushAttempted {
        if !self.is_on() {
            return FlushAttempted(AofProgress::COMPLETE);
        }
        let reached = self.commit.reached(settings).load(Acquire);
        FlushAttempted(AofProgress { needed: engine.log.appended(), reached })
    }

    /// Writes new log data, and fsyncs under `always`. All output that exists now may then be sent.
    #[inline]
    pub(crate) fn flush(&self, engine: &Engine, settings: &Settings) -> FlushAttempted {
        if self.is_on() {
            self.write(engine, settings);
            replication::serve_waiting(engine);
        }
        FlushAttempted(AofProgress::COMPLETE)
    }

    /// Like [`Aof::flush`], but does not wait for another event loop's fsync. The progress is then
    /// pending, and the loop `follower` is woken after that fsync.
    #[inline]
    pub(crate) fn flush_or_follow(
        &self,
        engine: &Engine,
        settings: &Settings,
        follower: Option<u16>,
    ) -> FlushAttempted {
        let flushed = self.flushed(engine, settings);
        let unsynced = flushed.0.needed.saturating_sub(flushed.0.reached);
        if settings.append_sync != AppendSync::Always || !(1..=UNSYNCED_MAX).contains(&unsynced) {
            return self.flush(engine, settings);
        }

        match &mut *self.commit.followers.lock() {
            Some(followers) => {
                followers.extend(follower.filter(|it| !followers.contains(it)));
                return flushed;
            }
            no_leader => *no_leader = Some(Vec::new()),
        }

        let flushed = self.flush(engine, settings);
        let followers = self.commit.followers.lock().take().unwrap_or_default();
        // A write without a reply has no follower, and must reach the disk too.
        if followers.is_empty()
            && self.flushed(engine, settings).0.is_pending()
            && !engine.saves.may_have_disk_error()
        {
            engine.wake(0);
        }
        for index in followers {
            engine.wake(index);
        }
        flushed
    }

    fn write(&self, engine: &Engine, settings: &Settings) {
        let reached = self.commit.reached(settings);
        let needed = engine.log.appended();
        // Only a write that succeeds clears a disk error.
        let is_covered = || reached.load(Acquire) >= needed && !engine.saves.may_have_disk_error();
        if is_covered() {
            return;
        }

        let mut state = self.state();
        if is_covered() {
            return;
        }

        // The number is read before the log, so the write has at least that much.
        let appended = engine.log.appended();
        let result = if settings.append_sync == AppendSync::Always {
            state.write_durably(engine, settings)
        } else {
            state.write(engine, settings)
        };
        match result {
            Ok(()) => reached.store(appended, Release),
            Err(failure) => drop(state.fail(engine, settings, failure)),
        }
    }
}
