//! A handler's view of the locked data: lookups with lazy expiry, typed reads and edits, and change
//! tracking.
//!
//! All consequences of a write are handled here: notifying watchers, counting the change, listing
//! keys with blocked clients, and collecting effects for the log. A handler calls [`Data::changed`]
//! once for each key it changed; its arguments are logged verbatim unless it supplies other effects
//! ([`Data::effect`]).
//!
//! **Order of effects.** A key or field that a command finds expired was gone before the command
//! began. So [`Data::finish`] logs its deletion before all effects of that command, in whichever order
//! the handler has looked keys up and supplied effects.

use std::cell::RefCell;
use std::sync::{Arc, LazyLock};

use ochre_base::clock::{Now, SteadyTime, Ticks, UnixTime};
use ochre_base::compat::{Compat, Readers};
use ochre_base::slot_set::SlotSet;
use ochre_base::token;
use ochre_config::{Config, Environment, Settings};
use ochre_keyspace::compression::{Compressed, Dictionary, SHORT_MAX};
use ochre_keyspace::curve::Use;
use ochre_keyspace::db::{Db, Edited, Key, NewValue, Stored, TakenValue, Text};
use ochre_keyspace::entry::Kind;
use ochre_keyspace::evict::AccessClock;
use ochre_keyspace::lazyfree::LazyFree;
use ochre_keyspace::lock::{Locked, ShardId, Shards};
use ochre_keyspace::log::ReplicationLog;
pub use ochre_keyspace::notify::Class;
use ochre_keyspace::notify::Interest;
use ochre_keyspace::shard::{DbIndex, Shard};
use ochre_types::limits::Limits;
use ochre_types::table::EntryRef;
use ochre_types::value::{Type, Value};

use crate::fieldsets::Fieldsets;
use crate::module::Rights;
use crate::outcome::{Result, WRONG_TYPE};
use crate::pending::{Notice, PendingEffects};
use crate::server::Server;

/// Context that is constant during one batch of commands.
pub struct Env<'a> {
    /// All shards, for commands that walk them one by one without a lock set (SCAN).
    pub shards: &'a Shards,
    /// The replication log.
    pub log: &'a ReplicationLog,
    /// The lazy-free queue for large values.
    pub lazy_free: &'a LazyFree,
    /// The values of all directives. The other fields have only those that are derived, or that can
    /// differ for one command.
    pub settings: &'a Settings,
    /// Size thresholds at which collections change their encoding.
    pub limits: &'a Limits,
    /// The LRU/LFU access clock.
    pub clock: AccessClock,
    /// The current time.
    pub now: Now,
    /// The time used for expiry checks: `now`, or 0 for replicated commands,
    /// because the primary handles expiry.
    pub expiry_now: UnixTime,
    /// Hide expired keys instead of deleting them. Set on a replica, which waits for the primary's
    /// delete.
    pub keeps_expired: bool,
    /// The command comes from the primary's stream or from a file.
    pub is_replayed: bool,
    /// Number of databases.
    pub databases: DbIndex,
    /// Maximum string length in bytes (`proto-max-bulk-len`).
    pub string_max: usize,
    /// Whether reads skip updating the access clock (CLIENT NO-TOUCH).
    pub no_touch: bool,
    /// The server to emulate where messages and names differ. A part of a query takes its coordinator's.
    pub compat: Compat,
    /// Whether DUMP and MIGRATE payloads compress strings (`rdbcompression`).
    pub compress: bool,
    /// Migrating cluster slots, whose keys are hidden from whole-keyspace commands. `None` outside
    /// cluster mode.
    pub hidden: Option<&'a SlotSet>,
    /// The enabled change notifications.
    pub interest: Interest,
    /// The caller's rights, for commands that read keys which they do not name. `None` for the
    /// server itself.
    pub user: Option<&'a dyn Rights>,
    /// The field names that the caller's connection has prepared. `None` for the server itself.
    pub fieldsets: Option<&'a RefCell<Fieldsets>>,
    /// The handler's interface to the rest of the server.
    pub server: &'a dyn Server,
}

impl<'a> Env<'a> {
    /// The context for a test of handlers without a server: default settings, and all clocks at `now_ms`.
    pub fn for_test(
        shards: &'a Shards,
        log: &'a ReplicationLog,
        limits: &'a Limits,
        now_ms: UnixTime,
    ) -> Self {
        static LAZY_FREE: LazyLock<LazyFree> = LazyLock::new(LazyFree::inline);
        static SETTINGS: LazyLock<Settings> = LazyLock::new(|| {
            Settings::of(&Config::new(&Environment { cores: 1, dir: ".".into() }))
        });

        Self {
            shards,
            log,
            lazy_free: &LAZY_FREE,
            settings: &SETTINGS,
            limits,
            clock: AccessClock::default(),
            now: Now {
                unix_ms: now_ms,
                steady_ms: SteadyTime::from_millis(now_ms.as_millis()),
                unix_us: now_ms.as_millis() as u64 * 1000,
                ticks: Ticks::ZERO,
            },
            expiry_now: now_ms,
            keeps_expired: false,
            is_replayed: false,
            databases: 16,
            string_max: 512 << 20,
            no_touch: false,
            compat: SETTINGS.compat,
            compress: SETTINGS.rdb_compression,
            hidden: None,
            interest: Interest::default(),
            user: None,
            fieldsets: None,
            server: &(),
        }
    }

    /// Whether the command comes from a log: the primary's stream, a file, or an import.
    pub fn is_replay(&self) -> bool {
        self.is_replayed || self.expiry_now == UnixTime::ZERO
    }

    /// The servers that may read a DUMP payload.
    pub fn readers(&self) -> Readers {
        Readers::new(self.settings.save_format, self.compat, self.server.predecessor())
    }
}

/// A handler's access to its locked keys. Applies lazy expiry and records changes.
#[derive(Debug)]
pub struct Data<'a> {
    /// The shards whose locks are held. Shards live as long as the process, so that one set of locks
    /// can be lent to one command after another.
    pub locked: &'a mut Locked<'static>,
    /// The database the command runs in.
    pub db: DbIndex,
    /// Context that is constant during the batch.
    pub env: &'a Env<'a>,
    /// Mutable state shared by the event loop's commands.
    pub work: &'a mut PendingEffects,
    /// The command's keys as they were hashed for its locks, in the order of the arguments.
    pub keys: &'a [Key<'a>],
}

impl std::fmt::Debug for Env<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Env").field("now", &self.now).finish_non_exhaustive()
    }
}

impl<'a> Data<'a> {
    /// Reborrows the data for another command, in a transaction or on behalf of a blocked client.
    pub fn lend(&mut self, db: DbIndex) -> Data<'_> {
        Data { locked: self.locked, db, env: self.env, work: self.work, keys: &[] }
    }

    /// Runs `visit` on one shard, locking it unless the command already holds all locks. For
    /// commands that walk the keyspace shard by shard.
    pub fn with_shard<R>(&mut self, id: ShardId, visit: impl FnOnce(&mut Shard) -> R) -> R {
        if self.locked.holds_all() {
            return visit(self.locked.shard_mut(u64::from(id)));
        }
        self.env.shards.visit(id, visit)
    }

    /// Deletes an expired key found while scanning the shards: now if its lock is held, or else
    /// after the command.
    pub fn drop_expired(&mut self, name: Vec<u8>) {
        if self.env.keeps_expired || self.env.server.is_importing(&name) {
            return;
        }
        if self.locked.holds_all() {
            // The lookup deletes the key.
            self.find(Key::new(&name));
        } else {
            self.work.seen_expired.push(name);
        }
    }

    /// Returns `name` with its hash. The command's first key was hashed for its lock already.
    #[inline]
    pub fn key(&self, name: &'a [u8]) -> Key<'a> {
        let first = self.keys.first().filter(|key| std::ptr::eq(key.name, name));
        first.copied().unwrap_or_else(|| Key::new(name))
    }

    /// Borrows the current database in the shard of `key`.
    #[inline]
    pub fn db_of(&self, key: Key<'_>) -> &Db {
        self.locked.db(self.db, key)
    }

    /// Mutably borrows the current database in the shard of `key`. Changes must be reported to
    /// [`Data::changed`].
    #[inline]
    pub fn db_mut(&mut self, key: Key<'_>) -> &mut Db {
        self.locked.db_mut(self.db, key)
    }

    /// Finds a live key for writing, and deletes it if expired. Updates neither hit counters nor
    /// the access clock.
    #[inline]
    pub fn find(&mut self, key: Key<'_>) -> Option<EntryRef> {
        let db = self.locked.db(self.db, key);
        let entry_ref = db.find(key)?;
        // Without any TTL in the database, the entry need not be parsed.
        if db.expires() > 0 {
            return self.expire_if_needed(key, entry_ref);
        }
        Some(entry_ref)
    }

    #[inline(never)]
    fn expire_if_needed(&mut self, key: Key<'_>, entry_ref: EntryRef) -> Option<EntryRef> {
        if self.locked.db(self.db, key).entry(entry_ref).is_live(self.env.expiry_now) {
            return Some(entry_ref);
        }
        // A write deletes the key even where reads only hide it, because it may create the key
        // anew.
        if !self.env.keeps_expired || self.work.writes {
            self.expire(key);
        }
        None
    }

    /// Deletes an expired key. Every expiration, lazy or active, goes through this function.
    #[cold]
    pub fn expire(&mut self, key: Key<'_>) {
        self.work.counts.expired += u64::from(self.remove(key, Class::Expired, "expired"));
    }

    /// Deletes a key for a reason of the server's own, such as eviction, and logs the deletion.
    /// Returns false if the key does not exist.
    pub fn remove(&mut self, key: Key<'_>, class: Class, event: &'static str) -> bool {
        let exists = self.remove_unannounced(key);
        if exists {
            self.announce(key, class, event);
        }
        exists
    }

    /// Like [`Data::remove`], but without a keyspace event.
    pub fn remove_unannounced(&mut self, key: Key<'_>) -> bool {
        let env = self.env;
        let Some(entry_ref) = self.db_of(key).find(key) else { return false };
        self.count_removal(key, entry_ref);
        env.lazy_free.free(self.db_mut(key).remove(entry_ref));
        if env.log.is_on() {
            self.work.effects.push_expired(env.log, self.db, key.name);
        }
        if env.interest.has_prefixes() {
            self.work.pushes().removed_keys.push((key.name.to_vec(), self.db));
        }
        let mut readers = self.locked.shard_mut(key.hash).take_readers(key.name);
        if !readers.is_empty() {
            // NOLOOP hides a client's own writes only.
            for reader in &mut readers {
                reader.noloop = false;
            }
            self.work.pushes().stale.push((key.name.to_vec(), readers));
        }
        self.notify_blocked_and_watching(key);
        true
    }

    /// Finds a live key for reading. Counts a hit or miss and updates the access clock.
    #[inline]
    pub fn lookup_read(&mut self, key: Key<'_>) -> Option<EntryRef> {
        let Some(entry_ref) = self.find(key) else {
            self.missed(key);
            return None;
        };
        self.work.counts.hits += 1;
        self.observe(key, Use::Read);
        if !self.env.no_touch {
            self.touch(key, entry_ref);
        }
        Some(entry_ref)
    }

    /// Counts a miss and emits the key-miss event.
    #[inline(never)]
    fn missed(&mut self, key: Key<'_>) {
        self.work.counts.misses += 1;
        self.observe(key, Use::Read);
        self.announce(key, Class::KeyMiss, "keymiss");
    }

    /// Finds a live key and counts a hit or miss, without updating the access clock. For TTL, TYPE,
    /// EXISTS and OBJECT.
    #[inline]
    pub fn probe(&mut self, key: Key<'_>) -> Option<EntryRef> {
        let entry_ref = self.find(key);
        if entry_ref.is_some() {
            self.work.counts.hits += 1;
            self.observe(key, Use::Read);
        } else {
            self.missed(key);
        }
        entry_ref
    }

    /// Updates the access clock of the key at `entry_ref`. A compressed key may become raw.
    #[inline]
    pub fn touch(&mut self, key: Key<'_>, entry_ref: EntryRef) {
        let clock = &self.env.clock;
        let access = if clock.lfu { self.count_hit(key, entry_ref) } else { clock.fresh() };
        self.locked.update_access(self.db, key, entry_ref, |_| access);
        self.count_read(key, entry_ref);
    }

    /// The type of the key at `entry_ref`.
    pub fn type_at(&self, key: Key<'_>, entry_ref: EntryRef) -> Type {
        let db = self.db_of(key);
        db.type_of(&db.entry(entry_ref))
    }

    /// Reads the string at `key`. Returns `None` if absent, or WRONGTYPE for another type. O(1).
    #[inline]
    pub fn text(&mut self, key: Key<'_>) -> Result<Option<Text<'_>>> {
        let Some(entry_ref) = self.lookup_read(key) else {
            return Ok(None);
        };
        self.text_at(key, entry_ref).map(Some)
    }

    /// The string at `entry_ref`, for read-modify-write commands. Counts no hit.
    #[inline]
    pub fn text_at(&self, key: Key<'_>, entry_ref: EntryRef) -> Result<Text<'_>> {
        let db = self.locked.db(self.db, key);
        let text = db.text(&db.entry(entry_ref)).ok_or(WRONG_TYPE)?;
        if let Text::Compressed(value) = text {
            reserve_original(value)?;
        }
        Ok(text)
    }

    /// Reads a key's value. Counts a hit or miss and updates the access clock.
    #[inline]
    pub fn stored(&mut self, key: Key<'_>) -> Option<Stored<'_>> {
        let entry_ref = self.lookup_read(key)?;
        Some(self.stored_at(key, entry_ref))
    }

    /// Reads a key's value without updating counters or the access clock.
    pub fn peek(&mut self, key: Key<'_>) -> Option<Stored<'_>> {
        let entry_ref = self.find(key)?;
        Some(self.stored_at(key, entry_ref))
    }

    #[inline(always)]
    fn stored_at(&mut self, key: Key<'_>, entry_ref: EntryRef) -> Stored<'_> {
        let db = self.locked.db(self.db, key);
        db.hot(&db.entry(entry_ref)).readable(&mut self.work.decompressed)
    }

    /// Reads a key's value through a shared borrow, so that several keys can be read at once. Call
    /// [`Data::lookup_read`] on all of them first: only that call deletes expired keys, counts hits and
    /// updates clocks. An expired key counts as absent. A hash is not [`Stored::readable`] yet.
    pub fn view(&self, key: Key<'_>) -> Option<Stored<'_>> {
        let db = self.locked.db(self.db, key);
        let entry = db.entry(db.find(key)?);
        let live = entry.is_live(self.env.expiry_now);
        live.then(|| db.hot(&entry))
    }

    /// Edits the collection at `key`. If the key is missing, `create` makes the value; without
    /// `create` the result is `None`. `change` must check the value's type. An emptied collection
    /// is deleted, as the second result reports. The caller must call [`Data::changed`].
    pub fn edit<R>(
        &mut self,
        key: Key<'_>,
        create: Option<fn() -> Value>,
        change: impl FnOnce(&mut Value, &Limits, &mut PendingEffects) -> Result<R>,
    ) -> Result<Option<(R, Left)>> {
        let Some(entry_ref) = self.find(key) else {
            let Some(make) = create else { return Ok(None) };
            let mut value = make();
            let result = change(&mut value, self.env.limits, self.work)?;
            if value.is_empty() {
                return Ok(Some((result, Left::Nothing)));
            }

            let access = self.env.clock.fresh();
            self.locked.db_mut(self.db, key).put(key, None, NewValue::Whole(value), None, access);
            if self.env.shards.compression.is_on() {
                self.count_write(key, None);
            }
            self.count_creation(key);
            self.work.has_created = true;
            self.announce(key, Class::New, "new");
            return Ok(Some((result, Left::Created)));
        };

        let heat = self.heat_before_write(key, Some(entry_ref));
        let limits = self.env.limits;
        let work = &mut *self.work;
        let db = self.locked.db_mut(self.db, key);
        let dictionary = match db.entry(entry_ref).kind {
            // Only a key that the command does not name can be cold, and a time series is expected there.
            Kind::Bytes | Kind::RawBytes | Kind::Int | Kind::Cold => return Err(WRONG_TYPE),
            Kind::Compressed => Some(decompress_hash(db, key, entry_ref)?),
            _ => None,
        };

        let (result, edited) = db.edit(entry_ref, |value| change(value, limits, work));
        // A hash was decompressed even if the change has failed.
        if let Some(dictionary) = dictionary {
            self.env.shards.compression.note_edit(db, key, dictionary);
        }
        if heat.is_some() {
            self.count_write(key, heat);
        }
        let result = result?;
        match edited {
            Edited::Kept => {
                self.touch(key, entry_ref);
                Ok(Some((result, Left::Changed)))
            }
            Edited::Emptied(old) => {
                self.env.lazy_free.free(old);
                self.work.has_deleted = true;
                Ok(Some((result, Left::Nothing)))
            }
        }
    }

    /// Stores a value under `key`, replacing any existing one. `entry_ref` is the result of
    /// [`Data::find`].
    #[inline(always)]
    pub fn put(
        &mut self,
        key: Key<'_>,
        entry_ref: Option<EntryRef>,
        mut value: NewValue<'_>,
        expiry: Option<UnixTime>,
    ) {
        if let Some(large) = &self.work.large_argument
            && matches!(value, NewValue::Text(text) if std::ptr::eq(text, large.bytes.as_slice()))
        {
            // The string was read into its final place.
            value = NewValue::Whole(Value::Str(Arc::clone(&large.bytes)));
        }

        let access = match entry_ref {
            Some(entry_ref) if self.env.clock.lfu => self.count_overwrite(key, entry_ref, &value),
            _ => self.env.clock.fresh(),
        };

        let heat = self.heat_before_write(key, entry_ref);
        let old = self.locked.db_mut(self.db, key).put(key, entry_ref, value, expiry, access);
        if self.env.shards.compression.is_on() {
            self.count_write(key, heat);
        }
        if old.is_some() {
            self.env.lazy_free.free(old);
        }
        if entry_ref.is_none() {
            self.count_creation(key);
            self.work.has_created = true;
            self.announce(key, Class::New, "new");
        }
    }

    /// Like [`Data::put`], for a value that does not derive from the old one. Emits the events of that.
    #[inline(always)]
    pub fn overwrite(
        &mut self,
        key: Key<'_>,
        entry_ref: Option<EntryRef>,
        value: NewValue<'_>,
        expiry: Option<UnixTime>,
    ) {
        let old = self.overwritten_type(key, entry_ref);
        self.put(key, entry_ref, value, expiry);
        self.announce_overwrite(key, old);
    }

    /// The type of a value that is about to be overwritten, if an event is to tell of that.
    #[inline]
    pub fn overwritten_type(&self, key: Key<'_>, entry_ref: Option<EntryRef>) -> Option<Type> {
        let interest = self.env.interest;
        let is_wanted = interest.has(Class::Overwritten) || interest.has(Class::TypeChanged);
        entry_ref.filter(|_| is_wanted).map(|entry_ref| self.type_at(key, entry_ref))
    }

    /// Emits the events of a key that has got a new value. `old` is from [`Data::overwritten_type`].
    #[inline]
    pub fn announce_overwrite(&mut self, key: Key<'_>, old: Option<Type>) {
        if let Some(old) = old {
            self.announce_overwrite_of(key, old);
        }
    }

    #[cold]
    fn announce_overwrite_of(&mut self, key: Key<'_>, old: Type) {
        self.announce(key, Class::Overwritten, "overwritten");
        if self.db_of(key).find(key).is_some_and(|new| self.type_at(key, new) != old) {
            self.announce(key, Class::TypeChanged, "type_changed");
        }
    }

    /// Removes a key, and returns its value for [`Data::attach`].
    pub fn take(&mut self, key: Key<'_>) -> Option<TakenValue> {
        let entry_ref = self.find(key)?;
        self.work.has_deleted = true;
        Some(self.db_mut(key).detach(entry_ref))
    }

    /// Stores a value from [`Data::take`] or [`Db::copy`] under `key`, replacing any existing one.
    pub fn attach(&mut self, key: Key<'_>, taken: TakenValue) {
        let entry_ref = self.find(key);
        self.work.has_created = true;
        let old = self.db_mut(key).attach(key, entry_ref, taken);
        self.env.lazy_free.free(old);
        if self.env.shards.compression.is_on() {
            self.count_write(key, None);
        }
    }

    /// Deletes a live key. O(1), because large values are freed lazily.
    pub fn delete(&mut self, key: Key<'_>) -> bool {
        self.delete_measured(key).is_some()
    }

    /// Like [`Data::delete`], but returns the heap bytes of the value: 0 if it was stored inline.
    pub fn delete_measured(&mut self, key: Key<'_>) -> Option<usize> {
        let Some(entry_ref) = self.find(key) else {
            // A larger cache may still have the key.
            self.observe(key, Use::Write);
            return None;
        };
        self.count_removal(key, entry_ref);
        let old = self.locked.db_mut(self.db, key).remove(entry_ref);
        self.work.has_deleted = true;
        let bytes = old.as_ref().map_or(0, Value::heap_bytes);
        self.env.lazy_free.free(old);
        Some(bytes)
    }

    /// The absolute expiry of the key at `entry_ref`.
    #[inline]
    pub fn expiry_at(&self, key: Key<'_>, entry_ref: EntryRef) -> Option<UnixTime> {
        self.db_of(key).entry(entry_ref).expiry
    }

    /// Reports a change to a key: increments the dirty counter and notifies observers. The command
    /// is logged verbatim unless it supplies its own effects.
    #[inline]
    pub fn changed(&mut self, key: Key<'_>, class: Class, event: &'static str) {
        self.changed_by(1, key, class, event);
    }

    /// Like [`Data::changed`], but counts `elements` changes towards the save points.
    #[inline]
    pub fn changed_by(&mut self, elements: usize, key: Key<'_>, class: Class, event: &'static str) {
        // The count also decides whether the command is logged.
        self.work.counts.dirty += elements.max(1) as u64;
        self.notify(key, class, event);
    }

    /// Reports a change invisible to reads, such as to a consumer group. Like [`Data::changed`],
    /// but does not trigger WATCH or invalidate client caches.
    pub fn changed_metadata(&mut self, key: Key<'_>, class: Class, event: &'static str) {
        self.changed_quietly(key, 1);
        self.announce(key, class, event);
        if self.locked.shard(key.hash).is_awaited(self.db, key.name) {
            self.work.note_ready(self.db, key.name);
        }
    }

    /// Reports `count` changes that notify no client. They still reach the log and a slot migration.
    pub fn changed_quietly(&mut self, key: Key<'_>, count: u64) {
        if count > 0 {
            self.work.counts.dirty += count;
            self.locked.shard(key.hash).note_change(self.db, key.name);
        }
    }

    /// Notifies watching, blocked and tracking clients and event subscribers of a change.
    #[inline]
    pub fn notify(&mut self, key: Key<'_>, class: Class, event: &'static str) {
        self.observe(key, Use::Write);
        if !self.env.interest.is_none() {
            self.publish(key, class, event);
        }
        if !self.locked.shard(key.hash).is_unobserved(self.db, key.name) {
            self.notify_observers(key);
        }
    }

    #[cold]
    fn publish(&mut self, key: Key<'_>, class: Class, event: &'static str) {
        self.announce(key, class, event);
        if self.env.interest.has_prefixes() {
            self.work.pushes().changed_keys.push((key.name.to_vec(), self.db));
        }
    }

    /// Emits a keyspace event without recording a change.
    #[inline]
    pub fn announce(&mut self, key: Key<'_>, class: Class, event: &'static str) {
        if self.env.interest.has(class) {
            self.note_event(key, event, Box::default());
        }
    }

    /// Emits an event with its affected subkeys, such as hash fields.
    #[inline]
    pub fn notify_subkeys<'p>(
        &mut self,
        key: Key<'_>,
        class: Class,
        event: &'static str,
        parts: impl IntoIterator<Item = &'p [u8]>,
    ) {
        if self.env.interest.has_parts(class) {
            let subkeys: Box<[_]> = parts.into_iter().map(Box::from).collect();
            if !subkeys.is_empty() {
                self.note_event(key, event, subkeys);
            }
        }
    }

    #[cold]
    fn note_event(&mut self, key: Key<'_>, event: &'static str, subkeys: Box<[Box<[u8]>]>) {
        let pushes = self.work.pushes();
        let horizon = *pushes.horizon.get_or_insert_with(|| self.env.server.newest_subscription());
        // A horizon of 0 means that there is no subscriber.
        if horizon > 0 {
            let notice = Notice::Event { event, db: self.db, key: key.name.into(), subkeys };
            pushes.notices.push((horizon, notice));
        }
    }

    /// Notifies the clients that watch, track or are blocked on a changed key.
    #[cold]
    fn notify_observers(&mut self, key: Key<'_>) {
        let readers = self.locked.shard_mut(key.hash).take_readers(key.name);
        if !readers.is_empty() {
            self.work.pushes().stale.push((key.name.to_vec(), readers));
        }
        self.notify_blocked_and_watching(key);
    }

    /// Notifies the clients that watch or are blocked on a changed key.
    pub fn notify_blocked_and_watching(&mut self, key: Key<'_>) {
        let shard = self.locked.shard(key.hash);
        shard.mark_changed(self.db, key.name);
        if shard.is_awaited(self.db, key.name) {
            self.work.note_ready(self.db, key.name);
        }
    }

    /// Logs `args` instead of the command's own arguments. May be called several times.
    pub fn effect<A: AsRef<[u8]>>(&mut self, args: impl ExactSizeIterator<Item = A>) {
        self.no_effect();
        if self.env.log.is_on() {
            self.work.effects.push(self.db, args);
        }
    }

    /// Logs the removal of expired fields or members of `key`, with `command`. Like the deletion of an expired
    /// key, it precedes the command's effects and does not replace them.
    pub fn log_expired_subkeys(&mut self, command: &[u8], key: Key<'_>, names: &[&[u8]]) {
        if self.env.log.is_on() {
            self.work.effects.push_expiration(self.db, &[&[command, key.name], names].concat());
        }
    }

    /// Logs nothing for this command, whatever changed.
    pub fn no_effect(&mut self) {
        self.work.own_effects.get_or_insert(self.work.effects.len());
    }

    /// Resets the effect state before a command. Returns the count of changes so far, for
    /// [`Data::finish`].
    #[inline]
    pub fn begin(&mut self) -> u64 {
        self.work.own_effects = None;
        self.work.counts.dirty
    }

    /// Puts a finished command's effects behind the expirations that it has found. Records it verbatim
    /// if it changed data and supplied no effects. `before` is the result of [`Data::begin`].
    #[inline]
    pub fn finish(&mut self, before: u64, args: &[&[u8]]) {
        if let Some(first) = self.work.own_effects {
            self.work.effects.put_expirations_first(first);
        } else if self.work.counts.dirty != before && self.env.log.is_on() {
            self.work.effects.push(self.db, args.iter());
        }
    }
}

/// Makes a compressed hash raw for an edit, and returns its dictionary. Fails for a string.
#[inline(never)]
fn decompress_hash(db: &mut Db, key: Key<'_>, entry_ref: EntryRef) -> Result<Arc<Dictionary>> {
    let dictionary = match db.hot(&db.entry(entry_ref)) {
        Stored::Compressed(value) if Kind::inside(value) != Kind::Bytes => {
            Arc::clone(value.dictionary)
        }
        _ => return Err(WRONG_TYPE),
    };
    db.decompress(key, entry_ref);
    Ok(dictionary)
}

/// Asks for the memory into which a handler will decompress a long string.
#[inline(never)]
fn reserve_original(value: Compressed<'_>) -> Result {
    if value.length() > SHORT_MAX {
        token::reserve(value.length())?;
    }
    Ok(())
}

/// The state of a key after an edit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Left {
    /// The key existed before the edit and still exists.
    Changed,
    /// The edit created the key.
    Created,
    /// The key does not exist: its collection was emptied or never created.
    Nothing,
}
