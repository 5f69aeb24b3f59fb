//! The engine's state of one client.
//!
//! [`Session`] belongs to the client's loop and needs no lock. [`ClientInfo`] is the part that other
//! loops may read (CLIENT LIST, INFO): atomics that only the owner writes, and names behind a mutex.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ochre_acl::User;
use ochre_base::clock::{SteadyTime, Ticks};
use ochre_base::ledger::{Claim, Held, holder};
use ochre_base::memory::occupied;
use ochre_base::recipient::Recipient;
use ochre_command::fieldsets::Fieldsets;
use ochre_keyspace::admission::queue::Ticket;
use ochre_keyspace::cold::Fetch;
use ochre_keyspace::shard::{DbIndex, Peer, Waiter, WatchFlag};
use ochre_pubsub::Kind;
use ochre_replication::group::{PsyncGrant, Status};
use ochre_replication::interleave::Offer;
use ochre_replication::lineage::{Lineage, Relation};
use ochre_resp::Protocol;

use crate::context::Context;
use crate::engine::Engine;
use crate::state::clients::{ClientInfo, FLAG_DISMISSED, FLAG_PRIMARY_PORT};
use crate::state::group::leader_term::HeldOutput;
use crate::state::mailbox::Push;
use crate::state::multi::Multi;
use crate::state::primary_port::{Introduction, RelayingNode};
use crate::state::registry::{Row, RowId};
use crate::state::replicas::{AckWait, Replica};
use crate::state::slot_migration::Move;
use crate::state::slot_stats::OpenCall;
use crate::state::transfer::{SnapshotFile, SnapshotKind, StreamReader};
use crate::state::wait::{self, Reason};

/// The reason why a client's next command cannot run yet.
#[derive(Debug)]
pub enum Wait {
    /// The client is in a blocking command. Only this wait ends when the client hangs up.
    Blocked(Blocked),
    /// The command has not run, and stays in the input until it is tried again.
    Postponed(&'static Reason),
    /// The client's output is held back until all commands older than this version have ended.
    Barrier(u64),
}

impl Wait {
    /// The reason as CLIENT LIST shows it; `None` for a blocking command, which has the flag `b`.
    pub fn reason(&self) -> Option<&'static Reason> {
        match self {
            Self::Blocked(_) => None,
            Self::Postponed(reason) => Some(reason),
            Self::Barrier(_) => Some(&wait::BARRIER),
        }
    }
}

/// A client that waits in a blocking command.
#[derive(Debug)]
pub struct Blocked {
    /// The client's place in the keys' queues; `None` if it has none.
    pub waiter: Option<Arc<Waiter>>,
    /// The deadline.
    pub deadline: Option<SteadyTime>,
    /// The reply on timeout.
    pub on_timeout: ochre_command::ctx::OnTimeout,
    /// The condition of WAIT or WAITAOF, which also determines the reply.
    pub acks: Option<AckWait>,
    /// The step of a slot migration that follows the acknowledgements, in place of a reply.
    pub next_step: Option<Box<dyn NextStep>>,
    /// Start of the wait.
    pub since_ns: Ticks,
    /// Push messages that arrived while the client was being unblocked. They are sent after the
    /// reply.
    pub later_pushes: Vec<Push>,
    /// The role version under which the client blocked. A demotion ends the wait.
    pub role_version: u64,
    /// The blocking command's index in the command table.
    pub row: RowId,
    /// Another thread runs the command. As for any running command, a hang-up does not end the wait.
    pub is_running: bool,
    /// CLIENT REPLY has switched the reply off.
    pub is_muted: bool,
}

impl Blocked {
    /// The first key that the client waits for; `None` if it waits for something else.
    pub fn first_key(&self) -> Option<&[u8]> {
        self.waiter.as_ref()?.command.keys.first().map(Vec::as_slice)
    }
}

/// The rest of a command that has waited for the replicas.
pub trait NextStep: std::fmt::Debug + Send {
    /// Continues the command. `acknowledged` is the error if the wait has failed.
    fn resume(&self, cx: &mut Context<'_>, row: &Row, acknowledged: ochre_command::Result);

    /// Undoes what the command did before its wait, because its client has disconnected.
    fn abandon(&self, engine: &Engine);
}

/// A blocked command, kept for the command logs until it unblocks.
#[derive(Debug)]
pub struct WaitingCall {
    /// The command's arguments.
    pub args: Vec<Vec<u8>>,
    /// Run time without the wait, in nanoseconds.
    pub time_ns: u64,
    /// The memory of the arguments.
    pub size: Held<holder::Sessions>,
}

/// A watched key.
#[derive(Debug)]
pub struct Watch {
    /// The key's database.
    pub db: DbIndex,
    /// The key's name.
    pub name: Vec<u8>,
    /// The key existed unexpired at WATCH, so its expiration counts as a change.
    pub was_live: bool,
}

/// The options that a replica announces with REPLCONF before it synchronizes.
#[derive(Debug, Default, Clone)]
pub struct ReplconfOptions {
    /// The replica's listening port.
    pub port: u16,
    /// The replica's announced address.
    pub ip: Option<String>,
    /// The replica supports changes of the replication ID.
    pub psync2: bool,
    /// The replica announces `rdb-channel-repl`, so it is Redis 8.0 or later.
    pub has_rdb_channel: bool,
    /// The replica accepts a snapshot of unknown size.
    pub eof: bool,
    /// The lineage of the replica's data. Only Ochre sends it.
    pub lineage: Option<Box<Lineage>>,
    /// If the replica is ahead of this primary, it waits for a failover.
    pub keeps_data: bool,
    /// The replica has marked a slot as migrating or importing, and this server has not.
    pub has_extra_open_slot: bool,
    /// The replica wants to reach another cluster node, which has had this address.
    pub is_misdirected: bool,
    /// The result of comparing the replica's replication history with this server's, for the reply
    /// to PSYNC.
    pub relation: Option<Relation>,
    /// The replica's status, if it takes part in synchronous replication.
    pub group_status: Option<Box<Status>>,
    /// The replica is a candidate that catches up before it leads its group.
    pub is_catching_up: bool,
    /// The group's consent to the link, for the reply to PSYNC.
    pub grant: Option<PsyncGrant>,
    /// The replica's offer to buffer the stream during a full synchronization. Only Ochre makes it.
    pub stream_offer: Option<Offer>,
    /// The replica wants only the snapshot.
    pub rdb_only: bool,
    /// The requested snapshot's format and content.
    pub wants: SnapshotKind,
}

/// The data to send to a replica next.
#[derive(Debug)]
pub enum FeedSource {
    /// Nothing: the snapshot has not started.
    Nothing,
    /// The remainder of an RDB file.
    File(Box<dyn SnapshotFile>),
    /// The remainder of a snapshot that is streamed as it is produced.
    Stream(StreamReader),
    /// Nothing until the replica acknowledges that it has loaded the snapshot.
    Acknowledgement {
        /// The acknowledgement has arrived.
        came: bool,
    },
    /// The replication log.
    Log,
}

/// The replication state of a client that is a replica.
#[derive(Debug)]
pub struct ReplicaState {
    /// The replica state that other threads can read.
    pub replica: Arc<Replica>,
    /// The replication offset sent so far.
    pub offset: u64,
    /// The epoch of the history that the replica knows: see [`crate::state::replicas`].
    pub epoch: u64,
    /// The data to send next.
    pub feed_source: FeedSource,
    /// While the stream is interleaved with the snapshot: the offset at which the replica's buffer is full.
    pub interleaves_until: Option<u64>,
    /// Time at which the replica last took or acknowledged more data.
    pub took_ms: SteadyTime,
    /// Disconnect after the RDB transfer.
    pub rdb_only: bool,
    /// Set for a replica of Redis or Valkey, until it has been sent a command that it lacks.
    pub vocabulary: Option<crate::state::vocabulary::Vocabulary>,
}

/// The reply mode set by CLIENT REPLY.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ReplyMode {
    /// Replies are sent.
    #[default]
    On,
    /// No replies are sent.
    Off,
    /// The next command's reply is skipped.
    SkipNext,
    /// The current command's reply is skipped.
    Skip,
}

/// A client's session.
#[derive(Debug)]
pub struct Session {
    /// The client state that other threads can read.
    pub info: Arc<ClientInfo>,
    /// Selected database.
    pub db: DbIndex,
    /// Protocol of the replies.
    pub protocol: Protocol,
    /// The client has authenticated, or need not. This selects the request limits; permissions
    /// depend only on `access`.
    pub authenticated: bool,
    /// The user and permissions.
    pub access: Access,
    /// The lists of HIMPORT PREPARE. A data command changes them, and that has only a shared session.
    pub fieldsets: RefCell<Fieldsets>,
    /// Commands queued since MULTI.
    pub multi: Option<Multi>,
    /// Watched keys.
    pub watches: Vec<Watch>,
    /// Set when a watched key changes.
    pub watch_flag: WatchFlag,
    /// Set while the client waits.
    pub wait: Option<Wait>,
    /// In an import: the offset that the replicas must reach before REQUEST-PAUSE is sent.
    pub pause_awaits: Option<u64>,
    /// The blocked command, kept for the command logs; `None` if no log needs it.
    pub waiting_call: Option<WaitingCall>,
    /// The running call's usage, not yet added to its slot; `None` without slot statistics.
    pub(crate) open_call: Option<Box<OpenCall>>,
    /// The place of the client's next command in the admission queue. It is kept between attempts.
    pub(crate) ticket: Option<Ticket>,
    /// The last command was slow, so the next one may be, too.
    pub(crate) was_slow: bool,
    /// The last command that was expected to be slow has ended quickly.
    pub(crate) was_overestimated: bool,
    /// Time at which the command joined the admission queue.
    pub(crate) waiting_since_ns: Ticks,
    /// Time that the current command has spent in the admission queue, in microseconds.
    pub(crate) waited_us: u64,
    /// The client's connection, so that a writer can check for a disconnect before it serves the
    /// blocked client.
    pub peer: Option<Arc<dyn Peer>>,
    /// The reasons to stop this client's long reads. The first such read creates it.
    pub(crate) watch: Option<Arc<dyn ochre_base::token::Watch>>,
    /// The atomic slot migration of which this client is the source. Its commands get no replies.
    pub import: Option<Arc<Move>>,
    /// The reply mode set by CLIENT REPLY.
    pub reply_mode: ReplyMode,
    /// EXEC has applied `reply_mode` to each part of its reply.
    pub(crate) keeps_reply: bool,
    /// Close the connection once the output is written.
    pub close_after_reply: bool,
    /// The pending output above which the client's pipeline is interrupted after a command, in bytes.
    pub output_mark: usize,
    /// The output lets another node delete its copy of keys, so the AOF must be synced first.
    pub must_sync: bool,
    /// The output that waits for a majority of the group.
    pub held: HeldOutput,
    /// The client is in MONITOR mode.
    pub monitor: bool,
    /// The client sent ASKING, so its next command may access an importing slot.
    pub asking: bool,
    /// Whether CLIENT NO-TOUCH suppresses updates of keys' access clocks.
    pub no_touch: bool,
    /// CLIENT IMPORT-SOURCE: in import mode, the client sees expired keys.
    pub imports: bool,
    /// The client's subscriptions, if any.
    pub subscriptions: Option<Box<Subscriptions>>,
    /// The CLIENT TRACKING options; `None` if tracking is off.
    pub tracking: Option<Box<Tracking>>,
    /// The options announced with REPLCONF.
    pub replconf_options: ReplconfOptions,
    /// Set if the client is a replica.
    pub replica: Option<Box<ReplicaState>>,
    /// Set by RELAY. The session then ends, and the event loop gives the socket a new one for this client.
    pub introduction: Option<Box<Introduction>>,
    /// The replica through which the client is connected, if any.
    pub relayed_by: Option<Arc<RelayingNode>>,
    /// The replication offset after the client's last write.
    pub written_to: u64,
    /// The primary has asked for an acknowledgement on this session.
    pub ack_wanted: bool,
    /// Set while the next command waits for its memory.
    pub claim: Option<Claim>,
    /// The cold values of the next commands, while one is postponed.
    pub(crate) fetch: Option<Fetch>,
    /// Number of times that the next command has waited for the disk.
    pub(crate) disk_waits: u8,
    /// Number of watched keys that `watched_bytes` covers.
    watches_measured: usize,
    watched_bytes: usize,
    /// Excludes the session's lists and names from `maxmemory`. As the last field, it is dropped
    /// after them.
    size: Held<holder::Sessions>,
}

impl Session {
    /// Creates the session of a new client. It is boxed because a running script takes ownership of
    /// it.
    pub fn new(info: Arc<ClientInfo>, authenticated: bool) -> Box<Self> {
        Box::new(Self {
            info,
            db: 0,
            protocol: Protocol::Resp2,
            authenticated,
            access: Access::default(),
            fieldsets: RefCell::default(),
            multi: None,
            watches: Vec::new(),
            watch_flag: Arc::new(AtomicBool::new(false)),
            wait: None,
            pause_awaits: None,
            waiting_call: None,
            open_call: None,
            ticket: None,
            was_slow: false,
            was_overestimated: false,
            peer: None,
            watch: None,
            import: None,
            waiting_since_ns: Ticks::ZERO,
            waited_us: 0,
            reply_mode: ReplyMode::On,
            keeps_reply: false,
            close_after_reply: false,
            output_mark: usize::MAX,
            must_sync: false,
            held: HeldOutput::default(),
            monitor: false,
            asking: false,
            no_touch: false,
            imports: false,
            subscriptions: None,
            tracking: None,
            replconf_options: ReplconfOptions::default(),
            replica: None,
            introduction: None,
            relayed_by: None,
            written_to: 0,
            ack_wanted: false,
            claim: None,
            fetch: None,
            disk_waits: 0,
            watches_measured: 0,
            watched_bytes: 0,
            size: Held::default(),
        })
    }

    /// Heap bytes that the session holds. Declares them to the ledger, so a command that adds to
    /// them must call this before it ends.
    // HOT PATH: a few loads; only new items are visited.
    #[inline]
    pub fn memory(&mut self) -> usize {
        // The list only grows until it is cleared.
        if self.watches.len() < self.watches_measured {
            self.watches_measured = 0;
            self.watched_bytes = 0;
        }
        for watch in &self.watches[self.watches_measured..] {
            self.watches_measured += 1;
            self.watched_bytes += occupied(watch.name.capacity());
        }
        let lists = self.watched_bytes
            + self.watches.capacity() * size_of::<Watch>()
            + self.subscriptions.as_ref().map_or(0, |held| held.bytes())
            + self.tracking.as_ref().map_or(0, |tracking| tracking.prefix_bytes)
            + self.fieldsets.get_mut().bytes()
            + self.info.name_bytes.load(Ordering::Relaxed);
        self.size.set(lists);
        // A waiter can outlive the wait, so it declares itself. So does the queue.
        let waiter = self.blocked().and_then(|blocked| blocked.waiter.as_ref());
        lists
            + waiter.map_or(0, |waiter| waiter.bytes())
            + self.multi.as_ref().map_or(0, Multi::memory)
    }

    /// The client's id.
    #[inline]
    pub fn id(&self) -> u64 {
        self.info.id
    }

    /// The address by which other threads reach the client.
    pub fn recipient(&self) -> Recipient {
        self.info.recipient.clone()
    }

    /// Whether the client has connected to a `primary-port`, of this node or of another.
    #[inline]
    pub fn uses_primary_port(&self) -> bool {
        self.info.has_flag(FLAG_PRIMARY_PORT)
    }

    /// Whether the client must leave, because it has connected to a primary that is now demoted.
    #[inline]
    pub fn is_dismissed(&self) -> bool {
        self.info.has_flag(FLAG_DISMISSED)
    }

    /// Whether the server may close the connection in a hand-over, so that no reset must discard a reply.
    pub fn is_closed_gently(&self) -> bool {
        self.uses_primary_port() || self.is_dismissed()
    }

    /// Whether the client's next command must wait.
    #[inline]
    pub fn is_waiting(&self) -> bool {
        self.wait.is_some()
    }

    /// The reason why the client's next command is postponed, if it is.
    #[inline]
    pub fn postponed(&self) -> Option<&'static Reason> {
        if let Some(Wait::Postponed(reason)) = self.wait { Some(reason) } else { None }
    }

    /// The blocking command that the client is in, if any.
    #[inline]
    pub fn blocked(&self) -> Option<&Blocked> {
        if let Some(Wait::Blocked(blocked)) = &self.wait { Some(blocked) } else { None }
    }

    pub(crate) fn blocked_mut(&mut self) -> Option<&mut Blocked> {
        if let Some(Wait::Blocked(blocked)) = &mut self.wait { Some(blocked) } else { None }
    }

    /// Whether the client is a RESP2 subscriber, which may send only Pub/Sub commands.
    #[inline]
    pub fn only_listens(&self) -> bool {
        self.subscriptions.is_some() && self.protocol == Protocol::Resp2
    }

    /// Sets the RESP version of the session's replies.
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

/// A session's user and authentication state.
#[derive(Debug, Default)]
pub struct Access {
    /// The user; `None` before the first command.
    pub(crate) user: Option<Arc<User>>,
    /// The cached ACL version; 0 if none.
    pub(crate) version: u64,
    /// The user has all permissions.
    pub(crate) unrestricted: bool,
    /// The client has authenticated, or no authentication is required.
    pub(crate) authenticated: bool,
    /// The client has authenticated, or needed no password when it connected.
    pub(crate) logged_in: bool,
}

impl Access {
    /// The session's user; `None` before its first command.
    pub fn user(&self) -> Option<&Arc<User>> {
        self.user.as_ref()
    }

    /// The user's name.
    pub fn name(&self) -> Vec<u8> {
        self.user.as_ref().map_or_else(|| b"default".to_vec(), |user| user.name.to_vec())
    }
}

/// A session's CLIENT TRACKING options.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tracking {
    /// BCAST: track by prefix.
    pub bcast: bool,
    /// OPTIN: track only reads after CLIENT CACHING YES.
    pub optin: bool,
    /// OPTOUT: track all reads except those after CLIENT CACHING NO.
    pub optout: bool,
    /// The client's own writes send it no invalidations.
    pub noloop: bool,
    /// ID of the client that receives the invalidations; 0 for no redirection.
    pub redirect: u64,
    /// CLIENT CACHING, for the next command or transaction.
    pub caching: Option<bool>,
    /// The BCAST prefixes.
    pub prefixes: Vec<Vec<u8>>,
    /// Memory of the prefixes, including the registry's copies. Counts towards the client's memory.
    pub prefix_bytes: usize,
    /// The redirect target has disconnected.
    pub broken: bool,
}

impl Tracking {
    /// Whether the next read is tracked.
    pub(crate) fn registers(&self) -> bool {
        !self.bcast
            && match self.caching {
                Some(caches) => caches,
                None => !self.optin,
            }
    }
}

/// A session's subscriptions, by [`Kind`].
#[derive(Debug, Default)]
pub struct Subscriptions {
    pub(crate) names: [BTreeSet<Box<[u8]>>; 3],
    pub(crate) bytes: usize,
}

impl Subscriptions {
    /// Number of subscriptions of a kind.
    pub fn count(&self, kind: Kind) -> usize {
        self.names[kind as usize].len()
    }

    /// Returns the subscribed channels or patterns of the given kind.
    pub fn names(&self, kind: Kind) -> Vec<Box<[u8]>> {
        self.names[kind as usize].iter().cloned().collect()
    }

    /// Heap memory used by the subscriptions, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.names.iter().all(BTreeSet::is_empty)
    }
}
