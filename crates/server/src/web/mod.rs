//! The HTTP servers. Each has a port and a thread of its own, so a busy console cannot fail a probe.
//!
//! - [`port`]: the listening sockets and the thread;
//! - [`exchange`]: one request and its response;
//! - [`metrics`]: `/metrics` and the probes;
//! - [`console`]: the console's files, logins and commands.

pub(crate) mod console;
mod exchange;
pub(crate) mod metrics;
pub(crate) mod port;

use std::os::unix::net::UnixStream;

use ochre_config::snapshot::WebPort;
use ochre_console::http::{Request, Response};

/// The paths behind one port. [`Site::answer`] runs on the port's only thread, so it must be quick.
pub(crate) trait Site: Send + 'static {
    /// The site's name, for the log and the thread.
    const NAME: &'static str;
    /// The path that the log names.
    const PATH: &'static str;
    /// The largest body of a request, in bytes.
    const BODY_MAX: usize;

    /// Fails with the reason if the site must not be reachable from other machines.
    fn may_be_public(&self, _port: &WebPort) -> Result<(), Unprotected> {
        Ok(())
    }

    /// Answers one request.
    fn answer(&mut self, request: &Request<'_>, peer: &Peer) -> Answer;
}

/// The other end of an HTTP connection.
#[derive(Debug)]
pub(crate) struct Peer {
    /// The remote and the local address.
    addresses: (String, String),
    is_local: bool,
    has_tls: bool,
}

/// A site's answer to a request.
#[derive(Debug)]
pub(crate) enum Answer {
    /// A complete response.
    Whole(Response),
    /// Commands for a connection to the server. Its replies are the response's body.
    Relay(UnixStream, Vec<u8>),
}

/// The reason that a site may listen only on loopback addresses.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unprotected {
    #[error("an address other than loopback needs console-tls yes")]
    NoTls,
    #[error("an address other than loopback needs a password for the user default")]
    NoPassword,
}
