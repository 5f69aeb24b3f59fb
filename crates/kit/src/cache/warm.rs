//! Cache warm-up.

use futures_util::{StreamExt, stream};

use super::{Cache, Key, Value};

/// The result of a warm-up.
///
/// # Examples
/// ```
/// use ochre_kit::BoxError;
///
/// # #[tokio::main]
/// # async fn main() -> Result<(), ochre_kit::BoxError> {
/// # let kit = ochre_kit::Kit::embedded().await?;
/// let load = |id: u64| async move { Ok::<_, BoxError>((id < 3).then_some(id)) };
/// let warmed = kit.cache("article", load).build().warm(0..5).await;
///
/// assert_eq!((warmed.found, warmed.absent, warmed.failed), (3, 2, 0));
/// # Ok(()) }
/// ```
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
