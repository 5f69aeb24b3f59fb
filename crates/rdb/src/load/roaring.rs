//! The roaring bitmaps of Redis 8.12. They load as ordinary bitmaps, which are strings.
//!
//! ```text
//! value      bytes:length blob:string
//! blob       buckets:u64 [high:u32 bitmap]...
//! bitmap     12346:u32 n:u32 | 12347:u16 n-1:u16 and one bit for each container that has runs
//!            n x [key:u16 count-1:u16]
//!            n x offset:u32, unless the cookie is 12347 and n is below 4
//!            n containers
//! container  runs:u16 [start:u16 length-1:u16]... | count x u16, up to 4096 | 8192 bytes of bits
//! ```
//!
//! A set bit has the offset `high << 32 | key << 16 | low`. A few bytes can stand for gigabytes, so the whole
//! string is charged before it is allocated.
//!
//! Source: the portable format of roaring bitmaps, the reader of librdb, and three values of a real server.

use std::io::Read;
use std::ops::RangeInclusive;

use super::input::{Input, reserve};
use crate::error::{LoadError, Result};
use crate::limits::STRING_MAX;

const BROKEN: LoadError = LoadError::Corrupt("roaring bitmap");

const COOKIE_WITHOUT_RUNS: u32 = 12_346;
const COOKIE_WITH_RUNS: u16 = 12_347;
/// The most values that a container lists one by one.
const ARRAY_MAX: usize = 4096;
/// The bytes of the string that one container covers.
const CONTAINER_BYTES: usize = 8192;

/// Loads a roaring bitmap as a string.
pub(super) fn load<R: Read>(input: &mut Input<R>) -> Result<Vec<u8>> {
    let len = input.read_len()?;
    let blob = input.string()?;
    let mut bits = allocate(len)?;

    let mut blob = Blob(&blob);
    // Containers ascend, so each byte of the string is written once, however the blob was made.
    let mut first_free = 0;
    for _ in 0..u64::from_le_bytes(blob.array()?) {
        let high = u64::from(blob.u32()?);
        for head in blob.heads()? {
            let number = high << 16 | u64::from(head.key);
            let start = usize::try_from(number * CONTAINER_BYTES as u64).map_err(|_| BROKEN)?;
            let part = bits.get_mut(start..).filter(|_| number >= first_free).ok_or(BROKEN)?;
            blob.container(&head, part)?;
            first_free = number + 1;
        }
    }
    if blob.0.is_empty() { Ok(bits) } else { Err(BROKEN) }
}

fn allocate(len: u64) -> Result<Vec<u8>> {
    let bytes =
        usize::try_from(len).ok().filter(|_| len <= STRING_MAX).ok_or(LoadError::TooLong(len))?;
    let _room = reserve(bytes)?;
    Ok(vec![0; bytes])
}

/// The entry of one container in the header of a bitmap.
struct Head {
    key: u16,
    count: usize,
    has_runs: bool,
}

/// The unread bytes of a blob.
struct Blob<'a>(&'a [u8]);

impl<'a> Blob<'a> {
    fn take(&mut self, len: usize) -> Result<&'a [u8]> {
        self.0.split_off(..len).ok_or(BROKEN)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        self.take(N)?.try_into().map_err(|_| BROKEN)
    }

    fn u16(&mut self) -> Result<u16> {
        self.array().map(u16::from_le_bytes)
    }

    fn u32(&mut self) -> Result<u32> {
        self.array().map(u32::from_le_bytes)
    }

    /// Reads the header of a bitmap, up to its first container.
    fn heads(&mut self) -> Result<Vec<Head>> {
        let cookie = self.u32()?;
        let (count, run_flags) = if cookie as u16 == COOKIE_WITH_RUNS {
            let count = (cookie >> 16) as usize + 1;
            (count, Some(self.take(count.div_ceil(8))?))
        } else if cookie == COOKIE_WITHOUT_RUNS {
            (self.u32()? as usize, None)
        } else {
            return Err(BROKEN);
        };

        let head = |at: usize| {
            let has_runs = run_flags.is_some_and(|flags| flags[at / 8] >> (at % 8) & 1 == 1);
            Ok(Head { key: self.u16()?, count: usize::from(self.u16()?) + 1, has_runs })
        };
        let heads = (0..count).map(head).collect::<Result<_>>()?;
        if run_flags.is_none() || count >= 4 {
            self.take(4 * count)?;
        }
        Ok(heads)
    }

    /// Reads a container, and sets its bits in the string from the container's start on.
    fn container(&mut self, head: &Head, bits: &mut [u8]) -> Result<()> {
        if !head.has_runs && head.count > ARRAY_MAX {
            // A container counts the bits of a byte from the lowest, and a string from the highest.
            let bytes = self.take(CONTAINER_BYTES)?.iter().enumerate();
            for (at, byte) in bytes.filter(|(_, byte)| **byte != 0) {
                *bits.get_mut(at).ok_or(BROKEN)? = byte.reverse_bits();
            }
            return Ok(());
        }

        let mut first_free = 0;
        for _ in 0..if head.has_runs { self.u16()?.into() } else { head.count } {
            let first = self.u16()?;
            let last =
                first.checked_add(if head.has_runs { self.u16()? } else { 0 }).ok_or(BROKEN)?;
            if usize::from(first) < first_free {
                return Err(BROKEN);
            }
            set_bits(bits, first.into()..=last.into())?;
            first_free = usize::from(last) + 1;
        }
        Ok(())
    }
}

fn set_bits(bits: &mut [u8], offsets: RangeInclusive<usize>) -> Result<()> {
    let (first, last) = offsets.into_inner();
    let (from_first, up_to_last) = (0xFF >> (first % 8), 0xFF << (7 - last % 8));
    match bits.get_mut(first / 8..=last / 8).ok_or(BROKEN)? {
        [] => {}
        [only] => *only |= from_first & up_to_last,
        [head, middle @ .., tail] => {
            *head |= from_first;
            middle.fill(0xFF);
            *tail |= up_to_last;
        }
    }
    Ok(())
}
