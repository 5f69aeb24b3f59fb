//! The hashes of an index that have fields with a TTL, by the time at which the first one expires.
//!
//! A field expires without a write, so no shard reports it until it is deleted. A query asks here
//! which keys it must index again.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use ochre_base::clock::{UnixTime, has_expired};

#[derive(Debug, Default)]
pub(crate) struct Expiring {
    by_time: BTreeSet<(UnixTime, Arc<[u8]>)>,
    times: HashMap<Arc<[u8]>, UnixTime>,
}

impl Expiring {
    /// Sets the time at which a hash's first field expires. `None` forgets the key.
    pub(crate) fn set(&mut self, name: &Arc<[u8]>, time: Option<UnixTime>) {
        if let Some((name, old)) = self.times.remove_entry(name) {
            self.by_time.remove(&(old, name));
        }
        if let Some(time) = time {
            self.times.insert(Arc::clone(name), time);
            self.by_time.insert((time, Arc::clone(name)));
        }
    }

    /// The keys that may have a field that has expired by `now`.
    pub(crate) fn due(&self, now: UnixTime) -> Vec<Arc<[u8]>> {
        let due = self.by_time.iter().take_while(|(time, _)| has_expired(*time, now));
        due.map(|(_, name)| Arc::clone(name)).collect()
    }
}
