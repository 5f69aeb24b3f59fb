//! The index for active expiry of hash fields: hashes ordered by their earliest field deadline.
//!
//! Each hash appears at most once, at or before its earliest deadline. Edits only move it earlier.
//! The cycle pops due hashes, and deleting their expired fields reinserts them if TTLs remain.
//! A hash leaves the index with its last field TTL, so the index also counts such hashes.

use std::collections::{BTreeSet, HashMap};
use std::hash::BuildHasherDefault;
use std::sync::Arc;

use ochre_base::key_hasher::KeyHasher;

/// Hashes with expiring fields, indexed both by deadline and by name.
#[derive(Debug, Default)]
pub(crate) struct FieldExpiries {
    by_time: BTreeSet<(u64, Arc<[u8]>)>,
    by_name: HashMap<Arc<[u8]>, u64, BuildHasherDefault<KeyHasher>>,
}

impl FieldExpiries {
    /// Records that a field of the hash `name` expires at `at_ms`, and none before. O(log n).
    pub(crate) fn note(&mut self, name: &[u8], at_ms: u64) {
        if self.by_name.get(name).is_some_and(|noted| *noted <= at_ms) {
            return;
        }
        let name: Arc<[u8]> = name.into();
        if let Some(noted) = self.by_name.insert(Arc::clone(&name), at_ms) {
            self.by_time.remove(&(noted, Arc::clone(&name)));
        }
        self.by_time.insert((at_ms, name));
        debug_assert_eq!(self.by_time.len(), self.by_name.len(), "each hash appears once");
    }

    /// Records that `name` is no hash with expiring fields, or no longer. O(log n).
    #[inline]
    pub(crate) fn forget(&mut self, name: &[u8]) {
        if !self.by_name.is_empty() {
            self.remove(name);
        }
    }

    fn remove(&mut self, name: &[u8]) {
        if let Some((name, noted)) = self.by_name.remove_entry(name) {
            self.by_time.remove(&(noted, name));
        }
    }

    /// Number of hashes in the index.
    pub(crate) fn len(&self) -> usize {
        self.by_name.len()
    }

    /// Pops the name of a hash that may have an expired field. O(log n).
    pub(crate) fn take_due(&mut self, now_ms: u64) -> Option<Arc<[u8]>> {
        if self.by_time.first()?.0 >= now_ms {
            return None;
        }
        let (_, name) = self.by_time.pop_first()?;
        self.by_name.remove(&name);
        Some(name)
    }

    /// The earliest deadline, in Unix milliseconds.
    pub(crate) fn earliest(&self) -> Option<u64> {
        Some(self.by_time.first()?.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hash_is_indexed_once_by_its_earliest_deadline() {
        let mut index = FieldExpiries::default();
        index.note(b"a", 50);
        index.note(b"a", 70);
        index.note(b"a", 30);
        index.note(b"b", 40);
        assert_eq!((index.by_time.len(), index.by_name.len()), (2, 2));
        assert_eq!(index.take_due(30), None);
        assert_eq!(index.take_due(31).as_deref(), Some(&b"a"[..]));
        assert_eq!(index.take_due(100).as_deref(), Some(&b"b"[..]));
        assert_eq!(index.take_due(100), None);
    }
}
