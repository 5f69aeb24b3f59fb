//! Synchronous replication: one node's part in a group, as a state machine without I/O.
//!
//! Sentinel, the cluster or an operator chooses the primary. That node serves only after a majority
//! has voted for follow it, and it has copied their data. `docs/internals/sync.md` has the
//! numbered rules, and `model/sync.pml` checks their core.
//!
//! ```text
//! replica ── is promoted ──> candidate ── has a majority, and its data ──> leader
//!                               ^───────────── hears of a higher term ──────┘
//! ```
//!
//! - `data`: the node's ID, and the changes of its data;
//! - `voter`: its votes, its answers to heartbeats, and its acknowledgements;
//! - `peers`: the nodes that a primary talks to;
//! - `candidate`: taking over, and bootstrap;
//! - `leader`: the commit offset, the lease, and changes of the members;
//! - `slots`: the hash slots in a membership;
//! - `report`: the state for operators.
//!
//! Invariants: a term has one leader. Under one ID, neither the voted term nor the position goes
//! down. Time only limits leases and decides when to try again, so no write depends on a clock.
//!
//! The caller passes fresh [`Facts`] to [`Machine::observe`] before every other call.
//!
//! Source: D. Ongaro, "Consensus: Bridging Theory and Practice", 2014, chapters 3, 4 and 6.4.

mod candidate;
mod data;
mod invariants;
mod leader;
mod membership;
mod message;
mod peers;
mod report;
mod slots;
#[cfg(test)]
mod tests;
mod voter;

use std::collections::BTreeMap;

use ochre_base::clock::{BootTime, Millis};
use ochre_base::rng::Rng;

use self::candidate::Candidate;
use self::leader::Leader;
pub use self::leader::{ConnectedReplica, Leadership};
pub use self::membership::{Address, MARK, Member, Membership, NodeId, Position};
pub use self::message::{Grant, Identity, Request, RequestKind, Response, Status};
use self::peers::Peer;
pub use self::peers::{Handshake, NoLeader};
pub use self::report::{MemberState, Summary};
pub use self::slots::{OpenMove, Party, Slots};
use self::voter::Voter;

/// The time after a yes, a vote or its start in which a node votes for nobody else.
pub const WITHHOLD_VOTES_MS: Millis = 1000;
/// The length of a lease. It ends before the voters' bonds even if the leader's clock is 10 % slow.
const LEASE_MS: Millis = 900;

/// The directives of synchronous replication.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Config {
    /// `min-sync-replicas`. With 0, the machine only keeps the newest membership.
    pub replicas: usize,
    /// `sync-timeout`, in milliseconds.
    pub timeout_ms: Millis,
}

impl Config {
    /// The time for which a member may be silent or make no progress.
    fn patience_ms(self) -> Millis {
        self.timeout_ms.max(LEASE_MS)
    }

    /// The number of members of a complete group.
    fn members(self) -> usize {
        2 * self.replicas + 1
    }
}

/// The state of the server around the machine.
#[derive(Debug, Clone, Copy, Default)]
pub struct Facts {
    /// The present time.
    pub now: BootTime,
    /// The server has no primary of its own.
    pub is_primary: bool,
    /// A number that changes whenever the server's role or primary does.
    pub role_version: u64,
    /// The end of the replication log.
    pub offset: u64,
}

#[derive(Debug)]
enum Role {
    /// A replica, or a server that takes no part.
    Follower,
    Candidate(Candidate),
    Leader(Leader),
}

/// One node of a group.
#[derive(Debug)]
pub struct Machine {
    config: Config,
    facts: Facts,
    rng: Rng,
    me: Identity,
    /// The newest membership in the data.
    membership: Option<Membership>,
    /// The process has loaded its files, and is not ending.
    is_running: bool,
    /// A full synchronization has dropped the data, and has not replaced it yet.
    is_loading: bool,
    role: Role,
    /// A node of the live group has followed this process, or has asked to.
    is_followed: bool,
    voter: Voter,
    peers: BTreeMap<Address, Peer>,
    /// The time at which this primary was promoted, or last had a lease.
    served_at: BootTime,
    /// The time at which this primary was promoted, or last reached a majority.
    reached_quorum_at: BootTime,
    /// Counts the changes on which the server's threads should act at once.
    version: u64,
    log: Vec<String>,
    checked: Option<invariants::Checked>,
}

impl Machine {
    /// Creates a node without data. `seed` must be random, because the node's IDs come from it.
    pub fn new(config: Config, seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        Self {
            config,
            facts: Facts::default(),
            me: data::new_identity(&mut rng),
            rng,
            membership: None,
            is_running: false,
            is_loading: false,
            role: Role::Follower,
            is_followed: false,
            voter: Voter::default(),
            peers: BTreeMap::new(),
            served_at: BootTime::default(),
            reached_quorum_at: BootTime::default(),
            version: 0,
            log: Vec::new(),
            checked: None,
        }
    }

    /// Takes note of the time, the role and the end of the log.
    pub fn observe(&mut self, facts: Facts) {
        let before = std::mem::replace(&mut self.facts, facts);
        if facts.role_version != before.role_version {
            self.voter.forget_primary();
            self.step_down("its role has changed");
        }
        self.take_role();
        if self.has_lease() {
            self.served_at = facts.now;
        }
    }

    /// Makes a new primary a candidate, and any other server a follower.
    fn take_role(&mut self) {
        let should_lead = self.facts.is_primary && self.is_active();
        let is_follower = matches!(self.role, Role::Follower);
        if should_lead && is_follower {
            self.served_at = self.facts.now;
            self.reached_quorum_at = self.facts.now;
            self.become_candidate(0);
        } else if !should_lead && !is_follower {
            self.role = Role::Follower;
            self.peers.clear();

            self.version += 1;
        }
    }

    /// Applies changed directives.
    pub fn configure(&mut self, config: Config) {
        let before = std::mem::replace(&mut self.config, config);
        if before.replicas == 0 && config.replicas > 0 {
            // Without the rules, the node may have taken data from anywhere.
            self.lose_position();
        }
        self.take_role();
    }

    /// Does the periodic work. Call it every 100 ms, and whenever [`Machine::version`] changes.
    /// `replicas` are the connected replicas.
    pub fn tick(&mut self, replicas: &[ConnectedReplica]) {
        self.tick_peers(replicas);
        self.tick_election();
    }

    /// The membership that this node should append to its log now, if any. With a new term it makes the
    /// node the leader. `replicas` are the connected replicas.
    pub fn proposal(&self, replicas: &[ConnectedReplica]) -> Option<Membership> {
        match (&self.role, &self.membership) {
            (Role::Candidate(candidate), None) => self.bootstrap_membership(candidate, replicas),
            (Role::Candidate(candidate), Some(membership)) => {
                self.winning_membership(candidate, membership)
            }
            (Role::Leader(leader), Some(membership)) => {
                self.next_membership(leader, membership, replicas)
            }
            _ => None,
        }
    }

    /// Counts the changes that may give the server's threads work.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Takes the lines for the server's log.
    pub fn take_log(&mut self) -> Vec<String> {
        std::mem::take(&mut self.log)
    }

    fn is_active(&self) -> bool {
        self.is_running && self.config.replicas > 0
    }

    /// Whether this node and another one have memberships of different groups.
    fn is_foreign(&self, status: &Status) -> bool {
        self.membership
            .as_ref()
            .zip(status.group)
            .is_some_and(|(ours, theirs)| ours.group != theirs)
    }

    /// Ends this node's part in all terms below `term`.
    fn raise_term(&mut self, term: u64) {
        if term > self.me.current_term {
            self.me.current_term = term;
            self.voter.voted_for = None;
            self.version += 1;
            self.step_down("another node knows a higher term");
        }
    }
}
