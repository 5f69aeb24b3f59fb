//! A running program that uses the clients of one language.
//!
//! The variables TOPOLOGY, PORTS, PASSWORD and CA_FILE describe the servers. The program prints
//! `outcome`, a check's name and its outcome, separated by tabs. It prints `waiting` when it is under
//! load. It then reads an event's name, checks that each client works after it, and waits again. It ends
//! with its input.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Lines, Write};
use std::process::{Child, ChildStdout, Command, Stdio};

use ochre_conformance::libraries::{go_program, java};
use ochre_testkit::TempDir;

/// The outcome of each check, by its name.
pub(super) type Outcomes = BTreeMap<String, String>;

/// The commands that run the Java and the Go program with an argument.
pub(super) fn both_languages(argument: &str) -> [Command; 2] {
    let mut go = go_program(".");
    go.arg(argument);
    [java(&["Main", argument]), go]
}

pub(super) struct Running {
    child: Child,
    output: Lines<BufReader<ChildStdout>>,
    outcomes: Outcomes,
    /// Holds the file `errors`, with the reasons for failed checks.
    dir: TempDir,
}

impl Running {
    pub(super) fn start(mut command: Command, variables: &[(&str, String)]) -> Self {
        let dir = TempDir::new("client-program");
        command.env_remove("PASSWORD").envs(variables.iter().cloned());
        command.stderr(std::fs::File::create(dir.join("errors")).unwrap());
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let output = BufReader::new(child.stdout.take().unwrap()).lines();
        Self { child, output, outcomes: Outcomes::new(), dir }
    }

    /// Collects outcomes. Returns true when the program waits, and false when it has ended.
    fn read(&mut self) -> bool {
        for line in self.output.by_ref().map(Result::unwrap) {
            match Vec::from_iter(line.split('\t'))[..] {
                ["waiting"] => return true,
                ["outcome", name, outcome] => {
                    self.outcomes.insert(name.to_owned(), outcome.to_owned());
                }
                _ => println!("{line}"),
            }
        }
        false
    }

    pub(super) fn await_pause(&mut self) {
        assert!(self.read(), "the program has ended");
    }

    pub(super) fn tell(&mut self, event: &str) {
        writeln!(self.child.stdin.as_ref().unwrap(), "{event}").unwrap();
    }

    pub(super) fn finish(mut self) -> Outcomes {
        self.child.stdin = None;
        assert!(!self.read(), "the program still waits");
        assert!(self.child.wait().unwrap().success(), "the program has failed");
        std::mem::take(&mut self.outcomes)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.child.kill().and_then(|()| self.child.wait()).unwrap();
        // The test shows this only if it fails.
        let errors = std::fs::read_to_string(self.dir.join("errors")).unwrap();
        let is_library_frame = |line: &&str| line.starts_with("\tat ") && !line.contains("Work");
        let mut lines = Vec::from_iter(errors.lines().filter(|line| !is_library_frame(line)));
        lines.dedup();
        lines.iter().take(200).for_each(|line| eprintln!("{line}"));
    }
}
