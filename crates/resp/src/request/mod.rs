//! Parses commands from a connection's input bytes.
//!
//! ```text
//! *2 CR LF  $3 CR LF  GET CR LF  $1 CR LF  k CR LF      multibulk form: count, then arguments
//! GET k CR LF                                           inline form, see `inline`
//! ```
//!
//! The parser copies nothing: arguments are ranges of the caller's buffer. It is resumable: after
//! `Incomplete` the same bytes are given again with more after them, and work continues where it
//! stopped, so a command costs O(its bytes + its arguments) however the input is split.
//!
//! ```text
//! buffer   [ *3 .. $3 SET .. $1 k .. $900000 | part of the value ]
//!                                            ^ at                 `wanted` = at + 900000 + 2
//! ```
//!
//! While a long argument is being received, `Incomplete::wanted` reports the request's size up to
//! that argument's end. The reader can then allocate once, and never moves the argument.
//!
//! Invariants: between commands `at == 0` and `left == 0`; inside one, `left > 0`,
//! `at <= buf.len()`, and `partial` holds the ranges so far. What is accepted does not depend on
//! how the stream is split (Redis' limit on lines does, slightly: it checks it only when no line
//! end has arrived).
//!
//! Failure: [`ProtocolError`], after which the connection must be closed. As in redis 7.2 the two
//! bytes after an argument are skipped unread (Valkey 9 checks them).
//!
//! Source: RESP specification; behaviour of redis-server 7.0.15 and valkey-server 9.1.

use crate::inline;
use crate::limits::{
    ARGS_MAX, ARGS_MAX_UNAUTHENTICATED, ARGS_RESERVE_MAX, BULK_BYTES_MAX_DEFAULT,
    BULK_BYTES_MAX_UNAUTHENTICATED, LINE_BYTES_MAX, REQUEST_BYTES_MAX,
};
use smallvec::SmallVec;
use std::fmt;
use std::ops::Range;

/// An argument's byte range, relative to the start of the connection's unread input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ArgRange {
    /// Index of the first byte.
    pub start: u32,
    /// Length in bytes.
    pub len: u32,
}

impl ArgRange {
    /// The range as indices.
    #[inline]
    pub fn range(self) -> Range<usize> {
        self.start as usize..self.start as usize + self.len as usize
    }

    /// The argument's bytes in `buf`, which must be the buffer that was parsed.
    #[inline]
    pub fn of(self, buf: &[u8]) -> &[u8] {
        &buf[self.range()]
    }
}

/// The arguments of one command; eight fit without an allocation.
pub type Args = SmallVec<ArgRange, 8>;

/// An argument that was read into an allocation of its own, so that a key can keep it without a
/// copy. An empty argument stands for it in the first command of the input.
#[derive(Debug, Clone)]
pub struct LargeArgument {
    /// The argument's position in its command; 0 is the command's name.
    pub index: usize,
    /// The argument.
    pub bytes: std::sync::Arc<Vec<u8>>,
}

/// The connection's current request limits.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Longest argument in bytes: `proto-max-bulk-len`.
    pub max_bulk_len: u64,
    /// Whether the client is authenticated or needs no authentication.
    pub authenticated: bool,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits { max_bulk_len: BULK_BYTES_MAX_DEFAULT, authenticated: true }
    }
}

/// The result of trying to parse one command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Parsed {
    /// A complete command with at least one argument, stored in `args`.
    Complete {
        /// Bytes consumed from the start of the buffer.
        consumed: usize,
    },
    /// An empty line or a count of zero or less: nothing to execute.
    Skipped {
        /// Bytes consumed from the start of the buffer.
        consumed: usize,
    },
    /// More bytes are needed. Call again with the same bytes and more after them.
    Incomplete {
        /// Minimum buffer length needed, always more than was given. Exact up to the end of the
        /// current argument, once that has begun.
        wanted: usize,
    },
    /// A protocol error. The caller must send the error reply and close the connection.
    Error(ProtocolError),
}

/// A protocol error in a request stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProtocolError {
    /// A quote in an inline command is not closed.
    UnbalancedQuotes,
    /// An inline command is longer than [`LINE_BYTES_MAX`].
    TooBigInline,
    /// The line after `*` has no end within [`LINE_BYTES_MAX`].
    TooBigCountLine,
    /// The line after `$` has no end within [`LINE_BYTES_MAX`].
    TooBigBulkLine,
    /// The count after `*` is not a valid number or too large.
    InvalidMultibulkLength,
    /// More than [`ARGS_MAX_UNAUTHENTICATED`] arguments before authentication.
    UnauthenticatedMultibulkLength,
    /// An argument does not start with `$`.
    ExpectedDollar(
        /// The byte found.
        u8,
    ),
    /// The length after `$` is not a valid number, negative, or above `proto-max-bulk-len`.
    InvalidBulkLength,
    /// An argument above [`BULK_BYTES_MAX_UNAUTHENTICATED`] before authentication.
    UnauthenticatedBulkLength,
    /// The request reaches beyond [`REQUEST_BYTES_MAX`].
    TooBigRequest,
}

impl ProtocolError {
    /// Appends Redis' exact message, starting with `Protocol error: `. It may quote an arbitrary
    /// byte, so it need not be UTF-8.
    pub fn append_text(self, out: &mut Vec<u8>) {
        out.extend_from_slice(b"Protocol error: ");
        let text: &str = match self {
            ProtocolError::UnbalancedQuotes => "unbalanced quotes in request",
            ProtocolError::TooBigInline => "too big inline request",
            ProtocolError::TooBigCountLine => "too big mbulk count string",
            ProtocolError::TooBigBulkLine => "too big bulk count string",
            ProtocolError::InvalidMultibulkLength => "invalid multibulk length",
            ProtocolError::UnauthenticatedMultibulkLength => "unauthenticated multibulk length",
            ProtocolError::ExpectedDollar(byte) => {
                out.extend_from_slice(b"expected '$', got '");
                out.extend_from_slice(&[byte, b'\'']);
                return;
            }
            ProtocolError::InvalidBulkLength => "invalid bulk length",
            ProtocolError::UnauthenticatedBulkLength => "unauthenticated bulk length",
            ProtocolError::TooBigRequest => "too big request",
        };
        out.extend_from_slice(text.as_bytes());
    }
}

impl fmt::Display for ProtocolError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = Vec::new();
        self.append_text(&mut text);
        f.write_str(&String::from_utf8_lossy(&text))
    }
}

impl std::error::Error for ProtocolError {}

/// A resumable request parser for one connection.
#[derive(Debug, Default)]
pub struct Parser {
    /// Parse position in the request: the next argument's header or content. For an inline command,
    /// where the search for the line end resumes.
    at: usize,
    /// Arguments still to come; 0 between commands.
    left: u32,
    /// Length of the argument in progress, once its line was read.
    bulk: Option<u32>,
    /// Argument ranges of an incomplete command, saved between calls.
    partial: Args,
}

/// The outcome of reading a line that holds a number.
enum Line {
    /// The number, and the index after the line's end.
    Number(i64, usize),
    NotANumber,
    Partial,
    TooLong,
}

impl Parser {
    /// A parser at the start of a stream.
    pub fn new() -> Parser {
        Parser::default()
    }

    /// Whether the parser is between commands.
    pub fn is_idle(&self) -> bool {
        self.left == 0 && self.at == 0
    }

    /// Heap bytes held for the arguments of an incomplete command.
    #[inline]
    pub fn memory_bytes(&self) -> usize {
        if self.partial.spilled() { self.partial.capacity() * size_of::<ArgRange>() } else { 0 }
    }

    /// Length in bytes of the argument being received, once its header has been parsed.
    pub fn bulk_under_way(&self) -> Option<u32> {
        self.bulk
    }

    /// Takes the argument being received out of `buf`, and leaves the header of an empty one. Returns
    /// its position in the command, and its bytes so far. The parser then starts the command again.
    pub fn take_bulk(&mut self, buf: &mut Vec<u8>) -> (usize, Vec<u8>) {
        debug_assert!(self.bulk.is_some_and(|len| buf.len() <= self.at + len as usize));
        let received = buf.split_off(self.at);
        // The byte after the header's CR is skipped unread, and so may be a dollar sign too.
        let header = buf[..buf.len() - 2].iter().rposition(|byte| *byte == b'$').unwrap_or(0);
        buf.truncate(header);
        buf.extend_from_slice(b"$0\r\n");
        let index = self.partial.len();
        *self = Self::new();
        (index, received)
    }

    /// Takes the next command off the front of `buf`, the connection's unread bytes.
    ///
    /// `args` is cleared, and filled only for `Complete`; it may be shared by all connections of a
    /// loop. After `Incomplete`, `buf` must begin with the same bytes again. Inline commands are
    /// unquoted in place, so the bytes of a completed command may have changed.
    // HOT PATH: no allocation up to eight arguments, no search for the usual short lines.
    #[inline]
    pub fn next(&mut self, buf: &mut [u8], limits: &Limits, args: &mut Args) -> Parsed {
        args.clear();
        if self.left == 0 {
            match buf.first() {
                Some(b'*') => {}
                Some(_) => return self.inline(buf, args),
                None => return Parsed::Incomplete { wanted: 1 },
            }

            let (count, after) = match number_line(buf, 1) {
                Line::Number(count, after) => (count, after),
                Line::NotANumber => {
                    return Parsed::Error(ProtocolError::InvalidMultibulkLength);
                }
                Line::Partial => {
                    return Parsed::Incomplete { wanted: buf.len() + 1 };
                }
                Line::TooLong => return Parsed::Error(ProtocolError::TooBigCountLine),
            };

            if count > ARGS_MAX {
                return Parsed::Error(ProtocolError::InvalidMultibulkLength);
            }
            if count > ARGS_MAX_UNAUTHENTICATED && !limits.authenticated {
                return Parsed::Error(ProtocolError::UnauthenticatedMultibulkLength);
            }
            if count <= 0 {
                return Parsed::Skipped { consumed: after };
            }

            self.left = count as u32;
            self.at = after;
            if count as usize > Args::inline_size() {
                args.reserve((count as usize).min(ARGS_RESERVE_MAX));
            }
        } else {
            std::mem::swap(args, &mut self.partial);
        }

        self.bulks(buf, limits, args)
    }

    /// Reads arguments until the command is complete or the bytes end.
    #[inline]
    fn bulks(&mut self, buf: &[u8], limits: &Limits, args: &mut Args) -> Parsed {
        debug_assert!(self.left > 0, "a command is in progress");
        let mut at = self.at;
        let mut left = self.left;

        let wanted = loop {
            let len = match self.bulk.take() {
                Some(len) => len as usize,
                None => match bulk_length(buf, at, limits) {
                    Ok(Some((len, after))) => {
                        at = after;
                        len
                    }
                    Ok(None) => break buf.len() + 1,
                    Err(error) => return Parsed::Error(error),
                },
            };

            // The CRLF after the argument is skipped unread, as in Redis.
            let after = at + len + 2;
            if after > buf.len() {
                self.bulk = Some(len as u32);
                break after;
            }

            args.push(ArgRange { start: at as u32, len: len as u32 });
            at = after;
            left -= 1;
            if left == 0 {
                self.at = 0;
                self.left = 0;
                return Parsed::Complete { consumed: at };
            }
        };

        self.at = at;
        self.left = left;
        // A swap, not a copy: a command of a million arguments may come in a thousand pieces.
        std::mem::swap(args, &mut self.partial);
        Parsed::Incomplete { wanted }
    }

    #[cold]
    fn inline(&mut self, buf: &mut [u8], args: &mut Args) -> Parsed {
        let window = buf.len().min(LINE_BYTES_MAX + 1);
        let Some(found) = memchr::memchr(b'\n', &buf[self.at.min(window)..window]) else {
            if buf.len() > LINE_BYTES_MAX {
                return Parsed::Error(ProtocolError::TooBigInline);
            }
            self.at = window;
            return Parsed::Incomplete { wanted: buf.len() + 1 };
        };
        let end = self.at + found;
        self.at = 0;
        if inline::split_in_place(&mut buf[..end], args).is_err() {
            return Parsed::Error(ProtocolError::UnbalancedQuotes);
        }
        if args.is_empty() {
            return Parsed::Skipped { consumed: end + 1 };
        }
        Parsed::Complete { consumed: end + 1 }
    }
}

/// Reads the line `$<length>` at `at`: `(length, index after the line)`, or `None` if it is
/// incomplete.
#[inline]
fn bulk_length(
    buf: &[u8],
    at: usize,
    limits: &Limits,
) -> Result<Option<(usize, usize)>, ProtocolError> {
    // As in Redis and Valkey, check the first byte only once the line is complete.
    let (len, after) = match number_line(buf, at + 1) {
        // A line that starts with CR is complete, although what follows looks like a partial
        // length.
        Line::Partial if buf.len() > at + 1 && buf[at] == b'\r' => {
            return Err(ProtocolError::ExpectedDollar(b'\r'));
        }
        Line::Partial => return Ok(None),
        Line::TooLong => return Err(ProtocolError::TooBigBulkLine),
        Line::Number(len, after) if buf[at] == b'$' => (len, after),
        Line::Number(..) | Line::NotANumber if buf[at] != b'$' => {
            return Err(ProtocolError::ExpectedDollar(buf[at]));
        }
        Line::Number(..) | Line::NotANumber => return Err(ProtocolError::InvalidBulkLength),
    };

    let len = u64::try_from(len).map_err(|_| ProtocolError::InvalidBulkLength)?;
    if len > limits.max_bulk_len {
        return Err(ProtocolError::InvalidBulkLength);
    }
    if len > BULK_BYTES_MAX_UNAUTHENTICATED && !limits.authenticated {
        return Err(ProtocolError::UnauthenticatedBulkLength);
    }
    if (after as u64).saturating_add(len).saturating_add(2) > REQUEST_BYTES_MAX {
        return Err(ProtocolError::TooBigRequest);
    }
    Ok(Some((len as usize, after)))
}

/// Fast path for a complete command at `at` whose headers are short, as most are. Appends its
/// argument ranges and returns the index after it; its bytes are then in canonical form. Returns
/// `None`, leaving `args` unchanged, if [`Parser::next`] is needed. Only for authenticated
/// connections with an idle parser.
// HOT PATH: each header is read once.
#[inline]
pub fn short_command(buf: &[u8], at: usize, args: &mut Vec<ArgRange>) -> Option<usize> {
    let (count, mut end) = short_line(buf, at, b'*')?;
    let before = args.len();
    for _ in 0..count {
        let Some((len, start)) = short_line(buf, end, b'$') else {
            args.truncate(before);
            return None;
        };
        args.push(ArgRange { start: start as u32, len: len as u32 });
        end = start + len + 2;
        if buf.get(end - 2..end) != Some(b"\r\n") {
            args.truncate(before);
            return None;
        }
    }
    (count > 0 && end <= u32::MAX as usize).then_some(end)
}

/// Parses a header line of type `kind` with one or two digits. Returns the number and the index
/// after the line.
#[inline]
fn short_line(buf: &[u8], at: usize, kind: u8) -> Option<(usize, usize)> {
    // Five bytes are always available here if the command is complete.
    let &[first, tens, ones, end, last] = buf.get(at..)?.first_chunk()?;
    // A byte below `0` wraps around, so one comparison with 9 tests for a digit.
    let tens = tens.wrapping_sub(b'0');
    let digit = ones.wrapping_sub(b'0');
    if first != kind || tens > 9 {
        None
    } else if (ones, end) == (b'\r', b'\n') {
        Some((usize::from(tens), at + 4))
    } else if (end, last) == (b'\r', b'\n') && digit <= 9 && tens > 0 {
        Some((usize::from(tens * 10 + digit), at + 5))
    } else {
        None
    }
}

/// Reads a number that begins at `from`, just after the type byte, and ends at CR; the byte after
/// the CR belongs to the line and is not examined.
#[inline]
fn number_line(buf: &[u8], from: usize) -> Line {
    // Up to nine digits cannot overflow and cover every length below a gigabyte.
    let mut value = 0i64;
    let mut at = from;
    while let Some(&byte) = buf.get(at) {
        let digit = byte.wrapping_sub(b'0');
        if digit > 9 || at - from == 9 {
            break;
        }
        value = value * 10 + i64::from(digit);
        at += 1;
    }
    let canonical = at > from && (at - from == 1 || buf[from] != b'0');
    if canonical && buf.get(at) == Some(&b'\r') {
        if at + 1 == buf.len() {
            return Line::Partial;
        }
        return Line::Number(value, at + 2);
    }
    number_line_slowly(buf, from)
}

#[cold]
fn number_line_slowly(buf: &[u8], from: usize) -> Line {
    // The limit counts from the line's first byte.
    let start = from - 1;
    if start >= buf.len() {
        return Line::Partial;
    }
    let window = buf.len().min(start + LINE_BYTES_MAX + 1);
    match memchr::memchr(b'\r', &buf[start..window]) {
        None if buf.len() - start > LINE_BYTES_MAX => Line::TooLong,
        None => Line::Partial,
        Some(found) if start + found + 1 == buf.len() => Line::Partial,
        // The first byte is the CR, so the line is empty.
        Some(0) => Line::NotANumber,
        Some(found) => match ochre_base::num::parse_i64(&buf[from..start + found]) {
            Some(value) => Line::Number(value, start + found + 2),
            None => Line::NotANumber,
        },
    }
}

/// Appends a command as a RESP array of bulk strings.
pub fn push_command<A: AsRef<[u8]>>(out: &mut Vec<u8>, args: &[A]) {
    out.extend_from_slice(format!("*{}\r\n", args.len()).as_bytes());
    for arg in args {
        let arg = arg.as_ref();
        out.extend_from_slice(format!("${}\r\n", arg.len()).as_bytes());
        out.extend_from_slice(arg);
        out.extend_from_slice(b"\r\n");
    }
}

#[cfg(test)]
mod tests;
