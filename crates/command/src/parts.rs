//! The split of a command into parts, one for each primary of a cluster.
//!
//! The handler of a command with the flag `ALL_NODES` runs in one of three [`Role`]s. The node that the
//! client has asked is the **coordinator**. Its handler holds no lock, asks the [`Cluster`] for the parts,
//! and merges them. Each primary runs the same handler with the same arguments, and computes its **part**.
//!
//! The engine makes sure that the parts cover each key once. `docs/internals/search-cluster.md` has the rules.

use std::fmt::Debug;

use ochre_base::slot::{SLOTS, slot_of};

use crate::data::Data;
use crate::outcome::{ReplyError, Result};
use crate::wire_enum;

/// A handler's share of its command.
#[derive(Debug, Default)]
pub enum Role {
    /// The handler does all the work: outside a cluster, in a transaction or script, and for a primary's stream.
    #[default]
    Alone,
    /// The handler computes this node's part, and writes no reply.
    Part(Box<Part>),
    /// The handler merges the parts, and must not touch this node's keys.
    Coordinator(Box<dyn Cluster>),
}

/// One node's part of a command.
#[derive(Debug, Default)]
pub struct Part {
    /// The coordinator's [`Call::request`].
    pub request: Vec<u8>,
    /// The ascending ranges of the slots whose keys count.
    pub slots: Vec<(u16, u16)>,
    /// The sorted names in those slots that another part counts.
    pub skipped: Vec<Vec<u8>>,
    /// The handler's result for the coordinator.
    pub answer: Vec<u8>,
}

impl Part {
    /// Whether the part answers for keys of this slot.
    pub fn has_slot(&self, slot: u16) -> bool {
        let next = self.slots.get(self.slots.partition_point(|(_, last)| *last < slot));
        next.is_some_and(|(first, _)| *first <= slot)
    }

    /// Whether the part answers for this key.
    pub fn has_key(&self, name: &[u8]) -> bool {
        self.has_slot(slot_of(name))
            && self.skipped.binary_search_by(|it| it[..].cmp(name)).is_err()
    }
}

/// The keys that a command concerns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// All keys of the cluster.
    All,
    /// The keys of one hash slot.
    Slot(u16),
}
wire_enum!(Scope { 0 => All, 1 => Slot(slot) });

impl Scope {
    /// The scope's slots.
    pub fn slots(self) -> std::ops::RangeInclusive<u16> {
        match self {
            Self::All => 0..=SLOTS as u16 - 1,
            Self::Slot(slot) => slot..=slot,
        }
    }
}

/// A command for other nodes.
#[derive(Debug, Clone, Copy, Default)]
pub struct Call<'a> {
    /// The arguments, name first.
    pub args: &'a [&'a [u8]],
    /// Bytes for the handler there.
    pub request: &'a [u8],
    /// The handler's time limit in milliseconds; 0 for none.
    pub timeout_ms: u64,
    /// If a node's index is still being built, the call fails, and the engine repeats the command later.
    pub needs_index: bool,
}

/// A coordinator's access to the nodes, its own included. Each call blocks, and fails if any node does.
pub trait Cluster: Send + Debug {
    /// The answers of parts that cover each key of `scope` once. A part may run more than once.
    fn gather(&mut self, scope: Scope, call: Call<'_>) -> Result<Vec<Vec<u8>>>;

    /// The answers of these nodes in their order, to a call that concerns no key.
    fn ask(&mut self, nodes: &[&str], call: Call<'_>) -> Result<Vec<Vec<u8>>>;

    /// Makes a node the coordinator, with all rights. Returns its encoded reply.
    fn forward(&mut self, node: &str, call: Call<'_>) -> Result<Vec<u8>>;

    /// The request of the node that has forwarded this command, if one has.
    fn forwarded(&self) -> Option<&[u8]>;

    /// Whether a call has failed because a node is still building its index: see [`Call::needs_index`].
    fn awaits_index(&self) -> bool;
}

/// The cluster as this node sees it.
#[derive(Debug, Clone, Default)]
pub struct Topology {
    /// This node.
    pub me: Node,
    /// All nodes, with this one.
    pub nodes: Vec<Node>,
}

/// A node of the cluster.
#[derive(Debug, Clone, Default)]
pub struct Node {
    /// 40 hexadecimal digits.
    pub id: String,
    /// The node is no replica.
    pub is_primary: bool,
    /// The lowest slot that it owns.
    pub first_slot: Option<u16>,
    /// The node's configuration epoch.
    pub epoch: u64,
    /// An atomic migration runs between that node and this one.
    pub is_migration_partner: bool,
}

impl Data<'_> {
    /// The command's part, in that role.
    pub fn part(&mut self) -> Option<&mut Part> {
        if let Role::Part(part) = &mut self.work.role { Some(part) } else { None }
    }

    /// The other nodes, in the role of the coordinator.
    pub fn cluster(&mut self) -> Option<&mut Box<dyn Cluster>> {
        if let Role::Coordinator(cluster) = &mut self.work.role { Some(cluster) } else { None }
    }

    /// Fails if the command runs alone in a cluster, and other nodes may have keys of `scope`.
    pub fn check_scope(&self, scope: Scope) -> Result {
        if matches!(self.work.role, Role::Alone) && !self.env.server.has_all_keys(scope) {
            return Err(ReplyError::fixed(
                "ERR A query in a transaction or script needs all its slots on this node, with none moving",
            ));
        }
        Ok(())
    }
}
