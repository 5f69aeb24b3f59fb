//! Elections: a replica of a failed primary asks the voting primaries for their votes in a new epoch,
//! and takes over with a majority. Each primary votes for one candidate in an epoch.
//!
//! The delay before the request grows with the replica's rank, so that the one with the most data
//! asks first. Redis waits half a second or more; here, as in Valkey 9, the delay is a fraction of
//! the node timeout, and zero for a replica that knows itself to be the best.
//!
//! A manual failover ends long before an election expires, so its request is repeated: a voter may
//! have just started, or a message may have been lost. A voter answers the repeated request with the
//! same vote, and the candidate counts each voter once. Redis and Valkey count every vote that
//! arrives, but they never ask twice in an epoch.

use std::collections::BTreeSet;

use ochre_base::clock::{Millis, MonoTime};
use ochre_base::plant;
use ochre_base::trace::Trace;

use super::{Key, Machine, Unsaved, WARM_UP};
use crate::LinkId;
use crate::output::Level;
use crate::wire::{Body, Header, flags, message_flags};

/// Upper bound of the base election delay, in milliseconds.
const DELAY_MAX: Millis = 500;

/// Time after which a manual failover repeats its vote request, in milliseconds.
const REPEAT_AFTER: Millis = 1000;

/// Time after which an election counts as lost while the primary waits for it, in milliseconds.
const URGENT_RETRY: Millis = 2000;

/// Time for which a group's member asks for votes last after it has given way, in milliseconds.
const RANKS_LAST_FOR: Millis = 15_000;

/// An election that this node plans or holds.
#[derive(Debug, Default)]
pub(super) struct Election {
    /// Scheduled time of the vote request.
    at: Option<MonoTime>,
    /// Number of better-placed sibling replicas when the election was scheduled.
    rank: usize,
    /// Whether voters should vote even if they have not marked the primary as failed.
    is_forced: bool,
    /// Epoch of the request, once it is sent.
    pub(super) epoch: Option<u64>,
    /// Time of the last request.
    asked_at: MonoTime,
    /// Primaries that voted for this node.
    pub(super) voters: BTreeSet<Key>,
    /// Whether the reason for not holding an election has been logged.
    is_refusal_logged: bool,
}

impl Election {
    /// Ends the election; the next one starts from the beginning.
    pub(super) fn give_up(&mut self) {
        *self = Self::default();
    }
}

impl Machine {
    /// This replica's primary, if an election should replace it.
    fn primary_to_replace(&self, is_manual: bool) -> Option<Key> {
        let primary = self.my_primary()?;
        let node = &self.nodes[primary];
        if !self.my().facts.is_replica || node.slots.is_empty() {
            return None;
        }
        // A primary that gives way still has its data. Its successor must have more.
        let is_wanted = self.facts.awaits_failover
            || self.facts.is_in_group
            || self.yielded_offset(primary).is_none();
        let is_allowed = !self.config.no_failover && !self.facts.is_unelectable;
        let is_automatic = node.is_failed() && is_wanted && is_allowed;
        (is_manual || is_automatic).then_some(primary)
    }

    /// Plans, starts or ends an election, if this is a replica that should take over.
    pub(super) fn run_election(&mut self) {
        let is_manual = self.manual.as_ref().is_some_and(|manual| manual.can_start);
        let Some(primary) = self.primary_to_replace(is_manual) else {
            self.election.give_up();
            return;
        };

        if !is_manual && !self.has_fresh_data() {
            if !std::mem::replace(&mut self.election.is_refusal_logged, true) {
                let reason = match self.facts.data_age {
                    Some(_) => "the data is older than cluster-replica-validity-factor allows",
                    None => "this replica has not synchronized with it",
                };
                let text = format!(
                    "Not taking over from the failed primary: {reason}. CLUSTER FAILOVER FORCE overrides this."
                );
                self.log(Level::Notice, text);
            }
            return;
        }

        let timeout = (2 * self.config.node_timeout).max(2000);
        // A primary that waits for its successor does so for a bounded time, and refuses writes.
        // In a group, a needless election costs no data.
        let mut is_urgent = self.facts.awaits_failover || self.facts.is_in_group;
        plant!(WaitOutLostElection, is_urgent = false);
        let retry_after = if is_urgent { URGENT_RETRY } else { 2 * timeout };
        if self.election.at.is_none_or(|at| self.now - at > retry_after) {
            self.plan_election(primary, is_manual);
        }

        let Some(at) = self.election.at else { return };
        let at =
            if self.election.epoch.is_none() && !is_manual { self.replan(primary, at) } else { at };
        if self.now < at {
            return;
        }

        if self.now - at > timeout {
            if self.election.epoch.take().is_some() {
                self.log(Level::Notice, "Failover attempt expired.".into());
            }
            return;
        }

        let repeats = is_manual && self.now - self.election.asked_at >= REPEAT_AFTER;
        if self.election.epoch.is_none() || repeats {
            self.ask_for_votes();
        }
        self.count();
    }

    /// Plans the election at once if `failed` is this replica's primary and a sibling ranks higher,
    /// because that sibling waits for this replica's offset. Votes are requested only at a tick,
    /// which staggers the elections of shards that fail together.
    pub(super) fn plan_if_outranked(&mut self, failed: Key) {
        if self.my_primary() == Some(failed) && self.rank(failed) > 0 {
            self.run_election();
        }
    }

    /// Whether this replica's data is recent enough for a failover.
    fn has_fresh_data(&self) -> bool {
        let timeout = self.config.node_timeout;
        let factor = Millis::from(self.config.validity_factor);
        let limit = self.config.replica_ping_period.saturating_add(timeout.saturating_mul(factor));
        // Exclude the time spent detecting the failure.
        let is_fresh = |age: Millis| (if age > timeout { age - timeout } else { age }) <= limit;
        // The winner in a group catches up before it serves.
        let will_catch_up = self.facts.is_in_group && self.facts.offset > 0;
        factor == 0 || will_catch_up || self.facts.data_age.is_some_and(is_fresh)
    }

    fn delay_unit(&self) -> Millis {
        (self.config.node_timeout / 30).min(DELAY_MAX)
    }

    /// Whether no other replica, of any shard, should ask for votes before this one.
    fn is_best(&self, primary: Key) -> bool {
        let is_first = self.rank(primary) == 0 && self.primary_rank(primary) == 0;
        is_first && self.facts.offset != 0 && self.all_agree(primary)
    }

    fn plan_election(&mut self, primary: Key, is_manual: bool) {
        let rank = self.rank(primary);
        let primary_rank = self.primary_rank(primary);
        let is_best = self.is_best(primary);

        let unit = self.delay_unit();
        let mut delay = unit + self.rng.below(unit.max(0) as u64 + 1) as Millis;
        delay += rank as Millis * 2 * unit + primary_rank as Millis * unit;
        // A replica without data lets any other one ask first.
        if self.facts.offset == 0 {
            delay += DELAY_MAX;
        }
        if is_manual || is_best {
            delay = 0;
        }

        self.election = super::Election {
            at: Some(self.now + delay),
            rank,
            is_forced: is_manual || is_best,
            ..super::Election::default()
        };

        if is_best && !is_manual {
            let text = "This is the best ranked replica and can initiate the election immediately";
            self.log(Level::Notice, text.into());
        }
        let offset = self.facts.offset;
        let text = format!(
            "Start of election delayed for {delay} milliseconds (rank #{rank}, primary rank #{primary_rank}, offset {offset})."
        );
        self.log(Level::Notice, text);

        // The other replicas learn the offset, and compute their ranks from it.
        let others = self.nodes.replicas(&self.nodes[primary].facts.id);
        self.announce_to(others.into_iter().filter(|key| *key != self.me).collect());
    }

    /// Adjusts the election delay to updates from other replicas. Returns the time of the vote
    /// request.
    fn replan(&mut self, primary: Key, at: MonoTime) -> MonoTime {
        let rank = self.rank(primary);
        if self.now < at && self.is_best(primary) {
            let text = "Myself become the best ranked replica, initiate the election immediately";
            self.log(Level::Notice, text.into());
            self.election.at = Some(self.now);
            self.election.is_forced = true;
            return self.now;
        }
        if rank <= self.election.rank {
            return at;
        }
        let more = (rank - self.election.rank) as Millis * 2 * self.delay_unit();
        self.election.at = Some(at + more);
        self.election.rank = rank;
        let text = format!("Replica rank updated to #{rank}, added {more} milliseconds of delay.");
        self.log(Level::Notice, text);
        at + more
    }

    /// Number of replicas of the same primary that should take over rather than this one.
    fn rank(&self, primary: Key) -> usize {
        // The higher offset wins. Of two equal offsets, the smaller ID does.
        let mine = (self.facts.offset, std::cmp::Reverse(self.my().facts.id));
        let is_better = |key: &Key| {
            let facts = &self.nodes[*key].facts;
            *key != self.me
                && !facts.no_failover
                && (facts.offset, std::cmp::Reverse(facts.id)) > mine
        };
        let replicas = self.nodes.replicas(&self.nodes[primary].facts.id);
        let rank = replicas.iter().filter(|key| is_better(key)).count();

        // Two members that reach only each other would otherwise take turns for ever.
        let has_just_yielded = self.yielded_at.is_some_and(|at| self.now - at < RANKS_LAST_FOR);
        if self.facts.is_in_group && has_just_yielded { rank + replicas.len() } else { rank }
    }

    /// Number of other failed primaries whose replicas ask first, so that elections do not take votes from one another.
    fn primary_rank(&self, primary: Key) -> usize {
        let shard = self.nodes[primary].facts.shard;
        let is_first = |(key, node): &(Key, &super::Node)| {
            *key != primary
                && node.votes()
                && node.is_failed()
                && node.facts.shard < shard
                && !self.nodes.replicas(&node.facts.id).is_empty()
        };
        self.nodes.iter().filter(is_first).count()
    }

    /// Whether all replicas of a primary know that it has failed.
    fn all_agree(&self, primary: Key) -> bool {
        let replicas = self.nodes.replicas(&self.nodes[primary].facts.id);
        let knows = |key: &Key| self.nodes[*key].capabilities & flags::PRIMARY_FAILED != 0;
        replicas.iter().all(|key| *key == self.me || knows(key))
    }

    /// Requests votes from the nodes that have not voted yet. Takes a new epoch unless the
    /// election's epoch is the newest.
    fn ask_for_votes(&mut self) {
        if self.election.epoch != Some(self.current_epoch) {
            // A failed primary may have saved the next epoch for an import without announcing it.
            let step = if self.manual.is_some() { 1 } else { 2 };
            self.current_epoch = self.current_epoch.saturating_add(step);
            self.epoch_changed();
            self.election.epoch = Some(self.current_epoch);
            self.election.voters.clear();
            let text = format!("Starting a failover election for epoch {}.", self.current_epoch);
            self.log(Level::Notice, text);
        }
        self.election.asked_at = self.now;
        let flags = if self.election.is_forced { message_flags::FORCE_ACK } else { 0 };
        let voters = self.election.voters.clone();
        self.send_to_all_but(&voters, Body::AuthRequest, flags);
    }

    /// Counts a vote for this node.
    pub(super) fn count_vote(&mut self, sender: Key, header: &Header) {
        let Some(epoch) = self.election.epoch else { return };
        if self.nodes[sender].votes() && header.current_epoch >= epoch {
            self.election.voters.insert(sender);
            self.count();
        }
    }

    /// Takes over if a majority has voted for this node.
    fn count(&mut self) {
        let mut needed = self.majority();
        plant!(WinByPlurality, needed = 1);
        let Some(epoch) = self.election.epoch else { return };
        // A full synchronization may have dropped the data since the election began.
        let is_manual = self.manual.as_ref().is_some_and(|manual| manual.can_start);
        if self.election.voters.len() < needed || !(is_manual || self.has_fresh_data()) {
            return;
        }
        self.log(Level::Notice, "Failover election won: I'm the new master.".into());
        let text = format!("configEpoch set to {epoch} after successful failover");
        self.log(Level::Notice, text);
        self.trace(|_| Trace::ReplicaElected { epoch });
        let facts = &mut self.nodes[self.me].facts;
        facts.config_epoch = facts.config_epoch.max(epoch);
        self.take_over();
    }

    /// Replaces this node's primary, and announces that to all nodes.
    pub(super) fn take_over(&mut self) {
        let Some(old) = self.my_primary() else { return };
        let epoch = self.my().facts.config_epoch;
        self.make_primary(self.me);
        // The replica's lease carries over: after TAKEOVER no voter has just answered.
        for key in self.nodes.keys() {
            let node = &mut self.nodes[key];
            node.heard_at = node.heard_at.and(node.heard_at.max(node.pong_at));
        }
        self.nodes[self.me].facts.config_epoch = epoch;
        for slot in self.nodes[old].slots.clone().iter() {
            self.nodes.set_owner(slot, Some(self.me));
        }
        self.inherit_open_slots(old);
        self.nodes[self.me].wants_replicas = true;
        self.election.give_up();
        self.end_manual_failover();
        self.epoch_changed();
        // Switch the server's role before announcing the promotion.
        self.flush_changes(Unsaved::Facts);
        self.announce();
        self.ask_for_claims(old);
    }

    /// Handles a replica's vote request. The vote returns on the request's `link`, because this
    /// node's own link to the candidate may not be open.
    pub(super) fn consider_vote(&mut self, sender: Key, link: LinkId, header: &Header) {
        if !self.my().votes() || self.now - self.started_at < WARM_UP {
            return;
        }

        if let Some(reason) = self.reason_to_deny_vote(sender, header) {
            let text = format!("Failover auth denied to {}: {reason}", self.nodes[sender].shown());
            self.log(Level::Warning, text);
            return;
        }

        if let Some((slot, owner)) = self.newer_owner(header) {
            let text = format!(
                "Failover auth denied to {}: slot {slot} epoch ({}) > reqConfigEpoch ({})",
                self.nodes[sender].shown(),
                self.nodes[owner].facts.config_epoch,
                header.config_epoch
            );
            self.log(Level::Warning, text);
            self.send_update(sender, owner);
            return;
        }

        // `epoch_changed` makes the vote durable before the message below is sent.
        self.last_vote_epoch = self.current_epoch;
        self.voted_for = Some(header.sender);
        self.epoch_changed();

        let text = format!(
            "Failover auth granted to {} for epoch {}",
            self.nodes[sender].shown(),
            self.current_epoch
        );
        self.log(Level::Notice, text);
        self.trace(|this| Trace::Voted {
            candidate: header.sender.to_string(),
            epoch: this.current_epoch,
        });

        self.send_on(link, Body::AuthAck, 0);
    }

    /// Checks a candidate's epoch and its primary. The caller checks its slots.
    fn reason_to_deny_vote(&self, sender: Key, header: &Header) -> Option<String> {
        let is_forced = header.message_flags & message_flags::FORCE_ACK != 0;
        let primary =
            if self.nodes[sender].facts.is_replica { self.primary_of(sender) } else { None };
        let mut is_taken =
            self.last_vote_epoch >= self.current_epoch && self.voted_for != Some(header.sender);
        plant!(VoteTwice, is_taken = false);

        if header.current_epoch < self.current_epoch {
            Some(format!("reqEpoch ({}) < curEpoch({})", header.current_epoch, self.current_epoch))
        } else if is_taken {
            Some(format!("already voted for epoch {}", self.current_epoch))
        } else {
            match primary {
                None => Some("it is a primary, or its primary is not known".into()),
                Some(key) if Some(header.offset) < self.yielded_offset(key) => {
                    Some("its restarted primary has more data".into())
                }
                Some(key) if key == self.me && self.recovery.is_some() => None,
                Some(key) if !is_forced && !self.nodes[key].is_failed() => {
                    Some("its primary is up".into())
                }
                Some(_) => None,
            }
        }
    }

    /// Finds a requested slot whose owner has a newer claim than the candidate.
    fn newer_owner(&self, header: &Header) -> Option<(u16, Key)> {
        header.slots.iter().find_map(|slot| {
            let owner = self.nodes.owner(slot)?;
            (self.nodes[owner].facts.config_epoch > header.config_epoch).then_some((slot, owner))
        })
    }
}
