//! An HTTP port: its listening sockets, and the thread that serves them without blocking.
//! `sentinel-port` uses the same [`Port`], with a thread of another kind.
//!
//! Limits: [`CONNECTIONS_MAX`] connections. One more replaces the oldest that has not sent its whole
//! request, so slow clients cannot lock others out.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use ochre_config::snapshot::WebPort;
use ochre_net::listener::{BindAddr, Listener};
use ochre_net::socket::Socket;
use ochre_os::poll::{Events, Poll, Token, Waker};
use ochre_os::sync::Mutex;

use super::exchange::{Exchange, Progress};
use super::{Site, Unprotected};
use crate::process::clock::Clock;
use crate::process::{instance, log, reason};
use crate::sockets::listening::is_tolerated;
use crate::sockets::tls::Tls;

const CONNECTIONS_MAX: usize = 64;
const BACKLOG: u32 = 128;
/// Maximum poll timeout. After it, deadlines are checked and failed accepts are retried.
const TICK: Duration = Duration::from_secs(1);
/// The poll token of all sockets. There are so few that each wake-up checks them all.
pub(crate) const ANY: Token = Token(0);

/// The listening sockets. The thread ends when they are gone.
pub(crate) type Listeners = Arc<Mutex<Vec<Listener>>>;

/// An HTTP port that cannot be opened.
#[derive(Debug, thiserror::Error)]
#[error("Cannot serve the {site} on port {port}: {cause}")]
pub(crate) struct PortError {
    site: &'static str,
    port: u16,
    cause: Cause,
}

/// The reason that an HTTP port cannot be opened.
#[derive(Debug, thiserror::Error)]
enum Cause {
    #[error("{word} is no address of this machine")]
    UnknownAddress { word: String },
    #[error(transparent)]
    Unprotected(#[from] Unprotected),
    #[error("{word}: {}", reason(.error))]
    Listen { word: String, error: io::Error },
    #[error("none of its addresses is available")]
    NoAddress,
    #[error("{}", reason(.0))]
    Io(#[from] io::Error),
}

/// An HTTP port that can be opened, moved and closed.
#[derive(Debug, Default)]
pub(crate) struct Port(Mutex<Option<Open>>);

#[derive(Debug)]
struct Open {
    place: WebPort,
    listeners: Listeners,
    waker: Arc<Waker>,
}

impl Drop for Open {
    /// Frees the port at once. It does not wait for the thread, which may need the caller's locks.
    fn drop(&mut self) {
        self.listeners.lock().clear();
        // Without this wake-up, the thread ends after its next tick.
        drop(self.waker.wake());
    }
}

impl Port {
    /// Serves `site` at `place`, unless the port is open there already. On failure it is closed.
    pub(crate) fn change<S: Site>(
        &self,
        place: &WebPort,
        clock: &'static Clock,
        tls: &'static Tls,
        site: S,
    ) -> Result<(), PortError> {
        let publicity = site.may_be_public(place);
        let tls = place.has_tls.then_some(tls);
        let serve = move |poll, listeners: &Listeners| serve(poll, listeners, clock, tls, site);

        if let Some(first) = self.run(S::NAME, place, publicity, serve)? {
            let scheme = if place.has_tls { "https" } else { "http" };
            log::notice(&format!("Serving the {} at {scheme}://{first}{}", S::NAME, S::PATH));
        }
        Ok(())
    }

    /// Like [`Port::change`], for any protocol: the port's thread runs `serve`. `publicity` says whether it
    /// may listen beyond loopback. Returns the first address if it has opened the port.
    pub(crate) fn run(
        &self,
        name: &'static str,
        place: &WebPort,
        publicity: Result<(), Unprotected>,
        serve: impl FnOnce(Poll, &Listeners) + Send + 'static,
    ) -> Result<Option<SocketAddr>, PortError> {
        let mut open = self.0.lock();
        if open.as_ref().is_some_and(|open| open.place == *place) {
            return Ok(None);
        }
        *open = None;
        if place.port == 0 {
            return Ok(None);
        }

        let failed = |cause| PortError { site: name, port: place.port, cause };
        let (listeners, first) = listen(place, publicity).map_err(failed)?;
        *open = Some(start(name, place, listeners, serve).map_err(failed)?);
        Ok(Some(first))
    }

    /// Closes the port.
    pub(crate) fn close(&self) {
        *self.0.lock() = None;
    }
}

/// Opens the sockets. Also returns the first one's address.
fn listen(
    place: &WebPort,
    mut publicity: Result<(), Unprotected>,
) -> Result<(Vec<Listener>, SocketAddr), Cause> {
    let mut listeners = Vec::new();
    let mut first = None;
    for word in &place.bind {
        let addr = match BindAddr::resolve(word) {
            Some(addr) => addr,
            None if BindAddr::is_optional(word) => continue,
            None => return Err(Cause::UnknownAddress { word: word.clone() }),
        };
        if !addr.ip.is_loopback() {
            std::mem::replace(&mut publicity, Ok(()))?;
        }
        match Listener::tcp(addr.ip, place.port, BACKLOG) {
            Ok(listener) => listeners.push(listener),
            Err(error) if is_tolerated(addr.optional, &error) => continue,
            Err(error) => return Err(Cause::Listen { word: word.clone(), error }),
        }
        first = first.or(Some((addr.ip, place.port).into()));
    }
    Ok((listeners, first.ok_or(Cause::NoAddress)?))
}

/// Starts the thread that serves these sockets.
fn start(
    name: &'static str,
    place: &WebPort,
    mut listeners: Vec<Listener>,
    serve: impl FnOnce(Poll, &Listeners) + Send + 'static,
) -> Result<Open, Cause> {
    let poll = Poll::new()?;
    let waker = Arc::new(Waker::new(poll.registry(), ANY)?);
    for listener in &mut listeners {
        listener.register(poll.registry(), ANY)?;
    }
    let listeners = Arc::new(Mutex::new(listeners));
    let thread_listeners = Arc::clone(&listeners);
    let thread_waker = Arc::clone(&waker);
    instance::spawn(name, move || {
        // The thread keeps the waker, because closing it would withdraw its last event.
        let _waker = thread_waker;
        serve(poll, &thread_listeners);
    })?;
    Ok(Open { place: place.clone(), listeners, waker })
}

/// Accepts and answers requests until the listening sockets are gone.
fn serve<S: Site>(
    mut poll: Poll,
    listeners: &Listeners,
    clock: &Clock,
    tls: Option<&Tls>,
    mut site: S,
) {
    let mut events = Events::with_capacity(CONNECTIONS_MAX);
    let mut exchanges = Vec::<Exchange>::new();
    let mut has_more = true;
    while !listeners.lock().is_empty() {
        match poll.poll(&mut events, Some(if has_more { Duration::ZERO } else { TICK })) {
            Err(error) if error.kind() != io::ErrorKind::Interrupted => {
                return log::warning(&format!("The {} stopped: {}", S::NAME, reason(&error)));
            }
            _ => {}
        }

        let now_ms = clock.now().steady_ms;
        // One connection for each turn, so that a flood cannot replace requests before they are read.
        let accepted = listeners.lock().iter().find_map(|listener| listener.accept().ok()?);
        has_more = accepted.is_some();
        let socket = accepted.map(|socket| match (socket, tls) {
            (Socket::Tcp(stream), Some(tls)) => tls.accept(stream),
            (socket, _) => Ok(socket),
        });
        // A connection that cannot be set up is closed, which its client sees.
        if let Some(Ok(socket)) = socket
            && let Ok(new) = Exchange::new(socket, poll.registry(), now_ms)
        {
            if exchanges.len() == CONNECTIONS_MAX {
                exchanges.remove(exchanges.iter().position(Exchange::is_reading).unwrap_or(0));
            }
            exchanges.push(new);
            debug_assert!(exchanges.len() <= CONNECTIONS_MAX);
        }

        exchanges.retain_mut(|exchange| {
            let progress = exchange.advance(&mut site, poll.registry(), now_ms);
            has_more |= matches!(progress, Ok(Progress::More));
            matches!(progress, Ok(Progress::More | Progress::Waiting))
        });
    }
}
