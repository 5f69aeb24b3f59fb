//! MODULE: the supported modules' commands are built in, and no module can be loaded.
//!
//! Clients and consoles use MODULE LIST to detect features, so it lists the modules whose commands
//! are built in (`built_in_modules`). LOAD and similar are refused as Redis and Valkey refuse them by
//! default, and with enable-module-command they fail as they do for a library that cannot be
//! loaded. Source: documentation of MODULE of Redis 7.2; texts as redis-server 7.0.15.

use ochre_command::spec::{Flags, Group, Special};
use ochre_command::{Reply, ReplyError, Result};

use crate::commands::help;
use crate::commands::table::SessionRow;
use crate::context::{Context, SessionFn};
use crate::report::built_in_modules;
use crate::state::registry::Row;

const LISTS: Flags = Flags::ADMIN.union(Flags::NOSCRIPT);
const LOADS: Flags = LISTS.union(Flags::NO_ASYNC_LOADING).union(Flags::PROTECTED);

const fn sub(
    name: &'static str,
    arity: i32,
    flags: Flags,
    run: SessionFn,
    since: &'static str,
    summary: &'static str,
    syntax: &'static str,
) -> SessionRow {
    SessionRow::new(name, arity, flags, Group::Server, run)
        .special(Special::Module)
        .docs(since, summary, "O(1)", syntax)
}

/// Specs of the commands in this file.
pub const COMMANDS: &[SessionRow] = &[SessionRow::container(
    "module",
    Group::Server,
    "4.0.0",
    "Inspects the built-in modules.",
    &[
        help::row("5.0.0", Group::Server),
        sub("list", 2, LISTS, list, "4.0.0", "Lists the built-in modules.", "")
            .with(Flags::INSPECTS)
            .tips(&["nondeterministic_output_order"]),
        sub(
            "load",
            -3,
            LOADS,
            load,
            "4.0.0",
            "Returns an error, because external modules are not supported.",
            "path [arg [arg ...]]",
        ),
        sub(
            "loadex",
            -3,
            LOADS,
            load,
            "7.0.0",
            "Returns an error, because external modules are not supported.",
            "path [CONFIG name value [CONFIG name value ...]] [ARGS arg [arg ...]]",
        ),
        sub(
            "unload",
            3,
            LOADS,
            unload,
            "4.0.0",
            "Returns an error, because built-in modules cannot be unloaded.",
            "name",
        ),
    ],
)];

fn list(cx: &mut Context<'_>, _args: &[&[u8]], _row: &Row) -> Result {
    write_list(&mut cx.reply());
    Ok(())
}

/// Writes the module list for MODULE LIST and HELLO.
pub(crate) fn write_list(reply: &mut Reply<'_>) {
    let modules = built_in_modules();
    reply.array(modules.len());
    for (name, version) in modules {
        reply.map(4);
        reply.bulk("name");
        reply.bulk(name);
        reply.bulk("ver");
        reply.integer(version);
        reply.bulk("path");
        reply.bulk("");
        reply.bulk("args");
        reply.empty_array();
    }
}

fn load(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    let path = String::from_utf8_lossy(args[2]);
    cx.engine.host.log(&format!("Module {path} failed to load: modules are not supported"));
    Err(ReplyError::fixed("ERR Error loading the extension. Please check the server logs."))
}

fn unload(_turn: &mut Context<'_>, _args: &[&[u8]], _row: &Row) -> Result {
    Err(ReplyError::fixed("ERR Error unloading module: no such module with that name"))
}
