//! **A start ignores no data file on a guess.** It loads the AOF or the snapshot, and judges the other
//! by their lineages:
//!
//! | the ignored file | the start |
//! |---|---|
//! | has no write that the loaded data lacks | goes on |
//! | has all that was loaded, and more | fails, and names both ways out |
//! | cannot be compared | goes on as Redis does, and a copy is kept before the file is replaced |
//!
//! A replica or a member of a group never fails here, because others decide which data it serves. Nor does
//! a server whose AOF is [inactive](Directory::is_inactive), because that AOF is not meant to be current.

use std::io::{self, Read};
use std::path::{Path, PathBuf};

use ochre_aof::verify::{Tail, verify};
use ochre_config::Settings;
use ochre_disk::{self as disk, File};
use ochre_engine::actions::history;
use ochre_engine::engine::Engine;
use ochre_rdb::{Item, Piece, RdbReader, ReadOptions};
use ochre_replication::lineage::{Lineage, Point, Relation};

use super::aof::directory::Directory;
use super::aof::load::begins_with_snapshot;
use super::aof::{Aof, single};
use super::load::Origin;
use super::{keep, resume};
use crate::process::{log, reason};

/// The reason that a start does not go on without a data file.
#[derive(Debug, thiserror::Error)]
pub(crate) enum IgnoredError {
    #[error(
        "{snapshot} has writes that the AOF lacks, and a start on the AOF would overwrite them. To load \
         the snapshot, move {aof} away. To load the AOF, move {snapshot} away. Exiting."
    )]
    SnapshotAhead { snapshot: String, aof: String },
    #[error(
        "The AOF {aof} has writes that this start would not load, because appendonly is off. To load \
         them, set 'appendonly yes'. To start without them, move {aof} away. Exiting."
    )]
    AofOff { aof: String },
    #[error(
        "No manifest lists {files}, so this start would lack their writes. Put {manifest} back, or give \
         it a line for each file, such as 'file NAME seq NUMBER type i', with 'type b' for the base. \
         To start without these writes, move the files away. Exiting."
    )]
    Unlisted { files: String, manifest: String },
    #[error("Cannot check or keep a data file that this start does not load: {}. Exiting.", reason(.0))]
    Io(#[from] io::Error),
}

fn is_follower(engine: &Engine) -> bool {
    let settings = engine.settings();
    engine.primary_link.is_on() || settings.sync_replicas > 0
}

/// Judges the files of an AOF that is off, or that has lost its manifest. Runs before anything is loaded.
pub(crate) fn check_aof(engine: &Engine, aof: &Aof) -> Result<(), IgnoredError> {
    let settings = &engine.settings();
    let mut directory = Directory::of(settings);
    let single = single::with_data(settings);
    let is_loaded = disk::may_exist(&directory.manifest_path()) || single.is_some();
    if (settings.append_only && is_loaded) || directory.is_anothers(engine) {
        return Ok(());
    }

    directory.manifest = directory.stored_manifest()?.unwrap_or_default();
    let listed = directory.paths();
    let is_listed = !listed.is_empty();
    let (files, shown) = match single {
        _ if is_listed => (listed, directory.pattern()),
        Some(file) => (vec![file.clone()], file),
        None => (directory.orphans()?, directory.pattern()),
    };
    if files.is_empty() || directory.is_outdated()? {
        return Ok(());
    }

    let is_inactive = directory.is_inactive();
    let relation = if is_inactive { Relation::Unknown } else { to_snapshot(&files, settings)? };
    let aof_shown = settings.shown(&shown).to_string();
    if relation == Relation::Ahead && !is_follower(engine) {
        return Err(if settings.append_only {
            unlisted(&directory, &files, settings)
        } else {
            IgnoredError::AofOff { aof: aof_shown }
        });
    }

    if !settings.append_only {
        log::notice(&format!("Not loading the AOF {aof_shown}, because appendonly is off"));
        if relation != Relation::Behind {
            aof.keep_before_replacing();
        }
        // The next snapshot continues the data of this AOF, so a later start must prefer it.
        let is_continued = is_listed && (is_inactive || relation == Relation::Behind);
        engine.saves.change(|state| state.aof_left = is_continued);
    }
    Ok(())
}

fn unlisted(directory: &Directory, files: &[PathBuf], settings: &Settings) -> IgnoredError {
    let shown = |path: &PathBuf| settings.shown(path).to_string();
    let files = Vec::from_iter(files.iter().map(shown)).join(", ");
    IgnoredError::Unlisted { files, manifest: shown(&directory.manifest_path()) }
}

/// Judges the snapshot, and the files that the manifest does not list. The AOF has been loaded, and its
/// position adopted.
pub(super) fn check_beside_aof(engine: &Engine, directory: &Directory) -> Result<(), IgnoredError> {
    let settings = &engine.settings();
    let loaded = history::lineage(engine);
    // Without `restart-protection`, the operator goes back to older data on purpose.
    let may_fail = settings.restart_protection && !is_follower(engine) && !directory.is_inactive();

    let later = directory.later_increments()?;
    let is_ahead = |end: End| end.lineage.compare(&loaded) == Relation::Ahead;
    if may_fail && End::of(&later)?.is_some_and(is_ahead) {
        return Err(unlisted(directory, &later, settings));
    }
    if directory.is_inactive() {
        // This start makes the AOF active, and the next one must not fail for these files.
        later.iter().try_for_each(|path| keep::unlisted(path))?;
    }

    let path = &settings.dbfilename;
    if !disk::may_exist(path) {
        return Ok(());
    }
    let file = settings.shown(path).to_string();
    let aof = settings.shown(&directory.pattern()).to_string();
    let fact = format!("Not loading {file}, because the AOF takes precedence");

    // The number of keys is unknown. With 0, the file counts as having the fewest writes that it can.
    let snapshot = resume::position_of_snapshot(path, 0)?.lineage;
    let is_blank = Origin::read(File::open(path)?).position().is_none() && !has_data(path)?;
    let relation = if is_blank { Relation::Behind } else { snapshot.compare(&loaded) };
    if relation == Relation::Ahead && may_fail {
        return Err(IgnoredError::SnapshotAhead { snapshot: file, aof });
    }

    // An older snapshot with a newer date has been restored.
    let is_older = loaded.compare(&snapshot) == Relation::Ahead;
    if relation == Relation::Behind && !(is_older && is_written_after(path, directory)?) {
        log::notice(&fact);
        return Ok(());
    }

    let copy = keep::ignored_snapshot(path)?;
    let copy = settings.shown(&copy);
    // An AOF of Redis has no lineage, and its own snapshot usually lies beside it.
    if loaded.ancestors.is_empty() && matches!(loaded.current.end, Point::Unlogged(_)) {
        log::notice(&format!("{fact}. The two cannot be compared, so a copy is kept in {copy}"));
        return Ok(());
    }
    log::warning(&format!(
        "WARNING: {fact}. The file has other data than the AOF, so a copy is kept in {copy}. To load it \
         instead, stop the server, move {aof} away, rename the copy to {file}, and start again."
    ));
    engine.saves.change(|state| state.has_ignored_snapshot = true);
    Ok(())
}

fn is_written_after(path: &Path, directory: &Directory) -> io::Result<bool> {
    let mut aof_written_ns = i64::MIN;
    for file in directory.paths() {
        aof_written_ns = aof_written_ns.max(disk::metadata(&file)?.modified_ns);
    }
    Ok(disk::metadata(path)?.modified_ns > aof_written_ns)
}

/// The relation of an AOF's files to the snapshot, which may be missing.
fn to_snapshot(files: &[PathBuf], settings: &Settings) -> io::Result<Relation> {
    let path = &settings.dbfilename;
    let has_snapshot = disk::may_exist(path);
    let Some(end) = End::of(files)? else {
        for file in files {
            if has_data(file)? {
                return Ok(if has_snapshot { Relation::Unknown } else { Relation::Ahead });
            }
        }
        return Ok(Relation::Behind);
    };

    Ok(match end.lineage.compare(&end.snapshot(path)?) {
        Relation::Behind if !end.is_whole => Relation::Unknown,
        relation => relation,
    })
}

/// Whether an inactive AOF is provably older than the snapshot. A crash has then come before its manifest
/// could say so.
pub(super) fn is_superseded(directory: &Directory, settings: &Settings) -> io::Result<bool> {
    let path = &settings.dbfilename;
    if !directory.is_inactive() || !disk::may_exist(path) {
        return Ok(false);
    }
    let Some(end) = End::of(&directory.paths())? else { return Ok(false) };
    Ok(end.is_whole && end.snapshot(path)?.compare(&end.lineage) == Relation::Ahead)
}

/// The last position that the files of an AOF state.
struct End {
    lineage: Lineage,
    /// No command follows that position.
    is_whole: bool,
}

impl End {
    /// Reads the last file that is not empty, without running a command.
    fn of(files: &[PathBuf]) -> io::Result<Option<Self>> {
        for path in files.iter().rev().filter(|path| disk::may_exist(path)) {
            let mut file = File::open(path)?;
            let bytes = file.metadata()?.bytes;
            if bytes == 0 {
                continue;
            }
            if begins_with_snapshot(&mut file)? {
                // Redis 6 appends commands to the snapshot, and states no lineage.
                let lineage = Origin::read(file).lineage;
                return Ok(lineage.map(|lineage| Self { lineage, is_whole: true }));
            }

            let verdict = verify(&mut file, 0..bytes)?;
            let is_whole = verdict.sealed == verdict.good
                && verdict.edited.is_none()
                && !matches!(verdict.tail, Tail::Damaged(_));
            let position = resume::position_of_aof(&mut file, &verdict);
            return Ok(position.map(|it| Self { lineage: it.lineage, is_whole }));
        }
        Ok(None)
    }

    /// The lineage of a snapshot, which may be missing, for a comparison with this one.
    fn snapshot(&self, path: &Path) -> io::Result<Lineage> {
        if !disk::may_exist(path) {
            return Ok(Lineage::at(String::new(), Point::EMPTY));
        }
        // The history of a snapshot without a position ends at its number of keys, which only a load
        // finds. An AOF that began with this snapshot knows it.
        let id = resume::id_of_snapshot(path)?;
        Ok(match self.lineage.ancestors.iter().find(|it| it.id == id) {
            Some(ancestor) => Lineage::at(id, ancestor.end),
            None => resume::position_of_snapshot(path, 0)?.lineage,
        })
    }
}

/// Whether a snapshot or a file of commands has a key, a function or a command. Damage counts as data.
fn has_data(path: &Path) -> io::Result<bool> {
    /// The bytes in which the first command begins, behind the notes.
    const HEAD: u64 = 4096;
    if !disk::may_exist(path) {
        return Ok(false);
    }
    let mut file = File::open(path)?;
    if !begins_with_snapshot(&mut file)? {
        let mut head = Vec::new();
        file.take(HEAD).read_to_end(&mut head)?;
        return Ok(head.split(|byte| *byte == b'\n').any(|line| line.starts_with(b"*")));
    }

    let Ok(mut reader) = RdbReader::new(file, ReadOptions::default()) else { return Ok(true) };
    loop {
        match reader.next_piece(&mut Vec::new()) {
            Ok(Piece::Item(Item::End)) => break,
            Ok(Piece::Item(item)) if !matches!(item, Item::Function(_)) => {}
            _ => return Ok(true),
        }
    }
    let (ahead, mut file) = reader.into_rest();
    Ok(!ahead.is_empty() || file.read(&mut [0])? > 0)
}
