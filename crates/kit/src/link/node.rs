//! One connection to one primary, kept open by a background task.
//!
//! The task sends a PING every second, so that a silent server is noticed. It replaces a connection
//! that is silent or cut, and ends when the server is no longer a primary.
//!
//! **Tracking lease.** A near value is valid only while its invalidation could arrive. A reply to a PING
//! proves that for the time before the PING was sent. So a [`TrackingLease`] lapses by itself when the
//! proof gets too old, even if this process was paused and the task has not run yet.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use redis::aio::{ConnectionLike, MultiplexedConnection};
use redis::{PushInfo, PushKind, RedisError, RedisResult};
use tokio::sync::{Notify, watch};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, timeout};

use super::{Server, Topology};
use crate::error::{Recovery, no_reply, recovery, unavailable};
use crate::random::Backoff;

/// Interval of keepalive PINGs.
const PING_INTERVAL: Duration = Duration::from_secs(1);

/// Time for which a server's reply counts as proof that its invalidations still arrive.
const TRACKING_LEASE: Duration = Duration::from_secs(2);

/// Maximum delay between two attempts to connect.
const REDIAL_MAX: Duration = Duration::from_millis(500);

/// The push handler and client tracking setting of a set of connections.
#[derive(Clone)]
pub(crate) struct Role {
    /// Receives every push message, in order, on the task that reads the connection.
    pub(crate) pushes: Arc<dyn Fn(&PushInfo) + Send + Sync>,
    /// Whether connections enable client tracking.
    pub(crate) tracks: bool,
}

impl Role {
    /// A role for requests and replies only, without pushes or tracking.
    pub(crate) fn plain() -> Role {
        Role { pushes: Arc::new(|_| ()), tracks: false }
    }
}

pub(super) struct Node {
    state: watch::Receiver<State>,
    liveness: Arc<Liveness>,
    task: AbortHandle,
}

enum State {
    /// The first attempt to connect is under way. Requests wait for its result.
    Connecting,
    Up(Live),
    /// The server is silent, or the last attempt to connect has failed. Requests fail at once.
    Down(RedisError),
    /// The server is no longer a primary.
    Closed,
}

/// An open connection.
#[derive(Clone)]
pub(super) struct Live {
    pub(super) connection: MultiplexedConnection,
    cut: Arc<Notify>,
}

/// The state of a node that [`TrackingLease`] depends on.
struct Liveness {
    /// Incremented when the connection ends or the map changes.
    generation: AtomicU64,
    start: Instant,
    /// Time until which invalidations are assumed to arrive, in milliseconds after `start`.
    valid_until_ms: AtomicU64,
}

/// A handle for checking that the server's invalidations for a tracked read still arrive.
#[derive(Clone)]
pub(crate) struct TrackingLease {
    liveness: Arc<Liveness>,
    generation: u64,
}

impl TrackingLease {
    #[cfg(test)]
    pub(crate) fn unlimited() -> TrackingLease {
        let generation = AtomicU64::new(0);
        let valid_until_ms = AtomicU64::new(1 << 40);
        TrackingLease {
            liveness: Arc::new(Liveness { generation, start: Instant::now(), valid_until_ms }),
            generation: 0,
        }
    }

    pub(crate) fn holds(&self, now: Instant) -> bool {
        let valid_until =
            Duration::from_millis(self.liveness.valid_until_ms.load(Ordering::SeqCst));
        now < self.liveness.start + valid_until
            && self.liveness.generation.load(Ordering::SeqCst) == self.generation
    }
}

impl Liveness {
    /// Records that the server has answered a request from the time `sent`.
    fn record_reply(&self, sent: Instant) {
        let valid_until = sent - self.start + TRACKING_LEASE;
        self.valid_until_ms.store(valid_until.as_millis() as u64, Ordering::SeqCst);
    }

    fn revoke_leases(&self) {
        self.generation.fetch_add(1, Ordering::SeqCst);
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Node {
    pub(super) fn open(
        server: &Arc<Server>,
        topology: &Arc<Topology>,
        role: &Role,
        changes: &watch::Sender<()>,
    ) -> Node {
        let (sender, state) = watch::channel(State::Connecting);
        let generation = AtomicU64::new(0);
        let valid_until_ms = AtomicU64::new(0);
        let liveness = Arc::new(Liveness { generation, start: Instant::now(), valid_until_ms });
        let connection_task = ConnectionTask {
            server: server.clone(),
            topology: topology.clone(),
            role: role.clone(),
            changes: changes.clone(),
            state: sender,
            liveness: liveness.clone(),
        };
        let task = topology.runtime.spawn(connection_task.run()).abort_handle();
        Node { state, liveness, task }
    }

    pub(super) fn is_down(&self) -> bool {
        matches!(*self.state.borrow(), State::Down(_))
    }

    pub(super) fn is_closed(&self) -> bool {
        matches!(*self.state.borrow(), State::Closed)
    }

    /// Returns a handle for checking that a read's invalidations still arrive. Call this before
    /// [`Node::connection`], so that the handle cannot belong to a later connection than the read.
    pub(super) fn tracking_lease(&self) -> TrackingLease {
        let generation = self.liveness.generation.load(Ordering::SeqCst);
        TrackingLease { liveness: self.liveness.clone(), generation }
    }

    /// Returns the open connection, or the reason why there is none.
    pub(super) async fn connection(&self) -> RedisResult<Live> {
        let mut state = self.state.clone();
        match state.wait_for(|state| !matches!(state, State::Connecting)).await.as_deref() {
            Ok(State::Up(live)) => Ok(live.clone()),
            Ok(State::Down(error)) => Err(error.clone()),
            _ => Err(unavailable("the connection is closed")),
        }
    }
}

impl Live {
    /// Asks the node to replace this connection.
    pub(super) fn cut(&self) {
        self.cut.notify_one();
    }
}

/// The background task of a node.
struct ConnectionTask {
    server: Arc<Server>,
    topology: Arc<Topology>,
    role: Role,
    changes: watch::Sender<()>,
    state: watch::Sender<State>,
    liveness: Arc<Liveness>,
}

impl ConnectionTask {
    async fn run(self) {
        let mut map = self.topology.changes();
        let following = async {
            while map.changed().await.is_ok() && map.borrow_and_update().has(&self.server) {
                self.liveness.revoke_leases();
                self.changes.send_replace(());
            }
        };
        tokio::select! {
            () = following => {}
            () = self.keep_connected() => {}
        }
        self.state.send_replace(State::Closed);
        self.liveness.revoke_leases();
        self.changes.send_replace(());
    }

    async fn keep_connected(&self) {
        let address = self.server.address();
        let mut backoff = Backoff::up_to(REDIAL_MAX);
        let mut is_first = true;
        loop {
            let next = match self.dial().await {
                Ok(live) => {
                    self.state.send_replace(State::Up(live.clone()));
                    if !is_first {
                        tracing::info!(address, "connected to the server again");
                        self.changes.send_replace(());
                    }

                    let opened = Instant::now();
                    let next = self.until_disconnected(live).await;
                    if opened.elapsed() > PING_INTERVAL {
                        backoff = Backoff::up_to(REDIAL_MAX);
                    }
                    next
                }
                Err(error) => {
                    tracing::debug!(%error, address, "failed to connect; retrying");
                    State::Down(error)
                }
            };
            // The state changes first: see `Node::tracking_lease`.
            self.state.send_replace(next);
            self.liveness.revoke_leases();
            self.topology.request_refresh();
            is_first = false;
            sleep(backoff.next()).await;
        }
    }

    async fn dial(&self) -> RedisResult<Live> {
        let cut = Arc::new(Notify::new());
        let pushes = self.role.pushes.clone();
        let on_disconnection = cut.clone();
        let receive = move |push: PushInfo| match push.kind {
            PushKind::Disconnection => on_disconnection.notify_one(),
            _ => pushes(&push),
        };
        let connection = self.server.connect(self.topology.reply_timeout, receive).await?;
        let mut live = Live { connection, cut };
        if self.role.tracks {
            // If the server refuses this for good, it refuses CLIENT CACHING too, and no read is trusted.
            let tracking = redis::cmd("CLIENT").arg(&["TRACKING", "ON", "OPTIN"]).take();
            if let Err(error) = self.probe(&mut live, &tracking).await?.extract_error() {
                if recovery(&error) == Recovery::Soon {
                    return Err(error);
                }
                tracing::info!(%error, "the server refuses client tracking; caches keep nothing in this process");
            }
        }
        Ok(live)
    }

    /// Sends a command. Any reply, an error too, proves that the connection works.
    async fn probe(&self, live: &mut Live, command: &redis::Cmd) -> RedisResult<redis::Value> {
        let sent = Instant::now();
        let reply = live.connection.req_packed_command(command);
        let reply = timeout(self.topology.reply_timeout, reply).await.map_err(|_| no_reply())??;
        self.liveness.record_reply(sent);
        Ok(reply)
    }

    /// Returns the next state when the connection is cut or silent.
    async fn until_disconnected(&self, mut live: Live) -> State {
        let cut = live.cut.clone();
        let pinging = async {
            loop {
                sleep(PING_INTERVAL).await;
                if let Err(error) = self.probe(&mut live, &redis::cmd("PING")).await {
                    return error;
                }
            }
        };
        tokio::select! {
            () = cut.notified() => State::Connecting,
            error = pinging => {
                tracing::warn!(%error, address = self.server.address(), "keepalive PING failed; reconnecting");
                State::Down(error)
            }
        }
    }
}
