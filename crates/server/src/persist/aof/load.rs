//! Loads the AOF: the base file, then the incremental files in order. Commands take the normal
//! execution path, on several threads ([`super::replay`]).
//!
//! No key expires during the load, and expired keys in the base file are kept, because later
//! commands may depend on them. The AOF mutex is not held while reading.
//!
//! **The disk is not believed.** Each file is checked against its seals before its commands run
//! (`ochre_aof::verify`). A torn tail is moved to a file of its own (`aof-load-truncated`). Damage
//! fails the start, and changes no file. The check of a command needs memory for all of it, so files of commands
//! are checked before the base has filled the container.

use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use ochre_aof::manifest::{Manifest, Part};
use ochre_aof::verify::{Tail, Verdict, verify};
use ochre_base::clock::Now;
use ochre_config::Settings;
use ochre_disk::File;
use ochre_engine::actions::group;
use ochre_engine::engine::Engine;
use ochre_rdb::format::COMPRESSED_MAGIC;

use super::command_base::Head;
use super::directory::sizes;
use super::error::{AofError, FileError};
use super::recover::RecoveryPoint;
use super::replay::{Commands, End, replay};
use crate::persist::load::{LoadOptions, Origin, load_from, seconds_since, succeed};
use crate::persist::{identity, keep};
use crate::process::log;

/// The AOF file being loaded.
struct Source<'a> {
    path: PathBuf,
    name: &'a str,
    is_base: bool,
    bytes: u64,
    /// Total size of the preceding files.
    before: u64,
    /// No data follows this file, so a torn tail may be truncated. A rewrite may have left an empty
    /// incremental file after it.
    is_last: bool,
    /// The file is the result of a rewrite, so a prefix of it is not an earlier state of the data.
    is_rewritten: bool,
    /// Offset at which recovery stops.
    stop: Option<u64>,
}

impl Source<'_> {
    fn fail(&self, error: FileError) -> AofError {
        AofError::File { path: self.path.clone(), error: Box::new(error) }
    }
}

/// Loads the files of a manifest, and returns the verdict on each.
pub(crate) fn read_all(
    engine: &'static Engine,
    dir: &Path,
    manifest: &Manifest,
    settings: &Settings,
    now: &dyn Fn() -> Now,
    until: Option<&RecoveryPoint>,
) -> Result<Vec<Verdict>, AofError> {
    let began = now();
    let sizes = sizes(dir, manifest)?;
    let mut sources = Vec::new();

    for (at, entry) in manifest.files().enumerate() {
        let source = Source {
            path: dir.join(&entry.name),
            name: &entry.name,
            is_base: entry.part == Part::Base,
            bytes: sizes[at],
            before: sizes[..at].iter().sum(),
            is_last: sizes[at + 1..].iter().all(|&bytes| bytes == 0),
            is_rewritten: entry.part == Part::Base && manifest.base_bytes.is_some(),
            stop: until.filter(|place| place.file == at).map(|place| place.offset),
        };
        if source.is_rewritten && source.stop.is_none() {
            manifest.check_base(source.bytes).map_err(AofError::ShortBase)?;
        }

        let verdict = check_ahead(engine, &source, settings).map_err(|error| source.fail(error))?;
        let is_last = source.stop.is_some();
        sources.push((source, verdict));
        if is_last {
            break;
        }
    }

    let mut verdicts = Vec::new();
    for (source, verdict) in sources {
        let file_began = now();
        let verdict = read(engine, &source, verdict, settings, file_began);
        verdicts.push(verdict.map_err(|error| source.fail(error))?);
        log::notice(&format!(
            "DB loaded from {} file {}: {} seconds",
            if source.is_base { "base" } else { "incr" },
            source.name,
            seconds_since(file_began, now())
        ));
    }

    let seconds = seconds_since(began, now());
    log::notice(&format!("DB loaded from append only file: {seconds} seconds"));
    Ok(verdicts)
}

/// Whether a file begins with a snapshot. Leaves the file at its start.
pub(crate) fn begins_with_snapshot(file: &mut File) -> io::Result<bool> {
    let mut magic = Vec::new();
    file.take(6).read_to_end(&mut magic)?;
    file.rewind()?;
    Ok([&b"REDIS"[..], b"VALKEY", COMPRESSED_MAGIC].iter().any(|it| magic.starts_with(it)))
}

/// The verdict on a file of commands. Those behind a snapshot can be found only by loading it.
fn check_ahead(
    engine: &'static Engine,
    source: &Source<'_>,
    settings: &Settings,
) -> Result<Option<Verdict>, FileError> {
    let mut file = File::open(&source.path).map_err(FileError::Open)?;
    if begins_with_snapshot(&mut file)? {
        return Ok(None);
    }
    Ok(Some(check(engine, &mut file, 0, source, settings)?))
}

/// The verdict on a file's commands, which begin at the offset `at`.
fn check(
    engine: &'static Engine,
    file: &mut File,
    at: u64,
    source: &Source<'_>,
    settings: &Settings,
) -> io::Result<Verdict> {
    let mut reader = UntilShutdown { engine, file };
    let verdict = verify(&mut reader, at..source.bytes)?;
    let is_unsealed = verdict.sealed < verdict.good && !matches!(verdict.tail, Tail::Damaged(_));
    if is_unsealed && source.is_last && identity::was_always_synced(settings) {
        // These commands were never acknowledged, and would cost the node its position in its group.
        return Ok(Verdict { tail: Tail::Torn, ..verify(&mut reader, at..verdict.sealed)? });
    }
    Ok(verdict)
}

/// Loads one file: an RDB, commands, or an RDB preamble followed by commands. `verdict` is that of
/// [`check_ahead`].
fn read(
    engine: &'static Engine,
    source: &Source<'_>,
    verdict: Option<Verdict>,
    settings: &Settings,
    now: Now,
) -> Result<Verdict, FileError> {
    let mut file = File::open(&source.path).map_err(FileError::Open)?;
    let mut at = 0;
    if begins_with_snapshot(&mut file)? {
        log::notice(&format!("Reading RDB base file {} on AOF loading...", source.name));
        let membership = Origin::read(&mut file).membership;
        group::with(engine, |machine| machine.adopt(membership));
        file.rewind()?;
        let options = LoadOptions {
            before: source.before,
            keep_expired: true,
            ..LoadOptions::standalone(now, Some(source.bytes))
        };
        let (_, (rest, _)) = load_from(engine, &mut file, &options)?;
        // The RDB reader has read ahead. The commands begin with those bytes.
        at = file.stream_position()? - rest.len() as u64;
    } else if let Some(head) = Head::read(&mut file)? {
        succeed(engine, head.predecessor);
    }

    let verdict = match verdict {
        Some(verdict) => verdict,
        None => check(engine, &mut file, at, source, settings)?,
    };
    if verdict.good == 0 && source.name.ends_with(".base.rdb") {
        // An emptied base would pass for an AOF without commands.
        return Err(FileError::NoSnapshot);
    }

    // A recovery that stops before the damage does not need the rest of the file.
    let stop = source.stop.filter(|stop| *stop <= verdict.good);
    if stop.is_none() {
        check_tail(source, &verdict, settings)?;
    }
    warn_of_unchecked(source, &verdict);

    file.seek(SeekFrom::Start(at))?;
    let commands = Commands {
        read: file,
        ahead: Vec::new(),
        at,
        before: source.before,
        stop: stop.unwrap_or(verdict.good),
    };
    if let End::Cut(offset) = replay(engine, commands, ochre_os::thread::cpus())? {
        return Err(FileError::Changed { offset });
    }

    // The file is changed only after all its commands have been accepted.
    if stop.is_none() && verdict.tail == Tail::Torn {
        cut_tail(source, verdict.good, settings)?;
    }
    Ok(verdict)
}

/// Fails unless the file is whole, or has a torn tail that may be cut off.
fn check_tail(
    source: &Source<'_>,
    verdict: &Verdict,
    settings: &Settings,
) -> Result<(), FileError> {
    let offset = verdict.good;
    let why = match &verdict.tail {
        Tail::Whole => return Ok(()),
        _ if source.is_rewritten => return Err(FileError::DamagedBase { offset }),
        Tail::Torn if source.is_last && settings.aof_load_truncated => return Ok(()),
        Tail::Torn if source.is_last => return Err(FileError::Torn),
        Tail::Torn => "Unexpected end of file, and it is not the last file",
        Tail::Damaged(why) => why,
    };
    Err(FileError::Damaged { name: source.name.to_owned(), offset, why: why.to_owned() })
}

fn warn_of_unchecked(source: &Source<'_>, verdict: &Verdict) {
    let name = source.name;
    if let Some(part) = &verdict.edited {
        log::warning(&format!(
            "{name} was edited: the part at offset {} has another length than its note. It is loaded \
             unchecked. BGREWRITEAOF ends this warning.",
            part.start
        ));
    }
    if verdict.sealed < verdict.good {
        log::warning(&format!(
            "{name} has no checksum from offset {} on, so that part is loaded unchecked. Another \
             server has written it, or a write was interrupted.",
            verdict.sealed
        ));
    }
}

fn cut_tail(source: &Source<'_>, good: u64, settings: &Settings) -> Result<(), FileError> {
    log::warning("!!! Warning: short read while loading the AOF file !!!");
    log::warning(&format!("!!! Truncating the AOF at offset {good} !!!"));
    let bytes = source.bytes - good;
    let copy = keep::cut_tail(&source.path, good)
        .map_err(|error| FileError::TailNotKept { bytes, error })?;
    let copy = settings.shown(&copy);
    log::warning(&format!("The {bytes} bytes that were cut off are kept in {copy}"));
    log::warning("AOF loaded anyway because aof-load-truncated is enabled");
    Ok(())
}

/// A file whose reads fail once the server shuts down, because checking a large one takes long.
struct UntilShutdown<'a> {
    engine: &'a Engine,
    file: &'a mut File,
}

impl Read for UntilShutdown<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.engine.is_stopping() {
            return Err(io::Error::other("the server is shutting down"));
        }
        self.file.read(buffer)
    }
}

impl Seek for UntilShutdown<'_> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.file.seek(to)
    }
}
