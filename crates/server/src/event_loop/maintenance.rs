//! Active expiry and eviction, which each active event loop runs for its share of the shards.
//!
//! An event loop checks for work `hz` times a second. Expiry runs in steps of [`STEP_NS`] and uses
//! a bounded share of the loop's time. Sockets are polled between steps, so a client waits for at
//! most one step. After a long iteration the step is longer, because otherwise expiry would not get its
//! share, and dead keys would fill the memory. Loop 0 also runs the steps of [`crate::event_loop::defrag`], which has its own share of time.
//!
//! Each tick starts a round of expiry for keys and one for hash fields. A round that has ended waits
//! for the next tick, so an idle loop goes to sleep however many steps its rounds take.

use std::sync::atomic::Ordering;

use ochre_engine::engine::Engine;
use ochre_engine::maintenance::eviction::{Room, make_room};
use ochre_engine::maintenance::{expiry, field_expiry};
use ochre_engine::state::pause::Pause;
use ochre_engine::worker::Worker;
use ochre_keyspace::expire::{Expired, LoopShare};
use ochre_os::sync::Mutex;

use crate::event_loop::defrag::Defragmenter;
use crate::process::clock::Clock;
use crate::process::huge_pages::HugePages;
use crate::process::usage::resident;

/// Maximum burst of work after idle time, in nanoseconds. Each `active-expire-effort` level above 1
/// adds half.
const SLICE_NS: u64 = 500_000;
/// Duration of one maintenance step, in nanoseconds.
const STEP_NS: u64 = 50_000;
/// Duration of the step after a very long iteration, in nanoseconds.
const STEP_MAX_NS: u64 = 10_000_000;
/// Maintenance uses at most 1/`SHARE` of the event loop's time.
const SHARE: u64 = 4;

/// An event loop's active expiry and compaction state.
#[derive(Debug)]
pub(crate) struct Maintenance {
    owner: usize,
    /// Start of the last step, in nanoseconds.
    last_ns: u64,
    /// Time of the last tick, in nanoseconds.
    tick_ns: u64,
    /// Remaining time budget, in nanoseconds.
    credit_ns: u64,
    /// Duration of the loop's last iteration, in nanoseconds.
    pub(super) iteration_ns: u64,
    /// The last step has left work.
    more: bool,
    /// Whether the rounds of expiry for keys and for hash fields are unfinished.
    has_keys_left: bool,
    has_fields_left: bool,
    /// A round of expiry has outlasted a tick, and goes on.
    pub(super) is_behind: bool,
    files_at_ms: i64,
    defrag: &'static Mutex<Defragmenter>,
    /// Time of the next step of defragmentation. Only loop 0 has one.
    defrag_due_ns: Option<u64>,
    /// Time of the next check of resident memory.
    resident_due_ns: u64,
    huge_pages: HugePages,
}

/// Whether a limit is set, and memory is above it.
fn over_maxmemory(worker: &Worker) -> bool {
    let maxmemory = worker.runtime.maxmemory;
    maxmemory > 0 && ochre_base::memory::counted() > ochre_base::memory::eviction_target(maxmemory)
}

impl Maintenance {
    pub(crate) fn new(owner: usize, defrag: &'static Mutex<Defragmenter>) -> Self {
        Self {
            owner,
            last_ns: 0,
            tick_ns: 0,
            credit_ns: 0,
            iteration_ns: 0,
            more: false,
            has_keys_left: false,
            has_fields_left: false,
            is_behind: false,
            files_at_ms: 0,
            defrag,
            defrag_due_ns: None,
            resident_due_ns: 0,
            huge_pages: HugePages::begin(),
        }
    }

    /// Tick interval when no work is due, in milliseconds.
    fn tick_ms(worker: &Worker) -> u64 {
        1000 / u64::from(worker.runtime.settings.hz.max(1))
    }

    /// Longest time to wait for events, in milliseconds.
    pub(crate) fn wait_ms(&self, worker: &Worker, clock: &Clock) -> u64 {
        let ms = if !self.more {
            Self::tick_ms(worker)
        } else if self.credit_ns >= STEP_NS {
            0
        } else {
            // Work is left, but the time budget must first grow to one step.
            1
        };
        self.defrag_wait_ns(clock).map_or(ms, |ns| ms.min(ns.div_ceil(1_000_000)))
    }

    fn defrag_wait_ns(&self, clock: &Clock) -> Option<u64> {
        Some(self.defrag_due_ns?.saturating_sub(clock.ticks_ns()))
    }

    /// Runs the next step as soon as the time budget allows.
    pub(crate) fn run_soon(&mut self) {
        self.more = true;
    }

    /// Whether the once-a-second persistence tasks are due.
    pub(crate) fn files_are_due(&mut self, now_ms: i64) -> bool {
        let due = now_ms - self.files_at_ms >= 1000;
        if due {
            self.files_at_ms = now_ms;
        }
        due
    }

    /// Whether a maintenance step is due.
    pub(crate) fn is_due(&self, worker: &Worker, clock: &Clock) -> bool {
        self.is_step_due(worker, clock)
            || self.defrag_wait_ns(clock) == Some(0)
            || self.is_resident_due(worker, clock)
    }

    fn is_resident_due(&self, worker: &Worker, clock: &Clock) -> bool {
        worker.runtime.maxmemory > 0 && clock.ticks_ns() >= self.resident_due_ns
    }

    fn is_step_due(&self, worker: &Worker, clock: &Clock) -> bool {
        let now_ns = clock.ticks_ns();
        if self.more {
            self.earned_ns(worker, now_ns) >= STEP_NS
        } else {
            now_ns - self.last_ns >= Self::tick_ms(worker) * 1_000_000
        }
    }

    /// The current time budget, in nanoseconds.
    fn earned_ns(&self, worker: &Worker, now_ns: u64) -> u64 {
        let effort = u64::from(worker.runtime.settings.active_expire_effort.max(1));
        let slice = SLICE_NS + SLICE_NS / 2 * (effort - 1);
        self.credit_ns.saturating_add((now_ns - self.last_ns) / SHARE).min(slice)
    }

    /// Runs one step at the end of an iteration, if due.
    pub(crate) fn run(&mut self, engine: &'static Engine, worker: &mut Worker, clock: &Clock) {
        let settings = &worker.runtime.settings.defrag;
        if self.is_resident_due(worker, clock) {
            let began_ns = clock.ticks_ns();
            self.resident_due_ns =
                self.defrag.lock().bound_resident(engine, &worker.runtime, clock, began_ns);
        }
        if self.owner == 0 {
            let mut defrag = self.defrag.lock();
            defrag.step(engine, settings, clock);
            self.defrag_due_ns = defrag.step_due_ns();
        }
        // Data that is being loaded neither expires nor is evicted.
        if engine.loading.is_on() {
            self.more = false;
            self.is_behind = false;
        }
        if engine.loading.is_on() || !self.is_step_due(worker, clock) {
            return;
        }
        let now_ns = clock.ticks_ns();
        let earned = self.earned_ns(worker, now_ns);
        self.last_ns = now_ns;
        self.poll(engine, worker, clock, now_ns);
        self.credit_ns = earned.saturating_sub(clock.ticks_ns() - now_ns);
    }

    /// Runs one step of each maintenance task.
    fn poll(&mut self, engine: &'static Engine, worker: &mut Worker, clock: &Clock, now_ns: u64) {
        ochre_base::memory::note_peak();
        let was_expiring =
            std::mem::take(&mut self.more) && (self.has_keys_left || self.has_fields_left);

        let is_tick = now_ns - self.tick_ns >= Self::tick_ms(worker) * 1_000_000;
        if is_tick {
            self.tick_ns = now_ns;
            self.has_keys_left = true;
            self.has_fields_left = true;
        }

        // Steps run back to back; query the kernel only once per tick.
        if self.owner == 0 && is_tick {
            let used = ochre_base::memory::used() as u64;
            let resident = resident() as u64;
            self.huge_pages.poll(worker.runtime.settings.huge_pages, used, resident);
        }

        // A replica leaves expiry to its primary, and the log must not grow during a failover.
        let paused = engine.pause(worker.now.steady_ms) != Pause::Off;
        let rests = worker.leaves_data_alone()
            || engine.failover.is_on()
            || paused
            || worker.runtime.settings.import_mode;
        let step_ns = (self.iteration_ns / SHARE).clamp(STEP_NS, STEP_MAX_NS);
        if engine.debug.active_expire.load(Ordering::Relaxed) && !rests {
            self.expire(engine, worker, clock, now_ns, step_ns);
        }
        self.is_behind = self.more && (self.is_behind || (is_tick && was_expiring));

        if self.owner == 0 && !paused && engine.cluster.is_on() {
            self.more |= ochre_engine::cluster::data::drop_some(engine, worker);
        }
        if engine.debug.active_expire.load(Ordering::Relaxed) && !paused {
            let out_of_time = || clock.ticks_ns() - now_ns >= step_ns;
            self.more |= ochre_engine::maintenance::own_keys::expire(engine, worker, out_of_time);
        }

        if over_maxmemory(worker) && make_room(engine, worker, 0) == Ok(Room::Evicting) {
            self.more = true;
        }
        if self.owner == 0 {
            engine.sample_over_maxmemory(over_maxmemory(worker), worker.now.steady_ms);
        }
    }

    fn expire(
        &mut self,
        engine: &'static Engine,
        worker: &mut Worker,
        clock: &Clock,
        began_ns: u64,
        step_ns: u64,
    ) {
        let share = LoopShare { owner: self.owner, loops: engine.active_loops() };
        if share.owner >= share.loops {
            return;
        }

        let out_of_time = || clock.ticks_ns() - began_ns >= step_ns;
        let mut done = Expired::default();
        if self.has_keys_left {
            done = expiry::run(engine, worker, share, out_of_time);
            self.has_keys_left = done.out_of_time;
        }
        if self.has_fields_left {
            self.has_fields_left = field_expiry::run(engine, worker, share, out_of_time);
        }

        let elapsed_us = (clock.ticks_ns() - began_ns) / 1000;
        let elapsed_ms = elapsed_us / 1000;
        let threshold_ms = worker.runtime.settings.latency_monitor_threshold_ms;
        if threshold_ms > 0 && elapsed_ms >= threshold_ms {
            let now_s = worker.now.unix_ms / 1000;
            engine.latency(|monitor| monitor.add("expire-cycle", now_s, elapsed_ms));
        }

        self.more = self.has_keys_left || self.has_fields_left;
        let mut stats = engine.stats(worker.index);
        stats.expire_cycle_us += elapsed_us;
        if done.out_of_time && done.keys > 0 {
            stats.expire_time_cap_reached += 1;
        }
    }
}
