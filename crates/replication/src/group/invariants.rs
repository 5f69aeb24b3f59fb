//! The safety invariants that one node can check about itself.
//!
//! Only the machine's own code sets these values, so no message and no file can break an invariant.
//! The position is not among them: it comes with the data, and the random tests check it.

use super::{Identity, Leadership, Machine, NodeId, Role};

/// The state at the previous check.
#[derive(Debug, Clone, Copy)]
pub(super) struct Checked {
    me: Identity,
    voted_for: Option<NodeId>,
    leadership: Option<Leadership>,
}

impl Machine {
    /// Checks the state, and its change since the previous call. Call it after each step. It takes
    /// constant time.
    ///
    /// # Panics
    /// The machine has a bug. A node that stops loses no committed write, but one that goes on might.
    pub fn check_invariants(&mut self) {
        if !self.is_running {
            return;
        }

        if let Role::Leader(leader) = &self.role {
            assert!(self.facts.is_primary, "only a primary leads");
            assert_eq!(leader.term, self.me.current_term, "a leader knows no higher term");
            assert!(
                leader.commit_offset == 0 || leader.commit_offset >= leader.first_offset,
                "a leader commits nothing before an entry of its own term"
            );
            // The log belongs to the caller, so a release does not stop for this.
            debug_assert!(leader.commit_offset <= self.facts.offset, "the log has all commits");
        }

        // A node with a new ID has no past.
        let new =
            Checked { me: self.me, voted_for: self.voter.voted_for, leadership: self.leadership() };
        let Some(old) = self.checked.replace(new) else { return };
        if old.me.id != new.me.id {
            return;
        }

        assert!(new.me.current_term >= old.me.current_term, "the term never falls");
        assert!(new.me.acknowledged >= old.me.acknowledged, "no acknowledgement is withdrawn");
        if new.me.current_term == old.me.current_term {
            assert_eq!(new.voted_for, old.voted_for, "each vote is in a new term");
            if let Some((old, new)) = old.leadership.zip(new.leadership) {
                assert!(new.commit_offset >= old.commit_offset, "the commit offset never falls");
            }
        }
    }
}
