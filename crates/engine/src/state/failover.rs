//! The progress of a FAILOVER.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::state::primary_link::Primary;

/// What was asked for.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct FailoverRequest {
    /// To which replica; none: to whichever is level first.
    pub(crate) target: Option<Primary>,
    /// The target takes over when the time is up, level or not.
    pub(crate) force: bool,
    /// When to give up, in Unix milliseconds.
    pub(crate) deadline_ms: Option<i64>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Stage {
    Waiting(FailoverRequest),
    InProgress,
}

/// See the module's head.
#[derive(Debug, Default)]
pub struct Failover {
    pub(crate) on: AtomicBool,
    pub(crate) stage: Mutex<Option<Stage>>,
}

impl Failover {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Option<Stage>> {
        self.stage.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether one is under way: a cheap look.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.on.load(Ordering::Acquire)
    }

    /// Whether the new primary is to be asked to take over.
    pub fn is_in_progress(&self) -> bool {
        *self.lock() == Some(Stage::InProgress)
    }

    /// What INFO calls it.
    pub(crate) fn name(&self) -> &'static str {
        match *self.lock() {
            None => "no-failover",
            Some(Stage::Waiting(_)) => "waiting-for-sync",
            Some(Stage::InProgress) => "failover-in-progress",
        }
    }
}
