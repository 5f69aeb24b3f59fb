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
//! Failure: an error about one key is counted. Any other error ends the job, and so do a flush and a
//! lack of memory that would evict newer keys. Starting it again continues it.

use std::io::Read;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use ochre_config::table;
use ochre_engine::engine::Engine;
use ochre_keyspace::evict::Policy;
use ochre_net::client::{Client, Stream};
use ochre_observe::deletions::{Deletion, Job};
use ochre_observe::events::{Kind, Who};
use ochre_observe::phrase;
use ochre_observe::prefixes::Prefixes;
use ochre_observe::words::{count, size};
use ochre_resp::parse::Value;
use ochre_resp::push_command;

use crate::process::usage::{available_memory, memory_max, resident};
use crate::process::{instance, log, reason};
use crate::sockets::guest::{Entrance, Guest};

/// The hidden option that makes the program the second process.
pub(crate) const OPTION: &str = "--recover-extract";
/// Keys and bytes that are sent before their replies are read.
const BATCH_KEYS: usize = 256;
const BATCH_BYTES: usize = 256 << 10;
/// Time between two checks for a shutdown.
const STEP: Duration = Duration::from_millis(100);
/// Errors that concern one key only.
const PER_KEY: [&str; 4] = [
    "MOVED ",
    "ASK ",
    "NOPERM No permissions to access a key",
    "NOPERM this user has no permissions to access",
];

/// The second process. It is killed when this value is dropped.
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
    (guest, who): (Guest, Who),
) -> Result<(), String> {
    if !instance::owns_process() {
        return Err("An embedded server cannot start the process that a recovery needs".into());
    }
    let job = deletion.job.clone().unwrap_or_default();
    check_memory(deletion.memory as usize, job.is_preview)?;
    let failed = |error| format!("Cannot start the recovery: {}", reason(&error));
    let called = |name| {
        let why = format!("A recovery needs the command {name}, which rename-command has disabled");
        engine.registry.called_name(name).ok_or(why)
    };
    let (restore, select) = (called("RESTORE")?, called("SELECT")?);
    let server = Client::new(Stream::Unix(entrance.connect(guest).map_err(failed)?.into()));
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
    };
    let work = move || {
        record_writes(engine, !transfer.job.is_preview);
        // A slow script may have written before the record began. Its commit puts that into the AOF.
        engine.shards.barrier();
        engine.host.write_log(engine, &engine.runtime().0.settings);
        let outcome =
            spawn(engine, &deletion).map_err(|error| reason(&error)).and_then(|(process, keys)| {
                transfer.run(process, Client::new(Stream::Unix(keys.into())))
            });
        record_writes(engine, false);
        // The user may release the held files as soon as the job has ended.
        let synced = engine.host.sync_log(engine).map_err(|error| reason(&error));
        transfer.finish(outcome.and(synced), who);
    };
    instance::spawn("recovery", work).map_err(failed)
}

fn record_writes(engine: &Engine, is_on: bool) {
    for id in engine.shards.ids() {
        let new = is_on.then(Box::default);
        // The old record is freed after the lock is released.
        drop(engine.shards.visit(id, |shard| std::mem::replace(&mut shard.written, new)));
    }
}

/// Fails unless the machine has room for the old data in the second process, and for its return.
fn check_memory(before: usize, is_preview: bool) -> Result<(), String> {
    let returning = if is_preview { 0 } else { before.saturating_sub(ochre_base::memory::used()) };
    let needed = before.saturating_add(returning);
    let free = available_memory().min(memory_max().saturating_sub(resident()));
    if needed <= free {
        return Ok(());
    }
    Err(format!(
        "The recovery needs about {} of memory, and {} are free. Copy the held directory to another \
         machine, and start ochre-server --recover-from there",
        size(needed as f64),
        size(free as f64)
    ))
}

/// Starts the second process. Returns it with its output.
fn spawn(engine: &Engine, deletion: &Deletion) -> std::io::Result<(Extraction, UnixStream)> {
    let folder = deletion.hold.as_ref().map(|hold| hold.folder.clone()).unwrap_or_default();
    // This path leads to the running program, even if an upgrade has replaced its file.
    let mut command = Command::new("/proc/self/exe");
    command.arg0("ochre-server").arg(OPTION).arg(folder);
    command.args(["--io-threads", "1", "--save", "", "--loglevel", "nothing"]);
    command.args(["--aof-load-truncated", "no", "--latency-tracking", "no"]);
    for id in
        const { [table::id("databases"), table::id("compat"), table::id("unknown-module-data")] }
    {
        let value = String::from_utf8_lossy(&engine.config.lock().show(id)).into_owned();
        command.arg(format!("--{}", id.directive().name)).arg(value);
    }
    let (near, far) = UnixStream::pair()?;
    command.stdin(Stdio::null()).stdout(OwnedFd::from(far)).stderr(Stdio::piped());
    Ok((Extraction(command.spawn()?), near))
}

/// The thread that passes keys from the second process to the server.
struct Transfer {
    engine: &'static Engine,
    id: u64,
    job: Job,
    server: Client,
    /// The names of these two commands on this server.
    restore: &'static [u8],
    select: &'static [u8],
    names: Prefixes,
    batch: Vec<u8>,
    /// For each command of the batch, its key; `None` for a SELECT.
    sent: Vec<Option<Vec<u8>>>,
    /// The selected database.
    db: Vec<u8>,
}

impl Transfer {
    fn run(&mut self, mut process: Extraction, mut keys: Client) -> Result<(), String> {
        loop {
            match keys.reply(STEP) {
                Ok(Some(key)) => self.add(&key)?,
                Ok(None) => {
                    // An empty line keeps `timeout` from closing the connection during a long load.
                    self.batch.extend_from_slice(b"\r\n");
                    self.flush()?;
                }
                Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => break,
                Err(error) => return Err(reason(&error)),
            }
        }
        self.flush()?;
        let mut complaint = String::new();
        let read = process.0.stderr.take().map(|mut pipe| pipe.read_to_string(&mut complaint));
        let status =
            read.transpose().and_then(|_| process.0.wait()).map_err(|error| reason(&error))?;
        match complaint.trim().lines().last() {
            _ if status.success() => Ok(()),
            Some(why) => Err(format!("reading the held files failed: {why}")),
            None => Err(format!("the second process ended with {status}")),
        }
    }

    fn add(&mut self, key: &Value) -> Result<(), String> {
        let words = Vec::from_iter(key.items().unwrap_or_default().iter().filter_map(Value::bytes));
        let [db, name, expiry, payload] = words[..] else {
            return Err("the second process has printed something that is no key".into());
        };
        if payload.is_empty() {
            self.job.kept += 1;
        } else if payload.len() > self.engine.runtime().0.string_max {
            self.refuse("a value is larger than proto-max-bulk-len");
        } else if self.job.is_preview {
            self.names.add(name, "", 1);
            self.job.restored += 1;
        } else {
            if self.db != db {
                // A refused SELECT must end the job before any key goes to the wrong database.
                self.db = db.to_vec();
                push_command(&mut self.batch, &[self.select, db]);
                self.sent.push(None);
                self.flush()?;
            }
            let command = [self.restore, name, expiry, payload, b"ABSTTL", b"UNWRITTEN"];
            push_command(&mut self.batch, &command);
            self.sent.push(Some(name.to_vec()));
        }
        let counted = (self.job.restored + self.job.kept) as usize;
        let is_due = if self.job.is_preview {
            counted.is_multiple_of(BATCH_KEYS)
        } else {
            self.sent.len() >= BATCH_KEYS
        };
        if is_due || self.batch.len() >= BATCH_BYTES { self.flush() } else { Ok(()) }
    }

    fn refuse(&mut self, why: &str) {
        self.job.refused += 1;
        if self.job.refusal.is_empty() {
            self.job.refusal = why.to_owned();
        }
    }

    /// Sends the batch, counts its replies and publishes the progress.
    fn flush(&mut self) -> Result<(), String> {
        let lost = |error| format!("the connection to the server was closed: {}", reason(&error));
        self.check_room()?;
        self.server.send(&std::mem::take(&mut self.batch)).map_err(lost)?;
        let mut failure = None;
        for key in std::mem::take(&mut self.sent) {
            let reply = loop {
                self.check_running()?;
                if let Some(reply) = self.server.reply(STEP).map_err(lost)? {
                    break reply;
                }
            };
            match reply.error().map(String::from_utf8_lossy) {
                None => key.iter().for_each(|name| {
                    self.names.add(name, "", 1);
                    self.job.restored += 1;
                }),
                Some(error) if error.starts_with("BUSYKEY") => self.job.kept += 1,
                Some(error) if key.is_some() && PER_KEY.iter().any(|it| error.starts_with(it)) => {
                    self.refuse(&error);
                }
                Some(error) => failure = failure.or(Some(error.into_owned())),
            }
        }
        self.publish();
        failure.map_or_else(|| self.check_running(), Err)
    }

    /// Fails if the batch might make the server evict keys, which could be newer ones.
    fn check_room(&self) -> Result<(), String> {
        /// The most by which a payload grows in memory, with the buffers that it passes.
        const GROWTH: usize = 16;
        let needed = ochre_base::memory::counted() + GROWTH * self.batch.len();
        let runtime = self.engine.runtime().0;
        match runtime.policy != Policy::NoEviction && !self.sent.is_empty() {
            true if (1..needed).contains(&runtime.maxmemory) => {
                Err("more keys would evict others. Raise maxmemory".into())
            }
            _ => Ok(()),
        }
    }

    fn check_running(&self) -> Result<(), String> {
        if self.engine.is_stopping() { Err("the server is shutting down".into()) } else { Ok(()) }
    }

    fn publish(&self) {
        if let Some(deletion) = self.engine.past.deletions.lock().find(self.id) {
            deletion.job = Some(self.job.clone());
        }
    }

    fn finish(mut self, outcome: Result<(), String>, who: Who) {
        /// Patterns that are reported.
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
            let unix_s = self.engine.host.now().unix_ms / 1000;
            self.engine.past.events.lock().add(unix_s, Kind::Deletion, text, who);
        }
        self.job.outcome = Some(outcome);
        self.publish();
    }
}
