//! Builds outgoing bus messages: headers, gossip and extensions.

use std::sync::Arc;

use ochre_base::clock::MonoTime;

use super::{Key, Machine, Node};
use crate::LinkId;
use crate::output::PubSub;
use crate::view::{self, Health};
use crate::wire::{
    Body, ClientPorts, Extensions, Forgotten, Gossip, Header, Heartbeat, Message, flags,
    message_flags,
};

/// Capability flags that this node advertises.
const CAPABILITIES: u16 = flags::EXTENSIONS | flags::LIGHT_PUBLISH | flags::LIGHT_MODULE;

/// Minimum nodes in the gossip of a message, if that many are known.
const GOSSIP_MIN: usize = 3;

impl Machine {
    /// Builds the message header that describes this node.
    pub(super) fn header(&self, message_flags: u8) -> Header {
        let me = &self.my().facts;
        let primary = &self.nodes[self.my_shard_primary()];
        let ClientPorts { port, other_port } = self.order_ports(me);

        let role = if me.is_replica { flags::REPLICA } else { flags::PRIMARY };
        let mut node_flags = role | flags::MYSELF | CAPABILITIES;
        if me.no_failover {
            node_flags |= flags::NO_FAILOVER;
        }
        if me.is_replica && primary.is_failed() {
            node_flags |= flags::PRIMARY_FAILED;
        }

        // This replica holds no election, so no node should wait for it.
        let has_old_data =
            me.is_replica && self.facts.data_age.is_none() && self.config.validity_factor != 0;

        Header {
            port,
            other_port,
            bus_port: me.bus_port,
            current_epoch: self.current_epoch,
            config_epoch: primary.facts.config_epoch,
            offset: if has_old_data { 0 } else { self.facts.offset },
            sender: me.id,
            slots: primary.slots.clone(),
            primary: if me.is_replica { me.primary } else { None },
            ip: self.config.announced.ip.clone(),
            flags: node_flags,
            is_down: !self.is_ok,
            message_flags,
        }
    }

    /// A node's client ports in wire order: the TLS port comes first if the bus uses TLS.
    pub(super) fn order_ports(&self, facts: &view::Node) -> ClientPorts {
        if self.config.has_tls {
            ClientPorts { port: facts.tls_port, other_port: facts.port }
        } else {
            ClientPorts { port: facts.port, other_port: facts.tls_port }
        }
    }

    /// Sends PING, PONG or MEET on a connection. `to` is the receiver, if it is known.
    pub(super) fn heartbeat(&mut self, kind: Heartbeat, link: LinkId, to: Option<Key>) {
        let understands = self.links.get(&link).is_some_and(|link| link.understands_extensions)
            || to.is_some_and(|to| self.nodes[to].capabilities & flags::EXTENSIONS != 0);
        let is_valkey =
            to.is_some_and(|to| self.nodes[to].capabilities & flags::LIGHT_PUBLISH != 0);
        let extensions =
            if understands { self.extensions(is_valkey) } else { Extensions::default() };
        let is_paused = self.manual.as_ref().is_some_and(|manual| manual.is_paused);
        let paused = if is_paused { message_flags::PAUSED } else { 0 };
        let header = Some(self.header(paused | message_flags::EXTENSIONS));
        let body = Body::Heartbeat { kind, gossip: self.gossip(to), extensions };
        let type_code = body.type_code();
        self.send(link, type_code, &Message { header, body }.encode().into());
        if let Some(to) = to
            && kind != Heartbeat::Pong
        {
            self.nodes[to].ping_sent.get_or_insert(self.now);
        }
    }

    /// Sends the first message on an outbound connection.
    pub(super) fn send_first_heartbeat(&mut self, link: LinkId, to: Key) {
        let kind = if self.nodes[to].needs_meet { Heartbeat::Meet } else { Heartbeat::Ping };
        self.heartbeat(kind, link, Some(to));
    }

    /// Sends a PING on the outbound link, if it is open.
    pub(super) fn ping(&mut self, to: Key) {
        if let Some(link) = self.nodes[to].link.filter(|link| self.links[link].is_open) {
            self.heartbeat(Heartbeat::Ping, link, Some(to));
        }
    }

    /// Announces a change to all nodes by an unsolicited PONG.
    pub(super) fn announce(&mut self) {
        self.announce_to(self.nodes.keys());
    }

    pub(super) fn announce_to(&mut self, keys: Vec<Key>) {
        for key in keys {
            let node = &self.nodes[key];
            if node.facts.in_handshake {
                continue;
            }
            if let Some(link) = node.link.filter(|link| self.links[link].is_open) {
                self.heartbeat(Heartbeat::Pong, link, Some(key));
            }
        }
    }

    /// This node's extensions. `is_valkey`: whether the receiver understands types 4 to 8 as Valkey
    /// means them; Redis 8 interprets type 4 as a secret, and drops messages in which it is too
    /// short.
    fn extensions(&self, is_valkey: bool) -> Extensions {
        let me = &self.my().facts;
        let ttl_s = |until: &MonoTime| ((*until - self.now) / 1000).max(0) as u64;
        let forgotten = self.forgotten.iter();
        let forgotten = forgotten.map(|(id, until)| Forgotten { id: *id, ttl_s: ttl_s(until) });
        let common = Extensions {
            hostname: me.hostname.clone(),
            nodename: me.nodename.clone(),
            forgotten: forgotten.filter(|node| node.ttl_s > 0).collect(),
            shard: Some(me.shard),
            ..Extensions::default()
        };
        if !is_valkey {
            return common;
        }
        Extensions {
            client_ipv4: me.client_ipv4.clone(),
            client_ipv6: me.client_ipv6.clone(),
            client_port: me.client_port,
            client_tls_port: me.client_tls_port,
            zone: me.zone.clone(),
            ..common
        }
    }

    /// Builds gossip about some random nodes and all unreachable ones.
    fn gossip(&mut self, to: Option<Key>) -> Vec<Gossip> {
        let keys = self.nodes.keys();
        let share = keys.len() * self.config.gossip_percent as usize / 100;
        // The sender and the receiver are the two nodes that gossip never names.
        let wanted = share.max(GOSSIP_MIN).min(keys.len().saturating_sub(2));
        let mut chosen: Vec<Key> = Vec::with_capacity(wanted);

        let is_fit = |key: Key| {
            let node = &self.nodes[key];
            let is_lost = node.link.is_none() && node.slots.is_empty();
            key != self.me
                && Some(key) != to
                && !node.facts.in_handshake
                && !node.facts.has_no_address
                && node.facts.health != Health::Suspected
                && !is_lost
        };

        // Unsuitable nodes are skipped, so allow three attempts per gossip entry.
        for _ in 0..wanted * 3 {
            if chosen.len() == wanted {
                break;
            }
            let key = keys[self.rng.below(keys.len() as u64) as usize];
            if is_fit(key) && !chosen.contains(&key) {
                chosen.push(key);
            }
        }

        // A MEET without gossip tells the receiver that this node was reset, and lifts its ban.
        if chosen.is_empty() {
            chosen.extend(keys.iter().copied().find(|key| is_fit(*key)));
        }

        let suspected = |key: &Key| {
            let facts = &self.nodes[*key].facts;
            facts.health == Health::Suspected && !facts.in_handshake && Some(*key) != to
        };
        // Every suspicion is sent, because a failure needs the reports of a majority.
        chosen.extend(keys.iter().copied().filter(suspected));

        chosen.truncate(usize::from(u16::MAX));
        chosen.into_iter().map(|key| self.describe(&self.nodes[key])).collect()
    }

    /// Builds the gossip entry for a node.
    fn describe(&self, node: &Node) -> Gossip {
        let facts = &node.facts;
        let ClientPorts { port, other_port } = self.order_ports(facts);
        let seconds = |at: Option<MonoTime>| at.map_or(0, |at| self.date_of(at).seconds() as u32);

        let role = if facts.is_replica { flags::REPLICA } else { flags::PRIMARY };
        let health = match facts.health {
            Health::Up => 0,
            Health::Suspected => flags::PFAIL,
            Health::Failed => flags::FAIL,
        };
        let marks = [
            (facts.has_no_address, flags::NO_ADDRESS),
            (facts.no_failover, flags::NO_FAILOVER),
            (node.wants_replicas, flags::MIGRATE_TO),
        ];
        let marks = marks.iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| *flag);

        Gossip {
            id: facts.id,
            ping_sent_s: seconds(node.ping_sent),
            pong_s: seconds(node.pong_at),
            ip: facts.ip.clone(),
            port,
            other_port,
            bus_port: facts.bus_port,
            flags: marks.fold(role | health | node.capabilities, |flags, flag| flags | flag),
        }
    }

    /// Sends a client's message to the nodes whose subscribers may want it.
    pub(super) fn forward(&mut self, kind: PubSub, channel: &[u8], message: &[u8]) {
        let body = Body::Publish { kind, channel: channel.to_owned(), message: message.to_owned() };
        let type_code = body.type_code();
        let light = Message { header: None, body };
        let full = Message { header: Some(self.header(0)), body: light.body.clone() };
        let light: Arc<[u8]> = light.encode().into();
        let full: Arc<[u8]> = full.encode().into();
        let shard = self.my().facts.shard;
        for key in self.nodes.keys() {
            let node = &self.nodes[key];
            let is_concerned = kind == PubSub::Everywhere || node.facts.shard == shard;
            let Some(link) = node.link.filter(|_| is_concerned && !node.facts.in_handshake) else {
                continue;
            };
            let is_light = node.capabilities & flags::LIGHT_PUBLISH != 0;
            self.send(link, type_code, if is_light { &light } else { &full });
        }
    }
}
