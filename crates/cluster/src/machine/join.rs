//! Node discovery: handshakes, identifiers and addresses.
//!
//! CLUSTER MEET and the MEET of another node add a node in *handshake*: it has a random id and is
//! not trusted. Its true id comes with the first message on the connection that this node opened to
//! it.
//!
//! Addresses are updated automatically. A known node that connects from a new address has moved. An
//! address that leads to an unexpected node is stale. An unreachable node's host name is resolved
//! again. A node without a majority also probes the seed addresses, and CLUSTER MEET can relocate
//! known nodes. The cluster therefore recovers even if all addresses change at once.

use std::net::IpAddr;

use super::gossip::is_address;
use super::{Key, Machine, Node};
use crate::LinkId;
use crate::id::NodeId;
use crate::output::{Level, Output};
use crate::view::{self, Health};
use crate::wire::{ClientPorts, Header, Heartbeat};

impl Machine {
    /// Adds a node whose id is not known yet. Returns false if a handshake with that address is in
    /// progress or too many nodes are known.
    pub(super) fn start_handshake(
        &mut self,
        ip: &str,
        ports: ClientPorts,
        bus_port: u16,
        needs_meet: bool,
    ) -> bool {
        let is_same = |node: &Node| {
            node.facts.in_handshake && node.facts.ip == ip && node.facts.bus_port == bus_port
        };
        if self.nodes.iter().any(|(_, node)| is_same(node)) {
            return false;
        }
        let mut facts = view::Node::new(NodeId::random(&mut self.rng));
        facts.ip = ip.to_owned();
        facts.bus_port = bus_port;
        facts.in_handshake = true;
        self.set_ports(&mut facts, ports);
        let node = Node { needs_meet, ..Node::new(facts, self.now) };
        self.is_view_stale = true;
        self.nodes.add(node).is_some()
    }

    /// Longest duration of a handshake, in milliseconds.
    pub(super) fn handshake_timeout(&self) -> i64 {
        self.config.node_timeout.max(1000)
    }

    /// Removes a node and all references to it.
    pub(super) fn remove_node(&mut self, key: Key) {
        for link in [self.nodes[key].link, self.nodes[key].inbound].into_iter().flatten() {
            self.close_link(link);
        }
        // Other links may refer to the node too.
        for link in self.links.values_mut() {
            if link.node == Some(key) {
                link.node = None;
            }
        }
        self.migrating.retain(|_, other| *other != key);
        self.importing.retain(|_, other| *other != key);
        let Some(node) = self.nodes.remove(key) else { return };
        self.election.voters.remove(&key);
        if let Some(manual) = &mut self.manual {
            manual.forget(key);
        }
        let id = node.facts.id;
        for replica in self.nodes.replicas(&id) {
            self.nodes[replica].facts.primary = None;
        }
        self.changed();
    }

    /// Finds the node that sent a heartbeat. `None` if the rest of the message must not be trusted.
    pub(super) fn identify(&mut self, link: LinkId, header: &Header) -> Option<Key> {
        let known = self.nodes.find(&header.sender);
        let link = self.links.get(&link)?;

        // Only a link that this node has opened is expected to lead to a certain node.
        if !link.is_outbound {
            return known;
        }

        let Some(expected) = link.node else { return known };
        if self.nodes[expected].facts.in_handshake {
            return match known {
                Some(known) => {
                    self.meet_again(known, expected, header);
                    None
                }
                None if self.nodes[expected].is_probe => {
                    self.remove_node(expected);
                    None
                }
                None => Some(self.finish_handshake(expected, header)),
            };
        }

        if known != Some(expected) {
            self.handle_id_mismatch(expected, known, header.sender);
            return None;
        }
        known
    }

    /// Completes a handshake with the real id from the first reply.
    fn finish_handshake(&mut self, key: Key, header: &Header) -> Key {
        let text = format!("Handshake with node {} completed.", header.sender);
        self.log(Level::Debug, text);
        self.nodes.rename(key, header.sender);
        self.assign_links_of(header.sender);
        let node = &mut self.nodes[key];
        node.facts.in_handshake = false;
        node.needs_meet = false;
        node.facts.shard = header.sender;
        let mut facts = node.facts.clone();
        self.set_ports(&mut facts, header.ports());
        self.nodes[key].facts = facts;
        self.changed();
        key
    }

    /// Handles a handshake that has reached a node which is already a member. The handshake has
    /// shown that its address works.
    fn meet_again(&mut self, known: Key, handshake_node: Key, header: &Header) {
        let facts = &self.nodes[handshake_node].facts;
        let ip = facts.ip.clone();
        let bus_port = facts.bus_port;
        self.remove_node(handshake_node);
        let old = &self.nodes[known].facts;
        if known != self.me && (old.ip != ip || old.bus_port != bus_port) {
            self.move_node(known, &ip, header.ports(), bus_port);
        }
    }

    /// Handles an unexpected node at an address. The expected node loses the address. The node
    /// found gets it, if it is known and unreachable.
    fn handle_id_mismatch(&mut self, expected: Key, found: Option<Key>, id: NodeId) {
        let text = format!(
            "PONG contains mismatching sender ID: expected node {}, found {id}. The address of the expected node is not known any more.",
            self.nodes[expected].shown()
        );
        self.log(Level::Notice, text);
        self.close_outbound(expected);
        let facts = &mut self.nodes[expected].facts;
        facts.has_no_address = true;
        let ip = std::mem::take(&mut facts.ip);
        let bus_port = facts.bus_port;
        let ports = self.order_ports(&self.nodes[expected].facts);
        self.changed();
        let Some(found) = found.filter(|found| *found != self.me) else { return };
        let is_reached = self.nodes[found].link.is_some_and(|link| self.links[&link].is_open);
        if !is_reached {
            self.move_node(found, &ip, ports, bus_port);
        }
    }

    /// Changes a node's address.
    pub(super) fn move_node(&mut self, key: Key, ip: &str, ports: ClientPorts, bus_port: u16) {
        let mut facts = self.nodes[key].facts.clone();
        facts.ip = ip.to_owned();
        facts.bus_port = bus_port;
        facts.has_no_address = false;
        self.set_ports(&mut facts, ports);
        if facts == self.nodes[key].facts {
            return;
        }
        self.close_outbound(key);
        let text =
            format!("Address updated for node {}, now {ip}:{bus_port}", self.nodes[key].shown());
        self.log(Level::Notice, text);
        self.nodes[key].facts = facts;
        self.changed();
    }

    /// Updates a known node's address to the one it announces or connects from.
    pub(super) fn update_address(&mut self, key: Key, link: LinkId, header: &Header) {
        let peer = self.links.get(&link).and_then(|link| link.peer);
        let ip = if is_address(&header.ip) {
            header.ip.clone()
        } else {
            peer.map(|ip| ip.to_string()).unwrap_or_default()
        };
        if key != self.me && is_address(&ip) && header.bus_port != 0 {
            self.move_node(key, &ip, header.ports(), header.bus_port);
        }
    }

    /// Learns this node's address from a MEET, or from a member's first PING after startup.
    pub(super) fn learn_own_address(&mut self, link: LinkId, kind: Heartbeat, is_member: bool) {
        let is_unsure = self.my().facts.ip.is_empty() || (is_member && !self.knows_address);
        if !self.config.announced.ip.is_empty() || (kind != Heartbeat::Meet && !is_unsure) {
            return;
        }
        let Some(local) = self.links.get(&link).and_then(|link| link.local) else { return };
        self.knows_address = true;
        let local = local.to_string();
        if self.my().facts.ip != local {
            self.log(Level::Notice, format!("IP address for this node updated to {local}"));
            self.nodes[self.me].facts.ip = local;
            self.changed();
        }
    }

    /// Requests a DNS lookup of an unreachable node's host name.
    pub(super) fn look_up(&mut self, key: Key) {
        let timeout = self.config.node_timeout.max(1000);
        let now = self.now;
        let started_at = self.started_at;
        let node = &mut self.nodes[key];
        let is_lost = node.facts.has_no_address || node.facts.health != Health::Up;
        let last = node.resolved_at.unwrap_or(started_at);
        // Two nodes that have both moved find each other only by name.
        let is_due = if node.heard_at.is_none() {
            now - last >= 1000
        } else {
            is_lost && now - last >= timeout
        };
        if is_due && !node.facts.hostname.is_empty() {
            node.resolved_at = Some(now);
            self.out.push(Output::Resolve { host: node.facts.hostname.clone() });
        }
    }

    /// Probes the seed addresses while this node cannot reach a majority.
    pub(super) fn probe_seeds(&mut self) {
        let timeout = self.config.node_timeout.max(1000);
        if self.lease() >= self.now || self.now - self.probed_at < timeout {
            return;
        }
        self.probed_at = self.now;
        for (host, bus_port) in self.config.seeds.clone() {
            match host.parse::<IpAddr>() {
                Ok(ip) => self.probe(ip, bus_port),
                Err(_) => self.out.push(Output::Resolve { host }),
            }
        }
    }

    /// Asks the node at an address for its ID. If the node is known, its address is updated.
    fn probe(&mut self, ip: IpAddr, bus_port: u16) {
        let ip = ip.to_string();
        if !self.start_handshake(&ip, ClientPorts::default(), bus_port, false) {
            return;
        }
        let is_it = |node: &Node| node.facts.in_handshake && node.facts.ip == ip;
        let found =
            self.nodes.iter().find(|(_, node)| is_it(node) && node.facts.bus_port == bus_port);
        if let Some(key) = found.map(|(key, _)| key) {
            self.nodes[key].is_probe = true;
        }
    }

    /// Handles a DNS answer: unreachable nodes with that host name may be at these addresses.
    pub(super) fn resolved(&mut self, host: &str, addresses: &[IpAddr]) {
        for (_, bus_port) in self.config.seeds.clone().into_iter().filter(|(seed, _)| seed == host)
        {
            for ip in addresses {
                self.probe(*ip, bus_port);
            }
        }
        for key in self.nodes.keys() {
            let facts = &self.nodes[key].facts;
            let is_lost = facts.has_no_address || facts.health != Health::Up;
            if key == self.me
                || facts.hostname != host
                || !(is_lost || self.nodes[key].heard_at.is_none())
            {
                continue;
            }
            let known = facts.ip.parse::<IpAddr>().ok();
            if let Some(ip) = addresses.iter().find(|ip| Some(**ip) != known) {
                let ports = self.order_ports(facts);
                let bus_port = facts.bus_port;
                if is_lost {
                    self.move_node(key, &ip.to_string(), ports, bus_port);
                } else {
                    self.probe(*ip, bus_port);
                }
            }
        }
    }
}
