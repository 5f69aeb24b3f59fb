//! A node's ID, and the changes of its data (rules 13 to 15, and 23).
//!
//! An ID answers for all that it has acknowledged. A node that may have lost data, and does not know how
//! much it has acknowledged, ends its ID. The group then treats it as a learner.

use ochre_base::plant;
use ochre_base::rng::Rng;
use ochre_base::trace::{self, Trace};

use super::{Identity, Machine, Membership, NodeId, Position, Role, Status};

pub(super) fn new_identity(rng: &mut Rng) -> Identity {
    Identity {
        id: NodeId(rng.next_u64()),
        current_term: 0,
        acknowledged: Position::default(),
        is_unclean: false,
    }
}

impl Machine {
    /// Whether the loaded data has all that the previous process has acknowledged.
    pub fn may_keep(&self, stored: &Identity) -> bool {
        plant!(KeepId, return true);
        let is_sound = self.log_position().is_known() || self.membership.is_none();
        is_sound && self.log_position() >= stored.acknowledged
    }

    /// Begins to take part, after the files are loaded. `stored` is the identity of the previous
    /// process, if the node may keep it.
    pub fn start(&mut self, stored: Option<Identity>) {
        debug_assert!(stored.is_none_or(|stored| self.is_diverged || self.may_keep(&stored)));

        let position = self.position();
        self.me = stored.unwrap_or(self.me);
        if self.me.is_unclean {
            // The previous process may have acknowledged all that it has stored.
            self.me.acknowledged = self.me.acknowledged.max(self.log_position());
        }
        plant!(ForgetVote, self.me.current_term = 0);
        self.raise_term(position.term);
        self.is_running = true;

        // The previous process may have extended a lease just before it ended.
        self.voter.grant_lease(None, self.facts.now);
        self.update_role();

        if self.is_active() {
            let id = self.me.id;
            let age = if stored.is_some() { "its old" } else { "the new" };
            self.log_lines
                .push(format!("This node starts at position {position}, with {age} ID {id}."));
            trace::emit(|| Trace::GroupNodeStarted {
                has_position: position.is_known(),
                keeps_id: stored.is_some(),
            });
        }
    }

    /// Ends all votes and acknowledgements, because the process ends. Returns the final identity.
    pub fn retire(&mut self) -> Option<Identity> {
        let identity = self.identity();
        self.is_running = false;
        self.update_role();
        identity
    }

    /// The node's ID and its current term; `None` if the node takes no part.
    pub fn identity(&self) -> Option<Identity> {
        self.is_active().then_some(self.me)
    }

    /// The node's description for other nodes; `None` if the node takes no part.
    pub fn status(&self) -> Option<Status> {
        self.is_active().then(|| Status {
            id: self.me.id,
            min_sync_replicas: self.config.min_sync_replicas,
            current_term: self.me.current_term,
            group: self.membership.as_ref().map(|membership| membership.group),
            position: self.position(),
            incarnation: self.incarnation,
            acknowledged: self.me.acknowledged,
            is_unclean: self.me.is_unclean,
            databases: self.config.databases,
            is_durable: self.config.is_durable,
        })
    }

    /// The newest membership in the data.
    pub fn membership(&self) -> Option<&Membership> {
        self.membership.as_ref()
    }

    /// The position of the data.
    pub fn position(&self) -> Position {
        if self.is_loading || self.is_diverged { Position::default() } else { self.log_position() }
    }

    /// The position of the log's end. On a diverged node, the data does not match it.
    fn log_position(&self) -> Position {
        self.membership.as_ref().map(|it| it.position(self.facts.offset)).unwrap_or_default()
    }

    /// Adopts the membership that the stream, a snapshot or a file has brought. `None` ends the group.
    pub fn adopt(&mut self, membership: Option<Membership>) {
        let had_membership = self.membership.is_some();
        self.membership = membership;
        self.elector
            .joins
            .take_if(|group| self.membership.as_ref().is_some_and(|it| it.group == *group));
        self.version += 1;

        match &self.membership {
            Some(membership) => self.raise_term(membership.term),
            None if had_membership => {
                self.is_diverged = false;
                self.renew_id();
            }
            None => {}
        }
    }

    /// Decides whether a complete snapshot with this membership and offset may replace the data. If so,
    /// the node does not vote until [`Machine::end_load`].
    pub fn begin_load(&mut self, membership: Option<&Membership>, offset: u64) -> bool {
        // A primary takes data only to catch up.
        if !matches!(self.role, Role::Follower) && self.catch_up_source().is_none() {
            return false;
        }

        // An older snapshot may lack writes that this node has acknowledged.
        let own_group = self.membership.as_ref().map(|it| it.group);
        if self.config.min_sync_replicas > 0
            && let Some(group) = self.elector.joins.or(own_group)
        {
            let Some(theirs) = membership.filter(|it| it.group == group) else { return false };
            let mut is_older = theirs.position(offset) < self.position().max(self.me.acknowledged);
            plant!(OlderSnapshot, is_older = false);
            if is_older {
                return false;
            }
        }

        self.is_loading = true;
        true
    }

    /// Records that this node cannot read a snapshot. A primary then looks down, so that another is elected.
    pub fn note_unreadable_snapshot(&mut self) {
        self.has_failed_catch_up = self.facts.is_primary;
    }

    /// Ends a full synchronization. After a complete one, the caller has adopted its membership.
    pub fn end_load(&mut self, is_complete: bool) {
        self.is_loading = false;
        self.version += 1;
        self.is_diverged = false;
        self.has_failed_catch_up = !is_complete && self.facts.is_primary;
        if !is_complete {
            self.diverge();
        }
    }

    /// Takes note that a write or a snapshot of the group has failed on this node.
    ///
    /// The node keeps its ID, because it knows what it has acknowledged. Its vote demands that position.
    /// Until it has loaded a snapshot, it acknowledges nothing, cannot lead, and gives no data.
    pub fn diverge(&mut self) {
        if self.config.min_sync_replicas == 0 || self.membership.is_none() {
            return self.lose_position();
        }

        self.step_down("it lacks a write");
        self.has_started_diverged &= self.is_diverged;
        self.is_diverged = true;
        self.version += 1;
    }

    /// Like [`Machine::diverge`], for a node that had diverged before its start.
    pub fn start_diverged(&mut self) {
        self.diverge();
        self.has_started_diverged = true;
    }

    /// Whether the node waits for a snapshot after [`Machine::diverge`].
    pub fn is_diverged(&self) -> bool {
        self.is_diverged && self.config.min_sync_replicas > 0
    }

    /// Takes note that the data may no longer be a prefix of a leader's log. During a full
    /// synchronization that is expected, and its end decides.
    pub fn lose_position(&mut self) {
        if self.is_loading {
            return;
        }

        if let Some(membership) = &mut self.membership {
            membership.term = 0;
        }
        self.renew_id();
    }

    /// Ends the node's ID, and with it the node's place among the members.
    pub fn renew_id(&mut self) {
        self.step_down("it takes a new ID");
        self.me = new_identity(&mut self.rng);
        self.me.current_term = self.position().term;
        self.voter.forget_terms();
        self.version += 1;

        // The votes so far were for the old ID.
        if matches!(self.role, Role::Candidate(_)) {
            self.become_candidate(0);
        }
        if self.is_active() {
            self.log_lines.push(format!("This node takes the new ID {}.", self.me.id));
            trace::emit(|| Trace::IdRenewed);
        }
    }
}
