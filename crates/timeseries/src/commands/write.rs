//! Commands that create series and change their samples.
//!
//! They are logged as given, so a replica runs the rules itself. Only a time that was read from the
//! clock is replaced by its number. A sample that is refused or ignored is not logged.

use std::borrow::Cow;

use ochre_base::num::parse_f64;
use ochre_command::data::Class;
use ochre_command::outcome::wrong_arity;
use ochre_command::{Ctx, Data, Key, ReplyError, Result};

use super::links::{self, Live};
use super::options::{self, BAD_TIME, Given, Options, error};
use super::{NO_KEY, WRONG_TYPE, range};
use crate::sample::{Sample, Time};
use crate::series::{Policy, Refusal, Series};

const NOT_SERIES: ReplyError = ReplyError::fixed("ERR TSDB: the key is not a TSDB key");
const TOO_OLD: ReplyError = ReplyError::fixed("ERR TSDB: Timestamp is older than retention");
const DUPLICATE: ReplyError = ReplyError::fixed(
    "ERR TSDB: Error at upsert, update is not supported when DUPLICATE_POLICY is set to BLOCK mode",
);
const NOT_NEWEST: ReplyError = ReplyError::fixed(
    "TSDB: timestamp must be equal to or higher than the maximum existing timestamp",
);
const BEYOND_RETENTION: ReplyError = ReplyError::fixed(
    "ERR TSDB: When a series has compactions, deleting samples or compaction buckets beyond the \
     series retention period is not possible",
);

pub(super) fn create(ctx: &mut Ctx<'_>) -> Result {
    let (key, given) = (ctx.key(1), Given::parse(Options::new(ctx, 2))?);
    if ctx.data.find(key).is_some() {
        return Err(error("key already exists"));
    }
    ctx.data.put_module(key, given.into_series(key.name));
    ctx.data.changed(key, Class::Module, "ts.create");
    ctx.reply.ok();
    Ok(())
}

pub(super) fn alter(ctx: &mut Ctx<'_>) -> Result {
    let (key, given) = (ctx.key(1), Given::parse(Options::new(ctx, 2))?);
    // The database lists a value under its labels when it is put.
    let stored = ctx.data.peek_module(key).or(Err(WRONG_TYPE))?;
    let mut series: Series = stored.cloned().ok_or(NO_KEY)?;
    series.configure(given.over(series.settings()));
    if let Some(labels) = given.labels {
        series.labels = labels;
    }
    ctx.data.put_module(key, series);
    ctx.data.changed(key, Class::Module, "ts.alter");
    ctx.reply.ok();
    Ok(())
}

/// What has become of a sample, with the time for the reply.
#[derive(Clone, Copy, Debug)]
enum Added {
    Stored(Time),
    Ignored(Time),
}

impl Added {
    fn time(self) -> Time {
        let (Self::Stored(time) | Self::Ignored(time)) = self;
        time
    }
}

/// Adds a sample to an existing series, and to the destinations of its rules.
fn add_sample(
    data: &mut Data<'_>,
    (key, live): (Key<'_>, &Live),
    sample: Sample,
    policy: Option<Policy>,
    event: &'static str,
) -> Result<Added> {
    let outcome = data.edit_module(key, |series: &mut Series| {
        Ok(series.admit(sample, policy, live.source.as_ref()).map(|sample| {
            live.prune(key, &mut series.links);
            series.add(sample)
        }))
    })?;
    match outcome.ok_or(NO_KEY)? {
        Ok(changes) => links::apply(data, changes)?,
        Err(Refusal::Ignored(time)) => return Ok(Added::Ignored(time)),
        Err(Refusal::TooOld) => return Err(TOO_OLD),
        Err(Refusal::Duplicate) => return Err(DUPLICATE),
    }
    data.changed(key, Class::Module, event);
    Ok(Added::Stored(sample.time))
}

/// Like [`Live::of`], with the error that TS.ADD and TS.MADD have for another type.
fn live_for_add(data: &mut Data<'_>, key: Key<'_>) -> Result<Option<Live>> {
    Live::of(data, key).map_err(|error| if error == WRONG_TYPE { NOT_SERIES } else { error })
}

pub(super) fn add(ctx: &mut Ctx<'_>) -> Result {
    let (key, options) = (ctx.key(1), Options::new(ctx, 4));
    let sample = options::sample(ctx.arg(2), ctx.arg(3), ctx.now().unix_ms)?;
    let (live, policy) = match live_for_add(&mut ctx.data, key)? {
        Some(live) => (live, options.policy("ON_DUPLICATE")?),
        None => {
            // An empty series refuses no sample.
            ctx.data.put_module(key, Given::parse(options)?.into_series(key.name));
            (Live::default(), None)
        }
    };
    let added = add_sample(&mut ctx.data, (key, &live), sample, policy, "ts.add")?;
    if let (Added::Stored(time), b"*") = (added, ctx.arg(2)) {
        let time = time.to_string();
        ctx.data.effect([&ctx.args[..2], &[time.as_bytes()], &ctx.args[3..]].concat().iter());
    }
    ctx.reply.integer(added.time());
    Ok(())
}

pub(super) fn madd(ctx: &mut Ctx<'_>) -> Result {
    let (triples, []) = ctx.args[1..].as_chunks::<3>() else {
        return Err(wrong_arity(ctx.name()));
    };
    let now = ctx.now().unix_ms;
    let mut logged = vec![Cow::Borrowed(ctx.arg(0))];
    ctx.reply.array(triples.len());
    for &[name, time, value] in triples {
        let (key, data) = (ctx.data.key(name), &mut ctx.data);
        let added = options::sample(time, value, now).and_then(|sample| {
            let live = live_for_add(data, key)?.ok_or(NOT_SERIES)?;
            add_sample(data, (key, &live), sample, None, "ts.add")
        });
        if let Ok(Added::Stored(_)) = added {
            let time = if time == b"*" { now.to_string().into_bytes().into() } else { time.into() };
            logged.extend([name.into(), time, value.into()]);
        }
        match added {
            Ok(added) => ctx.reply.integer(added.time()),
            Err(error) => ctx.reply.error(error.0.as_bytes()),
        }
    }
    if logged.len() > 1 {
        ctx.data.effect(logged.iter());
    }
    Ok(())
}

/// Implements TS.INCRBY and TS.DECRBY. `sign` is 1 or -1.
pub(super) fn step(ctx: &mut Ctx<'_>, sign: f64, event: &'static str) -> Result {
    let (key, options) = (ctx.key(1), Options::new(ctx, 3));
    let live = Live::of(&mut ctx.data, key)?;
    let given = live.is_none().then(|| Given::parse(options)).transpose()?;
    let amount = parse_f64(ctx.arg(2)).ok_or_else(|| error("invalid increase/decrease value"))?;
    let word = options.word("TIMESTAMP")?.filter(|word| word != b"*");
    let time = word.map_or(Some(ctx.now().unix_ms), options::time).ok_or(BAD_TIME)?;
    let last = ctx.data.peek_module(key)?.and_then(|series: &Series| series.samples().last());
    let last = last.unwrap_or_default();
    if time < last.time {
        return Err(NOT_NEWEST);
    }
    if let Some(given) = given {
        ctx.data.put_module(key, given.into_series(key.name));
    }
    let (live, sample) =
        (live.unwrap_or_default(), Sample { time, value: last.value + sign * amount });
    let added = add_sample(&mut ctx.data, (key, &live), sample, Some(Policy::Last), event)?;
    if let (Added::Stored(time), None) = (added, word) {
        // The first TIMESTAMP counts. A later one stays, because it may be a label.
        let skipped = if options.position("TIMESTAMP") == Some(0) { 2 } else { 0 };
        let time = time.to_string();
        let words = [&ctx.args[..3], &[b"TIMESTAMP", time.as_bytes()], &options.words[skipped..]];
        ctx.data.effect(words.concat().iter());
    }
    ctx.reply.integer(added.time());
    Ok(())
}

pub(super) fn del(ctx: &mut Ctx<'_>) -> Result {
    let (key, (from, to)) = (ctx.key(1), range::bounds(ctx.arg(2), ctx.arg(3))?);
    let live = Live::of(&mut ctx.data, key)?.ok_or(NO_KEY)?;
    let deleted = ctx.data.edit_module(key, |series: &mut Series| {
        // A bucket that has lost samples to the retention period cannot be computed again.
        if live.rules(&series.links).any(|rule| rule.grid.bucket(from).first < series.floor()) {
            return Err(BEYOND_RETENTION);
        }
        live.prune(key, &mut series.links);
        Ok(series.delete(from, to))
    })?;
    let (count, changes) = deleted.ok_or(NO_KEY)?;
    links::apply(&mut ctx.data, changes)?;
    // Even without a deleted sample, the rules have computed their buckets anew.
    ctx.data.changed(key, Class::Module, "ts.del");
    ctx.reply.integer(count as i64);
    Ok(())
}
