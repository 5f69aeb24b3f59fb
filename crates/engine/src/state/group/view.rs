//! One worker's copy of the group's state. Its commands read this copy, so they take no lock of the group.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use ochre_base::clock::BootTime;

use super::Group;
use super::leader_term::LeaderTerm;

/// A worker's view of the group. A worker has one only while the group's rules apply to its clients.
#[derive(Debug, Default)]
pub(crate) struct GroupView {
    /// The term in which this server leads the group, if it does.
    pub(crate) leader_term: Option<Arc<LeaderTerm>>,
    /// The lease of `leader_term` has held since the current batch arrived.
    pub(crate) has_lease: bool,
    /// The current client has output that waits for a majority.
    pub(crate) is_output_held: bool,
}

impl GroupView {
    /// Picks up the end of a leader term, or the beginning of one.
    #[inline(never)]
    pub(crate) fn refresh(&mut self, group: &Group) {
        if self.leader_term.as_ref().is_none_or(|leader_term| leader_term.is_over()) {
            self.leader_term = group.leader_term().filter(|leader_term| !leader_term.is_over());
            self.has_lease = false;
        }
    }

    /// Tests the lease. `now` must have been read after the current batch arrived.
    pub(crate) fn test_lease(&mut self, now: BootTime) {
        self.has_lease =
            self.leader_term.as_ref().is_some_and(|it| now < it.lease_until.load(SeqCst));
    }
}
