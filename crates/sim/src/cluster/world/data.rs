//! A model of the data: numbered writes to some slots.
//!
//! A replica copies everything from its primary several times a second. That is coarser than real
//! replication, but enough to see which writes a failover loses.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ochre_cluster::{Facts, Input, Replicated};

use super::{NODE_TIMEOUT, World, chaos};
use crate::{NodeId, Time};

/// Number of slots that receive writes, spread across all primaries.
const SLOTS_WRITTEN: u64 = 16;

pub(super) fn slot(number: u64) -> u16 {
    (number % SLOTS_WRITTEN * (16_384 / SLOTS_WRITTEN) + 7) as u16
}

/// The data of a node.
#[derive(Debug, Default)]
pub(super) struct Data {
    /// The primary from which this node replicates.
    pub(super) follows: Option<NodeId>,
    /// Numbers of the writes by slot, in ascending order. Replicas share them until one of them changes.
    pub(super) slots: BTreeMap<u16, Arc<Vec<u64>>>,
    offset: u64,
    /// Time at which the primary was last reached; `None` if its data was never copied.
    synced_at: Option<Time>,
    is_linked: bool,
    /// The server has restarted without its data.
    has_lost_data: bool,
    /// The time until which a primary that has lost its data waits for a failover. Set once a
    /// replica with data has reached it.
    yields_until: Option<Time>,
    /// This replica has reached a primary that has restarted without its data.
    holds_out: bool,
    /// Time until which writes wait for a manual failover.
    pub(super) held_until: Time,
}

impl Data {
    /// Restarts the server as a primary, until its machine assigns the role.
    pub(super) fn restart(&mut self) {
        self.follows = None;
        self.synced_at = None;
        self.held_until = 0;
    }

    /// Drops all data, as a crash without persistence does.
    pub(super) fn lose(&mut self) {
        *self = Self { has_lost_data: true, ..Self::default() };
    }

    pub(super) fn follow(&mut self, primary: NodeId, is_same_shard: bool) {
        self.has_lost_data = false;
        self.synced_at = None;
        if !is_same_shard {
            self.offset = 0;
        }
        self.follows = Some(primary);
        self.is_linked = false;
        self.held_until = 0;
    }

    pub(super) fn drop_slots(&mut self, ranges: &[(u16, u16)]) {
        let is_dropped =
            |slot: &u16| ranges.iter().any(|(first, last)| (first..=last).contains(&slot));
        self.slots.retain(|slot, _| !is_dropped(slot));
    }

    fn holds(&self, slot: u16, number: u64) -> bool {
        self.slots.get(&slot).is_some_and(|numbers| numbers.binary_search(&number).is_ok())
    }

    pub(super) fn facts(&self, now: Time) -> Facts {
        Facts {
            is_in_group: false,
            is_outside_group: false,
            offset: self.offset + 1,
            link_is_up: self.is_linked && self.synced_at.is_some(),
            data_age: self.synced_at.map(|at| now - at),
            cleared_offset: self.has_lost_data.then_some(0),
            awaits_failover: self.holds_out && self.follows.is_some()
                || self.has_lost_data && self.yields_until > Some(now),
        }
    }
}

/// All writes that were acknowledged.
#[derive(Debug, Default)]
pub(super) struct Writes {
    /// The slot of each write, indexed by write number.
    slots: Vec<u16>,
    /// Replicas that the primary knew at each write. A client would pass this number to WAIT.
    replicas: Vec<usize>,
    /// Numbers of the writes that reached all replicas.
    safe: BTreeSet<u64>,
    pub(super) lost: usize,
}

impl Writes {
    pub(super) fn count(&self) -> usize {
        self.slots.len()
    }
}

impl World {
    /// Simulates client writes, each sent to the presumed slot owner.
    pub(super) fn write(&mut self) {
        if self.now() > self.last_fault_end + 5000 {
            return;
        }
        for _ in 0..3 {
            let slot = slot(self.rng.next_u64());
            for node in 0..self.nodes.len() {
                self.write_to(node, slot);
            }
        }
    }

    /// The running replicas that have synchronized with a primary. A partition does not end that.
    pub(super) fn online_replicas(&self, primary: NodeId) -> Vec<NodeId> {
        let is_online = |node: &NodeId| {
            let data = &self.nodes[*node].data;
            self.is_up(*node) && data.follows == Some(primary) && data.synced_at.is_some()
        };
        (0..self.nodes.len()).filter(is_online).collect()
    }

    /// Whether a primary would get acknowledgements from all its online replicas now.
    pub(super) fn reaches_replicas(&self, primary: NodeId) -> bool {
        let answers = |node: NodeId| self.is_awake(node) && self.net.reaches(node, primary);
        self.is_awake(primary) && self.online_replicas(primary).into_iter().all(answers)
    }

    /// Brings a replica up to date. Its first synchronization carries the primary's open slots.
    pub(super) fn copy(&mut self, node: NodeId, primary: NodeId) {
        let now = self.now();
        let source = &self.nodes[primary];
        let Some(view) = source.machine.as_ref().map(|machine| machine.view()) else { return };
        let slots = source.data.slots.clone();
        let offset = source.data.offset;
        let data = &mut self.nodes[node].data;
        data.slots = slots;
        data.offset = offset;
        if data.synced_at.replace(now).is_none() {
            self.input(node, Input::Replicated(Replicated::Snapshot(view.open_slots().collect())));
        }
    }

    /// Whether a node serves: it runs, its cluster is up, and its view is not too old.
    fn serves(&self, node: NodeId) -> bool {
        let machine = self.nodes[node].machine.as_ref().filter(|_| self.is_awake(node));
        machine.is_some_and(|machine| {
            machine.view().is_ok && machine.lease() >= super::now_ms(self.now())
        })
    }

    fn write_to(&mut self, node: NodeId, slot: u16) {
        let now = self.now();
        if !self.serves(node) {
            return;
        }
        let process = &mut self.nodes[node];
        let Some(machine) = &process.machine else { return };
        let view = machine.view();
        let is_moved =
            view.migrating.contains_key(&slot) && !process.data.slots.contains_key(&slot);
        let is_held = process.data.held_until > now;
        if !view.is_mine(slot) || process.data.follows.is_some() || is_held || is_moved {
            return;
        }
        let number = self.writes.slots.len() as u64;
        self.writes.slots.push(slot);
        Arc::make_mut(process.data.slots.entry(slot).or_default()).push(number);
        process.data.offset += 10;
        let silence = now - process.majority_at;
        self.writes.replicas.push(view.replicas(&view.me().id).count());
        if !self.scenario.forces {
            self.seen.write(node, slot, view.me().config_epoch, now);
        }
        if silence > NODE_TIMEOUT + 1000 {
            let what =
                format!("node {node} took a write {silence} ms after it last reached a majority");
            self.seen.broken("C5", now, what);
        }
    }

    /// Copies each primary's data to its replicas.
    pub(super) fn replicate(&mut self) {
        for node in 0..self.nodes.len() {
            let Some(primary) = self.nodes[node].data.follows else { continue };
            let is_reached = self.is_awake(node)
                && self.is_awake(primary)
                && self.net.reaches(node, primary)
                && self.nodes[primary].data.follows.is_none();
            let now = self.now();
            let is_ahead = is_reached && self.nodes[node].data.synced_at.is_some();
            let theirs = &mut self.nodes[primary];
            let is_recovering = theirs.machine.as_ref().is_none_or(|it| it.view().is_recovering);
            let holds_out = is_ahead && is_recovering && theirs.data.has_lost_data;
            if holds_out {
                theirs.data.yields_until.get_or_insert(now + 30_000);
            }
            self.nodes[node].data.holds_out = holds_out;
            let is_reached = is_reached && !is_recovering;
            self.nodes[node].data.is_linked = is_reached;
            if is_reached && self.rng.below(4) > 0 {
                self.copy(node, primary);
            }
        }
        self.note_safe_writes();
    }

    /// Records the writes that have reached a primary and all its replicas.
    fn note_safe_writes(&mut self) {
        for primary in 0..self.nodes.len() {
            let followers: Vec<&Data> = self
                .nodes
                .iter()
                .map(|process| &process.data)
                .filter(|data| data.follows == Some(primary))
                .collect();
            let data = &self.nodes[primary].data;
            // A client is told that replicas have its write (WAIT) only while the primary serves.
            if data.follows.is_some() || followers.is_empty() || !self.serves(primary) {
                continue;
            }
            let Some(machine) = &self.nodes[primary].machine else { continue };
            let view = machine.view();
            for (slot, numbers) in data.slots.iter().filter(|(slot, _)| view.is_mine(**slot)) {
                let newest =
                    numbers.iter().rev().take_while(|number| !self.writes.safe.contains(number));
                let is_everywhere = |number: &&u64| {
                    followers.len() >= self.writes.replicas[**number as usize]
                        && followers.iter().all(|data| data.holds(*slot, **number))
                };
                let safe: Vec<u64> = newest.filter(is_everywhere).copied().collect();
                if self.trace && !safe.is_empty() {
                    println!("{:7} node {primary} confirms writes {safe:?}", self.now());
                }
                self.writes.safe.extend(safe);
            }
        }
    }

    /// Checks the data invariants after all nodes have converged.
    pub(super) fn check_data(&mut self) {
        let now = self.now();
        let Some(view) = self.nodes[0].machine.as_ref().map(|machine| machine.view()) else {
            return;
        };
        for (number, slot) in self.writes.slots.clone().into_iter().enumerate() {
            let owner = view.owner(slot).and_then(|owner| super::node_at(&owner.ip));
            let Some(owner) = owner else { continue };
            let number = number as u64;
            if self.nodes[owner].data.holds(slot, number) {
                continue;
            }
            self.writes.lost += 1;
            if self.writes.safe.contains(&number) && !self.scenario.forces {
                let what =
                    format!("write {number} to slot {slot} is lost; node {owner} owns the slot");
                self.seen.broken("C6", now, what);
            }
        }
        for node in 0..self.nodes.len() {
            let owner = self.nodes[node].data.follows.unwrap_or(node);
            // A replica that takes over does not know of a slot that its primary has just received by SETSLOT.
            let slots =
                self.nodes[node].data.slots.keys().filter(|slot| !self.moved.contains(slot));
            for slot in slots {
                let is_right =
                    view.owner(*slot).is_some_and(|owns| super::node_at(&owns.ip) == Some(owner));
                if !is_right {
                    let what =
                        format!("node {node} holds keys of slot {slot}, which another node owns");
                    self.seen.broken("C8", now, what);
                    break;
                }
            }
        }
    }

    /// Moves a slot's keys atomically to the target and its replicas. Returns false if a node is
    /// unreachable.
    pub(super) fn move_keys(&mut self, step: &chaos::Move) -> bool {
        let chaos::Move { slot, from, to, .. } = *step;
        let is_there = |node: NodeId| self.is_awake(node) && self.net.reaches(from, node);
        let followers: Vec<NodeId> = (0..self.nodes.len())
            .filter(|node| self.nodes[*node].data.follows == Some(to))
            .collect();
        let leads = |node: NodeId| {
            self.serves(node)
                && self.nodes[node].data.follows.is_none()
                && self.nodes[node].data.held_until <= self.now()
        };
        if ![from, to].into_iter().all(|node| is_there(node) && leads(node))
            || !followers.iter().all(|node| is_there(*node))
        {
            return false;
        }
        let Some(numbers) = self.nodes[from].data.slots.remove(&slot) else { return true };
        self.nodes[from].data.offset += 10;
        for node in followers.into_iter().chain([to]) {
            let data = &mut self.nodes[node].data;
            let here = Arc::make_mut(data.slots.entry(slot).or_default());
            here.extend(numbers.iter());
            here.sort_unstable();
            here.dedup();
            data.offset += 10;
        }
        true
    }
}
