//! Notes between the commands of an append-only file: lines that begin with `#`. Redis 7 and Valkey
//! skip them.
//!
//! Each write to the file is one **part**, which ends with a **seal**:
//!
//! ```text
//! #+SIZE                       only in a part of a sector or more: the bytes from here to the seal
//! #BASE:UNIX_SECONDS ORIGIN    only in the first part of a base file of commands
//! #TS:UNIX_SECONDS             only with `aof-timestamp-enabled`
//! ...commands...
//! #POS:ID OFFSET LINEAGE       the replication position; `#POS:none` if there is none
//! #LENGTH CHECKSUM [UNSYNCED]  the seal
//! ```
//!
//! The numbers of `#+` and of the seal are hexadecimal. A part without `#POS` advances the position
//! of the part before by the size of its commands. Other notes are skipped.
//!
//! Source: `#TS` is the annotation of Redis 7. The others are Ochre's own.

use std::io::Write;

/// The smallest unit that a disk stores or loses, in bytes.
pub const SECTOR: u64 = 512;
/// Maximum length of a checksum line in the AOF, in bytes.
pub(crate) const SEAL_MAX: u64 = 48;

/// A position in a replication history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Position {
    /// The replication ID.
    pub id: String,
    /// The replication offset.
    pub offset: u64,
    /// The data's lineage (its past replication histories) as last recorded, encoded without
    /// spaces. May be empty.
    pub lineage: String,
}

/// The checksum line that ends each write to the AOF.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Seal {
    /// Number of bytes written before this checksum line. Counted from the file's start, so that a
    /// damaged or lost checksum line does not make the next write look edited.
    pub(crate) length: u64,
    /// CRC-32 of the bytes since the previous checksum line.
    pub(crate) checksum: u32,
    /// Number of bytes just before this line that were not yet synced. Only present after a sync.
    pub(crate) unsynced: Option<u64>,
}

/// An AOF annotation (a `#` line) that [`mod@crate::verify`] understands.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Note {
    /// Announces that a checksum line comes after this many bytes. Without it, a lost sector in an
    /// unfinished write would look like a value of zeros that another server has appended.
    Announcement(u64),
    Position(Option<Position>),
    Seal(Seal),
}

impl Note {
    /// Parses an annotation line. Returns `None` for an unknown kind.
    pub(crate) fn parse(line: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(line.strip_prefix(b"#")?.strip_suffix(b"\r\n")?).ok()?;
        let hex = |word| u64::from_str_radix(word, 16).ok();

        if let Some(size) = text.strip_prefix('+') {
            return Some(Self::Announcement(hex(size)?));
        }

        if let Some(words) = text.strip_prefix("POS:") {
            let position = words.split_once(' ').and_then(|(id, rest)| {
                let (offset, lineage) = rest.split_once(' ').unwrap_or((rest, ""));
                Some(Position {
                    id: id.to_owned(),
                    offset: offset.parse().ok()?,
                    lineage: lineage.to_owned(),
                })
            });
            return Some(Self::Position(position));
        }

        let mut words = text.splitn(3, ' ');
        let length = hex(words.next()?)?;
        let checksum = hex(words.next().filter(|word| word.len() == 8)?)? as u32;
        let unsynced = match words.next() {
            Some(word) => Some(hex(word)?),
            None => None,
        };
        Some(Self::Seal(Seal { length, checksum, unsynced }))
    }

    fn append_to(&self, out: &mut Vec<u8>) {
        // Writing to a vector cannot fail.
        drop(match self {
            Self::Announcement(size) => write!(out, "#+{size:x}\r\n"),
            Self::Position(None) => write!(out, "#POS:none\r\n"),
            Self::Position(Some(Position { id, offset, lineage })) => {
                write!(out, "#POS:{id} {offset} {lineage}\r\n")
            }
            Self::Seal(Seal { length, checksum, unsynced: None }) => {
                write!(out, "#{length:x} {checksum:08x}\r\n")
            }
            Self::Seal(Seal { length, checksum, unsynced: Some(unsynced) }) => {
                write!(out, "#{length:x} {checksum:08x} {unsynced:x}\r\n")
            }
        });
    }
}

/// The size and checksum of bytes that belong into a write, but are too many for its buffer.
#[derive(Debug, Clone, Default)]
pub struct Insert {
    /// The index in the buffer at which the bytes belong.
    at: usize,
    len: u64,
    checksum: Option<crc32fast::Hasher>,
}

impl Insert {
    /// An empty insert at index `at` of the buffer.
    pub fn at(at: usize) -> Self {
        Self { at, ..Self::default() }
    }

    /// Counts the next bytes.
    pub fn add(&mut self, bytes: &[u8]) {
        self.checksum.get_or_insert_default().update(bytes);
        self.len += bytes.len() as u64;
    }
}

/// Adds a checksum line to each write to one AOF file. The default value is for an empty file.
#[derive(Debug, Clone, Default)]
pub struct Sealer {
    /// The length that a checksum line at the end of the file would state.
    pub(crate) length: u64,
    /// The checksum of the bytes since the last checksum line.
    pub(crate) checksum: crc32fast::Hasher,
}

impl Sealer {
    /// Prepares `part` as the file's next write, by appending its checksum line. `unsynced` is the
    /// number of unsynced bytes at the file's end; pass it once after each sync. Returns the number
    /// of bytes inserted at the front of `part`.
    pub fn seal(&mut self, part: &mut Vec<u8>, unsynced: Option<u64>) -> usize {
        self.seal_around(part, &Insert::default(), unsynced)
    }

    /// Like [`Sealer::seal`], for a write that also has the bytes of `insert`.
    pub fn seal_around(
        &mut self,
        part: &mut Vec<u8>,
        insert: &Insert,
        unsynced: Option<u64>,
    ) -> usize {
        let mut announcement = Vec::new();
        let announced = part.len() as u64 + insert.len;
        if announced >= SECTOR {
            Note::Announcement(announced).append_to(&mut announcement);
            part.splice(..0, announcement.iter().copied());
        }

        let (before, after) = part.split_at(announcement.len() + insert.at);
        self.add(before);
        if let Some(checksum) = &insert.checksum {
            self.checksum.combine(checksum);
            self.length = self.length.wrapping_add(insert.len);
        }
        self.add(after);

        let size = part.len() as u64;
        let seal = Seal {
            length: self.length,
            checksum: self.checksum.clone().finalize(),
            unsynced: unsynced.map(|bytes| bytes + size + insert.len),
        };
        Note::Seal(seal).append_to(part);
        self.restart(seal, part.len() as u64 - size);
        announcement.len()
    }

    /// Adds bytes to the running checksum and length. The length wraps, because a file may state
    /// any number.
    pub(crate) fn add(&mut self, bytes: &[u8]) {
        self.checksum.update(bytes);
        self.length = self.length.wrapping_add(bytes.len() as u64);
    }

    /// Restarts the checksum after the checksum line `seal`, which is `line_bytes` long.
    pub(crate) fn restart(&mut self, seal: Seal, line_bytes: u64) {
        self.checksum.reset();
        self.length = seal.length.wrapping_add(line_bytes);
    }
}

/// Appends the `#POS` annotation for a replication position, or `#POS:none`.
pub fn push_position(out: &mut Vec<u8>, position: Option<Position>) {
    Note::Position(position).append_to(out);
}

/// Encodes a timestamp annotation.
pub fn time(unix_s: i64) -> Vec<u8> {
    format!("#TS:{unix_s}\r\n").into_bytes()
}

/// The length of the annotation at the start of `bytes`: `None` if there is none, 0 if incomplete.
pub fn note(bytes: &[u8]) -> Option<usize> {
    if bytes.first() != Some(&b'#') {
        return None;
    }
    let end = bytes.windows(2).position(|pair| pair == b"\r\n");
    Some(end.map_or(0, |at| at + 2))
}

/// The length of a torn note at the start of `line`, if the first line of a command follows it.
///
/// Redis and Valkey accept a file that ends inside a note, and append to it. Their `*COUNT` then
/// looks like the end of that note.
pub fn torn_length(line: &[u8]) -> Option<usize> {
    let (torn, count) = std::str::from_utf8(line).ok()?.strip_suffix("\r\n")?.rsplit_once('*')?;
    count.parse::<u32>().ok()?;

    // A complete note whose line end is damaged keeps one of those two bytes.
    let text = torn.strip_suffix('\r').unwrap_or(torn);
    (!text.contains(char::is_control)).then_some(torn.len())
}

/// The Unix time of a timestamp annotation; `None` for other annotations.
pub fn time_of(note: &[u8]) -> Option<i64> {
    let text = note.strip_prefix(b"#TS:")?.strip_suffix(b"\r\n")?;
    std::str::from_utf8(text).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_annotation_ends_at_the_end_of_its_line() {
        assert_eq!(time(1_700_000_000), b"#TS:1700000000\r\n");
        assert_eq!(time_of(&time(-5)), Some(-5));
        assert_eq!(time_of(b"#TS:x\r\n"), None);
        assert_eq!(time_of(b"# words\r\n"), None);
        assert_eq!(note(b"*1\r\n"), None);
        assert_eq!(note(b""), None);
        assert_eq!(note(b"#TS:5\r\n*1\r\n"), Some(7));
        assert_eq!(note(b"#TS:5\r"), Some(0));
    }
}
