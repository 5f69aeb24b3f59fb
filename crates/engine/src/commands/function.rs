//! FUNCTION and FCALL: persistent function libraries.
//!
//! FUNCTION LOAD runs the library once in the current thread's interpreter to discover its
//! functions. Every event loop then loads the library before its next FCALL.
//!
//! Source: "Functions" of the Redis documentation; redis-server 7.0.15.

use std::collections::BTreeSet;
use std::sync::Arc;

use ochre_base::glob;
use ochre_command::args::is;
use ochre_command::spec::{Categories, Flags, Group, ScriptArgument};
use ochre_command::{ReplyError, Result};
use ochre_script::proof;
use ochre_script::store::{FunctionFacts, Libraries, Library, Mode};
use ochre_script::{dump, shebang};

use crate::commands::help;
use crate::commands::scripting::{ANY_KEYS, ANY_KEYS_RO, RUNS, RUNS_RO, split_keys};
use crate::commands::table::{RetryableFn, SessionRow};
use crate::context::{Context, SessionFn};
use crate::request::admit::{HandlerResult, Retry, Scope};
use crate::request::script::local::{self, Local};
use crate::request::script::running::{self, Call};
use crate::request::watch::bounded_pattern;
use crate::state::registry::Row;
use crate::state::scripts::Kind;

const COST: &str = "Depends on the function that is executed.";

/// Specs of the commands in this file.
pub const COMMANDS: &[SessionRow] = &[
    SessionRow::retryable("fcall", -3, RUNS, Group::Scripting, fcall)
        .script(ScriptArgument::Function)
        .with(Flags::IN_STREAM)
        .keys(ANY_KEYS)
        .docs(
            "7.0.0",
            "Calls a function of a loaded library.",
            COST,
            "function numkeys [key [key ...]] [arg [arg ...]]",
        ),
    SessionRow::retryable("fcall_ro", -3, RUNS_RO, Group::Scripting, fcall)
        .script(ScriptArgument::Function)
        .keys(ANY_KEYS_RO)
        .docs(
            "7.0.0",
            "Calls a read-only function of a loaded library.",
            COST,
            "function numkeys [key [key ...]] [arg [arg ...]]",
        ),
    SessionRow::container(
        "function",
        Group::Scripting,
        "7.0.0",
        "Manages function libraries.",
        FUNCTION,
    )
    .with(Flags::IN_STREAM),
];

const fn sub(
    name: &'static str,
    arity: i32,
    flags: Flags,
    run: SessionFn,
    summary: &'static str,
    complexity: &'static str,
    syntax: &'static str,
) -> SessionRow {
    SessionRow::new(name, arity, flags.union(Flags::NOSCRIPT), Group::Scripting, run)
        .also(Categories::SCRIPTING)
        .docs("7.0.0", summary, complexity, syntax)
}

/// A subcommand that waits until the running function has ended or is busy.
const fn while_busy(name: &'static str, run: RetryableFn) -> SessionRow {
    SessionRow::retryable(name, 2, Flags::ALLOW_BUSY.union(Flags::NOSCRIPT), Group::Scripting, run)
        .also(Categories::SCRIPTING)
}

/// Flags of the subcommands that change libraries. A transaction takes all locks for them.
const CHANGES: Flags = Flags::WRITE.union(Flags::ALL_KEYS);

const ALL: &[&str] = &["request_policy:all_shards", "response_policy:all_succeeded"];

const FUNCTION: &[SessionRow] = &[
    sub(
        "delete",
        3,
        CHANGES.union(Flags::RECORDED),
        delete,
        "Deletes a library with its functions.",
        "O(1)",
        "library-name",
    )
    .tips(ALL),
    sub(
        "dump",
        2,
        Flags::empty(),
        dump_all,
        "Serializes all libraries, for use with FUNCTION RESTORE.",
        "O(N) where N is the number of functions",
        "",
    ),
    sub(
        "flush",
        -2,
        CHANGES.union(Flags::RECORDED),
        flush,
        "Deletes all libraries.",
        "O(N) where N is the number of functions deleted",
        "[ASYNC | SYNC]",
    )
    .tips(ALL),
    help::row("7.0.0", Group::Scripting),
    while_busy("kill", kill)
        .docs("7.0.0", "Stops a running function that has not written yet.", "O(1)", "")
        .tips(&["request_policy:all_shards", "response_policy:one_succeeded"]),
    sub(
        "list",
        -2,
        Flags::empty(),
        list,
        "Lists the libraries and their functions.",
        "O(N) where N is the number of functions",
        "[LIBRARYNAME library-name-pattern] [WITHCODE]",
    )
    .with(Flags::INSPECTS)
    .tips(&["nondeterministic_output_order"]),
    sub(
        "load",
        -3,
        CHANGES.union(Flags::DENYOOM),
        load,
        "Loads a library from Lua source code.",
        "O(1) (considering compilation time is redundant)",
        "[REPLACE] function-code",
    )
    .tips(ALL),
    sub(
        "restore",
        -3,
        CHANGES.union(Flags::DENYOOM),
        restore,
        "Loads the libraries in a FUNCTION DUMP payload.",
        "O(N) where N is the number of functions on the payload",
        "serialized-value [FLUSH | APPEND | REPLACE]",
    )
    .tips(ALL),
    while_busy("stats", stats)
        .docs(
            "7.0.0",
            "Returns the running function, and the number of libraries and functions.",
            "O(1)",
            "",
        )
        .with(Flags::INSPECTS)
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"]),
];

fn fcall(cx: &mut Context<'_>, args: &[&[u8]], row: &Row) -> HandlerResult {
    local::with(cx, |local, cx| {
        let callable = local.function(args[1]);
        let callable = callable.ok_or(ReplyError::fixed("ERR Function not found"))?;
        let bad_number = ReplyError::fixed("ERR Bad number of keys provided");
        let (keys, rest) = split_keys(args, bad_number)?;
        let facts = &callable.facts;
        let call = Call {
            kind: Kind::Function,
            name: facts.name.as_bytes(),
            code: callable.code(),
            script: running::admit(cx, row, args, Some(facts.flags))?,
            mode: &facts.mode,
            keys,
            args: rest,
            command: args,
        };
        running::run(local, cx, row, &call)?;
        Ok(())
    })
}

/// Builds a library from its source, loading it once to find its functions.
fn build(cx: &Context<'_>, local: &Local, source: &[u8]) -> Result<Library> {
    let (name, code) = shebang::library(source).map_err(ReplyError::new)?;
    let registered = local.load(source)?;
    let proof = proof::of_library(code, &local::lookup(cx.engine));
    let with_state = proof::of_library_with_state(code).map(Arc::new);
    let functions = registered
        .into_iter()
        .map(|function| {
            Arc::new(FunctionFacts {
                mode: Mode::new(with_state.clone().unwrap_or_else(|| proof.of(&function.name))),
                name: function.name,
                description: function.description,
                flags: function.flags,
            })
        })
        .collect();
    Ok(Library { name, code: source.to_vec(), functions, has_state: with_state.is_some() })
}

/// Changes the libraries and logs the command. The command is exclusive, so no function runs, and the
/// change lies wholly before or after a snapshot.
fn commit(
    cx: &mut Context<'_>,
    args: &[&[u8]],
    change: impl FnOnce(&mut Libraries) -> Result,
) -> Result {
    cx.engine.scripts.change_libraries(change)?;
    // A function that was looked up, but has not begun, is looked up again.
    cx.engine.shards.raise_version();
    cx.log_command(args);
    Ok(())
}

fn load(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    let Some((&source, options)) = args[2..].split_last() else {
        return Err(ReplyError::fixed("ERR Function code is missing"));
    };
    let mut replace = false;
    for option in options {
        if !is(option, "replace") {
            let option = String::from_utf8_lossy(option);
            return Err(ReplyError::new(format!("ERR Unknown option given: {option}")));
        }
        replace = true;
    }
    let (name, _) = shebang::library(source).map_err(ReplyError::new)?;
    let exists = cx.engine.scripts.libraries().contains(&name);
    if exists && !replace {
        return Err(ReplyError::new(format!("ERR Library '{name}' already exists")));
    }
    let library = local::with(cx, |local, cx| build(cx, local, source))?;
    // FCALL ignores case, so it would reach only one of two such functions. A stored library must load.
    let names = library.functions.iter().map(|function| function.name.to_ascii_lowercase());
    if BTreeSet::from_iter(names).len() < library.functions.len() && !cx.worker.is_replaying() {
        return Err(ReplyError::fixed("ERR The names of two functions differ only in case"));
    }
    commit(cx, args, |libraries| libraries.add(library, replace).map_err(ReplyError::new))?;
    cx.reply().bulk(name);
    Ok(())
}

fn delete(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    let name = String::from_utf8_lossy(args[2]);
    let change = |libraries: &mut Libraries| {
        if !libraries.remove(&name) {
            return Err(ReplyError::fixed("ERR Library not found"));
        }
        Ok(())
    };
    commit(cx, args, change)?;
    cx.reply().ok();
    Ok(())
}

fn flush(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    match args[2..] {
        [] => {}
        [mode] if is(mode, "sync") || is(mode, "async") => {}
        [_, _, ..] => {
            let name = String::from_utf8_lossy(args[1]);
            return Err(ReplyError::new(format!(
                "ERR unknown subcommand or wrong number of arguments for '{name}'. Try FUNCTION HELP."
            )));
        }
        _ => return Err(ReplyError::fixed("ERR FUNCTION FLUSH only supports SYNC|ASYNC option")),
    }
    let change = |libraries: &mut Libraries| {
        libraries.clear();
        Ok(())
    };
    commit(cx, args, change)?;
    cx.engine.scripts.state.reset_json(ochre_script::vm::Entry::Function);
    cx.reply().ok();
    Ok(())
}

fn list(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    let mut pattern = None;
    let mut with_code = false;
    let mut words = args[2..].iter();
    while let Some(word) = words.next() {
        if is(word, "withcode") && !with_code {
            with_code = true;
        } else if is(word, "libraryname") && pattern.is_none() {
            let missing = ReplyError::fixed("ERR library name argument was not given");
            pattern = Some(bounded_pattern(words.next().ok_or(missing)?)?);
        } else {
            let word = String::from_utf8_lossy(word);
            return Err(ReplyError::new(format!("ERR Unknown argument {word}")));
        }
    }

    let wanted = |library: &&Arc<Library>| {
        pattern.is_none_or(|pattern| {
            glob::matches(pattern, library.name.as_bytes(), glob::Case::Ignored)
        })
    };
    let libraries: Vec<Arc<Library>> =
        cx.engine.scripts.libraries().iter().filter(wanted).cloned().collect();

    let mut reply = cx.reply();
    reply.array(libraries.len());
    for library in libraries {
        reply.map(if with_code { 4 } else { 3 });
        reply.bulk("library_name");
        reply.bulk(&library.name);
        reply.bulk("engine");
        reply.bulk("LUA");

        reply.bulk("functions");
        reply.array(library.functions.len());
        for function in &library.functions {
            reply.map(3);
            reply.bulk("name");
            reply.bulk(&function.name);
            reply.bulk("description");
            match &function.description {
                Some(text) => reply.bulk(text),
                None => reply.null(),
            }
            reply.bulk("flags");
            reply.set(function.flags.names().count());
            for flag in function.flags.names() {
                reply.status(flag);
            }
        }

        if with_code {
            reply.bulk("library_code");
            reply.bulk(&library.code);
        }
    }
    Ok(())
}

fn stats(cx: &mut Context<'_>, _args: &[&[u8]], _row: &Row) -> HandlerResult {
    let scripts = &cx.engine.scripts;
    // As in Redis, the answer comes when the running function has ended or is busy.
    if let Some(script) =
        scripts.first_not_busy().filter(|_| cx.outer_locks.is_none() && !scripts.is_busy())
    {
        return Err(Retry::new(script.into(), Scope::Exclusive).into());
    }

    let slow = scripts.busy_scripts().into_iter().next();
    if slow.as_ref().is_some_and(|slow| slow.kind == Kind::Script)
        && let Some(busy) = scripts.busy()
    {
        return Err(busy.into());
    }

    let (libraries, functions) = scripts.libraries().counts();
    let now = cx.engine.host.ticks_ns();

    let mut reply = cx.reply();
    reply.map(2);
    reply.bulk("running_script");
    match slow {
        None => reply.null(),
        Some(slow) => {
            reply.map(3);
            reply.bulk("name");
            reply.bulk(&slow.name);
            reply.bulk("command");
            reply.array(slow.command.len());
            for word in &slow.command {
                reply.bulk(word);
            }
            reply.bulk("duration_ms");
            reply.integer(((now - slow.since_ns) / 1_000_000) as i64);
        }
    }

    reply.bulk("engines");
    reply.map(1);
    reply.bulk("LUA");
    reply.map(2);
    reply.bulk("libraries_count");
    reply.integer(libraries as i64);
    reply.bulk("functions_count");
    reply.integer(functions as i64);
    Ok(())
}

fn kill(cx: &mut Context<'_>, _args: &[&[u8]], _row: &Row) -> HandlerResult {
    super::scripting::kill_busy(cx, Kind::Function)
}

fn dump_all(cx: &mut Context<'_>, _args: &[&[u8]], _row: &Row) -> Result {
    let payload = {
        let libraries = cx.engine.scripts.libraries();
        dump::encode(libraries.iter().map(|library| library.code.as_slice()))
    };
    cx.reply().bulk(payload);
    Ok(())
}

/// The policy for existing libraries when new ones are installed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Policy {
    Append,
    Replace,
    Flush,
}

fn restore(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    let policy = match args[3..] {
        [] => Policy::Append,
        [word] if is(word, "append") => Policy::Append,
        [word] if is(word, "replace") => Policy::Replace,
        [word] if is(word, "flush") => Policy::Flush,
        [_] => {
            return Err(ReplyError::fixed(
                "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
            ));
        }
        _ => {
            return Err(ReplyError::new(format!(
                "ERR unknown subcommand or wrong number of arguments for '{}'. Try FUNCTION HELP.",
                String::from_utf8_lossy(args[1])
            )));
        }
    };

    ochre_families::dump::check_version(args[2], cx.engine)?;
    let codes = dump::decode(args[2]).map_err(|error| match error {
        dump::Error::Checksum => {
            ReplyError::fixed("ERR DUMP payload version or checksum are wrong")
        }
        dump::Error::Content => ReplyError::fixed("ERR failed loading functions payload"),
    })?;

    let new: Vec<Library> = local::with(cx, |local, cx| {
        codes.iter().map(|code| build(cx, local, code)).collect::<Result<_>>()
    })?;

    // For atomicity, conflicts are first checked on a copy of the names.
    let change = |libraries: &mut Libraries| {
        let mut trial = Libraries::default();
        if policy != Policy::Flush {
            for library in libraries.iter() {
                trial.add(copy_of(library), false).map_err(ReplyError::new)?;
            }
        }
        for library in new {
            trial.add(library, policy == Policy::Replace).map_err(ReplyError::new)?;
        }
        trial.epoch = libraries.epoch + 1;
        *libraries = trial;
        Ok(())
    };

    commit(cx, args, change)?;
    cx.reply().ok();
    Ok(())
}

fn copy_of(library: &Library) -> Library {
    Library {
        has_state: library.has_state,
        name: library.name.clone(),
        code: library.code.clone(),
        functions: library.functions.clone(),
    }
}
