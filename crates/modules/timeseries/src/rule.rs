//! Compaction rules, and the links between the two series of a rule.
//!
//! A rule belongs to its source. It holds the open bucket, which is that of the source's newest
//! sample. Each earlier bucket is a sample of the destination. A rule does not touch its
//! destination: it returns [`Change`]s, which the command applies.
//!
//! A NaN sample does not exist for a rule, unless its aggregator counts NaN. So it neither opens nor
//! closes a bucket.
//!
//! No code runs when a key is deleted, evicted, copied or restored, so a link may be stale at any
//! time. It counts only while both ends name each other, and both are stored under their own names.

use std::sync::Arc;

use ochre_base::memory::occupied;

use crate::aggregate::Accumulator;
use crate::block::ARC_BYTES;
use crate::sample::{Bucket, Grid, Sample, Time};
use crate::samples::Samples;

/// The name of a key.
pub(crate) type Name = Arc<[u8]>;

/// A change to the samples of a rule's destination.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Change {
    Put(Sample),
    /// Removes the samples between two times, both included.
    Remove(Time, Time),
}

/// A compaction rule.
#[derive(Clone, Debug)]
pub(crate) struct Rule {
    pub(crate) destination: Name,
    pub(crate) grid: Grid,
    /// The bucket being aggregated; `None` until the source gets a sample.
    pub(crate) open: Option<Bucket>,
    /// The state of the open bucket.
    pub(crate) state: Accumulator,
}

/// The source of a rule after a change.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Source<'a> {
    pub(crate) samples: &'a Samples,
    /// Samples before this time have left the retention period.
    pub(crate) floor: Time,
}

/// The times of a source's newest sample, with and without NaN.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Newest {
    sample: Option<Time>,
    number: Option<Time>,
}

impl Source<'_> {
    pub(crate) fn newest(self) -> Newest {
        Newest {
            sample: self.samples.last().map(|it| it.time),
            number: self.samples.last_number_within(self.floor, Time::MAX).map(|it| it.time),
        }
    }
}

impl Rule {
    /// The time of the newest sample that this rule's aggregator counts.
    fn newest(&self, newest: Newest) -> Option<Time> {
        if self.state.aggregator().counts_nan() { newest.sample } else { newest.number }
    }

    /// The value of the open bucket so far.
    pub(crate) fn latest(&self) -> Option<Sample> {
        if self.state.is_empty() {
            return None;
        }

        let open = self.open?;
        Some(Sample { time: open.first, value: self.state.value() })
    }

    /// Takes the source's newest sample. Returns the bucket that this closes. O(1).
    pub(crate) fn appended(&mut self, sample: Sample) -> Option<Change> {
        if !self.state.aggregator().takes(sample.value) {
            return None;
        }
        let mut closed = None;
        if !self.open.is_some_and(|open| open.contains(sample.time)) {
            let previous = self.state.line_end();
            if let (Some(open), Some(previous)) = (self.open, previous) {
                self.state.add_edge(open.end(), previous, || Some(sample));
            }
            closed = self.latest();
            let bucket = self.grid.bucket(sample.time);
            self.open = Some(bucket);
            self.state = Accumulator::new(self.state.aggregator());
            self.state.add_edge(bucket.first, sample, || previous);
        }
        self.state.add(sample);
        closed.map(Change::Put)
    }

    /// Updates the rule after a late sample, or one that has replaced `old`. O(N) in the samples of
    /// its bucket.
    pub(crate) fn updated(
        &mut self,
        source: Source<'_>,
        sample: Sample,
        old: Option<Sample>,
        before: Newest,
    ) -> Vec<Change> {
        let aggregator = self.state.aggregator();
        if !aggregator.takes(sample.value) {
            if old.is_some_and(|old| aggregator.takes(old.value)) {
                return self.removed(source, sample.time, sample.time, before);
            }
            return Vec::new();
        }
        let Some(newest) = self.newest(before).filter(|newest| *newest >= sample.time) else {
            // Only NaN follows the sample.
            return Vec::from_iter(self.appended(sample));
        };
        let bucket = self.grid.bucket(sample.time);
        if newest > bucket.last {
            return vec![self.rewrite(source, bucket)];
        }
        self.reopen(source);
        Vec::new()
    }

    /// Updates the rule after the removal of the samples from `from` to `to`.
    pub(crate) fn removed(
        &mut self,
        source: Source<'_>,
        from: Time,
        to: Time,
        before: Newest,
    ) -> Vec<Change> {
        let Some(newest) = self.newest(before) else { return Vec::new() };
        let [first, last, open] = [from, to, newest].map(|time| self.grid.bucket(time));
        let mut changes = Vec::new();
        if first.first > open.first {
            return changes;
        }

        if first != open {
            changes.push(self.rewrite(source, first));
            changes.push(Change::Remove(first.end(), last.first - 1));
        }

        if last.first >= open.first {
            self.reopen(source);
            // If the open bucket has lost all its samples, an earlier one takes its place.
            let reopened = self.open.filter(|bucket| *bucket != open);
            changes.extend(reopened.map(|bucket| Change::Remove(bucket.first, bucket.first)));
        } else if last != first {
            changes.push(self.rewrite(source, last));
        }
        changes
    }

    /// Makes the bucket of the newest sample the open one.
    fn reopen(&mut self, source: Source<'_>) {
        self.open = self.newest(source.newest()).map(|time| self.grid.bucket(time));
        let state = self.open.map(|bucket| self.gather(source, bucket));
        self.state = state.unwrap_or(Accumulator::new(self.state.aggregator()));
    }

    /// Computes a closed bucket.
    fn rewrite(&self, source: Source<'_>, bucket: Bucket) -> Change {
        let mut state = self.gather(source, bucket);
        if state.is_empty() {
            return Change::Remove(bucket.first, bucket.first);
        }
        if let Some(last) = state.line_end() {
            state.add_edge(bucket.end(), last, || source.samples.first_number_from(bucket.end()));
        }
        Change::Put(Sample { time: bucket.first, value: state.value() })
    }

    fn gather(&self, Source { samples, floor }: Source<'_>, bucket: Bucket) -> Accumulator {
        let mut state = Accumulator::new(self.state.aggregator());
        samples.each(bucket.first.max(floor), bucket.last, |sample| {
            if state.is_empty() && !sample.value.is_nan() {
                let before = || samples.last_number_within(floor, bucket.first - 1);
                state.add_edge(bucket.first, sample, before);
            }
            state.add(sample);
        });
        state
    }
}

/// The compaction source and rules of a series, which refer to other series by key name.
#[derive(Clone, Debug)]
pub(crate) struct Links {
    /// The key that the links were made for. A copy under another key keeps it until its first write.
    name: Name,
    source: Option<Name>,
    rules: Box<[Rule]>,
    heap_bytes: usize,
}

impl Links {
    pub(crate) fn new(name: &[u8], source: Option<Name>, rules: Vec<Rule>) -> Self {
        let others = source.iter().chain(rules.iter().map(|rule| &rule.destination));
        let lengths = others.map(|other| other.len()).chain([name.len()]);
        let name_bytes: usize = lengths.map(|length| occupied(ARC_BYTES + length)).sum();
        let heap_bytes = name_bytes + occupied(size_of_val(rules.as_slice()));
        Self { name: name.into(), source, rules: rules.into(), heap_bytes }
    }

    pub(crate) fn name(&self) -> &[u8] {
        &self.name
    }

    pub(crate) fn source(&self) -> Option<&Name> {
        self.source.as_ref()
    }

    pub(crate) fn rules(&self) -> &[Rule] {
        &self.rules
    }

    /// The rules, to change their buckets. Their destinations must stay.
    pub(crate) fn rules_mut(&mut self) -> &mut [Rule] {
        &mut self.rules
    }

    /// The rule that writes `destination`, if this series is stored under `key`.
    pub(crate) fn rule_for(&self, key: &[u8], destination: &[u8]) -> Option<&Rule> {
        self.rules.iter().find(|rule| *rule.destination == *destination && *self.name == *key)
    }

    /// Whether this series, stored under `key`, is a destination of `source`.
    pub(crate) fn has_source(&self, key: &[u8], source: &[u8]) -> bool {
        *self.name == *key && self.source.as_deref() == Some(source)
    }

    /// Changes the source and the rules.
    pub(crate) fn edit(&mut self, change: impl FnOnce(&mut Option<Name>, &mut Vec<Rule>)) {
        let mut source = self.source.take();
        let mut rules = std::mem::take(&mut self.rules).into();
        change(&mut source, &mut rules);
        *self = Self::new(&self.name, source, rules);
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        self.heap_bytes
    }
}
