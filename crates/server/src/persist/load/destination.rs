//! The shards that a load fills, and the memory that it may take for them.

use std::time::Duration;

use ochre_base::ledger::{self, Room};
use ochre_base::memory;
use ochre_engine::engine::Engine;
use ochre_engine::maintenance::spill;
use ochre_keyspace::cold::Spiller;
use ochre_keyspace::compression::Window;
use ochre_keyspace::compression::cooling::Urgency;
use ochre_keyspace::compression::training::Store;
use ochre_keyspace::db::{DbCursor, Defragged};
use ochre_keyspace::lock::ShardId;
use ochre_keyspace::shard::Shard;
use ochre_types::defrag::{Defrag, Heap};

use super::TempKeyspace;
use crate::process::allocator::{self, Slabs};
use crate::process::container;

/// The share of the values' memory that a new dictionary must save. It is lower than for a running
/// server, so that loaded data is hardly larger than it was.
const GAIN_MIN: f64 = 0.03;

/// The data does not fit. The sizes are in bytes.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TooLarge {
    #[error(
        "does not fit into memory: the server needs about {} MB for this data, but may use only {} MB. No file \
         was changed. Give it more memory",
        .needed >> 20,
        .limit >> 20
    )]
    Memory { needed: usize, limit: usize },
    #[error(
        "does not fit into maxmemory and maxdisk: the server needs a maxdisk of about {} MB for this data, but has \
         {} MB. No data was changed. Raise maxdisk",
        .needed.div_ceil(1 << 20),
        .limit >> 20
    )]
    Disk { needed: u64, limit: u64 },
}

impl TooLarge {
    /// Fails if the data that a start has loaded exceeds `maxdisk`, because a cache would evict it. A replica evicts
    /// nothing, but any node of a group may be elected next.
    pub(crate) fn check_disk(engine: &'static Engine) -> Result<(), Self> {
        let may_lead = !engine.primary_link.is_on() || !engine.settings().group_peers.is_empty();
        Self::of_disk(engine, 1.0).filter(|_| may_lead).map_or(Ok(()), Err)
    }

    /// The error for too small a `maxdisk`, when all data is `factor` times what has been loaded.
    fn of_disk(engine: &'static Engine, factor: f64) -> Option<Self> {
        let needed = spill::maxdisk_needed(engine, factor)?;
        Some(Self::Disk { needed, limit: engine.settings().maxdisk })
    }

    /// Estimates the size of all data from its first part, with `more` bytes that the next step needs meanwhile.
    pub(crate) fn at(engine: &'static Engine, more: usize) -> Self {
        let percent = engine.loading.progress().map_or(100.0, |it| it.percent());
        if let Some(error) = Self::of_disk(engine, 100.0 / percent.clamp(0.01, 100.0)) {
            return error;
        }

        let limit = ledger::size();
        let loaded = memory::counted();
        let data = engine.loading.progress().map_or(0, |it| match it.used_memory as usize {
            stated if stated > loaded => stated,
            _ => {
                // A few bytes say nothing about the rest of a file.
                let sample = it.loaded_bytes.max(limit as u64 / 16);
                (loaded as f64 * it.total_bytes as f64 / sample as f64) as usize
            }
        });
        let needed = container::size_for(data.max(loaded).saturating_add(more) as u64) as usize;
        Self::Memory { needed: needed.max(limit + limit / 8), limit }
    }
}

/// The live keyspace, or a temporary one.
pub(crate) struct Destination<'a> {
    pub(crate) engine: &'static Engine,
    pub(crate) aside: Option<&'a TempKeyspace>,
}

impl Destination<'_> {
    /// Runs `visit` on a locked shard.
    pub(super) fn with_shard<R>(&self, id: ShardId, visit: impl FnOnce(&mut Shard) -> R) -> R {
        match self.aside {
            Some(aside) => visit(&mut aside.shard(id)),
            None => self.engine.shards.visit(id, visit),
        }
    }

    /// Keeps the load within the limit of the process. Each loading thread calls it after a batch, and waits.
    /// `offset` is the position in the input.
    pub(crate) fn keep_limit(&self, offset: u64) -> Result<(), TooLarge> {
        self.compress(offset);
        spill::keep_limit(self.engine, &mut Spiller::new(offset), self, Duration::MAX);
        self.take(0).map(drop)
    }

    /// Takes the room for `bytes` more.
    #[inline]
    pub(crate) fn take(&self, bytes: usize) -> Result<Room, TooLarge> {
        ledger::take_for_load(bytes).map_err(|_| TooLarge::at(self.engine, bytes))
    }

    /// Runs a whole defragmentation pass. The server's own task does nothing during a load.
    pub(crate) fn defragment(&self) {
        let slabs = Slabs::of_process();
        let mut step = Defrag::new(slabs.as_ref().map(|slabs| slabs as &dyn Heap), &|| false);
        let mut pass = |shard: &mut Shard| {
            for (_, db) in shard.dbs_mut() {
                let mut cursor = DbCursor::default();
                while db.defrag(&mut cursor, &mut step) == Defragged::Paused {}
            }
        };
        allocator::without_thread_cache(|| {
            self.engine.shards.ids().for_each(|id| self.with_shard(id, &mut pass));
        });
    }

    /// Compresses the keys that were stored raw, and trains a dictionary if that is due. The data may fit
    /// only when it is compressed.
    fn compress(&self, offset: u64) {
        let compression = &self.engine.shards.compression;
        if !compression.is_on() {
            return;
        }
        compression.cool(self, Urgency::BeforeEviction, || false);

        // The primary's stream piles up while a replica loads. So a replica leaves better dictionaries to
        // the background thread, until its data has taken half of the memory.
        let is_in_a_hurry = self.engine.primary_link.is_on() && compression.has_dictionary();
        if !is_in_a_hurry || memory::counted() > ledger::size() / 2 {
            compression.run_round(self, GAIN_MIN, offset);
        }
    }
}

impl Store for Destination<'_> {
    fn count(&self) -> ShardId {
        self.engine.shards.ids().end
    }

    fn window(&self) -> Window {
        Window::of(self.engine.host.now().steady_ms)
    }

    fn visit<R>(&self, id: ShardId, visit: impl FnMut(&mut Shard) -> R) -> Option<R> {
        (!self.engine.is_stopping()).then(|| self.with_shard(id, visit))
    }
}
