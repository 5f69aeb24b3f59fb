//! An event loop: owns connections, reads, runs commands, writes. Loop 0 also accepts.
//!
//! One iteration: accept; poll; drain the mailbox; read each ready connection once and run its
//! commands; drain the mailbox again; handle clients whose state changed; write each connection's
//! output once; run the tasks that are due. Only the poll blocks, until an event, a message or the
//! next timer. During potentially slow work, another thread can take over the event loop
//! ([`hand_off`]).
//!
//! - [`accept`]: new connections, from the listening sockets to the loop that owns them;
//! - [`connection`]: one client's socket and buffers;
//! - [`connections`]: where each connection is;
//! - [`load`], [`balancer`], [`migration`]: which loops are active, and how connections move;
//! - [`replicas`]: the stream to replicas;
//! - [`primary_port`], [`relay`]: clients that want the primary, and their bytes through a replica;
//! - [`read_ahead`]: batched key prefetch across ready clients;
//! - [`held`]: output that waits for the disk, or for a majority of the group;
//! - [`waiting`]: clients that wait;
//! - [`hand_off`]: takeover by another thread during a slow command;
//! - [`tasks`], [`schedule`]: the table of background tasks, and when they run;
//! - [`defrag`]: active defragmentation;
//! - [`limits`]: client memory limits and timeouts.

mod accept;
mod affinity;
mod balancer;
mod connection;
mod connections;
pub(crate) mod defrag;
mod hand_off;
mod held;
mod limits;
mod load;
mod migration;
mod primary_port;
mod read_ahead;
mod relay;
mod replicas;
mod schedule;
mod tasks;
#[cfg(test)]
mod tests;
mod waiting;

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use ochre_base::clock::{SteadyTime, Ticks};
use ochre_base::hand_off::Owner;
use ochre_base::memory::Working;
use ochre_engine::actions::inbox;
use ochre_engine::engine::Engine;
use ochre_engine::request::delivery::{self, Unblocked};
use ochre_engine::session::Wait;
use ochre_engine::state::clients::{ClientInfo, FLAG_UNPROVEN};
use ochre_engine::state::mailbox::{self, Mailbox, Message, Pushes, Wake};
use ochre_engine::state::wait::Wakeup;
use ochre_engine::worker::Worker;
use ochre_net::input::Scratch;
use ochre_os::poll::{Events, Poll, Registry, Token, Waker};
use ochre_os::sync::Mutex;
use ochre_os::thread;
use ochre_resp::request::ArgRange;

use self::connections::{Connections, Presence};
use crate::event_loop::connection::{Connection, Next, Phase, Reading, Traffic, Writing};
use crate::event_loop::primary_port::PRIMARY_SIDE;
use crate::event_loop::schedule::{ParkedTasks, Schedule};
use crate::link::Services;
use crate::link::members::GroupSwitch;
use crate::persist::aof::{Aof, FlushAttempted};
use crate::persist::identity::IdentityFile;
use crate::process::clock::Clock;
use crate::process::instance;
use crate::process::oom_score::OomScore;
use crate::sockets::lingering::Lingering;
use crate::sockets::listening::{FIRST_TOKEN, Listening};

pub(crate) use self::accept::LoopInbox;
pub(crate) use self::balancer::Balancer;
pub(crate) use self::hand_off::ThreadPool;
pub(crate) use self::hand_off::ThreadResources;

const WAKER: Token = Token(usize::MAX);
/// Maximum events per iteration. Bounds how long the first client waits for the last.
const EVENTS: usize = 256;
/// Time allowed at shutdown for clients to read their pending replies.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);
/// A shutdown's longest wait for the replies of `primary-port`, which may come from the primary first.
const RELAY_DRAIN_TIMEOUT: Duration = Duration::from_millis(relay::DRAIN_MS as u64);
/// Poll timeout of a dormant loop, which only waits for a message.
const DORMANT_TIMEOUT: Duration = Duration::from_secs(86_400);
/// Retry interval for flushing replies at shutdown.
const DRAIN_STEP: Duration = Duration::from_millis(2);

/// Process state shared by all event loops.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) clock: Clock,
    pub(crate) listening: Listening,
    /// The sockets of `primary-port` that wait for their clients to close.
    pub(crate) lingering: Lingering,
    /// The append-only file.
    pub(crate) aof: Aof,
    /// The file with this node's ID in its synchronous group.
    pub(crate) identity: IdentityFile,
    /// The switch of synchronous replication.
    pub(crate) group: GroupSwitch,
    /// The process' score for the kernel's out-of-memory killer.
    pub(crate) oom_score: OomScore,
    /// One inbox per event loop.
    pub(crate) inboxes: Vec<LoopInbox>,
    /// Decides which loops are active.
    pub(crate) balancer: Mutex<Balancer>,
    /// Bytes that each loop's clients hold; each is written by its loop only.
    pub(crate) client_memory: Vec<AtomicI64>,
    /// Path of the Unix socket, reported as the address of its clients.
    pub(crate) unix_path: String,
    /// The thread pool of the event loops.
    pub(crate) pool: ThreadPool,
    /// The defragmentation task. The thread that holds this lock never waits for a shard.
    pub(crate) defrag: Mutex<defrag::Defragmenter>,
}

impl Shared {
    pub(crate) fn link_services(&'static self) -> Services {
        let Self { clock, listening, aof, identity, group, .. } = self;
        Services { clock, listening, aof, identity, group }
    }
}

/// Interrupts an event loop's poll. Does nothing after the loop has ended.
#[derive(Debug, Clone)]
pub(crate) struct LoopWaker(Weak<Waker>);

impl Wake for LoopWaker {
    fn wake(&self) {
        if let Some(waker) = self.0.upgrade() {
            // A failed write means that the eventfd is full, so the event loop wakes anyway.
            drop(waker.wake());
        }
    }
}

/// The poller of an event loop.
#[derive(Debug)]
pub(crate) struct LoopPoll {
    poll: Poll,
    waker: Arc<Waker>,
}

impl LoopPoll {
    pub(crate) fn new() -> io::Result<Self> {
        let poll = Poll::new()?;
        let waker = Arc::new(Waker::new(poll.registry(), WAKER)?);
        Ok(Self { poll, waker })
    }

    pub(crate) fn registry(&self) -> &Registry {
        self.poll.registry()
    }

    /// Returns a waker that interrupts the poll from any thread.
    pub(crate) fn waker(&self) -> LoopWaker {
        LoopWaker(Arc::downgrade(&self.waker))
    }
}

/// Formats a client for log messages.
pub(crate) fn shown(info: &ClientInfo) -> String {
    let names = info.names();
    format!(
        "id={} addr={} laddr={} name={} qbuf={} omem={} tot-mem={}",
        info.id,
        info.addr,
        info.laddr,
        names.name,
        info.query_bytes.load(Ordering::Relaxed),
        info.output_bytes.load(Ordering::Relaxed),
        limits::memory_of(info),
    )
}

/// A worker thread's state. The thread either owns an event loop or is a spare.
pub(crate) struct EventLoop {
    engine: &'static Engine,
    shared: &'static Shared,
    worker: Box<Worker>,
    /// The event loop's state. Empty while another thread has the loop.
    io: Box<Io>,
    /// Buffer swapped with the event loop's hand-off slot.
    parked: Box<Io>,
    /// This thread's owner ID for the hand-off slot.
    owner: Owner,
    /// This thread's CPU time at its last report to the balancer, in nanoseconds.
    cpu_ns: u64,
    scratch: Scratch,
    /// Reusable buffer for the arguments of a read-ahead command.
    args: Vec<ArgRange>,
    /// Reusable buffers for the mailbox's content.
    mail: (Vec<Message>, Pushes),
    traffic: Traffic,
}

/// An event loop's connections and their bookkeeping.
#[derive(Default)]
struct Io {
    /// The poller; `None` while another thread owns the event loop.
    poll: Option<LoopPoll>,
    connections: Connections,
    /// Connections with output to write.
    dirty: Vec<usize>,
    /// Connections whose output waits for the disk, or for a majority of the group.
    held: Vec<usize>,
    /// Connections whose sockets were not drained.
    unread: Vec<usize>,
    /// Readiness events not yet handled. The poller will not repeat them.
    ready: VecDeque<Ready>,
    /// Messages not yet handled.
    messages: VecDeque<Message>,
    /// Clients whose blocking commands and subscriptions must be rechecked after a change of the
    /// role or the slot map.
    outdated: Vec<u64>,
    schedule: Schedule,
    /// Listeners that may have more connections, and when to retry.
    unaccepted: Vec<(usize, SteadyTime)>,
    /// Timeouts of blocked clients and of handshakes, and retries of starved connections: the time,
    /// and the client's ID.
    timers: BTreeSet<(SteadyTime, u64)>,
    /// Clients whose postponed commands this loop retries, in the order of their arrival.
    paused: VecDeque<u64>,
    /// The earliest deadline among `paused`.
    retry_paused_at: Option<SteadyTime>,
    memory: limits::MemoryWatch,
    meter: load::Meter,
    /// Clients that are replicas.
    replicas: Vec<u64>,
    /// More data is ready to send to replicas.
    feeding: bool,
    /// New replication data is being batched before it is sent.
    gathering: bool,
    /// Log end offset and time in ticks when replicas, of this and other loops, were last fed.
    fed: (u64, Ticks),
    /// Time of the last PING to replicas.
    pinged_ms: SteadyTime,
    /// The role version last applied to blocked clients.
    role_version: u64,
}

/// A socket's readiness event.
#[derive(Debug, Clone, Copy)]
struct Ready {
    token: usize,
    read: bool,
    closed: bool,
    write: bool,
}

impl Io {
    fn registry(&self) -> io::Result<&Registry> {
        let not_owner = || io::Error::other("this thread no longer owns the event loop");
        self.poll.as_ref().map(LoopPoll::registry).ok_or_else(not_owner)
    }

    /// Waits for events.
    fn poll(&mut self, events: &mut Events, timeout: Duration) -> io::Result<()> {
        match &mut self.poll {
            Some(wait) => wait.poll.poll(events, Some(timeout)),
            None => Ok(()),
        }
    }
}

impl EventLoop {
    pub(crate) fn new(
        engine: &'static Engine,
        shared: &'static Shared,
        poll: LoopPoll,
        worker: Box<Worker>,
    ) -> Self {
        let mut event_loop = Self::spare(engine, shared, worker);
        event_loop.io.schedule.parked = Some(ParkedTasks::new());
        event_loop.io.poll = Some(poll);
        event_loop.follow_policy();
        // An inactive loop becomes dormant in its first iteration.
        engine.wake(event_loop.worker.index);
        event_loop
    }

    /// Creates the state of a spare thread, which owns no event loop.
    pub(crate) fn spare(
        engine: &'static Engine,
        shared: &'static Shared,
        mut worker: Box<Worker>,
    ) -> Self {
        worker.has_event_loop = true;
        Self {
            engine,
            shared,
            worker,
            io: Box::default(),
            parked: Box::default(),
            owner: 0,
            cpu_ns: 0,
            scratch: Scratch::default(),
            args: Vec::new(),
            mail: Default::default(),
            traffic: Traffic::default(),
        }
    }

    /// Runs until shutdown, or until another thread takes over the event loop.
    fn run(&mut self) -> io::Result<()> {
        let mut events = Events::with_capacity(EVENTS);
        while !self.engine.is_stopping() {
            let timeout = self.prepare_to_sleep();
            match self.io.poll(&mut events, timeout) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                other => other?,
            }
            if self.engine.primary_link.is_halted() {
                self.stand_still();
            }
            self.iterate(&events);
            if !self.has_loop() {
                return Ok(());
            }
        }
        self.drain_replies();
        if !instance::owns_process() {
            // Otherwise the clients would stay registered in shared state.
            for index in self.io.connections.indices() {
                self.close(index);
            }
        }
        Ok(())
    }

    /// Asks other threads to wake the poll for new messages. Returns the poll's timeout.
    fn prepare_to_sleep(&self) -> Duration {
        if self.mailbox().may_sleep() { self.timeout() } else { Duration::ZERO }
    }

    /// Makes one iteration after the poll. Ends early if another thread takes over.
    fn iterate(&mut self, events: &Events) {
        /// The phases of an iteration. Another thread may take over during any of them and resumes
        /// from the state in `io`.
        const PHASES: [fn(&mut EventLoop); 7] = [
            // Messages sent before a client's next command must arrive before that command's reply.
            EventLoop::take_messages,
            EventLoop::handle,
            EventLoop::accept_rest,
            EventLoop::drain_inbox,
            EventLoop::take_messages,
            EventLoop::update_waiting,
            EventLoop::run_timers,
        ];

        let began = self.shared.clock.ticks_ns();
        self.io.meter.lap_ns = began;
        self.begin_iteration();
        self.note(events);

        for phase in PHASES {
            phase(self);
            if !self.has_loop() {
                return;
            }
        }

        self.propagate(events.is_empty(), began);
        self.worker.flush_counts(self.engine);
        let primary_link = &self.engine.primary_link;
        self.shared.oom_score.follow_role(primary_link.version(), || primary_link.is_on());

        self.flush_all();
        let ended = self.shared.clock.ticks_ns();
        self.end_iteration(began, ended);
        self.run_tasks(began, ended);
    }

    /// Queues undrained connections and new readiness events.
    fn note(&mut self, events: &Events) {
        let Io { ready, unread, .. } = &mut *self.io;
        for &token in &*unread {
            ready.push_back(Ready { token, read: true, closed: false, write: false });
        }
        unread.clear();

        for event in events.iter().filter(|event| event.token != WAKER) {
            ready.push_back(Ready {
                token: event.token.0,
                read: event.is_readable,
                closed: event.is_read_closed,
                write: event.is_writable,
            });
        }
    }

    /// Serves the connections that are ready.
    fn handle(&mut self) {
        let mut examined = 0;
        let mut read_at_feed = self.traffic.net_in;
        // After a takeover this thread has an empty `Io`, which ends the loop.
        while !self.io.ready.is_empty() {
            if examined == 0 {
                examined = self.read_ahead();
            }
            examined -= 1;

            let Some(ready) = self.io.ready.pop_front() else { break };
            let index = ready.token;
            if index >= PRIMARY_SIDE {
                if index >= FIRST_TOKEN {
                    self.accept(index);
                } else {
                    self.primary_ready(ready);
                }
                continue;
            }

            match self.io.connections.presence(index) {
                // No further event follows a hang-up, so the socket is read to its end.
                Presence::Here(connection) => connection.hung_up |= ready.closed,
                Presence::Away(away) => {
                    away.read |= ready.read;
                    away.write |= ready.write;
                    away.closed |= ready.closed;
                    continue;
                }
                Presence::Gone => continue,
            }

            if ready.write {
                self.writable(index);
            }
            if ready.read || ready.closed {
                self.readable(index);
                self.feed_between_turns(&mut read_at_feed);
            }
        }
    }

    /// Empties the mailbox: adopts connections, writes pushes, and queues messages.
    fn take_mail(&mut self) {
        let (mut messages, mut pushes) = std::mem::take(&mut self.mail);
        for migrant in self.mailbox().take(&mut messages, &mut pushes, self.io.connections.away()) {
            self.adopt(migrant);
        }

        // No command runs before all pushes are written.
        for (clients, push) in pushes.drain(..) {
            for client in clients {
                let Some(index) = self.io.connections.index_of(client) else { continue };
                let Some(connection) = self.io.connections.here(index) else { continue };
                // Another loop may have evicted the client. Its `Kill` is handled after the pushes.
                if connection.session.info.is_killed.load(Ordering::Relaxed) {
                    continue;
                }

                let working = Working::begin();
                let output = connection.output.buffer();
                inbox::write(self.engine, &mut connection.session, &push, output);
                connection.memory();
                drop(working);
                self.note_output(index);
                self.bound_buffers(index);
            }
        }

        self.io.messages.extend(messages.drain(..));
        self.mail = (messages, pushes);
    }

    fn take_messages(&mut self) {
        if self.mailbox().has_mail() {
            self.take_mail();
        }

        while let Some(message) = self.io.messages.pop_front() {
            if self.gives_turn(&message) {
                self.worker.keep_turn();
            } else {
                self.worker.end_turn();
            }
            self.receive(message);
        }
        self.worker.end_turn();
    }

    fn mailbox(&self) -> &'static Mailbox {
        &self.engine.mailboxes()[usize::from(self.worker.index)]
    }

    fn flush_aof(&self) -> FlushAttempted {
        self.shared.aof.flush(self.engine, &self.worker.runtime.settings)
    }

    fn begin_iteration(&mut self) {
        self.worker.begin_iteration(self.engine, self.shared.clock.now());
    }

    /// Flushes pending replies at shutdown, waiting briefly for slow clients.
    fn drain_replies(&mut self) {
        if self.worker.index == 0 {
            self.shared.listening.close();
        }
        let began = self.shared.clock.ticks_ns();
        // A connection on its way here may have output too.
        self.take_mail();
        // Best effort: send replicas as much of the log as their sockets accept. The rest is lost.
        self.feed_replicas();
        loop {
            let is_closing = self.close_primary_port();
            self.release_output(&self.flush_aof());
            let mut pending = false;
            for index in self.io.connections.indices() {
                self.flush(index);
                pending |= self.io.connections.here(index).is_some_and(|left| left.has_output());
            }
            let waited = Duration::from_nanos(self.shared.clock.ticks_ns() - began);
            if (!pending || waited > DRAIN_TIMEOUT) && (!is_closing || waited > RELAY_DRAIN_TIMEOUT)
            {
                return;
            }
            thread::sleep(DRAIN_STEP);
        }
    }

    fn timeout(&self) -> Duration {
        let Io { unread, ready, messages, dirty, outdated, .. } = &*self.io;
        // Work may remain if the event loop changed threads mid-iteration.
        let is_left = !(ready.is_empty() && messages.is_empty() && dirty.is_empty());
        let has_more = is_left || !unread.is_empty() || !outdated.is_empty();
        if has_more || self.io.feeding || self.io.gathering || self.io.meter.is_evacuating {
            return Duration::ZERO;
        }
        if self.io.meter.is_dormant {
            return DORMANT_TIMEOUT;
        }

        let task_ns = self.io.schedule.wake_ns() - self.shared.clock.ticks_ns();
        let mut ms = task_ns.div_ceil(1_000_000);
        let now = self.worker.now.steady_ms;
        if let Some((at, _)) = self.io.timers.first() {
            ms = ms.min((*at - now).max(0) as u64);
        }
        if let Some(at) = self.io.unaccepted.iter().map(|(_, at)| *at).min() {
            ms = ms.min((at - now).max(0) as u64);
        }
        if let Some(at) = self.io.retry_paused_at {
            ms = ms.min((at - now).max(0) as u64);
        }
        Duration::from_millis(ms)
    }

    fn readable(&mut self, index: usize) {
        let Some(connection) = self.io.connections.here(index) else { return };
        let runs_commands = match &mut connection.phase {
            Phase::Commands => true,
            Phase::Handshake { .. } => self.drive_handshake(index),
            Phase::Waiting { .. } if connection.hung_up => return self.close(index),
            Phase::Waiting { .. } => false,
            Phase::Relayed(relay) => {
                relay.requests.note_readable(connection.hung_up);
                connection.reading = Reading::Drained;
                self.turn_relay(index);
                false
            }
        };

        if runs_commands {
            self.with_connection(index, Connection::on_readable);
        } else {
            self.count_request(index);
        }
    }

    /// Brings the loop's lists up to date with a connection whose commands have run.
    fn review(&mut self, index: usize, mut close: bool) {
        let Some(connection) = self.io.connections.here(index) else { return };
        let client = connection.session.id();

        match &connection.session.wait {
            None if connection.needs_turn() && !connection.session.close_after_reply => {
                self.io.unread.push(index);
            }
            Some(Wait::Blocked(it)) if connection.hung_up && !it.is_running => close = true,
            Some(Wait::Blocked(blocked)) => {
                if let Some(deadline) = blocked.deadline {
                    self.io.timers.insert((deadline, client));
                }
            }
            Some(Wait::Postponed(_) | Wait::Barrier(_)) if connection.hung_up => {
                self.engine.clients.note_departure(client);
            }
            None | Some(Wait::Postponed(_) | Wait::Barrier(_)) => {}
        }
        if connection.session.replica.is_some() && !self.io.replicas.contains(&client) {
            self.io.replicas.push(client);
        }
        if connection.wait_reason().is_some() || connection.delayed_since_ms.is_some() {
            self.note_wait(index);
        }

        self.note_output(index);
        if close {
            // A client that has closed only its sending side still reads its replies.
            self.flush(index);
            self.close_after_release(index);
        } else {
            self.bound_buffers(index);
        }
    }

    /// Records that a connection may have output, and checks its limits.
    fn note_output(&mut self, index: usize) {
        let Some(connection) = self.io.connections.here(index) else { return };
        if connection.session.held.is_active() && !connection.is_listed_as_held {
            connection.is_listed_as_held = true;
            self.io.held.push(index);
        }
        if !connection.output.is_empty() && connection.list_output() {
            self.io.dirty.push(index);
            return;
        }
        if connection.session.close_after_reply && !connection.has_output() {
            self.close(index);
            return;
        }
        if connection.is_stuck() && self.is_over_output_limit(index) {
            self.close(index);
            return;
        }
        self.count_memory(index);
    }

    fn writable(&mut self, index: usize) {
        let Some(connection) = self.io.connections.here(index) else { return };
        match &connection.phase {
            Phase::Handshake { .. } => self.readable(index),
            Phase::Relayed(relay) if relay.replies.is_stuck => self.turn_relay(index),
            _ if connection.writing == Writing::Broken => {}
            _ if connection.is_stuck() || connection.socket.has_unsent() => {
                connection.writing = Writing::Idle;
                let now = self.worker.now.steady_ms.second();
                connection.session.info.last_seen.store(now, Ordering::Relaxed);
                self.flush(index);
            }
            _ => {}
        }
    }

    /// Flushes a connection mid-iteration.
    fn flush(&mut self, index: usize) {
        self.flush_output(index, &self.flush_aof());
    }

    fn flush_output(&mut self, index: usize, flushed: &FlushAttempted) {
        let Some(connection) = self.io.connections.here(index) else { return };
        let next = connection.flush(flushed, &mut self.traffic);
        if connection.reading == Reading::HeldBack
            && connection.output.is_empty()
            && !mailbox::is_backed_up()
        {
            connection.reading = Reading::Backlog;
            self.io.unread.push(index);
        } else if connection.writing == Writing::Broken && !connection.session.is_waiting() {
            self.io.unread.push(index);
        }
        let stuck = connection.is_stuck() || connection.is_listed_as_held;
        if next == Next::Close || (stuck && self.is_over_output_limit(index)) {
            self.close(index);
            return;
        }
        self.count_memory(index);
    }

    fn flush_all(&mut self) {
        // One write of the AOF covers the replies of all connections.
        let flushed = self.commit_output();

        let mut dirty = std::mem::take(&mut self.io.dirty);
        for index in dirty.drain(..) {
            self.flush_output(index, &flushed);
        }
        self.io.dirty = dirty;
    }

    fn close(&mut self, index: usize) {
        let Some(mut connection) = self.remove(index) else { return };

        let session = &mut connection.session;
        if session.info.has_flag(FLAG_UNPROVEN) {
            self.engine.stats(self.worker.index).rejected_connections += 1;
        }
        delivery::disconnect(self.engine, session, self.worker.now.steady_ms.second());

        if session.is_closed_gently() || session.introduction.is_some() {
            self.release_socket(connection);
        } else {
            connection.socket.close_notify();
        }
    }

    fn receive(&mut self, message: Message) {
        let index = message.client().and_then(|client| self.io.connections.index_of(client));
        if let Some(index) = index
            && let Presence::Away(away) = self.io.connections.presence(index)
        {
            return away.messages.push_back(message);
        }

        match (message, index) {
            (Message::Served { reply, time_ns, written_to, .. }, Some(index)) => {
                self.end_block(index, Unblocked::Served { reply, time_ns, written_to });
            }
            (Message::Unblock { error, .. }, Some(index)) => {
                self.end_block(index, Unblocked::by_command(error));
            }
            (Message::Hold { leader_term, .. }, Some(index)) => {
                if let Some(connection) = self.io.connections.here(index) {
                    connection.session.held.mark(&leader_term);
                }
            }
            (Message::Resume { .. }, Some(index)) => self.resume(index),
            (Message::Kill { .. }, Some(index)) => self.close(index),
            (Message::Snapshot { client, snapshot }, _) => self.start_stream(client, snapshot),
            (Message::ClusterChanged, _) => self.follow_change(),
            (Message::DateChanged(_told), _) => self.worker.read_clock(self.engine),
            (Message::Replicated, _) => self.resume_paused_for(Wakeup::Replication),
            (Message::Wake, _) => {
                self.io.schedule.run_soon(schedule::AT_WAKE);
                self.resume_paused();
            }
            // The client has gone.
            (_, None) => {}
        }
    }
}
