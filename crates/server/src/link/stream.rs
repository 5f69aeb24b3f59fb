//! The transport of a link: blocking TCP or TLS with timeouts.
//!
//! TLS needs a handshake first ([`Stream::shake_hands`]), which the caller can cancel between
//! waits. Otherwise both variants behave alike.
//!
//! Failure: socket errors, and TLS errors as `InvalidData` with rustls' message.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::AsRawFd;

use ochre_engine::engine::Engine;
use ochre_engine::state::clients::ClientInfo;
use ochre_net::tls::{Connector, TlsClient};

/// A blocking TCP or TLS connection to another server.
#[derive(Debug)]
pub(super) enum Stream {
    Plain(TcpStream),
    Tls(Box<TlsClient>),
}

impl Stream {
    /// Wraps an open connection, in TLS if a connector is given. Does not perform the handshake.
    pub(super) fn new(tcp: TcpStream, connector: Option<&Connector>) -> io::Result<Self> {
        Ok(match connector {
            None => Self::Plain(tcp),
            Some(connector) => Self::Tls(Box::new(TlsClient::new(tcp, connector)?)),
        })
    }

    /// The underlying socket, for its addresses and timeouts.
    pub(super) fn tcp(&self) -> &TcpStream {
        match self {
            Self::Plain(tcp) => tcp,
            Self::Tls(tls) => tls.tcp(),
        }
    }

    /// Whether the connection uses TLS.
    pub(super) fn is_tls(&self) -> bool {
        matches!(self, Self::Tls(_))
    }

    /// Performs the TLS handshake, if any. Calls `look` after each socket timeout and aborts if it
    /// fails.
    pub(super) fn shake_hands<E: From<io::Error>>(
        &mut self,
        mut look: impl FnMut() -> Result<(), E>,
    ) -> Result<(), E> {
        let Self::Tls(tls) = self else { return Ok(()) };
        loop {
            match tls.handshake() {
                Ok(true) => return Ok(()),
                Ok(false) => {}
                Err(error) if is_silence(&error) => {}
                Err(error) => return Err(error.into()),
            }
            look()?;
        }
    }
}

impl Read for Stream {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Plain(tcp) => tcp.read(into),
            Self::Tls(tls) => tls.read(into),
        }
    }
}

impl Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Plain(tcp) => tcp.write(bytes),
            Self::Tls(tls) => tls.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Self::Plain(tcp) => tcp.flush(),
            Self::Tls(tls) => tls.flush(),
        }
    }
}

/// Whether the error is just a read timeout.
pub(super) fn is_silence(error: &io::Error) -> bool {
    use io::ErrorKind::{Interrupted, TimedOut, WouldBlock};
    matches!(error.kind(), WouldBlock | TimedOut | Interrupted)
}

/// Placeholder event loop index for the link's pseudo-client.
const NO_LOOP: u16 = u16::MAX;

/// Creates the pseudo-client that represents the link in CLIENT LIST and CLIENT KILL.
pub(super) fn pseudo_client(engine: &Engine, stream: &TcpStream, now_s: i64) -> ClientInfo {
    let shown = |address: io::Result<SocketAddr>| {
        address.map(|address| address.to_string()).unwrap_or_default()
    };
    ClientInfo {
        id: engine.clients.next_id(),
        event_loop: NO_LOOP,
        addr: shown(stream.peer_addr()),
        laddr: shown(stream.local_addr()),
        fd: stream.as_raw_fd(),
        created: now_s,
        last_seen: now_s.into(),
        ..ClientInfo::internal()
    }
}
