//! Tells eviction, compression and the miss-ratio curve how commands use keys.

use ochre_keyspace::compression::{Heat, Window};
use ochre_keyspace::curve::{Found, Use};
use ochre_keyspace::db::{Key, NewValue};
use ochre_types::table::EntryRef;

use crate::data::Data;

impl Data<'_> {
    /// Shows a read or a finished write to the curve, if that watches the key.
    #[inline(always)]
    pub(crate) fn observe(&mut self, key: Key<'_>, what: fn(Option<Found>) -> Use) {
        if self.env.shards.curve.watches(key.hash) {
            self.observe_watched(key, what);
        }
    }

    #[cold]
    fn observe_watched(&mut self, key: Key<'_>, what: fn(Option<Found>) -> Use) {
        let now_ms = self.env.now.unix_ms;
        let db = self.db_of(key);
        let entry = db.find(key).map(|at| db.entry(at)).filter(|it| it.is_live(now_ms));
        let compression = &self.env.shards.compression;
        let found = entry
            .map(|it| Found { bytes: compression.lasting_bytes(db, key, &it), expiry: it.expiry });

        self.work.observer.note(&self.env.shards.curve, self.db, key.hash, what(found), now_ms);
    }

    /// Tells compression of a read, if that is on.
    #[inline(always)]
    pub(crate) fn count_read(&mut self, key: Key<'_>, entry_ref: EntryRef) {
        let compression = &self.env.shards.compression;
        if compression.is_on() {
            let now = Window::of(self.env.now.steady_ms);
            self.locked.note_read(compression, self.db, key, entry_ref, now);
        }
    }

    /// The heat of a key that is about to be written; `None` for a new key, or if compression is off.
    #[inline(always)]
    pub(crate) fn heat_before_write(
        &self,
        key: Key<'_>,
        entry_ref: Option<EntryRef>,
    ) -> Option<Heat> {
        let entry_ref = entry_ref.filter(|_| self.env.shards.compression.is_on())?;
        Some(self.db_of(key).heat_before_write(entry_ref))
    }

    /// Tells compression of a write. `old` is from [`Data::heat_before_write`].
    #[inline(never)]
    pub(crate) fn count_write(&mut self, key: Key<'_>, old: Option<Heat>) {
        let now = Window::of(self.env.now.steady_ms);
        self.env.shards.compression.note_write(self.locked.db_mut(self.db, key), key, old, now);
    }

    /// The access clock of a key after a hit, under a policy that counts hits.
    #[inline(never)]
    pub(crate) fn count_hit(&mut self, key: Key<'_>, entry_ref: EntryRef) -> u32 {
        let old = self.db_of(key).access(entry_ref);
        if self.env.clock.is_adaptive {
            self.work.learner.hit(&self.env.shards.model, old)
        } else {
            self.env.clock.touched(old, &mut self.work.rng)
        }
    }

    /// The access clock of a key that gets a new value, under a policy that counts hits. The key keeps
    /// its count.
    #[inline(never)]
    pub(crate) fn count_overwrite(
        &mut self,
        key: Key<'_>,
        entry_ref: EntryRef,
        value: &NewValue<'_>,
    ) -> u32 {
        // INCR has used the old value.
        if !self.env.clock.is_adaptive || matches!(value, NewValue::Int(_)) {
            return self.count_hit(key, entry_ref);
        }
        let old = self.db_of(key).access(entry_ref);
        self.work.learner.overwrite(&self.env.shards.model, old)
    }

    /// Counts a key that has just been created.
    #[inline]
    pub(crate) fn count_creation(&mut self, key: Key<'_>) {
        if self.env.clock.is_adaptive {
            self.learn_creation(key);
        }
    }

    #[inline(never)]
    fn learn_creation(&mut self, key: Key<'_>) {
        let shard = self.locked.shard_mut(key.hash);
        let entry_ref = shard.db(self.db).find(key).expect("the key has just been created");
        let bytes = shard.db(self.db).key_bytes(entry_ref);

        let access =
            self.work.learner.add(&self.env.shards.model, &mut shard.ghosts, key.hash, bytes);
        shard.db_mut(self.db).set_access(entry_ref, access);
    }

    /// Counts a key that is about to be deleted, for any reason.
    #[inline]
    pub(crate) fn count_removal(&mut self, key: Key<'_>, entry_ref: EntryRef) {
        if self.env.clock.is_adaptive {
            let db = self.locked.db(self.db, key);
            let entry = db.entry(entry_ref);
            self.work.learner.remove(&self.env.shards.model, entry.access, db.quick_bytes(&entry));
        }
    }
}
