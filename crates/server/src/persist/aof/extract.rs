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
//! Output: one RESP array for each key: database, name, expiry or 0, and the payload of RESTORE. The
//! payload of a kept key is empty. A key that has expired by now is left out. No file is changed.

use std::collections::{BTreeSet, HashMap};
use std::io::{BufWriter, Seek, Write};
use std::ops::Range;
use std::path::Path;

use ochre_aof::manifest::Manifest;
use ochre_aof::verify::{Tail, verify};
use ochre_aof::walk::{Step, Walk};
use ochre_base::num::parse_i64;
use ochre_command::keys::each_key;
use ochre_command::spec::{Databases, KeyFlags};
use ochre_disk::File;
use ochre_engine::engine::Engine;
use ochre_engine::request::replay::Replay;
use ochre_families::dump::value_ref;
use ochre_keyspace::db::{Db, Key};
use ochre_keyspace::entry::Entry;
use ochre_keyspace::lazyfree::LazyFree;
use ochre_keyspace::shard::DbIndex;
use ochre_observe::deletions::Verb;
use ochre_rdb::Dialect;
use ochre_resp::push_command;

use super::directory::read_manifest;
use super::holds::{MANIFEST, read_about, read_marks};
use super::load::read_all;
use super::recover::Place;
use crate::process::reason;

/// The place of a command: the index of its incremental file, and its offset there.
type Position = (usize, u64);

/// The place after all files.
const END: Position = (usize::MAX, 0);

/// Calls `visit` with the offset, database and arguments of each command before `stop`. Returns the end
/// of the last whole record.
fn read_file(
    path: &Path,
    stop: u64,
    mut visit: impl FnMut(u64, DbIndex, &[&[u8]]) -> Result<(), String>,
) -> Result<u64, String> {
    let failed = |error| format!("{}: {}", path.display(), reason(&error));
    let mut file = File::open(path).map_err(failed)?;
    // The server may write faster than this reads, so the reading ends at the present size.
    let bytes = file.metadata().map_err(failed)?.bytes;
    let verdict = verify(&mut file, 0..bytes).map_err(failed)?;
    if let Tail::Damaged(why) = verdict.tail {
        return Err(format!("{} is corrupt: {why}", path.display()));
    }
    file.rewind().map_err(failed)?;
    let stop = stop.min(verdict.good);
    let (mut walk, mut db) = (Walk::new(file, Vec::new(), 0).stop_at(stop), 0);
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
                return Err(format!(
                    "{} is corrupt at offset {}: {why}",
                    path.display(),
                    walk.offset()
                ));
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

/// A database, by the number that it had at the first mark.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Origin(DbIndex);

/// The keys that one marked record deletes.
#[derive(Debug, Default)]
struct Victims {
    flushed: BTreeSet<Origin>,
    named: BTreeSet<(Origin, Vec<u8>)>,
}

/// All that has happened from the first mark to the end of the files.
#[derive(Debug, Default)]
struct Later {
    /// For each mark, its victims.
    victims: Vec<Victims>,
    /// The last write of each key.
    written: HashMap<(Origin, Box<[u8]>), Position>,
    swaps: Vec<(Position, [DbIndex; 2])>,
}

fn swapped(db: DbIndex, (_, [a, b]): &(Position, [DbIndex; 2])) -> DbIndex {
    [(a, b), (b, a)].into_iter().find(|(from, _)| **from == db).map_or(db, |(_, to)| *to)
}

impl Later {
    /// The origin of a database, after the swaps that have been read so far.
    fn origin(&self, db: DbIndex) -> Origin {
        Origin(self.swaps.iter().rfold(db, swapped))
    }

    /// The number that a database has before the command at `at`.
    fn number(&self, origin: Origin, at: Position) -> DbIndex {
        self.swaps.iter().take_while(|(place, _)| *place < at).fold(origin.0, swapped)
    }

    /// Notes one command. `mark` is the index of its record, if that is marked.
    fn note(
        &mut self,
        engine: &Engine,
        (at, mark): (Position, Option<usize>),
        db: DbIndex,
        args: &[&[u8]],
    ) {
        let origin = self.origin(db);
        if let (Some(mark), Some(verb)) = (mark, verb_of(args)) {
            let Victims { flushed, named } = &mut self.victims[mark];
            return match verb {
                Verb::Del => named.extend(args[1..].iter().map(|name| (origin, name.to_vec()))),
                Verb::FlushDb => flushed.extend([origin]),
                Verb::FlushAll => flushed.extend((0..engine.runtime().0.databases).map(Origin)),
            };
        }
        let Some(row) = engine.registry.resolve(args) else { return };
        let named = row.spec.databases.positions(args);
        let named = Vec::from_iter(named.filter_map(|at| parse_i64(args[at])?.try_into().ok()));
        // SWAPDB, MOVE and COPY.
        let origins = match (row.spec.databases, &named[..]) {
            (Databases::Arguments, &[a, b]) => return self.swaps.push((at, [a, b])),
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
    folder: &'a Path,
    manifest: &'a Manifest,
    /// The marked records, in order.
    marks: &'a [Range<Position>],
    later: Later,
}

/// Prints the deleted keys of the hold in `folder`. The engine must be empty.
pub(crate) fn run(engine: &'static Engine, folder: &Path) -> Result<(), String> {
    let deletion = read_about(folder)
        .map_err(|error| format!("the held files are gone: {}", reason(&error)))?;
    // The manifest is read last, so that it has the file of every mark.
    let marks = read_marks(folder).map_err(|error| reason(&error))?;
    let manifest = read_manifest(&folder.join(MANIFEST))?;
    let position = |(name, record): &(String, Range<u64>)| {
        let file = manifest.increments.iter().position(|entry| entry.name == *name);
        file.map(|file| (file, record.start)..(file, record.end))
            .ok_or(format!("{name} is not held"))
    };
    let marks = &marks.iter().map(position).collect::<Result<Vec<_>, _>>()?;
    let until = marks.first().map(|first| Place {
        file: first.start.0 + manifest.base.iter().count(),
        name: manifest.increments[first.start.0].name.clone(),
        offset: first.start.1,
    });
    let settings = &engine.runtime().0.settings;
    read_all(engine, folder, &manifest, settings, &|| engine.host.now(), until.as_ref())?;
    let mut it = Extractor { engine, folder, manifest: &manifest, marks, later: Later::default() };
    let out = &mut BufWriter::new(std::io::stdout().lock());
    match (&marks[..], deletion.hold.and_then(|hold| hold.snapshot_s)) {
        ([], None) => return Err("the place of the deletion in the AOF is not known".into()),
        ([], Some(_)) => {
            it.later.victims.push(Victims::default());
            it.later.note(engine, (END, Some(0)), deletion.db, &[deletion.verb.name().as_bytes()]);
            it.print_victims(&it.later.victims[0], &(END..END), out)?;
        }
        ([first, ..], _) => {
            it.later = it.read_later(first.start)?;
            it.replay(first.start..marks[marks.len() - 1].end, out)?;
        }
    }
    out.flush().map_err(|error| reason(&error))
}

impl Extractor<'_> {
    /// Calls `visit` with the place, the mark, the database and the arguments of each command.
    fn read(
        &self,
        span: Range<Position>,
        mut visit: impl FnMut((Position, Option<usize>), DbIndex, &[&[u8]]) -> Result<(), String>,
    ) -> Result<(), String> {
        let files = self.manifest.increments.iter().enumerate();
        for (file, entry) in files.filter(|(file, _)| (span.start.0..=span.end.0).contains(file)) {
            let path = self.folder.join(&entry.name);
            let stop = if file == span.end.0 { span.end.1 } else { u64::MAX };
            let end = read_file(&path, stop, |offset, db, args| {
                let at = (file, offset);
                let next = self.marks.partition_point(|mark| mark.end <= at);
                let mark = self.marks.get(next).is_some_and(|it| it.contains(&at)).then_some(next);
                if at < span.start { Ok(()) } else { visit((at, mark), db, args) }
            })?;
            if file == span.end.0 && end != stop {
                return Err(format!("{} does not have the deletion's record", path.display()));
            }
        }
        Ok(())
    }

    fn read_later(&self, start: Position) -> Result<Later, String> {
        let mut later = Later::default();
        later.victims.resize_with(self.marks.len(), Victims::default);
        self.read(start..END, |place, db, args| {
            later.note(self.engine, place, db, args);
            Ok(())
        })?;
        Ok(later)
    }

    fn replay(&self, span: Range<Position>, out: &mut impl Write) -> Result<(), String> {
        let mut replay = Replay::new(self.engine, LazyFree::inline(), self.engine.host.now());
        let (mut request, mut printed) = (Vec::new(), None);
        self.read(span, |(_, mark), db, args| {
            if let Some(mark) = mark.filter(|mark| printed.replace(*mark) != Some(*mark)) {
                self.print_victims(&self.later.victims[mark], &self.marks[mark], out)?;
            }
            request.clear();
            if replay.db() != db {
                push_command(&mut request, &["SELECT", &db.to_string()]);
            }
            push_command(&mut request, args);
            replay.run(&mut request).map_err(|refusal| refusal.reason)
        })
    }

    /// Prints the keys that a record is about to remove.
    fn print_victims(
        &self,
        victims: &Victims,
        record: &Range<Position>,
        out: &mut impl Write,
    ) -> Result<(), String> {
        let (shards, db) = (&self.engine.shards, |origin| self.later.number(origin, record.start));
        let mut print = |origin, data: &Db, entry: &Entry<'_>| {
            out.write_all(&self.line(origin, data, entry, record.end)).map_err(|it| reason(&it))
        };
        for (origin, name) in victims.named.iter().filter(|it| !victims.flushed.contains(&it.0)) {
            let key = Key::new(name);
            shards.visit(shards.of(key.hash), |shard| {
                let data = shard.db(db(*origin));
                data.find(key).map_or(Ok(()), |slot| print(*origin, data, &data.entry(slot)))
            })?;
        }
        // One database after another, because each change costs the reader a round trip.
        let mut parts = victims.flushed.iter().flat_map(|it| shards.ids().map(|id| (*it, id)));
        parts.try_for_each(|(origin, id)| {
            shards.visit(id, |shard| {
                let data = shard.db(db(origin));
                data.table().iter().try_for_each(|value| print(origin, data, &data.entry_of(value)))
            })
        })
    }

    /// The output for a key that the record up to `end` has deleted.
    fn line(&self, origin: Origin, data: &Db, entry: &Entry<'_>, end: Position) -> Vec<u8> {
        let mut line = Vec::new();
        if entry.is_live(self.engine.host.now().unix_ms) {
            let payload = match self.later.written.get(&(origin, entry.key.into())) {
                Some(last) if *last >= end => Vec::new(),
                _ => ochre_rdb::dump(
                    value_ref(&data.stored(entry)),
                    &Dialect::REDIS_8.compress(false),
                ),
            };
            let db = self.later.number(origin, END).to_string();
            let expiry = entry.expiry.unwrap_or(0).to_string();
            push_command(&mut line, &[db.as_bytes(), entry.key, expiry.as_bytes(), &payload]);
        }
        line
    }
}
