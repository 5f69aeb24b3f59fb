//! The inputs of the state machine.

use std::net::IpAddr;

use ochre_base::clock::Millis;

use crate::LinkId;
use crate::config::Config;
use crate::output::PubSub;
use crate::setslot::{SetSlot, parse_slot};

/// An input event of the state machine. The driver passes it with the time at which it happened.
#[derive(Debug)]
pub enum Input<'a> {
    /// A timer tick, expected every 100 ms.
    Tick,
    /// The replication state has changed.
    Facts(Facts),
    /// Directives have changed.
    Config(Box<Config>),
    /// An outbound connection was established, or an inbound one was accepted.
    Opened {
        /// The link's id.
        link: LinkId,
        /// The local IP address.
        local: IpAddr,
        /// The remote IP address.
        peer: IpAddr,
    },
    /// A connection was closed or could not be opened.
    Closed {
        /// The link's id.
        link: LinkId,
    },
    /// Bytes arrived on a connection, not aligned to messages.
    Received {
        /// The link's id.
        link: LinkId,
        /// The received bytes.
        bytes: &'a [u8],
    },
    /// Reports the size of a link's send queue. Expected before each tick if the size has changed.
    Queued {
        /// The link's ID.
        link: LinkId,
        /// Size of the send queue, in bytes.
        bytes: u64,
    },
    /// A client's command, or the commands of a transaction. Answered by one [`Reply`](crate::Output::Reply).
    Command {
        /// Request ID that the reply must carry.
        ticket: u64,
        /// The commands, run in order.
        orders: Vec<Order>,
    },
    /// The primary has replicated its migrating and importing slots, or a change to them.
    Replicated(Replicated),
    /// A client published a message: it is sent to the other nodes.
    Publish {
        /// Whether the message goes to all nodes or only to this shard.
        kind: PubSub,
        /// The channel.
        channel: &'a [u8],
        /// The published payload.
        message: &'a [u8],
    },
    /// All writes have stopped, as [`PauseWrites`](crate::Output::PauseWrites) requested, and
    /// [`Facts::offset`] is final.
    WritesPaused,
    /// Answer to [`Resolve`](crate::Output::Resolve).
    Resolved {
        /// The host name that was resolved.
        host: String,
        /// The host's addresses; empty if it has none.
        addresses: Vec<IpAddr>,
    },
}

/// A primary's update to its replicas about slots that move key by key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Replicated {
    /// A command of the replication stream.
    Step(SetSlot),
    /// All migrating and importing slots, from a full synchronization.
    Snapshot(Vec<SetSlot>),
    /// The primary shuts down, and names this node as its successor.
    TakeOver {
        /// The replication offset just before the takeover request.
        offset: u64,
    },
}

/// A CLUSTER subcommand that modifies the cluster state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Order {
    /// The arguments after CLUSTER: `SETSLOT`, `7`, `STABLE`.
    pub words: Vec<Vec<u8>>,
    /// For SETSLOT, the number of keys in its slot, over all databases. For other commands, the
    /// number of keys on the server. See [`Order::slot`].
    pub keys: u64,
}

impl Order {
    /// An internal command whose arguments are inclusive ranges of slots.
    pub fn for_ranges(name: &str, ranges: &[(u16, u16)]) -> Self {
        let bounds = ranges.iter().flat_map(|(first, last)| [first, last]);
        let bounds = bounds.map(|slot| slot.to_string().into_bytes());
        Order { words: std::iter::once(name.into()).chain(bounds).collect(), keys: 0 }
    }

    /// The slot whose keys [`Order::keys`] counts; `None` if it counts all keys of the server.
    pub fn slot(words: &[Vec<u8>]) -> Option<u16> {
        let [name, slot, ..] = words else { return None };
        parse_slot(slot).ok().filter(|_| name.eq_ignore_ascii_case(b"setslot"))
    }
}

/// The replication state on which the machine's decisions depend.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Facts {
    /// Replication offset: the end of the log on a primary, or the applied offset on a replica.
    pub offset: u64,
    /// In a replica: whether the link to its primary is up and synchronized.
    pub link_is_up: bool,
    /// In a replica: milliseconds since the last byte of the primary, or since the link broke.
    /// `None` if this server has never been synchronized with that primary.
    pub data_age: Option<Millis>,
    /// The offset above which a replica may be ahead of this primary. Only set if the primary may
    /// have lost writes in a restart.
    pub cleared_offset: Option<u64>,
    /// Whether this node is a restarted primary that has lost writes, or a replica that still has
    /// them.
    pub awaits_failover: bool,
    /// In a replica: it belongs to a synchronous group, so its promotion can lose no write.
    pub is_in_group: bool,
    /// In a replica: it holds no election by itself, because it follows a synchronous group without belonging
    /// to it, or its data is incomplete.
    pub is_unelectable: bool,
}
