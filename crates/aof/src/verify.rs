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
use crate::walk::{Step, Walk};

/// A hole within this many bytes of the file's end may have taken the only seal with it: two pages.
const LAST_PAGES: u64 = 8192;
/// Capacity of the buffer for reading again.
const BUFFER: usize = 64 << 10;

/// The condition of a file after its last usable record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Tail {
    /// The file ends there.
    Whole,
    /// The rest is an incomplete write, which was never synced.
    Torn,
    /// The rest differs from what was written. The text says where and how.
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
    /// The end of the last seal. Nothing vouches for the bytes from here to `good`.
    pub sealed: u64,
    /// The offset up to which a seal states that the file was synced.
    pub synced: u64,
    /// The first part whose length differs from its seal.
    pub edited: Option<Range<u64>>,
    /// The replication position at `sealed`, if the notes prove it.
    pub position: Option<Position>,
    /// The replication stream that leads to `position`.
    pub stream: Stream,
    /// Continues the file at `good`.
    pub sealer: Sealer,
}

/// The commands since the last note of the position. They are the replication stream, byte for byte.
#[derive(Debug, Clone, Default)]
pub struct Stream {
    /// The database that is selected at its end.
    pub db: u16,
    /// The replication offset after its last write, if it has one.
    pub last_write: Option<u64>,
    /// The bytes of its PINGs and messages.
    pub idle: u64,
    /// The file offset and the replication offset of its first part, and of some later ones.
    marks: Vec<(u64, u64)>,
}

impl Stream {
    fn mark(&mut self, file_offset: u64, offset: u64) {
        /// Bytes between two marks, at least.
        const SPACING: u64 = 64 << 10;
        if self.marks.last().is_none_or(|(last, _)| file_offset - last >= SPACING) {
            self.marks.push((file_offset, offset));
        }
    }
}

impl Verdict {
    /// The end of the replication stream, `bytes` long if the file has that much of it.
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
        let mut backlog = Vec::new();
        while offset < position.offset {
            match walk.step(usize::MAX)? {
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
    let (good, tail) = check.judge(file, &stop)?;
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

/// The place at which the first pass has ended.
struct Stop {
    /// The last step. A note stands for a seal that is wrong.
    step: Step,
    /// The offset of the record of that step.
    at: u64,
    /// The last record boundary outside a transaction.
    good: u64,
}

/// The seals that follow the last sound one, at the places that they state.
struct LaterSeals {
    first: u64,
    /// The highest offset that one of them calls synced.
    synced: u64,
}

/// The effect of the open part on the replication position.
#[derive(Default)]
struct Progress {
    /// The content of its note `#POS`. The other fields count from there, or from the part's start.
    stated: Option<Option<Position>>,
    /// The bytes of its commands.
    bytes: u64,
    /// The bytes of its commands up to the end of the last write.
    written: Option<u64>,
    /// The bytes of its PINGs and messages.
    idle: u64,
}

/// The facts up to the last seal that was accepted.
struct Check {
    span: Range<u64>,
    sealed: u64,
    /// The length that a seal at `sealed` would state. An edit makes the two differ.
    sealed_length: u64,
    synced: u64,
    edited: Option<Range<u64>>,
    position: Option<Position>,
    stream: Stream,
    /// The offset at which the open part has announced its seal.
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

    /// Accepts parts until the file ends or something is wrong.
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
                    if walk.changed_to() > stop.at {
                        progress.written = Some(progress.bytes + walk.changed_to() - stop.at);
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

    /// Moves the position over a part that was accepted.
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
    fn judge(&self, file: &mut (impl Read + Seek), stop: &Stop) -> io::Result<(u64, Tail)> {
        if stop.good < self.sealed {
            let why = format!("the transaction at offset {} has no EXEC", stop.good);
            return Ok((stop.good, Tail::Damaged(why)));
        }
        if let Some(later) = self.later_seals(file)? {
            return self.judge_sealed(file, stop, &later);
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

    /// Whether a power cut may have ended the file inside the announced part. A peer that repairs a
    /// torn tail removes the last seal too, and zeros in that part are then data.
    fn ends_in_own_write(&self, stop: &Stop) -> bool {
        let is_cut_on_purpose = stop.step == Step::End && !stop.good.is_multiple_of(SECTOR);
        !is_cut_on_purpose && self.announced.is_some_and(|due| stop.good <= due)
    }

    /// Judges a bad part that a seal follows.
    fn judge_sealed(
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

    /// Whether a hole has broken the record at `at` in one of Ochre's last writes. A hole far from
    /// any note is in a peer's bytes, and those may have been synced long ago.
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

    /// Searches the raw bytes, because the records can no longer be told apart. A seal inside a
    /// value does not count: it states another place.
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

/// Reads the line whose `#` has just been consumed, for as long as it may be a seal.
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

/// The offset up to which the seal at `at` calls the file synced.
fn synced_by(seal: Seal, at: u64) -> u64 {
    seal.unsynced.map_or(0, |bytes| at.saturating_sub(bytes))
}

fn broken(at: u64, why: &str) -> Tail {
    Tail::Damaged(format!("the record at offset {at} is invalid: {why}"))
}

/// The offset of the first hole in `span`, which begins with a record.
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
