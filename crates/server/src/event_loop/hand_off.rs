//! Event loop hand-off: during a slow command, another thread takes over the event loop.
//!
//! A thread that runs a command cannot serve other clients. It therefore first parks the event
//! loop's state ([`Io`]) in a shared slot, the [`Desk`]. One spare thread, the watchdog, checks the
//! slots every few milliseconds. If it sees the same run again, the command is slow: the watchdog
//! takes over the event loop, and the next spare becomes the watchdog. The original thread finishes
//! its command, returns the connection ([`Returned`]) and becomes a spare.
//!
//! No cost estimate is needed, so this covers all commands, scripts and keyspace maintenance
//! (expiry, eviction, starting a snapshot).
//!
//! **Ownership.** The thread has its stack, its buffers, its interpreter and its [`Worker`]. The
//! loop has `Io`, its mailbox, its intake, and the statistics under its number. A connection has
//! its socket, session and output, and belongs to one thread at a time.
//!
//! **Invariants**
//! - An event loop has one owner, recorded in its slot. A thread that lost its loop holds an empty
//!   `Io`, and uses the mailbox and intake only to return its state.
//! - Work that may block on a shard lock or be slow runs only while the event loop is parked.
//! - When a run starts, the iteration's remaining work is in `Io`, never on the thread's stack.
//! - Events and messages for a connection held by another thread are queued in order ([`Away`])
//!   until it returns.
//!
//! **Limits.** There are up to [`SPARES_MAX`] threads more than loops. When all of them are busy, a
//! loop waits for its command. DEBUG SLEEP stops the whole server, as in Redis and Valkey, so that
//! a failover can be tested; no hand-off happens meanwhile.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread::{JoinHandle, Thread};
use std::time::Duration;

use ochre_base::desk::Desk;
use ochre_engine::engine::Engine;
use ochre_engine::maintenance::own_keys::OwnKeys;
use ochre_engine::state::mailbox::Message;
use ochre_engine::worker::Worker;

use super::{EventLoop, Io, Ready, Shared};
use crate::connection::{Connection, Next, Traffic};
use crate::instance;
use crate::maintenance::Maintenance;

/// Maximum number of threads beyond one per event loop.
const SPARES_MAX: usize = 16;
/// Idle spare threads kept for reuse.
const SPARES_KEPT: usize = 3;
/// The watchdog's polling interval.
const LOOK: Duration = Duration::from_millis(4);
/// The watchdog's polling interval while a run is known to be slow.
const LOOK_AGAIN: Duration = Duration::from_millis(1);
/// CPU nanoseconds since the first check that distinguish a slow command from a preempted thread.
const WORK_NS: u64 = 500_000;
/// Checks after which a run counts as slow without using CPU, as when blocked on a lock or the
/// disk.
const PATIENCE: u32 = 5;
/// Consecutive checks without client commands before the watchdog sleeps.
const QUIET: u32 = 25;
/// Polling interval while DEBUG SLEEP suspends the server.
const STANDSTILL: Duration = Duration::from_millis(1);

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The state parked in an event loop's hand-off slot.
#[derive(Default)]
pub(super) struct Laid {
    io: Box<Io>,
    /// Index of the connection whose commands run.
    away: Option<usize>,
}

/// An event loop's hand-off slot and the flags shared with the watchdog.
#[derive(Default)]
struct Place {
    desk: Desk<Laid>,
    /// Number of times the event loop was parked to run client commands.
    client_runs: AtomicU64,
    /// Kernel thread ID of the event loop's owner.
    thread: AtomicI32,
    /// The watchdog is asleep; the next client command must wake it.
    unwatched: AtomicBool,
    /// The running command has declared itself slow.
    is_long: AtomicBool,
}

/// The thread pool and hand-off slots of all event loops.
pub(crate) struct Crew {
    places: Vec<Place>,
    /// Held by the watchdog. The other spares wait for it.
    watch: Mutex<()>,
    watchdog: Mutex<Option<Thread>>,
    /// Number of spare threads, which own no event loop and run no command.
    spares: AtomicUsize,
    /// Total number of threads.
    count: AtomicUsize,
    handles: Mutex<Vec<JoinHandle<()>>>,
    /// The error that stopped an event loop unexpectedly.
    failure: Mutex<Option<io::Error>>,
}

impl std::fmt::Debug for Crew {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Crew").finish_non_exhaustive()
    }
}

impl Crew {
    pub(crate) fn new(loops: usize) -> Self {
        Self {
            places: (0..loops).map(|_| Place::default()).collect(),
            watch: Mutex::default(),
            watchdog: Mutex::default(),
            spares: AtomicUsize::new(0),
            count: AtomicUsize::new(0),
            handles: Mutex::default(),
            failure: Mutex::default(),
        }
    }

    /// Joins all threads. The engine must already be stopping.
    pub(crate) fn join(&self) {
        self.wake_watchdog();
        loop {
            // A thread may start another one before it ends.
            let Some(handle) = lock(&self.handles).pop() else { return };
            // A loop's panic has ended the process already, or is noted by the embedded server.
            drop(handle.join());
        }
    }

    /// Takes the error that stopped an event loop unexpectedly, if any.
    pub(crate) fn take_failure(&self) -> Option<io::Error> {
        lock(&self.failure).take()
    }

    #[cold]
    fn wake_watchdog(&self) {
        if let Some(thread) = &*lock(&self.watchdog) {
            thread.unpark();
        }
    }

    /// Notifies the watchdog that an event loop's current command is slow.
    pub(crate) fn hurry(&self, event_loop: u16) {
        if let Some(place) = self.places.get(usize::from(event_loop)) {
            place.is_long.store(true, Ordering::Relaxed);
            self.wake_watchdog();
        }
    }

    /// Arranges for the next client command to wake the watchdog. Returns false if a command is
    /// running.
    fn may_rest(&self) -> bool {
        self.places.iter().all(|place| {
            // Order matters: a command that starts now either sees the flag or is seen here.
            place.unwatched.store(true, Ordering::SeqCst);
            !place.desk.look().1
        })
    }
}

/// Per-thread resources, borrowed by the work that the thread runs.
pub(crate) struct Hands<'t> {
    pub(crate) engine: &'static Engine,
    pub(crate) shared: &'static Shared,
    pub(crate) worker: &'t mut Box<Worker>,
    pub(crate) scratch: &'t mut [u8],
    pub(crate) traffic: &'t mut Traffic,
}

/// State that a thread returns to an event loop after a takeover.
#[derive(Default)]
pub(super) struct Returned {
    /// The connection's index, the connection, and whether to close it.
    connection: Option<(usize, Box<Connection>, bool)>,
    maintenance: Option<Box<Maintenance>>,
    attention: Vec<u64>,
    new_replicas: Vec<u64>,
    own_keys: OwnKeys,
}

impl std::fmt::Debug for Returned {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Returned").finish_non_exhaustive()
    }
}

/// Events and messages queued for a connection that another thread holds.
#[derive(Default)]
pub(super) struct Away {
    messages: VecDeque<Message>,
    read: bool,
    write: bool,
    closed: bool,
    /// Close the connection when it returns.
    is_doomed: bool,
    /// The role version when the connection left.
    pub(super) role_version: u64,
}

/// The watchdog's observations of one event loop.
#[derive(Default, Clone, Copy)]
struct Seen {
    runs: u64,
    client_runs: u64,
    /// Number of repeated sightings of the same run.
    looks: u32,
    /// The thread's CPU time at the first of those sightings, in nanoseconds.
    used_ns: u64,
}

/// CPU time that a thread has used, in nanoseconds.
fn processor_time(thread: i32) -> u64 {
    let text = std::fs::read_to_string(format!("/proc/self/task/{thread}/schedstat"));
    text.ok().and_then(|text| text.split(' ').next()?.parse().ok()).unwrap_or(0)
}

fn own_number() -> i32 {
    rustix::thread::gettid().as_raw_nonzero().get()
}

impl EventLoop {
    /// Starts a thread that serves this loop, or that waits for one to take over.
    pub(crate) fn start(self) -> io::Result<()> {
        let crew = &self.shared.crew;
        let name =
            if self.has_loop() { format!("loop-{}", self.worker.index) } else { "spare".into() };
        crew.count.fetch_add(1, Ordering::Relaxed);
        let thread = instance::spawn_joined(&name, move || self.work());
        match thread {
            Ok(handle) => {
                let mut handles = lock(&crew.handles);
                handles.retain(|handle| !handle.is_finished());
                handles.push(handle);
                Ok(())
            }
            Err(error) => {
                crew.count.fetch_sub(1, Ordering::Relaxed);
                Err(error)
            }
        }
    }

    fn work(mut self) {
        let crew = &self.shared.crew;
        loop {
            if self.has_loop() {
                self.place().thread.store(own_number(), Ordering::Relaxed);
                if let Err(error) = self.run() {
                    *lock(&crew.failure) = Some(error);
                    self.engine.stopping.store(true, Ordering::Relaxed);
                    self.engine.send_to_all(|| Message::Wake);
                }
            }
            if self.engine.stopping.load(Ordering::Relaxed) || !self.stand_by() {
                break;
            }
        }
        crew.count.fetch_sub(1, Ordering::Relaxed);
        crew.wake_watchdog();
    }

    fn place(&self) -> &'static Place {
        &self.shared.crew.places[usize::from(self.worker.index)]
    }

    /// Whether this thread still owns its event loop.
    #[inline]
    pub(super) fn has_loop(&self) -> bool {
        self.io.poll.is_some()
    }

    /// Waits until there is a loop to take over; false when the thread is not needed.
    fn stand_by(&mut self) -> bool {
        let crew = &self.shared.crew;
        if crew.spares.fetch_add(1, Ordering::Relaxed) >= SPARES_KEPT {
            crew.spares.fetch_sub(1, Ordering::Relaxed);
            return false;
        }
        let taken = {
            let _watch = lock(&crew.watch);
            *lock(&crew.watchdog) = Some(std::thread::current());
            self.watch()
        };
        let others = crew.spares.fetch_sub(1, Ordering::Relaxed) - 1;
        let may_grow = crew.count.load(Ordering::Relaxed) < crew.places.len() + SPARES_MAX;
        if taken && others == 0 && may_grow {
            let seed = self.worker.work.rng.next_u64();
            let worker = Worker::new(self.engine, 0, self.worker.bin.clone(), seed);
            if let Err(error) = Self::spare(self.engine, self.shared, worker).start() {
                crate::log::warning(&format!(
                    "Failed to start a spare thread: {error}. Slow commands may delay other \
                     clients."
                ));
            }
        }
        taken
    }

    /// Polls the hand-off slots until an event loop needs a takeover. Returns false at shutdown.
    fn watch(&mut self) -> bool {
        let crew = &self.shared.crew;
        let mut all = vec![Seen::default(); crew.places.len()];
        let mut quiet = 0;
        while !self.engine.stopping.load(Ordering::Relaxed) {
            if quiet >= QUIET && crew.may_rest() {
                std::thread::park();
                quiet = 0;
                continue;
            }
            let is_long = all.iter().any(|seen| seen.looks > 0);
            std::thread::park_timeout(if is_long { LOOK_AGAIN } else { LOOK });
            quiet += 1;
            for (index, seen) in all.iter_mut().enumerate() {
                let place = &crew.places[index];
                let (runs, is_busy) = place.desk.look();
                let client_runs = place.client_runs.load(Ordering::Relaxed);
                let now = Seen { runs, client_runs, ..Seen::default() };
                let says_long = place.is_long.load(Ordering::Relaxed);
                if now.client_runs != seen.client_runs || is_busy {
                    quiet = 0;
                }
                if !(is_busy && (says_long || now.runs == seen.runs)) {
                    *seen = now;
                    continue;
                }
                let used_ns = if says_long {
                    0
                } else {
                    processor_time(place.thread.load(Ordering::Relaxed))
                };
                if seen.looks == 0 {
                    seen.used_ns = used_ns;
                }
                seen.looks += 1;
                let works = used_ns.saturating_sub(seen.used_ns) >= WORK_NS;
                let is_long = says_long || works || seen.looks >= PATIENCE;
                if is_long
                    && !self.engine.primary_link.is_halted()
                    && self.take_over(index, now.runs)
                {
                    return true;
                }
            }
        }
        false
    }

    /// Takes over a parked event loop if `run` is still in progress.
    fn take_over(&mut self, index: usize, run: u64) -> bool {
        let desk = &self.shared.crew.places[index].desk;
        let Some(owner) = desk.take_over(&mut self.laid, run) else { return false };
        self.owner = owner;
        std::mem::swap(&mut self.io, &mut self.laid.io);
        self.worker.serve(index as u16);
        if let Some(index) = self.laid.away.take() {
            let role_version = self.io.role_version;
            self.io.away.insert(index, Away { role_version, ..Away::default() });
        }
        self.engine.handovers.fetch_add(1, Ordering::Relaxed);
        true
    }

    /// Runs a closure with the event loop parked. Returns `Err` if another thread took over
    /// meanwhile.
    fn step_aside<R>(
        &mut self,
        away: Option<usize>,
        run: impl FnOnce(&mut Hands<'_>) -> R,
    ) -> Result<R, R> {
        let place = self.place();
        std::mem::swap(&mut self.io, &mut self.laid.io);
        self.laid.away = away;
        place.is_long.store(false, Ordering::Relaxed);
        place.desk.lay_down(&mut self.laid);
        if away.is_some() {
            // Only the owning thread writes this counter.
            let runs = place.client_runs.load(Ordering::Relaxed);
            place.client_runs.store(runs + 1, Ordering::Relaxed);
            if place.unwatched.load(Ordering::SeqCst) {
                place.unwatched.store(false, Ordering::Relaxed);
                self.shared.crew.wake_watchdog();
            }
        }
        let Self { engine, shared, worker, scratch, traffic, .. } = self;
        let result = run(&mut Hands { engine, shared, worker, scratch, traffic });
        if !place.desk.take_back(&mut self.laid, self.owner) {
            return Err(result);
        }
        std::mem::swap(&mut self.io, &mut self.laid.io);
        Ok(result)
    }

    /// Runs a closure on a connection with the event loop parked. Returns `None` if the connection
    /// does not exist, or if another thread took over; the connection is then returned to that
    /// thread.
    pub(super) fn with_connection(
        &mut self,
        index: usize,
        run: impl FnOnce(&mut Connection, &mut Hands<'_>) -> io::Result<Next>,
    ) -> Option<io::Result<Next>> {
        let mut connection = self.io.connections.get_mut(index)?.take()?;
        match self.step_aside(Some(index), |hands| run(&mut connection, hands)) {
            Ok(result) => {
                if let Some(place) = self.io.connections.get_mut(index) {
                    *place = Some(connection);
                }
                if !self.worker.attention.is_empty() {
                    self.io.attention.append(&mut self.worker.attention);
                }
                if !self.worker.new_replicas.is_empty() {
                    self.io.replicas.append(&mut self.worker.new_replicas);
                }
                Some(result)
            }
            Err(result) => {
                let close = !matches!(result, Ok(Next::Stay));
                self.give_back(Returned {
                    connection: Some((index, connection, close)),
                    ..Returned::default()
                });
                None
            }
        }
    }

    /// Runs keyspace maintenance with the event loop parked. After a takeover, maintenance pauses
    /// until its state is returned.
    pub(super) fn work_aside(&mut self, work: impl FnOnce(&mut Maintenance, &mut Hands<'_>)) {
        let Some(mut maintenance) = self.io.maintenance.take() else { return };
        match self.step_aside(None, |hands| work(&mut maintenance, hands)) {
            Ok(()) => self.io.maintenance = Some(maintenance),
            Err(()) => {
                let maintenance = Some(maintenance);
                self.give_back(Returned { maintenance, ..Returned::default() });
            }
        }
    }

    #[cold]
    fn give_back(&mut self, mut returned: Returned) {
        self.worker.flush_counts(self.engine);
        self.count_traffic();
        returned.attention = std::mem::take(&mut self.worker.attention);
        returned.new_replicas = std::mem::take(&mut self.worker.new_replicas);
        returned.own_keys = std::mem::take(&mut self.worker.own_keys);
        self.own_intake().give_back(returned);
    }

    /// Reintegrates the state that the previous owner held at the takeover.
    pub(super) fn take_back(&mut self, returned: Returned) {
        self.io.attention.extend(returned.attention);
        self.io.replicas.extend(returned.new_replicas);
        self.worker.own_keys.add(returned.own_keys);
        if returned.maintenance.is_some() {
            self.io.maintenance = returned.maintenance;
        }
        let Some((index, mut connection, close)) = returned.connection else { return };
        let away = self.io.away.remove(&index).unwrap_or_default();
        // The event loop drained its lists while the connection was away.
        connection.dirty = false;
        let client = connection.session.id();
        if let Some(place) = self.io.connections.get_mut(index) {
            *place = Some(connection);
        }
        let own = self.mailbox().take_invalidations(client);
        for (names, cause) in own {
            self.invalidate(&[client], &names, cause);
        }
        if away.read || away.write || away.closed {
            let Away { read, write, closed, .. } = away;
            self.io.ready.push_back(Ready { token: index, read, closed, write });
        }
        // These messages predate all queued ones.
        for message in away.messages.into_iter().rev() {
            self.io.messages.push_front(message);
        }
        if away.role_version != self.io.role_version && self.worker.follows {
            self.io.demoted.push(client);
        }
        self.after_run(index, close || away.is_doomed);
    }

    /// Records a readiness event for a connection held by another thread. Returns false if it is
    /// local.
    pub(super) fn note_away(&mut self, ready: Ready) -> bool {
        let Some(away) = self.io.away.get_mut(&ready.token) else { return false };
        away.read |= ready.read;
        away.write |= ready.write;
        away.closed |= ready.closed;
        true
    }

    /// Marks a connection held by another thread for closing. Returns false if it is local.
    pub(super) fn doom_away(&mut self, index: usize) -> bool {
        let away = self.io.away.get_mut(&index);
        away.map(|away| away.is_doomed = true).is_some()
    }

    /// Queues the parts of a message addressed to connections held by other threads, and returns
    /// the rest.
    #[cold]
    pub(super) fn keep_for_away(&mut self, message: Message) -> Option<Message> {
        match message {
            Message::Served { client, .. }
            | Message::Unblock { client, .. }
            | Message::Kill { client }
            | Message::Snapshot { client, .. } => match self.away_client(client) {
                Some(away) => {
                    away.messages.push_back(message);
                    None
                }
                None => Some(message),
            },
            Message::Push { mut clients, bytes } => {
                clients.retain(|&client| {
                    let Some(away) = self.away_client(client) else { return true };
                    let bytes = std::sync::Arc::clone(&bytes);
                    away.messages.push_back(Message::Push { clients: vec![client], bytes });
                    false
                });
                Some(Message::Push { clients, bytes })
            }
            Message::Invalidate { mut clients, names, cause } => {
                let mailbox = self.mailbox();
                clients.retain(|&client| {
                    let is_here = self.away_client(client).is_none();
                    if !is_here {
                        // The thread that holds the connection checks this before each reply.
                        mailbox.keep(client, names.clone(), cause);
                    }
                    is_here
                });
                Some(Message::Invalidate { clients, names, cause })
            }
            Message::ClusterChanged => {
                for away in self.io.away.values_mut() {
                    away.messages.push_back(Message::ClusterChanged);
                }
                Some(message)
            }
            Message::Migrated(round) => match self.away_client(round.client()) {
                Some(away) => {
                    away.messages.push_back(Message::Migrated(round));
                    None
                }
                None => Some(Message::Migrated(round)),
            },
            Message::Monitor(_) | Message::DateChanged(_) | Message::Wake => Some(message),
        }
    }

    fn away_client(&mut self, client: u64) -> Option<&mut Away> {
        let Io { by_id, away, .. } = &mut *self.io;
        away.get_mut(by_id.get(&client)?)
    }

    /// Blocks while DEBUG SLEEP suspends the server.
    #[cold]
    pub(super) fn stand_still(&self) {
        while self.engine.primary_link.is_halted() && !self.engine.stopping.load(Ordering::Relaxed)
        {
            std::thread::sleep(STANDSTILL);
        }
    }
}
