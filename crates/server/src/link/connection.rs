//! One connection of a replica to its primary.
//!
//! The link thread runs the handshake ([`ochre_replication::link`]), receives a snapshot
//! ([`super::transfer`]) and applies the stream. Reads and writes block for at most [`TIMEOUT`], so
//! timers and requests are checked several times a second.
//!
//! **Keeping up.** A batch has the bytes that have arrived, up to about [`READ_SIZE`]. Further data
//! waits in the kernel's buffer. A small batch runs on this thread, beside the loops that serve
//! readers. A large one shows a lag, and runs on several ([`ochre_engine::request::parallel`]).
//!
//! **After each batch**, in this order: the append-only file is written, as a loop does at the end
//! of its iteration; loops with replicas of our own are woken; an acknowledgement goes out when the
//! primary asked for one.
//!
//! Failure: any error ends the connection. [`super::replica`] opens the next one.

use std::convert::Infallible;
use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ochre_base::trace::{self, Trace};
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
use ochre_os::thread;
use ochre_replication::group::{Machine, NodeId};
use ochre_replication::lineage::{Lineage, Point};
use ochre_replication::link::{Event, Failure, Link, Progress, Received, ReplicaHandshake};

use super::error::LinkError;
use super::pseudo_client::pseudo_client;
use super::safety_copy::SafetyCopy;
use super::{Services, transfer};
use crate::process::log;

/// The timeout of a read or write, after which timers and requests are checked.
pub(super) const TIMEOUT: Duration = Duration::from_millis(100);
/// The shortest silence after which a link of a group is opened again, in milliseconds.
const GROUP_SILENCE_MS: i64 = 3000;
/// Polling interval while DEBUG SLEEP suspends the server.
pub(super) const SUSPENDED_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Maximum stream bytes buffered while writes are paused. The primary holds the rest.
const PAUSED_MAX: usize = 64 << 20;
/// Maximum bytes per socket read.
const READ_SIZE: usize = WINDOW_BYTES;
/// The size of a read after which more data has probably arrived. TLS returns no more at a time.
const LARGE_READ: usize = 16 << 10;
/// Input buffer capacity retained between batches.
const INPUT_CAPACITY: usize = 1 << 20;

/// Resources of the link thread.
pub(super) struct LinkContext {
    pub(super) engine: &'static Engine,
    pub(super) services: Services,
    pub(super) lazy_free: LazyFree,
}

/// One connection with the primary.
pub(super) struct PrimaryConnection<'w> {
    pub(super) context: &'w LinkContext,
    /// The role version that this connection belongs to.
    pub(super) version: u64,
    /// Whether a partial resync is possible.
    pub(super) resumable: &'w mut bool,
    /// The ID in the handshake, if this node takes part in synchronous replication.
    group_id: Option<NodeId>,
    /// The term that the primary has granted, or 0 for none; `None` during the handshake.
    term: Option<u64>,
    safety_copy: &'w mut SafetyCopy,
    stream: Stream,
    link: Link,
    /// Bytes to send.
    out: Vec<u8>,
    /// Bytes received but not yet consumed.
    input: Vec<u8>,
    block: Box<[u8]>,
    info: Arc<ClientInfo>,
}

impl<'w> PrimaryConnection<'w> {
    /// Creates the connection's state, with the first request of the handshake in its output.
    pub(super) fn new(
        context: &'w LinkContext,
        version: u64,
        resumable: &'w mut bool,
        safety_copy: &'w mut SafetyCopy,
        stream: Stream,
        handshake: ReplicaHandshake,
    ) -> Self {
        let now_ms = context.services.clock.now().steady_ms;
        let group_id = handshake.group_status.map(|status| status.id);
        let mut out = Vec::new();
        let link = Link::connected(handshake, now_ms, &mut out);
        let info = Arc::new(pseudo_client(context.engine, &stream, now_ms / 1000));

        Self {
            context,
            version,
            resumable,
            group_id,
            term: None,
            safety_copy,
            stream,
            link,
            out,
            input: Vec::new(),
            block: vec![0; READ_SIZE].into_boxed_slice(),
            info,
        }
    }

    /// Synchronizes the data, which has this lineage, and applies the stream until the link fails.
    pub(super) fn run(mut self, lineage: &Lineage) -> Result<Infallible, LinkError> {
        // The connection is listed as a client while it follows, and must leave the list on any error.
        let ended = self.synchronize(lineage).and_then(|()| self.follow());
        self.context.engine.clients.remove(self.info.id);
        ended
    }

    fn now_ms(&self) -> i64 {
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
        let is_receiving = needs_input && !self.is_paused();
        let received = is_receiving.then(|| engine.primary_link.view().received);
        let received = received.filter(|it| Some(*it) > held);
        Progress { applied, synced, has_diverged: divergence.is_some(), held, received }
    }

    /// Keeps the link to the primary alive until the safety copy allows dropping the old data.
    pub(super) fn await_copy(&mut self) -> Result<(), LinkError> {
        while !self.safety_copy.await_end(TIMEOUT) {
            self.tick()?;
        }
        Ok(())
    }

    /// Runs the link's periodic tasks.
    pub(super) fn tick(&mut self) -> Result<(), LinkError> {
        self.check()?;
        let now_ms = self.now_ms();
        self.link.tick(self.progress(), now_ms, &mut self.out)?;
        self.send()
    }

    /// Sends the output. Waits up to `repl-timeout` for a primary that does not read.
    fn send(&mut self) -> Result<(), LinkError> {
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

    /// Waits briefly for input and returns the byte count.
    fn read(&mut self) -> Result<usize, LinkError> {
        self.tick()?;
        match read_available(&mut self.stream, &mut self.block) {
            Ok(0) => Err(LinkError::Closed),
            Ok(bytes) => {
                self.input.extend_from_slice(&self.block[..bytes]);
                self.info.net_in.fetch_add(bytes as u64, Ordering::Relaxed);
                self.context.engine.replicas.bytes_in.fetch_add(bytes as u64, Ordering::Relaxed);
                Ok(bytes)
            }
            Err(error) if is_silence(&error) => self.check_silence().map(|()| 0),
            Err(error) => Err(error.into()),
        }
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
    fn synchronize(&mut self, lineage: &Lineage) -> Result<(), LinkError> {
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
                    self.safety_copy.begin(engine, lineage, relation);
                    announced = Some((id, offset));
                }
                Event::PayloadBegins { total } => {
                    let Some((id, offset)) = announced.take() else {
                        return Err(LinkError::PayloadTooEarly);
                    };
                    transfer::receive(self, id, offset, total)?;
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
    fn follow(&mut self) -> Result<Infallible, LinkError> {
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
                has_unapplied = self.apply(&mut applier)?;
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
        self.read()
    }

    /// Applies all complete commands in the input buffer. Returns true if a pause has stopped one.
    fn apply(&mut self, applier: &mut Applier) -> Result<bool, LinkError> {
        let engine = self.context.engine;
        let now = self.context.services.clock.now();

        let is_paused = {
            let batch = engine.primary_link.begin_batch(self.version).ok_or(LinkError::Obsolete)?;
            let (done, is_paused) = applier.run(&batch, &mut self.input, now);
            self.input.drain(..done.consumed);
            if done.broken {
                return Err(LinkError::BadStream);
            }
            self.input.reserve(done.wanted.saturating_sub(self.input.len()));
            is_paused
        };
        if self.input.is_empty() {
            self.input.shrink_to(INPUT_CAPACITY);
        }

        if self.group_id.is_some() && group::with(engine, |machine| machine.is_diverged()) {
            let services = self.context.services;
            services.identity.store(engine, services.aof, 0)?;
            return Err(LinkError::Diverged);
        }

        // The AOF comes first, because an acknowledgement may say that the batch is stored.
        engine.host.write_log(engine, &engine.settings());
        replication::wake_loops(engine, None);

        self.info.last_seen.store(now.steady_ms / 1000, Ordering::Relaxed);
        self.info.query_bytes.store(self.input.len() as u64, Ordering::Relaxed);

        if applier.was_asked() {
            self.link.acknowledge(self.progress(), now.steady_ms, &mut self.out);
            self.send()?;
        }
        Ok(is_paused)
    }
}

/// Reads once, and after a large read also takes the further bytes that have arrived.
fn read_available(stream: &mut Stream, into: &mut [u8]) -> io::Result<usize> {
    let mut filled = stream.read(into)?;
    if filled < LARGE_READ || filled == into.len() {
        return Ok(filled);
    }

    // A closed or broken connection shows again at the next call.
    stream.socket().set_nonblocking(true)?;
    while filled < into.len()
        && let Ok(bytes @ 1..) = stream.read(&mut into[filled..])
    {
        filled += bytes;
    }
    stream.socket().set_nonblocking(false)?;
    Ok(filled)
}
