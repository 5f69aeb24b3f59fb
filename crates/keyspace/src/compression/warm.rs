//! The keys of one database that are raw for now, and that [`super::cooling`] will look at again.
//!
//! A key is known by its hash, and stays listed after its deletion until its turn comes. If two keys share
//! a hash, one of them stays raw.
//!
//! Invariant: each hash of the map is in exactly one of the two queues.

use std::collections::{HashMap, VecDeque};
use std::hash::BuildHasherDefault;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use ochre_base::key_hasher::KeyHasher;
use ochre_types::compression::{Heat, Window};

use super::cooling::Urgency;

/// The reason why a key may stay raw.
#[derive(Debug)]
pub(crate) enum Permit {
    /// There is memory to spare.
    Warm,
    /// The key is worth more than the keys that are evicted for it.
    Hot(Lease),
}

/// A hot key's part of the memory that hot keys may take. Dropping it gives that part back.
#[derive(Debug)]
pub(crate) struct Lease {
    total: Arc<AtomicUsize>,
    bytes: usize,
}

impl Lease {
    /// Adds `bytes` to `total`, unless that has reached `limit`.
    pub(super) fn take(total: &Arc<AtomicUsize>, bytes: usize, limit: usize) -> Option<Self> {
        let add = |sum: usize| (sum < limit).then_some(sum + bytes);
        total.try_update(Relaxed, Relaxed, add).ok()?;
        Some(Self { total: Arc::clone(total), bytes })
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Relaxed);
    }
}

/// The listed keys. It holds no memory while there are none.
#[derive(Debug, Default)]
pub(crate) struct WarmKeys(Option<Box<Lists>>);

#[derive(Debug, Default)]
struct Lists {
    heats: HashMap<u64, Heat, BuildHasherDefault<KeyHasher>>,
    /// Hashes with the window in which they were queued. A key is due in any later one.
    warm: VecDeque<(u64, Window)>,
    hot: VecDeque<(u64, Window, Lease)>,
}

impl WarmKeys {
    /// The heat of a listed key.
    #[inline]
    pub(crate) fn heat_mut(&mut self, hash: u64) -> Option<&mut Heat> {
        self.0.as_mut()?.heats.get_mut(&hash)
    }

    /// Whether the key with this hash is listed.
    pub(crate) fn contains(&self, hash: u64) -> bool {
        self.0.as_ref().is_some_and(|lists| lists.heats.contains_key(&hash))
    }

    /// Whether a key is listed that is not hot.
    pub(crate) fn has_warm(&self) -> bool {
        self.0.as_ref().is_some_and(|lists| !lists.warm.is_empty())
    }

    /// Lists a key for the window after `now`. A listed key only gets the heat.
    pub(crate) fn push(&mut self, hash: u64, heat: Heat, permit: Permit, now: Window) {
        let lists = self.0.get_or_insert_default();
        if lists.heats.insert(hash, heat).is_none() {
            match permit {
                Permit::Warm => lists.warm.push_back((hash, now)),
                Permit::Hot(lease) => lists.hot.push_back((hash, now, lease)),
            }
        }
    }

    /// Lists a key that is due at once, unless it is listed already.
    pub(crate) fn push_due(&mut self, hash: u64, now: Window) {
        if !self.contains(hash) {
            let lists = self.0.get_or_insert_default();
            lists.heats.insert(hash, Heat::default());
            lists.warm.push_front((hash, now.previous()));
        }
    }

    /// Takes the next key off the lists that `urgency` allows.
    pub(crate) fn pop(&mut self, urgency: Urgency, now: Window) -> Option<(u64, Heat)> {
        let lists = self.0.as_mut()?;
        let is_due = |queued: Window| urgency == Urgency::Regular && now.since(queued) > 0;

        let hash =
            if lists.warm.front().is_some_and(|it| urgency != Urgency::Regular || is_due(it.1)) {
                lists.warm.pop_front()?.0
            } else if lists
                .hot
                .front()
                .is_some_and(|it| urgency == Urgency::BeforeRefusal || is_due(it.1))
            {
                lists.hot.pop_front()?.0
            } else {
                return None;
            };
        Some((hash, lists.heats.remove(&hash).expect("a queued key has a heat")))
    }

    /// Frees the memory that a peak has left.
    pub(crate) fn trim(&mut self) {
        self.0.take_if(|lists| lists.heats.is_empty());
        if let Some(lists) = &mut self.0
            && 4 * lists.heats.len() < lists.heats.capacity()
        {
            lists.heats.shrink_to_fit();
            lists.warm.shrink_to_fit();
            lists.hot.shrink_to_fit();
        }
    }
}
