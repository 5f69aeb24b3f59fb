//! A base file that holds only commands (`aof-use-rdb-preamble no`).
//!
//! The rewrite takes an ordinary snapshot, and this module translates its file key by key. So the cut
//! has one path, and the price is a second pass and the room for both files.
//!
//! The result has checksums like any AOF. It has no replication position: a restart before the next
//! write leads to a full synchronization. Its first note, the [`Head`], has the facts that a snapshot
//! has in aux fields. The manifest has its size, because commands have no mark for their end.

use std::io::{self, BufReader, Read, Seek, Write};
use std::path::Path;

use ochre_aof::notes::Sealer;
use ochre_base::clock::{Now, UnixTime};
use ochre_base::compat::Predecessor;
use ochre_base::memory::Working;
use ochre_disk::{File, Replacement, Temporary};
use ochre_engine::engine::Engine;
use ochre_families::rewrite;
use ochre_rdb::reader::{Item, RdbReader, ReadOptions};
use ochre_rdb::{Dialect, LoadedValue, ValueRef};
use ochre_resp::push_command;

/// Number of buffered bytes at which commands are written out with a checksum line.
const PART: usize = 256 << 10;

/// Maximum size of a base file without commands: its header and one checksum line.
pub(super) const EMPTY_MAX: u64 = 64;

/// The annotation `#BASE:UNIX_SECONDS PREDECESSOR` at the start of a base file.
#[derive(Debug, Clone, Copy)]
pub(super) struct Head {
    /// The time of the snapshot, in Unix seconds.
    pub(super) written_s: i64,
    pub(super) predecessor: Predecessor,
}

impl Head {
    /// Reads the head of a file, if it has one. Leaves the file at its start.
    pub(super) fn read(file: &mut File) -> io::Result<Option<Self>> {
        let mut start = Vec::new();
        file.take(EMPTY_MAX).read_to_end(&mut start)?;
        file.rewind()?;
        Ok(Self::parse(&String::from_utf8_lossy(&start)))
    }

    fn parse(start: &str) -> Option<Self> {
        let (time, word) = start.lines().next()?.strip_prefix("#BASE:")?.split_once(' ')?;
        let predecessor = Predecessor::of_word(word.as_bytes())?;
        Some(Self { written_s: time.parse().ok()?, predecessor })
    }

    fn line(self) -> String {
        format!("#BASE:{} {}\r\n", self.written_s, self.predecessor.word())
    }
}

/// Writes the commands for the snapshot in `snapshot` under the temporary name `path`. `definitions`
/// are the encoded commands of the modules' services.
pub(crate) fn translate(
    engine: &Engine,
    snapshot: &Temporary,
    path: &Path,
    dialect: &Dialect,
    definitions: &[u8],
    now: Now,
) -> io::Result<Replacement> {
    // None of this memory is data.
    let _working = Working::begin();
    let options =
        ReadOptions { limits: engine.runtime().limits, relaxed: false, ..ReadOptions::default() };
    let source = BufReader::new(File::open(snapshot.path())?);
    let mut reader = RdbReader::new(source, options).map_err(io::Error::other)?;

    let head = Head { written_s: now.unix_ms.seconds(), predecessor: engine.saves.predecessor() };
    let mut target = Target {
        file: Temporary::create(path, ochre_disk::Mode::like(snapshot.path()))?,
        sealer: Sealer::default(),
        part: head.line().into_bytes(),
        failure: None,
    };
    target.write_part();

    loop {
        if engine.saves.is_cancelled() {
            return Err(io::Error::other("cancelled"));
        }
        match reader.next_item().map_err(io::Error::other)? {
            Item::Select(db) => target.push(&["SELECT", &db.to_string()]),
            Item::Function(source) => target.push(&[&b"FUNCTION"[..], b"LOAD", &source]),
            Item::Key(key) => {
                let value = match &key.value {
                    LoadedValue::Text(bytes) => ValueRef::Text(bytes),
                    LoadedValue::Int(number) => ValueRef::Int(*number),
                    LoadedValue::Whole(value) => value.into(),
                };
                rewrite::commands(
                    &key.key,
                    value,
                    key.meta.expire_at_ms.map(UnixTime::from_millis),
                    dialect,
                    &mut |words| {
                        target.push(words);
                    },
                );
                if key.meta.is_blessed {
                    target.push(&ochre_families::bless::command(&key.key));
                }
            }
            Item::End => break,
            _ => {}
        }
        if let Some(error) = target.failure.take() {
            return Err(error);
        }
    }

    // Indexes belong to database 0.
    if !definitions.is_empty() {
        target.push(&["SELECT", "0"]);
        target.part.extend_from_slice(definitions);
    }

    target.write_part();
    if let Some(error) = target.failure {
        return Err(error);
    }
    target.file.finish()
}

struct Target {
    file: Temporary,
    sealer: Sealer,
    part: Vec<u8>,
    /// The first error of a write.
    failure: Option<io::Error>,
}

impl Target {
    fn push<A: AsRef<[u8]>>(&mut self, command: &[A]) {
        push_command(&mut self.part, command);
        if self.part.len() >= PART {
            self.write_part();
        }
    }

    fn write_part(&mut self) {
        if !self.part.is_empty() && self.failure.is_none() {
            self.sealer.seal(&mut self.part, None);
            self.failure = self.file.file().write_all(&self.part).err();
        }
        self.part.clear();
    }
}
