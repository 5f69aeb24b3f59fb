//! The manifest: which files make up the append-only file, in order.
//!
//! ```text
//! file appendonly.aof.2.base.rdb seq 2 type b
//! file appendonly.aof.4.incr.aof seq 4 type i
//! ```
//!
//! Each line describes one file: its name (in double quotes and with escapes if it contains spaces
//! or unprintable characters), its sequence number, and its type: `b` the base (at most one), `i`
//! an increment (ascending numbers, applied in that order), `h` history, which a rewrite has
//! replaced and which may be deleted. Other pairs of words may follow and are skipped. Lines that
//! begin with `#` are comments. Two have a meaning here ([`OUTDATED`], [`BASE_SIZE`]). A line has at most
//! 1022 bytes. An empty line or an empty manifest is rejected as a sign of corruption.
//!
//! Source: the documentation of Redis 7's multi-part append-only file, and files of redis-server 7.0.15.

use std::fmt::{self, Write as _};

/// Maximum line length that Redis reads.
const LINE_MAX: usize = 1022;

/// The comment that marks the AOF as older than the RDB file. Redis and Valkey ignore it.
///
/// The size of the AOF follows. They append without touching the manifest, and that voids the mark.
pub const OUTDATED: &str =
    "# The snapshot file is newer while the append-only files have this many bytes: ";

/// The comment that precedes the size of a base file of commands.
pub const BASE_SIZE: &str = "# The base file has this many bytes: ";

/// The role of a file in a multi-part AOF.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part {
    /// The base file: the state before the incremental files.
    Base,
    /// An incremental file of commands.
    Increment,
    /// An obsolete file that a rewrite has replaced.
    History,
}

impl Part {
    fn letter(self) -> char {
        match self {
            Self::Base => 'b',
            Self::Increment => 'i',
            Self::History => 'h',
        }
    }
}

/// A file listed in the manifest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The file name, without a directory.
    pub name: String,
    /// The sequence number, from 1.
    pub seq: u64,
    /// The file's role.
    pub part: Part,
}

/// The list of files that make up a multi-part AOF.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Manifest {
    /// The base file, if any.
    pub base: Option<Entry>,
    /// The incremental files, in ascending sequence order.
    pub increments: Vec<Entry>,
    /// Files to be deleted.
    pub history: Vec<Entry>,
    /// The total size of the AOF files when the RDB file became newer than them; `None` if it is
    /// not newer.
    pub outdated_at: Option<u64>,
    /// The size of the base file, if Ochre has written it as commands.
    pub base_bytes: Option<u64>,
}

/// A base file that is shorter than its manifest says.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShortBase {
    written: u64,
}

impl fmt::Display for ShortBase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "The base file is shorter than the {} bytes that were written. If you have edited it, \
             remove the line with its size from the manifest.",
            self.written
        )
    }
}

/// A rule of the manifest format that a line breaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the text of each error describes it")]
pub enum Fault {
    #[error("Found an empty AOF manifest")]
    Empty,
    #[error("The AOF manifest file contains too long line")]
    LongLine,
    #[error("Invalid AOF manifest file format")]
    Format,
    #[error("Unknown AOF file type")]
    UnknownType,
    #[error("File can't be a path, just a filename")]
    Path,
    #[error("Found duplicate base file information")]
    SecondBase,
    #[error("Found a non-monotonic sequence number")]
    OutOfOrder,
}

/// A manifest syntax error.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Invalid {
    /// The line number, from 1.
    pub line: usize,
    /// The rule that the line breaks.
    pub why: Fault,
}

impl fmt::Display for Invalid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {} of the manifest: {}", self.line, self.why)
    }
}

impl std::error::Error for Invalid {}

impl Manifest {
    /// Reads a manifest.
    pub fn parse(text: &str) -> Result<Self, Invalid> {
        let mut manifest = Self::default();
        if text.is_empty() {
            return Err(Invalid { line: 0, why: Fault::Empty });
        }

        for (at, line) in text.lines().enumerate() {
            let invalid = |why| Invalid { line: at + 1, why };
            if line.len() > LINE_MAX {
                return Err(invalid(Fault::LongLine));
            }

            if line.starts_with('#') {
                let bytes = line.strip_prefix(OUTDATED).and_then(|bytes| bytes.parse().ok());
                manifest.outdated_at = manifest.outdated_at.or(bytes);
                let bytes = line.strip_prefix(BASE_SIZE).and_then(|bytes| bytes.parse().ok());
                manifest.base_bytes = manifest.base_bytes.or(bytes);
                continue;
            }

            let entry = entry(line).map_err(invalid)?;
            match entry.part {
                Part::Base if manifest.base.is_some() => {
                    return Err(invalid(Fault::SecondBase));
                }
                Part::Base => manifest.base = Some(entry),
                Part::History => manifest.history.push(entry),
                Part::Increment => {
                    let ascends =
                        manifest.increments.last().is_none_or(|last| last.seq < entry.seq);
                    if !ascends {
                        return Err(invalid(Fault::OutOfOrder));
                    }
                    manifest.increments.push(entry);
                }
            }
        }

        Ok(manifest)
    }

    /// Fails if the base file, now `bytes` long, is shorter than the manifest says.
    pub fn check_base(&self, bytes: u64) -> Result<(), ShortBase> {
        match self.base_bytes {
            Some(written) if bytes < written => Err(ShortBase { written }),
            _ => Ok(()),
        }
    }

    /// The base file and the incremental files, in the order in which they are loaded.
    pub fn files(&self) -> impl Iterator<Item = &Entry> {
        self.base.iter().chain(&self.increments)
    }

    /// The highest sequence number of any incremental file, including history; 0 if there is none.
    pub fn last_increment(&self) -> u64 {
        let kept = self.increments.last().map_or(0, |entry| entry.seq);
        let gone = self.history.iter().filter(|e| e.name.contains(".incr.")).map(|e| e.seq).max();
        kept.max(gone.unwrap_or(0))
    }

    /// The highest sequence number of any base file, including history; 0 if there is none.
    pub fn base_number(&self) -> u64 {
        let gone = self.history.iter().filter(|e| e.name.contains(".base.")).map(|e| e.seq).max();
        self.base.as_ref().map_or(0, |base| base.seq).max(gone.unwrap_or(0))
    }

    /// Adds the next incremental file, named after `stem`, and returns its name.
    pub fn add_increment(&mut self, stem: &str) -> String {
        let seq = self.last_increment() + 1;
        let name = format!("{stem}.{seq}.incr.aof");
        self.increments.push(Entry { name: name.clone(), seq, part: Part::Increment });
        name
    }

    /// Builds the entry for the next base file, named after `stem`. It holds a snapshot, or else commands.
    pub fn next_base(&self, stem: &str, is_snapshot: bool) -> Entry {
        let ending = if is_snapshot { "rdb" } else { "aof" };
        let seq = self.base_number() + 1;
        Entry { name: format!("{stem}.{seq}.base.{ending}"), seq, part: Part::Base }
    }

    /// Installs a new base file. The old base and the incremental files numbered below `from`
    /// become history.
    pub fn replace_base(&mut self, base: Entry, from: u64) {
        self.outdated_at = None;
        self.base_bytes = None;
        let old = self.base.replace(base).into_iter();
        let (gone, kept) = self.increments.drain(..).partition(|entry| entry.seq < from);
        self.increments = kept;
        let gone: Vec<Entry> = gone;
        // List the newest first, as Redis and Valkey do.
        let gone = gone.into_iter().rev().chain(old);
        let gone = gone.map(|entry| Entry { part: Part::History, ..entry });
        self.history.splice(..0, gone);
    }
}

impl fmt::Display for Manifest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(bytes) = self.outdated_at {
            writeln!(f, "{OUTDATED}{bytes}")?;
        }
        for entry in self.base.iter().chain(&self.history).chain(&self.increments) {
            let plain = |c: char| !c.is_whitespace() && !c.is_control() && !"\"'\\".contains(c);
            let name =
                if entry.name.chars().all(plain) { &entry.name } else { &quoted(&entry.name) };
            writeln!(f, "file {name} seq {} type {}", entry.seq, entry.part.letter())?;
            // Tools expect a file in the first and in the last line.
            if let Some(bytes) = self.base_bytes.filter(|_| entry.part == Part::Base) {
                writeln!(f, "{BASE_SIZE}{bytes}")?;
            }
        }
        Ok(())
    }
}

/// A name in double quotes, with the escapes of Redis' quoting rules, so that it stays on one line.
fn quoted(name: &str) -> String {
    let mut out = String::from("\"");
    for c in name.chars() {
        match c {
            '"' | '\\' => out.extend(['\\', c]),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            '\u{7}' => out.push_str("\\a"),
            '\u{8}' => out.push_str("\\b"),
            // Writing to a `String` cannot fail.
            c if c.is_ascii_control() => drop(write!(out, "\\x{:02x}", u32::from(c))),
            c => out.push(c),
        }
    }
    out.push('"');
    out
}

fn entry(line: &str) -> Result<Entry, Fault> {
    let rest = line.strip_prefix("file ").ok_or(Fault::Format)?;
    let (name, rest) = match rest.strip_prefix('"') {
        Some(quoted) => unquote(quoted).ok_or(Fault::Format)?,
        None => {
            let (name, rest) = rest.split_once(' ').ok_or(Fault::Format)?;
            (name.to_owned(), rest)
        }
    };

    let mut seq = None;
    let mut part = None;
    let mut words = rest.split_whitespace();
    while let Some(key) = words.next() {
        let value = words.next().ok_or(Fault::Format)?;
        match key {
            "seq" => seq = value.parse().ok().filter(|seq| *seq > 0),
            "type" => {
                part = Some(match value {
                    "b" => Part::Base,
                    "i" => Part::Increment,
                    "h" => Part::History,
                    _ => return Err(Fault::UnknownType),
                });
            }
            // A damaged line end has joined two lines.
            "file" => return Err(Fault::Format),
            // Ignore other fields, such as Redis 8's replication offsets.
            _ => {}
        }
    }

    // A name with a directory could reach files elsewhere.
    if name.is_empty() || name.contains('/') {
        return Err(Fault::Path);
    }
    Ok(Entry { name, seq: seq.ok_or(Fault::Format)?, part: part.ok_or(Fault::Format)? })
}

/// Parses a quoted name, starting after the opening quote. Also returns the remaining text.
fn unquote(text: &str) -> Option<(String, &str)> {
    let mut name = String::new();
    let mut chars = text.char_indices();
    while let Some((at, c)) = chars.next() {
        match c {
            '"' => return Some((name, text[at + 1..].trim_start())),
            '\\' => name.push(match chars.next()?.1 {
                'n' => '\n',
                'r' => '\r',
                't' => '\t',
                'a' => '\u{7}',
                'b' => '\u{8}',
                'x' => {
                    let high = chars.next()?.1.to_digit(16)?;
                    let low = chars.next()?.1.to_digit(16)?;
                    char::from_u32(high << 4 | low)?
                }
                other => other,
            }),
            _ => name.push(c),
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_base_turns_the_older_files_into_history() {
        let mut manifest = Manifest::default();
        let base = manifest.next_base("a.aof", true);
        manifest.base = Some(base);
        assert_eq!(manifest.add_increment("a.aof"), "a.aof.1.incr.aof");
        assert_eq!(manifest.add_increment("a.aof"), "a.aof.2.incr.aof");
        let next = manifest.next_base("a.aof", true);
        assert_eq!(next.name, "a.aof.2.base.rdb");
        manifest.replace_base(next, 2);
        let text = "file a.aof.2.base.rdb seq 2 type b\n\
                    file a.aof.1.incr.aof seq 1 type h\n\
                    file a.aof.1.base.rdb seq 1 type h\n\
                    file a.aof.2.incr.aof seq 2 type i\n";
        assert_eq!(manifest.to_string(), text);
        assert_eq!(Manifest::parse(text).as_ref(), Ok(&manifest));
        assert_eq!(manifest.last_increment(), 2);
    }

    #[test]
    fn a_newer_snapshot_is_remembered_until_there_is_a_new_base() {
        let mut manifest = Manifest { outdated_at: Some(7), ..Manifest::default() };
        manifest.add_increment("a.aof");
        assert_eq!(Manifest::parse(&manifest.to_string()).as_ref(), Ok(&manifest));
        manifest.replace_base(manifest.next_base("a.aof", true), 2);
        assert!(!manifest.to_string().contains('#'));
    }

    #[test]
    fn file_names_with_special_characters_survive_a_round_trip() {
        let mut manifest = Manifest::default();
        manifest.add_increment("my \"file\" \\.aof");
        manifest.add_increment(" two\nlines\r\t\u{1}'\u{7}\u{8}.aof ");
        assert_eq!(manifest.to_string().lines().count(), 2);
        assert_eq!(Manifest::parse(&manifest.to_string()), Ok(manifest));
    }

    #[test]
    fn malformed_manifests_are_refused() {
        for text in [
            "",
            "nonsense",
            "# a comment\n\n",
            "file a seq 1 type b\n\nfile b seq 1 type i\n",
            "file a seq 1 type x",
            "file a seq 0 type b",
            "file ../a seq 1 type b",
            "file \"a seq 1 type b",
            "file a seq x type b",
            "file a seq 1",
            "file a type b",
            "file a seq 1 type",
            "file a seq 1 type b\nfile b seq 2 type b",
            "file a seq 2 type i\nfile b seq 1 type i",
        ] {
            assert!(Manifest::parse(text).is_err(), "{text}");
        }
        assert!(Manifest::parse(&format!("file a seq 1 type b{}", " k v".repeat(300))).is_err());
        assert_eq!(Manifest::parse("# a comment\n"), Ok(Manifest::default()));
        // Redis 8 writes additional fields.
        let manifest = Manifest::parse("file a seq 3 type i startoffset 17\n").unwrap();
        assert_eq!((manifest.increments.len(), manifest.last_increment()), (1, 3));
    }
}
