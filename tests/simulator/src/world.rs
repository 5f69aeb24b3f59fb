//! The simulated machines, each with an address, a disk, and the program `ochre-server`.
//!
//! The world records a [`History`]. It looks into a server's memory at each line of its log, and
//! whenever [`World::observe`] is called. A look takes no simulated time.
//!
//! Locks: `nodes`, then `history`. Neither is held during a call that blocks.

use std::borrow::Cow;
use std::cell::OnceCell;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::ExitCode;
use std::sync::OnceLock;
use std::time::Duration;

use ochre_base::trace::{self, Trace};
use ochre_cold::Stub;
use ochre_disk::testing::{Image, Operation, TestDisk};
use ochre_engine::engine::Engine;
use ochre_keyspace::db::{Key, TextBuffer};
use ochre_keyspace::shard::Shard;
use ochre_os::simulation::{Exit, FIRST_PID, ProcessId, Settings, Simulation, uncharged};
use ochre_os::sync::{Condvar, Mutex, MutexGuard};
use ochre_os::thread;

use crate::history::{
    Cause, Event, History, Life, LifeId, Line, NEVER, Role, State, Trouble, Violation,
};
use crate::journals::{self, EMPTY, JOURNALS};

/// The port of every server and sentinel.
pub(crate) const PORT: u16 = 6379;
/// The directory of a node's files.
pub(crate) const DIRECTORY: &str = "/data";
const CONFIGURATION: &str = "/data/ochre.conf";
/// The beginning of each configuration file.
const COMMON: &str = "\
port 6379
bind *
protected-mode no
dir /data
enable-debug-command yes
jemalloc-bg-thread no
";
/// The time that a sound disk takes for a sync.
const SYNC_TIME: Duration = Duration::from_micros(700);

/// The number of a machine, from 0 on.
pub(crate) type NodeId = usize;

/// The first address of a node, which also names its machine. Its last part is the node's number.
pub(crate) fn host(node: NodeId) -> IpAddr {
    Ipv4Addr::new(10, 0, 1, node as u8).into()
}

/// The host name of a node. It resolves only with `--kubernetes`.
pub(crate) fn name(node: NodeId) -> String {
    format!("node-{node}")
}

/// The node that now has an address such as `10.0.1.2`, `10.0.1.2:6379` or `node-2`.
pub(crate) fn node_at(address: &str) -> Option<NodeId> {
    let address = address.split(':').next()?;
    if let Some(number) = address.strip_prefix("node-") {
        return number.parse().ok();
    }

    let host = Simulation::current()?.host_at(address.parse().ok()?)?;
    host.to_string().strip_prefix("10.0.1.")?.parse().ok()
}

/// The present address of a node.
pub(crate) fn address(node: NodeId) -> SocketAddr {
    let simulation = Simulation::current().expect("the simulation has begun");
    (simulation.address_of(host(node)), PORT).into()
}

/// The time of a read or write of cold values.
const ACCESS_TIME: Duration = Duration::from_micros(200);

/// The condition of a disk.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct DiskHealth {
    /// Each sync takes this much longer.
    pub(crate) delay: Duration,
    /// Writes, syncs and the reads of cold values do not return.
    pub(crate) hangs: bool,
    /// These calls fail.
    pub(crate) failing: &'static [Operation],
    /// A read that fails returns wrong bytes instead of an error.
    pub(crate) damages: bool,
}

struct Node {
    is_sentinel: bool,
    disk: TestDisk,
    health: DiskHealth,
    /// The newest process.
    life: LifeId,
    engine: Option<&'static OnceLock<&'static Engine>>,
    /// The node's newest process has loaded its data.
    is_ready: bool,
}

/// Simulated process 0 is the simulator itself.
pub(crate) fn process_of(life: LifeId) -> ProcessId {
    life + 1
}

/// The life of the process with this ID, as INFO shows it.
pub(crate) fn life_of(pid: u32) -> LifeId {
    (pid - FIRST_PID) as ProcessId - 1
}

/// All machines of a simulation.
pub(crate) struct World {
    /// The operating system.
    pub(crate) simulation: Simulation,
    nodes: Mutex<Vec<Node>>,
    history: Mutex<History>,
    /// Notified at each line of a log.
    logged: Condvar,
}

impl World {
    /// Begins the one simulation of this process.
    pub(crate) fn begin(settings: Settings) -> &'static Self {
        let simulation = Simulation::begin(settings);
        let world: &'static Self = Box::leak(Box::new(Self {
            simulation,
            nodes: Mutex::default(),
            history: Mutex::default(),
            logged: Condvar::default(),
        }));
        simulation.read_output(|process, text| match process.checked_sub(1) {
            Some(life) => world.take_line(life, text),
            None => eprint!("{text}"),
        });
        trace::subscribe(|process, trace| world.take_event(process - 1, trace));
        world
    }

    /// The simulated time.
    pub(crate) fn now(&self) -> Duration {
        self.simulation.now()
    }

    pub(crate) fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock()
    }

    /// Adds a machine with this configuration file, and starts it. A line `sentinel monitor` makes
    /// it a sentinel.
    pub(crate) fn add(&'static self, configuration: &str) -> NodeId {
        let text = format!("{COMMON}{configuration}\n");
        let mut image = Image::new(Path::new(DIRECTORY));
        image.put(Path::new(CONFIGURATION), text.as_bytes());
        let node = self.nodes.lock().len();
        self.nodes.lock().push(Node {
            is_sentinel: configuration.contains("sentinel monitor"),
            disk: TestDisk::new(image),
            health: DiskHealth::default(),
            life: 0,
            engine: None,
            is_ready: false,
        });
        self.start(node);
        node
    }

    /// Starts a node whose process has ended.
    pub(crate) fn start(&'static self, id: NodeId) {
        let node = &mut self.nodes.lock()[id];
        let lives = &mut self.history().lives;
        let last = lives.iter().rfind(|life| life.node == id);
        let advice = last.is_some_and(Life::refuses_other_shard).then_some("--skip-unloadable");
        node.life = lives.len();
        node.is_ready = false;
        lives.push(Life {
            node: id,
            span: self.now()..NEVER,
            exit: None,
            lost_power: false,
            lost_files: false,
            log: Vec::new(),
            events: Vec::new(),
            states: Vec::new(),
        });
        let disk = node.disk.clone();
        disk.intercept(move |call| self.use_disk(id, call.operation));
        let program = if node.is_sentinel { "ochre-sentinel" } else { "ochre-server" };
        let started = self.simulation.start_process(host(id), move || {
            disk.mount();
            uncharged(|| self.nodes.lock()[id].engine = Some(ochre_server::program_engine()));
            let words = [program, CONFIGURATION].into_iter().chain(advice);
            let code = ochre_server::run_program_with(words.map(Into::into).collect());
            i32::from(code != ExitCode::SUCCESS)
        });
        assert_eq!(started.expect("a process can be started"), process_of(node.life));
    }

    /// Delays or fails a call to the disk. Runs on the caller's thread.
    fn use_disk(&self, node: NodeId, operation: Operation) -> io::Result<()> {
        let is_cold = matches!(operation, Operation::ReadAt | Operation::WriteAt);
        let may_hang = is_cold
            || matches!(operation, Operation::Write | Operation::Sync | Operation::SyncDirectory);
        let mut health = self.nodes.lock()[node].health;
        while may_hang && health.hangs {
            thread::sleep(Duration::from_millis(100));
            health = self.nodes.lock()[node].health;
        }

        if matches!(operation, Operation::Sync | Operation::SyncDirectory) {
            thread::sleep(SYNC_TIME + health.delay);
        }
        if is_cold {
            thread::sleep(ACCESS_TIME + health.delay / 100);
        }
        if health.failing.contains(&operation) {
            let error = rustix::io::Errno::IO.into();
            return Err(if health.damages { io::ErrorKind::InvalidData.into() } else { error });
        }
        Ok(())
    }

    /// Changes the condition of a node's disk.
    pub(crate) fn change_disk(&self, node: NodeId, change: impl FnOnce(&mut DiskHealth)) {
        change(&mut self.nodes.lock()[node].health);
    }

    /// The files of a node.
    pub(crate) fn image(&self, node: NodeId) -> Image {
        self.nodes.lock()[node].disk.image()
    }

    /// Replaces the data files of a node that is down by those of `old`, or by none. Its
    /// configuration files stay.
    pub(crate) fn replace_data(&self, node: NodeId, old: Option<&Image>) {
        let is_configuration = |path: &Path| path.extension().is_some_and(|it| it == "conf");
        let mut image = Image::new(Path::new(DIRECTORY));
        for (path, bytes) in self.image(node).files().filter(|(path, _)| is_configuration(path)) {
            image.put(path, bytes);
        }
        for (path, bytes) in old.into_iter().flat_map(Image::files) {
            // The documentation forbids restoring a node's ID.
            if !is_configuration(path) && !path.ends_with("sync.id") {
                image.put(path, bytes);
            }
        }
        self.replace_disk(node, image);
    }

    /// Replaces all files of a node that is down.
    pub(crate) fn replace_disk(&self, node: NodeId, image: Image) {
        let node = &mut self.nodes.lock()[node];
        node.disk = TestDisk::new(image);
        self.history().lives[node.life].lost_files = true;
    }

    pub(crate) fn life(&self, node: NodeId) -> LifeId {
        self.nodes.lock()[node].life
    }

    /// The newest process of a node.
    pub(crate) fn process(&self, node: NodeId) -> ProcessId {
        process_of(self.life(node))
    }

    /// The way in which a node's newest process has ended, if it has.
    pub(crate) fn exit(&self, node: NodeId) -> Option<Exit> {
        self.simulation.exit_of(self.process(node))
    }

    /// Sends a signal to a node's process.
    pub(crate) fn signal(&self, node: NodeId, signal: i32) {
        self.simulation.signal(self.process(node), signal);
        self.observe(node);
    }

    /// Cuts a node's power. `choice` selects one of the states that its disk may be left in. With 0
    /// it loses all that is unsynced.
    pub(crate) fn cut_power(&self, node: NodeId, choice: usize) {
        self.simulation.cut_power(self.process(node));
        self.observe(node);
        let mut outcomes = self.image(node).power_cuts();
        let outcome = outcomes.swap_remove(choice % outcomes.len());
        self.note(format!("node {node} loses power: {}", outcome.description));
        let node = &mut self.nodes.lock()[node];
        node.disk = TestDisk::new(outcome.image);
        self.history().lives[node.life].lost_power = true;
    }

    /// Records a fault or an operator's command.
    pub(crate) fn note(&self, text: String) {
        self.history().actions.push(Line { time: self.now(), text });
    }

    /// Records that a node is disrupted from now on, for `length`.
    pub(crate) fn note_trouble(&self, node: NodeId, cause: Cause, length: Duration) {
        let span = self.now()..self.now() + length;
        self.history().troubles.push(Trouble { node, cause, span });
    }

    /// Records the error of a client's connection, unless it is the client's own timeout.
    pub(crate) fn note_client_error(&self, node: NodeId, error: &io::Error) {
        if !matches!(error.kind(), io::ErrorKind::TimedOut | io::ErrorKind::WouldBlock) {
            self.history().disconnections.push((node, self.now()));
        }
    }

    pub(crate) fn note_violation(&self, rule: &'static str, text: String) {
        self.history().violations.push(Violation { rule, time: self.now(), text });
    }

    /// Waits for the next line of any log, at most for `timeout`. Returns the node that logged last.
    pub(crate) fn await_line(&self, timeout: Duration) -> NodeId {
        let mut history = self.history();
        self.logged.wait_for(&mut history, timeout);
        let latest = history.lives.iter().max_by_key(|life| life.log.last().map(|line| line.time));
        latest.map_or(0, |life| life.node)
    }

    /// The role that a server was last seen in, if it runs.
    pub(crate) fn role(&self, node: NodeId) -> Option<Role> {
        let life = self.life(node);
        let life = &self.history().lives[life];
        if life.exit.is_some() {
            return None;
        }
        life.states.last().map(|state| state.role)
    }

    /// Records the file in which each node keeps its votes.
    fn record_configurations(&self) {
        let mut texts = Vec::new();
        for node in self.nodes.lock().iter() {
            let name = if node.is_sentinel { CONFIGURATION } else { "/data/nodes.conf" };
            texts.push(read(&node.disk.image(), name));
        }
        self.history().configurations.insert(self.now(), texts);
    }

    /// Records the slots in the membership of each member of a group.
    fn record_slots(&self) {
        let slots_of = |node: &Node| Some(node.engine?.get()?.group.peek_as_member()?.slots);
        let slots = self.nodes.lock().iter().map(slots_of).collect();
        self.history().slots.insert(self.now(), slots);
    }

    /// Adds lines to the configuration file of a node that is down, unless it has them.
    pub(crate) fn reconfigure(&self, node: NodeId, lines: &str) {
        let mut image = self.image(node);
        let text = read(&image, CONFIGURATION);
        if text.contains(lines) {
            return;
        }
        let text = format!("{text}{lines}\n");
        image.put(Path::new(CONFIGURATION), text.as_bytes());
        self.nodes.lock()[node].disk = TestDisk::new(image);
    }

    /// Records an event, and the state of all nodes that its check needs.
    fn take_event(&self, life: LifeId, trace: Trace) {
        let node = self.history().lives[life].node;
        match trace {
            Trace::Ready => self.nodes.lock()[node].is_ready = true,
            Trace::SentinelElected { .. }
            | Trace::PrimarySwitched
            | Trace::ReplicaElected { .. } => self.record_configurations(),
            Trace::SlotsTaken { .. } | Trace::SlotsGiven { .. } => self.record_slots(),
            _ => {}
        }

        self.history().lives[life].events.push(Event { time: self.now(), trace });
    }

    fn take_line(&self, life: LifeId, line: &str) {
        // Six words give the process, the date and the level.
        let prefix = if line.starts_with("panicked") { 0 } else { 6 };
        let text = line.trim_end().splitn(prefix + 1, ' ').last().unwrap_or_default().to_owned();

        let node = self.history().lives[life].node;
        self.history().lives[life].log.push(Line { time: self.now(), text });
        self.observe(node);
        self.logged.notify_all();
    }

    /// Records what a node has in memory, and whether it has ended.
    pub(crate) fn observe(&self, node: NodeId) {
        let node = &self.nodes.lock()[node];
        let history = &mut *self.history();
        if history.lives[node.life].exit.is_some() {
            return;
        }
        let engine = if node.is_ready { node.engine.and_then(OnceLock::get) } else { None };
        let state = engine.and_then(|engine| look(engine, node, history, self.now()));
        let life = &mut history.lives[node.life];
        if let Some(state) = state
            && life
                .states
                .last()
                .is_none_or(|last| *last != State { time: last.time, ..state.clone() })
        {
            life.states.push(state);
        }
        life.exit = self.simulation.exit_of(process_of(node.life));
        if life.exit.is_some() {
            life.span.end = self.now();
        }
    }
}

fn read(image: &Image, name: &str) -> String {
    let file = image.files().find(|(path, _)| *path == Path::new(name));
    file.map(|(_, bytes)| String::from_utf8_lossy(bytes).into_owned()).unwrap_or_default()
}

/// The state of a server; `None` if a command is using one of the journals.
fn look(engine: &Engine, node: &Node, history: &mut History, time: Duration) -> Option<State> {
    let mut state =
        State { time, role: Role::Loading, last: [EMPTY; JOURNALS], claims: [true; JOURNALS] };
    if engine.loading.is_on() || engine.loading.is_incomplete() {
        return Some(state);
    }
    state.role = if engine.primary_link.is_on() { Role::Replica } else { Role::Primary };
    let view = engine.cluster.handle().map(|handle| handle.view());
    for journal in 0..JOURNALS {
        let name = journals::key(journal);
        let key = Key::new(name.as_bytes());
        state.last[journal] =
            engine.shards.try_read_one(engine.shards.of(key.hash), |shard| {
                let mut buffer = TextBuffer::default();
                let value = &*match shard.db(0).stub_of(key) {
                    Some(stub) => Cow::Owned(cold_string(engine, &node.disk, stub)?),
                    None => Cow::Borrowed(string(shard, key, &mut buffer)?),
                };
                let last = history.journals.learn(journal, value, time);
                if last.is_none() && history.violations.is_empty() {
                    let end = String::from_utf8_lossy(&value[value.len().saturating_sub(48)..]);
                    let node = history.lives[node.life].node;
                    let text =
                        format!("{name} on node {node} ends in {end:?}, which nobody has written");
                    history.violations.push(Violation { rule: "journal", time, text });
                }
                last
            })??;
        if let Some(view) = &view {
            let slot = journals::slot(journal);
            state.claims[journal] = view.is_mine(slot) || view.importing.contains_key(&slot);
        }
    }
    Some(state)
}

/// The value of a stub; `None` if a thread of the server is using the store.
fn cold_string(engine: &Engine, disk: &TestDisk, stub: Stub) -> Option<Vec<u8>> {
    let image = OnceCell::new();
    let is_cold = |path: &Path| path.to_string_lossy().contains("temp-cold");
    let file = || Some(image.get_or_init(|| disk.image()).files().find(|it| is_cold(it.0))?.1);
    ochre_cold::testing::peek(engine.shards.cold.store()?, stub, file)
}

/// The value of a string in database 0; `None` if a slow command may have detached the key from its
/// shard.
fn string<'a>(shard: &'a Shard, key: Key<'_>, buffer: &'a mut TextBuffer) -> Option<&'a [u8]> {
    if shard.has_detached() {
        return None;
    }
    let db = shard.db(0);
    let Some(found) = db.find(key) else { return Some(b"") };
    Some(db.text(&db.entry(found)).map_or(b"no text", |text| text.bytes(buffer)))
}
