//! The simulated nodes and their event queue.
//!
//! - [`chaos`]: faults and operator actions;
//! - [`wire`]: connections, requests and replies;
//! - [`data`]: the servers' data;
//! - [`choice`]: checks of replica selection;
//! - [`agreement`]: checks of convergence.

mod agreement;
mod chaos;
mod choice;
mod data;
mod wire;

use ochre_base::clock::Now;
use ochre_base::rng::Rng;
use ochre_sentinel::{LinkId, Mutation, Output, Sentinel};

use super::Outcome;
use super::invariants::Seen;
use super::scenario::{FAULTS, Scenario};
use super::server::{SERVER_PORT, Server, server_at, server_ip};
use crate::faults::Fault;
use crate::net::{ConnId, End, Net, Weather};
use crate::queue::Queue;
use crate::{NodeId, Time};

/// Time after the last fault from which no server may be considered down. Stuck links reconnect
/// within it.
const GRACE: Time = 12_000;
/// Time after the last fault within which all sentinels and servers must agree.
const SETTLE: Time = 90_000;
/// Time for which the agreement must last.
const STABLE: Time = 5000;
/// The inverse probability of a crash after a vote, in runs with such crashes.
const VOTE_CRASH_ONE_IN: u64 = 4;
/// Downtime of a leader that crashes after a promotion. It outlasts the delay until the next
/// attempt.
const LEADER_AWAY: Time = 30_000;
/// The interval between replication rounds, in milliseconds.
const SERVER_TICK: Time = 250;

enum Event {
    Tick(usize, u64),
    Servers,
    Arrive(ConnId, End),
    Connected(ConnId),
    ConnectFailed(usize, u64, LinkId),
    /// A fault begins. Boxed to keep the queue's events small.
    Begin(Box<Fault>),
    Restart(NodeId),
    Join(usize),
    Heal(u64),
    Calm(u64),
}

struct Process {
    machine: Option<Sentinel>,
    /// The synced lines of the configuration file.
    disk: Vec<Vec<String>>,
    myid: String,
    /// Generation number, incremented at each start.
    life: u64,
    /// Open and opening connections of its links.
    conns: Vec<(LinkId, ConnId)>,
}

/// The state of a sentinel simulation.
pub(super) struct World {
    rng: Rng,
    queue: Queue<Event>,
    net: Net,
    scenario: Scenario,
    servers: Vec<Server>,
    sentinels: Vec<Process>,
    /// Whether each node is running; servers first, then sentinels.
    up: Vec<bool>,
    paused_until: Vec<Time>,
    partition: u64,
    storm: u64,
    last_fault_end: Time,
    /// End time of a primary's deliberate isolation.
    isolated_until: Time,
    /// Whether this run has no faults.
    is_faultless: bool,
    mutation: Option<Mutation>,
    seen: Seen,
    /// Number of primary terms assigned so far.
    terms: u64,
    /// The newest confirmed write of each term.
    confirmed: Vec<(u64, u64)>,
    agreed_since: Option<Time>,
    steps: u64,
    fingerprint: u64,
    trace: bool,
}

fn now_of(time: Time) -> Now {
    let ms = 1_000_000 + time;
    Now { unix_ms: ms, steady_ms: ms, unix_us: ms as u64 * 1000, mono_us: ms as u64 * 1000 }
}

fn sentinel_ip(index: usize) -> String {
    format!("10.0.1.{}", index + 1)
}

impl World {
    pub(super) fn new(seed: u64, mutation: Option<Mutation>, trace: bool) -> Self {
        let mut rng = Rng::new(seed);
        let mut scenario = Scenario::draw(&mut rng);
        scenario.restarts_empty = seed % 4 == 3 && scenario.promises && !scenario.leader_crashes;
        let nodes = scenario.priorities.len() + scenario.sentinels;
        let mut world = Self {
            queue: Queue::default(),
            net: Net::new(nodes),
            servers: Vec::new(),
            sentinels: Vec::new(),
            up: vec![true; nodes],
            paused_until: vec![0; nodes],
            partition: 0,
            storm: 0,
            last_fault_end: 0,
            isolated_until: 0,
            is_faultless: scenario.faults.is_empty() && scenario.crash_one_in == 0,
            mutation,
            seen: Seen::default(),
            terms: 0,
            confirmed: Vec::new(),
            agreed_since: None,
            steps: 0,
            fingerprint: seed,
            trace,
            scenario,
            rng,
        };
        if trace {
            println!("{:?}", world.scenario);
        }
        for (index, priority) in world.scenario.priorities.iter().enumerate() {
            let first = world.scenario.groups[world.scenario.group_of(index)].servers.start;
            let follows = (index > first).then_some(first);
            world.servers.push(Server::new(follows, *priority, &mut world.rng));
        }
        world.add_sentinels();
        for (at, fault) in std::mem::take(&mut world.scenario.faults) {
            world.last_fault_end = world.last_fault_end.max(at + fault.lasts());
            world.queue.at(at, Event::Begin(Box::new(fault)));
        }
        world.queue.at(0, Event::Servers);
        world
    }

    /// Adds the sentinels. Except for a late joiner, they already know each other, so they compute
    /// the true majority.
    fn add_sentinels(&mut self) {
        let count = self.scenario.sentinels;
        let first = count - usize::from(self.scenario.joins_at.is_some());
        for index in 0..count {
            let mut disk = Vec::new();
            for group in &self.scenario.groups {
                let name = group.name;
                let ip = server_ip(group.servers.start);
                let quorum = self.scenario.quorum;
                disk.push(format!("monitor {name} {ip} {SERVER_PORT} {quorum}"));
                disk.push(format!("down-after-milliseconds {name} 2000"));
                disk.push(format!("failover-timeout {name} 5000"));
                for other in (0..first).filter(|other| *other != index && index < first) {
                    let run_id = format!("{other:x}").repeat(40);
                    let ip = sentinel_ip(other);
                    disk.push(format!("known-sentinel {name} {ip} 26379 {run_id}"));
                }
            }
            let words = |line: &String| line.split(' ').map(str::to_owned).collect();
            self.sentinels.push(Process {
                machine: None,
                disk: disk.iter().map(words).collect(),
                myid: format!("{index:x}").repeat(40),
                life: 0,
                conns: Vec::new(),
            });
        }
        for index in 0..first {
            self.start_sentinel(index);
        }
        if let Some(at) = self.scenario.joins_at {
            let node = self.node(first);
            self.up[node] = false;
            self.last_fault_end = at;
            self.queue.at(at, Event::Join(first));
        }
    }

    fn now(&self) -> Time {
        self.queue.now()
    }

    fn node(&self, sentinel: usize) -> NodeId {
        self.servers.len() + sentinel
    }

    /// Whether the faults are over.
    fn is_calm(&self) -> bool {
        self.now() > self.last_fault_end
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
            switches: self.seen.switches,
            attempts: self.seen.attempts,
            asked: self.seen.asked,
            confirmed: self.seen.confirmed,
            steps: self.steps,
            fingerprint: self.fingerprint,
        }
    }

    /// Handles one event. Returns true at the end of the run.
    fn step(&mut self, event: Event) -> bool {
        match event {
            Event::Tick(index, life) => self.tick(index, life),
            Event::Servers => {
                self.replicate();
                self.queue.after(SERVER_TICK, Event::Servers);
                return self.look_for_agreement();
            }
            Event::Arrive(conn, end) => self.arrive(conn, end),
            Event::Connected(conn) => self.connected(conn),
            Event::ConnectFailed(index, life, link) => {
                let process = &mut self.sentinels[index];
                if process.life == life
                    && let Some(machine) = &mut process.machine
                {
                    machine.disconnected(now_of(self.queue.now()), link);
                }
            }
            Event::Begin(fault) => self.begin(*fault),
            Event::Restart(node) => self.restart(node),
            Event::Join(index) => {
                let node = self.node(index);
                self.restart(node);
            }
            Event::Heal(number) if number == self.partition => self.net.heal(),
            Event::Calm(number) if number == self.storm => self.net.weather = Weather::fair(),
            Event::Heal(_) | Event::Calm(_) => {}
        }
        false
    }

    // Sentinels.

    /// Whether a node can handle an event now. A paused node handles its events after it resumes.
    fn is_awake(&self, node: NodeId) -> bool {
        self.up[node] && self.paused_until[node] <= self.now()
    }

    fn tick(&mut self, index: usize, life: u64) {
        let node = self.node(index);
        if self.sentinels[index].life != life {
            return;
        }
        if !self.is_awake(node) {
            self.queue.at(self.paused_until[node], Event::Tick(index, life));
            return;
        }
        let now = now_of(self.now());
        if let Some(machine) = &mut self.sentinels[index].machine {
            machine.tick(now);
        }
        self.after_step(index);
        let delay = 80 + self.rng.below(80) as Time;
        self.queue.after(delay, Event::Tick(index, life));
    }

    /// Whether an event concerns a demoted primary whose successor no sentinel knows yet. That
    /// justifies another failover.
    fn has_cause(&self, event: &str) -> bool {
        let mut words = event.split(' ');
        let server = match (words.next(), words.nth(1)) {
            (Some("master"), Some(ip)) => server_at(ip).and_then(|at| self.servers.get(at)),
            _ => None,
        };
        server.is_some_and(|server| server.follows.is_some())
    }

    /// Whether random crashes are currently enabled.
    fn may_crash(&self) -> bool {
        self.scenario.crash_one_in > 0 && self.now() < FAULTS.1 && self.now() > FAULTS.0
    }

    /// Crashes a sentinel just after its vote, and restarts it while the election is still open.
    fn fail_after_vote(&mut self, index: usize) {
        if self.may_crash() && self.rng.below(VOTE_CRASH_ONE_IN) == 0 {
            let delay = 5 + self.rng.below(80) as Time;
            let for_ms = 20 + self.rng.below(200) as Time;
            self.last_fault_end = self.last_fault_end.max(self.now() + delay + for_ms);
            let fault = Fault::Crash(self.node(index), for_ms);
            self.queue.after(delay, Event::Begin(Box::new(fault)));
        }
    }

    /// Crashes a leader just after a promotion, and keeps it down until another sentinel has led.
    fn fail_after_promotion(&mut self, index: usize) {
        if std::mem::take(&mut self.scenario.leader_crashes) {
            let delay = 5 + self.rng.below(120) as Time;
            self.last_fault_end = self.last_fault_end.max(self.now() + delay + LEADER_AWAY);
            let fault = Fault::Crash(self.node(index), LEADER_AWAY);
            self.queue.after(delay, Event::Begin(Box::new(fault)));
        }
    }

    /// Executes a sentinel's outputs in order, possibly crashing it between two of them.
    fn after_step(&mut self, index: usize) {
        let Some(machine) = &mut self.sentinels[index].machine else { return };
        let outputs = machine.outputs();
        for output in outputs {
            if self.may_crash()
                && matches!(output, Output::Persist | Output::Event { .. })
                && self.rng.below(self.scenario.crash_one_in) == 0
            {
                self.last_fault_end = self.last_fault_end.max(self.now() + 500);
                let node = self.node(index);
                self.crash(node, 500);
                return;
            }
            self.output(index, output);
        }
        let now = self.now();
        if let Some(machine) = &self.sentinels[index].machine {
            self.seen.state(index, machine, now);
        }
    }

    fn output(&mut self, index: usize, output: Output) {
        match output {
            Output::Open { link, ip, port } => self.open(index, link, &ip, port),
            Output::Close { link } => {
                let process = &mut self.sentinels[index];
                if let Some(at) = process.conns.iter().position(|(known, _)| *known == link) {
                    let (_, conn) = process.conns.swap_remove(at);
                    self.net.close(conn);
                    self.forget(conn);
                }
            }
            Output::Send { link, request } => {
                let conn = self.sentinels[index].conns.iter().find(|(known, _)| *known == link);
                if let Some((_, conn)) = conn {
                    self.send(*conn, End::Server, request);
                }
            }
            Output::Persist => {
                let process = &mut self.sentinels[index];
                if let Some(machine) = &process.machine {
                    process.disk = machine.lines();
                }
            }
            Output::Event { name, text, .. } => {
                let quiet = (self.is_faultless
                    || (self.is_calm() && self.now() - self.last_fault_end > GRACE))
                    && !self.has_cause(&text);
                if self.trace {
                    println!("{:7} sentinel {index} {name} {text}", self.now());
                }
                match name.as_str() {
                    "+selected-slave" => self.check_choice(index, &text),
                    "+vote-for-leader" => self.fail_after_vote(index),
                    "+failover-state-wait-promotion" => self.fail_after_promotion(index),
                    _ => {}
                }
                let now = self.now();
                if let Some(machine) = &self.sentinels[index].machine {
                    self.seen.event(index, machine, &name, &text, now, quiet);
                }
            }
            Output::Run { .. } | Output::Kill { .. } | Output::Crash => {}
        }
    }
}
