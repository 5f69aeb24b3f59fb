//! nodes.conf on disk, and the lock against a second server that uses it.
//!
//! Each version is durable before the node acts on it: the start deletes the keys of slots that the
//! file does not give to this node. The lock is on a separate file (`nodes.conf.lock`), because a
//! rename would drop a lock on nodes.conf.

use std::io;
use std::path::{Path, PathBuf};

use anyhow::{anyhow, bail};
use ochre_disk::{self as disk, File};

use crate::process::reason;

/// The nodes.conf file, locked for this process.
#[derive(Debug)]
pub(super) struct NodesFile {
    path: PathBuf,
    /// The lock file, which stays locked while it is open.
    _lock: File,
}

impl NodesFile {
    /// Locks the file and returns its contents, or `None` if it does not exist yet.
    pub(super) fn open(path: &Path) -> anyhow::Result<(Self, Option<String>)> {
        let path = &ochre_os::process::locate(path);
        let shown = path.display();
        let failed = |error: io::Error| anyhow!("Can't open {shown}: {}", reason(&error));
        // This also makes the name of nodes.conf durable, if a killed process has just replaced it.
        let lock = File::create_log(&path.with_added_extension("lock"), disk::Mode::UMASK)
            .map_err(failed)?;
        if !lock.try_lock().map_err(failed)? {
            bail!(
                "Sorry, the cluster configuration file {shown} is already used by a different node. \
                 Please make sure that different nodes use different cluster configuration files."
            );
        }
        let text = match disk::read_text(path) {
            Ok(text) => Some(text),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(failed(error)),
        };
        Ok((Self { path: path.to_owned(), _lock: lock }, text))
    }

    /// Replaces the contents, durably.
    pub(super) fn write(&self, text: &str) -> io::Result<()> {
        disk::replace(&self.path, text.as_bytes())
    }
}
