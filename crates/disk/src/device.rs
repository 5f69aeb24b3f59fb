//! The operations of a disk, with the meaning of the POSIX calls. Only the two syncs make anything
//! durable.

use std::ffi::OsString;
use std::fmt::Debug;
use std::io;
use std::path::Path;
use std::sync::OnceLock;

use ochre_os::process::Local;

use crate::mode::Mode;
use crate::system::SystemDisk;

/// A file system: the operations on paths and directories.
pub trait Disk: Send + Sync {
    /// Opens a file, positioned at its start.
    fn open(&self, path: &Path, access: Access) -> io::Result<Box<dyn Handle>>;
    /// Describes a file or directory. Follows symbolic links.
    fn metadata(&self, path: &Path) -> io::Result<Metadata>;
    /// The names in a directory, in any order.
    fn list(&self, directory: &Path) -> io::Result<Vec<OsString>>;
    /// Creates one directory, writable only by its owner.
    fn create_directory(&self, path: &Path, mode: Mode) -> io::Result<()>;
    /// Renames a file atomically. A file at `to` is replaced.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Gives a file a second name, which must be unused.
    fn link(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file's name.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Removes a directory with all that it contains.
    fn remove_directory(&self, path: &Path) -> io::Result<()>;
    /// Makes the names in a directory durable.
    #[track_caller]
    fn sync_directory(&self, path: &Path) -> io::Result<()>;
    /// The size of the file system that holds `path`.
    fn space(&self, path: &Path) -> io::Result<Space>;
}

/// An open file of a [`Disk`].
pub trait Handle: Debug + Send + Sync {
    /// Reads from the position and advances it. Returns 0 at the end of the file.
    fn read(&self, buffer: &mut [u8]) -> io::Result<usize>;
    /// Writes at the position and advances it. After an error, any prefix may have been written.
    fn write(&self, bytes: &[u8]) -> io::Result<()>;
    /// Sets the position, in bytes from the start.
    fn seek(&self, offset: u64) -> io::Result<()>;
    /// Shortens the file to `bytes`.
    fn truncate(&self, bytes: u64) -> io::Result<()>;
    /// Makes the content and the length durable. After an error the unsynced data may be lost,
    /// although it can still be read and a later call succeeds.
    #[track_caller]
    fn sync(&self) -> io::Result<()>;
    /// Describes the file.
    fn metadata(&self) -> io::Result<Metadata>;
    /// Locks the file until the handle is dropped. Returns false if another handle has the lock.
    fn try_lock(&self) -> io::Result<bool>;

    /// Turns this handle's lock, if it has one, into a shared lock. That admits readers, and still
    /// makes [`Handle::try_lock`] fail for others.
    fn share_lock(&self) {}

    /// Writes at `offset`, without a position. After an error, any prefix may have been written.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Fills each buffer from its offset, without a position.
    fn read_many(&self, reads: &mut [(u64, &mut [u8])]) -> Vec<io::Result<()>>;

    /// Reserves the blocks of the first `bytes`.
    fn allocate(&self, _bytes: u64) -> io::Result<()> {
        Ok(())
    }

    /// Makes reads and writes bypass the page cache, which a container counts. They must then be aligned to 4 KB.
    /// Returns whether [`Handle::read_many`] now runs its reads at the same time.
    fn bypass_cache(&self) -> io::Result<bool> {
        Ok(true)
    }

    /// Whether the file system is itself memory.
    fn is_in_memory(&self) -> io::Result<bool> {
        Ok(false)
    }
}

/// The purpose for which a file is opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Read an existing file.
    Read,
    /// Write anywhere in an existing file.
    Overwrite,
    /// Write at the end of a file, which is created if it is missing.
    Append(Mode),
    /// Write a file that must not exist yet.
    /// The new file is locked, so that no server takes it for the leftover of a killed process.
    Create(Mode),
}

/// The description of a file or directory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Metadata {
    /// The length of the content.
    pub bytes: u64,
    /// A number that all names of one file share.
    pub inode: u64,
    /// The permission bits.
    pub mode: u32,
    /// Time of the last write, in Unix nanoseconds.
    pub modified_ns: i64,
    /// The name belongs to a directory.
    pub is_directory: bool,
}

impl Metadata {
    /// Time of the last write, in Unix seconds.
    pub fn modified_s(&self) -> i64 {
        self.modified_ns / 1_000_000_000
    }
}

/// The size of a file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Space {
    /// Bytes that an unprivileged process may still use.
    pub free: u64,
    /// All bytes, used or not.
    pub total: u64,
}

static DISK: Local<OnceLock<Box<dyn Disk>>> = Local::new(OnceLock::new());

/// Replaces the operating system's disk for this process.
///
/// # Panics
/// The process has used a disk already.
pub(crate) fn install(disk: Box<dyn Disk>) {
    assert!(DISK.get().set(disk).is_ok(), "a disk is in use already");
}

/// The disk of this process.
pub(crate) fn disk() -> &'static dyn Disk {
    DISK.get().get_or_init(|| Box::new(SystemDisk)).as_ref()
}
