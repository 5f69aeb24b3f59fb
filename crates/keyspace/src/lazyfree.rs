//! Lazy freeing: large values are queued to a background thread that drops them.
//!
//! Queued memory does not count towards `maxmemory`, so that no key is evicted in its place. If the
//! thread falls behind by more than all data, further values count again. That limits the queue.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use ochre_base::ledger::{Held, holder};
use ochre_base::memory::{self, Working};
use ochre_os::channel::{Receiver, Sender, channel};
use ochre_os::process::Local;
use ochre_types::value::Value;

use crate::db::Db;

/// Values with at most this many allocations are freed immediately, which is cheaper than waking a
/// thread.
const EFFORT_MIN: usize = 64;

/// An object queued for lazy freeing, whose memory is excluded from `maxmemory`.
#[derive(Debug)]
pub struct Garbage {
    object: Object,
    size: Held<holder::Garbage>,
}

#[derive(Debug)]
enum Object {
    /// A deleted or overwritten large value.
    Value(Value),
    /// A database's part in one shard, after a flush.
    Db(Box<Db>),
}

/// A thread's handle to the lazy-free queue.
#[derive(Debug, Clone)]
pub struct LazyFree {
    queue: Option<Sender<Garbage>>,
}

/// Number of objects waiting to be freed (`lazyfree_pending_objects` in INFO).
static PENDING: Local<AtomicU64> = Local::new(AtomicU64::new(0));
/// Bytes of the objects waiting to be freed, as far as they are excluded from `maxmemory`.
static PENDING_BYTES: Local<AtomicUsize> = Local::new(AtomicUsize::new(0));
static FREED: Local<AtomicU64> = Local::new(AtomicU64::new(0));

impl LazyFree {
    /// Creates a handle that frees objects immediately, on the calling thread.
    pub fn inline() -> Self {
        Self { queue: None }
    }

    /// Creates a handle and the queue for [`drain`].
    pub fn with_thread() -> (Self, Receiver<Garbage>) {
        let (queue, receiver) = channel();
        (Self { queue: Some(queue) }, receiver)
    }

    /// Frees a value in the background, or immediately if it is small or there is no lazy-free
    /// thread.
    pub fn free(&self, value: Option<Value>) {
        let Some(value) = value else { return };
        if value.free_effort() > EFFORT_MIN {
            // Once the queue holds more than all data, values count against `maxmemory` again. That
            // bounds the queue.
            let is_behind = PENDING_BYTES.get().load(Ordering::Relaxed) > memory::counted();
            let bytes = if is_behind { 0 } else { value.heap_bytes() };
            self.send(Object::Value(value), bytes);
        }
    }

    /// Frees a database.
    pub fn free_db(&self, db: Db) {
        if !db.is_empty() {
            let bytes = db.estimated_bytes();
            self.send(Object::Db(Box::new(db)), bytes);
        }
    }

    fn send(&self, object: Object, bytes: usize) {
        let Some(queue) = &self.queue else { return };
        PENDING.get().fetch_add(object.count(), Ordering::Relaxed);
        PENDING_BYTES.get().fetch_add(bytes, Ordering::Relaxed);
        // If the thread has exited, drop the value here.
        if let Err(back) = queue.send(Garbage { object, size: Held::new(bytes) }) {
            back.0.free();
        }
    }
}

impl Object {
    fn count(&self) -> u64 {
        match self {
            Self::Value(_value) => 1,
            Self::Db(db) => db.len() as u64,
        }
    }
}

impl Garbage {
    /// Frees the object. Returns the number of its keys.
    fn free(self) -> u64 {
        // The memory and its declaration end in one step.
        let working = Working::begin();
        let count = self.object.count();
        let bytes = self.size.bytes();
        drop(self);
        drop(working);
        PENDING_BYTES.get().fetch_sub(bytes, Ordering::Relaxed);
        PENDING.get().fetch_sub(count, Ordering::Relaxed);
        count
    }
}

/// The lazy-free thread's main function: drops objects until all senders are gone.
pub fn drain(queue: &Receiver<Garbage>) {
    while let Ok(garbage) = queue.recv() {
        FREED.get().fetch_add(garbage.free(), Ordering::Relaxed);
    }
}

/// Number of objects waiting to be freed.
pub fn pending() -> u64 {
    PENDING.get().load(Ordering::Relaxed)
}

/// Number of objects freed in the background so far.
pub fn freed() -> u64 {
    FREED.get().load(Ordering::Relaxed)
}

/// Resets [`freed`] (CONFIG RESETSTAT).
pub fn reset_freed() {
    FREED.get().store(0, Ordering::Relaxed);
}
