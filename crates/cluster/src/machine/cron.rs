//! Periodic tasks: connections, PINGs, timeouts. The driver calls this ten times a second.

use ochre_base::clock::Millis;
use ochre_base::plant;

use super::{Key, Machine};
use crate::wire::{Heartbeat, flags};

/// Interval between PINGs to randomly sampled nodes, in milliseconds.
const RANDOM_PING_PERIOD: Millis = 1000;

/// Number of nodes sampled for each random PING.
const RANDOM_PINGS: usize = 5;

/// Bounds of the time between two attempts to connect to a node, in milliseconds.
const RETRY_MIN: Millis = 100;
const RETRY_MAX: Millis = 500;

impl Machine {
    pub(super) fn tick(&mut self) {
        let now = self.now;
        self.forgotten.retain(|_, until| *until > now);
        self.tick_manual();
        self.tick_recovery();
        self.adopt_shard();
        self.expire_acquired();

        self.close_unidentified_links();
        for key in self.nodes.keys() {
            if key != self.me {
                self.keep_link(key);
            }
        }

        if now - self.random_ping_at >= RANDOM_PING_PERIOD && !self.faults.no_random_ping {
            self.random_ping_at = now;
            self.ping_a_random_node();
        }

        for key in self.nodes.keys() {
            if key != self.me && !self.nodes[key].facts.in_handshake {
                self.check_timeouts(key);
            }
        }

        self.watch_orphans();
        if self.my().facts.is_replica {
            self.retry_deferred_steps();
            self.run_election();
            self.consider_migration();
        }

        self.probe_seeds();
        self.update_state();
        self.publish_stats();
    }

    /// Opens the connection to a node, or ends a handshake that takes too long.
    fn keep_link(&mut self, key: Key) {
        let node = &self.nodes[key];
        if node.facts.in_handshake && self.now - node.added_at > self.handshake_timeout() {
            self.remove_node(key);
            return;
        }
        let retry = (self.config.node_timeout / 16).clamp(RETRY_MIN, RETRY_MAX);
        let is_due = node.tried_at.is_none_or(|at| self.now - at >= retry);
        if node.link.is_none()
            && !node.facts.ip.is_empty()
            && is_due
            && !self.faults.no_reconnection
        {
            self.connect(key);
        }
    }

    /// Samples random nodes and pings the one with the oldest PONG, to refresh nodes before the
    /// timeout.
    fn ping_a_random_node(&mut self) {
        let keys = self.nodes.keys();
        let chosen: Vec<Key> = (0..RANDOM_PINGS)
            .map(|_| keys[self.rng.below(keys.len() as u64) as usize])
            .filter(|key| *key != self.me && !self.nodes[*key].facts.in_handshake)
            .filter(|key| self.nodes[*key].ping_sent.is_none())
            .collect();
        if let Some(key) = chosen.into_iter().min_by_key(|key| self.nodes[*key].pong_at) {
            self.ping(key);
        }
    }

    /// Checks the timeouts of a known node.
    fn check_timeouts(&mut self, key: Key) {
        let now = self.now;
        let timeout = self.config.node_timeout;
        let node = &self.nodes[key];
        let silence = now - node.heard_at.unwrap_or(node.added_at);
        let pending = node.ping_sent.map_or(0, |at| now - at);

        if let Some(id) = node.link {
            let link = &self.links[&id];
            let age = now - link.created_at;
            let is_stuck = if link.is_open {
                age > timeout && pending > timeout / 2 && silence > timeout / 2
            } else {
                age > (timeout / 2).max(RETRY_MAX)
            };
            if is_stuck {
                self.close_link(id);
            }
        }

        let interval = match self.config.ping_interval {
            0 => timeout / 2,
            interval => interval,
        };
        let node = &self.nodes[key];
        let is_due = node.pong_at.is_none_or(|at| now - at > interval);
        // Gossip refreshes `pong_at`, but a primary's lease needs direct messages from voters.
        let mut renews_lease = node.votes() && !self.my().facts.is_replica && silence > interval;
        plant!(SkipLeasePings, renews_lease = false);
        if node.ping_sent.is_none() && (is_due || renews_lease) {
            self.ping(key);
        }

        self.meet_again_if_unheard(key);
        self.suspect_if_silent(key);
        self.check_failure_quorum(key);
        self.look_up(key);
    }

    /// Sends another MEET to a reachable node that never connects back, since it may have forgotten
    /// this one.
    fn meet_again_if_unheard(&mut self, key: Key) {
        let node = &self.nodes[key];
        let is_long = self.now - node.inbound_lost_at > self.handshake_timeout();
        let understands = node.capabilities & flags::LIGHT_MODULE != 0;
        if node.inbound.is_none()
            && is_long
            && understands
            && let Some(link) = node.link.filter(|link| self.links[link].is_open)
        {
            self.nodes[key].inbound_lost_at = self.now;
            self.heartbeat(Heartbeat::Meet, link, Some(key));
        }
    }
}
