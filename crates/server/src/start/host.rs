//! The engine's interface to the process: clocks, process information, files, and applying
//! process-level directives.
//!
//! CONFIG SET is atomic. Fallible steps (open file limit, `dir`, listeners) run first, in an order
//! that allows rollback. Logging and other settings change afterwards.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use ochre_acl::User;
use ochre_base::clock::{BootTime, Now};
use ochre_base::trace::{self, Trace};
use ochre_cluster::NodeId;
use ochre_command::ReplyError;
use ochre_config::get_set::SetError;
use ochre_config::snapshot::{LogLevel, OomMode, Supervised};
use ochre_config::{Id, Settings, table};
use ochre_disk as disk;
use ochre_engine::actions::events;
use ochre_engine::engine::Engine;
use ochre_engine::host::{
    self, Allocator, AskError, Clock as _, Facts, Host, Links, LoadFailed, MemoryFacts, Storage,
};
use ochre_engine::state::clients::ClientInfo;
use ochre_engine::state::migrate_round::Round;
use ochre_engine::state::shutdown::LastSave;
use ochre_engine::state::slot_migration::{Move, Side};
use ochre_engine::state::snapshots::{Claim, Work};
use ochre_engine::state::transfer::SyncRequest;
use ochre_observe::deletions::{Deletion, Hold};
use ochre_os::sync::Mutex;
use ochre_os::thread;
use ochre_resp::parse::Value;

use crate::event_loop::{Shared, ThreadPool};
use crate::link::migrate::MigrateWorkers;
use crate::link::{Services, group};
use crate::persist::aof::rewrite::After;
use crate::persist::aof::{Aof, holds, undo};
use crate::persist::sync::Syncs;
use crate::persist::{load, save};
use crate::process::clock::Clock;
use crate::process::oom_score::OomScore;
use crate::process::supervise::Manager;
use crate::process::usage::{cpu_time, executable, system_memory, system_name};
use crate::process::{enter_dir, instance, log, open_files, reason, text_file};
use crate::sockets::guest::{Entrance, Guest};
use crate::sockets::listening::Listening;
use crate::sockets::tls::{self, Tls};
use crate::web::console::Console;
use crate::web::metrics::Metrics;
use crate::web::port::{Port, PortError};

/// The server's implementation of the engine's `Host` interface.
#[derive(Debug)]
pub(crate) struct Process {
    clock: &'static Clock,
    listening: &'static Listening,
    aof: &'static Aof,
    /// The parts that the links of replication use.
    links: Services,
    /// The thread pool of the event loops.
    pool: &'static ThreadPool,
    /// The threads and cached connections of MIGRATE.
    migrate_workers: Arc<MigrateWorkers>,
    /// Replicas that wait for a snapshot.
    syncs: Arc<Syncs>,
    /// The engine, once it is constructed.
    engine: OnceLock<&'static Engine>,
    fixed: Facts,
    /// The process' OOM killer score.
    oom_score: &'static OomScore,
    /// Number of event loops.
    loops: usize,
    /// Memory in use just after startup, in bytes.
    startup_memory: usize,
    directory_checks: crate::process::data_directory::Checks,
    /// Whether startup has loaded the data.
    pub(crate) has_loaded: AtomicBool,
    /// Directory in use; `dir` may change it.
    dir: Mutex<PathBuf>,
    /// Opens connections to the event loops, for the console and for recovery.
    entrance: &'static dyn Entrance,
    metrics: Port,
    console: Port,
    /// The service manager that started the process.
    manager: Manager,
}

/// A directive whose new value the process cannot apply.
#[derive(Debug)]
pub(crate) struct NotApplied {
    pub(super) id: Id,
    pub(super) cause: Cause,
}

/// The reason that a directive cannot be applied.
#[derive(Debug, thiserror::Error)]
pub(super) enum Cause {
    #[error("it affects the whole process, which an embedded server does not own")]
    WholeProcess,
    #[error(
        "memory is not counted unless the program's global allocator is ochre_server::Allocator"
    )]
    MemoryNotCounted,
    #[error("the AOF would stay in the old directory. Set appendonly to no first")]
    AofIsOn,
    #[error("slots of this node are moving. Finish or cancel that first")]
    SlotsMove,
    #[error("set it to 0 first, and wait until INFO shows no sync_state")]
    GroupIsOn,
    #[error("{}", reason(.0))]
    Directory(io::Error),
    #[error(
        "The operating system is not able to handle the specified number of clients, try with \
         {most}"
    )]
    OpenFiles { most: u32 },
    #[error("Unable to update TLS configuration. Check server logs.")]
    Tls,
    #[error("Failed to set current oom_score_adj. Check server logs.")]
    OomScore,
    #[error("Unable to listen on this port. Check server logs.")]
    Port,
    #[error("Failed to bind to specified addresses.")]
    Bind,
    #[error(transparent)]
    Web(PortError),
}

impl Cause {
    fn of(self, id: Id) -> NotApplied {
        NotApplied { id, cause: self }
    }
}

impl Process {
    /// Collects the information that is constant for the life of the process.
    pub(crate) fn new(
        shared: &'static Shared,
        settings: &Settings,
        run_id: String,
        manager: &Manager,
    ) -> Self {
        let fixed = Facts {
            pid: ochre_os::process::id(),
            run_id,
            os: system_name(),
            executable: executable(),
            started_s: shared.clock.now().steady_ms / 1000,
            supervised: manager.name().to_owned(),
            system_memory: system_memory(),
            address_space_max: crate::process::usage::address_space_max(),
            ..Facts::default()
        };
        Self {
            pool: &shared.pool,
            clock: &shared.clock,
            listening: &shared.listening,
            aof: &shared.aof,
            links: shared.link_services(),
            oom_score: &shared.oom_score,
            migrate_workers: Arc::default(),
            syncs: Arc::default(),
            engine: OnceLock::new(),
            fixed,
            loops: settings.io_threads.max(1),
            startup_memory: ochre_base::memory::used(),
            directory_checks: crate::process::data_directory::Checks::default(),
            has_loaded: AtomicBool::new(false),
            dir: Mutex::new(settings.dir.clone()),
            manager: manager.clone(),
            entrance: shared,
            metrics: Port::default(),
            console: Port::default(),
        }
    }

    /// Opens, moves or closes the ports of the metrics and the console, as the settings say.
    pub(crate) fn open_web(
        &self,
        engine: &'static Engine,
        settings: &Settings,
    ) -> Result<(), NotApplied> {
        let metrics = const { table::id("metrics-port") };
        let console = const { table::id("console-port") };
        let web = &settings.web;
        let tls = &self.listening.tls;
        self.metrics
            .change(&web.metrics, self.clock, tls, Metrics(engine))
            .map_err(|error| Cause::Web(error).of(metrics))?;
        self.console
            .change(&web.console, self.clock, tls, Console::new(engine, self.entrance))
            .map_err(|error| Cause::Web(error).of(console))
    }

    /// Closes the ports of the metrics and the console.
    pub(crate) fn close_web(&self) {
        self.metrics.close();
        self.console.close();
    }

    /// Stops the idle worker threads.
    pub(crate) fn end(&self) {
        self.migrate_workers.end();
    }

    /// Changes to the configured directory and returns the previous one.
    fn change_dir(&self, settings: &Settings) -> io::Result<PathBuf> {
        enter_dir(&settings.dir)?;
        let mut dir = self.dir.lock();
        Ok(std::mem::replace(&mut dir, settings.dir.clone()))
    }

    /// Attaches the engine, which is constructed later than the host.
    pub(crate) fn attach(&self, engine: &'static Engine) {
        self.engine.get_or_init(|| engine);
        log::written_by(if engine.is_sentinel() {
            log::Writer::Sentinel
        } else {
            log::Writer::Server(engine)
        });
        if let Some(instance) = instance::current() {
            instance.attach(engine);
        } else {
            instance::program_engine().get_or_init(|| engine);
        }
        let rule = engine.settings().oom_score;
        if let Err(error) = self.oom_score.change(rule, engine.primary_link.is_on()) {
            log::warning(&format!("Unable to write oom_score_adj: {error}"));
        }
    }

    /// Starts or stops the AOF. If a snapshot is in progress, the AOF starts after it.
    fn switch_aof(&self, engine: &'static Engine, on: bool) {
        let now_s = self.clock.now().steady_ms / 1000;
        if !on {
            self.aof.switch_off(engine);
        } else if !self.aof.is_on()
            && let Some(claim) = engine.saves.try_claim(Work::Rewrite, now_s)
        {
            // A failure is in the log and in INFO; the loop's periodic work tries again.
            drop(self.start_rewrite(engine, claim, After::Written));
        } else if !self.aof.is_on() && engine.saves.running() != Some(Work::Rewrite) {
            engine.saves.change(|state| state.rewrite_scheduled = true);
        }
    }

    /// Brings the AOF up to date before shutdown. Returns false if that fails.
    fn complete_aof(&self, engine: &'static Engine) -> bool {
        let lacks_data = engine.loading.is_on() || engine.loading.is_incomplete();
        if !engine.settings().append_only || lacks_data {
            return true;
        }
        if self.aof.finish(engine) && !engine.saves.state().rewrite_scheduled {
            return true;
        }
        // The AOF is off for up to a second after a full synchronization, or an fsync has failed.
        if self.aof.needs_rewrite() || engine.saves.state().rewrite_scheduled {
            let claim = engine.saves.claim_urgently(Work::Rewrite, self.now().steady_ms / 1000);
            self.aof.rewrite(engine, claim, After::Written, &|| self.clock.now());
        }
        self.aof.finish(engine)
    }

    fn start_rewrite(&self, engine: &'static Engine, claim: Claim, after: After) -> io::Result<()> {
        let clock = self.clock;
        let aof = self.aof;
        let rewrite = move |claim| aof.rewrite(engine, claim, after, &|| clock.now());
        let give_up = |claim: Claim| claim.end_rewrite(clock.now().steady_ms / 1000, false);
        instance::spawn_with("aof-rewrite", claim, rewrite, give_up)
    }

    fn restore_dir(&self, before: PathBuf) {
        // If the old directory has just disappeared, the only option is to stay in the new one.
        if enter_dir(&before).is_ok() {
            *self.dir.lock() = before;
        }
    }
}

/// The reason that `min-sync-replicas` cannot get its new value now, if any.
fn group_obstacle(engine: &Engine, new: &Settings) -> Option<Cause> {
    if [0, engine.settings().sync_replicas].contains(&new.sync_replicas) {
        return None;
    }
    if engine.group.is_on() {
        return Some(Cause::GroupIsOn);
    }
    let is_running = |side| !engine.cluster.running(side).is_empty();
    let moves_slots = is_running(Side::Export)
        || is_running(Side::Import)
        || !engine.cluster.open_slots().is_empty();
    moves_slots.then_some(Cause::SlotsMove)
}

/// Finds a directive that an embedded server does not support, with the reason.
pub(super) fn refused_if_embedded(settings: &Settings) -> Option<NotApplied> {
    let counts = ochre_base::memory::used() > 0;
    [
        (settings.daemonize, const { table::id("daemonize") }, Cause::WholeProcess),
        (
            settings.supervised != Supervised::No,
            const { table::id("supervised") },
            Cause::WholeProcess,
        ),
        (settings.pidfile.is_some(), const { table::id("pidfile") }, Cause::WholeProcess),
        (settings.huge_pages, const { table::id("huge-pages") }, Cause::WholeProcess),
        (
            settings.oom_score.mode != OomMode::Left,
            const { table::id("oom-score-adj") },
            Cause::WholeProcess,
        ),
        (
            settings.maxmemory > 0 && !counts,
            const { table::id("maxmemory") },
            Cause::MemoryNotCounted,
        ),
    ]
    .into_iter()
    .find_map(|(is_refused, id, why)| is_refused.then(|| why.of(id)))
}

impl Process {
    /// Applies changed directives. Fallible steps come first and are rolled back if a later one
    /// fails.
    fn apply_all(&self, settings: &Settings, changed: &[Id]) -> Result<(), NotApplied> {
        if !instance::owns_process()
            && let Some(refused) = refused_if_embedded(settings)
        {
            return Err(refused);
        }

        let dir = const { table::id("dir") };
        let maxclients = const { table::id("maxclients") };
        let runtime =
            self.engine.get().filter(|_| changed.contains(&dir)).map(|engine| engine.runtime());
        if settings.append_only && runtime.is_some_and(|old| old.settings.dir != settings.dir) {
            return Err(Cause::AofIsOn.of(dir));
        }
        if let Some(cause) = self.engine.get().and_then(|engine| group_obstacle(engine, settings)) {
            return Err(cause.of(const { table::id("min-sync-replicas") }));
        }

        if changed.contains(&maxclients) && instance::owns_process() {
            open_files::allow(settings.maxclients, self.loops)
                .map_err(|most| Cause::OpenFiles { most }.of(maxclients))?;
        }

        let tls_id = changed.iter().copied().find(|id| tls::concerns(*id));
        let prepared = match tls_id {
            Some(id) => Some(Tls::prepare(settings).map_err(|_| Cause::Tls.of(id))?),
            None => None,
        };

        let mut before = None;
        if changed.contains(&dir) {
            before =
                Some(self.change_dir(settings).map_err(|error| Cause::Directory(error).of(dir))?);
        }

        let oom = const { table::id("oom-score-adj") };
        let oom_values = const { table::id("oom-score-adj-values") };
        let is_replica = self.engine.get().is_some_and(|engine| engine.primary_link.is_on());
        let mut oom_before = None;
        if let Some(id) = changed.iter().copied().find(|id| [oom, oom_values].contains(id)) {
            match self.oom_score.change(settings.oom_score, is_replica) {
                Ok(rule) => oom_before = rule,
                Err(error) => {
                    log::warning(&format!("Unable to write oom_score_adj: {error}"));
                    if let Some(before) = before {
                        self.restore_dir(before);
                    }
                    return Err(Cause::OomScore.of(id));
                }
            }
        }

        // Install TLS before opening the port, so that the first client can use it.
        let tls_before = prepared.map(|prepared| self.listening.tls.put(prepared));

        let port = const { table::id("port") };
        let tls_port = const { table::id("tls-port") };
        let bind = const { table::id("bind") };
        let address = changed.iter().copied().find(|id| [port, tls_port, bind].contains(id));
        if let Some(id) = address
            && self.listening.change(settings).is_err()
        {
            if let Some(before) = before {
                self.restore_dir(before);
            }
            if let Some(before) = oom_before {
                // Restores a value that the kernel accepted before.
                drop(self.oom_score.change(before, is_replica));
            }
            if let Some(before) = tls_before {
                self.listening.tls.put(before);
            }
            let cause = if id == bind { Cause::Bind } else { Cause::Port };
            return Err(cause.of(id));
        }

        let allocator_thread = const { table::id("jemalloc-bg-thread") };
        if changed.contains(&allocator_thread) && instance::owns_process() {
            crate::process::allocator::run_in_background(settings.allocator_thread);
        }
        if changed.contains(&const { table::id("maxmemory") }) {
            crate::process::container::check_maxmemory(settings);
        }
        if changed.contains(&const { table::id("replica-read-only") })
            && let Some(engine) = self.engine.get()
        {
            engine.primary_link.was_writable.store(true, Ordering::Relaxed);
        }

        if let Some(engine) = self.engine.get() {
            self.links.identity.configure(engine, settings);
            group::configure(engine, self.links, settings);
        }
        crate::process::crash::configure(settings.crash_log);
        log::configure(settings);

        if changed.contains(&const { table::id("aof-disable-auto-gc") }) {
            self.aof.end_history(settings);
        }
        if changed.contains(&const { table::id("appendonly") })
            && let Some(engine) = self.engine.get()
        {
            self.switch_aof(engine, settings.append_only);
        }
        Ok(())
    }
}

impl Host for Process {
    fn apply(&self, settings: &Settings, changed: &[Id]) -> Result<(), SetError> {
        let is_web =
            |id: &Id| ["metrics-", "console-"].iter().any(|it| id.directive().name.starts_with(it));
        let engine = self.engine.get().filter(|_| changed.iter().any(is_web));
        let opened = engine.map_or(Ok(()), |engine| self.open_web(engine, settings));
        let result = opened.and_then(|()| self.apply_all(settings, changed));
        let Err(NotApplied { id, cause }) = result else { return Ok(()) };

        // The engine still has the old settings, so this moves the HTTP ports back.
        if let Some(engine) = engine
            && let Err(refused) = self.open_web(engine, &engine.settings())
        {
            log::warning(&refused.cause.to_string());
        }
        log::warning(&format!(
            "Failed applying new configuration. Possibly related to new {} setting. \
             Restoring previous settings.",
            id.directive().name
        ));
        Err(SetError::not_applied(id, cause.to_string()))
    }

    fn facts(&self) -> Facts {
        Facts {
            port: self.listening.port(),
            listeners: self.listening.describe(),
            startup_memory: self.startup_memory,
            loops_cpu: self.pool.time.seconds(),
            cpu: cpu_time(),
            certificate_expiry_s: self.listening.tls.expiry_s(),
            ..self.fixed.clone()
        }
    }

    fn spawn_blocking(&self, name: &'static str, work: Box<dyn FnOnce() + Send>) -> io::Result<()> {
        instance::spawn(name, work)
    }

    fn takes_long(&self, event_loop: u16) {
        self.pool.request_hand_off(event_loop);
    }

    fn log_at(&self, level: LogLevel, text: &str) {
        log::line(level, text);
    }

    fn fail(&self, why: &str) {
        instance::fail(why);
    }
}

impl host::Clock for Process {
    #[inline]
    fn ticks_ns(&self) -> u64 {
        self.clock.ticks_ns()
    }

    fn now(&self) -> Now {
        self.clock.now()
    }

    fn boot_time(&self) -> BootTime {
        BootTime::from_millis(self.clock.boot_ms())
    }

    fn sleep(&self, seconds: f64) {
        thread::sleep(std::time::Duration::from_secs_f64(seconds));
    }
}

impl Storage for Process {
    fn rewrite_file(&self, path: &Path, rewrite: &dyn Fn(&[u8]) -> Vec<u8>) -> io::Result<()> {
        let old = match disk::read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            other => other?,
        };
        text_file::replace(path, &rewrite(&old))
    }

    fn read_file(&self, path: &Path) -> io::Result<Vec<u8>> {
        text_file::read(path)
    }

    fn data_directory_error(&self, settings: &ochre_config::Settings) -> Option<String> {
        self.directory_checks.error(settings)
    }

    fn save(&self, engine: &'static Engine, claim: Claim) -> io::Result<()> {
        save::save(engine, claim)
    }

    fn save_in_background(
        &self,
        engine: &'static Engine,
        claim: Claim,
        holds_locks: bool,
    ) -> io::Result<()> {
        save::in_background(engine, claim, holds_locks)
    }

    fn save_before_end(&self, engine: &'static Engine, how: LastSave) -> bool {
        if !self.has_loaded.load(Ordering::Acquire) {
            // The empty keyspace must not replace the files that are about to be loaded.
            return true;
        }
        if self.aof.writes_first(engine) {
            // Acknowledged writes are not on disk until the initial AOF exists.
            log::warning("Writing initial AOF, can't exit.");
            trace::emit(|| Trace::ShutdownAwaitsAof);
            return false;
        }
        let is_logged = how == LastSave::Never || self.complete_aof(engine);
        if !is_logged {
            log::warning(
                "The AOF lacks acknowledged writes, can't exit. SHUTDOWN FORCE gives them up.",
            );
        }
        let saves = match how {
            LastSave::Never => false,
            LastSave::AsConfigured => !engine.settings().save_points.is_empty(),
            LastSave::Always => true,
        };
        let _busy = saves.then(|| self.manager.busy("Saving data before shutdown"));
        save::before_end(engine, how) && is_logged
    }

    fn reload(&self, engine: &'static Engine) -> Result<(), LoadFailed> {
        let path = engine.settings().dbfilename.clone();
        let now = self.clock.now();
        let size = load::size_at_start(engine);
        let _loading = engine.loading.begin(now.steady_ms / 1000, size);
        load::load(engine, &path, now, load::Duplicates::Replaced).map(drop).map_err(|why| {
            log::warning(&format!("Error loading the DB: {why}"));
            LoadFailed
        })
    }

    fn write_log(&self, engine: &Engine, settings: &Settings) {
        self.aof.flush(engine, settings);
    }

    fn sync_log(&self, engine: &Engine) -> io::Result<()> {
        self.aof.sync_now(engine)
    }

    fn rewrite_aof(&self, engine: &'static Engine, claim: Claim) -> io::Result<()> {
        let is_wanted = engine.settings().append_only;
        self.start_rewrite(engine, claim, if is_wanted { After::Written } else { After::Off })
    }

    fn reload_aof(&self, engine: &'static Engine) -> Result<(), LoadFailed> {
        self.aof.finish(engine);
        self.aof.reload(engine, &|| self.clock.now()).map_err(|why| {
            log::warning(&format!("Error loading the AOF: {why}"));
            LoadFailed
        })
    }

    fn aof_facts(&self, engine: &Engine) -> host::AofFacts {
        self.aof.facts(engine)
    }

    fn stored_offset(&self, engine: &Engine) -> Option<u64> {
        self.links.identity.stored_offset(engine, self.aof)
    }

    fn store_identity(&self, engine: &Engine) -> io::Result<()> {
        self.links.identity.store(engine, self.aof, 0)
    }

    fn aof_synced(&self) -> Option<u64> {
        self.aof.synced()
    }

    fn hold_files(&self, settings: &Settings, deletion: &Deletion) -> Option<Hold> {
        holds::begin(self.aof, settings, deletion)
    }

    fn release_files(&self, hold: &Hold) {
        holds::remove(&hold.dir);
    }

    fn undo(
        &self,
        engine: &'static Engine,
        deletion: Deletion,
        user: Arc<User>,
        requester: &ClientInfo,
    ) -> Result<(), ReplyError> {
        // The client has passed protected mode with its own connection.
        let addresses = (requester.addr.clone(), requester.laddr.clone());
        let guest = Guest { name: "recovery", addresses, is_local: true, user };
        undo::start(engine, self.entrance, deletion, guest, events::who(requester))
            .map_err(|error| ReplyError::new(format!("ERR {error}")))
    }
}

impl Links for Process {
    fn send_snapshot(&self, engine: &'static Engine, request: SyncRequest) -> io::Result<()> {
        self.syncs.add(engine, self.clock, request)
    }

    fn migrate(&self, engine: &'static Engine, round: Box<Round>) {
        self.migrate_workers.send(engine, &self.listening.tls, round);
    }

    fn export_slots(&self, engine: &'static Engine, job: Arc<Move>) -> io::Result<()> {
        crate::link::export::start(engine, &self.listening.tls, self.clock, job)
    }

    fn ask_node(
        &self,
        engine: &Engine,
        node: &NodeId,
        command: &[&str],
    ) -> Result<Value, AskError> {
        crate::link::node::ask(engine, &self.listening.tls, node, command)
    }

    fn connect_node(
        &self,
        engine: &Engine,
        node: &NodeId,
        timeout: std::time::Duration,
    ) -> io::Result<Box<dyn ochre_engine::state::coordinators::NodeLink>> {
        crate::link::gather::connect(engine, &self.listening.tls, node, timeout)
    }

    fn migrate_connections(&self) -> usize {
        self.migrate_workers.count()
    }
}

impl Allocator for Process {
    fn has_room(&self, bytes: usize) -> bool {
        crate::process::usage::memory_room(bytes) >= bytes
    }

    fn memory_facts(&self) -> MemoryFacts {
        crate::process::allocator::stats()
    }

    fn purge_memory(&self) {
        crate::process::allocator::purge();
    }

    fn allocator_report(&self) -> String {
        let facts = self.memory_facts();
        format!(
            "jemalloc: allocated {} bytes, active {} bytes, resident {} bytes\n\
             counted as used: {} bytes\n",
            facts.allocated,
            facts.active,
            facts.allocator_resident,
            ochre_base::memory::used()
        )
    }
}
