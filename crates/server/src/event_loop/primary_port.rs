//! The connections of `primary-port`. [`ochre_engine::actions::primary_port`] decides where they go.
//!
//! ```text
//!              ┌─ this node serves the port ──> Commands ── it no longer does ──> dismissed
//! Waiting ─────┼─ its primary does ──────────> Relayed ─── that one is lost ───> drained
//!    ^         └─ nobody within sync-timeout ─> an error        │
//!    └──────────────────── the introduction has failed ─────────┘
//! ```
//!
//! A waiting connection is not read, so a failover looks like a slow connect. A relayed one has a second
//! socket ([`super::relay`]), whose token is its index plus [`PRIMARY_SIDE`]. On the primary, that socket
//! arrives as an ordinary client, and starts anew after its introduction.
//!
//! **Invariant.** In a planned hand-over or stop, each command that has run is answered. So no connection
//! is closed while a reply is on its way, and each close lingers ([`crate::sockets::lingering`]). The clients
//! that a demoted primary with `sentinel-port` has dismissed leave in the same way.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ochre_base::clock::{Millis, SteadyTime};
use ochre_engine::actions::primary_port::{self as rules, Obstacle, Route};
use ochre_engine::session::Wait;
use ochre_engine::state::clients::{ClientInfo, Delay, FLAG_RELAYED};
use ochre_engine::state::mailbox::Message;
use ochre_engine::state::wait;
use ochre_os::poll::Token;

use super::accept::{Arrival, Origin, TOO_MANY};
use super::connection::{Connection, Phase, Reading};
use super::relay::{Failure, Relay};
use super::{EventLoop, Ready};
use crate::process::log;

/// The offset of the tokens of the sockets that lead to the primary. Listeners have still higher ones.
pub(super) const PRIMARY_SIDE: usize = usize::MAX / 2;
/// At a shutdown, the time without input after which no reset is expected any more.
const QUIET_MS: Millis = 100;

/// Whether the primary's refusal of an introduction concerns the replica's login or rights.
fn is_about_login(line: &[u8]) -> bool {
    !line.starts_with(b"-MASTERDOWN") && line != TOO_MANY
}

impl EventLoop {
    /// Lets a connection that is ready for its first command look for the primary.
    pub(super) fn seek_primary(&mut self, index: usize) {
        let settings = &self.worker.runtime.settings;
        let now_ms = self.worker.now.steady_ms;
        let until_ms = now_ms + settings.sync_timeout_ms;

        let route = rules::route(self.engine, settings, now_ms);
        self.await_primary(index, until_ms);
        self.follow_route(index, &route, until_ms);
    }

    /// Makes a connection wait unread. This closes its relay, if it has one.
    fn await_primary(&mut self, index: usize, until_ms: SteadyTime) {
        let Some(connection) = self.io.connections.here(index) else { return };
        connection.phase = Phase::Waiting { until_ms };

        let since_ms = until_ms - self.worker.runtime.settings.sync_timeout_ms;
        *connection.session.info.delay.lock() = Some(Delay { reason: &wait::PRIMARY, since_ms });
        connection.session.info.set_flag(FLAG_RELAYED, false);
    }

    /// Serves or relays a waiting connection, or refuses it if its time is up.
    fn follow_route(&mut self, index: usize, route: &Route, until_ms: SteadyTime) {
        let Some(connection) = self.io.connections.here(index) else { return };

        // A client that has given up may have repeated its commands elsewhere, and its BLPOP would lose an item.
        if connection.hung_up {
            return self.close(index);
        }

        // Waiting clients must leave connections for the replica or the operator that ends their wait.
        let maxclients = self.worker.runtime.settings.maxclients as usize;
        let is_crowded = || self.engine.clients.len() > maxclients - maxclients / 4;
        let is_late = self.worker.now.steady_ms >= until_ms;

        match route {
            Route::Here => {
                connection.phase = Phase::Commands;
                *connection.session.info.delay.lock() = None;
                self.io.unread.push(index);
            }
            Route::Relay(upstream) if !is_late => {
                let settings = &self.worker.runtime.settings;
                let tls = &self.shared.listening.tls;
                let upstream = Arc::clone(upstream);
                let relay = Relay::begin(
                    self.engine,
                    settings,
                    tls,
                    upstream,
                    &connection.socket,
                    until_ms,
                );
                if let Err(error) = relay.and_then(|relay| self.attach(index, relay)) {
                    self.handle_failure(index, &error.into(), until_ms);
                }
            }
            Route::Nowhere(_) if !is_late && !is_crowded() => {}
            Route::Relay(_) | Route::Nowhere(Obstacle::Replica) => {
                // The doctor gets this reply too, if it is run on this port.
                let settings = &self.worker.runtime.settings;
                let port = if settings.port == 0 { settings.tls.port } else { settings.port };
                let reply = format!(
                    "-MASTERDOWN This replica reaches no primary. For the reason, run \
                     ochre-cli --doctor on its port {port}.\r\n"
                );
                self.refuse(index, reply.as_bytes());
            }
            Route::Nowhere(obstacle) => {
                self.refuse(index, format!("-MASTERDOWN {}\r\n", obstacle.text()).as_bytes());
            }
        }
    }

    /// Gives a waiting connection its relay. The first event of the new socket goes on from there.
    fn attach(&mut self, index: usize, mut relay: Box<Relay>) -> std::io::Result<()> {
        relay.primary.register(self.io.registry()?, Token(PRIMARY_SIDE + index))?;
        // These events are of an earlier attempt.
        self.io.ready.retain(|ready| ready.token != PRIMARY_SIDE + index);

        if let Some(connection) = self.io.connections.here(index) {
            connection.phase = Phase::Relayed(relay);
        }
        Ok(())
    }

    /// Lets a client whose introduction has failed wait for the next attempt.
    fn handle_failure(&mut self, index: usize, failure: &Failure, until_ms: SteadyTime) {
        log::verbose(&format!("A client of primary-port cannot be passed on yet: {failure}"));
        self.await_primary(index, until_ms);

        // A full primary refuses a client at once, so the relay does too.
        if matches!(failure, Failure::Refused(line) if line == TOO_MANY) {
            self.refuse(index, TOO_MANY);
        }
    }

    /// Ends the wait of a connection with an error.
    fn refuse(&mut self, index: usize, line: &[u8]) {
        let Some(connection) = self.io.connections.here(index) else { return };
        connection.phase = Phase::Commands;
        connection.output.buffer().extend_from_slice(line);
        connection.session.close_after_reply = true;

        self.engine.stats(self.worker.index).rejected_connections += 1;
        self.note_output(index);
    }

    /// Handles an event of a socket that leads to the primary.
    pub(super) fn primary_ready(&mut self, ready: Ready) {
        let index = ready.token - PRIMARY_SIDE;
        let Some(relay) = self.io.connections.here(index).and_then(Connection::relay) else {
            return;
        };

        if ready.read || ready.closed {
            relay.replies.note_readable(ready.closed);
        }
        self.turn_relay(index);
        self.count_request(index);
    }

    /// Moves the bytes of a relayed connection, and closes it at the end of its replies.
    pub(super) fn turn_relay(&mut self, index: usize) {
        let Some(connection) = self.io.connections.here(index) else { return };
        let Connection { phase: Phase::Relayed(relay), socket, session, .. } = connection else {
            return;
        };

        let now_ms = self.worker.now.steady_ms;
        let waited_until = relay.waits_until();
        let turn = match relay.turn(socket, self.scratch.get(), now_ms) {
            Ok(turn) => turn,
            Err(failure) => {
                if matches!(&failure, Failure::Refused(line) if is_about_login(line)) {
                    relay.upstream.has_refused.store(true, Relaxed);
                }
                return self.handle_failure(index, &failure, waited_until.unwrap_or(now_ms));
            }
        };

        let info = &session.info;
        if waited_until.is_some() && relay.waits_until().is_none() {
            *info.delay.lock() = None;
            info.set_flag(FLAG_RELAYED, true);
        }
        if turn.request_bytes > 0 {
            info.last_seen.store(now_ms.second(), Relaxed);
        }
        ClientInfo::add(&info.net_in, turn.request_bytes as u64);
        ClientInfo::add(&info.net_out, turn.reply_bytes as u64);
        self.traffic.net_in += turn.request_bytes as u64;
        self.traffic.net_out += turn.reply_bytes as u64;

        if turn.is_over {
            return self.close(index);
        }
        // Events of both sockets can come in one iteration, but the list needs the connection only once.
        if relay.needs_turn()
            && std::mem::replace(&mut connection.reading, Reading::Unread) != Reading::Unread
        {
            self.io.unread.push(index);
        }
        self.count_memory(index);
    }

    /// Brings all connections of `primary-port` in line with the role, and with the time.
    pub(super) fn tend_primary_port(&mut self) {
        let engine = self.engine;
        let runtime = Arc::clone(&self.worker.runtime);
        let settings = &runtime.settings;
        let now_ms = self.worker.now.steady_ms;

        let route = rules::route(engine, settings, now_ms);
        let upstream = rules::upstream(engine, settings, now_ms);
        let must_dismiss = rules::must_dismiss(engine, settings, now_ms);

        for index in self.io.connections.indices() {
            let Some(connection) = self.io.connections.here(index) else { continue };
            let session = &connection.session;

            match &mut connection.phase {
                Phase::Waiting { until_ms } => {
                    let until_ms = *until_ms;
                    self.follow_route(index, &route, until_ms);
                }
                Phase::Relayed(relay) => {
                    let is_lost =
                        !upstream.as_ref().is_some_and(|it| Arc::ptr_eq(it, &relay.upstream));
                    match relay.waits_until() {
                        Some(until_ms) if is_lost || relay.has_timed_out(now_ms) => {
                            self.await_primary(index, until_ms);
                            self.follow_route(index, &route, until_ms);
                        }
                        Some(_) => {}
                        None if is_lost || relay.is_draining() => self.drain_relay(index),
                        None => {}
                    }
                }
                Phase::Commands if session.uses_primary_port() => {
                    let relay = session.relayed_by.as_ref();
                    if relay.is_some_and(|node| rules::is_silent(node, settings, now_ms)) {
                        let addr = &session.info.addr;
                        log::verbose(&format!("Closing client {addr}: its relay has gone silent"));
                        self.close(index);
                    } else if must_dismiss {
                        self.dismiss(index);
                    }
                }
                Phase::Commands if session.is_dismissed() => self.dismiss(index),
                Phase::Commands | Phase::Handshake { .. } => {}
            }
        }
    }

    /// Begins or goes on to drain a relay, and closes its connection when that is over.
    fn drain_relay(&mut self, index: usize) {
        let now_ms = self.worker.now.steady_ms;
        let Some(relay) = self.io.connections.here(index).and_then(Connection::relay) else {
            return;
        };

        relay.drain(now_ms);
        // At a shutdown, no event tells of new bytes.
        relay.requests.note_readable(false);
        relay.replies.note_readable(false);
        self.turn_relay(index);

        let relay = self.io.connections.here(index).and_then(Connection::relay);
        if relay.is_some_and(|relay| relay.has_drained_in_vain(now_ms)) {
            self.close(index);
        }
    }

    /// Closes a client after the replies to all its commands that have run. Does nothing if such a reply
    /// is still with another thread, because the connection is looked at again when that has come.
    pub(super) fn dismiss(&mut self, index: usize) {
        let Some(Connection { session, .. }) = self.io.connections.here(index) else { return };

        // A writer may be serving a blocked client at this moment. Only one side wins the claim (I3).
        let awaits_reply = match &session.wait {
            Some(Wait::Blocked(blocked)) => blocked.is_running || !session.info.claim_wait(),
            Some(Wait::Barrier(_)) => true,
            Some(Wait::Postponed(_)) | None => false,
        };
        if !awaits_reply || session.close_after_reply {
            session.close_after_reply = true;
            self.note_output(index);
        }
    }

    /// Disposes of the socket of a closed connection that belongs to `primary-port`, or has introduced a
    /// client of it.
    #[cold]
    pub(super) fn release_socket(&mut self, mut connection: Box<Connection>) {
        let registry = self.io.registry();
        let is_unpolled = registry.and_then(|it| it.deregister(connection.socket.raw())).is_ok();
        if !is_unpolled || connection.has_output() {
            return connection.socket.close_notify();
        }

        // A relay sends nothing before it has the reply. Such bytes are not the client's.
        let introduction = connection.session.introduction.take();
        let is_sound =
            connection.has_empty_buffers() && !connection.session.info.is_killed.load(Relaxed);
        if let Some(introduction) = introduction.filter(|_| is_sound) {
            let origin = Origin::Relay(introduction);
            return self.own_inbox().hand_over(Arrival { socket: connection.socket, origin });
        }

        connection.socket.close_notify();
        let socket = Arc::clone(connection.socket.raw());
        self.shared.lingering.add(socket, self.scratch.get(), self.worker.now.steady_ms);
        self.limit_lingering();
    }

    /// Lets lingering sockets have only the descriptors that no client uses. The others are for files.
    fn limit_lingering(&self) {
        let maxclients = self.worker.runtime.settings.maxclients as usize;
        self.shared.lingering.limit(maxclients.saturating_sub(self.engine.clients.len()));
    }

    /// Closes the lingering sockets that are done. Returns whether the others have just had input.
    pub(super) fn poll_lingering(&mut self) -> bool {
        self.limit_lingering();
        let now_ms = self.worker.now.steady_ms;
        let active_ms = self.shared.lingering.poll(self.scratch.get(), now_ms);
        active_ms.is_some_and(|active_ms| now_ms - active_ms < QUIET_MS)
    }

    /// Takes one step towards closing all connections of `primary-port` at a shutdown. Returns whether
    /// replies may still be on their way.
    pub(super) fn close_primary_port(&mut self) -> bool {
        if !self.engine.primary_port.is_used() {
            return false;
        }
        self.worker.read_clock(self.engine);

        // A blocked client may have been served just before the stop.
        self.take_mail();
        for message in std::mem::take(&mut self.io.messages) {
            let index = message.client().and_then(|client| self.io.connections.index_of(client));
            if let Message::Hold { .. } | Message::Served { .. } = message
                && let Some(connection) = index.and_then(|index| self.io.connections.here(index))
                && connection.session.is_closed_gently()
            {
                connection.session.close_after_reply = true;
                self.receive(message);
            }
        }

        let mut has_open = false;
        for index in self.io.connections.indices() {
            let Some(connection) = self.io.connections.here(index) else { continue };
            if !connection.session.is_closed_gently() {
                continue;
            }

            has_open = true;
            match &connection.phase {
                Phase::Commands => self.dismiss(index),
                Phase::Relayed(relay) if relay.waits_until().is_none() => self.drain_relay(index),
                Phase::Handshake { .. } | Phase::Waiting { .. } | Phase::Relayed(_) => {
                    self.close(index);
                }
            }
        }
        self.poll_lingering() || has_open
    }
}
