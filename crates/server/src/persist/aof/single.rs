//! Takes over the single-file AOF of Redis 6: it becomes the base file in the AOF directory.
//!
//! The steps are: write a manifest, move the file, leave the [`PLACEHOLDER`] in its place. A start after
//! a crash completes the move.

use std::io;
use std::path::{Path, PathBuf};

use ochre_aof::manifest::{Entry, Manifest, Part};
use ochre_config::Settings;
use ochre_disk as disk;

use super::directory::Directory;
use crate::persist::keep;
use crate::process::{log, reason};

/// The placeholder left in place of a single-file AOF: one unknown command. Redis 6 does not read
/// the AOF directory, and would start empty. This command makes it stop with a log message instead.
const PLACEHOLDER: &[u8] =
    b"*1\r\n$73\r\nThe data has moved to the AOF directory. See \"Going back\" in Ochre's docs\r\n";

/// The reason that a single-file AOF was not taken over.
#[derive(Debug, thiserror::Error)]
pub(super) enum TakeOverError {
    #[error(
        "The data of {file} has moved to {directory}, which has no manifest. Put that directory \
         back, or remove the file to start without the AOF's data."
    )]
    Moved { file: PathBuf, directory: PathBuf },
    #[error("Can't migrate the old-style AOF file: {}", reason(.0))]
    Io(#[from] io::Error),
}

/// The path of a single-file AOF.
pub(super) fn path(settings: &Settings) -> PathBuf {
    settings.dir.join(&settings.append_name)
}

/// The path of the single-file AOF, if there is one that has not been taken over.
pub(crate) fn with_data(settings: &Settings) -> Option<PathBuf> {
    let path = path(settings);
    let is_file = disk::metadata(&path).is_ok_and(|found| !found.is_directory);
    (is_file && !is_placeholder(&path)).then_some(path)
}

/// Whether the directory's base file is a single-file AOF that Ochre has taken over.
pub(super) fn is_base(directory: &Directory, settings: &Settings) -> bool {
    is_listed(directory) && is_placeholder(&path(settings))
}

fn is_listed(directory: &Directory) -> bool {
    directory.manifest.base.as_ref().is_some_and(|base| base.name == directory.stem)
}

fn is_placeholder(path: &Path) -> bool {
    disk::metadata(path).is_ok_and(|file| file.bytes == PLACEHOLDER.len() as u64)
        && disk::read(path).is_ok_and(|bytes| bytes == PLACEHOLDER)
}

/// Takes over the single file, if there is one. The directory has no manifest.
pub(super) fn take_over(
    directory: &mut Directory,
    settings: &Settings,
) -> Result<(), TakeOverError> {
    let old = path(settings);
    if is_placeholder(&old) {
        return Err(TakeOverError::Moved { file: old, directory: directory.path.clone() });
    }
    if !disk::may_exist(&old) || disk::metadata(&old)?.is_directory {
        return Ok(());
    }
    let moved = directory.path.join(&directory.stem);
    if moved != old {
        keep::unlisted(&moved)?;
    }
    let base = Entry { name: directory.stem.clone(), seq: 1, part: Part::Base };
    directory.commit(Manifest { base: Some(base), ..Manifest::default() })?;
    move_file(directory, &old)?;
    log::notice("Successfully migrated an old-style AOF into the AOF directory");
    Ok(())
}

/// Completes an interrupted take-over, or warns of a single file beside the directory's manifest.
pub(super) fn complete_take_over(
    directory: &Directory,
    settings: &Settings,
) -> Result<(), TakeOverError> {
    let old = path(settings);
    let moved = directory.path.join(&directory.stem);
    if old == moved || !disk::may_exist(&old) || is_placeholder(&old) {
        return Ok(());
    }
    if is_listed(directory) && !disk::may_exist(&moved) {
        directory.adopt_manifest()?;
        move_file(directory, &old)?;
        log::notice("Finished the migration of an old-style AOF that was interrupted");
    } else if disk::metadata(&old).is_ok_and(|file| !file.is_directory) {
        log::warning(&format!(
            "Ignoring {}, because there is an AOF directory. If Redis 6 has written to that file \
             since, move the directory away and start again.",
            old.display()
        ));
    }
    Ok(())
}

fn move_file(directory: &Directory, old: &Path) -> io::Result<()> {
    let moved = directory.path.join(&directory.stem);
    // With `appenddirname .`, the file is in its place already.
    if moved == old {
        return Ok(());
    }
    disk::move_file(old, &moved)?;
    disk::replace(old, PLACEHOLDER)
}
