//! nodes.conf on disk, and the lock against a second server that uses it.
//!
//! The file is replaced by an atomic rename, so a process crash leaves either the old or the new
//! version. State promised to other nodes is also fsynced, along with the directory. Other changes
//! are not, because a slot migration would wait for the disk several times. An unsynced file may be
//! empty after a power loss, so the last synced version is kept as a fallback
//! (`nodes.conf.synced`). The lock is on a separate file (`nodes.conf.lock`), because a rename
//! would drop a lock on nodes.conf.

use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use crate::process::files;
use crate::process::reason;

/// The nodes.conf file, locked for this process.
#[derive(Debug)]
pub(super) struct NodesFile {
    path: PathBuf,
    /// The file at `path` is synced but not yet linked as the fallback.
    is_synced: bool,
    /// The lock file, which stays locked while it is open.
    lock: File,
}

impl Drop for NodesFile {
    fn drop(&mut self) {
        // A child process shares the descriptor until it calls exec, which would keep the lock.
        // If this fails, the lock ends with the last descriptor.
        drop(self.lock.unlock());
    }
}

/// Appends `suffix` to the file name.
fn beside(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(suffix);
    path.with_file_name(name)
}

impl NodesFile {
    /// Locks the file and returns its contents, or `None` if it does not exist yet.
    pub(super) fn open(path: &Path) -> Result<(Self, Option<String>), String> {
        let shown = path.display();
        let failed = |error: io::Error| format!("Can't open {shown}: {}", reason(&error));
        let lock = File::create(beside(path, ".lock")).map_err(failed)?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                return Err(format!(
                    "Sorry, the cluster configuration file {shown} is already used by a different node. \
                     Please make sure that different nodes use different cluster configuration files."
                ));
            }
            Err(TryLockError::Error(error)) => return Err(failed(error)),
        }
        let read = |path: &Path| match fs::read_to_string(path) {
            Ok(text) => Ok(Some(text)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(failed(error)),
        };
        let mut text = read(path)?;
        if text.as_ref().is_some_and(String::is_empty)
            && let Some(older) = read(&beside(path, ".synced"))?
        {
            text = Some(older);
        }
        Ok((Self { path: path.to_owned(), is_synced: true, lock }, text))
    }

    /// Replaces the contents, durably if `is_promise` is set.
    pub(super) fn write(&mut self, text: &str, is_promise: bool) -> io::Result<()> {
        let temporary = beside(&self.path, &format!(".tmp-{}", std::process::id()));
        if !is_promise && self.is_synced && self.path.exists() {
            let synced = beside(&self.path, ".synced");
            // The fallback is either missing or outdated.
            drop(fs::remove_file(&synced));
            if fs::hard_link(&self.path, &synced).is_err() {
                // The file system does not support hard links.
                return self.write(text, true);
            }
        }
        self.is_synced = is_promise;
        let write = || {
            let mut file = File::create(&temporary)?;
            file.write_all(text.as_bytes())?;
            if !is_promise {
                return fs::rename(&temporary, &self.path);
            }
            file.sync_all()?;
            fs::rename(&temporary, &self.path)?;
            files::sync_name(&self.path)
        };
        let result = write();
        if result.is_err() {
            // Only the first error matters; the temporary file may not even exist.
            drop(fs::remove_file(&temporary));
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_file_gives_way_to_the_last_that_was_synced() {
        let folder = std::env::temp_dir().join(format!("ochre-nodes-{}", std::process::id()));
        fs::create_dir_all(&folder).unwrap();
        let path = folder.join("nodes.conf");
        let (mut file, text) = NodesFile::open(&path).unwrap();
        assert_eq!(text, None);
        for (text, is_promise) in
            [("first", false), ("vote", true), ("slot 1", false), ("slot 2", false)]
        {
            file.write(text, is_promise).unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), text);
        }
        drop(file);
        assert_eq!(NodesFile::open(&path).unwrap().1.as_deref(), Some("slot 2"));
        fs::write(&path, "").unwrap();
        assert_eq!(NodesFile::open(&path).unwrap().1.as_deref(), Some("vote"));
        fs::remove_dir_all(&folder).unwrap();
    }
}
