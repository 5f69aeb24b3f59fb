//! FT.CONFIG: the directives that begin with `search-`, by the names that RediSearch 2 has for them.

use ochre_command::args::is;
use ochre_command::outcome::wrong_arity;
use ochre_command::spec::{Categories, Flags, Group};
use ochre_command::{ReplyError, Result};
use ochre_config::get_set::SetContext;
use ochre_config::table::modules::{argument_value, find_argument};

use crate::commands::config;
use crate::commands::table::SessionRow;
use crate::context::Context;
use crate::state::registry::Row;

const FLAGS: Flags = Flags::ADMIN.union(Flags::NOSCRIPT);

/// Specs of the commands in this file.
pub(super) const COMMANDS: &[SessionRow] =
    &[SessionRow::new("ft.config", -3, FLAGS, Group::Module, run).also(Categories::ADMIN).docs(
        "8.0.0",
        "Returns or changes search settings.",
        "O(1)",
        "<GET | SET | HELP> option [value]",
    )];

const PREFIX: &str = "search-";

/// The options that `*` lists: those that have an effect.
const LISTED: [&str; 10] = [
    "TIMEOUT",
    "ON_TIMEOUT",
    "DEFAULT_DIALECT",
    "MINPREFIX",
    "MAXEXPANSIONS",
    "MAXPREFIXEXPANSIONS",
    "MAXSEARCHRESULTS",
    "MAXAGGREGATERESULTS",
    "CURSOR_MAX_IDLE",
    "DEFAULT_SCORER",
];

fn run(cx: &mut Context<'_>, args: &[&[u8]], row: &Row) -> Result {
    match args[1..] {
        [verb, name, value] if is(verb, "set") => set(cx, name, value),
        [verb, ..] if is(verb, "set") => Err(wrong_arity(&row.full_name)),
        [verb, name, ..] if is(verb, "get") || is(verb, "help") => {
            show(cx, name, is(verb, "help"));
            Ok(())
        }
        _ => Err(ReplyError::fixed("No such configuration action")),
    }
}

fn set(cx: &mut Context<'_>, name: &[u8], value: &[u8]) -> Result {
    let id = find_argument(PREFIX, name).ok_or(ReplyError::fixed("Invalid option"))?;
    let pair = [id.directive().name.as_bytes(), argument_value(id, value)];
    config::change(cx.engine, &pair, SetContext { local_client: false, loading: false })?;
    (cx.worker.runtime, cx.worker.runtime_version) = cx.engine.versioned_runtime();
    cx.worker.needs_barrier = true;
    cx.reply().ok();
    Ok(())
}

fn show(cx: &mut Context<'_>, name: &[u8], with_help: bool) {
    let names = if name == b"*" { LISTED.map(str::as_bytes).to_vec() } else { vec![name] };
    let found = Vec::from_iter(names.into_iter().filter_map(|name| {
        let id = find_argument(PREFIX, name)?;
        let value = cx.engine.config.lock().value(id).show(id.directive().kind);
        Some((name.to_ascii_uppercase(), id.directive().doc, value))
    }));

    let mut reply = cx.reply();
    let is_resp3 = reply.is_resp3();
    if is_resp3 {
        reply.map(found.len());
    } else {
        reply.array(found.len());
    }

    for (name, help, value) in found {
        if !is_resp3 {
            reply.array(if with_help { 5 } else { 2 });
        }
        reply.status(name);
        if with_help {
            if is_resp3 {
                reply.map(2);
            }
            for text in ["Description", help, "Value"] {
                reply.status(text);
            }
        }
        reply.bulk(value);
    }
}
