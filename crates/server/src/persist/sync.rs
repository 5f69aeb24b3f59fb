//! Full synchronization: queues replicas, schedules their snapshot and sends it.
//!
//! There are two modes. *Diskless* (`repl-diskless-sync`): the snapshot is streamed to all replicas
//! at once through [`SnapshotStream`]; they must accept an RDB of unknown size. *Disk-based*: all
//! waiting replicas share one unlinked file, which their event loops send independently.
//!
//! A diskless sync is delayed by `repl-diskless-sync-delay` so that replicas can share it, unless
//! `repl-diskless-sync-max-replicas` are already waiting. Later replicas wait for the next one.
//! Only one snapshot runs at a time, so a sync waits for a BGSAVE or AOF rewrite, and those
//! commands report a running sync.
//!
//! The replication log is enabled at the first cut, under all locks, and stays on for partial
//! resyncs. Each replica pins the log from the cut on. The sync thread runs only while replicas
//! wait. The queue's mutex is a leaf lock.
//!
//! Failure: a snapshot is aborted if no replica remains. After any abort or error, its replicas are
//! disconnected and reconnect.
//!
//! Source: behaviour of redis-server 7.0.15, and the published redis.conf.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use ochre_base::clock::{Now, SteadyTime};
use ochre_disk::File;
use ochre_engine::actions::history;
use ochre_engine::actions::replication;
use ochre_engine::engine::Engine;
use ochre_engine::state::mailbox::{Form, Message, Snapshot};
use ochre_engine::state::snapshots::Work;
use ochre_engine::state::transfer::{SnapshotContent, SnapshotStream, SyncRequest};
use ochre_os::sync::{Condvar, Mutex, MutexGuard};

use super::Reader;
use super::save::{self, Cut, Target};
use crate::process::clock::Clock;
use crate::process::{instance, log, reason};

/// Maximum sleep during the sync delay, in milliseconds.
const POLL_INTERVAL_MS: i64 = 100;
/// Size of a snapshot chunk sent to replicas, in bytes.
const CHUNK: usize = 64 << 10;

/// The queue of replicas waiting for a full sync.
#[derive(Debug, Default)]
pub(crate) struct Syncs {
    queue: Mutex<Queue>,
    added: Condvar,
}

#[derive(Debug, Default)]
struct Queue {
    waiting: Vec<Waiting>,
    /// The sync thread is running.
    attended: bool,
}

#[derive(Debug, Clone)]
struct Waiting {
    request: SyncRequest,
    /// Start of the wait.
    since_ms: SteadyTime,
}

/// The sync thread's next action.
#[derive(Debug)]
enum Due {
    /// No replica is waiting.
    Nothing,
    /// Wait this many milliseconds.
    Later(i64),
    /// Start a disk-based sync for these clients.
    File(Vec<u64>),
    /// Start a diskless sync for these clients.
    Stream(Vec<u64>),
}

/// The `repl-diskless-sync*` settings.
#[derive(Debug, Clone, Copy)]
struct Rules {
    is_diskless: bool,
    delay_ms: i64,
    /// Replica count that ends the delay early; 0 to disable.
    max_replicas: usize,
}

impl Rules {
    fn of(engine: &Engine) -> Self {
        let settings = &engine.settings();
        Self {
            is_diskless: settings.diskless_sync,
            delay_ms: settings.diskless_sync_delay_ms,
            max_replicas: settings.diskless_sync_max_replicas,
        }
    }

    /// Decides the next action. Only replicas with identical requirements share a snapshot.
    fn due(&self, waiting: &[Waiting], now_ms: SteadyTime) -> Due {
        let mut next = Due::Nothing;
        for (at, first) in waiting.iter().enumerate() {
            let wants = |one: &&Waiting| one.request.wants == first.request.wants;
            // Each group is decided once, at its oldest member.
            if waiting[..at].iter().any(|one| wants(&one)) {
                continue;
            }
            let alike: Vec<&Waiting> = waiting[at..].iter().filter(wants).collect();
            let enough = self.max_replicas > 0 && waiting.len() >= self.max_replicas;
            next = match (self.due_alike(&alike, enough, now_ms), next) {
                (Due::Later(one), Due::Later(other)) => Due::Later(one.min(other)),
                (Due::Later(ms), _) => Due::Later(ms),
                (due, _) => return due,
            };
        }
        next
    }

    /// Decides for replicas with identical requirements. `enough` means that the total replica
    /// count ends the delay.
    fn due_alike(&self, waiting: &[&Waiting], enough: bool, now_ms: SteadyTime) -> Due {
        let mut by_file = Vec::new();
        for Waiting { request, .. } in waiting {
            let has_keys = request.wants.content == SnapshotContent::All;
            let can_stream = self.is_diskless && request.takes_stream && has_keys;
            if !can_stream {
                by_file.push(request.client);
            }
        }
        // Only a diskless sync is delayed.
        if !by_file.is_empty() {
            return Due::File(by_file);
        }
        let Some(first_ms) = waiting.iter().map(|replica| replica.since_ms).min() else {
            return Due::Nothing;
        };
        let left_ms = (first_ms + self.delay_ms) - now_ms;
        if left_ms > 0 && !enough && !waiting.iter().any(|one| one.request.is_urgent) {
            return Due::Later(left_ms);
        }
        Due::Stream(waiting.iter().map(|replica| replica.request.client).collect())
    }
}

impl Syncs {
    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock()
    }

    /// Queues a replica for a full sync.
    pub(crate) fn add(
        self: &Arc<Self>,
        engine: &'static Engine,
        clock: &'static Clock,
        request: SyncRequest,
    ) -> io::Result<()> {
        let rules = Rules::of(engine);
        if rules.is_diskless && request.takes_stream && rules.delay_ms > 0 && !request.is_urgent {
            log::notice("Delay next BGSAVE for diskless SYNC");
        }

        let client = request.client;
        let mut queue = self.lock();
        queue.waiting.push(Waiting { request, since_ms: clock.now().steady_ms });
        if queue.attended {
            drop(queue);
            self.added.notify_all();
            return Ok(());
        }
        queue.attended = true;
        drop(queue);

        let syncs = Arc::clone(self);
        let started = instance::spawn("sync", move || syncs.attend(engine, clock));
        if started.is_err() {
            let mut queue = self.lock();
            queue.attended = false;
            queue.waiting.retain(|one| one.request.client != client);
        }
        started
    }

    /// Serves waiting replicas until the queue is empty.
    fn attend(&self, engine: &'static Engine, clock: &'static Clock) {
        loop {
            self.remove_disconnected(engine);
            let now = clock.now();
            let mut queue = self.lock();
            let rules = Rules::of(engine);
            match rules.due(&queue.waiting, now.steady_ms) {
                Due::Nothing => {
                    queue.attended = false;
                    return;
                }
                Due::Later(ms) => {
                    let timeout = Duration::from_millis(ms.clamp(1, POLL_INTERVAL_MS) as u64);
                    self.added.wait_for(&mut queue, timeout);
                }
                due => {
                    drop(queue);
                    // After a wait, more replicas may be due.
                    match engine.saves.try_claim(Work::Transfer, now.steady_ms.second()) {
                        Some(_claim) => self.serve(engine, clock, due),
                        None => {
                            engine.saves.await_idle(Duration::from_millis(POLL_INTERVAL_MS as u64));
                        }
                    }
                }
            }
        }
    }

    /// Removes disconnected replicas from the queue, or all of them at shutdown.
    fn remove_disconnected(&self, engine: &Engine) {
        let over = engine.is_stopping();
        // The IDs are copied, because no other lock may be taken under that of the queue.
        let waiting: Vec<u64> = self.lock().waiting.iter().map(|w| w.request.client).collect();
        let gone = |client: &u64| over || engine.clients.by_id(*client).is_none();
        let gone: Vec<u64> = waiting.into_iter().filter(gone).collect();
        if !gone.is_empty() {
            self.lock().waiting.retain(|one| !gone.contains(&one.request.client));
        }
    }

    /// Removes and returns the queued requests of `clients`.
    fn take(&self, clients: &[u64]) -> Vec<SyncRequest> {
        let mut queue = self.lock();
        let of = |one: &mut Waiting| clients.contains(&one.request.client);
        queue.waiting.extract_if(.., of).map(|one| one.request).collect()
    }

    fn serve(&self, engine: &'static Engine, clock: &'static Clock, due: Due) {
        let result = match due {
            Due::Nothing | Due::Later(_) => Ok(()),
            Due::File(clients) => {
                log::notice("Starting BGSAVE for SYNC with target: disk");
                send_file(engine, clock.now(), &self.take(&clients))
            }
            Due::Stream(clients) => {
                log::notice("Starting BGSAVE for SYNC with target: replicas sockets");
                send_stream(engine, clock.now(), &self.take(&clients))
            }
        };
        match result {
            Ok(()) => log::notice("Background RDB transfer terminated with success"),
            Err(error) => {
                log::warning(&format!("Background transfer error: {}", reason(&error)));
            }
        }
    }
}

/// The replication position at the snapshot cut, where the replicas' stream starts.
#[derive(Debug, Default, Clone)]
struct Start {
    offset: u64,
    history: String,
}

impl Start {
    /// Records the position and pins the log. All locks must be held.
    fn note(&mut self, engine: &Engine, requests: &[SyncRequest]) {
        if !engine.log.is_kept() {
            history::start_log(engine);
        }
        // The stream starts with a SELECT. A forwarded stream instead continues in the database
        // named in the RDB.
        (self.offset, _) = engine.log.begin_reader();
        self.history = engine.history.id();
        for request in requests {
            engine.log.pin(request.client, self.offset);
        }
    }

    fn post(&self, engine: &Engine, request: &SyncRequest, form: Form) {
        let snapshot = Snapshot {
            form,
            offset: self.offset,
            history: self.history.clone(),
            announces: request.announces,
        };
        let client = request.client;
        let snapshot = Some(snapshot);
        engine.send_to(&request.recipient, Message::Snapshot { client, snapshot });
    }
}

/// Notifies the replicas' event loops that the snapshot failed.
fn refuse(engine: &Engine, requests: &[SyncRequest]) {
    for request in requests {
        let client = request.client;
        let snapshot = None;
        engine.send_to(&request.recipient, Message::Snapshot { client, snapshot });
    }
}

/// The RDB format for replicas with identical requirements.
fn reader(requests: &[SyncRequest]) -> Reader {
    Reader::Replica(requests.first().map(|request| request.wants.reader).unwrap_or_default())
}

fn send_file(engine: &'static Engine, now: Now, requests: &[SyncRequest]) -> io::Result<()> {
    let settings = &engine.settings();
    let path = settings.dir.join("temp-sync.rdb");
    let mut start = Start::default();
    let mut at_cut = || start.note(engine, requests);
    let content = requests.first().map(|request| request.wants.content).unwrap_or_default();

    let written = if content == SnapshotContent::All {
        let cut = Cut::take(reader(requests), engine, now, at_cut);
        cut.write(engine, settings, &path, super::modes::copy(settings), false)
    } else {
        let all = engine.shards.lock_all();
        at_cut();
        drop(all);
        let with_functions = content == SnapshotContent::Functions;
        save::without_keys(engine, &path, now, reader(requests), with_functions)
    };

    let sent = written.and_then(|temporary| {
        let bytes = temporary.file().metadata()?.bytes;
        // Each replica needs a position of its own. The open files outlive the temporary name.
        let open = |_| Ok(Form::File { file: Box::new(File::open(temporary.path())?), bytes });
        requests.iter().map(open).collect::<io::Result<Vec<Form>>>()
    });

    match sent {
        Ok(forms) => {
            for (request, form) in requests.iter().zip(forms) {
                start.post(engine, request, form);
            }
            Ok(())
        }
        Err(error) => {
            refuse(engine, requests);
            Err(error)
        }
    }
}

/// A writer that broadcasts chunks to all replicas.
struct ToReplicas {
    engine: &'static Engine,
    stream: Arc<SnapshotStream>,
    chunk: Vec<u8>,
}

impl ToReplicas {
    fn hand_over(&mut self) -> io::Result<()> {
        let engine = self.engine;
        let is_wanted = || !engine.is_stopping() && !engine.saves.is_cancelled();
        let pushed = self.stream.push(&self.chunk, &is_wanted);
        self.chunk.clear();
        replication::wake_loops(engine, None);
        pushed.map_err(|_| {
            let has_readers = self.stream.readers() > 0;
            io::Error::other(if has_readers {
                "cancelled"
            } else {
                "all replicas have disconnected"
            })
        })
    }
}

impl Write for ToReplicas {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let part = &bytes[..bytes.len().min(CHUNK - self.chunk.len())];
        self.chunk.extend_from_slice(part);
        if self.chunk.len() == CHUNK {
            self.hand_over()?;
        }
        Ok(part.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.chunk.is_empty() { Ok(()) } else { self.hand_over() }
    }
}

impl Target for ToReplicas {
    fn settle(&self) -> io::Result<()> {
        Ok(())
    }

    fn is_underused(&self) -> bool {
        !self.stream.is_half_full()
    }
}

/// Generates the random 40-digit EOF marker of a diskless transfer.
fn new_mark() -> io::Result<String> {
    let mut bytes = [0; 20];
    ochre_os::random::fill(&mut bytes)
        .map_err(|_| io::Error::other("cannot get random bytes from the OS"))?;
    Ok(bytes.iter().map(|byte| format!("{byte:02x}")).collect())
}

/// Runs a diskless sync.
fn send_stream(engine: &'static Engine, now: Now, requests: &[SyncRequest]) -> io::Result<()> {
    let mark = new_mark().inspect_err(|_| refuse(engine, requests))?;
    let stream = Arc::new(SnapshotStream::default());
    let readers: Vec<_> = requests.iter().map(|request| stream.reader(request.client)).collect();
    let mut start = Start::default();
    let cut = Cut::take(reader(requests), engine, now, || start.note(engine, requests));
    for (request, reader) in requests.iter().zip(readers) {
        start.post(engine, request, Form::Stream { reader, mark: mark.clone() });
    }
    let target =
        ToReplicas { engine, stream: Arc::clone(&stream), chunk: Vec::with_capacity(CHUNK) };
    let settings = &engine.settings();
    let sent = cut.write_to(engine, settings, target, false).and_then(|mut target| {
        target.write_all(mark.as_bytes())?;
        target.flush()
    });
    stream.end(sent.is_ok());
    replication::wake_loops(engine, None);
    sent
}

#[cfg(test)]
mod tests {
    use super::*;

    fn waiting(client: u64, since_ms: SteadyTime, takes_stream: bool) -> Waiting {
        let request = SyncRequest {
            recipient: ochre_base::recipient::Recipient::new(client, 0),
            client,
            announces: true,
            takes_stream,
            is_urgent: false,
            wants: Default::default(),
        };
        Waiting { request, since_ms }
    }

    fn due(rules: (bool, i64, usize), waiting: &[Waiting], now_ms: SteadyTime) -> String {
        let (is_diskless, delay_ms, max_replicas) = rules;
        format!("{:?}", Rules { is_diskless, delay_ms, max_replicas }.due(waiting, now_ms))
    }

    #[test]
    fn a_diskless_sync_is_delayed_unless_enough_replicas_wait() {
        let two = [
            waiting(1, SteadyTime::from_millis(1000), true),
            waiting(2, SteadyTime::from_millis(3000), true),
        ];
        assert_eq!(due((true, 5000, 0), &[], SteadyTime::from_millis(9)), "Nothing");
        assert_eq!(due((true, 5000, 0), &two, SteadyTime::from_millis(3000)), "Later(3000)");
        assert_eq!(due((true, 5000, 3), &two, SteadyTime::from_millis(3000)), "Later(3000)");
        assert_eq!(due((true, 5000, 2), &two, SteadyTime::from_millis(3000)), "Stream([1, 2])");
        assert_eq!(due((true, 5000, 0), &two, SteadyTime::from_millis(6000)), "Stream([1, 2])");
        assert_eq!(due((true, 0, 0), &two[..1], SteadyTime::from_millis(1000)), "Stream([1])");
    }

    #[test]
    fn a_replica_without_diskless_support_gets_a_file_at_once() {
        let mixed = [
            waiting(1, SteadyTime::from_millis(1000), true),
            waiting(2, SteadyTime::from_millis(1000), false),
            waiting(3, SteadyTime::from_millis(1000), false),
        ];
        assert_eq!(due((true, 5000, 0), &mixed, SteadyTime::from_millis(1000)), "File([2, 3])");
        assert_eq!(due((false, 5000, 0), &mixed, SteadyTime::from_millis(1000)), "File([1, 2, 3])");
    }

    #[test]
    fn replicas_with_equal_requirements_share_a_snapshot() {
        let mut all = [
            waiting(1, SteadyTime::from_millis(1000), true),
            waiting(2, SteadyTime::from_millis(2000), true),
            waiting(3, SteadyTime::from_millis(1000), true),
        ];
        all[1].request.wants.reader = ochre_engine::state::transfer::ReplicaVersion::Valkey91;
        assert_eq!(due((true, 5000, 0), &all, SteadyTime::from_millis(1000)), "Later(5000)");
        assert_eq!(due((true, 5000, 0), &all, SteadyTime::from_millis(6000)), "Stream([1, 3])");
        assert_eq!(due((true, 5000, 0), &all[1..2], SteadyTime::from_millis(7000)), "Stream([2])");
        assert_eq!(due((false, 0, 0), &all, SteadyTime::from_millis(1000)), "File([1, 3])");
        // A replica that requests no keys is not delayed.
        all[1].request.wants.content = SnapshotContent::Functions;
        assert_eq!(due((true, 5000, 0), &all, SteadyTime::from_millis(2000)), "File([2])");
    }
}
