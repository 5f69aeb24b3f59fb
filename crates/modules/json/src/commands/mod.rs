//! The JSON.* commands, and what they share.
//!
//! With a `$` path a command replies with an array, which has null for a match of the wrong type.
//! With a legacy path a read replies with its first match, and a write with its last one.
//!
//! All commands are deterministic, so they are logged as given. Error texts are RedisJSON's, also
//! where they lack an error code.

pub(crate) mod array;
pub(crate) mod read;
pub(crate) mod scalar;
pub(crate) mod set;

use ochre_base::num::parse_i64;
use ochre_base::token;
use ochre_command::data::{Class, Env};
use ochre_command::outcome::OVER_BUDGET;
use ochre_command::outcome::{Reply, ReplyError, Result};
use ochre_command::spec::{CommandSpec, Extent, Flags, Group, Handler, KeyFlags, KeySpec};
use ochre_command::{Ctx, Data, Key};

use crate::document::{Edits, Json};
use crate::node::Node;
use crate::parse::Trailing;
use crate::path::{self, Path};

const SINCE: &str = "8.0.0";
const LINEAR: &str = "O(N) in the number and size of the values that the path visits";

const NO_KEY: ReplyError =
    ReplyError::fixed("ERR could not perform this operation on a key that doesn't exist");
const OTHER_TYPE: ReplyError = ReplyError::fixed("Existing key has wrong Redis type");

const READ: KeyFlags = KeyFlags::RO.union(KeyFlags::ACCESS);
const UPDATE: KeyFlags = KeyFlags::RW.union(KeyFlags::ACCESS).union(KeyFlags::UPDATE);

/// The spec of a command that reads the key in argument 1.
const fn reads(name: &'static str, arity: i32, run: Handler) -> CommandSpec {
    CommandSpec::new(name, arity, Flags::READONLY, Group::Module, run)
        .keys(&const { [KeySpec::one(1, READ)] })
        .extent(Extent::Whole)
}

/// The spec of a command that changes the key in argument 1 without adding to it.
const fn changes(name: &'static str, arity: i32, run: Handler) -> CommandSpec {
    CommandSpec::new(name, arity, Flags::WRITE, Group::Module, run)
        .keys(&const { [KeySpec::one(1, UPDATE)] })
        .extent(Extent::Whole)
}

/// The spec of a command that may make the key in argument 1 larger.
const fn grows(name: &'static str, arity: i32, run: Handler) -> CommandSpec {
    changes(name, arity, run).with(Flags::DENYOOM)
}

/// The text of the path in argument `at`, or of the root if it is absent.
fn path_text<'a>(ctx: &Ctx<'a>, at: usize) -> &'a [u8] {
    ctx.args.get(at).copied().unwrap_or(b".")
}

fn read<'d>(data: &'d mut Data<'_>, key: Key<'_>) -> Result<Option<&'d Json>> {
    data.module(key).map_err(|_| OTHER_TYPE)
}

fn peek<'d>(data: &'d mut Data<'_>, key: Key<'_>) -> Result<Option<&'d Json>> {
    data.peek_module(key).map_err(|_| OTHER_TYPE)
}

fn integer(arg: &[u8]) -> Result<i64> {
    parse_i64(arg).ok_or(ReplyError::fixed("Couldn't parse as integer"))
}

/// Parses an argument as a document.
fn value(env: &Env<'_>, arg: &[u8]) -> Result<Json> {
    let trailing = if env.is_replayed { Trailing::Ignore } else { Trailing::Refuse };
    let error = |why| if token::was_denied() { OVER_BUDGET } else { ReplyError::new(why) };
    Json::parse_with(arg, trailing).map_err(error)
}

/// Like [`value`], for the commands whose error has a code.
fn operand(env: &Env<'_>, arg: &[u8]) -> Result<Json> {
    let coded = |why| if why == OVER_BUDGET { why } else { ReplyError::new(format!("ERR {why}")) };
    value(env, arg).map_err(coded)
}

/// The error for a path without a match. It quotes the path as given.
fn missing_as_given(path: &[u8], or: &str) -> ReplyError {
    ReplyError::new(format!("ERR Path '{}' does not exist{or}", String::from_utf8_lossy(path)))
}

/// The error for a legacy path without a match. It quotes the path with its `$`.
fn missing(path: &[u8], or: &str) -> ReplyError {
    missing_as_given(&path::modern(path), or)
}

fn wrong_type(expected: &str, found: &str) -> ReplyError {
    ReplyError::new(format!(
        "WRONGTYPE wrong type of path value - expected {expected} but found {found}"
    ))
}

/// Applies edits to the document that they were made for.
fn apply(data: &mut Data<'_>, key: Key<'_>, edits: Edits<'_>) -> Result {
    data.edit_module(key, |json: &mut Json| {
        json.apply(edits);
        Ok(())
    })?;
    Ok(())
}

/// Applies edits, if there are any, and reports the change.
fn commit(data: &mut Data<'_>, key: Key<'_>, edits: Edits<'_>, event: &'static str) -> Result {
    if !edits.is_empty() {
        apply(data, key, edits)?;
        data.changed(key, Class::Module, event);
    }
    Ok(())
}

/// Runs `change` on each match of `path` in the document of argument 1, and applies its edits.
/// Returns its results. `None` stands for a match of the wrong type.
fn change_each<'e, T>(
    ctx: &mut Ctx<'_>,
    path: &Path,
    event: &'static str,
    mut change: impl FnMut(Node<'_>, &mut Edits<'e>) -> Result<Option<T>>,
) -> Result<Vec<Option<T>>> {
    let key = ctx.key(1);
    let max = ctx.data.env.string_max;
    let json = peek(&mut ctx.data, key)?.ok_or(NO_KEY)?;
    let mut edits = Edits::new(json, max);
    let nodes = path.select(json.root())?;
    let mut results = Vec::new();
    for node in nodes {
        token::check()?;
        results.push(change(node, &mut edits)?);
    }
    commit(&mut ctx.data, key, edits, event)?;
    Ok(results)
}

/// Replies with the results of [`change_each`]. A legacy path without a result fails with `error`.
fn reply_changes<T>(
    reply: &mut Reply<'_>,
    path: &Path,
    results: Vec<Option<T>>,
    write: impl Fn(&mut Reply<'_>, T),
    error: impl FnOnce() -> ReplyError,
) -> Result {
    if path.is_legacy() {
        write(reply, results.into_iter().flatten().next_back().ok_or_else(error)?);
    } else {
        reply_all(reply, results.into_iter(), write);
    }
    Ok(())
}

/// Replies with an array that has null for each missing result.
fn reply_all<T>(
    reply: &mut Reply<'_>,
    results: impl ExactSizeIterator<Item = Option<T>>,
    write: impl Fn(&mut Reply<'_>, T),
) {
    reply.array(results.len());
    for result in results {
        if !token::should_continue(1) {
            return;
        }
        match result {
            Some(result) => write(reply, result),
            None => reply.null(),
        }
    }
}

fn write_count(reply: &mut Reply<'_>, count: usize) {
    reply.integer(count as i64);
}
