//! The state of one walk over a database's keys, for MEMORY PREFIXES.

use std::sync::atomic::AtomicBool;

use ochre_base::clock::SteadyTime;
use ochre_keyspace::shard::DbIndex;
use ochre_observe::prefixes::Group;
use ochre_os::sync::Mutex;

/// A background scan of a database's keys, for MEMORY PREFIXES.
#[derive(Debug)]
pub struct PrefixWalk {
    pub(crate) db: DbIndex,
    /// Number of keys when the scan began.
    pub(crate) keys: usize,
    /// A newer scan has replaced this one.
    pub(crate) is_cancelled: AtomicBool,
    /// The result so far.
    pub(crate) usage: Mutex<Usage>,
}

/// The memory of a database by name pattern.
#[derive(Debug, Default, Clone)]
pub struct Usage {
    /// Number of keys that were visited.
    pub visited: u64,
    /// End of the scan; `None` while the groups are estimates.
    pub ended_ms: Option<SteadyTime>,
    /// The largest groups, in descending order.
    pub groups: Vec<Group>,
    /// The largest keys that were visited, in descending order. Each pattern is a key's name.
    pub largest: Vec<Group>,
}
