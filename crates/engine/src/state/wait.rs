//! The reasons for which a client's next command has to wait, and what ends each wait.
//!
//! A postponed command has had no effect, and stays in the client's input. Its event loop tries it
//! again after the reason's [`Wakeup`], or else at its `Deadline`. The command then passes the whole
//! gate again, so a retry that comes too early only costs time. Clients are retried in the order in
//! which they were postponed.
//!
//! To add a reason, add a constant here, and return `Stop::Wait(&YOUR_REASON)` from a rule of the gate.
//! CLIENT LIST and the doctor then show its name, which `docs/monitoring.md` explains.

use ochre_base::clock::{Millis, SteadyTime};

use self::Deadline::{After, EndOfClientPause, Never};
use self::Wakeup::{Broadcast, OwnOutput, Replication, Timer, Waker};
use super::pause::Pauses;

/// CLIENT PAUSE is in force.
pub const CLIENT_PAUSE: Reason = reason("client-pause", Broadcast, EndOfClientPause);
/// A failover has paused writes until a replica has caught up.
pub const FAILOVER: Reason = reason("failover", Broadcast, After(1000));
/// A shutdown has paused writes until the replicas have caught up.
pub const SHUTDOWN: Reason = reason("shutdown", Broadcast, After(1000));
/// The server is between two roles, so it can neither run the command nor redirect it.
pub const ROLE_CHANGE: Reason = reason("role-change", Broadcast, After(10));
/// Memory is full, and compression is expected to free some. Each attempt compresses a few more keys.
pub const COMPRESSION: Reason = reason("compression", Broadcast, After(2));
/// Memory is full, and the values that will make room wait for the disk.
pub const SPILL: Reason = reason("spill", Timer, After(1));
/// The command's cold values are being read.
pub const DISK: Reason = reason("disk", Waker, Never);
/// A key or a slot of the command is on its way to another server.
pub const MIGRATION: Reason = reason("migration", Broadcast, After(100));
/// The command would move keys or a slot, while a query of the whole cluster has frozen such moves.
pub const CLUSTER_QUERY: Reason = reason("cluster-query", Broadcast, After(100));
/// A query of the whole cluster waits for a move of keys or of a slot. Most moves are very short.
pub const SLOT_MOVE: Reason = reason("slot-move", Broadcast, After(2));
/// Too much of the log is uncommitted, or unsent to a replica.
pub const REPLICATION_LAG: Reason = reason("replication-lag", Replication, After(100));
/// The leader of a group has no lease at the moment.
pub const LEASE: Reason = reason("lease", Broadcast, After(100));
/// A client of `primary-port` waits for a primary that serves that port.
pub const PRIMARY: Reason = reason("primary", Broadcast, After(100));
/// Too many of the client's replies wait for a majority of the group.
pub const UNCOMMITTED_OUTPUT: Reason = reason("uncommitted-output", OwnOutput, After(100));
/// The command has a ticket in the admission queue, because its keys are in use or memory is short.
pub const ADMISSION: Reason = reason("admission", Waker, Never);
/// A search index is being built, lags behind the writes, or serves too many queries.
pub const INDEX: Reason = reason("index", Waker, Never);
/// An administrative command has run, and its reply waits for all older commands (G5).
pub const BARRIER: Reason = reason("barrier", Waker, Never);
/// A pipeline pauses until its client has read the replies, because memory is tight.
pub const UNREAD_OUTPUT: Reason = reason("unread-output", OwnOutput, After(1000));
/// There is no room yet for the client's input, its transaction or its command.
pub const MEMORY: Reason = reason("memory", Timer, After(10));

/// A reason for which a client waits.
#[derive(Debug, PartialEq, Eq)]
pub struct Reason {
    /// The value of `wait=` in CLIENT LIST.
    pub name: &'static str,
    /// The event that usually ends the wait.
    pub wakeup: Wakeup,
    deadline: Deadline,
}

/// The event after which an event loop retries a postponed command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wakeup {
    /// The code that ends the reason sends `Message::Wake` to all event loops. That message also
    /// retries the three kinds below, because a new role or configuration can change any verdict.
    Broadcast,
    /// The commit offset or a replica's write limit rises. The waiting side asks for
    /// `Message::Replicated` first, by `Group::wake_on_commit`.
    Replication,
    /// The event loop has sent some of the client's output.
    OwnOutput,
    /// No event tells of the end, so only the deadline counts.
    Timer,
    /// The client has left a waker in a queue, which sends `Message::Resume`. Nothing else retries it.
    Waker,
}

/// The time at which an event loop retries a postponed command that nothing has woken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Deadline {
    /// So many milliseconds after the last attempt.
    After(Millis),
    /// When the timeout of CLIENT PAUSE has passed.
    EndOfClientPause,
    /// The waker is certain to be called.
    Never,
}

const fn reason(name: &'static str, wakeup: Wakeup, deadline: Deadline) -> Reason {
    match (wakeup, deadline) {
        (Waker, After(_) | EndOfClientPause) => panic!("nothing but its waker retries such a wait"),
        (Waker, Never) | (_, After(1..) | EndOfClientPause) => Reason { name, wakeup, deadline },
        (_, Never) => panic!("without a deadline, a lost wake-up would be a hang"),
        (_, After(_)) => panic!("a retry without a delay would spin the event loop"),
    }
}

impl Reason {
    /// Whether the event loop retries the command by itself. INFO counts such a client as blocked,
    /// as Redis counts a paused one.
    pub fn is_pause(&self) -> bool {
        self.wakeup != Waker
    }

    /// The steady time at which a command that was postponed at `now_ms` is tried again.
    pub fn retry_at(&self, pauses: &Pauses, now_ms: SteadyTime) -> Option<SteadyTime> {
        match self.deadline {
            After(delay) => Some(now_ms + delay),
            EndOfClientPause => Some(pauses.until_ms()),
            Never => None,
        }
    }
}
