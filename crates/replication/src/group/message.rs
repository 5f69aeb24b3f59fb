//! The texts that the nodes of a group exchange, and the one that a node stores.
//!
//! ```text
//! -> REPLCONF VOTE request            +yes status, or +no status
//! -> REPLCONF FOUND request           +yes status, or +no status
//! -> REPLCONF HEARTBEAT request       +yes status, or +no status
//! -> REPLCONF capa sync=status        a replica's handshake; a candidate adds `capa catch-up`
//! -> PSYNC ...                        +CONTINUE or +FULLRESYNC, ending in `sync=grant`; or -NOLEADER
//! -> REPLCONF ACK n capa holds=m      n is applied, m is stored; only m counts towards a quorum
//!    ... capa received=r              a write that is not complete yet has arrived up to r
//! ```
//!
//! A reader ignores further fields, so that a later version can add some.

use std::fmt;

use super::membership::{Address, NodeId, Position, parse_term};
use super::{Cause, PEERS_LISTED_MAX};

/// Maximum number of votes that a vote request lists.
pub(super) const VOTERS_MAX: usize = 32;

/// A node's description of itself, which is part of every message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Status {
    /// The node's present ID.
    pub id: NodeId,
    /// The node's `min-sync-replicas`.
    pub min_sync_replicas: usize,
    /// The highest term in which the node has voted or taken data.
    pub current_term: u64,
    /// The group of the node's membership, if it has one.
    pub group: Option<NodeId>,
    /// The position of the node's data.
    pub position: Position,
    /// The random number of the process. It tells two holders of one ID apart.
    pub incarnation: u64,
    /// See [`Identity::acknowledged`]. Only a diverged node has less data than that.
    pub acknowledged: Position,
    /// See [`Identity::is_unclean`].
    pub is_unclean: bool,
    /// The node's number of databases.
    pub databases: u16,
    /// The node keeps its ID over a crash.
    pub is_durable: bool,
}

impl Status {
    /// Reads the fields in their order, separated by commas.
    pub fn parse(text: &str) -> Option<Self> {
        let mut fields = text.split(',');
        Some(Self {
            id: NodeId::parse(fields.next()?)?,
            min_sync_replicas: fields.next()?.parse().ok()?,
            current_term: parse_term(fields.next()?)?,
            group: NodeId::parse(fields.next()?),
            position: Position::parse(fields.next()?)?,
            incarnation: fields.next()?.parse().ok()?,
            acknowledged: Position::parse(fields.next()?)?,
            is_unclean: fields.next()?.parse().ok()?,
            databases: fields.next()?.parse().ok()?,
            is_durable: fields.next()?.parse().ok()?,
        })
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { id, min_sync_replicas, current_term, group, position, .. } = self;
        let group = group.map(|group| group.to_string()).unwrap_or_default();
        write!(f, "{id},{min_sync_replicas},{current_term},{group},{position}")?;

        let Self { incarnation, acknowledged, is_unclean, databases, is_durable, .. } = self;
        write!(f, ",{incarnation},{acknowledged},{is_unclean},{databases},{is_durable}")
    }
}

/// A primary's request to another node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// The primary that asks.
    pub sender: Status,
    /// The term that the sender stands for or leads. No node votes in term 0, so it only asks for the
    /// status.
    pub term: u64,
    /// The kind of the request.
    pub kind: RequestKind,
}

/// The requests of a primary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RequestKind {
    /// Asks for a vote.
    Vote {
        /// The candidate is catching up, or waits for all members. The receiver should vote for no
        /// other node meanwhile.
        is_catching_up: bool,
        /// The nodes that have voted in this term already.
        voters: Vec<NodeId>,
    },
    /// Asks for a vote to found a new group.
    Found {
        /// The reason for the founding.
        cause: Cause,
        /// The founder's `group-peers`, sorted.
        list: Vec<Address>,
    },
    /// Asks to extend the lease.
    Heartbeat {
        /// The group has all its members, and needs no further node.
        is_complete: bool,
        /// The leader's address.
        address: Address,
        /// A live member may lack the log from this offset on.
        retain_from: u64,
    },
}

impl Request {
    /// The option of REPLCONF that carries this request.
    pub fn option(&self) -> &'static str {
        match self.kind {
            RequestKind::Vote { .. } => "VOTE",
            RequestKind::Found { .. } => "FOUND",
            RequestKind::Heartbeat { .. } => "HEARTBEAT",
        }
    }

    /// Reads the value of an [option](Self::option) of REPLCONF, whose name is in upper case.
    pub fn parse(option: &str, text: &str) -> Option<Self> {
        let mut words = text.split(' ');
        let sender = Status::parse(words.next()?)?;
        let term = parse_term(words.next()?)?;
        let (first, second) = (words.next()?, words.next()?);

        let kind = match option {
            "VOTE" => {
                let voters = second.split_terminator(',').take(VOTERS_MAX).map(NodeId::parse);
                let voters = voters.collect::<Option<_>>()?;
                RequestKind::Vote { is_catching_up: first.parse().ok()?, voters }
            }
            "FOUND" => {
                let list = second.split_terminator(',').take(PEERS_LISTED_MAX).map(Address::parse);
                RequestKind::Found {
                    cause: Cause::named(first)?,
                    list: list.collect::<Option<_>>()?,
                }
            }
            "HEARTBEAT" => RequestKind::Heartbeat {
                is_complete: first.parse().ok()?,
                address: Address::parse(second)?,
                retain_from: words.next()?.parse().ok()?,
            },
            _ => return None,
        };
        Some(Self { sender, term, kind })
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} ", self.sender, self.term)?;
        match &self.kind {
            RequestKind::Vote { is_catching_up, voters } => {
                write!(f, "{is_catching_up} ")?;
                voters.iter().try_for_each(|id| write!(f, "{id},"))
            }
            RequestKind::Found { cause, list } => {
                write!(f, "{} ", cause.name())?;
                list.iter().try_for_each(|entry| write!(f, "{entry},"))
            }
            RequestKind::Heartbeat { is_complete, address, retain_from } => {
                write!(f, "{is_complete} {address} {retain_from}")
            }
        }
    }
}

/// The response to a [`Request`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Response {
    /// The node grants its vote, or extends the lease.
    pub is_granted: bool,
    /// The node's status after its decision.
    pub status: Status,
}

impl Response {
    /// Reads `yes STATUS` or `no STATUS`.
    pub fn parse(text: &str) -> Option<Self> {
        let mut words = text.split(' ');
        Some(Self { is_granted: words.next()? == "yes", status: Status::parse(words.next()?)? })
    }
}

impl fmt::Display for Response {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", if self.is_granted { "yes" } else { "no" }, self.status)
    }
}

/// A node's statement, in its reply to PSYNC, that the group's rules allow this link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PsyncGrant {
    /// The node that sends the data.
    pub id: NodeId,
    /// The term in which acknowledgements on this link count; 0 if they do not.
    pub term: u64,
}

impl PsyncGrant {
    /// Reads the word `sync=ID,TERM`.
    pub fn parse(word: &str) -> Option<Self> {
        let mut fields = word.strip_prefix("sync=")?.split(',');
        Some(Self { id: NodeId::parse(fields.next()?)?, term: parse_term(fields.next()?)? })
    }
}

impl fmt::Display for PsyncGrant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "sync={},{}", self.id, self.term)
    }
}

/// All that a node must remember to keep its ID over a restart.
///
/// This is Raft's persistent state, which etcd calls the hard state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Identity {
    /// The node's ID.
    pub id: NodeId,
    /// The highest term in which the node has voted or taken data.
    pub current_term: u64,
    /// The highest position that the node has acknowledged under this ID.
    pub acknowledged: Position,
    /// The node has crashed, and has not caught up since. If its disk has lost the end of the log, the
    /// node cannot know that.
    pub is_unclean: bool,
}

impl Identity {
    /// Reads `ID,TERM,POSITION,UNCLEAN`.
    pub fn parse(text: &str) -> Option<Self> {
        let mut fields = text.split(',');
        Some(Self {
            id: NodeId::parse(fields.next()?)?,
            current_term: parse_term(fields.next()?)?,
            acknowledged: Position::parse(fields.next()?)?,
            is_unclean: fields.next() == Some("true"),
        })
    }
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{},{},{},{}", self.id, self.current_term, self.acknowledged, self.is_unclean)
    }
}

#[cfg(test)]
#[test]
fn the_messages_of_version_0_1_are_read_also_with_further_fields() {
    const STATUS: &str = "66799bde70774b9d,1,3,5765627a27bdd512,2:2654,77,2:2000,false,16,true";

    let requests = [("VOTE", "3 true 9456729601f3a5a3,"), ("HEARTBEAT", "3 true db-0:6379 900")];
    for (option, rest) in requests {
        let text = format!("{STATUS} {rest}");
        let request = Request::parse(option, &text).unwrap();
        assert_eq!(request.to_string(), text);
        assert_eq!(Request::parse(option, &format!("{STATUS},new {rest} new")), Some(request));
    }

    let response = Response::parse(&format!("yes {STATUS},new new")).unwrap();
    assert_eq!(response.to_string(), format!("yes {STATUS}"));
}
