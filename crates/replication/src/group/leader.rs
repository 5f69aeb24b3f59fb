//! The leader's work: the safe offset, the lease, and changes of the members (rules 1, 5 and 16).
//!
//! A roster differs from the one before by at most one member, and waits until that one is safe. So
//! the majorities of two rosters that may both be in force always share a node.

use std::collections::BTreeMap;

use ochre_base::clock::Millis;
use ochre_base::plant;
use ochre_base::trace::{self, Trace};

use super::{Address, Answer, LEASE_MS, LONG_AGO, Machine, Member, NodeId, Role, Roster, Status};

/// A replica counts as caught up if it has all that was safe about this long ago.
const LAG_MS: Millis = 1000;

/// The state of a primary that has won its term.
#[derive(Debug)]
pub(super) struct Leader {
    pub(super) term: u64,
    /// The offsets after the term's first roster, and after its newest one.
    first_offset: u64,
    roster_offset: u64,
    /// The time of the newest roster.
    roster_ms: Millis,
    safe_offset: u64,
    lease_until_ms: Millis,
    /// The offset that a new member must have, and the time at which it was taken.
    entry_offset: u64,
    entry_ms: Millis,
    /// The highest offset that each member has acknowledged in this term.
    pub(super) offsets: BTreeMap<NodeId, u64>,
    /// The sending time of the last beat that each node has said yes to.
    beats: BTreeMap<NodeId, Millis>,
    /// The last time at which each member has had the whole log, or has acknowledged more of it.
    progress: BTreeMap<NodeId, Millis>,
}

impl Leader {
    /// Whether a member has been behind, without any progress, since before `since_ms`.
    fn is_stalled(&self, id: NodeId, since_ms: Millis) -> bool {
        self.progress.get(&id).is_some_and(|at_ms| *at_ms < since_ms)
    }
}

/// What a leader may tell its clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Leadership {
    /// The leader's term.
    pub term: u64,
    /// Every later leader has the log up to this offset.
    pub safe_offset: u64,
    /// No later leader exists before this time, on the clock of [`super::Facts::now_ms`].
    pub lease_until_ms: Millis,
}

/// A connected replica that could be a member.
#[derive(Debug, Clone)]
pub struct Candidate {
    /// The status in the replica's handshake.
    pub status: Status,
    /// The replica's announced address.
    pub address: Address,
    /// The address at which the replica reaches this server.
    pub primary_address: Address,
    /// The offset that the replica has applied.
    pub offset: u64,
}

impl Candidate {
    pub(super) fn member(&self) -> Member {
        Member { id: self.status.id, address: self.address.clone() }
    }
}

impl Machine {
    /// Takes note that the present [`Machine::proposal`] is in the log, and ends at `offset`. A leader
    /// may also append its own roster with other slots.
    pub fn appended(&mut self, roster: Roster, offset: u64) {
        let now_ms = self.facts.now_ms;
        let term = roster.term;
        self.facts.offset = offset;
        if let Role::Leader(leader) = &mut self.role {
            debug_assert_eq!(leader.term, term);
            leader.roster_offset = offset;
            leader.roster_ms = now_ms;
            leader.offsets.retain(|id, _| roster.has(*id));
            leader.progress.retain(|id, _| roster.has(*id));
        } else {
            debug_assert!(term > self.me.promised);
            self.raise_term(term);
            self.is_followed = true;
            self.role = Role::Leader(Leader {
                term,
                first_offset: offset,
                roster_offset: offset,
                roster_ms: now_ms,
                safe_offset: 0,
                lease_until_ms: LONG_AGO,
                entry_offset: offset,
                entry_ms: now_ms,
                offsets: BTreeMap::new(),
                beats: BTreeMap::new(),
                progress: BTreeMap::new(),
            });
        }
        if self.roster.is_none() {
            self.log.push(format!("This primary founds a group named {}.", roster.group));
            trace::emit(|| Trace::GroupCreated);
        }
        if self.roster.as_ref().is_none_or(|old| old.term != term || old.members != roster.members)
        {
            let members = roster.members.iter().map(|it| format!("{} at {}", it.id, it.address));
            let members = Vec::from_iter(members).join(", ");
            self.log.push(format!("This primary leads term {term}. The members are {members}."));
            trace::emit(|| Trace::Leading { term });
        }
        self.roster = Some(roster);
        self.version += 1;
        self.count_majority();
    }

    /// Makes a leader a claimant again. `reason` is for the log.
    pub fn stop_leading(&mut self, reason: &str) {
        if let Role::Leader(Leader { term, .. }) = self.role {
            self.log.push(format!("This node stops leading term {term}, because {reason}."));
            self.claim_after(0);
        }
    }

    /// The state of this node's term; `None` unless it leads.
    pub fn leadership(&self) -> Option<Leadership> {
        let Role::Leader(Leader { term, safe_offset, lease_until_ms, .. }) = self.role else {
            return None;
        };
        Some(Leadership { term, safe_offset, lease_until_ms })
    }

    /// The newest roster, if this node leads and a majority has it.
    pub fn safe_roster(&self) -> Option<&Roster> {
        let Role::Leader(leader) = &self.role else { return None };
        self.roster.as_ref().filter(|_| leader.safe_offset >= leader.roster_offset)
    }

    /// Whether this node leads, and knows that no other node does.
    pub fn has_lease(&self) -> bool {
        self.leadership().is_some_and(|it| self.facts.now_ms < it.lease_until_ms)
    }

    /// Counts an offset that the leader itself has stored during `term`.
    pub fn count_own_offset(&mut self, term: u64, offset: u64) {
        let is_leader = self.leadership().is_some_and(|it| it.term == term);
        if is_leader && self.acknowledge(self.me.id, term, offset) {
            self.count_offset(self.me.id, term, offset);
        }
    }

    /// Counts a node's acknowledgement, which has come on a link that was granted for `term`.
    pub fn count_offset(&mut self, id: NodeId, term: u64, offset: u64) {
        let (Role::Leader(leader), Some(roster)) = (&mut self.role, &self.roster) else { return };
        if term != leader.term || offset > self.facts.offset || !roster.has(id) {
            return;
        }
        let known = leader.offsets.entry(id).or_default();
        if offset > *known {
            *known = offset;
            leader.progress.insert(id, self.facts.now_ms);
            self.count_majority();
        }
    }

    pub(super) fn count_beat(&mut self, term: u64, sent_ms: Millis, answer: Answer) {
        let Role::Leader(leader) = &mut self.role else { return };
        if answer.is_yes && term == leader.term {
            let newest = leader.beats.entry(answer.status.id).or_insert(sent_ms);
            *newest = sent_ms.max(*newest);
            let kept_ms = self.config.patience_ms();
            leader.beats.retain(|_, at_ms| sent_ms - *at_ms <= kept_ms);
            self.count_majority();
        }
        self.raise_term(answer.status.promised);
    }

    /// Computes the safe offset and the lease.
    fn count_majority(&mut self) {
        let (Role::Leader(leader), Some(roster)) = (&mut self.role, &self.roster) else { return };
        let now_ms = self.facts.now_ms;
        for Member { id, .. } in &roster.members {
            let at_ms = leader.progress.entry(*id).or_insert(now_ms);
            if leader.offsets.get(id) >= Some(&self.facts.offset) {
                *at_ms = now_ms;
            }
        }
        let offset = roster.majority(|it| leader.offsets.get(&it.id).copied().unwrap_or(0));
        // Without this term's roster, a node of a term in between could still outrank those members.
        if offset >= leader.first_offset && offset > leader.safe_offset {
            self.version += u64::from(leader.safe_offset < leader.roster_offset);
            leader.safe_offset = offset;
        }
        if leader.safe_offset == 0 {
            return;
        }
        if now_ms - leader.entry_ms >= LAG_MS {
            leader.entry_offset = leader.safe_offset;
            leader.entry_ms = now_ms;
        }
        let beat_ms = roster.majority(|member| match leader.beats.get(&member.id) {
            // Further writes could only end with an unknown outcome.
            _ if leader.is_stalled(member.id, now_ms - self.config.patience_ms()) => LONG_AGO,
            _ if member.id == self.me.id => now_ms,
            Some(sent_ms) => *sent_ms,
            None => LONG_AGO,
        });
        leader.lease_until_ms = beat_ms + LEASE_MS;
        plant!(NoLease, leader.lease_until_ms = Millis::MAX);
    }

    /// Whether a node is the leader, or has said yes to one of its beats within `span_ms`.
    pub(super) fn supports(&self, leader: &Leader, id: NodeId, span_ms: Millis) -> bool {
        id == self.me.id || leader.beats.get(&id).is_some_and(|at| self.facts.now_ms - at < span_ms)
    }

    /// Whether a member's address answers with another ID.
    pub(super) fn is_replaced(&self, member: &Member) -> bool {
        let status = self.peers.get(&member.address).and_then(|peer| peer.status);
        member.id != self.me.id && status.is_some_and(|status| status.id != member.id)
    }

    /// Whether a member supports the leader, and has the newest roster.
    pub(super) fn is_up(&self, leader: &Leader, member: &Member) -> bool {
        self.supports(leader, member.id, LEASE_MS)
            && leader.offsets.get(&member.id).is_some_and(|it| *it >= leader.roster_offset)
            && !self.is_replaced(member)
            && !leader.is_stalled(member.id, self.facts.now_ms - self.config.patience_ms())
    }

    /// Whether this node leads a group that has all its members.
    pub(super) fn is_whole(&self) -> bool {
        let (Role::Leader(leader), Some(roster)) = (&self.role, &self.roster) else { return false };
        roster.members.iter().filter(|it| self.is_up(leader, it)).count() >= self.config.members()
    }

    pub(super) fn is_fit(&self, candidate: &Candidate, offset: u64) -> bool {
        candidate.status.replicas == self.config.replicas && candidate.offset >= offset
    }

    /// The next step towards a roster of live members at their present addresses.
    pub(super) fn next_roster(
        &self,
        leader: &Leader,
        roster: &Roster,
        candidates: &[Candidate],
    ) -> Option<Roster> {
        let mut is_pending = leader.safe_offset < leader.roster_offset;
        plant!(ChangeEarly, is_pending = false);
        plant!(FirstUnsafe, is_pending &= leader.roster_offset > leader.first_offset);
        if is_pending {
            return None;
        }
        // An answer to a beat proves that a replica's address works.
        let is_reachable = |candidate: &&Candidate| {
            self.supports(leader, candidate.status.id, LEASE_MS)
                && !self.is_replaced(&candidate.member())
        };
        let mut live = Vec::new();
        for candidate in candidates.iter().filter(is_reachable) {
            live.push(Member { id: self.me.id, address: candidate.primary_address.clone() });
            if self.is_fit(candidate, leader.entry_offset) {
                live.push(candidate.member());
            }
        }
        let mut next = roster.clone();
        for member in next.members.iter_mut().filter(|member| !live.contains(member)) {
            if let Some(moved) = live.iter().find(|it| it.id == member.id) {
                member.address = moved.address.clone();
            }
        }
        if next != *roster {
            return Some(next);
        }
        let newcomer = live.into_iter().find(|it| !roster.has(it.id))?;
        if roster.members.len() < self.config.members() {
            next.members.push(newcomer);
            return Some(next);
        }
        let gone = roster.members.iter().position(|member| self.is_gone(leader, member))?;
        next.members.remove(gone);
        plant!(SwapAtOnce, next.members.push(newcomer));
        let answers =
            |it: &Member| self.supports(leader, it.id, LEASE_MS) && !self.is_gone(leader, it);
        next.majority(answers).then_some(next)
    }

    fn is_gone(&self, leader: &Leader, member: &Member) -> bool {
        let patience_ms = self.config.patience_ms();
        let is_silent = self.facts.now_ms - leader.roster_ms >= patience_ms
            && !self.supports(leader, member.id, patience_ms);
        let is_stalled = member.id != self.me.id
            && leader.is_stalled(member.id, self.facts.now_ms - patience_ms);
        is_silent || is_stalled || self.is_replaced(member)
    }
}
