//! Aggregators: functions that reduce the samples of a bucket to one value.
//!
//! Queries, reducers and compaction rules all use an [`Accumulator`]. The formulas and the order of
//! their operations give the same doubles as RedisTimeSeries 1.12.2 (seen). A rule's open bucket is
//! saved with these parts, where `:d` marks a double:
//!
//! ```text
//! sum, count*, last  value:d
//! avg                sum:d  count:d  1 if the sum is a mean
//! min, max, range    max:d  min:d
//! first              value:d  1 if empty
//! std.*, var.*       sum:d  squares:d  count
//! twa                area:d  last time  last value:d  bucket start  bucket end  first time
//!                    last time  1 if no sample precedes the bucket  count  0
//! ```

use ochre_command::args::is;
use ochre_types::module::{Corrupt, NextPart, Part};

use crate::block::{Summary, higher, lower};
use crate::sample::{Bucket, Sample, Time, interpolate};

/// An integer up to this magnitude stays exact when the exact sum of a block is added to it.
const EXACT_SUM_MAX: f64 = (1u64 << 52) as f64;

/// An aggregator, with its number in files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Aggregator {
    Min = 1,
    Max,
    Sum,
    Avg,
    Count,
    First,
    Last,
    Range,
    StdP,
    StdS,
    VarP,
    VarS,
    /// The time-weighted average: the mean height of the line through the samples.
    Twa,
    CountNan,
    CountAll,
}

use Aggregator::{
    Avg, Count, CountAll, CountNan, First, Last, Max, Min, Range, StdP, StdS, Sum, Twa, VarP, VarS,
};

impl Aggregator {
    pub(crate) const ALL: [Self; 15] = [
        Min, Max, Sum, Avg, Count, First, Last, Range, StdP, StdS, VarP, VarS, Twa, CountNan,
        CountAll,
    ];

    pub(crate) fn parse(word: &[u8]) -> Option<Self> {
        Self::ALL.into_iter().find(|it| is(word, it.name()))
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Min => "min",
            Max => "max",
            Sum => "sum",
            Avg => "avg",
            Count => "count",
            First => "first",
            Last => "last",
            Range => "range",
            StdP => "std.p",
            StdS => "std.s",
            VarP => "var.p",
            VarS => "var.s",
            Twa => "twa",
            CountNan => "countnan",
            CountAll => "countall",
        }
    }

    /// Whether the aggregator counts a sample with this value.
    #[inline]
    pub(crate) fn takes(self, value: f64) -> bool {
        !value.is_nan() || self.counts_nan()
    }

    /// Whether this is one of the two aggregators that see NaN. Redis Stack has neither.
    pub(crate) fn counts_nan(self) -> bool {
        matches!(self, CountNan | CountAll)
    }

    /// The result for a bucket without samples, where it does not depend on other buckets.
    pub(crate) fn of_nothing(self) -> f64 {
        if matches!(self, Sum | Count | CountNan | CountAll) { 0.0 } else { f64::NAN }
    }
}

/// The state of an aggregator within one bucket. Each aggregator keeps only the fields it needs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Accumulator {
    aggregator: Aggregator,
    count: u64,
    /// The sum of the values. For `twa`, the area under the line.
    sum: f64,
    /// Whether `sum` holds the mean instead, because the sum of `avg` would have overflowed.
    is_mean: bool,
    squares: f64,
    min: f64,
    max: f64,
    /// The first sample for `first`; the latest one for `last` and `twa`.
    kept: Sample,
    /// The time at which the line of `twa` starts.
    since: Time,
}

impl Accumulator {
    pub(crate) fn new(aggregator: Aggregator) -> Self {
        Self {
            aggregator,
            count: 0,
            sum: 0.0,
            is_mean: false,
            squares: 0.0,
            min: f64::MAX,
            max: f64::MIN,
            kept: Sample::default(),
            since: 0,
        }
    }

    pub(crate) fn aggregator(&self) -> Aggregator {
        self.aggregator
    }

    /// Whether nothing was added. The answer is not kept in files.
    pub(crate) fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The sample that was added last, if the aggregator is `twa`.
    pub(crate) fn line_end(&self) -> Option<Sample> {
        (self.aggregator == Twa && self.count > 0).then_some(self.kept)
    }

    /// Adds a sample. Times must either increase or decrease from call to call.
    #[inline]
    pub(crate) fn add(&mut self, sample: Sample) {
        let value = sample.value;
        if !self.aggregator.takes(value) {
            return;
        }

        match self.aggregator {
            Count | CountAll => {}
            CountNan => self.sum += f64::from(value.is_nan()),
            Sum => self.sum += value,
            Avg => self.add_to_average(value),
            Min => self.min = lower(self.min, value),
            Max => self.max = higher(self.max, value),
            Range => {
                self.min = lower(self.min, value);
                self.max = higher(self.max, value);
            }
            First if self.count > 0 => {}
            First | Last => self.kept = sample,
            StdP | StdS | VarP | VarS => {
                self.sum += value;
                self.squares += value * value;
            }
            Twa if self.count == 0 => {
                self.since = sample.time;
                self.kept = sample;
            }
            Twa => {
                let width = self.kept.time.abs_diff(sample.time) as f64;
                self.sum += (self.kept.value + value) * width / 2.0;
                self.kept = sample;
            }
        }
        self.count = self.count.saturating_add(1);
    }

    fn add_to_average(&mut self, value: f64) {
        let sum = self.sum + value;
        let overflows = sum.is_infinite() && self.sum.is_finite() && value.is_finite();
        if !self.is_mean && !overflows {
            self.sum = sum;
            return;
        }
        let old = self.count as f64;
        let new = self.count as f64 + 1.0;
        let mean = if self.is_mean { self.sum } else { self.sum / old };
        self.sum = mean * (old / new) + value / new;
        self.is_mean = true;
    }

    /// Extends the line of `twa` from the sample `inside` to the bucket's `edge`, towards the
    /// nearest sample `outside`. Other aggregators do not call `outside`.
    pub(crate) fn add_edge(
        &mut self,
        edge: Time,
        inside: Sample,
        outside: impl FnOnce() -> Option<Sample>,
    ) {
        if self.aggregator == Twa
            && edge != inside.time
            && let Some(outside) = outside()
        {
            self.add(Sample { time: edge, value: interpolate(inside, outside, edge) });
        }
    }

    /// Adds a whole block, if its summary gives exactly the same result as its samples.
    pub(crate) fn try_add_block(&mut self, block: &Summary) -> bool {
        let is_exact = !self.is_mean && self.sum.abs() <= EXACT_SUM_MAX && self.sum.fract() == 0.0;
        match (self.aggregator, block.exact_sum) {
            _ if block.has_nan => return false,
            (Count | CountAll | CountNan, _) => {}
            (Sum | Avg, Some(sum)) if is_exact => self.sum += sum,
            (Min | Max | Range, _) => {
                self.min = lower(self.min, block.min);
                self.max = higher(self.max, block.max);
            }
            (First, _) if self.count > 0 => {}
            (First, _) => self.kept = block.first,
            (Last, _) => self.kept = block.last,
            _ => return false,
        }
        self.count += block.count as u64;
        true
    }

    /// The result for the samples so far. There must be at least one.
    pub(crate) fn value(&self) -> f64 {
        match self.aggregator {
            Count | CountAll => self.count as f64,
            Sum | CountNan => self.sum,
            Avg if self.is_mean => self.sum,
            Avg => self.sum / self.count as f64,
            Min => self.min,
            Max => self.max,
            Range => self.max - self.min,
            First | Last => self.kept.value,
            VarP => self.population_variance(),
            VarS => self.sample_variance(),
            StdP => self.population_variance().sqrt(),
            StdS => self.sample_variance().sqrt(),
            Twa if self.since == self.kept.time => self.kept.value,
            Twa => self.sum / self.since.abs_diff(self.kept.time) as f64,
        }
    }

    fn population_variance(&self) -> f64 {
        let sum = self.sum;
        let count = self.count as f64;
        let mean = sum / count;
        (self.squares - 2.0 * sum * sum / count + mean * mean * count) / count
    }

    fn sample_variance(&self) -> f64 {
        let count = self.count as f64;
        if self.count == 1 { 0.0 } else { self.population_variance() * count / (count - 1.0) }
    }

    /// Passes the parts of the state to `put`. `bucket` is `None` before the first sample.
    pub(crate) fn save(&self, bucket: Option<Bucket>, put: &mut dyn FnMut(Part<'_>)) {
        use Part::{Double, Integer};
        let time = |time: Time| Integer(time as u64);
        let flag = |flag: bool| Integer(flag.into());
        let (start, end) = bucket.map_or((0, 0), |it| (it.first, it.end()));

        let parts: &[Part<'_>] = match self.aggregator {
            Count | CountAll => &[Double(self.count as f64)],
            Sum | CountNan => &[Double(self.sum)],
            Avg => &[Double(self.sum), Double(self.count as f64), flag(self.is_mean)],
            Min | Max | Range => &[Double(self.max), Double(self.min)],
            First => &[Double(self.kept.value), flag(self.count == 0)],
            Last => &[Double(self.kept.value)],
            StdP | StdS | VarP | VarS => {
                &[Double(self.sum), Double(self.squares), Integer(self.count)]
            }
            Twa => &[
                Double(self.sum),
                time(self.kept.time),
                Double(self.kept.value),
                time(start),
                time(end),
                time(self.since),
                time(self.kept.time),
                flag(bucket.is_none() || self.since != start),
                Integer(self.count),
                flag(false),
            ],
        };
        parts.iter().cloned().for_each(put);
    }

    /// Reads what [`Accumulator::save`] has written.
    pub(crate) fn load(aggregator: Aggregator, next: NextPart<'_>) -> Result<Self, Corrupt> {
        let time = |part: Part<'_>| Time::try_from(part.integer()?).map_err(|_| Corrupt);
        // Some aggregators do not save their count.
        let mut state = Self { count: 1, ..Self::new(aggregator) };
        match aggregator {
            Count | CountAll => state.count = next()?.double()? as u64,
            Sum | CountNan => state.sum = next()?.double()?,
            Avg => {
                state.sum = next()?.double()?;
                state.count = next()?.double()? as u64;
                state.is_mean = next()?.integer()? != 0;
            }
            Min | Max | Range => {
                state.max = next()?.double()?;
                state.min = next()?.double()?;
            }
            First => {
                state.kept.value = next()?.double()?;
                state.count = (next()?.integer()? == 0).into();
            }
            Last => state.kept.value = next()?.double()?,
            StdP | StdS | VarP | VarS => {
                state.sum = next()?.double()?;
                state.squares = next()?.double()?;
                state.count = next()?.integer()?;
            }
            Twa => {
                state.sum = next()?.double()?;
                state.kept = Sample { time: time(next()?)?, value: next()?.double()? };
                let _start = next()?.integer()?;
                let _end = next()?.integer()?;
                state.since = time(next()?)?;
                let _last = next()?.integer()?;
                let _is_first = next()?.integer()?;
                state.count = next()?.integer()?;
                let _is_reversed = next()?.integer()?;
            }
        }
        Ok(state)
    }
}
