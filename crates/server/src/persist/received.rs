//! Files received over the network: a primary's RDB or a restored backup.
//!
//! A malicious primary could send unlimited data. The writer therefore keeps some disk space free
//! ([`reserve`]) for the AOF and the server log. It checks free space up front if the size is
//! announced, and after every [`POLL_EVERY`] bytes.
//!
//! The file is removed unless it is finished and committed.
//!
//! Failure: file system errors, or an error that states how much space must stay free.

use std::io::{self, Write};
use std::path::Path;

use ochre_disk::{self as disk, Mode, Replacement, Space, Temporary};

/// Bytes written between checks of the free space.
const POLL_EVERY: u64 = 16 << 20;
/// 1/`RESERVE_SHARE` of the file system is kept free.
const RESERVE_SHARE: u64 = 50;
/// Upper bound of the reserved space, in bytes.
const RESERVE_MAX: u64 = 1 << 30;

/// Bytes to keep free: 2% of the file system, at most 1 GB.
fn reserve(space: Space) -> u64 {
    (space.total / RESERVE_SHARE).min(RESERVE_MAX)
}

/// A temporary file being received. Guards free disk space and is removed on drop.
#[derive(Debug)]
pub(crate) struct Received {
    temporary: Temporary,
    /// Bytes that may be written before the next check.
    unchecked: u64,
    room: fn(&Path) -> io::Result<Space>,
}

impl Received {
    /// Creates the file. `bytes` is the announced size, if any.
    pub(crate) fn create(dir: &Path, mode: Mode, bytes: Option<u64>) -> io::Result<Self> {
        Self::create_in(dir, mode, bytes, disk::space)
    }

    fn create_in(
        dir: &Path,
        mode: Mode,
        bytes: Option<u64>,
        room: fn(&Path) -> io::Result<Space>,
    ) -> io::Result<Self> {
        let path = dir.join("temp-received.rdb");
        let temporary = Temporary::create(&path, mode)?;
        let mut received = Self { temporary, unchecked: 0, room };
        received.check_free_space(bytes.unwrap_or(0))?;
        Ok(received)
    }

    /// Fails if writing `bytes` more would leave too little free space.
    fn check_free_space(&mut self, bytes: u64) -> io::Result<()> {
        let room = (self.room)(self.temporary.path())?;
        if room.free < reserve(room).saturating_add(bytes) {
            let mb = |bytes: u64| bytes >> 20;
            return Err(io::Error::other(format!(
                "{} does not fit on the disk: {} MB are free, and {} MB of them have to stay free",
                match bytes {
                    0 => "the rest of the file".to_owned(),
                    _ => format!("a file of {} MB", mb(bytes)),
                },
                mb(room.free),
                mb(reserve(room)),
            )));
        }
        self.unchecked = POLL_EVERY;
        Ok(())
    }

    /// Ends the transfer, and makes the content durable.
    pub(crate) fn finish(self) -> io::Result<Replacement> {
        self.temporary.finish()
    }
}

impl Write for Received {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unchecked == 0 {
            self.check_free_space(0)?;
        }
        let count = self.temporary.file().write(bytes)?;
        self.unchecked = self.unchecked.saturating_sub(count as u64);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::scratch_dir;

    #[test]
    fn a_file_that_would_fill_the_disk_is_refused() {
        /// Simulates a file system whose free space shrinks with each write. Its 2% reserve is 20
        /// MB.
        fn room(file: &Path) -> io::Result<Space> {
            let written = file.metadata()?.len();
            Ok(Space { free: (120 << 20) - written, total: 1000 << 20 })
        }
        let dir = scratch_dir("received");
        let refused = Received::create_in(&dir, Mode::UMASK, Some(101 << 20), room).unwrap_err();
        assert_eq!(
            refused.to_string(),
            "a file of 101 MB does not fit on the disk: 120 MB are free, and 20 MB of them have to \
             stay free"
        );
        assert!(Received::create_in(&dir, Mode::UMASK, Some(u64::MAX), room).is_err());
        let mut endless = Received::create_in(&dir, Mode::UMASK, None, room).unwrap();
        let block = vec![0; 1 << 20];
        let written = (0..200).take_while(|_| endless.write_all(&block).is_ok()).count();
        assert!((100..=120).contains(&written), "{written} MB");
        drop(endless);
        assert_eq!(std::fs::read_dir(&dir).unwrap().count(), 0);
        drop(std::fs::remove_dir_all(dir));
    }
}
