//! Detached keys: a slow command moves its keys out of their shards, so that it can release the
//! shard locks.
//!
//! The command's thread moves its keys into a private shard, releases the locks, runs the command
//! there, and moves them back under the same locks ([`Locked::detach`], [`DetachedKeys::attach`]). A
//! large value moves as RENAME moves it: in O(1). Each shard records its detached keys. Commands on
//! such a key wait; [`crate::view`] shows it to those that list keys.
//!
//! **Invariants**
//! - A value is in its shard or in one private shard, and moves only under its shard's lock.
//! - No other command creates a key while it is detached: a lock holder checks [`Shard::misses`]
//!   first.
//! - No key is detached while a command is exclusive, because the slow command's runner is shared.
//!   Keys are not detached from a database that is being snapshotted, or during a recovery.
//! - A key with labels is not detached, because queries find it through its database.
//! - Tracking clients move with their key. Watching and blocked clients stay in the original shard:
//!   the private shard records changed keys, and they are notified on reattachment.

use std::cell::RefCell;

use ochre_base::clock::UnixTime;
use ochre_types::value::Type;
use smallvec::SmallVec;

use crate::admission::{Obstacle, Runner};
use crate::compression::warm::Permit;
use crate::db::{Db, Key};
use crate::lock::{Locked, ShardId, Shards};
use crate::shard::{DbIndex, Shard};
use crate::sync::lock;

/// Maximum keys detached for one command. They are searched linearly.
pub const KEYS_MAX: usize = 64;

/// A shard's record of a detached key.
#[derive(Debug)]
pub(crate) struct Missing {
    hash: u64,
    name: Box<[u8]>,
    /// The command that has detached the key.
    owner: Obstacle,
    /// The key's type and expiry in each database that has it. Empty if the key does not exist yet.
    states: KeyStates,
}

/// The type and expiry of a key in one database.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct KeyState {
    db: DbIndex,
    pub(crate) kind: Type,
    pub(crate) expiry: Option<UnixTime>,
    /// The key had not expired at the time of the command that holds it.
    pub(crate) is_live: bool,
    pub(crate) is_blessed: bool,
}

/// The states of one name, in all databases that have it.
type KeyStates = SmallVec<KeyState, 1>;

/// Keys by hash, as they were before a script changed them. A script is detached only after it has
/// run for a while, but KEYS and DBSIZE must see none of its effects.
#[derive(Debug, Default)]
pub struct Before {
    states: Vec<(u64, KeyStates)>,
    /// One of the keys had labels.
    has_labels: bool,
}

impl Before {
    /// Records the state of keys whose shards are locked, replacing all earlier records.
    pub fn note<'a>(&mut self, locked: &Locked<'_>, keys: impl Iterator<Item = Key<'a>>) {
        let now_ms = locked.time_ms();
        self.states.clear();
        self.has_labels = false;
        for key in keys {
            let shard = locked.shard(key.hash);
            self.states.push((key.hash, states_of(shard, key, now_ms)));
            self.has_labels |= shard.is_labelled(key);
        }
    }
}

fn states_of(shard: &Shard, key: Key<'_>, now_ms: UnixTime) -> KeyStates {
    let mut states = KeyStates::new();
    for (index, db) in shard.dbs() {
        let Some(slot) = db.find(key) else { continue };
        let entry = db.entry(slot);
        states.push(KeyState {
            db: index,
            kind: db.type_of(&entry),
            expiry: entry.expiry,
            is_live: entry.is_live(now_ms),
            is_blessed: entry.is_blessed(),
        });
    }
    states
}

/// The changed keys of a private shard, with their databases.
pub(crate) type Changes = RefCell<Changed>;

/// Names of keys that have changed, with their databases.
pub type Changed = Vec<(DbIndex, Box<[u8]>)>;

/// A handle to the keys that one command has moved into a private shard.
#[derive(Debug)]
#[must_use = "keys that are not moved back are lost"]
pub struct DetachedKeys<'k> {
    shards: &'k Shards,
    ids: Vec<ShardId>,
    names: Vec<Box<[u8]>>,
    private: &'static Shards,
}

impl<'k> Locked<'k> {
    /// The command that has detached one of `keys`, if any.
    #[inline]
    pub(crate) fn missing(&self, keys: &[Key<'_>]) -> Option<Obstacle> {
        if self.each().all(|shard| shard.missing.is_empty()) {
            return None;
        }
        keys.iter().find_map(|key| {
            let mut missing = self.shard(key.hash).missing.iter();
            Some(missing.find(|missing| missing.hash == key.hash)?.owner)
        })
    }

    /// Announces that the command of `runner` is slow, detaches its keys in all databases, and
    /// releases all locks. Returns the locks as the error if the command must keep them.
    pub fn detach(
        mut self,
        keys: &[Key<'_>],
        runner: &Runner<'_>,
        before: Option<&Before>,
    ) -> Result<DetachedKeys<'k>, Self> {
        let shards = self.shards();
        let is_captured = |shard: &Shard| shard.dbs().any(|(_, db)| db.is_captured());
        if keys.is_empty() {
            runner.announce_slow(self.ids().next().is_some());
            return Err(self);
        }

        // Snapshots, recoveries and queries by label look for values in the shard, and would miss a
        // detached one.
        let keeps_locks = self.is_exclusive()
            || keys.len() > KEYS_MAX
            || self.each().any(|shard| is_captured(shard) || shard.written.is_some())
            || before.is_some_and(|before| before.has_labels)
            || keys.iter().any(|key| self.shard(key.hash).is_labelled(*key));
        let owner = runner.announce_slow(keeps_locks);
        if keeps_locks {
            return Err(self);
        }

        // A private shard is leaked to give its locks the lifetime `'static`, and is reused.
        let kept = lock(&shards.private).pop();
        let private = kept.unwrap_or_else(|| Box::leak(Box::new(Shards::new(1))));
        let ids = self.ids().collect();
        let now_ms = self.time_ms();
        let mut names: Vec<Box<[u8]>> = Vec::with_capacity(keys.len());

        private.visit(0, |target| {
            target.begin_changes();
            for key in keys {
                // A command may name a key twice.
                if names.iter().any(|name| **name == *key.name) {
                    continue;
                }

                let shard = self.shard_mut(key.hash);
                let now = states_of(shard, *key, now_ms);
                for state in &now {
                    shard.db_mut(state.db).move_to(target.db_mut(state.db), *key);
                }

                // Other clients see the key as it was before the script began to write.
                let noted = before
                    .and_then(|before| before.states.iter().find(|(hash, _)| *hash == key.hash));
                let states = noted.map_or(now, |(_, states)| states.clone());
                target.put_readers(key.name, shard.take_readers(key.name));
                shard.missing.push(Missing {
                    hash: key.hash,
                    name: key.name.into(),
                    owner,
                    states,
                });
                names.push(key.name.into());
            }
        });

        drop(self);
        Ok(DetachedKeys { shards, ids, names, private })
    }
}

impl<'k> DetachedKeys<'k> {
    /// Locks the private shard that holds the detached keys.
    pub fn lock(&self) -> Locked<'static> {
        self.private.lock_set(&[0])
    }

    /// Relocks the keys' shards and moves the keys back from `private`. Also returns the changed
    /// keys: the caller must notify their watching and blocked clients before releasing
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
                        shard.note_change(index, name);
                    }
                    source.db_mut(index).move_to(shard.db_mut(index), key);
                    shards.compression.mark(shard.db(index), key);
                }
                shard.put_readers(name, source.take_readers(name));
                shard.forget_missing(key.hash, name);
            }

            let changes = source.end_changes();
            // Free the remaining capacity.
            source.clear();
            changes
        });

        lock(&shards.private).push(private);
        (locked, changes)
    }
}

impl Shard {
    /// Whether the key with this hash is detached.
    #[inline]
    pub fn misses(&self, hash: u64) -> bool {
        self.missing.iter().any(|missing| missing.hash == hash)
    }

    /// Whether any key of this shard is detached.
    pub fn has_detached(&self) -> bool {
        !self.missing.is_empty()
    }

    /// Names of detached keys of a database, with their types and expiries.
    pub(crate) fn detached(&self, db: DbIndex) -> impl Iterator<Item = (&[u8], KeyState)> {
        self.missing.iter().flat_map(move |missing| {
            let here = missing.states.iter().filter(move |state| state.db == db);
            here.map(|state| (&*missing.name, *state))
        })
    }

    /// Whether a key has labels in any database.
    fn is_labelled(&self, key: Key<'_>) -> bool {
        self.dbs().any(|(_, db)| db.is_labelled(key))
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
    fn is_labelled(&self, key: Key<'_>) -> bool {
        self.has_labels() && self.module_value(key).is_some_and(|it| !it.labels().is_empty())
    }

    /// Moves a key with its value to another database, which must not contain it. O(1) for large
    /// values.
    fn move_to(&mut self, to: &mut Self, key: Key<'_>) {
        if let Some(slot) = self.find(key) {
            debug_assert!(to.find(key).is_none(), "a key was created while it was detached");
            let taken = self.detach(slot);
            to.attach(key, None, taken);
            if let Some(heat) = self.warm.heat_mut(key.hash) {
                to.warm.push(key.hash, *heat, Permit::Warm, heat.window());
            }
        }
    }
}

#[cfg(test)]
#[cfg(not(feature = "shuttle"))]
mod tests {
    use super::*;
    use crate::db::{NewValue, Text};

    fn put(locked: &mut Locked<'_>, db: DbIndex, name: &str, text: &str) {
        let key = Key::new(name.as_bytes());
        let data = locked.db_mut(db, key);
        let slot = data.find(key);
        data.put(key, slot, NewValue::Text(text.as_bytes()), Some(UnixTime::from_millis(77)), 0);
        locked.shard(key.hash).mark_changed(db, key.name);
    }

    fn get(locked: &Locked<'_>, db: DbIndex, name: &str) -> Option<(String, Option<UnixTime>)> {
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
        let keys: Vec<Key<'_>> = names.iter().map(|name| Key::new(name.as_bytes())).collect();
        shards.lock_set_soon(shards.ids_of(&keys)).unwrap()
    }

    #[test]
    fn keys_are_detached_and_attached_in_all_databases() {
        let shards = Shards::new(64);
        let long = "x".repeat(5000);
        let mut locked = lock_of(&shards, &["a", "b"]);
        put(&mut locked, 0, "a", &long);
        put(&mut locked, 3, "a", "in 3");
        let keys = [Key::new(b"a"), Key::new(b"b"), Key::new(b"a")];
        let detached = locked.detach(&keys, &shards.runner(), None).unwrap();
        let seen = lock_of(&shards, &["a"]);
        assert!(seen.missing(&keys).is_some());
        assert_eq!(get(&seen, 0, "a"), None);
        let shown: Vec<_> = seen.shard(keys[0].hash).detached(3).collect();
        assert_eq!(
            shown,
            [(
                &b"a"[..],
                KeyState {
                    db: 3,
                    kind: Type::String,
                    expiry: Some(UnixTime::from_millis(77)),
                    is_live: true,
                    is_blessed: false
                }
            )]
        );
        drop(seen);

        let mut private = detached.lock();
        assert_eq!(get(&private, 0, "a"), Some((long.clone(), Some(UnixTime::from_millis(77)))));
        put(&mut private, 3, "b", "made");
        let (locked, changes) = detached.attach(private);
        assert_eq!(changes, [(3, Box::from(&b"b"[..]))]);
        assert_eq!(get(&locked, 0, "a"), Some((long, Some(UnixTime::from_millis(77)))));
        assert_eq!(get(&locked, 3, "a").map(|(text, _)| text).as_deref(), Some("in 3"));
        assert_eq!(get(&locked, 3, "b").map(|(text, _)| text).as_deref(), Some("made"));
        assert_eq!(locked.missing(&keys), None);
    }

    #[test]
    fn a_key_that_changes_often_is_recorded_once() {
        let shards = Shards::new(64);
        let keys = [Key::new(b"a"), Key::new(b"b")];
        let detached = lock_of(&shards, &["a", "b"]).detach(&keys, &shards.runner(), None).unwrap();
        let private = detached.lock();
        for name in [b"b", b"a", b"b", b"a"] {
            private.shard(Key::new(name).hash).mark_changed(0, name);
        }
        let (_, changes) = detached.attach(private);
        assert_eq!(changes, [(0, b"b"[..].into()), (0, b"a"[..].into())]);
    }
}
