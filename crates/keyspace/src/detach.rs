//! Detached keys: a slow command moves its keys out of their shards, so that it can release the
//! shard locks.
//!
//! The command's thread moves its keys into a private shard, releases the locks, runs the command
//! there, and moves them back under the same locks ([`Locked::detach`], [`Detached::attach`]). A
//! large value moves as RENAME moves it: in O(1). Each shard records its detached keys. Commands on
//! such a key wait; commands that list keys show it.
//!
//! **Invariants**
//! - A value is in its shard or in one private shard, and moves only under its shard's lock.
//! - No other command creates a key while it is detached: a lock holder checks [`Shard::misses`]
//!   first.
//! - No key is detached while a thread holds all locks or a [`Whole`], or during a snapshot cut.
//!   Keys are not detached from a database that is being snapshotted.
//! - Watching, tracking and blocked clients stay registered in the original shard. The private
//!   shard records changed keys, and clients are notified on reattachment.
//!
//! **Fairness.** While a thread waits for all keys to be reattached, the next command does not
//! detach. Consecutive slow commands therefore cannot starve it.
//!
//! Lock: the list of private shards is a leaf.

use std::cell::RefCell;
use std::time::Duration;

use ochre_base::clock::Millis;
use ochre_types::value::Type;

use crate::db::{Db, Key, Stored};
use crate::entry::Kind;
use crate::lock::{Locked, ShardId, Shards};
use crate::shard::{DbIndex, Shard};
use crate::sync::{AtomicBool, AtomicUsize, Mutex, Ordering, fence, lock};

/// Polling interval while waiting for keys to be reattached.
const LOOK: Duration = Duration::from_micros(200);

/// The reason a command cannot access its keys now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Obstacle {
    /// This shard's lock is busy.
    Lock(ShardId),
    /// The key with this hash is detached.
    Key(u64),
    /// The command needs the whole keyspace, but some keys are detached.
    AnyKey,
    /// Another script has the script lock.
    Script,
}

/// A shard's record of a detached key.
#[derive(Debug)]
pub(crate) struct Missing {
    hash: u64,
    name: Box<[u8]>,
    /// Database, type and expiry of each occurrence. Empty if the key does not exist yet.
    places: Vec<(DbIndex, Type, Option<Millis>)>,
}

/// The changed keys of a private shard, with their databases.
pub(crate) type Changes = RefCell<Changed>;

/// Names of keys that have changed, with their databases.
pub type Changed = Vec<(DbIndex, Box<[u8]>)>;

/// Global bookkeeping of detached keys.
#[derive(Debug, Default)]
pub(crate) struct Desk {
    /// Number of commands that have detached keys.
    detached: AtomicUsize,
    /// Number of guards that forbid detaching.
    whole: AtomicUsize,
    /// A thread is waiting for all keys to be reattached.
    is_awaited: AtomicBool,
    /// Pool of unused private shards.
    private: Mutex<Vec<&'static Shards>>,
}

/// A guard that prevents keys from being detached.
#[derive(Debug)]
pub struct Whole<'k>(&'k Desk);

impl Drop for Whole<'_> {
    fn drop(&mut self) {
        self.0.whole.fetch_sub(1, Ordering::SeqCst);
    }
}

/// A handle to the keys that one command has moved into a private shard.
#[derive(Debug)]
#[must_use = "keys that are not moved back are lost"]
pub struct Detached<'k> {
    shards: &'k Shards,
    ids: Vec<ShardId>,
    names: Vec<Box<[u8]>>,
    private: &'static Shards,
}

impl Shards {
    /// Whether any key is detached. Under the lock of a key's shard, false means that this key is
    /// not detached.
    #[inline]
    pub fn has_detached(&self) -> bool {
        self.desk.detached.load(Ordering::Relaxed) > 0
    }

    /// Prevents detaching. Fails if any key is currently detached.
    pub fn try_whole(&self) -> Result<Whole<'_>, Obstacle> {
        self.desk.whole.fetch_add(1, Ordering::SeqCst);
        let whole = Whole(&self.desk);
        fence(Ordering::SeqCst);
        if self.has_detached() {
            self.desk.is_awaited.store(true, Ordering::Relaxed);
            return Err(Obstacle::AnyKey);
        }
        Ok(whole)
    }

    /// Waits until no key is detached, then prevents detaching. The caller holds no lock, and has
    /// detached no keys.
    pub fn whole(&self) -> Whole<'_> {
        loop {
            if let Ok(whole) = self.try_whole() {
                return whole;
            }
            rest();
        }
    }

    /// Whether the obstacle has cleared, so that a retry may succeed.
    pub fn is_clear(&self, obstacle: Obstacle) -> bool {
        match obstacle {
            Obstacle::Lock(id) => self.try_lock_one(id, |_| ()).is_some(),
            Obstacle::Key(hash) => {
                !self.has_detached()
                    || self.try_lock_one(self.of(hash), |shard| !shard.misses(hash)) == Some(true)
            }
            Obstacle::AnyKey => {
                let is_clear = !self.has_detached();
                self.desk.is_awaited.store(!is_clear, Ordering::Relaxed);
                is_clear
            }
            Obstacle::Script => self.is_script_lock_free(),
        }
    }
}

impl Shards {
    /// Like [`Shards::visit`], but does nothing if `gives_up` returns true while the lock is busy.
    pub fn visit_unless(
        &self,
        id: ShardId,
        gives_up: impl Fn() -> bool,
        mut visit: impl FnMut(&mut Shard),
    ) {
        while self.try_lock_one(id, &mut visit).is_none() {
            if self.find_taken(std::iter::once(id)).is_some() {
                if gives_up() {
                    return;
                }
                rest();
            }
        }
    }

    /// Waits until a retry may succeed. The caller holds no lock, and has detached no keys.
    pub fn wait_for(&self, obstacle: Obstacle) {
        while !self.is_clear(obstacle) {
            rest();
        }
    }
}

/// Pauses briefly to let other threads progress.
fn rest() {
    #[cfg(feature = "shuttle")]
    shuttle::thread::yield_now();
    #[cfg(not(feature = "shuttle"))]
    std::thread::sleep(LOOK);
    #[cfg(feature = "shuttle")]
    let _ = LOOK;
}

impl<'k> Locked<'k> {
    /// Returns an obstacle for the first detached key among `keys`, if any.
    pub fn missing(&self, keys: &[Key<'_>]) -> Option<Obstacle> {
        let key = keys.iter().find(|key| self.shard(key.hash).misses(key.hash))?;
        Some(Obstacle::Key(key.hash))
    }

    /// Detaches the keys in all databases and releases all locks. Returns the locks as the error if
    /// that is not possible now. `whole` means that the caller holds a [`Whole`]. None of the keys
    /// may be detached already.
    pub fn detach(mut self, keys: &[Key<'_>], whole: bool) -> Result<Detached<'k>, Self> {
        let (shards, desk) = (self.shards(), &self.shards().desk);
        let is_captured = |shard: &Shard| shard.dbs().any(|(_, db)| db.is_captured());
        if self.holds_all() || keys.is_empty() || self.each().any(is_captured) {
            return Err(self);
        }
        if desk.is_awaited.swap(false, Ordering::Relaxed) {
            return Err(self);
        }
        desk.detached.fetch_add(1, Ordering::SeqCst);
        fence(Ordering::SeqCst);
        if desk.whole.load(Ordering::SeqCst) > usize::from(whole) {
            desk.detached.fetch_sub(1, Ordering::SeqCst);
            return Err(self);
        }
        let kept = lock(&desk.private).pop();
        let private = kept.unwrap_or_else(|| Box::leak(Box::new(Shards::new(1))));
        let ids = self.ids().collect();
        let mut names: Vec<Box<[u8]>> = Vec::with_capacity(keys.len());
        private.visit(0, |target| {
            target.begin_changes();
            for key in keys {
                if names.iter().any(|name| **name == *key.name) {
                    continue;
                }
                let shard = self.shard_mut(key.hash);
                let mut places = Vec::new();
                for index in shard.numbers() {
                    if let Some(slot) = shard.db(index).find(*key) {
                        let db = shard.db(index);
                        let entry = db.entry(slot);
                        places.push((index, type_of(&db.stored(&entry)), entry.expiry));
                        shard.db_mut(index).move_to(target.db_mut(index), *key);
                    }
                }
                shard.note_missing(Missing { hash: key.hash, name: key.name.into(), places });
                names.push(key.name.into());
            }
        });
        drop(self);
        Ok(Detached { shards, ids, names, private })
    }
}

/// The type of a stored value.
fn type_of(stored: &Stored<'_>) -> Type {
    match stored {
        Stored::Object(value) => value.type_of(),
        Stored::Inline(kind, _) => match kind {
            Kind::Bytes | Kind::RawBytes | Kind::Int | Kind::Object => Type::String,
            Kind::List => Type::List,
            Kind::Hash | Kind::HashEx | Kind::HashNamedLarge | Kind::HashExNamedLarge => Type::Hash,
            Kind::Ints | Kind::Set | Kind::SetNamedLarge => Type::Set,
            Kind::Zset | Kind::ZsetNamedLarge => Type::Zset,
        },
    }
}

impl<'k> Detached<'k> {
    /// Locks the private shard that holds the detached keys.
    pub fn lock(&self) -> Locked<'static> {
        self.private.lock_private()
    }

    /// Relocks the keys' shards and moves the keys back from `private`. Also returns the changed
    /// keys: the caller must notify their watching, tracking and blocked clients before releasing
    /// the locks.
    pub fn attach(self, private: Locked<'static>) -> (Locked<'k>, Changed) {
        drop(private);
        let Self { shards, ids, names, private } = self;
        let mut locked = shards.lock_set(&ids);
        let changes = private.visit(0, |source| {
            for name in &names {
                let key = Key::new(name);
                let shard = locked.shard_mut(key.hash);
                for index in source.numbers() {
                    if source.db(index).find(key).is_some() {
                        // The private shard does not record changes to consumer groups.
                        shard.note_export(index, name);
                    }
                    source.db_mut(index).move_to(shard.db_mut(index), key);
                }
                shard.forget_missing(key.hash, name);
            }
            let changes = source.end_changes();
            // Free the remaining capacity.
            *source = Shard::default();
            changes
        });
        lock(&shards.desk.private).push(private);
        shards.desk.detached.fetch_sub(1, Ordering::SeqCst);
        (locked, changes)
    }
}

impl Shard {
    /// Whether the key with this hash is detached.
    #[inline]
    pub fn misses(&self, hash: u64) -> bool {
        self.missing.iter().any(|missing| missing.hash == hash)
    }

    /// Names of detached keys of a database, with their types and expiries.
    pub fn detached(&self, db: DbIndex) -> impl Iterator<Item = (&[u8], Type, Option<Millis>)> {
        self.missing.iter().flat_map(move |missing| {
            let here = missing.places.iter().filter(move |(index, ..)| *index == db);
            here.map(|&(_, kind, expiry)| (&*missing.name, kind, expiry))
        })
    }

    fn note_missing(&mut self, missing: Missing) {
        self.missing.push(missing);
    }

    fn forget_missing(&mut self, hash: u64, name: &[u8]) {
        self.missing.retain(|missing| missing.hash != hash || *missing.name != *name);
    }

    fn begin_changes(&mut self) {
        self.changes = Some(Changes::default());
    }

    fn end_changes(&mut self) -> Changed {
        self.changes.take().map(RefCell::into_inner).unwrap_or_default()
    }
}

impl Db {
    /// Moves a key with its value to another database, which must not contain it. O(1) for large
    /// values.
    fn move_to(&mut self, to: &mut Self, key: Key<'_>) {
        if let Some(slot) = self.find(key) {
            let (value, expiry, access) = self.detach(slot);
            to.put(key, None, crate::db::NewValue::Detached(value), expiry, access);
        }
    }
}

#[cfg(all(test, not(feature = "shuttle")))]
mod tests {
    use super::*;
    use crate::db::{NewValue, Text};

    fn put(locked: &mut Locked<'_>, db: DbIndex, name: &str, text: &str) {
        let key = Key::new(name.as_bytes());
        let data = locked.db_mut(db, key);
        let slot = data.find(key);
        data.put(key, slot, NewValue::Text(text.as_bytes()), Some(77), 0);
        locked.shard(key.hash).mark_changed(db, key.name);
    }

    fn get(locked: &Locked<'_>, db: DbIndex, name: &str) -> Option<(String, Option<Millis>)> {
        let key = Key::new(name.as_bytes());
        let data = locked.db(db, key);
        let entry = data.entry(data.find(key)?);
        match data.text(&entry) {
            Some(Text::Bytes(text)) => Some((String::from_utf8_lossy(text).into(), entry.expiry)),
            Some(Text::Blob(text)) => Some((String::from_utf8_lossy(text).into(), entry.expiry)),
            _ => None,
        }
    }

    fn lock_of<'k>(shards: &'k Shards, names: &[&str]) -> Locked<'k> {
        let mut ids: Vec<ShardId> =
            names.iter().map(|name| shards.of(Key::new(name.as_bytes()).hash)).collect();
        ids.sort_unstable();
        ids.dedup();
        shards.lock_set(&ids)
    }

    #[test]
    fn keys_leave_and_come_back_in_all_databases() {
        let shards = Shards::new(64);
        let long = "x".repeat(5000);
        let mut locked = lock_of(&shards, &["a", "b"]);
        put(&mut locked, 0, "a", &long);
        put(&mut locked, 3, "a", "in 3");
        let keys = [Key::new(b"a"), Key::new(b"b"), Key::new(b"a")];
        let detached = locked.detach(&keys, false).unwrap();
        assert!(shards.has_detached() && shards.try_whole().is_err());
        assert!(
            !shards.is_clear(Obstacle::Key(keys[0].hash)) && !shards.is_clear(Obstacle::AnyKey)
        );
        let seen = lock_of(&shards, &["a"]);
        assert_eq!(seen.missing(&keys), Some(Obstacle::Key(keys[0].hash)));
        assert_eq!(get(&seen, 0, "a"), None);
        let shown: Vec<_> = seen.shard(keys[0].hash).detached(3).collect();
        assert_eq!(shown, [(&b"a"[..], Type::String, Some(77))]);
        drop(seen);

        let mut private = detached.lock();
        assert_eq!(get(&private, 0, "a"), Some((long.clone(), Some(77))));
        put(&mut private, 3, "b", "made");
        let (locked, changes) = detached.attach(private);
        assert_eq!(changes, [(3, Box::from(&b"b"[..]))]);
        assert_eq!(get(&locked, 0, "a"), Some((long, Some(77))));
        assert_eq!(get(&locked, 3, "a").map(|(text, _)| text).as_deref(), Some("in 3"));
        assert_eq!(get(&locked, 3, "b").map(|(text, _)| text).as_deref(), Some("made"));
        assert_eq!(locked.missing(&keys), None);
        drop(locked);
        assert!(!shards.has_detached());
    }

    #[test]
    fn a_key_that_changes_often_is_noted_once() {
        let shards = Shards::new(64);
        let keys = [Key::new(b"a"), Key::new(b"b")];
        let detached = lock_of(&shards, &["a", "b"]).detach(&keys, false).unwrap();
        let private = detached.lock();
        for name in [b"b", b"a", b"b", b"a"] {
            private.shard(Key::new(name).hash).mark_changed(0, name);
        }
        let (_, changes) = detached.attach(private);
        assert_eq!(changes, [(0, b"b"[..].into()), (0, b"a"[..].into())]);
    }

    #[test]
    fn who_wants_all_keys_gets_them() {
        let shards = Shards::new(64);
        let keys = [Key::new(b"a")];
        let whole = shards.whole();
        let locked = lock_of(&shards, &["a"]).detach(&keys, false).unwrap_err();
        let detached = locked.detach(&keys, true).unwrap();
        let private = detached.lock();
        drop(detached.attach(private));
        drop(whole);
        let detached = lock_of(&shards, &["a"]).detach(&keys, false).unwrap();
        std::thread::scope(|scope| {
            let all = scope.spawn(|| shards.lock_all().missing(&keys));
            let private = detached.lock();
            drop(detached.attach(private));
            assert_eq!(all.join().unwrap(), None);
        });
        // The next command does not detach while a thread is waiting.
        shards.desk.is_awaited.store(true, Ordering::Relaxed);
        let locked = lock_of(&shards, &["a"]).detach(&keys, false).unwrap_err();
        let detached = locked.detach(&keys, false).unwrap();
        let private = detached.lock();
        drop(detached.attach(private));
    }
}
