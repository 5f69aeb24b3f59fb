//! Takes over the AOF at the start: finds it, loads it, and opens it for appending.
//!
//! **The page cache is not believed.** The last process may have been killed before a sync, or after
//! a failed one. So all files and names are made durable before anything is appended, and the bytes
//! that no seal calls synced are written again. If that fails, the server starts with a lost AOF: it
//! serves reads, and refuses writes until a rewrite succeeds.

use std::io;
use std::sync::atomic::Ordering;

use anyhow::anyhow;
use ochre_aof::manifest::{Manifest, Part};
use ochre_aof::verify::Verdict;
use ochre_base::clock::Now;
use ochre_base::compat::Predecessor;
use ochre_config::Settings;
use ochre_disk::{self as disk, File};
use ochre_engine::actions::{history, restart};
use ochre_engine::engine::Engine;
use ochre_engine::state::snapshots::Work;

use super::directory::{Directory, read_manifest};
use super::error::AofError;
use super::load::read_all;
use super::recover::Until;
use super::rewrite::temporary;
use super::writer::{Failure, Writer};
use super::{Aof, Phase, single};
use crate::persist::load::{at_start, size_at_start, succeed};
use crate::persist::safety_copies::{BEFORE_RECOVERY, BEFORE_SKIP, OUTDATED};
use crate::persist::{ignored, resume, save};
use crate::process::{log, reason};

fn cannot_open(error: io::Error) -> anyhow::Error {
    anyhow!("Can't open the append-only file: {}", reason(&error))
}

impl Aof {
    /// Locates the AOF at startup, and returns the number of bytes to load.
    pub(crate) fn find(&self, engine: &'static Engine) -> anyhow::Result<u64> {
        let settings = &engine.settings();
        let mut directory = Directory::of(settings);
        if disk::may_exist(&directory.manifest_path()) {
            directory.manifest = read_manifest(&directory.manifest_path())?;
            check_manifest(&directory)?;
            single::complete_take_over(&directory, settings)?;
        } else {
            disk::create_directory(&directory.path)
                .map_err(|error| anyhow!("Can't open or create append-only dir: {error}"))?;
            single::take_over(&mut directory, settings)?;
            directory.keep_unlisted().map_err(cannot_open)?;
        }
        let bytes = if is_snapshot_newer(engine, &directory)? {
            size_at_start(engine)
        } else {
            directory.bytes().map_err(cannot_open)?
        };
        self.state().directory = directory;
        Ok(bytes)
    }

    /// Loads the AOF, up to the recovery point if one is given, and opens it for writing.
    pub(crate) fn start(
        &self,
        engine: &'static Engine,
        now: &dyn Fn() -> Now,
        until: Option<&Until>,
    ) -> anyhow::Result<()> {
        let settings = &engine.settings();
        let mut directory = self.state().directory.clone();
        // A single-file AOF comes from Redis 6, even if it has no snapshot that says so.
        if single::is_base(&directory, settings) {
            succeed(engine, Predecessor::Redis6);
        }

        let mut verdicts = Vec::new();
        if let Some(until) = until {
            recover(engine, &mut directory, until, now)?;
        } else if is_snapshot_newer(engine, &directory)? {
            begin_with_snapshot(engine, &mut directory, now)?;
        } else if is_empty(&directory) {
            let base = save::empty(engine, &temporary(settings), now()).map_err(cannot_open)?;
            directory.replace_all(base).map_err(cannot_open)?;
            restart::note_start(engine);
        } else {
            verdicts = read_all(engine, &directory.path, &directory.manifest, settings, now, None)?;
            resume::after_aof(engine, &directory.path, &directory.manifest, &verdicts)
                .map_err(cannot_open)?;
            ignored::check_beside_aof(engine, &directory)?;
            if engine.loading.skips_unloadable() && has_skipped(engine) {
                replace_by_memory(engine, &mut directory, BEFORE_SKIP, now).map_err(cannot_open)?;
                verdicts.clear();
            }
        }

        let opened = open(&mut directory, verdicts, settings);
        let bytes = directory.bytes().map_err(cannot_open)?;

        let _all = engine.shards.lock_all();
        let mut state = self.state();
        state.directory = directory;
        state.other_bytes = bytes;
        state.phase = Phase::Complete;
        history::start_log(engine);

        match opened {
            Ok(mut writer) => {
                writer.begin(engine);
                state.other_bytes = bytes.saturating_sub(writer.written.bytes);
                state.writer = Some(writer);
                // This seals what a peer has appended. The event loops retry a failed write.
                if let Err(Failure::Loss(error)) = state.write_durably(engine, settings) {
                    state.lose(engine, &reason(&error));
                }
            }
            Err(error) if is_misconfiguration(&error) => return Err(cannot_open(error)),
            Err(error) => state.lose(engine, &reason(&error)),
        }

        state.base_bytes = state.size();
        self.on.store(true, Ordering::Release);
        Ok(())
    }

    /// DEBUG LOADAOF: reads the files again, on top of an empty keyspace.
    pub(crate) fn reload(
        &self,
        engine: &'static Engine,
        now: &dyn Fn() -> Now,
    ) -> Result<(), AofError> {
        let settings = &engine.settings();
        let mut directory = Directory::of(settings);
        directory.manifest = read_manifest(&directory.manifest_path())?;
        let bytes = directory.bytes()?;

        // The log is off during the load, or the replayed commands would be appended again.
        let was_on = self.is_on();
        if was_on {
            let _all = engine.shards.lock_all();
            self.on.store(false, Ordering::Release);
            history::stop_log(engine);
        }

        let _loading = engine.loading.begin(now().steady_ms.second(), bytes);
        let result = read_all(engine, &directory.path, &directory.manifest, settings, now, None);

        if was_on {
            let _all = engine.shards.lock_all();
            history::start_log(engine);
            if let Some(writer) = &mut self.state().writer {
                writer.begin(engine);
            }
            self.on.store(true, Ordering::Release);
        }
        result.map(drop)
    }
}

/// Whether an error needs an operator, and not just a disk that works again.
fn is_misconfiguration(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem)
}

fn has_skipped(engine: &Engine) -> bool {
    engine.replicas.stream_errors.load(Ordering::Relaxed) > 0
}

fn is_empty(directory: &Directory) -> bool {
    directory.manifest.files().next().is_none()
}

fn is_snapshot_newer(engine: &Engine, directory: &Directory) -> anyhow::Result<bool> {
    let is_stale = is_empty(directory)
        || directory.is_outdated().map_err(cannot_open)?
        || ignored::is_superseded(directory, &engine.settings()).map_err(cannot_open)?;
    Ok(is_stale && size_at_start(engine) > 0)
}

/// Checks the manifest against the directory's files. The manifest has no checksum, because
/// operators, Redis and Valkey edit it.
fn check_manifest(directory: &Directory) -> anyhow::Result<()> {
    let manifest = &directory.manifest;
    for name in directory.unlisted().map_err(cannot_open)? {
        let path = directory.path.join(&name);
        if disk::metadata(&path).map_err(cannot_open)?.bytes == 0 {
            continue;
        }

        let is_history = manifest.history.iter().any(|entry| entry.name == name);
        let is_needed = if !name.ends_with(".incr.aof") {
            manifest.base.is_none()
        } else {
            // A rewrite retires a base file too. One flipped bit turns `type i` into `type h`.
            is_history && manifest.history.len() == 1
        };
        anyhow::ensure!(
            !is_needed,
            "The AOF manifest {} is damaged: it does not load {name}, and no rewrite has replaced \
             that file. List it with 'type b' (base) or 'type i' (incr), or move it away to ignore it.",
            directory.manifest_path().display()
        );

        if !is_history {
            log::warning(&format!(
                "Not loading {}, because the manifest does not list it. An interrupted rewrite leaves \
                 such a file.",
                path.display()
            ));
        }
    }
    Ok(())
}

/// Replays the AOF up to a recovery point, and makes the result the new AOF.
fn recover(
    engine: &'static Engine,
    directory: &mut Directory,
    until: &Until,
    now: &dyn Fn() -> Now,
) -> anyhow::Result<()> {
    let settings = &engine.settings();
    let place = until.find(&directory.path, &directory.manifest)?;
    log::notice(&format!("Recovering: replaying the AOF up to {}", place.shown()));
    read_all(engine, &directory.path, &directory.manifest, settings, now, Some(&place))?;
    resume::after_recovery(engine);
    replace_by_memory(engine, directory, BEFORE_RECOVERY, now)
        .map_err(|error| anyhow!("Cannot save the recovered data: {}", reason(&error)))?;
    log::warning("Recovered. The AOF now ends at the recovery point");
    Ok(())
}

/// Loads the RDB file and makes it the base of a new AOF. Applies when `appendonly` is on but
/// the AOF is missing or older than the RDB. Redis and Valkey instead start empty or with stale
/// data, and overwrite the RDB at the next save.
fn begin_with_snapshot(
    engine: &'static Engine,
    directory: &mut Directory,
    now: &dyn Fn() -> Now,
) -> anyhow::Result<()> {
    let settings = &engine.settings();
    let why = if is_empty(directory) {
        "There is no append-only file yet"
    } else {
        "The append-only file was off when the last snapshot was saved"
    };
    let file = settings.shown(&settings.dbfilename);
    log::warning(&format!("{why}. Creating the AOF from the data in {file}"));
    at_start(engine, now(), now)?;
    replace_by_memory(engine, directory, OUTDATED, now)
        .map_err(|error| anyhow!("Can't write the append-only file: {}", reason(&error)))
}

/// Makes the loaded data the whole AOF. The old files are kept in a directory named after `label`.
fn replace_by_memory(
    engine: &'static Engine,
    directory: &mut Directory,
    label: &str,
    now: &dyn Fn() -> Now,
) -> io::Result<()> {
    let settings = &engine.settings();
    let claim = engine.saves.claim_urgently(Work::Rewrite, now().steady_ms.second());
    let base = save::write_base(engine, settings, &temporary(settings), now(), || Ok(()));
    claim.end_rewrite(now().steady_ms.second(), base.is_ok());
    let base = base?;
    directory.keep_all(engine, label)?;
    directory.replace_all(base)
}

/// Makes the files durable, and opens the last incremental one. `verdicts` has an entry for each
/// listed file if they were loaded, and none if this process has written them.
fn open(
    directory: &mut Directory,
    mut verdicts: Vec<Verdict>,
    settings: &Settings,
) -> io::Result<Writer> {
    adopt(directory, &verdicts)?;
    let (writer, manifest) = match directory.manifest.increments.last().zip(verdicts.pop()) {
        Some((last, verdict)) => {
            let file = File::open_log(&directory.path.join(&last.name))?;
            let mut writer = Writer::new(last.name.clone(), file);
            writer.resume(verdict);
            (writer, directory.manifest.clone())
        }
        None => directory.create_increment()?,
    };
    // From here on these files are written again, and newer than any snapshot.
    let manifest = Manifest { outdated_at: None, ..manifest };
    if manifest != directory.manifest {
        directory.commit(manifest)?;
    }
    directory.remove_history(settings);
    directory.mark_active();
    Ok(writer)
}

/// Makes the loaded files and their names durable.
fn adopt(directory: &Directory, verdicts: &[Verdict]) -> io::Result<()> {
    let last_with_data = verdicts.iter().rposition(|verdict| verdict.good > 0);
    for (index, (entry, verdict)) in directory.manifest.files().zip(verdicts).enumerate() {
        // A file is synced before the next one gets data.
        let was_open = entry.part == Part::Increment && Some(index) == last_with_data;
        let doubtful_from = if was_open { verdict.synced } else { verdict.good };
        File::adopt(&directory.path.join(&entry.name), doubtful_from)?;
    }
    directory.adopt_manifest()
}
