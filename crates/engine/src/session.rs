//! A client's session: what the engine knows of one connection.
//!
//! [`Session`] belongs to the client's loop and needs no lock. [`ClientInfo`] is the part that other
//! loops may read (CLIENT LIST, INFO): atomics that only the owner writes, and names behind a mutex.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ochre_acl::User;
use ochre_base::clock::Millis;
use ochre_keyspace::detach::Obstacle;
use ochre_keyspace::shard::{DbIndex, Waiter, WatchFlag};
use ochre_pubsub::Kind;
use ochre_resp::Protocol;

use crate::state::clients::ClientInfo;
use crate::state::registry::RowId;
use crate::state::replicas::{AckWait, Replica};
use crate::state::slot_migration::Move;
use crate::state::transfer::{SnapshotKind, StreamReader};

/// Commands queued since MULTI.
#[derive(Debug, Default)]
pub struct Multi {
    /// Each command's row and arguments, in one buffer of bytes.
    pub queue: Vec<Queued>,
    /// Bytes of all arguments.
    pub bytes: usize,
    /// A command could not be queued: EXEC will refuse.
    pub aborted: bool,
}

/// A queued command.
#[derive(Debug)]
pub struct Queued {
    /// Its row.
    pub row: RowId,
    /// Its arguments.
    pub args: Vec<Vec<u8>>,
}

/// A client that waits in a blocking command.
#[derive(Debug)]
pub struct Blocked {
    /// Its place in the keys' queues; none when it waits for something else than keys.
    pub waiter: Option<Arc<Waiter>>,
    /// When to give up, in Unix milliseconds.
    pub deadline: Option<Millis>,
    /// What to answer then.
    pub on_timeout: ochre_command::ctx::OnTimeout,
    /// It waits for replicas: what to answer in any case.
    pub acks: Option<AckWait>,
    /// When it began to wait, in monotonic nanoseconds.
    pub since_ns: u64,
    /// The row of the blocking command.
    pub row: RowId,
}

/// A command that waits, for the command logs, which take it when its wait is over.
#[derive(Debug)]
pub struct WaitingCall {
    /// Its arguments.
    pub args: Vec<Vec<u8>>,
    /// How long it ran, the wait not counted, in nanoseconds.
    pub time_ns: u64,
}

/// A watched key.
#[derive(Debug)]
pub struct Watch {
    /// Its database.
    pub db: DbIndex,
    /// Its name.
    pub name: Vec<u8>,
    /// It was there when the watch began, and not past its time: its expiry is a change.
    pub was_live: bool,
}

/// What a replica has said of itself before it asks for the stream.
#[derive(Debug, Default, Clone)]
pub struct ReplicaSays {
    /// The port it listens on.
    pub port: u16,
    /// The address it wants to be known by.
    pub ip: Option<String>,
    /// It understands that the stream's name may change.
    pub psync2: bool,
    /// It can take a snapshot whose size is not known beforehand.
    pub eof: bool,
    /// It wants a snapshot and nothing after it.
    pub rdb_only: bool,
    /// Its snapshot's format and content.
    pub wants: SnapshotKind,
}

/// What a replica is to get next.
#[derive(Debug)]
pub enum Supply {
    /// Nothing: its snapshot was not begun.
    Nothing,
    /// The rest of a file.
    File(std::fs::File),
    /// The rest of a snapshot as it is made.
    Stream(StreamReader),
    /// Nothing until it has acknowledged that the snapshot is loaded, which it did when `came`.
    Acknowledgement {
        /// See above.
        came: bool,
    },
    /// The log.
    Log,
}

/// A client that is a replica: where it stands.
#[derive(Debug)]
pub struct ReplicaState {
    /// The shared part.
    pub replica: Arc<Replica>,
    /// The log's offset up to which it was sent.
    pub offset: u64,
    /// The epoch of the history that it was told of: see [`crate::state::replicas`].
    pub epoch: u64,
    /// What it gets next.
    pub supply: Supply,
    /// When it last took something of a snapshot, in Unix milliseconds.
    pub took_ms: i64,
    /// It goes when it has its snapshot.
    pub rdb_only: bool,
}

/// CLIENT REPLY.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ReplyMode {
    /// Replies are sent.
    #[default]
    On,
    /// None is.
    Off,
    /// The next one is not.
    SkipNext,
    /// The present one is not.
    Skip,
}

/// A client's session. See the module's head.
#[derive(Debug)]
pub struct Session {
    /// The shared part.
    pub info: Arc<ClientInfo>,
    /// Selected database.
    pub db: DbIndex,
    /// Protocol of the replies.
    pub protocol: Protocol,
    /// It has authenticated, or need not: what the limits of its requests go by. What it may do is
    /// decided by `access` alone.
    pub authenticated: bool,
    /// Who it is.
    pub access: Access,
    /// Commands queued since MULTI.
    pub multi: Option<Multi>,
    /// Watched keys.
    pub watches: Vec<Watch>,
    /// Raised when one of them changed.
    pub watch_flag: WatchFlag,
    /// What it waits for.
    pub blocked: Option<Blocked>,
    /// The command that waits for it; none when no log would take it.
    pub waiting_call: Option<WaitingCall>,
    /// Its commands wait for the end of CLIENT PAUSE.
    pub paused: bool,
    /// What its next command waits for: a lock or a key that a command uses which takes long.
    pub held_up: Option<Obstacle>,
    /// When that command was first put back, in ticks.
    pub held_up_since_ns: Option<u64>,
    /// The atomic migration of slots that it sends. Its commands get no replies.
    pub import: Option<Arc<Move>>,
    /// Which replies are sent.
    pub reply_mode: ReplyMode,
    /// Close it once its output is written.
    pub close_after_reply: bool,
    /// It receives what MONITOR shows.
    pub monitor: bool,
    /// ASKING: its next command may use a slot that this node is receiving.
    pub asking: bool,
    /// CLIENT NO-TOUCH.
    pub no_touch: bool,
    /// CLIENT IMPORT-SOURCE: in import mode it sees what is past its time.
    pub imports: bool,
    /// What it listens to; none: nothing.
    pub subscriptions: Option<Box<Subscriptions>>,
    /// CLIENT TRACKING.
    pub tracking: Option<Box<Tracking>>,
    /// What it has said of itself by REPLCONF.
    pub replica_says: ReplicaSays,
    /// It is a replica.
    pub replica: Option<Box<ReplicaState>>,
    /// The log's offset after its last write.
    pub written_to: u64,
    /// It is our primary's, which wants to know how far we are.
    pub ack_wanted: bool,
}

impl Session {
    /// A session that has just connected. Behind a pointer, since a script that begins takes it over.
    pub fn new(info: Arc<ClientInfo>, authenticated: bool) -> Box<Self> {
        Box::new(Self {
            info,
            db: 0,
            protocol: Protocol::Resp2,
            authenticated,
            access: Access::default(),
            multi: None,
            watches: Vec::new(),
            watch_flag: Arc::new(AtomicBool::new(false)),
            blocked: None,
            waiting_call: None,
            paused: false,
            held_up: None,
            import: None,
            held_up_since_ns: None,
            reply_mode: ReplyMode::On,
            close_after_reply: false,
            monitor: false,
            asking: false,
            no_touch: false,
            imports: false,
            subscriptions: None,
            tracking: None,
            replica_says: ReplicaSays::default(),
            replica: None,
            written_to: 0,
            ack_wanted: false,
        })
    }

    /// Its id.
    #[inline]
    pub fn id(&self) -> u64 {
        self.info.id
    }

    /// Whether its next command must wait.
    #[inline]
    pub fn is_waiting(&self) -> bool {
        self.blocked.is_some() || self.paused || self.held_up.is_some()
    }

    /// Whether it may only send commands of publish/subscribe: it listens, and in RESP2 a message
    /// cannot be told from a reply.
    #[inline]
    pub fn only_listens(&self) -> bool {
        self.subscriptions.is_some() && self.protocol == Protocol::Resp2
    }

    /// Sets the protocol of its replies.
    pub fn set_protocol(&mut self, protocol: Protocol) {
        self.protocol = protocol;
        self.info.protocol.store(protocol.version() as u16, Ordering::Relaxed);
    }

    /// Selects a database.
    pub fn select(&mut self, db: DbIndex) {
        self.db = db;
        self.info.db.store(db, Ordering::Relaxed);
    }
}

/// Who a session is.
#[derive(Debug, Default)]
pub struct Access {
    /// None: it has not sent anything yet.
    pub(crate) user: Option<Arc<User>>,
    /// The state of the users that this is from; 0: none.
    pub(crate) version: u64,
    /// Nothing is forbidden to it.
    pub(crate) unrestricted: bool,
    /// It has logged in, or need not.
    pub(crate) authenticated: bool,
    /// It has logged in, or could do without when it connected.
    pub(crate) logged_in: bool,
}

impl Access {
    /// Its user; none before its first command.
    pub fn user(&self) -> Option<&Arc<User>> {
        self.user.as_ref()
    }

    /// The name of its user.
    pub fn name(&self) -> Vec<u8> {
        self.user.as_ref().map_or_else(|| b"default".to_vec(), |user| user.name.to_vec())
    }
}

/// How a session tracks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tracking {
    /// By prefix.
    pub bcast: bool,
    /// Only what CLIENT CACHING YES says.
    pub optin: bool,
    /// All but what CLIENT CACHING NO says.
    pub optout: bool,
    /// Its own changes do not matter.
    pub noloop: bool,
    /// The client that gets the invalidations; 0: itself.
    pub redirect: u64,
    /// CLIENT CACHING, for the next command or transaction.
    pub caching: Option<bool>,
    /// Its prefixes.
    pub prefixes: Vec<Vec<u8>>,
    /// Bytes that they take, in the registry too: part of the client's memory.
    pub prefix_bytes: usize,
    /// The client it redirects to has gone.
    pub broken: bool,
}

impl Tracking {
    /// Whether a read now registers.
    pub(crate) fn registers(&self) -> bool {
        !self.bcast
            && match self.caching {
                Some(says) => says,
                None => !self.optin,
            }
    }
}

/// What a session listens to, by [`Kind`].
#[derive(Debug, Default)]
pub struct Subscriptions {
    pub(crate) names: [BTreeSet<Box<[u8]>>; 3],
    pub(crate) bytes: usize,
}

impl Subscriptions {
    /// How many of a kind.
    pub fn count(&self, kind: Kind) -> usize {
        self.names[kind as usize].len()
    }

    /// The names of a kind.
    pub fn names(&self, kind: Kind) -> Vec<Box<[u8]>> {
        self.names[kind as usize].iter().cloned().collect()
    }

    /// Heap bytes held.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.names.iter().all(BTreeSet::is_empty)
    }
}
