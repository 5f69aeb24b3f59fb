//! The run of one seed.
//!
//! ```text
//! the operator puts the servers together
//! clients work, faults strike, the operator gives orders      for the plan's length
//! with `--kubernetes`: a quorum must serve without the others
//! the faults end; all nodes must agree and serve              within RECOVERY
//! the checks read the history
//! ```

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use ochre_os::sync::Mutex;
use ochre_os::thread::{self, JoinHandle};

use crate::client::Client;
use crate::dice::Dice;
use crate::faults::{self, Restart};
use crate::history::{LifeId, Line, Role};
use crate::operator::peers::Lists;
use crate::plan::{PASSWORD, Plan, Setting};
use crate::report::{Detail, Report};
use crate::world::{NodeId, World, host};
use crate::{
    checks, heavy_load, kubernetes, millis, operator, peers, pressure, primary_port, search,
    seconds, workload,
};

/// The time from the end of the last fault in which all nodes must agree and serve.
const RECOVERY: Duration = seconds(90);
/// The time for which the operator waits for a reply.
const TIMEOUT: Duration = seconds(3);
const CLIENTS: usize = 3;

/// The state that the threads of a run share.
pub(crate) struct Run {
    pub(crate) world: &'static World,
    pub(crate) plan: Plan,
    /// The way in which each node restarts after its next exit.
    pub(crate) restarts: Mutex<Vec<Restart>>,
    /// The `group-peers` of the servers.
    pub(crate) lists: Mutex<Lists>,
    /// Whether the clients should keep sending commands.
    pub(crate) is_busy: AtomicBool,
    /// Whether a flood should keep its connections.
    pub(crate) is_flooded: AtomicBool,
    /// The connections of a flood to each node, with the process that has accepted them.
    pub(crate) pools: Mutex<Vec<Vec<(LifeId, Client)>>>,
}

/// Runs a seed, with a planted fault if one is named. A process can do that only once.
pub fn run(seed: u64, setting: Setting, planted: Option<&'static str>, detail: Detail) -> Report {
    if let Some(bug) = planted {
        ochre_base::plant::enable(bug);
    }

    let mut dice = Dice::new(seed);
    let mut plan = Plan::new(seed, &mut dice);
    match setting {
        Setting::Plain => {}
        Setting::Kubernetes => kubernetes::adapt(&mut plan, &mut dice),
        Setting::GroupPeers => peers::adapt(&mut plan, &mut dice),
    }
    plan.memories = pressure::memory_of(&plan);
    plan.system.is_traced = detail == Detail::Trace;
    let world = World::begin(plan.system.clone());
    let restarts = Mutex::new(vec![Restart::default(); plan.nodes().len()]);
    let pools = Mutex::new(plan.nodes().map(|_| Vec::new()).collect());
    let lists = Mutex::new(first_lists(&plan));
    let run =
        Run { world, plan, restarts, lists, is_busy: true.into(), is_flooded: true.into(), pools };
    let run: &'static Run = Box::leak(Box::new(run));

    if let Err(error) = run.play(&mut dice) {
        world.note_violation("recovery", format!("{error:#}"));
    }
    run.plan.nodes().for_each(|node| world.observe(node));
    let verdict = checks::judge(&run.plan, &world.history());
    if let Some(violation) = &verdict.violation {
        let text = format!("THE RULE `{}` IS BROKEN", violation.rule);
        world.history().actions.push(Line { time: violation.time, text });
    }
    Report::new(world, &run.plan, &verdict, detail)
}

/// The lists with which the servers start. Under sentinels they get them later.
fn first_lists(plan: &Plan) -> Lists {
    let unlisted = peers::first_unlisted(plan);
    let founds = plan.peers.is_some() && plan.sentinels.is_empty();
    let given =
        plan.server_nodes().map(|node| founds.then(|| peers::list(plan, Some(node), unlisted)));
    Lists { given: given.collect(), unlisted }
}

/// Starts a thread of the simulator.
pub(crate) fn spawn(work: impl FnOnce() + Send + 'static) -> JoinHandle {
    thread::spawn("simulator", work).expect("a thread can be started")
}

pub(crate) fn join(threads: impl IntoIterator<Item = JoinHandle>) {
    for thread in threads {
        thread.join().expect("a panic ends the simulator");
    }
}

impl Run {
    fn play(&'static self, dice: &mut Dice) -> Result<()> {
        for from in self.plan.nodes().map(host) {
            for to in self.plan.nodes().map(host) {
                self.world.simulation.set_distance(from, to, dice.time(self.plan.distance));
            }
        }
        if let Some(kubernetes) = self.plan.kubernetes {
            kubernetes::build_network(self, kubernetes, dice);
        }

        for node in self.plan.server_nodes() {
            self.world.simulation.set_memory(host(node), self.plan.memories[node]);
            self.add(node, &self.plan.server_file(node), dice);
        }
        let assembled = operator::assemble(self, dice);
        for node in self.plan.sentinels.clone() {
            self.add(node, &self.plan.sentinel_file(), dice);
        }
        assembled.context("the servers cannot be put together")?;
        if !self.plan.peers.is_some_and(|it| it.founds_under_faults) {
            self.retry(millis(500), || checks::agreement::check_roles(self))
                .context("before any fault")?;
        }

        let searched =
            search::is_in(&self.plan).then(|| self.retry(millis(500), || search::prepare(self)));
        let searched =
            searched.transpose()?.map(|record| &*Box::leak(Box::new(Mutex::new(record))));
        let mut heavy_clients = self.start_heavy_load(dice);
        for (client, record) in [searched; CLIENTS].into_iter().flatten().enumerate() {
            let mut dice = dice.split();
            heavy_clients.push(spawn(move || search::work(self, record, client, &mut dice)));
        }
        spawn(|| faults::supervise(self));
        let mut clients = Vec::from([(); CLIENTS].map(|()| self.spawn(dice, workload::work)));
        if self.plan.has_primary_port {
            clients.extend([(); CLIENTS].map(|()| self.spawn(dice, primary_port::work)));
        }
        thread::sleep(millis(500));
        spawn(|| checks::reports::watch(self));
        join([self.spawn(dice, faults::strike), self.spawn(dice, operator::give_orders)]);

        operator::correct_configuration(self);
        if self.plan.peers.is_some()
            || (self.plan.kubernetes.is_some() && self.plan.sync_replicas > 0)
        {
            checks::liveness::check(self, dice).context("before the lasting faults")?;
        }
        self.is_flooded.store(false, Ordering::Relaxed);
        join(heavy_clients);

        self.world.note("the faults have ended".to_owned());
        let recover = || {
            operator::repair(self)?;
            checks::agreement::check_roles(self)
        };
        let recovered = self.retry(seconds(1), recover);
        self.is_busy.store(false, Ordering::Relaxed);
        join(clients);
        recovered?;
        // A failover may still be on its way, so the roles are compared again.
        self.retry(seconds(1), || {
            recover()?;
            workload::write_everywhere(self, &[], dice)?;
            if self.plan.has_primary_port {
                primary_port::check(self)?;
            }
            thread::sleep(millis(300).max(5 * self.plan.distance));
            checks::agreement::check_data(self)?;
            searched.map_or(Ok(()), |record| search::check(self, &record.lock()))
        })
    }

    /// Adds the machine of a node.
    fn add(&self, node: NodeId, file: &str, dice: &mut Dice) {
        let more = self.plan.kubernetes.map(|_| kubernetes::directives(&self.plan, node, dice));
        let lines = [Some(file.to_owned()), more, self.list_line(node)];
        self.world.add(&Vec::from_iter(lines.into_iter().flatten()).join("\n"));
    }

    /// The lines of a server's file that `ochre-cli --group create` writes, if it has a list. A
    /// sentinel may have had the file rewritten while `min-sync-replicas` was 0.
    pub(crate) fn list_line(&self, node: NodeId) -> Option<String> {
        let list = self.lists.lock().given.get(node)?.clone()?;
        Some(format!("group-peers {list}\nmin-sync-replicas {}", self.plan.sync_replicas))
    }

    fn start_heavy_load(&'static self, dice: &mut Dice) -> Vec<JoinHandle> {
        let mut clients = Vec::new();
        if crate::compression::is_in(self.plan.system.seed) {
            clients.push(self.spawn(dice, crate::compression::switch));
            clients.push(self.spawn(dice, crate::compression::use_values));
        }
        if crate::cold::is_in(&self.plan) {
            let work = [crate::cold::switch, crate::cold::use_values, crate::cold::use_values];
            clients.extend(work.map(|work| self.spawn(dice, work)));
        }
        if self.plan.is_tight() {
            clients.push(self.spawn(dice, pressure::press));
        }
        let Some(kubernetes) = self.plan.kubernetes else { return clients };

        if kubernetes.has_generator {
            let rows = heavy_load::generator_rows(self);
            let mut dice = dice.split();
            clients.push(spawn(move || heavy_load::generate(self, &rows, &mut dice)));
        }
        if kubernetes.has_loader {
            clients.push(self.spawn(dice, heavy_load::load));
        }
        for node in self.plan.server_nodes().filter(|_| kubernetes.has_flood) {
            clients.push(spawn(move || heavy_load::flood(self, node)));
        }
        clients
    }

    /// Connects to a node, or takes a connection of its flood.
    pub(crate) fn connect(&self, node: NodeId, timeout: Duration) -> io::Result<Client> {
        while let Some((life, mut client)) = self.pools.lock()[node].pop() {
            if life == self.world.life(node) && !client.is_closed() {
                return Ok(client);
            }
        }

        let address = crate::world::address(node);
        let client = Client::connect(node, timeout)?;
        // Another node may have taken the address, and the checks would blame this one for its replies.
        if address != crate::world::address(node) {
            self.world.note(format!("a client has reached {address}, which node {node} has left"));
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        Ok(client)
    }

    fn spawn(&'static self, dice: &mut Dice, work: fn(&'static Self, &mut Dice)) -> JoinHandle {
        let mut dice = dice.split();
        spawn(move || work(self, &mut dice))
    }

    /// Repeats an attempt until it succeeds, at most for [`RECOVERY`].
    pub(crate) fn retry<T>(
        &self,
        step: Duration,
        mut attempt: impl FnMut() -> Result<T>,
    ) -> Result<T> {
        let deadline = self.world.now() + RECOVERY;
        loop {
            let result = attempt();
            let has_failed = !self.world.history().violations.is_empty();
            if result.is_ok() || has_failed || self.world.now() > deadline {
                return result;
            }
            thread::sleep(step);
        }
    }

    /// Runs commands on a new connection, and returns the last reply.
    pub(crate) fn ask(&self, node: NodeId, lines: &str) -> Result<String> {
        let call = || self.connect(node, TIMEOUT)?.call(&format!("AUTH {PASSWORD}\n{lines}"));
        call().with_context(|| format!("node {node}, {}", lines.replace('\n', "; ")))
    }

    /// The running servers that have this role.
    pub(crate) fn with_role(&self, role: Role) -> Vec<NodeId> {
        self.plan.server_nodes().filter(|node| self.world.role(*node) == Some(role)).collect()
    }
}
