//! Runs the rounds of training and the regular cooling on temporary threads, and estimates what
//! compression would save.
//!
//! The threads never wait for a lock, and give up when a load or a shutdown begins.
//!
//! Values take their full size until the first round has ended. So during that round, a server above
//! `maxmemory` lets its writers wait, and neither evicts nor refuses.

use std::cell::Cell;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use ochre_base::clock::{SteadyTime, Ticks};
use ochre_base::pacer::Pace;
use ochre_keyspace::compression::cooling::Urgency;
use ochre_keyspace::compression::training::Store;
use ochre_keyspace::compression::{Window, estimate_savings};
use ochre_keyspace::lock::ShardId;
use ochre_keyspace::shard::Shard;

use crate::engine::Engine;
use crate::state::compressor::Estimate;
use crate::state::mailbox::Message;

/// The share of the values' memory that a new dictionary must save.
const GAIN_MIN: f64 = 0.1;
/// The thread runs for a tenth of the time, but rests for a minute at most.
const PACE: Pace =
    Pace { percent: 10, burst: Duration::ZERO, longest_rest: Duration::from_secs(60) };
/// The thread sleeps after it has worked for so long, so that commands get the shard.
const STRETCH_NS: u64 = 500_000;
/// The longest time for which writers wait for a first round. Its pass over a large keyspace takes
/// minutes, and may free nothing.
const WRITERS_WAIT_NS: u64 = 5_000_000_000;
/// The age at which an estimate is made again.
const ESTIMATE_AGE_MS: i64 = 3_600_000;

/// The server's shards, as a background thread visits them.
struct Background {
    engine: &'static Engine,
    slept_at_ns: Cell<Ticks>,
}

impl Store for Background {
    fn count(&self) -> ShardId {
        self.engine.shards.ids().end
    }

    fn window(&self) -> Window {
        Window::of(self.engine.host.now().steady_ms)
    }

    fn visit<R>(&self, id: ShardId, mut visit: impl FnMut(&mut Shard) -> R) -> Option<R> {
        let engine = self.engine;
        let mut has_time = engine.host.ticks_ns() < self.slept_at_ns.get() + STRETCH_NS;
        while !engine.is_stopping() && !engine.loading.is_on() {
            if has_time && let Some(result) = engine.shards.try_lock_one(id, &mut visit) {
                return Some(result);
            }
            engine.host.sleep(Duration::from_nanos(STRETCH_NS));
            self.slept_at_ns.set(engine.host.ticks_ns());
            has_time = true;
        }
        None
    }
}

/// The server's shards, as a thread visits them between two commands. It skips those that are busy.
pub(super) struct Foreground(pub(super) &'static Engine);

impl Store for Foreground {
    fn count(&self) -> ShardId {
        self.0.shards.ids().end
    }

    fn window(&self) -> Window {
        Window::of(self.0.host.now().steady_ms)
    }

    fn visit<R>(&self, id: ShardId, visit: impl FnMut(&mut Shard) -> R) -> Option<R> {
        self.0.shards.visit_soon(id, visit).ok()
    }
}

/// Starts the compression of the keys that have cooled. Call it once a second.
///
/// Cooling has a thread of its own, because a round of training may take minutes. That thread needs no pace,
/// because it does only the work that writers have left undone.
pub fn start_cooling(engine: &'static Engine) {
    let compression = &engine.shards.compression;
    let is_cooling = &engine.compressor.is_cooling;
    if !compression.has_raw_keys(Urgency::Regular)
        || engine.loading.is_on()
        || is_cooling.swap(true, SeqCst)
    {
        return;
    }

    let run = move || {
        let store = Background { engine, slept_at_ns: engine.host.ticks_ns().into() };
        compression.cool(&store, Urgency::Regular, || false);
        is_cooling.store(false, SeqCst);
    };
    if let Err(error) = engine.host.spawn_blocking("cooling", Box::new(run)) {
        engine.host.log(&format!("Cannot start the thread that compresses cold keys: {error}"));
        is_cooling.store(false, SeqCst);
    }
}

/// Starts a round if one is due. Call it a few times a second.
pub fn start_round(engine: &'static Engine) {
    let compression = &engine.shards.compression;
    if compression.is_round_due() {
        let is_first_round = !compression.has_dictionary();
        start(engine, is_first_round, |store, seed| compression.run_round(store, GAIN_MIN, seed));
    }
}

/// Records the end of a first round, and lets the writers try again.
fn end_first_round(engine: &Engine) {
    let is_well_filled =
        (1..2 * ochre_base::memory::counted()).contains(&engine.runtime().maxmemory);
    let was_in_vain = is_well_filled && !engine.shards.compression.has_dictionary();

    engine.compressor.was_in_vain.store(was_in_vain, SeqCst);
    engine.compressor.awaited_until_ns.store(Ticks::ZERO, SeqCst);
    engine.send_to_all(|| Message::Wake);
}

/// The last estimate, unless the data has changed much. Starts a new one if that is due.
pub(crate) fn estimate(
    engine: &'static Engine,
    keys: usize,
    now_ms: SteadyTime,
) -> Option<Estimate> {
    if keys == 0 {
        return Some(Estimate { bytes: None, keys, at_ms: now_ms });
    }

    let known = engine.compressor.estimate.lock().filter(|it| it.keys.abs_diff(keys) <= keys / 4);
    if known.is_none_or(|it| now_ms - it.at_ms > ESTIMATE_AGE_MS) {
        start(engine, false, move |store, seed| {
            let estimate = Estimate { bytes: estimate_savings(store, seed), keys, at_ms: now_ms };
            *engine.compressor.estimate.lock() = (!engine.loading.is_on()).then_some(estimate);
        });
    }
    known
}

/// Runs `work` on the thread, with a random seed. Does nothing while the thread runs. Only a first round
/// cuts its rest short.
fn start(
    engine: &'static Engine,
    is_first_round: bool,
    work: impl FnOnce(&Background, u64) + Send + 'static,
) {
    let began_ns = engine.host.ticks_ns();
    let compressor = &engine.compressor;
    let has_rested = is_first_round || compressor.pacer.lock().resumes_ns() <= began_ns;
    if !has_rested || engine.loading.is_on() || compressor.is_running.swap(true, SeqCst) {
        return;
    }

    if is_first_round {
        compressor.awaited_until_ns.store(began_ns + WRITERS_WAIT_NS, SeqCst);
    }
    let run = move || {
        work(&Background { engine, slept_at_ns: began_ns.into() }, began_ns.as_nanos());
        if is_first_round {
            end_first_round(engine);
        }

        let now_ns = engine.host.ticks_ns();
        let took = Duration::from_nanos(now_ns - began_ns);
        compressor.pacer.lock().charge(PACE, took, now_ns);
        compressor.is_running.store(false, SeqCst);
    };
    if let Err(error) = engine.host.spawn_blocking("compressor", Box::new(run)) {
        engine.host.log(&format!("Cannot start the thread that trains dictionaries: {error}"));
        end_first_round(engine);
        compressor.pacer.lock().resume_at(began_ns + PACE.longest_rest.as_nanos() as u64);
        compressor.is_running.store(false, SeqCst);
    }
}
