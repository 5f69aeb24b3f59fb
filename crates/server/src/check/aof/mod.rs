//! `ochre-check-aof [--fix | --truncate-to-timestamp SECONDS | --copy-to COPY] FILE`: checks a
//! multi-part AOF (given its manifest), one part, or a legacy single-file AOF. Validates record
//! syntax, transactions, checksums and the RDB preamble. Commands are not executed.
//!
//! `--fix` asks for confirmation, then truncates a torn or corrupt file to the last valid record
//! outside a transaction. `--truncate-to-timestamp` truncates before the first later timestamp
//! annotation (`aof-timestamp-enabled`). Both only truncate the last file of a manifest, because
//! later files would no longer be consistent. The bytes that they cut off are kept in a file beside it.
//!
//! If a peer has appended to a torn note, `--fix` removes only that note, in any file.
//!
//! `--copy-to` writes a valid AOF as one file without notes, for tools that cannot skip them.
//!
//! The output format matches `redis-check-aof`, for scripts that parse it.

use std::ffi::OsString;
use std::io::{self, BufRead, BufWriter, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};

use ochre_aof::manifest::{Invalid, Manifest, ShortBase};
use ochre_aof::notes::torn_length;
use ochre_aof::verify::{Tail, verify};
use ochre_aof::walk::{Step, Walk};
use ochre_disk::{self as disk, File, Temporary};

use super::{Report, rdb};
use crate::persist::aof::load::begins_with_snapshot;
use crate::persist::{identity, keep};
use crate::process::reason;

const USAGE: &str = "Usage: ochre-check-aof [--fix|--truncate-to-timestamp $timestamp|--copy-to $file] \
                     <file.manifest|file.aof>";
/// Commands per batch.
const RUN: usize = 1024;

/// The reason that the AOF is neither valid nor repaired. It is the last line of the report.
#[derive(Debug, thiserror::Error)]
enum CheckError {
    #[error("{}", reason(.0))]
    Io(#[from] io::Error),
    #[error("Cannot open file {name}: {}", reason(.error))]
    Open { name: String, error: io::Error },
    #[error("AOF manifest {path}: {invalid}")]
    Manifest { path: PathBuf, invalid: Invalid },
    #[error(
        "A running server writes the AOF {name}, so nothing was changed. Stop that server first."
    )]
    InUse { name: String },
    #[error("The AOF manifest names no file")]
    NoFiles,
    #[error("{0}")]
    ShortBase(ShortBase),
    #[error("RDB preamble of AOF file is not sane, aborting.")]
    BadPreamble,
    #[error("AOF {name} is not valid. Use the --fix option to try fixing it.")]
    NotValid { name: String },
    #[error("AOF {name} has nothing before timestamp {time}, aborting...")]
    NothingEarlier { name: String, time: i64 },
    #[error(
        "Failed to truncate AOF {name} to timestamp {time} to offset {later} because it is not \
         the last file."
    )]
    TimeInEarlierFile { name: String, time: i64, later: u64 },
    #[error("Failed to truncate AOF {name} because it is not the last file")]
    DamageInEarlierFile { name: String },
    #[error("Cannot write the copy: {0} exists")]
    CopyExists(PathBuf),
    #[error("Aborting...")]
    NotConfirmed,
    #[error("Failed to truncate AOF {name}: {}", reason(.error))]
    Truncate { name: String, error: io::Error },
}

/// The action requested on the command line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Task {
    /// Report problems without modifying the file.
    Check,
    /// Truncate the torn or corrupt tail.
    Fix,
    /// Truncate before the first annotation later than this Unix second.
    CutTo(i64),
}

/// Runs the tool. Returns true if the AOF is valid or was repaired.
pub(super) fn run<W: Write>(
    args: &[OsString],
    report: &mut Report<W>,
    answers: &mut impl BufRead,
) -> bool {
    let mut copy = None;
    let (task, path) = match args {
        [path] => (Task::Check, path),
        [flag, path] if flag == "--fix" => (Task::Fix, path),
        [flag, target, path] if flag == "--copy-to" => {
            copy = Some(Path::new(target));
            (Task::Check, path)
        }
        [flag, time, path] if flag == "--truncate-to-timestamp" => {
            match time.to_str().and_then(|text| text.parse().ok()).filter(|time| *time > 0) {
                Some(time) => (Task::CutTo(time), path),
                None => {
                    report.line("Invalid timestamp, aborting...");
                    return false;
                }
            }
        }
        _ => {
            report.line(USAGE);
            return false;
        }
    };

    let path = Path::new(path);
    let mut check = Check { task, report, answers, valid: Vec::new() };
    let result = check.all(path).and_then(|()| copy.map_or(Ok(()), |copy| check.copy_to(copy)));
    match result {
        Ok(()) => true,
        Err(why) => {
            report.line(&why.to_string());
            false
        }
    }
}

struct Check<'a, W, A> {
    task: Task,
    report: &'a mut Report<W>,
    answers: &'a mut A,
    /// The valid files so far, each with the byte range of its records.
    valid: Vec<(PathBuf, Range<u64>)>,
}

/// One file of the AOF.
struct Part {
    path: PathBuf,
    /// File name shown in the report.
    name: String,
    /// Prefix of the report line, such as `BASE AOF`.
    label: &'static str,
    is_last: bool,
}

/// Result of scanning a file: its valid prefix and its size.
struct Found {
    /// The offset of the first record. A snapshot may precede it.
    start: u64,
    bytes: u64,
    good: u64,
    lines: u64,
    /// The problem found, if any.
    wrong: Option<String>,
    /// Offset of the first annotation later than the requested time.
    later: Option<u64>,
    /// The bytes of a torn note, if that is the problem.
    torn_note: Option<Range<u64>>,
}

impl<W: Write, A: BufRead> Check<'_, W, A> {
    fn all(&mut self, path: &Path) -> Result<(), CheckError> {
        let cannot = |error| CheckError::Open { name: path.display().to_string(), error };
        let mut start = Vec::new();
        let file = File::open(path).map_err(cannot)?;
        file.take(5).read_to_end(&mut start).map_err(cannot)?;
        // Manifest lines start with this word or are comments. A timestamp annotation has no space.
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if start == b"file " || name.ends_with(".manifest") {
            return self.parts(path);
        }
        self.report.line("Start checking Old-Style AOF");
        let shown = path.display().to_string();
        self.part(&Part { path: path.to_owned(), name: shown, label: "AOF", is_last: true })
    }

    /// Checks the files listed in a manifest.
    fn parts(&mut self, path: &Path) -> Result<(), CheckError> {
        self.report.line("Start checking Multi Part AOF");
        let text = disk::read_text(path)
            .map_err(|error| CheckError::Open { name: path.display().to_string(), error })?;
        let manifest = Manifest::parse(&text)
            .map_err(|invalid| CheckError::Manifest { path: path.to_owned(), invalid })?;

        let dir = path.parent().unwrap_or(Path::new("")).to_owned();
        let last = manifest.increments.last().or(manifest.base.as_ref());
        let last = last.ok_or(CheckError::NoFiles)?.name.clone();
        let part = |name: &String, label| Part {
            path: dir.join(name),
            name: name.clone(),
            label,
            is_last: *name == last,
        };

        if let Some(base) = &manifest.base {
            let base = part(&base.name, "BASE AOF");
            let (_, has_snapshot) = self.open(&base)?;
            let form = if has_snapshot { "RDB" } else { "RESP" };
            self.report.line(&format!("Start to check BASE AOF ({form} format)."));
            let bytes = disk::metadata(&base.path)?.bytes;
            manifest.check_base(bytes).map_err(CheckError::ShortBase)?;
            self.part(&base)?;
        }

        if !manifest.increments.is_empty() {
            self.report.line("Start to check INCR files.");
        }
        for increment in &manifest.increments {
            self.part(&part(&increment.name, "INCR AOF"))?;
        }

        self.report.line("All AOF files and manifest are valid");
        Ok(())
    }

    /// Checks one file and applies the requested action.
    fn part(&mut self, part: &Part) -> Result<(), CheckError> {
        let found = self.scan(part)?;
        let name = &part.name;
        if let (Task::CutTo(time), Some(later)) = (self.task, found.later) {
            if !part.is_last {
                return Err(CheckError::TimeInEarlierFile { name: name.clone(), time, later });
            }
            if later == 0 {
                return Err(CheckError::NothingEarlier { name: name.clone(), time });
            }
            self.cut(part, later)?;
            self.report.line(&format!("Successfully truncated AOF {name} to timestamp {time}"));
            return Ok(());
        }

        let Found { bytes, good, .. } = found;
        // Like Redis, report the number of the next line.
        let line = found.lines + 1;
        if let Some(wrong) = &found.wrong {
            self.report.line(wrong);
        }
        self.report.line(&format!(
            "AOF analyzed: filename={name}, size={bytes}, ok_up_to={good}, ok_up_to_line={line}, \
             diff={}",
            bytes - good
        ));

        if found.wrong.is_none() {
            self.report.line(&format!("{} {name} is valid", part.label));
            self.valid.push((part.path.clone(), found.start..good));
            return Ok(());
        }

        if self.task != Task::Fix {
            return Err(CheckError::NotValid { name: name.clone() });
        }
        if let Some(note) = found.torn_note {
            self.remove_note(part, note)?;
            return self.part(part);
        }

        if !part.is_last {
            return Err(CheckError::DamageInEarlierFile { name: name.clone() });
        }

        self.report.line(&format!(
            "This will shrink the AOF {name} from {bytes} bytes, with {} bytes, to {good} bytes",
            bytes - good
        ));
        self.confirm()?;
        self.cut(part, good)?;
        self.report.line(&format!("Successfully truncated AOF {name}"));
        Ok(())
    }

    fn confirm(&mut self) -> Result<(), CheckError> {
        self.report.ask("Continue? [y/N]: ");
        let mut answer = String::new();
        // A read error counts as "no".
        drop(self.answers.read_line(&mut answer));
        if !answer.trim_start().starts_with(['y', 'Y']) {
            return Err(CheckError::NotConfirmed);
        }
        Ok(())
    }

    /// Removes a torn note. The file is changed in place, so that it keeps its owner and its mode.
    fn remove_note(&mut self, part: &Part, note: Range<u64>) -> Result<(), CheckError> {
        let name = &part.name;
        self.report
            .line(&format!("This will remove the torn line from {name}, and keep all commands"));
        self.confirm()?;

        let mut tail = File::open(&self.cut(part, note.start)?)?;
        tail.seek(SeekFrom::Start(note.end - note.start))?;
        let appended = io::copy(&mut tail, &mut &File::open_log(&part.path)?)?;
        File::adopt(&part.path, note.start + appended)?;

        self.report.line(&format!("Successfully appended the commands to AOF {name} again"));
        Ok(())
    }

    /// Writes the valid files into one new file, without their notes.
    fn copy_to(&mut self, target: &Path) -> Result<(), CheckError> {
        if disk::may_exist(target) {
            return Err(CheckError::CopyExists(target.to_owned()));
        }

        // A closed directory protects its files too, and the copy may leave it.
        let originals = self.valid.iter().flat_map(|(path, _)| path.ancestors().take(2));
        let mode = originals.fold(disk::Mode::UMASK, |mode, path| mode & disk::Mode::like(path));
        let copy = Temporary::beside(target, mode)?;
        for (path, records) in &self.valid {
            copy_without_notes(File::open(path)?, records, BufWriter::new(copy.file()))?;
        }
        copy.finish()?.commit(target)?;

        self.report.line(&format!("Wrote a copy without checksum lines to {}", target.display()));
        Ok(())
    }

    /// Shortens a file to `bytes`. Returns the path of the file that has the rest.
    fn cut(&mut self, part: &Part, bytes: u64) -> Result<PathBuf, CheckError> {
        if crate::persist::aof::lock::is_in_use(&part.path) {
            return Err(CheckError::InUse { name: part.name.clone() });
        }
        let failed = |error| CheckError::Truncate { name: part.name.clone(), error };
        // A node that may lack acknowledged writes must join its group as a learner.
        identity::remove(&part.path.with_file_name("..")).map_err(failed)?;
        let copy = keep::cut_tail(&part.path, bytes).map_err(failed)?;
        File::adopt(&part.path, bytes).map_err(failed)?;
        self.report.line(&format!("The bytes that were cut off are kept in {}", copy.display()));
        Ok(copy)
    }

    /// Opens a file and reports whether it starts with an RDB preamble.
    fn open(&self, part: &Part) -> Result<(File, bool), CheckError> {
        let cannot = |error| CheckError::Open { name: part.name.clone(), error };
        let mut file = File::open(&part.path).map_err(cannot)?;
        let has_snapshot = begins_with_snapshot(&mut file).map_err(cannot)?;
        Ok((file, has_snapshot))
    }

    /// Scans a file up to its end, the first error, or the requested timestamp.
    fn scan(&mut self, part: &Part) -> Result<Found, CheckError> {
        let cannot = |error| CheckError::Open { name: part.name.clone(), error };
        let (mut file, has_snapshot) = self.open(part)?;
        let bytes = file.metadata().map_err(cannot)?.bytes;

        let mut at = 0;
        if has_snapshot {
            self.report.line("The AOF appears to start with an RDB preamble.");
            self.report.line("Checking the RDB preamble to start:");
            let (ahead, _) = rdb::check(&mut file, bytes, &part.name, self.report)
                .ok_or(CheckError::BadPreamble)?;
            at = file.stream_position().map_err(cannot)? - ahead.len() as u64;
            self.report.line("RDB preamble is OK, proceeding with AOF tail...");
        }

        let verdict = verify(&mut file, at..bytes).map_err(cannot)?;
        let is_whole = verdict.tail == Tail::Whole;
        let unsealed = (is_whole && verdict.sealed < verdict.good).then_some(verdict.sealed);
        if let Some(offset) = verdict.edited.as_ref().map(|part| part.start).or(unsealed) {
            self.report.line(&format!("No checksum covers the commands at offset {offset}"));
        }

        file.seek(SeekFrom::Start(at)).map_err(cannot)?;
        let mut walk = Walk::new(file, Vec::new(), at);
        let mut found = Found {
            start: at,
            bytes,
            good: at,
            lines: 0,
            wrong: None,
            later: None,
            torn_note: None,
        };
        let mut torn_note = None;

        loop {
            let step = walk.step(RUN).map_err(cannot)?;
            let wrong = match step {
                // The syntax is valid beyond the usable records, so the notes have found the fault.
                _ if walk.good() > verdict.good => Some(match &verdict.tail {
                    Tail::Damaged(why) => format!("Damaged: {why}"),
                    _ => "An unsynced write has a hole".to_owned(),
                }),
                Step::Commands | Step::Note(None) => None,
                Step::Note(Some(time)) => {
                    if matches!(self.task, Task::CutTo(wanted) if time > wanted) {
                        // Inside a transaction, use the transaction's start.
                        found.later = Some(walk.good().min(walk.offset()));
                        return Ok(found);
                    }
                    None
                }
                Step::End => return Ok(found),
                Step::Cut if walk.multi().is_some() => {
                    Some("Reached EOF before reading EXEC for MULTI".to_owned())
                }
                Step::Cut => Some("Unexpected end of the file within a record".to_owned()),
                Step::Broken(_) if torn_note.is_some() => {
                    found.torn_note = torn_note;
                    Some("Another server has appended to a torn checksum line".to_owned())
                }
                Step::Broken(why) => Some(format!("Expected another record: {why}")),
            };

            torn_note = match step {
                Step::Note(_) => torn_length(walk.bytes())
                    .map(|length| walk.offset()..walk.offset() + length as u64),
                _ => None,
            };
            found.good = walk.good().min(verdict.good);
            if let Some(wrong) = wrong {
                found.wrong = Some(format!("0x{:>16x}: {wrong}", walk.offset()));
                return Ok(found);
            }
            if walk.multi().is_none() {
                found.lines = walk.lines();
            }
        }
    }
}

/// Copies the snapshot before `records`, and the commands among them.
fn copy_without_notes(mut file: File, records: &Range<u64>, mut out: impl Write) -> io::Result<()> {
    io::copy(&mut (&mut file).take(records.start), &mut out)?;

    let mut walk = Walk::new(file, Vec::new(), records.start).stop_at(records.end);
    loop {
        match walk.step(RUN)? {
            Step::Commands => out.write_all(walk.bytes())?,
            Step::Note(_) => {}
            Step::End => break,
            Step::Cut | Step::Broken(_) => return Err(io::Error::other("the file has changed")),
        }
    }

    // The next file begins in database 0.
    if walk.selected() != 0 {
        out.write_all(b"*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n")?;
    }
    out.flush()
}

#[cfg(test)]
mod tests;
