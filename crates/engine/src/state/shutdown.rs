//! The progress of a shutdown that waits for replicas.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ochre_keyspace::shard::Waiter;

/// Whether the end of the process takes a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LastSave {
    /// When there are save points.
    AsConfigured,
    /// In any case.
    Always,
    /// In no case.
    Never,
}

/// What was asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Order {
    /// What becomes of the data.
    pub save: LastSave,
    /// Replicas are not waited for.
    pub now: bool,
    /// The server goes although its data could not be saved.
    pub force: bool,
    /// A cluster primary asks a replica to take over.
    pub failover: bool,
}

#[derive(Debug)]
pub(crate) struct Stage {
    pub(crate) order: Order,
    /// When the replicas are no longer waited for, in Unix milliseconds.
    pub(crate) deadline_ms: i64,
    /// Clients that asked for it.
    pub(crate) waiting: Vec<Arc<Waiter>>,
}

/// See the module's head.
#[derive(Debug, Default)]
pub struct Shutdown {
    pub(crate) on: AtomicBool,
    /// A signal has asked for the end, and nobody has begun it yet (DEBUG PAUSE-CRON).
    pub(crate) asked: AtomicBool,
    pub(crate) stage: Mutex<Option<Stage>>,
}

impl Shutdown {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Option<Stage>> {
        self.stage.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether replicas are being waited for: a cheap look.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.on.load(Ordering::Acquire)
    }

    /// How much longer they are waited for, in milliseconds; none when they are not.
    pub(crate) fn left_ms(&self, now_ms: i64) -> Option<i64> {
        self.lock().as_ref().map(|stage| (stage.deadline_ms - now_ms).max(0))
    }

    /// A client waits for the end. False when there is nothing to wait for by now.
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
