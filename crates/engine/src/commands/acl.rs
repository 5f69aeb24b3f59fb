//! ACL and its subcommands.

use ochre_acl::commands::{CATEGORIES, category};
use ochre_acl::file::is_valid_name;
use ochre_acl::{Commands, Role, Selector, User, merged, password};
use ochre_base::num::parse_i64;
use ochre_command::args::is;
use ochre_command::facts::REDACTED;
use ochre_command::outcome::{NOT_INTEGER, wrong_arity};
use ochre_command::spec::{Flags, Group};
use ochre_command::{Reply, ReplyError, Result};
use ochre_config::Compat;

use crate::actions::acl;
use crate::commands::help;
use crate::commands::table::SessionRow;
use crate::context::{Context, SessionFn};
use crate::state::acl::is_inner;
use crate::state::registry::Row;

const BASIC: Flags = Flags::NOSCRIPT.union(Flags::LOADING).union(Flags::STALE);
const ADMIN: Flags = BASIC.union(Flags::ADMIN);
const CHANGES: Flags = ADMIN.union(Flags::BARRIER);
const ALL_NODES: &[&str] = &["request_policy:all_nodes", "response_policy:all_succeeded"];
const USERS: &str = "O(N) with N the number of users";

const fn sub(name: &'static str, arity: i32, flags: Flags, run: SessionFn) -> SessionRow {
    SessionRow::new(name, arity, flags, Group::Server, run)
}

/// Specs of the commands in this file.
pub const COMMANDS: &[SessionRow] = &[SessionRow::container(
    "acl",
    Group::Server,
    "6.0.0",
    "Manages users and their permissions.",
    &[
        sub("cat", -2, BASIC, cat)
            .docs(
                "6.0.0",
                "Lists the command categories, or the commands in one category.",
                "O(1)",
                "[category]",
            )
            .with(Flags::INSPECTS),
        sub("delrole", -3, CHANGES, delrole)
            .docs("9.2.0", "Deletes roles that no user has.", USERS, "role [role ...]")
            .tips(ALL_NODES),
        sub("deluser", -3, CHANGES, deluser)
            .docs(
                "6.0.0",
                "Deletes users, and disconnects their clients.",
                "O(N) with N the number of connections",
                "username [username ...]",
            )
            .redact(|args| args[2..].fill(REDACTED))
            .tips(ALL_NODES),
        sub("dryrun", -4, ADMIN, dryrun)
            .docs(
                "7.0.0",
                "Tests whether a user may run a command, without running it.",
                "O(1)",
                "username command [arg [arg ...]]",
            )
            .with(Flags::INSPECTS),
        sub("genpass", -2, BASIC, genpass).docs(
            "6.0.0",
            "Generates a random password.",
            "O(1)",
            "[bits]",
        ),
        sub("getrole", 3, ADMIN, getrole)
            .docs("9.2.0", "Returns a role's permissions and users.", USERS, "role")
            .with(Flags::INSPECTS),
        sub("getuser", 3, ADMIN, getuser)
            .docs(
                "6.0.0",
                "Returns a user's flags, password hashes and permissions.",
                "O(N) with N the number of rules",
                "username",
            )
            .with(Flags::INSPECTS)
            .redact(|args| args[2..].fill(REDACTED)),
        help::row("6.0.0", Group::Server),
        sub("list", 2, ADMIN, list)
            .docs(
                "6.0.0",
                "Lists all users and their rules, in the format of the ACL file.",
                USERS,
                "",
            )
            .with(Flags::INSPECTS),
        sub("load", 2, CHANGES, load).docs(
            "6.0.0",
            "Replaces all users with those in the ACL file.",
            USERS,
            "",
        ),
        sub("log", -2, ADMIN, log)
            .docs(
                "6.0.0",
                "Returns or clears the log of denied commands and failed logins.",
                "O(N) with N the number of entries shown",
                "[count | RESET]",
            )
            .with(Flags::INSPECTS),
        sub("roles", 2, ADMIN, roles)
            .docs("9.2.0", "Returns the names of all roles.", "O(N) with N the number of roles", "")
            .with(Flags::INSPECTS),
        sub("save", 2, ADMIN, save)
            .docs("6.0.0", "Writes all users to the ACL file.", USERS, "")
            .tips(ALL_NODES),
        sub("setrole", -3, CHANGES, setrole)
            .docs(
                "9.2.0",
                "Creates a role, or applies rules to an existing one.",
                "O(N) with N the number of rules and users",
                "role [rule [rule ...]]",
            )
            .redact(|args| args[2..].fill(REDACTED))
            .tips(ALL_NODES),
        sub("setuser", -3, CHANGES, setuser)
            .docs(
                "6.0.0",
                "Creates a user, or applies rules to an existing one.",
                "O(N) with N the number of rules",
                "username [rule [rule ...]]",
            )
            .redact(|args| args[2..].fill(REDACTED))
            .tips(ALL_NODES),
        sub("users", 2, ADMIN, users)
            .docs("6.0.0", "Returns the names of all users.", USERS, "")
            .with(Flags::INSPECTS),
        sub("whoami", 2, BASIC, whoami)
            .docs("6.0.0", "Returns the name of this connection's user.", "O(1)", "")
            .with(Flags::INSPECTS),
    ],
)];

fn context(cx: &Context<'_>) -> ochre_acl::Context<'static> {
    crate::state::acl::context(cx.engine.registry, &cx.runtime().settings)
}

/// The error for too many arguments to a variadic subcommand.
fn too_many(args: &[&[u8]]) -> ReplyError {
    let given = String::from_utf8_lossy(args[1]);
    ReplyError::new(format!(
        "ERR unknown subcommand or wrong number of arguments for '{given}'. Try ACL HELP."
    ))
}

fn cat(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    let registry = cx.engine.registry;
    match args[2..] {
        [] => {
            let mut reply = cx.reply();
            reply.array(CATEGORIES.len());
            for (_, name) in CATEGORIES {
                reply.bulk(name);
            }
        }
        [name] => {
            let (wanted, _) = category(name).ok_or_else(|| {
                let name = String::from_utf8_lossy(name);
                ReplyError::new(format!("ERR Unknown category '{name}'"))
            })?;
            let rows = registry.rows().iter();
            let rows: Vec<&Row> = rows
                .filter(|row| !is_inner(registry, row))
                .filter(|row| registry.categories(row.id).intersects(wanted))
                .collect();

            let mut reply = cx.reply();
            reply.array(rows.len());
            for row in &rows {
                reply.bulk(&row.full_name);
            }
        }
        _ => return Err(too_many(args)),
    }
    Ok(())
}

fn setuser(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    let name = args[2];
    if !is_valid_name(name) {
        return Err(ReplyError::fixed("ERR Usernames can't contain spaces or null characters"));
    }

    let words = &args[3..];
    let rules = merged(words).map_err(|at| {
        let word = shown(words[at]);
        ReplyError::new(format!("ERR Unmatched parenthesis in acl selector starting at '{word}'."))
    })?;

    let context = context(cx);
    let (old, new) = cx.engine.acl.change(|users| -> Result<_> {
        let old = users.find(name).cloned();
        let mut user = users.draft(name, context);
        for rule in &rules {
            users.apply(&mut user, rule, context).map_err(|error| {
                let rule = shown(rule);
                ReplyError::new(format!("ERR Error in ACL SETUSER modifier '{rule}': {error}"))
            })?;
        }

        // A new user without a password gets those of its file.
        let has_none = old.is_none() && user.passwords().is_empty() && !user.needs_no_password();
        if !has_none && cx.engine.acl.contradicts_file(&user) {
            return Err(ReplyError::fixed(
                "ERR The passwords of this user come from a file. Change that file",
            ));
        }
        Ok((old, users.put(user)))
    })?;

    if old.is_some_and(|old| !new.keeps_channels_of(&old)) {
        acl::close_listeners_of(cx, &new);
    }

    cx.reply().ok();
    Ok(())
}

fn setrole(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    let name = args[2];
    let context = context(cx);
    let fresh =
        Role::new(name, context).map_err(|reason| ReplyError::new(format!("ERR {reason}")))?;

    let words = &args[3..];
    let rules = merged(words).map_err(|at| {
        let word = shown(words[at]);
        ReplyError::new(format!(
            "ERR Unmatched parenthesis in selector definition starting at '{word}'."
        ))
    })?;

    let changed = cx.engine.acl.change(|users| -> Result<_> {
        let mut role = users.role(name).map_or(fresh, |role| Role::clone(role));
        for rule in &rules {
            role.apply(rule, context).map_err(|error| {
                let rule = shown(rule);
                ReplyError::new(format!("ERR Error in ACL SETROLE modifier '{rule}': {error}"))
            })?;
        }

        let before = Vec::from_iter(users.holders(name).cloned());
        users.put_role(role, context);
        Ok(Vec::from_iter(before.into_iter().zip(users.holders(name).cloned())))
    })?;

    for (_, user) in changed.iter().filter(|(old, new)| !new.keeps_channels_of(old)) {
        acl::close_listeners_of(cx, user);
    }
    cx.reply().ok();
    Ok(())
}

fn delrole(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    let names = &args[2..];
    let removed = cx.engine.acl.change(|users| {
        if let Some(name) = names.iter().find(|name| users.holders(name).next().is_some()) {
            return Err(ReplyError::new(format!(
                "ERR Role '{}' is assigned to one or more users. Remove it from them first.",
                shown(name)
            )));
        }
        Ok(names.iter().filter(|name| users.remove_role(name)).count())
    })?;
    cx.reply().integer(removed as i64);
    Ok(())
}

fn roles(cx: &mut Context<'_>, _args: &[&[u8]], _row: &Row) -> Result {
    let roles = Vec::from_iter(cx.engine.acl.users().roles().cloned());
    write_names(&mut cx.reply(), roles.iter().map(|role| role.name()));
    Ok(())
}

fn getrole(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    let users = cx.engine.acl.users();
    let role = users.role(args[2]).cloned();
    let holders = Vec::from_iter(users.holders(args[2]).cloned());
    drop(users);

    let mut reply = cx.reply();
    let Some(role) = role else {
        reply.null();
        return Ok(());
    };
    reply.map(6);
    describe_permissions(role.permissions(), true, &mut reply);
    reply.bulk("users");
    write_names(&mut reply, holders.iter().map(|user| &*user.name));
    Ok(())
}

fn write_names<'a>(reply: &mut Reply<'_>, names: impl ExactSizeIterator<Item = &'a [u8]>) {
    reply.array(names.len());
    for name in names {
        reply.bulk(name);
    }
}

/// Formats an ACL rule for an error message, truncated at the first NUL as in Redis and Valkey.
fn shown(rule: &[u8]) -> String {
    let rule = rule.split(|byte| *byte == 0).next().unwrap_or_default();
    String::from_utf8_lossy(rule).into_owned()
}

fn deluser(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    let names = &args[2..];
    if names.contains(&&b"default"[..]) {
        return Err(ReplyError::fixed("ERR The 'default' user cannot be removed"));
    }
    let removed: Vec<_> =
        cx.engine.acl.change(|users| names.iter().filter_map(|name| users.remove(name)).collect());
    acl::close_clients_of(cx, |name| removed.iter().any(|user| *user.name == *name));
    cx.reply().integer(removed.len() as i64);
    Ok(())
}

fn list(cx: &mut Context<'_>, _args: &[&[u8]], _row: &Row) -> Result {
    let compat = cx.runtime().settings.compat;
    let lines = cx.engine.acl.users().lines(compat);
    let mut reply = cx.reply();
    reply.array(lines.len());
    for line in &lines {
        reply.bulk(line);
    }
    Ok(())
}

fn users(cx: &mut Context<'_>, _args: &[&[u8]], _row: &Row) -> Result {
    let users = Vec::from_iter(cx.engine.acl.users().iter().cloned());
    write_names(&mut cx.reply(), users.iter().map(|user| &*user.name));
    Ok(())
}

fn whoami(cx: &mut Context<'_>, _args: &[&[u8]], _row: &Row) -> Result {
    let name = cx.session.access.name();
    cx.reply().bulk(name);
    Ok(())
}

fn getuser(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    let user = cx.engine.acl.users().find(args[2]).cloned();
    let compat = cx.runtime().settings.compat;
    let mut reply = cx.reply();
    match user {
        Some(user) => describe(&user, compat, &mut reply),
        None => reply.null(),
    }
    Ok(())
}

fn describe(user: &User, compat: Compat, reply: &mut Reply<'_>) {
    // Database permissions are a Valkey 9.1 feature. Other modes show them only if restricted.
    let limited = user.all_selectors().any(|selector| !selector.has_all_databases());
    let databases = compat == Compat::Valkey9 || limited;
    // No server that `compat` names has roles, so they too are shown only if they are in use.
    let has_roles = !user.roles().is_empty();
    reply.map(6 + usize::from(databases) + usize::from(has_roles));
    reply.bulk("flags");
    let flags = user.flags(compat);
    reply.set(flags.len());
    for flag in &flags {
        reply.bulk(flag);
    }
    reply.bulk("passwords");
    reply.array(user.passwords().len());
    for digest in user.passwords() {
        reply.bulk(digest.to_string());
    }
    describe_permissions(user, databases, reply);
    if has_roles {
        reply.bulk("roles");
        write_names(reply, user.roles().iter().map(|role| role.name()));
    }
}

fn describe_permissions(user: &User, databases: bool, reply: &mut Reply<'_>) {
    describe_selector(user.root(), databases, reply);
    reply.bulk("selectors");
    reply.array(user.selectors().len());
    for selector in user.selectors() {
        reply.map(3 + usize::from(databases));
        describe_selector(selector, databases, reply);
    }
}

fn describe_selector(selector: &Selector, databases: bool, reply: &mut Reply<'_>) {
    reply.bulk("commands");
    reply.bulk(selector.commands_text());
    reply.bulk("keys");
    reply.bulk(selector.keys_text());
    reply.bulk("channels");
    reply.bulk(selector.channels_text());
    if databases {
        reply.bulk("databases");
        reply.bulk(selector.databases_text());
    }
}

fn dryrun(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    let missing = |what: &str, name: &[u8]| {
        let name = String::from_utf8_lossy(name);
        ReplyError::new(format!("ERR {what} '{name}' not found"))
    };
    let user = cx.engine.acl.users().find(args[2]).cloned();
    let user = user.ok_or_else(|| missing("User", args[2]))?;
    let command = &args[3..];
    let row = cx.engine.registry.resolve(command).filter(|row| {
        let names_none = !row.subcommands.is_empty() && command.len() > 1 && row.spec.arity != -1;
        !names_none
    });
    let row = row.ok_or_else(|| missing("Command", command[0]))?;
    if !row.spec.accepts(command.len()) {
        return Err(wrong_arity(&row.full_name));
    }
    match acl::dry_run(cx, &user, row, command) {
        None => cx.reply().ok(),
        Some(text) => cx.reply().bulk(text),
    }
    Ok(())
}

fn genpass(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    const MOST: usize = 4096;
    let bits = match args[2..] {
        [] => 256,
        [bits] => {
            let bits = parse_i64(bits).ok_or(NOT_INTEGER)?;
            usize::try_from(bits).ok().filter(|bits| (1..=MOST).contains(bits)).ok_or(
                ReplyError::fixed(
                    "ERR ACL GENPASS argument must be the number of bits for the output password, a \
                     positive number up to 4096",
                ),
            )?
        }
        _ => return Err(too_many(args)),
    };
    let mut random = [0; MOST / 8];
    ochre_os::random::fill(&mut random)
        .map_err(|_| ReplyError::fixed("ERR the system has no random numbers"))?;
    cx.reply().bulk(password::digits(&random, bits));
    Ok(())
}

fn log(cx: &mut Context<'_>, args: &[&[u8]], _row: &Row) -> Result {
    let most = match args[2..] {
        [] => 10,
        [word] if is(word, "reset") => {
            cx.engine.acl.log().clear();
            cx.reply().ok();
            return Ok(());
        }
        [count] => parse_i64(count).ok_or(NOT_INTEGER)?,
        _ => return Err(too_many(args)),
    };

    let entries = cx.engine.acl.log().newest(usize::try_from(most).unwrap_or(0));
    let now = cx.worker.now.unix_ms;
    let numbered = cx.runtime().settings.compat != Compat::Redis70;

    let mut reply = cx.reply();
    reply.array(entries.len());
    for entry in entries {
        reply.map(if numbered { 10 } else { 7 });
        reply.bulk("count");
        reply.integer(entry.count as i64);
        reply.bulk("reason");
        reply.bulk(entry.reason.name());
        reply.bulk("context");
        reply.bulk(entry.context);
        reply.bulk("object");
        reply.bulk(&entry.object);
        reply.bulk("username");
        reply.bulk(&entry.username);
        reply.bulk("age-seconds");
        reply.double((now.as_millis() - entry.updated_ms) as f64 / 1000.0);
        reply.bulk("client-info");
        reply.bulk(&entry.client);
        if numbered {
            reply.bulk("entry-id");
            reply.integer(entry.id as i64);
            reply.bulk("timestamp-created");
            reply.integer(entry.created_ms);
            reply.bulk("timestamp-last-updated");
            reply.integer(entry.updated_ms);
        }
    }
    Ok(())
}

/// The error for ACL LOAD and ACL SAVE when no ACL file is configured.
fn no_file(cx: &Context<'_>) -> ReplyError {
    ReplyError::fixed(match cx.runtime().settings.compat {
        Compat::Valkey9 => {
            "ERR This instance is not configured to use an ACL file. You may want to specify users \
             via the ACL SETUSER command and then issue a CONFIG REWRITE (assuming you have a \
             configuration file set) in order to store users in the configuration."
        }
        _ => {
            "ERR This Redis instance is not configured to use an ACL file. You may want to specify \
             users via the ACL SETUSER command and then issue a CONFIG REWRITE (assuming you have a \
             Redis configuration file set) in order to store users in the Redis configuration."
        }
    })
}

fn load(cx: &mut Context<'_>, _args: &[&[u8]], _row: &Row) -> Result {
    let Some(path) = cx.runtime().settings.aclfile.clone() else { return Err(no_file(cx)) };
    let loaded = acl::load_file(cx.engine, &path, &cx.runtime().settings);
    let old = loaded.map_err(|error| match error {
        acl::LoadError::File(errors) => ReplyError::new(format!(
            "ERR {errors}WARNING: ACL errors detected, no change to the previously active ACL \
             rules was performed"
        )),
        other => ReplyError::new(format!("ERR {other}")),
    })?;
    if cx.runtime().settings.compat <= Compat::Redis72 {
        // Redis up to 7.2 closes all clients that are not the default user's.
        acl::close_clients_of(cx, |name| name != b"default");
    } else {
        let now: Vec<_> = cx.engine.acl.users().iter().cloned().collect();
        acl::close_clients_of(cx, |name| !now.iter().any(|user| *user.name == *name));
        for user in now {
            if old.find(&user.name).is_some_and(|old| !user.keeps_channels_of(old)) {
                acl::close_listeners_of(cx, &user);
            }
        }
    }
    cx.reply().ok();
    Ok(())
}

fn save(cx: &mut Context<'_>, _args: &[&[u8]], _row: &Row) -> Result {
    let settings = &cx.runtime().settings;
    let Some(path) = settings.aclfile.clone() else { return Err(no_file(cx)) };
    let text = cx.engine.acl.users().file_text(settings.compat);
    if let Err(error) = cx.engine.host.replace_file(&path, &text) {
        cx.engine.host.log(&format!("Failed to write ACL file '{}': {error}", path.display()));
        return Err(ReplyError::fixed(
            "ERR There was an error trying to save the ACLs. Please check the server logs for more \
             information",
        ));
    }
    cx.reply().ok();
    Ok(())
}
