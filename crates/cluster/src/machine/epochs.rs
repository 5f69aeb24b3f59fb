//! Epochs: versions of the claims to slots. A claim with a higher epoch wins.

use ochre_base::plant;

use super::{Key, Machine};
use crate::output::Level;
use crate::wire::Header;

impl Machine {
    /// Adopts the higher epochs of a message.
    pub(super) fn note_epochs(&mut self, sender: Key, header: &Header) {
        if header.current_epoch > self.current_epoch {
            self.current_epoch = header.current_epoch;
            self.epoch_changed();
        }
        let known = self.nodes[sender].facts.config_epoch;
        if header.primary.is_none() && header.config_epoch > known {
            self.nodes[sender].facts.config_epoch = header.config_epoch;
            self.changed();
            // An election for an epoch that is already taken cannot be won any more.
            if self.election.epoch.is_some_and(|epoch| epoch <= header.config_epoch) {
                self.election.give_up();
            }
        }
    }

    /// Resolves an epoch collision between primaries: the one with the smaller id takes a new
    /// epoch. So does a successor whose former primary returns with the same epoch.
    pub(super) fn resolve_epoch_collision(&mut self, sender: Key, header: &Header) {
        let me = &self.my().facts;
        let are_primaries = !me.is_replica && header.primary.is_none();
        if !are_primaries || header.config_epoch != me.config_epoch {
            return;
        }
        let is_former_primary = header.is_down && self.nodes[sender].facts.shard == me.shard;
        let is_my_turn = me.id < header.sender || is_former_primary;
        if !is_my_turn || self.may_be_replaced() {
            return;
        }
        self.current_epoch = self.current_epoch.saturating_add(1);
        let epoch = self.current_epoch;
        self.nodes[self.me].facts.config_epoch = epoch;
        self.epoch_changed();
        let text = format!(
            "WARNING: configEpoch collision with node {}. Updating my configEpoch to {epoch}",
            self.nodes[sender].shown()
        );
        self.log(Level::Verbose, text);
    }

    /// Takes a new epoch without a vote, unless this node's epoch is the highest already. Returns
    /// the new one.
    pub(super) fn bump_epoch(&mut self) -> Option<u64> {
        plant!(KeepEpoch, return None);
        let mine = self.my().facts.config_epoch;
        if mine != 0 && mine == self.highest_epoch() {
            return None;
        }
        self.take_new_epoch();
        Some(self.current_epoch)
    }

    fn highest_epoch(&self) -> u64 {
        self.nodes
            .iter()
            .map(|(_, node)| node.facts.config_epoch)
            .fold(self.current_epoch, u64::max)
    }

    /// Takes a new epoch without a vote.
    pub(super) fn take_new_epoch(&mut self) {
        self.current_epoch = self.highest_epoch().saturating_add(1);
        self.nodes[self.me].facts.config_epoch = self.current_epoch;
        self.epoch_changed();
        let text = format!("New configEpoch set to {}", self.current_epoch);
        self.log(Level::Notice, text);
    }
}
