//! One round of MIGRATE: a batch of serialized keys. An event loop hands it to the thread that
//! talks to the target, and gets it back with the replies.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use ochre_families::dump::Form;
use ochre_keyspace::shard::{DbIndex, WatchFlag};
use ochre_resp::{Protocol, Reply};

use crate::state::migrations::Hold;

/// What a client of the target says of itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Login {
    /// Its user; none: the password alone.
    pub user: Option<Vec<u8>>,
    /// Its password.
    pub password: Vec<u8>,
}

/// Where keys go.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    /// Host name or address.
    pub host: String,
    /// Port; 0 when what was given is none.
    pub port: u16,
    /// The database there.
    pub db: i64,
    /// How to log in.
    pub login: Option<Login>,
    /// How long to wait for the target each time that it has to do something.
    pub timeout: Duration,
}

/// A key that is still to be sent.
#[derive(Debug)]
pub(crate) struct Pending {
    pub(crate) name: Vec<u8>,
    /// It was sent before, and has changed since: what is at the target is ours.
    pub(crate) again: bool,
}

/// A MIGRATE under way.
#[derive(Debug)]
pub(crate) struct Migration {
    pub(crate) client: u64,
    pub(crate) event_loop: u16,
    pub(crate) protocol: Protocol,
    pub(crate) db: DbIndex,
    pub(crate) copy: bool,
    pub(crate) replace: bool,
    pub(crate) left: VecDeque<Pending>,
    pub(crate) hold: Hold,
    /// Rounds after which a key had changed.
    pub(crate) tries: u32,
    /// Which servers the payloads are for.
    pub(crate) form: Form,
    /// The first thing that went wrong.
    pub(crate) error: Option<String>,
    /// The log's offset after the last deletion.
    pub(crate) written_to: u64,
}

/// How far the conversation came when it broke.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Broken {
    /// The host's address is not known, or there are too many targets.
    Connecting,
    /// There is no connection, or it takes nothing.
    Writing,
    /// No answer came.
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

/// A value to be put at the target.
#[derive(Debug)]
pub struct Put {
    /// Its time to live in milliseconds; 0: none.
    pub ttl_ms: i64,
    /// What RESTORE takes.
    pub payload: Vec<u8>,
    /// In place of what may be there.
    pub replace: bool,
    /// The target is receiving the key's slot, and takes it only if told so.
    pub asks: bool,
}

/// One key of a round.
#[derive(Debug)]
pub struct Item {
    pub(crate) name: Vec<u8>,
    /// None: it is gone here, and is to go there.
    pub(crate) put: Option<Put>,
    /// Raised when it changes; none under COPY.
    pub(crate) watch: Option<WatchFlag>,
}

impl Item {
    /// Appends the command for the target.
    fn write(&self, out: &mut Vec<u8>) {
        let Some(put) = &self.put else {
            return write_command(out, &[b"DEL", &self.name]);
        };
        let ttl = put.ttl_ms.to_string();
        let name: &[u8] = if put.asks { b"RESTORE-ASKING" } else { b"RESTORE" };
        let words: [&[u8]; 5] = [name, &self.name, ttl.as_bytes(), &put.payload, b"REPLACE"];
        write_command(out, &words[..if put.replace { 5 } else { 4 }]);
    }
}

fn write_command(out: &mut Vec<u8>, words: &[&[u8]]) {
    let mut reply = Reply::new(out, Protocol::Resp2);
    reply.array(words.len());
    for word in words {
        reply.bulk(word);
    }
}

/// See the module's head.
#[derive(Debug)]
pub struct Round {
    /// Where it goes.
    pub target: Arc<Target>,
    pub(crate) items: Vec<Item>,
    /// What the target said to AUTH or SELECT, when it refused.
    pub refused: Option<String>,
    /// What it said to the items so far; an error without its mark.
    pub answers: Vec<Result<(), String>>,
    /// Where the conversation broke.
    pub broken: Option<Broken>,
    pub(crate) migration: Migration,
}

impl Round {
    pub(crate) fn new(target: Arc<Target>, items: Vec<Item>, migration: Migration) -> Self {
        Self { target, items, refused: None, answers: Vec::new(), broken: None, migration }
    }

    /// The loop that gets it back.
    pub fn event_loop(&self) -> u16 {
        self.migration.event_loop
    }

    /// The client that asked for it.
    pub fn client(&self) -> u64 {
        self.migration.client
    }

    /// How many commands [`Round::commands`] has.
    pub fn len(&self) -> usize {
        self.items.len()
    }

    /// Whether nothing is to be sent.
    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// What is sent first, and how many commands that are.
    pub fn greeting(&self, select: bool) -> (Vec<u8>, usize) {
        let (mut out, mut count) = (Vec::new(), 0);
        if let Some(who) = &self.target.login {
            match &who.user {
                Some(user) => write_command(&mut out, &[b"AUTH", user, &who.password]),
                None => write_command(&mut out, &[b"AUTH", &who.password]),
            }
            count += 1;
        }
        if select {
            write_command(&mut out, &[b"SELECT", self.target.db.to_string().as_bytes()]);
            count += 1;
        }
        (out, count)
    }

    /// The commands for the keys.
    pub fn commands(&self) -> Vec<u8> {
        let bytes = self.items.iter().filter_map(|item| item.put.as_ref());
        let mut out = Vec::with_capacity(bytes.map(|put| put.payload.len() + 128).sum());
        self.items.iter().for_each(|item| item.write(&mut out));
        out
    }
}
