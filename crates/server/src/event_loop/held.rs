//! Output that waits for another loop's fsync, or for a majority of the group
//! ([`ochre_engine::state::group::leader_term`]).
//!
//! Each iteration sets a commit point for the new output of the listed connections, and sends what
//! has become committed. If the outcome of a command is unknown, its connection is closed: a client
//! would take an error for "not done".

use std::sync::atomic::Ordering::Relaxed;

use ochre_base::clock::BootTime;
use ochre_engine::state::group::leader_term::Outcome;
use ochre_engine::state::mailbox::Message;
use ochre_engine::state::wait::Wakeup;

use super::EventLoop;
use super::connection::Writing;
use crate::persist::aof::FlushAttempted;
use crate::process::log;

impl EventLoop {
    /// Flushes the AOF for the output of this iteration, or holds that output for another loop's fsync.
    pub(super) fn commit_output(&mut self) -> FlushAttempted {
        let aof = &self.shared.aof;
        if !self.io.held.is_empty() && aof.is_on() {
            // Output that the last fsync has covered must not wait for the next one.
            self.release_output(&aof.flushed(self.engine, &self.worker.runtime.settings));
        }

        let io = &mut *self.io;
        let has_output = !io.dirty.is_empty() || !io.held.is_empty();
        let follower = has_output.then_some(self.worker.index);
        let flushed = aof.flush_or_follow(self.engine, &self.worker.runtime.settings, follower);

        if flushed.progress().is_pending() {
            for index in &io.dirty {
                let Some(connection) = io.connections.here(*index) else { continue };
                if !std::mem::replace(&mut connection.is_listed_as_held, true) {
                    io.held.push(*index);
                }
            }
        }
        if !io.held.is_empty() {
            self.release_output(&flushed);
        }
        flushed
    }

    /// Sends the held output that is committed now.
    pub(super) fn release_output(&mut self, flushed: &FlushAttempted) {
        // The wake-up request comes before the tests, so that no rise of the commit offset is missed.
        self.engine.group.wake_on_commit(self.worker.index);
        let mut held = std::mem::take(&mut self.io.held);
        let now = self.engine.host.boot_time();
        held.retain(|index| self.release(*index, now, flushed));
        self.io.held = held;
    }

    /// Returns whether the connection still has held output.
    fn release(&mut self, index: usize, now: BootTime, flushed: &FlushAttempted) -> bool {
        // A connection that is away is listed again when it returns.
        let Some(connection) = self.io.connections.here(index) else { return false };
        let session = &mut connection.session;
        let timeout_ms = self.worker.runtime.settings.sync_timeout_ms;
        let before = session.held.sendable_bytes();
        let outcome = session.held.release(
            &self.engine.log,
            flushed.progress(),
            connection.output.pending(),
            now,
            timeout_ms,
        );
        connection.is_listed_as_held = outcome == Outcome::Waiting;
        if outcome == Outcome::Unknown {
            let addr = &session.info.addr;
            log::verbose(&format!("Closing client {addr}: no majority has confirmed its data"));
        }
        if session.held.sendable_bytes() != before {
            if session.postponed().is_some_and(|reason| reason.wakeup == Wakeup::OwnOutput) {
                self.io.messages.push_back(Message::Resume { client: session.id() });
            }
            self.flush_output(index, flushed);
        }
        if outcome == Outcome::Unknown {
            self.close(index);
        }
        outcome == Outcome::Waiting
    }

    /// Closes a connection, after its held output has left.
    pub(super) fn close_after_release(&mut self, index: usize) {
        // A relay that stops ends its client's input, and still waits for all replies.
        if let Some(connection) = self.io.connections.here(index)
            && connection.session.uses_primary_port()
            && connection.hung_up
            && connection.writing != Writing::Broken
            && !connection.session.info.is_killed.load(Relaxed)
        {
            return self.dismiss(index);
        }

        if let Some(connection) = self.io.connections.here(index)
            && connection.is_listed_as_held
            && connection.session.held.is_active()
            && !connection.is_stuck()
        {
            // Nobody may pop an element for a client that has hung up.
            connection.session.info.claim_wait();
            connection.session.close_after_reply = true;
            return;
        }
        self.close(index);
    }
}
