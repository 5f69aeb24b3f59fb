//! An event loop: owns connections, reads, runs commands, writes. Loop 0 also accepts.
//!
//! One iteration: accept; poll; drain the mailbox; read each ready connection once and run its
//! commands; drain the mailbox again; handle clients whose state changed; write each connection's
//! output once; do a slice of maintenance. Only the poll blocks, until an event, a message or the
//! next timer. During potentially slow work, another thread can take over the event loop
//! ([`hand_off`]).
//!
//! - [`accept`]: new connections, from the listening sockets to the loop that owns them;
//! - [`replicas`]: the stream to replicas;
//! - [`read_ahead`]: batched key prefetch across ready clients;
//! - [`waiting`]: blocked and paused clients;
//! - [`hand_off`]: takeover by another thread during a slow command;
//! - [`periodic`]: statistics, maintenance and saves;
//! - [`push`]: push messages;
//! - [`limits`]: client memory limits and timeouts.

mod accept;
mod hand_off;
mod limits;
mod periodic;
mod push;
mod read_ahead;
mod replicas;
mod waiting;

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::io;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use mio::{Events, Poll, Registry, Token, Waker};
use ochre_base::desk::Owner;
use ochre_engine::engine::Engine;
use ochre_engine::request::delivery::{self, Unblocked};
use ochre_engine::state::clients::ClientInfo;
use ochre_engine::state::mailbox::{Mailbox, Message, Wake};
use ochre_engine::worker::Worker;
use ochre_net::input::SCRATCH;
use ochre_resp::request::ArgRange;

use self::hand_off::{Away, Laid};
use crate::clock::Clock;
use crate::connection::{Connection, Next, Traffic};
use crate::instance;
use crate::listening::{FIRST_TOKEN, Listening};
use crate::maintenance::Maintenance;
use crate::oom_score::OomScore;
use crate::persist::aof::Aof;

pub(crate) use self::accept::Intake;
pub(crate) use self::hand_off::Crew;
pub(crate) use self::hand_off::Hands;

const WAKER: Token = Token(usize::MAX);
/// Maximum events per iteration. Bounds how long the first client waits for the last.
const EVENTS: usize = 256;
/// Time allowed at shutdown for clients to read their pending replies.
const FAREWELL: Duration = Duration::from_millis(500);
/// Time between two inspections of all clients, in milliseconds.
const INSPECTION_MS: i64 = 1000;
/// Poll timeout in milliseconds while another thread runs this loop's keyspace maintenance.
const AWAY_MS: u64 = 100;
/// Retry interval for flushing replies at shutdown.
const FAREWELL_STEP: Duration = Duration::from_millis(2);

/// Process state shared by all event loops.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) clock: Clock,
    pub(crate) listening: Listening,
    /// The append-only file.
    pub(crate) aof: Aof,
    /// The process' score for the kernel's out-of-memory killer.
    pub(crate) oom_score: OomScore,
    /// One intake queue per event loop.
    pub(crate) intakes: Vec<Intake>,
    /// Bytes that each loop's clients hold; each is written by its loop only.
    pub(crate) client_memory: Vec<AtomicI64>,
    /// Path of the Unix socket, reported as the address of its clients.
    pub(crate) unix_path: String,
    /// The thread pool of the event loops.
    pub(crate) crew: Crew,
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
    laid: Laid,
    /// This thread's owner ID for the hand-off slot.
    owner: Owner,
    scratch: Box<[u8]>,
    /// Reusable buffer for the arguments of a read-ahead command.
    args: Vec<ArgRange>,
    /// Reusable buffer for mailbox messages.
    mail: Vec<Message>,
    traffic: Traffic,
}

/// An event loop's connections and their bookkeeping.
#[derive(Default)]
struct Io {
    /// The poller; `None` while another thread owns the event loop.
    poll: Option<LoopPoll>,
    connections: Vec<Option<Box<Connection>>>,
    free: Vec<usize>,
    by_id: HashMap<u64, usize>,
    /// Connections with output to write.
    dirty: Vec<usize>,
    /// Connections whose sockets were not drained.
    unread: Vec<usize>,
    /// Readiness events not yet handled. The poller will not repeat them.
    ready: VecDeque<Ready>,
    /// Messages not yet handled.
    messages: VecDeque<Message>,
    /// Messages deferred to the next iteration.
    put_off: Vec<Message>,
    /// Closing connections that must first unregister their watched or awaited keys from the
    /// shards.
    unclosed: Vec<usize>,
    /// Connections currently held by other threads.
    away: HashMap<usize, Away>,
    /// Clients that commands have blocked, unblocked or paused.
    attention: Vec<u64>,
    /// Clients that may need unblocking because the server became a replica.
    demoted: Vec<u64>,
    /// Keyspace maintenance state; `None` while another thread holds it.
    maintenance: Option<Box<Maintenance>>,
    /// Time of the last client inspection, in Unix milliseconds.
    inspected_ms: i64,
    /// Listeners that may have more connections, and when to retry, in Unix milliseconds.
    unaccepted: Vec<(usize, i64)>,
    /// Timeouts of blocked clients: deadline in Unix milliseconds and client ID.
    timers: BTreeSet<(i64, u64)>,
    /// Clients held back by a pause.
    paused: VecDeque<u64>,
    /// Clients whose next command waits for a busy lock or key, in arrival order.
    held_up: VecDeque<u64>,
    memory: limits::MemoryWatch,
    /// Clients that are replicas.
    replicas: Vec<u64>,
    /// More data is ready to send to replicas.
    feeding: bool,
    /// New replication data is being batched before it is sent.
    gathering: bool,
    /// Log end offset and time in ticks when replicas, of this and other loops, were last fed.
    fed: (u64, u64),
    /// Time of the last PING to replicas, in Unix milliseconds.
    pinged_ms: i64,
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
        let hollow = || io::Error::other("another thread has the loop");
        self.poll.as_ref().map(LoopPoll::registry).ok_or_else(hollow)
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
        let maintenance = Maintenance::new(usize::from(worker.index), shared.intakes.len());
        let mut event_loop = Self::spare(engine, shared, worker);
        event_loop.io.maintenance = Some(Box::new(maintenance));
        event_loop.io.poll = Some(poll);
        event_loop
    }

    /// Creates the state of a spare thread, which owns no event loop.
    pub(crate) fn spare(
        engine: &'static Engine,
        shared: &'static Shared,
        mut worker: Box<Worker>,
    ) -> Self {
        worker.defers_counts = true;
        worker.backs_off = true;
        Self {
            engine,
            shared,
            worker,
            io: Box::default(),
            laid: Laid::default(),
            owner: 0,
            scratch: vec![0; SCRATCH].into_boxed_slice(),
            args: Vec::new(),
            mail: Vec::new(),
            traffic: Traffic::default(),
        }
    }

    /// Runs until shutdown, or until another thread takes over the event loop.
    fn run(&mut self) -> io::Result<()> {
        /// The phases of an iteration. Another thread may take over during any of them and resumes
        /// from the state in `io`.
        const PHASES: [fn(&mut EventLoop); 9] = [
            EventLoop::catch_up,
            EventLoop::resume_held_up,
            // Messages sent before a client's next command must arrive before that command's reply.
            EventLoop::take_messages,
            EventLoop::handle,
            EventLoop::accept_rest,
            EventLoop::take_intake,
            EventLoop::take_messages,
            EventLoop::look_after,
            EventLoop::run_timers,
        ];
        let mut events = Events::with_capacity(EVENTS);
        while !self.engine.stopping.load(Ordering::Relaxed) {
            if self.engine.primary_link.is_halted() {
                self.stand_still();
            }
            let awake = !self.mailbox().may_sleep();
            let timeout = if awake { Duration::ZERO } else { self.timeout() };
            match self.io.poll(&mut events, timeout) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                other => other?,
            }
            let began = self.shared.clock.ticks_ns();
            self.begin_iteration();
            self.note(&events);
            for phase in PHASES {
                phase(self);
                if !self.has_loop() {
                    return Ok(());
                }
            }
            self.write_log();
            self.pass_on(events.is_empty(), began);
            self.worker.flush_counts(self.engine);
            let primary_link = &self.engine.primary_link;
            self.shared.oom_score.follow_role(primary_link.version(), || primary_link.is_on());
            self.flush_all();
            self.end_iteration(began);
            self.work_on_data();
            if !self.has_loop() {
                return Ok(());
            }
        }
        self.drain_replies();
        if !instance::owns_process() {
            // Otherwise the clients would stay registered in shared state.
            for index in 0..self.io.connections.len() {
                self.close(index);
            }
        }
        Ok(())
    }

    /// Queues undrained connections and new readiness events.
    fn note(&mut self, events: &Events) {
        let Io { ready, unread, .. } = &mut *self.io;
        let unread = unread.drain(..);
        ready.extend(unread.map(|token| Ready { token, read: true, closed: false, write: false }));
        let events = events.iter().filter(|event| event.token() != WAKER);
        ready.extend(events.map(|event| Ready {
            token: event.token().0,
            read: event.is_readable() || event.is_error(),
            closed: event.is_read_closed(),
            write: event.is_writable(),
        }));
    }

    /// Serves the connections that are ready.
    fn handle(&mut self) {
        let mut looked_at = 0;
        while !self.io.ready.is_empty() {
            if looked_at == 0 {
                looked_at = self.read_ahead();
            }
            looked_at -= 1;
            let Some(ready) = self.io.ready.pop_front() else { break };
            let index = ready.token;
            if index >= FIRST_TOKEN {
                self.accept(index);
                continue;
            }
            if !self.io.away.is_empty() && self.note_away(ready) {
                continue;
            }
            if ready.closed {
                self.hung_up(index);
            }
            if ready.write {
                self.writable(index);
            }
            if ready.read || ready.closed {
                self.readable(index);
            }
        }
    }

    fn take_messages(&mut self) {
        let mut mail = std::mem::take(&mut self.mail);
        self.mailbox().take(&mut mail);
        self.io.messages.extend(mail.drain(..));
        self.mail = mail;
        while let Some(message) = self.io.messages.pop_front() {
            self.receive(message);
        }
    }

    fn mailbox(&self) -> &'static Mailbox {
        &self.engine.mailboxes[usize::from(self.worker.index)]
    }

    /// Writes this iteration's changes to the AOF, before replies are sent.
    fn write_log(&self) {
        self.shared.aof.end_iteration(self.engine, &self.worker.runtime.settings);
    }

    fn begin_iteration(&mut self) {
        self.worker.begin_iteration(self.engine, self.shared.clock.now());
        if self.io.away.values().all(|away| away.role_version == self.worker.role_version) {
            self.worker.confirm_role(self.engine);
        }
    }

    /// Flushes pending replies at shutdown, waiting briefly for slow clients.
    fn drain_replies(&mut self) {
        if self.worker.index == 0 {
            self.shared.listening.close();
        }
        let began = self.shared.clock.ticks_ns();
        // Best effort: send replicas as much of the log as their sockets accept. The rest is lost.
        self.feed_replicas();
        loop {
            for index in 0..self.io.connections.len() {
                self.flush(index);
            }
            let pending = self.io.connections.iter().flatten().any(|c| c.has_output());
            let waited = Duration::from_nanos(self.shared.clock.ticks_ns() - began);
            if !pending || waited > FAREWELL {
                return;
            }
            std::thread::sleep(FAREWELL_STEP);
        }
    }

    fn timeout(&self) -> Duration {
        let Io { unread, ready, messages, dirty, unclosed, .. } = &*self.io;
        // Work may remain if the event loop changed threads mid-iteration.
        let is_left = !(ready.is_empty() && messages.is_empty() && dirty.is_empty());
        let has_more = is_left || !unread.is_empty() || !unclosed.is_empty();
        if has_more || self.io.feeding || self.io.gathering {
            return Duration::ZERO;
        }
        let maintenance = self.io.maintenance.as_ref();
        let mut ms =
            maintenance.map_or(AWAY_MS, |work| work.wait_ms(&self.worker, &self.shared.clock));
        if !self.io.held_up.is_empty() {
            ms = ms.min(1);
        }
        let now = self.worker.now.unix_ms;
        if let Some((at, _)) = self.io.timers.first() {
            ms = ms.min((at - now).max(0) as u64);
        }
        if let Some(at) = self.io.unaccepted.iter().map(|(_, at)| *at).min() {
            ms = ms.min((at - now).max(0) as u64);
        }
        if !self.io.paused.is_empty() {
            ms = ms.min(self.engine.pause_look_ms(now));
        }
        Duration::from_millis(ms)
    }

    fn readable(&mut self, index: usize) {
        let connection = self.io.connections.get(index).and_then(Option::as_deref);
        if connection.is_none_or(|connection| connection.is_leaving) || !self.shake_hands(index) {
            return;
        }
        if let Some(result) = self.with_connection(index, Connection::on_readable) {
            self.after_run(index, !matches!(result, Ok(Next::Stay)));
        }
    }

    /// Post-processes a connection after its commands ran.
    fn after_run(&mut self, index: usize, close: bool) {
        let Some(Some(connection)) = self.io.connections.get(index) else { return };
        if connection.unread && !connection.session.is_waiting() {
            self.io.unread.push(index);
        }
        self.after_commands(index);
        if close {
            // A client that has closed only its sending side still reads its replies.
            self.flush(index);
            self.close(index);
        }
    }

    /// Handles a hang-up. No further event will arrive, so the socket is read to EOF. A waiting
    /// client is closed immediately instead.
    fn hung_up(&mut self, index: usize) {
        let Some(Some(connection)) = self.io.connections.get_mut(index) else { return };
        connection.hung_up = true;
        if connection.session.is_waiting() {
            self.close(index);
        }
    }

    /// Records that a connection may have output, and checks its limits.
    fn after_commands(&mut self, index: usize) {
        let Some(Some(connection)) = self.io.connections.get_mut(index) else { return };
        if !connection.dirty && !connection.output.is_empty() && !connection.stuck {
            connection.dirty = true;
            self.io.dirty.push(index);
            return;
        }
        if connection.session.close_after_reply && !connection.has_output() {
            self.close(index);
            return;
        }
        if connection.stuck && self.is_over_output_limit(index) {
            self.close(index);
            return;
        }
        self.count_memory(index);
    }

    fn writable(&mut self, index: usize) {
        let Some(Some(connection)) = self.io.connections.get_mut(index) else { return };
        if connection.handshake_until.is_some() {
            self.readable(index);
        } else if connection.stuck || connection.socket.has_unsent() {
            connection.stuck = false;
            let now = self.worker.now.unix_ms / 1000;
            connection.session.info.last_seen.store(now, Ordering::Relaxed);
            self.flush(index);
        }
    }

    /// Flushes a connection mid-iteration, after writing its changes to the AOF.
    fn flush(&mut self, index: usize) {
        self.write_log();
        self.flush_written(index);
    }

    fn flush_written(&mut self, index: usize) {
        let Some(Some(connection)) = self.io.connections.get_mut(index) else { return };
        connection.dirty = false;
        let result = connection.flush(&mut self.traffic);
        let stuck = connection.stuck;
        if !matches!(result, Ok(Next::Stay)) || (stuck && self.is_over_output_limit(index)) {
            self.close(index);
            return;
        }
        self.count_memory(index);
    }

    fn flush_all(&mut self) {
        let mut dirty = std::mem::take(&mut self.io.dirty);
        for index in dirty.drain(..) {
            self.flush_written(index);
        }
        self.io.dirty = dirty;
    }

    fn close(&mut self, index: usize) {
        if self.doom_away(index) {
            return;
        }
        let Some(slot) = self.io.connections.get_mut(index) else { return };
        let Some(connection) = slot else { return };
        if connection.session.blocked.is_some() || !connection.session.watches.is_empty() {
            if !std::mem::replace(&mut connection.is_leaving, true) {
                self.io.unclosed.push(index);
            }
            return;
        }
        let Some(mut connection) = slot.take() else { return };
        connection.socket.close_notify();
        self.io.free.push(index);
        self.io.memory.forget(connection.counted);
        if let Some(at) = connection.handshake_until {
            self.io.timers.remove(&(at, connection.session.id()));
        }
        let session = &mut connection.session;
        delivery::disconnect(self.engine, session, self.worker.now.unix_ms / 1000);
        self.io.by_id.remove(&session.id());
        self.own_intake().left();
    }

    fn receive(&mut self, message: Message) {
        let kept = match self.io.away.is_empty() {
            true => Some(message),
            false => self.keep_for_away(message),
        };
        let Some(message) = kept else { return };
        match message {
            Message::Served { client, reply, time_ns } => {
                self.finish_wait(client, Unblocked::Served { reply: &reply, time_ns });
            }
            Message::Unblock { client, error } => {
                self.finish_wait(client, Unblocked::by_command(error));
            }
            Message::Kill { client } => {
                if let Some(&index) = self.io.by_id.get(&client) {
                    self.close(index);
                }
            }
            Message::Push { clients, bytes } => self.deliver(&clients, &bytes),
            Message::Invalidate { clients, names, cause } => {
                self.invalidate(&clients, &names, cause);
            }
            Message::Snapshot { client, snapshot } => self.start_stream(client, snapshot),
            Message::Migrated(round) => self.migrated(round),
            Message::Monitor(line) => self.show_monitors(&line),
            Message::ClusterChanged => self.follow_cluster(),
            Message::DateChanged(_told) => self.worker.now = self.shared.clock.now(),
            Message::Wake => self.resume_paused(),
        }
    }
}
