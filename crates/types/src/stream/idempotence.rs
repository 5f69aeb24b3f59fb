//! Deduplication of producers' messages, so that a repeated XADD adds nothing.
//!
//! For each producer the most recent message ids (`iid`) are kept with their entry IDs: at most
//! `max_count` of them, and none older than `duration_s`. Age is measured from the entry ID's
//! timestamp, so a replayed log expires the same IDs. Expired IDs are dropped when their producer
//! adds the next message.
//!
//! Costs: a lookup or record O(log n) in the ids of its producer. Source: Redis 8.6, "Idempotent
//! message processing"; XCFGSET.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::id::StreamId;

/// Redis' default retention of message IDs, until XCFGSET changes it.
const DEFAULT_DURATION_S: u32 = 100;
const DEFAULT_MAX_COUNT: u32 = 100;

/// A stream's recent message IDs, used to detect duplicates.
#[derive(Debug, Clone)]
pub struct Idempotence {
    /// Seconds that a message id is kept.
    pub duration_s: u32,
    /// Maximum message ids kept for one producer.
    pub max_count: u32,
    /// Total number of message IDs recorded.
    pub added: u64,
    /// Number of duplicate messages rejected.
    pub duplicates: u64,
    producers: BTreeMap<Box<[u8]>, Producer>,
    /// The message IDs of all producers.
    message_count: usize,
    /// The lengths of all message IDs and of the producers' names.
    text_bytes: usize,
}

#[derive(Debug, Clone, Default)]
struct Producer {
    order: VecDeque<Arc<[u8]>>,
    entries: BTreeMap<Arc<[u8]>, StreamId>,
}

impl Default for Idempotence {
    fn default() -> Self {
        Self {
            duration_s: DEFAULT_DURATION_S,
            max_count: DEFAULT_MAX_COUNT,
            added: 0,
            duplicates: 0,
            producers: BTreeMap::new(),
            message_count: 0,
            text_bytes: 0,
        }
    }
}

impl Idempotence {
    /// Sets the limits and discards all message IDs.
    pub fn configure(&mut self, duration_s: Option<u32>, max_count: Option<u32>) {
        self.duration_s = duration_s.unwrap_or(self.duration_s);
        self.max_count = max_count.unwrap_or(self.max_count);
        self.producers.clear();
        self.message_count = 0;
        self.text_bytes = 0;
    }

    /// The entry ID of a producer's message; `None` if it is unknown or expired at `now_ms`.
    pub fn find(&self, producer: &[u8], message: &[u8], now_ms: i64) -> Option<StreamId> {
        let id = *self.producers.get(producer)?.entries.get(message)?;
        self.is_fresh(id, now_ms).then_some(id)
    }

    fn is_fresh(&self, id: StreamId, now_ms: i64) -> bool {
        let kept_ms = u64::from(self.duration_s) * 1000;
        id.ms.saturating_add(kept_ms) >= now_ms.max(0) as u64
    }

    /// Records a message's entry ID, and drops IDs beyond the age or count limit.
    pub fn record(&mut self, producer: &[u8], message: &[u8], id: StreamId, now_ms: i64) {
        let kept_ms = u64::from(self.duration_s) * 1000;
        let max_count = self.max_count as usize;
        let known = self.producers.entry(producer.into()).or_default();
        if known.order.is_empty() {
            self.text_bytes += producer.len();
        }

        let message: Arc<[u8]> = message.into();
        if known.entries.insert(Arc::clone(&message), id).is_some() {
            known.order.retain(|other| *other != message);
        } else {
            self.message_count += 1;
            self.text_bytes += message.len();
        }
        known.order.push_back(message);
        self.added += 1;

        let now_ms = now_ms.max(0) as u64;
        while let Some(oldest) = known.order.front() {
            let at = known.entries.get(oldest).map_or(0, |id| id.ms);
            if known.order.len() <= max_count && at.saturating_add(kept_ms) >= now_ms {
                break;
            }
            self.message_count -= 1;
            self.text_bytes -= oldest.len();
            known.entries.remove(oldest);
            known.order.pop_front();
        }

        if known.order.is_empty() {
            self.producers.remove(producer);
            self.text_bytes -= producer.len();
        }
    }

    /// Number of producers with recorded messages.
    pub fn producer_count(&self) -> usize {
        self.producers.len()
    }

    /// Number of message IDs currently stored.
    pub fn message_count(&self) -> usize {
        self.message_count
    }

    /// Iterates over (producer, message ID, entry ID), by producer and then in recording order.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8], StreamId)> {
        self.producers.iter().flat_map(|(name, producer)| {
            let ids = |message| producer.entries.get(message).copied();
            producer.order.iter().filter_map(move |m| Some((&**name, &**m, ids(m)?)))
        })
    }

    /// An estimate of the heap bytes held. O(1).
    pub fn heap_bytes(&self) -> usize {
        self.text_bytes + 96 * self.producers.len() + 72 * self.message_count
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_remembered_within_the_age_and_count_limits() {
        let mut seen = Idempotence::default();
        seen.configure(Some(10), Some(2));
        for (n, message) in [b"a", b"b", b"c"].iter().enumerate() {
            seen.record(b"p", *message, StreamId::new(1000 + n as u64, 0), 1000);
        }
        assert_eq!(seen.find(b"p", b"a", 1002), None);
        assert_eq!(seen.find(b"p", b"c", 1002), Some(StreamId::new(1002, 0)));
        assert_eq!(seen.find(b"q", b"c", 1002), None);
        assert_eq!(seen.find(b"p", b"c", 11_002), Some(StreamId::new(1002, 0)));
        assert_eq!(seen.find(b"p", b"c", 11_003), None);
        assert_eq!((seen.producer_count(), seen.message_count(), seen.added), (1, 2, 3));
        seen.record(b"p", b"d", StreamId::new(50_000, 0), 50_000);
        assert_eq!(seen.iter().count(), 1);
        seen.record(b"p", b"d", StreamId::new(50_001, 0), 50_001);
        seen.record(b"late", b"e", StreamId::new(1, 0), 50_001);
        assert_eq!((seen.message_count(), seen.text_bytes), (1, 2));
        seen.configure(None, Some(5));
        assert_eq!((seen.producer_count(), seen.duration_s), (0, 10));
    }
}
