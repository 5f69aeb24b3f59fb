//! Commands that create series and change their samples.
//!
//! They are logged as given, so a replica runs the rules itself. What came from the clock or from the
//! server's defaults is added, because a replay may have others. A sample that is refused or ignored
//! is not logged.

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

/// Stores a new series. Returns the options that the log needs in addition.
fn put_new(ctx: &mut Ctx<'_>, options: Options<'_>) -> Result<Vec<String>> {
    let env = ctx.data.env;
    let defaults = &env.limits.modules;
    let mut added = String::new();
    let mut add = |name: &str, is_needed: bool, value: String| {
        if is_needed && !options.has(name) {
            added = format!("{added} {name} {value}");
        }
    };
    add("RETENTION", true, defaults.retention_ms.to_string());
    add("CHUNK_SIZE", true, defaults.chunk_bytes.to_string());
    // An encoding may also be given without its keyword.
    let compresses =
        !options.has("UNCOMPRESSED") && (options.has("COMPRESSED") || defaults.compresses_series);
    add("ENCODING", true, if compresses { "COMPRESSED" } else { "UNCOMPRESSED" }.into());
    // The writer of a log has left out what it ignored. A replay must not ignore more.
    let ignores = !env.is_replayed && (defaults.ignored_ms > 0 || defaults.ignored_value > 0.0);
    add("IGNORE", ignores, format!("{} {:e}", defaults.ignored_ms, defaults.ignored_value));
    let words = Vec::from_iter(
        added.split_whitespace().map(str::as_bytes).chain(options.words.iter().copied()),
    );
    let key = ctx.key(1);
    ctx.data.put_module(key, Given::parse(options.with_words(&words))?.into_series(key.name));
    Ok(added.split_whitespace().map(String::from).collect())
}

/// Logs a command with the arguments `added` in front of its options. The first occurrence of an
/// option counts.
fn log_with(data: &mut Data<'_>, head: &[&[u8]], added: &[String], options: &[&[u8]]) {
    let added = Vec::from_iter(added.iter().map(String::as_bytes));
    data.effect([head, &added, options].concat().iter());
}

/// The server's duplicate policy, if it applies to the series at `key` and a replay needs it.
fn default_policy(data: &mut Data<'_>, key: Key<'_>) -> Option<Policy> {
    let policy = Policy::ALL[data.env.limits.modules.duplicate_policy];
    let settings = data.peek_module::<Series>(key).ok()??.settings();
    // A sample that `block` lets pass could be ignored by a replay whose default is `last`.
    let is_needed = policy != Policy::Block || settings.ignore.time > 0;
    (is_needed && settings.policy.is_none()).then_some(policy)
}

pub(super) fn create(ctx: &mut Ctx<'_>) -> Result {
    let key = ctx.key(1);
    let options = Options::new(ctx, 2);
    Given::parse(options)?;
    if ctx.data.find(key).is_some() {
        return Err(error("key already exists"));
    }
    let added = put_new(ctx, options)?;
    ctx.data.changed(key, Class::Module, "ts.create");
    log_with(&mut ctx.data, &ctx.args[..2], &added, options.words);
    ctx.reply.ok();
    Ok(())
}

pub(super) fn alter(ctx: &mut Ctx<'_>) -> Result {
    let key = ctx.key(1);
    let given = Given::parse(Options::new(ctx, 2))?;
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

/// The outcome of adding a sample, with the time for the reply.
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
    key: Key<'_>,
    live: &Live,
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
        Err(Refusal::NotANumber) => {
            return Err(error(
                "Error at upsert, the duplicate policy cannot combine NaN with a number",
            ));
        }
    }
    data.changed(key, Class::Module, event);
    Ok(Added::Stored(sample.time))
}

/// Like [`Live::of`], with the error that TS.ADD and TS.MADD have for another type.
fn live_for_add(data: &mut Data<'_>, key: Key<'_>) -> Result<Option<Live>> {
    Live::of(data, key).map_err(|error| if error == WRONG_TYPE { NOT_SERIES } else { error })
}

pub(super) fn add(ctx: &mut Ctx<'_>) -> Result {
    let key = ctx.key(1);
    let options = Options::new(ctx, 4);
    let sample = options::sample(ctx.arg(2), ctx.arg(3), ctx.now().unix_ms.as_millis())?;
    let (live, mut policy, mut words) = match live_for_add(&mut ctx.data, key)? {
        Some(live) => (live, options.policy("ON_DUPLICATE")?, Vec::new()),
        // An empty series refuses no sample.
        None => (Live::default(), Some(Policy::Block), put_new(ctx, options)?),
    };
    if policy.is_none() {
        policy = default_policy(&mut ctx.data, key);
        words.extend(policy.iter().flat_map(|it| ["ON_DUPLICATE".into(), it.name().into()]));
    }
    let added = add_sample(&mut ctx.data, key, &live, sample, policy, "ts.add")?;
    if let Added::Stored(time) = added
        && (ctx.arg(2) == b"*" || !words.is_empty())
    {
        let time = time.to_string();
        let head = [ctx.args[0], ctx.args[1], time.as_bytes(), ctx.args[3]];
        log_with(&mut ctx.data, &head, &words, options.words);
    }
    ctx.reply.integer(added.time());
    Ok(())
}

pub(super) fn madd(ctx: &mut Ctx<'_>) -> Result {
    let (triples, []) = ctx.args[1..].as_chunks::<3>() else {
        return Err(wrong_arity(ctx.name()));
    };

    let now = ctx.now().unix_ms.as_millis();
    let mut logged = vec![Cow::Borrowed(ctx.arg(0))];
    let flush = |data: &mut Data<'_>, logged: &mut Vec<Cow<'_, [u8]>>| {
        if logged.len() > 1 {
            data.effect(logged.iter());
            logged.truncate(1);
        }
    };

    ctx.reply.array(triples.len());
    for &[name, time, value] in triples {
        let key = ctx.data.key(name);
        let data = &mut ctx.data;
        let policy = default_policy(data, key);
        let added = options::sample(time, value, now).and_then(|sample| {
            let live = live_for_add(data, key)?.ok_or(NOT_SERIES)?;
            add_sample(data, key, &live, sample, policy, "ts.add")
        });

        if let Ok(Added::Stored(_)) = added {
            let time = if time == b"*" { now.to_string().into_bytes().into() } else { time.into() };
            match policy {
                None => logged.extend([name.into(), time, value.into()]),
                // TS.MADD has no option for the policy.
                Some(policy) => {
                    flush(data, &mut logged);
                    let words =
                        [b"TS.ADD", name, &time, value, b"ON_DUPLICATE", policy.name().as_bytes()];
                    data.effect(words.into_iter());
                }
            }
        }

        match added {
            Ok(added) => ctx.reply.integer(added.time()),
            Err(error) => ctx.reply.error(error.0.as_bytes()),
        }
    }

    flush(&mut ctx.data, &mut logged);
    Ok(())
}

/// Implements TS.INCRBY and TS.DECRBY. `sign` is 1 or -1.
pub(super) fn step(ctx: &mut Ctx<'_>, sign: f64, event: &'static str) -> Result {
    let key = ctx.key(1);
    let options = Options::new(ctx, 3);
    let live = Live::of(&mut ctx.data, key)?;
    if live.is_none() {
        // A mistake in the options of a new series is reported before any other.
        Given::parse(options)?;
    }

    let amount = parse_f64(ctx.arg(2)).ok_or_else(|| error("invalid increase/decrease value"))?;
    let word = options.word("TIMESTAMP")?.filter(|word| word != b"*");
    let time = word.map_or(Some(ctx.now().unix_ms.as_millis()), options::time).ok_or(BAD_TIME)?;

    let last = ctx.data.peek_module(key)?.and_then(|series: &Series| series.samples().last());
    let last = last.unwrap_or_default();
    if time < last.time {
        return Err(NOT_NEWEST);
    } else if last.value.is_nan() {
        return Err(error("cannot increment/decrement NaN value"));
    }

    let words = if live.is_none() { put_new(ctx, options)? } else { Vec::new() };
    let live = live.unwrap_or_default();
    let sample = Sample { time, value: last.value + sign * amount };
    let added = add_sample(&mut ctx.data, key, &live, sample, Some(Policy::Last), event)?;

    if let Added::Stored(time) = added
        && (word.is_none() || !words.is_empty())
    {
        // A later TIMESTAMP stays, because it may be a label.
        let skipped = if options.position("TIMESTAMP") == Some(0) { 2 } else { 0 };
        let words = [vec!["TIMESTAMP".into(), time.to_string()], words].concat();
        log_with(&mut ctx.data, &ctx.args[..3], &words, &options.words[skipped..]);
    }

    ctx.reply.integer(added.time());
    Ok(())
}

pub(super) fn del(ctx: &mut Ctx<'_>) -> Result {
    let key = ctx.key(1);
    let (from, to) = range::bounds(ctx.arg(2), ctx.arg(3))?;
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
