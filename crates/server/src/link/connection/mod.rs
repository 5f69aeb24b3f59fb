//! One connection of a replica to its primary.
//!
//! The link thread runs the handshake ([`ochre_replication::link`]), receives a snapshot
//! ([`super::transfer`]) and applies the stream. Reads and writes block for at most [`TIMEOUT`], so
//! timers and requests are checked several times a second.
//!
//! **A full synchronization** keeps the link thread busy for long: it flushes, loads, compresses and
//! syncs files. So a second thread attends to the connection meanwhile ([`attend`]). It sends the signs of
//! life, and reads the stream into a [`StreamBuffer`]. That buffer is applied even if the connection has
//! broken, because the primary no longer has those bytes.
//!
//! **Keeping up.** A batch has the bytes that have arrived, up to a few times [`READ_SIZE`]. Further data
//! waits in the kernel's buffer. A small batch runs on this thread, beside the loops that serve
//! readers. A large one shows a lag, and runs on several ([`ochre_engine::request::parallel`]).
//! If the lag lasts for [`LAG_BYTES`], the link reads ahead into a [`StreamBuffer`] too. Reading is much
//! cheaper than applying, so a burst of the primary's loops then costs no full synchronization.
//!
//! **At the limit of its memory** the replica waits ([`memory`]).
//!
//! **After each batch**, in this order: the append-only file is written, as a loop does at the end
//! of its iteration; loops with replicas of our own are woken; an acknowledgement goes out when the
//! primary asked for one.
//!
//! Failure: any error ends the connection. [`super::replica`] opens the next one.

mod memory;

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ochre_base::clock::SteadyTime;
use ochre_base::ledger::{self, Held, holder};
use ochre_base::trace::{self, Trace};
use ochre_config::Settings;
use ochre_config::special::CLASS_REPLICA;
use ochre_engine::actions::{failover, group, history, replication};
use ochre_engine::engine::Engine;
use ochre_engine::request::apply::Applier;
use ochre_engine::request::parallel::WINDOW_BYTES;
use ochre_engine::state::clients::ClientInfo;
use ochre_engine::state::mailbox::Message;
use ochre_engine::state::pause::Pause;
use ochre_engine::state::primary_link::{Incoming, LinkState};
use ochre_keyspace::lazyfree::LazyFree;
use ochre_net::client::{Stream, is_silence};
use ochre_os::sync::Mutex;
use ochre_os::thread;
use ochre_replication::group::{Machine, NodeId};
use ochre_replication::interleave::{Budget, StreamBuffer};
use ochre_replication::lineage::{Lineage, Point};
use ochre_replication::link::{Event, Failure, Link, Progress, Received, ReplicaHandshake};

use super::Services;
use super::error::LinkError;
use super::pseudo_client::pseudo_client;
use super::safety_copy::SafetyCopy;
use super::transfer::{self, FullSync};
use crate::persist::spool::Spool;
use crate::process::log;

/// The timeout of a read or write, after which timers and requests are checked.
pub(super) const TIMEOUT: Duration = Duration::from_millis(100);
/// The shortest silence after which a link of a group is opened again, in milliseconds.
const GROUP_SILENCE_MS: i64 = 3000;
/// Polling interval while DEBUG SLEEP suspends the server.
pub(super) const SUSPENDED_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Maximum stream bytes buffered while writes are paused. The primary holds the rest.
const PAUSED_MAX: usize = 64 << 20;
/// The room for one read from the socket, in bytes.
const READ_SIZE: usize = WINDOW_BYTES;
/// The size of a read after which more data has probably arrived. TLS returns no more at a time.
const LARGE_READ: usize = 16 << 10;
/// Input buffer capacity retained between batches. No more is read ahead of a load.
const INPUT_CAPACITY: usize = 1 << 20;
/// The bytes of large batches in a row after which the link reads ahead. That costs a further copy.
const LAG_BYTES: usize = 4 << 20;
/// The most reads into the buffer for each chunk that is applied from it.
const READS_AHEAD_MAX: usize = 16;
/// The time between two visits of the thread that attends to a connection, while nothing arrives.
const ATTEND_INTERVAL: Duration = Duration::from_millis(10);

/// The most bytes of the stream that this replica may buffer.
pub(super) fn buffer_limit(settings: &Settings) -> u64 {
    let output_limit = settings.output_limits[CLASS_REPLICA].hard_bytes;
    let limits = [settings.replica.full_sync_buffer_bytes, output_limit];
    limits.into_iter().find(|bytes| *bytes > 0).unwrap_or(u64::MAX)
}

/// Resources of the link thread.
pub(super) struct LinkContext {
    pub(super) engine: &'static Engine,
    pub(super) services: Services,
    pub(super) lazy_free: LazyFree,
}

/// This replica's data, as the link thread knows it from one connection to the next.
pub(super) struct OwnData<'w> {
    pub(super) lineage: &'w Lineage,
    /// Whether a partial resync is possible.
    pub(super) resumable: &'w mut bool,
    pub(super) safety_copy: &'w mut SafetyCopy,
}

/// One connection with the primary.
pub(super) struct PrimaryConnection<'w> {
    context: &'w LinkContext,
    /// The role version that this connection belongs to.
    version: u64,
    /// The ID in the handshake, if this node takes part in synchronous replication.
    group_id: Option<NodeId>,
    /// The term that the primary has granted, or 0 for none; `None` during the handshake.
    term: Option<u64>,
    stream: Stream,
    link: Link,
    /// Bytes to send.
    out: Vec<u8>,
    /// Bytes received but not yet consumed.
    input: Vec<u8>,
    /// The stream that comes beside a snapshot or during a lag, until all of it has been applied.
    buffer: Option<StreamBuffer>,
    /// With `maxdisk`, the older part of what has come beside a snapshot. While it has any, so has `buffer`.
    spool: Option<Spool>,
    /// The bytes of the latest reads that were all large.
    lag_bytes: usize,
    /// The error of a read ahead. It counts once the input before it has been used.
    read_error: Option<LinkError>,
    /// The last read, while the input has frames of both the snapshot and the stream.
    frames: Vec<u8>,
    /// The next command waits for memory.
    awaits_memory: bool,
    /// The memory of `input`.
    held: Held<holder::Stream>,
    info: Arc<ClientInfo>,
}

impl<'w> PrimaryConnection<'w> {
    /// Creates the connection's state, with the first request of the handshake in its output.
    pub(super) fn new(
        context: &'w LinkContext,
        version: u64,
        stream: Stream,
        handshake: ReplicaHandshake,
    ) -> Self {
        let now_ms = context.services.clock.now().steady_ms;
        let group_id = handshake.group_status.map(|status| status.id);
        let mut out = Vec::new();
        let link = Link::connected(handshake, now_ms, &mut out);
        let info = Arc::new(pseudo_client(context.engine, &stream, now_ms.second()));

        Self {
            context,
            version,
            group_id,
            term: None,
            stream,
            link,
            out,
            input: Vec::new(),
            buffer: None,
            spool: None,
            lag_bytes: 0,
            read_error: None,
            frames: Vec::new(),
            awaits_memory: false,
            held: Held::default(),
            info,
        }
    }

    /// Synchronizes the data, and applies the stream until the link fails.
    pub(super) fn run(mut self, data: OwnData<'_>) -> Result<Infallible, LinkError> {
        // The connection is listed as a client while it follows, and must leave the list on any error.
        let OwnData { lineage, resumable, safety_copy } = data;
        let data = OwnData { lineage, resumable: &mut *resumable, safety_copy };
        let ended = self.synchronize(data).and_then(|()| {
            self.context.engine.primary_link.show(self.version, |view| view.lacks_memory = false);
            self.follow(resumable)
        });
        self.context.engine.clients.remove(self.info.id);
        ended
    }

    fn now_ms(&self) -> SteadyTime {
        self.context.services.clock.now().steady_ms
    }

    /// Fails if the link has been asked to close.
    fn check(&self) -> Result<(), LinkError> {
        let engine = self.context.engine;
        let is_stopping = engine.is_stopping();
        if is_stopping || engine.primary_link.version() != self.version {
            return Err(LinkError::Obsolete);
        }
        if self.info.is_killed.load(Ordering::Relaxed) {
            return Err(LinkError::Killed);
        }

        // In a group, a link is valid for one ID and one term.
        if self.group_id.is_none() && !engine.group.is_on() {
            return Ok(());
        }
        group::with(engine, |machine| {
            if machine.identity().map(|identity| identity.id) != self.group_id {
                return Err(LinkError::NewId);
            }
            if self.term.is_none_or(|term| machine.may_follow(term)) {
                Ok(())
            } else {
                Err(LinkError::Superseded)
            }
        })
    }

    /// Fails if the primary of a group has gone without a FIN. It may be back at another address, and
    /// need this replica long before `repl-timeout`.
    fn check_silence(&self) -> Result<(), LinkError> {
        let engine = self.context.engine;
        // Before the grant of a term, heartbeats may come from the successor of the silent process.
        let is_alive = |machine: &Machine| self.term.is_some() && machine.hears_primary();
        let is_silent = engine.group.has_group_data()
            && self.now_ms() - self.link.last_input_ms()
                > engine.settings().sync_timeout_ms.max(GROUP_SILENCE_MS)
            && group::with(engine, |machine| machine.is_member() && !is_alive(machine));
        if is_silent { Err(LinkError::Silent) } else { Ok(()) }
    }

    /// Fails unless the group's rules let this node take data from the primary.
    fn accept_primary(&mut self) -> Result<(), LinkError> {
        let grant = self.link.grant();
        self.check()?;
        if !group::with(self.context.engine, |machine| machine.open_link(grant)) {
            return Err(Failure::NoLeader.into());
        }

        self.term = Some(grant.map_or(0, |grant| grant.term));
        Ok(())
    }

    /// The offset that counts towards the group's quorum, if the rules let this node give one.
    fn quorum_offset(&self) -> Option<u64> {
        if !self.link.is_streaming() {
            return None;
        }

        let engine = self.context.engine;
        let id = self.group_id?;
        let term = self.term?;
        let offset = engine.host.stored_offset(engine)?;
        group::with(engine, |machine| machine.acknowledge(id, term, offset)).then_some(offset)
    }

    /// Whether the stream has yet to reach the term of the group's leader.
    fn lacks_first_entry(&self) -> bool {
        let own_term = || group::with(self.context.engine, |machine| machine.position().term);
        self.group_id.is_some() && self.term.is_some_and(|term| own_term() < term)
    }

    fn progress(&self) -> Progress {
        let engine = self.context.engine;
        let end = engine.log.end();

        // A replica acknowledges nothing after a write that it has failed to apply.
        let divergence = engine.primary_link.divergence();
        let applied = divergence.as_ref().map_or(end, |first| first.offset.min(end));
        let synced = self.context.services.aof.synced().map(|synced| synced.min(applied));

        // Input is progress only if nothing but more input keeps it from being acknowledged: the rest of a
        // write, or the leader's first entry.
        let held = self.quorum_offset();
        let needs_input = held.map_or_else(|| self.lacks_first_entry(), |held| held == end);
        let is_receiving = needs_input && !self.is_paused() && !self.awaits_memory;
        let received = is_receiving.then(|| engine.primary_link.view().received);
        let received = received.filter(|it| Some(*it) > held);
        Progress { applied, synced, has_diverged: divergence.is_some(), held, received }
    }

    /// Runs the link's periodic tasks.
    pub(super) fn tick(&mut self) -> Result<(), LinkError> {
        self.check()?;
        let now_ms = self.now_ms();
        self.link.tick(self.progress(), now_ms, &mut self.out)?;
        self.send()
    }

    /// Sends the output. A failure must not cost the buffered stream, so it is left to a later read.
    fn send(&mut self) -> Result<(), LinkError> {
        match self.send_all() {
            Err(LinkError::Io(_)) if self.link.is_streaming() && self.buffer.is_some() => {
                self.out.clear();
                Ok(())
            }
            sent => sent,
        }
    }

    /// Waits up to `repl-timeout` for a primary that does not read.
    fn send_all(&mut self) -> Result<(), LinkError> {
        if self.out.is_empty() {
            return Ok(());
        }

        let began_ms = self.now_ms();
        while !self.stream.send_some(&mut self.out)? {
            self.check()?;
            self.check_silence()?;
            if self.now_ms() - began_ms > self.context.engine.settings().repl_timeout_ms {
                return Err(LinkError::Io(io::ErrorKind::TimedOut.into()));
            }
        }
        Ok(())
    }

    /// Waits briefly for input. Returns the number of bytes that it has added to `input`.
    fn read(&mut self) -> Result<usize, LinkError> {
        if self.has_buffered_stream() {
            // A timeout must not cost the buffer.
            self.link.note_input(self.now_ms());
        }
        self.tick()?;
        let before = self.input.len();

        if !self.take_buffered()? {
            if let Some(error) = self.read_error.take() {
                return Err(error);
            }
            if !self.receive(read_available)? {
                self.check_silence()?;
            }
            self.watch_lag(self.input.len() - before);
        }
        Ok(self.input.len() - before)
    }

    /// Begins to buffer the stream if a read of `bytes` shows that the lag lasts.
    fn watch_lag(&mut self, bytes: usize) {
        // A huge command takes large reads without any lag, and would then be in memory twice.
        let is_large = bytes >= READ_SIZE / 2 && self.input.len() <= INPUT_CAPACITY;
        self.lag_bytes =
            if is_large && self.link.is_streaming() { self.lag_bytes + bytes } else { 0 };
        if self.lag_bytes < LAG_BYTES {
            return;
        }
        self.lag_bytes = 0;

        // With back-pressure, it is the full socket that makes the primary's writers wait.
        let settings = self.context.engine.settings();
        if self.group_id.is_none() && settings.backpressure_bytes == 0 {
            self.buffer.get_or_insert_with(|| StreamBuffer::plain(Budget(buffer_limit(&settings))));
        }
    }

    /// Whether the snapshot is loaded, and the buffer has a part of the stream.
    fn has_buffered_stream(&self) -> bool {
        self.link.is_streaming() && self.buffer.as_ref().is_some_and(|buffer| buffer.bytes() > 0)
    }

    /// After the load, moves a part of the buffered stream to `input`. Returns false if there is none.
    fn take_buffered(&mut self) -> Result<bool, LinkError> {
        if !self.link.is_streaming() || self.buffer.is_none() {
            return Ok(false);
        }

        // Otherwise the primary would hold the new writes until the whole buffer is applied.
        for _ in 0..READS_AHEAD_MAX {
            if !self.read_ahead() {
                break;
            }
        }
        let spooled = self.spool.as_mut().map_or(Ok(None), Spool::pop).map_err(LinkError::Spool)?;
        let chunk = spooled.or_else(|| self.buffer.as_mut()?.pop());
        match &chunk {
            Some(chunk) => self.input.extend_from_slice(chunk),
            None if self.buffer.as_ref().is_some_and(StreamBuffer::has_ended) => self.drop_buffer(),
            None => {}
        }
        Ok(chunk.is_some())
    }

    fn drop_buffer(&mut self) {
        self.buffer = None;
        self.spool = None;
    }

    fn spooled_bytes(&self) -> u64 {
        self.spool.as_ref().map_or(0, Spool::bytes)
    }

    /// Moves all of the buffer but its newest chunk to the spool, if there is one.
    fn spool_older_chunks(&mut self) -> io::Result<()> {
        let Some((buffer, spool)) = self.buffer.as_mut().zip(self.spool.as_mut()) else {
            return Ok(());
        };
        while let Some(chunk) = buffer.oldest_of_several() {
            spool.push(chunk)?;
            buffer.pop();
        }
        Ok(())
    }

    /// Lets `read` append to the buffer that takes the input next. Returns false if nothing has arrived.
    fn receive(
        &mut self,
        read: fn(&mut Stream, &mut Vec<u8>) -> io::Result<usize>,
    ) -> Result<bool, LinkError> {
        let Self { stream, input, frames, .. } = self;
        let read = match &mut self.buffer {
            Some(buffer) if buffer.has_ended() => buffer.append(|chunk| read(stream, chunk)),
            Some(buffer) => {
                frames.clear();
                frames.reserve_exact(READ_SIZE);
                let read = read(stream, frames);
                buffer.receive(frames, input)?;
                read
            }
            None => {
                // A huge command has got its room already, which must not double for its last bytes.
                if input.len() <= INPUT_CAPACITY || input.len() == input.capacity() {
                    input.reserve(READ_SIZE);
                }
                read(stream, input)
            }
        };

        let bytes = match read {
            Ok(0) => return Err(LinkError::Closed),
            Ok(bytes) => bytes,
            Err(error) if is_silence(&error) => return Ok(false),
            Err(error) => return Err(error.into()),
        };

        self.spool_older_chunks().map_err(LinkError::Spool)?;
        self.link.note_input(self.now_ms());
        self.info.net_in.fetch_add(bytes as u64, Ordering::Relaxed);
        self.context.engine.replicas.bytes_in.fetch_add(bytes as u64, Ordering::Relaxed);
        Ok(true)
    }

    /// Takes input that has arrived, without waiting, if there is room for it. Returns true if it did.
    fn read_ahead(&mut self) -> bool {
        let room = match &self.buffer {
            // The data grows by the buffered writes, so it must find as much room again.
            Some(buffer) if buffer.has_ended() => {
                (!buffer.is_full(self.spooled_bytes())).then(|| buffer.bytes() as usize)
            }
            _ => (self.input.len() < INPUT_CAPACITY).then_some(0),
        };
        let room = room.and_then(|bytes| ledger::take::<holder::Stream>(bytes).ok());
        if room.is_none() || self.read_error.is_some() {
            // The primary is not silent while this replica does not listen.
            self.link.note_input(self.now_ms());
            return false;
        }

        self.receive(read_at_once).unwrap_or_else(|error| {
            self.read_error = Some(error);
            false
        })
    }

    /// Parses buffered input, reading more until an event occurs.
    fn next(&mut self) -> Result<(Event, usize), LinkError> {
        loop {
            let now_ms = self.now_ms();
            let Received { consumed, event } =
                self.link.receive(&self.input, now_ms, &mut self.out)?;
            match event {
                Some(event) => return Ok((event, consumed)),
                None if consumed > 0 => drop(self.input.drain(..consumed)),
                None if self.buffer.as_ref().is_some_and(StreamBuffer::has_ended) => {
                    return Err(LinkError::PayloadMissing);
                }
                None => drop(self.read()?),
            }
        }
    }

    /// Appends the next snapshot bytes to `into`. Returns true at the end of the snapshot.
    pub(super) fn read_snapshot(&mut self, into: &mut Vec<u8>) -> Result<bool, LinkError> {
        let (event, consumed) = self.next()?;
        let Event::Payload { bytes, is_last } = event else {
            return Err(LinkError::PayloadMissing);
        };

        into.extend_from_slice(&self.input[..bytes]);
        self.input.drain(..consumed);

        let now_ms = self.now_ms();
        self.context.engine.primary_link.show(self.version, |view| {
            view.last_io_ms = now_ms;
            if let Some(incoming) = &mut view.incoming {
                incoming.read_bytes += bytes as u64;
            }
        });
        Ok(is_last)
    }

    /// Publishes that an RDB transfer is in progress.
    pub(super) fn publish_incoming(&self, incoming: Incoming) {
        let now_ms = self.now_ms();
        self.context.engine.primary_link.show(self.version, |view| {
            view.state = LinkState::Sync;
            view.last_io_ms = now_ms;
            view.incoming = Some(incoming);
            view.keeps_data = false;
        });
    }

    /// Runs the handshake and synchronization, up to the start of the command stream.
    fn synchronize(&mut self, data: OwnData<'_>) -> Result<(), LinkError> {
        let OwnData { lineage, resumable, safety_copy } = data;
        let mut announced = None;
        loop {
            let (event, consumed) = self.next()?;

            // Data stays in the buffer for its reader. A reply of the handshake is done with.
            if !matches!(event, Event::Stream | Event::Payload { .. }) {
                self.input.drain(..consumed);
            }

            match event {
                Event::FullSync { id, offset, relation } => {
                    self.accept_primary()?;
                    let engine = self.context.engine;
                    failover::complete(engine, self.version);
                    log::notice(&format!("Full resync from master: {id}:{offset}"));
                    trace::emit(|| Trace::FullSyncStarted);

                    // Of a primary that has not compared the data, only the place is known.
                    let theirs = Lineage::at(id.clone(), Point::Logged(offset));
                    let relation = relation.unwrap_or_else(|| lineage.compare(&theirs));
                    safety_copy.begin(engine, lineage, relation);
                    announced = Some((id, offset));

                    self.buffer = self.link.budget().map(StreamBuffer::new);
                    if let Some(buffer) = &mut self.buffer {
                        let settings = engine.settings();
                        self.spool =
                            (settings.maxdisk > 0).then(|| Spool::new(settings.cold_dir.clone()));
                        buffer.receive(&std::mem::take(&mut self.input), &mut self.input)?;
                    }
                }
                Event::PayloadBegins { total } => {
                    let Some((id, offset)) = announced.take() else {
                        return Err(LinkError::PayloadTooEarly);
                    };
                    let Self { context, version, .. } = *self;
                    attend(self, |connection| {
                        let mut sync =
                            FullSync { context, version, resumable, safety_copy, connection };
                        transfer::receive(&mut sync, id, offset, total)
                    })?;
                    let spooled = self.spooled_bytes();
                    if let Some(bytes @ 1..) = self.buffer.as_ref().map(|it| it.bytes() + spooled) {
                        log::notice(&format!(
                            "MASTER <-> REPLICA sync: Applying {bytes} bytes of the stream that \
                             came beside the snapshot"
                        ));
                    }

                    let now_ms = self.now_ms();
                    self.link.loaded(self.progress(), now_ms, &mut self.out);
                    return Ok(());
                }
                Event::Continue { id } => {
                    self.accept_primary()?;
                    failover::complete(self.context.engine, self.version);
                    self.rename(id)?;
                    log::notice(
                        "MASTER <-> REPLICA sync: Master accepted a Partial Resynchronization.",
                    );
                    return Ok(());
                }
                Event::Stream | Event::Payload { .. } => {
                    return Err(LinkError::DataTooEarly);
                }
            }
        }
    }

    /// Continues after a partial resync, adopting the new replication ID if given.
    fn rename(&self, id: Option<String>) -> Result<(), LinkError> {
        let Some(id) = id else { return Ok(()) };
        let engine = self.context.engine;
        let _batch = engine.primary_link.begin_batch(self.version).ok_or(LinkError::Obsolete)?;
        let _all = engine.shards.lock_all();
        log::notice(&format!("Master replication ID changed to {id}"));
        history::rename(engine, id);
        Ok(())
    }

    /// Applies the replication stream until the link ends.
    fn follow(&mut self, resumable: &mut bool) -> Result<Infallible, LinkError> {
        let context = self.context;
        let (_, db) = context.engine.log.begin_reader();
        let mut applier =
            Applier::new(context.engine, context.lazy_free.clone(), Arc::clone(&self.info), db);

        // Until now the link would look like a normal client, which sentinels kill.
        context.engine.clients.add(Arc::clone(&self.info), usize::MAX);
        let now_ms = self.now_ms();
        context.engine.primary_link.show(self.version, |view| {
            view.state = LinkState::Connected;
            view.keeps_data = false;
            view.incoming = None;
            view.last_io_ms = now_ms;
            view.received = context.engine.log.end();
        });

        // Disconnected sub-replicas may now reconnect; event loops close those of an older epoch.
        context.engine.send_to_all(|| Message::Wake);

        // The first acknowledgement comes only now. If it fails, the data must count as this
        // primary's all the same.
        self.send()?;

        // During a pause, input is buffered and not applied.
        let mut new_bytes = self.input.len();
        let mut has_unapplied = false;
        loop {
            if new_bytes > 0 {
                self.record_input(new_bytes)?;
                has_unapplied = true;
            }
            if has_unapplied && !self.is_paused() {
                has_unapplied = self.apply(&mut applier, resumable)?;
            }
            new_bytes = if has_unapplied { self.read_while_paused()? } else { self.read()? };
        }
    }

    /// Accounts for newly received stream bytes.
    fn record_input(&mut self, new_bytes: usize) -> Result<(), LinkError> {
        // This only refreshes the timeout: in this phase all bytes belong to the stream.
        let from = self.input.len() - new_bytes;
        let now_ms = self.now_ms();
        self.link.receive(&self.input[from..], now_ms, &mut self.out)?;
        self.context.engine.primary_link.show(self.version, |view| {
            view.last_io_ms = now_ms;
            view.received += new_bytes as u64;
        });
        Ok(())
    }

    /// Whether CLIENT PAUSE or DEBUG SLEEP suspends applying the stream.
    fn is_paused(&self) -> bool {
        let engine = self.context.engine;
        engine.pause(self.now_ms()) != Pause::Off || engine.primary_link.is_halted()
    }

    /// Buffers input while paused and returns the byte count. Reads nothing during DEBUG SLEEP.
    fn read_while_paused(&mut self) -> Result<usize, LinkError> {
        if self.context.engine.primary_link.is_halted() || self.input.len() >= PAUSED_MAX {
            self.check()?;
            thread::sleep(SUSPENDED_POLL_INTERVAL);
            return Ok(0);
        }

        if self.awaits_memory {
            return self.pause_for_memory().map(|()| 0);
        }

        // `input` ends with the connection, so the buffered stream stays where it is.
        if self.has_buffered_stream() {
            if !self.read_ahead() {
                thread::sleep(ATTEND_INTERVAL);
            }
            self.link.note_input(self.now_ms());
            return self.tick().map(|()| 0);
        }
        self.read()
    }

    /// Applies all complete commands in the input buffer. Returns true if a pause or a lack of memory has stopped one.
    fn apply(&mut self, applier: &mut Applier, resumable: &mut bool) -> Result<bool, LinkError> {
        let engine = self.context.engine;
        let now = self.context.services.clock.now();

        let is_paused = {
            let batch = engine.primary_link.begin_batch(self.version).ok_or(LinkError::Obsolete)?;
            let (done, is_paused) = applier.run(&batch, &mut self.input, now);
            self.input.drain(..done.consumed);
            if done.broken {
                return Err(LinkError::BadStream);
            }
            is_paused || !self.make_room_for(done.wanted, applier)
        };
        if self.input.is_empty() {
            self.input.shrink_to(INPUT_CAPACITY);
        }
        self.held.set(self.input.capacity());
        self.note_memory_wait(applier.memory_wait());

        let lacked = engine.primary_link.take_lack();
        *resumable &= lacked.is_none();
        if self.group_id.is_some() && group::with(engine, |machine| machine.is_diverged()) {
            let services = self.context.services;
            services.identity.store(engine, services.aof, 0)?;
            return Err(LinkError::Diverged);
        }

        // The AOF comes first, because an acknowledgement may say that the batch is stored.
        engine.host.write_log(engine, &engine.settings());
        replication::wake_loops(engine, None);

        self.info.last_seen.store(now.steady_ms.second(), Ordering::Relaxed);
        self.info.query_bytes.store(self.input.len() as u64, Ordering::Relaxed);

        if let Some(bytes) = self.room_after_gap(lacked) {
            self.await_room(bytes, applier)?;
            return Err(LinkError::Gap);
        }

        if applier.was_asked() {
            self.link.acknowledge(self.progress(), now.steady_ms, &mut self.out);
            self.send()?;
        }
        Ok(is_paused)
    }
}

/// Runs `work`, while another thread keeps the connection alive and reads ahead.
fn attend<'w>(
    connection: &mut PrimaryConnection<'w>,
    work: impl FnOnce(&Mutex<&mut PrimaryConnection<'w>>) -> Result<(), LinkError>,
) -> Result<(), LinkError> {
    let connection = Mutex::new(connection);
    let is_done = AtomicBool::new(false);

    let keep_alive = || {
        while !is_done.load(Ordering::Relaxed) {
            // A thread that holds the connection keeps it alive itself.
            let has_read = connection.try_lock().is_some_and(|mut connection| {
                let has_read = connection.read_ahead();
                // The link thread meets the same error at its next tick.
                connection.tick().is_ok() && has_read
            });
            if !has_read {
                thread::sleep(ATTEND_INTERVAL);
            }
        }
    };

    thread::scope(|scope| {
        scope.spawn("link-attend", keep_alive)?;
        let result = work(&connection);
        is_done.store(true, Ordering::Relaxed);
        result
    })
}

/// Appends the bytes that have arrived, without waiting for any. `into` has spare capacity.
fn read_at_once(stream: &mut Stream, into: &mut Vec<u8>) -> io::Result<usize> {
    stream.socket().set_nonblocking(true)?;
    let mut read = stream.read_appending(into);

    // TLS returns one record at a time. A closed or broken connection shows again at the next call.
    while let Ok(filled @ 1..READ_SIZE) = &mut read
        && into.len() < into.capacity()
        && let Ok(bytes @ 1..) = stream.read_appending(into)
    {
        *filled += bytes;
    }
    stream.socket().set_nonblocking(false)?;
    read
}

/// Reads once, and after a large read also takes the further bytes that have arrived.
fn read_available(stream: &mut Stream, into: &mut Vec<u8>) -> io::Result<usize> {
    let before = into.len();
    let filled = stream.read_appending(into)?;
    if !(LARGE_READ..READ_SIZE).contains(&filled) || into.len() == into.capacity() {
        return Ok(filled);
    }

    // An error shows again at the next call.
    drop(read_at_once(stream, into));
    Ok(into.len() - before)
}
