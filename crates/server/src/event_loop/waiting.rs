//! Clients that wait: blocked in a command, or postponed for a [`Reason`].
//!
//! A blocking command ends by a writer's reply, its timeout, CLIENT UNBLOCK, or a change of the role
//! or the slot map. A postponed command is tried again at the wake-up or the deadline of its reason.
//! Then the client's buffered commands run.

use std::io;

use ochre_engine::cluster::route::{end_subscriptions, refusal_of_wait};
use ochre_engine::context::Context;
use ochre_engine::request::delivery::{self, Unblocked};
use ochre_engine::session::{Session, Wait};
use ochre_engine::state::clients::{Delay, FLAG_CAPA_REDIRECT, FLAG_READONLY};
use ochre_engine::state::mailbox::Message;
use ochre_engine::state::wait::{self, Reason, Wakeup};

use super::schedule::named;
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
            delivery::unblock(
                &mut Context { engine, worker, session, out, outer_locks: None },
                result,
            );
            run_buffered(connection, resources)
        });
    }

    /// Whether a message lets a client with a ticket try again.
    pub(super) fn gives_turn(&mut self, message: &Message) -> bool {
        let Message::Resume { client } = message else { return false };
        let Some(index) = self.io.connections.index_of(*client) else { return false };
        let connection = self.io.connections.here(index);
        connection
            .and_then(|it| it.session.postponed())
            .is_some_and(|it| it.wakeup == Wakeup::Waker)
    }

    /// Retries a client's postponed command, or tests its barrier again.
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

    /// Publishes why a connection waits after its turn, or that it no longer does. Plans its retry.
    #[cold]
    pub(super) fn note_wait(&mut self, index: usize) {
        let now_ms = self.worker.now.steady_ms;
        let Some(connection) = self.io.connections.here(index) else { return };
        let Some(reason) = connection.wait_reason() else {
            connection.delayed_since_ms = None;
            *connection.session.info.delay.lock() = None;
            return;
        };
        let since_ms = *connection.delayed_since_ms.get_or_insert(now_ms);
        *connection.session.info.delay.lock() = Some(Delay { reason, since_ms });

        let client = connection.session.id();
        let Some(retry_at) = reason.retry_at(&self.engine.pauses, now_ms) else { return };
        if connection.session.is_waiting() {
            if !std::mem::replace(&mut connection.is_listed_as_paused, true) {
                self.io.paused.push_back(client);
            }
            self.io.retry_paused_at =
                Some(self.io.retry_paused_at.map_or(retry_at, |at| at.min(retry_at)));
        } else {
            // The connection has no command to retry, so it reads again. All turns of one wait name the
            // same times, so that each event does not begin a series of timers of its own.
            let late_ms = (now_ms - since_ms) % (retry_at - now_ms).max(1);
            self.io.timers.insert((retry_at - late_ms, client));
        }
        if *reason == wait::MEMORY {
            self.io.schedule.run_soon(const { named("evict") | named("defragment") });
        }
    }

    /// Makes up for the messages to all loops that a client has missed while its connection was away.
    pub(super) fn catch_up(&mut self, session: &Session) {
        self.io.outdated.push(session.id());
        if session.postponed().is_some_and(Reason::is_pause) {
            self.io.messages.push_back(Message::Resume { client: session.id() });
        }
    }

    /// Retries the commands of all paused clients. Those that still have to wait are postponed again.
    pub(super) fn resume_paused(&mut self) {
        self.io.retry_paused_at = None;
        self.resume_paused_if(|_| true);
    }

    /// Retries the commands of the paused clients that wait for this event.
    pub(super) fn resume_paused_for(&mut self, wakeup: Wakeup) {
        self.resume_paused_if(|reason| reason.wakeup == wakeup);
    }

    fn resume_paused_if(&mut self, is_woken: impl Fn(&Reason) -> bool) {
        // The count is fixed, because a client that still waits returns to the end of the list.
        for _ in 0..self.io.paused.len() {
            let Some(client) = self.io.paused.pop_front() else { return };
            let Some(index) = self.io.connections.index_of(client) else { continue };
            let Some(connection) = self.io.connections.here(index) else { continue };
            let reason = connection.session.postponed().filter(|reason| reason.is_pause());
            if reason.is_some_and(|reason| !is_woken(reason)) {
                self.io.paused.push_back(client);
                continue;
            }

            connection.is_listed_as_paused = false;
            if reason.is_some() {
                self.resume(index);
            }
        }
    }

    /// Ends the waits and handshakes that have timed out, and lets connections that wait to read try again.
    pub(super) fn run_timers(&mut self) {
        while let Some(&(at, client)) = self.io.timers.first()
            && at <= self.worker.now.steady_ms
        {
            self.io.timers.pop_first();
            let Some(index) = self.io.connections.index_of(client) else { continue };
            let Some(connection) = self.io.connections.here(index) else { continue };
            let deadline = connection.session.blocked().and_then(|blocked| blocked.deadline);
            if connection.handshake_until().is_some() {
                self.refuse_handshake(index, "TLS handshake timed out");
            } else if !connection.session.is_waiting() && connection.wait_reason().is_some() {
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
        self.io.schedule.run_soon(const { named("drop-foreign-keys") });
        // Paused commands may need a redirect now.
        self.resume_paused();
    }

    /// Updates the waiting clients after the role or the slot map has changed, or a deadline has passed.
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

        // All are retried at the first deadline, because that keeps their order and needs only one timer.
        if self.io.retry_paused_at.is_some_and(|at| at <= self.worker.now.steady_ms) {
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
        end_subscriptions(&mut Context { engine, worker, session, out, outer_locks: None });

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

        // A client of `primary-port` connects again, and should not learn of the other role.
        if (has_copied || is_demoted) && session.uses_primary_port() {
            return self.dismiss(index);
        }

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
