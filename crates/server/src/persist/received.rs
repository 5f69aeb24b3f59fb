//! Files received over the network: a primary's RDB or a restored backup.
//!
//! A malicious primary could send unlimited data. The writer therefore keeps some disk space free
//! ([`Room::reserve`]) for the AOF and the server log. It checks free space up front if the size is
//! announced, and after every [`LOOK_EVERY`] bytes.
//!
//! The file is removed when its [`Received`] is dropped, unless [`Received::place`] has renamed it.
//! Its writer holds a lock on it. A process that is killed leaves the file without a lock, and the
//! next start removes it ([`remove_left`]).
//!
//! Failure: file system errors, or an error that states how much space must stay free.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use rustix::fs::fstatvfs;

use crate::process::log;

/// Bytes written between checks of the free space.
const LOOK_EVERY: u64 = 16 << 20;
/// 1/`RESERVE_SHARE` of the file system is kept free.
const RESERVE_SHARE: u64 = 50;
/// Upper bound of the reserved space, in bytes.
const RESERVE_MAX: u64 = 1 << 30;
/// Name prefix of the temporary files in the working directory.
const PREFIX: &str = "temp-received-";

/// Total and free bytes of a file system.
#[derive(Debug, Clone, Copy)]
struct Room {
    free: u64,
    total: u64,
}

impl Room {
    fn of(file: &File) -> io::Result<Self> {
        let found = fstatvfs(file)?;
        let bytes = |blocks: u64| blocks.saturating_mul(found.f_frsize);
        Ok(Self { free: bytes(found.f_bavail), total: bytes(found.f_blocks) })
    }

    /// Bytes to keep free: 2% of the file system, at most 1 GB.
    fn reserve(self) -> u64 {
        (self.total / RESERVE_SHARE).min(RESERVE_MAX)
    }
}

/// A temporary file being received. Guards free disk space and is removed on drop.
#[derive(Debug)]
pub(crate) struct Received {
    file: File,
    path: PathBuf,
    /// Bytes that may be written before the next check.
    unchecked: u64,
    is_placed: bool,
    room: fn(&File) -> io::Result<Room>,
}

impl Received {
    /// Creates the file. `bytes` is the announced size, if any.
    pub(crate) fn create(folder: &Path, bytes: Option<u64>) -> io::Result<Self> {
        Self::create_in(folder, bytes, Room::of)
    }

    fn create_in(
        folder: &Path,
        bytes: Option<u64>,
        room: fn(&File) -> io::Result<Room>,
    ) -> io::Result<Self> {
        let path = folder.join(format!("{PREFIX}{}.rdb", std::process::id()));
        let file = File::create(&path)?;
        // If the file system lacks locks, a killed process's file may be left behind.
        drop(file.try_lock());
        let mut received = Self { file, path, unchecked: 0, is_placed: false, room };
        received.look(bytes.unwrap_or(0))?;
        Ok(received)
    }

    /// Fails if writing `bytes` more would leave too little free space.
    fn look(&mut self, bytes: u64) -> io::Result<()> {
        let room = (self.room)(&self.file)?;
        if room.free < room.reserve().saturating_add(bytes) {
            let mb = |bytes: u64| bytes >> 20;
            return Err(io::Error::other(format!(
                "{} does not fit on the disk: {} MB are free, and {} MB of them have to stay free",
                match bytes {
                    0 => "the rest of the file".to_owned(),
                    _ => format!("a file of {} MB", mb(bytes)),
                },
                mb(room.free),
                mb(room.reserve()),
            )));
        }
        self.unchecked = LOOK_EVERY;
        Ok(())
    }

    /// The temporary path.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Makes the content durable.
    pub(crate) fn sync(&self) -> io::Result<()> {
        self.file.sync_all()
    }

    /// Renames the file to its final path and keeps it.
    pub(crate) fn place(mut self, to: &Path) -> io::Result<()> {
        std::fs::rename(&self.path, to)?;
        self.is_placed = true;
        Ok(())
    }
}

impl Write for Received {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unchecked == 0 {
            self.look(0)?;
        }
        let count = self.file.write(bytes)?;
        self.unchecked = self.unchecked.saturating_sub(count as u64);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Drop for Received {
    fn drop(&mut self) {
        if !self.is_placed {
            // The next start removes a file that cannot be removed now.
            drop(std::fs::remove_file(&self.path));
        }
    }
}

/// Removes partial files left by killed processes. Called at startup.
pub(crate) fn remove_left(folder: &Path) -> io::Result<()> {
    for entry in std::fs::read_dir(folder)? {
        let entry = entry?;
        if !entry.file_name().as_encoded_bytes().starts_with(PREFIX.as_bytes()) {
            continue;
        }
        // Another server that uses this directory may be writing it.
        let path = entry.path();
        if File::open(&path)?.try_lock().is_ok() {
            std::fs::remove_file(&path)?;
            log::notice(&format!(
                "Removed {}, left over from an incomplete transfer",
                path.display()
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::scratch_folder;

    #[test]
    fn some_of_the_disk_stays_free() {
        /// Simulates a file system whose free space shrinks with each write. Its 2% reserve is 20
        /// MB.
        fn room(file: &File) -> io::Result<Room> {
            let written = file.metadata()?.len();
            Ok(Room { free: (120 << 20) - written, total: 1000 << 20 })
        }
        let folder = scratch_folder("received");
        let refused = Received::create_in(&folder, Some(101 << 20), room).unwrap_err();
        assert_eq!(
            refused.to_string(),
            "a file of 101 MB does not fit on the disk: 120 MB are free, and 20 MB of them have to \
             stay free"
        );
        assert!(Received::create_in(&folder, Some(u64::MAX), room).is_err());
        let mut endless = Received::create_in(&folder, None, room).unwrap();
        let block = vec![0; 1 << 20];
        let written = (0..200).take_while(|_| endless.write_all(&block).is_ok()).count();
        assert!((100..=120).contains(&written), "{written} MB");
        drop(endless);
        assert_eq!(std::fs::read_dir(&folder).unwrap().count(), 0);
        drop(std::fs::remove_dir_all(folder));
    }

    #[test]
    fn only_files_without_a_writer_are_removed_at_the_start() {
        let folder = scratch_folder("left");
        let left = folder.join("temp-received-1.rdb");
        std::fs::write(&left, "x").unwrap();
        let mut written = Received::create(&folder, None).unwrap();
        written.write_all(b"snapshot").unwrap();
        remove_left(&folder).unwrap();
        assert!(!left.exists() && written.path().exists());
        let name = folder.join("dump.rdb");
        written.place(&name).unwrap();
        assert_eq!(std::fs::read(&name).unwrap(), b"snapshot");
        assert_eq!(std::fs::read_dir(&folder).unwrap().count(), 1);
        drop(std::fs::remove_dir_all(folder));
    }
}
