//! HyperLogLog: estimates the number of distinct elements with a standard error of 0.81 %, in at
//! most 12 KB.
//!
//! An element's hash chooses one of 16384 registers by its low 14 bits; the register keeps the
//! longest run of zeros seen in the other 50 bits, plus one. The cardinality is estimated from the
//! histogram of register values ([`estimate`]). The bytes are a string that clients may copy with
//! GET and SET, so the format matches Redis exactly:
//!
//! ```text
//! offset  size   what
//! 0       4      "HYLL"
//! 4       1      encoding: 0 dense, 1 sparse
//! 5       3      zero
//! 8       8      the cached count, little-endian; its top bit says that it is out of date
//! 16      12288  dense: registers of 6 bits, register i at bit 6 * i, low bits first
//! 16      2..    sparse: runs of equal registers, see `sparse`
//! ```
//!
//! A sketch begins sparse and becomes dense when a register exceeds 32 or the size exceeds
//! `hll-sparse-max-bytes`.
//!
//! Invariants: a valid sketch has 16384 registers. Stored bytes are untrusted: [`form`] rejects a
//! bad header, and runs that do not add up give [`Corrupt`]. Costs: adding is O(1) dense and
//! O(bytes) sparse; counting and merging are O(registers).
//!
//! Source: Flajolet, Fusy, Gandouet, Meunier, "HyperLogLog" (2007); Heule, Nunkesser, Hall,
//! "HyperLogLog in practice" (2013); Ertl, "New cardinality estimation algorithms for HyperLogLog
//! sketches" (2017); the layout as redis-server 7.0.15 returns it from GET.

mod dense;
pub mod estimate;
mod sparse;
#[cfg(test)]
mod tests;

use estimate::Histogram;

/// Number of registers.
pub const REGISTERS: usize = 1 << INDEX_BITS;
/// Bits of the hash that choose a register.
const INDEX_BITS: u32 = 14;
/// Bits of the hash that are examined for a run of zeros.
const RUN_BITS: u32 = 64 - INDEX_BITS;
/// Size of the header in bytes.
const HEADER: usize = 16;
/// Bytes of a dense sketch.
const DENSE_LEN: usize = HEADER + REGISTERS * 6 / 8;
/// Byte range of the cached cardinality.
const CACHE: std::ops::Range<usize> = 8..HEADER;
/// Flag that marks the cached cardinality as stale.
const STALE: u64 = 1 << 63;
/// The hash seed that Redis uses.
const SEED: u64 = 0xadc8_3b19;

/// The two forms of the registers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// Six bits per register.
    Dense,
    /// Run-length encoded registers.
    Sparse,
}

/// The run lengths of a sparse sketch do not add up to the number of registers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Corrupt;

/// The form of a sketch; `None` when the bytes are not a valid sketch.
pub fn form(bytes: &[u8]) -> Option<Form> {
    match bytes {
        [b'H', b'Y', b'L', b'L', 0, ..] => (bytes.len() == DENSE_LEN).then_some(Form::Dense),
        [b'H', b'Y', b'L', b'L', 1, ..] => (bytes.len() >= HEADER).then_some(Form::Sparse),
        _ => None,
    }
}

/// An empty sketch.
pub fn empty() -> Vec<u8> {
    let mut bytes = b"HYLL\x01".to_vec();
    bytes.resize(HEADER, 0);
    sparse::append_empty(&mut bytes);
    bytes
}

/// The cached count, unless it is out of date.
pub fn cached(bytes: &[u8]) -> Option<u64> {
    let count = bytes.get(CACHE).and_then(|field| field.try_into().ok()).map(u64::from_le_bytes)?;
    (count & STALE == 0).then_some(count)
}

/// Stores the cached cardinality.
pub fn set_cached(bytes: &mut [u8], count: u64) {
    if let Some(field) = bytes.get_mut(CACHE) {
        field.copy_from_slice(&count.to_le_bytes());
    }
}

/// Marks the cached cardinality as stale, leaving its other bits intact.
pub fn forget_cached(bytes: &mut [u8]) {
    if let Some(byte) = bytes.get_mut(CACHE.end - 1) {
        *byte |= 0x80;
    }
}

/// An element's register index and register value.
#[inline]
pub fn place(element: &[u8]) -> (usize, u8) {
    let hash = crate::sketch::hash::murmur64(element, SEED);
    let run = hash >> INDEX_BITS | 1 << RUN_BITS;
    (hash as usize % REGISTERS, run.trailing_zeros() as u8 + 1)
}

/// Adds an element to a dense sketch; returns whether a register was raised.
#[inline]
pub fn add_dense(bytes: &mut [u8], element: &[u8]) -> bool {
    let (index, value) = place(element);
    dense::raise(&mut bytes[HEADER..], index, value)
}

/// Adds an element to a sketch of either form; returns whether a register was raised. A sparse
/// sketch that would need more than `sparse_max` bytes becomes dense.
pub fn add(bytes: &mut Vec<u8>, element: &[u8], sparse_max: usize) -> Result<bool, Corrupt> {
    let (index, value) = place(element);
    raise(bytes, index, value, sparse_max)
}

/// Raises one register of a sketch of either form to `value`, unless it is already at least that
/// high.
fn raise(bytes: &mut Vec<u8>, index: usize, value: u8, sparse_max: usize) -> Result<bool, Corrupt> {
    if form(bytes) == Some(Form::Dense) {
        return Ok(dense::raise(&mut bytes[HEADER..], index, value));
    }
    match sparse::raise(bytes, index, value, sparse_max)? {
        sparse::Raised::No => Ok(false),
        sparse::Raised::Yes => Ok(true),
        sparse::Raised::DoesNotFit => {
            make_dense(bytes)?;
            Ok(dense::raise(&mut bytes[HEADER..], index, value))
        }
    }
}

/// Converts a sparse sketch to the dense form. Does nothing if it is already dense.
pub fn make_dense(bytes: &mut Vec<u8>) -> Result<(), Corrupt> {
    if form(bytes) == Some(Form::Dense) {
        return Ok(());
    }
    let mut made = Vec::with_capacity(DENSE_LEN);
    made.extend_from_slice(bytes.get(..HEADER).ok_or(Corrupt)?);
    made[4] = 0;
    made.resize(DENSE_LEN, 0);
    raise_to_runs(&mut made[HEADER..], bytes)?;
    *bytes = made;
    Ok(())
}

/// Estimates the number of distinct elements added to a sketch.
pub fn count(bytes: &[u8]) -> Result<u64, Corrupt> {
    let mut histogram = Histogram::default();
    match form(bytes) {
        Some(Form::Dense) => dense::each_block(&bytes[HEADER..], |block| histogram.add(block)),
        _ => sparse::each_run(bytes, |range, value| histogram.add_run(value, range.len()))?,
    }
    Ok(histogram.estimate())
}

/// Formats the runs of a sparse sketch for PFDEBUG DECODE: `z:` is a short run of zeros, `Z:` a
/// long one, and `v:` a value with its run length.
pub fn describe(bytes: &[u8]) -> Result<String, Corrupt> {
    sparse::describe(bytes)
}

/// The registers of a union of sketches, in the dense form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registers(Vec<u8>);

impl Default for Registers {
    fn default() -> Self {
        Self(vec![0; DENSE_LEN - HEADER])
    }
}

impl Registers {
    /// Merges a sketch by taking the maximum of each register. On an error some may have been
    /// raised.
    pub fn merge(&mut self, bytes: &[u8]) -> Result<(), Corrupt> {
        static EMPTY: [u8; DENSE_LEN - HEADER] = [0; _];
        match form(bytes) {
            Some(Form::Dense) if self.0 == EMPTY => self.0.copy_from_slice(&bytes[HEADER..]),
            Some(Form::Dense) => dense::raise_all(&mut self.0, &bytes[HEADER..]),
            _ => raise_to_runs(&mut self.0, bytes)?,
        }
        Ok(())
    }

    /// The register values, one byte each.
    pub fn values(&self) -> Vec<u8> {
        let mut values = Vec::with_capacity(REGISTERS);
        dense::each_block(&self.0, |block| values.extend_from_slice(block));
        values
    }

    /// Estimates the number of distinct elements.
    pub fn estimate(&self) -> u64 {
        let mut histogram = Histogram::default();
        dense::each_block(&self.0, |block| histogram.add(block));
        histogram.estimate()
    }

    /// Writes these registers to a sketch, which must already have been merged into them.
    pub fn store(&self, bytes: &mut Vec<u8>, sparse_max: usize) -> Result<(), Corrupt> {
        if form(bytes) == Some(Form::Sparse) {
            // Update a sparse sketch one register at a time, because any update may make it dense.
            for (at, value) in self.values().into_iter().enumerate().filter(|(_, it)| *it > 0) {
                raise(bytes, at, value, sparse_max)?;
            }
            return Ok(());
        }
        bytes[HEADER..].copy_from_slice(&self.0);
        Ok(())
    }
}

/// Raises dense registers to those of a sparse sketch.
fn raise_to_runs(registers: &mut [u8], sparse: &[u8]) -> Result<(), Corrupt> {
    sparse::each_run(sparse, |range, value| {
        if value > 0 {
            for index in range {
                dense::raise(registers, index, value);
            }
        }
    })
}
