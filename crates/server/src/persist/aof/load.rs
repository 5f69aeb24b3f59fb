//! Loads the AOF: the base file, then the incremental files in order. Commands take the normal
//! execution path, on several threads ([`super::replay`]).
//!
//! No key expires during the load, and expired keys in the base file are kept, because later
//! commands may depend on them. A torn tail is truncated to the last complete record outside a
//! transaction (`aof-load-truncated`). Corruption elsewhere fails startup. The AOF mutex is not
//! held while reading.

use std::fs::{File, OpenOptions};
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use ochre_aof::manifest::{Entry, Manifest, Part};
use ochre_base::clock::Now;
use ochre_base::compat::Predecessor;
use ochre_config::Settings;
use ochre_engine::engine::Engine;

use super::recover::{Place, Until};
use super::replay::{Commands, End, replay, workers};
use super::{Aof, PIN, State, create_increment, open_increment};
use crate::persist::load::{
    Expired, How, at_start, load_from, seconds_since, size_at_start, succeed,
};
use crate::persist::save::write;
use crate::process::{files, log, reason};

impl Aof {
    /// Locates the AOF at startup and returns its total size in bytes.
    pub(crate) fn find(&self, engine: &'static Engine) -> anyhow::Result<u64> {
        let settings = &engine.runtime().0.settings;
        let mut state = self.state();
        state.folder = settings.append_folder.clone();
        state.single = settings.dir.join(&settings.append_name);
        state.stem.clone_from(&settings.append_name);
        crate::persist::make_folder(&state.folder)
            .map_err(|error| anyhow::anyhow!("Can't open or create append-only dir: {error}"))?;
        state.known = find_manifest(&mut state).map_err(|why| anyhow::anyhow!("{why}"))?;
        let snapshot_bytes = size_at_start(engine);
        if !state.known || (is_outdated(&state.folder, &state.manifest) && snapshot_bytes > 0) {
            return Ok(snapshot_bytes);
        }
        Ok(sizes(&state.folder, &state.manifest).iter().sum())
    }

    /// Loads the AOF, up to the recovery point if one is given, and opens it for writing.
    pub(crate) fn start(
        &self,
        engine: &'static Engine,
        now: &dyn Fn() -> Now,
        until: Option<&Until>,
    ) -> anyhow::Result<()> {
        let settings = &engine.runtime().0.settings;
        let (folder, manifest) = {
            let state = self.state();
            (state.folder.clone(), state.manifest.clone())
        };
        let fail = |why: String| anyhow::anyhow!("{why}");
        let place = until.map(|until| until.find(&folder, &manifest)).transpose().map_err(fail)?;
        if let Some(place) = &place {
            log::notice(&format!("Recovering: replaying the AOF up to {}", place.shown()));
        }
        // A single-file AOF comes from Redis 6, even if it has no snapshot that says so.
        let is_single =
            manifest.base.as_ref().is_some_and(|base| base.name == settings.append_name);
        if is_single && is_signpost(&self.state().single) {
            succeed(engine, Predecessor::Redis6);
        }
        let is_newer = !self.state().known || (is_outdated(&folder, &manifest) && place.is_none());
        if is_newer && size_at_start(engine) > 0 {
            self.begin_with_snapshot(engine, now)?;
        } else {
            read_all(engine, &folder, &manifest, settings, now, place.as_ref()).map_err(fail)?;
        }
        if place.is_some() {
            self.keep_recovered(engine, now).map_err(fail)?;
        }
        let mut state = self.state();
        open(&mut state, engine, now()).map_err(|error| {
            anyhow::anyhow!("Can't open the append-only file: {}", reason(&error))
        })?;
        drop(state);
        self.begin(engine);
        Ok(())
    }

    /// Loads the RDB file and makes it the base of a new AOF. Applies when `appendonly` is on but
    /// the AOF is missing or older than the RDB. Redis and Valkey instead start empty or with stale
    /// data, and overwrite the RDB at the next save.
    fn begin_with_snapshot(
        &self,
        engine: &'static Engine,
        now: &dyn Fn() -> Now,
    ) -> anyhow::Result<()> {
        let settings = &engine.runtime().0.settings;
        let why = match self.state().known {
            false => "There is no append-only file yet",
            true => "The append-only file was off when the last snapshot was saved",
        };
        let file = settings.shown(&settings.dbfilename);
        log::warning(&format!("{why}. Creating the AOF from the data in {file}"));
        at_start(engine, now(), now, &Expired::default())?;
        anyhow::ensure!(
            engine.saves.begin_rewrite(now().steady_ms / 1000),
            "a save is in progress"
        );
        let (base, path) = {
            let state = self.state();
            let base = state.manifest.next_base(&state.stem);
            let path = state.folder.join(&base.name);
            (base, path)
        };
        // Until the manifest lists the file, a restart repeats this step.
        let written = write(engine, settings, &path, now(), true, || ());
        engine.saves.rewrite_ended(now().steady_ms / 1000, written.is_ok());
        written.map_err(|error| {
            anyhow::anyhow!("Can't write the append-only file: {}", reason(&error))
        })?;
        let mut state = self.state();
        let after_all = state.manifest.last_increment() + 1;
        state.manifest.replace_base(base, after_all);
        state.known = true;
        Ok(())
    }

    /// Starts appending the log to the AOF.
    fn begin(&self, engine: &'static Engine) {
        let _all = engine.shards.lock_all();
        let mut state = self.state();
        engine.log.turn_on();
        state.written = engine.log.end();
        state.synced = state.written;
        engine.log.pin(PIN, state.written);
        self.on.store(true, Ordering::Release);
    }

    /// Reads a file as the last one of a manifest.
    #[cfg(test)]
    pub(crate) fn try_file(
        engine: &'static Engine,
        path: &Path,
        now: &dyn Fn() -> Now,
    ) -> Result<(), String> {
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let increments = vec![Entry { name, seq: 1, part: Part::Increment }];
        let manifest = Manifest { increments, ..Manifest::default() };
        let folder = path.parent().unwrap_or(Path::new(""));
        read_all(engine, folder, &manifest, &engine.runtime().0.settings, now, None)
    }

    /// DEBUG LOADAOF: reads the files again, on top of an empty keyspace.
    pub(crate) fn reload(
        &self,
        engine: &'static Engine,
        now: &dyn Fn() -> Now,
    ) -> Result<(), String> {
        let (runtime, was_on) = (engine.runtime().0, self.is_on());
        let settings = &runtime.settings;
        if was_on {
            let _all = engine.shards.lock_all();
            self.on.store(false, Ordering::Release);
            engine.stop_log();
        }
        let (folder, manifest) = {
            let mut state = self.state();
            if !was_on {
                state.folder.clone_from(&settings.append_folder);
                state.stem.clone_from(&settings.append_name);
                state.manifest = read_manifest(&state.manifest_path())?;
            }
            (state.folder.clone(), state.manifest.clone())
        };
        let bytes = sizes(&folder, &manifest).iter().sum();
        let loading = engine.loading.begin(now().steady_ms / 1000, bytes);
        let result = read_all(engine, &folder, &manifest, settings, now, None);
        if was_on {
            self.begin(engine);
        }
        drop(loading);
        result
    }
}

/// Whether the snapshot file is newer than the AOF, and no server has appended to the AOF since.
pub(super) fn is_outdated(folder: &Path, manifest: &Manifest) -> bool {
    manifest.outdated_at.is_some_and(|bytes| bytes == sizes(folder, manifest).iter().sum::<u64>())
}

/// Opens the current incremental file. Creates an empty base file if there is no manifest yet.
fn open(state: &mut State, engine: &'static Engine, now: Now) -> std::io::Result<()> {
    if !state.known {
        let base = state.manifest.next_base(&state.stem);
        super::super::save::empty(engine, &state.folder.join(&base.name), now)?;
        state.manifest.base = Some(base);
        state.known = true;
    }
    // From here on these files are written again, and newer than any snapshot.
    let was_outdated = state.manifest.outdated_at.take().is_some();
    let is_base_new = state.manifest.increments.is_empty();
    if is_base_new {
        let stem = state.stem.clone();
        let name = state.manifest.add_increment(&stem);
        create_increment(&state.folder.join(name))?;
    }
    if is_base_new || was_outdated {
        state.write_manifest()?;
    }
    if !state.manifest.history.is_empty() {
        state.forget_history(&engine.runtime().0.settings)?;
    }
    let Some(last) = state.manifest.increments.last() else { return Ok(()) };
    let file = open_increment(&state.folder.join(&last.name))?;
    let sizes = sizes(&state.folder, &state.manifest);
    state.other_bytes = sizes[..sizes.len() - 1].iter().sum();
    state.file_bytes = file.metadata()?.len();
    state.base_bytes = state.size();
    state.file = Some(file);
    Ok(())
}

/// Reads the manifest or migrates a legacy single-file AOF. Returns false if neither exists.
fn find_manifest(state: &mut State) -> Result<bool, String> {
    let path = state.manifest_path();
    if files::may_exist(&path) {
        state.manifest = read_manifest(&path)?;
        finish_take_over(state)?;
        let old = &state.single;
        if old.is_file() && !is_signpost(old) && *old != state.folder.join(&state.stem) {
            log::warning(&format!(
                "Ignoring {}, because there is an AOF directory. If Redis 6 has written to that file \
                 since, move the directory away and start again.",
                old.display()
            ));
        }
        return Ok(true);
    }
    let old = state.single.clone();
    if is_signpost(&old) {
        return Err(format!(
            "The data of {} has moved to {}, which has no manifest. Put that directory back, or remove \
             the file to start without the AOF's data.",
            old.display(),
            state.folder.display()
        ));
    }
    if !files::may_exist(&old) || old.is_dir() {
        return Ok(false);
    }
    let seq = 1;
    let name = state.stem.clone();
    let base = Entry { name, seq, part: Part::Base };
    state.manifest = Manifest { base: Some(base), ..Manifest::default() };
    let take_over = || {
        old.metadata()?;
        state.write_manifest()?;
        move_old_file(state)
    };
    take_over()
        .map_err(|error| format!("Can't migrate the old-style AOF file: {}", reason(&error)))?;
    log::notice("Successfully migrated an old-style AOF into the AOF directory");
    Ok(true)
}

/// An AOF with one unknown command, which takes the place of a single-file AOF. Redis 6 does not read
/// the directory. It stops at this command and logs it, where it would otherwise start empty.
const SIGNPOST: &[u8] =
    b"*1\r\n$73\r\nThe data has moved to the AOF directory. See \"Going back\" in Ochre's docs\r\n";

/// Whether the file is the [`SIGNPOST`].
fn is_signpost(path: &Path) -> bool {
    path.metadata().is_ok_and(|file| file.len() == SIGNPOST.len() as u64)
        && std::fs::read(path).is_ok_and(|bytes| bytes == SIGNPOST)
}

/// Moves the single-file AOF into the directory, and leaves the [`SIGNPOST`] in its place.
fn move_old_file(state: &State) -> std::io::Result<()> {
    let moved = state.folder.join(&state.stem);
    // With `appenddirname .`, the file is in its place already.
    if moved == state.single {
        return Ok(());
    }
    std::fs::rename(&state.single, moved)?;
    state.sync_folder()?;
    files::replace(&state.single, SIGNPOST)
}

/// Completes a legacy AOF migration that was interrupted between writing the manifest and moving
/// the file.
fn finish_take_over(state: &State) -> Result<(), String> {
    let (old, moved) = (state.single.clone(), state.folder.join(&state.stem));
    let named = state.manifest.base.as_ref().is_some_and(|base| base.name == state.stem);
    if !named || files::may_exist(&moved) || !files::may_exist(&old) || is_signpost(&old) {
        return Ok(());
    }
    move_old_file(state)
        .map_err(|error| format!("Can't migrate the old-style AOF file: {}", reason(&error)))?;
    log::notice("Finished the migration of an old-style AOF that was interrupted");
    Ok(())
}

/// Reads and parses a manifest file.
pub(super) fn read_manifest(path: &Path) -> Result<Manifest, String> {
    let text = std::fs::read_to_string(path).map_err(|error| reason(&error))?;
    Manifest::parse(&text)
        .map_err(|invalid| format!("Found an invalid AOF manifest file: {invalid}"))
}

/// File sizes in manifest order. A missing file counts as one byte, so that loading runs and
/// reports it.
pub(super) fn sizes(folder: &Path, manifest: &Manifest) -> Vec<u64> {
    let bytes =
        |entry: &Entry| std::fs::metadata(folder.join(&entry.name)).map_or(1, |meta| meta.len());
    manifest.base.iter().chain(&manifest.increments).map(bytes).collect()
}

/// The AOF file being loaded.
struct Source<'a> {
    path: PathBuf,
    name: &'a str,
    bytes: u64,
    /// Total size of the preceding files.
    before: u64,
    /// No data follows this file, so a torn tail may be truncated. A rewrite may have left an empty
    /// incremental file after it.
    is_last: bool,
    /// Offset at which recovery stops.
    stop: Option<u64>,
}

pub(super) fn read_all(
    engine: &'static Engine,
    folder: &Path,
    manifest: &Manifest,
    settings: &Settings,
    now: &dyn Fn() -> Now,
    until: Option<&Place>,
) -> Result<(), String> {
    let began = now();
    let parts: Vec<&Entry> = manifest.base.iter().chain(&manifest.increments).collect();
    let sizes = sizes(folder, manifest);
    let mut before = 0;
    for (at, entry) in parts.iter().enumerate() {
        let source = Source {
            path: folder.join(&entry.name),
            name: &entry.name,
            bytes: sizes[at],
            before,
            is_last: sizes[at + 1..].iter().all(|&bytes| bytes == 0),
            stop: until.filter(|place| place.file == at).map(|place| place.offset),
        };
        let file_began = now();
        read(engine, &source, settings, file_began)
            .map_err(|why| format!("{} {why}", source.path.display()))?;
        log::notice(&format!(
            "DB loaded from {} file {}: {} seconds",
            if entry.part == Part::Base { "base" } else { "incr" },
            entry.name,
            seconds_since(file_began, now())
        ));
        if source.stop.is_some() {
            break;
        }
        before += sizes[at];
    }
    if !parts.is_empty() {
        let seconds = seconds_since(began, now());
        log::notice(&format!("DB loaded from append only file: {seconds} seconds"));
    }
    Ok(())
}

/// Whether a file with these first bytes begins with a snapshot.
pub(crate) fn begins_with_snapshot(magic: &[u8]) -> bool {
    magic.starts_with(b"REDIS") || magic.starts_with(b"VALKEY")
}

/// Loads one file: an RDB, commands, or an RDB preamble followed by commands.
fn read(
    engine: &'static Engine,
    source: &Source<'_>,
    settings: &Settings,
    now: Now,
) -> Result<(), String> {
    let failed = |error: std::io::Error| reason(&error);
    let mut file = File::open(&source.path).map_err(failed)?;
    let mut magic = Vec::new();
    (&mut file).take(6).read_to_end(&mut magic).map_err(failed)?;
    file.seek(SeekFrom::Start(0)).map_err(failed)?;
    let (mut rest, mut at) = (Vec::new(), 0);
    if begins_with_snapshot(&magic) {
        log::notice(&format!("Reading RDB base file {} on AOF loading...", source.name));
        let how = How {
            before: source.before,
            keep_expired: true,
            ..How::alone(now, Some(source.bytes))
        };
        let (_, loaded) = load_from(engine, file, &how)?;
        (rest, file) = loaded;
        let read = file.stream_position().map_err(failed)?;
        at = read - rest.len() as u64;
    }
    let commands = Commands {
        read: file,
        ahead: rest,
        at,
        before: source.before,
        stop: source.stop.unwrap_or(u64::MAX),
    };
    match replay(engine, commands, workers(engine))? {
        End::Whole => Ok(()),
        End::Cut(good) if source.is_last && settings.aof_load_truncated => {
            log::warning("!!! Warning: short read while loading the AOF file !!!");
            log::warning(&format!("!!! Truncating the AOF at offset {good} !!!"));
            let file = OpenOptions::new().write(true).open(&source.path).map_err(failed)?;
            file.set_len(good).map_err(failed)?;
            log::warning("AOF loaded anyway because aof-load-truncated is enabled");
            Ok(())
        }
        End::Cut(_) => Err("Unexpected end of file reading the append only file. You can: 1) Make a \
                            backup of your AOF file, then use ochre-check-aof --fix <filename>. 2) \
                            Alternatively you can set the 'aof-load-truncated' configuration option \
                            to yes and restart the server."
            .to_owned()),
    }
}
