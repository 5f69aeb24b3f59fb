//! A connection's pending output, as a chain of chunks.
//!
//! Replies are appended to one buffer, the tail. A tail that has reached [`CHUNK`] bytes joins the
//! chain, and a new one begins. So a large reply is never copied to grow, costs its size once, and
//! is freed while it is sent. A large string value joins the chain by reference.
//!
//! A **position** counts the bytes from the start of the first chunk. It is valid until the next
//! [`Output::advance`].
//!
//! Invariant: no chunk of the chain is empty or completely sent.

use std::collections::VecDeque;
use std::io::IoSlice;
use std::sync::Arc;

use ochre_base::memory::occupied;

use crate::reply::{Protocol, Reply};

/// Size of a full chunk, in bytes.
pub const CHUNK: usize = 64 * 1024;
/// Capacity of the tail that an idle connection keeps, in bytes.
const KEEP: usize = 16 * 1024;

#[derive(Debug)]
pub(crate) enum Chunk {
    Owned(Vec<u8>),
    /// A string value that its key may still hold.
    Shared(Arc<Vec<u8>>),
}

impl Chunk {
    fn bytes(&self) -> &[u8] {
        match self {
            Self::Owned(bytes) => bytes,
            Self::Shared(bytes) => bytes,
        }
    }
}

/// The chunks before the tail.
#[derive(Debug, Default)]
pub(crate) struct Chain {
    chunks: VecDeque<Chunk>,
    /// Bytes of all chunks. This is the position of the tail.
    pub(crate) len: usize,
    /// Bytes of the shared chunks.
    shared_len: usize,
    /// Allocated bytes of the owned chunks.
    allocated: usize,
    /// The first position at which a string was omitted for lack of memory.
    pub(crate) gap: Option<usize>,
}

impl Chain {
    /// Heap bytes of the chain, without the shared strings.
    #[inline]
    pub(crate) fn allocated(&self) -> usize {
        self.allocated + self.chunks.capacity() * size_of::<Chunk>()
    }

    pub(crate) fn push(&mut self, chunk: Chunk) {
        if chunk.bytes().is_empty() {
            return;
        }

        self.len += chunk.bytes().len();
        match &chunk {
            Chunk::Owned(bytes) => self.allocated += occupied(bytes.capacity()),
            Chunk::Shared(bytes) => self.shared_len += bytes.len(),
        }
        self.chunks.push_back(chunk);
    }

    /// Moves the tail's bytes to the end of the chain.
    pub(crate) fn seal(&mut self, tail: &mut Vec<u8>) {
        let mut bytes = std::mem::take(tail);
        bytes.shrink_to_fit();
        self.push(Chunk::Owned(bytes));
    }

    /// Subtracts a removed chunk from the totals.
    fn subtract(&mut self, chunk: &Chunk) {
        self.len -= chunk.bytes().len();
        match chunk {
            Chunk::Owned(bytes) => self.allocated -= occupied(bytes.capacity()),
            Chunk::Shared(bytes) => self.shared_len -= bytes.len(),
        }
    }

    /// Discards all bytes from `position` on, in the chain and in its tail.
    pub(crate) fn truncate(&mut self, tail: &mut Vec<u8>, position: usize) {
        self.gap.take_if(|gap| *gap >= position);

        while position < self.len
            && let Some(last) = self.chunks.pop_back()
        {
            self.subtract(&last);
            *tail = match last {
                Chunk::Owned(bytes) => bytes,
                Chunk::Shared(bytes) => bytes[..position.saturating_sub(self.len)].to_vec(),
            };
        }
        tail.truncate(position - self.len);
    }

    /// The index of the chunk that holds `position`, and the offset in it. `None` for the tail.
    fn locate(&self, position: usize) -> Option<(usize, usize)> {
        if position >= self.len {
            return None;
        }

        // Callers ask about the latest reply, so the search runs backwards.
        let mut start = self.len;
        let index = self.chunks.iter().rposition(|chunk| {
            start -= chunk.bytes().len();
            start <= position
        })?;
        Some((index, position - start))
    }

    /// Replaces `old_len` bytes at `position` with at least as many. They lie in one owned chunk.
    pub(crate) fn replace(&mut self, position: usize, old_len: usize, new: &[u8]) {
        let found = self.locate(position).map(|(index, at)| (&mut self.chunks[index], at));
        let Some((Chunk::Owned(bytes), at)) = found else {
            unreachable!("a deferred header lies in an owned chunk");
        };

        self.allocated -= occupied(bytes.capacity());
        bytes.reserve_exact(new.len() - old_len);
        bytes.splice(at..at + old_len, new.iter().copied());
        self.allocated += occupied(bytes.capacity());
        self.len += new.len() - old_len;
    }
}

/// A connection's pending output.
#[derive(Debug, Default)]
pub struct Output {
    chain: Chain,
    tail: Vec<u8>,
    /// Bytes already sent of the first chunk, or of the tail if the chain is empty.
    sent: usize,
}

impl From<Vec<u8>> for Output {
    fn from(tail: Vec<u8>) -> Self {
        Self { tail, ..Self::default() }
    }
}

/// See [`Output::footprint`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Footprint {
    tail_capacity: usize,
    chain_bytes: usize,
}

impl Footprint {
    /// The heap bytes of the allocations.
    #[inline]
    pub fn bytes(self) -> usize {
        occupied(self.tail_capacity) + self.chain_bytes
    }
}

impl Output {
    /// A writer that appends replies.
    #[inline]
    pub fn reply(&mut self, protocol: Protocol) -> Reply<'_> {
        Reply::chained(&mut self.tail, &mut self.chain, protocol)
    }

    /// The tail, to append encoded bytes to. Its length is not a position.
    #[inline]
    pub fn buffer(&mut self) -> &mut Vec<u8> {
        if self.tail.len() >= CHUNK {
            self.chain.seal(&mut self.tail);
        }
        &mut self.tail
    }

    /// Moves all of `other` to the end, without copying its chain. Nothing of it has been sent.
    pub fn append(&mut self, other: Self) {
        debug_assert_eq!(other.sent, 0);
        self.chain.gap = self.chain.gap.or(other.chain.gap.map(|gap| self.end() + gap));

        if !other.chain.chunks.is_empty() {
            self.chain.seal(&mut self.tail);
        }
        for chunk in other.chain.chunks {
            self.chain.push(chunk);
        }
        self.buffer().extend_from_slice(&other.tail);
    }

    /// The position after the last byte.
    #[inline]
    pub fn end(&self) -> usize {
        self.chain.len + self.tail.len()
    }

    /// Discards all bytes from `position` on. They must not have been sent.
    pub fn retract(&mut self, position: usize) {
        debug_assert!(position >= self.sent, "sent bytes cannot be retracted");
        self.chain.truncate(&mut self.tail, position);
    }

    /// Whether a string was omitted for lack of memory. The reply with that gap must be retracted.
    #[inline]
    pub fn has_gap(&self) -> bool {
        self.chain.gap.is_some()
    }

    /// The bytes that are still to be sent.
    pub fn pending_bytes(&self) -> impl Iterator<Item = u8> {
        self.slices_from(0).flatten().skip(self.sent).copied()
    }

    /// The bytes from `position` on.
    fn bytes_from(&self, position: usize) -> impl Iterator<Item = u8> {
        let in_tail = || (self.chain.chunks.len(), position - self.chain.len);
        let (index, offset) = self.chain.locate(position).unwrap_or_else(in_tail);
        self.slices_from(index).flatten().skip(offset).copied()
    }

    /// The first line of the reply at `position`, without its CRLF.
    pub fn line_at(&self, position: usize) -> Vec<u8> {
        self.bytes_from(position).take_while(|byte| *byte != b'\r').collect()
    }

    /// Whether the reply at `position` is an error.
    pub fn is_error_at(&self, position: usize) -> bool {
        self.bytes_from(position).next() == Some(b'-')
    }

    fn slices_from(&self, index: usize) -> impl Iterator<Item = &[u8]> {
        self.chain.chunks.range(index..).map(Chunk::bytes).chain([self.tail.as_slice()])
    }

    /// Bytes still to be sent.
    #[inline]
    pub fn pending(&self) -> usize {
        self.end() - self.sent
    }

    /// Whether no output is pending.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.pending() == 0
    }

    /// Heap bytes that the output keeps alive, with the shared strings.
    pub fn memory_bytes(&self) -> usize {
        self.allocated() + self.chain.shared_len
    }

    /// Heap bytes of the output, without the shared strings.
    #[inline]
    pub fn allocated(&self) -> usize {
        self.footprint().bytes()
    }

    /// The sizes of the output's allocations. Cheaper to compare than [`Output::allocated`].
    #[inline]
    pub fn footprint(&self) -> Footprint {
        Footprint { tail_capacity: self.tail.capacity(), chain_bytes: self.chain.allocated() }
    }

    /// The first contiguous pending bytes. Empty only if nothing is pending.
    #[inline]
    pub fn front(&self) -> &[u8] {
        &self.chain.chunks.front().map_or(self.tail.as_slice(), Chunk::bytes)[self.sent..]
    }

    /// All pending bytes; `None` unless they are contiguous.
    #[inline]
    pub fn plain(&self) -> Option<&[u8]> {
        self.chain.chunks.is_empty().then(|| &self.tail[self.sent..])
    }

    /// Fills `into` with the first pending slices, up to `most` bytes. Returns their number.
    pub fn gather<'a>(&'a self, into: &mut [IoSlice<'a>], mut most: usize) -> usize {
        let pending = [self.front()].into_iter().chain(self.slices_from(0).skip(1));

        let mut count = 0;
        for (slot, bytes) in into.iter_mut().zip(pending) {
            let bytes = &bytes[..bytes.len().min(most)];
            if bytes.is_empty() {
                break;
            }
            *slot = IoSlice::new(bytes);
            most -= bytes.len();
            count += 1;
        }
        count
    }

    /// Records that `bytes` more were sent, and frees the chunks that they complete.
    pub fn advance(&mut self, bytes: usize) {
        debug_assert!(bytes <= self.pending(), "more was sent than was pending");
        self.sent += bytes;

        while let Some(chunk) = self.chain.chunks.pop_front_if(|it| it.bytes().len() <= self.sent) {
            self.sent -= chunk.bytes().len();
            self.chain.subtract(&chunk);
        }

        if self.is_empty() {
            self.clear();
        }
    }

    /// Discards all output, and keeps a small tail for reuse.
    #[inline]
    pub fn clear(&mut self) {
        self.sent = 0;
        self.chain.gap = None;
        if self.chain.chunks.capacity() > 0 {
            self.chain = Chain::default();
        }

        self.tail.clear();
        self.tail.shrink_to(KEEP);
    }

    /// Frees the tail if nothing is pending.
    pub fn release(&mut self) {
        if self.is_empty() {
            *self = Self::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use ochre_base::rng::Rng;

    use super::*;

    /// Writes a random reply. Some nested parts are written and discarded again.
    fn write_random(reply: &mut Reply<'_>, rng: &mut Rng, depth: u32) {
        let most = [10, 3000, 2 * CHUNK as u64][(rng.next_u64() % 9 / 4) as usize];
        let text = vec![rng.next_u64() as u8; (rng.next_u64() % most) as usize];

        match rng.next_u64() % if depth < 2 { 7 } else { 4 } {
            0 => reply.bulk(text),
            1 => reply.shared_bulk(&Arc::new(text)),
            2 => reply.status(text),
            3 => (0..text.len() as i64 / 8).for_each(|n| reply.integer(n)),
            4 => {
                let start = reply.len();
                write_random(reply, rng, depth + 1);
                reply.truncate(start);
            }
            _ => {
                let mark = reply.deferred();
                for _ in 0..rng.next_u64() % 8 {
                    write_random(reply, rng, depth + 1);
                }
                reply.finish_array(mark, text.len());
            }
        }
    }

    #[test]
    fn a_chain_sends_the_same_bytes_as_one_buffer() {
        let mut rng = Rng::new(1);
        let mut output = Output::default();
        let mut model = Vec::new();

        for seed in 0..2000 {
            let start = output.end();
            let model_start = model.len();
            write_random(&mut output.reply(Protocol::Resp2), &mut Rng::new(seed), 0);
            write_random(&mut Reply::new(&mut model, Protocol::Resp2), &mut Rng::new(seed), 0);
            assert_eq!(output.pending(), model.len());
            assert_eq!(output.bytes_from(start).next(), model.get(model_start).copied());

            while !rng.next_u64().is_multiple_of(3) {
                let mut slices = [IoSlice::new(b""); 3];
                let count = output.gather(&mut slices, rng.next_u64() as usize % (3 * CHUNK));
                let sent = Vec::from_iter(slices[..count].iter().map(|it| &**it)).concat();
                assert!(model.drain(..sent.len()).as_slice() == sent);
                output.advance(sent.len());
            }
        }

        output.advance(model.len());
        assert!(output.memory_bytes() <= KEEP);
    }

    #[test]
    fn a_large_reply_costs_its_size_once_and_is_freed_while_it_is_sent() {
        for len in [1, 100, CHUNK / 2 + 1, 3 * CHUNK + 1] {
            let mut output = Output::default();
            let text = vec![b'x'; len];
            while output.pending() < 100 * CHUNK {
                output.reply(Protocol::Resp2).bulk(&text);
            }
            assert!(output.allocated() < output.pending() + 3 * CHUNK);

            output.advance(50 * CHUNK);
            assert!(output.allocated() < output.pending() + 4 * CHUNK);
        }
    }
}
