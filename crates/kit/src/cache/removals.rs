//! Repeats recent invalidations after a failover or a restart.
//!
//! A promoted replica, or a server that has loaded a snapshot, may lack the latest removals. It would
//! serve the old values until they expire. So a kit remembers what it has removed, and removes it
//! again whenever a connection is replaced. A needless removal costs one load.

use std::collections::{HashSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use tokio::time::Instant;

use super::Names;
use crate::error::Result;
use crate::kit::Kit;
use crate::link::RetryPolicy;

/// Time for which an invalidation is remembered, so that it can be repeated after a failover or
/// restart. Also limits the retries of that repetition.
const RETENTION: Duration = Duration::from_secs(300);

/// Maximum number of remembered removals.
const REMOVALS_MAX: usize = 10_000;

/// The keys of a load lease and of its value, in the order of their removal.
type Keys = [String; 2];

#[derive(Default)]
pub(crate) struct Removals(Mutex<VecDeque<(Instant, Keys)>>);

impl Removals {
    pub(super) fn remember(&self, names: &Names) {
        self.recent().push_back((Instant::now(), names.removed()));
    }

    fn recent(&self) -> MutexGuard<'_, VecDeque<(Instant, Keys)>> {
        // Poisoning is harmless: the list is always consistent.
        let mut recent = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        while recent.len() >= REMOVALS_MAX
            || recent.front().is_some_and(|(at, _)| at.elapsed() > RETENTION)
        {
            recent.pop_front();
        }
        recent
    }

    /// Starts the task that repeats removals. It ends with the kit.
    pub(crate) fn watch(kit: &Kit) {
        let shared = Arc::downgrade(&kit.shared);
        let mut changes = kit.shared.values.changes();
        kit.spawn(async move {
            while changes.changed().await.is_ok()
                && let Some(shared) = shared.upgrade()
            {
                let all: HashSet<Keys> = shared.removals.recent().iter().map(|(_, keys)| keys.clone()).collect();
                let kit = &Kit { shared };
                let retry_policy = RetryPolicy::in_background(RETENTION);
                let repeat = async |keys: Keys| {
                    if let Err(error) = remove(kit, &keys, retry_policy).await {
                        tracing::warn!(%error, "failed to repeat an invalidation; an old value may be back");
                    }
                };
                stream::iter(all).for_each_concurrent(64, repeat).await;
            }
        });
    }
}

impl Names {
    pub(super) fn removed(&self) -> Keys {
        [self.load.clone(), self.value.clone()]
    }
}

/// Removes keys one by one, which also works while their slot moves key by key.
pub(super) async fn remove(kit: &Kit, keys: &Keys, retry_policy: RetryPolicy) -> Result<()> {
    for key in keys {
        kit.shared.values.command(key, redis::cmd("DEL").arg(key).take(), retry_policy).await?;
    }
    Ok(())
}
