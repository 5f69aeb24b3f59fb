//! The connections on which a coordinator asks for the parts of a command
//! ([`ochre_engine::cluster::gather`]).

use std::io;
use std::time::Duration;

use ochre_cluster::NodeId;
use ochre_engine::engine::Engine;
use ochre_engine::state::coordinators::NodeLink;
use ochre_net::client::Client;
use ochre_resp::parse::Value;

use super::migrate::dial;
use super::node::address_of;
use crate::sockets::tls::Tls;

#[derive(Debug)]
struct Link(Client);

/// Connects to the client port of a node.
pub(crate) fn connect(
    engine: &Engine,
    tls: &Tls,
    node: &NodeId,
    timeout: Duration,
) -> io::Result<Box<dyn NodeLink>> {
    let (host, port, has_tls) = address_of(engine, node).map_err(io::Error::other)?;
    let stream =
        dial(engine, has_tls.then_some(tls), &host, port, timeout).map_err(io::Error::other)?;

    stream.socket().set_write_timeout(Some(timeout))?;
    Ok(Box::new(Link(Client::new(stream))))
}

impl NodeLink for Link {
    fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.send(bytes)
    }

    fn receive(&mut self, wait: Duration) -> io::Result<Option<Value>> {
        self.0.receive(wait)?;
        self.0.received_reply()
    }
}
