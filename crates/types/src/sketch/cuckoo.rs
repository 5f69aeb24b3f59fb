//! A cuckoo filter: membership with removal, after Fan, Andersen, Kaminsky and Mitzenmacher, "Cuckoo
//! Filter: Practically Better Than Bloom" (2014).
//!
//! An item is a fingerprint of one byte, 1 to 255 (0 is a free slot), in one of two buckets. The
//! alternate bucket follows from the fingerprint and its current bucket, so a fingerprint can be
//! relocated without the item. When no room is made within `max_iterations` moves, all of them are
//! undone and a further table is made, `expansion` times as large as the newest; earlier tables are
//! tried first, as removals may have freed slots. The victim slot is chosen round-robin, so that
//! the same commands give the same tables.
//!
//! One item may be added several times: it then takes several slots, and each removal frees one.
//! With `b` slots a bucket, a table gives a false positive for about `2 b / 255` of the items when
//! it is full.
//!
//! The saved parts, and the little-endian header of CF.SCANDUMP:
//!
//! ```text
//! parts    tables buckets items removed bucket_size max_iterations expansion (buckets slots:string)..
//! header   items:u64 buckets:u64 removed:u64 tables:u64 bucket_size:u16 max_iterations:u16 expansion:u16
//! ```
//!
//! Invariants: the number of slots that are not free is the sum of `items`; each table has
//! `expansion` times the buckets of the one before it. Costs: O(tables) for a lookup, O(tables +
//! max_iterations) for an addition. A removal may compact the filter.

use super::codec::{Put, Reader, integers, put_integers};
use super::hash::{FACTOR_32, murmur64};
use super::pages::Pages;
use super::{BYTES_MAX, TooLarge};
use crate::module::{Corrupt, NextPart};

/// Maximum tables: the default of `cf-max-expansions` in Redis.
const TABLES_MAX: usize = 32;

/// Parameters of a cuckoo filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// Capacity of the first table in items. The bucket count is rounded up to a power of two.
    pub capacity: u64,
    /// Slots per bucket, 1 to 255.
    pub bucket_size: u16,
    /// Maximum relocations per insert before the table counts as full; at least 1.
    pub max_iterations: u16,
    /// Growth factor of each new table, rounded up to a power of two; 0 disables growth.
    pub expansion: u16,
}

impl Default for Options {
    /// The defaults of Redis.
    fn default() -> Self {
        Self { capacity: 1024, bucket_size: 2, max_iterations: 20, expansion: 1 }
    }
}

/// The reason an item could not be added.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AddError {
    /// There is no room and the filter does not grow.
    Full,
    /// The filter has reached its table count or size limit.
    GrownOut,
}

#[derive(Clone, Debug)]
struct Table {
    /// The fingerprint slots, in bucket order.
    slots: Pages<u8>,
    /// Number of buckets: a power of two.
    buckets: u64,
    /// Number of occupied slots.
    items: u64,
}

impl Table {
    fn new(buckets: u64, bucket_size: u16, bytes_left: usize) -> Result<Self, TooLarge> {
        let slots = buckets.checked_mul(u64::from(bucket_size)).ok_or(TooLarge)?;
        if slots > bytes_left as u64 {
            return Err(TooLarge);
        }
        Ok(Self { slots: Pages::new(slots as usize)?, buckets, items: 0 })
    }

    fn buckets_of(&self, print: Print) -> (u64, u64) {
        let first = print.hash & (self.buckets - 1);
        (first, self.other(first, print.byte))
    }

    /// The other bucket of a fingerprint that is in `bucket`.
    fn other(&self, bucket: u64, byte: u8) -> u64 {
        (bucket ^ (u64::from(byte) * u64::from(FACTOR_32))) & (self.buckets - 1)
    }
}

/// An item's fingerprint and bucket hash.
#[derive(Clone, Copy, Debug)]
struct Print {
    hash: u64,
    byte: u8,
}

impl Print {
    fn of(item: &[u8]) -> Self {
        let hash = murmur64(item, 0);
        Self { hash, byte: (hash % 255) as u8 + 1 }
    }
}

/// A scalable cuckoo filter.
#[derive(Clone, Debug)]
pub struct Cuckoo {
    tables: Vec<Table>,
    bucket_size: u16,
    max_iterations: u16,
    expansion: u16,
    removed: u64,
}

impl Cuckoo {
    /// Creates an empty filter. Fails if its first table would exceed [`BYTES_MAX`].
    pub fn new(options: Options) -> Result<Self, TooLarge> {
        let bucket_size = options.bucket_size.clamp(1, 255);
        let buckets = (options.capacity / u64::from(bucket_size)).max(1);
        let buckets = buckets.checked_next_power_of_two().ok_or(TooLarge)?;
        Ok(Self {
            tables: vec![Table::new(buckets, bucket_size, BYTES_MAX)?],
            bucket_size,
            max_iterations: options.max_iterations.max(1),
            expansion: match options.expansion {
                0 => 0,
                some => some.checked_next_power_of_two().unwrap_or(1 << 15),
            },
            removed: 0,
        })
    }

    fn slots(&self, bucket: u64) -> std::ops::Range<usize> {
        let size = usize::from(self.bucket_size);
        // Cannot overflow: a table has at most `BYTES_MAX` slots.
        let start = bucket as usize * size;
        start..start + size
    }

    /// Adds one occurrence of an item, even if it is already present.
    pub fn add(&mut self, item: &[u8]) -> Result<(), AddError> {
        self.add_within(item, TABLES_MAX)
    }

    /// Like [`Cuckoo::add`], for a filter that may grow to `tables_max` tables.
    pub fn add_within(&mut self, item: &[u8], tables_max: usize) -> Result<(), AddError> {
        let print = Print::of(item);
        for at in (0..self.tables.len()).rev() {
            let (first, second) = self.tables[at].buckets_of(print);
            if self.put(at, first, print.byte) || self.put(at, second, print.byte) {
                return Ok(());
            }
        }
        let last = self.tables.len() - 1;
        if self.make_room(last, print) {
            return Ok(());
        }
        self.grow(tables_max)?;
        // Every bucket of an empty table has a free slot.
        let (first, _) = self.tables[last + 1].buckets_of(print);
        self.put(last + 1, first, print.byte);
        Ok(())
    }

    /// Puts a fingerprint into a free slot of a bucket.
    fn put(&mut self, table: usize, bucket: u64, byte: u8) -> bool {
        let slots = self.slots(bucket);
        let table = &mut self.tables[table];
        let Some(free) = slots.into_iter().find(|slot| table.slots.cell(*slot) == 0) else {
            return false;
        };
        *table.slots.cell_mut(free) = byte;
        table.items += 1;
        true
    }

    /// Relocates fingerprints until a slot is free. Undoes all moves and returns false at the
    /// iteration limit.
    fn make_room(&mut self, table: usize, print: Print) -> bool {
        let size = usize::from(self.bucket_size);
        let (mut bucket, _) = self.tables[table].buckets_of(print);
        let mut byte = print.byte;
        let mut path = Vec::new();
        for turn in 0..usize::from(self.max_iterations) {
            let slot = self.slots(bucket).start + turn % size;
            let cell = self.tables[table].slots.cell_mut(slot);
            std::mem::swap(cell, &mut byte);
            path.push(slot);
            bucket = self.tables[table].other(bucket, byte);
            if self.put(table, bucket, byte) {
                return true;
            }
        }
        for slot in path.into_iter().rev() {
            std::mem::swap(self.tables[table].slots.cell_mut(slot), &mut byte);
        }
        false
    }

    fn grow(&mut self, tables_max: usize) -> Result<(), AddError> {
        if self.expansion == 0 {
            return Err(AddError::Full);
        }
        if self.tables.len() >= tables_max {
            return Err(AddError::GrownOut);
        }
        // There is always at least one table.
        let newest = self.tables[self.tables.len() - 1].buckets;
        let buckets = newest.checked_mul(u64::from(self.expansion)).ok_or(AddError::GrownOut)?;
        let left = BYTES_MAX.saturating_sub(self.slot_bytes());
        let table = Table::new(buckets, self.bucket_size, left);
        self.tables.push(table.map_err(|TooLarge| AddError::GrownOut)?);
        Ok(())
    }

    /// The (table, slot) positions of the item's fingerprint in its candidate buckets, newest table
    /// first.
    fn matches(&self, item: &[u8]) -> impl Iterator<Item = (usize, usize)> {
        let print = Print::of(item);
        self.tables.iter().enumerate().rev().flat_map(move |(at, table)| {
            let (first, second) = table.buckets_of(print);
            let others = if first == second { 0..0 } else { self.slots(second) };
            let slots = self.slots(first).chain(others);
            slots
                .filter(move |slot| table.slots.cell(*slot) == print.byte)
                .map(move |slot| (at, slot))
        })
    }

    /// Whether the item may be present. False positives are possible.
    pub fn contains(&self, item: &[u8]) -> bool {
        self.matches(item).next().is_some()
    }

    /// An item's estimated number of occurrences.
    pub fn count(&self, item: &[u8]) -> u64 {
        self.matches(item).count() as u64
    }

    /// Removes one occurrence of an item. Returns false if it is absent. Removing an item that was
    /// never added may remove another item with the same fingerprint.
    pub fn remove(&mut self, item: &[u8]) -> bool {
        let Some((table, slot)) = self.matches(item).next() else { return false };
        let table = &mut self.tables[table];
        *table.slots.cell_mut(slot) = 0;
        table.items -= 1;
        self.removed = self.removed.saturating_add(1);
        if self.tables.len() > 1 && self.removed > self.items() / 10 {
            self.move_back(false);
        }
        true
    }

    /// Moves fingerprints into free slots of earlier tables, and drops the newest tables if they are
    /// empty then. O(slots * tables).
    ///
    /// No item is lost: bucket counts are non-decreasing powers of two, so a bucket's low bits are
    /// its index in an earlier table. The set of false positives may change.
    pub fn compact(&mut self) {
        self.move_back(true);
    }

    /// Moves fingerprints into earlier tables. Unless `is_thorough` is set, stops after the first
    /// table that cannot be emptied.
    fn move_back(&mut self, is_thorough: bool) {
        let size = usize::from(self.bucket_size);
        self.removed = 0;
        for from in (1..self.tables.len()).rev() {
            for slot in 0..self.tables[from].slots.byte_len() {
                let byte = self.tables[from].slots.cell(slot);
                if byte != 0 && self.put_before(from, (slot / size) as u64, byte) {
                    let table = &mut self.tables[from];
                    *table.slots.cell_mut(slot) = 0;
                    table.items -= 1;
                }
            }
            match self.tables[from].items {
                0 if from + 1 == self.tables.len() => drop(self.tables.pop()),
                1.. if !is_thorough => break,
                _ => {}
            }
        }
    }

    /// Puts a fingerprint that is in a bucket of table `from` into an earlier table, if one has a
    /// free slot.
    fn put_before(&mut self, from: usize, bucket: u64, byte: u8) -> bool {
        (0..from).any(|at| {
            let first = bucket & (self.tables[at].buckets - 1);
            let second = self.tables[at].other(first, byte);
            self.put(at, first, byte) || self.put(at, second, byte)
        })
    }

    /// Number of items stored.
    pub fn items(&self) -> u64 {
        self.tables.iter().map(|table| table.items).sum()
    }

    /// Number of items removed since the last compaction.
    pub fn removed(&self) -> u64 {
        self.removed
    }

    /// Number of buckets in the first table.
    pub fn buckets(&self) -> u64 {
        self.tables.first().map_or(0, |table| table.buckets)
    }

    /// Number of tables.
    pub fn filters(&self) -> usize {
        self.tables.len()
    }

    /// Slots per bucket.
    pub fn bucket_size(&self) -> u16 {
        self.bucket_size
    }

    /// Growth factor of each new table.
    pub fn expansion(&self) -> u16 {
        self.expansion
    }

    /// Maximum relocations per insert before a table counts as full.
    pub fn max_iterations(&self) -> u16 {
        self.max_iterations
    }

    fn slot_bytes(&self) -> usize {
        self.tables.iter().map(|table| table.slots.byte_len()).sum()
    }

    /// Size in bytes, as reported by CF.INFO.
    pub fn size_bytes(&self) -> usize {
        size_of::<Self>() + self.tables.len() * size_of::<Table>() + self.slot_bytes()
    }

    pub(super) fn heap_bytes(&self) -> usize {
        let slots: usize = self.tables.iter().map(|table| table.slots.heap_bytes()).sum();
        self.tables.capacity() * size_of::<Table>() + slots
    }

    /// The header of CF.SCANDUMP: everything but the slots.
    pub fn header(&self) -> Vec<u8> {
        let counts = [self.items(), self.buckets(), self.removed, self.tables.len() as u64];
        let options = [self.bucket_size, self.max_iterations, self.expansion];
        [counts.map(u64::to_le_bytes).concat(), options.map(u16::to_le_bytes).concat()].concat()
    }

    /// Creates a filter from the header of CF.SCANDUMP, with all slots free.
    pub fn from_header(bytes: &[u8]) -> Result<Self, Corrupt> {
        let mut from = Reader::new(bytes);
        let _ = from.u64()?;
        let buckets = from.u64()?;
        let removed = from.u64()?;
        let tables = from.u64()?;
        let options = [from.u16()?, from.u16()?, from.u16()?].map(u64::from);
        if from.is_empty() {
            Self::empty([tables, buckets, removed], options)
        } else {
            Err(Corrupt)
        }
    }

    /// Checks a saved shape, and creates its tables.
    fn empty([tables, buckets, removed]: [u64; 3], options: [u64; 3]) -> Result<Self, Corrupt> {
        let [Ok(bucket_size @ 1..=255), Ok(max_iterations @ 1..), Ok(expansion)] =
            options.map(u16::try_from)
        else {
            return Err(Corrupt);
        };
        if tables == 0 || !buckets.is_power_of_two() || expansion.count_ones() > 1 {
            return Err(Corrupt);
        }
        let first = Table::new(buckets, bucket_size, BYTES_MAX).map_err(|TooLarge| Corrupt)?;
        let mut cuckoo =
            Self { tables: vec![first], bucket_size, max_iterations, expansion, removed };
        (1..tables).try_for_each(|_| cuckoo.grow(u16::MAX.into())).map_err(|_| Corrupt)?;
        Ok(cuckoo)
    }

    /// Copies up to `max` slots at offset `from` of the concatenated tables. A chunk never spans
    /// two tables, and is empty at the end.
    pub fn chunk(&self, from: u64, max: usize) -> Vec<u8> {
        let mut out = Vec::new();
        let mut from = from;
        for table in &self.tables {
            let bytes = table.slots.len();
            if from < bytes as u64 {
                let start = from as usize;
                table.slots.copy_bytes(start, start.saturating_add(max).min(bytes), &mut out);
                break;
            }
            from -= bytes as u64;
        }
        out
    }

    /// Writes a chunk back to its position, and counts the slots that it fills or frees.
    pub fn load_chunk(&mut self, from: u64, chunk: &[u8]) -> Result<(), Corrupt> {
        let mut from = from;
        for table in &mut self.tables {
            let bytes = table.slots.len() as u64;
            if from < bytes {
                let start = from as usize;
                let taken = |slots: &Pages<u8>| {
                    (start..start + chunk.len()).filter(|at| slots.cell(*at) != 0).count() as u64
                };
                if chunk.len() as u64 > bytes - from {
                    return Err(Corrupt);
                }
                let before = taken(&table.slots);
                table.slots.write_bytes(start, chunk)?;
                table.items = table.items - before + taken(&table.slots);
                return Ok(());
            }
            from -= bytes;
        }
        Err(Corrupt)
    }

    pub(super) fn save(&self, put: Put<'_>) {
        put_integers(put, &[self.tables.len() as u64, self.buckets(), self.items(), self.removed]);
        put_integers(put, &[self.bucket_size, self.max_iterations, self.expansion].map(u64::from));
        for table in &self.tables {
            put_integers(put, &[table.buckets]);
            put(table.slots.to_part());
        }
    }

    pub(super) fn load(next: NextPart<'_>) -> Result<Self, Corrupt> {
        let [tables, buckets, _, removed] = integers(next)?;
        let mut cuckoo = Self::empty([tables, buckets, removed], integers(next)?)?;
        for table in &mut cuckoo.tables {
            next()?.integer()?;
            table.slots.load(next()?)?;
            let taken = (0..table.slots.len()).filter(|at| table.slots.cell(*at) != 0);
            table.items = taken.count() as u64;
        }
        Ok(cuckoo)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn item(n: u32) -> Vec<u8> {
        format!("item:{n}").into_bytes()
    }

    /// No false negatives over growth and removals, and few false positives.
    #[test]
    fn a_filter_finds_all_its_items_with_few_false_positives() {
        let mut cuckoo = Cuckoo::new(Options { capacity: 16_384, ..Options::default() }).unwrap();
        for n in 0..14_000 {
            cuckoo.add(&item(n)).unwrap();
        }
        assert!((0..14_000).all(|n| cuckoo.contains(&item(n))));
        let wrong = (20_000..60_000).filter(|n| cuckoo.contains(&item(*n))).count();
        // The false positive rate is at most 2 * bucket size * tables / 255.
        let bound = 4.0 / 255.0 * cuckoo.filters() as f64;
        assert!((wrong as f64) / 40_000.0 <= bound * 1.1, "{wrong} with {}", cuckoo.filters());

        for n in (0..14_000).step_by(2) {
            assert!(cuckoo.remove(&item(n)));
        }
        assert!((1..14_000).step_by(2).all(|n| cuckoo.contains(&item(n))));
        assert_eq!(cuckoo.items(), 7000);
        for n in (1..14_000).step_by(2) {
            assert!(cuckoo.remove(&item(n)));
        }
        assert_eq!((cuckoo.items(), cuckoo.filters()), (0, 1));
        assert!(!cuckoo.remove(b"item:1"));
    }

    /// After many removals, compaction frees tables and keeps each remaining item exactly once.
    #[test]
    fn compaction_takes_fewer_tables_and_loses_nothing() {
        for expansion in [1, 4] {
            let options = Options { capacity: 256, expansion, ..Options::default() };
            let mut cuckoo = Cuckoo::new(options).unwrap();
            for n in 0..4000 {
                cuckoo.add(&item(n)).unwrap();
            }
            let before = cuckoo.filters();
            for n in (0..4000).filter(|n| n % 10 != 0) {
                assert!(cuckoo.remove(&item(n)));
            }
            cuckoo.compact();
            assert!(cuckoo.filters() < before, "{before} with {expansion}");
            assert_eq!(cuckoo.items(), 400);
            assert!((0..4000).step_by(10).all(|n| cuckoo.contains(&item(n))));
            for n in (0..4000).step_by(10) {
                assert!(cuckoo.remove(&item(n)));
            }
            assert_eq!((cuckoo.items(), cuckoo.filters()), (0, 1));
        }
    }

    #[test]
    fn a_filter_without_expansion_fills_up_and_loses_nothing() {
        let options = Options { capacity: 64, expansion: 0, ..Options::default() };
        let mut cuckoo = Cuckoo::new(options).unwrap();
        let added: Vec<u32> = (0..300).filter(|n| cuckoo.add(&item(*n)).is_ok()).collect();
        assert!(added.len() > 40 && added.len() <= 64, "{}", added.len());
        assert!(added.iter().all(|n| cuckoo.contains(&item(*n))));
        assert_eq!(cuckoo.items(), added.len() as u64);
    }

    #[test]
    fn a_repeated_item_takes_slots_until_none_are_free() {
        let mut cuckoo = Cuckoo::new(Options { capacity: 8, ..Options::default() }).unwrap();
        let mut added = 0;
        while cuckoo.add(b"same") == Ok(()) {
            added += 1;
        }
        assert_eq!(cuckoo.add(b"same"), Err(AddError::GrownOut));
        assert_eq!(cuckoo.count(b"same"), added);
        assert!(added >= 32 * 2);
        assert!(Cuckoo::new(Options { capacity: u64::MAX, ..Options::default() }).is_err());
        assert!(Cuckoo::new(Options { capacity: 1 << 33, ..Options::default() }).is_err());
    }

    #[test]
    fn a_filter_is_restored_from_its_chunks() {
        let mut cuckoo = Cuckoo::new(Options { capacity: 50, ..Options::default() }).unwrap();
        for n in 0..500 {
            cuckoo.add(&item(n)).unwrap();
        }
        let mut copy = Cuckoo::from_header(&cuckoo.header()).unwrap();
        let mut at = 0;
        loop {
            let chunk = cuckoo.chunk(at, 33);
            if chunk.is_empty() {
                break;
            }
            copy.load_chunk(at, &chunk).unwrap();
            at += chunk.len() as u64;
        }
        assert!((0..500).all(|n| copy.contains(&item(n))));
        assert_eq!(copy.items(), 500);
        assert_eq!(copy.load_chunk(at, b"x"), Err(Corrupt));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        /// Compared with a multiset, no item's count is too low and the total is exact.
        #[test]
        fn a_filter_agrees_with_a_multiset(
            capacity in 2u64..100,
            bucket_size in 1u16..5,
            max_iterations in 1u16..30,
            expansion in 1u16..4,
            steps in prop::collection::vec((any::<bool>(), 0u32..60), 1..300),
        ) {
            let options = Options { capacity, bucket_size, max_iterations, expansion };
            let mut cuckoo = Cuckoo::new(options).unwrap();
            let mut model = std::collections::BTreeMap::new();
            for (adds, n) in steps {
                let count: &mut u64 = model.entry(n).or_default();
                if adds {
                    if cuckoo.add(&item(n)).is_ok() {
                        *count += 1;
                    }
                } else if *count > 0 {
                    prop_assert!(cuckoo.remove(&item(n)));
                    *count -= 1;
                }
                prop_assert!(cuckoo.count(&item(n)) >= *model.get(&n).unwrap());
            }
            prop_assert!(model.iter().all(|(n, count)| cuckoo.count(&item(*n)) >= *count));
            prop_assert_eq!(cuckoo.items(), model.values().sum::<u64>());
        }
    }
}
