//! Known nodes, and the owner of each slot.
//!
//! Nodes are in a slab, so that a slot's owner and a failure report take two bytes. A [`Key`] is
//! reused after its node is removed, so `Machine::remove_node` removes all references to the key
//! first.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Index, IndexMut};
use std::sync::Arc;

use ochre_base::clock::MonoTime;

use crate::LinkId;
use crate::id::NodeId;
use crate::view;
use crate::{SLOTS, SlotSet};

/// Index of a node in the slab.
pub(crate) type Key = u16;

/// Reserved key that refers to no node.
pub(crate) const NO_KEY: Key = Key::MAX;

/// A known node and its monitoring state. Times use the monotonic clock.
#[derive(Debug, Clone)]
pub(crate) struct Node {
    /// The node's client-visible state. Its times and ranges are only filled in when a view is
    /// published.
    pub(crate) facts: view::Node,
    /// The node's slots.
    pub(crate) slots: SlotSet,
    /// Values of nodes.conf that this version does not understand.
    pub(crate) unknown: String,
    /// Time at which the node was added.
    pub(crate) added_at: MonoTime,
    /// Time of the oldest PING without an answer.
    pub(crate) ping_sent: Option<MonoTime>,
    /// Time of the last PONG, including PONGs reported by gossip.
    pub(crate) pong_at: Option<MonoTime>,
    /// Time of the node's last message of any kind.
    pub(crate) heard_at: Option<MonoTime>,
    /// Time at which the node was marked as failed.
    pub(crate) failed_at: Option<MonoTime>,
    /// Time at which the node last reported itself as failed, to yield to a replica that is ahead.
    pub(crate) yielded_at: Option<MonoTime>,
    /// The configuration epoch in the last heartbeat in which the node has claimed slots itself.
    pub(crate) claim_epoch: Option<u64>,
    /// The time of each voting primary's last failure report about the node.
    pub(crate) reports: BTreeMap<Key, MonoTime>,
    /// The nodes that reach this one, although it has long been marked as failed here.
    pub(crate) witnesses: BTreeSet<Key>,
    /// The outbound connection.
    pub(crate) link: Option<LinkId>,
    /// The inbound connection.
    pub(crate) inbound: Option<LinkId>,
    /// Start of the last connection attempt.
    pub(crate) tried_at: Option<MonoTime>,
    /// Time since which there has been no inbound connection.
    pub(crate) inbound_lost_at: MonoTime,
    /// Capabilities that the node advertises: the bits of `wire::flags` from 1024 upward.
    pub(crate) capabilities: u16,
    /// Whether a MEET has to be sent instead of a PING.
    pub(crate) needs_meet: bool,
    /// Whether this is a seed address: a node there is only trusted if it is known already.
    pub(crate) is_probe: bool,
    /// Whether replicas may migrate to this primary if it has none (`migrate-to`).
    pub(crate) wants_replicas: bool,
    /// Time since which the primary has had slots but no working replica.
    pub(crate) orphaned_at: Option<MonoTime>,
    /// Time of the last DNS lookup of the node's host name.
    pub(crate) resolved_at: Option<MonoTime>,
}

impl Node {
    pub(crate) fn new(facts: view::Node, now: MonoTime) -> Self {
        Self {
            facts,
            slots: SlotSet::default(),
            unknown: String::new(),
            added_at: now,
            ping_sent: None,
            pong_at: None,
            heard_at: None,
            failed_at: None,
            yielded_at: None,
            claim_epoch: None,
            reports: BTreeMap::new(),
            witnesses: BTreeSet::new(),
            link: None,
            inbound: None,
            tried_at: None,
            inbound_lost_at: now,
            capabilities: 0,
            needs_meet: false,
            is_probe: false,
            wants_replicas: false,
            orphaned_at: None,
            resolved_at: None,
        }
    }

    /// Whether the node is a voting primary.
    pub(crate) fn votes(&self) -> bool {
        !self.facts.is_replica && !self.slots.is_empty()
    }

    pub(crate) fn is_failed(&self) -> bool {
        self.facts.health == view::Health::Failed
    }

    pub(crate) fn is_up(&self) -> bool {
        self.facts.health == view::Health::Up
    }

    /// Name for log lines: `<id> (<node name or address>)`.
    pub(crate) fn shown(&self) -> String {
        let view::Node { id, nodename, ip, port, .. } = &self.facts;
        if !nodename.is_empty() {
            format!("{id} ({nodename})")
        } else if ip.contains(':') {
            format!("{id} ([{ip}]:{port})")
        } else {
            format!("{id} ({ip}:{port})")
        }
    }
}

/// The known nodes and the slot owners.
#[derive(Debug)]
pub(crate) struct Nodes {
    slab: Vec<Option<Node>>,
    keys: BTreeMap<NodeId, Key>,
    owners: Box<[Key; SLOTS]>,
    /// Slots whose owner does not claim them any more. They stay with it until another node claims them.
    pub(crate) unclaimed: SlotSet,
}

impl Default for Nodes {
    fn default() -> Self {
        Self {
            slab: Vec::new(),
            keys: BTreeMap::new(),
            owners: Box::new([NO_KEY; SLOTS]),
            unclaimed: SlotSet::default(),
        }
    }
}

impl Index<Key> for Nodes {
    type Output = Node;

    fn index(&self, key: Key) -> &Node {
        // Removing a node also removes all references to its key.
        self.slab[usize::from(key)].as_ref().expect("the key of a known node")
    }
}

impl IndexMut<Key> for Nodes {
    fn index_mut(&mut self, key: Key) -> &mut Node {
        self.slab[usize::from(key)].as_mut().expect("the key of a known node")
    }
}

impl Nodes {
    pub(crate) fn len(&self) -> usize {
        self.keys.len()
    }

    pub(crate) fn find(&self, id: &NodeId) -> Option<Key> {
        self.keys.get(id).copied()
    }

    /// The slab indices of all nodes, ordered by node ID.
    pub(crate) fn keys(&self) -> Vec<Key> {
        self.keys.values().copied().collect()
    }

    /// The nodes in the order of their ids.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Key, &Node)> {
        self.keys.values().map(|key| (*key, &self[*key]))
    }

    /// Adds a node. `None` if there are too many or its id is known.
    pub(crate) fn add(&mut self, node: Node) -> Option<Key> {
        let id = node.facts.id;
        if self.len() >= crate::NODES_MAX || self.keys.contains_key(&id) {
            return None;
        }
        let free = self.slab.iter().position(Option::is_none);
        let at = free.unwrap_or_else(|| {
            self.slab.push(None);
            self.slab.len() - 1
        });
        self.slab[at] = Some(node);
        let key = at as Key;
        self.keys.insert(id, key);
        Some(key)
    }

    /// Removes a node, unassigns its slots and withdraws its failure reports.
    pub(crate) fn remove(&mut self, key: Key) -> Option<Node> {
        let node = self.slab[usize::from(key)].take()?;
        self.keys.remove(&node.facts.id);
        for slot in node.slots.iter() {
            self.owners[usize::from(slot)] = NO_KEY;
        }
        for other in self.slab.iter_mut().flatten() {
            other.reports.remove(&key);
            other.witnesses.remove(&key);
        }
        Some(node)
    }

    /// Replaces a node's temporary handshake ID with its real ID.
    pub(crate) fn rename(&mut self, key: Key, id: NodeId) {
        let old = std::mem::replace(&mut self[key].facts.id, id);
        self.keys.remove(&old);
        self.keys.insert(id, key);
    }

    pub(crate) fn owner(&self, slot: u16) -> Option<Key> {
        let key = self.owners[usize::from(slot)];
        (key != NO_KEY).then_some(key)
    }

    /// Assigns a slot to `owner`, or unassigns it for `None`.
    pub(crate) fn set_owner(&mut self, slot: u16, owner: Option<Key>) {
        if let Some(old) = self.owner(slot) {
            debug_assert!(self[old].slots.contains(slot), "the two records of ownership differ");
            self[old].slots.remove(slot);
        }
        self.unclaimed.remove(slot);
        self.owners[usize::from(slot)] = owner.unwrap_or(NO_KEY);
        if let Some(new) = owner {
            self[new].slots.insert(slot);
        }
    }

    /// Number of voting primaries.
    pub(crate) fn size(&self) -> usize {
        self.iter().filter(|(_, node)| node.votes()).count()
    }

    /// The slab indices of a node's replicas.
    pub(crate) fn replicas(&self, id: &NodeId) -> Vec<Key> {
        let follows = |(_, node): &(Key, &Node)| node.facts.primary.as_ref() == Some(id);
        self.iter().filter(follows).map(|(key, _)| key).collect()
    }

    /// For each node, by slab index, the number of its replicas that are not known to be down.
    pub(crate) fn working_replicas(&self) -> Vec<usize> {
        let mut counts = vec![0; self.slab.len()];
        let up = self.slab.iter().flatten().filter(|node| node.is_up());
        for primary in up.filter_map(|node| self.find(node.facts.primary.as_ref()?)) {
            counts[usize::from(primary)] += 1;
        }
        counts
    }

    /// Owner of each slot as an index into the nodes in the order of their ids.
    pub(crate) fn owners_by_rank(&self) -> Arc<[view::NodeIndex; SLOTS]> {
        let mut ranks = vec![view::NO_OWNER; self.slab.len()];
        for (rank, key) in self.keys.values().enumerate() {
            ranks[usize::from(*key)] = rank as view::NodeIndex;
        }
        let rank = |key: &Key| ranks.get(usize::from(*key)).copied().unwrap_or(view::NO_OWNER);
        let mut owners = [view::NO_OWNER; SLOTS];
        for (to, key) in owners.iter_mut().zip(self.owners.iter()) {
            *to = rank(key);
        }
        Arc::new(owners)
    }
}
