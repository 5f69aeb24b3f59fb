//! A node is found down only for a reason, the right replica takes over, and the old primary stops.

use std::time::Duration;

use ochre_base::trace::Trace;

use super::Verdict;
use crate::history::{Cause, Event, History, Life, Role, before, is};
use crate::journals::Outcome;
use crate::plan::{Plan, Topology};
use crate::seconds;
use crate::world::{NodeId, node_at};

pub(super) fn check(plan: &Plan, history: &History, verdict: &mut Verdict) {
    let mut check = Check { plan, history, verdict };
    for life in &history.lives {
        for event in &life.events {
            match event.trace {
                Trace::SubjectivelyDown { .. } => check.suspicion(life, event),
                Trace::ReplicaSelected { .. } => check.choice(life, event),
                Trace::FailureQuorum { .. } => check.quorum(life, event),
                Trace::InMinority => check.minority(life, event),
                Trace::ReplicaMigrates => check.migration(life, event),
                _ => {}
            }
        }
    }
    if plan.topology == Topology::Cluster && plan.shards > 1 {
        check.leases();
    }
}

/// The node that an event is about.
fn subject(event: &Event) -> Option<NodeId> {
    match &event.trace {
        Trace::SubjectivelyDown { host, .. }
        | Trace::ReplicaSelected { host }
        | Trace::FailureQuorum { host }
        | Trace::MarkedFailed { host } => node_at(host),
        _ => None,
    }
}

struct Check<'a> {
    plan: &'a Plan,
    history: &'a History,
    verdict: &'a mut Verdict,
}

impl Check<'_> {
    /// Checks that a sentinel marks a node as down only after a long silence, or if a primary has
    /// stepped down.
    fn suspicion(&mut self, life: &Life, event: &Event) {
        let Some(suspect) = subject(event) else { return };
        // TILT mode can put the verdict off for a minute.
        let span = before(event.time, seconds(80));
        // The sentinel may not have heard of a restart in the last moments.
        let is_recent = |it: &&Life| it.node == suspect && event.time < it.span.end + seconds(2);
        let lives = self.history.lives.iter().filter(is_recent);
        let has_changed = lives.chain(self.history.life_at(suspect, event.time)).any(|it| {
            it.emits(is!(Trace::ConnectingToPrimary { .. }), span.clone())
                || it.emits(is!(Trace::PrimaryYields | Trace::FailoverRequested), span.clone())
        });
        // A server whose disk has failed answers PING with an error.
        if has_changed || self.history.suffers(suspect, &[Cause::FailingDisk], span.clone()) {
            return;
        }
        if self.history.silence([life.node, suspect], span) < self.plan.node_timeout / 4 {
            let text = format!("node {} finds node {suspect} down too early", life.node);
            self.verdict.broken("suspicion", event.time, text);
        }
    }

    /// Checks that the replica chosen by a sentinel has all writes that a healthy replica had when
    /// the primary was marked down.
    fn choice(&mut self, life: &Life, event: &Event) {
        let history = self.history;
        let last = life
            .events(is!(Trace::SubjectivelyDown { is_primary: true, .. } | Trace::PrimaryUp))
            .rfind(|it| it.time <= event.time);
        let Some(down) = last.filter(|it| it.trace != Trace::PrimaryUp) else { return };
        let Some(chosen) = subject(event).and_then(|it| history.life_at(it, event.time)) else {
            return;
        };
        let Some(has) = chosen.state_at(event.time) else { return };
        let span = before(event.time, seconds(15));
        let is_automatic =
            life.emits(is!(Trace::SentinelElected { .. }), before(event.time, seconds(2)));
        // A promotion by another leader closes this sentinel's links to the replicas.
        let has_rival = history.lives.iter().any(|other| {
            other.node != life.node
                && other.emits(is!(Trace::ReplicaSelected { .. }), before(event.time, seconds(2)))
        });
        if !is_automatic
            || has_rival
            || self.plan.servers[chosen.node].is_preferred
            || !history.silence([life.node, chosen.node], before(event.time, seconds(1))).is_zero()
        {
            return;
        }
        for node in self.plan.server_nodes().filter(|node| Some(*node) != subject(down)) {
            let Some(other) = history.life_at(node, event.time) else { continue };
            let is_sound = history.silence([life.node, node], span.clone()).is_zero()
                && !history.suffers(node, &[Cause::FailingDisk], span.clone())
                && !other.emits(is!(Trace::FullSyncStarted), down.time..event.time)
                && !self.plan.servers[node].is_misconfigured;
            // A replica that an earlier leader has promoted may have taken writes since.
            let known_at = down.time.max(event.time.saturating_sub(seconds(2)));
            if let Some(had) = other.state_at(known_at)
                && is_sound
                && let Some(entry) = history.missing(has, had)
                && other.state_at(event.time).is_some_and(|now| history.missing(now, has).is_none())
            {
                let lost = history.journals.describe(entry);
                let text = format!("node {} is chosen, but node {node} has {lost}", chosen.node);
                self.verdict.broken("choice", event.time, text);
            }
        }
    }

    /// Checks that a cluster marks a node as failed only if most primaries have recently been
    /// unable to reach it.
    fn quorum(&mut self, life: &Life, event: &Event) {
        let history = self.history;
        let Some(suspect) = subject(event) else { return };
        // A node that has once been found failed is reported by all, also after their restarts.
        let mut failures =
            history.lives.iter().flat_map(|it| it.events(is!(Trace::MarkedFailed { .. })));
        let is_known = failures.any(|it| it.time < event.time && subject(it) == Some(suspect));
        let span = before(event.time, 4 * self.plan.node_timeout);
        let is_witness = |node: &NodeId| {
            let lives = history.lives.iter().filter(|it| it.node == *node);
            let mut states = lives.flat_map(|it| &it.states).filter(|it| it.time <= event.time);
            // A report may have been on its way for long.
            let delay = history.silence([*node, life.node], Duration::ZERO..event.time);
            (*node < self.plan.shards || states.any(|it| it.claims.contains(&true)))
                && !history
                    .silence([*node, suspect], span.start.saturating_sub(delay)..span.end)
                    .is_zero()
        };
        let witnesses = self.plan.server_nodes().filter(is_witness).count();
        if !is_known && witnesses <= self.plan.shards / 2 {
            let text = format!("node {suspect} is marked as failed, by {witnesses} primaries");
            self.verdict.broken("suspicion", event.time, text);
        }
    }

    /// Checks that no node finds itself in a minority between the first write and the first fault.
    fn minority(&mut self, life: &Life, event: &Event) {
        let history = self.history;
        let has_served = history.journals.entries.iter().any(|it| it.sent < event.time);
        if has_served && history.troubles.iter().all(|it| event.time < it.span.start) {
            let text = format!("node {} finds itself in a minority without a fault", life.node);
            self.verdict.broken("suspicion", event.time, text);
        }
    }

    /// Checks that a migrating replica does not leave its primary with only a diverged replica.
    fn migration(&mut self, life: &Life, event: &Event) {
        let history = self.history;
        let others = self.plan.server_nodes().filter(|node| *node != life.node);
        let others = others.filter_map(|node| history.life_at(node, event.time));
        let siblings = Vec::from_iter(others.filter(|it| {
            it.primary_at(event.time) == life.primary_at(event.time)
                && it.state_at(event.time).is_some_and(|state| state.role != Role::Primary)
        }));
        let span = before(event.time, self.plan.node_timeout);
        if let [sibling] = siblings[..]
            && let Some(diverged) = sibling.events(is!(Trace::Diverged)).next()
            && diverged.time < span.start
            && !sibling.emits(is!(Trace::FullSyncStarted), diverged.time..event.time)
            && !life.emits(is!(Trace::ConnectingToPrimary { .. }), diverged.time..event.time)
            && history.silence([life.node, sibling.node], span).is_zero()
        {
            let text = format!("node {} leaves only the diverged node {}", life.node, sibling.node);
            self.verdict.broken("migration", event.time, text);
        }
    }

    /// Checks that a primary acknowledges no write after it has heard from no other node for the
    /// node timeout.
    fn leases(&mut self) {
        let history = self.history;
        for entry in &history.journals.entries {
            let Outcome::Confirmed { time, .. } = entry.outcome else { continue };
            let node = history.lives[entry.life].node;
            let span = before(entry.sent, self.plan.node_timeout + seconds(1));
            let is_cut_off =
                |other| other == node || history.is_blocked(other, node, span.start..time);
            // A stopped process finds old packets when it goes on.
            let was_slow = history.suffers(node, &[Cause::Stopped, Cause::SlowDisk], span.clone());
            if !was_slow && self.plan.server_nodes().all(is_cut_off) {
                let text =
                    format!("node {node} confirms a write although it has long been cut off");
                self.verdict.broken("lease", time, text);
            }
        }
    }
}
