//! The names of all safety copies, and `--list-copies` and `--erase-copies`.
//!
//! A copy has data that clients may have deleted since, so an operator must be able to find each one.
//! Servers may share `dir`, so a copy is recognized by this server's `dbfilename` or `appendfilename`.
//! Both options work beside the running server, because it reads no copy but for an undo.

use std::io;
use std::path::{Path, PathBuf};

use ochre_config::Settings;
use ochre_disk as disk;

use super::aof::recovery_files;
use super::leftovers;
use crate::process::reason;

/// The extension of a replica's data before a full synchronization.
pub(crate) const BEFORE_RESYNC: &str = "before-resync";
/// The extension of a cluster node's data, with the keys of other nodes.
pub(super) const BEFORE_CLEANUP: &str = "before-cleanup";
/// The extension of a snapshot or an AOF that a start has not loaded.
pub(super) const IGNORED: &str = "ignored";
/// The extension of an AOF that was older than the snapshot.
pub(super) const OUTDATED: &str = "outdated";
/// The extension of the AOF before `--recover-until`.
pub(super) const BEFORE_RECOVERY: &str = "before-recovery";
/// The extension of the AOF before `--skip-unloadable`.
pub(super) const BEFORE_SKIP: &str = "before-skip";
/// The extension of an AOF file that no manifest lists.
pub(super) const UNLISTED: &str = "unlisted";
/// The start of the extension of an AOF file's end. Its offset follows.
pub(super) const CUT_AT: &str = "cut-at-";

/// The extensions of the copies that are named after the snapshot or the AOF itself.
const OF_ALL_DATA: [&str; 6] =
    [BEFORE_RESYNC, BEFORE_CLEANUP, IGNORED, OUTDATED, BEFORE_RECOVERY, BEFORE_SKIP];

/// A file or directory that could not be listed or erased.
#[derive(Debug, thiserror::Error)]
#[error("{path}: {}", reason(.error))]
pub(crate) struct CopyError {
    path: PathBuf,
    error: io::Error,
}

/// Prints each copy with its size and time, and erases it if asked to.
pub(crate) fn list(settings: &Settings, erases: bool) -> Result<(), CopyError> {
    let copies = find(settings)?;
    for path in &copies {
        let failed = |error| CopyError { path: path.clone(), error };
        let line = describe(path).map_err(failed)?;
        if erases {
            erase(path).map_err(failed)?;
        }
        println!("{line}");
    }

    let verb = if erases { "erased" } else { "found" };
    println!("Safety copies {verb}: {}", copies.len());
    Ok(())
}

fn find(settings: &Settings) -> Result<Vec<PathBuf>, CopyError> {
    let snapshot = settings.dbfilename.file_name().unwrap_or_default().to_string_lossy();
    let aof = &settings.append_name;

    let mut copies = paths_in(&settings.dir, |name, path| {
        Ok(is_copy_of(&snapshot, name)
            || is_part_of(aof, name)
            || leftovers::is_complete_snapshot(settings, name, path)?)
    })?;
    copies.extend(paths_in(&settings.append_dir, |name, _| {
        Ok(is_copy_of(aof, name) || is_part_of(aof, name))
    })?);
    copies.extend(paths_in(&settings.dir.join(recovery_files::PARENT), |name, _| {
        Ok(name != snapshot && without_numbers(name, &snapshot) == snapshot)
    })?);

    // An operator may start a server on a copy, by its name.
    copies.retain(|path| ![&settings.dbfilename, &settings.append_dir].contains(&path));
    copies.sort();
    copies.dedup();
    Ok(copies)
}

fn paths_in(
    dir: &Path,
    is_wanted: impl Fn(&str, &Path) -> io::Result<bool>,
) -> Result<Vec<PathBuf>, CopyError> {
    let names = match disk::list(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        other => other.map_err(|error| CopyError { path: dir.to_owned(), error })?,
    };

    let mut paths = Vec::new();
    for name in names {
        let path = dir.join(&name);
        match is_wanted(&name.to_string_lossy(), &path) {
            Ok(true) => paths.push(path),
            Ok(false) => {}
            Err(error) => return Err(CopyError { path, error }),
        }
    }
    Ok(paths)
}

/// Removes the times and numbers from the end of a name, but none of those in `stem`.
fn without_numbers<'a>(mut name: &'a str, stem: &str) -> &'a str {
    while let Some((rest, last)) = name.rsplit_once('.')
        && last.parse::<u64>().is_ok()
        && rest.len() >= stem.len()
    {
        name = rest;
    }
    name
}

/// Whether `name` is that of a copy of the whole snapshot or AOF `stem`.
fn is_copy_of(stem: &str, name: &str) -> bool {
    let parts = without_numbers(name, stem).rsplit_once('.');
    parts.is_some_and(|(original, end)| original == stem && OF_ALL_DATA.contains(&end))
}

/// Whether `name` is that of a file, or of the end of one, that was taken out of the AOF `stem`.
fn is_part_of(stem: &str, name: &str) -> bool {
    let Some((original, end)) = without_numbers(name, "").rsplit_once('.') else { return false };
    let is_end = end.strip_prefix(CUT_AT).is_some_and(|offset| offset.parse::<u64>().is_ok());
    if !is_end && end != UNLISTED {
        return false;
    }

    // An unlisted file has lost its own extension.
    let kinds = [".base", ".incr", ".base.rdb", ".base.aof", ".incr.aof"];
    match kinds.iter().find_map(|kind| original.strip_suffix(kind)?.rsplit_once('.')) {
        Some((name, number)) => name == stem && number.parse::<u64>().is_ok(),
        None if is_end => original == stem,
        None => Path::new(stem).file_stem().is_some_and(|it| it == original),
    }
}

fn describe(path: &Path) -> io::Result<String> {
    let found = disk::metadata(path)?;
    let mut bytes = found.bytes;
    if found.is_directory {
        let size = |name| Ok(disk::metadata(&path.join(name))?.bytes);
        bytes = disk::list(path)?.into_iter().map(size).sum::<io::Result<u64>>()?;
    }
    let time = jiff::Timestamp::from_second(found.modified_s()).map_err(io::Error::other)?;
    Ok(format!("{time} {bytes:>13} bytes  {}", path.display()))
}

fn erase(path: &Path) -> io::Result<()> {
    if disk::metadata(path)?.is_directory {
        recovery_files::try_remove(path)?;
    } else {
        disk::remove(path)?;
    }
    disk::sync_directory(path.parent().unwrap_or(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_copies_of_this_server_are_recognized() {
        let is_copy = |name| is_copy_of("a.aof", name) || is_part_of("a.aof", name);
        for name in [
            "a.aof.outdated.1795338000000",
            "a.aof.before-recovery.1795338000000.2",
            "a.aof.3.incr.aof.cut-at-150",
            "a.aof.3.incr.aof.cut-at-150.2",
            "a.aof.cut-at-7",
            "a.aof.3.base.unlisted",
            "a.unlisted.2",
        ] {
            assert!(is_copy(name), "{name}");
        }
        for name in [
            "a.aof",
            "a.aof.3.incr.aof",
            "a.aof.manifest",
            "a.aof.2",
            "a.aof.old.outdated.1",
            "a.aof.2.3.incr.unlisted",
            "a.aof.outdated.mine",
            "b.aof.3.incr.aof.cut-at-150",
        ] {
            assert!(!is_copy(name), "{name}");
        }
    }
}
