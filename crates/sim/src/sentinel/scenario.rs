//! The nodes, faults and operator actions of a run, generated from the seed.
//!
//! Three kinds:
//!
//! - any faults, with operators who promote a replica by hand, force a failover or ask for a
//!   coordinated one;
//! - the same, and a sentinel that joins or one that is reset. The quorum is then a majority of
//!   all, since a sentinel that does not know the others cannot know the size of a majority;
//! - isolated primaries: one at a time, in a fully replicating group. Only these runs guarantee
//!   that writes confirmed by a replica survive: a sentinel must choose the replica that is ahead.
//!   In some of these the leader crashes when it has promoted a replica but not announced it; the
//!   next one must not choose another. In others the primary restarts empty instead.

use std::ops::Range;

use ochre_base::rng::Rng;

use super::NAMES;
use crate::Time;
use crate::faults::{Fault, Plan};
use crate::net::Weather;

/// The period in which faults may begin.
pub(super) const FAULTS: (Time, Time) = (3000, 15_000);
/// Interval between isolations of a primary; long enough to fail over and resynchronize.
const APART: Time = 22_000;

/// A primary with its replicas.
#[derive(Debug, Clone)]
pub(super) struct Group {
    /// The primary's name in the sentinels' configuration.
    pub(super) name: &'static str,
    /// The group's servers; the first is the primary at the beginning.
    pub(super) servers: Range<usize>,
    /// `min-replicas-to-write`: with fewer followers a primary refuses writes.
    pub(super) min_replicas: usize,
}

/// The nodes and faults of one run.
#[derive(Debug, Clone)]
pub(super) struct Scenario {
    /// The replication groups, each monitored by all sentinels.
    pub(super) groups: Vec<Group>,
    /// Priorities of all servers.
    pub(super) priorities: Vec<u32>,
    /// Number of sentinels, including any that joins late.
    pub(super) sentinels: usize,
    /// The time at which the last sentinel joins, if it joins late.
    pub(super) joins_at: Option<Time>,
    /// Whether operators run SENTINEL RESET.
    pub(super) resets: bool,
    /// Number of sentinels that must agree that a primary is down.
    pub(super) quorum: usize,
    /// Primaries are isolated, and no write that was confirmed may be lost.
    pub(super) promises: bool,
    /// The first leader crashes soon after it has told a replica to be a primary.
    pub(super) leader_crashes: bool,
    /// Primaries restart without their data instead of being isolated.
    pub(super) restarts_empty: bool,
    /// The inverse probability of a crash between two outputs of a sentinel; 0 disables it.
    pub(super) crash_one_in: u64,
    /// The faults with their times.
    pub(super) faults: Vec<(Time, Fault)>,
}

impl Scenario {
    /// Generates a scenario.
    pub(super) fn draw(rng: &mut Rng) -> Self {
        let promises = rng.below(5) == 0;
        let changes = !promises && rng.below(3) == 0;
        let joins = changes && rng.below(2) == 0;
        let group_count = if !promises && rng.below(3) == 0 { 2 } else { 1 };
        let mut groups = Vec::new();
        let mut from = 0;
        for name in NAMES.into_iter().take(group_count) {
            let count = if promises { 3 } else { 2 } + rng.below(if promises { 2 } else { 3 });
            let min_replicas = usize::from(rng.below(3) == 0);
            groups.push(Group { name, servers: from..from + count as usize, min_replicas });
            from += count as usize;
        }
        let priority = |rng: &mut Rng| {
            if promises {
                // Use equal priorities, because priority outranks the replication offset.
                100
            } else {
                [100, 100, 100, 10, 0][rng.below(5) as usize]
            }
        };
        let mut priorities: Vec<u32> = (0..from).map(|_| priority(rng)).collect();
        for group in &groups {
            // Each group needs two promotable servers to allow repeated failovers.
            priorities[group.servers.start] = 100;
            let second = &mut priorities[group.servers.start + 1];
            *second = (*second).max(1);
        }
        let first = if rng.below(3) == 0 { 5 } else { 3 };
        let sentinels = first + usize::from(joins);
        let majority = sentinels / 2 + 1;
        let quorum = if changes || rng.below(2) == 0 { majority } else { 2 };
        let mut scenario = Self {
            groups,
            priorities,
            sentinels,
            joins_at: joins.then(|| FAULTS.0 + rng.below(9000) as Time),
            resets: changes && !joins,
            quorum,
            promises,
            leader_crashes: promises && rng.below(3) == 0,
            restarts_empty: false,
            crash_one_in: if !promises && rng.below(3) == 0 { 400 } else { 0 },
            faults: Vec::new(),
        };
        scenario.faults = scenario.draw_faults(from + sentinels, rng);
        scenario
    }

    fn draw_faults(&self, nodes: usize, rng: &mut Rng) -> Vec<(Time, Fault)> {
        if self.promises {
            let at = |round: u64, rng: &mut Rng| {
                FAULTS.0 + 1500 + round as Time * APART + rng.below(2000) as Time
            };
            let mut faults = Vec::new();
            let rounds = if self.leader_crashes { 1 } else { 1 + rng.below(2) };
            for round in 0..rounds {
                let at = at(round, rng);
                // Replies are slow but stay within the timeout.
                let weather = Weather { delay_max: 200, ..Weather::fair() };
                faults.push((at, Fault::Special(rng.next_u64())));
                if rng.below(3) > 0 {
                    faults.push((at - 200, Fault::Weather(weather, 5000)));
                }
            }
            return faults;
        }
        let plan = Plan { nodes, from: FAULTS.0, until: FAULTS.1, most: 8 };
        let mut faults = plan.draw(rng);
        for _ in 0..rng.below(if self.resets { 4 } else { 3 }) {
            let at = FAULTS.0 + rng.below((FAULTS.1 - FAULTS.0) as u64) as Time;
            faults.push((at, Fault::Special(rng.next_u64())));
        }
        faults
    }

    /// The group of a server.
    pub(super) fn group_of(&self, server: usize) -> usize {
        self.groups.iter().position(|group| group.servers.contains(&server)).unwrap_or(0)
    }
}
