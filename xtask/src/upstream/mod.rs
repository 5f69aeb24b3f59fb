//! The stages that run a peer's own test suite against Ochre: Redis 7.0.15's and Valkey 9.1's.
//!
//! Each suite has eight parts, and each part is a step. A part's lists are in the suite's directory
//! of `tests/conformance/upstream`:
//!
//! - `units-PART.txt`: the units, which are files of the suite.
//! - `skip.txt` and `skip-PART.txt`: tests that never run. Each has its reason.
//! - `known-failures.txt`: lines of `PART UNIT: TEST`. These tests run, and their failure is counted
//!   as a skip. One that passes is reported, so that its line can be removed.
//! - `refused.txt`: tests that restore a corrupt payload and expect the peer to crash later. Ochre
//!   refuses the payload at once, and that counts as a pass.
//!
//! Servers have one event loop, because the suites expect the commands of two clients to take effect
//! in the order in which they were sent. The part `loops` runs the units of `external` with four.
//! `skip-loops.txt` lists the tests that need one loop. The part `relay` runs them through the
//! `primary-port` of a replica, without the tests in `skip-relay.txt`. The part `cold` runs them with every value on
//! the disk after every command, without the tests in `skip-loops.txt` and `skip-cold.txt`.
//!
//! Each unit's output stays in `target/upstream/logs`.
//! `OCHRE_SERVER` names a binary to test instead of the development build.

mod outcome;
mod suite;
mod tree;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context, Result, anyhow, ensure};

use self::outcome::Outcome;
use self::suite::{REDIS, Suite, VALKEY};
use self::tree::Tree;
use crate::report::{Report, Tally};
use crate::{cargo, install};

/// Units that run at a time. Most of a unit's time is waiting.
const AT_ONCE: usize = 4;

/// The way in which a unit gets its servers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    /// One server with so many event loops runs already. The suite leaves out the tests that need
    /// their own.
    External(u8),
    /// As `External`, but the suite connects to the `primary-port` of that server's replica.
    Relayed,
    /// As `External`, with `maxdisk` and DEBUG COLD ALWAYS.
    Cold,
    /// The suite starts, stops and kills Ochre as if it were its own server.
    DropIn,
    /// As `DropIn`, and the client and the benchmark are ours, too.
    Tools,
    /// The `run.tcl` of this directory of the suite starts a group of servers for the whole unit.
    Instances(&'static str),
}

/// A part of a suite.
#[derive(Debug)]
pub(crate) struct Part {
    /// The step's name: the peer, a dash, and the part's name in the lists.
    pub(crate) name: &'static str,
    suite: &'static Suite,
    mode: Mode,
}

/// All parts of both suites.
pub(crate) const PARTS: &[Part] = &[
    Part { name: "redis-external", suite: &REDIS, mode: Mode::External(1) },
    Part { name: "redis-loops", suite: &REDIS, mode: Mode::External(4) },
    Part { name: "redis-relay", suite: &REDIS, mode: Mode::Relayed },
    Part { name: "redis-cold", suite: &REDIS, mode: Mode::Cold },
    Part { name: "redis-drop-in", suite: &REDIS, mode: Mode::DropIn },
    Part { name: "redis-sentinel", suite: &REDIS, mode: Mode::Instances("sentinel") },
    Part { name: "redis-cluster", suite: &REDIS, mode: Mode::Instances("cluster") },
    Part { name: "redis-tools", suite: &REDIS, mode: Mode::Tools },
    Part { name: "valkey-external", suite: &VALKEY, mode: Mode::External(1) },
    Part { name: "valkey-loops", suite: &VALKEY, mode: Mode::External(4) },
    Part { name: "valkey-relay", suite: &VALKEY, mode: Mode::Relayed },
    Part { name: "valkey-cold", suite: &VALKEY, mode: Mode::Cold },
    Part { name: "valkey-drop-in", suite: &VALKEY, mode: Mode::DropIn },
    Part { name: "valkey-sentinel", suite: &VALKEY, mode: Mode::Instances("sentinel") },
    Part { name: "valkey-cluster", suite: &VALKEY, mode: Mode::DropIn },
    Part { name: "valkey-tools", suite: &VALKEY, mode: Mode::Tools },
];

/// Runs some units of a part, and prints a report.
pub(crate) fn run_named(stage: &str, units: &[&str]) -> Result<()> {
    let part = Part::named(stage)?;
    install::both_tiers()?;
    let mut report = Report::default();
    report.stage(stage, |tally| part.run(units, tally));
    report.finish(&[])
}

impl Part {
    /// Finds a part by the name of its step.
    pub(crate) fn named(name: &str) -> Result<&'static Self> {
        let found = PARTS.iter().find(|part| part.name == name);
        found.with_context(|| format!("no suite {name:?}: `cargo xtask ci --list` names them"))
    }

    /// The part's name in the lists, such as `drop-in`.
    fn kind(&self) -> &'static str {
        match self.mode {
            Mode::External(_) | Mode::Relayed | Mode::Cold => "external",
            _ => self.name.split_once('-').map_or(self.name, |(_, kind)| kind),
        }
    }

    /// The names of the tests that must not run.
    fn skipped(&self) -> Result<Vec<String>> {
        let own = match self.mode {
            Mode::External(1) | Mode::Tools => return self.suite.list("skip.txt"),
            _ => self.name.split_once('-').map_or(self.name, |(_, part)| part),
        };
        let own = self.suite.list(&format!("skip-{own}.txt"))?;
        if matches!(self.mode, Mode::Instances(_)) {
            return Ok(own);
        }
        // Another client overtakes one that waits for the disk, as it may on another loop.
        let overtaken =
            if self.mode == Mode::Cold { self.suite.list("skip-loops.txt")? } else { Vec::new() };
        Ok([self.suite.list("skip.txt")?, overtaken, own].concat())
    }

    /// Runs the `named` units, or all that are listed, and adds their results to `tally`.
    pub(crate) fn run(&self, named: &[&str], tally: &mut Tally) -> Result<()> {
        let units = match named {
            [] => self.suite.list(&format!("units-{}.txt", self.kind()))?,
            named => named.iter().map(|unit| (*unit).to_owned()).collect(),
        };
        let tests = self.suite.tests()?;
        let server = server()?;
        let logs = cargo::target_dir().join("upstream/logs").join(self.name);
        std::fs::create_dir_all(&logs)?;
        let trees = (0..AT_ONCE.min(units.len())).map(|_| Tree::new(self, &tests, &server));
        let trees = trees.collect::<Result<Vec<_>>>()?;
        tally.skip(&self.listed_reason(), trees.first().map_or(0, |tree| tree.disabled));
        let next = AtomicUsize::new(0);
        let work = |tree: &Tree<'_>| {
            let mut tally = Tally::default();
            while let Some(unit) = units.get(next.fetch_add(1, Ordering::Relaxed)) {
                let log = logs.join(format!("{}.txt", unit.replace('/', "_")));
                tally.add(self.judge(unit, &tree.run(unit, &log)?, &log)?);
            }
            anyhow::Ok(tally)
        };
        std::thread::scope(|scope| {
            let workers = Vec::from_iter(trees.iter().map(|tree| scope.spawn(|| work(tree))));
            workers.into_iter().try_for_each(|worker| {
                tally.add(worker.join().map_err(|_| anyhow!("a thread has panicked"))??);
                anyhow::Ok(())
            })
        })?;
        ensure!(tally.passed > 0, "no test of the suite passed");
        Ok(())
    }

    fn listed_reason(&self) -> String {
        format!("listed in {}/skip*.txt, each under its reason", self.suite.name())
    }

    /// Compares a unit's outcome with the known failures, and prints it.
    fn judge(&self, unit: &str, outcome: &Outcome, log: &Path) -> Result<Tally> {
        let suite = self.suite.name();
        let prefix = format!("{} {unit}: ", self.kind());
        let known = self.suite.list("known-failures.txt")?;
        let mut known = Vec::from_iter(known.iter().filter_map(|line| line.strip_prefix(&prefix)));
        let mut tally = Tally::default();
        tally.passed = outcome.passed;
        tally.skip(&self.listed_reason(), outcome.listed);
        tally.skip(&format!("{suite} leaves them out by their tags"), outcome.ignored);
        let mut notes = String::new();
        for (test, error) in &outcome.failures {
            if let Some(index) = known.iter().position(|known| known == test) {
                known.swap_remove(index);
                tally.skip(&format!("known failures: {suite}/known-failures.txt"), 1);
            } else {
                notes += &format!("\n    FAILED: {test}\n        {error}");
                tally.failed.push(format!("{unit}: {test}"));
            }
        }
        for test in &known {
            notes += &format!("\n    listed, but did not fail: {test}");
        }
        if !tally.failed.is_empty() {
            notes += &format!("\n    output: {}", log.display());
        }
        println!("{unit}: {tally}{notes}");
        Ok(tally)
    }
}

/// The binary under test, which is built unless `OCHRE_SERVER` names it.
fn server() -> Result<PathBuf> {
    if let Some(path) = std::env::var_os("OCHRE_SERVER") {
        return Ok(path.into());
    }
    cargo::Profile::Optimized.build_server()
}
