//! The figures of the README's first screen: Ochre, Redis and Valkey, in the units that people quote.
//!
//! The servers take turns, and each figure is the median of `--pairs` rounds. The page also has the
//! lowest and the highest round, so that a reader can tell a difference from noise.

use std::fmt::Write as _;

use anyhow::{Context, Result};
use ochre_testkit::{Program, Server};

use crate::driver::{self, Regime};
use crate::options::Options;
use crate::report::{self, Table};
use crate::stats::{median, take_turns};
use crate::workload::{self, Data, WORKLOADS};
use crate::{persistence, slow};

/// Duration of one measurement of throughput, in seconds.
const SECONDS: f64 = 4.0;
const SERVERS: [&str; 3] = ["Ochre", "Redis 8.8", "Valkey 9.1"];
const COLOURS: [&str; 3] = ["#cc7722", "#8a9296", "#b9c0c3"];

/// The name and the unit of each figure.
const FIGURES: [(&str, &str); 6] = [
    ("GET, one at a time", "req/s"),
    ("SET, pipelined, with an AOF", "req/s"),
    ("memory for 5 million small strings", "MB"),
    ("extra memory for a snapshot under writes", "MB"),
    ("longest wait beside a large ZUNIONSTORE", "ms"),
    ("that ZUNIONSTORE itself", "ms"),
];

const NOTES: &str = "Medians of the rounds, with the lowest and the highest. The servers take turns, and share all \
    CPUs with the clients.\n\n\
    - GET and SET: 50 clients on a million keys, for 4 s. The pipeline has 16 commands. Each server has \
    `appendonly yes` and `appendfsync everysec`, and its default number of threads.\n\
    - Memory: resident, for keys of 16 bytes and values of 32. During the snapshot, 50 clients overwrite random keys \
    as fast as they can. Of Redis and Valkey, the figure is `rdb_last_cow_size`. All have one thread for clients.\n\
    - ZUNIONSTORE: on a million members, while 40 clients GET other keys. All have two threads for clients.\n";

/// Runs the benchmark.
pub(crate) fn run(options: &Options) -> Result<()> {
    println!("\n## Headline\n");
    let programs = options.contestants()?;
    let rounds = take_turns(options.pairs, programs.len(), |at| measure(options, &programs[at]))?;

    let mut table = Table::new(&[&[""][..], &SERVERS].concat());
    let rows: [[f64; 3]; 6] = std::array::from_fn(|figure| {
        let (name, unit) = FIGURES[figure];
        let values = [0, 1, 2].map(|at| Vec::from_iter(rounds[at].iter().map(|it| it[figure])));
        let cells = values.each_ref().map(|values| with_range(values, unit));
        table.row(&[&[name.to_owned()][..], &cells].concat());
        values.map(|values| median(&values))
    });
    report::write(options, "headline", "Headline", &table, NOTES, &chart(&rows)?)
}

/// One round of one server, in the order of [`FIGURES`].
fn measure(options: &Options, program: &Program) -> Result<[f64; 6]> {
    let server = Server::start(program, &["--appendonly", "yes"]);
    workload::prepare(&server, Data::Keys)?;
    let gets = rate(options, &server, "GET", 1)?;
    let sets = rate(options, &server, "SET", 16)?;
    drop(server);
    let (resident, extra) = persistence::memory_of_a_save(options, program)?;
    let union = slow::union(program)?;
    let ms = |time: std::time::Duration| time.as_secs_f64() * 1000.0;
    Ok([gets, sets, resident / 1e6, extra / 1e6, ms(union.worst), ms(union.took)])
}

fn rate(options: &Options, server: &Server, name: &str, pipeline: u32) -> Result<f64> {
    let workload = WORKLOADS.iter().find(|it| it.name == name).context("no such workload")?;
    let regime = Regime { name: "shared", pipeline, client_cpus: "0-1023" };
    let requests = driver::requests_for(&options.client, server, workload, &regime, SECONDS)?;
    Ok(driver::run(&options.client, server, workload, &regime, requests)?.rps)
}

/// The median of some rounds with their range, such as `10 ms (9 to 12)`.
fn with_range(values: &[f64], unit: &str) -> String {
    let [lowest, highest] = [f64::min, f64::max]
        .map(|pick| quoted(values.iter().copied().reduce(pick).unwrap_or(0.0), ""));
    format!("{} ({lowest}to {})", quoted(median(values), unit), highest.trim_end())
}

/// A figure with two significant digits, commas and its unit, such as `870,000 req/s`.
fn quoted(value: f64, unit: &str) -> String {
    let step = 10f64.powf((value.max(1.0).log10().floor() - 1.0).max(0.0));
    let mut digits = format!("{:.0}", (value / step).round() * step);
    for at in (1..digits.len()).rev().skip(2).step_by(3) {
        digits.insert(at, ',');
    }
    format!("{digits} {unit}")
}

/// One panel of three bars for each figure, in two columns. Sizes are pixels.
fn chart(rows: &[[f64; 3]; 6]) -> Result<String> {
    let mut out = String::from(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 840 290\" width=\"840\" \
         font-family=\"sans-serif\" font-size=\"12\">\n<rect width=\"100%\" height=\"100%\" fill=\"#ffffff\"/>\n",
    );
    for (at, ((name, unit), values)) in FIGURES.into_iter().zip(rows).enumerate() {
        let left = 10 + 420 * (at % 2);
        let top = 22 + 94 * (at / 2);
        let better = if unit == "req/s" { "more" } else { "less" };
        writeln!(
            out,
            "<text x=\"{left}\" y=\"{top}\"><tspan font-weight=\"bold\">{name}</tspan> \
             <tspan fill=\"#666666\">({better} is better)</tspan></text>"
        )?;
        let largest = values.iter().copied().fold(1.0, f64::max);
        for (server, value) in values.iter().enumerate() {
            let y = top + 8 + 20 * server;
            let width = (value / largest * 220.0).max(1.0) as usize;
            writeln!(
                out,
                "<text x=\"{left}\" y=\"{line}\">{}</text>\
                 <rect x=\"{}\" y=\"{y}\" width=\"{width}\" height=\"15\" fill=\"{}\"/>\
                 <text x=\"{}\" y=\"{line}\">{}</text>",
                SERVERS[server],
                left + 72,
                COLOURS[server],
                left + 78 + width,
                quoted(*value, unit),
                line = y + 12,
            )?;
        }
    }
    Ok(out + "</svg>\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_figure_has_two_significant_digits() {
        let texts = [0.2, 9.6, 331.0, 2204.0, 1_234_567.0].map(|value| quoted(value, "ms"));
        assert_eq!(texts, ["0 ms", "10 ms", "330 ms", "2,200 ms", "1,200,000 ms"]);
    }
}
