//! The keys that a primary leaves out of its snapshot at the start, because they have expired.
//!
//! The replicas still have these keys. A partial synchronization is possible if the deletions are the
//! first thing in the backlog.

use ochre_keyspace::log::{Effects, ReplicationLog};
use ochre_keyspace::shard::DbIndex;
use ochre_os::sync::Mutex;

/// Maximum bytes that a deletion takes in the log besides the key's name, including a SELECT.
const OVERHEAD: usize = 64;

/// The deletions of expired keys, as long as they fit the backlog.
#[derive(Debug, Default)]
pub(crate) struct Expired(Mutex<Collected>);

#[derive(Debug, Default)]
struct Collected {
    deletions: Effects,
    /// Upper bound of the size of all deletions in the log, including those that did not fit.
    bytes: usize,
}

impl Expired {
    pub(super) fn note(&self, log: &ReplicationLog, db: DbIndex, name: &[u8]) {
        let Collected { deletions, bytes } = &mut *self.0.lock();
        *bytes += name.len() + OVERHEAD;
        if *bytes <= log.limit() {
            deletions.push_expired(log, db, name);
        }
    }

    /// All deletions; `None` if there were too many.
    pub(crate) fn deletions(self, log: &ReplicationLog) -> Option<Effects> {
        let Collected { deletions, bytes } = self.0.into_inner();
        (bytes <= log.limit()).then_some(deletions)
    }
}
