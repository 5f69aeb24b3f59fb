//! The file of the Unix socket. A start replaces only a socket on which nothing listens, and a
//! shutdown removes only the server's own socket.

#![expect(clippy::disallowed_methods, reason = "a socket is no stored file")]

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};

use rustix::io::Errno;

use crate::process::{log, reason};

/// Fails unless `path` is free, or is a socket that a killed server has left.
pub(super) fn check_replaceable(path: &Path) -> io::Result<()> {
    // If the path cannot be examined, `bind` reports the more useful error.
    let Ok(found) = fs::symlink_metadata(path) else { return Ok(()) };
    if !found.file_type().is_socket() {
        return Err(io::Error::other("the file exists, and is not a socket"));
    }

    // A datagram socket never waits for a listener, and gives it no connection.
    match UnixDatagram::unbound()?.connect(path) {
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => Ok(()),
        Err(error) if Errno::from_io_error(&error) != Some(Errno::PROTOTYPE) => Err(error),
        _ => Err(Errno::ADDRINUSE.into()),
    }
}

/// The file of a socket on which this server listens.
#[derive(Debug)]
pub(crate) struct SocketFile {
    path: PathBuf,
    inode: u64,
}

impl SocketFile {
    /// Identifies the socket that has just been bound; `None` if its file is gone already.
    pub(crate) fn at(path: &Path) -> Option<Self> {
        Some(Self { path: path.to_owned(), inode: fs::symlink_metadata(path).ok()?.ino() })
    }

    /// Removes the file, unless another process has taken over its path.
    pub(crate) fn remove(self) {
        if Self::at(&self.path).is_none_or(|now| now.inode != self.inode) {
            return;
        }

        log::notice("Removing the unix socket file.");
        if let Err(error) = fs::remove_file(&self.path) {
            log::warning(&format!("Failed to remove {}: {}", self.path.display(), reason(&error)));
        }
    }
}
