//! The progress of a FAILOVER.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use ochre_base::clock::SteadyTime;
use ochre_os::sync::{Mutex, MutexGuard};

use crate::state::primary_link::Primary;

/// The options of FAILOVER.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct FailoverRequest {
    /// The target replica; `None` for the first that catches up.
    pub(crate) target: Option<Primary>,
    /// The target takes over at the timeout even if it lags.
    pub(crate) force: bool,
    /// The deadline.
    pub(crate) deadline_ms: Option<SteadyTime>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Stage {
    Waiting(FailoverRequest),
    InProgress,
}

/// The shared state of FAILOVER.
#[derive(Debug, Default)]
pub struct Failover {
    pub(crate) on: AtomicBool,
    pub(crate) stage: Mutex<Option<Stage>>,
    /// The version of the barrier after which no write runs.
    pub(crate) barrier: AtomicU64,
    role: Mutex<()>,
}

/// The exclusive right to change the server's role or the stage of a failover.
pub type RoleChange<'a> = MutexGuard<'a, ()>;

impl Failover {
    /// Waits for any other role change to end. The caller must hold no shard lock.
    pub fn change_role(&self) -> RoleChange<'_> {
        self.role.lock()
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Option<Stage>> {
        self.stage.lock()
    }

    /// Whether a failover is in progress. Cheap to call.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.on.load(Ordering::Acquire)
    }

    /// Whether the failover has reached the stage that asks the new primary to take over.
    pub fn is_in_progress(&self) -> bool {
        *self.lock() == Some(Stage::InProgress)
    }

    /// The state's name in INFO.
    pub(crate) fn name(&self) -> &'static str {
        match *self.lock() {
            None => "no-failover",
            Some(Stage::Waiting(_)) => "waiting-for-sync",
            Some(Stage::InProgress) => "failover-in-progress",
        }
    }
}
