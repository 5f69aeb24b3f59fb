//! Manual failover: the primary pauses writes until its replica has caught up, so no write is lost.
//!
//! 1. The replica sends MFSTART.
//! 2. The primary stops writes. Once all writes have finished, it sends PINGs with its final
//!    offset.
//! 3. The replica waits until it has that offset.
//! 4. The replica holds an election without delay.
//!
//! FAILOVER FORCE starts at step 4; TAKEOVER needs no votes either.
//!
//! After `cluster-manual-failover-timeout`, the old primary resumes writes.

use ochre_base::clock::MonoTime;
use ochre_base::plant;
use ochre_base::trace::Trace;

use super::{Key, Machine};
use crate::output::{Level, Output};
use crate::wire::{Body, Header, message_flags};

/// A manual failover in progress: in a replica that takes over, or in its primary.
#[derive(Debug, Default)]
pub(super) struct Manual {
    /// Deadline of the failover attempt.
    until: MonoTime,
    /// In a primary: the replica that takes over.
    replica: Option<Key>,
    /// This node is the primary, and has asked the server to pause writes.
    pauses_writes: bool,
    /// In a primary: all writes have stopped, and the offset is final.
    pub(super) is_paused: bool,
    /// In a replica: final offset of the primary.
    primary_offset: Option<u64>,
    /// In a replica: the election may start, because the replica has caught up or is forced.
    pub(super) can_start: bool,
}

impl Manual {
    /// Drops the reference to a removed node. Writes stay paused until the deadline, because that
    /// replica may still win its election.
    pub(super) fn forget(&mut self, node: Key) {
        self.replica.take_if(|replica| *replica == node);
    }
}

impl Machine {
    /// Starts CLUSTER FAILOVER on a replica. `can_start` skips coordination with the primary.
    pub(super) fn start_manual_failover(&mut self, can_start: bool) {
        let until = self.now + self.config.manual_failover_timeout;
        self.election.give_up();
        self.manual = Some(Manual { until, can_start, ..Manual::default() });
        match self.my_primary().filter(|_| !can_start) {
            Some(primary) => {
                self.log(Level::Notice, "Manual failover user request accepted.".into());
                self.send_to(primary, Body::ManualFailover, 0);
            }
            None => {
                self.log(Level::Notice, "Forced failover user request accepted.".into());
                self.run_election();
            }
        }
    }

    /// Handles a replica's request to pause writes.
    pub(super) fn asked_to_pause(&mut self, sender: Key) {
        if self.my().facts.is_replica || self.primary_of(sender) != Some(self.me) {
            return;
        }
        let timeout = self.config.manual_failover_timeout;
        let text = format!("Manual failover requested by replica {}.", self.nodes[sender].shown());
        self.log(Level::Notice, text);
        let until = self.now + timeout;
        self.manual =
            Some(Manual { until, replica: Some(sender), pauses_writes: true, ..Manual::default() });
        self.out.push(Output::PauseWrites { timeout: 2 * timeout });
    }

    /// Handles the server's confirmation that writes have stopped.
    pub(super) fn writes_paused(&mut self) {
        if let Some(manual) = &mut self.manual {
            manual.is_paused = manual.pauses_writes;
            self.send_paused_offset();
        }
    }

    /// Sends this paused primary's final replication offset to the replica that takes over.
    fn send_paused_offset(&mut self) {
        let manual = self.manual.as_ref().filter(|manual| manual.is_paused);
        if let Some(replica) = manual.and_then(|manual| manual.replica) {
            self.ping(replica);
        }
    }

    /// Records the final offset of this node's primary.
    pub(super) fn note_paused_offset(&mut self, sender: Key, header: &Header) {
        let is_final = header.message_flags & message_flags::PAUSED != 0;
        if !is_final || self.my_primary() != Some(sender) {
            return;
        }
        let Some(manual) = &mut self.manual else { return };
        if manual.primary_offset.is_none() && !manual.can_start {
            manual.primary_offset = Some(header.offset);
            let text = format!(
                "Received replication offset for paused master manual failover: {}",
                header.offset
            );
            self.log(Level::Notice, text);
            self.check_manual_offset();
        }
    }

    /// Starts the election of a manual failover once the replica has caught up.
    pub(super) fn check_manual_offset(&mut self) {
        let offset = self.facts.offset;
        let Some(manual) = &mut self.manual else { return };
        // Without a synchronized link, the offset may belong to another history.
        let is_level =
            self.facts.link_is_up && manual.primary_offset.is_some_and(|last| offset >= last);
        if !manual.can_start && is_level {
            manual.can_start = true;
            let text = "All master replication stream processed, manual failover can start.";
            self.log(Level::Notice, text.into());
            self.trace(|_| Trace::FailoverTargetCaughtUp);
            self.run_election();
        }
    }

    /// Ends a manual failover that takes too long, and repeats the final offset.
    pub(super) fn tick_manual(&mut self) {
        if self.manual.as_ref().is_some_and(|manual| manual.until < self.now) {
            self.log(Level::Warning, "Manual failover timed out.".into());
            plant!(WaitOutLostElection, return self.end_manual_failover());
            self.election.give_up();
            self.end_manual_failover();
        }
        self.send_paused_offset();
    }

    /// Ends the manual failover and resumes writes.
    pub(super) fn end_manual_failover(&mut self) {
        self.resumes_writes |= self.manual.take().is_some_and(|manual| manual.pauses_writes);
    }
}
