//! Cold values (`maxdisk`): the key stays in memory, and its entry has a stub in place of the value.
//!
//! A key has no state between hot and cold. A spill copies the value into a write buffer of [`ochre_cold`] and
//! sets the stub under one lock. Neither it nor its reverse changes anything that a client or the log can see
//! (I42), so both also run on a replica, in a pause and during a load.
//!
//! [`Spiller`] chooses the victims. [`form`] encodes them, and `db/cold` changes their entries.

pub mod form;
mod reader;
mod spill;
#[cfg(all(test, not(feature = "shuttle")))]
mod tests;

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize};
use std::sync::{Arc, OnceLock};

use ochre_base::padded::CachePadded;
use ochre_cold::Index;
pub use ochre_cold::{ColdStore, Fetch, Figures, Hold, ReadError, Refusal, Stub};

pub use self::reader::Reader;
pub use self::spill::{Halt, Limits, Spiller};
use crate::evict::{AccessClock, Order, Policy};
use crate::lock::{Locked, Shards};
use crate::shard::{DbIndex, Shard};

/// A keyspace's file of cold values, once it has one.
#[derive(Debug, Default)]
pub struct Cold {
    store: OnceLock<Arc<ColdStore>>,
    /// Each command spills the values of its keys, whatever their size: DEBUG COLD ALWAYS.
    pub spills_always: AtomicBool,
    /// The bytes of the hot values that could be spilled, as of the last second.
    pub hot_bytes: AtomicUsize,
    /// The access clock of a recent victim.
    last_victim: CachePadded<AtomicU32>,
}

/// A key whose record is damaged.
#[derive(Debug)]
pub struct Unreadable {
    /// The key's database.
    pub db: DbIndex,
    /// The key's name.
    pub name: Box<[u8]>,
    /// The stub that it had.
    pub stub: Stub,
}

impl Cold {
    /// The store; `None` until `maxdisk` is set.
    #[inline]
    pub fn store(&self) -> Option<&Arc<ColdStore>> {
        self.store.get()
    }

    /// Gives the keyspace its store, for good.
    pub fn open(&self, store: Arc<ColdStore>) {
        assert!(self.store.set(store).is_ok(), "a keyspace has one store");
    }
}

impl Shards {
    /// A key's priority for a spill: the highest goes first. Without a policy that counts hits, it is the idle time.
    fn spill_score(&self, clock: AccessClock, access: u32) -> u64 {
        let policy = match clock {
            AccessClock { is_adaptive: true, .. } => Policy::AllKeysAdaptive,
            AccessClock { lfu: true, .. } => Policy::AllKeysLfu,
            _ => Policy::AllKeysLru,
        };
        Order { policy, samples: 0, clock }.score(&self.model, access, None, || 1.0)
    }

    /// Whether a key with this access clock deserves the memory more than the latest victims have.
    pub fn outranks_victims(&self, clock: AccessClock, access: u32) -> bool {
        let victim = self.cold.last_victim.load(Relaxed);
        self.spill_score(clock, access) < self.spill_score(clock, victim)
    }
}

impl Index for Shards {
    fn relocate(&self, hash: u64, address: u64, copy: &mut dyn FnMut(Stub) -> Option<Hold>) {
        self.visit(self.of(hash), |shard| {
            shard.dbs_mut().any(|(_, db)| db.has_stubs() && db.relocate(hash, address, copy))
        });
    }
}

/// Counts all stubs again, under all locks. Returns the bytes of the file that only something else refers to, such as
/// a snapshot or a flushed database; `None` if a count is wrong.
pub fn check(locked: &Locked<'_>, store: &ColdStore) -> Option<u64> {
    let dbs = || locked.each().flat_map(Shard::dbs).map(|(_, db)| db);
    let others = store.check(dbs().flat_map(|db| db.all_stubs()))?;
    dbs().all(|db| db.has_exact_counts()).then_some(others)
}
