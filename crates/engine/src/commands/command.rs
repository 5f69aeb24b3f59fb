//! COMMAND and its subcommands, from the command table.

use ochre_base::compat::Compat;
use ochre_base::glob::{Case, matches};
use ochre_base::ledger::Held;
use ochre_base::token;
use ochre_command::args::is;
use ochre_command::keys::each_key;
use ochre_command::outcome::SYNTAX;
use ochre_command::spec::{Begin, Categories, Find, Flags, Group, KeyFlags, KeySpec};
use ochre_command::{Reply, ReplyError, Result};

use crate::commands::help;
use crate::commands::table::{Handler, SessionRow};
use crate::context::Context;
use crate::docs;
use crate::engine::CommandList;
use crate::request::watch::bounded_pattern;
use crate::state::registry::{Registry, Row};

const FLAGS: Flags = Flags::LOADING.union(Flags::STALE);

const UNORDERED: &[&str] = &["nondeterministic_output_order"];

/// Specs of the commands in this file.
pub const COMMANDS: &[SessionRow] = &[SessionRow {
    spec: ochre_command::spec::CommandSpec::new(
        "command",
        -1,
        FLAGS,
        Group::Server,
        crate::commands::table::runs_in_engine,
    )
    .with(Flags::INSPECTS)
    .also(Categories::CONNECTION)
    .docs(
        "2.8.13",
        "Returns the metadata of all commands.",
        "O(N) with N the number of commands",
        "",
    )
    .tips(UNORDERED),
    run: Handler::Plain(all),
    subcommands: &[
        sub("count", 2, count, "Returns the number of commands that the server supports.", "")
            .with(Flags::INSPECTS),
        sub(
            "docs",
            -2,
            command_docs,
            "Returns the summary and the argument syntax of commands.",
            "[command-name [command-name ...]]",
        )
        .with(Flags::INSPECTS)
        .tips(UNORDERED),
        sub(
            "getkeys",
            -3,
            getkeys,
            "Returns the key names in a given command line.",
            "command [arg [arg ...]]",
        ),
        sub(
            "getkeysandflags",
            -3,
            getkeysandflags,
            "Returns the key names in a given command line, with their access flags.",
            "command [arg [arg ...]]",
        ),
        help::row("5.0.0", Group::Server).also(Categories::CONNECTION),
        sub(
            "info",
            -2,
            info,
            "Returns the arity, flags and key specifications of commands.",
            "[command-name [command-name ...]]",
        )
        .with(Flags::INSPECTS)
        .tips(UNORDERED),
        sub(
            "list",
            -2,
            list,
            "Lists command names, with an optional filter.",
            "[FILTERBY MODULE module-name | ACLCAT category | PATTERN pattern]",
        )
        .with(Flags::INSPECTS)
        .tips(UNORDERED),
    ],
}];

const fn sub(
    name: &'static str,
    arity: i32,
    run: crate::context::SessionFn,
    summary: &'static str,
    syntax: &'static str,
) -> SessionRow {
    SessionRow::new(name, arity, FLAGS, Group::Server, run).also(Categories::CONNECTION).docs(
        "2.8.13",
        summary,
        "O(N) with N the number of commands",
        syntax,
    )
}

fn tops(registry: &Registry) -> impl Iterator<Item = &Row> {
    registry.rows().iter().filter(|row| row.parent.is_none() && registry.is_callable(row))
}

fn all(cx: &mut Context<'_>, args: &[&[u8]], row: &Row) -> Result {
    if args.len() > 1 {
        return Err(ochre_command::outcome::unknown_subcommand(row.spec.name, args[1]));
    }

    let engine = cx.engine;
    let compat = cx.runtime().settings.compat;
    let protocol = cx.session.protocol;

    let mut cached = engine.command_list.lock();
    cached.take_if(|list| list.form != (compat, protocol));
    let list = cached.get_or_insert_with(|| {
        let mut bytes = Vec::new();
        let mut reply = Reply::new(&mut bytes, protocol);
        reply.array(tops(engine.registry).count());
        for row in tops(engine.registry) {
            describe(engine.registry, compat, row, &mut reply);
        }

        bytes.shrink_to_fit();
        CommandList { form: (compat, protocol), _size: Held::new(bytes.len()), bytes }
    });

    cx.reply().raw(&list.bytes);
    Ok(())
}

fn count(cx: &mut Context<'_>, _args: &[&[u8]], _row: &Row) -> Result {
    let count = tops(cx.engine.registry).count();
    cx.reply().integer(count as i64);
    Ok(())
}

fn info(cx: &mut Context<'_>, args: &[&[u8]], row: &Row) -> Result {
    if args.len() == 2 {
        return all(cx, &args[..1], row);
    }
    let registry = cx.engine.registry;
    let compat = cx.runtime().settings.compat;
    let mut reply = cx.reply();
    reply.array(args.len() - 2);
    // A request can repeat a name that has a long description.
    token::stoppable(|| {
        for name in args[2..].iter().take_while(|_| token::should_continue(1)) {
            match registry.by_called_name(name) {
                Some(row) => describe(registry, compat, row, &mut reply),
                None => reply.null(),
            }
        }
    })?;
    Ok(())
}

/// Command flags and their names, in COMMAND INFO order.
pub(crate) const FLAG_NAMES: &[(Flags, &str)] = &[
    (Flags::WRITE, "write"),
    (Flags::READONLY, "readonly"),
    (Flags::DENYOOM, "denyoom"),
    (Flags::ADMIN, "admin"),
    (Flags::PUBSUB, "pubsub"),
    (Flags::NOSCRIPT, "noscript"),
    (Flags::BLOCKING, "blocking"),
    (Flags::LOADING, "loading"),
    (Flags::STALE, "stale"),
    (Flags::SKIP_MONITOR, "skip_monitor"),
    (Flags::SKIP_SLOWLOG, "skip_slowlog"),
    (Flags::ASKING, "asking"),
    (Flags::FAST, "fast"),
    (Flags::NO_AUTH, "no_auth"),
    (Flags::NO_MULTI, "no_multi"),
    (Flags::MOVABLEKEYS, "movablekeys"),
    (Flags::ALLOW_BUSY, "allow_busy"),
    (Flags::NO_ASYNC_LOADING, "no_async_loading"),
    (Flags::NO_MANDATORY_KEYS, "no_mandatory_keys"),
];

/// ACL categories and their names.
pub(crate) const CATEGORY_NAMES: &[(Categories, &str)] = &[
    (Categories::KEYSPACE, "@keyspace"),
    (Categories::READ, "@read"),
    (Categories::WRITE, "@write"),
    (Categories::SET, "@set"),
    (Categories::SORTEDSET, "@sortedset"),
    (Categories::LIST, "@list"),
    (Categories::HASH, "@hash"),
    (Categories::STRING, "@string"),
    (Categories::ARRAY, "@array"),
    (Categories::BITMAP, "@bitmap"),
    (Categories::HYPERLOGLOG, "@hyperloglog"),
    (Categories::GEO, "@geo"),
    (Categories::STREAM, "@stream"),
    (Categories::PUBSUB, "@pubsub"),
    (Categories::ADMIN, "@admin"),
    (Categories::FAST, "@fast"),
    (Categories::SLOW, "@slow"),
    (Categories::BLOCKING, "@blocking"),
    (Categories::DANGEROUS, "@dangerous"),
    (Categories::CONNECTION, "@connection"),
    (Categories::TRANSACTION, "@transaction"),
    (Categories::SCRIPTING, "@scripting"),
    (Categories::BLOOM, "@bloom"),
    (Categories::CUCKOO, "@cuckoo"),
    (Categories::CMS, "@cms"),
    (Categories::TOPK, "@topk"),
    (Categories::TDIGEST, "@tdigest"),
    (Categories::JSON, "@json"),
    (Categories::SEARCH, "@search"),
    (Categories::TIMESERIES, "@timeseries"),
    (Categories::VECTORSET, "@vectorset"),
];

/// Key flags and their names in COMMAND INFO.
const KEY_FLAG_NAMES: &[(KeyFlags, &str)] = &[
    (KeyFlags::RO, "RO"),
    (KeyFlags::RW, "RW"),
    (KeyFlags::OW, "OW"),
    (KeyFlags::RM, "RM"),
    (KeyFlags::ACCESS, "access"),
    (KeyFlags::UPDATE, "update"),
    (KeyFlags::INSERT, "insert"),
    (KeyFlags::DELETE, "delete"),
    (KeyFlags::NOT_KEY, "not_key"),
    (KeyFlags::INCOMPLETE, "incomplete"),
    (KeyFlags::VARIABLE_FLAGS, "variable_flags"),
];

fn key_flags(flags: KeyFlags) -> Vec<&'static str> {
    KEY_FLAG_NAMES.iter().filter(|(bit, _)| flags.contains(*bit)).map(|(_, name)| *name).collect()
}

fn names(reply: &mut Reply<'_>, names: &[&str]) {
    reply.set(names.len());
    for name in names {
        reply.status(name);
    }
}

/// Writes the ten-element COMMAND INFO entry of one command.
fn describe(registry: &Registry, compat: Compat, row: &Row, reply: &mut Reply<'_>) {
    let spec = &row.spec;
    let mut flags: Vec<&str> = FLAG_NAMES
        .iter()
        .filter(|(bit, _)| spec.flags.contains(*bit))
        .map(|(_, name)| *name)
        .collect();
    let LegacyRange { first, last, step } = legacy_range(spec.keys);
    let movable = spec.keys.iter().any(|keys| !matches!(keys.find, Find::Range { .. }))
        || (spec.keys.len() > 1 && !is_one_range(spec.keys));
    if movable && !flags.contains(&"movablekeys") {
        flags.push("movablekeys");
    }

    // A container itself does nothing: its subcommands have the categories.
    let all =
        if row.subcommands.is_empty() { spec.categories() } else { spec.extra | Categories::SLOW };
    let categories: Vec<&str> = CATEGORY_NAMES
        .iter()
        .filter(|(bit, _)| all.contains(*bit))
        .map(|(_, name)| *name)
        .collect();

    reply.array(10);
    reply.bulk(&row.full_name);
    reply.integer(i64::from(spec.arity));
    names(reply, &flags);
    reply.integer(first);
    reply.integer(last);
    reply.integer(step);
    names(reply, &categories);

    reply.set(spec.tips.len());
    for tip in spec.tips {
        reply.bulk(tip);
    }
    describe_all_keys(spec.name, spec.keys, reply);

    match compat {
        Compat::Valkey9 => reply.array(row.subcommands.len()),
        _ => reply.set(row.subcommands.len()),
    }
    for &id in &row.subcommands {
        describe(registry, compat, registry.row(id), reply);
    }
}

fn is_one_range(keys: &[KeySpec]) -> bool {
    keys.iter().all(|spec| {
        matches!(spec.begin, Begin::Index(_))
            && matches!(spec.find, Find::Range { limit: 0 | 1, .. })
    })
}

/// A command's key positions in the legacy format, which is older than key specs. All fields are 0
/// for a command without keys.
#[derive(Default)]
struct LegacyRange {
    first: i64,
    /// Position of the last key. A negative position counts from the end of the arguments.
    last: i64,
    step: i64,
}

/// Derives the legacy range from the key specs that are plain ranges.
fn legacy_range(keys: &[KeySpec]) -> LegacyRange {
    let mut range = None;
    for spec in keys {
        let Begin::Index(index) = spec.begin else { continue };
        let Find::Range { last, step, limit: 0 | 1 } = spec.find else { continue };
        let first = i64::from(index);
        let last = if last >= 0 { first + i64::from(last) } else { i64::from(last) };
        match &mut range {
            None => range = Some(LegacyRange { first, last, step: step.into() }),
            // Adjoining single keys (RENAME, LMOVE) are one range.
            Some(range) if range.last >= 0 && first == range.last + 1 => range.last = last,
            Some(_) => {}
        }
    }
    range.unwrap_or_default()
}

/// Writes the key specs. SORT's keyword specs are reported as unknown, as in Redis and Valkey: a
/// keyword may be another option's value, and patterns are not keys.
fn describe_all_keys(name: &str, specs: &[KeySpec], reply: &mut Reply<'_>) {
    let is_sort = matches!(name, "sort" | "sort_ro");
    let behind =
        |keys: &KeySpec, word: &str| matches!(keys.begin, Begin::Keyword(w, _) if w == word);
    let shown = specs.iter().filter(|keys| !(is_sort && behind(keys, "GET")));
    reply.set(shown.clone().count());
    for keys in shown {
        match keys.begin {
            Begin::Keyword("BY", _) if is_sort => describe_unknown(
                KeyFlags::RO.union(KeyFlags::ACCESS),
                "Behind the optional BY and GET stand patterns: the names of the keys that are read \
                 depend on the elements that are sorted",
                reply,
            ),
            Begin::Keyword("STORE", _) if is_sort => describe_unknown(
                keys.flags,
                "Behind the optional STORE, which may stand anywhere among the options",
                reply,
            ),
            _ => describe_keys(keys, reply),
        }
    }
}

/// Writes a key spec of type `unknown`, for keys that cannot be derived from the arguments.
fn describe_unknown(flags: KeyFlags, notes: &str, reply: &mut Reply<'_>) {
    reply.map(4);
    reply.bulk("notes");
    reply.bulk(notes);
    reply.bulk("flags");
    names(reply, &key_flags(flags));
    for part in ["begin_search", "find_keys"] {
        reply.bulk(part);
        reply.map(2);
        reply.bulk("type");
        reply.bulk("unknown");
        reply.bulk("spec");
        reply.map(0);
    }
}

fn describe_keys(keys: &KeySpec, reply: &mut Reply<'_>) {
    reply.map(3);
    reply.bulk("flags");
    names(reply, &key_flags(keys.flags));

    reply.bulk("begin_search");
    reply.map(2);
    reply.bulk("type");
    match keys.begin {
        Begin::Index(index) => {
            reply.bulk("index");
            reply.bulk("spec");
            reply.map(1);
            reply.bulk("index");
            reply.integer(i64::from(index));
        }
        Begin::Keyword(word, from) => {
            reply.bulk("keyword");
            reply.bulk("spec");
            reply.map(2);
            reply.bulk("keyword");
            reply.bulk(word);
            reply.bulk("startfrom");
            reply.integer(i64::from(from));
        }
    }

    reply.bulk("find_keys");
    reply.map(2);
    reply.bulk("type");
    let (kind, fields) = match keys.find {
        Find::Range { last, step, limit } => {
            ("range", [("lastkey", last), ("keystep", step), ("limit", limit)])
        }
        Find::Count { count, first, step } => {
            ("keynum", [("keynumidx", count), ("firstkey", first), ("keystep", step)])
        }
    };

    reply.bulk(kind);
    reply.bulk("spec");
    reply.map(3);
    for (name, value) in fields {
        reply.bulk(name);
        reply.integer(i64::from(value));
    }
}

fn list(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    let registry = cx.engine.registry;
    let rows = registry.rows().iter().filter(|row| registry.is_callable(row));
    let chosen: Vec<&Row> = match args[2..] {
        [] => rows.collect(),
        [word, kind, value] if is(word, "filterby") => {
            if is(kind, "module") {
                Vec::new()
            } else if is(kind, "aclcat") {
                let wanted = format!("@{}", String::from_utf8_lossy(value).to_lowercase());
                let category = CATEGORY_NAMES.iter().find(|(_, name)| **name == *wanted);
                let has = |row: &&Row| {
                    category.is_some_and(|(bit, _)| row.spec.categories().contains(*bit))
                };
                rows.filter(has).collect()
            } else if is(kind, "pattern") {
                bounded_pattern(value)?;
                rows.filter(|row| matches(value, row.full_name.as_bytes(), Case::Ignored)).collect()
            } else {
                return Err(SYNTAX);
            }
        }
        _ => return Err(SYNTAX),
    };

    let mut reply = cx.reply();
    reply.array(chosen.len());
    for row in chosen {
        reply.bulk(&row.full_name);
    }
    Ok(())
}

/// Positions and flags of the keys in a command that is given as arguments.
fn find_keys(cx: &Context<'_>, args: &[&[u8]]) -> Result<Vec<(usize, KeyFlags)>> {
    let row = cx
        .engine
        .registry
        .resolve_called(args)
        .ok_or(ReplyError::fixed("ERR Invalid command specified"))?;
    if row.spec.keys.is_empty() {
        return Err(ReplyError::fixed("ERR The command has no key arguments"));
    }
    if !row.spec.accepts(args.len()) {
        return Err(ReplyError::fixed("ERR Invalid number of arguments specified for command"));
    }
    let mut found = Vec::new();
    let sound = each_key(&row.spec, args, |at, flags| {
        if !flags.intersects(KeyFlags::NOT_KEY | KeyFlags::PATTERN) {
            found.push((at, flags));
        }
    });
    if (!sound || found.is_empty()) && !row.spec.flags.contains(Flags::NO_MANDATORY_KEYS) {
        return Err(ReplyError::fixed("ERR Invalid arguments specified for command"));
    }
    Ok(found)
}

fn getkeys(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    let found = find_keys(cx, &args[2..])?;
    let mut reply = cx.reply();
    reply.array(found.len());
    for (at, _) in found {
        reply.bulk(args[2 + at]);
    }
    Ok(())
}

fn getkeysandflags(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    let found = find_keys(cx, &args[2..])?;
    let mut reply = cx.reply();
    reply.array(found.len());
    for (at, flags) in found {
        reply.array(2);
        reply.bulk(args[2 + at]);
        names(&mut reply, &key_flags(flags));
    }
    Ok(())
}

fn command_docs(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    let registry = cx.engine.registry;
    let chosen: Vec<&Row> = if args.len() == 2 {
        tops(registry).collect()
    } else {
        args[2..].iter().filter_map(|name| registry.by_called_name(name)).collect()
    };
    let mut reply = cx.reply();
    reply.map(chosen.len());
    token::stoppable(|| {
        for row in chosen.into_iter().take_while(|_| token::should_continue(1)) {
            docs::write(registry, row, &mut reply);
        }
    })?;
    Ok(())
}
