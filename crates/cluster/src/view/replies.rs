//! CLUSTER SLOTS, SHARDS, LINKS and REPLICAS.

use std::iter::once;

use ochre_base::compat::Compat;
use ochre_resp::Reply;

use super::{Client, Health, Node, View};
use crate::config::Endpoint;
use crate::id::NodeId;

impl View {
    /// The reply of CLUSTER SLOTS: an entry for each contiguous range of slots with one owner.
    pub fn slots_reply(&self, client: Client, reply: &mut Reply<'_>) {
        let mut ranges: Vec<(u16, u16, &Node)> = Vec::new();
        for node in &self.nodes {
            ranges.extend(node.ranges.iter().map(|(first, last)| (*first, *last, node)));
        }
        ranges.sort_unstable_by_key(|(first, ..)| *first);
        reply.array(ranges.len());
        for (first, last, owner) in ranges {
            let replicas: Vec<&Node> =
                self.replicas(&owner.id).filter(|node| is_useful(node)).collect();
            reply.array(3 + replicas.len());
            reply.integer(first.into());
            reply.integer(last.into());
            self.push_place(owner, client, reply);
            for replica in replicas {
                self.push_place(replica, client, reply);
            }
        }
    }

    /// Writes a node's entry in CLUSTER SLOTS: endpoint, port, ID and additional addresses.
    fn push_place(&self, node: &Node, client: Client, reply: &mut Reply<'_>) {
        reply.array(4);
        match self.endpoint(node, client) {
            Some(host) => reply.bulk(host),
            None => reply.null(),
        }
        reply.integer(client.port(node).into());
        reply.bulk(node.id.as_str());
        let ip = if self.preferred_endpoint == Endpoint::Ip { "" } else { client.ip(node) };
        let is_host = self.preferred_endpoint == Endpoint::Hostname;
        let hostname = if is_host { "" } else { node.hostname.as_str() };
        let facts = [("ip", ip), ("hostname", hostname), ("availability-zone", &node.zone)];
        let known = facts.iter().filter(|(_, value)| !value.is_empty());
        reply.map(known.clone().count());
        for (name, value) in known {
            reply.bulk(name);
            reply.bulk(value);
        }
    }

    /// The reply of CLUSTER SHARDS: a map for each primary with its replicas.
    pub fn shards_reply(&self, client: Client, reply: &mut Reply<'_>) {
        let is_primary = |node: &&Node| !node.is_replica && !node.in_handshake;
        // A failed primary stays in the shard of its successor.
        let is_replaced = |old: &&Node| {
            let succeeds = |node: &Node| node.shard == old.shard && !node.ranges.is_empty();
            old.ranges.is_empty() && self.nodes.iter().any(succeeds)
        };
        let (replaced, primaries): (Vec<_>, Vec<_>) =
            self.nodes.iter().filter(is_primary).partition(is_replaced);

        reply.array(primaries.len());
        for primary in primaries {
            let has_id = self.compat == Compat::Valkey9;
            reply.map(if has_id { 3 } else { 2 });

            reply.bulk("slots");
            reply.array(primary.ranges.len() * 2);
            for (first, last) in primary.ranges.iter() {
                reply.integer((*first).into());
                reply.integer((*last).into());
            }

            reply.bulk("nodes");
            let former = replaced.iter().copied().filter(|old| old.shard == primary.shard);
            let members = once(primary).chain(former);
            let members: Vec<&Node> =
                members.flat_map(|node| once(node).chain(self.replicas(&node.id))).collect();
            reply.array(members.len());
            for member in members {
                self.push_member(member, client, reply);
            }

            if has_id {
                reply.bulk("id");
                reply.bulk(primary.shard.as_str());
            }
        }
    }

    /// Writes a node's entry in CLUSTER SHARDS.
    fn push_member(&self, node: &Node, client: Client, reply: &mut Reply<'_>) {
        let ports = [
            ("port", node.client_port, node.port),
            ("tls-port", node.client_tls_port, node.tls_port),
        ];
        let ports = ports
            .map(|(name, announced, port)| (name, if announced == 0 { port } else { announced }));
        let ports = ports.iter().filter(|(_, port)| *port != 0);
        let names = [("hostname", &node.hostname), ("availability-zone", &node.zone)];
        let names = names.iter().filter(|(_, name)| !name.is_empty());

        reply.map(6 + ports.clone().count() + names.clone().count());
        reply.bulk("id");
        reply.bulk(node.id.as_str());

        for (name, port) in ports {
            reply.bulk(name);
            reply.integer((*port).into());
        }
        reply.bulk("ip");
        reply.bulk(client.ip(node));
        reply.bulk("endpoint");
        reply.bulk(self.endpoint(node, client).unwrap_or_default());
        for (name, value) in names {
            reply.bulk(name);
            reply.bulk(value);
        }

        reply.bulk("role");
        reply.bulk(if node.is_replica { "replica" } else { "master" });
        reply.bulk("replication-offset");
        reply.integer(node.offset as i64);
        reply.bulk("health");
        reply.bulk(match node.health {
            Health::Failed => "fail",
            _ if node.is_replica && node.offset == 0 => "loading",
            _ => "online",
        });
    }

    /// The reply of CLUSTER LINKS.
    pub fn links_reply(&self, reply: &mut Reply<'_>) {
        reply.array(self.links.len());
        for link in &self.links {
            reply.map(6);
            reply.bulk("direction");
            reply.bulk(if link.is_outbound { "to" } else { "from" });
            reply.bulk("node");
            reply.bulk(link.node.as_str());
            reply.bulk("create-time");
            reply.integer(link.created_at.as_millis());
            reply.bulk("events");
            reply.bulk(if link.queued_bytes > 0 { "rw" } else { "r" });
            reply.bulk("send-buffer-allocated");
            reply.integer(link.queued_bytes as i64);
            reply.bulk("send-buffer-used");
            reply.integer(link.queued_bytes as i64);
        }
    }

    /// The reply of CLUSTER REPLICAS: lines as in CLUSTER NODES, or an error.
    pub fn replicas_reply(&self, id: &[u8], client: Client, reply: &mut Reply<'_>) {
        let Some(node) = NodeId::parse(id).and_then(|id| self.node(&id)) else {
            reply.error(format!("ERR Unknown node {}", String::from_utf8_lossy(id)));
            return;
        };
        if node.is_replica {
            reply.error("ERR The specified node is not a master");
            return;
        }
        reply.array(self.replicas(&node.id).count());
        for replica in self.replicas(&node.id) {
            let mut line = String::new();
            self.push_node(&mut line, replica, client);
            reply.bulk(line);
        }
    }
}

/// Whether a replica can serve reads: it is up and has data.
fn is_useful(replica: &Node) -> bool {
    replica.health != Health::Failed && replica.offset != 0
}
