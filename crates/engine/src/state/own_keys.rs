//! The names of keys with a TTL that clients wrote on a writable replica. Maintenance expires them.
//!
//! The names are in the order of their hashes, so that any run of them is a random sample.

use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Unbounded};

use ochre_keyspace::db::Key;
use ochre_keyspace::lock::Locked;
use ochre_keyspace::shard::DbIndex;

/// Maximum keys checked per step.
const STEP: usize = 32;

/// A key in one database.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Name {
    hash: u64,
    pub(crate) db: DbIndex,
    name: Box<[u8]>,
}

impl Name {
    fn new(db: DbIndex, key: Key<'_>) -> Self {
        Self { hash: key.hash, db, name: key.name.into() }
    }

    pub(crate) fn key(&self) -> Key<'_> {
        Key { name: &self.name, hash: self.hash }
    }
}

/// The keys with a TTL that one event loop's clients wrote on a replica.
#[derive(Debug, Default)]
pub struct OwnKeys {
    pub(crate) names: BTreeSet<Name>,
    /// The last key that was checked.
    at: Option<Name>,
    /// The version of the data that the keys belong to.
    pub(crate) data_version: u64,
}

impl OwnKeys {
    /// Forgets the keys if a full synchronization has replaced their data. The primary may have
    /// keys of the same names.
    pub(crate) fn follow(&mut self, data_version: u64) {
        if self.data_version < data_version {
            *self = Self { data_version, ..Self::default() };
        }
    }

    /// Records each written key that has a TTL, in any database. The keys' shards are locked.
    #[cold]
    pub(crate) fn remember(&mut self, locked: &Locked<'_>, keys: &[Key<'_>]) {
        for key in keys {
            for (index, db) in locked.shard(key.hash).dbs() {
                if db.find(*key).is_some_and(|at| db.entry(at).expiry.is_some()) {
                    self.names.insert(Name::new(index, *key));
                }
            }
        }
    }

    /// The number of recorded keys.
    pub fn count(&self) -> usize {
        self.names.len()
    }

    /// Merges the keys that another thread recorded for the same event loop. The cost is that of
    /// the smaller set.
    pub fn add(&mut self, mut other: Self) {
        self.follow(other.data_version);
        other.follow(self.data_version);
        if other.count() > self.count() {
            std::mem::swap(self, &mut other);
        }
        self.names.extend(other.names);
    }

    /// The next names to check, wrapping around at the end.
    pub(crate) fn next_step(&mut self) -> Vec<Name> {
        let from = self.at.take().map_or(Unbounded, Excluded);
        let names = self.names.range((from, Unbounded)).chain(&self.names);
        let step = Vec::from_iter(names.take(STEP.min(self.names.len())).cloned());

        self.at = step.last().cloned();
        step
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn numbered(numbers: std::ops::Range<usize>) -> OwnKeys {
        let names = numbers.map(|n| Name::new(0, Key::new(&n.to_le_bytes())));
        OwnKeys { names: names.collect(), ..OwnKeys::default() }
    }

    #[test]
    fn names_are_checked_in_turn() {
        let mut own = numbered(0..STEP);
        own.add(numbered(1..STEP * 3 / 2));

        let steps = [(); 3].map(|()| own.next_step()).concat();
        assert!(steps.iter().eq(own.names.iter().chain(&own.names)));
        assert_eq!(numbered(0..1).next_step().len(), 1);
    }
}
