//! Accepting connections. Loop 0 accepts. It keeps a socket while it has room, and otherwise passes
//! it to another active loop. That loop admits or rejects it.
//!
//! Listeners are edge-triggered, so connections beyond one iteration's quota are accepted in the
//! next. When file descriptors run out, accepting is retried after a delay, and connections wait in
//! the kernel's backlog.
//!
//! As in Redis, a TLS connection counts as a client immediately, so `maxclients` also bounds
//! handshakes. It is admitted ([`EventLoop::welcome`]) after the handshake: protected mode can then
//! reject it over TLS, and its certificate may select its user. A handshake times out after
//! [`HANDSHAKE_MS`]; Redis and Valkey apply only `timeout`.

use std::io;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use ochre_base::plant;
use ochre_base::recipient::Recipient;
use ochre_config::Settings;
use ochre_config::snapshot::TlsUser;
use ochre_engine::actions::acl;
use ochre_engine::engine::Engine;
use ochre_engine::session::Session;
use ochre_engine::state::clients::{ClientInfo, FLAG_PRIMARY_PORT, FLAG_TLS};
use ochre_engine::state::mailbox::{Message, Wake};
use ochre_engine::state::primary_port::Introduction;
use ochre_engine::worker::Worker;
use ochre_net::socket::Socket;
use ochre_os::sync::Mutex;
use ochre_resp::Protocol;

use super::hand_off::Returned;
use super::load::Policy;
use super::{Balancer, EventLoop, LoopWaker, Shared};
use crate::event_loop::connection::{Connection, Phase};
use crate::process::reason;
use crate::sockets::guest::{Entrance, Guest};
use crate::sockets::listening::Port;
use crate::sockets::tls::user_names;

/// TLS handshake timeout in milliseconds. Allows for a distant client and a few retransmissions.
const HANDSHAKE_MS: i64 = 10_000;
/// Delay before retrying a failed accept, in milliseconds.
const REST_MS: i64 = 100;

pub(super) const TOO_MANY: &[u8] = b"-ERR max number of clients reached\r\n";
const DENIED: &[u8] = b"-DENIED Ochre is running in protected mode because protected mode is enabled and \
no password is set for the default user. In this mode connections are only accepted from the loopback \
interface. To connect from other hosts, either set a password (directive requirepass), or, if you are sure \
that nobody can reach this server from outside, disable protected mode: with 'CONFIG SET protected-mode no' \
from the same host, followed by CONFIG REWRITE to keep it so, or with '--protected-mode no' at the start.\r\n";

/// A new connection that no event loop has admitted yet.
#[derive(Debug)]
pub(super) struct Arrival {
    pub(super) socket: Socket,
    pub(super) origin: Origin,
}

/// The way by which a connection has come.
#[derive(Debug)]
pub(super) enum Origin {
    /// A listener has accepted it.
    Listener(Port),
    /// The connection comes from inside the process, with this identity.
    Guest(Guest),
    /// A replica has introduced this client of its `primary-port`. The socket is the replica's, so
    /// nothing that the socket says of its peer counts.
    Relay(Box<Introduction>),
}

/// The content of an [`LoopInbox`].
#[derive(Debug, Default)]
struct Queue {
    arrivals: Vec<Arrival>,
    returned: Vec<Returned>,
}

/// An event loop's inbox of new sockets and of state returned by other threads, with its connection
/// count.
#[derive(Debug)]
pub(crate) struct LoopInbox {
    queue: Mutex<Queue>,
    waker: LoopWaker,
    /// Owned plus queued connections.
    connections: AtomicU32,
}

impl LoopInbox {
    pub(crate) fn new(waker: LoopWaker) -> Self {
        Self { queue: Mutex::default(), waker, connections: AtomicU32::new(0) }
    }

    pub(super) fn hand_over(&self, arrival: Arrival) {
        self.joined();
        self.queue.lock().arrivals.push(arrival);
        self.waker.wake();
    }

    /// Returns the state that a thread held when its event loop was taken over.
    pub(super) fn give_back(&self, returned: Returned) {
        self.queue.lock().returned.push(returned);
        self.waker.wake();
    }

    /// Closes everything still queued, at shutdown.
    pub(crate) fn clear(&self) {
        *self.queue.lock() = Default::default();
    }

    /// Increments the connection count.
    pub(super) fn joined(&self) {
        self.connections.fetch_add(1, Ordering::Relaxed);
    }

    /// Decrements the connection count.
    pub(super) fn left(&self) {
        self.connections.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Entrance for Shared {
    fn connect(&self, guest: Guest) -> io::Result<UnixStream> {
        let (near, far) = UnixStream::pair()?;
        far.set_nonblocking(true)?;
        let socket = Socket::Unix(ochre_os::net::Socket::from(far).into());
        self.inboxes[0].hand_over(Arrival { socket, origin: Origin::Guest(guest) });
        Ok(near)
    }
}

impl EventLoop {
    pub(super) fn own_inbox(&self) -> &'static LoopInbox {
        &self.shared.inboxes[usize::from(self.worker.index)]
    }

    /// Accepts up to one iteration's quota of connections from a listener.
    pub(super) fn accept(&mut self, token: usize) {
        self.io.unaccepted.retain(|(other, _)| *other != token);
        let settings = &self.worker.runtime.settings;
        let quota = if self.shared.listening.is_tls(token) {
            settings.tls.accepts_per_turn
        } else {
            settings.accepts_per_turn
        };
        for _ in 0..quota {
            match self.shared.listening.accept(token) {
                Ok(Some((socket, port))) => {
                    self.place(Arrival { socket, origin: Origin::Listener(port) });
                }
                Ok(None) => return,
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                Err(error) => {
                    let reason = reason(&error);
                    crate::process::log::warning(&format!(
                        "Accepting client connection: accept: {reason}"
                    ));
                    self.io.unaccepted.push((token, self.worker.now.steady_ms + REST_MS));
                    return;
                }
            }
        }
        self.io.unaccepted.push((token, self.worker.now.steady_ms));
    }

    /// Gives a new connection its first event loop.
    fn place(&mut self, arrival: Arrival) {
        let inboxes = &self.shared.inboxes;
        let index = if Policy::of(&self.worker.runtime.settings) == Policy::Load {
            self.shared.with_balancer(self.engine, Balancer::place)
        } else {
            let connections = |index: &usize| inboxes[*index].connections.load(Ordering::Relaxed);
            (0..self.engine.active_loops()).min_by_key(connections).unwrap_or(0)
        };

        if index == usize::from(self.worker.index) {
            inboxes[index].joined();
            self.arrive(arrival);
        } else {
            inboxes[index].hand_over(arrival);
        }
    }

    /// Resumes accepting on listeners that earlier iterations did not drain.
    pub(super) fn accept_rest(&mut self) {
        if self.io.unaccepted.is_empty() {
            return;
        }

        let now = self.worker.now.steady_ms;
        let due = self.io.unaccepted.iter().filter(|(_, at)| *at <= now).map(|(token, _)| *token);
        for token in due.collect::<Vec<_>>() {
            self.accept(token);
        }
    }

    pub(super) fn drain_inbox(&mut self) {
        let mut queue = self.own_inbox().queue.lock();
        if queue.arrivals.is_empty() && queue.returned.is_empty() {
            return;
        }
        let Queue { arrivals, returned } = std::mem::take(&mut *queue);
        drop(queue);

        for returned in returned {
            self.take_back(returned);
        }
        for arrival in arrivals {
            self.arrive(arrival);
        }
    }

    /// Adds a new connection to this loop, or rejects it.
    fn arrive(&mut self, arrival: Arrival) {
        let seeks_primary = matches!(arrival.origin, Origin::Listener(Port::Primary))
            && !arrival.socket.is_handshaking();

        let admitted = self.admit(arrival).inspect_err(|_| self.own_inbox().left());
        match admitted.and_then(|connection| self.insert(connection)) {
            Ok(index) if seeks_primary => self.seek_primary(index),
            Ok(_) => {}
            Err(error) => crate::process::log::verbose(&format!(
                "Dropped a client connection during setup: {error}"
            )),
        }
    }

    fn admit(&self, arrival: Arrival) -> io::Result<Box<Connection>> {
        let Arrival { mut socket, origin } = arrival;
        let settings = &self.worker.runtime.settings;
        socket.prepare(settings.tcp_keepalive_s)?;

        let is_local = match &origin {
            Origin::Listener(_) => socket.is_local(),
            Origin::Guest(guest) => guest.is_local,
            Origin::Relay(_) => false,
        };
        let is_handshaking = socket.is_handshaking();
        if !is_handshaking && is_denied(settings, self.engine.acl.needs_no_password(), is_local) {
            return self.reject(&mut socket, DENIED);
        }

        let info = Arc::new(self.client_info(&socket, &origin, is_local));
        if !self.add_client(&info) {
            plant!(NoReserve, return self.reject(&mut socket, TOO_MANY));
            // A group serves nobody unless its members and sentinels can connect.
            if !self.engine.group.is_on() || info.has_flag(FLAG_PRIMARY_PORT) {
                return self.reject(&mut socket, TOO_MANY);
            }
            if let Some(oldest) = self.engine.clients.add_reserved(Arc::clone(&info)) {
                self.engine.send_to(&oldest.recipient, Message::Kill { client: oldest.id });
            }
        }

        let mut session = Session::new(info, false);
        acl::admit(self.engine, &mut session);
        if session.uses_primary_port() {
            self.engine.primary_port.note_use();
        }

        // A relay's connection has been counted before its introduction.
        if !is_handshaking && !matches!(origin, Origin::Relay(_)) {
            self.engine.stats(self.worker.index).connections += 1;
        }
        match origin {
            Origin::Listener(_) => {}
            Origin::Guest(guest) => {
                acl::become_user(&mut session, guest.user);
                session.set_protocol(Protocol::Resp3);
            }
            Origin::Relay(introduction) => {
                let certificate = introduction.certificate.as_deref();
                log_in_by_certificate(self.engine, &self.worker, &mut session, certificate);
                session.relayed_by = Some(introduction.node);
            }
        }

        let mut connection = Box::new(Connection::new(socket, session));
        if is_handshaking {
            connection.phase =
                Phase::Handshake { until_ms: self.worker.now.steady_ms + HANDSHAKE_MS };
        }
        Ok(connection)
    }

    /// Lists a client within `maxclients`, if need be in the place of one that has hung up.
    fn add_client(&self, info: &Arc<ClientInfo>) -> bool {
        let clients = &self.engine.clients;
        if clients.add(Arc::clone(info), self.worker.runtime.settings.maxclients as usize) {
            return true;
        }
        let Some(departed) = clients.replace_departed(info) else { return false };
        self.engine.send_to(&departed.recipient, Message::Kill { client: departed.id });
        true
    }

    /// The description of a new client, as CLIENT LIST shows it.
    fn client_info(&self, socket: &Socket, origin: &Origin, is_local: bool) -> ClientInfo {
        let now = self.worker.now.steady_ms.second();
        let id = self.engine.clients.next_id();
        let (addr, laddr) = socket.addresses(&self.shared.unix_path);
        let mut info = ClientInfo {
            id,
            recipient: Recipient::new(id, self.worker.index),
            addr,
            laddr,
            fd: socket.fd(),
            is_local,
            created: now,
            last_seen: now.into(),
            ..ClientInfo::internal()
        };

        match origin {
            Origin::Listener(port) => {
                info.is_unix = matches!(socket, Socket::Unix(_));
                info.set_flag(FLAG_TLS, socket.is_tls());
                info.set_flag(FLAG_PRIMARY_PORT, *port == Port::Primary);
            }
            Origin::Guest(guest) => {
                (info.addr, info.laddr) = guest.addresses.clone();
                info.change_names(|names| names.name = guest.name.to_owned());
            }
            Origin::Relay(introduction) => {
                info.addr = introduction.addr.to_string();
                info.laddr = introduction.laddr.to_string();
                info.set_flag(FLAG_TLS, introduction.is_tls);
                info.set_flag(FLAG_PRIMARY_PORT, true);
            }
        }
        info
    }

    /// Advances a pending TLS handshake. Returns true once commands can be read.
    pub(super) fn drive_handshake(&mut self, index: usize) -> bool {
        let Some(connection) = self.io.connections.here(index) else { return false };
        let Some(until) = connection.handshake_until() else { return true };

        match connection.socket.handshake() {
            Ok(true) => {
                connection.phase = Phase::Commands;
                self.io.timers.remove(&(until, connection.session.id()));
                self.welcome(index)
            }
            Ok(false) => {
                if connection.socket.may_hold_more(0, 1) {
                    self.io.unread.push(index);
                }
                false
            }
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                // Probably a port probe, which does not deserve a warning.
                crate::process::log::verbose(&format!(
                    "Dropped a client connection during setup: {error}"
                ));
                self.engine.stats(self.worker.index).tls_handshake_failures += 1;
                self.close(index);
                false
            }
            Err(error) => {
                self.refuse_handshake(index, &reason(&error));
                false
            }
        }
    }

    /// Closes a connection whose handshake failed.
    pub(super) fn refuse_handshake(&mut self, index: usize, why: &str) {
        let Some(connection) = self.io.connections.here(index) else { return };
        let info = &connection.session.info;
        let addr = &info.addr;
        let laddr = &info.laddr;
        crate::process::log::warning(&format!(
            "Error accepting a client connection: {why} (addr={addr} laddr={laddr})"
        ));
        self.engine.stats(self.worker.index).tls_handshake_failures += 1;
        self.close(index);
    }

    /// Admits a client after its handshake, as the user named by its certificate, if any. Returns true
    /// if its turn goes on, with its commands or with its refusal.
    fn welcome(&mut self, index: usize) -> bool {
        let Some(connection) = self.io.connections.here(index) else { return false };
        let settings = &self.worker.runtime.settings;
        let open = self.engine.acl.needs_no_password();
        let denied = is_denied(settings, open, connection.socket.is_local());

        let mut stats = self.engine.stats(self.worker.index);
        if denied {
            stats.rejected_connections += 1;
            connection.output.buffer().extend_from_slice(DENIED);
            connection.session.close_after_reply = true;
            return true;
        }
        stats.connections += 1;
        drop(stats);

        let certificate = connection.socket.certificate();
        log_in_by_certificate(self.engine, &self.worker, &mut connection.session, certificate);
        let seeks_primary = connection.session.uses_primary_port();
        if seeks_primary {
            self.seek_primary(index);
        }
        !seeks_primary
    }

    fn reject(&self, socket: &mut Socket, line: &[u8]) -> io::Result<Box<Connection>> {
        // The send buffer is empty, so one line fits; errors are ignored. A TLS client cannot
        // receive anything before its handshake.
        if !socket.is_handshaking() {
            drop(socket.write(line));
        }
        self.engine.stats(self.worker.index).rejected_connections += 1;
        Err(io::Error::other(String::from_utf8_lossy(&line[1..line.len().min(40)]).into_owned()))
    }
}

/// Whether protected mode rejects a client. A server without a password accepts only local clients.
fn is_denied(settings: &Settings, open: bool, is_local: bool) -> bool {
    settings.protected_mode && open && !is_local
}

/// Logs a new session in as the user that its certificate names, if `tls-auth-clients-user` asks for that.
fn log_in_by_certificate(
    engine: &Engine,
    worker: &Worker,
    session: &mut Session,
    certificate: Option<&[u8]>,
) {
    let user = worker.runtime.settings.tls.user;
    let Some(certificate) = certificate.filter(|_| user != TlsUser::Off) else { return };

    match acl::admit_certified(engine, session, &user_names(user, certificate), worker) {
        Some(_) => crate::process::log::verbose("TLS: the client's certificate names its user"),
        None => crate::process::log::verbose("TLS: the client's certificate names no user"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ochre_config::{Config, Environment};

    #[test]
    fn protected_mode_is_for_servers_without_a_password() {
        let surroundings = Environment { cores: 1, dir: "/".into() };
        let mut settings = Settings::of(&Config::new(&surroundings));
        assert!(is_denied(&settings, true, false) && !is_denied(&settings, true, true));
        assert!(!is_denied(&settings, false, false));
        settings.protected_mode = false;
        assert!(!is_denied(&settings, true, false));
    }

    #[test]
    fn refusals_are_one_line_of_error() {
        for line in [DENIED, TOO_MANY] {
            assert!(line.starts_with(b"-") && line.ends_with(b"\r\n"));
            assert_eq!(line.iter().filter(|byte| **byte == b'\n').count(), 1);
        }
    }
}
