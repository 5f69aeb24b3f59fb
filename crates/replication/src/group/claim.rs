//! A primary's way to the lead: by a claim, or by founding a group (rules 8, 10, 11 and 17).
//!
//! A promise counts once the claimant has at least the position that came with it. The claimant
//! promises to itself last, so a node that is cut off raises no term.

use std::collections::BTreeMap;

use ochre_base::clock::Millis;
use ochre_base::plant;
use ochre_base::trace::{self, Trace};

use super::message::PROMISERS_MAX;
use super::peers::{Peer, SILENT_MS};
use super::{Address, Answer, Candidate, Kind, Machine, Member, NodeId, Position, Role, Roster};

/// The shortest pause after another node has outbid a claim.
const PAUSE_MS: Millis = 50;

/// The state of a primary that does not lead.
#[derive(Debug, Default)]
pub(super) struct Claim {
    /// The claimed term; 0 during the pause before the claim.
    pub(super) term: u64,
    begins_ms: Millis,
    /// The position of each node at its promise.
    pub(super) promises: BTreeMap<NodeId, Position>,
    /// The node that the claimant copies from.
    source: Option<Address>,
}

impl Claim {
    pub(super) fn question(&self) -> Kind {
        let promisers = self.promises.keys().copied().collect();
        Kind::Claim { is_copying: self.source.is_some(), promisers }
    }
}

impl Machine {
    /// Begins a new claim after a random pause of one to two times `pause_ms`. A copy goes on.
    pub(super) fn claim_after(&mut self, pause_ms: Millis) {
        let pause_ms = pause_ms + self.rng.below(pause_ms as u64 + 1) as Millis;
        let begins_ms = self.facts.now_ms + pause_ms;
        let source = self.source().cloned();
        self.role = Role::Claimant(Claim { begins_ms, source, ..Claim::default() });
        self.version += 1;
    }

    pub(super) fn tick_claim(&mut self) {
        let Role::Claimant(claim) = &self.role else { return };
        if (1..=self.me.promised).contains(&claim.term) {
            self.claim_after(PAUSE_MS);
            return;
        }
        let source = self.choose_source(claim);
        let term = self.next_term();
        // A server that was started on a backup has the roster too, and must leave the group alone.
        let may_claim =
            self.roster.as_ref().is_some_and(|it| it.has(self.me.id) || self.is_followed);
        let Role::Claimant(claim) = &mut self.role else { return };
        if claim.term == 0 && self.facts.now_ms >= claim.begins_ms && may_claim {
            claim.term = term;
            self.version += 1;
            self.log.push(format!("This primary claims term {term}."));
        }
        if claim.source != source {
            if let Some(source) = &source {
                self.log.push(format!("This primary copies newer data from {source}."));
                trace::emit(|| Trace::CatchingUp);
            }
            claim.source = source;
        }
    }

    /// A term above all that this node has heard of.
    fn next_term(&self) -> u64 {
        self.statuses().map(|status| status.promised).fold(self.me.promised, u64::max) + 1
    }

    pub(super) fn count_promise(&mut self, term: u64, answer: Answer) {
        let Role::Claimant(claim) = &mut self.role else { return };
        let status = answer.status;
        if term == 0 || term != claim.term {
            return;
        }
        if answer.is_yes && claim.promises.len() < PROMISERS_MAX {
            // A repeated promise covers the node's acknowledgements as well as the first one.
            let before = claim.promises.insert(status.id, status.position);
            self.version += u64::from(before.is_none());
        } else if status.promised >= term {
            self.claim_after(PAUSE_MS);
        }
    }

    /// The node from which this primary should copy data now, if any.
    pub fn source(&self) -> Option<&Address> {
        if let Role::Claimant(claim) = &self.role { claim.source.as_ref() } else { None }
    }

    fn choose_source(&self, claim: &Claim) -> Option<Address> {
        if self.is_loading {
            return claim.source.clone();
        }
        if self.roster.as_ref().is_some_and(|roster| self.has_majority(claim, roster)) {
            return None;
        }
        let current = claim.source.as_ref().and_then(|address| self.peers.get(address));
        if current.is_some_and(|peer| self.offer_of(peer).is_some()) {
            return claim.source.clone();
        }
        // A node that neither promises nor follows has a leader, and needs no other.
        let willing = self.peers.iter().filter(|(_, it)| self.is_recent(it.followed_ms));
        let offers = willing.filter_map(|(address, peer)| Some((self.offer_of(peer)?, address)));
        offers.max().map(|(_, address)| address.clone())
    }

    /// The position of a reachable peer, if this node lacks it and may copy it.
    fn offer_of(&self, peer: &Peer) -> Option<Position> {
        let status = peer.status.filter(|status| !self.is_foreign(status))?;
        // Data without a roster may be newer than the peer's group, if that group has ended.
        let may_replace = self.roster.is_some() || peer.has_our_writes;
        let is_useful = self.is_recent(peer.answered_ms) && !self.has_reached(status.position);
        (may_replace && is_useful && status.id != self.me.id).then_some(status.position)
    }

    pub(super) fn is_recent(&self, time_ms: Millis) -> bool {
        self.facts.now_ms - time_ms < SILENT_MS
    }

    fn has_reached(&self, position: Position) -> bool {
        plant!(ByOffset, return self.position().offset >= position.offset);
        plant!(NoCopy, return self.position().is_known() || !position.is_known());
        self.position() >= position
    }

    /// Whether a majority has promised the claim, and this node has their data.
    fn has_majority(&self, claim: &Claim, roster: &Roster) -> bool {
        let counts = |member: &Member| {
            member.id == self.me.id
                || claim.promises.get(&member.id).is_some_and(|it| self.has_reached(*it))
        };
        self.position().is_known() && roster.majority(counts)
    }

    /// The first roster of the claimed term, if the claim is won.
    pub(super) fn winning_roster(&self, claim: &Claim, roster: &Roster) -> Option<Roster> {
        let may_promise =
            claim.term > self.me.promised && !self.is_bound(|id| claim.promises.contains_key(&id));
        let has_won = may_promise && claim.source.is_none() && self.has_majority(claim, roster);
        has_won.then(|| Roster { term: claim.term, ..roster.clone() })
    }

    /// The first roster of a new group, if enough replicas have loaded the data.
    pub(super) fn founding_roster(&self, claim: &Claim, all: &[Candidate]) -> Option<Roster> {
        let knows_group = self.knows_group() || all.iter().any(|it| it.status.group.is_some());
        if knows_group || self.is_loading || claim.source.is_some() {
            return None;
        }
        let founder = Member { id: self.me.id, address: all.first()?.primary_address.clone() };
        let mut roster = Roster {
            group: self.me.id,
            term: self.next_term(),
            members: vec![founder],
            slots: Default::default(),
        };
        // A restarted replica may still have its old connection, which comes first.
        for candidate in all.iter().rev() {
            let is_new = !roster.has(candidate.status.id)
                && roster.members.iter().all(|member| member.address != candidate.address);
            // The ID of a handshake may have ended since, and a group of such IDs could never serve.
            let is_confirmed = self.peers.get(&candidate.address).is_some_and(|peer| {
                self.is_recent(peer.answered_ms)
                    && peer.status.is_some_and(|status| status.id == candidate.status.id)
            });
            // No write runs now, but messages move the end of the log all the time.
            if is_new && is_confirmed && self.is_fit(candidate, 0) {
                roster.members.push(candidate.member());
                roster.term = roster.term.max(candidate.status.promised + 1);
            }
        }
        roster.members.truncate(self.config.members());
        (roster.members.len() == self.config.members()).then_some(roster)
    }
}
