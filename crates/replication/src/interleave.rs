//! The stream beside the snapshot, in a full synchronization between Ochre nodes.
//!
//! Otherwise the primary holds all writes of a transfer, and starts again when they exceed the replica's
//! output limit. Redis 8 and Valkey open a second connection against that. Frames on the one connection
//! need no second handshake, and cannot fail by halves.
//!
//! ```text
//! -> REPLCONF capa stream-buffer=LIMIT,ROOM    the replica's Offer
//! <- +FULLRESYNC id offset interleaved=BYTES   the primary's Budget
//! <- S len bytes                               the snapshot, as it would be sent without frames
//! <- L len bytes                               the stream from `offset` on, at most BYTES in all
//! <- E 0                                       the end; the rest of the stream has no frames
//! ```
//!
//! A length has four bytes, in little-endian order. The replica cannot refuse a frame without stopping
//! the snapshot too, so the budget is fixed beforehand. Writes beyond it wait in the primary's log.

use ochre_base::ledger::{Held, holder};
use std::collections::VecDeque;
use std::fmt;

use crate::link::Failure;

const HEADER_BYTES: usize = 5;
const END: u8 = b'E';
/// Bytes in a chunk of the replica's buffer. The replica applies one chunk at a time.
pub const CHUNK_BYTES: usize = 256 << 10;

/// A replica's offer to buffer the stream. Its text is a capability of REPLCONF.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Offer {
    /// The most bytes that the buffer may have.
    pub limit: u64,
    /// The memory that the replica has for the buffer and the new data together, in bytes.
    pub room: u64,
}

impl Offer {
    /// Parses a capability; `None` if it is no offer.
    pub fn parse(text: &str) -> Option<Self> {
        let (limit, room) = text.strip_prefix("stream-buffer=")?.split_once(',')?;
        Some(Self { limit: limit.parse().ok()?, room: room.parse().ok()? })
    }

    /// The budget of a primary whose data takes `data_bytes` of memory; `None` if nothing is left.
    pub fn budget(self, data_bytes: u64) -> Option<Budget> {
        // A fifth more, as in the formula for a container.
        let left = self.room.saturating_sub(data_bytes.saturating_add(data_bytes / 5));
        Some(Budget(left.min(self.limit))).filter(|budget| budget.0 > 0)
    }
}

impl fmt::Display for Offer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "stream-buffer={},{}", self.limit, self.room)
    }
}

/// The most bytes of the stream that come beside the snapshot. Its text is a word of +FULLRESYNC.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Budget(pub u64);

impl Budget {
    /// Parses a word; `None` if it is no budget.
    pub fn parse(word: &str) -> Option<Self> {
        word.strip_prefix("interleaved=")?.parse().ok().map(Self)
    }
}

impl fmt::Display for Budget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "interleaved={}", self.0)
    }
}

/// The content of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Frame {
    /// Bytes of the snapshot.
    Snapshot = b'S',
    /// Bytes of the stream.
    Stream = b'L',
}

/// Makes a frame of the bytes that `write` appends to `out`, unless there are none.
///
/// # Panics
///
/// Panics if they are 4 GB or more.
pub fn push<R>(out: &mut Vec<u8>, frame: Frame, write: impl FnOnce(&mut Vec<u8>) -> R) -> R {
    let start = out.len();
    out.extend_from_slice(&[frame as u8, 0, 0, 0, 0]);
    let result = write(out);

    let len = u32::try_from(out.len() - start - HEADER_BYTES).expect("a frame is small");
    out[start + 1..start + HEADER_BYTES].copy_from_slice(&len.to_le_bytes());
    if len == 0 {
        out.truncate(start);
    }
    result
}

/// Appends the frame that follows the snapshot's last byte.
pub fn push_end(out: &mut Vec<u8>) {
    out.extend_from_slice(&[END, 0, 0, 0, 0]);
}

#[derive(Debug)]
enum Position {
    /// In a header, of which these bytes have arrived.
    Header(Vec<u8>),
    /// In a frame, of which so many bytes are left.
    Body(Frame, usize),
    /// Behind the last frame.
    Plain,
}

/// The replica's end: it passes the snapshot on, and keeps the stream until the snapshot is loaded.
#[derive(Debug)]
pub struct StreamBuffer {
    budget: Budget,
    position: Position,
    chunks: VecDeque<Vec<u8>>,
    /// Bytes of the stream in `chunks`.
    len: u64,
    /// The chunks' capacity, which eviction cannot free.
    size: Held<holder::Stream>,
}

impl StreamBuffer {
    /// Creates the buffer for the input that follows +FULLRESYNC.
    pub fn new(budget: Budget) -> Self {
        let position = Position::Header(Vec::new());
        Self { budget, position, chunks: VecDeque::new(), len: 0, size: Held::default() }
    }

    /// Creates a buffer for the stream alone, which has no frames. A replica that lags reads ahead into it.
    pub fn plain(budget: Budget) -> Self {
        Self { position: Position::Plain, ..Self::new(budget) }
    }

    /// Takes the next input, and appends its bytes of the snapshot to `snapshot`.
    ///
    /// # Errors
    ///
    /// Fails on an unknown frame, and on frames beyond the budget.
    pub fn receive(&mut self, mut input: &[u8], snapshot: &mut Vec<u8>) -> Result<(), Failure> {
        while !input.is_empty() {
            let wanted = match &self.position {
                Position::Header(header) => HEADER_BYTES - header.len(),
                Position::Body(_, left) => *left,
                Position::Plain => input.len(),
            };
            let bytes;
            (bytes, input) = input.split_at(wanted.min(input.len()));

            match &mut self.position {
                Position::Header(header) => header.extend_from_slice(bytes),
                Position::Body(Frame::Snapshot, _) => snapshot.extend_from_slice(bytes),
                Position::Body(Frame::Stream, _) | Position::Plain => self.keep(bytes),
            }
            self.advance(bytes.len())?;
        }
        Ok(())
    }

    /// Moves behind `taken` bytes of the present header or frame.
    fn advance(&mut self, taken: usize) -> Result<(), Failure> {
        self.position = match &self.position {
            Position::Header(header) => {
                let &[kind, a, b, c, d] = &header[..] else { return Ok(()) };
                self.frame(kind, u32::from_le_bytes([a, b, c, d]))?
            }
            Position::Body(_, left) if *left == taken => Position::Header(Vec::new()),
            Position::Body(frame, left) => Position::Body(*frame, left - taken),
            Position::Plain => Position::Plain,
        };
        Ok(())
    }

    fn frame(&self, kind: u8, len: u32) -> Result<Position, Failure> {
        let fits = self.len + u64::from(len) <= self.budget.0;
        match kind {
            END if len == 0 => Ok(Position::Plain),
            b'S' => Ok(Position::Body(Frame::Snapshot, len as usize)),
            b'L' if fits => Ok(Position::Body(Frame::Stream, len as usize)),
            _ => Err(Failure::UnexpectedReply("a bad frame in the full synchronization".into())),
        }
    }

    fn keep(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            self.append(|chunk| {
                let fitting;
                (fitting, bytes) = bytes.split_at(bytes.len().min(CHUNK_BYTES - chunk.len()));
                chunk.extend_from_slice(fitting);
            });
        }
    }

    /// Lets `fill` append bytes of the stream to a chunk, within its spare capacity. That saves
    /// [`StreamBuffer::receive`]'s copy once the frames have ended.
    pub fn append<R>(&mut self, fill: impl FnOnce(&mut Vec<u8>) -> R) -> R {
        let mut chunk = self.chunks.pop_back_if(|it| it.len() < CHUNK_BYTES).unwrap_or_else(|| {
            self.size.add(CHUNK_BYTES);
            Vec::with_capacity(CHUNK_BYTES)
        });

        let before = chunk.len();
        let result = fill(&mut chunk);
        debug_assert_eq!(chunk.capacity(), CHUNK_BYTES);
        self.len += (chunk.len() - before) as u64;

        if chunk.is_empty() {
            self.size.sub(CHUNK_BYTES);
        } else {
            self.chunks.push_back(chunk);
        }
        result
    }

    /// Whether the last frame has arrived, so that all further input is the stream.
    pub fn has_ended(&self) -> bool {
        matches!(self.position, Position::Plain)
    }

    /// Whether further input must wait in the socket. `moved_bytes` have left the buffer for a file.
    pub fn is_full(&self, moved_bytes: u64) -> bool {
        self.has_ended() && self.len + moved_bytes >= self.budget.0
    }

    /// The bytes that [`StreamBuffer::pop`] would remove, if newer ones follow them.
    pub fn oldest_of_several(&self) -> Option<&[u8]> {
        self.chunks.front().filter(|_| self.chunks.len() > 1).map(Vec::as_slice)
    }

    /// Bytes of the stream that are buffered.
    pub fn bytes(&self) -> u64 {
        self.len
    }

    /// Removes the oldest bytes of the stream.
    pub fn pop(&mut self) -> Option<Vec<u8>> {
        let chunk = self.chunks.pop_front()?;
        self.len -= chunk.len() as u64;
        self.size.sub(CHUNK_BYTES);
        Some(chunk)
    }
}

#[cfg(test)]
mod tests {
    use ochre_base::rng::Rng;

    use super::*;

    #[test]
    fn snapshot_and_stream_arrive_whole_however_they_are_cut() {
        for seed in 0..40 {
            let rng = &mut Rng::new(seed);
            let mut below = |most: usize| rng.next_u64() as usize % most;
            let mut wire = Vec::new();
            let mut sent = [Vec::new(), Vec::new()];
            for round in 0..below(12) {
                let which = below(2);
                let bytes = vec![round as u8; [0, 1, 7, 200_000][below(4)]];
                push(&mut wire, [Frame::Snapshot, Frame::Stream][which], |out| out.extend(&bytes));
                sent[which].extend(bytes);
            }
            let mut buffer = StreamBuffer::new(Budget(sent[1].len() as u64));
            push_end(&mut wire);
            wire.extend(b"S later");
            sent[1].extend(b"S later");

            let mut snapshot = Vec::new();
            let mut rest = &wire[..];
            while !rest.is_empty() {
                let piece;
                (piece, rest) = rest.split_at([1, 3, 70_000][below(3)].min(rest.len()));
                buffer.receive(piece, &mut snapshot).unwrap();
            }

            assert!(buffer.is_full(0));
            let stream = Vec::from_iter(std::iter::from_fn(|| buffer.pop())).concat();
            assert!([snapshot, stream] == sent, "seed {seed}");
            assert_eq!((buffer.bytes(), buffer.size.bytes()), (0, 0));
        }
    }

    #[test]
    fn bad_frames_and_frames_beyond_the_budget_are_refused() {
        for wire in [&b"X\0\0\0\0"[..], b"E\x01\0\0\0", b"L\x02\0\0\0abL\x02\0\0\0"] {
            assert!(StreamBuffer::new(Budget(3)).receive(wire, &mut Vec::new()).is_err());
        }
    }

    #[test]
    fn the_budget_leaves_room_for_the_data() {
        let offer = Offer::parse(&Offer { limit: 50, room: 150 }.to_string()).unwrap();
        assert_eq!(offer.budget(10), Some(Budget(50)));
        assert_eq!(offer.budget(100), Budget::parse(&Budget(30).to_string()));
        assert_eq!(offer.budget(125), None);
    }
}
