//! Finding files and changing them durably.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

pub(crate) use ochre_backup::sync_directory;

/// Whether a file may exist. Only "not found" is a no: after any other error, opening the file
/// reports it. Otherwise the server would start empty, and overwrite the file later.
pub(crate) fn may_exist(path: &Path) -> bool {
    path.try_exists().unwrap_or(true)
}

/// The file in `dir` that this process writes a snapshot to, before it renames it.
pub(crate) fn unfinished_snapshot(dir: &Path) -> PathBuf {
    dir.join(format!("temp-{}.rdb", std::process::id()))
}

/// Makes a file's name durable.
pub(crate) fn sync_name(path: &Path) -> io::Result<()> {
    let directory = path.parent().filter(|directory| !directory.as_os_str().is_empty());
    sync_directory(directory.unwrap_or(Path::new(".")))
}

/// Replaces a file atomically and durably. It keeps its permissions.
pub(crate) fn replace(path: &Path, text: &[u8]) -> io::Result<()> {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let temporary = path.with_file_name(format!("{name}-{}.tmp", std::process::id()));
    let write = || {
        let mut file = File::create(&temporary)?;
        file.write_all(text)?;
        if let Ok(meta) = fs::metadata(path) {
            file.set_permissions(meta.permissions())?;
        }
        file.sync_all()?;
        fs::rename(&temporary, path)?;
        sync_name(path)
    };
    // Only the first error matters.
    write().inspect_err(|_| drop(fs::remove_file(&temporary)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// procfs answers EINVAL, as some network volumes do.
    #[test]
    fn a_directory_that_cannot_be_synced_is_no_error() {
        assert!(File::open("/proc").unwrap().sync_all().is_err());
        sync_name(Path::new("/proc/self")).unwrap();
        assert!(sync_name(Path::new("/no/such/file")).is_err());
    }
}
