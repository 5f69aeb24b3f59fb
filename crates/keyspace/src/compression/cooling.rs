//! The rule that says which keys are compressed. It is the same for strings and hashes.
//!
//! Each key has a [`Heat`]: a read adds one point and a write four, because compressing costs about four times
//! as much as decompressing. The points halve every two seconds.
//!
//! | heat | memory to spare | memory is short |
//! |---|---|---|
//! | cold | compressed | compressed |
//! | warm, from 8 points | raw | compressed |
//! | hot, from 64 points | raw | raw while it fits, or in about a sixteenth of a cache that evicts |
//!
//! So the first write compresses its value at once, and the second leaves it raw. A raw key is on the
//! lists of its database (module `warm`), and **cooling** compresses it when it has less than a quarter of those points.
//! Above `maxmemory`, cooling runs before eviction and before a refusal.
//!
//! Long strings and the values of large hashes are never compressed by their writer, but always listed.
//! Cooling copies values, compresses them without the shard's lock, and stores those that have not changed.
//!
//! **Invariants**
//! - A read or a write makes a key raw only if the memory allows it then, even inside a script.
//! - A shard with a warm key has its mark. Marks are removed only under the shard's lock.
//!
//! A step that cannot lock its shard again leaves its values raw until their next write.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};

use ochre_base::ledger::{self, Fill, Held, holder};
use ochre_base::memory::Working;
use ochre_types::compression::{Heat, SHORT_MAX, Sizes, Window};
use ochre_types::table::EntryRef;

use super::training::Store;
use super::warm::{Lease, Permit, WarmKeys};
use super::{Compression, Dictionary};
use crate::db::{Db, Key, Piece, Subject};
use crate::lock::ShardId;
use crate::shard::{DbIndex, Shard};

const READ_POINTS: u8 = 1;
const WRITE_POINTS: u8 = 4;
const WARM_POINTS: u8 = 8;
const HOT_POINTS: u8 = 64;
/// Hot keys may take such a part of a cache that evicts.
const HOT_SHARE: usize = 16;
/// Keys are not evicted for a hot key above such a part of the limit.
const HOT_KEY_SHARE: usize = 4;
/// One step of cooling ends after it has copied so many bytes.
const STEP_BYTES: usize = 64 << 10;
/// A look at a key, or a step of a large hash's walk, counts as so many bytes.
const LOOK_BYTES: usize = 512;

/// The keys that cooling compresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Urgency {
    /// The keys that have cooled.
    Regular,
    /// All keys but the hot ones.
    BeforeEviction,
    /// All keys.
    BeforeRefusal,
}

/// The limits of the raw keys, and the shards that have some.
#[derive(Debug)]
pub(super) struct Cooling {
    /// `maxmemory`, in bytes; 0 for none.
    maxmemory: AtomicUsize,
    evicts: AtomicBool,
    /// The sum of all [`Lease`]s.
    hot_bytes: Arc<AtomicUsize>,
    /// One bit for each shard that may have warm keys.
    marks: Box<[AtomicU64]>,
    shards: usize,
}

impl Cooling {
    pub(super) fn new(shards: usize) -> Self {
        Self {
            maxmemory: AtomicUsize::new(0),
            evicts: AtomicBool::new(false),
            hot_bytes: Arc::default(),
            marks: (0..shards.div_ceil(64)).map(|_| AtomicU64::new(0)).collect(),
            shards,
        }
    }

    fn mark_of(&self, id: ShardId) -> (&AtomicU64, u64) {
        (&self.marks[usize::from(id) / 64], 1 << (id % 64))
    }

    fn is_marked(&self, id: ShardId) -> bool {
        let (word, bit) = self.mark_of(id);
        word.load(Relaxed) & bit != 0
    }

    fn set_mark(&self, id: ShardId, has_warm_keys: bool) {
        // All writers share these words, so an unchanged bit is not written.
        if self.is_marked(id) != has_warm_keys {
            let (word, bit) = self.mark_of(id);
            if has_warm_keys {
                word.fetch_or(bit, Relaxed)
            } else {
                word.fetch_and(!bit, Relaxed)
            };
        }
    }

    /// The bytes that raw keys must not exceed. Without `maxmemory`, they leave half of the process's memory.
    fn limit(&self) -> usize {
        Some(self.maxmemory.load(Relaxed)).filter(|it| *it > 0).unwrap_or(ledger::size() / 2)
    }

    /// The fill of the limit with `more` bytes of data. Memory is short from [`Fill::Near`] on.
    fn fill(&self, more: usize) -> Fill {
        ledger::fill(self.limit(), more)
    }

    /// The table of the module's comment, for a key of `bytes` with which the data would have this `fill`.
    fn permit(&self, points: u8, bytes: usize, fill: Fill) -> Option<Permit> {
        if points < WARM_POINTS {
            return None;
        }
        if fill == Fill::Roomy {
            return Some(Permit::Warm);
        }
        if points < HOT_POINTS {
            return None;
        }

        // One key may exceed the allowance, because a large one costs the most at each use.
        let may_evict = self.evicts.load(Relaxed) && bytes <= self.limit() / HOT_KEY_SHARE;
        let allowance = if may_evict { self.limit() / HOT_SHARE } else { 0 };
        let lease = Lease::take(&self.hot_bytes, bytes, allowance);
        lease.map(Permit::Hot).or_else(|| (fill == Fill::Near).then_some(Permit::Warm))
    }
}

/// The values that one step has copied from a shard.
#[derive(Default)]
struct Step {
    pieces: Vec<(DbIndex, Piece)>,
    /// The work done, in bytes: see [`STEP_BYTES`].
    spent: usize,
}

impl Compression {
    /// Sets `maxmemory` in bytes, or 0 for none, and whether its policy evicts.
    pub fn set_limit(&self, maxmemory: usize, evicts: bool) {
        self.cooling.maxmemory.store(maxmemory, Relaxed);
        self.cooling.evicts.store(evicts, Relaxed);
    }

    /// Counts a read of the key at `slot`, and decompresses the key if it has become warm.
    #[inline(never)]
    pub(crate) fn note_read(&self, db: &mut Db, key: Key<'_>, slot: EntryRef, now: Window) {
        let Some((heat, sizes)) = db.add_heat(key, slot, READ_POINTS, now) else { return };
        let points = heat.points(now);
        if points < WARM_POINTS || !Db::may_decompress(sizes) {
            return;
        }

        if let Some(permit) =
            self.cooling.permit(points, sizes.raw, self.cooling.fill(sizes.saved()))
        {
            db.decompress(key, slot);
            self.list(db, key, heat, permit, now);
        }
    }

    /// Compresses or lists a key that has just been written. `old` is the heat of the value that it had
    /// before, from [`Db::heat_before_write`], or `None` for a new key.
    #[inline(never)]
    pub fn note_write(&self, db: &mut Db, key: Key<'_>, old: Option<Heat>, now: Window) {
        let Some(slot) = db.find(key) else { return };
        let length = match db.subject(&db.entry(slot)) {
            Some(Subject::Whole(_, text)) if text.compressed().is_none() => text.length(),
            Some(Subject::Table(table)) => {
                if table.is_walk_due(self.current_version.load(Relaxed)) {
                    self.list(db, key, Heat::default(), Permit::Warm, now);
                }
                db.add_heat(key, slot, WRITE_POINTS, now);
                return;
            }
            _ => return,
        };
        if let Some(heat) = db.warm.heat_mut(key.hash) {
            *heat = heat.plus(WRITE_POINTS, now);
            return;
        }

        let heat = old.unwrap_or_default().plus(WRITE_POINTS, now);
        let points = heat.points(now);
        let permit = (points >= WARM_POINTS)
            .then(|| self.cooling.permit(points, length, self.cooling.fill(0)));
        match permit.flatten() {
            Some(permit) => self.list(db, key, heat, permit, now),
            None if length > SHORT_MAX => self.list(db, key, heat, Permit::Warm, now),
            None => {
                // A key that does not shrink is listed, so that it is not tried at each write.
                if !self.compress_now(db, key, slot, heat, self.current_for(db)) && old.is_some() {
                    self.list(db, key, heat, Permit::Warm, now);
                }
            }
        }
    }

    /// Compresses a hash again that an edit has decompressed, if memory is short and there is no current
    /// dictionary to do so. Otherwise commands that are never refused, such as HDEL, would outgrow `maxmemory`.
    pub fn note_edit(&self, db: &mut Db, key: Key<'_>, former: Arc<Dictionary>) {
        if !self.has_dictionary()
            && self.cooling.fill(0) > Fill::Roomy
            && let Some(slot) = db.find(key)
        {
            self.compress_now(db, key, slot, Heat::default(), Some(former));
        }
    }

    fn list(&self, db: &mut Db, key: Key<'_>, heat: Heat, permit: Permit, now: Window) {
        db.warm.push(key.hash, heat, permit, now);
        self.mark(db, key);
    }

    /// Marks the shard of a key if `db` has warm keys.
    pub(crate) fn mark(&self, db: &Db, key: Key<'_>) {
        if db.warm.has_warm() {
            self.cooling.set_mark((key.hash as usize & (self.cooling.shards - 1)) as ShardId, true);
        }
    }

    /// Whether [`Compression::cool`] may have work.
    pub fn has_raw_keys(&self, urgency: Urgency) -> bool {
        self.cooling.marks.iter().any(|word| word.load(Relaxed) != 0)
            || self.wants_hot_keys(urgency)
    }

    fn wants_hot_keys(&self, urgency: Urgency) -> bool {
        urgency != Urgency::BeforeEviction && self.cooling.hot_bytes.load(Relaxed) > 0
    }

    /// Compresses the listed keys that `urgency` names, until `is_enough` says so after a step. Skips the
    /// shards that `store` cannot lock. Returns true if `is_enough` has stopped it.
    pub fn cool(
        &self,
        store: &impl Store,
        urgency: Urgency,
        mut is_enough: impl FnMut() -> bool,
    ) -> bool {
        if !self.has_raw_keys(urgency) {
            return false;
        }

        let visits_all = self.wants_hot_keys(urgency);
        for id in (0..store.count()).filter(|id| visits_all || self.cooling.is_marked(*id)) {
            while let Some((sizes, has_more)) = self.cool_step(store, id, urgency) {
                if sizes.values > 0 {
                    self.registry.lock().schedule.note_writes(sizes);
                }
                // An empty step must not use up the caller's time, or later shards would never get their turn.
                if (sizes.values > 0 || has_more) && is_enough() {
                    return true;
                }
                if !has_more {
                    break;
                }
            }
        }
        false
    }

    /// Compresses a few keys of a shard. Returns the sizes of the values that it has tried, and whether
    /// more may be due; `None` if the shard cannot be locked.
    pub(super) fn cool_step(
        &self,
        store: &impl Store,
        id: ShardId,
        urgency: Urgency,
    ) -> Option<(Sizes, bool)> {
        // The copies must evict no key.
        let _working = Working::begin();
        let version = self.version.load(Relaxed);
        let dictionary = self.current();
        let walk = dictionary.as_ref().map_or(0, |it| it.version);
        let now = store.window();
        let step = store.visit(id, |shard| self.take_step(shard, id, urgency, walk, now))?;
        let has_more = step.spent >= STEP_BYTES;

        let raw = step.pieces.iter().map(|(_, piece)| piece.length()).sum();
        let mut sizes = Sizes { values: step.pieces.len(), raw, stored: raw };
        // The pass of the first dictionary will find these values again.
        let Some(dictionary) = dictionary.filter(|_| raw > 0) else {
            return Some((sizes, has_more));
        };

        // Other threads must not evict keys for memory that is about to be freed.
        let _leaving = {
            let _at_once = Working::begin();
            Held::<holder::Garbage>::new(
                step.pieces.iter().map(|(_, piece)| piece.stored_length()).sum(),
            )
        };
        let mut results =
            Vec::from_iter(step.pieces.iter().map(|(_, it)| it.compress(&dictionary)));
        for ((_, piece), stored) in step.pieces.iter().zip(&results) {
            sizes.stored -= stored.as_ref().map_or(0, |it| piece.length() - it.len());
        }

        store.visit(id, |shard| {
            // After a flush, no new value may keep the old dictionary alive.
            if self.version.load(Relaxed) == version {
                for ((index, piece), stored) in step.pieces.iter().zip(&mut results) {
                    let db = shard.db_mut(*index);
                    // A change in place does not list its key.
                    if !db.store_compressed(piece, &dictionary, stored.take()) {
                        self.list(db, piece.key(), Heat::default(), Permit::Warm, now);
                    }
                }
            }
        })?;
        Some((sizes, has_more))
    }

    /// Looks at listed keys, and copies the values of those that may not stay raw. `version` is that of the
    /// current dictionary.
    fn take_step(
        &self,
        shard: &mut Shard,
        id: ShardId,
        urgency: Urgency,
        version: u64,
        now: Window,
    ) -> Step {
        let fill = self.cooling.fill(0);
        let mut step = Step::default();

        for (index, db) in shard.dbs_mut() {
            if !self.is_on() {
                db.warm = WarmKeys::default();
            }
            // A snapshot would copy each key that changes its form.
            if db.is_captured() && urgency == Urgency::Regular && fill == Fill::Roomy {
                continue;
            }

            while step.spent < STEP_BYTES
                && let Some((hash, listed)) = db.warm.pop(urgency, now)
            {
                step.spent += LOOK_BYTES;
                let Some(slot) = db.find_by_hash(hash) else { continue };
                let Some((heat, bytes)) = db.raw_state(slot, listed) else { continue };

                // A quarter of the points suffices to stay raw, so that a key does not flap at a threshold.
                let permit = self.cooling.permit(heat.points(now).saturating_mul(4), bytes, fill);
                let permit = permit.filter(|permit| match urgency {
                    Urgency::Regular => bytes > 0,
                    Urgency::BeforeEviction => bytes > 0 && matches!(permit, Permit::Hot(_)),
                    Urgency::BeforeRefusal => false,
                });
                if let Some(permit) = permit {
                    db.warm.push(hash, heat, permit, now);
                    continue;
                }

                let has_more = db.copy_pieces(slot, heat, version, |piece| {
                    step.spent += piece.length();
                    step.pieces.push((index, piece));
                });
                if has_more {
                    db.warm.push_due(hash, now);
                }
            }
            db.warm.trim();
        }

        self.cooling.set_mark(id, shard.dbs().any(|(_, db)| db.warm.has_warm()));
        step
    }
}
