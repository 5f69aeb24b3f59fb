//! The commands that read a vector set without searching it.

use std::collections::BTreeMap;
use std::ops::{Bound, RangeBounds};

use ochre_base::rng::Rng;
use ochre_command::args::{int_or, is};
use ochre_command::outcome::wrong_arity;
use ochre_command::spec::{CommandSpec, Extent, Flags};
use ochre_command::{Ctx, Data, Key, Reply, ReplyError, Result};

use super::{KEY_READ, bulk_or_null, row};
use crate::index::NodeId;
use crate::set::{Quantization, VectorSet};

const READS_FAST: Flags = Flags::READONLY.union(Flags::FAST);

/// Specs of the commands in this file.
pub(crate) const COMMANDS: &[CommandSpec] = &[
    row("vcard", 2, READS_FAST, vcard).keys(KEY_READ).docs(
        "8.0.0",
        "Counts the elements of a vector set.",
        "O(1)",
        "key",
    ),
    row("vdim", 2, READS_FAST, vdim).keys(KEY_READ).docs(
        "8.0.0",
        "Returns the number of dimensions of a vector set.",
        "O(1)",
        "key",
    ),
    row("vemb", -3, READS_FAST, vemb).keys(KEY_READ).docs(
        "8.0.0",
        "Returns the vector of an element in a vector set.",
        "O(log(N))",
        "key element [RAW]",
    ),
    row("vgetattr", 3, READS_FAST, vgetattr).keys(KEY_READ).docs(
        "8.0.0",
        "Returns the JSON attributes of an element in a vector set.",
        "O(log(N))",
        "key element",
    ),
    row("vinfo", 2, READS_FAST, vinfo).keys(KEY_READ).docs(
        "8.0.0",
        "Returns the parameters and size of a vector set.",
        "O(1)",
        "key",
    ),
    row("vismember", 3, Flags::READONLY, vismember).keys(KEY_READ).docs(
        "8.2.0",
        "Tests whether a vector set contains an element.",
        "O(log(N))",
        "key element",
    ),
    row("vlinks", -3, READS_FAST, vlinks).keys(KEY_READ).docs(
        "8.0.0",
        "Lists the neighbours of an element on each level of a vector set's graph.",
        "O(log(N))",
        "key element [WITHSCORES]",
    ),
    row("vrandmember", -2, Flags::READONLY, vrandmember)
        .keys(KEY_READ)
        .extent(Extent::Count(2))
        .docs(
            "8.0.0",
            "Returns random elements of a vector set.",
            "O(N) where N is the absolute value of the count",
            "key [count]",
        ),
    row("vrange", -4, Flags::READONLY, vrange)
        .types(&[("start", "string"), ("end", "string")])
        .keys(KEY_READ)
        .extent(Extent::Whole)
        .docs(
            "8.4.0",
            "Returns the elements of a vector set in a lexicographic range.",
            "O(log(N)+M) where M is the number of elements returned",
            "key start end [count]",
        ),
];

/// The largest sample with repetitions, as for SRANDMEMBER.
const SAMPLE_MAX: u64 = 1 << 26;

const NO_KEY: ReplyError = ReplyError::fixed("ERR key does not exist");
const BAD_OPTION: ReplyError = ReplyError::fixed("ERR invalid option");
const SAMPLE_NOT_INTEGER: ReplyError = ReplyError::fixed("ERR COUNT value is not an integer");
const SAMPLE_TOO_LARGE: ReplyError = ReplyError::fixed("ERR value is out of range");
const BAD_COUNT: ReplyError = ReplyError::fixed("ERR invalid COUNT value");
const BAD_START: ReplyError = ReplyError::fixed("ERR invalid start range format");
const BAD_END: ReplyError = ReplyError::fixed("ERR invalid end range format");
const REVERSED: ReplyError =
    ReplyError::fixed("ERR '-' can only be used as first argument, '+' only as second");

/// Looks up a set and one of its elements; `None` if either is absent.
fn element<'d>(
    data: &'d mut Data<'_>,
    key: Key<'_>,
    name: &[u8],
) -> Result<Option<(&'d VectorSet, NodeId)>> {
    Ok(data.module::<VectorSet>(key)?.and_then(|set| Some((set, set.find(name)?))))
}

fn vcard(ctx: &mut Ctx<'_>) -> Result {
    let len = ctx.data.module(ctx.key(1))?.map_or(0, VectorSet::len);
    ctx.reply.integer(len.into());
    Ok(())
}

fn vdim(ctx: &mut Ctx<'_>) -> Result {
    let set: &VectorSet = ctx.data.module(ctx.key(1))?.ok_or(NO_KEY)?;
    ctx.reply.integer(set.shape().dim as i64);
    Ok(())
}

fn vemb(ctx: &mut Ctx<'_>) -> Result {
    let key = ctx.key(1);
    let name = ctx.arg(2);
    let options = &ctx.args[3..];
    if !options.iter().all(|option| is(option, "raw")) {
        return Err(BAD_OPTION);
    }

    let reply = &mut ctx.reply;
    match element(&mut ctx.data, key, name)? {
        None => reply.null(),
        Some((set, node)) if options.is_empty() => {
            reply.array(set.shape().dim);
            for number in set.vector(node) {
                reply.double(number.into());
            }
        }
        Some((set, node)) => {
            let quantization = set.shape().quantization;
            let (blob, scale) = set.stored(node);
            let has_range = quantization == Quantization::Q8;
            reply.array(3 + usize::from(has_range));
            reply.status(quantization.name());
            reply.bulk(blob);
            reply.double(scale.norm.into());
            if has_range {
                reply.double(scale.range.into());
            }
        }
    }
    Ok(())
}

fn vgetattr(ctx: &mut Ctx<'_>) -> Result {
    let key = ctx.key(1);
    let name = ctx.arg(2);
    let found = element(&mut ctx.data, key, name)?;
    bulk_or_null(&mut ctx.reply, found.and_then(|(set, node)| set.attributes(node)));
    Ok(())
}

fn vinfo(ctx: &mut Ctx<'_>) -> Result {
    let Some(set) = ctx.data.module::<VectorSet>(ctx.key(1))? else {
        ctx.reply.null_array();
        return Ok(());
    };

    let shape = set.shape();
    let numbers = [
        ("hnsw-m", shape.m as i64),
        ("vector-dim", shape.dim as i64),
        ("projection-input-dim", shape.projection.as_ref().map_or(0, |p| p.input_dim as i64)),
        ("size", set.len().into()),
        ("max-level", set.top_level() as i64),
        ("attributes-count", set.attribute_count() as i64),
        // Redis numbers the sets of a process. No command takes that number.
        ("vset-uid", 0),
        ("hnsw-max-node-uid", set.last_uid() as i64),
    ];

    ctx.reply.map(1 + numbers.len());
    ctx.reply.status("quant-type");
    ctx.reply.status(shape.quantization.name());
    for (name, number) in numbers {
        ctx.reply.status(name);
        ctx.reply.integer(number);
    }
    Ok(())
}

fn vismember(ctx: &mut Ctx<'_>) -> Result {
    let key = ctx.key(1);
    let name = ctx.arg(2);
    ctx.reply.boolean(element(&mut ctx.data, key, name)?.is_some());
    Ok(())
}

fn vlinks(ctx: &mut Ctx<'_>) -> Result {
    let with_scores = match ctx.args[3..] {
        [] => false,
        [option] if is(option, "withscores") => true,
        _ => return Err(wrong_arity("VLINKS")),
    };

    let key = ctx.key(1);
    let name = ctx.arg(2);
    let reply = &mut ctx.reply;
    let Some((set, node)) = element(&mut ctx.data, key, name)? else {
        reply.null();
        return Ok(());
    };

    let levels = set.neighbours(node);
    reply.array(levels.len());
    for links in levels.into_iter().rev() {
        if with_scores {
            reply.map(links.len());
        } else {
            reply.array(links.len());
        }
        for (link, distance) in links {
            reply.bulk(set.name(link));
            if with_scores {
                reply.double((1.0 - distance / 2.0).into());
            }
        }
    }
    Ok(())
}

fn vrandmember(ctx: &mut Ctx<'_>) -> Result {
    let count = match ctx.args[2..] {
        [] => None,
        [count] => Some(int_or(count, SAMPLE_NOT_INTEGER)?),
        _ => return Err(wrong_arity("VRANDMEMBER")),
    };

    // The set borrows the struct that holds the shared generator.
    let mut rng = Rng::new(ctx.data.work.rng.next_u64());
    let mut below = |n: u32| rng.below(n.into()) as NodeId;
    let set = if count == Some(0) { None } else { ctx.data.module::<VectorSet>(ctx.key(1))? };

    let reply = &mut ctx.reply;
    match (set, count) {
        (set, None) => bulk_or_null(reply, set.map(|set| set.name(below(set.len())))),
        (None, Some(_)) => reply.empty_array(),
        (Some(set), Some(count @ ..0)) => {
            if count.unsigned_abs() > SAMPLE_MAX {
                return Err(SAMPLE_TOO_LARGE);
            }
            reply_names(reply, set, (count..0).map(|_| below(set.len())));
        }
        (Some(set), Some(count)) => {
            // A Fisher-Yates shuffle that records only the places that it has changed.
            let mut moved = BTreeMap::new();
            let nodes = (0..set.len()).rev().take(count as usize).map(|last| {
                let replacement = moved.get(&last).copied().unwrap_or(last);
                let at = below(last + 1);
                moved.insert(at, replacement).unwrap_or(at)
            });
            reply_names(reply, set, nodes);
        }
    }
    Ok(())
}

fn vrange(ctx: &mut Ctx<'_>) -> Result {
    let count = match ctx.args[4..] {
        [] => usize::MAX,
        [count] => usize::try_from(int_or(count, BAD_COUNT)?).unwrap_or(usize::MAX),
        _ => return Err(wrong_arity("VRANGE")),
    };
    let start = bound(ctx.arg(2)).ok_or(BAD_START)?;
    let end = bound(ctx.arg(3)).ok_or(BAD_END)?;
    if ctx.arg(2) == b"+" || ctx.arg(3) == b"-" {
        return Err(REVERSED);
    }
    let Some(set) = ctx.data.module::<VectorSet>(ctx.key(1))? else {
        ctx.reply.empty_array();
        return Ok(());
    };
    let is_in_range = |node: &NodeId| RangeBounds::<[u8]>::contains(&(start, end), set.name(*node));
    let nodes = set.sorted(start).take_while(is_in_range).take(count);
    reply_names(&mut ctx.reply, set, nodes);
    Ok(())
}

/// Parses a bound of VRANGE. Redis refuses an empty name in it.
fn bound(arg: &[u8]) -> Option<Bound<&[u8]>> {
    match arg {
        b"-" | b"+" => Some(Bound::Unbounded),
        [b'[', _, ..] => Some(Bound::Included(&arg[1..])),
        [b'(', _, ..] => Some(Bound::Excluded(&arg[1..])),
        _ => None,
    }
}

/// Writes an array of names. It ends early if the reply will be discarded.
fn reply_names(reply: &mut Reply<'_>, set: &VectorSet, nodes: impl Iterator<Item = NodeId>) {
    let mark = reply.deferred();
    let mut count = 0;
    for node in nodes {
        if reply.is_full() {
            break;
        }
        reply.bulk(set.name(node));
        count += 1;
    }
    reply.finish_array(mark, count);
}
