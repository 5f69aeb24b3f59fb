//! PING, ECHO, AUTH, HELLO, SELECT, QUIT, RESET.

use ochre_base::plant;
use ochre_command::args::is;
use ochre_command::facts::{Follows, REDACTED, redact_options};
use ochre_command::outcome::{DB_OUT_OF_RANGE, SYNTAX};
use ochre_command::spec::{Copies, Databases, Flags, Group, Special};
use ochre_command::{ReplyError, Result};
use ochre_config::Compat;
use ochre_pubsub::Kind;
use ochre_resp::Protocol;

use crate::actions::{acl, transaction};
use crate::commands::module;
use crate::commands::table::SessionRow;
use crate::context::{Context, SessionFn};
use crate::session::ReplyMode;
use crate::state::clients::{
    FLAG_DEBUGS, FLAG_IMPORTS, FLAG_NO_EVICT, FLAG_NO_TOUCH, FLAG_READONLY,
};
use crate::state::registry::Row;

const ANYWHERE: Flags = Flags::LOADING.union(Flags::STALE).union(Flags::FAST);
const BEFORE_AUTH: Flags =
    ANYWHERE.union(Flags::NOSCRIPT).union(Flags::NO_AUTH).union(Flags::ALLOW_BUSY);

const fn row(name: &'static str, arity: i32, flags: Flags, run: SessionFn) -> SessionRow {
    SessionRow::new(name, arity, flags, Group::Connection, run)
}

/// Specs of the commands in this file.
pub const COMMANDS: &[SessionRow] = &[
    row("ping", -1, Flags::FAST, ping)
        .docs(
            "1.0.0",
            "Tests the connection. Returns PONG, or the given message.",
            "O(1)",
            "[message]",
        )
        .with(Flags::INSPECTS)
        .with(Flags::IN_STREAM.union(Flags::ALLOW_SUBSCRIBED))
        .special(Special::Ping)
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"]),
    row("echo", 2, ANYWHERE, echo)
        .docs("1.0.0", "Returns its argument.", "O(1)", "message")
        .with(Flags::INSPECTS)
        .with(Flags::IN_STREAM),
    row("auth", -2, BEFORE_AUTH.union(Flags::SKIP_SLOWLOG), auth)
        .docs(
            "1.0.0",
            "Logs the connection in with a password, and optionally a user name.",
            "O(N) with N the number of passwords of the user",
            "[username] password",
        )
        // Otherwise a password would lock out the doctor, and CLIENT UNPAUSE.
        .with(Flags::ALLOW_PAUSED)
        .redact(|args| args[1..].fill(REDACTED)),
    row("hello", -1, BEFORE_AUTH.union(Flags::SKIP_SLOWLOG), hello)
        .copies(Copies::Twice)
        .docs(
            "6.0.0",
            "Selects the protocol version, and optionally logs in and names the connection.",
            "O(1)",
            "[protover [AUTH username password] [SETNAME clientname]]",
        )
        .redact(|args| {
            redact_options(
                args,
                1,
                &[("auth", Follows::Secrets(2)), ("setname", Follows::Values(1))],
            );
        }),
    row("select", 2, ANYWHERE.union(Flags::ALLOW_BUSY), select)
        .docs("1.0.0", "Switches the connection to another database.", "O(1)", "index")
        .with(Flags::INSPECTS)
        .with(Flags::IN_STREAM)
        .special(Special::Select)
        .databases(Databases::Arguments)
        .cluster_error("ERR SELECT is not allowed in cluster mode"),
    row("quit", -1, BEFORE_AUTH, quit)
        .docs("1.0.0", "Closes the connection after its pending replies are sent.", "O(1)", "")
        .with(Flags::NOT_QUEUED.union(Flags::ALLOW_SUBSCRIBED).union(Flags::ALLOW_PAUSED)),
    row("reset", 1, BEFORE_AUTH, reset)
        .docs("6.2.0", "Restores the connection's initial state.", "O(1)", "")
        .with(Flags::NOT_QUEUED.union(Flags::ALLOW_SUBSCRIBED)),
];

fn ping(cx: &mut Context<'_>, args: &[&[u8]], row: &Row) -> Result {
    if cx.session.only_listens() && args.len() <= 2 {
        let mut reply = cx.reply();
        reply.array(2);
        reply.bulk("pong");
        reply.bulk(args.get(1).unwrap_or(&&b""[..]));
        return Ok(());
    }
    match args {
        [_] => cx.reply().pong(),
        [_, message] if cx.worker.is_replaying() => {
            super::replication::votes::replay_ping(cx, message)?;
        }
        [_, message] => cx.reply().bulk(message),
        _ => return Err(ochre_command::outcome::wrong_arity(row.spec.name)),
    }
    Ok(())
}

fn echo(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    cx.reply().bulk(args[1]);
    Ok(())
}

fn auth(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    let (user, password): (&[u8], &[u8]) = match args {
        [_, password] => {
            let users = cx.engine.acl.users();
            if users.find(b"default").is_some_and(|user| user.needs_no_password()) {
                return Err(ReplyError::fixed(
                    "ERR AUTH <password> called without any password configured for the default \
                     user. Are you sure your configuration is correct?",
                ));
            }
            (b"default", password)
        }
        [_, user, password] => (user, password),
        _ => return Err(SYNTAX),
    };
    acl::log_in(cx, user, password, args[0])?;
    cx.reply().ok();
    Ok(())
}

fn hello(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    let mut protocol = cx.session.protocol;
    let mut at = 1;
    if let Some(version) = args.get(1) {
        protocol = match ochre_base::num::parse_i64(version) {
            None => {
                return Err(ReplyError::fixed(
                    "ERR Protocol version is not an integer or out of range",
                ));
            }
            Some(2) => Protocol::Resp2,
            Some(3) => Protocol::Resp3,
            Some(_) => return Err(ReplyError::fixed("NOPROTO unsupported protocol version")),
        };
        at = 2;
    }

    let mut credentials = None;
    let mut name = None;
    while at < args.len() {
        let left = args.len() - at - 1;
        if is(args[at], "auth") && left >= 2 {
            credentials = Some((args[at + 1], args[at + 2]));
            at += 3;
        } else if is(args[at], "setname") && left >= 1 {
            name = Some(valid_name(args[at + 1])?);
            at += 2;
        } else {
            let given = String::from_utf8_lossy(args[at]);
            return Err(ReplyError::new(format!("ERR Syntax error in HELLO option '{given}'")));
        }
    }

    if let Some((user, password)) = credentials {
        acl::log_in(cx, user, password, args[0])?;
    }
    if !cx.session.access.authenticated {
        // Redis 7.0 omits the protocol version from the suggested syntax.
        let form = match cx.runtime().settings.compat {
            Compat::Redis70 => "HELLO",
            _ => "HELLO <proto>",
        };
        return Err(ReplyError::new(format!(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the \
             {form} AUTH <user> <pass> option can be used to authenticate the client and select the \
             RESP protocol version at the same time"
        )));
    }

    if let Some(name) = name {
        cx.session.info.change_names(|names| names.name = name);
    }
    cx.session.set_protocol(protocol);

    let id = cx.session.id() as i64;
    let compat = cx.runtime().settings.compat;
    let follows = cx.engine.primary_link.is_on();
    let zone = Some(cx.runtime().settings.availability_zone.clone());
    let zone = zone.filter(|zone| !zone.is_empty());
    let mode = cx.engine.mode();
    let is_sentinel = cx.engine.is_sentinel();

    let mut reply = cx.reply();
    reply.map(7 - usize::from(is_sentinel) + usize::from(zone.is_some()));
    reply.bulk("server");
    reply.bulk(compat.server_name());
    reply.bulk("version");
    reply.bulk(compat.server_version());
    reply.bulk("proto");
    reply.integer(protocol.version());
    reply.bulk("id");
    reply.integer(id);
    reply.bulk("mode");
    reply.bulk(mode);

    if is_sentinel {
        reply.bulk("modules");
        reply.empty_array();
    } else {
        reply.bulk("role");
        reply.bulk(if follows { "replica" } else { "master" });
        reply.bulk("modules");
        module::write_list(&mut reply);
    }
    if let Some(zone) = zone {
        reply.bulk("availability_zone");
        reply.bulk(zone);
    }
    Ok(())
}

/// Validates a client name, which must be printable and contain no spaces.
pub(crate) fn valid_name(name: &[u8]) -> Result<String> {
    match std::str::from_utf8(name) {
        Ok(name) if name.bytes().all(|b| (b'!'..=b'~').contains(&b)) => Ok(name.to_owned()),
        _ => Err(ReplyError::fixed(
            "ERR Client names cannot contain spaces, newlines or special characters.",
        )),
    }
}

fn select(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    let index = ochre_command::args::int(args[1])?;
    if !(0..i64::from(cx.runtime().databases)).contains(&index) {
        plant!(IgnoreFailedSelect, return Err(DB_OUT_OF_RANGE));
        if cx.worker.is_replaying() {
            // The next commands are not meant for the old database. The gate skips them.
            cx.session.select(u16::try_from(index).unwrap_or(u16::MAX));
        }
        return Err(DB_OUT_OF_RANGE);
    }
    cx.session.select(index as u16);
    cx.reply().ok();
    Ok(())
}

fn quit(cx: &mut Context<'_>, _args: &[&[u8]], _row: &Row) -> Result {
    crate::actions::leave::quit(cx);
    cx.reply().ok();
    Ok(())
}

fn reset(cx: &mut Context<'_>, _args: &[&[u8]], _row: &Row) -> Result {
    transaction::end(cx);
    for kind in [Kind::Channel, Kind::Pattern, Kind::Shard] {
        let names = cx.session.subscriptions.as_ref().map(|held| held.names(kind));
        crate::actions::pubsub::drain(cx, kind, &names.unwrap_or_default());
    }
    crate::actions::monitor::stop(cx.engine, cx.session);
    crate::actions::tracking::stop(cx.engine, cx.session);
    crate::actions::pubsub::unsubscribe_all(cx.engine, cx.session);
    let session = &mut *cx.session;
    session.select(0);
    session.set_protocol(Protocol::Resp2);
    session.reply_mode = ReplyMode::On;
    session.no_touch = false;
    session.imports = false;
    session.fieldsets.take();
    let flags = FLAG_NO_EVICT | FLAG_NO_TOUCH | FLAG_IMPORTS | FLAG_DEBUGS | FLAG_READONLY;
    session.info.set_flag(flags, false);
    session.info.change_names(|names| names.name.clear());
    acl::admit(cx.engine, cx.session);
    cx.reply().status("RESET");
    Ok(())
}
