//! Cluster nodes in a world with faults.
//!
//! A history: a cluster that is whole; faults and operators for some seconds; then the world is good again, and all nodes
//! have to agree. See [`invariants`] for what is checked, `scenario` for what a history is about.
//!
//! A node is the real machine with the real bytes of the bus, a disk that keeps only what was synced, and a model of the
//! data: numbered writes to some slots, which replicas copy from their primary.

pub mod invariants;
pub mod scale;
mod scenario;
mod world;

use ochre_cluster::Mutation;

pub use invariants::Violation;

/// The result of one simulation run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome {
    /// The first rule that was broken.
    pub violation: Option<Violation>,
    /// Replicas that became primaries.
    pub failovers: usize,
    /// Slots that were moved.
    pub moves: usize,
    /// Writes that were acknowledged.
    pub writes: usize,
    /// Acknowledged writes that were lost although no rule was broken: their primary was cut off, or had no replica.
    pub lost: usize,
    /// Events of the world.
    pub steps: u64,
    /// A hash that is equal for identical runs.
    pub fingerprint: u64,
}

/// Runs the history of a seed, with a planted bug or none; `trace` prints the nodes' log lines.
pub fn run(seed: u64, mutation: Option<Mutation>, trace: bool) -> Outcome {
    world::World::new(seed, mutation, trace).run()
}
