//! INFO keysizes: a histogram of value sizes per type, with power-of-two buckets.
//!
//! ```text
//! db0_distrib_strings_sizes:0=1,4=2,2K=1     counts of strings of 0, 4..7, 2048..4095 bytes
//! db0_distrib_lists_items:2=1                lists, sets, zsets and hashes by element count
//! ```
//!
//! The histogram is computed on demand by a scan, so writes pay nothing for it. The scan locks one
//! shard at a time, for [`STEPS`] buckets; a transaction holds all locks anyway. A key that moves
//! in a split may be counted twice. No key that exists throughout is missed.
//!
//! Cost: O(N) with N the number of keys, on the caller's loop. INFO of all sections has to be cheap
//! for frequent polling, and leaves this one out beyond [`KEYS_MAX`] keys. Streams and sketches
//! have no line. Source: documentation of INFO of Redis 8.0.

use ochre_keyspace::cold::form;
use ochre_keyspace::db::{Db, Text, TextBuffer};
use ochre_keyspace::entry::Entry;
use ochre_keyspace::lock::ShardId;
use ochre_keyspace::shard::{DbIndex, Shard};
use ochre_observe::report::{Report, Table, Value};
use ochre_types::value::Type;

use crate::context::Context;

/// Key count above which INFO ALL omits this section.
pub(super) const KEYS_MAX: usize = 100_000;
/// Home buckets scanned per lock acquisition.
const STEPS: usize = 32;
/// Number of histogram buckets: one per power of two, plus one for size 0.
const BUCKETS: usize = 65;

/// Type and unit of each histogram, in output order.
const TYPES: [&str; 5] =
    ["strings_sizes", "lists_items", "sets_items", "zsets_items", "hashes_items"];

/// A size histogram per type.
type Counts = [[u64; BUCKETS]; TYPES.len()];

/// Size histograms for all databases.
#[derive(Debug, Default)]
pub(super) struct KeySizes(Vec<Counts>);

impl KeySizes {
    /// Builds the histograms by scanning all keys.
    pub(super) fn count(cx: &mut Context<'_>) -> Self {
        let mut sizes = Self::default();
        let shards = &cx.engine.shards;
        if let Some(locked) = &cx.outer_locks
            && locked.holds_all()
        {
            for shard in locked.each() {
                for db in shard.numbers() {
                    sizes.walk(shard, db, 0, usize::MAX);
                }
            }
            return sizes;
        }

        for id in 0..shards.count() as ShardId {
            let mut db = 0;
            let mut cursor = 0;
            // The lock is released after each step, so that other commands can run.
            loop {
                let next = shards.visit(id, |shard| {
                    if !shard.numbers().contains(&db) {
                        return None;
                    }
                    Some(sizes.walk(shard, db, cursor, STEPS))
                });
                let Some(next) = next else { break };
                cursor = next;
                if cursor == 0 {
                    db += 1;
                }
            }
        }

        sizes
    }

    /// Scans `steps` buckets from `cursor`. Returns the next cursor, or 0 at the end.
    fn walk(&mut self, shard: &Shard, index: DbIndex, mut cursor: u64, steps: usize) -> u64 {
        let db = shard.db(index);
        for _ in 0..steps {
            if db.is_empty() {
                return 0;
            }
            cursor = db.scan(cursor, |entry| {
                if let Some((kind, size)) = size_of(db, &entry) {
                    let at = usize::from(index);
                    if at >= self.0.len() {
                        self.0.resize(at + 1, [[0; BUCKETS]; TYPES.len()]);
                    }
                    self.0[at][kind][bucket(size)] += 1;
                }
            });
            if cursor == 0 {
                break;
            }
        }
        cursor
    }

    /// Adds the section `keysizes` to a report.
    pub(super) fn add_to(&self, report: &mut Report) {
        report.begin("Keysizes");
        for (index, counts) in self.0.iter().enumerate() {
            for (name, counts) in TYPES.iter().zip(counts) {
                let filled = counts.iter().enumerate().filter(|(_, count)| **count > 0);
                let part = |(bucket, count): (usize, &u64)| (label(bucket).into(), (*count).into());
                let parts = Vec::from_iter(filled.map(part));
                if !parts.is_empty() {
                    report.add_row(
                        Table::DB,
                        format!("{index}_distrib_{name}"),
                        Value::Parts(parts),
                    );
                }
            }
        }
    }
}

/// Returns the histogram bucket for `size`, which is its bit length.
fn bucket(size: usize) -> usize {
    size.checked_ilog2().map_or(0, |bit| bit as usize + 1)
}

/// Formats a bucket's lower bound: `0`, `1`, `512`, `1K`, `2M`.
fn label(bucket: usize) -> String {
    let Some(bit) = bucket.checked_sub(1) else { return "0".to_owned() };
    const UNITS: [&str; 7] = ["", "K", "M", "G", "T", "P", "E"];
    format!("{}{}", 1u64 << (bit % 10), UNITS[bit / 10])
}

/// Returns an entry's index in [`TYPES`] and its size; `None` for types without a histogram.
fn size_of(db: &Db, entry: &Entry<'_>) -> Option<(usize, usize)> {
    const INDEXED: [Type; TYPES.len()] =
        [Type::String, Type::List, Type::Set, Type::Zset, Type::Hash];

    let index = INDEXED.iter().position(|it| *it == db.type_of(entry))?;
    let mut buffer = TextBuffer::default();
    let size = match db.stored(entry).map(|stored| stored.readable(&mut buffer)) {
        Ok(stored) => stored.text().map(Text::length).or_else(|| stored.elements())?,
        Err(stub) if INDEXED[index] == Type::String => stub.length(),
        Err(stub) => form::elements(stub),
    };
    Some((index, size))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_told_apart_by_powers_of_two() {
        let shown = |size: usize| label(bucket(size));
        for (size, expected) in [
            (0, "0"),
            (1, "1"),
            (2, "2"),
            (3, "2"),
            (4, "4"),
            (1023, "512"),
            (1024, "1K"),
            (3000, "2K"),
            (1 << 20, "1M"),
            ((1 << 30) - 1, "512M"),
            (usize::MAX, "8E"),
        ] {
            assert_eq!(shown(size), expected, "{size}");
        }
    }
}
