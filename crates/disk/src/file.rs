//! An open file.
//!
//! **A failed sync is final.** Linux reports the failure once, to one caller, and marks the pages
//! as clean. So the syncs of a [`File`] run one at a time, and all fail after the first has failed.

use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::path::Path;

use ochre_os::sync::Mutex;

use crate::device::{Access, Handle, Metadata, disk};
use crate::mode::Mode;
use crate::names::{parent, sync_directory};

/// An open file on the disk of this process.
#[derive(Debug)]
pub struct File {
    handle: Box<dyn Handle>,
    /// The offset of the next read.
    position: u64,
    /// The text of the first failed sync. The lock is held during a sync.
    sync_failure: Mutex<Option<String>>,
}

impl File {
    pub(crate) fn with(path: &Path, access: Access) -> io::Result<Self> {
        Ok(Self::of(disk().open(path, access)?))
    }

    pub(crate) fn of(handle: Box<dyn Handle>) -> Self {
        Self { handle, position: 0, sync_failure: Mutex::new(None) }
    }

    /// Opens a file for reading.
    pub fn open(path: &Path) -> io::Result<Self> {
        Self::with(path, Access::Read)
    }

    /// Whether a process has locked the file at `path`.
    pub fn is_locked(path: &Path) -> io::Result<bool> {
        // NFS gives an exclusive lock only to a writer.
        let as_writer = |_| Self::with(path, Access::Overwrite)?.try_lock();
        Ok(!Self::open(path)?.try_lock().or_else(as_writer)?)
    }

    /// Creates a file for writing. Fails if the name is in use. The name is not durable.
    pub fn create_new(path: &Path) -> io::Result<Self> {
        Self::with(path, Access::Create(Mode::UMASK))
    }

    /// Opens a file for appending, and creates it if it is missing. Its name is then durable.
    pub fn create_log(path: &Path, mode: Mode) -> io::Result<Self> {
        let file = Self::with(path, Access::Append(mode))?;
        sync_directory(parent(path))?;
        Ok(file)
    }

    /// Opens an existing file for appending and truncating.
    pub fn open_log(path: &Path) -> io::Result<Self> {
        // Opening for appending would create a missing file.
        disk().metadata(path)?;
        Self::with(path, Access::Append(Mode::UMASK))
    }

    /// Opens a file that exists only to be locked, and creates it if it is missing.
    pub fn open_lock(path: &Path) -> io::Result<Self> {
        Self::with(path, Access::Append(Mode::UMASK))
    }

    /// Makes a file of an earlier process durable. The bytes from `doubtful_from` on are written
    /// again in place, because a failed sync of that process may have left them only in the cache.
    pub fn adopt(path: &Path, doubtful_from: u64) -> io::Result<()> {
        const BUFFER: usize = 1 << 20;
        let mut file = Self::open(path)?;
        if doubtful_from < file.metadata()?.bytes {
            file.seek(SeekFrom::Start(doubtful_from))?;
            let mut cached = io::BufReader::with_capacity(BUFFER, file);
            file = Self::with(path, Access::Overwrite)?;
            file.seek(SeekFrom::Start(doubtful_from))?;
            io::copy(&mut cached, &mut &file)?;
        }
        file.sync()
    }

    /// Makes all bytes that were written so far durable.
    ///
    /// # Errors
    /// This sync or an earlier one has failed. The data must be written again to be safe.
    #[track_caller]
    pub fn sync(&self) -> io::Result<()> {
        let mut failure = self.sync_failure.lock();
        if let Some(text) = &*failure {
            return Err(io::Error::other(text.clone()));
        }
        let result = Handle::sync(&*self.handle);
        if let Err(error) = &result {
            *failure = Some(error.to_string());
        }
        result
    }

    /// Sends the bytes so far to the disk, only to keep a later [`File::sync`] short.
    pub fn write_back(&self) -> io::Result<()> {
        Self::sync(self)
    }

    /// Shortens the file to `bytes`.
    pub fn truncate(&self, bytes: u64) -> io::Result<()> {
        self.handle.truncate(bytes)
    }

    /// Describes the file.
    pub fn metadata(&self) -> io::Result<Metadata> {
        self.handle.metadata()
    }

    /// Locks the file while it is open. Returns false if another open file has the lock.
    pub fn try_lock(&self) -> io::Result<bool> {
        self.handle.try_lock()
    }

    pub(crate) fn handle(&self) -> &dyn Handle {
        &*self.handle
    }

    pub(crate) fn share_lock(&self) {
        self.handle.share_lock();
    }
}

impl Read for File {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.handle.read(buffer)?;
        self.position += count as u64;
        Ok(count)
    }
}

impl Seek for File {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let offset = match to {
            SeekFrom::Start(offset) => Some(offset),
            SeekFrom::Current(delta) => self.position.checked_add_signed(delta),
            SeekFrom::End(delta) => self.metadata()?.bytes.checked_add_signed(delta),
        };
        let offset = offset.ok_or(ErrorKind::InvalidInput)?;
        self.handle.seek(offset)?;
        self.position = offset;
        Ok(offset)
    }
}

impl Write for &File {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.handle.write(bytes)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads a whole file.
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    io::copy(&mut File::open(path)?, &mut bytes)?;
    Ok(bytes)
}

/// Reads a whole file, which must be UTF-8.
pub fn read_text(path: &Path) -> io::Result<String> {
    String::from_utf8(read(path)?).map_err(|error| io::Error::new(ErrorKind::InvalidData, error))
}
