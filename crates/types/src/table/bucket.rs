//! A bucket: one cache line of twelve values with their tags.
//!
//! ```text
//! 0..48    12 values (u32)
//! 48..60   12 tags (u8): eight bits of the hash, compared before a value is followed
//! 60..64   a little-endian word: bit i says that lane i is taken; bit 12 + i that its value is displaced: its home is
//!          an earlier bucket; the upper eight count the values at home here that lie in a later one (`overflow_count`)
//! ```
//!
//! The sixteen bytes from 48 on are loaded at once and compared with SSE2 where available; the
//! scalar version is [`matches_scalar`], and one test compares the two.

/// Number of values that a bucket can hold.
pub(super) const LANES: usize = 12;
const ALL_LANES: u32 = (1 << LANES) - 1;

#[repr(C, align(64))]
#[derive(Clone)]
pub(super) struct Bucket {
    values: [u32; LANES],
    /// Tags, then the word of `used`, `displaced_mask` and `overflow_count`.
    meta: [u8; 16],
}

const _: () = assert!(size_of::<Bucket>() == 64);

impl Bucket {
    pub(super) const EMPTY: Bucket = Bucket { values: [0; LANES], meta: [0; 16] };

    #[inline]
    fn word(&self) -> u32 {
        u32::from_le_bytes([self.meta[12], self.meta[13], self.meta[14], self.meta[15]])
    }

    #[inline]
    fn set_word(&mut self, word: u32) {
        self.meta[12..].copy_from_slice(&word.to_le_bytes());
    }

    /// Bit i is set when position i of the bucket holds a value.
    #[inline]
    pub(super) fn used(&self) -> u32 {
        self.word() & ALL_LANES
    }

    /// Bit i is set if position i holds a value displaced from an earlier bucket. Avoids reading
    /// its key to find out.
    #[inline]
    pub(super) fn displaced_mask(&self) -> u32 {
        self.word() >> LANES & ALL_LANES
    }

    /// Number of values displaced from this bucket into later ones.
    #[inline]
    pub(super) fn overflow_count(&self) -> u8 {
        self.meta[15]
    }

    pub(super) fn increment_overflow(&mut self) {
        self.meta[15] += 1;
    }

    pub(super) fn decrement_overflow(&mut self) {
        self.meta[15] -= 1;
    }

    #[inline]
    pub(super) fn value(&self, lane: usize) -> u32 {
        self.values[lane]
    }

    /// The hash tag of the value at position `lane` of the bucket.
    #[inline]
    pub(super) fn tag(&self, lane: usize) -> u8 {
        self.meta[lane]
    }

    #[inline]
    pub(super) fn set_value(&mut self, lane: usize, value: u32) {
        self.values[lane] = value;
    }

    /// Stores a value at a free position and returns that position; `None` if the bucket is full.
    #[inline]
    pub(super) fn put(&mut self, tag: u8, value: u32, is_displaced: bool) -> Option<usize> {
        let free = !self.used() & ALL_LANES;
        if free == 0 {
            return None;
        }
        let lane = free.trailing_zeros() as usize;
        self.values[lane] = value;
        self.meta[lane] = tag;
        self.set_word(self.word() | 1 << lane | u32::from(is_displaced) << (LANES + lane));
        Some(lane)
    }

    #[inline]
    pub(super) fn clear(&mut self, lane: usize) {
        self.set_word(self.word() & !(1 << lane | 1 << (LANES + lane)));
    }

    /// Bit i is set when position i of the bucket holds a value with this tag.
    #[inline]
    pub(super) fn matches(&self, tag: u8) -> u32 {
        matches_wide(&self.meta, tag) & self.used()
    }
}

#[cfg(target_arch = "x86_64")]
#[inline]
fn matches_wide(meta: &[u8; 16], tag: u8) -> u32 {
    use std::arch::x86_64::{_mm_cmpeq_epi8, _mm_movemask_epi8, _mm_set_epi64x, _mm_set1_epi8};
    let bits = u128::from_le_bytes(*meta);
    #[target_feature(enable = "sse2")]
    #[inline]
    fn compare(bits: u128, tag: u8) -> u32 {
        let line = _mm_set_epi64x((bits >> 64) as i64, bits as i64);
        _mm_movemask_epi8(_mm_cmpeq_epi8(line, _mm_set1_epi8(tag as i8))) as u32
    }
    // SAFETY: SSE2 belongs to every x86_64 target, and the intrinsics touch registers only.
    unsafe { compare(bits, tag) }
}

#[cfg(not(target_arch = "x86_64"))]
#[inline]
fn matches_wide(meta: &[u8; 16], tag: u8) -> u32 {
    matches_scalar(meta, tag)
}

/// The scalar version of the SIMD comparison.
#[cfg(any(test, not(target_arch = "x86_64")))]
fn matches_scalar(meta: &[u8; 16], tag: u8) -> u32 {
    meta.iter().enumerate().fold(0, |mask, (i, &b)| mask | u32::from(b == tag) << i)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ochre_base::rng::Rng;

    #[test]
    fn simd_and_scalar_agree() {
        let mut rng = Rng::new(3);
        for _ in 0..if cfg!(miri) { 100 } else { 2000 } {
            let meta: [u8; 16] = std::array::from_fn(|_| rng.below(4) as u8);
            for tag in 0..5 {
                assert_eq!(matches_wide(&meta, tag), matches_scalar(&meta, tag));
            }
        }
    }

    #[test]
    fn a_bucket_holds_at_most_twelve_values() {
        let mut bucket = Bucket::EMPTY;
        for i in 0..12u32 {
            assert_eq!(bucket.put(7, i, i % 2 == 1), Some(i as usize));
        }
        assert_eq!(bucket.put(7, 12, false), None);
        bucket.increment_overflow();
        assert_eq!((bucket.displaced_mask(), bucket.overflow_count()), (0b1010_1010_1010, 1));
        bucket.clear(5);
        assert_eq!((bucket.displaced_mask(), bucket.overflow_count()), (0b1010_1000_1010, 1));
        assert_eq!(bucket.matches(7), ALL_LANES & !(1 << 5));
        assert_eq!(bucket.put(9, 99, false), Some(5));
        assert_eq!(bucket.value(5), 99);
    }
}
