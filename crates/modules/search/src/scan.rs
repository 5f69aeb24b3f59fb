//! The progress of the scan that finds the keys that existed before an index, or before a change of
//! its definition.
//!
//! A shard's cursor moves only under that shard's lock.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::SeqCst};

use ochre_keyspace::lock::ShardId;
use ochre_keyspace::shard::Shard;
use ochre_types::value::Type;

use crate::queue::Queue;

/// The cursor of a shard that is done.
const SCANNED: u64 = u64::MAX;
/// Maximum number of steps under one hold of a shard's lock. A step visits about ten keys.
const STEPS_MAX: usize = 50;
/// The scan pauses while so many of its keys wait in the queue.
pub(crate) const FOUND_MAX: usize = 256;

#[derive(Debug)]
pub(crate) struct Scan {
    cursors: Box<[AtomicU64]>,
    shards_left: AtomicUsize,
    /// The shard at which [`Scan::next_shard`] begins to look.
    next: AtomicUsize,
    is_paused: AtomicBool,
}

impl Scan {
    /// A scan of so many shards that has not begun.
    pub(crate) fn new(shards: usize) -> Self {
        Self {
            cursors: (0..shards).map(|_| AtomicU64::new(0)).collect(),
            shards_left: AtomicUsize::new(shards),
            next: AtomicUsize::new(0),
            is_paused: AtomicBool::new(false),
        }
    }

    /// Begins the scan of a shard anew, or counts it as done. The caller holds the shard.
    pub(crate) fn reset(&self, id: ShardId, is_done: bool) {
        self.set_cursor(id, if is_done { SCANNED } else { 0 });
    }

    fn set_cursor(&self, id: ShardId, cursor: u64) {
        let old = self.cursors[usize::from(id)].swap(cursor, SeqCst);
        match (old == SCANNED, cursor == SCANNED) {
            (true, false) => drop(self.shards_left.fetch_add(1, SeqCst)),
            (false, true) => drop(self.shards_left.fetch_sub(1, SeqCst)),
            _ => {}
        }
    }

    /// Whether all keys have been listed in the queue.
    pub(crate) fn is_done(&self) -> bool {
        self.shards_left.load(SeqCst) == 0
    }

    /// Whether the scan waits for memory.
    pub(crate) fn is_paused(&self) -> bool {
        self.is_paused.load(SeqCst)
    }

    /// Sets [`Scan::is_paused`], and returns its old value.
    pub(crate) fn set_paused(&self, is_paused: bool) -> bool {
        self.is_paused.swap(is_paused, SeqCst)
    }

    /// The share of the keys that are listed, from 0 to 1.
    pub(crate) fn progress(&self) -> f64 {
        1.0 - self.shards_left.load(SeqCst) as f64 / self.cursors.len() as f64
    }

    /// The shard to scan next; `None` if all are done.
    pub(crate) fn next_shard(&self) -> Option<ShardId> {
        if self.is_done() {
            return None;
        }
        let first = self.next.load(SeqCst);
        let mut all = (first..self.cursors.len()).chain(0..first);
        let found = all.find(|at| self.cursors[*at].load(SeqCst) != SCANNED)?;
        self.next.store(found, SeqCst);
        Some(found as ShardId)
    }

    /// Leaves a busy shard for later.
    pub(crate) fn defer(&self, id: ShardId) {
        self.next.store(usize::from(id) + 1, SeqCst);
    }

    /// Lists the next keys of a shard in the queue.
    pub(crate) fn advance(&self, id: ShardId, shard: &Shard, queue: &Queue) {
        let mut cursor = self.cursors[usize::from(id)].load(SeqCst);
        for _ in 0..STEPS_MAX {
            if cursor == SCANNED || queue.found() >= FOUND_MAX {
                break;
            }
            let next = shard.view(0).scan(cursor, |key| {
                if queue.covers(key.name) && matches!(key.kind(), Type::Hash | Type::Module(_)) {
                    queue.note_found(key.name);
                }
            });
            cursor = if next == 0 { SCANNED } else { next };
        }
        self.set_cursor(id, cursor);
    }
}
