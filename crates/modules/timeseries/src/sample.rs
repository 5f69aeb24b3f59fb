//! Samples, and the division of time into buckets.
//!
//! Invariant: the time of a sample is never negative, so the difference of two cannot overflow.

/// A timestamp or a duration in milliseconds.
pub(crate) type Time = i64;

/// A value at a time.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Sample {
    pub(crate) time: Time,
    pub(crate) value: f64,
}
ochre_command::wire_struct!(Sample { time, value });

/// The value at `time` of the straight line through two samples, which may come in any order.
pub(crate) fn interpolate(one: Sample, other: Sample, time: Time) -> f64 {
    let (early, late) = if one.time < other.time { (one, other) } else { (other, one) };
    let rise = (time - early.time) as f64 * (late.value - early.value);
    early.value + rise / (late.time - early.time) as f64
}

/// The part of sorted `samples` from `from` to `to`, both included.
pub(crate) fn within(samples: &[Sample], from: Time, to: Time) -> &[Sample] {
    let rest = &samples[samples.partition_point(|it| it.time < from)..];
    &rest[..rest.partition_point(|it| it.time <= to)]
}

/// Buckets of equal width, one of which starts at `align`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Grid {
    /// The width of a bucket in milliseconds; at least 1.
    pub(crate) width: Time,
    /// A time at which a bucket starts; at least 0.
    pub(crate) align: Time,
}

/// The times from `first` to `last`, both included. A bucket is cut off at 0 and at `Time::MAX`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Bucket {
    pub(crate) first: Time,
    pub(crate) last: Time,
}

impl Grid {
    /// The bucket that contains `time`.
    pub(crate) fn bucket(self, time: Time) -> Bucket {
        let offset = (time - self.align).rem_euclid(self.width);
        Bucket { first: (time - offset).max(0), last: time.saturating_add(self.width - 1 - offset) }
    }
}

impl Bucket {
    pub(crate) fn contains(self, time: Time) -> bool {
        (self.first..=self.last).contains(&time)
    }

    /// The start of the next bucket.
    pub(crate) fn end(self) -> Time {
        self.last.saturating_add(1)
    }
}
