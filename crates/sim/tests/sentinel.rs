//! Sentinels under faults: thousands of histories, and whether the checks find planted bugs.
//!
//! `OCHRE_SIM_SEEDS` is the number of histories, `OCHRE_SIM_FROM` the first of them, `OCHRE_SIM_SEED` one history to be
//! run with its trace.

#![expect(clippy::unwrap_used, reason = "a failure here is a failed test")]

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

use ochre_sentinel::Mutation;
use ochre_sim::sentinel::{Outcome, run};

/// Default number of runs.
const SEEDS: u64 = 1000;

fn variable(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

/// The result of running a range of seeds.
struct Search {
    /// The seed and outcome of the history that stopped the search.
    found: Option<(u64, Outcome)>,
    /// The number of seeds taken.
    ran: u64,
    /// The number of failovers in all histories.
    switches: u64,
}

/// Runs histories in parallel until `stop` returns true.
fn histories(
    seeds: Range<u64>,
    mutation: Option<Mutation>,
    stop: impl Fn(&Outcome) -> bool + Sync,
) -> Search {
    let next = AtomicU64::new(seeds.start);
    let switches = AtomicU64::new(0);
    let found = std::sync::Mutex::new(None);
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from).min(8) {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds.end || found.lock().unwrap().is_some() {
                        return;
                    }
                    let outcome = run(seed, mutation, false);
                    switches.fetch_add(outcome.switches as u64, Ordering::Relaxed);
                    if stop(&outcome) {
                        found.lock().unwrap().get_or_insert((seed, outcome));
                    }
                }
            });
        }
    });
    let ran = next.load(Ordering::Relaxed).min(seeds.end) - seeds.start;
    Search { found: found.into_inner().unwrap(), ran, switches: switches.load(Ordering::Relaxed) }
}

#[test]
fn no_history_breaks_a_rule() {
    if let Some(seed) = variable("OCHRE_SIM_SEED") {
        let outcome = run(seed, None, true);
        println!("{outcome:?}");
        assert_eq!(outcome.violation, None);
        return;
    }
    let count = variable("OCHRE_SIM_SEEDS").unwrap_or(SEEDS);
    let from = variable("OCHRE_SIM_FROM").unwrap_or(0);
    let Search { found, ran, switches } =
        histories(from..from + count, None, |outcome| outcome.violation.is_some());
    println!("{ran} histories, {switches} failovers");
    if let Some((seed, outcome)) = found {
        panic!("OCHRE_SIM_SEED={seed}: {:?}", outcome.violation);
    }
    assert!(switches > ran / 4, "too few failovers to say anything");
}

/// A seed determines its run.
#[test]
fn the_same_seed_gives_the_same_history() {
    for seed in 0..20 {
        assert_eq!(run(seed, None, false), run(seed, None, false));
    }
}

/// Each planted bug is found, by the rule that it breaks.
///
/// A rare bug has the seed that last found it. The search begins there, which saves a minute.
#[test]
fn planted_bugs_are_found() {
    for (mutation, rules, from) in [
        (Mutation::VoteTwice, &["V1", "V2"][..], 0),
        (Mutation::ForgetVotes, &["V1", "V2"], 0),
        (Mutation::LeadByPlurality, &["V2"], 0),
        (Mutation::SkipElection, &["V2", "V3", "V4"], 0),
        (Mutation::FollowOldConfig, &["V5"], 0),
        (Mutation::NeverDemote, &["V7"], 0),
        (Mutation::HastyDown, &["V6", "V7"], 0),
        (Mutation::WrongReplica, &["V8"], 0),
        (Mutation::UnsyncedVote, &["V1", "V2"], 1233),
        (Mutation::StaleOffsets, &["V9"], 396),
        (Mutation::IgnorePromoted, &["V9"], 1362),
        (Mutation::TrustEmptyStart, &["V9"], 0),
    ] {
        let Search { found, ran, .. } =
            histories(from..from + 4000, Some(mutation), |outcome| outcome.violation.is_some());
        let Some((seed, outcome)) = found else { panic!("{mutation:?} was not found in {ran}") };
        let violation = outcome.violation.unwrap();
        println!("{mutation:?}: seed {seed}, {violation:?}");
        assert!(rules.contains(&violation.rule), "{mutation:?}: {violation:?}");
    }
}
