//! The engine's side of cluster mode: routing ([`route`]) and the bus thread's access to data
//! ([`data`]).
//!
//! Event loops read the map of the cluster, an immutable [`View`], and keep it until its version
//! changes. **A change of the map takes effect when it is published**: it makes every command that
//! is still without its locks pass the gate again (`gate::is_outdated`), as changes of users and
//! pauses do. So no write lands in a slot that this node has given away, and no read misses a key
//! that MIGRATE has just taken.

pub mod data;
pub mod moves;
pub mod route;
pub(crate) mod usage;

use std::collections::VecDeque;
use std::sync::mpsc::channel;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use ochre_base::clock::Millis;
use ochre_cluster::view::Client;
use ochre_cluster::{Handle, SlotSet, View};
use ochre_command::ReplyError;

use crate::cluster::moves::Move;
use crate::cluster::usage::Usage;
use crate::engine::Engine;
use crate::session::Session;
use crate::state::clients::FLAG_TLS;
use crate::worker::LoopState;

/// Maximum time that CONFIG SET waits for the bus thread.
const PATIENCE: Duration = Duration::from_secs(1);

/// The error for cluster commands outside cluster mode.
pub(crate) const DISABLED: ReplyError =
    ReplyError::fixed("ERR This instance has cluster support disabled");

/// The cluster, if the server is a node of one.
#[derive(Debug, Default)]
pub struct Cluster {
    handle: OnceLock<Arc<Handle>>,
    /// Slots whose keys are to be deleted, because other nodes own them.
    leaving: Mutex<VecDeque<u16>>,
    /// Atomic slot migrations, including finished ones.
    moves: Mutex<Vec<Arc<Move>>>,
    /// Per-slot resource usage.
    pub(crate) usage: Usage,
}

impl Cluster {
    /// Creates the state for `loops` event loops, with cluster mode off.
    pub(crate) fn new(loops: usize) -> Self {
        Self { usage: Usage::new(loops), ..Self::default() }
    }

    /// Makes the server a node. Called once, before the event loops start.
    pub fn join(&self, handle: Arc<Handle>) {
        // A second call changes nothing: a process has one node.
        drop(self.handle.set(handle));
    }

    /// The handle of the bus thread; `None` outside cluster mode.
    #[inline]
    pub fn handle(&self) -> Option<&Arc<Handle>> {
        self.handle.get()
    }

    /// Whether the server is a node of a cluster.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.handle.get().is_some()
    }

    /// Whether writes here are safe from a failover: false for a primary that may have been
    /// replaced. `now_ms` is monotonic.
    pub(crate) fn is_trusted(&self, now_ms: Millis) -> bool {
        self.handle().is_none_or(|handle| handle.has_lease(now_ms) && handle.view().is_ok)
    }

    /// The server mode as INFO and HELLO report it.
    pub fn mode(&self) -> &'static str {
        if self.is_on() { "cluster" } else { "standalone" }
    }

    /// Waits until the bus thread has applied the current directives, so that the next command sees
    /// their effect.
    pub(crate) fn take_settings(&self) {
        let Some(handle) = self.handle() else { return };
        let (done, is_done) = channel();
        handle.command(
            Vec::new(),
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
    pub(crate) fn cluster_view(&mut self, handle: &Handle) -> Arc<View> {
        match &self.cluster_view {
            Some(view) if view.version == handle.version() => Arc::clone(view),
            _ => {
                let view = handle.view();
                self.cluster_view = Some(Arc::clone(&view));
                view
            }
        }
    }

    /// Slots whose keys are not shown to clients that look at the whole keyspace: see [`View::elsewhere`].
    pub(crate) fn hidden_slots(&mut self, engine: &Engine) -> Option<SlotSet> {
        Some(self.cluster_view(engine.cluster.handle()?).elsewhere.clone())
    }
}

/// The client's kind of connection, which selects the addresses in replies.
pub(crate) fn client_of(session: &Session) -> Client {
    let is_ipv6 = session.info.addr.starts_with('[');
    Client { has_tls: session.info.has_flag(FLAG_TLS), is_ipv6 }
}
