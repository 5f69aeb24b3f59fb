//! The number types of vectors: their little-endian form and their distance kernels.
//!
//! `diskann-vector` has kernels for f32, f16, i8 and u8, and picks the instruction set at run time.
//! Its integer kernels sum in 32 bits, which suffices for 32,768 dimensions, and for dot products
//! of 65,536 signed bytes. Plain loops serve f64, bf16 and bits.

use std::fmt::Debug;

use diskann_vector::distance::{Distance, Metric};
use half::{bf16, f16};

/// One number of a vector, or 64 bits of a binary vector.
pub(crate) trait Cell: Copy + Default + PartialEq + Debug + Send + Sync + 'static {
    /// The kernels for one dimension.
    type Kernels: Kernels<Self>;

    /// Whether the type is an integer, so that a vector cannot be scaled to length 1.
    const IS_INTEGER: bool;

    /// Reads a cell from `size_of::<Self>()` little-endian bytes.
    fn read(bytes: &[u8]) -> Self;

    /// Appends the cell in little-endian order.
    fn write(self, out: &mut Vec<u8>);

    /// The nearest cell. Integers are truncated and saturate.
    fn from_f64(number: f64) -> Self;

    /// The cell's value.
    fn to_f64(self) -> f64;
}

/// Sums over two vectors of the same dimension.
pub(crate) trait Kernels<T>: Clone + Debug + Send + Sync {
    /// Chooses the kernels for vectors of `width` cells.
    fn new(width: usize) -> Self;

    /// The dot product.
    fn dot(&self, a: &[T], b: &[T]) -> f64;

    /// The squared Euclidean distance.
    fn l2(&self, a: &[T], b: &[T]) -> f64;

    /// Rounds a result to the precision that the kernels compute in.
    fn round(number: f64) -> f64 {
        f64::from(number as f32)
    }
}

macro_rules! cells {
    ($($cell:ty: $kernels:ty, $is_integer:literal, $from:expr, $to:expr;)*) => {$(
        impl Cell for $cell {
            type Kernels = $kernels;
            const IS_INTEGER: bool = $is_integer;

            fn read(bytes: &[u8]) -> Self {
                bytes.try_into().map(Self::from_le_bytes).unwrap_or_default()
            }

            fn write(self, out: &mut Vec<u8>) {
                out.extend_from_slice(&self.to_le_bytes());
            }

            fn from_f64(number: f64) -> Self {
                $from(number)
            }

            fn to_f64(self) -> f64 {
                $to(self)
            }
        }
    )*};
}

cells! {
    f32: Simd<f32>, false, |x| x as f32, f64::from;
    f64: Plain, false, f64::from, f64::from;
    f16: Simd<f16>, false, f16::from_f64, f64::from;
    bf16: Plain, false, bf16::from_f64, f64::from;
    i8: Simd<i8>, true, |x| x as i8, f64::from;
    u8: Simd<u8>, true, |x| x as u8, f64::from;
    u64: Plain, true, |x| x as u64, |bits| bits as f64;
}

/// The kernels of `diskann-vector`.
#[derive(Debug, Clone)]
pub(crate) struct Simd<T: 'static> {
    negated_dot: Distance<T, T>,
    l2: Distance<T, T>,
}

macro_rules! simd {
    ($($cell:ty),*) => {$(
        impl Kernels<$cell> for Simd<$cell> {
            fn new(width: usize) -> Self {
                let kernel = |metric| Distance::new(metric, Some(width));
                Self { negated_dot: kernel(Metric::InnerProduct), l2: kernel(Metric::L2) }
            }

            fn dot(&self, a: &[$cell], b: &[$cell]) -> f64 {
                f64::from(-self.negated_dot.call(a, b))
            }

            fn l2(&self, a: &[$cell], b: &[$cell]) -> f64 {
                f64::from(self.l2.call(a, b))
            }
        }
    )*};
}

simd!(f32, f16, i8, u8);

/// Kernels that are plain loops.
#[derive(Debug, Clone)]
pub(crate) struct Plain;

impl Kernels<f64> for Plain {
    fn new(_: usize) -> Self {
        Self
    }

    fn dot(&self, a: &[f64], b: &[f64]) -> f64 {
        sum(a, b, |x, y| x * y)
    }

    fn l2(&self, a: &[f64], b: &[f64]) -> f64 {
        sum(a, b, |x, y| (x - y) * (x - y))
    }

    fn round(number: f64) -> f64 {
        number
    }
}

impl Kernels<bf16> for Plain {
    fn new(_: usize) -> Self {
        Self
    }

    fn dot(&self, a: &[bf16], b: &[bf16]) -> f64 {
        sum(a, b, |x, y| widen(x) * widen(y)).into()
    }

    fn l2(&self, a: &[bf16], b: &[bf16]) -> f64 {
        sum(a, b, |x, y| (widen(x) - widen(y)) * (widen(x) - widen(y))).into()
    }
}

/// Bits count as the numbers 0 and 1, so the squared distance is the Hamming distance.
impl Kernels<u64> for Plain {
    fn new(_: usize) -> Self {
        Self
    }

    fn dot(&self, a: &[u64], b: &[u64]) -> f64 {
        sum(a, b, |x, y| (x & y).count_ones()).into()
    }

    fn l2(&self, a: &[u64], b: &[u64]) -> f64 {
        sum(a, b, |x, y| (x ^ y).count_ones()).into()
    }
}

/// Converts without the test for NaN in `bf16::to_f32`, which prevents vectorization.
fn widen(cell: bf16) -> f32 {
    f32::from_bits(u32::from(cell.to_bits()) << 16)
}

/// Sums a term over pairs of cells. Eight independent sums let the compiler vectorize the loop.
fn sum<T: Copy, S>(a: &[T], b: &[T], term: impl Fn(T, T) -> S) -> S
where
    S: Copy + Default + std::ops::AddAssign + std::iter::Sum,
{
    let (a_blocks, a_rest) = a.as_chunks::<8>();
    let (b_blocks, b_rest) = b.as_chunks::<8>();
    let mut lanes = [S::default(); 8];
    for (a, b) in a_blocks.iter().zip(b_blocks) {
        for (at, lane) in lanes.iter_mut().enumerate() {
            *lane += term(a[at], b[at]);
        }
    }
    lanes.into_iter().chain(a_rest.iter().zip(b_rest).map(|(x, y)| term(*x, *y))).sum()
}
