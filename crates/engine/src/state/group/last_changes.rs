//! The log offset of the last change to each keyspace shard, in the present leader term (rule 26 of
//! `docs/internals/sync.md`).
//!
//! A read of named keys tells of nothing later, so its reply waits only until that offset is committed.
//!
//! Invariant: an offset is recorded and read under its shard's lock.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use ochre_keyspace::lock::Locked;

#[derive(Debug)]
pub(crate) struct LastChanges {
    by_shard: Box<[AtomicU64]>,
    /// The last change that counts for all shards.
    of_all: AtomicU64,
}

impl LastChanges {
    pub(crate) fn new(shards: usize) -> Self {
        Self { by_shard: (0..shards).map(|_| 0.into()).collect(), of_all: 0.into() }
    }

    /// Makes `offset` the last change to all shards. No command runs.
    pub(crate) fn reset(&self, offset: u64) {
        self.by_shard.iter().for_each(|last| last.store(0, Relaxed));
        self.of_all.store(offset, Relaxed);
    }

    /// Records a change that ends at `offset`. One without locked shards counts for all.
    pub(crate) fn record(&self, locked: &Locked<'_>, offset: u64) {
        if locked.ids().next().is_none() {
            self.of_all.fetch_max(offset, Relaxed);
        }
        for id in locked.ids() {
            self.by_shard[usize::from(id)].fetch_max(offset, Relaxed);
        }
    }

    /// The end of the last change to any of these shards.
    pub(crate) fn of(&self, locked: &Locked<'_>) -> u64 {
        let offsets = locked.ids().map(|id| self.by_shard[usize::from(id)].load(Relaxed));
        offsets.fold(self.of_all.load(Relaxed), u64::max)
    }
}
