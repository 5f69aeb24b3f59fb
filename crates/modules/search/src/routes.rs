//! Passes the name of each written key to the queues of the indexes that cover it.

use std::sync::Arc;

use ochre_keyspace::shard::{DbIndex, Follower};

use crate::queue::Queue;

/// The prefixes of all indexes. Every shard has the same, and asks it for each write.
#[derive(Debug)]
pub(crate) struct Routes {
    /// Sorted prefixes, of which none is a prefix of another. Each has the queues of the indexes
    /// with that prefix or a longer one.
    routes: Vec<(Vec<u8>, Vec<Arc<Queue>>)>,
    /// Whether a covered name may begin with a byte. This rejects most other names at once.
    first_bytes: [bool; 256],
}

impl Routes {
    pub(crate) fn new<'a>(queues: impl Iterator<Item = &'a Arc<Queue>>) -> Self {
        let mut all = Vec::new();
        for (number, queue) in queues.enumerate() {
            all.extend(queue.prefixes().iter().map(|prefix| (prefix, number, queue)));
        }
        all.sort_unstable_by_key(|(prefix, ..)| *prefix);
        let mut routes = Vec::new();
        let mut first_bytes = [false; 256];
        let mut rest = &mut all[..];
        while let Some(&(shortest, ..)) = rest.first() {
            let count = rest.partition_point(|(prefix, ..)| prefix.starts_with(shortest));
            let (group, later) = rest.split_at_mut(count);
            group.sort_unstable_by_key(|(_, number, _)| *number);
            let by_queue = group.chunk_by(|a, b| a.1 == b.1);
            routes.push((shortest.clone(), by_queue.map(|same| Arc::clone(same[0].2)).collect()));
            match shortest.first() {
                Some(byte) => first_bytes[usize::from(*byte)] = true,
                None => first_bytes.fill(true),
            }
            rest = later;
        }
        Self { routes, first_bytes }
    }

    /// The queues that may cover a name. O(log n).
    fn candidates(&self, name: &[u8]) -> &[Arc<Queue>] {
        let before = self.routes.partition_point(|(prefix, _)| **prefix <= *name);
        match self.routes[..before].last() {
            Some((prefix, queues)) if name.starts_with(prefix) => queues,
            _ => &[],
        }
    }

    /// The queues of the indexes that cover a name.
    pub(crate) fn covering(&self, name: &[u8]) -> impl Iterator<Item = &Arc<Queue>> {
        self.candidates(name).iter().filter(|queue| queue.covers(name))
    }
}

impl Follower for Routes {
    fn follows(&self, db: DbIndex, name: &[u8]) -> bool {
        let may_cover = name.first().is_none_or(|byte| self.first_bytes[usize::from(*byte)]);
        may_cover && db == 0 && !self.candidates(name).is_empty()
    }

    fn note(&self, name: &[u8]) {
        self.covering(name).for_each(|queue| queue.note_write(name));
    }
}

#[cfg(test)]
proptest::proptest! {
    #[test]
    fn routes_agree_with_a_scan(
        indexes in proptest::collection::vec(proptest::collection::vec("[ab]{0,4}", 1..4), 0..5),
        name in "[ab]{0,5}",
    ) {
        let queue = |prefixes: &Vec<String>| Arc::new(Queue::new(prefixes.iter().cloned().map(Vec::from).collect()));
        let queues = Vec::from_iter(indexes.iter().map(queue));
        let routes = Routes::new(queues.iter());
        let expected = Vec::from_iter(queues.iter().filter(|it| it.covers(name.as_bytes())).map(Arc::as_ptr));
        assert_eq!(Vec::from_iter(routes.covering(name.as_bytes()).map(Arc::as_ptr)), expected);
        assert_eq!(routes.follows(0, name.as_bytes()), !expected.is_empty());
    }
}
