//! A running server's lifecycle: sockets, data and threads.
//!
//! Startup order: sockets (so that a second server never touches the files), users, data (while
//! event loops reply -LOADING), then the other threads. Shutdown order: event loops, backups, the
//! final AOF flush, the Unix socket file.

use std::io;
use std::sync::atomic::{AtomicI64, Ordering};

use ochre_base::trace::{self, Trace};
use ochre_config::parse::Loaded;
use ochre_config::{Config, Settings};
use ochre_engine::actions::{acl, elector, membership};
use ochre_engine::cluster::data::{NodeData, drop_foreign_keys, note_foreign_data};
use ochre_engine::commands;
use ochre_engine::engine::Engine;
use ochre_engine::state::config::RuntimeConfig;
use ochre_engine::state::mailbox::{Mailbox, Message};
use ochre_engine::worker::Worker;
use ochre_keyspace::lazyfree::{self, LazyFree};
use ochre_os::sync::Mutex;

use crate::cluster::driver::Driver;
use crate::event_loop::defrag::Defragmenter;
use crate::event_loop::{Balancer, EventLoop, LoopInbox, LoopPoll, Shared, ThreadPool};
use crate::link::members::GroupSwitch;
use crate::persist::aof::recover::{self, Recovery};
use crate::persist::aof::{Aof, recovery_files};
use crate::persist::backup::Backups;
use crate::persist::identity::IdentityFile;
use crate::persist::{foreign_keys, home, identity, ignored, leftovers, load, member, restore};
use crate::process::clock::Clock;
use crate::process::oom_score::OomScore;
use crate::process::supervise::Manager;
use crate::process::{
    allocator, instance, log, log_banner, password_files, reason, signals, temporary, usage,
};
use crate::sentinel::{self, Watcher};
use crate::sockets::lingering::Lingering;
use crate::sockets::listening::{Early, Listening};
use crate::sockets::tls::Tls;
use crate::sockets::unix_file::SocketFile;
use crate::start::host::Process;
use crate::{cluster, link};

/// The mode that a process is started in.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Purpose<'a> {
    /// To hold data, which may come from a recovery.
    Data(&'a Recovery),
    /// To be a sentinel with this configuration.
    Sentinel(&'a Loaded),
}

impl Purpose<'_> {
    pub(crate) fn is_sentinel(self) -> bool {
        matches!(self, Self::Sentinel(_))
    }
}

/// A server that has no threads yet.
pub(crate) struct Parts {
    pub(crate) engine: &'static Engine,
    pub(crate) shared: &'static Shared,
    pub(crate) host: &'static Process,
    /// One poller per event loop.
    pub(crate) polls: Vec<LoopPoll>,
    /// Seed for the event loops' random generators.
    pub(crate) seed: u64,
}

/// Builds the engine and shared state without opening or starting anything.
pub(crate) fn assemble(
    config: Config,
    settings: &Settings,
    manager: &Manager,
    is_sentinel: bool,
) -> anyhow::Result<Parts> {
    let seed = u64::from_le_bytes(random_bytes()?);
    // Clients see random numbers, such as node IDs, so the hash function has a seed of its own.
    match config.text(const { ochre_config::table::id("hash-seed") }) {
        [] => ochre_base::hash::seed(u64::from_le_bytes(random_bytes()?)),
        text => ochre_base::hash::seed(ochre_base::hash::key_of(text)),
    };

    ochre_base::ledger::open(&usage::Kernel);
    if instance::owns_process() {
        allocator::configure_decay();
        allocator::configure_libc();
        allocator::run_in_background(settings.allocator_thread);
    }

    let mut polls = Vec::new();
    let mut mailboxes = Vec::new();
    let mut inboxes = Vec::new();
    for _ in 0..settings.io_threads.max(1) {
        let poll = LoopPoll::new()?;
        mailboxes.push(Mailbox::new(Box::new(poll.waker())));
        inboxes.push(LoopInbox::new(poll.waker()));
        polls.push(poll);
    }

    let shared: &'static Shared = Box::leak(Box::new(Shared {
        lingering: Lingering::default(),
        clock: Clock::new(),
        // Loop 0 accepts.
        listening: Listening::new(polls[0].registry().try_clone()?),
        pool: ThreadPool::new(inboxes.len()),
        balancer: Mutex::new(Balancer::new(inboxes.len())),
        client_memory: (0..inboxes.len()).map(|_| AtomicI64::new(0)).collect(),
        inboxes,
        aof: Aof::default(),
        identity: IdentityFile::default(),
        group: GroupSwitch::default(),
        defrag: Mutex::new(Defragmenter::new()),
        oom_score: OomScore::default(),
        unix_path: settings.unixsocket.iter().map(|path| path.display().to_string()).collect(),
    }));

    let run_id: String = random_bytes::<20>()?.iter().map(|byte| format!("{byte:02x}")).collect();
    let host = Process::new(shared, settings, run_id, manager);
    let host: &'static Process = Box::leak(Box::new(host));

    let registry = match config.renames() {
        [] if !is_sentinel => commands::table::standard(),
        renames => {
            let renamed = commands::table::renamed(renames, is_sentinel);
            Box::leak(Box::new(renamed.map_err(|(_, why)| anyhow::anyhow!(why))?))
        }
    };

    let runtime = RuntimeConfig::of(settings.clone());
    let engine = Engine::new(mailboxes, runtime, config, registry, host);
    let engine: &'static Engine = Box::leak(Box::new(engine));
    host.attach(engine);

    choose_key_hashing(engine, settings)?;

    Ok(Parts { engine, shared, host, polls, seed })
}

/// Chooses whether keys are hashed by their cluster slot.
fn choose_key_hashing(engine: &Engine, settings: &Settings) -> anyhow::Result<()> {
    let slots = settings.cluster.enabled.then(|| engine.shards.count());
    anyhow::ensure!(
        slots.is_none() || instance::owns_process(),
        "Cluster mode is not supported in an embedded server."
    );
    // The key hashing mode is process-wide, so embedded servers share it.
    let is_chosen = ochre_base::slot::choose(slots);
    anyhow::ensure!(
        is_chosen || slots.is_none(),
        "Another server in this process already uses a different key hashing mode."
    );
    Ok(())
}

fn random_bytes<const N: usize>() -> anyhow::Result<[u8; N]> {
    let mut bytes = [0; N];
    ochre_os::random::fill(&mut bytes)
        .map_err(|error| anyhow::anyhow!("cannot get random bytes from the OS: {error}"))?;
    Ok(bytes)
}

/// Handle to a started server.
#[derive(Debug)]
pub(crate) struct Running {
    pub(crate) engine: &'static Engine,
    pub(crate) shared: &'static Shared,
    pub(crate) host: &'static Process,
    backups: Option<Backups>,
    watcher: Option<&'static Watcher>,
    manager: Manager,
    unixsocket: Option<SocketFile>,
}

/// Opens the sockets, loads the data and starts the threads. `early` holds pre-opened sockets.
/// `listens` is called once all sockets are bound.
pub(crate) fn start(
    config: Config,
    settings: &Settings,
    manager: &Manager,
    purpose: Purpose<'_>,
    early: Early,
    listens: impl FnOnce(),
) -> anyhow::Result<Running> {
    let Parts { engine, shared, host, polls, seed } =
        assemble(config, settings, manager, purpose.is_sentinel())?;
    let mut running = Running {
        engine,
        shared,
        host,
        backups: None,
        watcher: None,
        manager: manager.clone(),
        unixsocket: None,
    };

    let begun = running.listen(settings, early, polls.len()).and_then(|()| {
        running.unixsocket = settings.unixsocket.as_deref().and_then(SocketFile::at);
        listens();
        running.prepare(settings)?;
        match purpose {
            Purpose::Data(recovery) => running.begin(settings, recovery, polls, seed),
            Purpose::Sentinel(loaded) => running.watch(settings, loaded, polls, seed),
        }
    });

    if let Err(error) = begun {
        running.stop_loops();
        host.cold.close(engine);
        if !instance::owns_process() {
            free(engine, shared);
        }
        return Err(error);
    }
    Ok(running)
}

/// Frees a stopped embedded server's data and closes its files.
pub(crate) fn free(engine: &'static Engine, shared: &'static Shared) {
    shared.aof.close();
    shared.listening.close();
    shared.lingering.limit(0);
    for inbox in &shared.inboxes {
        inbox.clear();
    }
    engine.free();
}

impl Running {
    /// Waits for shutdown and finalizes the files.
    pub(crate) fn wait(self) -> anyhow::Result<()> {
        let engine = self.engine;
        let shared = self.shared;
        shared.pool.join();
        self.host.close_web();
        if let Some(backups) = self.backups {
            backups.finish();
        }
        if let Some(watcher) = self.watcher {
            watcher.finish();
        }

        shared.aof.finish(engine);
        shared.identity.close(engine);
        self.host.cold.close(engine);
        // An embedded server joins its threads, which remove their files themselves.
        if instance::owns_process() {
            temporary::remove_own(&engine.settings().dir);
        }

        self.manager.stopping();
        if let Some(file) = self.unixsocket {
            file.remove();
        }

        match shared.pool.take_failure() {
            Some(error) => anyhow::bail!("An event loop failed: {error}"),
            None => Ok(()),
        }
    }

    fn stop_loops(&self) {
        self.engine.stop();
        self.engine.send_to_all(|| Message::Wake);
        self.shared.pool.join();
        self.host.close_web();
    }

    fn listen(&self, settings: &Settings, early: Early, loops: usize) -> anyhow::Result<()> {
        super::actions::validate_peers(self.engine, settings)?;
        super::actions::validate_primary_port(self.engine, settings)?;
        super::actions::validate_sentinel_port(self.engine, settings)?;

        let listening = &self.shared.listening;
        let port = if settings.port == 0 { settings.tls.port } else { settings.port };
        let mode = if settings.cluster.enabled { "cluster" } else { self.engine.mode() };
        log::notice(&format!("Running mode={mode}, port={port}, {loops} event loops."));
        if settings.always_show_logo {
            log_banner(mode, i64::from(port));
        }
        let tls = Tls::prepare(settings)
            .map_err(|_| anyhow::anyhow!("Failed to configure TLS. Check logs for more info."))?;
        listening.tls.put(tls);
        listening.adopt(early);
        open_all(listening, settings, port)
    }

    /// Removes the leftovers of the configuration, loads the users, and catches the signals.
    fn prepare(&self, settings: &Settings) -> anyhow::Result<()> {
        let engine = self.engine;
        let config_file = engine.config.lock().file().map(ToOwned::to_owned);
        for file in config_file.iter().chain(&settings.aclfile) {
            leftovers::remove_beside(file);
        }

        acl::load_at_start(engine, settings).map_err(|reason| {
            anyhow::anyhow!("Aborting Ochre startup because of ACL errors: {reason}")
        })?;
        password_files::start(engine)?;
        if instance::owns_process() {
            signals::watch(engine, &self.shared.clock)?;
        }
        Ok(())
    }

    /// Starts as a sentinel.
    fn watch(
        &mut self,
        settings: &Settings,
        loaded: &Loaded,
        polls: Vec<LoopPoll>,
        seed: u64,
    ) -> anyhow::Result<()> {
        let machine = sentinel::machine(loaded, settings, self.shared.clock.now(), seed)?;
        self.watcher = Some(Watcher::start(self.engine, &self.shared.listening.tls, machine)?);
        self.start_loops(polls, seed)?;
        self.manager.ready();
        Ok(())
    }

    /// Loads the data, and starts the threads of a server that holds data.
    fn begin(
        &mut self,
        settings: &Settings,
        recovery: &Recovery,
        mut polls: Vec<LoopPoll>,
        seed: u64,
    ) -> anyhow::Result<()> {
        let engine = self.engine;
        let shared = self.shared;
        let node = if settings.cluster.enabled {
            Some(join_cluster(engine, shared, u64::from_le_bytes(random_bytes()?))?)
        } else {
            None
        };
        log::notice("Server initialized");

        let began = shared.clock.now();
        engine.saves.change(|state| state.last_s = began.steady_ms.second());

        // With `--recover-from`, the files in `dir` may be those of a running server.
        let mut spare_snapshots = Vec::new();
        if recovery.from.is_none() {
            if settings.append_only {
                shared.aof.lock(engine, settings)?;
            }
            home::check_before_load(settings)?;
            member::check_before_load(engine, settings)?;
            spare_snapshots = leftovers::remove(settings);
            identity::check_before_load(settings, recovery.until.is_some())
                .map_err(identity_error)?;
        }
        self.host.cold.follow(engine, settings)?;
        link::role::take_primary(engine);
        if recovery.from.is_none() {
            ignored::check_aof(engine, &shared.aof)?;
        }
        restore::at_start(engine, began.steady_ms.second())?;
        engine.loading.set_skips_unloadable(recovery.skips_unloadable);

        let bytes = if recovery.from.is_some() {
            // The size is not known here. Any number above 0 begins the loading state.
            1
        } else if settings.append_only {
            shared.aof.find(engine)?
        } else {
            load::size_at_start(engine)
        };

        // Event loops reply -LOADING if there is data to load.
        let loading = (bytes > 0).then(|| engine.loading.begin(began.steady_ms.second(), bytes));
        if loading.is_some() {
            self.start_loops(std::mem::take(&mut polls), seed)?;
        }

        let now = || shared.clock.now();
        let busy = loading.as_ref().and_then(|_| self.manager.busy("Loading data"));
        let until = recovery.until.as_ref();
        let loaded = match &recovery.from {
            Some(dir) => recover::load_copy(engine, dir, until).map_err(anyhow::Error::from),
            None if settings.append_only => shared.aof.start(engine, &now, until),
            None => load::at_start(engine, began, &now),
        };
        let fits =
            || load::TooLarge::check_disk(engine).map_err(|it| anyhow::anyhow!("The data {it}"));
        let loaded = loaded.and_then(|()| fits());
        let loaded = loaded.and_then(|()| Ok(foreign_keys::check(engine)?));
        let loaded = loaded.and_then(|()| join_group(engine, shared));
        engine.loading.set_skips_unloadable(false);
        drop(busy);

        // A shutdown during loading is not a load failure.
        if loaded.is_err() && !engine.is_stopping() {
            // Stop the event loops while still in the loading state, so that they do not touch the
            // files.
            self.stop_loops();
            return loaded;
        }

        self.host.has_loaded.store(loaded.is_ok(), Ordering::Release);
        instance::spawn("aof-sync", move || shared.aof.sync_forever(engine))?;
        let has_loops = loading.is_some();
        if loaded.is_ok() {
            for path in &spare_snapshots {
                leftovers::remove_file(path);
            }
            recovery_files::take_up(engine, &shared.aof, settings);
            drop(loading);
        }
        if !has_loops {
            self.start_loops(polls, seed)?;
        }

        if loaded.is_ok() {
            self.start_serving(node)?;
        }
        Ok(())
    }

    /// Starts the threads that need the loaded data, and announces that the server is ready.
    fn start_serving(&mut self, node: Option<(Driver, NodeData)>) -> anyhow::Result<()> {
        let engine = self.engine;
        let shared = self.shared;
        note_foreign_data(engine);
        link::start(engine, shared.link_services())?;
        if let Some((driver, data)) = node {
            drop_foreign_keys(engine);
            driver.start(Box::new(data))?;
        }
        self.backups = Some(Backups::start(engine, &shared.clock)?);

        for kind in shared.listening.kinds() {
            trace::emit(|| Trace::Ready);
            log::notice(&format!("Ready to accept connections {kind}"));
        }
        self.manager.ready();
        Ok(())
    }

    fn start_loops(&self, polls: Vec<LoopPoll>, seed: u64) -> io::Result<()> {
        let engine = self.engine;
        let shared = self.shared;
        // Once a loop runs, only CONFIG SET may change the ports.
        let settings = &engine.settings();
        super::actions::run_at_start(self.host, engine, settings).map_err(io::Error::other)?;
        let (lazy_free, queue) = LazyFree::with_thread();
        instance::spawn("lazy-free", move || lazyfree::drain(&queue))?;
        for (index, poll) in polls.into_iter().enumerate() {
            let worker =
                Worker::new(engine, index as u16, lazy_free.clone(), seed ^ (index as u64) << 32);
            EventLoop::new(engine, shared, poll, worker).start()?;
        }
        // The watchdog, and its successor. Starting that one during the first slow command would
        // take its memory from the keys of a full cache.
        for spare in 1..=2 {
            let worker = Worker::new(engine, 0, lazy_free.clone(), seed ^ spare);
            EventLoop::spare(engine, shared, worker).start()?;
        }
        Ok(())
    }
}

fn identity_error(error: io::Error) -> anyhow::Error {
    anyhow::anyhow!("Cannot update the file sync.id: {}. Exiting.", reason(&error))
}

/// Takes up this node's part in the synchronous group of the loaded data, or ends that group.
fn join_group(engine: &Engine, shared: &Shared) -> anyhow::Result<()> {
    if !engine.group.is_on() && !engine.primary_link.is_on() {
        let _all = engine.shards.lock_all();
        membership::end_group(engine);
    }
    shared.identity.start(engine).map_err(identity_error)?;
    if engine.group.is_on() {
        elector::ignore_replicaof(engine);
    }
    Ok(())
}

/// Makes the server a node of a cluster: reads nodes.conf and opens the port of the bus. Nothing is sent before the data
/// is loaded.
fn join_cluster(
    engine: &'static Engine,
    shared: &'static Shared,
    seed: u64,
) -> anyhow::Result<(Driver, NodeData)> {
    let parts = cluster::driver::Parts {
        clock: &shared.clock,
        tls: &shared.listening.tls,
        settings: Box::new(|| {
            let (runtime, version) = engine.versioned_runtime();
            (version, runtime.settings.clone())
        }),
        is_suspended: Box::new(|| engine.primary_link.is_halted()),
        seed,
    };
    let driver = Driver::new(parts)?;
    engine.cluster.join(driver.handle());
    let data = NodeData::start(engine, driver.handle(), Box::new(|| shared.clock.now()))?;
    Ok((driver, data))
}

/// Opens all listeners. Failure on a non-optional address aborts startup.
fn open_all(listening: &Listening, settings: &Settings, port: u16) -> anyhow::Result<()> {
    anyhow::ensure!(
        listening.change(settings).is_ok(),
        "Failed listening on port {port} (TCP), aborting."
    );
    listening
        .add_unix(settings)
        .map_err(|error| anyhow::anyhow!("Failed opening Unix socket: bind: {}", reason(&error)))?;
    anyhow::ensure!(!listening.is_empty(), "Configured to not listen anywhere, exiting.");
    Ok(())
}
