//! Parsing of the bounds and options of a range.
//!
//! Options are checked in the order of RedisTimeSeries, so that the same mistake is reported first.

use ochre_base::num::{parse_f64, parse_i64};
use ochre_command::args::is;
use ochre_command::{Ctx, Reply, Result};

use super::options::{Options, error, time, unparsable};
use crate::aggregate::Aggregator;
use crate::query::{Aggregation, Order, Query};
use crate::sample::{Grid, Time};

/// Maximum number of aggregators in one range query.
const AGGREGATORS_MAX: usize = 16;

/// Minimum size of a sample in a reply, in bytes.
const SAMPLE_REPLY_BYTES_MIN: usize = 12;

/// Parses two bounds, which may be `-` and `+`.
pub(super) fn bounds(from: &[u8], to: &[u8]) -> Result<(Time, Time)> {
    let from = if from == b"-" { Some(0) } else { time(from) };
    let to = if to == b"+" { Some(Time::MAX) } else { time(to) };
    let from = from.ok_or_else(|| error("wrong fromTimestamp"))?;
    Ok((from, to.ok_or_else(|| error("wrong toTimestamp"))?))
}

/// A number of samples beyond which a reply would be cut off with its connection.
pub(super) fn most_in_reply(reply: &Reply<'_>) -> usize {
    reply.room() / SAMPLE_REPLY_BYTES_MIN + 1
}

/// Parses a range whose bounds start at argument `at`.
pub(super) fn query(ctx: &Ctx<'_>, at: usize, order: Order) -> Result<Query> {
    query_in(ctx, &ctx.args[at..], order)
}

/// Parses a range from its two bounds and the options after them.
pub(super) fn query_in(ctx: &Ctx<'_>, words: &[&[u8]], order: Order) -> Result<Query> {
    let (from, to) = bounds(words[0], words[1])?;
    let options = Options::new(ctx, 0).with_words(&words[2..]);
    let count = count(options)?.min(most_in_reply(&ctx.reply));

    let mut more = Vec::new();
    let mut aggregation = aggregation(options, &mut more)?;
    if let Some(word) = options.word("ALIGN")? {
        let is_start = word == b"-" || is(word, "start");
        let is_end = word == b"+" || is(word, "end");
        let align = if is_start {
            from
        } else if is_end {
            to
        } else {
            time(word).ok_or_else(|| error("unknown ALIGN parameter"))?
        };

        let Some(aggregation) = &mut aggregation else {
            return Err(error("ALIGN parameter can only be used with AGGREGATION"));
        };
        if is_start && words[0] == b"-" {
            return Err(error("start alignment can only be used with explicit start timestamp"));
        }
        if is_end && words[1] == b"+" {
            return Err(error("end alignment can only be used with explicit end timestamp"));
        }
        aggregation.grid.align = align;
    }

    let values = options.after("FILTER_BY_VALUE").map(values).transpose()?;
    let times = options.after("FILTER_BY_TS").map(times).transpose()?;
    Ok(Query { from, to, order, count, times, values, aggregation, more })
}

fn count(options: Options<'_>) -> Result<usize> {
    let words = options.words;
    // The word is also the name of an aggregator.
    let is_name =
        |at: usize| at > 0 && ["aggregation", "reduce"].iter().any(|it| is(words[at - 1], it));
    let Some(at) = (0..words.len()).find(|at| is(words[*at], "count") && !is_name(*at)) else {
        return Ok(usize::MAX);
    };
    let word = words.get(at + 1).ok_or_else(|| error("COUNT argument is missing"))?;
    match parse_i64(word).ok_or_else(|| unparsable("COUNT"))? {
        count @ 1.. => Ok(usize::try_from(count).unwrap_or(usize::MAX)),
        _ => Err(error("Invalid COUNT value")),
    }
}

/// Parses the two arguments after AGGREGATION. The buckets are aligned to 0.
pub(super) fn buckets(words: &[&[u8]]) -> Result<(Aggregator, Grid)> {
    let width =
        words.get(1).and_then(|it| parse_i64(it)).ok_or_else(|| unparsable("AGGREGATION"))?;
    let aggregator =
        Aggregator::parse(words[0]).ok_or_else(|| error("Unknown aggregation type"))?;
    if width <= 0 {
        return Err(error("bucketDuration must be greater than zero"));
    }
    Ok((aggregator, Grid { width, align: 0 }))
}

/// Parses AGGREGATION. `more` gets the aggregators after the first.
fn aggregation(options: Options<'_>, more: &mut Vec<Aggregator>) -> Result<Option<Aggregation>> {
    let Some(at) = options.position("AGGREGATION") else { return Ok(None) };
    let [names, width, ..] = options.words[at + 1..] else { return Err(unparsable("AGGREGATION")) };
    let mut names = names.split(|byte| *byte == b',');
    let (aggregator, grid) = buckets(&[names.next().unwrap_or_default(), width])?;
    for name in names {
        if more.len() + 1 == AGGREGATORS_MAX {
            return Err(error("Too many aggregation types"));
        }
        more.push(buckets(&[name, width])?.0);
    }

    let empty = options.position("EMPTY");
    if empty.is_some_and(|it| it != at + 3 && it != at + 5) {
        return Err(error("EMPTY flag should be the 3rd or 5th flag after AGGREGATION flag"));
    }
    if options.position("BUCKETTIMESTAMP").is_some_and(|it| it != at + 3 && it != at + 4) {
        return Err(error(
            "BUCKETTIMESTAMP flag should be the 3rd or 4th flag after AGGREGATION flag",
        ));
    }

    let offset = match options.word("BUCKETTIMESTAMP")?.unwrap_or(b"-") {
        word if word == b"-" || is(word, "start") => 0,
        word if word == b"~" || is(word, "mid") => grid.width / 2,
        word if word == b"+" || is(word, "end") => grid.width,
        _ => return Err(error("unknown BUCKETTIMESTAMP parameter")),
    };
    Ok(Some(Aggregation { aggregator, grid, offset, reports_empty: empty.is_some() }))
}

fn values(words: &[&[u8]]) -> Result<(f64, f64)> {
    let [min, max, ..] = words else {
        return Err(error("FILTER_BY_VALUE one or more arguments are missing"));
    };
    let min = parse_f64(min).ok_or_else(|| unparsable("MIN"))?;
    Ok((min, parse_f64(max).ok_or_else(|| unparsable("MAX"))?))
}

fn times(words: &[&[u8]]) -> Result<Vec<Time>> {
    let mut times: Vec<_> = words.iter().map_while(|word| time(word)).collect();
    if times.is_empty() {
        return Err(error("FILTER_BY_TS one or more arguments are missing"));
    }
    times.sort_unstable();
    Ok(times)
}
