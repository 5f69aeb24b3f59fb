//! The hash functions of sketches: MurmurHash2 in its 32-bit form and in the form 64A (Austin
//! Appleby, public domain). Words are read little-endian on every machine.
//!
//! The process' keyed hash ([`ochre_base::hash`]) is unsuitable: a filter must find its items on any
//! server that loads it. A client that knows the function can choose colliding items and degrade its
//! own sketch. This applies to every portable filter.
//!
//! Cost: O(length).

/// The multiplier of [`murmur32`].
pub(super) const FACTOR_32: u32 = 0x5bd1_e995;
/// The multiplier of [`murmur64`].
pub(super) const FACTOR_64: u64 = 0xc6a4_a793_5bd1_e995;

pub(crate) fn murmur64(bytes: &[u8], seed: u64) -> u64 {
    const SHIFT: u32 = 47;
    let mut hash = seed ^ (bytes.len() as u64).wrapping_mul(FACTOR_64);
    let (words, rest) = bytes.as_chunks::<8>();
    for word in words {
        let mut word = u64::from_le_bytes(*word).wrapping_mul(FACTOR_64);
        word = (word ^ word >> SHIFT).wrapping_mul(FACTOR_64);
        hash = (hash ^ word).wrapping_mul(FACTOR_64);
    }
    if !rest.is_empty() {
        hash = (hash ^ u64::from_le_bytes(padded(rest))).wrapping_mul(FACTOR_64);
    }
    hash = (hash ^ hash >> SHIFT).wrapping_mul(FACTOR_64);
    hash ^ hash >> SHIFT
}

pub(super) fn murmur32(bytes: &[u8], seed: u32) -> u32 {
    let mut hash = seed ^ bytes.len() as u32;
    let (words, rest) = bytes.as_chunks::<4>();
    for word in words {
        let word = u32::from_le_bytes(*word).wrapping_mul(FACTOR_32);
        hash = hash.wrapping_mul(FACTOR_32) ^ (word ^ word >> 24).wrapping_mul(FACTOR_32);
    }
    if !rest.is_empty() {
        hash = (hash ^ u32::from_le_bytes(padded(rest))).wrapping_mul(FACTOR_32);
    }
    hash = (hash ^ hash >> 13).wrapping_mul(FACTOR_32);
    hash ^ hash >> 15
}

fn padded<const N: usize>(rest: &[u8]) -> [u8; N] {
    let mut word = [0; N];
    word[..rest.len()].copy_from_slice(rest);
    word
}

/// The index of an item's cell in each of `depth` rows of `width` cells. The row number seeds the
/// hash. The iterator ends early if the read command was stopped.
pub(super) fn cells(item: &[u8], width: u64, depth: u64) -> impl Iterator<Item = usize> {
    (0..depth)
        .take_while(|_| ochre_base::token::should_continue(1 + item.len() / 16))
        .map(move |row| (row * width + u64::from(murmur32(item, row as u32)) % width) as usize)
}

/// Redis Stack 7.4 saves these fingerprints of "hello" in a cuckoo filter and in a top-k sketch.
#[test]
fn fingerprints_are_those_of_redis() {
    assert_eq!(murmur64(b"hello", 0) % 255 + 1, 0x9f);
    assert_eq!(murmur32(b"hello", 1919), 0x234d_ad03);
}
