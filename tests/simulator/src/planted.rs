//! The faults that `--plant` can put back. Each is a `plant!` in the server's sources.

use crate::dice::Dice;
use crate::faults::Fault;
use crate::plan::Topology::{self, Cluster, Replicas, Sentinel};
use crate::plan::{Plan, Setting, has_primary_port, is_crowded};
use crate::{kubernetes, pressure, search, seconds};

/// A fault, a topology that has it, the rules by which random seeds find it, and the seed at which a
/// search last found it. The next search begins there, and goes on if that history has changed.
pub type Planted = (&'static str, Topology, &'static [&'static str], u64);

/// The faults for seeds without `min-sync-replicas`.
pub const PLANTED: &[Planted] = &[
    ("KeepFirstShard", Cluster, &["recovery"], 7),
    ("IgnoreFailedSelect", Replicas, &["journal"], 492),
    ("WriteWhileYielding", Sentinel, &["hold"], 4),
    ("AlwaysAhead", Sentinel, &["hold", "protection"], 644),
    ("NoCopyAfterRestart", Replicas, &["copy"], 452),
    ("HandOverAsClient", Cluster, &["hand-over"], 947),
    ("ExitBeforeElection", Cluster, &["hand-over"], 947),
    ("WaitOutLostElection", Cluster, &["protection"], 68209),
    ("AwaitDiverged", Replicas, &["shutdown"], 1602),
    ("LeaveDivergedBehind", Cluster, &["migration"], 4297),
    ("NeverAsk", Replicas, &["memory"], 31),
    ("CarryWithoutAddress", Replicas, &["cold", "journal"], 151),
    ("UncountedCapture", Replicas, &["exit"], 151),
    ("FreeByCompaction", Replicas, &["cold", "recovery"], 1861),
    ("RunOnReplica", Replicas, &["primary-port"], 42),
    ("VoteTwice", Sentinel, &["vote", "majority"], 1693),
    ("ForgetVotes", Sentinel, &["vote", "majority"], 4),
    ("LeadByPlurality", Sentinel, &["majority"], 345),
    ("FollowOldConfig", Sentinel, &["epoch"], 124),
    ("SkipElection", Sentinel, &["majority"], 4),
    ("NeverDemote", Sentinel, &["recovery"], 4),
    ("HastyDown", Sentinel, &["suspicion"], 4),
    ("WrongReplica", Sentinel, &["choice"], 345),
    ("UnsyncedVote", Sentinel, &["majority"], 4),
    ("TrustEmptyStart", Sentinel, &["protection"], 315),
    ("StaleOffsets", Sentinel, &["choice", "loss"], 20443),
    ("IgnorePromoted", Sentinel, &["choice"], 1384),
    ("UnsyncedVote", Cluster, &["majority"], 19),
    ("VoteTwice", Cluster, &["vote", "majority"], 697),
    ("CountReplicas", Cluster, &["suspicion"], 169),
    ("KeepEpoch", Cluster, &["recovery", "loss"], 17),
    ("WinByPlurality", Cluster, &["majority"], 6),
    ("ServeInMinority", Cluster, &["lease"], 137),
    ("TrustOldClaims", Cluster, &["recovery", "loss", "majority"], 16),
    ("TrustEmptyStart", Cluster, &["protection"], 16),
    ("ReportsNeverAge", Cluster, &["suspicion"], 137),
    ("ForgetOpenSlots", Cluster, &["loss", "recovery"], 69),
    ("YieldImportedSlots", Cluster, &["loss", "recovery"], 17),
    ("SkipLeasePings", Cluster, &["suspicion"], 2597),
    ("NoSlotCheck", Cluster, &["search"], 946),
    ("NoFreeze", Cluster, &["search"], 786),
    ("LocalStatistics", Cluster, &["search"], 106),
];

/// Like [`PLANTED`], for seeds with `min-sync-replicas`. The tests of `ochre_replication::group` plant
/// further ones.
pub const PLANTED_IN_GROUPS: &[Planted] = &[
    ("NoCatchUp", Sentinel, &["linearizable"], 143),
    ("GiveUp", Cluster, &["move", "linearizable", "recovery"], 179),
    ("GrantEarly", Cluster, &["move", "linearizable", "recovery"], 179),
    ("ForgetRefusal", Cluster, &["move", "linearizable", "recovery"], 40318),
    ("AnswerEarly", Cluster, &["move", "linearizable", "recovery"], 179),
];

/// Like [`PLANTED_IN_GROUPS`], for `--kubernetes`.
pub const PLANTED_ON_KUBERNETES: &[Planted] = &[
    ("TrustUnclean", Sentinel, &["linearizable"], 24804),
    ("NoRetention", Sentinel, &["full-sync"], 8603),
    ("IgnoreProgress", Sentinel, &["disconnect"], 234),
    ("NoReserve", Sentinel, &["liveness"], 2603),
];

/// Like [`PLANTED_IN_GROUPS`], for `--group-peers`.
pub const PLANTED_WITH_PEERS: &[Planted] =
    &[("NoPreVote", Replicas, &["stability", "liveness", "recovery", "disconnect"], 7191)];

/// The setting in which seeds find a planted fault.
pub fn setting_of(fault: &str) -> Setting {
    let has_it = |list: &[Planted]| list.iter().any(|(name, ..)| *name == fault);
    if has_it(PLANTED_ON_KUBERNETES) {
        Setting::Kubernetes
    } else if has_it(PLANTED_WITH_PEERS) {
        Setting::GroupPeers
    } else {
        Setting::Plain
    }
}

/// All planted faults.
pub fn all() -> impl Iterator<Item = &'static Planted> {
    PLANTED.iter().chain(PLANTED_IN_GROUPS).chain(PLANTED_ON_KUBERNETES).chain(PLANTED_WITH_PEERS)
}

/// Whether a seed's plan has what one of [`PLANTED_ON_KUBERNETES`] needs. A search skips the others.
pub fn may_show_on_kubernetes(fault: &str, seed: u64) -> bool {
    let dice = &mut Dice::new(seed);
    let mut plan = Plan::new(seed, dice);
    kubernetes::adapt(&mut plan, dice);

    let has_lag = |it: kubernetes::Kubernetes| it.has_loader && it.has_slow_links;
    plan.sync_replicas > 0
        && plan.kubernetes.is_some_and(|kubernetes| match fault {
            "TrustUnclean" => plan.faults == [Fault::Damage] && has_lag(kubernetes),
            "NoReserve" => kubernetes.has_flood,
            "NoRetention" => has_lag(kubernetes) && kubernetes.replica_limit > 1 << 20,
            _ => has_lag(kubernetes),
        })
}

/// Like [`may_show_on_kubernetes`], for the other faults.
pub fn may_show(fault: &str, seed: u64) -> bool {
    let plan = Plan::new(seed, &mut Dice::new(seed));
    let has_only = |kinds: &[Fault]| plan.faults.iter().all(|fault| kinds.contains(fault));

    match fault {
        "IgnoreFailedSelect" | "AwaitDiverged" | "LeaveDivergedBehind" => {
            plan.servers.iter().any(|server| server.is_misconfigured)
        }
        "NoSlotCheck" | "NoFreeze" | "LocalStatistics" => search::is_in(&plan) && plan.shards > 1,
        "NeverAsk" => pressure::memory_of(&plan)[0] < pressure::AMPLE,
        "CarryWithoutAddress" | "UncountedCapture" | "FreeByCompaction" => {
            crate::cold::is_in(&plan)
        }
        "RunOnReplica" => has_primary_port(seed),
        "StaleOffsets" => is_crowded(seed) && has_only(&[Fault::Isolation]),
        "SkipLeasePings" => is_crowded(seed) && plan.shards > 1,
        "ForgetRefusal" => {
            plan.shards > 1 && has_only(&[Fault::Stall]) && plan.sync_timeout < seconds(1)
        }
        "WaitOutLostElection" => {
            plan.shards == 2
                && plan.node_timeout > seconds(2)
                && has_only(&[Fault::EmptyStart, Fault::OldFiles])
        }
        _ => true,
    }
}
