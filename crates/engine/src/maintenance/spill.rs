//! Spills values to the disk while memory is above `maxmemory`. That changes no data, so every role does it.
//!
//! A primary keeps a tenth of `maxmemory` for hot values, and evicts or refuses before it takes that. A replica and
//! a loader can do neither, so they spill all that they can, and wait for the disk.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use ochre_base::clock::Now;
use ochre_base::ledger::{self, holder};
use ochre_base::memory::{self, Working};
use ochre_command::Key;
use ochre_keyspace::cold::{Halt, Limits, Refusal, Spiller, Stub, Unreadable};
use ochre_keyspace::compression::training::Store;
use ochre_keyspace::evict::Policy;

use super::compression::Foreground;
use crate::engine::Engine;
use crate::request::admit::{self, Scope};
use crate::request::commit::commit;
use crate::state::config::RuntimeConfig;
use crate::worker::{Caller, Worker};

/// One byte in so many of `maxmemory` is kept for hot values.
const HOT_SHARE: usize = 10;
/// A value stays in memory if it exceeds one byte in so many of `maxmemory`.
const VALUE_SHARE: usize = 16;
/// Number of steps without a victim after which a writer waits, because the hot values may be in a busy shard.
const MISSES_MAX: u32 = 64;
/// The longest time for spills of a thread whose connection must not fall silent.
const BRIEFLY: Duration = Duration::from_millis(200);
/// The time between two attempts of a thread that waits for the disk.
const POLL_INTERVAL: Duration = Duration::from_micros(500);

fn limits(
    engine: &Engine,
    runtime: &RuntimeConfig,
    now: Now,
    hot_min: usize,
) -> Result<Limits, Halt> {
    let store = engine.shards.cold.store().ok_or(Halt::Off)?;
    let len_max = store.value_max().min(runtime.maxmemory / VALUE_SHARE);
    let clock = runtime.access_clock(&engine.shards, now.unix_ms);
    Ok(Limits { len_max, hot_min, clock, now_ms: now.steady_ms })
}

fn limits_of(engine: &Engine, worker: &Worker) -> Result<Limits, Halt> {
    let can_refuse = !worker.leaves_data_alone() && !worker.is_replaying();
    let hot_min = if can_refuse { worker.runtime.maxmemory / HOT_SHARE } else { 0 };
    limits(engine, &worker.runtime, worker.now, hot_min)
}

/// Spills until memory is below `maxmemory`, and returns true then. Returns false once `may_stop` says so.
pub(super) fn run(
    engine: &'static Engine,
    worker: &mut Worker,
    may_stop: impl Fn() -> bool,
) -> Result<bool, Halt> {
    let limits = limits_of(engine, worker)?;
    let mut misses = 0;
    while worker.is_over_maxmemory() {
        // The span's end shows the freed memory, also inside the longer span of a connection's turn.
        let _working = Working::begin();
        match worker.spiller.step(&engine.shards, &Foreground(engine), &limits)? {
            0 if misses == MISSES_MAX => return Err(Halt::Disk(Refusal::Busy)),
            0 => misses += 1,
            _ if may_stop() => return Ok(false),
            _ => misses = 0,
        }
    }
    Ok(true)
}

/// The most bytes that spills could give back to the process now.
pub(super) fn spillable_bytes(engine: &'static Engine, worker: &mut Worker) -> usize {
    let has_room = |it: Result<(), Refusal>| matches!(it, Ok(()) | Err(Refusal::Busy));
    match (engine.shards.cold.store(), limits_of(engine, worker)) {
        (Some(store), Ok(limits)) if has_room(store.check_room()) => {
            worker.spiller.spare_bytes(&Foreground(engine), &limits).unwrap_or_else(memory::counted)
        }
        _ => 0,
    }
}

/// Counts the hot values that could be spilled, for the report. Call it once a second, with a `counter` that spills
/// nothing, because this count keeps no reserve.
pub fn count_hot(engine: &'static Engine, worker: &Worker, counter: &mut Spiller) {
    if let Ok(limits) = limits(engine, &worker.runtime, worker.now, 0)
        && let Some(bytes) = counter.spare_bytes(&Foreground(engine), &limits)
    {
        engine.shards.cold.hot_bytes.store(bytes, Relaxed);
    }
}

/// Whether spills would make room for `bytes` more, so that no key is evicted. It visits all shards.
pub fn makes_room_for(engine: &'static Engine, bytes: usize) -> bool {
    let runtime = engine.runtime();
    let limits = limits(engine, &runtime, engine.host.now(), runtime.maxmemory / HOT_SHARE);
    let Some((store, limits)) = engine.shards.cold.store().zip(limits.ok()) else { return false };

    let figures = store.figures();
    let excess = (memory::counted() + bytes).saturating_sub(runtime.maxmemory);
    let spare = Spiller::new(0).spare_bytes(&Foreground(engine), &limits);
    figures.live_bytes + excess as u64 <= figures.live_max && spare.is_none_or(|it| it >= excess)
}

/// The `maxdisk` that the data needs, if a load has left much in memory that a larger file would take. That may be for
/// lack of room, or because a small file takes no long values. All data is `factor` times what has been loaded.
pub fn maxdisk_needed(engine: &'static Engine, factor: f64) -> Option<u64> {
    let store = engine.shards.cold.store()?;
    let runtime = engine.runtime();
    // A server that was full must load its own data again, which may then take a little more memory. A store also
    // keeps all of the write that has passed its limit, and loses nothing by starting.
    let margin = runtime.maxmemory / if runtime.policy == Policy::NoEviction { 1 } else { 4 };
    let counted = memory::counted();
    if counted <= runtime.maxmemory + margin || store.check_room() == Err(Refusal::Failing) {
        return None;
    }

    let limits = limits(engine, &runtime, engine.host.now(), 0).ok()?;
    let hot_bytes = |len_max| {
        Spiller::new(0).spare_bytes(&Foreground(engine), &Limits { len_max, ..limits }).unwrap_or(0)
    };
    let longest = Stub::LEN_MAX.min(runtime.maxmemory / VALUE_SHARE).max(store.value_max());
    let left = hot_bytes(longest).checked_sub(margin)?;
    let doublings = (0..).find(|it| {
        let len_max = store.value_max() << it;
        len_max >= longest || hot_bytes(len_max) >= left
    })?;

    let figures = store.figures();
    let all = (figures.live_bytes + counted as u64) as f64 * factor;
    // The data in memory must leave room for the heads of the further records, and for the next writes.
    let live = all - 0.75 * runtime.maxmemory as f64;
    let maxdisk = runtime.settings.maxdisk;
    Some((maxdisk << doublings).max((live / figures.live_max as f64 * maxdisk as f64) as u64))
        .filter(|needed| *needed > maxdisk)
}

/// Spills hot values while less than a quarter of the container is free, because another process is growing there.
pub fn give_way(engine: &'static Engine, spiller: &mut Spiller) {
    let hot_min = engine.runtime().maxmemory / HOT_SHARE;
    let is_short = || ledger::available::<holder::Stream>() < ledger::size() / 4;
    spill_while(engine, spiller, &Foreground(engine), hot_min, BRIEFLY, is_short);
}

/// Spills values of `from` until memory is below `maxmemory`, for a thread that cannot refuse its writes. It waits
/// for the disk, but not beyond `patience`.
pub fn keep_limit(engine: &Engine, spiller: &mut Spiller, from: &impl Store, patience: Duration) {
    if engine.shards.cold.store().is_some() {
        let maxmemory = engine.runtime().maxmemory;
        spill_while(engine, spiller, from, 0, patience, || {
            memory::counted() > ledger::data_max(maxmemory)
        });
    }
}

fn spill_while(
    engine: &Engine,
    spiller: &mut Spiller,
    from: &impl Store,
    hot_min: usize,
    patience: Duration,
    is_short: impl Fn() -> bool,
) {
    let Some(store) = engine.shards.cold.store() else { return };
    let runtime = engine.runtime();
    let began_ns = engine.host.ticks_ns();
    let is_patient = || u128::from(engine.host.ticks_ns() - began_ns) < patience.as_nanos();
    // The values were written under another `maxmemory`, which may have let longer ones go to the disk.
    let len_max = store.value_max().min(ledger::size() / VALUE_SHARE);

    while is_short() && is_patient() && !engine.is_stopping() {
        let working = Working::begin();
        let limits = limits(engine, &runtime, engine.host.now(), hot_min);
        let limits = limits.map(|limits| Limits { len_max: limits.len_max.max(len_max), ..limits });
        match limits.and_then(|limits| spiller.step(&engine.shards, from, &limits)) {
            Ok(_) => {}
            Err(Halt::Disk(Refusal::Busy)) => {
                drop(working);
                store.count_wait();
                engine.host.sleep(POLL_INTERVAL);
            }
            Err(Halt::Off | Halt::Crowded | Halt::Disk(_)) => return,
        }
    }
}

/// Like [`keep_limit`], after a batch of the primary's stream.
pub(crate) fn after_applied(engine: &'static Engine, worker: &mut Worker) {
    keep_limit(engine, &mut worker.spiller, &Foreground(engine), BRIEFLY);
}

/// Evicts the keys that a snapshot could not read, if the server is a cache. Otherwise no snapshot would succeed
/// until a client uses them. Returns whether more are listed.
pub fn evict_unreadable(engine: &'static Engine, worker: &mut Worker) -> bool {
    let Some(Unreadable { db, name, stub }) = engine.unreadable.lock().pop() else { return false };
    let key = Key::new(&name);
    // A key that is in use is listed again by the next snapshot.
    if let Ok(mut locked) = admit::try_lock(engine, worker, Scope::Read(&[key])) {
        worker.with_data(engine, &mut locked, Caller::server(db), |data| {
            data.db_of(key).stub_of(key) == Some(stub) && data.evict_unreadable(key)
        });
        commit(engine, worker, &mut locked, db);
    }
    true
}
