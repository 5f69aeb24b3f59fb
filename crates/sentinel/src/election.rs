//! Leader election for a failover.
//!
//! A candidate requests votes from all other sentinels in a new epoch. Each sentinel votes once per
//! epoch, for the first requester, and persists the vote before replying. The leader needs a
//! majority of all sentinels and at least the quorum. Any two majorities overlap, so an epoch has
//! at most one leader.

use std::collections::BTreeMap;

use ochre_base::plant;
use ochre_base::trace::Trace;
use ochre_resp::parse::Value;

use crate::link::Purpose;
use crate::machine::Core;
use crate::output::{Level, Output};
use crate::primary::Primary;

/// Whether to query other sentinels immediately or at the next regular interval.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Urgency {
    Now,
    Periodic,
}

/// Asks the other sentinels whether the primary is down, and for their votes when a failover is
/// starting.
pub(crate) fn ask(core: &mut Core, primary: &mut Primary, urgency: Urgency) {
    let now = core.now;
    let period = core.timing.ask_period;
    let epoch = if primary.is_failing_over() { primary.failover.epoch } else { core.current_epoch };
    // With `*` in place of a run ID, the request asks for no vote.
    let candidate =
        if primary.is_failing_over() { core.globals.myid.clone() } else { "*".to_owned() };

    for (run_id, peer) in &mut primary.sentinels {
        // An old answer counts neither for the quorum nor as a vote.
        if now - peer.answered_at > period * 5 {
            peer.reports_down = false;
            peer.leader.clear();
        }

        let recently = peer.asked_at.is_some_and(|at| now - at < period);
        if !primary.node.is_down() || (recently && urgency == Urgency::Periodic) {
            continue;
        }

        let addr = &primary.node.addr;
        let args = [
            "SENTINEL".to_owned(),
            "is-master-down-by-addr".to_owned(),
            core.shown(addr).to_owned(),
            addr.port.to_string(),
            epoch.to_string(),
            candidate.clone(),
        ];
        let purpose = Purpose::Ask(primary.name.clone(), run_id.clone());
        if core.send(peer.node.link, purpose, &args) {
            peer.asked_at = Some(now);
        }
    }
}

/// Records another sentinel's reply: whether it considers the primary down, and its latest vote.
pub(crate) fn answered(core: &mut Core, primary: &mut Primary, run_id: &str, value: &Value) {
    let Some([down, leader, epoch]) = value.items() else { return };
    let Some(down) = down.integer() else { return };
    let Some(leader) = leader.bytes() else { return };
    let Some(epoch) = epoch.integer() else { return };
    let Some(peer) = primary.sentinels.get_mut(run_id) else { return };
    peer.answered_at = core.now;
    peer.reports_down = down == 1;
    let leader = String::from_utf8_lossy(&leader[..leader.len().min(crate::TEXT_MAX)]);
    if leader == "*" {
        return;
    }
    let epoch = u64::try_from(epoch).unwrap_or(0);
    if peer.leader != leader || peer.leader_epoch != epoch {
        peer.leader = leader.into_owned();
        peer.leader_epoch = epoch;
    }
}

/// Votes for a candidate unless a vote was cast in that epoch. Returns the latest vote's candidate
/// and epoch.
pub(crate) fn vote(
    core: &mut Core,
    primary: &mut Primary,
    epoch: u64,
    candidate: &str,
) -> (String, u64) {
    if epoch > core.current_epoch {
        core.raise_epoch(epoch);
    }
    let mut fresh = primary.leader_epoch < epoch;
    plant!(VoteTwice, fresh = true);
    if fresh && core.current_epoch <= epoch {
        candidate.clone_into(&mut primary.leader);
        primary.leader_epoch = epoch;
        core.persist();
        core.event(Level::Warning, "+vote-for-leader", format!("{candidate} {epoch}"), None);
        core.trace(|| Trace::Voted { candidate: candidate.to_owned(), epoch });
        // Give the chosen candidate time to run the failover.
        if candidate != core.globals.myid {
            primary.failover.started_at = Some(core.now + core.desync());
        }
    }
    plant!(UnsyncedVote, core.out.retain(|output| *output != Output::Persist));
    (primary.leader.clone(), primary.leader_epoch)
}

/// The leader of an epoch, if known. This sentinel votes for the front-runner, or else for itself.
pub(crate) fn leader(core: &mut Core, primary: &mut Primary, epoch: u64) -> Option<String> {
    let voters = primary.sentinels.len() + 1;
    let mut votes: BTreeMap<String, usize> = BTreeMap::new();
    for peer in primary.sentinels.values() {
        if !peer.leader.is_empty() && peer.leader_epoch == epoch {
            *votes.entry(peer.leader.clone()).or_default() += 1;
        }
    }
    let ahead = votes.iter().max_by_key(|(_, count)| **count).map(|(run_id, _)| run_id.clone());
    let mine = ahead.unwrap_or_else(|| core.globals.myid.clone());
    // A vote that is not on the disk could be cast again after a restart.
    let is_stored = primary.leader_epoch == epoch && !core.is_unsaved;
    let (leader, leader_epoch) = vote(core, primary, epoch, &mine);
    if (is_stored || voters == 1) && !leader.is_empty() && leader_epoch == epoch {
        *votes.entry(leader).or_default() += 1;
    }
    let (winner, count) = votes.into_iter().max_by_key(|(_, count)| *count)?;
    let needed = (voters / 2 + 1).max(primary.options.quorum as usize);
    plant!(LeadByPlurality, return Some(winner));
    (count >= needed).then_some(winner)
}
