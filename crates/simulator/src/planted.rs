//! The faults that `--plant` can put back. The server's sources have each name at its fault.

use crate::plan::Topology::{self, Cluster, Replicas, Sentinel};

/// Each fault, a topology that has it, and the rules by which random seeds find it. A fault without
/// rules has been found by no seed. A test of its own covers it.
pub const PLANTED: &[(&str, Topology, &[&str])] = &[
    ("KeepFirstShard", Cluster, &["recovery"]),
    ("IgnoreFailedSelect", Replicas, &["journal"]),
    ("WriteWhileYielding", Sentinel, &["hold"]),
    ("OnlyLastId", Sentinel, &["hold", "protection"]),
    ("HoldOutOnGuess", Sentinel, &["hold", "recovery"]),
    ("NoCopyAfterRestart", Replicas, &["copy"]),
    ("HandOverAsClient", Cluster, &["hand-over"]),
    ("ExitBeforeElection", Cluster, &["hand-over"]),
    ("WaitOutLostElection", Cluster, &["protection"]),
    ("AwaitDiverged", Replicas, &["shutdown"]),
    ("LeaveDivergedBehind", Cluster, &["migration"]),
    ("ElectAnyReplica", Sentinel, &[]),
    ("VoteTwice", Sentinel, &["vote", "majority"]),
    ("ForgetVotes", Sentinel, &["vote", "majority"]),
    ("LeadByPlurality", Sentinel, &["majority"]),
    ("FollowOldConfig", Sentinel, &["epoch"]),
    ("SkipElection", Sentinel, &["majority"]),
    ("NeverDemote", Sentinel, &["recovery"]),
    ("HastyDown", Sentinel, &["suspicion"]),
    ("WrongReplica", Sentinel, &["choice"]),
    ("UnsyncedVote", Sentinel, &["majority"]),
    ("TrustEmptyStart", Sentinel, &["protection"]),
    ("StaleOffsets", Sentinel, &["choice"]),
    ("IgnorePromoted", Sentinel, &["choice"]),
    ("UnsyncedVote", Cluster, &["majority"]),
    ("VoteTwice", Cluster, &["vote", "majority"]),
    ("CountReplicas", Cluster, &["suspicion"]),
    ("KeepEpoch", Cluster, &["recovery", "loss"]),
    ("WinByPlurality", Cluster, &["majority"]),
    ("ServeInMinority", Cluster, &["lease"]),
    ("TrustOldClaims", Cluster, &["recovery", "loss", "majority"]),
    ("TrustEmptyStart", Cluster, &["protection"]),
    ("ReportsNeverAge", Cluster, &["suspicion"]),
    ("ForgetOpenSlots", Cluster, &["loss", "recovery"]),
    ("YieldImportedSlots", Cluster, &["loss", "recovery"]),
    ("SkipLeasePings", Cluster, &["suspicion"]),
];

/// Like [`PLANTED`], for seeds with `min-sync-replicas`. The tests of `ochre_replication::group` plant
/// the model's other mistakes.
pub const PLANTED_IN_GROUPS: &[(&str, Topology, &[&str])] = &[
    ("NoCopy", Sentinel, &["linearizable"]),
    ("GiveUp", Cluster, &["move", "linearizable", "recovery"]),
    ("GrantEarly", Cluster, &["move", "linearizable", "recovery"]),
    ("ForgetRefusal", Cluster, &["move", "linearizable", "recovery"]),
    ("AnswerEarly", Cluster, &["move", "linearizable", "recovery"]),
];
