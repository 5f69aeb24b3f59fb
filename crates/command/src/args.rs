//! Parsing of arguments: numbers with their error texts, and a cursor over options.
//!
//! Handlers use these functions to get typed values instead of raw bytes.

use ochre_base::clock::SteadyTime;
use ochre_base::num::{parse_f64, parse_i64};

use crate::outcome::{self, ReplyError, Result};

/// Parses an integer argument.
#[inline]
pub fn int(arg: &[u8]) -> Result<i64> {
    parse_i64(arg).ok_or(outcome::NOT_INTEGER)
}

/// Parses an integer argument, with a custom error.
#[inline]
pub fn int_or(arg: &[u8], error: ReplyError) -> Result<i64> {
    parse_i64(arg).ok_or(error)
}

/// Parses a non-negative integer.
#[inline]
pub fn positive_int(arg: &[u8]) -> Result<i64> {
    match parse_i64(arg) {
        Some(n) if n >= 0 => Ok(n),
        Some(_) => Err(outcome::NOT_POSITIVE),
        None => Err(outcome::NOT_POSITIVE),
    }
}

/// Parses an integer in `min..=max`.
pub fn int_within(arg: &[u8], min: i64, max: i64) -> Result<i64> {
    let n = int(arg)?;
    if n < min || n > max {
        return Err(ReplyError::new(format!(
            "ERR value is out of range, value must between {min} and {max}"
        )));
    }
    Ok(n)
}

/// Parses a floating-point argument.
#[inline]
pub fn float(arg: &[u8]) -> Result<f64> {
    parse_f64(arg).ok_or(outcome::NOT_FLOAT)
}

/// Whether an argument equals the lowercase keyword `word`, ignoring case.
#[inline]
pub fn is(arg: &[u8], word: &str) -> bool {
    arg.eq_ignore_ascii_case(word.as_bytes())
}

/// Converts a timeout in seconds to a deadline in milliseconds. A timeout of 0 gives `None`.
pub fn deadline(arg: &[u8], now_ms: SteadyTime) -> Result<Option<SteadyTime>> {
    let seconds = parse_f64(arg).ok_or(outcome::TIMEOUT_NOT_FLOAT)?;
    let ms = seconds * 1000.0;
    if ms > i64::MAX as f64 / 2.0 || ms.is_nan() {
        return Err(outcome::TIMEOUT_RANGE);
    }
    if ms < 0.0 {
        return Err(outcome::TIMEOUT_NEGATIVE);
    }
    if ms == 0.0 {
        return Ok(None);
    }
    now_ms.checked_add(ms.ceil() as i64).map(Some).ok_or(outcome::TIMEOUT_RANGE)
}

/// A cursor over a command's optional arguments.
#[derive(Clone, Debug)]
pub struct Cursor<'a> {
    args: &'a [&'a [u8]],
    at: usize,
}

impl<'a> Cursor<'a> {
    /// Creates a cursor at argument `at`.
    pub fn new(args: &'a [&'a [u8]], at: usize) -> Self {
        Self { args, at }
    }

    /// Number of arguments not yet consumed.
    pub fn left(&self) -> usize {
        self.args.len().saturating_sub(self.at)
    }

    /// Position of the next argument.
    pub fn position(&self) -> usize {
        self.at
    }

    /// Takes the next argument; `None` at the end.
    pub fn take_next(&mut self) -> Option<&'a [u8]> {
        let arg = self.args.get(self.at)?;
        self.at += 1;
        Some(arg)
    }

    /// Consumes the next argument. Returns a syntax error if none is left.
    pub fn need(&mut self) -> Result<&'a [u8]> {
        self.take_next().ok_or(outcome::SYNTAX)
    }

    /// Takes the next argument as an integer.
    pub fn need_int(&mut self) -> Result<i64> {
        int(self.need()?)
    }

    /// Consumes the next argument if it equals `word`, ignoring case. Returns whether it did.
    pub fn take(&mut self, word: &str) -> bool {
        let matches = self.args.get(self.at).is_some_and(|arg| is(arg, word));
        self.at += usize::from(matches);
        matches
    }

    /// Takes `count` arguments.
    pub fn take_slice(&mut self, count: usize) -> Result<&'a [&'a [u8]]> {
        let end = self.at.checked_add(count).ok_or(outcome::SYNTAX)?;
        let slice = self.args.get(self.at..end).ok_or(outcome::SYNTAX)?;
        self.at = end;
        Ok(slice)
    }

    /// All remaining arguments.
    pub fn rest(&self) -> &'a [&'a [u8]] {
        self.args.get(self.at..).unwrap_or_default()
    }
}
