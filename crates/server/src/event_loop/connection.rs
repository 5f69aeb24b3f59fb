//! One client's connection in its loop: socket, unread bytes, session, pending output.
//!
//! Each iteration reads at most [`READS_MAX`] blocks per connection, and runs them in windows of
//! [`WINDOW`] bytes. Both buffers are holders in the ledger of memory ([`ochre_base::ledger`]):
//!
//! - **Output.** After [`WRITE_AT`] bytes of replies the pipeline is interrupted, and they are sent. If
//!   the socket does not take them, the turn ends with a *backlog* of commands, so that the limits of
//!   all clients are checked ([`super::limits`]). While memory is tight, a backlog is *held back* until the
//!   client has read its replies. The socket is still read, because many clients send a whole pipeline
//!   before they read.
//! - **Input.** Eviction makes room for a large command as it arrives. Without room for its buffer, the
//!   connection is *starved*: it is not read until there is room, or until its claim is refused. It also waits,
//!   without a limit, while another loop has yet to deliver many pushes. While memory is tight, reads are small
//!   and so is a "large" argument ([`SHORT_READ`]), because hundreds of connections can fill a container with medium ones.

use std::io::{self, IoSlice};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use ochre_base::clock::{SteadySecond, SteadyTime, Ticks};
use ochre_base::ledger::holder::Priority;
use ochre_base::ledger::{self, Claim, Held, Response, Room, holder};
use ochre_base::memory::occupied;
use ochre_engine::engine::Engine;
use ochre_engine::maintenance::eviction::make_room_between_commands;
use ochre_engine::request::batch::{Processed, process};
use ochre_engine::request::room::{self, Shortage, Want};
use ochre_engine::session::{FeedSource, Session, Wait};
use ochre_engine::state::clients::ClientInfo;
use ochre_engine::state::mailbox;
use ochre_engine::state::wait::{self, Reason};
use ochre_engine::worker::Worker;
use ochre_keyspace::shard::Peer;
use ochre_net::input::{Got, Input, LARGE, SCRATCH};
use ochre_net::socket::{HangUpProbe, Socket};
use ochre_resp::{Output, Parser};

use crate::event_loop::ThreadResources;
use crate::event_loop::relay::Relay;
use crate::persist::aof::FlushAttempted;

/// Slices per vectored write.
const PARTS: usize = 16;
/// Maximum reads per connection and iteration, so that a fast sender does not starve the others.
const READS_MAX: usize = 4;
/// The most bytes that a turn reads from a blocked client. No socket holds more.
const BLOCKED_READ: usize = 16 << 20;
/// Request bytes to run between output checks: about a hundred small commands.
const WINDOW: usize = 4 * 1024;
/// Largest read that is assumed to hold one small command.
const SMALL: usize = 256;
/// While memory is tight: the most bytes of a read, and the length from which an argument is large.
pub(super) const SHORT_READ: usize = 4 * 1024;
/// Bytes of new output that trigger a write before the end of the iteration.
const WRITE_AT: usize = 256 * 1024;
/// A batch needs so many times the parser's memory for the arguments and the hashed keys of a command.
const OPERANDS_FACTOR: usize = 7;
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
    pub(crate) reading: Reading,
    pub(crate) writing: Writing,
    /// Set while there is no room for the next read.
    claim: Option<Claim>,
    /// Result of a read-ahead. The bytes are in `input`.
    ahead: Option<io::Result<Got>>,
    /// The connection is in the event loop's list of paused clients.
    pub(crate) is_listed_as_paused: bool,
    /// The steady time since which every turn has ended in a wait. A retry does not reset it.
    pub(crate) delayed_since_ms: Option<SteadyTime>,
    /// The connection is in the event loop's list of held output.
    pub(crate) is_listed_as_held: bool,
    /// The peer has closed its side; read the socket to EOF.
    pub(crate) hung_up: bool,
    pub(crate) phase: Phase,
    /// Steady second at which the output exceeded the soft limit.
    pub(crate) over_soft_since: Option<SteadySecond>,
    /// The time until which the balancer leaves it with the other clients of its hot key.
    pub(crate) stays_until_ns: Ticks,
    /// This connection's share of the event loop's client memory total.
    pub(crate) counted: usize,
    held_input: Held<holder::Input>,
    held_large_input: Held<holder::LargeInput>,
    held_output: Held<holder::Output>,
}

/// The state of a connection's input between two turns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reading {
    /// The socket is empty, and an event will signal more.
    Drained,
    /// Like `Drained`, after a read that looked like a single small command.
    DrainedAfterOne,
    /// The socket may hold bytes that trigger no further event.
    Unread,
    /// The socket is not read until there is memory. No event ends that wait.
    Starved,
    /// The pipeline was interrupted for its output, so the input may have complete commands.
    Backlog,
    /// There is a backlog, and nothing more to read. It waits until the output has left, or memory is free.
    HeldBack,
}

/// The state of a connection's output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Writing {
    /// The socket has taken all that could be sent.
    Idle,
    /// The connection is in the event loop's list of pending writes.
    Listed,
    /// The socket is full, and an event will signal room.
    Stuck,
    /// A write has failed. The connection is closed once its input has run.
    Broken,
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

/// Whether connections must hold as little memory as they can.
#[inline]
fn is_tight() -> bool {
    ledger::calls_for(Response::StopReading)
}

/// The bytes of new output at which a pipeline is interrupted. A reply that must wait for the group cannot be
/// sent then, so hundreds of connections may each hold that much.
#[inline]
fn write_at() -> usize {
    if is_tight() { SHORT_READ } else { WRITE_AT }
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
            reading: Reading::Drained,
            writing: Writing::Idle,
            claim: None,
            ahead: None,
            is_listed_as_paused: false,
            delayed_since_ms: None,
            is_listed_as_held: false,
            hung_up: false,
            phase: Phase::Commands,
            over_soft_since: None,
            stays_until_ns: Ticks::ZERO,
            counted: 0,
            held_input: Held::default(),
            held_large_input: Held::default(),
            held_output: Held::default(),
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
        if self.writing == Writing::Listed {
            self.writing = Writing::Idle;
        }
        self.is_listed_as_paused = false;
        self.is_listed_as_held = false;
    }

    /// Whether the socket is full.
    #[inline]
    pub(crate) fn is_stuck(&self) -> bool {
        self.writing == Writing::Stuck
    }

    /// Returns whether new output must enter the list of pending writes, and takes note of that.
    #[inline]
    pub(crate) fn list_output(&mut self) -> bool {
        match self.writing {
            Writing::Idle => self.writing = Writing::Listed,
            Writing::Listed | Writing::Stuck => return false,
            Writing::Broken => {}
        }
        true
    }

    /// Whether the connection has input that no event will announce.
    #[inline]
    pub(crate) fn needs_turn(&self) -> bool {
        matches!(self.reading, Reading::Unread | Reading::Backlog)
    }

    fn has_backlog(&self) -> bool {
        matches!(self.reading, Reading::Backlog | Reading::HeldBack)
    }

    /// Ends a turn in `state`, unless a backlog remains.
    #[inline]
    fn end_turn(&mut self, state: Reading) -> io::Result<Next> {
        self.reading = match state {
            _ if !self.has_backlog() => state,
            Reading::Unread => Reading::Backlog,
            _ => Reading::HeldBack,
        };
        Ok(Next::Stay)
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
            && !session.is_waiting()
            && !session.close_after_reply;
        if !is_ordinary || !is_idle || self.reading != Reading::DrainedAfterOne {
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
        let len = if is_tight() { SHORT_READ } else { SCRATCH };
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
        if mailbox::is_backed_up() && !self.session.is_waiting() {
            return self.end_turn(Reading::Starved);
        }
        if self.has_backlog() && !self.must_wait_for_reader() && !self.session.is_waiting() {
            self.run_pending(resources);
            return self.end_turn(Reading::Unread);
        }

        let mut ahead = self.ahead.take();
        for _ in 0..READS_MAX {
            if self.session.is_waiting() || self.session.close_after_reply {
                if ahead.is_none() && self.session.blocked().is_some_and(|it| !it.is_running) {
                    self.read_while_blocked(resources, scratch);
                }
                return self.end_turn(Reading::Unread);
            }
            let room = if ahead.is_none() { self.reserve_input(resources) } else { None };
            if ahead.is_none() && room.is_none() {
                return self.end_turn(Reading::Starved);
            }

            let was_empty = self.input.is_empty();
            let got = match ahead.take() {
                Some(got) => got,
                None => self.input.read(&mut self.socket, scratch),
            };
            drop(room);
            if self.has_backlog() && matches!(got, Err(_) | Ok(Got::Closed)) {
                self.stop_writing();
                return Ok(Next::Stay);
            }
            let (bytes, asked, in_scratch) = match got? {
                Got::Nothing if self.socket.may_hold_more(0, scratch.len()) => {
                    return self.end_turn(Reading::Unread);
                }
                Got::Nothing if self.writing == Writing::Broken => return Ok(Next::Close),
                Got::Nothing => return self.end_turn(Reading::Drained),
                Got::Closed => {
                    self.hung_up = true;
                    return Ok(Next::Close);
                }
                Got::Bytes { read, asked, in_scratch } => (read, asked, in_scratch),
            };

            let ThreadResources { engine, worker, traffic, .. } = resources;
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
            if self.input.has_large_argument() && is_tight() && !self.session.is_waiting() {
                self.evict_for_input(resources);
            }

            if self.has_backlog() {
                // The next turn goes on with the backlog, or with the socket if the backlog waits.
                break;
            }
            if !self.socket.may_hold_more(bytes, asked) && !self.hung_up {
                return self.end_turn(if bytes <= SMALL {
                    Reading::DrainedAfterOne
                } else {
                    Reading::Drained
                });
            }
        }
        self.end_turn(Reading::Unread)
    }

    /// Moves the input of a blocked client into its buffer, while that has room. A close arrives only behind the
    /// last byte, and a client that has gone must not take an element.
    #[cold]
    fn read_while_blocked(&mut self, resources: &mut ThreadResources<'_>, scratch: &mut [u8]) {
        let limit = resources.worker.runtime.settings.query_buffer_limit;
        let most = (self.input.len() + BLOCKED_READ).min(limit as usize / 2);
        while self.input.len() < most && !self.hung_up {
            let bytes = self.input.growth() + SCRATCH;
            let Ok(_room) = ledger::take_with(Priority::Low, bytes) else { break };
            match self.input.read(&mut self.socket, scratch) {
                Ok(Got::Bytes { read, in_scratch, .. }) => {
                    self.input.keep_slice(&scratch[..in_scratch], 0);
                    resources.traffic.net_in += read as u64;
                    ClientInfo::add(&self.session.info.net_in, read as u64);
                }
                Ok(Got::Nothing) => break,
                Ok(Got::Closed) | Err(_) => self.hung_up = true,
            }
        }
        self.publish_sizes();
    }

    /// Whether the backlog must wait until the client has read its replies.
    fn must_wait_for_reader(&self) -> bool {
        !self.output.is_empty() && is_tight()
    }

    /// The reason why the server keeps this client waiting, if it does.
    #[inline]
    pub(crate) fn wait_reason(&self) -> Option<&'static Reason> {
        match (&self.session.wait, self.reading) {
            (Some(wait), _) => wait.reason(),
            (None, Reading::HeldBack) if !self.output.is_empty() => Some(&wait::UNREAD_OUTPUT),
            (None, Reading::Starved | Reading::HeldBack) => Some(&wait::MEMORY),
            (None, _) => None,
        }
    }

    /// Takes the room for the next read. Without it the connection is starved, or closing.
    #[inline]
    fn reserve_input(&mut self, resources: &mut ThreadResources<'_>) -> Option<Room> {
        // The command may be complete after this read. An ordinary one must run however full the memory is.
        let operands = OPERANDS_FACTOR * self.parser.memory_bytes();
        let bytes = self.input.growth() + if operands > SCRATCH { operands } else { 0 };
        let want = Want {
            bytes,
            later: self.input.announced().saturating_sub(bytes),
            own: self.input.len(),
        };
        match room::for_input(resources.engine, resources.worker, &mut self.claim, want) {
            Ok(room) => {
                self.input.prepare_large_argument();
                Some(room)
            }
            Err(Shortage::Wait) => None,
            Err(Shortage::Refused) => {
                self.refuse_input(bytes, resources);
                None
            }
        }
    }

    #[cold]
    fn refuse_input(&mut self, bytes: usize, resources: &mut ThreadResources<'_>) {
        resources.engine.stats(resources.worker.index).query_limit_disconnections += 1;
        crate::process::log::warning(&format!(
            "Closing client {}: its command needs {bytes} bytes, which the server does not have left.",
            crate::event_loop::shown(&self.session.info)
        ));
        self.input = Input::default();
        self.output.buffer().extend_from_slice(b"-ERR not enough memory for the command\r\n");
        self.session.close_after_reply = true;
    }

    /// Evicts keys for the large command on its way in. Left to the next command, that can come so late that
    /// clients are closed instead.
    #[cold]
    fn evict_for_input(&mut self, resources: &mut ThreadResources<'_>) {
        self.memory();
        let bytes = self.held_large_input.bytes();
        // If the keys are in use, the next read or the next command evicts them.
        let _is_retried = make_room_between_commands(resources.engine, resources.worker, bytes);
    }

    fn run_slice(&mut self, resources: &mut ThreadResources<'_>, bytes: &mut [u8]) {
        let (consumed, wanted) = self.run_windows(resources, bytes);
        if consumed < bytes.len() {
            self.input.keep_slice(&bytes[consumed..], wanted);
            self.expect_large_argument();
        }
        self.publish_sizes();
    }

    /// Runs buffered commands after more input arrives or the client is unblocked.
    pub(crate) fn run_pending(&mut self, resources: &mut ThreadResources<'_>) {
        // These commands free input, and one of them may begin a wait of its own.
        self.claim = None;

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
        self.expect_large_argument();
        self.publish_sizes();
    }

    /// Gives a large argument that has just been announced a buffer of its own.
    fn expect_large_argument(&mut self) {
        let was_expected = self.input.has_large_argument();
        let least_len = if is_tight() { SHORT_READ } else { LARGE };
        self.input.separate_large_argument(&mut self.parser, least_len);
        let is_new = !was_expected && self.input.has_large_argument();
        // Without room, the next read starves.
        if is_new && let Ok(_room) = ledger::take::<holder::LargeInput>(self.input.growth()) {
            self.input.prepare_large_argument();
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
        if self.has_backlog() && self.must_wait_for_reader() {
            return (0, 0);
        }

        // A command may run for long, and does not wait meanwhile.
        if self.delayed_since_ms.is_some() {
            *self.session.info.delay.lock() = None;
        }

        // The acknowledgements of a link must not wait for its output.
        let is_link = self.session.replica.is_some() || self.session.import.is_some();
        let must_stop_early = self.is_stuck() && self.must_wait_for_reader();
        self.session.output_mark = match (is_link, must_stop_early) {
            (true, _) => usize::MAX,
            (false, true) => 0,
            (false, false) => self.output.pending() + write_at(),
        };
        if self.has_backlog() || self.reading == Reading::Starved {
            self.reading = Reading::Unread;
        }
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
                if !self.is_stuck() {
                    // If the client has gone, the commands that it has sent still run.
                    self.flush(&shared.aof.flush(engine, &worker.runtime.settings), traffic);
                }
                if !self.output.is_empty() {
                    self.reading = Reading::Backlog;
                    return (at, 0);
                }
                self.session.output_mark = write_at();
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
        if self.writing == Writing::Listed {
            self.writing = Writing::Idle;
        }

        // An administrative command must not answer before it has taken effect everywhere (G5).
        if matches!(self.session.wait, Some(Wait::Barrier(_))) {
            return Next::Stay;
        }
        // After dropped output, the client must not get later replies.
        if self.writing != Writing::Broken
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
        self.writing = Writing::Broken;
        self.hung_up = true;
        self.reading = if self.has_backlog() { Reading::Backlog } else { Reading::Unread };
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
                self.writing = Writing::Stuck;
                return Ok(Next::Stay);
            };

            traffic.writes += 1;
            traffic.net_out += bytes as u64;
            ClientInfo::add(&self.session.info.net_out, bytes as u64);
            self.output.advance(bytes);
            self.session.held.advance(bytes);
        }

        self.writing = if self.socket.finish_write()? { Writing::Idle } else { Writing::Stuck };
        // Any rest of the output waits for the disk, or for a majority of the group.
        if !self.output.is_empty() || self.is_stuck() {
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
        !self.output.is_empty() || (self.socket.has_unsent() && self.writing != Writing::Broken)
    }

    /// Heap bytes that the connection and its session hold. Declares them to the ledger.
    // HOT PATH: a few loads; only new items are visited.
    pub(crate) fn memory(&mut self) -> usize {
        let lists = self.session.memory();
        let input = self.input.len() + self.input.spare_capacity();
        let ranges = self.parser.memory_bytes();
        let relay = self.relay().map_or(0, |relay| relay.memory_bytes());

        let is_trusted = self.session.authenticated && self.session.import.is_none();
        let large = if is_trusted && self.input.has_large_command() { occupied(input) } else { 0 };
        self.held_large_input.set(large);
        self.held_input.set(occupied(input) - large + ranges);
        // The large strings in the output are shared with the keys.
        self.held_output.set(self.output.allocated() + relay);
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
