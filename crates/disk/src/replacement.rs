//! The only way to replace a file: write a temporary one, sync it, rename it, sync the directory.
//!
//! The types enforce that order. A [`Temporary`] can be written but not renamed. Its sync turns it
//! into a [`Replacement`], which can be renamed but not written. Dropping either removes the file.
//!
//! The file has a mark in its name, and is locked as long as it has that name. So a marked file
//! without a lock is the leftover of a killed process.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use crate::device::Access;
use crate::file::File;
use crate::mark::marked;
use crate::mode::Mode;
use crate::names::{link, metadata, remove, rename};

/// A new file under a temporary name.
#[derive(Debug)]
pub struct Temporary {
    file: File,
    path: PathBuf,
    is_renamed: bool,
}

impl Temporary {
    /// Creates an empty file. Its name is `path` with a new mark: see [`Temporary::path`].
    pub fn create(path: &Path, mode: Mode) -> io::Result<Self> {
        let path = marked(path)?;
        let file = File::with(&path, Access::Create(mode))?;
        Ok(Self { file, path, is_renamed: false })
    }

    /// Creates an empty file in the directory of `target`, with a name derived from it.
    pub fn beside(target: &Path, mode: Mode) -> io::Result<Self> {
        Self::create(&target.with_added_extension("tmp"), mode)
    }

    /// The open file, for writing.
    pub fn file(&self) -> &File {
        &self.file
    }

    /// The temporary name.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Ends the writing, and makes the content durable.
    pub fn finish(self) -> io::Result<Replacement> {
        self.file.sync()?;
        // On SMB, an exclusive lock would keep out those who read the file by its name.
        self.file.share_lock();
        Ok(Replacement(self))
    }

    /// Writes all of `content`, and durably renames the file to `target`.
    pub fn store(self, mut content: impl io::Read, target: &Path) -> io::Result<()> {
        io::copy(&mut content, &mut self.file())?;
        self.finish()?.commit(target)
    }
}

impl Drop for Temporary {
    fn drop(&mut self) {
        if !self.is_renamed {
            // A leftover file only takes space, and the caller has an error of its own to report.
            drop(remove(&self.path));
        }
    }
}

/// A complete and synced file under a temporary name.
#[derive(Debug)]
pub struct Replacement(Temporary);

impl Replacement {
    /// The temporary name.
    pub fn path(&self) -> &Path {
        self.0.path()
    }

    /// Renames the file to `target`, atomically and durably.
    ///
    /// # Errors
    /// `target` is then the old file or the new one, and a power cut may change which.
    pub fn commit(mut self, target: &Path) -> io::Result<()> {
        rename(self.path(), target)?;
        self.0.is_renamed = true;
        Ok(())
    }
}

/// Replaces or creates a small file, atomically and durably. An existing file keeps its permissions.
pub fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    let mode = match metadata(path) {
        Ok(old) => Mode::exactly(old.mode),
        Err(error) if error.kind() == ErrorKind::NotFound => Mode::UMASK,
        Err(error) => return Err(error),
    };
    Temporary::beside(path, mode)?.store(content, path)
}

/// Like [`replace`], for a file that only its owner may read.
pub fn replace_private(path: &Path, content: &[u8]) -> io::Result<()> {
    Temporary::beside(path, Mode::exactly(0o600))?.store(content, path)
}

/// Keeps a file under the unused name `to`. It is copied if the file system has no hard links.
pub fn link_or_copy(from: &Path, to: &Path) -> io::Result<()> {
    match link(from, to) {
        // The link has made the name durable. The content may still be only in the page cache.
        Ok(()) => File::adopt(to, u64::MAX),
        Err(_) => Temporary::beside(to, Mode::like(from))?.store(File::open(from)?, to),
    }
}
