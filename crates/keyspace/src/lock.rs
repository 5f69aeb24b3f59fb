//! Shards and their locking protocol.
//!
//! A key belongs to a shard by its hash. A command takes the locks of all its keys' shards at once,
//! in ascending order, runs to completion, and releases them. A [`Shard`] is reachable only through
//! [`Locked`]. No effect happens before all locks are held and none is released before the last
//! effect and the log's append, which makes every command, and every transaction, strictly
//! serialisable.
//!
//! Each lock is one word ([`ochre_base::word_lock`]): a waiter spins briefly, then parks.
//!
//! **A thread blocks on a shard lock only while it holds none.** A set is locked in ascending
//! order: the thread blocks on the first lock and only spins briefly on the others. If one stays
//! busy, it releases everything, waits for that lock and restarts. This permits one exception. A
//! script that touches an undeclared key can neither roll back nor release its locks, so it blocks
//! while holding them ([`Locked::widen`]). Only the holder of the [`ScriptLock`] may do so, and the
//! threads it waits for never block. A set that has restarted too often borrows that right, because
//! overlapping slow commands could delay it for ever.
//!
//! Global order: the script lock, shards, the log, the channels' registry, a mailbox. Taking a second
//! set while one is held is a debug panic.

use ochre_types::table::prefetch_for_write;

use crate::db::{Db, Key};
use crate::detach::{Desk, Obstacle, Whole};
use crate::shard::{DbIndex, Shard};
use crate::sync::{Mutex, MutexGuard, is_taken, lock, lock_walking, try_lock};

/// The index of a shard.
pub type ShardId = u16;

/// Restarts after which a lock set tries to take the script lock. The interleaving tests are short.
const RESTARTS: u64 = if cfg!(feature = "shuttle") { 1 } else { 4 };

/// A shard with its lock, on cache lines of its own.
#[repr(align(128))]
#[derive(Debug, Default)]
struct Cell {
    shard: Mutex<Shard>,
}

/// All shards of the keyspace, each with its own lock.
#[derive(Debug)]
pub struct Shards {
    cells: Box<[Cell]>,
    script: Mutex<()>,
    pub(crate) desk: Desk,
}

/// Permission to block on a shard lock while holding others. Acquired before any shard. No other
/// thread may detach keys meanwhile, because reattaching would wait for locks held here.
pub struct ScriptLock<'k>(
    #[expect(dead_code, reason = "held for its drop")] (Whole<'k>, MutexGuard<'k, ()>),
);

impl std::fmt::Debug for ScriptLock<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ScriptLock")
    }
}

/// A shard's ID and its lock guard.
type Guard<'k> = (ShardId, MutexGuard<'k, Shard>);

/// The held lock guards, in ascending shard order.
enum Held<'k> {
    /// A single lock: the common case.
    One([Guard<'k>; 1]),
    Set(Vec<Guard<'k>>),
}

impl<'k> Held<'k> {
    fn guards(&self) -> &[Guard<'k>] {
        match self {
            Self::One(guard) => guard,
            Self::Set(guards) => guards,
        }
    }

    fn guards_mut(&mut self) -> &mut [Guard<'k>] {
        match self {
            Self::One(guard) => guard,
            Self::Set(guards) => guards,
        }
    }

    fn into_set(self) -> Vec<Guard<'k>> {
        match self {
            Self::One([guard]) => vec![guard],
            Self::Set(guards) => guards,
        }
    }
}

/// Spin attempts on each lock after a set's first, before the set is released. Far longer than a
/// typical command holds a lock.
const TRIES: usize = if cfg!(feature = "shuttle") { 1 } else { 1000 };
/// Spin attempts on a lock before a command is deferred.
const LOOKS: usize = if cfg!(feature = "shuttle") { 1 } else { 4000 };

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
        Self {
            cells: (0..count).map(|_| Cell::default()).collect(),
            script: Mutex::new(()),
            desk: Desk::default(),
        }
    }

    /// Number of shards.
    #[inline]
    pub fn count(&self) -> usize {
        self.cells.len()
    }

    /// The ID of the shard that owns a key hash.
    #[inline]
    pub fn of(&self, hash: u64) -> ShardId {
        (hash as usize & (self.cells.len() - 1)) as ShardId
    }

    /// Prefetches the locks of these shards together, so that their cache misses overlap.
    #[inline]
    pub fn fetch_locks(&self, ids: impl Iterator<Item = ShardId>) {
        ids.for_each(|id| prefetch_for_write(&self.cells[usize::from(id)]));
    }

    /// Takes the lock of one shard.
    #[inline]
    pub fn lock_one(&self, id: ShardId) -> Locked<'_> {
        nesting::enter();
        let held = Held::One([(id, lock(&self.cells[usize::from(id)].shard))]);
        Locked { shards: self, held, all: false, counted: true }
    }

    /// Locks one shard, or fails if it stays busy after a short spin.
    #[inline]
    pub fn lock_one_soon(&self, id: ShardId) -> Result<Locked<'_>, Obstacle> {
        let guard = match try_lock(&self.cells[usize::from(id)].shard) {
            Some(guard) => guard,
            None => self.look_for(id).ok_or(Obstacle::Lock(id))?,
        };
        nesting::enter();
        Ok(Locked { shards: self, held: Held::One([(id, guard)]), all: false, counted: true })
    }

    /// Spins for a while to acquire a lock.
    #[cold]
    fn look_for(&self, id: ShardId) -> Option<MutexGuard<'_, Shard>> {
        (0..LOOKS).find_map(|_| {
            std::hint::spin_loop();
            // Unlike a try-lock, a load does not steal the cache line from the holder.
            let mutex = &self.cells[usize::from(id)].shard;
            if is_taken(mutex) { None } else { try_lock(mutex) }
        })
    }

    /// Returns an obstacle for the first of these shards whose lock stays busy, if any.
    pub fn find_taken(&self, mut ids: impl Iterator<Item = ShardId>) -> Option<Obstacle> {
        let is_held = |id: &ShardId| is_taken(&self.cells[usize::from(*id)].shard);
        let stays = |id: &ShardId| is_held(id) && self.look_for(*id).is_none();
        ids.find(stays).map(Obstacle::Lock)
    }

    /// Locks a private shard of detached keys, which no other thread can reach.
    pub(crate) fn lock_private(&self) -> Locked<'_> {
        let held = Held::One([(0, lock(&self.cells[0].shard))]);
        Locked { shards: self, held, all: false, counted: false }
    }

    /// Locks several shards. `ids` must be sorted and free of duplicates.
    pub fn lock_set(&self, ids: &[ShardId]) -> Locked<'_> {
        nesting::enter();
        debug_assert!(ids.is_sorted_by(|a, b| a < b), "a lock set is sorted: {ids:?}");
        Locked { shards: self, held: self.take(ids.iter().copied()), all: false, counted: true }
    }

    /// Locks all shards, waiting until no key is detached.
    pub fn lock_all(&self) -> Locked<'_> {
        nesting::enter();
        let ids = 0..self.count() as ShardId;
        let mut held = self.take(ids.clone());
        if self.has_detached() {
            drop(held);
            let _whole = self.whole();
            held = self.take(ids);
        }
        Locked { shards: self, held, all: true, counted: true }
    }

    /// Locks the shards in `ids`, which must ascend. Blocks only while it holds no shard, or has the
    /// script lock.
    fn take(&self, ids: impl ExactSizeIterator<Item = ShardId> + Clone) -> Held<'_> {
        let mut held = Vec::with_capacity(ids.len());
        let Some(mut busy) = ids.clone().next() else { return Held::Set(held) };
        self.fetch_locks(ids.clone());
        let mut restarts = 0;
        loop {
            if restarts >= RESTARTS
                && let Some(_right) = try_lock(&self.script)
            {
                held.extend(ids.map(|id| (id, lock(&self.cells[usize::from(id)].shard))));
                return Held::Set(held);
            }
            restarts += 1;
            let mut waited_for = Some(lock(&self.cells[usize::from(busy)].shard));
            let first = busy;
            let taken = ids.clone().all(|id| {
                let guard = match id == first {
                    true => waited_for.take(),
                    false => self.insist(id),
                };
                busy = id;
                guard.is_some_and(|guard| {
                    held.push((id, guard));
                    true
                })
            });
            if taken {
                return Held::Set(held);
            }
            held.clear();
        }
    }

    /// Spins on a shard's lock for a bounded number of attempts.
    #[inline]
    fn insist(&self, id: ShardId) -> Option<MutexGuard<'_, Shard>> {
        let mutex = &self.cells[usize::from(id)].shard;
        (0..TRIES).find_map(|_| {
            let guard = try_lock(mutex);
            if guard.is_none() {
                std::hint::spin_loop();
            }
            guard
        })
    }

    /// Acquires the script lock, which permits widening a lock set. The caller holds no shard.
    pub fn script_lock(&self) -> ScriptLock<'_> {
        let right = lock(&self.script);
        ScriptLock((self.whole(), right))
    }

    /// Acquires the script lock, or fails if it stays busy.
    pub fn script_lock_soon(&self) -> Result<ScriptLock<'_>, Obstacle> {
        let right = (0..TRIES).find_map(|_| {
            std::hint::spin_loop();
            try_lock(&self.script)
        });
        let right = right.ok_or(Obstacle::Script)?;
        Ok(ScriptLock((self.try_whole()?, right)))
    }

    pub(crate) fn is_script_lock_free(&self) -> bool {
        !is_taken(&self.script)
    }

    /// Returns an empty lock set, for a command that visits shards one at a time.
    pub fn lock_none(&self) -> Locked<'_> {
        Locked { shards: self, held: Held::Set(Vec::new()), all: false, counted: false }
    }

    /// Runs `visit` under one shard's lock. The caller must hold no shard lock.
    pub fn visit<R>(&self, id: ShardId, visit: impl FnOnce(&mut Shard) -> R) -> R {
        visit(&mut lock(&self.cells[usize::from(id)].shard))
    }

    /// Runs `visit` under one shard's lock for the snapshot thread. Waits that it causes are
    /// counted separately.
    pub fn visit_walking<R>(&self, id: ShardId, visit: impl FnOnce(&mut Shard) -> R) -> R {
        visit(&mut lock_walking(&self.cells[usize::from(id)].shard))
    }

    /// Runs `run` only if the shard's lock is free. For optional work such as prefetching and
    /// maintenance.
    #[inline]
    pub fn try_lock_one<R>(&self, id: ShardId, run: impl FnOnce(&mut Shard) -> R) -> Option<R> {
        try_lock(&self.cells[usize::from(id)].shard).map(|mut shard| run(&mut shard))
    }
}

/// A set of locked shards. Dropping it releases the locks.
pub struct Locked<'k> {
    shards: &'k Shards,
    held: Held<'k>,
    all: bool,
    /// This set is registered as the thread's only lock set.
    counted: bool,
}

impl std::fmt::Debug for Locked<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Locked")
            .field("held", &self.held.guards().len())
            .field("all", &self.all)
            .finish()
    }
}

impl<'k> Locked<'k> {
    pub(crate) fn shards(&self) -> &'k Shards {
        self.shards
    }

    /// The index of a shard's lock in the set.
    fn at(&self, id: ShardId) -> usize {
        if self.all {
            return usize::from(id);
        }
        match self.held.guards().binary_search_by_key(&id, |(id, _)| *id) {
            Ok(at) => at,
            Err(_) => undeclared(id),
        }
    }

    /// Whether the lock of the shard of `hash` is held.
    pub fn holds(&self, hash: u64) -> bool {
        let id = self.shards.of(hash);
        self.all || self.held.guards().iter().any(|(held, _)| *held == id)
    }

    /// Whether all locks are held.
    pub fn holds_all(&self) -> bool {
        self.all
    }

    /// Borrows the shard that owns `hash`. Its lock must be in this set.
    #[inline]
    pub fn shard(&self, hash: u64) -> &Shard {
        let id = self.shards.of(hash);
        match &self.held {
            Held::One([(held, shard)]) if *held == id => shard,
            held => &held.guards()[self.at(id)].1,
        }
    }

    /// Mutably borrows the shard that owns `hash`. Its lock must be in this set.
    #[inline]
    pub fn shard_mut(&mut self, hash: u64) -> &mut Shard {
        let id = self.shards.of(hash);
        let at = match &self.held {
            Held::One([(held, _)]) if *held == id => 0,
            _ => self.at(id),
        };
        &mut self.held.guards_mut()[at].1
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
    pub fn each(&self) -> impl Iterator<Item = &Shard> {
        self.held.guards().iter().map(|(_, shard)| &**shard)
    }

    /// Iterates mutably over the locked shards in ascending order.
    pub fn each_mut(&mut self) -> impl Iterator<Item = &mut Shard> {
        self.held.guards_mut().iter_mut().map(|(_, shard)| &mut **shard)
    }

    /// Adds the shard of `hash` to the set, blocking while the other locks are held. The script
    /// lock makes this deadlock-free.
    pub fn widen(&mut self, hash: u64, _right: &ScriptLock<'_>) {
        let id = self.shards.of(hash);
        if self.all {
            return;
        }
        if let Err(at) = self.held.guards().binary_search_by_key(&id, |(id, _)| *id) {
            self.count();
            let mut held = self.take_held();
            held.insert(at, (id, lock(&self.shards.cells[usize::from(id)].shard)));
            self.held = Held::Set(held);
        }
    }

    /// Extends the lock set to all shards.
    pub fn widen_all(&mut self, _right: &ScriptLock<'_>) {
        if self.all {
            return;
        }
        self.count();
        let mut had = self.take_held().into_iter().peekable();
        let held = (0..)
            .zip(&self.shards.cells)
            .map(|(id, cell)| match had.next_if(|(held, _)| *held == id) {
                Some(held) => held,
                None => (id, lock(&cell.shard)),
            })
            .collect();
        self.held = Held::Set(held);
        self.all = true;
    }

    /// Takes the guards out, so that the set can be extended.
    fn take_held(&mut self) -> Vec<Guard<'k>> {
        std::mem::replace(&mut self.held, Held::Set(Vec::new())).into_set()
    }

    /// Registers an initially empty set as this thread's lock set.
    fn count(&mut self) {
        if !self.counted {
            nesting::enter();
            self.counted = true;
        }
    }

    /// Ids of the shards held, in order.
    pub fn ids(&self) -> impl Iterator<Item = ShardId> + '_ {
        self.held.guards().iter().map(|(id, _)| *id)
    }
}

impl Drop for Locked<'_> {
    fn drop(&mut self) {
        if self.counted {
            nesting::leave();
        }
    }
}

/// Panics because a handler touched an undeclared key. This is a bug, and the data may be
/// inconsistent.
#[cold]
fn undeclared(id: ShardId) -> ! {
    panic!("a command touched shard {id}, whose lock it did not take");
}

/// Checks in debug builds that a thread holds at most one lock set.
mod nesting {
    #[cfg(all(debug_assertions, not(feature = "shuttle")))]
    thread_local! {
        static DEPTH: std::cell::Cell<u32> = const { std::cell::Cell::new(0) };
    }

    #[inline]
    pub(super) fn enter() {
        #[cfg(all(debug_assertions, not(feature = "shuttle")))]
        DEPTH.with(|depth| {
            assert_eq!(depth.get(), 0, "shard locks are taken all at once, never nested");
            depth.set(1);
        });
    }

    #[inline]
    pub(super) fn leave() {
        #[cfg(all(debug_assertions, not(feature = "shuttle")))]
        DEPTH.with(|depth| depth.set(0));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_set_reaches_its_shards_and_no_others() {
        let shards = Shards::new(64);
        {
            let mut locked = shards.lock_set(&[3, 9, 63]);
            assert!(locked.holds(9) && !locked.holds(10));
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
    fn an_undeclared_shard_is_a_crash() {
        let shards = Shards::new(64);
        let locked = shards.lock_one(5);
        locked.shard(6);
    }

    #[cfg(debug_assertions)]
    #[test]
    #[should_panic(expected = "never nested")]
    fn nesting_is_a_crash_in_debug_builds() {
        let shards = Shards::new(64);
        let _first = shards.lock_one(1);
        let _second = shards.lock_one(2);
    }

    /// One of two shards is always busy, until the set keeps the other one.
    #[test]
    fn overlapping_holders_do_not_starve_a_set() {
        let shards = Shards::new(64);
        let take = |at: usize| {
            (0..200).find_map(|_| {
                std::thread::sleep(std::time::Duration::from_millis(1));
                try_lock(&shards.cells[at].shard)
            })
        };
        std::thread::scope(|scope| {
            let mut busy = take(1);
            scope.spawn(|| drop(shards.lock_all()));
            let is_kept = (0..5000).any(|round| {
                busy = take(2 - round % 2);
                busy.is_none()
            });
            assert!(is_kept);
        });
    }

    #[test]
    fn a_set_widens() {
        let shards = Shards::new(64);
        let right = shards.script_lock();
        let mut locked = shards.lock_set(&[3, 9]);
        locked.widen(5, &right);
        locked.widen(9, &right);
        assert_eq!(locked.ids().collect::<Vec<_>>(), [3, 5, 9]);
        locked.shard_mut(5).db_mut(1);
        locked.widen_all(&right);
        assert!(locked.holds_all() && locked.ids().eq(0..64));
        assert_eq!(locked.shard(5).numbers(), 0..2);
        drop(locked);
        let mut none = shards.lock_none();
        none.widen(7, &right);
        assert!(none.holds(7) && shards.try_lock_one(7, |_| ()).is_none());
    }

    #[test]
    fn loops_choose_the_number_of_shards() {
        for (loops, count) in [(1, 64), (2, 512), (8, 512), (9, 1024), (1000, 4096)] {
            assert_eq!(Shards::for_loops(loops).count(), count);
        }
    }
}
