//! Bits of a string: counting, searching and combining them, on plain slices.
//!
//! ```text
//! bit     0 1 2 3 4 5 6 7   8 9 ...
//! byte    0                 1          the top bit of a byte comes first
//! ```
//!
//! Bits past the end of a string read as zero. The kernels take whole slices, so that the compiler
//! vectorizes them for the baseline (SSE2 on x86-64). The baseline has no population count, so
//! newer instructions are detected at run time (`popcount`). Without a vector popcount, sixteen
//! vectors ("lines") are first reduced by carry-save adders (Harley and Seal), and only one in
//! sixteen is counted; short tails are counted by word. BITOP works in blocks that fit the L1
//! cache, so each source is read once and the result is written once.
//!
//! Costs: all O(bytes) except for [`bit`], [`set_bit`] and fields, which are O(1). Reading past the
//! end is not an error. Writes past the end are ignored, so callers extend the string first.
//!
//! Source: documentation of BITCOUNT, BITPOS and BITOP of Redis 8.2; Warren, "Hacker's Delight", 5-1,
//! for the adders.

use std::ops::Range;

pub mod field;
mod popcount;
#[cfg(test)]
mod tests;

/// Whether bit `at` is set. Bits past the end read as zero.
#[inline]
pub fn bit(bytes: &[u8], at: u64) -> bool {
    let byte = usize::try_from(at / 8).ok().and_then(|byte| bytes.get(byte));
    byte.is_some_and(|byte| byte & top(at) != 0)
}

/// Sets or clears bit `at`, which is within `bytes`; returns its old value.
#[inline]
pub fn set_bit(bytes: &mut [u8], at: u64, on: bool) -> bool {
    let byte = usize::try_from(at / 8).ok().and_then(|byte| bytes.get_mut(byte));
    let Some(byte) = byte else { return false };
    let was = *byte & top(at) != 0;
    *byte = if on { *byte | top(at) } else { *byte & !top(at) };
    was
}

/// The mask of a bit within its byte.
#[inline]
fn top(at: u64) -> u8 {
    0x80 >> (at % 8)
}

/// Size of a "line", the vector unit of the adders.
const LINE: usize = 32;
/// Bytes that the adders reduce in one round, before bits are counted.
const ROUND: usize = 16 * LINE;

/// The number of bits that are set.
// HOT PATH: BITCOUNT of a megabyte spends its time here.
#[inline]
pub fn count_ones(bytes: &[u8]) -> u64 {
    popcount::count(bytes).unwrap_or_else(|| count_by_adders(bytes))
}

/// Counts set bits without a popcount instruction.
fn count_by_adders(bytes: &[u8]) -> u64 {
    type Line = [u64; LINE / 8];
    let zip = |a: Line, b: Line, of: fn(u64, u64) -> u64| -> Line {
        std::array::from_fn(|i| of(a[i], b[i]))
    };
    let read = |bytes: &[u8; LINE]| -> Line {
        let (words, _) = bytes.as_chunks::<8>();
        std::array::from_fn(|i| u64::from_ne_bytes(words[i]))
    };
    let add = |a, b, c| {
        let half = zip(a, b, |a, b| a ^ b);
        let both = zip(a, b, |a, b| a & b);
        (zip(half, c, |h, c| h ^ c), zip(both, zip(half, c, |h, c| h & c), |a, b| a | b))
    };
    let tally = |sums, line| zip(sums, line, |sum, word| sum + u64::from(word.count_ones()));
    add_lines(bytes, [0; LINE / 8], read, add, tally, |sums| sums.iter().sum())
}

/// Harley-Seal popcount over any vector type. `add` is a bitwise full adder, `tally` adds a
/// vector's popcount to per-lane sums, and `sum` totals those.
#[inline(always)]
fn add_lines<Line: Copy>(
    bytes: &[u8],
    zero: Line,
    read: impl Fn(&[u8; LINE]) -> Line,
    add: impl Fn(Line, Line, Line) -> (Line, Line),
    tally: impl Fn(Line, Line) -> Line,
    sum: impl Fn(Line) -> u64,
) -> u64 {
    let (rounds, rest) = bytes.as_chunks::<ROUND>();
    // Pending bits of weight one, two, four and eight.
    let mut ones = zero;
    let mut twos = zero;
    let mut fours = zero;
    let mut eights = zero;
    let mut sixteens = zero;

    for round in rounds {
        let (lines, _) = round.as_chunks::<LINE>();
        let mut four = [zero; 4];
        // Use indices: with an iterator, the compiler spills half of the vectors to memory.
        for i in 0..4 {
            let (sum, low) = add(ones, read(&lines[4 * i]), read(&lines[4 * i + 1]));
            let (sum, high) = add(sum, read(&lines[4 * i + 2]), read(&lines[4 * i + 3]));
            ones = sum;
            (twos, four[i]) = add(twos, low, high);
        }

        let (sum, low) = add(fours, four[0], four[1]);
        let (sum, high) = add(sum, four[2], four[3]);
        fours = sum;
        let (sum, sixteen) = add(eights, low, high);
        eights = sum;
        sixteens = tally(sixteens, sixteen);
    }

    let count = |line| sum(tally(zero, line));
    let carried = 16 * sum(sixteens) + 8 * count(eights) + 4 * count(fours) + 2 * count(twos);
    carried + count(ones) + count_words(rest)
}

#[inline(always)]
fn count_words(bytes: &[u8]) -> u64 {
    let (words, rest) = bytes.as_chunks::<8>();
    let whole: u64 = words.iter().map(|w| u64::from(u64::from_ne_bytes(*w).count_ones())).sum();
    whole + rest.iter().map(|byte| u64::from(byte.count_ones())).sum::<u64>()
}

/// The number of bits that are set among the bits of `range`, which may go beyond the end.
pub fn count_range(bytes: &[u8], range: Range<u64>) -> u64 {
    let end = range.end.min(bytes.len() as u64 * 8);
    if range.start >= end {
        return 0;
    }
    let first = (range.start / 8) as usize;
    let last = ((end - 1) / 8) as usize;
    let before = bytes[first] & !(0xFF >> (range.start % 8));
    let after = bytes[last] & !(!0 << (7 - (end - 1) % 8));
    count_ones(&bytes[first..=last])
        - u64::from(before.count_ones())
        - u64::from(after.count_ones())
}

/// The first bit in `range` equal to `wanted`. Bits past the end are ignored.
pub fn position(bytes: &[u8], range: Range<u64>, wanted: bool) -> Option<u64> {
    let end = range.end.min(bytes.len() as u64 * 8);
    if range.start >= end {
        return None;
    }
    let other = if wanted { 0x00 } else { 0xFF };
    let first = (range.start / 8) as usize;
    let last = ((end - 1) / 8) as usize;
    // Only the first byte can have bits before the range. A match past the range is discarded.
    let head = (bytes[first] ^ other) & (0xFF >> (range.start % 8));
    let at = if head != 0 {
        first as u64 * 8 + u64::from(head.leading_zeros())
    } else {
        let rest = &bytes[first + 1..=last];
        let skipped = equal_prefix(rest, other);
        let byte = rest.get(skipped)? ^ other;
        (first + 1 + skipped) as u64 * 8 + u64::from(byte.leading_zeros())
    };
    (at < end).then_some(at)
}

/// Number of leading bytes equal to `byte`.
fn equal_prefix(bytes: &[u8], byte: u8) -> usize {
    let (blocks, _) = bytes.as_chunks::<64>();
    let equal = |block: &&[u8; 64]| block.iter().fold(0, |any, b| any | (b ^ byte)) == 0;
    let whole = blocks.iter().take_while(equal).count() * 64;
    whole + bytes[whole..].iter().take_while(|b| **b == byte).count()
}

/// A BITOP operation. X is the first source, Y the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Selects bits set in all sources.
    And,
    /// Selects bits set in any source.
    Or,
    /// Selects bits set in an odd number of sources.
    Xor,
    /// Inverts the single source.
    Not,
    /// Selects bits set in the first source and in no other.
    Diff,
    /// Selects bits clear in the first source and set in at least one other.
    Diff1,
    /// Selects bits set in the first source and in at least one other.
    AndOr,
    /// Selects bits set in exactly one source.
    One,
}

/// Result bytes processed at a time, sized to fit the L1 cache with part of a source.
const BLOCK: usize = 8 * 1024;

/// Combines `sources` into a string as long as the longest; shorter ones count as padded with zeros.
pub fn combine(operation: Operation, sources: &[&[u8]]) -> Vec<u8> {
    let len = sources.iter().map(|source| source.len()).max().unwrap_or(0);
    let mut out = Vec::with_capacity(len);
    while out.len() < len {
        let start = out.len();
        let end = len.min(out.len() + BLOCK);
        let parts = sources.iter().map(|source| part(source, start, end));
        match operation {
            Operation::One => one(&mut out, end, parts),
            _ => block(operation, &mut out, end, parts),
        }
    }
    out
}

/// The bytes of `source` in `start..end`, clamped to its length.
#[inline]
fn part(source: &[u8], start: usize, end: usize) -> &[u8] {
    &source[start.min(source.len())..end.min(source.len())]
}

/// Appends the next block of the result, up to `end`.
fn block<'a>(
    operation: Operation,
    out: &mut Vec<u8>,
    end: usize,
    mut parts: impl Iterator<Item = &'a [u8]>,
) {
    let start = out.len();
    let Some(x) = parts.next() else { return };
    // Start with X, or with the first Y for the two operations that combine all Y first.
    let late = matches!(operation, Operation::Diff1 | Operation::AndOr);
    let first = if late { parts.next().unwrap_or_default() } else { x };
    out.extend_from_slice(first);
    out.resize(end, 0);

    let block = &mut out[start..];
    for y in parts {
        match operation {
            Operation::And => keep_common(block, y),
            Operation::Xor => fold(block, y, |a, b| a ^ b),
            Operation::Diff => fold(block, y, |a, b| a & !b),
            _ => fold(block, y, |a, b| a | b),
        }
    }

    match operation {
        Operation::Not => block.iter_mut().for_each(|byte| *byte = !*byte),
        Operation::Diff1 => fold(block, x, |a, b| a & !b),
        Operation::AndOr => keep_common(block, x),
        _ => {}
    }
}

#[inline(always)]
fn fold(block: &mut [u8], source: &[u8], of: impl Fn(u8, u8) -> u8) {
    for (a, b) in block.iter_mut().zip(source) {
        *a = of(*a, *b);
    }
}

fn keep_common(block: &mut [u8], source: &[u8]) {
    fold(block, source, |a, b| a & b);
    block[source.len()..].fill(0);
}

/// Marks the source's bits that were already seen.
fn fold_again(again: &mut [u8], once: &[u8], source: &[u8]) {
    let again = &mut again[..source.len()];
    let once = &once[..source.len()];
    for i in 0..source.len() {
        again[i] |= once[i] & source[i];
    }
}

/// Appends the next block of [`Operation::One`]: the bits set in exactly one source.
fn one<'a>(out: &mut Vec<u8>, end: usize, parts: impl Iterator<Item = &'a [u8]>) {
    let start = out.len();
    out.resize(end, 0);
    let once = &mut out[start..];
    let mut again = [0; BLOCK];
    for part in parts {
        fold_again(&mut again, once, part);
        fold(once, part, |a, b| a | b);
    }
    fold(once, &again, |once, again| once & !again);
}
