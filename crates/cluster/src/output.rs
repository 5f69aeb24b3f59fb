//! The outputs of the state machine, which the driver executes in order.

use std::sync::Arc;

use ochre_base::clock::Millis;

use crate::LinkId;
use crate::view::View;

/// Importance of a log line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// For debugging only.
    Debug,
    /// Rarely of interest.
    Verbose,
    /// Ordinary.
    Notice,
    /// Needs attention.
    Warning,
}

/// Kind of a published message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PubSub {
    /// PUBLISH: all nodes get it.
    Everywhere,
    /// SPUBLISH: the nodes of the shard get it.
    Shard,
}

/// Outcome of a command, to be written as a reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// `+OK`.
    Ok,
    /// Another status: `BUMPED 7`.
    Status(String),
    /// A number.
    Integer(i64),
    /// An error with its code: `ERR Unknown node x`.
    Error(String),
}

/// One action for the driver. Outputs run in order, and a [`Persist`](Output::Persist) must reach
/// the disk before the next one. So no vote or epoch is announced before it is durable.
#[derive(Debug, Clone)]
pub enum Output {
    /// Connect; then pass [`Opened`](crate::Input::Opened) or [`Closed`](crate::Input::Closed) in.
    Open {
        /// The link's number.
        link: LinkId,
        /// IP address.
        ip: String,
        /// TCP port.
        port: u16,
    },
    /// Close a connection. The machine expects no input about it any more.
    Close {
        /// The link's number.
        link: LinkId,
    },
    /// Send bytes.
    Send {
        /// On this link.
        link: LinkId,
        /// One message; shared if several nodes get it.
        bytes: Arc<[u8]>,
    },
    /// Replace nodes.conf by this text, and sync it.
    Persist {
        /// The whole text.
        text: String,
        /// The text holds a vote or a new epoch, which must survive a power loss. Other changes may
        /// be lost.
        is_promise: bool,
    },
    /// Make this the view that event loops read.
    Publish(Arc<View>),
    /// Replicate from this primary.
    Follow {
        /// IP address.
        ip: String,
        /// Client port: that with TLS if `tls-replication` is on.
        port: u16,
        /// Whether the primary is of the same shard, so that a partial synchronization may be tried.
        is_same_shard: bool,
    },
    /// Stop replicating, keep the data, and accept writes.
    Lead,
    /// Delete all keys of these slots (first and last of each range): another node owns them.
    DropSlots(Vec<(u16, u16)>),
    /// Delete all keys (CLUSTER RESET of a replica).
    DropAll,
    /// Hold all writes back, and report [`WritesPaused`](crate::Input::WritesPaused). The pause ends by itself.
    PauseWrites {
        /// Longest duration of the pause, in milliseconds.
        timeout: Millis,
    },
    /// Let writes run again.
    ResumeWrites,
    /// Give a message from another node to the subscribers of this one.
    Deliver {
        /// Kind of its channel.
        kind: PubSub,
        /// The channel.
        channel: Vec<u8>,
        /// The message.
        message: Vec<u8>,
    },
    /// Answer a command or a transaction.
    Reply {
        /// The ticket of the command.
        ticket: u64,
        /// One answer for each order.
        answers: Vec<Answer>,
    },
    /// Look up the addresses of a host name, without waiting for it.
    Resolve {
        /// The name.
        host: String,
    },
    /// Write a line to the log.
    Log {
        /// Importance.
        level: Level,
        /// The line.
        text: String,
    },
}
