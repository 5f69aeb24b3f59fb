//! The membership: the entry in the log that names a group, its term and its members.
//!
//! The text form is `ochre-membership GROUP TERM ID@HOST:PORT...`. The stream carries it as the argument
//! of a PING, which Redis and Valkey ignore. The bare word `ochre-membership` ends the group.

use std::fmt;
use std::sync::Arc;

use super::Slots;
use super::founding::PREDECESSORS_MAX;

/// The first word of a membership's text. Alone, it is the entry that ends a group.
pub const MARK: &str = "ochre-membership";
/// Maximum number of members: 2K + 1 for the largest K.
const MEMBERS_MAX: usize = 5;
/// Maximum length of a host name, in bytes.
const HOST_MAX: usize = 255;

/// The random name of a node. A node that may have forgotten anything takes a new one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct NodeId(pub u64);

impl NodeId {
    /// Reads the hexadecimal form.
    pub fn parse(text: &str) -> Option<Self> {
        u64::from_str_radix(text, 16).ok().map(Self)
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// The address of a node's client port.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Address {
    /// A host name or an IP address, without brackets.
    pub host: String,
    /// The TCP or TLS port.
    pub port: u16,
}

impl Address {
    /// Reads `HOST:PORT`.
    pub fn parse(text: &str) -> Option<Self> {
        let (host, port) = text.rsplit_once(':')?;
        let is_plain = host.bytes().all(|byte| byte.is_ascii_graphic() && !b",=".contains(&byte));
        if !is_plain || host.len() > HOST_MAX {
            return None;
        }
        Some(Self { host: host.trim_matches(['[', ']']).to_owned(), port: port.parse().ok()? })
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

/// The place of a data set in its group's history. The default is the lowest, and means "unknown".
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// The term of the newest membership in the data.
    pub term: u64,
    /// The replication offset.
    pub offset: u64,
}

impl Position {
    /// Whether the data is a prefix of some leader's log.
    pub fn is_known(self) -> bool {
        self.term > 0
    }

    /// Reads `TERM:OFFSET`.
    pub fn parse(text: &str) -> Option<Self> {
        let (term, offset) = text.split_once(':')?;
        Some(Self { term: parse_term(term)?, offset: offset.parse().ok()? })
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.term, self.offset)
    }
}

/// Reads a term. The limit leaves room to count on.
pub(super) fn parse_term(text: &str) -> Option<u64> {
    text.parse().ok().filter(|term| *term < u64::MAX / 2)
}

/// A node that counts towards a quorum.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// Only votes and acknowledgements under this ID count.
    pub id: NodeId,
    /// The address at which the leader has last seen the node.
    pub address: Address,
}

/// The founding of a group from `group-peers`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Founding {
    /// The term of the group's first entry. It is above all terms of the predecessors.
    pub term: u64,
    /// Not all listed nodes have stored the first entry yet, so the group does not serve.
    pub is_pending: bool,
    /// The date of the founding, in Unix seconds.
    pub unix_s: i64,
    /// The groups that this one has replaced, the newest first. Writes of theirs may be lost.
    pub predecessors: Vec<NodeId>,
}

impl Founding {
    /// Reads `TERM,PENDING,DATE,PREDECESSOR...`.
    fn parse(text: &str) -> Option<Self> {
        let mut fields = text.split(',');
        Some(Self {
            term: parse_term(fields.next()?)?,
            is_pending: fields.next()?.parse().ok()?,
            unix_s: fields.next()?.parse().ok()?,
            predecessors: fields
                .take(PREDECESSORS_MAX)
                .map(NodeId::parse)
                .collect::<Option<_>>()?,
        })
    }
}

impl fmt::Display for Founding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{},{},{}", self.term, self.is_pending, self.unix_s)?;
        self.predecessors.iter().try_for_each(|group| write!(f, ",{group}"))
    }
}

/// The members of a group, from one entry in the log to the next membership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Membership {
    /// The group's name, which is made from the ID of its first leader.
    pub group: NodeId,
    /// The term of the leader that wrote the entry. It is 0 on a node whose data has no known
    /// position. Such a node keeps the membership only to find its group.
    pub term: u64,
    /// The members, at least one.
    pub members: Vec<Member>,
    /// The group's hash slots, in a cluster.
    pub slots: Arc<Slots>,
    /// Set if the group was founded from `group-peers`.
    pub founding: Option<Founding>,
}

impl Membership {
    /// Reads the text form. Returns `None` for the end of a group, and for any other text.
    pub fn parse(text: &str) -> Option<Self> {
        let mut words = text.strip_prefix(MARK)?.split_ascii_whitespace();
        let group = NodeId::parse(words.next()?)?;
        let term = parse_term(words.next()?)?;

        let mut members = Vec::new();
        let mut slots = Slots::default();
        let mut founding = None;
        for word in words {
            if let Some(text) = word.strip_prefix("founded=") {
                founding = Some(Founding::parse(text)?);
                continue;
            }
            if let Some((name, value)) = word.split_once('=') {
                slots.parse_word(name, value)?;
                continue;
            }
            let (id, address) = word.split_once('@')?;
            members.push(Member { id: NodeId::parse(id)?, address: Address::parse(address)? });
        }

        (1..=MEMBERS_MAX).contains(&members.len()).then_some(Self {
            group,
            term,
            members,
            slots: slots.into(),
            founding,
        })
    }

    /// Whether the group's founding has yet to reach all listed nodes.
    pub fn is_pending(&self) -> bool {
        self.founding.as_ref().is_some_and(|founding| founding.is_pending)
    }

    /// Whether the node with this ID is a member.
    pub fn has(&self, id: NodeId) -> bool {
        self.members.iter().any(|member| member.id == id)
    }

    /// The position of data that has this membership, and ends at `offset`.
    pub fn position(&self, offset: u64) -> Position {
        if self.term == 0 { Position::default() } else { Position { term: self.term, offset } }
    }

    /// Whether `agrees` holds for a quorum: more than half of the members.
    pub(super) fn has_quorum(&self, agrees: impl Fn(&Member) -> bool) -> bool {
        2 * self.members.iter().filter(|member| agrees(member)).count() > self.members.len()
    }

    /// The highest value that a quorum of the members has reached.
    pub(super) fn quorum_value<T: Ord + Copy>(&self, value: impl Fn(&Member) -> T) -> T {
        let mut values = Vec::from_iter(self.members.iter().map(value));
        values.sort_unstable();
        values[(values.len() - 1) / 2]
    }
}

impl fmt::Display for Membership {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{MARK} {} {}", self.group, self.term)?;
        self.members
            .iter()
            .try_for_each(|member| write!(f, " {}@{}", member.id, member.address))?;
        self.founding.iter().try_for_each(|founding| write!(f, " founded={founding}"))?;
        self.slots.fmt(f)
    }
}
