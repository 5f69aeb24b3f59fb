//! A connection's unread bytes.
//!
//! Most reads end at a command boundary. An event loop therefore reads into one shared buffer, and
//! a connection stores only an incomplete command. Idle connections hold no buffer. For a large
//! argument, capacity is reserved in advance and the socket is read directly into it.
//!
//! Limit: an announced length reserves at most `ANNOUNCED` bytes. Beyond that, capacity at most
//! doubles with the data received, so announcing 512 MB and sending one byte costs 8 MB. A very
//! long argument is copied once more in total.

use std::io;

use crate::socket::Socket;

/// Size of an event loop's read buffer, in bytes.
pub const SCRATCH: usize = 64 * 1024;
/// Maximum bytes per direct read into a large argument.
const STEP: usize = 4 * SCRATCH;
/// Capacity above which an emptied buffer is freed.
const KEEP: usize = 32 * 1024;
/// Maximum capacity reserved for an announced length. Larger than nearly all arguments, so that
/// these are copied once.
const ANNOUNCED: usize = 8 << 20;

/// A connection's query buffer: the bytes not yet consumed.
#[derive(Debug, Default)]
pub struct Input {
    /// Bytes of a command that is not complete.
    pending: Vec<u8>,
    /// Minimum total bytes that the incomplete command needs.
    wanted: usize,
}

/// The result of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Got {
    /// The number of bytes read.
    Bytes(usize),
    /// The read would block.
    Nothing,
    /// The peer has closed.
    Closed,
}

impl Input {
    /// Number of buffered bytes.
    pub fn len(&self) -> usize {
        self.pending.len()
    }

    /// Whether no input is buffered.
    pub fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Spare capacity in bytes.
    pub fn room(&self) -> usize {
        self.pending.capacity() - self.pending.len()
    }

    /// Reads from the socket once. Appends to the pending bytes if there are any, and otherwise
    /// fills `scratch`. [`Input::take`] returns the pending bytes.
    pub fn read(&mut self, socket: &mut Socket, scratch: &mut [u8]) -> io::Result<Got> {
        if self.pending.is_empty() {
            return Ok(match socket.read(scratch)? {
                None => Got::Nothing,
                Some(0) => Got::Closed,
                Some(bytes) => Got::Bytes(bytes),
            });
        }
        let have = self.pending.len();
        let missing = self.wanted.saturating_sub(have);
        if missing > scratch.len() {
            // Read the rest of a large argument directly into the query buffer. Read in steps,
            // because the space must be zeroed first.
            Self::grow(&mut self.pending, self.wanted);
            self.pending.resize(have + missing.min(STEP), 0);
            let got = socket.read(&mut self.pending[have..]);
            // The zeros that the read has not filled are removed after an error too.
            let bytes = *got.as_ref().unwrap_or(&None);
            self.pending.truncate(have + bytes.unwrap_or(0));
            got?;
            return Ok(match bytes {
                None => Got::Nothing,
                Some(0) => Got::Closed,
                Some(bytes) => Got::Bytes(bytes),
            });
        }
        match socket.read(scratch)? {
            None => Ok(Got::Nothing),
            Some(0) => Ok(Got::Closed),
            Some(bytes) => {
                self.pending.extend_from_slice(&scratch[..bytes]);
                Ok(Got::Bytes(bytes))
            }
        }
    }

    /// Removes and returns the pending bytes for parsing. Return the unconsumed part with
    /// [`Input::keep`].
    pub fn take(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.pending)
    }

    /// Stores `bytes` as pending input, without the first `consumed` bytes.
    pub fn keep(&mut self, mut bytes: Vec<u8>, consumed: usize, wanted: usize) {
        bytes.drain(..consumed);
        if bytes.is_empty() && bytes.capacity() > KEEP {
            bytes = Vec::new();
        }
        self.reserve(&mut bytes, wanted);
        self.pending = bytes;
    }

    /// Keeps bytes of the loop's scratch buffer that were not consumed.
    pub fn keep_slice(&mut self, bytes: &[u8], wanted: usize) {
        let mut pending = std::mem::take(&mut self.pending);
        self.reserve(&mut pending, wanted.max(bytes.len()));
        pending.extend_from_slice(bytes);
        self.pending = pending;
    }

    /// Frees the buffer if it is empty.
    pub fn release(&mut self) {
        if self.pending.is_empty() {
            self.pending = Vec::new();
        }
    }

    fn reserve(&mut self, bytes: &mut Vec<u8>, wanted: usize) {
        self.wanted = wanted;
        Self::grow(bytes, wanted);
    }

    /// Reserves capacity for an incomplete argument, bounded by the data actually received.
    fn grow(bytes: &mut Vec<u8>, wanted: usize) {
        let room = wanted.min((2 * bytes.len()).max(ANNOUNCED));
        // Capacity for the next read is enough; the buffer grows again afterwards.
        let enough = wanted.min(bytes.len() + STEP);
        if wanted > SCRATCH && bytes.capacity() < enough {
            bytes.reserve_exact(room.max(enough) - bytes.len());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;
    use std::os::unix::net::UnixStream;

    fn connected() -> (UnixStream, Socket) {
        let (ours, theirs) = UnixStream::pair().unwrap();
        ours.set_nonblocking(true).unwrap();
        (theirs, Socket::Unix(ochre_os::net::Socket::from(ours).into()))
    }

    /// An announced length costs only the received bytes plus bounded spare capacity.
    #[test]
    fn an_announced_length_reserves_little_memory_until_data_arrives() {
        let mut input = Input::default();
        input.keep_slice(b"*2\r\n$3\r\nGET\r\n$500000000\r\n", 500_000_030);
        assert!(input.room() <= ANNOUNCED, "{}", input.room());
        let (mut client, mut socket) = connected();
        let mut scratch = vec![0; SCRATCH];
        let mut sent = 0usize;
        let block = [7; 100_000];
        while sent < 20_000_000 {
            client.write_all(&block).unwrap();
            sent += block.len();
            while input.read(&mut socket, &mut scratch).unwrap() != Got::Nothing {}
            let most = (2 * input.len()).max(ANNOUNCED) + STEP;
            assert!(input.len() + input.room() <= most, "{} of {sent}", input.room());
        }
        assert_eq!(input.len(), sent + 25);
    }

    #[test]
    fn an_emptied_input_frees_its_buffer() {
        let mut input = Input::default();
        input.keep_slice(b"GET", 20);
        let bytes = input.take();
        input.keep(bytes, 3, 0);
        assert!(input.is_empty());
        input.release();
        assert_eq!(input.room(), 0);
    }

    #[test]
    fn a_closed_peer_is_noticed_behind_pending_bytes() {
        let (client, mut socket) = connected();
        let mut input = Input::default();
        input.keep_slice(b"half", 100);
        drop(client);
        assert_eq!(input.read(&mut socket, &mut vec![0; SCRATCH]).unwrap(), Got::Closed);
        assert_eq!(input.len(), 4);
    }
}
