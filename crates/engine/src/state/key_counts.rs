//! Counts that exist only inside the shards: keys, TTLs, tracked and awaited keys.

use ochre_base::slot_set::SlotSet;
use ochre_keyspace::db::Db;
use ochre_keyspace::shard::{DbIndex, Shard};
use smallvec::SmallVec;

/// The counts of one shard, or their sum over all shards.
#[derive(Debug, Default, Clone)]
pub struct KeyCounts {
    /// A shard was busy, so its last known counts are used.
    pub is_stale: bool,
    /// The databases that have keys, in ascending order.
    pub dbs: SmallVec<[DbCounts; 1]>,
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
    /// Keys of slots that other cluster nodes own.
    pub hidden: usize,
}

/// The counts of one database.
#[derive(Debug, Default, Clone, Copy)]
pub struct DbCounts {
    /// The database's number.
    pub index: DbIndex,
    /// Number of keys, without those of hidden slots.
    pub keys: usize,
    /// Number of keys with a TTL.
    pub expires: usize,
    /// Number of hashes with field TTLs.
    pub volatile_hashes: usize,
    /// Sum of the sampled TTLs, in milliseconds.
    pub ttl_sum_ms: i64,
    /// Number of sampled TTLs.
    pub ttl_samples: i64,
}

impl KeyCounts {
    /// Counts a locked shard. `now_ms` is Unix time. O(databases + awaited keys).
    pub(crate) fn of(shard: &Shard, hidden: Option<&SlotSet>, now_ms: i64) -> Self {
        let (tracked_keys, tracked_items) = shard.tracked();
        let mut counts = Self { tracked_keys, tracked_items, ..Self::default() };
        if shard.has_waiters() {
            counts.awaited_keys = shard.awaited_keys();
            counts.awaited_deletions = shard.keys_missed();
        }
        for (index, db) in shard.dbs() {
            counts.table_bytes += db.table().heap_bytes();
            counts.arena_free += db.free_bytes();
            let view = shard.view(index);
            let all = view.len_without(None);
            if all > 0 {
                let keys = view.len_without(hidden);
                let expires = view.expires();
                let (ttl_sum_ms, ttl_samples) = sample_ttls(db, now_ms).unwrap_or_default();
                let volatile_hashes = db.hashes_with_field_expiry();
                counts.hidden += all - keys;
                let db =
                    DbCounts { index, keys, expires, volatile_hashes, ttl_sum_ms, ttl_samples };
                counts.dbs.push(db);
            }
        }
        counts
    }

    /// Renews only the numbers of keys and TTLs, which is cheap. O(databases).
    pub(crate) fn renew(&mut self, shard: &Shard, hidden: Option<&SlotSet>) {
        let before = std::mem::take(&mut self.dbs);
        self.dbs.extend(shard.views().filter(|view| view.len_without(None) > 0).map(|view| {
            let index = view.index();
            let known = before.iter().find(|known| known.index == index).copied();
            let keys = view.len_without(hidden);
            let expires = view.expires();
            DbCounts { index, keys, expires, ..known.unwrap_or_default() }
        }));
    }

    /// Adds another shard's counts.
    pub(crate) fn add(&mut self, other: &Self) {
        self.tracked_keys += other.tracked_keys;
        self.tracked_items += other.tracked_items;
        self.awaited_keys += other.awaited_keys;
        self.awaited_deletions += other.awaited_deletions;
        self.table_bytes += other.table_bytes;
        self.arena_free += other.arena_free;
        self.hidden += other.hidden;
        for db in &other.dbs {
            match self.dbs.binary_search_by_key(&db.index, |known| known.index) {
                Err(at) => self.dbs.insert(at, *db),
                Ok(at) => {
                    let sum = &mut self.dbs[at];
                    sum.keys += db.keys;
                    sum.expires += db.expires;
                    sum.volatile_hashes += db.volatile_hashes;
                    sum.ttl_sum_ms = sum.ttl_sum_ms.saturating_add(db.ttl_sum_ms);
                    sum.ttl_samples += db.ttl_samples;
                }
            }
        }
    }

    /// Number of keys in all databases.
    pub fn keys(&self) -> usize {
        self.dbs.iter().map(|db| db.keys).sum()
    }
}

/// The sum and the number of a few TTLs, for the average.
fn sample_ttls(db: &Db, now_ms: i64) -> Option<(i64, i64)> {
    if db.expires() == 0 {
        return None;
    }
    let segment = db.table().due_segment(0, u64::MAX)?;
    let values = db.table().segment_values(segment);
    let expiries = values.filter_map(|value| db.entry_of(value).expiry).take(4);
    let mut sum_ms: i64 = 0;
    let mut count = 0;
    for expiry in expiries {
        sum_ms = sum_ms.saturating_add(expiry.saturating_sub(now_ms).max(0));
        count += 1;
    }
    Some((sum_ms, count))
}
