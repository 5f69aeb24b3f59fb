//! The candidate: elections, catching up, and the bootstrap of a new group (rules 8, 10, 11, 17 and 24).
//!
//! A vote counts once the candidate has at least the voter's position. Each committed write is on a
//! quorum, and two quorums share a node. So the winner has all committed writes.
//!
//! That shared node may have lost writes unnoticed, if it has crashed on a faulty disk. So a candidate
//! that needs an unclean vote first waits for all members, and copies from the most advanced one.

use std::collections::BTreeMap;

use ochre_base::clock::{BootTime, Millis};
use ochre_base::plant;
use ochre_base::trace::{self, Trace};

use super::message::VOTERS_MAX;
use super::peers::{Peer, SILENT_MS};
use super::{
    Address, ConnectedReplica, Machine, Member, Membership, NodeId, Position, RequestKind,
    Response, Role, Status,
};

/// The shortest back-off after a lost election.
const BACKOFF_MS: Millis = 50;

/// The state of a primary that does not lead.
#[derive(Debug, Default)]
pub(super) struct Candidate {
    /// The term of the election; 0 until it starts. It becomes the current term only with the win.
    pub(super) term: u64,
    starts_at: BootTime,
    pub(super) votes: BTreeMap<NodeId, Vote>,
    /// The end of the wait for all members. It is set once a quorum has voted.
    pub(super) waits_until: Option<BootTime>,
    /// The node that the candidate catches up from.
    source: Option<Address>,
}

/// The state of a node at its vote.
#[derive(Debug, Clone, Copy)]
pub(super) struct Vote {
    /// The position that the candidate must reach.
    position: Position,
    is_unclean: bool,
}

impl Vote {
    fn of(voter: Status) -> Self {
        let mut position = voter.position.max(voter.acknowledged);
        plant!(VoteUnknown, position = voter.position);
        plant!(TrustUnclean, return Self { position, is_unclean: false });
        Self { position, is_unclean: voter.is_unclean }
    }
}

impl Candidate {
    pub(super) fn is_catching_up(&self) -> bool {
        self.source.is_some() || self.waits_until.is_some()
    }

    pub(super) fn vote_request(&self) -> RequestKind {
        let voters = self.votes.keys().copied().collect();
        RequestKind::Vote { is_catching_up: self.is_catching_up(), voters }
    }
}

impl Machine {
    /// Schedules a new election after a random one to two times `backoff_ms`. A catch-up goes on.
    pub(super) fn become_candidate(&mut self, backoff_ms: Millis) {
        let backoff_ms = backoff_ms + self.rng.below(backoff_ms as u64 + 1) as Millis;
        let starts_at = self.facts.now + backoff_ms;
        let source = self.catch_up_source().cloned();
        self.role = Role::Candidate(Candidate { starts_at, source, ..Candidate::default() });
        self.version += 1;
    }

    /// Starts or restarts the election, and decides where to catch up from.
    pub(super) fn tick_election(&mut self) {
        self.forget_silent_votes();
        let Role::Candidate(candidate) = &self.role else { return };
        if self.elector.has_stepped_back {
            return;
        }

        // This node has entered the election's term in another way, so it cannot vote for itself.
        let has_started = candidate.term != 0;
        if has_started && candidate.term <= self.me.current_term {
            self.become_candidate(BACKOFF_MS);
            return;
        }

        let source = self.choose_source(candidate);
        if !has_started && self.facts.now >= candidate.starts_at && self.is_eligible() {
            self.start_election();
        }

        // A founder keeps its own data, and waits for no members.
        if self.elector.founds.is_none() {
            self.set_source(source);
            self.time_wait_for_members();
        }
    }

    /// Drops the votes of nodes that no longer answer. A win by them would only keep the other voters
    /// from a candidate that reaches a quorum. A node that returns repeats its vote.
    fn forget_silent_votes(&mut self) {
        let Role::Candidate(candidate) = &self.role else { return };
        let mut votes = candidate.votes.clone();
        votes.retain(|id, _| self.is_recent(self.answered_at(*id)));

        if let Role::Candidate(candidate) = &mut self.role {
            candidate.votes = votes;
        }
    }

    /// Begins the wait for all members when a quorum has voted.
    fn time_wait_for_members(&mut self) {
        let (Role::Candidate(candidate), Some(membership)) = (&self.role, &self.membership) else {
            return;
        };
        let has_quorum = membership.has_quorum(|it| self.counted_vote(candidate, it).is_some());

        let until = self.facts.now + self.config.member_timeout_ms();
        if let Role::Candidate(candidate) = &mut self.role {
            candidate.waits_until = has_quorum.then(|| candidate.waits_until.unwrap_or(until));
        }
    }

    /// Whether this node may start an election. A server that was started on a backup has a membership
    /// too, but must leave the live group alone.
    fn is_eligible(&self) -> bool {
        self.elector.founds.is_some()
            || self
                .membership
                .as_ref()
                .is_some_and(|it| it.has(self.me.id) || self.is_known_to_group)
    }

    fn start_election(&mut self) {
        let term = self.next_term();
        let Role::Candidate(candidate) = &mut self.role else { return };

        candidate.term = term;
        self.version += 1;
        self.log_lines.push(format!("This primary starts an election for term {term}."));
    }

    fn set_source(&mut self, source: Option<Address>) {
        let Role::Candidate(candidate) = &mut self.role else { return };
        if candidate.source == source {
            return;
        }

        if let Some(source) = &source {
            self.log_lines.push(format!("This primary catches up from {source}."));
            trace::emit(|| Trace::CatchingUp);
        }
        candidate.source = source;
    }

    /// A term above all that this node has heard of.
    fn next_term(&self) -> u64 {
        // A founder needs the votes of other groups' nodes too.
        let probed = self.fresh_answers().map(|(_, answer)| answer.profile.status);
        let probed = probed.filter(|it| self.elector.founds.is_some() || !self.is_foreign(it));

        let terms = self.statuses().chain(probed).map(|status| status.current_term);
        terms.fold(self.me.current_term, u64::max) + 1
    }

    /// Handles the response to a vote request for `term`.
    pub(super) fn record_vote(&mut self, term: u64, response: Response) {
        if !response.is_granted {
            self.note_leader(response.status.position.term);
        }

        let Role::Candidate(candidate) = &mut self.role else { return };
        if term == 0 || term != candidate.term {
            return;
        }

        let voter = response.status;
        if response.is_granted && candidate.votes.len() < VOTERS_MAX {
            // A repeated vote covers the voter's acknowledgements as well as the first one.
            let is_new = candidate.votes.insert(voter.id, Vote::of(voter)).is_none();
            if is_new {
                self.note_election_progress();
                self.version += 1;
            }
        } else if voter.current_term >= term {
            // The voter has used this term up. The next election takes a higher one.
            self.become_candidate(BACKOFF_MS);
        }
    }

    /// Whether a quorum has voted for this candidate, which now only copies data or waits for members.
    pub(super) fn is_winning(&self) -> bool {
        let (Role::Candidate(candidate), Some(membership)) = (&self.role, &self.membership) else {
            return false;
        };
        let has_voted = |it: &Member| it.id == self.me.id || candidate.votes.contains_key(&it.id);
        candidate.is_catching_up() && membership.has_quorum(has_voted)
    }

    /// Takes note that another node leads `term`, or has just led it.
    pub(super) fn note_leader(&mut self, term: u64) {
        if term > self.position().term {
            self.deposed_at = self.facts.now;
        }
    }

    /// Whether another node has taken over from this primary, which no elector has demoted yet.
    pub fn is_deposed(&self) -> bool {
        matches!(&self.role, Role::Candidate(candidate) if candidate.votes.is_empty())
            && self.position().is_known()
            && self.is_recent(self.deposed_at)
    }

    /// The node from which this primary should catch up now, if any.
    pub fn catch_up_source(&self) -> Option<&Address> {
        if let Role::Candidate(candidate) = &self.role { candidate.source.as_ref() } else { None }
    }

    /// Chooses the peer to catch up from; `None` if none is needed or available.
    fn choose_source(&self, candidate: &Candidate) -> Option<Address> {
        // The old data is gone, so this transfer must finish.
        if self.is_loading {
            return candidate.source.clone();
        }

        if self.membership.as_ref().is_some_and(|it| self.has_certain_quorum(candidate, it)) {
            return None;
        }

        // A change of the source would begin the transfer again.
        let current = candidate.source.as_ref().and_then(|address| self.peers.get(address));
        if current.is_some_and(|peer| self.newer_position_of(peer).is_some()) {
            return candidate.source.clone();
        }

        // A node that neither votes nor follows has a leader, and needs no other.
        let willing = self.peers.iter().filter(|(_, it)| self.is_recent(it.followed_at));
        let offers =
            willing.filter_map(|(address, peer)| Some((self.newer_position_of(peer)?, address)));
        offers.max().map(|(_, address)| address.clone())
    }

    /// The position of a reachable peer, if this node lacks it and may copy it.
    fn newer_position_of(&self, peer: &Peer) -> Option<Position> {
        let status = peer.status?;
        if status.id == self.me.id || self.is_foreign(&status) || !self.is_recent(peer.answered_at)
        {
            return None;
        }

        // Data without a membership may be newer than the peer's group, if that group has ended.
        let may_replace = self.membership.is_some() || peer.has_our_writes;
        let is_enough = status.position >= self.me.acknowledged;
        (may_replace && is_enough && !self.has_reached(status.position)).then_some(status.position)
    }

    pub(super) fn is_recent(&self, time: BootTime) -> bool {
        self.facts.now - time < SILENT_MS
    }

    /// Whether this node's log is at least as up to date as `position`: by term, then by offset.
    fn has_reached(&self, position: Position) -> bool {
        plant!(ByOffset, return self.position().offset >= position.offset);
        plant!(NoCatchUp, return self.position().is_known() || !position.is_known());
        self.position() >= position
    }

    /// The vote of a member, if this node has reached its position.
    fn counted_vote(&self, candidate: &Candidate, member: &Member) -> Option<Vote> {
        let vote = if member.id == self.me.id {
            Vote::of(self.status()?)
        } else {
            *candidate.votes.get(&member.id)?
        };
        (self.position().is_known() && self.has_reached(vote.position)).then_some(vote)
    }

    /// Whether the votes prove that this node has all committed writes, even if a disk has lost some.
    fn has_certain_quorum(&self, candidate: &Candidate, membership: &Membership) -> bool {
        let vote = |member: &Member| self.counted_vote(candidate, member);
        // In the middle of a replacement, a write may be on a node that this membership lacks.
        let have_all_voted = membership.members.len() >= self.config.members()
            && membership.members.iter().all(|member| vote(member).is_some());
        have_all_voted || membership.has_quorum(|it| vote(it).is_some_and(|vote| !vote.is_unclean))
    }

    /// Whether a quorum has voted, the wait for the other members is over, and none offers more data.
    fn has_waited_out(&self, candidate: &Candidate, membership: &Membership) -> bool {
        candidate.waits_until.is_some_and(|until| self.facts.now >= until)
            && membership.has_quorum(|member| self.counted_vote(candidate, member).is_some())
            && self.choose_source(candidate).is_none()
    }

    /// Reports it if the winning candidate has had to trust an unclean vote.
    pub(super) fn log_uncertain_win(&mut self, membership: &Membership) {
        if let Role::Candidate(candidate) = &self.role
            && self.membership.is_some()
            && self.elector.founds.is_none()
            && !self.has_certain_quorum(candidate, membership)
        {
            let text = "Not all members have voted within sync-timeout. This primary trusts the disk \
                        of a member that has crashed.";
            self.log_lines.push(text.to_owned());
            trace::emit(|| Trace::UncleanWaitExpired);
        }
    }

    /// The first entry of the new term, if the election is won. It changes no member, and serves as
    /// Raft's no-op entry.
    pub(super) fn winning_membership(
        &self,
        candidate: &Candidate,
        membership: &Membership,
    ) -> Option<Membership> {
        // The candidate's own vote obeys the same rules as any other.
        let has_voted = |id| candidate.votes.contains_key(&id);
        if candidate.term <= self.me.current_term || self.withholds_vote(has_voted) {
            return None;
        }

        // A catch-up may still bring another membership, and only the newest one defines the quorum.
        if candidate.source.is_some() {
            return None;
        }
        if !self.has_certain_quorum(candidate, membership)
            && !self.has_waited_out(candidate, membership)
        {
            return None;
        }

        Some(Membership { term: candidate.term, ..membership.clone() })
    }

    /// The first membership of a new group, if enough replicas have loaded the data.
    pub(super) fn bootstrap_membership(
        &self,
        candidate: &Candidate,
        all: &[ConnectedReplica],
    ) -> Option<Membership> {
        let knows_group = self.knows_group() || all.iter().any(|it| it.status.group.is_some());
        if knows_group || self.is_loading || candidate.source.is_some() {
            return None;
        }

        let me = Member { id: self.me.id, address: all.first()?.primary_address.clone() };
        let mut membership = Membership {
            group: self.me.id,
            term: self.next_term(),
            members: vec![me],
            slots: Default::default(),
            founding: None,
        };

        // A restarted replica may still have its old connection, which comes first.
        for replica in all.iter().rev() {
            let is_new = !membership.has(replica.status.id)
                && membership.members.iter().all(|member| member.address != replica.address);
            // The ID of a handshake may have ended since, and a group of such IDs could never serve.
            let is_confirmed = self.peers.get(&replica.address).is_some_and(|peer| {
                self.is_recent(peer.answered_at)
                    && peer.status.is_some_and(|status| status.id == replica.status.id)
            });

            // No write runs now, but messages move the end of the log all the time.
            if is_new && is_confirmed && self.can_become_voter(replica, 0) {
                membership.members.push(replica.member());
                membership.term = membership.term.max(replica.status.current_term + 1);
            }
        }

        membership.members.truncate(self.config.members());
        (membership.members.len() == self.config.members()).then_some(membership)
    }
}
