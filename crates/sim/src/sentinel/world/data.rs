//! The simulated servers' data: writes, replication, FAILOVER handovers and confirmed writes.
//!
//! Each replica may lag independently. A primary accepts writes only with `min-replicas-to-write`
//! replicas. A write is confirmed once any replica has it, as with WAIT 1.

use super::World;
use crate::sentinel::server::Handover;

impl World {
    /// A server's replicas whose link is up.
    pub(super) fn followers(&self, server: usize) -> Vec<usize> {
        let is_one = |index: &usize| {
            let other = &self.servers[*index];
            self.up[*index] && other.follows == Some(server) && other.link_up
        };
        (0..self.servers.len()).filter(is_one).collect()
    }

    /// Runs one replication round on all servers.
    pub(super) fn replicate(&mut self) {
        let now = self.now();
        for index in 0..self.servers.len() {
            if !self.is_awake(index) {
                continue;
            }
            if let Some(handover) = self.servers[index].handover {
                self.hand_over(index, handover);
            }
            match self.servers[index].follows {
                None => self.write(index),
                Some(primary) => {
                    let up = primary != index
                        && self.is_awake(primary)
                        && self.net.reaches(index, primary)
                        && self.servers[primary].follows != Some(index)
                        && !self.keeps_history(index, primary);
                    // A reconnecting replica copies everything; a connected one may lag.
                    if up && (!self.servers[index].link_up || self.rng.below(3) > 0) {
                        let theirs = std::mem::take(&mut self.servers[primary].history);
                        self.servers[index].copy(&theirs);
                        self.servers[primary].history = theirs;
                    }
                    self.servers[index].set_link(up, now);
                }
            }
        }
        if self.scenario.promises {
            self.note_confirmed();
        }
    }

    /// Whether a replica keeps its data from a primary that has lost it, as Ochre does for 30 seconds.
    fn keeps_history(&mut self, index: usize, primary: usize) -> bool {
        let now = self.now();
        let theirs = &self.servers[primary];
        let is_lost = theirs.has_lost_data
            && self.servers[index].history.last().is_some_and(|last| !theirs.has(*last));
        is_lost && now < *self.servers[index].holds_until.get_or_insert(now + 30_000)
    }

    /// Writes to a server, if it accepts writes.
    fn write(&mut self, index: usize) {
        let wanted = self.scenario.groups[self.scenario.group_of(index)].min_replicas;
        if self.servers[index].handover.is_none() && self.followers(index).len() >= wanted {
            let bytes = 1 + self.rng.below(100);
            self.terms += 1;
            self.servers[index].write(bytes, self.terms);
        }
    }

    /// Advances a FAILOVER: waits for the target to catch up, demotes this server, and promotes the
    /// target.
    fn hand_over(&mut self, index: usize, handover: Handover) {
        let now = self.now();
        let Handover { to, until, demoted } = handover;
        let theirs = self.servers[to].follows == Some(index);
        let reached = self.is_awake(to) && self.net.reaches(index, to);
        let level = theirs && reached && self.servers[to].history == self.servers[index].history;
        if !demoted && level {
            self.servers[index].handover = Some(Handover { demoted: true, ..handover });
            self.servers[index].turn(Some(to), now);
        } else if !demoted && now > until {
            self.servers[index].handover = None;
        } else if demoted && reached {
            self.servers[index].handover = None;
            if theirs {
                self.servers[to].turn(None, now);
            } else {
                // The target refuses, because it no longer follows this server.
                self.servers[index].turn(None, now);
            }
        }
    }

    /// Records the newest write that was confirmed while nothing was wrong.
    fn note_confirmed(&mut self) {
        if self.now() < self.isolated_until || self.agreement().is_err() {
            return;
        }
        for group in self.scenario.groups.clone() {
            let Some(primary) =
                group.servers.clone().find(|at| self.servers[*at].follows.is_none())
            else {
                continue;
            };
            let followers = self.followers(primary);
            let ahead = followers.iter().filter_map(|at| self.servers[*at].history.last());
            let Some(newest) = ahead.max_by_key(|(_, end)| *end).copied() else { continue };
            match self.confirmed.last_mut() {
                Some((term, end)) if *term == newest.0 => *end = newest.1.max(*end),
                _ => self.confirmed.push(newest),
            }
        }
    }

    /// Checks V9 after all nodes have converged.
    pub(super) fn look_for_confirmed(&mut self) {
        let now = self.now();
        self.seen.confirmed = self.confirmed.len();
        for write in std::mem::take(&mut self.confirmed) {
            let lost = self
                .servers
                .iter()
                .position(|server| server.follows.is_none() && !server.has(write));
            if let Some(server) = lost {
                let history = &self.servers[server].history;
                let what =
                    format!("write {write:?} was confirmed; server {server} has {history:?}");
                self.seen.broken("V9", now, what);
            }
        }
    }
}
