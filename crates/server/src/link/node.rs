//! A blocking connection to the client port of another cluster node.

use std::io::ErrorKind;
use std::time::Duration;

use ochre_cluster::NodeId;
use ochre_engine::cluster::moves::SILENT;
use ochre_engine::engine::Engine;
use ochre_net::client::Client;
use ochre_resp::parse::Value;
use ochre_resp::push_command;

use super::migrate::dial;
use crate::process::reason;
use crate::sockets::tls::Tls;

/// Timeout for reaching the node.
const PATIENCE: Duration = Duration::from_secs(5);
/// Read timeout, after which control returns to the caller.
const LOOK: Duration = Duration::from_millis(20);

/// The start of every error that a broken connection causes.
pub(super) const LOST: &str = "Connection lost to target";

/// Sends a command to a node and waits for the answer.
pub(crate) fn ask(
    engine: &Engine,
    tls: &'static Tls,
    node: &NodeId,
    command: &[&str],
) -> Result<Value, String> {
    let mut request = Vec::new();
    push_command(&mut request, command);
    NodeClient::connect(engine, tls, node)?.ask(&request, PATIENCE)
}

/// A blocking client of another cluster node. Errors are readable messages.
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
    ) -> Result<Self, String> {
        let view = engine.cluster.handle().ok_or("Cluster mode is disabled")?.view();
        let node = view.node(node).ok_or("The node is no longer in the cluster")?;
        let settings = engine.runtime().0.settings.clone();
        let has_tls = settings.tls.cluster && node.tls_port > 0;
        let port = if has_tls { node.tls_port } else { node.port };
        let stream = dial(engine, has_tls.then_some(tls), (&node.ip, port), PATIENCE)
            .map_err(|why| format!("Unable to connect to target node: {why}"))?;
        let mut client = Self { client: Client::new(stream) };
        let (user, password) = (&settings.replica.user, &settings.replica.password);
        if !password.is_empty() {
            let user = if user.is_empty() { &b"default"[..] } else { user };
            let mut login = Vec::new();
            push_command(&mut login, &[&b"AUTH"[..], user, password]);
            client
                .ask(&login, PATIENCE)
                .map_err(|why| format!("Failed to AUTH to target node: {why}"))?;
        }
        Ok(client)
    }

    /// Sends bytes, waiting up to `patience` for a busy node.
    pub(super) fn send(&mut self, bytes: &[u8], patience: Duration) -> Result<(), String> {
        let socket = self.client.stream().socket();
        socket.set_write_timeout(Some(patience)).map_err(|error| reason(&error))?;
        self.client.send(bytes).map_err(|error| format!("{LOST}: {}", reason(&error)))
    }

    /// The next reply, if it comes within `wait`.
    pub(super) fn hear(&mut self, wait: Duration) -> Result<Option<Value>, String> {
        self.client.reply(wait).map_err(|error| match error.kind() {
            ErrorKind::UnexpectedEof => LOST.into(),
            ErrorKind::InvalidData => format!("Protocol error from the node: {error}"),
            _ => format!("{LOST}: {}", reason(&error)),
        })
    }

    /// Sends a command and waits for its reply. An error reply is returned as `Err`.
    pub(super) fn ask(&mut self, command: &[u8], patience: Duration) -> Result<Value, String> {
        self.send(command, patience)?;
        for _ in 0..patience.as_millis() / LOOK.as_millis() {
            if let Some(value) = self.hear(LOOK)? {
                let refusal = value.error().map(|text| String::from_utf8_lossy(text).into_owned());
                return refusal
                    .map_or(Ok(value), |text| Err(format!("Error reply from the node: {text}")));
            }
        }
        Err(SILENT.into())
    }
}
