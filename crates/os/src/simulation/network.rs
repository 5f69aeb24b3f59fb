//! TCP between simulated hosts.
//!
//! A connection is two endpoints. Each sends packets, which arrive in order after a random time.
//! A packet that cannot arrive is sent again later, so a partition loses nothing and closes nothing.
//! A closed endpoint answers data with a reset. A sender blocks while its peer has a buffer unread.
//!
//! A blocked direction does not stall the other one, although real TCP would soon miss its
//! acknowledgements. There are no keepalive probes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use rustix::io::Errno;

use super::agenda::Task;
use super::hosts::Hosts;
use super::{Kernel, ProcessId, Queue, Simulation};
use crate::poll::{Event, Token};

/// The longest time between two attempts to deliver a packet.
const RETRANSMISSION: Duration = Duration::from_millis(800);

pub(crate) type EndpointId = usize;
pub(crate) type PollerId = usize;

pub(super) enum Packet {
    Connect,
    Accept,
    Data(Vec<u8>),
    End,
    Reset,
}

/// One end of a connection, or a listener.
pub(crate) struct Endpoint {
    pub(super) process: ProcessId,
    pub(crate) local: SocketAddr,
    remote: SocketAddr,
    /// The other end, once the connection is open.
    pub(super) peer: Option<EndpointId>,
    /// Open handles. The endpoint is closed when there are none.
    pub(crate) handles: usize,
    pub(crate) error: Option<Errno>,
    pub(crate) blocks: bool,
    pub(crate) read_timeout: Option<Duration>,
    pub(crate) write_timeout: Option<Duration>,
    /// Connections that wait for `accept`.
    pub(super) backlog: VecDeque<EndpointId>,
    pub(super) received: VecDeque<u8>,
    pub(super) has_received_end: bool,
    pub(super) has_sent_end: bool,
    /// Bytes that the endpoint may send before the peer must read some.
    pub(super) window: usize,
    /// Packets on their way, with their earliest times of arrival.
    sent: VecDeque<(Duration, Packet)>,
    /// No packet of this endpoint arrives before this time.
    stalled_until: Duration,
    watcher: Option<(PollerId, Token)>,
}

impl Endpoint {
    pub(crate) fn peer_address(&self) -> io::Result<SocketAddr> {
        if self.peer.is_none() || self.error.is_some() {
            return Err(Errno::NOTCONN.into());
        }
        Ok(self.remote)
    }

    pub(crate) fn is_read_closed(&self) -> bool {
        self.has_received_end || self.error.is_some()
    }

    fn event(&self) -> Option<Event> {
        let (_, token) = self.watcher.filter(|_| self.handles > 0)?;
        let is_read_closed = self.is_read_closed();
        let is_readable = is_read_closed || !self.received.is_empty() || !self.backlog.is_empty();
        let is_writable = self.error.is_some() || (self.peer.is_some() && self.window > 0);
        let event = Event { token, is_readable, is_writable, is_read_closed };
        (is_readable || is_writable).then_some(event)
    }
}

#[derive(Default)]
struct Poller {
    /// Endpoints that have changed since the last poll, oldest first.
    changed: VecDeque<EndpointId>,
    /// The token of a waker that was called since the last poll.
    woken: Option<Token>,
}

/// The bottleneck of a route. All its connections share one queue.
struct Bottleneck {
    bytes_per_s: u32,
    busy_until: Duration,
}

#[derive(Default)]
pub(crate) struct Network {
    pub(super) hosts: Hosts,
    pub(crate) endpoints: Vec<Endpoint>,
    pollers: Vec<Poller>,
    pub(super) listeners: BTreeMap<SocketAddr, EndpointId>,
    /// Number of active blocks on packets, by source and destination host.
    blocked: BTreeMap<(IpAddr, IpAddr), usize>,
    /// The time that packets take beyond the usual latency, by source and destination host.
    distances: BTreeMap<(IpAddr, IpAddr), Duration>,
    bottlenecks: BTreeMap<(IpAddr, IpAddr), Bottleneck>,
    pub(super) without_power: BTreeSet<IpAddr>,
}

impl Network {
    pub(crate) fn add_poller(&mut self) -> PollerId {
        self.pollers.push(Poller::default());
        self.pollers.len() - 1
    }

    /// Moves a poller's events into the spare capacity of `events`. Returns whether any is a socket's.
    pub(crate) fn take_events(&mut self, id: PollerId, events: &mut Vec<Event>) -> bool {
        let poller = &mut self.pollers[id];
        if let Some(token) = poller.woken.take() {
            events.push(Event {
                token,
                is_readable: true,
                is_writable: false,
                is_read_closed: false,
            });
        }

        let of_waker = events.len();
        while events.len() < events.capacity()
            && let Some(endpoint) = poller.changed.pop_front()
        {
            events.extend(self.endpoints[endpoint].event());
        }
        events.len() > of_waker
    }

    pub(super) fn cut_power(&mut self, host: IpAddr) {
        self.without_power.insert(host);
        self.drop_packets_of(host);
    }

    pub(super) fn drop_packets_of(&mut self, host: IpAddr) {
        let address = self.hosts.address_of(host);
        for endpoint in self.endpoints.iter_mut().filter(|it| it.local.ip() == address) {
            endpoint.sent.clear();
        }
    }

    /// The source and destination host of an endpoint's packets; `None` if an address has no host.
    fn route(&self, id: EndpointId) -> Option<(IpAddr, IpAddr)> {
        let Endpoint { local, remote, .. } = self.endpoints[id];
        self.hosts.host_at(local.ip()).zip(self.hosts.host_at(remote.ip()))
    }

    /// Queues a packet on its route. Returns the time that the route adds to the latency.
    fn enqueue(&mut self, from: EndpointId, packet: &Packet, now: Duration) -> Duration {
        let Some(route) = self.route(from) else { return Duration::ZERO };
        let distance = self.distances.get(&route).copied().unwrap_or_default();
        let Some(bottleneck) = self.bottlenecks.get_mut(&route) else { return distance };

        let bytes = if let Packet::Data(bytes) = packet { bytes.len() } else { 0 };
        let sending = Duration::from_secs(bytes as u64) / bottleneck.bytes_per_s;
        bottleneck.busy_until = bottleneck.busy_until.max(now) + sending;
        distance + bottleneck.busy_until.saturating_sub(now)
    }

    fn reaches_peer(&self, id: EndpointId) -> bool {
        let Some((from, to)) = self.route(id) else { return false };
        let is_blocked = self.blocked.get(&(from, to)).is_some_and(|reasons| *reasons > 0);
        !is_blocked && !self.without_power.contains(&to)
    }
}

impl Kernel {
    pub(super) fn add_endpoint(
        &mut self,
        process: ProcessId,
        local: SocketAddr,
        remote: SocketAddr,
    ) -> EndpointId {
        self.network.endpoints.push(Endpoint {
            process,
            local,
            remote,
            peer: None,
            handles: 1,
            error: None,
            blocks: false,
            read_timeout: None,
            write_timeout: None,
            backlog: VecDeque::new(),
            received: VecDeque::new(),
            has_received_end: false,
            has_sent_end: false,
            window: self.settings.socket_buffer,
            sent: VecDeque::new(),
            stalled_until: Duration::ZERO,
            watcher: None,
        });
        self.network.endpoints.len() - 1
    }

    pub(crate) fn register(&mut self, poller: PollerId, id: EndpointId, token: Token) {
        self.network.endpoints[id].watcher = Some((poller, token));
        self.announce(id);
    }

    pub(crate) fn deregister(&mut self, poller: PollerId, id: EndpointId) {
        self.network.endpoints[id].watcher = None;
        self.network.pollers[poller].changed.retain(|other| *other != id);
    }

    /// Ends the present or next poll of a poller.
    pub(crate) fn interrupt(&mut self, poller: PollerId, token: Token) {
        self.network.pollers[poller].woken = Some(token);
        self.wake(Queue::Poller(poller));
    }

    /// Wakes the threads and the poller that wait for an endpoint.
    pub(super) fn announce(&mut self, id: EndpointId) {
        self.wake(Queue::Endpoint(id));
        let Some((poller, _)) = self.network.endpoints[id].watcher else { return };
        let changed = &mut self.network.pollers[poller].changed;
        if !changed.contains(&id) {
            changed.push_back(id);
        }
        self.wake(Queue::Poller(poller));
    }

    pub(super) fn transmit(&mut self, from: EndpointId, packet: Packet) {
        let latency = self.settings.latency;
        // Now and then a packet is far slower than the others.
        let spread = if self.agenda.random(200) == 0 { 20 * latency } else { latency };
        let distance = self.network.enqueue(from, &packet, self.agenda.now);
        let delay = distance + latency / 2 + self.agenda.random_time(spread);
        let sent = &mut self.network.endpoints[from].sent;
        sent.push_back((self.agenda.now + delay, packet));
        // Only the oldest packet is on the agenda, which keeps the packets in order.
        if sent.len() == 1 {
            self.agenda.plan(delay, Task::Deliver(from));
        }
    }

    /// Delivers an endpoint's oldest packet, or plans another attempt.
    pub(super) fn deliver(&mut self, from: EndpointId) {
        let sender = &self.network.endpoints[from];
        let is_given_up = sender.handles == 0 && sender.peer.is_none();
        if sender.sent.is_empty() || is_given_up {
            return;
        }
        let is_stalled = self.agenda.now < sender.stalled_until;
        if is_stalled || !self.network.reaches_peer(from) {
            let delay = self.agenda.random_time(RETRANSMISSION);
            self.agenda.plan(delay, Task::Deliver(from));
            return;
        }
        let sender = &mut self.network.endpoints[from];
        let Some((_, packet)) = sender.sent.pop_front() else { return };
        if let Some((time, _)) = sender.sent.front() {
            self.agenda.plan(time.saturating_sub(self.agenda.now), Task::Deliver(from));
        }
        match sender.peer {
            Some(to) => self.arrive(from, to, packet),
            None => self.answer_connect(from),
        }
    }

    fn answer_connect(&mut self, from: EndpointId) {
        let Endpoint { local: caller, remote: called, .. } = self.network.endpoints[from];
        let listener = self.network.listeners.get(&called).copied();
        let process = listener.map_or(0, |listener| self.network.endpoints[listener].process);
        let id = self.add_endpoint(process, called, caller);
        self.network.endpoints[id].peer = Some(from);
        let Some(listener) = listener else {
            self.network.endpoints[id].handles = 0;
            return self.transmit(id, Packet::Reset);
        };
        self.transmit(id, Packet::Accept);
        self.network.endpoints[listener].backlog.push_back(id);
        self.announce(listener);
    }

    fn arrive(&mut self, from: EndpointId, to: EndpointId, packet: Packet) {
        let receiver = &mut self.network.endpoints[to];
        let was_open = receiver.peer.replace(from).is_some();
        match packet {
            Packet::Accept | Packet::Data(_) if receiver.handles == 0 => {
                return self.transmit(to, Packet::Reset);
            }
            Packet::Connect | Packet::Accept => {}
            Packet::Data(bytes) => receiver.received.extend(bytes),
            Packet::End => receiver.has_received_end = true,
            Packet::Reset => {
                let error = if was_open { Errno::CONNRESET } else { Errno::CONNREFUSED };
                receiver.error.get_or_insert(error);
                receiver.sent.clear();
            }
        }
        self.announce(to);
    }
}

impl Simulation {
    /// Makes each packet from one host to another take this much longer.
    pub fn set_distance(self, from: IpAddr, to: IpAddr, distance: Duration) {
        self.kernel().network.distances.insert((from, to), distance);
    }

    /// Limits the bandwidth from one host to another.
    pub fn set_bandwidth(self, from: IpAddr, to: IpAddr, bytes_per_s: u32) {
        let bottleneck = Bottleneck { bytes_per_s, busy_until: Duration::ZERO };
        self.kernel().network.bottlenecks.insert((from, to), bottleneck);
    }

    /// Blocks packets from one host to another. Each call needs one [`Simulation::unblock`].
    pub fn block(self, from: IpAddr, to: IpAddr) {
        *self.kernel().network.blocked.entry((from, to)).or_default() += 1;
    }

    /// Holds back what a host sends on about half of its open connections, as when one of several
    /// paths fails. Its other connections and new ones overtake them.
    pub fn stall_connections(self, host: IpAddr, length: Duration) {
        let Kernel { network, agenda, .. } = &mut *self.kernel();
        let address = network.hosts.address_of(host);
        for endpoint in network.endpoints.iter_mut().filter(|it| it.local.ip() == address) {
            if agenda.random(2) == 0 {
                endpoint.stalled_until = agenda.now + length;
            }
        }
    }

    /// Undoes one call of [`Simulation::block`].
    pub fn unblock(self, from: IpAddr, to: IpAddr) {
        *self.kernel().network.blocked.entry((from, to)).or_default() -= 1;
    }
}
