//! Parses one AOF record: a command or an annotation.
//!
//! ```text
//! command   "*" count CRLF  [ "$" length CRLF  length bytes  CRLF ] x count
//! note      "#" anything CRLF
//! ```
//!
//! The syntax is strict RESP: no inline or empty commands, and only digits in numbers. Values are
//! skipped by length without copying, so parsing is O(arguments).

use std::ops::Range;

use crate::notes;

/// Maximum length of a count or length line, including CRLF. Enough for any valid number.
const LINE_MAX: usize = 24;
/// Maximum length of an argument, in bytes.
const ARGUMENT_MAX: usize = 1 << 31;

/// The result of parsing one record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Record {
    /// A command, with its length in bytes.
    Command(usize),
    /// An annotation, with its length in bytes.
    Note(usize),
    /// The input ends inside the record.
    Incomplete,
    /// A syntax error, with its description.
    Broken(&'static str),
}

/// Parses the record at the start of `bytes`, storing argument ranges in `args`.
pub fn record(bytes: &[u8], args: &mut Vec<Range<usize>>) -> Record {
    args.clear();
    match bytes.first() {
        None => Record::Incomplete,
        Some(b'#') => match notes::note(bytes) {
            // A hole would otherwise hide all up to the next line's end.
            Some(length) if bytes[..length].contains(&0) => {
                Record::Broken("a note has a zero byte")
            }
            Some(length) if length > 0 => Record::Note(length),
            _ => Record::Incomplete,
        },
        Some(b'*') => match command(bytes, args) {
            Ok(length) => Record::Command(length),
            Err(why) => why,
        },
        Some(_) => Record::Broken("a command does not begin with '*'"),
    }
}

/// The length of an incomplete command up to the end of the argument that follows `args`; 0 if that is unknown.
pub(crate) fn wanted(bytes: &[u8], args: &[Range<usize>]) -> usize {
    let at = args.last().map(|last| last.end + 2).filter(|at| *at < bytes.len());
    at.and_then(|at| number(bytes, at).ok()).map_or(0, |(length, start)| start + length + 2)
}

fn command(bytes: &[u8], args: &mut Vec<Range<usize>>) -> Result<usize, Record> {
    let (count, mut at) = number(bytes, 0)?;
    if count == 0 {
        return Err(Record::Broken("a command has no name"));
    }

    for _ in 0..count {
        match bytes.get(at) {
            None => return Err(Record::Incomplete),
            Some(b'$') => {}
            Some(_) => return Err(Record::Broken("an argument does not begin with '$'")),
        }

        let (length, start) = number(bytes, at)?;
        if length > ARGUMENT_MAX {
            return Err(Record::Broken("an argument is too long"));
        }

        let end = start + length;
        match bytes.get(end..end + 2) {
            Some(b"\r\n") => {}
            Some(_) => return Err(Record::Broken("an argument does not end with CRLF")),
            None => return Err(Record::Incomplete),
        }

        args.push(start..end);
        at = end + 2;
    }

    Ok(at)
}

/// Parses the number after the type byte at `at`. Also returns the start of the next line.
fn number(bytes: &[u8], at: usize) -> Result<(usize, usize), Record> {
    let line = &bytes[at + 1..bytes.len().min(at + LINE_MAX)];
    let digits = line.iter().take_while(|byte| byte.is_ascii_digit()).count();
    let number = line[..digits]
        .iter()
        .try_fold(0_usize, |n, digit| n.checked_mul(10)?.checked_add(usize::from(digit - b'0')));
    match (&line[digits..], number) {
        (_, None) => Err(Record::Broken("a number is too large")),
        ([b'\r', b'\n', ..], Some(number)) if digits > 0 => Ok((number, at + 1 + digits + 2)),
        ([] | [b'\r'], _) if line.len() + 1 < LINE_MAX => Err(Record::Incomplete),
        _ => Err(Record::Broken("a number was expected")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_found_whole_or_not_at_all() {
        let set = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$4\r\n\r\n*1\r\n";
        let mut args = Vec::new();
        assert_eq!(record(set, &mut args), Record::Command(set.len()));
        let words: Vec<&[u8]> = args.iter().map(|range| &set[range.clone()]).collect();
        assert_eq!(words, [&b"SET"[..], b"k", b"\r\n*1"]);
        for end in 0..set.len() {
            assert_eq!(record(&set[..end], &mut args), Record::Incomplete, "cut at {end}");
        }
        assert_eq!(record(b"#TS:5\r\n*1", &mut args), Record::Note(7));
        assert_eq!(record(b"#TS:5\r", &mut args), Record::Incomplete);
    }

    #[test]
    fn malformed_records_are_refused() {
        for bytes in [
            &b"PING\r\n"[..],
            b"*0\r\n",
            b"*-1\r\n",
            b"*x\r\n",
            b"*1\n$4\r\nPING\r\n",
            b"*1\r\n+4\r\nPING\r\n",
            b"*1\r\n$4\r\nPINGx\r\n",
            b"*1\r\n$99999999999999999999999\r\n",
            b"*1\r\n$9999999999\r\n",
            b"*111111111111111111111111111111",
            b"\0",
        ] {
            let found = record(bytes, &mut Vec::new());
            let shown = String::from_utf8_lossy(bytes);
            assert!(matches!(found, Record::Broken(_)), "{shown:?}: {found:?}");
        }
    }
}
