//! Commands that store or delete elements, or move the cursor.
//!
//! A key disappears with its last element, and the cursor with it. The event of a command has the
//! command's name. Each element counts as one change.

use std::ops::Range;

use ochre_command::args::int_or;
use ochre_command::data::Class;
use ochre_command::outcome::wrong_arity;
use ochre_command::spec::{CommandSpec, Extent, Flags, Group, Handler, KeyFlags, KeySpec};
use ochre_command::{Ctx, ReplyError, Result};

use super::{SINCE, Span, index, position, put_unsigned};
use crate::array::Array;
use crate::page::Element;

const GROWS_FAST: Flags = Flags::DENYOOM.union(Flags::FAST);
const UPDATES: &[KeySpec] = &[KeySpec::one(1, KeyFlags::RW.union(KeyFlags::UPDATE))];
const DELETES: &[KeySpec] = &[KeySpec::one(1, KeyFlags::RW.union(KeyFlags::DELETE))];

const fn writer(name: &'static str, arity: i32, flags: Flags, handler: Handler) -> CommandSpec {
    CommandSpec::new(name, arity, Flags::WRITE.union(flags), Group::Array, handler)
}

/// Specs of the commands in this file.
pub(super) const COMMANDS: &[CommandSpec] = &[
    writer("arset", -4, GROWS_FAST, arset).keys(UPDATES).extent(Extent::Arguments).docs(
        SINCE,
        "Sets consecutive array elements, starting at an index.",
        "O(M log N) where M is the number of values",
        "key index value [value ...]",
    ),
    writer("armset", -4, GROWS_FAST, armset).keys(UPDATES).extent(Extent::Arguments).docs(
        SINCE,
        "Sets multiple array elements by index.",
        "O(M log N) where M is the number of values",
        "key index value [index value ...]",
    ),
    writer("arinsert", -3, GROWS_FAST, arinsert).keys(UPDATES).extent(Extent::Arguments).docs(
        SINCE,
        "Writes values at an array's insertion cursor, and advances the cursor.",
        "O(M log N) where M is the number of values",
        "key value [value ...]",
    ),
    // A resize is rare, so it does not decide the extent.
    writer("arring", -4, Flags::DENYOOM, arring).keys(UPDATES).extent(Extent::Arguments).docs(
        SINCE,
        "Appends values to an array that serves as a ring buffer of fixed size.",
        "O(M log N) where M is the number of values; O(N log N) if the size changes",
        "key size value [value ...]",
    ),
    writer("arseek", 3, Flags::FAST, arseek).keys(UPDATES).docs(
        SINCE,
        "Sets the insertion cursor of an array.",
        "O(1)",
        "key index",
    ),
    writer("ardel", -3, Flags::FAST, ardel).keys(DELETES).extent(Extent::Arguments).docs(
        SINCE,
        "Deletes array elements by index.",
        "O(M log N) where M is the number of indexes",
        "key index [index ...]",
    ),
    writer("ardelrange", -4, Flags::empty(), ardelrange).keys(DELETES).extent(Extent::Whole).docs(
        SINCE,
        "Deletes the array elements in one or more index ranges.",
        "O(log N + M) for each range, where M is the number of elements deleted",
        "key start end [start end ...]",
    ),
];

const INDEX_OVERFLOW: ReplyError = ReplyError::fixed("ERR array index overflow");
const CURSOR_OVERFLOW: ReplyError = ReplyError::fixed("ERR insert index overflow");
const BAD_SIZE: ReplyError = ReplyError::fixed("ERR invalid size");
const SIZE_NOT_POSITIVE: ReplyError = ReplyError::fixed("ERR size must be positive");

fn arset(ctx: &mut Ctx<'_>) -> Result {
    let start = index(ctx.arg(2))?;
    let values = &ctx.args[3..];
    let end = start.checked_add(values.len() as u64).ok_or(INDEX_OVERFLOW)?;
    store(ctx, values.len(), |array| Ok(set_all(array, (start..end).zip(values.iter().copied()))))
}

fn armset(ctx: &mut Ctx<'_>) -> Result {
    let entries = pairs(ctx)?.iter().map(|&[at, value]| Ok((index(at)?, value)));
    let entries: Vec<_> = entries.collect::<Result<_>>()?;
    store(ctx, entries.len(), |array| Ok(set_all(array, entries.iter().copied())))
}

fn arinsert(ctx: &mut Ctx<'_>) -> Result {
    let values = &ctx.args[2..];
    store(ctx, values.len(), |array| {
        array.cursor.checked_add(values.len() as u64).ok_or(CURSOR_OVERFLOW)?;
        for value in values {
            array.push(Element::new(value));
        }
        Ok(array.newest())
    })
}

fn arring(ctx: &mut Ctx<'_>) -> Result {
    let size = u64::try_from(int_or(ctx.arg(2), BAD_SIZE)?).ok();
    let size = size.filter(|&size| size > 0).ok_or(SIZE_NOT_POSITIVE)?;
    let values = &ctx.args[3..];
    store(ctx, values.len(), |array| {
        array.fit_ring(size)?;
        for value in values {
            array.cursor %= size;
            array.push(Element::new(value));
        }
        Ok(array.newest())
    })
}

fn arseek(ctx: &mut Ctx<'_>) -> Result {
    let cursor = position(ctx.arg(2))?;
    let moved = ctx.data.edit_module(ctx.key(1), |array: &mut Array| {
        array.cursor = cursor;
        Ok(())
    })?;
    if moved.is_some() {
        report(ctx, 1);
    }
    ctx.reply.integer(moved.is_some().into());
    Ok(())
}

fn ardel(ctx: &mut Ctx<'_>) -> Result {
    let ranges = ctx.args[2..].iter().map(|arg| index(arg).map(|index| index..index + 1));
    delete(ctx, &ranges.collect::<Result<Vec<_>>>()?)
}

fn ardelrange(ctx: &mut Ctx<'_>) -> Result {
    let ranges = pairs(ctx)?.iter().map(|[from, to]| Ok(Span::parse(from, to)?.indexes));
    delete(ctx, &ranges.collect::<Result<Vec<_>>>()?)
}

/// The arguments after the key, in pairs.
fn pairs<'a>(ctx: &Ctx<'a>) -> Result<&'a [[&'a [u8]; 2]]> {
    match ctx.args[2..].as_chunks() {
        (pairs, []) => Ok(pairs),
        _ => Err(wrong_arity(ctx.name())),
    }
}

/// Stores values, and returns how many of their indexes were empty.
fn set_all<'a>(array: &mut Array, entries: impl Iterator<Item = (u64, &'a [u8])>) -> u64 {
    entries.map(|(index, value)| u64::from(array.set(index, Element::new(value)))).sum()
}

/// Runs `change` on the key's array or on a new one, and replies with its result. `change` stores
/// `count` elements, at least one, or fails before it changes anything.
fn store(ctx: &mut Ctx<'_>, count: usize, change: impl Fn(&mut Array) -> Result<u64>) -> Result {
    let key = ctx.key(1);
    let result = match ctx.data.edit_module(key, &change)? {
        Some(result) => result,
        None => {
            let mut array = Array::default();
            let result = change(&mut array)?;
            ctx.data.put_module(key, array);
            result
        }
    };
    report(ctx, count as u64);
    put_unsigned(&mut ctx.reply, result);
    Ok(())
}

/// Deletes the elements in ranges, and the key if none is left. Replies with their number.
fn delete(ctx: &mut Ctx<'_>, ranges: &[Range<u64>]) -> Result {
    let key = ctx.key(1);
    let edited = ctx.data.edit_module(key, |array: &mut Array| {
        let removed = ranges.iter().map(|indexes| array.remove(indexes)).sum();
        Ok((removed, array.count() == 0))
    })?;
    let (removed, is_emptied) = edited.unwrap_or((0, false));
    if removed > 0 {
        report(ctx, removed);
    }
    if is_emptied {
        ctx.data.delete(key);
        ctx.data.announce(key, Class::Generic, "del");
    }
    put_unsigned(&mut ctx.reply, removed);
    Ok(())
}

/// Reports `count` changes, at least one, with one event.
fn report(ctx: &mut Ctx<'_>, count: u64) {
    let key = ctx.key(1);
    ctx.data.changed(key, Class::Array, ctx.spec.name);
    ctx.data.changed_quietly(key, count - 1);
}
