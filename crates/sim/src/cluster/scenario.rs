//! The nodes, faults and operator actions of a run, generated from the seed.

use ochre_base::rng::Rng;

use crate::Time;
use crate::faults::{Fault, Plan};

/// `cluster-node-timeout` of all nodes.
pub(super) const NODE_TIMEOUT: Time = 1000;

/// The period in which faults may begin.
pub(super) const FAULTS: (Time, Time) = (4000, 16_000);

/// The nodes and faults of one run.
#[derive(Debug, Clone)]
pub(super) struct Scenario {
    /// Initial number of primaries. The remaining nodes are assigned to them round-robin as
    /// replicas.
    pub(super) primaries: usize,
    /// Number of nodes.
    pub(super) nodes: usize,
    /// Operators use FAILOVER FORCE and TAKEOVER. The first loses writes that the old primary still accepts; the second may
    /// give two nodes the same slots in the same epoch.
    pub(super) forces: bool,
    /// The only faults are nodes that restart without their data, one at a time.
    pub(super) restarts_empty: bool,
    /// The inverse probability of a crash between two outputs of a machine; 0 disables it.
    pub(super) crash_one_in: u64,
    /// The faults with their times.
    pub(super) faults: Vec<(Time, Fault)>,
}

impl Scenario {
    pub(super) fn draw(rng: &mut Rng) -> Self {
        let primaries = 3 + 2 * usize::from(rng.below(4) == 0);
        let replicas = match rng.below(4) {
            0 => primaries * 2,
            1 => primaries + 1,
            _ => primaries,
        };
        let nodes = primaries + replicas;
        let plan = Plan { nodes, from: FAULTS.0, until: FAULTS.1, most: 8 };
        let mut faults = plan.draw(rng);
        for _ in 0..rng.below(4) {
            let at = FAULTS.0 + rng.below((FAULTS.1 - FAULTS.0) as u64) as Time;
            faults.push((at, Fault::Special(rng.next_u64())));
        }
        Self {
            primaries,
            nodes,
            forces: rng.below(5) == 0,
            crash_one_in: if rng.below(3) == 0 { 500 } else { 0 },
            restarts_empty: false,
            faults,
        }
    }

    /// Returns a scenario in which two of these nodes restart empty.
    pub(super) fn with_empty_restarts(self, rng: &mut Rng) -> Self {
        let faults = [FAULTS.0, FAULTS.1].map(|at| (at, Fault::Special(rng.next_u64()))).into();
        Self { forces: false, crash_one_in: 0, restarts_empty: true, faults, ..self }
    }
}
