//! The second process of a recovery: finds the deleted keys in a hold, and prints them.
//!
//! It loads the held files up to the first marked record. Then it replays command by command to the
//! last one. Before each marked DEL or flush, it prints the keys that the command is about to remove.
//! So each key has the value that it had at its own deletion, even inside a transaction.
//!
//! **Later writes win.** A key that any later command has written is reported as kept, even if it has
//! been deleted again. The files of an exact hold keep growing, and are read again every
//! [`CATCH_UP_KEYS`] keys. A DEL that found nothing to delete is in no file, and so is not seen.
//!
//! Output: one RESP array for each key: database, name, expiry or 0, and the payload of RESTORE. The
//! payload of a kept key is empty. A key that has expired by now is left out. No file is changed.

use std::collections::HashMap;
use std::fs::File;
use std::io::{BufWriter, Seek, SeekFrom, StdoutLock, Write};
use std::ops::Range;
use std::path::Path;

use ochre_aof::manifest::Manifest;
use ochre_aof::walk::{Step, Walk};
use ochre_base::num::parse_i64;
use ochre_command::keys::each_key;
use ochre_command::spec::KeyFlags;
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

use super::holds::{MANIFEST, read_about, read_marks};
use super::load::{read_all, read_manifest};
use super::recover::Place;
use crate::process::reason;

/// Keys that are printed between two looks at the end of the AOF.
const CATCH_UP_KEYS: u64 = 1000;

/// The place of a command: the index of its incremental file, and its offset there.
type Position = (usize, u64);

/// A reader's place in one incremental file, outside any transaction.
#[derive(Debug, Clone, Copy, Default)]
struct Cursor {
    offset: u64,
    db: DbIndex,
}

/// Calls `visit` with the offset, database and arguments of each command from `cursor` to `stop`.
fn read_on(
    path: &Path,
    (cursor, stop): (&mut Cursor, u64),
    mut visit: impl FnMut(u64, DbIndex, &[&[u8]]) -> Result<(), String>,
) -> Result<(), String> {
    let failed = |error| format!("{}: {}", path.display(), reason(&error));
    let mut file = File::open(path).map_err(failed)?;
    // The server may write faster than this reads, so the reading ends at the present size.
    let stop = stop.min(file.metadata().map_err(failed)?.len());
    file.seek(SeekFrom::Start(cursor.offset)).map_err(failed)?;
    let (mut walk, mut db) = (Walk::new(file, Vec::new(), cursor.offset).stop_at(stop), cursor.db);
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
            Step::End | Step::Cut => return Ok(()),
            Step::Broken(why) => {
                return Err(format!(
                    "{} is corrupt at offset {}: {why}",
                    path.display(),
                    walk.offset()
                ));
            }
        }
        if walk.multi().is_none() {
            *cursor = Cursor { offset: walk.good(), db };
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

struct Extractor<'a> {
    engine: &'static Engine,
    folder: &'a Path,
    /// The marked records, in order.
    marks: &'a [Range<Position>],
    /// The place up to which each incremental file has been searched for later writes.
    cursors: Vec<Cursor>,
    /// The last write of each key since the first mark.
    written: HashMap<(DbIndex, Box<[u8]>), Position>,
    printed: u64,
    out: BufWriter<StdoutLock<'static>>,
}

fn is_marked(marks: &[Range<Position>], at: Position) -> bool {
    marks.get(marks.partition_point(|mark| mark.end <= at)).is_some_and(|mark| mark.contains(&at))
}

/// Prints the deleted keys of the hold in `folder`. The engine must be empty.
pub(crate) fn run(engine: &'static Engine, folder: &Path) -> Result<(), String> {
    let deletion = read_about(folder).ok_or("the held files are gone")?;
    // The manifest is read last, so that it has the file of every mark.
    let (marks, manifest) = (read_marks(folder)?, read_manifest(&folder.join(MANIFEST))?);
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
    let (out, written) = (BufWriter::new(std::io::stdout().lock()), HashMap::new());
    let mut it = Extractor { engine, folder, marks, cursors: Vec::new(), written, printed: 0, out };
    match (&marks[..], deletion.hold.and_then(|hold| hold.snapshot_s)) {
        ([], None) => return Err("the place of the deletion in the AOF is not known".into()),
        ([], Some(_)) => it.print_victims(deletion.verb, deletion.db, &[], (0, 0))?,
        ([first, ..], _) => it.replay(&manifest, first.start..marks[marks.len() - 1].end)?,
    }
    it.out.flush().map_err(|error| reason(&error))
}

impl Extractor<'_> {
    fn replay(&mut self, manifest: &Manifest, span: Range<Position>) -> Result<(), String> {
        let mut replay = Replay::new(self.engine, LazyFree::inline(), self.engine.host.now());
        let mut request = Vec::new();
        for file in span.start.0..=span.end.0 {
            let path = self.folder.join(&manifest.increments[file].name);
            let (mut cursor, stop) =
                (Cursor::default(), if file == span.end.0 { span.end.1 } else { u64::MAX });
            read_on(&path, (&mut cursor, stop), |offset, db, args| {
                let at = (file, offset);
                if at < span.start {
                    return Ok(());
                }
                if let Some(verb) = verb_of(args).filter(|_| is_marked(self.marks, at)) {
                    self.print_victims(verb, db, &args[1..], at)?;
                }
                request.clear();
                if replay.db() != db {
                    push_command(&mut request, &["SELECT", &db.to_string()]);
                }
                push_command(&mut request, args);
                replay.run(&mut request).map_err(|refusal| refusal.reason)
            })?;
            if file == span.end.0 && cursor.offset != stop {
                return Err(format!("{} does not have the deletion's record", path.display()));
            }
        }
        Ok(())
    }

    /// Prints the keys that a command at `at` is about to remove.
    fn print_victims(
        &mut self,
        verb: Verb,
        db: DbIndex,
        names: &[&[u8]],
        at: Position,
    ) -> Result<(), String> {
        let shards = &self.engine.shards;
        if verb == Verb::Del {
            let mut names = names.to_vec();
            names.sort_unstable();
            names.dedup();
            return names.into_iter().map(Key::new).try_for_each(|key| {
                shards.visit(shards.of(key.hash), |shard| {
                    let data = shard.db(db);
                    data.find(key)
                        .map_or(Ok(()), |slot| self.print((db, data), &data.entry(slot), at))
                })
            });
        }
        // One database after another, because each change costs the reader a round trip.
        let dbs = if verb == Verb::FlushAll {
            0..self.engine.runtime().0.databases
        } else {
            db..db.saturating_add(1)
        };
        dbs.flat_map(|db| shards.ids().map(move |id| (db, id))).try_for_each(|(db, id)| {
            shards.visit(id, |shard| {
                let data = shard.db(db);
                let mut entries = data.table().iter().map(|value| data.entry_of(value));
                entries.try_for_each(|entry| self.print((db, data), &entry, at))
            })
        })
    }

    fn print(
        &mut self,
        (db, data): (DbIndex, &Db),
        entry: &Entry<'_>,
        at: Position,
    ) -> Result<(), String> {
        if !entry.is_live(self.engine.host.now().unix_ms) {
            return Ok(());
        }
        if self.printed.is_multiple_of(CATCH_UP_KEYS) {
            self.catch_up()?;
        }
        self.printed += 1;
        let is_kept = self.written.get(&(db, entry.key.into())).is_some_and(|last| *last > at);
        let payload = match is_kept {
            true => Vec::new(),
            false => {
                ochre_rdb::dump(value_ref(&data.stored(entry)), &Dialect::REDIS_8.compress(false))
            }
        };
        let (db, expiry, mut line) =
            (db.to_string(), entry.expiry.unwrap_or(0).to_string(), Vec::new());
        push_command(&mut line, &[db.as_bytes(), entry.key, expiry.as_bytes(), &payload]);
        self.out.write_all(&line).map_err(|error| reason(&error))
    }

    /// Reads the writes that have reached the files since the last call.
    fn catch_up(&mut self) -> Result<(), String> {
        let Self { engine, folder, marks, cursors, written, .. } = self;
        let Some(first) = marks.first().map(|mark| mark.start) else { return Ok(()) };
        let increments = read_manifest(&folder.join(MANIFEST))?.increments;
        cursors.resize(increments.len(), Cursor::default());
        for (file, (entry, cursor)) in increments.iter().zip(cursors).enumerate().skip(first.0) {
            read_on(&folder.join(&entry.name), (cursor, u64::MAX), |offset, db, args| {
                // One deletion may name a key twice. RESTORE is mostly this recovery's own work, and
                // the server refuses to replace its keys anyway.
                let at = (file, offset);
                let is_own = (is_marked(marks, at) && verb_of(args).is_some())
                    || args.first().is_some_and(|name| name.eq_ignore_ascii_case(b"restore"));
                if let Some(row) = engine.registry.resolve(args).filter(|_| at >= first && !is_own)
                {
                    each_key(&row.spec, args, |index, flags| {
                        if !flags.intersects(KeyFlags::RO | KeyFlags::NOT_KEY) {
                            written.insert((db, args[index].into()), at);
                        }
                    });
                }
                Ok(())
            })?;
        }
        Ok(())
    }
}
