//! Holds the files that can undo a mass deletion, so that no rewrite or save destroys them.
//!
//! A hold is a directory `ochre-recovery/<dbfilename>.<id>`. It is a complete AOF directory made of
//! hard links, so it takes no space until the server replaces those files.
//!
//! ```text
//! held.manifest   the base file at the deletion, and every incremental file from then on
//! marks           one line for each deleting record: file, first offset, end offset
//! about           the deletion, so that it is listed again after a restart
//! ```
//!
//! Without an AOF the base is the last snapshot, and there are no marks.
//!
//! **A hold is exact** while its last incremental file is one of the running AOF's. Switching the AOF
//! off ends that. The hold then still has the keys, but not all later writes.
//!
//! **Release.** A hold ends after `recovery-hold`, by RECOVER FORGET, or when the disk runs short: the
//! free space must stay above the size of the held and the live files together.
//!
//! Failure: an error is logged, and that deletion cannot be undone. Nothing is synced, so a hold
//! survives a restart but may not survive a power cut.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use ochre_aof::manifest::{Entry, Manifest, Part};
use ochre_config::Settings;
use ochre_engine::engine::Engine;
use ochre_observe::deletions::{Deletion, Hold, Verb};
use ochre_observe::events::Who;

use super::load::read_manifest;
use super::{Aof, State};
use crate::persist::make_folder;
use crate::process::{log, reason};

const PARENT: &str = "ochre-recovery";
pub(super) const MANIFEST: &str = "held.manifest";
const MARKS: &str = "marks";
const ABOUT: &str = "about";

/// The common start of the directory names of this server's holds. Servers may share `dir`.
fn stem(settings: &Settings) -> String {
    format!("{}.", settings.dbfilename.file_name().unwrap_or_default().to_string_lossy())
}

/// Begins the hold of a new deletion. With the AOF on, [`mark`] creates the files.
pub(crate) fn begin(aof: &Aof, settings: &Settings, deletion: &Deletion) -> Option<Hold> {
    if settings.backup.recovery_hold_s == 0 {
        return None;
    }
    let folder = settings.dir.join(PARENT).join(format!("{}{}", stem(settings), deletion.id));
    if aof.is_on() {
        return Some(Hold { folder, snapshot_s: None, is_exact: true });
    }
    // A snapshot cannot tell which keys a DEL has removed.
    let snapshot = settings.dbfilename.metadata().ok().filter(|_| deletion.verb != Verb::Del)?;
    let hold = Hold { folder, snapshot_s: Some(snapshot.mtime()), is_exact: false };
    let base = Entry { name: "snapshot.rdb".into(), seq: 1, part: Part::Base };
    let link = || {
        make_folder(&hold.folder)?;
        fs::hard_link(&settings.dbfilename, hold.folder.join(&base.name))?;
        write_manifest(&hold.folder, &Manifest { base: Some(base), ..Manifest::default() })?;
        write_about(deletion, &hold)
    };
    link().map_err(|error| give_up(&hold, &error)).ok().map(|()| hold)
}

/// Notes where a record of deletion `id` lies in the current incremental file.
#[cold]
pub(super) fn mark(state: &State, engine: &Engine, id: u64, record: Range<u64>) {
    let deletion = engine.past.deletions.lock().find(id).cloned();
    let Some(deletion @ Deletion { hold: Some(hold), .. }) = &deletion else { return };
    let note = || {
        if state.writes_first {
            return Err(io::Error::other("the first AOF is still being written"));
        }
        let inode = state.file.as_ref().map(|file| file.metadata()).transpose()?.map(|it| it.ino());
        let mut increments = state.manifest.increments.iter();
        let current = increments.rfind(|entry| inode_of(&state.folder, entry) == inode);
        let current = current.ok_or_else(|| io::Error::other("the AOF's file was replaced"))?;
        if !hold.folder.exists() {
            make_folder(&hold.folder)?;
            let Manifest { base, increments, .. } = state.manifest.clone();
            base.iter()
                .chain(&increments)
                .try_for_each(|entry| link(state, &hold.folder, entry))?;
            write_manifest(&hold.folder, &Manifest { base, increments, ..Manifest::default() })?;
        }
        let mut marks =
            OpenOptions::new().create(true).append(true).open(hold.folder.join(MARKS))?;
        marks
            .write_all(format!("{} {} {}\n", current.name, record.start, record.end).as_bytes())?;
        write_about(deletion, hold)
    };
    if let Err(error) = note() {
        take_hold(engine, id);
        give_up(hold, &error);
    }
}

/// The records of a hold, in order: each one's file and range.
pub(super) fn read_marks(folder: &Path) -> Result<Vec<(String, Range<u64>)>, String> {
    let text = match fs::read_to_string(folder.join(MARKS)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        other => other.map_err(|error| reason(&error))?,
    };
    let parse = |line: &str| {
        let [end, start, name] = Vec::from_iter(line.rsplitn(3, ' '))[..] else { return None };
        Some((name.to_owned(), start.parse().ok()?..end.parse().ok()?))
    };
    text.lines().map(|line| parse(line).ok_or(format!("the mark '{line}' is invalid"))).collect()
}

fn inode_of(folder: &Path, entry: &Entry) -> Option<u64> {
    folder.join(&entry.name).metadata().ok().map(|file| file.ino())
}

fn link(state: &State, folder: &Path, entry: &Entry) -> io::Result<()> {
    fs::hard_link(state.folder.join(&entry.name), folder.join(&entry.name))
}

/// Replaces the manifest in one step, because a recovery may be reading it.
fn write_manifest(folder: &Path, manifest: &Manifest) -> io::Result<()> {
    fs::write(folder.join("temp"), manifest.to_string())?;
    fs::rename(folder.join("temp"), folder.join(MANIFEST))
}

fn write_about(it: &Deletion, hold: &Hold) -> io::Result<()> {
    let snapshot = hold.snapshot_s.map(|unix_s| format!("snapshot {unix_s}\n")).unwrap_or_default();
    let Who { user, addr, name } = &it.who;
    let text = format!(
        "id {}\nlast {}\ncommand {}\ndb {}\nkeys {}\nexample {}\nmemory {}\n\
         user {user}\naddr {addr}\nname {name}\n{snapshot}",
        it.id,
        it.last_s,
        it.verb.name(),
        it.db,
        it.keys,
        it.example,
        it.memory,
    );
    // A reader sees the old text or the new one.
    fs::write(hold.folder.join("temp"), text)?;
    fs::rename(hold.folder.join("temp"), hold.folder.join(ABOUT))
}

/// The deletion that a hold is for; `None` if the directory is no whole hold.
pub(super) fn read_about(folder: &Path) -> Option<Deletion> {
    let text = fs::read_to_string(folder.join(ABOUT)).ok()?;
    let fields = BTreeMap::from_iter(text.lines().filter_map(|line| line.split_once(' ')));
    let word = |name| fields.get(name).map(|value| (*value).to_owned());
    let number = |name| fields.get(name)?.parse::<u64>().ok();
    let mut verbs = [Verb::Del, Verb::FlushDb, Verb::FlushAll].into_iter();
    let snapshot_s = number("snapshot").and_then(|unix_s| unix_s.try_into().ok());
    Some(Deletion {
        id: number("id").filter(|id| i64::try_from(*id).is_ok())?,
        last_s: u32::try_from(number("last")?).ok()?.into(),
        verb: verbs.find(|verb| fields.get("command") == Some(&verb.name()))?,
        db: number("db")?.try_into().ok()?,
        keys: number("keys").filter(|keys| *keys < 1 << 48)?,
        example: word("example")?,
        who: Who { user: word("user")?, addr: word("addr")?, name: word("name")? },
        memory: number("memory")?,
        hold: Some(Hold { folder: folder.to_owned(), snapshot_s, is_exact: false }),
        ..Deletion::default()
    })
}

/// Lists the holds of an earlier process, and removes those that are incomplete.
pub(crate) fn take_up(engine: &Engine, settings: &Settings) {
    let (stem, mut deletions) = (stem(settings), Vec::new());
    for entry in fs::read_dir(settings.dir.join(PARENT)).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let id = name.to_str().and_then(|name| name.strip_prefix(&stem)?.parse::<u64>().ok());
        match id.map(|_| read_about(&entry.path())) {
            Some(Some(deletion)) => deletions.push(deletion),
            Some(None) => remove(&entry.path()),
            None => {}
        }
    }
    engine.past.deletions.lock().take_up(deletions);
}

fn held(engine: &Engine) -> Vec<(Deletion, Hold)> {
    let deletions = engine.past.deletions.lock();
    deletions.all().iter().filter_map(|it| Some((it.clone(), it.hold.clone()?))).collect()
}

fn take_hold(engine: &Engine, id: u64) -> Option<Hold> {
    engine.past.deletions.lock().take_hold(id)
}

/// Adds the AOF's new incremental files to the holds that they continue.
pub(super) fn follow(state: &State, engine: &Engine) {
    for (deletion, hold) in held(engine).into_iter().filter(|(_, hold)| hold.snapshot_s.is_none()) {
        // The first mark creates the directory, with all files that exist by then.
        let is_exact = !hold.folder.exists() || extend(state, &hold.folder).is_some();
        let mut deletions = engine.past.deletions.lock();
        if let Some(hold) = deletions.find(deletion.id).and_then(|it| it.hold.as_mut()) {
            hold.is_exact = is_exact;
        }
    }
}

/// Returns `None` if the hold does not lead to the running AOF.
fn extend(state: &State, folder: &Path) -> Option<()> {
    state.file.as_ref().filter(|_| !state.writes_first)?;
    let mut manifest = read_manifest(&folder.join(MANIFEST)).ok()?;
    let last = inode_of(folder, manifest.increments.last()?)?;
    let live = &state.manifest.increments;
    let known = live.iter().position(|entry| inode_of(&state.folder, entry) == Some(last))?;
    live[known + 1..].iter().try_for_each(|entry| {
        link(state, folder, entry).ok()?;
        manifest.increments.push(entry.clone());
        write_manifest(folder, &manifest).ok()
    })
}

/// Releases the holds that have expired or that the disk has no room for. Runs once a second.
pub(crate) fn tend(engine: &Engine, aof: &Aof) {
    /// Time after which the AOF must have written a deletion's record, in seconds.
    const MARKED_AFTER_S: i64 = 60;
    let trim = || engine.past.deletions.lock().trim();
    std::iter::from_fn(trim).filter_map(|gone| gone.hold).for_each(|hold| remove(&hold.folder));
    let mut holds = held(engine);
    if holds.is_empty() {
        return;
    }
    follow(&aof.state(), engine);
    let (runtime, now_s) = (engine.runtime().0, engine.host.now().unix_ms / 1000);
    let release = |id| take_hold(engine, id).inspect(|hold| remove(&hold.folder));
    holds.retain(|(deletion, hold)| {
        let age_s = now_s - deletion.last_s;
        let is_over = (age_s >= runtime.settings.backup.recovery_hold_s && !deletion.is_busy())
            || (age_s >= MARKED_AFTER_S && !hold.folder.exists());
        !is_over || release(deletion.id).is_none()
    });
    if let Some((oldest, _)) = holds.first()
        && lacks_space(&runtime.settings, holds.iter().map(|(_, hold)| &hold.folder))
    {
        release(oldest.id);
        let what = oldest.summary();
        log::warning(&format!(
            "Disk space is short: released the files that could undo this: {what}"
        ));
    }
}

/// Whether the holds take space that the server may need for its own files.
fn lacks_space<'p>(settings: &Settings, holds: impl Iterator<Item = &'p PathBuf>) -> bool {
    let files = |folder: &PathBuf| fs::read_dir(folder).into_iter().flatten().flatten();
    let size = |path: &Path| path.metadata().ok().map(|file| (file.ino(), file.len()));
    let live = files(&settings.append_folder)
        .map(|entry| entry.path())
        .chain([settings.dbfilename.clone()]);
    let live = BTreeMap::from_iter(live.filter_map(|path| size(&path)));
    let held = BTreeMap::from_iter(holds.flat_map(files).filter_map(|entry| size(&entry.path())));
    let extra: u64 =
        held.iter().filter(|(inode, _)| !live.contains_key(inode)).map(|it| it.1).sum();
    let Ok(disk) = rustix::fs::statvfs(&settings.dir) else { return false };
    // The notes of a hold are a few lines. Releasing it for those would free nothing.
    extra > 64 << 10
        && disk.f_bavail.saturating_mul(disk.f_frsize) < extra + live.values().sum::<u64>()
}

fn give_up(hold: &Hold, error: &io::Error) {
    log::warning(&format!(
        "A mass deletion cannot be undone: holding its files failed: {}",
        reason(error)
    ));
    remove(&hold.folder);
}

/// Removes a hold's directory.
pub(crate) fn remove(folder: &Path) {
    match fs::remove_dir_all(folder) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            log::warning(&format!("Cannot remove {}: {}", folder.display(), reason(&error)));
        }
        _ => {}
    }
}
