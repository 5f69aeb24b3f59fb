//! Commands that change numbers, strings and booleans in place.

use ochre_command::Ctx;
use ochre_command::outcome::{Reply, ReplyError, Result};
use ochre_command::spec::CommandSpec;

use super::{
    LINEAR, SINCE, change_each, changes, grows, missing, operand, reply_all, reply_changes,
    write_count, wrong_type,
};
use crate::document::Json;
use crate::node::{self, Kind, Number};
use crate::path::Path;
use crate::print;

/// Specs of the commands in this file.
pub(crate) const COMMANDS: &[CommandSpec] = &[
    changes("json.numincrby", -4, |ctx| {
        calculate(ctx, "json.numincrby", i64::checked_add, |a, b| a + b)
    })
    .docs(SINCE, "Increments the numbers at a path.", LINEAR, "key path value"),
    changes("json.nummultby", -4, |ctx| {
        calculate(ctx, "json.nummultby", i64::checked_mul, |a, b| a * b)
    })
    .docs(SINCE, "Multiplies the numbers at a path.", LINEAR, "key path value"),
    changes("json.numpowby", -4, |ctx| calculate(ctx, "json.numpowby", power, f64::powf)).docs(
        SINCE,
        "Raises the numbers at a path to a power.",
        LINEAR,
        "key path value",
    ),
    grows("json.strappend", -3, strappend).docs(
        SINCE,
        "Appends to the strings at a path.",
        LINEAR,
        "key [path] value",
    ),
    changes("json.toggle", -3, toggle).docs(
        SINCE,
        "Inverts the booleans at a path.",
        LINEAR,
        "key path",
    ),
];

fn power(base: i64, exponent: i64) -> Option<i64> {
    base.checked_pow(exponent.try_into().ok()?)
}

/// Applies an arithmetic operation. Two integers give an integer unless it would overflow; all
/// other cases give a float.
fn calculate(
    ctx: &mut Ctx<'_>,
    event: &'static str,
    exact: fn(i64, i64) -> Option<i64>,
    rounded: fn(f64, f64) -> f64,
) -> Result {
    let text = ctx.arg(2);
    let path = Path::parse(ctx.arg(2))?;
    // A bad operand is an error only if the path finds a number.
    let given = operand(ctx.data.env, ctx.arg(3));

    let results = change_each(ctx, &path, event, |node, edits| {
        let Kind::Number(old) = node.kind() else { return Ok(None) };
        let Kind::Number(by) = given.as_ref().map_err(Clone::clone)?.root().kind() else {
            return Err(ReplyError::fixed("bad input number"));
        };

        let whole =
            if let (Number::Int(a), Number::Int(b)) = (old, by) { exact(a, b) } else { None };
        let new =
            whole.map_or_else(|| Number::Float(rounded(old.to_f64(), by.to_f64())), Number::Int);
        if !new.to_f64().is_finite() {
            return Err(ReplyError::fixed("ERR result is not a number"));
        }

        let mut packed = Vec::new();
        new.put(&mut packed);
        edits.replace(node, packed)?;
        Ok(Some(new))
    })?;

    let mut out = Vec::new();
    if ctx.reply.is_resp3() {
        reply_all(&mut ctx.reply, results.into_iter(), |reply, number| match number {
            Number::Int(n) => reply.integer(n),
            _ => reply.double(number.to_f64()),
        });
        return Ok(());
    } else if path.is_legacy() {
        let last = results.into_iter().flatten().next_back();
        print::put_number(
            &mut out,
            last.ok_or_else(|| missing(text, " or does not contains a number"))?,
        );
    } else {
        put_number_array(&mut out, results);
    }
    ctx.reply.bulk(out);
    Ok(())
}

/// Appends a JSON array, with `null` for each match that was not a number.
fn put_number_array(out: &mut Vec<u8>, results: impl IntoIterator<Item = Option<Number>>) {
    out.push(b'[');
    for (at, result) in results.into_iter().enumerate() {
        if at > 0 {
            out.push(b',');
        }
        match result {
            Some(number) => print::put_number(out, number),
            None => out.extend_from_slice(b"null"),
        }
    }
    out.push(b']');
}

fn strappend(ctx: &mut Ctx<'_>) -> Result {
    let (text, given) = match ctx.args[2..] {
        [text, given, ..] => (text, given),
        _ => (&b"."[..], ctx.arg(2)),
    };
    let path = Path::parse(text)?;
    let given = operand(ctx.data.env, given);
    let mut seen = std::collections::BTreeSet::new();
    let results = change_each(ctx, &path, "json.strappend", |node, edits| {
        let Kind::String(old) = node.kind() else { return Ok(None) };
        let given = given.as_ref().map(Json::root).map_err(Clone::clone)?;
        let Kind::String(more) = given.kind() else {
            return Err(wrong_type("string", &String::from_utf8_lossy(&print::text(given))));
        };
        // A path may select a long string many times.
        if seen.insert(node.at()) {
            let mut packed = Vec::new();
            node::put_string_header(&mut packed, old.len() + more.len());
            edits.replace(node, [&packed, old, more].concat())?;
        }
        Ok(Some(old.len() + more.len()))
    })?;
    reply_changes(&mut ctx.reply, &path, results, write_count, || missing(text, " or not a string"))
}

fn toggle(ctx: &mut Ctx<'_>) -> Result {
    let text = ctx.arg(2);
    let path = Path::parse(ctx.arg(2))?;
    let results = change_each(ctx, &path, "json.toggle", |node, edits| {
        let Kind::Bool(old) = node.kind() else { return Ok(None) };
        edits.replace(node, vec![if old { node::FALSE } else { node::TRUE }])?;
        Ok(Some(!old))
    })?;
    let write = |reply: &mut Reply<'_>, new: bool| {
        if path.is_legacy() {
            reply.bulk(if new { "true" } else { "false" });
        } else {
            reply.integer(new.into());
        }
    };
    reply_changes(&mut ctx.reply, &path, results, write, || missing(text, " or not a bool"))
}
