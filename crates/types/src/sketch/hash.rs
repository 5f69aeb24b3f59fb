//! The hash of an item: 128 bits, the same in every process and on every machine.
//!
//! The process' keyed hash ([`ochre_base::hash`]) is unsuitable: a filter that was dumped here and
//! loaded elsewhere must find its items. This is MurmurHash3 in its 128-bit form for 64-bit
//! machines (Austin Appleby, public domain), with the seed 0; its 16-byte blocks are read
//! little-endian on every machine.
//!
//! A client that knows the function can choose colliding items and degrade its own sketch. This
//! applies to every portable filter.
//!
//! Cost: O(length).

/// The two multipliers of the block step.
const C1: u64 = 0x87C3_7B91_1142_53D5;
const C2: u64 = 0x4CF5_AD43_2745_937F;

/// The two halves of an item's hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hash128 {
    /// The first 64 bits of the hash.
    pub a: u64,
    /// The second 64 bits of the hash.
    pub b: u64,
}

impl Hash128 {
    /// The hash of an item. O(length).
    pub fn of(item: &[u8]) -> Self {
        let (mut a, mut b) = (0u64, 0u64);
        let (blocks, tail) = item.as_chunks::<16>();
        for block in blocks {
            let (low, high) = halves(*block);
            a ^= low.wrapping_mul(C1).rotate_left(31).wrapping_mul(C2);
            a = a.rotate_left(27).wrapping_add(b).wrapping_mul(5).wrapping_add(0x52DC_E729);
            b ^= high.wrapping_mul(C2).rotate_left(33).wrapping_mul(C1);
            b = b.rotate_left(31).wrapping_add(a).wrapping_mul(5).wrapping_add(0x3849_5AB5);
        }
        // Pad the last block with zeros, which do not affect the hash.
        let mut last = [0; 16];
        last[..tail.len()].copy_from_slice(tail);
        let (low, high) = halves(last);
        a ^= low.wrapping_mul(C1).rotate_left(31).wrapping_mul(C2);
        b ^= high.wrapping_mul(C2).rotate_left(33).wrapping_mul(C1);

        a ^= item.len() as u64;
        b ^= item.len() as u64;
        a = a.wrapping_add(b);
        b = b.wrapping_add(a);
        a = mix(a);
        b = mix(b);
        a = a.wrapping_add(b);
        b = b.wrapping_add(a);
        Self { a, b }
    }

    /// Derives the `n`-th hash in `0..range` by double hashing. For Bloom filters and count-min
    /// sketches, this is as good as independent hashes (Kirsch and Mitzenmacher, 2006).
    #[inline]
    pub fn place(self, n: u64, range: u64) -> u64 {
        let hash = self.a.wrapping_add(n.wrapping_mul(self.b | 1));
        // Multiply and shift: as uniform as a remainder, without a division.
        ((u128::from(hash) * u128::from(range)) >> 64) as u64
    }
}

fn halves(block: [u8; 16]) -> (u64, u64) {
    let whole = u128::from_le_bytes(block);
    (whole as u64, (whole >> 64) as u64)
}

/// The MurmurHash3 finalizer, which makes each input bit affect all output bits.
pub fn mix(mut x: u64) -> u64 {
    x ^= x >> 33;
    x = x.wrapping_mul(0xFF51_AFD7_ED55_8CCD);
    x ^= x >> 33;
    x = x.wrapping_mul(0xC4CE_B9FE_1A85_EC53);
    x ^ (x >> 33)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The hash matches the published test vectors, so dumps are portable between builds.
    #[test]
    fn is_the_published_function() {
        let cases: [(&[u8], u64, u64); 3] = [
            (b"", 0, 0),
            (b"hello", 0xCBD8_A7B3_41BD_9B02, 0x5B1E_906A_48AE_1D19),
            (
                b"The quick brown fox jumps over the lazy dog",
                0xE34B_BC7B_BC07_1B6C,
                0x7A43_3CA9_C49A_9347,
            ),
        ];
        for (text, a, b) in cases {
            assert_eq!(Hash128::of(text), Hash128 { a, b });
        }
    }

    #[test]
    fn places_stay_in_range() {
        let hash = Hash128::of(b"x");
        for range in [1, 2, 3, 64, 1000, u64::MAX] {
            assert!((0..20).all(|n| hash.place(n, range) < range));
        }
    }
}
