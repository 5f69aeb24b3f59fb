//! Re-entry: the same owner gets another share of the lock that it holds.
//!
//! Re-entry is counted in the process. The server sees one hold, so there is no count there that a
//! repeated command could raise.

use std::collections::HashMap;
use std::future::Future;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use tokio::time::{Instant, timeout_at};

use super::guard::Share;
use super::hold::Hold;
use super::target::{Kind, LockTarget};
use crate::error::{Error, Result};

/// The latest acquisition of each re-entrant lock, by lock and owner.
#[derive(Default)]
pub(crate) struct Owners(Mutex<HashMap<Entry, Arc<Slot>>>);

/// Whether the lock is a Redlock, its name and its owner.
type Entry = (bool, String, Arc<str>);

/// The lock that an owner currently holds. The mutex is held during acquisition, so that the
/// owner's other tasks share the result.
type Slot = tokio::sync::Mutex<Option<(Kind, Weak<Hold>)>>;

impl Owners {
    /// Returns another reference to the owner's lock. Calls `start` if the owner does not hold it
    /// yet.
    pub(super) async fn enter<F: Future<Output = Result<Option<Share>>>>(
        &self,
        owner: &Arc<str>,
        target: &LockTarget,
        end: Option<Instant>,
        start: impl FnOnce() -> F,
    ) -> Result<Option<Share>> {
        let slot = self.slot(owner, target);
        let entered = match end {
            Some(end) => timeout_at(end, slot.lock()).await.ok(),
            None => slot.try_lock().ok(),
        };
        let Some(mut slot) = entered else { return Ok(None) };

        if let Some((kind, hold)) = &*slot
            && let Some(share) = hold.upgrade().and_then(|hold| hold.enter())
        {
            if *kind != target.kind && !kind.is_exclusive() {
                return Err(Error::Misuse(
                    "the owner has a read lock or permit of this name: another kind would never be free",
                ));
            }
            return Ok(Some(share));
        }

        let share = start().await?;
        *slot = share.as_ref().map(|share| (target.kind, Arc::downgrade(share.hold())));
        Ok(share)
    }

    fn slot(&self, owner: &Arc<str>, target: &LockTarget) -> Arc<Slot> {
        let mut slots = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if slots.len() == slots.capacity() {
            slots.retain(|_, slot| {
                // Keep slots that are in use or whose lock is still held.
                let is_over = |slot: &Option<(Kind, Weak<Hold>)>| {
                    slot.as_ref().is_none_or(|(_, hold)| hold.strong_count() == 0)
                };
                Arc::strong_count(slot) > 1 || !slot.try_lock().is_ok_and(|slot| is_over(&slot))
            });
        }
        let key = (target.kind == Kind::Red, target.name.clone(), owner.clone());
        slots.entry(key).or_default().clone()
    }
}
