//! Ports for the servers of tests.
//!
//! A test may kill a server while its replicas, sentinels and clients go on connecting to it. If
//! another test's server got that port, they would send it their commands. So ports come from a
//! counter, not from the kernel. They are below the ephemeral range, where no outgoing connection
//! takes the port of a server that is down.

use std::net::TcpStream;
use std::sync::atomic::{AtomicU32, Ordering};

/// The lowest port.
const FIRST: u32 = 11_000;

/// The number of ports, and the distance from a cluster node's port to that of its bus.
const COUNT: u32 = 10_000;

/// A loopback port that nothing listens on, nor on the cluster bus port above it.
///
/// This process gets the same port again only after 10,000 others. Panics if all are in use.
pub fn free_port() -> u16 {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    if ochre_os::simulation::is_on() {
        return (FIRST + NEXT.fetch_add(1, Ordering::Relaxed)) as u16;
    }
    // A listener as a probe could live on in a child that another thread has just forked.
    let is_free = |port: u32| TcpStream::connect(("127.0.0.1", port as u16)).is_err();
    // Test programs that run at the same time start at different places.
    let start = std::process::id().wrapping_mul(3851) % COUNT;
    let mut ports =
        (0..COUNT).map(|_| FIRST + (start + NEXT.fetch_add(1, Ordering::Relaxed)) % COUNT);
    match ports.find(|port| is_free(*port) && is_free(port + COUNT)) {
        Some(port) => port as u16,
        None => panic!("all ports from {FIRST} on are in use"),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn no_port_is_assigned_twice() {
        let ports = std::collections::BTreeSet::from_iter((0..1000).map(|_| super::free_port()));
        assert_eq!(ports.len(), 1000);
    }
}
