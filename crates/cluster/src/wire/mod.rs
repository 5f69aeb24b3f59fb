//! A stateless codec for cluster bus messages.
//!
//! All integers are big endian. A message has the full header, or since Valkey 8 the light one:
//!
//! ```text
//! full header, 2256 bytes            light header, 16 bytes
//!    0  4    RCmb                       0  4  RCmb
//!    4  4    length, header included    4  4  length, header included
//!    8  2    version: 1                 8  2  version: 1
//!   10  2    client port               10  2  unused
//!   12  2    type                      12  2  type | 0x8000
//!   14  2    number of gossip entries  14  2  unused
//!   16  8    currentEpoch
//!   24  8    configEpoch
//!   32  8    replication offset
//!   40  40   sender's id
//!   80  2048 slots
//! 2128  40   id of the sender's primary, or zeros
//! 2168  46   sender's IP as text, or zeros
//! 2214  2    number of extensions
//! 2216  30   zeros
//! 2246  2    the other client port
//! 2248  2    bus port
//! 2250  2    flags of the node
//! 2252  1    cluster state: 0 ok, 1 fail
//! 2253  3    flags of the message
//! ```
//!
//! The first client port is the TLS port if the bus uses TLS, and otherwise the plaintext port. The
//! second is the other kind. 0 means no port.
//!
//! [`frame`] finds the end of a message, [`Message::parse`] decodes it, [`Message::encode`] writes
//! it. The input is untrusted: every length and count is checked against the message's length, and
//! identifiers, addresses and names have only the characters that nodes.conf can hold.
//!
//! Source: the cluster specification at redis.io; messages of redis-server 7.0.15 and valkey-server 9.1.2, which the tests
//! decode and write again byte for byte.

mod extensions;
mod read;
mod write;

pub use extensions::{Extensions, Forgotten};
pub use read::{FrameError, Invalid, frame};

use crate::SlotSet;
use crate::id::NodeId;
use crate::output::PubSub;

/// Size of the full header, in bytes.
pub const FULL_HEADER: usize = 2256;

/// Size of the light header, in bytes.
pub const LIGHT_HEADER: usize = 16;

/// Size of a gossip entry, in bytes.
pub const GOSSIP: usize = 104;

/// Size of a textual IP address field, in bytes.
const IP_BYTES: usize = 46;

/// Bit of the type that marks a light header.
const LIGHT: u16 = 0x8000;

/// Flags of a node, in headers and gossip entries.
pub mod flags {
    /// The node is a primary.
    pub const PRIMARY: u16 = 1;
    /// The node is a replica.
    pub const REPLICA: u16 = 2;
    /// The node does not answer the sender.
    pub const PFAIL: u16 = 4;
    /// A majority cannot reach the node.
    pub const FAIL: u16 = 8;
    /// The node is the sender.
    pub const MYSELF: u16 = 16;
    /// The node's id is not known yet.
    pub const HANDSHAKE: u16 = 32;
    /// The node's address is not known.
    pub const NO_ADDRESS: u16 = 64;
    /// The node must be sent a MEET.
    pub const MEET: u16 = 128;
    /// The node is a primary that other primaries' replicas may join.
    pub const MIGRATE_TO: u16 = 256;
    /// Automatic failover is disabled for the node.
    pub const NO_FAILOVER: u16 = 512;
    /// The node understands extensions.
    pub const EXTENSIONS: u16 = 1024;
    /// The node understands PUBLISH with a light header, and extensions 4 to 8 as Valkey means
    /// them.
    pub const LIGHT_PUBLISH: u16 = 2048;
    /// The node understands MODULE with a light header, and a MEET from a known node.
    pub const LIGHT_MODULE: u16 = 4096;
    /// The node is a replica whose primary has failed.
    pub const PRIMARY_FAILED: u16 = 8192;
}

/// Flags of a message.
pub mod message_flags {
    /// Writes are paused for a manual failover: the offset is final.
    pub const PAUSED: u8 = 1;
    /// Vote for the sender although its primary is up.
    pub const FORCE_ACK: u8 = 2;
    /// The sender understands extensions.
    pub const EXTENSIONS: u8 = 4;
}

/// The full message header, which describes the sender.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Header {
    /// Client port; the TLS port if the bus uses TLS.
    pub port: u16,
    /// The plaintext client port if the bus uses TLS, otherwise the TLS port; 0 for none.
    pub other_port: u16,
    /// Port of the bus.
    pub bus_port: u16,
    /// Highest epoch that the sender has seen.
    pub current_epoch: u64,
    /// Version of the sender's claim to its slots; a replica sends its primary's.
    pub config_epoch: u64,
    /// Replication offset.
    pub offset: u64,
    /// The sender.
    pub sender: NodeId,
    /// Slots of the sender, or of its primary.
    pub slots: SlotSet,
    /// Primary of the sender; `None` if the sender is a primary.
    pub primary: Option<NodeId>,
    /// IP address that the sender announces, or empty.
    pub ip: String,
    /// [`flags`] of the sender.
    pub flags: u16,
    /// Whether the sender considers the cluster down.
    pub is_down: bool,
    /// Bit set of [`message_flags`].
    pub message_flags: u8,
}

/// A gossip entry: the sender's view of another node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gossip {
    /// ID of the described node.
    pub id: NodeId,
    /// Time of the oldest PING without an answer, in seconds since the Unix epoch, or 0.
    pub ping_sent_s: u32,
    /// Time of the last PONG, in seconds since the Unix epoch, or 0.
    pub pong_s: u32,
    /// IP address, or empty.
    pub ip: String,
    /// Client port; the TLS port if the bus uses TLS.
    pub port: u16,
    /// The plaintext client port if the bus uses TLS, otherwise the TLS port; 0 for none.
    pub other_port: u16,
    /// Port of the bus.
    pub bus_port: u16,
    /// The described node's [`flags`].
    pub flags: u16,
}

/// A node's two client ports, in the order that the bus sends them. 0 means no port.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ClientPorts {
    /// The TLS port if the bus uses TLS, and otherwise the plaintext port.
    pub(crate) port: u16,
    /// The plaintext port if the bus uses TLS, and otherwise the TLS port.
    pub(crate) other_port: u16,
}

impl Header {
    pub(crate) fn ports(&self) -> ClientPorts {
        ClientPorts { port: self.port, other_port: self.other_port }
    }
}

impl Gossip {
    pub(crate) fn ports(&self) -> ClientPorts {
        ClientPorts { port: self.port, other_port: self.other_port }
    }
}

/// Kind of a message that carries gossip.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Heartbeat {
    /// Requests a PONG.
    Ping,
    /// Answers a PING or MEET, or announces a change.
    Pong,
    /// Requests a PONG, and asks the receiver to add the sender.
    Meet,
}

/// Content of a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Body {
    /// PING, PONG or MEET.
    Heartbeat {
        /// The heartbeat's type.
        kind: Heartbeat,
        /// Gossip entries about other nodes.
        gossip: Vec<Gossip>,
        /// Additional facts about the sender.
        extensions: Extensions,
    },
    /// Announces that a majority cannot reach the given node.
    Fail(NodeId),
    /// A message for subscribers.
    Publish {
        /// Whether the channel is global or sharded.
        kind: PubSub,
        /// The channel.
        channel: Vec<u8>,
        /// The published payload.
        message: Vec<u8>,
    },
    /// A replica asks for a vote.
    AuthRequest,
    /// A primary grants its vote.
    AuthAck,
    /// A node's slots, for a receiver with outdated information.
    Update {
        /// Version of the claim.
        config_epoch: u64,
        /// ID of the node that owns the slots.
        id: NodeId,
        /// The node's slots.
        slots: SlotSet,
    },
    /// A replica asks its primary to pause writes for a manual failover.
    ManualFailover,
    /// A message between modules of other servers, or of an unknown type: it has no effect here.
    Other(u16),
}

impl Body {
    /// Number of the message's type.
    pub fn type_code(&self) -> u16 {
        match self {
            Self::Heartbeat { kind: Heartbeat::Ping, .. } => 0,
            Self::Heartbeat { kind: Heartbeat::Pong, .. } => 1,
            Self::Heartbeat { kind: Heartbeat::Meet, .. } => 2,
            Self::Fail(_) => 3,
            Self::Publish { kind: PubSub::Everywhere, .. } => 4,
            Self::AuthRequest => 5,
            Self::AuthAck => 6,
            Self::Update { .. } => 7,
            Self::ManualFailover => 8,
            Self::Publish { kind: PubSub::Shard, .. } => 10,
            Self::Other(type_code) => *type_code,
        }
    }
}

/// A message of the bus.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    /// The full header; `None` for a message with a light header.
    pub header: Option<Header>,
    /// The type-specific payload.
    pub body: Body,
}

#[cfg(test)]
mod tests;
