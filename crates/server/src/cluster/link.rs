//! A cluster bus connection, using TLS if `tls-cluster` is enabled.
//!
//! A connection counts as open after the TLS handshake. Messages wait in a queue of shared buffers, since the same message
//! often goes to many nodes.

use std::collections::VecDeque;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use ochre_base::clock::MonoTime;
use ochre_net::socket::Socket;
use ochre_net::tls::{Connector, TlsStream};
use ochre_os::poll::{Registry, Token};

/// Progress of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// This node connects, and then shakes hands.
    Connecting,
    /// The other node has connected.
    Handshaking,
    Open,
}

/// The local and remote addresses of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Ends {
    pub(super) local: IpAddr,
    pub(super) peer: IpAddr,
}

/// A non-blocking cluster bus connection with its send queue.
#[derive(Debug)]
pub(super) struct Link {
    socket: Socket,
    phase: Phase,
    /// Creation time, in milliseconds since process start.
    pub(super) began_ms: MonoTime,
    queue: VecDeque<Arc<[u8]>>,
    /// Bytes of the first queued message that have been sent.
    sent: usize,
    /// Total unsent bytes in the queue.
    pub(super) queued_bytes: u64,
    /// The value of `queued_bytes` last reported to the state machine.
    pub(super) reported_bytes: u64,
}

impl Link {
    fn new(socket: Socket, phase: Phase, now_ms: MonoTime) -> Self {
        Self {
            socket,
            phase,
            began_ms: now_ms,
            queue: VecDeque::new(),
            sent: 0,
            queued_bytes: 0,
            reported_bytes: 0,
        }
    }

    /// Starts a non-blocking connection to another node.
    pub(super) fn connect(
        ip: &str,
        port: u16,
        source: Option<&str>,
        connector: Option<&Connector>,
        now_ms: MonoTime,
    ) -> io::Result<Self> {
        let ip: IpAddr = ip.parse().map_err(io::Error::other)?;
        let stream = ochre_os::net::Socket::begin_connect(SocketAddr::new(ip, port), source)?;
        let socket = match connector {
            None => Socket::Tcp(stream.into()),
            Some(connector) => Socket::Tls(Box::new(TlsStream::connect(stream.into(), connector)?)),
        };
        Ok(Self::new(socket, Phase::Connecting, now_ms))
    }

    /// Creates a link from an accepted socket.
    pub(super) fn accepted(socket: Socket, now_ms: MonoTime) -> Self {
        Self::new(socket, Phase::Handshaking, now_ms)
    }

    pub(super) fn register(&mut self, registry: &Registry, token: Token) -> io::Result<()> {
        self.socket.register(registry, token)
    }

    pub(super) fn is_open(&self) -> bool {
        self.phase == Phase::Open
    }

    /// Advances the connect and the handshake. Returns the addresses once, when the connection
    /// becomes open.
    pub(super) fn advance(&mut self) -> io::Result<Option<Ends>> {
        let is_new = match self.phase {
            Phase::Connecting => self.socket.finish_connect()?,
            Phase::Handshaking => self.socket.finish_handshake()?,
            Phase::Open => false,
        };
        if !is_new {
            return Ok(None);
        }

        self.phase = Phase::Open;
        let stream = self.socket.raw();
        stream.set_nodelay(true)?;
        let ip = |addr: SocketAddr| addr.ip().to_canonical();
        Ok(Some(Ends { local: ip(stream.local_addr()?), peer: ip(stream.peer_addr()?) }))
    }

    /// Reads once. Returns `None` if the read would block, and an error if the connection is
    /// closed.
    pub(super) fn read(&mut self, into: &mut [u8]) -> io::Result<Option<usize>> {
        loop {
            match self.socket.read(into)? {
                Some(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                None if self.socket.may_hold_more(0, 1) => {}
                result => return Ok(result),
            }
        }
    }

    pub(super) fn enqueue(&mut self, bytes: Arc<[u8]>) {
        self.queued_bytes += bytes.len() as u64;
        self.queue.push_back(bytes);
    }

    /// Sends as much of the queue as the socket takes.
    pub(super) fn flush(&mut self) -> io::Result<()> {
        if self.phase != Phase::Open {
            return Ok(());
        }
        while let Some(bytes) = self.queue.front() {
            match self.socket.write(&bytes[self.sent..])? {
                Some(0) => return Err(io::ErrorKind::WriteZero.into()),
                Some(count) => {
                    self.sent += count;
                    self.queued_bytes -= count as u64;
                }
                None => return Ok(()),
            }
            if self.sent == bytes.len() {
                self.queue.pop_front();
                self.sent = 0;
            }
        }
        // Bytes still buffered by TLS are sent on the next socket event.
        self.socket.finish_write().map(drop)
    }
}
