//! The directory of an embedded server: its socket, and its files unless `dir` names another
//! directory.
//!
//! The directory is created under the system's temporary directory. Only its owner can enter it,
//! and thus connect. It is removed with the server. A killed process, or a server held in a
//! `static`, leaves it behind, so each process first removes stale directories. A directory is in
//! use while its `lock` file is locked; the kernel releases that lock at process exit.

#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "this directory ends with the process"
)]

use std::fs::{DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Once;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Prefix of the directory names.
const PREFIX: &str = "ochre-embedded-";
/// Minimum age of a stale directory. A younger unlocked one may still be being set up.
const SETTLED: Duration = Duration::from_secs(60);

/// An embedded server's temporary directory, removed on drop.
#[derive(Debug)]
pub(crate) struct PrivateDir {
    path: PathBuf,
    /// The lock file, which marks the directory as in use while it is open.
    _lock: File,
}

impl PrivateDir {
    pub(crate) fn new() -> io::Result<Self> {
        static SWEPT: Once = Once::new();
        let parent = std::env::temp_dir();
        SWEPT.call_once(|| sweep(&parent));
        Self::within(&parent)
    }

    fn within(parent: &Path) -> io::Result<Self> {
        static COUNT: AtomicU64 = AtomicU64::new(0);
        loop {
            let count = COUNT.fetch_add(1, Ordering::Relaxed);
            let path = parent.join(format!("{PREFIX}{}-{count}", ochre_os::process::id()));
            match DirBuilder::new().mode(0o700).create(&path) {
                // Left by an earlier process with the same PID.
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => continue,
                other => other?,
            }
            let lock = File::create_new(path.join("lock"))?;
            lock.try_lock()?;
            return Ok(Self { path, _lock: lock });
        }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for PrivateDir {
    fn drop(&mut self) {
        // A later process tries again.
        drop(std::fs::remove_dir_all(&self.path));
    }
}

/// Removes the directories of dead processes, ignoring errors.
fn sweep(parent: &Path) {
    let user = rustix::process::geteuid().as_raw();
    for entry in std::fs::read_dir(parent).into_iter().flatten().flatten() {
        if !entry.file_name().to_str().is_some_and(is_own_name) {
            continue;
        }
        let Ok(meta) = entry.metadata() else { continue };
        let age = meta.modified().ok().and_then(|at| at.elapsed().ok());
        let is_settled = age.is_some_and(|age| age >= SETTLED);
        if meta.is_dir() && meta.uid() == user && is_settled && is_abandoned(&entry.path()) {
            drop(std::fs::remove_dir_all(entry.path()));
        }
    }
}

/// Whether a name is the prefix with a process ID and a count.
fn is_own_name(name: &str) -> bool {
    let numbers = name.strip_prefix(PREFIX).and_then(|rest| rest.split_once('-'));
    numbers.is_some_and(|(pid, count)| pid.parse::<u32>().is_ok() && count.parse::<u64>().is_ok())
}

/// Whether a directory has a lock file that no process holds.
fn is_abandoned(dir: &Path) -> bool {
    // Do not block if the path is a special file, such as a FIFO.
    let flags = rustix::fs::OFlags::NONBLOCK.bits().cast_signed();
    let lock = OpenOptions::new().read(true).custom_flags(flags).open(dir.join("lock"));
    lock.is_ok_and(|lock| lock.try_lock().is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::FileTimes;
    use std::time::SystemTime;

    fn make_old(dir: &Path) {
        let long_ago = SystemTime::UNIX_EPOCH + SETTLED;
        let times = FileTimes::new().set_modified(long_ago);
        File::open(dir).unwrap().set_times(times).unwrap();
    }

    #[test]
    fn dirs_of_dead_processes_are_removed() {
        let parent = crate::testing::scratch_dir("private");
        let live = PrivateDir::within(&parent).unwrap();
        let dead = parent.join(format!("{PREFIX}1-0"));
        let fresh = parent.join(format!("{PREFIX}1-1"));
        let foreign = parent.join(format!("{PREFIX}1-0.copy"));
        for dir in [&dead, &fresh, &foreign] {
            std::fs::create_dir(dir).unwrap();
            File::create(dir.join("lock")).unwrap();
        }
        for dir in [live.path(), &dead, &foreign] {
            make_old(dir);
        }
        sweep(&parent);
        assert!(!dead.exists());
        assert!(live.path().exists() && fresh.exists() && foreign.exists());
        let path = live.path().to_owned();
        drop(live);
        assert!(!path.exists());
        std::fs::remove_dir_all(parent).unwrap();
    }
}
