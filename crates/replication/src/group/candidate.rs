//! A primary's way to the lead: by a claim, or by bootstrap a group (rules 8, 10, 11 and 17).
//!
//! A vote counts once the candidate has at least the position that came with it. The candidate
//! votes for itself last, so a node that is cut off raises no term.

use std::collections::BTreeMap;

use ochre_base::clock::{BootTime, Millis};
use ochre_base::plant;
use ochre_base::trace::{self, Trace};

use super::message::VOTERS_MAX;
use super::peers::{Peer, SILENT_MS};
use super::{
    Address, ConnectedReplica, Machine, Member, Membership, NodeId, Position, RequestKind,
    Response, Role,
};

/// The shortest pause after another node has outbid a claim.
const PAUSE_MS: Millis = 50;

/// The state of a primary that does not lead.
#[derive(Debug, Default)]
pub(super) struct Candidate {
    /// The claimed term; 0 during the pause before the claim.
    pub(super) term: u64,
    starts_at: BootTime,
    /// The position of each node at its vote.
    pub(super) votes: BTreeMap<NodeId, Position>,
    /// The node that the candidate copies from.
    source: Option<Address>,
}

impl Candidate {
    pub(super) fn vote_request(&self) -> RequestKind {
        let voters = self.votes.keys().copied().collect();
        RequestKind::Vote { is_catching_up: self.source.is_some(), voters }
    }
}

impl Machine {
    /// Begins a new claim after a random pause of one to two times `pause_ms`. A copy goes on.
    pub(super) fn become_candidate(&mut self, pause_ms: Millis) {
        let pause_ms = pause_ms + self.rng.below(pause_ms as u64 + 1) as Millis;
        let starts_at = self.facts.now + pause_ms;
        let source = self.catch_up_source().cloned();
        self.role = Role::Candidate(Candidate { starts_at, source, ..Candidate::default() });
        self.version += 1;
    }

    pub(super) fn tick_election(&mut self) {
        let Role::Candidate(candidate) = &self.role else { return };
        if (1..=self.me.current_term).contains(&candidate.term) {
            self.become_candidate(PAUSE_MS);
            return;
        }
        let source = self.choose_source(candidate);
        let term = self.next_term();
        // A server that was started on a backup has the membership too, and must leave the group alone.
        let may_claim =
            self.membership.as_ref().is_some_and(|it| it.has(self.me.id) || self.is_followed);
        let Role::Candidate(candidate) = &mut self.role else { return };
        if candidate.term == 0 && self.facts.now >= candidate.starts_at && may_claim {
            candidate.term = term;
            self.version += 1;
            self.log.push(format!("This primary starts an election for term {term}."));
        }
        if candidate.source != source {
            if let Some(source) = &source {
                self.log.push(format!("This primary catches up from {source}."));
                trace::emit(|| Trace::CatchingUp);
            }
            candidate.source = source;
        }
    }

    /// A term above all that this node has heard of.
    fn next_term(&self) -> u64 {
        self.statuses().map(|status| status.current_term).fold(self.me.current_term, u64::max) + 1
    }

    pub(super) fn record_vote(&mut self, term: u64, response: Response) {
        let Role::Candidate(candidate) = &mut self.role else { return };
        let status = response.status;
        if term == 0 || term != candidate.term {
            return;
        }
        if response.is_granted && candidate.votes.len() < VOTERS_MAX {
            // A repeated vote covers the node's acknowledgements as well as the first one.
            let before = candidate.votes.insert(status.id, status.position);
            self.version += u64::from(before.is_none());
        } else if status.current_term >= term {
            self.become_candidate(PAUSE_MS);
        }
    }

    /// The node from which this primary should copy data now, if any.
    pub fn catch_up_source(&self) -> Option<&Address> {
        if let Role::Candidate(candidate) = &self.role { candidate.source.as_ref() } else { None }
    }

    fn choose_source(&self, candidate: &Candidate) -> Option<Address> {
        if self.is_loading {
            return candidate.source.clone();
        }
        if self.membership.as_ref().is_some_and(|membership| self.has_quorum(candidate, membership))
        {
            return None;
        }
        let current = candidate.source.as_ref().and_then(|address| self.peers.get(address));
        if current.is_some_and(|peer| self.offer_of(peer).is_some()) {
            return candidate.source.clone();
        }
        // A node that neither votes nor follows has a leader, and needs no other.
        let willing = self.peers.iter().filter(|(_, it)| self.is_recent(it.followed_at));
        let offers = willing.filter_map(|(address, peer)| Some((self.offer_of(peer)?, address)));
        offers.max().map(|(_, address)| address.clone())
    }

    /// The position of a reachable peer, if this node lacks it and may copy it.
    fn offer_of(&self, peer: &Peer) -> Option<Position> {
        let status = peer.status.filter(|status| !self.is_foreign(status))?;
        // Data without a membership may be newer than the peer's group, if that group has ended.
        let may_replace = self.membership.is_some() || peer.has_our_writes;
        let is_useful = self.is_recent(peer.answered_at) && !self.has_reached(status.position);
        (may_replace && is_useful && status.id != self.me.id).then_some(status.position)
    }

    pub(super) fn is_recent(&self, time: BootTime) -> bool {
        self.facts.now - time < SILENT_MS
    }

    fn has_reached(&self, position: Position) -> bool {
        plant!(ByOffset, return self.position().offset >= position.offset);
        plant!(NoCatchUp, return self.position().is_known() || !position.is_known());
        self.position() >= position
    }

    /// Whether a majority has voted the claim, and this node has their data.
    fn has_quorum(&self, candidate: &Candidate, membership: &Membership) -> bool {
        let counts = |member: &Member| {
            member.id == self.me.id
                || candidate.votes.get(&member.id).is_some_and(|it| self.has_reached(*it))
        };
        self.position().is_known() && membership.quorum_value(counts)
    }

    /// The first membership of the claimed term, if the claim is won.
    pub(super) fn winning_membership(
        &self,
        candidate: &Candidate,
        membership: &Membership,
    ) -> Option<Membership> {
        let may_vote = candidate.term > self.me.current_term
            && !self.withholds_vote(|id| candidate.votes.contains_key(&id));
        let has_won =
            may_vote && candidate.source.is_none() && self.has_quorum(candidate, membership);
        has_won.then(|| Membership { term: candidate.term, ..membership.clone() })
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
        let bootstrap = Member { id: self.me.id, address: all.first()?.primary_address.clone() };
        let mut membership = Membership {
            group: self.me.id,
            term: self.next_term(),
            members: vec![bootstrap],
            slots: Default::default(),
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
            if is_new && is_confirmed && self.is_fit(replica, 0) {
                membership.members.push(replica.member());
                membership.term = membership.term.max(replica.status.current_term + 1);
            }
        }
        membership.members.truncate(self.config.members());
        (membership.members.len() == self.config.members()).then_some(membership)
    }
}
