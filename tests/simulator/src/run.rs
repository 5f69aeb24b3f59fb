//! The run of one seed.
//!
//! ```text
//! the operator puts the servers together
//! clients work, faults strike, the operator gives orders      for the plan's length
//! the faults end; all nodes must agree and serve              within RECOVERY
//! the checks read the history
//! ```

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use ochre_os::sync::Mutex;
use ochre_os::thread::{self, JoinHandle};

use crate::client::Client;
use crate::dice::Dice;
use crate::faults::{self, Restart};
use crate::history::{Line, Role};
use crate::plan::{PASSWORD, Plan};
use crate::report::{Detail, Report};
use crate::world::{NodeId, World, host};
use crate::{checks, millis, operator, seconds, workload};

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
    /// Whether the clients should keep sending commands.
    pub(crate) is_busy: AtomicBool,
}

/// Runs a seed, with a planted fault if one is named. A process can do that only once.
pub fn run(seed: u64, planted: Option<&'static str>, detail: Detail) -> Report {
    if let Some(bug) = planted {
        ochre_base::plant::enable(bug);
    }

    let mut dice = Dice::new(seed);
    let mut plan = Plan::new(seed, &mut dice);
    plan.system.is_traced = detail == Detail::Trace;
    let world = World::begin(plan.system.clone());
    let restarts = Mutex::new(vec![Restart::default(); plan.nodes().len()]);
    let run = Box::leak(Box::new(Run { world, plan, restarts, is_busy: true.into() }));
    let run: &'static Run = run;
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
        for node in self.plan.server_nodes() {
            self.world.add(&self.plan.server_file(node));
        }
        let assembled = operator::assemble(self, dice);
        for _ in self.plan.sentinels.clone() {
            self.world.add(&self.plan.sentinel_file());
        }
        assembled.context("the servers cannot be put together")?;
        self.retry(millis(500), || checks::agreement::check_roles(self))
            .context("before any fault")?;

        spawn(|| faults::supervise(self));
        let clients = [(); CLIENTS].map(|()| self.spawn(dice, workload::work));
        thread::sleep(millis(500));
        spawn(|| checks::reports::watch(self));
        join([self.spawn(dice, faults::strike), self.spawn(dice, operator::give_orders)]);

        operator::correct_configuration(self);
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
            workload::write_everywhere(self, dice)?;
            thread::sleep(millis(300).max(5 * self.plan.distance));
            checks::agreement::check_data(self)
        })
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
        let call = || Client::connect(node, TIMEOUT)?.call(&format!("AUTH {PASSWORD}\n{lines}"));
        call().with_context(|| format!("node {node}, {}", lines.replace('\n', "; ")))
    }

    /// The running servers that have this role.
    pub(crate) fn with_role(&self, role: Role) -> Vec<NodeId> {
        self.plan.server_nodes().filter(|node| self.world.role(*node) == Some(role)).collect()
    }
}
