//! One miniature cache: a real eviction policy, on the sizes and TTLs of the watched keys.

use std::collections::BTreeMap;

use ochre_base::clock::UnixTime;
use ochre_base::rng::Rng;

use super::KeyId;
use crate::evict::adaptive::{Ghosts, Learner, Model};
use crate::evict::{AccessClock, Order};

#[derive(Debug, Clone, Copy)]
struct Resident {
    /// Unix milliseconds; the maximum without a TTL.
    expiry: UnixTime,
    id: KeyId,
    access: u32,
    bytes: u32,
}

#[derive(Debug)]
pub(super) struct Miniature {
    order: Order,
    residents: Vec<Resident>,
    positions: BTreeMap<KeyId, u32>,
    used: usize,
    capacity: usize,
    model: Model,
    learner: Learner,
    ghosts: Ghosts,
    rng: Rng,
}

impl Miniature {
    pub(super) fn new(order: Order) -> Self {
        Self {
            order,
            residents: Vec::new(),
            positions: BTreeMap::new(),
            used: 0,
            capacity: 0,
            model: Model::default(),
            learner: Learner::default(),
            ghosts: Ghosts::default(),
            rng: Rng::new(0),
        }
    }

    pub(super) fn set_capacity(&mut self, bytes: usize) {
        self.capacity = bytes;
        self.model.set_capacity(bytes);
    }

    /// The number of keys.
    pub(super) fn len(&self) -> usize {
        self.residents.len()
    }

    /// The position of a key that has not expired.
    pub(super) fn find(&mut self, id: KeyId, now_ms: UnixTime) -> Option<usize> {
        self.order.clock = AccessClock { seconds: now_ms.seconds() as u32, ..self.order.clock };
        let at = *self.positions.get(&id)? as usize;
        if self.residents[at].expiry < now_ms {
            self.remove(at);
            return None;
        }
        Some(at)
    }

    pub(super) fn hit(&mut self, at: usize) {
        let access = &mut self.residents[at].access;
        *access = if self.order.policy.is_adaptive() {
            self.learner.hit(&self.model, *access)
        } else {
            self.order.clock.touched(*access, &mut self.rng)
        };
    }

    /// Stores a key, and evicts others. `at` is the result of [`Miniature::find`].
    pub(super) fn store(&mut self, id: KeyId, at: Option<usize>, bytes: u32, expiry: UnixTime) {
        let old = at.map(|at| self.take(at).access);
        let access = match (old, self.order.policy.is_adaptive()) {
            (Some(old), true) => self.learner.overwrite(&self.model, old),
            (Some(old), false) => self.order.clock.touched(old, &mut self.rng),
            (None, true) => {
                self.learner.add(&self.model, &mut self.ghosts, id.into(), bytes as usize)
            }
            (None, false) => self.order.clock.fresh(),
        };

        // One large key must not empty a cache that stands for a far larger one.
        let bytes = (bytes as usize).min(1 + self.capacity / 16) as u32;
        self.positions.insert(id, self.len() as u32);
        self.residents.push(Resident { expiry, id, access, bytes });
        self.used += bytes as usize;

        while self.used > self.capacity {
            self.evict();
        }
    }

    /// Twice the samples stand in for the pool of candidates.
    fn evict(&mut self) {
        let keys = self.len();
        let mean_bytes = self.used as f32 / keys as f32;
        let score = |at: &usize| {
            let Resident { access, expiry, bytes, .. } = self.residents[*at];
            self.order.score(&self.model, access, Some(expiry), || bytes as f32 / mean_bytes)
        };
        let samples = (0..2 * self.order.wanted()).map(|_| self.rng.below(keys as u64) as usize);
        let at = samples.max_by_key(score).unwrap_or(0);

        if self.order.policy.is_adaptive() {
            let victim = self.residents[at];
            self.ghosts.insert(&self.model, victim.id.into(), victim.access, keys);
        }
        self.remove(at);
    }

    pub(super) fn remove(&mut self, at: usize) {
        let gone = self.take(at);
        if self.order.policy.is_adaptive() {
            self.learner.remove(&self.model, gone.access, gone.bytes as usize);
        }
    }

    pub(super) fn remove_expired(&mut self, now_ms: UnixTime) {
        for at in (0..self.len()).rev() {
            if self.residents[at].expiry < now_ms {
                self.remove(at);
            }
        }
    }

    fn take(&mut self, at: usize) -> Resident {
        let gone = self.residents.swap_remove(at);
        self.positions.remove(&gone.id);
        self.positions.extend(self.residents.get(at).map(|moved| (moved.id, at as u32)));
        self.used -= gone.bytes as usize;
        gone
    }
}
