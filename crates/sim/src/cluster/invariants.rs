//! The invariants of the cluster simulation.
//!
//! Always:
//! - C1 A node votes for one candidate in an epoch, also across a crash.
//! - C2 No two nodes accept a write to the same slot in the same epoch, unless operators force failovers.
//! - C3 No message carries an epoch that its sender has not persisted.
//! - C4 A node declares another one failed only if a majority of the voting primaries has reported
//!   it within twice the node timeout.
//! - C5 A primary that reaches only a minority accepts no writes after the node timeout and a
//!   second.
//!
//! At the end, some time after the last fault:
//! - C6 A write that all replicas had while their primary served is not lost, unless operators force failovers.
//!   That holds if a primary restarts empty, too.
//! - C7 All nodes agree on owners and roles and serve, no replica follows a replica, epochs of primaries differ, and all
//!   slots have an owner.
//! - C8 Only the owner of a slot and its replicas hold keys of it. Slots that operators moved are
//!   omitted: a replica that takes over at that moment does not know of the move yet.

use std::collections::BTreeMap;

use crate::{NodeId, Time};

/// A violated invariant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The rule's name, such as `C1`.
    pub rule: &'static str,
    /// Simulated time of the violation.
    pub at: Time,
    /// Description of the violation.
    pub what: String,
}

/// The observations recorded for invariant checks.
#[derive(Debug, Default)]
pub(super) struct Seen {
    pub(super) violation: Option<Violation>,
    /// Candidate by voter and epoch.
    votes: BTreeMap<(NodeId, u64), NodeId>,
    /// Node that accepted writes, by slot and epoch.
    writers: BTreeMap<(u16, u64), NodeId>,
    /// Time of the last failure report, by receiver, suspect and reporter.
    reports: BTreeMap<(NodeId, NodeId, NodeId), Time>,
}

impl Seen {
    pub(super) fn broken(&mut self, rule: &'static str, at: Time, what: String) {
        self.violation.get_or_insert(Violation { rule, at, what });
    }

    /// Records a sent vote and checks C1.
    pub(super) fn vote(&mut self, voter: NodeId, epoch: u64, candidate: NodeId, at: Time) {
        let first = *self.votes.entry((voter, epoch)).or_insert(candidate);
        if first != candidate {
            let what = format!("node {voter} voted for {first} and {candidate} in epoch {epoch}");
            self.broken("C1", at, what);
        }
    }

    /// Records an accepted write and checks C2.
    pub(super) fn write(&mut self, node: NodeId, slot: u16, epoch: u64, at: Time) {
        let first = *self.writers.entry((slot, epoch)).or_insert(node);
        if first != node {
            let what =
                format!("nodes {first} and {node} took writes to slot {slot} in epoch {epoch}");
            self.broken("C2", at, what);
        }
    }

    /// Records that a node received a failure report.
    pub(super) fn report(&mut self, to: NodeId, suspect: NodeId, by: NodeId, at: Time) {
        self.reports.insert((to, suspect, by), at);
    }

    /// Counts the nodes in `by` that reported `suspect` to `to` since the given time.
    pub(super) fn reports(&self, to: NodeId, suspect: NodeId, by: &[NodeId], since: Time) -> usize {
        let is_new =
            |by: &&NodeId| self.reports.get(&(to, suspect, **by)).is_some_and(|at| *at >= since);
        by.iter().filter(is_new).count()
    }
}
