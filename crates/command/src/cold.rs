//! The door for cold values: **no handler meets one** (I42).
//!
//! Before a handler runs, the values that it reads are put into their entries. They come from the fetch that the
//! client has waited for, or else are read in place, with the locks held. That alone is correct; the wait only keeps
//! it rare. Afterwards an unchanged value gets its stub back, unless it deserves the memory. So a read writes nothing
//! to the disk, and a scan of all keys displaces no hot value. A changed one is spilled at once if memory is far
//! above `maxmemory`.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ochre_base::ledger::{self, Fill};
use ochre_base::token;
use ochre_keyspace::cold::{ColdStore, Fetch, Hold, ReadError, Stub, form};
use ochre_keyspace::db::Key;
use ochre_types::value::Type;

use crate::data::{Class, Data};
use crate::keys::each_key;
use crate::outcome::{OVER_BUDGET, ReplyError, Result};
use crate::spec::{CommandSpec, KeyFlags};

/// The bytes of a collection that DEBUG COLD ALWAYS spills for each command. A larger one is spilled by chance, or
/// building it would take quadratic time.
const FORCED_BYTES: u64 = 16 << 10;

impl From<ReadError> for ReplyError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::NoMemory => OVER_BUDGET,
            _ => Self::new(format!("IOERR cannot read a key's value: {error}")),
        }
    }
}

/// The keys whose values a command reads, each once.
pub fn read_keys<'a>(spec: &CommandSpec, args: &[&'a [u8]]) -> Vec<Key<'a>> {
    let mut keys = Vec::new();
    each_key(spec, args, |at, flags| {
        if !flags.intersects(KeyFlags::NOT_KEY | KeyFlags::UNREAD) {
            keys.push(Key::new(args[at]));
        }
    });
    // A key that is named many times takes its memory once.
    keys.sort_unstable_by_key(|key| (key.hash, key.name));
    keys.dedup_by_key(|key| key.name);
    keys
}

/// A value that is in its entry for one handler.
#[derive(Debug)]
pub struct Borrowed<'k> {
    key: Key<'k>,
    hold: Hold,
    value: Arc<Vec<u8>>,
    /// The count of changes before the handler.
    dirty: u64,
}

impl<'a> Data<'a> {
    fn store(&self) -> &'a Arc<ColdStore> {
        self.env.shards.cold.store().expect("a keyspace with stubs has a store")
    }

    /// Opens the door for a command. [`Data::close_door`] must follow its handler.
    #[inline(never)]
    pub fn open_door<'k>(
        &mut self,
        spec: &CommandSpec,
        args: &[&'k [u8]],
        keys: &[Key<'_>],
    ) -> Result<Vec<Borrowed<'k>>> {
        if keys.iter().all(|key| self.db_of(*key).stub_of(*key).is_none()) {
            return Ok(Vec::new());
        }
        self.borrow(spec.name, &read_keys(spec, args))
    }

    /// Gives the unchanged values of [`Data::open_door`] their stubs back.
    #[inline(never)]
    pub fn close_door(&mut self, borrowed: Vec<Borrowed<'_>>, keys: &[Key<'_>]) {
        self.give_back(borrowed);
        if self.env.shards.cold.spills_always.load(Relaxed) {
            keys.iter().for_each(|key| self.force_spill(*key));
        }
    }

    fn force_spill(&mut self, key: Key<'_>) {
        let db = self.db_of(key);
        let Some(entry) = db.find(key).map(|slot| db.entry(slot)) else { return };
        let bytes = if db.type_of(&entry) == Type::String { 0 } else { db.quick_bytes(&entry) };
        if self.work.rng.below(bytes as u64 + 1) <= FORCED_BYTES {
            self.spill(key);
        }
    }

    fn spill(&mut self, key: Key<'_>) {
        let store = self.store();
        let db = self.db_mut(key);
        if let Some(slot) = db.find(key) {
            let spill = || db.spill(slot, store, store.value_max());
            let _stays_hot_if_refused = token::with_separate_budget(spill);
        }
    }

    /// Runs `work` with the value of a key that the command does not name. Its shard is locked.
    #[inline]
    pub fn with_value<R>(&mut self, key: Key<'_>, work: impl FnOnce(&mut Self) -> R) -> Result<R> {
        if self.db_of(key).stub_of(key).is_none() {
            return Ok(work(self));
        }
        // Among handlers, only SORT comes here. Outside one, a key is checked for a blocked client.
        let reader = if self.keys.is_empty() { "a blocking command" } else { "sort" };
        let borrowed = self.borrow(reader, &[key])?;
        let result = work(self);
        self.give_back(borrowed);
        Ok(result)
    }

    /// Fetches the cold values of a transaction's `keys`, as the door does for those of a command.
    pub fn fetch(&mut self, keys: &[Key<'_>]) -> Result {
        self.fetch_for("exec", keys)
    }

    /// Makes sure that a fetch has each cold value of `keys`, and reads the missing ones in place. An unreadable key
    /// is evicted if the policy allows that. Otherwise this fails. `reader` names the command for the doctor.
    fn fetch_for(&mut self, reader: &str, keys: &[Key<'_>]) -> Result {
        let stubs = keys.iter().filter_map(|key| self.db_of(*key).stub_of(*key));
        let missing = Vec::from_iter(stubs.filter(|stub| self.work.fetched(*stub).is_none()));
        if !missing.is_empty() {
            token::reserve(Fetch::bytes_for(&missing))?;
            let fetch = self.store().read_in_place(missing);
            self.work.fetches.push(fetch);
            self.work.has_read_in_place = true;
            self.env.server.note_read_in_place(reader);
        }

        for key in keys {
            let stub = self.db_of(*key).stub_of(*key);
            if let Some(Err(error)) = stub.and_then(|stub| self.work.fetched(stub))
                && !self.evict_unreadable(*key)
            {
                return Err(error.into());
            }
        }
        Ok(())
    }

    /// Evicts a key whose value cannot be read, if the server is a cache that may evict it now.
    pub fn evict_unreadable(&mut self, key: Key<'_>) -> bool {
        let env = self.env;
        let has_ttl = self.db_of(key).find(key).is_some_and(|it| self.expiry_at(key, it).is_some());
        let evicts =
            !env.keeps_expired && !env.is_replay() && env.server.may_evict(key.name, has_ttl);
        self.work.counts.evicted +=
            u64::from(evicts && self.remove(key, Class::Evicted, "evicted"));
        evicts
    }

    /// Puts the cold values of `keys` into their entries. Returns those that do not deserve to stay there.
    fn borrow<'k>(&mut self, reader: &str, keys: &[Key<'k>]) -> Result<Vec<Borrowed<'k>>> {
        let carried = self.work.fetches.len();
        let borrowed = self.fetch_for(reader, keys).and_then(|()| self.thaw(keys));
        self.work.fetches.truncate(carried);
        borrowed
    }

    fn thaw<'k>(&mut self, keys: &[Key<'k>]) -> Result<Vec<Borrowed<'k>>> {
        let stubs = keys.iter().filter_map(|key| self.db_of(*key).stub_of(*key));
        token::reserve(stubs.map(thawed_bytes).sum())?;

        let dirty = self.work.counts.dirty;
        let mut borrowed = Vec::new();
        for &key in keys {
            let Some(stub) = self.db_of(key).stub_of(key) else { continue };
            let value = self.work.fetched(stub).expect("each stub has been fetched")?;
            let slot = self.db_of(key).find(key).expect("the key has a stub");
            let stays = self.deserves_memory(self.db_of(key).access(slot), stub);

            let db = self.db_mut(key);
            let hold = (!stays).then(|| db.hold(stub));
            db.thaw(slot, stub, &value);
            borrowed.extend(hold.map(|hold| Borrowed { key, hold, value, dirty }));
            if stays && self.env.shards.compression.is_on() {
                self.count_write(key, None);
            }
        }
        Ok(borrowed)
    }

    /// Whether a value stays hot: if memory is spare, or if it is used more than the one that will make room for it.
    fn deserves_memory(&self, access: u32, stub: Stub) -> bool {
        let shards = self.env.shards;
        if shards.cold.spills_always.load(Relaxed) {
            return form::thawed_bytes(stub) as u64 > FORCED_BYTES;
        }
        match self.fill(stub.length().max(form::thawed_bytes(stub))) {
            Fill::Roomy => true,
            Fill::Near | Fill::Over => {
                shards.outranks_victims(self.env.clock, access) && self.store().check_room().is_ok()
            }
            Fill::FarOver => false,
        }
    }

    fn fill(&self, more: usize) -> Fill {
        ledger::fill(usize::try_from(self.env.settings.maxmemory).unwrap_or(usize::MAX), more)
    }

    fn give_back(&mut self, borrowed: Vec<Borrowed<'_>>) {
        for Borrowed { key, hold, value, dirty } in borrowed {
            let has_changed = self.work.counts.dirty != dirty;
            let db = self.db_mut(key);
            if let Some(slot) = db.find(key) {
                db.refreeze(slot, &hold, &value, has_changed);
            }
            drop((hold, value));

            // No spill runs between the commands of a script or a transaction, which may change more than fits.
            if self.db_of(key).stub_of(key).is_none() && self.fill(0) == Fill::FarOver {
                self.store().await_buffer_briefly();
                self.spill(key);
            }
        }
    }
}

/// The memory that putting a value into its entry takes.
fn thawed_bytes(stub: Stub) -> usize {
    const OVERHEAD: usize = 2 * size_of::<Borrowed<'_>>();
    form::thawed_bytes(stub) + OVERHEAD
}
