//! Failure detection: a node that does not answer is suspected, and failed once a majority of the voting primaries
//! suspects it.
//!
//! A primary that suspects another one immediately notifies the suspect's replicas, so that they
//! can confirm the failure and start an election without waiting for the next heartbeats.

use ochre_base::clock::{Millis, MonoTime};
use ochre_base::plant;
use ochre_base::trace::Trace;

use super::{Key, Machine};
use crate::output::Level;
use crate::view::Health;
use crate::wire::Body;

impl Machine {
    /// Milliseconds since the oldest unanswered PING, or since the node's last message if that is
    /// later.
    fn silence(&self, key: Key) -> Option<Millis> {
        let node = &self.nodes[key];
        let since = node.ping_sent?.max(node.heard_at.unwrap_or(MonoTime::MIN));
        Some(self.now - since)
    }

    /// Suspects a node that has been silent for the node timeout.
    pub(super) fn suspect_if_silent(&mut self, key: Key) {
        let timeout = self.config.node_timeout;
        if !self.nodes[key].is_up() || self.silence(key).is_none_or(|silence| silence <= timeout) {
            return;
        }
        self.nodes[key].facts.health = Health::Suspected;
        self.is_view_stale = true;
        let text = format!("*** NODE {} possibly failing", self.nodes[key].shown());
        self.log(Level::Debug, text);
        self.check_failure_quorum(key);
        if self.my().votes() && self.nodes[key].votes() && !self.nodes[key].is_failed() {
            let replicas = self.nodes.replicas(&self.nodes[key].facts.id);
            self.announce_to(replicas);
        }
    }

    /// Drops failure reports that were not repeated for twice the node timeout.
    pub(super) fn drop_old_reports(&mut self, key: Key) {
        plant!(ReportsNeverAge, return);
        let oldest = self.now - 2 * self.config.node_timeout;
        self.nodes[key].reports.retain(|_, at| *at >= oldest);
    }

    /// Marks a suspected node as failed if a majority of the voting primaries cannot reach it, and
    /// broadcasts FAIL.
    pub(super) fn check_failure_quorum(&mut self, key: Key) {
        if self.nodes[key].facts.health != Health::Suspected {
            return;
        }
        self.drop_old_reports(key);
        // A reporter may have lost its slots since.
        let voters = self.nodes[key].reports.keys().filter(|key| self.nodes[**key].votes()).count();
        let mine = usize::from(self.my().votes());
        let mut has_quorum = voters + mine >= self.majority();
        plant!(CountReplicas, has_quorum = true);
        if !has_quorum {
            return;
        }
        let text = format!("Marking node {} as failing (quorum reached).", self.nodes[key].shown());
        self.log(Level::Notice, text);
        self.trace(|this| Trace::FailureQuorum { host: this.nodes[key].facts.ip.clone() });
        self.fail(key);
        let id = self.nodes[key].facts.id;
        self.send_to_all(Body::Fail(id), 0);
    }

    /// Handles a FAIL message.
    pub(super) fn handle_fail(&mut self, sender: Key, key: Key) {
        if key == sender {
            self.nodes[key].yielded_at = Some(self.now);
        }
        if key == self.me || self.nodes[key].is_failed() {
            return;
        }
        let text = format!(
            "FAIL message received from {} about {}",
            self.nodes[sender].shown(),
            self.nodes[key].shown()
        );
        self.log(Level::Notice, text);
        self.fail(key);
    }

    fn fail(&mut self, key: Key) {
        let now = self.now;
        let node = &mut self.nodes[key];
        node.facts.health = Health::Failed;
        node.failed_at = Some(now);
        node.witnesses.clear();
        self.trace(|this| Trace::MarkedFailed { host: this.nodes[key].facts.ip.clone() });
        self.changed();
        self.plan_if_outranked(key);
    }

    /// Takes note that `sender` reaches a node. A failed primary that a majority reaches again is only
    /// suspected. No failover will replace it, so this node would stay down for want of one route.
    pub(super) fn add_witness(&mut self, sender: Key, key: Key) {
        let node = &self.nodes[key];
        let is_old = node.failed_at.is_some_and(|at| self.now - at > 2 * self.config.node_timeout);
        if !is_old || !node.votes() || sender == key {
            return;
        }

        // The primary itself belongs to that majority.
        self.nodes[key].witnesses.insert(sender);
        let voters = self.nodes[key].witnesses.iter().filter(|it| self.nodes[**it].votes()).count();
        let is_silent = self.silence(key).is_some_and(|ms| ms > self.config.node_timeout);
        if voters == 0 || voters + 1 < self.majority() || !is_silent {
            return;
        }

        let node = &mut self.nodes[key];
        node.facts.health = Health::Suspected;
        node.failed_at = None;
        node.reports.clear();

        let text = format!("Clear FAIL state for node {}: most primaries reach it.", node.shown());
        self.log(Level::Notice, text);
        self.changed();
    }

    /// Handles a PONG: clears the suspicion, and possibly the failure.
    pub(super) fn recover(&mut self, key: Key) {
        let node = &self.nodes[key];
        let reason = match node.facts.health {
            Health::Up => return,
            Health::Suspected => None,
            Health::Failed if !node.votes() => {
                let kind = if node.facts.is_replica { "replica" } else { "master without slots" };
                Some(format!("{kind} is reachable again."))
            }
            // No replica has taken its slots in this time, so none will.
            Health::Failed => {
                let timeout = 2 * self.config.node_timeout;
                if node.failed_at.is_some_and(|at| self.now - at <= timeout) {
                    return;
                }
                Some("is reachable again and nobody is serving its slots after some time.".into())
            }
        };

        if let Some(reason) = reason {
            let text = format!("Clear FAIL state for node {}: {reason}", node.shown());
            self.log(Level::Notice, text);
        }

        let node = &mut self.nodes[key];
        node.facts.health = Health::Up;
        node.facts.is_reported_up = false;
        node.failed_at = None;
        self.changed();
    }
}
