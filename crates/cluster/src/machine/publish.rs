//! The state as others see it: the view for event loops and clients, and the text of nodes.conf.

use std::collections::BTreeMap;
use std::sync::Arc;

use ochre_base::clock::{Millis, MonoTime, UnixTime};

use super::{Key, Machine, Node, Nodes, Unsaved};
use crate::SlotSet;
use crate::config::Config;
use crate::file::{Entry, Saved};
use crate::id::NodeId;
use crate::output::Output;
use crate::view::{self, NO_OWNER, NodeIndex, Stats, View};

/// Interval between view updates that change only offsets, times and statistics, in milliseconds.
const STATS_PERIOD: Millis = 500;

/// The view of a node that knows only itself.
pub(super) fn first_view(nodes: &Nodes, config: &Config) -> View {
    View {
        version: 0,
        myself: 0,
        is_ok: false,
        is_recovering: false,
        nodes: nodes.iter().map(|(_, node)| node.facts.clone()).collect(),
        owners: Arc::new([NO_OWNER; crate::SLOTS]),
        elsewhere: SlotSet::default(),
        migrating: BTreeMap::new(),
        importing: BTreeMap::new(),
        size: 0,
        current_epoch: 0,
        preferred_endpoint: config.preferred_endpoint,
        compat: config.compat,
        links: Vec::new(),
        stats: Stats::default(),
        cache: view::ReplyCache::default(),
    }
}

impl Machine {
    /// Publishes a view with a new version.
    pub(super) fn publish(&mut self) {
        self.is_view_stale = false;

        let ranks: BTreeMap<Key, NodeIndex> = self
            .nodes
            .keys()
            .into_iter()
            .enumerate()
            .map(|(at, key)| (key, at as NodeIndex))
            .collect();
        let rank = |(slot, key): (&u16, &Key)| (*slot, ranks[key]);
        let nodes = self.nodes.iter();

        let view = View {
            version: self.view.version + 1,
            myself: ranks[&self.me],
            is_ok: self.is_ok,
            is_recovering: self.recovery.is_some(),
            nodes: nodes.map(|(key, node)| self.shown(key, node.slots.ranges().into())).collect(),
            owners: self.nodes.owners_by_rank(),
            elsewhere: self.slots_elsewhere(),
            migrating: self.migrating.iter().map(rank).collect(),
            importing: self.importing.iter().map(rank).collect(),
            size: self.nodes.size(),
            current_epoch: self.current_epoch,
            preferred_endpoint: self.config.preferred_endpoint,
            compat: self.config.compat,
            links: self.shown_links(),
            stats: self.stats,
            cache: view::ReplyCache::default(),
        };
        self.put_view(view);
    }

    /// The slots of other shards, except those being imported key by key: see [`View::elsewhere`].
    fn slots_elsewhere(&self) -> SlotSet {
        let ours = [self.me, self.my_shard_primary()];
        let others = self.nodes.iter().filter(|(key, _)| !ours.contains(key));
        let mut slots = SlotSet::union(others.map(|(_, node)| &node.slots));
        for slot in self.importing.keys() {
            slots.remove(*slot);
        }
        slots
    }

    /// Publishes offsets, times and statistics, if they are due.
    pub(super) fn publish_stats(&mut self) {
        if self.is_view_stale || self.now - self.published_at < STATS_PERIOD {
            return;
        }
        // Membership changes always create a new version, so both lists have the same order.
        let nodes = self.nodes.iter().zip(&self.view.nodes);
        let nodes = nodes.map(|((key, _), old)| self.shown(key, Arc::clone(&old.ranges))).collect();
        let view = View {
            nodes,
            current_epoch: self.current_epoch,
            links: self.shown_links(),
            stats: self.stats,
            ..View::clone(&self.view)
        };
        self.put_view(view);
    }

    fn put_view(&mut self, view: View) {
        self.published_at = self.now;
        self.view = Arc::new(view);
        self.out.push(Output::Publish(Arc::clone(&self.view)));
    }

    /// Returns a node's client-visible state, with times converted to the wall clock.
    fn shown(&self, key: Key, ranges: Arc<[(u16, u16)]>) -> view::Node {
        let node = &self.nodes[key];
        let unix = |at: Option<MonoTime>| at.map_or(UnixTime::ZERO, |at| self.date_of(at));
        let is_me = key == self.me;
        let link = node.link.and_then(|link| self.links.get(&link));
        view::Node {
            ping_sent_at: unix(node.ping_sent),
            pong_at: unix(node.pong_at),
            is_connected: is_me || link.is_some_and(|link| link.is_open),
            offset: if is_me { self.facts.offset } else { node.facts.offset },
            ranges,
            ..node.facts.clone()
        }
    }

    /// Lists the bus links of known nodes. Includes links that are still connecting, because they
    /// may open during the view's lifetime of [`STATS_PERIOD`].
    fn shown_links(&self) -> Vec<view::Link> {
        let mut links = Vec::new();
        for (_, node) in self.nodes.iter() {
            for id in [node.link, node.inbound].into_iter().flatten() {
                let Some(link) = self.links.get(&id) else { continue };
                links.push(view::Link {
                    node: node.facts.id,
                    is_outbound: link.is_outbound,
                    created_at: self.date_of(link.created_at),
                    queued_bytes: link.queued_bytes,
                });
            }
        }
        links
    }

    /// Writes nodes.conf.
    pub(super) fn persist(&mut self) {
        self.unsaved = Unsaved::Nothing;
        let text = self.saved().text(self.config.has_tls);
        debug_assert_eq!(Saved::parse(&text, self.config.has_tls).err(), None, "{text}");
        self.out.push(Output::Persist { text });
    }

    fn saved(&self) -> Saved {
        let id = |(slot, key): (&u16, &Key)| (*slot, self.nodes[*key].facts.id);
        let nodes = self.nodes.iter().filter(|(_, node)| !node.facts.in_handshake);
        let entry = |(key, node): (Key, &Node)| Entry {
            node: self.shown(key, node.slots.ranges().into()),
            unknown: node.unknown.clone(),
        };
        let acquired = self.acquired.iter().filter_map(|(slot, acquired)| {
            let source = acquired.emptied_source?;
            self.my().slots.contains(*slot).then_some((*slot, source))
        });

        // An open slot may name only a node that has a line.
        let has_line = |(_, id): &(u16, NodeId)| {
            self.nodes.find(id).is_some_and(|key| !self.nodes[key].facts.in_handshake)
        };
        Saved {
            myself: self.my().facts.id,
            nodes: nodes.map(entry).collect(),
            migrating: self.migrating.iter().map(id).filter(has_line).collect(),
            importing: self.importing.iter().map(id).chain(acquired).filter(has_line).collect(),
            current_epoch: self.current_epoch,
            last_vote_epoch: self.last_vote_epoch,
            unknown_vars: self.unknown_vars.clone(),
        }
    }

    /// Restores the state of nodes.conf. The machine knows only itself so far.
    pub(super) fn restore(&mut self, saved: Saved) {
        self.current_epoch = saved.current_epoch;
        self.last_vote_epoch = saved.last_vote_epoch;
        self.unknown_vars = saved.unknown_vars;

        for Entry { node: facts, unknown } in saved.nodes {
            let ranges = Arc::clone(&facts.ranges);
            let ping_sent_at = facts.ping_sent_at;
            let pong_at = facts.pong_at;
            let mut node = Node::new(facts, self.now);
            node.unknown = unknown;

            // The file's timestamps are from an earlier process. An unanswered PING stays
            // unanswered.
            node.ping_sent = (ping_sent_at != UnixTime::ZERO).then_some(self.now);
            node.pong_at = (pong_at != UnixTime::ZERO).then_some(self.now);
            node.failed_at = node.is_failed().then_some(self.now);

            let key = if node.facts.id == self.my().facts.id {
                self.nodes[self.me] = node;
                Some(self.me)
            } else {
                self.nodes.add(node)
            };
            for slot in ranges.iter().flat_map(|(first, last)| *first..=*last) {
                self.nodes.set_owner(slot, key);
            }
        }

        for key in self.nodes.keys() {
            if let Some(primary) = self.primary_of(key) {
                self.nodes[primary].wants_replicas = true;
                // Redis 7.2 can write different shard IDs for a primary and its replica.
                self.nodes[key].facts.shard = self.nodes[primary].facts.shard;
            }
        }

        let known = |(slot, id)| Some((slot, self.nodes.find(&id)?));
        self.migrating = saved.migrating.into_iter().filter_map(known).collect();
        self.importing = saved.importing.into_iter().filter_map(known).collect();
        for slot in self.importing.clone().into_keys() {
            if self.my().slots.contains(slot) {
                self.acquire(slot);
            }
        }
    }

    /// Copies addresses and names of this node from the configuration.
    pub(super) fn describe_myself(&mut self) {
        let config = &self.config;
        let announced = &self.config.announced;
        let or = |announced: u16, own: u16| if announced == 0 { own } else { announced };
        let old = &self.nodes[self.me].facts;

        let facts = view::Node {
            ip: if announced.ip.is_empty() { old.ip.clone() } else { announced.ip.clone() },
            port: or(announced.port, config.port),
            tls_port: or(announced.tls_port, config.tls_port),
            bus_port: or(announced.bus_port, config.bus_port),
            hostname: announced.hostname.clone(),
            nodename: announced.nodename.clone(),
            client_ipv4: announced.client_ipv4.clone(),
            client_ipv6: announced.client_ipv6.clone(),
            client_port: announced.client_port,
            client_tls_port: announced.client_tls_port,
            zone: announced.zone.clone(),
            no_failover: config.no_failover,
            ..old.clone()
        };

        if facts != *old {
            self.nodes[self.me].facts = facts;
            self.changed();
        }
        // The view also contains settings such as the preferred endpoint type.
        self.is_view_stale = true;
    }
}
