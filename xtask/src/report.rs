//! The last lines of a run: the slowest tests, each stage's time, and the tests that passed, failed and
//! were skipped.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Instant;

use anyhow::Result;

/// The number of slow tests that a report names.
const SLOWEST: usize = 20;

/// The results of some tests. Each test is counted once: as passed, failed or skipped.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    pub(crate) passed: usize,
    /// Names of the failed tests.
    pub(crate) failed: Vec<String>,
    /// The first lines of each panic, by the name of its thread, which is that of its test.
    panics: BTreeMap<String, Vec<String>>,
    /// The thread whose panic is being read.
    panicking: Option<String>,
    /// Numbers of tests that were left out in whole or in part, by reason.
    pub(crate) skipped: BTreeMap<String, usize>,
    /// The names and reasons of ignored tests. They count as skipped unless another step runs them.
    ignored: Vec<(String, String)>,
    /// The seconds and the name of each test that has run.
    times: Vec<(f64, String)>,
}

impl Tally {
    /// Counts `tests` as skipped for `reason`.
    pub(crate) fn skip(&mut self, reason: &str, tests: usize) {
        if tests > 0 {
            *self.skipped.entry(reason.to_owned()).or_default() += tests;
        }
    }

    /// Adds the results of other tests.
    pub(crate) fn add(&mut self, other: Self) {
        self.passed += other.passed;
        self.failed.extend(other.failed);
        self.panics.extend(other.panics);
        self.ignored.extend(other.ignored);
        self.times.extend(other.times);
        for (reason, tests) in &other.skipped {
            self.skip(reason, *tests);
        }
    }

    /// Counts one line of the output of `cargo test`.
    pub(crate) fn read_test_output(&mut self, line: &str) {
        self.read_panic(line);
        if let Some(counts) = line.strip_prefix("test result: ") {
            let passed = counts.split(';').find_map(|part| part.strip_suffix(" passed"));
            let passed = passed.and_then(|text| text.split_whitespace().last()?.parse().ok());
            self.passed += passed.unwrap_or(0);
        } else if let Some(name) = line.strip_suffix(" --- FAILED") {
            self.failed.push(name.to_owned());
        } else if let Some(line) = line.strip_prefix("test ")
            && let Some((name, result)) = line.split_once(" ... ")
        {
            self.read_result(name, result);
        }
    }

    /// Reads the result of one test, such as `ok <0.120s>` or `ignored, slow`.
    fn read_result(&mut self, name: &str, result: &str) {
        if let Some(reason) = result.strip_prefix("ignored") {
            let reason = reason.strip_prefix(", ").unwrap_or("marked as ignored");
            self.ignored.push((name.to_owned(), reason.to_owned()));
            return;
        }
        if result.starts_with("FAILED") {
            self.failed.push(name.to_owned());
        }

        let time = result.split_once(" <").and_then(|(_, time)| time.strip_suffix("s>"));
        if let Some(seconds) = time.and_then(|time| time.parse().ok()) {
            self.times.push((seconds, name.to_owned()));
        }
    }

    /// Counts the ignored tests that have not run as skipped.
    fn skip_ignored(&mut self) {
        for (name, reason) in BTreeSet::from_iter(std::mem::take(&mut self.ignored)) {
            if !self.times.iter().any(|(_, other)| *other == name) {
                self.skip(&reason, 1);
            }
        }
    }

    /// One line for each test, with the slowest first.
    fn times(&mut self) -> Vec<String> {
        self.times.sort_by(|a, b| b.0.total_cmp(&a.0));
        self.times.iter().map(|(seconds, name)| format!("{seconds:>7.2} s  {name}\n")).collect()
    }

    /// Keeps the line if it is one of the first of a panic.
    fn read_panic(&mut self, line: &str) {
        const LINES_MAX: usize = 4;
        const WIDTH_MAX: usize = 300;
        let mut line = line;
        if let Some((thread, rest)) = line.strip_prefix("thread '").and_then(|l| l.split_once('\''))
            && let Some((_, place)) = rest.split_once("panicked ")
        {
            self.panicking = Some(thread.to_owned());
            line = place;
        } else if line.is_empty() || line.starts_with("note: ") || line.starts_with("----") {
            self.panicking = None;
        }
        if let Some(thread) = &self.panicking {
            let lines = self.panics.entry(thread.clone()).or_default();
            if lines.len() < LINES_MAX {
                lines.push(line.chars().take(WIDTH_MAX).collect());
            }
        }
    }

    /// Moves the tests of a skip log from the passed to the skipped ones. A test with several
    /// reasons is counted once, under all of them together.
    pub(crate) fn read_skip_log(&mut self, log: &str) {
        let mut reasons = BTreeMap::<&str, BTreeSet<&str>>::new();
        for (test, reason) in log.lines().filter_map(|line| line.split_once('\t')) {
            reasons.entry(test).or_default().insert(reason);
        }
        reasons.retain(|test, _| !self.failed.iter().any(|failed| failed == test));
        for reasons in reasons.into_values() {
            self.passed = self.passed.saturating_sub(1);
            self.skip(&Vec::from_iter(reasons).join("; "), 1);
        }
    }

    fn is_empty(&self) -> bool {
        self.passed == 0 && self.failed.is_empty() && self.skipped.is_empty()
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let skipped: usize = self.skipped.values().sum();
        write!(f, "{} passed, {} failed, {skipped} skipped", self.passed, self.failed.len())
    }
}

/// The error of a run whose report has already said what failed.
#[derive(Debug)]
pub(crate) struct Failed;

impl fmt::Display for Failed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a stage failed")
    }
}

/// The stages that have run.
#[derive(Debug, Default)]
pub(crate) struct Report {
    /// One line per stage.
    lines: Vec<String>,
    total: Tally,
    seconds: f64,
}

impl Report {
    /// Runs a stage, and records its time and results. Returns whether it passed.
    pub(crate) fn stage(&mut self, name: &str, run: impl FnOnce(&mut Tally) -> Result<()>) -> bool {
        println!("== {name}");
        #[expect(clippy::disallowed_methods, reason = "a stage's time is only printed")]
        let start = Instant::now();
        let mut tally = Tally::default();
        let result = run(&mut tally);
        let seconds = start.elapsed().as_secs_f64();
        let counts = if tally.is_empty() { String::new() } else { tally.to_string() };
        if let Err(error) = &result {
            println!("{name}: {error:#}");
            // A stage that fails without a failed test must still show in the total.
            if tally.failed.is_empty() {
                tally.failed.push(format!("{error:#}"));
            }
        }
        let has_passed = tally.failed.is_empty();
        let verdict = if has_passed { "ok" } else { "FAILED" };
        self.lines.push(format!("{name:<16} {seconds:>5.0} s  {verdict:<6} {counts}"));
        for test in &mut tally.failed {
            *test = format!("{name}: {test}");
        }
        self.total.add(tally);
        self.seconds += seconds;
        has_passed
    }

    /// Prints the report. `not_run` names the stages that were left out.
    pub(crate) fn finish(mut self, not_run: &[&str]) -> Result<()> {
        self.total.skip_ignored();
        let times = self.total.times();
        if !times.is_empty() {
            let file = crate::cargo::target_dir().join("test-times.txt");
            std::fs::write(&file, times.concat())?;
            println!("\n== the slowest tests ({} has all)", file.display());
            print!("{}", times[..times.len().min(SLOWEST)].concat());
        }

        println!("\n== summary");
        for line in &self.lines {
            println!("{}", line.trim_end());
        }
        println!("{:<16} {:>5.0} s", "total", self.seconds);
        if !not_run.is_empty() {
            println!("stages that did not run in full: {}", not_run.join(", "));
        }
        for (reason, tests) in &self.total.skipped {
            println!("skipped {tests:>4}: {reason}");
        }
        for failed in &self.total.failed {
            println!("failed: {failed}");
            let panic = failed.split_once(": ").and_then(|(_, test)| self.total.panics.get(test));
            for line in panic.into_iter().flatten() {
                println!("    {line}");
            }
        }
        println!("{}", self.total);
        if self.total.failed.is_empty() { Ok(()) } else { Err(anyhow::Error::msg(Failed)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_report_counts_each_test_once() {
        let mut tally = Tally::default();
        for line in [
            "test a::b ... FAILED <0.5s>",
            "test e ... ignored, needs a peer",
            "test f ... ignored, slow",
            "test f ... ok <12.25s>",
            "c::d --- FAILED",
            "test result: FAILED. 10 passed; 2 failed; 1 ignored; 0 measured; 3 filtered out",
            "test result: ok. 5 passed; 0 failed; 0 ignored; 0 measured; 0 filtered out",
        ] {
            tally.read_test_output(line);
        }
        tally.read_skip_log("x\tno peer\nx\tno peer\ny\tno tool\ny\tno peer\na::b\tno peer\n");
        tally.skip_ignored();
        assert_eq!(tally.times(), ["  12.25 s  f\n", "   0.50 s  a::b\n"]);
        assert_eq!(tally.skipped["needs a peer"], 1);
        assert_eq!(tally.to_string(), "13 passed, 2 failed, 3 skipped");
        assert_eq!(tally.failed, ["a::b", "c::d"]);
        assert_eq!(tally.skipped["no peer; no tool"], 1);
    }

    #[test]
    fn the_report_keeps_the_message_of_a_panic() {
        let mut tally = Tally::default();
        for line in ["thread 'a::b' (7) panicked at b.rs:1:2:", "no reply", "---- log", "ready"] {
            tally.read_test_output(line);
        }
        assert_eq!(tally.panics["a::b"], ["at b.rs:1:2:", "no reply"]);
    }

    #[test]
    fn a_stage_that_fails_without_a_test_fails_the_run() {
        let mut report = Report::default();
        assert!(report.stage("good", |_| Ok(())));
        assert!(!report.stage("bad", |_| anyhow::bail!("no compiler")));
        assert!(report.finish(&[]).is_err_and(|error| error.is::<Failed>()));
    }
}
