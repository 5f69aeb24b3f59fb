//! Gossip about other nodes: failure reports, fresher PONG times, new addresses and unknown nodes.

use std::net::IpAddr;

use ochre_base::clock::{MonoTime, UnixTime};
use ochre_base::plant;

use super::{Key, Machine, Node};
use crate::output::Level;
use crate::view::{self, Health};
use crate::wire::{ClientPorts, Gossip, flags};

/// Tolerated clock skew for PONG times in gossip, in milliseconds.
const CLOCK_SKEW: i64 = 500;

impl Machine {
    pub(super) fn handle_gossip(&mut self, sender: Key, gossip: &[Gossip]) {
        for entry in gossip {
            match self.nodes.find(&entry.id) {
                Some(key) if key == self.me => {}
                Some(key) => self.gossip_about_known(sender, key, entry),
                None => self.gossip_about_unknown(entry),
            }
        }
    }

    /// Handles gossip about a known node.
    fn gossip_about_known(&mut self, sender: Key, key: Key, entry: &Gossip) {
        let is_bad = entry.flags & (flags::PFAIL | flags::FAIL) != 0;
        if is_bad {
            self.nodes[key].witnesses.remove(&sender);
            self.report(sender, key);
        } else {
            self.withdraw(sender, key);
            self.add_witness(sender, key);
        }

        let date_at_zero = self.date_at_zero;
        let latest = self.now + CLOCK_SKEW;
        let node = &mut self.nodes[key];
        node.facts.is_reported_up = node.is_failed() && !is_bad;

        // A PONG reported by another node saves this node a PING.
        if !is_bad
            && node.facts.health == Health::Up
            && node.ping_sent.is_none()
            && node.reports.is_empty()
        {
            let date = UnixTime::from_millis(i64::from(entry.pong_s) * 1000);
            let pong_at = MonoTime::ZERO + (date - date_at_zero);
            if pong_at <= latest && node.pong_at.is_some_and(|known| pong_at > known) {
                node.pong_at = Some(pong_at);
            }
        }

        // A node that only other nodes can reach may have changed its address.
        let facts = &self.nodes[key].facts;
        let known = (facts.ip.as_str(), self.order_ports(facts).port, facts.bus_port);
        let gossiped = (entry.ip.as_str(), entry.port, entry.bus_port);
        let has_address = entry.flags & flags::NO_ADDRESS == 0 && is_address(&entry.ip);
        if facts.health != Health::Up
            && !is_bad
            && has_address
            && known != gossiped
            && entry.bus_port != 0
        {
            self.move_node(key, &entry.ip, entry.ports(), entry.bus_port);
        }
    }

    /// Handles gossip about an unknown node.
    fn gossip_about_unknown(&mut self, entry: &Gossip) {
        if entry.flags & (flags::NO_ADDRESS | flags::HANDSHAKE) != 0
            || !is_address(&entry.ip)
            || entry.bus_port == 0
            || self.forgotten.contains_key(&entry.id)
        {
            return;
        }
        let mut facts = view::Node::new(entry.id);
        facts.ip.clone_from(&entry.ip);
        facts.bus_port = entry.bus_port;
        facts.is_replica = entry.flags & flags::REPLICA != 0;
        self.set_ports(&mut facts, entry.ports());
        // The first PING then carries the host name, so the node never shows these slots without it.
        let capabilities = entry.flags & flags::EXTENSIONS;
        if self.nodes.add(Node { capabilities, ..Node::new(facts, self.now) }).is_some() {
            self.assign_links_of(entry.id);
            self.changed();
        }
    }

    pub(super) fn set_ports(&self, facts: &mut view::Node, ports: ClientPorts) {
        if self.config.has_tls {
            facts.tls_port = ports.port;
            facts.port = ports.other_port;
        } else {
            facts.port = ports.port;
            facts.tls_port = ports.other_port;
        }
    }

    /// Records a failure report from a voting primary.
    fn report(&mut self, sender: Key, key: Key) {
        let mut counts = self.nodes[sender].votes();
        plant!(CountReplicas, counts = true);
        if !counts || self.nodes[key].is_failed() {
            return;
        }
        if self.nodes[key].reports.insert(sender, self.now).is_none() {
            let text = format!(
                "Node {} reported node {} as not reachable.",
                self.nodes[sender].shown(),
                self.nodes[key].shown()
            );
            self.log(Level::Notice, text);
        }
        self.check_failure_quorum(key);
    }

    fn withdraw(&mut self, sender: Key, key: Key) {
        if self.nodes[key].reports.remove(&sender).is_some() {
            let text = format!(
                "Node {} reported node {} is back online.",
                self.nodes[sender].shown(),
                self.nodes[key].shown()
            );
            self.log(Level::Verbose, text);
        }
    }
}

/// Whether `text` is a connectable IP address.
pub(super) fn is_address(text: &str) -> bool {
    text.parse::<IpAddr>().is_ok_and(|ip| !ip.is_unspecified())
}
