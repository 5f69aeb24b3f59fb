//! A user's connection: it follows redirections, and remembers what a new connection needs again.
//!
//! A command is never sent twice, because the first one may have run. A lost connection is an error
//! of that command. The next command connects again, with the same login and database.
//!
//! Subscriptions and transactions end with their connection. A transaction lasts from WATCH or MULTI
//! to EXEC. The rest of a lost one must not run without its protection, so it is not sent.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use ochre_resp::parse::Value;

use crate::connection::{Connection, broken, string};
use crate::target::Target;
use crate::words::{Word, begins, text};
use crate::{FLAVOR, Flavor};

/// Interval between the calls of [`Observer::waiting`].
const TICK: Duration = Duration::from_millis(100);

/// Maximum number of redirections that one command follows.
const REDIRECTS_MAX: usize = 16;

/// The prefixes of SUBSCRIBE and UNSUBSCRIBE for channels, patterns and shard channels.
const KINDS: [&str; 3] = ["", "p", "s"];

/// Receives what happens before a command's reply.
pub(crate) trait Observer {
    /// A message or confirmation of a subscription, or a line of MONITOR.
    fn message(&mut self, message: &Value);
    /// Handles a push that does not belong to a subscription.
    fn push(&mut self, push: &Value);
    fn redirected(&mut self, slot: &str, address: &str);
    /// Called periodically while the reply is awaited. Returning an error abandons the command and
    /// its connection.
    fn waiting(&mut self, _session: &Session, _time: Duration) -> Result<()> {
        Ok(())
    }
}

pub(crate) struct Session {
    /// The current server, login, database and protocol.
    pub(crate) target: Target,
    pub(crate) connection: Option<Connection>,
    /// The queued commands of an open transaction.
    pub(crate) transaction: Option<Vec<Vec<Word>>>,
    pub(crate) has_lost_transaction: bool,
    pub(crate) is_monitoring: bool,
    is_watching: bool,
    subscriptions: [BTreeSet<Word>; 3],
    follows_redirects: bool,
}

impl Session {
    pub(crate) fn new(target: Target, follows_redirects: bool) -> Session {
        let subscriptions = Default::default();
        Session {
            target,
            connection: None,
            transaction: None,
            has_lost_transaction: false,
            is_monitoring: false,
            is_watching: false,
            subscriptions,
            follows_redirects,
        }
    }

    /// Returns the connection, and opens it if there is none.
    pub(crate) fn connect(&mut self) -> Result<&mut Connection> {
        let connection = match self.connection.take() {
            Some(open) => open,
            None => self.target.connect()?,
        };
        Ok(self.connection.insert(connection))
    }

    pub(crate) fn disconnect(&mut self) {
        self.connection = None;
        self.has_lost_transaction |= self.is_in_transaction();
        self.forget_modes();
    }

    fn forget_modes(&mut self) {
        self.transaction = None;
        self.is_monitoring = false;
        self.subscriptions = Default::default();
        self.is_watching = false;
    }

    /// Whether MULTI or WATCH is in force.
    pub(crate) fn is_in_transaction(&self) -> bool {
        self.transaction.is_some() || self.is_watching
    }

    pub(crate) fn is_subscribed(&self) -> bool {
        self.subscriptions.iter().any(|names| !names.is_empty())
    }

    /// Runs a command. Returns `None` if it has no reply of its own: a subscription, or SHUTDOWN.
    pub(crate) fn run(
        &mut self,
        command: &[Word],
        observer: &mut impl Observer,
    ) -> Result<Option<Value>> {
        let is_any = |names: &[&str]| names.iter().any(|name| begins(command, name));
        let is_end = is_any(&["exec", "discard"]);
        if self.has_lost_transaction {
            self.has_lost_transaction = !is_end;
            let way_out = if is_end { "" } else { " DISCARD ends it." };
            bail!("The command was not sent, because its transaction is lost.{way_out}");
        }
        let result = self.follow(command, observer);
        if result.is_err() {
            self.disconnect();
            if is_end {
                self.has_lost_transaction = false;
            } else if is_any(&["multi", "watch"]) {
                // The transaction has not begun, but the next commands rely on it.
                self.has_lost_transaction = true;
            }
        }
        result
    }

    /// Sends a command, and follows its redirections.
    fn follow(&mut self, command: &[Word], observer: &mut impl Observer) -> Result<Option<Value>> {
        let mut is_asking = false;
        let mut redirects = 0;
        loop {
            let reply = self.exchange(command, is_asking, observer)?;
            let error = reply.as_ref().and_then(Value::error).map(text).unwrap_or_default();
            let follows =
                self.follows_redirects && !self.is_in_transaction() && redirects < REDIRECTS_MAX;
            match *Vec::from_iter(error.split(' ')) {
                // An address with a slash may be a URI, which could turn TLS off.
                [kind @ ("MOVED" | "ASK"), slot, address] if follows && !address.contains('/') => {
                    self.target = self.target.at_address(address)?;
                    observer.redirected(slot, &self.target.address());
                    self.disconnect();
                    is_asking = kind == "ASK";
                    redirects += 1;
                }
                _ => {
                    if let Some(reply) = &reply {
                        self.note(command, reply);
                        self.select_after_login(command, reply)?;
                    }
                    return Ok(reply);
                }
            }
        }
    }

    /// Selects the database again after a login. Under the name of a peer's client, a connection stays open
    /// although its SELECT has been refused for lack of a login.
    fn select_after_login(&mut self, command: &[Word], reply: &Value) -> Result<()> {
        let is_login = begins(command, "auth") || begins(command, "hello");
        let is_free = self.transaction.is_none() && !self.is_subscribed();
        let db = self.target.db;
        if is_login && is_free && db != 0 && reply.error().is_none() && *FLAVOR != Flavor::Ochre {
            self.connect()?.ask_line(&format!("SELECT {db}"))?;
        }
        Ok(())
    }

    fn exchange(
        &mut self,
        command: &[Word],
        is_asking: bool,
        observer: &mut impl Observer,
    ) -> Result<Option<Value>> {
        let mut confirmations = self.confirmations_of(command);
        let connection = self.connect()?;
        if is_asking {
            connection.ask_line("ASKING")?;
        }
        connection.send(command)?;

        let started = Instant::now();
        let mut ticked = Instant::now();
        loop {
            match self.next(TICK) {
                // A successful SHUTDOWN closes the connection without a reply.
                Err(_) if begins(command, "shutdown") => {
                    self.disconnect();
                    return Ok(None);
                }
                Err(error) => return Err(error),
                Ok(None) => {}
                Ok(Some(value)) => match self.dispatch(&value, confirmations > 0, observer) {
                    Arrival::Reply => return Ok(Some(value)),
                    Arrival::Confirmation if confirmations == 1 => return Ok(None),
                    Arrival::Confirmation => confirmations = confirmations.saturating_sub(1),
                    Arrival::Other => {}
                },
            }

            if ticked.elapsed() >= TICK {
                observer.waiting(self, started.elapsed())?;
                ticked = Instant::now();
            }
        }
    }

    /// The next value, after at most one read of the socket.
    fn next(&mut self, wait: Duration) -> Result<Option<Value>> {
        let client = &mut self.connect()?.client;
        if let Some(value) = client.received_reply().map_err(broken)? {
            return Ok(Some(value));
        }
        client.receive(wait).map_err(broken)?;
        client.received_reply().map_err(broken)
    }

    /// Passes on one value that came without a command. Returns false if none came within `wait`.
    pub(crate) fn listen(&mut self, wait: Duration, observer: &mut impl Observer) -> Result<bool> {
        let Some(value) = self.next(wait).inspect_err(|_| self.disconnect())? else {
            return Ok(false);
        };
        if let Arrival::Reply = self.dispatch(&value, false, observer) {
            observer.message(&value);
        }
        Ok(true)
    }

    /// The number of confirmations that answer a command of the SUBSCRIBE family; 0 for others.
    fn confirmations_of(&self, command: &[Word]) -> usize {
        let Some((kind, _)) =
            command.first().and_then(|name| subscription_kind(&text(name).to_lowercase()))
        else {
            return 0;
        };
        // Without names, UNSUBSCRIBE confirms each subscription, or once if there is none.
        if command.len() > 1 { command.len() - 1 } else { self.subscriptions[kind].len().max(1) }
    }

    /// Gives a value to the observer, unless it is a command's reply.
    fn dispatch(
        &mut self,
        value: &Value,
        awaits_confirmation: bool,
        observer: &mut impl Observer,
    ) -> Arrival {
        let is_push = matches!(value, Value::Push(_));
        // In RESP2, only the state tells a message from a reply.
        let may_be_message =
            is_push || (!self.target.resp3 && (awaits_confirmation || self.is_subscribed()));
        let items =
            value.items().filter(|items| may_be_message && items.len() >= 3).unwrap_or_default();
        let name = items.first().map(string).unwrap_or_default();

        if let Some((kind, subscribes)) = subscription_kind(&name) {
            let channel = items[1].bytes().unwrap_or_default();
            let names = &mut self.subscriptions[kind];
            if subscribes {
                names.insert(channel.to_vec());
            } else {
                names.remove(channel);
            }
            observer.message(value);
            return Arrival::Confirmation;
        }

        let is_monitored =
            self.is_monitoring && matches!(value, Value::Status(line) if line.contains(&b'['));
        if is_monitored || ["message", "pmessage", "smessage"].contains(&&*name) {
            observer.message(value);
        } else if !is_push {
            return Arrival::Reply;
        } else if self.is_subscribed() {
            observer.message(value);
        } else {
            observer.push(value);
        }
        Arrival::Other
    }

    /// Records what a command has changed about the connection.
    fn note(&mut self, command: &[Word], reply: &Value) {
        let name = command.first().map(|name| text(name).to_lowercase()).unwrap_or_default();
        // Even a refused EXEC ends the transaction.
        let is_end = name == "exec" || name == "discard" && reply.error().is_none();
        if is_end && let Some(queued) = self.transaction.take() {
            self.is_watching = false;
            let replies = reply.items().unwrap_or_default();
            // A queued command such as SELECT takes effect only now.
            for (command, reply) in queued.iter().zip(replies) {
                self.note(command, reply);
            }
            return;
        }

        match (&*name, command.get(1..).unwrap_or_default(), &mut self.transaction) {
            _ if reply.error().is_some() => {}
            (_, _, Some(queued)) if *reply == Value::Status("QUEUED".into()) => {
                queued.push(command.to_vec());
            }
            ("multi", ..) => self.transaction = Some(Vec::new()),
            ("watch" | "unwatch", ..) => self.is_watching = name == "watch",
            ("monitor", ..) => self.is_monitoring = true,
            ("select", [db], _) => self.target.db = text(db).parse().unwrap_or(0),
            ("auth", [login @ .., password], _) => {
                self.target.user = login.first().cloned();
                self.target.password = Some(password.clone());
            }
            ("hello", args, _) => {
                self.target.resp3 = matches!(reply, Value::Map(_));
                if let Some(login) = args.windows(3).find(|words| begins(words, "auth")) {
                    self.target.user = Some(login[1].clone());
                    self.target.password = Some(login[2].clone());
                }
            }
            ("reset", ..) => {
                self.forget_modes();
                self.target.db = 0;
                self.target.resp3 = false;
                self.target.user = None;
                self.target.password = None;
            }
            _ => {}
        }
    }
}

enum Arrival {
    Reply,
    Confirmation,
    Other,
}

/// The index in [`KINDS`] of a command or confirmation, and whether it subscribes.
fn subscription_kind(name: &str) -> Option<(usize, bool)> {
    let prefix = name.strip_suffix("subscribe")?;
    let kind = prefix.strip_suffix("un").unwrap_or(prefix);
    Some((KINDS.iter().position(|known| *known == kind)?, kind == prefix))
}
