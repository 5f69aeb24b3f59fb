//! Slots that this node has just imported, until their source has stopped claiming them.
//!
//! The target of a migration claims the slots with the highest epoch that it knows. The source may
//! raise its own epoch at the same moment, because it imports other slots or resolves a collision.
//! The old claim would then win, and the target would delete the only copy of the keys. So the
//! target answers such a claim with a new epoch.
//!
//! A new epoch covers all slots of this node. A primary that may have been replaced must not take
//! one. It completes no import, and keeps a contested slot in silence until it has rejoined.
//!
//! The defence ends after the node timeout. A slot that came key by key has no other copy, so its
//! time runs only after rejoining, and it survives a restart: nodes.conf lists it as importing.
//! Against the source of an atomic move, the defence lasts for as long as that node holds writes back.

use ochre_base::clock::MonoTime;
use ochre_base::plant;

use super::{Key, Machine, Unsaved};
use crate::SlotSet;
use crate::error::CommandError;
use crate::id::NodeId;
use crate::output::Level;

/// An imported slot that its source may still claim.
#[derive(Debug, Clone, Copy)]
pub(super) struct Acquired {
    source_shard: NodeId,
    /// The source, if the slot came key by key.
    pub(super) emptied_source: Option<NodeId>,
    until: MonoTime,
    /// The source of an atomic move, and the time until which it takes no write in the slot.
    paused_source: Option<(NodeId, MonoTime)>,
}

impl Machine {
    /// Checks that this node may claim imported slots now.
    pub(super) fn check_claim(&self) -> Result<(), CommandError> {
        if self.may_be_replaced() { Err(CommandError::NotRejoined) } else { Ok(()) }
    }

    /// Makes this node the owner of an imported slot. [`Machine::announce_acquired`] must follow.
    pub(super) fn acquire(&mut self, slot: u16) {
        let emptied = self.importing.remove(&slot);
        // A slot that this shard has already needs no defence, least of all against a successor.
        let is_foreign = |owner: &Key| self.nodes[*owner].facts.shard != self.my().facts.shard;
        if let Some(source) = emptied.or(self.nodes.owner(slot).filter(is_foreign)) {
            let emptied_source = emptied.map(|key| self.nodes[key].facts.id);
            let source_shard = self.nodes[source].facts.shard;
            let until = self.now + self.config.node_timeout;
            let paused_until = self.now + 2 * self.config.manual_failover_timeout;
            let paused_source =
                emptied.is_none().then_some((self.nodes[source].facts.id, paused_until));
            self.acquired
                .insert(slot, Acquired { source_shard, emptied_source, until, paused_source });
        }
        self.nodes.set_owner(slot, Some(self.me));
    }

    /// Announces this node's slot claims, and asks the sources of imported slots for their claims.
    pub(super) fn announce_acquired(&mut self) {
        self.epoch_changed();
        self.announce();
        let mut shards: Vec<NodeId> =
            self.acquired.values().map(|slot| slot.source_shard).collect();
        shards.dedup();
        for key in self.nodes.keys() {
            let facts = &self.nodes[key].facts;
            if !facts.is_replica && shards.contains(&facts.shard) {
                self.ping(key);
            }
        }
    }

    /// Stops protecting imported slots against the claims of `sender`, once it has released them.
    pub(super) fn review_acquired(&mut self, sender: Key, claims: &SlotSet) {
        let theirs = &self.nodes[sender].facts;
        let me = &self.nodes[self.me];
        let count = self.acquired.len();
        // While the source has the higher epoch, a delayed message with its old claim could still win.
        let is_final = theirs.config_epoch < me.facts.config_epoch;
        self.acquired.retain(|slot, acquired| {
            let is_released =
                is_final && acquired.source_shard == theirs.shard && !claims.contains(*slot);
            !is_released
        });
        if self.acquired.len() < count {
            self.unsaved = self.unsaved.max(Unsaved::Facts);
        }
    }

    /// Stops protecting imported slots against their source's claims, once the time limit has
    /// passed.
    pub(super) fn expire_acquired(&mut self) {
        let count = self.acquired.len();
        let is_away = count > 0 && self.may_be_replaced();
        self.acquired.retain(|slot, acquired| {
            if is_away && acquired.emptied_source.is_some() {
                acquired.until = self.now + self.config.node_timeout;
            }
            let is_paused = acquired.paused_source.is_some_and(|(_, until)| self.now <= until);
            (self.now <= acquired.until || is_paused) && self.nodes.owner(*slot) == Some(self.me)
        });
        if self.acquired.len() < count {
            self.unsaved = self.unsaved.max(Unsaved::Facts);
        }
    }

    /// Whether this node keeps a slot although `sender` claims it with a higher epoch.
    pub(super) fn defends(&self, slot: u16, sender: Key) -> bool {
        plant!(YieldImportedSlots, return false);
        plant!(KeepEpoch, return false);
        let theirs = &self.nodes[sender].facts;
        let is_from_sender = |acquired: &Acquired| match acquired.paused_source {
            // The source's successor may have taken writes by now.
            Some((source, _)) if self.now > acquired.until => source == theirs.id,
            _ => acquired.source_shard == theirs.shard,
        };
        self.acquired.get(&slot).is_some_and(is_from_sender)
            && self.nodes.owner(slot) == Some(self.me)
    }

    /// Claims imported slots again, with a higher epoch than their source.
    pub(super) fn claim_again(&mut self, source: Key) {
        if self.manual.is_some() || self.may_be_replaced() {
            return;
        }
        let text = format!(
            "Node {} still claims slots that it has migrated here",
            self.nodes[source].shown()
        );
        self.log(Level::Notice, text);
        self.take_new_epoch();
        self.announce_acquired();
    }
}
