//! The snapshot: the keyspace as it was at one moment, without a fork and without a pause.
//!
//! **The cut** takes all locks for a moment and flips every database's *mark*. Each entry carries a
//! mark of one bit; one that differs from its database's belongs to the cut and has not been
//! captured. From then on:
//!
//! - a change to an entry of the cut (write, edit, removal: the mutators of [`crate::db::Db`])
//!   captures it first and sets its mark;
//! - a new entry gets the current mark, so it is not part of the snapshot;
//! - cold values are claimed in the order of the disk ([`Walker::claim`]), as far as that finds them;
//! - the snapshot thread scans each arena, a few pages per lock acquisition, and captures the
//!   unchanged entries; compaction is suspended, so uncaptured entries do not move;
//! - a flushed database is kept as an orphan until it has been scanned.
//!
//! A small value is captured by copying its bytes, and a cold one by holding its record. A collection larger than a page is only *opened*
//! ([`ochre_types::capture`]) in O(1), and the snapshot thread captures it in parts. The collection
//! itself preserves elements that change ahead of the scan. The `open` module tracks open keys
//! through deletes, renames and flushes.
//!
//! Each entry of the cut is thus captured exactly once (I9), by a writer or the scan, whichever is
//! first. The only state is the mark bit and the open keys. Reads never capture. The next cut needs
//! all marks to agree again, so a cancelled snapshot is still scanned to its end, discarding the
//! captures.
//!
//! Two alternatives were rejected. Versioned table buckets would cost memory for every entry. Pages
//! shared with the snapshot would copy a whole page per changed element, and need reference counts
//! on the hot path.
//!
//! Costs: the cut is O(shards x databases). The first change to an entry copies at most one small
//! value; a change to an open collection copies one element. Extra memory holds captured data until
//! the sink takes it, and the pre-images of open collections. The snapshot thread holds a lock only
//! to copy memory; [`LockTimes`] measures for how long. Each of its steps is a [`Working`] span, because
//! the copies of one large element would otherwise count against `maxmemory` until they are written.

mod open;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use ochre_base::clock::Ticks;
use ochre_base::memory::Working;
use ochre_cold::{Hold, Record};
use ochre_types::arena::{Page, Ref};
use ochre_types::capture::Part;
use ochre_types::value::Value;

pub use self::open::Ticket;
pub(crate) use self::open::{Next, Opens, ValueLocation};
use crate::db::{Db, Stored};
use crate::entry::Entry;
use crate::lock::{Locked, ShardId, Shards};
use crate::shard::{DbIndex, Shard};

/// The reason why an entry is copied into a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum By {
    /// A write to the entry.
    Change,
    /// The snapshot thread's scan.
    Walk,
}

/// A sink for a snapshot's entries.
pub trait Capture: Send + Sync {
    /// Copies a small entry, or a string or sketch of any size, into the snapshot. `db` is its
    /// database when the snapshot began. Runs under the shard lock, so it may take only leaf locks.
    fn take(&self, db: DbIndex, entry: &Entry<'_>, stored: Stored<'_>, by: By);

    /// Like [`Capture::take`], for a cold value. The snapshot thread reads it later.
    fn take_cold(&self, db: DbIndex, entry: &Entry<'_>, hold: Hold, by: By);

    /// Captures the `live` entries of an arena page. Locking is as for [`Capture::take`]. Snapshot
    /// thread only.
    fn take_page(&self, db: DbIndex, page: &Page<'_>);

    /// Whether the snapshot still needs entries; false once it was aborted.
    fn is_wanted(&self) -> bool;

    /// Starts a key that is copied into the snapshot incrementally. Such keys never interleave.
    /// Called by the snapshot thread with no lock held.
    fn begin(&self, key: &Ticket);

    /// Adds the next part of the current key's value to the snapshot.
    fn part(&self, part: Part);

    /// Finishes the current key.
    fn end(&self);

    /// Aborts the snapshot because part of it was lost.
    fn give_up(&self);
}

/// State of a running snapshot, shared by all databases.
pub(crate) struct Shared {
    pub(crate) capture: Arc<dyn Capture>,
    /// Number of keys that the snapshot has only partly copied.
    open: AtomicUsize,
}

/// A database's part of a snapshot in progress.
pub(crate) struct Walk {
    pub(crate) db: DbIndex,
    pub(crate) shared: Arc<Shared>,
    /// Start of the next arena page to scan.
    pub(crate) next: Ref,
}

impl Walk {
    pub(crate) fn new(db: DbIndex, shared: Arc<Shared>) -> Self {
        Self { db, shared, next: Ref::FIRST }
    }
}

/// Starts a point-in-time snapshot under all locks. `at_cut` runs while they are held, to read the
/// data and log offset, and returns the sink for the entries. No other snapshot may be running.
pub fn cut<R>(
    shards: &Shards,
    at_cut: impl FnOnce(&Locked<'_>) -> (Arc<dyn Capture>, R),
) -> (Walker, R) {
    let mut locked = shards.lock_all();
    let (capture, result) = at_cut(&locked);
    let shared = Arc::new(Shared { capture, open: AtomicUsize::new(0) });
    // Prefetch, so that the cache misses overlap.
    for (_, db) in locked.each().flat_map(Shard::dbs) {
        db.fetch_for_walk();
    }
    let mut dbs = BTreeSet::new();
    for shard in locked.each_mut() {
        debug_assert!(!shard.dbs().any(|(_, db)| db.is_walked()), "one snapshot at a time");
        shard.begin_walk(&shared);
        dbs.extend(shard.dbs().filter(|(_, db)| db.is_walked()).map(|(index, _)| index));
    }
    (Walker { shared, dbs: dbs.into_iter().collect() }, result)
}

/// Target limit for the snapshot thread's lock hold time, in nanoseconds (I10).
pub const LONG_NS: u64 = 50_000;

/// Lock hold statistics of the snapshot thread.
#[derive(Debug, Clone, Copy, Default)]
pub struct LockTimes {
    /// Number of lock acquisitions.
    pub count: u64,
    /// Longest lock hold time, in nanoseconds.
    pub longest_ns: u64,
    /// Total hold time in nanoseconds.
    pub total_ns: u64,
    /// Number of times that a lock was held for longer than [`LONG_NS`], usually because of
    /// preemption.
    pub long: u64,
}

/// A started snapshot, which must be scanned to completion.
#[derive(Clone)]
pub struct Walker {
    shared: Arc<Shared>,
    /// Databases that had keys when the snapshot began, in order.
    dbs: Arc<[DbIndex]>,
}

impl std::fmt::Debug for Walker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Walker").field("open", &self.shared.open).finish()
    }
}

/// Context of a snapshot scan.
struct Turn<'a> {
    shards: &'a Shards,
    clock_ns: &'a dyn Fn() -> Ticks,
    /// Callback that runs between lock acquisitions, with no lock held.
    between: &'a mut dyn FnMut(),
    holds: LockTimes,
    /// The span of the present step, which owns its copies until `between` has written them.
    step: Option<Working>,
}

impl Turn<'_> {
    /// Lets the sink write what the step has copied, and begins the next step.
    fn end_step(&mut self) {
        (self.between)();
        // The old span must end first, because spans nest.
        self.step = None;
        self.step = Some(Working::begin());
    }

    fn visit<R>(&mut self, id: ShardId, visit: impl FnOnce(&mut Shard) -> R) -> R {
        let clock_ns = self.clock_ns;
        let (held_ns, result) = self.shards.visit_walking(id, |shard| {
            let began = clock_ns();
            let result = visit(shard);
            ((clock_ns() - began), result)
        });
        self.holds.count += 1;
        self.holds.total_ns += held_ns;
        self.holds.longest_ns = self.holds.longest_ns.max(held_ns);
        self.holds.long += u64::from(held_ns > LONG_NS);
        result
    }
}

impl Walker {
    /// Gives `take` the entry whose stub refers to `record`, if the snapshot still needs it. The entry then counts as
    /// captured. Any thread may call this, until [`Walker::walk`] begins.
    pub fn claim<R>(
        &self,
        shards: &Shards,
        record: &Record<'_>,
        take: impl Fn(DbIndex, &Entry<'_>, Hold) -> R,
    ) -> Option<R> {
        shards.visit_walking(shards.of(record.hash), |shard| {
            shard.dbs_mut().find_map(|(_, db)| db.claim(record.hash, record.address, &take))
        })
    }

    /// Copies the keys that writers have opened so far, whose old values take memory until then. `between` runs as in
    /// [`Walker::walk`], and at least once.
    pub fn close_open_keys(&self, shards: &Shards, mut between: impl FnMut()) {
        let holds = LockTimes::default();
        let step = Some(Working::begin());
        let mut turn =
            Turn { shards, clock_ns: &|| Ticks::ZERO, between: &mut between, holds, step };
        shards.ids().for_each(|id| self.close_keys(id, &mut turn));
        turn.end_step();
    }

    /// Copies all remaining entries into the snapshot. `between` runs between lock acquisitions,
    /// with no lock held. `clock_ns` measures lock hold times.
    pub fn walk(
        &self,
        shards: &Shards,
        clock_ns: &dyn Fn() -> Ticks,
        mut between: impl FnMut(),
    ) -> LockTimes {
        let holds = LockTimes::default();
        let step = Some(Working::begin());
        let mut turn = Turn { shards, clock_ns, between: &mut between, holds, step };

        // One database after another, so that a file has few sections.
        for &db in &*self.dbs {
            for id in 0..shards.count() as ShardId {
                self.walk_db(db, id, &mut turn);
            }
        }
        // Finish keys that moved to an already scanned shard.
        while self.shared.open.load(Ordering::Acquire) > 0 {
            for id in 0..shards.count() as ShardId {
                self.close_keys(id, &mut turn);
            }
            turn.end_step();
        }
        turn.holds
    }

    /// Copies the remaining entries of one database in one shard into the snapshot.
    fn walk_db(&self, db: DbIndex, id: ShardId, turn: &mut Turn<'_>) {
        loop {
            let (next, orphan) = turn.visit(id, |shard| (shard.walk(db), shard.take_orphan()));
            // Prefetch while the current captures are written, to shorten the next lock hold.
            if let Some(next) = next {
                next.fetch();
            }
            if let Some((_held, orphan)) = orphan {
                self.walk_orphan(orphan, turn);
            }
            self.close_keys(id, turn);
            turn.end_step();
            if next.is_none() {
                return;
            }
        }
    }

    /// Scans a flushed database. No lock is needed, because no other thread can reach it.
    fn walk_orphan(&self, mut orphan: Db, turn: &mut Turn<'_>) {
        loop {
            let next = orphan.walk();
            for (ticket, value) in orphan.take_open_values() {
                self.close_value(ticket, value, turn);
            }
            turn.end_step();
            if next.is_none() {
                return;
            }
        }
    }

    /// Finishes copying all partly snapshotted keys of one shard.
    fn close_keys(&self, id: ShardId, turn: &mut Turn<'_>) {
        if self.shared.open.load(Ordering::Relaxed) == 0 {
            return;
        }
        while let Some(next) = turn.visit(id, |shard| shard.next_open()) {
            match next {
                Next::Taken(ticket, value) => self.close_value(ticket, value, turn),
                Next::Live(ticket, location) => self.close_live(ticket, id, location, turn),
            }
        }
    }

    /// Finishes copying a deleted value, which the snapshot thread now owns.
    fn close_value(&self, ticket: Arc<Ticket>, mut value: Value, turn: &mut Turn<'_>) {
        let capture = &self.shared.capture;
        if capture.is_wanted() {
            capture.begin(&ticket);
            self.rest_of_value(&mut value, turn);
            ticket.close();
        }
    }

    fn rest_of_value(&self, value: &mut Value, turn: &mut Turn<'_>) {
        let capture = &self.shared.capture;
        while capture.is_wanted() {
            let step = value.capture_step();
            for part in step.parts {
                capture.part(part);
            }
            turn.end_step();
            if step.is_last {
                return capture.end();
            }
        }
    }

    /// Finishes copying a live value into the snapshot. The value may change, move or be deleted
    /// between steps.
    fn close_live(
        &self,
        ticket: Arc<Ticket>,
        mut id: ShardId,
        mut location: ValueLocation,
        turn: &mut Turn<'_>,
    ) {
        let capture = &self.shared.capture;
        let mut has_begun = false;

        loop {
            if !capture.is_wanted() {
                let remains = turn.visit(id, |shard| shard.end_open(location, &ticket));
                if remains.is_some() {
                    return;
                }
            } else if let Some(step) = turn.visit(id, |shard| shard.step(location, &ticket)) {
                if !has_begun {
                    has_begun = true;
                    capture.begin(&ticket);
                }
                for part in step.parts {
                    capture.part(part);
                }
                if step.is_last {
                    capture.end();
                    turn.end_step();
                    return ticket.close();
                }
                turn.end_step();
                continue;
            }

            // The value has left its location since the last step: it was moved or deleted.
            match self.find(&ticket, turn) {
                Some((at, Next::Live(_, new))) => {
                    id = at;
                    location = new;
                }
                Some((_, Next::Taken(_, mut value))) => {
                    if capture.is_wanted() {
                        if !has_begun {
                            capture.begin(&ticket);
                        }
                        self.rest_of_value(&mut value, turn);
                        ticket.close();
                    }
                    return;
                }
                // The value is moving between shards, since another reference to the ticket exists.
                None if Arc::strong_count(&ticket) > 1 => {}
                None => return capture.give_up(),
            }
        }
    }

    /// Finds the current location of a partly snapshotted value.
    fn find(&self, ticket: &Arc<Ticket>, turn: &mut Turn<'_>) -> Option<(ShardId, Next)> {
        (0..turn.shards.count() as ShardId).find_map(|id| {
            let found = turn.visit(id, |shard| shard.find_open(ticket))?;
            Some((id, found))
        })
    }
}

#[cfg(test)]
mod tests;
