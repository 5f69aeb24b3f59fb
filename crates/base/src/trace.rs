//! Typed events, which the simulator's checks read. No check depends on the words of a log line.
//!
//! An event is built only inside a simulation, where it takes no simulated time. A release build has
//! no simulation, so the compiler removes each call of [`emit`].

use std::sync::OnceLock;

use ochre_os::simulation::{ProcessId, charged_process, uncharged};

/// A step of a server or a sentinel. A `host` is the address of another node, without its port.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(missing_docs, reason = "the comment of a variant explains its fields")]
pub enum Trace {
    /// The server has loaded its data, and accepts connections.
    Ready,
    /// A signal has asked for a shutdown, outside a load.
    ShutdownRequested,
    /// A signal has ended the server during a load.
    ShutdownDuringLoad,
    /// A shutdown is refused, because the first AOF is incomplete.
    ShutdownAwaitsAof,

    /// A save point has started a background save.
    SavePointReached,
    /// A background save has succeeded.
    SaveFinished,
    /// A background save has failed.
    SaveFailed,
    /// An AOF rewrite has succeeded.
    AofRewritten,
    /// The AOF selects a database that the server lacks.
    AofNeedsDatabase,
    /// The loaded AOF has commands after its last checksum.
    AofTailUnchecked,

    /// A replica connects to its primary at `host`.
    ConnectingToPrimary { host: String },
    /// The primary has answered PSYNC with a full synchronization.
    FullSyncStarted,
    /// The backlog lacks the last `bytes`, which a replica needs. `host` is its announced name, if any.
    BacklogMissed { host: String, bytes: u64 },
    /// A replica begins to load its primary's snapshot.
    FullSyncLoading,
    /// A replica has loaded its primary's snapshot.
    FullSyncFinished,
    /// A command of the replication stream has failed with `error`.
    StreamError { error: String },
    /// A replica has failed to apply a write.
    Diverged,
    /// A primary has received FAILOVER.
    FailoverRequested,
    /// The target of FAILOVER has become the primary.
    PromotedByFailover,
    /// The target of CLUSTER FAILOVER has all writes of its primary.
    FailoverTargetCaughtUp,

    /// A replica refuses the data of a restarted primary, and waits for a failover.
    ReplicaKeepsData,
    /// A restarted primary refuses writes, and waits for a failover.
    PrimaryYields,
    /// A restarted primary stays, because a failover would lose more writes than it saves.
    PrimaryStays,
    /// A replica has saved its old data before a full synchronization.
    SafetyCopySaved,

    /// A sentinel or a cluster node has started with this `id`.
    Identified { id: String },
    /// A sentinel or a cluster node has voted for the ID `candidate`.
    Voted { candidate: String, epoch: u64 },

    /// A sentinel has marked a node as subjectively down.
    SubjectivelyDown { host: String, is_primary: bool },
    /// A sentinel no longer finds the primary subjectively down.
    PrimaryUp,
    /// A sentinel leads the failover of `epoch`.
    SentinelElected { epoch: u64 },
    /// A sentinel has selected the replica to promote.
    ReplicaSelected { host: String },
    /// A sentinel has sent the promotion to the selected replica.
    PromotionSent,
    /// A sentinel has adopted a new address of the primary.
    PrimarySwitched,
    /// A sentinel has entered TILT mode.
    Tilt,

    /// A cluster node has a quorum of failure reports about a node.
    FailureQuorum { host: String },
    /// A cluster node has marked a node as failed, for any reason.
    MarkedFailed { host: String },
    /// A cluster node reaches only a minority of the primaries.
    InMinority,
    /// A replica in a cluster has won the election of `epoch`.
    ReplicaElected { epoch: u64 },
    /// A replica in a cluster moves to a primary that has no replica.
    ReplicaMigrates,
    /// A cluster node has a new primary.
    PrimaryAssigned,

    /// A node has started with synchronous replication.
    GroupNodeStarted { has_position: bool, keeps_id: bool },
    /// A running node of a group has taken a new ID.
    IdRenewed,
    /// A primary has created a group.
    GroupCreated,
    /// A node has founded a group from `group-peers`.
    GroupFounded {
        /// `first-start`, `restart` or `operator`.
        cause: &'static str,
    },
    /// A primary fetches newer data before it leads.
    CatchingUp,
    /// A candidate that relies on an unclean vote has stopped waiting for the other members.
    UncleanWaitExpired,
    /// A leader has begun `term`, or has changed the members in it.
    Leading { term: u64 },
    /// The source of a slot migration has appended its entry.
    SlotsLeaving,
    /// The target of the slot `migration` has appended its entry.
    SlotsTaken { migration: String },
    /// The source of the slot `migration` has given its slots up.
    SlotsGiven { migration: String },
    /// A slot migration has long had no answer from `group`.
    MigrationStalled { group: String },
}

type Subscriber = Box<dyn Fn(ProcessId, Trace) + Send + Sync>;

static SUBSCRIBER: OnceLock<Subscriber> = OnceLock::new();

/// Passes the events of all simulated processes to `subscriber`, which must not block. Only the first
/// call has an effect.
pub fn subscribe(subscriber: impl Fn(ProcessId, Trace) + Send + Sync + 'static) {
    SUBSCRIBER.get_or_init(|| Box::new(subscriber));
}

/// Whether the events of the calling thread have a subscriber.
#[inline(always)]
pub fn is_on() -> bool {
    charged_process().is_some() && SUBSCRIBER.get().is_some()
}

/// Reports an event to the simulator, if there is one.
#[inline(always)]
pub fn emit(event: impl FnOnce() -> Trace) {
    if let Some(process) = charged_process()
        && let Some(subscriber) = SUBSCRIBER.get()
    {
        uncharged(|| subscriber(process, event()));
    }
}
