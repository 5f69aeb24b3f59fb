//! A blocking connection to the client port of another node of the cluster or the group.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use ochre_cluster::NodeId;
use ochre_command::ReplyError;
use ochre_config::Settings;
use ochre_config::snapshot::ReplicaSettings;
use ochre_engine::cluster::moves::SILENT;
use ochre_engine::engine::Engine;
use ochre_engine::host::AskError;
use ochre_net::client::{Client, Stream};
use ochre_resp::parse::Value;
use ochre_resp::push_command;

use super::migrate::{DialError, dial, dial_at};
use crate::process::reason;
use crate::sockets::tls::Tls;

/// Timeout for reaching the node.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Read timeout, after which control returns to the caller.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The reason that an exchange with another cluster node has failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum NodeError {
    #[error("Cluster mode is disabled")]
    NoCluster,
    #[error("The node is no longer in the cluster")]
    UnknownNode,
    #[error("Unable to connect to target node: {0}")]
    Dial(DialError),
    #[error("Failed to AUTH to target node: {0}")]
    Login(Box<NodeError>),
    #[error("{}", reason(.0))]
    Socket(io::Error),
    #[error("Connection lost to target")]
    Closed,
    #[error("Connection lost to target: {}", reason(.0))]
    Lost(io::Error),
    #[error("Protocol error from the node: {0}")]
    Protocol(io::Error),
    #[error("Error reply from the node: {0}")]
    Refused(ReplyError),
    #[error("{SILENT}")]
    Silent,
}

impl From<NodeError> for AskError {
    fn from(error: NodeError) -> Self {
        match error {
            NodeError::Refused(reply) => Self::Refused(reply),
            other => Self::Link(Box::new(other)),
        }
    }
}

/// Sends a command to a node and waits for the answer.
pub(crate) fn ask(
    engine: &Engine,
    tls: &'static Tls,
    node: &NodeId,
    command: &[&str],
) -> Result<Value, AskError> {
    let mut request = Vec::new();
    push_command(&mut request, command);
    let mut client = NodeClient::connect(engine, tls, node)?;
    Ok(client.ask(&request, TIMEOUT)?)
}

/// The host and the client port of a cluster node, and whether that port has TLS.
pub(super) fn address_of(engine: &Engine, id: &NodeId) -> Result<(String, u16, bool), NodeError> {
    let view = engine.cluster.handle().ok_or(NodeError::NoCluster)?.view();
    let node = view.node(id).ok_or(NodeError::UnknownNode)?;
    let settings = engine.settings();
    let has_tls = node.tls_port > 0 && (settings.tls.cluster || node.port == 0);

    // A node that has met no other does not know its address.
    let host = match settings.bind.first().map(|it| it.trim_start_matches('-')) {
        _ if !node.ip.is_empty() || *id != view.me().id => &node.ip,
        None | Some("*" | "0.0.0.0") => "127.0.0.1",
        Some("::*" | "::") => "::1",
        Some(bound) => bound,
    };
    Ok((host.to_owned(), if has_tls { node.tls_port } else { node.port }, has_tls))
}

/// The encoded AUTH with the replication credentials; `None` without `masterauth`.
pub(crate) fn login_command(settings: &Settings) -> Option<Vec<u8>> {
    let ReplicaSettings { user, password, .. } = &settings.replica;
    let user = if user.is_empty() { &b"default"[..] } else { user };

    let mut login = Vec::new();
    push_command(&mut login, &[&b"AUTH"[..], user, password]);
    (!password.is_empty()).then_some(login)
}

/// A blocking client of another cluster node.
pub(super) struct NodeClient {
    pub(super) client: Client,
}

impl NodeClient {
    /// Connects to a node, over TLS if configured, and authenticates with the replication
    /// credentials.
    pub(super) fn connect(
        engine: &Engine,
        tls: &'static Tls,
        node: &NodeId,
    ) -> Result<Self, NodeError> {
        let (host, port, has_tls) = address_of(engine, node)?;
        Self::dial(engine, has_tls.then_some(tls), &host, port, TIMEOUT)
    }

    /// Connects to an address, and authenticates with the replication credentials.
    pub(super) fn dial(
        engine: &Engine,
        tls: Option<&Tls>,
        host: &str,
        port: u16,
        timeout: Duration,
    ) -> Result<Self, NodeError> {
        let stream = dial(engine, tls, host, port, timeout).map_err(NodeError::Dial)?;
        Self::log_in(engine, stream, timeout)
    }

    /// Like [`NodeClient::dial`], for a host whose addresses are known.
    pub(super) fn dial_at(
        engine: &Engine,
        tls: Option<&Tls>,
        host: &str,
        addresses: &[SocketAddr],
        timeout: Duration,
    ) -> Result<Self, NodeError> {
        let stream = dial_at(engine, tls, host, addresses, timeout).map_err(NodeError::Dial)?;
        Self::log_in(engine, stream, timeout)
    }

    fn log_in(engine: &Engine, stream: Stream, timeout: Duration) -> Result<Self, NodeError> {
        let mut client = Self { client: Client::new(stream) };
        if let Some(login) = login_command(&engine.settings()) {
            client.ask(&login, timeout).map_err(|error| NodeError::Login(Box::new(error)))?;
        }
        Ok(client)
    }

    /// Sends bytes, waiting up to `timeout` for a busy node.
    pub(super) fn send(&mut self, bytes: &[u8], timeout: Duration) -> Result<(), NodeError> {
        let socket = self.client.stream().socket();
        socket.set_write_timeout(Some(timeout)).map_err(NodeError::Socket)?;
        self.client.send(bytes).map_err(NodeError::Lost)
    }

    /// The next reply, if it comes within `wait`.
    pub(super) fn receive(&mut self, wait: Duration) -> Result<Option<Value>, NodeError> {
        self.client.reply(wait).map_err(|error| match error.kind() {
            ErrorKind::UnexpectedEof => NodeError::Closed,
            ErrorKind::InvalidData => NodeError::Protocol(error),
            _ => NodeError::Lost(error),
        })
    }

    /// Sends a command and waits for its reply. An error reply is returned as `Err`.
    pub(super) fn ask(&mut self, command: &[u8], timeout: Duration) -> Result<Value, NodeError> {
        self.send(command, timeout)?;
        for _ in 0..timeout.as_millis() / POLL_INTERVAL.as_millis() {
            let Some(value) = self.receive(POLL_INTERVAL)? else { continue };
            if let Some(text) = value.error() {
                return Err(NodeError::Refused(ReplyError::new(String::from_utf8_lossy(text))));
            }
            return Ok(value);
        }
        Err(NodeError::Silent)
    }
}
