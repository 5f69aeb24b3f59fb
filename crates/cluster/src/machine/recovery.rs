//! A primary that has restarted may lack writes that its replicas have. It must not serve them its
//! older data, so it first hears from them.
//!
//! ```text
//! start ── data from an AOF, or no replica has more ──────────────────────> serves
//!   └───── a replica has more: reports itself as failed ── loses its slots ─> follows
//! ```
//!
//! The report is an ordinary FAIL message, so replicas of Redis and Valkey hold their election too.
//! Both waits are bounded. If no replica takes over in time, this node serves what it has.

use ochre_base::clock::Millis;

use super::{Machine, WARM_UP};
use crate::mutation::Mutation;
use crate::output::Level;
use crate::wire::Body;

/// Time between two reports of this node's failure, in milliseconds.
const REPORT_PERIOD: Millis = 500;
/// Least time for an election, in milliseconds. It allows a second attempt with a short node timeout.
const ELECTION_MIN: Millis = 10_000;

/// The state of a restarted primary that does not serve yet.
#[derive(Debug, Clone, Copy)]
pub(super) enum Recovery {
    /// The node waits for the offsets of its replicas.
    Listening,
    /// The node waits for a replica to take over.
    Yielding { until: Millis, reported_at: Millis },
}

impl Machine {
    /// Advances the recovery. Called at each tick.
    pub(super) fn tick_recovery(&mut self) {
        let Some(recovery) = self.recovery else { return };
        let is_needed = self.my().votes() && !self.has(Mutation::TrustEmptyStart);
        let Some(loaded) = self.facts.loaded_up_to.filter(|_| is_needed) else {
            return self.end_recovery();
        };
        let (age, timeout) = (self.now - self.started_at, self.config.node_timeout);
        let replicas = self.nodes.replicas(&self.my().facts.id);
        let heard =
            replicas.iter().map(|key| &self.nodes[*key]).filter(|node| node.heard_at.is_some());
        // The configuration file may not have known of a new replica yet.
        let knows_roles = age > WARM_UP
            || self.nodes.iter().all(|(key, node)| key == self.me || node.heard_at.is_some());
        let has_heard_all = knows_roles && heard.clone().count() == replicas.len();
        let best = heard.filter(|node| !node.facts.no_failover).map(|node| node.facts.offset).max();
        match recovery {
            // Before the warm-up ends, this node would not vote.
            Recovery::Listening if best > Some(loaded) && age < WARM_UP => {}
            Recovery::Listening if best > Some(loaded) => {
                let text = format!(
                    "This node has restarted with data up to offset {loaded}, and a replica has more. \
                     Asking the replicas to take over."
                );
                self.log(Level::Warning, text);
                self.report_own_failure(self.now + (2 * timeout).max(ELECTION_MIN));
            }
            Recovery::Listening if has_heard_all || age > timeout.max(WARM_UP) => {
                self.end_recovery();
            }
            Recovery::Listening => {}
            Recovery::Yielding { until, .. } if self.now > until => {
                let text =
                    "No replica has taken over. This node serves the data that it has loaded.";
                self.log(Level::Warning, text.into());
                self.end_recovery();
            }
            Recovery::Yielding { until, reported_at }
                if self.now - reported_at >= REPORT_PERIOD =>
            {
                self.report_own_failure(until);
            }
            Recovery::Yielding { .. } => {}
        }
    }

    fn report_own_failure(&mut self, until: Millis) {
        self.recovery = Some(Recovery::Yielding { until, reported_at: self.now });
        self.send_to_all(Body::Fail(self.my().facts.id), 0);
    }

    pub(super) fn end_recovery(&mut self) {
        self.is_view_stale |= self.recovery.take().is_some();
    }
}
