//! A consumer group: its read position, consumers and pending entries list (PEL).
//!
//! ```text
//! Group     last_id, entries_read
//!           pending    id -> Pending { delivered_ms, deliveries, owner }     (the PEL)
//!           consumers  slab of Consumer { name, times, ids it owns }
//!           names      name -> slab index, in the order of names
//!           by_time    (delivered_ms, id), built on the first claim by age
//! ```
//!
//! Invariants: an id is in a consumer's set exactly when the pending entry names it as owner, and
//! in `by_time`, if that index exists, with its time. An entry may remain pending after its removal
//! from the stream. All operations are O(log n) in pending entries and consumers. Counts and sizes
//! are O(1), because monitoring asks for them often.
//!
//! Source: Redis 7.2, "Streams", consumer groups; Redis 8.8 for entries without owner (XNACK).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use super::capture::PendingById;
use super::id::StreamId;
use super::id_map::IdMap;
use super::map_bytes;
use crate::capture::Capture;

/// A consumer's number within its group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConsumerId(u32);

impl ConsumerId {
    /// The consumer ID as an integer.
    pub fn number(self) -> u32 {
        self.0
    }
}

/// An entry that was delivered and not acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pending {
    /// Time of the last delivery in Unix milliseconds; 0 after XNACK.
    pub delivered_ms: i64,
    /// The delivery count.
    pub deliveries: i64,
    /// The owning consumer; `None` after XNACK.
    pub owner: Option<ConsumerId>,
}

/// A consumer of a group.
#[derive(Debug, Clone)]
pub struct Consumer {
    name: Box<[u8]>,
    /// Time of the last read or claim attempt, in Unix milliseconds.
    pub seen_ms: i64,
    /// Time of the last successful read or claim, in Unix milliseconds; -1 if none.
    pub active_ms: i64,
    pending: IdMap<()>,
}

impl Consumer {
    /// The consumer's name.
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// Number of the consumer's pending entries.
    pub fn pending_count(&self) -> usize {
        self.pending.len()
    }

    /// The consumer's pending IDs from `start` on, ascending.
    pub fn pending_from(&self, start: StreamId) -> impl Iterator<Item = StreamId> + '_ {
        self.pending.range(start..=StreamId::MAX).map(|(id, ())| id)
    }

    /// Heap bytes of the pending IDs and of both copies of the name.
    fn heap_bytes(&self) -> usize {
        2 * self.name.len() + self.pending.heap_bytes()
    }
}

/// The consumers of a group by ID. A removed consumer's ID is used again.
#[derive(Debug, Default)]
struct Slab {
    slots: Vec<Option<Consumer>>,
    /// The IDs of the empty slots.
    vacancies: Vec<ConsumerId>,
    /// The sum of [`Consumer::heap_bytes`].
    owned_bytes: usize,
}

impl Clone for Slab {
    fn clone(&self) -> Self {
        // A copy has no spare capacity, so its size differs.
        let slots = self.slots.clone();
        let owned_bytes = slots.iter().flatten().map(Consumer::heap_bytes).sum();
        Self { slots, vacancies: self.vacancies.clone(), owned_bytes }
    }
}

impl Slab {
    fn insert(&mut self, consumer: Consumer) -> ConsumerId {
        let id = self.vacancies.pop().unwrap_or_else(|| {
            self.slots.push(None);
            ConsumerId(self.slots.len() as u32 - 1)
        });

        self.owned_bytes += consumer.heap_bytes();
        self.slots[id.0 as usize] = Some(consumer);
        id
    }

    fn remove(&mut self, id: ConsumerId) -> Option<Consumer> {
        let consumer = self.slots.get_mut(id.0 as usize)?.take()?;
        self.owned_bytes -= consumer.heap_bytes();
        self.vacancies.push(id);
        Some(consumer)
    }

    /// Changes the pending IDs of an entry's owner, if it has one.
    fn edit_pending<R>(
        &mut self,
        owner: Option<ConsumerId>,
        change: impl FnOnce(&mut IdMap<()>) -> R,
    ) {
        if let Some(Some(consumer)) = owner.and_then(|id| self.slots.get_mut(id.0 as usize)) {
            self.owned_bytes -= consumer.pending.heap_bytes();
            change(&mut consumer.pending);
            self.owned_bytes += consumer.pending.heap_bytes();
        }
    }

    fn heap_bytes(&self) -> usize {
        self.slots.capacity() * size_of::<Option<Consumer>>()
            + self.vacancies.capacity() * size_of::<ConsumerId>()
            + self.owned_bytes
    }
}

/// A consumer group with its consumers and pending entries.
#[derive(Debug, Clone, Default)]
pub struct Group {
    /// ID of the last entry delivered to the group.
    pub last_id: StreamId,
    /// Logical number of entries read up to `last_id`; `None` if unknown.
    pub entries_read: Option<i64>,
    pending: IdMap<Pending>,
    consumers: Slab,
    names: BTreeMap<Box<[u8]>, ConsumerId>,
    by_time: Option<BTreeSet<(i64, StreamId)>>,
    pub(super) capture: Capture<PendingById>,
}

impl Group {
    /// A group that has read up to `last_id`.
    pub fn new(last_id: StreamId, entries_read: Option<i64>) -> Self {
        Self { last_id, entries_read, ..Self::default() }
    }

    /// Looks up a consumer's ID by name.
    pub fn find(&self, name: &[u8]) -> Option<ConsumerId> {
        self.names.get(name).copied()
    }

    /// Looks up a consumer by ID.
    pub fn consumer(&self, id: ConsumerId) -> Option<&Consumer> {
        self.consumers.slots.get(id.0 as usize)?.as_ref()
    }

    /// Mutably borrows the consumer with this ID.
    pub fn consumer_mut(&mut self, id: ConsumerId) -> Option<&mut Consumer> {
        self.consumers.slots.get_mut(id.0 as usize)?.as_mut()
    }

    /// Creates a consumer unless it exists. Returns its ID and whether it is new.
    pub fn add_consumer(&mut self, name: &[u8], seen_ms: i64) -> (ConsumerId, bool) {
        if let Some(id) = self.find(name) {
            return (id, false);
        }

        let pending = IdMap::default();
        let consumer = Consumer { name: name.into(), seen_ms, active_ms: -1, pending };
        let id = self.consumers.insert(consumer);
        self.names.insert(name.into(), id);
        (id, true)
    }

    /// Removes a consumer and its pending entries. Returns their count.
    pub fn remove_consumer(&mut self, name: &[u8]) -> Option<usize> {
        let id = self.names.remove(name)?;
        let consumer = self.consumers.remove(id)?;
        for entry in consumer.pending_from(StreamId::MIN) {
            let Some(old) = self.pending.remove(entry) else { continue };
            if let Some(capture) = &mut self.capture.0 {
                capture.keep(entry, Some(old));
            }
            if let Some(times) = &mut self.by_time {
                times.remove(&(old.delivered_ms, entry));
            }
        }
        Some(consumer.pending.len())
    }

    /// Consumers in the order of their names.
    pub fn consumers(&self) -> impl Iterator<Item = (ConsumerId, &Consumer)> {
        // Every ID in `names` refers to an existing consumer.
        self.names.values().filter_map(|&id| Some((id, self.consumer(id)?)))
    }

    /// Number of consumers.
    pub fn consumer_count(&self) -> usize {
        self.names.len()
    }

    /// Number of pending entries.
    pub fn pending_count(&self) -> usize {
        self.pending.len()
    }

    /// The delivery state of a pending entry.
    pub fn pending(&self, id: StreamId) -> Option<&Pending> {
        self.pending.get(id)
    }

    /// Pending entries of a range of ids, ascending.
    pub fn pending_in(
        &self,
        range: RangeInclusive<StreamId>,
    ) -> impl DoubleEndedIterator<Item = (StreamId, &Pending)> {
        self.pending.range(range)
    }

    /// Inserts or updates a pending entry, including its owner.
    pub fn set_pending(&mut self, id: StreamId, now: Pending) {
        let old = self.pending.insert(id, now);
        if let Some(capture) = &mut self.capture.0 {
            capture.keep(id, old);
        }
        let old_owner = old.and_then(|old| old.owner);
        if old_owner != now.owner {
            self.consumers.edit_pending(old_owner, |ids| ids.remove(id));
            self.consumers.edit_pending(now.owner, |ids| ids.insert(id, ()));
        }
        if let Some(times) = &mut self.by_time {
            if let Some(old) = old {
                times.remove(&(old.delivered_ms, id));
            }
            times.insert((now.delivered_ms, id));
        }
    }

    /// Removes an acknowledged or deleted entry from the PEL. Returns false if it was not pending.
    pub fn acknowledge(&mut self, id: StreamId) -> bool {
        let Some(old) = self.pending.remove(id) else { return false };
        if let Some(capture) = &mut self.capture.0 {
            capture.keep(id, Some(old));
        }
        self.consumers.edit_pending(old.owner, |ids| ids.remove(id));
        if let Some(times) = &mut self.by_time {
            times.remove(&(old.delivered_ms, id));
        }
        true
    }

    /// Up to `count` pending entries that were last delivered at `latest_ms` or before, oldest
    /// first. The index that this needs is built by the first call: O(n log n), then O(count).
    pub fn oldest(&mut self, latest_ms: i64, count: usize) -> Vec<StreamId> {
        let pending = &self.pending;
        let times = self.by_time.get_or_insert_with(|| {
            let all = pending.range(StreamId::MIN..=StreamId::MAX);
            all.map(|(id, pending)| (pending.delivered_ms, id)).collect()
        });
        let due = times.range(..=(latest_ms, StreamId::MAX));
        due.take(count).map(|&(_, id)| id).collect()
    }

    /// Whether [`Group::oldest`] would return an entry; false before its first call.
    pub fn has_due(&self, latest_ms: i64) -> bool {
        let oldest = self.by_time.as_ref().and_then(|times| times.first());
        oldest.is_some_and(|(ms, _)| *ms <= latest_ms)
    }

    /// Whether an entry is still to be delivered to this group, or delivered and not acknowledged.
    pub fn needs(&self, id: StreamId) -> bool {
        id > self.last_id || self.pending.get(id).is_some()
    }

    /// An estimate of the heap bytes held. O(1).
    pub fn heap_bytes(&self) -> usize {
        self.pending.heap_bytes()
            + map_bytes::<(i64, StreamId)>(self.by_time.as_ref().map_or(0, BTreeSet::len))
            + map_bytes::<(Box<[u8]>, ConsumerId)>(self.names.len())
            + self.consumers.heap_bytes()
    }
}

#[cfg(test)]
mod tests {
    use ochre_base::rng::Rng;

    use super::*;

    #[test]
    fn the_counted_size_of_the_consumers_is_exact() {
        let mut group = Group::default();
        let mut rng = Rng::new(1);
        for _ in 0..5000 {
            let name = vec![b'c'; rng.below(6) as usize];
            let id = StreamId::new(rng.below(300), 0);
            match rng.below(100) {
                0 => group = group.clone(),
                1..3 => _ = group.remove_consumer(&name),
                3..30 => _ = group.acknowledge(id),
                n => {
                    let owner = (n > 35).then(|| group.add_consumer(&name, 0).0);
                    group.set_pending(id, Pending { delivered_ms: 0, deliveries: 1, owner });
                }
            }

            let slab = &group.consumers;
            assert_eq!(slab.owned_bytes, group.consumers().map(|(_, it)| it.heap_bytes()).sum());
            assert_eq!(slab.slots.len(), group.consumer_count() + slab.vacancies.len());
            assert!(slab.slots.len() <= 6);
        }
    }
}
