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
use crate::rule::{Change, Links, Name, Newest, Rule, Source};
use crate::sample::{Sample, Time};
use crate::samples::Samples;

/// The type of a time series.
pub(crate) static SERIES: ModuleType = ModuleType {
    name: "TSDB-TYPE",
    encoding: "raw",
    rdb: RdbName { name: "TSDB-TYPE", version: 8 },
    is_portable: true,
    load: |next| Ok(Box::new(payload::load(next)?)),
    from_flat: None,
};

/// The type of a series with a rule that counts NaN. Redis Stack crashes when it loads such a rule,
/// but it refuses a name that it does not know.
pub(crate) static SERIES_COUNTING_NAN: ModuleType =
    ModuleType { rdb: RdbName { name: "ochre-ts1", version: 0 }, is_portable: false, ..SERIES };

/// The values that CHUNK_SIZE may have in RedisTimeSeries.
pub(crate) const CHUNK_BYTES: std::ops::RangeInclusive<u64> = 48..=1 << 20;

/// The duplicate policy, for a sample whose timestamp already exists. The discriminant is its
/// number in files.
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
    /// All policies, in the order of [`ochre_base::module_settings::DUPLICATE_POLICIES`].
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

/// The options of TS.CREATE and TS.ALTER, besides the labels and the encoding.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    /// The retention period in milliseconds; 0 keeps all samples.
    pub(crate) retention: Time,
    /// CHUNK_SIZE, within [`CHUNK_BYTES`]. It shapes the saved form only.
    pub(crate) chunk_bytes: u64,
    /// The duplicate policy; `None` for the server's default.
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
    /// IGNORE applies: the sample is too near to the newest one, which has this time.
    Ignored(Time),
}

/// Changes that rules demand, each with the name of its destination.
pub(crate) type Changes = Vec<(Name, Change)>;

/// A time series.
#[derive(Clone, Debug)]
pub(crate) struct Series {
    settings: Settings,
    samples: Samples,
    /// The labels must not change while the series is stored under a key.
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

    /// All samples, including some that are older than the retention period.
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
        if is_newest || self.links.rules().is_empty() {
            self.apply(Change::Put(sample));
            return self.run_rules(|rule, _| rule.appended(sample));
        }
        let before = self.newest();
        // The old sample matters only if NaN replaces it, and the lookup may decode a block.
        let find_old = || self.samples.last_within(sample.time, sample.time);
        let old = if sample.value.is_nan() { find_old() } else { None };
        self.apply(Change::Put(sample));
        self.run_rules(|rule, source| rule.updated(source, sample, old, before))
    }

    /// Removes the samples from `from` to `to` and runs the rules. Also returns their number.
    pub(crate) fn delete(&mut self, from: Time, to: Time) -> (usize, Changes) {
        if from > to {
            return (0, Vec::new());
        }
        let before = self.newest();
        let count = self.apply(Change::Remove(from, to));
        (count, self.run_rules(|rule, source| rule.removed(source, from, to, before)))
    }

    fn newest(&self) -> Newest {
        Source { samples: &self.samples, floor: self.floor() }.newest()
    }

    fn run_rules<C: IntoIterator<Item = Change>>(
        &mut self,
        run: impl Fn(&mut Rule, Source<'_>) -> C,
    ) -> Changes {
        let source = Source { samples: &self.samples, floor: self.floor() };
        let mut changes = Vec::new();
        for rule in self.links.rules_mut() {
            let own = run(rule, source);
            changes.extend(own.into_iter().map(|change| (rule.destination.clone(), change)));
        }
        changes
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
        let counts_nan = self.links.rules().iter().any(|it| it.state.aggregator().counts_nan());
        if counts_nan { &SERIES_COUNTING_NAN } else { &SERIES }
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
