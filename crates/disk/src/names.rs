//! Names and directories. A new name is durable when its function returns. A removal is not.

use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use crate::device::{Disk, Metadata, Space, disk};
use crate::mode::Mode;

/// Describes a file or directory. Follows symbolic links.
pub fn metadata(path: &Path) -> io::Result<Metadata> {
    disk().metadata(path)
}

/// Whether a file may exist: false only for "not found". Other errors surface when the file is
/// opened, so that the server does not start empty and overwrite it later.
pub fn may_exist(path: &Path) -> bool {
    !metadata(path).is_err_and(|error| error.kind() == ErrorKind::NotFound)
}

/// Returns `path` if no file has that name, and otherwise the first free one of `path.2`, `path.3`...
pub fn unused_name(path: &Path) -> io::Result<PathBuf> {
    let mut name = path.to_owned();
    let mut number = 1_u64;
    loop {
        match metadata(&name) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(name),
            Err(error) => return Err(error),
            Ok(_) => number += 1,
        }
        name = path.with_added_extension(number.to_string());
    }
}

/// The names in a directory, in any order.
pub fn list(directory: &Path) -> io::Result<Vec<OsString>> {
    disk().list(directory)
}

/// The size of the file system that holds `path`.
pub fn space(path: &Path) -> io::Result<Space> {
    disk().space(path)
}

/// Creates a directory and its missing parents. An existing directory is made durable too, because
/// the process that created it may have been killed before its sync.
pub fn create_directory(path: &Path) -> io::Result<()> {
    create_directory_with(path, Mode::UMASK)
}

/// Like [`create_directory`], for a directory of copies. `mode` does not apply to its parents.
pub fn create_directory_with(path: &Path, mode: Mode) -> io::Result<()> {
    let parent = parent(path);
    if parent != path && !may_exist(parent) {
        create_directory(parent)?;
    }
    let is_new = match disk().create_directory(path, mode) {
        Ok(()) => true,
        Err(_) if metadata(path).is_ok_and(|found| found.is_directory) => false,
        Err(error) => return Err(error),
    };
    match sync_directory(parent) {
        // An operator has made the directory, inside one that this process may not read.
        Err(error) if error.kind() == ErrorKind::PermissionDenied && !is_new => Ok(()),
        result => result,
    }
}

/// Gives a file the second name `to`. Succeeds if it has that name already.
pub fn link(from: &Path, to: &Path) -> io::Result<()> {
    if let Err(error) = disk().link(from, to) {
        let exists = error.kind() == ErrorKind::AlreadyExists;
        if !exists || metadata(from)?.inode != metadata(to)?.inode {
            return Err(error);
        }
    }
    sync_directory(parent(to))
}

/// Renames a file. Fails if the new name is in use: only a [`crate::Replacement`] replaces a file.
pub fn move_file(from: &Path, to: &Path) -> io::Result<()> {
    if may_exist(to) {
        return Err(ErrorKind::AlreadyExists.into());
    }
    rename(from, to)
}

pub(crate) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    disk().rename(from, to)?;
    sync_directory(parent(to))
}

/// Removes a file. A power cut may bring it back.
pub fn remove(path: &Path) -> io::Result<()> {
    disk().remove(path)
}

/// Removes a directory with all that it contains. A power cut may bring any of it back.
pub fn remove_directory(path: &Path) -> io::Result<()> {
    disk().remove_directory(path)
}

/// Makes the names in a directory durable: removals, and the changes of an earlier process.
#[track_caller]
pub fn sync_directory(path: &Path) -> io::Result<()> {
    Disk::sync_directory(disk(), path)
}

/// The directory that holds `path`.
pub(crate) fn parent(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if parent.as_os_str().is_empty() => Path::new("."),
        Some(parent) => parent,
        None => path,
    }
}
