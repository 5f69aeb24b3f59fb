//! A leader's term as its clients' connections see it, and the output that waits for it (rules 3
//! and 4 of `docs/internals/sync.md`).
//!
//! A command on data marks its connection with the [`LeaderTerm`] in which it runs. The next flush
//! turns that mark into a [`CommitPoint`], which holds back all output since the flush before. The
//! log only grows during a leader term, so its end at the flush covers all that the command has seen.
//! A read of named keys needs only the last change to their shards.
//!
//! The gate has tested the lease after the request arrived. So a reached commit point stays good
//! after the leader term, and a planned hand-over closes no connection.
//!
//! Output that waits for another event loop's fsync is held in the same queue ([`AofProgress`]).

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Release, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64};

use ochre_base::clock::{AtomicTime, BootTime, Millis};
use ochre_base::plant;
use ochre_base::slot::SLOTS;
use ochre_cluster::SlotSet;
use ochre_keyspace::log::ReplicationLog;

/// Bytes of held output from which a connection runs no further commands.
const HELD_MAX: usize = 256 << 10;
/// Stands for the last offset of a leader term whose log is still in use.
const OPEN: u64 = u64::MAX;

/// The time in which this server leads one term. It changes only under the lock of the group's machine.
#[derive(Debug)]
pub struct LeaderTerm {
    pub(crate) term: u64,
    /// The end of the log before the term.
    start_offset: u64,
    /// The last time at which a majority has had the whole log, or has got more of it.
    pub(crate) progress_at: AtomicTime<BootTime>,
    /// A majority has the log up to this offset.
    pub(crate) commit_offset: AtomicU64,
    /// The number of databases that all members have.
    pub(crate) databases: AtomicU16,
    /// The end of the lease.
    pub(crate) lease_until: AtomicTime<BootTime>,
    /// The commit offset will not rise any more.
    pub(crate) is_over: AtomicBool,
    /// The end of the log before it has begun to take another server's stream.
    pub(crate) last_offset: AtomicU64,
    /// For each hash slot, whether the newest membership lets the leader serve it. Empty outside a
    /// cluster.
    served: Vec<AtomicBool>,
}

impl LeaderTerm {
    pub(crate) fn new(term: u64, start_offset: u64, is_in_cluster: bool) -> Self {
        Self {
            term,
            start_offset,
            databases: u16::MAX.into(),
            progress_at: AtomicTime::new(BootTime::MIN),
            commit_offset: 0.into(),
            lease_until: AtomicTime::new(BootTime::MIN),
            is_over: false.into(),
            last_offset: OPEN.into(),
            served: (0..if is_in_cluster { SLOTS } else { 0 }).map(|_| false.into()).collect(),
        }
    }

    /// A leader term in which nothing is ever committed.
    pub(crate) fn void() -> Self {
        Self { is_over: true.into(), last_offset: 1.into(), ..Self::new(0, 0, false) }
    }

    pub(crate) fn is_over(&self) -> bool {
        self.is_over.load(SeqCst)
    }

    /// The offset from which the writes of this term are not committed.
    pub(crate) fn uncommitted_from(&self) -> u64 {
        self.commit_offset.load(SeqCst).max(self.start_offset)
    }

    /// Whether the leader may serve a slot of its cluster.
    pub(crate) fn serves(&self, slot: u16) -> bool {
        self.served[usize::from(slot)].load(SeqCst)
    }

    /// Changes the slots that the leader may serve. No command runs.
    pub(crate) fn set_served(&self, slots: &SlotSet) {
        for (slot, is_served) in (0..).zip(&self.served) {
            is_served.store(slots.contains(slot), Release);
        }
    }

    /// Whether the leader term has ended with all its writes committed.
    fn is_settled(&self) -> bool {
        self.last_offset.load(SeqCst) <= self.commit_offset.load(SeqCst)
    }
}

/// The condition on which output may leave: an offset is committed in a leader term.
#[derive(Debug, Clone)]
pub struct CommitPoint {
    leader_term: Arc<LeaderTerm>,
    offset: u64,
}

/// The state of a [`CommitPoint`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// Every later leader has the data.
    Committed,
    /// No majority has acknowledged the data yet.
    Waiting,
    /// The server has stopped leading. It will never learn whether the data survives.
    Unknown,
}

impl CommitPoint {
    /// A commit point for all that has happened in a leader term so far.
    pub fn new(leader_term: Arc<LeaderTerm>, log: &ReplicationLog) -> Self {
        // The last offset is set before the log changes its history, so it is read second.
        let end = log.end();
        let last_offset = leader_term.last_offset.load(SeqCst);
        Self { offset: if last_offset == OPEN { end } else { last_offset }, leader_term }
    }

    /// Whether the output may leave.
    pub fn outcome(&self) -> Outcome {
        let is_over = self.leader_term.is_over();
        if self.offset <= self.leader_term.commit_offset.load(SeqCst) {
            Outcome::Committed
        } else if is_over {
            Outcome::Unknown
        } else {
            Outcome::Waiting
        }
    }
}

/// The AOF's position in the log. Both numbers are values of [`ReplicationLog::appended`].
#[derive(Debug, Clone, Copy)]
pub struct AofProgress {
    /// The AOF must reach this number before the output that exists now may leave.
    pub needed: u64,
    /// The AOF has reached this number.
    pub reached: u64,
}

impl AofProgress {
    /// No existing output has to wait for the AOF.
    pub const COMPLETE: Self = Self { needed: 0, reached: u64::MAX };

    /// Whether new output has to wait.
    #[inline]
    pub fn is_pending(self) -> bool {
        self.reached < self.needed
    }
}

/// A run of output that waits for the AOF, for a commit point, or for both.
#[derive(Debug)]
struct Part {
    bytes: usize,
    /// See [`AofProgress::needed`].
    aof_needed: u64,
    commit_point: Option<CommitPoint>,
    since: BootTime,
}

/// The commit points on a connection's output. That output consists of `free_bytes`, the parts, and
/// the bytes since the last flush.
#[derive(Debug, Default)]
pub struct HeldOutput {
    /// The leader term whose data the output since the last flush tells of.
    mark: Option<Arc<LeaderTerm>>,
    /// That output tells of nothing after this offset.
    mark_offset: u64,
    parts: VecDeque<Part>,
    /// Released bytes that the socket has not taken yet.
    free_bytes: usize,
    /// The sum of the parts' sizes.
    part_bytes: usize,
    /// The end of the log at the time when the client's write began to wait for room in it.
    pub(crate) queued_at_offset: Option<u64>,
}

impl HeldOutput {
    /// Takes note that the next output tells of the data of `leader_term`.
    #[inline]
    pub fn mark(&mut self, leader_term: &Arc<LeaderTerm>) {
        self.mark_read(leader_term);
        self.cover(u64::MAX);
    }

    /// Like [`HeldOutput::mark`], for a read that will name its offset by [`HeldOutput::cover`].
    #[inline]
    pub(crate) fn mark_read(&mut self, leader_term: &Arc<LeaderTerm>) {
        match &self.mark {
            Some(old) if Arc::ptr_eq(old, leader_term) => {}
            // An earlier leader term that has not settled will close the connection, so its mark stays.
            Some(old) if !old.is_settled() => self.mark_offset = u64::MAX,
            _ => {
                self.mark = Some(Arc::clone(leader_term));
                self.mark_offset = 0;
            }
        }
    }

    /// Takes note that the marked output tells of the log up to `offset`.
    #[inline]
    pub(crate) fn cover(&mut self, offset: u64) {
        self.mark_offset = self.mark_offset.max(offset);
    }

    /// Whether present or coming output needs [`HeldOutput::release`].
    #[inline]
    pub fn is_active(&self) -> bool {
        self.mark.is_some() || !self.parts.is_empty()
    }

    /// Whether so much of the `pending` bytes of output is held that the client's commands must wait.
    #[inline]
    pub(crate) fn is_full(&self, pending: usize) -> bool {
        pending > self.free_bytes + HELD_MAX && self.is_active()
    }

    /// Whether some output will never be released.
    pub(crate) fn is_lost(&self) -> bool {
        self.parts
            .iter()
            .flat_map(|part| &part.commit_point)
            .any(|it| it.outcome() == Outcome::Unknown)
    }

    /// Gives the new ones of the `pending` bytes a commit point, and releases the committed parts.
    /// Returns the state of the rest. It is `Unknown` once the majority has made no progress for `timeout_ms`.
    pub fn release(
        &mut self,
        log: &ReplicationLog,
        aof: AofProgress,
        pending: usize,
        now: BootTime,
        timeout_ms: Millis,
    ) -> Outcome {
        let bytes = pending.saturating_sub(self.free_bytes + self.part_bytes);
        let commit_point = self.mark.take().map(|leader_term| {
            let mut commit_point = CommitPoint::new(leader_term, log);
            commit_point.offset = commit_point.offset.min(self.mark_offset);
            commit_point
        });
        if commit_point.is_some() || (bytes > 0 && aof.is_pending()) {
            self.parts.push_back(Part {
                bytes: 0,
                aof_needed: aof.needed,
                commit_point,
                since: now,
            });
        }
        if let Some(last) = self.parts.back_mut() {
            last.bytes += bytes;
            self.part_bytes += bytes;
        }

        loop {
            self.release_stored(aof);
            let Some(part) = self.parts.front_mut() else { return Outcome::Committed };
            let Some(commit_point) = &part.commit_point else { return Outcome::Waiting };

            let mut progress_at = commit_point.leader_term.progress_at.load(SeqCst).max(part.since);
            plant!(IgnoreProgress, progress_at = part.since);
            match commit_point.outcome() {
                Outcome::Committed => part.commit_point = None,
                Outcome::Waiting if now - progress_at < timeout_ms => return Outcome::Waiting,
                Outcome::Waiting | Outcome::Unknown => return Outcome::Unknown,
            }
        }
    }

    /// Releases the first parts, as far as they have only waited for what the AOF has now.
    #[inline]
    pub fn release_stored(&mut self, aof: AofProgress) {
        let is_free =
            |part: &mut Part| part.commit_point.is_none() && part.aof_needed <= aof.reached;
        while let Some(part) = self.parts.pop_front_if(is_free) {
            self.free_bytes += part.bytes;
            self.part_bytes -= part.bytes;
        }
    }

    /// The number of bytes that may be sent now.
    #[inline]
    pub fn sendable_bytes(&self) -> usize {
        if self.is_active() { self.free_bytes } else { usize::MAX }
    }

    /// Takes note that `bytes` of output were sent.
    #[inline]
    pub fn advance(&mut self, bytes: usize) {
        self.free_bytes = self.free_bytes.saturating_sub(bytes);
    }
}
