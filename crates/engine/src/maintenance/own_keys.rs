//! Keys with an expiry that clients of a writable replica wrote.
//!
//! A replica leaves expiry to its primary, which does not know these keys. So with
//! `replica-read-only no`, each event loop records their names and checks some periodically. It
//! deletes expired keys locally, and forgets keys that are gone or have no TTL.
//!
//! Like the expiry of a primary, the work goes on while a sample has many such keys. A promotion
//! clears the list, because a primary expires all its keys. So does a full synchronization.
//!
//! Source: the published notes on writable replicas; behaviour of redis-server 7.0.15.

use crate::engine::Engine;
use crate::request::admit::{self, Scope};
use crate::request::commit::commit;
use crate::state::own_keys::{Name, OwnKeys};
use crate::worker::{Caller, Worker};

/// Another sample follows if at least one in so many names of a sample was dropped.
const STALE_SHARE: usize = 8;

/// Deletes expired keys that clients wrote on this replica. Returns whether it has run out of time.
/// Each event loop calls this periodically, after `Worker::enter`.
pub fn expire(
    engine: &'static Engine,
    worker: &mut Worker,
    out_of_time: impl Fn() -> bool,
) -> bool {
    if !worker.follows {
        worker.own_keys = OwnKeys::default();
    }
    worker.own_keys.follow(engine.loading.data_version());

    loop {
        let sample = worker.own_keys.next_step();
        let mut dropped = 0;
        for name in &sample {
            if !may_still_expire(engine, worker, name) {
                worker.own_keys.names.remove(name);
                dropped += 1;
            }
        }

        if dropped == 0 || dropped * STALE_SHARE < sample.len() {
            return false;
        }
        if out_of_time() {
            return true;
        }
    }
}

/// Deletes a key if it has expired. Returns false if the key is now gone, or has no TTL.
fn may_still_expire(engine: &'static Engine, worker: &mut Worker, name: &Name) -> bool {
    let key = name.key();
    let Ok(mut locked) = admit::try_lock(engine, worker, Scope::Read(&[key])) else { return true };
    if worker.own_keys.data_version != engine.loading.data_version() {
        return false;
    }

    let has_ttl = worker.with_data(engine, &mut locked, Caller::server(name.db), |data| {
        // A lookup for a write deletes an expired key, even on a replica.
        data.work.writes = true;
        data.find(key).is_some_and(|at| data.expiry_at(key, at).is_some())
    });
    commit(engine, worker, &mut locked, name.db);
    has_ttl
}
