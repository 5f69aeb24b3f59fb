//! The counts of the census: keys, TTLs, tracked and awaited keys.

use ochre_base::clock::UnixTime;
use ochre_base::slot_set::SlotSet;
use smallvec::SmallVec;

use crate::db::Db;
use crate::shard::{DbIndex, Shard};

/// TTLs that are sampled in each database of a shard.
const SAMPLES: usize = 4;
/// A longer TTL counts as this many milliseconds, 9,000 years, so that no sum can overflow.
const TTL_MAX_MS: i64 = 1 << 48;

/// The counts of one shard, or their sum over all shards.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct KeyCounts {
    /// The databases that have keys, in ascending order.
    pub dbs: SmallVec<DbCounts, 1>,
    /// Number of keys that clients track.
    pub tracked_keys: usize,
    /// Number of registrations on the tracked keys.
    pub tracked_items: usize,
    /// Number of keys with blocked clients.
    pub awaited_keys: usize,
    /// Number of keys whose deletion unblocks a client.
    pub awaited_deletions: usize,
    /// Bytes of the hash tables.
    pub table_bytes: usize,
    /// Free bytes in the arenas.
    pub arena_free: usize,
}

/// The counts of one database.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct DbCounts {
    /// The database's number.
    pub index: DbIndex,
    /// Number of keys, without those of hidden slots.
    pub keys: usize,
    /// Number of keys in slots that other cluster nodes own.
    pub hidden: usize,
    /// Number of keys with a TTL.
    pub expires: usize,
    /// Number of hashes and sets whose elements have TTLs.
    pub volatile_hashes: usize,
    /// Number of keys that eviction spares.
    pub blessed: usize,
    /// Bytes of the hash tables.
    pub table_bytes: usize,
    /// The estimated sum of `ttl_samples` TTLs, in milliseconds.
    ttl_sum_ms: i128,
    ttl_samples: usize,
}

impl DbCounts {
    /// An estimate of the average TTL, in milliseconds; 0 if no key has one.
    pub fn average_ttl_ms(&self) -> usize {
        (self.ttl_sum_ms / self.ttl_samples.max(1) as i128) as usize
    }

    /// Lets a shard's samples stand for all its TTLs. Hash tags can fill shards very unevenly.
    fn weigh_samples(&mut self) {
        if self.ttl_samples > 0 {
            self.ttl_sum_ms = self.average_ttl_ms() as i128 * self.expires as i128;
            self.ttl_samples = self.expires;
        }
    }

    fn sample_ttls(&mut self, db: &Db, now_ms: UnixTime) {
        self.ttl_sum_ms = 0;
        self.ttl_samples = 0;
        let Some(segment) = db.table().due_segment(0, u64::MAX) else { return };
        let values = db.table().segment_values(segment);
        for expiry in values.filter_map(|value| db.entry_of(value).expiry).take(SAMPLES) {
            self.ttl_sum_ms += i128::from((expiry - now_ms).clamp(0, TTL_MAX_MS));
            self.ttl_samples += 1;
        }
    }
}

impl KeyCounts {
    /// The counts of a database; zeros if it has no keys.
    pub fn db(&self, index: DbIndex) -> DbCounts {
        let found = self.dbs.iter().find(|db| db.index == index);
        found.copied().unwrap_or(DbCounts { index, ..DbCounts::default() })
    }

    /// Number of keys in all databases, without those of hidden slots.
    pub fn keys(&self) -> usize {
        self.dbs.iter().map(|db| db.keys).sum()
    }

    /// Number of keys in slots that other cluster nodes own.
    pub fn hidden(&self) -> usize {
        self.dbs.iter().map(|db| db.hidden).sum()
    }

    /// Whether these counts have the shard's numbers of keys and TTLs. O(databases).
    pub(super) fn has_numbers_of(&self, shard: &Shard) -> bool {
        let known = self.dbs.iter().map(|db| (db.index, db.keys + db.hidden, db.expires));
        let views =
            shard.views().map(|view| (view.index(), view.len_without(None), view.expires()));
        known.eq(views.filter(|(_, keys, _)| *keys > 0))
    }

    /// These counts, with the shard's numbers of keys and TTLs. O(databases).
    pub(super) fn with_new_numbers(&self, shard: &Shard, hidden: Option<&SlotSet>) -> Self {
        let mut counts = Self { dbs: SmallVec::new(), ..*self };
        for view in shard.views() {
            let all = view.len_without(None);
            if all > 0 {
                let mut db = self.db(view.index());
                db.keys = hidden.map_or(all, |_| view.len_without(hidden));
                db.hidden = all - db.keys;
                db.expires = view.expires();
                counts.dbs.push(db);
            }
        }
        counts
    }

    /// These counts, with new samples of the shard's TTLs.
    pub(super) fn with_new_samples(&self, shard: &Shard, now_ms: UnixTime) -> Self {
        let mut counts = self.clone();
        for db in counts.dbs.iter_mut().filter(|db| db.expires > 0) {
            db.sample_ttls(shard.db(db.index), now_ms);
            db.weigh_samples();
        }
        counts
    }

    /// Counts a shard, and keeps the samples of TTLs from these counts. O(databases + blocked
    /// clients).
    pub(super) fn renewed(
        &self,
        shard: &Shard,
        hidden: Option<&SlotSet>,
        now_ms: UnixTime,
    ) -> Self {
        let mut counts = self.with_new_numbers(shard, hidden);
        (counts.tracked_keys, counts.tracked_items) = shard.tracked();
        counts.awaited_keys = shard.awaited_keys();
        counts.awaited_deletions = if shard.has_waiters() { shard.keys_missed() } else { 0 };
        counts.table_bytes = shard.dbs().map(|(_, db)| db.table().heap_bytes()).sum();
        counts.arena_free = shard.dbs().map(|(_, db)| db.free_bytes()).sum();
        for counted in &mut counts.dbs {
            let db = shard.db(counted.index);
            counted.table_bytes = db.table().heap_bytes();
            counted.volatile_hashes = db.hashes_with_field_expiry();
            counted.blessed = db.blessed();
            if (counted.expires == 0) != (counted.ttl_samples == 0) {
                counted.sample_ttls(db, now_ms);
            }
            counted.weigh_samples();
        }
        counts
    }

    pub(super) fn add(&mut self, other: &Self) {
        self.combine(other, 1);
    }

    /// Takes out counts that were added before.
    pub(super) fn subtract(&mut self, other: &Self) {
        self.combine(other, -1);
        self.dbs.retain(|db| db.keys + db.hidden > 0);
    }

    fn combine(&mut self, other: &Self, sign: isize) {
        let apply =
            |sum: &mut usize, part: usize| if sign > 0 { *sum += part } else { *sum -= part };
        apply(&mut self.tracked_keys, other.tracked_keys);
        apply(&mut self.tracked_items, other.tracked_items);
        apply(&mut self.awaited_keys, other.awaited_keys);
        apply(&mut self.awaited_deletions, other.awaited_deletions);
        apply(&mut self.table_bytes, other.table_bytes);
        apply(&mut self.arena_free, other.arena_free);
        for part in &other.dbs {
            let at = self.dbs.partition_point(|known| known.index < part.index);
            if self.dbs.get(at).is_none_or(|known| known.index != part.index) {
                self.dbs.insert(at, DbCounts { index: part.index, ..DbCounts::default() });
            }
            let sum = &mut self.dbs[at];
            apply(&mut sum.keys, part.keys);
            apply(&mut sum.table_bytes, part.table_bytes);
            apply(&mut sum.hidden, part.hidden);
            apply(&mut sum.expires, part.expires);
            apply(&mut sum.volatile_hashes, part.volatile_hashes);
            apply(&mut sum.blessed, part.blessed);
            sum.ttl_sum_ms += sign as i128 * part.ttl_sum_ms;
            apply(&mut sum.ttl_samples, part.ttl_samples);
        }
    }
}
