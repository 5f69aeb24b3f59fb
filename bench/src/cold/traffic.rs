//! The requests of a fill and of a load. The seeds are fixed, so all servers have the same hot keys.

use anyhow::Result;
use ochre_resp::push_command;
use rand::distr::weighted::WeightedIndex;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{Rng, RngExt, SeedableRng};

use super::protocol::Protocol;

const WRITE_SHARE: f64 = 0.1;

const FIELDS: [&[u8]; 10] = [b"f0", b"f1", b"f2", b"f3", b"f4", b"f5", b"f6", b"f7", b"f8", b"f9"];
const FIELD_BYTES: usize = 100;

/// Values are cut from so many random bytes, which is cheaper than making each.
const NOISE_BYTES: usize = 4 << 20;

/// The type and the size of all values.
#[derive(Debug, Clone, Copy)]
pub(super) enum Shape {
    Text {
        bytes: usize,
    },
    /// A hash with [`FIELDS`].
    Hash,
}

impl Shape {
    pub(super) fn bytes(self) -> usize {
        match self {
            Self::Text { bytes } => bytes,
            Self::Hash => FIELDS.len() * FIELD_BYTES,
        }
    }
}

/// A source of requests on the keys `0..keys`.
pub(super) struct Traffic {
    pub(super) protocol: Protocol,
    pub(super) keys: usize,
    shape: Shape,
    noise: Vec<u8>,
    rng: SmallRng,
}

impl Traffic {
    pub(super) fn new(protocol: Protocol, shape: Shape, keys: usize) -> Self {
        let mut rng = SmallRng::seed_from_u64(1);
        let mut noise = vec![0; NOISE_BYTES];
        rng.fill_bytes(&mut noise);
        Self { protocol, keys, shape, noise, rng }
    }

    /// Zipf's law over the keys. The ranks are shuffled, so that hot keys share no block of a disk.
    pub(super) fn popularity(&self, skew: f64) -> Result<WeightedIndex<f64>> {
        let mut weights = Vec::from_iter((1..=self.keys).map(|rank| (rank as f64).powf(-skew)));
        weights.shuffle(&mut SmallRng::seed_from_u64(2));
        Ok(WeightedIndex::new(weights)?)
    }

    /// Appends the request that creates a key.
    pub(super) fn push_creation(&mut self, out: &mut Vec<u8>, key: usize) {
        self.push_write(out, &name_of(key), &FIELDS);
    }

    /// Appends a read of a whole value, or a write of a string or of one field.
    pub(super) fn push_request(&mut self, out: &mut Vec<u8>, popularity: &WeightedIndex<f64>) {
        let key = name_of(self.rng.sample(popularity));
        if self.rng.random_bool(WRITE_SHARE) {
            let field = FIELDS[self.rng.random_range(..FIELDS.len())];
            return self.push_write(out, &key, &[field]);
        }
        match self.shape {
            Shape::Text { .. } => self.protocol.push_get(out, &key),
            Shape::Hash => push_command(out, &[&b"HGETALL"[..], &key]),
        }
    }

    /// Appends a write of a string, or of these fields of a hash.
    fn push_write(&mut self, out: &mut Vec<u8>, key: &[u8], fields: &[&[u8]]) {
        let bytes = self.shape.bytes();
        let value = &self.noise[self.rng.random_range(..NOISE_BYTES - bytes)..][..bytes];
        match self.shape {
            Shape::Text { .. } => self.protocol.push_set(out, key, value),
            Shape::Hash => {
                let pairs = fields.iter().zip(value.chunks(FIELD_BYTES));
                let mut words = vec![b"HSET", key];
                words.extend(pairs.flat_map(|(field, value)| [*field, value]));
                push_command(out, &words);
            }
        }
    }
}

/// The name of a key, of 16 bytes.
fn name_of(key: usize) -> Vec<u8> {
    format!("key:{key:012}").into_bytes()
}
