//! Replica migration: a primary without a working replica gets one from a primary that has the most.

use ochre_base::clock::{Millis, MonoTime};
use ochre_base::plant;
use ochre_base::trace::Trace;

use super::{Key, Machine};
use crate::output::Level;

/// Delay before a replica migrates to an orphaned primary, in milliseconds. The primary's own
/// replica may return meanwhile.
const ORPHAN_DELAY: Millis = 5000;
/// Time without migration after `min-sync-replicas` was switched off, in milliseconds. An operator who
/// restarts a group switches it on again, and the new group needs all replicas of the shard.
const REGROUP_DELAY: Millis = 600_000;

impl Machine {
    /// Records when each primary with slots lost its last working replica.
    pub(super) fn watch_orphans(&mut self) {
        if self.config.is_synchronous {
            self.synchronous_at = Some(self.now);
        }

        let working = self.nodes.working_replicas();
        for key in self.nodes.keys() {
            let node = &mut self.nodes[key];
            let is_orphan = working[usize::from(key)] == 0
                && node.wants_replicas
                && node.votes()
                && node.is_up();
            node.orphaned_at = is_orphan.then(|| node.orphaned_at.unwrap_or(self.now));
        }
    }

    /// Becomes a replica of an orphaned primary, if this replica is the chosen candidate.
    pub(super) fn consider_migration(&mut self) {
        let is_old = |at: MonoTime| self.now - at > ORPHAN_DELAY;
        let orphan = self.nodes.iter().find(|(_, node)| node.orphaned_at.is_some_and(is_old));
        let Some((orphan, _)) = orphan else { return };
        let Some(mine) = self.my_primary() else { return };
        let may_regroup = self.synchronous_at.is_some_and(|at| self.now - at < REGROUP_DELAY);
        if !self.is_ok || !self.config.allow_replica_migration || may_regroup {
            return;
        }

        let working = self.nodes.working_replicas();
        let replicas = |key: Key| working[usize::from(key)];
        let keys = self.nodes.keys();
        let most = keys.iter().map(|key| replicas(*key)).max().unwrap_or(0);
        if most < 2 || replicas(mine) < most || most <= self.config.migration_barrier as usize {
            return;
        }

        // A replica that lacks data announces the offset 0. It cannot stand in for one that leaves.
        let has_data = |key: Key| {
            let offset =
                if key == self.me { self.facts.offset } else { self.nodes[key].facts.offset };
            plant!(LeaveDivergedBehind, return self.nodes[key].is_up());
            self.nodes[key].is_up() && offset > 0
        };
        let can_be_spared = |key: Key, primary: Key| {
            let siblings = self.nodes.replicas(&self.nodes[primary].facts.id);
            let sound = siblings.into_iter().filter(|it| has_data(*it)).count();
            !has_data(key) || sound > self.config.migration_barrier as usize
        };

        // All replicas compute the same candidate: the one with the smallest id.
        let is_candidate = |key: &Key| {
            let primary = self.primary_of(*key);
            self.nodes[*key].is_up()
                && primary.is_some_and(|primary| {
                    replicas(primary) == most && can_be_spared(*key, primary)
                })
        };

        if keys.into_iter().find(is_candidate) == Some(self.me) {
            let text = format!("Migrating to orphaned primary {}", self.nodes[orphan].shown());
            self.log(Level::Notice, text);
            self.trace(|_| Trace::ReplicaMigrates);
            self.follow_deliberately(orphan);
        }
    }
}
