//! Simulated TCP connections: bytes arrive once and in order until the connection closes.
//!
//! Within a connection nothing is lost or reordered; delay differs from message to message, so that
//! messages of different connections overtake one another. Packet loss appears as a stall, until a
//! retransmission succeeds or one end closes the connection. A partition stalls all connections
//! that cross it.

use std::collections::{BTreeMap, VecDeque};

use ochre_base::rng::Rng;

use crate::{NodeId, Time};

/// Unique ID of a connection; never reused.
pub type ConnId = u64;

/// One end of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum End {
    /// The connecting end.
    Client = 0,
    /// The accepting end.
    Server = 1,
}

impl End {
    /// Returns the opposite end.
    pub fn other(self) -> Self {
        match self {
            Self::Client => Self::Server,
            Self::Server => Self::Client,
        }
    }
}

/// A simulated TCP connection.
#[derive(Debug)]
pub struct Conn {
    /// The nodes at both ends.
    pub nodes: [NodeId; 2],
    /// The messages in flight to each end, with their arrival times.
    on_way: [VecDeque<(Time, Vec<u8>)>; 2],
    /// The client's own id for the connection.
    pub tag: u64,
}

/// The network's delay and loss parameters.
#[derive(Debug, Clone)]
pub struct Weather {
    /// Minimum delay.
    pub delay_min: Time,
    /// Maximum delay without loss.
    pub delay_max: Time,
    /// The inverse probability that a message is lost and retransmitted; 0 disables loss.
    pub loss_one_in: u64,
    /// Maximum retransmission delay.
    pub repeat_max: Time,
}

impl Weather {
    /// A healthy local network.
    pub fn fair() -> Self {
        Self { delay_min: 1, delay_max: 5, loss_one_in: 0, repeat_max: 0 }
    }
}

/// The simulated network.
#[derive(Debug)]
pub struct Net {
    conns: BTreeMap<ConnId, Conn>,
    next: ConnId,
    /// The side of the partition that each node is on; connections within a side work.
    sides: Vec<u8>,
    /// The current delay and loss parameters.
    pub weather: Weather,
}

impl Net {
    /// A network of the given number of nodes.
    pub fn new(nodes: usize) -> Self {
        Self { conns: BTreeMap::new(), next: 0, sides: vec![0; nodes], weather: Weather::fair() }
    }

    /// Partitions the network. Nodes on different sides cannot communicate.
    pub fn divide(&mut self, sides: Vec<u8>) {
        debug_assert_eq!(sides.len(), self.sides.len());
        self.sides = sides;
    }

    /// Ends the partition.
    pub fn heal(&mut self) {
        self.sides.fill(0);
    }

    /// Whether a message gets from one node to the other.
    pub fn reaches(&self, from: NodeId, to: NodeId) -> bool {
        self.sides[from] == self.sides[to]
    }

    /// Draws a random delay.
    pub fn delay(&self, rng: &mut Rng) -> Time {
        let Weather { delay_min, delay_max, loss_one_in, repeat_max } = self.weather;
        let mut delay = delay_min + rng.below((delay_max - delay_min + 1) as u64) as Time;
        if loss_one_in > 0 && rng.below(loss_one_in) == 0 {
            delay += rng.below(repeat_max as u64 + 1) as Time;
        }
        delay
    }

    /// Opens a connection and returns its ID.
    pub fn connect(&mut self, client: NodeId, server: NodeId, tag: u64) -> ConnId {
        self.next += 1;
        let conn = Conn { nodes: [client, server], on_way: Default::default(), tag };
        self.conns.insert(self.next, conn);
        self.next
    }

    /// Looks up an open connection.
    pub fn conn(&self, id: ConnId) -> Option<&Conn> {
        self.conns.get(&id)
    }

    /// Sends bytes to one end. Returns their scheduled arrival time.
    pub fn send(
        &mut self,
        id: ConnId,
        to: End,
        bytes: Vec<u8>,
        now: Time,
        rng: &mut Rng,
    ) -> Option<Time> {
        let delay = self.delay(rng);
        let conn = self.conns.get_mut(&id)?;
        let on_way = &mut conn.on_way[to as usize];
        let at = (now + delay).max(on_way.back().map_or(0, |(at, _)| *at));
        on_way.push_back((at, bytes));
        Some(at)
    }

    /// Takes the next message that has arrived at one end by `now`.
    pub fn arrived(&mut self, id: ConnId, to: End, now: Time) -> Arrival {
        let Some(conn) = self.conns.get_mut(&id) else { return Arrival::Nothing };
        let from = conn.nodes[to.other() as usize];
        let at = conn.nodes[to as usize];
        if self.sides[from] != self.sides[at] {
            return Arrival::Stalled;
        }
        match conn.on_way[to as usize].front() {
            Some((due, _)) if *due <= now => match conn.on_way[to as usize].pop_front() {
                Some((_, bytes)) => Arrival::Bytes(bytes),
                None => Arrival::Nothing,
            },
            _ => Arrival::Nothing,
        }
    }

    /// Closes a connection, discarding messages in flight.
    pub fn close(&mut self, id: ConnId) -> Option<Conn> {
        self.conns.remove(&id)
    }

    /// Lists a node's connections.
    pub fn of(&self, node: NodeId) -> Vec<ConnId> {
        let is_end = |(_, conn): &(&ConnId, &Conn)| conn.nodes.contains(&node);
        self.conns.iter().filter(is_end).map(|(id, _)| *id).collect()
    }

    /// All connections.
    pub fn all(&self) -> Vec<ConnId> {
        self.conns.keys().copied().collect()
    }
}

/// The result of reading from a connection.
#[derive(Debug, PartialEq, Eq)]
pub enum Arrival {
    /// No message has arrived yet.
    Nothing,
    /// A partition blocks the message.
    Stalled,
    /// A received message.
    Bytes(Vec<u8>),
}
