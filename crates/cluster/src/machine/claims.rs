//! Ownership of slots: claims in headers and UPDATE messages, and whether the cluster can serve.

use ochre_base::clock::{Millis, MonoTime};
use ochre_base::plant;
use ochre_base::trace::Trace;

use super::{Key, Machine, Node, WARM_UP};
use crate::id::NodeId;
use crate::output::{Level, Output};
use crate::setslot::Action;
use crate::wire::{Body, Header, flags};
use crate::{SLOTS, SlotSet};

/// Bounds of the delay before a primary serves again after a minority partition, in milliseconds.
const REJOIN_MIN: Millis = 500;
const REJOIN_MAX: Millis = 5000;

impl Machine {
    /// Applies a header's slot claims: the sender's, or its primary's.
    pub(super) fn take_claims_of(&mut self, sender: Key, header: &Header) {
        let claimant = match header.primary {
            None => sender,
            Some(id) => match self.nodes.find(&id) {
                Some(primary) => primary,
                None => return,
            },
        };
        if header.primary.is_none() {
            self.nodes[sender].claim_epoch = Some(header.config_epoch);
            self.review_acquired(sender, &header.slots);
            self.drop_confirmed(sender, &header.slots);
        }
        // The usual heartbeat changes nothing, and is spared the pass over all slots.
        if header.slots == self.nodes[claimant].slots
            && !header.slots.intersects(&self.nodes.unclaimed)
        {
            return;
        }
        if header.primary.is_none() {
            self.take_claims(sender, header.config_epoch, &header.slots);
        }
        self.update_stale_sender(sender, header);
    }

    /// Asks the other primaries for their slot claims after a promotion. Hidden keys of an
    /// interrupted migration stay until another node confirms that it owns their slots. They are
    /// the only copy if the former primary `old` took those slots just before it failed.
    pub(super) fn ask_for_claims(&mut self, old: Key) {
        // Redis does not replicate SETSLOT, so its replica cannot tell imported keys from leftovers.
        if self.nodes[old].capabilities & flags::LIGHT_PUBLISH == 0 {
            return;
        }
        self.unconfirmed =
            (0..SLOTS as u16).filter(|slot| !self.my().slots.contains(*slot)).collect();
        for key in self.nodes.keys() {
            if key != self.me && self.nodes[key].votes() {
                self.ping(key);
            }
        }
    }

    fn drop_confirmed(&mut self, owner: Key, claims: &SlotSet) {
        if self.my().facts.is_replica || !self.unconfirmed.intersects(claims) {
            return;
        }
        let mut foreign = SlotSet::default();
        for slot in claims.iter().filter(|slot| self.nodes.owner(*slot) == Some(owner)) {
            if self.unconfirmed.contains(slot)
                && !self.importing.contains_key(&slot)
                && !self.deferred_steps.contains_key(&slot)
            {
                foreign.insert(slot);
            }
            self.unconfirmed.remove(slot);
        }
        self.out.push(Output::DropSlots(foreign.ranges()));
        self.is_view_stale = true;
    }

    /// Sends an UPDATE if the sender claims a slot that has a newer claim.
    pub(super) fn update_stale_sender(&mut self, sender: Key, header: &Header) {
        let newer = |slot: u16| {
            let owner = self.nodes.owner(slot).filter(|owner| *owner != sender)?;
            (self.nodes[owner].facts.config_epoch > header.config_epoch).then_some(owner)
        };
        let Some(owner) = header.slots.iter().find_map(newer) else { return };
        let text = format!(
            "Node {} has old slots configuration, sending an UPDATE message about {}",
            self.nodes[sender].shown(),
            self.nodes[owner].shown()
        );
        self.log(Level::Verbose, text);
        self.send_update(sender, owner);
    }

    /// Tells a node of the claims of another.
    ///
    /// A node of another shard deletes the keys of the slots that it loses, so it is told only what
    /// the owner has claimed in its present epoch. An epoch can arrive without the claims: from the
    /// former primary, in a message that is no heartbeat, or from nodes.conf. The slots beside it
    /// may have moved on.
    pub(super) fn send_update(&mut self, to: Key, about: Key) {
        let node = &self.nodes[about];
        let is_first_hand = about == self.me || node.claim_epoch == Some(node.facts.config_epoch);
        if !is_first_hand && node.facts.shard != self.nodes[to].facts.shard {
            return;
        }
        let mut slots = node.slots.clone();
        for slot in self.nodes.unclaimed.iter() {
            slots.remove(slot);
        }
        let config_epoch = node.facts.config_epoch;
        let id = node.facts.id;
        self.send_to(to, Body::Update { config_epoch, id, slots }, 0);
    }

    /// Handles an UPDATE message, which carries a third node's slot claims.
    pub(super) fn take_update(&mut self, epoch: u64, id: &NodeId, slots: &SlotSet) {
        let Some(key) = self.nodes.find(id).filter(|key| *key != self.me) else { return };
        if self.nodes[key].facts.config_epoch >= epoch {
            return;
        }
        if self.nodes[key].facts.is_replica {
            self.make_primary(key);
        }
        self.nodes[key].facts.config_epoch = epoch;
        self.changed();
        self.take_claims(key, epoch, slots);
    }

    /// Assigns a primary each claimed slot for which its claim is the newest.
    fn take_claims(&mut self, sender: Key, epoch: u64, claims: &SlotSet) {
        let my_primary = self.my_shard_primary();
        let replaces_group_primary = self.config.is_synchronous && self.is_successor(sender, epoch);
        let mut lost = SlotSet::default();
        let mut finished = false;
        let mut defended = false;

        for slot in 0..SLOTS as u16 {
            let owner = self.nodes.owner(slot);
            let is_claimed = claims.contains(slot);
            if owner == Some(sender) {
                if is_claimed {
                    self.nodes.unclaimed.remove(slot);
                } else if self.may_finish_import(slot, sender) {
                    // The source has released a slot that this node was importing.
                    self.importing.remove(&slot);
                    self.nodes.set_owner(slot, Some(self.me));
                    finished = true;
                } else {
                    self.nodes.unclaimed.insert(slot);
                }
                continue;
            }

            if !is_claimed || !self.claim_wins(slot, epoch) {
                continue;
            }
            if self.defends(slot, sender) {
                defended = true;
                continue;
            }

            if owner == Some(my_primary) {
                lost.insert(slot);
            }
            self.hand_over(slot, sender);
        }

        if defended {
            self.claim_again(sender);
        }

        if finished {
            self.log(
                Level::Notice,
                "The source node no longer claims the slots being imported".into(),
            );
            self.bump_epoch();
            self.changed();
            self.announce();
        }

        if lost.is_empty() {
            return;
        }

        // A group has one primary. Its successor may have missed a slot on the bus, and finds that in
        // the membership. No other member may keep that slot, or be elected for it.
        if replaces_group_primary && !self.nodes[my_primary].slots.is_empty() {
            self.acquired.clear();
            return self.follow(sender);
        }
        self.handle_lost_slots(sender, my_primary, &lost);
    }

    /// Whether a claim with this epoch is the first of a new primary of this node's shard.
    fn is_successor(&self, sender: Key, epoch: u64) -> bool {
        let node = &self.nodes[sender];
        node.facts.shard == self.my().facts.shard
            && node.slots.is_empty()
            && epoch > self.nodes[self.my_shard_primary()].facts.config_epoch
    }

    /// Whether this node imports a slot from `source`, and may claim it now.
    fn may_finish_import(&self, slot: u16, source: Key) -> bool {
        self.importing.get(&slot) == Some(&source)
            && !self.my().facts.is_replica
            && !self.may_be_replaced()
    }

    /// Whether a claim with this epoch wins a slot.
    fn claim_wins(&self, slot: u16, epoch: u64) -> bool {
        plant!(TrustOldClaims, return true);
        let Some(owner) = self.nodes.owner(slot) else { return true };
        self.nodes.unclaimed.contains(slot) || self.nodes[owner].facts.config_epoch < epoch
    }

    fn hand_over(&mut self, slot: u16, to: Key) {
        let shard = self.nodes[to].facts.shard;
        if shard != self.my().facts.shard {
            self.migrating.remove(&slot);
        }
        if let Some((Action::Node(_), _)) = self.deferred_steps.get(&slot) {
            self.deferred_steps.remove(&slot);
        }
        // The import continues from the source's successor, but ends if another shard takes the
        // slot. It also ends if this shard does, which the source may have joined by now.
        if let Some(source) = self.importing.get(&slot).copied() {
            if self.nodes[source].facts.shard == shard && shard != self.my().facts.shard {
                self.importing.insert(slot, to);
            } else {
                self.importing.remove(&slot);
            }
        }
        if self.nodes[to].slots.is_empty() && self.others_have_replicas(to) {
            self.nodes[to].wants_replicas = true;
        }
        self.nodes.set_owner(slot, Some(to));
        self.changed();
    }

    /// Whether other primaries have replicas that could migrate to this primary.
    pub(super) fn others_have_replicas(&self, key: Key) -> bool {
        let id = self.nodes[key].facts.id;
        self.nodes.iter().any(|(_, node)| node.facts.primary.is_some_and(|primary| primary != id))
    }

    /// Handles the loss of this shard's slots to another primary.
    fn handle_lost_slots(&mut self, mut to: Key, my_primary: Key, lost: &SlotSet) {
        let mut is_same_shard = self.nodes[to].facts.shard == self.my().facts.shard;
        if is_same_shard {
            // The successor may have moved these slots on.
            self.acquired.clear();
        }

        let is_empty = self.nodes[my_primary].slots.is_empty();
        // The last slot may have gone from a successor to another shard.
        let shard = self.my().facts.shard;
        let new_primary =
            self.nodes.iter().find(|(_, node)| node.votes() && node.facts.shard == shard);
        if is_empty
            && !is_same_shard
            && let Some((successor, _)) = new_primary
        {
            to = successor;
            is_same_shard = true;
        }

        if is_empty && to != self.me && (self.config.allow_replica_migration || is_same_shard) {
            let text = format!(
                "Configuration change detected. Reconfiguring myself as a replica of node {}",
                self.nodes[to].shown()
            );
            self.log(Level::Notice, text);
            self.follow(to);
            return;
        }

        if my_primary == self.me {
            if is_empty {
                self.log(
                    Level::Notice,
                    "My last slot was migrated. I am now an empty primary".into(),
                );
            }

            let first = lost.iter().next().unwrap_or_default();
            let owner = self.nodes[to].shown();
            let count = lost.len();
            let text = format!(
                "Node {owner} took {count} slot(s), starting with {first}. Deleting any keys left in them"
            );
            self.log(Level::Notice, text);
            self.out.push(Output::DropSlots(lost.ranges()));
        }
    }

    /// Decides whether the cluster can serve.
    pub(super) fn update_state(&mut self) {
        let is_ok = self.can_serve();
        if is_ok == self.is_ok {
            return;
        }
        if is_ok && !self.my().facts.is_replica && self.is_rejoining() {
            return;
        }
        self.is_ok = is_ok;
        self.is_view_stale = true;
        let state = if is_ok { "ok" } else { "fail" };
        self.log(Level::Notice, format!("Cluster state changed: {state}"));
    }

    /// Whether this node has started or left a minority too recently to know of all changes.
    fn is_rejoining(&self) -> bool {
        let delay = self.config.node_timeout.clamp(REJOIN_MIN, REJOIN_MAX);
        self.now - self.started_at < WARM_UP
            || self.recovery.is_some()
            || self.minority_at.is_some_and(|at| self.now - at < delay)
    }

    /// Whether a replica may have taken over without this primary's knowledge. If so, this primary
    /// must not raise its epoch: that would take the slots back and lose the successor's writes.
    pub(super) fn may_be_replaced(&self) -> bool {
        let shard = self.my().facts.shard;
        self.my().votes()
            && (self.lease() < self.now || (!self.is_ok && self.is_rejoining()))
            && self.nodes.iter().any(|(key, node)| key != self.me && node.facts.shard == shard)
    }

    fn can_serve(&mut self) -> bool {
        if self.lease() < self.now {
            let was_in_majority = self.minority_at.is_none_or(|at| self.now - at > REJOIN_MIN);
            if self.is_ok || (was_in_majority && self.now - self.started_at >= WARM_UP) {
                self.log(Level::Notice, "I am part of a minority partition.".into());
                self.trace(|_| Trace::InMinority);
            }

            // A node that has just started waits for `WARM_UP` instead. If it meets no other node
            // in that time it has to wait afterwards, too: a successor may have been elected.
            let is_new = self.now - self.started_at < WARM_UP;
            if self.is_ok || self.minority_at.is_some() || !is_new {
                self.minority_at = Some(self.now);
            }
            return false;
        }

        if !self.config.require_full_coverage {
            return true;
        }

        let serving = self.nodes.iter().filter(|(_, node)| node.votes() && !node.is_failed());
        let is_covered = serving.map(|(_, node)| node.slots.len()).sum::<usize>() == SLOTS;
        if self.is_ok && !is_covered {
            let text = "At least one hash slot is not served by any available node.";
            self.log(Level::Warning, text.into());
        }
        is_covered
    }

    /// Time until which this node may serve if no further message comes, in milliseconds of the monotonic clock.
    ///
    /// By then a majority of the voting primaries has been silent for the node timeout. A suspicion
    /// takes longer, since it needs a PING without an answer, and a majority on the other side may
    /// have elected a successor meanwhile. For the same reason nodes that were not heard since the
    /// start do not count. A server that was stopped (SIGSTOP) finds its lease expired before it
    /// reads any new message.
    pub fn lease(&self) -> MonoTime {
        plant!(ServeInMinority, return MonoTime::MAX);
        let timeout = self.config.node_timeout.max(REJOIN_MIN);
        let good_until = |key: Key, node: &Node| match node.heard_at {
            _ if key == self.me => MonoTime::MAX,
            // A replica accepts no writes, so a PONG that gossip reports is sufficient.
            Some(at) if node.is_up() && self.my().facts.is_replica => {
                at.max(node.pong_at.unwrap_or(at)) + timeout
            }
            Some(at) if node.is_up() => at + timeout,
            _ => MonoTime::MIN,
        };
        let voting = self.nodes.iter().filter(|(_, node)| node.votes());
        let mut ends: Vec<MonoTime> = voting.map(|(key, node)| good_until(key, node)).collect();
        // In descending order, the middle entry is the last time that a majority reaches.
        ends.sort_unstable_by(|a, b| b.cmp(a));
        ends.get(ends.len() / 2).copied().unwrap_or(MonoTime::MAX)
    }
}
