//! Finds the most frequent keys in a stream, using bounded memory.
//!
//! A relative of the space-saving algorithm (Metwally, Agrawal, El Abbadi, 2005). Counts are kept for a
//! bounded number of keys. When the table is full, its lower half is dropped at once, and keys that come
//! later start from the highest count that was dropped. So a count is never too low, and it is too high by
//! at most that amount, which is below `2 * records / table size`.

use std::collections::HashMap;

use crate::cache::Key;

/// Number of keys tracked per reported hot key.
const TABLE_FACTOR: usize = 16;

/// Finds the most frequent keys of a stream, such as a log, before a warm-up.
///
/// # Examples
/// ```
/// use ochre_kit::HotKeys;
///
/// let mut hot = HotKeys::new(10);
/// for page in ["home", "cart", "home"] {
///     hot.record(&page);
/// }
///
/// assert_eq!(hot.top()[0].0, "home");
/// ```
#[derive(Debug, Clone)]
pub struct HotKeys<K> {
    most: usize,
    counts: HashMap<K, u64>,
    /// Highest count that was dropped.
    floor: u64,
}

impl<K: Key> HotKeys<K> {
    /// Creates a counter that reports up to `most` keys.
    pub fn new(most: usize) -> Self {
        HotKeys { most, counts: HashMap::new(), floor: 0 }
    }

    /// Counts one use of a key.
    pub fn record(&mut self, key: &K) {
        if let Some(count) = self.counts.get_mut(key) {
            *count += 1;
            return;
        }
        if self.counts.len() >= self.most.max(8).saturating_mul(TABLE_FACTOR) {
            self.drop_lower_half();
        }
        self.counts.insert(key.clone(), self.floor + 1);
    }

    fn drop_lower_half(&mut self) {
        let mut counts: Vec<u64> = self.counts.values().copied().collect();
        let middle = counts.len() / 2;
        let (_, median, _) = counts.select_nth_unstable(middle);
        let median = *median;
        self.counts.retain(|_, count| *count > median);
        self.floor = self.floor.max(median);
    }

    /// The most frequent keys with their counts, the most frequent first.
    pub fn top(&self) -> Vec<(K, u64)> {
        self.first(self.most)
    }

    pub(crate) fn first(&self, most: usize) -> Vec<(K, u64)> {
        let mut keys: Vec<(&K, u64)> =
            self.counts.iter().map(|(key, count)| (key, *count)).collect();
        keys.sort_unstable_by_key(|(_, count)| std::cmp::Reverse(*count));
        keys.into_iter().take(most).map(|(key, count)| (key.clone(), count)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Keys that are frequent are found among a million rare ones, and no count is too low.
    #[test]
    fn frequent_keys_are_found() {
        let mut rng = fastrand::Rng::with_seed(7);
        let mut hot = HotKeys::new(10);
        let mut exact = HashMap::new();
        for _ in 0..300_000 {
            let key = if rng.u8(..) < 64 { rng.u32(0..10) } else { rng.u32(10..1_000_000) };
            hot.record(&key);
            *exact.entry(key).or_insert(0) += 1;
        }
        let top = hot.top();
        let mut keys: Vec<u32> = top.iter().map(|(key, _)| *key).collect();
        keys.sort_unstable();
        assert_eq!(keys, (0..10).collect::<Vec<_>>());
        for (key, count) in top {
            let error = 2 * 300_000 / (10 * TABLE_FACTOR as u64);
            assert!((exact[&key]..=exact[&key] + error).contains(&count), "{key}: {count}");
        }
        assert!(hot.counts.len() <= 10 * TABLE_FACTOR);
    }
}
