//! Chooses tests by the step that runs them.
//!
//! A test that `cargo test` leaves out names its step: `#[ignore = "slow: cargo xtask ci slow"]`.
//! That text is the only list of a step's tests, so what a reader sees is what runs. `tidy` checks
//! that each `ignore` names a step, because otherwise no step would run the test.

use std::process::{Command, Stdio};

use anyhow::{Result, ensure};

use crate::cargo::{self, Profile};
use crate::shown;

/// The step of the tests that are not ignored.
pub(crate) const PLAIN: &str = "test";

/// Some tests of some test programs.
pub(crate) struct Selection<'a> {
    pub(crate) profile: Profile,
    /// The options of `cargo test` that name the programs, such as `--test conformance`.
    pub(crate) programs: &'a str,
    /// The steps whose tests are chosen.
    pub(crate) steps: &'a [&'a str],
    /// If there are any, a test's name must contain one of them.
    pub(crate) words: &'a [&'a str],
}

impl Selection<'_> {
    /// Builds the programs, and returns the names of the chosen tests.
    pub(crate) fn names(&self) -> Result<Vec<String>> {
        let mut list = self.cargo_test();
        list.args(["--list", "--format=json"]).args(self.words);
        let output = list.stderr(Stdio::inherit()).output()?;
        ensure!(output.status.success(), "`{}` failed", shown(&list));

        let text = String::from_utf8_lossy(&output.stdout);
        let chosen = text.lines().filter_map(listed).filter(|(_, step)| self.steps.contains(step));
        Ok(chosen.map(|(name, _)| name.to_owned()).collect())
    }

    /// Builds the programs, and returns the command that runs the chosen tests.
    pub(crate) fn command(&self) -> Result<Command> {
        self.command_without(&[])
    }

    /// Like [`Selection::command`], but leaves out the tests whose names begin with one of `prefixes`.
    pub(crate) fn command_without(&self, prefixes: &[&str]) -> Result<Command> {
        let mut names = self.names()?;
        names.retain(|name| !prefixes.iter().any(|prefix| name.starts_with(prefix)));
        // Without a name, the programs would run all their tests.
        ensure!(!names.is_empty(), "the steps {:?} have no such test", self.steps);

        let mut tests = self.cargo_test();
        tests.args(["--include-ignored", "--exact"]).args(names);
        Ok(tests)
    }

    fn cargo_test(&self) -> Command {
        let mut tests = self.profile.command(&format!("test {} --no-fail-fast", self.programs));
        tests.args(cargo::TIMED).arg("--");
        tests
    }
}

/// The step that the reason of an `ignore` names.
pub(crate) fn step_of(reason: &str) -> Option<&str> {
    Some(reason.split_once(": cargo xtask ci ")?.1)
}

/// The name and the step of the test in one line of a program's list.
fn listed(line: &str) -> Option<(&str, &str)> {
    let field = |name: &str| line.split_once(&format!("\"{name}\": \""))?.1.split('"').next();
    let step = match field("ignore_message")? {
        "" => PLAIN,
        reason => step_of(reason)?,
    };
    Some((field("name")?, step))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listed_test_belongs_to_the_step_that_its_reason_names() {
        let line = |reason| {
            format!(r#"{{ "type": "test", "name": "a::b", "ignore_message": "{reason}", "x": 1 }}"#)
        };
        assert_eq!(listed(&line("")), Some(("a::b", PLAIN)));
        assert_eq!(listed(&line("needs a peer: cargo xtask ci peers")), Some(("a::b", "peers")));
        assert_eq!(listed(&line("needs Linux")), None);
        assert_eq!(listed(r#"{ "type": "suite", "event": "discovery" }"#), None);
    }
}
