//! A Bloom filter that grows: membership with false positives of a bounded rate and no false negatives.
//!
//! A filter is a chain of sub-filters (layers), after Almeida, Baquero, Preguiça and Hutchison,
//! "Scalable Bloom Filters" (2007). When the newest layer is full, a new one is added with
//! `expansion` times its capacity and `tightening` times its error rate. The first is sized for
//! `error * (1 - tightening)`, so that the sum of all rates stays below `error`, however many
//! follow. A filter that does not scale has one layer, for `error` itself, and refuses new items
//! when it is full.
//!
//! A layer for `n` items at rate `e` has `n * ln(1/e) / ln(2)^2` bits, rounded up to 64, and sets
//! `log2(1/e)` of them, rounded up, for an item: 1.44 log2(1/e) bits for each item (Bloom, 1970).
//!
//! Invariants: there is at least one layer; only the newest takes items; the layers together hold
//! at most [`BYTES_MAX`]. Costs: O(hashes * layers) for a lookup and for an addition.

mod saved;

use super::hash::{FACTOR_64, murmur64};
use super::pages::Pages;
use super::{BYTES_MAX, Corrupt, TooLarge};

/// Maximum layers. A lookup probes each one.
const LAYERS_MAX: usize = 1024;
/// Maximum hashes of a layer: the smallest positive double is 2^-1074.
const HASHES_MAX: u32 = 1100;
/// The smallest positive double. It replaces a rate that tightening has made zero.
const ERROR_MIN: f64 = f64::from_bits(1);
/// ln(2), to the digits that give the sizes of Redis's filters.
#[expect(clippy::approx_constant, reason = "the exact value gives other sizes")]
const LN_2: f64 = 0.693_147_180_559_945;
/// The square of ln(2), to the same digits as [`LN_2`].
const LN_2_SQUARED: f64 = 0.480_453_013_918_201;

/// The bits that each item needs at this rate of false positives.
fn bits_each(error: f64) -> f64 {
    -error.ln() / LN_2_SQUARED
}

/// An item's two hashes. Its n-th bit is at `first + n * step` (Kirsch and Mitzenmacher, 2006).
#[derive(Clone, Copy)]
struct Hashes {
    first: u64,
    step: u64,
}

impl Hashes {
    fn of(item: &[u8]) -> Self {
        let first = murmur64(item, FACTOR_64);
        Self { first, step: murmur64(item, first) }
    }
}

/// Parameters of a Bloom filter.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Options {
    /// Rate of false positives, above 0 and below 1.
    pub error: f64,
    /// Capacity of the first layer in items, at least 1.
    pub capacity: u64,
    /// Growth factor of each new layer; 0 for a non-scaling filter.
    pub expansion: u32,
    /// Error rate factor of each new layer, strictly between 0 and 1.
    pub tightening: f64,
}

impl Default for Options {
    /// The defaults of Redis and Valkey.
    fn default() -> Self {
        Self { error: 0.01, capacity: 100, expansion: 2, tightening: 0.5 }
    }
}

/// The reason an item could not be added.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AddError {
    /// The filter is at capacity and does not scale.
    Full,
    /// The next layer would be too large, or there are too many.
    TooLarge,
}

/// Statistics of a layer, for BF.DEBUG.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct LayerFacts {
    /// The layer's capacity in items.
    pub capacity: u64,
    /// Items added to the layer.
    pub items: u64,
    /// The layer's size in bits.
    pub bits: u64,
    /// Rate of false positives.
    pub error: f64,
    /// Number of bits set per item.
    pub hashes: u32,
}

#[derive(Clone, Debug)]
struct Layer {
    bits: Pages<u64>,
    /// The layer's capacity in items.
    capacity: u64,
    /// Items added to the layer.
    items: u64,
    error: f64,
    /// Number of bits set per item.
    hashes: u32,
}

impl Layer {
    /// The size of a layer's bits, in bytes. Fails if it exceeds `bytes_left`.
    fn bytes(capacity: u64, error: f64, bytes_left: usize) -> Result<usize, TooLarge> {
        let bits = (capacity as f64 * bits_each(error.max(ERROR_MIN))).floor();
        let bytes = (bits / 64.0).ceil().max(1.0) * 8.0;
        if bytes > bytes_left as f64 { Err(TooLarge) } else { Ok(bytes as usize) }
    }

    fn new(capacity: u64, error: f64, bytes_left: usize) -> Result<Self, TooLarge> {
        let error = error.max(ERROR_MIN);
        let words = Self::bytes(capacity, error, bytes_left)? / 8;
        let hashes = (LN_2 * bits_each(error)).ceil().clamp(1.0, f64::from(HASHES_MAX)) as u32;
        Ok(Self { bits: Pages::new(words)?, capacity, items: 0, error, hashes })
    }

    fn bit_count(&self) -> u64 {
        self.bits.len() as u64 * 64
    }

    /// The words and masks of an item's bits.
    fn places(&self, item: Hashes) -> impl Iterator<Item = (usize, u64)> + use<> {
        let range = self.bit_count();
        (0..u64::from(self.hashes)).map(move |n| {
            let at = item.first.wrapping_add(n.wrapping_mul(item.step)) % range;
            ((at / 64) as usize, 1 << (at % 64))
        })
    }

    fn contains(&self, item: Hashes) -> bool {
        self.places(item).all(|(word, mask)| self.bits.cell(word) & mask != 0)
    }

    fn set(&mut self, item: Hashes) {
        for (word, mask) in self.places(item) {
            // Skip bits that are already set, to avoid copying a shared page.
            if self.bits.cell(word) & mask == 0 {
                *self.bits.cell_mut(word) |= mask;
            }
        }
        self.items += 1;
    }
}

/// The size of a layer that does not exist yet.
struct PlannedLayer {
    capacity: u64,
    bytes: usize,
}

/// A scalable Bloom filter.
#[derive(Clone, Debug)]
pub struct Bloom {
    layers: Vec<Layer>,
    error: f64,
    tightening: f64,
    expansion: u32,
}

impl Bloom {
    /// Creates an empty filter. Fails if its first layer would exceed [`BYTES_MAX`].
    pub fn new(options: Options) -> Result<Self, TooLarge> {
        let Options { error, capacity, expansion, tightening } = options;
        let first = if expansion == 0 { error } else { error * (1.0 - tightening) };
        let layer = Layer::new(capacity.max(1), first, BYTES_MAX)?;
        Ok(Self { layers: vec![layer], error, tightening, expansion })
    }

    /// Adds an item. Returns false if it is probably already present.
    pub fn add(&mut self, item: &[u8]) -> Result<bool, AddError> {
        let hash = Hashes::of(item);
        // Probe the newest layer first, because it is the largest.
        if self.layers.iter().rev().any(|layer| layer.contains(hash)) {
            return Ok(false);
        }
        if self.newest().items >= self.newest().capacity {
            self.grow()?;
        }
        let last = self.layers.len() - 1;
        self.layers[last].set(hash);
        Ok(true)
    }

    fn newest(&self) -> &Layer {
        // There is always at least one layer.
        &self.layers[self.layers.len() - 1]
    }

    fn grow(&mut self) -> Result<(), AddError> {
        if self.expansion == 0 {
            return Err(AddError::Full);
        }
        if self.layers.len() >= LAYERS_MAX {
            return Err(AddError::TooLarge);
        }
        let newest = self.newest();
        let capacity = newest.capacity.saturating_mul(u64::from(self.expansion));
        let left = BYTES_MAX.saturating_sub(self.bit_bytes());
        let next = Layer::new(capacity, newest.error * self.tightening, left);
        self.layers.push(next.map_err(|TooLarge| AddError::TooLarge)?);
        Ok(())
    }

    /// Whether the item may have been added. False positives are possible.
    pub fn contains(&self, item: &[u8]) -> bool {
        let hash = Hashes::of(item);
        self.layers.iter().rev().any(|layer| layer.contains(hash))
    }

    /// Number of items added, excluding those reported as already present.
    pub fn items(&self) -> u64 {
        self.layers.iter().fold(0, |sum, layer| sum.saturating_add(layer.items))
    }

    /// Total capacity of the current layers, in items.
    pub fn capacity(&self) -> u64 {
        self.layers.iter().fold(0, |sum, layer| sum.saturating_add(layer.capacity))
    }

    /// Number of layers.
    pub fn filters(&self) -> usize {
        self.layers.len()
    }

    /// The filter's layers, oldest first.
    pub fn layers(&self) -> impl ExactSizeIterator<Item = LayerFacts> {
        self.layers.iter().map(|layer| LayerFacts {
            capacity: layer.capacity,
            items: layer.items,
            bits: layer.bit_count(),
            error: layer.error,
            hashes: layer.hashes,
        })
    }

    /// The configured false positive rate.
    pub fn error(&self) -> f64 {
        self.error
    }

    /// Error rate factor of each new layer.
    pub fn tightening(&self) -> f64 {
        self.tightening
    }

    /// Growth factor of each new layer; 0 for a non-scaling filter.
    pub fn expansion(&self) -> u32 {
        self.expansion
    }

    /// The largest capacity that the filter can reach within [`BYTES_MAX`].
    pub fn capacity_max(&self) -> u64 {
        self.planned().fold(self.capacity(), |sum, layer| sum.saturating_add(layer.capacity))
    }

    /// An upper bound for the bytes by which the filter grows if it takes these items.
    pub fn growth_bytes(&self, items: &[&[u8]]) -> usize {
        let mut room = self.newest().capacity.saturating_sub(self.newest().items);
        if items.len() as u64 <= room {
            return 0;
        }
        let new = items.iter().filter(|item| !self.contains(item)).count() as u64;
        let mut bytes = 0;
        for layer in self.planned() {
            if new <= room {
                break;
            }
            room = room.saturating_add(layer.capacity);
            bytes += layer.bytes;
        }
        bytes
    }

    /// The layers that the filter can still add, in order.
    fn planned(&self) -> impl Iterator<Item = PlannedLayer> {
        let mut capacity = self.newest().capacity;
        let mut error = self.newest().error;
        let mut left = BYTES_MAX - self.bit_bytes();
        let most = if self.expansion == 0 { 0 } else { LAYERS_MAX };
        (self.layers.len()..most).map_while(move |_| {
            capacity = capacity.saturating_mul(u64::from(self.expansion));
            error *= self.tightening;
            let bytes = Layer::bytes(capacity, error, left).ok()?;
            left -= bytes;
            Some(PlannedLayer { capacity, bytes })
        })
    }

    /// Size of all bit arrays in bytes.
    fn bit_bytes(&self) -> usize {
        self.layers.iter().map(|layer| layer.bits.byte_len()).sum()
    }

    /// Size in bytes, as reported by BF.INFO.
    pub fn size_bytes(&self) -> usize {
        size_of::<Self>() + self.layers.len() * size_of::<Layer>() + self.bit_bytes()
    }

    /// Heap bytes held.
    pub(super) fn heap_bytes(&self) -> usize {
        let bits: usize = self.layers.iter().map(|layer| layer.bits.heap_bytes()).sum();
        self.layers.capacity() * size_of::<Layer>() + bits
    }

    /// Copies up to `max` bytes at offset `from` of the concatenated layers. A chunk never spans
    /// two layers, and is empty at the end.
    pub fn chunk(&self, from: u64, max: usize) -> Vec<u8> {
        let mut out = Vec::new();
        let mut from = from;
        for layer in &self.layers {
            let bytes = layer.bits.byte_len();
            if from < bytes as u64 {
                // The bits are stored in 64-bit words, and a chunk holds only whole words.
                let start = from as usize & !7;
                layer.bits.copy_bytes(start, (start + (max & !7)).min(bytes), &mut out);
                break;
            }
            from -= bytes as u64;
        }
        out
    }

    /// Writes a chunk back to its position.
    pub fn load_chunk(&mut self, from: u64, chunk: &[u8]) -> Result<(), Corrupt> {
        let mut from = from;
        for layer in &mut self.layers {
            let bytes = layer.bits.byte_len() as u64;
            if from < bytes {
                return layer.bits.write_bytes(from as usize, chunk);
            }
            from -= bytes;
        }
        Err(Corrupt)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sketch::tests::parts;
    use proptest::prelude::*;

    fn filter(error: f64, capacity: u64, expansion: u32) -> Bloom {
        Bloom::new(Options { error, capacity, expansion, ..Options::default() }).unwrap()
    }

    /// Share of items never added that the filter claims to hold.
    fn false_positives(bloom: &Bloom, tries: u32) -> f64 {
        let wrong = (0..tries).filter(|n| bloom.contains(format!("other:{n}").as_bytes())).count();
        wrong as f64 / f64::from(tries)
    }

    fn fill(bloom: &mut Bloom, items: u32) {
        for n in 0..items {
            bloom.add(format!("item:{n}").as_bytes()).unwrap();
        }
    }

    /// The false positive rate is at most 1.3 times the requested one, plus three standard
    /// deviations. The size is within 10 % of the theoretical size.
    #[test]
    fn a_filter_keeps_its_error_rate_and_size() {
        for (error, items) in [(0.1, 20_000), (0.01, 20_000), (0.001, 20_000)] {
            let mut bloom = filter(error, u64::from(items), 0);
            let bits = bloom.bit_bytes() as f64 * 8.0 / f64::from(items);
            let theory = -error.log2() / std::f64::consts::LN_2;
            assert!(bits <= theory * 1.01 + 64.0 / f64::from(items), "{error}: {bits} bits");
            fill(&mut bloom, items);
            let tries = 100_000;
            let noise = 3.0 * (error / f64::from(tries)).sqrt();
            let rate = false_positives(&bloom, tries);
            assert!(rate <= error * 1.3 + noise, "{error}: {rate}");
            assert!((0..items).all(|n| bloom.contains(format!("item:{n}").as_bytes())));
        }
    }

    #[test]
    fn the_error_rate_holds_over_many_layers() {
        for (error, expansion) in [(0.05, 1), (0.01, 2), (0.001, 4)] {
            let mut bloom = filter(error, 1000, expansion);
            fill(&mut bloom, 15_000);
            assert!(bloom.filters() >= 3);
            let tries = 100_000;
            let noise = 3.0 * (error / 100_000.0_f64).sqrt();
            let rate = false_positives(&bloom, tries);
            assert!(rate <= error * 1.3 + noise, "{error}: {rate}");
            assert!((0..15_000).all(|n| bloom.contains(format!("item:{n}").as_bytes())));
        }
    }

    #[test]
    fn a_filter_that_does_not_scale_fills_up() {
        let mut bloom = filter(0.01, 3, 0);
        assert_eq!([b"a", b"b", b"c"].map(|item| bloom.add(item)), [Ok(true); 3]);
        assert_eq!(bloom.add(b"a"), Ok(false), "what is there needs no room");
        assert_eq!(bloom.add(b"d"), Err(AddError::Full));
        assert_eq!((bloom.items(), bloom.capacity(), bloom.filters()), (3, 3, 1));
    }

    #[test]
    fn sizes_are_bounded() {
        let options = Options { capacity: u64::MAX, ..Options::default() };
        assert!(Bloom::new(options).is_err());
        let options = Options { error: f64::from_bits(1), capacity: 1 << 30, ..Options::default() };
        assert!(Bloom::new(options).is_err());
        assert!((1 << 26..1 << 30).contains(&filter(0.01, 300, 2).capacity_max()));
        // Rates close to 0 and 1 work.
        for error in [f64::from_bits(1), 0.5, 0.999_999] {
            let mut bloom = filter(error, 1, 1);
            fill(&mut bloom, 60);
            assert!((0..60).all(|n| bloom.contains(format!("item:{n}").as_bytes())));
        }
    }

    #[test]
    fn a_filter_is_restored_from_its_chunks() {
        let mut bloom = filter(0.01, 100, 2);
        fill(&mut bloom, 2000);
        let mut copy = Bloom::from_header(&bloom.header()).unwrap();
        let mut at = 0;
        loop {
            let chunk = bloom.chunk(at, 100);
            if chunk.is_empty() {
                break;
            }
            copy.load_chunk(at, &chunk).unwrap();
            at += chunk.len() as u64;
        }
        assert_eq!(parts(|put| copy.save(put)), parts(|put| bloom.save(put)));
        assert_eq!(copy.load_chunk(at, b"12345678"), Err(Corrupt), "behind the end");
        assert_eq!(copy.load_chunk(u64::MAX, b"12345678"), Err(Corrupt));
        assert_eq!(copy.load_chunk(4, b"12345678"), Err(Corrupt), "not on a word");
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        /// There are no false negatives under any options, and no item is counted twice.
        #[test]
        fn a_filter_has_no_false_negatives(
            error in 0.0001f64..0.9999,
            capacity in 1u64..200,
            expansion in 1u32..4,
            tightening in 0.05f64..0.95,
            items in prop::collection::vec(any::<Vec<u8>>(), 1..200),
        ) {
            let mut bloom = Bloom::new(Options { error, capacity, expansion, tightening }).unwrap();
            for item in &items {
                prop_assert!(bloom.add(item).is_ok());
                prop_assert!(bloom.contains(item));
                prop_assert_eq!(bloom.add(item), Ok(false));
            }
            prop_assert!(items.iter().all(|item| bloom.contains(item)));
            prop_assert!(bloom.items() <= items.len() as u64);
            prop_assert!(bloom.items() <= bloom.capacity());
        }
    }
}
