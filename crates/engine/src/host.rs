//! The services that the engine needs from the process: files, sockets, threads and the clock.
//! The server crate implements them.

use std::io;
use std::path::Path;
use std::sync::Arc;

use ochre_cluster::NodeId;
use ochre_config::{Id, Settings};
use ochre_resp::parse::Value;

use crate::engine::Engine;
use crate::state::migrate_round::Round;
use crate::state::shutdown::LastSave;
use crate::state::slot_migration::Move;
use crate::state::transfer::SyncRequest;

/// What the process does for the engine: upward calls, implemented by `server`.
pub trait Host: Send + Sync {
    /// A reading of the monotonic clock in nanoseconds, cheap enough for every command.
    fn ticks_ns(&self) -> u64;

    /// Brings changed directives into effect: ports, addresses, the log. On failure nothing is
    /// changed, and the first directive that cannot be applied is named with the reason.
    fn apply(&self, settings: &Settings, changed: &[Id]) -> Result<(), (Id, String)>;

    /// Replaces a file by what `rewrite` makes of it, durably: temporary file, fsync, rename.
    fn rewrite_file(&self, path: &Path, rewrite: &dyn Fn(&[u8]) -> Vec<u8>) -> io::Result<()>;

    /// The content of a file.
    fn read_file(&self, path: &Path) -> io::Result<Vec<u8>>;

    /// What INFO says of the process.
    fn facts(&self) -> Facts;

    /// Memory figures of the process. Refreshing those of the allocator is slow.
    fn memory_facts(&self) -> MemoryFacts;

    /// Takes a snapshot into the configured file, on the calling thread. The right to do so was claimed
    /// ([`SnapshotStatus::begin`]), and is given back.
    fn save(&self, engine: &'static Engine) -> Result<(), String>;

    /// The same on a thread of its own. What is there now is what is saved, unless the calling thread
    /// holds locks (`holds_locks`): then it is what is there when it has let them go.
    fn save_in_background(&self, engine: &'static Engine, holds_locks: bool) -> io::Result<()>;

    /// Before the end of the process: takes a snapshot if `how` or the configuration wants one; false
    /// when it could not be taken.
    fn save_before_end(&self, engine: &'static Engine, how: LastSave) -> bool;

    /// Loads the configured snapshot on top of what there is: DEBUG RELOAD.
    fn reload(&self, engine: &'static Engine) -> Result<(), String>;

    /// Has a snapshot taken for a replica, on a thread of its own and as soon as the configuration says, and
    /// posts it to the client's loop.
    fn send_snapshot(&self, engine: &'static Engine, request: SyncRequest) -> io::Result<()>;

    /// Brings what the log has got into the append-only file, as far as `appendfsync` asks for it
    /// before a reply goes out. No lock is held.
    fn write_log(&self, engine: &Engine, settings: &Settings, now_s: i64);

    /// Rewrites the append-only file, on a thread of its own. The right to do so was claimed
    /// ([`SnapshotStatus::begin_rewrite`]).
    fn rewrite_aof(&self, engine: &'static Engine) -> io::Result<()>;

    /// Reads the append-only file again: DEBUG LOADAOF.
    fn reload_aof(&self, engine: &'static Engine) -> Result<(), String>;

    /// Whether the append-only file is written, its bytes, and those after the last rewrite.
    fn aof_facts(&self) -> (bool, u64, u64);

    /// The log's offset up to which the append-only file is on disk; none when it is off.
    fn aof_synced(&self) -> Option<u64>;

    /// Sends the keys of a round to its target, on a thread of the process, and posts what came of it
    /// to the round's loop ([`Message::Migrated`]).
    fn migrate(&self, engine: &'static Engine, round: Box<Round>);

    /// Sends slots to another node, on a thread of the process.
    fn export_slots(&self, engine: &'static Engine, job: Arc<Move>) -> io::Result<()>;

    /// Runs what has to wait on a thread of its own, with this name.
    fn run_aside(&self, name: &'static str, work: Box<dyn FnOnce() + Send>) -> io::Result<()>;

    /// Sends a command to another node of the cluster and waits for the answer. An error is the reason why there is none, or
    /// the node's error.
    fn ask_node(&self, engine: &Engine, node: &NodeId, command: &[&str]) -> Result<Value, String>;

    /// Connections to targets of MIGRATE that are kept open.
    fn migrate_connections(&self) -> usize;

    /// Gives unused memory back to the system: MEMORY PURGE.
    fn purge_memory(&self);

    /// The allocator's report: MEMORY MALLOC-STATS.
    fn allocator_report(&self) -> String;

    /// The calling thread runs a command of this loop that takes long: another one may go on as the loop at once.
    fn takes_long(&self, event_loop: u16);

    /// Holds the calling thread back: DEBUG SLEEP.
    fn sleep(&self, seconds: f64);

    /// Writes a line to the log.
    fn log(&self, text: &str);

    /// Ends the process at once, since it must not go on: the reason goes to the log.
    fn fail(&self, why: &str);
}

/// What the process knows of itself.
#[derive(Debug, Clone, Default)]
pub struct Facts {
    /// Process id.
    pub pid: u32,
    /// Forty hexadecimal digits, new with each start.
    pub run_id: String,
    /// Operating system and release.
    pub os: String,
    /// Path of the executable.
    pub executable: String,
    /// Start of the process in Unix seconds.
    pub started_s: i64,
    /// TCP port.
    pub port: u16,
    /// Addresses listened to, as `name=tcp,bind=127.0.0.1,port=6379`.
    pub listeners: Vec<String>,
    /// How the process is supervised.
    pub supervised: String,
    /// Memory of the machine in bytes.
    pub system_memory: usize,
    /// Used memory after the start.
    pub startup_memory: usize,
    /// Processor time of the process in the kernel and in user mode, in seconds.
    pub cpu: (f64, f64),
}

/// The memory of the process, as the kernel and the allocator report it.
#[derive(Debug, Clone, Copy, Default)]
pub struct MemoryFacts {
    /// Resident memory in bytes.
    pub resident: usize,
    /// Bytes that the allocator handed out, holds in active pages, and has resident.
    pub allocated: usize,
    /// See `allocated`.
    pub active: usize,
    /// See `allocated`.
    pub allocator_resident: usize,
}
