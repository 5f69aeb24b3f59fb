//! Active defragmentation: when it runs, and how much time it takes. See `docs/footprint.md`.
//!
//! Loop 0 runs the task between iterations. The task surveys the shards about once a second and
//! adds up the waste: free space in their arenas, a sample of the spare capacity in large values,
//! and free space in the allocator's slabs. Above the thresholds, a pass visits every database of
//! every shard in steps of [`STEP_NS`].
//!
//! With `maxmemory`, resident memory has a bound too. Above it, free pages are returned at once, and
//! a pass runs with [`URGENT_PERCENT`] of the time. If resident memory grows all the same, every event
//! loop gives the pass that share. This back-pressure keeps writers from outrunning it. A pass is
//! also urgent while a request waits for memory.
//!
//! Invariants: the task holds one shard lock at a time, for one step, and never waits for a lock.
//! All its state is here, so a pass can be abandoned at any point.
//!
//! Failure cases: a pass waits while a snapshot needs the next database. Waste that a pass did not
//! reduce starts another one only after [`RETRY_NS`]. An embedded server leaves slabs alone.

use std::time::Duration;

use ochre_base::clock::Ticks;
use ochre_base::pacer::{Pace, Pacer};
use ochre_base::{ledger, memory};
use ochre_config::defrag::DefragSettings;
use ochre_engine::engine::Engine;
use ochre_engine::state::config::RuntimeConfig;
use ochre_keyspace::db::{DbCursor, Defragged};
use ochre_keyspace::lock::{ShardId, Shards};
use ochre_keyspace::shard::DbIndex;
use ochre_types::defrag::{Defrag, Heap};

use crate::process::allocator::{self, Slabs};
use crate::process::clock::Clock;
use crate::process::usage::resident_anonymous;

/// Time after which a step pauses. The unit of work that is in progress still completes.
const STEP_NS: u64 = 30_000;
/// Time between two steps of the fragmentation survey, and between two attempts of a blocked
/// defragmentation pass.
const IDLE_NS: u64 = 100_000_000;
/// Number of steps into which a survey of all shards is divided.
const SURVEY_STEPS: usize = 10;
/// Maximum large values sampled per survey and database number.
const SURVEY_SAMPLES: usize = 1024;
/// Time after which another defragmentation pass starts although the wasted memory is unchanged.
const RETRY_NS: u64 = 60_000_000_000;

/// Interval between checks of resident memory. It doubles after each urgent defragmentation pass
/// that has not helped.
const POLL_INTERVAL_NS: u64 = 5_000_000;
/// The share of the event loop's time that a pass takes while resident memory is above its bound.
const URGENT_PERCENT: u64 = 80;
/// Time that an event loop defragments without a break while writes outpace defragmentation.
const BACK_PRESSURE_NS: u64 = 2_000_000;
/// Resident bytes that the process needs beside its allocations.
const OVERHEAD: usize = 10 << 20;
/// A full cache up to this size returns its free pages once a second. They were a tenth of 32 MB.
const SMALL_CACHE: usize = 256 << 20;
const PURGE_INTERVAL_NS: u64 = 1_000_000_000;

/// The defragmentation task.
#[derive(Debug)]
pub(crate) struct Defragmenter {
    slabs: Option<Slabs>,
    survey: Survey,
    survey_due_ns: Ticks,
    pass: Option<Pass>,
    last_pass: Option<LastPass>,
    /// Gives the time of the next step of a pass.
    pacer: Pacer,
    /// Time of the next check of resident memory. `poll_interval_ns` is the interval between checks.
    poll_due_ns: Ticks,
    poll_interval_ns: u64,
    purge_due_ns: Ticks,
    /// Resident bytes when the last pass became urgent.
    urgent_from: usize,
    /// Resident memory has grown during an urgent pass.
    is_outrun: bool,
}

/// Sums over the shards that the current survey has visited.
#[derive(Debug, Default)]
struct Survey {
    round: usize,
    next_shard: usize,
    waste: usize,
    arenas: usize,
}

#[derive(Debug, Default)]
struct Pass {
    shard: usize,
    db: DbIndex,
    cursor: DbCursor,
    /// Percentage of the event loop's time that the pass may use.
    percent: u64,
    /// Resident memory is above its bound.
    is_urgent: bool,
    /// Highest waste seen during the pass, in bytes.
    waste: usize,
    began_ns: Ticks,
}

#[derive(Debug, Clone, Copy)]
struct LastPass {
    /// Highest waste seen during the pass, in bytes.
    waste: usize,
    ended_ns: Ticks,
}

impl LastPass {
    /// Whether the pass was recent and failed to reduce the waste.
    fn was_futile(self, waste: usize, now_ns: Ticks) -> bool {
        waste.abs_diff(self.waste) < self.waste / 8 && now_ns < self.ended_ns + RETRY_NS
    }
}

impl Defragmenter {
    pub(crate) fn new() -> Self {
        let slabs = Slabs::of_process();
        Self {
            slabs,
            survey: Survey::default(),
            survey_due_ns: Ticks::ZERO,
            pass: None,
            last_pass: None,
            pacer: Pacer::default(),
            poll_due_ns: Ticks::ZERO,
            purge_due_ns: Ticks::ZERO,
            poll_interval_ns: POLL_INTERVAL_NS,
            urgent_from: 0,
            is_outrun: false,
        }
    }

    /// Keeps resident memory near `maxmemory`, which must not be 0. `began_ns` is the time before
    /// the caller waited for the defragmenter. Returns when to call again.
    pub(crate) fn bound_resident(
        &mut self,
        engine: &Engine,
        runtime: &RuntimeConfig,
        clock: &Clock,
        began_ns: Ticks,
    ) -> Ticks {
        if self.slabs.is_none() {
            return Ticks::MAX;
        }

        let settings = &runtime.settings.defrag;
        if began_ns >= self.poll_due_ns || (self.is_outrun && self.pass.is_none()) {
            let may_pass = settings.is_on && !engine.loading.is_on();
            self.poll(runtime.maxmemory, may_pass, began_ns);
            self.poll_due_ns = began_ns + self.poll_interval_ns;
        }
        if !self.is_outrun {
            return self.poll_due_ns;
        }

        let end_ns = began_ns + BACK_PRESSURE_NS;
        let mut now_ns = clock.ticks_ns();
        while now_ns < end_ns && self.continue_pass(engine, settings, clock, now_ns) {
            now_ns = clock.ticks_ns();
        }
        now_ns + BACK_PRESSURE_NS * (100 - URGENT_PERCENT) / URGENT_PERCENT
    }

    /// Measures resident memory, and switches urgent defragmentation on or off.
    fn poll(&mut self, maxmemory: usize, may_pass: bool, now_ns: Ticks) {
        let is_due = now_ns >= self.purge_due_ns && maxmemory <= SMALL_CACHE;
        if is_due && memory::counted() >= maxmemory - maxmemory / 16 {
            self.purge_due_ns = now_ns + PURGE_INTERVAL_NS;
            allocator::purge();
        }

        let Some(resident) = resident_above_bound(maxmemory) else {
            if let Some(pass) = &mut self.pass {
                pass.is_urgent = false;
            }
            self.is_outrun = false;
            self.poll_interval_ns = POLL_INTERVAL_NS;
            return;
        };

        let has_grown = resident > self.urgent_from + maxmemory / 64;
        if self.pass.as_ref().is_some_and(|pass| pass.is_urgent) {
            self.is_outrun |= has_grown;
        } else {
            // A pass goes on with the back-pressure unless the one before has stopped the growth.
            self.is_outrun &= has_grown;
            self.urgent_from = resident;
            self.poll_interval_ns = (2 * self.poll_interval_ns).min(RETRY_NS);
            if may_pass {
                let new = Pass { began_ns: now_ns, ..Pass::default() };
                self.pass.get_or_insert(new).is_urgent = true;
                self.pacer.resume_at(now_ns);
            }
        }

        if has_grown {
            self.poll_interval_ns = POLL_INTERVAL_NS;
        }
    }

    /// Runs an urgent pass, because a request waits for the pages of deleted or evicted keys.
    pub(crate) fn hurry(&mut self, now_ns: Ticks) {
        if self.slabs.is_some() {
            self.pass.get_or_insert(Pass { began_ns: now_ns, ..Pass::default() }).is_urgent = true;
        }
    }

    /// Time of the next step of a pass; `None` if no pass is running. The survey needs no wake-up.
    pub(crate) fn step_due_ns(&self) -> Option<Ticks> {
        self.pass.as_ref().map(|_| self.pacer.resumes_ns())
    }

    /// Runs one defragmentation step if it is due.
    pub(crate) fn step(&mut self, engine: &Engine, settings: &DefragSettings, clock: &Clock) {
        let now_ns = clock.ticks_ns();
        if !settings.is_on || engine.loading.is_on() {
            self.end_pass(engine, now_ns);
            self.last_pass = None;
        } else if now_ns >= self.survey_due_ns {
            // Shorten the interval slightly, so that an early wake-up does not skip a step.
            self.survey_due_ns = now_ns + IDLE_NS * 9 / 10;
            if let Some(survey) = self.survey.step(&engine.shards) {
                self.consider_pass(&survey, settings, now_ns);
            }
        } else if now_ns >= self.pacer.resumes_ns() {
            self.continue_pass(engine, settings, clock, now_ns);
        }
    }

    fn consider_pass(&mut self, survey: &Survey, settings: &DefragSettings, now_ns: Ticks) {
        // Without the counting allocator, only the arenas' size is known.
        let used = memory::used().max(survey.arenas);
        let mut waste = survey.waste;
        // The allocator's statistics are slow to refresh; resident memory bounds their result.
        let most = || survey.waste + crate::process::usage::resident().saturating_sub(used);
        if self.slabs.is_some() && settings.effort(most(), used).is_some() {
            let stats = allocator::stats();
            waste += stats.active.saturating_sub(stats.allocated);
        }
        self.plan(waste, settings.effort(waste, used), now_ns);
    }

    /// Starts a pass, or gives the current one more time if the waste has grown since its start.
    fn plan(&mut self, waste: usize, effort: Option<u64>, now_ns: Ticks) {
        self.last_pass.take_if(|last| !last.was_futile(waste, now_ns));
        let Some(percent) = effort else { return };
        if let Some(pass) = &mut self.pass {
            pass.percent = pass.percent.max(percent);
            pass.waste = pass.waste.max(waste);
        } else if self.last_pass.is_none() {
            self.pass = Some(Pass { percent, waste, began_ns: now_ns, ..Pass::default() });
            self.pacer.resume_at(now_ns);
        }
    }

    /// Runs one step. Returns whether the next one could follow at once.
    fn continue_pass(
        &mut self,
        engine: &Engine,
        settings: &DefragSettings,
        clock: &Clock,
        now_ns: Ticks,
    ) -> bool {
        let Some(pass) = &mut self.pass else { return false };
        let is_late = || clock.ticks_ns() >= now_ns + STEP_NS;
        let mut step = Defrag::new(self.slabs.as_ref().map(|slabs| slabs as &dyn Heap), &is_late);
        let outcome = allocator::without_thread_cache(|| pass.step(&engine.shards, &mut step));

        // A proportional pause follows each step. Unused time accumulates up to one cycle.
        let percent = if pass.is_urgent { URGENT_PERCENT } else { settings.bounded(pass.percent) };
        let burst = Duration::from_nanos((settings.cycle_us * 1000).max(STEP_NS));
        let pace = Pace { percent, burst, longest_rest: burst * 100 / percent as u32 };
        let ended_ns = clock.ticks_ns();
        self.pacer.charge(pace, Duration::from_nanos(ended_ns - now_ns), ended_ns);

        let mut stats = engine.stats(0);
        stats.defrag.hits += step.counts.hits;
        stats.defrag.misses += step.counts.misses;
        stats.defrag.key_hits += step.counts.key_hits;
        stats.defrag.key_misses += step.counts.key_misses;
        stats.defrag.running_percent = percent;
        stats.defrag.current_ms = (now_ns - pass.began_ns) / 1_000_000;
        drop(stats);
        match outcome {
            Some(Defragged::Done) => {
                self.end_pass(engine, now_ns);
                ledger::note_pass();
            }
            Some(Defragged::Paused) => {}
            Some(Defragged::Blocked) => self.pacer.resume_at(now_ns + IDLE_NS),
            None => self.pacer.resume_at(self.pacer.resumes_ns().max(now_ns + STEP_NS)),
        }
        outcome == Some(Defragged::Paused)
    }

    fn end_pass(&mut self, engine: &Engine, now_ns: Ticks) {
        let Some(pass) = self.pass.take() else { return };
        self.last_pass = Some(LastPass { waste: pass.waste, ended_ns: now_ns });
        let stats = &mut engine.stats(0).defrag;
        stats.finished_ms += std::mem::take(&mut stats.current_ms);
        stats.running_percent = 0;
    }
}

/// The resident bytes, if they are above their bound even after free pages have been returned.
fn resident_above_bound(maxmemory: usize) -> Option<usize> {
    let unused = maxmemory.saturating_sub(memory::counted());
    let bound = unused.saturating_add(memory::used() + maxmemory / 8 + OVERHEAD);
    if resident_anonymous() <= bound {
        return None;
    }
    allocator::purge();
    // Some room must be gained, or the next purge would follow at once.
    let resident = resident_anonymous();
    (resident > bound - maxmemory / 32).then_some(resident)
}

impl Survey {
    /// Visits the next shards. After the last one, returns the sums and restarts.
    fn step(&mut self, shards: &Shards) -> Option<Self> {
        let count = shards.count();
        let end = (self.next_shard + count.div_ceil(SURVEY_STEPS)).min(count);
        for id in self.next_shard..end {
            // A locked shard is left out of this estimate.
            shards.try_lock_one(id as ShardId, |shard| {
                for (_, db) in shard.dbs().filter(|(_, db)| !db.is_empty()) {
                    self.arenas += db.live_bytes();
                    self.waste += db.free_bytes();
                    self.waste += db.spare_bytes(self.round, SURVEY_SAMPLES / count);
                }
            });
        }
        self.next_shard = end;
        if end < count {
            return None;
        }
        let next = Self { round: self.round + 1, ..Self::default() };
        Some(std::mem::replace(self, next))
    }
}

impl Pass {
    /// Defragments until the step's time is up. Returns `None` if the next shard is locked.
    fn step(&mut self, shards: &Shards, step: &mut Defrag<'_>) -> Option<Defragged> {
        while self.shard < shards.count() {
            let outcome = shards.try_lock_one(self.shard as ShardId, |shard| {
                let (index, db) = shard.dbs_mut().find(|(index, _)| *index >= self.db)?;
                self.db = index;
                Some(db.defrag(&mut self.cursor, step))
            })?;
            match outcome {
                Some(Defragged::Paused | Defragged::Blocked) => return outcome,
                Some(Defragged::Done) if self.db < DbIndex::MAX => self.db += 1,
                _ => {
                    self.shard += 1;
                    self.db = 0;
                }
            }
            self.cursor = DbCursor::default();
            if step.check_time().is_err() {
                return Some(Defragged::Paused);
            }
        }
        Some(Defragged::Done)
    }
}

#[cfg(test)]
mod tests {
    use ochre_keyspace::db::{Key, NewValue};

    use super::*;

    fn waste(shards: &Shards) -> usize {
        let mut survey = Survey::default();
        (0..SURVEY_STEPS).find_map(|_| survey.step(shards)).unwrap().waste
    }

    /// Runs the task as an embedded server does, without slab statistics.
    #[test]
    fn a_pass_compacts_every_database_and_waits_for_no_lock() {
        assert!(Slabs::of_process().is_none());
        let shards = Shards::new(4);
        for (id, index) in [(0, 0), (0, 7), (3, 2)] {
            shards.visit(id, |shard| {
                let db = shard.db_mut(index);
                let names: Vec<_> = (0..9000).map(|n| format!("key:{n}").into_bytes()).collect();
                for name in &names {
                    db.put(Key::new(name), None, NewValue::Raw(&[0; 40]), None, 0);
                }
                for name in names.iter().step_by(2) {
                    db.remove(db.find(Key::new(name)).unwrap());
                }
            });
        }
        let before = waste(&shards);
        let mut pass = Pass::default();
        let mut step = Defrag::new(None, &|| true);
        shards.visit(0, |_| assert_eq!(pass.step(&shards, &mut step), None));
        while pass.step(&shards, &mut step) != Some(Defragged::Done) {}
        assert!(waste(&shards) < before / 8, "{} of {before}", waste(&shards));
    }

    #[test]
    fn the_effort_of_a_pass_rises_with_the_waste_and_never_falls() {
        let mut task = Defragmenter::new();
        let percents = [None, Some(1), Some(25), Some(3), None].map(|effort| {
            task.plan(1000, effort, Ticks::ZERO);
            task.pass.as_ref().map(|pass| pass.percent)
        });
        assert_eq!(percents, [None, Some(1), Some(25), Some(25), Some(25)]);
    }

    #[test]
    fn unchanged_waste_delays_the_next_pass() {
        let last = LastPass { waste: 1000, ended_ns: Ticks::ZERO };
        assert!(last.was_futile(950, Ticks::from_nanos(1)));
        assert!(
            !last.was_futile(500, Ticks::from_nanos(1))
                && !last.was_futile(1500, Ticks::from_nanos(1))
        );
        assert!(!last.was_futile(950, Ticks::from_nanos(RETRY_NS)));
    }
}
