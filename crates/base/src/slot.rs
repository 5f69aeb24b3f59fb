//! Cluster hash slots, and key hashes that embed the slot number.
//!
//! In cluster mode the hash of a key carries its slot, so that all keys of a slot are in one shard
//! and in one contiguous range of its table:
//!
//! | bits | single server | cluster |
//! |---|---|---|
//! | 0..12: the lowest select the shard | hash | the slot's lower 12 bits |
//! | 26..28: unused by tables | hash | the slot's upper 2 bits |
//! | the top k | hash | the slot's bits above those of the shard, in reverse |
//! | the others | hash | hash |
//!
//! With 2^b shards k is 14 - b. The reverse order spreads a contiguous range of slots over the whole table.
//!
//! The layout is chosen once, by the first server of a process ([`choose`]), before it has keys.
//!
//! Source: cluster specification at redis.io: CRC16 (XMODEM) modulo 16384, of the text between the
//! first `{` and the next `}` if that is not empty.

use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU32, Ordering};

use crc::{CRC_16_XMODEM, Crc, Table};

use crate::hash::hash;

/// Number of hash slots.
pub const SLOTS: usize = 16_384;
/// Number of bits in a slot number.
const SLOT_BITS: u32 = 14;
/// Number of slot bits stored at the low end of a key hash.
const LOW_BITS: u32 = 12;
/// Position of the slot's upper two bits within a key hash.
const HIGH_AT: u32 = 26;

static CRC16: Crc<u16, Table<16>> = Crc::<u16, Table<16>>::new(&CRC_16_XMODEM);

/// The key hash layout: 0 if not yet chosen, 1 outside cluster mode, otherwise the number of shard
/// bits plus 2.
static LAYOUT: AtomicU32 = AtomicU32::new(0);
const PLAIN: u32 = 1;

/// Computes the cluster hash slot of a key.
pub fn slot_of(key: &[u8]) -> u16 {
    CRC16.checksum(hashed_part(key)) & (SLOTS as u16 - 1)
}

/// The only slot that a pattern's keys can have; `None` if there are several.
pub fn slot_of_pattern(pattern: &[u8]) -> Option<u16> {
    let first = pattern.iter().position(|byte| b"*?[\\".contains(byte));
    let fixed = &pattern[..first.unwrap_or(pattern.len())];
    let open = fixed.iter().position(|byte| *byte == b'{');
    let length = open.and_then(|open| fixed[open + 1..].iter().position(|byte| *byte == b'}'));
    let closes = length.is_some_and(|length| length > 0);
    (first.is_none() || closes).then(|| slot_of(fixed))
}

/// The part of a key that decides its slot.
fn hashed_part(key: &[u8]) -> &[u8] {
    let tag = memchr::memchr(b'{', key).and_then(|open| {
        let rest = &key[open + 1..];
        memchr::memchr(b'}', rest).map(|close| &rest[..close])
    });
    tag.filter(|tag| !tag.is_empty()).unwrap_or(key)
}

/// Chooses the process-wide key hash layout. `shards` is the shard count in cluster mode (a power
/// of two from 4 to 4096), otherwise `None`. Returns false if a different layout was already
/// chosen.
pub fn choose(shards: Option<usize>) -> bool {
    let layout = shards.map_or(PLAIN, |shards| shards.trailing_zeros() + 2);
    let chosen = LAYOUT.compare_exchange(0, layout, Ordering::AcqRel, Ordering::Acquire);
    chosen.is_ok() || chosen == Err(layout)
}

/// Number of bits in a shard index; `None` outside cluster mode.
#[inline]
fn shard_bits() -> Option<u32> {
    let layout = LAYOUT.load(Ordering::Relaxed);
    (layout > PLAIN).then(|| layout - 2)
}

/// Hashes a key. In cluster mode, the hash embeds the key's slot.
#[inline]
pub fn hash_key(key: &[u8]) -> u64 {
    let hash = hash(key);
    match shard_bits() {
        None => hash,
        Some(bits) => with_slot(hash, slot_of(key), bits),
    }
}

#[inline]
fn with_slot(hash: u64, slot: u16, shard_bits: u32) -> u64 {
    let slot = u64::from(slot);
    let low_mask = (1 << LOW_BITS) - 1;
    let high_mask = 3 << HIGH_AT;
    let top_mask = !(u64::MAX >> (SLOT_BITS - shard_bits));
    // These are the three rows of the table in the module's documentation.
    let low = slot & low_mask;
    let high = (slot >> LOW_BITS) << HIGH_AT;
    let top = (slot >> shard_bits).reverse_bits() & top_mask;
    (hash & !(low_mask | high_mask | top_mask)) | low | high | top
}

/// The index of a key's slot among its shard's slots; `None` outside cluster mode.
#[inline]
pub fn place_in_shard(hash: u64) -> Option<usize> {
    let bits = shard_bits()?;
    let slot = hash & ((1 << LOW_BITS) - 1) | (hash >> HIGH_AT & 3) << LOW_BITS;
    Some((slot >> bits) as usize)
}

/// The slot at index `place` in the shard that `hash` maps to.
pub fn slot_at(place: usize, hash: u64) -> u16 {
    let bits = shard_bits().unwrap_or_default();
    (place << bits) as u16 | (hash & ((1 << bits) - 1)) as u16
}

/// The part of a shard's table that holds the keys of a slot, in cluster mode.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stretch {
    /// Any hash that maps to the slot's shard.
    pub hash: u64,
    /// Range of the upper 32 hash bits of the slot's keys.
    pub prefixes: RangeInclusive<u32>,
}

/// The part of a shard's table that holds the keys of a slot; `None` outside cluster mode.
pub fn stretch(slot: u16) -> Option<Stretch> {
    let bits = shard_bits()?;
    let hash = with_slot(0, slot, bits);
    let first = (hash >> 32) as u32 & !(u32::MAX >> (SLOT_BITS - bits));
    Some(Stretch { hash, prefixes: first..=first | u32::MAX >> (SLOT_BITS - bits) })
}

/// Number of cluster slots per shard; 0 outside cluster mode.
pub fn slots_of_shard() -> usize {
    shard_bits().map_or(0, |bits| SLOTS >> bits)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_have_the_same_slots_as_in_redis() {
        // CLUSTER KEYSLOT of redis-server 7.0.15.
        for (key, slot) in [
            ("", 0),
            ("foo", 12182),
            ("123456789", 12739),
            ("{user1000}.following", 3443),
            ("foo{bar}{zap}", 5061),
            ("foo{{bar}}zap", 4015),
            ("foo{}{bar}", 8363),
        ] {
            assert_eq!(slot_of(key.as_bytes()), slot, "{key}");
        }
    }

    #[test]
    fn hashes_carry_the_slot() {
        // Leave the process-wide layout unchanged, because other tests also hash keys.
        for bits in [6, 9, 12] {
            for slot in [0, 1, 63, 64, 4095, 4096, 8191, 12_739, 16_383] {
                for hash in [0, u64::MAX, 0x0123_4567_89AB_CDEF] {
                    let hashed = with_slot(hash, slot, bits);
                    let low = hashed & 0xFFF | (hashed >> HIGH_AT & 3) << LOW_BITS;
                    assert_eq!(low, u64::from(slot));
                    assert_eq!(hashed & ((1 << bits) - 1), u64::from(slot) & ((1 << bits) - 1));
                    // All keys of a slot share the top bits, and no other slot of the shard has them.
                    let top = hashed >> (64 - (SLOT_BITS - bits));
                    assert_eq!(top, with_slot(!hash, slot, bits) >> (64 - (SLOT_BITS - bits)));
                    let other = with_slot(hash, slot ^ 1 << bits, bits);
                    assert_ne!(top, other >> (64 - (SLOT_BITS - bits)));
                    // The tag and home bucket bits are unchanged.
                    assert_eq!(hashed >> 12 & 0x3FFF, hash >> 12 & 0x3FFF);
                }
            }
        }
    }
}
