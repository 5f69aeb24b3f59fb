//! The faults, and the service manager that starts each node again.
//!
//! A fault strikes after a random pause, or just after a line in a log. So many strike in the middle
//! of a start, a save, a synchronization or an election. Faults overlap, and each one ends.

use std::collections::BTreeSet;
use std::time::Duration;

use ochre_base::trace::Trace;
use ochre_disk::testing::{Image, Operation};
use ochre_os::process::{SIGKILL, SIGTERM};
use ochre_os::simulation::{Dns, Exit};
use ochre_os::thread;

use crate::dice::Dice;
use crate::history::{Block, Cause, Filter, NEVER, Role, Trouble, is};
use crate::plan::Persistence;
use crate::run::{Run, join, spawn};
use crate::world::{NodeId, host, name};
use crate::{kubernetes, millis, seconds};

/// The interval at which all nodes are polled.
const LOOK: Duration = millis(25);
/// The time after SIGTERM at which the service manager sends SIGKILL.
const GRACE: Duration = seconds(30);
/// Maximum number of faults in one run.
const FAULTS_MAX: usize = 30;
/// A sentinel and a cluster node emit these events when they act on a won election, and a
/// group's primary at each of its steps.
const WINS: Filter = is!(Trace::Leading { .. }
    | Trace::CatchingUp
    | Trace::SlotsLeaving
    | Trace::SlotsTaken { .. }
    | Trace::PromotionSent
    | Trace::ReplicaElected { .. });

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    Terminate,
    Kill,
    PowerCut,
    /// A kill, and a start without data files.
    EmptyStart,
    /// A kill, and a start with the data files of an earlier time.
    OldFiles,
    Pause,
    /// No packet passes between the affected nodes and all other nodes.
    Isolation,
    /// Packets between the affected nodes and some others are held back, often in one direction
    /// only.
    Partition,
    /// Single connections are held back. Only synchronous groups get this fault, because the rules
    /// of the other seeds know routes, not connections.
    Stall,
    SlowDisk,
    FailingDisk,
    /// No write and no sync returns until the fault ends.
    HangingDisk,
    ClockStep,
    /// A kill. The first of the affected nodes starts with a damaged file.
    Damage,
    StaleDns,
    NoDns,
}

impl Fault {
    /// The text that describes the fault in the history, between the node and the duration.
    fn description(self) -> &'static str {
        match self {
            Self::Terminate => "gets SIGTERM, and stays down for",
            Self::Kill => "gets SIGKILL, and stays down for",
            Self::PowerCut => "is without power for",
            Self::EmptyStart => "is killed, and starts without data files after",
            Self::OldFiles => "is killed, and starts with old data files after",
            Self::Pause => "is stopped for",
            Self::Isolation => "is isolated for",
            Self::Partition => "loses some routes for",
            Self::Stall => "has stalled connections for",
            Self::SlowDisk => "has a slow disk for",
            Self::FailingDisk => "has a failing disk for",
            Self::HangingDisk => "has a hanging disk for",
            Self::ClockStep => "has a wrong date for",
            Self::Damage => "is killed, perhaps with damage to a file, and stays down for",
            Self::StaleDns => "has stale DNS for",
            Self::NoDns => "has no DNS for",
        }
    }

    /// The faults for any seed. Those that find the most bugs are listed twice.
    pub(crate) const ALL: &[Self] = &[
        Self::Terminate,
        Self::Terminate,
        Self::Kill,
        Self::PowerCut,
        Self::EmptyStart,
        Self::OldFiles,
        Self::Pause,
        Self::Isolation,
        Self::Partition,
        Self::Partition,
        Self::SlowDisk,
        Self::FailingDisk,
        Self::ClockStep,
    ];
}

/// The data files with which a node starts.
#[derive(Debug, Clone)]
enum Files {
    Own,
    Gone,
    Old(Image),
    Damaged,
}

/// The way in which a node starts after its process has ended.
#[derive(Debug, Clone)]
pub(crate) struct Restart {
    delay: Duration,
    files: Files,
}

impl Restart {
    /// A start without data files.
    pub(crate) fn empty() -> Self {
        Self { files: Files::Gone, ..Self::default() }
    }
}

impl Default for Restart {
    fn default() -> Self {
        Self { delay: seconds(1), files: Files::Own }
    }
}

/// Watches all nodes, and starts those that have ended. Never returns.
pub(crate) fn supervise(run: &Run) {
    let world = run.world;
    let dice = &mut Dice::new(run.plan.system.seed);
    let mut moved = BTreeSet::new();
    loop {
        thread::sleep(LOOK);
        for node in run.plan.nodes() {
            world.observe(node);
            if world.exit(node).is_none() {
                continue;
            }

            let life = world.life(node);
            if let Some(kubernetes) = run.plan.kubernetes
                && moved.insert(life)
            {
                kubernetes::move_node(run, kubernetes, node, dice);
            }

            let ended = world.history().lives[life].span.end;
            if world.now() < ended + run.restarts.lock()[node].delay {
                continue;
            }

            prepare_files(run, node, dice);
            let span = ended..world.now() + seconds(1);
            world.history().troubles.push(Trouble { node, cause: Cause::Down, span });
            world.note(format!("node {node} starts"));
            world.simulation.publish_name(&name(node), host(node));
            world.start(node);
        }
    }
}

/// Gives a node the files for its next start.
fn prepare_files(run: &Run, node: NodeId, dice: &mut Dice) {
    let world = run.world;
    let refuses_files =
        world.exit(node) == Some(Exit::Code(1)) && world.history().is_damaged(node, world.now());

    let files = std::mem::take(&mut run.restarts.lock()[node]).files;
    match files {
        Files::Own if !refuses_files => {}
        Files::Own | Files::Gone => world.replace_data(node, None),
        Files::Old(image) => world.replace_data(node, Some(&image)),
        Files::Damaged => {
            let mut image = world.image(node);
            if let Some(text) = kubernetes::damage(&mut image, dice) {
                world.note(format!("on node {node}, {text}"));
                world.history().damages.push((node, world.now()));
                world.replace_disk(node, image);
            }
        }
    }

    if run.plan.servers.get(node).is_some_and(|it| it.persistence.has_aof()) {
        // CONFIG REWRITE may have stored a moment in which the operator had switched it off.
        world.reconfigure(node, "appendonly yes");
    }
    if let Some(line) = run.list_line(node) {
        // The file may have this list already, and a newer one after it.
        world.reconfigure(node, &format!("# for start {}\n{line}", world.life(node)));
    }
}

/// Stops each of `nodes`, or blocks some or all of its routes, for as long as `work` runs. In a group that
/// elects by itself, a disk may hang too.
pub(crate) fn with_lasting_faults(
    run: &Run,
    nodes: &[NodeId],
    dice: &mut Dice,
    work: impl FnOnce(),
) {
    let world = run.world;
    let mut blocked = Vec::new();
    for &node in nodes {
        use Fault::{HangingDisk, Isolation, Partition, Pause};
        let fault = if run.lists.lock().has_begun() {
            dice.pick(&[Pause, Isolation, Partition, Partition, HangingDisk])
        } else {
            dice.pick(&[Pause, Isolation, Partition])
        };
        world.note(format!("node {node} {} good", fault.description()));
        if fault == HangingDisk {
            world.note_trouble(node, Cause::SlowDisk, NEVER);
            world.change_disk(node, |disk| disk.hangs = true);
            continue;
        }
        if fault == Fault::Pause {
            world.note_trouble(node, Cause::Stopped, NEVER);
            world.simulation.stop_process(world.process(node));
            continue;
        }

        let others = run.plan.nodes().filter(|other| *other != node);
        let routes = others.flat_map(|other| [(node, other), (other, node)]);
        blocked.extend(routes.filter(|_| fault == Fault::Isolation || dice.one_in(3)));
    }

    world.note(format!("the routes {blocked:?} are blocked"));
    for &(from, to) in &blocked {
        world.note_trouble(from, Cause::CutOff, NEVER);
        world.note_trouble(to, Cause::CutOff, NEVER);
        world.simulation.block(host(from), host(to));
    }

    work();

    for (from, to) in blocked {
        world.simulation.unblock(host(from), host(to));
    }
    for &node in nodes {
        world.change_disk(node, |disk| disk.hangs = false);
        world.simulation.continue_process(world.process(node));
    }
}

/// Causes faults for the length of the plan. Returns when all have ended.
pub(crate) fn strike(run: &'static Run, dice: &mut Dice) {
    let world = run.world;
    let end = world.now() + run.plan.length;
    let mut threads = Vec::new();
    let mut old_images = Vec::from_iter(run.plan.nodes().map(|node| world.image(node)));
    let mut victims = vec![0];
    if run.plan.strikes_winners {
        let mut dice = dice.split();
        threads.push(spawn(move || strike_winner(run, end, &mut dice)));
    }
    thread::sleep(dice.time(run.plan.length));
    while world.now() < end && threads.len() < FAULTS_MAX {
        choose_victims(run, dice, &mut victims);
        let fault = dice.pick(&run.plan.faults);
        let length = choose_length(run, dice);
        // A group that has lost its majority proves little, so that stays rare.
        if run.plan.sync_replicas > 0 && ends_ids(run, fault) && !dice.one_in(8) {
            victims.truncate(1);
        }
        // Damage matters most if the other nodes crash too, and return one by one.
        if fault == Fault::Damage && !ends_ids(run, fault) && !dice.one_in(3) {
            victims = [run.with_role(Role::Primary), run.with_role(Role::Replica)].concat();
        }

        for &node in &victims {
            let length = if fault == Fault::Damage { dice.time(seconds(3)) } else { length };
            let old = old_images[node].clone();
            let blow = Blow { run, node, length, victims: victims.clone(), old };
            let mut dice = dice.split();
            threads.push(spawn(move || blow.deal(fault, &mut dice)));
        }
        let node = dice.below(old_images.len());
        old_images[node] = world.image(node);
        thread::sleep(dice.time(run.plan.gap).min(end.saturating_sub(world.now())));
    }
    join(threads);
}

/// Causes a fault on the first node that wins an election before `end`, while it acts on its win.
/// In a synchronous group, it goes on with later winners.
fn strike_winner(run: &'static Run, end: Duration, dice: &mut Dice) {
    let world = run.world;
    while world.now() < end {
        let since = world.now();
        let node = world.await_line(end - since);
        let life = world.life(node);
        if !world.history().lives[life].emits(WINS, since..end) {
            continue;
        }
        // A group has many such steps, and the later ones matter as much.
        if run.plan.sync_replicas > 0 && dice.one_in(2) {
            thread::sleep(Duration::from_micros(1));
            continue;
        }
        thread::sleep(dice.time(millis(5) + run.plan.distance));
        let length = choose_length(run, dice);
        let blow = Blow { run, node, length, victims: vec![node], old: world.image(node) };
        blow.deal(dice.pick(&run.plan.faults), dice);
        if run.plan.sync_replicas == 0 {
            return;
        }
    }
}

/// Whether a fault gives the nodes of a synchronous group new IDs.
fn ends_ids(run: &Run, fault: Fault) -> bool {
    let is_durable = run.plan.servers.iter().all(|it| it.persistence == Persistence::Always);
    match fault {
        Fault::EmptyStart | Fault::OldFiles => true,
        Fault::Terminate | Fault::Kill | Fault::PowerCut | Fault::Damage => !is_durable,
        _ => false,
    }
}

fn choose_length(run: &Run, dice: &mut Dice) -> Duration {
    dice.time(seconds(8) + 3 * run.plan.node_timeout)
}

/// Chooses the nodes for the next fault: new ones, or those of the last fault again.
fn choose_victims(run: &Run, dice: &mut Dice, victims: &mut Vec<NodeId>) {
    let nodes = run.plan.nodes();
    match dice.below(10) {
        0..=2 => {
            // The first line of a burst is no better than a later one.
            for _ in 0..=dice.below(8) {
                *victims = vec![run.world.await_line(seconds(1))];
            }
            thread::sleep(dice.time(millis(5)));
        }
        3..=4 => *victims = Vec::from_iter(dice.any(&run.with_role(Role::Primary))),
        5 => *victims = run.with_role(Role::Primary),
        6 => *victims = vec![dice.below(nodes.len())],
        7 => *victims = nodes.filter(|_| dice.one_in(2)).collect(),
        8 if run.plan.sync_replicas > 0 => *victims = nodes.collect(),
        _ => {}
    }
}

/// One fault on one node.
struct Blow {
    run: &'static Run,
    node: NodeId,
    length: Duration,
    /// All nodes that get this fault now.
    victims: Vec<NodeId>,
    /// The node's disk at an earlier time.
    old: Image,
}

impl Blow {
    /// Causes the fault, and returns when it is over.
    fn deal(&self, fault: Fault, dice: &mut Dice) {
        let Self { run: &Run { world, .. }, node, length, .. } = *self;
        world.note(format!("node {node} {} {length:.3?}", fault.description()));
        match fault {
            Fault::Terminate => self.restart(Files::Own, || self.terminate()),
            Fault::Kill => self.restart(Files::Own, || world.signal(node, SIGKILL)),
            Fault::PowerCut => self.restart(Files::Own, || world.cut_power(node, dice.below(99))),
            Fault::EmptyStart => self.restart(Files::Gone, || world.signal(node, SIGKILL)),
            Fault::OldFiles => {
                self.restart(Files::Old(self.old.clone()), || world.signal(node, SIGKILL));
            }
            Fault::Damage => {
                let files = if node == self.victims[0] { Files::Damaged } else { Files::Own };
                self.restart(files, || world.signal(node, SIGKILL));
            }
            Fault::StaleDns | Fault::NoDns => {
                let dns = if fault == Fault::NoDns { Dns::Down } else { Dns::Stale };
                world.simulation.set_dns(host(node), dns);
                self.endure(Cause::CutOff);
                world.simulation.set_dns(host(node), Dns::Current);
            }
            Fault::Pause => {
                let process = world.process(node);
                world.simulation.stop_process(process);
                self.endure(Cause::Stopped);
                world.simulation.continue_process(process);
            }
            Fault::Isolation => self.partition(dice.time(millis(200)), || true),
            Fault::Partition => self.partition(Duration::ZERO, || dice.one_in(3)),
            Fault::Stall => {
                world.simulation.stall_connections(host(node), length);
                self.endure(Cause::CutOff);
            }
            Fault::SlowDisk => {
                let delay = dice.time(seconds(2));
                world.change_disk(node, |disk| disk.delay = delay);
                self.endure(Cause::SlowDisk);
                world.change_disk(node, |disk| disk.delay = Duration::ZERO);
                // A sync that has begun is still slow.
                world.note_trouble(node, Cause::SlowDisk, delay);
            }
            Fault::FailingDisk => {
                use Operation::{Create, ReadAt, Rename, Sync, SyncDirectory, Write, WriteAt};
                let failing: &[Operation] =
                    dice.pick(&[&[Write, Create][..], &[Sync], &[Sync, SyncDirectory], &[Rename]]);
                let (failing, damages) = if crate::cold::is_in(&self.run.plan) {
                    dice.pick(&[
                        (failing, false),
                        (&[WriteAt], false),
                        (&[ReadAt], false),
                        (&[ReadAt], true),
                    ])
                } else {
                    (failing, false)
                };
                world.note(format!("the calls {failing:?} fail"));
                world.change_disk(node, |disk| (disk.failing, disk.damages) = (failing, damages));
                self.endure(Cause::FailingDisk);
                world.change_disk(node, |disk| disk.failing = &[]);
            }
            Fault::HangingDisk => {
                world.change_disk(node, |disk| disk.hangs = true);
                self.endure(Cause::SlowDisk);
                world.change_disk(node, |disk| disk.hangs = false);
            }
            Fault::ClockStep => {
                let error_ms = dice.time(seconds(3600)).as_millis() as i64 * dice.pick(&[-1, 1]);
                world.simulation.set_clock_error(host(node), error_ms);
                self.endure(Cause::WrongClock);
                world.simulation.set_clock_error(host(node), 0);
            }
        }
    }

    fn endure(&self, cause: Cause) {
        self.run.world.note_trouble(self.node, cause, self.length);
        thread::sleep(self.length);
    }

    /// Ends the process, and waits for the next one.
    fn restart(&self, files: Files, end: impl FnOnce()) {
        let life = self.run.world.life(self.node);
        self.run.restarts.lock()[self.node] = Restart { delay: self.length, files };
        end();
        while self.run.world.life(self.node) == life {
            thread::sleep(4 * LOOK);
        }
    }

    fn terminate(&self) {
        let world = self.run.world;
        let process = world.process(self.node);
        let deadline = world.now() + GRACE;
        world.signal(self.node, SIGTERM);
        while world.simulation.exit_of(process).is_none() {
            if world.now() > deadline {
                world.note(format!("node {} has not ended, and is killed", self.node));
                world.signal(self.node, SIGKILL);
            }
            world.note_trouble(self.node, Cause::Down, 4 * LOOK);
            thread::sleep(4 * LOOK);
        }
    }

    /// Blocks each direction between this node and the other side for which `is_blocked` says so.
    /// The routes fail one after another, `step` apart, and all come back at once.
    fn partition(&self, step: Duration, mut is_blocked: impl FnMut() -> bool) {
        let world = self.run.world;
        let others = self.run.plan.nodes().filter(|other| !self.victims.contains(other));
        let routes = others.flat_map(|other| [(self.node, other), (other, self.node)]);
        let routes = Vec::from_iter(routes.filter(|_| is_blocked()));
        world.note(format!("the routes {routes:?} are blocked"));
        let end = world.now() + step * routes.len() as u32 + self.length;
        for &(from, to) in &routes {
            world.simulation.block(host(from), host(to));
            world.history().blocks.push(Block { from, to, span: world.now()..end });
            // The held packets arrive only with the next retransmission.
            let length = end.saturating_sub(world.now()) + seconds(1);
            world.note_trouble(from, Cause::CutOff, length);
            world.note_trouble(to, Cause::CutOff, length);
            thread::sleep(step);
        }
        thread::sleep(end.saturating_sub(world.now()));
        for (from, to) in routes {
            world.simulation.unblock(host(from), host(to));
        }
    }
}
