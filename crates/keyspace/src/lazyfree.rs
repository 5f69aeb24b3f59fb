//! Lazy freeing: large values are queued to a background thread that drops them.

use std::sync::atomic::{AtomicU64, Ordering};

use ochre_os::channel::{Receiver, Sender, channel};
use ochre_os::process::Local;
use ochre_types::value::Value;

use crate::db::Db;

/// Values with at most this many allocations are freed immediately, which is cheaper than waking a
/// thread.
const EFFORT_MIN: usize = 64;

/// An object queued for lazy freeing.
#[derive(Debug)]
pub enum Garbage {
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
static FREED: Local<AtomicU64> = Local::new(AtomicU64::new(0));

impl LazyFree {
    /// Creates a handle that frees objects immediately, on the calling thread.
    pub fn inline() -> Self {
        Self { queue: None }
    }

    /// Creates a handle and the queue for [`drain`]. The queue is unbounded, but queued objects
    /// count towards `maxmemory`.
    pub fn with_thread() -> (Self, Receiver<Garbage>) {
        let (queue, receiver) = channel();
        (Self { queue: Some(queue) }, receiver)
    }

    /// Frees a value in the background, or immediately if it is small or there is no lazy-free
    /// thread.
    pub fn free(&self, value: Option<Value>) {
        let Some(value) = value else { return };
        if value.free_effort() > EFFORT_MIN {
            self.send(Garbage::Value(value));
        }
    }

    /// Frees a database.
    pub fn free_db(&self, db: Db) {
        if !db.is_empty() {
            self.send(Garbage::Db(Box::new(db)));
        }
    }

    fn send(&self, garbage: Garbage) {
        if let Some(queue) = &self.queue {
            PENDING.get().fetch_add(garbage.objects(), Ordering::Relaxed);
            // If the thread has exited, drop the value here.
            if let Err(back) = queue.send(garbage) {
                PENDING.get().fetch_sub(back.0.objects(), Ordering::Relaxed);
            }
        }
    }
}

impl Garbage {
    fn objects(&self) -> u64 {
        match self {
            Garbage::Value(_) => 1,
            Garbage::Db(db) => db.len() as u64,
        }
    }
}

/// The lazy-free thread's main function: drops objects until all senders are gone.
pub fn drain(queue: &Receiver<Garbage>) {
    while let Ok(garbage) = queue.recv() {
        let objects = garbage.objects();
        drop(garbage);
        PENDING.get().fetch_sub(objects, Ordering::Relaxed);
        FREED.get().fetch_add(objects, Ordering::Relaxed);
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
