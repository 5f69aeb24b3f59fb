//! Makes room while memory is above `maxmemory`: compresses, then spills, and only then evicts.
//!
//! Only data counts: see [`ochre_base::memory`]. A value on its way to the lazy-free thread, and the
//! part of an index that an evicted key leaves behind, no longer count.

use ochre_base::ledger::{self, Response};
use ochre_base::memory::{self, Working};
use ochre_command::Key;
use ochre_command::data::Class;
use ochre_keyspace::admission::Refusal;
use ochre_keyspace::cold::{self, Halt};
use ochre_keyspace::compression::cooling::Urgency;
use ochre_keyspace::curve::Cache;
use ochre_keyspace::evict::{Order, Victim};

use super::compression::{self, Foreground};
use super::spill;
use crate::engine::Engine;
use crate::request::commit::commit;
use crate::state::pause::Pause;
use crate::state::wait::{self, Reason};
use crate::worker::{Caller, Worker};

/// The size from which the eviction for a command may exceed its time budget, in bytes.
const LARGE_COMMAND: usize = 32 << 10;

/// The state of memory after [`make_room`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Room {
    /// Memory is within the limit, or the limit does not apply now.
    Enough,
    /// The time budget ran out. Commands may run, and a further call evicts more.
    Evicting,
    /// Memory is above the limit, and the server must not change its data now. Commands may run.
    Suspended,
    /// Memory is above the limit, but compression or the disk is about to free some. Writes should wait for it.
    Awaited(&'static Reason),
    /// Memory is above the limit, no key can be evicted, and no value is spilled for this reason.
    Full(Halt),
}

/// Compresses, spills and then evicts keys, until memory is below `maxmemory` or the time budget runs out. Fails
/// if the keys to evict are in use. Call `Worker::enter` first.
///
/// A large command is about to store `new_bytes`, and frees as much even after the time budget.
/// Otherwise large values would outrun the eviction of small ones.
#[cold]
pub fn make_room(
    engine: &'static Engine,
    worker: &mut Worker,
    new_bytes: usize,
) -> Result<Room, Refusal> {
    // A replica leaves eviction to its primary, and compresses between the batches of the stream.
    let has_disk = engine.shards.cold.store().is_some();
    if (leaves_eviction(worker) && !has_disk) || !worker.is_over_maxmemory() {
        return Ok(Room::Enough);
    }
    let start = engine.host.ticks_ns();
    let timeout = timeout_ns(worker.runtime.settings.eviction_tenacity);
    let most = (new_bytes >= LARGE_COMMAND).then(|| memory::counted().saturating_sub(new_bytes));
    // After the time budget the command proceeds, as in Redis while eviction makes progress.
    let may_stop = || {
        engine.host.ticks_ns() - start > timeout
            && most.is_none_or(|most| memory::counted() <= most)
    };

    if leaves_eviction(worker) {
        return Ok(spill(engine, worker, may_stop).unwrap_or(Room::Enough));
    }
    // CLIENT PAUSE promises that the data stays as it is.
    if worker.lacks_lead() || engine.pause(worker.now.steady_ms) != Pause::Off {
        return Ok(spill(engine, worker, may_stop).unwrap_or(Room::Suspended));
    }

    if let Some(room) = cool(engine, worker, Urgency::BeforeEviction) {
        return Ok(room);
    }
    if engine.compressor.will_free_memory(&engine.shards.compression, start) {
        compression::start_round(engine);
        return Ok(Room::Awaited(&wait::COMPRESSION));
    }

    let mut halt = match spill(engine, worker, may_stop) {
        Ok(room) => return Ok(room),
        Err(halt) => halt,
    };
    if !worker.runtime.evicts() || worker.runtime.settings.import_mode {
        return Ok(verdict_without_victim(engine, worker, halt));
    }

    let order = order_of(worker);
    let mut evicted = 0u64;

    let room = loop {
        // The span's end shows the freed memory, also inside the longer span of a connection's turn.
        let working = Working::begin();
        let keeps = |name: &[u8]| engine.cluster.imports_key(name);
        let Victim { mut locked, db, name } =
            match worker.evictor.choose(&worker.runner, &order, &keeps) {
                Ok(Some(victim)) => victim,
                Ok(None) => break Ok(verdict_without_victim(engine, worker, halt)),
                Err(refusal) => break Err(refusal),
            };

        worker.with_data(engine, &mut locked, Caller::server(db), |data| {
            data.remove(Key::new(&name), Class::Evicted, "evicted")
        });
        if db == 0 {
            debug_assert!(locked.holds(Key::new(&name).hash), "`expect_removal` needs the shard");
            for service in engine.services.all() {
                service.expect_removal(&name);
            }
        }
        commit(engine, worker, &mut locked, db);
        drop((locked, working));

        evicted += 1;
        if !worker.is_over_maxmemory() {
            break Ok(Room::Enough);
        }
        // An evicted stub frees little memory, but its place on the disk takes a hot value.
        if has_disk {
            match spill(engine, worker, may_stop) {
                Ok(room) => break Ok(room),
                Err(next) => halt = next,
            }
        }
        if evicted.is_multiple_of(16) && may_stop() {
            break Ok(Room::Evicting);
        }
    };

    engine.stats(worker.index).evicted_keys += evicted;
    room
}

/// Spills until memory is below `maxmemory`, or `may_stop` says so. Fails if another remedy is needed.
fn spill(
    engine: &'static Engine,
    worker: &mut Worker,
    may_stop: impl Fn() -> bool,
) -> Result<Room, Halt> {
    match spill::run(engine, worker, may_stop) {
        Ok(true) => Ok(Room::Enough),
        Ok(false) => Ok(Room::Evicting),
        Err(Halt::Disk(cold::Refusal::Busy)) => Ok(Room::Awaited(&wait::SPILL)),
        Err(halt) => Err(halt),
    }
}

/// Like [`make_room`], for a worker that is outside the gate and holds no lock.
pub fn make_room_between_commands(
    engine: &'static Engine,
    worker: &mut Worker,
    new_bytes: usize,
) -> Result<Room, Refusal> {
    if worker.runtime.maxmemory == 0 || !worker.is_over_maxmemory() || engine.loading.is_on() {
        return Ok(Room::Enough);
    }

    worker.enter(engine);
    worker.read_clock(engine);
    let room = if worker.runtime.maxmemory == 0 {
        // The limit has been lifted since the worker last looked.
        Ok(Room::Enough)
    } else if engine.failover.is_on() {
        Ok(Room::Suspended)
    } else {
        make_room(engine, worker, new_bytes)
    };
    worker.runner.leave();
    room
}

fn leaves_eviction(worker: &Worker) -> bool {
    worker.follows && worker.runtime.settings.replica.ignore_maxmemory
}

/// The most bytes that spills and evictions could give back to the process.
pub(crate) fn freeable_bytes(engine: &'static Engine, worker: &mut Worker) -> usize {
    evictable_bytes(engine, worker).max(spill::spillable_bytes(engine, worker))
}

fn evictable_bytes(engine: &Engine, worker: &Worker) -> usize {
    let runtime = &worker.runtime;
    let may_evict = runtime.evicts() && !runtime.settings.import_mode && !engine.loading.is_on();
    if !may_evict || leaves_eviction(worker) || worker.is_replaying() {
        return 0;
    }

    // The sizes of the keys with a TTL are unknown.
    let counts = engine.shards.counts();
    let has_ttls = counts.dbs.iter().any(|db| db.expires > 0);
    if runtime.policy.is_volatile() && !has_ttls {
        return 0;
    }
    memory::counted().saturating_sub(empty_bytes(engine)) + counts.arena_free
}

/// Compresses what a replica has stored, for as long as that frees memory that it lacks. It cannot refuse
/// a write, and its own copies of the values may be larger than those by which its primary evicts.
pub(crate) fn compress_applied(engine: &'static Engine, worker: &mut Worker) {
    let compression = &engine.shards.compression;
    let is_short = |worker: &mut Worker| {
        ledger::calls_for(Response::Compress)
            || (worker.runtime.maxmemory > 0 && worker.is_over_maxmemory())
    };
    if !compression.is_on() || !is_short(worker) {
        return;
    }

    // Without a dictionary nothing shrinks yet. If memory ends before there is one, the stream waits.
    compression::start_round(engine);
    let is_critical = ledger::calls_for(Response::HoldWrites);
    let urgency = if is_critical { Urgency::BeforeRefusal } else { Urgency::BeforeEviction };
    compression.cool(&Foreground(engine), urgency, || !is_short(worker));
}

fn order_of(worker: &Worker) -> Order {
    Order {
        policy: worker.runtime.policy,
        samples: worker.runtime.settings.maxmemory_samples as usize,
        clock: worker.access_clock(),
    }
}

/// The bytes that count against `maxmemory` apart from the keys.
pub(crate) fn empty_bytes(engine: &Engine) -> usize {
    /// The memory of a shard apart from its keys, which the figure from the start lacks.
    const SHARD_BYTES: usize = 2 << 10;

    engine.host.facts().startup_memory + SHARD_BYTES * engine.shards.count()
}

/// Tells the miss-ratio curve about the cache. Call it once a second.
pub fn tune_curve(engine: &Engine, worker: &Worker) {
    if !engine.shards.curve.is_wanted() {
        return;
    }
    let runtime = &worker.runtime;
    // A replica cannot tell its primary's evictions from deletions.
    if !runtime.evicts() || worker.follows || engine.loading.is_on() {
        return engine.shards.curve.reset();
    }

    let counts = engine.shards.counts();
    let expires = counts.dbs.iter().map(|db| db.expires).sum();
    let unblessed = counts.keys().saturating_sub(counts.dbs.iter().map(|db| db.blessed).sum());
    let keys = if runtime.policy.is_volatile() { unblessed.min(expires) } else { unblessed };

    // Keys with and without a TTL are taken to have the same mean size.
    let counted = memory::counted();
    let data_bytes = counted.saturating_sub(empty_bytes(engine));
    let evictable_bytes = data_bytes / counts.keys().max(1) * keys;

    engine.shards.curve.tune(&Cache {
        order: order_of(worker),
        only_writes_touch: runtime.only_writes_touch,
        maxmemory: runtime.maxmemory,
        keys,
        evictable_bytes,
        fixed_bytes: counted - evictable_bytes,
    });
}

/// Compresses raw keys until memory is below `maxmemory` or the time budget runs out. Returns `None` if
/// that was not enough, and none is left that can be had now.
///
/// Unlike after an eviction, a write does not proceed when the time is up. Its value may not shrink, and
/// a pipeline of such writes would never be refused.
fn cool(engine: &'static Engine, worker: &mut Worker, urgency: Urgency) -> Option<Room> {
    let compression = &engine.shards.compression;
    if !compression.is_on() || !compression.has_raw_keys(urgency) {
        return None;
    }

    let start = engine.host.ticks_ns();
    let timeout = timeout_ns(worker.runtime.settings.eviction_tenacity);
    let is_enough = || !worker.is_over_maxmemory() || engine.host.ticks_ns() - start > timeout;
    let has_stopped = compression.cool(&Foreground(engine), urgency, is_enough);

    if worker.is_over_maxmemory() {
        (has_stopped && compression.has_raw_keys(urgency))
            .then_some(Room::Awaited(&wait::COMPRESSION))
    } else {
        Some(Room::Enough)
    }
}

/// Compresses even the hot keys, and refuses writes if that does not help.
fn verdict_without_victim(engine: &'static Engine, worker: &mut Worker, halt: Halt) -> Room {
    if let Some(room) = cool(engine, worker, Urgency::BeforeRefusal) {
        return room;
    }

    let compression = &engine.shards.compression;
    // Only the exact sum may refuse a write.
    if memory::counted() <= worker.runtime.maxmemory {
        Room::Enough
    } else if compression.is_on() && compression.has_raw_keys(Urgency::BeforeEviction) {
        // Cooling has skipped a busy shard.
        Room::Awaited(&wait::COMPRESSION)
    } else {
        Room::Full(halt)
    }
}

/// Converts `maxmemory-eviction-tenacity` to a time budget: zero at 0, 500 us at 10, unlimited
/// at 100. Each step above 10 adds 15%.
fn timeout_ns(tenacity: u32) -> u64 {
    match tenacity {
        0..=10 => 50_000 * u64::from(tenacity),
        11..=99 => (500_000.0 * 1.15f64.powi(tenacity as i32 - 10)) as u64,
        _ => u64::MAX,
    }
}
