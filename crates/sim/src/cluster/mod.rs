//! Simulates cluster nodes under faults.
//!
//! Each run starts with a healthy cluster and injects faults and operator actions for a few
//! seconds. Afterwards all nodes must converge. [`invariants`] lists the checks, and `scenario`
//! generates the runs.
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
    /// Number of replicas promoted.
    pub failovers: usize,
    /// Number of slots moved.
    pub moves: usize,
    /// Number of acknowledged writes.
    pub writes: usize,
    /// Acknowledged writes that were lost although no rule was broken: their primary was cut off, or had no replica.
    pub lost: usize,
    /// Number of simulation events processed.
    pub steps: u64,
    /// A hash that is equal for identical runs.
    pub fingerprint: u64,
}

/// Simulates one seed, optionally with an injected bug. `trace` prints the nodes' logs.
pub fn run(seed: u64, mutation: Option<Mutation>, trace: bool) -> Outcome {
    world::World::new(seed, mutation, trace).run()
}
