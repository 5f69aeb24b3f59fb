//! Helpers shared by collection commands: element replies, change notification, scan options and
//! error texts.
//!
//! A small collection is scanned whole in one step, whatever COUNT says, and its cursor is always 0.
//! A table is scanned in steps until COUNT elements were visited or ten times COUNT steps were taken;
//! MATCH filters what was visited. Source: SCAN documentation of Redis 7.2, redis-server 7.0.15.

use ochre_base::glob::{self, Case};
use ochre_base::token;
use ochre_command::args::{self, Cursor};
use ochre_command::data::{Class, Data, Left};
use ochre_command::outcome::{self, ReplyError, Result};
use ochre_command::{Key, Reply};
use ochre_types::packed::Entry;

/// The bytes that a copied element takes beside its own: for its place in a table or a list, and its header in the log.
pub(crate) const WORD_BYTES: usize = 48;

/// The error for a key count that is not a positive integer.
pub(crate) const NUMKEYS: ReplyError = ReplyError::fixed("ERR numkeys should be greater than 0");
/// The error for a count that is not a positive integer.
pub(crate) const COUNT: ReplyError = ReplyError::fixed("ERR count should be greater than 0");
/// The error for an integer whose negation would overflow.
const NOT_NEGATABLE: ReplyError = ReplyError::fixed(
    "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807",
);
/// The error for a sample count too large for any reply.
const SAMPLE_TOO_LARGE: ReplyError = ReplyError::fixed("ERR value is out of range");
/// Maximum elements that a sample with repeats may have. Redis and Valkey take any number, and run
/// out of memory.
const SAMPLE_MAX: u64 = 1 << 26;
/// Minimum encoded size of a reply element in bytes: a one-digit integer.
const ELEMENT_MIN: usize = 4;
/// Maximum scan steps per unit of COUNT, which bounds the lock hold time on a sparse table.
const STEPS_PER_COUNT: usize = 10;

/// Writes an element as a string.
// HOT PATH: no allocation.
#[inline]
pub(crate) fn write_entry(reply: &mut Reply<'_>, entry: Entry<'_>) {
    match entry {
        Entry::Str(bytes) => reply.bulk(bytes),
        Entry::Int(n) => reply.bulk_i64(n),
    }
}

/// Reports the number of changed elements, and the deletion of `key` if the collection became
/// empty.
#[inline]
pub(crate) fn changed(
    data: &mut Data<'_>,
    key: Key<'_>,
    left: Left,
    elements: usize,
    class: Class,
    event: &'static str,
) {
    data.changed_by(elements, key, class, event);
    if left == Left::Nothing {
        data.notify(key, Class::Generic, "del");
    }
}

/// Parses an integer that can be negated without overflow.
pub(crate) fn negatable(arg: &[u8]) -> Result<i64> {
    match args::int(arg)? {
        i64::MIN => Err(NOT_NEGATABLE),
        n => Ok(n),
    }
}

/// The size and mode of a random sample.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sample {
    /// Up to this many distinct elements.
    Distinct(usize),
    /// Exactly this many elements, with repeats.
    Repeating(usize),
}

impl Sample {
    /// Reads the count of SRANDMEMBER and similar: a negative one allows repeats.
    pub(crate) fn parse(arg: &[u8]) -> Result<Self> {
        let count = negatable(arg)?;
        if count >= 0 {
            Ok(Self::Distinct(count as usize))
        } else {
            Ok(Self::Repeating(count.unsigned_abs() as usize))
        }
    }

    /// Rejects a sample too large for any reply, and caps one that would exceed `room` bytes and
    /// disconnect the client anyway. Separate from [`Sample::parse`], because syntax errors take
    /// precedence.
    pub(crate) fn within(self, room: usize) -> Result<Self> {
        match self {
            Self::Repeating(n) => {
                let n = n.min(room / ELEMENT_MIN + 1);
                if n as u64 > SAMPLE_MAX {
                    return Err(SAMPLE_TOO_LARGE);
                }
                token::reserve(n * ELEMENT_MIN)?;
                Ok(Self::Repeating(n))
            }
            distinct => Ok(distinct),
        }
    }
}

/// The options of HSCAN, SSCAN and ZSCAN.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ScanOptions<'a> {
    pattern: Option<&'a [u8]>,
    count: usize,
    /// NOVALUES was given.
    pub(crate) names_only: bool,
}

impl<'a> ScanOptions<'a> {
    /// Reads the options from argument 3 on. `hash` says that NOVALUES is allowed.
    pub(crate) fn parse(args: &'a [&'a [u8]], hash: bool) -> Result<Self> {
        const NOVALUES: ReplyError =
            ReplyError::fixed("ERR NOVALUES option can only be used in HSCAN");

        let mut options = Cursor::new(args, 3);
        let mut parsed = Self { pattern: None, count: 10, names_only: false };
        while options.left() > 0 {
            if options.take("count") {
                let count = options.need_int()?;
                if count < 1 {
                    return Err(outcome::SYNTAX);
                }
                parsed.count = count as usize;
            } else if options.take("match") {
                let pattern = options.need()?;
                parsed.pattern = (!glob::is_match_all(pattern)).then_some(pattern);
            } else if options.take("novalues") {
                if !hash {
                    return Err(NOVALUES);
                }
                parsed.names_only = true;
            } else {
                return Err(outcome::SYNTAX);
            }
        }
        Ok(parsed)
    }

    /// Whether an element matches the MATCH pattern, if any.
    #[inline]
    pub(crate) fn admits(&self, entry: Entry<'_>) -> bool {
        self.pattern
            .is_none_or(|pattern| glob::matches(pattern, entry.text(&mut [0; 20]), Case::Sensitive))
    }

    /// Calls `step` with a cursor, beginning with `cursor`, until COUNT elements were visited or
    /// the scan is complete; returns the next cursor. `step` returns the next cursor and the number
    /// of elements it visited.
    pub(crate) fn run(&self, mut cursor: u64, mut step: impl FnMut(u64) -> (u64, usize)) -> u64 {
        let mut seen = 0;
        for _ in 0..self.count.saturating_mul(STEPS_PER_COUNT) {
            if !token::should_continue(10) {
                break;
            }
            let (next, visited) = step(cursor);
            cursor = next;
            seen += visited;
            if cursor == 0 || seen >= self.count {
                break;
            }
        }
        cursor
    }
}

/// Reads a scan's cursor: an unsigned number, which may have a plus and leading zeros.
pub(crate) fn scan_cursor(arg: &[u8]) -> Result<u64> {
    let digits = arg.strip_prefix(b"+").unwrap_or(arg);
    if digits.is_empty() {
        return Err(outcome::BAD_CURSOR);
    }
    digits.iter().try_fold(0u64, |n, &byte| {
        let digit = byte.wrapping_sub(b'0');
        if digit > 9 {
            return Err(outcome::BAD_CURSOR);
        }
        n.checked_mul(10).and_then(|n| n.checked_add(u64::from(digit))).ok_or(outcome::BAD_CURSOR)
    })
}

/// Writes the scan reply for an absent key.
pub(crate) fn empty_scan(reply: &mut Reply<'_>) {
    reply.array(2);
    reply.bulk("0");
    reply.empty_array();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_must_be_an_unsigned_64_bit_number() {
        assert_eq!(scan_cursor(b"0"), Ok(0));
        assert_eq!(scan_cursor(b"007"), Ok(7));
        assert_eq!(scan_cursor(b"+5"), Ok(5));
        assert_eq!(scan_cursor(b"18446744073709551615"), Ok(u64::MAX));
        for bad in [&b"18446744073709551616"[..], b"-1", b"", b"+", b"1x"] {
            assert_eq!(scan_cursor(bad), Err(outcome::BAD_CURSOR));
        }
    }

    #[test]
    fn a_scan_ends_by_count_by_steps_or_at_the_end() {
        let options = |count| ScanOptions { pattern: None, count, names_only: false };
        assert_eq!(options(3).run(1, |cursor| (cursor + 1, 1)), 4);
        assert_eq!(options(3).run(1, |cursor| (cursor + 1, 0)), 31);
        assert_eq!(options(9).run(3, |cursor| (cursor - 1, 1)), 0);
    }

    #[test]
    fn a_negative_sample_count_allows_repeats_up_to_a_limit() {
        assert_eq!(Sample::parse(b"5"), Ok(Sample::Distinct(5)));
        assert_eq!(Sample::parse(b"-5"), Ok(Sample::Repeating(5)));
        assert_eq!(Sample::parse(b"-9223372036854775808"), Err(NOT_NEGATABLE));
        assert!(Sample::Repeating(1 << 30).within(usize::MAX).is_err());
        assert!(Sample::Distinct(1 << 30).within(usize::MAX).is_ok());
        assert_eq!(Sample::Repeating(1 << 30).within(1000), Ok(Sample::Repeating(251)));
        assert_eq!(Sample::Repeating(3).within(1000), Ok(Sample::Repeating(3)));
    }
}
