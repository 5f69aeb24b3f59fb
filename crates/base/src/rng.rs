//! A small seedable generator (xoshiro256**, Blackman and Vigna 2018), for sampling and jitter.
//!
//! The generator is not cryptographically secure. Callers supply the seed, so tests are
//! reproducible.

/// A xoshiro256** pseudorandom number generator. Its state is never all zero.
#[derive(Clone, Debug)]
pub struct Rng {
    state: [u64; 4],
}

impl Rng {
    /// Creates a deterministic generator from `seed`, expanded with SplitMix64.
    pub fn new(seed: u64) -> Self {
        let mut x = seed;
        let mut next = || {
            x = x.wrapping_add(0x9E37_79B9_7F4A_7C15);
            let mut z = x;
            z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
            z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
            z ^ (z >> 31)
        };
        Self { state: [next(), next(), next(), next() | 1] }
    }

    /// Returns 64 uniformly random bits.
    #[inline]
    pub fn next_u64(&mut self) -> u64 {
        let s = &mut self.state;
        let result = s[1].wrapping_mul(5).rotate_left(7).wrapping_mul(9);
        let t = s[1] << 17;
        s[2] ^= s[0];
        s[3] ^= s[1];
        s[1] ^= s[2];
        s[0] ^= s[3];
        s[2] ^= t;
        s[3] = s[3].rotate_left(45);
        result
    }

    /// A uniform number in `0..n`; 0 when `n` is 0. The bias of the multiply-shift is below
    /// `n / 2^64`.
    #[inline]
    pub fn below(&mut self, n: u64) -> u64 {
        ((u128::from(self.next_u64()) * u128::from(n)) >> 64) as u64
    }

    /// A uniform number in `0.0..1.0`, of 53 bits.
    #[inline]
    pub fn unit_f64(&mut self) -> f64 {
        (self.next_u64() >> 11) as f64 / (1u64 << 53) as f64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_repeats_its_numbers_and_below_keeps_its_bound() {
        let mut a = Rng::new(7);
        let mut b = Rng::new(7);
        for n in 1..2000u64 {
            assert_eq!(a.next_u64(), b.next_u64());
            assert!(a.below(n) < n);
            assert!((0.0..1.0).contains(&a.unit_f64()));
            b = a.clone();
        }
        assert_eq!(a.below(0), 0);
    }
}
