//! Clients that wait: blocked in a command, paused, or with a ticket ([`Wait`]).
//!
//! A blocking command ends by a writer's reply, its timeout, CLIENT UNBLOCK, or a change of the role
//! or the slot map. A ticket's waker sends a message. Then the client's buffered commands run.

use std::io;

use ochre_engine::cluster::route::{end_subscriptions, refusal_of_wait};
use ochre_engine::context::Context;
use ochre_engine::request::delivery::{self, Unblocked};
use ochre_engine::session::Wait;
use ochre_engine::state::clients::{FLAG_CAPA_REDIRECT, FLAG_READONLY};
use ochre_engine::state::mailbox::Message;
use ochre_engine::state::pause::Pause;

use super::{EventLoop, ThreadResources};
use crate::event_loop::connection::{Connection, Next};

const DEMOTED: &str =
    "UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)";

/// Runs a client's buffered commands unless it still waits.
fn run_buffered(
    connection: &mut Connection,
    resources: &mut ThreadResources<'_>,
) -> io::Result<Next> {
    if !connection.session.is_waiting() && !connection.session.close_after_reply {
        connection.run_pending(resources);
    }
    Ok(Next::Stay)
}

impl EventLoop {
    /// Unblocks a client whose waiter is already claimed, and runs its buffered commands.
    pub(super) fn end_block(&mut self, index: usize, result: Unblocked<'_>) {
        let Some(Connection { session, .. }) = self.io.connections.here(index) else { return };
        if let Some(at) = session.blocked().and_then(|blocked| blocked.deadline) {
            self.io.timers.remove(&(at, session.id()));
        }
        self.with_connection(index, |connection, resources| {
            let Connection { session, output: out, .. } = &mut *connection;
            let engine = resources.engine;
            let worker = &mut *resources.worker;
            delivery::unblock(&mut Context { engine, worker, session, out, held: None }, result);
            run_buffered(connection, resources)
        });
    }

    /// Whether a message lets a client with a ticket try again.
    pub(super) fn gives_turn(&mut self, message: &Message) -> bool {
        let Message::Resume { client } = message else { return false };
        let Some(index) = self.io.connections.index_of(*client) else { return false };
        let connection = self.io.connections.here(index);
        connection.is_some_and(|it| matches!(it.session.wait, Some(Wait::Turn)))
    }

    /// Retries the command of a client that is paused or queued for locks.
    pub(super) fn resume(&mut self, index: usize) {
        // A ticket may be woken twice. The second message must not touch the client's input.
        let wait = self.io.connections.here(index).and_then(|it| it.session.wait.as_ref());
        if matches!(wait, None | Some(Wait::Blocked(_))) {
            return;
        }
        self.with_connection(index, |connection, resources| {
            delivery::resume(resources.engine, &mut connection.session);
            run_buffered(connection, resources)
        });
    }

    /// Lets paused clients try again; those that still have to wait pause again.
    pub(super) fn resume_paused(&mut self) {
        // The count is fixed, because a client that pauses again returns to the end of the list.
        for _ in 0..self.io.paused.len() {
            let Some(client) = self.io.paused.pop_front() else { return };
            let Some(index) = self.io.connections.index_of(client) else { continue };
            let Some(connection) = self.io.connections.here(index) else { continue };
            connection.is_listed_as_paused = false;
            if matches!(connection.session.wait, Some(Wait::Paused)) {
                self.resume(index);
            }
        }
    }

    /// Ends the waits and handshakes that have timed out, and lets starved connections try again.
    pub(super) fn run_timers(&mut self) {
        while let Some(&(at, client)) = self.io.timers.first()
            && at <= self.worker.now.steady_ms
        {
            self.io.timers.pop_first();
            let Some(index) = self.io.connections.index_of(client) else { continue };
            let Some(connection) = self.io.connections.here(index) else { continue };
            let deadline = connection.session.blocked().and_then(|blocked| blocked.deadline);
            if connection.handshake_until.is_some() {
                self.refuse_handshake(index, "TLS handshake timed out");
            } else if connection.is_starved() {
                self.readable(index);
            } else if deadline == Some(at) && connection.session.info.claim_wait() {
                self.end_block(index, Unblocked::TimedOut);
            }
        }
    }

    /// Notes that the role or the slot map has changed.
    pub(super) fn follow_change(&mut self) {
        for index in self.io.connections.indices() {
            let Some(Connection { session, .. }) = self.io.connections.here(index) else {
                continue;
            };
            if session.blocked().is_some() || session.subscriptions.is_some() {
                self.io.outdated.push(session.id());
            }
        }
        // The keys of lost slots must go without delay.
        if let Some(maintenance) = &mut self.io.maintenance {
            maintenance.run_soon();
        }
        // Paused commands may need a redirect now.
        self.resume_paused();
    }

    /// Updates the waiting clients after the role, the slot map or a pause has changed.
    pub(super) fn update_waiting(&mut self) {
        // A FAILOVER may still be aborted, and its target would send the clients back.
        if self.worker.role_version != self.io.role_version
            && !self.engine.failover.is_in_progress()
        {
            self.worker.take_role(self.engine);
            self.io.role_version = self.worker.role_version;
            self.follow_change();
        }
        while let Some(client) = self.io.outdated.pop() {
            if let Some(index) = self.io.connections.index_of(client) {
                self.end_what_has_moved(index);
            }
        }
        if !self.io.paused.is_empty() && self.engine.pause(self.worker.now.steady_ms) == Pause::Off
        {
            self.resume_paused();
        }
    }

    /// Ends a client's subscriptions and its blocking command if this server no longer serves them.
    fn end_what_has_moved(&mut self, index: usize) {
        let engine = self.engine;
        let worker = &mut self.worker;
        let Some(Connection { session, output: out, .. }) = self.io.connections.here(index) else {
            return;
        };
        end_subscriptions(&mut Context { engine, worker, session, out, held: None });

        let waits_for_key = session.blocked().is_some_and(|blocked| blocked.first_key().is_some());
        let waiter = session.blocked().and_then(|blocked| blocked.waiter.as_ref());
        let reads_on = session.info.has_flag(FLAG_READONLY)
            && waiter.is_some_and(|waiter| !waiter.command.needs_primary);
        let is_demoted = worker.follows
            && !reads_on
            && session.blocked().is_some_and(|blocked| blocked.role_version < worker.role_version);
        // The keys of a primary that copies data are replaced as those of a replica are.
        let has_copied = waits_for_key
            && session
                .blocked()
                .is_some_and(|it| engine.primary_link.has_copied_since(it.role_version));

        let mut closes = has_copied;
        let error = if has_copied {
            Some(DEMOTED.to_owned())
        } else if engine.cluster.is_on() && waits_for_key {
            refusal_of_wait(engine, worker, session).map(|error| error.0.into_owned())
        } else if is_demoted {
            let takes_redirect = waits_for_key && session.info.has_flag(FLAG_CAPA_REDIRECT);
            match engine.primary_link.primary() {
                Some(primary) if takes_redirect => Some(primary.redirect()),
                _ => {
                    closes = true;
                    Some(DEMOTED.to_owned())
                }
            }
        } else {
            None
        };

        // A writer may be serving the client at this moment. Only one side wins the claim (I3).
        if let Some(error) = error
            && session.info.claim_wait()
        {
            session.close_after_reply |= closes;
            self.end_block(index, Unblocked::Error(&error));
        } else {
            self.note_output(index);
        }
    }
}
