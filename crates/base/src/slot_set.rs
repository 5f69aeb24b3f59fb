//! Sets of hash slots, as a bitmap in the protocol's order: slot `s` is bit `s % 8` of byte `s / 8`.

use std::fmt;
use std::sync::{Arc, LazyLock};

use crate::slot::SLOTS;

/// Size of a slot bitmap, in bytes.
pub const SET_BYTES: usize = SLOTS / 8;

/// A set of hash slots: 2 KB, shared by its clones until one of them changes.
#[derive(Clone, PartialEq, Eq)]
pub struct SlotSet {
    bits: Arc<[u8; SET_BYTES]>,
    /// Number of slots in the set.
    len: u16,
}

/// The bitmap shared by all empty sets. These are common, because replicas own no slots.
static EMPTY: LazyLock<Arc<[u8; SET_BYTES]>> = LazyLock::new(|| Arc::new([0; SET_BYTES]));

impl Default for SlotSet {
    fn default() -> Self {
        Self { bits: Arc::clone(&EMPTY), len: 0 }
    }
}

/// Iterates over the bitmap as 64-bit words. Slot `s` is bit `s % 64` of word `s / 64`.
fn words(bits: &[u8; SET_BYTES]) -> impl Iterator<Item = u64> {
    bits.as_chunks().0.iter().map(|bytes| u64::from_le_bytes(*bytes))
}

impl SlotSet {
    /// Creates a set from a bitmap in wire format.
    pub fn from_bytes(bytes: &[u8; SET_BYTES]) -> Self {
        let len = words(bytes).map(u64::count_ones).sum::<u32>() as u16;
        if len == 0 { Self::default() } else { Self { bits: Arc::new(*bytes), len } }
    }

    /// The set as a bitmap in wire format.
    pub fn as_bytes(&self) -> &[u8; SET_BYTES] {
        &self.bits
    }

    /// Whether a slot is in the set. Panics if `slot` is not below [`SLOTS`].
    #[inline]
    pub fn contains(&self, slot: u16) -> bool {
        self.bits[usize::from(slot / 8)] & (1 << (slot % 8)) != 0
    }

    /// Adds a slot. Returns false if it was already present.
    pub fn insert(&mut self, slot: u16) -> bool {
        let is_new = !self.contains(slot);
        if is_new {
            Arc::make_mut(&mut self.bits)[usize::from(slot / 8)] |= 1 << (slot % 8);
            self.len += 1;
        }
        is_new
    }

    /// Removes a slot. Returns false if it was absent.
    pub fn remove(&mut self, slot: u16) -> bool {
        let was_there = self.contains(slot);
        if was_there {
            Arc::make_mut(&mut self.bits)[usize::from(slot / 8)] &= !(1 << (slot % 8));
            self.len -= 1;
        }
        was_there
    }

    /// Number of slots in the set.
    pub fn len(&self) -> usize {
        usize::from(self.len)
    }

    /// Whether no slot is in the set.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Whether the two sets have any slot in common.
    pub fn intersects(&self, other: &Self) -> bool {
        let is_common = |(a, b): (u64, u64)| a & b != 0;
        !self.is_empty()
            && !other.is_empty()
            && words(&self.bits).zip(words(&other.bits)).any(is_common)
    }

    /// The slots that are in any of these sets.
    pub fn union<'a>(sets: impl Iterator<Item = &'a Self>) -> Self {
        let mut bits = [0; SET_BYTES];
        for set in sets.filter(|set| !set.is_empty()) {
            for (all, some) in bits.iter_mut().zip(set.as_bytes()) {
                *all |= some;
            }
        }
        Self::from_bytes(&bits)
    }

    /// The slots in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = u16> + '_ {
        let ranges = self.ranges();
        ranges.into_iter().flat_map(|(first, last)| first..=last)
    }

    /// The contiguous ranges, first and last slot of each, in ascending order. Takes 256 steps, and one for each range.
    pub fn ranges(&self) -> Vec<(u16, u16)> {
        let mut ranges = Vec::new();
        let mut first = None;
        for (at, word) in words(&self.bits).enumerate().take_while(|_| !self.is_empty()) {
            // The next bit that differs from those before it starts or ends a range.
            let mut from = 0;
            while from < 64 {
                let rest = (if first.is_some() { !word } else { word }) >> from;
                if rest == 0 {
                    break;
                }
                from += rest.trailing_zeros();
                let slot = at as u16 * 64 + from as u16;
                match first.take() {
                    Some(first) => ranges.push((first, slot - 1)),
                    None => first = Some(slot),
                }
            }
        }
        ranges.extend(first.map(|first| (first, SLOTS as u16 - 1)));
        ranges
    }
}

impl FromIterator<u16> for SlotSet {
    fn from_iter<T: IntoIterator<Item = u16>>(slots: T) -> Self {
        let mut set = Self::default();
        for slot in slots {
            set.insert(slot);
        }
        set
    }
}

impl fmt::Debug for SlotSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.ranges()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_set_contains_exactly_the_inserted_slots() {
        let slots = [0, 1, 2, 7, 8, 9, 4095, 16_382, 16_383];
        let mut set: SlotSet = slots.into_iter().collect();
        assert_eq!(set.iter().collect::<Vec<_>>(), slots);
        assert_eq!(set.ranges(), [(0, 2), (7, 9), (4095, 4095), (16_382, 16_383)]);
        assert_eq!(set.as_bytes()[..2], [0b1000_0111, 0b11]);
        assert!(set.remove(8) && !set.remove(8) && !set.insert(9) && set.insert(8));
        assert_eq!((set.len(), SlotSet::default().is_empty()), (slots.len(), true));
        assert!(set.intersects(&[5, 9].into_iter().collect()));
        assert!(!set.intersects(&[5].into_iter().collect()));
        assert_eq!(SlotSet::from_bytes(set.as_bytes()), set);
        let other: SlotSet = [1, 77].into_iter().collect();
        let both = SlotSet::union([&set, &SlotSet::default(), &other].into_iter());
        assert_eq!(
            (both.len(), both.contains(77), both.contains(76)),
            (set.len() + 1, true, false)
        );
        let all: SlotSet = (0..SLOTS as u16).collect();
        assert_eq!((all.ranges(), all.iter().count()), (vec![(0, 16_383)], SLOTS));
        for (first, last) in [(0, 63), (63, 64), (64, 127), (1, 16_382)] {
            let set: SlotSet = (first..=last).collect();
            assert_eq!(set.ranges(), [(first, last)]);
        }
    }
}
