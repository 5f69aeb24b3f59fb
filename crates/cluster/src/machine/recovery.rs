//! A primary that has restarted may lack writes that its replicas have. It must not serve them its
//! older data, so it first hears from them.
//!
//! ```text
//! start ── no replica is ahead ───────────────────────────────────────────> serves
//!   └───── a replica is ahead: reports itself as failed ── loses its slots ─> follows
//! ```
//!
//! The report is an ordinary FAIL message, so replicas of Redis and Valkey hold their election too.
//! The server decides who is ahead, and bounds the wait for a failover. A silent replica delays
//! nothing beyond the warm-up that every primary has. If it proves to be ahead later, this node
//! yields then.

use ochre_base::clock::{Millis, MonoTime};
use ochre_base::plant;

use super::{Key, Machine, WARM_UP};
use crate::output::Level;
use crate::wire::Body;

/// Time between two reports of this node's failure, in milliseconds.
const REPORT_PERIOD: Millis = 500;

/// The state of a restarted primary that does not serve yet.
#[derive(Debug, Clone, Copy)]
pub(super) enum Recovery {
    /// The node waits for the offsets of its replicas.
    Listening,
    /// The node waits for a replica to take over.
    Yielding { reported_at: MonoTime },
}

impl Machine {
    /// Advances the recovery. Called at each tick.
    pub(super) fn tick_recovery(&mut self) {
        plant!(TrustEmptyStart, return self.end_recovery());
        if !self.my().votes() {
            return self.end_recovery();
        }
        if self.facts.awaits_failover {
            return self.yield_slots();
        }
        match self.recovery {
            Some(Recovery::Listening) if self.has_listened() => self.end_recovery(),
            Some(Recovery::Yielding { .. }) => {
                let text =
                    "No replica has taken over. This node serves the data that it has loaded.";
                self.log(Level::Warning, text.into());
                self.end_recovery();
            }
            Some(Recovery::Listening) | None => {}
        }
    }

    /// Whether this restarted primary can stop waiting for its replicas' offsets: no known replica
    /// may be ahead, or the wait has timed out.
    fn has_listened(&self) -> bool {
        let Some(cleared) = self.facts.cleared_offset else { return true };
        let age = self.now - self.started_at;
        let replicas = self.nodes.replicas(&self.my().facts.id);
        let may_be_ahead = replicas.iter().map(|key| &self.nodes[*key]).any(|node| {
            node.heard_at.is_some() && !node.facts.no_failover && node.facts.offset > cleared
        });
        if may_be_ahead {
            return age > self.config.node_timeout.max(WARM_UP);
        }
        // The configuration file may not have known of a new replica yet.
        age >= WARM_UP
            || self.nodes.iter().all(|(key, node)| key == self.me || node.heard_at.is_some())
    }

    /// Periodically reports this node as failed, so that a replica takes over.
    fn yield_slots(&mut self) {
        match self.recovery {
            // Before the warm-up ends, this node would not vote.
            _ if self.now - self.started_at < WARM_UP => return,
            Some(Recovery::Yielding { reported_at }) if self.now - reported_at < REPORT_PERIOD => {
                return;
            }
            Some(Recovery::Yielding { .. }) => {}
            Some(Recovery::Listening) | None => {
                let text = "A replica has more data than this node, or a majority of its group is out of reach. \
                            Asking the replicas to take over.";
                self.log(Level::Warning, text.into());
                self.is_view_stale = true;
            }
        }
        self.recovery = Some(Recovery::Yielding { reported_at: self.now });
        self.yielded_at = Some(self.now);
        self.send_to_all(Body::Fail(self.my().facts.id), 0);
    }

    /// The replication offset of a live primary that has reported itself as failed; `None` for
    /// other nodes.
    pub(super) fn yielded_offset(&self, key: Key) -> Option<u64> {
        if key == self.me {
            return self.recovery.map(|_| self.facts.offset);
        }
        let node = &self.nodes[key];
        let is_alive = node.heard_at.is_some_and(|at| self.now - at <= self.config.node_timeout);
        (is_alive && node.is_failed() && node.yielded_at >= node.failed_at)
            .then_some(node.facts.offset)
    }

    pub(super) fn end_recovery(&mut self) {
        self.is_view_stale |= self.recovery.take().is_some();
    }
}
