//! Instance addresses: the configured host and its resolved IP address.
//!
//! An instance with a name is known by that name, because its IP address may pass to another one.
//! [`Host`] resolves a name when it is discovered. An unresolved name has an empty IP address.

use std::net::IpAddr;

/// The OS services that a sentinel needs.
pub trait Host: Send {
    /// Resolves a host name, or returns `None` on failure. May block.
    fn resolve(&mut self, host: &str) -> Option<IpAddr>;

    /// Whether `path` is an executable file.
    fn is_executable(&mut self, path: &str) -> bool;
}

/// A stub host that resolves no names and treats every script as executable.
#[derive(Debug, Default, Clone, Copy)]
pub struct NoNames;

impl Host for NoNames {
    fn resolve(&mut self, _host: &str) -> Option<IpAddr> {
        None
    }

    fn is_executable(&mut self, _path: &str) -> bool {
        true
    }
}

/// An instance's address: the host as written, its resolved IP, and the port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Addr {
    /// The host name or IP address as configured or announced.
    pub host: String,
    /// The IP address; empty when it is not known.
    pub ip: String,
    /// The TCP port; 0 when it is known to be wrong.
    pub port: u16,
}

impl Addr {
    /// Creates an address from an IP literal, or from a host name if `names` provides a resolver.
    pub fn new(host: &str, port: u16, names: Option<&mut (dyn Host + '_)>) -> Option<Self> {
        let ip = match host.parse::<IpAddr>() {
            Ok(_) => host.to_owned(),
            Err(_) => names?.resolve(host)?.to_string(),
        };
        Some(Self { host: host.to_owned(), ip, port })
    }

    /// Whether the host is a name.
    pub fn has_name(&self) -> bool {
        self.host != self.ip
    }

    /// Whether both addresses have the same port and host. The IP counts only if one has no name.
    pub fn is_same(&self, other: &Self) -> bool {
        let have_names = self.has_name() && other.has_name();
        self.port == other.port
            && if have_names { self.host == other.host } else { self.ip == other.ip }
    }

    /// The host name if names are announced, otherwise the IP.
    pub fn shown(&self, by_name: bool) -> &str {
        if by_name || self.ip.is_empty() { &self.host } else { &self.ip }
    }

    /// The map key of a replica at this address.
    pub fn key(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct One;

    impl Host for One {
        fn resolve(&mut self, host: &str) -> Option<IpAddr> {
            (host == "a.example").then(|| [10, 0, 0, 1].into())
        }

        fn is_executable(&mut self, _path: &str) -> bool {
            false
        }
    }

    #[test]
    fn a_host_name_matches_its_resolved_address() {
        let by_name = Addr::new("a.example", 1, Some(&mut One)).unwrap();
        let by_ip = Addr::new("10.0.0.1", 1, None).unwrap();
        assert!(by_name.is_same(&by_ip));
        assert_eq!((by_name.shown(true), by_name.shown(false)), ("a.example", "10.0.0.1"));
        assert!(Addr::new("a.example", 1, None).is_none());
        assert!(Addr::new("b.example", 1, Some(&mut One)).is_none());
    }
}
