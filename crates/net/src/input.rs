//! A connection's unread bytes.
//!
//! Most reads end at a command boundary. An event loop therefore reads into one shared buffer, and
//! a connection stores only an incomplete command. Idle connections hold no buffer. A short
//! incomplete command returns to the shared buffer for the next read, so the commands after it are
//! not copied.
//!
//! The first large argument of a command is read into an allocation of its own, which a key can
//! keep as its value. Further large arguments are read directly into the query buffer.
//!
//! Limit: an announced length reserves at most `ANNOUNCED` bytes. Beyond that, the capacity is at most
//! `GROWTH_FACTOR` times the data received, so announcing 512 MB and sending one byte costs 2 MB.
//! The caller can ask what a read will allocate ([`Input::growth`]), and wait for that memory.

use std::io;
use std::sync::Arc;

use ochre_resp::Parser;
use ochre_resp::request::LargeArgument;

use crate::socket::Socket;

/// Size of an event loop's read buffer, in bytes.
pub const SCRATCH: usize = 64 * 1024;
/// The least room for a direct read into a large argument, unless it needs less.
const STEP: usize = 4 * SCRATCH;
/// Capacity above which an emptied buffer is freed.
const KEEP: usize = 32 * 1024;
/// Length from which an argument is large, in bytes.
pub const LARGE: usize = 32 * 1024;
/// Bytes of the first read after a large argument, and of the first one of the next command.
const TAIL: usize = 1024;
/// Maximum capacity reserved for an announced length. Larger than nearly all arguments, so that
/// these are copied once.
const ANNOUNCED: usize = 8 << 20;
/// A large factor, because each step copies the argument and needs both buffers for that time.
const GROWTH_FACTOR: usize = 16;
/// The smallest size of a page of memory.
const PAGE: usize = 4096;

/// A connection's query buffer: the bytes not yet consumed.
#[derive(Debug, Default)]
pub struct Input {
    /// Bytes of a command that is not complete, or of commands that wait.
    pending: Vec<u8>,
    /// Minimum total bytes that the incomplete command needs.
    wanted: usize,
    /// The large argument of the first command in `pending`.
    large: Option<Box<Large>>,
    /// The last command had a large argument, so the next one probably has too.
    expects_large: bool,
}

#[derive(Debug)]
enum Large {
    Arriving { index: usize, len: usize, bytes: Vec<u8> },
    Complete(LargeArgument),
}

/// The buffer of [`SCRATCH`] bytes that all connections of an event loop read into. It is allocated on
/// demand, so that a dormant loop can do without it.
#[derive(Debug, Default)]
pub struct Scratch(Box<[u8]>);

impl Scratch {
    /// The buffer. Its content means nothing.
    #[inline]
    pub fn get(&mut self) -> &mut [u8] {
        if self.0.is_empty() {
            self.0 = vec![0; SCRATCH].into_boxed_slice();
        }
        &mut self.0
    }

    /// Frees the buffer until it is needed again.
    pub fn release(&mut self) {
        self.0 = Box::default();
    }
}

/// The result of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Got {
    /// The socket had bytes.
    Bytes {
        /// Number of bytes that were read.
        read: usize,
        /// Number of bytes that were asked for.
        asked: usize,
        /// Length of the input at the start of the shared buffer; 0 if [`Input::take`] returns it.
        in_scratch: usize,
    },
    /// The read would block.
    Nothing,
    /// The peer has closed.
    Closed,
}

impl Got {
    fn of(read: Option<usize>, asked: usize, in_scratch: usize) -> Self {
        match read {
            None => Self::Nothing,
            Some(0) => Self::Closed,
            Some(read) => Self::Bytes { read, asked, in_scratch },
        }
    }
}

impl Input {
    /// Number of buffered bytes.
    pub fn len(&self) -> usize {
        self.pending.len() + self.large_bytes().map_or(0, Vec::len)
    }

    /// Whether no input is buffered.
    pub fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Spare capacity in bytes.
    pub fn spare_capacity(&self) -> usize {
        self.pending.capacity() + self.large_bytes().map_or(0, Vec::capacity) - self.len()
    }

    fn large_bytes(&self) -> Option<&Vec<u8>> {
        match self.large.as_deref()? {
            Large::Arriving { bytes, .. } => Some(bytes),
            Large::Complete(argument) => Some(&argument.bytes),
        }
    }

    /// The large argument of the first command, once all of it has arrived.
    pub fn large_argument(&self) -> Option<LargeArgument> {
        match self.large.as_deref()? {
            Large::Arriving { .. } => None,
            Large::Complete(argument) => Some(argument.clone()),
        }
    }

    /// Whether a large argument has been announced, and its command has not run yet.
    pub fn has_large_argument(&self) -> bool {
        self.large.is_some()
    }

    /// Whether a command is on its way that is larger than one read. Many small ones that wait are not.
    pub fn has_large_command(&self) -> bool {
        self.large.is_some() || self.wanted > SCRATCH
    }

    /// The size of the buffer that the next read allocates, in bytes; 0 if it has room.
    #[inline]
    pub fn growth(&self) -> usize {
        if let Some(Large::Arriving { len, bytes, .. }) = self.large.as_deref() {
            return next_capacity(bytes, *len).unwrap_or(0);
        }

        let have = self.pending.len();
        if self.wanted > have + SCRATCH {
            next_capacity(&self.pending, self.wanted).unwrap_or(0)
        } else if have > SCRATCH && self.pending.capacity() < have + SCRATCH {
            2 * self.pending.capacity()
        } else {
            0
        }
    }

    /// The length of the large argument that is arriving, in bytes; 0 if there is none.
    #[inline]
    pub fn announced(&self) -> usize {
        if let Some(Large::Arriving { len, .. }) = self.large.as_deref() { *len } else { 0 }
    }

    /// Allocates the room for a large argument that has been announced.
    pub fn prepare_large_argument(&mut self) {
        if let Some(Large::Arriving { len, bytes, .. }) = self.large.as_deref_mut() {
            grow(bytes, *len);
        }
    }

    /// Reads from the socket once. Afterwards all input is either in `scratch` or here.
    pub fn read(&mut self, socket: &mut Socket, scratch: &mut [u8]) -> io::Result<Got> {
        if let Some(large) = self.large.as_deref_mut()
            && let Large::Arriving { index, len, bytes } = large
        {
            let got = read_directly(socket, bytes, *len)?;
            debug_assert!(bytes.capacity() <= *len, "a read must end with the argument");
            if bytes.len() == *len {
                let bytes = Arc::new(std::mem::take(bytes));
                *large = Large::Complete(LargeArgument { index: *index, bytes });
            }
            return Ok(got);
        }

        let have = self.pending.len();
        if self.wanted > have + scratch.len() {
            return read_directly(socket, &mut self.pending, self.wanted);
        }

        if have > scratch.len() / 2 || self.large.is_some() {
            // A command mostly ends soon after its large argument. Bytes of the next one would count
            // towards the limit of the query buffer, and be copied twice.
            let asked = if have < TAIL { TAIL } else { scratch.len() };
            let read = socket.read(&mut scratch[..asked])?;
            self.pending.extend_from_slice(&scratch[..read.unwrap_or(0)]);
            return Ok(Got::of(read, asked, 0));
        }

        // Whatever this read takes of a large argument must be copied to that argument's buffer.
        let asked = if self.expects_large { TAIL } else { scratch.len() - have };
        let read = socket.read(&mut scratch[have..have + asked])?;
        self.expects_large &= read.is_none();
        if have > 0 && matches!(read, Some(1..)) {
            scratch[..have].copy_from_slice(&self.pending);
            self.pending.clear();
            self.wanted = 0;
        }
        Ok(Got::of(read, asked, have + read.unwrap_or(0)))
    }

    /// Removes and returns the pending bytes for parsing. Return the unconsumed part with
    /// [`Input::keep`].
    pub fn take(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.pending)
    }

    /// Stores `bytes` as pending input, without the first `consumed` bytes.
    pub fn keep(&mut self, mut bytes: Vec<u8>, consumed: usize, wanted: usize) {
        if consumed > 0 {
            bytes.drain(..consumed);
            self.expects_large = self.large.take().is_some();
        }
        if bytes.is_empty() && bytes.capacity() > KEEP {
            bytes = Vec::new();
        }
        self.pending = bytes;
        self.wanted = wanted;
    }

    /// Keeps bytes of the loop's scratch buffer that were not consumed.
    pub fn keep_slice(&mut self, bytes: &[u8], wanted: usize) {
        self.pending.extend_from_slice(bytes);
        self.wanted = wanted;
    }

    /// Gives the argument that `parser` waits for an allocation of its own, if it has at least
    /// `least_len` bytes. That is usually [`LARGE`].
    #[inline]
    pub fn separate_large_argument(&mut self, parser: &mut Parser, least_len: usize) {
        let Some(len) = parser.bulk_under_way().map(|len| len as usize) else { return };
        // The CRLF after the argument is among the wanted bytes.
        if len < least_len || self.large.is_some() || self.pending.len() + 2 >= self.wanted {
            return;
        }
        let (index, bytes) = parser.take_bulk(&mut self.pending);
        self.pending.shrink_to_fit();
        self.wanted = 0;
        self.large = Some(Box::new(Large::Arriving { index, len, bytes }));
    }

    /// Frees the buffer if it is empty.
    pub fn release(&mut self) {
        if self.pending.is_empty() {
            self.pending = Vec::new();
        }
    }
}

/// Reads once into the buffer of a command that needs `wanted` bytes.
fn read_directly(socket: &mut Socket, bytes: &mut Vec<u8>, wanted: usize) -> io::Result<Got> {
    grow(bytes, wanted);
    let asked = bytes.capacity() - bytes.len();
    Ok(Got::of(socket.read_appending(bytes)?, asked, 0))
}

/// Makes room for the next read of an incomplete argument.
///
/// The new pages become resident at once, because the account of memory measures resident pages. It
/// would otherwise grant the same room to further connections.
fn grow(bytes: &mut Vec<u8>, wanted: usize) {
    if let Some(capacity) = next_capacity(bytes, wanted) {
        bytes.reserve_exact(capacity - bytes.len());
        for byte in bytes.spare_capacity_mut().iter_mut().step_by(PAGE) {
            byte.write(0);
        }
    }
}

/// The capacity for an incomplete argument, bounded by the data actually received. `None` if the
/// present one is enough for the next read.
fn next_capacity(bytes: &Vec<u8>, wanted: usize) -> Option<usize> {
    let enough = wanted.min(bytes.len() + STEP);
    if bytes.capacity() >= enough {
        return None;
    }

    // The steps count down from the full size, so that the last old buffer is always small beside it.
    let mut capacity = wanted;
    while capacity > ANNOUNCED && capacity / GROWTH_FACTOR >= enough {
        capacity /= GROWTH_FACTOR;
    }
    Some(capacity)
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
        let mut parser = Parser::new();
        parser.next(&mut input.pending, &Default::default(), &mut Default::default());
        input.separate_large_argument(&mut parser, LARGE);
        assert!((1..=ANNOUNCED).contains(&input.growth()));
        input.prepare_large_argument();
        assert!((1..=ANNOUNCED).contains(&input.spare_capacity()), "{}", input.spare_capacity());
        let (mut client, mut socket) = connected();
        let mut scratch = vec![0; SCRATCH];
        let mut sent = 0usize;
        let block = [7; 100_000];
        while sent < 20_000_000 {
            client.write_all(&block).unwrap();
            sent += block.len();
            while input.read(&mut socket, &mut scratch).unwrap() != Got::Nothing {}
            let most = (GROWTH_FACTOR * (input.len() + STEP)).max(ANNOUNCED);
            assert!(
                input.len() + input.spare_capacity() <= most,
                "{} of {sent}",
                input.spare_capacity()
            );
        }
        assert_eq!(input.len(), sent + "*2\r\n$3\r\nGET\r\n$0\r\n".len());
    }

    /// R2.1
    #[test]
    fn a_series_of_large_arguments_is_read_into_their_own_buffers() {
        const LEN: usize = 77_000;
        let command =
            [format!("*2\r\n$4\r\nECHO\r\n${LEN}\r\n").as_bytes(), &[7; LEN], b"\r\n"].concat();
        let (mut client, mut socket) = connected();
        let mut input = Input::default();
        let mut scratch = vec![0; SCRATCH];

        let copied = [(); 3].map(|()| {
            client.write_all(&command).unwrap();
            let Ok(Got::Bytes { in_scratch, .. }) = input.read(&mut socket, &mut scratch) else {
                panic!("the command has not arrived")
            };
            input.keep_slice(&scratch[..in_scratch], command.len());
            let mut parser = Parser::new();
            parser.next(&mut input.pending, &Default::default(), &mut Default::default());
            input.separate_large_argument(&mut parser, LARGE);

            while input.read(&mut socket, &mut scratch).unwrap() != Got::Nothing {}
            assert_eq!(*input.large_argument().unwrap().bytes, [7; LEN]);
            let rest = input.take();
            input.keep(rest.clone(), rest.len(), 0);
            in_scratch
        });
        assert_eq!(copied, [SCRATCH, TAIL, TAIL]);
    }

    #[test]
    fn an_argument_never_needs_much_more_than_its_size() {
        for wanted in [1 << 20, ANNOUNCED + 1, 27 << 20, 200 << 20] {
            let mut bytes = Vec::new();
            while bytes.len() < wanted {
                let capacity = next_capacity(&bytes, wanted).unwrap();
                assert!(bytes.len() + capacity <= wanted + wanted / GROWTH_FACTOR);
                bytes = vec![0; capacity];
            }
        }
    }

    #[test]
    fn an_emptied_input_frees_its_buffer() {
        let mut input = Input::default();
        input.keep_slice(b"GET", 20);
        let bytes = input.take();
        input.keep(bytes, 3, 0);
        assert!(input.is_empty());
        input.release();
        assert_eq!(input.spare_capacity(), 0);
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
