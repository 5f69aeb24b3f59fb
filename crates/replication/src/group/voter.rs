//! The follower: votes, responses to heartbeats, and acknowledgements (rules 2, 5, 9, 12 and 13).
//!
//! A vote does not wait for the stream to stop. It names the end of the log at that moment, and nothing
//! is acknowledged in a lower term afterwards. So it covers all that the node has acknowledged.

use ochre_base::clock::BootTime;
use ochre_base::plant;

use super::{
    Address, Machine, NodeId, Position, PsyncGrant, Request, RequestKind, Response, Role,
    WITHHOLD_VOTES_MS,
};

/// The state behind a node's answers, apart from its current term.
#[derive(Debug, Default)]
pub(super) struct Voter {
    /// The candidate that has the vote in the current term, if this process has given it.
    pub(super) voted_for: Option<NodeId>,
    /// The node whose lease may rest on this one; `None` if that is unknown.
    lease_holder: Option<NodeId>,
    withhold_until: BootTime,
    /// The node whose heartbeats are accepted: the primary of this replica, or a newer candidate.
    pub(super) supported: Option<NodeId>,
    /// The time of the last heartbeat that was accepted from that node.
    heard_at: Option<BootTime>,
    /// The term of the newest link to the present primary.
    pub(super) link_term: u64,
    /// The highest term of a heartbeat so far.
    heartbeat_term: u64,
    /// The position in the first heartbeat that this process has got. It covers all earlier writes.
    first_heartbeat: Option<Position>,
    /// A leader that this replica has yet to connect to.
    new_leader: Option<Address>,
    /// The last heartbeat has said that the group needs no further node.
    pub(super) is_group_complete: bool,
}

impl Voter {
    /// Withholds the vote from all other nodes, for longer than a lease that begins now.
    pub(super) fn grant_lease(&mut self, to: Option<NodeId>, now: BootTime) {
        self.lease_holder = to;
        self.heard_at = None;
        self.withhold_until = now + WITHHOLD_VOTES_MS;
    }

    /// The leader whose heartbeat this node has accepted within the election timeout before `time`.
    pub(super) fn heard_leader(&self, time: BootTime) -> Option<NodeId> {
        let is_recent = self.heard_at.is_some_and(|at| time - at < WITHHOLD_VOTES_MS);
        self.lease_holder.filter(|_| is_recent)
    }

    /// Prepares for the terms of another group, which begin at 1 again.
    pub(super) fn forget_terms(&mut self) {
        self.voted_for = None;
        self.link_term = 0;
        self.heartbeat_term = 0;
        self.first_heartbeat = None;
    }

    /// Stops supporting the old primary, so that a failover can end the lease of a live leader.
    pub(super) fn forget_primary(&mut self) {
        self.supported = None;
        self.link_term = 0;
        self.new_leader = None;
        self.is_group_complete = false;
    }
}

impl Machine {
    /// Handles a vote request or a heartbeat; `None` if this node takes no part. The caller stores the
    /// [`Machine::identity`] before it sends a granted vote.
    pub fn handle_request(&mut self, request: &Request) -> Option<Response> {
        let status = self.status()?;
        let sender = &request.sender;
        let is_fellow = sender.group.is_some() && !self.is_foreign(sender);
        let is_founder = matches!(request.kind, RequestKind::Found { .. });
        if sender.id == status.id || !(is_fellow || is_founder) {
            return Some(Response { is_granted: false, status });
        }

        let is_granted = match &request.kind {
            RequestKind::Vote { is_catching_up, voters } => {
                self.handle_vote_request(sender.id, request.term, *is_catching_up, voters)
            }
            RequestKind::Found { cause, list } => {
                self.handle_founding(sender.id, request.term, *cause, list)
            }
            RequestKind::Heartbeat { is_complete, address, retain_from } => {
                if request.term >= self.me.current_term {
                    self.retain_from = *retain_from;
                    self.note_leader_position(sender.position);
                }
                self.handle_heartbeat(sender.id, request.term, *is_complete, address)
            }
        };
        Some(Response { is_granted, status: self.status()? })
    }

    /// Ends an unclean start once the node has all that a leader has had since then.
    fn note_leader_position(&mut self, position: Position) {
        let needed = *self.voter.first_heartbeat.get_or_insert(position);
        if self.me.is_unclean && self.me.acknowledged >= needed {
            self.me.is_unclean = false;
        }
    }

    /// Raft's RequestVote. Returns whether the vote is granted. The candidate compares the logs.
    fn handle_vote_request(
        &mut self,
        candidate: NodeId,
        term: u64,
        is_catching_up: bool,
        voters: &[NodeId],
    ) -> bool {
        // After its load, the node can give the candidate its data.
        if self.is_loading {
            return false;
        }

        // A term has one vote, but its candidate may ask for it again.
        let mut is_repeated = self.voter.voted_for == Some(candidate);
        plant!(VoteTwice, is_repeated = true);
        if term == self.me.current_term && is_repeated {
            // A rival should not interrupt a long catch-up.
            if is_catching_up && self.voter.lease_holder == Some(candidate) {
                self.voter.grant_lease(Some(candidate), self.facts.now);
            }
            return true;
        }
        if term <= self.me.current_term {
            return false;
        }

        // No new leader may arise while the old one serves reads on its lease. An old leader that is the
        // candidate, or has voted for it, has stepped down.
        let has_stepped_down = |id| id == candidate || voters.contains(&id);
        if self.has_lease() || self.withholds_vote(has_stepped_down) {
            return false;
        }

        // Two candidates that gave way to each other would never finish. The winner also needs time for
        // its first lease, or a rival without a quorum could depose it again and again.
        if self.is_winning() || self.expects_lease() {
            return false;
        }

        self.grant_vote(candidate, term);
        true
    }

    pub(super) fn grant_vote(&mut self, candidate: NodeId, term: u64) {
        // A candidate that has failed gets no further time. Otherwise two of them could each keep
        // a part of the voters for ever. No lease rests on a vote alone.
        let has_failed = self.voter.voted_for == Some(candidate)
            && self.voter.lease_holder == Some(candidate)
            && self.position().term < self.me.current_term;
        if !has_failed {
            self.voter.grant_lease(Some(candidate), self.facts.now);
        }

        self.raise_term(term);
        self.voter.voted_for = Some(candidate);
        self.voter.supported = Some(candidate);
        self.log_lines.push(format!("This node votes for node {candidate} in term {term}."));

        // A candidate that votes for its rival gives that node time to win.
        if matches!(self.role, Role::Candidate(_)) {
            self.become_candidate(WITHHOLD_VOTES_MS);
            self.step_back();
        }
    }

    /// Whether a lease may still rest on this node. `has_stepped_down` tells the nodes that have given
    /// up their leases for the term in question.
    pub(super) fn withholds_vote(&self, has_stepped_down: impl Fn(NodeId) -> bool) -> bool {
        plant!(VoteInLease, return false);
        self.facts.now < self.voter.withhold_until
            && !self.voter.lease_holder.is_some_and(has_stepped_down)
    }

    /// Returns whether this node extends the leader's lease.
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
            self.note_leader(term);
            if term > self.position().term && self.elector.founds.is_none() {
                self.step_back();
            }
            return false;
        }

        // The first heartbeat of a new leader tells this replica where to connect.
        if term != self.voter.heartbeat_term
            && term > self.voter.link_term.max(self.position().term)
        {
            self.voter.heartbeat_term = term;
            self.voter.new_leader = Some(address.clone());
            self.version += 1;
        }

        // A replica that was pointed at another primary lets this lease run out.
        if self.voter.supported != Some(leader) {
            return false;
        }

        self.voter.is_group_complete = is_complete;
        self.voter.grant_lease(Some(leader), self.facts.now);
        self.voter.heard_at = Some(self.facts.now);
        true
    }

    /// Whether this node has just accepted a heartbeat, or has just voted.
    pub fn hears_primary(&self) -> bool {
        self.facts.now < self.voter.withhold_until
    }

    /// The address of a new leader, once for each term. This replica should connect to it now.
    pub fn take_new_leader(&mut self) -> Option<Address> {
        self.voter.new_leader.take()
    }

    /// Decides whether this node may take data from a server that has accepted its PSYNC.
    pub fn open_link(&mut self, grant: Option<PsyncGrant>) -> bool {
        let Some(grant) = grant else {
            // That server leads no group, so it must not replace a group's data.
            return self.config.min_sync_replicas == 0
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

    /// Whether a link that was granted for `term` may go on. A candidate's catch-up has no term.
    pub fn may_follow(&self, term: u64) -> bool {
        plant!(AckAfterVote, return true);
        let is_exempt = self.config.min_sync_replicas == 0
            || self.membership.is_none()
            || self.facts.is_primary;
        is_exempt || term >= self.me.current_term
    }

    /// Decides whether the node may acknowledge `offset`, on a link that it has opened as `id` in
    /// `term`. If so, the node must keep that offset for as long as it keeps the ID.
    pub fn acknowledge(&mut self, id: NodeId, term: u64, offset: u64) -> bool {
        // After a vote in a higher term, the old leader must commit nothing more.
        let mut is_current = term >= self.me.current_term;
        plant!(AckAfterVote, is_current = true);

        // An offset counts only if the log has the leader's first entry.
        let has_first_entry = term > 0 && self.position().term == term;
        if !self.is_active() || id != self.me.id || !is_current || !has_first_entry {
            return false;
        }

        debug_assert!(offset <= self.facts.offset, "only data in the log is acknowledged");
        self.me.acknowledged = self.me.acknowledged.max(Position { term, offset });
        true
    }
}
