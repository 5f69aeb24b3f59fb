//! CLUSTER NODES and INFO.

use std::fmt::Write;

use ochre_base::compat::Compat;

use super::{Client, Health, MESSAGE_TYPES, Node, View};
use crate::SLOTS;

/// Appends a node's flags in the format of CLUSTER NODES and nodes.conf: `myself,master`.
pub(crate) fn push_flags(out: &mut String, node: &Node, is_myself: bool) {
    let flags = [
        (is_myself, "myself,"),
        (!node.is_replica && !node.in_handshake, "master,"),
        (node.is_replica, "slave,"),
        (node.health == Health::Suspected, "fail?,"),
        (node.health == Health::Failed, "fail,"),
        (node.in_handshake, "handshake,"),
        (node.has_no_address, "noaddr,"),
        (node.no_failover, "nofailover,"),
    ];
    let before = out.len();
    for (_, name) in flags.iter().filter(|(is_set, _)| *is_set) {
        out.push_str(name);
    }
    if out.len() == before { out.push_str("noflags") } else { out.truncate(out.len() - 1) }
}

/// Appends ranges of slots, each preceded by a space: ` 0-5 7`.
pub(crate) fn push_ranges(out: &mut String, ranges: &[(u16, u16)]) {
    for (first, last) in ranges {
        // Writing to a string cannot fail.
        let _ =
            if first == last { write!(out, " {first}") } else { write!(out, " {first}-{last}") };
    }
}

impl View {
    /// The reply of CLUSTER NODES: one line for each node.
    pub fn nodes_text(&self, client: Client) -> String {
        let mut out = String::with_capacity(self.nodes.len() * 160);
        for node in &self.nodes {
            self.push_node(&mut out, node, client);
            out.push('\n');
        }
        out
    }

    /// Appends a node's line of CLUSTER NODES and REPLICAS, without the newline.
    pub(super) fn push_node(&self, out: &mut String, node: &Node, client: Client) {
        let is_myself = node.id == self.me().id;
        let ip = client.ip(node);
        let port = client.port(node);
        let _ = write!(out, "{} {ip}:{port}@{}", node.id, node.bus_port);
        if !node.hostname.is_empty() {
            let _ = write!(out, ",{}", node.hostname);
        }

        out.push(' ');
        push_flags(out, node, is_myself);
        let primary = node.primary.as_ref().map_or("-", |id| id.as_str());
        let ping = node.ping_sent_at.as_millis();
        let pong = node.pong_at.as_millis();
        let epoch = self.config_epoch(node);
        let state = if node.is_connected || is_myself { "connected" } else { "disconnected" };
        let _ = write!(out, " {primary} {ping} {pong} {epoch} {state}");

        push_ranges(out, &node.ranges);
        if is_myself {
            let mut marks = Vec::from_iter(self.migrating.iter().map(|mark| (mark, "->-")));
            marks.extend(self.importing.iter().map(|mark| (mark, "-<-")));
            marks.sort_unstable();
            for ((slot, other), arrow) in marks {
                let _ = write!(out, " [{slot}{arrow}{}]", self.nodes[usize::from(*other)].id);
            }
        }
    }

    /// Number of slots whose owner has this health.
    pub fn slots_with(&self, health: Health) -> usize {
        let nodes = self.nodes.iter().filter(|node| node.health == health);
        nodes.flat_map(|node| node.ranges.iter()).map(|(a, b)| usize::from(b - a) + 1).sum()
    }

    /// The reply of CLUSTER INFO: lines that end with CR and LF.
    pub fn info_text(&self) -> String {
        let count = |health| self.slots_with(health);
        let assigned: usize =
            [Health::Up, Health::Suspected, Health::Failed].map(count).iter().sum();
        debug_assert!(assigned <= SLOTS);
        let pfail = count(Health::Suspected);
        let fail = count(Health::Failed);

        let mut out = String::with_capacity(1024);
        let mut line = |name: &str, value: &dyn std::fmt::Display| {
            let _ = write!(out, "{name}:{value}\r\n");
        };

        line("cluster_state", &if self.is_ok { "ok" } else { "fail" });
        line("cluster_slots_assigned", &assigned);
        line("cluster_slots_ok", &(assigned - pfail - fail));
        line("cluster_slots_pfail", &pfail);
        line("cluster_slots_fail", &fail);

        if self.compat == Compat::Valkey9 {
            let nodes = |health: Health, voting_only: bool| {
                let votes = |node: &&Node| !voting_only || !node.ranges.is_empty();
                self.nodes.iter().filter(|node| node.health == health).filter(votes).count()
            };
            line("cluster_nodes_pfail", &nodes(Health::Suspected, false));
            line("cluster_nodes_fail", &nodes(Health::Failed, false));
            line("cluster_voting_nodes_pfail", &nodes(Health::Suspected, true));
            line("cluster_voting_nodes_fail", &nodes(Health::Failed, true));
        }

        line("cluster_known_nodes", &self.nodes.len());
        line("cluster_size", &self.size);
        line("cluster_current_epoch", &self.current_epoch);
        line("cluster_my_epoch", &self.config_epoch(self.me()));

        for (counts, direction) in [(self.stats.sent, "sent"), (self.stats.received, "received")] {
            for (name, count) in MESSAGE_TYPES.iter().zip(counts).filter(|(_, count)| *count > 0) {
                line(&format!("cluster_stats_messages_{name}_{direction}"), &count);
            }
            let total: u64 = counts.iter().sum();
            line(&format!("cluster_stats_messages_{direction}"), &total);
        }

        if self.compat == Compat::Valkey9 {
            let stats = &self.stats;
            for (class, prefix) in [("", ""), ("pubsub_", "publish"), ("module_", "module")] {
                for (bytes, way) in [(stats.bytes_sent, "sent"), (stats.bytes_received, "received")]
                {
                    let types = MESSAGE_TYPES.iter().zip(bytes);
                    let counted = types.filter(|(name, _)| name.starts_with(prefix));
                    let total: u64 = counted.map(|(_, bytes)| bytes).sum();
                    line(&format!("cluster_stats_{class}bytes_{way}"), &total);
                }
            }
        }

        line("total_cluster_links_buffer_limit_exceeded", &self.stats.links_over_limit);
        out
    }
}
