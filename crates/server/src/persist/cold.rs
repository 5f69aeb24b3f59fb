//! The file of `maxdisk`, and its threads. [`ochre_cold`] has what is in it.
//!
//! The file gets all its blocks when it is created or grows, so a full file system shows then. It is removed at the
//! end. A later start removes that of a killed server ([`super::leftovers`]).

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use ochre_cold::{ColdStore, Device};
use ochre_config::Settings;
use ochre_disk::{self as disk, Scratch};
use ochre_engine::engine::Engine;
use ochre_observe::words::size;
use ochre_os::sync::Mutex;

use crate::process::{instance, log, reason};

/// The file's name, without its mark.
pub(super) const NAME: &str = "temp-cold.data";
/// The least `maxdisk`, in bytes.
const BYTES_MIN: u64 = 1 << 20;
/// Number of reading threads, if each read takes one.
const BLOCKING_READERS: usize = 16;

/// The reason why `maxdisk` cannot have its value.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ColdError {
    #[error("maxdisk needs a maxmemory above 0, which says how much stays in memory")]
    NoMaxmemory,
    #[error("maxdisk must be 0, or at least 1mb")]
    Tiny,
    #[error(
        "maxdisk can only grow while the server runs, because values are in its file. Lower it in the \
         configuration file, and restart"
    )]
    Shrinks,
    #[error("a sentinel has no data. Remove maxdisk")]
    Sentinel,
    #[error("{} is in memory itself. Set cold-dir to a directory on a disk", .0.display())]
    InMemory(PathBuf),
    #[error(
        "maxdisk needs {} more in {}, where {} are free. Lower it, or set cold-dir to a larger disk",
        size(*.needed as f64), .dir.display(), size(*.free as f64)
    )]
    NoSpace { dir: PathBuf, needed: u64, free: u64 },
    #[error("cannot make the file of maxdisk in {}: {}. Check cold-dir", .0.display(), reason(.1))]
    Io(PathBuf, #[source] io::Error),
}

/// A server's file, with its size in bytes.
#[derive(Debug, Default)]
pub(crate) struct ColdFile(Mutex<Option<(Arc<File>, u64)>>);

#[derive(Debug)]
struct File(Scratch);

impl Device for File {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.handle().write_at(offset, bytes)
    }

    fn read_many(&self, reads: &mut [(u64, &mut [u8])]) -> Vec<io::Result<()>> {
        self.0.handle().read_many(reads)
    }
}

impl File {
    /// Lets the file grow from `old` bytes to `maxdisk`. After an error it is as before.
    fn grow(&self, old: u64, settings: &Settings) -> Result<(), ColdError> {
        let dir = self.0.path().parent().map(PathBuf::from).unwrap_or_default();
        let failed = |error| ColdError::Io(dir.clone(), error);
        let needed = settings.maxdisk - old;
        let free = disk::space(&dir).map_err(failed)?.free;
        if needed > free {
            return Err(ColdError::NoSpace { dir, needed, free });
        }

        let handle = self.0.handle();
        handle
            .allocate(settings.maxdisk)
            .or_else(|error| handle.truncate(old).and(Err(error)))
            .map_err(failed)
    }
}

impl ColdFile {
    /// Creates the file or lets it grow, as the settings say. After an error nothing has changed.
    pub(crate) fn follow(
        &self,
        engine: &'static Engine,
        settings: &Settings,
    ) -> Result<(), ColdError> {
        let mut own = self.0.lock();
        match (&mut *own, settings.maxdisk) {
            (None, 0) => {}
            (Some((_, bytes)), maxdisk) if maxdisk < *bytes => return Err(ColdError::Shrinks),
            _ if engine.is_sentinel() => return Err(ColdError::Sentinel),
            _ if settings.maxmemory == 0 => return Err(ColdError::NoMaxmemory),
            (None, ..BYTES_MIN) => return Err(ColdError::Tiny),
            (None, maxdisk) => *own = Some((create(engine, settings)?, maxdisk)),
            (Some((_, bytes)), maxdisk) if maxdisk == *bytes => {}
            (Some((file, bytes)), maxdisk) => {
                file.grow(*bytes, settings)?;
                *bytes = maxdisk;
                engine.shards.cold.store().expect("the file has its store").grow(maxdisk);
            }
        }
        Ok(())
    }

    /// Removes the file's name, for a process that may be killed at any time. Its blocks stay until then.
    pub(crate) fn unlink(&self) -> io::Result<()> {
        self.0.lock().as_ref().map_or(Ok(()), |(file, _)| disk::remove(file.0.path()))
    }

    /// Ends the threads, and removes the file.
    pub(crate) fn close(&self, engine: &Engine) {
        let (Some(store), Some((file, _))) = (engine.shards.cold.store(), self.0.lock().take())
        else {
            return;
        };
        store.close();
        // The store of an embedded server keeps the file open, and with it the blocks.
        let removed = file.0.handle().truncate(0).and_then(|()| disk::remove(file.0.path()));
        if let Err(error) = removed {
            log::warning(&format!(
                "Failed to remove {}: {}",
                file.0.path().display(),
                reason(&error)
            ));
        }
    }
}

fn create(engine: &'static Engine, settings: &Settings) -> Result<Arc<File>, ColdError> {
    let dir = &settings.cold_dir;
    let failed = |error| ColdError::Io(dir.clone(), error);
    let file = Arc::new(File(Scratch::create(&dir.join(NAME)).map_err(failed)?));
    if file.0.handle().is_in_memory().map_err(failed)? {
        return Err(ColdError::InMemory(dir.clone()));
    }
    file.grow(0, settings)?;

    let reads_in_batches = file.0.handle().bypass_cache().unwrap_or_else(|error| {
        let why = reason(&error);
        log::warning(&format!(
            "The file of maxdisk uses the page cache, which a container counts: {why}"
        ));
        false
    });
    let store = ColdStore::new(Arc::clone(&file) as _, settings.maxdisk).map_err(failed)?;
    start_threads(engine, &store, reads_in_batches)
        .inspect_err(|_| store.close())
        .map_err(failed)?;
    engine.shards.cold.open(store);

    let reads = if reads_in_batches { "in batches" } else { "one to a thread" };
    let path = file.0.path().display();
    log::notice(&format!("Cold values go to {path}, and are read {reads}"));
    Ok(file)
}

fn start_threads(
    engine: &'static Engine,
    store: &Arc<ColdStore>,
    reads_in_batches: bool,
) -> io::Result<()> {
    let (readers, depth) = if reads_in_batches {
        (ochre_os::thread::cpus().clamp(2, 8), usize::MAX)
    } else {
        (BLOCKING_READERS, 1)
    };
    for store in std::iter::repeat_n(Arc::clone(store), readers) {
        instance::spawn("cold-read", move || store.serve_reads(depth))?;
    }

    let writer = Arc::clone(store);
    let compactor = Arc::clone(store);
    instance::spawn("cold-write", move || writer.write())?;
    instance::spawn("cold-compact", move || compactor.compact(&engine.shards))
}
