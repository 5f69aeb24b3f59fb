//! The progress of atomic slot migrations, on the source and on the target. `cluster::moves`
//! describes the protocol.

use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use ochre_base::clock::SteadySecond;
use ochre_base::slot::slot_of;
use ochre_cluster::{NodeId, Order, SlotSet};
use ochre_keyspace::lock::Shards;
use ochre_os::sync::{Mutex, MutexGuard};
use ochre_replication::group::Party;
use ochre_resp::Reply;

use crate::state::cluster::Cluster;

/// The message of a cancelled export.
pub const CANCELLED: &str = "Cancelled by an administrator";

/// A step of a migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    /// The source connects to the target.
    Connecting,
    /// The source waits for the reply to ESTABLISH.
    Establishing,
    /// The source sends each key for the first time.
    Snapshotting,
    /// The source sends the keys that changed meanwhile.
    Replicating,
    /// The source sends changes until few enough are left.
    WaitingToPause,
    /// The source holds writes back.
    Paused,
    /// The target waits for the first ACK.
    WaitingForAck,
    /// The target waits for SNAPSHOT-EOF.
    Receiving,
    /// The target waits for PAUSED.
    WaitingForPaused,
    /// The target waits for FAILOVER-GRANTED.
    Requested,
    /// The target may claim the slots.
    Granted,
    /// The target's bus thread claims the slots. Only that thread can still fail the import.
    Claiming,
    /// The target owns the slots.
    Success,
    /// An administrator ended the export.
    Cancelled,
    /// An error ended the migration.
    Failed,
}

impl State {
    /// The state's name in CLUSTER GETSLOTMIGRATIONS.
    fn name(self) -> &'static str {
        match self {
            Self::Connecting => "connecting",
            Self::Establishing => "reading-establish-response",
            Self::Snapshotting => "snapshotting",
            Self::Replicating => "replicating",
            Self::WaitingToPause => "waiting-to-pause",
            Self::Paused => "failover-paused",
            Self::WaitingForAck => "waiting-for-ack",
            Self::Receiving => "receiving-snapshot",
            Self::WaitingForPaused => "waiting-for-paused",
            Self::Requested => "failover-requested",
            Self::Granted | Self::Claiming => "failover-granted",
            Self::Success => "success",
            Self::Cancelled => "cancelled",
            Self::Failed => "failed",
        }
    }
}

/// This node's role in a migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    /// This node sends the slots.
    Export,
    /// This node receives the slots.
    Import,
}

/// The two groups of a migration.
#[derive(Debug, Clone, Copy)]
pub struct Parties {
    /// This node's group.
    pub own: Party,
    /// The group at the other end.
    pub partner: Party,
}

/// One slot migration. The final states are `success`, `cancelled` and `failed`.
#[derive(Debug)]
pub struct Move {
    /// The migration's name, known to both nodes.
    pub name: NodeId,
    /// This node's role.
    pub side: Side,
    /// The migrating slots, as inclusive ranges.
    pub ranges: Vec<(u16, u16)>,
    /// The previous owner of the slots.
    pub source: NodeId,
    /// The new owner of the slots.
    pub target: NodeId,
    /// Set once a move between two synchronous groups is established.
    pub parties: OnceLock<Parties>,
    /// The slots of `ranges`.
    set: SlotSet,
    /// The node's flush counter when the migration started.
    flushes: u64,
    began_s: SteadySecond,
    progress: Mutex<Progress>,
}

/// The progress of a migration, for CLUSTER GETSLOTMIGRATIONS.
#[derive(Debug, Clone)]
struct Progress {
    state: State,
    /// The reason for a failure.
    message: String,
    changed_s: SteadySecond,
    heard_s: SteadySecond,
    slots_sent: usize,
    bytes_sent: usize,
}

impl Move {
    /// Creates a migration. `flushes` is the sum of the shards' flush counters.
    pub(crate) fn new(
        flushes: u64,
        name: NodeId,
        side: Side,
        ranges: Vec<(u16, u16)>,
        source: NodeId,
        target: NodeId,
        now_s: SteadySecond,
    ) -> Self {
        let progress = Mutex::new(Progress {
            state: if side == Side::Export { State::Connecting } else { State::WaitingForAck },
            message: String::new(),
            changed_s: now_s,
            heard_s: now_s,
            slots_sent: 0,
            bytes_sent: 0,
        });
        let set = ranges.iter().flat_map(|(first, last)| *first..=*last).collect();

        Self {
            name,
            side,
            ranges,
            source,
            target,
            parties: OnceLock::new(),
            set,
            flushes,
            began_s: now_s,
            progress,
        }
    }

    /// Whether a database was flushed or replaced since the start. Takes shard locks.
    pub(crate) fn was_flushed(&self, shards: &Shards) -> bool {
        flushes(shards) != self.flushes
    }

    /// The migration's current state.
    pub fn state(&self) -> State {
        self.progress().state
    }

    /// Start of the current step.
    pub(crate) fn changed_s(&self) -> SteadySecond {
        self.progress().changed_s
    }

    /// Adds to the progress of an export.
    pub fn count_sent(&self, slots: usize, bytes: usize) {
        let mut progress = self.progress();
        progress.slots_sent += slots;
        progress.bytes_sent += bytes;
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock()
    }

    /// Builds an internal command for the bus thread, with the slot ranges as its arguments.
    pub(crate) fn order(&self, name: &str) -> Order {
        Order::for_ranges(name, &self.ranges)
    }

    /// Whether the migration includes `slot`.
    pub fn has(&self, slot: u16) -> bool {
        self.set.contains(slot)
    }

    /// Iterates over the migrating slots.
    pub fn slots(&self) -> impl Iterator<Item = u16> {
        self.ranges.iter().flat_map(|(first, last)| *first..=*last)
    }

    /// Changes the migration's state, unless the migration has ended.
    pub fn set(&self, state: State, now_s: SteadySecond) {
        let mut progress = self.progress();
        if !is_end(progress.state) {
            progress.state = state;
            progress.changed_s = now_s;
        }
    }

    /// Marks the migration as failed, unless it has ended.
    pub fn fail(&self, why: &str, now_s: SteadySecond) {
        let mut progress = self.progress();
        if !is_end(progress.state) {
            progress.state = State::Failed;
            progress.changed_s = now_s;
            why.clone_into(&mut progress.message);
        }
    }

    /// Whether the migration is in a final state.
    pub fn is_over(&self) -> bool {
        is_end(self.progress().state)
    }

    /// Records activity of the other node.
    pub fn hear(&self, now_s: SteadySecond) {
        self.progress().heard_s = now_s;
    }

    /// Cancels an export, unless the target may already claim the slots.
    pub(crate) fn cancel(&self, now_s: SteadySecond) {
        let mut progress = self.progress();
        if !is_end(progress.state) && progress.state != State::Granted {
            progress.state = State::Cancelled;
            progress.changed_s = now_s;
            CANCELLED.clone_into(&mut progress.message);
        }
    }

    /// Writes the migration's entry of CLUSTER GETSLOTMIGRATIONS.
    pub(crate) fn write(&self, now: ochre_base::clock::Now, reply: &mut Reply<'_>) {
        let progress = self.progress().clone();
        let ranges: Vec<String> =
            self.ranges.iter().map(|(first, last)| format!("{first}-{last}")).collect();
        let side = if self.side == Side::Export { "EXPORT" } else { "IMPORT" };
        let texts = [
            ("name", self.name.as_str()),
            ("operation", side),
            ("slot_ranges", &ranges.join(" ")),
            ("target_node", self.target.as_str()),
            ("source_node", self.source.as_str()),
        ];
        let times = [
            ("create_time", self.began_s),
            ("last_update_time", progress.changed_s),
            ("last_ack_time", progress.heard_s),
        ];

        reply.map(14);
        for (name, text) in texts {
            reply.bulk(name);
            reply.bulk(text);
        }
        for (name, time) in times {
            reply.bulk(name);
            reply.integer(now.date_s(time));
        }
        for (name, text) in [("state", progress.state.name()), ("message", &progress.message)] {
            reply.bulk(name);
            reply.bulk(text);
        }

        // Ochre has no child process and no change buffer; the shards record the changed keys'
        // names.
        let sizes = [
            ("cow_size", 0),
            ("remaining_repl_size", 0),
            ("slots_sent", progress.slots_sent),
            ("bytes_sent", progress.bytes_sent),
        ];
        for (name, size) in sizes {
            reply.bulk(name);
            reply.integer(size as i64);
        }
    }
}

pub(crate) fn is_end(state: State) -> bool {
    matches!(state, State::Success | State::Cancelled | State::Failed)
}

/// A number that grows with each flush.
fn flushes(shards: &Shards) -> u64 {
    (0..shards.count()).map(|id| shards.visit(id as u16, |shard| shard.flushes())).sum()
}

/// The migrations of a node, the oldest first.
#[derive(Debug, Default)]
pub(crate) struct Moves {
    /// Running and recently finished migrations.
    pub(crate) all: Vec<Arc<Move>>,
    pub(crate) running: Vec<Arc<Move>>,
    /// Slots that an export thread works on. A cancelled export keeps them until it has cleaned up.
    reserved: SlotSet,
}

impl Moves {
    /// Forgets all finished migrations but the last `remembered`.
    fn trim(&mut self, remembered: usize) {
        let mut excess = (self.all.len() - self.running.len()).saturating_sub(remembered);
        self.all.retain(|old| {
            let goes = excess > 0 && old.is_over();
            excess -= usize::from(goes);
            !goes
        });
    }
}

impl Cluster {
    fn moves(&self) -> MutexGuard<'_, Moves> {
        let mut moves = self.moves.lock();
        moves.running.retain(|job| !job.is_over());
        self.may_have_moves.store(!moves.running.is_empty(), Ordering::Release);
        moves
    }

    /// The running migrations and the last `remembered` finished ones, the oldest first.
    pub(crate) fn known_moves(&self, remembered: usize) -> Vec<Arc<Move>> {
        let mut moves = self.moves();
        moves.trim(remembered);
        moves.all.clone()
    }

    /// The running exports or imports.
    pub fn running(&self, side: Side) -> Vec<Arc<Move>> {
        self.moves().running.iter().filter(|job| job.side == side).cloned().collect()
    }

    /// Whether a running import has this slot.
    pub(crate) fn imports_slot(&self, slot: u16) -> bool {
        self.moves().running.iter().any(|job| job.side == Side::Import && job.has(slot))
    }

    /// Whether a running import has this key's slot. One atomic load if no migration runs.
    pub(crate) fn imports_key(&self, name: &[u8]) -> bool {
        self.may_have_moves.load(Ordering::Acquire) && self.imports_slot(slot_of(name))
    }

    /// Reserves an export's slots for its thread. Returns false while an earlier export has some.
    pub fn reserve(&self, job: &Move) -> bool {
        let reserved = &mut self.moves().reserved;
        let is_free = !reserved.intersects(&job.set);
        if is_free {
            *reserved = SlotSet::union([&*reserved, &job.set].into_iter());
        }
        is_free
    }

    /// Ends the reservation of an export's slots.
    pub fn unreserve(&self, job: &Move) {
        let reserved = &mut self.moves().reserved;
        for slot in job.slots() {
            reserved.remove(slot);
        }
    }

    /// Registers migrations, all or none. The error is a slot that already moves in that direction.
    pub(crate) fn begin_moves(&self, new: &[Arc<Move>], remembered: usize) -> Result<(), u16> {
        let mut moves = self.moves();
        for job in new {
            let mut others = moves.running.iter().filter(|other| other.side == job.side);
            if let Some(slot) = others.find_map(|other| job.slots().find(|slot| other.has(*slot))) {
                return Err(slot);
            }
        }
        moves.trim(remembered);
        moves.all.extend_from_slice(new);
        moves.running.extend_from_slice(new);
        self.may_have_moves.store(true, Ordering::Release);
        Ok(())
    }
}
