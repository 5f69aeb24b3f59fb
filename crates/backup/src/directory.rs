//! Backups in a local directory (`file:///dir`), which the first backup creates.
//!
//! A backup is written to a temporary file, fsynced and renamed; then the directory is fsynced. A failure
//! removes the temporary file. One that a crash leaves is never listed, and the next backup removes it.
//!
//! **Stopping.** Shutdown is checked before each operation and each part. A system call that blocks
//! is not interrupted.

use std::ffi::OsString;
use std::io::{self, BufReader, ErrorKind, Read, Write};
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use ochre_disk::{self as disk, File, Marked, Metadata, Mode, Temporary};
use ochre_rdb::checksum::Crc64;

use crate::destination::{Error, Object, PART_BYTES, Sent, Stop, Store, UrlError, next_part};

/// Capacity of the read buffer.
const BUFFER: usize = 256 << 10;

/// Opens the directory at `location`, the part of a URL after `file:`. No file is touched yet.
pub(crate) fn open<'a>(location: &str, stop: Stop<'a>) -> Result<Box<dyn Store + 'a>, UrlError> {
    let path = path_of(location).ok_or(UrlError::NotAbsolute)?;
    Ok(Box::new(Directory { path, stop }))
}

/// Parses the part of a URL after `file:`; `None` for a relative path or another host.
fn path_of(location: &str) -> Option<PathBuf> {
    let path = match location.strip_prefix("//") {
        Some(rest) => rest.strip_prefix("localhost").unwrap_or(rest),
        None => location,
    };
    // A query or a fragment is no part of the path.
    let path = path.split(['?', '#']).next().filter(|path| path.starts_with('/'))?;
    // Collecting the components removes a trailing slash.
    Some(Path::new(&OsString::from_vec(percent_decoded(path))).components().collect())
}

/// Replaces each `%XX` with its byte.
fn percent_decoded(text: &str) -> Vec<u8> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16);
    let mut bytes = Vec::new();
    let mut rest = text.as_bytes();
    while let [first, tail @ ..] = rest {
        if let [b'%', high, low, tail @ ..] = rest
            && let Some(high) = digit(high)
            && let Some(low) = digit(low)
        {
            bytes.push((high * 16 + low) as u8);
            rest = tail;
        } else {
            bytes.push(*first);
            rest = tail;
        }
    }
    bytes
}

/// A local directory of backups.
struct Directory<'a> {
    path: PathBuf,
    stop: Stop<'a>,
}

impl Directory<'_> {
    /// Removes the unfinished backups that no process has locked.
    fn remove_leftovers(&self) -> io::Result<()> {
        for name in disk::list(&self.path)? {
            let path = self.path.join(&name);
            let marked = name.to_str().and_then(Marked::parse);
            let final_name = marked.as_ref().and_then(|name| name.plain.strip_suffix(".tmp"));
            if final_name.and_then(crate::name::time_of).is_some() && !File::is_locked(&path)? {
                disk::remove(&path)?;
            }
        }
        Ok(())
    }

    /// Runs one step of an operation on `path`, unless the server is shutting down.
    fn step<T>(
        &self,
        doing: &str,
        path: &Path,
        step: impl FnOnce() -> io::Result<T>,
    ) -> Result<T, Error> {
        if (self.stop)() {
            return Err(Error::Stopped);
        }
        step().map_err(|error| Error::Store {
            doing: format!("{doing} '{}'", path.display()),
            why: error.to_string(),
            missing: error.kind() == ErrorKind::NotFound,
        })
    }
}

impl Store for Directory<'_> {
    fn names(&self) -> Result<Vec<String>, Error> {
        self.step("listing", &self.path, || {
            let mut names = Vec::new();
            for name in disk::list(&self.path)? {
                // An unreadable backup is listed, so that a restore does not silently take an older one.
                if !disk::metadata(&self.path.join(&name)).is_ok_and(|found| found.is_directory) {
                    names.extend(name.into_string());
                }
            }
            Ok(names)
        })
    }

    fn send(&self, mut file: File, name: &str) -> Result<Sent, Error> {
        let path = &self.path.join(name);
        let copy = self.step("sending", path, || {
            disk::create_directory(&self.path)?;
            // A leftover that stays only takes space, and must not prevent the backup.
            drop(self.remove_leftovers());
            Temporary::beside(path, Mode::of(&file.metadata()?))
        })?;
        let mut bytes = 0;
        let mut sum = Crc64::default();
        loop {
            let part = next_part(&mut file, PART_BYTES, &mut sum)?;
            self.step("sending", path, || copy.file().write_all(&part))?;
            bytes += part.len() as u64;
            if (part.len() as u64) < PART_BYTES {
                break;
            }
            // A shutdown must never wait for the fsync of a whole backup.
            self.step("sending", path, || copy.file().write_back())?;
        }
        self.step("ending", path, || copy.finish()?.commit(path))?;
        Ok(Sent { bytes, sum: sum.sum() })
    }

    fn read(&self, name: Option<&str>) -> Result<Object<'_>, Error> {
        let path = name.map_or_else(|| self.path.clone(), |name| self.path.join(name));
        let (opened, file) = self.step("looking for", &path, || {
            if disk::metadata(&path)?.is_directory {
                return Err(io::Error::new(ErrorKind::NotFound, "it is a directory"));
            }
            let file = File::open(&path)?;
            Ok((file.metadata()?, file))
        })?;
        let bytes = opened.bytes;
        let reader = Reader { directory: self, path, file, opened };
        let mut object = Object::new(bytes, BufReader::with_capacity(BUFFER, reader));
        object.mode = Mode::of(&opened);
        Ok(object)
    }

    fn remove(&self, name: &str) -> Result<(), Error> {
        let path = self.path.join(name);
        self.step("removing", &path, || disk::remove(&path))
    }
}

/// A reader that fails if its file changes.
struct Reader<'a> {
    directory: &'a Directory<'a>,
    path: PathBuf,
    file: File,
    /// The file's metadata when it was opened.
    opened: Metadata,
}

impl Read for Reader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = || {
            let count = self.file.read(buffer)?;
            let now = self.file.metadata()?;
            if now.bytes != self.opened.bytes || now.modified_ns != self.opened.modified_ns {
                return Err(io::Error::other("the file has changed"));
            }
            Ok(count)
        };
        self.directory.step("reading", &self.path, read).map_err(io::Error::other)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_urls_become_paths() {
        for (location, path) in [
            ("///", Some("/")),
            ("///a/b/", Some("/a/b")),
            ("/a", Some("/a")),
            ("//localhost/a", Some("/a")),
            ("///a%20b/%E4%B8%ad/5%/%+1", Some("/a b/中/5%/%+1")),
            ("///a?b#c", Some("/a")),
            ("//host/a", None),
            ("//localhost.example/a", None),
            ("a", None),
        ] {
            let parsed = path_of(location);
            assert_eq!(parsed.as_deref().and_then(Path::to_str), path, "{location}");
        }
    }
}
