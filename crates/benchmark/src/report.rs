//! Prints a test's result in the peers' three formats: full, quiet and CSV.

use hdrhistogram::Histogram;
use ochre_cli::say;

use crate::load::Outcome;
use crate::options::Options;

pub(crate) fn begin(options: &Options) {
    if options.is_csv {
        let names =
            ["avg", "min", "p50", "p95", "p99", "max"].map(|name| format!("\"{name}_latency_ms\""));
        say!("\"test\",\"rps\",{}", names.join(","));
    }
}

fn ms(microseconds: u64) -> f64 {
    microseconds as f64 / 1000.0
}

/// Prints one result. `settings` are the values of `save` and `appendonly`, if known.
pub(crate) fn print(
    options: &Options,
    title: &str,
    outcome: &Outcome,
    nodes: usize,
    settings: &[Option<String>; 2],
) {
    let Outcome { latencies, time } = outcome;
    let rate = latencies.len() as f64 / time.as_secs_f64();
    let at = |quantile| ms(latencies.value_at_quantile(quantile));
    let summary = [
        latencies.mean() / 1000.0,
        ms(latencies.min()),
        at(0.5),
        at(0.95),
        at(0.99),
        ms(latencies.max()),
    ];

    if options.is_csv {
        return say!(
            "\"{}\",\"{rate:.2}\",{}",
            title.replace('"', "\"\""),
            summary.map(|ms| format!("\"{ms:.3}\"")).join(",")
        );
    } else if options.is_quiet {
        return say!("{title}: {rate:.2} requests per second, p50={:.3} msec", at(0.5));
    }

    say!(
        "====== {title} ======\n  {} requests completed in {:.2} seconds",
        latencies.len(),
        time.as_secs_f64()
    );
    say!("  {} parallel clients\n  {} bytes payload", options.clients, options.data_bytes);
    say!("  keep alive: {}", u8::from(options.keeps_alive));
    if options.is_cluster {
        say!("  cluster mode: yes ({nodes} nodes)");
    }
    for (name, value) in ["save", "appendonly"].iter().zip(settings) {
        if let Some(value) = value {
            say!("  host configuration \"{name}\": {value}");
        }
    }
    match options.threads {
        0 => say!("  multi-thread: no"),
        threads => say!("  multi-thread: yes\n  threads: {threads}"),
    }

    print_distributions(latencies);
    say!(
        "\nSummary:\n  throughput summary: {rate:.2} requests per second\n  latency summary (msec):"
    );
    say!(
        "    {}",
        ["avg", "min", "p50", "p95", "p99", "max"].map(|name| format!("{name:>9}")).join(" ")
    );
    say!("    {}\n", summary.map(|ms| format!("{ms:9.3}")).join(" "));
}

fn print_distributions(latencies: &Histogram<u64>) {
    let line = |percent: f64, microseconds: u64, count: u64| {
        say!("{percent:.3}% <= {:.3} milliseconds (cumulative count {count})", ms(microseconds));
    };
    say!("\nLatency by percentile distribution:");
    let mut count = 0;
    for step in latencies.iter_quantiles(1) {
        count += step.count_since_last_iteration();
        line(100.0 * step.quantile_iterated_to(), step.value_iterated_to(), count);
    }
    say!("\nCumulative distribution of latencies:");
    // Steps of 0.1 ms up to 2 ms, and of 1 ms from there on. Empty ones are left out.
    let bound = |us: u64| us.max(1).next_multiple_of(if us <= 2000 { 100 } else { 1000 });
    let mut steps = latencies
        .iter_recorded()
        .map(|step| (bound(step.value_iterated_to()), step.count_at_value()))
        .peekable();
    count = 0;
    while let Some((microseconds, more)) = steps.next() {
        count += more;
        if steps.peek().is_none_or(|(next, _)| *next != microseconds) {
            line(100.0 * count as f64 / latencies.len() as f64, microseconds, count);
        }
    }
}
