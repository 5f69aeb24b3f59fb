//! The operating system's disk.

use std::ffi::OsString;
use std::fs::{self, DirBuilder, OpenOptions, Permissions, TryLockError};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use ochre_os::platform;

use crate::device::{Access, Disk, Handle, Metadata, Space};
use crate::mode::Mode;

pub(crate) struct SystemDisk;

impl Disk for SystemDisk {
    fn open(&self, path: &Path, access: Access) -> io::Result<Box<dyn Handle>> {
        let mut options = OpenOptions::new();
        match access {
            Access::Read => options.read(true),
            Access::Overwrite => options.write(true),
            Access::Append(mode) => options.append(true).create(true).mode(mode.of_file()),
            Access::Create(mode) => {
                // NFS gives a shared lock only to a reader.
                options.read(true).write(true).create_new(true).mode(mode.of_file())
            }
        };
        let file = options.open(path)?;
        // The umask may have removed bits. Some volumes refuse chmod, so it is called only then.
        if let Access::Create(mode) = access
            && mode.is_exact()
            && describe(&file.metadata()?).mode != mode.of_file()
        {
            file.set_permissions(Permissions::from_mode(mode.of_file()))?;
        }

        let file = SystemFile { file, is_locked: AtomicBool::new(false) };
        if let Access::Create(_) = access {
            // On a file system without locks, no file is taken for a leftover either.
            drop(file.try_lock());
        }
        Ok(Box::new(file))
    }

    fn metadata(&self, path: &Path) -> io::Result<Metadata> {
        Ok(describe(&fs::metadata(path)?))
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<OsString>> {
        fs::read_dir(directory)?.map(|entry| Ok(entry?.file_name())).collect()
    }

    fn create_directory(&self, path: &Path, mode: Mode) -> io::Result<()> {
        DirBuilder::new().mode(mode.of_directory()).create(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::hard_link(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn remove_directory(&self, path: &Path) -> io::Result<()> {
        fs::remove_dir_all(path)
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        let Err(error) = fs::File::open(path)?.sync_all() else { return Ok(()) };
        match error.kind() {
            // Some network volumes store each change of a name at once, and refuse the call.
            ErrorKind::InvalidInput | ErrorKind::Unsupported => Ok(()),
            _ => Err(error),
        }
    }

    fn space(&self, path: &Path) -> io::Result<Space> {
        let found = rustix::fs::statvfs(path)?;
        Ok(Space {
            free: found.f_bavail.saturating_mul(found.f_frsize),
            total: found.f_blocks.saturating_mul(found.f_frsize),
        })
    }
}

fn describe(found: &fs::Metadata) -> Metadata {
    Metadata {
        bytes: found.len(),
        inode: found.ino(),
        mode: found.mode() & 0o7777,
        modified_ns: found.mtime().saturating_mul(1_000_000_000).saturating_add(found.mtime_nsec()),
        is_directory: found.is_dir(),
    }
}

#[derive(Debug)]
struct SystemFile {
    file: fs::File,
    is_locked: AtomicBool,
}

impl Handle for SystemFile {
    fn read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        (&self.file).read(buffer)
    }

    fn write(&self, bytes: &[u8]) -> io::Result<()> {
        (&self.file).write_all(bytes)
    }

    fn seek(&self, offset: u64) -> io::Result<()> {
        (&self.file).seek(SeekFrom::Start(offset)).map(drop)
    }

    fn truncate(&self, bytes: u64) -> io::Result<()> {
        self.file.set_len(bytes)
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn metadata(&self) -> io::Result<Metadata> {
        Ok(describe(&self.file.metadata()?))
    }

    fn try_lock(&self) -> io::Result<bool> {
        if ochre_os::simulation::is_on() {
            // The files of a killed simulated process stay open, and would stay locked.
            return Ok(true);
        }
        match self.file.try_lock() {
            Ok(()) => {
                self.is_locked.store(true, Ordering::Relaxed);
                Ok(true)
            }
            Err(TryLockError::WouldBlock) => Ok(false),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all_at(bytes, offset)
    }

    fn read_many(&self, reads: &mut [(u64, &mut [u8])]) -> Vec<io::Result<()>> {
        platform::read_many(&self.file, reads)
    }

    fn allocate(&self, bytes: u64) -> io::Result<()> {
        platform::allocate(&self.file, bytes)
    }

    fn bypass_cache(&self) -> io::Result<bool> {
        platform::bypass_cache(&self.file).map(|()| platform::reads_in_batches())
    }

    fn is_in_memory(&self) -> io::Result<bool> {
        platform::is_in_memory(&self.file)
    }

    fn share_lock(&self) {
        if self.is_locked.load(Ordering::Relaxed) {
            // SMB would keep the exclusive lock beside the shared one.
            drop(self.file.unlock());
            // Without a lock, another server's start may remove the file, and the rename then fails.
            drop(self.file.try_lock_shared());
        }
    }
}

impl Drop for SystemFile {
    fn drop(&mut self) {
        // A child process shares the descriptor until it calls exec, which would keep the lock.
        if *self.is_locked.get_mut() {
            // If this fails, the lock ends with the last descriptor.
            drop(self.file.unlock());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// procfs answers EINVAL, as some network volumes do.
    #[cfg_attr(not(target_os = "linux"), ignore = "it needs procfs")]
    #[test]
    fn a_directory_that_cannot_be_synced_is_no_error() {
        assert!(fs::File::open("/proc").unwrap().sync_all().is_err());
        SystemDisk.sync_directory(Path::new("/proc")).unwrap();
        assert!(SystemDisk.sync_directory(Path::new("/no/such")).is_err());
    }
}
