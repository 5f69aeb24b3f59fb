//! Keys with an expiry that clients of a writable replica wrote.
//!
//! A replica leaves expiry to its primary, which does not know these keys. So with
//! `replica-read-only no`, each event loop records their names and checks some periodically. It
//! deletes expired keys locally, and forgets keys that are gone or have no TTL.
//!
//! Limits: 100,000 names per event loop; further keys are hidden when they expire, but not deleted.
//! A role change clears the list.
//!
//! Source: the published notes on writable replicas; behaviour of redis-server 7.0.15.

use std::collections::BTreeSet;
use std::ops::Bound;

use ochre_keyspace::db::Key;
use ochre_keyspace::lock::Locked;
use ochre_keyspace::shard::DbIndex;

use crate::engine::Engine;
use crate::request::admit::{self, Scope};
use crate::request::commit::commit;
use crate::worker::{Caller, Worker};

/// Maximum key names recorded per event loop.
const OWN_MAX: usize = 100_000;
/// Maximum keys checked per step.
const STEP: usize = 32;

type Name = (DbIndex, Vec<u8>);

/// The keys with a TTL that one event loop's clients wrote on a replica.
#[derive(Debug, Default)]
pub struct OwnKeys {
    names: BTreeSet<Name>,
    /// The last key that was checked.
    at: Option<Name>,
    /// The role version under which the keys were recorded.
    role_version: u64,
}

impl OwnKeys {
    /// Records those of a write's keys that have a TTL, in any database. Their locks are held.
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
    fn next_step(&mut self) -> Vec<Name> {
        let from = self.at.take().map_or(Bound::Unbounded, Bound::Excluded);
        let step: Vec<Name> =
            self.names.range((from, Bound::Unbounded)).take(STEP).cloned().collect();
        // `None` at the end, so that the next step restarts.
        self.at = step.last().cloned();
        step
    }
}

/// Deletes some expired keys. Each event loop of a replica calls this periodically, after its worker
/// has entered.
pub fn expire(engine: &'static Engine, worker: &mut Worker) {
    if worker.own_keys.role_version != worker.role_version {
        worker.own_keys = OwnKeys::default();
    }
    for (db, name) in worker.own_keys.next_step() {
        let key = Key::new(&name);
        let Ok(mut locked) = admit::try_lock(engine, worker, Scope::Read(&[key])) else { continue };
        let still_expires = worker.with_data(engine, &mut locked, Caller::server(db), |data| {
            // A lookup for a write deletes an expired key, even on a replica.
            data.work.writes = true;
            data.find(key).is_some_and(|at| data.expiry_at(key, at).is_some())
        });
        commit(engine, worker, &mut locked, db);
        if !still_expires {
            worker.own_keys.names.remove(&(db, name));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_looked_at_in_a_circle_and_forgotten_with_the_role() {
        let mut own = OwnKeys::default();
        let names: Vec<String> = (0..STEP * 2).map(|n| format!("k{n:03}")).collect();
        names.into_iter().for_each(|name| own.insert(1, (0, name.into_bytes())));
        let (first, second) = (own.next_step(), own.next_step());
        assert_eq!((first.len(), second.len()), (STEP, STEP));
        assert!(first.last() < second.first());
        assert!(own.next_step().is_empty());
        assert_eq!(own.next_step(), first);
        own.insert(2, (0, b"x".to_vec()));
        assert_eq!(own.next_step(), [(0, b"x".to_vec())]);
    }
}
