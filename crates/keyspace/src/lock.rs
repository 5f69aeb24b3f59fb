//! Shards and their locks (G1).
//!
//! A key belongs to a shard by its hash. A command takes the locks of all its keys' shards, runs to
//! completion, and releases them. A [`Shard`] is reachable only through its lock. No effect happens
//! before all locks are held, and none is released before the commit. So every command and every
//! transaction is strictly serializable. Commands get their locks from [`crate::admission`].
//!
//! Each lock is one word ([`ochre_base::word_lock`]). Locks are taken in ascending order, so there is
//! no cycle. Only an exclusive command takes them in any order ([`Locked::widen`]). Then no other
//! command runs, and background threads hold one shard at a time.
//!
//! A command spins briefly for a lock, and then takes a ticket and marks the shard. Each release
//! tests the mark after its store. The waiter tests the lock again after it has set the mark, for
//! longer than a CPU delays a store. [`Shards::wake_free_shards`] covers what the memory model
//! leaves open.

use std::sync::Arc;

use ochre_base::clock::{AtomicTime, UnixTime};
use ochre_base::lock_waits::Spinning;
use ochre_base::padded::CachePadded;
use ochre_types::table::{EntryRef, prefetch_for_write};
use smallvec::SmallVec;

use crate::admission::queue::Queue;
use crate::admission::{Admission, Obstacle, Runner};
use crate::census::Census;
use crate::cold::Cold;
use crate::compression::{Compression, Window};
use crate::curve::Curve;
use crate::db::{Db, Key};
use crate::evict::adaptive::Model;
use crate::shard::{DbIndex, Shard};
use crate::sync::Ordering::{Relaxed, SeqCst};
use crate::sync::{self, AtomicBool, Mutex, MutexGuard, is_taken, lock, lock_walking, try_lock};

/// The index of a shard.
pub type ShardId = u16;

/// Spin iterations on a shard lock before a command is queued. They take far longer than a small
/// command holds a lock.
const SPINS: usize = if cfg!(feature = "shuttle") { 1 } else { 2000 };
/// Maximum spin iterations between two looks at a shard lock.
const BACKOFF_MAX: usize = 32;

/// A shard with its lock. The fields before the shard share the cache line of the lock's word.
#[repr(C, align(128))]
#[derive(Debug)]
struct Cell {
    queue: Arc<Queue>,
    census: Arc<Census>,
    /// The time of the last command on the shard. The lock protects it.
    time_ms: AtomicTime<UnixTime>,
    /// The number of the last cut that has counted the shard's keys. The lock protects it.
    last_cut: std::sync::atomic::AtomicU64,
    id: ShardId,
    /// A queued command waits for the lock.
    is_awaited: AtomicBool,
    /// The shard has its mark in the census, and no known deadline. The lock protects this flag.
    is_marked: std::sync::atomic::AtomicBool,
    shard: Mutex<Shard>,
}

impl Cell {
    #[inline]
    fn guard<'k>(&'k self, shard: MutexGuard<'k, Shard>) -> Guard<'k> {
        Guard { shard, cell: Released(self) }
    }

    #[cold]
    fn mark(&self) {
        self.is_marked.store(true, Relaxed);
        self.census.mark(self.id);
        self.census.deadlines[usize::from(self.id)].store(0, Relaxed);
    }

    fn lock(&self) -> Guard<'_> {
        self.guard(lock(&self.shard))
    }

    #[inline]
    fn try_lock(&self) -> Option<Guard<'_>> {
        try_lock(&self.shard).map(|shard| self.guard(shard))
    }

    #[inline]
    fn lock_soon(&self) -> Result<Guard<'_>, Obstacle> {
        self.try_lock().or_else(|| self.spin_for_lock()).ok_or(Obstacle::Shard(self.id))
    }

    #[cold]
    fn spin_for_lock(&self) -> Option<Guard<'_>> {
        let _spinning = Spinning::on(self.id.into());
        for round in 1..=SPINS {
            sync::spin();
            // Each look makes the holder fetch the cache line again, so the looks get rarer.
            if !round.is_power_of_two() && !round.is_multiple_of(BACKOFF_MAX) {
                continue;
            }

            // If a ticket waits, another thread has spun in vain already.
            if self.is_awaited.load(Relaxed) {
                break;
            }
            // Unlike a try-lock, a load does not steal the cache line from the holder.
            if !is_taken(&self.shard)
                && let Some(guard) = self.try_lock()
            {
                return Some(guard);
            }
        }
        None
    }

    #[cold]
    fn wake(&self) {
        self.is_awaited.store(false, SeqCst);
        self.queue.wake(Obstacle::Shard(self.id));
    }
}

/// A held shard lock. Its fields are dropped in order: first the lock is released, then waiting
/// commands are woken.
struct Guard<'k> {
    shard: MutexGuard<'k, Shard>,
    cell: Released<'k>,
}

struct Released<'k>(&'k Cell);

impl Drop for Released<'_> {
    #[inline]
    fn drop(&mut self) {
        // The compiler must not move the load before the store that released the lock.
        std::sync::atomic::compiler_fence(SeqCst);
        if self.0.is_awaited.load(Relaxed) {
            self.0.wake();
        }
    }
}

impl Guard<'_> {
    #[inline]
    fn id(&self) -> ShardId {
        self.cell.0.id
    }

    /// Tells the census that the shard is about to change. `cut` is the running cut's number, or 0.
    #[inline]
    fn announce_change(&self, cut: u64) {
        let cell = self.cell.0;
        if !cell.is_marked.load(Relaxed) {
            cell.mark();
        }
        if cut != 0 {
            self.join_cut(cut);
        }
    }

    /// Adds the shard's keys to a cut, unless that has them.
    #[cold]
    fn join_cut(&self, cut: u64) {
        let cell = self.cell.0;
        if cell.last_cut.swap(cut, Relaxed) != cut {
            cell.census.add_to_cut(cut, &self.shard);
        }
    }

    /// Borrows the shard for a change that involves no other one.
    #[inline]
    fn for_change(&mut self) -> &mut Shard {
        self.announce_change(self.cell.0.census.running_cut());
        &mut self.shard
    }
}

/// All shards of the keyspace, each with its own lock.
#[derive(Debug)]
pub struct Shards {
    cells: Box<[Cell]>,
    pub(crate) admission: Admission,
    pub(crate) census: Arc<Census>,
    /// A pool of unused private shards for slow commands: see [`crate::detach`]. No other lock is
    /// taken under this one.
    pub(crate) private: Mutex<Vec<&'static Shards>>,
    /// The experience of the adaptive eviction policies.
    pub model: Model,
    /// The hit ratios that other sizes would give.
    pub curve: Curve,
    /// The dictionaries of compressed values, and the rule for using them.
    pub compression: Compression,
    /// The file of cold values.
    pub cold: Cold,
    /// See [`Shards::moves`].
    moves: CachePadded<std::sync::atomic::AtomicU64>,
}

/// The held locks, in ascending order.
enum Guards<'k> {
    /// A single lock: the common case.
    One([Guard<'k>; 1]),
    Set(Vec<Guard<'k>>),
}

impl<'k> Guards<'k> {
    #[inline]
    fn guards(&self) -> &[Guard<'k>] {
        match self {
            Self::One(guard) => guard,
            Self::Set(guards) => guards,
        }
    }

    #[inline]
    fn guards_mut(&mut self) -> &mut [Guard<'k>] {
        match self {
            Self::One(guard) => guard,
            Self::Set(guards) => guards,
        }
    }
}

impl Shards {
    /// Minimum and maximum number of shards.
    pub const RANGE: (usize, usize) = (64, 4096);

    /// Creates the shards for `loops` event loops: 64 for a single loop, otherwise 64 per loop and
    /// at least 512, rounded to a power of two. More shards reduce contention between multi-key
    /// commands, but each costs about 1 KB and lengthens the snapshot cut.
    pub fn for_loops(loops: usize) -> Self {
        let (least, most) = Self::RANGE;
        let least = if loops > 1 { 8 * least } else { least };
        Self::new((64 * loops).next_power_of_two().clamp(least, most))
    }

    /// Creates `count` shards; `count` must be a power of two.
    pub fn new(count: usize) -> Self {
        assert!(count.is_power_of_two(), "the shard of a key is a mask of its hash");
        let admission = Admission::default();
        let census = Arc::new(Census::new(count));
        let cell = |id| Cell {
            census: Arc::clone(&census),
            queue: Arc::clone(&admission.queue),
            time_ms: AtomicTime::default(),
            last_cut: 0.into(),
            id,
            is_awaited: AtomicBool::new(false),
            is_marked: false.into(),
            shard: Mutex::default(),
        };
        Self {
            cells: (0..count as ShardId).map(cell).collect(),
            admission,
            census,
            private: Mutex::default(),
            model: Model::default(),
            curve: Curve::default(),
            compression: Compression::new(count),
            cold: Cold::default(),
            moves: CachePadded::default(),
        }
    }

    /// Number of shards.
    #[inline]
    pub fn count(&self) -> usize {
        self.cells.len()
    }

    /// The IDs of all shards.
    pub fn ids(&self) -> std::ops::Range<ShardId> {
        0..self.cells.len() as ShardId
    }

    /// The ID of the shard that owns a key hash.
    #[inline]
    pub fn of(&self, hash: u64) -> ShardId {
        (hash as usize & (self.cells.len() - 1)) as ShardId
    }

    /// The distinct shards of these keys, in ascending order.
    pub(crate) fn ids_of(
        &self,
        keys: &[Key<'_>],
    ) -> impl ExactSizeIterator<Item = ShardId> + Clone + use<> {
        let mut ids: SmallVec<ShardId, 16> = keys.iter().map(|key| self.of(key.hash)).collect();
        ids.sort_unstable();
        ids.dedup();
        ids.into_iter()
    }

    #[inline]
    fn cell(&self, id: ShardId) -> &Cell {
        &self.cells[usize::from(id)]
    }

    /// Prefetches the locks of these shards together, so that their cache misses overlap.
    #[inline]
    pub fn fetch_locks(&self, ids: impl Iterator<Item = ShardId>) {
        ids.for_each(|id| prefetch_for_write(self.cell(id)));
    }

    /// Locks one shard, or fails if it stays busy after a short spin.
    #[inline]
    pub(crate) fn lock_one_soon(&self, id: ShardId) -> Result<Locked<'_>, Obstacle> {
        Ok(Locked::new(self, Guards::One([self.cell(id).lock_soon()?])))
    }

    /// Locks one shard if no other thread holds it.
    pub(crate) fn lock_one_if_free(&self, id: ShardId) -> Option<Locked<'_>> {
        Some(Locked::new(self, Guards::One([self.cell(id).try_lock()?])))
    }

    /// Locks shards whose IDs ascend, or fails if one stays busy after a short spin.
    pub(crate) fn lock_set_soon(
        &self,
        ids: impl ExactSizeIterator<Item = ShardId> + Clone,
    ) -> Result<Locked<'_>, Obstacle> {
        debug_assert!(ids.clone().is_sorted(), "shards are locked in ascending order");
        self.fetch_locks(ids.clone());
        let mut held = Vec::with_capacity(ids.len());
        for id in ids {
            held.push(self.cell(id).lock_soon()?);
        }
        Ok(Locked::new(self, Guards::Set(held)))
    }

    /// Locks shards whose IDs ascend, and blocks if necessary. For a command that has begun.
    pub(crate) fn lock_set(&self, ids: &[ShardId]) -> Locked<'_> {
        debug_assert!(ids.is_sorted(), "shards are locked in ascending order");
        Locked::new(self, Guards::Set(ids.iter().map(|id| self.cell(*id).lock()).collect()))
    }

    /// Returns an empty lock set.
    pub fn lock_none(&self) -> Locked<'_> {
        Locked::new(self, Guards::Set(Vec::new()))
    }

    /// Runs `visit` under one shard's lock, without admission. Keys may be detached, and an exclusive
    /// command may be running. The caller must hold no shard.
    pub fn visit<R>(&self, id: ShardId, visit: impl FnOnce(&mut Shard) -> R) -> R {
        visit(self.cell(id).lock().for_change())
    }

    /// Shows `look` all shards as they are at one moment. It locks them all, and releases each after its
    /// look. The caller must be admitted for a walk, and hold no shard.
    pub fn visit_at_one_moment(&self, mut look: impl FnMut(&Shard)) {
        for guard in Vec::from_iter(self.cells.iter().map(Cell::lock)) {
            look(&guard.shard);
        }
    }

    /// Counts the commits that have deleted a key and created one under the locks of several shards, as
    /// RENAME does. A walk has seen none of them in part if this number is the same before and after it.
    pub fn moves(&self) -> u64 {
        self.moves.load(SeqCst)
    }

    /// Like [`Shards::visit`], for the snapshot thread. Waits that it causes are counted separately.
    pub fn visit_walking<R>(&self, id: ShardId, visit: impl FnOnce(&mut Shard) -> R) -> R {
        let cell = self.cell(id);
        visit(cell.guard(lock_walking(&cell.shard)).for_change())
    }

    /// Like [`Shards::visit`], but fails if the shard stays busy after a short spin.
    pub fn visit_soon<R>(
        &self,
        id: ShardId,
        visit: impl FnOnce(&mut Shard) -> R,
    ) -> Result<R, Obstacle> {
        Ok(visit(self.cell(id).lock_soon()?.for_change()))
    }

    /// Like [`Shards::visit`], but only if the lock is free. For optional work.
    #[inline]
    pub fn try_lock_one<R>(&self, id: ShardId, run: impl FnOnce(&mut Shard) -> R) -> Option<R> {
        self.cell(id).try_lock().map(|mut guard| run(guard.for_change()))
    }

    /// Like [`Shards::try_lock_one`], for a look that changes nothing, such as a prefetch.
    #[inline]
    pub fn try_read_one<R>(&self, id: ShardId, look: impl FnOnce(&Shard) -> R) -> Option<R> {
        self.cell(id).try_lock().map(|guard| look(&guard.shard))
    }

    /// Like [`Shards::try_read_one`], but spins briefly for the lock.
    pub fn read_soon<R>(&self, id: ShardId, look: impl FnOnce(&Shard) -> R) -> Option<R> {
        self.cell(id).lock_soon().ok().map(|guard| look(&guard.shard))
    }

    /// Adds a shard's keys to the running cut. Fails if it stays busy after a short spin.
    pub(crate) fn join_cut(&self, id: ShardId, cut: u64) -> Result<(), Obstacle> {
        self.cell(id).lock_soon().map(|guard| guard.join_cut(cut))
    }

    /// Whether a key or hash field of a shard may have expired at `now_ms`, in Unix time. Touches the
    /// shard only if it is due, or may have changed since the last call.
    #[inline]
    pub fn may_have_expired(&self, id: ShardId, now_ms: UnixTime) -> bool {
        let now_ms = crate::db::deadline(now_ms);
        self.census.deadlines[usize::from(id)].load(Relaxed) <= now_ms
            && self.renew_deadline(id) <= now_ms
    }

    /// Finds and records a lower bound on a shard's deadlines. Returns 0 if the shard is busy.
    fn renew_deadline(&self, id: ShardId) -> u64 {
        let cell = self.cell(id);
        let Some(guard) = cell.try_lock() else { return 0 };

        let deadlines = guard.shard.dbs().filter_map(|(_, db)| db.earliest_deadline());
        let earliest = deadlines.min().unwrap_or(u64::MAX);
        self.census.deadlines[usize::from(id)].store(earliest, Relaxed);
        cell.is_marked.store(false, Relaxed);
        earliest
    }

    /// Tells the holder of a shard to wake its queue. Returns false if the lock is free.
    pub(crate) fn mark_shard_awaited(&self, id: ShardId) -> bool {
        let cell = self.cell(id);
        let spins = if cell.is_awaited.swap(true, SeqCst) { 1 } else { SPINS };
        let _spinning = Spinning::begin();
        // The holder may have tested the mark before its release is visible here, so keep looking.
        for _ in 0..spins {
            sync::spin();
            if !is_taken(&cell.shard) {
                return false;
            }
        }
        true
    }

    /// Wakes the commands that wait for shards which are now unlocked. Call it a few times a
    /// second.
    pub fn wake_free_shards(&self) {
        if self.admission.queue.len() > 0 {
            let is_missed = |cell: &&Cell| cell.is_awaited.load(SeqCst) && !is_taken(&cell.shard);
            self.cells.iter().filter(is_missed).for_each(Cell::wake);
        }
    }
}

/// A set of locked shards. Dropping it releases the locks.
pub struct Locked<'k> {
    shards: &'k Shards,
    held: Guards<'k>,
    /// The command is exclusive, so it may lock further shards.
    is_exclusive: bool,
    /// The census knows that these shards may change.
    is_announced: bool,
    /// Keeps [`Shards::lock_all`] in exclusive mode until after the locks are released.
    _runner: Option<Box<Runner<'k>>>,
}

impl std::fmt::Debug for Locked<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Locked").field("held", &self.held.guards().len()).finish_non_exhaustive()
    }
}

impl<'k> Locked<'k> {
    #[inline]
    fn new(shards: &'k Shards, held: Guards<'k>) -> Self {
        Self { shards, held, is_exclusive: false, is_announced: false, _runner: None }
    }

    /// The empty lock set of an exclusive command.
    pub(crate) fn widening(shards: &'k Shards) -> Self {
        Self { is_exclusive: true, ..shards.lock_none() }
    }

    /// Locks all shards for a runner in exclusive mode. The mode ends when the locks are released.
    pub(crate) fn of_all(shards: &'k Shards, runner: Runner<'k>) -> Self {
        let mut locked = Self { _runner: Some(Box::new(runner)), ..Self::widening(shards) };
        locked.widen_all();
        locked
    }

    pub(crate) fn shards(&self) -> &'k Shards {
        self.shards
    }

    /// The position of a shard's lock in the set, or the position at which it belongs.
    fn position(&self, id: ShardId) -> Result<usize, usize> {
        if self.holds_all() {
            return Ok(usize::from(id));
        }
        self.held.guards().binary_search_by_key(&id, Guard::id)
    }

    /// Whether the lock of the shard of `hash` is held.
    pub fn holds(&self, hash: u64) -> bool {
        self.position(self.shards.of(hash)).is_ok()
    }

    /// Whether all locks are held.
    pub fn holds_all(&self) -> bool {
        self.held.guards().len() == self.shards.count()
    }

    /// Whether no other command runs, so that further shards may be locked.
    #[inline]
    pub fn is_exclusive(&self) -> bool {
        self.is_exclusive
    }

    /// Borrows the shard that owns `hash`. Its lock must be in this set.
    #[inline]
    pub fn shard(&self, hash: u64) -> &Shard {
        let id = self.shards.of(hash);
        match &self.held {
            Guards::One([guard]) if guard.id() == id => &guard.shard,
            held => &held.guards()[self.position(id).unwrap_or_else(|_| undeclared(id))].shard,
        }
    }

    /// Mutably borrows the shard that owns `hash`. Its lock must be in this set.
    #[inline]
    pub fn shard_mut(&mut self, hash: u64) -> &mut Shard {
        if !self.is_announced {
            self.announce_change();
        }
        self.shard_unannounced(hash)
    }

    /// Tells the census of all locked shards at once, so that a cut has all of a command or nothing.
    #[inline(never)]
    fn announce_change(&mut self) {
        self.is_announced = true;
        let cut = self.shards.census.running_cut();
        self.held.guards().iter().for_each(|guard| guard.announce_change(cut));
    }

    /// Changes the access clock of a key. That is no change for the census.
    #[inline(always)]
    pub fn update_access(
        &mut self,
        db: DbIndex,
        key: Key<'_>,
        at: EntryRef,
        update: impl FnOnce(u32) -> u32,
    ) {
        self.shard_unannounced(key.hash).db_mut(db).update_access(at, update);
    }

    /// Tells compression of a read, which may change the key's form. That is no change for the census.
    #[inline(never)]
    pub fn note_read(
        &mut self,
        compression: &Compression,
        db: DbIndex,
        key: Key<'_>,
        at: EntryRef,
        now: Window,
    ) {
        compression.note_read(self.shard_unannounced(key.hash).db_mut(db), key, at, now);
    }

    #[inline(always)]
    fn shard_unannounced(&mut self, hash: u64) -> &mut Shard {
        let id = self.shards.of(hash);
        let at = match &self.held {
            Guards::One([guard]) if guard.id() == id => 0,
            _ => self.position(id).unwrap_or_else(|_| undeclared(id)),
        };
        &mut self.held.guards_mut()[at].shard
    }

    /// Borrows database `db` in the key's shard.
    #[inline]
    pub fn db(&self, db: DbIndex, key: Key<'_>) -> &Db {
        self.shard(key.hash).db(db)
    }

    /// Mutably borrows database `db` in the key's shard.
    #[inline]
    pub fn db_mut(&mut self, db: DbIndex, key: Key<'_>) -> &mut Db {
        self.shard_mut(key.hash).db_mut(db)
    }

    /// Iterates over the locked shards in ascending order.
    #[inline]
    pub fn each(&self) -> impl Iterator<Item = &Shard> {
        self.held.guards().iter().map(|guard| &*guard.shard)
    }

    /// Iterates mutably over the locked shards in ascending order.
    pub fn each_mut(&mut self) -> impl Iterator<Item = &mut Shard> {
        if !self.is_announced {
            self.announce_change();
        }
        self.held.guards_mut().iter_mut().map(|guard| &mut *guard.shard)
    }

    /// IDs of the locked shards, in ascending order.
    pub fn ids(&self) -> impl Iterator<Item = ShardId> + '_ {
        self.held.guards().iter().map(Guard::id)
    }

    /// Reports that the holder has deleted a key and created one: see [`Shards::moves`].
    pub fn note_move(&self) {
        if self.held.guards().len() > 1 {
            self.shards.moves.fetch_add(1, SeqCst);
        }
    }

    /// Removes the marks of the locked shards from the census.
    pub(crate) fn remove_marks(&self) {
        for guard in self.held.guards() {
            guard.cell.0.is_marked.store(false, Relaxed);
            self.shards.census.unmark(guard.id());
        }
    }

    /// Records `now_ms` as the time of the last command on these shards. Returns false if one of them
    /// had a later time: then the caller's clock reading is older than the command before it (G2).
    #[inline]
    pub fn stamp(&self, now_ms: UnixTime) -> bool {
        let mut is_fresh = true;
        for guard in self.held.guards() {
            let time_ms = &guard.cell.0.time_ms;
            let before_ms = time_ms.load(Relaxed);
            time_ms.store(now_ms, Relaxed);
            is_fresh &= before_ms <= now_ms;
        }
        is_fresh
    }

    /// The time of the command that holds these shards: see [`Locked::stamp`].
    pub(crate) fn time_ms(&self) -> UnixTime {
        let times = self.held.guards().iter().map(|guard| guard.cell.0.time_ms.load(Relaxed));
        times.max().unwrap_or_default()
    }

    /// Like [`Locked::stamp`], but keeps a later time.
    pub fn stamp_at_least(&self, now_ms: UnixTime) {
        for time_ms in self.held.guards().iter().map(|guard| &guard.cell.0.time_ms) {
            time_ms.store(time_ms.load(Relaxed).max(now_ms), Relaxed);
        }
    }

    /// Adds the shard of `hash` to the set. Returns false if it is missing and the command is not
    /// exclusive.
    pub fn widen(&mut self, hash: u64) -> bool {
        let id = self.shards.of(hash);
        match (self.position(id), &mut self.held) {
            (Ok(_), _) => true,
            (Err(at), Guards::Set(guards)) if self.is_exclusive => {
                guards.insert(at, self.shards.cell(id).lock());
                guards[at].announce_change(self.shards.census.running_cut());
                true
            }
            _ => false,
        }
    }

    /// Adds all shards to the set. Returns false if the command is not exclusive.
    pub fn widen_all(&mut self) -> bool {
        if self.is_exclusive
            && !self.holds_all()
            && let Guards::Set(guards) = &mut self.held
        {
            self.shards.fetch_locks(self.shards.ids());
            // The locks that are held stay held, and the new list ascends like the old one.
            let mut had = std::mem::take(guards).into_iter().peekable();
            let keep_or_lock = |cell: &'k Cell| {
                had.next_if(|guard| guard.id() == cell.id).unwrap_or_else(|| cell.lock())
            };
            *guards = self.shards.cells.iter().map(keep_or_lock).collect();
            self.is_announced = false;
        }
        self.is_exclusive
    }
}

/// Panics because a handler touched an undeclared key. This is a bug, and the data may be
/// inconsistent.
#[cold]
fn undeclared(id: ShardId) -> ! {
    panic!("a command touched shard {id}, whose lock it did not take");
}

#[cfg(all(test, not(feature = "shuttle")))]
mod tests {
    use super::*;

    #[test]
    fn a_lock_set_holds_only_its_own_shards() {
        let shards = Shards::new(64);
        {
            let mut locked = shards.lock_set(&[3, 9, 63]);
            assert!(locked.holds(9) && !locked.holds(10));
            assert!(!locked.widen(10) && !locked.widen_all());
            locked.shard_mut(63).db_mut(2);
            assert_eq!(locked.shard(63).numbers(), 0..3);
            assert_eq!(locked.ids().collect::<Vec<_>>(), [3, 9, 63]);
        }
        let all = shards.lock_all();
        assert_eq!(all.each().count(), 64);
        assert!(all.holds(10) && all.holds_all());
        assert!(shards.try_lock_one(3, |_| ()).is_none());
    }

    #[test]
    #[should_panic(expected = "whose lock it did not take")]
    fn access_to_a_shard_that_is_not_locked_panics() {
        Shards::new(64).lock_set(&[5]).shard(6);
    }

    #[test]
    fn an_exclusive_command_can_lock_further_shards() {
        let shards = Shards::new(64);
        let mut locked = Locked::widening(&shards);
        assert!([9, 3, 5, 9].into_iter().all(|hash| locked.widen(hash)));
        assert_eq!(locked.ids().collect::<Vec<_>>(), [3, 5, 9]);
        locked.shard_mut(5).db_mut(1);
        assert!(locked.widen_all() && locked.holds_all() && locked.ids().eq(0..64));
        assert_eq!(locked.shard(5).numbers(), 0..2);
    }

    #[test]
    fn stamp_detects_a_clock_reading_older_than_the_last_command() {
        let shards = Shards::new(64);
        assert!(shards.lock_set(&[1]).stamp(UnixTime::from_millis(10)));
        assert!(!shards.lock_set(&[0, 1]).stamp(UnixTime::from_millis(9)));
        assert!(
            shards.lock_set(&[0, 1]).stamp(UnixTime::from_millis(9)),
            "the clock may have been set back"
        );
    }

    #[test]
    fn the_number_of_shards_grows_with_the_event_loops() {
        for (loops, count) in [(1, 64), (2, 512), (8, 512), (9, 1024), (1000, 4096)] {
            assert_eq!(Shards::for_loops(loops).count(), count);
        }
    }
}
