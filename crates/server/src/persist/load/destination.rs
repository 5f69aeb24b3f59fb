//! The shards that a load fills, and the compression of their values while it runs.

use ochre_base::{memory, pool};
use ochre_engine::engine::Engine;
use ochre_keyspace::compression::Window;
use ochre_keyspace::compression::cooling::Urgency;
use ochre_keyspace::compression::training::Store;
use ochre_keyspace::lock::ShardId;
use ochre_keyspace::shard::Shard;

use super::TempKeyspace;

/// The share of the values' memory that a new dictionary must save. It is lower than for a running
/// server, so that loaded data is hardly larger than it was.
const GAIN_MIN: f64 = 0.03;
/// About the bytes that a batch allocates and frees again. A step of a round has far fewer.
const CHURN_BYTES: usize = 256 << 10;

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

    /// Compresses the keys that were stored raw, and trains a dictionary if that is due. Each loading
    /// thread calls it after a batch, and waits: the data may fit only when it is compressed. `offset` is the position in the input.
    pub(crate) fn keep_compressed(&self, offset: u64) {
        let compression = &self.engine.shards.compression;
        if !compression.is_on() {
            return;
        }
        pool::note_allocation(CHURN_BYTES);
        compression.cool(self, Urgency::BeforeEviction, || false);

        // The primary's stream piles up while a replica loads. So a replica leaves better dictionaries to
        // the background thread, until its data has taken half of the memory.
        let is_in_a_hurry = self.engine.primary_link.is_on() && compression.has_dictionary();
        if !is_in_a_hurry || pool::spare(0) < memory::counted() {
            compression.run_round(self, GAIN_MIN, offset);
        }
    }
}

impl Store for Destination<'_> {
    fn count(&self) -> ShardId {
        self.engine.shards.ids().end
    }

    fn has_room(&self, bytes: usize) -> bool {
        // The trainer cannot reuse the free pages of this allocator, and a load leaves many.
        crate::process::allocator::purge();
        self.engine.host.has_room(bytes)
    }

    fn window(&self) -> Window {
        Window::of(self.engine.host.now().steady_ms)
    }

    fn visit<R>(&self, id: ShardId, visit: impl FnMut(&mut Shard) -> R) -> Option<R> {
        pool::note_allocation(CHURN_BYTES / 64);
        (!self.engine.is_stopping()).then(|| self.with_shard(id, visit))
    }
}
