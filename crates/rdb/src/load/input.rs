//! Buffered input: decodes RDB lengths, integers and strings, and checksums the consumed bytes.
//!
//! Skipped bytes can be recorded verbatim ([`Input::keep`]), for another thread to decode.
//!
//! Nothing is allocated for more than [`STEP_BYTES`] beyond what has been read, unless the ledger has granted
//! it. If the input size is known, a length that exceeds it is refused before anything is read.

use std::io::{ErrorKind, Read};

use ochre_base::buffer::resize_zeroed;
use ochre_base::ledger::{self, Response, Room};
use ochre_base::lzf;
use ochre_base::num::{I64_TEXT_MAX, format_i64};
use ochre_base::token;

use super::source::{ENVELOPE_BYTES, Source};
use crate::checksum::Crc64;
use crate::error::{LoadError, Result};
use crate::limits::{BUFFER_BYTES, STEP_BYTES, STRING_MAX};

/// Three bytes of LZF expand to at most 264.
const LZF_RATIO_MAX: u64 = 88;

/// A decoded length prefix: either a length or the tag of a special string encoding.
enum Head {
    Plain(u64),
    Int(i64),
    Compressed,
}

/// A decoded RDB string.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Text {
    /// A raw or decompressed byte string.
    Bytes(Vec<u8>),
    /// An integer-encoded string.
    Int(i64),
}

/// A buffered, checksumming reader of RDB primitives.
#[derive(Debug)]
pub(crate) struct Input<R: Read> {
    read: Source<R>,
    buf: Vec<u8>,
    /// Read position in `buf`. Bytes before `summed` are checksummed; both are at most `buf.len()`.
    at: usize,
    summed: usize,
    crc: Option<Crc64>,
    /// Bytes consumed before those in `buf`.
    before: u64,
    /// Upper bound of the input size, including the bytes in `buf`.
    total: Option<u64>,
    /// The recording of consumed bytes, if active.
    kept: Option<Kept>,
    /// Each read first asks the ledger, because the value that is being decoded may fill the memory.
    pub(crate) asks: bool,
}

/// Takes the room for `bytes` more of a value. RESTORE has a budget, and a file has the memory that is left.
pub(crate) fn reserve(bytes: usize) -> Result<Option<Room>> {
    let room = if token::is_stoppable() {
        token::reserve(bytes).ok().map(|()| None)
    } else {
        ledger::take_for_load(bytes).ok().map(Some)
    };
    room.ok_or(LoadError::NoRoom(bytes))
}

/// A recording of skipped bytes: see [`Input::keep`].
#[derive(Debug)]
struct Kept {
    bytes: Vec<u8>,
    /// Start of the consumed buffer bytes not yet copied to `bytes`; `from <= at`.
    from: usize,
    /// The length beyond which the next read fails: see [`Input::limit_kept`].
    most: usize,
}

impl<'a> Input<&'a [u8]> {
    /// Creates an input over a slice.
    pub(crate) fn of_slice(bytes: &'a [u8]) -> Self {
        Self::new(bytes, Some(bytes.len() as u64), false)
    }
}

impl<R: Read> Input<R> {
    /// Creates an input over a reader of at most `total` bytes, if known.
    pub(crate) fn new(read: R, total: Option<u64>, checksum: bool) -> Self {
        Self::over(Source::Plain(read), total, checksum)
    }

    fn over(read: Source<R>, total: Option<u64>, checksum: bool) -> Self {
        let crc = checksum.then(Crc64::default);
        Self {
            read,
            buf: Vec::new(),
            at: 0,
            summed: 0,
            crc,
            before: 0,
            total,
            kept: None,
            asks: false,
        }
    }

    /// Continues with the file that is compressed behind `envelope`. Offsets then count its bytes.
    pub(crate) fn decompress(self, envelope: [u8; ENVELOPE_BYTES]) -> Result<Self> {
        let checksum = self.crc.is_some();
        let (ahead, read) = self.into_rest();
        Ok(Self::over(Source::compressed(envelope, ahead, read)?, None, checksum))
    }

    /// Reads the end of a compressed file, which has its checksum. Does nothing for another file.
    pub(crate) fn end_compressed(&mut self) -> Result<()> {
        let is_compressed = !matches!(self.read, Source::Plain(_));
        if is_compressed && (self.at < self.buf.len() || self.read.read(&mut [0])? > 0) {
            return Err(LoadError::Corrupt("bytes behind the end"));
        }
        Ok(())
    }

    /// Number of bytes consumed so far.
    pub(crate) fn offset(&self) -> u64 {
        self.before + self.at as u64
    }

    /// Returns the unconsumed buffered bytes and the reader.
    pub(crate) fn into_rest(mut self) -> (Vec<u8>, R) {
        self.buf.drain(..self.at);
        let (ahead, read) = self.read.into_rest();
        self.buf.extend(ahead);
        (self.buf, read)
    }

    /// The checksum of all bytes consumed; `None` if checksumming is disabled.
    pub(crate) fn sum(&mut self) -> Option<u64> {
        self.note();
        self.crc.as_ref().map(Crc64::sum)
    }

    /// Adds newly consumed bytes to the checksum.
    fn note(&mut self) {
        if let Some(crc) = self.crc.as_mut().filter(|_| self.summed < self.at) {
            crc.add(&self.buf[self.summed..self.at]);
        }
        self.summed = self.summed.max(self.at);
    }

    /// Starts appending skipped bytes to `bytes`, until [`Input::kept`]. Skip strings meanwhile
    /// instead of reading them, so that long ones pass through the buffer.
    pub(crate) fn keep(&mut self, bytes: Vec<u8>) {
        self.kept = Some(Kept { bytes, from: self.at, most: usize::MAX });
    }

    /// Lets a read fail once the recording has more than `most` bytes. [`Input::unread`] undoes that failure.
    pub(crate) fn limit_kept(&mut self, most: usize) {
        if let Some(kept) = &mut self.kept {
            kept.most = most;
        }
    }

    /// Puts back the last consumed bytes, after [`Input::limit_kept`] has ended a read.
    pub(crate) fn unread(&mut self, bytes: Vec<u8>) {
        debug_assert!(self.at == self.buf.len() && self.summed == self.at);
        self.before = self.offset() - bytes.len() as u64;
        self.at = 0;
        self.summed = bytes.len();
        self.buf = bytes;
    }

    /// Stops recording and returns the buffer passed to [`Input::keep`].
    pub(crate) fn kept(&mut self) -> Vec<u8> {
        self.note_kept();
        self.kept.take().map(|kept| kept.bytes).unwrap_or_default()
    }

    fn note_kept(&mut self) {
        if let Some(kept) = &mut self.kept {
            kept.bytes.extend_from_slice(&self.buf[kept.from..self.at]);
            kept.from = self.at;
        }
    }

    /// Upper bound on the number of remaining input bytes.
    fn left(&self) -> u64 {
        self.total.map_or(u64::MAX, |total| total.saturating_sub(self.offset()))
    }

    /// Refills the buffer once it is fully consumed.
    #[inline]
    fn fill(&mut self) -> Result<()> {
        if self.at < self.buf.len() { Ok(()) } else { self.refill() }
    }

    #[cold]
    fn refill(&mut self) -> Result<()> {
        self.note();
        self.note_kept();
        if self.kept.as_ref().is_some_and(|kept| kept.bytes.len() > kept.most) {
            return Err(LoadError::LongRecord);
        }
        if self.asks {
            reserve(BUFFER_BYTES)?;
        }
        self.before += self.at as u64;
        self.at = 0;
        self.summed = 0;
        if let Some(kept) = &mut self.kept {
            kept.from = 0;
        }

        let room = usize::try_from(self.left()).unwrap_or(usize::MAX).clamp(1, BUFFER_BYTES);
        resize_zeroed(&mut self.buf, room);
        loop {
            match self.read.read(&mut self.buf) {
                Ok(0) => {
                    self.buf.clear();
                    return Err(LoadError::Truncated);
                }
                Ok(n) => {
                    self.buf.truncate(n);
                    return Ok(());
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => {
                    self.buf.clear();
                    return Err(error.into());
                }
            }
        }
    }

    /// Reads one byte.
    #[inline]
    pub(crate) fn byte(&mut self) -> Result<u8> {
        self.fill()?;
        let byte = self.buf[self.at];
        self.at += 1;
        Ok(byte)
    }

    /// Reads `N` raw bytes.
    #[inline]
    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        if let Some(bytes) = self.buf.get(self.at..).and_then(|rest| rest.first_chunk::<N>()) {
            self.at += N;
            return Ok(*bytes);
        }
        let mut bytes = [0; N];
        for byte in &mut bytes {
            *byte = self.byte()?;
        }
        Ok(bytes)
    }

    /// Appends `len` bytes to `out`.
    pub(crate) fn take_into(&mut self, len: u64, out: &mut Vec<u8>) -> Result<()> {
        if len > STRING_MAX {
            return Err(LoadError::TooLong(len));
        }
        if len > self.left() {
            return Err(LoadError::Truncated);
        }
        // `STRING_MAX` fits in 32 bits, so the cast is lossless.
        let mut left = len as usize;
        let _room = if self.asks && left >= BUFFER_BYTES { reserve(left)? } else { None };
        // A buffer that doubled would need its old bytes twice.
        out.reserve_exact(if self.asks { left } else { left.min(STEP_BYTES) });
        while left > 0 {
            if self.at == self.buf.len() && left >= BUFFER_BYTES && self.kept.is_none() {
                left -= self.take_directly(left.min(STEP_BYTES), out)?;
                continue;
            }
            self.fill()?;
            let part = &self.buf[self.at..];
            let part = &part[..part.len().min(left)];
            out.extend_from_slice(part);
            self.at += part.len();
            left -= part.len();
        }
        Ok(())
    }

    /// Reads up to `most` bytes directly into `out`, bypassing the empty buffer. Returns the count.
    fn take_directly(&mut self, most: usize, out: &mut Vec<u8>) -> Result<usize> {
        debug_assert!(self.kept.is_none(), "what is kept is passed over, not taken");
        self.note();
        let start = out.len();
        let got = (&mut self.read).take(most as u64).read_to_end(out)?;
        if let Some(crc) = &mut self.crc {
            crc.add(&out[start..]);
        }
        self.before += got as u64;
        if got < most { Err(LoadError::Truncated) } else { Ok(got) }
    }

    #[inline]
    fn head(&mut self) -> Result<Head> {
        let first = self.byte()?;
        Ok(match first >> 6 {
            0 => Head::Plain(u64::from(first)),
            1 => Head::Plain(u64::from(first & 0x3F) << 8 | u64::from(self.byte()?)),
            2 => match first {
                0x80 => Head::Plain(u64::from(u32::from_be_bytes(self.array()?))),
                0x81 => Head::Plain(u64::from_be_bytes(self.array()?)),
                _ => return Err(LoadError::Corrupt("length")),
            },
            _ => match first & 0x3F {
                0 => Head::Int(i64::from(i8::from_le_bytes(self.array()?))),
                1 => Head::Int(i64::from(i16::from_le_bytes(self.array()?))),
                2 => Head::Int(i64::from(i32::from_le_bytes(self.array()?))),
                3 => Head::Compressed,
                _ => return Err(LoadError::Corrupt("string")),
            },
        })
    }

    /// Reads a length-encoded integer.
    #[inline]
    pub(crate) fn read_len(&mut self) -> Result<u64> {
        match self.head()? {
            Head::Plain(len) => Ok(len),
            Head::Int(_) | Head::Compressed => Err(LoadError::Corrupt("length")),
        }
    }

    /// Reads an element count. Each element must take at least `each` bytes.
    pub(crate) fn count(&mut self, each: u64) -> Result<usize> {
        let count = self.read_len()?;
        match usize::try_from(count) {
            Ok(fits) if count.saturating_mul(each) <= self.left() => Ok(fits),
            _ => Err(LoadError::Truncated),
        }
    }

    /// Reads a string, keeping an integer-encoded one as an integer.
    pub(crate) fn text(&mut self) -> Result<Text> {
        match self.head()? {
            Head::Int(n) => Ok(Text::Int(n)),
            Head::Plain(len) => {
                let mut out = Vec::new();
                self.take_into(len, &mut out)?;
                Ok(Text::Bytes(out))
            }
            Head::Compressed => Ok(Text::Bytes(self.compressed()?)),
        }
    }

    /// Reads a string into a new vector.
    pub(crate) fn string(&mut self) -> Result<Vec<u8>> {
        let mut out = Vec::new();
        self.string_into(&mut out)?;
        Ok(out)
    }

    /// Reads a string into `out`, replacing its content.
    #[inline]
    pub(crate) fn string_into(&mut self, out: &mut Vec<u8>) -> Result<()> {
        out.clear();
        // The segments of a table split at about the same time, so a few elements can add megabytes.
        if self.asks && ledger::calls_for(Response::HoldWrites) {
            reserve(0)?;
        }
        match self.head()? {
            Head::Int(n) => out.extend_from_slice(format_i64(n, &mut [0; I64_TEXT_MAX])),
            Head::Plain(len) => self.take_into(len, out)?,
            Head::Compressed => *out = self.compressed()?,
        }
        Ok(())
    }

    fn compressed(&mut self) -> Result<Vec<u8>> {
        let size = self.read_len()?;
        let len = self.read_len()?;
        if len > STRING_MAX {
            return Err(LoadError::TooLong(len));
        }
        let mut data = Vec::new();
        self.take_into(size, &mut data)?;
        // A length that the data cannot give is corrupt.
        let is_large = token::is_stoppable() || len > STEP_BYTES as u64;
        let _room =
            if is_large && len <= size * LZF_RATIO_MAX { reserve(len as usize)? } else { None };
        lzf::expand(&data, len as usize).ok_or(LoadError::Corrupt("compressed string"))
    }

    /// Skips a string without decompressing it.
    pub(crate) fn skip_string(&mut self) -> Result<()> {
        let len = match self.head()? {
            Head::Int(_) => return Ok(()),
            Head::Plain(len) => len,
            Head::Compressed => {
                let size = self.read_len()?;
                let len = self.read_len()?;
                if len > STRING_MAX {
                    return Err(LoadError::TooLong(len));
                }
                size
            }
        };
        if len > STRING_MAX {
            return Err(LoadError::TooLong(len));
        }
        if len > self.left() {
            return Err(LoadError::Truncated);
        }
        self.skip(len)
    }

    /// Skips `len` bytes.
    pub(crate) fn skip(&mut self, mut len: u64) -> Result<()> {
        while len > 0 {
            self.fill()?;
            let part = ((self.buf.len() - self.at) as u64).min(len);
            // `part` is at most the buffer's length, so the cast is lossless.
            self.at += part as usize;
            len -= part;
        }
        Ok(())
    }

    /// Whether an input of known size is fully consumed.
    pub(crate) fn is_done(&self) -> bool {
        self.left() == 0
    }
}
