//! A shard: its part of every database, the clients that wait for its keys, and the watches on
//! them. All of it is guarded by the shard's lock (see [`crate::lock`]).

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::hash::{BuildHasherDefault, Hash};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use ochre_base::clock::UnixTime;
use ochre_base::ledger::{Held, holder};
use ochre_base::memory::{Working, occupied};
use ochre_base::recipient::Recipient;
use ochre_base::slot::slot_of;
use ochre_types::capture::{Remains, Step};
use ochre_types::table::Stretch;
use ochre_types::value::{Type, Value};

use crate::census::KeyCounts;
use crate::db::{Db, Key};
use crate::detach::{Changed, Changes, Missing};
use crate::evict::adaptive::Ghosts;
use crate::notify::Reader;
use crate::snapshot::{Next, Shared, Ticket, ValueLocation};
use crate::written::Written;
use ochre_base::key_hasher::KeyHasher;

/// The zero-based index of a database.
pub type DbIndex = u16;

/// A client's WATCH flag, set when a watched key changes.
pub type WatchFlag = Arc<AtomicBool>;

/// A client's connection, as any thread can examine it.
pub trait Peer: std::fmt::Debug + Send + Sync {
    /// Whether the client has closed the connection. Its event loop may not have noticed yet.
    fn has_hung_up(&self) -> bool;
}

/// An observer of changes to a shard's keys, such as a search index. It is called under the shard's
/// lock, so it may take only leaf locks.
pub trait Follower: std::fmt::Debug + Send + Sync {
    /// Whether changes to the key with this name must be reported.
    fn follows(&self, db: DbIndex, name: &[u8]) -> bool;

    /// Records that an observed key was written or deleted.
    fn note(&self, name: &[u8]);
}

/// A client that waits in one or more keys' queues.
#[derive(Debug)]
pub struct Waiter {
    /// The client's address within the server.
    pub recipient: Recipient,
    /// Set by the event that ends the wait: the writer that serves it, its timeout, its
    /// disconnection, CLIENT UNBLOCK. Exactly one wins.
    claimed: AtomicBool,
    /// The blocked command, for the writer to run on the waiter's behalf.
    pub command: BlockedCommand,
    /// The reply for a timeout, if a writer has changed it.
    partial_reply: Mutex<Option<Vec<u8>>>,
    size: Held<holder::Sessions>,
}

/// A blocked client, with one of the keys that it waits for.
#[derive(Debug)]
pub struct KeyWaiter<'s> {
    /// The key's database.
    pub db: DbIndex,
    /// The key's name.
    pub name: &'s [u8],
    /// The blocked client.
    pub waiter: &'s Arc<Waiter>,
}

/// The command that a blocked client waits to run.
#[derive(Debug)]
pub struct BlockedCommand {
    /// The keys that may end the wait, in the order of the command.
    pub keys: Vec<Vec<u8>>,
    /// The command to run when a key is ready, reduced to one key.
    pub args: Vec<Vec<u8>>,
    /// Index in `args` for the ready key.
    pub key_at: usize,
    /// The value type that can unblock the client.
    pub wants: Type,
    /// The command's database.
    pub db: DbIndex,
    /// Protocol version of the reply: 2 or 3.
    pub protocol: u8,
    /// Other keys that the command writes when it is served, such as a destination.
    pub also: Vec<Vec<u8>>,
    /// The ACL version under which the command was permitted.
    pub allowed_by: u64,
    /// The command writes, and began to wait on a primary. A replica must not serve it.
    pub needs_primary: bool,
    /// The client's connection, if it has one.
    pub peer: Option<Arc<dyn Peer>>,
}

impl BlockedCommand {
    /// Whether the command takes no element away, so that one write can serve many such commands.
    pub fn is_reader(&self) -> bool {
        matches!(self.wants, Type::Stream | Type::Module(_))
    }
}

impl Waiter {
    /// Creates an unclaimed waiter.
    pub fn new(recipient: Recipient, command: BlockedCommand) -> Self {
        let words = command.keys.iter().chain(&command.args).chain(&command.also);
        let sizes = words.map(|word| occupied(word.capacity()) + size_of::<Vec<u8>>());
        let size = Held::new(sizes.sum());
        let partial_reply = Mutex::default();
        Self { recipient, claimed: AtomicBool::new(false), command, partial_reply, size }
    }

    /// Replaces the encoded reply for a timeout, and returns the earlier one.
    pub fn swap_partial_reply(&self, reply: Option<Vec<u8>>) -> Option<Vec<u8>> {
        let mut held = self.partial_reply.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::replace(&mut held, reply)
    }

    /// Heap bytes of the blocked command.
    pub fn bytes(&self) -> usize {
        self.size.bytes()
    }

    /// Claims the right to end the wait. Returns true for exactly one caller.
    pub fn claim(&self) -> bool {
        !self.claimed.swap(true, Ordering::AcqRel)
    }

    /// Whether the wait has been ended.
    pub fn is_claimed(&self) -> bool {
        self.claimed.load(Ordering::Acquire)
    }
}

type KeyMap<V> = HashMap<(DbIndex, Box<[u8]>), V, BuildHasherDefault<KeyHasher>>;

/// Bytes of the smallest list of waiters or watches.
const LIST_BYTES: usize = 32;

/// Shrinks a table that is mostly empty. Returns the bytes of its buckets.
fn fit<K: Eq + Hash, V>(table: &mut HashMap<K, V, BuildHasherDefault<KeyHasher>>) -> usize {
    if table.len() < table.capacity() / 16 {
        table.shrink_to_fit();
    }
    match table.capacity() {
        0 => 0,
        capacity => occupied(capacity.next_power_of_two() * (size_of::<(K, V)>() + 1)),
    }
}

/// The data guarded by one shard lock.
#[derive(Debug, Default)]
pub struct Shard {
    /// Database 0, the only one that most servers use.
    first: Db,
    /// Databases from 1 up to the highest one used. An unused one costs only a pointer per shard.
    others: Vec<Option<Box<Db>>>,
    /// Flushed databases that the running snapshot has yet to copy.
    orphans: Vec<(Held<holder::Snapshot>, Db)>,
    /// Values from flushed databases that the running snapshot has partly copied.
    open_orphans: Vec<(Arc<Ticket>, Value)>,
    waiters: KeyMap<VecDeque<Arc<Waiter>>>,
    watches: KeyMap<Vec<WatchFlag>>,
    /// Tracking clients by key name, across all databases.
    readers: HashMap<Box<[u8]>, Vec<Reader>, BuildHasherDefault<KeyHasher>>,
    /// Number of registrations in `readers`.
    registrations: usize,
    /// Memory of the key names in `waiters`, `watches` and `readers`.
    name_size: Held<holder::Tracking>,
    /// Memory of `waiters`, `watches` and `readers`, without their key names.
    table_size: Held<holder::Tracking>,
    /// Keys currently detached by slow commands.
    pub(crate) missing: Vec<Missing>,
    /// Changed keys; recorded only in a private shard.
    pub(crate) changes: Option<Changes>,
    /// Slots migrating to another node, and their keys changed since the migration began.
    exports: Option<Box<Exports>>,
    /// The changes since a recovery began; `None` while none runs.
    pub written: Option<Box<Written>>,
    /// The observer that receives the names of changed keys. Flushes, swaps and loads are not
    /// reported to it.
    pub follower: Option<Arc<dyn Follower>>,
    /// Number of database flushes and swaps so far.
    flushes: Cell<u64>,
    /// This shard's part of the sum in the census.
    pub(crate) counted: KeyCounts,
    /// The keys that an adaptive policy has evicted lately.
    pub ghosts: Ghosts,
}

/// Change tracking for migrating slots: see [`Shard::begin_export`].
#[derive(Debug, Default)]
struct Exports {
    slots: Vec<u16>,
    changed: RefCell<BTreeSet<(DbIndex, Box<[u8]>)>>,
}

static EMPTY: std::sync::LazyLock<Db> = std::sync::LazyLock::new(Db::default);

impl Shard {
    /// Borrows this shard's part of database `index`.
    #[inline]
    pub fn db(&self, index: DbIndex) -> &Db {
        match usize::from(index).checked_sub(1) {
            None => &self.first,
            Some(at) => self.others.get(at).and_then(Option::as_deref).unwrap_or_else(|| &EMPTY),
        }
    }

    /// Mutably borrows this shard's part of database `index`, creating it on first use.
    #[inline(always)]
    pub fn db_mut(&mut self, index: DbIndex) -> &mut Db {
        match usize::from(index).checked_sub(1) {
            None => &mut self.first,
            Some(at) => {
                if at >= self.others.len() {
                    self.others.reserve_exact(at + 1 - self.others.len());
                    self.others.resize_with(at + 1, || None);
                }
                self.others[at].get_or_insert_default()
            }
        }
    }

    /// The range of indices that covers every database in use.
    pub fn numbers(&self) -> std::ops::Range<DbIndex> {
        0..self.others.len() as DbIndex + 1
    }

    /// Iterates over the allocated databases and their indices.
    pub fn dbs(&self) -> impl Iterator<Item = (DbIndex, &Db)> {
        let others = (1..).zip(&self.others).filter_map(|(at, db)| Some((at, db.as_deref()?)));
        std::iter::once((0, &self.first)).chain(others)
    }

    /// Iterates mutably over the allocated databases and their indices.
    pub fn dbs_mut(&mut self) -> impl Iterator<Item = (DbIndex, &mut Db)> {
        let others = (1..).zip(&mut self.others);
        let others = others.filter_map(|(at, db)| Some((at, db.as_deref_mut()?)));
        std::iter::once((0, &mut self.first)).chain(others)
    }

    /// Removes a database for FLUSHDB and returns it with its key count. Data that a snapshot still
    /// needs stays in the shard. O(1) without a snapshot.
    pub fn take_db(&mut self, index: DbIndex) -> (Db, usize) {
        let mut taken = match usize::from(index).checked_sub(1) {
            None => std::mem::take(&mut self.first),
            Some(at) => *self.others.get_mut(at).and_then(Option::take).unwrap_or_default(),
        };
        let keys = taken.len();
        self.ghosts = Ghosts::default();
        self.open_orphans.append(&mut taken.take_open_values());
        if taken.is_walked() {
            self.orphans.push((Held::new(taken.total_bytes()), taken));
            return (Db::default(), keys);
        }
        (taken, keys)
    }

    /// Frees all that the shard holds. It keeps its part of the census, which a new count replaces.
    pub fn clear(&mut self) {
        *self = Self { counted: std::mem::take(&mut self.counted), ..Self::default() };
    }

    /// Installs a database at an index that [`Shard::take_db`] emptied. O(1).
    pub fn put_db(&mut self, index: DbIndex, db: Db) {
        *self.db_mut(index) = db;
    }

    /// Converts a shard that never served clients into its databases, in order.
    pub fn into_dbs(self) -> Vec<Db> {
        let others = self.others.into_iter().map(|db| *db.unwrap_or_default());
        std::iter::once(self.first).chain(others).collect()
    }

    /// Starts a snapshot of this shard: see [`crate::snapshot`].
    pub(crate) fn begin_walk(&mut self, shared: &Arc<Shared>) {
        for (index, db) in self.dbs_mut() {
            db.begin_walk(index, shared);
        }
    }

    /// Copies more entries into the snapshot, from the database that had this index when the
    /// snapshot began: see [`Db::walk`].
    pub fn walk(&mut self, index: DbIndex) -> Option<Stretch> {
        let walked = self.dbs_mut().find(|(_, db)| db.walked_as() == Some(index));
        let next = walked.and_then(|(_, db)| db.walk());
        // An empty range makes the snapshot thread come back for the flushed databases.
        next.or_else(|| (!self.orphans.is_empty()).then_some(Stretch::of(&[])))
    }

    /// Takes out a database that was flushed before the snapshot had captured all of it.
    pub fn take_orphan(&mut self) -> Option<(Held<holder::Snapshot>, Db)> {
        self.orphans.pop()
    }

    /// Returns any key that the snapshot is copying incrementally.
    pub(crate) fn next_open(&mut self) -> Option<Next> {
        if let Some((ticket, value)) = self.open_orphans.pop() {
            return Some(Next::Taken(ticket, value));
        }
        self.dbs_mut().find_map(|(index, db)| db.next_open(index))
    }

    /// Finds the partly snapshotted key that `ticket` identifies in this shard.
    pub(crate) fn find_open(&mut self, ticket: &Arc<Ticket>) -> Option<Next> {
        let is_it = |(known, _): &(Arc<Ticket>, Value)| Arc::ptr_eq(known, ticket);
        if let Some(at) = self.open_orphans.iter().position(is_it) {
            let (ticket, value) = self.open_orphans.swap_remove(at);
            return Some(Next::Taken(ticket, value));
        }
        self.dbs_mut().find_map(|(index, db)| db.find_open(index, ticket))
    }

    /// Copies the next part of a large value for the snapshot, if the value is still at `location`.
    pub(crate) fn step(&mut self, location: ValueLocation, ticket: &Arc<Ticket>) -> Option<Step> {
        self.db_mut(location.db).step(location, ticket)
    }

    /// Aborts the snapshot's incremental copy of a value, if the value is still at `location`.
    pub(crate) fn end_open(
        &mut self,
        location: ValueLocation,
        ticket: &Arc<Ticket>,
    ) -> Option<Vec<Remains>> {
        self.db_mut(location.db).end_open(location, ticket)
    }

    /// Swaps two databases. Waiters and watches keep their database indices.
    pub fn swap_dbs(&mut self, a: DbIndex, b: DbIndex) {
        let held = std::mem::take(self.db_mut(a));
        let held = std::mem::replace(self.db_mut(b), held);
        *self.db_mut(a) = held;
    }

    /// Whether a change to this key concerns no client and no observer. Writers check this common
    /// case first.
    #[inline]
    pub fn is_unobserved(&self, db: DbIndex, key: &[u8]) -> bool {
        let has_no_clients =
            self.waiters.is_empty() && self.watches.is_empty() && self.readers.is_empty();
        let records = self.changes.is_some() || self.exports.is_some() || self.written.is_some();
        has_no_clients && !records && self.follower.as_ref().is_none_or(|it| !it.follows(db, key))
    }

    /// Excludes the tables of waiters, watches and readers from `maxmemory`: eviction cannot free them.
    fn declare_tables(&mut self) {
        let buckets = fit(&mut self.waiters) + fit(&mut self.watches) + fit(&mut self.readers);
        let lists = (self.waiters.len() + self.watches.len()) * LIST_BYTES;
        self.table_size.set(buckets + lists + self.registrations * size_of::<Reader>());
    }

    /// Accounts for a key that has entered the table of waiters, watches or readers.
    fn note_entered(&mut self, key: &[u8]) {
        self.name_size.add(occupied(key.len()));
        self.declare_tables();
    }

    /// Accounts for a key that has left the table of waiters, watches or readers.
    fn note_left(&mut self, key: &[u8]) {
        self.name_size.sub(occupied(key.len()));
        self.declare_tables();
    }

    /// Registers a tracking client for a key. Returns whether the key is newly tracked and whether
    /// the client was added.
    pub fn track(&mut self, key: &[u8], reader: Reader) -> (bool, bool) {
        let Some(readers) = self.readers.get_mut(key) else {
            self.readers.insert(key.into(), vec![reader]);
            self.registrations += 1;
            self.note_entered(key);
            return (true, true);
        };
        match readers.iter_mut().find(|known| known.recipient == reader.recipient) {
            Some(known) => {
                *known = reader;
                (false, false)
            }
            None => {
                readers.push(reader);
                self.registrations += 1;
                self.declare_tables();
                (false, true)
            }
        }
    }

    /// Removes and returns the clients that track a key.
    pub fn take_readers(&mut self, key: &[u8]) -> Vec<Reader> {
        if self.readers.is_empty() {
            return Vec::new();
        }
        let Some(readers) = self.readers.remove(key) else { return Vec::new() };
        self.registrations -= readers.len();
        self.note_left(key);
        readers
    }

    /// Registers the tracking clients of a key that has moved here, and has none yet.
    pub(crate) fn put_readers(&mut self, key: &[u8], readers: Vec<Reader>) {
        if !readers.is_empty() {
            self.registrations += readers.len();
            self.readers.insert(key.into(), readers);
            self.note_entered(key);
        }
    }

    /// The name of an arbitrary tracked key, if any.
    pub fn any_tracked(&self) -> Option<Box<[u8]>> {
        self.readers.keys().next().cloned()
    }

    /// Clears all tracking registrations of the shard, and passes each key's to `each`.
    pub fn forget_readers(&mut self, mut each: impl FnMut(&[u8], &[Reader])) {
        for (name, readers) in std::mem::take(&mut self.readers) {
            self.name_size.sub(occupied(name.len()));
            each(&name, &readers);
        }
        self.registrations = 0;
        self.declare_tables();
    }

    /// Number of tracked keys, and total number of registrations.
    pub fn tracked(&self) -> (usize, usize) {
        (self.readers.len(), self.registrations)
    }

    /// Whether any client is blocked on a key of this shard.
    #[inline]
    pub fn has_waiters(&self) -> bool {
        !self.waiters.is_empty()
    }

    /// Appends a waiter to a key's queue.
    pub fn wait(&mut self, db: DbIndex, key: &[u8], waiter: Arc<Waiter>) {
        let queue = self.waiters.entry((db, key.into())).or_default();
        queue.push_back(waiter);
        if queue.len() == 1 {
            self.note_entered(key);
        }
    }

    /// The first unclaimed waiter of a key at or after position `from`, with its position.
    /// Claimed ones before it are dropped.
    pub fn waiter(&mut self, db: DbIndex, key: &[u8], from: usize) -> Option<(usize, Arc<Waiter>)> {
        let id = (db, key.into());
        let queue = self.waiters.get_mut(&id)?;
        queue.retain(|waiter| !waiter.is_claimed());
        if queue.is_empty() {
            self.waiters.remove(&id);
            self.note_left(key);
            return None;
        }
        queue.get(from).map(|waiter| (from, Arc::clone(waiter)))
    }

    /// The unclaimed waiters of a key that want a stream, in the order of their arrival.
    pub fn blocked_readers(&self, db: DbIndex, key: &[u8]) -> Vec<Arc<Waiter>> {
        let wants = |waiter: &&Arc<Waiter>| waiter.command.is_reader() && !waiter.is_claimed();
        let queue = self.waiters.get(&(db, Box::from(key)));
        queue.into_iter().flatten().filter(wants).cloned().collect()
    }

    /// Whether a client may be blocked on a key. A private shard cannot know, so it assumes so.
    pub fn is_awaited(&self, db: DbIndex, key: &[u8]) -> bool {
        let waits = || self.waiters.contains_key(&(db, Box::from(key)));
        self.changes.is_some() || (!self.waiters.is_empty() && waits())
    }

    /// Removes a waiter from a key's queue, preserving the order of the others.
    pub fn forget_waiter(&mut self, db: DbIndex, key: &[u8], waiter: &Arc<Waiter>) {
        // Eviction must not see the copy of the name.
        let _working = Working::begin();
        let id = (db, key.into());
        if let Some(queue) = self.waiters.get_mut(&id) {
            queue.retain(|other| !Arc::ptr_eq(other, waiter));
            if queue.is_empty() {
                self.waiters.remove(&id);
                self.note_left(key);
            }
        }
    }

    /// All blocked clients, once for each key that they wait for.
    pub fn waiters(&self) -> impl Iterator<Item = KeyWaiter<'_>> {
        self.waiters.iter().flat_map(|((db, name), queue)| {
            queue.iter().map(move |waiter| KeyWaiter { db: *db, name, waiter })
        })
    }

    /// The unclaimed waiters of a key, in all databases.
    pub fn waiters_of<'s>(&'s self, name: &'s [u8]) -> impl Iterator<Item = &'s Arc<Waiter>> {
        let queues = self.waiters.iter().filter(move |((_, key), _)| **key == *name);
        queues.flat_map(|(_, queue)| queue).filter(|waiter| !waiter.is_claimed())
    }

    /// The names of the keys with blocked clients, in all databases.
    pub fn awaited_names(&self) -> impl Iterator<Item = &[u8]> {
        self.waiters.keys().map(|(_, name)| &**name)
    }

    /// Number of keys with blocked clients.
    pub fn awaited_keys(&self) -> usize {
        self.waiters.len()
    }

    /// Number of keys whose deletion unblocks a client (XREADGROUP).
    pub fn keys_missed(&self) -> usize {
        let reads = |waiter: &Arc<Waiter>| {
            waiter.command.args.first().is_some_and(|name| name.eq_ignore_ascii_case(b"xreadgroup"))
        };
        self.waiters.values().filter(|queue| queue.iter().any(reads)).count()
    }

    /// Registers `flag` to be set when the key changes. Returns false if it is already registered.
    pub fn watch(&mut self, db: DbIndex, key: &[u8], flag: &WatchFlag) -> bool {
        let flags = self.watches.entry((db, key.into())).or_default();
        let is_new = !flags.iter().any(|other| Arc::ptr_eq(other, flag));
        if is_new {
            flags.push(Arc::clone(flag));
            if flags.len() == 1 {
                self.note_entered(key);
            }
        }
        is_new
    }

    /// Ends one client's watch of a key.
    pub fn unwatch(&mut self, db: DbIndex, key: &[u8], flag: &WatchFlag) {
        // Eviction must not see the copy of the name.
        let _working = Working::begin();
        let id = (db, key.into());
        if let Some(flags) = self.watches.get_mut(&id) {
            flags.retain(|other| !Arc::ptr_eq(other, flag));
            if flags.is_empty() {
                self.watches.remove(&id);
                self.note_left(key);
            }
        }
    }

    /// Marks a key as changed for the clients that watch it.
    #[inline]
    pub fn mark_changed(&self, db: DbIndex, key: &[u8]) {
        if let Some(changes) = &self.changes {
            // Record each key only once, because a script may change it millions of times.
            let mut changes = changes.borrow_mut();
            if !changes.iter().rev().any(|(at, name)| *at == db && **name == *key) {
                changes.push((db, key.into()));
            }
        }
        self.note_change(db, key);
        if self.watches.is_empty() {
            return;
        }
        for flag in self.watches.get(&(db, Box::from(key))).into_iter().flatten() {
            flag.store(true, Ordering::Release);
        }
    }

    /// Marks watched keys as changed when a database is flushed or swapped with `other`. A key that
    /// exists in neither database is unchanged.
    pub fn mark_db_changed(&self, db: DbIndex, other: Option<&Db>, now: UnixTime) {
        self.count_flush();
        for ((watched, key), flags) in &self.watches {
            if *watched != db {
                continue;
            }
            let key = Key::new(key);
            // An expired key counts as absent, even if not yet deleted.
            let is_live = |db: &Db| {
                let entry = db.find(key).map(|slot| db.entry(slot));
                entry.is_some_and(|entry| entry.is_live(now))
            };
            if is_live(self.db(db)) || other.is_some_and(is_live) {
                for flag in flags {
                    flag.store(true, Ordering::Release);
                }
            }
        }
    }

    /// Starts recording the changed keys of a slot that is being migrated.
    pub fn begin_export(&mut self, slot: u16) {
        self.exports.get_or_insert_default().slots.push(slot);
    }

    /// Stops recording changes for the slots that match `is_over`.
    pub fn end_export(&mut self, is_over: impl Fn(u16) -> bool) {
        let Some(exports) = &mut self.exports else { return };
        exports.slots.retain(|slot| !is_over(*slot));
        exports.changed.get_mut().retain(|(_, name)| !is_over(slot_of(name)));
        if exports.slots.is_empty() {
            self.exports = None;
        }
    }

    /// Removes and returns the changed keys of the migrating slots that `wanted` accepts.
    pub fn take_exported(&mut self, wanted: impl Fn(u16) -> bool) -> Changed {
        let Some(exports) = &mut self.exports else { return Changed::new() };
        exports.changed.get_mut().extract_if(.., |(_, name)| wanted(slot_of(name))).collect()
    }

    /// Counts a flush or a swap. It ends the slot migrations that are running.
    pub fn count_flush(&self) {
        self.flushes.set(self.flushes.get() + 1);
        if let Some(written) = &self.written {
            written.note_flush();
        }
    }

    /// Number of database flushes and swaps so far.
    pub fn flushes(&self) -> u64 {
        self.flushes.get()
    }

    /// Records a change to a key, for an observer such as a search index, a recovery or a slot
    /// migration.
    #[inline]
    pub fn note_change(&self, db: DbIndex, key: &[u8]) {
        if let Some(follower) = self.follower.as_ref().filter(|it| it.follows(db, key)) {
            follower.note(key);
        }
        if let Some(written) = &self.written {
            written.note(db, key);
        }
        if let Some(exports) = &self.exports
            && exports.slots.contains(&slot_of(key))
        {
            exports.changed.borrow_mut().insert((db, key.into()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn databases_that_were_never_used_take_a_pointer_each() {
        let mut shard = Shard::default();
        shard.db_mut(9);
        assert_eq!(shard.numbers(), 0..10);
        assert!(shard.dbs().map(|(index, _)| index).eq([0, 9]));
        assert!(shard.db(4).is_empty() && shard.db(40).is_empty());
        shard.swap_dbs(9, 3);
        shard.take_db(9);
        assert!(shard.dbs_mut().map(|(index, _)| index).eq([0, 3]));
        assert_eq!(shard.into_dbs().len(), 10);
    }
}
