//! An immutable run of samples, with a summary.
//!
//! A sealed block holds two `pco` streams in one buffer: the times, then the values. They exist in
//! memory only, so the decoder never sees foreign bytes.
//!
//! Invariant: a block has at least one sample, and its times increase.

use std::borrow::Cow;

use ochre_base::memory::occupied;
use ochre_types::defrag::Defrag;
use pco::ChunkConfig;
use pco::standalone::{simple_compress, simple_decompress};

use crate::sample::Sample;

/// Bytes of the two counters in front of the content of an `Arc`.
pub(crate) const ARC_BYTES: usize = 2 * size_of::<usize>();

/// Largest magnitude of a value that counts for [`Summary::exact_sum`]. Any sum of a block's values
/// then stays far below 2^53, up to which a double holds every integer.
const EXACT_VALUE_MAX: f64 = (1u64 << 40) as f64;

/// The form in which full blocks are kept.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Encoding {
    #[default]
    Compressed,
    Uncompressed,
}

/// Statistics of a block, which a query reads without decoding it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Summary {
    pub(crate) count: usize,
    pub(crate) first: Sample,
    pub(crate) last: Sample,
    pub(crate) has_nan: bool,
    /// The extremes, without NaN.
    pub(crate) min: f64,
    pub(crate) max: f64,
    /// The sum, if all values are small integers. Other sums depend on the order of the additions,
    /// and a reply must not depend on the boundaries of blocks.
    pub(crate) exact_sum: Option<f64>,
}

impl Summary {
    /// Whether any sample is not NaN.
    pub(crate) fn has_number(&self) -> bool {
        self.min <= self.max
    }
}

#[derive(Debug)]
enum Body {
    Plain(Box<[Sample]>),
    Sealed { bytes: Box<[u8]>, values_at: usize },
}

/// A run of samples.
#[derive(Debug)]
pub(crate) struct Block {
    pub(crate) summary: Summary,
    body: Body,
}

impl Block {
    /// Builds a block. `samples` must not be empty.
    pub(crate) fn new(samples: &[Sample], encoding: Encoding) -> Self {
        let values = || samples.iter().map(|it| it.value);
        let is_exact = values().all(|it| it.abs() <= EXACT_VALUE_MAX && it == it as i64 as f64);
        let summary = Summary {
            count: samples.len(),
            first: samples[0],
            last: samples[samples.len() - 1],
            has_nan: values().any(f64::is_nan),
            min: values().fold(f64::MAX, lower),
            max: values().fold(f64::MIN, higher),
            exact_sum: is_exact.then(|| values().sum()),
        };
        debug_assert!(
            summary.count == 1 || summary.first.time < summary.last.time,
            "times increase"
        );
        let sealed = if encoding == Encoding::Compressed { seal(samples) } else { None };
        Self { summary, body: sealed.unwrap_or_else(|| Body::Plain(samples.into())) }
    }

    pub(crate) fn is_sealed(&self) -> bool {
        matches!(self.body, Body::Sealed { .. })
    }

    /// The samples. A sealed block is decoded.
    pub(crate) fn samples(&self) -> Cow<'_, [Sample]> {
        match &self.body {
            Body::Plain(samples) => Cow::Borrowed(samples),
            Body::Sealed { bytes, values_at } => {
                let (times, values) = bytes.split_at(*values_at);
                let times = simple_decompress(times).expect("`seal` wrote these bytes");
                let values = simple_decompress(values).expect("`seal` wrote these bytes");
                times.into_iter().zip(values).map(|(time, value)| Sample { time, value }).collect()
            }
        }
    }

    /// Bytes of the encoded samples.
    pub(crate) fn body_bytes(&self) -> usize {
        match &self.body {
            Body::Plain(samples) => size_of_val::<[Sample]>(samples),
            Body::Sealed { bytes, .. } => bytes.len(),
        }
    }

    /// Heap bytes of the block and its `Arc`.
    pub(crate) fn heap_bytes(&self) -> usize {
        occupied(ARC_BYTES + size_of::<Self>()) + occupied(self.body_bytes())
    }

    pub(crate) fn defrag(&mut self, step: &mut Defrag<'_>) {
        match &mut self.body {
            Body::Plain(samples) => step.slice(samples),
            Body::Sealed { bytes, .. } => step.slice(bytes),
        }
    }
}

fn seal(samples: &[Sample]) -> Option<Body> {
    let (times, values): (Vec<_>, Vec<_>) = samples.iter().map(|it| (it.time, it.value)).unzip();
    let config = ChunkConfig::default();
    let times = simple_compress(&times, &config).ok()?;
    let values = simple_compress(&values, &config).ok()?;
    Some(Body::Sealed { values_at: times.len(), bytes: [times, values].concat().into() })
}

/// `new` if it is lower, else `old`. Unlike `f64::min`, this treats 0 and -0 alike on all machines.
pub(crate) fn lower(old: f64, new: f64) -> f64 {
    if new < old { new } else { old }
}

/// `new` if it is higher, else `old`.
pub(crate) fn higher(old: f64, new: f64) -> f64 {
    if new > old { new } else { old }
}
