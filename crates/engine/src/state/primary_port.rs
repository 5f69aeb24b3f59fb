//! The shared state of `primary-port`. [`crate::actions::primary_port`] has the rules.
//!
//! A replica knows its [`Upstream`], the primary that it relays to. A primary knows each [`RelayingNode`].
//! Both learn from the replica's heartbeats whether the other is alive, because TCP does not notice a
//! host that has lost its power or a process that is stopped.
//!
//! Locks: both mutexes are leaves.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use ochre_base::clock::{AtomicTime, SteadyTime};
use ochre_os::sync::Mutex;

/// Maximum number of relaying nodes that a primary remembers.
const RELAYING_NODES_MAX: usize = 1024;

/// This server's part in `primary-port`.
#[derive(Debug, Default)]
pub struct PrimaryPort {
    /// The run ID of this process, by which a relay and its primary know each other.
    pub run_id: String,
    is_used: AtomicBool,
    /// A replica followed this primary at the last check. The gate reads it, because it takes no lock.
    pub(crate) is_followed: AtomicBool,
    /// The last time at which this node could run the commands of the port's clients.
    pub(crate) served_at: AtomicTime<SteadyTime>,
    /// The last time at which a new client of the port could reach a primary.
    pub(crate) routed_at: AtomicTime<SteadyTime>,
    link: Mutex<RelayLink>,
    /// The replicas that relay to this server, by run ID.
    relaying_nodes: Mutex<BTreeMap<Box<[u8]>, Arc<RelayingNode>>>,
}

/// The result of a replica's heartbeats to its primary.
#[derive(Debug, Default, Clone)]
pub struct RelayLink {
    /// The version of the role for which a thread sends heartbeats, if one does.
    role_version: Option<u64>,
    /// The primary that has answered last.
    pub upstream: Option<Arc<Upstream>>,
    /// The reason why no new client can be relayed, for the log and the doctor.
    pub problem: Option<String>,
}

/// One process of a primary, at one address. A relayed connection ends when this is replaced.
#[derive(Debug)]
pub struct Upstream {
    /// The primary's run ID.
    pub run_id: Vec<u8>,
    /// The host as configured, which TLS verifies.
    pub host: String,
    /// The address at which it has answered, so that no event loop has to wait for DNS.
    pub address: SocketAddr,
    /// Whether that port has TLS.
    pub uses_tls: bool,
    /// The time of its last answer.
    pub heard_at: AtomicTime<SteadyTime>,
    /// The primary has refused an introduction, so the heartbeats' thread should try a new login.
    pub has_refused: AtomicBool,
}

/// A replica that relays clients to this server.
#[derive(Debug, Default)]
pub struct RelayingNode {
    /// The time of its last heartbeat or introduction.
    pub(crate) heard_at: AtomicTime<SteadyTime>,
}

/// A client as its relay has described it with RELAY.
#[derive(Debug)]
pub struct Introduction {
    /// The replica that relays the client.
    pub node: Arc<RelayingNode>,
    /// The client's address.
    pub addr: SocketAddr,
    /// The address that the client has connected to.
    pub laddr: SocketAddr,
    /// The client uses TLS.
    pub is_tls: bool,
    /// The DER-encoded certificate that the relay has verified, if the client has sent one.
    pub certificate: Option<Vec<u8>>,
}

impl PrimaryPort {
    pub(crate) fn new(run_id: String) -> Self {
        Self { run_id, ..Self::default() }
    }

    /// Whether this process has ever had a client of `primary-port`, its own or another node's.
    #[inline]
    pub fn is_used(&self) -> bool {
        self.is_used.load(Relaxed)
    }

    /// Records that the event loops have clients of `primary-port` to look after.
    pub fn note_use(&self) {
        self.is_used.store(true, Relaxed);
    }

    /// Begins the link for a version of the role. Returns false if it has begun already.
    pub fn begin_link(&self, role_version: u64) -> bool {
        let mut link = self.link.lock();
        let is_new = link.role_version != Some(role_version);
        if is_new {
            *link = RelayLink { role_version: Some(role_version), ..RelayLink::default() };
        }
        is_new
    }

    /// Changes the link, unless that of another version of the role has replaced it.
    pub fn change_link(&self, role_version: u64, change: impl FnOnce(&mut RelayLink)) {
        let mut link = self.link.lock();
        if link.role_version == Some(role_version) {
            change(&mut link);
        }
    }

    /// The link for this version of the role. It is empty if none has begun.
    pub(crate) fn link(&self, role_version: u64) -> RelayLink {
        let link = self.link.lock();
        if link.role_version == Some(role_version) { link.clone() } else { RelayLink::default() }
    }

    /// Records a sign of life of a relaying node. Returns `None` if there are too many.
    pub(crate) fn hear(&self, run_id: &[u8], now_ms: SteadyTime) -> Option<Arc<RelayingNode>> {
        let mut nodes = self.relaying_nodes.lock();
        if !nodes.contains_key(run_id) {
            // A node without clients loses nothing here, because its next heartbeat adds it again.
            if nodes.len() >= RELAYING_NODES_MAX {
                nodes.retain(|_, node| Arc::strong_count(node) > 1);
            }
            if nodes.len() >= RELAYING_NODES_MAX {
                return None;
            }
        }

        let node = nodes.entry(run_id.into()).or_default();
        node.heard_at.fetch_max(now_ms, Relaxed);
        Some(Arc::clone(node))
    }

    /// Whether any relaying node has been heard since `since_ms`.
    pub(crate) fn has_heard_since(&self, since_ms: SteadyTime) -> bool {
        self.relaying_nodes.lock().values().any(|node| node.heard_at.load(Relaxed) >= since_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_nodes_with_clients_can_fill_the_table() {
        let port = PrimaryPort::default();
        let hear = |id: usize| port.hear(id.to_string().as_bytes(), SteadyTime::ZERO);

        assert!((0..3 * RELAYING_NODES_MAX).all(|id| hear(id).is_some()));
        let with_clients = Vec::from_iter((0..RELAYING_NODES_MAX).map(hear));
        assert!(hear(usize::MAX).is_none());
        assert!(Arc::ptr_eq(&hear(0).unwrap(), with_clients[0].as_ref().unwrap()));
    }

    #[test]
    fn the_thread_of_an_earlier_primary_cannot_change_the_link() {
        let port = PrimaryPort::default();
        assert!(port.begin_link(1) && !port.begin_link(1) && port.begin_link(2));

        port.change_link(1, |link| link.problem = Some("old".into()));
        assert_eq!(port.link(2).problem, None);
    }
}
