//! A series in files and DUMP payloads: `TSDB-TYPE`, version 8.
//! A series with a rule that counts NaN has the same parts under the name `ochre-ts1`.
//!
//! Parts are integers, unless they are marked as a double (`:d`) or a string (`:s`).
//!
//! ```text
//! series   key:s  retention  chunk bytes  1 uncompressed or 2 compressed  last time  last value:d
//!          samples  duplicate policy or 0  <0 | 1 source:s>  ignored time  ignored value:d
//!          count (name:s value:s)..  count rule..  count chunk..
//! rule     destination:s  width  alignment  aggregator  start of the open bucket or -1  state
//! chunk    compressed: see `gorilla`
//!          uncompressed: first time  samples  bytes  (time value)..:s, 8 bytes each, little-endian
//! ```
//!
//! The state of a rule is drawn in `aggregate`. There is always at least one chunk. The loader trusts
//! only the samples: it ignores the totals, and demands that times increase.
//!
//! Source: files of RedisTimeSeries 1.12.2.

use ochre_types::module::Part::{Double, Integer};
use ochre_types::module::{Corrupt, NextPart, Part};

use crate::aggregate::{Accumulator, Aggregator};
use crate::block::Encoding;
use crate::gorilla;
use crate::labels::Labels;
use crate::rule::{Change, Links, Rule};
use crate::sample::{Grid, Sample, Time};
use crate::series::{CHUNK_BYTES, Ignore, Policy, Series, Settings};

const UNCOMPRESSED: u64 = 1;
const COMPRESSED: u64 = 2;

/// The saved bucket start of a compaction rule that has no open bucket.
const NOT_OPEN: u64 = u64::MAX;

const PLAIN_SAMPLE_BYTES: usize = 16;

/// The assumed size of a compressed sample, in bytes. The chunk count is saved before the chunks,
/// so they are split by sample count. RedisTimeSeries accepts chunks of any size.
const COMPRESSED_SAMPLE_BYTES: usize = 4;

type Put<'a> = &'a mut dyn FnMut(Part<'_>);

/// Passes the parts of a series to `put`.
pub(crate) fn save(series: &Series, put: Put<'_>) {
    let samples = series.samples();
    let floor = series.floor();
    let count = samples.count_from(floor);
    put(Part::String(series.links.name().into()));
    save_header(series, count, put);

    let (sample_bytes, save_chunk): (_, fn(&[Sample], Put<'_>)) = match samples.encoding() {
        Encoding::Compressed => (COMPRESSED_SAMPLE_BYTES, gorilla::save),
        Encoding::Uncompressed => (PLAIN_SAMPLE_BYTES, save_plain),
    };
    let per_chunk = series.settings().chunk_bytes as usize / sample_bytes;
    put(Integer(count.div_ceil(per_chunk).max(1) as u64));
    let mut chunk = Vec::new();
    samples.each(floor, Time::MAX, |sample| {
        if chunk.len() == per_chunk {
            save_chunk(&chunk, put);
            chunk.clear();
        }
        chunk.push(sample);
    });
    save_chunk(&chunk, put);
}

/// Passes the content of a series to `put`, without its key and its chunks' boundaries.
pub(crate) fn digest(series: &Series, put: Put<'_>) {
    save_header(series, series.samples().count_from(series.floor()), put);
    series.samples().each(series.floor(), Time::MAX, |sample| {
        put(Integer(sample.time as u64));
        put(Double(sample.value));
    });
}

fn save_header(series: &Series, count: usize, put: Put<'_>) {
    let settings = series.settings();
    let last = series.samples().last().unwrap_or_default();
    put(Integer(settings.retention as u64));
    put(Integer(settings.chunk_bytes));
    put(Integer(match series.samples().encoding() {
        Encoding::Compressed => COMPRESSED,
        Encoding::Uncompressed => UNCOMPRESSED,
    }));

    put(Integer(last.time as u64));
    put(Double(last.value));
    put(Integer(count as u64));
    put(Integer(settings.policy.map_or(0, |policy| policy as u64)));

    put(Integer(series.links.source().is_some().into()));
    if let Some(source) = series.links.source() {
        put(Part::String((**source).into()));
    }
    put(Integer(settings.ignore.time as u64));
    put(Double(settings.ignore.value));

    put(Integer(series.labels.iter().count() as u64));
    for (name, value) in series.labels.iter() {
        put(Part::String(name.into()));
        put(Part::String(value.into()));
    }

    put(Integer(series.links.rules().len() as u64));
    for rule in series.links.rules() {
        put(Part::String((*rule.destination).into()));
        put(Integer(rule.grid.width as u64));
        put(Integer(rule.grid.align as u64));
        put(Integer(rule.state.aggregator() as u64));
        put(Integer(rule.open.map_or(NOT_OPEN, |bucket| bucket.first as u64)));
        rule.state.save(rule.open, put);
    }
}

fn save_plain(samples: &[Sample], put: Put<'_>) {
    let fields = samples.iter().flat_map(|it| [it.time.to_le_bytes(), it.value.to_le_bytes()]);
    let mut data: Vec<u8> = fields.flatten().collect();
    data.resize(data.len().max(*CHUNK_BYTES.start() as usize), 0);
    put(Integer(samples.first().map_or(0, |first| first.time as u64)));
    put(Integer(samples.len() as u64));
    put(Integer(data.len() as u64));
    put(Part::String(data.into()));
}

/// Reads what [`save`] or RedisTimeSeries has written.
pub(crate) fn load(next: NextPart<'_>) -> Result<Series, Corrupt> {
    let name = next()?.string()?;
    let retention = time(next()?.integer()?)?;
    let chunk_bytes = next()?.integer()?.clamp(*CHUNK_BYTES.start(), *CHUNK_BYTES.end());
    let encoding = match next()?.integer()? & UNCOMPRESSED {
        0 => Encoding::Compressed,
        _ => Encoding::Uncompressed,
    };

    let _last_time = next()?.integer()?;
    let _last_value = next()?.double()?;
    let _count = next()?.integer()?;

    let policy = match next()?.integer()? {
        0 => None,
        number => Some(Policy::ALL.into_iter().find(|it| *it as u64 == number).ok_or(Corrupt)?),
    };
    let source = if next()?.integer()? == 0 { None } else { Some(next()?.string()?.into()) };
    let ignore = Ignore { time: time(next()?.integer()?)?, value: next()?.double()? };

    let mut words = Vec::new();
    for _ in 0..next()?.integer()? {
        words.extend([next()?.string()?, next()?.string()?]);
    }
    let mut rules = Vec::new();
    for _ in 0..next()?.integer()? {
        rules.push(load_rule(next)?);
    }

    let settings = Settings { retention, chunk_bytes, policy, ignore };
    let mut series = Series::new(&name, settings, encoding, Labels::new(&words).ok_or(Corrupt)?);
    series.links = Links::new(&name, source, rules);

    for _ in 0..next()?.integer()? {
        let append = |sample| append(&mut series, sample);
        match encoding {
            Encoding::Compressed => gorilla::load(next, append)?,
            Encoding::Uncompressed => load_plain(next, append)?,
        }
    }
    Ok(series)
}

fn append(series: &mut Series, sample: Sample) -> Result<(), Corrupt> {
    // TS.INCRBY of RedisTimeSeries stores a negative time, which none of its ranges can reach.
    if sample.time < 0 {
        return Ok(());
    }
    if series.samples().last().is_some_and(|last| last.time >= sample.time) {
        return Err(Corrupt);
    }
    series.apply(Change::Put(sample));
    Ok(())
}

fn load_rule(next: NextPart<'_>) -> Result<Rule, Corrupt> {
    let destination = next()?.string()?.into();
    let grid = Grid { width: time(next()?.integer()?)?, align: time(next()?.integer()?)? };
    let number = next()?.integer()?;
    let aggregator = Aggregator::ALL.into_iter().find(|it| *it as u64 == number).ok_or(Corrupt)?;
    if grid.width == 0 {
        return Err(Corrupt);
    }
    let open = time(next()?.integer()?).ok().map(|start| grid.bucket(start));
    let state = Accumulator::load(aggregator, next)?;
    let state = if open.is_some() { state } else { Accumulator::new(aggregator) };
    Ok(Rule { destination, grid, open, state })
}

fn load_plain(
    next: NextPart<'_>,
    mut visit: impl FnMut(Sample) -> Result<(), Corrupt>,
) -> Result<(), Corrupt> {
    let _first_time = next()?.integer()?;
    let count = next()?.integer()?;
    let _bytes = next()?.integer()?;
    let data = next()?.string()?;
    let pairs = data.as_chunks::<8>().0.as_chunks::<2>().0;
    let pairs = usize::try_from(count).ok().and_then(|count| pairs.get(..count)).ok_or(Corrupt)?;
    pairs.iter().try_for_each(|[time, value]| {
        visit(Sample { time: Time::from_le_bytes(*time), value: f64::from_le_bytes(*value) })
    })
}

fn time(number: u64) -> Result<Time, Corrupt> {
    Time::try_from(number).map_err(|_| Corrupt)
}
