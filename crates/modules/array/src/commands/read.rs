//! Commands that read elements by index, or describe an array.
//!
//! A missing key reads as an empty array, except for ARINFO.

use ochre_command::args::{int_or, is};
use ochre_command::outcome::{NO_SUCH_KEY, SYNTAX, wrong_arity};
use ochre_command::spec::{CommandSpec, Extent, Flags};
use ochre_command::{Ctx, Reply, ReplyError, Result};

use super::{SINCE, Span, index, limit, put_all, put_entry, put_slot, put_unsigned, reader};
use crate::array::{ALL, Array};
use crate::page::COUNT_MAX;

/// Specs of the commands in this file.
pub(super) const COMMANDS: &[CommandSpec] = &[
    reader("arget", 3, arget).with(Flags::FAST).docs(
        SINCE,
        "Returns an array element by index.",
        "O(log N)",
        "key index",
    ),
    reader("armget", -3, armget).with(Flags::FAST).extent(Extent::Arguments).docs(
        SINCE,
        "Returns multiple array elements by index.",
        "O(M log N) where M is the number of indexes",
        "key index [index ...]",
    ),
    reader("argetrange", 4, argetrange).extent(Extent::Ranks).docs(
        SINCE,
        "Returns an index range of an array, with nil for each gap.",
        "O(log N + M) where M is the width of the range",
        "key start end",
    ),
    reader("arscan", -4, arscan).extent(Extent::Whole).docs(
        SINCE,
        "Returns the existing elements in an index range of an array, with their indexes.",
        "O(log N + M) where M is the number of elements returned",
        "key start end [LIMIT limit]",
    ),
    reader("arlastitems", -3, arlastitems).extent(Extent::Count(2)).docs(
        SINCE,
        "Returns the most recently inserted array elements.",
        "O(log N + M) where M is the count",
        "key count [REV]",
    ),
    reader("arcount", 2, arcount).with(Flags::FAST).docs(
        SINCE,
        "Returns the number of elements in an array.",
        "O(1)",
        "key",
    ),
    reader("arlen", 2, arlen).with(Flags::FAST).docs(
        SINCE,
        "Returns the highest index of an array plus one.",
        "O(log N)",
        "key",
    ),
    reader("arnext", 2, arnext).with(Flags::FAST).docs(
        SINCE,
        "Returns the index that the next ARINSERT will use.",
        "O(1)",
        "key",
    ),
    reader("arinfo", -2, arinfo).extent(Extent::Arguments).docs(
        SINCE,
        "Returns the size and memory layout of an array.",
        "O(log N), or with FULL O(P) where P is the number of pages",
        "key [FULL]",
    ),
];

/// Widest range of ARGETRANGE, as in Redis. The reply has an item for every index.
const WIDTH_MAX: u64 = 1_000_000;

const TOO_WIDE: ReplyError = ReplyError::fixed("ERR range exceeds maximum of 1000000 items");
const BAD_COUNT: ReplyError = ReplyError::fixed("ERR invalid COUNT");

fn arget(ctx: &mut Ctx<'_>) -> Result {
    let array = ctx.data.module::<Array>(ctx.key(1))?;
    let index = index(ctx.args[2])?;
    put_slot(&mut ctx.reply, array.and_then(|array| array.get(index)));
    Ok(())
}

fn armget(ctx: &mut Ctx<'_>) -> Result {
    let array = ctx.data.module::<Array>(ctx.key(1))?;
    let indexes: Vec<u64> = ctx.args[2..].iter().map(|arg| index(arg)).collect::<Result<_>>()?;
    let slots = indexes.into_iter().map(|index| array?.get(index));
    put_all(&mut ctx.reply, slots, put_slot);
    Ok(())
}

fn argetrange(ctx: &mut Ctx<'_>) -> Result {
    let span = Span::parse(ctx.arg(2), ctx.arg(3))?;
    let empty = Array::default();
    let array = ctx.data.module(ctx.key(1))?.unwrap_or(&empty);
    if span.indexes.end - span.indexes.start > WIDTH_MAX {
        return Err(TOO_WIDE);
    }
    put_all(&mut ctx.reply, span.slots(array), put_slot);
    Ok(())
}

fn arscan(ctx: &mut Ctx<'_>) -> Result {
    let span = Span::parse(ctx.arg(2), ctx.arg(3))?;
    let limit = match ctx.args[4..] {
        [] => usize::MAX,
        [word, count] if is(word, "limit") => limit(count)?,
        [_, _] => return Err(SYNTAX),
        _ => return Err(wrong_arity(ctx.name())),
    };
    let empty = Array::default();
    let array = ctx.data.module(ctx.key(1))?.unwrap_or(&empty);
    put_all(&mut ctx.reply, span.entries(array).take(limit), put_entry);
    Ok(())
}

fn arlastitems(ctx: &mut Ctx<'_>) -> Result {
    let count = int_or(ctx.arg(2), BAD_COUNT)?;
    if count <= 0 {
        ctx.reply.empty_array();
        return Ok(());
    }
    let is_descending = match ctx.args[3..] {
        [] => false,
        [word] if is(word, "rev") => true,
        [_] => return Err(SYNTAX),
        _ => return Err(wrong_arity(ctx.name())),
    };
    let empty = Array::default();
    let array = ctx.data.module(ctx.key(1))?.unwrap_or(&empty);

    // The reply has an item for every index, so a gap must not use up the places of older elements.
    let width = array.len().max(array.cursor).min(count as u64);
    if width.saturating_sub(array.count()) > WIDTH_MAX {
        return Err(TOO_WIDE);
    }

    let mut ranges = array.ending_at(array.newest(), width);
    if is_descending {
        ranges.reverse();
    }
    let slots = ranges.into_iter().flat_map(|indexes| Span { indexes, is_descending }.slots(array));
    put_all(&mut ctx.reply, slots, put_slot);
    Ok(())
}

fn arcount(ctx: &mut Ctx<'_>) -> Result {
    let count = ctx.data.module(ctx.key(1))?.map_or(0, Array::count);
    put_unsigned(&mut ctx.reply, count);
    Ok(())
}

fn arlen(ctx: &mut Ctx<'_>) -> Result {
    let len = ctx.data.module(ctx.key(1))?.map_or(0, Array::len);
    put_unsigned(&mut ctx.reply, len);
    Ok(())
}

fn arnext(ctx: &mut Ctx<'_>) -> Result {
    match ctx.data.module::<Array>(ctx.key(1))?.map_or(0, |array| array.cursor) {
        u64::MAX => ctx.reply.null(),
        next => put_unsigned(&mut ctx.reply, next),
    }
    Ok(())
}

/// Runs ARINFO with Redis' field names: pages are reported as slices, and page groups as the super
/// directory.
fn arinfo(ctx: &mut Ctx<'_>) -> Result {
    let is_full = match ctx.args[2..] {
        [] => false,
        [word] if is(word, "full") => true,
        _ => return Err(SYNTAX),
    };

    let array = ctx.data.module::<Array>(ctx.key(1))?.ok_or(NO_SUCH_KEY)?;
    let pages = array.pages();
    let fields = [
        ("count", array.count()),
        ("len", array.len()),
        ("next-insert-index", if ALL.contains(&array.cursor) { array.cursor } else { 0 }),
        ("slices", pages.page_count() as u64),
        ("directory-size", pages.page_count() as u64),
        ("super-dir-entries", pages.group_count() as u64),
        ("slice-size", COUNT_MAX as u64),
    ];

    ctx.reply.map(fields.len() + if is_full { PAGE_FIELDS } else { 0 });
    for (name, value) in fields {
        ctx.reply.bulk(name);
        put_unsigned(&mut ctx.reply, value);
    }
    if is_full {
        put_page_fields(&mut ctx.reply, array);
    }
    Ok(())
}

/// Number of fields that [`put_page_fields`] writes.
const PAGE_FIELDS: usize = 5;

fn put_page_fields(reply: &mut Reply<'_>, array: &Array) {
    let mut dense = 0;
    let mut in_dense = 0;
    for page in array.pages().range(&ALL).filter(|page| page.is_dense()) {
        dense += 1;
        in_dense += page.count() as u64;
    }
    let sparse = array.pages().page_count() as u64 - dense;
    let average = |elements: u64, pages: u64| elements as f64 / pages.max(1) as f64;
    for (name, pages) in [("dense-slices", dense), ("sparse-slices", sparse)] {
        reply.bulk(name);
        put_unsigned(reply, pages);
    }
    for (name, value) in [
        ("avg-dense-size", average(in_dense, dense)),
        ("avg-dense-fill", average(in_dense, dense) / COUNT_MAX as f64),
        ("avg-sparse-size", average(array.count() - in_dense, sparse)),
    ] {
        reply.bulk(name);
        reply.double(value);
    }
}
