//! The safety invariants that a node checks after each input, also in a release build.
//!
//! They concern only the node's own decisions, so no message and no nodes.conf can break one.

use ochre_base::plant;

use super::{Machine, Unsaved};
use crate::id::NodeId;

/// The state on which the safety of elections rests.
pub(super) struct VotingState {
    id: NodeId,
    current_epoch: u64,
    last_vote_epoch: u64,
    voted_for: Option<NodeId>,
}

impl Machine {
    pub(super) fn voting_state(&self) -> VotingState {
        VotingState {
            id: self.my().facts.id,
            current_epoch: self.current_epoch,
            last_vote_epoch: self.last_vote_epoch,
            voted_for: self.voted_for,
        }
    }

    /// Panics if the step from `old` to the present state has broken an invariant.
    pub(super) fn check_invariants(&self, old: &VotingState) {
        assert_ne!(self.unsaved, Unsaved::Epoch, "a step saves its epochs and its vote");

        // CLUSTER RESET HARD makes a new node, which has no past.
        if self.my().facts.id != old.id {
            return;
        }

        assert!(self.current_epoch >= old.current_epoch, "the current epoch never falls");
        assert!(self.last_vote_epoch >= old.last_vote_epoch, "no vote is forgotten");
        plant!(VoteTwice, return);
        if self.last_vote_epoch == old.last_vote_epoch {
            assert_eq!(self.voted_for, old.voted_for, "a node votes once in an epoch");
        }
    }
}
