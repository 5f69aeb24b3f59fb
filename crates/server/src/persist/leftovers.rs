//! Removes the temporary files that killed servers have left in `dir`.
//!
//! Several servers may share that directory. So a file stays while the process in its name exists, or
//! while it is locked. Ochre locks a file that it writes, which also shows in other containers.
//!
//! Without an AOF, a complete snapshot that was not renamed may be the newest copy of the data. It
//! stays, and so does a file that the settings name.

use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;

use ochre_config::Settings;
use ochre_disk::{self as disk, File};
use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};

use super::aof::directory::Directory;
use crate::process::{log, reason};

/// The parts of a temporary name before and after its writer's process ID.
type Pattern = (&'static str, &'static str);

const SNAPSHOTS: [Pattern; 2] = [("temp-", ".rdb"), ("temp-backup-", ".rdb")];
const OTHERS: [Pattern; 5] = [
    ("temp-rewriteaof-bg-", ".aof"),
    ("temp-received-", ".rdb"),
    ("temp-sync-", ".rdb"),
    ("nodes.conf.", ".tmp"),
    ("sync.id.", ".tmp"),
];

/// Removes the leftovers, and logs each. Call it at the start.
pub(crate) fn remove(settings: &Settings) -> io::Result<()> {
    for name in disk::list(&settings.dir)? {
        let path = settings.dir.join(&name);
        match remove_if_left(settings, &name.to_string_lossy(), &path) {
            Ok(false) => {}
            Ok(true) => {
                log::notice(&format!(
                    "Removed {}, which a killed process has left",
                    path.display()
                ));
            }
            Err(error) => {
                log::warning(&format!("Failed to remove {}: {}", path.display(), reason(&error)));
            }
        }
    }
    Ok(())
}

fn remove_if_left(settings: &Settings, name: &str, path: &Path) -> io::Result<bool> {
    let is_orphan = |pattern| writer(name, pattern).is_some_and(has_ended);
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

    let has_aof =
        || settings.append_only && disk::metadata(&Directory::of(settings).manifest_path()).is_ok();
    if is_snapshot && !has_aof() && may_be_complete(&mut file)? {
        log::notice(&format!("Keeping {}, which may be a complete snapshot", path.display()));
        return Ok(false);
    }

    disk::remove(path)?;
    Ok(true)
}

fn writer(name: &str, (before, after): &Pattern) -> Option<u32> {
    name.strip_prefix(before)?.strip_suffix(after)?.parse().ok()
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
