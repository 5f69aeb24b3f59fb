//! The rules of elections, as the logs show them.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Verdict;
use crate::history::{Cause, History, Life};
use crate::plan::{Plan, Topology};
use crate::world::NodeId;

/// The candidate that has got each vote, by epoch and voter.
type Votes<'a> = BTreeMap<(&'a str, NodeId), &'a str>;

fn word(text: &str, index: usize) -> &str {
    text.split(' ').nth(index).unwrap_or_default()
}

fn last_word(text: &str) -> &str {
    text.rsplit(' ').next().unwrap_or_default()
}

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
        let of_sentinel = life.lines("+vote-for-leader").map(|line| (line, word(&line.text, 1)));
        let of_member = life.lines("auth granted to").map(|line| (line, word(&line.text, 4)));
        for (line, candidate) in of_sentinel.chain(of_member) {
            let epoch = last_word(&line.text);
            let first = votes.insert((epoch, node), candidate).unwrap_or(candidate);
            // A vote that could not be stored is logged, but not sent.
            let disk = [Cause::FailingDisk];
            if first != candidate && !history.suffers(node, &disk, Duration::ZERO..line.time) {
                verdict.broken(
                    "vote",
                    line.time,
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
fn count(votes: &Votes<'_>, epoch: &str, candidate: &Life, files: &[String]) -> usize {
    let mut introductions = candidate.lines(", I'm ").chain(candidate.lines("Sentinel ID is"));
    let id = introductions.next().map(|line| last_word(&line.text));
    let has_voted = |(voter, file): &(NodeId, &String)| {
        let last = stored(file, "lastVoteEpoch").or_else(|| stored(file, "leader-epoch main"));
        votes.get(&(epoch, *voter)).copied() == id && last >= epoch.parse().ok()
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
    for line in life.lines("after successful failover") {
        let count = count(votes, word(&line.text, 3), life, &history.configurations[&line.time]);
        if count <= plan.shards / 2 {
            let text = format!("node {} takes over with {count} stored votes", life.node);
            verdict.broken("majority", line.time, text);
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
    let mut epoch = "";
    let mut attempt = "";
    for line in &life.log {
        match word(&line.text, 0) {
            "+new-epoch" => epoch = last_word(&line.text),
            "+try-failover" => attempt = epoch,
            "+elected-leader" => {
                let count = count(votes, attempt, life, &history.configurations[&line.time]);
                if count <= plan.sentinels.len() / 2 {
                    let text =
                        format!("node {node} leads epoch {attempt} with {count} stored votes");
                    verdict.broken("majority", line.time, text);
                }
            }
            "+switch-master" => {
                // A power cut may undo a file that was in place, but not yet durable.
                let lost_power =
                    |it: &&Life| it.node == node && it.lost_power && it.span.end < line.time;
                let since = history
                    .lives
                    .iter()
                    .rfind(lost_power)
                    .map_or(Duration::ZERO, |it| it.span.end + crate::millis(1));
                let earlier = history.configurations.range(since.min(line.time)..=line.time);
                let epochs = earlier.map(|(_, files)| stored(&files[node], "config-epoch main"));
                if !epochs.is_sorted() {
                    let text = format!("node {node} has gone back to an older configuration");
                    verdict.broken("epoch", line.time, text);
                }
            }
            _ => {}
        }
    }
}
