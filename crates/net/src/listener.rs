//! Listening sockets and `bind` address parsing.
//!
//! A `bind` argument is an address, `*` (every IPv4 address), `::*` (every IPv6 address) or a host
//! name. A `-` prefix marks it as optional. OS errors are returned unchanged.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;

use ochre_os::net;
use ochre_os::poll::{Registry, Token};

use crate::socket::Socket;

/// A listening socket.
#[derive(Debug)]
pub enum Listener {
    /// A TCP listener.
    Tcp(net::Socket),
    /// A Unix socket listener.
    Unix(net::Socket),
}

/// A parsed `bind` address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BindAddr {
    /// The IP address to listen on.
    pub ip: IpAddr,
    /// The address has a `-` prefix and is skipped if unavailable.
    pub optional: bool,
}

impl BindAddr {
    /// Parses a `bind` argument without resolving host names.
    pub fn parse(word: &str) -> Option<Self> {
        let (word, optional) = Self::split(word);
        let ip = match word {
            "*" => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
            "::*" => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
            _ => word.parse().ok()?,
        };
        Some(Self { ip, optional })
    }

    /// Parses a `bind` argument and resolves a host name, which may block. As in Redis and Valkey,
    /// names resolve to IPv4 only.
    pub fn resolve(word: &str) -> Option<Self> {
        Self::parse(word).or_else(|| {
            let (host, optional) = Self::split(word);
            let found = net::resolve(host, 0).ok()?.into_iter().find(SocketAddr::is_ipv4)?;
            Some(Self { ip: found.ip(), optional })
        })
    }

    /// Whether a `bind` argument is marked as optional. Does not resolve it.
    pub fn is_optional(word: &str) -> bool {
        Self::split(word).1
    }

    fn split(word: &str) -> (&str, bool) {
        match word.strip_prefix('-') {
            Some(rest) => (rest, true),
            None => (word, false),
        }
    }
}

impl Listener {
    /// Listens on an address.
    pub fn tcp(ip: IpAddr, port: u16, backlog: u32) -> io::Result<Self> {
        net::Socket::listen(SocketAddr::new(ip, port), backlog).map(Self::Tcp)
    }

    /// Listens on a Unix socket, with permissions `mode` unless it is 0. Replaces an existing file.
    pub fn unix(path: &Path, mode: u32, backlog: u32) -> io::Result<Self> {
        net::Socket::listen_unix(path, mode, backlog).map(Self::Unix)
    }

    /// Registers the listener with the event loop's poller.
    pub fn register(&mut self, registry: &Registry, token: Token) -> io::Result<()> {
        let (Self::Tcp(socket) | Self::Unix(socket)) = self;
        registry.register(socket, token)
    }

    /// Accepts one connection; `None` if none is pending.
    pub fn accept(&self) -> io::Result<Option<Socket>> {
        let result = match self {
            Self::Tcp(listener) => listener.accept().map(|stream| Socket::Tcp(stream.into())),
            Self::Unix(listener) => listener.accept().map(|stream| Socket::Unix(stream.into())),
        };
        match result {
            Ok(socket) => Ok(Some(socket)),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
            Err(error) => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bind_arguments_are_parsed() {
        let parse = |word| BindAddr::parse(word).map(|b| (b.ip.to_string(), b.optional));
        assert_eq!(parse("127.0.0.1"), Some(("127.0.0.1".into(), false)));
        assert_eq!(parse("-::1"), Some(("::1".into(), true)));
        assert_eq!(parse("*"), Some(("0.0.0.0".into(), false)));
        assert_eq!(parse("-::*"), Some(("::".into(), true)));
        assert_eq!(parse("no.such.host"), None);
        assert_eq!(parse("localhost"), None);
    }

    #[test]
    fn host_names_in_bind_are_resolved() {
        let found = BindAddr::resolve("-localhost").unwrap();
        assert!(found.ip.is_loopback() && found.ip.is_ipv4() && found.optional);
        assert_eq!(BindAddr::resolve("::1").unwrap().ip, IpAddr::V6(Ipv6Addr::LOCALHOST));
        assert!(BindAddr::is_optional("-x") && !BindAddr::is_optional("x"));
    }

    #[test]
    fn ipv4_and_ipv6_listeners_share_a_port() {
        let v4 = Listener::tcp(IpAddr::V4(Ipv4Addr::LOCALHOST), 0, 5).unwrap();
        let Listener::Tcp(listener) = &v4 else { panic!("tcp") };
        let port = listener.local_addr().unwrap().port();
        assert!(v4.accept().unwrap().is_none());
        match Listener::tcp(IpAddr::V6(Ipv6Addr::LOCALHOST), port, 5) {
            Ok(v6) => assert!(v6.accept().unwrap().is_none()),
            Err(error) => assert!(error.raw_os_error().is_some(), "no IPv6 here: {error}"),
        }
    }
}
