//! The engine's interface to the process: clocks, process information and files.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use ochre_acl::User;
use ochre_base::clock::{BootTime, Now, Ticks};
use ochre_base::trace::{self, Trace};
use ochre_cluster::NodeId;
use ochre_command::ReplyError;
use ochre_config::get_set::SetError;
use ochre_config::snapshot::LogLevel;
use ochre_config::{Id, Settings};
use ochre_engine::actions::events;
use ochre_engine::engine::Engine;
use ochre_engine::host::{
    self, Allocator, AskError, Clock as _, Facts, Host, Links, LoadFailed, MemoryFacts, Storage,
};
use ochre_engine::state::clients::ClientInfo;
use ochre_engine::state::migrate_round::Round;
use ochre_engine::state::shutdown::LastSave;
use ochre_engine::state::slot_migration::Move;
use ochre_engine::state::snapshots::{Claim, Work};
use ochre_engine::state::transfer::SyncRequest;
use ochre_observe::deletions::{Deletion, RecoveryFiles};
use ochre_os::thread;
use ochre_resp::parse::Value;

use super::actions;
use crate::event_loop::{Shared, ThreadPool};
use crate::link::Services;
use crate::link::migrate::MigrateWorkers;
use crate::persist::aof::rewrite::After;
use crate::persist::aof::{Aof, recovery_files, undo};
use crate::persist::sync::Syncs;
use crate::persist::{load, save};
use crate::process::clock::Clock;
use crate::process::oom_score::OomScore;
use crate::process::supervise::Manager;
use crate::process::usage::{cpu_time, executable, system_memory, system_name};
use crate::process::{instance, log, text_file};
use crate::sockets::guest::{Entrance, Guest};
use crate::sockets::listening::Listening;
use crate::web::port::Port;

/// The server's implementation of the engine's `Host` interface.
#[derive(Debug)]
pub(crate) struct Process {
    pub(super) clock: &'static Clock,
    pub(super) listening: &'static Listening,
    pub(super) aof: &'static Aof,
    /// The parts that the links of replication use.
    pub(super) links: Services,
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
    pub(super) oom_score: &'static OomScore,
    /// Number of event loops.
    pub(super) loops: usize,
    /// Memory in use just after startup, in bytes.
    startup_memory: usize,
    directory_checks: crate::process::data_directory::Checks,
    /// The file of `maxdisk`.
    pub(crate) cold: crate::persist::cold::ColdFile,
    /// Whether startup has loaded the data.
    pub(crate) has_loaded: AtomicBool,
    /// Opens connections to the event loops, for the console and for recovery.
    pub(super) entrance: &'static dyn Entrance,
    pub(super) metrics: Port,
    pub(super) console: Port,
    pub(super) sentinel_port: Port,
    /// The service manager that started the process.
    manager: Manager,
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
            started_s: shared.clock.now().steady_ms.second(),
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
            cold: Default::default(),
            has_loaded: AtomicBool::new(false),
            manager: manager.clone(),
            entrance: shared,
            metrics: Port::default(),
            console: Port::default(),
            sentinel_port: Port::default(),
        }
    }

    /// Closes the ports that have threads of their own: the metrics, the console and `sentinel-port`.
    pub(crate) fn close_web(&self) {
        self.metrics.close();
        self.console.close();
        self.sentinel_port.close();
    }

    /// Stops the idle worker threads.
    pub(crate) fn end(&self) {
        self.migrate_workers.end();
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
            let claim = engine.saves.claim_urgently(Work::Rewrite, self.now().steady_ms.second());
            self.aof.rewrite(engine, claim, After::Written, &|| self.clock.now());
        }
        self.aof.finish(engine)
    }

    pub(super) fn start_rewrite(
        &self,
        engine: &'static Engine,
        claim: Claim,
        after: After,
    ) -> io::Result<()> {
        let clock = self.clock;
        let aof = self.aof;
        let rewrite = move |claim| aof.rewrite(engine, claim, after, &|| clock.now());
        let give_up = |claim: Claim| claim.end_rewrite(clock.now().steady_ms.second(), false);
        instance::spawn_with("aof-rewrite", claim, rewrite, give_up)
    }
}

impl Host for Process {
    fn apply(
        &self,
        engine: &'static Engine,
        settings: &Settings,
        changed: &[Id],
    ) -> Result<(), SetError> {
        actions::apply(self, engine, settings, changed)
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
    fn ticks_ns(&self) -> Ticks {
        self.clock.ticks_ns()
    }

    fn now(&self) -> Now {
        self.clock.now()
    }

    fn boot_time(&self) -> BootTime {
        self.clock.boot_time()
    }

    fn sleep(&self, time: Duration) {
        thread::sleep(time);
    }
}

impl Storage for Process {
    fn rewrite_file(&self, path: &Path, rewrite: &dyn Fn(&[u8]) -> Vec<u8>) -> io::Result<()> {
        let old = match text_file::read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            other => other?,
        };
        text_file::replace(path, &rewrite(&old))
    }

    fn replace_file(&self, path: &Path, text: &[u8]) -> io::Result<()> {
        text_file::replace(path, text)
    }

    fn read_file(&self, path: &Path) -> io::Result<Vec<u8>> {
        text_file::read(path)
    }

    fn data_directory_error(&self, settings: &ochre_config::Settings) -> Option<String> {
        self.directory_checks.error(settings)
    }

    fn data_directory_free_bytes(&self) -> Option<u64> {
        self.directory_checks.free_bytes()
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
        let _loading = engine.loading.begin(now.steady_ms.second(), size);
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

    fn keep_recovery_files(
        &self,
        settings: &Settings,
        deletion: &Deletion,
    ) -> Option<RecoveryFiles> {
        recovery_files::begin(self.aof, settings, deletion)
    }

    fn remove_recovery_files(&self, files: &RecoveryFiles) {
        recovery_files::remove(&files.dir);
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
