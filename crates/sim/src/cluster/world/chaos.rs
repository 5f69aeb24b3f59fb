//! Effects of faults, and actions of operators.

use std::collections::BTreeMap;

use ochre_base::rng::Rng;
use ochre_cluster::file::{Entry, Saved};
use ochre_cluster::setslot::{Action, SetSlot};
use ochre_cluster::view::Node;
use ochre_cluster::{Input, Machine, NodeId as Id, Order, Replicated};

use super::{Event, Process, World, config, data, ip_of, now_of};
use crate::faults::Fault;
use crate::{NodeId, Time};

/// A slot that an operator moves key by key.
#[derive(Debug, Clone, Copy)]
pub(super) struct Move {
    pub(super) slot: u16,
    pub(super) from: NodeId,
    pub(super) to: NodeId,
    /// The shards of `from` and `to`.
    shards: [Option<Id>; 2],
    /// Number of steps that are done.
    pub(super) step: usize,
    /// Time after which the operator gives up.
    pub(super) until: Time,
}

/// Generates `count` node IDs.
pub(super) fn ids(count: usize) -> Vec<Id> {
    let mut rng = Rng::new(1);
    (0..count).map(|_| Id::random(&mut rng)).collect()
}

/// nodes.conf of each node of a cluster in which the slots are shared evenly.
pub(crate) fn first_files(primaries: usize, count: usize) -> Vec<String> {
    let ids = ids(count);
    let node = |at: usize| {
        let mut node = Node::new(ids[at]);
        node.ip = ip_of(at);
        node.port = 6379;
        node.bus_port = 16_379;
        let primary = at % primaries;
        node.shard = ids[primary];
        if at >= primaries {
            node.is_replica = true;
            node.primary = Some(ids[primary]);
        } else {
            let first = |at: usize| (at * 16_384 / primaries) as u16;
            node.ranges = [(first(at), first(at + 1) - 1)].into();
            node.config_epoch = at as u64 + 1;
        }
        Entry { node, unknown: String::new() }
    };
    let file = |myself: &Id| Saved {
        myself: *myself,
        nodes: (0..count).map(node).collect(),
        migrating: BTreeMap::new(),
        importing: BTreeMap::new(),
        current_epoch: primaries as u64,
        last_vote_epoch: 0,
        unknown_vars: String::new(),
    };
    ids.iter().map(|id| file(id).text(false)).collect()
}

impl Process {
    /// The node's shard; `None` while it is down.
    fn shard(&self) -> Option<Id> {
        Some(self.machine.as_ref()?.view().me().shard)
    }
}

impl World {
    pub(super) fn start(&mut self, node: NodeId) {
        let seed = self.rng.next_u64();
        let now = now_of(self.now());
        let process = &mut self.nodes[node];
        match Machine::new(config(), Some(&process.disk), seed, now) {
            Ok(mut machine) => {
                machine.plant(self.mutation);
                process.machine = Some(machine);
            }
            Err(error) => {
                let what = format!("node {node} cannot read its file: {error}");
                self.seen.broken("C3", self.queue.now(), what);
                return;
            }
        }
        process.life += 1;
        process.paused_until = 0;
        process.data.restart();
        let life = process.life;
        let delay = self.rng.below(100) as Time;
        self.queue.after(delay, Event::Tick(node, life));
    }

    pub(super) fn crash(&mut self, node: NodeId, for_ms: Time) {
        if !self.is_up(node) {
            return;
        }
        if self.trace {
            println!("{:7} node {node} crashes for {for_ms} ms", self.now());
        }
        self.nodes[node].machine = None;
        self.nodes[node].life += 1;
        for conn in self.net.of(node) {
            self.close(conn, None);
        }
        self.queue.after(for_ms, Event::Restart(node));
    }

    pub(super) fn begin(&mut self, fault: Fault) {
        if self.trace {
            println!("{:7} {fault:?}", self.now());
        }
        match fault {
            Fault::Crash(node, for_ms) => self.crash(node, for_ms),
            Fault::Pause(node, for_ms) => {
                let until = self.now() + for_ms;
                let process = &mut self.nodes[node];
                process.paused_until = process.paused_until.max(until);
            }
            Fault::Divide(sides, for_ms) => {
                self.partition += 1;
                self.net.divide(sides);
                self.queue.after(for_ms, Event::Heal(self.partition));
            }
            Fault::Weather(weather, for_ms) => {
                self.storm += 1;
                self.net.weather = weather;
                self.queue.after(for_ms, Event::Calm(self.storm));
            }
            Fault::Cut(node) => {
                for conn in self.net.of(node) {
                    self.close(conn, None);
                }
            }
            Fault::Special(number) if self.scenario.restarts_empty => {
                let node = (number % self.nodes.len() as u64) as NodeId;
                self.crash(node, 20 + (number % 701) as Time);
                self.nodes[node].data.lose();
            }
            Fault::Special(number) => self.operate(number),
        }
    }

    /// Performs the operator action selected by `number`.
    fn operate(&mut self, number: u64) {
        let mut rng = Rng::new(number);
        let node = rng.below(self.nodes.len() as u64) as NodeId;
        // Allow time for the action to take effect.
        self.last_fault_end = self.last_fault_end.max(self.now() + 5000);
        match rng.below(6) {
            0 | 1 => drop(self.order(node, "FAILOVER")),
            2 if self.scenario.forces => drop(self.order(node, "FAILOVER FORCE")),
            3 if self.scenario.forces => drop(self.order(node, "FAILOVER TAKEOVER")),
            _ => {
                let slot = data::slot(rng.next_u64());
                let to = rng.below(self.nodes.len() as u64) as NodeId;
                let leads =
                    |node: NodeId| self.is_up(node) && self.nodes[node].data.follows.is_none();
                let from = self.owner_of(slot).filter(|from| *from != to && leads(to));
                let Some(from) = from else { return };
                let until = self.now() + 30_000;
                if self.moves.iter().all(|other| other.slot != slot) {
                    let shards = [from, to].map(|node| self.nodes[node].shard());
                    self.moves.push(Move { slot, from, to, shards, step: 0, until });
                }
            }
        }
    }

    fn owner_of(&self, slot: u16) -> Option<NodeId> {
        (0..self.nodes.len()).find(|node| {
            let machine = self.nodes[*node].machine.as_ref();
            machine.is_some_and(|machine| machine.view().is_mine(slot))
        })
    }

    /// Runs a command on a node. Returns false if the node is down or refuses it.
    fn order(&mut self, node: NodeId, text: &str) -> bool {
        if !self.is_awake(node) {
            return false;
        }
        if self.trace {
            println!("{:7} node {node} is told: {text}", self.now());
        }
        let words: Vec<Vec<u8>> = text.split(' ').map(|word| word.as_bytes().to_vec()).collect();
        let slot = Order::slot(&words);
        let has_keys = slot.is_some_and(|slot| self.nodes[node].data.slots.contains_key(&slot));
        let order = Order { words, keys: u64::from(has_keys) };
        self.refused = false;
        self.input(node, Input::Command { ticket: 1, orders: vec![order] });
        !self.refused
    }

    /// Runs SETSLOT as the server does: on the replicas first. Returns false if the node refuses
    /// it, or if a replica does not acknowledge it.
    fn set_slot(&mut self, node: NodeId, slot: u16, action: Action) -> bool {
        let step = SetSlot { slot, action };
        let process = &self.nodes[node];
        let keys = u64::from(process.data.slots.contains_key(&slot));
        let is_valid = |machine: &Machine| step.check(&machine.view(), keys).is_ok();
        let is_valid = process.machine.as_ref().is_some_and(is_valid);
        let is_heard = self.reaches_replicas(node);
        let names_other_owner = matches!(action, Action::Node(id) if id != self.ids[node]);
        if !is_valid || !(is_heard || names_other_owner) {
            return false;
        }
        for replica in self.online_replicas(node).into_iter().filter(|_| is_heard) {
            self.copy(replica, node);
            self.input(replica, Input::Replicated(Replicated::Step(step)));
        }
        self.order(node, &String::from_utf8_lossy(&step.command()[1..].join(&b' ')))
    }

    fn id(&self, node: NodeId) -> Option<Id> {
        Some(self.nodes[node].machine.as_ref()?.view().me().id)
    }

    /// Runs GETKEYSINSLOT on an emptied slot, whose reply waits for the replicas.
    fn confirm_empty(&mut self, node: NodeId) -> bool {
        let is_confirmed = self.reaches_replicas(node);
        if is_confirmed {
            for replica in self.online_replicas(node) {
                self.copy(replica, node);
            }
        }
        is_confirmed
    }

    /// Lets the operator continue a move on the successors of demoted nodes. If keys are left, the
    /// move starts again, as with `redis-cli --cluster fix`.
    fn follow_failovers(&mut self, at: usize) {
        let Move { from, to, step, shards, .. } = &mut self.moves[at];
        for (end, shard) in [from, to].into_iter().zip(*shards) {
            let leads = |node: &Process| node.data.follows.is_none() && node.shard() == shard;
            let is_demoted = self.nodes[*end].data.follows.is_some();
            let Some(successor) = is_demoted.then(|| self.nodes.iter().position(leads)).flatten()
            else {
                continue;
            };
            *end = successor;
            if *step <= 2 {
                *step = 0;
            }
        }
    }

    /// Sometimes crashes the source or the target. Random faults rarely fall between two steps.
    fn maybe_crash_an_end(&mut self, step: &Move) {
        let Some(&node) = [step.from, step.to].get(self.rng.below(16) as usize) else { return };
        let for_ms = 20 + self.rng.below(4000) as Time;
        self.last_fault_end = self.last_fault_end.max(self.now() + for_ms);
        self.crash(node, for_ms);
    }

    /// Advances each slot move by one step. Failed steps are retried.
    pub(super) fn go_on_with_moves(&mut self) {
        for at in (0..self.moves.len()).rev() {
            self.follow_failovers(at);
            let step = self.moves[at];
            let Some(from) = self.id(step.from) else { continue };
            let Some(to) = self.id(step.to) else { continue };
            let Move { slot, .. } = step;
            let is_done = match step.step {
                0 => self.set_slot(step.to, slot, Action::Importing(from)),
                1 => self.set_slot(step.from, slot, Action::Migrating(to)),
                2 => self.move_keys(&step) && self.confirm_empty(step.from),
                3 => self.set_slot(step.to, slot, Action::Node(to)),
                _ => self.set_slot(step.from, slot, Action::Node(to)),
            };
            // The slot has moved once the target owns it, even if the source fails before step 4.
            if is_done && step.step == 3 {
                self.moved.insert(slot);
            }
            if is_done {
                self.maybe_crash_an_end(&step);
            }
            let is_complete = is_done && step.step == 4;
            let has_timed_out = !is_done && self.now() > step.until;
            if is_complete || has_timed_out {
                self.moves.remove(at);
            } else if is_done {
                self.moves[at].step += 1;
            }
        }
    }
}
