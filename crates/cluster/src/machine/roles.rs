//! Roles: which nodes are primaries, and which primary each replica follows, as the nodes' own headers say.

use ochre_base::plant;
use ochre_base::trace::Trace;

use super::{Key, Machine};
use crate::output::{Level, ShardChange};
use crate::view::Health;
use crate::wire::Header;

impl Machine {
    /// Applies a change of the sender's role. Returns false if the message is stale and must be
    /// ignored.
    pub(super) fn take_role(&mut self, sender: Key, header: &Header) -> bool {
        let Some(id) = header.primary else {
            if self.nodes[sender].facts.is_replica {
                self.make_primary(sender);
                self.nodes[sender].facts.config_epoch = header.config_epoch;
            }
            return true;
        };

        let primary = self.nodes.find(&id).filter(|key| *key != sender);
        if !self.nodes[sender].facts.is_replica
            && !self.demote(sender, primary, header.config_epoch)
        {
            return false;
        }

        let facts = &self.nodes[sender].facts;
        let named = primary.map(|key| self.nodes[key].facts.id);
        if !facts.is_replica || (named.is_some() && facts.primary != named) {
            self.make_replica(sender, primary);
        }

        // Avoid replica chains: if this node's primary became a replica, follow its primary.
        if self.my_primary() == Some(sender)
            && let Some(primary) = primary.filter(|key| *key != self.me)
        {
            self.log(
                Level::Notice,
                "I'm a sub-replica! Reconfiguring myself to the primary of my primary".into(),
            );
            self.follow(primary);
        }
        true
    }

    /// Handles a primary that now reports itself as a replica. Its slots go to the new primary if
    /// that one took its place, else they have no owner until another node claims them. Returns
    /// false if the message is stale.
    fn demote(&mut self, sender: Key, primary: Option<Key>, claimed_epoch: u64) -> bool {
        let shard = self.nodes[sender].facts.shard;
        let successor = primary.filter(|key| self.nodes[*key].facts.shard == shard);
        let Some(successor) = successor else {
            self.clear_slots(sender);
            return true;
        };

        let is_newer = |key: Key| self.nodes[key].facts.config_epoch > claimed_epoch;
        // The epoch of a sender without slots may come from a late UPDATE about its former shard.
        // Its new primary may never reach that epoch.
        if is_newer(successor) || (is_newer(sender) && self.nodes[sender].votes()) {
            let text = format!("Ignoring a stale message from node {}", self.nodes[sender].shown());
            self.log(Level::Debug, text);
            return false;
        }

        // Slots without an owner would lower the number of voters, and so the majority.
        if !self.nodes[successor].votes() && successor != self.me {
            self.make_primary(successor);
            self.nodes[successor].facts.config_epoch = claimed_epoch;
            for slot in self.nodes[sender].slots.clone().iter() {
                self.nodes.set_owner(slot, Some(successor));
            }
        }

        self.redirect_open_slots(sender, successor);
        self.clear_slots(sender);
        true
    }

    /// Points the slots that migrate to or from a node at that node's successor.
    fn redirect_open_slots(&mut self, from: Key, to: Key) {
        let marks = self.migrating.values_mut().chain(self.importing.values_mut());
        for key in marks.filter(|key| **key == from) {
            *key = to;
        }
    }

    /// Takes all slots from a node.
    pub(super) fn clear_slots(&mut self, key: Key) {
        for slot in self.nodes[key].slots.clone().iter() {
            self.nodes.set_owner(slot, None);
        }
    }

    /// Marks another node as a primary.
    pub(super) fn make_primary(&mut self, key: Key) {
        let old = self.primary_of(key);
        let node = &mut self.nodes[key];
        node.facts.is_replica = false;
        node.facts.primary = None;
        node.claim_epoch = None;
        // A failure from before the promotion would make its replicas depose a working primary.
        if node.failed_at.take().is_some() {
            node.facts.health = Health::Up;
            node.reports.clear();
        }
        self.lost_replica(old);
        self.changed();
    }

    /// Marks a node as a replica, of `primary` if that is known.
    fn make_replica(&mut self, key: Key, primary: Option<Key>) {
        let old = self.primary_of(key);
        let known = primary.map(|key| (self.nodes[key].facts.id, self.nodes[key].facts.shard));
        let facts = &mut self.nodes[key].facts;
        facts.is_replica = true;
        facts.primary = known.map(|(id, _)| id);
        facts.config_epoch = 0;
        if let Some((_, shard)) = known {
            facts.shard = shard;
        }
        self.lost_replica(old);
        if let Some(primary) = primary {
            self.nodes[primary].wants_replicas = true;
        }
        self.changed();
    }

    /// Disables replica migration to a primary whose last replica was removed deliberately.
    fn lost_replica(&mut self, primary: Option<Key>) {
        let Some(primary) = primary else { return };
        if self.nodes.replicas(&self.nodes[primary].facts.id).is_empty() {
            self.nodes[primary].wants_replicas = false;
        }
    }

    /// Copies the primary's shard ID to this replica. Gossip carries no shard ID, so a replica may
    /// join before it knows the right one.
    pub(super) fn adopt_shard(&mut self) {
        plant!(KeepFirstShard, return);
        let Some(primary) = self.my_primary() else { return };
        let theirs = &self.nodes[primary].facts;
        if theirs.is_replica || theirs.shard == self.my().facts.shard {
            return;
        }
        self.nodes[self.me].facts.shard = theirs.shard;
        self.changed();
        self.announce();
    }

    /// Makes this node a replica, by an operator's order or to help an orphaned primary.
    pub(super) fn follow_deliberately(&mut self, primary: Key) {
        self.follow(primary);
        if self.shard_change == ShardChange::Forced {
            self.shard_change = ShardChange::Deliberate;
        }
    }

    /// Makes this node a replica.
    pub(super) fn follow(&mut self, primary: Key) {
        debug_assert_ne!(primary, self.me);
        let was_primary = !self.my().facts.is_replica;
        if was_primary {
            self.clear_slots(self.me);
        }
        self.end_manual_failover();
        self.end_recovery();
        self.election.give_up();
        // `assign_role` must notify the server even if the new primary has the same address.
        let shard = self.my().facts.shard;
        self.make_replica(self.me, Some(primary));
        let text = format!("I am a replica of node {} now", self.nodes[primary].shown());
        self.log(Level::Notice, text);
        self.trace(|_| Trace::PrimaryAssigned);
        if shard != self.my().facts.shard {
            self.shard_change = ShardChange::Forced;
            // A replica keeps its open slots until a snapshot replaces its data. It may return to its
            // old shard first, and a partial synchronization would not bring them back.
            if was_primary {
                self.close_all_slots();
            }
        }
        self.announce();
    }
}
