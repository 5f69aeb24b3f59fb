//! Scans the AOF without executing it, to find recovery points and destructive commands.
//!
//! The scan lists each FLUSHALL and FLUSHDB, and each DEL or UNLINK of many keys or large values
//! (summed per transaction), with offset and time. Expired and evicted keys also appear as DEL or
//! UNLINK. A value's size is estimated from its record in the base file plus later commands on it.
//! Cost: about 40 bytes per key; O(file size).

use std::collections::HashMap;
use std::io::{self, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use ochre_aof::manifest::Manifest;
use ochre_aof::verify::{Tail, verify};
use ochre_aof::walk::{Step, Walk};
use ochre_base::hash::hash;
use ochre_disk::File;
use ochre_rdb::reader::key_of;
use ochre_rdb::{Item, LoadError, Piece, RdbReader, ReadOptions};

use super::command_base::Head;
use super::load::begins_with_snapshot;
use super::recover::{RecoveryPoint, Until, date};
use crate::process::reason;

/// Minimum key count for a deletion to be listed.
const MANY_KEYS: usize = 100;
/// Minimum estimated bytes for a deletion to be listed.
const LARGE_BYTES: u64 = 1 << 20;
/// Maximum bytes of a command shown in the listing.
const SHOWN_BYTES: usize = 80;

/// A file of the AOF that cannot be scanned.
#[derive(Debug, thiserror::Error)]
#[error("{path}: {fault}")]
pub(crate) struct ScanError {
    path: PathBuf,
    fault: Fault,
}

/// The reason that a file cannot be scanned.
#[derive(Debug, thiserror::Error)]
enum Fault {
    #[error("{}", reason(.0))]
    Io(#[from] io::Error),
    #[error(transparent)]
    Snapshot(#[from] LoadError),
    #[error("at offset {offset}: {error}")]
    Record { offset: u64, error: LoadError },
    #[error("offset {offset} is inside the RDB snapshot, which cannot be split")]
    InsideSnapshot { offset: u64 },
    #[error("corrupt at offset {offset}: {why}")]
    Corrupt { offset: u64, why: String },
}

/// A command or transaction that deletes a lot of data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Candidate {
    /// The recovery point just before the deletion.
    pub(crate) place: RecoveryPoint,
    /// Unix second of the deletion, if the AOF has timestamps.
    pub(crate) time_s: Option<i64>,
    /// Description of the deletion.
    pub(crate) what: String,
}

impl Candidate {
    /// Formats the candidate for `--recover-list`.
    pub(crate) fn line(&self) -> String {
        let time = self.time_s.map_or_else(
            || "time unknown".to_owned(),
            |unix_s| format!("{} ({unix_s})", date(unix_s)),
        );
        format!("offset:{}  {time}  {}", self.place.shown(), self.what)
    }
}

/// The result of scanning the AOF.
#[derive(Debug, Default)]
pub(crate) struct Scan {
    /// Large deletions, in file order.
    pub(crate) candidates: Vec<Candidate>,
    /// Position of the requested recovery point, if found.
    pub(crate) place: Option<RecoveryPoint>,
    /// Creation time of the base file in Unix seconds, if recorded.
    pub(crate) base_written_s: Option<i64>,
    /// The last timestamp in the AOF, in Unix seconds.
    pub(crate) last_time_s: Option<i64>,
    /// Total number of commands.
    pub(crate) commands: u64,
    /// Number of commands before the recovery point.
    pub(crate) commands_before: u64,
}

/// Scans all AOF files, looking for the recovery point `until`.
pub(crate) fn scan(
    dir: &Path,
    manifest: &Manifest,
    until: Option<&Until>,
) -> Result<Scan, ScanError> {
    let mut scanner = Scanner {
        until,
        scan: Scan::default(),
        model: Model::default(),
        db: 0,
        commands_to_good: 0,
    };
    for (at, entry) in manifest.files().enumerate() {
        let path = dir.join(&entry.name);
        scanner.file(at, &entry.name, &path).map_err(|fault| ScanError { path, fault })?;
    }
    Ok(scanner.scan)
}

/// Estimated bytes of each key, by database and hash.
#[derive(Debug, Default)]
struct Model {
    bytes: HashMap<(u64, u64), u64>,
}

impl Model {
    fn add(&mut self, db: u64, key: &[u8], bytes: u64) {
        *self.bytes.entry((db, hash(key))).or_default() += bytes;
    }

    fn remove(&mut self, db: u64, key: &[u8]) -> Option<u64> {
        self.bytes.remove(&(db, hash(key)))
    }

    /// Clears one or all databases and returns the number of keys removed.
    fn flush(&mut self, db: Option<u64>) -> usize {
        let before = self.bytes.len();
        self.bytes.retain(|(index, _), _| db.is_some_and(|db| *index != db));
        before - self.bytes.len()
    }
}

struct Scanner<'a> {
    until: Option<&'a Until>,
    scan: Scan,
    model: Model,
    db: u64,
    /// Number of commands up to the latest possible stop position.
    commands_to_good: u64,
}

/// Totals deleted by one command or transaction.
#[derive(Debug, Default)]
struct Deleted {
    keys: usize,
    bytes: u64,
    shown: String,
}

impl Scanner<'_> {
    fn file(&mut self, index: usize, name: &str, path: &Path) -> Result<(), Fault> {
        let mut file = File::open(path)?;
        let bytes = file.metadata()?.bytes;

        let mut at = 0;
        if begins_with_snapshot(&mut file)? {
            let ahead = self.snapshot(&mut file, bytes)?;
            at = file.stream_position()? - ahead.len() as u64;
        } else if let Some(head) = Head::read(&mut file)? {
            self.scan.base_written_s = Some(head.written_s);
        }

        let verdict = verify(&mut file, at..bytes)?;
        file.seek(SeekFrom::Start(at))?;
        self.db = 0;

        let place = |offset| RecoveryPoint { file: index, name: name.to_owned(), offset };
        let wanted = match self.until {
            Some(Until::Offset { file, offset }) if file == name && *offset < bytes => {
                if *offset < at {
                    return Err(Fault::InsideSnapshot { offset: *offset });
                }
                Some(*offset)
            }
            _ => None,
        };

        self.commands(Walk::new(file, Vec::new(), at).stop_at(verdict.good), &place, wanted)?;
        if wanted == Some(verdict.good) {
            self.stop_at(place(verdict.good));
        }

        // Damage after a time or an offset does no harm. But `before:` wants the last matching
        // command, and the damaged part may hold a later one.
        let is_found = self.scan.place.is_some() && !matches!(self.until, Some(Until::Before(_)));
        match verdict.tail {
            Tail::Damaged(why) if !is_found => Err(Fault::Corrupt { offset: verdict.good, why }),
            _ => Ok(()),
        }
    }

    /// Records the keys of an RDB preamble. Returns the bytes read past it.
    fn snapshot(&mut self, file: &mut File, bytes: u64) -> Result<Vec<u8>, Fault> {
        let options = ReadOptions { size: Some(bytes), ..ReadOptions::default() };
        let mut reader = RdbReader::new(file, options)?;
        let mut record = Vec::new();
        let mut db = 0;
        loop {
            record.clear();
            let piece = reader.next_piece(&mut record);
            let piece = piece.map_err(|error| Fault::Record { offset: reader.offset(), error })?;
            match piece {
                Piece::Record => {
                    let key = key_of(&record)?;
                    self.model.add(db, &key, record.len() as u64);
                }
                Piece::Item(Item::Select(index)) => db = index,
                Piece::Item(Item::Aux { name, value }) if name == b"ctime" => {
                    self.scan.base_written_s = String::from_utf8_lossy(&value).parse().ok();
                }
                Piece::Item(Item::End) => return Ok(reader.into_rest().0),
                Piece::Item(_) | Piece::Foreign(_) => {}
            }
        }
    }

    fn commands(
        &mut self,
        mut walk: Walk<File>,
        place: &dyn Fn(u64) -> RecoveryPoint,
        wanted: Option<u64>,
    ) -> Result<(), Fault> {
        let mut deleted = Deleted::default();
        loop {
            // The position at which recovery would stop to exclude the next command.
            let good = walk.good();
            if walk.multi().is_none() {
                self.commands_to_good = self.scan.commands;
            }

            let step = walk.step(1)?;
            if let Some(offset) = wanted
                && self.scan.place.is_none()
                && walk.end() > offset
            {
                self.stop_at(place(good));
            }

            match step {
                Step::Commands => {
                    self.scan.commands += 1;
                    self.command(&walk, &place(good), &mut deleted);
                    if walk.multi().is_none() {
                        self.report(&place(good), std::mem::take(&mut deleted));
                    }
                }
                Step::Note(Some(time_s)) => {
                    self.scan.last_time_s = Some(time_s);
                    if matches!(self.until, Some(Until::Time(until)) if time_s > *until)
                        && self.scan.place.is_none()
                    {
                        self.stop_at(place(good));
                    }
                }
                Step::Note(None) => {}
                // A torn tail holds no complete command; the loader handles it.
                Step::End | Step::Cut => return Ok(()),
                Step::Broken(why) => {
                    return Err(Fault::Corrupt { offset: walk.offset(), why: why.to_owned() });
                }
            }
        }
    }

    fn stop_at(&mut self, place: RecoveryPoint) {
        self.scan.place = Some(place);
        self.scan.commands_before = self.commands_to_good;
    }

    fn command(&mut self, walk: &Walk<File>, place: &RecoveryPoint, deleted: &mut Deleted) {
        let mut args = walk.args();
        if let Some(Until::Before(words)) = self.until
            && begins_with(args.clone(), words)
        {
            self.stop_at(place.clone());
        }

        let bytes = walk.end() - walk.offset();
        let name = args.next().unwrap_or_default().to_ascii_lowercase();
        match &name[..] {
            b"select" => {
                let index = args.next().map(String::from_utf8_lossy);
                self.db = index.and_then(|text| text.parse().ok()).unwrap_or(self.db);
            }
            b"flushall" => self.flush(None, walk, place),
            b"flushdb" => self.flush(Some(self.db), walk, place),
            b"del" | b"unlink" => {
                for key in args {
                    if let Some(bytes) = self.model.remove(self.db, key) {
                        deleted.keys += 1;
                        deleted.bytes += bytes;
                    }
                }
                if deleted.shown.is_empty() {
                    deleted.shown = shown(walk);
                }
            }
            b"mset" => {
                let pairs: Vec<&[u8]> = args.collect();
                for pair in pairs.as_chunks::<2>().0 {
                    self.model.add(self.db, pair[0], (pair[0].len() + pair[1].len()) as u64);
                }
            }
            b"set" => {
                if let Some(key) = args.next() {
                    self.model.remove(self.db, key);
                    self.model.add(self.db, key, bytes);
                }
            }
            _ => {
                if let Some(key) = args.next() {
                    self.model.add(self.db, key, bytes);
                }
            }
        }
    }

    fn flush(&mut self, db: Option<u64>, walk: &Walk<File>, place: &RecoveryPoint) {
        let keys = self.model.flush(db);
        let what = format!("{} of about {keys} keys", shown(walk));
        let candidate = Candidate { place: place.clone(), time_s: self.scan.last_time_s, what };
        self.scan.candidates.push(candidate);
    }

    fn report(&mut self, place: &RecoveryPoint, deleted: Deleted) {
        if deleted.keys < MANY_KEYS && deleted.bytes < LARGE_BYTES {
            return;
        }
        let what =
            format!("{}: {} keys, about {} bytes", deleted.shown, deleted.keys, deleted.bytes);
        let candidate = Candidate { place: place.clone(), time_s: self.scan.last_time_s, what };
        self.scan.candidates.push(candidate);
    }
}

/// Whether a command starts with these arguments. The name is compared case-insensitively.
fn begins_with<'a>(args: impl ExactSizeIterator<Item = &'a [u8]>, words: &[Vec<u8>]) -> bool {
    args.len() >= words.len()
        && args.zip(words).enumerate().all(|(at, (arg, word))| match at {
            0 => arg.eq_ignore_ascii_case(word),
            _ => arg == word,
        })
}

/// Formats the current command for display, truncated if it is long.
fn shown(walk: &Walk<File>) -> String {
    let mut text = String::new();
    for arg in walk.args() {
        if text.len() + arg.len() > SHOWN_BYTES {
            text.push_str(" ...");
            break;
        }
        if !text.is_empty() {
            text.push(' ');
        }
        text.push_str(&String::from_utf8_lossy(arg));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::scratch_dir;
    use ochre_aof::manifest::{Entry, Part};

    fn request(words: &[&str]) -> String {
        let mut text = format!("*{}\r\n", words.len());
        for word in words {
            text.push_str(&format!("${}\r\n{word}\r\n", word.len()));
        }
        text
    }

    #[test]
    fn large_deletions_are_listed_as_recovery_points() {
        let dir = scratch_dir("candidates");
        let name = "a.aof.1.incr.aof";
        let mut text = format!("#TS:100\r\n{}", request(&["SELECT", "0"]));
        for n in 0..150 {
            text.push_str(&request(&["SET", &format!("k{n}"), "v"]));
        }
        let first = text.len() as u64;
        text.push_str(&format!("#TS:200\r\n{}", request(&["MULTI"])));
        for n in 0..120 {
            text.push_str(&request(&["UNLINK", &format!("k{n}")]));
        }
        text.push_str(&request(&["EXEC"]));
        text.push_str("#TS:300\r\n");
        let flush = text.len() as u64;
        text.push_str(&request(&["FLUSHALL"]));
        std::fs::write(dir.join(name), &text).unwrap();
        let entry = Entry { name: name.to_owned(), seq: 1, part: Part::Increment };
        let manifest = Manifest { increments: vec![entry], ..Manifest::default() };
        let offset_of = |until: &str| {
            let until = Until::parse(until).unwrap();
            let scan = scan(&dir, &manifest, Some(&until)).unwrap();
            until.choose(&scan).map(|place| place.offset)
        };
        let all = scan(&dir, &manifest, None).unwrap().candidates;
        let listed: Vec<(u64, Option<i64>)> =
            all.iter().map(|found| (found.place.offset, found.time_s)).collect();
        assert_eq!(listed, [(first + 9, Some(200)), (flush, Some(300))]);
        assert!(all[0].what.starts_with("UNLINK k0: 120 keys"), "{}", all[0].what);
        assert!(all[1].what.starts_with("FLUSHALL of about 30 keys"), "{}", all[1].what);
        assert_eq!(offset_of("before:flushall").unwrap(), flush);
        assert_eq!(
            offset_of("before:UNLINK k7").unwrap(),
            first + 9,
            "a transaction is left out whole"
        );
        assert_eq!(offset_of("time:150").unwrap(), first);
        assert_eq!(offset_of("time:250").unwrap(), flush - 9);
        assert_eq!(offset_of(&format!("offset:{name}:{}", flush - 20)).unwrap(), first + 9);
        assert_eq!(offset_of(&format!("offset:{name}:{flush}")).unwrap(), flush);
        for refused in ["time:300", "before:GET", "offset:b:0", &format!("offset:{name}:99999")] {
            assert!(offset_of(refused).is_err(), "{refused}");
        }
        drop(std::fs::remove_dir_all(dir));
    }
}
