//! Holds the files that can undo a mass deletion, so that no rewrite or save destroys them.
//!
//! The files of one deletion are in a recovery directory, `ochre-recovery/<dbfilename>.<id>`. It is a complete AOF directory made of
//! hard links, so it takes no space until the server replaces those files.
//!
//! ```text
//! held.manifest   the base file at the deletion, and every incremental file from then on
//! marks           one line for each deleting record: file, first offset, end offset
//! about           the deletion, so that it is listed again after a restart; later lines win
//! ```
//!
//! Without an AOF the base is the last snapshot, and there are no marks.
//!
//! **A recovery directory is exact** while its last incremental file is one of the running AOF's. Switching the AOF
//! off ends that. The recovery directory then still has the keys, but not all later writes.
//!
//! **Release.** A recovery directory ends after `recovery-hold`, by RECOVER FORGET, or when the disk runs short: the
//! free space must stay above the size of the held and the live files together.
//!
//! **Power cuts.** A recovery directory and its mark are durable before the deletion is written. `about` is created
//! last and removed first, so a recovery directory that has it is whole. A start drops the marks of records that
//! did not reach the disk.
//!
//! Failure: an error is logged, and that deletion cannot be undone.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};

use ochre_aof::manifest::{Entry, Manifest, Part};
use ochre_config::Settings;
use ochre_disk::{self as disk, File, Mode};
use ochre_engine::engine::Engine;
use ochre_keyspace::log::Mark;
use ochre_observe::deletions::{Deletion, RecoveryFiles, Verb};
use ochre_observe::events::Who;

use super::directory::{Directory, read_manifest};
use super::{Aof, Phase, State};
use crate::process::{log, reason};

pub(crate) const PARENT: &str = "ochre-recovery";
pub(super) const MANIFEST: &str = "held.manifest";
const MARKS: &str = "marks";
const ABOUT: &str = "about";

/// The name prefix of the directories in which this server retains files to undo deletions. Servers
/// may share `dir`.
fn stem(settings: &Settings) -> String {
    format!("{}.", settings.dbfilename.file_name().unwrap_or_default().to_string_lossy())
}

/// Begins to retain the files that can undo a new deletion. With the AOF on, [`mark`] creates them.
pub(crate) fn begin(aof: &Aof, settings: &Settings, deletion: &Deletion) -> Option<RecoveryFiles> {
    if settings.backup.recovery_hold_s == 0 {
        return None;
    }
    let dir = settings.dir.join(PARENT).join(format!("{}{}", stem(settings), deletion.id));
    if aof.is_on() {
        return Some(RecoveryFiles { dir, snapshot_s: None, is_exact: true });
    }
    let snapshot = disk::metadata(&settings.dbfilename).ok()?;
    // A snapshot cannot tell which keys a DEL has removed.
    if deletion.verb == Verb::Del {
        return None;
    }
    let files = RecoveryFiles { dir, snapshot_s: Some(snapshot.modified_s()), is_exact: false };
    if let Err(error) = keep_snapshot(&settings.dbfilename, deletion, &files) {
        give_up(&files, &error);
        return None;
    }
    Some(files)
}

/// Creates the files that can undo a deletion, with the snapshot in `path` as their base.
fn keep_snapshot(path: &Path, deletion: &Deletion, files: &RecoveryFiles) -> io::Result<()> {
    let base = Entry { name: "snapshot.rdb".into(), seq: 1, part: Part::Base };
    create_dir(&files.dir, Mode::like(path))?;
    disk::link(path, &files.dir.join(&base.name))?;
    write_manifest(&files.dir, &Manifest { base: Some(base), ..Manifest::default() })?;
    // This file comes last: a start takes it as proof that the recovery directory is whole.
    disk::replace(&files.dir.join(ABOUT), about(deletion, files).as_bytes())
}

fn create_dir(dir: &Path, mode: Mode) -> io::Result<()> {
    if let Some(parent) = dir.parent() {
        disk::create_directory(parent)?;
    }
    disk::create_directory_with(dir, mode)
}

/// Records where the records of mass deletions will lie in the incremental file `name`. `directory`
/// is `None` while the AOF's files are incomplete.
#[cold]
pub(super) fn mark(engine: &Engine, directory: Option<&Directory>, name: &str, marks: &[Mark]) {
    for records in marks.chunk_by(|(one, _), (other, _)| one == other) {
        let id = records[0].0;
        let deletion = engine.diagnostics.deletions.lock().find(id).cloned();
        let Some(deletion @ Deletion { files: Some(files), .. }) = &deletion else { continue };
        let lines = String::from_iter(records.iter().map(|(_, record)| mark_line(name, record)));
        let noted = match directory {
            Some(directory) => add_marks(directory, &files.dir, &lines, &about(deletion, files)),
            None => Err(io::Error::other("the AOF is still being written")),
        };
        if let Err(error) = noted {
            take_files(engine, id);
            give_up(files, &error);
        }
    }
}

fn mark_line(name: &str, record: &Range<u64>) -> String {
    format!("{name} {} {}\n", record.start, record.end)
}

/// Durably stores the positions of a deletion's AOF records. The first call creates the directory
/// of retained files.
fn add_marks(directory: &Directory, dir: &Path, lines: &str, about: &str) -> io::Result<()> {
    if disk::may_exist(dir) {
        let marks = File::open_log(&dir.join(MARKS))?;
        (&marks).write_all(lines.as_bytes())?;
        marks.sync()?;
        // Only the figures have changed, and they are not worth a sync.
        return (&File::open_log(&dir.join(ABOUT))?).write_all(about.as_bytes());
    }
    create_dir(dir, directory.mode())?;
    let manifest = Manifest { history: Vec::new(), ..directory.manifest.clone() };
    for entry in manifest.files() {
        link(directory, dir, entry)?;
    }
    write_manifest(dir, &manifest)?;
    disk::replace(&dir.join(MARKS), lines.as_bytes())?;
    disk::replace(&dir.join(ABOUT), about.as_bytes())
}

/// Reads the lines of a file that is appended to, without the tail that a power cut has torn.
fn read_whole_lines(path: &Path) -> io::Result<String> {
    let bytes = disk::read(path)?;
    let lines = bytes.split_inclusive(|byte| *byte == b'\n');
    // A page that a power cut has lost reads as zeros.
    let whole = lines.take_while(|line| line.ends_with(b"\n") && !line.contains(&0));
    Ok(whole.map(String::from_utf8_lossy).collect())
}

/// Reads the file name and byte range of each AOF record of a deletion, in order.
pub(super) fn read_marks(dir: &Path) -> io::Result<Vec<(String, Range<u64>)>> {
    let text = match read_whole_lines(&dir.join(MARKS)) {
        Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
        other => other?,
    };
    let parse = |line: &str| {
        // The line is split from its end, because the name may have spaces.
        let [end, start, name] = Vec::from_iter(line.rsplitn(3, ' '))[..] else { return None };
        Some((name.to_owned(), start.parse().ok()?..end.parse().ok()?))
    };
    let invalid = |line| io::Error::other(format!("the mark '{line}' is invalid"));
    text.lines().map(|line| parse(line).ok_or_else(|| invalid(line))).collect()
}

fn inode_of(dir: &Path, entry: &Entry) -> Option<u64> {
    disk::metadata(&dir.join(&entry.name)).ok().map(|file| file.inode)
}

fn link(directory: &Directory, dir: &Path, entry: &Entry) -> io::Result<()> {
    disk::link(&directory.path.join(&entry.name), &dir.join(&entry.name))
}

fn write_manifest(dir: &Path, manifest: &Manifest) -> io::Result<()> {
    disk::replace(&dir.join(MANIFEST), manifest.to_string().as_bytes())
}

/// The text of the file `about`.
fn about(deletion: &Deletion, files: &RecoveryFiles) -> String {
    let snapshot =
        files.snapshot_s.map(|unix_s| format!("snapshot {unix_s}\n")).unwrap_or_default();
    let Who { user, addr, name } = &deletion.who;
    format!(
        "id {}\nlast {}\ncommand {}\ndb {}\nkeys {}\nexample {}\nmemory {}\n\
         user {user}\naddr {addr}\nname {name}\n{snapshot}",
        deletion.id,
        deletion.last_s,
        deletion.verb.name(),
        deletion.db,
        deletion.keys,
        deletion.example,
        deletion.memory,
    )
}

/// Reads the deletion that the files in `dir` can undo. Fails with "not found" if the directory
/// is incomplete.
pub(super) fn read_about(dir: &Path) -> io::Result<Deletion> {
    let text = read_whole_lines(&dir.join(ABOUT))?;
    parse_about(dir, &text).ok_or_else(|| io::Error::other("its file 'about' is invalid"))
}

fn parse_about(dir: &Path, text: &str) -> Option<Deletion> {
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
        files: Some(RecoveryFiles { dir: dir.to_owned(), snapshot_s, is_exact: false }),
        ..Deletion::default()
    })
}

/// Lists the deletions whose files an earlier process has retained. Runs after the load, and before
/// the first write.
pub(crate) fn take_up(engine: &Engine, aof: &Aof, settings: &Settings) {
    let stem = stem(settings);
    let mut deletions = Vec::new();
    for dir in paths_in(&settings.dir.join(PARENT)) {
        let name = dir.file_name().unwrap_or_default().to_string_lossy();
        if name.strip_prefix(&stem).is_none_or(|id| id.parse::<u64>().is_err()) {
            continue;
        }
        let shown = settings.shown(&dir);
        match take_up_one(&dir) {
            Ok(Some(deletion)) => deletions.push(deletion),
            Ok(None) => {
                log::notice(&format!("Removing {shown}: it was released, or nothing was deleted"));
                remove(&dir);
            }
            Err(error) => log::warning(&format!(
                "The deletion that {shown} is held for cannot be undone: {}. The files stay until \
                 you delete them.",
                reason(&error)
            )),
        }
    }
    engine.diagnostics.deletions.lock().take_up(deletions);
    follow(&aof.state(), engine);
}

/// Reads the deletion retained in `dir`, and forgets its records that are missing from the
/// files. Returns `None` if the directory is incomplete, or if the deletion has not reached the
/// disk.
fn take_up_one(dir: &Path) -> io::Result<Option<Deletion>> {
    let deletion = match read_about(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        other => other?,
    };
    let mut lines = String::new();
    for (name, record) in read_marks(dir)? {
        if record.end <= disk::metadata(&dir.join(&name))?.bytes {
            lines.push_str(&mark_line(&name, &record));
            continue;
        }
        if lines.is_empty() {
            return Ok(None);
        }
        // Other records are about to take the place of the lost ones.
        disk::replace(&dir.join(MARKS), lines.as_bytes())?;
        break;
    }
    Ok(Some(deletion))
}

/// The paths in a directory; none if it cannot be read.
fn paths_in(dir: &Path) -> Vec<PathBuf> {
    disk::list(dir).into_iter().flatten().map(|name| dir.join(name)).collect()
}

fn with_files(engine: &Engine) -> Vec<(Deletion, RecoveryFiles)> {
    let deletions = engine.diagnostics.deletions.lock();
    deletions.all().iter().filter_map(|it| Some((it.clone(), it.files.clone()?))).collect()
}

fn take_files(engine: &Engine, id: u64) -> Option<RecoveryFiles> {
    engine.diagnostics.deletions.lock().take_files(id)
}

/// Adds the AOF's new incremental files to each set of retained files that they continue.
pub(super) fn follow(state: &State, engine: &Engine) {
    for (deletion, files) in
        with_files(engine).into_iter().filter(|(_, files)| files.snapshot_s.is_none())
    {
        // The first mark creates the directory, with all files that exist by then.
        let is_exact = !disk::may_exist(&files.dir) || extend(state, &files.dir).is_some();
        let mut deletions = engine.diagnostics.deletions.lock();
        if let Some(files) = deletions.find(deletion.id).and_then(|it| it.files.as_mut()) {
            files.is_exact = is_exact;
        }
    }
}

/// Links missing incremental files into the retained directory `dir`. Returns `None` if that
/// fails, or if the running AOF does not continue the retained files.
fn extend(state: &State, dir: &Path) -> Option<()> {
    if state.phase != Phase::Complete {
        return None;
    }
    let directory = &state.directory;
    let mut manifest = read_manifest(&dir.join(MANIFEST)).ok()?;
    // Files are compared by inode, because a new AOF may use the same names again.
    let last = inode_of(dir, manifest.increments.last()?)?;
    let live = &directory.manifest.increments;
    let known = live.iter().position(|entry| inode_of(&directory.path, entry) == Some(last))?;
    for entry in &live[known + 1..] {
        link(directory, dir, entry).ok()?;
        manifest.increments.push(entry.clone());
        write_manifest(dir, &manifest).ok()?;
    }
    Some(())
}

/// Removes the files retained for deletions when they expire or the disk lacks room. Runs once a
/// second.
pub(crate) fn remove_expired(engine: &Engine, aof: &Aof) {
    /// Time after which the AOF must have written a deletion's record, in seconds.
    const MARKED_AFTER_S: i64 = 60;
    loop {
        // The list's lock is released before any file is removed.
        let trimmed = engine.diagnostics.deletions.lock().trim();
        let Some(deletion) = trimmed else { break };
        if let Some(files) = deletion.files {
            remove(&files.dir);
        }
    }
    let all = with_files(engine);
    if all.is_empty() {
        return;
    }
    follow(&aof.state(), engine);

    let runtime = engine.runtime();
    let now_s = engine.host.now().unix_ms.seconds();
    let mut staying = Vec::new();
    for (deletion, files) in all {
        let age_s = now_s - deletion.last_s;
        let has_expired = age_s >= runtime.settings.backup.recovery_hold_s && !deletion.is_busy();
        let is_over = has_expired || (age_s >= MARKED_AFTER_S && !disk::may_exist(&files.dir));
        if is_over && release(engine, deletion.id) {
            continue;
        }
        staying.push((deletion, files));
    }
    // One directory is released at a time. The next call measures the free space again.
    if let Some((oldest, _)) = staying.first()
        && lacks_space(&runtime.settings, staying.iter().map(|(_, files)| &files.dir))
    {
        release(engine, oldest.id);
        let what = oldest.summary();
        log::warning(&format!(
            "Disk space is short: released the files that could undo this: {what}"
        ));
    }
}

/// Removes the files retained to undo a deletion. Returns false if none are retained any more.
fn release(engine: &Engine, id: u64) -> bool {
    let Some(files) = take_files(engine, id) else { return false };
    remove(&files.dir);
    true
}

/// Whether the files retained to undo deletions take space that the server may need for its own
/// files.
fn lacks_space<'p>(settings: &Settings, all: impl Iterator<Item = &'p PathBuf>) -> bool {
    let size = |path: PathBuf| disk::metadata(&path).ok().map(|file| (file.inode, file.bytes));
    let live = paths_in(&settings.append_dir).into_iter().chain([settings.dbfilename.clone()]);
    let live = BTreeMap::from_iter(live.filter_map(size));
    let sizes = BTreeMap::from_iter(all.flat_map(|dir| paths_in(dir)).filter_map(size));
    // A held file takes space of its own only once the server has replaced it.
    let extra: u64 =
        sizes.iter().filter(|(inode, _)| !live.contains_key(inode)).map(|it| it.1).sum();
    let Ok(space) = disk::space(&settings.dir) else { return false };
    // The notes of a recovery directory are a few lines. Releasing it for those would free nothing.
    extra > 64 << 10 && space.free < extra + live.values().sum::<u64>()
}

fn give_up(files: &RecoveryFiles, error: &io::Error) {
    log::warning(&format!(
        "A mass deletion cannot be undone: holding its files failed: {}",
        reason(error)
    ));
    remove(&files.dir);
}

/// Removes a directory of AOF files that are no longer needed for an undo.
pub(crate) fn remove(dir: &Path) {
    match try_remove(dir) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            log::warning(&format!("Cannot remove {}: {}", dir.display(), reason(&error)));
        }
        _ => {}
    }
}

/// Like [`remove`], for a caller that reports the error.
pub(crate) fn try_remove(dir: &Path) -> io::Result<()> {
    // `about` is removed first and durably, so that a partly removed directory never looks whole.
    match disk::remove(&dir.join(ABOUT)) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        _ => disk::sync_directory(dir)?,
    }
    disk::remove_directory(dir)
}
