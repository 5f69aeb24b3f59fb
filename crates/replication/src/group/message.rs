//! The texts that the nodes of a group exchange, and the one that a node stores.
//!
//! ```text
//! -> REPLCONF CLAIM request           +yes status, or +no status
//! -> REPLCONF BEAT request            +yes status, or +no status
//! -> REPLCONF capa sync=status        a replica's handshake; a claimant adds `capa copies`
//! -> PSYNC ...                        +CONTINUE or +FULLRESYNC, ending in `sync=grant`; or -NOLEADER
//! -> REPLCONF ACK n capa holds=m      the offset that counts towards a majority
//! ```
//!
//! A reader ignores further fields, so that a later version can add some.

use std::fmt;

use super::roster::{Address, NodeId, Position, parse_term};

/// Maximum number of promises that a claim lists.
pub(super) const PROMISERS_MAX: usize = 32;

/// A node's description of itself, which is part of every message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Status {
    /// The node's present ID.
    pub id: NodeId,
    /// The node's `min-sync-replicas`.
    pub replicas: usize,
    /// The highest term that the node has promised, followed or copied.
    pub promised: u64,
    /// The group of the node's roster, if it has one.
    pub group: Option<NodeId>,
    /// The position of the node's data.
    pub position: Position,
}

impl Status {
    /// Reads `ID,REPLICAS,PROMISED,GROUP,POSITION`.
    pub fn parse(text: &str) -> Option<Self> {
        let mut fields = text.split(',');
        Some(Self {
            id: NodeId::parse(fields.next()?)?,
            replicas: fields.next()?.parse().ok()?,
            promised: parse_term(fields.next()?)?,
            group: NodeId::parse(fields.next()?),
            position: Position::parse(fields.next()?)?,
        })
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { id, replicas, promised, group, position } = self;
        let group = group.map(|group| group.to_string()).unwrap_or_default();
        write!(f, "{id},{replicas},{promised},{group},{position}")
    }
}

/// A primary's question to another node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// The primary that asks.
    pub sender: Status,
    /// The term that the sender claims or leads. Nobody promises 0, so it only asks for the status.
    pub term: u64,
    /// The question.
    pub kind: Kind,
}

/// The two questions of a primary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Kind {
    /// Asks for a promise.
    Claim {
        /// The claimant is copying data, and asks the receiver to stay bound.
        is_copying: bool,
        /// The nodes that have promised this term already.
        promisers: Vec<NodeId>,
    },
    /// Asks to extend the lease.
    Beat {
        /// The group has all its members, and needs no further node.
        is_whole: bool,
        /// The leader's address.
        address: Address,
    },
}

impl Request {
    /// The option of REPLCONF that carries this request.
    pub fn option(&self) -> &'static str {
        match self.kind {
            Kind::Claim { .. } => "CLAIM",
            Kind::Beat { .. } => "BEAT",
        }
    }

    /// Reads the value of REPLCONF CLAIM, or else of REPLCONF BEAT.
    pub fn parse(is_claim: bool, text: &str) -> Option<Self> {
        let mut words = text.split(' ');
        let sender = Status::parse(words.next()?)?;
        let term = parse_term(words.next()?)?;
        let flag = words.next()?.parse().ok()?;
        let last = words.next()?;
        let kind = if is_claim {
            let promisers = last.split_terminator(',').take(PROMISERS_MAX).map(NodeId::parse);
            Kind::Claim { is_copying: flag, promisers: promisers.collect::<Option<_>>()? }
        } else {
            Kind::Beat { is_whole: flag, address: Address::parse(last)? }
        };
        Some(Self { sender, term, kind })
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} ", self.sender, self.term)?;
        match &self.kind {
            Kind::Claim { is_copying, promisers } => {
                write!(f, "{is_copying} ")?;
                promisers.iter().try_for_each(|id| write!(f, "{id},"))
            }
            Kind::Beat { is_whole, address } => write!(f, "{is_whole} {address}"),
        }
    }
}

/// The reply to a [`Request`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Answer {
    /// The node has promised the term, or extends the lease.
    pub is_yes: bool,
    /// The node's status after its decision.
    pub status: Status,
}

impl Answer {
    /// Reads `yes STATUS` or `no STATUS`.
    pub fn parse(text: &str) -> Option<Self> {
        let mut words = text.split(' ');
        Some(Self { is_yes: words.next()? == "yes", status: Status::parse(words.next()?)? })
    }
}

impl fmt::Display for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", if self.is_yes { "yes" } else { "no" }, self.status)
    }
}

/// A node's statement, in its reply to PSYNC, that the group's rules allow this link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Grant {
    /// The node that sends the data.
    pub id: NodeId,
    /// The term in which acknowledgements on this link count; 0 if they do not.
    pub term: u64,
}

impl Grant {
    /// Reads the word `sync=ID,TERM`.
    pub fn parse(word: &str) -> Option<Self> {
        let mut fields = word.strip_prefix("sync=")?.split(',');
        Some(Self { id: NodeId::parse(fields.next()?)?, term: parse_term(fields.next()?)? })
    }
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "sync={},{}", self.id, self.term)
    }
}

/// All that a node must remember to keep its ID over a restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Identity {
    /// The node's ID.
    pub id: NodeId,
    /// The highest term that the node has promised, followed or copied.
    pub promised: u64,
    /// The highest position that the node has acknowledged under this ID.
    pub acknowledged: Position,
}

impl Identity {
    /// Reads `ID,PROMISED,POSITION`.
    pub fn parse(text: &str) -> Option<Self> {
        let mut fields = text.split(',');
        Some(Self {
            id: NodeId::parse(fields.next()?)?,
            promised: parse_term(fields.next()?)?,
            acknowledged: Position::parse(fields.next()?)?,
        })
    }
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{},{},{}", self.id, self.promised, self.acknowledged)
    }
}
