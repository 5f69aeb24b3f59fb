//! Simulates sentinels and servers under faults.
//!
//! In each run, the nodes start and discover each other, suffer faults for a few seconds, and must
//! then converge. [`invariants`] lists the checks, and `scenario` generates the runs.

pub mod invariants;
mod scenario;
pub mod server;
mod world;

use ochre_sentinel::Mutation;

pub use invariants::Violation;

/// The names of the primaries that are watched; some histories have only the first.
pub const NAMES: [&str; 2] = ["m", "n"];

/// The result of one simulation run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome {
    /// The first rule that was broken.
    pub violation: Option<Violation>,
    /// Number of completed failovers.
    pub switches: usize,
    /// Number of failovers started.
    pub attempts: usize,
    /// Number of failovers started at an operator's request.
    pub asked: usize,
    /// Number of writes confirmed before a primary was isolated and checked at the end.
    pub confirmed: usize,
    /// Number of simulation events processed.
    pub steps: u64,
    /// A hash that is equal for identical runs.
    pub fingerprint: u64,
}

/// Simulates one seed, optionally with an injected bug. `trace` prints the sentinels' events.
pub fn run(seed: u64, mutation: Option<Mutation>, trace: bool) -> Outcome {
    world::World::new(seed, mutation, trace).run()
}
