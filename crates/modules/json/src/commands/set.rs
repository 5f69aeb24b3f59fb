//! Commands that store, merge and delete values: JSON.SET, JSON.MSET, JSON.MERGE, JSON.DEL, JSON.CLEAR.

use std::collections::BTreeMap;

use ochre_base::token;
use ochre_command::args::Cursor;
use ochre_command::args::is;
use ochre_command::copies::Need;
use ochre_command::data::Class;
use ochre_command::outcome::{ReplyError, Result, SYNTAX, wrong_arity};
use ochre_command::spec::{CommandSpec, KeySpec};
use ochre_command::{Ctx, Key};

use super::{
    LINEAR, SINCE, UPDATE, apply, change_each, changes, commit, grows, path_text, peek, value,
    write_count,
};
use crate::document::{Edits, Json};
use crate::merge;
use crate::node::{self, Kind, Node, Number};
use crate::path::{Addition, Path};
use crate::precision::Precision;
use crate::print;

/// Specs of the commands in this file.
pub(crate) const COMMANDS: &[CommandSpec] = &[
    grows("json.set", -4, set).docs(
        SINCE,
        "Sets the JSON value at a path.",
        LINEAR,
        "key path value [NX | XX] [FPHA <FP16 | BF16 | FP32 | FP64>]",
    ),
    grows("json.mset", -4, mset).keys(&[KeySpec::range(1, -1, 3, UPDATE)]).docs(
        SINCE,
        "Sets JSON values in multiple documents atomically.",
        LINEAR,
        "key path value [key path value ...]",
    ),
    grows("json.merge", -4, merge).docs(
        SINCE,
        "Applies a JSON Merge Patch at a path.",
        LINEAR,
        "key path value",
    ),
    changes("json.del", -2, del).docs(SINCE, "Deletes the values at a path.", LINEAR, "key [path]"),
    changes("json.forget", -2, del).docs(
        SINCE,
        "Deletes the values at a path. An alias of JSON.DEL.",
        LINEAR,
        "key [path]",
    ),
    changes("json.clear", -2, clear).docs(
        SINCE,
        "Empties arrays and objects, and sets numbers to 0.",
        LINEAR,
        "key [path]",
    ),
];

const NOT_AT_ROOT: ReplyError = ReplyError::fixed("ERR new objects must be created at the root");

/// The NX or XX condition for storing a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Condition {
    Any,
    /// NX: store only if the path does not exist.
    New,
    /// XX: store only if the path exists.
    Existing,
}

fn set(ctx: &mut Ctx<'_>) -> Result {
    let (condition, precision) = set_options(ctx.args)?;
    let key = ctx.key(1);
    let env = ctx.data.env;
    let max = env.string_max;
    let old = peek(&mut ctx.data, key)?;
    let mut new = value(env, ctx.args[3])?;
    if let Some(precision) = precision {
        new = new.rounded(precision)?;
    }
    let path = Path::parse(ctx.args[2])?;
    let rounded = precision.map(|_| print::text(new.root()));

    let is_stored = match (old, condition) {
        (None, Condition::Existing) => false,
        (None, _) if !path.is_root() => return Err(NOT_AT_ROOT),
        (Some(_), Condition::New) if path.is_root() => false,
        (Some(old), _) if !path.is_root() => {
            let edits = plan(old, &path, condition, &new, max)?;
            let has_edits = !edits.is_empty();
            commit(&mut ctx.data, key, edits, "json.set")?;
            has_edits
        }
        _ => {
            ctx.data.put_module(key, new);
            ctx.data.changed(key, Class::Module, "json.set");
            true
        }
    };
    if !is_stored {
        ctx.reply.null();
        return Ok(());
    }

    // Redis Stack refuses FPHA, so the log gets its result. NX or XX has held, and is not needed.
    if let Some(text) = rounded {
        ctx.data.effect([ctx.args[0], ctx.args[1], ctx.args[2], &text].into_iter());
    }
    ctx.reply.ok();
    Ok(())
}

/// Parses the options of JSON.SET: NX or XX, and FPHA.
fn set_options(args: &[&[u8]]) -> Result<(Condition, Option<Precision>)> {
    let mut condition = Condition::Any;
    let mut precision = None;
    let mut options = Cursor::new(args, 4);
    while let Some(word) = options.take_next() {
        if is(word, "nx") && condition == Condition::Any {
            condition = Condition::New;
        } else if is(word, "xx") && condition == Condition::Any {
            condition = Condition::Existing;
        } else if is(word, "fpha") && precision.is_none() {
            precision = Some(Precision::parse(options.need()?)?);
        } else {
            return Err(SYNTAX);
        }
    }

    Ok((condition, precision))
}

/// The edits that store `new` at a path.
fn plan<'a>(
    old: &Json,
    path: &Path,
    condition: Condition,
    new: &'a Json,
    max: usize,
) -> Result<Edits<'a>> {
    let mut edits = Edits::new(old, max);
    let height = new.root().height();
    let nodes = path.select(old.root())?;
    if nodes.is_empty() && condition != Condition::Existing {
        add_member(old, path, new.root(), &mut edits)?;
    } else if condition != Condition::New {
        for node in nodes {
            Edits::check_depth(node.depth(), height)?;
            edits.replace(node, new.root().bytes())?;
        }
    } else {
        // NX changes nothing here, but still refuses a path that could not add a value.
        path.addition()?;
    }
    Ok(edits)
}

/// Creates the missing object member that `path` names, if its parent object exists.
fn add_member(old: &Json, path: &Path, new: Node<'_>, edits: &mut Edits<'_>) -> Result {
    let Addition::Member(parent, name) = path.addition()? else {
        return Err(ReplyError::fixed("ERR array index out of range"));
    };
    if std::str::from_utf8(name).is_err() {
        return Err(ReplyError::fixed("ERR the path is not UTF-8"));
    }
    let objects = parent.select(old.root())?.into_iter();
    for object in objects.filter(|node| matches!(node.kind(), Kind::Object(_))) {
        Edits::check_depth(object.depth() + 1, new.height())?;
        let mut member = Vec::new();
        node::put_string(&mut member, name);
        member.extend_from_slice(new.bytes());
        edits.splice(object.at(), object.end()..object.end(), member, 1)?;
    }
    Ok(())
}

/// The pending change of JSON.MSET to one key.
enum Change<'a> {
    /// Edits to the stored document. A key that is named only once is thus not copied.
    Edits(Edits<'a>),
    Whole(Json),
}

impl Change<'_> {
    /// The document after the change, given the stored one.
    fn result(self, stored: &Json) -> Json {
        match self {
            Self::Whole(document) => document,
            Self::Edits(edits) => {
                let mut copy = stored.clone();
                copy.apply(edits);
                copy
            }
        }
    }
}

/// Implements JSON.MSET. As in RedisJSON, paths are checked against the documents before the
/// command. Logs one JSON.SET per value, so that a slot migration can forward changes to a large
/// document.
fn mset(ctx: &mut Ctx<'_>) -> Result {
    /// The bytes of a new key beside its document.
    const KEY_BYTES: usize = 128;

    let (triples, []) = ctx.args[1..].as_chunks::<3>() else {
        return Err(wrong_arity("json.mset"));
    };

    let max = ctx.data.env.string_max;
    let mut parsed = Vec::new();
    for [name, path, text] in triples {
        let exists = peek(&mut ctx.data, Key::new(name))?.is_some();
        let path = Path::parse(path)?;
        let new = value(ctx.data.env, text)?;
        if !exists && !path.is_root() {
            return Err(NOT_AT_ROOT);
        }
        parsed.push((path, new));
        token::check()?;
    }

    // Nothing is stored until all is checked, so that an error stores nothing.
    let mut changes = BTreeMap::<&[u8], Change<'_>>::new();
    let mut stored = Vec::new();
    for (triple @ [name, ..], (path, new)) in triples.iter().zip(&parsed) {
        token::check()?;
        if path.is_root() {
            changes.insert(name, Change::Whole(new.clone()));
            stored.push(triple);
            continue;
        }

        let old = peek(&mut ctx.data, Key::new(name))?.ok_or(NOT_AT_ROOT)?;
        let edits = plan(old, path, Condition::Any, new, max)?;
        if edits.is_empty() {
            continue;
        }

        let Some(earlier) = changes.remove(name) else {
            changes.insert(name, Change::Edits(edits));
            stored.push(triple);
            continue;
        };

        let mut copy = earlier.result(old);
        let edits = plan(&copy, path, Condition::Any, new, max)?;
        if !edits.is_empty() {
            stored.push(triple);
        }
        copy.apply(edits);
        changes.insert(name, Change::Whole(copy));
    }

    // The new keys and the log are still to come.
    token::reserve(Need::of(ctx.spec, ctx.args, None).logged + changes.len() * KEY_BYTES)?;
    for (name, change) in changes {
        match change {
            Change::Whole(document) => ctx.data.put_module(Key::new(name), document),
            Change::Edits(edits) => apply(&mut ctx.data, Key::new(name), edits)?,
        }
    }

    for [name, path, text] in stored {
        ctx.data.changed(Key::new(name), Class::Module, "json.mset");
        ctx.data.effect([&b"JSON.SET"[..], name, path, text].into_iter());
    }
    ctx.reply.ok();
    Ok(())
}

fn merge(ctx: &mut Ctx<'_>) -> Result {
    if ctx.args.len() > 4 {
        return Err(SYNTAX);
    }

    let key = ctx.key(1);
    let env = ctx.data.env;
    let max = env.string_max;
    let old = peek(&mut ctx.data, key)?;
    let patch = value(env, ctx.args[3])?;
    let path = Path::parse(ctx.args[2])?;

    let Some(old) = old else {
        if !path.is_root() {
            return Err(NOT_AT_ROOT);
        }
        ctx.data.put_module(key, patch);
        ctx.data.changed(key, Class::Module, "json.merge");
        ctx.reply.ok();
        return Ok(());
    };

    let mut edits = Edits::new(old, max);
    let height = patch.root().height();
    let mut nodes = path.select(old.root())?;
    if nodes.is_empty() {
        add_member(old, &path, patch.root(), &mut edits)?;
    }
    let is_found = !nodes.is_empty() || !edits.is_empty();

    // Only the outermost matches count.
    nodes.sort_by_key(|node| node.at());
    nodes.dedup_by(|inner, outer| inner.at() < outer.end());
    for node in nodes {
        Edits::check_depth(node.depth(), height)?;
        // Many matches multiply the work of a large patch.
        token::spend(patch.root().len())?;
        merge::merge(node, patch.root(), &mut edits)?;
    }

    if !is_found {
        ctx.reply.null();
        return Ok(());
    }

    ctx.reply.ok();
    // A patch that changes nothing counts as a write too.
    if edits.is_empty() {
        ctx.data.changed(key, Class::Module, "json.merge");
    }
    commit(&mut ctx.data, key, edits, "json.merge")
}

fn del(ctx: &mut Ctx<'_>) -> Result {
    let key = ctx.key(1);
    let path = Path::parse(path_text(ctx, 2))?;
    let Some(json) = peek(&mut ctx.data, key)? else {
        ctx.reply.integer(0);
        return Ok(());
    };
    if path.is_root() {
        ctx.data.delete(key);
        ctx.data.changed(key, Class::Module, "json.del");
        ctx.reply.integer(1);
        return Ok(());
    }
    let mut edits = Edits::new(json, 0);
    for node in path.select(json.root())? {
        edits.remove(node)?;
    }
    write_count(&mut ctx.reply, edits.count());
    commit(&mut ctx.data, key, edits, "json.del")
}

fn clear(ctx: &mut Ctx<'_>) -> Result {
    let path = Path::parse(path_text(ctx, 2))?;
    let results = change_each(ctx, &path, "json.clear", |node, edits| {
        let mut empty = Vec::new();
        match node.kind() {
            Kind::Array(1..) => drop(node::open(&mut empty, node::ARRAY)),
            Kind::Object(1..) => drop(node::open(&mut empty, node::OBJECT)),
            Kind::Number(number) if number.to_f64() != 0.0 => Number::Int(0).put(&mut empty),
            _ => return Ok(None),
        }
        edits.replace(node, empty)?;
        Ok(Some((node.at(), node.end())))
    })?;
    let mut cleared = Vec::from_iter(results.into_iter().flatten());
    cleared.sort_unstable();
    // A value inside another cleared value does not count.
    cleared.dedup_by(|(inner_start, _), (_, outer_end)| inner_start < outer_end);
    write_count(&mut ctx.reply, cleared.len());
    Ok(())
}
