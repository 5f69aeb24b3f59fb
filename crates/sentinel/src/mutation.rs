//! Deliberate bugs that the simulator must detect, to validate its checks.
//!
//! In a build without debug assertions no bug can be planted, and the compiler removes their code.

/// A deliberate bug that tests can inject into the state machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mutation {
    /// Votes again in an epoch in which it has voted.
    VoteTwice,
    /// Does not write its votes to the configuration, and so forgets them in a crash.
    ForgetVotes,
    /// Accepts a plurality of votes instead of a majority.
    LeadByPlurality,
    /// Adopts any announced configuration, however old.
    FollowOldConfig,
    /// Acts as leader without being elected.
    SkipElection,
    /// Never demotes a former primary that returns.
    NeverDemote,
    /// Marks a server as down after one late reply.
    HastyDown,
    /// Promotes the worst of the replicas in good health.
    WrongReplica,
    /// Sends a vote without persisting it first.
    UnsyncedVote,
    /// Compares replicas by offsets from before the primary was down.
    StaleOffsets,
    /// Ignores that another leader has already promoted a replica.
    IgnorePromoted,
    /// Keeps a primary that has restarted without its data.
    TrustEmptyStart,
}

impl Mutation {
    /// The bug with this name.
    pub fn named(name: &str) -> Option<Self> {
        use Mutation::*;
        let all = [
            VoteTwice,
            ForgetVotes,
            LeadByPlurality,
            FollowOldConfig,
            SkipElection,
            NeverDemote,
            HastyDown,
            WrongReplica,
            UnsyncedVote,
            StaleOffsets,
            IgnorePromoted,
            TrustEmptyStart,
        ];
        all.into_iter().find(|bug| format!("{bug:?}") == name)
    }
}
