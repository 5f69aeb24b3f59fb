//! Tests of machines connected by a zero-latency network. The simulator covers random faults.

mod changes;
mod cluster;
mod file;

use std::collections::{BTreeMap, VecDeque};

use ochre_base::clock::{MonoTime, SteadyTime, Ticks, UnixTime};

use super::*;
use crate::input::Order;
use crate::output::Answer;

/// A test node: a machine with a fake disk, connections and server.
struct Host {
    machine: Machine,
    ip: String,
    is_up: bool,
    /// The server reports these at each tick.
    facts: Facts,
    disk: String,
    /// The remote host and link ID of each link.
    ends: BTreeMap<LinkId, (usize, LinkId)>,
    next_inbound: LinkId,
    follows: Option<String>,
    dropped: Vec<(u16, u16)>,
    answers: Vec<Answer>,
    delivered: Vec<Vec<u8>>,
    log: Vec<String>,
}

#[derive(PartialEq, Eq)]
struct Opinion {
    owners: Vec<Option<NodeId>>,
    roles: Vec<(NodeId, Option<NodeId>)>,
}

/// The simulated network and its nodes.
struct Net {
    now: MonoTime,
    hosts: Vec<Host>,
    queue: VecDeque<Event>,
    /// These hosts cannot connect to each other.
    apart: Vec<usize>,
}

/// An input that waits until the outputs before it are carried out.
enum Event {
    Bytes(usize, LinkId, Arc<[u8]>),
    Opened(usize, LinkId, usize),
    Closed(usize, LinkId),
    Paused(usize),
    Asked(usize, String),
}

fn time(now: MonoTime) -> Now {
    let ms = now.as_millis() + 1_000_000;
    Now {
        unix_ms: UnixTime::from_millis(1_797_000_000_000 + now.as_millis()),
        steady_ms: SteadyTime::from_millis(1_797_000_000_000 + now.as_millis()),
        unix_us: 0,
        ticks: Ticks::from_nanos(ms as u64 * 1_000_000),
    }
}

fn config() -> Config {
    Config { node_timeout: 2000, ..Config::default() }
}

impl Net {
    fn new(count: usize) -> Self {
        let host = |at: usize| Host {
            machine: Machine::new(config(), None, at as u64 + 1, time(MonoTime::from_millis(0)))
                .unwrap(),
            ip: format!("10.0.0.{}", at + 1),
            is_up: true,
            facts: Facts { offset: 100, link_is_up: true, data_age: Some(0), ..Facts::default() },
            disk: String::new(),
            ends: BTreeMap::new(),
            next_inbound: 2,
            follows: None,
            dropped: Vec::new(),
            answers: Vec::new(),
            delivered: Vec::new(),
            log: Vec::new(),
        };
        Self {
            now: MonoTime::from_millis(0),
            hosts: (0..count).map(host).collect(),
            queue: VecDeque::new(),
            apart: Vec::new(),
        }
    }

    /// Three primaries with a third of the slots each, and a replica for each of the first `replicas`.
    fn cluster(replicas: usize) -> Self {
        let mut net = Self::new(3 + replicas);
        for (at, range) in [("0", "5000"), ("5001", "10000"), ("10001", "16383")].iter().enumerate()
        {
            assert_eq!(net.run(at, &format!("ADDSLOTSRANGE {} {}", range.0, range.1)), Answer::Ok);
        }
        for at in 1..net.hosts.len() {
            let ip = net.hosts[at].ip.clone();
            assert_eq!(net.run(0, &format!("MEET {ip} 6379")), Answer::Ok);
        }
        net.pass(5000);
        for at in 0..replicas {
            let id = net.id(at);
            assert_eq!(net.run(3 + at, &format!("REPLICATE {id}")), Answer::Ok);
        }
        net.pass(3000);
        net
    }

    fn id(&self, at: usize) -> NodeId {
        self.hosts[at].machine.my().facts.id
    }

    fn view(&self, at: usize) -> Arc<View> {
        self.hosts[at].machine.view()
    }

    fn handle(&mut self, at: usize, input: Input<'_>) {
        if self.hosts[at].is_up {
            let outputs = self.hosts[at].machine.handle(time(self.now), input);
            for output in outputs {
                self.execute(at, output);
            }
        }
    }

    fn execute(&mut self, at: usize, output: Output) {
        let host = &mut self.hosts[at];
        match output {
            Output::Open { link, ip, port } => {
                let to = self.hosts.iter().position(|host| host.ip == ip && host.is_up);
                let has_route = |to| !(self.apart.contains(&at) && self.apart.contains(&to));
                match to.filter(|to| port == 16_379 && has_route(*to)) {
                    Some(to) => self.connect(at, link, to),
                    None => self.queue.push_back(Event::Closed(at, link)),
                }
            }
            Output::Close { link } => self.close(at, link),
            Output::Send { link, bytes } => {
                if let Some((to, link)) = host.ends.get(&link) {
                    self.queue.push_back(Event::Bytes(*to, *link, bytes));
                }
            }
            Output::Persist { text, .. } => host.disk = text,
            Output::Follow { ip, .. } => host.follows = Some(ip),
            Output::Lead => host.follows = None,
            Output::DropSlots(ranges) => host.dropped.extend(ranges),
            Output::Reply { answers, .. } => host.answers = answers,
            Output::Deliver { message, .. } => host.delivered.push(message),
            Output::PauseWrites { .. } => self.queue.push_back(Event::Paused(at)),
            Output::Log { text, .. } => host.log.push(text),
            Output::Resolve { host } => self.queue.push_back(Event::Asked(at, host)),
            Output::Trace(_) | Output::Publish(_) | Output::DropAll | Output::ResumeWrites => {}
        }
    }

    fn connect(&mut self, from: usize, link: LinkId, to: usize) {
        let inbound = self.hosts[to].next_inbound;
        self.hosts[to].next_inbound += 2;
        self.hosts[from].ends.insert(link, (to, inbound));
        self.hosts[to].ends.insert(inbound, (from, link));
        self.queue.push_back(Event::Opened(to, inbound, from));
        self.queue.push_back(Event::Opened(from, link, to));
    }

    fn close(&mut self, at: usize, link: LinkId) {
        if let Some((other, link)) = self.hosts[at].ends.remove(&link) {
            self.hosts[other].ends.remove(&link);
            self.queue.push_back(Event::Closed(other, link));
        }
    }

    /// Advances the clock in steps of 100 ms.
    fn pass(&mut self, ms: Millis) {
        let end = self.now + ms;
        while self.now < end {
            self.now += 100;
            for at in 0..self.hosts.len() {
                self.handle(at, Input::Facts(self.hosts[at].facts));
                self.handle(at, Input::Tick);
                self.deliver();
            }
        }
    }

    fn deliver(&mut self) {
        while let Some(event) = self.queue.pop_front() {
            match event {
                Event::Bytes(to, link, bytes) => {
                    self.handle(to, Input::Received { link, bytes: &bytes });
                }
                Event::Opened(at, link, other) => {
                    let ip = |at: usize| self.hosts[at].ip.parse().unwrap();
                    let local = ip(at);
                    let peer = ip(other);
                    self.handle(at, Input::Opened { link, local, peer });
                }
                Event::Closed(at, link) => self.handle(at, Input::Closed { link }),
                Event::Paused(at) => self.handle(at, Input::WritesPaused),
                // The host `h3` is the node with index 3.
                Event::Asked(at, host) => {
                    let named = host.strip_prefix('h').and_then(|host| host.parse::<usize>().ok());
                    let addresses = named.map(|named| self.hosts[named].ip.parse().unwrap());
                    let addresses = addresses.into_iter().collect();
                    self.handle(at, Input::Resolved { host, addresses });
                }
            }
        }
    }

    /// Runs a command with no keys in the server.
    fn run(&mut self, at: usize, text: &str) -> Answer {
        self.run_with(at, text, 0)
    }

    fn run_with(&mut self, at: usize, text: &str, keys: u64) -> Answer {
        let words = text.split(' ').map(|word| word.as_bytes().to_vec()).collect();
        self.handle(at, Input::Command { ticket: 1, orders: vec![Order { words, keys }] });
        self.deliver();
        self.hosts[at].answers.pop().unwrap()
    }

    fn kill(&mut self, at: usize) {
        self.hosts[at].is_up = false;
        for link in self.hosts[at].ends.keys().copied().collect::<Vec<_>>() {
            self.close(at, link);
        }
    }

    /// Restarts a killed node from its saved state.
    fn start(&mut self, at: usize) {
        let disk = self.hosts[at].disk.clone();
        let machine = Machine::new(config(), Some(&disk), 99 + at as u64, time(self.now)).unwrap();
        let host = &mut self.hosts[at];
        host.machine = machine;
        host.is_up = true;
        host.follows = None;
        host.ends.clear();
    }

    /// Owner of each slot and role of each node, as one node sees them.
    fn opinion(&self, at: usize) -> Opinion {
        let view = self.view(at);
        let owners = (0..crate::SLOTS as u16).map(|slot| view.owner(slot).map(|node| node.id));
        let roles = view.nodes.iter().map(|node| (node.id, node.primary));
        Opinion { owners: owners.collect(), roles: roles.collect() }
    }

    /// Checks that all running nodes agree and serve.
    fn agree(&self) {
        let up: Vec<usize> = (0..self.hosts.len()).filter(|at| self.hosts[*at].is_up).collect();
        for at in &up {
            assert!(self.view(*at).is_ok, "node {at} does not serve");
            assert!(self.opinion(*at) == self.opinion(up[0]), "node {at} disagrees");
        }
    }
}
