//! The listening sockets, shared by the acceptor and by CONFIG SET of a port or of `bind`.
//!
//! The acceptor's poll watches them; CONFIG SET runs on any loop and changes the set from there,
//! through a clone of that poll's registry. A change is atomic: addresses that stay keep their
//! sockets (and the connections waiting in them), new ones are opened next, and only when all are
//! open the others are closed. An old socket that conflicts with a new one (`*` and `127.0.0.1` on
//! the same port) is closed first, and reopened if the change fails.
//!
//! Lock: one mutex, a leaf; held by the acceptor for one non-blocking accept, and by a change.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use ochre_config::Settings;
use ochre_net::listener::{BindAddr, Listener};
use ochre_net::socket::Socket;
use ochre_os::poll::{Registry, Token};
use ochre_os::sync::{Mutex, MutexGuard};

use crate::process::reason;
use crate::sockets::tls::Tls;

/// The lowest poll token for listeners. Connections use much smaller tokens.
pub(crate) const FIRST_TOKEN: usize = usize::MAX - 1024;

/// The server's listening sockets and TLS configuration.
#[derive(Debug)]
pub(crate) struct Listening {
    state: Mutex<State>,
    /// TLS configuration for the TLS port and for outbound links.
    pub(crate) tls: Tls,
    /// Sockets that are open already: see [`Early`].
    early: Mutex<Early>,
}

/// Sockets opened before daemonizing, so that clients can connect as soon as the parent process
/// exits. Their connections queue until the server accepts.
#[derive(Debug, Default)]
pub(crate) struct Early(Vec<(Endpoint, Listener)>);

impl Early {
    /// Opens as many sockets as possible. Failures are retried and reported when the server starts
    /// listening.
    pub(crate) fn open(settings: &Settings) -> Self {
        let tcp = wanted(settings).unwrap_or_default().into_iter().map(|wanted| wanted.endpoint);
        let unix = settings.unixsocket.iter().map(|path| Endpoint::unix(path, settings));
        let open = |endpoint: Endpoint| {
            let listener = endpoint.listen(settings.tcp_backlog)?;
            Ok((endpoint, listener))
        };
        // Open the Unix socket last and only if all ports were free, because a failed start would
        // leave its file.
        Self(tcp.chain(unix).map(open).map_while(io::Result::ok).collect())
    }

    /// Opens a free port on 127.0.0.1, and returns its number.
    pub(crate) fn any_port() -> io::Result<(Self, u16)> {
        const BACKLOG: u32 = 511;
        let socket = ochre_os::net::Socket::listen((Ipv4Addr::LOCALHOST, 0).into(), BACKLOG)?;
        let addr = socket.local_addr()?;
        let listener = Listener::Tcp(socket);
        Ok((Self(vec![(Endpoint::Tcp(addr, Port::Own), listener)]), addr.port()))
    }

    fn take(&mut self, endpoint: &Endpoint) -> Option<Listener> {
        let at = self.0.iter().position(|(known, _)| known == endpoint)?;
        Some(self.0.swap_remove(at).1)
    }
}

#[derive(Debug, Default)]
struct State {
    /// The acceptor's poll registry; `None` after shutdown.
    registry: Option<Registry>,
    open: Vec<Open>,
    port: u16,
    tls_port: u16,
    /// `bind` as written, for INFO.
    words: Vec<String>,
}

#[derive(Debug)]
struct Open {
    token: usize,
    endpoint: Endpoint,
    listener: Listener,
}

/// The server that a client of a port wants to reach.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Port {
    /// This node: `port`, `tls-port` and the Unix socket.
    Own,
    /// The primary, whichever node that is: `primary-port` and `tls-primary-port`.
    Primary,
}

/// An address that the server listens on.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Endpoint {
    Tcp(SocketAddr, Port),
    /// A TCP address for TLS connections.
    Tls(SocketAddr, Port),
    Unix {
        path: PathBuf,
        /// File permissions; 0 for the default.
        mode: u32,
        /// Name of the file's group; empty for the default.
        group: String,
    },
}

impl Endpoint {
    fn unix(path: &Path, settings: &Settings) -> Self {
        let mode = settings.unixsocket_mode;
        let group = settings.unixsocket_group.clone();
        Self::Unix { path: path.to_owned(), mode, group }
    }

    fn listen(&self, backlog: u32) -> io::Result<Listener> {
        match self {
            Self::Tcp(addr, _) | Self::Tls(addr, _) => {
                Listener::tcp(addr.ip(), addr.port(), backlog)
            }
            Self::Unix { path, mode, group } => {
                let id = (!group.is_empty()).then(|| group_id(group)).transpose()?;
                super::unix_file::check_replaceable(path)?;
                let listener = Listener::unix(path, *mode, backlog)?;
                if id.is_some() {
                    std::os::unix::fs::chown(path, None, id)?;
                }
                Ok(listener)
            }
        }
    }

    fn addr(&self) -> Option<&SocketAddr> {
        match self {
            Self::Tcp(addr, _) | Self::Tls(addr, _) => Some(addr),
            Self::Unix { .. } => None,
        }
    }

    /// The listener type as named in INFO and the log.
    fn kind(&self) -> &'static str {
        match self {
            Self::Tcp(..) => "tcp",
            Self::Unix { .. } => "unix",
            Self::Tls(..) => "tls",
        }
    }

    fn port(&self) -> Port {
        match self {
            Self::Tcp(_, port) | Self::Tls(_, port) => *port,
            Self::Unix { .. } => Port::Own,
        }
    }

    /// Whether two different addresses conflict.
    fn overlaps(&self, other: &Self) -> bool {
        let Some(ours) = self.addr() else { return false };
        let Some(theirs) = other.addr() else { return false };
        let has_wildcard = ours.ip().is_unspecified() || theirs.ip().is_unspecified();
        ours.port() == theirs.port()
            && ours.is_ipv4() == theirs.is_ipv4()
            && (has_wildcard || ours.ip() == theirs.ip())
    }
}

/// The ID of a group in `/etc/group`. A number stands for itself.
fn group_id(name: &str) -> io::Result<u32> {
    if let Ok(id) = name.parse() {
        return Ok(id);
    }
    let id_of =
        |line: &str| line.strip_prefix(name)?.strip_prefix(':')?.split(':').nth(1)?.parse().ok();
    let found = crate::process::read_system_file("/etc/group")?.lines().find_map(id_of);
    found.ok_or_else(|| io::Error::other(format!("/etc/group has no group '{name}'")))
}

/// Listening failed; the cause has been logged.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct CannotListen;

impl Listening {
    /// Creates an empty set that registers with the acceptor's poll.
    pub(crate) fn new(registry: Registry) -> Self {
        let state = State { registry: Some(registry), ..State::default() };
        Self { state: Mutex::new(state), tls: Tls::default(), early: Mutex::default() }
    }

    /// Adopts pre-opened sockets, to be used when their addresses are requested.
    pub(crate) fn adopt(&self, early: Early) {
        *self.early.lock() = early;
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Replaces the TCP and TLS listeners with the configured ones.
    pub(crate) fn change(&self, settings: &Settings) -> Result<(), CannotListen> {
        let wanted = wanted(settings)?;
        let mut state = self.state();
        let stays = |open: &Open| match &open.endpoint {
            Endpoint::Tcp(..) | Endpoint::Tls(..) => {
                wanted.iter().any(|one| one.endpoint == open.endpoint)
            }
            Endpoint::Unix { .. } => true,
        };
        let (mut kept, mut leaving): (Vec<Open>, Vec<Open>) = state.open.drain(..).partition(stays);

        let kept_before = kept.len();
        let mut in_the_way: Vec<Endpoint> = Vec::new();
        let mut failed = false;
        for Wanted { word, optional, endpoint, port } in wanted {
            if kept.iter().any(|open| open.endpoint == endpoint) {
                continue;
            }

            // An old socket that conflicts with the new one must be closed before the bind.
            for open in leaving.extract_if(.., |open| open.endpoint.overlaps(&endpoint)) {
                in_the_way.push(open.endpoint);
            }
            let busy: Vec<usize> = kept.iter().chain(&leaving).map(|open| open.token).collect();
            match self.open(&state, endpoint, settings.tcp_backlog, &busy) {
                Ok(open) => kept.push(open),
                Err(error) => {
                    crate::process::log::warning(&format!(
                        "Warning: Could not create server TCP listening socket {word}:{port}: bind: {}",
                        reason(&error)
                    ));
                    if !is_tolerated(optional, &error) {
                        failed = true;
                        break;
                    }
                }
            }
        }

        if !failed {
            drop(leaving);
            state.open = kept;
            state.port = settings.port;
            state.tls_port = settings.tls.port;
            state.words.clone_from(&settings.bind);
            return Ok(());
        }

        // Roll back: close the new sockets and reopen the closed ones.
        kept.truncate(kept_before);
        kept.append(&mut leaving);
        self.reopen(&state, in_the_way, settings, &mut kept);
        state.open = kept;
        Err(CannotListen)
    }

    /// Listens again on the endpoints that a failed change has closed, and adds them to `kept`.
    fn reopen(
        &self,
        state: &State,
        closed: Vec<Endpoint>,
        settings: &Settings,
        kept: &mut Vec<Open>,
    ) {
        for endpoint in closed {
            let busy: Vec<usize> = kept.iter().map(|open| open.token).collect();
            match self.open(state, endpoint, settings.tcp_backlog, &busy) {
                Ok(open) => kept.push(open),
                Err(error) => crate::process::log::warning(&format!(
                    "Failed to restore a previous listening socket: {}. Check bind and port.",
                    reason(&error)
                )),
            }
        }
    }

    /// Listens on the unix socket of the settings, if there is one.
    pub(crate) fn add_unix(&self, settings: &Settings) -> io::Result<()> {
        let Some(path) = &settings.unixsocket else { return Ok(()) };
        let mut state = self.state();
        let busy: Vec<usize> = state.open.iter().map(|open| open.token).collect();
        let open =
            self.open(&state, Endpoint::unix(path, settings), settings.tcp_backlog, &busy)?;
        state.open.push(open);
        Ok(())
    }

    fn open(
        &self,
        state: &State,
        endpoint: Endpoint,
        backlog: u32,
        busy: &[usize],
    ) -> io::Result<Open> {
        let ended = || io::Error::other("the server has stopped");
        let registry = state.registry.as_ref().ok_or_else(ended)?;
        let early = self.early.lock().take(&endpoint);
        let mut listener = match early {
            Some(listener) => listener,
            None => endpoint.listen(backlog)?,
        };
        // There are fewer listeners than tokens: `bind` takes at most sixteen addresses, for four ports.
        let token = (FIRST_TOKEN..).find(|token| !busy.contains(token)).unwrap_or(FIRST_TOKEN);
        listener.register(registry, Token(token))?;
        Ok(Open { token, endpoint, listener })
    }

    /// Accepts one connection. Returns `None` if none is pending or the listener is closed.
    pub(crate) fn accept(&self, token: usize) -> io::Result<Option<(Socket, Port)>> {
        let (socket, is_tls, port) = {
            let state = self.state();
            let Some(open) = state.open.iter().find(|open| open.token == token) else {
                return Ok(None);
            };
            let is_tls = matches!(open.endpoint, Endpoint::Tls(..));
            (open.listener.accept()?, is_tls, open.endpoint.port())
        };
        match socket {
            Some(Socket::Tcp(stream)) if is_tls => Ok(Some((self.tls.accept(stream)?, port))),
            other => Ok(other.map(|socket| (socket, port))),
        }
    }

    /// Whether the listener with this token accepts TLS connections.
    pub(crate) fn is_tls(&self, token: usize) -> bool {
        let is_it = |open: &Open| open.token == token && matches!(open.endpoint, Endpoint::Tls(..));
        self.state().open.iter().any(is_it)
    }

    /// Closes all sockets permanently. Files of unix sockets stay.
    pub(crate) fn close(&self) {
        let mut state = self.state();
        state.open.clear();
        state.registry = None;
    }

    /// Whether no listener leads to this node itself.
    pub(crate) fn is_empty(&self) -> bool {
        self.state().open.iter().all(|open| open.endpoint.port() != Port::Own)
    }

    /// The TCP port in use, or the TLS port if there is no plain one.
    pub(crate) fn port(&self) -> u16 {
        let state = self.state();
        if state.port == 0 { state.tls_port } else { state.port }
    }

    /// The distinct types of the listeners that lead to this node itself.
    pub(crate) fn kinds(&self) -> Vec<&'static str> {
        let state = self.state();
        let own = || state.open.iter().filter(|open| open.endpoint.port() == Port::Own);
        let is_there = |kind: &&str| own().any(|open| open.endpoint.kind() == *kind);
        ["tcp", "unix", "tls"].into_iter().filter(is_there).collect()
    }

    /// Describes the listeners for INFO, such as `name=tcp,bind=127.0.0.1,port=6379`.
    pub(crate) fn describe(&self) -> Vec<String> {
        let kinds = self.kinds();
        let state = self.state();
        let words: String = state.words.iter().map(|word| format!(",bind={word}")).collect();
        let path = state.open.iter().find_map(|open| match &open.endpoint {
            Endpoint::Unix { path, .. } => Some(path.display().to_string()),
            _ => None,
        });
        let line = |kind| match kind {
            "tcp" => format!("name=tcp{words},port={}", state.port),
            "tls" => format!("name=tls{words},port={}", state.tls_port),
            _ => format!("name=unix,bind={}", path.as_deref().unwrap_or_default()),
        };
        kinds.into_iter().map(line).collect()
    }
}

/// A configured listen address.
struct Wanted<'a> {
    /// The address as written in `bind`.
    word: &'a str,
    /// The address has a `-` prefix and may be unavailable.
    optional: bool,
    endpoint: Endpoint,
    port: u16,
}

/// Constructor of a TCP or TLS `Endpoint`.
type AsEndpoint = fn(SocketAddr, Port) -> Endpoint;

/// The configured addresses, deduplicated.
fn wanted(settings: &Settings) -> Result<Vec<Wanted<'_>>, CannotListen> {
    let mut wanted: Vec<Wanted<'_>> = Vec::new();
    let ports: [(u16, AsEndpoint, Port); 4] = [
        (settings.port, Endpoint::Tcp, Port::Own),
        (settings.tls.port, Endpoint::Tls, Port::Own),
        (settings.primary_port, Endpoint::Tcp, Port::Primary),
        (settings.tls.primary_port, Endpoint::Tls, Port::Primary),
    ];
    for (port, endpoint, leads_to) in ports.into_iter().filter(|(port, ..)| *port != 0) {
        for word in &settings.bind {
            let Some(addr) = BindAddr::resolve(word) else {
                crate::process::log::warning(&format!(
                    "Warning: Could not create server TCP listening socket {word}:{port}: \
                     Name or service not known"
                ));
                if !BindAddr::is_optional(word) {
                    return Err(CannotListen);
                }
                continue;
            };
            let endpoint = endpoint(SocketAddr::new(addr.ip, port), leads_to);
            if !wanted.iter().any(|other| other.endpoint == endpoint) {
                wanted.push(Wanted { word, optional: addr.optional, endpoint, port });
            }
        }
    }
    Ok(wanted)
}

/// Whether a bind error is tolerated: the address is optional (`-`) and it or its family is
/// unavailable. A port in use is never tolerated.
pub(crate) fn is_tolerated(optional: bool, error: &io::Error) -> bool {
    use rustix::io::Errno;
    const MISSING: [Errno; 5] = [
        Errno::ADDRNOTAVAIL,
        Errno::AFNOSUPPORT,
        Errno::PROTONOSUPPORT,
        Errno::PFNOSUPPORT,
        Errno::NOPROTOOPT,
    ];
    optional
        && error.raw_os_error().is_some_and(|code| MISSING.iter().any(|e| e.raw_os_error() == code))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ochre_config::{Config, Environment};
    use std::net::{TcpListener, TcpStream};

    fn settings(port: u16, bind: &[&str]) -> Settings {
        let surroundings = Environment { cores: 1, dir: "/".into() };
        let mut settings = Settings::of(&Config::new(&surroundings));
        settings.port = port;
        settings.bind = bind.iter().map(|word| (*word).to_owned()).collect();
        settings
    }

    fn listening() -> (ochre_os::poll::Poll, Listening) {
        let poll = ochre_os::poll::Poll::new().unwrap();
        let listening = Listening::new(poll.registry().try_clone().unwrap());
        (poll, listening)
    }

    fn free_port() -> u16 {
        TcpListener::bind(("127.0.0.1", 0)).unwrap().local_addr().unwrap().port()
    }

    fn accepts(listening: &Listening) -> bool {
        let tokens: Vec<usize> = listening.state().open.iter().map(|open| open.token).collect();
        let mut accepted = false;
        for _ in 0..1000 {
            accepted |= tokens.iter().any(|token| listening.accept(*token).unwrap().is_some());
            if accepted {
                break;
            }
            std::thread::yield_now();
        }
        accepted
    }

    #[test]
    fn bind_addresses_can_change_while_the_server_listens() {
        let (_poll, listening) = listening();
        let port = free_port();
        listening.change(&settings(port, &["127.0.0.1"])).unwrap();
        let waiting = TcpStream::connect(("127.0.0.1", port)).unwrap();
        // A wider and a narrower set on the same port; the first socket stays until `*` replaces it.
        listening.change(&settings(port, &["127.0.0.1", "127.0.0.2"])).unwrap();
        assert!(accepts(&listening));
        drop(waiting);
        assert!(TcpStream::connect(("127.0.0.2", port)).is_ok());
        listening.change(&settings(port, &["*"])).unwrap();
        assert!(TcpStream::connect(("127.0.0.3", port)).is_ok());
        assert_eq!(listening.describe(), [format!("name=tcp,bind=*,port={port}")]);
        let other = free_port();
        listening.change(&settings(other, &["127.0.0.1"])).unwrap();
        assert!(TcpStream::connect(("127.0.0.1", port)).is_err());
        assert!(TcpStream::connect(("127.0.0.1", other)).is_ok());
        listening.change(&settings(0, &["127.0.0.1"])).unwrap();
        assert!(listening.is_empty() && listening.describe().is_empty());
    }

    #[test]
    fn a_failed_reconfiguration_keeps_the_old_listeners() {
        let (_poll, listening) = listening();
        let port = free_port();
        listening.change(&settings(port, &["*"])).unwrap();
        // 192.0.2.77 is reserved for documentation, so binding fails; 127.0.0.1 forces `*` to close
        // first.
        let bad = settings(port, &["127.0.0.1", "192.0.2.77"]);
        assert_eq!(listening.change(&bad), Err(CannotListen));
        assert!(TcpStream::connect(("127.0.0.9", port)).is_ok());
        assert!(accepts(&listening));
        assert_eq!(listening.port(), port);
        let (_poll2, second) = super::tests::listening();
        second.change(&settings(port, &["127.0.0.1"])).unwrap_err();
        assert!(second.is_empty());
        // An unavailable address is tolerated; a port in use is not.
        listening.change(&settings(port, &["*", "-192.0.2.77"])).unwrap();
        assert_eq!(second.change(&settings(port, &["-127.0.0.1"])), Err(CannotListen));
        assert_eq!(listening.change(&settings(port, &["no.such.host.invalid"])), Err(CannotListen));
        assert!(TcpStream::connect(("127.0.0.1", port)).is_ok());
    }

    /// The TLS port has its own sockets, and can swap numbers with the plain port.
    #[test]
    fn the_tls_listener_can_take_over_the_plain_port() {
        let (_poll, listening) = listening();
        let one = free_port();
        let two = free_port();
        let with = |port, tls_port| {
            let mut settings = settings(port, &["127.0.0.1"]);
            settings.tls.port = tls_port;
            settings
        };
        listening.change(&with(one, two)).unwrap();
        assert_eq!(listening.kinds(), ["tcp", "tls"]);
        let tls_line = format!("name=tls,bind=127.0.0.1,port={two}");
        assert_eq!(listening.describe()[1], tls_line);
        listening.change(&with(0, one)).unwrap();
        assert_eq!((listening.kinds(), listening.port()), (vec!["tls"], one));
        assert!(TcpStream::connect(("127.0.0.1", two)).is_err());
        // Using one port for both fails and is rolled back.
        assert_eq!(listening.change(&with(one, one)), Err(CannotListen));
        assert_eq!(listening.kinds(), ["tls"]);
        let _waiting = TcpStream::connect(("127.0.0.1", one)).unwrap();
        // This test has no TLS configuration.
        let token = listening.state().open[0].token;
        assert!(listening.is_tls(token));
        let mut result = listening.accept(token);
        while matches!(result, Ok(None)) {
            result = listening.accept(token);
        }
        assert!(result.is_err());
    }

    /// A client that connects to a pre-opened socket before it is adopted is served.
    #[test]
    fn pre_opened_sockets_are_adopted() {
        let (_poll, listening) = listening();
        let settings = settings(free_port(), &["127.0.0.1"]);
        listening.adopt(Early::open(&settings));
        let _client = TcpStream::connect(("127.0.0.1", settings.port)).unwrap();
        listening.change(&settings).unwrap();
        assert!(accepts(&listening));
    }

    #[test]
    fn a_unix_socket_gets_the_configured_permissions() {
        use std::os::unix::fs::PermissionsExt;
        let dir = crate::testing::scratch_dir("unix");
        let path = dir.join("s");
        let (_poll, listening) = listening();
        // A socket on which nothing listens is replaced.
        drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
        let mut settings_of_unix = settings(0, &[]);
        settings_of_unix.unixsocket = Some(path.clone());
        settings_of_unix.unixsocket_mode = 0o700;
        listening.add_unix(&settings_of_unix).unwrap();
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o700);
        assert_eq!(listening.kinds(), ["unix"]);
        let port = free_port();
        listening.change(&settings(port, &["127.0.0.1"])).unwrap();
        assert_eq!(listening.kinds(), ["tcp", "unix"]);
        let _client = std::os::unix::net::UnixStream::connect(&path).unwrap();
        assert!(accepts(&listening));
        listening.close();
        assert!(listening.is_empty());
        drop(std::fs::remove_dir_all(dir));
    }
}
