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

use ochre_keyspace::db::Key;

use crate::engine::Engine;
use crate::request::admit::{self, Scope};
use crate::request::commit::commit;
use crate::state::own_keys::OwnKeys;
use crate::worker::{Caller, Worker};

/// Deletes some expired keys that clients wrote on this replica. Each event loop calls this
/// periodically, after `Worker::enter`.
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
