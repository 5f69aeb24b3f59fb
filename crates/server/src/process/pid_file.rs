//! The PID file.

#![expect(clippy::disallowed_methods, reason = "the PID file ends with the process")]

use std::fs;
use std::path::{Path, PathBuf};

/// PID file of a daemonized server without a `pidfile` directive.
pub(crate) const DEFAULT_PID_FILE: &str = "/var/run/ochre.pid";

/// The PID file of the running process.
#[derive(Debug)]
pub(crate) struct PidFile {
    /// The PID file's path. Absolute, because `dir` may change.
    path: PathBuf,
}

impl PidFile {
    /// Writes the PID. A failure is logged and does not prevent startup.
    pub(crate) fn write(path: &Path) -> Option<Self> {
        let written = std::path::absolute(path).and_then(|path| {
            fs::write(&path, format!("{}\n", ochre_os::process::id()))?;
            Ok(path)
        });
        match written {
            Ok(path) => Some(Self { path }),
            Err(error) => {
                let reason = crate::process::reason(&error);
                crate::process::log::notice(&format!("Failed to write PID file: {reason}"));
                None
            }
        }
    }

    /// Removes the file, unless another process has written its PID there.
    pub(crate) fn remove(self) {
        let number = format!("{}\n", ochre_os::process::id());
        if fs::read_to_string(&self.path).is_ok_and(|text| text == number) {
            crate::process::log::notice("Removing the pid file.");
            // The file may already be gone, which is fine.
            drop(fs::remove_file(self.path));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::scratch_dir;

    #[test]
    fn the_pid_file_holds_the_pid_until_it_is_removed() {
        let dir = scratch_dir("pid");
        let path = dir.join("ochre.pid");
        let file = PidFile::write(&path).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), format!("{}\n", std::process::id()));
        file.remove();
        assert!(!path.exists());
        let file = PidFile::write(&path).unwrap();
        fs::write(&path, "1\n").unwrap();
        file.remove();
        assert!(path.exists(), "the file is another process'");
        assert!(PidFile::write(&dir.join("no/such/directory")).is_none());
        drop(fs::remove_dir_all(dir));
    }
}
