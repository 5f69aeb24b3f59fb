//! Commands on the arrays in a document.

use ochre_base::num::parse_i64;
use ochre_command::Ctx;
use ochre_command::outcome::{Reply, ReplyError, Result, wrong_arity};
use ochre_command::spec::CommandSpec;

use super::{
    LINEAR, SINCE, change_each, changes, grows, integer, missing, missing_as_given, operand,
    path_text, read, reads, reply_all, reply_changes, value, write_count, wrong_type,
};
use crate::document::Edits;
use crate::node::{Kind, Node};
use crate::path::Path;
use crate::print;

/// Specs of the commands in this file.
pub(crate) const COMMANDS: &[CommandSpec] = &[
    grows("json.arrappend", -4, append).docs(
        SINCE,
        "Appends values to the arrays at a path.",
        LINEAR,
        "key path value [value ...]",
    ),
    grows("json.arrinsert", -5, insert).docs(
        SINCE,
        "Inserts values into the arrays at a path.",
        LINEAR,
        "key path index value [value ...]",
    ),
    changes("json.arrpop", -2, pop).docs(
        SINCE,
        "Removes and returns an element of the arrays at a path.",
        LINEAR,
        "key [path [index]]",
    ),
    changes("json.arrtrim", -5, trim).docs(
        SINCE,
        "Trims the arrays at a path to an index range.",
        LINEAR,
        "key path start stop",
    ),
    reads("json.arrindex", -4, index).docs(
        SINCE,
        "Returns the first index of a value in the arrays at a path.",
        LINEAR,
        "key path value [start [stop]]",
    ),
];

const NO_ARRAY: &str = " or not an array";

/// The offset at which the element `index` begins, or else the array's end.
fn offset(array: Node<'_>, index: usize) -> usize {
    array.children_from(index).next().map_or(array.end(), Node::at)
}

/// Resolves an array index. A negative index counts from the end, and is clamped to 0.
fn from_start(index: i64, len: usize) -> usize {
    if index < 0 { len.saturating_sub(index.unsigned_abs() as usize) } else { index as usize }
}

fn append(ctx: &mut Ctx<'_>) -> Result {
    let text = ctx.arg(2);
    let (path, results) = add(ctx, "json.arrappend", 3, Ok)?;
    reply_changes(&mut ctx.reply, &path, results, write_count, || missing_as_given(text, NO_ARRAY))
}

fn insert(ctx: &mut Ctx<'_>) -> Result {
    let text = ctx.arg(2);
    let index = integer(ctx.arg(3))?;
    let (path, results) = add(ctx, "json.arrinsert", 4, |len| match index.unsigned_abs() {
        distance if distance > len as u64 => Err(ReplyError::fixed("ERR index out of bounds")),
        _ => Ok(from_start(index, len)),
    })?;
    reply_changes(&mut ctx.reply, &path, results, write_count, || missing(text, NO_ARRAY))
}

/// Inserts the arguments from `first` on. `position` gives the index for an array of some length.
fn add(
    ctx: &mut Ctx<'_>,
    event: &'static str,
    first: usize,
    position: impl Fn(usize) -> Result<usize>,
) -> Result<(Path, Vec<Option<usize>>)> {
    let path = Path::parse(ctx.arg(2))?;
    let count = ctx.args.len() - first;
    let mut packed = Vec::new();
    let mut height = 0;
    for arg in &ctx.args[first..] {
        let json = value(ctx.data.env, arg)?;
        height = height.max(json.root().height());
        packed.extend_from_slice(json.root().bytes());
    }
    let results = change_each(ctx, &path, event, |array, edits| {
        let Kind::Array(len) = array.kind() else { return Ok(None) };
        Edits::check_depth(array.depth() + 1, height)?;
        let at = offset(array, position(len)?);
        edits.splice(array.at(), at..at, &packed[..], count as isize)?;
        Ok(Some(len + count))
    })?;
    Ok((path, results))
}

fn pop(ctx: &mut Ctx<'_>) -> Result {
    let text = path_text(ctx, 2);
    let path = Path::parse(text)?;
    let index = ctx.args.get(3).and_then(|arg| parse_i64(arg)).unwrap_or(-1);
    let results = change_each(ctx, &path, "json.arrpop", |array, edits| {
        let Kind::Array(len) = array.kind() else { return Ok(None) };
        let index = from_start(index, len).min(len.saturating_sub(1));
        // An empty array has the right type, so it gives null and not an error.
        let Some(element) = array.children_from(index).next() else { return Ok(Some(None)) };
        edits.remove(element)?;
        Ok(Some(Some(print::text(element))))
    })?;
    let write = |reply: &mut Reply<'_>, popped: Option<Vec<u8>>| match popped {
        Some(text) => reply.bulk(text),
        None => reply.null(),
    };
    reply_changes(&mut ctx.reply, &path, results, write, || missing(text, NO_ARRAY))
}

fn trim(ctx: &mut Ctx<'_>) -> Result {
    let text = ctx.arg(2);
    let start = integer(ctx.arg(3))?;
    let stop = integer(ctx.arg(4))?;
    let path = Path::parse(text)?;
    let results = change_each(ctx, &path, "json.arrtrim", |array, edits| {
        let Kind::Array(len) = array.kind() else { return Ok(None) };
        let end = from_start(stop, len).saturating_add(1).min(len);
        let start = from_start(start, len).min(end);
        for dropped in [0..start, end..len].into_iter().filter(|dropped| !dropped.is_empty()) {
            let last = array.children_from(dropped.end - 1).next().map_or(array.end(), Node::end);
            let bytes = offset(array, dropped.start)..last;
            edits.splice(array.at(), bytes, &[][..], -(dropped.len() as isize))?;
        }
        Ok(Some(end - start))
    })?;
    reply_changes(&mut ctx.reply, &path, results, write_count, || missing(text, NO_ARRAY))
}

fn index(ctx: &mut Ctx<'_>) -> Result {
    if ctx.args.len() > 6 {
        return Err(wrong_arity("json.arrindex"));
    }

    let key = ctx.key(1);
    let text = ctx.arg(2);
    let path = Path::parse(text)?;
    let wanted = operand(ctx.data.env, ctx.arg(3))?;
    let bound = |at: usize| ctx.args.get(at).map_or(Ok(0), |arg| integer(arg));
    let start = bound(4)?;
    let stop = bound(5)?;
    let json = read(&mut ctx.data, key)?.ok_or_else(|| missing_as_given(text, ""))?;

    let find = |array: &Node<'_>| {
        let Kind::Array(len) = array.kind() else { return None };
        let start = from_start(start, len).min(len.saturating_sub(1));
        let end = if stop == 0 { len } else { from_start(stop, len) };
        let mut range = array.children_from(start).take(end.saturating_sub(start));
        Some(range.position(|it| it.equals(wanted.root())).map_or(-1, |at| (start + at) as i64))
    };

    let nodes = path.select(json.root())?;
    if path.is_legacy() {
        let first = nodes.first().ok_or_else(|| missing(text, ""))?;
        ctx.reply.integer(find(first).ok_or_else(|| wrong_type("array", first.kind().name()))?);
    } else {
        reply_all(&mut ctx.reply, nodes.iter().map(find), |reply, at| reply.integer(at));
    }
    Ok(())
}
