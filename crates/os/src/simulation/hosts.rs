//! The addresses and names of simulated hosts.
//!
//! A host is known by its first address. It can move to another one, as a pod does at each start.
//! Packets to an address without a host get no answer.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::Simulation;

type Zone = BTreeMap<String, IpAddr>;

/// The answers that a host gets from DNS.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dns {
    /// Each name has its present address.
    Current,
    /// Each name keeps the address that it has now.
    Stale,
    /// Each lookup fails at once.
    Down,
}

#[derive(Default)]
pub(super) struct Hosts {
    /// The present address of each host that has moved.
    moved: BTreeMap<IpAddr, IpAddr>,
    names: Zone,
    /// The answers for each host whose DNS is not current.
    cached: BTreeMap<IpAddr, Zone>,
}

impl Hosts {
    pub(super) fn address_of(&self, host: IpAddr) -> IpAddr {
        self.moved.get(&host).copied().unwrap_or(host)
    }

    pub(super) fn host_at(&self, address: IpAddr) -> Option<IpAddr> {
        let mut hosts = self.moved.keys().copied().chain([address]);
        hosts.find(|host| self.address_of(*host) == address)
    }
}

impl Simulation {
    /// The present address of a host.
    pub fn address_of(self, host: IpAddr) -> IpAddr {
        self.kernel().network.hosts.address_of(host)
    }

    /// The host that has an address now.
    pub fn host_at(self, address: IpAddr) -> Option<IpAddr> {
        self.kernel().network.hosts.host_at(address)
    }

    /// Moves a host without a process to a free address. Its packets on the way are lost, even a FIN.
    pub fn move_host(self, host: IpAddr, address: IpAddr) {
        let network = &mut self.kernel().network;
        network.drop_packets_of(host);
        network.hosts.moved.insert(host, address);
    }

    /// Points a name at the present address of a host.
    pub fn publish_name(self, name: &str, host: IpAddr) {
        let hosts = &mut self.kernel().network.hosts;
        hosts.names.insert(name.to_owned(), hosts.address_of(host));
    }

    /// Changes the answers that a host gets from DNS.
    pub fn set_dns(self, host: IpAddr, dns: Dns) {
        let hosts = &mut self.kernel().network.hosts;
        match dns {
            Dns::Current => hosts.cached.remove(&host),
            Dns::Stale => hosts.cached.insert(host, hosts.names.clone()),
            Dns::Down => hosts.cached.insert(host, Zone::new()),
        };
    }

    /// Looks a name up for the calling process.
    pub(crate) fn resolve(self, name: &str) -> Option<IpAddr> {
        let mut kernel = self.kernel();
        let host = kernel.process().host;
        let hosts = &kernel.network.hosts;
        hosts.cached.get(&host).unwrap_or(&hosts.names).get(name).copied()
    }
}
