//! Active expiry of hash fields.
//!
//! Each event loop handles its share of the shards, as for keys. A run first collects the due
//! hashes and visits each once, so an early deadline costs one check per run.

use std::sync::Arc;

use ochre_command::Key;
use ochre_command::data::Data;
use ochre_families::hash::drop_expired_fields;
use ochre_keyspace::lock::ShardId;

use crate::context::env;
use crate::engine::Engine;
use crate::request::run::conclude;
use crate::worker::Worker;

/// Maximum hashes processed per shard and run.
const HASHES: usize = 64;
/// Maximum fields removed per lock acquisition.
const FIELDS: usize = 64;

/// Removes expired fields in the shards `owner`, `owner + loops`, ... for one pass, or until
/// `out_of_time`. Returns true if work remains.
pub fn run(
    engine: &'static Engine,
    worker: &mut Worker,
    (owner, loops): (usize, usize),
    mut out_of_time: impl FnMut() -> bool,
) -> bool {
    let mut more = false;
    for id in (owner..engine.shards.count()).step_by(loops) {
        let mut due: Vec<(u16, Arc<[u8]>)> = Vec::new();
        let now = worker.now.unix_ms;
        engine.shards.try_lock_one(id as ShardId, |shard| {
            for (index, db) in shard.dbs_mut() {
                while due.len() < HASHES
                    && let Some(name) = db.take_due_hash(now)
                {
                    match engine.cluster.imports_key(&name) {
                        true => db.postpone_hash(&name, now),
                        false => due.push((index, name)),
                    }
                }
            }
        });
        more |= due.len() == HASHES;
        for (db, name) in due {
            let full = drop_fields(engine, worker, db, &name);
            more |= full;
            // A loop without clients has no other occasion to publish its counts.
            worker.flush_counts(engine);
        }
        if out_of_time() {
            return true;
        }
    }
    more
}

/// Removes the expired fields of one hash, and reindexes it if fields with TTLs remain. Returns
/// true if it stopped at the field limit.
fn drop_fields(engine: &'static Engine, worker: &mut Worker, db: u16, name: &[u8]) -> bool {
    let key = Key::new(name);
    let mut locked = engine.shards.lock_one(engine.shards.of(key.hash));
    let env = env!(engine, worker, true);
    let mut data = Data { locked: &mut locked, db, env: &env, work: &mut worker.work, keys: &[] };
    let dropped = drop_expired_fields(&mut data, key, FIELDS);
    conclude(engine, &mut data);
    dropped == FIELDS
}
