//! Backup destinations: a directory (`file:///dir`) or a bucket (`s3://`, `az://`, `gs://`), by its
//! URL. Buckets need the feature `object-stores`.
//!
//! A backup becomes visible only when complete. A backup that changes while it is read causes an
//! error instead of mixed data. All functions block until they finish or shutdown is requested
//! ([`Error::Stopped`]).
//!
//! **Failure.** [`Error::Store`] reports the request and the cause. The caller decides whether to
//! retry the operation.
//!
//! Only names of the form of [`mod@crate::name`] directly under the prefix are ever listed or removed.

use std::io::{self, Read};
use std::path::Path;

use ochre_disk::File;
use ochre_rdb::checksum::Crc64;

#[cfg(feature = "object-stores")]
use crate::buckets::open as open_bucket;
use crate::{directory, name};

/// Size of an upload part, in bytes. S3 requires at least 5 MB.
pub(crate) const PART_BYTES: u64 = 8 << 20;

/// An error from a backup destination.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The URL is not a valid backup destination.
    #[error("'{url}' is no destination for backups: {why}")]
    Url {
        /// The URL as given.
        url: String,
        /// The reason the URL is invalid.
        why: UrlError,
    },
    /// A request failed.
    #[error("{doing}: {why}")]
    Store {
        /// The operation and its object.
        doing: String,
        /// The store's error message.
        why: String,
        /// There is no such object.
        missing: bool,
    },
    /// A local file cannot be read or written.
    #[error("{0}")]
    File(#[from] io::Error),
    /// Interrupted by shutdown.
    #[error("stopped")]
    Stopped,
}

/// The reason that a URL is no destination for backups.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the text of each error describes it")]
pub enum UrlError {
    #[error("file, s3, az and gs are known")]
    UnknownScheme,
    #[error("a directory is written as file:///absolute/path")]
    NotAbsolute,
    #[error(
        "this server was built without object stores; build it with `--features object-stores`"
    )]
    NoObjectStores,
    #[error("{0}")]
    Client(Box<dyn std::error::Error + Send + Sync>),
}

/// A callback that reports whether the server is shutting down.
pub type Stop<'a> = &'a (dyn Fn() -> bool + Sync);

/// The operations of a directory or a bucket.
pub(crate) trait Store {
    /// Lists all objects directly under the prefix.
    fn names(&self) -> Result<Vec<String>, Error>;
    /// Stores the content of `file` as the object called `name`.
    fn send(&self, file: File, name: &str) -> Result<Sent, Error>;
    /// Opens the object called `name`, or without a name the object that the URL itself names.
    fn read(&self, name: Option<&str>) -> Result<Object<'_>, Error>;
    /// Removes the object called `name`.
    fn remove(&self, name: &str) -> Result<(), Error>;
}

/// Refuses a bucket, and explains how to build the server with object store support.
#[cfg(not(feature = "object-stores"))]
fn open_bucket<'a>(url: &str, _: Stop<'a>) -> Result<Box<dyn Store + 'a>, UrlError> {
    match url.split_once("://") {
        Some(("s3" | "az" | "gs", _)) => Err(UrlError::NoObjectStores),
        _ => Err(UrlError::UnknownScheme),
    }
}

/// A directory or bucket that holds backups.
pub struct Destination<'a> {
    store: Box<dyn Store + 'a>,
    /// The destination URL, without a trailing slash.
    url: String,
}

impl std::fmt::Debug for Destination<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Destination").field("url", &self.url).finish_non_exhaustive()
    }
}

/// A backup found at the destination.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    /// The backup's name.
    pub name: String,
    /// The backup's time, in Unix seconds.
    pub at_s: i64,
}

/// Size and checksum of an upload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sent {
    /// Size in bytes.
    pub bytes: u64,
    /// CRC-64 of the content.
    pub sum: u64,
}

impl<'a> Destination<'a> {
    /// Opens the backup destination at `url`. No request is made yet.
    pub fn open(url: &str, stop: Stop<'a>) -> Result<Self, Error> {
        let store = match url.split_once(':') {
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("file") => {
                directory::open(rest, stop)
            }
            _ => open_bucket(url, stop),
        };
        let store = store.map_err(|why| Error::Url { url: url.to_owned(), why })?;
        Ok(Self { store, url: url.trim_end_matches('/').to_owned() })
    }

    /// Returns the full URL of the backup called `name`.
    pub fn url_of(&self, name: &str) -> String {
        format!("{}/{name}", self.url)
    }

    /// Lists the backups at the destination, newest first.
    pub fn list(&self) -> Result<Vec<Found>, Error> {
        // The directory does not exist until the first backup.
        let names = unless_missing(self.store.names())?.unwrap_or_default();
        let mut found: Vec<Found> = names
            .into_iter()
            .filter_map(|name| Some(Found { at_s: name::time_of(&name)?, name }))
            .collect();
        found.sort_by(|a, b| (b.at_s, &b.name).cmp(&(a.at_s, &a.name)));
        Ok(found)
    }

    /// Uploads a local file as the backup called `name`.
    pub fn send(&self, file: &Path, name: &str) -> Result<Sent, Error> {
        self.store.send(File::open(file)?, name)
    }

    /// Opens the backup called `name` for reading.
    pub fn read(&self, name: &str) -> Result<Object<'_>, Error> {
        self.store.read(Some(name))
    }

    /// Whether there is an object called `name`.
    pub fn has(&self, name: &str) -> Result<bool, Error> {
        Ok(unless_missing(self.read(name))?.is_some())
    }

    /// Opens the object that the URL itself names; `None` when there is none.
    pub fn read_itself(&self) -> Result<Option<Object<'_>>, Error> {
        unless_missing(self.store.read(None))
    }

    /// Removes the backup called `name`.
    pub fn remove(&self, name: &str) -> Result<(), Error> {
        self.store.remove(name)
    }
}

/// Turns the error for a missing object into `None`.
fn unless_missing<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(Error::Store { missing: true, .. }) => Ok(None),
        other => other.map(Some),
    }
}

/// Reads the next `bytes` bytes of a file, or fewer at EOF, and updates the checksum.
pub(crate) fn next_part(file: &mut File, bytes: u64, sum: &mut Crc64) -> io::Result<Vec<u8>> {
    let mut part = Vec::new();
    file.take(bytes).read_to_end(&mut part)?;
    sum.add(&part);
    Ok(part)
}

/// A stored object, open for reading.
pub struct Object<'a> {
    bytes: u64,
    /// The mode of a file that is no more open than the object.
    pub mode: ochre_disk::Mode,
    reader: Box<dyn Read + 'a>,
}

impl<'a> Object<'a> {
    pub(crate) fn new(bytes: u64, reader: impl Read + 'a) -> Self {
        Self { bytes, mode: ochre_disk::Mode::UMASK, reader: Box::new(reader) }
    }

    /// The object's size in bytes.
    pub fn size(&self) -> u64 {
        self.bytes
    }
}

impl std::fmt::Debug for Object<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Object").field("bytes", &self.bytes).finish_non_exhaustive()
    }
}

impl Read for Object<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.reader.read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::PathBuf;
    use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

    struct TempDir(PathBuf);

    impl TempDir {
        fn new() -> Self {
            static COUNT: AtomicU32 = AtomicU32::new(0);
            let count = COUNT.fetch_add(1, Ordering::Relaxed);
            let name = format!("ochre-backup-{}-{count}", std::process::id());
            let path = std::env::temp_dir().join(name);
            std::fs::create_dir_all(&path).unwrap();
            Self(path)
        }
    }

    impl Drop for TempDir {
        fn drop(&mut self) {
            drop(std::fs::remove_dir_all(&self.0));
        }
    }

    const GO_ON: fn() -> bool = || false;

    #[test]
    fn uploads_can_be_read_back_and_only_backups_are_listed() {
        let dir = TempDir::new();
        let url = format!("file://{}/deep/er", dir.0.display());
        let destination = Destination::open(&url, &GO_ON).unwrap();
        assert_eq!(destination.list().unwrap(), []);
        let names: Vec<String> =
            [1000, 3000, 2000].iter().map(|at| name::of("0123456789", *at)).collect();
        // Test files of one part, exactly two parts, and more than two.
        for (name, bytes) in names.iter().zip([10, 2 * PART_BYTES, 2 * PART_BYTES + 5]) {
            let content: Vec<u8> = (0..bytes).map(|at| (at % 251) as u8).collect();
            let file = dir.0.join("file");
            std::fs::write(&file, &content).unwrap();
            let sent = destination.send(&file, name).unwrap();
            assert_eq!((sent.bytes, sent.sum), (bytes, Crc64::of(&content)));
            let mut object = destination.read(name).unwrap();
            assert_eq!(object.size(), bytes);
            let mut back = Vec::new();
            object.read_to_end(&mut back).unwrap();
            assert!(back == content, "{name}");
        }
        std::fs::write(dir.0.join("deep/er/foreign.rdb"), "x").unwrap();
        let leftover = dir.0.join(format!("deep/er/{}-ochre-0123456789abcdef-0.tmp", names[0]));
        let operators_copy = dir.0.join(format!("deep/er/{}.tmp", names[0]));
        std::fs::write(&leftover, "x").unwrap();
        std::fs::write(&operators_copy, "x").unwrap();
        std::fs::create_dir(dir.0.join("deep/er/directory")).unwrap();
        let found = destination.list().unwrap();
        let times: Vec<i64> = found.iter().map(|found| found.at_s).collect();
        assert_eq!(times, [3000, 2000, 1000]);
        destination.remove(&found[1].name).unwrap();
        destination.remove(&names[0]).unwrap();
        assert_eq!(destination.list().unwrap(), found[..1]);
        assert!(dir.0.join("deep/er/foreign.rdb").exists());
        assert!(destination.read_itself().unwrap().is_none());

        destination.send(&dir.0.join("deep/er/foreign.rdb"), &names[2]).unwrap();
        assert!(!leftover.exists() && operators_copy.exists());

        let itself = Destination::open(&destination.url_of(&names[1]), &GO_ON).unwrap();
        assert_eq!(itself.read_itself().unwrap().unwrap().size(), 2 * PART_BYTES);
    }

    #[test]
    fn reading_a_missing_or_changing_backup_fails() {
        let dir = TempDir::new();
        let url = format!("file://{}", dir.0.display());
        let destination = Destination::open(&url, &GO_ON).unwrap();
        let missing = destination.read("ochre-0").unwrap_err();
        assert!(matches!(missing, Error::Store { missing: true, .. }), "{missing}");
        assert!(destination.send(&dir.0.join("no"), "ochre-0").is_err());
        std::fs::write(dir.0.join("a"), vec![1; PART_BYTES as usize + 10]).unwrap();
        let mut object = destination.read("a").unwrap();
        object.read_exact(&mut vec![0; PART_BYTES as usize]).unwrap();
        std::fs::write(dir.0.join("a"), vec![2; PART_BYTES as usize + 11]).unwrap();
        assert!(object.read_exact(&mut [0; 10]).is_err());
    }

    #[test]
    fn a_shutdown_interrupts_an_operation() {
        let dir = TempDir::new();
        let url = format!("file://{}", dir.0.display());
        let stopping = AtomicBool::new(false);
        let stop = || stopping.load(Ordering::Relaxed);
        let destination = Destination::open(&url, &stop).unwrap();
        assert_eq!(destination.list().unwrap(), []);
        stopping.store(true, Ordering::Relaxed);
        assert!(matches!(destination.list(), Err(Error::Stopped)));
    }

    #[test]
    fn an_unfinished_backup_leaves_no_file() {
        let dir = TempDir::new();
        let file = dir.0.join("file");
        let backups = dir.0.join("backups");
        std::fs::write(&file, "content").unwrap();
        // Stop as soon as the temporary file exists.
        let is_temporary = |file: std::fs::DirEntry| file.file_name().as_encoded_bytes()[0] == b'a';
        let stop = || std::fs::read_dir(&backups).into_iter().flatten().flatten().any(is_temporary);
        let destination =
            Destination::open(&format!("file://{}", backups.display()), &stop).unwrap();
        assert!(matches!(destination.send(&file, "a"), Err(Error::Stopped)));
        // The rename fails, because a directory has the name.
        std::fs::create_dir(backups.join("b")).unwrap();
        assert!(matches!(destination.send(&file, "b"), Err(Error::Store { .. })));
        assert_eq!(std::fs::read_dir(&backups).unwrap().count(), 1);
    }

    #[test]
    #[cfg(not(feature = "object-stores"))]
    fn a_bucket_url_is_refused_with_the_name_of_the_missing_feature() {
        let error = Destination::open("s3://bucket/x", &GO_ON).unwrap_err().to_string();
        assert!(error.ends_with("build it with `--features object-stores`"), "{error}");
    }

    #[test]
    fn other_urls_are_refused_by_name() {
        for url in
            ["", "/directory", "ftp://host/x", "https://example.org/x", "memory:///", "s3://"]
        {
            let error = Destination::open(url, &GO_ON).unwrap_err().to_string();
            assert!(error.starts_with(&format!("'{url}' is no destination")), "{error}");
        }
        assert!(Destination::open("file:///no/such/directory", &GO_ON).is_ok());
    }
}
