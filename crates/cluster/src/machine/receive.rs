//! Dispatches incoming bus messages.

use ochre_base::clock::MonoTime;

use super::{Key, Machine};
use crate::LinkId;
use crate::output::{Level, Output};
use crate::wire::{Body, Extensions, Gossip, Header, Heartbeat, Message, flags, message_flags};

/// Mask of the header flags that advertise the sender's capabilities.
const CAPABILITIES: u16 =
    flags::EXTENSIONS | flags::LIGHT_PUBLISH | flags::LIGHT_MODULE | flags::PRIMARY_FAILED;

/// The capabilities that the sender of a message advertises.
fn capabilities(header: &Header) -> u16 {
    let has_extensions = header.message_flags & message_flags::EXTENSIONS != 0;
    header.flags & CAPABILITIES | if has_extensions { flags::EXTENSIONS } else { 0 }
}

impl Machine {
    pub(super) fn message(&mut self, link: LinkId, message: Message, length: usize) {
        let type_code = usize::from(message.body.type_code());
        if let Some(count) = self.stats.received.get_mut(type_code) {
            *count += 1;
            self.stats.bytes_received[type_code] += length as u64;
        }

        if self.faults.drops(message.body.type_code()) {
            if self.faults.closes_on_drop {
                self.close_link(link);
            }
            return;
        }

        let Some(header) = message.header else {
            self.handle_light(link, message.body);
            return;
        };

        if let Some(link) = self.links.get_mut(&link) {
            link.sender = Some(header.sender);
        }
        let known = self.nodes.find(&header.sender).filter(|key| *key != self.me);
        if let Some(sender) = known {
            self.note_sender(sender, link, &header);
        }

        match message.body {
            Body::Heartbeat { kind, gossip, extensions } => {
                self.handle_heartbeat(link, known, &header, kind, &gossip, &extensions);
            }
            body => {
                // Only known nodes are trusted. A node in handshake still has a temporary ID.
                if let Some(sender) = known {
                    self.handle_control(sender, link, &header, body);
                }
            }
        }
    }

    /// Handles a message with a light header. Its sender is the connection's node.
    fn handle_light(&mut self, id: LinkId, body: Body) {
        let Some(link) = self.links.get(&id) else { return };
        if link.sender.is_none() && link.node.is_none() {
            self.log(
                Level::Verbose,
                "Closing a connection to the cluster bus: its first message does not name the sender".into(),
            );
            self.close_link(id);
            return;
        }
        // A message from an unknown node is ignored, as it is with a full header.
        let Some(sender) = link.node.filter(|key| !self.nodes[*key].facts.in_handshake) else {
            return;
        };
        self.nodes[sender].heard_at = Some(self.now);
        if let Body::Publish { kind, channel, message } = body {
            self.out.push(Output::Deliver { kind, channel, message });
        }
    }

    /// Records the header fields that apply to every message type.
    fn note_sender(&mut self, sender: Key, id: LinkId, header: &Header) {
        let now = self.now;
        self.assign_link(id);
        let node = &mut self.nodes[sender];
        node.heard_at = Some(now);
        node.capabilities = capabilities(header);
        node.facts.offset = header.offset;
        let no_failover = header.flags & flags::NO_FAILOVER != 0;
        if node.facts.no_failover != no_failover {
            node.facts.no_failover = no_failover;
            self.changed();
        }
        self.note_epochs(sender, header);
        self.note_paused_offset(sender, header);
    }

    /// Handles PING, PONG or MEET.
    fn handle_heartbeat(
        &mut self,
        link: LinkId,
        known: Option<Key>,
        header: &Header,
        kind: Heartbeat,
        gossip: &[Gossip],
        extensions: &Extensions,
    ) {
        if header.message_flags & message_flags::EXTENSIONS != 0
            && let Some(link) = self.links.get_mut(&link)
        {
            link.understands_extensions = true;
        }

        if kind != Heartbeat::Pong {
            self.learn_own_address(link, kind, known.is_some());
            // A forgotten node that still knows the cluster invites itself. One that was reset does not.
            let is_banned = self.forgotten.contains_key(&header.sender) && !gossip.is_empty();
            if kind == Heartbeat::Meet && !is_banned {
                self.handle_meet(link, known, header);
            }
            self.heartbeat(Heartbeat::Pong, link, known);
        }

        let Some(sender) = self.identify(link, header).filter(|key| *key != self.me) else {
            return;
        };
        // A handshake has identified the sender only now.
        self.nodes[sender].capabilities = capabilities(header);

        let is_mine = self.links.get(&link).is_some_and(|link| link.is_outbound);
        match kind {
            Heartbeat::Ping if !is_mine => self.update_address(sender, link, header),
            Heartbeat::Pong if is_mine => {
                let node = &mut self.nodes[sender];
                node.pong_at = Some(self.now);
                node.ping_sent = None;
                node.heard_at = Some(self.now);
                self.recover(sender);
            }
            _ => {}
        }

        if !self.take_role(sender, header) {
            return;
        }
        self.take_claims_of(sender, header);
        self.resolve_epoch_collision(sender, header);
        self.handle_gossip(sender, gossip);
        self.take_extensions(sender, extensions);
        self.review_open_slots(sender);
    }

    /// Handles a MEET: adds an unknown node and connects to it. From a known node, it means that
    /// this node's messages do not arrive.
    fn handle_meet(&mut self, link: LinkId, known: Option<Key>, header: &Header) {
        if let Some(known) = known {
            if self.now - self.nodes[known].added_at > self.handshake_timeout() {
                self.close_outbound(known);
            }
            return;
        }
        let peer = self.links.get(&link).and_then(|link| link.peer);
        let ip = if super::gossip::is_address(&header.ip) {
            header.ip.clone()
        } else {
            peer.map(|ip| ip.to_string()).unwrap_or_default()
        };
        if header.sender != self.my().facts.id && !ip.is_empty() && header.bus_port != 0 {
            self.start_handshake(&ip, header.ports(), header.bus_port, false);
        }
    }

    /// Handles any message other than a heartbeat from a known node.
    fn handle_control(&mut self, sender: Key, link: LinkId, header: &Header, body: Body) {
        match body {
            Body::Fail(id) => {
                if let Some(key) = self.nodes.find(&id) {
                    self.handle_fail(sender, key);
                }
            }
            Body::Publish { kind, channel, message } => {
                self.out.push(Output::Deliver { kind, channel, message });
            }
            Body::AuthRequest => self.consider_vote(sender, link, header),
            Body::AuthAck => self.count_vote(sender, header),
            Body::Update { config_epoch, id, slots } => self.take_update(config_epoch, &id, &slots),
            Body::ManualFailover => self.asked_to_pause(sender),
            Body::Heartbeat { .. } | Body::Other(_) => {}
        }
    }

    /// Applies the sender's extensions. Missing ones are cleared, because senders omit empty
    /// values.
    fn take_extensions(&mut self, sender: Key, extensions: &Extensions) {
        // A restarted node sends no extensions until it knows that this node reads them.
        let capabilities = self.nodes[sender].capabilities;
        if capabilities & flags::EXTENSIONS != 0 && *extensions == Extensions::default() {
            return;
        }

        let is_valkey = capabilities & flags::LIGHT_PUBLISH != 0;
        let mut facts = self.nodes[sender].facts.clone();
        facts.hostname.clone_from(&extensions.hostname);
        facts.nodename.clone_from(&extensions.nodename);
        // Redis 8 has a secret where Valkey has an address.
        if is_valkey {
            facts.client_ipv4.clone_from(&extensions.client_ipv4);
            facts.client_ipv6.clone_from(&extensions.client_ipv6);
            facts.client_port = extensions.client_port;
            facts.client_tls_port = extensions.client_tls_port;
            facts.zone.clone_from(&extensions.zone);
        }
        // A replica without a shard id is in the shard of its primary.
        let of_primary = self.primary_of(sender).map(|primary| self.nodes[primary].facts.shard);
        facts.shard = extensions.shard.or(of_primary).unwrap_or(facts.shard);
        if facts != self.nodes[sender].facts {
            self.nodes[sender].facts = facts;
            self.changed();
        }
        for node in &extensions.forgotten {
            let until = self.now + (node.ttl_s.min(u64::from(u32::MAX)) * 1000) as i64;
            self.forget_with_others(node.id, until);
        }
    }

    /// Applies another node's CLUSTER FORGET, unless it names this node or its primary.
    fn forget_with_others(&mut self, id: crate::NodeId, until: MonoTime) {
        let key = self.nodes.find(&id);
        if key == Some(self.me) || (key.is_some() && key == self.my_primary()) {
            return;
        }
        if let Some(key) = key {
            let text = format!(
                "Removing node {}: CLUSTER FORGET received through gossip",
                self.nodes[key].shown()
            );
            self.log(Level::Notice, text);
            self.remove_node(key);
            self.forgotten.insert(id, until);
        }
    }
}
