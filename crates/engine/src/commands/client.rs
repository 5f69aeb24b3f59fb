//! CLIENT and its subcommands; those of TRACKING are in `tracking`.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use ochre_base::clock::SteadyTime;
use ochre_base::compat::Compat;
use ochre_base::num::parse_i64;
use ochre_command::args::is;
use ochre_command::outcome::{NOT_INTEGER, SYNTAX, wrong_arity};
use ochre_command::spec::{Categories, Copies, Flags, Group, Special};
use ochre_command::{ReplyError, Result};

use crate::actions::client_filter::{Filter, describe};
use crate::actions::leave;
use crate::commands::connection::valid_name;
use crate::commands::help;
use crate::commands::table::SessionRow;
use crate::context::{Context, SessionFn};
use crate::session::ReplyMode;
use crate::state::clients::{
    ClientInfo, FLAG_CAPA_REDIRECT, FLAG_IMPORTS, FLAG_NO_EVICT, FLAG_NO_TOUCH, FLAG_PRIMARY_PORT,
};
use crate::state::mailbox::Message;
use crate::state::pause::Pause;
use crate::state::registry::Row;

const BASIC: Flags = Flags::NOSCRIPT.union(Flags::LOADING).union(Flags::STALE);
const ADMIN: Flags = BASIC.union(Flags::ADMIN);
/// Flags of connection setup commands, which are allowed while a script is busy.
const ALWAYS: Flags = BASIC.union(Flags::ALLOW_BUSY);

const fn sub(
    name: &'static str,
    arity: i32,
    flags: Flags,
    run: SessionFn,
    since: &'static str,
    summary: &'static str,
    syntax: &'static str,
) -> SessionRow {
    SessionRow::new(name, arity, flags, Group::Connection, run).docs(since, summary, "O(1)", syntax)
}

/// Specs of the commands in this file.
pub const COMMANDS: &[SessionRow] = &[SessionRow::container(
    "client",
    Group::Connection,
    "2.4.0",
    "Inspects and manages client connections.",
    SUBCOMMANDS,
)];

const KILL_SYNTAX: &str = "ip:port | [ID client-id [client-id ...]] \
    [TYPE normal | master | slave | replica | pubsub] [USER username] [ADDR ip:port] \
    [LADDR ip:port] [SKIPME yes | no] [MAXAGE maxage]";
const LIST_SYNTAX: &str =
    "[TYPE normal | master | replica | pubsub] [ID client-id [client-id ...]]";

const TRACKING_SYNTAX: &str = "ON | OFF [REDIRECT client-id] [PREFIX prefix [PREFIX prefix ...]] \
    [BCAST] [OPTIN] [OPTOUT] [NOLOOP]";

const VARIES: &[&str] = &["nondeterministic_output"];
const ALL_NODES: &[&str] = &["request_policy:all_nodes", "response_policy:all_succeeded"];

const SUBCOMMANDS: &[SessionRow] = &[
    sub(
        "capa",
        -3,
        ALWAYS,
        capa,
        "8.0.0",
        "Declares the optional features that the client supports.",
        "capability [capability ...]",
    ),
    sub(
        "caching",
        3,
        ALWAYS,
        super::tracking::caching,
        "6.0.0",
        "Enables or disables key tracking for the next command.",
        "YES | NO",
    )
    .special(Special::ClientCaching),
    sub(
        "getredir",
        2,
        ALWAYS,
        super::tracking::getredir,
        "6.0.0",
        "Returns the ID of the client that receives this connection's invalidations.",
        "",
    ),
    sub(
        "getname",
        2,
        ALWAYS,
        getname,
        "2.6.9",
        "Returns the name that CLIENT SETNAME has set.",
        "",
    ),
    help::row("5.0.0", Group::Connection),
    sub("id", 2, ALWAYS, id, "5.0.0", "Returns this connection's client ID.", ""),
    sub(
        "import-source",
        3,
        BASIC,
        import_source,
        "8.1.0",
        "Lets the connection access expired keys while the server is in import mode.",
        "ON | OFF",
    ),
    sub(
        "info",
        2,
        BASIC,
        info,
        "6.2.0",
        "Returns the properties and statistics of this connection.",
        "",
    )
    .with(Flags::INSPECTS)
    .tips(VARIES),
    sub(
        "kill",
        -3,
        ADMIN.union(Flags::BARRIER),
        kill,
        "2.4.0",
        "Disconnects the clients that match a filter.",
        KILL_SYNTAX,
    )
    .also(Categories::CONNECTION),
    sub(
        "list",
        -2,
        ADMIN,
        list,
        "2.4.0",
        "Returns the properties and statistics of the client connections.",
        LIST_SYNTAX,
    )
    .with(Flags::INSPECTS)
    .tips(VARIES),
    sub(
        "no-evict",
        3,
        ADMIN,
        no_evict,
        "7.0.0",
        "Sets whether the connection is exempt from client eviction.",
        "ON | OFF",
    ),
    sub(
        "no-touch",
        3,
        ALWAYS,
        no_touch,
        "7.2.0",
        "Sets whether this connection's commands leave the LRU and LFU data of keys unchanged.",
        "ON | OFF",
    ),
    sub(
        "pause",
        -3,
        ADMIN.union(Flags::BARRIER),
        pause,
        "3.0.0",
        "Delays all commands, or only writes, until a timeout.",
        "timeout [WRITE | ALL]",
    ),
    sub(
        "reply",
        3,
        ALWAYS,
        reply,
        "3.2.0",
        "Turns the connection's replies on or off, or skips the next one.",
        "ON | OFF | SKIP",
    )
    .special(Special::ClientReply),
    sub(
        "setinfo",
        4,
        ALWAYS,
        setinfo,
        "7.2.0",
        "Records the name or version of the client library.",
        "LIB-NAME libname | LIB-VER libver",
    )
    .copies(Copies::Twice)
    .tips(ALL_NODES),
    sub(
        "setname",
        3,
        ALWAYS,
        setname,
        "2.6.9",
        "Assigns a name to this connection.",
        "connection-name",
    )
    .copies(Copies::Twice)
    .tips(ALL_NODES),
    sub(
        "tracking",
        -3,
        BASIC,
        super::tracking::tracking,
        "6.0.0",
        "Enables or disables invalidation messages for client-side caching.",
        TRACKING_SYNTAX,
    )
    .copies(Copies::Twice),
    sub(
        "trackinginfo",
        2,
        BASIC,
        super::tracking::trackinginfo,
        "6.2.0",
        "Returns this connection's settings for client-side caching.",
        "",
    ),
    sub(
        "unblock",
        -3,
        ADMIN,
        unblock,
        "5.0.0",
        "Ends the blocking command of another client, with a timeout or an error.",
        "client-id [TIMEOUT | ERROR]",
    ),
    sub(
        "unpause",
        2,
        ADMIN,
        unpause,
        "6.2.0",
        "Resumes the commands that CLIENT PAUSE has delayed.",
        "",
    )
    .with(Flags::ALLOW_PAUSED),
];

fn capa(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    for word in &args[2..] {
        // Unknown capabilities are ignored, so that newer clients can name theirs.
        if is(word, "redirect") {
            cx.session.info.set_flag(FLAG_CAPA_REDIRECT, true);
        }
    }
    cx.reply().ok();
    Ok(())
}

fn id(cx: &mut Context<'_>, _args: &[&[u8]], _row: &Row) -> Result {
    let id = cx.session.id() as i64;
    cx.reply().integer(id);
    Ok(())
}

fn getname(cx: &mut Context<'_>, _args: &[&[u8]], _row: &Row) -> Result {
    let name = cx.session.info.names().name;
    if name.is_empty() {
        cx.reply().null();
    } else {
        cx.reply().bulk(name);
    }
    Ok(())
}

fn setname(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    let name = valid_name(args[2])?;
    cx.session.info.change_names(|names| names.name = name);
    cx.reply().ok();
    Ok(())
}

fn setinfo(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    let what = args[2];
    let clean = |what: &str| {
        valid_name(args[3]).map_err(|_| {
            ReplyError::new(format!(
                "ERR {what} cannot contain spaces, newlines or special characters."
            ))
        })
    };
    if is(what, "lib-name") {
        let value = clean("lib-name")?;
        cx.session.info.change_names(|names| names.lib_name = value);
    } else if is(what, "lib-ver") {
        let value = clean("lib-ver")?;
        cx.session.info.change_names(|names| names.lib_ver = value);
    } else {
        let what = String::from_utf8_lossy(what);
        return Err(ReplyError::new(format!("ERR Unrecognized option '{what}'")));
    }
    cx.reply().ok();
    Ok(())
}

/// Updates the calling client's fields in CLIENT LIST.
fn refresh(cx: &mut Context<'_>, row: &Row) {
    let info = &cx.session.info;
    info.last_row.store(row.id + 1, Ordering::Relaxed);
    info.last_seen.store(cx.worker.now.steady_ms.second(), Ordering::Relaxed);
    info.output_bytes.store(cx.out.pending() as u64, Ordering::Relaxed);
    if cx.worker.runtime.settings.compat == Compat::Valkey9 {
        // Valkey takes a command out of the buffer before it runs.
        info.query_bytes.store(0, Ordering::Relaxed);
    }
}

fn info(cx: &mut Context<'_>, _args: &[&[u8]], row: &Row) -> Result {
    refresh(cx, row);
    let mut text = String::new();
    describe(cx.engine, &cx.session.info, cx.worker.now.steady_ms.second(), &mut text);
    cx.reply().verbatim(*b"txt", text);
    Ok(())
}

fn list(cx: &mut Context<'_>, args: &[&[u8]], row: &Row) -> Result {
    refresh(cx, row);
    let me = cx.session.id();
    let compat = cx.runtime().settings.compat;
    let filter = Filter::parse(&args[2..], me, compat, &|name| is_user(cx, name))?;
    let now = cx.worker.now.steady_ms.second();
    let mut text = String::new();
    for info in cx.engine.clients.all() {
        if filter.accepts(&info, now) {
            describe(cx.engine, &info, now, &mut text);
        }
    }
    cx.reply().verbatim(*b"txt", text);
    Ok(())
}

fn is_user(cx: &Context<'_>, name: &[u8]) -> bool {
    cx.engine.acl.users().find(name).is_some()
}

fn kill(cx: &mut Context<'_>, args: &[&[u8]], row: &Row) -> Result {
    refresh(cx, row);
    let old_form = args.len() == 3;
    let me = cx.session.id();
    let compat = cx.runtime().settings.compat;
    let filter = if old_form {
        Filter::by_address(args[2])
    } else {
        Filter::parse_kill(&args[2..], me, compat, &|name| is_user(cx, name))?
    };
    let now = cx.worker.now.steady_ms.second();
    let mut victims: Vec<Arc<ClientInfo>> =
        cx.engine.clients.all().into_iter().filter(|info| filter.accepts(info, now)).collect();
    // A sentinel wants clients to look for the new primary. Those of `primary-port` are at the right
    // server, or get their replies before the node closes them by itself.
    if cx.engine.primary_port.is_used() && cx.session.info.is_sentinel() {
        victims.retain(|info| !info.has_flag(FLAG_PRIMARY_PORT));
    }

    let count = victims.len();
    leave::kill(cx, victims);
    match (old_form, count) {
        (true, 0) => return Err(ReplyError::fixed("ERR No such client")),
        (true, _) => cx.reply().ok(),
        (false, count) => cx.reply().integer(count as i64),
    }
    Ok(())
}

fn on_off(arg: &[u8]) -> Result<bool> {
    if is(arg, "on") {
        Ok(true)
    } else if is(arg, "off") {
        Ok(false)
    } else {
        Err(SYNTAX)
    }
}

fn no_evict(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    let on = on_off(args[2])?;
    cx.session.info.set_flag(FLAG_NO_EVICT, on);
    cx.reply().ok();
    Ok(())
}

fn no_touch(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    cx.session.no_touch = on_off(args[2])?;
    cx.session.info.set_flag(FLAG_NO_TOUCH, cx.session.no_touch);
    cx.reply().ok();
    Ok(())
}

fn import_source(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    if !is(args[2], "off") && !cx.runtime().settings.import_mode {
        return Err(ReplyError::fixed("ERR Server is not in import mode"));
    }
    cx.session.imports = on_off(args[2])?;
    cx.session.info.set_flag(FLAG_IMPORTS, cx.session.imports);
    cx.reply().ok();
    Ok(())
}

fn reply(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    if is(args[2], "on") {
        cx.session.reply_mode = ReplyMode::On;
        cx.reply().ok();
    } else if is(args[2], "off") {
        cx.session.reply_mode = ReplyMode::Off;
    } else if is(args[2], "skip") {
        if cx.session.reply_mode == ReplyMode::On {
            cx.session.reply_mode = ReplyMode::SkipNext;
        }
    } else {
        return Err(SYNTAX);
    }
    Ok(())
}

fn pause(cx: &mut Context<'_>, args: &[&[u8]], row: &Row) -> Result {
    let mode = match args[3..] {
        [] => Pause::All,
        [word] if is(word, "all") => Pause::All,
        [word] if is(word, "write") => Pause::Write,
        [_] => {
            return Err(ReplyError::fixed("ERR CLIENT PAUSE mode must be WRITE or ALL"));
        }
        _ => return Err(wrong_arity(&row.full_name)),
    };
    let ms = parse_i64(args[2])
        .ok_or(ReplyError::fixed("ERR timeout is not an integer or out of range"))?;
    if ms < 0 {
        return Err(ReplyError::fixed("ERR timeout is negative"));
    }
    let now = cx.worker.now.steady_ms;
    let until = now.checked_add(ms).ok_or(ReplyError::fixed("ERR timeout is out of range"))?;
    // A new pause never weakens the current one: keep the later deadline and the stricter mode.
    let stricter = if cx.engine.pause(now) == Pause::All { Pause::All } else { mode };
    let until = until.max(if cx.engine.pause(now) == Pause::Off {
        SteadyTime::ZERO
    } else {
        cx.engine.pauses.until_ms()
    });
    cx.engine.pauses.set(stricter, until);
    cx.reply().ok();
    Ok(())
}

fn unpause(cx: &mut Context<'_>, _args: &[&[u8]], _row: &Row) -> Result {
    cx.engine.pauses.set(Pause::Off, SteadyTime::ZERO);
    cx.engine.send_to_all(|| Message::Wake);
    cx.reply().ok();
    Ok(())
}

fn unblock(cx: &mut Context<'_>, args: &[&[u8]], row: &Row) -> Result {
    let error = match args[3..] {
        [] => false,
        [word] if is(word, "timeout") => false,
        [word] if is(word, "error") => true,
        [_] => {
            return Err(ReplyError::fixed("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR"));
        }
        _ => return Err(wrong_arity(&row.full_name)),
    };
    let id = parse_i64(args[2]).ok_or(NOT_INTEGER)?;
    let blocked = u64::try_from(id)
        .ok()
        .and_then(|id| cx.engine.clients.by_id(id))
        .filter(|info| info.claim_wait());
    if let Some(info) = &blocked {
        cx.engine.send_to(&info.recipient, Message::Unblock { client: info.id, error });
    }
    cx.reply().integer(i64::from(blocked.is_some()));
    Ok(())
}
