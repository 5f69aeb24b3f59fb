//! The progress of a shutdown.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ochre_base::clock::SteadyTime;
use ochre_keyspace::shard::Waiter;
use ochre_os::sync::{Mutex, MutexGuard};

/// Whether shutdown saves a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LastSave {
    /// Save if save points are configured.
    AsConfigured,
    /// Always save.
    Always,
    /// Never save.
    Never,
}

/// The options of a shutdown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Order {
    /// Whether to save the data.
    pub save: LastSave,
    /// Skip the wait for lagging replicas.
    pub now: bool,
    /// Shut down even if the save fails.
    pub force: bool,
    /// A cluster primary with slots refuses to shut down, unless `force` is set.
    pub safe: bool,
    /// A cluster primary asks a replica to take over.
    pub failover: bool,
}

#[derive(Debug)]
pub(crate) struct Stage {
    pub(crate) order: Order,
    /// End of the wait for replicas.
    pub(crate) deadline_ms: SteadyTime,
    /// The version of the barrier after which no write runs.
    pub(crate) barrier: u64,
    /// The final save has begun, so the shutdown can no longer be aborted.
    pub(crate) is_final: bool,
    /// Clients blocked in SHUTDOWN.
    pub(crate) waiting: Vec<Arc<Waiter>>,
}

/// The shared state of a shutdown.
#[derive(Debug, Default)]
pub struct Shutdown {
    pub(crate) on: AtomicBool,
    /// A signal has requested a shutdown that has not started yet (DEBUG PAUSE-CRON).
    pub(crate) asked: AtomicBool,
    /// The process starts again after this shutdown (DEBUG RESTART).
    pub restarts: AtomicBool,
    pub(crate) stage: Mutex<Option<Stage>>,
}

impl Shutdown {
    /// Whether a shutdown waits for replicas or makes its final save.
    pub fn has_begun(&self) -> bool {
        self.lock().is_some()
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Option<Stage>> {
        self.stage.lock()
    }

    /// Whether a shutdown waits for replicas. Cheap to call.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.on.load(Ordering::Acquire)
    }

    /// Whether the final save has begun.
    pub fn is_final(&self) -> bool {
        self.lock().as_ref().is_some_and(|stage| stage.is_final)
    }

    /// Remaining wait for replicas in milliseconds; `None` without a shutdown.
    pub(crate) fn left_ms(&self, now_ms: SteadyTime) -> Option<i64> {
        self.lock().as_ref().map(|stage| (stage.deadline_ms - now_ms).max(0))
    }

    /// Registers a client blocked in SHUTDOWN. Returns false if no shutdown is in progress.
    pub(crate) fn wait(&self, waiter: Arc<Waiter>) -> bool {
        match &mut *self.lock() {
            Some(stage) => {
                stage.waiting.retain(|other| !other.is_claimed());
                stage.waiting.push(waiter);
                true
            }
            None => false,
        }
    }
}
