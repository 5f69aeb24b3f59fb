//! A client's connection: TCP, TLS over TCP, or unix; non-blocking.
//!
//! The rest of the server sees only plaintext. TLS adds three concerns: a handshake before the
//! first byte ([`Socket::handshake`]), buffered input that triggers no event
//! ([`Socket::may_hold_more`]), and unsent records ([`Socket::finish_write`]). For the other two
//! kinds these are no-ops.
//!
//! Plain sockets use raw system calls. The libc wrappers are cancellation points, which cost two
//! atomic instructions each in a multi-threaded process.

use std::io::{self, IoSlice};
use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::sync::{Arc, Weak};
use std::time::Duration;

use mio::net::{TcpStream, UnixStream};
use mio::unix::SourceFd;
use mio::{Interest, Registry, Token};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::{Errno, writev};
use rustix::net::{RecvFlags, SendFlags, recv, send};
use socket2::{SockRef, TcpKeepalive};

use crate::tls::TlsStream;

/// A non-blocking TCP, TLS or Unix socket connection.
#[derive(Debug)]
pub enum Socket {
    /// A TCP connection.
    Tcp(Arc<TcpStream>),
    /// A Unix socket connection.
    Unix(Arc<UnixStream>),
    /// A TCP connection with TLS.
    Tls(Box<TlsStream>),
}

/// See [`Socket::hang_up_probe`]. It does not keep the socket open.
#[derive(Debug)]
pub struct HangUpProbe(Weak<dyn AsFd + Send + Sync>);

impl HangUpProbe {
    /// Whether either side has closed the connection. Costs one system call.
    pub fn has_hung_up(&self) -> bool {
        let Some(stream) = self.0.upgrade() else { return true };
        let mut fds = [PollFd::from_borrowed_fd(stream.as_fd(), PollFlags::RDHUP)];
        poll(&mut fds, Some(&Timespec::default())).is_ok_and(|ready| ready > 0)
    }
}

impl Socket {
    /// The underlying TCP stream; `None` for a Unix socket.
    fn tcp(&self) -> Option<&TcpStream> {
        match self {
            Self::Tcp(stream) => Some(stream),
            Self::Tls(stream) => Some(stream.tcp()),
            Self::Unix(_) => None,
        }
    }

    /// Sets the options of a client's socket; `keepalive_s` 0 leaves keep-alive off.
    pub fn prepare(&self, keepalive_s: u64) -> io::Result<()> {
        let Some(stream) = self.tcp() else { return Ok(()) };
        stream.set_nodelay(true)?;
        if keepalive_s > 0 {
            // Probes at a third of the interval, three of them, as Redis and Valkey do.
            let interval = Duration::from_secs((keepalive_s / 3).max(1));
            let keepalive = TcpKeepalive::new()
                .with_time(Duration::from_secs(keepalive_s))
                .with_interval(interval)
                .with_retries(3);
            SockRef::from(stream).set_tcp_keepalive(&keepalive)?;
        }
        Ok(())
    }

    /// The remote and local addresses, as CLIENT LIST shows them.
    pub fn addresses(&self, unix_path: &str) -> (String, String) {
        let Some(stream) = self.tcp() else {
            return (format!("{unix_path}:0"), format!("{unix_path}:0"));
        };
        let show = |addr: io::Result<std::net::SocketAddr>| {
            addr.map_or_else(|_| "?:0".to_owned(), |addr| addr.to_string())
        };
        (show(stream.peer_addr()), show(stream.local_addr()))
    }

    /// Whether the peer is on this host.
    pub fn is_local(&self) -> bool {
        let Some(stream) = self.tcp() else { return true };
        stream.peer_addr().is_ok_and(|addr| match addr.ip() {
            std::net::IpAddr::V4(ip) => ip.is_loopback(),
            std::net::IpAddr::V6(ip) => {
                ip.is_loopback() || ip.to_ipv4_mapped().is_some_and(|ip| ip.is_loopback())
            }
        })
    }

    /// Whether the connection uses TLS.
    pub fn is_tls(&self) -> bool {
        matches!(self, Self::Tls(_))
    }

    /// The file descriptor, for display in CLIENT LIST.
    pub fn fd(&self) -> RawFd {
        match self {
            Self::Tcp(stream) => stream.as_raw_fd(),
            Self::Unix(stream) => stream.as_raw_fd(),
            Self::Tls(stream) => stream.tcp().as_raw_fd(),
        }
    }

    /// A handle through which any thread can see that the peer has closed the connection.
    pub fn hang_up_probe(&self) -> HangUpProbe {
        let weak = |stream: Arc<dyn AsFd + Send + Sync>| HangUpProbe(Arc::downgrade(&stream));
        match self {
            Self::Tcp(stream) => weak(stream.clone()),
            Self::Unix(stream) => weak(stream.clone()),
            Self::Tls(stream) => weak(stream.tcp().clone()),
        }
    }

    /// Registers the socket for read and write events. Being edge-triggered, write events follow
    /// only a short write.
    pub fn register(&mut self, registry: &Registry, token: Token) -> io::Result<()> {
        let interest = Interest::READABLE | Interest::WRITABLE;
        registry.register(&mut SourceFd(&self.fd()), token, interest)
    }

    /// Advances the TLS handshake, if any. Returns true when it is complete.
    pub fn handshake(&mut self) -> io::Result<bool> {
        match self {
            Self::Tcp(_) | Self::Unix(_) => Ok(true),
            Self::Tls(stream) => stream.handshake(),
        }
    }

    /// The DER-encoded certificate that the client presented, if any.
    pub fn certificate(&self) -> Option<&[u8]> {
        match self {
            Self::Tcp(_) | Self::Unix(_) => None,
            Self::Tls(stream) => stream.certificate(),
        }
    }

    /// Reads once and returns the byte count; `None` if the read would block.
    pub fn read(&mut self, into: &mut [u8]) -> io::Result<Option<usize>> {
        loop {
            let result = match self {
                Self::Tcp(stream) => recv(stream, &mut *into, RecvFlags::empty()),
                Self::Unix(stream) => recv(stream, &mut *into, RecvFlags::empty()),
                Self::Tls(stream) => return stream.read(into),
            };
            match result {
                Ok((bytes, _)) => return Ok(Some(bytes)),
                Err(Errno::AGAIN) => return Ok(None),
                Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Whether more input may be available without a new event, after reading `bytes` of `asked`.
    pub fn may_hold_more(&self, bytes: usize, asked: usize) -> bool {
        match self {
            Self::Tcp(_) | Self::Unix(_) => bytes >= asked,
            Self::Tls(stream) => stream.may_hold_more(),
        }
    }

    /// Writes once and returns the byte count; `None` if the write would block.
    pub fn write(&mut self, bytes: &[u8]) -> io::Result<Option<usize>> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    /// Writes several buffers at once and returns the byte count; `None` if the write would block.
    pub fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<Option<usize>> {
        loop {
            let result = match (&mut *self, parts) {
                (Self::Tcp(stream), [one]) => send(stream, one, SendFlags::NOSIGNAL),
                (Self::Unix(stream), [one]) => send(stream, one, SendFlags::NOSIGNAL),
                (Self::Tcp(stream), _) => writev(stream, parts),
                (Self::Unix(stream), _) => writev(stream, parts),
                (Self::Tls(stream), _) => return stream.write_vectored(parts),
            };
            match result {
                Ok(bytes) => return Ok(Some(bytes)),
                Err(Errno::AGAIN) => return Ok(None),
                Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Flushes buffered TLS records. Returns false if the socket is full.
    pub fn finish_write(&mut self) -> io::Result<bool> {
        match self {
            Self::Tcp(_) | Self::Unix(_) => Ok(true),
            Self::Tls(stream) => stream.finish_write(),
        }
    }

    /// Whether buffered TLS records await a write event.
    pub fn has_unsent(&self) -> bool {
        match self {
            Self::Tcp(_) | Self::Unix(_) => false,
            Self::Tls(stream) => stream.has_unsent(),
        }
    }

    /// Sends TLS close_notify if that does not block.
    pub fn close_notify(&mut self) {
        if let Self::Tls(stream) = self {
            stream.close();
        }
    }

    /// Approximate user-space memory of the connection, in bytes.
    pub fn held(&self) -> usize {
        match self {
            Self::Tcp(_) | Self::Unix(_) => 0,
            Self::Tls(stream) => stream.held(),
        }
    }
}
