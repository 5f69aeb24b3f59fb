//! The two saved forms of a Bloom filter. The header of BF.SCANDUMP is little-endian and unpadded.
//!
//! ```text
//! parts    items layers options expansion [error tightening] layer..
//! layer    capacity error hashes bits_each bits 0 bytes:string items
//!
//! header   items:u64 layers:u32 options:u32 expansion:u32 [error:f64 tightening:f64] layer..
//! layer    bytes:u64 bits:u64 items:u64 error:f64 bits_each:f64 hashes:u32 capacity:u64 0:u8
//! ```
//!
//! Redis always tightens by 0.5. Only a filter with Valkey's option TIGHTENING has the two fields in
//! brackets, and Redis cannot read it.

use super::{BYTES_MAX, Bloom, HASHES_MAX, LAYERS_MAX, Layer, LayerFacts, Options, bits_each};
use crate::module::{Corrupt, NextPart, Part};
use crate::sketch::codec::{Put, Reader, integers, put_integers};
use crate::sketch::pages::Pages;

/// The option bits of every filter that RedisBloom 2.8 creates. Other options would need different
/// hash functions.
const USUAL: u32 = 5;
const NON_SCALING: u32 = 8;
const OWN_TIGHTENING: u32 = 1 << 16;

/// A filter's parameters in their saved form.
struct SavedParameters {
    /// A combination of [`USUAL`], [`NON_SCALING`] and [`OWN_TIGHTENING`].
    options: u32,
    /// The growth factor. A non-scaling filter saves the default.
    expansion: u32,
    /// The error rate and the tightening ratio with [`OWN_TIGHTENING`]; otherwise empty.
    rates: Vec<f64>,
}

impl Bloom {
    fn saved_parameters(&self) -> SavedParameters {
        let usual = Options::default();
        let mut saved =
            SavedParameters { options: USUAL, expansion: self.expansion, rates: Vec::new() };
        if self.expansion == 0 {
            saved.options |= NON_SCALING;
            saved.expansion = usual.expansion;
        } else if self.tightening != usual.tightening {
            saved.options |= OWN_TIGHTENING;
            saved.rates = vec![self.error, self.tightening];
        }
        saved
    }

    pub(in crate::sketch) fn save(&self, put: Put<'_>) {
        let SavedParameters { options, expansion, rates } = self.saved_parameters();
        put_integers(
            put,
            &[self.items(), self.layers.len() as u64, options.into(), expansion.into()],
        );
        for rate in rates {
            put(Part::Double(rate));
        }
        for layer in &self.layers {
            put(Part::Integer(layer.capacity));
            put(Part::Double(layer.error));
            put(Part::Integer(layer.hashes.into()));
            put(Part::Double(bits_each(layer.error)));
            put_integers(put, &[layer.bit_count(), 0]);
            put(layer.bits.to_part());
            put(Part::Integer(layer.items));
        }
    }

    /// The header of BF.SCANDUMP: everything but the bits.
    pub fn header(&self) -> Vec<u8> {
        let SavedParameters { options, expansion, rates } = self.saved_parameters();
        let mut out = Vec::from(self.items().to_le_bytes());
        out.extend([self.layers.len() as u32, options, expansion].map(u32::to_le_bytes).concat());
        out.extend(rates.into_iter().flat_map(f64::to_le_bytes));
        for LayerFacts { capacity, items, bits, error, hashes } in self.layers() {
            out.extend([bits / 8, bits, items].map(u64::to_le_bytes).concat());
            out.extend([error, bits_each(error)].map(f64::to_le_bytes).concat());
            out.extend(hashes.to_le_bytes().into_iter().chain(capacity.to_le_bytes()).chain([0]));
        }
        out
    }

    pub(in crate::sketch) fn load(next: NextPart<'_>) -> Result<Self, Corrupt> {
        let [_, Ok(count), Ok(options), Ok(expansion)] = integers(next)?.map(u32::try_from) else {
            return Err(Corrupt);
        };
        let mut bloom = Self::without_layers(count, options, expansion, || next()?.double())?;
        for _ in 0..count {
            let capacity = next()?.integer()?;
            let error = next()?.double()?;
            let hashes = next()?.integer()?.try_into().map_err(|_| Corrupt)?;
            let _ = next()?.double()?;
            let [bits, zero] = integers(next)?;
            let bytes = next()?;
            let facts = LayerFacts { capacity, items: next()?.integer()?, bits, error, hashes };
            bloom.push(facts, zero)?.bits.load(bytes)?;
        }
        Ok(bloom)
    }

    /// Creates a filter from the header of BF.SCANDUMP, with all bits clear.
    pub fn from_header(bytes: &[u8]) -> Result<Self, Corrupt> {
        let mut from = Reader::new(bytes);
        let _ = from.u64()?;
        let count = from.u32()?;
        let options = from.u32()?;
        let expansion = from.u32()?;
        let mut bloom = Self::without_layers(count, options, expansion, || from.f64())?;
        for _ in 0..count {
            let _ = from.u64()?;
            let bits = from.u64()?;
            let items = from.u64()?;
            let error = from.f64()?;
            let _ = from.f64()?;
            let hashes = from.u32()?;
            let capacity = from.u64()?;
            bloom.push(LayerFacts { capacity, items, bits, error, hashes }, from.u8()?.into())?;
        }
        if from.is_empty() { Ok(bloom) } else { Err(Corrupt) }
    }

    /// Validates a saved header, and creates a filter without layers. An error rate of 0 is later
    /// derived from the first layer.
    fn without_layers(
        count: u32,
        options: u32,
        expansion: u32,
        mut double: impl FnMut() -> Result<f64, Corrupt>,
    ) -> Result<Self, Corrupt> {
        let usual = Options::default().tightening;
        let (expansion, error, tightening) = match options ^ USUAL {
            _ if !(1..=LAYERS_MAX).contains(&(count as usize)) => return Err(Corrupt),
            0 => (expansion, 0.0, usual),
            NON_SCALING => (0, 0.0, usual),
            OWN_TIGHTENING => (expansion, rate(double()?)?, rate(double()?)?),
            _ => return Err(Corrupt),
        };
        Ok(Self { layers: Vec::new(), error, tightening, expansion })
    }

    /// Checks a saved layer, and appends it with all bits clear.
    fn push(&mut self, facts: LayerFacts, zero: u64) -> Result<&mut Layer, Corrupt> {
        let LayerFacts { capacity, items, bits, error, hashes } = facts;
        let fits = bits > 0
            && bits.is_multiple_of(64)
            && bits / 8 <= (BYTES_MAX - self.bit_bytes()) as u64;
        if !fits
            || zero != 0
            || capacity == 0
            || items > capacity
            || !(1..=HASHES_MAX).contains(&hashes)
        {
            return Err(Corrupt);
        }
        if self.error == 0.0 {
            self.error = if self.expansion == 0 { error } else { error / (1.0 - self.tightening) };
        }
        let bits = Pages::new((bits / 64) as usize).map_err(|_| Corrupt)?;
        self.layers.push(Layer { bits, capacity, items, error: rate(error)?, hashes });
        self.layers.last_mut().ok_or(Corrupt)
    }
}

fn rate(x: f64) -> Result<f64, Corrupt> {
    (x > 0.0 && x < 1.0).then_some(x).ok_or(Corrupt)
}
