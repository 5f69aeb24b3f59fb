//! The simulated nodes and their event queue.
//!
//! - [`bus`]: connections and the messages on them; - [`chaos`]: faults and operators;
//! - [`data`]: writes and replication; - [`agreement`]: whether all nodes agree at the end.

mod agreement;
mod bus;
mod chaos;
mod data;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use ochre_base::clock::Now;
use ochre_base::rng::Rng;
use ochre_cluster::{Answer, Config, Input, LinkId, Machine, Mutation, Output, ShardChange};

use super::Outcome;
use super::invariants::Seen;
use super::scenario::{FAULTS, NODE_TIMEOUT, Scenario};
use crate::faults::Fault;
use crate::net::{ConnId, End, Net, Weather};
use crate::queue::Queue;
use crate::{NodeId, Time};
pub(super) use chaos::first_files;
use data::Data;

/// Time after the last fault within which all nodes must agree.
const SETTLE: Time = 90_000;

/// Time for which the agreement must last.
const STABLE: Time = 8000;

/// Interval between rounds of replication, writes and checks.
const DATA_TICK: Time = 50;

pub(super) enum Event {
    Tick(NodeId, u64),
    Data,
    Arrive(ConnId, End),
    Connected(ConnId, End),
    Closed(NodeId, u64, LinkId),
    Paused(NodeId, u64),
    /// A fault begins. Boxed to keep the queue's events small.
    Begin(Box<Fault>),
    Restart(NodeId),
    Heal(u64),
    Calm(u64),
}

struct Process {
    machine: Option<Machine>,
    /// nodes.conf as it was synced.
    disk: String,
    /// Highest epoch in the synced nodes.conf.
    saved_epoch: u64,
    /// Generation number, incremented at each start.
    life: u64,
    /// The node's connections, by link ID.
    links: BTreeMap<LinkId, (ConnId, End)>,
    next_inbound: LinkId,
    paused_until: Time,
    /// Last time at which the node reached a majority of the voting primaries.
    majority_at: Time,
    data: Data,
}

/// The state of a cluster simulation.
pub(super) struct World {
    rng: Rng,
    queue: Queue<Event>,
    net: Net,
    scenario: Scenario,
    nodes: Vec<Process>,
    /// The nodes' ids.
    ids: Vec<ochre_cluster::NodeId>,
    /// The link ID of each connection on its accepting side.
    inbound: BTreeMap<ConnId, LinkId>,
    partition: u64,
    storm: u64,
    last_fault_end: Time,
    mutation: Option<Mutation>,
    seen: Seen,
    writes: data::Writes,
    moves: Vec<chaos::Move>,
    agreed_since: Option<Time>,
    /// Whether the last command was refused.
    refused: bool,
    failovers: usize,
    moved: BTreeSet<u16>,
    steps: u64,
    fingerprint: u64,
    trace: bool,
}

/// Time of the monotonic clock, in milliseconds.
fn now_ms(time: Time) -> Time {
    1_000_000 + time
}

pub(super) fn now_of(time: Time) -> Now {
    let ms = now_ms(time);
    Now { unix_ms: ms, steady_ms: ms, unix_us: ms as u64 * 1000, mono_us: ms as u64 * 1000 }
}

/// Address of node 0, as a number.
const FIRST_IP: u32 = Ipv4Addr::new(10, 0, 0, 1).to_bits();

pub(super) fn address_of(node: NodeId) -> IpAddr {
    Ipv4Addr::from_bits(FIRST_IP + node as u32).into()
}

fn ip_of(node: NodeId) -> String {
    address_of(node).to_string()
}

pub(super) fn node_at(ip: &str) -> Option<NodeId> {
    Some(ip.parse::<Ipv4Addr>().ok()?.to_bits().checked_sub(FIRST_IP)? as NodeId)
}

fn config() -> Config {
    Config { node_timeout: NODE_TIMEOUT, manual_failover_timeout: 2000, ..Config::default() }
}

impl World {
    pub(super) fn new(seed: u64, mutation: Option<Mutation>, trace: bool) -> Self {
        let mut rng = Rng::new(seed);
        let mut scenario = Scenario::draw(&mut rng);
        if seed % 10 == 9 {
            scenario = scenario.with_empty_restarts(&mut rng);
        }
        let mut world = Self {
            queue: Queue::default(),
            net: Net::new(scenario.nodes),
            nodes: Vec::new(),
            ids: chaos::ids(scenario.nodes),
            inbound: BTreeMap::new(),
            partition: 0,
            storm: 0,
            last_fault_end: 0,
            mutation,
            seen: Seen::default(),
            writes: data::Writes::default(),
            moves: Vec::new(),
            agreed_since: None,
            refused: false,
            failovers: 0,
            moved: BTreeSet::new(),
            steps: 0,
            fingerprint: seed,
            trace,
            scenario,
            rng,
        };
        if trace {
            println!("{:?}", world.scenario);
        }
        let disks = chaos::first_files(world.scenario.primaries, world.scenario.nodes);
        for (node, disk) in disks.into_iter().enumerate() {
            world.nodes.push(Process {
                machine: None,
                disk,
                saved_epoch: 0,
                life: 0,
                links: BTreeMap::new(),
                next_inbound: 2,
                paused_until: 0,
                majority_at: 0,
                data: Data::default(),
            });
            world.start(node);
        }
        for (at, fault) in std::mem::take(&mut world.scenario.faults) {
            world.last_fault_end = world.last_fault_end.max(at + fault.lasts());
            world.queue.at(at, Event::Begin(Box::new(fault)));
        }
        world.queue.at(0, Event::Data);
        world
    }

    fn now(&self) -> Time {
        self.queue.now()
    }

    fn is_up(&self, node: NodeId) -> bool {
        self.nodes[node].machine.is_some()
    }

    /// Whether a node can handle an event now. A paused node handles its events after it resumes.
    fn is_awake(&self, node: NodeId) -> bool {
        self.is_up(node) && self.nodes[node].paused_until <= self.now()
    }

    pub(super) fn run(mut self) -> Outcome {
        while self.seen.violation.is_none() {
            let Some(event) = self.queue.next_event() else { break };
            self.steps += 1;
            self.fingerprint = (self.fingerprint ^ self.now() as u64).wrapping_mul(0x100_0000_01b3);
            if self.step(event) {
                break;
            }
        }
        Outcome {
            violation: self.seen.violation,
            failovers: self.failovers,
            moves: self.moved.len(),
            writes: self.writes.count(),
            lost: self.writes.lost,
            steps: self.steps,
            fingerprint: self.fingerprint,
        }
    }

    /// Handles one event. Returns true at the end of the run.
    fn step(&mut self, event: Event) -> bool {
        match event {
            Event::Tick(node, life) => self.tick(node, life),
            Event::Data => {
                self.queue.after(DATA_TICK, Event::Data);
                self.look_around();
                self.replicate();
                self.write();
                self.go_on_with_moves();
                return self.look_for_agreement();
            }
            Event::Arrive(conn, end) => self.arrive(conn, end),
            Event::Connected(conn, end) => self.connected(conn, end),
            Event::Closed(node, life, link) => {
                if self.nodes[node].life == life {
                    self.input(node, Input::Closed { link });
                }
            }
            Event::Paused(node, life) => {
                if self.nodes[node].life == life && self.is_awake(node) {
                    self.report(node);
                    self.input(node, Input::WritesPaused);
                }
            }
            Event::Begin(fault) => self.begin(*fault),
            Event::Restart(node) => self.start(node),
            Event::Heal(number) if number == self.partition => self.net.heal(),
            Event::Calm(number) if number == self.storm => self.net.weather = Weather::fair(),
            Event::Heal(_) | Event::Calm(_) => {}
        }
        false
    }

    fn tick(&mut self, node: NodeId, life: u64) {
        if self.nodes[node].life != life {
            return;
        }
        if !self.is_awake(node) {
            self.queue.at(self.nodes[node].paused_until, Event::Tick(node, life));
            return;
        }
        self.report(node);
        self.input(node, Input::Tick);
        let delay = 95 + self.rng.below(15) as Time;
        self.queue.after(delay, Event::Tick(node, life));
    }

    /// Reports a node's replication state to its machine.
    fn report(&mut self, node: NodeId) {
        let facts = self.nodes[node].data.facts(self.now());
        self.input(node, Input::Facts(facts));
    }

    fn input(&mut self, node: NodeId, input: Input<'_>) {
        let now = now_of(self.now());
        let Some(machine) = &mut self.nodes[node].machine else { return };
        let outputs = machine.handle(now, input);
        let may_crash =
            self.scenario.crash_one_in > 0 && (FAULTS.0..FAULTS.1).contains(&self.now());
        for output in outputs {
            if may_crash
                && matches!(output, Output::Persist { .. } | Output::Send { .. })
                && self.rng.below(self.scenario.crash_one_in) == 0
            {
                let for_ms = 20 + self.rng.below(3000) as Time;
                self.last_fault_end = self.last_fault_end.max(self.now() + for_ms);
                self.crash(node, for_ms);
                return;
            }
            self.output(node, output);
        }
    }

    fn output(&mut self, node: NodeId, output: Output) {
        let now = self.now();
        let process = &mut self.nodes[node];
        match output {
            Output::Open { link, ip, .. } => self.open(node, link, &ip),
            Output::Close { link } => self.hang_up(node, link),
            Output::Send { link, bytes } => self.send(node, link, &bytes),
            Output::Persist { text } => {
                let epoch = |line: &str| line.split(' ').nth(2).and_then(|word| word.parse().ok());
                let vars = text.lines().last().filter(|line| line.starts_with("vars "));
                process.saved_epoch = vars.and_then(epoch).unwrap_or(0);
                process.disk = text;
            }
            Output::Follow { ip, shard_change, .. } => {
                if let Some(primary) = node_at(&ip) {
                    process.data.follow(primary, shard_change == ShardChange::None);
                }
            }
            Output::Lead => {
                process.data.follows = None;
                self.failovers += 1;
            }
            Output::DropSlots(ranges) => process.data.drop_slots(&ranges),
            Output::DropAll => process.data.drop_slots(&[(0, u16::MAX)]),
            Output::PauseWrites { timeout } => {
                process.data.held_until = now + timeout;
                let life = process.life;
                self.queue.after(1, Event::Paused(node, life));
            }
            Output::ResumeWrites => process.data.held_until = 0,
            Output::Log { text, .. } => {
                if self.trace {
                    println!("{now:7} node {node} {text}");
                }
            }
            Output::Reply { answers, .. } => {
                self.refused = answers.iter().any(|answer| matches!(answer, Answer::Error(_)));
                if self.trace {
                    println!("{now:7} node {node} answers {answers:?}");
                }
            }
            Output::Publish(_) | Output::Deliver { .. } | Output::Resolve { .. } => {}
        }
    }
}
