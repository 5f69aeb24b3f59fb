//! A large cluster on a perfect network: bus traffic at rest, and the duration of a failover.
//!
//! Half of the nodes are primaries, each with one replica. The machines exchange real bytes.
//! A message arrives at once, so that the first million PINGs are never in
//! memory together. The times therefore leave out the network's latency.

use std::collections::{BTreeMap, VecDeque};

use ochre_cluster::{Config, Facts, Input, LinkId, Machine, Mutation, Output};

use super::world::{address_of, first_files, node_at, now_of};
use crate::{NodeId, Time};

/// Time between two ticks of a node, in milliseconds.
const TICK: Time = 100;
/// Time for the nodes to connect and warm up, in milliseconds.
const START: Time = 3000;

/// The measurements of one run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Figures {
    /// Messages that a node sends per second at rest, on average.
    pub messages_per_s: u64,
    /// Average bytes that an idle node sends per second.
    pub bytes_per_s: u64,
    /// Milliseconds from the crash of a primary until all nodes serve with its successor.
    pub agreement_ms: Time,
}

#[derive(Default)]
struct Cluster {
    now: Time,
    /// Each node's machine; `None` for a crashed node.
    machines: Vec<Option<Machine>>,
    /// For each node, the other end of each link.
    links: Vec<BTreeMap<LinkId, (NodeId, LinkId)>>,
    last_inbound: LinkId,
    outputs: VecDeque<(NodeId, Output)>,
    messages: u64,
    bytes: u64,
}

impl Cluster {
    fn input(&mut self, node: NodeId, input: Input<'_>) {
        let Some(machine) = &mut self.machines[node] else { return };
        let outputs = machine.handle(now_of(self.now), input);
        self.outputs.extend(outputs.into_iter().map(|output| (node, output)));
    }

    fn open(&mut self, node: NodeId, link: LinkId, ip: &str) {
        let Some(to) = node_at(ip).filter(|to| self.machines[*to].is_some()) else {
            return self.input(node, Input::Closed { link });
        };
        self.last_inbound += 2;
        let near = (node, link);
        let far = (to, self.last_inbound);
        for ((node, link), other) in [(far, near), (near, far)] {
            self.links[node].insert(link, other);
            let local = address_of(node);
            let peer = address_of(other.0);
            self.input(node, Input::Opened { link, local, peer });
        }
    }

    fn close(&mut self, node: NodeId, link: LinkId) {
        if let Some((other, link)) = self.links[node].remove(&link) {
            self.links[other].remove(&link);
            self.input(other, Input::Closed { link });
        }
    }

    fn carry_out(&mut self, node: NodeId, output: Output) {
        match output {
            Output::Open { link, ip, .. } => self.open(node, link, &ip),
            Output::Close { link } => self.close(node, link),
            Output::Send { link, bytes } => {
                self.messages += 1;
                self.bytes += bytes.len() as u64;
                if let Some((to, link)) = self.links[node].get(&link).copied() {
                    self.input(to, Input::Received { link, bytes: &bytes });
                }
            }
            _ => {}
        }
    }

    fn tick(&mut self) {
        self.now += TICK;
        for node in 0..self.machines.len() {
            self.input(node, Input::Tick);
            while let Some((node, output)) = self.outputs.pop_front() {
                self.carry_out(node, output);
            }
        }
    }

    /// Whether all running nodes serve, with `owner` as the owner of slot 0.
    fn agrees_on(&self, owner: NodeId) -> bool {
        self.machines.iter().flatten().map(Machine::view).all(|view| {
            view.is_ok && view.owner(0).and_then(|node| node_at(&node.ip)) == Some(owner)
        })
    }
}

/// Runs a cluster at rest for a node time-out, then crashes a primary. The error names a violation.
pub fn run(nodes: usize, config: &Config, mutation: Option<Mutation>) -> Result<Figures, String> {
    let primaries = nodes / 2;
    let timeout = config.node_timeout;
    let mut cluster = Cluster { links: vec![BTreeMap::new(); nodes], ..Cluster::default() };
    for (node, file) in first_files(primaries, nodes).into_iter().enumerate() {
        let machine = Machine::new(config.clone(), Some(&file), node as u64, now_of(0));
        let mut machine = machine.map_err(|error| error.to_string())?;
        machine.plant(mutation);
        cluster.machines.push(Some(machine));
        cluster.input(
            node,
            Input::Facts(Facts {
                offset: 1,
                link_is_up: true,
                data_age: Some(0),
                ..Facts::default()
            }),
        );
    }
    for _ in 0..START / TICK {
        cluster.tick();
    }
    cluster.messages = 0;
    cluster.bytes = 0;
    while cluster.now < START + timeout {
        cluster.tick();
        if !cluster.agrees_on(0) {
            return Err(format!("a healthy cluster is down at {} ms", cluster.now));
        }
    }
    let rate = |total: u64| total * 1000 / (nodes as u64 * timeout.unsigned_abs());
    let messages_per_s = rate(cluster.messages);
    let bytes_per_s = rate(cluster.bytes);
    let crashed_at = cluster.now;
    cluster.machines[0] = None;
    cluster.links[0].clone().into_keys().for_each(|link| cluster.close(0, link));
    while !cluster.agrees_on(primaries) {
        if cluster.now > crashed_at + 4 * timeout {
            return Err("the nodes do not agree on a successor".into());
        }
        cluster.tick();
    }
    Ok(Figures { messages_per_s, bytes_per_s, agreement_ms: cluster.now - crashed_at })
}
