//! The rules of elections, as the events show them.

use std::collections::BTreeMap;
use std::time::Duration;

use ochre_base::trace::Trace;

use super::Verdict;
use crate::history::{Cause, History, Life};
use crate::plan::{Plan, Topology};
use crate::world::NodeId;

/// The candidate that has got each vote, by epoch and voter.
type Votes<'a> = BTreeMap<(u64, NodeId), &'a str>;

pub(super) fn check(plan: &Plan, history: &History, verdict: &mut Verdict) {
    let votes = collect_votes(history, verdict);
    for life in &history.lives {
        match plan.topology {
            Topology::Sentinel => check_sentinel(plan, history, life, &votes, verdict),
            Topology::Cluster => check_member(plan, history, life, &votes, verdict),
            Topology::Single | Topology::Replicas => {}
        }
    }
}

/// Collects the votes, and checks that each node votes for one candidate per epoch, even across a
/// restart.
fn collect_votes<'a>(history: &'a History, verdict: &mut Verdict) -> Votes<'a> {
    let mut votes = Votes::new();
    for life in &history.lives {
        let node = life.node;
        for event in &life.events {
            let Trace::Voted { ref candidate, epoch } = event.trace else { continue };
            let first = votes.insert((epoch, node), candidate).unwrap_or(candidate);
            // A vote that could not be stored is traced, but not sent.
            let disk = [Cause::FailingDisk];
            if first != candidate && !history.suffers(node, &disk, Duration::ZERO..event.time) {
                verdict.broken(
                    "vote",
                    event.time,
                    format!("node {node} votes twice in epoch {epoch}"),
                );
            }
        }
    }
    votes
}

/// The number after `name` in a configuration file.
fn stored(text: &str, name: &str) -> Option<u64> {
    text.split_once(name)?.1.split_whitespace().next()?.parse().ok()
}

/// The votes for a node in an epoch that are in the voters' `files`.
fn count(votes: &Votes<'_>, epoch: u64, candidate: &Life, files: &[String]) -> usize {
    let id = candidate.id();
    let has_voted = |(voter, file): &(NodeId, &String)| {
        let last = stored(file, "lastVoteEpoch").or_else(|| stored(file, "leader-epoch main"));
        votes.get(&(epoch, *voter)).copied() == id && last >= Some(epoch)
    };
    files.iter().enumerate().filter(has_voted).count()
}

fn check_member(
    plan: &Plan,
    history: &History,
    life: &Life,
    votes: &Votes<'_>,
    verdict: &mut Verdict,
) {
    for event in &life.events {
        let Trace::ReplicaElected { epoch } = event.trace else { continue };
        let count = count(votes, epoch, life, &history.configurations[&event.time]);
        if count <= plan.shards / 2 {
            let text = format!("node {} takes over with {count} stored votes", life.node);
            verdict.broken("majority", event.time, text);
        }
    }
}

fn check_sentinel(
    plan: &Plan,
    history: &History,
    life: &Life,
    votes: &Votes<'_>,
    verdict: &mut Verdict,
) {
    let node = life.node;
    for event in &life.events {
        match event.trace {
            Trace::SentinelElected { epoch } => {
                let count = count(votes, epoch, life, &history.configurations[&event.time]);
                if count <= plan.sentinels.len() / 2 {
                    let text = format!("node {node} leads epoch {epoch} with {count} stored votes");
                    verdict.broken("majority", event.time, text);
                }
            }
            Trace::PrimarySwitched => {
                // A power cut may undo a file that was in place, but not yet durable.
                let lost_power =
                    |it: &&Life| it.node == node && it.lost_power && it.span.end < event.time;
                let since = history
                    .lives
                    .iter()
                    .rfind(lost_power)
                    .map_or(Duration::ZERO, |it| it.span.end + crate::millis(1));
                let earlier = history.configurations.range(since.min(event.time)..=event.time);
                let epochs = earlier.map(|(_, files)| stored(&files[node], "config-epoch main"));
                if !epochs.is_sorted() {
                    let text = format!("node {node} has gone back to an older configuration");
                    verdict.broken("epoch", event.time, text);
                }
            }
            _ => {}
        }
    }
}
