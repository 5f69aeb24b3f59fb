//! Clients that are blocked in a command or paused by CLIENT PAUSE.
//!
//! A wait ends by a writer's reply (through the mailbox), by its timeout, by CLIENT UNBLOCK, or
//! with the pause; then the commands that the client sent meanwhile run.
//!
//! Operations on a client's shards run with the event loop parked ([`super::hand_off`]), because
//! the locks may be held for a long time.

use std::io;

use ochre_engine::cluster::route::{end_subscriptions, refusal_of_wait};
use ochre_engine::commands::migrate;
use ochre_engine::context::Context;
use ochre_engine::request::delivery::{self, Unblocked};
use ochre_engine::state::clients::FLAG_CAPA_REDIRECT;
use ochre_engine::state::mailbox::Message;
use ochre_engine::state::migrate_round::Round;
use ochre_engine::state::pause::Pause;

use super::{EventLoop, Hands};
use crate::connection::{Connection, Next};

/// Unblocks a client whose waiter is already claimed, and runs its buffered commands.
fn end_wait(
    connection: &mut Connection,
    hands: &mut Hands<'_>,
    result: Unblocked<'_>,
) -> io::Result<Next> {
    let Connection { session, output: out, .. } = connection;
    let mut cx = Context { engine: hands.engine, worker: hands.worker, session, out, held: None };
    if delivery::unblock(&mut cx, result) { go_on(connection, hands) } else { Ok(Next::Stay) }
}

/// Runs a client's buffered commands unless it is still blocked.
fn go_on(connection: &mut Connection, hands: &mut Hands<'_>) -> io::Result<Next> {
    if !connection.session.is_waiting() {
        connection.run_pending(hands.engine, hands.worker, hands.traffic)?;
    }
    Ok(Next::Stay)
}

impl EventLoop {
    /// Unblocks a client whose waiter is already claimed, and runs its buffered commands.
    pub(super) fn finish_wait(&mut self, client: u64, result: Unblocked<'_>) {
        let Some(&index) = self.io.by_id.get(&client) else { return };
        let connection = self.io.connections.get(index).and_then(Option::as_deref);
        let blocked = connection.and_then(|connection| connection.session.blocked.as_ref());
        if let Some(at) = blocked.and_then(|blocked| blocked.deadline) {
            self.io.timers.remove(&(at, client));
        }
        self.run_for(client, |connection, hands| end_wait(connection, hands, result));
    }

    /// Runs a closure on a client's connection, unless the connection is closing.
    fn run_for(
        &mut self,
        client: u64,
        run: impl FnOnce(&mut Connection, &mut Hands<'_>) -> io::Result<Next>,
    ) {
        let Some(&index) = self.io.by_id.get(&client) else { return };
        let Some(Some(connection)) = self.io.connections.get(index) else { return };
        if connection.is_leaving {
            return;
        }
        if let Some(result) = self.with_connection(index, run) {
            self.after_run(index, !matches!(result, Ok(Next::Stay)));
        }
    }

    /// Completes a MIGRATE round. Deferred while writes are paused, because it may delete keys.
    pub(super) fn migrated(&mut self, round: Box<Round>) {
        if self.engine.pause(self.worker.now.unix_ms) != Pause::Off {
            self.io.put_off.push(Message::Migrated(round));
            return;
        }
        let client = round.client();
        if !self.io.by_id.contains_key(&client) {
            // Keys that reached the target must still be deleted locally.
            self.work_aside(|_, hands| drop(migrate::finish(hands.engine, hands.worker, *round)));
            return;
        }
        self.run_for(client, |connection, hands| {
            let Some(done) = migrate::finish(hands.engine, hands.worker, *round) else {
                return Ok(Next::Stay);
            };
            let written_to = &mut connection.session.written_to;
            *written_to = done.written_to.max(*written_to);
            end_wait(connection, hands, Unblocked::Served { reply: &done.reply, time_ns: 0 })
        });
    }

    /// Times out a blocked client, unless it was already unblocked.
    fn time_out(&mut self, client: u64) {
        let Some(&index) = self.io.by_id.get(&client) else { return };
        let Some(Some(connection)) = self.io.connections.get(index) else { return };
        if connection.handshake_until.is_some() {
            self.refuse_handshake(index, "TLS handshake timed out");
        } else if connection.session.info.claim_wait() {
            self.finish_wait(client, Unblocked::TimedOut);
        }
    }

    /// Unblocks clients after the server becomes a replica, because no client write can serve them
    /// now.
    fn end_waits(&mut self) {
        const TEXT: &str = "UNBLOCKED force unblock from blocking operation, instance state changed \
                            (master -> replica?)";
        while let Some(client) = self.io.demoted.pop() {
            let Some(&index) = self.io.by_id.get(&client) else { continue };
            let Some(Some(connection)) = self.io.connections.get_mut(index) else { continue };
            let Some(blocked) = &connection.session.blocked else { continue };
            if self.engine.cluster.is_on() && blocked.first_key().is_some() {
                self.redirect_waiter(index);
                continue;
            }
            if !connection.session.info.claim_wait() {
                continue;
            }
            let takes_redirect = connection.session.info.has_flag(FLAG_CAPA_REDIRECT)
                && blocked.first_key().is_some();
            let primary = self.engine.primary_link.primary().filter(|_| takes_redirect);
            let redirect = primary.map(|primary| primary.redirect());
            connection.session.close_after_reply |= redirect.is_none();
            self.finish_wait(client, Unblocked::Error(redirect.as_deref().unwrap_or(TEXT)));
        }
    }

    /// After a slot map change, ends blocking commands and subscriptions for slots that moved to
    /// other nodes.
    pub(super) fn follow_cluster(&mut self) {
        for index in 0..self.io.connections.len() {
            let Some(Some(connection)) = self.io.connections.get_mut(index) else { continue };
            let Connection { session, output, .. } = &mut **connection;
            if end_subscriptions(self.engine, &mut self.worker, session, output.buffer()) {
                self.after_commands(index);
            }
            self.redirect_waiter(index);
        }
        if !self.has_loop() {
            // The event loop's new owner rechecks all clients.
            self.engine.send_to(self.worker.index, Message::ClusterChanged);
        }
        // Paused commands may now need a redirect.
        self.resume_paused();
    }

    /// Ends a blocking command if this cluster node can no longer serve it.
    fn redirect_waiter(&mut self, index: usize) {
        let Some(Some(connection)) = self.io.connections.get(index) else { return };
        let (session, client) = (&connection.session, connection.session.id());
        let refusal = refusal_of_wait(self.engine, &mut self.worker, session);
        if let Some(error) = refusal.filter(|_| session.info.claim_wait()) {
            self.finish_wait(client, Unblocked::Error(&error.0));
        }
    }

    /// Handles the clients that were blocked or paused in this iteration.
    pub(super) fn look_after(&mut self) {
        if self.worker.role_version != self.io.role_version {
            self.io.role_version = self.worker.role_version;
            if self.worker.follows {
                let waiting = self.io.connections.iter().flatten();
                let waiting = waiting.filter(|connection| connection.session.blocked.is_some());
                self.io.demoted = waiting.map(|connection| connection.session.id()).collect();
            }
        }
        self.end_waits();
        while let Some(client) = self.io.attention.pop() {
            let Some(&index) = self.io.by_id.get(&client) else { continue };
            let Some(Some(connection)) = self.io.connections.get_mut(index) else { continue };
            let session = &connection.session;
            if let Some(at) = session.blocked.as_ref().and_then(|blocked| blocked.deadline) {
                self.io.timers.insert((at, client));
            }
            if session.held_up.is_some() {
                self.io.held_up.push_back(client);
            } else if session.paused && !self.io.paused.contains(&client) {
                self.io.paused.push_back(client);
            }
        }
        if !self.io.paused.is_empty() && self.engine.pause(self.worker.now.unix_ms) == Pause::Off {
            self.resume_paused();
        }
    }

    /// Lets paused clients try again; those that still have to wait pause again.
    pub(super) fn resume_paused(&mut self) {
        for _ in 0..self.io.paused.len() {
            let Some(client) = self.io.paused.pop_front() else { return };
            let Some(&index) = self.io.by_id.get(&client) else { continue };
            if let Some(Some(connection)) = self.io.connections.get_mut(index) {
                delivery::unpause(self.engine, &mut connection.session);
                self.run_for(client, go_on);
            }
        }
    }

    /// Resumes the clients that were waiting for busy locks or keys.
    pub(super) fn resume_held_up(&mut self) {
        for _ in 0..self.io.held_up.len() {
            let Some(client) = self.io.held_up.pop_front() else { return };
            let Some(&index) = self.io.by_id.get(&client) else { continue };
            let Some(Some(connection)) = self.io.connections.get_mut(index) else { continue };
            let session = &mut connection.session;
            let Some(obstacle) = session.held_up else { continue };
            if !self.engine.shards.is_clear(obstacle) {
                self.io.held_up.push_back(client);
                continue;
            }
            session.held_up = None;
            self.run_for(client, |connection, hands| {
                let since_ns = connection.session.held_up_since_ns;
                let next = go_on(connection, hands)?;
                if let Some(since_ns) = since_ns.filter(|_| connection.session.held_up.is_none()) {
                    connection.session.held_up_since_ns = None;
                    let waited_ns = hands.shared.clock.ticks_ns().saturating_sub(since_ns);
                    let mut stats = hands.engine.stats(hands.worker.index);
                    stats.held_up_commands += 1;
                    stats.held_up_us += waited_ns / 1000;
                    stats.held_up_us_max = stats.held_up_us_max.max(waited_ns / 1000);
                }
                Ok(next)
            });
        }
    }

    pub(super) fn run_timers(&mut self) {
        while let Some(&(at, client)) = self.io.timers.first() {
            if at > self.worker.now.unix_ms {
                break;
            }
            self.io.timers.remove(&(at, client));
            self.time_out(client);
        }
    }

    /// Closes blocked or watching connections after unregistering them from their shards. Also
    /// requeues deferred messages.
    pub(super) fn catch_up(&mut self) {
        while let Some(index) = self.io.unclosed.pop() {
            let Some(Some(connection)) = self.io.connections.get(index) else { continue };
            let session = &connection.session;
            if let Some(at) = session.blocked.as_ref().and_then(|blocked| blocked.deadline) {
                self.io.timers.remove(&(at, session.id()));
            }
            let forgotten = self.with_connection(index, |connection, hands| {
                delivery::leave_shards(hands.engine, &mut connection.session);
                Ok(Next::Close)
            });
            if forgotten.is_some() {
                self.close(index);
            }
        }
        let put_off = std::mem::take(&mut self.io.put_off);
        self.io.messages.extend(put_off);
    }
}
