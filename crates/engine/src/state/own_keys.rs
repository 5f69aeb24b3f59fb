//! The names of keys with a TTL that clients wrote on a writable replica. Maintenance expires them.

use std::collections::BTreeSet;
use std::ops::Bound;

use ochre_keyspace::db::Key;
use ochre_keyspace::lock::Locked;
use ochre_keyspace::shard::DbIndex;

/// Maximum key names recorded per event loop.
const OWN_MAX: usize = 100_000;
/// Maximum keys checked per step.
const STEP: usize = 32;

type Name = (DbIndex, Vec<u8>);

/// The keys with a TTL that one event loop's clients wrote on a replica.
#[derive(Debug, Default)]
pub struct OwnKeys {
    pub(crate) names: BTreeSet<Name>,
    /// The last key that was checked.
    at: Option<Name>,
    /// The role version under which the keys were recorded.
    pub(crate) role_version: u64,
}

impl OwnKeys {
    /// Records each written key that has a TTL, in any database. The keys' shards are locked.
    #[cold]
    pub(crate) fn remember(&mut self, role_version: u64, locked: &Locked<'_>, keys: &[Key<'_>]) {
        for key in keys {
            for (index, db) in locked.shard(key.hash).dbs() {
                if db.find(*key).is_some_and(|at| db.entry(at).expiry.is_some()) {
                    self.insert(role_version, (index, key.name.to_vec()));
                }
            }
        }
    }

    fn insert(&mut self, role_version: u64, name: Name) {
        if self.role_version != role_version {
            *self = Self { role_version, ..Self::default() };
        }
        if self.names.len() < OWN_MAX {
            self.names.insert(name);
        }
    }

    /// The number of recorded keys.
    pub fn count(&self) -> usize {
        self.names.len()
    }

    /// Merges the keys that another thread recorded for the same event loop.
    pub fn add(&mut self, mut other: Self) {
        if other.role_version >= self.role_version {
            std::mem::swap(self, &mut other);
        }
        if other.role_version == self.role_version {
            self.names.append(&mut other.names);
        }
    }

    /// The next names to check, wrapping around at the end.
    pub(crate) fn next_step(&mut self) -> Vec<Name> {
        let from = self.at.take().map_or(Bound::Unbounded, Bound::Excluded);
        let step: Vec<Name> =
            self.names.range((from, Bound::Unbounded)).take(STEP).cloned().collect();
        // `None` at the end, so that the next step restarts.
        self.at = step.last().cloned();
        step
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_checked_in_turn_and_dropped_at_a_role_change() {
        let mut own = OwnKeys::default();
        let names: Vec<String> = (0..STEP * 2).map(|n| format!("k{n:03}")).collect();
        for name in names {
            own.insert(1, (0, name.into_bytes()));
        }
        let first = own.next_step();
        let second = own.next_step();
        assert_eq!((first.len(), second.len()), (STEP, STEP));
        assert!(first.last() < second.first());
        assert!(own.next_step().is_empty());
        assert_eq!(own.next_step(), first);
        own.insert(2, (0, b"x".to_vec()));
        assert_eq!(own.next_step(), [(0, b"x".to_vec())]);
    }
}
