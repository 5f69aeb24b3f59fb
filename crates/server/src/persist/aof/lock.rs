//! **One server writes an AOF.** A second one would delete the files of the first with its next rewrite.
//!
//! The lock is that of one `appendfilename`, so servers may share a directory. Readers take none. A server
//! keeps its lock while the AOF is off, because its next snapshot changes the manifest.
//!
//! Failure: if the lock cannot be tried, that is logged, and the server goes on without it.

use std::io;
use std::path::Path;

use ochre_config::Settings;
use ochre_disk::{self as disk, File};
use ochre_engine::engine::Engine;

use super::Aof;
use super::directory::Directory;
use crate::process::{log, reason};

/// Another server has the lock of the AOF with this path.
#[derive(Debug, thiserror::Error)]
#[error(
    "Another server writes the AOF {0}. Stop that server, or give this one its own dir, or its own \
     appendfilename and dbfilename"
)]
pub(crate) struct InUse(String);

impl Aof {
    /// Locks the configured AOF, unless this server has that lock already.
    pub(crate) fn lock(&self, engine: &Engine, settings: &Settings) -> Result<(), InUse> {
        let directory = Directory::of(settings);
        let path = directory.lock_path();
        let mut held = self.lock.lock();
        if engine.saves.state().aof_lock.as_ref() == Some(&path) {
            return Ok(());
        }

        let name = settings.shown(&directory.path.join(&directory.stem)).to_string();
        match try_lock(&directory) {
            Ok(None) => return Err(InUse(name)),
            Ok(file) => {
                *held = file;
                engine.saves.change(|state| state.aof_lock = Some(path));
            }
            Err(error) => log::warning(&format!(
                "Cannot lock the AOF {name}: {}. Make sure that no other server uses it.",
                reason(&error)
            )),
        }
        Ok(())
    }
}

/// Whether a running server writes the AOF that has this file.
pub(crate) fn is_in_use(file: &Path) -> bool {
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    // The name of a part is `STEM.NUMBER.KIND.EXTENSION`, or only the stem.
    let stems = [name.rsplitn(4, '.').last().unwrap_or_default(), &name];
    // A missing file has no lock, and neither has one on a file system without locks.
    let is_locked = |stem: &&str| File::is_locked(&file.with_file_name(format!("{stem}.lock")));
    stems.iter().any(|stem| is_locked(stem).unwrap_or(false))
}

fn try_lock(directory: &Directory) -> io::Result<Option<File>> {
    if !disk::may_exist(&directory.path) {
        disk::create_directory(&directory.path)?;
    }
    let file = File::open_lock(&directory.lock_path())?;
    Ok(file.try_lock()?.then_some(file))
}
