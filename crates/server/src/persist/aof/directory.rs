//! The AOF's directory: the manifest and the files that it lists.
//!
//! Invariant: a file is durable before a manifest lists it, and is removed only after a durable
//! manifest has retired it. After a failed [`Directory::commit`] either manifest may be on the disk,
//! so the files of both stay.
//!
//! Two empty files lie beside the manifest. The server that writes the AOF locks `STEM.lock`. `STEM.inactive`
//! says that a server has left the AOF, or has not completed it, so a start need not take it for current.

use std::io;
use std::io::ErrorKind::{NotADirectory, NotFound};
use std::path::{Path, PathBuf};

use ochre_aof::manifest::{Entry, Manifest};
use ochre_config::Settings;
use ochre_disk::{self as disk, File, Mode, Replacement};
use ochre_engine::engine::Engine;

use super::error::ManifestError;
use super::writer::Writer;
use crate::persist::keep;
use crate::process::{log, reason};

/// The end of the name of an incremental file.
const INCREMENT: &str = ".incr.aof";

/// An AOF directory and its manifest.
#[derive(Debug, Clone, Default)]
pub(crate) struct Directory {
    pub(crate) path: PathBuf,
    /// Common prefix of the file names.
    pub(super) stem: String,
    pub(crate) manifest: Manifest,
    /// The snapshot file, from whose data a first AOF is made.
    snapshot: PathBuf,
}

impl Directory {
    /// The configured directory, with an empty manifest. No file is touched.
    pub(crate) fn of(settings: &Settings) -> Self {
        let path = settings.append_dir.clone();
        let stem = settings.append_name.clone();
        Self { path, stem, manifest: Manifest::default(), snapshot: settings.dbfilename.clone() }
    }

    /// Prepares the configured directory for a new base file. Without a valid manifest, file
    /// numbering restarts, so existing files are set aside.
    pub(crate) fn for_new_base(settings: &Settings) -> io::Result<Self> {
        let mut directory = Self::of(settings);
        disk::create_directory(&directory.path)?;
        directory.mark_inactive()?;
        match directory.stored_manifest()? {
            Some(manifest) => directory.manifest = manifest,
            None => directory.keep_unlisted()?,
        }
        Ok(directory)
    }

    pub(crate) fn manifest_path(&self) -> PathBuf {
        self.path.join(format!("{}.manifest", self.stem))
    }

    /// A shell pattern for the files of this AOF. Other servers may have theirs in the same directory.
    pub(crate) fn pattern(&self) -> PathBuf {
        self.path.join(format!("{}*", self.stem))
    }

    pub(super) fn lock_path(&self) -> PathBuf {
        self.path.join(format!("{}.lock", self.stem))
    }

    /// Whether another server has locked this AOF.
    pub(crate) fn is_anothers(&self, engine: &Engine) -> bool {
        let path = self.lock_path();
        // A missing file has no lock, and neither has one on a file system without locks.
        engine.saves.state().aof_lock.as_ref() != Some(&path)
            && File::is_locked(&path).unwrap_or(false)
    }

    fn inactive_path(&self) -> PathBuf {
        self.path.join(format!("{}.inactive", self.stem))
    }

    /// Whether the AOF was switched off, or its first rewrite has not ended.
    pub(crate) fn is_inactive(&self) -> bool {
        disk::may_exist(&self.inactive_path())
    }

    pub(super) fn mark_inactive(&self) -> io::Result<()> {
        File::create_log(&self.inactive_path(), Mode::UMASK).map(drop)
    }

    /// Notes that the files have all writes from now on. A failure is logged.
    pub(super) fn mark_active(&self) {
        let path = self.inactive_path();
        if disk::may_exist(&path)
            && let Err(error) = disk::remove(&path)
        {
            log::warning(&format!("Cannot remove {}: {}", path.display(), reason(&error)));
        }
    }

    /// The mode of a file or directory that is no more open than this AOF.
    pub(crate) fn mode(&self) -> Mode {
        // Without a list, the directory's own mode still counts.
        let names = disk::list(&self.path).unwrap_or_default();
        let is_data = |name: &str| name == self.stem || self.number_of(name).is_some();
        let files = names.iter().filter(|name| is_data(&name.to_string_lossy()));
        let modes = files.map(|name| Mode::like(&self.path.join(name)));
        let of_data = modes.reduce(|one, other| one & other);
        Mode::like(&self.path) & of_data.unwrap_or_else(|| Mode::like(&self.snapshot))
    }

    /// The paths of the listed files, in order.
    pub(crate) fn paths(&self) -> Vec<PathBuf> {
        self.manifest.files().map(|entry| self.path.join(&entry.name)).collect()
    }

    /// The files of an AOF that has lost its manifest, in order: the newest base, and the incremental
    /// files. Without a base there are none, because an unfinished first rewrite looks like that.
    pub(crate) fn orphans(&self) -> io::Result<Vec<PathBuf>> {
        if !disk::metadata(&self.path).is_ok_and(|found| found.is_directory) {
            return Ok(Vec::new());
        }
        let bases = self.unlisted()?.into_iter().filter(|name| !name.ends_with(INCREMENT));
        let Some(base) = bases.max_by_key(|name| self.number_of(name)) else {
            return Ok(Vec::new());
        };
        Ok([vec![self.path.join(base)], self.later_increments()?].concat())
    }

    /// The unlisted incremental files that are newer than all listed ones, in order.
    pub(crate) fn later_increments(&self) -> io::Result<Vec<PathBuf>> {
        let last = self.manifest.increments.last().map(|entry| entry.seq);
        let mut names = self.unlisted()?;
        names.retain(|name| name.ends_with(INCREMENT) && self.number_of(name) > last);
        names.sort_by_key(|name| self.number_of(name));
        Ok(names.iter().map(|name| self.path.join(name)).collect())
    }

    /// Keeps the listed files in a new directory that is named after `label`, and logs that.
    pub(super) fn keep_all(&self, engine: &Engine, label: &str) -> io::Result<()> {
        if self.manifest.files().next().is_none() {
            return Ok(());
        }
        let now_ms = engine.host.now().unix_ms.as_millis();
        let copy = self.path.join(format!("{}.{label}.{now_ms}", self.stem));
        let copy = keep::whole_aof(&self.manifest_path(), &self.manifest, &copy)?;
        let settings = engine.settings();
        log::warning(&format!("The original AOF files are kept in {}", settings.shown(&copy)));
        Ok(())
    }

    /// The manifest on the disk; `None` if it is missing or invalid.
    pub(crate) fn stored_manifest(&self) -> io::Result<Option<Manifest>> {
        match disk::read(&self.manifest_path()) {
            Ok(bytes) => Ok(Manifest::parse(&String::from_utf8_lossy(&bytes)).ok()),
            Err(error) if matches!(error.kind(), NotFound | NotADirectory) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The names of the base and incremental files that the manifest does not list.
    pub(super) fn unlisted(&self) -> io::Result<Vec<String>> {
        let mut found = Vec::new();
        for name in disk::list(&self.path)? {
            let name = name.to_string_lossy().into_owned();
            let is_listed = self.manifest.files().any(|entry| entry.name == name);
            if self.number_of(&name).is_some() && !is_listed {
                found.push(name);
            }
        }
        Ok(found)
    }

    /// The number in the name `STEM.NUMBER.KIND` of a base or incremental file; `None` for other names.
    fn number_of(&self, name: &str) -> Option<u64> {
        let (number, kind) = name.strip_prefix(&self.stem)?.strip_prefix('.')?.split_once('.')?;
        number.parse().ok().filter(|_| matches!(kind, "base.rdb" | "base.aof" | "incr.aof"))
    }

    /// Sets aside all base and incremental files. The caller has found no manifest.
    pub(super) fn keep_unlisted(&self) -> io::Result<()> {
        for name in self.unlisted()? {
            keep::unlisted(&self.path.join(name))?;
        }
        Ok(())
    }

    /// Removes the files of a failed rewrite, unless its manifest has taken the place of the old one.
    pub(super) fn remove_unlisted(&self, names: &[String]) {
        let Ok(stored) = self.stored_manifest() else { return };
        if stored.iter().flat_map(Manifest::files).all(|entry| !names.contains(&entry.name)) {
            for name in names {
                // The file may not exist yet. If it stays, the next rewrite deals with it.
                drop(disk::remove(&self.path.join(name)));
            }
        }
    }

    /// Makes durable the manifest and the file names that an earlier process has left.
    pub(super) fn adopt_manifest(&self) -> io::Result<()> {
        File::adopt(&self.manifest_path(), u64::MAX)?;
        disk::sync_directory(&self.path)?;
        disk::create_directory(&self.path)
    }

    /// Replaces the manifest, durably.
    pub(super) fn commit(&mut self, manifest: Manifest) -> io::Result<()> {
        disk::replace(&self.manifest_path(), manifest.to_string().as_bytes())?;
        self.manifest = manifest;
        Ok(())
    }

    /// Creates the next incremental file. Also returns a manifest that lists it, to be committed.
    pub(super) fn create_increment(&self) -> io::Result<(Writer, Manifest)> {
        let mut manifest = self.manifest.clone();
        let name = manifest.add_increment(&self.stem);
        let path = self.path.join(&name);
        // A crash during a first rewrite leaves such a file, whose commands must not be replayed.
        keep::unlisted(&path)?;
        Ok((Writer::new(name, File::create_log(&path, self.mode())?), manifest))
    }

    /// Makes `base` the whole AOF.
    pub(crate) fn replace_all(&mut self, base: Replacement) -> io::Result<()> {
        self.replace_base(base, u64::MAX)
    }

    /// Stores and lists a new base file. The incremental files below `first_kept` become history.
    pub(super) fn replace_base(&mut self, base: Replacement, first_kept: u64) -> io::Result<()> {
        let mut manifest = self.manifest.clone();
        let is_snapshot = super::load::begins_with_snapshot(&mut File::open(base.path())?)?;
        let entry = manifest.next_base(&self.stem, is_snapshot);
        let bytes = disk::metadata(base.path())?.bytes;
        // The file gets its final name durably before the manifest lists it.
        base.commit(&self.path.join(&entry.name))?;
        manifest.replace_base(entry, first_kept);
        // Commands have no end marker, so only the size shows that such a base was truncated.
        if !is_snapshot && bytes > super::command_base::EMPTY_MAX {
            manifest.base_bytes = Some(bytes);
        }
        self.commit(manifest)
    }

    /// Removes the files that a rewrite has replaced, unless they are to be kept. A failure is
    /// logged, and the next rewrite or start tries again.
    ///
    /// Returns the files, still open. Closing them frees their blocks, which takes 100 ms for 400 MB.
    /// So a caller for whom clients wait closes them later.
    pub(super) fn remove_history(&mut self, settings: &Settings) -> Vec<File> {
        if settings.aof_keeps_history || self.manifest.history.is_empty() {
            return Vec::new();
        }
        // A file that cannot be opened is only slower to remove.
        let open = |entry: &Entry| File::open(&self.path.join(&entry.name)).ok();
        let files = self.manifest.history.iter().filter_map(open).collect();
        if let Err(error) = self.try_remove_history() {
            let why = reason(&error);
            log::warning(&format!("Old append-only files could not be removed: {why}"));
        }
        files
    }

    fn try_remove_history(&mut self) -> io::Result<()> {
        let mut manifest = self.manifest.clone();
        for entry in manifest.history.drain(..) {
            log::notice(&format!("Removing the history file {}", entry.name));
            match disk::remove(&self.path.join(entry.name)) {
                // An earlier attempt may have ended before its commit.
                Err(error) if error.kind() == NotFound => {}
                other => other?,
            }
        }
        self.commit(manifest)
    }

    /// The total size of the listed files, in bytes.
    pub(super) fn bytes(&self) -> io::Result<u64> {
        Ok(sizes(&self.path, &self.manifest)?.iter().sum())
    }

    /// Whether the snapshot file is newer than the AOF, and no server has appended to the AOF since.
    /// A power cut may have shortened it.
    pub(crate) fn is_outdated(&self) -> io::Result<bool> {
        let Some(bytes) = self.manifest.outdated_at else { return Ok(false) };
        Ok(self.bytes()? <= bytes)
    }
}

/// Makes `snapshot` the RDB file, and marks the manifest, if any, as older. So the next start with
/// `appendonly yes` loads the RDB. The caller must have claimed the save.
pub(crate) fn supersede(engine: &Engine, snapshot: Replacement) -> io::Result<()> {
    let settings = &engine.settings();
    let mut directory = Directory::of(settings);
    let is_own = disk::may_exist(&directory.manifest_path()) && !directory.is_anothers(engine);
    // After a crash between the two steps, the start must not fail for the newer snapshot.
    let marked = if is_own { directory.mark_inactive() } else { Ok(()) };
    snapshot.commit(&settings.dbfilename)?;

    // An invalid manifest is reported by the start that needs it.
    let Some(mut manifest) = directory.stored_manifest()?.filter(|_| is_own) else { return marked };
    manifest.outdated_at = Some(sizes(&directory.path, &manifest)?.iter().sum());
    directory.commit(manifest).and(marked)
}

/// Whether an AOF exists, and [`supersede`] has not marked it.
pub(crate) fn is_current(settings: &Settings) -> io::Result<bool> {
    let manifest = Directory::of(settings).stored_manifest()?;
    Ok(manifest.is_some_and(|manifest| manifest.outdated_at.is_none()))
}

/// Reads and parses a manifest file.
pub(super) fn read_manifest(path: &Path) -> Result<Manifest, ManifestError> {
    let text = disk::read_text(path)?;
    Ok(Manifest::parse(&text)?)
}

/// File sizes in manifest order. A missing file counts as one byte, so that loading runs and
/// reports it.
pub(super) fn sizes(dir: &Path, manifest: &Manifest) -> io::Result<Vec<u64>> {
    let bytes = |entry: &Entry| match disk::metadata(&dir.join(&entry.name)) {
        Err(error) if error.kind() == NotFound => Ok(1),
        other => Ok(other?.bytes),
    };
    manifest.files().map(bytes).collect()
}
