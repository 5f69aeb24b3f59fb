//! Open slots on a primary and on its replicas. [`crate::setslot`] describes the steps of a move.
//!
//! Open slots belong to a shard, so they survive a failover at either end. A replica receives each
//! SETSLOT before its primary runs it. It opens and closes slots at once, but learns of new owners
//! from the bus. It applies a `NODE` step only if it takes over before that news arrives.

use ochre_base::plant;

use super::commands::Outcome;
use super::{Key, Machine};
use crate::input::Replicated;
use crate::output::{Answer, Level};
use crate::setslot::{Action, SetSlot};
use crate::wire::flags;

impl Machine {
    /// CLUSTER SETSLOT. `keys` is the number of keys in the slot.
    pub(super) fn set_slot(&mut self, args: &[&[u8]], keys: u64) -> Outcome {
        let (step, _) = SetSlot::parse(args)?;
        step.check(&self.view, keys)?;
        if step.action == Action::Node(self.my().facts.id)
            && self.importing.contains_key(&step.slot)
        {
            self.check_claim()?;
        }
        match step.action {
            Action::Node(id) => self.assign(step.slot, self.known(id.as_bytes())?),
            _ => self.mark(step),
        }
        Ok(Answer::Ok)
    }

    /// Applies what the primary has replicated.
    pub(super) fn apply_replicated(&mut self, replicated: Replicated) {
        if !self.my().facts.is_replica {
            return;
        }

        match replicated {
            Replicated::TakeOver { offset } => {
                self.log(Level::Notice, "Forced failover primary request accepted.".into());
                // An old order may come again from a backlog. A primary that has gone on since is
                // asked to pause first, so that nothing is lost.
                let is_current =
                    self.my_primary().is_some_and(|it| self.nodes[it].facts.offset <= offset);
                self.start_manual_failover(is_current);
            }
            Replicated::Step(step) => {
                plant!(ForgetOpenSlots, return);
                self.mark(step);
            }
            Replicated::Snapshot(open) => {
                plant!(ForgetOpenSlots, return);
                self.close_all_slots();
                for step in open {
                    self.mark(step);
                }
            }
        }
    }

    /// Sets or clears a slot's migrating or importing state. The change is deferred while the named
    /// node is unknown, or is not the owner yet.
    fn mark(&mut self, SetSlot { slot, action }: SetSlot) {
        self.deferred_steps.remove(&slot);
        let owner = self.nodes.owner(slot).map(|key| self.nodes[key].facts.id);
        match action {
            // A snapshot can bring the mark after the bus has told that the move is over.
            Action::Migrating(id)
                if self.is_in_my_shard(slot)
                    && let Some(target) = self.nodes.find(&id) =>
            {
                self.acquired.remove(&slot);
                self.migrating.insert(slot, target);
            }
            Action::Importing(id) if let Some(source) = self.nodes.find(&id) => {
                self.importing.insert(slot, source);
            }
            Action::Stable => self.close(slot),
            Action::Node(id) if owner == Some(id) => self.close(slot),
            _ => {
                self.deferred_steps.insert(slot, (action, self.now));
                return;
            }
        }
        self.changed();
    }

    fn is_in_my_shard(&self, slot: u16) -> bool {
        self.nodes
            .owner(slot)
            .is_some_and(|key| self.nodes[key].facts.shard == self.my().facts.shard)
            || self.nodes.owner(slot) == Some(self.my_shard_primary())
    }

    /// Applies the deferred SETSLOT commands that have become possible.
    pub(super) fn retry_deferred_steps(&mut self) {
        let heard_at = self.my_primary().and_then(|primary| self.nodes[primary].heard_at);
        for (slot, (action, since)) in std::mem::take(&mut self.deferred_steps) {
            let awaits_owner = match action {
                Action::Node(_) => true,
                Action::Migrating(_) => !self.is_in_my_shard(slot),
                Action::Importing(_) | Action::Stable => false,
            };
            // The bus would have confirmed the step by now, so the slot has moved again since.
            let is_outdated =
                awaits_owner && heard_at.is_some_and(|at| at - since > self.config.node_timeout);
            self.mark(SetSlot { slot, action: if is_outdated { Action::Stable } else { action } });
            self.deferred_steps.entry(slot).and_modify(|(_, arrival)| *arrival = since);
        }
    }

    /// Completes the moves that the former primary `old` was completing. This node has its slots already.
    pub(super) fn inherit_open_slots(&mut self, old: Key) {
        for (slot, (action, _)) in std::mem::take(&mut self.deferred_steps) {
            let Action::Node(id) = action else { continue };
            let Some(to) = self.nodes.find(&id) else { continue };
            let Some(from) = self.nodes.owner(slot) else { continue };
            if to == old && self.importing.get(&slot) == Some(&from) {
                self.nodes.set_owner(slot, Some(self.me));
            } else if from == self.me && self.migrating.get(&slot) == Some(&to) {
                self.nodes.set_owner(slot, Some(to));
            }
        }
        let mine = &self.nodes[self.me].slots;
        self.migrating.retain(|slot, _| mine.contains(*slot));
        self.importing.retain(|slot, _| !mine.contains(*slot));
    }

    /// Updates the migrating and importing slots after a heartbeat from `sender`.
    pub(super) fn review_open_slots(&mut self, sender: Key) {
        // Redis does not replicate SETSLOT, so nothing else would close the slots of its replica.
        let is_redis = self.nodes[sender].capabilities & flags::LIGHT_PUBLISH == 0;
        if is_redis && self.my_primary() == Some(sender) {
            self.close_all_slots();
        }
        let new = &self.nodes[sender].facts;
        let mut has_changed = false;
        for other_end in self.migrating.values_mut().chain(self.importing.values_mut()) {
            let old = &self.nodes[*other_end].facts;
            let is_newer = new.shard == old.shard && new.config_epoch > old.config_epoch;
            if is_newer && !new.is_replica && !self.nodes[*other_end].votes() {
                *other_end = sender;
                has_changed = true;
            }
        }
        if has_changed {
            self.changed();
        }
    }

    /// Clears a slot's migrating or importing state.
    fn close(&mut self, slot: u16) {
        self.migrating.remove(&slot);
        self.importing.remove(&slot);
    }

    /// Clears the migrating and importing state of all slots.
    pub(super) fn close_all_slots(&mut self) {
        if !self.migrating.is_empty() || !self.importing.is_empty() {
            self.changed();
        }
        self.migrating.clear();
        self.importing.clear();
        self.deferred_steps.clear();
    }

    fn assign(&mut self, slot: u16, owner: Key) {
        let was_mine = self.nodes.owner(slot) == Some(self.me);
        self.migrating.remove(&slot);
        self.changed();
        if owner == self.me && self.importing.contains_key(&slot) {
            self.acquire(slot);
            // The claim must beat the source's, and no election raises the epoch.
            self.bump_epoch();
            self.announce_acquired();
            return;
        }
        self.nodes.set_owner(slot, Some(owner));
        let is_empty = self.my().slots.is_empty();
        if was_mine && owner != self.me && is_empty && self.config.allow_replica_migration {
            let text = format!(
                "Last slot migrated. Reconfiguring myself as a replica of node {}",
                self.nodes[owner].shown()
            );
            self.log(Level::Notice, text);
            self.follow(owner);
        }
    }
}
