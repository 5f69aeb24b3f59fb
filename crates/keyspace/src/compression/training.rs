//! Keeps the dictionary fit for the data.
//!
//! A **round** samples the stored values, trains on three quarters of the sample, and tests on the rest.
//! If the new dictionary is clearly better, it becomes the current one, and a **pass** gives all
//! values to [`super::cooling`]. So the data converges to one dictionary for all, which a load can train again.
//!
//! A round is due when new values shrink by another ratio than the stored ones, and after each
//! turnover of the data. A background thread runs it. A loader runs it itself, and so waits for it.
//!
//! A round holds one shard at a time. A pass skips a database that a snapshot needs, and stays due.

use std::sync::atomic::Ordering::Relaxed;

use ochre_base::memory::{self, Working};

use super::cooling::Urgency;
use super::sample::Sample;
use super::{Compression, Dictionary, Sizes, Window};
use crate::lock::ShardId;
use crate::shard::{DbIndex, Shard};

/// The ratio of new values is judged when they take this part of the memory, and at least `STEP_MIN` bytes.
const STEP_SHARE: usize = 16;
const STEP_MIN: usize = 256 << 10;
/// A change of the ratio by this share starts a round.
const DRIFT: f64 = 0.1;

/// The shards that a round or cooling works on: the server's own, or those of a load.
pub trait Store {
    /// Number of shards.
    fn count(&self) -> ShardId;

    /// The present time.
    fn window(&self) -> Window;

    /// Runs `visit` under a shard's lock; `None` if it cannot be had. That ends a round.
    fn visit<R>(&self, id: ShardId, visit: impl FnMut(&mut Shard) -> R) -> Option<R>;
}

/// The state that decides when the next round is due.
#[derive(Debug, Default)]
pub(super) struct Schedule {
    needs_training: bool,
    /// The next dictionary is adopted even if it is no better.
    is_forced: bool,
    pub(super) needs_pass: bool,
    /// The ratio of the stored values at the last round; 0 before the first.
    ratio: f64,
    /// The counted memory at the last round, and the bytes of the values that were stored since.
    memory: usize,
    turnover: usize,
    /// The writes whose ratio has not been judged yet.
    recent: Sizes,
}

impl Schedule {
    pub(super) fn at_once() -> Self {
        Self { needs_training: true, ..Self::default() }
    }

    pub(super) fn note_writes(&mut self, writes: Sizes) {
        self.turnover += writes.stored;
        self.recent = self.recent.plus(writes);

        if self.ratio == 0.0 {
            self.needs_training = true;
        } else if self.recent.stored >= STEP_MIN.max(self.memory / STEP_SHARE) {
            let change = std::mem::take(&mut self.recent).ratio() / self.ratio - 1.0;
            self.needs_training |= change.abs() > DRIFT || self.turnover >= self.memory;
        }
    }
}

impl Compression {
    /// Whether [`Compression::run_round`] has work.
    pub fn is_round_due(&self) -> bool {
        let is_due = |schedule: &Schedule| schedule.needs_training || schedule.needs_pass;
        self.is_on() && is_due(&self.registry.lock().schedule)
    }

    /// Lets the next round replace the dictionary in any case. For tests.
    pub fn force_round(&self) {
        self.registry.lock().schedule = Schedule { is_forced: true, ..Schedule::at_once() };
    }

    /// Waits for a running round, and runs one if it is due. A new dictionary must save the share
    /// `gain_min` of the values' memory.
    pub fn run_round(&self, store: &impl Store, gain_min: f64, seed: u64) {
        if !self.is_on() {
            return;
        }
        let _round = self.round.lock();

        if let Some(is_forced) = self.begin_training()
            && self.train(store, (!is_forced).then_some(gain_min), seed).is_none()
        {
            self.registry.lock().schedule.needs_training = true;
        }

        let needs_pass = std::mem::take(&mut self.registry.lock().schedule.needs_pass);
        if needs_pass && self.current().is_some_and(|it| self.pass(store, &it) != Some(true)) {
            self.registry.lock().schedule.needs_pass = true;
        }
    }

    /// Returns whether the new dictionary must be adopted; `None` if none is to be trained.
    fn begin_training(&self) -> Option<bool> {
        let registry = &mut *self.registry.lock();
        if !registry.schedule.needs_training {
            return None;
        }

        // After a pause, a new dictionary must beat the one that the values still have.
        if registry.current.is_none() && self.is_on() {
            let live = registry.by_id.iter().filter_map(|it| it.upgrade());
            let newest =
                live.max_by_key(|it| it.version).filter(|it| it.version > registry.flushed_in);
            self.set_current(registry, newest);
        }

        // Values that have escaped earlier passes may hold the IDs. Another pass frees those.
        if registry.free_id().is_none() {
            registry.schedule.needs_pass = true;
            return None;
        }

        registry.schedule.needs_training = false;
        Some(std::mem::take(&mut registry.schedule.is_forced) || registry.current.is_none())
    }

    /// Returns `None` if the training was interrupted.
    fn train(&self, store: &impl Store, gain_min: Option<f64>, seed: u64) -> Option<()> {
        // The sample must evict no key.
        let _working = Working::begin();
        let version = self.version.load(Relaxed);
        let sample = Sample::take(store, seed)?;
        if sample.is_empty() {
            return Some(());
        }

        let dictionary = sample.train()?;
        let new = sample.test(&dictionary).0;
        let old = self.current().map_or(new, |current| sample.test(&current).0);
        let is_better =
            gain_min.is_none_or(|gain| (new.stored as f64) < (1.0 - gain) * old.stored as f64);
        if is_better {
            self.adopt(dictionary, version);
        }

        let schedule = &mut self.registry.lock().schedule;
        schedule.ratio = if is_better { new.ratio() } else { old.ratio() };
        self.sampled_ratio.store(schedule.ratio.to_bits(), Relaxed);
        schedule.memory = memory::counted();
        schedule.turnover = 0;
        schedule.recent = Sizes::default();
        Some(())
    }

    /// Compresses all cold values with the current dictionary. Returns false if a snapshot was in the way.
    fn pass(&self, store: &impl Store, dictionary: &Dictionary) -> Option<bool> {
        let version = self.version.load(Relaxed);
        self.current().filter(|current| current.version == dictionary.version)?;

        let mut is_complete = true;
        for id in 0..store.count() {
            let indexes: Vec<DbIndex> = store.visit(id, |it| it.dbs().map(|db| db.0).collect())?;
            for index in indexes {
                let mut cursor = 0;
                loop {
                    let now = store.window();
                    let next = store.visit(id, |shard| {
                        let db = shard.db_mut(index);
                        let may_go_on = self.version.load(Relaxed) == version && !db.is_captured();
                        may_go_on.then(|| db.list_due(cursor, dictionary.version, now))
                    })?;
                    is_complete &= next.is_some();

                    while self.cool_step(store, id, Urgency::Regular)?.1 {}
                    cursor = next.unwrap_or(0);
                    if cursor == 0 {
                        break;
                    }
                }
            }
        }
        Some(is_complete)
    }
}
