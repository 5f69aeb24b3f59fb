//! The replica link thread, which replicates from this server's primary.
//!
//! The thread waits for a primary ([`ochre_engine::state::primary_link`]) and for all event loops
//! to adopt the replica role. It then opens a [`PrimaryConnection`], and reconnects until the
//! primary changes.
//!
//! With `tls-replication yes` the link uses TLS. `repl-timeout` bounds the handshake, and the TLS
//! port is announced if there is one. Changes to that directive or to certificates apply to the
//! next connection.
//!
//! Failure: any error is logged and closes the link. The thread reconnects after the pause that
//! [`Follower`] chooses, and resumes from the applied offset. An incomplete
//! transaction is discarded and received again from its start.

use std::convert::Infallible;
use std::io;
use std::time::Duration;

use ochre_base::clock::SteadyTime;
use ochre_base::ledger::{self, holder};
use ochre_base::memory;
use ochre_base::trace::{self, Trace};
use ochre_config::Settings;
use ochre_config::snapshot::DisklessLoad;
use ochre_engine::actions::{failover, group, history, restart};
use ochre_engine::engine::Engine;
use ochre_engine::state::primary_link::{Freshness, LinkState, Primary};
use ochre_keyspace::lazyfree::LazyFree;
use ochre_net::client::Stream;
use ochre_os::net::Socket;
use ochre_replication::follower::{Disconnect, EAGER_RETRY, Follower, RETRY};
use ochre_replication::group::{Address, Machine};
use ochre_replication::interleave::Offer;
use ochre_replication::lineage::{Lineage, Point};
use ochre_replication::link::{Failure, ReplicaHandshake};

use super::Services;
use super::connection::{
    LinkContext, OwnData, PrimaryConnection, SUSPENDED_POLL_INTERVAL, TIMEOUT, buffer_limit,
};
use super::error::LinkError;
use super::node::{NodeClient, NodeError};
use super::safety_copy::SafetyCopy;
use crate::persist::load::RdbError;
use crate::process::log;

/// Connect timeout.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Connect timeout in a group. A new leader cannot serve until this thread is free to turn to it.
const GROUP_CONNECT_TIMEOUT: Duration = Duration::from_millis(500);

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
    /// The time at which the link went down.
    down_since_ms: SteadyTime,
}

impl LinkThread {
    pub(super) fn new(engine: &'static Engine, services: Services, lazy_free: LazyFree) -> Self {
        Self {
            context: LinkContext { engine, services, lazy_free },
            version: 0,
            resumable: None,
            follower: Follower::new(false),
            safety_copy: SafetyCopy::default(),
            down_since_ms: SteadyTime::ZERO,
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
                // A node that has started without data may lead now. Its hand-over needs its position.
                if engine.group.leader_term().is_some() {
                    self.resumable = Some(true);
                }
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

            if primary.is_unknown() {
                continue;
            }
            if engine.primary_link.is_halted() {
                pause = SUSPENDED_POLL_INTERVAL;
                continue;
            }

            let began_ms = self.now_ms();
            let Err(error) = self.replicate(&primary);
            pause = self.handle_disconnect(&error, began_ms);

            let is_loading = matches!(&error, LinkError::Failed(why) if why.is_loading());
            if is_loading && self.follower.has_its_data() && self.await_load(&primary) {
                pause = Duration::ZERO;
            }
        }
    }

    /// Waits up to [`RETRY`] for the end of a restarted primary's load. Returns whether it has waited.
    ///
    /// The primary's clients come back at that moment. During an ordinary pause, their writes could fill its
    /// backlog, and this replica would need a full synchronization.
    fn await_load(&self, primary: &Primary) -> bool {
        const PERIOD: Duration = Duration::from_millis(10);

        let LinkContext { engine, services, .. } = self.context;
        let tls = engine.settings().tls.replication.then_some(&services.listening.tls);
        let dialled = NodeClient::dial(engine, tls, &primary.host, primary.port, EAGER_RETRY);
        let Ok(mut client) = dialled else { return false };

        let end_ms = self.now_ms() + RETRY.as_millis() as i64;
        let is_wanted = || engine.primary_link.version() == self.version && !engine.is_stopping();
        let mut is_loading = || match client.ask(b"PING\r\n", EAGER_RETRY) {
            Err(NodeError::Refused(reply)) => reply.0.starts_with("LOADING"),
            _ => false,
        };

        let mut has_waited = false;
        while self.now_ms() < end_ms && is_wanted() && is_loading() {
            has_waited = true;
            ochre_os::thread::sleep(PERIOD);
        }
        has_waited
    }

    fn now_ms(&self) -> SteadyTime {
        self.context.services.clock.now().steady_ms
    }

    /// Handles the end of a connection attempt, and returns the delay before the next one.
    fn handle_disconnect(&mut self, error: &LinkError, began_ms: SteadyTime) -> Duration {
        let engine = self.context.engine;
        let now_ms = self.now_ms();
        let was_linked = engine.primary_link.is_linked();
        let was_syncing = engine.primary_link.view().state == LinkState::Sync;

        let pause = self.follower.pause_after(match error {
            // The next leader ends this pause.
            LinkError::Superseded => Disconnect::Failed,
            _ if was_linked => {
                Disconnect::Linked(Duration::from_millis((now_ms - began_ms).unsigned_abs()))
            }
            LinkError::Unreachable(_) | LinkError::Failed(Failure::NotReady(_)) => {
                Disconnect::Unreachable
            }
            // A server that is exiting takes a connection and drops it, and so does a proxy before a dead one.
            LinkError::Closed | LinkError::Io(_) if !was_syncing => Disconnect::Unreachable,
            LinkError::NoSnapshot(_) | LinkError::Unreadable(_) | LinkError::NoSafetyCopy => {
                Disconnect::Unreadable
            }
            _ => Disconnect::Failed,
        });
        // All clients wait for a candidate's catch-up.
        let is_catching_up = !engine.primary_link.is_on() && engine.group.is_on();
        let pause = if is_catching_up && pause == RETRY { EAGER_RETRY } else { pause };

        self.log_disconnect(error, was_linked, pause);

        // Some errors settle a running FAILOVER or catch-up, or call for a new attempt at once.
        match error {
            // The link broke before the target's earlier reply.
            LinkError::Failed(Failure::AlreadyPrimary) => failover::complete(engine, self.version),
            // The target has taken over, and is still a candidate.
            LinkError::Failed(Failure::NoLeader) => failover::complete(engine, self.version),
            LinkError::NoSnapshot(_) | LinkError::Unreadable(_) => {
                group::with(engine, Machine::note_unreadable_snapshot);
            }
            LinkError::Failed(Failure::Redirect(Address { host, port })) => {
                failover::redirect(
                    engine,
                    self.version,
                    Primary { host: host.clone(), port: *port },
                );
            }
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
            view.lacks_memory = matches!(
                error,
                LinkError::NoSnapshot(RdbError::TooLarge(_))
                    | LinkError::Unreadable(RdbError::TooLarge(_))
            );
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
            LinkError::NoSnapshot(_) | LinkError::Unreadable(_) | LinkError::NoSafetyCopy => {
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
            && engine.primary_link.view().freshness != Freshness::Unrelated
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
        let tcp = connect(engine, primary, source.as_deref(), connect_timeout)?;

        // Connecting can take seconds, so the settings are read again.
        let runtime = engine.runtime();
        let settings = &runtime.settings;
        configure_socket(&tcp, settings)?;
        let stream = self.wrap_in_tls(host, tcp, settings)?;

        let mut lineage = history::lineage(engine);
        if engine.loading.is_incomplete() && !engine.loading.is_torn() {
            // A failed load has left no data. The primary must not take that for writes that it lacks.
            lineage.last_write = Point::EMPTY;
        }
        let handshake = self.prepare_handshake(settings, &lineage)?;
        log::notice("MASTER <-> REPLICA sync started");
        engine.primary_link.show(self.version, |view| view.state = LinkState::Handshake);

        let Self { context, version, resumable, safety_copy, .. } = self;
        let resumable = resumable.get_or_insert(false);
        let data = OwnData { lineage: &lineage, resumable, safety_copy };
        PrimaryConnection::new(context, *version, stream, handshake).run(data)
    }

    /// Decides whether to ask for a partial resync, and describes this replica for its primary.
    fn prepare_handshake(
        &mut self,
        settings: &Settings,
        lineage: &Lineage,
    ) -> Result<ReplicaHandshake, LinkError> {
        let LinkContext { engine, services, .. } = self.context;
        let keeps_data = self.would_keep_data(settings);
        let group_status = group::with(engine, |machine| machine.handshake_status());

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
        let name = group::with(engine, |machine| machine.name().cloned());
        let Address { host, port } = name.unwrap_or_else(|| Address {
            host: replica.announce_ip.clone(),
            port: services.announced_port(settings),
        });
        Ok(ReplicaHandshake {
            port,
            ip: Some(host).filter(|host| !host.is_empty()),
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
            stream_offer: replica.interleaves.then(|| stream_offer(settings)),
        })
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
        let end_ms = services.clock.now().steady_ms + settings.repl_timeout_ms;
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

/// The room that this replica has for the stream during a full synchronization.
fn stream_offer(settings: &Settings) -> Offer {
    // With `maxdisk` the stream goes to a file. The snapshot and the AOF may need the same disk.
    if settings.maxdisk > 0
        && let Ok(space) = ochre_disk::space(&settings.cold_dir)
    {
        let wanted = settings.replica.full_sync_buffer_bytes;
        let limit = if wanted > 0 { wanted } else { space.free / 4 };
        return Offer { limit, room: u64::MAX };
    }

    // The old data stays during the transfer. With `swapdb` it also stays during the load.
    // A frame cannot be refused later. So half is left for the safety copy, the trial and the file's pages.
    ledger::measure();
    let available = ledger::available::<holder::Stream>() as u64;
    let is_dropped = settings.replica.diskless_load != DisklessLoad::Swap;
    let old_data = if is_dropped { memory::counted() as u64 } else { 0 };
    Offer {
        limit: buffer_limit(settings).min(available / 2),
        room: available.saturating_add(old_data),
    }
}

fn connect(
    engine: &Engine,
    primary: &Primary,
    source: Option<&str>,
    timeout: Duration,
) -> Result<Socket, LinkError> {
    let mut failure = LinkError::NoAddress;
    for address in super::locate(engine, &primary.host, primary.port)? {
        match Socket::connect(address, source, timeout) {
            Ok(stream) => return Ok(stream),
            Err(error) => failure = LinkError::Unreachable(error),
        }
    }
    Err(failure)
}

fn configure_socket(tcp: &Socket, settings: &Settings) -> io::Result<()> {
    tcp.set_nodelay(settings.repl_no_delay)?;
    tcp.set_read_timeout(Some(TIMEOUT))?;
    tcp.set_write_timeout(Some(TIMEOUT))
}
