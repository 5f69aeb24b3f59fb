//! The inputs of the state machine.

use std::net::IpAddr;

use ochre_base::clock::Millis;

use crate::LinkId;
use crate::config::Config;
use crate::output::PubSub;

/// One event. The driver passes it with the time at which it happened.
#[derive(Debug)]
pub enum Input<'a> {
    /// Time has passed: expected every 100 ms.
    Tick,
    /// The data's state has changed.
    Facts(Facts),
    /// Directives have changed.
    Config(Box<Config>),
    /// A connection that the machine asked for is open, or one was accepted.
    Opened {
        /// The link's id.
        link: LinkId,
        /// Address of this end.
        local: IpAddr,
        /// Address of the other end.
        peer: IpAddr,
    },
    /// A connection has gone, or could not be opened.
    Closed {
        /// The link's id.
        link: LinkId,
    },
    /// Bytes arrived on a connection, not aligned to messages.
    Received {
        /// The link's id.
        link: LinkId,
        /// The bytes.
        bytes: &'a [u8],
    },
    /// Bytes that wait to be sent on a connection. Expected before each tick if the number has changed.
    Queued {
        /// The connection's number.
        link: LinkId,
        /// Bytes.
        bytes: u64,
    },
    /// A client's command, or the commands of a transaction. Answered by one [`Reply`](crate::Output::Reply).
    Command {
        /// Number to answer with.
        ticket: u64,
        /// The commands, run in order.
        orders: Vec<Order>,
    },
    /// A CLUSTER subcommand out of the primary's replication stream: SETSLOT. A replica that takes over then knows which
    /// slots are open, and which one its primary has just received.
    Replicated {
        /// The arguments after CLUSTER.
        words: Vec<Vec<u8>>,
    },
    /// A client published a message: it is sent to the other nodes.
    Publish {
        /// Whether all nodes get it, or those of this shard.
        kind: PubSub,
        /// The channel.
        channel: &'a [u8],
        /// The message.
        message: &'a [u8],
    },
    /// No write can run any more, as [`PauseWrites`](crate::Output::PauseWrites) asked for, and [`Facts::offset`] is
    /// final.
    WritesPaused,
    /// Answer to [`Resolve`](crate::Output::Resolve).
    Resolved {
        /// The name that was asked for.
        host: String,
        /// The host's addresses; empty if it has none.
        addresses: Vec<IpAddr>,
    },
}

/// One CLUSTER subcommand that changes something.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Order {
    /// The arguments after CLUSTER: `SETSLOT`, `7`, `STABLE`.
    pub words: Vec<Vec<u8>>,
    /// Number of keys in the slot that the command names (SETSLOT), in all databases; for other commands the number of
    /// keys of the server. [`Order::slot`] tells which.
    pub keys: u64,
}

impl Order {
    /// The slot whose keys [`Order::keys`] counts; `None` if it counts all keys of the server.
    pub fn slot(words: &[Vec<u8>]) -> Option<u16> {
        let [name, slot, ..] = words else { return None };
        let slot = ochre_base::num::parse_u64(slot).filter(|slot| *slot < crate::SLOTS as u64)?;
        name.eq_ignore_ascii_case(b"setslot").then_some(slot as u16)
    }
}

/// The data's state, as far as the machine's decisions depend on it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Facts {
    /// Replication offset: end of this node's replication log; in a replica the end of what was
    /// applied.
    pub offset: u64,
    /// In a replica: whether the link to its primary is up and synchronized.
    pub link_is_up: bool,
    /// In a replica: milliseconds since the last byte of the primary, or since the link broke.
    /// `None` if this server has never been synchronized with that primary.
    pub data_age: Option<Millis>,
}
