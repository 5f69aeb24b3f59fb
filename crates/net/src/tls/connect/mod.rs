//! A blocking TLS connection to another server, for use on a dedicated thread.
//!
//! Reads and writes obey the socket's timeouts. A read that fails with `WouldBlock` or `TimedOut`
//! loses nothing and can be retried. One socket read takes up to 64 KB of records, and one call
//! returns as much of their plaintext as fits. The rest is buffered.
//!
//! The handshake runs in steps ([`TlsClient::handshake`]), so that the caller can check for
//! timeouts and cancellation between waits. This module reads no clock.
//!
//! Failure: a peer's protocol violation is an `InvalidData` error with rustls' message, and an
//! alert is sent if possible. A failed write may be partial and leaves the connection unusable. EOF
//! reads as 0 bytes with or without close_notify, because the link protocols have their own
//! framing. Limits: 64 KB of records plus one record's plaintext are buffered.

use std::fmt;
use std::io::{self, Read, Write};
use std::ops::Range;

use ochre_os::net::Socket;
use rustls::ClientConnection;
use rustls::pki_types::ServerName;

use super::config::Connector;

/// Maximum bytes per socket read.
const RECORDS: usize = 64 << 10;

impl Connector {
    /// Creates the rustls client state for a new connection.
    pub(super) fn connection(&self) -> io::Result<ClientConnection> {
        if self.verifies_host && self.name.is_none() {
            return Err(io::Error::other("the host to verify is unknown"));
        }
        // No name is checked, and an address is not sent, so any will do.
        let any = || ServerName::from(std::net::IpAddr::from([127, 0, 0, 1]));
        ClientConnection::new(self.config.clone(), self.name.clone().unwrap_or_else(any))
            .map_err(io::Error::other)
    }
}

/// A blocking TLS client connection.
pub struct TlsClient {
    tcp: Socket,
    tls: ClientConnection,
    records: Box<[u8]>,
    /// The range of `records` not yet passed to rustls.
    unfed: Range<usize>,
    /// Plaintext bytes buffered in rustls.
    readable: usize,
    /// The peer has closed the connection.
    closed: bool,
}

impl fmt::Debug for TlsClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut shown = f.debug_struct("TlsClient");
        shown.field("tcp", &self.tcp).field("unfed", &self.unfed);
        shown.field("readable", &self.readable).field("closed", &self.closed);
        shown.finish_non_exhaustive()
    }
}

impl TlsClient {
    /// Wraps a connected blocking socket in TLS. Does not perform the handshake.
    pub fn new(tcp: Socket, connector: &Connector) -> io::Result<Self> {
        Ok(Self {
            tcp,
            tls: connector.connection()?,
            records: vec![0; RECORDS].into_boxed_slice(),
            unfed: 0..0,
            readable: 0,
            closed: false,
        })
    }

    /// The underlying socket, for its addresses and timeouts.
    pub fn tcp(&self) -> &Socket {
        &self.tcp
    }

    /// Whether bytes were read from the socket that no read has returned yet.
    pub fn has_buffered(&self) -> bool {
        self.readable > 0 || !self.unfed.is_empty()
    }

    /// Advances the handshake, blocking on the socket at most once. Returns true when it is
    /// complete. A step that timed out may be repeated.
    ///
    /// If the server rejects the client certificate, the error may appear only on the first read.
    pub fn handshake(&mut self) -> io::Result<bool> {
        self.send()?;
        if self.tls.is_handshaking() {
            self.receive()?;
            while self.tls.is_handshaking() && !self.unfed.is_empty() {
                self.feed()?;
            }
            self.send()?;
            if self.closed && self.tls.is_handshaking() {
                let text = "the connection was closed during the TLS handshake";
                return Err(io::Error::new(io::ErrorKind::UnexpectedEof, text));
            }
        }
        Ok(!self.tls.is_handshaking())
    }

    /// Encrypts a part of `bytes`, and returns its length. A flush sends it, and may be repeated
    /// after a timeout.
    pub(crate) fn queue(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.tls.writer().write(bytes)
    }

    /// Sends all pending TLS records.
    fn send(&mut self) -> io::Result<()> {
        while self.tls.wants_write() {
            if self.tls.write_tls(&mut &self.tcp)? == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
        }
        Ok(())
    }

    /// Reads the socket once. All earlier records must have been passed to rustls.
    fn receive(&mut self) -> io::Result<()> {
        if self.unfed.is_empty() && !self.closed {
            let bytes = self.tcp.receive(&mut self.records)?;
            self.unfed = 0..bytes;
            self.closed = bytes == 0;
        }
        Ok(())
    }

    /// Passes buffered records to rustls. Called only when rustls holds no plaintext, which keeps
    /// its buffer small.
    fn feed(&mut self) -> io::Result<()> {
        let mut records = &self.records[self.unfed.clone()];
        let taken = self.tls.read_tls(&mut records)?;
        self.unfed.start += taken;
        let state = match self.tls.process_new_packets() {
            Ok(state) => state,
            Err(error) => {
                // Sending the alert is best effort; the original error is returned.
                drop(self.send());
                return Err(io::Error::new(io::ErrorKind::InvalidData, error));
            }
        };
        self.readable = state.plaintext_bytes_to_read();
        if taken == 0 || state.peer_has_closed() {
            // Ignore data after close_notify.
            self.closed = true;
            self.unfed = 0..0;
        }
        Ok(())
    }

    /// Copies as much received plaintext as fits into `into`. Returns the byte count.
    fn take(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let mut filled = 0;
        while filled < into.len() {
            if self.readable > 0 {
                let bytes = self.tls.reader().read(&mut into[filled..])?;
                self.readable = self.readable.saturating_sub(bytes);
                filled += bytes;
            } else if self.unfed.is_empty() {
                break;
            } else {
                self.feed()?;
            }
        }
        Ok(filled)
    }
}

impl Read for TlsClient {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if into.is_empty() {
            return Ok(0);
        }
        loop {
            // Protocol messages, such as key update replies, go first. A later error would lose the bytes.
            self.send()?;
            let bytes = self.take(into)?;
            if bytes > 0 || self.closed {
                return Ok(bytes);
            }
            self.receive()?;
        }
    }
}

impl Write for TlsClient {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.send()?;
        let taken = self.queue(bytes)?;
        self.send()?;
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.send()
    }
}

#[cfg(test)]
mod tests;
