//! Removes the temporary files that killed servers have left: snapshots in `dir`, and new versions
//! of small files beside those files.
//!
//! **A file is removed only with a proof that it is Ochre's, and that no server uses it**, because
//! operators and other servers may share the directory. The first proof is the mark in its name
//! ([`Marked`]). The second is that it has no lock, which also shows in other containers.
//!
//! A complete snapshot that was not renamed may be the best copy of the data. It stays until a
//! current AOF has loaded. A file that the settings name always stays.

use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use ochre_config::Settings;
use ochre_disk::{self as disk, File, Marked};

use super::aof::directory::{self, Directory};
use super::{cold, identity, spool};
use crate::process::{log, reason, temporary};

/// The names of snapshots that may be the best copy of the data, without their marks.
const SNAPSHOTS: [&str; 2] = ["temp.rdb", "temp-backup.rdb"];
/// The names of the other temporary data files, without their marks.
const OTHERS: [&str; 6] = [
    "temp-rewriteaof.aof",
    "temp-rewriteaof.rdb",
    "temp-received.rdb",
    "temp-sync.rdb",
    cold::NAME,
    spool::NAME,
];

/// Removes the leftovers of the data files. Call it before the load. Returns the complete snapshots
/// that the AOF will make needless.
pub(crate) fn remove(settings: &Settings) -> Vec<PathBuf> {
    let mut complete = Vec::new();
    remove_where(&settings.dir, |name, path| is_left_snapshot(settings, name, path, &mut complete));

    if settings.cold_dir != settings.dir {
        remove_marked(&settings.cold_dir, cold::NAME);
        remove_marked(&settings.cold_dir, spool::NAME);
    }
    remove_beside(&settings.dir.join(identity::NAME));
    remove_beside(&settings.cluster.config_file);
    remove_beside(&Directory::of(settings).manifest_path());
    complete
}

/// Removes the leftovers of [`disk::replace`] for one file. Call it at the start.
pub(crate) fn remove_beside(target: &Path) {
    let (Some(dir), Some(name)) = (target.parent(), target.file_name()) else { return };
    let dir = if dir.as_os_str().is_empty() { Path::new(".") } else { dir };
    remove_marked(dir, &format!("{}.tmp", name.display()));
}

/// Removes the unused files whose names are `plain` with a mark.
fn remove_marked(dir: &Path, plain: &str) {
    remove_where(dir, |name, path| {
        Ok(Marked::parse(name).is_some_and(|it| it.plain == plain) && !File::is_locked(path)?)
    });
}

/// Removes the files that `is_left` picks by name and path. Logs each, and each failure.
fn remove_where(dir: &Path, mut is_left: impl FnMut(&str, &Path) -> io::Result<bool>) {
    let names = match disk::list(dir) {
        Ok(names) => names,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return,
        Err(error) => {
            let dir = dir.display();
            let why = reason(&error);
            return log::notice(&format!("Cannot look for old temporary files in {dir}: {why}"));
        }
    };

    for name in names {
        let path = dir.join(&name);
        match is_left(&name.to_string_lossy(), &path) {
            Ok(false) => {}
            Ok(true) => remove_file(&path),
            Err(error) => {
                log::warning(&format!("Cannot read {}: {}", path.display(), reason(&error)));
            }
        }
    }
}

/// Removes one leftover, and logs the result.
pub(crate) fn remove_file(path: &Path) {
    let shown = path.display();
    match disk::remove(path) {
        Ok(()) => log::notice(&format!("Removed {shown}, which a killed process has left")),
        Err(error) => log::warning(&format!("Failed to remove {shown}: {}", reason(&error))),
    }
}

fn is_left_snapshot(
    settings: &Settings,
    name: &str,
    path: &Path,
    complete: &mut Vec<PathBuf>,
) -> io::Result<bool> {
    if is_in_settings(settings, name) {
        return Ok(false);
    }

    let Some(Marked { plain, .. }) = Marked::parse(name) else {
        return temporary::is_note(name, path);
    };
    let is_snapshot = SNAPSHOTS.contains(&&*plain);
    if !is_snapshot && !OTHERS.contains(&&*plain) {
        return Ok(false);
    }

    if File::is_locked(path)? {
        return Ok(false);
    }

    if !is_snapshot || !may_be_complete(&mut File::open(path)?)? {
        return Ok(true);
    }

    if settings.append_only && directory::is_current(settings)? {
        complete.push(path.to_owned());
    } else {
        log::notice(&format!("Keeping {}, which may be a complete snapshot", path.display()));
    }
    Ok(false)
}

fn is_in_settings(settings: &Settings, name: &str) -> bool {
    settings.dbfilename.ends_with(name) || settings.backup.restore_url.ends_with(name)
}

/// Whether a file is a leftover that a start keeps, because it may be the best copy of the data.
pub(super) fn is_complete_snapshot(
    settings: &Settings,
    name: &str,
    path: &Path,
) -> io::Result<bool> {
    let is_snapshot = Marked::parse(name).is_some_and(|it| SNAPSHOTS.contains(&&*it.plain));
    Ok(is_snapshot
        && !is_in_settings(settings, name)
        && !File::is_locked(path)?
        && may_be_complete(&mut File::open(path)?)?)
}

/// An RDB file ends with the byte 0xff, and a checksum of eight bytes.
fn may_be_complete(file: &mut File) -> io::Result<bool> {
    let Some(at) = file.metadata()?.bytes.checked_sub(9) else { return Ok(false) };
    let mut byte = [0];

    file.seek(SeekFrom::Start(at))?;
    file.read_exact(&mut byte)?;
    Ok(byte == [0xff])
}
