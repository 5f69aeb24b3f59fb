//! Throughput from one event loop to all cores, with the features that production switches on.
//!
//! The generator ([`load`]) and the replicas run on the same machine. So each point also says whether
//! they were its limit, and has the server's commands for each second of its own CPU time.

mod load;
mod workloads;

use anyhow::{Context, Result};
use ochre_testkit::Program;

use self::load::Point;
use self::workloads::{Setup, WORKLOADS, Workload};
use crate::chart::{self, Panel};
use crate::options::{CONTESTANTS, Options};
use crate::report::{self, Table};
use crate::stats;

const NOTES: &str = "Each cell has the median run: thousands of commands a second, and the cores that \
    the server has used. Pipelines have 32 commands, and values 32 bytes. **`generator` marks a point at \
    which a thread of the load generator was over 90 % busy. `machine` marks one at which the generator \
    and the replicas have taken cores that the server could have used.** Such a point is only a lower \
    bound. `resync` means that a replica fell too far behind. A dash stands for a feature that the server \
    lacks. The chart has `io-threads` across, and logarithmic axes.\n";

/// Runs the comparison.
pub(crate) fn run(options: &Options) -> Result<()> {
    let names = CONTESTANTS;
    let programs = options.contestants()?;

    let mut table = Table::new(&[&["Workload", "io-threads"][..], &names].concat());
    let mut panels = Vec::new();

    for workload in WORKLOADS.iter().filter(|it| options.wants(it.name)) {
        let mut lines = vec![Vec::new(); 2 * programs.len()];
        for threads in thread_counts(ochre_os::thread::cpus()) {
            let mut cells = vec![workload.name.to_owned(), threads.to_string()];
            for (at, point) in take_turns(options, &programs, workload, threads)?.iter().enumerate()
            {
                cells.push(point.map_or("-".to_owned(), |it| it.text()));
                lines[2 * at].extend(point.map(|it| (threads as f64, it.rate / 1e3)));
                lines[2 * at + 1]
                    .extend(point.map(|it| (threads as f64, it.rate / 1e3 / it.cores)));
            }
            table.row(&cells);
        }

        let title = format!("{}: thousand commands a second, by io-threads", workload.name);
        panels.push(Panel { title, x_unit: "", lines });
    }

    let legend = names.map(|name| [name.to_owned(), format!("{name}, for each core used")]);
    let chart = chart::lines_svg(legend.as_flattened(), &panels);
    report::write(options, "scale", "From one event loop to all cores", &table, NOTES, &chart)
}

/// Runs each workload on Ochre alone, with two event loops.
pub(crate) fn train(options: &Options) -> Result<()> {
    for workload in &WORKLOADS {
        println!("{}", workload.name);
        let setup = Setup::start(&options.ochre, workload, 2).context("Ochre lacks a feature")?;
        load::measure(&setup, workload, &load::pipelines(workload), 2, options.seconds)?;
    }
    Ok(())
}

/// The powers of two below the number of cores, and that number. The peers allow at most 128.
fn thread_counts(cores: usize) -> impl Iterator<Item = usize> {
    let most = cores.min(128);
    (0..).map(|power| 1 << power).take_while(move |count| *count < most).chain([most])
}

/// Measures the programs in turn. Returns the median run of each; `None` if it lacks the feature.
fn take_turns(
    options: &Options,
    programs: &[Program],
    workload: &Workload,
    threads: usize,
) -> Result<Vec<Option<Point>>> {
    let setups = programs.iter().map(|program| Setup::start(program, workload, threads));
    let setups = Vec::from_iter(setups);
    let pipelines = load::pipelines(workload);
    let runs = stats::take_turns(options.pairs, setups.len(), |at| {
        let Some(setup) = &setups[at] else { return Ok(None) };
        let point = load::measure(setup, workload, &pipelines, threads, options.seconds)?;
        setup.settle();
        Ok(Some(point))
    })?;

    let median = |runs: Vec<Option<Point>>| {
        let mut runs = Vec::from_iter(runs.into_iter().flatten());
        runs.sort_by(|a, b| a.rate.total_cmp(&b.rate));
        runs.get(runs.len() / 2).copied()
    };
    Ok(runs.into_iter().map(median).collect())
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_curve_ends_at_all_cores() {
        assert!(super::thread_counts(1).eq([1]));
        assert!(super::thread_counts(4).eq([1, 2, 4]));
        assert!(super::thread_counts(12).eq([1, 2, 4, 8, 12]));
    }
}
