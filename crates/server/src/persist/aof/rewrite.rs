//! AOF rewrite: a snapshot becomes the new base file, and incremental files before its cut are
//! removed.
//!
//! The next incremental file is created and listed before the snapshot cut. At the cut, under all
//! locks, the old file is completed and synced, and the writer switches. So only the last file with
//! data can be torn. Once the base is complete, the manifest is replaced, and only then are old files
//! removed. After a power cut at any point, the manifest's files are a prefix of the history.
//!
//! If the AOF is off or lost, the new incremental file does not continue the listed ones. It is then
//! listed only together with its base.

use std::io;
use std::path::PathBuf;
use std::sync::atomic::Ordering;

use ochre_base::clock::Now;
use ochre_base::trace::{self, Trace};
use ochre_config::Settings;
use ochre_disk::{self as disk, Replacement};
use ochre_engine::actions::history;
use ochre_engine::actions::replication;
use ochre_engine::engine::Engine;
use ochre_engine::state::snapshots::{Claim, Work};

use super::directory::Directory;
use super::writer::Writer;
use super::{Aof, Phase, State, recovery_files};
use crate::persist::safety_copies::IGNORED;
use crate::persist::save;
use crate::process::{log, reason};

/// Of the failed attempts to replace a lost AOF, one in this many is logged.
const LOG_EVERY: u64 = 30;

/// The name of a base file that is being written, without its mark.
pub(super) fn temporary(settings: &Settings) -> PathBuf {
    settings.dir.join("temp-rewriteaof.aof")
}

/// Fails if the rewrite was cancelled. [`Aof::switch_off`] cancels under the AOF mutex, so the result
/// holds while the caller has that mutex.
fn check_wanted(engine: &Engine) -> io::Result<()> {
    if engine.saves.is_cancelled() { Err(io::Error::other("cancelled")) } else { Ok(()) }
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
    /// Rewrites the AOF, or creates it if it was just enabled.
    pub(crate) fn rewrite(
        &self,
        engine: &'static Engine,
        claim: Claim,
        after: After,
        now: &dyn Fn() -> Now,
    ) {
        let settings = &engine.settings();
        let phase = self.state().phase;

        // The gaps are counted before the cut. This rewrite may not close a later one.
        let gaps = engine.saves.aof_gaps.load(Ordering::Relaxed);
        let result = match (phase, after) {
            (Phase::Complete, _) => self.compact(engine, settings, now()),
            (Phase::Off, After::Off) => self.write_base_only(engine, settings, now()),
            _ => self.write_anew(engine, settings, now()),
        };
        if result.is_ok() {
            engine.saves.aof_gaps.fetch_sub(gaps, Ordering::Relaxed);
        }
        replication::serve_waiting(engine);

        let failures = engine.saves.state().failed_rewrites;
        match &result {
            Ok(()) => {
                log::notice("Background AOF rewrite finished successfully");
                trace::emit(|| Trace::AofRewritten);
            }
            Err(_) if engine.saves.is_cancelled() => {
                log::notice("Background AOF rewrite was cancelled");
            }
            // A lost AOF is rewritten every second, which would flood the log.
            Err(_) if phase == Phase::Lost && !failures.is_multiple_of(LOG_EVERY) => {}
            Err(error) => {
                log::warning(&format!("Background AOF rewrite failed: {}", reason(error)));
            }
        }

        claim.end_rewrite(now().steady_ms.second(), result.is_ok());
    }

    /// Rewrites an AOF that has all data.
    fn compact(&self, engine: &'static Engine, settings: &Settings, now: Now) -> io::Result<()> {
        // This keeps the sync at the cut short.
        self.sync_now(engine)?;

        let directory = self.state().directory.clone();
        let (next, manifest) = directory.create_increment()?;
        {
            let mut state = self.state();
            state.directory.commit(manifest)?;
            recovery_files::follow(&state, engine);
        }

        let base = save::write_base(engine, settings, &temporary(settings), now, || {
            let mut state = self.state();
            check_wanted(engine)?;
            state.check_not_lost()?;
            // After a failure the old file stays in use, and the new one stays empty.
            let written = state.write_durably(engine, settings);
            written.map_err(|failure| state.fail(engine, settings, failure))?;
            state.switch_to(engine, next);
            Ok(())
        })?;

        let mut state = self.state();
        check_wanted(engine)?;
        let removed = state.install(base, settings)?;
        // Clients wait for the state, but not for the freeing of the old files.
        drop(state);
        drop(removed);
        Ok(())
    }

    /// Prepares the directory of an AOF that is off or lost for a new base file.
    fn take_directory(&self, engine: &Engine, settings: &Settings) -> io::Result<Directory> {
        self.lock(engine, settings).map_err(io::Error::other)?;
        let directory = Directory::for_new_base(settings)?;
        if self.is_unloaded.load(Ordering::Relaxed) {
            directory.keep_all(engine, IGNORED)?;
            self.is_unloaded.store(false, Ordering::Relaxed);
        }
        Ok(directory)
    }

    /// Replaces a disabled AOF with a new base file, for BGREWRITEAOF.
    fn write_base_only(
        &self,
        engine: &'static Engine,
        settings: &Settings,
        now: Now,
    ) -> io::Result<()> {
        let mut directory = self.take_directory(engine, settings)?;
        let base = save::write_base(engine, settings, &temporary(settings), now, || Ok(()))?;
        directory.replace_all(base)?;
        directory.remove_history(settings);
        Ok(())
    }

    /// Replaces an AOF that is off or lost by the data in memory.
    fn write_anew(&self, engine: &'static Engine, settings: &Settings, now: Now) -> io::Result<()> {
        let mut directory = self.take_directory(engine, settings)?;
        let (next, manifest) = directory.create_increment()?;
        let new_names = [
            manifest.next_base(&directory.stem, settings.aof_has_snapshot).name,
            next.name.clone(),
        ];
        directory.manifest = manifest;

        let base = save::write_base(engine, settings, &temporary(settings), now, || {
            let mut state = self.state();
            check_wanted(engine)?;
            if state.phase == Phase::Off {
                state.phase = Phase::First;
            }
            state.directory = directory.clone();
            history::start_log(engine);
            state.switch_to(engine, next);
            self.on.store(true, Ordering::Release);
            Ok(())
        });

        let mut state = self.state();
        let result = base.and_then(|base| {
            check_wanted(engine)?;
            if state.writer.is_none() {
                state.check_not_lost()?;
            }
            // After a failure the new manifest may be in place, and a later snapshot is newer.
            state.install(base, settings).map(drop).inspect_err(|_| set_left(engine, true))
        });
        if result.is_err() {
            directory.remove_unlisted(&new_names);
        }

        match (&result, state.phase) {
            (Ok(()), before) => {
                state.phase = Phase::Complete;
                set_left(engine, false);
                directory.mark_active();
                if before == Phase::Lost {
                    log::warning(
                        "The AOF has been rewritten from memory. Writes are accepted again.",
                    );
                    engine.saves.aof_works();
                }
            }
            (Err(_), Phase::Lost) => state.close_writer(engine),
            (Err(_), _) => self.stop(&mut state, engine),
        }
        result
    }

    /// Removes history files on `CONFIG SET aof-disable-auto-gc no`.
    pub(crate) fn end_history(&self, settings: &Settings) {
        let mut state = self.state();
        if state.phase == Phase::Complete {
            state.directory.remove_history(settings);
        }
    }

    /// Flushes and stops the AOF, and cancels its rewrite. Takes no shard lock, because CONFIG SET may
    /// run in a transaction. The replication log stays on until `repl-backlog-ttl` has passed.
    pub(crate) fn switch_off(&self, engine: &Engine) {
        let mut state = self.state();
        state.finish(engine);
        if state.phase != Phase::Off
            && let Err(error) = state.directory.mark_inactive()
        {
            log::warning(&format!("Cannot note that the AOF is off: {}", reason(&error)));
        }
        if engine.saves.cancel_if(|work| work == Work::Rewrite) {
            log::notice("Killing the running AOF rewrite (a thread, not a child process)");
        }
        self.stop(&mut state, engine);
    }

    fn stop(&self, state: &mut State, engine: &Engine) {
        self.on.store(false, Ordering::Release);
        if std::mem::take(&mut state.phase) == Phase::Complete {
            set_left(engine, true);
        }
        engine.saves.aof_works();
        state.close_writer(engine);
    }
}

impl State {
    /// Sends the log's further records to `next`. The caller holds all shard locks.
    fn switch_to(&mut self, engine: &Engine, mut next: Writer) {
        let previous = self.writer.as_ref().filter(|_| self.phase == Phase::Complete);
        next.begin_after(engine, previous);
        self.other_bytes = self.size();
        self.writer = Some(next);
    }

    /// Makes `base` and the last incremental file the whole AOF. Returns the removed files.
    fn install(&mut self, base: Replacement, settings: &Settings) -> io::Result<Vec<disk::File>> {
        let bytes = disk::metadata(base.path())?.bytes;
        self.directory.replace_base(base, self.directory.manifest.last_increment())?;
        self.other_bytes = bytes;
        self.base_bytes = self.size();
        Ok(self.directory.remove_history(settings))
    }
}

/// Records whether future snapshots are newer than the files in the AOF manifest.
fn set_left(engine: &Engine, is_left: bool) {
    engine.saves.change(|state| state.aof_left = is_left);
}
