//! Deliberate bugs that the simulator must detect, to validate its checks.
//!
//! In a build without debug assertions no bug can be planted, and the compiler removes their code.

/// A deliberate bug that tests can inject into the state machine.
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
    /// Keeps serving in a minority partition.
    ServeInMinority,
    /// Takes slots from an owner with a newer claim.
    TrustOldClaims,
    /// A primary does not ping voters that gossip reports as alive.
    SkipLeasePings,
    /// A replica ignores the SETSLOT commands of its primary.
    ForgetOpenSlots,
    /// Gives an imported slot back to a source that has raised its epoch.
    YieldImportedSlots,
    /// A primary that has restarted empty serves without hearing from its replicas.
    TrustEmptyStart,
    /// A replica keeps the shard ID that its primary seemed to have when it joined.
    KeepFirstShard,
    /// A lost election blocks the next one, even while the primary waits for it.
    WaitOutLostElection,
    /// A replica migrates away although the ones that stay lack data.
    LeaveDivergedBehind,
}

impl Mutation {
    /// The bug with this name.
    pub fn named(name: &str) -> Option<Self> {
        use Mutation::*;
        let all = [
            UnsyncedVote,
            VoteTwice,
            CountReplicas,
            ReportsNeverAge,
            KeepEpoch,
            WinByPlurality,
            ServeInMinority,
            TrustOldClaims,
            SkipLeasePings,
            ForgetOpenSlots,
            YieldImportedSlots,
            TrustEmptyStart,
            KeepFirstShard,
            WaitOutLostElection,
            LeaveDivergedBehind,
        ];
        all.into_iter().find(|bug| format!("{bug:?}") == name)
    }
}
