//! An event loop: owns connections, reads, runs commands, writes. Loop 0 also accepts.
//!
//! A turn: accept; wait for events; take the mailbox; read each ready connection once and run its commands; take
//! the mailbox again; look after clients whose state changed; write each connection's output once; a slice of maintenance.
//! Nothing here blocks but the wait, and the wait ends with an event, a message, or the next timer. What may take long
//! runs while the loop can go on without this thread ([`hand_off`]).
//!
//! - [`accept`]: new connections, from the listening sockets to the loop that owns them;
//! - [`replicas`]: the stream to replicas;
//! - [`read_ahead`]: keys of clients that are ready together, fetched together;
//! - [`waiting`]: clients that wait in a blocking command or for the end of a pause;
//! - [`hand_off`]: another thread goes on as the loop while a command takes long;
//! - [`push`]: what reaches a client without its asking;
//! - [`limits`]: what a client may take of memory and time.

mod accept;
mod hand_off;
mod limits;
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
use ochre_engine::cluster::moves;
use ochre_engine::engine::Engine;
use ochre_engine::mailbox::{Mailbox, Message, Wake};
use ochre_engine::session::{ClientInfo, FLAG_CLOSING};
use ochre_engine::turn::LoopState;
use ochre_engine::{pubsub, tracking};
use ochre_net::input::SCRATCH;
use ochre_resp::request::ArgRange;

pub(crate) use self::accept::Intake;
pub(crate) use self::hand_off::Crew;
pub(crate) use self::hand_off::Hands;
use self::hand_off::{Away, Laid};
use crate::clock::Clock;
use crate::connection::{Connection, Next, Traffic};
use crate::instance;
use crate::listening::{FIRST_TOKEN, Listening};
use crate::maintenance::Maintenance;
use crate::oom_score::OomScore;
use crate::persist::aof::Aof;
use crate::persist::save;

const WAKER: Token = Token(usize::MAX);
/// Events taken in one turn: bounds how long the first ones wait for the last.
const EVENTS: usize = 256;
/// How long the end waits for clients to read what is written already.
const FAREWELL: Duration = Duration::from_millis(500);
/// Keys cached by clients that are forgotten at once, when the tables are full.
const TRACKED_KEYS: usize = 10_000;
/// Time between two inspections of all clients, in milliseconds.
const INSPECTION_MS: i64 = 1000;
/// Longest wait for events while another thread does the loop's work on the data, in milliseconds.
const AWAY_MS: u64 = 100;
/// Time between two looks at the clients that have not read it.
const FAREWELL_STEP: Duration = Duration::from_millis(2);

/// What all loops share of the process.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) clock: Clock,
    pub(crate) listening: Listening,
    /// The append-only file.
    pub(crate) aof: Aof,
    /// The process' score for the kernel's out-of-memory killer.
    pub(crate) oom_score: OomScore,
    /// One for each loop.
    pub(crate) intakes: Vec<Intake>,
    /// Bytes that each loop's clients hold; each is written by its loop only.
    pub(crate) client_memory: Vec<AtomicI64>,
    /// Path of the unix socket, as clients' address.
    pub(crate) unix_path: String,
    /// The loops' threads.
    pub(crate) crew: Crew,
}

/// Wakes a loop out of its wait. The loop owns the waker: when it has ended, there is nothing to wake.
#[derive(Debug, Clone)]
pub(crate) struct LoopWaker(Weak<Waker>);

impl Wake for LoopWaker {
    fn wake(&self) {
        if let Some(waker) = self.0.upgrade() {
            // An eventfd that cannot be written is one that is full: the loop will wake.
            drop(waker.wake());
        }
    }
}

/// Where a loop waits for events.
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

    /// What ends a wait from any thread.
    pub(crate) fn waker(&self) -> LoopWaker {
        LoopWaker(Arc::downgrade(&self.waker))
    }
}

/// A client in a line of the log.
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

/// A thread with its loop, or without one. See the module's head.
pub(crate) struct EventLoop {
    engine: &'static Engine,
    shared: &'static Shared,
    lp: Box<LoopState>,
    /// All that belongs to the loop. Empty while another thread has the loop.
    io: Box<Io>,
    /// What is exchanged with the loop's desk.
    laid: Laid,
    /// This thread's number as the loop's owner.
    owner: Owner,
    scratch: Box<[u8]>,
    /// Room for the arguments of a command that was read ahead.
    args: Vec<ArgRange>,
    /// Room for messages.
    mail: Vec<Message>,
    traffic: Traffic,
}

/// A loop's connections and what it knows of them.
#[derive(Default)]
struct Io {
    /// None when another thread has the loop.
    poll: Option<LoopPoll>,
    connections: Vec<Option<Box<Connection>>>,
    free: Vec<usize>,
    by_id: HashMap<u64, usize>,
    /// Connections with output to write.
    dirty: Vec<usize>,
    /// Connections that were not read empty.
    unread: Vec<usize>,
    /// What is left to do of the sockets that were ready. No edge will tell of it again.
    ready: VecDeque<Ready>,
    /// Messages that are left to be looked at.
    messages: VecDeque<Message>,
    /// Messages for the next turn.
    put_off: Vec<Message>,
    /// Connections to be closed that watch keys or wait for them, which their shards have to forget.
    unclosed: Vec<usize>,
    /// Connections that other threads have.
    away: HashMap<usize, Away>,
    /// Clients that commands have blocked, unblocked or paused.
    attention: Vec<u64>,
    /// Clients that may wait for what a replica does not get from its clients.
    demoted: Vec<u64>,
    /// The loop's work on the data; none while another thread does it.
    maintenance: Option<Box<Maintenance>>,
    /// When clients were last inspected, in Unix milliseconds.
    inspected_ms: i64,
    /// Listeners that may have more connections, and when to look, in Unix milliseconds.
    unaccepted: Vec<(usize, i64)>,
    /// Ends of waits: time in Unix milliseconds, client.
    timers: BTreeSet<(i64, u64)>,
    /// Clients held back by a pause.
    paused: VecDeque<u64>,
    /// Clients whose next command waits for a lock or a key in use, in the order in which they came.
    held_up: VecDeque<u64>,
    memory: limits::MemoryWatch,
    /// Clients that are replicas.
    replicas: Vec<u64>,
    /// The replicas' outputs could be filled further.
    feeding: bool,
    /// The log has got something that replicas are to get soon, with what follows.
    gathering: bool,
    /// The log's end when replicas were last fed, here and by other loops, and when that was in ticks.
    fed: (u64, u64),
    /// When replicas were last sent a PING, in Unix milliseconds.
    pinged_ms: i64,
    /// Version of the server's role that clients who wait were told of.
    role_version: u64,
}

/// What a socket is ready for.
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
        lp: Box<LoopState>,
    ) -> Self {
        let maintenance = Maintenance::new(usize::from(lp.index), shared.intakes.len());
        let mut event_loop = Self::spare(engine, shared, lp);
        event_loop.io.maintenance = Some(Box::new(maintenance));
        event_loop.io.poll = Some(poll);
        event_loop
    }

    /// A thread without a loop.
    pub(crate) fn spare(
        engine: &'static Engine,
        shared: &'static Shared,
        mut lp: Box<LoopState>,
    ) -> Self {
        lp.defers_counts = true;
        lp.backs_off = true;
        Self {
            engine,
            shared,
            lp,
            io: Box::default(),
            laid: Laid::default(),
            owner: 0,
            scratch: vec![0; SCRATCH].into_boxed_slice(),
            args: Vec::new(),
            mail: Vec::new(),
            traffic: Traffic::default(),
        }
    }

    /// Runs until the server is to stop, or until another thread has the loop.
    fn run(&mut self) -> io::Result<()> {
        /// Each of these may end with another thread having the loop, which goes on with what is left in `io`.
        const PHASES: [fn(&mut EventLoop); 9] = [
            EventLoop::catch_up,
            EventLoop::resume_held_up,
            // What others sent before a client's next command reaches it before the command's reply.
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
            if self.engine.following.is_halted() {
                self.stand_still();
            }
            let awake = !self.mailbox().may_sleep();
            let timeout = if awake { Duration::ZERO } else { self.timeout() };
            match self.io.poll(&mut events, timeout) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                other => other?,
            }
            let began = self.shared.clock.ticks_ns();
            self.begin_turn();
            self.note(&events);
            for phase in PHASES {
                phase(self);
                if !self.has_loop() {
                    return Ok(());
                }
            }
            self.write_log();
            self.pass_on(events.is_empty(), began);
            self.lp.flush_counts(self.engine);
            let following = &self.engine.following;
            self.shared.oom_score.follow_role(following.version(), || following.is_on());
            self.flush_all();
            self.end_turn(began);
            self.work_on_data();
            if !self.has_loop() {
                return Ok(());
            }
        }
        self.say_farewell();
        if !instance::owns_process() {
            // What others know of the clients would stay.
            for index in 0..self.io.connections.len() {
                self.close(index);
            }
        }
        Ok(())
    }

    /// Takes note of the connections that were not read empty, and of what became ready.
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
        &self.engine.mailboxes[usize::from(self.lp.index)]
    }

    /// What this turn's commands changed goes to the append-only file before their replies go out.
    fn write_log(&self) {
        let now_s = self.lp.now.unix_ms / 1000;
        self.shared.aof.end_turn(self.engine, &self.lp.live.settings, now_s);
    }

    fn begin_turn(&mut self) {
        self.lp.begin_turn(self.engine, self.shared.clock.now());
        if self.io.away.is_empty() {
            self.lp.confirm_role(self.engine);
        }
    }

    /// At the end: what commands answered goes out, as far as their clients read it soon.
    fn say_farewell(&mut self) {
        if self.lp.index == 0 {
            self.shared.listening.close();
        }
        let began = self.shared.clock.ticks_ns();
        // What of the log fits: replicas that were not waited for are as near as can be. What is left is lost.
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
        // Some of these are left when the loop has changed its thread in the middle of a turn.
        let is_left = !(ready.is_empty() && messages.is_empty() && dirty.is_empty());
        let has_more = is_left || !unread.is_empty() || !unclosed.is_empty();
        if has_more || self.io.feeding || self.io.gathering {
            return Duration::ZERO;
        }
        let maintenance = self.io.maintenance.as_ref();
        let mut ms = maintenance.map_or(AWAY_MS, |work| work.wait_ms(&self.lp, &self.shared.clock));
        if !self.io.held_up.is_empty() {
            ms = ms.min(1);
        }
        let now = self.lp.now.unix_ms;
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
        if let Some(result) = self.lend(index, Connection::on_readable) {
            self.after_run(index, !matches!(result, Ok(Next::Stay)));
        }
    }

    /// Sees to a connection of which commands ran.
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

    /// The peer has closed its side. No further edge will tell, so the connection is read to its end;
    /// a client that waits is not read, and goes at once.
    fn hung_up(&mut self, index: usize) {
        let Some(Some(connection)) = self.io.connections.get_mut(index) else { return };
        connection.hung_up = true;
        if connection.session.is_waiting() {
            self.close(index);
        }
    }

    /// Notes that a connection may have output, and checks its limits.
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
            let now = self.lp.now.unix_ms / 1000;
            connection.session.info.last_seen.store(now, Ordering::Relaxed);
            self.flush(index);
        }
    }

    /// Writes a connection's output before the turn's end: what its commands changed goes to disk first.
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
        connection.socket.say_good_bye();
        self.io.free.push(index);
        self.io.memory.forget(connection.counted);
        if let Some(at) = connection.handshake_until {
            self.io.timers.remove(&(at, connection.session.id()));
        }
        let session = &mut connection.session;
        session.info.set_flag(FLAG_CLOSING, true);
        if session.paused {
            self.engine.blocked.fetch_sub(1, Ordering::Relaxed);
        }
        pubsub::unsubscribe_all(self.engine, session);
        tracking::stop(self.engine, session);
        if let Some(import) = session.import.take() {
            moves::abandon(self.engine, &import, self.lp.now.unix_ms / 1000);
        }
        if session.replica.is_some() {
            self.engine.replicas.remove(session.id());
            self.engine.log.unpin(session.id());
        }
        if session.monitor {
            self.engine.monitors.fetch_sub(1, Ordering::Relaxed);
        }
        self.io.by_id.remove(&session.id());
        self.engine.clients.remove(session.id());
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
                self.finish_wait(client, |connection, _| {
                    connection.output.buffer().extend_from_slice(&reply);
                    if let Some(call) = &mut connection.session.waiting_call {
                        call.time_ns += time_ns;
                    }
                });
            }
            Message::Unblock { client, error } => self.unblock(client, error),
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
            Message::DateChanged(_told) => self.lp.now = self.shared.clock.now(),
            Message::LookAround => self.resume_paused(),
        }
    }

    fn end_turn(&mut self, began_ns: u64) {
        let now_ms = self.lp.now.unix_ms;
        let rests = self.engine.cron_paused.load(Ordering::Relaxed);
        if !rests && now_ms - self.io.inspected_ms >= INSPECTION_MS {
            self.io.inspected_ms = now_ms;
            self.inspect_clients();
            self.tend_replicas();
            if self.lp.index == 0 {
                self.engine.measure(self.lp.now.mono_us);
                let tls = &self.lp.live.settings.tls;
                self.shared.listening.tls.reload_when_due(tls, now_ms);
                self.ping_replicas();
            }
        }
        self.watch_memory();
        self.count_traffic();
        let mut stats = self.engine.stats(self.lp.index);
        stats.cycles += 1;
        stats.cycle_us += (self.shared.clock.ticks_ns() - began_ns) / 1000;
    }

    /// The loop's own work on the data, when some is due.
    fn work_on_data(&mut self) {
        let (engine, lp) = (self.engine, &self.lp);
        let Some(maintenance) = &self.io.maintenance else { return };
        let ends = engine.failover.is_on() || engine.shutdown.is_on();
        if maintenance.is_due(lp, &self.shared.clock) || (lp.index == 0 && ends) {
            self.work_aside(keep_data);
        }
    }

    fn count_traffic(&mut self) {
        let traffic = std::mem::take(&mut self.traffic);
        let mut stats = self.engine.stats(self.lp.index);
        stats.reads += traffic.reads;
        stats.net_in += traffic.net_in;
        stats.writes += traffic.writes;
        stats.net_out += traffic.net_out;
    }
}

/// One step of the loop's work on the data. Loop 0 also does what there is to do once for the whole server.
fn keep_data(maintenance: &mut Maintenance, hands: &mut Hands<'_>) {
    let Hands { engine, shared, lp, .. } = hands;
    // What is being loaded is not the data set yet: nothing of it expires, is evicted or saved.
    let loading = engine.loading.is_on();
    maintenance.turn(engine, lp, &shared.clock);
    let now_ms = lp.now.unix_ms;
    if lp.index != 0 {
        return;
    }
    if engine.failover.is_on() {
        engine.failover.tick(engine, now_ms);
    }
    if engine.shutdown.is_on() {
        engine.shutdown.tick(engine, now_ms);
    }
    if engine.cron_paused.load(Ordering::Relaxed) || !maintenance.files_are_due(now_ms) {
        return;
    }
    if !loading {
        keep_aof(engine, shared, lp);
    }
    replicas::keep_log(engine, shared, lp);
    if !loading && save::when_due(engine, now_ms / 1000) {
        // A failure is in the log and in INFO; there is a next time.
        drop(engine.host.save_in_background(engine, false));
    }
    let max = lp.live.settings.tracking_table_max_keys;
    if max > 0 {
        tracking::trim(engine, max, TRACKED_KEYS);
    }
}

/// About once a second: switches the append-only file on or off as configured, and rewrites it when that is due.
fn keep_aof(engine: &'static Engine, shared: &Shared, lp: &LoopState) {
    let (settings, aof) = (&lp.live.settings, &shared.aof);
    if aof.is_on() && !settings.append_only {
        aof.finish(engine, lp.now.unix_ms / 1000);
        aof.switch_off(engine);
        return;
    }
    let wanted = (settings.append_only && !aof.is_on())
        || engine.saves.state().rewrite_scheduled
        || aof.is_rewrite_due(settings);
    if wanted && engine.saves.begin_rewrite(lp.now.unix_ms / 1000) {
        // A failure is in the log and in INFO; there is a next time.
        drop(engine.host.rewrite_aof(engine));
    }
}
