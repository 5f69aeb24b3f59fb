//! The generator behind `math.random`: the 48-bit linear congruential generator of `drand48`, with
//! its documented initial state. The module `state` says which scripts share a sequence.
//!
//! ```text
//! x' = (x * 0x5DEECE66D + 0xB) mod 2^48      output: x' >> 17, 31 bits      seed s: x = s << 16 | 0x330E
//! ```
//!
//! Source: POSIX drand48; the sequence of redis-server 7.0.15 (its unit tests are observed values).

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The `drand48` generator behind `math.random`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Random {
    x: u64,
}

impl Random {
    /// A generator in its default state.
    pub(crate) fn unseeded() -> Self {
        Self { x: 0x1234_ABCD_330E }
    }

    /// Creates a generator from `seed`.
    pub(crate) fn new(seed: i32) -> Self {
        Self { x: u64::from(seed as u32) << 16 | 0x330E }
    }

    /// Returns the next random number in `[0, 1)`.
    pub(crate) fn next(&mut self) -> f64 {
        const MODULUS: u64 = (1 << 48) - 1;
        self.x = self.x.wrapping_mul(0x5_DEEC_E66D).wrapping_add(0xB) & MODULUS;
        let max = f64::from(i32::MAX);
        ((self.x >> 17) % i32::MAX as u64) as f64 / max
    }
}

/// A generator from which several threads draw. Each number of its sequence goes to one of them.
#[derive(Debug)]
pub(crate) struct SharedRandom(AtomicU64);

impl Default for SharedRandom {
    fn default() -> Self {
        Self(AtomicU64::new(Random::unseeded().x))
    }
}

impl SharedRandom {
    /// Continues with the sequence of `random`.
    pub(crate) fn set(&self, random: Random) {
        self.0.store(random.x, Relaxed);
    }

    /// Returns the next random number in `[0, 1)`.
    pub(crate) fn next(&self) -> f64 {
        loop {
            let x = self.0.load(Relaxed);
            let mut random = Random { x };
            let number = random.next();
            if self.0.compare_exchange_weak(x, random.x, Relaxed, Relaxed).is_ok() {
                return number;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Random;

    #[test]
    fn the_sequence_equals_that_of_redis() {
        let mut random = Random::unseeded();
        let draws: Vec<f64> = (0..3).map(|_| (random.next() * 1e6).floor() + 1.0).collect();
        assert_eq!(draws, [396_465.0, 840_486.0, 353_337.0]);
        let mut random = Random::new(5);
        assert_eq!((random.next() * 1e6).floor() + 1.0, 524_840.0);
    }
}
