//! Connections of the bus: each pair of nodes has two, one opened by each side.
//!
//! A node sends requests on the connection that it opened. Replies return on the request's
//! connection.
//!
//! Messages are limited to [`UNIDENTIFIED_BYTES_MAX`] bytes from unknown senders and [`KNOWN_MAX`]
//! from known nodes. At most [`UNIDENTIFIED_LINKS_MAX`] unknown senders may be connected, each for
//! [`UNIDENTIFIED_TIMEOUT`] or the handshake timeout.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use ochre_base::clock::{Millis, MonoTime};
use ochre_base::plant;

use super::{Key, Machine, Unsaved};
use crate::output::{Level, Output};
use crate::view::MESSAGE_TYPES;
use crate::wire::{self, Body, Message};
use crate::{LinkId, NodeId};

/// Maximum message size from an unknown sender; enough for gossip about the largest cluster.
const UNIDENTIFIED_BYTES_MAX: usize = 2 * 1024 * 1024;

/// Maximum inbound connections from unknown senders, in addition to one per known node.
const UNIDENTIFIED_LINKS_MAX: usize = 1000;

/// Minimum time that an unknown sender may stay connected, in milliseconds.
const UNIDENTIFIED_TIMEOUT: Millis = 10_000;

/// Maximum message size from a known node; enough for the largest PUBLISH.
const KNOWN_MAX: usize = 1024 * 1024 * 1024 + 4096;

/// The state of one bus connection.
#[derive(Debug)]
pub(super) struct Link {
    /// The remote node, if identified.
    pub(super) node: Option<Key>,
    /// The sender of the last message with a full header. It may be unknown so far.
    pub(super) sender: Option<NodeId>,
    pub(super) is_outbound: bool,
    pub(super) is_open: bool,
    pub(super) created_at: MonoTime,
    /// The local IP address.
    pub(super) local: Option<IpAddr>,
    /// The remote IP address.
    pub(super) peer: Option<IpAddr>,
    /// Whether the other end has shown that it understands extensions.
    pub(super) understands_extensions: bool,
    /// Size of the send queue, in bytes.
    pub(super) queued_bytes: u64,
    /// Buffered bytes of an incomplete message.
    input: Vec<u8>,
}

impl Link {
    fn new(node: Option<Key>, now: MonoTime) -> Self {
        Self {
            node,
            sender: None,
            is_outbound: node.is_some(),
            is_open: node.is_none(),
            created_at: now,
            local: None,
            peer: None,
            understands_extensions: false,
            queued_bytes: 0,
            input: Vec::new(),
        }
    }
}

impl Machine {
    /// Opens a connection to a node.
    pub(super) fn connect(&mut self, key: Key) {
        let link = self.next_link;
        // Outbound links have odd IDs. The driver assigns the even ones.
        self.next_link += 2;
        let node = &mut self.nodes[key];
        node.link = Some(link);
        node.tried_at = Some(self.now);
        let facts = &node.facts;
        self.out.push(Output::Open { link, ip: facts.ip.clone(), port: facts.bus_port });
        self.links.insert(link, Link::new(Some(key), self.now));
    }

    pub(super) fn link_opened(&mut self, id: LinkId, local: IpAddr, peer: IpAddr) {
        // An even ID is an inbound link, which the machine has not seen before.
        if id.is_multiple_of(2) {
            self.links.insert(id, Link::new(None, self.now));
            let most = UNIDENTIFIED_LINKS_MAX + self.nodes.len();
            let links = self.links.values();
            if links.len() > most && links.filter(|link| link.node.is_none()).count() > most {
                self.log(
                    Level::Verbose,
                    "Closing a connection to the cluster bus: too many connections from unknown nodes".into(),
                );
                self.close_link(id);
                return;
            }
        }
        let Some(link) = self.links.get_mut(&id) else { return };
        link.is_open = true;
        link.local = Some(local);
        link.peer = Some(peer);
        if link.is_outbound
            && let Some(key) = link.node
        {
            self.send_first_heartbeat(id, key);
        }
    }

    pub(super) fn link_closed(&mut self, id: LinkId) {
        let Some(link) = self.links.remove(&id) else { return };
        let Some(key) = link.node else { return };
        let now = self.now;
        let node = &mut self.nodes[key];
        if node.link == Some(id) {
            node.link = None;
            // A connection that is refused or reset counts as a PING without an answer: the timeout
            // runs from here on.
            node.ping_sent.get_or_insert(now);
        }
        if node.inbound == Some(id) {
            node.inbound = None;
            node.inbound_lost_at = now;
        }
    }

    pub(super) fn link_queued(&mut self, id: LinkId, bytes: u64) {
        let Some(link) = self.links.get_mut(&id) else { return };
        link.queued_bytes = bytes;
        let limit = self.config.link_sendbuf_limit;
        if limit > 0 && bytes > limit {
            let node = link.node.map(|key| self.nodes[key].shown()).unwrap_or_default();
            self.stats.links_over_limit += 1;
            self.log(
                Level::Warning,
                format!("Closing the cluster link to node {node}: {bytes} bytes wait to be sent, more than cluster-link-sendbuf-limit {limit}"),
            );
            self.close_link(id);
        }
    }

    /// Assigns an inbound connection to its sender, if that is a known node.
    pub(super) fn assign_link(&mut self, id: LinkId) {
        if let Some(link) = self.links.get_mut(&id).filter(|link| !link.is_outbound)
            && let Some(key) = link.sender.and_then(|sender| self.nodes.find(&sender))
            && key != self.me
        {
            link.node = Some(key);
            self.nodes[key].inbound = Some(id);
        }
    }

    /// Assigns the connections that a new node opened before it was known. Its next message may have
    /// a light header, which names no sender.
    pub(super) fn assign_links_of(&mut self, sender: NodeId) {
        let links = self.links.iter().filter(|(_, link)| link.sender == Some(sender));
        for id in links.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.assign_link(id);
        }
    }

    /// Closes connections whose sender was not identified in time.
    pub(super) fn close_unidentified_links(&mut self) {
        let oldest = self.now - self.handshake_timeout().max(UNIDENTIFIED_TIMEOUT);
        let is_unidentified = |link: &Link| link.node.is_none() && link.created_at < oldest;
        let links = self.links.iter().filter(|(_, link)| is_unidentified(link));
        for id in links.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.close_link(id);
        }
    }

    /// Closes a connection.
    pub(super) fn close_link(&mut self, id: LinkId) {
        if self.links.contains_key(&id) {
            self.out.push(Output::Close { link: id });
            self.link_closed(id);
        }
    }

    /// Closes a node's outbound link because its address is wrong.
    pub(super) fn close_outbound(&mut self, key: Key) {
        if let Some(link) = self.nodes[key].link {
            self.close_link(link);
        }
        // Skip the retry delay, which applied to the old address.
        self.nodes[key].tried_at = None;
    }

    /// Handles bytes received on a connection.
    pub(super) fn receive(&mut self, id: LinkId, bytes: &[u8]) {
        let Some(link) = self.links.get_mut(&id) else { return };
        let mut input = std::mem::take(&mut link.input);
        // Most messages arrive whole and are parsed in place.
        let mut rest = if input.is_empty() {
            bytes
        } else {
            input.extend_from_slice(bytes);
            &input
        };

        loop {
            // The last message may have closed the link, or identified its sender.
            let Some(link) = self.links.get(&id) else { return };
            let limit = if link.node.is_some() { KNOWN_MAX } else { UNIDENTIFIED_BYTES_MAX };
            match wire::frame(rest, limit) {
                Ok(Some(length)) if length <= rest.len() => {
                    let (message, behind) = rest.split_at(length);
                    rest = behind;
                    match Message::parse(message) {
                        Ok(message) => self.message(id, message, length),
                        Err(error) => self.log(
                            Level::Verbose,
                            format!("Ignoring an invalid message on the cluster bus: {error}"),
                        ),
                    }
                }
                Ok(_) => break,
                Err(error) => {
                    self.log(
                        Level::Warning,
                        format!("Closing a connection to the cluster bus: {error}"),
                    );
                    self.close_link(id);
                    return;
                }
            }
        }

        // Copying an unfinished message at every read would take quadratic time.
        let rest = if rest.len() == input.len() { input } else { rest.to_vec() };
        if let Some(link) = self.links.get_mut(&id) {
            link.input = rest;
        }
    }

    /// Sends an encoded message. An epoch or a vote that is not on disk is written first.
    pub(super) fn send(&mut self, id: LinkId, type_code: u16, bytes: &Arc<[u8]>) {
        if !self.links.get(&id).is_some_and(|link| link.is_open) {
            return;
        }
        let mut must_persist = self.unsaved == Unsaved::Epoch;
        plant!(UnsyncedVote, must_persist = false);
        if must_persist {
            self.persist();
        }
        if let Some(count) = self.stats.sent.get_mut(usize::from(type_code)) {
            *count += 1;
            self.stats.bytes_sent[usize::from(type_code)] += bytes.len() as u64;
        }
        debug_assert!(usize::from(type_code) < MESSAGE_TYPES.len());
        self.out.push(Output::Send { link: id, bytes: Arc::clone(bytes) });
    }

    /// Sends a message on a node's outbound link. Returns false if there is no such link.
    pub(super) fn send_to(&mut self, key: Key, body: Body, message_flags: u8) -> bool {
        let Some(link) = self.nodes[key].link.filter(|link| self.links[link].is_open) else {
            return false;
        };
        self.send_on(link, body, message_flags);
        true
    }

    /// Sends a message on a link, unless that has been closed.
    pub(super) fn send_on(&mut self, link: LinkId, body: Body, message_flags: u8) {
        let type_code = body.type_code();
        let message = Message { header: Some(self.header(message_flags)), body };
        self.send(link, type_code, &message.encode().into());
    }

    /// Sends a message to all connected nodes.
    pub(super) fn send_to_all(&mut self, body: Body, message_flags: u8) {
        self.send_to_all_but(&BTreeSet::new(), body, message_flags);
    }

    /// Sends a message to all connected nodes that are not in `left_out`.
    pub(super) fn send_to_all_but(
        &mut self,
        left_out: &BTreeSet<Key>,
        body: Body,
        message_flags: u8,
    ) {
        let type_code = body.type_code();
        let message = Message { header: Some(self.header(message_flags)), body };
        let bytes: Arc<[u8]> = message.encode().into();
        for key in self.nodes.keys().into_iter().filter(|key| !left_out.contains(key)) {
            if let Some(link) = self.nodes[key].link.filter(|_| !self.nodes[key].facts.in_handshake)
            {
                self.send(link, type_code, &bytes);
            }
        }
    }
}
