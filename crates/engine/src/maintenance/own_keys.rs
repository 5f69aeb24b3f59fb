//! Keys with an expiry that clients of a writable replica wrote.
//!
//! A replica leaves expiry to its primary, which does not know these keys. So with
//! `replica-read-only no`, each event loop records their names and checks some periodically. It
//! deletes expired keys locally, and forgets keys that are gone or have no TTL.
//!
//! Limits: 100,000 names per event loop; further keys are hidden when they expire, but not deleted.
//! Only declared keys of single commands are recorded, not those of transactions and scripts. A
//! role change clears the list.
//!
//! Source: the published notes on writable replicas; behaviour of redis-server 7.0.15.

use std::collections::BTreeSet;
use std::ops::Bound;

use ochre_keyspace::db::Key;
use ochre_keyspace::expire::{self, Gone};
use ochre_keyspace::log::Effects;
use ochre_keyspace::shard::DbIndex;

use crate::engine::Engine;
use crate::request::blocking;
use crate::worker::Worker;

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
    /// Records keys with a TTL that a client has written.
    #[cold]
    pub(crate) fn remember<'k>(
        &mut self,
        role_version: u64,
        db: DbIndex,
        names: impl Iterator<Item = &'k [u8]>,
    ) {
        if self.role_version != role_version {
            *self = Self { role_version, ..Self::default() };
        }
        for name in names {
            if self.names.len() >= OWN_MAX {
                return;
            }
            self.names.insert((db, name.to_vec()));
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

/// Deletes some expired keys and returns their number. Each event loop of a replica calls this
/// periodically.
pub fn expire(engine: &'static Engine, worker: &mut Worker) -> u64 {
    if worker.own_keys.names.is_empty() {
        return 0;
    }
    if worker.own_keys.role_version != worker.role_version {
        worker.own_keys = OwnKeys::default();
        return 0;
    }
    let (mut deleted, now) = (0, worker.now.unix_ms);
    let mut gone = Gone::new();
    for (db, name) in worker.own_keys.next_step() {
        let key = Key::new(&name);
        let is_known = engine.shards.visit(engine.shards.of(key.hash), |shard| {
            let data = shard.db(db);
            let entry = data.find(key).map(|at| data.entry(at));
            let expiry = entry.and_then(|entry| entry.expiry);
            let is_due = entry.is_some_and(|entry| !entry.is_live(now));
            if is_due {
                // A replica logs only its primary's stream, so the effect is dropped.
                let mut effects = Effects::default();
                expire::expire(
                    shard,
                    db,
                    &name,
                    (&engine.log, &worker.bin, engine),
                    &mut effects,
                    &mut gone,
                );
                deleted += 1;
            }
            (expiry.is_some() && !is_due) || shard.misses(key.hash)
        });
        if !is_known {
            worker.own_keys.names.remove(&(db, name));
        }
    }
    blocking::serve_deleted_keys(engine, worker, &mut gone);
    deleted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_looked_at_in_a_circle_and_forgotten_with_the_role() {
        let mut own = OwnKeys::default();
        let names: Vec<String> = (0..STEP * 2).map(|n| format!("k{n:03}")).collect();
        own.remember(1, 0, names.iter().map(|name| name.as_bytes()));
        let (first, second) = (own.next_step(), own.next_step());
        assert_eq!((first.len(), second.len()), (STEP, STEP));
        assert!(first.last() < second.first());
        assert!(own.next_step().is_empty());
        assert_eq!(own.next_step(), first);
        own.remember(2, 0, std::iter::once(&b"x"[..]));
        assert_eq!(own.next_step(), [(0, b"x".to_vec())]);
    }
}
