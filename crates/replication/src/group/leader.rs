//! The leader's work: the commit offset, the lease, and changes of the members (rules 1, 5 and 16).
//!
//! A membership differs from the one before by at most one member, and waits until that one is committed. So
//! the majorities of two memberships that may both be in force always share a node.

use std::collections::BTreeMap;

use ochre_base::clock::{BootTime, Millis};
use ochre_base::plant;
use ochre_base::trace::{self, Trace};

use super::{Address, LEASE_MS, Machine, Member, Membership, NodeId, Response, Role, Status};

/// A replica counts as caught up if it has all that was committed about this long ago.
const LAG_MS: Millis = 1000;

/// The state of a primary that has won its term.
#[derive(Debug)]
pub(super) struct Leader {
    pub(super) term: u64,
    /// The offsets after the term's first membership, and after its newest one.
    pub(super) first_offset: u64,
    membership_offset: u64,
    /// The time of the newest membership.
    membership_at: BootTime,
    pub(super) commit_offset: u64,
    lease_until: BootTime,
    /// The offset that a new member must have, and the time at which it was taken.
    promotion_offset: u64,
    promotion_offset_at: BootTime,
    /// The highest offset that each member has acknowledged in this term.
    pub(super) match_offsets: BTreeMap<NodeId, u64>,
    /// The sending time of the last heartbeat that each node has said yes to.
    heartbeats: BTreeMap<NodeId, BootTime>,
    /// The last time at which each member has had the whole log, or has acknowledged more of it.
    progress: BTreeMap<NodeId, BootTime>,
}

impl Leader {
    /// Whether a member has been behind, without any progress, since before `since`.
    fn is_stalled(&self, id: NodeId, since: BootTime) -> bool {
        self.progress.get(&id).is_some_and(|at| *at < since)
    }
}

/// What a leader may tell its clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Leadership {
    /// The leader's term.
    pub term: u64,
    /// Every later leader has the log up to this offset.
    pub commit_offset: u64,
    /// No later leader exists before this time.
    pub lease_until: BootTime,
}

/// A connected replica that could be a member.
#[derive(Debug, Clone)]
pub struct ConnectedReplica {
    /// The status in the replica's handshake.
    pub status: Status,
    /// The replica's announced address.
    pub address: Address,
    /// The address at which the replica reaches this server.
    pub primary_address: Address,
    /// The offset that the replica has applied.
    pub offset: u64,
}

impl ConnectedReplica {
    pub(super) fn member(&self) -> Member {
        Member { id: self.status.id, address: self.address.clone() }
    }
}

impl Machine {
    /// Takes note that the present [`Machine::proposal`] is in the log, and ends at `offset`. A leader
    /// may also append its own membership with other slots.
    pub fn appended(&mut self, membership: Membership, offset: u64) {
        let now = self.facts.now;
        let term = membership.term;
        self.facts.offset = offset;
        if let Role::Leader(leader) = &mut self.role {
            debug_assert_eq!(leader.term, term);
            leader.membership_offset = offset;
            leader.membership_at = now;
            leader.match_offsets.retain(|id, _| membership.has(*id));
            leader.progress.retain(|id, _| membership.has(*id));
        } else {
            debug_assert!(term > self.me.current_term);
            self.raise_term(term);
            self.is_followed = true;
            self.role = Role::Leader(Leader {
                term,
                first_offset: offset,
                membership_offset: offset,
                membership_at: now,
                commit_offset: 0,
                lease_until: BootTime::LONG_AGO,
                promotion_offset: offset,
                promotion_offset_at: now,
                match_offsets: BTreeMap::new(),
                heartbeats: BTreeMap::new(),
                progress: BTreeMap::new(),
            });
        }
        if self.membership.is_none() {
            self.log.push(format!("This primary bootstraps a group named {}.", membership.group));
            trace::emit(|| Trace::GroupCreated);
        }
        if self
            .membership
            .as_ref()
            .is_none_or(|old| old.term != term || old.members != membership.members)
        {
            let members =
                membership.members.iter().map(|it| format!("{} at {}", it.id, it.address));
            let members = Vec::from_iter(members).join(", ");
            self.log.push(format!("This primary leads term {term}. The members are {members}."));
            trace::emit(|| Trace::Leading { term });
        }
        self.membership = Some(membership);
        self.version += 1;
        self.count_majority();
    }

    /// Makes a leader a candidate again. `reason` is for the log.
    pub fn step_down(&mut self, reason: &str) {
        if let Role::Leader(Leader { term, .. }) = self.role {
            self.log.push(format!("This node stops leading term {term}, because {reason}."));
            self.become_candidate(0);
        }
    }

    /// The state of this node's term; `None` unless it leads.
    pub fn leadership(&self) -> Option<Leadership> {
        let Role::Leader(Leader { term, commit_offset, lease_until, .. }) = self.role else {
            return None;
        };
        Some(Leadership { term, commit_offset, lease_until })
    }

    /// The newest membership, if this node leads and a majority has it.
    pub fn committed_membership(&self) -> Option<&Membership> {
        let Role::Leader(leader) = &self.role else { return None };
        self.membership.as_ref().filter(|_| leader.commit_offset >= leader.membership_offset)
    }

    /// Whether this node leads, and knows that no other node does.
    pub fn has_lease(&self) -> bool {
        self.leadership().is_some_and(|it| self.facts.now < it.lease_until)
    }

    /// Counts an offset that the leader itself has stored during `term`.
    pub fn record_own_ack(&mut self, term: u64, offset: u64) {
        let is_leader = self.leadership().is_some_and(|it| it.term == term);
        if is_leader && self.acknowledge(self.me.id, term, offset) {
            self.record_ack(self.me.id, term, offset);
        }
    }

    /// Counts a node's acknowledgement, which has come on a link that was granted for `term`.
    pub fn record_ack(&mut self, id: NodeId, term: u64, offset: u64) {
        let (Role::Leader(leader), Some(membership)) = (&mut self.role, &self.membership) else {
            return;
        };
        if term != leader.term || offset > self.facts.offset || !membership.has(id) {
            return;
        }
        let known = leader.match_offsets.entry(id).or_default();
        if offset > *known {
            *known = offset;
            leader.progress.insert(id, self.facts.now);
            self.count_majority();
        }
    }

    pub(super) fn record_heartbeat(&mut self, term: u64, sent_at: BootTime, response: Response) {
        let Role::Leader(leader) = &mut self.role else { return };
        if response.is_granted && term == leader.term {
            let newest = leader.heartbeats.entry(response.status.id).or_insert(sent_at);
            *newest = sent_at.max(*newest);
            let kept_ms = self.config.patience_ms();
            leader.heartbeats.retain(|_, at| sent_at - *at <= kept_ms);
            self.count_majority();
        }
        self.raise_term(response.status.current_term);
    }

    /// Computes the commit offset and the lease.
    fn count_majority(&mut self) {
        let (Role::Leader(leader), Some(membership)) = (&mut self.role, &self.membership) else {
            return;
        };
        let now = self.facts.now;
        for Member { id, .. } in &membership.members {
            let at = leader.progress.entry(*id).or_insert(now);
            if leader.match_offsets.get(id) >= Some(&self.facts.offset) {
                *at = now;
            }
        }
        let offset =
            membership.quorum_value(|it| leader.match_offsets.get(&it.id).copied().unwrap_or(0));
        // Without this term's membership, a node of a term in between could still outrank those members.
        if offset >= leader.first_offset && offset > leader.commit_offset {
            self.version += u64::from(leader.commit_offset < leader.membership_offset);
            leader.commit_offset = offset;
        }
        if leader.commit_offset == 0 {
            return;
        }
        if now - leader.promotion_offset_at >= LAG_MS {
            leader.promotion_offset = leader.commit_offset;
            leader.promotion_offset_at = now;
        }
        let granted_at =
            membership.quorum_value(|member| match leader.heartbeats.get(&member.id) {
                // Further writes could only end with an unknown outcome.
                _ if leader.is_stalled(member.id, now - self.config.patience_ms()) => {
                    BootTime::LONG_AGO
                }
                _ if member.id == self.me.id => now,
                Some(sent_at) => *sent_at,
                None => BootTime::LONG_AGO,
            });
        leader.lease_until = granted_at + LEASE_MS;
        plant!(NoLease, leader.lease_until = BootTime::FAR_FUTURE);
    }

    /// Whether a node is the leader, or has said yes to one of its heartbeats within `span_ms`.
    pub(super) fn supports(&self, leader: &Leader, id: NodeId, span_ms: Millis) -> bool {
        id == self.me.id
            || leader.heartbeats.get(&id).is_some_and(|at| self.facts.now - *at < span_ms)
    }

    /// Whether a member's address answers with another ID.
    pub(super) fn is_replaced(&self, member: &Member) -> bool {
        let status = self.peers.get(&member.address).and_then(|peer| peer.status);
        member.id != self.me.id && status.is_some_and(|status| status.id != member.id)
    }

    /// Whether a member supports the leader, and has the newest membership.
    pub(super) fn is_up(&self, leader: &Leader, member: &Member) -> bool {
        self.supports(leader, member.id, LEASE_MS)
            && leader
                .match_offsets
                .get(&member.id)
                .is_some_and(|it| *it >= leader.membership_offset)
            && !self.is_replaced(member)
            && !leader.is_stalled(member.id, self.facts.now - self.config.patience_ms())
    }

    /// Whether this node leads a group that has all its members.
    pub(super) fn is_complete(&self) -> bool {
        let (Role::Leader(leader), Some(membership)) = (&self.role, &self.membership) else {
            return false;
        };
        membership.members.iter().filter(|it| self.is_up(leader, it)).count()
            >= self.config.members()
    }

    pub(super) fn is_fit(&self, replica: &ConnectedReplica, offset: u64) -> bool {
        replica.status.replicas == self.config.replicas && replica.offset >= offset
    }

    /// The next step towards a membership of live members at their present addresses.
    pub(super) fn next_membership(
        &self,
        leader: &Leader,
        membership: &Membership,
        replicas: &[ConnectedReplica],
    ) -> Option<Membership> {
        let mut is_pending = leader.commit_offset < leader.membership_offset;
        plant!(ChangeEarly, is_pending = false);
        plant!(FirstUncommitted, is_pending &= leader.membership_offset > leader.first_offset);
        if is_pending {
            return None;
        }
        // An answer to a heartbeat proves that a replica's address works.
        let is_reachable = |replica: &&ConnectedReplica| {
            self.supports(leader, replica.status.id, LEASE_MS)
                && !self.is_replaced(&replica.member())
        };
        let mut live = Vec::new();
        for replica in replicas.iter().filter(is_reachable) {
            live.push(Member { id: self.me.id, address: replica.primary_address.clone() });
            if self.is_fit(replica, leader.promotion_offset) {
                live.push(replica.member());
            }
        }
        let mut next = membership.clone();
        for member in next.members.iter_mut().filter(|member| !live.contains(member)) {
            if let Some(moved) = live.iter().find(|it| it.id == member.id) {
                member.address = moved.address.clone();
            }
        }
        if next != *membership {
            return Some(next);
        }
        let newcomer = live.into_iter().find(|it| !membership.has(it.id))?;
        if membership.members.len() < self.config.members() {
            next.members.push(newcomer);
            return Some(next);
        }
        let gone = membership.members.iter().position(|member| self.is_gone(leader, member))?;
        next.members.remove(gone);
        plant!(SwapAtOnce, next.members.push(newcomer));
        let answers =
            |it: &Member| self.supports(leader, it.id, LEASE_MS) && !self.is_gone(leader, it);
        next.quorum_value(answers).then_some(next)
    }

    fn is_gone(&self, leader: &Leader, member: &Member) -> bool {
        let patience_ms = self.config.patience_ms();
        let is_silent = self.facts.now - leader.membership_at >= patience_ms
            && !self.supports(leader, member.id, patience_ms);
        let is_stalled =
            member.id != self.me.id && leader.is_stalled(member.id, self.facts.now - patience_ms);
        is_silent || is_stalled || self.is_replaced(member)
    }
}
