//! A non-blocking TLS connection with a plaintext interface.
//!
//! Reading: one socket read takes up to 64 KB into a per-thread buffer. The records are fed to
//! rustls in pieces and their plaintext goes straight to the caller, so rustls' buffers stay small.
//! Any excess is buffered here. [`TlsStream::may_hold_more`] reports that, because no socket event
//! will.
//!
//! Writing: plaintext is accepted only after all earlier records were sent, and at most 64 KB at a
//! time. This bounds the buffered records and leaves further output subject to the client's limits.
//! Accepted bytes are known to be sent only after [`TlsStream::finish_write`] returns true.
//!
//! Failure: a peer's protocol violation is an `InvalidData` error with rustls' message, and an
//! alert is sent if possible. Limits: a handshake message of 64 KB, unread records of 64 KB, and
//! the plaintext of one record.

use std::cell::Cell;
use std::fmt;
use std::io::{self, IoSlice, Read, Write};
use std::sync::Arc;

use ochre_os::net::Socket;
use rustls::{Connection, ServerConnection};

use super::config::{Acceptor, Connector};

/// Maximum bytes per socket read; equals the event loop's read buffer size.
const RECORDS: usize = crate::input::SCRATCH;
/// Maximum reads without plaintext per call, for fairness to other connections.
const ROUNDS_MAX: usize = 4;
/// The first byte of a record of the handshake (RFC 8446, section 5.1).
const HANDSHAKE: u8 = 22;
/// Approximate bytes that rustls holds for an idle connection.
const STATE: usize = 8 * 1024;

thread_local! {
    /// Per-thread read buffer for records. Moved out during a read, to avoid a borrow.
    static BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// A non-blocking TLS connection.
pub struct TlsStream {
    stream: Arc<Socket>,
    tls: Connection,
    /// Records that were read and not yet given to rustls.
    unfed: Vec<u8>,
    /// Plaintext bytes buffered in rustls.
    readable: usize,
    /// The last read left nothing in the socket.
    drained: bool,
    /// The peer has closed the connection.
    closed: bool,
    /// The other side has sent the beginning of a handshake.
    greeted: bool,
}

impl fmt::Debug for TlsStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut shown = f.debug_struct("TlsStream");
        shown.field("stream", &self.stream).field("unfed", &self.unfed.len());
        shown.field("readable", &self.readable).field("closed", &self.closed);
        shown.finish_non_exhaustive()
    }
}

impl TlsStream {
    /// Creates the server side of an accepted connection. Does not perform the handshake.
    pub fn accept(stream: Arc<Socket>, acceptor: &Acceptor) -> io::Result<Self> {
        let tls = ServerConnection::new(acceptor.0.clone()).map_err(io::Error::other)?;
        Ok(Self::new(stream, tls.into()))
    }

    /// Creates the client side of an open or connecting socket. Does not perform the handshake.
    pub fn connect(stream: Arc<Socket>, connector: &Connector) -> io::Result<Self> {
        Ok(Self::new(stream, connector.connection()?.into()))
    }

    fn new(stream: Arc<Socket>, tls: Connection) -> Self {
        Self {
            stream,
            tls,
            unfed: Vec::new(),
            readable: 0,
            drained: false,
            closed: false,
            greeted: false,
        }
    }

    /// The underlying socket.
    pub fn tcp(&self) -> &Arc<Socket> {
        &self.stream
    }

    /// Whether the handshake is in progress.
    pub fn is_handshaking(&self) -> bool {
        self.tls.is_handshaking()
    }

    /// The peer's verified certificate in DER encoding, if any.
    pub fn certificate(&self) -> Option<&[u8]> {
        self.tls.peer_certificates()?.first().map(AsRef::as_ref)
    }

    /// Approximate user-space memory of the connection, in bytes.
    pub fn memory_bytes(&self) -> usize {
        size_of::<Self>() + STATE + self.unfed.capacity() + self.readable
    }

    /// Advances the handshake without blocking. Returns true when it is complete. Call this on
    /// every readiness event, and again while [`TlsStream::may_hold_more`] is true.
    pub fn handshake(&mut self) -> io::Result<bool> {
        self.drained = false;
        self.send()?;
        for _ in 0..ROUNDS_MAX {
            if !self.is_handshaking() || self.drained {
                break;
            }
            self.round(&mut [])?;
            if self.closed && self.is_handshaking() {
                let text = "the connection was closed during the handshake";
                return Err(io::Error::new(io::ErrorKind::UnexpectedEof, text));
            }
            self.send()?;
        }
        Ok(!self.is_handshaking())
    }

    /// Reads plaintext. Returns `None` if it would block, and 0 at EOF.
    pub fn read(&mut self, into: &mut [u8]) -> io::Result<Option<usize>> {
        self.drained = false;
        let mut bytes = self.take(into)?;
        let mut rounds = 0;
        // Fill a large buffer with several reads.
        while (bytes == 0 || into.len() - bytes >= RECORDS)
            && !(self.closed || self.drained)
            && rounds < ROUNDS_MAX
        {
            bytes += self.round(&mut into[bytes..])?;
            rounds += 1;
        }
        // Send protocol messages, such as tickets and key update replies. A failure must not cost the
        // bytes that were read. The next write reports it.
        drop(self.send());
        Ok(if bytes > 0 || self.closed { Some(bytes) } else { None })
    }

    /// Whether another read may return data without a new socket event.
    pub fn may_hold_more(&self) -> bool {
        !self.drained || self.readable > 0 || !self.unfed.is_empty() || self.closed
    }

    /// Copies plaintext buffered in rustls to `into`. Returns the byte count.
    fn take(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.readable == 0 || into.is_empty() {
            return Ok(0);
        }
        let bytes = self.tls.reader().read(into)?;
        self.readable -= bytes;
        Ok(bytes)
    }

    /// Decrypts buffered records into `into`, or reads the socket once if there are none.
    fn round(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if !self.unfed.is_empty() {
            let records = std::mem::take(&mut self.unfed);
            return self.feed(&records, into);
        }
        let mut buffer = BUFFER.take();
        buffer.resize(RECORDS, 0);
        let result = self.read_records(&mut buffer).and_then(|bytes| {
            // The read is sized to fit the caller's buffer, so little remains buffered here.
            self.feed(&buffer[..bytes], into)
        });
        BUFFER.set(buffer);
        result
    }

    /// Reads the socket once.
    fn read_records(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            match (&*self.stream).read(buffer) {
                Ok(bytes) => {
                    self.drained = bytes < buffer.len();
                    self.closed |= bytes == 0;
                    return Ok(bytes);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.drained = true;
                    return Ok(0);
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                // The plaintext before a reset is still delivered.
                Err(error) if error.kind() == io::ErrorKind::ConnectionReset => {
                    self.drained = true;
                    self.closed = true;
                    return Ok(0);
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Passes records to rustls until all are consumed or `into` is full.
    fn feed(&mut self, mut records: &[u8], into: &mut [u8]) -> io::Result<usize> {
        let mut filled = 0;
        if !self.greeted
            && let Some(&first) = records.first()
        {
            if first != HANDSHAKE {
                // Like Redis, send no alert to a non-TLS client, which would mistake it for a
                // reply.
                return Err(io::Error::new(io::ErrorKind::InvalidData, "no TLS handshake"));
            }
            self.greeted = true;
        }

        while !records.is_empty() {
            if self.readable > 0 {
                self.unfed = records.to_vec();
                break;
            }
            if self.tls.read_tls(&mut records)? == 0 {
                // Ignore data after close_notify.
                break;
            }

            let state = match self.tls.process_new_packets() {
                Ok(state) => state,
                Err(error) => {
                    // Sending the alert is best effort; the original error is returned.
                    drop(self.send());
                    return Err(io::Error::new(io::ErrorKind::InvalidData, error));
                }
            };

            self.readable = state.plaintext_bytes_to_read();
            filled += self.take(&mut into[filled..])?;
            if state.peer_has_closed() {
                self.closed = true;
                break;
            }
        }
        Ok(filled)
    }

    /// Encrypts and sends plaintext. Returns the bytes accepted; `None` if the write would block.
    pub fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<Option<usize>> {
        if !self.send()? {
            return Ok(None);
        }
        let bytes = match parts {
            [one] => self.tls.writer().write(one)?,
            _ => self.tls.writer().write_vectored(parts)?,
        };
        self.send()?;
        Ok(Some(bytes))
    }

    /// Flushes pending TLS records. Returns false if the socket is full.
    pub fn finish_write(&mut self) -> io::Result<bool> {
        self.send()
    }

    /// Whether TLS records are waiting to be sent.
    pub fn has_unsent(&self) -> bool {
        self.tls.wants_write()
    }

    /// Sends close_notify if that does not block.
    pub fn close(&mut self) {
        if !self.tls.is_handshaking() {
            self.tls.send_close_notify();
            // Ignore errors, because the socket is closed next.
            drop(self.send());
        }
    }

    /// Sends records until none is left (true) or the socket is full.
    fn send(&mut self) -> io::Result<bool> {
        while self.tls.wants_write() {
            match self.tls.write_tls(&mut &*self.stream) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests;
