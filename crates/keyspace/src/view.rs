//! The one view of a shard's database for commands that find keys without their names.
//!
//! A slow command takes its keys out of the shard ([`crate::detach`]). The view shows them as they were
//! before that command. It has their names, types and TTLs, but not their values. A search that needs
//! the value waits for the key, and a key with labels is never detached.

use ochre_base::clock::UnixTime;
use ochre_base::slot::{slot_of, stretch};
use ochre_base::slot_set::SlotSet;
use ochre_types::value::Type;

use crate::db::Db;
use crate::entry::Entry;
use crate::shard::{DbIndex, Shard};

/// All keys of one database in one shard. Expired keys are among them until they are deleted.
#[derive(Debug, Clone, Copy)]
pub struct View<'s> {
    shard: &'s Shard,
    index: DbIndex,
}

/// One key of a [`View`].
#[derive(Debug)]
pub struct Listed<'s> {
    /// The key's name.
    pub name: &'s [u8],
    /// The key's expiry.
    pub expiry: Option<UnixTime>,
    storage: Storage<'s>,
}

#[derive(Debug)]
enum Storage<'s> {
    /// The key is in the shard's database.
    Here(&'s Db, Entry<'s>),
    /// A slow command has detached the key, so its value is unknown.
    Detached { kind: Type, is_live: bool, is_blessed: bool },
}

impl<'s> Listed<'s> {
    fn here(db: &'s Db, entry: Entry<'s>) -> Self {
        Self { name: entry.key, expiry: entry.expiry, storage: Storage::Here(db, entry) }
    }

    /// Whether the key has not expired at `now`. A detached key does not expire, because its command
    /// runs at an earlier time and may still remove the TTL.
    pub fn is_live(&self, now: UnixTime) -> bool {
        match &self.storage {
            Storage::Here(_, entry) => entry.is_live(now),
            Storage::Detached { is_live, .. } => *is_live,
        }
    }

    /// The memory of the key with its value, in bytes; 0 while a slow command has it.
    pub fn bytes(&self) -> usize {
        match &self.storage {
            Storage::Here(db, entry) => db.entry_bytes(entry),
            Storage::Detached { .. } => 0,
        }
    }

    /// Whether eviction spares the key.
    pub fn is_blessed(&self) -> bool {
        match &self.storage {
            Storage::Here(_, entry) => entry.is_blessed(),
            Storage::Detached { is_blessed, .. } => *is_blessed,
        }
    }

    /// The type of the key's value.
    pub fn kind(&self) -> Type {
        match &self.storage {
            Storage::Here(db, entry) => db.type_of(entry),
            Storage::Detached { kind, .. } => *kind,
        }
    }
}

impl Shard {
    /// The view of a database.
    pub fn view(&self, index: DbIndex) -> View<'_> {
        View { shard: self, index }
    }

    /// The views of all databases that may have keys.
    pub fn views(&self) -> impl Iterator<Item = View<'_>> {
        self.dbs().map(|(index, _)| self.view(index))
    }
}

impl<'s> View<'s> {
    /// The number of the database.
    pub fn index(self) -> DbIndex {
        self.index
    }

    fn db(self) -> &'s Db {
        self.shard.db(self.index)
    }

    fn detached(self) -> impl Iterator<Item = Listed<'s>> {
        self.shard.detached(self.index).map(|(name, state)| Listed {
            name,
            expiry: state.expiry,
            storage: Storage::Detached {
                kind: state.kind,
                is_live: state.is_live,
                is_blessed: state.is_blessed,
            },
        })
    }

    /// Whether a slow command has taken out any key, so that not all values can be read now.
    pub fn lacks_values(self) -> bool {
        self.detached().next().is_some()
    }

    /// Number of keys outside the `hidden` cluster slots.
    pub fn len_without(self, hidden: Option<&SlotSet>) -> usize {
        let is_shown = |key: &Listed<'_>| hidden.is_none_or(|it| !it.contains(slot_of(key.name)));
        self.db().len_without(hidden) + self.detached().filter(is_shown).count()
    }

    /// Number of keys with a TTL.
    pub fn expires(self) -> usize {
        self.db().expires() + self.detached().filter(|key| key.expiry.is_some()).count()
    }

    /// All keys of the database in this shard, including detached ones.
    pub fn keys(self) -> impl Iterator<Item = Listed<'s>> {
        let db = self.db();
        db.table().iter().map(move |it| Listed::here(db, db.entry_of(it))).chain(self.detached())
    }

    /// One step of a scan: see [`Db::scan`]. Each step also lists all detached keys, because a key
    /// may leave and return between two steps.
    pub fn scan(self, cursor: u64, mut visit: impl FnMut(Listed<'s>)) -> u64 {
        let db = self.db();
        self.detached().for_each(&mut visit);
        if db.is_empty() { 0 } else { db.scan(cursor, |entry| visit(Listed::here(db, entry))) }
    }

    /// Number of keys in a cluster slot.
    pub fn slot_len(self, slot: u16) -> usize {
        self.db().slot_len(slot) + self.detached_in(slot).count()
    }

    /// The keys of a cluster slot.
    pub fn slot_keys(self, slot: u16) -> impl Iterator<Item = Listed<'s>> {
        let db = self.db();
        db.slot_entries(slot).map(move |it| Listed::here(db, it)).chain(self.detached_in(slot))
    }

    /// One step of a scan of a cluster slot: visits about `count` keys, and all detached ones. `from`
    /// is 0, or the position that the last step has returned. Returns `None` at the end.
    pub fn scan_slot(
        self,
        slot: u16,
        from: u32,
        count: usize,
        visit: impl FnMut(Listed<'s>),
    ) -> Option<u32> {
        let (start, end) = stretch(slot)?.prefixes.into_inner();
        let first = start.checked_add(from).filter(|first| *first <= end)?;
        let len = self.slot_len(slot) as u64;
        // Hashes are spread evenly.
        let width = ((u64::from(end - start) + 1) * len.min(count as u64)).checked_div(len)?;
        let last = (u64::from(first) + width.max(1) - 1).min(end.into()) as u32;
        let db = self.db();
        let here = db.slot_entries_between(slot, first..=last).map(|it| Listed::here(db, it));
        here.chain(self.detached_in(slot)).for_each(visit);
        (last < end).then(|| last - start + 1)
    }

    fn detached_in(self, slot: u16) -> impl Iterator<Item = Listed<'s>> {
        self.detached().filter(move |key| slot_of(key.name) == slot)
    }
}
