//! Effects of faults, and actions of operators.

use std::collections::BTreeMap;

use ochre_base::rng::Rng;
use ochre_cluster::file::{Entry, Saved};
use ochre_cluster::view::Node;
use ochre_cluster::{Input, Machine, NodeId as Id, Order};

use super::{Event, World, config, data, ip_of, now_of};
use crate::faults::Fault;
use crate::{NodeId, Time};

/// A slot that an operator moves key by key.
#[derive(Debug, Clone, Copy)]
pub(super) struct Move {
    pub(super) slot: u16,
    pub(super) from: NodeId,
    pub(super) to: NodeId,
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
        (node.ip, node.port, node.bus_port) = (ip_of(at), 6379, 16_379);
        let primary = at % primaries;
        node.shard = ids[primary];
        if at >= primaries {
            (node.is_replica, node.primary) = (true, Some(ids[primary]));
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
                self.net.of(node).into_iter().for_each(|conn| self.close(conn, None));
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
                    self.moves.push(Move { slot, from, to, step: 0, until });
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
        let replicated = slot.map(|_| order.words.clone());
        self.refused = false;
        self.input(node, Input::Command { ticket: 1, orders: vec![order] });
        // Replicate the command, so that a promoted replica knows of the move.
        if let Some(words) = replicated.filter(|_| !self.refused) {
            for follower in 0..self.nodes.len() {
                if self.copies(follower, node) {
                    self.input(follower, Input::Replicated { words: words.clone() });
                }
            }
        }
        !self.refused
    }

    fn id(&self, node: NodeId) -> Option<Id> {
        Some(self.nodes[node].machine.as_ref()?.view().me().id)
    }

    /// Advances each slot move by one step. Failed steps are retried.
    pub(super) fn go_on_with_moves(&mut self) {
        for at in (0..self.moves.len()).rev() {
            let step = self.moves[at];
            let (Some(from), Some(to)) = (self.id(step.from), self.id(step.to)) else { continue };
            let Move { slot, .. } = step;
            let is_done = match step.step {
                0 => self.order(step.to, &format!("SETSLOT {slot} IMPORTING {from}")),
                1 => self.order(step.from, &format!("SETSLOT {slot} MIGRATING {to}")),
                2 => self.move_keys(&step),
                3 => self.order(step.to, &format!("SETSLOT {slot} NODE {to}")),
                _ => self.order(step.from, &format!("SETSLOT {slot} NODE {to}")),
            };
            // The slot has moved once the target owns it, even if the source fails before step 4.
            if is_done && step.step == 3 {
                self.moved.insert(slot);
            }
            match is_done {
                true if step.step == 4 => drop(self.moves.remove(at)),
                true => self.moves[at].step += 1,
                false if self.now() > step.until => drop(self.moves.remove(at)),
                false => {}
            }
        }
    }
}
