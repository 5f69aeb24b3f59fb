//! Checks that all nodes converge.

use std::sync::Arc;

use ochre_cluster::View;
use ochre_cluster::view::NO_OWNER;

use super::{DATA_TICK, SETTLE, STABLE, World, node_at};
use crate::NodeId;

impl World {
    /// Records which nodes reach a majority.
    pub(super) fn look_around(&mut self) {
        let now = self.now();
        for node in 0..self.nodes.len() {
            let Some(machine) = self.nodes[node].machine.as_ref().filter(|_| self.is_awake(node))
            else {
                continue;
            };
            let view = machine.view();
            let voting =
                view.nodes.iter().filter(|node| !node.is_replica && !node.ranges.is_empty());
            let voting: Vec<NodeId> = voting.filter_map(|node| node_at(&node.ip)).collect();
            let reached =
                |other: &&NodeId| self.is_awake(**other) && self.net.reaches(node, **other);
            let reached = voting.iter().filter(reached).count();
            if reached > voting.len() / 2 {
                self.nodes[node].majority_at = now;
            }
        }
    }

    /// Checks for convergence. Returns true once agreement is stable or the deadline has passed.
    pub(super) fn look_for_agreement(&mut self) -> bool {
        let now = self.now();
        if now <= self.last_fault_end || !self.moves.is_empty() || now % 500 >= DATA_TICK {
            return false;
        }
        match self.disagreement() {
            None => {
                let since = *self.agreed_since.get_or_insert(now);
                if now - since >= STABLE {
                    self.check_data();
                    return true;
                }
            }
            Some(what) => {
                self.agreed_since = None;
                if now > self.last_fault_end + SETTLE {
                    self.seen.broken("C7", now, what);
                    return true;
                }
            }
        }
        false
    }

    fn disagreement(&self) -> Option<String> {
        let views: Vec<Arc<View>> =
            self.nodes.iter().filter_map(|node| Some(node.machine.as_ref()?.view())).collect();
        if views.len() < self.nodes.len() {
            return Some("a node is down".into());
        }
        let owners = |view: &View| -> Vec<Option<ochre_cluster::NodeId>> {
            (0..ochre_cluster::SLOTS as u16)
                .map(|slot| view.owner(slot).map(|node| node.id))
                .collect()
        };
        let first = owners(&views[0]);
        for (node, view) in views.iter().enumerate() {
            if !view.is_ok {
                return Some(format!("node {node} does not serve"));
            }
            if view.owners.contains(&NO_OWNER) {
                return Some(format!("node {node} knows a slot without an owner"));
            }
            if view.owners != views[0].owners && owners(view) != first {
                return Some(format!("nodes 0 and {node} disagree about owners"));
            }
            let roles = |view: &View| -> Vec<_> {
                view.nodes.iter().map(|node| (node.id, node.primary)).collect()
            };
            if roles(view) != roles(&views[0]) {
                return Some(format!("nodes 0 and {node} disagree about roles"));
            }
            let follows = view.my_primary().and_then(|primary| node_at(&primary.ip));
            if self.nodes[node].data.follows != follows {
                return Some(format!("node {node} does not replicate from its primary"));
            }
            if view.my_primary().is_some_and(|primary| primary.is_replica) {
                return Some(format!("node {node} follows a replica"));
            }
        }
        let primaries = views[0].nodes.iter().filter(|node| !node.is_replica);
        let mut epochs: Vec<u64> = primaries.map(|node| node.config_epoch).collect();
        epochs.sort_unstable();
        let is_double = epochs.windows(2).any(|pair| pair[0] == pair[1]);
        is_double.then(|| format!("two primaries have the same epoch: {epochs:?}"))
    }
}
