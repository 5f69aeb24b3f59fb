//! Keys with an expiry that clients of a writable replica wrote.
//!
//! A replica leaves what is past its time to its primary, which knows nothing of these keys: without more they would stay
//! for ever. So a loop of a replica with `replica-read-only no` remembers them by name, as its clients write them, and
//! looks at some of them each time that it looks after its shards. One that is past its time is deleted here alone; one
//! that is gone, or has no expiry any more, is forgotten.
//!
//! Limits: 100,000 names a loop; what is written beyond that is hidden when it is past its time, and stays. Only
//! declared keys of single commands are noted: not those of transactions and scripts. When the role changes all is
//! forgotten: the data is another's, or is expired like any primary's.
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

/// Most names that a loop remembers.
const OWN_MAX: usize = 100_000;
/// Names looked at in one step.
const STEP: usize = 32;

type Name = (DbIndex, Vec<u8>);

/// See the module's head.
#[derive(Debug, Default)]
pub struct OwnKeys {
    names: BTreeSet<Name>,
    /// The last that was looked at.
    at: Option<Name>,
    /// Version of the role that they are of.
    role_version: u64,
}

impl OwnKeys {
    /// Notes keys that a client has written and that have an expiry.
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

    /// Takes over what another thread has noted for the same loop.
    pub fn add(&mut self, mut other: Self) {
        if other.role_version >= self.role_version {
            std::mem::swap(self, &mut other);
        }
        if other.role_version == self.role_version {
            self.names.append(&mut other.names);
        }
    }

    /// The next names to look at, in a circle.
    fn next_step(&mut self) -> Vec<Name> {
        let from = self.at.take().map_or(Bound::Unbounded, Bound::Excluded);
        let step: Vec<Name> =
            self.names.range((from, Bound::Unbounded)).take(STEP).cloned().collect();
        // None at the circle's end: the next step begins anew.
        self.at = step.last().cloned();
        step
    }
}

/// Deletes some of what is past its time; how many keys there were. Called now and then by each loop of a replica.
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
