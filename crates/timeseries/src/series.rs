//! The value type: samples with their settings, labels and compaction rules.
//!
//! The retention period counts back from the newest sample. Older samples are freed by whole blocks,
//! so the first block may still hold some. Every read starts at [`Series::floor`], and whatever can
//! lower the floor removes them first. An expired sample therefore never comes back.

use ochre_base::memory::occupied;
use ochre_command::args::is;
use ochre_types::defrag::{Cursor, Defrag, Progress};
use ochre_types::module::{ModuleType, ModuleValue, Part, RdbName};

use crate::block::{Encoding, higher, lower};
use crate::labels::Labels;
use crate::payload;
use crate::query::Input;
use crate::rule::{Change, Links, Name, Source};
use crate::sample::{Sample, Time};
use crate::samples::Samples;

/// The type of a time series.
pub(crate) static SERIES: ModuleType = ModuleType {
    name: "TSDB-TYPE",
    encoding: "raw",
    rdb: RdbName { name: "TSDB-TYPE", version: 8 },
    is_portable: true,
    load: |next| {
        let mut series = payload::load(next)?;
        series.after_load();
        Ok(Box::new(series))
    },
};

/// The values that CHUNK_SIZE may have in RedisTimeSeries.
pub(crate) const CHUNK_BYTES: std::ops::RangeInclusive<u64> = 48..=1 << 20;

/// The treatment of a sample whose time is taken, with its number in files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Policy {
    Block = 1,
    Last,
    First,
    Min,
    Max,
    Sum,
}

impl Policy {
    /// In the order of [`ochre_base::module_settings::DUPLICATE_POLICIES`].
    pub(crate) const ALL: [Self; 6] =
        [Self::Block, Self::Last, Self::First, Self::Min, Self::Max, Self::Sum];

    pub(crate) fn parse(word: &[u8]) -> Option<Self> {
        Self::ALL.into_iter().find(|it| is(word, it.name()))
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Block => "block",
            Self::Last => "last",
            Self::First => "first",
            Self::Min => "min",
            Self::Max => "max",
            Self::Sum => "sum",
        }
    }

    fn merge(self, old: f64, new: f64) -> Result<f64, Refusal> {
        match self {
            Self::Block => Err(Refusal::Duplicate),
            Self::Last => Ok(new),
            Self::First => Ok(old),
            _ if old.is_nan() != new.is_nan() => Err(Refusal::NotANumber),
            Self::Min => Ok(lower(old, new)),
            Self::Max => Ok(higher(old, new)),
            Self::Sum => Ok(old + new),
        }
    }
}

/// IGNORE: a new sample is dropped if it is at most this far from the newest one.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Ignore {
    pub(crate) time: Time,
    pub(crate) value: f64,
}

/// What TS.CREATE and TS.ALTER set, besides the labels and the encoding.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    /// 0 keeps all samples.
    pub(crate) retention: Time,
    /// Within [`CHUNK_BYTES`]. It shapes the saved form only.
    pub(crate) chunk_bytes: u64,
    /// `None` stands for the server's default.
    pub(crate) policy: Option<Policy>,
    pub(crate) ignore: Ignore,
}

impl Default for Settings {
    fn default() -> Self {
        Self { retention: 0, chunk_bytes: 4096, policy: None, ignore: Ignore::default() }
    }
}

/// The reason why a sample is not stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    TooOld,
    Duplicate,
    /// The policy would have to combine NaN with a number.
    NotANumber,
    /// It is too near to the newest sample, which has this time.
    Ignored(Time),
}

/// Changes that rules demand, each with the name of its destination.
pub(crate) type Changes = Vec<(Name, Change)>;

/// A time series.
#[derive(Clone, Debug)]
pub(crate) struct Series {
    settings: Settings,
    samples: Samples,
    /// They must not change while the series is stored under a key.
    pub(crate) labels: Labels,
    pub(crate) links: Links,
}

impl Series {
    pub(crate) fn new(name: &[u8], settings: Settings, encoding: Encoding, labels: Labels) -> Self {
        let links = Links::new(name, None, Vec::new());
        Self { settings, samples: Samples::new(encoding), labels, links }
    }

    pub(crate) fn settings(&self) -> Settings {
        self.settings
    }

    pub(crate) fn configure(&mut self, settings: Settings) {
        self.remove_expired();
        self.settings = settings;
    }

    /// All samples, including some before the floor.
    pub(crate) fn samples(&self) -> &Samples {
        &self.samples
    }

    /// The earliest time within the retention period.
    pub(crate) fn floor(&self) -> Time {
        match self.samples.last() {
            Some(last) if self.settings.retention > 0 => 0.max(last.time - self.settings.retention),
            _ => 0,
        }
    }

    pub(crate) fn input(&self, latest: Option<Sample>) -> Input<'_> {
        Input { samples: &self.samples, floor: self.floor(), latest }
    }

    /// Decides about a client's sample, and returns what is to be stored. `policy` overrides that of
    /// the series. IGNORE does not apply to the destination of a rule.
    pub(crate) fn admit(
        &self,
        sample: Sample,
        policy: Option<Policy>,
        source: Option<&Name>,
    ) -> Result<Sample, Refusal> {
        let Some(last) = self.samples.last() else { return Ok(sample) };
        if sample.time < self.floor() {
            return Err(Refusal::TooOld);
        }
        let policy = policy.or(self.settings.policy).unwrap_or(Policy::Block);
        let is_near = (0..=self.settings.ignore.time).contains(&(sample.time - last.time))
            && (sample.value - last.value).abs() <= self.settings.ignore.value;
        if is_near && policy == Policy::Last && source.is_none() {
            return Err(Refusal::Ignored(last.time));
        }
        if sample.time <= last.time
            && let Some(old) = self.samples.last_within(sample.time, sample.time)
        {
            return Ok(Sample { value: policy.merge(old.value, sample.value)?, ..sample });
        }
        Ok(sample)
    }

    /// Stores an admitted sample and runs the rules.
    pub(crate) fn add(&mut self, sample: Sample) -> Changes {
        let is_newest = self.samples.last().is_none_or(|last| last.time < sample.time);
        self.apply(Change::Put(sample));
        let source = Source { samples: &self.samples, floor: self.floor() };
        let changes = self.links.rules_mut().iter_mut().filter_map(|rule| {
            let change = match is_newest {
                true => rule.appended(sample),
                false => rule.updated(source, sample.time),
            };
            change.map(|change| (rule.destination.clone(), change))
        });
        changes.collect()
    }

    /// Computes the open buckets anew if they may hold only NaN. A file does not tell that.
    pub(crate) fn after_load(&mut self) {
        if self.samples.last().is_some_and(|last| last.value.is_nan()) {
            let source = Source { samples: &self.samples, floor: self.floor() };
            let open = self.links.rules_mut().iter_mut().filter(|rule| rule.open.is_some());
            open.for_each(|rule| rule.reopen(source));
        }
    }

    /// Removes the samples from `from` to `to` and runs the rules. Also returns their number.
    pub(crate) fn delete(&mut self, from: Time, to: Time) -> (usize, Changes) {
        let mut changes = Vec::new();
        let Some(newest) = self.samples.last().filter(|_| from <= to) else { return (0, changes) };
        let count = self.apply(Change::Remove(from, to));
        let source = Source { samples: &self.samples, floor: self.floor() };
        for rule in self.links.rules_mut() {
            let own = rule.removed(source, (from, to), newest.time);
            changes.extend(own.into_iter().map(|change| (rule.destination.clone(), change)));
        }
        (count, changes)
    }

    /// Changes the samples without policies and rules. Returns the number of changed samples.
    pub(crate) fn apply(&mut self, change: Change) -> usize {
        match change {
            Change::Put(sample) if sample.time < self.floor() => 0,
            Change::Put(sample) => {
                self.samples.put(sample);
                if self.settings.retention > 0 {
                    self.samples.shed_before(self.floor());
                }
                1
            }
            Change::Remove(from, to) => {
                self.remove_expired();
                self.samples.remove(from, to)
            }
        }
    }

    fn remove_expired(&mut self) {
        self.samples.remove(0, self.floor() - 1);
    }
}

impl ModuleValue for Series {
    fn module_type(&self) -> &'static ModuleType {
        &SERIES
    }

    fn heap_bytes(&self) -> usize {
        let parts = self.samples.heap_bytes() + self.labels.heap_bytes() + self.links.heap_bytes();
        occupied(size_of::<Self>()) + parts
    }

    fn free_effort(&self) -> usize {
        1 + 2 * self.samples.blocks().len() + self.links.rules().len()
    }

    fn share(&self) -> Box<dyn ModuleValue> {
        Box::new(self.clone())
    }

    fn save(&self, put: &mut dyn FnMut(Part<'_>)) {
        payload::save(self, put);
    }

    fn digest(&self, put: &mut dyn FnMut(Part<'_>)) {
        payload::digest(self, put);
    }

    fn labels(&self) -> Vec<u64> {
        self.labels.hashes()
    }

    fn companions(&self) -> Vec<&[u8]> {
        let destinations = self.links.rules().iter().map(|rule| &rule.destination);
        destinations.chain(self.links.source()).map(|name| &**name).collect()
    }

    fn defrag(&mut self, cursor: &mut Cursor, step: &mut Defrag<'_>) -> Progress {
        self.samples.defrag(cursor, step)
    }

    fn spare_bytes(&self) -> usize {
        self.samples.spare_bytes()
    }
}
