//! Removes the temporary files that killed servers have left: snapshots in `dir`, and new versions
//! of small files beside those files.
//!
//! Several servers may share a directory. So a file stays while the process in its name exists, or
//! while it is locked. Ochre locks a file that it writes, which also shows in other containers.
//!
//! A complete snapshot that was not renamed may be the best copy of the data. It stays until a
//! current AOF has loaded. A file that the settings name always stays.

use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use ochre_config::Settings;
use ochre_disk::{self as disk, File};
use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};

use super::aof::directory::{self, Directory};
use super::identity;
use crate::process::{log, reason};

/// The parts of a temporary name before and after its writer's process ID.
type Pattern<'a> = (&'a str, &'a str);

const SNAPSHOTS: [Pattern<'_>; 2] = [("temp-", ".rdb"), ("temp-backup-", ".rdb")];
const OTHERS: [Pattern<'_>; 3] =
    [("temp-rewriteaof-bg-", ".aof"), ("temp-received-", ".rdb"), ("temp-sync-", ".rdb")];

/// Removes the leftovers of the data files. Call it before the load. Returns the complete snapshots
/// that the AOF will make needless.
pub(crate) fn remove(settings: &Settings) -> Vec<PathBuf> {
    let mut complete = Vec::new();
    remove_where(&settings.dir, |name, path| is_left_snapshot(settings, name, path, &mut complete));

    remove_beside(&settings.dir.join(identity::NAME));
    remove_beside(&settings.cluster.config_file);
    remove_beside(&Directory::of(settings).manifest_path());
    complete
}

/// Removes the leftovers of [`disk::replace`] for one file. Call it at the start.
pub(crate) fn remove_beside(target: &Path) {
    let (Some(dir), Some(name)) = (target.parent(), target.file_name()) else { return };
    let dir = if dir.as_os_str().is_empty() { Path::new(".") } else { dir };
    let before = format!("{}.", name.display());

    remove_where(dir, |name, path| {
        Ok(is_orphan(name, &(&before, ".tmp")) && File::open(path)?.try_lock()?)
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
    let is_orphan = |pattern| is_orphan(name, pattern);
    let is_snapshot = SNAPSHOTS.iter().any(is_orphan);
    let is_named =
        settings.dbfilename.ends_with(name) || settings.backup.restore_url.ends_with(name);
    if is_named || !(is_snapshot || OTHERS.iter().any(is_orphan)) {
        return Ok(false);
    }

    let mut file = File::open(path)?;
    if !file.try_lock()? {
        return Ok(false);
    }

    if !is_snapshot || !may_be_complete(&mut file)? {
        return Ok(true);
    }

    if settings.append_only && directory::is_current(settings)? {
        complete.push(path.to_owned());
    } else {
        log::notice(&format!("Keeping {}, which may be a complete snapshot", path.display()));
    }
    Ok(false)
}

/// Whether a name has this pattern, and its writer has ended.
fn is_orphan(name: &str, (before, after): &Pattern<'_>) -> bool {
    let id = name.strip_prefix(before).and_then(|rest| rest.strip_suffix(after));
    // A date has eight digits, and a process ID at most seven.
    id.filter(|id| id.len() <= 7).and_then(|id| id.parse().ok()).is_some_and(has_ended)
}

/// In a container, each start has the ID of the one before.
fn has_ended(id: u32) -> bool {
    let pid = i32::try_from(id).ok().and_then(Pid::from_raw);
    id == ochre_os::process::id()
        || pid.is_some_and(|pid| test_kill_process(pid) == Err(Errno::SRCH))
}

/// An RDB file ends with the byte 0xff, and a checksum of eight bytes.
fn may_be_complete(file: &mut File) -> io::Result<bool> {
    let Some(at) = file.metadata()?.bytes.checked_sub(9) else { return Ok(false) };
    let mut byte = [0];

    file.seek(SeekFrom::Start(at))?;
    file.read_exact(&mut byte)?;
    Ok(byte == [0xff])
}
