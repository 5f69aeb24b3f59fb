//! What a node gives to a primary: votes, answers to heartbeats, and acknowledgements (rules 2, 5, 9,
//! 12 and 13).
//!
//! A vote does not wait for the stream to stop. It names the end of the log at that moment, and
//! nothing is acknowledged in a lower term afterwards. So it covers all that the node has
//! acknowledged.

use ochre_base::clock::BootTime;
use ochre_base::plant;

use super::{
    Address, Grant, Machine, NodeId, Position, Request, RequestKind, Response, Role,
    WITHHOLD_VOTES_MS,
};

/// The state behind a node's answers, apart from its voted term.
#[derive(Debug, Default)]
pub(super) struct Voter {
    /// The candidate that has the vote for the highest term, if this process has given it.
    pub(super) voted_for: Option<NodeId>,
    /// The node whose lease may rest on this one; `None` if that is unknown.
    lease_holder: Option<NodeId>,
    withhold_until: BootTime,
    /// The node whose heartbeats get a yes: the primary of this replica, or a newer candidate.
    supported: Option<NodeId>,
    /// The term of the newest link to the present primary.
    pub(super) link_term: u64,
    /// The highest term of a heartbeat so far.
    heartbeat_term: u64,
    /// A leader that this replica has yet to connect to.
    new_leader: Option<Address>,
    /// The last heartbeat has said that the group needs no further node.
    pub(super) is_group_complete: bool,
}

impl Voter {
    pub(super) fn grant_lease(&mut self, to: Option<NodeId>, now: BootTime) {
        self.lease_holder = to;
        self.withhold_until = now + WITHHOLD_VOTES_MS;
    }

    /// Prepares for the terms of another group, which begin at 1 again.
    pub(super) fn forget_terms(&mut self) {
        self.voted_for = None;
        self.link_term = 0;
        self.heartbeat_term = 0;
    }

    /// Stops supporting the old primary, so that an elector can end the lease of a live leader.
    pub(super) fn forget_primary(&mut self) {
        self.supported = None;
        self.link_term = 0;
        self.new_leader = None;
        self.is_group_complete = false;
    }
}

impl Machine {
    /// Answers a vote request or a heartbeat; `None` if this node takes no part. The caller stores the identity
    /// before it sends a yes to a claim.
    pub fn handle_request(&mut self, request: &Request) -> Option<Response> {
        let sender = request.sender.id;
        let is_granted = match &request.kind {
            _ if sender == self.identity()?.id || self.is_foreign(&request.sender) => false,
            _ if request.sender.group.is_none() => false,
            RequestKind::Vote { is_catching_up, voters } => {
                self.handle_vote_request(sender, request.term, *is_catching_up, voters)
            }
            RequestKind::Heartbeat { is_complete, address } => {
                self.handle_heartbeat(sender, request.term, *is_complete, address)
            }
        };
        Some(Response { is_granted, status: self.status()? })
    }

    fn handle_vote_request(
        &mut self,
        to: NodeId,
        term: u64,
        is_catching_up: bool,
        voters: &[NodeId],
    ) -> bool {
        let mut lacks_data = self.is_loading;
        plant!(VoteEmpty, lacks_data = false);
        if lacks_data {
            return false;
        }
        let mut is_repeated = self.voter.voted_for == Some(to);
        plant!(VoteTwice, is_repeated = true);
        if term == self.me.current_term && is_repeated {
            if is_catching_up && self.voter.lease_holder == Some(to) {
                self.voter.grant_lease(Some(to), self.facts.now);
            }
            return true;
        }
        let withholds_vote = self.withholds_vote(|id| id == to || voters.contains(&id));
        if term <= self.me.current_term || withholds_vote || self.has_lease() {
            return false;
        }
        self.raise_term(term);
        self.voter.voted_for = Some(to);
        self.voter.supported = Some(to);
        self.voter.grant_lease(Some(to), self.facts.now);
        if matches!(self.role, Role::Candidate(_)) {
            self.become_candidate(WITHHOLD_VOTES_MS);
        }
        self.log.push(format!("This node votes for node {to} in term {term}."));
        true
    }

    /// Whether a lease may still rest on this node. `has_yielded` tells the nodes that have given
    /// up their leases for the term in question.
    pub(super) fn withholds_vote(&self, has_yielded: impl Fn(NodeId) -> bool) -> bool {
        plant!(VoteInLease, return false);
        self.facts.now < self.voter.withhold_until
            && !self.voter.lease_holder.is_some_and(has_yielded)
    }

    fn handle_heartbeat(
        &mut self,
        leader: NodeId,
        term: u64,
        is_complete: bool,
        address: &Address,
    ) -> bool {
        if term < self.me.current_term {
            return false;
        }
        self.raise_term(term);
        if self.facts.is_primary {
            return false;
        }
        if term != self.voter.heartbeat_term
            && term > self.voter.link_term.max(self.position().term)
        {
            self.voter.heartbeat_term = term;
            self.voter.new_leader = Some(address.clone());
            self.version += 1;
        }
        if self.voter.supported != Some(leader) {
            return false;
        }
        self.voter.is_group_complete = is_complete;
        self.voter.grant_lease(Some(leader), self.facts.now);
        true
    }

    /// The address of a new leader, once for each term. This replica should connect to it now.
    pub fn take_new_leader(&mut self) -> Option<Address> {
        self.voter.new_leader.take()
    }

    /// Decides whether this node may take data from a server that has accepted its PSYNC.
    pub fn open_link(&mut self, grant: Option<Grant>) -> bool {
        let Some(grant) = grant else {
            return self.config.replicas == 0
                || (self.membership.is_none() && !self.facts.is_primary);
        };
        if !self.may_follow(grant.term) {
            return false;
        }
        self.raise_term(grant.term);
        self.voter.supported = Some(grant.id);
        self.voter.link_term = grant.term;
        self.voter.new_leader = None;
        true
    }

    /// Whether a link that was granted for `term` may go on. A candidate's copy has no term.
    pub fn may_follow(&self, term: u64) -> bool {
        plant!(AckAfterVote, return true);
        let is_free =
            self.config.replicas == 0 || self.membership.is_none() || self.facts.is_primary;
        is_free || term >= self.me.current_term
    }

    /// Decides whether the node may acknowledge `offset`, on a link that it has opened as `id` in
    /// `term`. If so, the node must keep that offset for as long as it keeps the ID.
    pub fn acknowledge(&mut self, id: NodeId, term: u64, offset: u64) -> bool {
        let mut is_current = term >= self.me.current_term;
        plant!(AckAfterVote, is_current = true);
        let has_term = term > 0 && self.position().term == term;
        if !self.is_active() || id != self.me.id || !is_current || !has_term {
            return false;
        }
        debug_assert!(offset <= self.facts.offset, "only data in the log is acknowledged");
        self.me.acknowledged = self.me.acknowledged.max(Position { term, offset });
        true
    }
}
