//! The append-only file: every effect on disk, in the order of the log.
//!
//! - [`load`]: loading at startup;
//! - [`replay`]: its commands, run on several threads ([`lanes`]);
//! - [`recover`]: point-in-time recovery;
//! - [`candidates`]: finding recovery points;
//! - [`holds`], [`extract`], [`undo`]: undoing a mass deletion while the server runs;
//! - [`rewrite`]: writing a new base file from a snapshot.
//!
//! **Writing.** Commands append to the replication log, and the AOF is one of its readers. At the
//! end of each iteration, before sending replies, an event loop writes new log data to the current
//! incremental file under one mutex. A reply is therefore never sent before its effects have
//! reached the kernel. The log retains unwritten data (`Log::pin`).
//!
//! **Syncing.** `always`: the loop syncs before its replies go out; one fsync can cover several
//! loops. `everysec`: a thread of its own syncs once a second. `no`: the kernel decides.
//!
//! **Failures.** After a failed write, the file is truncated to the last complete record and write
//! commands are rejected with MISCONF. Every iteration retries, so the server recovers once space
//! is available. Under `always` the process exits instead, as Redis does, to avoid acknowledging
//! data that is not on disk.
//!
//! Lock order: shards, AOF mutex, log.

pub(crate) mod candidates;
pub(crate) mod extract;
pub(crate) mod holds;
mod lanes;
pub(crate) mod load;
pub(crate) mod recover;
mod replay;
pub(crate) mod rewrite;
pub(crate) mod undo;

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ochre_aof::manifest::Manifest;
use ochre_aof::notes;
use ochre_base::memory::Uncounted;
use ochre_config::Settings;
use ochre_config::snapshot::AppendSync;
use ochre_engine::actions::replication;
use ochre_engine::engine::Engine;
use ochre_engine::host::AofFacts;
use parking_lot::{Mutex, MutexGuard};

use crate::process::{fault, files, instance, log, reason};

/// The AOF's reader ID in the log. Replicas use their client IDs, which start at 1.
const PIN: u64 = 0;
/// Time between two syncs under `everysec`.
const SYNC_EVERY: Duration = Duration::from_secs(1);
/// Duration from which a background fsync counts in `aof_delayed_fsync`, in milliseconds.
const DELAYED_MS: i64 = 2000;
/// Minimum interval between log messages about the same failure, in seconds.
const COMPLAIN_EVERY_S: i64 = 30;

/// Proof that the AOF has all effects that were logged when it was made. A connection is flushed only
/// with a fresh one, so nothing that tells of a write leaves the process before the write (G4).
#[derive(Debug)]
pub(crate) struct Durable(());

/// The multi-part append-only file and its writer state.
#[derive(Debug, Default)]
pub(crate) struct Aof {
    on: AtomicBool,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    folder: PathBuf,
    /// Path of a single-file AOF, as before Redis 7.
    single: PathBuf,
    /// Common prefix of the file names.
    stem: String,
    manifest: Manifest,
    /// An AOF existed at startup.
    known: bool,
    /// The initial AOF is being written; the files on disk do not yet match memory.
    writes_first: bool,
    /// The current incremental file.
    file: Option<Arc<File>>,
    /// Bytes to write first to the current incremental file while it is empty.
    head: Vec<u8>,
    /// Bytes of complete records in the current incremental file.
    file_bytes: u64,
    /// Total size of all AOF files except the current incremental file, in bytes.
    other_bytes: u64,
    /// Total AOF size after the last rewrite, in bytes.
    base_bytes: u64,
    /// Log offset up to which data is written to the file.
    written: u64,
    synced: u64,
    /// Completed incremental files that may still need an fsync.
    to_sync: Vec<Arc<File>>,
    /// Unix second of the last timestamp annotation.
    noted_s: i64,
    complained_s: i64,
    scratch: Vec<u8>,
}

impl State {
    fn manifest_path(&self) -> PathBuf {
        self.folder.join(format!("{}.manifest", self.stem))
    }

    /// Replaces the manifest on disk.
    fn write_manifest(&self) -> io::Result<()> {
        let path = self.manifest_path();
        let temporary = self.folder.join(format!("temp_{}.manifest", self.stem));
        let mut file = File::create(&temporary)?;
        fault::point();
        file.write_all(self.manifest.to_string().as_bytes())?;
        fault::point();
        file.sync_all()?;
        fault::point();
        std::fs::rename(&temporary, &path)?;
        self.sync_folder()
    }

    /// Fsyncs the AOF directory.
    fn sync_folder(&self) -> io::Result<()> {
        fault::point();
        files::sync_directory(&self.folder)?;
        fault::point();
        Ok(())
    }

    fn size(&self) -> u64 {
        self.other_bytes + self.file_bytes
    }
}

/// Whether there is an AOF, in either layout.
pub(crate) fn exists(settings: &Settings) -> bool {
    let manifest = settings.append_folder.join(format!("{}.manifest", settings.append_name));
    files::may_exist(&manifest) || files::may_exist(&settings.dir.join(&settings.append_name))
}

fn open_increment(path: &Path) -> io::Result<Arc<File>> {
    Ok(Arc::new(OpenOptions::new().create(true).append(true).open(path)?))
}

/// Opens an incremental file that the manifest does not list yet. A crash during the first rewrite
/// leaves such a file behind, and its commands must not be replayed.
fn create_increment(path: &Path) -> io::Result<Arc<File>> {
    if files::may_exist(path) && path.metadata().map(|file| file.is_file() && file.len() > 0)? {
        let aside = path.with_extension("unlisted");
        std::fs::rename(path, &aside)?;
        log::warning(&format!("Moved an AOF file that no manifest lists to {}", aside.display()));
    }
    open_increment(path)
}

impl Aof {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Whether the AOF is being appended to.
    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.on.load(Ordering::Relaxed)
    }

    /// Writes new log data, and fsyncs under `always`. All output that exists now may then be sent.
    #[inline]
    pub(crate) fn secure(&self, engine: &Engine, settings: &Settings) -> Durable {
        if self.is_on() {
            self.write(engine, settings);
        }
        Durable(())
    }

    fn write(&self, engine: &Engine, settings: &Settings) {
        let mut state = self.state();
        if let Err(error) = write_pending(&mut state, engine, settings) {
            self.complain(&mut state, engine, settings, &error);
            return;
        }
        if settings.append_sync == AppendSync::Always
            && state.synced < state.written
            && let Err(error) = sync(&mut state)
        {
            self.complain(&mut state, engine, settings, &error);
            return;
        }
        engine.saves.aof_works();
        drop(state);
        replication::serve_waiting(engine);
    }

    fn complain(&self, state: &mut State, engine: &Engine, settings: &Settings, error: &io::Error) {
        let reason = reason(error);
        if settings.append_sync == AppendSync::Always {
            instance::fail(&format!(
                "Can't recover from AOF write error when the AOF fsync policy is 'always': {reason}. \
                 Exiting..."
            ));
        }
        let now_s = engine.host.now().steady_ms / 1000;
        if now_s - state.complained_s >= COMPLAIN_EVERY_S {
            state.complained_s = now_s;
            log::warning(&format!("Error writing to the AOF file: {reason}"));
        }
        engine.saves.aof_fails(&reason);
    }

    /// Writes and fsyncs everything. Returns whether the files now hold all data. An error is logged.
    pub(crate) fn finish(&self, engine: &Engine) -> bool {
        if !self.is_on() {
            return false;
        }
        let settings = &engine.runtime().0.settings;
        let mut state = self.state();
        let result = write_pending(&mut state, engine, settings).and_then(|()| sync(&mut state));
        if let Err(error) = &result {
            log::warning(&format!("Error writing to the AOF file: {}", reason(error)));
        }
        result.is_ok() && !state.writes_first
    }

    /// Closes the files and frees the buffers after shutdown.
    pub(crate) fn close(&self) {
        self.on.store(false, Ordering::Release);
        *self.state() = State::default();
    }

    /// Whether the AOF was just enabled and its initial files are incomplete.
    pub(crate) fn writes_first(&self, engine: &Engine) -> bool {
        // Before the snapshot cut only the request is visible: the rewrite thread may not have
        // started.
        let is_ordered = engine.saves.state().is_rewrite;
        !self.is_on() && is_ordered && engine.runtime().0.settings.append_only
            || self.state().writes_first
    }

    /// The log offset up to which data is fsynced; `None` if the AOF is off, or if no manifest
    /// lists its files yet.
    pub(crate) fn synced(&self) -> Option<u64> {
        let state = self.is_on().then(|| self.state())?;
        (self.is_on() && !state.writes_first).then_some(state.synced)
    }

    /// The AOF's state, for INFO.
    pub(crate) fn facts(&self, engine: &Engine) -> AofFacts {
        let (state, is_on) = (self.state(), self.is_on());
        let unwritten_bytes =
            if is_on { engine.log.end().saturating_sub(state.written) } else { 0 };
        AofFacts { is_on, bytes: state.size(), base_bytes: state.base_bytes, unwritten_bytes }
    }

    /// The AOF's current size and its size after the last rewrite.
    pub(crate) fn sizes(&self) -> (u64, u64) {
        let state = self.state();
        (state.size(), state.base_bytes)
    }

    /// Whether the files have grown so much that a rewrite is due.
    pub(crate) fn is_rewrite_due(&self, settings: &Settings) -> bool {
        if !self.is_on() || settings.aof_rewrite_percentage == 0 {
            return false;
        }
        let (size, base) = self.sizes();
        let base = base.max(1);
        size > settings.aof_rewrite_min_bytes
            && size.saturating_sub(base).saturating_mul(100) / base
                >= settings.aof_rewrite_percentage
    }

    /// Syncs once a second, for as long as the server lives.
    pub(crate) fn sync_forever(&self, engine: &'static Engine) {
        while !engine.stopping.load(Ordering::Relaxed) {
            // An embedded server's shutdown unparks the thread early.
            std::thread::park_timeout(SYNC_EVERY);
            let settings = &engine.runtime().0.settings;
            if self.is_on() && settings.append_sync == AppendSync::EverySecond {
                self.sync_beside(engine);
            }
        }
    }

    /// Fsyncs the AOF without holding the mutex during the call.
    fn sync_beside(&self, engine: &Engine) {
        let (files, written) = {
            let mut state = self.state();
            if state.synced == state.written && state.to_sync.is_empty() {
                return;
            }
            let mut files = std::mem::take(&mut state.to_sync);
            files.extend(state.file.clone());
            (files, state.written)
        };
        let began_ms = engine.host.now().steady_ms;
        engine.saves.change(|state| state.is_syncing = true);
        let result = files.iter().try_for_each(|file| file.sync_data());
        let is_delayed = engine.host.now().steady_ms - began_ms > DELAYED_MS;
        engine.saves.change(|state| {
            state.is_syncing = false;
            state.delayed_fsyncs += u64::from(is_delayed);
        });
        let mut state = self.state();
        // If the AOF was switched off meanwhile, the offset may belong to another history.
        let mut current = state.to_sync.iter().chain(&state.file);
        if !current.any(|file| files.last().is_some_and(|last| Arc::ptr_eq(file, last))) {
            return;
        }
        match result {
            Ok(()) => {
                state.synced = state.synced.max(written);
                drop(state);
                replication::serve_waiting(engine);
            }
            Err(error) => {
                let reason = reason(&error);
                log::warning(&format!("Asynchronous AOF fsync is failing: {reason}"));
                engine.saves.aof_fails(&reason);
                // Retry in one second.
                state.to_sync.extend(files);
            }
        }
    }
}

fn write_pending(state: &mut State, engine: &Engine, settings: &Settings) -> io::Result<()> {
    let Some(file) = state.file.clone() else { return Ok(()) };
    let mut scratch = std::mem::take(&mut state.scratch);
    scratch.extend_from_slice(&state.head);
    let head = scratch.len();
    let read = engine.log.read_for_aof(state.written, &mut scratch);
    let _uncounted = Uncounted::new(scratch.capacity());
    let (end, marks) =
        read.map_err(|_| io::Error::other("unwritten data is missing from the replication log"))?;
    // The clock is read after the log, so that no command is dated before it ran. Recovery to a
    // point in time relies on that.
    let is_dated = settings.aof_timestamps && scratch.len() > head;
    let now_s = if is_dated { engine.host.now().unix_ms / 1000 } else { state.noted_s };
    let note = if now_s == state.noted_s { Vec::new() } else { notes::time(now_s) };
    let log_starts_at = state.file_bytes + (head + note.len()) as u64;
    if !note.is_empty() {
        scratch.splice(head..head, note);
    }
    let wait_us = engine.aof_flush_sleep_us.load(Ordering::Relaxed);
    if wait_us > 0 && scratch.len() > head {
        // DEBUG AOF-FLUSH-SLEEP, for tests.
        std::thread::sleep(std::time::Duration::from_micros(wait_us));
    }
    let result = match scratch.len() > head {
        true => (&*file).write_all(&scratch),
        false => Ok(()),
    };
    if result.is_ok() && end > state.written {
        if scratch.len() > head {
            state.file_bytes += scratch.len() as u64;
            state.head.clear();
            state.noted_s = now_s;
        }
        state.written = end;
        engine.log.pin(PIN, end);
        for (id, record) in marks {
            holds::mark(
                state,
                engine,
                id,
                log_starts_at + record.start..log_starts_at + record.end,
            );
        }
    } else if result.is_err() {
        // Remove any partial write, so that the retry starts at a record boundary.
        file.set_len(state.file_bytes)?;
    }
    ochre_keyspace::log::recycle(&mut scratch);
    state.scratch = scratch;
    result
}

fn sync(state: &mut State) -> io::Result<()> {
    for file in state.to_sync.drain(..).chain(state.file.clone()) {
        file.sync_data()?;
    }
    state.synced = state.written;
    Ok(())
}
