//! TLS options, independent of the configuration syntax.
//!
//! Relative paths are resolved from the working directory. A [`Stamp`] detects file changes by size
//! and modification time.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

pub use ochre_base::tls::{Options, SessionLimits, Verify};

/// A file's modification time and size; `None` if its metadata is unreadable.
type FileStamp = Option<(SystemTime, u64)>;

/// Sizes and modification times of the files in [`Options`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Stamp(Vec<(PathBuf, FileStamp)>);

impl Stamp {
    /// Reads the metadata of all configured files, including those in the CA directory.
    pub fn of(options: &Options) -> Self {
        let files = [
            &options.cert_file,
            &options.key_file,
            &options.client_cert_file,
            &options.client_key_file,
            &options.ca_file,
        ];
        let mut paths: Vec<PathBuf> = files.into_iter().flatten().cloned().collect();
        if let Some(dir) = &options.ca_dir {
            paths.extend(files_of(dir).unwrap_or_default());
        }
        Stamp(paths.into_iter().map(|path| (path.clone(), stamp_of(&path))).collect())
    }
}

fn stamp_of(path: &Path) -> FileStamp {
    let meta = fs::metadata(path).ok()?;
    Some((meta.modified().ok()?, meta.len()))
}

/// Lists a directory's regular files, following symbolic links, sorted by name.
pub(super) fn files_of(dir: &Path) -> std::io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_file() {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stamp_changes_with_its_files() {
        let dir = std::env::temp_dir().join(format!("ochre-stamp-{}", std::process::id()));
        fs::create_dir_all(&dir).unwrap();
        let cert = dir.join("cert");
        fs::write(&cert, b"one").unwrap();
        let options = Options {
            cert_file: Some(cert.clone()),
            key_file: Some(dir.join("missing")),
            ca_dir: Some(dir.clone()),
            ..Options::default()
        };
        let first = Stamp::of(&options);
        assert_eq!(first, Stamp::of(&options));
        fs::write(&cert, b"longer").unwrap();
        let second = Stamp::of(&options);
        assert_ne!(first, second);
        fs::write(dir.join("another"), b"").unwrap();
        assert_ne!(second, Stamp::of(&options));
        fs::remove_dir_all(dir).unwrap();
    }
}
