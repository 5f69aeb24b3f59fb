//! The way from a client's vector to its stored form, and back.
//!
//! A vector is projected if the set has REDUCE, scaled to length 1, and quantized:
//!
//! | option | stored cells | distance, 0 to 2 |
//! |---|---|---|
//! | NOQUANT | one f32 a dimension | 1 - dot product |
//! | Q8 | one i8 a dimension; 127 stands for the largest magnitude | the same, clamped |
//! | BIN | one bit a dimension, set if positive; in words of 64 | 2 * differing bits / dimensions |
//!
//! The operations have the order that gives the bits of Redis 8.8, as seen with VEMB. They use no
//! SIMD kernel, so a replica on another CPU stores the same bits.

use std::sync::Arc;

use crate::cell::Cell;
use crate::index::Metric;
use crate::store::{Store, store_of};

/// The largest Q8 cell.
const Q8_MAX: f32 = 127.0;

/// The form of a set's stored vectors. The numbers are those of the saved form.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Quantization {
    None = 0,
    Q8 = 1,
    Binary = 2,
}

/// The factors that a stored vector was divided by.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Scale {
    /// The length of the client's vector; 1 for a zero vector.
    pub(crate) norm: f32,
    /// The largest absolute component of the normalized vector. It is 0 unless the quantization is
    /// Q8.
    pub(crate) range: f32,
}

impl Quantization {
    /// The name in VINFO and VEMB.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::None => "f32",
            Self::Q8 => "int8",
            Self::Binary => "bin",
        }
    }

    /// The size of a stored vector.
    pub(super) fn bytes(self, dim: usize) -> usize {
        match self {
            Self::None => dim * 4,
            Self::Q8 => dim,
            Self::Binary => dim.div_ceil(64) * 8,
        }
    }

    /// Creates a store for vectors of this form.
    pub(super) fn store(self, dim: usize) -> Box<dyn Store> {
        match self {
            Self::None => store_of::<f32>(Metric::Cosine, dim),
            Self::Q8 => store_of::<i8>(Metric::Cosine, dim),
            Self::Binary => store_of::<u64>(Metric::L2, dim.div_ceil(64)),
        }
    }

    /// Converts a vector to its stored form.
    pub(super) fn encode(self, vector: &[f32]) -> (Vec<u8>, Scale) {
        let mut scale = Scale { norm: norm(vector), range: 0.0 };
        let unit: Vec<f32> = vector.iter().map(|x| x / scale.norm).collect();
        let mut blob = Vec::with_capacity(self.bytes(vector.len()));
        match self {
            Self::None => unit.iter().for_each(|x| plain_nan(*x).write(&mut blob)),
            Self::Q8 => {
                scale.range = unit.iter().fold(0.0, |range, x| x.abs().max(range));
                let factor = Q8_MAX / scale.range;
                // A zero or infinite vector gives NaN, which the cast turns into 0.
                for x in &unit {
                    ((x * factor).round() as i8).write(&mut blob);
                }
            }
            Self::Binary => {
                blob.resize(self.bytes(vector.len()), 0);
                for (at, x) in unit.iter().enumerate() {
                    blob[at / 8] |= u8::from(*x > 0.0) << (at % 8);
                }
            }
        }
        (blob, scale)
    }

    /// The vector that a stored form stands for.
    pub(super) fn decode(self, blob: &[u8], scale: Scale, dim: usize) -> Vec<f32> {
        let number = |at: usize| match self {
            Self::None => f32::read(&blob[at * 4..][..4]) * scale.norm,
            Self::Q8 => f32::from(blob[at] as i8) * scale.range / Q8_MAX * scale.norm,
            Self::Binary if (blob[at / 8] >> (at % 8)) & 1 == 1 => 1.0,
            Self::Binary => -1.0,
        };
        (0..dim).map(number).collect()
    }
}

/// The Q8 distance, before it is clamped, from the dot product of the cells and their two ranges.
pub(super) fn q8_distance(dot: f32, ranges: [f32; 2]) -> f32 {
    1.0 - dot * ((ranges[0] / Q8_MAX) * (ranges[1] / Q8_MAX))
}

/// The length of a vector, or 1 if that is 0.
fn norm(vector: &[f32]) -> f32 {
    let squares = |part: &[f32]| part.iter().map(|x| x * x).sum::<f32>();
    let (blocks, rest) = vector.as_chunks::<4>();
    let terms = blocks.iter().map(|block| squares(block)).chain(rest.iter().map(|x| x * x));
    let sum: f32 = terms.sum();
    if sum == 0.0 { 1.0 } else { plain_nan(sum.sqrt()) }
}

/// Replaces a NaN by one with fixed bits. CPUs differ in the sign of the NaNs they produce.
fn plain_nan(number: f32) -> f32 {
    if number.is_nan() { f32::from_bits(0x7FC0_0000) } else { number }
}

/// The matrix of REDUCE.
#[derive(Debug, Clone)]
pub(crate) struct Projection {
    /// The dimension of a client's vector; at least 1.
    pub(crate) input_dim: usize,
    /// One row of `input_dim` numbers for each stored dimension.
    pub(super) matrix: Arc<[f32]>,
}

impl Projection {
    /// Maximum number of cells in a new projection matrix: 64 MB. Without a limit, 256 KB of input
    /// could claim 16 GB.
    pub(crate) const CELLS_MAX: usize = 1 << 24;

    /// Creates the first `dim` rows of a scaled Walsh-Hadamard matrix.
    pub(crate) fn new(input_dim: usize, dim: usize) -> Self {
        let scale = (1.0 / (input_dim as f64).sqrt()) as f32;
        let cell = |at: usize| {
            let is_even = ((at / input_dim) & (at % input_dim)).count_ones().is_multiple_of(2);
            if is_even { scale } else { -scale }
        };
        Self { input_dim, matrix: (0..dim * input_dim).map(cell).collect() }
    }

    /// Projects a vector of `input_dim` numbers.
    pub(crate) fn apply(&self, vector: &[f32]) -> Vec<f32> {
        let dot = |row: &[f32]| row.iter().zip(vector).fold(0.0, |sum, (a, b)| sum + a * b);
        self.matrix.chunks(self.input_dim).map(dot).collect()
    }
}
