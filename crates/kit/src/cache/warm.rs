//! Cache warm-up.

use futures_util::{StreamExt, stream};

use super::{Cache, Key, Value};

/// The result of a warm-up.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Warmed {
    /// Number of keys whose value is now cached.
    pub found: u64,
    /// Number of keys that do not exist in the source.
    pub absent: u64,
    /// Number of keys whose load failed.
    pub failed: u64,
}

impl<K: Key, V: Value> Cache<K, V> {
    /// Loads the keys that are not cached. The iterator is consumed as fast as the source answers,
    /// so a progress bar around it is accurate.
    pub async fn warm(&self, keys: impl IntoIterator<Item = K>) -> Warmed {
        let load = |key: K| async move { self.inner.fetch(&key).await };
        let at_once = self.inner.settings.loads;
        let mut loads = stream::iter(keys).map(load).buffer_unordered(at_once);
        let mut warmed = Warmed::default();
        while let Some(loaded) = loads.next().await {
            match loaded {
                Ok(Some(_)) => warmed.found += 1,
                Ok(None) => warmed.absent += 1,
                Err(_) => warmed.failed += 1,
            }
        }
        warmed
    }
}
