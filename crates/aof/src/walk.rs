//! A streaming AOF parser that yields runs of commands.
//!
//! A run is all complete commands in the buffer up to the next annotation, so that they can execute
//! as a batch. The parser tracks transactions: [`Walk::good`] is always a record boundary outside
//! any transaction. A file that ends elsewhere is truncated ([`Step::Cut`]). So is one that ends
//! in zeros: after a power cut, a file can be longer than the data that had reached the disk.
//!
//! Memory: a block of 1 MB, and the largest command. O(bytes).

use std::io::{self, ErrorKind, Read};
use std::ops::Range;

use ochre_base::buffer::resize_zeroed;
use ochre_base::ledger;

use crate::command::{Record, record, wanted};
use crate::notes;

/// Size of each file read, in bytes.
const BLOCK: usize = 1 << 20;
/// The bytes that are read behind a large argument, for the rest of its command.
const TAIL: usize = 64 << 10;

/// The result of one parser step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// One or more complete commands, available from [`Walk::run`].
    Commands,
    /// An annotation, with its Unix time if it is a timestamp.
    Note(Option<i64>),
    /// A clean end of file.
    End,
    /// End of file inside a record or transaction.
    Cut,
    /// A syntax error at [`Walk::offset`], with its description.
    Broken(&'static str),
}

/// The treatment of a command of several blocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Large {
    /// The command is read into a buffer that doubles, up to its size.
    Read,
    /// The buffer takes its room from the ledger. Without that, the step fails with [`ErrorKind::OutOfMemory`].
    Asks,
    /// The step fails with [`ErrorKind::WouldBlock`], and can be repeated.
    Waits,
}

/// A streaming AOF parser that tracks the last valid truncation point.
#[derive(Debug)]
pub struct Walk<R> {
    read: R,
    bytes: Vec<u8>,
    /// The run in progress is `bytes[from..to]`, its last record `bytes[last..to]`.
    from: usize,
    last: usize,
    to: usize,
    /// File offset of `bytes`.
    base: u64,
    /// File offset at which to stop.
    stop: u64,
    /// Argument ranges of the last command, relative to `last`.
    args: Vec<Range<usize>>,
    /// File offset of the open transaction's MULTI.
    multi: Option<u64>,
    good: u64,
    lines: u64,
    selected: u16,
    changed_to: u64,
    idle: u64,
    large: Large,
}

impl<R: Read> Walk<R> {
    /// Creates a parser at file offset `at`, which must start a record. `ahead` holds bytes already
    /// read from that offset.
    pub fn new(read: R, ahead: Vec<u8>, at: u64) -> Self {
        Self {
            read,
            bytes: ahead,
            from: 0,
            last: 0,
            to: 0,
            base: at,
            stop: u64::MAX,
            args: Vec::new(),
            multi: None,
            good: at,
            lines: 0,
            selected: 0,
            changed_to: 0,
            idle: 0,
            large: Large::Read,
        }
    }

    /// Makes the parser stop before the first record that starts at or after `offset`.
    pub fn stop_at(mut self, offset: u64) -> Self {
        self.stop = offset;
        self
    }

    /// Chooses what the next steps do with a command of several blocks.
    pub fn set_large(&mut self, large: Large) {
        self.large = large;
    }

    /// Appends the commands of the last step to `out`. A large one is moved into an empty `out`, which ends the
    /// access to it.
    pub fn move_into(&mut self, out: &mut Vec<u8>) {
        if self.to < BLOCK || self.from > 0 || !out.is_empty() {
            return out.extend_from_slice(self.bytes());
        }
        let rest = self.bytes.split_off(self.to);
        *out = std::mem::replace(&mut self.bytes, rest);
        self.base += self.to as u64;
        (self.from, self.last, self.to) = (0, 0, 0);
    }

    /// The bytes of the commands of the last step.
    pub fn run(&mut self) -> &mut [u8] {
        &mut self.bytes[self.from..self.to]
    }

    /// The read-only bytes of the last step's commands.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes[self.from..self.to]
    }

    /// File offset of the last step's command with zero-based index `number`.
    pub fn offset_of(&self, number: usize) -> u64 {
        let mut at = self.from;
        let mut args = Vec::new();
        for _ in 0..number {
            let Record::Command(length) = record(&self.bytes[at..self.to], &mut args) else {
                break;
            };
            at += length;
        }
        self.base + at as u64
    }

    /// The arguments of the last command of the last step.
    pub fn args(&self) -> impl ExactSizeIterator<Item = &[u8]> + Clone {
        self.args.iter().map(|range| &self.bytes[self.last + range.start..self.last + range.end])
    }

    /// File offset of the last step's last record, or of a corrupt or truncated one.
    pub fn offset(&self) -> u64 {
        self.base + self.last as u64
    }

    /// File offset after the last step.
    pub fn end(&self) -> u64 {
        self.base + self.to as u64
    }

    /// The last valid truncation point: a record boundary outside any transaction.
    pub fn good(&self) -> u64 {
        self.good
    }

    /// Start offset of the transaction still open after the last step.
    pub fn multi(&self) -> Option<u64> {
        self.multi
    }

    /// Line count up to the end of the last step. Each value counts as one line.
    pub fn lines(&self) -> u64 {
        self.lines
    }

    /// Parses the next annotation or run of up to `most` commands.
    pub fn step(&mut self, most: usize) -> io::Result<Step> {
        self.from = self.to;
        self.last = self.to;
        let mut count = 0;

        loop {
            if self.end() >= self.stop || count == most {
                return Ok(if count > 0 { Step::Commands } else { Step::End });
            }

            let found = record(&self.bytes[self.to..], &mut self.args);
            let is_command = matches!(found, Record::Command(_));
            if count > 0 && !is_command {
                // Restore the arguments of the last command.
                record(&self.bytes[self.last..], &mut self.args);
                return Ok(Step::Commands);
            }

            self.last = self.to;
            match found {
                Record::Command(length) => {
                    if let Some(why) = self.follow_transaction() {
                        if count > 0 {
                            // Return the commands so far. The next step handles this record.
                            return Ok(Step::Commands);
                        }
                        return Ok(Step::Broken(why));
                    }

                    // One line has the count, and each argument has two: length and value.
                    self.take(length, 1 + 2 * self.args.len() as u64);
                    self.follow_command();
                    count += 1;
                }
                Record::Note(length) => {
                    let note = &self.bytes[self.to..self.to + length];
                    let time = notes::time_of(note);
                    self.take(length, 1);
                    return Ok(Step::Note(time));
                }
                Record::Broken(_) if self.is_torn_before_zeros()? => return Ok(Step::Cut),
                Record::Broken(why) => return Ok(Step::Broken(why)),
                Record::Incomplete => {
                    if !self.refill()? {
                        let whole = self.to == self.bytes.len() && self.multi.is_none();
                        return Ok(if whole { Step::End } else { Step::Cut });
                    }
                }
            }
        }
    }

    /// Consumes a complete record.
    fn take(&mut self, length: usize, lines: u64) {
        self.to += length;
        self.lines += lines;
        debug_assert!(self.from <= self.last && self.last <= self.to);
        if self.multi.is_none() {
            self.good = self.base + self.to as u64;
        }
    }

    /// The database that the last SELECT has named, or 0.
    pub fn selected(&self) -> u16 {
        self.selected
    }

    /// The file offset after the last command that may have changed data, or 0.
    pub fn changed_to(&self) -> u64 {
        self.changed_to
    }

    /// The bytes of PINGs and messages outside transactions since the last call.
    pub fn take_idle(&mut self) -> u64 {
        std::mem::take(&mut self.idle)
    }

    /// Records the last command's effect: a new selected database, a change of data, or idle bytes.
    fn follow_command(&mut self) {
        const IDLE: [&[u8]; 4] = [b"ping", b"publish", b"spublish", b"replconf"];
        let name = self.args().next().unwrap_or_default();
        if name.eq_ignore_ascii_case(b"select") {
            let db = self.args().nth(1).and_then(|db| str::from_utf8(db).ok()?.parse().ok());
            self.selected = db.unwrap_or(self.selected);
        } else if !IDLE.iter().any(|idle| name.eq_ignore_ascii_case(idle)) {
            self.changed_to = self.end();
        } else if self.multi.is_none() {
            self.idle += (self.to - self.last) as u64;
        }
    }

    /// Updates the transaction state for the unconsumed command at `last`. Returns any error.
    fn follow_transaction(&mut self) -> Option<&'static str> {
        let [name] = &self.args[..] else { return None };
        let name = &self.bytes[self.last + name.start..self.last + name.end];
        if name.eq_ignore_ascii_case(b"multi") {
            if self.multi.is_some() {
                return Some("MULTI within a transaction");
            }
            self.multi = Some(self.base + self.last as u64);
        } else if name.eq_ignore_ascii_case(b"exec") && self.multi.take().is_none() {
            return Some("EXEC without MULTI");
        }
        None
    }

    /// Whether the rest of the file is at most the start of a record, followed by zeros.
    fn is_torn_before_zeros(&mut self) -> io::Result<bool> {
        let rest = &self.bytes[self.to..];
        let data = &rest[..rest.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)];
        if !matches!(record(data, &mut self.args), Record::Incomplete) {
            return Ok(false);
        }
        let mut block = Vec::new();
        while self.read.by_ref().take(BLOCK as u64).read_to_end(&mut block)? > 0 {
            if block.drain(..).any(|byte| byte != 0) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The bytes that the incomplete command is known to have.
    pub fn wanted(&self) -> usize {
        wanted(&self.bytes, &self.args)
    }

    /// Reads more input into the buffer. Returns false at the end of the file.
    fn refill(&mut self) -> io::Result<bool> {
        self.bytes.drain(..self.to);
        self.base += self.to as u64;
        self.from = 0;
        self.last = 0;
        self.to = 0;
        let start = self.bytes.len();
        // Double the buffer, so that a large command is reparsed only a few times.
        let mut room = BLOCK.max(start);
        let lacking = self.wanted().saturating_sub(start);
        let needed = lacking.max(start / 4) + TAIL;
        match self.large {
            _ if lacking.max(start) <= BLOCK => {}
            Large::Read => {
                // The stated length may be damaged, so it can only shorten the last step.
                room = room.min(needed);
                self.bytes.reserve_exact(room);
            }
            Large::Waits => return Err(ErrorKind::WouldBlock.into()),
            Large::Asks => {
                room = needed;
                // The old buffer may be copied.
                let _room =
                    ledger::take_for_load(start + room).map_err(|_| ErrorKind::OutOfMemory)?;
                self.bytes.reserve_exact(room);
            }
        }
        resize_zeroed(&mut self.bytes, start + room);
        let got = loop {
            match self.read.read(&mut self.bytes[start..]) {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                other => break other,
            }
        };
        self.bytes.truncate(start + *got.as_ref().unwrap_or(&0));
        got.map(|got| got > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &[u8] =
        b"#TS:7\r\n*1\r\n$4\r\nPING\r\n*1\r\n$5\r\nMULTI\r\n*2\r\n$4\r\nINCR\r\n$1\r\na\r\n\
                          *1\r\n$4\r\nEXEC\r\n#TS:9\r\n*1\r\n$4\r\nPING\r\n";

    /// A reader that returns one byte per call.
    struct Slow<'a>(&'a [u8]);

    impl Read for Slow<'_> {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            let Some((first, rest)) = self.0.split_first() else { return Ok(0) };
            buffer[0] = *first;
            self.0 = rest;
            Ok(1)
        }
    }

    fn steps(bytes: &[u8], most: usize) -> (Vec<Step>, u64) {
        let mut walk = Walk::new(bytes, Vec::new(), 0);
        let mut steps = Vec::new();
        loop {
            let step = walk.step(most).unwrap();
            steps.push(step);
            if matches!(step, Step::End | Step::Cut | Step::Broken(_)) {
                return (steps, walk.good());
            }
        }
    }

    #[test]
    fn a_run_of_commands_ends_at_an_annotation() {
        let (steps, good) = steps(FILE, usize::MAX);
        let times = [Step::Note(Some(7)), Step::Note(Some(9))];
        assert_eq!(steps, [times[0], Step::Commands, times[1], Step::Commands, Step::End]);
        assert_eq!(good, FILE.len() as u64);
        let mut walk = Walk::new(FILE, Vec::new(), 0);
        walk.step(9).unwrap();
        walk.step(9).unwrap();
        assert!(walk.run().starts_with(b"*1\r\n$4\r\nPING") && walk.run().ends_with(b"EXEC\r\n"));
        assert_eq!(walk.args().collect::<Vec<_>>(), [b"EXEC"]);
        assert_eq!([0, 1, 3].map(|number| walk.offset_of(number)), [7, 21, walk.offset()]);
        let mut slow = Walk::new(Slow(FILE), Vec::new(), 0);
        let mut commands = 0;
        while slow.step(1).unwrap() != Step::End {
            commands += usize::from(slow.args().len() > 0);
        }
        assert_eq!(commands, 5);
    }

    #[test]
    fn a_truncated_file_is_valid_up_to_its_last_whole_record() {
        let multi = FILE.windows(5).position(|window| window == b"MULTI").unwrap() - 8;
        let exec = FILE.windows(4).position(|window| window == b"EXEC").unwrap() + 6;
        for end in 0..FILE.len() {
            let (steps, good) = steps(&FILE[..end], 1);
            let good = good as usize;
            assert!(good <= end, "cut at {end}");
            assert_eq!(steps.last() == Some(&Step::End), good == end, "cut at {end}");
            if (multi..exec).contains(&end) {
                assert_eq!(good, multi, "cut at {end}");
            }
        }
    }

    #[test]
    fn zeros_are_a_torn_tail_only_at_the_end() {
        for end in 0..=FILE.len() {
            let mut file = [&FILE[..end], &[0; 40]].concat();
            let (found, good) = steps(&file, usize::MAX);
            assert_eq!((found.last(), good), (Some(&Step::Cut), steps(&FILE[..end], 9).1), "{end}");
            file.extend_from_slice(b"\r\n*1\r\n$4\r\nPING\r\n");
            assert!(matches!(steps(&file, 9).0.last(), Some(Step::Broken(_))), "{end}");
        }
    }

    #[test]
    fn the_stop_offset_reads_as_the_end_of_the_file() {
        let mut walk = Walk::new(FILE, Vec::new(), 0).stop_at(8);
        assert_eq!(walk.step(99).unwrap(), Step::Note(Some(7)));
        assert_eq!(walk.step(99).unwrap(), Step::Commands);
        assert_eq!(walk.run(), b"*1\r\n$4\r\nPING\r\n");
        assert_eq!(walk.step(99).unwrap(), Step::End);
    }

    #[test]
    fn an_unpaired_multi_or_exec_is_a_syntax_error() {
        for (bytes, at) in [
            (&b"*1\r\n$4\r\nEXEC\r\n"[..], 0),
            (b"*1\r\n$5\r\nMULTI\r\n*1\r\n$5\r\nMULTI\r\n", 15),
            (b"*1\r\n$4\r\nPING\r\nnonsense", 14),
        ] {
            for most in [1, 9] {
                let mut walk = Walk::new(bytes, Vec::new(), 0);
                let last = loop {
                    match walk.step(most).unwrap() {
                        Step::Commands => {}
                        other => break other,
                    }
                };
                assert!(matches!(last, Step::Broken(_)), "{last:?}");
                assert_eq!(walk.offset(), at);
            }
        }
    }
}
