//! The commands of `sentinel-port`. None of them changes anything but its own connection.
//!
//! There is no PUBLISH, and a subscription is only a name in its session. So the one message that a client
//! can get is this node's own `+switch-master`.

use std::collections::BTreeSet;

use ochre_acl::Digest;
use ochre_base::glob::{Case, matches};
use ochre_command::args::is;
use ochre_resp::{Protocol, Reply};

use super::report::View;

const SWITCH_CHANNEL: &[u8] = b"+switch-master";
/// Maximum number of channels and patterns of one client. A sentinel has about forty channels.
const SUBSCRIPTIONS_MAX: usize = 64;
/// Maximum length of the name of a channel, a pattern or a client, in bytes.
const NAME_MAX: usize = 256;

const NO_AUTH: &str = "NOAUTH Authentication required.";
const WRONG_PASSWORD: &str = "WRONGPASS invalid username-password pair or user is disabled.";
/// Some clients recognize this text, and go on without their password.
const NO_PASSWORD: &str = "ERR AUTH <password> called without any password configured for the default \
                           user. Are you sure your configuration is correct?";
/// redis-py goes on to the next sentinel after this code, but not after ERR or MASTERDOWN.
const NOT_READY: &str = "LOADING This node hears no leader now. Ask another node";
const UNKNOWN: &str = "ERR unknown command, or wrong number of arguments. This is sentinel-port, which \
                       only says where the primary is";

/// The result of a command. An error is the text of its reply.
pub(super) type Outcome = Result<(), &'static str>;

/// The state of one client between its commands.
#[derive(Debug)]
pub(super) struct Session {
    pub(super) id: i64,
    pub(super) is_logged_in: bool,
    pub(super) protocol: Protocol,
    /// The connection ends after its replies.
    pub(super) is_closing: bool,
    name: Vec<u8>,
    channels: BTreeSet<Vec<u8>>,
    patterns: BTreeSet<Vec<u8>>,
}

/// The two kinds of subscription.
#[derive(Debug, Clone, Copy)]
enum Kind {
    Channel,
    Pattern,
}

/// Runs one command, and writes its reply.
pub(super) fn run(session: &mut Session, view: &View<'_>, args: &[&[u8]], reply: &mut Reply<'_>) {
    let Some((name, args)) = args.split_first() else { return };
    if let Err(error) = session.run(view, &name.to_ascii_lowercase(), args, reply) {
        reply.error(error);
    }
}

impl Session {
    pub(super) fn new(id: i64, is_logged_in: bool) -> Self {
        Self {
            id,
            is_logged_in,
            protocol: Protocol::Resp2,
            is_closing: false,
            name: Vec::new(),
            channels: BTreeSet::new(),
            patterns: BTreeSet::new(),
        }
    }

    /// The approximate memory of the session's names, in bytes.
    pub(super) fn memory_bytes(&self) -> usize {
        self.channels.iter().chain(&self.patterns).chain([&self.name]).map(Vec::len).sum()
    }

    /// Writes `+switch-master` once for each subscription that matches it.
    pub(super) fn announce_switch(&self, message: &str, reply: &mut Reply<'_>) {
        let mut push = |words: &[&[u8]]| {
            reply.push(words.len());
            for word in words {
                reply.bulk(word);
            }
        };

        if self.channels.contains(SWITCH_CHANNEL) {
            push(&[b"message", SWITCH_CHANNEL, message.as_bytes()]);
        }
        for pattern in &self.patterns {
            if matches(pattern, SWITCH_CHANNEL, Case::Sensitive) {
                push(&[b"pmessage", pattern, SWITCH_CHANNEL, message.as_bytes()]);
            }
        }
    }

    /// The list of commands. `name` is in lower case.
    fn run(
        &mut self,
        view: &View<'_>,
        name: &[u8],
        args: &[&[u8]],
        reply: &mut Reply<'_>,
    ) -> Outcome {
        match (name, args) {
            // A web page can make a browser send commands in the body of an HTTP request.
            (b"post" | b"host:", _) => self.is_closing = true,
            (b"quit", _) => {
                self.is_closing = true;
                reply.ok();
            }
            (b"hello", _) => self.hello(view, args, reply)?,
            (b"auth", [_]) if view.settings.sentinel_port_password.is_empty() => Err(NO_PASSWORD)?,
            (b"auth", [password]) => {
                self.log_in(view, b"default", password).map(|()| reply.ok())?;
            }
            (b"auth", [user, password]) => {
                self.log_in(view, user, password).map(|()| reply.ok())?;
            }
            _ if !self.is_logged_in => Err(NO_AUTH)?,

            (b"ping", [] | [_]) => self.ping(args.first().copied(), reply),
            (b"subscribe", [_, ..]) => self.subscribe(Kind::Channel, args, reply)?,
            (b"psubscribe", [_, ..]) => self.subscribe(Kind::Pattern, args, reply)?,
            (b"unsubscribe", _) => self.unsubscribe(Kind::Channel, args, reply),
            (b"punsubscribe", _) => self.unsubscribe(Kind::Pattern, args, reply),
            _ if self.only_listens() => {
                Err(
                    "ERR only (P)SUBSCRIBE / (P)UNSUBSCRIBE / PING / QUIT are allowed in this context",
                )?;
            }

            (b"client", [word, rest @ ..]) => self.client(word, rest, reply)?,
            (b"sentinel", [word, rest @ ..]) => view.sentinel(word, rest, reply)?,
            (b"role", []) => view.role(reply),
            (b"info", _) => view.info(reply),
            _ => Err(UNKNOWN)?,
        }
        Ok(())
    }

    fn subscriptions(&self) -> usize {
        self.channels.len() + self.patterns.len()
    }

    /// Whether the client could not tell a reply from a message.
    fn only_listens(&self) -> bool {
        self.protocol == Protocol::Resp2 && self.subscriptions() > 0
    }

    /// Checks a login. The port has one user, and without a password that takes any.
    fn log_in(&mut self, view: &View<'_>, user: &[u8], password: &[u8]) -> Outcome {
        let known = &view.settings.sentinel_port_password;
        let is_right = known.is_empty() || Digest::of(password).is_among(&[Digest::of(known)]);
        if !is_right || user != b"default" {
            return Err(WRONG_PASSWORD);
        }

        self.is_logged_in = true;
        Ok(())
    }

    fn hello(&mut self, view: &View<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> Outcome {
        let (protocol, mut options) = match args {
            [] => (self.protocol, args),
            [b"2", options @ ..] => (Protocol::Resp2, options),
            [b"3", options @ ..] => (Protocol::Resp3, options),
            _ => return Err("NOPROTO unsupported protocol version"),
        };

        while !options.is_empty() {
            options = match options {
                [word, user, password, rest @ ..] if is(word, "auth") => {
                    self.log_in(view, user, password).map(|()| rest)?
                }
                [word, name, rest @ ..] if is(word, "setname") => {
                    self.rename(name).map(|()| rest)?
                }
                _ => return Err("ERR Syntax error in HELLO option"),
            };
        }
        if !self.is_logged_in {
            return Err(NO_AUTH);
        }
        // Lettuce asks only the first sentinel whose handshake succeeds, even if that one names no primary.
        if view.leader.is_none() {
            return Err(NOT_READY);
        }

        self.protocol = protocol;
        reply.switch_protocol(protocol);
        self.greet(view, reply);
        Ok(())
    }

    /// Writes the reply to HELLO.
    fn greet(&self, view: &View<'_>, reply: &mut Reply<'_>) {
        reply.map(6);
        reply.bulk("server");
        reply.bulk(view.settings.compat.server_name());
        reply.bulk("version");
        reply.bulk(view.settings.compat.server_version());
        reply.bulk("proto");
        reply.integer(self.protocol.version());
        reply.bulk("id");
        reply.integer(self.id);
        reply.bulk("mode");
        reply.bulk("sentinel");
        reply.bulk("modules");
        reply.empty_array();
    }

    fn ping(&self, text: Option<&[u8]>, reply: &mut Reply<'_>) {
        match text {
            _ if self.only_listens() => {
                reply.array(2);
                reply.bulk("pong");
                reply.bulk(text.unwrap_or_default());
            }
            Some(text) => reply.bulk(text),
            None => reply.pong(),
        }
    }

    fn client(&mut self, word: &[u8], args: &[&[u8]], reply: &mut Reply<'_>) -> Outcome {
        match (&word.to_ascii_lowercase()[..], args) {
            (b"id", []) => reply.integer(self.id),
            (b"getname", []) if self.name.is_empty() => reply.null(),
            (b"getname", []) => reply.bulk(&self.name),
            (b"setname", [name]) => self.rename(name).map(|()| reply.ok())?,
            // Libraries send these when they connect. There are no keys here, so they change nothing.
            (b"setinfo", [_, _])
            | (b"no-evict" | b"no-touch", [_])
            | (b"capa" | b"tracking", [_, ..]) => reply.ok(),
            _ => return Err("ERR unknown subcommand of CLIENT, or wrong number of arguments"),
        }
        Ok(())
    }

    fn rename(&mut self, name: &[u8]) -> Outcome {
        if name.len() > NAME_MAX {
            return Err("ERR The client name is too long");
        }
        self.name = name.to_vec();
        Ok(())
    }

    fn names(&mut self, kind: Kind) -> &mut BTreeSet<Vec<u8>> {
        match kind {
            Kind::Channel => &mut self.channels,
            Kind::Pattern => &mut self.patterns,
        }
    }

    fn subscribe(&mut self, kind: Kind, names: &[&[u8]], reply: &mut Reply<'_>) -> Outcome {
        let added = names.iter().filter(|name| !self.names(kind).contains(**name)).count();
        if self.subscriptions() + added > SUBSCRIPTIONS_MAX
            || names.iter().any(|name| name.len() > NAME_MAX)
        {
            return Err("ERR Too many or too long names. The only channel here is +switch-master");
        }

        for name in names {
            self.names(kind).insert(name.to_vec());
            self.confirm(kind, "subscribe", Some(name), reply);
        }
        Ok(())
    }

    /// Ends the subscriptions with these names, or all of their kind if there is no name.
    fn unsubscribe(&mut self, kind: Kind, names: &[&[u8]], reply: &mut Reply<'_>) {
        let names = match names {
            [] => Vec::from_iter(self.names(kind).iter().cloned()),
            names => Vec::from_iter(names.iter().map(|name| name.to_vec())),
        };
        if names.is_empty() {
            self.confirm(kind, "unsubscribe", None, reply);
        }

        for name in names {
            self.names(kind).remove(&name);
            self.confirm(kind, "unsubscribe", Some(&name), reply);
        }
    }

    fn confirm(&self, kind: Kind, verb: &str, name: Option<&[u8]>, reply: &mut Reply<'_>) {
        reply.push(3);
        match kind {
            Kind::Channel => reply.bulk(verb),
            Kind::Pattern => reply.bulk(format!("p{verb}")),
        }
        match name {
            Some(name) => reply.bulk(name),
            None => reply.null(),
        }
        reply.integer(self.subscriptions() as i64);
    }
}
