//! The lines that follow each seed on the terminal, and the distribution of a whole run.

use super::MB;
use super::job::Bytes;
use super::verdict::{Comparison, Outcome};
use crate::measure::quantile;

const QUANTILES: [f64; 8] = [0.0, 0.1, 0.25, 0.5, 0.75, 0.9, 0.99, 1.0];

/// A ratio of which lower is better, and more than 1 is worse than wanted.
struct Measure {
    name: &'static str,
    of: fn(&Comparison) -> Option<f64>,
}

const MEASURES: [Measure; 5] = [
    Measure { name: "Peak memory / aim", of: |it| Some(it.memory_share()) },
    Measure { name: "Replica's lag / aim", of: Comparison::lag_share },
    Measure {
        name: "CPU time / Redis'",
        of: |it| it.cpu_ratio().filter(|_| it.is_same_work() && !it.job.has_four_loops),
    },
    Measure {
        name: "CPU time / Redis', with four loops forced",
        of: |it| it.cpu_ratio().filter(|_| it.is_same_work() && it.job.has_four_loops),
    },
    Measure {
        name: "CPU time / Redis', for other work",
        of: |it| it.cpu_ratio().filter(|_| !it.is_same_work()),
    },
];

const NOTES: &str = "The aim for memory is 1.2 times Redis' peak and 20 MB, on the primary and on the replica. The aim for the lag is \
    twice Redis' and 32 MB.\nMemory is the anonymous memory of the control group. CPU time is that of the primary and its \
    children, for one reply.\nIn some seeds the two do other work. Only Ochre runs as a group, compresses values, builds an index, or undoes a \
    flush, while Redis gets the flushed data again from a client. And Redis may refuse a quarter of the commands more than Ochre.";

/// Prints the result of one seed; `None` stands for a seed that does not count.
pub(super) fn print(comparison: Option<&Comparison>) {
    let Some(comparison) = comparison else {
        println!("  does not count: Redis was killed, and Ochre was not");
        return;
    };
    println!("  Redis: {}", summary(&comparison.redis));
    println!("  Ochre: {}", summary(&comparison.ochre));

    for measure in &MEASURES {
        if let Some(value) = (measure.of)(comparison).filter(|value| *value > 1.0) {
            println!("  {}: {value:.2}", measure.name);
        }
    }
    // Every group logs its elections.
    let has_news = comparison.job.fault.is_none() || !comparison.failures().is_empty();
    for note in comparison.ochre.notes.iter().filter(|_| has_news) {
        println!("  {note}");
    }
    if !comparison.failures().is_empty() {
        println!("  FAILED seed {}: {}", comparison.job.seed, comparison.failures_as_text());
    }
}

fn summary(outcome: &Outcome) -> String {
    let mut facts = vec![
        format!("{} replies", outcome.tally.replies),
        format!("CPU {:.2} s", outcome.cpu_ns as f64 / 1e9),
        format!("peak {} MB", outcome.peak_bytes / MB),
        format!("{} MB left after {} evictions", outcome.data_bytes / MB, outcome.evicted_keys),
    ];
    if outcome.replica_peak_bytes > 0 {
        facts.push(format!("replica {} MB", outcome.replica_peak_bytes / MB));
        facts.push(format!("lag {}", Bytes(outcome.lag_bytes)));
        facts.push(format!("{} full syncs", outcome.full_syncs));
    }
    if outcome.tally.closed > 0 {
        facts.push(format!("{} closed", outcome.tally.closed));
    }
    facts.extend(outcome.tally.errors.iter().map(|(kind, count)| format!("{count} `{kind}`")));
    facts.extend(outcome.unfinished.iter().map(|step| format!("{step} unfinished")));
    format!("{} in {:.1} s", facts.join(", "), outcome.time.as_secs_f64())
}

/// Prints the quantiles of each measure, as the table of `docs/performance.md`.
pub(super) fn print_distribution(comparisons: &[Comparison]) {
    let names = QUANTILES.map(|share| format!("{:.0} %", share * 100.0)).join(" | ");
    println!("\n| Measure | Seeds | Above 1 | {names} |\n|{}", "---|".repeat(QUANTILES.len() + 3));

    for Measure { name, of } in MEASURES {
        let values = Vec::from_iter(comparisons.iter().filter_map(of));
        let above = values.iter().filter(|value| **value > 1.0).count();
        let cells = QUANTILES.map(|share| format!("{:.2}", quantile(&values, share))).join(" | ");
        println!("| {name} | {} | {above} | {cells} |", values.len());
    }

    let excused = comparisons.iter().filter(|it| it.is_excused()).count();
    println!(
        "\n{NOTES}\n{} seeds count. {excused} pass only because Redis has refused more commands for a lack of memory.",
        comparisons.len()
    );
}
