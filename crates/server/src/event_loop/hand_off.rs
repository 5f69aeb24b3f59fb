//! Event loop hand-off: during a slow command, another thread takes over the event loop.
//!
//! A thread that runs a command cannot serve other clients. It therefore first parks the event
//! loop's state ([`Io`]) in a shared slot, the [`HandOffSlot`]. One spare thread, the watchdog, checks the
//! slots every few milliseconds. If it sees the same run again, the command is slow: the watchdog
//! takes over the event loop, and the next spare becomes the watchdog. The original thread finishes
//! its command, returns the connection ([`Returned`]) and becomes a spare.
//!
//! No cost estimate is needed, so this covers all commands, scripts and background tasks
//! (expiry, eviction, starting a snapshot).
//!
//! **Ownership.** The thread has its stack, its buffers, its interpreter and its [`Worker`]. The
//! loop has `Io`, its mailbox, its inbox, and the statistics under its number. A connection has
//! its socket, session and output, and belongs to one thread at a time.
//!
//! **Invariants**
//! - An event loop has one owner, recorded in its slot. A thread that lost its loop holds an empty
//!   `Io`, and uses the mailbox and inbox only to return its state.
//! - Work that may block on a shard lock or be slow runs only while the event loop is parked.
//! - When a run starts, the iteration's remaining work is in `Io`, never on the thread's stack.
//! - Events for a connection on another thread wait for its return ([`super::connections`]).
//!
//! **Limits.** There are threads for [`SLOW_MAX`] slow commands. Further scripts and slow commands
//! take a ticket, so every loop keeps a thread. DEBUG SLEEP stops the whole server, as in Redis and
//! Valkey, so that a failover can be tested; no hand-off happens meanwhile.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use ochre_base::hand_off::HandOffSlot;
use ochre_base::memory::Working;
use ochre_engine::actions::inbox;
use ochre_engine::engine::Engine;
use ochre_engine::state::mailbox::Message;
use ochre_engine::state::own_keys::OwnKeys;
use ochre_engine::worker::Worker;
use ochre_keyspace::admission::SLOW_MAX;
use ochre_net::input::Scratch;
use ochre_os::platform;
use ochre_os::sync::Mutex;
use ochre_os::thread::{self, JoinHandle, Thread};

use super::connections::Away;
use super::{EventLoop, Io, Ready, Shared};
use crate::event_loop::connection::{Connection, Next, Traffic};
use crate::event_loop::schedule::ParkedTasks;
use crate::process::instance;
use crate::process::loop_time::LoopTime;

/// Idle spare threads kept for reuse.
const SPARES_KEPT: usize = 3;
/// The watchdog's polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(8);
/// The watchdog's polling interval after it has found a loop in a run.
const SLOW_POLL_INTERVAL: Duration = Duration::from_millis(1);
/// CPU nanoseconds since the first check that distinguish a slow command from a preempted thread.
const WORK_NS: u64 = 500_000;
/// Number of watchdog checks after which a command counts as slow even if it uses no CPU, as when
/// blocked on a lock or the disk.
const POLLS_MAX: u32 = 8;
/// Consecutive checks without client commands before the watchdog sleeps.
const QUIET: u32 = 3;
/// Polling interval while DEBUG SLEEP suspends the server.
const SUSPENDED_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// An event loop's hand-off slot and the flags shared with the watchdog.
#[derive(Default)]
struct LoopSlot {
    slot: HandOffSlot<Box<Io>>,
    /// Number of times the event loop was parked to run client commands.
    client_runs: AtomicU64,
    /// Kernel thread ID of the event loop's owner; 0 if it is unknown.
    thread: AtomicI32,
    /// The watchdog is asleep; the next client command must wake it.
    unwatched: AtomicBool,
    /// The running command has declared itself slow.
    is_long: AtomicBool,
}

/// The thread pool and hand-off slots of all event loops.
pub(crate) struct ThreadPool {
    loops: Vec<LoopSlot>,
    /// Held by the watchdog. The other spares wait for it.
    watch: Mutex<()>,
    watchdog: Mutex<Option<Thread>>,
    /// Number of spare threads, which own no event loop and run no command.
    spares: AtomicUsize,
    /// Total number of threads.
    count: AtomicUsize,
    handles: Mutex<Vec<JoinHandle>>,
    /// The error that stopped an event loop unexpectedly.
    failure: Mutex<Option<io::Error>>,
    /// The CPU time of all event loops.
    pub(crate) time: LoopTime,
}

impl std::fmt::Debug for ThreadPool {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ThreadPool").finish_non_exhaustive()
    }
}

impl ThreadPool {
    pub(crate) fn new(loops: usize) -> Self {
        Self {
            loops: (0..loops).map(|_| LoopSlot::default()).collect(),
            watch: Mutex::default(),
            watchdog: Mutex::default(),
            spares: AtomicUsize::new(0),
            count: AtomicUsize::new(0),
            handles: Mutex::default(),
            failure: Mutex::default(),
            time: LoopTime::default(),
        }
    }

    /// Joins all threads. The engine must already be stopping.
    pub(crate) fn join(&self) {
        self.wake_watchdog();
        loop {
            // A thread may start another one before it ends.
            let Some(handle) = self.handles.lock().pop() else { return };
            // A loop's panic has ended the process already, or is noted by the embedded server.
            drop(handle.join());
        }
    }

    /// Takes the error that stopped an event loop unexpectedly, if any.
    pub(crate) fn take_failure(&self) -> Option<io::Error> {
        self.failure.lock().take()
    }

    #[cold]
    fn wake_watchdog(&self) {
        if let Some(thread) = &*self.watchdog.lock() {
            thread.unpark();
        }
    }

    /// Notifies the watchdog that an event loop's current command is slow.
    pub(crate) fn request_hand_off(&self, index: u16) {
        if let Some(event_loop) = self.loops.get(usize::from(index)) {
            event_loop.is_long.store(true, Ordering::Relaxed);
            self.wake_watchdog();
        }
    }

    /// The number of the run for which an event loop is parked, if it is.
    #[cfg(test)]
    pub(super) fn parked_run(&self, index: usize) -> Option<u64> {
        let (run, is_parked) = self.loops[index].slot.status();
        is_parked.then_some(run)
    }

    /// Arranges for the next client command to wake the watchdog. Returns false if a command is
    /// running.
    fn may_rest(&self) -> bool {
        for event_loop in &self.loops {
            // Order matters: a command that starts now either sees the flag or is seen here.
            event_loop.unwatched.store(true, Ordering::SeqCst);
            let (_, is_parked) = event_loop.slot.status();
            if is_parked {
                return false;
            }
        }
        true
    }
}

/// Per-thread resources, borrowed by the work that the thread runs.
pub(crate) struct ThreadResources<'t> {
    pub(crate) engine: &'static Engine,
    pub(crate) shared: &'static Shared,
    pub(crate) worker: &'t mut Box<Worker>,
    pub(crate) scratch: &'t mut Scratch,
    pub(crate) traffic: &'t mut Traffic,
}

/// State that a thread returns to an event loop after a takeover.
#[derive(Default)]
pub(super) struct Returned {
    connection: Option<ReturnedConnection>,
    tasks: Option<Box<ParkedTasks>>,
    own_keys: OwnKeys,
}

/// A connection whose commands were running at a takeover.
struct ReturnedConnection {
    index: usize,
    connection: Box<Connection>,
    /// The commands have ended the connection, or reading from it has failed.
    close: bool,
}

impl std::fmt::Debug for Returned {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Returned").finish_non_exhaustive()
    }
}

/// The watchdog's observations of one event loop.
#[derive(Default, Clone, Copy)]
struct Seen {
    runs: u64,
    client_runs: u64,
    /// Number of repeated watchdog checks that found the same run of commands.
    polls: u32,
    /// The thread's CPU time at the first repeated check of the same run, in nanoseconds.
    used_ns: u64,
}

impl EventLoop {
    /// Starts a thread. It serves its event loop, or waits as a spare until it is given a loop.
    pub(crate) fn start(self) -> io::Result<()> {
        let pool = &self.shared.pool;
        let name =
            if self.has_loop() { format!("loop-{}", self.worker.index) } else { "spare".into() };
        pool.count.fetch_add(1, Ordering::Relaxed);
        let thread = instance::spawn_joined(&name, move || self.work());
        match thread {
            Ok(handle) => {
                let mut handles = pool.handles.lock();
                handles.retain(|handle| !handle.is_finished());
                handles.push(handle);
                Ok(())
            }
            Err(error) => {
                pool.count.fetch_sub(1, Ordering::Relaxed);
                Err(error)
            }
        }
    }

    fn work(mut self) {
        let pool = &self.shared.pool;
        loop {
            if self.has_loop() {
                self.loop_slot()
                    .thread
                    .store(platform::thread_id().unwrap_or(0), Ordering::Relaxed);
                if let Err(error) = pool.time.measure(|| self.run()) {
                    *pool.failure.lock() = Some(error);
                    self.engine.stop();
                    self.engine.send_to_all(|| Message::Wake);
                }
            }
            if self.engine.is_stopping() || !self.stand_by() {
                break;
            }
        }
        pool.count.fetch_sub(1, Ordering::Relaxed);
        pool.wake_watchdog();
    }

    fn loop_slot(&self) -> &'static LoopSlot {
        &self.shared.pool.loops[usize::from(self.worker.index)]
    }

    /// Whether this thread still owns its event loop.
    #[inline]
    pub(super) fn has_loop(&self) -> bool {
        self.io.poll.is_some()
    }

    /// Waits until there is a loop to take over; false when the thread is not needed.
    fn stand_by(&mut self) -> bool {
        let pool = &self.shared.pool;
        if pool.spares.fetch_add(1, Ordering::Relaxed) >= SPARES_KEPT {
            pool.spares.fetch_sub(1, Ordering::Relaxed);
            return false;
        }

        let taken = {
            let _watch = pool.watch.lock();
            *pool.watchdog.lock() = Some(thread::current());
            self.watch()
        };

        let others = pool.spares.fetch_sub(1, Ordering::Relaxed) - 1;
        // Each loop may begin one more slow command before admission sees the limit.
        let may_grow = pool.count.load(Ordering::Relaxed) < 2 * pool.loops.len() + SLOW_MAX;
        // This thread was the last spare. Without a new one there would be no watchdog.
        if taken && others == 0 && may_grow {
            let seed = self.worker.work.rng.next_u64();
            let worker = Worker::new(self.engine, 0, self.worker.lazy_free.clone(), seed);
            if let Err(error) = Self::spare(self.engine, self.shared, worker).start() {
                crate::process::log::warning(&format!(
                    "Failed to start a spare thread: {error}. Slow commands may delay other \
                     clients."
                ));
            }
        }
        taken
    }

    /// Polls the hand-off slots until an event loop needs a takeover. Returns false at shutdown.
    fn watch(&mut self) -> bool {
        let pool = &self.shared.pool;
        let mut all = vec![Seen::default(); pool.loops.len()];
        let mut quiet = 0;
        let mut looks_again = false;

        while !self.engine.is_stopping() {
            if quiet >= QUIET && pool.may_rest() {
                thread::park();
                // One wake-up may stand for both a command and its request for a hand-off.
                looks_again = pool.loops.iter().any(|it| it.is_long.load(Ordering::Relaxed));
                quiet = 0;
                continue;
            }

            let is_second_look = std::mem::take(&mut looks_again);
            let is_urgent = is_second_look || all.iter().any(|seen| seen.polls > 0);
            thread::park_timeout(if is_urgent { SLOW_POLL_INTERVAL } else { POLL_INTERVAL });
            quiet += 1;

            for (index, seen) in all.iter_mut().enumerate() {
                let event_loop = &pool.loops[index];
                let (runs, is_busy) = event_loop.slot.status();
                let client_runs = event_loop.client_runs.load(Ordering::Relaxed);
                let now = Seen { runs, client_runs, ..Seen::default() };
                let is_declared_long = event_loop.is_long.load(Ordering::Relaxed);
                if now.client_runs != seen.client_runs || is_busy {
                    quiet = 0;
                }

                let may_be_slow = is_busy && (is_declared_long || now.runs == seen.runs);
                if !may_be_slow {
                    looks_again |= is_busy && !is_second_look;
                    *seen = now;
                    continue;
                }

                let used_ns = if is_declared_long {
                    0
                } else {
                    let time = platform::cpu_time_of(event_loop.thread.load(Ordering::Relaxed));
                    time.map_or(0, |it| it.as_nanos() as u64)
                };
                if seen.polls == 0 {
                    seen.used_ns = used_ns;
                }
                seen.polls += 1;

                // A thread that has used no CPU may only be preempted, so it gets more time.
                let works = used_ns.saturating_sub(seen.used_ns) >= WORK_NS;
                let is_long = is_declared_long || works || seen.polls >= POLLS_MAX;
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
    pub(super) fn take_over(&mut self, index: usize, run: u64) -> bool {
        let slot = &self.shared.pool.loops[index].slot;
        let Some(owner) = slot.take_over(&mut self.parked, run) else { return false };
        debug_assert!(!self.has_loop(), "a thread owns at most one event loop");
        self.owner = owner;
        std::mem::swap(&mut self.io, &mut self.parked);
        self.worker.index = index as u16;
        self.begin_iteration();
        // The unfinished iteration may have used up a wake-up for held output.
        self.engine.wake(self.worker.index);

        self.count_takeover();
        self.engine.count_handover();
        true
    }

    /// Runs a closure with the event loop parked. Returns `Err` if another thread took over
    /// meanwhile.
    fn run_parked<R>(
        &mut self,
        is_for_client: bool,
        run: impl FnOnce(&mut ThreadResources<'_>) -> R,
    ) -> Result<R, R> {
        let event_loop = self.loop_slot();
        std::mem::swap(&mut self.io, &mut self.parked);
        event_loop.is_long.store(false, Ordering::Relaxed);
        debug_assert!(self.parked.poll.is_some(), "only the owner parks an event loop");
        event_loop.slot.park(&mut self.parked);

        if is_for_client {
            // Only the owning thread writes this counter.
            let runs = event_loop.client_runs.load(Ordering::Relaxed);
            event_loop.client_runs.store(runs + 1, Ordering::Relaxed);
            if event_loop.unwatched.load(Ordering::SeqCst) {
                event_loop.unwatched.store(false, Ordering::Relaxed);
                self.shared.pool.wake_watchdog();
            }
        }

        let Self { engine, shared, worker, scratch, traffic, .. } = self;
        let result = run(&mut ThreadResources { engine, shared, worker, scratch, traffic });
        #[cfg(test)]
        crate::testing::preemption_point();

        if !event_loop.slot.take_back(&mut self.parked, self.owner) {
            return Err(result);
        }
        std::mem::swap(&mut self.io, &mut self.parked);
        Ok(result)
    }

    /// Runs a closure on a connection with the event loop parked, then updates the loop's lists for
    /// it. Does nothing if the connection is already taken out. After a takeover, the loop's new
    /// owner gets the connection and does the update.
    pub(super) fn with_connection(
        &mut self,
        index: usize,
        run: impl FnOnce(&mut Connection, &mut ThreadResources<'_>) -> io::Result<Next>,
    ) {
        let Some(mut connection) = self.io.connections.send_away(index) else { return };
        let take_turn = |resources: &mut ThreadResources<'_>| {
            // Eviction sees the connection's buffers neither before nor after they are declared.
            let _working = Working::begin();
            let next = run(&mut connection, resources);
            connection.memory();
            matches!(next, Ok(Next::Stay))
        };
        match self.run_parked(true, take_turn) {
            Ok(stays) => {
                self.io.connections.take_back(index, connection);
                self.count_request(index);
                self.review(index, !stays);
            }
            Err(stays) => {
                let connection = Some(ReturnedConnection { index, connection, close: !stays });
                self.give_back(Returned { connection, ..Returned::default() });
            }
        }
    }

    /// Runs background tasks with the event loop parked. After a takeover, those tasks pause until
    /// their state is returned.
    pub(super) fn with_parked_tasks(
        &mut self,
        work: impl FnOnce(&mut ParkedTasks, &mut ThreadResources<'_>),
    ) {
        let Some(mut tasks) = self.io.schedule.parked.take() else { return };
        match self.run_parked(false, |resources| work(&mut tasks, resources)) {
            Ok(()) => self.io.schedule.parked = Some(tasks),
            Err(()) => self.give_back(Returned { tasks: Some(tasks), ..Returned::default() }),
        }
    }

    #[cold]
    fn give_back(&mut self, mut returned: Returned) {
        self.worker.flush_counts(self.engine);
        self.count_traffic();
        returned.own_keys = std::mem::take(&mut self.worker.own_keys);
        self.own_inbox().give_back(returned);
    }

    /// Reintegrates the state that the previous owner held at the takeover.
    pub(super) fn take_back(&mut self, returned: Returned) {
        self.worker.own_keys.add(returned.own_keys);
        if returned.tasks.is_some() {
            self.io.schedule.parked = returned.tasks;
            self.io.schedule.run_soon(0);
        }

        let Some(ReturnedConnection { index, mut connection, close }) = returned.connection else {
            return;
        };

        // The event loop may have drained its lists while the connection was away.
        connection.unlist();

        let Connection { session, output, .. } = &mut *connection;
        for push in self.mailbox().take_pushes_of(session.id()) {
            inbox::write(self.engine, session, &push, output.buffer());
        }
        self.catch_up(session);

        let Away { messages, read, write, closed, closes_on_return } =
            self.io.connections.take_back(index, connection);
        if read || write || closed {
            self.io.ready.push_back(Ready { token: index, read, closed, write });
        }
        // These messages predate all queued ones.
        for message in messages.into_iter().rev() {
            self.io.messages.push_front(message);
        }

        self.review(index, close || closes_on_return);
    }

    /// Blocks while DEBUG SLEEP suspends the server.
    #[cold]
    pub(super) fn stand_still(&self) {
        while self.engine.primary_link.is_halted() && !self.engine.is_stopping() {
            thread::sleep(SUSPENDED_POLL_INTERVAL);
        }
    }
}
