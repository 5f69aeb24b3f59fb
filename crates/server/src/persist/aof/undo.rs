//! Undoes a mass deletion while the server runs.
//!
//! A second process reads the held files ([`super::extract`]), because the key hash and the memory
//! counters belong to a whole process. A thread here passes its keys to the server with RESTORE, as an
//! ordinary client of the user who asked. So ACL rules, `maxmemory`, slots, replicas and the AOF all
//! apply.
//!
//! **Later writes win.** First every shard begins to record its writes (`ochre_keyspace::written`).
//! Then the AOF is written out, and the second process starts. It finds the older writes in the files,
//! and RESTORE's option UNWRITTEN checks the newer ones under the key's lock. No write falls between.
//!
//! The definitions that a flush has dropped, such as search indexes, follow the keys as commands.
//!
//! Failure: an error about one key is counted. Any other error ends the job, and so do a flush and a
//! lack of memory that would evict newer keys. Starting it again continues it.

use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use ochre_base::ledger::{self, holder};
use ochre_command::ReplyError;
use ochre_config::{Settings, table};
use ochre_engine::engine::Engine;
use ochre_engine::maintenance::spill;
use ochre_keyspace::cold::Spiller;
use ochre_keyspace::evict::Policy;
use ochre_net::client::{Client, Stream};
use ochre_observe::deletions::{Deletion, Job};
use ochre_observe::events::{Kind, Who};
use ochre_observe::phrase;
use ochre_observe::prefixes::Prefixes;
use ochre_observe::words::{count, size};
use ochre_resp::parse::Value;
use ochre_resp::push_command;

use crate::process::{instance, log, reason};
use crate::sockets::guest::{Entrance, Guest};

/// The hidden option that runs the program as the child process that extracts deleted keys.
pub(crate) const OPTION: &str = "--recover-extract";
/// Keys and bytes that are sent before their replies are read.
const BATCH_KEYS: usize = 256;
const BATCH_BYTES: usize = 256 << 10;
/// Time between two checks for a shutdown.
const STEP: Duration = Duration::from_millis(100);
/// Time between two measurements of the memory that is left for the extraction process.
const MEMORY_WATCH_INTERVAL: Duration = Duration::from_millis(2);
/// The directives that the extraction process takes from the server.
const INHERITED: [table::Id; 4] = [
    table::id("databases"),
    table::id("compat"),
    table::id("unknown-module-data"),
    // Otherwise the old data would take more memory than `check_memory` expects.
    table::id("value-compression"),
];
/// With `maxdisk`, the extraction process spills from one byte in so many of the server's `maxmemory` on.
const EXTRACTION_SHARE: u64 = 8;
/// Errors that concern one key only.
const PER_KEY: [&str; 4] = [
    "MOVED ",
    "ASK ",
    "NOPERM No permissions to access a key",
    "NOPERM this user has no permissions to access",
];

/// The reason that a recovery was not started.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StartError {
    #[error("An embedded server cannot start the process that a recovery needs")]
    Embedded,
    #[error("A recovery needs the command {0}, which rename-command has disabled")]
    Disabled(&'static str),
    #[error(
        "The recovery needs about {} of memory, and {} are free. Copy the held directory to \
         another machine, and start ochre-server --recover-from there",
        size(*.needed as f64), size(*.free as f64)
    )]
    Memory { needed: usize, free: usize },
    #[error(
        "The recovery needs {} in cold-dir, and {} are free. Make room, or copy the held directory to \
         another machine, and start ochre-server --recover-from there",
        size(*.needed as f64), size(*.free as f64)
    )]
    Disk { needed: u64, free: u64 },
    #[error("Cannot start the recovery: {}", reason(.0))]
    Io(#[from] io::Error),
}

/// The reason that a running recovery has ended early.
#[derive(Debug, thiserror::Error)]
enum JobError {
    #[error("{}", reason(.0))]
    Io(#[from] io::Error),
    #[error("reading the held files failed: {last_line}")]
    Extraction { last_line: String },
    #[error("the second process ended with {0}")]
    Exit(ExitStatus),
    #[error("the second process has printed something that is no key")]
    BadOutput,
    #[error("the connection to the server was closed: {}", reason(.0))]
    Disconnected(io::Error),
    #[error("{0}")]
    Refused(ReplyError),
    #[error("more keys would evict others. Raise maxmemory, or maxdisk if that is full")]
    WouldEvict,
    #[error("the server is shutting down")]
    ShuttingDown,
}

/// The meaning of an error reply to RESTORE.
enum Rejection {
    /// The key has been written since the deletion.
    NewerValue,
    /// The key belongs to another node, or the user may not write it.
    ThisKey,
    /// Other keys would be refused too.
    General,
}

impl Rejection {
    fn of(reply: &str) -> Self {
        if reply.starts_with("BUSYKEY") {
            Self::NewerValue
        } else if PER_KEY.iter().any(|start| reply.starts_with(start)) {
            Self::ThisKey
        } else {
            Self::General
        }
    }
}

/// The child process that extracts deleted keys. It is killed when this value is dropped.
struct Extraction(Child);

impl Drop for Extraction {
    fn drop(&mut self) {
        // Both fail only if the process has ended and has been waited for.
        drop((self.0.kill(), self.0.wait()));
    }
}

/// Starts the job that `deletion` names. `guest` and `who` are the client that has asked.
pub(crate) fn start(
    engine: &'static Engine,
    entrance: &dyn Entrance,
    deletion: Deletion,
    guest: Guest,
    who: Who,
) -> Result<(), StartError> {
    if !instance::owns_process() {
        return Err(StartError::Embedded);
    }

    let job = deletion.job.clone().unwrap_or_default();
    match engine.settings() {
        settings if settings.maxdisk > 0 => check_disk(&settings)?,
        _ => check_memory(deletion.memory as usize, job.is_preview)?,
    }
    let called = |name| engine.registry.called_name(name).ok_or(StartError::Disabled(name));
    let restore = called("RESTORE")?;
    let select = called("SELECT")?;
    let server = Client::new(Stream::Unix(entrance.connect(guest)?.into()));

    let mut transfer = Transfer {
        engine,
        id: deletion.id,
        job,
        server,
        restore,
        select,
        names: Prefixes::default(),
        batch: Vec::new(),
        sent: Vec::new(),
        db: b"0".into(),
        spiller: Spiller::new(deletion.id),
    };

    let work = move || {
        record_writes(engine, !transfer.job.is_preview);
        // A slow script may have written before the record began. Its commit puts that into the AOF.
        engine.shards.barrier();
        engine.host.write_log(engine, &engine.settings());
        let outcome = transfer.run(&deletion);
        record_writes(engine, false);
        // The user may release the held files as soon as the job has ended.
        let synced = engine.host.sync_log(engine).map_err(JobError::Io);
        transfer.finish(outcome.and(synced), who);
    };
    instance::spawn("recovery", work).map_err(StartError::Io)
}

fn record_writes(engine: &Engine, is_on: bool) {
    for id in engine.shards.ids() {
        let new = is_on.then(Box::default);
        // The old record is freed after the lock is released.
        drop(engine.shards.visit(id, |shard| std::mem::replace(&mut shard.written, new)));
    }
}

/// Fails unless the machine has memory to load the old data in the extraction process, and to
/// restore it in this server.
fn check_memory(before: usize, is_preview: bool) -> Result<(), StartError> {
    let returning = if is_preview { 0 } else { before.saturating_sub(ochre_base::memory::used()) };
    let needed = before.saturating_add(returning);
    // The other process allocates, so the room is only tried.
    let room = ledger::take::<holder::Stream>(needed);
    room.map(drop)
        .map_err(|lack| StartError::Memory { needed, free: needed.saturating_sub(lack.bytes) })
}

/// Fails unless the extraction process can have a file of `maxdisk` too. The memory for the old keys is unknown.
fn check_disk(settings: &Settings) -> Result<(), StartError> {
    let needed = settings.maxdisk;
    let free = ochre_disk::space(&settings.cold_dir)?.free;
    if needed > free { Err(StartError::Disk { needed, free }) } else { Ok(()) }
}

/// Ends the extraction process when little memory is left, because clients may have filled the server
/// since [`check_memory`]. The kernel would kill this process too, but on Kubernetes the whole container.
pub(crate) fn exit_before_memory_ends() -> io::Result<()> {
    let reserve = memory_reserve();

    instance::spawn("memory-watch", move || {
        loop {
            exit_without_room(reserve);
            ochre_os::thread::sleep(MEMORY_WATCH_INTERVAL);
        }
    })
}

/// Ends the extraction process unless a payload of `bytes` fits into all buffers on its way to the
/// server. The copies of a large one are made faster than the watching thread measures.
pub(super) fn exit_unless_payload_fits(bytes: usize) {
    /// The line of output, the server's buffer for it, the parsed line, the batch, and the query buffer.
    const COPIES: usize = 5;

    if bytes > BATCH_BYTES {
        exit_without_room(memory_reserve().saturating_add(bytes.saturating_mul(COPIES)));
    }
}

/// The bytes that the extraction process leaves free.
fn memory_reserve() -> usize {
    (ledger::size() / 16).clamp(8 << 20, 256 << 20)
}

fn exit_without_room(bytes: usize) {
    // The server shares the container, and may be growing fast.
    ledger::measure();
    if ledger::take::<holder::Stream>(bytes).is_err() {
        eprintln!("too little memory is left. Run ochre-server --recover-from on another machine");
        ochre_os::process::exit(1);
    }
}

/// Starts the process that extracts deleted keys. Returns it with its output.
fn spawn(engine: &Engine, deletion: &Deletion) -> io::Result<(Extraction, UnixStream)> {
    let dir = deletion.files.as_ref().map(|files| files.dir.clone()).unwrap_or_default();
    let mut command = Command::new(ochre_os::platform::own_program()?);
    command.arg0("ochre-server").arg(OPTION).arg(dir);
    command.args(["--io-threads", "1", "--save", "", "--loglevel", "nothing"]);
    command.args(["--aof-load-truncated", "no", "--latency-tracking", "no"]);
    for id in INHERITED {
        let value = String::from_utf8_lossy(&engine.config.lock().show(id)).into_owned();
        command.arg(format!("--{}", id.directive().name)).arg(value);
    }
    let settings = engine.settings();
    if settings.maxdisk > 0 {
        command.args(["--maxmemory", &(settings.maxmemory / EXTRACTION_SHARE).max(1).to_string()]);
        command.args(["--maxdisk", &settings.maxdisk.to_string()]);
        command.arg("--cold-dir").arg(&settings.cold_dir);
    }
    let (near, far) = UnixStream::pair()?;
    command.stdin(Stdio::null()).stdout(OwnedFd::from(far)).stderr(Stdio::piped());
    Ok((Extraction(command.spawn()?), near))
}

/// The thread that passes deleted keys from the extraction process to the server.
struct Transfer {
    engine: &'static Engine,
    id: u64,
    job: Job,
    server: Client,
    /// The name of RESTORE on this server. `select` holds that of SELECT.
    restore: &'static [u8],
    select: &'static [u8],
    names: Prefixes,
    batch: Vec<u8>,
    /// The commands of the batch.
    sent: Vec<Sent>,
    /// The selected database.
    db: Vec<u8>,
    /// With `maxdisk`, hot values make room for the extraction process.
    spiller: Spiller,
}

/// A command whose reply has not been read.
enum Sent {
    Select,
    /// The RESTORE of a key.
    Key {
        name: Vec<u8>,
        is_blessed: bool,
    },
    Blessing,
    Definition,
}

impl Transfer {
    /// Starts the extraction process, and handles the keys that it prints until it exits.
    fn run(&mut self, deletion: &Deletion) -> Result<(), JobError> {
        let (mut process, output) = spawn(self.engine, deletion)?;
        let mut keys = Client::new(Stream::Unix(output.into()));
        loop {
            match keys.reply(STEP) {
                Ok(Some(key)) => self.add(&key)?,
                Ok(None) => {
                    // An empty line keeps `timeout` from closing the connection during a long load.
                    self.batch.extend_from_slice(b"\r\n");
                    self.flush()?;
                }
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => break,
                Err(error) => return Err(error.into()),
            }
        }
        self.flush()?;

        let mut complaint = String::new();
        if let Some(mut pipe) = process.0.stderr.take() {
            pipe.read_to_string(&mut complaint)?;
        }
        let status = process.0.wait()?;
        if status.success() {
            return Ok(());
        }
        match complaint.trim().lines().last() {
            Some(line) => Err(JobError::Extraction { last_line: line.to_owned() }),
            None => Err(JobError::Exit(status)),
        }
    }

    /// Counts a key from the extraction process, and queues its RESTORE unless this is a preview.
    fn add(&mut self, key: &Value) -> Result<(), JobError> {
        let words = Vec::from_iter(key.items().unwrap_or_default().iter().filter_map(Value::bytes));
        let [db, name, expiry, payload, blessing] = match words[..] {
            [db, name, expiry, payload, blessing] => [db, name, expiry, payload, blessing],
            [name, saved] => return self.add_definitions(name, saved),
            _ => return Err(JobError::BadOutput),
        };

        if payload.is_empty() {
            self.job.kept += 1;
        } else if payload.len() > self.engine.runtime().string_max {
            self.refuse("a value is larger than proto-max-bulk-len");
        } else if self.job.is_preview {
            self.names.add(name, "", 1);
            self.job.restored += 1;
        } else {
            self.select(db)?;
            let command = [self.restore, name, expiry, payload, b"ABSTTL", b"UNWRITTEN"];
            push_command(&mut self.batch, &command);
            self.sent.push(Sent::Key { name: name.to_vec(), is_blessed: blessing == b"1" });
        }

        let counted = (self.job.restored + self.job.kept) as usize;
        let is_due = if self.job.is_preview {
            counted.is_multiple_of(BATCH_KEYS)
        } else {
            self.sent.len() >= BATCH_KEYS
        };
        if is_due || self.batch.len() >= BATCH_BYTES { self.flush() } else { Ok(()) }
    }

    /// Queues the blessing of a key that has returned. Sent with the RESTORE, it could reach a newer value.
    fn bless(&mut self, name: &[u8]) {
        let mut command = ochre_families::bless::command(name);
        // If BLESS is disabled, the server refuses it, and the job reports that.
        command[0] = self.engine.registry.called_name("BLESS").unwrap_or(command[0]);
        push_command(&mut self.batch, &command);
        self.sent.push(Sent::Blessing);
    }

    fn select(&mut self, db: &[u8]) -> Result<(), JobError> {
        if self.db == db {
            return Ok(());
        }
        // The blessings of the batch belong to the database that is selected now.
        self.flush()?;
        self.db = db.to_vec();
        push_command(&mut self.batch, &[self.select, db]);
        self.sent.push(Sent::Select);
        // A refused SELECT must end the job before any key goes to the wrong database.
        self.flush()
    }

    /// Restores the definitions in a service's aux field, unless this is a preview.
    fn add_definitions(&mut self, name: &[u8], saved: &[u8]) -> Result<(), JobError> {
        if self.job.is_preview {
            return Ok(());
        }
        self.select(b"0")?;
        for service in self.engine.services.all() {
            service.restoring_commands(name, saved, &mut |command| {
                push_command(&mut self.batch, command);
                self.sent.push(Sent::Definition);
            });
        }
        self.flush()
    }

    fn refuse(&mut self, why: &str) {
        self.job.refused += 1;
        if self.job.refusal.is_empty() {
            self.job.refusal = why.to_owned();
        }
    }

    /// Sends the batch, counts its replies and publishes the progress.
    fn flush(&mut self) -> Result<(), JobError> {
        spill::give_way(self.engine, &mut self.spiller);
        self.check_room()?;
        self.server.send(&std::mem::take(&mut self.batch)).map_err(JobError::Disconnected)?;

        let mut failure = None;
        for command in std::mem::take(&mut self.sent) {
            let reply = loop {
                self.check_running()?;
                if let Some(reply) = self.server.reply(STEP).map_err(JobError::Disconnected)? {
                    break reply;
                }
            };

            let Some(error) = reply.error() else {
                if let Sent::Key { name, is_blessed } = command {
                    self.names.add(&name, "", 1);
                    self.job.restored += 1;
                    if is_blessed {
                        self.bless(&name);
                    }
                }
                continue;
            };

            let error = String::from_utf8_lossy(error);
            match (command, Rejection::of(&error)) {
                (Sent::Key { .. }, Rejection::NewerValue) => self.job.kept += 1,
                (Sent::Key { .. }, Rejection::ThisKey) => self.refuse(&error),
                (Sent::Blessing, _) => self.refuse(&format!("a blessing: {error}")),
                (Sent::Definition, _) => self.refuse(&format!("a search definition: {error}")),
                // The other replies are still read, because their keys may have been restored.
                _ => failure = failure.or(Some(ReplyError::new(error))),
            }
        }

        if !self.sent.is_empty() {
            self.flush()?;
        }
        self.publish();
        match failure {
            Some(reply) => Err(JobError::Refused(reply)),
            None => self.check_running(),
        }
    }

    /// Fails if the batch might make the server evict keys, which could be newer ones.
    fn check_room(&self) -> Result<(), JobError> {
        /// Maximum factor by which a RESTORE payload grows in memory, including the buffers that it
        /// passes through.
        const GROWTH: usize = 16;
        let bytes = GROWTH * self.batch.len();
        let runtime = self.engine.runtime();
        let evicts = runtime.policy != Policy::NoEviction && runtime.maxmemory > 0;
        let fits = ochre_base::memory::counted() + bytes <= runtime.maxmemory
            || spill::makes_room_for(self.engine, bytes);
        if evicts && !self.sent.is_empty() && !fits {
            return Err(JobError::WouldEvict);
        }
        Ok(())
    }

    fn check_running(&self) -> Result<(), JobError> {
        if self.engine.is_stopping() { Err(JobError::ShuttingDown) } else { Ok(()) }
    }

    fn publish(&self) {
        if let Some(deletion) = self.engine.diagnostics.deletions.lock().find(self.id) {
            deletion.job = Some(self.job.clone());
        }
    }

    fn finish(mut self, outcome: Result<(), JobError>, who: Who) {
        /// Number of key name patterns that are reported.
        const PATTERNS: usize = 10;
        let groups = self.names.groups().into_iter().take(PATTERNS);
        self.job.patterns = groups.map(|group| (group.pattern, group.keys)).collect();
        if !self.job.is_preview {
            let [restored, kept, refused] =
                [self.job.restored, self.job.kept, self.job.refused].map(count);
            let text = match &outcome {
                Ok(()) => phrase!(
                    "Recovery restored {0} keys, kept {1} newer ones, and was refused {2}",
                    restored,
                    kept,
                    refused
                ),
                Err(why) => phrase!("Recovery failed after {0} keys: {1}", restored, why),
            };
            log::warning(&text.to_string());
            let unix_s = self.engine.host.now().unix_ms.seconds();
            self.engine.diagnostics.events.lock().add(unix_s, Kind::Deletion, text, who);
        }
        self.job.outcome = Some(outcome.map_err(|error| error.to_string()));
        self.publish();
    }
}
