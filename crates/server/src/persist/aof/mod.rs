//! The append-only file: every effect on disk, in the order of the log.
//!
//! - [`directory`]: the manifest and its files;
//! - [`lock`]: keeping a second server out;
//! - [`writer`]: appending to one file;
//! - [`group_commit`]: which event loop writes and syncs;
//! - [`start`], [`single`]: taking over the files of an earlier process;
//! - [`load`]: checking and loading them, with its errors in [`error`];
//! - [`replay`]: their commands, run on several threads;
//! - [`recover`]: point-in-time recovery;
//! - [`candidates`]: finding recovery points;
//! - [`recovery_files`], [`extract`], [`undo`]: undoing a mass deletion while the server runs;
//! - [`rewrite`]: writing a new base file from a snapshot.
//!
//! **Writing.** Commands append to the replication log, and the AOF is one of its readers. At the
//! end of each iteration, before sending replies, an event loop writes new log data to the current
//! incremental file under one mutex. A reply is therefore never sent before its effects have
//! reached the kernel. The log retains unwritten data (`Log::pin`).
//!
//! **Syncing.** `always`: replies go out after an fsync, which one loop makes for all.
//! `everysec`: a thread of its own syncs once a second. `no`: the kernel decides.
//!
//! **Failures** all pass [`State::fail`], and write commands then get MISCONF. A failed write is
//! tried again in every iteration. **After a failed fsync, nothing is confirmed until a rewrite has
//! stored the data again from memory.** The periodic work tries that every second. Under `always`
//! the process exits instead, as Redis does, because the replies are in their buffers already.
//!
//! Lock order: shards, AOF mutex, log.

pub(crate) mod candidates;
pub(super) mod command_base;
pub(crate) mod directory;
mod error;
pub(crate) mod extract;
mod group_commit;
pub(crate) mod load;
pub(crate) mod lock;
pub(crate) mod recover;
pub(crate) mod recovery_files;
mod replay;
pub(crate) mod rewrite;
pub(super) mod single;
mod start;
pub(crate) mod undo;
mod writer;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ochre_base::clock::SteadySecond;
use ochre_config::Settings;
use ochre_config::snapshot::AppendSync;
use ochre_disk::File;
use ochre_engine::actions::replication;
use ochre_engine::engine::Engine;
use ochre_engine::host::AofFacts;
use ochre_engine::state::snapshots::Work;
use ochre_os::sync::{Mutex, MutexGuard};
use ochre_os::thread;

use self::directory::Directory;
pub(crate) use self::group_commit::FlushAttempted;
use self::group_commit::GroupCommit;
use self::writer::{Failure, PIN, Writer};
use crate::process::{instance, log, reason};

/// Time between two syncs under `everysec`.
const SYNC_EVERY: Duration = Duration::from_secs(1);
/// Duration from which a background fsync counts in `aof_delayed_fsync`, in milliseconds.
const DELAYED_MS: i64 = 2000;
/// Minimum interval between log messages about the same failure, in seconds.
const WARN_INTERVAL_S: i64 = 30;

/// The multi-part append-only file and its writer state.
#[derive(Debug, Default)]
pub(crate) struct Aof {
    on: AtomicBool,
    state: Mutex<State>,
    commit: GroupCommit,
    /// The locked file. The engine has its path, for the threads that save snapshots.
    lock: Mutex<Option<File>>,
    /// The files may have writes that this process has not loaded.
    is_unloaded: AtomicBool,
}

/// The relation of the files in the AOF manifest to the data in memory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Phase {
    /// The AOF is off.
    #[default]
    Off,
    /// The first rewrite is running. No manifest lists the writer's file yet.
    First,
    /// The files in the manifest and the log's unwritten records together hold all data.
    Complete,
    /// The files in the manifest may lack data. There is a writer only while a rewrite replaces
    /// them.
    Lost,
}

#[derive(Debug, Default)]
struct State {
    phase: Phase,
    directory: Directory,
    writer: Option<Writer>,
    /// Total size of all AOF files except the writer's, in bytes.
    other_bytes: u64,
    /// Total AOF size after the last rewrite, in bytes.
    base_bytes: u64,
    warned_s: SteadySecond,
}

impl State {
    fn size(&self) -> u64 {
        self.other_bytes + self.writer.as_ref().map_or(0, |writer| writer.written.bytes)
    }

    /// Writes the log's new records.
    fn write(&mut self, engine: &Engine, settings: &Settings) -> Result<(), Failure> {
        let Some(writer) = &mut self.writer else { return Ok(()) };
        // A part whose write has failed goes first.
        writer.flush(engine)?;
        let marks = writer.prepare(engine, settings)?;
        if !marks.is_empty() {
            // The kernel may store a deletion as soon as it is written, so its undo is stored first.
            let directory = (self.phase == Phase::Complete).then_some(&self.directory);
            recovery_files::mark(engine, directory, &writer.name, &marks);
        }
        writer.flush(engine)?;
        if self.phase != Phase::Lost {
            engine.saves.aof_works();
        }
        Ok(())
    }

    /// Writes the log's new records and syncs, with the mutex held.
    fn write_durably(&mut self, engine: &Engine, settings: &Settings) -> Result<(), Failure> {
        self.write(engine, settings)?;
        self.writer.as_mut().map_or(Ok(()), Writer::make_durable)
    }

    /// Leaves nothing unwritten or unsynced. Returns whether the listed files now hold all data.
    fn finish(&mut self, engine: &Engine) -> bool {
        let settings = &engine.settings();
        let mut has_failed = false;
        if let Err(failure) = self.write(engine, settings) {
            self.fail(engine, settings, failure);
            has_failed = true;
        }
        // The earlier writes are synced even if the disk has no room for the last.
        if let Some(writer) = &mut self.writer
            && let Err(failure) = writer.finish(engine)
        {
            self.fail(engine, settings, failure);
            has_failed = true;
        }
        !has_failed && self.phase == Phase::Complete
    }

    /// Handles a disk error, and returns it.
    #[cold]
    fn fail(&mut self, engine: &Engine, settings: &Settings, failure: Failure) -> io::Error {
        let (Failure::Write(error) | Failure::Loss(error)) = &failure;
        let why = reason(error);
        // While the files are lost, no client has a reply to a write waiting.
        if settings.append_sync == AppendSync::Always && self.phase != Phase::Lost {
            instance::fail(&format!(
                "Can't recover from AOF write error when the AOF fsync policy is 'always': {why}. \
                 Exiting..."
            ));
        }

        match failure {
            Failure::Loss(error) => {
                self.lose(engine, &why);
                error
            }
            Failure::Write(error) => {
                let now_s = engine.host.now().steady_ms.second();
                if now_s - self.warned_s >= WARN_INTERVAL_S {
                    self.warned_s = now_s;
                    log::warning(&format!("Error writing to the AOF file: {why}"));
                }
                engine.saves.aof_fails(&why);
                error
            }
        }
    }

    /// Marks the AOF as lost, because its files may lack data.
    fn lose(&mut self, engine: &Engine, why: &str) {
        if std::mem::replace(&mut self.phase, Phase::Lost) != Phase::Lost {
            log::warning(&format!(
                "The AOF could not be synced to the disk: {why}. It may lack data, so writes are \
                 refused until it has been rewritten from memory. That is tried every second. Repair \
                 the disk, and do not restart the server."
            ));
        }
        engine.saves.aof_fails(&format!("{why} (fsync failed; waiting for a rewrite)"));
        engine.saves.change(|state| state.aof_left = true);
        self.close_writer(engine);
    }

    fn close_writer(&mut self, engine: &Engine) {
        self.other_bytes = self.size();
        self.writer = None;
        engine.log.unpin(PIN);
        engine.diagnostics.deletions.lock().close();
    }

    /// Fails if the files may lack data.
    fn check_not_lost(&self) -> io::Result<()> {
        if self.phase == Phase::Lost {
            return Err(io::Error::other("an fsync of the AOF has failed"));
        }
        Ok(())
    }
}

impl Aof {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Whether the AOF is in use, even if its disk is failing.
    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.on.load(Ordering::Relaxed)
    }

    /// Whether the AOF needs a rewrite before it holds all of the server's data.
    pub(crate) fn needs_rewrite(&self) -> bool {
        !self.is_on() || self.state().phase == Phase::Lost
    }

    /// Writes and syncs all effects so far, whatever `appendfsync` says. Other threads go on writing
    /// meanwhile. Does nothing if the AOF is off.
    pub(crate) fn sync_now(&self, engine: &Engine) -> io::Result<()> {
        if !self.is_on() {
            return Ok(());
        }

        let settings = &engine.settings();
        let mut state = self.state();
        // The earlier writes are synced even if the disk has no room for this one.
        let written = state.write(engine, settings);
        let written = written.map_err(|failure| state.fail(engine, settings, failure));

        if let Some(writer) = &state.writer
            && writer.synced.offset < writer.written.offset
        {
            let file = Arc::clone(&writer.file);
            // Other threads append during the fsync. It vouches only for the bytes up to here.
            let reached = writer.written;
            let synced = MutexGuard::unlocked(&mut state, || sync_timed(engine, &file));
            // Whatever has replaced the writer meanwhile has synced its file, and seen any failure.
            let writer = state.writer.as_mut().filter(|writer| Arc::ptr_eq(&writer.file, &file));
            let Some(writer) = writer else { return written.and(synced) };
            if let Err(error) = synced {
                return Err(state.fail(engine, settings, Failure::Loss(error)));
            }
            writer.confirm(reached);
        }

        if let Some(writer) = &mut state.writer {
            writer.prepare_sync_note();
            if let Err(failure) = writer.flush(engine) {
                state.fail(engine, settings, failure);
            }
        }

        state.check_not_lost()?;
        drop(state);
        replication::serve_waiting(engine);
        written
    }

    /// Writes and fsyncs everything. Returns whether the files now hold all data. An error is logged.
    pub(crate) fn finish(&self, engine: &Engine) -> bool {
        self.is_on() && self.state().finish(engine)
    }

    /// Closes the files and frees the buffers after shutdown.
    pub(crate) fn close(&self) {
        self.on.store(false, Ordering::Release);
        *self.state() = State::default();
        *self.lock.lock() = None;
    }

    /// Makes the next rewrite keep a copy of the files that it replaces.
    pub(super) fn keep_before_replacing(&self) {
        self.is_unloaded.store(true, Ordering::Relaxed);
    }

    /// Whether the AOF was just enabled and its initial files are incomplete.
    pub(crate) fn writes_first(&self, engine: &Engine) -> bool {
        // Before the snapshot cut only the request is visible: the rewrite thread may not have
        // started.
        let is_ordered = engine.saves.running() == Some(Work::Rewrite);
        let is_starting = !self.is_on() && is_ordered && engine.settings().append_only;
        is_starting || self.state().phase == Phase::First
    }

    /// The log offset up to which the data would survive a power cut; `None` if the AOF is off,
    /// incomplete or lost.
    pub(crate) fn synced(&self) -> Option<u64> {
        if !self.is_on() {
            return None;
        }
        let state = self.state();
        if state.phase != Phase::Complete {
            return None;
        }
        Some(state.writer.as_ref()?.synced.offset)
    }

    /// The AOF's state, for INFO.
    pub(crate) fn facts(&self, engine: &Engine) -> AofFacts {
        let state = self.state();
        let unwritten = |writer: &Writer| engine.log.end().saturating_sub(writer.written.offset);
        AofFacts {
            is_on: self.is_on(),
            bytes: state.size(),
            base_bytes: state.base_bytes,
            unwritten_bytes: state.writer.as_ref().map_or(0, unwritten),
        }
    }

    /// Whether the files have grown so much that a rewrite is due.
    pub(crate) fn is_rewrite_due(&self, settings: &Settings) -> bool {
        if !self.is_on() || settings.aof_rewrite_percentage == 0 {
            return false;
        }
        let state = self.state();
        let size = state.size();
        let base = state.base_bytes.max(1);
        let growth_percent = size.saturating_sub(base).saturating_mul(100) / base;
        size > settings.aof_rewrite_min_bytes && growth_percent >= settings.aof_rewrite_percentage
    }

    /// Syncs the AOF once a second until shutdown. Under `appendfsync always` the writes are
    /// already synced, and this only appends a note that says so.
    pub(crate) fn sync_forever(&self, engine: &'static Engine) {
        loop {
            // An embedded server's shutdown unparks the thread early.
            thread::park_timeout(SYNC_EVERY);
            if engine.is_stopping() {
                return;
            }
            let policy = engine.settings().append_sync;
            if matches!(policy, AppendSync::EverySecond | AppendSync::Always) {
                // A failure is in the log and in INFO.
                drop(self.sync_now(engine));
            }
        }
    }
}

/// Syncs a file, and shows that in INFO.
fn sync_timed(engine: &Engine, file: &File) -> io::Result<()> {
    let began_ms = engine.host.now().steady_ms;
    engine.saves.change(|state| state.is_syncing = true);
    let result = file.sync();
    let is_delayed = engine.host.now().steady_ms - began_ms > DELAYED_MS;
    engine.saves.change(|state| {
        state.is_syncing = false;
        state.delayed_fsyncs += u64::from(is_delayed);
    });
    result
}
