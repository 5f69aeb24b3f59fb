//! Authentication, ACL checks and the error texts for denied commands.
//!
//! Users are behind one mutex (a leaf) and are immutable; a change replaces one and raises the
//! version. A session keeps its user and the version it saw: each command compares the two with one
//! atomic load. Only restricted users need a per-command check.
//!
//! Deleting a user sends a kill message to each of its clients. A client that sends a command
//! before the message arrives is refused and disconnected.
//!
//! Source: behaviour and texts of Redis 7.0, Redis 7.2 and Valkey 9.1, by `compat`.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use ochre_acl::Grant;
use ochre_acl::file::{FileError, LineError, declares_default};
use ochre_acl::{Denied, Digest, Entry, Reason, Request, User, Users};
use ochre_base::clock::Now;
use ochre_command::keys::patterns;
use ochre_command::{ReplyError, Result};
use ochre_config::{Compat, Settings, table};
use ochre_keyspace::shard::Waiter;
use ochre_pubsub::Kind;

use crate::actions::client_filter::describe;
use crate::actions::leave::kill;
use crate::actions::pubsub;
use crate::actions::slowlog::{NAME_BYTES, shortened};
use crate::context::Context;
use crate::engine::Engine;
use crate::session::{Access, Session};
use crate::state::acl::{context, outer, set_password};
use crate::state::clients::{ClientInfo, FLAG_UNAUTHENTICATED};
use crate::state::registry::Row;
use crate::worker::Worker;

/// The error for a failed login, whatever the reason.
pub(crate) const WRONG_PASSWORD: ReplyError =
    ReplyError::fixed("WRONGPASS invalid username-password pair or user is disabled.");
/// Maximum bytes of a key, and of the client's description, in the ACL log.
const OBJECT_BYTES: usize = 4096;

/// Resets a session to the user `default`, which may require a login. The session is rechecked
/// before its next command if anything has changed since its last check.
pub fn admit(engine: &Engine, session: &mut Session) {
    let version = session.access.version;
    session.access = Access::default();
    session.info.change_names(|names| names.user = None);
    renew(engine, session);
    session.access.version = version;
}

/// Reloads the session's user. Returns false if the user was deleted.
fn renew(engine: &Engine, session: &mut Session) -> bool {
    let access = &mut session.access;
    let users = engine.acl.users();
    // Read under the lock, so that the version matches the users.
    access.version = engine.acl.version();

    let default = users.find(b"default");
    let needs_no_login = default.is_some_and(|user| user.is_open());
    let user = match &access.user {
        None => {
            access.logged_in = needs_no_login;
            default.cloned()
        }
        // A user that was deleted and created again has another ID, and is not this one.
        Some(old) => users.find(&old.name).filter(|user| user.id == old.id).cloned(),
    };
    drop(users);

    let exists = user.is_some();
    access.unrestricted = user.as_ref().is_some_and(|user| user.is_unrestricted());
    access.authenticated = exists && (access.logged_in || needs_no_login);
    if exists {
        access.user = user;
    }

    session.authenticated = access.authenticated;
    session.info.set_flag(FLAG_UNAUTHENTICATED, !access.authenticated);
    exists
}

/// Updates the session's permissions. If its user was deleted, the connection is closed.
#[cold]
pub(crate) fn refresh(cx: &mut Context<'_>) {
    if !renew(cx.engine, cx.session) {
        cx.session.close_after_reply = true;
    }
}

/// Authenticates the session for AUTH or HELLO AUTH. `word` is the command name as sent.
pub(crate) fn log_in(cx: &mut Context<'_>, name: &[u8], password: &[u8], word: &[u8]) -> Result {
    let Some(user) = find_user(cx.engine, name, password) else {
        let context = source(cx);
        note(cx, Reason::Auth, context, word, name);
        return Err(WRONG_PASSWORD);
    };
    become_user(cx.session, user);
    end_forbidden_subscriptions(cx);
    Ok(())
}

fn find_user(engine: &Engine, name: &[u8], password: &[u8]) -> Option<Arc<User>> {
    // Hash for unknown users too, so that timing does not reveal which users exist.
    let digest = Digest::of(password);
    engine.acl.users().find(name).filter(|user| user.accepts(&digest)).cloned()
}

/// Checks a login to the console from `addr`. The ACL log records a failure, as it does for AUTH.
pub fn log_in_browser(
    engine: &Engine,
    addr: &str,
    name: &[u8],
    password: &[u8],
) -> Option<Arc<User>> {
    let user = find_user(engine, name, password);
    if user.is_none() {
        let info = ClientInfo { addr: addr.to_owned(), ..ClientInfo::internal() };
        info.change_names(|names| names.name = "console".to_owned());
        let now = engine.host.now();
        let runtime = engine.runtime();
        let denial =
            Denial { reason: Reason::Auth, context: "toplevel", object: b"AUTH", username: name };
        log_denial(engine, &info, now, &runtime.settings, denial);
    }
    user
}

/// Ends the subscriptions that the session's new user may not have. They would otherwise survive
/// the change of user.
fn end_forbidden_subscriptions(cx: &mut Context<'_>) {
    let Some(user) = cx.session.access.user.clone() else { return };
    for kind in [Kind::Channel, Kind::Pattern, Kind::Shard] {
        let names = cx.session.subscriptions.as_ref().map(|held| held.names(kind));
        for name in names.unwrap_or_default() {
            if !user.may_listen(&name, kind == Kind::Pattern) {
                pubsub::unsubscribe(cx.engine, cx.session, kind, &name);
            }
        }
    }
}

/// Assigns an authenticated user to a session. The cached version is unchanged, so that the checks
/// before the next command still notice a kill or pause.
pub fn become_user(session: &mut Session, user: Arc<User>) {
    session.info.change_names(|names| names.user = Some(user.name.clone()));
    session.access = Access {
        version: session.access.version,
        unrestricted: user.is_unrestricted(),
        authenticated: true,
        logged_in: true,
        user: Some(user),
    };
    session.authenticated = true;
    session.info.set_flag(FLAG_UNAUTHENTICATED, false);
}

/// Logs a new session in as the first enabled user that its TLS certificate names, and returns that
/// name. Without a match the session stays `default`, and the ACL log records the first name.
pub fn admit_certified(
    engine: &Engine,
    session: &mut Session,
    names: &[Vec<u8>],
    worker: &Worker,
) -> Option<Vec<u8>> {
    let user = {
        let users = engine.acl.users();
        let mut known = names.iter().filter_map(|name| users.find(name));
        known.find(|user| user.is_enabled()).cloned()
    };
    if let Some(user) = user {
        let name = user.name.to_vec();
        become_user(session, user);
        return Some(name);
    }
    let name = names.first().map_or(&b""[..], Vec::as_slice);
    let denial =
        Denial { reason: Reason::TlsCert, context: "toplevel", object: b"", username: name };
    log_denial(engine, &session.info, worker.now, &worker.runtime.settings, denial);
    None
}

/// The context of a denied command, for the ACL log.
fn source(cx: &Context<'_>) -> &'static str {
    if cx.session.multi.is_some() { "multi" } else { "toplevel" }
}

/// Whether the session's user may run a command.
fn verdict(cx: &Context<'_>, row: &Row, args: &[&[u8]]) -> std::result::Result<(), Denied> {
    let Some(user) = cx.session.access.user() else { return Err(Denied::Command) };
    user.check(&request(cx, row, args))
}

fn request<'a>(cx: &Context<'_>, row: &'a Row, args: &'a [&'a [u8]]) -> Request<'a> {
    request_of(cx.engine, cx.worker, cx.session, row, args)
}

fn request_of<'a>(
    engine: &Engine,
    worker: &Worker,
    session: &Session,
    row: &'a Row,
    args: &'a [&'a [u8]],
) -> Request<'a> {
    let outer = outer(engine.registry, row);
    let db = session.multi.as_ref().and_then(|multi| multi.db).unwrap_or(session.db);
    let databases = worker.runtime.databases.into();
    Request { row: outer.id, spec: &row.spec, args, db: db.into(), databases }
}

/// The rights of a session's user during one command; `None` if the user has all rights.
#[inline]
pub(crate) fn grant<'a>(
    engine: &Engine,
    worker: &Worker,
    session: &'a Session,
    row: &'a Row,
    args: &'a [&'a [u8]],
) -> Option<Grant<'a>> {
    let user = session
        .access
        .user
        .as_deref()
        .filter(|_| !session.access.unrestricted && !worker.runs_part())?;
    Some(Grant { user, request: request_of(engine, worker, session, row, args) })
}

fn reason(denied: Denied) -> Reason {
    match denied {
        Denied::Command => Reason::Command,
        Denied::Database(_) => Reason::Database,
        Denied::Key(_) => Reason::Key,
        Denied::Channel(_) => Reason::Channel,
    }
}

fn object<'a>(denied: Denied, row: &'a Row, args: &[&'a [u8]]) -> &'a [u8] {
    match denied {
        Denied::Command => row.full_name.as_bytes(),
        Denied::Database(at) | Denied::Key(at) | Denied::Channel(at) => args[at],
    }
}

/// Records an ACL denial for the session's user.
#[cold]
fn note_denied(cx: &Context<'_>, denied: Denied, row: &Row, args: &[&[u8]], context: &'static str) {
    let name = cx.session.access.name();
    let row = outer(cx.engine.registry, row);
    let object = match denied {
        Denied::Database(0) => row.full_name.as_bytes(),
        _ => object(denied, row, args),
    };
    note(cx, reason(denied), context, object, &name);
}

#[cold]
fn note(cx: &Context<'_>, reason: Reason, context: &'static str, object: &[u8], username: &[u8]) {
    let denial = Denial { reason, context, object, username };
    log_denial(cx.engine, &cx.session.info, cx.worker.now, &cx.runtime().settings, denial);
}

/// A denied access, as the ACL log records it.
#[derive(Clone, Copy)]
struct Denial<'a> {
    reason: Reason,
    /// The command's context: `toplevel`, `multi` or `lua`.
    context: &'static str,
    /// The command, key, channel or database that was denied.
    object: &'a [u8],
    username: &'a [u8],
}

/// Counts a denial and adds it to the ACL log.
#[cold]
fn log_denial(
    engine: &Engine,
    info: &ClientInfo,
    now: Now,
    settings: &Settings,
    denial: Denial<'_>,
) {
    let Denial { reason, context, object, username } = denial;
    let acl = &engine.acl;
    acl.denied[reason as usize].fetch_add(1, Ordering::Relaxed);

    let mut client = String::new();
    describe(engine, info, now.steady_ms.second(), &mut client);
    let now = now.unix_ms;

    let entry = Entry {
        count: 1,
        reason,
        context,
        object: object[..object.len().min(OBJECT_BYTES)].to_vec(),
        username: username[..username.len().min(NAME_BYTES)].to_vec(),
        client: shortened(client.trim_end(), OBJECT_BYTES).to_owned(),
        id: 0,
        created_ms: now.as_millis(),
        updated_ms: now.as_millis(),
    };
    acl.log().note(entry, settings.acl_log_max);
}

/// Checks a restricted user's permissions before a command runs.
#[cold]
pub(crate) fn check(cx: &mut Context<'_>, row: &Row, args: &[&[u8]]) -> Result {
    if let Err(denied) = verdict(cx, row, args) {
        let context = source(cx);
        cx.session.info.last_row.store(row.id + 1, Ordering::Relaxed);
        note_denied(cx, denied, row, args, context);
        let text = words_for(cx, denied, row);
        return Err(ReplyError::new(format!("NOPERM {text}")));
    }
    // In a transaction this check fails at EXEC, not when the command is queued.
    if cx.session.multi.is_none() { check_sort(cx, row, args) } else { Ok(()) }
}

/// Whether a blocked client may still be served after an ACL change. If not, the element stays for
/// the next waiter.
#[cold]
pub(crate) fn still_allows(
    engine: &Engine,
    waiter: &Waiter,
    row: &Row,
    args: &[&[u8]],
    compat: Compat,
) -> Result {
    let info = engine
        .clients
        .by_id(waiter.recipient.id())
        .ok_or(ReplyError::fixed("ERR the client has gone"))?;
    let name = info.user();
    let user = engine.acl.users().find(&name).cloned();
    let row = outer(engine.registry, row);
    let db = waiter.command.db.into();
    let databases = engine.runtime().databases.into();
    let request = Request { row: row.id, spec: &row.spec, args, db, databases };
    let denied = user.map_or(Err(Denied::Command), |user| user.check(&request));
    denied
        .map_err(|denied| ReplyError::new(format!("NOPERM {}", words(compat, &name, denied, row))))
}

/// The denial text for the session's user, without the error code.
fn words_for(cx: &Context<'_>, denied: Denied, row: &Row) -> String {
    let row = outer(cx.engine.registry, row);
    words(cx.runtime().settings.compat, &cx.session.access.name(), denied, row)
}

/// The denial text for user `name` in this compatibility mode, without the error code.
fn words(compat: Compat, name: &[u8], denied: Denied, row: &Row) -> String {
    let is_redis_70 = compat == Compat::Redis70;
    match denied {
        Denied::Command if is_redis_70 => {
            format!("this user has no permissions to run the '{}' command", row.full_name)
        }
        Denied::Command => {
            let name = String::from_utf8_lossy(name);
            format!("User {name} has no permissions to run the '{}' command", row.full_name)
        }
        Denied::Key(_) if is_redis_70 => {
            "this user has no permissions to access one of the keys used as arguments".to_owned()
        }
        Denied::Key(_) => "No permissions to access a key".to_owned(),
        Denied::Channel(_) if is_redis_70 => {
            "this user has no permissions to access one of the channels used as arguments"
                .to_owned()
        }
        Denied::Channel(_) => "No permissions to access a channel".to_owned(),
        Denied::Database(_) => "No permissions to access database".to_owned(),
    }
}

/// Checks a queued command again at EXEC, because the rules may have changed.
#[cold]
pub(crate) fn check_again(cx: &mut Context<'_>, row: &Row, args: &[&[u8]]) -> Result {
    let Err(denied) = verdict(cx, row, args) else { return check_sort(cx, row, args) };
    note_denied(cx, denied, row, args, "multi");
    let reason = match denied {
        Denied::Command => "no permission to execute the command or subcommand",
        Denied::Key(_) => "no permission to touch the specified keys",
        Denied::Channel(_) => "no permission to access one of the channels used as arguments",
        Denied::Database(_) => "no permission",
    };
    Err(ReplyError::new(format!(
        "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC \
         call. This command is no longer allowed for the following reason: {reason}"
    )))
}

/// Checks a command that a script calls.
#[cold]
pub(crate) fn check_in_script(cx: &mut Context<'_>, row: &Row, args: &[&[u8]]) -> Result {
    let Err(denied) = verdict(cx, row, args) else { return check_sort(cx, row, args) };
    note_denied(cx, denied, row, args, "lua");
    if cx.runtime().settings.compat != Compat::Redis70 {
        let text = words_for(cx, denied, row);
        return Err(ReplyError::new(format!("ERR ACL failure in script: {text}")));
    }
    Err(ReplyError::fixed(match denied {
        Denied::Command => "ERR The user executing the script can't run this command or subcommand",
        Denied::Key(_) => {
            "ERR The user executing the script can't access at least one of the keys mentioned in \
             the command arguments"
        }
        Denied::Channel(_) => {
            "ERR The user executing the script can't publish to the channel mentioned in the command"
        }
        Denied::Database(_) => "ERR ACL failure in script: No permissions to access database",
    }))
}

/// Whether the session's user may run a command, without logging a denial. For `acl_check_cmd` in
/// scripts.
pub(crate) fn may_run(cx: &Context<'_>, row: &Row, args: &[&[u8]]) -> bool {
    cx.session.access.unrestricted || verdict(cx, row, args).is_ok()
}

/// The denial text of ACL DRYRUN; `None` if `user` may run the command.
pub(crate) fn dry_run(cx: &Context<'_>, user: &User, row: &Row, args: &[&[u8]]) -> Option<Vec<u8>> {
    let denied = user.check(&request(cx, row, args)).err()?;
    let who = match cx.runtime().settings.compat {
        Compat::Redis70 => "This user".to_owned(),
        _ => format!("User {}", String::from_utf8_lossy(&user.name)),
    };
    let object = object(denied, outer(cx.engine.registry, row), args);
    let object = String::from_utf8_lossy(object);
    let text = match denied {
        Denied::Command => format!("run the '{object}' command"),
        Denied::Key(_) => format!("access the '{object}' key"),
        Denied::Channel(_) => format!("access the '{object}' channel"),
        Denied::Database(_) => format!("access database {object}"),
    };
    Some(format!("{who} has no permissions to {text}").into_bytes())
}

/// Checks SORT's BY and GET. They read keys that no key spec names, so they need read access to all
/// keys.
fn check_sort(cx: &Context<'_>, row: &Row, args: &[&[u8]]) -> Result {
    let Some(&(option, _)) = patterns(&row.spec, args).first() else { return Ok(()) };
    let user = cx.session.access.user();
    if user.is_some_and(|user| user.reads_everything(&request(cx, row, args))) {
        return Ok(());
    }
    Err(ReplyError::new(format!(
        "ERR {option} option of SORT denied due to insufficient ACL permissions."
    )))
}

/// Disconnects the clients whose user name satisfies `chosen`.
pub(crate) fn close_clients_of(cx: &mut Context<'_>, chosen: impl Fn(&[u8]) -> bool) {
    let all = cx.engine.clients.all().into_iter();
    kill(cx, all.filter(|info| chosen(&info.user())));
}

/// Disconnects the user's clients that are subscribed to channels now forbidden.
pub(crate) fn close_listeners_of(cx: &mut Context<'_>, user: &User) {
    let mut suspects = BTreeSet::new();
    for kind in [Kind::Channel, Kind::Pattern, Kind::Shard] {
        cx.engine.channels.each(kind, |name, subscribers| {
            if !user.may_listen(name, kind == Kind::Pattern) {
                suspects.extend(subscribers.keys().copied());
            }
        });
    }
    let clients = &cx.engine.clients;
    let listeners = suspects.into_iter().filter_map(|client| clients.by_id(client));
    kill(cx, listeners.filter(|info| *info.user() == *user.name));
}

/// The reason why the users could not be loaded.
#[derive(Debug)]
pub enum LoadError {
    /// The ACL file at this path cannot be read.
    Read(PathBuf, io::Error),
    /// The ACL file has errors.
    File(FileError),
    /// A `user` line of the configuration has an error.
    Line(LineError),
    /// `requirepass` is set, but the user `default` is declared with `nopass`.
    PasswordIgnored,
}

impl std::fmt::Display for LoadError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Read(path, error) => {
                // Redis prints the system's message without the error number that Rust appends.
                let reason = error.to_string();
                let reason = reason.split(" (os error").next().unwrap_or_default();
                write!(f, "Error loading ACLs, opening file '{}': {reason}", path.display())
            }
            Self::File(error) => error.fmt(f),
            Self::Line(error) => f.write_str(&error.message),
            Self::PasswordIgnored => f.write_str(
                "requirepass is set, but the line 'user default' has nopass, which would let everybody \
                 in. Replace nopass with the password, or remove requirepass",
            ),
        }
    }
}

impl std::error::Error for LoadError {}

/// Replaces all users by those of an ACL file, and returns the old ones. An error changes nothing.
pub(crate) fn load_file(
    engine: &Engine,
    path: &Path,
    settings: &Settings,
) -> std::result::Result<Users, LoadError> {
    let text = engine.host.read_file(path).map_err(|error| LoadError::Read(path.into(), error))?;
    let shown = path.display().to_string();
    let context = context(engine.registry, settings);
    let password = requirepass(engine);
    engine.acl.change(|users| {
        let mut new = Users::parse_file(&text, &shown, users, context).map_err(LoadError::File)?;
        if !declares_default(&text) {
            set_password(&mut new, &password, context);
        }
        check_closed(&new, &password)?;
        Ok(std::mem::replace(users, new))
    })
}

/// Loads the users from the ACL file at startup, or else from the configuration.
pub fn load_at_start(engine: &Engine, settings: &Settings) -> std::result::Result<(), LoadError> {
    if let Some(path) = &settings.aclfile {
        load_file(engine, path, settings)?;
        return Ok(());
    }
    let lines = engine.config.lock().users().to_vec();
    let context = context(engine.registry, settings);
    let password = requirepass(engine);
    engine.acl.change(|users| {
        users.add_lines(&lines, context).map_err(LoadError::Line)?;
        check_closed(users, &password)
    })
}

/// The value of `requirepass` itself. The passwords of `requirepass-file` overrule every declaration.
fn requirepass(engine: &Engine) -> Vec<u8> {
    engine.config.lock().text(const { table::id("requirepass") }).to_vec()
}

/// Refuses users that leave the server open although the operator has set a password.
fn check_closed(users: &Users, password: &[u8]) -> std::result::Result<(), LoadError> {
    if users.is_open() && !password.is_empty() { Err(LoadError::PasswordIgnored) } else { Ok(()) }
}
