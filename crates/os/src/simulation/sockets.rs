//! The system calls on simulated sockets, with the errors that Linux gives.

use std::io::{self, IoSlice, Read};
use std::net::{IpAddr, Shutdown, SocketAddr};
use std::time::Duration;

use rustix::io::Errno;

use super::network::{EndpointId, Network, Packet};
use super::{Endpoint, Kernel, ProcessId, Queue, Simulation};

/// The first ephemeral port, and also the number of ephemeral ports.
const EPHEMERAL_PORTS: usize = 32_768;

impl Network {
    pub(crate) fn accept(&mut self, listener: EndpointId) -> io::Result<EndpointId> {
        Ok(self.endpoints[listener].backlog.pop_front().ok_or(Errno::AGAIN)?)
    }
}

impl Kernel {
    fn own_address(&mut self) -> IpAddr {
        let host = self.process().host;
        self.network.hosts.address_of(host)
    }

    /// Listens on the one address that the caller's host has.
    pub(crate) fn listen(&mut self, wanted: SocketAddr) -> io::Result<EndpointId> {
        let address = SocketAddr::new(self.own_address(), wanted.port());
        if wanted != address && !(wanted.is_ipv4() && wanted.ip().is_unspecified()) {
            return Err(Errno::ADDRNOTAVAIL.into());
        }
        if self.network.listeners.contains_key(&address) {
            return Err(Errno::ADDRINUSE.into());
        }
        let id = self.add_endpoint(self.process_id(), address, address);
        self.network.listeners.insert(address, id);
        Ok(id)
    }

    pub(crate) fn connect(&mut self, remote: SocketAddr) -> EndpointId {
        let port = EPHEMERAL_PORTS + self.network.endpoints.len() % EPHEMERAL_PORTS;
        let local = SocketAddr::new(self.own_address(), port as u16);
        let id = self.add_endpoint(self.process_id(), local, remote);
        self.transmit(id, Packet::Connect);
        id
    }

    pub(crate) fn shutdown(&mut self, id: EndpointId, how: Shutdown) {
        let endpoint = &mut self.network.endpoints[id];
        endpoint.has_received_end |= how != Shutdown::Write;
        if how != Shutdown::Read && endpoint.peer.is_some() {
            endpoint.has_sent_end = true;
            self.transmit(id, Packet::End);
        }
        self.announce(id);
    }

    /// Closes one handle of an endpoint.
    pub(crate) fn release(&mut self, id: EndpointId) {
        match &mut self.network.endpoints[id].handles {
            1 => self.close(id),
            handles => *handles -= 1,
        }
    }

    /// Closes the endpoints of a process that has ended.
    pub(super) fn close_all(&mut self, process: ProcessId) {
        for id in 0..self.network.endpoints.len() {
            let endpoint = &self.network.endpoints[id];
            if endpoint.process == process && endpoint.handles > 0 {
                self.close(id);
            }
        }
    }

    fn close(&mut self, id: EndpointId) {
        self.network.listeners.retain(|_, listener| *listener != id);
        let endpoint = &mut self.network.endpoints[id];
        endpoint.handles = 0;
        let unread = std::mem::take(&mut endpoint.received);
        let backlog = std::mem::take(&mut endpoint.backlog);
        if endpoint.peer.is_some() && endpoint.error.is_none() {
            self.transmit(id, if unread.is_empty() { Packet::End } else { Packet::Reset });
        }
        for waiting in backlog {
            self.close(waiting);
        }
    }

    /// Reads from a simulated socket. Returns `None` if the call would block.
    fn try_receive(&mut self, id: EndpointId, into: &mut [u8]) -> Option<io::Result<usize>> {
        let endpoint = &mut self.network.endpoints[id];
        if endpoint.received.is_empty() {
            if endpoint.has_received_end {
                return Some(Ok(0));
            }
            return endpoint.error.map(|error| Err(error.into()));
        }
        let count = into.len().min(endpoint.received.len());
        let copied = endpoint.received.read_exact(&mut into[..count]);
        let peer = endpoint.peer?;
        let window = &mut self.network.endpoints[peer].window;
        let was_full = *window == 0;
        *window += count;
        if was_full {
            self.announce(peer);
        }
        Some(copied.map(|()| count))
    }

    /// Writes to a simulated socket. Returns `None` if the call would block.
    fn try_send(&mut self, id: EndpointId, parts: &[IoSlice<'_>]) -> Option<io::Result<usize>> {
        let endpoint = &mut self.network.endpoints[id];
        if endpoint.error.is_some() || endpoint.has_sent_end {
            return Some(Err(endpoint.error.unwrap_or(Errno::PIPE).into()));
        }
        if endpoint.peer.is_none() || endpoint.window == 0 {
            return None;
        }
        let mut bytes = Vec::new();
        for part in parts {
            let taken = part.len().min(endpoint.window);
            bytes.extend_from_slice(&part[..taken]);
            endpoint.window -= taken;
        }
        let count = bytes.len();
        self.agenda.record(&bytes);
        // Some writes arrive in two parts, split anywhere.
        if count > 1 && self.agenda.random(16) == 0 {
            let first = 1 + self.agenda.random(count as u64 - 1) as usize;
            self.transmit(id, Packet::Data(bytes.drain(..first).collect()));
        }
        self.transmit(id, Packet::Data(bytes));
        Some(Ok(count))
    }
}

impl Simulation {
    pub(crate) fn await_connection(self, id: EndpointId, timeout: Duration) -> io::Result<()> {
        let outcome = self.wait_until(Queue::Endpoint(id), Some(timeout), || {
            let endpoint = &self.kernel().network.endpoints[id];
            endpoint.peer.map(|_| endpoint.error.map_or(Ok(()), Err))
        });
        Ok(outcome.unwrap_or(Err(Errno::TIMEDOUT))?)
    }

    pub(crate) fn receive(self, id: EndpointId, into: &mut [u8]) -> io::Result<usize> {
        self.transfer(id, |endpoint| endpoint.read_timeout, |kernel| kernel.try_receive(id, into))
    }

    pub(crate) fn send(self, id: EndpointId, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        self.transfer(id, |endpoint| endpoint.write_timeout, |kernel| kernel.try_send(id, parts))
    }

    /// Repeats a read or a write for as long as the socket blocks.
    fn transfer(
        self,
        id: EndpointId,
        timeout_of: fn(&Endpoint) -> Option<Duration>,
        mut attempt: impl FnMut(&mut Kernel) -> Option<io::Result<usize>>,
    ) -> io::Result<usize> {
        self.preemption_point();
        let kernel = self.kernel();
        let endpoint = &kernel.network.endpoints[id];
        let timeout = if endpoint.blocks { timeout_of(endpoint) } else { Some(Duration::ZERO) };
        drop(kernel);
        let outcome = self.wait_until(Queue::Endpoint(id), timeout, || attempt(&mut self.kernel()));
        outcome.unwrap_or_else(|| Err(Errno::AGAIN.into()))
    }
}
