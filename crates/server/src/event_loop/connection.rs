//! One client's connection in its loop: socket, unread bytes, session, pending output.
//!
//! Each iteration reads at most [`READS_MAX`] blocks per connection, and runs them in windows of
//! [`WINDOW`] bytes. Both buffers draw on the memory pool ([`ochre_base::pool`]):
//!
//! - **Output.** After [`WRITE_AT`] bytes of replies the pipeline is interrupted, and they are sent. If
//!   the socket does not take them, the turn ends with a *backlog* of commands, so that the limits of
//!   all clients are checked ([`super::limits`]). While memory is short, a backlog waits until the
//!   client has read its replies. The socket is still read, because many clients send a whole pipeline
//!   before they read.
//! - **Input.** Eviction makes room for a large command as it arrives ([`Incoming`]). If the pool
//!   has no room for its buffer, the connection is *starved*: it is not read until there is room, and is
//!   closed after [`STARVED_MAX_MS`]. It also waits, without a limit, while another loop has yet to deliver
//!   more pushes than the pool has room for. While memory is short, reads are small and so is a "large"
//!   argument ([`SHORT_READ`]), because hundreds of connections can fill a container with medium ones.

use std::io::{self, IoSlice};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use ochre_base::clock::{SteadySecond, SteadyTime, Ticks};
use ochre_base::memory::{self, Incoming, Uncounted, occupied};
use ochre_base::pool;
use ochre_engine::engine::Engine;
use ochre_engine::maintenance::eviction::make_room_between_commands;
use ochre_engine::request::batch::{Processed, process};
use ochre_engine::session::{FeedSource, Session, Wait};
use ochre_engine::state::clients::ClientInfo;
use ochre_engine::state::mailbox;
use ochre_engine::state::wait::{self, Reason};
use ochre_engine::worker::Worker;
use ochre_keyspace::shard::Peer;
use ochre_net::input::{Got, Input, LARGE, SCRATCH};
use ochre_net::socket::{HangUpProbe, Socket};
use ochre_resp::{Output, Parser};

use crate::event_loop::relay::Relay;
use crate::event_loop::{Shared, ThreadResources};
use crate::persist::aof::FlushAttempted;

/// Slices per vectored write.
const PARTS: usize = 16;
/// Maximum reads per connection and iteration, so that a fast sender does not starve the others.
const READS_MAX: usize = 4;
/// Request bytes to run between output checks: about a hundred small commands.
const WINDOW: usize = 4 * 1024;
/// Largest read that is assumed to hold one small command.
const SMALL: usize = 256;
/// While memory is short: the most bytes of a read, and the length from which an argument is large.
pub(super) const SHORT_READ: usize = 4 * 1024;
/// Bytes of new output that trigger a write before the end of the iteration.
const WRITE_AT: usize = 256 * 1024;
/// The longest wait for the memory of a command that is on its way, in milliseconds.
const STARVED_MAX_MS: i64 = 5000;
/// Query buffer limit of an unauthenticated client, as in Redis.
const UNAUTHENTICATED_MAX: u64 = 1 << 20;
/// Per-client overhead in the event loop's and the server's lists, in bytes.
const LIST_OVERHEAD: usize = 128;

/// A client connection: socket, query buffer, session and pending output.
#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) socket: Socket,
    pub(crate) session: Box<Session>,
    pub(crate) output: Output,
    input: Input,
    parser: Parser,
    /// The connection is in the event loop's list of pending writes.
    pub(crate) dirty: bool,
    /// The socket is full; wait for a writable event.
    pub(crate) stuck: bool,
    /// The pipeline was interrupted for its output, so the input may have complete commands.
    pub(crate) has_backlog: bool,
    /// Set while the pool has no room for the next read.
    starvation: Option<Starvation>,
    /// The last turn was left out, because the pool has no room for the pushes in the mailboxes.
    awaits_delivery: bool,
    /// Result of a read-ahead. The bytes are in `input`.
    ahead: Option<io::Result<Got>>,
    /// The last read looked like a single small command.
    sends_small: bool,
    /// The socket was not drained, so it may hold bytes that trigger no further event.
    pub(crate) unread: bool,
    /// The connection is in the event loop's list of paused clients.
    pub(crate) is_listed_as_paused: bool,
    /// The steady time since which every turn has ended in a wait. A retry does not reset it.
    pub(crate) delayed_since_ms: Option<SteadyTime>,
    /// The connection is in the event loop's list of held output.
    pub(crate) is_listed_as_held: bool,
    /// The peer has closed its side; read the socket to EOF.
    pub(crate) hung_up: bool,
    /// A write has failed. The connection is closed once its input has run.
    pub(crate) cannot_write: bool,
    pub(crate) phase: Phase,
    /// Steady second at which the output exceeded the soft limit.
    pub(crate) over_soft_since: Option<SteadySecond>,
    /// The time until which the balancer leaves it with the other clients of its hot key.
    pub(crate) stays_until_ns: Ticks,
    /// Bytes of buffered input that have run since the event loop last looked.
    pub(crate) consumed: usize,
    /// This connection's share of the event loop's client memory total.
    pub(crate) counted: usize,
    /// The buffers, which eviction cannot free.
    uncounted: Uncounted,
    /// The part of the input and of a transaction's queue that eviction makes room for.
    incoming: Incoming,
}

/// The phase of a connection, which decides how the event loop treats its input.
#[derive(Debug)]
pub(crate) enum Phase {
    /// The input runs as commands.
    Commands,
    /// The input belongs to the TLS handshake, which must end by this time.
    Handshake { until_ms: SteadyTime },
    /// The input stays in the socket until a primary serves `primary-port`, or until this time.
    Waiting { until_ms: SteadyTime },
    /// The input is passed on to the primary.
    Relayed(Box<Relay>),
}

/// A connection's wait for the memory of its input.
#[derive(Debug)]
struct Starvation {
    /// The start of the wait.
    since_ms: SteadyTime,
    /// The size of the buffer that it waits for.
    bytes: usize,
}

#[derive(Debug)]
struct Probe(HangUpProbe);

impl Peer for Probe {
    fn has_hung_up(&self) -> bool {
        self.0.has_hung_up()
    }
}

/// The next action for a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Next {
    /// Keep the connection open.
    Stay,
    /// Close the connection, immediately or after flushing its output.
    Close,
}

/// I/O counters of one event loop iteration.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Traffic {
    pub(crate) reads: u64,
    pub(crate) net_in: u64,
    pub(crate) writes: u64,
    pub(crate) net_out: u64,
}

impl Connection {
    pub(crate) fn new(socket: Socket, mut session: Box<Session>) -> Self {
        session.peer = Some(Arc::new(Probe(socket.hang_up_probe())));
        Self {
            socket,
            session,
            output: Output::default(),
            input: Input::default(),
            parser: Parser::new(),
            has_backlog: false,
            starvation: None,
            awaits_delivery: false,
            ahead: None,
            sends_small: false,
            dirty: false,
            stuck: false,
            unread: false,
            is_listed_as_paused: false,
            delayed_since_ms: None,
            is_listed_as_held: false,
            hung_up: false,
            cannot_write: false,
            phase: Phase::Commands,
            over_soft_since: None,
            stays_until_ns: Ticks::ZERO,
            consumed: 0,
            counted: 0,
            uncounted: Uncounted::default(),
            incoming: Incoming::default(),
        }
    }

    /// The deadline of the TLS handshake, while it is in progress.
    pub(crate) fn handshake_until(&self) -> Option<SteadyTime> {
        if let Phase::Handshake { until_ms } = self.phase { Some(until_ms) } else { None }
    }

    /// The connection's relay, if it has one.
    pub(super) fn relay(&mut self) -> Option<&mut Relay> {
        if let Phase::Relayed(relay) = &mut self.phase { Some(relay) } else { None }
    }

    /// Takes note that the connection is in none of its event loop's lists.
    pub(crate) fn unlist(&mut self) {
        self.dirty = false;
        self.is_listed_as_paused = false;
        self.is_listed_as_held = false;
    }

    /// Reads early if the client sends one small command at a time. Returns the bytes read.
    pub(crate) fn read_ahead<'s>(&mut self, scratch: &'s mut [u8]) -> Option<&'s [u8]> {
        let session = &self.session;
        let is_ordinary = session.authenticated
            && session.replica.is_none()
            && matches!(self.phase, Phase::Commands)
            && !self.hung_up;
        let is_idle = self.ahead.is_none()
            && self.input.is_empty()
            && !self.has_backlog
            && !session.is_waiting()
            && !session.close_after_reply;
        if !is_ordinary || !is_idle || !self.sends_small {
            return None;
        }
        let mut got = self.input.read(&mut self.socket, scratch);
        let bytes = match &mut got {
            Ok(Got::Bytes { in_scratch, .. }) => &scratch[..std::mem::take(in_scratch)],
            _ => &[],
        };
        self.ahead = Some(got);
        self.input.keep_slice(bytes, 0);
        Some(bytes)
    }

    /// Reads available input and runs its commands. The output is written later.
    pub(crate) fn on_readable(&mut self, resources: &mut ThreadResources<'_>) -> io::Result<Next> {
        let mut scratch = std::mem::take(resources.scratch);
        let len = if resources.shared.is_short_of_memory() { SHORT_READ } else { SCRATCH };
        let next = self.read_and_run(resources, &mut scratch.get()[..len]);
        *resources.scratch = scratch;
        next.inspect_err(|error| {
            let addr = &self.session.info.addr;
            crate::process::log::verbose(&format!("Reading from client {addr}: {error}"));
        })
    }

    fn read_and_run(
        &mut self,
        resources: &mut ThreadResources<'_>,
        scratch: &mut [u8],
    ) -> io::Result<Next> {
        self.awaits_delivery = mailbox::is_backed_up() && !self.session.is_waiting();
        self.unread = self.awaits_delivery;
        if self.awaits_delivery {
            return Ok(Next::Stay);
        }

        if self.has_backlog && !self.must_wait_for_reader(resources.shared) {
            self.run_pending(resources);
            self.unread = true;
            return Ok(Next::Stay);
        }

        let mut ahead = self.ahead.take();
        for _ in 0..READS_MAX {
            let is_stopped = self.session.is_waiting() || self.session.close_after_reply;
            if is_stopped || (ahead.is_none() && !self.reserve_input(resources)) {
                // Leave the bytes in the socket, so that a blocked client's query buffer does not
                // grow.
                self.unread = true;
                return Ok(Next::Stay);
            }

            let was_empty = self.input.is_empty();
            let got = match ahead.take() {
                Some(got) => got,
                None => self.input.read(&mut self.socket, scratch),
            };
            if self.has_backlog && matches!(got, Err(_) | Ok(Got::Closed)) {
                self.stop_writing();
                return Ok(Next::Stay);
            }
            let (bytes, asked, in_scratch) = match got? {
                Got::Nothing => {
                    self.unread = self.socket.may_hold_more(0, scratch.len());
                    return Ok(if self.cannot_write && !self.unread {
                        Next::Close
                    } else {
                        Next::Stay
                    });
                }
                Got::Closed => {
                    self.hung_up = true;
                    return Ok(Next::Close);
                }
                Got::Bytes { read, asked, in_scratch } => (read, asked, in_scratch),
            };

            let ThreadResources { engine, worker, traffic, .. } = resources;
            self.sends_small = bytes <= SMALL;
            traffic.reads += 1;
            traffic.net_in += bytes as u64;
            let info = &self.session.info;
            ClientInfo::add(&info.net_in, bytes as u64);
            info.last_seen.store(worker.now.steady_ms.second(), Ordering::Relaxed);
            if let Some(state) = &self.session.replica {
                // A replica that is loading an RDB sends only newlines.
                state.replica.acknowledged_ms.store(worker.now.steady_ms, Ordering::Relaxed);
            }

            // A command completed by this read may also exceed the limit.
            if !was_empty && self.over_query_limit(engine, worker, in_scratch) {
                return Ok(Next::Close);
            }

            if in_scratch > 0 {
                self.run_slice(resources, &mut scratch[..in_scratch]);
            } else {
                self.run_pending(resources);
            }
            let ThreadResources { engine, worker, .. } = resources;
            if self.over_query_limit(engine, worker, 0) {
                return Ok(Next::Close);
            }
            if self.input.has_large_argument()
                && resources.shared.is_short_of_memory()
                && !self.session.is_waiting()
            {
                // Left to the next command, eviction can come so late that clients are closed instead.
                self.evict_for_input(self.input.len() + self.input.spare_capacity(), resources);
            }

            if self.has_backlog {
                // The next turn goes on with the backlog, or with the socket if the backlog waits.
                break;
            }
            if !self.socket.may_hold_more(bytes, asked) && !self.hung_up {
                // The socket is drained, and an event will signal more.
                return Ok(Next::Stay);
            }
        }

        self.unread = true;
        Ok(Next::Stay)
    }

    /// Whether the backlog must wait until the client has read its replies.
    fn must_wait_for_reader(&self, shared: &Shared) -> bool {
        !self.output.is_empty() && shared.is_short_of_memory()
    }

    /// Whether the connection waits for memory before it reads. No event ends that wait.
    pub(crate) fn is_starved(&self) -> bool {
        self.starvation.is_some() || self.awaits_delivery
    }

    /// The reason why the server keeps this client waiting, if it does.
    #[inline]
    pub(crate) fn wait_reason(&self) -> Option<&'static Reason> {
        match &self.session.wait {
            Some(wait) => wait.reason(),
            None => self.is_starved().then_some(&wait::MEMORY),
        }
    }

    /// Returns whether the pool has room for the next read. Otherwise the connection is starved, or closing.
    #[inline]
    fn reserve_input(&mut self, resources: &mut ThreadResources<'_>) -> bool {
        let bytes = self.input.growth();
        if pool::allocate_buffer(bytes, || self.input.prepare_large_argument()) {
            self.starvation = None;
            return true;
        }
        self.starve(bytes, resources);
        false
    }

    /// Begins or continues the wait for `bytes`, or gives it up.
    #[cold]
    fn starve(&mut self, bytes: usize, resources: &mut ThreadResources<'_>) {
        let now_ms = resources.worker.now.steady_ms;

        // No key is evicted for a buffer that would not fit into an empty server either.
        if self.starvation.is_none() && bytes <= pool::spare(0).saturating_add(memory::used()) {
            self.starvation = Some(Starvation { since_ms: now_ms, bytes });
        }
        if self.starvation.as_ref().is_some_and(|it| now_ms - it.since_ms < STARVED_MAX_MS) {
            // The other connections of this iteration need the room too.
            return self.evict_for_input(bytes, resources);
        }

        resources.engine.stats(resources.worker.index).query_limit_disconnections += 1;
        crate::process::log::warning(&format!(
            "Closing client {}: its command needs {bytes} bytes more than the server has left.",
            crate::event_loop::shown(&self.session.info)
        ));
        self.starvation = None;
        self.input = Input::default();
        self.output.buffer().extend_from_slice(b"-ERR not enough memory for the command\r\n");
        self.session.close_after_reply = true;
    }

    /// Evicts keys to make room for the command on its way in, whose buffer has or needs `bytes`.
    #[cold]
    fn evict_for_input(&mut self, bytes: usize, resources: &mut ThreadResources<'_>) {
        self.memory();
        // If the keys are in use, the next attempt or the next command evicts them.
        let _ = make_room_between_commands(resources.engine, resources.worker, bytes);
    }

    fn run_slice(&mut self, resources: &mut ThreadResources<'_>, bytes: &mut [u8]) {
        let (consumed, wanted) = self.run_windows(resources, bytes);
        if consumed < bytes.len() {
            self.input.keep_slice(&bytes[consumed..], wanted);
            self.expect_large_argument(resources.shared);
        }
        self.publish_sizes();
    }

    /// Runs buffered commands after more input arrives or the client is unblocked.
    pub(crate) fn run_pending(&mut self, resources: &mut ThreadResources<'_>) {
        // These commands free input, and one of them may begin a wait of its own.
        self.starvation = None;

        let len = self.input.len();
        let mut bytes = self.input.take();
        // Update the count first, so that a command is never counted twice in the client's memory.
        let memory = &self.session.info.memory;
        let counted = memory.load(Ordering::Relaxed);
        memory.store(counted.saturating_sub(len as u64), Ordering::Release);
        resources.worker.work.large_argument = self.input.large_argument();
        let (consumed, wanted) = self.run_windows(resources, &mut bytes);
        resources.worker.work.large_argument = None;
        self.input.keep(bytes, consumed, wanted);
        self.consumed += len.saturating_sub(self.input.len());
        self.expect_large_argument(resources.shared);
        self.publish_sizes();
    }

    /// Gives a large argument that has just been announced a buffer of its own.
    fn expect_large_argument(&mut self, shared: &Shared) {
        let was_expected = self.input.has_large_argument();
        let least_len = if shared.is_short_of_memory() { SHORT_READ } else { LARGE };
        self.input.separate_large_argument(&mut self.parser, least_len);
        let is_new = !was_expected && self.input.has_large_argument();
        if is_new {
            // Without room, the next read starves.
            pool::allocate_buffer(self.input.growth(), || self.input.prepare_large_argument());
        }
    }

    /// Runs the complete commands in `bytes`. Returns the bytes consumed and the bytes that the
    /// incomplete command needs.
    fn run_windows(
        &mut self,
        resources: &mut ThreadResources<'_>,
        bytes: &mut [u8],
    ) -> (usize, usize) {
        self.session.info.query_bytes.store(bytes.len() as u64, Ordering::Relaxed);
        let ThreadResources { engine, shared, worker, traffic, .. } = resources;
        if self.has_backlog && self.must_wait_for_reader(shared) {
            return (0, 0);
        }

        // A command may run for long, and does not wait meanwhile.
        if self.delayed_since_ms.is_some() {
            *self.session.info.delay.lock() = None;
        }

        // The acknowledgements of a link must not wait for its output.
        let is_link = self.session.replica.is_some() || self.session.import.is_some();
        let must_stop_early = self.stuck && self.must_wait_for_reader(shared);
        self.session.output_mark = match (is_link, must_stop_early) {
            (true, _) => usize::MAX,
            (false, true) => 0,
            (false, false) => self.output.pending() + WRITE_AT,
        };
        self.has_backlog = false;
        let mut at = 0;
        let mut window = WINDOW;

        loop {
            let end = bytes.len().min(at + window);
            let part = &mut bytes[at..end];
            let done: Processed = process(
                engine,
                worker,
                &mut self.session,
                &mut self.parser,
                part,
                &mut self.output,
            );
            at += done.consumed;
            if done.broken {
                self.session.close_after_reply = true;
            }

            let is_stopped = self.session.is_waiting() || self.session.close_after_reply;
            let is_interrupted = done.is_interrupted && (at < bytes.len() || must_stop_early);
            let is_last = is_stopped || (end == bytes.len() && !is_interrupted);
            let may_flush = is_last || is_interrupted;
            let must_sync = may_flush && std::mem::take(&mut self.session.must_sync);
            if must_sync && shared.aof.sync_now(engine).is_err() {
                // Without its replies, the other node keeps its copy of the keys.
                self.output = Output::default();
                self.session.close_after_reply = true;
                return (at, done.wanted);
            }
            if is_last {
                return (at, done.wanted);
            }

            if is_interrupted {
                if !self.stuck {
                    // If the client has gone, the commands that it has sent still run.
                    self.flush(&shared.aof.flush(engine, &worker.runtime.settings), traffic);
                }
                if !self.output.is_empty() {
                    self.has_backlog = true;
                    self.unread = true;
                    return (at, 0);
                }
                self.session.output_mark = WRITE_AT;
            }

            // A command longer than the window needs a larger one.
            window = if done.consumed == 0 { window.saturating_mul(4) } else { WINDOW };
            window = window.max(done.wanted.saturating_add(WINDOW));
        }
    }

    fn publish_sizes(&self) {
        let info = &self.session.info;
        info.query_bytes.store(self.input.len() as u64, Ordering::Relaxed);
        info.query_spare.store(self.input.spare_capacity() as u64, Ordering::Relaxed);
    }

    /// Whether unparsed input plus commands queued by MULTI exceed the query buffer limit.
    /// `in_scratch` bytes of the input are in the event loop's shared buffer.
    fn over_query_limit(&self, engine: &Engine, worker: &Worker, in_scratch: usize) -> bool {
        let queued = self.session.multi.as_ref().map_or(0, |multi| multi.bytes);
        let mut limit = worker.runtime.settings.query_buffer_limit;
        if !self.session.authenticated {
            limit = limit.min(UNAUTHENTICATED_MAX);
        }
        if (self.input.len() + in_scratch + queued) as u64 <= limit || self.session.import.is_some()
        {
            return false;
        }
        engine.stats(worker.index).query_limit_disconnections += 1;
        crate::process::log::warning(&format!(
            "Closing client that reached max query buffer length: {}",
            crate::event_loop::shown(&self.session.info)
        ));
        true
    }

    /// Writes pending output until it is gone or the socket is full. This is the one place where
    /// output leaves the process, and where it is held back.
    pub(crate) fn flush(&mut self, flushed: &FlushAttempted, traffic: &mut Traffic) -> Next {
        self.session.held.release_stored(flushed.progress());

        // An administrative command must not answer before it has taken effect everywhere (G5).
        if matches!(self.session.wait, Some(Wait::Barrier(_))) {
            return Next::Stay;
        }
        // After dropped output, the client must not get later replies.
        if !self.cannot_write
            && let Ok(next) = self.write_output(traffic)
        {
            return next;
        }

        self.stop_writing();
        let session = &self.session;
        let is_blocked = session.blocked().is_some_and(|it| !it.is_running);
        let has_ended = session.close_after_reply || is_blocked || session.replica.is_some();
        if has_ended { Next::Close } else { Next::Stay }
    }

    /// Drops the output of a client that has gone. The commands that have arrived still run, so the
    /// socket is read to its end.
    fn stop_writing(&mut self) {
        self.output = Output::default();
        self.stuck = false;
        self.cannot_write = true;
        self.hung_up = true;
        self.unread = true;
    }

    fn write_output(&mut self, traffic: &mut Traffic) -> io::Result<Next> {
        while let sendable_bytes @ 1.. = self.session.held.sendable_bytes()
            && !self.output.is_empty()
        {
            let wrote = match self.output.plain() {
                Some(bytes) => self.socket.write(&bytes[..bytes.len().min(sendable_bytes)])?,
                None => {
                    let mut parts = [IoSlice::new(&[]); PARTS];
                    let count = self.output.gather(&mut parts, sendable_bytes);
                    self.socket.write_vectored(&parts[..count])?
                }
            };
            let Some(bytes) = wrote else {
                self.stuck = true;
                return Ok(Next::Stay);
            };

            traffic.writes += 1;
            traffic.net_out += bytes as u64;
            ClientInfo::add(&self.session.info.net_out, bytes as u64);
            self.output.advance(bytes);
            self.session.held.advance(bytes);
        }

        self.stuck = !self.socket.finish_write()?;
        if !self.output.is_empty() {
            // The rest waits for the disk, or for a majority of the group.
            return Ok(Next::Stay);
        }
        if self.stuck {
            return Ok(Next::Stay);
        }
        if self.session.close_after_reply { Ok(Next::Close) } else { Ok(Next::Stay) }
    }

    /// Bytes that wait to be sent, as `omem` shows them. A replica's part of the log is among them.
    pub(crate) fn unsent_bytes(&self, engine: &Engine) -> u64 {
        let replica = self.session.replica.as_ref();
        let fed =
            replica.filter(|it| !it.rdb_only && !matches!(it.feed_source, FeedSource::Nothing));
        let lag = fed.map_or(0, |state| engine.log.end().saturating_sub(state.offset));
        self.output.pending() as u64 + lag
    }

    /// Bytes of input that the connection holds.
    pub(crate) fn input_bytes(&self) -> usize {
        self.input.len()
    }

    /// Whether the connection holds neither input nor output.
    pub(crate) fn has_empty_buffers(&self) -> bool {
        self.input.len() + self.output.pending() == 0
    }

    /// Whether the connection has unsent output.
    pub(crate) fn has_output(&self) -> bool {
        !self.output.is_empty() || (self.socket.has_unsent() && !self.cannot_write)
    }

    /// Heap bytes that the connection and its session hold. Declares them as [`Uncounted`], and a
    /// large command as [`Incoming`].
    // HOT PATH: a few loads; only new items are visited.
    pub(crate) fn memory(&mut self) -> usize {
        let lists = self.session.memory();
        let input = self.input.len() + self.input.spare_capacity();
        let ranges = self.parser.memory_bytes();
        let relay = self.relay().map_or(0, |relay| relay.memory_bytes());

        let is_trusted = self.session.authenticated && self.session.import.is_none();
        let awaited = self.starvation.as_ref().map_or(0, |it| it.bytes);
        let command = if self.input.has_large_command() { input + awaited } else { 0 };
        let queue = self.session.multi.as_ref().map(|it| it.bytes).filter(|bytes| *bytes > SCRATCH);
        self.incoming.set(if is_trusted { command + queue.unwrap_or(0) } else { 0 });

        // The large strings in the output are shared with the keys.
        self.uncounted.set(occupied(input) + self.output.allocated() + ranges + relay);
        let fixed =
            size_of::<Self>() + size_of::<Session>() + size_of::<ClientInfo>() + LIST_OVERHEAD;
        let buffers = input + ranges + self.output.memory_bytes() + relay;
        fixed + self.socket.memory_bytes() + buffers + lists
    }

    /// Frees the spare buffer capacity of an idle client.
    pub(crate) fn release_buffers(&mut self) {
        self.input.release();
        self.output.release();
        self.publish_sizes();
    }
}
