//! Addresses reported to clients. They depend on the client's own connection and on
//! `cluster-preferred-endpoint-type`.

use super::{Node, View};
use crate::config::Endpoint;

/// Kind of connection that a client uses.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Client {
    /// Whether the client is connected over TLS.
    pub has_tls: bool,
    /// Whether the client is connected over IPv6.
    pub is_ipv6: bool,
}

impl Client {
    /// The node's IP address for this client.
    pub(super) fn ip(self, node: &Node) -> &str {
        let announced = if self.is_ipv6 { &node.client_ipv6 } else { &node.client_ipv4 };
        if announced.is_empty() { &node.ip } else { announced }
    }

    /// The node's port for this client.
    pub(super) fn port(self, node: &Node) -> u16 {
        let (announced, port, other) = if self.has_tls {
            (node.client_tls_port, node.tls_port, node.port)
        } else {
            (node.client_port, node.port, node.tls_port)
        };
        match (announced, port) {
            // Fall back to the other port if the node has none of this kind.
            (0, 0) => other,
            (0, port) => port,
            (announced, _) => announced,
        }
    }
}

impl View {
    /// Host by which a client should reach a node; `None` if it should use the address that it
    /// connected to.
    pub fn endpoint<'a>(&self, node: &'a Node, client: Client) -> Option<&'a str> {
        match self.preferred_endpoint {
            Endpoint::Ip => Some(client.ip(node)),
            Endpoint::Hostname if node.hostname.is_empty() => Some("?"),
            Endpoint::Hostname => Some(&node.hostname),
            Endpoint::Unknown => None,
        }
    }

    /// Error text that sends a client to the owner of a slot: `MOVED 866 10.0.0.7:6379`. `None` if
    /// it has no owner.
    pub fn moved(&self, slot: u16, client: Client) -> Option<String> {
        Some(self.redirection("MOVED", slot, self.owner(slot)?, client))
    }

    /// The redirection to a migrating slot's target, such as `ASK 866 10.0.0.7:6379`. `None` if the
    /// slot is not migrating.
    pub fn ask(&self, slot: u16, client: Client) -> Option<String> {
        Some(self.redirection("ASK", slot, self.target(slot)?, client))
    }

    fn redirection(&self, word: &str, slot: u16, to: &Node, client: Client) -> String {
        let host = self.endpoint(to, client).unwrap_or_default();
        format!("{word} {slot} {host}:{}", client.port(to))
    }
}
