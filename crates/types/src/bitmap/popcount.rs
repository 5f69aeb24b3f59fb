//! Counting bits with the instructions that a CPU has beyond the baseline.
//!
//! A simple word loop is compiled for AVX-512 VPOPCNTDQ and for POPCNT. AVX2 uses carry-save
//! adders, which beat both nibble lookups and POPCNT. Features are checked on each call; the
//! standard library caches the result.
//!
//! Without any of these features, the caller falls back to the scalar version.

#[cfg(target_arch = "x86_64")]
use std::arch::{
    is_x86_feature_detected,
    x86_64::{
        __m256i, _mm_add_epi64, _mm_extract_epi64, _mm_setr_epi8, _mm256_add_epi8,
        _mm256_add_epi64, _mm256_and_si256, _mm256_broadcastsi128_si256, _mm256_castsi256_si128,
        _mm256_extracti128_si256, _mm256_loadu_si256, _mm256_or_si256, _mm256_sad_epu8,
        _mm256_set1_epi8, _mm256_setzero_si256, _mm256_shuffle_epi8, _mm256_srli_epi16,
        _mm256_xor_si256,
    },
};

/// Counts set bits with AVX-512, AVX2 or POPCNT; `None` if the CPU has none of them.
#[inline]
pub(super) fn count(bytes: &[u8]) -> Option<u64> {
    #[cfg(target_arch = "x86_64")]
    {
        if is_x86_feature_detected!("avx512vpopcntdq") && is_x86_feature_detected!("avx512vl") {
            // SAFETY: the CPU features were just detected.
            return Some(unsafe { with_avx512(bytes) });
        }
        if is_x86_feature_detected!("avx2") && is_x86_feature_detected!("popcnt") {
            // SAFETY: the CPU features were just detected.
            return Some(unsafe { with_avx2(bytes) });
        }
        if is_x86_feature_detected!("popcnt") {
            // SAFETY: the CPU feature was just detected.
            return Some(unsafe { with_popcnt(bytes) });
        }
    }
    #[cfg(not(target_arch = "x86_64"))]
    let _ = bytes;
    None
}

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx512f,avx512vl,avx512vpopcntdq,popcnt")]
fn with_avx512(bytes: &[u8]) -> u64 {
    super::count_words(bytes)
}

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx2,popcnt")]
fn with_avx2(bytes: &[u8]) -> u64 {
    // Calling the intrinsics from functions instead of closures keeps more vectors in registers.
    super::add_lines(
        bytes,
        _mm256_setzero_si256(),
        |line| read(line),
        |a, b, c| add(a, b, c),
        |sums, line| tally(sums, line),
        |sums| sum(sums),
    )
}

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx2")]
fn read(line: &[u8; super::LINE]) -> __m256i {
    // SAFETY: the line has the 32 bytes of a vector, and the instruction asks for no alignment.
    unsafe { _mm256_loadu_si256(line.as_ptr().cast()) }
}

/// Adds three vectors bitwise. Returns the sum bits and the carry bits.
#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx2")]
fn add(a: __m256i, b: __m256i, c: __m256i) -> (__m256i, __m256i) {
    let half = _mm256_xor_si256(a, b);
    let carry = _mm256_or_si256(_mm256_and_si256(a, b), _mm256_and_si256(half, c));
    (_mm256_xor_si256(half, c), carry)
}

/// Adds the popcount of each 64-bit lane of `line` to `sums`, using a nibble lookup table.
#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx2")]
fn tally(sums: __m256i, line: __m256i) -> __m256i {
    let half = _mm_setr_epi8(0, 1, 1, 2, 1, 2, 2, 3, 1, 2, 2, 3, 2, 3, 3, 4);
    let bits = _mm256_broadcastsi128_si256(half);
    let nibble = _mm256_set1_epi8(0x0F);
    let low = _mm256_shuffle_epi8(bits, _mm256_and_si256(line, nibble));
    let high = _mm256_and_si256(_mm256_srli_epi16::<4>(line), nibble);
    let bytes = _mm256_add_epi8(low, _mm256_shuffle_epi8(bits, high));
    _mm256_add_epi64(sums, _mm256_sad_epu8(bytes, _mm256_setzero_si256()))
}

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx2")]
fn sum(sums: __m256i) -> u64 {
    let halves = _mm_add_epi64(_mm256_castsi256_si128(sums), _mm256_extracti128_si256::<1>(sums));
    (_mm_extract_epi64::<0>(halves) + _mm_extract_epi64::<1>(halves)) as u64
}

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "popcnt")]
fn with_popcnt(bytes: &[u8]) -> u64 {
    super::count_words(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ochre_base::rng::Rng;

    #[test]
    fn all_popcount_implementations_agree() {
        let mut rng = Rng::new(3);
        let bytes: Vec<u8> = (0..2000).map(|_| rng.next_u64() as u8).collect();
        for (from, to) in [(0, 0), (0, 7), (1, 8), (3, 700), (0, 1999), (5, 2000)] {
            let part = &bytes[from..to];
            let scalar: u64 = part.iter().map(|byte| u64::from(byte.count_ones())).sum();
            assert_eq!(count(part).unwrap_or(scalar), scalar);
            assert_eq!(super::super::count_by_adders(part), scalar);
            #[cfg(target_arch = "x86_64")]
            if is_x86_feature_detected!("avx2") && is_x86_feature_detected!("popcnt") {
                // SAFETY: the CPU features were just detected.
                assert_eq!(unsafe { (with_avx2(part), with_popcnt(part)) }, (scalar, scalar));
            }
        }
    }
}
