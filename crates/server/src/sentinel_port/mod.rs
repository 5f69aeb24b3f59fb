//! `sentinel-port`: a node of `group-peers` answers the clients that are configured for Sentinel.
//!
//! - here: the port's thread, which accepts clients and announces each new leader;
//! - [`client`]: one connection, with its buffers;
//! - [`commands`]: the fixed list of commands;
//! - [`report`]: the replies of SENTINEL, from this node's view of its group.
//!
//! The port has a thread of its own, as the HTTP ports have. A sentinel's clients use the event loop, but
//! there the whole process has no data. Here each session would need a second command table, second users
//! and second channels, and one missed check would reach the data. This thread knows no command on data and
//! no channel of the server, so nothing can cross. It also answers while the event loops are busy.
//!
//! Limits: `maxclients` connections, counted apart from those of the data. One more replaces the oldest
//! that has not logged in, so strangers cannot lock others out.

mod client;
mod commands;
mod report;

use std::io;
use std::time::Duration;

use ochre_config::Settings;
use ochre_config::snapshot::WebPort;
use ochre_engine::actions::group;
use ochre_engine::engine::Engine;
use ochre_net::socket::Socket;
use ochre_os::poll::{Events, Poll, Token};
use ochre_replication::group::Address;
use slab::Slab;

use self::client::{Client, Progress};
use self::commands::Session;
use self::report::View;
use crate::process::{log, reason};
use crate::sockets::tls::Tls;
use crate::web::port::{ANY, Listeners, Port, PortError};

const NAME: &str = "sentinel-port";
/// The longest time between two looks at the leader, and so the longest delay of `+switch-master`.
const TICK: Duration = Duration::from_millis(50);
/// Maximum number of events, and of new connections, in one turn.
const TURN_MAX: usize = 128;
/// The poll token of the first client. The listeners have the one before it.
const FIRST_TOKEN: usize = ANY.0 + 1;

const TOO_MANY: &str = "ERR max number of clients reached";
const DENIED: &str = "DENIED Ochre is running in protected mode and has no password, so sentinel-port \
                      accepts only local clients. Set requirepass or sentinel-port-password";

/// Opens, moves or closes the port, so that it matches `settings`. On failure it is closed.
pub(crate) fn change(
    port: &Port,
    engine: &'static Engine,
    tls: &'static Tls,
    settings: &Settings,
) -> Result<(), PortError> {
    let place =
        WebPort { port: settings.sentinel_port, bind: settings.bind.clone(), has_tls: false };
    let serve = move |poll, listeners: &Listeners| {
        Service { engine, tls, poll, clients: Slab::new(), announced: None, last_id: 0 }
            .run(listeners);
    };

    if let Some(first) = port.run(NAME, &place, Ok(()), serve)? {
        log::notice(&format!("Answering the clients of Sentinel at {first}"));
    }
    Ok(())
}

/// The state of the thread `sentinel-port`.
struct Service {
    engine: &'static Engine,
    tls: &'static Tls,
    poll: Poll,
    clients: Slab<Client>,
    /// The leader of the last `+switch-master`.
    announced: Option<Address>,
    last_id: i64,
}

impl Service {
    /// Serves the clients until the listening sockets are gone.
    fn run(mut self, listeners: &Listeners) {
        let mut events = Events::with_capacity(TURN_MAX);
        // The clients that can go on without an event.
        let mut due = Vec::new();
        let mut has_more = true;

        while !listeners.lock().is_empty() {
            let timeout = if has_more || !due.is_empty() { Duration::ZERO } else { TICK };
            if let Err(error) = self.poll.poll(&mut events, Some(timeout))
                && error.kind() != io::ErrorKind::Interrupted
            {
                return log::warning(&format!("The {NAME} stopped: {}", reason(&error)));
            }
            due.extend(events.iter().filter_map(|event| event.token.0.checked_sub(FIRST_TOKEN)));

            // One leader serves for the whole turn, so no reply contradicts the last announcement.
            let settings = self.engine.settings();
            let leader = group::with(self.engine, |machine| machine.heard_leader().cloned());
            let view = View { engine: self.engine, settings: &settings, leader };
            self.announce(&view, &mut due);
            has_more = self.accept(listeners, &settings, &mut due);

            due.sort_unstable();
            due.dedup();
            due.retain(|index| self.advance(*index, &view));
        }
    }

    /// Tells the subscribers about a new leader. The first one counts too, because they may have come
    /// while this node named none, and still know one from before its start.
    fn announce(&mut self, view: &View<'_>, due: &mut Vec<usize>) {
        let Some(new) = view.leader.as_ref().filter(|it| self.announced.as_ref() != Some(it))
        else {
            return;
        };

        let old = self.announced.replace(new.clone()).unwrap_or_else(|| new.clone());
        let name = &view.settings.group_name;
        let message = format!("{name} {} {} {} {}", old.host, old.port, new.host, new.port);
        for (index, client) in &mut self.clients {
            client.announce_switch(&message);
            due.push(index);
        }
    }

    /// Accepts new connections. Returns whether more may be waiting.
    fn accept(&mut self, listeners: &Listeners, settings: &Settings, due: &mut Vec<usize>) -> bool {
        for _ in 0..TURN_MAX {
            // After a failure, such as a lack of descriptors, the next turn tries again.
            let accepted = listeners.lock().iter().find_map(|listener| listener.accept().ok()?);
            let Some(socket) = accepted else { return false };

            // A connection that cannot be set up is closed, which its client sees.
            due.extend(self.admit(socket, settings).ok().flatten());
        }
        true
    }

    /// Adds a client, and returns its index; `None` if it is refused.
    fn admit(&mut self, socket: Socket, settings: &Settings) -> io::Result<Option<usize>> {
        let needs_password = !settings.sentinel_port_password.is_empty();
        let is_open = !needs_password && self.engine.acl.needs_no_password();
        let is_denied = settings.protected_mode && is_open && !socket.is_local();

        // The list then names TLS ports, and most clients use TLS for both kinds of server or for neither.
        let mut socket = match socket {
            Socket::Tcp(stream) if settings.tls.replication => self.tls.accept(stream)?,
            socket => socket,
        };
        if is_denied || !self.make_room(settings) {
            let error = if is_denied { DENIED } else { TOO_MANY };
            return socket.write(format!("-{error}\r\n").as_bytes()).map(|_| None);
        }

        let entry = self.clients.vacant_entry();
        let index = entry.key();
        socket.prepare(settings.tcp_keepalive_s)?;
        socket.register(self.poll.registry(), Token(FIRST_TOKEN + index))?;

        self.last_id += 1;
        entry.insert(Client::new(socket, Session::new(self.last_id, !needs_password)));
        Ok(Some(index))
    }

    /// Returns whether there is room for one more client, perhaps in place of a stranger.
    fn make_room(&mut self, settings: &Settings) -> bool {
        if self.clients.len() < settings.maxclients as usize {
            return true;
        }

        let strangers = self.clients.iter().filter(|(_, client)| !client.session.is_logged_in);
        let oldest = strangers.min_by_key(|(_, client)| client.session.id).map(|(index, _)| index);
        oldest.map(|index| self.clients.remove(index)).is_some()
    }

    /// Gives a client one step. Returns whether it needs another without an event.
    fn advance(&mut self, index: usize, view: &View<'_>) -> bool {
        let Some(client) = self.clients.get_mut(index) else { return false };
        match client.advance(view) {
            Ok(Progress::More) => true,
            Ok(Progress::Waiting) => false,
            Ok(Progress::Done) | Err(_) => {
                self.clients.remove(index).close();
                false
            }
        }
    }
}
