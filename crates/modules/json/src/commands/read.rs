//! Commands that read documents: JSON.GET, JSON.MGET, JSON.TYPE, the lengths and JSON.RESP.

use ochre_command::args::is;
use ochre_command::outcome::{Reply, ReplyError, Result, wrong_arity};
use ochre_command::spec::{CommandSpec, FoundKeys, KeySpec};
use ochre_command::{Ctx, Cursor, Key};

use super::{
    LINEAR, NO_KEY, READ, SINCE, missing, missing_as_given, path_text, read, reads, reply_all,
    write_count, wrong_type,
};
use crate::node::{Kind, Node, Number};
use crate::path::Path;
use crate::print::{Printer, Style};

/// Specs of the commands in this file.
pub(crate) const COMMANDS: &[CommandSpec] = &[
    reads("json.get", -2, get).docs(
        SINCE,
        "Returns the values at paths as JSON text.",
        LINEAR,
        "key [INDENT indent] [NEWLINE newline] [SPACE space] [path [path ...]]",
    ),
    reads("json.mget", -3, mget).keys(&[KeySpec::range(1, -2, 1, READ)]).docs(
        SINCE,
        "Returns the values at one path in several documents.",
        LINEAR,
        "key [key ...] path",
    ),
    reads("json.type", -2, kind).docs(
        SINCE,
        "Returns the JSON type of the values at a path.",
        LINEAR,
        "key [path]",
    ),
    reads("json.strlen", -2, strlen).docs(
        SINCE,
        "Returns the length of the strings at a path, in bytes.",
        LINEAR,
        "key [path]",
    ),
    reads("json.arrlen", -2, arrlen).docs(
        SINCE,
        "Returns the length of the arrays at a path.",
        LINEAR,
        "key [path]",
    ),
    reads("json.objlen", -2, objlen).docs(
        SINCE,
        "Counts the members of the objects at a path.",
        LINEAR,
        "key [path]",
    ),
    reads("json.objkeys", -2, objkeys).docs(
        SINCE,
        "Returns the member names of the objects at a path.",
        LINEAR,
        "key [path]",
    ),
    reads("json.resp", -2, resp).docs(
        SINCE,
        "Returns the values at a path as nested RESP replies.",
        LINEAR,
        "key [path]",
    ),
    reads("json.debug", -2, debug)
        .keys(&[KeySpec::one(2, READ)])
        .find_keys(|args| FoundKeys::new(2..args.len().min(3), READ))
        .docs(
            SINCE,
            "Returns the memory usage of a JSON value, in bytes.",
            LINEAR,
            "subcommand [key [path]]",
        ),
];

/// Accepts the one FORMAT of JSON.GET whose reply is JSON text.
fn check_format(name: &[u8], is_resp3: bool) -> Result {
    if !is_resp3 {
        Err(ReplyError::fixed("ERR FORMAT argument is not supported on RESP2"))
    } else if is(name, "expand") || is(name, "expand1") {
        Err(ReplyError::fixed("ERR only FORMAT STRING is supported; JSON.RESP expands a value"))
    } else if is(name, "string") {
        Ok(())
    } else {
        Err(ReplyError::fixed("ERR wrong reply format"))
    }
}

fn get(ctx: &mut Ctx<'_>) -> Result {
    let mut style = Style::default();
    let mut texts = Vec::new();
    let mut args = Cursor::new(ctx.args, 2);
    while let Some(arg) = args.take_next() {
        let mut value = || args.need().map_err(|_| wrong_arity("json.get"));
        match arg {
            _ if is(arg, "indent") => style.indent = value()?,
            _ if is(arg, "newline") => style.newline = value()?,
            _ if is(arg, "space") => style.space = value()?,
            _ if is(arg, "noescape") => {}
            _ if is(arg, "format") => check_format(value()?, ctx.reply.is_resp3())?,
            _ => texts.push(arg),
        }
    }
    if texts.is_empty() {
        texts.push(b".");
    }

    let key = ctx.key(1);
    let Some(json) = read(&mut ctx.data, key)? else {
        ctx.reply.null();
        return Ok(());
    };

    let paths = texts.iter().map(|text| Path::parse(text)).collect::<Result<Vec<_>>>()?;
    let is_legacy = paths.iter().all(Path::is_legacy);
    let print = |printer: &mut Printer<'_>, nodes: &[Node<'_>]| match nodes.first() {
        Some(first) if is_legacy => printer.value(*first),
        _ => printer.array(nodes.iter().copied()),
    };

    let mut printer = Printer::new(style);
    if let [path] = &paths[..] {
        let nodes = path.select(json.root())?;
        if is_legacy && nodes.is_empty() {
            return Err(missing(texts[0], ""));
        }
        print(&mut printer, &nodes);
    } else {
        let mut seen = std::collections::BTreeSet::new();
        let mut failure = None;
        let distinct = texts.iter().zip(&paths).filter(|(text, _)| seen.insert(**text));
        // Each path is selected as it is printed, so only one list of matches is in memory.
        let members = distinct.map_while(|(text, path)| {
            match path.select(json.root()) {
                Ok(nodes) if is_legacy && nodes.is_empty() => {
                    failure = Some(missing_as_given(text, ""));
                }
                Ok(nodes) => return Some((*text, nodes)),
                Err(error) => failure = Some(error),
            }
            None
        });
        printer.object(members, |printer, nodes| print(printer, &nodes));
        if let Some(error) = failure {
            return Err(error);
        }
    }

    ctx.reply.owned_bulk(printer.finish());
    Ok(())
}

fn mget(ctx: &mut Ctx<'_>) -> Result {
    let keys = &ctx.args[1..ctx.args.len() - 1];
    let path = Path::parse(ctx.args[ctx.args.len() - 1])?;
    ctx.reply.array(keys.len());
    for name in keys {
        if ctx.reply.is_full() {
            break;
        }
        let Ok(Some(json)) = read(&mut ctx.data, Key::new(name)) else {
            ctx.reply.null();
            continue;
        };
        let mut printer = Printer::new(Style::default());
        match (path.select(json.root())?, path.is_legacy()) {
            (nodes, false) => printer.array(nodes.into_iter()),
            (nodes, true) if !nodes.is_empty() => printer.value(nodes[0]),
            _ => {
                ctx.reply.null();
                continue;
            }
        }
        ctx.reply.owned_bulk(printer.finish());
    }
    Ok(())
}

fn kind(ctx: &mut Ctx<'_>) -> Result {
    let key = ctx.key(1);
    let path = Path::parse(path_text(ctx, 2))?;
    let json = read(&mut ctx.data, key)?;
    let nodes = json.map(|json| path.select(json.root())).transpose()?;
    let write = |reply: &mut Reply<'_>, node: &Node<'_>| reply.bulk(node.kind().name());
    if ctx.reply.is_resp3() {
        ctx.reply.array(1);
    }
    match nodes.as_deref() {
        Some(nodes) if !path.is_legacy() => {
            reply_all(&mut ctx.reply, nodes.iter().map(Some), write);
        }
        Some([first, ..]) => write(&mut ctx.reply, first),
        _ => ctx.reply.null(),
    }
    Ok(())
}

/// The errors of a command that reads one JSON type. In RedisJSON, they differ for each command.
struct Failures {
    /// The error for a `$` path if the key is absent.
    no_key: fn(&[u8]) -> ReplyError,
    /// The error for a legacy path without a match; `None` replies with null.
    no_match: fn(&[u8]) -> Option<ReplyError>,
    /// The error for a legacy path whose first match has the wrong type.
    other_type: fn(&[u8], &str) -> ReplyError,
}

/// Writes a reply for the matches of the path in argument 2 that pass `accepts`.
fn reply_for_matches(
    ctx: &mut Ctx<'_>,
    accepts: fn(Kind<'_>) -> bool,
    write: fn(&mut Reply<'_>, Node<'_>),
    failures: &Failures,
) -> Result {
    let key = ctx.key(1);
    let text = path_text(ctx, 2);
    let path = Path::parse(text)?;
    let json = read(&mut ctx.data, key)?;

    match json.map(|json| path.select(json.root())).transpose()?.as_deref() {
        None if path.is_legacy() => ctx.reply.null(),
        None => return Err((failures.no_key)(text)),
        Some(nodes) if !path.is_legacy() => {
            let results = nodes.iter().map(|node| accepts(node.kind()).then_some(*node));
            reply_all(&mut ctx.reply, results, write);
        }
        Some([first, ..]) if accepts(first.kind()) => write(&mut ctx.reply, *first),
        Some([first, ..]) => return Err((failures.other_type)(text, first.kind().name())),
        Some([]) => match (failures.no_match)(text) {
            Some(error) => return Err(error),
            None => ctx.reply.null(),
        },
    }
    Ok(())
}

fn write_length(reply: &mut Reply<'_>, node: Node<'_>) {
    match node.kind() {
        Kind::String(text) => write_count(reply, text.len()),
        Kind::Array(count) | Kind::Object(count) => write_count(reply, count),
        _ => reply.null(),
    }
}

fn strlen(ctx: &mut Ctx<'_>) -> Result {
    let failures = Failures {
        no_key: |_| NO_KEY,
        no_match: |path| Some(missing(path, "")),
        other_type: |_, found| wrong_type("string", found),
    };
    reply_for_matches(ctx, |kind| matches!(kind, Kind::String(_)), write_length, &failures)
}

fn arrlen(ctx: &mut Ctx<'_>) -> Result {
    let failures = Failures {
        no_key: |_| NO_KEY,
        no_match: |path| Some(missing_as_given(path, "")),
        other_type: |path, _| missing_as_given(path, " or not an array"),
    };
    reply_for_matches(ctx, |kind| matches!(kind, Kind::Array(_)), write_length, &failures)
}

fn objlen(ctx: &mut Ctx<'_>) -> Result {
    let failures = Failures {
        no_key: |path| missing(path, " or not an object"),
        no_match: |_| None,
        other_type: |_, found| wrong_type("object", found),
    };
    reply_for_matches(ctx, |kind| matches!(kind, Kind::Object(_)), write_length, &failures)
}

fn objkeys(ctx: &mut Ctx<'_>) -> Result {
    let failures = Failures {
        no_key: |_| NO_KEY,
        no_match: |_| None,
        other_type: |path, _| missing(path, " or not an object"),
    };
    let write = |reply: &mut Reply<'_>, object: Node<'_>| {
        reply.array(object.children().count());
        object.children().for_each(|member| reply.bulk(member.name()));
    };
    reply_for_matches(ctx, |kind| matches!(kind, Kind::Object(_)), write, &failures)
}

/// Writes a reply for the matches of the path in argument `at + 1`, whatever their type. Returns
/// false without a reply if the key is absent.
fn show(ctx: &mut Ctx<'_>, at: usize, write: fn(&mut Reply<'_>, Node<'_>)) -> Result<bool> {
    let key = ctx.key(at);
    let text = path_text(ctx, at + 1);
    let path = Path::parse(text)?;
    let Some(json) = read(&mut ctx.data, key)? else { return Ok(false) };
    let nodes = path.select(json.root())?;
    if path.is_legacy() {
        write(&mut ctx.reply, *nodes.first().ok_or_else(|| missing(text, ""))?);
    } else {
        reply_all(&mut ctx.reply, nodes.into_iter().map(Some), write);
    }
    Ok(true)
}

fn resp(ctx: &mut Ctx<'_>) -> Result {
    if !show(ctx, 1, write_nested)? {
        ctx.reply.null();
    }
    Ok(())
}

fn write_nested(reply: &mut Reply<'_>, node: Node<'_>) {
    if reply.is_full() {
        return;
    }
    match node.kind() {
        Kind::Null => reply.null(),
        Kind::Bool(value) => reply.status(if value { "true" } else { "false" }),
        Kind::Number(Number::Int(n)) => reply.integer(n),
        Kind::Number(number) => reply.double(number.to_f64()),
        Kind::String(text) => reply.bulk(text),
        Kind::Array(count) => {
            reply.array(1 + count);
            reply.status("[");
            node.children().for_each(|element| write_nested(reply, element));
        }
        Kind::Object(count) => {
            reply.array(1 + 2 * count);
            reply.status("{");
            for member in node.children() {
                reply.bulk(member.name());
                write_nested(reply, member);
            }
        }
    }
}

fn debug(ctx: &mut Ctx<'_>) -> Result {
    if is(ctx.arg(1), "help") {
        ctx.reply.array(2);
        ctx.reply.bulk("MEMORY <key> [path] - reports memory usage");
        ctx.reply.bulk("HELP                - this message");
    } else if !is(ctx.arg(1), "memory") {
        return Err(ReplyError::fixed("ERR unknown subcommand - try `JSON.DEBUG HELP`"));
    } else if ctx.args.len() < 3 {
        return Err(wrong_arity("json.debug"));
    } else if !show(ctx, 2, |reply, node| write_count(reply, node.bytes().len()))? {
        if Path::parse(path_text(ctx, 3))?.is_legacy() {
            ctx.reply.integer(0);
        } else {
            ctx.reply.empty_array();
        }
    }
    Ok(())
}
