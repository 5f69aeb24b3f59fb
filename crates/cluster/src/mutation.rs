//! Planted bugs, for the test of the tests: the simulator has to find each of them.
//!
//! They are an argument of the machine; the server gives none.

/// A bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mutation {
    /// Sends a vote before it is on disk.
    UnsyncedVote,
    /// Votes again in an epoch in which it has voted.
    VoteTwice,
    /// Counts failure reports of replicas.
    CountReplicas,
    /// Never forgets failure reports.
    ReportsNeverAge,
    /// Keeps its epoch when it takes slots without a vote.
    KeepEpoch,
    /// Takes over with fewer votes than a majority.
    WinByPlurality,
    /// Serves on although it reaches only a minority.
    ServeInMinority,
    /// Takes slots from an owner with a newer claim.
    TrustOldClaims,
    /// A primary does not ping voters that gossip reports as alive.
    SkipLeasePings,
}
