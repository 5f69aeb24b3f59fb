//! LZF: the compression of strings in RDB files and DUMP payloads.
//!
//! Compressed data is a sequence of runs:
//!
//! ```text
//! 000nnnnn                     n + 1 bytes as they are follow              1 to 32
//! nnnooooo oooooooo            copy n + 2 bytes from o + 1 bytes back      n 1 to 6
//! 111ooooo nnnnnnnn oooooooo   copy n + 9 bytes from o + 1 bytes back
//! ```
//!
//! A copy may overlap its own output. Compression looks for three equal bytes through a table of
//! positions by the hash of three bytes; the table's size follows the input's, so that a string of
//! 200 bytes does not pay for clearing 64 KB. Short strings have a separate fast path. The search
//! step grows while no match is found, which keeps random data cheap.
//!
//! Cost: O(n) both ways. Failure: [`compress`] returns false if the result is not small enough;
//! [`expand`] returns `None` unless the input decompresses to exactly the stated length, and never
//! allocates more than 88 times its input.
//!
//! Source: the format as described in liblzf's documentation.

use std::ops::Range;

/// Maximum length for the short-string path, whose positions take seven bits.
const SHORT_MAX: usize = 128;
/// Maximum literal bytes per run.
const LITERALS_MAX: usize = 32;
/// Minimum length of a back-reference, in bytes.
const COPY_MIN: usize = 3;
/// Maximum length of a back-reference, in bytes.
const COPY_MAX: usize = 264;
/// Maximum back-reference distance.
const DISTANCE_MAX: usize = 1 << 13;
/// Maximum expansion ratio: three compressed bytes can encode 264 bytes.
const EXPANSION_MAX: usize = COPY_MAX / 3;
/// The search step grows by one for every 2^`SKIP_BITS` bytes without a match.
const SKIP_BITS: u32 = 7;

/// Appends the compressed `input` to `out`. Returns false, leaving `out` unchanged, if that needs
/// more than `limit` bytes.
pub fn compress(input: &[u8], out: &mut Vec<u8>, limit: usize) -> bool {
    let start = out.len();
    let fits = match input.len() {
        len if len <= SHORT_MAX => compress_short(input, out, limit),
        len if len <= 4096 => compress_with::<1024>(input, out, limit),
        // A page of a list has about 8 KB.
        len if len <= 16384 => compress_with::<4096>(input, out, limit),
        // Positions are kept in 32 bits.
        _ => u32::try_from(input.len()).is_ok() && compress_with::<16384>(input, out, limit),
    };
    if !fits {
        out.truncate(start);
    }
    fits
}

/// Reads the three bytes at `at` as an integer.
#[inline]
fn three(bytes: &[u8], at: usize) -> Option<u32> {
    let rest = bytes.get(at..)?;
    // Use a single four-byte load if four bytes remain.
    if let Some(four) = rest.first_chunk::<4>() {
        return Some(u32::from_le_bytes(*four) & 0xFF_FFFF);
    }
    let [a, b, c] = *rest.first_chunk::<3>()?;
    Some(u32::from_le_bytes([a, b, c, 0]))
}

/// A short string followed by padding.
type Padded = [u8; SHORT_MAX + LITERALS_MAX];

/// Compresses a string of up to [`SHORT_MAX`] bytes: there are many of them in a snapshot.
///
/// The input is copied to a padded array, so that reads and writes can use fixed sizes. Positions
/// take one byte, so the table is one cache line. Matches need at least four bytes, because three
/// gain nothing between literals.
fn compress_short(input: &[u8], out: &mut Vec<u8>, limit: usize) -> bool {
    let mut text: Padded = [0; _];
    text[..input.len()].copy_from_slice(input);
    let four = |at: usize| {
        let at = at % SHORT_MAX;
        u32::from_le_bytes([text[at], text[at + 1], text[at + 2], text[at + 3]])
    };
    let slot = |four: u32| (four.wrapping_mul(0x9E37_79B1) >> 26) as usize;

    // Last position of each four-byte hash. Zero is a harmless initial guess.
    let mut seen = [0_u8; 64];
    let end = out.len() + limit;
    let mut at = 1;
    let mut copied = 0;

    while at + 4 <= input.len() {
        let now = four(at);
        let before = usize::from(std::mem::replace(&mut seen[slot(now)], at as u8));
        if four(before) != now {
            at += 1;
            continue;
        }

        if !push_short(&text, copied..at, out, end) {
            return false;
        }
        let len = common_prefix_len(&text, before, at).min(input.len() - at);
        push_copy(at - before - 1, len, out);

        at += len;
        copied = at;
        // Index the end of this match, where the next match is most likely to start.
        seen[slot(four(at - 1))] = at as u8 - 1;
    }

    push_short(&text, copied..input.len(), out, end) && out.len() <= end
}

/// Length of the common prefix at `a` and `b`. May extend into the padding.
#[inline]
fn common_prefix_len(text: &Padded, a: usize, b: usize) -> usize {
    let eight = |at: usize| text[at..].first_chunk().map_or(0, |eight| u64::from_le_bytes(*eight));
    for len in (0..SHORT_MAX - b).step_by(8) {
        let differ = eight(a + len) ^ eight(b + len);
        if differ != 0 {
            return len + differ.trailing_zeros() as usize / 8;
        }
    }
    SHORT_MAX - b
}

/// Appends literals of a short string. Returns false if `out` would exceed `end`.
#[inline]
fn push_short(text: &Padded, range: Range<usize>, out: &mut Vec<u8>, end: usize) -> bool {
    for start in range.clone().step_by(LITERALS_MAX) {
        let len = LITERALS_MAX.min(range.end - start);
        if out.len() + len >= end {
            return false;
        }
        out.push(len as u8 - 1);
        let to = out.len() + len;
        // Copy a constant length, which compiles to fixed-size moves.
        out.extend_from_slice(&text[start..][..LITERALS_MAX]);
        out.truncate(to);
    }
    true
}

/// Compresses with a hash table of `SLOTS` entries, which must be a power of two. Not inlined: the
/// largest table would make every caller touch 64 KB of its stack.
#[inline(never)]
fn compress_with<const SLOTS: usize>(input: &[u8], out: &mut Vec<u8>, limit: usize) -> bool {
    let slot = |n: u32| (n.wrapping_mul(0x9E37_79B1) >> 16) as usize & (SLOTS - 1);
    // The table stores each position plus one, so that 0 means empty.
    let mut seen = [0_u32; SLOTS];
    let end = out.len() + limit;
    let mut at = 0;
    let mut copied = 0;

    while let Some(now) = three(input, at) {
        let last = std::mem::replace(&mut seen[slot(now)], at as u32 + 1).checked_sub(1);
        let last = last.map(|last| last as usize).filter(|last| at - last <= DISTANCE_MAX);
        let Some(before) = last.filter(|last| three(input, *last) == Some(now)) else {
            at += 1 + ((at - copied) >> SKIP_BITS);
            continue;
        };

        push_literals(&input[copied..at], out);
        let most = COPY_MAX.min(input.len() - at);
        let old = &input[before..];
        let new = &input[at..at + most];
        let len = match_len(old, new);
        push_copy(at - before - 1, len, out);
        if out.len() > end {
            return false;
        }

        at += len;
        copied = at;
        // Index the end of this match, where the next match is most likely to start.
        for near in [at - 2, at - 1] {
            if let Some(bytes) = three(input, near) {
                seen[slot(bytes)] = near as u32 + 1;
            }
        }
    }

    let rest = &input[copied..];
    if out.len() + rest.len() > end {
        return false;
    }

    push_literals(rest, out);
    out.len() <= end
}

/// Length of the common prefix of `new` and `old`, which is at least as long.
#[inline]
fn match_len(old: &[u8], new: &[u8]) -> usize {
    let (new_words, new_rest) = new.as_chunks::<8>();
    let mut len = 0;
    for (new, old) in new_words.iter().zip(old.as_chunks::<8>().0) {
        let differ = u64::from_le_bytes(*new) ^ u64::from_le_bytes(*old);
        if differ != 0 {
            return len + differ.trailing_zeros() as usize / 8;
        }
        len += 8;
    }
    len + new_rest.iter().zip(&old[len..]).take_while(|(a, b)| a == b).count()
}

#[inline]
fn push_literals(bytes: &[u8], out: &mut Vec<u8>) {
    // Single bytes are frequent between matches, and a call of memcpy would cost more.
    if let [byte] = *bytes {
        return out.extend_from_slice(&[0, byte]);
    }
    for run in bytes.chunks(LITERALS_MAX) {
        out.push(run.len() as u8 - 1);
        out.extend_from_slice(run);
    }
}

/// Appends a back-reference. `offset` must be below [`DISTANCE_MAX`], and `len` from [`COPY_MIN`]
/// to [`COPY_MAX`].
#[inline]
fn push_copy(offset: usize, len: usize, out: &mut Vec<u8>) {
    debug_assert!(offset < DISTANCE_MAX && (COPY_MIN..=COPY_MAX).contains(&len));
    let high = (offset >> 8) as u8;
    let low = offset as u8;
    match len - 2 {
        n @ ..7 => out.extend_from_slice(&[(n as u8) << 5 | high, low]),
        n => out.extend_from_slice(&[7 << 5 | high, (n - 7) as u8, low]),
    }
}

/// Decompresses `input` to exactly `len` bytes; `None` if it is invalid.
pub fn expand(input: &[u8], len: usize) -> Option<Vec<u8>> {
    // `len` comes from a file or a client, so it is checked before it is allocated.
    if len > input.len().saturating_mul(EXPANSION_MAX) {
        return None;
    }

    let mut out = Vec::with_capacity(len);
    let mut rest = input;
    while let Some((&head, tail)) = rest.split_first() {
        rest = tail;
        if usize::from(head) < LITERALS_MAX {
            let (run, tail) = rest.split_at_checked(usize::from(head) + 1)?;
            if run.len() > len - out.len() {
                return None;
            }
            out.extend_from_slice(run);
            rest = tail;
            continue;
        }

        let mut count = usize::from(head >> 5);
        // The largest three-bit count means that another byte of the length follows.
        if count == 7 {
            let (&more, tail) = rest.split_first()?;
            count += usize::from(more);
            rest = tail;
        }

        let (&low, tail) = rest.split_first()?;
        rest = tail;
        let distance = (usize::from(head & 0x1F) << 8 | usize::from(low)) + 1;
        copy_back(&mut out, distance, count + 2, len)?;
    }

    (out.len() == len).then_some(out)
}

/// Copies `count` bytes from `distance` back. Returns `None` if that starts before the output or
/// extends it beyond `len`.
fn copy_back(out: &mut Vec<u8>, distance: usize, count: usize, len: usize) -> Option<()> {
    let from = out.len().checked_sub(distance)?;
    if count > len - out.len() {
        return None;
    }
    let mut left = count;
    while left > 0 {
        // An overlapping copy repeats the output from `from` on.
        let part = left.min(out.len() - from);
        out.extend_from_within(from..from + part);
        left -= part;
    }
    Some(())
}

const _: () = assert!(COPY_MIN - 2 == 1 && COPY_MAX - 2 - 7 == u8::MAX as usize);

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn both_ways(input: &[u8]) -> Option<usize> {
        let mut out = b"before".to_vec();
        if input.is_empty() || !compress(input, &mut out, input.len().saturating_sub(4)) {
            assert_eq!(out, b"before");
            return None;
        }
        assert_eq!(expand(&out[6..], input.len()).as_deref(), Some(input));
        assert_eq!(expand(&out[6..], input.len() + 1), None);
        assert_eq!(expand(&out[6..], input.len().saturating_sub(1)), None);
        Some(out.len() - 6)
    }

    #[test]
    fn repeated_bytes_compress_well() {
        for n in [21, 100, 129, 264, 265, 4097, 100_000, 1 << 20] {
            let small = both_ways(&vec![b'a'; n]).unwrap();
            assert!(small <= 8 + n / 80, "{n} became {small}");
        }
        let text = "the quick brown fox jumps over the lazy dog. ".repeat(300);
        assert!(both_ways(text.as_bytes()).unwrap() < 400);
        let far: Vec<u8> = (0..20_000_u32).flat_map(|n| (n % 9000).to_le_bytes()).collect();
        both_ways(&far);
        assert_eq!(both_ways(b"abcdefghijklmnopqrstuvwxyz"), None);
        assert_eq!(both_ways(b""), None);
    }

    /// Decompresses a hundred `a`s from a DUMP payload of redis-server 7.0.15.
    #[test]
    fn data_that_redis_compressed_is_expanded() {
        let bytes = [0x01, 0x61, 0x61, 0xE0, 0x57, 0x00, 0x01, 0x61, 0x61];
        assert_eq!(expand(&bytes, 100), Some(vec![b'a'; 100]));
    }

    #[test]
    fn damaged_data_is_refused() {
        assert_eq!(expand(&[0x20, 0x00], 3), None, "copies from before the start");
        assert_eq!(expand(&[0x05, b'a'], 6), None, "too few bytes");
        assert_eq!(expand(&[0x00, b'a', 0xE0], 12), None, "cut copy");
        assert_eq!(expand(&[0x00, b'a'], usize::MAX), None, "absurd length");
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(200))]
        #[test]
        fn compressed_data_expands_to_the_original(
            words in prop::collection::vec(prop::collection::vec(0_u8..6, 1..40), 0..60),
            at in any::<prop::sample::Index>(),
        ) {
            let mut input: Vec<u8> = Vec::new();
            for word in &words {
                input.extend_from_slice(word);
                let from = at.index(input.len());
                input.extend_from_within(from..input.len().min(from + 50));
            }
            both_ways(&input);
        }

        #[test]
        fn expanding_random_bytes_does_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..80), len in 0..9000_usize) {
            if let Some(out) = expand(&bytes, len) {
                prop_assert_eq!(out.len(), len);
            }
        }
    }
}
