//! AOF rewrite: a snapshot becomes the new base file, and incremental files before its cut are
//! removed.
//!
//! The next incremental file is opened and added to the manifest before the snapshot cut. At the
//! cut, under all locks, the log is flushed to the old file and the writer switches to the new one.
//! Once the base is complete, the manifest is replaced atomically, and only then are old files
//! removed. After a crash at any point, the manifest's files still contain every effect.

use std::io;
use std::path::PathBuf;
use std::sync::atomic::Ordering;

use ochre_aof::manifest::Manifest;
use ochre_base::clock::Now;
use ochre_config::Settings;
use ochre_engine::actions::replication;
use ochre_engine::engine::Engine;

use super::load::{is_outdated, sizes};
use super::{Aof, PIN, State, create_increment, holds, write_pending};
use crate::persist::save;
use crate::process::{fault, files, log, reason};

/// Temporary path of the base file being written.
fn temporary(settings: &Settings) -> PathBuf {
    settings.dir.join(format!("temp-rewriteaof-bg-{}.aof", std::process::id()))
}

/// Fails if the rewrite was cancelled. [`Aof::switch_off`] cancels under the AOF mutex, so the result
/// holds while the caller has that mutex.
fn check_wanted(engine: &Engine) -> io::Result<()> {
    if engine.saves.is_cancelled() { Err(io::Error::other("cancelled")) } else { Ok(()) }
}

impl State {
    /// Sets up the directory and reads the manifest of a disabled AOF.
    fn take_manifest(&mut self, settings: &Settings) -> io::Result<()> {
        self.folder.clone_from(&settings.append_folder);
        self.stem.clone_from(&settings.append_name);
        crate::persist::make_folder(&self.folder)?;
        let known = std::fs::read_to_string(self.manifest_path()).ok();
        self.manifest = known.and_then(|text| Manifest::parse(&text).ok()).unwrap_or_default();
        Ok(())
    }

    /// Removes the files that were replaced, unless they are to be kept.
    pub(super) fn forget_history(&mut self, settings: &Settings) -> io::Result<()> {
        if settings.aof_keeps_history {
            return Ok(());
        }
        for gone in std::mem::take(&mut self.manifest.history) {
            // A leftover file is no longer listed, so it is harmless.
            drop(std::fs::remove_file(self.folder.join(gone.name)));
            fault::point();
        }
        self.write_manifest()
    }
}

/// Marks the manifest, if any, as older than the RDB file, so that the next start with
/// `appendonly yes` loads the RDB. The caller must have claimed the save.
pub(crate) fn outdate(settings: &Settings) -> io::Result<()> {
    let mut state = State::default();
    state.folder.clone_from(&settings.append_folder);
    state.stem.clone_from(&settings.append_name);
    if !files::may_exist(&state.manifest_path()) {
        return Ok(());
    }
    match Manifest::parse(&String::from_utf8_lossy(&std::fs::read(state.manifest_path())?)) {
        Ok(manifest) if !is_outdated(&state.folder, &manifest) => {
            let outdated_at = Some(sizes(&state.folder, &manifest).iter().sum());
            state.manifest = Manifest { outdated_at, ..manifest };
            state.write_manifest()
        }
        // A corrupt manifest is reported by the startup that needs it.
        _ => Ok(()),
    }
}

/// The state of the AOF after a rewrite.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum After {
    /// The AOF is on. If it was off, appending starts at the snapshot cut.
    Written,
    /// A disabled AOF stays off and only gets a new base file.
    Off,
}

impl Aof {
    /// Rewrites the AOF, or creates it if it was just enabled. The caller must have called
    /// `SnapshotStatus::begin`.
    pub(crate) fn rewrite(
        &'static self,
        engine: &'static Engine,
        after: After,
        now: &dyn Fn() -> Now,
    ) {
        fault::arm();
        let result = match (self.is_on(), after) {
            (false, After::Off) => self.write_base(engine, now()),
            _ => self.try_rewrite(engine, now()),
        };
        match &result {
            Ok(()) => log::notice("Background AOF rewrite finished successfully"),
            Err(_) if engine.saves.is_cancelled() => {
                log::notice("Background AOF rewrite was cancelled");
            }
            Err(error) => {
                log::warning(&format!("Background AOF rewrite failed: {}", reason(error)));
            }
        }
        engine.saves.rewrite_ended(now().steady_ms / 1000, result.is_ok());
    }

    /// Replaces a disabled AOF with a new base file, for BGREWRITEAOF.
    fn write_base(&'static self, engine: &'static Engine, now: Now) -> io::Result<()> {
        let runtime = engine.runtime().0;
        let settings = &runtime.settings;
        let base = {
            let mut state = self.state();
            state.take_manifest(settings)?;
            state.manifest.next_base(&state.stem)
        };
        let temporary = temporary(settings);
        let written = save::write(engine, settings, &temporary, now, true, || ());
        let result = written.and_then(|_| {
            let mut state = self.state();
            std::fs::rename(&temporary, state.folder.join(&base.name))?;
            state.sync_folder()?;
            let after_all = state.manifest.last_increment() + 1;
            state.manifest.replace_base(base, after_all);
            state.write_manifest()?;
            state.forget_history(settings)
        });
        if result.is_err() {
            // Best-effort cleanup; the original error is reported.
            drop(std::fs::remove_file(&temporary));
        }
        result
    }

    fn try_rewrite(&'static self, engine: &'static Engine, now: Now) -> io::Result<()> {
        let runtime = engine.runtime().0;
        let settings = &runtime.settings;
        let is_first = !self.is_on();
        let had_left = engine.saves.state().aof_left;
        let (base, path, next, name) = {
            let mut state = self.state();
            if is_first {
                state.take_manifest(settings)?;
            }
            let base = state.manifest.next_base(&state.stem);
            let stem = state.stem.clone();
            let name = state.manifest.add_increment(&stem);
            let next = create_increment(&state.folder.join(&name)).inspect_err(|_| {
                // A listed but missing file would prevent startup.
                state.manifest.increments.pop();
            })?;
            fault::point();
            if !is_first {
                state.write_manifest()?;
                holds::follow(&state, engine);
            }
            // Every return path below must reset this flag.
            state.writes_first = is_first;
            (base.clone(), state.folder.join(&base.name), next, name)
        };
        let temporary = temporary(settings);
        let mut switched = Ok(());
        let written = save::write(engine, settings, &temporary, now, true, || {
            let mut state = self.state();
            switched = check_wanted(engine);
            if switched.is_err() {
                return;
            }
            if is_first {
                engine.log.turn_on();
                state.written = engine.log.end();
                state.synced = state.written;
                self.on.store(true, Ordering::Release);
                engine.saves.change(|state| state.aof_left = false);
            } else if let Err(error) = write_pending(&mut state, engine, settings) {
                // Keep appending to the old incremental file; the new one stays empty.
                switched = Err(error);
                return;
            }
            let (_, db) = engine.log.begin_reader();
            engine.log.pin(PIN, state.written);
            fault::point();
            let old = state.file.replace(next);
            state.to_sync.extend(old);
            state.other_bytes += std::mem::take(&mut state.file_bytes);
            if engine.log.follows() {
                // The primary sends SELECT only when the database changes, so the new file needs
                // its own.
                let db = db.to_string();
                state.head = format!("*2\r\n$6\r\nSELECT\r\n${}\r\n{db}\r\n", db.len()).into();
            }
        });
        let result = switched.and(written.map(drop)).and_then(|()| {
            fault::point();
            let mut state = self.state();
            check_wanted(engine)?;
            std::fs::rename(&temporary, &path)?;
            // Make the base file's name durable before the manifest refers to it.
            state.sync_folder()?;
            let from = state.manifest.last_increment();
            state.manifest.replace_base(base, from);
            state.write_manifest()?;
            state.other_bytes = std::fs::metadata(&path)?.len();
            state.base_bytes = state.size();
            state.forget_history(settings)
        });
        if result.is_err() {
            // Best-effort cleanup; the original error is reported.
            drop(std::fs::remove_file(&temporary));
            if is_first {
                self.stop(&mut self.state(), engine);
                engine.saves.change(|state| state.aof_left = had_left);
                drop(std::fs::remove_file(settings.append_folder.join(name)));
            }
        }
        self.state().writes_first = false;
        replication::serve_waiting(engine);
        result
    }

    /// Removes history files on `CONFIG SET aof-disable-auto-gc no`. On failure, the next rewrite
    /// removes them.
    pub(crate) fn end_history(&self, settings: &Settings) {
        let mut state = self.state();
        if state.manifest.history.is_empty() || settings.aof_keeps_history || !self.is_on() {
            return;
        }
        if let Err(error) = state.forget_history(settings) {
            log::warning(&format!(
                "Old append-only files could not be removed: {}",
                reason(&error)
            ));
        }
    }

    /// Flushes and stops the AOF, and cancels its rewrite. Takes no shard lock, because CONFIG SET may
    /// run in a transaction. The replication log stays on until `repl-backlog-ttl` has passed.
    pub(crate) fn switch_off(&self, engine: &Engine) {
        self.finish(engine);
        let mut state = self.state();
        if engine.saves.cancel_rewrite() {
            log::notice("Killing the running AOF rewrite (a thread, not a child process)");
        }
        self.stop(&mut state, engine);
    }

    fn stop(&self, state: &mut State, engine: &Engine) {
        if self.on.swap(false, Ordering::AcqRel) {
            engine.saves.change(|state| state.aof_left = true);
        }
        engine.log.unpin(PIN);
        engine.saves.aof_works();
        engine.past.deletions.lock().close();
        state.file = None;
        state.file_bytes = 0;
        state.head.clear();
        state.to_sync.clear();
    }
}
