//! Eviction of keys while memory is above `maxmemory`.

use ochre_keyspace::evict::Order;

use crate::engine::Engine;
use crate::request::blocking;
use crate::state::pause::Pause;
use crate::worker::LoopState;

/// Evicts until memory is below `maxmemory` or the tenacity's time is used. Returns false if memory
/// stays above and no key can be evicted.
#[cold]
pub fn make_room(engine: &'static Engine, lp: &mut LoopState) -> bool {
    let limit = lp.live.maxmemory;
    if lp.follows && lp.live.settings.replica.ignore_maxmemory {
        // A replica leaves eviction to its primary.
        return true;
    }
    if ochre_base::memory::used() <= limit || engine.pause(lp.now.unix_ms) != Pause::Off {
        // CLIENT PAUSE promises that the data stays as it is.
        return true;
    }
    let evicts = lp.live.policy != ochre_keyspace::evict::Policy::NoEviction;
    if !evicts || lp.live.settings.import_mode {
        return false;
    }
    let order = Order {
        policy: lp.live.policy,
        samples: lp.live.settings.maxmemory_samples as usize,
        clock: lp.access_clock(),
    };
    let start = engine.host.ticks_ns();
    let patience = patience_ns(lp.live.settings.eviction_tenacity);
    let mut evicted = 0u64;
    let fits = loop {
        if !lp.evictor.evict_one(&engine.shards, &order, &engine.log, &lp.bin, engine) {
            break ochre_base::memory::used() <= limit;
        }
        evicted += 1;
        if ochre_base::memory::used() <= limit {
            break true;
        }
        // A large value on its way to the freeing thread is still counted: the clock bounds the
        // wait, and the command continues, as in Redis while eviction is making progress.
        if evicted.is_multiple_of(16) && engine.host.ticks_ns() - start > patience {
            break true;
        }
    };
    engine.stats(lp.index).evicted_keys += evicted;
    if !lp.evictor.gone.is_empty() {
        let mut gone = std::mem::take(&mut lp.evictor.gone);
        blocking::tell_of_gone(engine, lp, &mut gone);
    }
    fits
}

/// maxmemory-eviction-tenacity: 0 is no time, 10 is 500 us, 100 is no limit; above 10 each step is
/// 15 % more.
fn patience_ns(tenacity: u32) -> u64 {
    match tenacity {
        0..=10 => 50_000 * u64::from(tenacity),
        11..=99 => (500_000.0 * 1.15f64.powi(tenacity as i32 - 10)) as u64,
        _ => u64::MAX,
    }
}
