//! An ordered map by stream ID, for pending entries.
//!
//! IDs nearly always arrive in ascending order, which leaves the nodes of a `BTreeMap` half empty.
//! This map keeps its items in sorted chunks, and fills the last chunk before it starts another.
//!
//! Invariants: no chunk is empty or longer than [`CHUNK`]. A chunk's key is at most its first ID, and
//! above all IDs of the chunk before it. Operations cost O(log n) and move at most one chunk.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use super::id::StreamId;
use super::map_bytes;

/// Maximum items of a chunk.
const CHUNK: usize = 32;

type Chunk<V> = Vec<(StreamId, V)>;

/// A map from stream IDs to `V`, in the order of the IDs.
#[derive(Debug)]
pub(super) struct IdMap<V> {
    chunks: BTreeMap<StreamId, Chunk<V>>,
    len: usize,
    /// Sum of the chunks' capacities, in items.
    capacity: usize,
}

impl<V> Default for IdMap<V> {
    fn default() -> Self {
        Self { chunks: BTreeMap::new(), len: 0, capacity: 0 }
    }
}

impl<V: Clone> Clone for IdMap<V> {
    fn clone(&self) -> Self {
        let chunks = self.chunks.clone();
        Self { capacity: chunks.values().map(Vec::capacity).sum(), chunks, len: self.len }
    }
}

/// The index of `id` in a chunk, or the index at which it belongs.
fn search<V>(chunk: &[(StreamId, V)], id: StreamId) -> Result<usize, usize> {
    chunk.binary_search_by_key(&id, |item| item.0)
}

impl<V> IdMap<V> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn get(&self, id: StreamId) -> Option<&V> {
        let (_, chunk) = self.chunks.range(..=id).next_back()?;
        Some(&chunk[search(chunk, id).ok()?].1)
    }

    /// The items within `range`, ascending. An inverted range is empty.
    pub(super) fn range(
        &self,
        range: RangeInclusive<StreamId>,
    ) -> impl DoubleEndedIterator<Item = (StreamId, &V)> {
        let (start, end) = range.into_inner();
        let first = self.chunks.range(..=start).next_back().map_or(start, |(key, _)| *key);
        self.chunks.range(first.min(end)..=end).flat_map(move |(_, chunk)| {
            let items = &chunk[chunk.partition_point(|item| item.0 < start)..];
            let items = &items[..items.partition_point(|item| item.0 <= end)];
            items.iter().map(|(id, value)| (*id, value))
        })
    }

    /// Sets the value of `id`, and returns the previous one.
    pub(super) fn insert(&mut self, id: StreamId, value: V) -> Option<V> {
        let chunk = match self.chunks.range_mut(..=id).next_back() {
            Some((_, chunk)) => chunk,
            None => self.chunks.entry(StreamId::MIN).or_default(),
        };
        let at = match search(chunk, id) {
            Ok(at) => return Some(std::mem::replace(&mut chunk[at].1, value)),
            Err(at) => at,
        };

        if chunk.len() == CHUNK {
            // The new key leaves no gap after the full chunk, so descending IDs share a chunk too.
            let upper = chunk.split_off(if at == CHUNK { CHUNK } else { CHUNK / 2 });
            let key = chunk.last().and_then(|last| last.0.next()).unwrap_or(id);
            self.capacity += upper.capacity();
            self.chunks.insert(key, upper);
            return self.insert(id, value);
        }

        if chunk.len() == chunk.capacity() {
            chunk.reserve_exact((chunk.len() + 1).next_power_of_two().max(4) - chunk.len());
            self.capacity += chunk.capacity() - chunk.len();
        }
        chunk.insert(at, (id, value));
        debug_assert!(chunk.len() <= CHUNK);
        self.len += 1;
        None
    }

    /// Removes `id`, and returns its value.
    pub(super) fn remove(&mut self, id: StreamId) -> Option<V> {
        let (&key, chunk) = self.chunks.range_mut(..=id).next_back()?;
        debug_assert!(chunk.first().is_some_and(|(first, _)| key <= *first));
        let (_, value) = chunk.remove(search(chunk, id).ok()?);
        self.len -= 1;
        // A few entries may stay pending long after their neighbours are acknowledged.
        if chunk.len() <= chunk.capacity() / 4 {
            self.capacity -= chunk.capacity();
            chunk.shrink_to_fit();
            self.capacity += chunk.capacity();
        }
        if chunk.is_empty() {
            self.chunks.remove(&key);
        }
        Some(value)
    }

    /// An estimate of the heap bytes held. O(1).
    pub(super) fn heap_bytes(&self) -> usize {
        self.capacity * size_of::<(StreamId, V)>()
            + map_bytes::<(StreamId, Chunk<V>)>(self.chunks.len())
    }
}

#[cfg(test)]
mod tests {
    use ochre_base::rng::Rng;

    use super::*;

    /// Both ends of the ID space, in ascending order of `n` below 600.
    fn id(n: u64) -> StreamId {
        match n {
            0..300 => StreamId { ms: n / 3, seq: n % 3 },
            _ => StreamId { ms: u64::MAX, seq: u64::MAX - (599 - n) },
        }
    }

    #[test]
    fn an_id_map_agrees_with_a_btree_map() {
        for seed in 0..12 {
            let mut map = IdMap::default();
            let mut model = BTreeMap::new();
            let mut rng = Rng::new(seed);
            for step in 0..6000 {
                let n = [step % 600, 599 - step % 600, rng.below(600)][seed as usize % 3];
                if rng.below(20) < if step / 1000 % 2 == 0 { 19 } else { 1 } {
                    assert_eq!(map.insert(id(n), step), model.insert(id(n), step));
                } else {
                    assert_eq!(map.remove(id(n)), model.remove(&id(n)));
                }
                let range = id(rng.below(600))..=id(rng.below(600));
                assert_eq!(map.get(*range.start()), model.get(range.start()));
                let wanted = model.iter().map(|(id, value)| (*id, value));
                let wanted = wanted.filter(|(id, _)| range.contains(id));
                assert!(map.range(range.clone()).eq(wanted.clone()));
                assert!(map.range(range.clone()).rev().eq(wanted.rev()));
                if step % 700 == 0 {
                    map = map.clone();
                }
                assert_eq!(map.len(), model.len());
                assert_eq!(map.capacity, map.chunks.values().map(Vec::capacity).sum());
                assert!(map.chunks.values().all(|chunk| (1..=CHUNK).contains(&chunk.len())));
            }
        }
    }

    #[test]
    fn ascending_ids_fill_their_chunks() {
        let mut map = IdMap::default();
        for n in 0..600 {
            map.insert(id(n), ());
        }
        assert!(map.capacity < 600 + CHUNK);
        for n in (0..600).filter(|n| n % 50 != 0) {
            map.remove(id(n));
        }
        assert!(map.capacity <= 2 * map.len());
    }
}
