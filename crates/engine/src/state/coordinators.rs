//! The commands that wait for a coordinator thread, and the connections of those threads.
//!
//! All mutexes are leaf locks.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Debug;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use ochre_acl::User;
use ochre_base::clock::{AtomicTicks, Ticks};
use ochre_cluster::NodeId;
use ochre_keyspace::shard::DbIndex;
use ochre_os::sync::{Condvar, Mutex};
use ochre_resp::Protocol;
use ochre_resp::parse::Value;

use super::clients::ClientInfo;
use super::registry::RowId;

/// A blocking connection to the client port of a cluster node.
pub trait NodeLink: Send + Debug {
    /// Sends bytes, within the timeout of the connection.
    fn send(&mut self, bytes: &[u8]) -> io::Result<()>;

    /// Reads once, for `wait` at most. Returns the next reply if that is complete now.
    fn receive(&mut self, wait: Duration) -> io::Result<Option<Value>>;
}

/// A command to coordinate.
#[derive(Debug)]
pub(crate) struct Job {
    pub(crate) row: RowId,
    pub(crate) args: Vec<Vec<u8>>,
    pub(crate) db: DbIndex,
    pub(crate) protocol: Protocol,
    /// `None` for all rights.
    pub(crate) user: Option<Arc<User>>,
    /// The blocked client; `None` for the server's own command.
    pub(crate) client: Option<Arc<ClientInfo>>,
    /// The request of the node that has forwarded the command.
    pub(crate) forwarded: Option<Vec<u8>>,
    /// The monotonic time of its arrival.
    pub(crate) queued_at_ns: Ticks,
}

/// Some threads with their queue.
#[derive(Debug, Default)]
pub(crate) struct Pool {
    pub(crate) queue: Mutex<Queue>,
    pub(crate) added: Condvar,
}

#[derive(Debug, Default)]
pub(crate) struct Queue {
    pub(crate) jobs: VecDeque<Job>,
    pub(crate) threads: usize,
    pub(crate) idle_threads: usize,
}

/// The idle connections to a node, and its last failures.
#[derive(Debug, Default)]
pub(crate) struct Contact {
    /// The connections that no command uses, each with the monotonic time of its last use.
    pub(crate) idle: Vec<(Box<dyn NodeLink>, Ticks)>,
    /// The monotonic time at which the node was found silent, if it has not answered since.
    pub(crate) silent_at_ns: Option<Ticks>,
    /// The node's address, if it has refused the last login.
    pub(crate) refusing: Option<String>,
}

#[derive(Debug, Default)]
pub(crate) struct Coordinators {
    /// The pool for the commands of clients.
    pub(crate) direct: Pool,
    /// Forwarded commands have their own threads, or two nodes could wait for each other.
    pub(crate) forwarded: Pool,
    /// The commands that wait for an index, without a thread.
    pub(crate) postponed: Mutex<Vec<Job>>,
    pub(crate) contacts: Mutex<BTreeMap<NodeId, Contact>>,
    /// The monotonic time of the next periodic commands; the maximum while they run.
    pub(crate) periodic_due_ns: AtomicTicks,
}

impl Coordinators {
    /// The address of a node that refuses this one's login.
    pub(crate) fn refusing_node(&self) -> Option<String> {
        self.contacts.lock().values().find_map(|contact| contact.refusing.clone())
    }
}
