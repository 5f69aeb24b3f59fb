//! Cluster nodes under faults: many histories, and whether the checks find planted bugs.
//!
//! `OCHRE_SIM_SEEDS` is the number of histories, `OCHRE_SIM_FROM` the first of them, `OCHRE_SIM_SEED` one history to be
//! run with its trace.

#![expect(clippy::unwrap_used, reason = "a failure here is a failed test")]

use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use ochre_cluster::{Config, Mutation};
use ochre_sim::cluster::{Outcome, run, scale};

/// Number of histories by default.
const SEEDS: u64 = 50;

fn variable(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

/// Totals of many histories.
#[derive(Debug, Default)]
struct Totals {
    histories: AtomicU64,
    failovers: AtomicUsize,
    moves: AtomicUsize,
    writes: AtomicUsize,
    lost: AtomicUsize,
}

/// Runs histories on all CPUs until one breaks a rule.
fn histories(seeds: Range<u64>, mutation: Option<Mutation>) -> (Option<(u64, Outcome)>, Totals) {
    let next = AtomicU64::new(seeds.start);
    let found = Mutex::new(None);
    let totals = Totals::default();
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from).min(8) {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds.end || found.lock().unwrap().is_some() {
                        return;
                    }
                    let outcome = run(seed, mutation, false);
                    totals.histories.fetch_add(1, Ordering::Relaxed);
                    totals.failovers.fetch_add(outcome.failovers, Ordering::Relaxed);
                    totals.moves.fetch_add(outcome.moves, Ordering::Relaxed);
                    totals.writes.fetch_add(outcome.writes, Ordering::Relaxed);
                    totals.lost.fetch_add(outcome.lost, Ordering::Relaxed);
                    if outcome.violation.is_some() {
                        found.lock().unwrap().get_or_insert((seed, outcome));
                    }
                }
            });
        }
    });
    (found.into_inner().unwrap(), totals)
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
    let (found, totals) = histories(from..from + count, None);
    println!("{totals:?}");
    if let Some((seed, outcome)) = found {
        panic!("OCHRE_SIM_SEED={seed}: {:?}", outcome.violation);
    }
    let failovers = totals.failovers.into_inner();
    let moves = totals.moves.into_inner();
    assert!(failovers as u64 > count / 2 && moves as u64 > count / 10, "too little happened");
}

/// A seed determines its run.
#[test]
fn the_same_seed_gives_the_same_history() {
    for seed in 0..3 {
        assert_eq!(run(seed, None, false), run(seed, None, false));
    }
}

/// Each planted bug is found, by a rule that it breaks.
#[test]
fn planted_bugs_are_found() {
    // To save time, start at a seed known to expose the bug. Later seeds expose it too.
    for (mutation, rules, from) in [
        (Mutation::UnsyncedVote, &["C3"][..], 0),
        (Mutation::VoteTwice, &["C1"], 181),
        (Mutation::CountReplicas, &["C4"], 1),
        (Mutation::ReportsNeverAge, &["C4"], 12),
        (Mutation::KeepEpoch, &["C2", "C7"], 18),
        (Mutation::WinByPlurality, &["C2", "C5", "C6", "C7"], 160),
        (Mutation::ServeInMinority, &["C5"], 221),
        (Mutation::TrustOldClaims, &["C2", "C6", "C7", "C8"], 1),
        (Mutation::YieldImportedSlots, &["C6", "C7"], 6543),
        (Mutation::TrustEmptyStart, &["C6"], 9),
        (Mutation::ForgetOpenSlots, &["C6", "C7", "C8"], 180),
    ] {
        let (found, totals) = histories(from..from + 1000, Some(mutation));
        let Some((seed, outcome)) = found else { panic!("{mutation:?} was not found: {totals:?}") };
        let violation = outcome.violation.unwrap();
        println!("{mutation:?}: seed {seed}, {violation:?}");
        assert!(rules.contains(&violation.rule), "{mutation:?}: {violation:?}");
    }
}

/// `OCHRE_SIM_NODES` is the number of nodes.
#[test]
fn a_large_cluster_stays_up_and_fails_over() {
    let nodes = variable("OCHRE_SIM_NODES").unwrap_or(100) as usize;
    let figures = scale::run(nodes, &Config::default(), None).unwrap();
    println!("{nodes} nodes: {figures:?}");
    assert!(figures.agreement_ms <= 16_000);
}

#[test]
fn gossip_alone_does_not_renew_a_lease() {
    // This much gossip saves as large a share of the PINGs as the default does in a larger cluster.
    let config = Config { gossip_percent: 100, ..Config::default() };
    scale::run(80, &config, None).unwrap();
    let violation = scale::run(80, &config, Some(Mutation::SkipLeasePings)).unwrap_err();
    assert!(violation.contains("a healthy cluster is down"), "{violation}");
}
