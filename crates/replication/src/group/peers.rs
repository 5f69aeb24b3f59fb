//! The nodes that a primary sends vote requests and heartbeats to: the addresses in its membership, and
//! those of the nodes that want to be its replicas. The latter find a group whose addresses have changed.
//!
//! A member is its ID, at whatever address that answers. If two processes hold one ID, as after the copy
//! of a volume, only the one that has answered first counts (rule 27).

use ochre_base::clock::{BootTime, Millis};

use super::{
    Address, ConnectedReplica, LEASE_MS, Machine, NodeId, PsyncGrant, Request, RequestKind,
    Response, Role, Status, WITHHOLD_VOTES_MS,
};

/// The silence after which a node counts as unreachable.
pub(super) const SILENT_MS: Millis = 2000;
/// The time between two heartbeats of a cut-off leader. Its followers may vote, but do not look silent.
const CUT_OFF_PERIOD_MS: Millis = (WITHHOLD_VOTES_MS + SILENT_MS) / 2;
/// The time after which a node that is no longer a replica is forgotten.
const FORGET_MS: Millis = 10_000;
/// Maximum number of nodes that are remembered from handshakes. Each costs a thread.
const PEERS_MAX: usize = 16;

/// What a primary knows of the node at an address.
#[derive(Debug)]
pub(super) struct Peer {
    /// The node's newest status; `None` until it has sent one.
    pub(super) status: Option<Status>,
    /// The time of the last answer to a vote request or a heartbeat.
    pub(super) answered_at: BootTime,
    /// The time at which the node has last shown that it is a replica of this one.
    pub(super) followed_at: BootTime,
    /// See [`Handshake::has_our_writes`].
    pub(super) has_our_writes: bool,
    /// Set if the process at this address has the ID of another one.
    duplicate: Option<Duplicate>,
    /// Set if another process announces both the address and the ID of this one.
    clone: Option<Duplicate>,
}

/// The second holder of an ID. Until the first one answers again, it may be that node after a restart.
#[derive(Debug, Clone, Copy)]
struct Duplicate {
    incarnation: u64,
    since: BootTime,
    is_proven: bool,
}

impl Duplicate {
    fn new(status: &Status, now: BootTime) -> Self {
        Self { incarnation: status.incarnation, since: now, is_proven: false }
    }

    /// Takes note of the first holder's last answer. Returns true once, when that proves it alive.
    fn prove(&mut self, answered_at: BootTime) -> bool {
        // An answer of a process that has ended can be late, but not by this much.
        answered_at - self.since > SILENT_MS && !std::mem::replace(&mut self.is_proven, true)
    }
}

impl Default for Peer {
    fn default() -> Self {
        Self {
            status: None,
            answered_at: BootTime::MIN,
            followed_at: BootTime::MIN,
            has_our_writes: false,
            duplicate: None,
            clone: None,
        }
    }
}

/// The PSYNC of a node that takes part in synchronous replication.
#[derive(Debug, Clone)]
pub struct Handshake {
    /// The status that the node has sent.
    pub status: Status,
    /// The node's announced address.
    pub address: Address,
    /// The node is a candidate that wants to catch up.
    pub is_catching_up: bool,
    /// The lineages prove that the node has all writes of this server.
    pub has_our_writes: bool,
}

/// A PSYNC is refused, because this server does not lead the replica's group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NoLeader;

impl Machine {
    /// Decides about a PSYNC. `handshake` is `None` for a replica that takes no part.
    pub fn admit(&mut self, handshake: Option<&Handshake>) -> Result<Option<PsyncGrant>, NoLeader> {
        if self.config.min_sync_replicas == 0 {
            return Ok(None);
        }

        let id = self.identity().ok_or(NoLeader)?.id;
        let grant = |term| Ok(handshake.map(|_| PsyncGrant { id, term }));

        if let Some(handshake) = handshake {
            if self.is_foreign(&handshake.status) {
                return Err(NoLeader);
            }
            if handshake.is_catching_up {
                // Any node may help a candidate. In term 0, no acknowledgement counts.
                return if self.position().is_known() { grant(0) } else { Err(NoLeader) };
            }
            self.record_handshake(handshake)?;
        }

        // Only the leader may replace the data of a node that is in a group.
        let is_in_group = handshake.is_some_and(|it| it.status.group.is_some());
        match &self.role {
            Role::Leader(leader) => grant(leader.term),
            // The replicas need the data before a bootstrap.
            Role::Candidate(_) if !is_in_group && !self.knows_group() => grant(0),
            Role::Follower if !is_in_group => Ok(None),
            Role::Candidate(_) | Role::Follower => Err(NoLeader),
        }
    }

    fn record_handshake(&mut self, handshake: &Handshake) -> Result<(), NoLeader> {
        let has_room = self.peers.len() < PEERS_MAX || self.peers.contains_key(&handshake.address);
        if !self.facts.is_primary || !has_room {
            return Ok(());
        }

        self.peers.entry(handshake.address.clone()).or_default().followed_at = self.facts.now;
        if self.is_clone(handshake) || self.is_second_holder(&handshake.address, &handshake.status)
        {
            return Err(NoLeader);
        }

        let is_member = self.membership.as_ref().is_some_and(|it| it.has(handshake.status.id));
        if is_member || handshake.status.position > self.position() {
            self.is_known_to_group = true;
        }

        let peer = self.peers.entry(handshake.address.clone()).or_default();
        peer.status = Some(handshake.status);
        peer.has_our_writes = handshake.has_our_writes;
        self.version += 1;

        if matches!(self.role, Role::Leader(_)) {
            self.raise_term(handshake.status.current_term);
        }
        Ok(())
    }

    /// Whether another process with a handshake's ID answers at its announced address. That one casts
    /// the votes, so only its acknowledgements may count.
    fn is_clone(&mut self, Handshake { address, status, .. }: &Handshake) -> bool {
        let now = self.facts.now;
        let Some(peer) = self.peers.get_mut(address) else { return false };
        let is_rival =
            |other: Status| other.id == status.id && other.incarnation != status.incarnation;
        if !peer.status.is_some_and(is_rival) || now - peer.answered_at >= LEASE_MS {
            return false;
        }

        peer.clone.take_if(|it| it.incarnation != status.incarnation);
        if peer.clone.get_or_insert(Duplicate::new(status, now)).prove(peer.answered_at) {
            self.log_lines.push(format!(
                "A second node announces the address {address} and the ID {}, and does not count. \
                 Stop it, delete its sync.id, and give it an address of its own.",
                status.id
            ));
        }
        true
    }

    /// Whether another live process has the ID of the one at `address`. Reports that once it is proven.
    fn is_second_holder(&mut self, address: &Address, status: &Status) -> bool {
        let now = self.facts.now;
        let is_rival =
            |other: Status| other.id == status.id && other.incarnation != status.incarnation;
        let rivals = self
            .peers
            .iter()
            .filter(|(at, peer)| *at != address && peer.status.is_some_and(is_rival));
        let own_answer = self.status().is_some_and(is_rival).then_some(now);
        let rival_at = rivals.map(|(_, peer)| peer.answered_at).chain(own_answer).max();

        let Some(peer) = self.peers.get_mut(address) else { return false };
        peer.duplicate.take_if(|it| it.incarnation != status.incarnation);
        let Some(rival_at) = rival_at.filter(|at| now - *at < LEASE_MS) else {
            peer.duplicate.take_if(|it| !it.is_proven);
            return peer.duplicate.is_some();
        };

        peer.status = None;
        if peer.duplicate.get_or_insert(Duplicate::new(status, now)).prove(rival_at) {
            self.log_lines.push(format!(
                "The node at {address} has the ID {} of another running node, and does not count. \
                 Stop it, delete its sync.id, and start it again.",
                status.id
            ));
        }
        true
    }

    /// The peer that has last answered under an ID.
    pub(super) fn peer_of(&self, id: NodeId) -> Option<&Peer> {
        let holders = self.peers.values().filter(|peer| peer.status.is_some_and(|it| it.id == id));
        holders.max_by_key(|peer| peer.answered_at)
    }

    /// The time at which a node has last answered this one, at any address.
    pub(super) fn answered_at(&self, id: NodeId) -> BootTime {
        if id == self.me.id {
            return self.facts.now;
        }
        self.peer_of(id).map_or(BootTime::MIN, |peer| peer.answered_at)
    }

    /// Whether a node has answered this primary within `sync-timeout`.
    pub fn is_live(&self, id: NodeId) -> bool {
        self.facts.now - self.answered_at(id) < self.config.timeout_ms.max(SILENT_MS)
    }

    /// Whether the membership has this ID at this address. Otherwise stale DNS may have misled the link.
    pub fn is_member_at(&self, id: NodeId, address: &Address) -> bool {
        let mut members = self.membership.iter().flat_map(|membership| &membership.members);
        members.any(|member| member.id == id && member.address == *address)
    }

    /// Whether this node has a membership, or has met a node with one.
    pub(super) fn knows_group(&self) -> bool {
        self.membership.is_some() || self.statuses().any(|status| status.group.is_some())
    }

    /// Whether this primary has no membership, and no node asks to be its replica.
    pub fn is_alone(&self) -> bool {
        !matches!(self.role, Role::Follower) && self.membership.is_none() && self.peers.is_empty()
    }

    /// The newest status of each peer that is in no other group.
    pub(super) fn statuses(&self) -> impl Iterator<Item = Status> {
        self.peers.values().filter_map(|peer| peer.status).filter(|it| !self.is_foreign(it))
    }

    /// The newest status of each member that has one, including this node.
    pub(super) fn member_statuses(&self) -> impl Iterator<Item = Status> {
        let members = self.membership.iter().flat_map(|membership| &membership.members);
        members.filter_map(|member| {
            if member.id == self.me.id { self.status() } else { self.peer_of(member.id)?.status }
        })
    }

    /// Adds the peers that are needed, and forgets those that are not.
    pub(super) fn tick_peers(&mut self, replicas: &[ConnectedReplica]) {
        if matches!(self.role, Role::Follower) {
            return;
        }

        let now = self.facts.now;
        let members = self.membership.iter().flat_map(|membership| &membership.members);
        let others = members.filter(|it| it.id != self.me.id && self.may_address(&it.address));
        let mut needed = Vec::from_iter(others.map(|member| member.address.clone()));
        needed.extend(self.catch_up_source().cloned());
        if matches!(self.role, Role::Candidate(_)) {
            // A founder needs all listed nodes, and a candidate's own membership may be outdated.
            needed.extend(self.fresh_answers().map(|(address, _)| address.clone()));
        }
        // A connection may outlast a long silence, and then no handshake announces the replica again.
        needed.extend(replicas.iter().take(PEERS_MAX).map(|it| it.address.clone()));

        self.peers.retain(|at, peer| needed.contains(at) || now - peer.followed_at < FORGET_MS);
        for address in needed {
            self.peers.entry(address).or_default();
        }

        self.note_health();
    }

    /// Updates the times by which [`Machine::is_cut_off`] judges.
    fn note_health(&mut self) {
        let now = self.facts.now;
        // Once the replicas have another primary, this one must look up to be demoted.
        let is_followed = self.peers.values().any(|peer| self.is_recent(peer.followed_at));
        let lacks_source = self.is_diverged && self.catch_up_source().is_none();
        if (self.has_failed_catch_up || lacks_source) && !self.is_loading && is_followed {
            return;
        }

        // An outdated membership may have no quorum left, and sentinels demote no server that is down.
        let outdated_at = if self.catch_up_source().is_some() { now } else { self.deposed_at };
        self.outdated_at = self.outdated_at.max(outdated_at);

        let contact = match &self.membership {
            // Data without a membership may be newer than any group, so no failover should replace it.
            None => now,
            Some(_) if self.has_lease() => now,
            Some(membership) => membership.quorum_value(|member| self.answered_at(member.id)),
        };
        self.reached_quorum_at = self.reached_quorum_at.max(contact);
    }

    /// Whether no majority has answered this primary for `sync-timeout`. It should then appear to be
    /// down, so that the sentinels or the cluster choose another one (rule 20).
    pub fn is_cut_off(&self) -> bool {
        // A new primary that reaches nobody was the wrong choice, and the group is already down.
        let timeout_ms = if self.reached_quorum_at == BootTime::MIN {
            SILENT_MS
        } else {
            self.config.timeout_ms.max(SILENT_MS)
        };

        !matches!(self.role, Role::Follower)
            && !self.is_recent(self.outdated_at)
            && self.facts.now - self.reached_quorum_at.max(self.served_at) > timeout_ms
    }

    /// Whether the next heartbeat to `address` must wait (rule 20). A cut-off leader leaves gaps in which
    /// its last followers can vote, because its successor may need them.
    pub fn delays_heartbeat(&self, address: &Address) -> bool {
        let has_just_followed = |peer: &Peer| self.facts.now - peer.followed_at < CUT_OFF_PERIOD_MS;
        matches!(self.role, Role::Leader(_))
            && self.is_cut_off()
            && self.peers.get(address).is_some_and(has_just_followed)
    }

    /// The addresses to send requests to.
    pub fn peers(&self) -> impl Iterator<Item = &Address> {
        self.peers.keys()
    }

    /// Whether this primary has just been promoted or lost its lease, so that it should ask often.
    pub fn is_eager(&self) -> bool {
        let is_recent = self.facts.now - self.served_at < 2 * WITHHOLD_VOTES_MS;
        !matches!(self.role, Role::Follower) && !self.has_lease() && is_recent
    }

    /// The request to send to a peer now; `None` unless this node is a primary. The peer reaches
    /// this node at `address`.
    pub fn request(&self, address: Address) -> Option<Request> {
        let (term, kind) = match &self.role {
            Role::Follower => return None,
            Role::Candidate(_) if self.elector.has_stepped_back => return None,
            Role::Candidate(candidate) => match self.elector.founds {
                Some(cause) => {
                    let list = self.roster.config.list.clone();
                    (candidate.term, RequestKind::Found { cause, list })
                }
                None => (candidate.term, candidate.vote_request()),
            },
            Role::Leader(leader) => {
                let is_complete = self.is_complete();
                let retain_from = self.retain_from;
                (leader.term, RequestKind::Heartbeat { is_complete, address, retain_from })
            }
        };
        Some(Request { sender: self.status()?, term, kind })
    }

    /// Takes the answer of the node at `address`. `sent_at` is the time before the request left.
    pub fn handle_response(
        &mut self,
        address: &Address,
        request: &Request,
        sent_at: BootTime,
        response: Response,
    ) {
        if self.is_second_holder(address, &response.status) {
            return;
        }

        let Some(peer) = self.peers.get_mut(address) else { return };
        let now = self.facts.now;

        let is_same_node = peer.status.is_some_and(|status| status.id == response.status.id);
        if !is_same_node || now - peer.answered_at > SILENT_MS {
            self.version += 1;
        }
        if !is_same_node {
            peer.has_our_writes = false;
        }
        peer.status = Some(response.status);
        peer.answered_at = now;
        if response.is_granted {
            peer.followed_at = now;
        }

        // A response counts only within the group, and for the ID that has asked.
        let is_founding = matches!(request.kind, RequestKind::Found { .. });
        if (self.is_foreign(&response.status) && !is_founding) || request.sender.id != self.me.id {
            return;
        }

        match request.kind {
            // A vote for a founding is none in an election, nor the reverse.
            RequestKind::Vote { .. } | RequestKind::Found { .. } => {
                if is_founding == self.elector.founds.is_some() {
                    self.record_vote(request.term, response);
                }
            }
            RequestKind::Heartbeat { .. } => self.record_heartbeat(request.term, sent_at, response),
        }
    }
}
