//! The engine's side of cluster mode: which commands run here ([`route`]), and the data as the thread of the bus reaches
//! it ([`data`]).
//!
//! Event loops read the map of the cluster, an immutable [`View`], and keep it until its version changes. **A change of the
//! map holds from its publication on**: it makes every command pass the gate again that has not got its locks yet
//! (`gate::is_outdated`), as changes of users and pauses do. So no write lands in a slot that this node has given
//! away, and no read misses a key that MIGRATE has just taken.

pub mod data;
pub mod export;
pub mod moves;
pub mod route;
pub(crate) mod usage;

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::channel;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use ochre_base::clock::Millis;
use ochre_cluster::view::Client;
use ochre_cluster::{Handle, Order, SlotSet, View};
use ochre_command::ReplyError;

use crate::cluster::moves::Moves;
use crate::cluster::usage::Usage;
use crate::engine::Engine;
use crate::session::Session;
use crate::state::clients::FLAG_TLS;
use crate::worker::LoopState;

/// How long CONFIG SET waits for the thread of the bus.
const PATIENCE: Duration = Duration::from_secs(1);

/// What a server answers to the cluster's commands if it is not part of one.
pub(crate) const DISABLED: ReplyError =
    ReplyError::fixed("ERR This instance has cluster support disabled");

/// The cluster, if the server is a node of one.
#[derive(Debug, Default)]
pub struct Cluster {
    handle: OnceLock<Arc<Handle>>,
    /// Slots whose keys are to be deleted, because other nodes own them.
    leaving: Mutex<VecDeque<u16>>,
    /// Atomic migrations of slots, those that have ended too.
    moves: Mutex<Moves>,
    /// False only if no migration runs.
    may_have_moves: AtomicBool,
    /// DEBUG SLOTMIGRATION PREVENT-PAUSE: exports stop before they hold writes back.
    pub prevents_pause: AtomicBool,
    /// DEBUG SLOTMIGRATION PREVENT-FAILOVER: imports stop before they claim their slots.
    pub(crate) prevents_failover: AtomicBool,
    /// What the slots take of this node.
    pub(crate) usage: Usage,
}

impl Cluster {
    /// No cluster yet, for so many event loops.
    pub(crate) fn new(loops: usize) -> Self {
        Self { usage: Usage::new(loops), ..Self::default() }
    }

    /// Makes the server a node. Called once, before the event loops start.
    pub fn join(&self, handle: Arc<Handle>) {
        // A second call changes nothing: a process has one node.
        drop(self.handle.set(handle));
    }

    /// The way to the thread of the bus; none on a single server.
    #[inline]
    pub fn handle(&self) -> Option<&Arc<Handle>> {
        self.handle.get()
    }

    /// Whether the server is a node of a cluster.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.handle.get().is_some()
    }

    /// Whether writes that run here are sure to stay: false for a primary that the others may have replaced. `now_ms` is
    /// of the monotonic clock.
    pub(crate) fn is_trusted(&self, now_ms: Millis) -> bool {
        self.handle().is_none_or(|handle| handle.has_lease(now_ms) && handle.view().is_ok)
    }

    /// What INFO and HELLO call the mode of the server.
    pub fn mode(&self) -> &'static str {
        if self.is_on() { "cluster" } else { "standalone" }
    }

    /// Waits until the thread of the bus goes by the present directives, so that the next command sees their effect.
    pub(crate) fn take_settings(&self) {
        self.run_on_bus(Vec::new());
    }

    /// Resets the counters of CLUSTER INFO and SLOT-STATS.
    pub(crate) fn reset_stats(&self) {
        self.usage.reset();
        self.run_on_bus(vec![Order { words: vec![b"RESETSTAT".to_vec()], keys: 0 }]);
    }

    /// Whether this server is a cluster primary with slots.
    pub(crate) fn owns_slots(&self) -> bool {
        self.handle().is_some_and(|handle| !handle.view().me().ranges.is_empty())
    }

    /// Number of open bus links, and the bytes queued on them.
    pub(crate) fn links(&self) -> (usize, u64) {
        let Some(view) = self.handle().map(|handle| handle.view()) else { return (0, 0) };
        (view.links.len(), view.links.iter().map(|link| link.queued_bytes).sum())
    }

    fn run_on_bus(&self, orders: Vec<Order>) {
        let Some(handle) = self.handle() else { return };
        let (done, is_done) = channel();
        handle.command(
            orders,
            Box::new(move |_| {
                done.send(()).ok();
            }),
        );
        // The thread may be held up by a slow disk. Then the effect comes later.
        is_done.recv_timeout(PATIENCE).ok();
    }

    pub(crate) fn leaving(&self) -> MutexGuard<'_, VecDeque<u16>> {
        self.leaving.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl LoopState {
    /// The map by which commands are routed now.
    #[inline]
    pub(crate) fn cluster_view(&mut self, handle: &Handle) -> &Arc<View> {
        self.cluster_view.take_if(|view| view.version != handle.version());
        self.cluster_view.get_or_insert_with(|| handle.view())
    }

    /// Slots whose keys are not shown to clients that look at the whole keyspace: see [`View::elsewhere`].
    pub(crate) fn hidden_slots(&mut self, engine: &Engine) -> Option<SlotSet> {
        Some(self.cluster_view(engine.cluster.handle()?).elsewhere.clone())
    }
}

/// How a client reaches this server, which decides the addresses that it is told.
pub(crate) fn client_of(session: &Session) -> Client {
    let is_ipv6 = session.info.addr.starts_with('[');
    Client { has_tls: session.info.has_flag(FLAG_TLS), is_ipv6 }
}

/// SHUTDOWN FAILOVER: asks a replica that has the log up to `end` to start an election at once.
pub(crate) fn promote_replica(engine: &'static Engine, end: u64) {
    let Some(view) = engine.cluster.handle().map(|handle| handle.view()) else { return };
    let linked = engine.replicas.all();
    for node in view.replicas(&view.me().id).filter(|node| !node.no_failover) {
        let is_level = linked.iter().any(|replica| {
            replica.ip == node.ip
                && [node.port, node.tls_port].contains(&replica.port.load(Ordering::Relaxed))
                && replica.acknowledged.load(Ordering::Relaxed) >= end
        });
        if is_level {
            match engine.host.ask_node(engine, &node.id, &["CLUSTER", "FAILOVER", "FORCE"]) {
                Ok(_) => return,
                Err(why) => {
                    engine.host.log(&format!("Replica {} cannot take over: {why}", node.id));
                }
            }
        }
    }
    engine.host.log("Unable to find a replica to perform the auto failover on shutdown.");
}
