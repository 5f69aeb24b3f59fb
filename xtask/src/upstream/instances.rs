//! `cargo xtask upstream --sentinel` and `--cluster`: the suite's tests of Sentinel and of the cluster, with our binary.
//!
//! The suite starts five sentinels and servers, or twenty nodes, by itself, from `src/redis-server`
//! and `src/redis-sentinel` of the tree that it is in, crashes them, and checks how the others
//! react. Each unit runs separately, with instances of its own, since a test that fails leaves its
//! servers as they are.
//!
//! `units-sentinel.txt` and `units-cluster.txt` list the units; `skip-sentinel.txt` and
//! `skip-cluster.txt` the tests that are skipped, each under its reason. These parts of the suite
//! do not support skip lists, so those tests are disabled in the copy.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::suite::Suite;
use super::{OURS, Outcome, TRIES, lay_out, lines, plain, server};
use crate::root;

/// Timeout per unit.
const PATIENCE: Duration = Duration::from_secs(600);

/// A part of the suite that starts its own instances.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Part {
    Sentinel,
    Cluster,
}

impl Part {
    /// The part's directory in the suite, and the suffix of its lists.
    fn name(self) -> &'static str {
        match self {
            Self::Sentinel => "sentinel",
            Self::Cluster => "cluster",
        }
    }

    fn list(self, suite: &Suite, kind: &str) -> PathBuf {
        suite.list(&format!("{kind}-{}.txt", self.name()))
    }
}

/// Runs the units named, or all that are listed.
pub(super) fn run(suite: &Suite, part: Part, named: &[&str]) -> Result<()> {
    let base = root().join("target/upstream");
    let (tree, over) = prepare(suite, part, &base)?;
    let units: Vec<String> = match named {
        [] => lines(&part.list(suite, "units"))?,
        named => named.iter().map(|unit| (*unit).to_owned()).collect(),
    };
    let mut failed = Vec::new();
    let mut passed = 0;
    for unit in &units {
        let mut outcome = run_unit(part, &tree, unit)?;
        for _ in 1..TRIES {
            if outcome.is_good() {
                break;
            }
            outcome = run_unit(part, &tree, unit)?;
        }
        println!("{unit}: {} passed, {} failed", outcome.passed, outcome.failures.len());
        passed += outcome.passed;
        if !outcome.is_good() {
            let told = outcome.failures.iter().chain(&outcome.trouble);
            told.for_each(|line| println!("    {line}"));
            failed.push(unit.as_str());
        }
    }
    fs::remove_dir_all(&tree)?;
    println!("{} units: {passed} tests passed, {over} taken out", units.len());
    let name = part.name();
    ensure!(failed.is_empty(), "units of the suite's {name} part failed: {}", failed.join(", "));
    Ok(())
}

/// Prepares this process's test tree. Returns its path and the number of disabled tests.
fn prepare(suite: &Suite, part: Part, base: &Path) -> Result<(PathBuf, usize)> {
    let name = part.name();
    let tree = lay_out(suite, base, &format!("tree-{name}"), OURS)?;
    let folder = tree.join("tests").join(name);
    fs::create_dir_all(folder.join("tmp"))?;
    if part == Part::Cluster {
        // The suite cannot add directives to its nodes' configuration.
        let place = tree.join("src").join(suite.program("server"));
        let options =
            format!("--compat {} --io-threads 1 --enable-debug-command yes", suite.compat);
        fs::remove_file(&place)?;
        fs::write(&place, format!("#!/bin/sh\nexec {} \"$@\" {options}\n", server()?.display()))?;
        fs::set_permissions(&place, fs::Permissions::from_mode(0o755))?;
    }
    let skipped = lines(&part.list(suite, "skip"))?;
    for name in &skipped {
        take_out(&folder.join("tests"), name)?;
    }
    Ok((tree, skipped.len()))
}

/// Disables the named test in the copied suite.
fn take_out(folder: &Path, name: &str) -> Result<()> {
    let head = format!("test \"{name}\" {{");
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_file() {
            let text = fs::read_to_string(&path)?;
            if text.contains(&head) {
                fs::write(&path, text.replace(&head, "if 0 {"))?;
                return Ok(());
            }
        }
    }
    anyhow::bail!("the suite has no test of the name {name:?}")
}

fn run_unit(part: Part, tree: &Path, unit: &str) -> Result<Outcome> {
    let output = tree.join(format!("{unit}.out"));
    let mut suite = Command::new("tclsh");
    suite
        .arg(format!("tests/{}/run.tcl", part.name()))
        .args(["--single", &format!("*{unit}*")])
        .current_dir(tree)
        .stdin(Stdio::null())
        .stdout(fs::File::create(&output)?)
        .stderr(Stdio::null());
    let in_time = super::in_group(&mut suite, PATIENCE)?;
    let mut outcome = read(&fs::read_to_string(&output).context("the suite's output")?);
    if !in_time {
        outcome.trouble = Some("it did not end in time, after the last test that did".to_owned());
    }
    Ok(outcome)
}

/// Counts result lines, such as `22:38:53> NAME: OK` and `FAILED: reason`.
fn read(text: &str) -> Outcome {
    let mut outcome = Outcome::default();
    let mut seen_end = false;
    for line in text.lines().map(plain) {
        let test = line.split_once("> ").filter(|(time, _)| time.len() == 8).map(|(_, test)| test);
        match test {
            Some(test) if test.ends_with(": OK") => outcome.passed += 1,
            Some(test) => outcome.failures.push(test.to_owned()),
            None => seen_end |= line.contains("GOOD! No errors."),
        }
    }
    if !seen_end && outcome.failures.is_empty() {
        outcome.trouble = Some("the suite did not come to its end".to_owned());
    }
    outcome
}
