//! The console's server side: its files, logins, and the relay of commands.
//!
//! The page sends commands and receives replies in RESP, so names and values stay binary-safe. Each
//! request gets a connection of its own ([`crate::sockets::guest`]), as the session's ACL user. There is
//! no other way from the page to the data.
//!
//! | path | body | response |
//! |---|---|---|
//! | `POST /api/login` | user and password, as one RESP array | the two halves of the token |
//! | `POST /api/session` | | the user, the label, and the seconds left for changes |
//! | `POST /api/commands` | commands | their replies, and the `+OK` of QUIT |
//! | `POST /api/listen` | commands | their replies and messages, for up to a minute |
//! | `POST /api/directives` | | each directive's name, default, description, and whether it is fixed or secret |
//! | `POST /api/allow-changes`, `/api/forbid-changes`, `/api/logout` | | |
//!
//! `ochre_console::guard` has the rules on hosts, origins and sessions.

use std::sync::Arc;

use ochre_acl::User;
use ochre_base::clock::SteadyTime;
use ochre_command::spec::{Flags, Special};
use ochre_config::Config;
use ochre_config::snapshot::WebPort;
use ochre_config::table::Id;
use ochre_console::assets;
use ochre_console::guard::{self, Attempts, Sessions};
use ochre_console::http::{RESP, Request, Response};
use ochre_engine::actions::acl;
use ochre_engine::engine::Engine;
use ochre_engine::state::registry::{Row, Run};
use ochre_resp::parse::{ReplyLimits, ReplyParser, Value};
use ochre_resp::{Protocol, Reply, push_command};

use super::{Answer, Peer, Site, Unprotected};
use crate::process::reason;
use crate::sockets::guest::{Entrance, Guest};

/// Whether the console refuses a command, because it would change the connection's user, or turn the
/// connection into a link between servers.
fn is_refused(row: &Row) -> bool {
    row.spec.flags.contains(Flags::NO_AUTH)
        || matches!(row.spec.special, Special::Sync | Special::ClusterSyncslots)
}

/// The site of `console-port`.
#[derive(Debug)]
pub(crate) struct Console {
    engine: &'static Engine,
    entrance: &'static dyn Entrance,
    sessions: Sessions<Arc<User>>,
    attempts: Attempts,
}

impl Site for Console {
    const NAME: &'static str = "console";
    const PATH: &'static str = "/";
    const BODY_MAX: usize = 1 << 20;

    fn may_be_public(&self, port: &WebPort) -> Result<(), Unprotected> {
        if !port.has_tls {
            Err(Unprotected::NoTls)
        } else if self.engine.acl.needs_no_password() {
            Err(Unprotected::NoPassword)
        } else {
            Ok(())
        }
    }

    fn answer(&mut self, request: &Request<'_>, peer: &Peer) -> Answer {
        self.route(request, peer).unwrap_or_else(Answer::Whole)
    }
}

impl Console {
    pub(crate) fn new(engine: &'static Engine, entrance: &'static dyn Entrance) -> Self {
        Self { engine, entrance, sessions: Sessions::default(), attempts: Attempts::default() }
    }

    fn route(&mut self, request: &Request<'_>, peer: &Peer) -> Result<Answer, Response> {
        let engine = self.engine;
        let runtime = self.engine.runtime();
        let host = guard::check_host(request, &runtime.settings.web.console_hosts)?;
        // A proxy on this machine makes every browser look local, but passes on its host.
        let is_local = peer.is_local && guard::is_loopback(host) && !guard::is_forwarded(request);
        if !is_local && engine.acl.needs_no_password() {
            let why = "The user default has no password, so the console serves only this machine.";
            return Err(Response::text(403, why));
        }

        let Some(action) = request.path.strip_prefix("/api/") else {
            return Ok(Answer::Whole(assets::serve(request)));
        };
        guard::check_origin(request)?;

        let now_ms = engine.host.now().steady_ms;
        let cookie = guard::Cookie::new(runtime.settings.web.console.port, peer.has_tls);
        if action == "login" {
            let user = self.log_in(request, peer, now_ms)?;
            let mut random = [0; 32];
            ochre_os::random::fill(&mut random)
                .map_err(|_| Response::text(500, "The system gave no random bytes."))?;
            let token = self.sessions.begin(Arc::clone(&user), &user.name, random, now_ms);
            return Ok(Answer::Whole(cookie.hand_over(&token)));
        }

        // Any change of a user replaces its value, so this comparison notices new rules too.
        let is_current = |user: &Arc<User>| {
            engine.acl.users().find(&user.name).is_some_and(|it| Arc::ptr_eq(it, user))
        };
        let token = cookie.token(request).unwrap_or_default();
        let Some(session) = self.sessions.find(&token, now_ms, is_current) else {
            // The page asks for its session at every start, and a 401 would show as an error.
            let text = if engine.acl.needs_no_password() { "open" } else { "login" };
            return Err(Response::text(if action == "session" { 200 } else { 401 }, text));
        };

        let mut body = Vec::new();
        let mut reply = Reply::new(&mut body, Protocol::Resp3);
        match action {
            "commands" | "listen" => {
                let mut commands =
                    screen(engine, request.body, session.changes_left_ms(now_ms) > 0)?;
                if action == "commands" {
                    // The server then closes the connection, which ends the response.
                    push_command(&mut commands, &["QUIT"]);
                }
                let addresses = peer.addresses.clone();
                let user = Arc::clone(&session.user);
                let stream =
                    self.entrance.connect(Guest { name: "console", addresses, is_local, user });
                return Ok(Answer::Relay(
                    stream.map_err(|error| Response::text(503, &reason(&error)))?,
                    commands,
                ));
            }
            "session" | "allow-changes" | "forbid-changes" => {
                if action != "session" {
                    session.allow_changes(action == "allow-changes", now_ms);
                }
                reply.array(3);
                reply.bulk(&session.user.name);
                reply.bulk(&runtime.settings.web.console_label);
                reply.integer(session.changes_left_ms(now_ms) / 1000);
            }
            "directives" => directives(&self.engine.config.lock(), &mut reply),
            "logout" => {
                self.sessions.end(&token);
                return Ok(Answer::Whole(Response::text(200, "ok").with_cookie(cookie.clear())));
            }
            _ => return Err(Response::text(404, "There is no such path.")),
        }
        Ok(Answer::Whole(Response::new(200, RESP, body)))
    }

    fn log_in(
        &mut self,
        request: &Request<'_>,
        peer: &Peer,
        now_ms: SteadyTime,
    ) -> Result<Arc<User>, Response> {
        let addr = &peer.addresses.0;
        self.attempts.check(addr, now_ms)?;
        let words = commands(request.body)?.pop().unwrap_or_default();
        let [name, password] = &words[..] else {
            return Err(Response::text(400, "A login has two words."));
        };
        acl::log_in_browser(self.engine, addr, name, password).ok_or_else(|| {
            self.attempts.failed(addr, now_ms);
            Response::text(403, "The user or the password is wrong, or the user is disabled.")
        })
    }
}

/// Parses a body into commands.
fn commands(mut body: &[u8]) -> Result<Vec<Vec<Vec<u8>>>, Response> {
    let invalid = || Response::text(400, "The body is not a list of RESP commands.");
    let limits =
        ReplyLimits { bulk_bytes: body.len() as u64, elements: body.len() as u64, depth: 1 };
    let mut parser = ReplyParser::new(limits);
    let mut commands = Vec::new();
    while !body.is_empty() {
        let Ok((taken, Some(Value::Array(items)))) = parser.next(body) else {
            return Err(invalid());
        };
        let word = |item| if let Value::Bulk(bytes) = item { Some(bytes) } else { None };
        commands.push(items.into_iter().map(word).collect::<Option<_>>().ok_or_else(invalid)?);
        body = &body[taken..];
    }
    Ok(commands)
}

/// Checks the commands of a body, and encodes them anew. The server therefore runs what was checked.
fn screen(engine: &Engine, body: &[u8], may_change: bool) -> Result<Vec<u8>, Response> {
    let mut screened = Vec::with_capacity(body.len());
    for command in commands(body)? {
        let args = Vec::from_iter(command.iter().map(Vec::as_slice));
        if let Some(row) = engine.registry.resolve_called(&args) {
            let name = row.full_name.replace('|', " ").to_uppercase();
            if is_refused(row) {
                return Err(Response::text(
                    403,
                    &format!("{name} is not available in the console."),
                ));
            } else if !may_change && !is_read_only(row, &args) {
                return Err(Response::text(423, &format!("{name} needs \"Allow changes\".")));
            }
        }
        push_command(&mut screened, &args);
    }
    Ok(screened)
}

fn is_read_only(row: &Row, args: &[&[u8]]) -> bool {
    let flags = row.spec.flags;
    match row.run {
        Run::Data => !flags.contains(Flags::WRITE),
        // Even a read-only script may call CLUSTER DELSLOTS, or run for ever.
        Run::Server if flags.contains(Flags::RUNS_SCRIPT) => false,
        Run::Server if flags.contains(Flags::READONLY) || row.spec.name == "help" => true,
        // The commands inside a transaction are screened like all others.
        Run::Server if ["multi", "exec", "discard"].contains(&row.spec.name) => true,
        // ACL LOG RESET.
        Run::Server
            if row.full_name == "acl|log"
                && args[args.len() - 1].eq_ignore_ascii_case(b"reset") =>
        {
            false
        }
        Run::Server => flags.contains(Flags::INSPECTS),
    }
}

fn directives(config: &Config, reply: &mut Reply<'_>) {
    let shown = Vec::from_iter(Id::all().filter(|id| !id.directive().hidden));
    reply.array(shown.len());
    for id in shown {
        let directive = id.directive();
        // Some defaults depend on the machine, or on `group-peers`.
        let default = config.default_value(id).show(directive.kind);
        reply.array(5);
        reply.bulk(directive.name);
        reply.bulk(&default);
        reply.bulk(directive.doc);
        reply.integer(directive.immutable.into());
        reply.integer(directive.sensitive.into());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inspection_commands_have_no_write_flags() {
        let changes = Flags::WRITE | Flags::MAY_REPLICATE | Flags::BARRIER;
        for row in ochre_engine::commands::table::standard().rows() {
            if row.spec.flags.contains(Flags::INSPECTS) {
                assert!(
                    !row.spec.flags.intersects(changes) && !is_refused(row),
                    "{}",
                    row.full_name
                );
            }
        }
    }
}
