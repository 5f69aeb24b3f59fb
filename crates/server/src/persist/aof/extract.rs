//! The second process of a recovery: finds the deleted keys in a hold, and prints them.
//!
//! The process loads the held files up to the first marked record, and replays them to the last one. Before each
//! marked record, it prints the keys that the record's DELs and flushes name. A record is a command, a
//! script or a transaction, so a key returns with a value that other clients could have seen.
//!
//! **Later writes win.** A key that a later record has written is reported as kept, even if it has been
//! deleted again. A DEL that found nothing to delete is in no file, and so is not seen. Keys follow their
//! database through SWAPDB.
//!
//! Output: one RESP array for each key: database, name, expiry or 0, the payload of RESTORE, and 1 or 0 for
//! a blessing. The payload of a kept key is empty. A key that has expired by now is left out. A flush of
//! database 0 adds an array for the definitions of each service: the name and the content of its aux field.
//! No file is changed.

use std::collections::{BTreeSet, HashMap};
use std::io::{self, BufWriter, Seek, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ochre_aof::manifest::Manifest;
use ochre_aof::verify::{Tail, verify};
use ochre_aof::walk::{Step, Walk};
use ochre_base::clock::UnixTime;
use ochre_base::num::parse_i64;
use ochre_command::keys::each_key;
use ochre_command::spec::{Databases, KeyFlags};
use ochre_disk::File;
use ochre_engine::engine::Engine;
use ochre_engine::maintenance::spill;
use ochre_engine::request::replay::{Refusal, Replay};
use ochre_families::dump::value_ref;
use ochre_keyspace::cold::{ReadError, Reader, Spiller};
use ochre_keyspace::db::{Db, Key, Stored, TextBuffer};
use ochre_keyspace::entry::Entry;
use ochre_keyspace::lazyfree::LazyFree;
use ochre_keyspace::shard::DbIndex;
use ochre_observe::deletions::Verb;
use ochre_rdb::Dialect;
use ochre_resp::push_command;

use super::directory::read_manifest;
use super::error::{AofError, ManifestError};
use super::load::read_all;
use super::recover::RecoveryPoint;
use super::recovery_files::{MANIFEST, read_about, read_marks};
use super::undo::exit_unless_payload_fits;
use crate::persist::load::Destination;
use crate::process::reason;

/// The reason that the deleted keys cannot be read from the files retained to undo a deletion.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ExtractError {
    #[error("{}", reason(.0))]
    Io(#[from] io::Error),
    #[error("the held files are gone: {}", reason(.0))]
    Gone(io::Error),
    #[error(transparent)]
    Manifest(#[from] ManifestError),
    #[error(transparent)]
    Load(#[from] AofError),
    #[error(transparent)]
    Cold(#[from] ReadError),
    #[error("{name} is not held")]
    NotHeld { name: String },
    #[error("the place of the deletion in the AOF is not known")]
    NoMarks,
    #[error("{path}: {}", reason(.error))]
    Read { path: PathBuf, error: io::Error },
    #[error("{path} is corrupt: {why}")]
    Damaged { path: PathBuf, why: String },
    #[error("{path} is corrupt at offset {offset}: {why}")]
    Syntax { path: PathBuf, offset: u64, why: &'static str },
    #[error("{path} does not have the deletion's record")]
    RecordMissing { path: PathBuf },
    #[error("{}", .0.reason)]
    Refused(Refusal),
}

/// The position of a command in the retained AOF files. Positions sort in execution order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    /// Index of the incremental file.
    file: usize,
    /// Byte offset in that file.
    offset: u64,
}

/// The position after all files.
const END: Position = Position { file: usize::MAX, offset: 0 };

/// A command in the AOF files retained to undo a deletion.
struct Logged<'a> {
    at: Position,
    /// The index of the command's record among the records of the deletion; `None` if it is not one
    /// of them.
    mark: Option<usize>,
    db: DbIndex,
    args: &'a [&'a [u8]],
}

/// Calls `visit` with the offset, database and arguments of each command before `stop`. Returns the end
/// of the last whole record.
fn read_file(
    path: &Path,
    stop: u64,
    mut visit: impl FnMut(u64, DbIndex, &[&[u8]]) -> Result<(), ExtractError>,
) -> Result<u64, ExtractError> {
    let failed = |error| ExtractError::Read { path: path.to_owned(), error };
    let mut file = File::open(path).map_err(failed)?;

    // The server may write faster than this reads, so the reading ends at the present size.
    let bytes = file.metadata().map_err(failed)?.bytes;
    let verdict = verify(&mut file, 0..bytes).map_err(failed)?;
    if let Tail::Damaged(why) = verdict.tail {
        return Err(ExtractError::Damaged { path: path.to_owned(), why });
    }

    file.rewind().map_err(failed)?;
    let stop = stop.min(verdict.good);
    let mut walk = Walk::new(file, Vec::new(), 0).stop_at(stop);
    let mut db = 0;

    loop {
        match walk.step(1).map_err(failed)? {
            Step::Commands => match Vec::from_iter(walk.args())[..] {
                [name, index] if name.eq_ignore_ascii_case(b"select") => {
                    db = parse_i64(index).and_then(|index| index.try_into().ok()).unwrap_or(db);
                }
                [name]
                    if name.eq_ignore_ascii_case(b"multi")
                        || name.eq_ignore_ascii_case(b"exec") => {}
                ref args => visit(walk.offset(), db, args)?,
            },
            Step::Note(_) => {}
            Step::End | Step::Cut => return Ok(walk.good()),
            Step::Broken(why) => {
                return Err(ExtractError::Syntax {
                    path: path.to_owned(),
                    offset: walk.offset(),
                    why,
                });
            }
        }
    }
}

fn verb_of(args: &[&[u8]]) -> Option<Verb> {
    match &args.first()?.to_ascii_lowercase()[..] {
        b"del" | b"unlink" => Some(Verb::Del),
        b"flushdb" => Some(Verb::FlushDb),
        b"flushall" => Some(Verb::FlushAll),
        _ => None,
    }
}

/// A database, identified by the number that it had when the deletion began.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Origin(DbIndex);

/// The keys that one AOF record of a mass deletion removes.
#[derive(Debug, Default)]
struct Victims {
    flushed: BTreeSet<Origin>,
    named: BTreeSet<(Origin, Vec<u8>)>,
}

/// The deletions, writes and swaps from the start of the mass deletion to the end of the AOF files.
#[derive(Debug, Default)]
struct Later {
    /// The deleted keys of each record of the mass deletion.
    victims: Vec<Victims>,
    /// The last write of each key.
    written: HashMap<(Origin, Box<[u8]>), Position>,
    swaps: Vec<Swap>,
}

/// A SWAPDB in the retained AOF files.
#[derive(Debug)]
struct Swap {
    at: Position,
    first: DbIndex,
    second: DbIndex,
}

/// The number that a database has on the other side of a SWAPDB.
fn swapped(db: DbIndex, swap: &Swap) -> DbIndex {
    if db == swap.first {
        swap.second
    } else if db == swap.second {
        swap.first
    } else {
        db
    }
}

impl Later {
    /// The number that `db` had when the deletion began, given the SWAPDB commands read so far.
    fn origin(&self, db: DbIndex) -> Origin {
        Origin(self.swaps.iter().rfold(db, swapped))
    }

    /// The number that a database has before the command at `at`.
    fn number(&self, origin: Origin, at: Position) -> DbIndex {
        self.swaps.iter().take_while(|swap| swap.at < at).fold(origin.0, swapped)
    }

    /// Records the keys that a command deletes or writes, or the databases that it swaps.
    fn note(&mut self, engine: &Engine, command: Logged<'_>) {
        let Logged { at, mark, db, args } = command;
        let origin = self.origin(db);
        if let Some(mark) = mark
            && let Some(verb) = verb_of(args)
        {
            let Victims { flushed, named } = &mut self.victims[mark];
            return match verb {
                Verb::Del => named.extend(args[1..].iter().map(|name| (origin, name.to_vec()))),
                Verb::FlushDb => flushed.extend([origin]),
                Verb::FlushAll => flushed.extend((0..engine.runtime().databases).map(Origin)),
            };
        }

        let Some(row) = engine.registry.resolve(args) else { return };
        let named = row.spec.databases.positions(args);
        let named = Vec::from_iter(named.filter_map(|at| parse_i64(args[at])?.try_into().ok()));

        // SWAPDB, MOVE and COPY.
        let origins = match (row.spec.databases, &named[..]) {
            (Databases::Arguments, &[first, second]) => {
                return self.swaps.push(Swap { at, first, second });
            }
            (Databases::AlsoAt(_), &[other]) => vec![origin, self.origin(other)],
            (Databases::AlsoOption(_), &[.., other]) => vec![self.origin(other)],
            _ => vec![origin],
        };

        each_key(&row.spec, args, |key, flags| {
            if !flags.intersects(KeyFlags::RO | KeyFlags::NOT_KEY) {
                self.written.extend(origins.iter().map(|origin| ((*origin, args[key].into()), at)));
            }
        });
    }
}

struct Extractor<'a> {
    engine: &'static Engine,
    dir: &'a Path,
    manifest: &'a Manifest,
    /// The AOF records of the mass deletion, in order.
    marks: &'a [Range<Position>],
    later: Later,
}

/// Prints the deleted keys from the files retained in `dir`. The engine must be empty.
pub(crate) fn run(engine: &'static Engine, dir: &Path) -> Result<(), ExtractError> {
    let deletion = read_about(dir).map_err(ExtractError::Gone)?;
    // The manifest is read last, so that it has the file of every mark.
    let records = read_marks(dir)?;
    let manifest = read_manifest(&dir.join(MANIFEST))?;
    let mut marks = Vec::new();
    for (name, record) in records {
        let Some(file) = manifest.increments.iter().position(|entry| entry.name == name) else {
            return Err(ExtractError::NotHeld { name });
        };
        marks.push(Position { file, offset: record.start }..Position { file, offset: record.end });
    }

    let until = marks.first().map(|first| RecoveryPoint {
        // The loader counts the base file too.
        file: first.start.file + usize::from(manifest.base.is_some()),
        name: manifest.increments[first.start.file].name.clone(),
        offset: first.start.offset,
    });
    let settings = &engine.settings();
    read_all(engine, dir, &manifest, settings, &|| engine.host.now(), until.as_ref())?;

    let mut extractor =
        Extractor { engine, dir, manifest: &manifest, marks: &marks, later: Later::default() };
    let out = &mut BufWriter::new(io::stdout().lock());
    if let Some(first) = marks.first() {
        extractor.later = extractor.read_later(first.start)?;
        extractor.replay(first.start..marks[marks.len() - 1].end, out)?;
    } else if deletion.files.is_some_and(|files| files.snapshot_s.is_some()) {
        // A held snapshot has no record of the flush, so the flush is taken to follow its end.
        let args = &[deletion.verb.name().as_bytes()];
        extractor.later.victims.push(Victims::default());
        extractor.later.note(engine, Logged { at: END, mark: Some(0), db: deletion.db, args });
        extractor.print_victims(&extractor.later.victims[0], &(END..END), out)?;
    } else {
        return Err(ExtractError::NoMarks);
    }
    Ok(out.flush()?)
}

impl Extractor<'_> {
    /// Calls `visit` with each command in `span`.
    fn read(
        &self,
        span: Range<Position>,
        mut visit: impl FnMut(Logged<'_>) -> Result<(), ExtractError>,
    ) -> Result<(), ExtractError> {
        for (file, entry) in self.manifest.increments.iter().enumerate() {
            if file < span.start.file || file > span.end.file {
                continue;
            }

            let path = self.dir.join(&entry.name);
            let stop = if file == span.end.file { span.end.offset } else { u64::MAX };
            // Each file is read from its start, because an earlier SELECT names the database.
            let end = read_file(&path, stop, |offset, db, args| {
                let at = Position { file, offset };
                if at < span.start {
                    return Ok(());
                }
                let next = self.marks.partition_point(|mark| mark.end <= at);
                let mark = self.marks.get(next).is_some_and(|it| it.contains(&at)).then_some(next);
                visit(Logged { at, mark, db, args })
            })?;

            if file == span.end.file && end != stop {
                return Err(ExtractError::RecordMissing { path });
            }
        }
        Ok(())
    }

    fn read_later(&self, start: Position) -> Result<Later, ExtractError> {
        let mut later = Later::default();
        later.victims.resize_with(self.marks.len(), Victims::default);
        self.read(start..END, |command| {
            later.note(self.engine, command);
            Ok(())
        })?;
        Ok(later)
    }

    fn replay(&self, span: Range<Position>, out: &mut impl Write) -> Result<(), ExtractError> {
        let mut replay = Replay::new(self.engine, LazyFree::inline(), self.engine.host.now());
        let mut request = Vec::new();
        let mut printed = None;
        let mut spiller = Spiller::new(0);
        let destination = Destination { engine: self.engine, aside: None };
        self.read(span, |Logged { mark, db, args, .. }| {
            // A record may have several commands. Its keys are printed before the first one runs.
            if let Some(mark) = mark
                && printed != Some(mark)
            {
                printed = Some(mark);
                self.print_victims(&self.later.victims[mark], &self.marks[mark], out)?;
            }
            request.clear();
            if replay.db() != db {
                push_command(&mut request, &["SELECT", &db.to_string()]);
            }
            push_command(&mut request, args);
            replay.run(&mut request).map_err(ExtractError::Refused)?;
            spill::keep_limit(self.engine, &mut spiller, &destination, Duration::MAX);
            Ok(())
        })
    }

    /// Prints the keys that a record is about to remove.
    fn print_victims(
        &self,
        victims: &Victims,
        record: &Range<Position>,
        out: &mut impl Write,
    ) -> Result<(), ExtractError> {
        let shards = &self.engine.shards;
        let db = |origin| self.later.number(origin, record.start);
        for (origin, name) in victims.named.iter().filter(|it| !victims.flushed.contains(&it.0)) {
            let key = Key::new(name);
            shards.visit(shards.of(key.hash), |shard| {
                let data = shard.db(db(*origin));
                let entry = data.find(key).map(|slot| data.entry(slot));
                self.print(*origin, data, entry.into_iter(), record.end, out)
            })?;
        }

        // One database after another, because each change costs the reader a round trip.
        for &origin in &victims.flushed {
            for id in shards.ids() {
                shards.visit(id, |shard| {
                    let data = shard.db(db(origin));
                    let entries = data.table().iter().map(|value| data.entry_of(value));
                    self.print(origin, data, entries, record.end, out)
                })?;
            }
        }

        if victims.flushed.iter().any(|origin| db(*origin) == 0) {
            for (name, saved) in self.engine.services.all().iter().filter_map(|it| it.save()) {
                let mut line = Vec::new();
                push_command(&mut line, &[name.as_bytes(), &saved]);
                out.write_all(&line)?;
            }
        }
        Ok(())
    }

    /// Prints keys that the record up to `end` has deleted. Cold values are read in batches.
    fn print<'d>(
        &self,
        origin: Origin,
        data: &'d Db,
        entries: impl Iterator<Item = Entry<'d>>,
        end: Position,
        out: &mut impl Write,
    ) -> Result<(), ExtractError> {
        const BATCH: usize = 64;

        let dump = |stored: Stored<'_>| {
            let dialect = Dialect::REDIS_8.compress(false);
            ochre_rdb::dump(value_ref(&stored, &mut TextBuffer::default()), &dialect)
        };
        let mut entries = entries.filter(|entry| entry.is_live(self.engine.host.now().unix_ms));
        let mut reader = Reader::default();
        let mut cold = Vec::new();
        loop {
            let mut batch = std::mem::take(&mut cold);
            batch.extend(entries.by_ref().take(BATCH - batch.len()));
            if batch.is_empty() {
                return Ok(());
            }
            for entry in batch {
                let payload = match self.later.written.get(&(origin, entry.key.into())) {
                    Some(last) if *last >= end => Some(Ok(Vec::new())),
                    _ => reader.with_stored(data, &entry, dump),
                };
                match payload {
                    Some(payload) => out.write_all(&self.line(origin, &entry, &payload?))?,
                    None => cold.push(entry),
                }
            }
            reader.read(&self.engine.shards)?;
        }
    }

    fn line(&self, origin: Origin, entry: &Entry<'_>, payload: &[u8]) -> Vec<u8> {
        exit_unless_payload_fits(payload.len());
        let db = self.later.number(origin, END).to_string();
        let expiry = entry.expiry.map_or(0, UnixTime::as_millis).to_string();
        let blessing = if entry.is_blessed() { b"1" } else { b"0" };

        let mut line = Vec::new();
        push_command(&mut line, &[db.as_bytes(), entry.key, expiry.as_bytes(), payload, blessing]);
        line
    }
}
