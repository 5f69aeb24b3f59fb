//! The services that the engine needs from the process: files, sockets, threads and the clock.
//! The server crate implements them.

use std::fmt;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ochre_acl::User;
use ochre_base::clock::{BootTime, Now, SteadySecond, Ticks};
use ochre_cluster::NodeId;
use ochre_command::ReplyError;
use ochre_config::get_set::SetError;
use ochre_config::snapshot::LogLevel;
use ochre_config::{Id, Settings};
use ochre_observe::deletions::{Deletion, RecoveryFiles};
use ochre_resp::parse::Value;

use crate::engine::Engine;
use crate::state::clients::ClientInfo;
use crate::state::coordinators::NodeLink;
use crate::state::migrate_round::Round;
use crate::state::shutdown::LastSave;
use crate::state::slot_migration::Move;
use crate::state::snapshots::Claim;
use crate::state::transfer::SyncRequest;

/// The engine's interface to the process, implemented by the server crate.
///
/// The trait's own methods concern the process as a whole: settings, threads and logging.
pub trait Host: Clock + Storage + Links + Allocator + Send + Sync {
    /// Runs the actions of changed directives, while the engine still has the old settings. On failure nothing is changed, and
    /// the first directive that cannot be applied is named with the reason.
    fn apply(
        &self,
        engine: &'static Engine,
        settings: &Settings,
        changed: &[Id],
    ) -> Result<(), SetError>;

    /// Process information for INFO.
    fn facts(&self) -> Facts;

    /// Runs blocking work on a new thread with this name.
    fn spawn_blocking(&self, name: &'static str, work: Box<dyn FnOnce() + Send>) -> io::Result<()>;

    /// Reports that the caller's command is slow, so that a watchdog can take over its event loop
    /// at once.
    fn takes_long(&self, event_loop: u16);

    /// Writes a warning to the log.
    fn log(&self, text: &str) {
        self.log_at(LogLevel::Warning, text);
    }

    /// Writes a line to the log, unless `loglevel` is above `level`.
    fn log_at(&self, level: LogLevel, text: &str);

    /// Logs a fatal error and exits the process.
    fn fail(&self, why: &str);
}

/// The clocks of the process.
pub trait Clock {
    /// A reading of the monotonic clock in nanoseconds, cheap enough for every command.
    fn ticks_ns(&self) -> Ticks;

    /// Reads the clocks. Commands use their event loop's cached time instead.
    fn now(&self) -> Now;

    /// Reads a monotonic clock that goes on while the machine is suspended, for leases.
    fn boot_time(&self) -> BootTime;

    /// Blocks the calling thread.
    fn sleep(&self, time: Duration);
}

/// The files of the server: snapshots, the AOF and the configuration.
pub trait Storage {
    /// Durably replaces a file's content with the result of `rewrite`: temporary file, fsync,
    /// rename.
    fn rewrite_file(&self, path: &Path, rewrite: &dyn Fn(&[u8]) -> Vec<u8>) -> io::Result<()>;

    /// Like [`Storage::rewrite_file`], whatever the file holds now.
    fn replace_file(&self, path: &Path, text: &[u8]) -> io::Result<()>;

    /// Reads the text of a whole file, by the rules of [`ochre_base::typed`].
    fn read_file(&self, path: &Path) -> io::Result<Vec<u8>>;

    /// The reason why no snapshot could be written to the data directory, if save points ask for one.
    fn data_directory_error(&self, _: &ochre_config::Settings) -> Option<String> {
        None
    }

    /// The free bytes in the data directory, as of the last [`Host::data_directory_error`]; `None` unless the
    /// server has `maxdisk` and keeps files.
    fn data_directory_free_bytes(&self) -> Option<u64> {
        None
    }

    /// Saves a snapshot to the configured file on the calling thread.
    fn save(&self, engine: &'static Engine, claim: Claim) -> io::Result<()>;

    /// Saves a snapshot on a background thread. It contains the data as of now or, with
    /// `holds_locks`, as of after the caller releases its locks.
    fn save_in_background(
        &self,
        engine: &'static Engine,
        claim: Claim,
        holds_locks: bool,
    ) -> io::Result<()>;

    /// Saves a snapshot before shutdown, if `how` or the configuration requires one. Returns false
    /// on failure.
    fn save_before_end(&self, engine: &'static Engine, how: LastSave) -> bool;

    /// Loads the configured snapshot over the existing data: DEBUG RELOAD.
    fn reload(&self, engine: &'static Engine) -> Result<(), LoadFailed>;

    /// Writes the replication log to the AOF, and syncs as `appendfsync` requires before a reply.
    /// No lock is held.
    fn write_log(&self, engine: &Engine, settings: &Settings);

    /// Makes all effects so far durable in the AOF, whatever `appendfsync` says. Call it before a
    /// durable step that depends on them. Does nothing without an AOF.
    fn sync_log(&self, engine: &Engine) -> io::Result<()>;

    /// Rewrites the AOF on a background thread.
    fn rewrite_aof(&self, engine: &'static Engine, claim: Claim) -> io::Result<()>;

    /// Reads the append-only file again: DEBUG LOADAOF.
    fn reload_aof(&self, engine: &'static Engine) -> Result<(), LoadFailed>;

    /// The state of the AOF.
    fn aof_facts(&self, engine: &Engine) -> AofFacts;

    /// The replication offset up to which the append-only file is on disk; `None` when it is off.
    fn aof_synced(&self) -> Option<u64>;

    /// The offset up to which this node may count towards a majority of its group; `None` if it may not.
    fn stored_offset(&self, engine: &Engine) -> Option<u64>;

    /// Makes this node's vote durable, if the node would keep its ID over a crash.
    fn store_identity(&self, engine: &Engine) -> io::Result<()>;

    /// Keeps the files that can undo a new mass deletion, if there are any. The caller holds the
    /// deletion's shard locks.
    fn keep_recovery_files(
        &self,
        settings: &Settings,
        deletion: &Deletion,
    ) -> Option<RecoveryFiles>;

    /// Removes the files that were kept to undo a mass deletion.
    fn remove_recovery_files(&self, files: &RecoveryFiles);

    /// Starts the restore or preview of a mass deletion on a background thread. It runs its
    /// commands as `user`, for the client `requester`.
    fn undo(
        &self,
        engine: &'static Engine,
        deletion: Deletion,
        user: Arc<User>,
        requester: &ClientInfo,
    ) -> Result<(), ReplyError>;
}

/// The connections to other servers: replicas, cluster nodes and the targets of MIGRATE.
pub trait Links {
    /// Takes a snapshot for a replica on a background thread, after the configured delay, and posts
    /// it to the client's event loop.
    fn send_snapshot(&self, engine: &'static Engine, request: SyncRequest) -> io::Result<()>;

    /// Sends the keys of a MIGRATE round to its target, on a background thread, which then calls
    /// [`crate::commands::migrate::finish`].
    fn migrate(&self, engine: &'static Engine, round: Box<Round>);

    /// Exports slots to another node on a background thread.
    fn export_slots(&self, engine: &'static Engine, job: Arc<Move>) -> io::Result<()>;

    /// Sends a command to another cluster node and waits for the reply.
    fn ask_node(&self, engine: &Engine, node: &NodeId, command: &[&str])
    -> Result<Value, AskError>;

    /// Connects to a cluster node, which may be this one, and does not log in. `timeout` also limits
    /// each later write.
    fn connect_node(
        &self,
        engine: &Engine,
        node: &NodeId,
        timeout: Duration,
    ) -> io::Result<Box<dyn NodeLink>>;

    /// Number of cached connections to MIGRATE targets.
    fn migrate_connections(&self) -> usize;
}

/// The memory allocator of the process.
pub trait Allocator {
    /// Returns process memory statistics. Refreshing the allocator's statistics is slow.
    fn memory_facts(&self) -> MemoryFacts;

    /// Returns unused memory to the operating system, for MEMORY PURGE.
    fn purge_memory(&self);

    /// The allocator's report: MEMORY MALLOC-STATS.
    fn allocator_report(&self) -> String;
}

/// Loading a file has failed. The cause is in the log.
#[derive(Debug, Clone, Copy)]
pub struct LoadFailed;

/// The reason that a command for another cluster node has no result.
#[derive(Debug)]
pub enum AskError {
    /// The node has answered with an error.
    Refused(ReplyError),
    /// Connecting, logging in or waiting for the reply has failed.
    Link(Box<dyn std::error::Error + Send + Sync>),
}

impl fmt::Display for AskError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused(reply) => write!(f, "Error reply from the node: {reply}"),
            Self::Link(error) => error.fmt(f),
        }
    }
}

/// The state of the AOF, for INFO.
#[derive(Debug, Clone, Copy, Default)]
pub struct AofFacts {
    /// The AOF is being appended to.
    pub is_on: bool,
    /// Total size of the AOF's files, in bytes.
    pub bytes: u64,
    /// Size of the AOF after the last rewrite, in bytes.
    pub base_bytes: u64,
    /// Bytes of the log that are not written yet.
    pub unwritten_bytes: u64,
}

/// Process information for INFO.
#[derive(Debug, Clone, Default)]
pub struct Facts {
    /// Process id.
    pub pid: u32,
    /// The run ID: 40 hexadecimal digits, generated at each start.
    pub run_id: String,
    /// Operating system and release.
    pub os: String,
    /// Path of the executable.
    pub executable: String,
    /// Start of the process.
    pub started_s: SteadySecond,
    /// TCP port.
    pub port: u16,
    /// Listening addresses, formatted like `name=tcp,bind=127.0.0.1,port=6379`.
    pub listeners: Vec<String>,
    /// The supervision mode.
    pub supervised: String,
    /// Memory of the machine in bytes, if the system tells it.
    pub system_memory: Option<usize>,
    /// The limit of the process's virtual memory in bytes, if there is one.
    pub address_space_max: Option<usize>,
    /// Memory in use just after startup, in bytes.
    pub startup_memory: usize,
    /// The end of the TLS certificate's validity, in Unix seconds.
    pub certificate_expiry_s: Option<i64>,
    /// CPU time of the process in the kernel and in user mode, in seconds.
    pub cpu: (f64, f64),
    /// The part of `cpu` that the event loops have used, if the system tells it.
    pub loops_cpu: Option<(f64, f64)>,
}

/// The memory of the process, as the kernel and the allocator report it.
#[derive(Debug, Clone, Copy, Default)]
pub struct MemoryFacts {
    /// Resident memory in bytes, if the system tells it.
    pub resident: Option<usize>,
    /// Bytes in live allocations.
    pub allocated: usize,
    /// Bytes in the allocator's active pages.
    pub active: usize,
    /// Bytes in the allocator's resident pages.
    pub allocator_resident: usize,
}
