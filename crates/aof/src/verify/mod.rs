//! Checks a file against its seals ([`crate::notes`]) before any of its commands runs.
//!
//! | found | meaning |
//! |---|---|
//! | a part matches its seal | sound |
//! | a part has no seal, or another length than its seal | a peer has appended, or a person has edited |
//! | the file ends inside a record, or in zeros, and no seal follows | torn |
//! | a hole, in bytes that Ochre wrote and that no later seal calls synced | torn |
//! | anything else | damaged |
//!
//! A **hole** is a run of zeros to the end of a sector, from the start of that sector or of a record.
//! A power cut leaves holes, because the kernel stores unsynced pages in any order.
//!
//! Cost: one pass. The bytes after the last sound seal are read again.

use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Take};
use std::ops::Range;

use crate::notes::{Note, Position, SEAL_MAX, SECTOR, Seal, Sealer};
use crate::walk::{Large, Step, Walk};

/// Distance from the file's end, in bytes, within which a lost sector may have erased the only
/// checksum line: two pages.
const LAST_PAGES: u64 = 8192;
/// Capacity of the buffer for rereading the bytes after the last valid checksum line.
const BUFFER: usize = 64 << 10;

/// The condition of a file after its last usable record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Tail {
    /// The file ends with its last usable record.
    Whole,
    /// The file ends in an incomplete write, which was never synced.
    Torn,
    /// The rest of the file is corrupt. The text says where and how.
    Damaged(String),
}

/// The result of checking the commands of one file. Offsets count from the file's start.
#[derive(Debug)]
pub struct Verdict {
    /// The offset of the first record. A snapshot may precede it.
    pub start: u64,
    /// The end of the last usable record, outside any transaction.
    pub good: u64,
    /// The condition of the bytes from `good` on.
    pub tail: Tail,
    /// The offset after the last checksum line. The bytes from here to `good` are unverified.
    pub sealed: u64,
    /// The offset up to which the file was synced, according to its checksum lines.
    pub synced: u64,
    /// The byte range of the first write whose length differs from what its checksum line states.
    pub edited: Option<Range<u64>>,
    /// The replication position at `sealed`, if the file's annotations prove it.
    pub position: Option<Position>,
    /// The replication stream that leads to `position`.
    pub stream: Stream,
    /// The checksum state for appending to the file at `good`.
    pub sealer: Sealer,
}

/// The AOF's commands since the last `#POS` annotation. They equal the replication stream, byte for
/// byte.
#[derive(Debug, Clone, Default)]
pub struct Stream {
    /// The database that is selected at the end of the stream.
    pub db: u16,
    /// The replication offset after the stream's last write, if it has one.
    pub last_write: Option<u64>,
    /// Total bytes of the stream's PINGs and Pub/Sub messages.
    pub idle: u64,
    /// A sparse index of the stream: pairs of a file offset and its replication offset.
    marks: Vec<(u64, u64)>,
}

impl Stream {
    fn mark(&mut self, file_offset: u64, offset: u64) {
        /// Minimum distance between two entries of `marks`, in bytes of the file.
        const SPACING: u64 = 64 << 10;
        if self.marks.last().is_none_or(|(last, _)| file_offset - last >= SPACING) {
            self.marks.push((file_offset, offset));
        }
    }
}

impl Verdict {
    /// Reads the last `bytes` bytes of the replication stream, or as many as the file has. It is empty if a
    /// command among them does not fit into memory beside the loaded data.
    ///
    /// # Errors
    /// The file cannot be read, or has changed.
    pub fn backlog(&self, file: &mut (impl Read + Seek), bytes: u64) -> io::Result<Vec<u8>> {
        let Some(position) = &self.position else { return Ok(Vec::new()) };
        let from = position.offset.saturating_sub(bytes);
        let marks = &self.stream.marks;
        let mark = marks.iter().rfind(|(_, offset)| *offset <= from).or(marks.first());
        let Some(&(start, mut offset)) = mark else { return Ok(Vec::new()) };
        let mut walk = Walk::new(section(file, start..self.sealed)?, Vec::new(), start);
        walk.set_large(Large::Asks);
        let mut backlog = Vec::new();
        while offset < position.offset {
            let step = match walk.step(usize::MAX) {
                Err(error) if error.kind() == io::ErrorKind::OutOfMemory => return Ok(Vec::new()),
                step => step?,
            };
            match step {
                Step::Commands => {
                    let skipped = from.saturating_sub(offset) as usize;
                    backlog.extend_from_slice(walk.bytes().get(skipped..).unwrap_or_default());
                    offset = offset.saturating_add(walk.bytes().len() as u64);
                }
                Step::Note(_) => {}
                _ => return Err(io::Error::other("the file has changed")),
            }
        }
        Ok(backlog)
    }
}

/// Checks the records in `span`, which runs from the first command to the end of the file.
///
/// # Errors
/// The file cannot be read.
pub fn verify(file: &mut (impl Read + Seek), span: Range<u64>) -> io::Result<Verdict> {
    let mut check = Check::new(span.clone());
    let stop = check.walk(Walk::new(section(file, span.clone())?, Vec::new(), span.start))?;
    let (good, tail) = check.classify_tail(file, &stop)?;
    let mut sealer = Sealer { length: check.sealed_length, ..Sealer::default() };
    let mut unsealed = BufReader::with_capacity(BUFFER, section(file, check.sealed..good)?);
    while let bytes @ [_, ..] = unsealed.fill_buf()? {
        sealer.add(bytes);
        let count = bytes.len();
        unsealed.consume(count);
    }
    let Check { sealed, synced, edited, position, stream, .. } = check;
    let position = position.filter(|_| edited.is_none());
    Ok(Verdict { start: span.start, good, tail, sealed, synced, edited, position, stream, sealer })
}

/// The record at which the first pass over the file has ended.
struct Stop {
    /// The parser's last step. An annotation here means an invalid checksum line.
    step: Step,
    /// The file offset of the record at which parsing stopped.
    at: u64,
    /// The last record boundary outside a transaction.
    good: u64,
}

/// The checksum lines found after the last valid one. Only lines at the offset that they state
/// count.
struct LaterSeals {
    first: u64,
    /// The highest offset that any of these checksum lines reports as synced.
    synced: u64,
}

/// The change of the replication position since the last checksum line.
#[derive(Default)]
struct Progress {
    /// The position in a `#POS` annotation, if any. The other fields count from that annotation, or
    /// else from the last checksum line.
    stated: Option<Option<Position>>,
    /// Total bytes of the commands.
    bytes: u64,
    /// Bytes of the commands up to the end of the last write command.
    written: Option<u64>,
    /// Total bytes of the PINGs and Pub/Sub messages.
    idle: u64,
}

/// The state of an AOF verification, as of the last accepted checksum line.
struct Check {
    span: Range<u64>,
    sealed: u64,
    /// The length that a checksum line at offset `sealed` would state. After an edit, it no longer
    /// matches that offset.
    sealed_length: u64,
    synced: u64,
    edited: Option<Range<u64>>,
    position: Option<Position>,
    stream: Stream,
    /// The offset of the next checksum line, if an annotation has announced it.
    announced: Option<u64>,
}

impl Check {
    fn new(span: Range<u64>) -> Self {
        Self {
            sealed: span.start,
            sealed_length: 0,
            synced: span.start,
            span,
            edited: None,
            position: None,
            stream: Stream::default(),
            announced: None,
        }
    }

    /// Verifies each write against its checksum line, until the end of the file or the first error.
    fn walk(&mut self, mut walk: Walk<impl Read>) -> io::Result<Stop> {
        let mut part = Sealer::default();
        let mut progress = Progress::default();

        loop {
            let step = walk.step(usize::MAX)?;
            let stop = Stop { step, at: walk.offset(), good: walk.good() };
            let size = walk.bytes().len() as u64;

            match step {
                Step::End | Step::Cut | Step::Broken(_) => return Ok(stop),
                Step::Commands => {
                    let run_start = walk.end() - size;
                    if walk.changed_to() > run_start {
                        progress.written = Some(progress.bytes + walk.changed_to() - run_start);
                    }
                    progress.bytes += size;
                    progress.idle += walk.take_idle();
                }
                Step::Note(_) => match Note::parse(walk.bytes()) {
                    Some(Note::Seal(seal)) => {
                        if seal.length < self.sealed_length {
                            // No edit does that, but a page that was written to the wrong place.
                            return Ok(stop);
                        } else if seal.length != part.length {
                            self.edited.get_or_insert(self.sealed..stop.at);
                        } else if seal.checksum != part.checksum.clone().finalize() {
                            return Ok(stop);
                        }

                        part.restart(seal, size);
                        self.sealed = walk.end();
                        self.sealed_length = part.length;
                        self.synced = self.synced.max(synced_by(seal, stop.at));
                        self.advance(std::mem::take(&mut progress));
                        self.stream.db = walk.selected();
                        self.announced = None;
                        continue;
                    }
                    Some(Note::Announcement(bytes)) if stop.at == self.sealed => {
                        self.announced = Some(walk.end().saturating_add(bytes));
                    }
                    Some(Note::Position(stated)) => {
                        progress = Progress { stated: Some(stated), ..Progress::default() }
                    }
                    _ => {}
                },
            }

            part.add(walk.bytes());
        }
    }

    /// Advances the replication position past a verified write.
    fn advance(&mut self, part: Progress) {
        if let Some(stated) = part.stated {
            self.position = stated;
            self.stream = Stream::default();
        }
        let Some(position) = &mut self.position else { return };
        if let Some(bytes) = part.written {
            self.stream.last_write = Some(position.offset.saturating_add(bytes));
        }
        position.offset = position.offset.saturating_add(part.bytes);
        self.stream.idle += part.idle;
        self.stream.mark(self.sealed, position.offset);
    }

    /// Decides where the usable records end, and why.
    fn classify_tail(&self, file: &mut (impl Read + Seek), stop: &Stop) -> io::Result<(u64, Tail)> {
        if stop.good < self.sealed {
            let why = format!("the transaction at offset {} has no EXEC", stop.good);
            return Ok((stop.good, Tail::Damaged(why)));
        }

        if let Some(later) = self.later_seals(file)? {
            return self.classify_sealed_tail(file, stop, &later);
        }

        if let Step::Note(_) = stop.step {
            // The misplaced bytes may have begun with what looked like an edit.
            let good = self.edited.as_ref().map_or(self.sealed, |part| part.start);
            let why = format!("the note at offset {} is out of order", stop.at);
            return Ok((good, Tail::Damaged(why)));
        }

        if let Step::Broken(why) = stop.step
            && !self.has_lost_its_seal(file, stop.at)?
        {
            return Ok((stop.good, broken(stop.at, why)));
        }

        // A hole inside a value leaves the syntax intact.
        if self.ends_in_own_write(stop) && first_hole(file, self.sealed..stop.good)?.is_some() {
            return Ok((self.sealed, Tail::Torn));
        }

        let tail = if stop.step == Step::End { Tail::Whole } else { Tail::Torn };
        Ok((stop.good, tail))
    }

    /// Whether a power cut may have ended the file inside a write whose size was announced. When
    /// Redis or Valkey repairs a truncated file, it removes the last checksum line too; zeros in
    /// that write are then data.
    fn ends_in_own_write(&self, stop: &Stop) -> bool {
        let is_cut_on_purpose = stop.step == Step::End && !stop.good.is_multiple_of(SECTOR);
        !is_cut_on_purpose && self.announced.is_some_and(|due| stop.good <= due)
    }

    /// Decides whether an invalid write is torn or damaged, given the checksum lines after it.
    fn classify_sealed_tail(
        &self,
        file: &mut (impl Read + Seek),
        stop: &Stop,
        later: &LaterSeals,
    ) -> io::Result<(u64, Tail)> {
        // The hole must be able to explain the fault: zeros in an earlier value break no syntax.
        let hole = match stop.step {
            Step::Note(_) => first_hole(file, self.sealed..later.first)?,
            Step::Broken(_) => first_hole(file, stop.at..later.first)?,
            _ => None,
        };

        if hole.is_some_and(|hole| hole >= later.synced) {
            // Only an announced part is large enough to hide another hole in a value.
            let may_hide_hole = self.announced.is_some() || matches!(stop.step, Step::Note(_));
            return Ok((if may_hide_hole { self.sealed } else { stop.good }, Tail::Torn));
        }

        Ok(match stop.step {
            Step::Broken(why) => (stop.good, broken(stop.at, why)),
            Step::Cut => {
                (stop.good, broken(stop.at, "a length reaches beyond the end of the file"))
            }
            _ => {
                let why = format!(
                    "the bytes from offset {} do not match the checksum at offset {}",
                    self.sealed, later.first
                );
                (self.sealed, Tail::Damaged(why))
            }
        })
    }

    /// Whether a zeroed sector has broken the record at `at` in one of Ochre's last writes. Bytes
    /// far from any annotation were written by Redis or Valkey, and may have been synced long ago.
    fn has_lost_its_seal(&self, file: &mut (impl Read + Seek), at: u64) -> io::Result<bool> {
        let Some(hole) = first_hole(file, at..self.span.end)? else { return Ok(false) };
        let follows_seal = self.sealed > self.span.start;
        let seal_due = self.announced.or(follows_seal.then_some(self.sealed + SECTOR));
        let is_in_own_part = seal_due.is_some_and(|due| hole < due.saturating_add(SEAL_MAX));
        // A hole in the first write takes all notes. Unlike a peer's synced file, that has no proper end.
        let mut last = Vec::new();
        section(file, self.span.end.saturating_sub(2)..self.span.end)?.read_to_end(&mut last)?;
        let is_in_first_part = hole == 0 && last != b"\r\n";
        Ok(is_in_own_part || is_in_first_part || self.span.end - at <= LAST_PAGES)
    }

    /// Finds the checksum lines after the last valid one. Searches the raw bytes, because record
    /// boundaries are lost. A checksum line inside a value is ignored, since it states another
    /// offset.
    fn later_seals(&self, file: &mut (impl Read + Seek)) -> io::Result<Option<LaterSeals>> {
        let mut rest = BufReader::with_capacity(BUFFER, section(file, self.sealed..self.span.end)?);
        let mut found: Option<LaterSeals> = None;
        let mut next = self.sealed;
        let mut line = Vec::new();
        loop {
            let skipped = rest.skip_until(b'#')? as u64;
            if skipped == 0 {
                return Ok(found);
            }
            let at = next + skipped - 1;
            read_note(&mut rest, &mut line)?;
            next = at + line.len() as u64;
            if let Some(Note::Seal(seal)) = Note::parse(&line)
                && seal.length == self.sealed_length.wrapping_add(at - self.sealed)
            {
                let later = found.get_or_insert(LaterSeals { first: at, synced: 0 });
                later.synced = later.synced.max(synced_by(seal, at));
            }
        }
    }
}

/// Reads the line whose `#` has just been consumed. Stops early if it cannot be a checksum line.
fn read_note(rest: &mut impl BufRead, line: &mut Vec<u8>) -> io::Result<()> {
    line.clear();
    line.push(b'#');
    while (line.len() as u64) < SEAL_MAX && !line.ends_with(b"\n") {
        match rest.fill_buf()?.first() {
            None | Some(b'#') => break,
            Some(byte) => line.push(*byte),
        }
        rest.consume(1);
    }
    Ok(())
}

/// The offset up to which the file was synced, according to the checksum line at `at`.
fn synced_by(seal: Seal, at: u64) -> u64 {
    seal.unsynced.map_or(0, |bytes| at.saturating_sub(bytes))
}

fn broken(at: u64, why: &str) -> Tail {
    Tail::Damaged(format!("the record at offset {at} is invalid: {why}"))
}

/// The offset of the first run of zeros that may be a lost sector. `span` must begin with a record.
fn first_hole(file: &mut (impl Read + Seek), span: Range<u64>) -> io::Result<Option<u64>> {
    let mut bytes = BufReader::with_capacity(BUFFER, section(file, span.clone())?);
    let mut sector = [0; SECTOR as usize];
    let mut at = span.start;
    loop {
        let size = SECTOR - at % SECTOR;
        if at + size > span.end {
            return Ok(None);
        }
        let sector = &mut sector[..size as usize];
        bytes.read_exact(sector)?;
        if sector.iter().all(|byte| *byte == 0) {
            return Ok(Some(at));
        }
        at += size;
    }
}

/// A reader of the bytes in `span`.
fn section<F: Read + Seek>(file: &mut F, span: Range<u64>) -> io::Result<Take<&mut F>> {
    file.seek(SeekFrom::Start(span.start))?;
    Ok(file.take(span.end.saturating_sub(span.start)))
}

#[cfg(test)]
mod tests;
