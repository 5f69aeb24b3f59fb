//! One round of MIGRATE: a batch of serialized keys. An event loop hands it to the thread that
//! talks to the target, and gets it back with the replies.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use ochre_base::ledger::{Held, holder};
use ochre_base::recipient::Recipient;
use ochre_families::dump::Form;
use ochre_keyspace::shard::{DbIndex, WatchFlag};
use ochre_resp::{Protocol, push_command};

use crate::state::migrations::KeyPause;
use crate::state::outgoing::Outgoing;

/// Credentials for the target.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Login {
    /// The user name; `None` sends only the password.
    pub user: Option<Vec<u8>>,
    /// The password sent with AUTH.
    pub password: Vec<u8>,
}

/// The target server of MIGRATE.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    /// Host name or address.
    pub host: String,
    /// The port; 0 if the argument is invalid.
    pub port: u16,
    /// The database on the target.
    pub db: i64,
    /// Credentials for the target, if given.
    pub login: Option<Login>,
    /// Timeout of each I/O operation.
    pub timeout: Duration,
}

/// A key that is still to be sent.
#[derive(Debug)]
pub(crate) struct Pending {
    pub(crate) name: Vec<u8>,
    /// The key changed after it was sent, so the target's copy may be replaced.
    pub(crate) again: bool,
}

/// A MIGRATE in progress.
#[derive(Debug)]
pub(crate) struct Migration {
    pub(crate) client: u64,
    pub(crate) recipient: Recipient,
    pub(crate) protocol: Protocol,
    pub(crate) db: DbIndex,
    pub(crate) copy: bool,
    pub(crate) replace: bool,
    pub(crate) left: VecDeque<Pending>,
    pub(crate) pause: KeyPause,
    /// Number of rounds during which a key changed.
    pub(crate) tries: u32,
    /// The payload format.
    pub(crate) form: Form,
    /// The first error.
    pub(crate) error: Option<String>,
    /// The replication offset after the last deletion.
    pub(crate) written_to: u64,
}

/// The step at which the connection failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Broken {
    /// The host's address is not known, or there are too many targets.
    Connecting,
    /// Connecting or writing failed.
    Writing,
    /// Reading the target's reply failed or timed out.
    Reading,
}

impl Broken {
    pub(crate) fn text(self) -> &'static str {
        match self {
            Self::Connecting => "IOERR error or timeout connecting to the client",
            Self::Writing => "IOERR error or timeout writing to target instance",
            Self::Reading => "IOERR error or timeout reading to target instance",
        }
    }
}

/// The target's error reply for one key, with its text.
#[derive(Debug)]
pub enum TargetError {
    /// The target cannot read the payload's format. It may read another one.
    Format(String),
    /// The target refuses the key for any other reason.
    Other(String),
}

impl TargetError {
    /// Parses an error reply as it arrives from the target.
    pub fn parse(text: String) -> Self {
        // The protocol has no error code for this: other servers reply with a plain ERR.
        if text.contains("payload version") { Self::Format(text) } else { Self::Other(text) }
    }
}

/// A serialized value to restore on the target.
#[derive(Debug)]
pub struct Put {
    /// The TTL in milliseconds; 0 for none.
    pub ttl_ms: i64,
    /// The payload for RESTORE.
    pub payload: Vec<u8>,
    /// Overwrite an existing key.
    pub replace: bool,
    /// The target is importing the key's slot, so the command needs ASKING.
    pub asks: bool,
    /// The payload would otherwise count as data, and evict keys.
    pub(crate) _size: Held<holder::Server>,
}

/// One key of a round.
#[derive(Debug)]
pub struct Item {
    pub(crate) name: Vec<u8>,
    /// The value; `None` deletes the key on the target.
    pub(crate) put: Option<Put>,
    /// Set when the key changes; `None` with COPY.
    pub(crate) watch: Option<WatchFlag>,
}

impl Item {
    /// Appends the command for the target.
    fn write<'a>(&'a self, out: &mut Outgoing<'a>) {
        let Some(put) = &self.put else { return out.copy(&[b"DEL", &self.name]) };
        let command = if put.asks { "RESTORE-ASKING" } else { "RESTORE" };
        let mut words = vec![
            command.as_bytes().into(),
            self.name[..].into(),
            put.ttl_ms.to_string().into_bytes().into(),
            put.payload[..].into(),
        ];
        words.extend(put.replace.then_some(b"REPLACE".into()));
        out.push(words);
    }
}

/// A batch of keys for the target, with its replies.
#[derive(Debug)]
pub struct Round {
    /// The target server.
    pub target: Arc<Target>,
    pub(crate) items: Vec<Item>,
    /// The target's error for AUTH or SELECT.
    pub refused: Option<String>,
    /// The replies so far. Errors lack the leading `-`.
    pub answers: Vec<Result<(), TargetError>>,
    /// The step at which the connection failed.
    pub broken: Option<Broken>,
    pub(crate) migration: Migration,
}

impl Round {
    pub(crate) fn new(target: Arc<Target>, items: Vec<Item>, migration: Migration) -> Self {
        Self { target, items, refused: None, answers: Vec::new(), broken: None, migration }
    }

    /// The event loop that receives the result.
    pub fn event_loop(&self) -> u16 {
        self.migration.recipient.event_loop()
    }

    /// The client that sent MIGRATE.
    pub fn client(&self) -> u64 {
        self.migration.client
    }

    /// Number of commands in [`Round::commands`].
    pub fn len(&self) -> usize {
        self.items.len()
    }

    /// Whether nothing is to be sent.
    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// The encoded AUTH and SELECT commands, and their number.
    pub fn greeting(&self, select: bool) -> (Vec<u8>, usize) {
        let mut out = Vec::new();
        let mut count = 0;
        if let Some(who) = &self.target.login {
            match &who.user {
                Some(user) => push_command(&mut out, &[&b"AUTH"[..], user, &who.password]),
                None => push_command(&mut out, &[&b"AUTH"[..], &who.password]),
            }
            count += 1;
        }
        if select {
            push_command(&mut out, &["SELECT", &self.target.db.to_string()]);
            count += 1;
        }
        (out, count)
    }

    /// Encodes the commands that transfer this round's keys.
    pub fn commands(&self) -> Outgoing<'_> {
        let mut out = Outgoing::default();
        self.items.iter().for_each(|item| item.write(&mut out));
        out
    }
}
