//! **A start never cuts off or deletes data without keeping a copy and naming it in the log.**
//!
//! Each copy is made here. It is durable before the original changes, and never replaces an earlier
//! copy. Only an operator deletes one ([`super::safety_copies`]). If a copy cannot be made, the start fails.

use std::io::{self, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use ochre_aof::manifest::Manifest;
use ochre_disk::{self as disk, File, Mode, Temporary};
use ochre_engine::engine::Engine;
use ochre_engine::state::snapshots::Work;

use super::safety_copies::{BEFORE_CLEANUP, CUT_AT, IGNORED, UNLISTED};
use super::{resume, save};
use crate::process::{log, unfinished_snapshot};

/// Moves the bytes of a file from `offset` on into a new file, and returns its path. The caller
/// logs that path, and syncs the shortened file.
pub(crate) fn cut_tail(path: &Path, offset: u64) -> io::Result<PathBuf> {
    let original = File::open_log(path)?;
    let copy = disk::unused_name(&path.with_added_extension(format!("{CUT_AT}{offset}")))?;
    let mut tail = File::open(path)?;
    tail.seek(SeekFrom::Start(offset))?;
    Temporary::beside(&copy, Mode::like(path))?.store(tail, &copy)?;
    original.truncate(offset)?;
    Ok(copy)
}

/// Frees the name of an AOF file that no manifest lists, unless the file is missing or empty.
pub(super) fn unlisted(path: &Path) -> io::Result<()> {
    let found = match disk::metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        other => other?,
    };
    if found.bytes > 0 && !found.is_directory {
        let copy = disk::unused_name(&path.with_extension(UNLISTED))?;
        disk::move_file(path, &copy)?;
        log::warning(&format!("Moved an AOF file that no manifest lists to {}", copy.display()));
    }
    Ok(())
}

/// Links the files of an AOF into the new AOF directory `copy`, and returns the name that it got.
pub(super) fn whole_aof(
    manifest_path: &Path,
    manifest: &Manifest,
    copy: &Path,
) -> io::Result<PathBuf> {
    let copy = disk::unused_name(copy)?;
    disk::create_directory(&copy)?;
    for entry in manifest.files() {
        let original = manifest_path.with_file_name(&entry.name);
        if disk::may_exist(&original) {
            disk::link_or_copy(&original, &copy.join(&entry.name))?;
        }
    }
    let kept = Manifest { history: Vec::new(), outdated_at: None, ..manifest.clone() };
    let name = manifest_path.file_name().unwrap_or_default();
    disk::replace(&copy.join(name), kept.to_string().as_bytes())?;
    Ok(copy)
}

/// Keeps a snapshot that a start has not loaded, unless an earlier start has. Returns the copy's path.
pub(super) fn ignored_snapshot(path: &Path) -> io::Result<PathBuf> {
    let id = resume::id_of_snapshot(path)?;
    let first = path.with_added_extension(IGNORED);
    let mut copy = first.clone();
    let mut number = 1_u64;
    while disk::may_exist(&copy) {
        if resume::id_of_snapshot(&copy)? == id {
            return Ok(copy);
        }
        number += 1;
        copy = first.with_added_extension(number.to_string());
    }
    disk::link_or_copy(path, &copy)?;
    Ok(copy)
}

/// Keeps the data that was just loaded, before the keys of other nodes' slots are deleted.
pub(crate) fn loaded_data(engine: &'static Engine) -> io::Result<()> {
    let settings = &engine.settings();
    let copy = disk::unused_name(&settings.dbfilename.with_added_extension(BEFORE_CLEANUP))?;
    if settings.append_only {
        let now = engine.host.now();
        let _claim = engine.saves.claim_urgently(Work::Copy, now.steady_ms.second());
        save::write_for_backup(engine, &unfinished_snapshot(&settings.dir), now)?.commit(&copy)?;
    } else {
        // Each start until the next save finds the same keys. Links to one file take no space.
        disk::link_or_copy(&settings.dbfilename, &copy)?;
    }
    log::warning(&format!(
        "The loaded data has keys of slots that other nodes own. A copy is kept in {}",
        settings.shown(&copy)
    ));
    Ok(())
}
