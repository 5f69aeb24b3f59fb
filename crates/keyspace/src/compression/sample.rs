//! Random values of the keyspace, for training a dictionary and for estimating what it would save.

use std::collections::BTreeSet;

use ochre_base::memory::Working;
use ochre_base::rng::Rng;
use ochre_types::arena::Arena;
use ochre_types::compression::LENGTHS;
use ochre_types::hash::HashRef;

use super::training::Store;
use super::{Dictionary, Sizes};
use crate::db::{Key, Subject, Text, TextBuffer};
use crate::sample::{Population, Weights};
use crate::shard::Shard;

/// Bytes of the values that a dictionary is trained on.
const TRAINING_BYTES: usize = 2 << 20;
/// A longer value gives only a random excerpt of this length, in bytes.
const EXCERPT_BYTES: usize = 32 << 10;
/// The most keys that one sample looks at.
const DRAWS_MAX: usize = 100_000;
/// The fields that the large hashes give if all keys are such hashes, and the fewest that one gives.
const FIELDS: usize = 2000;
const FIELDS_MIN: usize = 4;
/// An estimate needs so many tested values, or so many bytes of them.
const TESTED_MIN: usize = 50;
const TESTED_BYTES_MIN: usize = 128 << 10;
/// The share of a hash table that one key or field takes, in bytes.
const SLOT_BYTES: usize = 8;

/// The bytes that a new dictionary would save; `None` if there are too few values to tell.
pub fn estimate_savings(store: &impl Store, seed: u64) -> Option<usize> {
    let _working = Working::begin();
    let sample = Sample::take(store, seed)?;
    let tested_bytes: usize = sample.tests.iter().map(|it| it.excerpt.len()).sum();
    if sample.tests.len() < TESTED_MIN && tested_bytes < TESTED_BYTES_MIN {
        return None;
    }

    let dictionary = sample.train()?;
    let saved = sample.test(&dictionary).1 * sample.memory;
    Some((saved as usize).saturating_sub(dictionary.heap_bytes()))
}

/// Random values of different keys and fields.
#[derive(Default)]
pub(super) struct Sample {
    training: Vec<u8>,
    lengths: Vec<usize>,
    tests: Vec<Test>,
    /// The estimated memory of all values that compression applies to, with their keys, in bytes.
    memory: f64,
}

struct Test {
    excerpt: Vec<u8>,
    cost: Cost,
    /// The length of the whole value, in bytes.
    length: usize,
}

/// The memory that a value takes now.
#[derive(Clone, Copy)]
struct Cost {
    /// Bytes of its entry or block apart from the value.
    overhead: usize,
    /// Bytes of its key or field, with the value.
    memory: usize,
    /// Number of the values that it stands for: 1, except in a large hash.
    weight: f64,
}

impl Sample {
    /// `None` if the store has ended the round.
    pub(super) fn take(store: &impl Store, seed: u64) -> Option<Self> {
        let count = |id| store.visit(id, |shard| Population::All.in_shard(shard));
        let counts: Option<Vec<usize>> = (0..store.count()).map(count).collect();
        let weights = Weights::new(counts?.into_iter());
        let fields = FIELDS_MIN.max(FIELDS / weights.total().max(1));

        let rng = &mut Rng::new(seed);
        let mut sample = Self::default();
        let mut seen = BTreeSet::new();
        for _ in 0..DRAWS_MAX.min(3 * weights.total()) {
            store.visit(weights.draw(rng)?, |shard| sample.draw(shard, fields, &mut seen, rng))?;
            if sample.is_full() {
                break;
            }
        }

        sample.memory *= weights.total() as f64 / seen.len().max(1) as f64;
        Some(sample)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.lengths.is_empty()
    }

    fn is_full(&self) -> bool {
        self.training.len() + EXCERPT_BYTES > TRAINING_BYTES
    }

    /// Adds a random key's value, or some `fields` of a large hash, unless the key is `seen`.
    fn draw(&mut self, shard: &Shard, fields: usize, seen: &mut BTreeSet<u64>, rng: &mut Rng) {
        let Some((index, entry)) = Population::All.draw(shard, rng) else { return };
        if !seen.insert(Key::new(entry.key).hash ^ u64::from(index)) {
            return;
        }

        let db = shard.db(index);
        match db.subject(&entry) {
            Some(Subject::Whole(_, text)) => {
                let overhead = entry.bytes.len() - entry.value.len();
                let cost = Cost { overhead, memory: db.entry_bytes(&entry), weight: 1.0 };
                self.memory += cost.memory as f64;
                self.add(text, cost, rng);
            }
            Some(Subject::Table(table)) => {
                let mut drawn = Vec::new();
                HashRef::Table(table).sample_distinct(
                    0,
                    fields,
                    || rng.next_u64(),
                    |it| drawn.push(it),
                );
                let weight = table.len() as f64 / drawn.len() as f64;

                // The values that are decompressed under the lock must stay few.
                let mut bytes = 0;
                for field in drawn.iter().filter(|it| LENGTHS.contains(&it.value.length())) {
                    let overhead = field.name.len() + 4;
                    let memory = Arena::usable(overhead + field.value.length()) + SLOT_BYTES;
                    self.memory += weight * memory as f64;
                    if !self.is_full() && bytes < TRAINING_BYTES {
                        bytes += field.value.length();
                        self.add(field.value, Cost { overhead, memory, weight }, rng);
                    }
                }
            }
            None => {}
        }
    }

    /// Keeps a value for the training, or each fourth for the test.
    fn add(&mut self, text: Text<'_>, cost: Cost, rng: &mut Rng) {
        let mut buffer = TextBuffer::default();
        let text = text.bytes(&mut buffer);
        let length = text.len().min(EXCERPT_BYTES);
        let excerpt = &text[rng.below((text.len() - length + 1) as u64) as usize..][..length];

        if 3 * self.tests.len() < self.lengths.len() {
            self.tests.push(Test { excerpt: excerpt.to_vec(), cost, length: text.len() });
        } else {
            self.training.extend_from_slice(excerpt);
            self.lengths.push(length);
        }
    }

    /// `None` if zstd has no memory.
    pub(super) fn train(&self) -> Option<Dictionary> {
        Dictionary::train(&self.training, &self.lengths)
    }

    /// The sizes of the test values under a dictionary, and the share of their memory that it would save.
    pub(super) fn test(&self, dictionary: &Dictionary) -> (Sizes, f64) {
        let mut sizes = Sizes::default();
        let mut memory = 0.0;
        let mut saved = 0.0;

        for Test { excerpt, cost, length } in &self.tests {
            let stored = dictionary.compress(excerpt).map(|it| it.len() * length / excerpt.len());
            sizes =
                sizes.plus(Sizes { values: 1, raw: *length, stored: stored.unwrap_or(*length) });

            let needed =
                stored.map_or(cost.memory, |len| Arena::usable(cost.overhead + len) + SLOT_BYTES);
            memory += cost.weight * cost.memory as f64;
            saved += cost.weight * cost.memory.saturating_sub(needed) as f64;
        }
        (sizes, saved / f64::max(memory, 1.0))
    }
}
