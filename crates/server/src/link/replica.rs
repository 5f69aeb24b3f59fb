//! The replica link thread, which replicates from this server's primary.
//!
//! The thread waits for a primary ([`ochre_engine::state::primary_link`]) and for all event loops
//! to adopt the replica role. It then connects, runs the handshake ([`ochre_replication::link`]),
//! receives a snapshot ([`super::transfer`]) and applies the stream. It reconnects until the
//! primary changes. Reads block for at most [`TIMEOUT`], so timers and requests are checked
//! several times a second.
//!
//! **Keeping up.** A batch has the bytes that have arrived, up to about [`READ_SIZE`]. Further data
//! waits in the kernel's buffer. A small batch runs on this thread, beside the loops that serve
//! readers. A large one shows a lag, and runs on several ([`ochre_engine::request::parallel`]).
//!
//! **After each batch**, in this order: the append-only file is written, as a loop does at the end
//! of its iteration; loops with replicas of our own are woken; an acknowledgement goes out when the
//! primary asked for one.
//!
//! With `tls-replication yes` the link uses TLS. `repl-timeout` bounds the handshake, and the TLS
//! port is announced if there is one. Changes to that directive or to certificates apply to the
//! next connection.
//!
//! Failure: any error is logged and closes the link. The thread reconnects after the pause that
//! [`Follower`] chooses, and resumes from the applied offset. An incomplete
//! transaction is discarded and received again from its start.

use std::convert::Infallible;
use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ochre_base::trace::{self, Trace};
use ochre_config::Settings;
use ochre_engine::actions::{failover, group, history, replication, restart};
use ochre_engine::engine::Engine;
use ochre_engine::request::apply::Applier;
use ochre_engine::request::parallel::WINDOW_BYTES;
use ochre_engine::state::clients::ClientInfo;
use ochre_engine::state::mailbox::Message;
use ochre_engine::state::pause::Pause;
use ochre_engine::state::primary_link::{Freshness, Incoming, LinkState, Primary};
use ochre_keyspace::lazyfree::LazyFree;
use ochre_net::client::{Stream, is_silence};
use ochre_os::net::{Socket, resolve};
use ochre_os::thread;
use ochre_replication::follower::{Disconnect, EAGER_RETRY, Follower, RETRY};
use ochre_replication::group::{Machine, NodeId};
use ochre_replication::lineage::{Lineage, Point};
use ochre_replication::link::{Event, Failure, Link, Progress, Received, ReplicaHandshake};

use super::pseudo_client::pseudo_client;
use super::safety_copy::SafetyCopy;
use super::{Services, transfer};
use crate::persist::load::RdbError;
use crate::process::{log, reason};

/// Read timeout, after which timers and requests are checked.
const TIMEOUT: Duration = Duration::from_millis(100);
/// Connect timeout.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Connect timeout in a group. A new leader cannot serve until this thread is free to turn to it.
const GROUP_CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// The shortest silence after which a link of a group is opened again, in milliseconds.
const GROUP_SILENCE_MS: i64 = 3000;
/// Polling interval while DEBUG SLEEP suspends the server.
const SUSPENDED_POLL_INTERVAL: Duration = Duration::from_millis(20);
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

/// The reason that the link to the primary has ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum LinkError {
    #[error("the primary changed or the server is shutting down")]
    Obsolete,
    #[error("this node knows a later term of its group")]
    Superseded,
    #[error("the primary sends neither data nor heartbeats")]
    Silent,
    #[error("a write of the group has failed on this node")]
    Diverged,
    #[error("this node's ID in its group has changed")]
    NewId,
    #[error("the primary's snapshot is older than this node's data, or is of another group")]
    OlderSnapshot,
    #[error("{}", reason(.0))]
    Io(io::Error),
    #[error("the host name resolves to no address")]
    NoAddress,
    #[error("Error condition on socket for SYNC: {}", reason(.0))]
    Unreachable(io::Error),
    #[error("Error condition on socket for SYNC: TLS: {}", reason(.0))]
    Tls(io::Error),
    #[error("Error condition on socket for SYNC: TLS: handshake timed out")]
    TlsTimeout,
    #[error("closed by CLIENT KILL")]
    Killed,
    #[error("connection closed by the primary")]
    Closed,
    #[error("protocol error: expected RDB payload")]
    PayloadMissing,
    #[error("protocol error: RDB payload before +FULLRESYNC")]
    PayloadTooEarly,
    #[error("protocol error: data before the sync started")]
    DataTooEarly,
    #[error("protocol error in the replication stream")]
    BadStream,
    /// The payload is no RDB that this server can read. The old data stays.
    #[error("the primary's snapshot cannot be loaded: {0}")]
    NoSnapshot(RdbError),
    #[error("Failed trying to load the MASTER synchronization DB: {0}")]
    Unreadable(RdbError),
    /// The state machine of the protocol has ended the link.
    #[error("{0}")]
    Failed(Failure),
}

impl From<io::Error> for LinkError {
    fn from(error: io::Error) -> Self {
        LinkError::Io(error)
    }
}

impl From<Failure> for LinkError {
    fn from(failure: Failure) -> Self {
        LinkError::Failed(failure)
    }
}

/// State of the replica link thread across connections.
pub(super) struct LinkThread {
    context: LinkContext,
    /// The last role version handled.
    version: u64,
    /// Whether the data matches the log's end offset, allowing a partial resync; `None` if not yet
    /// determined.
    resumable: Option<bool>,
    follower: Follower,
    safety_copy: SafetyCopy,
    /// The time at which the link went down, in steady milliseconds.
    down_since_ms: i64,
}

impl LinkThread {
    pub(super) fn new(engine: &'static Engine, services: Services, lazy_free: LazyFree) -> Self {
        Self {
            context: LinkContext { engine, services, lazy_free },
            version: 0,
            resumable: None,
            follower: Follower::new(false),
            safety_copy: SafetyCopy::default(),
            down_since_ms: 0,
        }
    }

    /// Runs until the process ends.
    pub(super) fn run(mut self) {
        let engine = self.context.engine;
        let mut pause = RETRY;
        while !engine.is_stopping() {
            let timeout = std::mem::replace(&mut pause, RETRY);
            let (primary, version) = engine.primary_link.await_change(self.version, timeout);
            let Some(primary) = primary else {
                self.version = version;
                continue;
            };

            // The server has a new primary, so the back-off begins again.
            if version != self.version {
                let is_from_start = self.resumable.is_none() && engine.log.follows();
                if !self.step_down(version) {
                    continue;
                }
                self.version = version;
                self.follower = Follower::new(is_from_start);
                self.down_since_ms = self.now_ms();
            }

            if engine.primary_link.is_halted() {
                pause = SUSPENDED_POLL_INTERVAL;
                continue;
            }

            let began_ms = self.now_ms();
            let Err(error) = self.replicate(&primary);
            pause = self.handle_disconnect(&error, began_ms);
        }
    }

    fn now_ms(&self) -> i64 {
        self.context.services.clock.now().steady_ms
    }

    /// Handles the end of a connection attempt, and returns the delay before the next one.
    fn handle_disconnect(&mut self, error: &LinkError, began_ms: i64) -> Duration {
        let engine = self.context.engine;
        let now_ms = self.now_ms();
        let was_linked = engine.primary_link.is_linked();

        let pause = self.follower.pause_after(match error {
            // The next leader ends this pause.
            LinkError::Superseded => Disconnect::Failed,
            _ if was_linked => Disconnect::Linked(Duration::from_millis(now_ms.abs_diff(began_ms))),
            LinkError::Unreachable(_) => Disconnect::Unreachable,
            LinkError::NoSnapshot(_) | LinkError::Unreadable(_) => Disconnect::Unreadable,
            _ => Disconnect::Failed,
        });
        // All clients wait for a candidate's catch-up.
        let is_catching_up = !engine.primary_link.is_on() && engine.group.is_on();
        let pause = if is_catching_up && pause == RETRY { EAGER_RETRY } else { pause };

        self.log_disconnect(error, was_linked, pause);

        // Some errors settle a running FAILOVER, or call for a new attempt at once.
        match error {
            // The link broke before the target's earlier reply.
            LinkError::Failed(Failure::AlreadyPrimary) => failover::complete(engine, self.version),
            // The target has taken over, and is still a candidate.
            LinkError::Failed(Failure::NoLeader) => failover::complete(engine, self.version),
            LinkError::NewId => engine.primary_link.retry_now(),
            LinkError::Failed(Failure::Refused(why)) => {
                failover::refused(engine, self.version, why);
            }
            _ => {}
        }

        // A failover skips a replica whose link has long been down. One that is ahead is not stale.
        let keeps_data = matches!(error, LinkError::Failed(Failure::NoHistory));
        if was_linked || keeps_data {
            self.down_since_ms = now_ms;
        }
        engine.primary_link.show(self.version, |view| {
            view.state = LinkState::Connect;
            view.incoming = None;
            view.down_since_ms = self.down_since_ms;
            view.keeps_data = keeps_data;
            if keeps_data {
                view.freshness = Freshness::At(now_ms);
            }
        });
        pause
    }

    fn log_disconnect(&self, error: &LinkError, was_linked: bool, pause: Duration) {
        match error {
            LinkError::Obsolete => {}
            LinkError::Failed(Failure::NoHistory) => {
                // Only the first of these attempts is logged.
                if self.context.engine.primary_link.view().keeps_data {
                    return;
                }
                log::warning(&format!(
                    "The primary has restarted without data that this replica has. Keeping the data \
                     for up to {} seconds, so that a failover can save it.",
                    restart::YIELD_MS / 1000
                ));
                trace::emit(|| Trace::ReplicaKeepsData);
            }
            LinkError::NoSnapshot(_) | LinkError::Unreadable(_) => {
                let seconds = pause.as_secs();
                log::warning(&format!("MASTER sync: {error}. Trying again in {seconds} s."));
            }
            _ => {
                let prefix = if was_linked { "Connection with master lost" } else { "MASTER sync" };
                log::warning(&format!("{prefix}: {error}"));
            }
        }
    }

    /// Whether a failover could make this replica the primary, if it proves to be ahead.
    fn would_keep_data(&self, settings: &Settings) -> bool {
        let engine = self.context.engine;
        let is_electable = if settings.cluster.enabled {
            !settings.cluster.no_failover
        } else {
            settings.replica.priority != 0 && engine.is_watched_by_sentinels()
        };
        is_electable
            && settings.restart_protection
            && self.follower.has_its_data()
            && self.resumable == Some(true)
            && engine.primary_link.divergence().is_none()
    }

    /// Waits for the client writes in progress, then switches the replication log to the primary's
    /// stream. Returns false if the primary changed meanwhile.
    fn step_down(&mut self, version: u64) -> bool {
        let engine = self.context.engine;
        let Some(_batch) = engine.primary_link.begin_batch(version) else { return false };
        let _all = engine.shards.lock_all();

        if engine.log.follows() {
            // The data came from another primary, or from the file loaded at startup.
            self.resumable.get_or_insert(true);
        } else {
            self.resumable = Some(engine.log.is_on());
            history::follow(engine);
        }
        true
    }

    /// Connects to the primary, synchronizes, and applies its stream until the link fails.
    fn replicate(&mut self, primary: &Primary) -> Result<Infallible, LinkError> {
        let engine = self.context.engine;
        let Primary { host, port } = primary;
        log::notice(&format!("Connecting to MASTER {host}:{port}"));
        trace::emit(|| Trace::ConnectingToPrimary { host: host.clone() });
        engine.primary_link.show(self.version, |view| {
            view.state = LinkState::Connecting;
            view.down_since_ms = self.down_since_ms;
        });

        let source = engine.settings().bind_source.clone();
        let connect_timeout =
            if engine.group.is_on() { GROUP_CONNECT_TIMEOUT } else { CONNECT_TIMEOUT };
        let tcp = connect(primary, source.as_deref(), connect_timeout)?;

        // Connecting can take seconds, so the settings are read again.
        let runtime = engine.runtime();
        let settings = &runtime.settings;
        configure_socket(&tcp, settings)?;
        let stream = self.wrap_in_tls(host, tcp, settings)?;

        let lineage = history::lineage(engine);
        let handshake = self.prepare_handshake(settings, &lineage)?;
        log::notice("MASTER <-> REPLICA sync started");
        engine.primary_link.show(self.version, |view| view.state = LinkState::Handshake);

        // The connection is listed as a client while it follows, and must leave the list on any error.
        let mut connection = self.start_handshake(stream, handshake);
        let ended = connection.synchronize(&lineage).and_then(|()| connection.follow());
        engine.clients.remove(connection.info.id);
        ended
    }

    /// Decides whether to ask for a partial resync, and describes this replica for its primary.
    fn prepare_handshake(
        &mut self,
        settings: &Settings,
        lineage: &Lineage,
    ) -> Result<ReplicaHandshake, LinkError> {
        let LinkContext { engine, services, .. } = self.context;
        let keeps_data = self.would_keep_data(settings);
        let group_status = group::with(engine, |machine| machine.status());

        // If the node has a new ID, the old one must leave `sync.id` before a full synchronization
        // replaces the data that it has acknowledged.
        services.identity.store(engine, services.aof, 0)?;

        // A member that synchronizes without being a replica is a candidate that catches up. If its
        // position is unknown, only a full synchronization is sure to give it one.
        let is_catching_up = group_status.is_some() && !engine.primary_link.is_on();
        let has_position = group_status.is_some_and(|status| status.position.is_known());
        let is_diverged = group::with(engine, |machine| machine.is_diverged());
        if is_diverged || (is_catching_up && !has_position) {
            self.resumable = Some(false);
        }
        let is_resumable = self.resumable == Some(true);
        let resume = is_resumable.then(|| (lineage.current.id.clone(), engine.log.end()));

        let replica = &settings.replica;
        let non_empty = |text: &[u8]| (!text.is_empty()).then(|| text.to_vec());
        Ok(ReplicaHandshake {
            port: services.announced_port(settings),
            ip: Some(replica.announce_ip.clone()).filter(|ip| !ip.is_empty()),
            user: non_empty(&replica.user),
            password: non_empty(&replica.password),
            version: ochre_config::VALKEY,
            timeout_ms: settings.repl_timeout_ms,
            takes_over: engine.failover.is_in_progress(),
            lineage: Some(lineage.clone()),
            keeps_data,
            primary_id: engine.cluster.primary_id().filter(|_| !is_catching_up),
            open_slots: engine.cluster.open_slots(),
            group_status,
            is_catching_up,
            resume,
        })
    }

    /// Creates the connection's state, with the first request of the handshake in its output.
    fn start_handshake(
        &mut self,
        stream: Stream,
        handshake: ReplicaHandshake,
    ) -> PrimaryConnection<'_> {
        let now_ms = self.now_ms();
        let group_id = handshake.group_status.map(|status| status.id);
        let mut out = Vec::new();
        let link = Link::connected(handshake, now_ms, &mut out);
        let info = Arc::new(pseudo_client(self.context.engine, &stream, now_ms / 1000));

        PrimaryConnection {
            context: &self.context,
            version: self.version,
            resumable: self.resumable.get_or_insert(false),
            group_id,
            term: None,
            safety_copy: &mut self.safety_copy,
            stream,
            link,
            out,
            input: Vec::new(),
            block: vec![0; READ_SIZE].into_boxed_slice(),
            info,
        }
    }

    /// Wraps a connection in TLS if configured.
    fn wrap_in_tls(
        &self,
        host: &str,
        tcp: Socket,
        settings: &Settings,
    ) -> Result<Stream, LinkError> {
        let engine = self.context.engine;
        let services = self.context.services;
        if !settings.tls.replication {
            return Ok(Stream::new(tcp, None)?);
        }

        let connector = services.listening.tls.connector(host)?;
        let mut stream = Stream::new(tcp, Some(&connector))?;

        // The callback runs whenever a read times out, and may end the handshake.
        let end_ms = services.clock.now().steady_ms.saturating_add(settings.repl_timeout_ms);
        let handshake = stream.drive_handshake(|| {
            let is_stopping = engine.is_stopping();
            if is_stopping || engine.primary_link.version() != self.version {
                return Err(LinkError::Obsolete);
            }
            if services.clock.now().steady_ms > end_ms {
                Err(LinkError::TlsTimeout)
            } else {
                Ok(())
            }
        });

        match handshake {
            Ok(()) => Ok(stream),
            Err(LinkError::Io(error)) => Err(LinkError::Tls(error)),
            Err(other) => Err(other),
        }
    }
}

fn connect(
    primary: &Primary,
    source: Option<&str>,
    timeout: Duration,
) -> Result<Socket, LinkError> {
    let mut failure = LinkError::NoAddress;
    for address in resolve(&primary.host, primary.port)? {
        match Socket::connect(address, source, timeout) {
            Ok(stream) => return Ok(stream),
            Err(error) => failure = LinkError::Unreachable(error),
        }
    }
    Err(failure)
}

fn configure_socket(tcp: &Socket, settings: &Settings) -> io::Result<()> {
    let write_timeout_ms = u64::try_from(settings.repl_timeout_ms).unwrap_or(1).max(1);
    tcp.set_nodelay(settings.repl_no_delay)?;
    tcp.set_read_timeout(Some(TIMEOUT))?;
    tcp.set_write_timeout(Some(Duration::from_millis(write_timeout_ms)))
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

impl PrimaryConnection<'_> {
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

    fn send(&mut self) -> Result<(), LinkError> {
        if !self.out.is_empty() {
            self.stream.write_all(&self.out)?;
            self.out.clear();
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
