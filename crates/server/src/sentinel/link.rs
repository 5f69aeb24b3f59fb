//! An outbound connection to a monitored server or another sentinel.
//!
//! A TLS link counts as open only after its handshake. The driver enforces the timeout,
//! [`HANDSHAKE_MS`].
//!
//! Limits: the connection is closed if a reply exceeds `REPLY_MAX` bytes or unsent requests exceed
//! `UNSENT_MAX` bytes. The state machine then reconnects.

use std::io;
use std::net::{IpAddr, SocketAddr};

use ochre_base::clock::MonoTime;
use ochre_net::socket::Socket;
use ochre_net::tls::{Connector, TlsStream};
use ochre_os::poll::{Registry, Token};
use ochre_resp::parse::{ReplyLimits, ReplyParser, Value};

/// Maximum length of a string in a reply, in bytes. INFO with many replicas can reach hundreds of
/// kilobytes.
const REPLY_MAX: u64 = 8 << 20;
/// Maximum elements per reply. The sentinel's transactions return six.
const ELEMENTS_MAX: u64 = 1024;
/// Maximum bytes that wait to be sent.
const UNSENT_MAX: usize = 1 << 20;
/// Maximum bytes per socket read.
const READ_SIZE: usize = 16 << 10;

/// TLS handshake timeout, in milliseconds.
pub(super) const HANDSHAKE_MS: i64 = 10_000;

/// The connection phase of a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Connecting,
    Handshaking,
    Open,
}

/// An event produced by polling a link.
#[derive(Debug, PartialEq)]
pub(super) enum LinkEvent {
    /// The link is open; holds the local address.
    Opened(String),
    /// A reply or a Pub/Sub message was received.
    Reply(Value),
}

/// A non-blocking connection to a monitored server or another sentinel.
#[derive(Debug)]
pub(super) struct Link {
    socket: Socket,
    phase: Phase,
    /// The remote address.
    addr: SocketAddr,
    /// Creation time, in milliseconds since process start.
    began_ms: MonoTime,
    parser: ReplyParser,
    input: Vec<u8>,
    output: Vec<u8>,
}

impl Link {
    /// Starts connecting, with TLS if a connector is given.
    pub(super) fn open(
        ip: &str,
        port: u16,
        source: Option<&str>,
        connector: Option<&Connector>,
        registry: &Registry,
        token: Token,
        now_ms: MonoTime,
    ) -> io::Result<Self> {
        let ip: IpAddr = ip.parse().map_err(io::Error::other)?;
        let addr = SocketAddr::new(ip, port);
        let stream = ochre_os::net::Socket::begin_connect(addr, source)?;
        let mut socket = match connector {
            None => Socket::Tcp(stream.into()),
            Some(connector) => Socket::Tls(Box::new(TlsStream::connect(stream.into(), connector)?)),
        };
        socket.register(registry, token)?;

        let limits = ReplyLimits { bulk_bytes: REPLY_MAX, elements: ELEMENTS_MAX, depth: 8 };
        Ok(Self {
            socket,
            phase: Phase::Connecting,
            addr,
            began_ms: now_ms,
            parser: ReplyParser::new(limits),
            input: Vec::new(),
            output: Vec::new(),
        })
    }

    /// Queues a request for sending.
    pub(super) fn send(&mut self, request: &[u8]) -> io::Result<()> {
        self.output.extend_from_slice(request);
        if self.output.len() > UNSENT_MAX {
            return Err(io::Error::other("send buffer limit exceeded"));
        }
        self.flush()
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.phase != Phase::Open {
            return Ok(());
        }
        while !self.output.is_empty() {
            match self.socket.write(&self.output)? {
                Some(0) => return Err(io::ErrorKind::WriteZero.into()),
                Some(bytes) => drop(self.output.drain(..bytes)),
                None => return Ok(()),
            }
        }
        self.socket.finish_write().map(drop)
    }

    /// The remote address.
    pub(super) fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Whether the TLS handshake is in progress.
    pub(super) fn is_handshaking(&self) -> bool {
        self.phase == Phase::Handshaking
    }

    /// Whether the handshake has timed out.
    pub(super) fn is_overdue(&self, now_ms: MonoTime) -> bool {
        self.is_handshaking() && now_ms - self.began_ms > HANDSHAKE_MS
    }

    /// Advances the handshake. Returns true when it is complete.
    fn advance_handshake(&mut self) -> io::Result<bool> {
        while !self.socket.handshake()? {
            // Bytes left in the socket trigger no further event.
            if !self.socket.may_hold_more(0, 1) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Handles a readiness event. An error means that the connection is closed.
    pub(super) fn on_event(&mut self, link_events: &mut Vec<LinkEvent>) -> io::Result<()> {
        if self.phase == Phase::Connecting {
            let stream = self.socket.raw();
            if let Some(error) = stream.take_error()? {
                return Err(error);
            }
            match stream.peer_addr() {
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::NotConnected => return Ok(()),
                Err(error) => return Err(error),
            }
            stream.set_nodelay(true)?;
            self.phase = Phase::Handshaking;
        }

        if self.phase == Phase::Handshaking {
            if !self.advance_handshake()? {
                return Ok(());
            }
            self.phase = Phase::Open;
            let local = self.socket.raw().local_addr().ok();
            let local = local.map_or_else(String::new, |addr| addr.ip().to_canonical().to_string());
            link_events.push(LinkEvent::Opened(local));
        }

        self.flush()?;
        self.read(link_events)
    }

    fn read(&mut self, link_events: &mut Vec<LinkEvent>) -> io::Result<()> {
        let mut block = [0; READ_SIZE];
        let ended = loop {
            match self.socket.read(&mut block)? {
                None if self.socket.may_hold_more(0, 1) => {}
                None => break false,
                Some(0) => break true,
                Some(bytes) => self.input.extend_from_slice(&block[..bytes]),
            }
            if self.input.len() as u64 > 2 * REPLY_MAX {
                return Err(io::Error::other("a reply is too long"));
            }
        };
        loop {
            let (taken, value) = self.parser.next(&self.input).map_err(io::Error::other)?;
            self.input.drain(..taken);
            match value {
                Some(value) => link_events.push(LinkEvent::Reply(value)),
                None => break,
            }
        }
        if ended { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(()) }
    }
}
