//! Keeps the dictionary fit for the data.
//!
//! A **round** samples the stored strings, trains on three quarters of the sample, and tests on the rest.
//! If the new dictionary is clearly better, it becomes the current one, and a **pass** compresses all
//! strings with it. So the data converges to one dictionary for all, which a load can train again.
//!
//! A round is due when new strings shrink by another ratio than the stored ones, and after each
//! turnover of the data. A background thread runs it. A loader runs it itself, and so waits for it.
//!
//! A round holds one shard at a time. A pass skips a database that a snapshot needs, and stays due.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ochre_base::memory::{self, Working};
use ochre_base::rng::Rng;
use ochre_types::arena::Arena;

use super::{Compression, Dictionary, LENGTHS, Sizes};
use crate::db::{Key, TextBuffer};
use crate::lock::ShardId;
use crate::sample::{Population, Weights};
use crate::shard::{DbIndex, Shard};

/// Bytes of the strings that a dictionary is trained on.
const TRAINING_BYTES: usize = 2 << 20;
/// The most keys that one sample looks at.
const DRAWS_MAX: usize = 100_000;
/// The ratio of new strings is judged when they take this part of the memory, and at least `STEP_MIN` bytes.
const STEP_SHARE: usize = 16;
const STEP_MIN: usize = 256 << 10;
/// A change of the ratio by this share starts a round.
const DRIFT: f64 = 0.1;
/// An estimate needs so many tested strings.
const TESTED_MIN: usize = 50;

/// The shards that a round works on: the server's own, or those of a load.
pub trait Store {
    /// Number of shards.
    fn count(&self) -> ShardId;

    /// Whether the process can allocate so many more bytes.
    fn has_room(&self, bytes: usize) -> bool;

    /// Runs `visit` under a shard's lock. `None` ends the round.
    fn visit<R>(&self, id: ShardId, visit: impl FnMut(&mut Shard) -> R) -> Option<R>;
}

/// The state that decides when the next round is due.
#[derive(Debug, Default)]
pub(super) struct Schedule {
    needs_training: bool,
    /// The next dictionary is adopted even if it is no better.
    is_forced: bool,
    pub(super) needs_pass: bool,
    /// The ratio of the stored strings at the last round; 0 before the first.
    ratio: f64,
    /// The counted memory at the last round, and the bytes of the strings that were stored since.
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
    /// `gain_min` of the strings' memory.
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
        if sample.lengths.is_empty() && sample.tests.is_empty() {
            return Some(());
        }

        let dictionary = Dictionary::train(&sample.training, &sample.lengths, store)?;
        let new = sample.test(&dictionary).0;
        let old = self.current().map_or(new, |current| sample.test(&current).0);
        let is_better =
            gain_min.is_none_or(|gain| (new.stored as f64) < (1.0 - gain) * old.stored as f64);
        if is_better {
            self.adopt(dictionary, version);
        }

        let schedule = &mut self.registry.lock().schedule;
        schedule.ratio = if is_better { new.ratio() } else { old.ratio() };
        schedule.memory = memory::counted();
        schedule.turnover = 0;
        schedule.recent = Sizes::default();
        Some(())
    }

    /// Compresses all strings with the current dictionary. Returns false if a snapshot was in the way.
    fn pass(&self, store: &impl Store, dictionary: &Arc<Dictionary>) -> Option<bool> {
        let version = self.version.load(Relaxed);
        self.current().filter(|current| Arc::ptr_eq(current, dictionary))?;

        let mut is_complete = true;
        for id in 0..store.count() {
            let indexes: Vec<DbIndex> = store.visit(id, |it| it.dbs().map(|db| db.0).collect())?;
            for index in indexes {
                let mut cursor = 0;
                let mut step = |shard: &mut Shard| {
                    // After a flush, no new value may keep the old dictionary alive.
                    if self.version.load(Relaxed) != version || shard.db(index).is_captured() {
                        is_complete = false;
                        return false;
                    }
                    cursor = shard.db_mut(index).recompress(cursor, dictionary);
                    cursor != 0
                };
                while store.visit(id, &mut step)? {}
            }
        }
        Some(is_complete)
    }
}

/// The bytes that a new dictionary would save; `None` if there are too few strings to tell.
pub fn estimate_savings(store: &impl Store, seed: u64) -> Option<usize> {
    let _working = Working::begin();
    let sample = Sample::take(store, seed).filter(|it| it.tests.len() >= TESTED_MIN)?;
    let dictionary = Dictionary::train(&sample.training, &sample.lengths, store)?;

    let saved = sample.test(&dictionary).1 as f64 / sample.tests.len() as f64 * sample.population;
    Some((saved as usize).saturating_sub(dictionary.heap_bytes()))
}

/// Random strings of different keys.
#[derive(Default)]
struct Sample {
    training: Vec<u8>,
    lengths: Vec<usize>,
    tests: Vec<Test>,
    /// The estimated number of all strings of a suitable length.
    population: f64,
}

struct Test {
    text: Vec<u8>,
    /// Bytes of the entry without its value.
    overhead: usize,
    /// The key's present memory, in bytes.
    memory: usize,
}

impl Sample {
    fn take(store: &impl Store, seed: u64) -> Option<Self> {
        let count = |id| store.visit(id, |shard| Population::All.in_shard(shard));
        let counts: Option<Vec<usize>> = (0..store.count()).map(count).collect();
        let weights = Weights::new(counts?.into_iter());

        let rng = &mut Rng::new(seed);
        let mut sample = Self::default();
        let mut seen = BTreeSet::new();
        for _ in 0..DRAWS_MAX.min(3 * weights.total()) {
            store.visit(weights.draw(rng)?, |shard| sample.draw(shard, &mut seen, rng))?;
            if sample.training.len() + LENGTHS.end() > TRAINING_BYTES {
                break;
            }
        }

        let share = (sample.lengths.len() + sample.tests.len()) as f64 / seen.len().max(1) as f64;
        sample.population = share * weights.total() as f64;
        Some(sample)
    }

    /// Adds a random key's value, if that is a suitable string and the key is not `seen`.
    fn draw(&mut self, shard: &Shard, seen: &mut BTreeSet<u64>, rng: &mut Rng) {
        let Some((index, entry)) = Population::All.draw(shard, rng) else { return };
        let is_new = seen.insert(Key::new(entry.key).hash ^ u64::from(index));
        let db = shard.db(index);
        let Some(text) = db.text(&entry).filter(|it| is_new && LENGTHS.contains(&it.length()))
        else {
            return;
        };

        let mut buffer = TextBuffer::default();
        let text = text.bytes(&mut buffer);
        if 3 * self.tests.len() < self.lengths.len() {
            let overhead = entry.bytes.len() - entry.value.len();
            self.tests.push(Test { text: text.to_vec(), overhead, memory: db.entry_bytes(&entry) });
        } else {
            self.training.extend_from_slice(text);
            self.lengths.push(text.len());
        }
    }

    /// The sizes of the test strings under a dictionary, and the bytes of memory that it would save.
    fn test(&self, dictionary: &Dictionary) -> (Sizes, usize) {
        /// The share of the hash table that [`crate::db::Db::entry_bytes`] counts for a key.
        const TABLE_BYTES: usize = 8;

        let mut sizes = Sizes::default();
        let mut saved = 0;
        for Test { text, overhead, memory } in &self.tests {
            let stored = dictionary.compress(text).map(|it| it.len());
            sizes = sizes.plus(Sizes {
                values: 1,
                raw: text.len(),
                stored: stored.unwrap_or(text.len()),
            });

            let needed = stored.map(|len| Arena::usable(overhead + len) + TABLE_BYTES);
            saved += memory.saturating_sub(needed.unwrap_or(*memory));
        }
        (sizes, saved)
    }
}
