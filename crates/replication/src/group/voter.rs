//! What a node gives to a primary: promises, answers to beats, and acknowledgements (rules 2, 5, 9,
//! 12 and 13).
//!
//! A promise does not wait for the stream to stop. It names the end of the log at that moment, and
//! nothing is acknowledged in a lower term afterwards. So it covers all that the node has
//! acknowledged.

use ochre_base::clock::Millis;
use ochre_base::plant;

use super::{Address, Answer, BOUND_MS, Grant, Kind, Machine, NodeId, Position, Request, Role};

/// The state behind a node's answers, apart from its promised term.
#[derive(Debug, Default)]
pub(super) struct Voter {
    /// The claimant that has the promise for the highest term, if this process has given it.
    pub(super) promised_to: Option<NodeId>,
    /// The node whose lease may rest on this one; `None` if that is unknown.
    bound_to: Option<NodeId>,
    bound_until_ms: Millis,
    /// The node whose beats get a yes: the primary of this replica, or a newer claimant.
    supported: Option<NodeId>,
    /// The term of the newest link to the present primary.
    pub(super) link_term: u64,
    /// The highest term of a beat so far.
    beat_term: u64,
    /// A leader that this replica has yet to connect to.
    new_leader: Option<Address>,
    /// The last beat has said that the group needs no further node.
    pub(super) is_group_whole: bool,
}

impl Voter {
    pub(super) fn bind(&mut self, to: Option<NodeId>, now_ms: Millis) {
        self.bound_to = to;
        self.bound_until_ms = now_ms + BOUND_MS;
    }

    /// Prepares for the terms of another group, which begin at 1 again.
    pub(super) fn forget_terms(&mut self) {
        self.promised_to = None;
        self.link_term = 0;
        self.beat_term = 0;
    }

    /// Stops supporting the old primary, so that an elector can end the lease of a live leader.
    pub(super) fn forget_primary(&mut self) {
        self.supported = None;
        self.link_term = 0;
        self.new_leader = None;
        self.is_group_whole = false;
    }
}

impl Machine {
    /// Answers a claim or a beat; `None` if this node takes no part. The caller stores the identity
    /// before it sends a yes to a claim.
    pub fn answer(&mut self, request: &Request) -> Option<Answer> {
        let sender = request.sender.id;
        let is_yes = match &request.kind {
            _ if sender == self.identity()?.id || self.is_foreign(&request.sender) => false,
            _ if request.sender.group.is_none() => false,
            Kind::Claim { is_copying, promisers } => {
                self.promise(sender, request.term, *is_copying, promisers)
            }
            Kind::Beat { is_whole, address } => {
                self.hear_beat(sender, request.term, *is_whole, address)
            }
        };
        Some(Answer { is_yes, status: self.status()? })
    }

    fn promise(&mut self, to: NodeId, term: u64, is_copying: bool, promisers: &[NodeId]) -> bool {
        let mut lacks_data = self.is_loading;
        plant!(PromiseEmpty, lacks_data = false);
        if lacks_data {
            return false;
        }
        let mut is_repeated = self.voter.promised_to == Some(to);
        plant!(PromiseTwice, is_repeated = true);
        if term == self.me.promised && is_repeated {
            if is_copying && self.voter.bound_to == Some(to) {
                self.voter.bind(Some(to), self.facts.now_ms);
            }
            return true;
        }
        let is_bound = self.is_bound(|id| id == to || promisers.contains(&id));
        if term <= self.me.promised || is_bound || self.has_lease() {
            return false;
        }
        self.raise_term(term);
        self.voter.promised_to = Some(to);
        self.voter.supported = Some(to);
        self.voter.bind(Some(to), self.facts.now_ms);
        if matches!(self.role, Role::Claimant(_)) {
            self.claim_after(BOUND_MS);
        }
        self.log.push(format!("This node has promised term {term} to node {to}."));
        true
    }

    /// Whether a lease may still rest on this node. `has_yielded` tells the nodes that have given
    /// up their leases for the term in question.
    pub(super) fn is_bound(&self, has_yielded: impl Fn(NodeId) -> bool) -> bool {
        plant!(PromiseInLease, return false);
        self.facts.now_ms < self.voter.bound_until_ms
            && !self.voter.bound_to.is_some_and(has_yielded)
    }

    fn hear_beat(&mut self, leader: NodeId, term: u64, is_whole: bool, address: &Address) -> bool {
        if term < self.me.promised {
            return false;
        }
        self.raise_term(term);
        if self.facts.is_primary {
            return false;
        }
        if term != self.voter.beat_term && term > self.voter.link_term.max(self.position().term) {
            self.voter.beat_term = term;
            self.voter.new_leader = Some(address.clone());
            self.version += 1;
        }
        if self.voter.supported != Some(leader) {
            return false;
        }
        self.voter.is_group_whole = is_whole;
        self.voter.bind(Some(leader), self.facts.now_ms);
        true
    }

    /// The address of a new leader, once for each term. This replica should connect to it now.
    pub fn take_new_leader(&mut self) -> Option<Address> {
        self.voter.new_leader.take()
    }

    /// Decides whether this node may take data from a server that has accepted its PSYNC.
    pub fn open_link(&mut self, grant: Option<Grant>) -> bool {
        let Some(grant) = grant else {
            return self.config.replicas == 0 || (self.roster.is_none() && !self.facts.is_primary);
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

    /// Whether a link that was granted for `term` may go on. A claimant's copy has no term.
    pub fn may_follow(&self, term: u64) -> bool {
        plant!(AckAfterPromise, return true);
        let is_free = self.config.replicas == 0 || self.roster.is_none() || self.facts.is_primary;
        is_free || term >= self.me.promised
    }

    /// Decides whether the node may acknowledge `offset`, on a link that it has opened as `id` in
    /// `term`. If so, the node must keep that offset for as long as it keeps the ID.
    pub fn acknowledge(&mut self, id: NodeId, term: u64, offset: u64) -> bool {
        let mut is_current = term >= self.me.promised;
        plant!(AckAfterPromise, is_current = true);
        let has_term = term > 0 && self.position().term == term;
        if !self.is_active() || id != self.me.id || !is_current || !has_term {
            return false;
        }
        debug_assert!(offset <= self.facts.offset, "only data in the log is acknowledged");
        self.me.acknowledged = self.me.acknowledged.max(Position { term, offset });
        true
    }
}
