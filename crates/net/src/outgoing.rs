//! Connections that this server opens, from the address that `bind-source-addr` names.
//!
//! Failure: as in Redis, an unavailable source address is ignored and the kernel chooses one.
//! Connect errors are returned unchanged.

use std::io;
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::time::Duration;

use socket2::{Domain, Protocol, Socket, Type};

/// Connects to `address` with the timeout `patience`. `source` is an optional local address or host
/// name to bind to.
pub fn connect(
    address: &SocketAddr,
    source: Option<&str>,
    patience: Duration,
) -> io::Result<TcpStream> {
    match source.and_then(|source| bound(address, source)) {
        Some(socket) => {
            socket.connect_timeout(&(*address).into(), patience)?;
            Ok(socket.into())
        }
        None => TcpStream::connect_timeout(address, patience),
    }
}

/// Like [`connect`], but does not block: the socket becomes writable when the attempt has ended.
pub fn begin(address: SocketAddr, source: Option<&str>) -> io::Result<mio::net::TcpStream> {
    let Some(socket) = source.and_then(|source| bound(&address, source)) else {
        return mio::net::TcpStream::connect(address);
    };
    socket.set_nonblocking(true)?;
    match socket.connect(&address.into()) {
        Err(error)
            if error.raw_os_error() != Some(rustix::io::Errno::INPROGRESS.raw_os_error()) =>
        {
            Err(error)
        }
        _ => Ok(mio::net::TcpStream::from_std(socket.into())),
    }
}

/// Creates a socket bound to the first usable address of `source` in the right family.
fn bound(address: &SocketAddr, source: &str) -> Option<Socket> {
    let candidates = (source, 0).to_socket_addrs().ok()?;
    candidates.filter(|candidate| candidate.is_ipv4() == address.is_ipv4()).find_map(|candidate| {
        let socket =
            Socket::new(Domain::for_address(candidate), Type::STREAM, Some(Protocol::TCP)).ok()?;
        socket.bind(&candidate.into()).ok()?;
        Some(socket)
    })
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr, TcpListener};

    use super::*;

    #[test]
    fn the_source_is_as_asked_for_if_it_can_be_had() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let patience = Duration::from_secs(5);
        let source = |source| {
            let stream = connect(&address, source, patience).unwrap();
            stream.local_addr().unwrap().ip()
        };
        assert_eq!(source(None), IpAddr::V4(Ipv4Addr::LOCALHOST));
        assert_eq!(source(Some("127.0.0.2")), IpAddr::V4(Ipv4Addr::new(127, 0, 0, 2)));
        // A source address that is not local or has the wrong family is ignored.
        assert_eq!(source(Some("192.0.2.1")), IpAddr::V4(Ipv4Addr::LOCALHOST));
        assert_eq!(source(Some("::1")), IpAddr::V4(Ipv4Addr::LOCALHOST));
    }
}
