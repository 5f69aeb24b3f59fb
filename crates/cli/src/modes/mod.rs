//! The modes that do something else than run the user's commands.

mod compare;
mod contents;
#[cfg(feature = "search")]
mod definition;
mod delete;
mod disk_sizing;
mod doctor;
mod eval;
mod hand_over;
mod key_sizes;
mod key_stats;
pub(crate) mod keyspace;
mod latency;
pub(crate) mod links;
mod pipe;
mod recall;
mod recover;
mod restart_group;
mod settings;
mod sizing;
mod stat;
mod switch_check;
pub(crate) mod sync;
mod tables;

use anyhow::{Context, Result, bail};

use crate::options::{Mode, Options};
use crate::table::OCHRE;
use crate::words::{spans, text};
use crate::{FLAVOR, Flavor, hints, say};

pub(crate) fn run(options: &Options) -> Result<()> {
    match &options.mode {
        Mode::Commands | Mode::Cluster | Mode::Group => bail!("This is no mode of its own"),
        Mode::Scan => keyspace::list(options),
        Mode::Delete(pattern) => delete::run(options, pattern),
        Mode::BigKeys | Mode::MemKeys => key_sizes::biggest(options),
        Mode::HotKeys => key_sizes::hottest(options),
        Mode::KeyStats => key_stats::run(options),
        Mode::Stat => stat::run(options),
        Mode::LruTest(keys) => stat::lru_test(options, *keys),
        Mode::Latency | Mode::LatencyHistory => latency::summary(options),
        Mode::LatencyDistribution => latency::spectrum(options),
        Mode::IntrinsicLatency(time) => {
            latency::intrinsic(*time);
            Ok(())
        }
        Mode::Recall(key) => recall::run(options, key),
        Mode::Pipe => pipe::run(options),
        Mode::Replica => sync::follow(options),
        Mode::Rdb { path, functions_only } => {
            sync::download(&options.target, path, *functions_only)
        }
        Mode::Eval(path) => eval::run(options, path),
        Mode::Compare(other) => compare::run(options, other),
        Mode::SwitchCheck(server) => switch_check::run(options, server),
        Mode::HandOver(sentinel) => hand_over::run(options, sentinel.as_deref()),
        Mode::RestartGroup(survivors) => restart_group::run(options, survivors),
        Mode::Doctor => doctor::run(options),
        Mode::Prefixes => tables::prefixes(options),
        Mode::Sizing => sizing::run(options),
        Mode::Slow => tables::slow(options),
        Mode::Recover(which) => recover::run(options, which.as_deref()),
        Mode::TestHint(line) => {
            say!("{}", hints::hint(&OCHRE, line));
            Ok(())
        }
        Mode::TestHintFile(path) => {
            test_hints(&std::fs::read(path).context("Can't open the file of hints")?)
        }
    }
}

/// Checks a file of inputs and their expected hints, for the test suites of Redis and Valkey.
fn test_hints(file: &[u8]) -> Result<()> {
    let mut table = OCHRE.clone();
    let mut passed = 0;
    let mut failed = 0;
    if *FLAVOR == Flavor::Valkey {
        table.fit_valkey();
    }

    for line in file.split(|byte| *byte == b'\n').filter(|line| !line.starts_with(b"#")) {
        let mut words =
            spans(line).into_iter().map(|span| span.word(line, true).map(|word| text(&word)));
        let Some(typed) = words.next().flatten() else { continue };
        let Some(expected) = words.next().flatten() else { continue };

        let hint = hints::hint(&table, &typed);
        if hint == expected.trim_end() {
            passed += 1;
        } else {
            crate::warn!("Test case '{typed}' FAILED: expected '{expected}', got '{hint}'");
            failed += 1;
        }
    }

    say!(
        "{}: {passed}/{} passed",
        if failed == 0 { "SUCCESS" } else { "FAILURE" },
        passed + failed
    );
    if failed == 0 { Ok(()) } else { Err(crate::Reported.into()) }
}

/// Formats a number of bytes as redis-cli does, such as `12B` or `1.50M`.
fn human(bytes: u64) -> String {
    let Some(power @ 1..) = bytes.checked_ilog(1024) else { return format!("{bytes}B") };
    let power = power.min(3);
    format!(
        "{:.2}{}",
        bytes as f64 / 1024f64.powi(power as i32),
        ["K", "M", "G"][power as usize - 1]
    )
}
