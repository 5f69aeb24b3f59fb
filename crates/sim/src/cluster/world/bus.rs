//! Connections between the nodes, and the messages on them.

use ochre_cluster::wire::{Body, Message, flags};
use ochre_cluster::{Input, LinkId};

use super::{Event, NODE_TIMEOUT, World, ip_of, node_at};
use crate::net::{Arrival, ConnId, End};
use crate::{NodeId, Time};

impl World {
    pub(super) fn open(&mut self, node: NodeId, link: LinkId, ip: &str) {
        let to = node_at(ip).filter(|to| *to < self.nodes.len());
        let to = to.filter(|to| self.is_up(*to) && self.net.reaches(node, *to));
        let delay = self.net.delay(&mut self.rng);
        let Some(to) = to else {
            let life = self.nodes[node].life;
            self.queue.after(delay + 50, Event::Closed(node, life, link));
            return;
        };
        let conn = self.net.connect(node, to, link);
        let inbound = self.nodes[to].next_inbound;
        self.nodes[to].next_inbound += 2;
        self.inbound.insert(conn, inbound);
        self.nodes[node].links.insert(link, (conn, End::Client));
        self.nodes[to].links.insert(inbound, (conn, End::Server));
        self.queue.after(delay, Event::Connected(conn, End::Server));
        self.queue.after(2 * delay, Event::Connected(conn, End::Client));
    }

    /// The node and link ID at one end of a connection.
    fn link_of(&self, id: ConnId, end: End) -> Option<(NodeId, LinkId)> {
        let conn = self.net.conn(id)?;
        let link = match end {
            End::Client => conn.tag,
            End::Server => *self.inbound.get(&id)?,
        };
        Some((conn.nodes[end as usize], link))
    }

    pub(super) fn connected(&mut self, id: ConnId, end: End) {
        let Some((node, link)) = self.link_of(id, end) else { return };
        if !self.is_awake(node) {
            self.queue.at(self.nodes[node].paused_until, Event::Connected(id, end));
            return;
        }
        let Some((other, _)) = self.link_of(id, end.other()) else { return };
        let ip = |node| ip_of(node).parse();
        if let (Ok(local), Ok(peer)) = (ip(node), ip(other)) {
            self.input(node, Input::Opened { link, local, peer });
        }
    }

    pub(super) fn send(&mut self, node: NodeId, link: LinkId, bytes: &[u8]) {
        let Some((conn, end)) = self.nodes[node].links.get(&link).copied() else { return };
        self.inspect(node, link, bytes);
        let now = self.now();
        if let Some(at) = self.net.send(conn, end.other(), bytes.to_vec(), now, &mut self.rng) {
            self.queue.at(at, Event::Arrive(conn, end.other()));
        }
    }

    /// Checks the rules about messages.
    fn inspect(&mut self, node: NodeId, link: LinkId, bytes: &[u8]) {
        let now = self.now();
        let Ok(Message { header: Some(header), body }) = Message::parse(bytes) else {
            self.seen.broken("C3", now, format!("node {node} sent an invalid message"));
            return;
        };
        let saved = self.nodes[node].saved_epoch;
        if header.current_epoch.max(header.config_epoch) > saved {
            let what =
                format!("node {node} told of epoch {} with {saved} on disk", header.current_epoch);
            self.seen.broken("C3", now, what);
        }
        let to = self.nodes[node].links.get(&link).and_then(|(conn, end)| {
            let (to, _) = self.link_of(*conn, end.other())?;
            Some(to)
        });
        match (body, to) {
            (Body::AuthAck, Some(to)) => self.seen.vote(node, header.current_epoch, to, now),
            (Body::Fail(id), _) => self.check_failure(node, &id),
            _ => {}
        }
    }

    /// Checks that a node's FAIL message is backed by a majority (C4).
    fn check_failure(&mut self, node: NodeId, id: &ochre_cluster::NodeId) {
        let Some(machine) = &self.nodes[node].machine else { return };
        let view = machine.view();
        let suspect = view.node(id).and_then(|node| node_at(&node.ip));
        let voting = view.nodes.iter().filter(|node| !node.is_replica && !node.ranges.is_empty());
        let judges: Vec<NodeId> = voting.filter_map(|node| node_at(&node.ip)).collect();
        // A restarted primary may report its own failure.
        let Some(suspect) = suspect.filter(|suspect| *suspect != node) else { return };
        let now = self.now();
        let mine = usize::from(judges.contains(&node));
        let count = mine + self.seen.reports(node, suspect, &judges, now - 2 * NODE_TIMEOUT);
        if count < judges.len() / 2 + 1 {
            let what = format!(
                "node {node} declared {suspect} failed after {count} reports of {}",
                judges.len()
            );
            self.seen.broken("C4", now, what);
        }
    }

    pub(super) fn arrive(&mut self, id: ConnId, end: End) {
        let Some((node, link)) = self.link_of(id, end) else { return };
        if !self.is_awake(node) {
            self.queue.at(self.nodes[node].paused_until, Event::Arrive(id, end));
            return;
        }
        let now = self.now();
        match self.net.arrived(id, end, now) {
            Arrival::Nothing => {}
            Arrival::Stalled => {
                let delay = 100 + self.rng.below(200) as Time;
                self.queue.after(delay, Event::Arrive(id, end));
            }
            Arrival::Bytes(bytes) => {
                self.note_reports(node, &bytes);
                self.input(node, Input::Received { link, bytes: &bytes });
            }
        }
    }

    /// Records the failure reports of a message.
    fn note_reports(&mut self, to: NodeId, bytes: &[u8]) {
        let Ok(Message { header: Some(header), body: Body::Heartbeat { gossip, .. } }) =
            Message::parse(bytes)
        else {
            return;
        };
        let now = self.now();
        let Some(by) = self.ids.iter().position(|id| *id == header.sender) else { return };
        for entry in gossip.iter().filter(|entry| entry.flags & (flags::PFAIL | flags::FAIL) != 0) {
            if let Some(suspect) = node_at(&entry.ip) {
                self.seen.report(to, suspect, by, now);
            }
        }
    }

    /// Closes a link at a machine's request, and notifies the other end.
    pub(super) fn hang_up(&mut self, node: NodeId, link: LinkId) {
        if let Some((conn, end)) = self.nodes[node].links.get(&link).copied() {
            self.close(conn, Some(end));
        }
    }

    /// Closes a connection and notifies each end except `by`.
    pub(super) fn close(&mut self, id: ConnId, by: Option<End>) {
        for end in [End::Client, End::Server] {
            let Some((node, link)) = self.link_of(id, end) else { continue };
            self.nodes[node].links.remove(&link);
            if by != Some(end) {
                let life = self.nodes[node].life;
                let delay = self.net.delay(&mut self.rng);
                self.queue.after(delay, Event::Closed(node, life, link));
            }
        }
        self.inbound.remove(&id);
        self.net.close(id);
    }
}
