//! The sentinels' invariants, checked after every step.
//!
//! - V1 a sentinel votes for one candidate in an epoch, for each primary;
//! - V2 at most one sentinel is elected to lead a failover of a primary in an epoch;
//! - V3 at most one replica of a primary is promoted in an epoch;
//! - V4 all sentinels map a config epoch to the same primary address;
//! - V5 a sentinel's announced config epoch never decreases, even across a crash;
//! - V6 no server is found down, and no failover begins, long after the last fault, or where there
//!   was none;
//! - V7 when the faults are over, all agree: one primary, followed by all other servers, and it stays so;
//! - V8 the chosen replica is eligible and ranks first by priority, then offset, then run ID;
//! - V9 a write that a replica confirmed is not lost, where the scenario promises it: primaries are
//!   isolated, or restart empty.
//!
//! V3 and V4 do not apply to forced failovers, which have no election. V7 covers the resolution of
//! any resulting conflict. The `world` module checks V7, V8 and V9.

use std::collections::{BTreeMap, BTreeSet};

use ochre_sentinel::{Addr, Sentinel};

use super::NAMES;
use crate::Time;

/// A violated invariant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The invariant's name, `V1` to `V9`.
    pub rule: &'static str,
    /// A description of the violation.
    pub what: String,
    /// The time of the violation.
    pub at: Time,
}

/// A primary, by its name, and an epoch.
type Epoch = (&'static str, u64);

/// A sentinel's last view of a primary.
#[derive(Debug, PartialEq, Eq, Default)]
struct Shown {
    config_epoch: u64,
    addr: Option<Addr>,
    leader_epoch: u64,
    leader: String,
}

/// The observations of this run.
#[derive(Debug, Default)]
pub struct Seen {
    votes: BTreeMap<(usize, Epoch), String>,
    leaders: BTreeMap<Epoch, usize>,
    promotions: BTreeMap<Epoch, String>,
    addresses: BTreeMap<Epoch, Addr>,
    /// Epochs without an election.
    forced: BTreeSet<Epoch>,
    /// The last observed views, indexed by sentinel and then by primary.
    shown: Vec<[Shown; NAMES.len()]>,
    /// The first violation.
    pub violation: Option<Violation>,
    /// Number of completed failovers.
    pub switches: usize,
    /// Number of failovers started.
    pub attempts: usize,
    /// Number of failovers that an operator requested.
    pub asked: usize,
    /// Number of confirmed writes checked.
    pub confirmed: usize,
}

/// The primary that an event is about: `master NAME ..`, `slave .. @ NAME ..` or `NAME ..`.
pub fn subject(text: &str) -> &str {
    let words = || text.split(' ');
    let mut behind = words().skip_while(|word| *word != "@").skip(1);
    match (behind.next(), words().next()) {
        (Some(name), _) => name,
        (None, Some("master")) => words().nth(1).unwrap_or_default(),
        (None, first) => first.unwrap_or_default(),
    }
}

/// Maps a primary's name to its static string, to avoid allocation.
fn known(name: &str) -> &'static str {
    NAMES.into_iter().find(|known| *known == name).unwrap_or("?")
}

impl Seen {
    /// Records that a rule was broken.
    pub fn broken(&mut self, rule: &'static str, at: Time, what: String) {
        if self.violation.is_none() {
            self.violation = Some(Violation { rule, what, at });
        }
    }

    /// Records that an operator forced a failover in this epoch.
    pub fn forced(&mut self, name: &str, epoch: u64) {
        self.asked += 1;
        self.forced.insert((known(name), epoch));
    }

    fn vote(&mut self, sentinel: usize, epoch: Epoch, candidate: &str, at: Time) {
        let number = epoch.1;
        let before =
            self.votes.entry((sentinel, epoch)).or_insert_with(|| candidate.to_owned()).clone();
        if before != candidate {
            let what =
                format!("sentinel {sentinel} voted for {before} and {candidate} in epoch {number}");
            self.broken("V1", at, what);
        }
    }

    /// Checks a sentinel's event. `quiet` means that all faults and their effects have ended.
    pub fn event(
        &mut self,
        index: usize,
        machine: &Sentinel,
        name: &str,
        text: &str,
        at: Time,
        quiet: bool,
    ) {
        let Some(primary) = machine.primaries().get(subject(text)) else { return };
        let epoch = (known(&primary.name), primary.failover.epoch);
        match name {
            "+elected-leader" => {
                let before = *self.leaders.entry(epoch).or_insert(index);
                if before != index {
                    let what = format!("sentinels {before} and {index} lead in epoch {epoch:?}");
                    self.broken("V2", at, what);
                }
            }
            "+promoted-slave" => {
                let key = primary.failover.promoted.clone().unwrap_or_default();
                let before = self.promotions.entry(epoch).or_insert_with(|| key.clone()).clone();
                if before != key && !self.forced.contains(&epoch) {
                    let what = format!("{before} and {key} were promoted in epoch {epoch:?}");
                    self.broken("V3", at, what);
                }
            }
            // A collision after forced failovers moves to a new epoch, also without an election.
            "+config-epoch-collision" => {
                self.forced.insert((epoch.0, primary.config_epoch));
            }
            "+try-failover" => self.attempts += 1,
            "+failover-end" => self.switches += 1,
            _ => {}
        }
        if quiet && matches!(name, "+sdown" | "+try-failover") {
            self.broken("V6", at, format!("sentinel {index} without cause: {name} {text}"));
        }
    }

    /// Checks a sentinel's state after a step, before it sends replies.
    pub fn state(&mut self, index: usize, machine: &Sentinel, at: Time) {
        if self.shown.len() <= index {
            self.shown.resize_with(index + 1, Default::default);
        }
        for (name, primary) in machine.primaries() {
            let Some(place) = NAMES.into_iter().position(|known| known == name) else { continue };
            let name = NAMES[place];
            let epoch = primary.config_epoch;
            let addr = primary.current_addr();
            let shown = &mut self.shown[index][place];
            let before = std::mem::replace(&mut shown.config_epoch, epoch);
            // Most steps change neither the epoch nor the address.
            let moved = before != epoch || shown.addr.as_ref() != Some(addr);
            if moved {
                shown.addr = Some(addr.clone());
            }
            let voted = primary.leader_epoch > 0
                && !primary.leader.is_empty()
                && (shown.leader_epoch, &shown.leader) != (primary.leader_epoch, &primary.leader);
            if voted {
                shown.leader_epoch = primary.leader_epoch;
                shown.leader.clone_from(&primary.leader);
                self.vote(index, (name, primary.leader_epoch), &primary.leader, at);
            }
            if epoch < before {
                let what =
                    format!("config epoch of {name} at sentinel {index}: {before}, then {epoch}");
                self.broken("V5", at, what);
            }
            if epoch > 0 && moved {
                self.place(index, (name, epoch), addr, at);
            }
        }
    }

    fn place(&mut self, index: usize, epoch: Epoch, addr: &Addr, at: Time) {
        let known = self.addresses.entry(epoch).or_insert_with(|| addr.clone());
        if !known.is_same(addr) && !self.forced.contains(&epoch) {
            let known = known.key();
            let addr = addr.key();
            let what = format!("epoch {epoch:?} is of {known}, and at sentinel {index} of {addr}");
            self.broken("V4", at, what);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_name_their_primary() {
        assert_eq!(subject("master m 10.0.0.1 6379 #quorum 2/2"), "m");
        assert_eq!(subject("slave 10.0.0.2:6379 10.0.0.2 6379 @ n 10.0.0.1 6379"), "n");
        assert_eq!(subject("n 10.0.0.1 6379 10.0.0.2 6379"), "n");
        assert_eq!(subject(""), "");
    }
}
