//! The engine's side of cluster mode: routing ([`route`]) and the bus thread's access to data
//! ([`data`]).
//!
//! Event loops read the map of the cluster, an immutable [`View`], and keep it until its version
//! changes. **A change of the map takes effect when it is published**: it makes every command that
//! is still without its locks pass the gate again, as changes of users and
//! pauses do. So no write lands in a slot that this node has given away, and no read misses a key
//! that MIGRATE has just taken.

pub mod data;
pub mod export;
pub mod gather;
pub mod moves;
pub mod route;
pub mod slot_membership;
pub(crate) mod usage;

use std::sync::Arc;

use ochre_cluster::view::Client;
use ochre_cluster::{Handle, SlotSet, View};
use ochre_command::ReplyError;

use crate::engine::Engine;
use crate::state::clients::ClientInfo;
use crate::state::clients::FLAG_TLS;
use crate::worker::Worker;

/// The error for cluster commands outside cluster mode.
pub(crate) const DISABLED: ReplyError =
    ReplyError::fixed("ERR This instance has cluster support disabled");

impl Worker {
    /// Returns the current cluster view used for routing.
    #[inline]
    pub(crate) fn cluster_view(&mut self, handle: &Handle) -> &Arc<View> {
        self.cluster_view.take_if(|view| view.version != handle.version());
        self.cluster_view.get_or_insert_with(|| handle.view())
    }

    /// Slots hidden from commands that scan the whole keyspace; see [`View::elsewhere`].
    pub(crate) fn hidden_slots(&mut self, engine: &Engine) -> Option<SlotSet> {
        Some(self.cluster_view(engine.cluster.handle()?).elsewhere.clone())
    }
}

/// The client's kind of connection, which selects the addresses in replies.
pub(crate) fn client_of(info: &ClientInfo) -> Client {
    Client { has_tls: info.has_flag(FLAG_TLS), is_ipv6: info.addr.starts_with('[') }
}
