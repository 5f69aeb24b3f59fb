//! Stream sockets and host names.
//!
//! Reads and writes use raw system calls. The wrappers of libc are cancellation points, which cost
//! two atomic instructions each in a process with threads.
//!
//! A simulation has TCP sockets only.

use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::net::{IpAddr, Shutdown, SocketAddr, TcpStream, ToSocketAddrs};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, RawFd};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use rustix::buffer::spare_capacity;
use rustix::io::{Errno, writev};
use rustix::net::{RecvFlags, recv, send};
use socket2::{Domain, Protocol, SockAddr, TcpKeepalive, Type};

use crate::platform;
use crate::simulation::{Endpoint, Resource, Simulation};

/// The addresses of a host, which is a name or an IP address. May block for seconds.
pub fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Some(simulation) = Simulation::current() {
        let host = if host == "localhost" { "127.0.0.1" } else { host };
        let ip = host.parse::<IpAddr>().ok().or_else(|| simulation.resolve(host));
        let ip = ip.ok_or_else(|| io::Error::other("failed to lookup address information"))?;
        return Ok(vec![(ip, port).into()]);
    }
    Ok((host, port).to_socket_addrs()?.collect())
}

/// A TCP or Unix socket: a connection or a listener.
#[derive(Debug)]
pub struct Socket(pub(crate) Resource<socket2::Socket>);

fn tcp_socket(address: SocketAddr) -> io::Result<socket2::Socket> {
    socket2::Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))
}

/// A socket for a connection to `address`, bound to the first usable address of the host `source`.
/// As in Redis, the kernel chooses one if there is none.
fn outgoing(address: SocketAddr, source: Option<&str>) -> io::Result<socket2::Socket> {
    let socket = tcp_socket(address)?;
    let candidates = source.and_then(|source| resolve(source, 0).ok()).unwrap_or_default();
    for candidate in candidates {
        if candidate.is_ipv4() == address.is_ipv4() && socket.bind(&candidate.into()).is_ok() {
            break;
        }
    }
    Ok(socket)
}

fn internet_address(address: &SockAddr) -> io::Result<SocketAddr> {
    Ok(address.as_socket().ok_or(ErrorKind::Unsupported)?)
}

impl Socket {
    /// Listens without blocking. An IPv6 address takes only IPv6, so IPv4 can have the same port.
    pub fn listen(address: SocketAddr, backlog: u32) -> io::Result<Self> {
        if let Some(simulation) = Simulation::current() {
            let id = simulation.kernel().listen(address)?;
            return Ok(Self(Resource::Simulated(simulation, id)));
        }
        let socket = tcp_socket(address)?;
        if address.is_ipv6() {
            socket.set_only_v6(true)?;
        }
        socket.set_reuse_address(true)?;
        socket.bind(&address.into())?;
        Self::listening(socket, backlog)
    }

    /// Listens on a Unix socket without blocking. It gets the permissions `mode`, unless that is 0.
    /// As in Redis, an existing file is replaced: it is usually a stale socket.
    pub fn listen_unix(path: &Path, mode: u32, backlog: u32) -> io::Result<Self> {
        // If the removal fails, `bind` reports the more useful error.
        drop(std::fs::remove_file(path));
        let socket = socket2::Socket::new(Domain::UNIX, Type::STREAM, None)?;
        socket.bind(&SockAddr::unix(path)?)?;
        // No client can connect yet, so none sees the default permissions.
        if mode != 0 {
            std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode))?;
        }
        Self::listening(socket, backlog)
    }

    fn listening(socket: socket2::Socket, backlog: u32) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        socket.listen(i32::try_from(backlog).unwrap_or(i32::MAX))?;
        Ok(Self(Resource::System(socket)))
    }

    /// Accepts a pending connection as a non-blocking socket. Fails with `WouldBlock` if there is
    /// none.
    pub fn accept(&self) -> io::Result<Self> {
        Ok(Self(match &self.0 {
            Resource::System(socket) => Resource::System(platform::accept(socket)?),
            Resource::Simulated(simulation, id) => {
                Resource::Simulated(*simulation, simulation.kernel().network.accept(*id)?)
            }
        }))
    }

    /// Opens a blocking connection, from the local host `source` if that is given and usable.
    pub fn connect(
        address: SocketAddr,
        source: Option<&str>,
        timeout: Duration,
    ) -> io::Result<Self> {
        if let Some(simulation) = Simulation::current() {
            let id = simulation.kernel().connect(address);
            let socket = Self(Resource::Simulated(simulation, id));
            simulation.await_connection(id, timeout)?;
            socket.set_nonblocking(false)?;
            return Ok(socket);
        }
        let socket = outgoing(address, source)?;
        socket.connect_timeout(&address.into(), timeout)?;
        Ok(Self(Resource::System(socket)))
    }

    /// Starts a non-blocking connect. The socket becomes writable when the attempt has ended.
    pub fn begin_connect(address: SocketAddr, source: Option<&str>) -> io::Result<Self> {
        if let Some(simulation) = Simulation::current() {
            let id = simulation.kernel().connect(address);
            return Ok(Self(Resource::Simulated(simulation, id)));
        }
        let socket = outgoing(address, source)?;
        socket.set_nonblocking(true)?;
        match socket.connect(&address.into()) {
            Err(error) if Errno::from_io_error(&error) != Some(Errno::INPROGRESS) => Err(error),
            _ => Ok(Self(Resource::System(socket))),
        }
    }

    /// Runs the real or the simulated call, depending on the socket. Neither may block.
    fn call<R>(
        &self,
        system: impl FnOnce(&socket2::Socket) -> io::Result<R>,
        simulated: impl FnOnce(&mut Endpoint) -> R,
    ) -> io::Result<R> {
        match &self.0 {
            Resource::System(socket) => system(socket),
            Resource::Simulated(simulation, id) => {
                Ok(simulated(&mut simulation.kernel().network.endpoints[*id]))
            }
        }
    }

    /// The address of this end.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.call(|socket| internet_address(&socket.local_addr()?), |end| end.local)
    }

    /// The address of the other end. Fails with `NotConnected` until there is one.
    pub fn peer_addr(&self) -> io::Result<SocketAddr> {
        self.call(|socket| Ok(internet_address(&socket.peer_addr()?)), |end| end.peer_address())?
    }

    /// The error that has ended an attempt to connect, if any.
    pub fn take_error(&self) -> io::Result<Option<io::Error>> {
        self.call(socket2::Socket::take_error, |end| end.error.map(io::Error::from))
    }

    /// Whether the peer has closed the connection. It asks the kernel.
    pub fn has_hung_up(&self) -> bool {
        self.call(platform::has_hung_up, |end| end.is_read_closed()).unwrap_or(false)
    }

    /// Makes reads and writes fail with `WouldBlock` instead of waiting.
    pub fn set_nonblocking(&self, on: bool) -> io::Result<()> {
        self.call(|socket| socket.set_nonblocking(on), |end| end.blocks = !on)
    }

    /// Limits the wait of a read, which then fails with `WouldBlock`.
    pub fn set_read_timeout(&self, timeout: Option<Duration>) -> io::Result<()> {
        self.call(|socket| socket.set_read_timeout(timeout), |end| end.read_timeout = timeout)
    }

    /// Limits the wait of a write, which then fails with `WouldBlock`.
    pub fn set_write_timeout(&self, timeout: Option<Duration>) -> io::Result<()> {
        self.call(|socket| socket.set_write_timeout(timeout), |end| end.write_timeout = timeout)
    }

    /// Sends small writes at once (TCP_NODELAY).
    pub fn set_nodelay(&self, on: bool) -> io::Result<()> {
        self.call(|socket| socket.set_tcp_nodelay(on), |_| ())
    }

    /// Makes the close reset the connection. The peer learns that at once, while an orderly end would
    /// wait behind the unsent bytes. A simulated end never waits.
    pub fn reset_on_close(&self) -> io::Result<()> {
        self.call(|socket| socket.set_linger(Some(Duration::ZERO)), |_| ())
    }

    /// Enables TCP keepalive. After `idle` without traffic, three probes are sent over another
    /// `idle`, as in Redis.
    pub fn set_keepalive(&self, idle: Duration) -> io::Result<()> {
        let interval = Duration::from_secs((idle.as_secs() / 3).max(1));
        let keepalive = TcpKeepalive::new().with_time(idle).with_interval(interval).with_retries(3);
        self.call(|socket| socket.set_tcp_keepalive(&keepalive), |_| ())
    }

    /// Another handle to the same socket.
    pub fn try_clone(&self) -> io::Result<Self> {
        Ok(Self(match &self.0 {
            Resource::System(socket) => Resource::System(socket.try_clone()?),
            Resource::Simulated(simulation, id) => {
                simulation.kernel().network.endpoints[*id].handles += 1;
                Resource::Simulated(*simulation, *id)
            }
        }))
    }

    /// Ends one or both directions, also for a thread that waits on another handle.
    pub fn shutdown(&self, how: Shutdown) -> io::Result<()> {
        match &self.0 {
            Resource::System(socket) => socket.shutdown(how)?,
            Resource::Simulated(simulation, id) => simulation.kernel().shutdown(*id, how),
        }
        Ok(())
    }

    /// The number of the file descriptor, for display.
    pub fn number(&self) -> RawFd {
        match &self.0 {
            Resource::System(socket) => socket.as_raw_fd(),
            Resource::Simulated(_, id) => *id as RawFd,
        }
    }

    /// Reads once. Returns 0 at the end of the stream.
    #[inline]
    pub fn receive(&self, into: &mut [u8]) -> io::Result<usize> {
        match &self.0 {
            Resource::System(socket) => Ok(recv(socket, into, RecvFlags::empty())?.0),
            Resource::Simulated(simulation, id) => simulation.receive(*id, into),
        }
    }

    /// Like [`Socket::receive`], but appends to `bytes`, whose spare capacity need not be zeroed first.
    pub fn receive_appending(&self, bytes: &mut Vec<u8>) -> io::Result<usize> {
        debug_assert!(bytes.len() < bytes.capacity(), "0 would look like the end of the stream");
        match &self.0 {
            Resource::System(socket) => {
                Ok(recv(socket, spare_capacity(bytes), RecvFlags::empty())?.0)
            }
            Resource::Simulated(simulation, id) => {
                // A second buffer would count as the memory of the simulated process.
                let len = bytes.len();
                bytes.resize(bytes.capacity(), 0);
                let read = simulation.receive(*id, &mut bytes[len..]);
                bytes.truncate(len + read.as_ref().map_or(0, |read| *read));
                read
            }
        }
    }

    /// Writes once, and returns the number of bytes that were taken.
    #[inline]
    pub fn send(&self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        match (&self.0, parts) {
            (Resource::System(socket), [one]) => Ok(send(socket, one, platform::SEND_FLAGS)?),
            (Resource::System(socket), _) => Ok(writev(socket, parts)?),
            (Resource::Simulated(simulation, id), _) => simulation.send(*id, parts),
        }
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        if let Resource::Simulated(simulation, id) = self.0 {
            simulation.kernel().release(id);
        }
    }
}

impl From<TcpStream> for Socket {
    fn from(stream: TcpStream) -> Self {
        Self(Resource::System(stream.into()))
    }
}

impl From<UnixStream> for Socket {
    fn from(stream: UnixStream) -> Self {
        Self(Resource::System(stream.into()))
    }
}

/// For the tools, which poll a socket beside a terminal. They never run in a simulation.
impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match &self.0 {
            Resource::System(socket) => socket.as_fd(),
            Resource::Simulated(..) => panic!("a simulated socket has no file descriptor"),
        }
    }
}

impl Read for &Socket {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.receive(into)
    }
}

impl Write for &Socket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.send(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        self.send(parts)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_comes_from_the_given_source_if_that_is_usable() {
        let listener = Socket::listen(([127, 0, 0, 1], 0).into(), 8).unwrap();
        let address = listener.local_addr().unwrap();
        let source = |source| {
            let socket = Socket::connect(address, source, Duration::from_secs(5)).unwrap();
            socket.local_addr().unwrap().ip().to_string()
        };
        assert_eq!(source(None), "127.0.0.1");
        // Other systems have only one loopback address.
        #[cfg(target_os = "linux")]
        assert_eq!(source(Some("127.0.0.2")), "127.0.0.2");
        assert_eq!(source(Some("192.0.2.1")), "127.0.0.1", "not local");
        assert_eq!(source(Some("::1")), "127.0.0.1", "of another family");
    }
}
