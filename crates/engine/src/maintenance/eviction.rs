//! Eviction of keys while memory is above `maxmemory`.

use ochre_keyspace::evict::Order;

use crate::engine::Engine;
use crate::request::blocking;
use crate::state::pause::Pause;
use crate::worker::Worker;

/// Evicts keys until memory is below `maxmemory` or the time budget runs out. Returns false if
/// memory stays above and no key can be evicted.
#[cold]
pub fn make_room(engine: &'static Engine, worker: &mut Worker) -> bool {
    let limit = worker.runtime.maxmemory;
    if worker.follows && worker.runtime.settings.replica.ignore_maxmemory {
        // A replica leaves eviction to its primary.
        return true;
    }
    if ochre_base::memory::used() <= limit || engine.pause(worker.now.unix_ms) != Pause::Off {
        // CLIENT PAUSE promises that the data stays as it is.
        return true;
    }
    let evicts = worker.runtime.policy != ochre_keyspace::evict::Policy::NoEviction;
    if !evicts || worker.runtime.settings.import_mode {
        return false;
    }
    let order = Order {
        policy: worker.runtime.policy,
        samples: worker.runtime.settings.maxmemory_samples as usize,
        clock: worker.access_clock(),
    };
    let start = engine.host.ticks_ns();
    let patience = patience_ns(worker.runtime.settings.eviction_tenacity);
    let mut evicted = 0u64;
    let fits = loop {
        if !worker.evictor.evict_one(&engine.shards, &order, &engine.log, &worker.bin, engine) {
            break ochre_base::memory::used() <= limit;
        }
        evicted += 1;
        if ochre_base::memory::used() <= limit {
            break true;
        }
        // Values queued for lazy freeing still count as used memory. After the time budget the
        // command proceeds, as in Redis while eviction makes progress.
        if evicted.is_multiple_of(16) && engine.host.ticks_ns() - start > patience {
            break true;
        }
    };
    engine.stats(worker.index).evicted_keys += evicted;
    if !worker.evictor.gone.is_empty() {
        let mut gone = std::mem::take(&mut worker.evictor.gone);
        blocking::serve_deleted_keys(engine, worker, &mut gone);
    }
    fits
}

/// Converts `maxmemory-eviction-tenacity` to a time budget: zero at 0, 500 us at 10, unlimited
/// at 100. Each step above 10 adds 15%.
fn patience_ns(tenacity: u32) -> u64 {
    match tenacity {
        0..=10 => 50_000 * u64::from(tenacity),
        11..=99 => (500_000.0 * 1.15f64.powi(tenacity as i32 - 10)) as u64,
        _ => u64::MAX,
    }
}
