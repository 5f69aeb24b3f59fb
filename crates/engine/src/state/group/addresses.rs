//! The IP addresses of the nodes of `group-peers`, so that no vote, heartbeat or client waits for DNS.
//!
//! Only the probes look names up. All other links use the address at which a probe has last reached the
//! right node. A node's own probe also tells where it is now, which a DNS cache may not know for long.
//!
//! Lock: a leaf.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use ochre_os::sync::Mutex;
use ochre_replication::group::Address;

/// The addresses of the nodes that this one probes.
#[derive(Debug, Default)]
pub struct AddressBook(Mutex<BTreeMap<Address, Whereabouts>>);

#[derive(Debug, Default)]
struct Whereabouts {
    /// The address at which the node has last answered.
    proven: Option<SocketAddr>,
    /// The address from which the node has last sent a probe.
    announced: Option<SocketAddr>,
}

impl AddressBook {
    /// Keeps an entry for each of these names, and for no other.
    pub fn keep(&self, names: &[Address]) {
        let mut book = self.0.lock();
        book.retain(|name, _| names.contains(name));
        for name in names {
            book.entry(name.clone()).or_default();
        }
    }

    /// The address at which the node with this name has last answered.
    pub fn proven(&self, host: &str, port: u16) -> Option<SocketAddr> {
        self.0.lock().get(&Address { host: host.to_owned(), port })?.proven
    }

    /// Records that a node has answered at an address.
    pub fn prove(&self, name: &Address, address: SocketAddr) {
        if let Some(entry) = self.0.lock().get_mut(name) {
            entry.proven = Some(address);
        }
    }

    /// Records the address from which a node has sent a probe.
    pub(crate) fn announce(&self, name: &Address, address: SocketAddr) {
        if let Some(entry) = self.0.lock().get_mut(name) {
            entry.announced = Some(address);
        }
    }

    /// The address from which a node has last sent a probe.
    pub fn announced(&self, name: &Address) -> Option<SocketAddr> {
        self.0.lock().get(name)?.announced
    }
}
