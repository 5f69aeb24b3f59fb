//! The AOF's directory: the manifest and the files that it lists.
//!
//! Invariant: a file is durable before a manifest lists it, and is removed only after a durable
//! manifest has retired it. After a failed [`Directory::commit`] either manifest may be on the disk,
//! so the files of both stay.

use std::io;
use std::path::{Path, PathBuf};

use ochre_aof::manifest::{Entry, Manifest};
use ochre_config::Settings;
use ochre_disk::{self as disk, File, Replacement};

use super::error::ManifestError;
use super::writer::Writer;
use crate::persist::keep;
use crate::process::{log, reason};

/// An AOF directory and its manifest.
#[derive(Debug, Clone, Default)]
pub(crate) struct Directory {
    pub(super) path: PathBuf,
    /// Common prefix of the file names.
    pub(super) stem: String,
    pub(super) manifest: Manifest,
}

impl Directory {
    /// The configured directory, with an empty manifest. No file is touched.
    pub(crate) fn of(settings: &Settings) -> Self {
        let path = settings.append_dir.clone();
        Self { path, stem: settings.append_name.clone(), manifest: Manifest::default() }
    }

    /// Prepares the configured directory for a new base file. Without a valid manifest, file
    /// numbering restarts, so existing files are set aside.
    pub(crate) fn for_new_base(settings: &Settings) -> io::Result<Self> {
        let mut directory = Self::of(settings);
        disk::create_directory(&directory.path)?;
        match directory.stored_manifest()? {
            Some(manifest) => directory.manifest = manifest,
            None => directory.keep_unlisted()?,
        }
        Ok(directory)
    }

    pub(crate) fn manifest_path(&self) -> PathBuf {
        self.path.join(format!("{}.manifest", self.stem))
    }

    /// The manifest on the disk; `None` if it is missing or invalid.
    fn stored_manifest(&self) -> io::Result<Option<Manifest>> {
        match disk::read(&self.manifest_path()) {
            Ok(bytes) => Ok(Manifest::parse(&String::from_utf8_lossy(&bytes)).ok()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The names of the base and incremental files that the manifest does not list.
    pub(super) fn unlisted(&self) -> io::Result<Vec<String>> {
        let mut found = Vec::new();
        for name in disk::list(&self.path)? {
            let name = name.to_string_lossy().into_owned();
            let is_listed = self.manifest.files().any(|entry| entry.name == name);
            if self.is_data_file(&name) && !is_listed {
                found.push(name);
            }
        }
        Ok(found)
    }

    /// Whether a name has the form `STEM.NUMBER.KIND` of a base file or an incremental file.
    fn is_data_file(&self, name: &str) -> bool {
        let Some(rest) = name.strip_prefix(&self.stem) else { return false };
        let Some(rest) = rest.strip_prefix('.') else { return false };
        let Some((number, kind)) = rest.split_once('.') else { return false };
        number.parse::<u64>().is_ok() && matches!(kind, "base.rdb" | "base.aof" | "incr.aof")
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
        Ok((Writer::new(name, File::create_log(&path)?), manifest))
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
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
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
    pub(super) fn is_outdated(&self) -> io::Result<bool> {
        let Some(bytes) = self.manifest.outdated_at else { return Ok(false) };
        Ok(self.bytes()? <= bytes)
    }
}

/// Marks the manifest, if any, as older than the RDB file, so that the next start with
/// `appendonly yes` loads the RDB. The caller must have claimed the save.
pub(crate) fn outdate(settings: &Settings) -> io::Result<()> {
    let mut directory = Directory::of(settings);
    // An invalid manifest is reported by the start that needs it.
    let Some(mut manifest) = directory.stored_manifest()? else { return Ok(()) };
    manifest.outdated_at = Some(sizes(&directory.path, &manifest)?.iter().sum());
    directory.commit(manifest)
}

/// Whether an AOF exists, and [`outdate`] has not marked it.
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
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(1),
        other => Ok(other?.bytes),
    };
    manifest.files().map(bytes).collect()
}
